"""`./maelstrom conformance` as a user sees it, and how its attempts become a result."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.raft_variants import BUGS, CORRECT, VOTE_REPLY, Edits, before, variant
from support.terminal import maelstrom, runnable
from workbench.conformance import runner
from workbench.conformance.dialect import Dialect


def conformance(folder: Path, program: Path | Edits, args: str) -> tuple[int, str]:
    path = program if isinstance(program, Path) else variant(folder, program)
    return maelstrom(folder, "conformance", "--bin", str(path), "--seed=1", *args.split())[:2]


def test_a_real_process_passes_or_fails_one_test(tmp_path: Path) -> None:
    """Neither test depends on how soon the node acts."""
    args = "--test one-vote-in-a-term"
    assert conformance(tmp_path, {}, args)[0] == 0
    status, out = conformance(tmp_path, BUGS["one-vote-in-a-term"], args)
    assert status == 1 and "First failure: one-vote-in-a-term" in out
    (log,) = tmp_path.glob("store/conformance/*/node-logs/n1.log")
    assert "n1 term 100: follower" in log.read_text()


@pytest.mark.parametrize(("chapter", "status"), [("--chapter 3", 0), ("", 1)])
def test_only_the_chapters_so_far_are_tested(chapter: str, status: int, tmp_path: Path) -> None:
    result, out = conformance(tmp_path, BUGS["half-does-not-commit"], f"--simulate {chapter}")
    assert result == status and "Chapter 2" in out and "Chapter 5" not in out


def test_a_test_that_cannot_reach_its_rule_is_undecided(tmp_path: Path) -> None:
    bug = BUGS["candidate-campaigns-again"]
    status, out = conformance(tmp_path, bug, "--simulate --test late-vote-does-not-count")
    assert status == 2 and "1 undecided" in out


def test_entries_that_hide_their_values_are_no_failure(tmp_path: Path) -> None:
    hidden = {'"op": op,': '"op": {"hex": json.dumps(op).encode().hex()},'}
    status, out = conformance(tmp_path, hidden, "--simulate --chapter 3")
    assert status == 2 and "cannot find 9001" in out


def test_a_failed_prerequisite_is_the_only_failure_of_its_chapter(tmp_path: Path) -> None:
    status, out = conformance(tmp_path, BUGS["majority-wins"], "--simulate")
    assert status == 1 and "Chapter 2: 15 of 15" in out and "The others" not in out


def test_a_crash_fails_the_test_and_shows_the_error(tmp_path: Path) -> None:
    crash = before(VOTE_REPLY, 'if self.term == 200: sys.exit("out of ideas")')
    status, out = conformance(tmp_path, crash, "--simulate --test new-vote-in-a-new-term")
    assert status == 1 and "out of ideas" in out


def test_a_message_storm_fails_the_test(tmp_path: Path) -> None:
    storm = before("is_for_current_next_index = ", "self.send_heartbeats()")
    status, out = conformance(tmp_path, storm, "--simulate --test majority-wins")
    assert status == 1 and "Message storm" in out


@pytest.mark.parametrize(
    ("program", "text"),
    [
        (ROOT / "raft.py", 'a message of type "probe"'),
        (ROOT / "tests/nodes/echo.py", "no handler for request_vote"),
        ({'"vote_granted": granted': '"granted": granted'}, 'without a boolean "vote_granted"'),
        ({'"request_vote_res"': '"request_vote_ok"'}, "is not a request_vote_res"),
        ({'"candidate_id": self': '"preVote": True, "candidate_id": self'}, "uses Pre-Vote"),
        ({'"prev_log_index": next': '"prev": next'}, 'without an integer "prev_log_index"'),
    ],
)
def test_other_messages_get_one_explanation(program: Any, text: str, tmp_path: Path) -> None:
    status, out = conformance(tmp_path, program, "--simulate")
    assert status == 255 and out.count(text) == 1 and "failure" not in out


def test_a_program_that_exits_gets_one_explanation(tmp_path: Path) -> None:
    program = runnable(tmp_path / "node", "#!/bin/sh\necho no license >&2\nexit 3\n")
    status, out = conformance(tmp_path, program, "")
    assert status == 255 and out.count("no license") == 1


def test_an_unknown_test_is_a_usage_error(tmp_path: Path) -> None:
    args = ["conformance", "--bin", str(variant(tmp_path, CORRECT["unchanged"])), "--test", "vote"]
    status, _, stderr = maelstrom(tmp_path, *args)
    assert status == 255 and "did you mean" in stderr[-1]


@pytest.mark.parametrize(
    ("attempts", "result"),
    [
        ("failed", None),
        ("failed failed passed", "passed"),
        ("failed undecided failed", "failed"),
        ("failed undecided undecided", "undecided"),
        ("failed failed disturbed", None),
        ("disturbed " * runner.MAX_ATTEMPTS, "undecided"),
    ],
)
def test_a_failure_counts_only_if_it_repeats(attempts: str, result: str | None) -> None:
    results: list[Any] = attempts.split()
    outcome = runner._decide([runner.Outcome(each, Dialect()) for each in results])
    assert (outcome and outcome.result) == result

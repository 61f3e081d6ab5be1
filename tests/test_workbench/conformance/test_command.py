"""`./maelstrom conformance` as a user sees it, and how its attempts become a result."""

from __future__ import annotations

import asyncio
import json
import re
from base64 import b64decode, b64encode, encodebytes
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from support import ROOT
from support.raft_variants import (
    BUGS,
    CLIENT,
    CORRECT,
    ENTRIES,
    OBSERVE_CANDIDATE,
    RETRY,
    SUCCESS,
    TIMER,
    VOTE_REPLY,
    Edits,
    before,
    variant,
)
from support.terminal import maelstrom, runnable
from workbench import clock
from workbench.conformance import runner
from workbench.conformance.adapter import Adapter
from workbench.conformance.dialect import Dialect, as_from_n2, values_in
from workbench.conformance.peers import Stopped
from workbench.conformance.rules import RULES
from workbench.model.options import Options
from workbench.search import workers

LOAD = 'if folder := os.environ.get("MAELSTROM_DATA_DIR"):'
COUNT = 'len(request["entries"])'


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


def test_a_failed_prerequisite_is_the_only_failure_of_its_chapter(tmp_path: Path) -> None:
    status, out = conformance(tmp_path, BUGS["majority-wins"], "--simulate")
    assert status == 1 and "Chapter 2: 17 of 17" in out and "The others" not in out


def test_a_crash_fails_the_test_and_shows_the_error(tmp_path: Path) -> None:
    crash = before(VOTE_REPLY, 'if self.term == 500: sys.exit("out of ideas")')
    status, out = conformance(tmp_path, crash, "--simulate --test one-vote-in-a-term")
    assert status == 1 and "out of ideas" in out


def test_a_message_storm_is_not_blamed_on_the_rule_of_its_test(tmp_path: Path) -> None:
    storm = before(
        "is_for_current_next_index = ",
        "for _ in range(9 * (self.term == 101)): self.send_heartbeats()",
    )
    (rule,) = (rule for rule in RULES if rule.name == "next-index-stays-in-range")
    status, out = conformance(tmp_path, storm, f"--simulate --test {rule.name}")
    assert status == 1 and f"\nMessage storm during the test: {rule.name}\n" in out
    assert not any(text[:40] in out for text in [*rule.paragraphs, "First failure", "tutorial"])


@pytest.mark.parametrize(
    "snapshot", ['{"type": "InstallSnapshot"}', '{"type": "sync", "map": self.state_machine.map}']
)
def test_a_node_that_sends_a_snapshot_cannot_be_tested(snapshot: str, tmp_path: Path) -> None:
    compacts = before(
        "self.node.rpc(peer, request", f"if next_index < self.commit_index: request = {snapshot}"
    )
    status, out = conformance(tmp_path, compacts, "--simulate --test lost-entries-are-resent")
    assert status == 255 and "do not support snapshots" in " ".join(out.split()), out


def test_a_harmless_message_is_not_taken_for_a_snapshot(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text('HARMLESS = ["gossip"]')
    gossip = before(CLIENT, 'self.node.broadcast({"type": "gossip", "op": op})')
    args = "--simulate --test lost-entries-are-resent --adapter mine.py"
    assert conformance(tmp_path, BUGS["lost-entries-are-resent"] | gossip, args)[0] == 1


def test_a_missing_write_is_a_failure_if_earlier_ones_were_readable(tmp_path: Path) -> None:
    bug = {'"op": op,': '"op": op if self.last_index < 3 else {},'}
    assert conformance(tmp_path, bug, "--simulate --test leader-replicates")[0] == 1


@pytest.mark.parametrize(
    "name", ["leader-backs-up", "heartbeat-resets-the-timer", "deposed-leader-campaigns"]
)
def test_match_index_is_explained_only_after_a_mismatch(name: str, tmp_path: Path) -> None:
    bug = CORRECT["relies on match_index"] | BUGS[name]
    status, out = conformance(tmp_path, bug, f"--simulate --test {name}")
    assert status == 1 and ("In a peer's rejection" in out) == (name == "leader-backs-up")


def test_a_double_vote_in_one_attempt_fails_the_test(tmp_path: Path) -> None:
    """Only the first node that gets a rival's request in term 700 grants it."""
    is_first = f"not os.path.exists({str(tmp_path / 'seen')!r})"
    bug = before(
        VOTE_REPLY,
        f"if self.term == 700 and not granted and {is_first}:",
        f"    granted = bool(open({str(tmp_path / 'seen')!r}, 'w'))",
    )
    status, out = conformance(tmp_path, bug, "--simulate --test one-vote-in-a-term")
    assert status == 1 and "failed in 1 of 3 attempts" in out


def test_a_missing_reply_shows_the_end_of_the_log(tmp_path: Path) -> None:
    bug = before(VOTE_REPLY, 'if not granted: return self.node.log("oops")')
    status, out = conformance(tmp_path, bug, "--simulate --chapter 2")
    assert status == 1 and "oops" in out


def test_a_leader_that_has_backed_up_is_not_blamed_for_an_earlier_mismatch(tmp_path: Path) -> None:
    """After a rejection, it sends only heartbeats."""
    bug = {
        ENTRIES: f"[] if peer in self.rejected else {ENTRIES}",
        **before("self.node = node", "self.rejected = set()"),
        RETRY: "if self.last_index > 3: self.rejected.add(peer); self.next_index[peer] -= 1",
    }
    status, out = conformance(tmp_path, bug, "--simulate --test leader-backs-up")
    assert status == 1 and "Expected an append_entries that gives n3 the write" in out


def test_a_next_index_that_wraps_around_fails(tmp_path: Path) -> None:
    wraps = {
        '"prev_log_index": next_index - 1': '"prev_log_index": (next_index - 1) % 2**64',
        "self.log[next_index - 1]": "self.log[max(0, next_index - 1)]",
        **BUGS["next-index-stays-in-range"],
    }
    status, out = conformance(tmp_path, wraps, "--simulate --test next-index-stays-in-range")
    assert status == 1 and "inside n1's log" in out


def test_a_node_that_seems_to_make_progress_forever_meets_the_deadline(tmp_path: Path) -> None:
    """Each message to n3 has another prev_log_index, and n3 rejects them all."""
    wanders = {
        "self.replicate()": "pass",
        RETRY: "pass",
        **before("self.node = node", "self.count = 0"),
        **before(
            "self.node.rpc(peer, request",
            "if self.last_index and self.log[1]['term'] == 100 and peer == 'n3':",
            "    request['prev_log_index'] = self.count = self.count + 1",
        ),
    }
    status, out = conformance(tmp_path, wanders, "--simulate --test leader-backs-up")
    assert status == 2 and "did not finish within" in out


@pytest.mark.parametrize("line", ["y\\n", "y"])
def test_a_flood_on_stderr_is_cut_off(line: str, tmp_path: Path) -> None:
    """The node writes 250 MB or more before it replies."""
    flood = before(
        "self.voted_for = request[",
        f"for _ in range(500 * (self.term == 100)): os.write(2, b'{line}' * 500_000)",
        depth=3,
    )
    assert conformance(tmp_path, flood, "--test first-candidate-gets-the-vote")[0] == 0


def test_a_failure_is_shown_even_if_store_cannot_be_written(tmp_path: Path) -> None:
    (tmp_path / "store").touch()
    args = "--simulate --test one-vote-in-a-term"
    status, out = conformance(tmp_path, BUGS["one-vote-in-a-term"], args)
    assert status == 1 and "Expected vote_granted=false" in out and "could not be saved" in out


@pytest.mark.parametrize(
    ("program", "text"),
    [
        (ROOT / "raft.py", 'no message of type "probe"'),
        (ROOT / "tests/nodes/echo.py", "n1 has no handler for request_vote"),
        ({TIMER: "elif False:", "self.node.reply(msg, reply)": "pass"}, "no handler replies"),
        ({'"vote_granted": granted': '"granted": granted'}, 'lacks a boolean "vote_granted"'),
        ({'"request_vote_res"': '"vote_ok"'}, '{"request_vote_res": "vote_ok"}'),
        ({'"candidate_id": self': '"preVote": True, "candidate_id": self'}, "support Pre-Vote"),
        ({'"prev_log_index": next': '"prev": next'}, 'lacks an integer "prev_log_index"'),
        ({'"op": op,': '"op": [*json.dumps(op).encode()],'}, "cannot find the written value"),
        ({ENTRIES: f"[*map(json.dumps, {ENTRIES})]"}, "hold its term, 7001, as a number"),
        (
            before(
                "self.node.rpc(peer, request", 'if request["entries"]: request["type"] = "copy"'
            ),
            'no message of type "copy"',
        ),
        (
            {"self.next_index[peer] = self.last_index + 1": "self.next_index[peer] = 0"}
            | {"self.log[next_index - 1]": "self.log[max(0, next_index - 1)]"},
            "the log starts after -1",
        ),
        (
            {SUCCESS: f'"match_index": request["prev_log_index"] + 1 + {COUNT}, {SUCCESS}'},
            "peers would send match_index=2",
        ),
        (before(OBSERVE_CANDIDATE, 'msg["body"]["cluster"]'), "error on its first request_vote."),
        (before("self.votes.add(peer)", 'reply["voter"]', depth=3), "its first request_vote_res"),
    ],
)
def test_other_messages_get_one_explanation(program: Any, text: str, tmp_path: Path) -> None:
    status, out = conformance(tmp_path, program, "--simulate")
    assert status == 255 and " ".join(out.split()).count(text) == 1, out
    assert "failure" not in out and "--adapter FILE" in out


@pytest.mark.parametrize("name", ["pre_vote", "PreVoteRequest", "poll"])
def test_pre_vote_is_refused_even_if_it_is_listed_as_harmless(name: str, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(f"HARMLESS = [{name!r}]")
    polls = {
        "self.become_candidate()": (
            f"self.reset_election_timer(); self.node.brpc({{'type': {name!r}}}, id)"
        )
    }
    for adapter in "", "--adapter mine.py":
        status, out = conformance(tmp_path, polls, f"--simulate {adapter}")
        assert status == 255 and "do not support Pre-Vote" in " ".join(out.split()), out
    assert "HARMLESS" not in out


def test_advice_about_a_field_of_request_vote_warns_of_pre_vote(tmp_path: Path) -> None:
    flag = {'"candidate_id": self': '"dry_run": True, "candidate_id": self'}
    status, out = conformance(tmp_path, flag | BUGS["candidate-votes-for-itself"], "--simulate")
    assert status == 255 and "do not support Pre-Vote" in " ".join(out.split()), out


@pytest.mark.parametrize("command", ["9001", "w 1 9001", "set key 1 9001", '{"value": 9001}'])
def test_a_value_is_found_in_base64_of_any_length(command: str) -> None:
    encoded = b64encode(command.encode()).decode()
    for text in encoded, encoded.rstrip("="):
        assert values_in({"op": text, "id": b64encode(b"request").decode()}) == [9001]


def test_base64_may_have_line_breaks() -> None:
    for offset in range(50, 120):
        command = f"{' ' * offset}9001 n1".encode()
        entry = [encodebytes(command).decode()]
        assert values_in(entry) == [9001]
        assert b64decode(as_from_n2(entry)[0]) == command.replace(b"n1", b"n2")
        assert json.loads(as_from_n2(json.dumps(entry))) == as_from_n2(entry)  # inside JSON text


def test_a_program_that_exits_gets_one_explanation(tmp_path: Path) -> None:
    program = runnable(tmp_path / "node", "#!/bin/sh\necho no license >&2\nexit 3\n")
    status, out = conformance(tmp_path, program, "")
    assert status == 255 and out.count("no license") == 1


def test_no_more_nodes_start_at_once_than_there_are_cores(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Each test starts its node twice. The node marks the beginning and the end of each start."""
    monkeypatch.setattr(workers, "CORES", 1)
    marks = tmp_path / "marks"
    slow = before(LOAD, f"os.system('printf [ >>{marks}; sleep 0.6; printf ] >>{marks}')")
    program = variant(tmp_path, slow)
    options = Options(bin=program, node_count=1, concurrency=1, seed=1, data_dirs=True)
    rules = [rule for rule in RULES if rule.name in ("term-survives", "vote-survives")]
    runner.run_tests(rules, options, Adapter(), lambda done: None)
    assert re.fullmatch(r"(\[\]){4,}", marks.read_text())


def test_a_worker_that_dies_frees_its_core(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(workers, "CORES", 1)
    program = runnable(tmp_path / "node", "#!/bin/sh\nkill -9 $PPID\n")
    options = Options(bin=program, node_count=1, concurrency=1, seed=1)
    (outcome,) = runner.run_tests(RULES[:1], options, Adapter(), lambda done: None).values()
    assert (outcome.result, outcome.text) == ("undecided", runner.WORKER_DIED)


@pytest.mark.parametrize(
    "when", ["True", "len(self.node.node_ids) == 4", "os.listdir(os.environ['MAELSTROM_DATA_DIR'])"]
)
def test_a_late_init_breaks_no_rule(when: str, tmp_path: Path) -> None:
    """The node is always late, or in a few tests, or when it restarts."""
    late = before(LOAD, f"if {when}: self.node.delay_init_ok(lambda: False, at_most=11)")
    status, out = conformance(tmp_path, late, "--simulate --chapter 5")
    assert status == 255 and out.count("did not reply to init") == 1, out
    assert "failure" not in out and "adapter" not in out
    assert [*tmp_path.glob("store/conformance/*/node-logs/n1.log")]


def test_a_crash_on_a_restart_fails_the_test(tmp_path: Path) -> None:
    crash = {"json.load(file)": "sys.exit('unreadable')"}
    status, out = conformance(tmp_path, crash, "--simulate --test term-survives")
    assert status == 1 and "unreadable" in out


@pytest.mark.parametrize(
    ("cpu_wait", "campaign", "is_proof", "problem"),
    [
        (1, "other", False, "disturbed"),
        (0, "other", False, "failed"),
        (1, "other", True, "failed"),
        (1, "culprit", False, "failed"),
        (1, "none", False, "failed"),
    ],
)
def test_a_campaign_excuses_a_failure_if_the_peers_had_no_cpu(
    cpu_wait: int, campaign: str, is_proof: bool, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock, "cpu_wait", Mock(side_effect=[0, cpu_wait]))
    monkeypatch.setattr(runner, "_enforce_deadline", Mock())
    messages = {"culprit": Mock(), "other": Mock(), "none": None}
    script = Mock(start=AsyncMock(), unexpected_campaign=lambda: messages[campaign])
    stop = Stopped("failed", "", messages["culprit"], is_proof)
    rule = RULES[0]._replace(test=AsyncMock(side_effect=stop))

    with pytest.raises(Stopped):
        asyncio.run(runner._play(rule, script, is_simulated=False))
    assert stop.problem == problem


def test_the_command_to_run_a_test_again_keeps_the_nodes_arguments(tmp_path: Path) -> None:
    name = "first-candidate-gets-the-vote"
    status, out = conformance(tmp_path, BUGS[name], f"--simulate --test {name} -- --fast")
    assert status == 1 and out.endswith(f"--test {name} --simulate --seed 1 -- --fast\n")


def test_an_unknown_option_shows_where_the_nodes_arguments_go(tmp_path: Path) -> None:
    status, _, stderr = maelstrom(tmp_path, "conformance", "--bin", "raft.py", "--fast")
    assert status == 255 and stderr[0].endswith("[-- NODE_ARGS]")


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
        ("failed passed proof", "failed"),
        ("proof passed passed", "failed"),
    ],
)
def test_a_failure_counts_only_if_it_repeats_or_is_a_proof(
    attempts: str, result: str | None
) -> None:
    results: list[Any] = attempts.split()
    proof = runner.Outcome("failed", Dialect(), is_proof=True)
    outcomes = [proof if it == "proof" else runner.Outcome(it, Dialect()) for it in results]
    outcome = runner._decide(outcomes)
    assert (outcome and outcome.result) == result

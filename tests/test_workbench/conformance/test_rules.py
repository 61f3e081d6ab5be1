"""Each conformance test fails a buggy variant of simple_raft.py, and passes the correct ones."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from learn import simple_raft
from learn.why import rules as why
from support.raft_variants import (
    BACK_UP,
    BUGS,
    COMMIT_ALONE,
    CORRECT,
    HIDING_STYLES,
    NARROW_BUGS,
    NO_OP,
    ON_REPLY,
    ONE_BATCH_AT_A_TIME,
    ONE_ENTRY,
    RETRY,
    Edits,
    before,
    variant,
)
from workbench.conformance.adapter import Adapter
from workbench.conformance.rules import RULES, Rule
from workbench.conformance.runner import run_tests
from workbench.conformance.script import Script
from workbench.model.options import Options

# For each mutant of `make why`, the first test that it fails
FIRST_FAILURES = {
    "vote-once": "one-vote-in-a-term",
    "majority-vote": "half-does-not-win",
    "stale-vote": "late-vote-does-not-count",
    "step-down": "later-leader-deposes",
    "commit-before-reply": "half-does-not-commit",
    "stale-term": "stale-leader-is-rejected",
    "log-matching": "wrong-previous-term-is-rejected",
    "no-truncation": "late-message-deletes-nothing",
    "election-restriction": "shorter-log-is-refused",
    "term-before-length": "earlier-last-term-is-refused",
    "commit-current-term": "old-entry-is-not-committed-by-counting",
}


@pytest.fixture(autouse=True)
def keep_attempts_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests create and delete thousands of small folders, which is slow on a disk."""
    folder = "/dev/shm" if os.access("/dev/shm", os.W_OK) else str(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", folder)


def only(name: str) -> list[Rule]:
    """Returns one test, after the one that learns the format of the node's entries."""
    return [rule for rule in RULES if rule.name in ("leader-replicates", name)]


def problems(folder: Path, edits: Edits, rules: list[Rule] = RULES) -> dict[str, str]:
    """Tests a variant of simple_raft.py. Returns the result of each test that did not pass."""
    program = variant(folder, edits)
    options = Options(
        bin=program, node_count=1, concurrency=1, seed=1, simulate=True, data_dirs=True
    )
    outcomes = run_tests(rules, options, Adapter(), on_progress=lambda done: None)
    return {rule.name: each.result for rule, each in outcomes.items() if each.result != "passed"}


@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_raft_passes(name: str, tmp_path: Path) -> None:
    rules = [
        rule for rule in RULES if rule.chapter < 5 or "counter" not in name
    ]  # it has no retries
    if name.endswith(", with a no-op"):  # in chapter 2 it never leads, and so equals its twin
        rules = [rule for rule in rules if rule.chapter > 2]
    assert problems(tmp_path, CORRECT[name], rules) == {}


async def overwrites_the_no_op(n1: Script) -> None:
    await n1.elect()
    await n1.accepts("n2", term=100, entries=[100])


def test_an_impossible_script_fails_a_correct_variant(tmp_path: Path) -> None:
    """The script is possible as long as the node has committed nothing."""
    learns = [rule for rule in RULES if rule.is_prerequisite][-1]
    rules = [learns, RULES[-1]._replace(test=overwrites_the_no_op)]
    assert problems(tmp_path, CORRECT["unchanged"], rules) == {}
    assert [*problems(tmp_path, CORRECT["unchanged, with a no-op"], rules).values()] == ["failed"]


@pytest.mark.parametrize(
    ("name", "bug"),
    [*((rule.name, BUGS[rule.name]) for rule in RULES), *NARROW_BUGS.values()],
    ids=[*(rule.name for rule in RULES), *NARROW_BUGS],
)
def test_each_test_catches_its_bug(name: str, bug: Edits, tmp_path: Path) -> None:
    (rule,) = (rule for rule in RULES if rule.name == name)
    earlier = [each for each in RULES[: RULES.index(rule)] if each.is_prerequisite]
    # To save time, an ordinary test gets only the last one, which learns about the node.
    rules = [*(earlier if rule.is_prerequisite else earlier[-1:]), rule]
    assert problems(tmp_path, bug, rules) == {name: "failed"}


@pytest.mark.parametrize(
    "rule", [rule for rule in why.RULES if simple_raft in rule.mutants], ids=lambda rule: rule.slug
)
def test_the_first_failure_of_a_mutant_names_its_rule(rule: why.SafetyRule, tmp_path: Path) -> None:
    expected = FIRST_FAILURES[rule.slug]
    rules = RULES[: [each.name for each in RULES].index(expected) + 1]
    results = problems(tmp_path, dict([rule.mutants[simple_raft]]), rules)
    assert next(name for name in results if results[name] == "failed") == expected


@pytest.mark.parametrize(
    ("style", "name"),
    [(style, name) for style, (_, names) in HIDING_STYLES.items() for name in names],
)
def test_a_style_hides_no_bug(style: str, name: str, tmp_path: Path) -> None:
    edits, _ = HIDING_STYLES[style]
    for bug in BUGS[name], *(bug for test, bug in NARROW_BUGS.values() if test == name):
        assert not bug.keys() & edits.keys()
        assert problems(tmp_path, edits | bug, only(name)) == {name: "failed"}


def test_batches_and_no_ops_do_not_hide_a_reply_by_index(tmp_path: Path) -> None:
    name = "reply-belongs-to-the-entry"
    # The style replaces the line at which the bug notes each index, so the batch must do that.
    ids = '{len(self.log) + i: entry["request_id"] for i, entry in enumerate(self.batch)}'
    edits = {"self.log += self.batch": f"self.ids = {ids} | self.ids; self.log += self.batch"}
    edits = BUGS[name] | ONE_BATCH_AT_A_TIME | NO_OP | edits
    assert problems(tmp_path, edits, only(name)) == {name: "failed"}


def test_empty_probes_do_not_hide_a_counted_rejection(tmp_path: Path) -> None:
    name = "rejection-acknowledges-nothing"
    probes = 'if next_index - 1 > self.match_index[peer]: request["entries"] = []'
    bug = "self.match_index[peer] = self.last_index; self.advance_commit_index()"
    edits = before(f"self.node.rpc(peer, request, {ON_REPLY}", probes)
    edits |= {BACK_UP: f"{BACK_UP}; {bug}"}
    assert problems(tmp_path, edits, only(name)) == {name: "failed"}


def test_an_old_match_index_is_not_blamed_on_next_index(tmp_path: Path) -> None:
    """One reply from n2 would derive a wrong next_index from it."""
    assert [*problems(tmp_path, BUGS["match-index-is-reset"])] == ["match-index-is-reset"]


def test_backing_up_too_far_is_not_blamed_on_match_index(tmp_path: Path) -> None:
    """The tutorial's Raft has this bug, and retries only with its next tick."""
    edits = BUGS["next-index-stays-in-range"] | {RETRY: BACK_UP}
    assert not problems(tmp_path, edits, only("rejection-acknowledges-nothing"))


def test_a_burst_of_writes_causes_no_message_storm(tmp_path: Path) -> None:
    """This leader sends one entry after each write, and after each reply."""
    resend = "if self.next_index[peer] <= self.last_index: self.send_entries(peer)"
    edits = ONE_ENTRY | before(COMMIT_ALONE, "self.send_heartbeats()")
    edits |= before("self.advance_commit_index()\n        elif", resend, depth=3)
    assert not problems(tmp_path, edits, only("reply-covers-only-its-request"))


def test_the_tests_are_in_the_order_of_their_chapters() -> None:
    """A prerequisite comes first in its chapter, because the others wait for it."""
    assert sorted(RULES, key=lambda rule: (rule.chapter, not rule.is_prerequisite)) == RULES

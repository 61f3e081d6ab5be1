"""A cluster that stops serving gets a warning and, if it is a Raft, a diagnosis."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.diagnostics import OPTIONS
from support.findings import codes, find, matches
from support.raft_messages import Message, ack, append, campaign, changed, recorded, vote
from support.simulated import findings, simulate
from support.terminal import runnable
from workbench.checkers import raft
from workbench.checkers.overall import final_outage
from workbench.checkers.raft import progress
from workbench.clock import SECOND
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.report.summary import count_warnings
from workbench.search.trial import failure_of, strict_failure_of

STOPS_AFTER_ONE_ID = """
served = []

@node.on("generate")
def generate(msg):
    if len(served) == {}:
        raise RPCError.temporarily_unavailable("busy")
    served.append(msg)
    node.reply(msg, {{"type": "generate_ok", "id": 1}})
"""


def outage(seconds: int, faults: list[tuple[str, int, int]], step: int = 1, **more: Any) -> Record:
    """Returns a run that serves one read at time 0, and fails one every `step` seconds."""
    events: list[tuple[int, int | str, str, str]] = []
    for time in range(0, seconds + 1, step):
        events += [(time, 0, "invoke", "read"), (time, 0, "fail" if time else "ok", "read")]
    for name, start, stop in faults:
        events += [(start, "nemesis", "info", f"start-{name}")] * 2
        events += [(stop, "nemesis", "info", f"stop-{name}")] * 2
    history = [
        Op(process, type, f, None, time * SECOND, index)
        for index, (time, process, type, f) in enumerate(sorted(events, key=lambda each: each[0]))
    ]
    return Record(replace(OPTIONS, **more), Path(), history)


OUTAGES = {
    "no fault": (outage(10, []), 10),
    "too short": (outage(9, []), None),
    "too few operations": (outage(20, [], step=10), None),
    "a trial": (outage(20, [], trial=True), None),
    "high latency": (outage(15, [], latency=500), None),
    "ends inside a fault": (outage(60, [("pause", 3, 60)]), None),
    "began long before the last fault": (outage(60, [("pause", 12, 60)]), 12),
    "overlapping faults": (outage(60, [("pause", 1, 58), ("kill", 2, 3)]), None),
    "duplicates": (outage(10, [("duplicate", 0, 10)]), 10),
    "a partition of one node": (outage(10, [("partition", 0, 10)], node_count=1), 10),
    "a partition": (outage(10, [("partition", 0, 10)], node_count=3), None),
    "several periods": (outage(30, [("kill", 6, 12), ("kill", 18, 26)]), 16),
    "only short periods": (outage(60, [("kill", at, at + 1) for at in range(0, 60, 5)]), None),
}


@pytest.mark.parametrize("name", OUTAGES)
def test_only_fault_free_time_counts_toward_an_outage(name: str) -> None:
    run, seconds = OUTAGES[name]
    reported = [finding.details["fault_free"] for finding in final_outage(run)]
    assert reported == ([seconds * SECOND] if seconds else [])


@pytest.mark.parametrize("flag", ["", "--strict"])
def test_an_outage_fails_only_a_strict_test(flag: str, tmp_path: Path) -> None:
    run = simulate(tmp_path, STOPS_AFTER_ONE_ID.format(1), f"-w unique-ids --time-limit 12 {flag}")
    find(findings(run), "stopped-serving", events=[1])
    assert run.valid == (not flag)
    assert flag or count_warnings(findings(run)) == "1 outage"
    assert not failure_of(run)  # no trial could reproduce it
    assert bool(strict_failure_of(run)) == bool(flag)


def test_an_assign_does_not_end_an_outage() -> None:
    """Kafka's final assign succeeds without a request."""
    run = outage(10, [])
    run.history.append(Op(0, "ok", "assign", None, 11 * SECOND, len(run.history)))
    assert [*final_outage(run)]


def test_an_outage_does_not_hide_an_anomaly(tmp_path: Path) -> None:
    run = simulate(tmp_path, STOPS_AFTER_ONE_ID.format(2), "-w unique-ids --time-limit 12 --strict")
    assert {"duplicate-id", "stopped-serving"} <= {*codes(findings(run))}
    assert failure_of(run)


def simulate_tutorial(folder: Path, rule: str, mutant: str, seconds: int) -> Record:
    source = (ROOT / "tests/nodes/tutorial.py").read_text()
    assert rule in source
    program = runnable(folder / "tutorial.py", source.replace(rule, mutant))
    return simulate(
        folder, program, f"-w lin-kv --node-count 3 --latency 100 --time-limit {seconds}"
    )


@pytest.mark.parametrize(
    ("rule", "mutant", "case"),
    [
        ("self.node.random.uniform(1, 2)", "1", "split"),
        ("theirs >= ours", "theirs > ours", "denied"),
        ('votes.add(res["src"])', "pass", "granted"),
    ],
)
def test_failed_elections_are_explained(rule: str, mutant: str, case: str, tmp_path: Path) -> None:
    reported = findings(simulate_tutorial(tmp_path, rule, mutant, 15))
    assert matches(reported[0], "elections-failed", case=case, first=1)
    assert "raft-unchecked" not in codes(reported)
    assert "read-index" not in find(reported, "raft-checked").details["checked"]


def test_failed_elections_are_not_reported_if_the_cluster_recovers() -> None:
    denials = [
        message
        for term in range(1, 6)
        for message in (campaign("n1", term), vote("n2", "n1", term, vote_granted=False))
    ]
    run = recorded(*denials)  # ends with an AppendEntries
    assert "elections-failed" not in codes(raft.check(run))


def test_votes_without_terms_are_not_raft(tmp_path: Path) -> None:
    program = """
node.on("vote", lambda msg: node.reply(msg, {"type": "vote_ok", "granted": True}))
node.on("echo", lambda msg: node.brpc({"type": "vote"}, lambda reply: None, 1))
"""
    run = simulate(tmp_path, program, "-w echo --node-count 2 --time-limit 1")
    assert "vote_ok" in {message.type for message in run.messages}
    assert not [*raft.check(run)]


def test_a_stuck_commit_index_is_reported(tmp_path: Path) -> None:
    run = simulate_tutorial(tmp_path, "index > self.commit_index", "self.commit_index < 2", 12)
    find(findings(run), "commit-stalled", commit=2)


def replicated(entry_term: int, followers: list[str], commit: int) -> list[Message]:
    """n1, the leader of term 2, replicates three entries, and later sends a commit index."""
    exchange = [campaign("n1", 2), vote("n2", "n1", 2)]
    for follower in followers:
        exchange += [append("n1", 2, entries=(entry_term,) * 3, dest=follower)]
        exchange += [ack(follower, "n1", 2)]
    return [*exchange, changed(append("n1", 2, (entry_term, 3)), leader_commit=commit)]


@pytest.mark.parametrize(
    ("exchange", "history", "is_stuck"),
    [
        (replicated(2, ["n2", "n3"], 0), [], True),
        (replicated(2, ["n2", "n3"], 2), [], False),  # it may count from another origin
        (replicated(2, ["n2", "n2"], 0), [], False),
        (replicated(1, ["n2", "n3"], 0), [], False),
        (replicated(2, ["n2", "n3"], 0), [Op(0, "ok", "write", None, SECOND, 0)], False),
        (replicated(2, ["n2", "n3"], 0), [Op("nemesis", "info", "start-pause", None, 0, 0)], False),
    ],
)
def test_a_commit_is_due_only_for_a_majority_in_the_current_term(
    exchange: list[Message], history: list[Op], is_stuck: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress, "MIN_COMMIT_DELAY", 1)
    run = recorded(*exchange)
    run.history += history
    assert ("commit-stalled" in codes(raft.check(run))) == is_stuck

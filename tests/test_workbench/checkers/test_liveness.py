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
from workbench.checkers.overall import outages
from workbench.checkers.raft import progress
from workbench.clock import SECOND
from workbench.model import journal
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.report.summary import caveats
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
    reported = [finding.details["fault_free"] for finding in outages(run)]
    assert reported == ([seconds * SECOND] if seconds else [])


UNAVAILABLE_FOR_A_WHILE = """
started_at = node.now()

@node.on("generate")
def generate(msg):
    if {} <= node.now() - started_at < {}:
        raise RPCError.temporarily_unavailable("busy")
    node.reply(msg, {{"type": "generate_ok", "id": node.now()}})
"""


@pytest.mark.parametrize(("start", "end", "case"), [(5, 20, None), (0, 15, "first")])
def test_an_outage_is_reported_even_if_the_cluster_serves_later(
    start: int, end: int, case: str | None, tmp_path: Path
) -> None:
    program = UNAVAILABLE_FOR_A_WHILE.format(start, end)
    run = simulate(tmp_path, program, "-w unique-ids --time-limit 30")
    details = find(findings(run), "stopped-serving", case=case).details
    assert (round(details["start"] / SECOND), round(details["end"] / SECOND)) == (start, end)


def test_final_reads_that_fail_beside_one_that_is_served_are_no_outage() -> None:
    """Nothing is served during the recovery, because nothing is requested."""
    run = outage(0, [])
    for process, time, type in [
        *((process, 10 + process / 100, "invoke") for process in range(5)),
        (4, 11, "ok"),
        *((process, 15, "fail") for process in range(4)),
    ]:
        run.history.append(Op(process, type, "read", None, int(time * SECOND), len(run.history)))
    assert not [*outages(run)]


@pytest.mark.parametrize("flag", ["", "--strict"])
def test_an_outage_fails_only_a_strict_test(flag: str, tmp_path: Path) -> None:
    run = simulate(tmp_path, STOPS_AFTER_ONE_ID.format(1), f"-w unique-ids --time-limit 12 {flag}")
    find(findings(run), "stopped-serving", events=[1])
    assert run.valid == (not flag)
    assert flag or caveats(run, findings(run)) == "1 outage"
    assert not failure_of(run)  # no trial could reproduce it
    assert bool(strict_failure_of(run)) == bool(flag)


def test_an_assign_does_not_end_an_outage() -> None:
    """Kafka's final assign succeeds without a request."""
    run = outage(10, [])
    for type in "invoke", "ok":
        run.history.append(Op(0, type, "assign", None, 11 * SECOND, len(run.history)))
    assert [*outages(run)]


def test_clients_that_crash_are_no_outage() -> None:
    """Kafka's crash fails without a request."""
    run = outage(10, [])
    run.history[2:] = [replace(op, f="crash") for op in run.history[2:]]
    assert not [*outages(run)]


def test_an_outage_of_dropped_requests_is_reported(tmp_path: Path) -> None:
    """The last of them are still pending when the cluster serves again."""
    program = UNAVAILABLE_FOR_A_WHILE.format(5, 19).replace("raise", "return")
    run = simulate(tmp_path, program, "-w unique-ids --concurrency 20 --time-limit 30")
    find(findings(run), "stopped-serving")


def test_an_outage_does_not_hide_an_anomaly(tmp_path: Path) -> None:
    run = simulate(tmp_path, STOPS_AFTER_ONE_ID.format(2), "-w unique-ids --time-limit 12 --strict")
    assert {"duplicate-id", "stopped-serving"} <= {*codes(findings(run))}
    assert failure_of(run)


def simulate_mutant(folder: Path, rule: str, mutant: str, seconds: int) -> Record:
    source = (ROOT / "tests/learn/simple_raft.py").read_text()
    assert rule in source
    program = runnable(folder / "mutant.py", source.replace(rule, mutant))
    return simulate(
        folder, program, f"-w lin-kv --node-count 3 --latency 100 --time-limit {seconds}"
    )


@pytest.mark.parametrize(
    ("rule", "mutant", "case"),
    [
        ("self.node.random.uniform(1, 2)", "1", "split"),
        ("last_index) >= (", "last_index) > (", "denied"),
        ("self.votes.add(peer)", "pass", "granted"),
    ],
)
def test_failed_elections_are_explained(rule: str, mutant: str, case: str, tmp_path: Path) -> None:
    reported = findings(simulate_mutant(tmp_path, rule, mutant, 15))
    assert matches(reported[0], "elections-failed", case=case, first=1)
    assert "raft-unchecked" not in codes(reported)
    assert "read-index" not in find(reported, "raft-checked").details["checked"]


@pytest.mark.parametrize("faults", ["", "--nemesis loss --loss 1 --nemesis-interval 100"])
def test_elections_that_stop_for_good_are_reported(faults: str, tmp_path: Path) -> None:
    """All nodes campaign at the same time, and never again. With the loss, none even replies."""
    source = (ROOT / "tests/learn/simple_raft.py").read_text()
    source = source.replace("self.node.random.uniform(1, 2)", "1")
    program = runnable(
        tmp_path / "mutant.py",
        source.replace("elif self.node.now()", 'elif self.role == "follower" and self.node.now()'),
    )
    run = simulate(tmp_path, program, f"-w lin-kv --node-count 3 --latency 100 {faults}")
    stopped = find(findings(run), "elections-failed", case="stopped")
    assert stopped.details["requested_at"] == pytest.approx(2.1 * SECOND, rel=0.1)


@pytest.mark.parametrize(
    ("limit", "value", "case"),
    [("BODY_MEMORY_BUDGET", 20_000, "too-large"), ("MAX_MESSAGES_KEPT", 200, "too-many")],
)
def test_a_partial_check_of_the_invariants_gives_its_reason(
    limit: str, value: int, case: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, limit, value)
    run = simulate(tmp_path, ROOT / "tests/learn/simple_raft.py", "-w lin-kv --node-count 3")
    assert find(findings(run), "raft-checked", case=case).details["until"] < 30 * SECOND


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
    run = simulate_mutant(tmp_path, "index > self.commit_index", "self.commit_index < 2", 12)
    find(findings(run), "commit-stalled", commit=2)


WRITE = [Op(0, "invoke", "write", None, 0, 0), Op(0, "ok", "write", None, SECOND, 1)]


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
        (replicated(2, ["n2", "n3"], 0), WRITE, False),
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

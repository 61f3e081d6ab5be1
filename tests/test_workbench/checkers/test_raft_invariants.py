"""The checker of Raft's invariants finds each violation, and has no false positives."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args

import pytest

from support import ROOT
from support.findings import codes, find, matches
from support.raft_dialects import (
    DIALECTS,
    REPLY_TYPES,
    Dialect,
    in_replies,
    translated,
    with_names,
    without,
)
from support.raft_messages import (
    AMBIGUITIES,
    APPENDS_TO_N0,
    CLIENT_READ,
    CLIENT_WRITE,
    FIRST_TERM,
    READ_OK,
    REJECTED,
    REPLICATED_WRITE,
    RESTART,
    SECOND_TERM,
    STEP,
    VIOLATIONS,
    WRITE,
    Message,
    ack,
    append,
    campaign,
    recorded,
    reply,
    vote,
)
from support.simulated import simulate
from support.terminal import runnable
from workbench.checkers.raft import check, progress
from workbench.checkers.raft.parser import parse
from workbench.model.edn import Keyword
from workbench.model.finding import Code, Finding, RaftSafetyCode
from workbench.model.history import Op
from workbench.model.journal import Envelope
from workbench.model.record import Record
from workbench.run.runner import check_run

SIMPLE_RAFT = ROOT / "tests/learn/simple_raft.py"
LIGHT_LOAD = "--rate 10 --time-limit 20"


@pytest.mark.parametrize(("code", "fields", "exchange"), VIOLATIONS)
def test_violation_is_reported(code: Code, fields: dict[str, Any], exchange: list[Message]) -> None:
    find(check(recorded(*exchange)), code, severity="warning", **fields)


@pytest.mark.parametrize(("case", "details", "exchange"), AMBIGUITIES)
def test_ambiguous_messages_get_a_note_instead_of_a_violation(
    case: str, details: dict[str, Any], exchange: list[Message]
) -> None:
    findings = [*check(recorded(*exchange))]
    assert not warnings(findings)
    assert codes(findings).count("raft-unchecked") == 1
    find(findings, "raft-unchecked", case=case, **details)


@pytest.mark.parametrize(
    ("dialect", "cases"),
    [
        (without("msg_id", "in_reply_to"), ["unpaired-replies"]),
        (with_names(lambda name: name.replace("vote_granted", "yes")), ["missing-reply-field"]),
        (without(), []),
    ],
)
def test_votes_after_pre_votes_need_ids(dialect: Dialect, cases: list[str]) -> None:
    pre_votes = [
        (src, dest, {"type": "pre_vote", "term": 1}) for src, dest in [("n1", "n2"), ("n2", "n0")]
    ]
    findings = check(translated(recorded(*pre_votes, *FIRST_TERM), dialect))
    assert [note.details["case"] for note in findings if note.code == "raft-unchecked"] == cases


def test_replies_that_share_a_type_need_ids() -> None:
    dialect = in_replies(without("in_reply_to"), REPLY_TYPES["shared"])
    findings = check(translated(recorded(*FIRST_TERM), dialect))
    find(findings, "raft-unchecked", case="unpaired-replies", field="vote_granted")


def test_an_unknown_name_disables_only_the_invariants_that_need_it() -> None:
    dialect = with_names(lambda name: name.replace("prev_log_index", "after"))
    findings = [*check(translated(recorded(*FIRST_TERM, append("n0", 1)), dialect))]
    assert codes(findings) == ["election-safety", "raft-unchecked"]
    assert matches(findings[1], "raft-unchecked", field="prev_log_index")


@pytest.mark.parametrize("anomalies", [[], [Finding("stale-read", events=[0, 1])]])
def test_reads_are_not_listed_as_checked_beside_an_anomaly(anomalies: list[Finding]) -> None:
    run = recorded(*FIRST_TERM)
    run.metadata.checker_findings = anomalies
    assert ("read-index" in find(check(run), "raft-checked").details["checked"]) != bool(anomalies)


def warnings(findings: Iterable[Finding]) -> list[Finding]:
    return [finding for finding in findings if finding.severity == "warning"]


def simulate_with_partitions(folder: Path, program: Path, load: str = LIGHT_LOAD) -> Record:
    cluster = "-w lin-kv --node-count 3 --concurrency 4n --latency 20"
    return simulate(folder, program, f"{cluster} {load} --nemesis partition --nemesis-interval 4")


def test_every_invariant_is_checked_in_every_dialect(tmp_path: Path) -> None:
    run = simulate_with_partitions(tmp_path, SIMPLE_RAFT)
    for name, dialect in DIALECTS.items():
        (note,) = check(translated(run, dialect))
        assert matches(note, "raft-checked", checked=[*get_args(RaftSafetyCode)]), name


def test_the_invariants_are_checked_for_raft_py(tmp_path: Path) -> None:
    """Guards against a change to our messages that silently disables the checks."""
    (note,) = check(simulate_with_partitions(tmp_path, ROOT / "raft.py"))
    assert {*note.details["checked"]} == {*get_args(RaftSafetyCode)}


def test_an_early_commit_is_found_in_every_dialect(tmp_path: Path) -> None:
    source = SIMPLE_RAFT.read_text()
    mutant = source.replace("indexes[majority(len(indexes)) - 1]", "max(indexes)")
    program = runnable(tmp_path / "mutant.py", mutant)
    run = simulate_with_partitions(tmp_path, program, "--rate 30 --time-limit 30")
    for name, dialect in DIALECTS.items():
        assert codes(warnings(check(translated(run, dialect)))) == ["commit-before-reply"], name


@pytest.mark.parametrize(
    ("rule", "mutant"),
    [
        ("", ""),
        ("sorted(values)[-self.raft.majority]", "max(values)"),
        ("if len(self.votes) >=", "if not self.is_pre_vote or len(self.votes) >="),
    ],
)
def test_the_invariants_are_checked_for_raft_py_under_all_faults(
    rule: str, mutant: str, tmp_path: Path
) -> None:
    program = runnable(tmp_path / "raft.py", (ROOT / "raft.py").read_text().replace(rule, mutant))
    args = "-w lin-kv --node-count 3 --time-limit 20 --rate 20 --latency 5"
    args += " --constants SNAPSHOT_THRESHOLD=0"
    run = simulate(tmp_path, program, f"{args} --nemesis corrupt,partition --nemesis-interval 1")
    types = {message.type for message in run.messages}
    assert types >= {"probe", "forward", "append_entries_res", "request_vote_res"}
    assert any(finding.is_safety for finding in check(run)) == bool(mutant)


def test_bug_in_the_checker_aborts_a_strict_test(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = simulate(tmp_path, ROOT / "raft.py", "-w lin-kv --node-count 3 --time-limit 9 --strict")
    check_run(run)
    assert run.valid
    monkeypatch.setattr(progress, "violations", lambda *args: 1 / 0)
    check_run(run)
    assert not run.valid
    assert matches(run.metadata.abort, "checker-bug")


@pytest.mark.parametrize(
    ("receivers", "expected"),
    [
        (["n2", "n0"], 0),
        (["n0", "n2"], 1),
        (["n0", "n2", "n0"], 1),
        (["n0"], 0),  # n0 has passed the request on to n2
        (["n0", "n3"], None),
        (["n2", "n2"], None),
        (["n2", "n2", "n2", "n0"], None),
    ],
)
def test_a_reply_is_paired_by_peer_unless_that_is_ambiguous(
    receivers: list[str], expected: int | None
) -> None:
    """All requests have the same msg_id, and n2 replies. `expected` is an index in `receivers`."""
    requests = [("n1", dest, {"type": "ping", "msg_id": 9}) for dest in receivers]
    ping_ok = "n2", "n1", {"type": "ping_ok", "in_reply_to": 9}
    messages, _ = parse(recorded(*requests, ping_ok, *FIRST_TERM))
    assert messages[len(requests)].request is (None if expected is None else messages[expected])


def test_a_truncation_is_found_if_the_leader_counts_ids_for_each_peer() -> None:
    def to_both_followers(request: Message, msg_id: int) -> list[Message]:
        src, _, body = request
        return [(src, dest, body | {"msg_id": msg_id}) for dest in ("n2", "n0")]

    run = recorded(
        *FIRST_TERM[:2],
        *to_both_followers(append("n1", 1, entries=(1, 1)), msg_id=1),
        ack("n2", "n1", 1, in_reply_to=1),
        *to_both_followers(append("n1", 1, (1, 2), (1,)), msg_id=2),
        ack("n2", "n1", 1, success=False, in_reply_to=2),
    )
    assert codes(warnings(check(run))) == ["no-truncation"]


def test_a_truncated_body_is_not_parsed() -> None:
    """A body with its middle cut out can still be valid JSON."""
    excerpt = Envelope(0, "n0", "n1", 0, "append_entries", '{"term": 1, "a": "…"}', is_whole=False)
    assert excerpt.content == {}


RELAYED_AND_DIRECT_WRITES = [
    *FIRST_TERM,
    ("n2", "n0", WRITE | {"value": 3}),
    ("n0", "n1", WRITE | {"value": 3}),
    append("n1", 1, (1, 2), (1,)),
    ack("n2", "n1", 1),
    ("n2", "n1", WRITE),
    ("n1", "n2", append("n1", 1, (1, 3))[2] | {"entries": [[1, "n2", WRITE]]}),
]
LEGAL_EXCHANGES = {
    "the first leader is fixed in advance": [*FIRST_TERM[2:], *SECOND_TERM],
    "the fixed first leader starts after an election": [
        campaign("n0", 2),
        vote("n2", "n0", 2),
        append("n1", 1),
    ],
    "a leader is elected by messages of a custom type": [
        *FIRST_TERM,
        ("n2", "n0", {"type": "view_change", "term": 2}),
        append("n0", 2, (1, 2)),
    ],
    "the only voter leads a second term before its learners can vote": [
        *FIRST_TERM[2:],
        append("n1", 2, (1, 2)),
        campaign("n0", 3, (1, 2)),
    ],
    "a follower reports a prefix in last_log_index": [
        *FIRST_TERM[:-1],
        ack("n2", "n1", 1, last_log_index=1),
        campaign("n2", 2, (1, 1), "n0"),
    ],
    "Raft only elects a leader, which stores writes in a service": [
        *FIRST_TERM,
        CLIENT_WRITE,
        ("n1", "lin-kv", WRITE),
        reply("n1", "write_ok"),
    ],
    "a deposed leader answers a retried forward from its cache": [
        *FIRST_TERM,
        *SECOND_TERM,
        ("n2", "n1", WRITE),
        ("n1", "n2", {"type": "write_ok", "in_reply_to": 5}),
        ("c8", "n0", CLIENT_READ[2]),
        ("n0", "c8", READ_OK[2]),
    ],
    "each batch of entries repeats the previous entry": [
        *FIRST_TERM[:2],
        append("n1", 1, (0, 1), (0,)),
        append("n1", 1, (1, 2), (1,)),
    ],
    "a vote is granted again to the same candidate": [
        campaign("n1", 1),
        vote("n2", "n1", 1),
        vote("n2", "n1", 1),
    ],
    "a candidate votes for a rival and never counts its own vote": [
        campaign("n2", 1, dest="n1"),
        campaign("n0", 1),
        vote("n2", "n0", 1),
        vote("n1", "n2", 1),
    ],
    "threads print their messages out of order": [campaign("n2", 2), campaign("n2", 1)],
    "a restarted node rejects a request with that request's term": [
        campaign("n2", 2, dest="n0"),
        RESTART,
        campaign("n1", 1),
        vote("n2", "n1", 1, vote_granted=False),
    ],
    "a restarted node campaigns in a term below that of its pre-vote": [
        ("n2", "n0", {"type": "pre_vote", "term": 2}),
        RESTART,
        campaign("n2", 1, dest="n0"),
    ],
    "a vote from an earlier term is delayed": [
        campaign("n1", 1),
        campaign("n0", 2),
        vote("n2", "n0", 2),
        vote("n2", "n1", 1),
    ],
    "a reply carries the voter's newer term": [
        campaign("n1", 1),
        campaign("n0", 2),
        vote("n2", "n1", 2, in_reply_to=0),
        vote("n2", "n0", 2),
    ],
    "a vote without in_reply_to arrives after news of a later term": [
        campaign("n1", 1),
        campaign("n0", 2),
        ("n0", "n1", WRITE),
        vote("n2", "n1", 1, in_reply_to=None),
        append("n1", 1),
    ],
    "a vote without in_reply_to carries the voter's old term": [
        campaign("n0", 1),
        campaign("n1", 2),
        vote("n2", "n1", 1, in_reply_to=None),
        append("n1", 2),
    ],
    "a later leader truncates a follower's log": [
        vote("n0", "n1", 1),
        *FIRST_TERM,
        campaign("n3", 2),
        vote("n4", "n3", 2),
        vote("n0", "n3", 2),
        append("n3", 2),
        campaign("n3", 3),
        vote("n2", "n3", 3),
    ],
    "a snapshot replaces entries": [
        *FIRST_TERM,
        ("n1", "n2", {"type": "install_snapshot", "term": 1}),
        campaign("n2", 2, (0, 0), "n0"),
    ],
    "a restarted node loses unacknowledged entries": [
        campaign("n2", 1, (1, 4), "n0"),
        RESTART,
        campaign("n2", 2, (1, 3), "n0"),
    ],
    "indices in RequestVote are one higher": [
        campaign("n1", 1, (0, 1)),
        *FIRST_TERM[1:],
        campaign("n0", 2, (1, 3)),
        vote("n2", "n0", 2),
    ],
    "indices in RequestVote are one lower, and the first append resends the last entry": [
        campaign("n1", 1, (0, -1)),
        *FIRST_TERM[1:],
        campaign("n0", 2, (1, 1)),
        vote("n2", "n0", 2),
        append("n0", 2, (1, 1), (1, 2)),
        ack("n2", "n0", 2, next_index=4),
        campaign("n2", 3, (2, 2)),
    ],
    "a follower accepts only a prefix of the entries": [
        *FIRST_TERM[:-1],
        ack("n2", "n1", 1, match_index=1),
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1, success=False),
        campaign("n2", 2, (1, 1), "n0"),
    ],
    "a follower rejects a mismatched prev_log_term": [
        campaign("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(1,)),
        ack("n2", "n1", 2),
        append("n1", 2, (2, 2), (2,)),
        ack("n2", "n1", 2, success=False),
    ],
    "a rejection states a reason": [
        *FIRST_TERM,
        append("n1", 1, (1, 2), (1,)),
        ack("n2", "n1", 1, success=False, why="busy"),
    ],
    "every heartbeat is rejected": [
        *FIRST_TERM,
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1, success=False),
    ],
    "every heartbeat is accepted": [
        *FIRST_TERM[:2],
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1),
        *REJECTED,
    ],
    "in_reply_to matches a request of another type or to another node": [
        campaign("n1", 1, dest="n0"),
        vote("n0", "n1", 1),
        ack("n0", "n1", 1),
        append("n1", 1, dest="n0"),
        ack("n2", "n1", 1, in_reply_to=3),
        campaign("n2", 2, dest="n0"),
    ],
    "a forwarded write is acknowledged on receipt": [
        *FIRST_TERM,
        ("n2", "n0", {"type": "forward", "msg_id": 7, "op": WRITE}),
        ("n0", "n2", {"type": "forward_ok", "in_reply_to": 7}),
        CLIENT_READ,
        READ_OK,
    ],
    "a leader answers a relayed write while a direct one with the same msg_id is pending": [
        *RELAYED_AND_DIRECT_WRITES,
        ("n1", "n2", {"type": "write_ok", "in_reply_to": 5}),
    ],
    "the same, with a reply that has a second field for its type": [
        *RELAYED_AND_DIRECT_WRITES,
        ("n1", "n2", {"type": "write_ok", "kind": "response", "in_reply_to": 5}),
    ],
    "some nodes are learners": [
        campaign("n4", 1, dest="n1"),
        vote("n1", "n4", 1),
        CLIENT_WRITE,
        campaign("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(2,)),
        ack("n2", "n1", 2),
        reply("n1", "write_ok"),
    ],
    "an acknowledgement has a custom type": [
        CLIENT_WRITE,
        campaign("n0", 1, dest="n1"),
        campaign("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(2,)),
        ("n2", "n1", {"type": "stored", "term": 2}),
        reply("n1", "write_ok"),
    ],
    "an old entry is committed once it is on every node": [
        CLIENT_WRITE,
        *FIRST_TERM[:-1],
        campaign("n0", 2, dest="n1"),
        campaign("n1", 3, (1, 2)),
        vote("n2", "n1", 3),
        append("n1", 3, (1, 2)),
        append("n1", 3, (1, 2), dest="n0"),
        ack("n2", "n1", 3),
        ack("n0", "n1", 3),
        reply("n1", "write_ok"),
    ],
    "a deposed leader hears from its successor in a custom message": [
        *FIRST_TERM,
        *SECOND_TERM,
        *REPLICATED_WRITE,
        reply("n0", "write_ok"),
        ("n0", "n1", {"type": "hello"}),
        CLIENT_READ,
        READ_OK,
    ],
    "a read is concurrent with the write": [
        *FIRST_TERM,
        *SECOND_TERM,
        *REPLICATED_WRITE,
        CLIENT_READ,
        reply("n0", "write_ok"),
        READ_OK,
    ],
    "a node stores its own state in a service": [
        *FIRST_TERM,
        ("n2", "lin-kv", WRITE),
        ("lin-kv", "n2", {"type": "write_ok", "in_reply_to": 5}),
        CLIENT_READ,
        READ_OK,
    ],
    "a node learns of a write through a service": [
        *FIRST_TERM,
        *SECOND_TERM,
        *REPLICATED_WRITE,
        reply("n0", "write_ok"),
        ("n0", "lin-kv", {"type": "cas"}),
        CLIENT_READ,
        ("lin-kv", "n1", {"type": "read_ok"}),
        READ_OK,
    ],
    "a read of the key w is not a write": [
        *FIRST_TERM,
        ("c9", "n0", {"type": "read", "key": "w", "msg_id": 5}),
        reply("n0", "read_ok"),
        CLIENT_READ,
        READ_OK,
    ],
    "a leader serves reads under a lease until its successor writes": [
        *FIRST_TERM,
        *SECOND_TERM,
        CLIENT_READ,
        READ_OK,
    ],
    "a leader backtracks only after several rejections": [
        *FIRST_TERM[:2],
        *[*REJECTED * 9, append("n1", 1, (1, 1), (1,)), REJECTED[1]] * 3,
    ],
    "a leader sends a snapshot instead of backtracking": [
        *FIRST_TERM[:2],
        *[*REJECTED, ("n1", "n2", {"type": "install_snapshot", "term": 1})] * 12,
    ],
    "many appends are in flight when the first is rejected": [
        *FIRST_TERM[:2],
        *REJECTED[:1] * 12,
        *[ack("n2", "n1", 1, success=False, in_reply_to=2 + number) for number in range(12)],
    ],
    "a leader waits for the reply to its last append": [
        *FIRST_TERM,
        append("n1", 1, (1, 2)),
        *APPENDS_TO_N0,
        campaign("n2", 2, (1, 2), "n1"),
    ],
    "a restarted node campaigns immediately": [
        *FIRST_TERM,
        *APPENDS_TO_N0,
        RESTART,
        campaign("n2", 2, (1, 2), "n1"),
    ],
    "a leader stalls after a burst of messages": [
        *FIRST_TERM,
        *APPENDS_TO_N0,
        *[CLIENT_READ] * 12,
        campaign("n2", 2, (1, 2), "n1"),
    ],
}


@pytest.mark.parametrize("name", LEGAL_EXCHANGES)
def test_correct_raft_has_no_false_positives(name: str) -> None:
    assert not warnings(check(recorded(*LEGAL_EXCHANGES[name])))


@pytest.mark.parametrize(("damaged", "expected"), [("n2", []), ("n1", ["term-decreased"])])
def test_a_node_with_damaged_files_may_lose_its_term(damaged: str, expected: list[Code]) -> None:
    run = recorded(campaign("n2", 2, dest="n0"), RESTART, campaign("n2", 1, dest="n0"))
    run.history.insert(
        0, Op("nemesis", "info", "start-corrupt", {damaged: Keyword("killed")}, 1, 0)
    )
    assert codes(warnings(check(run))) == expected


@pytest.mark.parametrize(("sender", "expected"), [("central", []), ("c9", ["commit-before-reply"])])
def test_a_node_is_not_taken_for_a_client_because_of_its_name(
    sender: str, expected: list[Code]
) -> None:
    """A write from a node may be a retry, which the leader can answer at once."""
    write_ok = {"type": "write_ok", "in_reply_to": 5}
    run = recorded(*FIRST_TERM, (sender, "n1", WRITE), ("n1", sender, write_ok))
    run.known_options = replace(run.options, nodes=("n0", "n1", "n2", "n3", "central"))
    assert codes(warnings(check(run))) == expected


def test_a_leader_may_wait_for_a_delayed_acknowledgement() -> None:
    run = recorded(*FIRST_TERM, *APPENDS_TO_N0, campaign("n2", 2, (1, 2), "n1"))
    run.messages[3].received_at[0] += 100 * STEP
    assert not warnings(check(run))


SNAPSHOT: list[Message] = [
    ("n0", "n1", {"type": "install_snapshot"}),
    ("n1", "n0", {"type": "install_snapshot_res"}),
]


@pytest.mark.parametrize(
    ("meanwhile", "is_noted"),
    [
        ([CLIENT_READ] * 12, True),
        ([CLIENT_READ] * 3, False),
        (SNAPSHOT * 12, False),
        (SNAPSHOT[:1] * 12, False),
    ],
)
def test_long_wait_for_an_election_is_noted(
    meanwhile: list[Message], is_noted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Client requests keep resetting the election timer."""
    monkeypatch.setattr(progress, "MAX_ELECTION_TIMEOUT", 5 * STEP)
    notes = check(recorded(campaign("n1", 1), *meanwhile, campaign("n1", 2)))
    assert ("no-election" in codes(notes)) == is_noted


def test_a_wait_that_lasts_until_the_end_is_noted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "MAX_ELECTION_TIMEOUT", 5 * STEP)
    run = recorded(campaign("n1", 1), *[CLIENT_READ] * 12)
    find(progress.long_wait(run, parse(run)[0]), "no-election", nodes=["n1"])

"""The checker of Raft's invariants finds each violation, and has no false positives."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from test_workbench.support.findings import codes, find, matches
from test_workbench.support.raft_messages import (
    BEGIN,
    CLIENT,
    FOREIGN,
    KILL,
    NEXT,
    READ_OK,
    READING,
    REFUSED,
    STEP,
    TO_OTHERS,
    VIOLATIONS,
    WRITE,
    Message,
    ack,
    answer,
    append,
    ask,
    recorded,
    vote,
)
from test_workbench.support.simulated import simulate
from test_workbench.support.terminal import ROOT, runnable
from workbench.checkers.raft import check, progress, traffic
from workbench.checkers.raft.traffic import AppendEntries
from workbench.model.finding import Code
from workbench.model.journal import Envelope
from workbench.workloads import check_run


@pytest.mark.parametrize(("code", "fields", "exchange"), VIOLATIONS)
def test_violation_is_reported(code: Code, fields: dict[str, Any], exchange: list[Message]) -> None:
    find(check(recorded(*exchange)), code, severity="warning", **fields)


@pytest.mark.parametrize(("case", "field", "exchange"), FOREIGN)
def test_unfamiliar_messages_are_not_checked(
    case: str, field: str, exchange: list[Message]
) -> None:
    (note,) = check(recorded(*exchange))
    assert matches(note, "raft-unchecked", severity="note", case=case, field=field)


@pytest.mark.parametrize("program", ["raft.py", "tests/nodes/tutorial.py"])
def test_the_messages_and_entries_of_our_own_rafts_are_read(program: str, tmp_path: Path) -> None:
    """Else a change of their fields would silence the rules, and the soak would see less."""
    run = simulate(tmp_path, ROOT / program, "-w lin-kv --node-count 3 --time-limit 6")
    appends = [message for message in traffic.read(run) if isinstance(message, AppendEntries)]
    assert any(append.body["entries"] for append in appends)
    assert all(len(append.terms) == 1 + len(append.body["entries"]) for append in appends)


@pytest.mark.parametrize(
    ("rule", "mutant"),
    [
        ("", ""),
        ("return values[-majority(len(values))]", "return values[-1]"),
        ("if len(self.votes) >= self.majority:", "if self.votes:"),
    ],
)
def test_the_invariants_are_checked_for_raft_py_under_all_faults(
    rule: str, mutant: str, tmp_path: Path
) -> None:
    program = runnable(tmp_path / "raft.py", (ROOT / "raft.py").read_text().replace(rule, mutant))
    words = "-w lin-kv --node-count 3 --time-limit 20 --rate 20 --latency 5 --constants LOG_KEPT=0"
    run = simulate(tmp_path, program, f"{words} --nemesis corrupt,partition --nemesis-interval 1")
    types = {message.envelope.type for message in traffic.read(run)}
    assert types >= {"probe", "forward", "append_entries_res", "request_vote_res"}
    assert any(finding.is_safety for finding in check(run)) == bool(mutant)


def test_bug_in_the_checker_aborts_a_strict_test(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = simulate(tmp_path, ROOT / "raft.py", "-w lin-kv --node-count 1 --time-limit 9 --strict")
    check_run(run)
    assert run.valid
    monkeypatch.setattr(traffic, "read", lambda record: 1 / 0)
    check_run(run)
    assert not run.valid
    assert matches(run.metadata.abort, "checker-bug")


def test_an_excerpt_of_a_message_says_nothing() -> None:
    """An excerpt may be JSON, too, with the middle cut out."""
    excerpt = Envelope(0, "n0", "n1", 0, "append_entries", '{"term": 1, "a": "…"}', is_whole=False)
    assert excerpt.content == {}


FINE = {
    "a vote may be given again": [ask("n1", 1), vote("n2", "n1", 1), vote("n2", "n1", 1)],
    "a candidate may vote for another one, if it does not need its own vote": [
        ask("n2", 1, dest="n1"),
        ask("n0", 1),
        vote("n2", "n0", 1),
        vote("n1", "n2", 1),
    ],
    "a vote of an earlier term may come late": [
        ask("n1", 1),
        ask("n0", 2),
        vote("n2", "n0", 2),
        vote("n2", "n1", 1),
    ],
    "an answer may have the node's own term": [
        ask("n1", 1),
        ask("n0", 2),
        vote("n2", "n1", 2, in_reply_to=0),
        vote("n2", "n0", 2),
    ],
    "a vote need not name its request, and may come after news of a later term": [
        ask("n1", 1),
        ask("n0", 2),
        ("n0", "n1", WRITE),
        vote("n2", "n1", 1, in_reply_to=None),
        append("n1", 1),
    ],
    "a vote that names no request may have the voter's old term": [
        ask("n0", 1),
        ask("n1", 2),
        vote("n2", "n1", 1, in_reply_to=None),
        append("n1", 2),
    ],
    "a later leader may take entries out of a log": [
        vote("n0", "n1", 1),
        *BEGIN,
        ask("n3", 2),
        vote("n4", "n3", 2),
        vote("n0", "n3", 2),
        append("n3", 2),
        ask("n3", 3),
        vote("n2", "n3", 3),
    ],
    "a snapshot may be in place of entries": [
        *BEGIN,
        ("n1", "n2", {"type": "install_snapshot", "term": 1}),
        ask("n2", 2, (0, 0), "n0"),
    ],
    "what it has not acknowledged, a killed node may lose": [
        ask("n2", 1, (1, 4), "n0"),
        KILL,
        ask("n2", 2, (1, 3), "n0"),
    ],
    "an index may be greater by one in a request for votes": [
        ask("n1", 1, (0, 1)),
        *BEGIN[1:],
        ask("n0", 2, (1, 3)),
        vote("n2", "n0", 2),
    ],
    "it may also be less, and the first append may begin at the last entry": [
        ask("n1", 1, (0, -1)),
        *BEGIN[1:],
        ask("n0", 2, (1, 1)),
        vote("n2", "n0", 2),
        append("n0", 2, (1, 1), (1, 2)),
        ack("n2", "n0", 2, next_index=4),
        ask("n2", 3, (2, 2)),
    ],
    "a follower may take a part of the entries": [
        *BEGIN[:-1],
        ack("n2", "n1", 1, match_index=1),
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1, success=False),
        ask("n2", 2, (1, 1), "n0"),
    ],
    "a follower must refuse an entry after one of another term": [
        ask("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(1,)),
        ack("n2", "n1", 2),
        append("n1", 2, (2, 2), (2,)),
        ack("n2", "n1", 2, success=False),
    ],
    "a follower may say why it refuses": [
        *BEGIN,
        append("n1", 1, (1, 2), (1,)),
        ack("n2", "n1", 1, success=False, why="busy"),
    ],
    "a follower may answer each heartbeat with false": [
        *BEGIN,
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1, success=False),
    ],
    "a follower may answer each heartbeat with true": [
        *BEGIN[:2],
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1),
        *REFUSED,
    ],
    "an answer may name a request of another kind, or to another node": [
        ask("n1", 1, dest="n0"),
        vote("n0", "n1", 1),
        ack("n0", "n1", 1),
        append("n1", 1, dest="n0"),
        ack("n2", "n1", 1, in_reply_to=3),
        ask("n2", 2, dest="n0"),
    ],
    "a node may say at once that it has got a write": [
        *BEGIN,
        ("n2", "n0", {"type": "forward", "msg_id": 7, "op": WRITE}),
        ("n0", "n2", {"type": "forward_ok", "in_reply_to": 7}),
        READING,
        READ_OK,
    ],
    "some nodes may have no vote": [
        ask("n4", 1, dest="n1"),
        vote("n1", "n4", 1),
        CLIENT,
        ask("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(2,)),
        ack("n2", "n1", 2),
        answer("n1", "write_ok"),
    ],
    "an acknowledgement may be a message of another kind": [
        CLIENT,
        ask("n0", 1, dest="n1"),
        ask("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(2,)),
        ("n2", "n1", {"type": "stored", "term": 2}),
        answer("n1", "write_ok"),
    ],
    "what every node has is committed, of any term": [
        CLIENT,
        *BEGIN[:-1],
        ask("n0", 2, dest="n1"),
        ask("n1", 3, (1, 2)),
        vote("n2", "n1", 3),
        append("n1", 3, (1, 2)),
        append("n1", 3, (1, 2), dest="n0"),
        ack("n2", "n1", 3),
        ack("n0", "n1", 3),
        answer("n1", "write_ok"),
    ],
    "a node that has heard of the next leader, in whatever words, may ask it for the answer": [
        *BEGIN,
        *NEXT,
        ("c9", "n0", WRITE),
        ack("n2", "n0", 2),
        answer("n0", "write_ok"),
        ("n0", "n1", {"type": "hello"}),
        READING,
        READ_OK,
    ],
    "a read need not find a write that is done only after the read was sent": [
        *BEGIN,
        *NEXT,
        ("c9", "n0", WRITE),
        ack("n2", "n0", 2),
        READING,
        answer("n0", "write_ok"),
        READ_OK,
    ],
    "a node may keep its own state in a service": [
        *BEGIN,
        ("n2", "lin-kv", WRITE),
        ("lin-kv", "n2", {"type": "write_ok", "in_reply_to": 5}),
        READING,
        READ_OK,
    ],
    "a node may hear of a write by way of a service": [
        *BEGIN,
        *NEXT,
        ("c9", "n0", WRITE),
        ack("n2", "n0", 2),
        answer("n0", "write_ok"),
        ("n0", "lin-kv", {"type": "cas"}),
        READING,
        ("lin-kv", "n1", {"type": "read_ok"}),
        READ_OK,
    ],
    "a read of the key w is no write": [
        *BEGIN,
        ("c9", "n0", {"type": "read", "key": "w", "msg_id": 5}),
        answer("n0", "read_ok"),
        READING,
        READ_OK,
    ],
    "a leader may have a lease, until the next one writes": [
        *BEGIN,
        *NEXT,
        READING,
        READ_OK,
    ],
    "a leader may need some refusals until it goes back": [
        *BEGIN[:2],
        *[*REFUSED * 9, append("n1", 1, (1, 1), (1,)), REFUSED[1]] * 3,
    ],
    "a leader may send a snapshot in place of earlier entries": [
        *BEGIN[:2],
        *[*REFUSED, ("n1", "n2", {"type": "install_snapshot", "term": 1})] * 12,
    ],
    "many messages may be under way when the first one is refused": [
        *BEGIN[:2],
        *REFUSED[:1] * 12,
        *[ack("n2", "n1", 1, success=False, in_reply_to=2 + number) for number in range(12)],
    ],
    "a leader may wait for the answer to its last message": [
        *BEGIN,
        append("n1", 1, (1, 2)),
        *TO_OTHERS,
        ask("n2", 2, (1, 2), "n1"),
    ],
    "a node that was killed may campaign at once": [
        *BEGIN,
        *TO_OTHERS,
        KILL,
        ask("n2", 2, (1, 2), "n1"),
    ],
    "a leader may stall after a burst of messages": [
        *BEGIN,
        *TO_OTHERS,
        *[READING] * 12,
        ask("n2", 2, (1, 2), "n1"),
    ],
}


@pytest.mark.parametrize("rule", FINE)
def test_correct_raft_has_no_false_positives(rule: str) -> None:
    assert not [finding for finding in check(recorded(*FINE[rule])) if finding.severity != "note"]


SNAPSHOT: list[Message] = [
    ("n0", "n1", {"type": "install_snapshot"}),
    ("n1", "n0", {"type": "install_snapshot_res"}),
]


@pytest.mark.parametrize(
    ("meanwhile", "is_noted"),
    [([READING] * 12, True), ([READING] * 3, False), (SNAPSHOT * 12, False)],
)
def test_long_wait_for_an_election_is_noted(
    meanwhile: list[Message], is_noted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The requests of clients have reset its timer."""
    monkeypatch.setattr(progress, "MAX_ELECTION_TIMEOUT", 5 * STEP)
    notes = check(recorded(ask("n1", 1), *meanwhile, ask("n1", 2)))
    assert ("no-election" in codes(notes)) == is_noted

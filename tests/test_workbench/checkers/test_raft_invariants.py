"""Raft's rules are judged from messages: here from short lists of them, written by hand."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from test_workbench.support.simulated import simulate
from test_workbench.support.terminal import ROOT, runnable
from workbench.checkers.raft import broken_rules, progress, traffic
from workbench.checkers.raft.traffic import AppendEntries
from workbench.cli import command_line
from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.journal import Envelope, Journal
from workbench.model.record import Record
from workbench.workloads import check_run

Message = tuple[str, str, dict[str, Any]]  # source, destination and body


def ask(src: str, term: int, last: tuple[int, int] = (0, 0), dest: str = "n2") -> Message:
    """A candidate asks for a vote. `last` are the term and the index of its last entry."""
    log = {"last_log_term": last[0], "last_log_index": last[1]}
    return src, dest, {"type": "request_vote", "term": term, "candidate_id": src, **log}


def vote(src: str, dest: str, term: int, **more: Any) -> Message:
    return src, dest, {"type": "request_vote_res", "term": term, "vote_granted": True} | more


def append(
    src: str,
    term: int,
    prev: tuple[int, int] = (0, 0),
    entries: tuple[int, ...] = (),
    dest: str = "n2",
) -> Message:
    """A leader sends entries of these terms, after the previous one. The last one is a client's."""
    new: list[dict[str, Any]] = [{"term": entry_term, "op": None} for entry_term in entries]
    if new:
        new[-1] |= {"client": "c9", "op": WRITE}
    return (
        src,
        dest,
        {
            "type": "append_entries",
            "term": term,
            "leader_id": src,
            "prev_log_term": prev[0],
            "prev_log_index": prev[1],
            "leader_commit": 0,
            "entries": new,
        },
    )


def ack(src: str, dest: str, term: int, success: bool = True, **more: Any) -> Message:
    """Answers the last append."""
    return src, dest, {"type": "append_entries_res", "term": term, "success": success} | more


def answer(src: str, type: str, **more: Any) -> Message:
    return src, "c9", {"type": type, "in_reply_to": 5, **more}


WRITE = {"type": "write", "key": 1, "value": 2, "msg_id": 5}
KILL: Message = "", "n2", {}  # in a list of messages: n2 is killed, and starts again


# Harmless messages, so that each run has all that a Raft sends
ALL = [vote("n9", "n8", 0), append("n8", 0), ack("n9", "n8", 0)]


def accusation(*exchange: Message) -> str:
    """The sentence on these messages; "" if they break no rule."""
    rules = broken_rules(recorded(*exchange))
    return "\n".join(str(rule) for rule in rules if rule.severity != "note")


def recorded(*exchange: Message) -> Record:
    """A run with these messages, which arrive at once."""
    messages, history, ids = list[Envelope](), list[Op](), dict[tuple[str, str], int]()
    for time, (src, dest, body) in enumerate([*exchange, *ALL]):
        if not src:
            started = {dest: Keyword("started")}
            history.append(Op("nemesis", "info", "stop-kill", started, 2 * time, len(history)))
            continue
        if body["type"] in ("request_vote", "append_entries"):
            ids[src, dest] = time
            body = {"msg_id": time} | body
        elif body["type"].endswith("_res"):
            body = {"in_reply_to": ids.get((dest, src))} | body
        what = body["type"], json.dumps(body), [2 * time + 1]
        more = body.get("msg_id"), body.get("in_reply_to")
        messages.append(Envelope(len(messages), src, dest, 2 * time, *what, *more))
    nodes = "5" if any(src == "n4" for src, *_ in exchange) else "3"
    words = ["--bin", str(ROOT / "raft.py"), "--node-count", nodes]
    return Record(command_line.parse(words), Path(), history, Journal(messages))


# n1 leads term 1, and n2 has its entries 1 and 2. Then n0 leads term 2.
BEGIN = [ask("n1", 1), vote("n2", "n1", 1), append("n1", 1, entries=(1, 1)), ack("n2", "n1", 1)]
NEXT = [ask("n0", 2, (1, 2)), vote("n2", "n0", 2), append("n0", 2, (1, 2), (2,))]
CLIENT: Message = "c9", "n1", WRITE
READING: Message = "c8", "n1", {"type": "read", "key": 1, "msg_id": 6}
READ_OK: Message = "n1", "c8", {"type": "read_ok", "value": 2, "in_reply_to": 6}
REFUSED = [append("n1", 1, (1, 2), (1,)), ack("n2", "n1", 1, success=False)]
TO_OTHERS = [append("n1", 1, entries=(1, 1), dest="n0")] * 12

BROKEN = {
    "n2 voted twice in term 1, for n1 and for n0\n": [
        ask("n1", 1),
        ask("n0", 1),
        vote("n2", "n1", 1),
        vote("n2", "n0", 1),
    ],
    "n2 voted twice in term 1, for itself and for n0\n": [
        ask("n2", 1, dest="n1"),
        ask("n0", 1),
        vote("n1", "n2", 1),
        append("n2", 1, dest="n1"),
        vote("n2", "n0", 1),
    ],
    "n2 voted twice in term 1, for n1 and for n0; it was killed in between": [
        ask("n1", 1),
        ask("n0", 1),
        vote("n2", "n1", 1),
        KILL,
        vote("n2", "n0", 1),
    ],
    "n1 and n0 both lead term 1\n": [
        ask("n1", 1),
        vote("n2", "n1", 1),
        append("n1", 1),
        append("n0", 1),
    ],
    "n0 leads term 2, but only n0 had voted for it, and n1 may vote, too\n": [
        *BEGIN,
        ask("n0", 2, (1, 2)),
        append("n0", 2, (1, 2)),
    ],
    "n2 voted for n0, whose log is behind: it ended with entry 1 of term 1, and n2 had entry 2": [
        *BEGIN,
        ask("n0", 2, (1, 1)),
        vote("n2", "n0", 2),
    ],
    "n2 had entry 2 of term 1, but when it asked for votes its log ended with entry 0 of term": [
        *BEGIN,
        KILL,
        ask("n2", 2, dest="n0"),
    ],
    "n1 and n0 have the same entry 3 of term 3, but before it one of term 1, and one of term": [
        *BEGIN,
        ask("n1", 3, (1, 2)),
        vote("n2", "n1", 3),
        append("n1", 3, (1, 2), (3,)),
        ask("n0", 4, (3, 3)),
        vote("n2", "n0", 4),
        append("n0", 4, (2, 2), (3,)),
    ],
    "n2 had entry 2 of term 1, but refused what comes after it\n": [
        *BEGIN,
        append("n1", 1, (1, 2), (1,)),
        ack("n2", "n1", 1, success=False),
    ],
    "n2 had entry 2 of term 1, but refused what comes after it; in between, it got a message": [
        *BEGIN,
        append("n1", 1, entries=(1,)),
        *REFUSED,
    ],
    "n1 sent entry 2 of term 1, and then said that it is of term 0\n": [
        *BEGIN,
        append("n1", 1, (0, 2), (1,)),
    ],
    "n1 told c9 that its operation was done too early: it is entry 1 of term 2, and only n1": [
        CLIENT,
        ask("n0", 1, dest="n1"),
        ask("n1", 2),
        vote("n2", "n1", 2),
        append("n1", 2, entries=(2,)),
        answer("n1", "write_ok"),
    ],
    "n1 told c9 that its operation was done too early: it is entry 2 of term 1, and a": [
        CLIENT,
        *BEGIN[:-1],
        ask("n0", 2),
        ask("n2", 2, (1, 2), "n1"),
        ask("n1", 3, (1, 2)),
        vote("n2", "n1", 3),
        append("n1", 3, (1, 2)),
        ack("n2", "n1", 3),
        answer("n1", "write_ok"),
    ],
    "n1 told c9 that its operation was done, but n0, which leads term 2, has entry 2 of term": [
        CLIENT,
        *BEGIN,
        answer("n1", "write_ok"),
        ask("n0", 2),
        vote("n4", "n0", 2),
        append("n0", 2, entries=(2, 2), dest="n4"),
    ],
    "n1 answered a read of c8, but no message can have told it of the write that n0 had done": [
        *BEGIN,
        *NEXT,
        ("c9", "n0", WRITE),
        ack("n2", "n0", 2),
        answer("n0", "write_ok"),
        READING,
        READ_OK,
    ],
    "n1 answered a read of c8, but no message can have told it": [  # a second write hides nothing
        *BEGIN,
        *NEXT,
        ("c9", "n0", WRITE),
        ack("n2", "n0", 2),
        answer("n0", "write_ok"),
        READING,
        ("c7", "n0", WRITE),
        ("n0", "c7", {"type": "write_ok", "in_reply_to": 5}),
        READ_OK,
    ],
    "n1 answered a read of c8, but no message": [  # a transaction may write, too
        *BEGIN,
        ("c9", "n0", {"type": "txn", "txn": [["r", 1, None], ["w", 1, 2]], "msg_id": 5}),
        answer("n0", "txn_ok"),
        READING,
        READ_OK,
    ],
    "n2 had entry 2 of term 1, but refused": [  # a heartbeat, though it has accepted the last one
        *BEGIN,
        append("n1", 1, (1, 2)),
        ack("n2", "n1", 1),
        append("n1", 1, (1, 2)),
        REFUSED[1],
    ],
    "n1 tried 10 times to send what comes after entry 2, and n2 refused it each time\n": [
        *BEGIN[:2],
        *REFUSED * 10,
    ],
    "n1 sent n2 prev_log_index -1, but the logs begin at 0\n": [*BEGIN, append("n1", 1, (1, -1))],
    "n1 led term 1, but sent n2 nothing for 0.0 s, while it sent others 12 messages; then n2": [
        *BEGIN,
        *TO_OTHERS,
        ask("n2", 2, (1, 2), "n1"),
    ],
}


@pytest.mark.parametrize("sentence", BROKEN)
def test_a_broken_rule_is_told(sentence: str) -> None:
    assert accusation(*BROKEN[sentence]).startswith(sentence)


FOREIGN: dict[str, tuple[str, dict[str, Any]]] = {  # a type of message, and its other fields
    "the tutorial's append_entries has no field group": ("append_entries", {"group": 7}),
    "the tutorial's request_vote has no field is_pre": ("request_vote", {"is_pre": True}),
    "append_entries names another node than its sender": ("append_entries", {"leader_id": "n7"}),
    "the prev_log_term of append_entries is no integer": ("append_entries", {"prev_log_term": ""}),
    "the entries of append_entries are no list": ("append_entries", {"entries": 7}),
    "the tutorial has no message pre_vote": ("request_vote", {"type": "pre_vote"}),
}


@pytest.mark.parametrize("why", FOREIGN)
def test_a_raft_with_other_messages_is_told_once_that_it_is_not_judged(why: str) -> None:
    type, fields = FOREIGN[why]
    exchange = [*BEGIN, append("n0", 1)]  # two nodes lead term 1
    exchange = [
        (src, to, body | fields if body["type"] == type else body) for src, to, body in exchange
    ]
    (note,) = broken_rules(recorded(*exchange, ask("n7", 0, dest="n6")))
    assert (note.severity, note.text) == ("note", f"Raft's rules were not judged: {why}.")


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
    assert any(finding.is_safety for finding in broken_rules(run)) == bool(mutant)


def test_a_strict_test_does_not_pass_if_the_rules_have_a_bug(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = simulate(tmp_path, ROOT / "raft.py", "-w lin-kv --node-count 1 --time-limit 9 --strict")
    check_run(run)
    assert run.valid
    monkeypatch.setattr(traffic, "read", lambda record: 1 / 0)
    check_run(run)
    assert not run.valid
    assert "a bug in the workbench" in run.metadata.crash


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
def test_a_right_raft_is_not_accused(rule: str) -> None:
    assert accusation(*FINE[rule]) == ""


SNAPSHOT: list[Message] = [
    ("n0", "n1", {"type": "install_snapshot"}),
    ("n1", "n0", {"type": "install_snapshot_res"}),
]


@pytest.mark.parametrize(
    ("meanwhile", "is_noted"),
    [([READING] * 12, True), ([READING] * 3, False), (SNAPSHOT * 12, False)],
)
def test_a_node_that_gets_messages_and_does_not_campaign_is_noted(
    meanwhile: list[Message], is_noted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The requests of clients have reset its timer."""
    monkeypatch.setattr(progress, "MAX_ELECTION_TIMEOUT", 5)  # a message takes 2 ns here
    notes = broken_rules(recorded(ask("n1", 1), *meanwhile, ask("n1", 2)))
    assert any("n1 neither answered a leader " in note.text for note in notes) == is_noted

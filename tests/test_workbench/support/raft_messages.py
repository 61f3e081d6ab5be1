"""Handwritten exchanges of Raft messages, and the invariants that they violate."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from test_workbench.support.terminal import ROOT
from workbench.cli import command_line
from workbench.clock import MILLISECOND
from workbench.model.edn import Keyword
from workbench.model.finding import Code
from workbench.model.history import Op
from workbench.model.journal import Envelope, Journal
from workbench.model.record import Record

Message = tuple[str, str, dict[str, Any]]  # source, destination and body
STEP = 10 * MILLISECOND  # a message takes one step, and the next is sent one step later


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


def recorded(*exchange: Message) -> Record:
    """Returns a run in which each of these messages arrives before the next is sent."""
    messages, history, ids = list[Envelope](), list[Op](), dict[tuple[str, str], int]()
    for time, (src, dest, body) in enumerate([*exchange, *ALL]):
        if not src:
            started = {dest: Keyword("started")}
            history.append(
                Op("nemesis", "info", "stop-kill", started, 2 * time * STEP, len(history))
            )
            continue
        if body["type"] in ("request_vote", "append_entries"):
            ids[src, dest] = time
            body = {"msg_id": time} | body
        elif body["type"].endswith("_res"):
            body = {"in_reply_to": ids.get((dest, src))} | body
        what = body["type"], json.dumps(body), [(2 * time + 1) * STEP]
        more = body.get("msg_id"), body.get("in_reply_to")
        messages.append(Envelope(len(messages), src, dest, 2 * time * STEP, *what, *more))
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

# The code and fields of the finding, and the messages. Entries are (term, index).
VIOLATIONS: list[tuple[Code, dict[str, Any], list[Message]]] = [
    (
        "vote-once",
        {"nodes": ["n2", "n1", "n0"], "term": 1},
        [
            ask("n1", 1),
            ask("n0", 1),
            vote("n2", "n1", 1),
            vote("n2", "n0", 1),
        ],
    ),
    (
        "vote-once",
        {"nodes": ["n2", "n2", "n0"], "term": 1},
        [
            ask("n2", 1, dest="n1"),
            ask("n0", 1),
            vote("n1", "n2", 1),
            append("n2", 1, dest="n1"),
            vote("n2", "n0", 1),
        ],
    ),
    (
        "vote-persisted",
        {"nodes": ["n2", "n1", "n0"], "term": 1},
        [
            ask("n1", 1),
            ask("n0", 1),
            vote("n2", "n1", 1),
            KILL,
            vote("n2", "n0", 1),
        ],
    ),
    (
        "vote-once",
        {"case": "two-leaders", "nodes": ["n1", "n0"], "term": 1},
        [
            ask("n1", 1),
            vote("n2", "n1", 1),
            append("n1", 1),
            append("n0", 1),
        ],
    ),
    (
        "majority-vote",
        {"nodes": ["n0"], "term": 2, "votes": ["n0"], "others": ["n1"]},
        [
            *BEGIN,
            ask("n0", 2, (1, 2)),
            append("n0", 2, (1, 2)),
        ],
    ),
    (
        "election-restriction",
        {"case": "outdated-candidate", "entry": (1, 2), "candidate_entry": (1, 1)},
        [
            *BEGIN,
            ask("n0", 2, (1, 1)),
            vote("n2", "n0", 2),
        ],
    ),
    (
        "election-restriction",
        {"case": "log-shrank", "entry": (1, 2), "restarted": True},
        [
            *BEGIN,
            KILL,
            ask("n2", 2, dest="n0"),
        ],
    ),
    (
        "log-matching",
        {"nodes": ["n1", "n0"], "entry": (3, 3), "term": 1, "other_term": 2},
        [
            *BEGIN,
            ask("n1", 3, (1, 2)),
            vote("n2", "n1", 3),
            append("n1", 3, (1, 2), (3,)),
            ask("n0", 4, (3, 3)),
            vote("n2", "n0", 4),
            append("n0", 4, (2, 2), (3,)),
        ],
    ),
    (
        "no-truncation",
        {"nodes": ["n2"], "entry": (1, 2), "late": False},
        [
            *BEGIN,
            append("n1", 1, (1, 2), (1,)),
            ack("n2", "n1", 1, success=False),
        ],
    ),
    (
        "no-truncation",
        {"nodes": ["n2"], "entry": (1, 2), "late": True},
        [
            *BEGIN,
            append("n1", 1, entries=(1,)),
            *REFUSED,
        ],
    ),
    (
        "log-matching",
        {"case": "changed-term", "entry": (1, 2), "term": 0},
        [
            *BEGIN,
            append("n1", 1, (0, 2), (1,)),
        ],
    ),
    (
        "commit-before-reply",
        {"case": "minority", "entry": (2, 1), "holders": ["n1"]},
        [
            CLIENT,
            ask("n0", 1, dest="n1"),
            ask("n1", 2),
            vote("n2", "n1", 2),
            append("n1", 2, entries=(2,)),
            answer("n1", "write_ok"),
        ],
    ),
    (
        "commit-before-reply",
        {"case": "old-term", "entry": (1, 2)},
        [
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
    ),
    (
        "election-restriction",
        {"case": "leader-completeness", "nodes": ["n0", "n1", "c9"], "entry": (1, 2)},
        [
            CLIENT,
            *BEGIN,
            answer("n1", "write_ok"),
            ask("n0", 2),
            vote("n4", "n0", 2),
            append("n0", 2, entries=(2, 2), dest="n4"),
        ],
    ),
    (
        "read-index",
        {"nodes": ["n1", "n0"], "client": "c8"},
        [
            *BEGIN,
            *NEXT,
            ("c9", "n0", WRITE),
            ack("n2", "n0", 2),
            answer("n0", "write_ok"),
            READING,
            READ_OK,
        ],
    ),
    (
        "read-index",
        {"nodes": ["n1", "n0"]},
        [  # a later write does not hide the first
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
    ),
    (
        "read-index",
        {"nodes": ["n1", "n0"]},
        [  # the write is a transaction
            *BEGIN,
            ("c9", "n0", {"type": "txn", "txn": [["r", 1, None], ["w", 1, 2]], "msg_id": 5}),
            answer("n0", "txn_ok"),
            READING,
            READ_OK,
        ],
    ),
    (
        "no-truncation",
        {"entry": (1, 2)},
        [  # n2 rejects a heartbeat like one it accepted
            *BEGIN,
            append("n1", 1, (1, 2)),
            ack("n2", "n1", 1),
            append("n1", 1, (1, 2)),
            REFUSED[1],
        ],
    ),
    (
        "no-backtracking",
        {"nodes": ["n1", "n2"], "entry": 2, "attempts": 10},
        [
            *BEGIN[:2],
            *REFUSED * 10,
        ],
    ),
    ("next-index-underflow", {"index": -1, "start": 0}, [*BEGIN, append("n1", 1, (1, -1))]),
    (
        "missing-heartbeats",
        {"nodes": ["n1", "n2"], "sent": 12},
        [
            *BEGIN,
            *TO_OTHERS,
            ask("n2", 2, (1, 2), "n1"),
        ],
    ),
]


def altered(type: str, **fields: Any) -> list[Message]:
    """Returns an exchange with two leaders, whose messages of one type have these fields."""
    exchange = [*BEGIN, append("n0", 1)]
    return [
        (src, to, body | fields if body["type"] == type else body) for src, to, body in exchange
    ]


# The case and field of the finding, and messages that differ from the tutorial's.
FOREIGN: list[tuple[str, str, list[Message]]] = [
    ("extra-field", "group", altered("append_entries", group=7)),
    ("extra-field", "is_pre", altered("request_vote", is_pre=True)),
    ("missing-field", "candidate_id", [("n1", "n2", {"type": "request_vote", "term": 1})]),
    ("relayed", "", altered("append_entries", leader_id="n7")),
    ("field-type", "prev_log_term", altered("append_entries", prev_log_term="")),
    ("field-type", "entries", altered("append_entries", entries=7)),
    ("unknown-type", "", [*BEGIN, ("n1", "n2", {"type": "pre_vote", "term": 2})]),
]

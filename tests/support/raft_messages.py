"""Handwritten exchanges of Raft messages, and the invariants that they violate."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from support import ROOT
from workbench.cli import flags
from workbench.clock import MILLISECOND
from workbench.model.edn import Keyword
from workbench.model.finding import Code
from workbench.model.history import Op
from workbench.model.journal import Envelope, Journal
from workbench.model.record import Record

Message = tuple[str, str, dict[str, Any]]  # source, destination and body
STEP = 10 * MILLISECOND  # a message takes one step, and the next is sent one step later


def campaign(src: str, term: int, last: tuple[int, int] = (0, 0), dest: str = "n2") -> Message:
    """Returns a RequestVote. `last` is the (term, index) of the candidate's last entry."""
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
    """Returns an AppendEntries. `entries` lists their terms; the last one holds c9's write."""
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
    """Returns a reply to the most recent AppendEntries on this link."""
    return src, dest, {"type": "append_entries_res", "term": term, "success": success} | more


def reply(src: str, type: str, **more: Any) -> Message:
    return src, "c9", {"type": type, "in_reply_to": 5, **more}


WRITE = {"type": "write", "key": 1, "value": 2, "msg_id": 5}
RESTART: Message = "", "n2", {}  # a pseudo-message: n2 is killed and restarted


# Harmless messages that ensure every run contains all four message types.
PADDING = [
    vote("n0", "n2", 0, vote_granted=False),
    append("n2", 0, dest="n0"),
    ack("n0", "n2", 0, in_reply_to=None),
]


def recorded(*exchange: Message) -> Record:
    """Returns a run in which each of these messages arrives before the next is sent."""
    messages, history, ids = list[Envelope](), list[Op](), dict[tuple[str, str], int]()
    for time, (src, dest, body) in enumerate([*exchange, *PADDING]):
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
    args = ["--bin", str(ROOT / "raft.py"), "--node-count", "5"]
    return Record(flags.parse(args), Path(), history, Journal(messages))


# n1 wins term 1 and replicates entries 1 and 2 to n2. Then n0 wins term 2.
FIRST_TERM = [
    campaign("n1", 1),
    vote("n2", "n1", 1),
    append("n1", 1, entries=(1, 1)),
    ack("n2", "n1", 1),
]
SECOND_TERM = [campaign("n0", 2, (1, 2)), vote("n2", "n0", 2), append("n0", 2, (1, 2), (2,))]
CLIENT_WRITE: Message = "c9", "n1", WRITE
REPLICATED_WRITE = [("c9", "n0", WRITE), append("n0", 2, (2, 3), (2,)), ack("n2", "n0", 2)]
CLIENT_READ: Message = "c8", "n1", {"type": "read", "key": 1, "msg_id": 6}
READ_OK: Message = "n1", "c8", {"type": "read_ok", "value": 2, "in_reply_to": 6}
REJECTED = [append("n1", 1, (1, 2), (1,)), ack("n2", "n1", 1, success=False)]
APPENDS_TO_N0 = [append("n1", 1, entries=(1, 1), dest="n0")] * 12

# The code and fields of the finding, and the messages. Entries are (term, index).
VIOLATIONS: list[tuple[Code, dict[str, Any], list[Message]]] = [
    (
        "vote-once",
        {"nodes": ["n2", "n1", "n0"], "term": 1},
        [
            campaign("n1", 1),
            campaign("n0", 1),
            vote("n2", "n1", 1),
            vote("n2", "n0", 1),
        ],
    ),
    (
        "vote-once",
        {"nodes": ["n2", "n2", "n0"], "term": 1},
        [
            campaign("n2", 1, dest="n1"),
            campaign("n0", 1),
            vote("n1", "n2", 1),
            append("n2", 1, dest="n1"),
            vote("n2", "n0", 1),
        ],
    ),
    (
        "vote-persisted",
        {"nodes": ["n2", "n1", "n0"], "term": 1},
        [
            campaign("n1", 1),
            campaign("n0", 1),
            vote("n2", "n1", 1),
            RESTART,
            vote("n2", "n0", 1),
        ],
    ),
    (
        "term-decreased",
        {"nodes": ["n2"], "term": 2, "later_term": 1},
        [*FIRST_TERM, campaign("n2", 2, (1, 2), "n0"), RESTART, *FIRST_TERM[2:]],
    ),
    (
        "term-decreased",
        {"nodes": ["n2"], "term": 3, "later_term": 2},
        [  # only rejections show the term, and the first proves that they carry the node's own
            campaign("n2", 3, dest="n0"),
            campaign("n1", 1),
            vote("n2", "n1", 3, vote_granted=False),
            RESTART,
            campaign("n1", 2),
            vote("n2", "n1", 2, vote_granted=False),
        ],
    ),
    (
        "election-safety",
        {"nodes": ["n1", "n0"], "term": 1},
        [
            campaign("n1", 1),
            vote("n2", "n1", 1),
            append("n1", 1),
            append("n0", 1),
        ],
    ),
    (
        "election-safety",
        {"case": "minority", "leader": "n1", "votes": ["n1", "n2"], "repeated": ["n2"]},
        [  # n1 leads with 2 of 5 votes, and gets a third only afterwards
            campaign("n1", 1),
            *[vote("n2", "n1", 1)] * 2,
            append("n1", 1),
            vote("n4", "n1", 1),
            campaign("n0", 1, dest="n3"),
            vote("n3", "n0", 1),
            append("n0", 1),
        ],
    ),
    (
        "majority-vote",
        {"votes": ["n0", "n3"], "repeated": ["n3"]},
        [*FIRST_TERM, campaign("n0", 2, dest="n3"), *[vote("n3", "n0", 2)] * 2, append("n0", 2)],
    ),
    (
        "majority-vote",
        {"case": "unelected", "nodes": ["n1"], "term": 2},
        [
            *FIRST_TERM,
            ("n2", "n1", {"type": "pre_vote", "term": 2}),  # it elects nobody
            append("n1", 1, (1, 2)),
            ack("n2", "n1", 2, False),
            append("n1", 2, (1, 2)),
        ],
    ),
    (
        "election-restriction",
        {"case": "log-shrank", "restarted": False, "late": True},
        [*FIRST_TERM, append("n1", 1, entries=(1,)), campaign("n2", 2, (1, 1), "n0")],
    ),
    (
        "majority-vote",
        {"nodes": ["n0"], "term": 2, "votes": ["n0"], "others": ["n1", "n2"], "repeated": []},
        [
            *FIRST_TERM,
            campaign("n0", 2, (1, 2)),
            append("n0", 2, (1, 2)),
        ],
    ),
    (
        "election-restriction",
        {"case": "outdated-candidate", "entry": (1, 2), "candidate_entry": (1, 1)},
        [
            *FIRST_TERM,
            campaign("n0", 2, (1, 1)),
            vote("n2", "n0", 2),
        ],
    ),
    (
        "election-restriction",
        {"case": "log-shrank", "entry": (1, 2), "restarted": True},
        [
            *FIRST_TERM,
            RESTART,
            campaign("n2", 2, dest="n0"),
        ],
    ),
    (
        "log-matching",
        {"nodes": ["n1", "n0"], "entry": (3, 3), "term": 1, "other_term": 2},
        [
            *FIRST_TERM,
            campaign("n1", 3, (1, 2)),
            vote("n2", "n1", 3),
            append("n1", 3, (1, 2), (3,)),
            campaign("n0", 4, (3, 3)),
            vote("n2", "n0", 4),
            append("n0", 4, (2, 2), (3,)),
        ],
    ),
    (
        "no-truncation",
        {"nodes": ["n2"], "entry": (1, 2), "late": False},
        [
            *FIRST_TERM,
            append("n1", 1, (1, 2), (1,)),
            ack("n2", "n1", 1, success=False),
        ],
    ),
    (
        "no-truncation",
        {"nodes": ["n2"], "entry": (1, 2), "late": True},
        [
            *FIRST_TERM,
            append("n1", 1, entries=(1,)),
            *REJECTED,
        ],
    ),
    (
        "log-matching",
        {"case": "changed-term", "entry": (1, 2), "term": 0},
        [
            *FIRST_TERM,
            append("n1", 1, (0, 2), (1,)),
        ],
    ),
    (
        "commit-before-reply",
        {"case": "minority", "entry": (2, 1), "holders": ["n1"]},
        [
            CLIENT_WRITE,
            campaign("n0", 1, dest="n1"),
            campaign("n1", 2),
            vote("n2", "n1", 2),
            append("n1", 2, entries=(2,)),
            reply("n1", "write_ok"),
        ],
    ),
    (
        "commit-before-reply",
        {"case": "minority", "holders": ["n1"]},
        [  # n1 is the only candidate, and never sends the entry
            *FIRST_TERM,
            CLIENT_WRITE,
            append("n1", 1, (1, 2)),
            ack("n2", "n1", 1),
            reply("n1", "write_ok"),
        ],
    ),
    (
        "commit-before-reply",
        {"case": "old-term", "entry": (1, 2)},
        [
            CLIENT_WRITE,
            *FIRST_TERM[:-1],
            campaign("n0", 2),
            campaign("n2", 2, (1, 2), "n1"),
            campaign("n1", 3, (1, 2)),
            vote("n2", "n1", 3),
            append("n1", 3, (1, 2)),
            ack("n2", "n1", 3),
            reply("n1", "write_ok"),
        ],
    ),
    (
        "leader-completeness",
        {"nodes": ["n0", "n1", "c9"], "entry": (1, 2)},
        [
            CLIENT_WRITE,
            *FIRST_TERM[:-1],
            ack("n2", "n1", 1, in_reply_to=None),
            reply("n1", "write_ok"),
            campaign("n0", 2),
            vote("n2", "n0", 2),
            append("n0", 2, entries=(2, 2)),
        ],
    ),
    (
        "read-index",
        {"nodes": ["n1", "n0"], "client": "c8"},
        [
            *FIRST_TERM,
            *SECOND_TERM,
            *REPLICATED_WRITE,
            reply("n0", "write_ok"),
            CLIENT_READ,
            READ_OK,
        ],
    ),
    (
        "read-index",
        {"nodes": ["n1", "n0"]},
        [  # a later write does not hide the first
            *FIRST_TERM,
            *SECOND_TERM,
            *REPLICATED_WRITE,
            reply("n0", "write_ok"),
            CLIENT_READ,
            ("c7", "n0", WRITE),
            ("n0", "c7", {"type": "write_ok", "in_reply_to": 5}),
            READ_OK,
        ],
    ),
    (
        "read-index",
        {"nodes": ["n1", "n0"]},
        [  # the write is a transaction
            *FIRST_TERM,
            ("c9", "n0", {"type": "txn", "txn": [["r", 1, None], ["w", 1, 2]], "msg_id": 5}),
            reply("n0", "txn_ok"),
            CLIENT_READ,
            READ_OK,
        ],
    ),
    (
        "no-truncation",
        {"entry": (1, 2)},
        [  # n2 rejects a heartbeat like one it accepted
            *FIRST_TERM,
            append("n1", 1, (1, 2)),
            ack("n2", "n1", 1),
            append("n1", 1, (1, 2)),
            REJECTED[1],
        ],
    ),
    (
        "no-backtracking",
        {"nodes": ["n1", "n2"], "entry": 2, "attempts": 10},
        [
            *FIRST_TERM[:2],
            *REJECTED * 10,
        ],
    ),
    ("next-index-underflow", {"index": -1, "start": 0}, [*FIRST_TERM, append("n1", 1, (1, -1))]),
    (
        "missing-heartbeats",
        {"nodes": ["n1", "n2"], "sent": 12},
        [
            *FIRST_TERM,
            *APPENDS_TO_N0,
            campaign("n2", 2, (1, 2), "n1"),
        ],
    ),
]


def changed(message: Message, **fields: Any) -> Message:
    src, dest, body = message
    return src, dest, body | fields


def renamed(message: Message, old: str, new: str) -> Message:
    src, dest, body = message
    return src, dest, {new if name == old else name: value for name, value in body.items()}


# The case of the note, its other details, and messages that would otherwise be a violation
AMBIGUITIES: list[tuple[str, dict[str, Any], list[Message]]] = [
    (
        "groups",
        {"field": "g"},
        [
            changed(campaign("n1", 1), g=1),
            vote("n2", "n1", 1),
            changed(append("n1", 1), g=1),
            changed(append("n0", 1), g=2),
        ],
    ),
    (
        "pre-votes",
        {"field": "dry_run"},
        [
            changed(campaign("n1", 1), dry_run=True),
            vote("n2", "n1", 1),
            campaign("n0", 1),
            vote("n2", "n0", 1),
        ],
    ),
    (
        "two-types",
        {"type": "poll", "other_type": "request_vote"},
        [
            changed(campaign("n1", 1), type="poll", msg_id=0),
            vote("n2", "n1", 1, in_reply_to=0),
            campaign("n0", 1),
            vote("n2", "n0", 1),
        ],
    ),
    (
        "disjoint-groups",
        {},
        [
            *FIRST_TERM,
            campaign("n3", 1, dest="n4"),
            vote("n4", "n3", 1),
            append("n3", 1, dest="n4"),
        ],
    ),
    ("relayed", {"field": "leader_id"}, [*FIRST_TERM, changed(append("n0", 1), leader_id="n1")]),
    (
        "missing-field",
        {"field": "last_log_term", "skipped": ["election-restriction"]},
        [renamed(campaign("n1", 1), "last_log_term", "llt"), vote("n2", "n1", 1)],
    ),
]

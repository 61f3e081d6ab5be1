"""Rewrites the messages of a recorded Raft in the ways that other implementations spell them."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import product
from typing import Any

from workbench.model.history import node_faults
from workbench.model.journal import Envelope, Journal
from workbench.model.protocol import Body
from workbench.model.record import Record

Dialect = Callable[[Body], Body]
RPCS = "request_vote", "append_entries"
RESERVED = {"type", "msg_id", "in_reply_to"}
ZERO_VALUES = dict.fromkeys(
    ["last_log_index", "last_log_term", "prev_log_index", "prev_log_term"], 0
)
ZERO_VALUES |= {"vote_granted": False, "success": False}


def pascal_case(name: str) -> str:
    return name.title().replace("_", "")


def with_type(rename: Callable[[str], str]) -> Dialect:
    return lambda body: body | {"type": rename(body["type"])}


def with_names(rename: Callable[[str], str]) -> Dialect:
    return lambda body: {name if name in RESERVED else rename(name): body[name] for name in body}


def without(*names: str) -> Dialect:
    return lambda body: {name: body[name] for name in body if name not in names}


def with_entries(convert: Callable[[Any], Any]) -> Dialect:
    return lambda body: body | {name: [*map(convert, body[name])] for name in {"entries"} & {*body}}


def as_pair(entry: Any) -> Any:
    return [entry["term"], without("term")(entry)] if isinstance(entry, dict) else entry


def indices_from_minus_one(body: Body) -> Body:
    return body | {name: body[name] - 1 for name in body if name.endswith(("index", "commit"))}


def nested(body: Body) -> Body:
    header = {name: body[name] for name in RESERVED & {*body}}
    return header | {"type": "raft", pascal_case(body["type"]): without(*RESERVED)(body)}


def with_other_types(body: Body) -> Body:
    name = re.sub("request_vote|append_entries", lambda match: match[0][:3], body["type"])
    return body | {"type": name}


DIALECTS: dict[str, Dialect] = {
    "tutorial": lambda body: body,
    "ok-replies": with_type(lambda name: name.replace("_res", "_ok")),
    "paper-types": with_type(pascal_case),
    "other-types": with_other_types,
    "go-fields": with_names(pascal_case),
    "idx": with_names(lambda name: name.replace("_index", "_idx")),
    "candidate": with_names(lambda name: name.removesuffix("_id")),
    "no-ids": without("candidate_id", "leader_id"),
    "extra-fields": lambda body: body | {"version": 2, "timestamp": hash(str(body))},
    "pair-entries": with_entries(as_pair),
    "opaque-entries": with_entries(lambda entry: json.dumps(entry).encode().hex()),
    "minus-one": indices_from_minus_one,
    "omitempty": lambda body: {name: body[name] for name in body if body[name]},
    "all-fields": lambda body: ZERO_VALUES | body,
    "nested": nested,
}


def with_result(field: str) -> Dialect:
    return with_names(lambda name: field if name in ("vote_granted", "success") else name)


def in_replies(*dialects: Dialect) -> Dialect:
    """Applies the dialects in order, but only to replies."""

    def convert(body: Body) -> Body:
        if body["type"].endswith("_res"):
            for dialect in dialects:
                body = dialect(body)
        return body

    return convert


# Styles of replies, for `in_replies`. One from each table can be combined.
REPLY_TYPES: dict[str, Dialect] = {
    "tutorial": lambda body: body,
    "none": without("type"),
    "shared": with_type(lambda name: "reply"),
    "request": with_type(lambda name: name.removesuffix("_res")),
    "initials": with_type(lambda name: "rv_res" if "vote" in name else "ae_res"),
}
REPLY_RESULTS: dict[str, Dialect] = {
    "tutorial": lambda body: body,
    **{field: with_result(field) for field in ("success", "ok", "result")},
}
REPLY_TERMS: dict[str, Dialect] = {"term": lambda body: body, "no-term": without("term")}


@dataclass(frozen=True)
class IdStyle:
    """How a node library numbers its messages."""

    first: int = 1  # the first msg_id after each start
    per_peer: bool = False  # whether there is a counter for each peer
    numbers_replies: bool = False  # whether a reply has a msg_id of its own
    numbers_rpcs: bool = True  # if False, Raft's RPCs and their replies have no ids
    zero_in_requests: bool = False  # whether the requests of Raft's RPCs have in_reply_to: 0


ID_STYLES = [
    *(
        IdStyle(first, per_peer, numbers_replies, zero_in_requests=zero)
        for first in (1, 0)
        for per_peer, numbers_replies, zero in product([False, True], repeat=3)
    ),
    IdStyle(numbers_rpcs=False),
    IdStyle(numbers_rpcs=False, zero_in_requests=True),
]


def translated(record: Record, dialect: Dialect) -> Record:
    """Returns a copy of a run whose RequestVote and AppendEntries RPCs are in another dialect."""
    messages = (
        _with_body(envelope, dialect(envelope.content))
        if envelope.type.startswith(RPCS)
        else envelope
        for envelope in record.messages
    )
    return replace(record, journal=Journal(messages))


def renumbered(record: Record, style: IdStyle) -> Record:
    """Returns a copy of a run with other ids between its nodes. Its own ids must be unique."""
    changes = node_faults(record.history)
    restarts = [(time, node) for time, node, change in changes if change == "started"]
    counters = Counter[tuple[str, int, str]]()  # by sender, incarnation and peer
    new_ids = dict[tuple[str, int], int]()  # by sender and old id

    def renumber(envelope: Envelope) -> Envelope:
        src, dest, is_reply = envelope.src, envelope.dest, envelope.in_reply_to is not None
        if not (record.is_node(src) and record.is_node(dest)):
            return envelope
        body = without("msg_id", "in_reply_to")(envelope.content)
        if style.zero_in_requests and envelope.type in RPCS:
            body["in_reply_to"] = 0
        if not style.numbers_rpcs and envelope.type.startswith(RPCS):
            return _with_body(envelope, body)
        if is_reply:
            body["in_reply_to"] = new_ids.get((dest, envelope.in_reply_to))
        if envelope.expects_reply or (is_reply and style.numbers_replies):
            incarnation = sum(node == src and time <= envelope.sent_at for time, node in restarts)
            counter = src, incarnation, dest if style.per_peer else ""
            body["msg_id"] = new_ids[src, envelope.msg_id] = style.first + counters[counter]
            counters[counter] += 1
        return _with_body(envelope, body)

    return replace(record, journal=Journal(map(renumber, record.messages)))


def _with_body(envelope: Envelope, body: Body) -> Envelope:
    return replace(
        envelope,
        type=str(body.get("type")),
        body=json.dumps(body),
        msg_id=body.get("msg_id"),
        in_reply_to=body.get("in_reply_to"),
    )

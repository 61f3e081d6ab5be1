"""Rewrites the messages of a recorded Raft in the ways that other implementations spell them."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from workbench.model.journal import Envelope, Journal
from workbench.model.protocol import Body
from workbench.model.record import Record

Dialect = Callable[[Body], Body]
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


def translated(record: Record, dialect: Dialect) -> Record:
    """Returns a copy of a run whose RequestVote and AppendEntries RPCs are in another dialect."""

    def translate(envelope: Envelope) -> Envelope:
        if not envelope.type.startswith(("request_vote", "append_entries")):
            return envelope
        body = dialect(envelope.content)
        return replace(envelope, type=body["type"], body=json.dumps(body))

    return replace(record, journal=Journal(map(translate, record.messages)))

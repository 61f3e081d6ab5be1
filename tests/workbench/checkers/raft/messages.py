"""Parses the journal of a run into the RPCs of Figure 2."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from workbench.model.finding import Finding, RaftCode
from workbench.model.journal import Envelope
from workbench.model.protocol import Body
from workbench.model.record import Record

COMMON_FIELDS = {"type", "msg_id", "in_reply_to", "term"}
# The remaining fields of each message type, in the tutorial and in raft.py
FIELDS = {
    "request_vote": (
        {"candidate_id", "last_log_index", "last_log_term"},
        {"last_log_index", "last_log_term", "pre_vote", "echo", "cluster"},
    ),
    "request_vote_res": ({"vote_granted"}, {"granted", "pre_vote", "echo", "cluster"}),
    "append_entries": (
        {"leader_id", "prev_log_index", "prev_log_term", "entries", "leader_commit"},
        {
            "prev_log_index",
            "prev_log_term",
            "entries",
            "leader_commit",
            "echo",
            "backlog",
            "election_timeout",
            "cluster",
        },
    ),
    "append_entries_res": ({"success"},),  # and any others, such as match_index
}
RAFT_PY_TYPES = {"forward", "probe", "probe_res"}  # these carry a term, but no votes or entries
UNKNOWN_INDEX = -math.inf


class UnknownFormat(ValueError):
    """A message differs from the tutorial's, so the invariants cannot be checked."""

    def __init__(self, case: str, type: str, field: str = "") -> None:
        details = {"case": case, "type": type, "field": field}
        self.finding = Finding("raft-unchecked", "note", details=details)


class EntryId(NamedTuple):
    """Identifies a log entry. The log with the greater last entry is more up to date (§5.4.1)."""

    term: int
    at: float  # its index, or UNKNOWN_INDEX


@dataclass(eq=False)
class Message:
    """A message of a run. The four RPC messages have subclasses; pre-votes use this base class."""

    envelope: Envelope
    body: Body
    term: int = 0
    request: Message | None = None  # the request that it replies to, if unambiguous

    @property
    def src(self) -> str:
        return self.envelope.src

    @property
    def dest(self) -> str:
        return self.envelope.dest

    @property
    def time(self) -> int:
        """The send time in ns."""
        return self.envelope.sent_at

    @property
    def is_snapshot(self) -> bool:
        return "snapshot" in self.envelope.type

    @property
    def is_write(self) -> bool:
        """Whether this is a request that modifies data. Messages that wrap one do not count."""
        match self.body:
            case {"type": "txn", "txn": list(micro_ops)}:
                functions = (op[0] for op in micro_ops if isinstance(op, list) and op)
                return any(function in ("w", "append") for function in functions)
            case _:
                return self.envelope.type in ("write", "cas")

    @property
    def successful_request(self) -> Message | None:
        """The request that this message reports as successful: the write of a write_ok."""
        request = self.request
        return request if request and self.envelope.type == f"{request.envelope.type}_ok" else None


class RequestVote(Message):
    @property
    def last_entry(self) -> EntryId:
        """The last entry of the candidate's log."""
        return EntryId(self.body["last_log_term"], self.body["last_log_index"])


class VoteResult(Message):
    @property
    def granted(self) -> Any:
        return self.body.get("vote_granted", self.body.get("granted"))


class AppendEntries(Message):
    @property
    def entries(self) -> list[Any]:
        return self.body["entries"] or []  # Go encodes an empty slice as null

    @property
    def prev_index(self) -> int:
        return int(self.body["prev_log_index"])

    @property
    def prev_term(self) -> int:
        return int(self.body["prev_log_term"])

    @property
    def last_index(self) -> int:
        return self.prev_index + len(self.entries)

    @cached_property
    def terms(self) -> dict[int, int]:
        """Maps indices to terms for the previous entry and each new entry whose term is known."""
        terms = enumerate([self.prev_term, *map(_term_of, self.entries)], self.prev_index)
        return {index: term for index, term in terms if type(term) is int}


class AppendResult(Message):
    @property
    def success(self) -> Any:
        return self.body["success"]

    @property
    def extra_values(self) -> list[Any]:
        """The values of the fields that the tutorial does not have, such as match_index."""
        return [self.body[name] for name in self.body.keys() - COMMON_FIELDS - {"success"}]

    @property
    def may_state_reason(self) -> bool:
        """Whether an extra field could give a reason other than a log mismatch, such as "busy"."""
        return any(type(value) not in (int, type(None)) for value in self.extra_values)

    @property
    def append(self) -> AppendEntries | None:
        """The request that this replies to, if it is unambiguous and has the same term."""
        request = self.request
        return request if isinstance(request, AppendEntries) and request.term == self.term else None


CLASSES = {
    "request_vote": RequestVote,
    "request_vote_res": VoteResult,
    "append_entries": AppendEntries,
    "append_entries_res": AppendResult,
}


def parse(record: Record) -> list[Message]:
    """Returns a run's messages up to the first gap in the journal, or [] if it is not a Raft.

    Raises UnknownFormat if the messages differ from the tutorial's.
    """
    types = {envelope.type for envelope in record.messages}
    if not {"request_vote", "append_entries"} <= types:
        return []
    messages, requests = list[Message](), dict[tuple[str, str], Message | None]()
    for envelope in record.messages:
        if envelope.sent_at > record.gap[0] or (envelope.type in FIELDS and not envelope.is_whole):
            break
        message = _parse_message(envelope)
        message.request = requests.get((message.dest, str(envelope.in_reply_to)))
        messages.append(message)
        if envelope.msg_id is not None:  # a reused msg_id makes replies ambiguous
            id = message.src, str(envelope.msg_id)
            requests[id] = None if id in requests else message
    return messages if FIELDS.keys() <= types else []  # the RPCs may be half implemented


def _parse_message(envelope: Envelope) -> Message:
    body = envelope.content
    if envelope.type in FIELDS:
        _verify(envelope, body)
        if not body.get("pre_vote"):
            return CLASSES[envelope.type](envelope, body, body["term"])
    elif envelope.type in RAFT_PY_TYPES and "cluster" in body:
        pass
    elif any("term" in name.lower() for name in body) and "snapshot" not in envelope.type:
        raise UnknownFormat("unknown-type", envelope.type)
    return Message(envelope, body)


def _verify(envelope: Envelope, body: Body) -> None:
    """Raises UnknownFormat if an RPC does not have the expected fields."""
    kind, fields = envelope.type, body.keys() - COMMON_FIELDS
    if fields not in FIELDS[kind]:
        if missing := FIELDS[kind][0] - fields:
            raise UnknownFormat("missing-field", kind, min(missing))
        if kind != "append_entries_res":
            raise UnknownFormat("extra-field", kind, min(fields - FIELDS[kind][0]))
    for name in ["term", *(name for name in fields if name.startswith(("last_", "prev_")))]:
        if type(body.get(name)) is not int:
            raise UnknownFormat("field-type", kind, name)
    if kind == "append_entries" and not isinstance(body["entries"], list | None):
        raise UnknownFormat("field-type", kind, "entries")
    if body.get("candidate_id", body.get("leader_id", envelope.src)) != envelope.src:
        raise UnknownFormat("relayed", kind)


def _term_of(entry: Any) -> Any:
    """Returns the term of an entry, which is an object with a "term" or a [term, request] pair."""
    if isinstance(entry, list) and [*map(type, entry)] in ([int, list], [int, type(None)]):
        return entry[0]
    return entry.get("term") if isinstance(entry, dict) else None


def violation(
    code: RaftCode, nodes: Sequence[str], proof: Sequence[Message], **details: Any
) -> Finding:
    """Returns a warning that the messages in `proof` violate an invariant.

    Terms and entries in `details` also become its `values`, so that the trace prioritizes them.
    """
    values = [value for name, value in details.items() if name.endswith(("term", "entry"))]
    ids = [message.envelope.id for message in proof]
    return Finding(
        code, "warning", [*nodes], values=values, messages=ids, time=proof[-1].time, details=details
    )

"""The RPCs of Figure 2, with the field names of Maelstrom's tutorial."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from workbench.model.finding import Finding, RaftCode
from workbench.model.journal import Envelope

UNKNOWN_INDEX = -math.inf


class EntryId(NamedTuple):
    """Identifies a log entry. The log with the greater last entry is more up to date (§5.4.1)."""

    term: int
    at: float  # its index, or UNKNOWN_INDEX


@dataclass(eq=False)
class Message:
    """A message of a run. Instances of this base class have no part in Raft."""

    envelope: Envelope
    request: Message | None = None  # the request that it replies to, if unambiguous
    fields: dict[str, Any] = field(default_factory=dict)  # Raft's fields, by the tutorial's names
    extras: dict[str, Any] = field(default_factory=dict)  # fields whose meaning is unknown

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
    def term(self) -> int:
        return int(self.fields.get("term", 0))

    @cached_property
    def writes(self) -> list[tuple[Any, ...]]:
        """The (key, value) pairs that this request writes. Messages that wrap one have none."""
        match self.envelope.content if self.envelope.type in ("write", "cas", "txn") else None:
            case {"txn": list(ops)}:
                return [(*op[1:],) for op in ops if isinstance(op, list) and op[:1] != ["r"]]
            case {"key": key, "value": value} | {"key": key, "to": value}:
                return [(key, value)]
        return []

    @property
    def successful_request(self) -> Message | None:
        """The request that this message reports as successful: the write of a write_ok."""
        request = self.request
        return request if request and self.envelope.type == f"{request.envelope.type}_ok" else None


class Opaque(Message):
    """A message of the protocol that the checker cannot interpret, such as a snapshot or pre-vote.

    The checker assumes whatever favors the nodes: it may be a vote, an acknowledgement, or an
    instruction to change the log.
    """

    @property
    def term(self) -> int:
        """Always 0, because the term of a pre-vote is not one that its sender has entered."""
        return 0

    @property
    def may_carry_entries(self) -> bool:
        """Whether it could replicate uncommitted entries, which a snapshot never does."""
        values = [*self.fields.values(), *self.extras.values()]
        is_snapshot = "snapshot" in self.fields["type"]
        return not is_snapshot and any(value and isinstance(value, list) for value in values)


class RequestVote(Message):
    @property
    def last_entry(self) -> EntryId:
        """The last entry of the candidate's log."""
        return EntryId(self.fields["last_log_term"], self.fields["last_log_index"])


class VoteResult(Message):
    @property
    def granted(self) -> bool:
        return bool(self.fields["vote_granted"])


class AppendEntries(Message):
    @property
    def entries(self) -> list[Any]:
        return list(self.fields["entries"])

    @property
    def prev_index(self) -> int:
        return int(self.fields["prev_log_index"])

    @property
    def prev_term(self) -> int:
        return int(self.fields["prev_log_term"])

    @property
    def last_index(self) -> int:
        return self.prev_index + len(self.entries)

    @cached_property
    def terms(self) -> dict[int, int]:
        """Maps indices to terms for the previous entry and each new entry whose term is known."""
        if self.prev_term <= 0 and not self.fields["entry_terms"]:  # placeholder values
            return {}
        terms = enumerate([self.prev_term, *self.fields["entry_terms"]], self.prev_index)
        return {index: term for index, term in terms if term is not None}


class AppendResult(Message):
    @property
    def success(self) -> bool:
        return bool(self.fields["success"])

    @property
    def may_state_reason(self) -> bool:
        """Whether an extra field could give a reason other than a log mismatch, such as "busy"."""
        return any(value and type(value) is not int for value in self.extras.values())

    @property
    def append(self) -> AppendEntries | None:
        """The request that this replies to, if it is unambiguous and has the same term."""
        request = self.request
        return request if isinstance(request, AppendEntries) and request.term == self.term else None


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

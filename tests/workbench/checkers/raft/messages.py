"""The RPCs of Figure 2 in the Raft paper, with the field names of Maelstrom's tutorial."""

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
    at: float  # the entry's index, or UNKNOWN_INDEX


@dataclass(eq=False)
class Message:
    """A message in a run. Raft's RPCs are subclasses; all other messages use this base class."""

    envelope: Envelope
    request: Message | None = None  # the request that this message replies to, if unambiguous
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

    @property
    def type_name(self) -> str:
        """The normalized type, such as "requestvote"; empty unless the message is between nodes."""
        return str(self.fields.get("type", ""))

    @cached_property
    def writes(self) -> list[tuple[Any, ...]]:
        """The (key, value) pairs that this write, cas or txn request writes; otherwise empty."""
        if self.envelope.type not in ("write", "cas", "txn"):
            return []
        match self.envelope.content:
            case {"txn": list(ops)}:
                return [tuple(op[1:]) for op in ops if isinstance(op, list) and op[:1] != ["r"]]
            case {"key": key, "value": value} | {"key": key, "to": value}:
                return [(key, value)]
        return []

    @property
    def successful_request(self) -> Message | None:
        """The request that this message reports as successful, such as the write for a write_ok."""
        request = self.request
        return request if request and self.envelope.type == f"{request.envelope.type}_ok" else None

    def as_class(self, cls: type[Message]) -> Message:
        """Returns this message as an instance of `cls`. The two share their fields."""
        return cls(self.envelope, self.request, self.fields, self.extras)


class Opaque(Message):
    """A Raft message that the checker cannot interpret, such as a snapshot or pre-vote.

    To avoid false positives, the checker assumes that such a message may be a vote, an
    acknowledgement, or an instruction to change the log.
    """

    @property
    def term(self) -> int:
        """Always 0, because a pre-vote carries a future term, not the sender's current term."""
        return 0

    @property
    def may_elect(self) -> bool:
        """Whether this message could be part of an election. A pre-vote or a snapshot is not."""
        exchange = [self, self.request] if self.request else [self]
        return not any(
            message.fields.get("pre_vote") or "snapshot" in message.type_name
            for message in exchange
        )

    @property
    def may_carry_entries(self) -> bool:
        """Whether this message could replicate uncommitted entries. A snapshot never does."""
        values = [*self.fields.values(), *self.extras.values()]
        is_snapshot = "snapshot" in self.type_name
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
        """Maps index to term for the entry at `prev_index` and each new entry with a known term."""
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
        """Whether an unknown field could give a rejection reason other than a log mismatch."""
        return any(value and type(value) is not int for value in self.extras.values())

    @property
    def append(self) -> AppendEntries | None:
        """The AppendEntries that this message replies to, if unambiguous and of the same term."""
        request = self.request
        return request if isinstance(request, AppendEntries) and request.term == self.term else None


def violation(
    code: RaftCode, nodes: Sequence[str], proof: Sequence[Message], **details: Any
) -> Finding:
    """Returns a warning that the messages in `proof` violate an invariant.

    Terms and entries in `details` are copied to the finding's `values`, so that the trace prefers
    messages that mention them.
    """
    values = [value for name, value in details.items() if name.endswith(("term", "entry"))]
    ids = [message.envelope.id for message in proof]
    return Finding(
        code, "warning", [*nodes], values=values, messages=ids, time=proof[-1].time, details=details
    )

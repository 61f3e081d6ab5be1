"""The record of a run: the test fills it, and other modules read it during or after the run."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import Any, Generic, TypeVar

from workbench.model.finding import Finding, Severity
from workbench.model.history import Op, Pair, clients, paired, shorten
from workbench.model.journal import Envelope, Journal
from workbench.model.options import Options
from workbench.model.protocol import SERVICE_TYPES
from workbench.model.schedule import ScheduledOp
from workbench.model.verdict import Results, get

MAX_EXCERPT_CHARS = 300
Value = TypeVar("Value")


@dataclass(frozen=True)
class Pipes:
    """The stdin and stdout of a process at a moment."""

    deaf_since: int | None = None  # ns; last read of a node that leaves input unread, else None
    unended: int = 0  # size in bytes of an unfinished line on stdout
    rest: str = ""  # an excerpt of that line
    is_closed: bool = False  # whether the node has closed stdout

    @classmethod
    def of(cls, deaf_since: int | None, rest: bytes, is_closed: bool) -> Pipes:
        """Builds the state. Ignores an unfinished line with an open brace: more of it may come."""
        size = len(rest) if rest.count(b"{") <= rest.count(b"}") else 0
        excerpt = shorten(rest.decode(errors="replace"), MAX_EXCERPT_CHARS) if size else ""
        return cls(deaf_since, size, excerpt, is_closed)


@dataclass(frozen=True)
class RequestTimeout:
    """A client's request without a reply in time, and the nodes at the moment of the time-out."""

    time: int  # ns, as all times here
    id: int  # of the request
    pipes: dict[str, Pipes]  # by node


@dataclass
class Metadata:
    """The data of a run that no other file holds. metadata.json stores it with the options."""

    unanswered: list[RequestTimeout] = field(default_factory=list)  # the first time-outs of the run
    live_findings: list[Finding] = field(default_factory=list)  # found while the test ran
    checker_findings: list[Finding] = field(default_factory=list)
    clients: list[str] = field(default_factory=list)  # the client's id for each history event
    violation: Finding | None = None  # a protocol violation or, with --strict, the first warning
    abort: Finding | None = None  # why the run could not continue
    interruption: Finding | None = None
    start: int = 0  # ns; when operations may start
    end: int = 0  # ns; when the run ended

    @property
    def early_end(self) -> Finding | None:
        """The finding that stopped the run, if any."""
        return self.violation or self.abort or self.interruption


@dataclass
class Call:
    """A request, and the first message that replies to it."""

    request: Envelope
    reply: Envelope | None = None

    def is_answered(self, time: float) -> bool:
        """Tells whether the reply had arrived at this time."""
        return bool(self.reply and self.reply.received_at and self.reply.received_at[0] <= time)


class CachedQuery(Generic[Value]):
    """A property of a record. It is cached until the history or the journal grows."""

    def __init__(self, compute: Callable[[Any], Value]) -> None:
        self._compute = compute

    def __get__(self, record: Record, _: type[Record]) -> Value:
        state = len(record.history), record.journal.count
        entry = record.query_cache.get(self)
        if not entry or entry[0] != state:
            entry = record.query_cache[self] = state, self._compute(record)
        value: Value = entry[1]
        return value


@dataclass(eq=False)
class Record:
    """All data of a run. A field's comment names the file that stores the field."""

    options: Options  # metadata.json; None if another program made the run, which is not explained
    folder: Path
    history: list[Op] = field(default_factory=list)  # history.edn
    journal: Journal = field(default_factory=Journal)  # messages.jsonl
    metadata: Metadata = field(default_factory=Metadata)  # metadata.json
    results: Results = field(default_factory=dict)  # results.edn
    unreadable_files: dict[str, str] = field(
        default_factory=dict
    )  # files that cannot be read, and why
    # Kept in memory only, and in no file
    steps: list[ScheduledOp] = field(default_factory=list)  # all operations but the final reads
    query_cache: dict[CachedQuery[Any], tuple[Any, Any]] = field(default_factory=dict, init=False)

    # Queries

    @property
    def valid(self) -> bool | None:
        """The verdict; None if it is unknown, or if there is none yet."""
        valid = get(self.results, "valid?")
        return valid if isinstance(valid, bool) else None

    def cause_or(self, severity: Severity) -> Severity:
        """Returns the severity for a node's bug: "cause" in an invalid run, else `severity`."""
        return "cause" if self.valid is False else severity

    def is_node(self, name: str) -> bool:
        return name in self._nodes

    def is_client(self, name: str) -> bool:
        return name not in self._nodes and name not in SERVICE_TYPES

    @cached_property
    def _nodes(self) -> frozenset[str]:
        return frozenset(self.options.node_ids)

    def client_of(self, event: Op) -> str:
        """Returns the id of the client that performed an operation."""
        return self.metadata.clients[event.index]

    @CachedQuery
    def messages(self) -> list[Envelope]:
        """The messages that were kept, in the order of sending."""
        return [*self.journal.values()]

    @CachedQuery
    def gap(self) -> tuple[float, float]:
        """The time span whose messages were dropped: a long run keeps only its first and last.

        Both ends are infinite if all messages were kept.
        """
        for before, after in pairwise(self.messages):
            if after.id > before.id + 1:
                return before.sent_at, after.sent_at
        return math.inf, math.inf

    @CachedQuery
    def is_whole(self) -> bool:
        """Whether all messages were kept, each with its whole body."""
        return self.gap[0] == math.inf and all(message.is_whole for message in self.messages)

    @CachedQuery
    def between_servers(self) -> list[Envelope]:
        """The messages of nodes to each other and to services, and the replies."""
        servers = {*self.options.node_ids, *SERVICE_TYPES}
        return [message for message in self.messages if servers >= {message.src, message.dest}]

    @CachedQuery
    def calls(self) -> dict[int, Call]:
        """The requests of clients and nodes, by the id of their message."""
        calls, latest = dict[int, Call](), dict[tuple[str, str], Call]()  # by sender and msg_id
        for message in self.messages:
            if message.in_reply_to is not None or self.is_client(message.dest):
                call = latest.get((message.dest, str(message.in_reply_to)))
                has_valid_id = self.is_node(message.dest) or type(message.in_reply_to) is int
                if call and has_valid_id and not call.reply:
                    call.reply = message
                if message.msg_id is not None:
                    latest[message.src, str(message.msg_id)] = Call(message)
            elif message.msg_id is not None:
                calls[message.id] = latest[message.src, str(message.msg_id)] = Call(message)
        return calls

    @CachedQuery
    def request_by_reply(self) -> dict[int, Envelope]:
        """The request that each reply answers, by the id of the reply."""
        return {call.reply.id: call.request for call in self.calls.values() if call.reply}

    @CachedQuery
    def _sent(self) -> dict[str, list[Envelope]]:
        by_sender: dict[str, list[Envelope]] = defaultdict(list)
        for message in self.messages:
            by_sender[message.src].append(message)
        return by_sender

    def sent_by(self, name: str, start: float, end: float) -> list[Envelope]:
        """Returns the messages of a node, service or client from `start` to `end`, inclusive."""
        messages = self._sent.get(name, [])
        first = bisect_left(messages, start, key=lambda message: message.sent_at)
        return messages[first : bisect_right(messages, end, key=lambda message: message.sent_at)]

    @CachedQuery
    def events(self) -> dict[int, Op]:
        """The events of the history, by index."""
        return {op.index: op for op in self.history}

    @CachedQuery
    def operations(self) -> dict[int, Pair]:
        """The ended operations, by the indices of both events."""
        pairs = [*paired(clients(self.history))]
        return {op.index: pair for pair in pairs for op in pair}

    def last_call_of(self, end: Op) -> Call | None:
        """Returns the last request of an operation, from its completion."""
        _, invocation = self.operations[end.index]
        messages = self.sent_by(self.client_of(end), invocation.time, end.time)
        calls = [self.calls[message.id] for message in messages if message.id in self.calls]
        return calls[-1] if calls else None

    @CachedQuery
    def unanswered(self) -> list[tuple[RequestTimeout, Call]]:
        """The requests that got no reply in time, if all messages until then were kept."""
        start, end = self.gap
        return [
            (timeout, call)
            for timeout in self.metadata.unanswered
            if (call := self.calls.get(timeout.id))
            and (timeout.time < start or call.request.sent_at >= end)
        ]

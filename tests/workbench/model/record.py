"""The record of a run: everything that the runner observed, and queries over it."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import Any, Generic, Literal, TypeVar

from workbench.model.finding import Finding, Severity
from workbench.model.history import Op, Operation, completed_operations, shorten
from workbench.model.journal import Envelope, Journal
from workbench.model.options import Options
from workbench.model.protocol import SERVICE_TYPES
from workbench.model.schedule import ScheduledOp
from workbench.model.verdict import Results, anomaly_names, get_in

Value = TypeVar("Value")


@dataclass(frozen=True)
class Pipes:
    """A snapshot of the state of a node's stdin and stdout."""

    # When the node last read from stdin (ns), if it has stopped reading its input; otherwise None.
    unread_since: int | None = None
    partial_bytes: int = 0  # length of an unterminated line on stdout
    partial_line: str = ""  # an excerpt of that line
    is_closed: bool = False  # whether the node has closed stdout and kept running

    @classmethod
    def of(cls, unread_since: int | None, buffered: bytes, is_closed: bool) -> Pipes:
        """Builds a snapshot. `buffered` is the node's output since its last newline.

        That output is ignored if it has an unclosed brace, because the node may simply be in the
        middle of writing a message.
        """
        if buffered.count(b"{") > buffered.count(b"}"):
            buffered = b""
        excerpt = shorten(buffered.decode(errors="replace"))
        return cls(unread_since, len(buffered), excerpt, is_closed)


@dataclass(frozen=True)
class RequestTimeout:
    """A client request that timed out, and the state of the nodes' pipes at that moment."""

    time: int  # ns
    id: int  # the request's id in the journal
    pipes: dict[str, Pipes]  # keyed by node id


@dataclass
class Metadata:
    """Facts about a run beyond its history and journal. Stored in metadata.json."""

    # The requests that timed out. If there are many, only the earliest are kept.
    unanswered: list[RequestTimeout] = field(default_factory=list)
    # Findings reported while the test was running.
    live_findings: list[Finding] = field(default_factory=list)
    checker_findings: list[Finding] = field(default_factory=list)
    # For each event in the history, the id of its client, such as "c7", or "" for a nemesis event.
    clients: list[str] = field(default_factory=list)
    # For each event in the history, the journal id of the latest request that its client had sent,
    # or -1 for a nemesis event.
    requests: list[int] = field(default_factory=list)
    violation: Finding | None = None  # a protocol violation or, with --strict, the first warning
    abort: Finding | None = None  # why the run could not continue
    interruption: Finding | None = None
    search_reason: Finding | None = None  # if the search, and not the test, decided the verdict
    is_search_empty: bool = False  # whether --search was given, but no trial finished
    start: int = 0  # ns; when setup finished and operations could start
    end: int = 0  # ns

    @property
    def early_end(self) -> Finding | None:
        """The finding that stopped the run, if any."""
        return self.violation or self.abort or self.interruption


@dataclass
class Call:
    """A request and its first reply, if any."""

    request: Envelope
    reply: Envelope | None = None

    def is_answered(self, time: float) -> bool:
        """Returns whether the reply had arrived by `time` (ns)."""
        return bool(self.reply and self.reply.received_at and self.reply.received_at[0] <= time)


class CachedQuery(Generic[Value]):
    """Like `cached_property`, but recomputed when the record's history or journal has grown."""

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
    """Everything known about a run. The comments name the file in which each field is stored."""

    known_options: Options | None  # metadata.json; None for a run recorded by another tool
    folder: Path
    history: list[Op] = field(default_factory=list)  # history.edn
    journal: Journal = field(default_factory=Journal)  # messages.jsonl
    metadata: Metadata = field(default_factory=Metadata)  # metadata.json
    results: Results = field(default_factory=dict)  # results.edn
    # Not stored:
    # Maps the name of each file that could not be read to the error, or to "" if it is missing.
    unreadable_files: dict[str, str] = field(default_factory=dict)
    # The operations that were invoked, except for final reads, in a form that can be replayed.
    steps: list[ScheduledOp] = field(default_factory=list)
    query_cache: dict[CachedQuery[Any], tuple[Any, Any]] = field(default_factory=dict, init=False)

    @property
    def options(self) -> Options:
        """The run's options. Raises ValueError if they are unknown, as for another tool's run."""
        if self.known_options is None:
            raise ValueError(f"the options of the run in {self.folder} are not known")
        return self.known_options

    # Queries over the results, which may be missing or come from the real Maelstrom

    @property
    def valid(self) -> bool | None:
        """The verdict; None if it is unknown, or if there is none yet."""
        return self.validity()

    def validity(self, *part: Literal["workload", "stats", "availability"]) -> bool | None:
        """Like `valid`, for one part of the results. See `checkers.overall` for the parts."""
        valid = get_in(self.results, *part, "valid?")
        return valid if isinstance(valid, bool) else None

    @property
    def anomalies(self) -> list[str]:
        """The names of the anomalies that the workload's checker found."""
        return anomaly_names(get_in(self.results, "workload"))

    @property
    def operation_count(self) -> int:
        """The number of completed operations."""
        return int(self._number("stats", "count") or 0)

    @property
    def ok_fraction(self) -> float:
        return self._number("availability", "ok-fraction") or 0

    @property
    def messages_per_op(self) -> float | None:
        """The number of messages between servers per operation."""
        return self._number("net", "servers", "msgs-per-op")

    @property
    def stable_latencies(self) -> dict[str, float]:
        """The "median" and "maximum" time in ms until an element was visible on all nodes.

        Empty if the workload does not measure this, or if lost elements make it misleading.
        """
        latencies = {}
        for name, quantile in ("median", 0.5), ("maximum", 1):
            latency = self._number("workload", "stable-latencies", quantile)
            if latency is not None:
                latencies[name] = latency
        if latencies and "lost" in self.anomalies:
            return {}
        return latencies

    def _number(self, *path: str | float) -> float | None:
        value = get_in(self.results, *path)
        return value if isinstance(value, int | float) else None

    def cause_or(self, severity: Severity) -> Severity:
        """Returns "cause" if the run is invalid, and otherwise `severity`.

        Causes are printed first, so a bug that may explain a failed run appears at the top of the
        output.
        """
        return "cause" if self.valid is False else severity

    # Queries over the history and the journal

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
        """The messages that the journal kept, in the order sent."""
        return [*self.journal.values()]

    @CachedQuery
    def gap(self) -> tuple[float, float]:
        """The time span (ns) of the messages that the journal evicted from a long run.

        Both ends are infinite if the journal is complete.
        """
        for before, after in pairwise(self.messages):
            if after.id > before.id + 1:
                return before.sent_at, after.sent_at
        return math.inf, math.inf

    @CachedQuery
    def is_whole(self) -> bool:
        """Whether the journal has every message, with no body truncated."""
        return self.gap[0] == math.inf and all(message.is_whole for message in self.messages)

    @CachedQuery
    def between_servers(self) -> list[Envelope]:
        """The messages among nodes and services, that is, those not involving a client."""
        servers = {*self.options.node_ids, *SERVICE_TYPES}
        return [message for message in self.messages if servers >= {message.src, message.dest}]

    @CachedQuery
    def calls(self) -> dict[int, Call]:
        """All requests from clients and nodes, with their replies, keyed by request journal id.

        Some nodes use one msg_id for several peers, so a reply belongs to the latest request with
        its id that was sent to the replying node. If there is none, the receiver is ignored,
        because a leader may answer a request that a follower received.
        """
        calls: dict[int, Call] = {}
        latest: dict[object, Call] = {}  # keyed by id = (sender, msg_id), and by (id, receiver)
        for message in self.messages:
            is_reply = message.in_reply_to is not None or self.is_client(message.dest)
            if is_reply:
                id = message.dest, str(message.in_reply_to)
                call = latest.get((id, message.src), latest.get(id))
                has_valid_id = self.is_node(message.dest) or type(message.in_reply_to) is int
                if call and has_valid_id and not call.reply:
                    call.reply = message

            if message.expects_reply:
                id = message.src, str(message.msg_id)
                call = Call(message)
                latest[id] = latest[id, message.dest] = call
                if not is_reply:
                    calls[message.id] = call
        return calls

    @CachedQuery
    def request_by_reply(self) -> dict[int, Envelope]:
        """Maps the journal id of each reply to its request."""
        return {call.reply.id: call.request for call in self.calls.values() if call.reply}

    @CachedQuery
    def _sent(self) -> dict[str, list[Envelope]]:
        by_sender: dict[str, list[Envelope]] = defaultdict(list)
        for message in self.messages:
            by_sender[message.src].append(message)
        return by_sender

    def sent_by(self, name: str, start: float, end: float) -> list[Envelope]:
        """Returns the messages that `name` sent between `start` and `end` (ns, inclusive)."""
        messages = self._sent.get(name, [])
        first = bisect_left(messages, start, key=lambda message: message.sent_at)
        stop = bisect_right(messages, end, key=lambda message: message.sent_at)
        return messages[first:stop]

    @CachedQuery
    def events(self) -> dict[int, Op]:
        """The events of the history, by index."""
        return {op.index: op for op in self.history}

    @CachedQuery
    def operations(self) -> dict[int, Operation]:
        """Maps an event's index to its operation. Only completed operations are included."""
        by_index = {}
        for operation in completed_operations(self.history):
            by_index[operation.invocation.index] = operation
            by_index[operation.completion.index] = operation
        return by_index

    def last_call_of(self, end: Op) -> Call | None:
        """Returns the last request sent for the operation whose completion is `end`."""
        return self.calls.get(self.metadata.requests[end.index])

    @CachedQuery
    def unanswered(self) -> list[tuple[RequestTimeout, Call]]:
        """The requests that timed out, each with its entry in `calls`.

        A request is left out if the journal evicted messages while the request was pending, because
        its reply could be among them.
        """
        gap_start, gap_end = self.gap
        unanswered = []
        for timeout in self.metadata.unanswered:
            call = self.calls.get(timeout.id)
            if not call:
                continue
            is_outside_gap = timeout.time < gap_start or call.request.sent_at >= gap_end
            if is_outside_gap:
                unanswered.append((timeout, call))
        return unanswered

"""Histories of client operations, as Jepsen models them.

An `Op` is a single event, either an invocation or a completion: one line of `history.edn`. An
`Operation` combines an invocation with its completion. In lin-kv, values are `[key, value]` pairs,
as in jepsen.independent.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from workbench.model import edn
from workbench.model.edn import Keyword

MAX_VALUE_CHARS = 60  # default length limit for a value quoted in a diagnostic
MAX_EXCERPT_CHARS = 300  # default limit for a quoted message or line of output
EVENT_TYPES = ("invoke", "ok", "fail", "info")
OUTCOMES = ("ok", "rejected", "unavailable", "unknown")  # see `outcome`
NOT_FOUND_ERRORS = {20, "key-does-not-exist"}
MISMATCH_ERRORS = {22, "precondition-failed"}


class HistoryError(ValueError):
    """A history is malformed or unreadable. The message is meant for the user."""


@dataclass(frozen=True, slots=True)
class Op:
    """One event in a history: an invocation or a completion."""

    process: int | str  # "nemesis" for faults
    type: str  # one of EVENT_TYPES
    f: str
    value: Any
    time: int  # ns since the start of the run; 0 if the history has no times
    index: int
    error: Any = None
    extras: dict[Keyword, Any] | None = None  # any other entries, such as `:final? true`

    def extra(self, name: str) -> Any:
        """Returns the extra entry with this name, such as "final?", or None."""
        return self.extras.get(Keyword(name)) if self.extras else None


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation with its completion."""

    invocation: Op
    completion: Op

    @property
    def process(self) -> int | str:
        return self.invocation.process

    @property
    def f(self) -> str:
        return self.invocation.f

    @property
    def type(self) -> str:
        """One of "ok", "fail" and "info"."""
        return self.completion.type

    @property
    def value(self) -> Any:
        """The result if the operation returned one, otherwise its argument."""
        has_result = self.type == "ok" and self.f not in ("write", "cas")
        return (self.completion if has_result else self.invocation).value

    @property
    def start(self) -> int:
        """When the client sent the request, in ns."""
        return self.invocation.time

    @property
    def end(self) -> int:
        """When the client received the reply or timed out, in ns."""
        return self.completion.time

    @property
    def end_index(self) -> int | None:
        """The index of the completion, or None if the outcome is unknown ("info").

        Such an operation has no end, because it may still take effect at any later time.
        """
        return None if self.type == "info" else self.completion.index

    @property
    def latency(self) -> int:
        return self.end - self.start

    @property
    def error(self) -> Any:
        return self.completion.error

    def __str__(self) -> str:
        """Returns, for example, `write 1`, `cas 2 to 3` or, with a key, `cas [0 [2 3]]`."""
        if self.f == "cas" and not isinstance(self.value[1], list):
            old, new = self.value
            return f"cas {edn.dumps(old)} to {edn.dumps(new)}"
        return f"{self.f} {edn.dumps(self.value)}"


def outcome(completion: Op | Operation) -> str:
    """Returns the outcome of a completed operation, as one of OUTCOMES.

    Jepsen's :ok is "ok" and its :info is "unknown". A :fail is "rejected" if the node served the
    request but the precondition did not hold (errors 20 and 22). Any other :fail, including a read
    that timed out, is "unavailable".
    """
    if completion.type != "fail":
        return "ok" if completion.type == "ok" else "unknown"
    is_rejected = error_code(completion.error) in NOT_FOUND_ERRORS | MISMATCH_ERRORS
    return "rejected" if is_rejected else "unavailable"


def is_served(event: Op) -> bool:
    """Whether an event completes an operation that was ok or rejected."""
    return event.type != "invoke" and outcome(event) in ("ok", "rejected")


def error_code(error: Any) -> str | int | None:
    """Returns an error's name or number, such as 22 for `[22 "text"]`, or "" if unrecognized."""
    if isinstance(error, list | tuple) and error:
        error = error[0]
    if isinstance(error, Keyword | str):  # JSON converted from EDN may keep the colon
        error = str(error).removeprefix(":")
    return error if isinstance(error, str | int | None) else ""


def shorten(text: str, length: int = MAX_EXCERPT_CHARS) -> str:
    """Limits `text` to `length` characters by eliding the middle, since the end often matters."""
    if len(text) <= length:
        return text
    tail = (length - 1) // 3
    head = length - 1 - tail
    return f"{text[:head]}…{text[len(text) - tail :]}"


def show(value: Any, length: int = MAX_VALUE_CHARS) -> str:
    """Formats a value as EDN, shortened to `length` characters."""
    return shorten(edn.dumps(value), length)


def completed_operations(
    ops: Iterable[Op], pending: dict[int | str, Op] | None = None
) -> Iterator[Operation]:
    """Yields the clients' operations in order of completion, skipping incomplete operations.

    `pending` maps each process to its outstanding invocation; pass the same dict again to process a
    history incrementally. Raises HistoryError for a completion without an invocation. Transactions
    are exempt, because Elle's example histories omit their invocations: such a completion is paired
    with itself.
    """
    pending = {} if pending is None else pending
    for op in ops:
        if op.type == "invoke":
            pending[op.process] = op
        elif isinstance(op.process, int):  # nemesis events have no invocation
            invocation = pending.pop(op.process, None)
            if invocation is None and op.f == "txn":
                invocation = op
            if invocation is None or invocation.f != op.f:
                raise HistoryError(
                    f"process {op.process} completes a {op.f} at index {op.index} without a "
                    "matching invocation"
                )
            yield Operation(invocation, op)


def operations(ops: Iterable[Op], until: int = 0) -> list[Operation]:
    """Returns all of the clients' operations, in order of invocation.

    An operation that never completed becomes an `info` operation that ends at time `until`. Raises
    HistoryError for a completion without an invocation, or a cas whose value is not a pair.
    """
    events = client_events(ops)
    completed = {op.invocation.index: op for op in completed_operations(events)}
    result = []
    for event in events:
        if event.index in completed:
            result.append(completed[event.index])
        elif event.type == "invoke":
            completion = Op(event.process, "info", event.f, value=None, time=until, index=0)
            result.append(Operation(event, completion))

    for operation in result:
        op = operation.invocation
        if op.f == "cas" and not _is_pair(op.value):
            raise HistoryError(
                f"the value of the cas at index {op.index} must be [from to], not {show(op.value)}"
            )
    return result


def client_events(ops: Iterable[Op]) -> list[Op]:
    """Returns the client events, leaving out the nemesis."""
    return [op for op in ops if isinstance(op.process, int)]


def by_key(ops: Iterable[Op]) -> dict[Any, list[Op]]:
    """Splits a history by key, and removes the key from the values.

    A history without keys describes a single register and is returned under the key None. Raises
    HistoryError if some reads have a key (`[key nil]`) but another invocation does not.
    """
    events = client_events(ops)
    invocations = [op for op in events if op.type == "invoke"]
    keyless = next((op for op in invocations if not has_key(op)), None)
    if keyless:
        if not any(op.f == "read" and has_key(op) for op in invocations):
            return {None: events}
        form = "[key [from to]]" if keyless.f == "cas" else "[key value]"
        raise HistoryError(
            f"other operations have a key, but the {keyless.f} at index {keyless.index} has "
            f"{show(keyless.value)}, not {form}"
        )

    keys: dict[Any, list[Op]] = {}
    # A completion may omit the key, so remember the key of each process's latest invocation.
    key_of: dict[int | str, Any] = {}
    for op in events:
        value = op.value
        if op.type == "invoke" or has_key(op):
            key, value = op.value
            key_of[op.process] = edn.identity(key)
        events_of_key = keys.setdefault(key_of.get(op.process), [])
        events_of_key.append(replace(op, value=value))
    return keys


def has_key(op: Op) -> bool:
    """Returns whether the event's value has the form [key value], or [key [from to]] for a cas."""
    # A transaction has no key, even if its value happens to be a list of two elements.
    if op.f == "txn":
        return False
    return _is_pair(op.value) and (op.f != "cas" or _is_pair(op.value[1]))


def _is_pair(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2


def to_map(op: Op) -> dict[Keyword, Any]:
    """Converts an event to an EDN map, with its entries in Jepsen's order."""
    entries = edn.keyed(
        {
            "index": op.index,
            "time": op.time,
            "type": Keyword(op.type),
            "process": Keyword(op.process) if isinstance(op.process, str) else op.process,
            "f": Keyword(op.f),
            "value": op.value,
        }
    )
    error = {} if op.error is None else {Keyword("error"): op.error}
    return entries | (op.extras or {}) | error


# The nemesis's events

NETWORK_FAULTS = ("partition", "loss", "duplicate")
# Jepsen's names for kills and pauses, mapped to the start-X and stop-X form of all other faults.
NEMESIS_ALIASES = {
    "kill": "start-kill",
    "start": "stop-kill",
    "pause": "start-pause",
    "resume": "stop-pause",
}


class FaultEvent(NamedTuple):
    """An event of the nemesis, which records two when a fault starts, and two when it stops."""

    fault: str  # such as "partition"
    is_start: bool
    time: int  # ns
    value: Any

    def node_changes(self) -> dict[str, str]:
        """Maps each affected node to "killed", "started", "paused" or "resumed"."""
        if not isinstance(self.value, dict):
            return {}
        return {
            node: change.name
            for node, change in self.value.items()
            if isinstance(change, Keyword)  # skips the clock fault, whose values are rates
        }


class Fault(NamedTuple):
    """One occurrence of a fault: the two events of its start, and when it stopped."""

    request: FaultEvent  # what the nemesis chose to do, such as :majority
    result: FaultEvent  # what that did, such as the links that it cut
    end: int  # ns

    @property
    def name(self) -> str:
        return self.request.fault

    @property
    def start(self) -> int:
        return self.request.time


class Partition(NamedTuple):
    kind: str  # such as "majority"
    grudge: Mapping[str, Collection[str]]  # for each node, the peers that it cannot hear
    period: range  # ns; empty if the history ends before the partition does


def fault_events(events: Iterable[Op]) -> Iterator[FaultEvent]:
    """Decodes the nemesis's events, and skips the clients'."""
    for op in events:
        if op.process == "nemesis":
            action, _, fault = NEMESIS_ALIASES.get(op.f, op.f).partition("-")
            yield FaultEvent(fault, is_start=action == "start", time=op.time, value=op.value)


def fault_spans(events: Iterable[Op], until: int) -> Iterator[Fault]:
    """Yields the faults in the order in which they stop. One that never stops ends at `until`."""
    active: dict[str, Fault] = {}
    for event in fault_events(events):
        name = event.fault
        if event.is_start:
            request = active[name].request if name in active else event
            active[name] = Fault(request, result=event, end=until)
        elif name in active:
            fault = active.pop(name)
            yield fault._replace(end=event.time)
    yield from active.values()


def partitions(events: Iterable[Op]) -> Iterator[Partition]:
    """Yields the partitions in a run of the workbench."""
    for fault in fault_spans(events, until=0):
        if fault.name != "partition":
            continue
        kind: Keyword = fault.request.value
        if fault.result is fault.request:  # a truncated history may lack the second event
            grudge = {}
        else:
            _isolated, grudge = fault.result.value
        yield Partition(kind.name, grudge, range(fault.result.time, fault.end))


def fault_free_periods(
    events: Iterable[Op], start: int, end: int, ignored: Collection[str] = ()
) -> list[range]:
    """Returns the periods between `start` and `end` (ns) with no fault, except `ignored` ones."""
    periods = []
    active: set[str] = set()
    since = start
    for event in fault_events(events):
        if event.fault in ignored:
            continue
        if not active:
            periods.append(range(since, min(event.time, end)))
        if event.is_start:
            active.add(event.fault)
        else:
            active.discard(event.fault)
        since = max(since, event.time)

    if not active:
        periods.append(range(since, end))
    return [period for period in periods if period]


def node_faults(events: Iterable[Op]) -> Iterator[tuple[int, str, str]]:
    """Yields (time, node, change) each time the nemesis kills, starts, pauses or resumes a node."""
    for event in fault_events(events):
        for node, change in event.node_changes().items():
            yield event.time, node, change

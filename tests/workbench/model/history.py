"""Histories of the clients' operations, in Jepsen's formats.

An `Op` is an event: an invocation or a completion, one line of `history.edn` or `history.txt`. An
`Operation` is an invocation with its completion. In lin-kv a value is `[key, v]`, an independent
tuple of Jepsen's.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from workbench.model import edn
from workbench.model.edn import Keyword

MAX_VALUE_CHARS = 60
EVENT_TYPES = ("invoke", "ok", "fail", "info")
OUTCOMES = ("ok", "rejected", "unavailable", "unknown")  # see `outcome`
NOT_FOUND_ERRORS = {20, "key-does-not-exist"}
MISMATCH_ERRORS = {22, "precondition-failed"}


class HistoryError(ValueError):
    """A file or a list of events is not a history. The text says where, why, and what to do."""


@dataclass(frozen=True, slots=True)
class Op:
    """An event of a history."""

    process: int | str  # "nemesis" for faults
    type: str  # one of EVENT_TYPES
    f: str
    value: Any
    time: int  # ns since the start of the run; 0 if the history has no times
    index: int
    error: Any = None
    extras: dict[Keyword, Any] | None = None  # other entries, such as `:final? true`; None if none

    def extra(self, name: str) -> Any:
        """Returns another entry of the event's map, such as `final?`; None if it is missing."""
        return self.extras.get(Keyword(name)) if self.extras else None


class Pair(NamedTuple):
    """The two events of an operation that has ended."""

    completion: Op
    invocation: Op


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation with its completion."""

    process: int | str
    f: str
    value: Any  # the result of an ok read, otherwise the argument
    type: str  # "ok", "fail" or "info"
    start: int  # ns
    end: int  # ns; when the client got an answer, or gave up
    start_index: int
    end_index: int | None  # None for "info": it may still take effect
    error: Any = None

    @property
    def latency(self) -> int:
        return self.end - self.start

    def __str__(self) -> str:
        """Returns `cas 2 to 3`; for a value with a key, `cas [0 [2 3]]` as in the history."""
        if self.f == "cas" and not isinstance(self.value[1], list):
            old, new = self.value
            return f"cas {edn.dumps(old)} to {edn.dumps(new)}"
        return f"{self.f} {edn.dumps(self.value)}"


def outcome(completion: Op | Operation) -> str:
    """Returns one of OUTCOMES. Jepsen's :fail covers two of them.

    An operation is *rejected* if the node served it, but the data made it fail (errors 20 and 22).
    After any other failure, including a read that timed out, the service was *unavailable*.
    """
    if completion.type != "fail":
        return "ok" if completion.type == "ok" else "unknown"
    is_rejected = error_code(completion.error) in NOT_FOUND_ERRORS | MISMATCH_ERRORS
    return "rejected" if is_rejected else "unavailable"


def error_code(error: Any) -> str | int | None:
    """Returns the name or the number of an error: 22 for `[22 "text"]`; "" for other forms."""
    if isinstance(error, list | tuple) and error:
        error = error[0]
    if isinstance(error, Keyword | str):  # JSON made of EDN may keep a keyword's colon
        error = str(error).removeprefix(":")
    return error if isinstance(error, str | int | None) else ""


def shorten(text: str, length: int) -> str:
    """Cuts the middle out of a long text: the end often says more than the middle."""
    if len(text) <= length:
        return text
    tail = (length - 1) // 3
    return f"{text[: length - 1 - tail]}…{text[len(text) - tail :]}"


def show(value: Any, length: int = MAX_VALUE_CHARS) -> str:
    """Shows a value as EDN, shortened."""
    return shorten(edn.dumps(value), length)


def paired(ops: Iterable[Op], pending: dict[int | str, Op] | None = None) -> Iterator[Pair]:
    """Yields each completion of a client with its invocation.

    `pending` maps each process to its open invocation. Pass the same dict again to continue with
    later events. Raises HistoryError for a completion without an invocation. A transaction may lack
    one, as in the histories of Elle's README: its completion is then paired with itself.
    """
    pending = {} if pending is None else pending
    for op in ops:
        if op.type == "invoke":
            pending[op.process] = op
        elif isinstance(op.process, int):  # events of the nemesis have no invocation
            invocation = pending.pop(op.process, op if op.f == "txn" else None)
            if invocation is None or invocation.f != op.f:
                raise HistoryError(
                    f"process {op.process} completes a {op.f} (index {op.index}) that it did not "
                    "invoke"
                )
            yield Pair(op, invocation)


def operations(ops: Iterable[Op], until: int = 0) -> list[Operation]:
    """Joins invocations and completions, in the order of invocation.

    An operation without a completion is an `info` operation that ends at the time `until`. Raises
    HistoryError for a completion without an invocation, and for a cas without two values.
    """
    events = list(ops)
    completions = {invocation.index: op for op, invocation in paired(events)}
    return [
        _operation(op, completions.get(op.index) or Op(op.process, "info", op.f, None, until, 0))
        for op in events
        if op.type == "invoke" or completions.get(op.index) is op
    ]


def _operation(invocation: Op, completion: Op) -> Operation:
    is_pair = isinstance(invocation.value, list) and len(invocation.value) == 2
    if invocation.f == "cas" and not is_pair:
        raise HistoryError(
            f"the value of the cas at index {invocation.index} must be [from to], "
            f"not {show(invocation.value)}"
        )
    # The invocation has the argument, the completion has the result.
    has_result = completion.type == "ok" and invocation.f not in ("write", "cas")
    return Operation(
        invocation.process,
        invocation.f,
        value=completion.value if has_result else invocation.value,
        type=completion.type,
        start=invocation.time,
        end=completion.time,
        start_index=invocation.index,
        end_index=None if completion.type == "info" else completion.index,
        error=completion.error,
    )


def clients(ops: Iterable[Op]) -> list[Op]:
    """Returns the clients' events, without those of the nemesis."""
    return [op for op in ops if isinstance(op.process, int)]


def by_key(ops: Iterable[Op]) -> dict[Any, list[Op]]:
    """Splits a history by key, and removes the key from the values.

    A history without keys is one of a single register, returned under the key None. An invocation
    has no key if it is a transaction, a read of nil, a write of a value other than a pair, or a cas
    whose second value is not a pair. If other reads have a key (`[key nil]`), HistoryError names
    the invocation that lacks one.
    """
    events = clients(ops)
    keyless = next((op for op in events if op.type == "invoke" and not _has_key(op)), None)
    if keyless:
        if not any((op.type, op.f) == ("invoke", "read") and _has_key(op) for op in events):
            return {None: events}
        form = "[key [from to]]" if keyless.f == "cas" else "[key value]"
        raise HistoryError(
            f"other operations have a key, but the {keyless.f} at index {keyless.index} has "
            f"{show(keyless.value)}, not {form}"
        )
    keys: dict[Any, list[Op]] = {}
    key_of: dict[int | str, Any] = {}  # by process, for completions that lack the key
    for op in events:
        value = op.value
        if op.type == "invoke" or _has_key(op):
            key, value = op.value
            key_of[op.process] = edn.identity(key)
        keys.setdefault(key_of.get(op.process), []).append(replace(op, value=value))
    return keys


def _has_key(op: Op) -> bool:
    if op.f == "txn":  # two micro-operations are no key and value
        return False
    pair = isinstance(op.value, list) and len(op.value) == 2
    return pair and (op.f != "cas" or (isinstance(op.value[1], list) and len(op.value[1]) == 2))


def to_map(op: Op) -> dict[Keyword, Any]:
    """Returns an event as a map, with its entries in Jepsen's order."""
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


def node_faults(events: Iterable[Op]) -> Iterator[tuple[int, str, str]]:
    """Yields (time, node, change) for each kill, start, pause and resume of the nemesis."""
    for op in events:
        if op.process == "nemesis" and isinstance(op.value, dict):
            for node, change in op.value.items():
                if isinstance(change, Keyword):  # of other faults it is a number
                    yield op.time, node, change.name

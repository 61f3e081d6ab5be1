"""Parses transactions, and implements what the checkers for lists and registers have in common.

Both derive their dependency graph from a `Versions` table, and both look for these anomalies:

| type        | meaning                                                         |
|-------------|-----------------------------------------------------------------|
| G1a         | aborted read: a read observed a write of a failed transaction   |
| G1b         | intermediate read: a read observed a non-final write to the key |
| lost-update | several transactions read the same version, then wrote the key  |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from workbench.checkers.elle.graph import RW, WR, WW, Dependency, Graph
from workbench.model.edn import identity
from workbench.model.finding import Finding
from workbench.model.history import (
    HistoryError,
    Op,
    Operation,
    client_events,
    completed_operations,
    show,
)
from workbench.model.verdict import reason

# Keys and values have been converted by `edn.identity`, which makes them hashable.
Key = Any
Value = Any


@dataclass(frozen=True, slots=True)
class MicroOp:
    """A read, write or append within a transaction."""

    is_read: bool
    key: Key
    value: Value  # a tuple for a read of a list; None if a read is empty or has no result yet

    @property
    def values_read(self) -> tuple[Value, ...]:
        return self.value if isinstance(self.value, tuple) else (self.value,)


@dataclass(frozen=True, slots=True, eq=False)
class Txn:
    """A transaction's invocation or completion, with its micro-ops parsed."""

    op: Op
    invocation: Op  # for an invocation, the same event as `op`
    mops: tuple[MicroOp, ...]

    @property
    def is_ok(self) -> bool:
        return self.op.type == "ok"

    @property
    def writes(self) -> Iterator[MicroOp]:
        return (mop for mop in self.mops if not mop.is_read)


class TxnHistory:
    """The transactions of a history, by outcome."""

    def __init__(self, ops: Iterable[Op], write_f: str) -> None:
        """Parses a history whose writes are named `write_f`, which is "w" or "append".

        Raises HistoryError for any other kind of write.
        """
        self.events: list[Txn] = []  # all invocations and completions
        self.possible: list[Txn] = []  # ok or info; a missing completion counts as info
        self.failed: list[Txn] = []

        events = client_events(ops)
        invocations = {
            operation.completion.index: operation.invocation
            for operation in completed_operations(events)
        }
        completed = {invocation.index for invocation in invocations.values()}
        for op in events:
            invocation = invocations.get(op.index, op)
            # In a Jepsen log, a failed completion may have an error as its value. If so, take the
            # micro-ops from the invocation.
            lacks_value = op.type in ("fail", "info") and not isinstance(op.value, list)
            mops = _parse(invocation if lacks_value else op, write_f)
            txn = Txn(op, invocation, tuple(mops))

            self.events.append(txn)
            if op.type == "fail":
                self.failed.append(txn)
            elif op.type != "invoke":
                self.possible.append(txn)
            elif op.index not in completed:
                self.possible.append(replace(txn, op=replace(op, type="info")))
        self.oks = [txn for txn in self.possible if txn.is_ok]

    def ok_reads(self) -> Iterator[tuple[Txn, MicroOp]]:
        return ((txn, mop) for txn in self.oks for mop in txn.mops if mop.is_read)


def _parse(op: Op, write_f: str) -> Iterator[MicroOp]:
    if not isinstance(op.value, list):
        raise HistoryError(f"the value at index {op.index} is not a transaction: {show(op.value)}")
    for form in op.value:
        f = _micro_op_name(form)
        if f not in ("r", write_f) or len(form) != 3:
            raise HistoryError(
                f"the transaction at index {op.index} contains {show(form)}; expected "
                f"[:r key value] or [:{write_f} key value]"
            )

        _, key, value = form
        is_list = f == "r" and write_f == "append" and value is not None
        if is_list and not isinstance(value, list):
            raise HistoryError(f"the read {show(form)} at index {op.index} must return a list")
        value = tuple(map(identity, value)) if is_list else identity(value)
        yield MicroOp(f == "r", identity(key), value)


def _micro_op_name(form: Any) -> str:
    """Returns "r" for `[:r ...]` or `["r" ...]`, and so on; "" unless given a non-empty list."""
    if not isinstance(form, list) or not form:
        return ""
    f = form[0]
    return str(getattr(f, "name", f))


def writer_index(txns: Iterable[Txn]) -> dict[tuple[Key, Value], Txn]:
    """Maps each written (key, value) to the last of `txns` that wrote it."""
    return {(mop.key, mop.value): txn for txn in txns for mop in txn.writes}


class Versions:
    """The known order of each key's versions, and the writers and readers of each version.

    A version is identified by (key, value). Every key starts with the value None.
    """

    def __init__(self) -> None:
        self.writers: dict[tuple[Key, Value], list[Txn]] = defaultdict(list)
        self.readers: dict[tuple[Key, Value], list[Txn]] = defaultdict(list)
        # Versions that no read observed. They are assumed to follow all observed versions.
        self.unread: set[tuple[Key, Value]] = set()
        self._successors: dict[tuple[Key, Value], dict[Value, None]] = defaultdict(dict)

    def order(self, key: Key, before: Value, after: Value) -> None:
        """Records that one version of a key is followed by another."""
        self._successors[key, before][after] = None

    def graph(
        self, history: TxnHistory, precedence: Sequence[int], wr_loops: bool = False
    ) -> Graph:
        """Builds the graph of ww, wr and rw edges. See `Graph` for `precedence`.

        With `wr_loops`, a transaction that reads its own later write gets an edge to itself.
        """
        operations = (Operation(txn.invocation, txn.op) for txn in history.possible)
        graph = Graph(operations, precedence)

        for (key, value), readers in self.readers.items():
            dependency = Dependency(key, value)
            for writer in self.writers.get((key, value), ()):
                for reader in readers:
                    graph.link(writer.op.index, reader.op.index, WR, dependency, wr_loops)

        for (key, value), successors in self._successors.items():
            for after in successors:
                dependency = Dependency(key, value, after, is_unread=(key, after) in self.unread)
                for writer in self.writers.get((key, after), ()):
                    for earlier in self.writers.get((key, value), ()):
                        graph.link(earlier.op.index, writer.op.index, WW, dependency)
                    for reader in self.readers.get((key, value), ()):
                        graph.link(reader.op.index, writer.op.index, RW, dependency)
        return graph


def common_anomalies(history: TxnHistory) -> list[Finding]:
    """Returns the aborted reads, intermediate reads and lost updates."""
    return [*_aborted_reads(history), *_intermediate_reads(history), *_lost_updates(history)]


def _aborted_reads(history: TxnHistory) -> Iterator[Finding]:
    aborted = writer_index(history.failed)
    if not aborted:  # avoids scanning every element of every read
        return
    for txn, mop in history.ok_reads():
        for value in mop.values_read:
            if writer := aborted.get((mop.key, value)):
                ops = txn.op, writer.op
                yield reason("aborted-read", *ops, keys=[mop.key], values=[value], type="G1a")


def _intermediate_reads(history: TxnHistory) -> Iterator[Finding]:
    intermediate: dict[tuple[Key, Value], Txn] = {}
    for txn in history.events:
        latest: dict[Key, Value] = {}
        for mop in txn.writes:
            if mop.key in latest:
                intermediate[mop.key, latest[mop.key]] = txn
            latest[mop.key] = mop.value

    for txn, mop in history.ok_reads():
        value = mop.values_read[-1] if mop.values_read else None
        writer = intermediate.get((mop.key, value))
        if value is not None and writer and writer.op.index != txn.op.index:
            ops = txn.op, writer.op
            yield reason("intermediate-read", *ops, keys=[mop.key], values=[value], type="G1b")


def _lost_updates(history: TxnHistory) -> Iterator[Finding]:
    updaters: dict[tuple[Key, Value], list[Txn]] = defaultdict(list)
    for txn in history.oks:
        first_reads: dict[Key, Value] = {}
        updated: set[Key] = set()
        for mop in txn.mops:
            if mop.is_read:
                first_reads.setdefault(mop.key, mop.value)
            elif mop.key in first_reads and mop.key not in updated:
                updated.add(mop.key)
                updaters[mop.key, first_reads[mop.key]].append(txn)

    for (key, value), txns in updaters.items():
        if len(txns) > 1:
            yield reason("lost-update", *(txn.op for txn in txns), keys=[key], values=[value])

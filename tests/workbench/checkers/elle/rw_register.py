"""Checks histories of transactions that read and write registers: Elle's rw-register.

    [[:w 1 5] [:r 2 nil]]    writes 5 to key 1, and reads key 2
    [[:w 1 5] [:r 2 7]]      the same, completed: the read returns 7

A register shows only its last write, so the order of versions is known in part, from two sources:

- Nil is the first version of each key.
- If a transaction reads a version and then writes the key, its write comes later than that version
  (`wfr-keys`: writes follow reads).

Only the first read of a key before the transaction's own writes, and its last write, count: other
transactions can see no more. Values are unique among the writes of a key.

| edge T1 to T2 | when                                                                   |
|---------------|------------------------------------------------------------------------|
| wr            | T1 wrote a value that T2 read                                          |
| ww            | T1 wrote a version, and T2 the next one known                          |
| rw            | T1 read a version, and T2 wrote the next one known                     |

Only committed transactions have edges of these kinds.

Anomalies that show without a cycle, besides those in elle.py:

| type            | meaning                                                              |
|-----------------|----------------------------------------------------------------------|
| internal        | a read contradicts the transaction's own reads and writes            |
| cyclic-versions | the versions of a key have no possible order                         |

Elle finds no contradiction in reads of a value that no other transaction wrote, of nil in each key
that has a value, of nil and then a value, and of most values that were replaced before the
transaction began. Here they cause a warning.
"""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate
from typing import Any

from workbench.checkers.elle import (
    Evidence,
    Versions,
    decide,
    non_cycle_anomalies,
)
from workbench.checkers.elle.graph import RW, WR, WW, Graph, components
from workbench.checkers.elle.transactions import (
    Transactions,
    Txn,
    external_mops,
    show,
    transactions,
)
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, Pair
from workbench.model.verdict import Verdict, reason, type_change, warning

Key = Any
Value = Any


def check(ops: Sequence[Op], models: Sequence[str] = ("strict-serializable",)) -> Verdict:
    return decide(ops, analyse, models, registers=True)


def analyse(ops: Sequence[Op]) -> Evidence:
    """Finds the edges of the graph, and all anomalies without a cycle."""
    history = transactions(ops, ("r", "w"))
    types = {type(mop.key): mop.key for txn in history.events for mop in txn.mops}
    if len(types) > 1:
        examples = " and ".join(map(show, types.values()))
        raise HistoryError(f"keys have several types, such as {examples}")
    versions, cyclic = _versions(history)
    graph = Graph((Pair(txn.op, txn.invocation) for txn in history.possible), (WR, WW, RW))
    versions.link(graph, loops=True)
    anomalies = [
        *non_cycle_anomalies(history, "w"),
        *(case for txn in history.oks for case in _internal(txn)),
        *cyclic,
    ]
    warnings = [*_always_nil(history), *_nil_then_value(history)]
    return Evidence(
        graph, anomalies, warnings, [*_garbage_reads(history)], [*_stale_reads(history)]
    )


def _versions(history: Transactions) -> tuple[Versions, list[Finding]]:
    """Returns the known versions, and the keys whose versions have no possible order.

    If there are such keys, the rule that writes follow reads is dropped for all keys.
    """
    versions = Versions()
    # A transaction read the first value of each succession, and then wrote the second.
    successions: list[tuple[Key, Value, Value]] = []
    for txn in history.possible:
        reads, writes = external_mops(txn)
        for mop in (*writes.values(), *reads.values()):
            if mop.value is not None:
                versions.next[mop.key, None][mop.value] = None
        if txn.ok:
            for mop in writes.values():
                versions.writers[mop.key, mop.value].append(txn)
            for mop in reads.values():
                versions.readers[mop.key, mop.value].append(txn)
                after = writes[mop.key].value if mop.key in writes else None
                if mop.value is not None and after is not None:
                    successions.append((mop.key, mop.value, after))
    for (key, value), writers in versions.writers.items():
        if len(writers) > 1 and (key, value) in versions.readers:
            raise HistoryError(
                f"{len(writers)} transactions wrote {show(value)} to key {show(key)}, so reads of "
                "that value are ambiguous"
            )
    cyclic = list(_cyclic_versions(successions))
    if not cyclic:
        for key, value, after in successions:
            versions.next[key, value][after] = None
    return versions, cyclic


def _cyclic_versions(successions: Iterable[tuple[Key, Value, Value]]) -> Iterator[Finding]:
    successors: dict[tuple[Key, Value], list[tuple[Key, Value]]] = defaultdict(list)
    for key, value, after in successions:
        successors[key, value].append((key, after))
    for component in components([*successors], lambda version: successors.get(version, ())):
        if len(component) > 1:
            key = component[0][0]
            values = sorted((value for _, value in component), key=show)
            yield reason("cyclic-versions", keys=[key], values=values)


def _internal(txn: Txn) -> Iterator[Finding]:
    """Yields the first read that contradicts the transaction's own reads and writes."""
    state: dict[Key, Value] = {}
    for mop in txn.mops:
        expected = state.get(mop.key)
        if mop.f == "r" and expected is not None and mop.value != expected:
            yield reason("internal", txn.op, keys=[mop.key], values=[mop.value, expected])
            return
        state[mop.key] = mop.value


# Reads that no store can give, but that Elle lets pass


def _garbage_reads(history: Transactions) -> Iterator[Finding]:
    """Yields a warning for each read of a value that no other transaction wrote."""
    writers: dict[tuple[Key, Value], set[int]] = defaultdict(set)  # indices of the invocations
    for txn in history.events:
        for mop in txn.mops:
            if mop.f == "w":
                writers[mop.key, mop.value].add(txn.invocation.index)
    for txn in history.oks:
        for key, mop in external_mops(txn)[0].items():
            others = writers.get((key, mop.value), set()) - {txn.invocation.index}
            if mop.value is not None and not others:
                change = type_change(mop.value, writers, key)
                yield warning("garbage-read", txn.op, keys=[key], values=[mop.value], **change)


def _nil_then_value(history: Transactions) -> list[Finding]:
    """Warns of the first transaction that read nil in a key, then a value it did not write."""
    for txn in history.oks:
        state: dict[Key, Value] = {}
        for mop in txn.mops:
            was_nil = mop.key in state and state[mop.key] is None
            if mop.f == "r" and was_nil and mop.value is not None:
                return [warning("non-repeatable-read", txn.op, keys=[mop.key], values=[mop.value])]
            state[mop.key] = mop.value
    return []


def _stale_reads(history: Transactions) -> Iterator[Finding]:
    """Warns of reads of a value that was overwritten before the reading transaction began."""
    writes: dict[Key, list[Txn]] = defaultdict(list)  # in the order of their ends
    writer: dict[tuple[Key, Value], Txn] = {}
    for txn in sorted(history.oks, key=lambda txn: txn.op.index):
        for mop in external_mops(txn)[1].values():
            writes[mop.key].append(txn)
            writer[mop.key, mop.value] = txn
    # By key: the end of each write, and the write that began last among those ended by then.
    ends = {key: [txn.op.index for txn in txns] for key, txns in writes.items()}
    began_last = partial(max, key=lambda txn: txn.invocation.index)
    latest = {key: [*accumulate(txns, began_last)] for key, txns in writes.items()}
    for txn in history.oks:
        for mop in external_mops(txn)[0].values():
            source = writer.get((mop.key, mop.value))
            if source is None:
                continue
            ended_count = bisect(ends[mop.key], txn.invocation.index)
            if ended_count:
                after = latest[mop.key][ended_count - 1]
                if after.invocation.index > source.op.index:
                    values = mop.value, external_mops(after)[1][mop.key].value
                    yield warning("stale-read", txn.op, after.op, keys=[mop.key], values=values)


def _always_nil(history: Transactions) -> list[Finding]:
    """Warns if all reads of written keys found nil."""
    first_writes: dict[Key, int] = {}  # index at which the first write was acknowledged
    late_reads = 0  # reads that began after a write
    for txn in history.oks:
        reads, writes = external_mops(txn)
        if any(mop.value is not None for mop in reads.values()):
            return []
        if txn.invocation is not txn.op:
            start = txn.invocation.index
            late_reads += sum(first_writes.get(key, txn.op.index) < start for key in reads)
        for key in writes:
            first_writes.setdefault(key, txn.op.index)
    return [warning("always-nil", count=late_reads)] if late_reads else []

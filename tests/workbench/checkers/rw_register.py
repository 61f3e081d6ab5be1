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

from workbench.checkers.cycles import RW, WR, WW, Graph, components
from workbench.checkers.elle import (
    Anomaly,
    Evidence,
    Versions,
    anomaly,
    decide,
    non_cycle_anomalies,
)
from workbench.checkers.transactions import Transactions, Txn, external_mops, show, transactions
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, Pair
from workbench.model.verdict import Verdict, at, type_change_note, warning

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
    return Evidence(graph, anomalies, warnings, _garbage_reads(history), [*_stale_reads(history)])


def _versions(history: Transactions) -> tuple[Versions, list[Anomaly]]:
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
                f"{len(writers)} transactions wrote {show(value)} to key {show(key)}, so a read of "
                "it does not tell its writer"
            )
    cyclic = list(_cyclic_versions(successions))
    if not cyclic:
        for key, value, after in successions:
            versions.next[key, value][after] = None
    return versions, cyclic


def _cyclic_versions(successions: Iterable[tuple[Key, Value, Value]]) -> Iterator[Anomaly]:
    successors: dict[tuple[Key, Value], list[tuple[Key, Value]]] = defaultdict(list)
    for key, value, after in successions:
        successors[key, value].append((key, after))
    for component in components([*successors], lambda version: successors.get(version, ())):
        if len(component) > 1:
            key = component[0][0]
            values = sorted((value for _, value in component), key=show)
            words = (
                f"the values {show(values)} of key {show(key)} have no possible order: "
                "transactions read each of them and then wrote another one of them."
            )
            yield anomaly("cyclic-versions", words)


def _internal(txn: Txn) -> Iterator[Anomaly]:
    """Yields the first read that contradicts the transaction's own reads and writes."""
    state: dict[Key, Value] = {}
    for mop in txn.mops:
        expected = state.get(mop.key)
        if mop.f == "r" and expected is not None and mop.value != expected:
            words = (
                f"T1 read {show(mop.value)} in key {show(mop.key)}; but after its own earlier "
                f"reads and writes the value must be {show(expected)}."
            )
            yield anomaly("internal", words, txn)
            return
        state[mop.key] = mop.value


# Reads that no store can give, but that Elle lets pass


def _garbage_reads(history: Transactions) -> list[Finding]:
    """Warns of the reads of values that no other transaction wrote."""
    writers: dict[tuple[Key, Value], set[int]] = defaultdict(set)  # indices of the invocations
    for txn in history.events:
        for mop in txn.mops:
            if mop.f == "w":
                writers[mop.key, mop.value].add(txn.invocation.index)
    reads = 0
    bad_reads = []
    for txn in history.oks:
        for mop in external_mops(txn)[0].values():
            if mop.value is not None:
                reads += 1
                if not writers.get((mop.key, mop.value), set()) - {txn.invocation.index}:
                    bad_reads.append((txn, mop))
    if not bad_reads:
        return []
    txn, mop = bad_reads[0]
    text = (
        f"Process {txn.op.process}'s transaction {at(txn.op)} read {show(mop.value)} in key "
        f"{show(mop.key)}, but no other transaction wrote this value"
        f"{type_change_note(mop.value, writers, mop.key)} "
        f"(such reads: {len(bad_reads):,} of {reads:,})."
    )
    return [warning(text, txn.op)]


def _nil_then_value(history: Transactions) -> list[Finding]:
    """Warns of the first transaction that read nil in a key, then a value it did not write."""
    for txn in history.oks:
        state: dict[Key, Value] = {}
        for mop in txn.mops:
            was_nil = mop.key in state and state[mop.key] is None
            if mop.f == "r" and was_nil and mop.value is not None:
                text = (
                    f"Process {txn.op.process}'s transaction {at(txn.op)} read nil in key "
                    f"{show(mop.key)}, and then {show(mop.value)}, though it did not write the key."
                )
                return [warning(text, txn.op)]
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
    stale_reads = []
    for txn in history.oks:
        for mop in external_mops(txn)[0].values():
            source = writer.get((mop.key, mop.value))
            if source is None:
                continue
            ended_count = bisect(ends[mop.key], txn.invocation.index)
            if ended_count:
                after = latest[mop.key][ended_count - 1]
                if after.invocation.index > source.op.index:
                    stale_reads.append((txn, mop, after))
    for txn, mop, after in stale_reads[:1]:
        yield warning(
            f"Process {txn.op.process}'s transaction {at(txn.invocation)} read {show(mop.value)} "
            f"in key {show(mop.key)}, but process {after.op.process} had replaced this value by "
            f"{show(external_mops(after)[1][mop.key].value)} {at(after.op)} "
            f"(such reads: {len(stale_reads):,}).",
            txn.op,
            after.op,
        )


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
    if not late_reads:
        return []
    text = "No read of a written key ever returned a value: all reads that began after an "
    return [warning(f"{text}acknowledged write of their key found nil ({late_reads:,}).")]

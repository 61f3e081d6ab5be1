"""Checks transactions that read and write registers (elle.rw-register).

    [[:w 1 5] [:r 2 nil]]    write 5 to key 1, then read key 2
    [[:w 1 5] [:r 2 7]]      its completion

A read reveals only the latest write, so the version order is only partly known:

- Nil is the first version of every key.
- Writes follow reads (Elle's `:wfr-keys?`): if a transaction reads a version and then writes the
  key, its write comes after that version.

Only the *external* reads and writes of committed transactions create dependencies. A read is
external if it is the transaction's first access to the key. A write is external if it is the
transaction's last write to the key. The values written to a key must be unique.

Besides cycles (see `graph`) and the anomalies in `transactions`, this checker finds:

| type            | meaning                                                       |
|-----------------|---------------------------------------------------------------|
| internal        | a read contradicts the transaction's earlier reads and writes |
| cyclic-versions | the versions of a key have no consistent order                |
"""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate

from workbench.checkers.elle.checker import Inference, check_transactions
from workbench.checkers.elle.graph import RW, WR, WW, components
from workbench.checkers.elle.transactions import (
    Key,
    MicroOp,
    Txn,
    TxnHistory,
    Value,
    Versions,
    common_anomalies,
)
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, show
from workbench.model.verdict import Verdict, reason, type_change, warning

Update = tuple[Key, Value, Value]  # (key, value read, value then written by the same transaction)


def check(ops: Sequence[Op], models: Sequence[str]) -> Verdict:
    """Checks a txn-rw-register history against the given consistency models.

    As in Maelstrom, a history in which no transaction depends on another is invalid
    (maelstrom.workload.txn-rw-register/checker).
    """
    return check_transactions(ops, _infer, models, empty_graph_is_invalid=True)


def _infer(ops: Sequence[Op]) -> Inference:
    history = TxnHistory(ops, "w")
    _verify_key_types(history)

    versions = _versions(history)
    updates = list(_updates(history))
    cyclic = list(_cyclic_versions(updates))
    # Order versions by assuming that writes follow reads. If that gives a cycle for any key, Elle
    # drops the assumption for all keys, and so do we.
    if not cyclic:
        for update in updates:
            versions.order(*update)

    internal = (finding for txn in history.oks for finding in _internal(txn))
    return Inference(
        versions.graph(history, precedence=(WR, WW, RW), wr_loops=True),
        anomalies=[*common_anomalies(history), *internal, *cyclic],
        warnings=[*_always_nil(history), *_non_repeatable_read(history)],
        garbage_reads=list(_garbage_reads(history)),
        stale_reads=list(_stale_reads(history)),
    )


def _verify_key_types(history: TxnHistory) -> None:
    """Raises HistoryError unless all keys have the same type."""
    key_by_type = {type(mop.key): mop.key for txn in history.events for mop in txn.mops}
    if len(key_by_type) > 1:
        examples = " and ".join(map(show, key_by_type.values()))
        raise HistoryError(f"keys must all have the same type, but the history has {examples}")


def _external_reads(txn: Txn) -> dict[Key, Value]:
    """Returns the values that a transaction read before writing the key (jepsen.txn/ext-reads)."""
    if not txn.is_ok:
        return {}
    first: dict[Key, MicroOp] = {}
    for mop in txn.mops:
        first.setdefault(mop.key, mop)
    return {key: mop.value for key, mop in first.items() if mop.is_read}


def _external_writes(txn: Txn) -> dict[Key, Value]:
    """Returns the last value that a transaction wrote to each key (jepsen.txn/ext-writes)."""
    return {mop.key: mop.value for mop in txn.writes}


def _versions(history: TxnHistory) -> Versions:
    """Records each version's writers and readers, and orders every version after the initial nil.

    Raises HistoryError if a value that was read has several writers.
    """
    versions = Versions()
    for txn in history.possible:
        for key, value in (*_external_writes(txn).items(), *_external_reads(txn).items()):
            if value is not None:
                versions.order(key, None, value)

    for txn in history.oks:
        for version in _external_writes(txn).items():
            versions.writers[version].append(txn)
        for version in _external_reads(txn).items():
            versions.readers[version].append(txn)

    for (key, value), writers in versions.writers.items():
        if len(writers) > 1 and (key, value) in versions.readers:
            raise HistoryError(
                f"{len(writers)} transactions wrote {show(value)} to key {show(key)}, so reads of "
                "that value are ambiguous"
            )
    return versions


def _updates(history: TxnHistory) -> Iterator[Update]:
    for txn in history.oks:
        writes = _external_writes(txn)
        for key, value in _external_reads(txn).items():
            if value is not None and writes.get(key) is not None:
                yield key, value, writes[key]


def _cyclic_versions(updates: Iterable[Update]) -> Iterator[Finding]:
    successors: dict[tuple[Key, Value], list[tuple[Key, Value]]] = defaultdict(list)
    for key, before, after in updates:
        successors[key, before].append((key, after))
    for component in components(successors, lambda version: successors.get(version, ())):
        if len(component) > 1:
            key, _ = component[0]
            values = sorted((value for _, value in component), key=show)
            yield reason("cyclic-versions", keys=[key], values=values)


def _internal(txn: Txn) -> Iterator[Finding]:
    """Yields the first read that contradicts the transaction's earlier reads and writes."""
    state: dict[Key, Value] = {}
    for mop in txn.mops:
        expected = state.get(mop.key)
        if mop.is_read and expected is not None and mop.value != expected:
            yield reason("internal", txn.op, keys=[mop.key], values=[mop.value, expected])
            return
        state[mop.key] = mop.value


# Anomalies that Elle misses


def _garbage_reads(history: TxnHistory) -> Iterator[Finding]:
    """Yields a warning for each external read of a value that no other transaction wrote."""
    # The invocation indices of the transactions that wrote each value.
    writers: dict[tuple[Key, Value], set[int]] = defaultdict(set)
    for txn in history.events:
        for mop in txn.writes:
            writers[mop.key, mop.value].add(txn.invocation.index)

    for txn in history.oks:
        for key, value in _external_reads(txn).items():
            other_writers = writers.get((key, value), set()) - {txn.invocation.index}
            if value is not None and not other_writers:
                change = type_change(value, writers, key)
                yield warning("garbage-read", txn.op, keys=[key], values=[value], **change)


def _non_repeatable_read(history: TxnHistory) -> Iterator[Finding]:
    """Yields a warning for the first transaction that read nil and then a value from one key."""
    for txn in history.oks:
        state: dict[Key, Value] = {}
        for mop in txn.mops:
            was_nil = mop.key in state and state[mop.key] is None
            if mop.is_read and was_nil and mop.value is not None:
                yield warning("non-repeatable-read", txn.op, keys=[mop.key], values=[mop.value])
                return
            state[mop.key] = mop.value


def _stale_reads(history: TxnHistory) -> Iterator[Finding]:
    """Yields a warning for each read of a value that was overwritten before the reader began."""
    writers: dict[Key, list[Txn]] = defaultdict(list)  # in completion order
    sources: dict[tuple[Key, Value], Txn] = {}
    for txn in history.oks:
        for key, value in _external_writes(txn).items():
            writers[key].append(txn)
            sources[key, value] = txn

    # newest[key][i] is the most recently invoked of the first i + 1 writers of `key` to complete.
    invoked_later = partial(max, key=lambda txn: txn.invocation.index)
    newest = {key: list(accumulate(txns, invoked_later)) for key, txns in writers.items()}

    for txn in history.oks:
        for key, value in _external_reads(txn).items():
            source = sources.get((key, value))
            start = txn.invocation.index
            completed_count = bisect(writers[key], start, key=lambda writer: writer.op.index)
            if source is None or completed_count == 0:
                continue
            overwriter = newest[key][completed_count - 1]
            if overwriter.invocation.index > source.op.index:
                values = value, _external_writes(overwriter)[key]
                yield warning("stale-read", txn.op, overwriter.op, keys=[key], values=values)


def _always_nil(history: TxnHistory) -> Iterator[Finding]:
    """Yields a warning if every read returned nil, even after a write had been acknowledged."""
    first_writes: dict[Key, int] = {}  # the index at which each key's first write completed
    reads_after_write = 0
    for txn in history.oks:
        reads = _external_reads(txn)
        if any(value is not None for value in reads.values()):
            return

        has_invocation = txn.invocation is not txn.op
        if has_invocation:
            for key in reads:
                if key in first_writes and first_writes[key] < txn.invocation.index:
                    reads_after_write += 1
        for key in _external_writes(txn):
            first_writes.setdefault(key, txn.op.index)

    if reads_after_write:
        yield warning("always-nil", count=reads_after_write)

"""Checks transactions that append to lists and read them (elle.list-append).

    [[:append 1 5] [:r 2 nil]]      append 5 to key 1, then read key 2
    [[:append 1 5] [:r 2 [7 8]]]    its completion

A read reveals all earlier appends in order, so the longest read of a key gives its version order.
Each version is identified by its last element. Appends that no read observed are ordered after all
observed appends.

Besides cycles (see `graph`) and the anomalies in `transactions`, this checker finds:

| type               | meaning                                                        |
|--------------------|----------------------------------------------------------------|
| internal           | a read contradicts the transaction's earlier reads and appends |
| future-read        | a transaction read an element before appending it              |
| duplicate-elements | a read returned an element twice                               |
| incompatible-order | of two reads of a key, neither is a prefix of the other        |
| dirty-update       | a committed append follows an append of a failed transaction   |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from workbench.checkers import clojure
from workbench.checkers.elle.checker import Inference, check_transactions
from workbench.checkers.elle.graph import RW, WR, WW
from workbench.checkers.elle.transactions import (
    Key,
    Txn,
    TxnHistory,
    Value,
    Versions,
    common_anomalies,
    writer_index,
)
from workbench.model.edn import Symbol
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, show
from workbench.model.verdict import Verdict, reason, type_change

Elements = tuple[Value, ...]
VersionOrders = dict[Key, list[Value]]


def check(ops: Sequence[Op], models: Sequence[str]) -> Verdict:
    """Checks a txn-list-append history against the given consistency models."""
    return check_transactions(ops, _infer, models)


def _infer(ops: Sequence[Op]) -> Inference | Finding:
    history = TxnHistory(ops, "append")
    _verify_unique_appends(history)
    reads = _distinct_reads(history)
    # A key's version order is its longest read, without repeated elements.
    orders = {key: list(dict.fromkeys(lists[-1])) for key, lists in reads.items()}
    if garbage := _garbage_read(history, orders):
        return garbage

    anomalies = common_anomalies(history)
    for txn in history.oks:
        anomalies += _internal(txn)
        anomalies += _future_read(txn)
    anomalies += _duplicate_elements(history)
    anomalies += _incompatible_orders(reads)
    anomalies += _dirty_updates(history, orders)

    graph = _versions(history, orders).graph(history, precedence=(WW, WR, RW))
    return Inference(graph, anomalies)


def _verify_unique_appends(history: TxnHistory) -> None:
    """Raises HistoryError if clients tried to append the same element to a key twice."""
    appended: set[tuple[Key, Value]] = set()
    for txn in history.events:
        if txn.invocation is not txn.op:
            continue
        for mop in txn.writes:
            if (mop.key, mop.value) in appended:
                raise HistoryError(
                    f"{show(mop.value)} is appended to key {show(mop.key)} a second time at index "
                    f"{txn.op.index}, but appended values must be unique"
                )
            appended.add((mop.key, mop.value))


def _distinct_reads(history: TxnHistory) -> dict[Key, list[Elements]]:
    """Returns each key's distinct reads, shortest first (elle.list-append/sorted-values).

    If a key has exactly one append and no reads, its version order is obvious, so the key is
    treated as if a read had returned the appended element.
    """
    appends: dict[Key, list[Value]] = defaultdict(list)
    distinct: dict[Key, dict[Elements, None]] = defaultdict(dict)
    for txn in history.possible:
        for mop in txn.mops:
            if not mop.is_read:
                appends[mop.key].append(mop.value)
            elif mop.value:
                distinct[mop.key][mop.value] = None

    reads = {key: [tuple(elements)] for key, elements in appends.items() if len(elements) == 1}
    for key, lists in distinct.items():
        # Two different reads of the same length contradict each other. To pick the same read as
        # Elle, break the tie by hash order.
        has_ties = len(set(map(len, lists))) < len(lists)
        in_tie_order = clojure.in_bifurcan_order(lists) if has_ties else list(lists)
        reads[key] = sorted(in_tie_order, key=len)
    return reads


def _garbage_read(history: TxnHistory, orders: VersionOrders) -> Finding | None:
    """Finds an element in a version order that no transaction appended.

    Such a history cannot be checked, because the order of the other appends is uncertain. Elle
    itself crashes on it with a failed assertion (elle.list-append/dirty-update-cases).
    """
    appended = writer_index(history.events)
    for key, order in orders.items():
        for element in order:
            if (key, element) not in appended:
                change = type_change(element, appended, key)
                return reason("garbage-read", keys=[key], values=[element], case="list", **change)
    return None


def _versions(history: TxnHistory, orders: VersionOrders) -> Versions:
    versions = Versions()
    for key, order in orders.items():
        for before, after in pairwise([None, *order]):
            versions.order(key, before, after)

    observed = {(key, element) for key, order in orders.items() for element in order}
    for txn in history.possible:
        for mop in txn.mops:
            if not mop.is_read:
                versions.writers[mop.key, mop.value].append(txn)
                if (mop.key, mop.value) not in observed:
                    last_observed = orders[mop.key][-1] if mop.key in orders else None
                    versions.order(mop.key, last_observed, mop.value)
                    versions.unread.add((mop.key, mop.value))
            elif mop.value or txn.is_ok:
                last_element = mop.value[-1] if mop.value else None
                versions.readers[mop.key, last_element].append(txn)
    return versions


# Anomalies within a transaction


def _internal(txn: Txn) -> Iterator[Finding]:
    """Yields the first read that contradicts the transaction's earlier reads and appends.

    Once the transaction has read a key, it knows the whole list. Before that, it knows only the
    suffix that it appended. As in Elle, a read of nil does not constrain the next read unless an
    append comes between them.
    """
    known: dict[Key, Elements | None] = {}
    keys_read: set[Key] = set()
    for mop in txn.mops:
        expected = known.get(mop.key)
        if not mop.is_read:
            known[mop.key] = (*(expected or ()), mop.value)
            continue

        if expected is not None:
            if mop.key in keys_read:
                observed = mop.value
                pattern = [*expected]
            else:
                elements = mop.value or ()
                observed = elements[-len(expected) :]
                pattern = [Symbol("..."), *expected]
            if observed != expected:
                yield reason("internal", txn.op, keys=[mop.key], values=[mop.value, pattern])
                return
        known[mop.key] = mop.value
        keys_read.add(mop.key)


def _future_read(txn: Txn) -> Iterator[Finding]:
    """Yields the first element that the transaction read before appending it."""
    elements_read: set[tuple[Key, Value]] = set()
    for mop in txn.mops:
        if mop.is_read:
            elements_read.update((mop.key, element) for element in mop.value or ())
        elif (mop.key, mop.value) in elements_read:
            yield reason("future-read", txn.op, keys=[mop.key], values=[mop.value])
            return


# Anomalies within a key


def _duplicate_elements(history: TxnHistory) -> Iterator[Finding]:
    for txn, mop in history.ok_reads():
        if mop.value and len(set(mop.value)) < len(mop.value):
            yield reason("duplicate-elements", txn.op, keys=[mop.key], values=[mop.value])


def _incompatible_orders(reads: dict[Key, list[Elements]]) -> Iterator[Finding]:
    """Yields the first incompatible pair of reads for each key."""
    for key, lists in reads.items():
        for shorter, longer in pairwise(lists):
            if longer[: len(shorter)] != shorter:
                yield reason("incompatible-order", keys=[key], values=[shorter, longer])
                break


def _dirty_updates(history: TxnHistory, orders: VersionOrders) -> Iterator[Finding]:
    """Yields a finding for each committed append that follows a failed append in a list.

    Appends with an unknown outcome may lie between the two.
    """
    writers = writer_index([*history.possible, *history.failed])
    for key, order in orders.items():
        aborted: list[Value] = []  # failed appends since the last committed one
        for element in order:
            writer = writers.get((key, element))
            if writer and writer.op.type == "fail":
                aborted.append(element)
            elif writer and writer.is_ok and aborted:
                ops = writers[key, aborted[0]].op, writer.op
                yield reason("dirty-update", *ops, keys=[key], values=[aborted[0], element])
                aborted.clear()

"""Checks histories of transactions that append to lists and read them: Elle's list-append.

    [[:append 1 5] [:r 2 nil]]      appends 5 to the list of key 1, and reads that of key 2
    [[:append 1 5] [:r 2 [7 8]]]    the same, completed: the read shows 7, then 8

A read shows all appends to its key, in their order. The longest read of a key thus is the order of
its versions, and each append has a predecessor: the element before it in that order. An append that
no read shows comes after all elements of the order.

| edge T1 to T2 | when                                                                      |
|---------------|---------------------------------------------------------------------------|
| ww            | T1 appended the predecessor of an element that T2 appended                |
| wr            | T1 appended the last element of a read in T2                              |
| rw            | T1 read the list up to the predecessor of an element that T2 appended     |

Anomalies that show without a cycle, besides those in elle.py:

| type               | meaning                                                              |
|--------------------|----------------------------------------------------------------------|
| internal           | a read contradicts the transaction's own reads and appends           |
| future-read        | a transaction reads an element before it appends this element        |
| duplicate-elements | a read shows an element twice                                        |
| incompatible-order | two reads of a key: neither is the beginning of the other            |
| dirty-update       | a committed append follows one of a failed transaction               |
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

from workbench.checkers.clojure import in_hash_set_order
from workbench.checkers.elle import (
    Evidence,
    Versions,
    decide,
    non_cycle_anomalies,
)
from workbench.checkers.elle.graph import RW, WR, WW, Graph
from workbench.checkers.elle.transactions import Transactions, Txn, show, transactions
from workbench.model.edn import Symbol
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, Pair
from workbench.model.verdict import Verdict, reason, type_change

Key = Any
Element = Any
List = tuple[Element, ...]


def check(ops: Sequence[Op], models: Sequence[str] = ("strict-serializable",)) -> Verdict:
    return decide(ops, analyse, models)


def analyse(ops: Sequence[Op]) -> Evidence | Finding:
    """Builds the dependency graph, and finds the anomalies that need no cycle."""
    history = transactions(ops, ("r", "append"))
    _verify_unique_appends(history)
    reads = _distinct_reads(history)
    orders = {key: list(dict.fromkeys(lists[-1])) for key, lists in reads.items()}
    if garbage := _garbage_read(history, orders):
        return garbage
    graph = Graph((Pair(txn.op, txn.invocation) for txn in history.possible), (WW, WR, RW))
    _versions(history, orders).link(graph)
    anomalies = [
        *non_cycle_anomalies(history, "append"),
        *(case for txn in history.oks for case in (*_internal(txn), *_future_read(txn))),
        *_duplicates(history),
        *_incompatible_orders(reads),
        *_dirty_updates(history, orders),
    ]
    return Evidence(graph, anomalies)


def _verify_unique_appends(history: Transactions) -> None:
    """Raises HistoryError if an element is appended twice."""
    appended: set[tuple[Key, Element]] = set()
    for txn in history.events:
        for mop in txn.mops:
            if mop.f == "append" and txn.invocation is txn.op:
                if (mop.key, mop.value) in appended:
                    raise HistoryError(
                        f"{show(mop.value)} is appended to key {show(mop.key)} more than once, "
                        f"most recently at index {txn.op.index}, but appended values must be unique"
                    )
                appended.add((mop.key, mop.value))


def _distinct_reads(history: Transactions) -> dict[Key, list[List]]:
    """Returns the distinct reads of each key, the shortest first.

    Without a read, a single append is the whole list.
    """
    appends: dict[Key, list[Element]] = {}
    distinct: dict[Key, dict[List, None]] = {}
    for txn in history.possible:
        for mop in txn.mops:
            if mop.f == "append":
                appends.setdefault(mop.key, []).append(mop.value)
            elif mop.value:
                distinct.setdefault(mop.key, {})[mop.value] = None
    reads = {key: [tuple(elements)] for key, elements in appends.items() if len(elements) == 1}
    for key, lists in distinct.items():
        reads[key] = sorted(lists, key=len)
        if any(len(a) == len(b) for a, b in pairwise(reads[key])):
            # These reads contradict each other. Which one counts as the longest is arbitrary.
            reads[key] = sorted(in_hash_set_order(lists), key=len)
    return reads


def _garbage_read(history: Transactions, orders: dict[Key, list[Element]]) -> Finding | None:
    """Finds an element in a key's version order that no transaction appended.

    Such a history cannot be checked, because the order of the other appends is uncertain. Elle
    asserts the same (elle.list-append/dirty-update-cases).
    """
    appended = history.writers(history.events, "append")
    for key, order in orders.items():
        for element in order:
            if (key, element) not in appended:
                change = type_change(element, appended, key)
                return reason("garbage-read", keys=[key], values=[element], case="list", **change)
    return None


def _versions(history: Transactions, orders: dict[Key, list[Element]]) -> Versions:
    """Names each version of a list by its last element."""
    versions = Versions()
    for key, order in orders.items():
        for before, after in pairwise([None, *order]):
            versions.next[key, before][after] = None
    ordered_elements = {(key, element) for key, order in orders.items() for element in order}
    for txn in history.possible:
        for mop in txn.mops:
            if mop.f == "append":
                versions.writers[mop.key, mop.value].append(txn)
                if (mop.key, mop.value) not in ordered_elements:
                    last = orders.get(mop.key, [None])[-1]
                    versions.next[mop.key, last][mop.value] = None
                    versions.unread.add((mop.key, mop.value))
            elif mop.value or txn.ok:
                last = mop.value[-1] if mop.value else None
                versions.readers[mop.key, last].append(txn)
    return versions


# Anomalies of a transaction


def _internal(txn: Txn) -> Iterator[Finding]:
    """Yields the first read that contradicts the transaction's own reads and appends."""
    # For each key: is the whole list known, or only its end? And the list, or None for nil.
    state: dict[Key, tuple[bool, List | None]] = {}
    for mop in txn.mops:
        whole, value = state.get(mop.key, (False, None))
        if mop.f == "append":
            whole = whole or (mop.key in state and value is None)
            state[mop.key] = whole, (*(value or ()), mop.value)
            continue
        read = mop.value or ()
        tail = read[max(0, len(read) - len(value or ())) :]
        observed = mop.value if whole else tail
        if value is not None and observed != value:
            expected = list(value) if whole else [Symbol("..."), *value]
            yield reason("internal", txn.op, keys=[mop.key], values=[mop.value, expected])
            return
        state[mop.key] = True, mop.value


def _future_read(txn: Txn) -> Iterator[Finding]:
    """Yields the first read of an element that the transaction appends later."""
    elements_read: set[tuple[Key, Element]] = set()
    for mop in txn.mops:
        if mop.f == "r":
            elements_read.update((mop.key, element) for element in mop.value or ())
        elif (mop.key, mop.value) in elements_read:
            yield reason("future-read", txn.op, keys=[mop.key], values=[mop.value])
            return


# Anomalies of a key


def _duplicates(history: Transactions) -> Iterator[Finding]:
    for txn, mop in history.reads:
        if len({*(mop.value or ())}) < len(mop.value or ()):
            yield reason("duplicate-elements", txn.op, keys=[mop.key], values=[mop.value])


def _incompatible_orders(reads: dict[Key, list[List]]) -> Iterator[Finding]:
    """Yields a pair of reads for each key whose reads are not versions of one list."""
    for key, lists in reads.items():
        for shorter, longer in pairwise(lists):
            if longer[: len(shorter)] != shorter:
                yield reason("incompatible-order", keys=[key], values=[shorter, longer])
                break


def _dirty_updates(history: Transactions, orders: dict[Key, list[Element]]) -> Iterator[Finding]:
    """Yields each committed append that follows one of a failed transaction.

    Transactions of unknown outcome between the two are skipped.
    """
    if not history.failed:
        return
    writers = history.writers([*history.possible, *history.failed], "append")
    for key, order in orders.items():
        failed: Txn | None = None
        since: list[Element] = []
        for element in order:
            writer = writers.get((key, element))
            if writer is None:
                continue
            since.append(element)
            if writer.op.type == "fail" and failed is None:
                failed, since = writer, [element]
            elif writer.ok:
                if failed:
                    values = since[0], element
                    yield reason("dirty-update", failed.op, writer.op, keys=[key], values=values)
                failed, since = None, []

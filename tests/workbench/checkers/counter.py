"""Checks the reads of a counter, for g-counter and pn-counter.

A counter is eventually consistent, so the ok reads marked `:final? true` decide. Each must be the
sum of all acknowledged adds, plus any subset of the adds with an unknown outcome (`:info`). Failed
adds and adds without a completion count for nothing.

Any other read may be stale, but has bounds: the sum of the positive adds that began before the read
ended, and the sum of the negative ones. Maelstrom ignores these reads, so a read out of bounds is
only a warning. A history without final reads is valid in Maelstrom. Here such a history is invalid
if a read is out of bounds, and otherwise unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, clients, paired, show, to_map
from workbench.model.verdict import Verdict, reason

MAX_RANGES = 100_000  # each add with an unknown outcome can double the acceptable ranges
Range = tuple[int, int]  # the least and the greatest of consecutive acceptable values


def check(ops: Sequence[Op]) -> Verdict:
    """Checks a history of g-counter or pn-counter."""
    definite = sum(_delta(op) for op in ops if (op.f, op.type) == ("add", "ok"))
    possible = [_delta(op) for op in ops if (op.f, op.type) == ("add", "info")]
    reads = [op for op in ops if op.extra("final?") and op.type == "ok"]
    values = [op.value for op in reads]
    acceptable = _acceptable_ranges(definite, possible)
    if acceptable is None:
        entries = {"errors": None, "final-reads": values, "acceptable": None}
        finding = reason("inconclusive", case="too-many-sums", adds=len(possible), limit=MAX_RANGES)
        return Verdict.of(None, entries, [finding])
    errors = [
        op
        for op in reads
        if not any(_lies_between(low, op.value, high) for low, high in acceptable)
    ]
    entries = {
        "errors": [to_map(op) for op in errors] or None,
        "final-reads": values,
        "acceptable": [list(bounds) for bounds in acceptable],
    }
    findings = [
        reason("wrong-final-count", op, values=[op.value, definite], has_unknown=bool(possible))
        for op in errors
    ]
    impossible = [*_impossible_reads(ops)]
    if reads:
        findings += [replace(finding, severity="warning") for finding in impossible]
        return Verdict.of(not errors, entries, findings)
    findings = impossible or [reason("inconclusive", case="no-final-read")]
    return Verdict.of(False if impossible else None, entries, findings)


def _impossible_reads(ops: Sequence[Op]) -> Iterator[Finding]:
    """Yields the reads that are outside the bounds of the adds invoked before they completed."""
    events = clients(ops)
    failed = {invocation.index for op, invocation in paired(events) if op.type == "fail"}
    least = most = 0
    for op in events:
        if op.f == "add" and op.type == "invoke" and op.index not in failed:
            least, most = least + min(_delta(op), 0), most + max(_delta(op), 0)
        if (op.f, op.type) == ("read", "ok") and not _lies_between(least, op.value, most):
            yield reason("impossible-count", op, values=[op.value, least, most])


def _lies_between(least: int, value: Any, most: int) -> bool:
    return type(value) is int and least <= value <= most


def _delta(op: Op) -> int:
    if type(op.value) is not int:
        raise HistoryError(f"the add at index {op.index} must add an integer, not {show(op.value)}")
    return op.value


def _acceptable_ranges(definite: int, possible: list[int]) -> list[Range] | None:
    """Returns the acceptable values as maximal ranges, in order; None if there are too many."""
    ranges = [(definite, definite)]
    for delta in possible:
        merged: list[Range] = []
        for low, high in sorted([*ranges, *((low + delta, high + delta) for low, high in ranges)]):
            if merged and low <= merged[-1][1] + 1:
                merged[-1] = merged[-1][0], max(merged[-1][1], high)
            else:
                merged.append((low, high))
        ranges = merged
        if len(ranges) > MAX_RANGES:
            return None
    return ranges

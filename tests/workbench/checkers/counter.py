"""Checks the reads of a g-counter or pn-counter (maelstrom.workload.pn-counter/checker).

Counters are eventually consistent, so the verdict depends on the ok reads marked `:final? true`.
Each must equal the sum of all acknowledged adds, plus any subset of the adds with an unknown
outcome (`:info`). Failed adds and adds that never completed do not count.

A read that is not final may be stale, but it still has bounds. Consider the adds invoked before the
read completed: the sum of the negative deltas is the lower bound, and the sum of the positive
deltas is the upper bound. Maelstrom ignores non-final reads, so an out-of-bounds read is only a
warning. Maelstrom also accepts any history without final reads. Here, such a history is invalid if
a read is out of bounds, and unknown otherwise.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from workbench.model.finding import Finding
from workbench.model.history import (
    HistoryError,
    Op,
    client_events,
    completed_operations,
    show,
    to_map,
)
from workbench.model.verdict import Verdict, reason

# The checker gives up if the acceptable final values form more ranges than this. A limit is needed
# because each add with an unknown outcome can double the number of ranges.
MAX_RANGES = 100_000
Range = tuple[int, int]  # inclusive


def check(ops: Sequence[Op]) -> Verdict:
    """Checks a counter history. Raises HistoryError if a delta is not an integer."""
    definite_sum = sum(_deltas(ops, "ok"))
    possible = _deltas(ops, "info")
    final_reads = [op for op in ops if op.extra("final?") and op.type == "ok"]
    values = [op.value for op in final_reads]

    acceptable = _acceptable_ranges(definite_sum, possible)
    if acceptable is None:
        entries = {"errors": None, "final-reads": values, "acceptable": None}
        finding = reason("inconclusive", case="too-many-sums", adds=len(possible), limit=MAX_RANGES)
        return Verdict.of(None, entries, [finding])

    errors = [op for op in final_reads if not _is_within(op.value, acceptable)]
    entries = {
        "errors": [to_map(op) for op in errors] or None,
        "final-reads": values,
        "acceptable": [list(bounds) for bounds in acceptable],
    }
    out_of_bounds = list(_out_of_bounds_reads(ops))
    if not final_reads:
        if out_of_bounds:
            return Verdict.of(False, entries, out_of_bounds)
        return Verdict.of(None, entries, [reason("inconclusive", case="no-final-read")])

    findings = [
        reason("wrong-final-count", op, values=[op.value, definite_sum], has_unknown=bool(possible))
        for op in errors
    ]
    findings += [replace(finding, severity="warning") for finding in out_of_bounds]
    return Verdict.of(not errors, entries, findings)


def _acceptable_ranges(definite_sum: int, possible: list[int]) -> list[Range] | None:
    """Returns the acceptable final values as sorted, maximal ranges; None if there are too many."""
    ranges = [(definite_sum, definite_sum)]
    for delta in possible:
        shifted = [(low + delta, high + delta) for low, high in ranges]
        ranges = _merge_ranges(ranges + shifted)
        if len(ranges) > MAX_RANGES:
            return None
    return ranges


def _merge_ranges(ranges: list[Range]) -> list[Range]:
    """Sorts ranges, and joins those that overlap or are adjacent."""
    merged: list[Range] = []
    for low, high in sorted(ranges):
        if merged and low <= merged[-1][1] + 1:
            previous_low, previous_high = merged[-1]
            merged[-1] = previous_low, max(previous_high, high)
        else:
            merged.append((low, high))
    return merged


def _out_of_bounds_reads(ops: Sequence[Op]) -> Iterator[Finding]:
    events = client_events(ops)
    failed = {op.invocation.index for op in completed_operations(events) if op.type == "fail"}
    low = high = 0
    for op in events:
        if (op.f, op.type) == ("add", "invoke") and op.index not in failed:
            delta = _delta(op)
            low += min(delta, 0)
            high += max(delta, 0)
        elif (op.f, op.type) == ("read", "ok") and not _is_within(op.value, [(low, high)]):
            yield reason("impossible-count", op, values=[op.value, low, high])


def _is_within(value: Any, ranges: Sequence[Range]) -> bool:
    return type(value) is int and any(low <= value <= high for low, high in ranges)


def _deltas(ops: Sequence[Op], outcome: str) -> list[int]:
    """Returns the deltas of the adds that completed with this outcome."""
    return [_delta(op) for op in ops if (op.f, op.type) == ("add", outcome)]


def _delta(op: Op) -> int:
    if type(op.value) is not int:
        raise HistoryError(f"the add at index {op.index} must add an integer, not {show(op.value)}")
    return op.value

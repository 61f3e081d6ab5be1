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
from itertools import starmap
from typing import Any

from workbench.model.history import HistoryError, Op, clients, paired, show, to_map
from workbench.model.verdict import Verdict, at, missing, reason, warning

MAX_RANGES = 100_000  # each add with an unknown outcome can double the acceptable ranges
Range = tuple[int, int]  # the least and the greatest of consecutive acceptable values


def check(ops: Sequence[Op]) -> Verdict:
    """Judges a history of g-counter or pn-counter."""
    definite = sum(_delta(op) for op in ops if (op.f, op.type) == ("add", "ok"))
    possible = [_delta(op) for op in ops if (op.f, op.type) == ("add", "info")]
    reads = [op for op in ops if op.extra("final?") and op.type == "ok"]
    values = [op.value for op in reads]
    acceptable = _acceptable_ranges(definite, possible)
    if acceptable is None:
        text = (
            f"The {len(possible)} adds with an unknown outcome allow more than {MAX_RANGES:,} "
            "separate values, too many to list."
        )
        entries = {"errors": None, "final-reads": values, "acceptable": None}
        return Verdict.of(None, entries, [reason(text)])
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
    sums = f"The acknowledged adds sum to {definite}"
    if possible:
        sums += f", and adds with an unknown outcome may count too ({len(possible)})"
    findings = [
        missing(f"Process {op.process}'s final read {at(op)} found {show(op.value)}. {sums}.", op)
        for op in errors
    ]
    impossible = [*_impossible_reads(ops)]
    if reads:
        return Verdict.of(not errors, entries, [*findings, *starmap(warning, impossible)])
    findings = [*starmap(reason, impossible)] or [
        reason("No final read succeeded, so the sum of the adds was not judged.")
    ]
    return Verdict.of(False if impossible else None, entries, findings)


def _impossible_reads(ops: Sequence[Op]) -> Iterator[tuple[str, Op]]:
    """Yields a sentence for each read that no subset of the adds begun before its end explains."""
    events = clients(ops)
    failed = {invocation.index for op, invocation in paired(events) if op.type == "fail"}
    least = most = 0
    for op in events:
        if op.f == "add" and op.type == "invoke" and op.index not in failed:
            least, most = least + min(_delta(op), 0), most + max(_delta(op), 0)
        if op.f != "read" or op.type != "ok" or _lies_between(least, op.value, most):
            continue
        sums = f"between {least} and {most}" if least else f"at most {most}"
        yield (
            f"Process {op.process}'s read {at(op)} found {show(op.value)}, but all adds that had "
            f"begun by then make {sums}.",
            op,
        )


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

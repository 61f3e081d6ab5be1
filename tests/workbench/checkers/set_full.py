"""Checks that added elements become visible and stay visible (jepsen.checker/set-full).

Three events decide the outcome of each element. Only ok reads count, and only those that completed
after the element's add was invoked.

- known: the first completion that proves the element exists: its add, or a read that returned it.
- last present: the most recently invoked read that returned the element.
- last absent: the most recently invoked read that did not return the element.

| outcome    | condition                                                 |
|------------|-----------------------------------------------------------|
| stable     | "last present" exists, and is later than "last absent"    |
| lost       | "last absent" is later than "last present" and "known"    |
| never-read | neither                                                   |

The latency of a stable element is the time from its "known" event to its "last absent" read. The
element counts as stale if that is at least 1 ms. A history is invalid if an element is lost.
Otherwise it is valid if some element is stable, and unknown if none is.

Jepsen misses three anomalies, which are warnings here: an element that appears twice in one read,
an element that was never added, and an element that is missing from only some of the final reads.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from workbench.checkers import clojure
from workbench.clock import MILLISECOND
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import (
    HistoryError,
    Op,
    Operation,
    by_key,
    client_events,
    completed_operations,
    show,
    to_map,
)
from workbench.model.verdict import Results, Verdict, combine_validity, reason, type_change, warning

ADD_OPERATIONS = ("add", "broadcast")
QUANTILES = (0, 0.5, 0.95, 0.99, 1)
MAX_WORST_STALE = 8


@dataclass(slots=True)
class Element:
    """An added element, and the events that decide its outcome."""

    value: Any
    add: Op  # the invocation
    known: Op | None = None
    last_present: Operation | None = None
    last_absent: Operation | None = None

    @property
    def outcome(self) -> str:
        """One of "stable", "lost" and "never-read"."""
        present = self.last_present.invocation.index if self.last_present else -1
        absent = self.last_absent.invocation.index if self.last_absent else -1
        if present > absent:
            return "stable"
        if self.known and absent > self.known.index:
            return "lost"
        return "never-read"

    @property
    def latency(self) -> int:
        """Milliseconds from when the element was known until it became stable or lost."""
        last = self.last_absent if self.outcome == "stable" else self.last_present
        if last is None or self.known is None:
            return 0
        return max(0, last.start + 1 - self.known.time) // MILLISECOND


def check(ops: Sequence[Op]) -> Verdict:
    """Checks a broadcast or g-set history. Raises HistoryError if a read is not a collection.

    The history may have one set per key (jepsen.independent). Reads are then invoked with
    `[key nil]`, and adds with `[key element]`.
    """
    read_arguments = (op.value for op in ops if (op.type, op.f) == ("invoke", "read"))
    has_keys = any(isinstance(value, list) and value[1:] == [None] for value in read_arguments)
    if not has_keys:
        return _check_set(client_events(ops))

    verdicts = {key: _check_set(events) for key, events in by_key(ops).items()}
    findings, lost = [], []
    for key, verdict in verdicts.items():
        findings += [replace(finding, keys=[key]) for finding in verdict.findings]
        lost += [[key, element] for element in verdict.results[Keyword("lost")]]
    results = {key: verdict.results for key, verdict in verdicts.items()}
    valid = combine_validity(verdict.valid for verdict in verdicts.values())
    return Verdict.of(valid, {"results": results, "lost": lost}, findings)


def _check_set(ops: Sequence[Op]) -> Verdict:
    """Checks the events of a single set."""
    elements = {identity(op.value): Element(op.value, op) for op in ops if _is_add_invocation(op)}
    oks = [operation for operation in completed_operations(ops) if operation.type == "ok"]
    reads = [operation for operation in oks if operation.f == "read"]
    _mark_known(elements, oks)
    _mark_last_reads(elements, reads)

    by_outcome = _group_by_outcome(elements.values())
    valid = _validity(by_outcome)

    # If an integer was read back as a float or a string, the integer looks lost. Report the type
    # change instead of the loss.
    unexpected = list(_unexpected_elements(ops))
    retyped = [finding for finding in unexpected if "integer" in finding.details]
    never_added = [finding for finding in unexpected if "integer" not in finding.details]
    lost = _without_retyped(by_outcome["lost"], retyped)

    findings: list[Finding] = []
    if retyped:
        findings.append(replace(retyped[0], severity="warning" if valid else "reason"))
    findings += _repeated_element(reads)
    findings += never_added
    if valid:
        findings += _late_element(list(elements.values()), reads)
    elif lost:
        findings.append(_lost_element(lost[-1], count=len(lost)))
    elif valid is None:
        findings.append(_inconclusive(elements, reads))
    return Verdict.of(valid, _result_entries(by_outcome), findings)


def _group_by_outcome(elements: Iterable[Element]) -> dict[str, list[Element]]:
    by_outcome: dict[str, list[Element]] = {"stable": [], "lost": [], "never-read": []}
    for element in clojure.try_sort(elements, key=lambda element: element.value):
        by_outcome[element.outcome].append(element)
    return by_outcome


def _validity(by_outcome: dict[str, list[Element]]) -> bool | None:
    if by_outcome["lost"]:
        return False
    if by_outcome["stable"]:
        return True
    return None


def _is_add_invocation(op: Op) -> bool:
    return op.type == "invoke" and op.f in ADD_OPERATIONS


def _values_read(op: Op) -> list[Any]:
    """Returns the elements that a read returned, in order, made hashable by `edn.identity`.

    A read of nil counts as an empty set.
    """
    values = [] if op.value is None else op.value
    if isinstance(values, frozenset):
        values = sorted(values, key=show)
    if not isinstance(values, list):
        raise HistoryError(f"the read at index {op.index} must be a list, not {show(values)}")
    if set(map(type, values)) <= {int, str}:  # fast path: `identity` would not change these
        return values
    return [identity(value) for value in values]


def _mark_known(elements: dict[Any, Element], oks: Sequence[Operation]) -> None:
    """Sets each element's `known` to the first completion that proves the element exists."""
    remaining = set(elements)
    for operation in oks:
        op = operation.completion
        if op.f == "read":
            values = _values_read(op)
        elif op.f in ADD_OPERATIONS:
            values = [identity(op.value)]
        else:
            continue
        for value in remaining.intersection(values):
            if elements[value].add.index < op.index:
                elements[value].known = op
                remaining.discard(value)


def _mark_last_reads(elements: dict[Any, Element], reads: Sequence[Operation]) -> None:
    """Sets each element's `last_present` and `last_absent`.

    Reads are visited in reverse, so each field is set once and most reads cost only set operations.
    """
    in_add_order = sorted(elements, key=lambda value: elements[value].add.index)
    add_indices = [elements[value].add.index for value in in_add_order]
    needs_present = set(elements)
    needs_absent = set(elements)
    for read in sorted(reads, key=lambda read: read.invocation.index, reverse=True):
        values = set(_values_read(read.completion))
        end = read.completion.index

        present = {value for value in needs_present & values if elements[value].add.index < end}
        for value in present:
            elements[value].last_present = read
        needs_present -= present

        added = in_add_order[: bisect(add_indices, end)]
        absent = needs_absent.intersection(added) - values
        for value in absent:
            elements[value].last_absent = read
        needs_absent -= absent


# Findings


def _without_retyped(elements: Sequence[Element], retyped: Sequence[Finding]) -> list[Element]:
    """Leaves out the integers that the `retyped` findings report as read with another type."""
    integers = {finding.details["integer"] for finding in retyped}
    return [element for element in elements if identity(element.value) not in integers]


def _lost_element(example: Element, count: int) -> Finding:
    assert example.known and example.last_absent
    case = "read" if example.known.f == "read" else "acknowledged"
    events = example.known, example.last_absent.invocation
    return reason("lost-element", *events, values=[example.value], count=count, case=case)


def _inconclusive(elements: dict[Any, Element], reads: Sequence[Operation]) -> Finding:
    """Explains why no element is either stable or lost."""
    if not elements:
        return reason("inconclusive", case="no-adds")
    if not reads:
        return reason("inconclusive", case="no-reads")
    return reason("inconclusive", case="never-read")


def _unexpected_elements(ops: Sequence[Op]) -> Iterator[Finding]:
    """Yields a warning for each element that was read before any client added it."""
    added: set[Any] = set()
    first_reads: dict[Any, Op] = {}
    for op in ops:
        if _is_add_invocation(op):
            added.add(identity(op.value))
        elif (op.type, op.f) == ("ok", "read"):
            values = _values_read(op)
            new = set(values) - added - first_reads.keys()
            for value in sorted(new, key=values.index):
                first_reads[value] = op

    for value, op in first_reads.items():
        yield warning("unexpected-element", op, values=[value], **type_change(value, added))


def _repeated_element(reads: Sequence[Operation]) -> Iterator[Finding]:
    """Yields a warning for the first read that returned an element more than once."""
    for read in reads:
        values = _values_read(read.completion)
        if len(set(values)) < len(values):
            value, times = Counter(values).most_common(1)[0]
            yield warning("repeated-element", read.completion, values=[value], times=times)
            return


def _late_element(elements: Sequence[Element], reads: Sequence[Operation]) -> Iterator[Finding]:
    """Yields a warning for the first final read that lacks an element known before the read."""
    for read in reads:
        if not read.invocation.extra("final?"):
            continue
        values = set(_values_read(read.completion))
        start = read.invocation.index
        for element in elements:
            known = element.known
            if known and known.index < start and identity(element.value) not in values:
                yield warning("late-element", known, read.completion, values=[element.value])
                return


# Results in Jepsen's format


def _result_entries(by_outcome: dict[str, list[Element]]) -> dict[str, Any]:
    stale = [element for element in by_outcome["stable"] if element.latency > 0]
    entries: dict[str, Any] = {"attempt-count": sum(map(len, by_outcome.values()))}
    for name, group in {**by_outcome, "stale": stale}.items():
        entries[f"{name}-count"] = len(group)
        if name != "stable":
            entries[name] = [element.value for element in group]

    worst = sorted(stale, key=lambda element: element.latency)[::-1]
    entries["worst-stale"] = [_stale_entry(element) for element in worst[:MAX_WORST_STALE]]
    # Jepsen's checker has these entries but never detects a duplicate, so they are always empty.
    entries |= {"duplicated-count": 0, "duplicated": {}}
    for name in ("stable", "lost"):
        if by_outcome[name]:
            entries[f"{name}-latencies"] = _latency_quantiles(by_outcome[name])
    return entries


def _stale_entry(element: Element) -> Results:
    assert element.known and element.last_absent
    return keyed(
        {
            "element": element.value,
            "outcome": Keyword(element.outcome),
            "stable-latency": element.latency,
            "lost-latency": None,
            "known": to_map(element.known),
            "last-absent": to_map(element.last_absent.invocation),
        }
    )


def _latency_quantiles(elements: Sequence[Element]) -> dict[float, int]:
    latencies = sorted(element.latency for element in elements)
    count = len(latencies)
    return {quantile: latencies[min(count - 1, int(count * quantile))] for quantile in QUANTILES}

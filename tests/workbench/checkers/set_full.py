"""Checks that added elements appear in reads and stay there, for broadcast and g-set.

Jepsen calls this checker set-full. It judges each element by three events. Only ok reads count, and
only those that ended after the element's add was invoked.

- known: the add's acknowledgement, or the end of the first read that shows the element, whichever
  comes first.
- last present: of the reads that show the element, the one invoked last.
- last absent: of the reads that do not show it, the one invoked last.

| outcome    | condition                                                                  |
|------------|----------------------------------------------------------------------------|
| stable     | last present exists, and was invoked after last absent                     |
| lost       | last absent was invoked after last present and after the element was known |
| never-read | neither: no read can tell                                                  |

A stable element is stale if a read invoked after it was known lacked it. Its latency is the time
from known to last absent, and 0 ms is not stale. A history with a lost element is invalid. Without
a stable element it is unknown, otherwise it is valid.

Jepsen's checker overlooks three faults, which are warnings here: an element twice in one read, an
element that nobody has added, and a final read that lacks an element, if a later one has it.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from workbench.checkers.clojure import clojure_sorted
from workbench.clock import MILLISECOND
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, Pair, by_key, clients, paired, show, to_map
from workbench.model.verdict import (
    Results,
    Verdict,
    merge,
    reason,
    type_change,
    warning,
)

ADD_OPERATIONS = ("add", "broadcast")
QUANTILES = (0, 0.5, 0.95, 0.99, 1)
MAX_WORST_STALE = 8


@dataclass(slots=True)
class Element:
    """An added element, and the events that decide its outcome."""

    value: Any
    add: Op  # the invocation of its add
    known: Op | None = None  # the first completion that proves that the element was added
    last_present: Pair | None = None  # the last read that shows it
    last_absent: Pair | None = None  # the last read that lacks it

    @property
    def outcome(self) -> str:
        """`stable`, `lost` or `never-read`."""
        present = self.last_present.invocation.index if self.last_present else -1
        absent = self.last_absent.invocation.index if self.last_absent else -1
        if present > absent:
            return "stable"
        return "lost" if self.known and absent > self.known.index else "never-read"

    @property
    def latency(self) -> int:
        """The ms from the time the element was known to the last read that proves its outcome."""
        last = self.last_absent if self.outcome == "stable" else self.last_present
        if last is None or self.known is None:
            return 0
        return max(0, last[1].time + 1 - self.known.time) // MILLISECOND

    def to_map(self) -> Results:
        """Returns the entry of a stable element in `:worst-stale`."""
        return keyed(
            {
                "element": self.value,
                "outcome": Keyword(self.outcome),
                "stable-latency": self.latency,
                "lost-latency": None,
                "known": to_map(self.known) if self.known else None,
                "last-absent": to_map(self.last_absent.invocation) if self.last_absent else None,
            }
        )


def check(ops: Sequence[Op]) -> Verdict:
    """Judges a history of broadcast or g-set: one set, or a set for each key.

    With keys, a read begins as `[key nil]`, and an element is added as `[key element]`
    (jepsen.independent).
    """
    arguments = (op.value for op in ops if op.type == "invoke" and op.f == "read")
    if not any(isinstance(value, list) and value[1:] == [None] for value in arguments):
        return _check_set(ops)
    verdicts = {key: _check_set(events) for key, events in by_key(ops).items()}
    findings = [
        replace(finding, keys=[key])
        for key, verdict in verdicts.items()
        for finding in verdict.findings
    ]
    lost = [
        [key, element]
        for key, verdict in verdicts.items()
        for element in verdict.results[Keyword("lost")]
    ]
    entries = {"results": {key: verdict.results for key, verdict in verdicts.items()}, "lost": lost}
    return Verdict.of(merge(verdict.valid for verdict in verdicts.values()), entries, findings)


def _check_set(ops: Sequence[Op]) -> Verdict:
    events = clients(ops)
    elements = {
        identity(op.value): Element(op.value, op)
        for op in events
        if op.type == "invoke" and op.f in ADD_OPERATIONS
    }
    oks = [pair for pair in paired(events) if pair.completion.type == "ok"]
    reads = [pair for pair in oks if pair.invocation.f == "read"]
    _find_known(elements, oks)
    _find_last(elements, reads)

    by_outcome: dict[str, list[Element]] = {"stable": [], "lost": [], "never-read": []}
    for element in clojure_sorted(elements.values(), key=lambda element: element.value):
        by_outcome[element.outcome].append(element)
    stable, lost = by_outcome["stable"], by_outcome["lost"]
    by_outcome["stale"] = [element for element in stable if element.latency > 0]
    entries: dict[str, Any] = {"attempt-count": len(elements)}
    for name, group in by_outcome.items():
        entries[f"{name}-count"] = len(group)
        if name != "stable":
            entries[name] = [element.value for element in group]
    worst = sorted(by_outcome["stale"], key=lambda element: element.latency)[::-1]
    entries["worst-stale"] = [element.to_map() for element in worst[:MAX_WORST_STALE]]
    entries |= {"duplicated-count": 0, "duplicated": {}}  # Jepsen's checker never finds any
    for name in ("stable", "lost"):
        if by_outcome[name]:
            entries[f"{name}-latencies"] = _quantiles(by_outcome[name])
    valid: bool | None = not lost
    if not lost and not stable:
        valid = None
    findings, changed = _overlooked_anomalies(events, bool(valid))
    lost = [element for element in lost if identity(element.value) not in changed]
    if valid:
        findings += _late_element([*elements.values()], reads)
    findings += [_loss(element, len(lost)) for element in lost[-1:]]
    if valid is None:
        case = "no-adds" if not elements else "never-read" if reads else "no-reads"
        findings.append(reason("inconclusive", case=case))
    return Verdict.of(valid, entries, findings)


def _find_known(elements: dict[Any, Element], oks: Sequence[Pair]) -> None:
    unknown = set(elements)
    for op, _ in oks:
        if op.f != "read" and op.f not in ADD_OPERATIONS:
            continue
        names = _identities(op) if op.f == "read" else [identity(op.value)]
        for name in unknown.intersection(names):
            if elements[name].add.index < op.index:
                elements[name].known = op
                unknown.discard(name)


def _overlooked_anomalies(events: Sequence[Op], valid: bool) -> tuple[list[Finding], set[int]]:
    """Finds the repeated and unexpected elements, which Jepsen's checker ignores.

    Returns the findings, and the integers that were read back as another type. If the history is
    not valid, the first such type change is a reason rather than a warning.
    """
    added = set[Any]()
    unexpected: dict[Any, Op] = {}  # the first read of each element
    repeated: list[Finding] = []
    for op in events:
        if op.type == "invoke" and op.f in ADD_OPERATIONS:
            added.add(identity(op.value))
        elif (op.type, op.f) == ("ok", "read"):
            names = _identities(op)
            distinct = set(names)
            if len(distinct) < len(names) and not repeated:
                name, times = Counter(names).most_common(1)[0]
                repeated = [warning("repeated-element", op, values=[name], times=times)]
            new = distinct - added - unexpected.keys()
            unexpected |= dict.fromkeys(sorted(new, key=names.index), op)
    findings = [
        warning("unexpected-element", op, values=[name], **type_change(name, added))
        for name, op in unexpected.items()
    ]
    changed = [finding for finding in findings if finding.details]
    others = [finding for finding in findings if not finding.details]
    cause = [finding if valid else replace(finding, severity="reason") for finding in changed[:1]]
    return [*cause, *repeated, *others], {finding.details["integer"] for finding in changed}


def _late_element(elements: Sequence[Element], reads: Sequence[Pair]) -> Iterator[Finding]:
    """Finds a final read that lacks an element, though a later one shows it."""
    final_reads = [(read, start) for read, start in reads if start.extra("final?")]
    for read, start in final_reads:
        names = {*_identities(read)}
        for element in elements:
            known = element.known
            if known and known.index < start.index and identity(element.value) not in names:
                yield warning("late-element", known, read, values=[element.value])
                return


def _find_last(elements: dict[Any, Element], reads: list[Pair]) -> None:
    """Sets each element's last_present and last_absent.

    The reads are visited from the one invoked last, so the first find counts. Most reads cost a few
    operations on whole sets.
    """
    by_add = sorted(elements, key=lambda name: elements[name].add.index)
    add_indices = [elements[name].add.index for name in by_add]
    no_present, no_absent = set(by_add), set(by_add)
    for read in sorted(reads, key=lambda read: read.invocation.index, reverse=True):
        names, end = set(_identities(read.completion)), read.completion.index
        added = by_add[: bisect(add_indices, end)]  # before the read ended
        present = {name for name in no_present & names if elements[name].add.index < end}
        absent = no_absent.intersection(added) - names
        for name in present:
            elements[name].last_present = read
        for name in absent:
            elements[name].last_absent = read
        no_present -= present
        no_absent -= absent


def _identities(op: Op) -> list[Any]:
    """Returns the identities of the elements that a read shows, in their order. Nil shows none."""
    value = [] if op.value is None else op.value
    if isinstance(value, frozenset):
        value = sorted(value, key=show)
    if not isinstance(value, list):
        raise HistoryError(f"the read at index {op.index} must be a list, not {show(value)}")
    simple = set(map(type, value)) <= {int, str}  # the usual case, and the fast one
    return value if simple else [identity(element) for element in value]


def _quantiles(elements: Sequence[Element]) -> dict[Any, int]:
    """Returns the elements' latency at each of the quantiles, in ms."""
    ordered = sorted(element.latency for element in elements)
    last = len(ordered) - 1
    return {point: ordered[min(last, int(len(ordered) * point))] for point in QUANTILES}


def _loss(element: Element, count: int) -> Finding:
    """Returns the finding for `count` lost elements, with this one as the example."""
    assert element.known and element.last_absent
    case = "read" if element.known.f == "read" else "acknowledged"
    events = element.known, element.last_absent.invocation
    return reason("lost-element", *events, values=[element.value], count=count, case=case)

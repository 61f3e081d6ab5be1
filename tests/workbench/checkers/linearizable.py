"""Decides whether a register is linearizable: Wing and Gong's search, with Lowe's memoization.

A history is linearizable if its operations have an order with two properties. Each operation takes
effect at one moment between its invocation and its completion. Each read returns the value that a
single register holds at that moment (J. Wing and C. Gong, Testing and verifying concurrent objects,
1993). The search builds such an order step by step, and backtracks where no step is possible. A
*configuration* is the set of operations placed so far and the register's value. The search never
visits a configuration twice (G. Lowe, Testing for linearizability, 2017).

Facts that follow from a completion:

| completion              | read of v                | write of v, cas of a to b            |
|-------------------------|--------------------------|--------------------------------------|
| ok                      | the register held v      | it took effect (the register held a) |
| fail, error 20          | the key was absent       | cas: the key was absent              |
| fail, error 22          | nothing                  | cas: the register did not hold a     |
| fail, any other error   | nothing                  | it never took effect                 |
| fail without an error   | nothing                  | the same; see `Assumptions`          |
| info, or no completion  | nothing                  | it may take effect later, or never   |

Knossos, the checker of the real Maelstrom, drops all failed operations (knossos.history/complete),
and allows any read of nil (knossos.model/cas-register). `Evidence` selects how much of the table
counts.

Null and absent are two states, and only absent explains error 20. A read of nil, or a cas from nil,
fits both states, because stores without error 20 return nil for an absent key. Values are compared
as in Clojure: 1, 1.0 and true are three values.

The search is fast enough because configurations are small and few. Known operations (those with a
completion) are numbered by completion. A configuration is (level, mask, state, used). All known
operations below `level` are placed, and so are the ones from `level` on whose bit is set in `mask`.
The mask has about as many bits as there are processes. `used` is the bit mask of the unknown
operations that are placed. Two rules prune the search, and neither can lose an order:

- An operation that only observes (a read, a failed cas) is placed as soon as it is possible.
- Of two configurations that differ only in `used`, the search drops the one that used more. The
  other can reach every order that the dropped one can. Unknown operations with the same effect are
  used in the order of their invocation.
"""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from heapq import heappop, heappush
from typing import Any

from workbench.model.edn import Keyword, List, Symbol, TaggedMap, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import (
    MISMATCH_ERRORS,
    NOT_FOUND_ERRORS,
    HistoryError,
    Op,
    Operation,
    by_key,
    error_code,
    operations,
    show,
)
from workbench.model.options import CAS_MISMATCH, CAS_NO_EFFECT, DEFAULT_BUDGET
from workbench.model.verdict import UNKNOWN, Results, Verdict, merge, reason

MASK_BITS_PER_BUDGET_UNIT = 1024  # a configuration with long masks takes more of the budget
MAX_FINAL_PATHS = 10
MAX_PATH_STEPS = 8

ABSENT = 0  # the state of a register that was never written
NULL = 1
NO_VALUE = Symbol("absent")  # stands for ABSENT in steps and findings


class Evidence(IntEnum):
    """Which completions count as observations of the register. Each level includes the previous."""

    KNOSSOS = 0  # ok operations, except reads of nil
    NOT_FOUND = 1  # error 20
    ALL = 2  # error 22, and reads of nil


@dataclass(frozen=True, slots=True)
class Assumptions:
    """Facts about a register that its history does not state."""

    initial: Any = None  # the value before the first write; None for an absent key
    # Meaning of a failed cas without an error. CAS_NO_EFFECT: the cas had no effect. CAS_MISMATCH:
    # also, the register held another value, and a read of nil proves that it held no value.
    failed_cas: str = CAS_NO_EFFECT
    evidence: Evidence = Evidence.ALL


DEFAULT_ASSUMPTIONS = Assumptions()


@dataclass(frozen=True, slots=True)
class Step:
    """An operation in a partial linearization, and the register's value before and after it."""

    operation: Operation
    before: Any
    after: Any


@dataclass(frozen=True, slots=True)
class FinalConfig:
    """A state in which the search ended, as in Knossos's :configs."""

    value: Any  # of the register; None if the key is absent
    last_op: Operation | None  # the last ok operation that was placed
    pending: Sequence[Operation]  # operations with an unknown outcome that were not placed


@dataclass(frozen=True)
class Analysis:
    """The verdict on one key."""

    valid: bool | None  # None if the budget ran out
    finding: Finding | None = None  # without the key; None if the history is valid
    failed: Operation | None = None  # the operation that cannot be linearized
    operations: Sequence[Operation] = ()  # all operations, if the history is invalid
    # The last steps of the longest orders. Each path ends with the impossible step.
    final_paths: Sequence[Sequence[Step]] = ()
    # The end of the order that was found or, in an invalid history, the ends of the longest orders.
    configs: Sequence[FinalConfig] = ()


@dataclass(slots=True)
class Rule:
    """An operation's precondition on the register's state, and its effect."""

    operation: Operation
    precondition: frozenset[int] | None  # states in which the operation is possible; None for any
    next_state: int | None  # None if the operation only observes
    negated: bool = False  # if True, the operation is possible in all states except `precondition`

    def allows(self, state: int) -> bool:
        """Tells whether the operation can take effect in this state."""
        if self.precondition is None:
            return True
        return state not in self.precondition if self.negated else state in self.precondition


class Register:
    """The rules of a history's operations. The register's states are numbered."""

    def __init__(self, ops: Sequence[Op], assumptions: Assumptions = DEFAULT_ASSUMPTIONS) -> None:
        self.assumptions = assumptions
        self._cas_fails_on_mismatch = assumptions.failed_cas == CAS_MISMATCH
        self._numbers: dict[Hashable, int] = {None: NULL}
        self.values: list[Any] = [None, None]
        initial = assumptions.initial
        self.initial = ABSENT if initial is None else self._state(initial)
        self.known: list[Rule] = []  # operations with a completion, ordered by completion
        self.unknown: list[Rule] = []  # operations without one, ordered by invocation
        self.operations = operations(ops)
        for operation in self.operations:
            rule = self._rule(operation)
            if rule and operation.end_index is not None:
                self.known.append(rule)
            elif rule:
                self.unknown.append(rule)
        self.known.sort(key=lambda rule: rule.operation.end_index or 0)
        # For each level: the number of unknown operations that can be placed.
        invoked = [rule.operation.start_index for rule in self.unknown]
        self.unknown_until = [bisect(invoked, rule.operation.end_index or 0) for rule in self.known]

    def _state(self, value: Any) -> int:
        number = self._numbers.setdefault(identity(value), len(self.values))
        if number == len(self.values):
            self.values.append(value)
        return number

    def _states_showing(self, value: Any) -> frozenset[int]:
        """Returns the states in which a client may see this value."""
        return frozenset([ABSENT, NULL] if value is None else [self._state(value)])

    def _rule(self, operation: Operation) -> Rule | None:
        """Returns an operation's rule by the table above; None if nothing follows from it."""
        f, value, type = operation.f, operation.value, operation.type
        if f not in ("read", "write", "cas"):
            raise HistoryError(
                f"cannot check :{f}; a register has only :read, :write and :cas. Name the workload "
                "of another history with -w"
            )
        if type == "fail":
            return self._failure_rule(operation)
        if f == "write":
            return Rule(operation, None, self._state(value))
        if f == "cas":
            old, new = value
            return Rule(operation, self._states_showing(old), self._state(new))
        if f == "read" and type == "ok":
            nil_counts = self.assumptions.evidence is Evidence.ALL or self._cas_fails_on_mismatch
            if value is None and not nil_counts:
                return None
            return Rule(operation, self._states_showing(value), None)
        return None

    def _failure_rule(self, operation: Operation) -> Rule | None:
        error, evidence = error_code(operation.error), self.assumptions.evidence
        if operation.f != "write" and evidence >= Evidence.NOT_FOUND and error in NOT_FOUND_ERRORS:
            return Rule(operation, frozenset([ABSENT]), None)
        if operation.f != "cas":
            return None
        is_evidence = evidence is Evidence.ALL
        if error is None:
            is_evidence, error = self._cas_fails_on_mismatch, 22
        if is_evidence and error in MISMATCH_ERRORS:
            return Rule(operation, self._states_showing(operation.value[0]), None, negated=True)
        return None

    def failed_write_of(self, operation: Operation) -> Operation | None:
        """Returns a failed write that is the only source of the value that an operation found."""
        if operation.type != "ok" or operation.f == "write":
            return None
        value = identity(operation.value[0] if operation.f == "cas" else operation.value)
        if self._numbers.get(value) in {rule.next_state for rule in (*self.known, *self.unknown)}:
            return None
        for failed in (op for op in self.operations if op.type == "fail"):
            code = error_code(failed.error)
            if failed.f == "cas" and code in {None, *NOT_FOUND_ERRORS, *MISMATCH_ERRORS}:
                continue  # this cas found another value, so it wrote nothing
            written = failed.value[1] if failed.f == "cas" else failed.value
            earlier = failed.start_index < (operation.end_index or 0)
            if failed.f != "read" and identity(written) == value and earlier:
                return failed
        return None

    def proves_stale(self, write: Operation, read: Rule) -> bool:
        """Whether `write` definitely replaced the value of a read before the read began.

        The register must have held the value, and every write that could have supplied it must have
        completed before `write` began.
        """
        sources = [
            rule.operation.end_index or math.inf
            for rule in (*self.known, *self.unknown)
            if rule.next_state is not None
            and read.allows(rule.next_state)
            and rule.operation.start_index < (read.operation.end_index or 0)
        ]
        return (
            (bool(sources) or read.allows(self.initial))
            and max(sources, default=-1) < write.start_index
            and (write.end_index or math.inf) < read.operation.start_index
        )

    def value(self, state: int) -> Any:
        return NO_VALUE if state == ABSENT else self.values[state]


# A link of a tried order: the previous link, the rules placed in this one, the state after it. The
# rules are one that changes the register, or some that observe it.
Link = tuple["Link | None", list[Rule], int]
Configuration = tuple[int, int, int, int, Link]  # level, mask, state, used; its order


def analyse(
    ops: Sequence[Op],
    budget: int = DEFAULT_BUDGET,
    assumptions: Assumptions = DEFAULT_ASSUMPTIONS,
) -> Analysis:
    """Searches for a linearizable order of the events of one key.

    The events' values must not contain the key. The verdict is unknown after `budget`
    configurations. Raises HistoryError for events other than those of a cas register.

    A short depth-first search finds the order of most valid histories. If it fails, a breadth-first
    search follows, which exhausts invalid histories soonest.
    """
    register = Register(ops, assumptions)
    share = min(budget, 50_000 + 2 * len(register.known))
    analysis = None
    if candidates := _candidates(register.known, 10 * budget):
        analysis = _search(register, candidates, share, depth_first=True)
        analysis = analysis or _search(register, candidates, budget - share, depth_first=False)
    return analysis or Analysis(None, reason("inconclusive", case="over-budget", budget=budget))


def _search(
    register: Register, candidates: list[list[int]], budget: int, depth_first: bool
) -> Analysis | None:
    """Returns the verdict; None if the budget runs out.

    The breadth-first search visits configurations with fewer placed operations first, and of equals
    those with fewer unknown operations. So it rarely visits one that a later one dominates.
    """
    count = 0  # budget used so far
    seen: dict[tuple[int, int, int], list[int]] = {}  # `used`, by level, mask and state
    queue: list[tuple[int, int, Configuration]] = []  # by priority; of equals the last one first
    dead_ends: dict[int, dict[int, Link]] = {}  # by level and state
    steps: Iterable[Configuration] = [(0, 0, register.initial, 0, (None, [], register.initial))]
    while steps:
        for step in steps:
            step = _observe(register, candidates, step)
            level, mask, state, used, link = step
            if level == len(register.known):
                return Analysis(True, configs=[_final_config(register, link, math.inf)])
            before = seen.get((level, mask, state), [])
            if any(other & used == other for other in before):
                continue  # dominated by a visited configuration (Lowe's memoization)
            seen[level, mask, state] = [*(other for other in before if other & used != used), used]
            count += 1 + (mask.bit_length() + used.bit_length()) // MASK_BITS_PER_BUDGET_UNIT
            if count > budget:
                return None
            placed = (level + mask.bit_count()) * (len(register.unknown) + 1) + used.bit_count()
            heappush(queue, (0 if depth_first else placed, -count, step))
        steps = ()
        if queue:
            *_, step = heappop(queue)
            level, _, state, _, link = step
            dead_ends.setdefault(level, {}).setdefault(state, link)
            steps = _successors(register, candidates[level], step)
    deepest = max(dead_ends)
    return _invalid(register, register.known[deepest], dead_ends[deepest])


def _observe(
    register: Register, candidates: list[list[int]], configuration: Configuration
) -> Configuration:
    """Places the observing operations that are possible now. A complete level may allow more."""
    level, mask, state, used, link = configuration
    placed: list[Rule] = []
    while True:
        for number in candidates[level]:
            rule, bit = register.known[number], 1 << (number - level)
            if rule.next_state is None and not mask & bit and rule.allows(state):
                mask |= bit
                placed.append(rule)
        if not mask & 1:
            return level, mask, state, used, (link, placed, state) if placed else link
        while mask & 1:
            mask >>= 1
            level += 1


def _successors(
    register: Register, candidates: list[int], configuration: Configuration
) -> Iterator[Configuration]:
    """Yields the configurations that follow by placing one operation that changes the register.

    A depth-first search visits the last one first. So unknown operations come first, then known
    ones in reverse order of completion.
    """
    level, mask, state, used, link = configuration
    tried: set[tuple[frozenset[int] | None, int | None]] = set()
    for number in range(register.unknown_until[level]):
        rule = register.unknown[number]
        effect = rule.precondition, rule.next_state
        if used >> number & 1 or rule.next_state is None or effect in tried:
            continue
        tried.add(effect)
        if rule.next_state != state and rule.allows(state):
            yield level, mask, rule.next_state, used | 1 << number, (link, [rule], rule.next_state)
    for number in reversed(candidates):
        rule = register.known[number]
        bit = 1 << (number - level)
        if rule.next_state is not None and not mask & bit and rule.allows(state):
            yield level, mask | bit, rule.next_state, used, (link, [rule], rule.next_state)


def _invalid(register: Register, failed: Rule, dead_ends: dict[int, Link]) -> Analysis:
    """Builds the analysis of a history in which `failed` contradicts every reachable state."""
    operation = failed.operation
    links = sorted(
        dead_ends.values(),
        key=lambda link: (_is_open(_last_change(link)), show(register.value(link[2]))),
    )[:MAX_FINAL_PATHS]
    held = [register.value(state) for _, _, state in links]
    paths = [
        [*_last_steps(register, link), Step(operation, value, value)]
        for link, value in zip(links, held, strict=True)
    ]
    configs = [_final_config(register, link, operation.end_index or 0) for link in links]
    finding = _stale_read(register, failed, links) or _contradiction(register, failed, links)
    return Analysis(False, finding, operation, register.operations, paths, configs)


def _stale_read(register: Register, failed: Rule, links: Sequence[Link]) -> Finding | None:
    """Returns a finding if `failed` is a read whose value had definitely been replaced."""
    read = failed.operation
    for link in links:
        write = _last_change(link)
        if read.f == "read" and write and register.proves_stale(write, failed):
            return Finding(
                "stale-read",
                values=[read.value, register.value(link[2])],
                operations=[read.start_index, write.start_index],
                details={"case": "absent"} if read.type == "fail" else {},
            )
    return None


def _contradiction(register: Register, failed: Rule, links: Sequence[Link]) -> Finding:
    """Returns a finding with the values that the register could have held instead.

    Its "states" are [value, index of the write, index of an operation that observed the write].
    Writes are named only if there are at most two values, or one besides those of writes with an
    unknown outcome. "unknown_writes" counts the latter.
    """
    operation, unknown_writes = failed.operation, None
    if len(links) > 2 and _is_open(_last_change(links[1])):
        links, unknown_writes = links[:1], register.unknown_until[register.known.index(failed)]
    states = []
    for link in links:
        origin = _last_change(link), _earlier_observer(link, operation)
        indices = [op.start_index for op in origin if op and len(links) <= 2]
        states.append([register.value(link[2]), *indices])
    failed_write = register.failed_write_of(operation)
    witnesses = [index for _, *indices in states for index in indices]
    witnesses += [failed_write.start_index] if failed_write else []
    arguments = operation.value if operation.f == "cas" else [operation.value]
    case = "mismatch" if failed.negated else "absent" if operation.type == "fail" else operation.f
    return Finding(
        "non-linearizable",
        values=[*arguments, *(value for value, *_ in states)],
        operations=[operation.start_index, *witnesses],
        details={
            "case": case,
            "states": states,
            "unknown_writes": unknown_writes,
            "failed_write": failed_write and failed_write.start_index,
        },
    )


def _final_config(register: Register, last: Link, end_index: float) -> FinalConfig:
    """Returns the end of a tried order, which has reached this event of the history."""
    placed: list[Operation] = []  # latest first
    link: Link | None = last
    while link:
        link, rules, _ = link
        placed += [rule.operation for rule in reversed(rules)]
    placed_indices = {op.start_index for op in placed}
    unknown = (rule.operation for rule in register.unknown)
    unplaced = (op for op in unknown if op.start_index not in placed_indices)
    return FinalConfig(
        value=register.values[last[2]],
        last_op=next((op for op in placed if op.type == "ok"), None),
        pending=[op for op in unplaced if op.start_index < end_index],
    )


def _last_change(link: Link | None) -> Operation | None:
    """Returns the last operation of a tried order that changed the register."""
    while link:
        link, rules, _ = link
        if rules and rules[-1].next_state is not None:
            return rules[-1].operation
    return None


def _earlier_observer(link: Link | None, operation: Operation) -> Operation | None:
    """Returns an operation that saw the last change, and ended before `operation` began.

    Returns None if the change itself had ended by then, and so needs no witness.
    """
    observers, write = list[Operation](), _last_change(link)
    while link:
        link, rules, _ = link
        if rules and rules[-1].operation is write:
            break
        observers += [rule.operation for rule in rules if not rule.negated]
    if not write or (write.end_index or math.inf) < operation.start_index:
        return None
    return next((op for op in observers if (op.end_index or 0) < operation.start_index), None)


def _is_open(operation: Operation | None) -> bool:
    """Tells whether an operation has an unknown outcome."""
    return operation is not None and operation.end_index is None


def _candidates(known: list[Rule], limit: int) -> list[list[int]]:
    """Lists, for each level, the operations that can be placed next.

    These have the level's number or a higher one, and were invoked before the level's completion.
    The last level, with all operations placed, has none. Returns [] if the total exceeds `limit`.
    """
    by_start = sorted(range(len(known)), key=lambda number: known[number].operation.start_index)
    candidates: list[list[int]] = []
    open_numbers: set[int] = set()
    position = 0
    for level, rule in enumerate(known):
        end = rule.operation.end_index or 0
        while position < len(known) and known[by_start[position]].operation.start_index < end:
            open_numbers.add(by_start[position])
            position += 1
        limit -= len(open_numbers)
        if limit < 0:
            return []
        candidates.append(sorted(open_numbers))
        open_numbers.discard(level)
    return [*candidates, []]


def _last_steps(register: Register, link: Link | None) -> list[Step]:
    steps: list[Step] = []
    while link and len(steps) < MAX_PATH_STEPS:
        previous, rules, state = link
        before = register.value(previous[2]) if previous else None  # the first link has no rules
        steps += [Step(rule.operation, before, register.value(state)) for rule in reversed(rules)]
        link = previous
    return steps[:MAX_PATH_STEPS][::-1]


def check(
    ops: Sequence[Op],
    budget: int = DEFAULT_BUDGET,
    assumptions: Assumptions = DEFAULT_ASSUMPTIONS,
    lenient: bool = False,
) -> Verdict:
    """Checks a history of one register, or of a register for each key.

    Error 20 is an observation that the key is absent, unless `lenient` asks for Knossos's verdict.
    A contradiction that depends on other evidence that Knossos ignores is only a warning.
    """
    analyses: dict[Any, Analysis] = {}
    findings: list[Finding] = []
    files: dict[str, Analysis] = {}
    for key, events in by_key(ops).items():
        keys = [] if key is None else [key]
        analysis = strictest = analyse(events, budget, assumptions)
        needs_error_20 = False
        if strictest.valid is False and strictest.finding:
            analysis = analyse(events, budget, replace(assumptions, evidence=Evidence.KNOSSOS))
            if analysis.valid is not False and not lenient:
                not_found = replace(assumptions, evidence=Evidence.NOT_FOUND)
                analysis = analyse(events, budget, not_found)
                needs_error_20 = analysis.valid is False
            if analysis.valid is not False:
                finding = strictest.finding.with_details(knossos_accepts=True)
                findings.append(replace(finding, severity="warning", keys=keys))
        analyses[key] = analysis
        if analysis.finding:
            finding = analysis.finding.with_details(needs_error_20=needs_error_20)
            findings.append(replace(finding, keys=keys))
        if analysis.valid is False:
            files[f"independent/{show(key)}/linear.svg"] = replace(analysis, finding=findings[-1])
    entries = {
        "results": {key: _key_results(analysis) for key, analysis in analyses.items()},
        "failures": [key for key, analysis in analyses.items() if analysis.valid is False],
    }
    findings.sort(key=lambda finding: not finding.operations)  # invalid keys before unknown ones
    valid = merge(analysis.valid for analysis in analyses.values())
    return Verdict.of(valid, entries, findings, files)


def _key_results(analysis: Analysis) -> Results:
    """Returns the results for one key, with the names that Knossos uses."""
    valid = UNKNOWN if analysis.valid is None else analysis.valid
    configs = List(
        keyed(
            {
                "model": TaggedMap("knossos.model.CASRegister", keyed({"value": config.value})),
                "last-op": _op_map(config.last_op) if config.last_op else None,
                "pending": [_op_map(op) for op in config.pending],
            }
        )
        for config in analysis.configs
    )
    linearizable: dict[str, Any] = {"valid?": valid, "configs": configs}
    if analysis.failed:
        linearizable["op"] = _op_map(analysis.failed)
    else:
        linearizable["final-paths"] = List()
    timeline = keyed({"valid?": True})
    return keyed({"linearizable": keyed(linearizable), "timeline": timeline, "valid?": valid})


def _op_map(op: Operation) -> Results:
    """Returns an operation's completion, or its invocation if its outcome is unknown."""
    is_pending = op.end_index is None
    return keyed(
        {
            "process": op.process,
            "type": Keyword("invoke" if is_pending else op.type),
            "f": Keyword(op.f),
            "value": op.value,
            "index": op.start_index if is_pending else op.end_index,
            "time": op.start if is_pending else op.end,
        }
    )


def first_values(ops: Sequence[Op]) -> list[Any]:
    """Returns the values that a register may have held before its first write.

    An ok operation saw each of them, and began before the first ok write or cas was complete.
    """
    values: dict[Any, Any] = {}
    for events in by_key(ops).values():
        oks = [operation for operation in operations(events) if operation.type == "ok"]
        first = min((op.end_index or 0 for op in oks if op.f != "read"), default=math.inf)
        for operation in oks:
            value = operation.value[0] if operation.f == "cas" else operation.value
            if operation.f != "write" and operation.start_index < first and value is not None:
                values.setdefault(identity(value), value)
    return list(values.values())

"""Checks that each key behaves like a linearizable compare-and-set register.

A history is linearizable if each operation can be given an instant between its invocation and its
completion, such that the resulting order is legal for a single register. The checker builds that
order one operation at a time and backtracks when it gets stuck (J. Wing and C. Gong, Testing and
verifying concurrent objects, 1993). A *configuration* is a set of linearized operations together
with the register's value, and none is visited twice (G. Lowe, Testing for linearizability, 2017).

What each completion proves:

| completion             | read of v           | write of v, cas from a to b           |
|------------------------|---------------------|---------------------------------------|
| ok                     | the register held v | it took effect (a cas found value a)  |
| fail, error 20         | the key was absent  | cas: the key was absent               |
| fail, error 22         | nothing             | cas: the register did not hold a      |
| fail, any other error  | nothing             | it never took effect                  |
| fail without an error  | nothing             | no effect, but see `Assumptions`      |
| info, or no completion | nothing             | it may take effect at any later time  |

Knossos, Maelstrom's checker, drops all failed operations (knossos.history/complete) and accepts any
read of nil (knossos.model/cas-register). `Evidence` selects how much of the table applies.

A key that holds null is different from an absent key, and error 20 is legal only for an absent key.
A read of nil or a cas from nil is legal in both states, because some stores return nil for an
absent key. Values are compared as in Clojure, so 1, 1.0 and true are distinct.
"""

from __future__ import annotations

import math
from bisect import bisect
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from heapq import heappop, heappush
from itertools import islice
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
from workbench.model.verdict import UNKNOWN, Results, Verdict, combine_validity, reason

MAX_SUSPECTS = 10  # how many failed writes to try as the source of a value; each needs a search
# The depth-first search may visit this many configurations, plus two per operation.
DEPTH_FIRST_BUDGET = 50_000
# The budget bounds memory use, so a configuration costs one budget unit, plus its number of mask
# bits divided by this constant.
MASK_BITS_PER_BUDGET_UNIT = 1024
MAX_FINAL_PATHS = 10
MAX_PATH_STEPS = 8

State = int  # an index into `Register.values`
ABSENT, NULL = 0, 1
NO_VALUE = Symbol("absent")  # the value that is reported for an absent key


class Evidence(IntEnum):
    """Which completions count as observations of the register. Each level includes the previous."""

    KNOSSOS = 0  # only ok operations, except for reads of nil
    NOT_FOUND = 1  # also error 20 (key-does-not-exist)
    ALL = 2  # also error 22 (precondition-failed) and reads of nil


@dataclass(frozen=True, slots=True)
class Assumptions:
    """Facts about a register that its history does not state."""

    initial: Any = None  # the value before the first write; None for an absent key
    # How to interpret a cas that failed without an error. With CAS_NO_EFFECT, the failure proves
    # nothing. With CAS_MISMATCH, it proves that the register did not hold the expected value, and
    # reads of nil also count as observations at every `Evidence` level.
    failed_cas: str = CAS_NO_EFFECT


DEFAULT_ASSUMPTIONS = Assumptions()


@dataclass(frozen=True, slots=True)
class Step:
    """An operation in a partial linearization, and the register's value before and after it."""

    operation: Operation
    before: Any
    after: Any


@dataclass(frozen=True)
class Analysis:
    """The result of the search for one key."""

    valid: bool | None  # None if the budget ran out
    finding: Finding | None = None  # why the history is not valid
    configs: Sequence[Results] = ()  # where the search ended, in the format of Knossos's :configs
    # The remaining fields are set only for an invalid history.
    failed: Operation | None = None  # the operation that cannot be linearized
    operations: Sequence[Operation] = ()
    # The last few steps of each of the longest partial linearizations, each followed by `failed`.
    final_paths: Sequence[Sequence[Step]] = ()


def check(
    ops: Sequence[Op],
    budget: int = DEFAULT_BUDGET,
    assumptions: Assumptions = DEFAULT_ASSUMPTIONS,
    lenient: bool = False,
) -> Verdict:
    """Checks a history of one register, or of one register per key (jepsen.independent).

    Error 20 counts as an observation that the key is absent, unless `lenient` is set, in which case
    the verdict matches Knossos's. Knossos also ignores error 22 and reads of nil; an anomaly that
    depends on those is reported as a warning.
    """
    analyses: dict[Any, Analysis] = {}
    findings: list[Finding] = []
    files: dict[str, Analysis] = {}
    for key, events in by_key(ops).items():
        analysis, key_findings = _check_key(events, budget, assumptions, lenient)
        analyses[key] = analysis
        keys = [] if key is None else [key]
        findings += [replace(finding, keys=keys) for finding in key_findings]
        if analysis.valid is False:
            files[f"independent/{show(key)}/linear.svg"] = replace(analysis, finding=findings[-1])

    entries = {
        "results": {key: _knossos_results(analysis) for key, analysis in analyses.items()},
        "failures": [key for key, analysis in analyses.items() if analysis.valid is False],
    }
    # Put findings that cite events (from invalid keys) ahead of those from inconclusive keys.
    findings.sort(key=lambda finding: not finding.events)
    valid = combine_validity(analysis.valid for analysis in analyses.values())
    return Verdict.of(valid, entries, findings, files)


def _check_key(
    ops: Sequence[Op], budget: int, assumptions: Assumptions, lenient: bool
) -> tuple[Analysis, list[Finding]]:
    """Checks one key, and returns its analysis and findings.

    The first pass uses every completion as evidence. If that finds an anomaly, further passes use
    less evidence, to decide whether the anomaly makes the history invalid or is only a warning.
    """
    analysis = analyse(ops, budget, assumptions, Evidence.ALL)
    findings: list[Finding] = []
    needs_error_20 = False
    if analysis.valid is False and (anomaly := analysis.finding):
        analysis = analyse(ops, budget, assumptions, Evidence.KNOSSOS)
        if analysis.valid is not False and not lenient:
            analysis = analyse(ops, budget, assumptions, Evidence.NOT_FOUND)
            needs_error_20 = analysis.valid is False
        if analysis.valid is not False:
            findings.append(replace(anomaly.with_details(knossos_accepts=True), severity="warning"))
    if analysis.finding:
        findings.append(analysis.finding.with_details(needs_error_20=needs_error_20))
    return analysis, findings


def analyse(
    ops: Sequence[Op],
    budget: int = DEFAULT_BUDGET,
    assumptions: Assumptions = DEFAULT_ASSUMPTIONS,
    evidence: Evidence = Evidence.ALL,
) -> Analysis:
    """Searches for a linearization of one register's events, whose values must not include a key.

    The verdict is unknown if the search exceeds `budget` configurations. Raises HistoryError for
    operations other than read, write and cas.

    A short depth-first search finds a linearization for most valid histories. The rest of the
    budget goes to a breadth-first search, which is faster at proving that no linearization exists.
    """
    register = Register(ops, assumptions, evidence)
    if candidates := _candidates(register.known, limit=10 * budget):
        share = min(budget, DEPTH_FIRST_BUDGET + 2 * len(register.known))
        if analysis := _search(register, candidates, share, depth_first=True):
            return analysis
        if analysis := _search(register, candidates, budget - share, depth_first=False):
            return analysis
    return Analysis(None, reason("inconclusive", case="over-budget", budget=budget))


# The model


@dataclass(slots=True)
class Transition:
    """An operation's precondition on the register's state, and its effect."""

    operation: Operation
    precondition: frozenset[State] | None  # None allows any state
    next_state: State | None  # None if the operation only observes the register
    negated: bool = False  # if true, the state must not be in `precondition`

    def allows(self, state: State) -> bool:
        if self.precondition is None:
            return True
        if self.negated:
            return state not in self.precondition
        return state in self.precondition


class Register:
    """Translates a history into transitions, following the table in the module's docstring."""

    def __init__(
        self,
        ops: Sequence[Op],
        assumptions: Assumptions = DEFAULT_ASSUMPTIONS,
        evidence: Evidence = Evidence.ALL,
    ) -> None:
        self.assumptions, self.evidence = assumptions, evidence
        self._assumes_mismatch = assumptions.failed_cas == CAS_MISMATCH
        self._states: dict[Hashable, State] = {None: NULL}
        # The register value for each state id; the first two ids are ABSENT and NULL.
        self.values: list[Any] = [None, None]
        self.initial = ABSENT if assumptions.initial is None else self._state(assumptions.initial)

        self.operations = operations(ops)
        transitions = map(self._transition, self.operations)
        self.transitions = [transition for transition in transitions if transition]
        # `known` holds the operations with a known outcome, in completion order. `pending` holds
        # those with an unknown outcome, in invocation order.
        known = [
            transition for transition in self.transitions if not _is_pending(transition.operation)
        ]
        self.known = sorted(known, key=lambda transition: _end(transition.operation))
        self.pending = [
            transition for transition in self.transitions if _is_pending(transition.operation)
        ]

        # For each known operation: how many pending operations were invoked before it completed.
        starts = [pending.operation.invocation.index for pending in self.pending]
        self.pending_count = [bisect(starts, _end(known.operation)) for known in self.known]

    def value(self, state: State) -> Any:
        return NO_VALUE if state == ABSENT else self.values[state]

    def is_written(self, value: Any) -> bool:
        """Whether some operation that did not fail writes this value."""
        state = self._states.get(identity(value))
        return any(transition.next_state == state for transition in self.transitions)

    def _state(self, value: Any) -> State:
        """Returns the state that stands for a value, and allocates one if the value is new."""
        hashable = identity(value)
        if hashable not in self._states:
            self._states[hashable] = len(self.values)
            self.values.append(value)
        return self._states[hashable]

    def _states_matching(self, value: Any) -> frozenset[State]:
        return frozenset([ABSENT, NULL] if value is None else [self._state(value)])

    def _transition(self, op: Operation) -> Transition | None:
        """Returns an operation's transition, or None if it neither changes nor observes state."""
        if op.f not in ("read", "write", "cas"):
            raise HistoryError(
                f"cannot check :{op.f}; a register supports only :read, :write and :cas. Use -w to "
                "select another workload"
            )
        if op.type == "fail":
            return self._failure_transition(op)
        if op.f == "write":
            return Transition(op, None, self._state(op.value))
        if op.f == "cas":
            old, new = op.value
            return Transition(op, self._states_matching(old), self._state(new))
        nil_counts = self.evidence is Evidence.ALL or self._assumes_mismatch
        if op.type == "ok" and (op.value is not None or nil_counts):
            return Transition(op, self._states_matching(op.value), None)
        return None

    def _failure_transition(self, op: Operation) -> Transition | None:
        error = error_code(op.error)
        if op.f != "write" and error in NOT_FOUND_ERRORS and self.evidence >= Evidence.NOT_FOUND:
            return Transition(op, frozenset([ABSENT]), None)
        is_reported = error in MISMATCH_ERRORS and self.evidence is Evidence.ALL
        is_assumed = error is None and self._assumes_mismatch
        if op.f == "cas" and (is_reported or is_assumed):
            return Transition(op, self._states_matching(op.value[0]), None, negated=True)
        return None


def _is_pending(op: Operation | None) -> bool:
    """Whether an operation has an unknown outcome, and so may take effect at any later time."""
    return op is not None and op.end_index is None


def _end(op: Operation) -> float:
    """Returns the index of an operation's completion; infinity if it is pending."""
    return math.inf if op.end_index is None else op.end_index


# The search


@dataclass(slots=True, eq=False)
class Linearization:
    """A partial linearization, also called a path. It is a linked list from last step to first."""

    previous: Linearization | None
    transitions: list[Transition]  # one write or cas, or any number of read-only operations
    state: State  # the register's state after these transitions

    def links(self) -> Iterator[Linearization]:
        """Yields this path and its prefixes, longest first."""
        link: Linearization | None = self
        while link:
            yield link
            link = link.previous

    def backwards(self) -> Iterator[Transition]:
        """Yields the transitions, latest first."""
        for link in self.links():
            yield from reversed(link.transitions)

    def last_write(self) -> Operation | None:
        for transition in self.backwards():
            if transition.next_state is not None:
                return transition.operation
        return None


# A state of the search: (level, mask, used, path). The first `level` operations of `Register.known`
# are linearized, and so is operation `level + i` if bit i of `mask` is set. Making the mask
# relative to `level` keeps it to about one bit per process. `used` has a bit for each linearized
# operation of `Register.pending`, and `path` is the order chosen so far.
Configuration = tuple[int, int, int, Linearization]


def _candidates(known: list[Transition], limit: int) -> list[list[int]]:
    """Lists, for each level, the indices of the known operations that may be linearized next.

    At level i, the first i operations of `known` have been linearized. The candidates are operation
    i, and the later ones that were invoked before it completed. Returns [] if there are more than
    `limit` candidates in total.
    """
    starts = [transition.operation.invocation.index for transition in known]
    uninvoked = sorted(range(len(known)), key=lambda index: starts[index], reverse=True)
    invoked: set[int] = set()
    candidates = []
    total = 0
    for level, transition in enumerate(known):
        end = _end(transition.operation)
        while uninvoked and starts[uninvoked[-1]] < end:
            invoked.add(uninvoked.pop())

        total += len(invoked)
        if total > limit:
            return []
        candidates.append(sorted(invoked))
        invoked.discard(level)
    return [*candidates, []]


def _search(
    register: Register, candidates: list[list[int]], budget: int, depth_first: bool
) -> Analysis | None:
    """Explores configurations until it has a verdict. Returns None if the budget runs out.

    A configuration is *dominated* if the search has already visited one that differs only in having
    linearized a subset of its pending operations. The visited configuration allows every
    continuation that the dominated one does, so the dominated one is skipped. Breadth-first order
    tries shorter paths first, and among them those with fewer pending operations, so it wastes
    little work on dominated configurations.
    """
    cost = 0
    visited: dict[tuple[int, int, State], list[int]] = {}  # `used` masks, by level, mask and state
    queue: list[tuple[int, int, Configuration]] = []  # ordered by priority, then newest first
    reached: dict[int, dict[State, Linearization]] = {}  # an example path, by level and state
    successors: Iterable[Configuration] = [(0, 0, 0, Linearization(None, [], register.initial))]
    while True:
        for successor in successors:
            configuration = _observe(register, candidates, successor)
            level, mask, used, path = configuration
            if level == len(register.known):
                return Analysis(True, configs=[_knossos_config(register, path, math.inf)])

            others = visited.get((level, mask, path.state), [])
            # For bit masks, `other & used == other` means that `other` is a subset of `used`.
            is_dominated = any(other & used == other for other in others)
            if is_dominated:
                continue
            undominated = [other for other in others if other & used != used]
            visited[level, mask, path.state] = [*undominated, used]

            cost += 1 + (mask.bit_length() + used.bit_length()) // MASK_BITS_PER_BUDGET_UNIT
            if cost > budget:
                return None

            if depth_first:
                priority = 0
            else:
                # Order by the number of known operations in the path, and then of pending ones.
                known_count = level + mask.bit_count()
                priority = known_count * (len(register.pending) + 1) + used.bit_count()
            # `cost` grows with every push, and the heap pops the smallest item. So among equal
            # priorities, `-cost` puts the newest first.
            heappush(queue, (priority, -cost, configuration))

        if not queue:
            deepest = max(reached)
            return _explain(register, deepest, reached[deepest].values())

        _, _, configuration = heappop(queue)
        level, _, _, path = configuration
        reached.setdefault(level, {}).setdefault(path.state, path)
        successors = _successors(register, candidates[level], configuration)


def _observe(
    register: Register, candidates: list[list[int]], configuration: Configuration
) -> Configuration:
    """Linearizes every read-only operation that is legal in the current state.

    Doing so eagerly cannot rule out a linearization, because these operations do not change the
    state. The level is then advanced past all operations that have been linearized.
    """
    level, mask, used, path = configuration
    observed: list[Transition] = []
    while True:
        for index in candidates[level]:
            transition = register.known[index]
            bit = 1 << (index - level)
            if transition.next_state is None and not mask & bit and transition.allows(path.state):
                mask |= bit
                observed.append(transition)
        if not mask & 1:
            break
        while mask & 1:
            mask >>= 1
            level += 1

    if observed:
        path = Linearization(path, observed, path.state)
    return level, mask, used, path


def _successors(
    register: Register, candidates: list[int], configuration: Configuration
) -> Iterator[Configuration]:
    """Yields the configurations reached by linearizing one more write or cas.

    Depth-first search continues with the last configuration yielded, so the most promising choice
    comes last: the known operation that completed earliest. If several pending operations have the
    same precondition and effect, only the oldest is tried.
    """
    level, mask, used, path = configuration
    tried: set[tuple[frozenset[State] | None, State]] = set()
    for index in range(register.pending_count[level]):
        transition = register.pending[index]
        bit = 1 << index
        state = transition.next_state
        if state is None or used & bit or (transition.precondition, state) in tried:
            continue
        tried.add((transition.precondition, state))
        if state != path.state and transition.allows(path.state):
            yield level, mask, used | bit, Linearization(path, [transition], state)

    for index in reversed(candidates):
        transition = register.known[index]
        bit = 1 << (index - level)
        state = transition.next_state
        if state is not None and not mask & bit and transition.allows(path.state):
            yield level, mask | bit, used, Linearization(path, [transition], state)


# Explaining an invalid history


def _explain(register: Register, level: int, dead_ends: Iterable[Linearization]) -> Analysis:
    """Builds the analysis of a history in which `register.known[level]` cannot be linearized."""

    def known_writes_first(path: Linearization) -> tuple[bool, str]:
        return _is_pending(path.last_write()), show(register.value(path.state))

    failed = register.known[level]
    op = failed.operation
    paths = sorted(dead_ends, key=known_writes_first)[:MAX_FINAL_PATHS]
    return Analysis(
        valid=False,
        finding=_stale_read(register, failed, paths) or _non_linearizable(register, level, paths),
        configs=[_knossos_config(register, path, _end(op)) for path in paths],
        failed=op,
        operations=register.operations,
        final_paths=[_final_steps(register, path, op) for path in paths],
    )


def _stale_read(
    register: Register, failed: Transition, paths: Sequence[Linearization]
) -> Finding | None:
    """Returns a finding if `failed` is a read whose value had definitely been overwritten.

    The register must have held the value at some point. Every write that could have stored the
    value must have completed before the overwrite began, and the overwrite must have completed
    before the read began.
    """
    read = failed.operation
    if read.f != "read":
        return None

    source_ends = []
    for transition in register.transitions:
        stores_value = transition.next_state is not None and failed.allows(transition.next_state)
        if stores_value and transition.operation.invocation.index < _end(read):
            source_ends.append(_end(transition.operation))
    if not source_ends and not failed.allows(register.initial):
        return None

    last_source_end = max(source_ends, default=-1)
    for path in paths:
        write = path.last_write()
        if write is None:
            continue
        if last_source_end < write.invocation.index and _end(write) < read.invocation.index:
            return Finding(
                "stale-read",
                values=[read.value, register.value(path.state)],
                events=[read.invocation.index, write.invocation.index],
                details={"case": "absent"} if read.type == "fail" else {},
            )
    return None


def _non_linearizable(register: Register, level: int, paths: Sequence[Linearization]) -> Finding:
    """Returns a finding that lists the values the register could have held instead.

    The finding's "states" detail has one entry per value: [value, index of the write that stored
    it, index of an operation that observed that write]. To keep the message short, the indices are
    omitted if there are more than two values, and values from writes with an unknown outcome may be
    replaced by a count, "unknown_writes".
    """
    failed = register.known[level]
    op = failed.operation
    unknown_writes = None
    if len(paths) > 2 and _is_pending(paths[1].last_write()):
        paths = paths[:1]
        unknown_writes = register.pending_count[level]

    values = list(op.value) if op.f == "cas" else [op.value]
    events = [op.invocation.index]
    states = []
    for path in paths:
        value = register.value(path.state)
        indices = _origin_indices(path, op) if len(paths) <= 2 else []
        values.append(value)
        events += indices
        states.append([value, *indices])

    failed_write = _failed_source(register, op)
    if failed_write:
        events.append(failed_write.invocation.index)

    if failed.negated:
        case = "mismatch"
    elif op.type == "fail":
        case = "absent"
    else:
        case = op.f
    return Finding(
        "non-linearizable",
        values=values,
        events=events,
        details={
            "case": case,
            "states": states,
            "unknown_writes": unknown_writes,
            "failed_write": failed_write.invocation.index if failed_write else None,
        },
    )


def _origin_indices(path: Linearization, op: Operation) -> list[int]:
    """Returns the invocation indices of the path's last write and of its witness, if they exist."""
    origin = [path.last_write(), _witness(path, op)]
    return [operation.invocation.index for operation in origin if operation]


def _witness(path: Linearization, op: Operation) -> Operation | None:
    """Returns an operation that observed the path's last write and completed before `op` began.

    Such an operation proves that the write took effect before `op`. Returns None if the write
    itself had completed by then, because no further proof is needed.
    """
    write = path.last_write()
    if not write or _end(write) < op.invocation.index:
        return None

    for link in path.links():
        if link.transitions[0].operation is write:
            break
        for observer in link.transitions:
            if not observer.negated and _end(observer.operation) < op.invocation.index:
                return observer.operation
    return None


def _failed_source(register: Register, op: Operation) -> Operation | None:
    """Returns the latest failed write or cas that would explain `op` if it had taken effect.

    Returns None if an operation that did not fail also writes the value that `op` observed.
    """
    value = op.value[0] if op.f == "cas" else op.value
    if op.type != "ok" or op.f == "write" or register.is_written(value):
        return None

    earlier = [other for other in register.operations if other.invocation.index < _end(op)]
    suspects = (other for other in reversed(earlier) if _failed_to_write(other, value))
    for suspect in islice(suspects, MAX_SUSPECTS):
        events = _events_with_pending(earlier, suspect)
        if analyse(events, DEPTH_FIRST_BUDGET, register.assumptions, register.evidence).valid:
            return suspect
    return None


def _events_with_pending(ops: Sequence[Operation], suspect: Operation) -> list[Op]:
    """Returns the events of `ops`, without the suspect's completion, so that it may take effect."""
    invocations = [op.invocation for op in ops]
    completions = [op.completion for op in ops if op is not suspect and not _is_pending(op)]
    return sorted(invocations + completions, key=lambda event: event.index)


def _failed_to_write(op: Operation, value: Any) -> bool:
    """Whether `op` tried to write `value`, and failed for a reason other than its precondition."""
    if op.type != "fail" or op.f == "read":
        return False
    did_not_match = error_code(op.error) in {None, *NOT_FOUND_ERRORS, *MISMATCH_ERRORS}
    if op.f == "cas" and did_not_match:
        return False
    attempted = op.value[1] if op.f == "cas" else op.value
    return bool(identity(attempted) == identity(value))


def _final_steps(register: Register, path: Linearization, failed: Operation) -> list[Step]:
    """Returns the last steps of a path, followed by a step for the illegal operation `failed`."""
    steps = list(islice(_steps_backwards(register, path), MAX_PATH_STEPS))
    value = register.value(path.state)
    return [*reversed(steps), Step(failed, value, value)]


def _steps_backwards(register: Register, path: Linearization) -> Iterator[Step]:
    for link in path.links():
        if link.previous:
            before = register.value(link.previous.state)
            after = register.value(link.state)
            for transition in reversed(link.transitions):
                yield Step(transition.operation, before, after)


# Results in Knossos's format


def _knossos_results(analysis: Analysis) -> Results:
    valid = UNKNOWN if analysis.valid is None else analysis.valid
    outcome = {"op": _knossos_op(analysis.failed)} if analysis.failed else {"final-paths": List()}
    linearizable = keyed({"valid?": valid, "configs": List(analysis.configs), **outcome})
    timeline = keyed({"valid?": True})
    return keyed({"linearizable": linearizable, "timeline": timeline, "valid?": valid})


def _knossos_config(register: Register, path: Linearization, end_index: float) -> Results:
    """Returns Knossos's config for a path. Lists pending operations invoked before `end_index`."""
    linearized = [transition.operation for transition in path.backwards()]
    last_ok = next((op for op in linearized if op.type == "ok"), None)
    last_op = _knossos_op(last_ok) if last_ok else None

    linearized_indices = {op.invocation.index for op in linearized}
    pending = []
    for transition in register.pending:
        index = transition.operation.invocation.index
        if index < end_index and index not in linearized_indices:
            pending.append(_knossos_op(transition.operation))

    model = TaggedMap("knossos.model.CASRegister", keyed({"value": register.values[path.state]}))
    return keyed({"model": model, "last-op": last_op, "pending": pending})


def _knossos_op(op: Operation) -> Results:
    """Returns an operation's completion, or its invocation if it is pending."""
    event = op.invocation if _is_pending(op) else op.completion
    return keyed(
        {
            "process": op.process,
            "type": Keyword(event.type),
            "f": Keyword(op.f),
            "value": op.value,
            "index": event.index,
            "time": event.time,
        }
    )

"""Finds cycles in the dependencies of transactions, and says what they mean: Elle's method.

Transactions are serializable if they have an order in which each one sees the effects of those
before it. A history proves that a transaction comes before another in five ways, which are the
edges of a graph:

| edge     | T1 comes before T2 because                                          |
|----------|---------------------------------------------------------------------|
| ww       | T2 overwrote (or appended after) a version that T1 wrote            |
| wr       | T2 read a version that T1 wrote                                     |
| rw       | T2 overwrote (or appended after) a version that T1 read             |
| process  | one process ran T1, then T2                                         |
| realtime | T1 ended before T2 began                                            |

A cycle is a contradiction: each of its transactions would have to come before itself. The edges of
a cycle decide its type, and so the consistency models that it rules out (A. Adya, Weak consistency,
1999). `-process` or `-realtime` is added to a type if the cycle needs such an edge.

| type              | edges of the cycle                                        |
|-------------------|-----------------------------------------------------------|
| G0                | ww only                                                   |
| G1c               | ww, and at least one wr                                   |
| G-single-item     | exactly one rw                                            |
| G-nonadjacent-item| several rw, never two in a row                            |
| G2-item           | several rw, two of them in a row                          |

Some anomalies show without a cycle. The checkers for lists and for registers share these:

| type        | meaning                                                              |
|-------------|----------------------------------------------------------------------|
| G1a         | a read shows a write of a failed transaction                         |
| G1b         | a read shows a write that its own transaction followed by another    |
| lost-update | transactions read the same version, then all of them write the key   |

list_append.py and rw_register.py find the versions of each key, and further anomalies. This file
follows Elle 0.2.2, which Maelstrom uses (https://github.com/jepsen-io/elle), also where Elle makes
a choice: which cycle is an example of a type, and the type of an edge with several reasons.
cycles.py searches for the cycles, transactions.py reads the history, and consistency.py holds the
models.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from workbench.checkers.elle import consistency_models as consistency
from workbench.checkers.elle import graph as cycles
from workbench.checkers.elle.graph import (
    CYCLE_EDGES,
    EDGE_NAMES,
    PROCESS,
    REALTIME,
    RW,
    WR,
    WW,
    Access,
    Graph,
)
from workbench.checkers.elle.transactions import Transactions, Txn
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, clients, paired
from workbench.model.verdict import Verdict, reason, warning

MAX_EXAMPLES_PER_TYPE = 8  # in the results and in Elle's files
MIN_TXNS_TO_EXPECT_EDGES = 50
EMPTY_GRAPH: Final = "empty-transaction-graph"

Key = Any
Version = Any


def by_anomaly_type(findings: Iterable[Finding]) -> dict[str, list[Finding]]:
    """Groups findings by Jepsen's name for the anomaly: their "type", or else their code."""
    by_type: dict[str, list[Finding]] = {}
    for finding in findings:
        by_type.setdefault(finding.details.get("type", finding.code), []).append(finding)
    return by_type


class Versions:
    """The versions of each key, and the transactions that wrote and read them.

    The first version is None.
    """

    def __init__(self) -> None:
        self.writers: dict[tuple[Key, Version], list[Txn]] = defaultdict(list)
        self.readers: dict[tuple[Key, Version], list[Txn]] = defaultdict(list)
        self.next: dict[tuple[Key, Version], dict[Version, None]] = defaultdict(dict)
        self.unread: set[tuple[Key, Version]] = set()  # versions that no read shows; they come last

    def link(self, graph: Graph, loops: bool = False) -> None:
        """Adds the edges that follow from the versions.

        With `loops`, a transaction that reads its own later write has an edge to itself.
        """
        for (key, version), readers in self.readers.items():
            for writer in self.writers.get((key, version), ()):
                for reader in readers:
                    why = Access(key, version)
                    graph.link(writer.op.index, reader.op.index, WR, why, loops)
        for (key, version), followers in self.next.items():
            for after in followers:
                why = Access(key, version, after, (key, after) in self.unread)
                for writer in self.writers.get((key, after), ()):
                    for label, accesses in (WW, self.writers), (RW, self.readers):
                        for earlier in accesses.get((key, version), ()):
                            graph.link(earlier.op.index, writer.op.index, label, why)


# Edges of time


def link_processes(graph: Graph) -> None:
    """Links the consecutive committed transactions of each process."""
    last: dict[int | str, int] = {}
    for vertex, (op, _) in graph.pairs.items():
        if op.type == "ok":
            if op.process in last:
                graph.link(last[op.process], vertex, PROCESS)
            last[op.process] = vertex


def link_realtime(graph: Graph, ops: Iterable[Op]) -> None:
    """Links each committed transaction to those that began after its end.

    Nothing is known to come before a transaction without an invocation.

    Transitive edges are left out: T1 leaves `ended` when a transaction that began after T1 ends.
    Failed and open transactions may have no vertex. An edge to such a transaction cannot be part of
    a cycle, so the edge only marks the graph as not empty.
    """
    vertex_of = {invocation.index: vertex for vertex, (_, invocation) in graph.pairs.items()}
    ended: dict[int, None] = {}  # a set in order of insertion
    before: dict[int, list[int]] = {}
    for op in ops:
        if op.type == "invoke":
            vertex = vertex_of.get(op.index)
            if vertex is None:
                if ended:
                    graph.empty = False
                continue
            before[vertex] = list(ended)
            for earlier in ended:
                graph.link(earlier, vertex, REALTIME)
        elif op.type == "ok":
            for earlier in before.get(op.index, ()):
                ended.pop(earlier, None)
            ended[op.index] = None


# Anomalies without a cycle


def non_cycle_anomalies(history: Transactions, write: str) -> Iterator[Finding]:
    """Yields the anomalies that lists and registers share. `write` is the f of a write."""
    yield from _aborted_reads(history, write)
    yield from _intermediate_reads(history, write)
    yield from _lost_updates(history, write)


def _aborted_reads(history: Transactions, write: str) -> Iterator[Finding]:
    """Yields G1a: reads of a value that a failed transaction wrote."""
    failed = history.writers(history.failed, write)
    if not failed:
        return
    for txn, mop in history.reads:
        for value in mop.values_read:
            if writer := failed.get((mop.key, value)):
                events = txn.op, writer.op
                yield reason("aborted-read", *events, keys=[mop.key], values=[value], type="G1a")


def _intermediate_reads(history: Transactions, write: str) -> Iterator[Finding]:
    """Yields G1b: reads of a value that was not its transaction's last write to the key."""
    overwritten: dict[tuple[Key, Any], Txn] = {}  # the writer of each intermediate value
    for txn in history.events:
        last: dict[Key, Any] = {}
        for mop in txn.mops:
            if mop.f == write:
                if mop.key in last:
                    overwritten[mop.key, last[mop.key]] = txn
                last[mop.key] = mop.value
    if not overwritten:
        return
    for txn, mop in history.reads:
        value = mop.values_read[-1] if mop.values_read else None
        writer = overwritten.get((mop.key, value)) if value is not None else None
        if writer and writer.op.index != txn.op.index:
            events = txn.op, writer.op
            yield reason("intermediate-read", *events, keys=[mop.key], values=[value], type="G1b")


def _lost_updates(history: Transactions, write: str) -> Iterator[Finding]:
    """Yields the sets of transactions that read the same version of a key, and then wrote it."""
    updates: dict[tuple[Key, Any], list[Txn]] = defaultdict(list)
    for txn in history.oks:
        read: dict[Key, Any] = {}
        written: set[Key] = set()
        for mop in txn.mops:
            if mop.f != write:
                read.setdefault(mop.key, mop.value)
            elif mop.key in read and mop.key not in written:
                written.add(mop.key)
                updates[mop.key, read[mop.key]].append(txn)
    for (key, value), txns in updates.items():
        if len(txns) > 1:
            yield reason("lost-update", *(txn.op for txn in txns), keys=[key], values=[value])


# The verdict


@dataclass(frozen=True)
class Evidence:
    """A checker's findings in a history before the search for cycles."""

    graph: Graph  # without edges of time
    anomalies: list[Finding]  # those that show without a cycle
    warnings: Sequence[Finding] = ()  # faults that Elle overlooks
    # Reads of values that nobody wrote. Warnings in a valid history, reasons in an invalid one.
    garbage_reads: Sequence[Finding] = ()
    stale_reads: Sequence[Finding] = ()  # reported only for models with real time


def decide(
    ops: Sequence[Op],
    analyse: Callable[[Sequence[Op]], Evidence | Finding],
    models: Sequence[str],
    registers: bool = False,
) -> Verdict:
    """Searches for cycles, and returns the verdict.

    `analyse` returns a finding instead of evidence if the history cannot be checked.

    For registers, Maelstrom replaces Elle's verdict (maelstrom.workload.txn-rw-register/checker): a
    history without any edge is invalid, and a search that ended early does not make it unknown.
    """
    warnings = [*_changed_replies(ops)]
    try:
        prohibited = consistency.forbidden_anomalies(models)
        evidence = analyse(ops)
    except HistoryError as problem:
        evidence = reason("uncheckable-history", error=str(problem))
    if isinstance(evidence, Finding):
        return Verdict.of(None, {"error": evidence}, [evidence, *warnings])
    warnings += evidence.warnings
    if not prohibited:
        warnings.append(warning("vacuous-model", models=[*models]))
    if "G-single-item-realtime" in prohibited:
        warnings += evidence.stale_reads
    by_type = _all_anomalies(evidence, ops, prohibited, registers)
    if "internal" in by_type and "internal" not in prohibited:
        allowed = by_type["internal"][0].with_details(allowed_by=[*models])
        warnings.append(replace(allowed, severity="warning"))
    reported = _without_redundant({*by_type} & {*prohibited, EMPTY_GRAPH})
    if registers:
        prohibited |= {EMPTY_GRAPH}
    forbidden = [type for type in reported if type in prohibited]
    examples = {type: by_type[type][:MAX_EXAMPLES_PER_TYPE] for type in reported}
    entries: dict[str, Any] = {}
    if reported:
        weakest, stronger = consistency.ruled_out(by_type)
        entries = {
            "anomaly-types": [*map(Keyword, reported)],
            "anomalies": keyed(examples),
            "not": frozenset(map(Keyword, weakest)),
            "also-not": frozenset(map(Keyword, stronger)),
        }
    why = [replace(by_type[type][0], count=len(by_type[type])) for type in reported]
    why.sort(key=lambda finding: len(finding.operations))
    if forbidden:
        if forbidden != [EMPTY_GRAPH]:
            satisfied = _strongest(by_type, models)
            why.insert(
                0, reason("model-violated", models=[*models], types=forbidden, satisfied=satisfied)
            )
        causes = [replace(finding, severity="reason") for finding in evidence.garbage_reads]
        return Verdict.of(False, entries, [*causes, *why, *warnings], _files(examples))
    if registers or not reported:
        return Verdict.of(True, entries, [*evidence.garbage_reads, *warnings])
    return Verdict.of(None, {**entries, "error": why[0]}, [*why, *warnings], _files(examples))


def _strongest(anomalies: Iterable[str], models: Iterable[str]) -> list[str]:
    """Returns the strongest models that the history satisfies, among those weaker than `models`.

    Only models defined by cycles count, because Elle has no complete test for the others. If
    `models` need real-time edges, the graph has no process edges (see `_all_anomalies`).
    """
    below = consistency.weaker_than(map(consistency.model_name, models))
    prohibited = consistency.forbidden_anomalies(models)
    needs_realtime = any(type.endswith("-realtime") for type in prohibited)
    untested = PROCESS if needs_realtime else 0
    tested = {model for model in below & CYCLE_EDGES.keys() if not CYCLE_EDGES[model] & untested}
    hold = tested - consistency.impossible_models(anomalies)
    return [model for model in CYCLE_EDGES if model in hold - consistency.weaker_than(hold)]


def _all_anomalies(
    evidence: Evidence, ops: Sequence[Op], prohibited: frozenset[str], registers: bool
) -> dict[str, list[Finding]]:
    """Adds the edges of time that matter, and returns all anomalies by type."""
    graph = evidence.graph
    if any(type.endswith("-realtime") for type in prohibited):
        link_realtime(graph, clients(ops))
    elif any(type.endswith("-process") for type in prohibited):
        link_processes(graph)
    by_type = by_anomaly_type([*evidence.anomalies, *cycle_anomalies(graph)])
    if graph.empty:
        oks = sum(op.type == "ok" for op in clients(ops))
        case = "too-few" if oks < MIN_TXNS_TO_EXPECT_EDGES else "no-dependencies"
        by_type[EMPTY_GRAPH] = [reason(EMPTY_GRAPH, case=case, oks=oks, is_invalid=registers)]
    return by_type


def _files(examples: dict[str, list[Finding]]) -> dict[str, Any]:
    """Returns the data for Elle's files: a text for each type, and a drawing of each cycle."""
    texts = {f"elle/{type}.txt": group for type, group in examples.items() if type != EMPTY_GRAPH}
    return texts | {
        f"elle/{type}/{number}.svg": finding
        for type, group in examples.items()
        for number, finding in enumerate(group)
        if finding.code == "dependency-cycle"
    }


def _without_redundant(types: set[str]) -> list[str]:
    """Sorts types. Drops the mere existence of a cycle if another anomaly rules out its model."""
    specific_types = {type for type in types if not type.endswith("-cycle-exists")}
    models = consistency.impossible_models(specific_types)
    return sorted(types - {_existence_type(model) for model in CYCLE_EDGES if model in models})


def _existence_type(model: str) -> str:
    return f"{consistency.ADYA_NAMES.get(model, model)}-cycle-exists"


def _changed_replies(ops: Sequence[Op]) -> Iterator[Finding]:
    """Yields a warning for each reply whose micro-operations differ from those of its request."""
    for reply, request in paired(clients(ops)):
        if reply.type == "ok" and _without_results(reply) != _without_results(request):
            yield warning("changed-transaction", reply, values=[request.value, reply.value])


def _without_results(op: Op) -> Any:
    """Returns a transaction without the values of its reads."""
    forms = op.value if isinstance(op.value, list) else [op.value]
    return identity(
        [
            form[:2] if isinstance(form, list) and form[:1] == [Keyword("r")] else form
            for form in forms
        ]
    )


# Cycles


def cycle_anomalies(graph: Graph) -> Iterator[Finding]:
    """Yields the weakest models that each component rules out, and cycles that prove it."""
    for part in cycles.cyclic_subgraphs(graph.out):
        by_model = dict(cycles.cyclic_models(part))
        for model, cycle in by_model.items():
            yield reason(
                "cycle-exists",
                type=_existence_type(model),
                model=model,
                indices=sorted(cycle),
                edges=[name for label, name in EDGE_NAMES.items() if CYCLE_EDGES[model] & label],
                allows_rw=cycles.allows_rw(model),
            )
        candidates = [*by_model.values(), cycles.g_single_cycle(part)]
        proofs = {frozenset(cycle): cycle for cycle in candidates if cycle}
        yield from (_cycle(graph, cycle) for cycle in proofs.values())


def _cycle(graph: Graph, cycle: Sequence[int]) -> Finding:
    """Returns the finding for a cycle.

    Its "edges" lead from each transaction to the next. Each is [name] for an edge of time, and
    otherwise the name followed by the fields of an `Access`.
    """
    labels = graph.reasons(cycle)
    accesses = [*map(graph.why.get, zip(cycle, [*cycle[1:], cycle[0]], labels, strict=True))]
    return reason(
        "dependency-cycle",
        *(graph.pairs[vertex].completion for vertex in cycle),
        keys=[access.key for access in accesses if access],
        values=[value for access in accesses if access for value in (access.version, access.after)],
        type=cycles.type_of(labels),
        edges=[
            [EDGE_NAMES[label], *(access or ())]
            for label, access in zip(labels, accesses, strict=True)
        ],
    )

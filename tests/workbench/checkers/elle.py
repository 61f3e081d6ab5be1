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
from typing import Any, NamedTuple

from workbench.checkers import consistency, cycles, drawing
from workbench.checkers.cycles import (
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
from workbench.checkers.transactions import Transactions, Txn, describe, show
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, clients, paired
from workbench.model.verdict import Verdict, at, reason, warning

MAX_EXPLAINED_PER_TYPE = 8  # anomalies explained in words
MAX_CYCLE_STEPS_SHOWN = 40  # the middle of a longer cycle is left out
EMPTY_GRAPH = "empty-transaction-graph"

Key = Any
Version = Any


class Anomaly(NamedTuple):
    """An anomaly, and the events that show it: the transactions T1, T2, ..."""

    type: str
    words: str
    events: Sequence[Op] = ()
    # For each edge of a cycle: its kind, and a sentence on it. The last one leads to T1.
    steps: Sequence[tuple[str, str]] = ()


def anomaly(type: str, words: str, *txns: Txn) -> Anomaly:
    """Makes an anomaly whose words name transactions as T1, T2, ..."""
    legend = [f"  T{number} is {describe(txn.op)}" for number, txn in enumerate(txns, 1)]
    return Anomaly(type, "\n".join([f"{type}: {words}", *legend]), [txn.op for txn in txns])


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


def non_cycle_anomalies(history: Transactions, write: str) -> Iterator[Anomaly]:
    """Yields the anomalies that lists and registers share. `write` is the f of a write."""
    yield from _aborted_reads(history, write)
    yield from _intermediate_reads(history, write)
    yield from _lost_updates(history, write)


def _aborted_reads(history: Transactions, write: str) -> Iterator[Anomaly]:
    """Yields G1a: reads of a value that a failed transaction wrote."""
    failed = history.writers(history.failed, write)
    if not failed:
        return
    for txn, mop in history.reads:
        for value in mop.values_read:
            if writer := failed.get((mop.key, value)):
                words = (
                    f"T1 read {show(value)} in key {show(mop.key)}, which T2 wrote; but T2 failed, "
                    "so nobody may see it."
                )
                yield anomaly("G1a", words, txn, writer)


def _intermediate_reads(history: Transactions, write: str) -> Iterator[Anomaly]:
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
            words = (
                f"T1 read {show(value)} in key {show(mop.key)}, which T2 wrote; but T2 then wrote "
                "this key again. T1 saw half of T2."
            )
            yield anomaly("G1b", words, txn, writer)


def _lost_updates(history: Transactions, write: str) -> Iterator[Anomaly]:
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
            others = "others" if len(txns) > 2 else "other"
            words = (
                f"these {len(txns)} transactions read {show(value)} in key {show(key)}, and then "
                f"wrote the key. One came first: the {others} should have read its write."
            )
            yield anomaly("lost-update", words, *txns)


# The verdict


@dataclass(frozen=True)
class Evidence:
    """A checker's findings in a history before the search for cycles."""

    graph: Graph  # without edges of time
    anomalies: list[Anomaly]  # those that show without a cycle
    warnings: Sequence[Finding] = ()  # faults that Elle overlooks
    # Reads of values that nobody wrote. Warnings in a valid history, reasons in an invalid one.
    garbage_reads: Sequence[Finding] = ()
    stale_reads: Sequence[Finding] = ()  # reported only for models with real time


def decide(
    ops: Sequence[Op],
    analyse: Callable[[Sequence[Op]], Evidence],
    models: Sequence[str],
    registers: bool = False,
) -> Verdict:
    """Searches for cycles, and returns the verdict.

    For registers, Maelstrom replaces Elle's verdict (maelstrom.workload.txn-rw-register/checker): a
    history without any edge is invalid, and a search that ended early does not make it unknown.
    """
    warnings = [*_changed_replies(ops)]
    try:
        prohibited = consistency.forbidden_anomalies(models)
        evidence = analyse(ops)
    except HistoryError as problem:
        error = f"The history cannot be judged: {problem}."
        return Verdict.of(None, {"error": error}, [reason(error), *warnings])
    warnings += evidence.warnings
    if not prohibited:
        text = f"No anomaly of transactions speaks against {' or '.join(models)}, so any history "
        warnings.append(warning(f"{text}is valid. Try strict-serializable or serializable."))
    if "G-single-item-realtime" in prohibited:
        warnings += evidence.stale_reads
    by_type = _anomalies_by_type(evidence, ops, prohibited)
    if "internal" in by_type and "internal" not in prohibited:
        allowed = f"{by_type['internal'][0].words}\n  {' and '.join(models)} allows that."
        warnings.append(warning(allowed, *by_type["internal"][0].events))
    reported = _without_redundant({*by_type} & {*prohibited, EMPTY_GRAPH})
    if registers:
        prohibited |= {EMPTY_GRAPH}
    forbidden = [type for type in reported if type in prohibited]
    entries: dict[str, Any] = {}
    if reported:
        explanations = {
            type: [case.words for case in by_type[type][:MAX_EXPLAINED_PER_TYPE]]
            for type in reported
        }
        weakest, stronger = consistency.ruled_out(by_type)
        entries = {
            "anomaly-types": [*map(Keyword, reported)],
            "anomalies": keyed(explanations),
            "not": frozenset(map(Keyword, weakest)),
            "also-not": frozenset(map(Keyword, stronger)),
        }
    why = [_example(by_type[type]) for type in reported]
    why.sort(key=lambda finding: len(finding.text))
    files = _files(by_type[type] for type in reported if type != EMPTY_GRAPH)
    if forbidden:
        if forbidden == [EMPTY_GRAPH]:
            why.append(reason("The real Maelstrom calls such a run invalid."))
        else:
            verdict = f"The history is not {' and '.join(models)}: it has {', '.join(forbidden)}."
            why.insert(0, reason(f"{verdict} {_describe_strongest(by_type, models)}"))
        causes = [replace(finding, severity="reason") for finding in evidence.garbage_reads]
        return Verdict.of(False, entries, [*causes, *why, *warnings], files)
    if registers or not reported:
        return Verdict.of(True, entries, [*evidence.garbage_reads, *warnings])
    return Verdict.of(None, {**entries, "error": why[0].text}, [*why, *warnings], files)


def _describe_strongest(anomalies: Iterable[str], models: Iterable[str]) -> str:
    """Names the strongest models that hold, of those weaker than the judged ones.

    Only models defined by cycles count: Elle has no complete test for the others. For a model that
    needs edges of real time, the graph has no edges of processes (see `_anomalies_by_type`).
    """
    below = consistency.weaker_than(map(consistency.model_name, models))
    prohibited = consistency.forbidden_anomalies(models)
    needs_realtime = any(type.endswith("-realtime") for type in prohibited)
    untested = PROCESS if needs_realtime else 0
    tested = {model for model in below & CYCLE_EDGES.keys() if not CYCLE_EDGES[model] & untested}
    hold = tested - consistency.impossible_models(anomalies)
    strongest = [model for model in CYCLE_EDGES if model in hold - consistency.weaker_than(hold)]
    if not strongest:
        return "No weaker model holds."
    if len(strongest) == 1:
        return f"The strongest model that holds is {strongest[0]}."
    return f"The strongest models that hold are {', '.join(strongest[:-1])} and {strongest[-1]}."


MIN_TXNS_TO_EXPECT_EDGES = 50


def _anomalies_by_type(
    evidence: Evidence, ops: Sequence[Op], prohibited: frozenset[str]
) -> dict[str, list[Anomaly]]:
    """Adds the edges of time that matter, and returns all anomalies by type."""
    graph = evidence.graph
    if any(type.endswith("-realtime") for type in prohibited):
        link_realtime(graph, clients(ops))
    elif any(type.endswith("-process") for type in prohibited):
        link_processes(graph)
    by_type: dict[str, list[Anomaly]] = {}
    for case in [*evidence.anomalies, *cycle_anomalies(graph)]:
        by_type.setdefault(case.type, []).append(case)
    if graph.empty:
        count = sum(op.type == "ok" for op in clients(ops))
        words = "No transaction depends on another one, so there is nothing to judge. "
        if count < MIN_TXNS_TO_EXPECT_EDGES:
            words += "Run the test longer, or at a higher rate."
        else:
            words += f"Of {count:,} transactions, none read what another one wrote: "
            words += "do reads find writes?"
        by_type[EMPTY_GRAPH] = [Anomaly(EMPTY_GRAPH, words)]
    return by_type


def _example(anomalies: Sequence[Anomaly]) -> Finding:
    """Returns the first explanation of a type, and the number of the others."""
    first, more = anomalies[0], len(anomalies) - 1
    others = f"\n  And {more:,} more of the type {first.type}." if more else ""
    return reason(first.words + others, *first.events)


def _files(groups: Iterable[Sequence[Anomaly]]) -> dict[str, str]:
    """Returns Elle's files: each type in words, and a drawing of each cycle."""
    files = {}
    for anomalies in groups:
        type = anomalies[0].type
        texts = list(dict.fromkeys(case.words for case in anomalies))[:MAX_EXPLAINED_PER_TYPE]
        numbered = (f"{type} #{number}\n\n{words}" for number, words in enumerate(texts))
        files[f"elle/{type}.txt"] = "\n\n\n".join(numbered) + "\n"
        for number, case in enumerate(anomalies[:MAX_EXPLAINED_PER_TYPE]):
            if case.steps:
                heading = case.words.split("\n")[0]
                files[f"elle/{type}/{number}.svg"] = drawing.cycle(heading, case.events, case.steps)
    return files


def _without_redundant(types: set[str]) -> list[str]:
    """Sorts types. Drops the mere existence of a cycle if another anomaly rules out its model."""
    specific_types = {type for type in types if not type.endswith("-cycle-exists")}
    models = consistency.impossible_models(specific_types)
    return sorted(types - {_existence_type(model) for model in CYCLE_EDGES if model in models})


def _existence_type(model: str) -> str:
    return f"{consistency.ADYA_NAMES.get(model, model)}-cycle-exists"


def _changed_replies(ops: Sequence[Op]) -> Iterator[Finding]:
    """Warns of the first reply with a transaction other than that of its request."""
    replies = [(op, request) for op, request in paired(clients(ops)) if op.type == "ok"]
    changed = [
        (reply, request)
        for reply, request in replies
        if _without_results(reply) != _without_results(request)
    ]
    if changed:
        reply, request = changed[0]
        yield warning(
            f"Process {reply.process} asked for {show(request.value)}, but the reply "
            f"{at(reply)} is about {show(reply.value)}. A reply must have the reads and writes of "
            f"its request. The verdict is about the replies, as in Maelstrom "
            f"(such replies: {len(changed):,} of {len(replies):,}).",
            reply,
        )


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


def cycle_anomalies(graph: Graph) -> Iterator[Anomaly]:
    """Yields the weakest models that each component rules out, and cycles that prove it."""
    for part in cycles.cyclic_subgraphs(graph.out):
        by_model = dict(cycles.cyclic_models(part))
        for model, cycle in by_model.items():
            yield _existence_anomaly(model, sorted(cycle))
        candidates = [*by_model.values(), cycles.g_single_cycle(part)]
        proofs = {frozenset(cycle): cycle for cycle in candidates if cycle}
        yield from (_explain(graph, cycle) for cycle in proofs.values())


def _explain(graph: Graph, cycle: Sequence[int]) -> Anomaly:
    """Explains a cycle with a numbered list of its steps, and a drawing."""
    labels = graph.reasons(cycle)
    type, count = cycles.type_of(labels), len(cycle)
    txns = [graph.pairs[vertex].completion for vertex in cycle]
    subject = f"these {count} transactions have" if count > 1 else "this transaction has"
    steps: list[tuple[str, str]] = []
    for number, label in enumerate(labels):
        after = (number + 1) % count
        words = _explain_edge(graph, cycle[number], cycle[after], label, number + 1, after + 1)
        words = f"T{number + 1} comes before T{after + 1}, since {words}."
        steps.append((EDGE_NAMES[label], words))
    lines = [
        f"{type}: {subject} no possible order.",
        *_without_middle([f"  T{number} is {describe(op)}" for number, op in enumerate(txns, 1)]),
        *_without_middle([f"  {number}. {words}" for number, (_, words) in enumerate(steps, 1)]),
        "  So T1 would come before itself, which is impossible.",
    ]
    return Anomaly(type, "\n".join(lines), txns, steps)


def _explain_edge(
    graph: Graph, vertex: int, other: int, label: int, number: int, after: int
) -> str:
    """Explains an edge, from transaction `number` of a cycle to `after`."""
    (a, _), (b, invocation) = graph.pairs[vertex], graph.pairs[other]
    if label == PROCESS:
        return f"process {a.process} ran T{number} before T{after}"
    if label == REALTIME:
        return f"T{number} ended (event {a.index}) before T{after} began (event {invocation.index})"
    key, version, written, unread = graph.why[vertex, other, label]
    name, value = show(key), show(version)
    if label == WR and a is b:
        return f"T{number} read {value} in key {name} before it wrote this value"
    if label == WR:
        return f"T{after} read {value} in key {name}, which T{number} wrote"
    words = f"T{number} read key {name} before any write, and T{after} wrote {show(written)}"
    if version is not None:
        verb = "wrote" if label == WW else "read"
        words = (
            f"T{number} {verb} {value} in key {name}, and T{after} wrote the next value, "
            f"{show(written)}"
        )
    if unread:
        words += " (no read shows this write, so it comes after all that are read)"
    return words


def _without_middle(lines: list[str]) -> list[str]:
    if len(lines) <= MAX_CYCLE_STEPS_SHOWN:
        return lines
    half = MAX_CYCLE_STEPS_SHOWN // 2
    return [*lines[:half], f"  ... {len(lines) - 2 * half} more ...", *lines[-half:]]


def _existence_anomaly(model: str, vertices: list[int]) -> Anomaly:
    type = _existence_type(model)
    kinds = [name for reason, name in EDGE_NAMES.items() if CYCLE_EDGES[model] & reason]
    after = ", each of which an rw edge may follow," if cycles.allows_rw(model) else ""
    words = (
        f"{type}: the edges {' '.join(kinds)}{after} form a cycle among the transactions with "
        f"the indices {show(vertices)}. So the history is not {model}."
    )
    return Anomaly(type, words)

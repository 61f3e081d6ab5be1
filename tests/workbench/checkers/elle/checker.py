"""Turns the anomalies of a transactional history into a verdict."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from workbench.checkers.elle.consistency_models import (
    boundary,
    cycle_exists_type,
    forbidden_anomalies,
    model_name,
    violated_models,
    weaker_than,
)
from workbench.checkers.elle.graph import CYCLE_EDGES, PROCESS, Graph, cycle_anomalies
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, client_events, completed_operations
from workbench.model.verdict import Verdict, reason, warning

MAX_EXAMPLES_PER_TYPE = 8
MIN_TXNS_TO_EXPECT_EDGES = 50
# Elle reports this anomaly if no transaction depends on another, which is normal in a short run.
EMPTY_GRAPH: Final = "empty-transaction-graph"

Anomalies = dict[str, list[Finding]]  # by Elle's name for the anomaly


@dataclass(frozen=True)
class Inference:
    """What `list_append` or `rw_register` infers from a history before the search for cycles."""

    graph: Graph  # without process and real-time edges
    anomalies: list[Finding]
    # The remaining fields hold anomalies that Elle misses, so they never decide the verdict.
    warnings: Sequence[Finding] = ()
    # Reads of values that no transaction wrote. If the history is invalid for another reason, these
    # reads are reported as part of the explanation; otherwise they are warnings.
    garbage_reads: Sequence[Finding] = ()
    stale_reads: Sequence[Finding] = ()  # reported only if the model requires real-time order


def check_transactions(
    ops: Sequence[Op],
    infer: Callable[[Sequence[Op]], Inference | Finding],
    models: Sequence[str],
    empty_graph_is_invalid: bool = False,
) -> Verdict:
    """Checks a history against consistency models (elle.txn/result-map).

    If the history cannot be checked, `infer` returns a finding or raises HistoryError, and the
    verdict is unknown. By default it is also unknown if no transaction depends on another.
    """
    warnings = list(_changed_replies(ops))
    try:
        forbidden = forbidden_anomalies(models)
        inference = infer(ops)
    except HistoryError as error:
        inference = reason("uncheckable-history", error=str(error))
    if isinstance(inference, Finding):
        return Verdict.of(None, {"error": inference}, [inference, *warnings])

    anomalies = _all_anomalies(inference, client_events(ops), forbidden, empty_graph_is_invalid)
    warnings += _warnings(inference, anomalies, models)
    types = _without_redundant(anomalies.keys() & {*forbidden, EMPTY_GRAPH})
    if not types:
        return Verdict.of(True, {}, [*inference.garbage_reads, *warnings])

    examples = {type: anomalies[type][:MAX_EXAMPLES_PER_TYPE] for type in types}
    weakest, stronger = boundary(anomalies)
    entries: dict[str, Any] = {
        "anomaly-types": [Keyword(type) for type in types],
        "anomalies": keyed(examples),
        "not": frozenset(map(Keyword, weakest)),
        "also-not": frozenset(map(Keyword, stronger)),
    }

    garbage_reads = [replace(finding, severity="reason") for finding in inference.garbage_reads]
    violations = [type for type in types if type != EMPTY_GRAPH]
    # An empty graph is worth reporting only if there is no real anomaly.
    if violations:
        reasons = [*garbage_reads, *_explain_violations(violations, anomalies, models)]
    elif empty_graph_is_invalid:
        reasons = garbage_reads or anomalies[EMPTY_GRAPH]
    else:
        empty_graph = anomalies[EMPTY_GRAPH][0]
        return Verdict.of(None, {**entries, "error": empty_graph}, [empty_graph, *warnings])
    return Verdict.of(False, entries, [*reasons, *warnings], _files(examples))


def by_anomaly_type(findings: Iterable[Finding]) -> Anomalies:
    """Groups findings by their "type" detail, or by their code if they have none."""
    anomalies: Anomalies = {}
    for finding in findings:
        type = finding.details.get("type", finding.code)
        anomalies.setdefault(type, []).append(finding)
    return anomalies


def _all_anomalies(
    inference: Inference, ops: Sequence[Op], forbidden: set[str], empty_graph_is_invalid: bool
) -> Anomalies:
    """Adds the real-time or process edges that the models need, and searches for cycles."""
    graph = inference.graph
    if _needs_realtime(forbidden):
        graph.link_realtime(ops)
    elif any(type.endswith("-process") for type in forbidden):
        graph.link_processes()

    findings = [*inference.anomalies, *cycle_anomalies(graph)]
    if graph.is_empty:
        oks = sum(op.type == "ok" for op in ops)
        case = "too-few" if oks < MIN_TXNS_TO_EXPECT_EDGES else "no-dependencies"
        findings.append(reason(EMPTY_GRAPH, case=case, oks=oks, is_invalid=empty_graph_is_invalid))
    return by_anomaly_type(findings)


def _needs_realtime(forbidden: Iterable[str]) -> bool:
    return any(type.endswith("-realtime") for type in forbidden)


def _without_redundant(types: set[str]) -> list[str]:
    """Returns the anomaly types in sorted order, without redundant ones.

    X-cycle-exists is redundant if a more specific anomaly already violates model X.
    """
    specific = {type for type in types if not type.endswith("-cycle-exists")}
    redundant = {cycle_exists_type(model) for model in violated_models(specific)}
    return sorted(types - redundant)


def _explain_violations(
    types: list[str], anomalies: Anomalies, models: Sequence[str]
) -> list[Finding]:
    """Returns a summary, and then one example of each anomaly type, with the shortest first."""
    satisfied = _strongest_satisfied(anomalies, models)
    summary = reason("model-violated", models=[*models], types=types, satisfied=satisfied)

    examples = [replace(anomalies[type][0], count=len(anomalies[type])) for type in types]
    examples.sort(key=lambda finding: len(finding.events))
    return [summary, *examples]


def _strongest_satisfied(anomalies: Anomalies, models: Sequence[str]) -> list[str]:
    """Returns the strongest models that the history satisfies, among those weaker than `models`.

    Only models defined by cycles count, because Elle has no complete test for the others. If
    `models` need real-time edges, the graph was built without process edges, so the strong-session
    models were not tested and are left out.
    """
    missing_edges = PROCESS if _needs_realtime(forbidden_anomalies(models)) else 0
    tested = {model for model, edges in CYCLE_EDGES.items() if not edges & missing_edges}
    weaker = weaker_than(map(model_name, models))
    satisfied = (tested & weaker) - violated_models(anomalies)
    strongest = satisfied - weaker_than(satisfied)
    return [model for model in CYCLE_EDGES if model in strongest]


def _files(examples: Anomalies) -> dict[str, Any]:
    """Returns the data for Elle's files: a text file per anomaly type, and a diagram per cycle."""
    texts = {f"elle/{type}.txt": group for type, group in examples.items() if type != EMPTY_GRAPH}
    diagrams = {}
    for type, group in examples.items():
        for number, finding in enumerate(group):
            if finding.code == "dependency-cycle":
                diagrams[f"elle/{type}/{number}.svg"] = finding
    return texts | diagrams


def _warnings(
    inference: Inference, anomalies: Anomalies, models: Sequence[str]
) -> Iterator[Finding]:
    forbidden = forbidden_anomalies(models)
    yield from inference.warnings
    if not forbidden:
        yield warning("vacuous-model", models=[*models])
    if "G-single-item-realtime" in forbidden:
        yield from inference.stale_reads
    if "internal" in anomalies and "internal" not in forbidden:
        example = anomalies["internal"][0].with_details(allowed_by=[*models])
        yield replace(example, severity="warning")


def _changed_replies(ops: Sequence[Op]) -> Iterator[Finding]:
    """Yields a warning for each reply whose micro-ops differ from those of its request."""
    for operation in completed_operations(ops):
        request, reply = operation.invocation, operation.completion
        if reply.type == "ok" and _without_read_values(reply) != _without_read_values(request):
            yield warning("changed-transaction", reply, values=[request.value, reply.value])


def _without_read_values(op: Op) -> Any:
    mops = op.value if isinstance(op.value, list) else [op.value]
    stripped = []
    for mop in mops:
        is_read = isinstance(mop, list) and mop[:1] == [Keyword("r")]
        stripped.append(mop[:2] if is_read else mop)
    return identity(stripped)

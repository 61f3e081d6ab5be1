"""The summary of a run: a table of its operations, its diagnostics, and its results."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from workbench import store
from workbench.clock import milliseconds
from workbench.explain.node_bugs import isolated_nodes
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import OUTCOMES, Op, Operation, clients, operations, outcome
from workbench.model.record import Record
from workbench.model.verdict import Results, get
from workbench.report import witness
from workbench.report.diagnostics import render, rendered
from workbench.workloads import workload_of

COLUMNS = ("", "operations", *OUTCOMES, "median", "p95", "max")
QUANTILES = (0.5, 0.95, 1)  # of the latencies: median, p95, max


def quantile(sorted_numbers: Sequence[float], part: float) -> float:
    """Returns a quantile of sorted numbers: the smallest that a `part` of them does not exceed."""
    return sorted_numbers[max(0, math.ceil(part * len(sorted_numbers)) - 1)]


def summary(history: Sequence[Op], results: Results) -> list[str]:
    """Returns the lines of the table; none if no operation completed."""
    ops = operations(clients(history))
    if not get(results, "stats", "count"):
        return []
    rows = table(ops)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    messages = get(results, "net", "servers", "msgs-per-op")
    latencies = _stable_latencies(results)
    traffic = f"{messages:,.2f} messages between servers per operation{latencies}."
    return [
        *(
            "  ".join([name.ljust(widths[0]), *map(str.rjust, cells, widths[1:])])
            for name, *cells in rows
        ),
        f"{served_fraction(ops):.1%} of the operations were served. {legend(ops)}",
        *([traffic] if messages else []),
    ]


def served_fraction(ops: Sequence[Operation]) -> float:
    """Returns the fraction of operations that were ok or rejected."""
    return sum(outcome(op) in ("ok", "rejected") for op in ops) / len(ops)


def legend(ops: Iterable[Operation]) -> str:
    """Explains the columns of the table."""
    text = "Latencies are in ms, of ok operations."
    if "rejected" in map(outcome, ops):
        text += "\nRejected counts as served: no such key (error 20), or a cas mismatch (error 22)."
    return text


def table(all_ops: Iterable[Operation]) -> list[list[str]]:
    """Counts operations by kind and outcome, with the latencies of those that were ok.

    Operations that were in flight at the end count as unknown.
    """
    kinds: dict[str, list[Operation]] = defaultdict(list)
    for op in all_ops:
        kinds[op.f].append(op)
    rows = sorted(kinds.items())
    if len(rows) > 1:
        rows.append(("all", [op for ops in kinds.values() for op in ops]))
    cells = [[*COLUMNS]]
    for name, ops in rows:
        count = Counter(map(outcome, ops))
        latencies = sorted(op.latency for op in ops if op.type == "ok")
        numbers = [len(ops), *(count[name] for name in OUTCOMES)]
        times = [milliseconds(quantile(latencies, q)) if latencies else "-" for q in QUANTILES]
        cells.append([name, *(f"{number:,}" for number in numbers), *times])
    return cells


def _stable_latencies(results: Results) -> str:
    """Names the stable latencies of broadcast and g-set, in ms, which a challenge limits.

    If elements are lost, the latencies of the others would look like a slow spreading.
    """
    latencies = get(results, "workload", "stable-latencies")
    if not latencies or get(results, "workload", "lost"):
        return ""
    return f"; stable latencies: median {latencies[0.5]:,} ms, maximum {latencies[1]:,} ms"


def safety_warnings(findings: Sequence[Finding]) -> str:
    """Returns "2 safety warnings", or "" if there are none."""
    count = sum(finding.severity == "warning" and finding.is_safety for finding in findings)
    return "" if not count else "1 safety warning" if count == 1 else f"{count} safety warnings"


def conclusion(record: Record, findings: Sequence[Finding]) -> Iterator[str]:
    """Yields the text to print after a run. A cause precedes its effects."""
    if table := summary(record.history, record.results):
        yield "\n".join(["", *table, *filter(None, [workload_of(record.options).legend]), ""])
    for finding in findings:
        text = render(finding, record)
        yield f"{text}\n" if finding.severity == "cause" else text
    if record.valid and any(finding.severity == "warning" for finding in findings):
        yield "Warnings do not affect the verdict unless you pass --strict."
    if drawings := store.drawings(record.folder):
        more = f" and {len(drawings) - 1:,} more" if len(drawings) > 1 else ""
        folder = record.folder.relative_to(Path.cwd())
        yield f"Diagram: {folder}/{drawings[0]}{more}"


def describe_failure(record: Record) -> str:
    """Returns the first reason for a failure, for display next to its trace."""
    findings = filter(None, [witness.first_reason(record), *isolated_nodes(record)])
    return "\n".join(render(finding, record, label=False) for finding in findings)


def results_map(record: Record, findings: Sequence[Finding] = ()) -> Results:
    """Returns the content of results.edn: the findings as data and text, and then the results."""
    forms = [finding.to_edn() | {Keyword("text"): finding} for finding in findings]
    # The verdict must stay the last entry, where `serve` looks for it.
    results: Results = rendered(
        ({Keyword("findings"): forms} if forms else {}) | record.results, record
    )
    return results

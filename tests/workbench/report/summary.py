"""The summary of a finished run: a table of its operations, its findings, and results.edn."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from workbench.clock import milliseconds
from workbench.explain.node_bugs import isolated_nodes
from workbench.model.edn import Keyword, keyed
from workbench.model.finding import Finding
from workbench.model.history import OUTCOMES, Operation, operations, outcome
from workbench.model.record import Record
from workbench.model.verdict import Results
from workbench.report import witness
from workbench.report.diagnostics import render, rendered
from workbench.report.diagnostics.template import percent
from workbench.store import run_files
from workbench.workloads import workload_of

LATENCY_QUANTILES = {"median": 0.5, "p95": 0.95, "max": 1}


def conclusion(record: Record, findings: Sequence[Finding]) -> Iterator[str]:
    """Yields the paragraphs to print after a run."""
    if lines := summary(record):
        if legend := workload_of(record.options).legend:
            lines.append(legend)
        yield "\n".join(["", *lines, ""])
    for finding in findings:
        text = render(finding, record)
        yield f"{text}\n" if finding.severity == "cause" else text
    if record.valid and any(finding.severity == "warning" for finding in findings):
        yield "Warnings do not affect the verdict unless you pass --strict."
    if drawings := run_files.drawings(record.folder):
        more = f" and {len(drawings) - 1:,} more" if len(drawings) > 1 else ""
        yield f"Diagram: {record.folder.relative_to(Path.cwd()) / drawings[0]}{more}"


def summary(record: Record) -> list[str]:
    """Returns the lines of the operations table and its footer, or [] if no operation completed."""
    if not record.operation_count:
        return []
    ops = operations(record.history)
    lines = _align_columns(table(ops))
    lines.append(f"{percent(served_fraction(ops))} of operations were served. {table_legend(ops)}")
    if messages_per_op := record.messages_per_op:
        lines.append(f"Servers exchanged {messages_per_op:,.2f} messages per operation.")
        if latencies := record.stable_latencies:
            values = ", ".join(f"{name} {latency:,} ms" for name, latency in latencies.items())
            lines[-1] += f" Stable latency: {values}."
    return lines


def _align_columns(rows: Sequence[Sequence[str]]) -> list[str]:
    """Lays out a table, with its first column aligned left and the others aligned right."""
    name_width, *widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = []
    for name, *cells in rows:
        padded = [cell.rjust(width) for cell, width in zip(cells, widths, strict=True)]
        lines.append("  ".join([name.ljust(name_width), *padded]))
    return lines


def table(ops: Sequence[Operation]) -> list[list[str]]:
    """Returns a header, and a row of outcomes and latencies for each kind of operation.

    Operations that were still in flight at the end count as unknown.
    """
    kinds = sorted({op.f for op in ops})
    rows = [_row(kind, [op for op in ops if op.f == kind]) for kind in kinds]
    if len(rows) > 1:
        rows.append(_row("all", ops))
    return [["", "operations", *OUTCOMES, *LATENCY_QUANTILES], *rows]


def _row(name: str, ops: Sequence[Operation]) -> list[str]:
    by_outcome = Counter(map(outcome, ops))
    counts = [f"{by_outcome[column]:,}" for column in OUTCOMES]
    latencies = sorted(op.latency for op in ops if op.type == "ok")
    quantiles = [
        milliseconds(_quantile(latencies, fraction)) if latencies else "-"
        for fraction in LATENCY_QUANTILES.values()
    ]
    return [name, f"{len(ops):,}", *counts, *quantiles]


def _quantile(sorted_values: Sequence[float], fraction: float) -> float:
    """Computes a quantile by the nearest-rank method."""
    return sorted_values[math.ceil(fraction * len(sorted_values)) - 1]


def table_legend(ops: Iterable[Operation]) -> str:
    text = "Latencies are in ms and cover only ok operations."
    if "rejected" in map(outcome, ops):
        text += "\nRejected operations (missing key or cas mismatch) count as served."
    return text


def served_fraction(ops: Sequence[Operation]) -> float:
    """Returns the fraction of operations that were ok or rejected."""
    return sum(outcome(op) in ("ok", "rejected") for op in ops) / len(ops)


def reason_for_verdict(record: Record, findings: Sequence[Finding]) -> Finding | None:
    """Returns the finding that decided a verdict other than valid. Of several, the gravest."""
    metadata = record.metadata
    reasons = [finding for finding in findings if finding.severity == "reason"]
    if record.validity("workload") is False:
        # Put the findings of the workload's checker first.
        reasons.sort(key=lambda finding: finding not in metadata.checker_findings)
    first_reason = reasons[0] if reasons else None
    return metadata.search_reason or metadata.violation or metadata.abort or first_reason


def caveats(record: Record, findings: Sequence[Finding]) -> str:
    """Returns what qualifies a valid verdict, such as "2 safety warnings and 1 outage", or ""."""
    warnings = [finding for finding in findings if finding.severity == "warning"]
    codes = [finding.code for finding in findings]
    counts = {
        "safety warning": sum(warning.is_safety for warning in warnings),
        "outage": codes.count("stopped-serving"),
        "unconfirmed counterexample": (record.folder / run_files.COUNTEREXAMPLE_FOLDER).exists(),
        "search that tried nothing": record.metadata.is_search_empty,
        "nemesis that cut no link": "no-link-cut" in codes,
    }
    phrases = [
        f"1 {name}" if count == 1 else f"{count} {name}s" for name, count in counts.items() if count
    ]
    return " and ".join(phrases)


def describe_failure(record: Record) -> str:
    """Returns the text that explains a failure, for display next to its trace."""
    findings = filter(None, [witness.first_reason(record), *isolated_nodes(record)])
    return "\n".join(render(finding, record, label=False) for finding in findings)


def results_map(record: Record, findings: Sequence[Finding] = ()) -> Results:
    """Returns the content of results.edn: Maelstrom's entries, and the findings as data and text.

    Scripts grep this file, so Maelstrom's entries keep their order, with :perf first.
    """
    valid = keyed({"valid?": True})
    perf = keyed({"latency-graph": valid, "rate-graph": valid}) | valid
    entries: dict[str, object] = {"perf": perf}
    if findings:
        # `rendered` replaces the finding under :text with its text.
        entries["findings"] = [
            finding.to_edn() | {Keyword("text"): finding} for finding in findings
        ]
    results: Results = keyed(entries) | record.results
    return dict(rendered(results, record))

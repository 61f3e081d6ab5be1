"""Bugs in the nodes: violated Raft invariants, protocol warnings, and errors on stderr."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from workbench.checkers import raft
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.record import Record
from workbench.store import node_log, tracebacks
from workbench.workloads import workload_of

MAX_ERRORS = 3


def raft_violation(record: Record) -> Iterator[Finding]:
    """Yields the findings of the Raft checker, unless --strict made them the verdict's reason."""
    violation = record.metadata.violation
    for finding in raft.check(record, workload_of(record.options).is_linearizable):
        if not (violation and violation.code == finding.code):
            yield _promoted(record, finding)


def live(record: Record) -> list[Finding]:
    """Returns the findings that were made while the test ran."""
    return [_promoted(record, finding) for finding in record.metadata.live_findings]


def _promoted(record: Record, finding: Finding) -> Finding:
    """Turns a warning into a cause if the run is invalid."""
    is_warning = finding.severity == "warning"
    return replace(finding, severity=record.cause_or("warning")) if is_warning else finding


def failures(record: Record) -> Iterator[Finding]:
    """Yields the errors that nodes logged. In an invalid run they are causes."""
    for finding in failures_in_logs(record.folder, record.metadata.abort):
        yield replace(finding, severity=record.cause_or("note"))


def failures_in_logs(folder: Path, abort: Finding | None = None) -> Iterator[Finding]:
    """Yields the errors in the nodes' logs, except the one that `abort` already reports.

    Errors at the same location that differ only in their numbers are counted as one.
    """
    groups: dict[tuple[str, str], tuple[tracebacks.Failure, Counter[str]]] = {}
    for log in sorted((folder / "node-logs").iterdir()):
        lines = (
            text for _, text in node_log.read(log) if not text.startswith(node_log.MARK_PREFIX)
        )
        for failure in tracebacks.failures(lines):
            key = re.sub(r"\d+", "0", failure.error), failure.place
            groups.setdefault(key, (failure, Counter()))[1][log.stem] += 1
    for failure, nodes in [*groups.values()][:MAX_ERRORS]:
        details = {"error": shorten(failure.error), "location": failure.place}
        if not (abort and all(abort.details.get(name, "") == details[name] for name in details)):
            yield Finding("node-error", "note", [*nodes], count=nodes.total(), details=details)

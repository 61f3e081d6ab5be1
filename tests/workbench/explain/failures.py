"""Errors that nodes report on stderr."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.record import Record
from workbench.store import node_log, tracebacks

MAX_ERRORS = 3
MAX_ERROR_CHARS = 300


def live(record: Record) -> Iterator[Finding]:
    """Yields the findings that the test made while it ran."""
    for finding in record.metadata.live_findings.values():
        is_fault = finding.severity == "warning"
        yield replace(finding, severity=record.cause_or("warning")) if is_fault else finding


def failures(record: Record) -> Iterator[Finding]:
    """Reports the errors after which nodes went on. In an invalid run they come first."""
    for finding in failures_in_logs(record.folder, record.metadata.early_end):
        yield replace(finding, severity=record.cause_or("note"))


def failures_in_logs(folder: Path, known_text: str = "") -> Iterator[Finding]:
    """Yields the failures in the nodes' logs, unless `known_text` has their error and place.

    Failures at one place, with errors that differ only in numbers, count as one.
    """
    groups: dict[tuple[str, str], tuple[tracebacks.Failure, Counter[str]]] = {}
    for log in sorted((folder / "node-logs").iterdir()):
        lines = (
            text for _, text in node_log.read(log) if not text.startswith(node_log.MARK_PREFIX)
        )
        for failure in tracebacks.failures(lines):
            key = re.sub(r"\d+", "0", failure.error), failure.place
            groups.setdefault(key, (failure, Counter()))[1][log.stem] += 1
    new_failures = [
        (failure, nodes)
        for failure, nodes in groups.values()
        if _excerpt(failure) not in known_text or failure.place not in known_text
    ]
    for failure, nodes in new_failures[:MAX_ERRORS]:
        errors = f"{nodes.total():,} errors" if nodes.total() > 1 else "an error"
        place = f" at {failure.place}" if failure.place else ""
        yield Finding(
            f"{', '.join(nodes)} reported {errors}{place}: {_excerpt(failure)}",
            f"    see {', '.join(f'node-logs/{node}.log' for node in nodes)}",
            "note",
            node=next(iter(nodes)),
            topic=f"{failure}",
        )


def _excerpt(failure: tracebacks.Failure) -> str:
    return shorten(failure.error, MAX_ERROR_CHARS)

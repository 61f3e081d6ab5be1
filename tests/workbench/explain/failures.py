"""Errors that nodes report on stderr."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from ..files import node_log, tracebacks
from ..files.finding import Finding
from ..files.history import shorten
from ..run.record import Record

MOST = 3
LENGTH = 300  # characters kept of an error


def live(record: Record) -> Iterator[Finding]:
    """Yields the findings that the test made while it ran."""
    for finding in record.facts.live.values():
        is_fault = finding.severity == "warning"
        yield replace(finding, severity=record.cause_or("warning")) if is_fault else finding


def failures(record: Record) -> Iterator[Finding]:
    """Nodes reported errors, and went on. In an invalid run this finding comes first."""
    for finding in failures_in_logs(record.folder, record.facts.early):
        yield replace(finding, severity=record.cause_or("note"))


def failures_in_logs(folder: Path, known_text: str = "") -> Iterator[Finding]:
    """Yields the failures in the nodes' logs, unless `known_text` has their error and place.

    Failures at one place, with errors that differ only in numbers, count as one.
    """
    groups: dict[tuple[str, str], tuple[tracebacks.Failure, Counter[str]]] = {}
    for log in sorted((folder / "node-logs").iterdir()):
        lines = (text for _, text in node_log.read(log)
                 if not text.startswith(node_log.MARK_PREFIX))  # fmt: skip
        for failure in tracebacks.failures(lines):
            key = re.sub(r"\d+", "0", failure.error), failure.place
            groups.setdefault(key, (failure, Counter()))[1][log.stem] += 1
    new_failures = [
        (failure, nodes)
        for failure, nodes in groups.values()
        if not (shorten(failure.error, LENGTH) in known_text and failure.place in known_text)
    ]
    for failure, nodes in new_failures[:MOST]:
        errors = f"{nodes.total():,} errors" if nodes.total() > 1 else "an error"
        place = f" at {failure.place}" if failure.place else ""
        yield Finding(
            f"{', '.join(nodes)} reported {errors}{place}: {shorten(failure.error, LENGTH)}",
            f"    see {', '.join(f'node-logs/{node}.log' for node in nodes)}",
            "note", node=next(iter(nodes)), topic=f"{failure}",
        )  # fmt: skip

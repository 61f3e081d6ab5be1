"""Tells what a run proves about its failure. Each function reads the record, and yields findings.

Nothing is guessed: a sentence here is true of whatever node was tested.
"""

from __future__ import annotations

import sys
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from ..clock import Interrupted
from ..files import store
from ..files.finding import SEVERITIES, Finding
from ..run.record import Record
from . import failures, notes, raft, reasons, requests
from .summary import summary

Explainer = Callable[[Record], Iterator[Finding]]

EXPLAINERS: tuple[Explainer, ...] = (  # findings of one severity are told in this order
    raft.broken_rules,
    failures.live,
    notes.storm,
    requests.before_init,
    requests.unknown_to_a_service,
    requests.string_for_number,
    requests.unknown_to_a_node,
    failures.failures,
    requests.unanswered,
    notes.isolated_nodes,
    reasons.never_ok,
    reasons.reasons,
    reasons.client_names,
    reasons.many_failures,
    notes.goals,
    notes.missed_rate,
)


def findings_of(explainer: Explainer, record: Record) -> Iterator[Finding]:
    """Yields the findings of an explainer. If it has a bug, says so on stderr and goes on."""
    try:
        yield from explainer(record)
    except Exception as error:
        place = traceback.extract_tb(error.__traceback__)[-1]
        where = f"{place.filename}:{place.lineno}"
        print(f"maelstrom: a bug in an explanation, at {where}: {error!r}", file=sys.stderr)


def explain(record: Record) -> list[Finding]:
    """Returns the findings on a run, those that matter most first.

    Findings with the same topic are merged into the first one, which gets their total count.

    After Ctrl-C it returns the findings so far. If files of the run are missing, it returns only
    the findings in the run's results.
    """
    if record.faulty:
        return reasons.from_results(record.results)
    findings = list[Finding]()
    try:
        for explainer in EXPLAINERS:
            by_topic = defaultdict[str, list[Finding]](list)
            for finding in findings_of(explainer, record):
                by_topic[finding.topic or finding.text].append(finding)
            for group in by_topic.values():
                findings.append(replace(group[0], count=sum(finding.count for finding in group)))
    except Interrupted:
        pass
    return sorted(findings, key=lambda finding: SEVERITIES.index(finding.severity))


def safety_warnings(findings: Sequence[Finding]) -> str:
    """Returns "2 safety warnings", or "" if there are none."""
    count = sum(finding.severity == "warning" and finding.is_safety for finding in findings)
    return "" if not count else "1 safety warning" if count == 1 else f"{count} safety warnings"


def conclusion(record: Record, findings: Sequence[Finding]) -> Iterator[str]:
    """Yields the text to print after a run. A cause precedes its effects."""
    if table := summary(record.history, record.results):
        yield "\n".join(["", *table, *filter(None, [record.workload.remark]), ""])
    for finding in findings:
        is_warning = finding.severity == "warning" and record.valid is not False
        text = f"Warning: {finding}" if is_warning else str(finding)
        yield f"{text}\n" if finding.severity == "cause" else text
    if record.valid and any(finding.severity == "warning" for finding in findings):
        yield "As in the real Maelstrom, a warning does not fail the test. With --strict it does."
    if drawings := store.drawings(record.folder):
        more = f" and {len(drawings) - 1:,} more" if len(drawings) > 1 else ""
        folder = record.folder.relative_to(Path.cwd())
        yield f"The reasons are drawn in {folder}/{drawings[0]}{more}."

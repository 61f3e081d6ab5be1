"""Tells what a run proves about its failure. Each function reads the record, and yields findings.

Nothing is guessed: a sentence here is true of whatever node was tested.
"""

from __future__ import annotations

import sys
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace

from workbench.checkers import raft
from workbench.clock import Interrupted
from workbench.explain import failures, notes, reasons, requests
from workbench.model.finding import SEVERITIES, Finding
from workbench.model.record import Record
from workbench.workloads import workload_of

Explainer = Callable[[Record], Iterator[Finding]]

EXPLAINERS: tuple[Explainer, ...] = (  # findings of one severity are told in this order
    lambda record: raft.broken_rules(record, workload_of(record.options).is_linearizable),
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
    if record.unreadable_files:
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

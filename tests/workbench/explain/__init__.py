"""Derives findings from the record of a run. Each explainer reads the record and yields findings.

Explainers do not guess: a finding must be true of any node, in any language.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

from workbench.clock import Interrupted
from workbench.explain import failures, notes, reasons, requests
from workbench.model.finding import SEVERITIES, Finding, merged
from workbench.model.record import Record

Explainer = Callable[[Record], Iterable[Finding]]

# Findings of the same severity are reported in this order.
EXPLAINERS: tuple[Explainer, ...] = (
    failures.raft_violation,
    failures.live,
    notes.storm,
    requests.before_init,
    lambda record: merged(requests.unknown_to_a_service(record)),
    lambda record: merged(requests.string_for_number(record)),
    lambda record: merged(requests.unknown_to_a_node(record)),
    failures.failures,
    lambda record: merged(requests.unanswered(record)),
    notes.isolated_nodes,
    reasons.never_ok,
    reasons.reasons,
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
    """Returns the findings for a run, most important first.

    After Ctrl-C, returns the findings so far. If some of the run's files are missing, returns only
    the findings that were saved in its results.
    """
    if record.unreadable_files:
        return reasons.from_results(record.results)
    findings = list[Finding]()
    with suppress(Interrupted):
        for explainer in EXPLAINERS:
            findings += findings_of(explainer, record)
    return sorted(findings, key=lambda finding: SEVERITIES.index(finding.severity))

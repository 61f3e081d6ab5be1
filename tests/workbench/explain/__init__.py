"""Derives findings from the record of a run.

    node_bugs   errors in the nodes' logs, Raft violations, broken handlers, and suspicious traffic
    timeouts    why a request got no reply
    outcomes    the reasons for the verdict, failed operations, and performance

An explainer is a function from a record to findings. A finding states only what the record
shows, however the nodes are implemented. Only `checkers.raft` interprets the names of their fields.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator

from workbench.explain import node_bugs, outcomes, timeouts
from workbench.model.finding import SEVERITIES, Finding
from workbench.model.record import Record

Explainer = Callable[[Record], Iterable[Finding]]

# Findings of the same severity are reported in this order.
EXPLAINERS: tuple[Explainer, ...] = (
    node_bugs.raft_violations,
    node_bugs.protocol_warnings,
    node_bugs.message_storm,
    timeouts.message_before_init,
    node_bugs.unsupported_service_requests,
    node_bugs.cas_type_mismatches,
    node_bugs.unsupported_peer_requests,
    node_bugs.logged_errors,
    timeouts.unanswered_requests,
    node_bugs.isolated_nodes,
    outcomes.no_majority,
    outcomes.never_ok,
    outcomes.verdict_reasons,
    node_bugs.never_ok_requests,
    outcomes.many_failures,
    timeouts.silent_nodes,
    timeouts.traced_request,
    outcomes.challenge_goals,
    outcomes.missed_rate,
    outcomes.no_link_cut,
)


def explain(record: Record) -> list[Finding]:
    """Returns the findings for a run, most important first.

    If some of the run's files are unreadable, returns only the findings that were saved in its
    results.
    """
    if record.unreadable_files:
        return outcomes.from_results(record.results)
    findings: list[Finding] = []
    for explainer in EXPLAINERS:
        findings += _run_safely(explainer, record)
    return sorted(findings, key=_rank)


def _rank(finding: Finding) -> tuple[int, bool]:
    # Bad luck must not hide another reason: --quiet prints only the first.
    is_bad_luck = finding.details.get("case") == "bad-luck"
    return SEVERITIES.index(finding.severity), is_bad_luck


def _run_safely(explainer: Explainer, record: Record) -> Iterator[Finding]:
    """Runs an explainer, and logs any exception so that the run still gets a verdict."""
    try:
        yield from explainer(record)
    except Exception as error:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        location = f"{frame.filename}:{frame.lineno}"
        print(f"maelstrom: internal error at {location}: {error!r}", file=sys.stderr)

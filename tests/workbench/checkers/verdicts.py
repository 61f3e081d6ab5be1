"""The verdict on a run. It is decided here, and nowhere else."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import ClassVar, Protocol

from workbench.checkers import raft
from workbench.checkers.stats import availability, net, stats
from workbench.clock import Interrupted, interruptible
from workbench.model.edn import Keyword, keyed
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, clients, paired, show
from workbench.model.protocol import NET_TIMEOUT
from workbench.model.record import Metadata, Record
from workbench.model.verdict import UNKNOWN, VALID, Results, Verdict, merge, reason

ABORTED_PREFIX = "The test was aborted: "
UNJUDGED_TOPIC = "nothing was judged"
STATS, AVAILABILITY, WORKLOAD = map(Keyword, ("stats", "availability", "workload"))


class Checker(Protocol):
    """What a verdict needs of a workload. `Workload` describes these members."""

    name: ClassVar[str]
    may_all_fail: ClassVar[frozenset[str]]
    is_linearizable: ClassVar[bool]
    final_operation: ClassVar[str | None]

    def knows(self, f: str) -> bool: ...
    def check(self, history: Sequence[Op]) -> Verdict: ...


def history_verdict(workload: Checker, ops: Sequence[Op], cut_short: bool = False) -> Verdict:
    """Judges a history of this workload. Raises HistoryError for a history of another kind.

    A run that was `cut_short` lacks its last operations, so nothing counts as missing.
    Where no operation was ok, nothing was judged. Maelstrom's checkers call that valid.
    """
    if unknown_names := {op.f: None for op in clients(ops) if not workload.knows(op.f)}:
        raise HistoryError(
            f"the workload {workload.name} has no operation {', '.join(unknown_names)}"
        )
    completions = [completion for completion, _ in paired(clients(ops))]
    verdict = workload.check(ops)
    if cut_short and workload.final_operation and verdict.valid is False:
        findings = [finding for finding in verdict.findings if not finding.missing]
        verdict = replace(verdict, findings=findings)
        if not verdict.why:
            why = "The run was cut short before the final reads, which show what is lost"
            return Verdict.of(None, {}, [reason(why)])
    if verdict.valid and not any(op.type == "ok" for op in completions):
        why = "No operation was ok, so nothing was judged"
        errors = Counter(show(op.error) for op in completions if op.error is not None)
        for error, times in errors.most_common(1):
            why += f": {times} of {len(completions)} ended with {error}"
        results = {**verdict.results, VALID: UNKNOWN, Keyword("why"): [why]}
        return Verdict(None, results, [replace(reason(why), topic=UNJUDGED_TOPIC)])
    return verdict


def run_verdict(record: Record, workload: Checker) -> Verdict:
    """Judges a run that has ended, and records the results. It is valid if all their parts are.

    With --strict, a broken rule of Raft makes it invalid, and so does a warning of the checker.
    A run is at best unknown if it was cut short, or if its analysis is interrupted.
    """
    events, options, metadata = clients(record.history), record.options, record.metadata
    if options.strict and not metadata.violation:
        metadata.violation = _broken_rule_of_raft(record, workload)
    is_complete = not metadata.early_end  # also if only the analysis is interrupted
    checked = _check_history(record, workload, is_complete)
    if options.strict and not metadata.violation:
        warnings = (finding for finding in checked.findings if finding.severity == "warning")
        metadata.violation = next(warnings, None)
    parts: Results = {
        Keyword("timeline"): {VALID: True},
        Keyword("exceptions"): _exceptions(metadata),
        STATS: stats(events, workload.may_all_fail),
        AVAILABILITY: availability(events, options.availability),
        Keyword("net"): net(record),
        WORKLOAD: checked.results,
    }
    if options.is_trial:
        _excuse_refusals(record, parts)
    if metadata.interruption:
        _mark_as_cut_short(parts, metadata.interruption, is_complete)
    valid = merge(part[VALID] for part in parts.values())
    parts[VALID] = UNKNOWN if valid is None else valid
    record.results, metadata.checker_findings = parts, checked.findings
    return Verdict(valid, parts, checked.findings, checked.files)


def _broken_rule_of_raft(record: Record, workload: Checker) -> Finding | None:
    """Returns the first rule of Raft that a run breaks. A bug in the rules aborts the test."""
    try:
        return raft.first_breach(record, workload.is_linearizable)
    except Exception as error:
        bug = f"a bug in the workbench has kept it from judging Raft's rules: {error!r}"
        record.metadata.crash = record.metadata.crash or bug
        return None


def _check_history(record: Record, workload: Checker, is_complete: bool) -> Verdict:
    """Returns the verdict of the workload's checker; unknown if the user interrupts it."""
    try:
        with interruptible():
            return history_verdict(workload, record.history, not is_complete)
    except Interrupted as signal:
        when = "during the analysis, so nothing was judged"
        record.metadata.interruption = f"cut short by {signal} {when}"
        return Verdict.of(None, {})


def _exceptions(metadata: Metadata) -> Results:
    """Returns the part of the results that tells of a broken rule, and of a crash."""
    texts = [metadata.violation.text] if metadata.violation else []
    if metadata.crash:
        texts.append(ABORTED_PREFIX + metadata.crash)
    return keyed({"valid?": False, "exceptions": texts}) if texts else {VALID: True}


def _excuse_refusals(record: Record, parts: Results) -> None:
    """Lets a small test pass without an ok operation: right nodes may refuse so few of them."""
    completions = [op for op in clients(record.history) if op.type != "invoke"]
    answers = [op for op in completions if op.type != "info" and op.error != NET_TIMEOUT]
    if answers or not completions:
        parts[STATS][VALID] = True
        if parts[WORKLOAD][VALID] == UNKNOWN and not any(op.type == "ok" for op in answers):
            parts[WORKLOAD][VALID] = True  # nothing was judged


def _mark_as_cut_short(parts: Results, interruption: str, is_complete: bool) -> None:
    """Makes the results at best unknown. Too few ok operations are no fault: more could come."""
    for name in STATS, AVAILABILITY:
        if parts[name][VALID] is False:
            parts[name][VALID] = UNKNOWN
    why = f"The run was {interruption}"
    entries = {"valid?": UNKNOWN, "why": why, "history-complete?": is_complete}
    parts[Keyword("cut-short")] = keyed(entries)

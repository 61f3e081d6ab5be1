"""The verdict on a run. It is decided here, and nowhere else."""

from __future__ import annotations

from ..clock import Interrupted, interruptible
from ..files.edn import Keyword, keyed
from ..files.finding import Finding
from ..files.history import clients
from ..judge.verdict import UNKNOWN, VALID, Results, Verdict, merge
from ..run.client import NET_TIMEOUT
from ..run.record import Facts, Record
from ..run.results import availability, net, stats
from ..run.workloads import judge_history
from . import raft

ABORTED_PREFIX = "The test was aborted: "
STATS, AVAILABILITY, WORKLOAD = map(Keyword, ("stats", "availability", "workload"))


def judge_run(record: Record) -> Verdict:
    """Judges a run that has ended, and records the results. It is valid if all their parts are.

    With --strict, a broken rule of Raft makes it invalid, and so does a warning of the checker.
    A run is at best unknown if it was cut short, or if its analysis is interrupted.
    """
    events, options, facts = clients(record.history), record.options, record.facts
    if options.strict and not facts.broken_rule:
        facts.broken_rule = _broken_rule_of_raft(record)
    is_complete = not facts.early_end  # also if only the analysis is interrupted
    checked = _check_history(record, is_complete)
    if options.strict and not facts.broken_rule:
        warnings = (finding for finding in checked.findings if finding.severity == "warning")
        facts.broken_rule = next(warnings, None)
    parts: Results = {
        Keyword("timeline"): {VALID: True},
        Keyword("exceptions"): _exceptions(facts),
        STATS: stats(events, record.workload.may_all_fail),
        AVAILABILITY: availability(events, options.availability),
        Keyword("net"): net(record),
        WORKLOAD: checked.results,
    }
    if options.is_small:
        _excuse_refusals(record, parts)
    if facts.interruption:
        _mark_as_cut_short(parts, facts.interruption, is_complete)
    valid = merge(part[VALID] for part in parts.values())
    parts[VALID] = UNKNOWN if valid is None else valid
    record.results, facts.checker_findings = parts, checked.findings
    return Verdict(valid, parts, checked.findings, checked.files)


def _broken_rule_of_raft(record: Record) -> Finding | None:
    """Returns the first rule of Raft that a run breaks. A bug in the rules aborts the test."""
    try:
        return raft.first_breach(record)
    except Exception as error:
        bug = f"a bug in the workbench has kept it from judging Raft's rules: {error!r}"
        record.facts.crash = record.facts.crash or bug
        return None


def _check_history(record: Record, is_complete: bool) -> Verdict:
    """Returns the verdict of the workload's checker; unknown if the user interrupts it."""
    options = record.options
    try:
        with interruptible():
            return judge_history(options.workload, record.history, options, not is_complete)
    except Interrupted as signal:
        when = "during the analysis, so nothing was judged"
        record.facts.interruption = f"cut short by {signal} {when}"
        return Verdict.of(None, {})


def _exceptions(facts: Facts) -> Results:
    """Returns the part of the results that tells of a broken rule, and of a crash."""
    texts = [facts.broken_rule.text] if facts.broken_rule else []
    if facts.crash:
        texts.append(ABORTED_PREFIX + facts.crash)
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

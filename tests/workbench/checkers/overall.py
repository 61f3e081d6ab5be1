"""The verdict on a run. It is decided here, and nowhere else."""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any, ClassVar, Protocol

from workbench.checkers import raft
from workbench.clock import Interrupted, interruptible
from workbench.model.edn import Keyword, keyed
from workbench.model.finding import Code, Finding
from workbench.model.history import HistoryError, Op, clients, paired, show
from workbench.model.protocol import NET_TIMEOUT
from workbench.model.record import Metadata, Record
from workbench.model.verdict import UNKNOWN, VALID, Results, Verdict, merge, reason

# Anomalies that the final reads of a run could still have cleared.
PROVISIONAL_CODES: set[Code] = {
    "empty-transaction-graph",
    "lost-element",
    "lost-write",
    "unseen",
    "wrong-final-count",
}
STATS, AVAILABILITY, WORKLOAD = map(Keyword, ("stats", "availability", "workload"))


class Checker(Protocol):
    """What a verdict needs of a workload. `Workload` describes these members."""

    name: ClassVar[str]
    may_all_fail: ClassVar[frozenset[str]]
    is_linearizable: ClassVar[bool]
    final_operation: ClassVar[str | None]

    def supports(self, f: str) -> bool: ...
    def check(self, history: Sequence[Op]) -> Verdict: ...


def history_verdict(workload: Checker, ops: Sequence[Op], cut_short: bool = False) -> Verdict:
    """Checks a history of this workload. Raises HistoryError for a history of another workload.

    A run that was `cut_short` has no final reads, so missing data is not an anomaly. A history
    without an ok operation is unknown, whereas Maelstrom's checkers consider it valid.
    """
    if unknown_names := {op.f: None for op in clients(ops) if not workload.supports(op.f)}:
        raise HistoryError(
            f"the workload {workload.name} has no operation {', '.join(unknown_names)}"
        )
    completions = [completion for completion, _ in paired(clients(ops))]
    verdict = workload.check(ops)
    if cut_short and workload.final_operation and verdict.valid is False:
        findings = [each for each in verdict.findings if each.code not in PROVISIONAL_CODES]
        verdict = replace(verdict, findings=findings)
        if not verdict.reasons:
            return Verdict.of(None, {}, [reason("inconclusive", case="stopped-early")])
    if verdict.valid and not any(op.type == "ok" for op in completions):
        finding = reason("no-ok-operations")
        errors = Counter(show(op.error) for op in completions if op.error is not None)
        for error, times in errors.most_common(1):
            finding = finding.with_details(error=error, times=times, total=len(completions))
        results = {**verdict.results, VALID: UNKNOWN, Keyword("why"): [finding]}
        return Verdict(None, results, [finding])
    return verdict


def run_verdict(record: Record, workload: Checker) -> Verdict:
    """Checks a finished run and records the results. The run is valid if every part is.

    With --strict, a violated Raft invariant or a warning from the checker makes it invalid. If the
    run or its analysis was interrupted, the verdict is at best unknown.
    """
    events, options, metadata = clients(record.history), record.options, record.metadata
    if options.strict and not metadata.violation:
        metadata.violation = _raft_violation(record, workload)
    is_complete = not metadata.early_end  # also if only the analysis is interrupted
    checked = _check_history(record, workload, is_complete)
    if options.strict and not metadata.violation:
        metadata.violation = next(iter(checked.warnings), None)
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


def _raft_violation(record: Record, workload: Checker) -> Finding | None:
    """Returns the first violation of a Raft invariant. A bug in that checker aborts the test."""
    try:
        findings = raft.check(record, workload.is_linearizable)
        return next((finding for finding in findings if finding.severity == "warning"), None)
    except Exception as error:
        record.metadata.abort = record.metadata.abort or reason("checker-bug", error=repr(error))
        return None


def _check_history(record: Record, workload: Checker, is_complete: bool) -> Verdict:
    """Returns the verdict of the workload's checker; unknown if the user interrupts it."""
    try:
        with interruptible():
            return history_verdict(workload, record.history, not is_complete)
    except Interrupted as signal:
        record.metadata.interruption = reason("interrupted", case="analysis", by=str(signal))
        return Verdict.of(None, {})


def _exceptions(metadata: Metadata) -> Results:
    """Returns the :exceptions part of the results: a violation, an abort, or both."""
    findings = [*filter(None, [metadata.violation, metadata.abort])]
    return keyed({"valid?": False, "exceptions": findings}) if findings else {VALID: True}


def _excuse_refusals(record: Record, parts: Results) -> None:
    """Lets a small test pass without an ok operation: right nodes may refuse so few of them."""
    completions = [op for op in clients(record.history) if op.type != "invoke"]
    answers = [op for op in completions if op.type != "info" and op.error != NET_TIMEOUT]
    if answers or not completions:
        parts[STATS][VALID] = True
        if parts[WORKLOAD][VALID] == UNKNOWN and not any(op.type == "ok" for op in answers):
            parts[WORKLOAD][VALID] = True  # nothing was judged


def _mark_as_cut_short(parts: Results, interruption: Finding, is_complete: bool) -> None:
    """Makes the results at best unknown. A longer run might have had enough ok operations."""
    for name in STATS, AVAILABILITY:
        if parts[name][VALID] is False:
            parts[name][VALID] = UNKNOWN
    entries = {"valid?": UNKNOWN, "why": interruption, "history-complete?": is_complete}
    parts[Keyword("cut-short")] = keyed(entries)


def stats(events: Sequence[Op], may_all_fail: Collection[str] = ()) -> Results:
    """Counts operations, overall and by kind. Each kind needs at least one ok operation.

    As in jepsen.tests.kafka (stats-checker), the kinds in `may_all_fail` do not matter.
    """
    kinds = sorted({op.f for op in events})
    by_f = {Keyword(f): _counts([op for op in events if op.f == f]) for f in kinds}
    is_valid = all(counts[VALID] for f, counts in by_f.items() if f.name not in may_all_fail)
    return {**_counts(events), VALID: is_valid, Keyword("by-f"): by_f}


def _counts(events: Sequence[Op]) -> Results:
    count = {type: sum(op.type == type for op in events) for type in ("ok", "fail", "info")}
    return {
        VALID: count["ok"] > 0,
        Keyword("count"): sum(count.values()),
        Keyword("ok-count"): count["ok"],
        Keyword("fail-count"): count["fail"],
        Keyword("info-count"): count["info"],
    }


def availability(events: Sequence[Op], minimum: float | None) -> Results:
    """Returns the fraction of operations that were ok. A cas that did not match was not ok.

    Maelstrom computes it as a 32-bit float, so 9 of 10 are a little less than 0.9.
    """
    invocations = sum(op.type == "invoke" for op in events)
    fraction = sum(op.type == "ok" for op in events) / invocations if invocations else 1.0
    is_enough = minimum is None or _to_float32(fraction) >= minimum
    return {VALID: is_enough, Keyword("ok-fraction"): _shortest_decimal(fraction)}


def _to_float32(number: float) -> float:
    """Rounds a number to a 32-bit float."""
    return float(struct.unpack("f", struct.pack("f", number))[0])


def _shortest_decimal(number: float) -> float:
    """Returns the shortest decimal that means the same 32-bit float, as Java prints it."""
    single = _to_float32(number)
    forms = (float(f"{single:.{digits}g}") for digits in range(1, 10))
    return next(form for form in forms if _to_float32(form) == single)


def net(record: Record) -> Results:
    """Counts messages between servers and with clients, in total and for each operation."""
    servers, clients = Counter[str](), Counter[str]()
    for (event, *ends), times in record.journal.traffic.items():
        counts = clients if any(map(record.is_client, ends)) else servers
        counts[event] += times
    invocations = sum(op.type == "invoke" for op in record.history)

    def traffic(counts: Counter[str], per_op: bool = True) -> dict[Keyword, Any]:
        entries: dict[Keyword, Any] = {
            Keyword("send-count"): counts["send"],
            Keyword("recv-count"): counts["recv"],
            Keyword("msg-count"): counts["send"],
        }
        if per_op and invocations:
            entries[Keyword("msgs-per-op")] = _shortest_decimal(counts["send"] / invocations)
        return entries

    return {
        Keyword("all"): traffic(servers + clients),
        Keyword("clients"): traffic(clients, per_op=False),
        Keyword("servers"): traffic(servers),
        VALID: True,
    }

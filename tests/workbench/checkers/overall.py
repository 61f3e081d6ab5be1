"""Decides the verdict of a whole run, and builds its results in Maelstrom's format.

As in maelstrom.core, the results have several parts, and the run is valid if all of them are:

    :workload      the verdict of the workload's checker
    :stats         operation counts; every kind of operation must succeed at least once
    :availability  the fraction of ok operations, which must reach --availability
    :exceptions    protocol violations, and errors that aborted the run
    :net           message counts; always valid
    :search        present only if the search after the test has made the run invalid
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from workbench.clock import MILLISECOND, SECOND
from workbench.model.edn import Keyword, keyed
from workbench.model.finding import Code, Finding
from workbench.model.history import (
    NETWORK_FAULTS,
    Op,
    Operation,
    client_events,
    fault_free_periods,
    is_served,
    operations,
    show,
)
from workbench.model.protocol import NET_TIMEOUT
from workbench.model.record import Metadata, Record
from workbench.model.verdict import (
    UNKNOWN,
    VALID,
    Results,
    Verdict,
    combine_validity,
    reason,
    warning,
)

# These anomalies are discarded if the run stopped before its final reads, because the data that
# seems to be missing might still have appeared.
NEEDS_FINAL_READS: set[Code] = {
    "empty-transaction-graph",
    "lost-element",
    "lost-write",
    "unseen",
    "wrong-final-count",
}
STATS, AVAILABILITY, WORKLOAD = map(Keyword, ("stats", "availability", "workload"))
# An outage is reported if its (longest, total) fault-free time reaches one of these pairs. A
# correct cluster can waste one short period, for example on a split vote, but not several.
MIN_FAULT_FREE = (10 * SECOND, 10 * SECOND), (5 * SECOND, 15 * SECOND)
RECOVERY_DELAYS = 20  # each fault-free period counts only after this many times --latency
MIN_OUTAGE_OPERATIONS = 3


def qualify(verdict: Verdict, completions: Sequence[Op], lacks_final_reads: bool) -> Verdict:
    """Weakens a checker's verdict to unknown if the history is too incomplete to support it.

    Without final reads, missing data is not an anomaly. A history without ok operations gets an
    unknown verdict, whereas Maelstrom's checkers consider it valid.
    """
    if lacks_final_reads and verdict.valid is False:
        findings = [
            finding for finding in verdict.findings if finding.code not in NEEDS_FINAL_READS
        ]
        verdict = replace(verdict, findings=findings)
        if not verdict.reasons:
            return Verdict.of(None, {}, [reason("inconclusive", case="stopped-early")])

    if verdict.valid and not any(op.type == "ok" for op in completions):
        finding = reason("no-ok-operations")
        errors = Counter(show(op.error) for op in completions if op.error is not None)
        if errors:
            error, times = errors.most_common(1)[0]
            finding = finding.with_details(error=error, times=times, total=len(completions))
        results = {**verdict.results, VALID: UNKNOWN, Keyword("why"): [finding]}
        return Verdict(None, results, [finding])
    return verdict


def run_verdict(
    record: Record, verdict: Verdict, may_all_fail: Collection[str], stopped_early: bool
) -> Verdict:
    """Returns the verdict of a run: the workload's `verdict` combined with the other checks.

    `may_all_fail` names the kinds of operation that are not required to succeed even once.
    """
    options, metadata = record.options, record.metadata
    events = client_events(record.history)
    parts: Results = {
        Keyword("timeline"): {VALID: True},
        Keyword("exceptions"): _exceptions(metadata),
        STATS: stats(events, may_all_fail),
        AVAILABILITY: _availability(events, options.availability),
        Keyword("net"): _net(record),
        WORKLOAD: verdict.results,
    }
    if options.may_reject_everything:
        _tolerate_rejections(parts, events)
    if metadata.interruption:
        _mark_interrupted(parts, metadata.interruption, stopped_early)

    valid = combine_validity(part[VALID] for part in parts.values())
    parts[VALID] = UNKNOWN if valid is None else valid
    return Verdict(valid, parts, verdict.findings, verdict.files)


def add_search_reason(record: Record, finding: Finding) -> None:
    """Makes a run invalid because its search found a counterexample, or else unknown."""
    record.metadata.search_reason = finding
    valid = False if finding.code == "counterexample" else UNKNOWN
    parts = {name: part for name, part in record.results.items() if name != VALID}
    search = keyed({"valid?": valid, "why": finding})
    record.results = parts | keyed({"search": search, "valid?": valid})


def outages(record: Record) -> Iterator[Finding]:
    """Yields a warning for each long time without a served operation, if any was served at all."""
    if record.options.may_reject_everything:
        return
    last: Op | None = None  # the latest completion of a served operation
    failed: list[Operation] = []
    for op in operations(record.history):
        # Kafka's assign succeeds without contacting a node, and its crash fails without doing so.
        if op.f in ("assign", "crash"):
            continue
        if not is_served(op.completion):
            failed.append(op)
            continue
        yield from _outage(record, last, failed, end=op.start)
        failed = []
        if not last or op.end > last.time:
            last = op.completion
    if last:
        yield from _outage(record, last, failed, end=None)


def _outage(
    record: Record, last: Op | None, failed: Sequence[Operation], end: int | None
) -> Iterator[Finding]:
    """Checks the time from the `last` served operation to `end` (ns), or to the end of the run.

    A fault that can stop a cluster excuses any outage. So only fault-free periods count, up to the
    start of the last failed operation. They must be long enough for a correct cluster to recover,
    and MIN_OUTAGE_OPERATIONS of the failed operations must begin in them.
    """
    if len(failed) < MIN_OUTAGE_OPERATIONS:
        return
    since = last.time if last else record.metadata.start
    # If the cluster serves again, it may only have been idle until the first failure.
    counted_from = since if end is None else failed[0].start
    # Duplicated messages are no excuse, and nor is any network fault if there is only one node.
    harmless = NETWORK_FAULTS if record.options.node_count == 1 else ("duplicate",)
    periods = fault_free_periods(record.history, counted_from, failed[-1].start, ignored=harmless)

    failures = sum(op.start in period for op in failed for period in periods)
    if failures >= MIN_OUTAGE_OPERATIONS and _suffice_to_recover(periods, record.options.latency):
        yield warning(
            "stopped-serving",
            last or failed[0].invocation,
            case=None if last else "first",
            start=since,
            end=end,
            is_final=end is None,
            failures=failures,
            fault_free=sum(map(len, periods)),
            longest=max(map(len, periods)) if len(periods) > 1 else None,
        )


def _suffice_to_recover(periods: Sequence[range], latency: float) -> bool:
    """Whether these fault-free periods suffice for a correct cluster with this latency (ms)."""
    allowance = RECOVERY_DELAYS * latency * MILLISECOND
    lengths = [max(0, len(period) - allowance) for period in periods]
    return any(
        max(lengths) >= longest and sum(lengths) >= total for longest, total in MIN_FAULT_FREE
    )


def _tolerate_rejections(parts: Results, events: Sequence[Op]) -> None:
    """Lets a trial pass without ok operations, as long as the nodes gave a definite reply.

    A trial has so few operations that a correct node may reject all of them.
    """
    completions = [op for op in events if op.type != "invoke"]
    replies = [op for op in completions if op.type != "info" and op.error != NET_TIMEOUT]
    if replies or not completions:
        parts[STATS][VALID] = True
        if parts[WORKLOAD][VALID] == UNKNOWN and not any(op.type == "ok" for op in replies):
            parts[WORKLOAD][VALID] = True


def _mark_interrupted(parts: Results, interruption: Finding, stopped_early: bool) -> None:
    """Updates the results of an interrupted run, so that its verdict is at best unknown.

    Failures of :stats and :availability become unknown, because a longer run might have passed.
    """
    for name in STATS, AVAILABILITY:
        if parts[name][VALID] is False:
            parts[name][VALID] = UNKNOWN
    entries = {"valid?": UNKNOWN, "why": interruption, "history-complete?": not stopped_early}
    parts[Keyword("cut-short")] = keyed(entries)


# The parts that do not depend on the workload


def _exceptions(metadata: Metadata) -> Results:
    findings = [finding for finding in (metadata.violation, metadata.abort) if finding]
    return keyed({"valid?": False, "exceptions": findings}) if findings else {VALID: True}


def stats(events: Sequence[Op], may_all_fail: Collection[str] = ()) -> Results:
    """Counts operations, overall and by `f` (jepsen.checker/stats).

    Each `f` needs an ok operation, except those in `may_all_fail`
    (jepsen.tests.kafka/stats-checker).
    """
    names = sorted({op.f for op in events})
    by_f = {Keyword(f): _counts([op for op in events if op.f == f]) for f in names}
    is_valid = all(counts[VALID] for f, counts in by_f.items() if f.name not in may_all_fail)
    return {**_counts(events), VALID: is_valid, Keyword("by-f"): by_f}


def _counts(events: Sequence[Op]) -> Results:
    types = Counter(op.type for op in events)
    counts = {f"{type}-count": types[type] for type in ("ok", "fail", "info")}
    return keyed({"valid?": types["ok"] > 0, "count": sum(counts.values()), **counts})


def _availability(events: Sequence[Op], minimum: float | None) -> Results:
    """Computes the fraction of ok operations (maelstrom.checker/availability-checker).

    A cas that found a different value does not count as ok. Like Maelstrom, this rounds the
    fraction to a 32-bit float before comparing it, so 9 ok operations out of 10 fall just short of
    --availability 0.9.
    """
    types = Counter(op.type for op in events)
    fraction = types["ok"] / types["invoke"] if types["invoke"] else 1.0
    is_enough = minimum is None or _float32(fraction) >= minimum
    return keyed({"valid?": is_enough, "ok-fraction": _as_java_prints(fraction)})


def _net(record: Record) -> Results:
    """Counts messages between servers, and to and from clients (maelstrom.net.checker)."""
    server_counts, client_counts = Counter[str](), Counter[str]()
    for (event, *endpoints), count in record.journal.traffic.items():
        counts = client_counts if any(map(record.is_client, endpoints)) else server_counts
        counts[event] += count
    invocations = sum(op.type == "invoke" for op in record.history)

    def traffic(counts: Counter[str], per_op: bool) -> Results:
        sent = counts["send"]
        entries = keyed({"send-count": sent, "recv-count": counts["recv"], "msg-count": sent})
        if per_op and invocations:
            entries[Keyword("msgs-per-op")] = _as_java_prints(sent / invocations)
        return entries

    return keyed(
        {
            "all": traffic(server_counts + client_counts, per_op=True),
            "clients": traffic(client_counts, per_op=False),
            "servers": traffic(server_counts, per_op=True),
            "valid?": True,
        }
    )


def _float32(number: float) -> float:
    return float(struct.unpack("f", struct.pack("f", number))[0])


def _as_java_prints(number: float) -> float:
    """Returns the shortest decimal that rounds to the same 32-bit float as `number`."""
    single = _float32(number)
    decimals = (float(f"{single:.{digits}g}") for digits in range(1, 10))
    return next(decimal for decimal in decimals if _float32(decimal) == single)

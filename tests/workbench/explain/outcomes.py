"""Explains the outcome of a run: its verdict, its failed operations, and its performance."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from workbench.clock import SECOND
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import (
    MISMATCH_ERRORS,
    NOT_FOUND_ERRORS,
    Op,
    client_events,
    error_code,
    partitions,
)
from workbench.model.journal import Envelope, show_json
from workbench.model.protocol import (
    ERRORS,
    INDETERMINATE_PREFIX,
    MALFORMED,
    NET_TIMEOUT,
    NOT_SUPPORTED,
)
from workbench.model.record import Call, Record
from workbench.model.verdict import Results, get_in, invalid_parts
from workbench.workloads import client_timeout, expected_reply, workload_of

TIMEOUT_ERRORS = (NET_TIMEOUT, f"{INDETERMINATE_PREFIX}Client read timeout")
# Errors that a correct store returns in normal operation, such as key-does-not-exist.
DATA_ERRORS = {Keyword(ERRORS[code][0]) for code in (20, 21, 22)}
ERROR_CODES: dict[object, str] = {name: str(code) for code, (name, _) in ERRORS.items()}
# The errors that lin-kv's checker compares with the rest of the history, by kind of operation.
REJECTIONS = {"read": NOT_FOUND_ERRORS, "cas": NOT_FOUND_ERRORS | MISMATCH_ERRORS}
MAX_REASONS = 4  # further reasons appear only in results.edn
MIN_FAILURES_TO_ALERT = 3
WARM_UP = 5 * SECOND  # a correct cluster may fail requests until it has elected a leader
MAX_FAILURE_FRACTION = 0.1
MIN_NO_MAJORITY_FRACTION = 0.5  # a fraction of --time-limit
MIN_RATE_FRACTION = 0.8  # a fraction of --rate
# The goals of Fly.io's broadcast challenges, for 25 nodes and 100 ms of latency. They are exclusive
# upper bounds on the messages between servers per operation, and on the stable latencies in ms.
CHALLENGE_GOALS = {
    "3d": {"per_op": 30, "median": 400, "maximum": 600},
    "3e": {"per_op": 20, "median": 1000, "maximum": 2000},
}


def verdict_reasons(record: Record) -> Iterator[Finding]:
    """Yields the search's reason, the reason for an early stop, and the checker's findings."""
    metadata = record.metadata
    if metadata.search_reason:
        yield metadata.search_reason
    for finding in filter(None, [metadata.violation, metadata.abort, metadata.interruption]):
        yield replace(finding, severity="reason")
        if finding.severity == "warning":
            yield Finding("strict-mode", "note")

    findings = _checker_findings(record)
    yield from findings[:MAX_REASONS]
    if len(findings) > MAX_REASONS:
        yield Finding("more-findings", "note")


def _checker_findings(record: Record) -> list[Finding]:
    """Returns the checker's findings that are worth reporting, most important first."""
    metadata = record.metadata
    findings = [finding for finding in metadata.checker_findings if finding != metadata.violation]
    if metadata.violation or metadata.abort:
        # Drop findings that cite no events: they only reflect that the history is incomplete.
        findings = [finding for finding in findings if finding.events]
    if record.validity("stats") is False:  # `never_ok` reports this
        findings = [finding for finding in findings if finding.code != "no-ok-operations"]
    return sorted(findings, key=lambda finding: (finding.severity != "reason", not finding.events))


def from_results(results: Results) -> list[Finding]:
    """Returns the findings saved in results.edn.

    Results written by Maelstrom have no findings, so their invalid parts are reported instead.
    """
    forms = get_in(results, "findings") or ()
    findings = [Finding.from_edn(form) for form in forms if get_in(form, "code")]
    return findings or list(invalid_parts(results))


# Failed operations


def never_ok(record: Record) -> Iterator[Finding]:
    """Reports operation types that never succeeded, and whether the run missed --availability."""
    is_exempt_trial = record.options.may_reject_everything and record.validity("stats")
    if record.metadata.early_end or is_exempt_trial:
        return
    events = client_events(record.history)
    kinds = {op.f for op in events}
    ok_kinds = {op.f for op in events if op.type == "ok"}
    if not ok_kinds and len(kinds) != 1:
        yield _never_ok_finding(record, events, kind="")
        return

    never_ok_kinds = kinds - ok_kinds - workload_of(record.options).may_all_fail
    failing = never_ok_kinds & _failing_kinds(events)
    only_rejected = never_ok_kinds - failing
    # A kind that was only rejected comes last, because --quiet prints only the first reason.
    for kind in sorted(failing) + sorted(only_rejected):
        yield _never_ok_finding(record, [op for op in events if op.f == kind], kind)

    if ok_kinds and record.results and not record.validity("availability"):
        details = {"ok_fraction": record.ok_fraction, "target": record.options.availability}
        yield Finding("low-availability", details=details | failure_details(record, events))


def _never_ok_finding(record: Record, events: Sequence[Op], kind: str) -> Finding:
    """Builds the "never-ok" finding for one kind of operation, or all kinds if `kind` is empty."""
    request = _example_request(record, events)
    details = {
        "type": kind,
        "is_running": not record.metadata.end,
        "request": request and request.excerpt,
        "expected": request and expected_reply(request.content, record.options.workload),
        **failure_details(record, events),
    }
    if events and {op.f for op in events} <= unlucky_kinds(record):
        return Finding("never-ok", details=details | {"case": "bad-luck"})
    return Finding("never-ok", events=[op.index for op in events[:2]], details=details)


def _example_request(record: Record, events: Sequence[Op]) -> Envelope | None:
    """Returns the first failed request for which it could help to show the expected reply."""
    for op in events:
        if op.type not in ("fail", "info"):
            continue
        call = record.last_call_of(op)
        # A node that refuses a request has understood it.
        if call and call.request.content and not _was_refused(call):
            return call.request
    return None


def unlucky_kinds(record: Record) -> set[str]:
    """Returns the kinds of operation that never succeeded in a lin-kv run, possibly by chance.

    That requires every operation of the run to have succeeded or been rejected, and the checker to
    have found that a correct store could have done the same.
    """
    if record.options.workload != "lin-kv" or record.validity("stats") is not False:
        return set()
    if any(finding.code != "no-ok-operations" for finding in record.metadata.checker_findings):
        return set()
    events = client_events(record.history)
    if _failing_kinds(events):
        return set()
    return {op.f for op in events} - {op.f for op in events if op.type == "ok"}


def _failing_kinds(events: Sequence[Op]) -> set[str]:
    """Returns the kinds of operation that ever ended with neither a success nor a rejection."""
    return {
        op.f
        for op in events
        if op.type in ("fail", "info") and error_code(op.error) not in REJECTIONS.get(op.f, ())
    }


def _was_refused(call: Call) -> bool:
    return bool(call.reply and call.reply.content.get("code") not in (None, NOT_SUPPORTED))


def no_majority(record: Record) -> Iterator[Finding]:
    """Reports that partitions prevented a majority for most of the run.

    Applies only if the run has too few successful operations to be valid.
    """
    options = record.options
    workload = workload_of(options)
    needs_majority = workload.is_linearizable or workload.supports("txn")
    is_unexcused = record.validity("stats") or options.availability is not None
    if record.metadata.early_end or is_unexcused or not needs_majority:
        return

    blocking = [
        partition
        for partition in partitions(record.history)
        if partition.period and not _allows_majority(partition.grudge, options.node_ids)
    ]
    periods = [partition.period for partition in blocking]
    if any(_has_success_within(record, period) for period in periods):
        return  # the nodes do not depend on a majority

    # The last partition stays in place after the time limit, until the clients have stopped.
    limit = record.metadata.start + int(options.time_limit * SECOND)
    periods = [range(period.start, min(period.stop, limit)) for period in periods]
    duration = sum(map(len, periods))
    if duration > MIN_NO_MAJORITY_FRACTION * options.time_limit * SECOND:
        kinds = sorted({partition.kind for partition in blocking})
        details = {"duration": duration, "time_limit": options.time_limit, "kinds": kinds}
        yield Finding("no-majority", "cause", details=details)


def _has_success_within(record: Record, period: range) -> bool:
    successes = (op for op in record.operations.values() if op.type == "ok")
    return any(op.start in period and op.end in period for op in successes)


def _allows_majority(grudge: Mapping[str, Container[str]], nodes: Sequence[str]) -> bool:
    """Whether some node can exchange messages with a majority in both directions."""

    def is_linked(a: str, b: str) -> bool:
        return a not in grudge.get(b, ()) and b not in grudge.get(a, ())

    for node in nodes:
        reachable = [peer for peer in nodes if is_linked(node, peer)]
        if 2 * len(reachable) > len(nodes):
            return True
    return False


def no_link_cut(record: Record) -> Iterator[Finding]:
    """Reports that partitions were requested, but that the whole run cut no link."""
    options = record.options
    if "partition" not in options.nemesis or record.metadata.early_end:
        return
    kinds = set()
    for partition in partitions(record.history):
        if any(partition.grudge.values()):
            return
        kinds.add(partition.kind)

    if options.node_count == 1:
        case = "one-node"
    elif kinds:
        case = "empty"
    else:
        case = "not-started"
    details = {"case": case, "kinds": sorted(kinds), "node_count": options.node_count}
    yield Finding("no-link-cut", "note", details=details)


def never_ok_so_far(record: Record) -> list[Finding]:
    """Like `never_ok`, for a test that is still running.

    A correct node may fail requests during the warm-up or when faults are enabled. In those cases,
    only malformed replies count as failures.
    """
    events = client_events(record.history)
    ok_kinds = {op.f for op in events if op.type == "ok"} | workload_of(record.options).may_all_fail
    failures = [op for op in events if is_failure(op) and op.f not in ok_kinds]
    if record.options.nemesis or record.history[-1].time < record.metadata.start + WARM_UP:
        failures = [op for op in failures if op.error == MALFORMED]
    count = max(Counter(op.f for op in failures).values(), default=0)
    return list(never_ok(record)) if count >= MIN_FAILURES_TO_ALERT else []


def many_failures(record: Record) -> Iterator[Finding]:
    """Reports a high rate of timeouts and errors, even though the checkers tolerate it."""
    if record.metadata.early_end or record.options.may_reject_everything:
        return
    if not (record.validity("stats") and record.validity("availability")):
        return  # `never_ok` reports this
    completions = [op for op in client_events(record.history) if op.type != "invoke"]
    failures = [op for op in completions if is_failure(op)]
    if len(failures) > MAX_FAILURE_FRACTION * len(completions):
        details = {"failures": len(failures), "total": len(completions)}
        yield Finding("many-failures", "note", details=details | failure_details(record, failures))


def is_failure(op: Op) -> bool:
    """Whether an event records a timeout, a malformed reply, or an error not in DATA_ERRORS."""
    if op.error is None:  # kafka's crash ends as :info, but sends no request that could fail
        return False
    is_data_error = isinstance(op.error, list) and DATA_ERRORS.intersection(op.error[:1])
    return not is_data_error


def failure_details(record: Record, events: Sequence[Op]) -> dict[str, Any]:
    """Counts the failed operations by outcome.

    The "outcomes" entry has one row [count, kind, code, text] per outcome, most common first. The
    kind is "timeout", "malformed" or "error". For an error, the row holds the error code and the
    text of the first such reply, both as JSON.
    """
    counts: Counter[tuple[str, str]] = Counter()
    texts: dict[tuple[str, str], str] = {}
    for op in events:
        if op.type not in ("fail", "info") or op.error is None:
            continue
        call = record.last_call_of(op)
        if op.error in TIMEOUT_ERRORS:
            outcome = "timeout", ""
        elif op.error == MALFORMED:
            outcome = "malformed", ""
        elif call and call.reply and (error := call.reply.content):
            outcome = "error", show_json(error["code"]) if "code" in error else ""
            texts.setdefault(outcome, show_json(error["text"]) if "text" in error else "")
        else:  # the journal no longer has the reply, but the history may name the error
            outcome = "error", ERROR_CODES.get(error_code(op.error), "")
        counts[outcome] += 1
    rows = [[count, *outcome, texts.get(outcome, "")] for outcome, count in counts.most_common()]
    return {"outcomes": rows, "timeout": client_timeout(record.options)}


# Performance


def challenge_goals(record: Record) -> Iterator[Finding]:
    """Reports whether a valid broadcast run meets the goals of Fly.io's challenges."""
    options, latencies = record.options, record.stable_latencies
    is_challenge = (options.workload, options.node_count, options.latency) == ("broadcast", 25, 100)
    if not (is_challenge and latencies and record.valid):
        return
    measured = {"per_op": record.messages_per_op or 0, **latencies}
    for challenge, limits in CHALLENGE_GOALS.items():
        misses = {
            name: [measured[name], limit]
            for name, limit in limits.items()
            if measured[name] >= limit
        }
        is_latency_missed = "median" in misses or "maximum" in misses
        details = {
            "challenge": challenge,
            "case": "missed" if misses else "met",
            "depends_on_machine": is_latency_missed and not options.simulate,
            **misses,
        }
        yield Finding("challenge-goals", "note", details=details)


def missed_rate(record: Record) -> Iterator[Finding]:
    """Reports that the clients could not sustain --rate, or that --rate is 0."""
    options = record.options
    if record.metadata.early_end:
        return
    if not (options.rate or record.history):
        yield Finding("zero-rate", "note")
    events = client_events(record.history)
    invocations = sum(op.type == "invoke" for op in events)
    # The last operation may be due so close to the time limit that it never starts.
    minimum = MIN_RATE_FRACTION * options.rate * options.time_limit - 1
    if invocations < minimum and not options.schedule:
        timeouts = sum(op.error in TIMEOUT_ERRORS for op in events)
        reached = invocations / options.time_limit
        details = {"rate": options.rate, "reached": reached, "timeouts": timeouts or None}
        yield Finding("missed-rate", "note", details=details)

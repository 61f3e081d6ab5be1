"""The reasons for a verdict, and how the operations that did not succeed ended."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from workbench.clock import SECOND
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import Op, clients
from workbench.model.journal import show_json
from workbench.model.protocol import ERRORS, INDETERMINATE_PREFIX, MALFORMED, NET_TIMEOUT
from workbench.model.record import Record
from workbench.model.verdict import Results, get, invalid_parts
from workbench.workloads import client_timeout, expected_reply, workload_of

TIMED_OUT = (NET_TIMEOUT, f"{INDETERMINATE_PREFIX}Client read timeout")
MAX_REASONS = 4  # the others are only in results.edn
FAILURES_FOR_ALERT = 3  # of one kind of operation, while none was ok
WARM_UP = 5 * SECOND  # in which right nodes may elect a leader, and keys get their values
NOTABLE_FAILURE_SHARE = 0.1  # of the operations
DATA_ERRORS = {Keyword(ERRORS[code][0]) for code in (20, 21, 22)}  # such as key-does-not-exist


def reasons(record: Record) -> Iterator[Finding]:
    """Yields what stopped the run, if anything, and then the findings of the checker."""
    metadata = record.metadata
    for finding in filter(None, [metadata.violation, metadata.abort, metadata.interruption]):
        yield replace(finding, severity="reason")
        if finding.severity == "warning":
            yield Finding("strict-mode", "note")
    findings = [finding for finding in metadata.checker_findings if finding != metadata.violation]
    if metadata.violation or metadata.abort:  # it is no news that the history is too short
        findings = [finding for finding in findings if finding.operations]
    if get(record.results, "stats", "valid?") is False:  # `never_ok` reports this
        findings = [finding for finding in findings if finding.code != "no-ok-operations"]
    findings.sort(key=lambda finding: (finding.severity != "reason", not finding.operations))
    yield from findings[:MAX_REASONS]
    if findings[MAX_REASONS:]:
        yield Finding("more-findings", "note")


def never_ok(record: Record) -> Iterator[Finding]:
    """Reports each kind of operation that was never ok, and a missed --availability."""
    events = clients(record.history)
    ok_kinds, kinds = {op.f for op in events if op.type == "ok"}, {op.f for op in events}
    if record.metadata.early_end or (
        record.options.is_trial and get(record.results, "stats", "valid?") is True
    ):
        return
    if ok_kinds or len(kinds) == 1:
        failed_kinds = sorted(kinds - ok_kinds - workload_of(record.options).may_all_fail)
    else:
        failed_kinds = [""]  # one finding for all kinds
    for f in failed_kinds:
        ops = [op for op in events if f in ("", op.f)]
        calls = (record.last_call_of(op) for op in ops if op.type in ("fail", "info"))
        request = next((call.request for call in calls if call and call.request.content), None)
        details = {
            "type": f,
            "is_running": not record.metadata.end,
            "request": request and request.excerpt,
            "expected": request and expected_reply(request.content, record.options.workload),
            **_outcomes(record, ops),
        }
        yield Finding("never-ok", operations=[op.index for op in ops[:2]], details=details)
    if ok_kinds and record.results and get(record.results, "availability", "valid?") is not True:
        fraction = get(record.results, "availability", "ok-fraction") or 0
        details = {"ok_fraction": fraction, **_outcomes(record, events)}
        yield Finding("low-availability", details=details)


def never_ok_so_far(record: Record) -> list[Finding]:
    """Like `never_ok`, for a test that is still running.

    Returns [] while it is too early to tell, since a correct node may reject the first operations.
    """
    events = clients(record.history)
    ok_kinds = {op.f for op in events if op.type == "ok"} | workload_of(record.options).may_all_fail
    failures = [op for op in events if op.type in ("fail", "info") and not _is_data_error(op)]
    if record.options.nemesis or record.history[-1].time < record.metadata.start + WARM_UP:
        failures = [op for op in failures if op.error == MALFORMED]
    count = max(Counter(op.f for op in failures if op.f not in ok_kinds).values(), default=0)
    return [*never_ok(record)] if count >= FAILURES_FOR_ALERT else []


def _is_data_error(op: Op) -> bool:
    """Whether an operation has failed because of the data, such as a key that does not exist."""
    return isinstance(op.error, list) and bool(DATA_ERRORS.intersection(op.error[:1]))


def many_failures(record: Record) -> Iterator[Finding]:
    """Notes if many operations were not ok, and not because of the data."""
    events = clients(record.history)
    completions = [op for op in events if op.type != "invoke"]
    failures = [op for op in completions if op.type != "ok" and not _is_data_error(op)]
    if record.metadata.early_end or record.options.is_trial:
        return
    if not all(get(record.results, part, "valid?") for part in ("stats", "availability")):
        return  # `never_ok` reports this
    if len(failures) > NOTABLE_FAILURE_SHARE * len(completions):
        details = {"failures": len(failures), "total": len(completions)}
        yield Finding("many-failures", "note", details=details | _outcomes(record, failures))


def _outcomes(record: Record, events: Sequence[Op]) -> dict[str, Any]:
    """Returns the details on how operations failed.

    "outcomes" has a list [count, kind, code, text] for each way, most common first. The kind is
    "timeout", "malformed" or "error". An error has its code and the first text, both as JSON.
    """
    counts, texts = Counter[tuple[str, str]](), dict[tuple[str, str], str]()
    for op in events:
        if op.type in ("fail", "info"):
            call, outcome = record.last_call_of(op), ("malformed", "")
            if op.error in TIMED_OUT:
                outcome = "timeout", ""
            elif call and call.reply and call.reply.type == "error":
                error = call.reply.content
                outcome = "error", show_json(error.get("code"))
                texts.setdefault(outcome, show_json(error["text"]) if "text" in error else "")
            counts[outcome] += 1
    outcomes = [
        [count, *outcome, texts.get(outcome, "")] for outcome, count in counts.most_common()
    ]
    return {"outcomes": outcomes, "timeout": client_timeout(record.options)}


def from_results(results: Results) -> list[Finding]:
    """Returns the findings saved in results.edn or, for Maelstrom's results, the invalid parts."""
    forms = (form for form in get(results, "findings") or () if get(form, "code"))
    return [*map(Finding.from_edn, forms)] or [*invalid_parts(results)]

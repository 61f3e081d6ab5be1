"""The reasons of a verdict."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from workbench.checkers.verdicts import ABORTED_PREFIX, UNJUDGED_TOPIC
from workbench.clock import SECOND
from workbench.model.edn import Keyword
from workbench.model.finding import Finding
from workbench.model.history import Op, clients
from workbench.model.journal import shown
from workbench.model.protocol import ERRORS, INDETERMINATE_PREFIX, MALFORMED, NET_TIMEOUT, Body
from workbench.model.record import Record
from workbench.model.verdict import Results, get, invalid_parts
from workbench.workloads import client_timeout, describe_expected_reply, workload_of

TIMED_OUT = (NET_TIMEOUT, f"{INDETERMINATE_PREFIX}Client read timeout")
MAX_REASONS = 4  # that are told
MAX_OUTCOMES = 3  # different ones in a sentence
FIRST_CUSTOM_CODE = 1000  # the first code of errors that a program may define
MAX_PROCESSES = 10  # in a sentence
FAILURES_FOR_ALERT = 3  # of one kind of operation, while none was ok
WARM_UP = 5 * SECOND  # in which right nodes may elect a leader, and keys get their values
NOTABLE_FAILURE_SHARE = 0.1  # of the operations
DATA_ERRORS = {Keyword(ERRORS[code][0]) for code in (20, 21, 22)}  # such as key-does-not-exist


def reasons(record: Record) -> Iterator[Finding]:
    """Yields the reasons for the verdict: a broken rule, an early end, or the checker's."""
    metadata = record.metadata
    if rule := metadata.violation:
        yield replace(rule, text=f"Broken rule: {rule.text}", severity="reason")
    if metadata.crash:
        text = f"{ABORTED_PREFIX}{metadata.crash}"
        yield Finding(text, severity="reason", node=metadata.node, time=metadata.end, topic="crash")
    if metadata.interruption:
        yield Finding(f"The run was {metadata.interruption}.", severity="reason")
    # If a node has ended the run, it does not matter that there was nothing to judge.
    findings = [finding for finding in metadata.checker_findings if finding != metadata.violation]
    if metadata.violation or metadata.crash:
        findings = [finding for finding in findings if finding.operations]
    if get(record.results, "stats", "valid?") is False:  # `never_ok` says it
        findings = [finding for finding in findings if finding.topic != UNJUDGED_TOPIC]
    # Reasons come first, and among them those that name operations.
    findings.sort(key=lambda finding: (finding.severity != "reason", not finding.operations))
    for finding in findings[:MAX_REASONS]:
        # The last line may be advice, which may be code.
        end = "" if finding.text.endswith(".") or "\n" in finding.text else "."
        yield replace(finding, text=f"{finding.text}{end}")
    if findings[MAX_REASONS:]:
        yield Finding("More reasons are in results.edn.", severity="note")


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
        ops, subject = [op for op in events if f in ("", op.f)], f"{f} operation".strip()
        calls = (record.last_call_of(op) for op in ops if op.type in ("fail", "info"))
        request = next((call.request for call in calls if call and call.request.content), None)
        hint = ""
        if request:
            expected_reply = describe_expected_reply(request.content, record.options.workload)
            hint = f"{expected_reply}, to {request.shown}"
        claim = "was ok, so the test cannot be valid" if record.metadata.end else "has been ok yet"
        yield Finding(
            f"No {subject} {claim}: {_outcomes(record, ops)}.",
            hint,
            "reason",
            operations=tuple(op.index for op in ops[:2]),
        )
    if ok_kinds and record.results and get(record.results, "availability", "valid?") is not True:
        part = get(record.results, "availability", "ok-fraction") or 0
        yield Finding(
            f"Only {part:.1%} of the operations were ok, too few for --availability: "
            f"{_outcomes(record, events)}.",
            _advice_on_codes(events),
            "reason",
        )


def never_ok_so_far(record: Record) -> str:
    """Says how the operations of a kind have ended in a test that still runs, if none was ok.

    Returns "" if it is too early to tell: a right node may refuse the first ones.
    """
    events = clients(record.history)
    ok_kinds = {op.f for op in events if op.type == "ok"} | workload_of(record.options).may_all_fail
    failures = [op for op in events if op.type in ("fail", "info") and not _is_data_error(op)]
    if record.options.nemesis or record.history[-1].time < record.metadata.start + WARM_UP:
        failures = [op for op in failures if op.error == MALFORMED]
    count = max(Counter(op.f for op in failures if op.f not in ok_kinds).values(), default=0)
    return "\n".join(map(str, never_ok(record))) if count >= FAILURES_FOR_ALERT else ""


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
        return  # `never_ok` says it
    if len(failures) > NOTABLE_FAILURE_SHARE * len(completions):
        share = f"{len(failures):,} of {len(completions):,}"
        text = f"{share} operations got no good reply: {_outcomes(record, failures)}."
        yield Finding(text, _advice_on_codes(failures), "note")


def _advice_on_codes(events: Sequence[Op]) -> str:
    """Says which codes to use, if nodes sent codes that Maelstrom does not define."""
    undefined_code = Keyword("unknown")
    if not any(isinstance(op.error, list) and op.error[:1] == [undefined_code] for op in events):
        return ""
    codes = ", ".join(
        f"{code} ({name})"
        for code, (name, is_definite) in ERRORS.items()
        if is_definite and code >= 11
    )
    return f"After such a code an operation may have been done. These codes exclude that: {codes}"


def _outcomes(record: Record, events: Sequence[Op]) -> str:
    """Says how the operations ended that were not ok: the most common ends first."""
    # Ends that differ only in numbers count as one, in the words of the first.
    counts, wordings = Counter[str](), dict[str, str]()
    for op in events:
        if op.type in ("fail", "info"):
            call, end = record.last_call_of(op), "got a malformed reply"
            if op.error in TIMED_OUT:
                end = f"got no reply within {client_timeout(record.options):g} s"
            elif call and call.reply and call.reply.type == "error":
                end = f"got {_describe_error(call.reply.content)}"
            counts[wordings.setdefault(re.sub(r"\d+", "0", end), end)] += 1
    total = counts.total()
    kinds = [f"{count:,} of {total:,} {end}" for end, count in counts.most_common(MAX_OUTCOMES)]
    return ", ".join([*kinds, "..."] if len(counts) > MAX_OUTCOMES else kinds) or "none has ended"


def _describe_error(error: Body) -> str:
    """Names an error: the error 20 (key-does-not-exist), "not found"."""
    code = error.get("code")
    name = f" ({ERRORS[code][0]})" if type(code) is int and code in ERRORS else ""
    if type(code) is int and code < FIRST_CUSTOM_CODE and not name:
        name = ", which Maelstrom does not define"
    return f"the error {shown(code)}{name}, {shown(error.get('text'))}"


def client_names(record: Record) -> Iterator[Finding]:
    """Names the clients of the processes in the reasons, as messages do, and their nodes."""
    findings = filter(None, [record.metadata.violation, *record.metadata.checker_findings])
    indices = {index for finding in findings for index in finding.operations}
    names = {
        int(op.process): f"{record.client_of(op)} of {record.options.node_of(int(op.process))}"
        for op in record.history
        if op.index in indices
    }
    if names and record.options.node_count > 1:
        processes = sorted(names)[:MAX_PROCESSES]
        text = ", ".join(f"process {process} is client {names[process]}" for process in processes)
        yield Finding(f"P{text[1:]}.", severity="reason")


def from_results(results: Results) -> list[Finding]:
    """Returns the findings in the results of a run that lacks files, such as Maelstrom's."""
    entries = get(results, "findings") or ()
    findings = [Finding(**{key.name: value for key, value in entry.items()}) for entry in entries]
    return findings or [*map(Finding, invalid_parts(results))]

"""Finds bugs in the nodes from their logs and from the messages that they exchange."""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from workbench.checkers import raft
from workbench.clock import SECOND
from workbench.explain.outcomes import TIMEOUT_ERRORS, failure_details
from workbench.explain.timeouts import about_messages, carries, silent_nodes
from workbench.model import tracebacks
from workbench.model.finding import Finding, Severity, merge_findings
from workbench.model.history import Op, client_events, shorten
from workbench.model.journal import Envelope, mask_numbers
from workbench.model.protocol import NOT_SUPPORTED, SERVICE_TYPES, Body
from workbench.model.record import Call, Record
from workbench.store import node_log
from workbench.workloads import workload_of

MAX_LOGGED_ERRORS = 3
MIN_FAILURES_OF_A_TYPE = 3  # one or two requests can fail by bad luck
# The text of error 22 from Maelstrom's services. No other field reveals the stored value.
CAS_ERROR_TEXT = re.compile("current value (.*) is not (.*)")
# A message storm is one message repeated on one link at a rate that exceeds both of these limits.
STORM_PER_SECOND = 100
STORM_PER_OPERATION = 10
MIN_FORWARDS = 1_000  # a request that crosses one link this often is a storm, however long the run
FLOOD_PER_SECOND = 5_000  # above this total message rate, real processes may fall behind


def raft_violations(record: Record) -> Iterator[Finding]:
    """Yields the Raft checker's findings, except a violation that --strict already reports."""
    violation = record.metadata.violation
    for finding in raft.check(record, workload_of(record.options).is_linearizable):
        if not (violation and violation.code == finding.code):
            yield _promoted(record, finding)


def protocol_warnings(record: Record) -> list[Finding]:
    """Returns the findings that were recorded while the test ran."""
    return [_promoted(record, finding) for finding in record.metadata.live_findings]


def _promoted(record: Record, finding: Finding) -> Finding:
    """Raises a finding's severity from "warning" to "cause" if the run is invalid."""
    is_warning = finding.severity == "warning"
    return replace(finding, severity=record.cause_or("warning")) if is_warning else finding


def logged_errors(record: Record) -> Iterator[Finding]:
    """Yields the errors that nodes logged, with severity "cause" if the run is invalid."""
    for finding in errors_in_logs(record.folder, record.metadata.abort):
        yield replace(finding, severity=record.cause_or("note"))


def errors_in_logs(folder: Path, abort: Finding | None = None) -> Iterator[Finding]:
    """Yields the errors in a run's node logs, except the one that `abort` already reports.

    Errors at the same location that differ only in their numbers are counted as one.
    """
    # Maps (masked error, location) to the first such error and its counts by node.
    groups: dict[tuple[str, str], tuple[str, Counter[str]]] = {}
    for log in sorted((folder / "node-logs").iterdir()):
        lines = (
            text for _, text in node_log.read(log) if not text.startswith(node_log.MARK_PREFIX)
        )
        for failure in tracebacks.logged_errors(lines):
            key = mask_numbers(failure.error), failure.place
            _, counts = groups.setdefault(key, (failure.error, Counter()))
            counts[log.stem] += 1

    for (_, location), (error, counts) in list(groups.items())[:MAX_LOGGED_ERRORS]:
        details = {"error": shorten(error), "location": location}
        is_abort = abort and all(abort.details.get(name, "") == details[name] for name in details)
        if not is_abort:
            yield Finding("node-error", "note", list(counts), count=counts.total(), details=details)


def never_ok_requests(record: Record) -> Iterator[Finding]:
    """Reports each type of client request that never succeeded, although its operation did.

    In kafka, an empty poll needs no commit_offsets, and a final assign no list_committed_offsets.
    Errors 20 to 22 count too, because a handler may be passing them on from a service.
    """
    if record.metadata.early_end or record.options.may_reject_everything:
        return
    ok_kinds = {op.f for op in record.history if op.type == "ok"}
    silent_types = {finding.details.get("type") for finding in silent_nodes(record)}
    gap_start, gap_end = record.gap

    for type, completions in _never_ok_types(record).items():
        if len(completions) < MIN_FAILURES_OF_A_TYPE:
            continue
        if type in ok_kinds:
            continue  # the history shows a success in the journal's gap
        if not any(op.f in ok_kinds for op in completions):
            continue  # `never_ok` reports this
        if type in silent_types and all(op.error in TIMEOUT_ERRORS for op in completions):
            continue  # `silent_nodes` reports this

        details = {"type": type, **failure_details(record, completions)}
        if gap_start < math.inf:
            details |= {"case": "gap", "start": gap_start, "end": gap_end}
        yield Finding("request-never-ok", "note", details=details)


def _never_ok_types(record: Record) -> dict[str, list[Op]]:
    """Returns the types of client request of which the journal has only unsuccessful ones.

    Each type maps to the completions of the operations that those requests ended.
    """
    failed = defaultdict[str, list[Op]](list)
    for op in client_events(record.history):
        if op.error is not None and (call := record.last_call_of(op)):
            failed[call.request.type].append(op)

    sent = Counter(message.type for message in record.messages if record.is_client(message.src))
    return {type: ops for type, ops in failed.items() if len(ops) == sent[type]}


def unsupported_service_requests(record: Record) -> list[Finding]:
    """Reports requests whose type the receiving service does not support."""
    findings = []
    for request in record.messages:
        supported = SERVICE_TYPES.get(request.dest)
        if supported and request.type not in supported:
            finding = _unsupported_request(Call(request), "cause", "service")
            findings.append(finding.with_details(supported=list(supported)))
    return merge_findings(findings)


def unsupported_peer_requests(record: Record) -> list[Finding]:
    """Reports requests between nodes that were rejected with error 10, not-supported."""
    return merge_findings(
        _unsupported_request(call, "note", "node")
        for call in record.calls.values()
        if record.is_node(call.request.src)
        and record.is_node(call.request.dest)
        and _error_of(call).get("code") == NOT_SUPPORTED
    )


def _unsupported_request(call: Call, severity: Severity, case: str) -> Finding:
    request = call.request
    finding = about_messages("unsupported-request", request.src, request, call.reply)
    details = {"case": case, "receiver": request.dest, "type": request.type}
    return replace(finding, severity=severity, details=details)


def _error_of(call: Call) -> Body:
    """Returns the body of a call's error reply, or {} if the call has no error reply."""
    return call.reply.content if call.reply and call.reply.type == "error" else {}


def cas_type_mismatches(record: Record) -> list[Finding]:
    """Reports a cas that fails because it compares a string with a number, such as "3" with 3."""
    findings = []
    for call in record.calls.values():
        request = call.request
        if request.dest not in SERVICE_TYPES:
            continue
        match = CAS_ERROR_TEXT.fullmatch(str(_error_of(call).get("text")))
        if not match:
            continue

        actual, expected = match.groups()
        digits = actual.strip('"')
        differs_only_in_quotes = actual != expected and digits == expected.strip('"')
        if differs_only_in_quotes and digits.isdecimal():
            finding = about_messages("cas-type-mismatch", request.src, request, call.reply)
            findings.append(
                finding.with_details(service=request.dest, expected=expected, actual=actual)
            )
    return merge_findings(findings)


def isolated_nodes(record: Record) -> Iterator[Finding]:
    """Reports nodes that need to share state but never communicate, directly or via a service."""
    nodes = record.options.node_ids
    must_share_state = len(nodes) > 1 and workload_of(record.options).is_stateful
    if not must_share_state or record.metadata.early_end:
        return
    if not (record.history and record.is_whole):
        return

    links = {
        (message.src, message.dest)
        for message in record.between_servers
        if message.src != message.dest
    }
    has_direct_link = any(SERVICE_TYPES.keys().isdisjoint(link) for link in links)
    users_by_service = Counter(dest for _, dest in links if dest in SERVICE_TYPES)
    shares_service = any(users > 1 for users in users_by_service.values())
    if not (has_direct_link or shares_service):
        yield Finding("isolated-nodes", record.cause_or("note"), nodes)


def message_storm(record: Record) -> Iterator[Finding]:
    """Reports nodes that repeat one message endlessly, or send so much that requests time out.

    If that message carries a client's request, the finding says so.
    """
    gap_start, _ = record.gap
    messages = [message for message in record.between_servers if message.sent_at <= gap_start]
    if not messages:
        return

    (src, dest, payload), repeats = _most_repeated(messages)
    seconds = (messages[-1].sent_at - messages[0].sent_at) / SECOND
    max_repeats = max(STORM_PER_SECOND * seconds, STORM_PER_OPERATION * record.operation_count)
    is_storm = repeats > max_repeats
    per_op = record.messages_per_op or 0
    details = {"per_op": per_op, "times": repeats, "output": shorten(payload)}

    if record.is_node(dest) and (is_storm or repeats >= MIN_FORWARDS):
        example = next(message for message in messages if message.payload == payload)
        requests = list(_requests_carried_by(example, record))
        # Clients may send equal requests, and each of them may be forwarded.
        if requests and repeats > STORM_PER_OPERATION * len(requests):
            details |= {"case": "forwarded", "type": requests[0].type}
            yield Finding("message-storm", record.cause_or("note"), [src, dest], details=details)
            return

    if per_op <= STORM_PER_OPERATION:
        return
    if _is_flooded(record):
        yield Finding("message-storm", record.cause_or("note"), [src, dest], details=details)
    elif is_storm:
        yield Finding("message-storm", "note", [src, dest], details=details)


def _most_repeated(messages: Sequence[Envelope]) -> tuple[tuple[str, str, str], int]:
    """Returns the most frequent (sender, receiver, payload), and how often it occurs."""
    # Replies to different requests are different messages, even if their payloads are equal.
    counts = Counter(
        (message.src, message.dest, message.payload, str(message.in_reply_to))
        for message in messages
    )
    (src, dest, payload, _), repeats = counts.most_common(1)[0]
    return (src, dest, payload), repeats


def _requests_carried_by(message: Envelope, record: Record) -> Iterator[Envelope]:
    """Yields the clients' requests that a message between nodes contains."""
    for request in record.messages:
        if not record.is_client(request.src):
            continue
        # A request that has only a type and a msg_id could equal one of the node's own.
        is_recognizable = len(request.content) > 2 or message.claimed_src == request.src
        if is_recognizable and carries(message, request):
            yield request


def _is_flooded(record: Record) -> bool:
    """Whether requests timed out while the servers sent more than real processes may handle."""
    if record.options.simulate:  # load cannot cause a timeout in virtual time
        return False
    total = (record.messages_per_op or 0) * record.operation_count
    per_second = total * SECOND / max(record.metadata.end, SECOND)
    return per_second > FLOOD_PER_SECOND and bool(record.metadata.unanswered)

"""Explains why requests that a run needed got no reply, as far as its record proves it."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from workbench.clock import MILLISECOND
from workbench.model.finding import Code, Finding, Severity
from workbench.model.history import clients, node_faults
from workbench.model.journal import Envelope, show_json
from workbench.model.protocol import SERVICE_TYPES, spelling
from workbench.model.record import Call, Record, RequestTimeout

CAS_ERROR_TEXT = re.compile("current value (.*) is not (.*)")  # the text of error 22
PIPE_LAG = 300 * MILLISECOND  # a process may have read something so long before the bench saw it


def _finding(
    code: Code, node: str, *messages: Envelope, severity: Severity = "cause", **details: Any
) -> Finding:
    """Returns a finding about a node, at the time of the first of these messages."""
    ids = [message.id for message in messages]
    return Finding(code, severity, [node], messages=ids, time=messages[0].sent_at, details=details)


def before_init(record: Record) -> Iterator[Finding]:
    """Reports the message that a node got before its init, if it did not answer the init."""
    nodes = record.metadata.early_end.nodes if record.metadata.early_end else []
    inbox = [message for message in record.messages if message.dest in nodes[:1]]
    inits = (message for message in inbox if message.type == "init")
    init = next((message for message in inits if record.is_client(message.src)), None)
    if not init or record.calls[init.id].reply:
        return
    init_time = init.received_at[0] if init.received_at else math.inf
    arrivals = (message for message in inbox if message.received_at)
    if message := next(
        (message for message in arrivals if message.received_at[0] < init_time), None
    ):
        yield _finding("message-before-init", message.dest, message, sender=message.src)


def unknown_to_a_service(record: Record) -> Iterator[Finding]:
    """Reports each request to a service that has a type which this service does not answer."""
    for request in record.messages:
        if request.dest in SERVICE_TYPES and request.type not in SERVICE_TYPES[request.dest]:
            yield _finding(
                "unsupported-request",
                request.src,
                request,
                case="service",
                receiver=request.dest,
                type=request.type,
                supported=[*SERVICE_TYPES[request.dest]],
            )


def string_for_number(record: Record) -> Iterator[Finding]:
    """Reports a cas in a service that expects the string "3" where the value is the integer 3."""
    for call in record.calls.values():
        request, reply = call.request, call.reply
        if request.dest in SERVICE_TYPES and reply and reply.type == "error":
            match = CAS_ERROR_TEXT.fullmatch(str(reply.content.get("text")))
            value, expected = match.groups() if match else ("", "")
            number = value.strip('"')
            if value != expected and number == expected.strip('"') and number.isdecimal():
                yield _finding(
                    "cas-type-mismatch",
                    request.src,
                    request,
                    reply,
                    service=request.dest,
                    expected=expected,
                    actual=value,
                )


def unknown_to_a_node(record: Record) -> Iterator[Finding]:
    """Notes each request that a node has refused another node with error 10, not-supported."""
    for call in record.calls.values():
        request, reply = call.request, call.reply
        is_internal = record.is_node(request.src) and record.is_node(request.dest)
        if is_internal and reply and reply.type == "error" and reply.content.get("code") == 10:
            yield _finding(
                "unsupported-request",
                request.src,
                request,
                reply,
                severity="note",
                case="node",
                receiver=request.dest,
                type=request.type,
            )


def unanswered(record: Record) -> Iterator[Finding]:
    """Says what became of each request that the run needed, and that got no reply in time."""
    for timeout, call in _needed_requests(record):
        findings = (fate(record, timeout, call) for fate in FATES)
        if finding := next(filter(None, findings), None):
            yield finding


def _needed_requests(record: Record) -> Iterator[tuple[RequestTimeout, Call]]:
    """Yields the requests without a reply that matter.

    In a whole run they are those of operations that were never ok, and the last reads.
    """
    timeouts = {call.request.id: (timeout, call) for timeout, call in record.unanswered}
    if record.metadata.early_end:
        yield from timeouts.values()
        return
    events = clients(record.history)
    ok_kinds = {op.f for op in events if op.type == "ok"}
    for op in events:
        if op.type in ("fail", "info") and (op.f not in ok_kinds or op.extra("final?")):
            last_call = record.last_call_of(op)
            if last_call and last_call.request.id in timeouts:
                yield timeouts[last_call.request.id]


# The possible fates of a request: only the first one that is proven is reported


def _misaddressed_reply(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a reply that has no in_reply_to, or a wrong one, or goes to the node itself."""
    request, node = call.request, call.request.dest
    for message in record.sent_by(node, request.sent_at, timeout.time):
        id = message.in_reply_to
        report = partial(_finding, "misaddressed-reply", node, message, client=request.src)
        if message.dest == request.src and not (type(id) is int and 0 < id <= request.msg_id):
            return report(
                case="wrong-id" if "in_reply_to" in message.content else "no-id",
                actual=show_json(id),
                expected=request.msg_id,
                spelling=spelling("in_reply_to", message.content),
            )
        is_to_itself = (message.dest, id, message.type) == (
            node,
            request.msg_id,
            f"{request.type}_ok",
        )
        # A node may also have sent the same request to itself.
        if is_to_itself and message.id not in record.request_by_reply:
            return report(case="to-itself")
    return None


def _stuck_output(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a reply without a newline, a closed stdout, or a node that has printed nothing."""
    request, node = call.request, call.request.dest
    pipes = timeout.pipes[node]
    report = partial(_finding, "stdout-stuck", node, request)
    if pipes.partial_bytes:
        return report(case="no-newline", size=pipes.partial_bytes, output=pipes.partial_line)
    if pipes.is_closed:
        return report(case="closed")
    if request.type == "init" and not (
        pipes.unread_since is not None  # `_unread_input` reports this
        or record.sent_by(node, request.sent_at, timeout.time)
        or any(finding.code == "wrong-source" for finding in record.metadata.live_findings)
    ):
        return report(case="silent")
    return None


def _unread_input(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a node that has not read stdin since the request arrived, and those it waits for.

    The finding's "chain" has a map for each of these nodes: the time of its last read, the request
    that it sent at that time, if any, and whether that request was answered.
    """
    request, node, chain = call.request, call.request.dest, dict[str, dict[str, Any]]()
    arrival = request.received_at[0] if request.received_at else timeout.time
    while node in timeout.pipes and node not in chain:
        since = timeout.pipes[node].unread_since
        if since is None or since > arrival + PIPE_LAG:
            break
        if _first_stop(record, node, arrival, timeout.time):
            break
        chain[node] = {"node": node, "since": since}
        messages = record.sent_by(node, 0, timeout.time)
        last_call = record.calls.get(messages[-1].id) if messages else None
        if not last_call or abs(last_call.request.sent_at - since) > PIPE_LAG:
            break
        peer, is_answered = last_call.request.dest, last_call.is_answered(timeout.time)
        chain[node] |= {"peer": peer, "request": last_call.request.excerpt, "answered": is_answered}
        if is_answered:
            break
        node = peer
    if not chain:
        return None
    links = [*chain.values()]
    case = "starting" if request.type == "init" else "waiting" if "peer" in links[0] else None
    return _finding("stdin-unread", request.dest, request, case=case, chain=links)


def _stalled_handler(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a node that got the reply to a request of its own, and has sent nothing since."""
    request, node = call.request, call.request.dest
    messages = record.sent_by(node, request.sent_at, timeout.time)
    last_call = record.calls.get(messages[-1].id) if messages else None
    arrival = request.received_at[0] if request.received_at else math.inf  # it may have been down
    if arrival > timeout.time - PIPE_LAG or _first_stop(
        record, node, request.sent_at, timeout.time
    ):
        return None
    if not last_call or not last_call.reply or not last_call.is_answered(timeout.time - PIPE_LAG):
        return None
    reply = last_call.reply
    return _finding(
        "stalled-handler",
        node,
        request,
        last_call.request,
        reply,
        type=request.type,
        peer=reply.src,
        received_at=reply.received_at[0],
    )


def _absent_node(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a request that did not reach its node in time, or whose node was killed or paused.

    That says nothing about why a run ended early.
    """
    request, node = call.request, call.request.dest
    if record.metadata.early_end:
        return None
    report = partial(_finding, "node-unavailable", node, request)
    if request.lost:
        return report(case="down")
    if not request.received_at or request.received_at[0] > timeout.time:
        return report(case="undelivered")
    stop = _first_stop(record, node, request.received_at[0], timeout.time)
    return report(case=stop[1], stopped_at=stop[0]) if stop else None


def _first_stop(record: Record, node: str, start: int, end: int) -> tuple[int, str] | None:
    """Returns the time and kind of the first kill or pause in effect between `start` and `end`."""
    stop = None
    for time, name, change in node_faults(record.history):
        if name == node and time <= end:
            if change in ("killed", "paused"):
                stop = stop or (time, change)
            elif time < start:
                stop = None
    return stop


FATES: tuple[Callable[[Record, RequestTimeout, Call], Finding | None], ...] = (
    _misaddressed_reply,
    _stuck_output,
    _unread_input,
    _absent_node,
    _stalled_handler,
)

"""Explains why requests timed out, reporting only causes that the record proves."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from workbench.clock import MILLISECOND, SECOND
from workbench.explain.outcomes import MAX_FAILURE_FRACTION
from workbench.model import tracebacks
from workbench.model.finding import Code, Finding, merge_findings
from workbench.model.history import client_events, node_faults
from workbench.model.journal import Envelope, show_json
from workbench.model.protocol import spelling
from workbench.model.record import Call, Record, RequestTimeout
from workbench.store import node_log

PIPE_LAG = 300 * MILLISECOND  # the maximum delay in noticing that a process has read its stdin
MIN_TIMEOUTS_OF_A_TYPE = 3  # a fault can easily hit a node's only one or two requests of a type


def about_messages(
    code: Code, node: str, first: Envelope, *others: Envelope | None, **details: Any
) -> Finding:
    """Returns a finding of severity "cause" about `node`, with the given messages as evidence."""
    ids = [message.id for message in (first, *others) if message]
    return Finding(code, "cause", [node], messages=ids, time=first.sent_at, details=details)


def message_before_init(record: Record) -> Iterator[Finding]:
    """Reports a message that arrived before init at a node that then never replied to init."""
    early_end = record.metadata.early_end
    if not (early_end and early_end.nodes):
        return
    node = early_end.nodes[0]
    inbox = [message for message in record.messages if message.dest == node]
    inits = (message for message in inbox if message.type == "init")
    init = next((message for message in inits if record.is_client(message.src)), None)
    if not init or record.calls[init.id].reply:
        return
    for message in inbox:
        if _arrival(message) < _arrival(init):
            yield about_messages("message-before-init", node, message, sender=message.src)
            return


def unanswered_requests(record: Record) -> list[Finding]:
    """Reports, for each timeout that affected the verdict, the first cause that can be proven."""
    causes = (_cause(record, *timeout) for timeout in _critical_timeouts(record))
    return [_check_logs(record, cause) for cause in merge_findings(filter(None, causes))]


def silent_nodes(record: Record) -> Iterator[Finding]:
    """Reports the nodes that never replied to any operation, or to one type of request."""
    if not record.metadata.early_end:
        for type, nodes in _silent_nodes(record).items():
            details = {"case": "one-type", "type": type} if type else {}
            yield Finding("silent-nodes", "note", sorted(nodes), details=details)


def traced_request(record: Record) -> Iterator[Finding]:
    """Traces the route of one timed-out request through the cluster, even if the run is valid.

    Reports nothing if a valid run with faults has only a few timeouts, because those are expected.
    """
    timeouts, silent = record.unanswered, _silent_nodes(record)
    is_expected = record.options.nemesis and record.valid and not silent
    are_few = len(timeouts) <= MAX_FAILURE_FRACTION * len(client_events(record.history)) / 2
    if not timeouts or (is_expected and are_few) or record.metadata.early_end:
        return
    counts = Counter(each.payload for each in record.messages if record.is_client(each.src))

    def rank(timeout: RequestTimeout, request: Envelope) -> tuple[bool, bool, int]:
        """Prefers a silent node, while it ran, and then a payload that is hard to confuse."""
        is_silent = request.dest in [*silent.get(None, ()), *silent.get(request.type, ())]
        stop = is_silent and _first_stop(record, request.dest, request.sent_at, timeout.time)
        return not is_silent, bool(stop), counts[request.payload]

    timeout, call = min(timeouts, key=lambda pair: rank(pair[0], pair[1].request))
    request = call.request
    route = _route(record, request, timeout.time)
    cause = None if unanswered_requests(record) else _cause(record, timeout, request)
    # Give one account: the route of a forwarded request already shows the reply that it stalled on.
    if cause and not (cause.code == "stalled-handler" and len(route) > 1):
        yield replace(_check_logs(record, cause), severity="note")
        if cause.code in ("node-unavailable", "stalled-handler"):  # the request went no further
            return
    if call.reply:
        route.append(call.reply)
    last = route[-1]
    case = (
        "late" if call.reply else "delivered" if _arrival(last) <= timeout.time else "undelivered"
    )
    finding = about_messages("unanswered-request", last.dest, *route, case=case)
    yield replace(finding, severity="note").with_details(client=request.src, type=request.type)


def _silent_nodes(record: Record) -> dict[str | None, set[str]]:
    """Returns the nodes at which requests timed out, by the type that they never replied to.

    A node that never replied to any operation is listed only under None. Any other needs several
    timeouts of a type while it was neither down nor paused.
    """
    clients = set(record.metadata.clients)  # excludes the clients that only set up the nodes
    calls = (call for call in record.calls.values() if call.request.src in clients)
    answered = {(call.request.dest, call.request.type) for call in calls if call.reply}
    responsive = {node for node, _ in answered}
    late = (each for each in record.metadata.live_findings if each.code == "late-reply-after-pause")
    responsive.update(*(each.nodes for each in late))  # such a reply is not in the journal
    ignored = Counter(
        (call.request.dest, call.request.type)
        for timeout, call in record.unanswered
        if (call.request.dest, call.request.type) not in answered
        and not _first_stop(record, call.request.dest, call.request.sent_at, timeout.time)
    )
    silent = defaultdict[str | None, set[str]](set)
    for request in (call.request for _, call in record.unanswered):
        if request.dest not in responsive:
            silent[None].add(request.dest)
        elif ignored[request.dest, request.type] >= MIN_TIMEOUTS_OF_A_TYPE:
            silent[request.type].add(request.dest)
    return silent if record.gap[0] == math.inf else {}


def _route(record: Record, request: Envelope, end: int) -> list[Envelope]:
    """Returns a request, the messages that forward it until `end` (ns), and their replies.

    Only one forwarded message is included per receiver: the first that arrived by `end`, or else
    the last that was sent.
    """
    reached_at = {request.dest: _arrival(request)}
    hops = dict[str, list[Envelope]]()  # by receiver
    for message in record.between_servers:
        is_in_time = reached_at.get(message.src, math.inf) <= message.sent_at <= end
        is_new = reached_at.get(message.dest, math.inf) > end
        if is_in_time and is_new and carries(message, request):
            reached_at[message.dest] = _arrival(message)
            call = record.calls.get(message.id)
            hops[message.dest] = [message, call.reply] if call and call.reply else [message]
    messages = {each.id: each for hop in hops.values() for each in hop if each.sent_at <= end}
    return [request, *(messages[id] for id in sorted(messages))]


def carries(message: Envelope, request: Envelope) -> bool:
    """Whether a message contains a request, as it does if it forwards that request."""
    # A relay may replace the msg_id, but a type alone would match unrelated messages.
    fields = {name: value for name, value in request.content.items() if name != "msg_id"}
    return bool(fields) and _contains(
        message.content, fields if len(fields) > 1 else request.content
    )


def _contains(value: Any, fields: Mapping[str, Any]) -> bool:
    """Whether a JSON value contains an object with these fields, at any depth."""
    if isinstance(value, dict):
        return fields.items() <= value.items() or _contains([*value.values()], fields)
    return isinstance(value, list) and any(_contains(item, fields) for item in value)


def _cause(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    checks = _misaddressed_reply, _stuck_stdout, _unread_stdin, _unavailable_node, _stalled_handler
    cause = next(filter(None, (check(record, timeout, request) for check in checks)), None)
    if cause and cause.code in ("stdin-unread", "stalled-handler"):
        # Any later reply shows that a node reads again, but not that a stalled handler went on.
        calls = (
            record.calls.values() if cause.code == "stdin-unread" else [record.calls[request.id]]
        )
        if replied_at := _next_reply(record, request.dest, calls, timeout.time):
            return _silence(record, timeout, request, replied_at)
    return cause


def _check_logs(record: Record, cause: Finding) -> Finding:
    """Adds "is_log_clean": whether none of the silent nodes had logged an error by the timeout.

    An error may have ended the thread that was to read or to reply. So a hint that names another
    reason for the silence appears only if the logs are clean.
    """
    nodes = {*cause.nodes, *(link["node"] for link in cause.details.get("chain", []))}
    until = cause.details.get("until", math.inf) / SECOND
    logs = (log for log in record.folder.glob("node-logs/*.log") if log.stem in nodes)
    lines = (text for log in logs for time, text in node_log.read(log) if time <= until)
    return cause.with_details(is_log_clean=not any(tracebacks.logged_errors(lines)))


def _next_reply(record: Record, node: str, calls: Iterable[Call], start: int) -> int | None:
    """Returns when one of the calls to a node was next answered, unless the node was stopped."""
    times = [call.reply.sent_at for call in calls if call.reply and call.request.dest == node]
    if (end := record.metadata.violation) and end.code == "late-reply" and node in end.nodes:
        times.append(record.metadata.end)  # that reply is not in the journal
    time = min((time for time in times if time >= start), default=None)
    return None if time is None or _first_stop(record, node, start, time) else time


def _silence(
    record: Record, timeout: RequestTimeout, request: Envelope, replied_at: int
) -> Finding | None:
    """Reports that a node which did reply again had sent nothing while a request timed out."""
    times = [each.sent_at for each in record.sent_by(request.dest, 0, replied_at)]
    start = max((time for time in times if time < timeout.time), default=0)
    end = min((time for time in times if time >= timeout.time), default=replied_at)
    finding = about_messages("node-unavailable", request.dest, request, case="silent")
    is_cause = start <= _arrival(request) + PIPE_LAG
    return finding.with_details(start=start, duration=end - start) if is_cause else None


def _critical_timeouts(record: Record) -> Iterator[tuple[RequestTimeout, Envelope]]:
    """Yields the timeouts that are worth explaining, each with its request.

    If the run stopped early, yields every timeout. Otherwise, yields only the timeouts of final
    reads and of the kinds of operation that never succeeded.
    """
    timeouts = {call.request.id: (timeout, call.request) for timeout, call in record.unanswered}
    if record.metadata.early_end:
        yield from timeouts.values()
        return
    events = client_events(record.history)
    ok_kinds = {op.f for op in events if op.type == "ok"}
    for op in events:
        if op.type in ("fail", "info") and (op.f not in ok_kinds or op.extra("final?")):
            call = record.last_call_of(op)
            if call and call.request.id in timeouts:
                yield timeouts[call.request.id]


def _misaddressed_reply(
    record: Record, timeout: RequestTimeout, request: Envelope
) -> Finding | None:
    """Detects a reply with a missing or wrong in_reply_to, or a reply sent to the node itself."""
    node = request.dest
    for message in record.sent_by(node, request.sent_at, timeout.time):
        reply_to = message.in_reply_to
        report = partial(about_messages, "misaddressed-reply", node, message, client=request.src)
        is_known_id = type(reply_to) is int and 0 < reply_to <= request.msg_id
        if message.dest == request.src and not is_known_id:
            return report(
                case="wrong-id" if "in_reply_to" in message.content else "no-id",
                actual=show_json(reply_to),
                expected=request.msg_id,
                spelling=spelling("in_reply_to", message.content),
            )
        fits_request = reply_to == request.msg_id and message.type == f"{request.type}_ok"
        # The node may be replying to an identical request that it sent to itself.
        if message.dest == node and fits_request and message.id not in record.request_by_reply:
            return report(case="to-itself")
    return None


def _stuck_stdout(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    """Detects a reply without a newline, a closed stdout, or a node that has printed nothing."""
    node = request.dest
    pipes = timeout.pipes[node]
    report = partial(about_messages, "stdout-stuck", node, request)
    if pipes.partial_bytes:
        return report(case="no-newline", size=pipes.partial_bytes, output=pipes.partial_line)
    if pipes.is_closed:
        return report(case="closed")
    has_printed = record.sent_by(node, request.sent_at, timeout.time)
    if request.type == "init" and pipes.unread_since is None and not has_printed:
        return report(case="silent", until=timeout.time)
    return None


def _unread_stdin(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    """Detects a node that did not read its stdin between the request's arrival and its timeout.

    If the node is waiting for a reply from a peer, the peer is checked in the same way. The
    finding's "chain" has one map per blocked node. Each map holds the time of the node's last read,
    the request that the node sent at that time (if any), and whether that request was answered.
    """
    arrival = request.received_at[0] if request.received_at else timeout.time
    chain: dict[str, dict[str, Any]] = {}
    node = request.dest
    while node in timeout.pipes and node not in chain:
        since = timeout.pipes[node].unread_since
        if since is None or since > arrival + PIPE_LAG:
            break
        if _first_stop(record, node, arrival, timeout.time):
            break
        chain[node] = {"node": node, "since": since}
        call = _last_call(record, node, 0, timeout.time)
        if not call or abs(call.request.sent_at - since) > PIPE_LAG:
            break
        peer, is_answered = call.request.dest, call.is_answered(timeout.time)
        chain[node] |= {"peer": peer, "request": call.request.excerpt, "answered": is_answered}
        if is_answered:
            break
        node = peer
    if not chain:
        return None
    links = list(chain.values())
    case = "starting" if request.type == "init" else "waiting" if "peer" in links[0] else None
    return about_messages(
        "stdin-unread", request.dest, request, case=case, chain=links, until=timeout.time
    )


def _unavailable_node(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    """Detects a request that did not arrive in time, or was sent to a killed or paused node."""
    if record.metadata.early_end:  # a fault does not explain why the run stopped
        return None
    report = partial(about_messages, "node-unavailable", request.dest, request)
    if request.lost:
        return report(case="down")
    if _arrival(request) > timeout.time:
        return report(case="undelivered")
    if stop := _first_stop(record, request.dest, request.received_at[0], timeout.time):
        time, fault = stop
        return report(case=fault, stopped_at=time)
    return None


def _stalled_handler(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    """Detects a node that made an RPC, received the reply, and sent nothing until the timeout.

    The RPC is the node's last message. If another client's request was pending when it was sent,
    it must forward this request. Otherwise it may be unrelated, such as a timer's: the record
    cannot show which code sent it.
    """
    node = request.dest
    deadline = timeout.time - PIPE_LAG
    if _arrival(request) > deadline or _first_stop(record, node, request.sent_at, timeout.time):
        return None
    call = _last_call(record, node, request.sent_at, timeout.time)
    if not (call and call.reply and call.is_answered(deadline)):
        return None
    since = request.sent_at - (timeout.time - request.sent_at)  # earlier requests have timed out
    others = (
        other
        for other in record.calls.values()
        if other.request.dest == node
        and since < other.request.sent_at <= call.request.sent_at
        and record.is_client(other.request.src)
        and other.request is not request
        and not other.is_answered(request.sent_at)
    )
    if any(others) and call.request not in _route(record, request, timeout.time):
        return None
    finding = about_messages("stalled-handler", node, request, call.request, call.reply)
    return finding.with_details(
        type=request.type,
        peer=call.reply.src,
        received_at=call.reply.received_at[0],
        until=timeout.time,
    )


def _arrival(message: Envelope) -> float:
    """Returns when a message was first delivered, or infinity if it never was."""
    return message.received_at[0] if message.received_at else math.inf


def _last_call(record: Record, node: str, start: int, end: int) -> Call | None:
    """Returns the RPC that a node started with its last message between `start` and `end`.

    Returns None if that message is not a request, or if the node sent nothing.
    """
    messages = record.sent_by(node, start, end)
    return record.calls.get(messages[-1].id) if messages else None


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

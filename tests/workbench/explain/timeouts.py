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
EXIT_LAG = SECOND  # how long a crashing process may take to exit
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
    causes = (_cause(record, timeout, request) for timeout, request in _critical_timeouts(record))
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
    if not record.unanswered or record.metadata.early_end:
        return
    silent = _silent_nodes(record)
    operation_count = len(client_events(record.history)) / 2
    are_few = len(record.unanswered) <= MAX_FAILURE_FRACTION * operation_count
    are_expected = record.options.nemesis and record.valid and not silent
    if are_few and are_expected:
        return

    timeout, call = _clearest_timeout(record, silent)
    route = _route(record, call.request, timeout.time)
    is_forwarded = len(route) > 1
    cause = None if unanswered_requests(record) else _cause(record, timeout, call.request)
    # The route of a forwarded request already shows the reply after which its handler stalled.
    if cause and not (is_forwarded and cause.code == "stalled-handler"):
        yield replace(_check_logs(record, cause), severity="note")
        if cause.code in ("node-unavailable", "stalled-handler"):  # the request went no further
            return
    yield _route_note(call, route, timeout)


def _clearest_timeout(
    record: Record, silent: Mapping[str | None, set[str]]
) -> tuple[RequestTimeout, Call]:
    """Chooses the timeout to trace.

    The best is at a silent node that was neither down nor paused. Among equals, the rarest payload
    wins, because the messages that carry it are the hardest to confuse with others.
    """
    requests = (message for message in record.messages if record.is_client(message.src))
    counts = Counter(request.payload for request in requests)

    def rank(unanswered: tuple[RequestTimeout, Call]) -> tuple[bool, bool, int]:
        timeout, call = unanswered
        request = call.request
        node = request.dest
        is_silent = node in silent.get(None, ()) or node in silent.get(request.type, ())
        is_excused = is_silent and _was_stopped(record, timeout, request)
        return not is_silent, is_excused, counts[request.payload]

    return min(record.unanswered, key=rank)


def _route_note(call: Call, route: list[Envelope], timeout: RequestTimeout) -> Finding:
    """Lists the messages that carried a request, and says what became of the last one."""
    messages = [*route, call.reply] if call.reply else route
    last = messages[-1]
    if call.reply:
        case = "late"
    elif _arrival(last) <= timeout.time:
        case = "delivered"
    else:
        case = "undelivered"

    details = {"case": case, "client": call.request.src, "type": call.request.type}
    finding = about_messages("unanswered-request", last.dest, *messages)
    return replace(finding, severity="note", details=details)


def _silent_nodes(record: Record) -> dict[str | None, set[str]]:
    """Returns the nodes at which requests timed out, by the type that they never replied to.

    A node that never replied to any operation is listed only under None. Any other needs several
    timeouts of a type while it was neither down nor paused.
    """
    gap_start, _ = record.gap
    if gap_start < math.inf:
        return {}  # the journal may have evicted the replies
    answered = _answered_types(record)

    ignored: Counter[tuple[str, str]] = Counter()
    for timeout, call in record.unanswered:
        node, type = call.request.dest, call.request.type
        if type not in answered.get(node, ()) and not _was_stopped(record, timeout, call.request):
            ignored[node, type] += 1

    silent = defaultdict[str | None, set[str]](set)
    for _timeout, call in record.unanswered:
        node, type = call.request.dest, call.request.type
        if node not in answered:
            silent[None].add(node)
        elif ignored[node, type] >= MIN_TIMEOUTS_OF_A_TYPE:
            silent[type].add(node)
    return silent


def _answered_types(record: Record) -> dict[str, set[str]]:
    """Maps each node at which an operation got a reply to the types of those requests."""
    answered: dict[str, set[str]] = {}
    clients = set(record.metadata.clients)  # excludes the clients that only set up the nodes
    for call in record.calls.values():
        if call.reply and call.request.src in clients:
            answered.setdefault(call.request.dest, set()).add(call.request.type)

    for finding in record.metadata.live_findings:
        if finding.code == "late-reply-after-pause":  # not in the journal, so its type is unknown
            for node in finding.nodes:
                answered.setdefault(node, set())
    return answered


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

    by_id = {message.id: message for hop in hops.values() for message in hop}
    in_time = [message for message in by_id.values() if message.sent_at <= end]
    return [request, *sorted(in_time, key=lambda message: message.id)]


def carries(message: Envelope, request: Envelope) -> bool:
    """Whether a message contains a request, as it does if it forwards that request."""
    # A relay may replace the msg_id.
    fields = {name: value for name, value in request.content.items() if name != "msg_id"}
    if not fields:
        return False
    if len(fields) == 1:  # a type alone would match unrelated messages
        return _contains(message.content, request.content)
    return _contains(message.content, fields)


def _contains(value: Any, fields: Mapping[str, Any]) -> bool:
    """Whether a JSON value contains an object with these fields, at any depth."""
    if isinstance(value, dict):
        return fields.items() <= value.items() or _contains([*value.values()], fields)
    return isinstance(value, list) and any(_contains(item, fields) for item in value)


def _cause(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    """Returns the first cause of a timeout that the record proves, if any."""
    cause = (
        _misaddressed_reply(record, timeout, request)
        or _stuck_stdout(record, timeout, request)
        or _unread_stdin(record, timeout, request)
        or _unavailable_node(record, timeout, request)
        or _stalled_handler(record, timeout, request)
    )
    if not cause or cause.code not in ("stdin-unread", "stalled-handler"):
        return cause

    # Any later reply shows that a node reads again, but not that a stalled handler went on.
    calls = record.calls.values() if cause.code == "stdin-unread" else [record.calls[request.id]]
    if replied_at := _next_reply(record, request.dest, calls, timeout.time):
        return _silence(record, timeout, request, replied_at)
    return cause


def _may_be_exiting(record: Record, timeout: RequestTimeout, node: str) -> bool:
    """Whether the state of a node's pipes at a timeout may be due to its exit."""
    abort = record.metadata.abort
    if not abort or abort.code != "node-exited":
        return False
    if node in abort.nodes and timeout.pipes[node].is_closed:
        return True
    # The first exit ends the run, so other nodes may have been exiting unnoticed.
    return record.metadata.end - timeout.time < EXIT_LAG


def _check_logs(record: Record, cause: Finding) -> Finding:
    """Adds "is_log_clean": whether none of the silent nodes had logged an error by the timeout.

    An error may have ended the thread that was to read or to reply. So a hint that names another
    reason for the silence appears only if the logs are clean.
    """
    chain = cause.details.get("chain", [])
    nodes = set(cause.nodes) | {link["node"] for link in chain}
    until = cause.details.get("until", math.inf) / SECOND
    logs = (log for log in record.folder.glob("node-logs/*.log") if log.stem in nodes)
    lines = (text for log in logs for time, text in node_log.read(log) if time <= until)
    return cause.with_details(is_log_clean=not any(tracebacks.logged_errors(lines)))


def _next_reply(record: Record, node: str, calls: Iterable[Call], start: int) -> int | None:
    """Returns when one of the calls to a node was next answered, unless the node was stopped."""
    times = [call.reply.sent_at for call in calls if call.reply and call.request.dest == node]
    violation = record.metadata.violation
    if violation and violation.code == "late-reply" and node in violation.nodes:
        times.append(record.metadata.end)  # that reply is not in the journal

    replied_at = min((time for time in times if time >= start), default=None)
    if replied_at is None or _first_stop(record, node, start, replied_at):
        return None
    return replied_at


def _silence(
    record: Record, timeout: RequestTimeout, request: Envelope, replied_at: int
) -> Finding | None:
    """Reports that a node which did reply again had sent nothing while a request timed out."""
    times = [message.sent_at for message in record.sent_by(request.dest, 0, replied_at)]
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
        is_critical = op.f not in ok_kinds or op.extra("final?")
        if is_critical and op.type in ("fail", "info"):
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
    # A pause can fall between a message and its newline.
    stop = _first_stop(record, node, timeout.time - PIPE_LAG, timeout.time)
    is_paused = stop is not None and stop[1] == "paused"
    if pipes.partial_bytes and not is_paused:
        return report(case="no-newline", size=pipes.partial_bytes, output=pipes.partial_line)

    # An exit excuses only the cases below, because a missing newline may have caused the crash.
    if _may_be_exiting(record, timeout, node):
        return None
    if pipes.is_closed:
        return report(case="closed")
    has_printed = record.sent_by(node, request.sent_at, timeout.time)
    if request.type == "init" and pipes.unread_since is None and not has_printed:
        return report(case="silent", until=timeout.time)
    return None


def _unread_stdin(record: Record, timeout: RequestTimeout, request: Envelope) -> Finding | None:
    """Detects a node that did not read its stdin between the request's arrival and its timeout."""
    chain = _blocked_nodes(record, timeout, request)
    if not chain:
        return None
    if request.type == "init":
        case = "starting"
    elif "peer" in chain[0]:
        case = "waiting"
    else:
        case = None
    # A deadlock is reported even before an exit, because a node may crash when it gives up waiting.
    if case != "waiting" and _may_be_exiting(record, timeout, request.dest):
        return None
    return about_messages(
        "stdin-unread", request.dest, request, case=case, chain=chain, until=timeout.time
    )


def _blocked_nodes(
    record: Record, timeout: RequestTimeout, request: Envelope
) -> list[dict[str, Any]]:
    """Follows a chain of nodes that were not reading stdin, from the request's receiver on.

    If a node is waiting for a reply from a peer, the peer is checked next. Each item holds the time
    of a node's last read, the request that the node sent at that time (if any), and whether that
    request was answered.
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
        peer = call.request.dest
        is_answered = call.is_answered(timeout.time)
        chain[node] |= {"peer": peer, "request": call.request.excerpt, "answered": is_answered}
        if is_answered:
            break
        node = peer
    return list(chain.values())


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
    if _arrival(request) > deadline or _was_stopped(record, timeout, request):
        return None
    call = _last_call(record, node, request.sent_at, timeout.time)
    if not (call and call.reply and call.is_answered(deadline)):
        return None
    is_ambiguous = _has_other_request(record, timeout, request, until=call.request.sent_at)
    if is_ambiguous and call.request not in _route(record, request, timeout.time):
        return None

    finding = about_messages("stalled-handler", node, request, call.request, call.reply)
    return finding.with_details(
        type=request.type,
        peer=call.reply.src,
        received_at=call.reply.received_at[0],
        until=timeout.time,
    )


def _has_other_request(
    record: Record, timeout: RequestTimeout, request: Envelope, until: int
) -> bool:
    """Whether another client's request was pending at the node between this one and `until`."""
    client_timeout = timeout.time - request.sent_at
    since = request.sent_at - client_timeout  # earlier requests have timed out
    for call in record.calls.values():
        other = call.request
        is_to_same_node = other.dest == request.dest and record.is_client(other.src)
        is_pending = since < other.sent_at <= until and not call.is_answered(request.sent_at)
        if is_to_same_node and is_pending and other is not request:
            return True
    return False


def _arrival(message: Envelope) -> float:
    """Returns when a message was first delivered, or infinity if it never was."""
    return message.received_at[0] if message.received_at else math.inf


def _last_call(record: Record, node: str, start: int, end: int) -> Call | None:
    """Returns the RPC that a node started with its last message between `start` and `end`.

    Returns None if that message is not a request, or if the node sent nothing.
    """
    messages = record.sent_by(node, start, end)
    return record.calls.get(messages[-1].id) if messages else None


def _was_stopped(record: Record, timeout: RequestTimeout, request: Envelope) -> bool:
    """Whether a request's receiver was down or paused at any time while the client waited."""
    return _first_stop(record, request.dest, request.sent_at, timeout.time) is not None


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

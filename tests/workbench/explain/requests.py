"""Explains why requests that a run needed got no reply, as far as its record proves it."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator

from workbench.clock import MILLISECOND, SECOND
from workbench.model.finding import Finding
from workbench.model.history import clients, node_faults
from workbench.model.journal import shown
from workbench.model.protocol import SERVICE_TYPES, spelling_hint
from workbench.model.record import Call, Record, RequestTimeout
from workbench.workloads import describe_expected_reply

CAS_ERROR_TEXT = re.compile("current value (.*) is not (.*)")  # the text of error 22
PIPE_LAG = 300 * MILLISECOND  # a process may have read something so long before the bench saw it
# Advice on flushing stdout, which these languages buffer if it is a pipe.
HOW_TO_FLUSH = (
    "(Python: print(text, flush=True), Go: writer.Flush(), Java: out.flush(), Ruby: $stdout.sync = "
    "true, Perl: $| = 1, C: fflush(stdout))"
)


def before_init(record: Record) -> Iterator[Finding]:
    """Reports the message that a node got before its init, if it did not answer the init."""
    inbox = [message for message in record.messages if message.dest == record.metadata.node]
    inits = (message for message in inbox if message.type == "init")
    init = next((message for message in inits if record.is_client(message.src)), None)
    if not init or record.calls[init.id].reply:
        return
    init_time = init.received_at[0] if init.received_at else math.inf
    arrivals = (message for message in inbox if message.received_at)
    if message := next(
        (message for message in arrivals if message.received_at[0] < init_time), None
    ):
        yield Finding(
            f"Before its init, {message.dest} got this message from {message.src}: {message.shown}",
            "The real Maelstrom does that, too: until init comes, a node must keep such messages, "
            "or ignore them",
            node=message.dest,
            time=message.received_at[0],
            messages=(message.id,),
        )


def unknown_to_a_service(record: Record) -> Iterator[Finding]:
    """Reports each request to a service that has a type which this service does not answer."""
    for request in record.messages:
        if request.dest in SERVICE_TYPES and request.type not in SERVICE_TYPES[request.dest]:
            yield Finding(
                f'{request.dest} does not answer a request of the type "{request.type}", which '
                f"came from {request.src}: it knows {', '.join(SERVICE_TYPES[request.dest])}",
                node=request.src,
                time=request.sent_at,
                messages=(request.id,),
                topic=f"{request.dest} {request.type}",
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
                yield Finding(
                    f"{request.src} sent {request.dest} a cas from {expected}, but the value is "
                    f"{value}: a string never equals a number",
                    node=request.src,
                    time=request.sent_at,
                    messages=(request.id, reply.id),
                    topic="other type",
                )


def unknown_to_a_node(record: Record) -> Iterator[Finding]:
    """Notes each request that a node has refused another node with error 10, not-supported."""
    for call in record.calls.values():
        request, reply = call.request, call.reply
        is_internal = record.is_node(request.src) and record.is_node(request.dest)
        if is_internal and reply and reply.type == "error" and reply.content.get("code") == 10:
            yield Finding(
                f"{request.dest} answered {request.type}, which came from {request.src}, with "
                f"the error 10, {shown(reply.content.get('text'))}",
                severity="note",
                node=request.dest,
                time=reply.sent_at,
                messages=(request.id, reply.id),
                topic=f"unknown {request.type}",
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
    request = call.request
    for message in record.sent_by(request.dest, request.sent_at, timeout.time):
        id = message.in_reply_to
        is_addressed_to_itself = (message.dest, id) == (request.dest, request.msg_id)
        if message.dest == request.src and not (type(id) is int and 0 < id <= request.msg_id):
            defect = f"is {shown(id)}" if "in_reply_to" in message.content else "is missing"
            mistake = f"{message.dest} a message whose in_reply_to {defect}; in a reply it must be "
            mistake += f"{request.msg_id} (an integer), the msg_id"
            advice = spelling_hint(["in_reply_to"], message.content)
        elif (
            is_addressed_to_itself
            and message.type == f"{request.type}_ok"
            and (
                message.id not in record.request_by_reply  # else the node has asked itself, too
            )
        ):
            mistake, advice = f'itself a reply; its dest must be "{request.src}", the src', ""
        else:
            continue
        text = f"{request.dest} sent {mistake} of the request{advice}: {message.shown}"
        topic = f"{request.dest} mismatched"
        return Finding(
            text, node=request.dest, time=message.sent_at, messages=(message.id,), topic=topic
        )
    return None


def _stuck_output(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a reply without a newline, a closed stdout, or a node that has printed nothing."""
    request, node = call.request, call.request.dest
    pipes = timeout.pipes[node]
    if pipes.unended:
        size = "1 byte" if pipes.unended == 1 else f"{pipes.unended:,} bytes"
        why = f"{node} printed {size} on stdout without a newline at their end: {pipes.rest}"
        hint = "end each message with a newline"
    elif pipes.is_closed:
        why, hint = f"{node} closed its stdout, so no reply can come", "keep it open"
    elif request.type == "init" and not (
        pipes.deaf_since is not None  # `_unread_input` tells it
        or record.sent_by(node, request.sent_at, timeout.time)
        or f"{node} src" in record.metadata.live_findings  # it sent under other names
    ):
        why = f"nothing has come from its stdout. Answer init, and flush stdout {HOW_TO_FLUSH}"
        hint = describe_expected_reply(request.content)
    else:
        return None
    text = f"A request to {node} was not answered: {why}"
    return Finding(text, hint, node=node, time=timeout.time, topic=node)


def _unread_input(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a node that has read nothing since the request came, and those that it waits for."""
    request, node, texts = call.request, call.request.dest, dict[str, str]()
    arrival = request.received_at[0] if request.received_at else timeout.time
    while node in timeout.pipes and node not in texts:
        since = timeout.pipes[node].deaf_since
        if since is None or since > arrival + PIPE_LAG:
            break
        if _first_stop(record, node, arrival, timeout.time):
            break
        texts[node] = f"{node} has read nothing from its stdin since {since / SECOND:.1f} s"
        messages = record.sent_by(node, 0, timeout.time)
        last_call = record.calls.get(messages[-1].id) if messages else None
        if not last_call or abs(last_call.request.sent_at - since) > PIPE_LAG:
            break
        texts[node] += f", when it had sent {last_call.request.dest} {last_call.request.shown}"
        if last_call.is_answered(timeout.time):
            texts[node] += f", which {last_call.request.dest} has answered"
            break
        node = last_call.request.dest
    if not texts:
        return None
    text = f"{request.dest} did not answer {request.shown} in time: {'; '.join(texts.values())}"
    hint = "to get a reply, a node must go on reading" if ", when it had" in text else ""
    if request.type == "init":
        hint = "if it is still starting: let it start faster, or start fewer nodes"
    ids, topic = (request.id,), f"{request.dest} deaf"
    return Finding(text, hint, node=request.dest, time=request.sent_at, messages=ids, topic=topic)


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
    text = (
        f"{node} did not answer {request.shown} in time: it got {reply.shown} from {reply.src} at "
        f"{reply.received_at[0] / SECOND:.2f} s, and had sent nothing more by then"
    )
    hint = f"send {request.type}_ok; if it still waits: go on handling what comes on stdin"
    ids = request.id, last_call.request.id, reply.id
    topic = f"{node} silent"
    return Finding(text, hint, node=node, time=request.sent_at, messages=ids, topic=topic)


def _absent_node(record: Record, timeout: RequestTimeout, call: Call) -> Finding | None:
    """Reports a request that did not reach its node in time, or whose node was killed or paused.

    That says nothing about why a run ended early.
    """
    request, node = call.request, call.request.dest
    if record.metadata.early_end:
        return None
    if request.lost:
        text = f"{node} was down, and did not get {request.shown}"
    elif not request.received_at or request.received_at[0] > timeout.time:
        text = f"{node} had not yet got {request.shown} when its client gave up"
    elif stop := _first_stop(record, node, request.received_at[0], timeout.time):
        time, change = stop
        moment = f"{time / SECOND:.2f} s"
        text = f"{node} was {change} at {moment}, before it had answered {request.shown}"
    else:
        return None
    topic = re.sub(r"\d+|\{.*", "0", text)
    return Finding(text, node=node, time=request.sent_at, messages=(request.id,), topic=topic)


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

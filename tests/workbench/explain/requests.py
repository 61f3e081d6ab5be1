"""Why requests got no reply: what is certain of those without which a run fails."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator

from ..clock import MILLISECOND, SECOND
from ..files import life
from ..files.finding import Finding
from ..files.history import clients
from ..files.journal import shown
from ..run.client import renamed
from ..run.record import Call, Record, Unanswered
from ..run.services import TYPES
from ..run.workloads import wanted

ANOTHER = re.compile("current value (.*) is not (.*)")  # the text of error 22
LOOKED_AT = 300 * MILLISECOND  # a process may have read something so long before the bench saw it
# Advice on flushing stdout, which these languages buffer if it is a pipe.
FLUSH = (
    "(Python: print(text, flush=True), Go: writer.Flush(), Java: out.flush(), Ruby: $stdout.sync = "
    "true, Perl: $| = 1, C: fflush(stdout))"
)


def before_init(record: Record) -> Iterator[Finding]:
    """A node that did not answer its init had got another message before it."""
    own = [one for one in record.messages if one.dest == record.facts.node]
    init = next((one for one in own if one.type == "init" and record.is_client(one.src)), None)
    if not init or record.calls[init.id].reply:
        return
    until = init.received[0] if init.received else math.inf
    if early := next((one for one in own if one.received and one.received[0] < until), None):
        yield Finding(
            f"Before its init, {early.dest} got this message from {early.src}: {early.shown}",
            "The real Maelstrom does that, too: until init comes, a node must keep such messages, "
            "or ignore them",
            node=early.dest, time=early.received[0], messages=(early.id,),
        )  # fmt: skip


def unknown_to_a_service(record: Record) -> Iterator[Finding]:
    """A node sends a service a request that this service does not answer."""
    for one in record.messages:
        if one.dest in TYPES and one.type not in TYPES[one.dest]:
            yield Finding(
                f'{one.dest} does not answer a request of the type "{one.type}", which came from '
                f"{one.src}: it knows {', '.join(TYPES[one.dest])}",
                node=one.src, time=one.sent, messages=(one.id,), topic=f"{one.dest} {one.type}",
            )  # fmt: skip


def other_type(record: Record) -> Iterator[Finding]:
    """A cas in a service expects "3", a string, where the value is the integer 3."""
    for call in record.calls.values():
        asked, reply = call.request, call.reply
        if asked.dest in TYPES and reply and reply.type == "error":
            found = ANOTHER.fullmatch(str(reply.content.get("text")))
            value, expected = found.groups() if found else ("", "")
            number = value.strip('"')
            if value != expected and number == expected.strip('"') and number.isdecimal():
                yield Finding(
                    f"{asked.src} sent {asked.dest} a cas from {expected}, but the value is "
                    f"{value}: a string never equals a number",
                    node=asked.src, time=asked.sent, messages=(asked.id, reply.id),
                    topic="other type",
                )  # fmt: skip


def unknown_to_a_node(record: Record) -> Iterator[Finding]:
    """A node answers a request of another one with the error 10, not-supported."""
    for call in record.calls.values():
        asked, reply = call.request, call.reply
        is_internal = record.is_node(asked.src) and record.is_node(asked.dest)
        if is_internal and reply and reply.type == "error" and reply.content.get("code") == 10:
            yield Finding(
                f"{asked.dest} answered {asked.type}, which came from {asked.src}, with "
                f"the error 10, {shown(reply.content.get('text'))}",
                severity="note", node=asked.dest, time=reply.sent, messages=(asked.id, reply.id),
                topic=f"unknown {asked.type}",
            )  # fmt: skip


def unanswered(record: Record) -> Iterator[Finding]:
    """Says what became of each request that the run needed, and that got no reply in time."""
    for late, call in _needed(record):
        if one := next(filter(None, (look(record, late, call) for look in FATES)), None):
            yield one


def _needed(record: Record) -> Iterator[tuple[Unanswered, Call]]:
    """Yields the requests without a reply that matter.

    In a whole run they are those of operations that were never ok, and the last reads.
    """
    late = {call.request.id: (late, call) for late, call in record.unanswered}
    events = clients(record.history)
    was_ok = {op.f for op in events if op.type == "ok"}
    if record.facts.early:
        yield from late.values()
    for op in events if not record.facts.early else ():
        if op.type in ("fail", "info") and (op.f not in was_ok or op.extra("final?")):
            last = record.last_call_of(op)
            if last and last.request.id in late:
                yield late[last.request.id]


# The possible fates of a request: the first one that is proven is told


def _mismatched(record: Record, late: Unanswered, call: Call) -> Finding | None:
    """A reply has no in_reply_to, or a wrong one, or goes to the node itself."""
    asked = call.request
    for one in record.sent_by(asked.dest, asked.sent, late.time):
        id = one.in_reply_to
        if one.dest == asked.src and not (type(id) is int and 0 < id <= asked.msg_id):
            found = f"is {shown(id)}" if "in_reply_to" in one.content else "is missing"
            what = f"{one.dest} a message whose in_reply_to {found}; in a reply it must be "
            what += f"{asked.msg_id} (an integer), the msg_id"
            other = renamed(["in_reply_to"], one.content)
        elif (one.dest, id, one.type) == (asked.dest, asked.msg_id, f"{asked.type}_ok") and (
            one.id not in record.asked  # else the node has sent itself a request, too
        ):
            what, other = f'itself a reply; its dest must be "{asked.src}", the src', ""
        else:
            continue
        text = f"{asked.dest} sent {what} of the request{other}: {one.shown}"
        topic = f"{asked.dest} mismatched"
        return Finding(text, node=asked.dest, time=one.sent, messages=(one.id,), topic=topic)
    return None


def _unsent(record: Record, late: Unanswered, call: Call) -> Finding | None:
    """The node printed a reply without a newline at its end, has closed its stdout, or is mute."""
    asked, node = call.request, call.request.dest
    pipes = late.pipes[node]
    if pipes.unended:
        size = f"{pipes.unended:,} byte{'s' * (pipes.unended > 1)}"
        why = f"{node} printed {size} on stdout without a newline at their end: {pipes.rest}"
        remedy = "end each message with a newline"
    elif pipes.is_closed:
        why, remedy = f"{node} closed its stdout, so no reply can come", "keep it open"
    elif asked.type == "init" and not (
        pipes.deaf_since is not None  # `_deaf` tells it
        or record.sent_by(node, asked.sent, late.time)
        or f"{node} src" in record.facts.live  # it sent under other names
    ):
        why = f"nothing has come from its stdout. Answer init, and flush stdout {FLUSH}"
        remedy = wanted(asked.content)
    else:
        return None
    text = f"A request to {node} was not answered: {why}"
    return Finding(text, remedy, node=node, time=late.time, topic=node)


def _deaf(record: Record, late: Unanswered, call: Call) -> Finding | None:
    """The node has read nothing since the request came. If it asked others, they are told."""
    asked, node, texts = call.request, call.request.dest, dict[str, str]()
    came = asked.received[0] if asked.received else late.time
    while node in late.pipes and node not in texts:
        since = late.pipes[node].deaf_since
        if since is None or since > came + LOOKED_AT or _stop(record, node, came, late.time):
            break
        texts[node] = f"{node} has read nothing from its stdin since {since / SECOND:.1f} s"
        sent = record.sent_by(node, 0, late.time)
        its = record.calls.get(sent[-1].id) if sent else None
        if not its or abs(its.request.sent - since) > LOOKED_AT:
            break
        texts[node] += f", when it had sent {its.request.dest} {its.request.shown}"
        if its.is_answered(late.time):
            texts[node] += f", which {its.request.dest} has answered"
            break
        node = its.request.dest
    if not texts:
        return None
    text = f"{asked.dest} did not answer {asked.shown} in time: {'; '.join(texts.values())}"
    remedy = "to get a reply, a node must go on reading" if ", when it had" in text else ""
    if asked.type == "init":
        remedy = "if it is still starting: let it start faster, or start fewer nodes"
    ids, topic = (asked.id,), f"{asked.dest} deaf"
    return Finding(text, remedy, node=asked.dest, time=asked.sent, messages=ids, topic=topic)


def _silent(record: Record, late: Unanswered, call: Call) -> Finding | None:
    """The node got the reply to a request of its own, and has sent nothing since."""
    asked, node = call.request, call.request.dest
    sent = record.sent_by(node, asked.sent, late.time)
    last = record.calls.get(sent[-1].id) if sent else None
    came = asked.received[0] if asked.received else math.inf  # it may have been down
    if came > late.time - LOOKED_AT or _stop(record, node, asked.sent, late.time):
        return None
    if not last or not last.reply or not last.is_answered(late.time - LOOKED_AT):
        return None
    reply = last.reply
    text = (
        f"{node} did not answer {asked.shown} in time: it got {reply.shown} from {reply.src} at "
        f"{reply.received[0] / SECOND:.2f} s, and had sent nothing more by then"
    )
    remedy = f"send {asked.type}_ok; if it still waits: go on handling what comes on stdin"
    ids = asked.id, last.request.id, reply.id
    return Finding(text, remedy, node=node, time=asked.sent, messages=ids, topic=f"{node} silent")


def _stopped(record: Record, late: Unanswered, call: Call) -> Finding | None:
    """The request had not reached the node, or the node was killed or paused meanwhile.

    That says nothing about why a run ended early.
    """
    asked, node = call.request, call.request.dest
    if record.facts.early:
        return None
    if asked.lost:
        text = f"{node} was down, and did not get {asked.shown}"
    elif not asked.received or asked.received[0] > late.time:
        text = f"{node} had not yet got {asked.shown} when its client gave up"
    elif stop := _stop(record, node, asked.received[0], late.time):
        time, change = stop
        text = f"{node} was {change} at {time / SECOND:.2f} s, before it had answered {asked.shown}"
    else:
        return None
    topic = re.sub(r"\d+|\{.*", "0", text)
    return Finding(text, node=node, time=asked.sent, messages=(asked.id,), topic=topic)


def _stop(record: Record, node: str, start: int, end: int) -> tuple[int, str] | None:
    """Returns when a node was killed or paused in this time, or was so at its start, and which."""
    found = None
    for time, name, change in life.changes(record.history):
        if name == node and time <= end:
            if change in ("killed", "paused"):
                found = found or (time, change)
            elif time < start:
                found = None
    return found


FATES: tuple[Callable[[Record, Unanswered, Call], Finding | None], ...] = (
    _mismatched, _unsent, _deaf, _stopped, _silent,
)  # fmt: skip

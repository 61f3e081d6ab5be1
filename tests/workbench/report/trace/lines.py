"""The lines of a listing: one for each message, and some for what happened around them."""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workbench.model.history import node_faults
from workbench.model.journal import Envelope
from workbench.model.record import Record
from workbench.report import witness
from workbench.report.trace.exchanges import (
    CHANGES_DATA,
    OLD_VALUE_REMARK,
    Exchange,
    choose_exchanges,
    old_values,
)
from workbench.report.trace.weights import reason_numbers, weigh
from workbench.report.trace.wording import (
    IDS,
    MAX_CHARS,
    MAX_MARKED_CHARS,
    seconds,
    values_in,
    words,
)


class Line(NamedTuple):
    """A line of the listing. Lines are sorted by their fields."""

    time: int  # ns
    id: int  # of the message; -1 for none
    names: tuple[str, ...]  # the sender and the receivers, or a node
    text: str
    weight: float  # infinite if the reason for the verdict is about it
    type: str = "event"  # of the message


class Timelines:
    """The messages that each node, service and client has sent and got, in the order of time."""

    def __init__(self, exchanges: Sequence[Exchange]) -> None:
        self._events = defaultdict[str, list[tuple[int, int]]](list)  # time and id of a message
        for message in (message for exchange in exchanges for message in exchange.both):
            self._events[message.src].append((message.sent_at, message.id))
            self._events[message.dest] += [(time, message.id) for time in message.received_at]
        for events in self._events.values():
            events.sort()

    def has_news(self, name: str, since: Envelope, time: int, until: Envelope) -> bool:
        """Tells whether someone sent or got a later message, before another one at this time."""
        events = self._events[name]
        first = bisect_left(events, (since.sent_at, since.id))
        return any(id > since.id for _, id in events[first : bisect_left(events, (time, until.id))])

    def is_at_once(self, request: Envelope, reply: Envelope) -> bool:
        """Tells whether neither side did or learned anything else until the reply came."""
        return bool(
            request.received_at
            and reply.received_at
            and not self.has_news(request.src, request, reply.received_at[0], reply)
            and not self.has_news(request.dest, request, reply.sent_at, reply)
        )


def of_messages(record: Record) -> Iterator[Line]:
    """Yields a line for each message, or for a request and its reply."""
    exchanges, old = choose_exchanges(record), {*old_values(record)}
    marked, (_, values) = witness.message_ids(record), reason_numbers(record)
    timelines = Timelines(exchanges)
    answers = [
        message
        for message in record.messages
        if message.id in marked and record.is_client(message.dest)
    ]
    last_arrival = Counter[tuple[str, str]]()  # by sender and receiver

    def text(message: Envelope) -> str:
        max_chars = MAX_MARKED_CHARS if message.id in marked else MAX_CHARS
        return words(message, max_chars, values) + (OLD_VALUE_REMARK if message.id in old else "")

    def fate(message: Envelope) -> str:
        """Says that a message was lost, or when it arrived, if the order of the lines hides it."""
        link, before = (message.src, message.dest), last_arrival[message.src, message.dest]
        last_arrival[link] = max([before, *message.received_at])
        if message.lost:
            return f"  ✗ {'its receiver was down' if message.lost == 'down' else message.lost}"
        if not message.received_at:
            return "  ✗ under way at the end"
        time = message.received_at[0]
        if time >= before and not timelines.has_news(message.dest, message, time, message):
            return ""
        when = (
            "a moment later" if seconds(time) == seconds(message.sent_at) else f"at {seconds(time)}"
        )
        missed = [
            f", after {answer.src} answered {answer.dest}"
            for answer in answers
            if answer.src == message.dest and message.sent_at <= answer.sent_at < time
        ]
        return f"  (arrives {when}{''.join(missed[-1:])})"

    def line(message: Envelope, rest: str, weight: float) -> Line:
        weight = math.inf if message.id in marked else weight
        names = message.src, message.dest
        return Line(message.sent_at, message.id, names, text(message) + rest, weight, message.type)

    for exchange, weight in zip(exchanges, weigh(record, exchanges), strict=True):
        request, reply, repetitions = exchange.first, exchange.reply, exchange.repetitions
        is_routine = repetitions and not exchange.has_client
        if reply and (is_routine or timelines.is_at_once(request, reply)):
            weight = math.inf if reply.id in marked else weight
            yield line(request, f"  → {text(reply)}{repetitions}", weight)
        else:
            yield line(request, fate(request) + repetitions, weight)
            if reply:
                yield line(reply, fate(reply), weight / 2)


def of_kills_and_pauses(record: Record) -> Iterator[Line]:
    end = witness.end(record)
    for time, node, change in node_faults(record.history):
        if time <= end:
            yield Line(time, -1, (node,), f"--- {change}", 1)


def of_network(record: Record) -> list[Line]:
    """Returns lines on what came twice, on the ends of faults, and on what never came."""
    end = witness.end(record)
    lines = [*_second_deliveries(record), *_ends_of_faults(record)]
    return [*(line for line in lines if line.time <= end), *_missing_value(record)]


def _second_deliveries(record: Record) -> Iterator[Line]:
    """Yields a line for each second delivery of a client's change that a node has passed on."""
    kinds = {event.f for event in record.history}
    for message in record.between_servers:
        for time in message.received_at[1:]:
            if message.type in kinds and CHANGES_DATA.search(message.body):
                text = f"--- got this a second time from {message.src}: {words(message, MAX_CHARS)}"
                yield Line(time, -1, (message.dest,), text, 1)


def _ends_of_faults(record: Record) -> Iterator[Line]:
    """Yields a line for the end of each fault, after the last message that this fault has lost."""
    last_loss = {message.lost: message.sent_at for message in record.messages}  # by fault
    for event in record.history:
        fault = event.f.removeprefix("stop-")
        if last_loss.get(fault, math.inf) <= event.time:
            yield Line(event.time, len(record.messages), ("",), f"--- the {fault} ends", 1)
            del last_loss[fault]


def _missing_value(record: Record) -> Iterator[Line]:
    """Yields a line if a read misses a written value that no message has brought to its node.

    The write and the read are the first and the last operation that the reason names.
    """
    pairs = witness.operations(record)
    nodes = [record.options.node_of(int(begun.process)) for _, begun in pairs]
    if len(pairs) < 2 or nodes[0] == nodes[-1] or not record.is_whole:
        return
    (_, write), (result, read), node = pairs[0], pairs[-1], nodes[-1]
    missed = {*values_in(str(write.value))} - {*values_in(str(result.value))}
    if len(missed) != 1 or not any(ended.time <= read.time for ended, _ in pairs):
        return
    (value,) = missed
    bodies = [
        IDS.sub("", sent.body)
        for sent in record.between_servers
        if sent.dest == node and any(write.time <= time <= read.time for time in sent.received_at)
    ]
    if not re.search(rf"(?<!\d){value}(?!\d)", "\n".join(bodies)):
        nothing = f"nothing with {value}" if bodies else "nothing"
        text = f"--- got {nothing} from other nodes since {seconds(write.time)}"
        yield Line(read.time, -1, (node,), text, 1)

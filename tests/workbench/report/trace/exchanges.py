"""Chooses the messages that tell a run: each with its reply, and what is repeated only once."""

from __future__ import annotations

import json
import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from workbench.model.journal import Envelope
from workbench.model.record import Record
from workbench.report import witness
from workbench.report.trace.wording import seconds, words

CHANGES_DATA = re.compile(r'"type": "(?!read|txn|poll)|\["(w|append)"')  # in a request
NUMBER = re.compile(r"\d+")
CRASH_SUSPECTS = 6  # the last messages, of which one may have ended a node
MIN_EQUAL_TO_FOLD = 2
MIN_ALIKE_TO_FOLD = 10  # messages that differ only in numbers, such as heartbeats
OLD_VALUE_REMARK = "  (an old value, as seq-kv may give)"
UNKNOWN = object()  # stands for a value


class Exchange(NamedTuple):
    """A message with its reply, if it got one. It may stand for others that are like it."""

    first: Envelope
    reply: Envelope | None
    has_client: bool  # whether a client takes part
    others: Sequence[Envelope] = ()  # the first messages of those for which it stands
    is_equal: bool = True  # whether they do not even differ in numbers

    @property
    def both(self) -> list[Envelope]:
        """The message and its reply, if any."""
        return [self.first, self.reply] if self.reply else [self.first]

    @property
    def ids(self) -> set[int]:
        return {message.id for message in self.both}

    @property
    def repetitions(self) -> str:
        """Says for how many others it stands; "" for none."""
        if not self.others:
            return ""
        nodes = sorted({message.dest for message in [self.first, *self.others]})
        others = f"{len(self.others)} {'more' if self.is_equal else 'like it'}"
        where = f", at {' '.join(nodes)}" if len(nodes) > 1 else ""
        return f"  (and {others} until {seconds(self.others[-1].sent_at)}{where})"


def choose_exchanges(record: Record) -> list[Exchange]:
    """Returns the exchanges until the failure, without those that set the nodes up."""
    operating, end = {*record.metadata.clients}, witness.end(record)
    exchanges, replies = list[Exchange](), set[int]()
    for message in record.messages:
        clients = {name for name in (message.src, message.dest) if record.is_client(name)}
        if message.sent_at <= end and clients <= operating and message.id not in replies:
            call = record.calls.get(message.id)
            reply = call.reply if call else None
            if reply and reply.sent_at > end:
                if not CHANGES_DATA.search(message.body):  # nobody knew its answer yet
                    continue
                reply = reply if record.is_client(message.src) else None
            if reply:
                replies.add(reply.id)
            exchanges.append(Exchange(message, reply, bool(clients)))
    return _fold(record, exchanges)


def _fold(record: Record, exchanges: Sequence[Exchange]) -> list[Exchange]:
    """Lets the first of equal exchanges stand for all: reads of clients, and all between servers.

    No fold reaches across a *landmark*: an exchange that the reason for the verdict names, or a
    change by a client. Between servers, only the last change is a landmark.
    """
    marked, old = witness.message_ids(record), {*old_values(record)}
    if record.metadata.abort:  # one of the last messages may have caused it
        marked |= {message.id for message in record.messages[-CRASH_SUSPECTS:]}
    named = {exchange.first.id for exchange in exchanges if marked & exchange.ids}
    changes = [
        exchange.first.id
        for exchange in exchanges
        if exchange.has_client and CHANGES_DATA.search(exchange.first.body)
    ]
    of_servers, of_clients = sorted(named | {*changes[-1:]}), sorted(named | {*changes})

    def kind(exchange: Exchange, is_equal: bool) -> tuple[object, ...]:
        """Returns all that the exchanges of one fold have in common."""
        first, text = exchange.first, " ".join(f"{words(m)} {m.lost}" for m in exchange.both)
        landmarks = of_clients if exchange.has_client else of_servers
        stretch = bisect_left(landmarks, first.id), bisect_right(landmarks, first.id)
        if exchange.has_client:
            return text, stretch
        text = text if is_equal else NUMBER.sub("0", text)
        return text, stretch, first.src, first.dest, bool(old & exchange.ids)

    folds, single = list[Exchange](), [*exchanges]
    for is_equal, least in (True, MIN_EQUAL_TO_FOLD), (False, MIN_ALIKE_TO_FOLD):
        groups: dict[tuple[object, ...], list[Exchange]] = defaultdict(list)
        for exchange in single:
            groups[kind(exchange, is_equal)].append(exchange)
        single = [exchange for group in groups.values() if len(group) < least for exchange in group]
        for head, *rest in (group for group in groups.values() if len(group) >= least):
            folds.append(head._replace(others=[other.first for other in rest], is_equal=is_equal))
    return sorted(folds + single, key=lambda exchange: exchange.first.id)


def old_values(record: Record) -> Iterator[int]:
    """Yields the ids of the replies of seq-kv that tell an old value.

    The newest one is unknown after a write of an earlier value, which may have had no effect.
    """
    versions: dict[str, list[Any]] = defaultdict(list)  # by key: its values, the newest one last
    for message in record.messages:
        if "seq-kv" in (message.src, message.dest) and not message.is_whole:
            return
        if message.dest == "seq-kv" and message.msg_id is None:  # its reply names no request
            body = message.content
            versions[json.dumps(body.get("key"))] += [body.get("value", body.get("to")), UNKNOWN]
        request = record.request_by_reply.get(message.id)
        if message.src != "seq-kv" or not request:
            continue
        body = request.content
        values = versions[json.dumps(body.get("key"))]
        if message.type == "write_ok":
            values.append(UNKNOWN if body.get("value") in values else body.get("value"))
        elif message.type == "cas_ok" and body.get("from") != body.get("to"):
            values.append(body.get("to"))
        newest = values[-1] if values else UNKNOWN
        if request.type == "read" and newest not in (UNKNOWN, message.content.get("value")):
            yield message.id


def remarks(record: Record, exchanges: Sequence[Exchange]) -> dict[int, str]:
    """Returns what is said beside messages, by their ids: how often they came, and old values."""
    repeated = {exchange.first.id: exchange.repetitions for exchange in exchanges}
    return repeated | dict.fromkeys(old_values(record), OLD_VALUE_REMARK)

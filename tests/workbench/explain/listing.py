"""A small run as a list: who sent what to whom, until the failure has shown itself.

    ▶  0.012  c5 → n0      write key=1 value=3
              n0 → lin-kv  write key=1 value=3  → write_ok

▶ marks the operations that contradict each other. A reply shares the line of its request if nothing
happened to both in between. What is repeated stands once. What was said before the first operation,
such as init and topology, is left out; of a long run, what has least in common with the failure.
"""

from __future__ import annotations

import json
import math
import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence, Set
from dataclasses import replace
from itertools import groupby, pairwise
from typing import Any, NamedTuple

from ..clock import SECOND
from ..files import life
from ..files.finding import Finding
from ..files.history import Pair, clients, shorten
from ..files.journal import Journal, Sent
from ..run.record import Record

MARK = "▶"
LONG, LONGEST = 120, 300  # characters of a message, and of a marked one
MOST = 30  # lines of a small run, and of what is printed of a long one
TYPE = 0.3  # weight of a message's type, where that of a value is 1
LIGHT = 0.1  # part of the greatest weight; what weighs less is left out
LAST = 6  # messages, of which one may have ended a node
OLD = "  (an old value, as seq-kv may give)"
UNKNOWN = object()  # stands for a value
OFTEN = 2  # so many equal messages of a node stand once
LIKE = 10  # and so many that differ only in numbers, such as heartbeats
NUMBER = re.compile(r"\d+")
VALUE = re.compile(r"(?<![A-Za-z\d.])\d+(?!\.?\d)")  # not a time, nor in a name such as n0
KEY = re.compile(r'\bkey "?(\d+)')  # in the reason for a verdict
IDS = re.compile(r'"(?:msg_id|in_reply_to)": \d+')
CHANGES = re.compile(r'"type": "(?!read|txn|poll)|\["(w|append)"')  # requests that may change data
OF_PROTOCOL = ("type", "msg_id", "in_reply_to")


class Line(NamedTuple):
    """A line of the listing. Lines are sorted by their fields."""

    time: int  # ns
    id: int  # of the message; -1 for none
    names: tuple[str, ...]  # the sender and the receivers, or a node
    text: str
    weight: float  # infinite if the reason for the verdict is about it


class Exchange(NamedTuple):
    """A message with its reply, if it got one. It may stand for others that are like it."""

    first: Sent
    reply: Sent | None
    is_client: bool  # whether a client takes part
    others: Sequence[Sent] = ()  # the first messages of those for which it stands
    is_equal: bool = True  # whether they do not even differ in numbers

    @property
    def messages(self) -> list[Sent]:
        return [self.first, self.reply] if self.reply else [self.first]

    @property
    def text(self) -> str:
        return " ".join(f"{body(one)} {one.lost}" for one in self.messages)

    @property
    def often(self) -> str:
        if not self.others:
            return ""
        count, nodes = len(self.others), sorted({one.dest for one in [self.first, *self.others]})
        others = "more" if self.is_equal else "like it"
        where = f", at {' '.join(nodes)}" * (len(nodes) > 1)
        return f"  (and {count} {others} until {seconds(self.others[-1].sent)}{where})"


def listing(record: Record) -> list[Line]:
    """Returns the lines that tell a run. A message to several nodes has one line."""
    found = list[Line]()
    for one in sorted([*_messages(record), *_changes(record), *circumstances(record)]):
        last = found[-1] if found else one
        same = [(seconds(line.time), line.names[0], line.text, line.weight == math.inf)
                for line in (last, one)]  # fmt: skip
        if same[0] == same[1] and not {*one.names[1:]} & {*last.names}:
            names, weight = last.names + one.names[1:], max(last.weight, one.weight)
            found[-1:] = [last._replace(names=names, weight=weight)]
        else:
            found.append(one)
    return found


def weighed(record: Record, exchanges: Sequence[Exchange]) -> list[float]:
    """Returns how much each exchange has in common with the contradiction.

    That is a value or a key that the reason names, or a node that was asked: much if few others
    have it, and if it is near. A client's request and the work of its node belong together.
    """
    pairs, marked, why = _marked(record), {*named(record)}, sentence(record)
    values, keys = {*VALUE.findall(why)}, {*KEY.findall(why)}
    nodes = {record.options.node_of(int(begun.process)) for _, begun in pairs[1:] and pairs}
    words, often = list[set[str]](), Counter[str]()
    for each in exchanges:
        numbers = VALUE.findall(IDS.sub("", " ".join(one.body for one in each.messages)))
        own = values & {*numbers}
        for key, value in pairwise(numbers):  # small values are everywhere, but not with this key
            if key in keys:
                own |= {f"{key}:", f"{key}:{value if value in values else ''}"}
        words.append(own)
        often.update(dict.fromkeys({*own, each.first.type}, 1 + len(each.others)))
    places = [place for place, each in enumerate(exchanges)
              if marked & {one.id for one in each.messages}] or [len(exchanges)]  # fmt: skip
    weights, served = list[float](), list[int]()  # places of the requests that nodes work on
    for place, (each, own) in enumerate(zip(exchanges, words, strict=True)):
        request, who = each.first, {each.first.src, each.first.dest}
        weight = sum(1 / often[word] for word in own)
        if not nodes or (not each.is_client and nodes & who):
            weight += TYPE / often[request.type]
        if not CHANGES.search(request.body) or (each.reply and each.reply.type == "error"):
            weight /= 2
        weight /= math.sqrt(1 + min(abs(place - other) for other in places))
        weights.append(weight)
        served = [one for one in served if exchanges[one].messages[-1].sent >= request.sent]
        for one in () if each.is_client else served:
            if exchanges[one].first.dest in who:
                weights[place] = max(weights[place], weights[one] / 2)
                weights[one] = max(weights[one], weight)
        served += [place] * each.is_client
    return weights


def essential(weights: Sequence[float], most: int) -> set[int]:
    """Returns the places of the heaviest lines. With a line for each gap they are `most`."""
    kept, room = {-1, len(weights)}, most - 1
    least = LIGHT * max((weight for weight in weights if weight < 1), default=0)
    for place in sorted(range(len(weights)), key=lambda place: (-weights[place], -place)):
        cost = 2 - len(kept & {place - 1, place + 1})
        if weights[place] == math.inf or cost <= room * (weights[place] > least):
            kept.add(place)
            room -= cost
    return kept


def abridged(lines: Sequence[Line]) -> list[str]:
    """Returns the text of a listing. Of a long one the lightest lines are left out."""
    kept, last, found = {*range(len(lines))}, "", list[str]()
    if len(lines) > MOST:
        kept &= essential([line.weight for line in lines], MOST)
    who = [" → ".join(filter(None, [line.names[0], " ".join(line.names[1:])])) for line in lines]
    width = max((len(who[place]) for place in kept), default=0)
    for is_kept, places in groupby(range(len(lines)), kept.__contains__):
        own = [(lines[place], who[place]) for place in places]
        for line, names in own if is_kept else ():
            mark, time = MARK if line.weight == math.inf else " ", seconds(line.time)
            moment = "" if time == last and mark != MARK else time
            found.append(f"{mark}{moment:>7}  {names:{width}}  {line.text}")
            last = time
        if not is_kept:
            types = Counter(line.text.lstrip("- ").split()[0] for line, _ in own).most_common(3)
            found.append(f"        ... {len(own)} more: {', '.join(type for type, _ in types)}")
    return found


def failed_operation(record: Record) -> list[Line]:
    """Returns the lines of an operation that was not ok, and of all messages meanwhile.

    Kinds of operations that were never ok come first. Of these it is the first one that is short.
    """
    events = [op for op in clients(record.history) if op.f not in record.workload.spared]
    was_ok = {op.f for op in events if op.type == "ok"}
    failed = [op for op in events if op.type in ("fail", "info") and op.f not in was_ok]
    found, times = list[Sequence[Sent]](), [one.sent for one in record.messages]
    for end in failed or [op for op in events if op.type in ("fail", "info")]:
        _, begun = record.operations[end.index]
        first, last = bisect_left(times, begun.time), bisect_right(times, end.time)
        found.append(record.messages[first:last])
    short = next((one for one in found if 0 < len(one) <= MOST), None)
    sent = short or min(filter(None, found), key=len, default=())
    return listing(replace(record, journal=Journal(sent)))


def sentence(record: Record) -> str:
    """Returns why a run failed, with the clients as its messages name them."""
    reason = _reason(record)
    why = "\n".join([reason.text, *filter(None, [reason.remedy])]) if reason else record.facts.early
    for op in record.history:
        if op.index in contradictory(record):
            why = re.sub(rf"[Pp]rocess {op.process}\b", record.client_of(op), why)
    needs_others = record.options.node_count > 1 and record.workload.keeps
    if needs_others and not record.between_servers:
        why += "\nThe nodes sent no message to each other."
    return re.sub(r" \(event \d+\)", "", why)


def seconds(time: int) -> str:
    return f"{time / SECOND:.3f}"


def told(record: Record) -> list[Exchange]:
    """Returns the messages that tell a run, without those that set the nodes up."""
    own, last, found, replies = {*record.facts.clients}, end(record), list[Exchange](), set[int]()
    for one in record.messages:
        names = {name for name in (one.src, one.dest) if record.is_client(name)}
        if one.sent <= last and names <= own and one.id not in replies:
            call = record.calls.get(one.id)
            reply = call.reply if call else None
            if call and reply and reply.sent > last:
                if not CHANGES.search(one.body):  # nobody knew the answer to this question yet
                    continue
                reply = reply if record.is_client(one.src) else None
            replies |= {reply.id} if reply else set()
            found.append(Exchange(one, reply, bool(names)))
    return _folded(record, found)


def _reason(record: Record) -> Finding | None:
    """Returns the first reason for the verdict, if possible one that names operations."""
    if record.facts.early:  # with --strict, a warning may be the reason
        return next((one for one in record.facts.judged if one.text == record.facts.broken), None)
    reasons = [one for one in record.facts.judged if one.severity == "reason"]
    return next((one for one in reasons if one.operations), reasons[0] if reasons else None)


def _marked(record: Record) -> list[Pair]:
    """Returns the ended operations that the reason names, in the order in which they began."""
    pairs = filter(None, map(record.operations.get, contradictory(record)))
    return sorted(pairs, key=lambda pair: pair[1].index)


def contradictory(record: Record) -> Sequence[int]:
    """Returns the events of the history that the reason for the verdict names."""
    reason = _reason(record)
    return reason.operations if reason else ()


def end(record: Record) -> float:
    """Returns the time at which the failure has shown itself; infinite if that is not known.

    A reason with one operation may be about something that is missing until the end.
    """
    reason = _reason(record)
    if reason and reason.messages and reason.time is not None:
        return reason.time
    pairs = _marked(record) if len(contradictory(record)) > 1 else ()
    return max((completion.time for completion, _ in pairs), default=math.inf)


def _folded(record: Record, exchanges: Sequence[Exchange]) -> list[Exchange]:
    """Lets the first of equal exchanges stand for all: reads of clients, and all between servers.

    It stands for none that the reason for the verdict names, or that comes after a named one or
    after a change by a client: between servers, only after the last change.
    """
    named_ids, old = {*named(record)}, {*_old(record)}
    if record.facts.crash:  # one of the last messages may have caused it
        named_ids |= {one.id for one in record.messages[-LAST:]}
    news = {one.first.id for one in exchanges if named_ids & {each.id for each in one.messages}}
    changes = [one.first.id for one in exchanges
               if one.is_client and CHANGES.search(one.first.body)]  # fmt: skip
    limits = sorted(news | {*changes[-1:]}), sorted(news | {*changes})  # for servers and clients
    found, left = list[Exchange](), [*exchanges]
    for is_equal, least in (True, OFTEN), (False, LIKE):
        groups: dict[tuple[object, ...], list[Exchange]] = defaultdict(list)
        for one in left:
            text = one.text if is_equal or one.is_client else NUMBER.sub("0", one.text)
            is_old = any(message.id in old for message in one.messages)
            known = limits[one.is_client]
            since = bisect_left(known, one.first.id) + bisect_right(known, one.first.id)
            who = () if one.is_client else (one.first.src, one.first.dest)
            groups[who, text, is_old, since].append(one)
        left = []
        for same in groups.values():
            if len(same) < least:
                left += same
            else:
                others = [one.first for one in same[1:]]
                found.append(same[0]._replace(others=others, is_equal=is_equal))
    return sorted(found + left, key=lambda one: one.first.id)


def body(message: Sent, longest: float = math.inf, values: Set[str] = frozenset()) -> str:
    """Returns the type and the fields of a message, without those of the protocol.

    In a long message, lists have only the items with one of these values. If that is not enough,
    objects in a list are only counted.
    """
    content = message.content or {"": message.body}
    text = _fields(message.type, content)
    if len(text) > longest:
        text = _fields(message.type, _clipped(content, values))
    if len(text) > longest:
        counts = {name: _count(value) for name, value in content.items() if _count(value)}
        text = shorten(_fields(message.type, _clipped(content, values) | counts), int(longest))
    return text


def _fields(type: str, content: dict[str, Any]) -> str:
    words = [type if content.keys() & {"", "type"} else "(no type)"]
    for name, value in content.items():
        if name not in OF_PROTOCOL:
            text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
            words.append(text if type.startswith((name, "error")) else f"{name}={text}")
    return re.sub(r'"(…|\[\d+ objects?\])"', r"\1", " ".join(words))


def _count(value: Any) -> str:
    """Returns "[2 objects]" for a list of objects, such as the entries of a Raft; else ""."""
    if isinstance(value, list) and {*map(type, value)} == {dict}:
        return f"[{len(value)} object{'s' * (len(value) > 1)}]"
    return ""


def _clipped(value: Any, values: Set[str]) -> Any:
    """Puts "…" in the place of items that have none of these values."""
    if isinstance(value, dict):  # a field, or a key such as those of kafka
        named = value.keys() & values or value.keys()
        return {name: _clipped(item, values) for name, item in value.items() if name in named}
    if not isinstance(value, list):
        return value
    found = list[Any]()
    for is_in, items in groupby(value, lambda item: bool(values & {*VALUE.findall(str(item))})):
        found += items if is_in else "…"
    return found


def remarks(record: Record, exchanges: Sequence[Exchange]) -> dict[int, str]:
    """Returns what is said beside messages, by their ids: how often they came, and old values."""
    return {one.first.id: one.often for one in exchanges} | dict.fromkeys(_old(record), OLD)


def _messages(record: Record) -> Iterator[Line]:
    """Yields a line for each message, or for a request and its reply."""
    shown, marked, old = told(record), {*named(record)}, {*_old(record)}
    weights, latest = weighed(record, shown), Counter[tuple[str, str]]()
    values = {*VALUE.findall(sentence(record))}
    answers = [one for one in record.messages if one.id in marked and record.is_client(one.dest)]
    events: dict[str, list[tuple[int, int]]] = defaultdict(list)  # by who took part in them
    for one in (one for exchange in shown for one in exchange.messages):
        events[one.src].append((one.sent, one.id))
        for time in one.received:
            events[one.dest].append((time, one.id))
    for own in events.values():
        own.sort()

    def learns(name: str, since: Sent, until: tuple[int, int]) -> bool:
        """Whether someone sent or got a later message before another event."""
        own = events[name]
        between = own[bisect_left(own, (since.sent, since.id)) : bisect_left(own, until)]
        return any(id > since.id for _, id in between)

    def is_at_once(request: Sent, reply: Sent) -> bool:
        """Whether neither side did or learned anything else until the reply came."""
        return bool(
            request.received and reply.received
            and not learns(request.src, request, (reply.received[0], reply.id))
            and not learns(request.dest, request, (reply.sent, reply.id))
        )  # fmt: skip

    def text(one: Sent) -> str:
        return body(one, LONGEST if one.id in marked else LONG, values) + OLD * (one.id in old)

    def line(one: Sent, more: str, weight: float) -> Line:
        before = latest[one.src, one.dest]
        latest[one.src, one.dest] = max([before, *one.received])
        if one.lost:
            more = f"  ✗ {'its receiver was down' if one.lost == 'down' else one.lost}{more}"
        elif not one.received:
            more = f"  ✗ under way at the end{more}"
        elif one.received[0] < before or learns(one.dest, one, (one.received[0], one.id)):
            time = seconds(one.received[0])
            when = "a moment later" if time == seconds(one.sent) else f"at {time}"
            missed = [f", after {reply.src} answered {reply.dest}" for reply in answers
                      if reply.src == one.dest and one.sent <= reply.sent < one.received[0]]
            more = f"  (arrives {when}{''.join(missed[-1:])}){more}"
        weight = math.inf if one.id in marked else weight
        return Line(one.sent, one.id, (one.src, one.dest), text(one) + more, weight)

    for exchange, weight in zip(shown, weights, strict=True):
        request, reply, often = exchange.first, exchange.reply, exchange.often
        if reply and ((often and not exchange.is_client) or is_at_once(request, reply)):
            what = f"{text(request)}  → {text(reply)}{often}"
            weight = math.inf if {request.id, reply.id} & marked else weight
            yield Line(request.sent, request.id, (request.src, request.dest), what, weight)
        else:
            yield line(request, often, weight)
            if reply:
                yield line(reply, "", weight / 2)


def named(record: Record) -> Iterator[int]:
    """Yields the messages that the reason for the verdict names, and those of its operations."""
    yield from reason.messages if (reason := _reason(record)) else ()
    for end, begun in _marked(record):
        for one in record.messages:
            if record.client_of(end) in (one.src, one.dest) and begun.time <= one.sent <= end.time:
                yield one.id


def _old(record: Record) -> Iterator[int]:
    """Yields the replies of seq-kv that tell an old value.

    The newest one is unknown after a write of an earlier value, which may have had no effect.
    """
    known: dict[str, list[Any]] = defaultdict(list)  # by key: its values, the newest one last
    for one in record.messages:
        asked = record.asked.get(one.id)
        if "seq-kv" in (one.src, one.dest) and not one.is_whole:
            return
        if one.dest == "seq-kv" and one.msg_id is None:  # its reply names no request
            written = one.content.get("value", one.content.get("to"))
            known[json.dumps(one.content.get("key"))] += [written, UNKNOWN]
        if one.src != "seq-kv" or not asked:
            continue
        request = asked.content
        values = known[json.dumps(request.get("key"))]
        if one.type == "write_ok":
            value = request.get("value")
            values.append(UNKNOWN if value in values else value)
        elif one.type == "cas_ok" and request.get("from") != request.get("to"):
            values.append(request.get("to"))
        newest = values[-1] if values else UNKNOWN
        if asked.type == "read" and newest not in (UNKNOWN, one.content.get("value")):
            yield one.id


def _changes(record: Record) -> Iterator[Line]:
    """Yields kills and pauses."""
    last = end(record)
    for time, node, change in life.changes(record.history):
        if time <= last:
            yield Line(time, -1, (node,), f"--- {change}", 1)


def circumstances(record: Record) -> Iterator[Line]:
    """Yields copies of changes, the ends of faults that have lost messages, and what never came."""
    last, pairs = end(record), _marked(record)
    kinds = {op.f for op in record.history}
    for sent in record.between_servers:  # a node may pass a client's request on
        for time in sent.received[1:]:
            if time <= last and sent.type in kinds and CHANGES.search(sent.body):
                text = f"--- got this a second time from {sent.src}: {body(sent, LONG)}"
                yield Line(time, -1, (sent.dest,), text, 1)
    nodes = [record.options.node_of(int(begun.process)) for _, begun in pairs]
    lost = {one.lost: one.sent for one in record.messages}  # the last message that a fault has lost
    for op in record.history:
        fault = op.f.removeprefix("stop-")
        if lost.get(fault, math.inf) <= op.time <= last:
            yield Line(op.time, len(record.messages), ("",), f"--- the {fault} ends", 1)
            del lost[fault]
    if len(pairs) > 1 and nodes[0] != nodes[-1] and record.is_whole:
        (_, first), (found, begun), node = pairs[0], pairs[-1], nodes[-1]
        new = {*VALUE.findall(f"{first.value}")} - {*VALUE.findall(f"{found.value}")}
        came = [IDS.sub("", one.body) for one in record.between_servers if one.dest == node
                and any(first.time <= time <= begun.time for time in one.received)]  # fmt: skip
        is_known = re.search(rf"(?<!\d)({'|'.join(new)})(?!\d)", "\n".join(came))
        if len(new) == 1 and not is_known and any(end.time <= begun.time for end, _ in pairs):
            what = f"nothing{f' with {new.pop()}' * bool(came)} from other nodes"
            text = f"--- got {what} since {seconds(first.time)}"
            yield Line(begun.time, -1, (node,), text, 1)

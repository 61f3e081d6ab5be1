"""Formats a run as a trace: who sent what to whom, up to the failure.

    ▶  0.012  c5 → n0      write key=1 value=3
              n0 → lin-kv  write key=1 value=3  → write_ok

▶ marks the operations that contradict each other. A reply shares the line of its request unless
either side sent or received something in between. `selection` decides which messages appear.
"""

from __future__ import annotations

import json
import math
import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence, Set
from dataclasses import replace
from itertools import groupby
from typing import Any, NamedTuple

from workbench.clock import seconds
from workbench.explain.outcomes import unlucky_kinds
from workbench.model.finding import Finding
from workbench.model.history import (
    MAX_EXCERPT_CHARS,
    client_events,
    is_served,
    node_faults,
    shorten,
)
from workbench.model.journal import Envelope, Journal
from workbench.model.record import Record
from workbench.report import witness
from workbench.report.selection import Exchange, Selection, heaviest, integers_in
from workbench.workloads import workload_of

MARK = "▶"
MAX_TRACED_MESSAGES = 100_000
MAX_LINES = 30
MESSAGE_WIDTH = 120  # characters; messages marked with ▶ may be longer
STALE_READ_NOTE = "  (stale, which seq-kv allows)"


class Line(NamedTuple):
    """A line of a trace: a message, or an event such as a crash. Lines sort chronologically."""

    time: int  # ns
    id: int  # the message's journal id, which breaks ties
    names: tuple[str, ...]  # the sender and the receivers, or the node of an event
    text: str
    weight: float  # relevance to the failure; infinite for a line marked with ▶
    type: str = "event"


def build_trace(record: Record) -> list[Line]:
    """Returns all lines of a run's trace. A message to several nodes takes a single line."""

    def appearance(line: Line) -> tuple[object, ...]:
        return seconds(line.time), line.names[0], line.text, line.weight == math.inf

    end = witness.end(record)
    faults = [
        _event(time, node, change)
        for time, node, change in node_faults(record.history)
        if time <= end
    ]
    lines: list[Line] = []
    for line in sorted([*_MessageLines(record), *faults, *network_events(record)]):
        receivers = line.names[1:]
        last = lines[-1] if lines else None
        if last and appearance(last) == appearance(line) and set(receivers).isdisjoint(last.names):
            weight = max(last.weight, line.weight)
            lines[-1] = last._replace(names=last.names + receivers, weight=weight)
        else:
            lines.append(line)
    return lines


def format_failure(record: Record) -> list[str]:
    """Returns the trace of an invalid run. For low availability, it covers a single operation."""
    if record.valid is not False or len(record.messages) > MAX_TRACED_MESSAGES:
        return []
    if record.metadata.early_end or record.validity("workload") is False:
        return format_trace(build_trace(record))
    lines = format_trace(failed_operation_trace(record))
    heading = f"An unsuccessful operation ({MARK}), and the messages sent while it was in flight:"
    return [heading, "", *lines] if 0 < len(lines) <= MAX_LINES else []


def failed_operation_trace(record: Record) -> list[Line]:
    """Returns a trace of all messages that were sent during one failed operation, which is marked.

    Operations of a kind (:f) that never succeeded are preferred, and then those that were not just
    rejected. Among the candidates, this picks the first whose trace fits into MAX_LINES, or else
    the one with the fewest messages. A kind that possibly failed by chance gets no trace.
    """
    exempt_kinds, unlucky = workload_of(record.options).may_all_fail, unlucky_kinds(record)
    events = [op for op in client_events(record.history) if op.f not in exempt_kinds]
    ok_kinds = {op.f for op in events if op.type == "ok"}
    failed = [op for op in events if op.type in ("fail", "info")]
    times = [message.sent_at for message in record.messages]
    candidates = {}  # the messages, by the index of the completion
    for completion in [op for op in failed if op.f not in ok_kinds] or failed:
        start = record.operations[completion.index].start
        first, last = bisect_left(times, start), bisect_right(times, completion.time)
        if first < last and completion.f not in unlucky:
            candidates[completion.index] = record.messages[first:last]
    index = min(
        candidates,
        key=lambda index: (is_served(record.events[index]), max(len(candidates[index]), MAX_LINES)),
        default=None,
    )
    if index is None or not (call := record.last_call_of(record.events[index])):
        return []
    # As the witness of the first reason, the operation is never folded or omitted.
    reason = Finding(
        "low-availability", messages=[it.id for it in (call.request, call.reply) if it]
    )
    metadata = replace(record.metadata, checker_findings=[reason])
    return build_trace(replace(record, journal=Journal(candidates[index]), metadata=metadata))


def format_trace(lines: Sequence[Line]) -> list[str]:
    """Lays out a trace in columns. Beyond MAX_LINES, the least relevant lines are omitted."""
    kept = heaviest([line.weight for line in lines], MAX_LINES)
    width = max((len(_route(lines[position])) for position in kept), default=0)
    rows, last_time = [], ""
    for is_kept, positions in groupby(range(len(lines)), lambda position: position in kept):
        group = [lines[position] for position in positions]
        if not is_kept:
            types = Counter(line.type for line in group).most_common(3)
            rows.append(f"        ... {len(group)} omitted: {', '.join(name for name, _ in types)}")
            continue
        for line in group:
            mark, time = MARK if line.weight == math.inf else " ", seconds(line.time)
            label = time if time != last_time or mark == MARK else ""
            rows.append(f"{mark}{label:>7}  {_route(line):{width}}  {line.text}")
            last_time = time
    return rows


def _route(line: Line) -> str:
    sender, *receivers = line.names
    return f"{sender} → {' '.join(receivers)}" if receivers else sender


# Messages


class _MessageLines:
    """Yields a line for each selected message, or for a request together with its reply."""

    def __init__(self, record: Record) -> None:
        self._selection = Selection(record)
        self._marked_replies = [
            message
            for message in record.messages
            if message.id in self._selection.marked and record.is_client(message.dest)
        ]
        self._last_arrival: Counter[tuple[str, str]] = Counter()  # keyed by (sender, receiver)
        # For each participant, the (time, id) of every message that it sent or received.
        self._activity: dict[str, list[tuple[int, int]]] = defaultdict(list)
        for exchange in self._selection.exchanges:
            for message in exchange.messages:
                self._activity[message.src].append((message.sent_at, message.id))
                self._activity[message.dest] += [(time, message.id) for time in message.received_at]
        for events in self._activity.values():
            events.sort()

    def __iter__(self) -> Iterator[Line]:
        for exchange in self._selection.exchanges:
            request, reply, weight = exchange.request, exchange.reply, exchange.weight
            repeats = repeats_note(exchange)
            is_routine = repeats and not exchange.has_client
            if reply and (is_routine or self._is_uninterrupted(request, reply)):
                weight = math.inf if reply.id in self._selection.marked else weight
                yield self._line(request, f"  → {self._text(reply)}{repeats}", weight)
            else:
                yield self._line(request, self._delivery_note(request) + repeats, weight)
                if reply:
                    yield self._line(reply, self._delivery_note(reply), weight / 2)

    def _line(self, message: Envelope, suffix: str, weight: float) -> Line:
        weight = math.inf if message.id in self._selection.marked else weight
        names, text = (message.src, message.dest), self._text(message) + suffix
        return Line(message.sent_at, message.id, names, text, weight, message.type)

    def _text(self, message: Envelope) -> str:
        width = MAX_EXCERPT_CHARS if message.id in self._selection.marked else MESSAGE_WIDTH
        text = format_message(message, width, self._selection.values)
        text += "".join(f"  (duplicate arrives at {seconds(t)})" for t in message.received_at[1:])
        return text + STALE_READ_NOTE if message.id in self._selection.stale_reads else text

    def _delivery_note(self, message: Envelope) -> str:
        """Returns a note on how a message was delivered, or "" if there is nothing unusual.

        The note reports that the message was lost or is still in flight. If the message arrived
        later than its position in the trace suggests, the note gives the arrival time.
        """
        link = message.src, message.dest
        previous_arrival = self._last_arrival[link]
        self._last_arrival[link] = max([previous_arrival, *message.received_at])
        if message.lost:
            return f"  ✗ dropped ({'receiver down' if message.lost == 'down' else message.lost})"
        if not message.received_at:
            return "  ✗ still in flight"
        time = message.received_at[0]
        if time >= previous_arrival and not self._was_busy(message.dest, message, time, message):
            return ""
        is_same_ms = seconds(time) == seconds(message.sent_at)
        note = "arrives within 1 ms" if is_same_ms else f"arrives at {seconds(time)}"
        for reply in reversed(self._marked_replies):
            if reply.src == message.dest and message.sent_at <= reply.sent_at < time:
                return f"  ({note}, after {reply.src} replied to {reply.dest})"
        return f"  ({note})"

    def _is_uninterrupted(self, request: Envelope, reply: Envelope) -> bool:
        """Whether neither side sent or received anything between a request and its reply."""
        return bool(
            request.received_at
            and reply.received_at
            and not self._was_busy(request.src, request, reply.received_at[0], reply)
            and not self._was_busy(request.dest, request, reply.sent_at, reply)
        )

    def _was_busy(self, name: str, since: Envelope, time: int, until: Envelope) -> bool:
        """Whether `name` sent or received another message between `since` and `until`.

        `time` is when `name` sent or received `until`. Only messages sent after `since` count.
        """
        events = self._activity[name]
        first = bisect_left(events, (since.sent_at, since.id))
        last = bisect_left(events, (time, until.id))
        return any(id > since.id for _, id in events[first:last])


def repeats_note(exchange: Exchange) -> str:
    """Returns a note such as "(and 3 more until 1.250)" for a repeated exchange, or ""."""
    if not exchange.repeats:
        return ""
    count = f"{len(exchange.repeats)} {'more' if exchange.are_repeats_identical else 'similar'}"
    receivers = sorted({message.dest for message in [exchange.request, *exchange.repeats]})
    to = f", sent to {' '.join(receivers)}" if len(receivers) > 1 else ""
    return f"  (and {count} until {seconds(exchange.repeats[-1].sent_at)}{to})"


def format_message(message: Envelope, width: int, values: Set[str] = frozenset()) -> str:
    """Formats a message in at most `width` characters: write key=1 value=3.

    If it is too long, lists keep only the items that contain one of `values`. If it is still too
    long, lists of objects, such as log entries, are reduced to their length.
    """
    body = message.content
    if not body:  # the journal has only an excerpt
        return shorten(f"{message.type} {message.body}", width)
    name = message.type if "type" in body else "(no type)"
    fields = {key: body[key] for key in body if key not in ("type", "msg_id", "in_reply_to")}

    def join(texts: dict[str, str]) -> str:
        # Omit a field's name if the type already implies it, to print `echo "hi"` rather than `echo
        # echo="hi"`. Also omit the field names of errors.
        parts = (
            text if name.startswith((key, "error")) else f"{key}={text}"
            for key, text in texts.items()
        )
        return " ".join([name, *parts])

    texts = {key: _compact_json(value) for key, value in fields.items()}
    if len(join(texts)) > width:
        texts = {key: _elided_json(value, values) for key, value in fields.items()}
    if len(join(texts)) > width:
        for key, value in fields.items():
            if isinstance(value, list) and set(map(type, value)) == {dict}:
                texts[key] = "[1 object]" if len(value) == 1 else f"[{len(value)} objects]"
    return shorten(join(texts), width)


def _compact_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _elided_json(value: Any, values: Set[str]) -> str:
    """Like `_compact_json`, but replaces list items that contain none of `values` with "…"."""
    if isinstance(value, dict):
        # If some of the object's keys are among `values`, as in a kafka poll, show only those.
        keys = [key for key in value if key in values] or value
        entries = (f"{_compact_json(key)}:{_elided_json(value[key], values)}" for key in keys)
        return f"{{{','.join(entries)}}}"
    if not isinstance(value, list):
        return _compact_json(value)
    parts: list[str] = []
    for is_unrelated, items in groupby(value, lambda x: values.isdisjoint(integers_in(str(x)))):
        parts += ["…"] if is_unrelated else map(_compact_json, items)
    return f"[{','.join(parts)}]"


# Events


def _event(time: int, node: str, text: str) -> Line:
    """Returns the line for an event. It sorts before messages that were sent at the same time."""
    return Line(time, -1, (node,), f"--- {text}", weight=1)


def network_events(record: Record) -> list[Line]:
    """Returns trace lines for healed faults and undelivered values."""
    end = witness.end(record)
    return [*(line for line in _fault_ends(record) if line.time <= end), *_missing_value(record)]


def _fault_ends(record: Record) -> Iterator[Line]:
    """Yields a line such as "partition ends" for each kind of fault that dropped messages.

    The line's time is that of the first stop event after the fault's last dropped message.
    """
    last_drop = {message.lost: message.sent_at for message in record.messages}  # by fault
    for op in record.history:
        fault = op.f.removeprefix("stop-")
        if last_drop.get(fault, math.inf) <= op.time:
            yield _event(op.time, "", f"{fault} ends")._replace(id=len(record.messages))
            del last_drop[fault]


def _missing_value(record: Record) -> Iterator[Line]:
    """Yields a line if a written value never reached the node that served a later read.

    This applies if the first operation that proves the failure is a write, the last is a read on
    another node that lacks the value, and no message carried the value to that node in between.
    """
    operations, nodes = witness.operations(record), witness.nodes(record)
    if len(operations) < 2 or nodes[0] == nodes[-1] or not record.is_whole:
        return
    write, read, reader = operations[0].invocation, operations[-1], nodes[-1]
    missing = set(integers_in(str(write.value))) - set(integers_in(str(read.completion.value)))
    if len(missing) != 1 or all(each.end > read.start for each in operations):
        return
    (value,) = missing
    received = [
        message.payload
        for message in record.between_servers
        if message.dest == reader
        and any(write.time <= time <= read.start for time in message.received_at)
    ]
    if not re.search(rf"(?<!\d){value}(?!\d)", "\n".join(received)):
        what = f"no message containing {value}" if received else "no messages"
        text = f"received {what} from other nodes since {seconds(write.time)}"
        yield _event(read.start, reader, text)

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
    Op,
    client_events,
    fault_events,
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

    @property
    def is_marked(self) -> bool:
        return self.weight == math.inf


def build_trace(record: Record) -> list[Line]:
    """Returns all lines of a run's trace. A message to several nodes takes a single line."""
    end = witness.end(record)
    faults = [
        _event(time, node, change)
        for time, node, change in node_faults(record.history)
        if time <= end
    ]
    lines = sorted([*_MessageLines(record), *faults, *network_events(record)])
    return _merge_broadcasts(lines)


def _merge_broadcasts(lines: Sequence[Line]) -> list[Line]:
    """Merges consecutive lines that look the same except for their receivers."""

    def appearance(line: Line) -> tuple[object, ...]:
        return seconds(line.time), line.names[0], line.text, line.is_marked

    merged = list(lines[:1])
    for line in lines[1:]:
        last = merged[-1]
        receivers = line.names[1:]
        if appearance(last) == appearance(line) and set(receivers).isdisjoint(last.names):
            weight = max(last.weight, line.weight)
            merged[-1] = last._replace(names=last.names + receivers, weight=weight)
        else:
            merged.append(line)
    return merged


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
    rejected. Among the candidates, this picks the first with at most MAX_LINES messages, or else
    the one with the fewest. A kind that possibly failed by chance gets no trace.
    """
    times = [message.sent_at for message in record.messages]

    def messages_during(completion: Op) -> list[Envelope]:
        start = record.operations[completion.index].start
        return record.messages[bisect_left(times, start) : bisect_right(times, completion.time)]

    def rank(completion: Op) -> tuple[bool, int]:
        excess_messages = max(0, len(messages_during(completion)) - MAX_LINES)
        return is_served(completion), excess_messages

    candidates = [op for op in _traceable_failures(record) if messages_during(op)]
    if not candidates:
        return []
    chosen = min(candidates, key=rank)
    call = record.last_call_of(chosen)
    if not call:
        return []

    # A trace never folds or omits the messages that a finding cites, so cite the operation's.
    ids = [message.id for message in (call.request, call.reply) if message]
    reason = Finding("low-availability", messages=ids)
    metadata = replace(record.metadata, checker_findings=[reason])
    excerpt = replace(record, journal=Journal(messages_during(chosen)), metadata=metadata)
    return build_trace(excerpt)


def _traceable_failures(record: Record) -> list[Op]:
    """Returns the completions of the unsuccessful operations that are worth a trace.

    If some kinds (:f) of operation never succeeded, only those count. A kind that is allowed to
    fail every time, or that possibly failed by chance, gets no trace.
    """
    exempt_kinds = workload_of(record.options).may_all_fail
    events = [op for op in client_events(record.history) if op.f not in exempt_kinds]
    failed = [op for op in events if op.type in ("fail", "info")]

    ok_kinds = {op.f for op in events if op.type == "ok"}
    never_ok = [op for op in failed if op.f not in ok_kinds]
    preferred = never_ok or failed

    unlucky = unlucky_kinds(record)
    return [op for op in preferred if op.f not in unlucky]


def format_trace(lines: Sequence[Line]) -> list[str]:
    """Lays out a trace in columns. Beyond MAX_LINES, the least relevant lines are omitted."""
    kept = heaviest([line.weight for line in lines], MAX_LINES)
    width = max((len(_route(lines[position])) for position in kept), default=0)

    rows = []
    last_time = ""
    for is_kept, positions in groupby(range(len(lines)), lambda position: position in kept):
        group = [lines[position] for position in positions]
        if not is_kept:
            types = Counter(line.type for line in group).most_common(3)
            rows.append(f"        ... {len(group)} omitted: {', '.join(name for name, _ in types)}")
            continue
        for line in group:
            mark = MARK if line.is_marked else " "
            time = seconds(line.time)
            label = time if time != last_time or line.is_marked else ""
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
                if reply.id in self._selection.marked:
                    weight = math.inf
                yield self._line(request, f"  → {self._text(reply)}{repeats}", weight)
            else:
                yield self._line(request, self._delivery_note(request) + repeats, weight)
                if reply:
                    yield self._line(reply, self._delivery_note(reply), weight / 2)

    def _line(self, message: Envelope, suffix: str, weight: float) -> Line:
        if message.id in self._selection.marked:
            weight = math.inf
        names = (message.src, message.dest)
        text = self._text(message) + suffix
        return Line(message.sent_at, message.id, names, text, weight, message.type)

    def _text(self, message: Envelope) -> str:
        width = MAX_EXCERPT_CHARS if message.id in self._selection.marked else MESSAGE_WIDTH
        text = format_message(message, width, self._selection.values)
        for time in message.received_at[1:]:
            text += f"  (duplicate arrives at {seconds(time)})"
        if message.id in self._selection.stale_reads:
            text += STALE_READ_NOTE
        return text

    def _delivery_note(self, message: Envelope) -> str:
        """Returns a note on how a message was delivered, or "" if there is nothing unusual.

        The note reports that the message was lost or is still in flight. If the message arrived
        later than its position in the trace suggests, the note gives the arrival time.

        This also updates the link's latest arrival time, to detect messages that overtake others.
        """
        link = message.src, message.dest
        previous_arrival = self._last_arrival[link]
        self._last_arrival[link] = max([previous_arrival, *message.received_at])

        if message.lost:
            cause = "receiver down" if message.lost == "down" else message.lost
            return f"  ✗ dropped ({cause})"
        if not message.received_at:
            return "  ✗ still in flight"

        time = message.received_at[0]
        is_reordered = time < previous_arrival
        if is_reordered or self._was_busy(message.dest, message, time, message):
            return self._arrival_note(message, time)
        return ""

    def _arrival_note(self, message: Envelope, time: int) -> str:
        """Reports when a message arrived, and any marked reply that its receiver sent meanwhile."""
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
    adjective = "more" if exchange.are_repeats_identical else "similar"
    until = seconds(exchange.repeats[-1].sent_at)
    receivers = sorted({message.dest for message in [exchange.request, *exchange.repeats]})
    sent_to = f", sent to {' '.join(receivers)}" if len(receivers) > 1 else ""
    return f"  (and {len(exchange.repeats)} {adjective} until {until}{sent_to})"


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
    runs = groupby(value, lambda item: values.isdisjoint(integers_in(str(item))))
    for is_unrelated, items in runs:
        if is_unrelated:
            parts.append("…")
        else:
            parts.extend(map(_compact_json, items))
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
    for event in fault_events(record.history):
        if not event.is_start and last_drop.get(event.fault, math.inf) <= event.time:
            line = _event(event.time, "", f"{event.fault} ends")
            yield line._replace(id=len(record.messages))
            del last_drop[event.fault]


def _missing_value(record: Record) -> Iterator[Line]:
    """Yields a line if a written value never reached the node that served a later read.

    This applies if the first operation that proves the failure is a write, the last is a read on
    another node that lacks the value, and no message carried the value to that node in between.
    """
    operations = witness.operations(record)
    nodes = witness.nodes(record)
    if len(operations) < 2 or nodes[0] == nodes[-1] or not record.is_whole:
        return
    write = operations[0].invocation
    read, reader = operations[-1], nodes[-1]

    written = set(integers_in(str(write.value)))
    returned = set(integers_in(str(read.completion.value)))
    missing = written - returned
    is_read_concurrent = all(operation.end > read.start for operation in operations)
    if len(missing) != 1 or is_read_concurrent:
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

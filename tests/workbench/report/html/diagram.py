"""Draws a Lamport diagram like Maelstrom's messages.svg, with time running downwards.

Each node has a lane, and all clients share a single lane. Rows show the order of events, not the
time between them, so that labels never overlap. A node's log lines appear in its lane. Horizontal
positions are percentages, and vertical positions are pixels.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from html import escape
from itertools import islice
from typing import NamedTuple

from workbench.clock import SECOND, seconds
from workbench.model.history import MAX_EXCERPT_CHARS, MAX_VALUE_CHARS, shorten
from workbench.model.journal import Envelope
from workbench.model.record import Record
from workbench.report import trace
from workbench.report.drawing import tag, tooltip
from workbench.report.html.charts import natural_order
from workbench.report.selection import Selection
from workbench.store import node_log

MAX_MESSAGES = 60
MAX_LOG_LINES = 50
LOG_RESOLUTION = 1000  # the precision of timestamps in a simulated node's log, in ns
CLIENTS_LANE = "clients"
HEADER_HEIGHT = 26
ROW_HEIGHT = 20
LABEL_OFFSET = 6  # raises a label so that its background does not hide the arrow
MIN_LANE_WIDTH = 38
# The maximum characters for a message's fields; longer labels would cover the arrows.
LABEL_WIDTH = 40
# The number of characters that fit into 1% of the diagram's width on a desktop screen.
CHARS_PER_PERCENT = 1.7

DATE_PREFIX = re.compile(r"^\d{4}[-/]\d\d[-/]\d\d[T ][\d:.,]+Z?\s*")
NOISY_LOG_LINE = re.compile(
    r"""
      :\ start\ 1$                              # a node's first start
    | ^[^{]*\{.*"dest":.*\}                     # a message; anchored to avoid quadratic time
    | \b(Received|Sending|Envelope):?\ \{       # a message, as Maelstrom's libraries log it
    | ^\s | ^\W+$                               # a stack frame or a separator
    | ^goroutine\ \d | ^created\ by\  | \((0x[\da-f,\ x]*|\.\.\.)\)$   # Go's stack traces
    """,
    re.VERBOSE,
)
ARROW_MARKERS = (
    '<marker id="tip" markerUnits="userSpaceOnUse" markerWidth="10" markerHeight="10" refX="7" '
    'refY="4" orient="auto">'
    '<path d="M0 1L8 4L0 7z" class="tip"/></marker>'
    '<marker id="lost" markerWidth="9" markerHeight="9" refX="4" refY="4">'
    '<path d="M1 1L7 7M1 7L7 1" class="cross"/></marker>'
)
SEND, RECEIVE, LOG = range(3)


class LogLine(NamedTuple):
    time: int  # ns
    node: str
    text: str


class RowItem(NamedTuple):
    """A send event, a receive event or a log line. Items sort in drawing order."""

    time: int  # ns
    # A log line has no id, so it gets a value that sorts it between the neighboring messages.
    message_id: float
    kind: int  # SEND, RECEIVE or LOG
    line_number: int = 0


def failure_diagram(record: Record) -> str:
    """Draws the messages that explain a failure, with the same annotations as its trace."""
    selection = Selection(record)
    messages = selection.messages(MAX_MESSAGES)
    # The diagram omits setup messages such as init, so also omit the lines logged during setup.
    lines = [line for line in log_lines(record, messages) if line.time >= messages[0].sent_at]
    for event in trace.network_events(record):
        lines.append(LogLine(event.time, event.names[0] or CLIENTS_LANE, event.text))

    notes = {exchange.request.id: trace.repeats_note(exchange) for exchange in selection.exchanges}
    notes |= dict.fromkeys(selection.stale_reads, trace.STALE_READ_NOTE)
    return message_diagram(messages, lines, selection.marked, notes)


def log_lines(record: Record, messages: Sequence[Envelope]) -> list[LogLine]:
    """Returns the first lines that the nodes logged while these messages were exchanged.

    If `messages` includes the run's first message, lines logged before that message are also
    included. The same goes for lines logged after the run's last message.
    """
    if not messages:
        return []
    start = -math.inf if messages[0] is record.messages[0] else messages[0].sent_at
    last_time = max(max(message.received_at, default=message.sent_at) for message in messages)
    end = math.inf if messages[-1] is record.messages[-1] else last_time + LOG_RESOLUTION

    selected: list[LogLine] = []
    for log in sorted(record.folder.glob("node-logs/*.log")):
        lines = (
            LogLine(round(time * SECOND), log.stem, text)
            for time, text in node_log.read(log)
            if not NOISY_LOG_LINE.search(text)
        )
        in_range = (line for line in lines if start <= line.time <= end)
        selected += islice(in_range, MAX_LOG_LINES)
    return sorted(selected, key=lambda line: line.time)[:MAX_LOG_LINES]


def message_diagram(
    messages: Sequence[Envelope],
    lines: Sequence[LogLine] = (),
    marked: Collection[int] = (),
    notes: Mapping[int, str] = {},
) -> str:
    """Draws messages and log lines. `marked` and `notes` refer to messages by their ids."""
    log_events = [_log_event(line, number, messages) for number, line in enumerate(lines)]
    ys = _assign_rows(messages, log_events)
    xs = _assign_lanes(messages, lines)
    height = max(ys.values(), default=HEADER_HEIGHT) + 12

    arrows: list[str] = []
    # Keyed by y, so that a broadcast, whose messages share a row, gets only one label.
    labels: dict[int, str] = {}
    for message in messages:
        is_marked = message.id in marked
        x1, x2 = xs[_lane(message.src)], xs[_lane(message.dest)]
        y = ys[RowItem(message.sent_at, message.id, SEND)]
        for time in message.received_at:
            end_y = ys[RowItem(time, message.id, RECEIVE)]
            arrows.append(_arrow(message, x1, y, x2, end_y, is_marked))
        if not message.received_at:
            direction = 1 if x1 < x2 else -1
            end_x = x2 - direction * 30 / len(xs)  # between lanes
            end_y = y + ROW_HEIGHT // 2
            arrows.append(_arrow(message, x1, y, end_x, end_y, is_marked))
            arrows.append(_text(escape(message.lost), end_x, end_y + 4, direction, "label wide"))
        label = _label(message, x1, x2, y, is_marked, notes.get(message.id, ""))
        labels.setdefault(y, label)
    for line, event in zip(lines, log_events, strict=True):
        labels[ys[event]] = _log_label(line, xs[line.node], ys[event])

    content = "\n".join([ARROW_MARKERS, *_axes(xs, ys, height), *arrows, *labels.values()])
    svg = tag("svg", content, height=height + 6, style=f"min-width: {MIN_LANE_WIDTH * len(xs)}px")
    return tag("div", svg, class_="chart scroll")


def _lane(name: str) -> str:
    return CLIENTS_LANE if re.fullmatch(r"c\d+", name) else name


def _log_event(line: LogLine, number: int, messages: Sequence[Envelope]) -> RowItem:
    """Returns the row item for a log line.

    If timestamps are equal, the line sorts after the messages that its node received and before the
    messages that its node sent.
    """
    for message in messages:
        if message.src == line.node and abs(message.sent_at - line.time) <= LOG_RESOLUTION:
            return RowItem(message.sent_at, message.id - 0.5, LOG, number)
    return RowItem(line.time + LOG_RESOLUTION, math.inf, LOG, number)


def _assign_lanes(messages: Sequence[Envelope], lines: Sequence[LogLine]) -> dict[str, float]:
    """Returns the x of each lane, from left to right. The clients' lane comes first."""
    names = {_lane(name) for message in messages for name in (message.src, message.dest)}
    names.update(line.node for line in lines)
    lanes = sorted(names, key=lambda name: (name != CLIENTS_LANE, natural_order(name)))
    return {name: (number + 0.5) * 100 / len(lanes) for number, name in enumerate(lanes)}


def _assign_rows(messages: Sequence[Envelope], log_events: Sequence[RowItem]) -> dict[RowItem, int]:
    """Returns the y of each event, in order.

    Two consecutive events share a row in three cases: a message is sent and then received, two
    messages are received at the same time, or one node sends the same payload to several nodes.
    """
    by_id: dict[float, Envelope] = {message.id: message for message in messages}

    def shares_row(previous: RowItem, event: RowItem) -> bool:
        if LOG in (previous.kind, event.kind):
            return False
        if event.kind != previous.kind:
            return event.kind == RECEIVE and event.message_id == previous.message_id
        a, b = by_id[previous.message_id], by_id[event.message_id]
        if event.kind == RECEIVE and (event.time == previous.time or a is b):
            return True
        return a.src == b.src and a.dest != b.dest and a.payload == b.payload

    events = set(log_events)
    for message in messages:
        events.add(RowItem(message.sent_at, message.id, SEND))
        events.update(RowItem(time, message.id, RECEIVE) for time in message.received_at)

    ys: dict[RowItem, int] = {}
    y = HEADER_HEIGHT + 8
    previous = None
    for event in sorted(events):
        if previous and not shares_row(previous, event):
            y += ROW_HEIGHT
        ys[event] = y
        previous = event
    return ys


def _axes(xs: Mapping[str, float], ys: Mapping[RowItem, int], height: int) -> Iterator[str]:
    """Yields the lanes, and a timestamp for each row whose time differs from the one above."""
    for name, x in xs.items():
        yield _text(escape(name), x, 14, 0, "name")
        yield tag("line", x1=f"{x:.2f}%", x2=f"{x:.2f}%", y1=20, y2=height, class_="grid")

    last_time, last_y = "", 0
    for event, y in ys.items():
        time = f"{event.time / SECOND:.4f}"
        if time != last_time and y > last_y:
            yield _text(time, 0, y + 4, -1, "time")
            last_time, last_y = time, y


def _text(content: str, x: float, y: float, direction: int, classes: str) -> str:
    """Places text to the left of x (direction -1), centered on it (0), or to its right (1)."""
    anchor = {-1: "end", 0: "middle", 1: "start"}[direction]
    position = {"x": f"{x:.2f}%", "dx": 8 * direction, "y": y}
    return tag("text", content, **position, text_anchor=anchor, class_=classes)


def _arrow(message: Envelope, x1: float, y1: int, x2: float, y2: int, is_marked: bool) -> str:
    classes = "arrow" if message.received_at else "arrow lost"
    if is_marked:
        classes += " marked"
    marker = "url(#tip)" if message.received_at else "url(#lost)"
    ends = {"x1": f"{x1:.2f}%", "y1": y1, "x2": f"{x2:.2f}%", "y2": y2}
    return tag("line", _message_tooltip(message), **ends, class_=classes, marker_end=marker)


def _label(message: Envelope, x1: float, x2: float, y: int, is_marked: bool, note: str) -> str:
    """Draws a message's label next to the sender's lane, on the side facing the receiver."""
    client_names = [name for name in (message.src, message.dest) if _lane(name) == CLIENTS_LANE]
    type, _, fields = trace.format_message(message, MAX_EXCERPT_CHARS).partition(" ")
    mark = f"{trace.MARK} " if is_marked else ""
    name = mark + " ".join([*client_names, type])

    if x1 < x2:
        x, direction = x1, 1
    elif len(name) > x1 * CHARS_PER_PERCENT:
        # A label on the left would cover the timestamps, so put it next to the receiver instead.
        x, direction = x2, 1
    else:
        x, direction = x1, -1

    percent_to_edge = 100 - x if direction > 0 else x
    room = int(percent_to_edge * CHARS_PER_PERCENT) - len(name)
    fields = shorten(fields, min(room, LABEL_WIDTH)) if room > 8 else ""
    content = escape(name) + tag("tspan", f" {escape(fields)}", class_="wide") + escape(note)
    return _text(content + _message_tooltip(message), x, y - LABEL_OFFSET, direction, "label")


def _log_label(line: LogLine, x: float, y: int) -> str:
    text = line.text.removeprefix(node_log.MARK_PREFIX).removeprefix(line.node).lstrip(": ")
    content = escape(shorten(DATE_PREFIX.sub("", text), MAX_VALUE_CHARS))
    content += tooltip(f"{line.node} at {seconds(line.time)} s\n{line.text}")
    classes = "log event" if line.text.startswith(node_log.MARK_PREFIX) else "log"
    direction = -1 if x > 75 else 0
    return _text(content, x, y - LABEL_OFFSET, direction, classes)


def _message_tooltip(message: Envelope) -> str:
    arrivals = " and ".join(f"{seconds(time)} s" for time in message.received_at)
    delivery = f"received at {arrivals}" if arrivals else "never received"
    route = f"{message.src} to {message.dest}"
    return tooltip(f"{route}, sent at {seconds(message.sent_at)} s, {delivery}\n{message.body}")

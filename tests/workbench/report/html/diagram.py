"""Draws messages as Maelstrom's messages.svg does: a line from sender to receiver, time goes down.

Each event has a row of its own, so that the labels do not cover each other. The rows show the order
of events, not the time between them. All clients share a column. A node's lines on stderr are on
its column: after the messages that it got, and before those that it sent then.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Collection, Mapping, Sequence
from html import escape
from types import MappingProxyType

from workbench.model.history import shorten
from workbench.model.journal import Envelope
from workbench.report.drawing import svg_title, tag
from workbench.report.html.charts import seconds
from workbench.report.html.window import LOG_RESOLUTION_NS, LogLine, natural_key
from workbench.report.trace import MARK
from workbench.report.trace.wording import IDS
from workbench.store import node_log

ROW_HEIGHT, HEADER_HEIGHT = 20, 26  # pixels
LABEL_OFFSET = 6  # pixels above a line, so that the label's background does not cover the line
MIN_LANE_WIDTH = 38  # pixels
MAX_BODY_CHARS = 40
CLIENTS_LANE = "clients"  # all clients share one column
MAX_LOG_LINE_CHARS = 60
DIAGRAM_WIDTH_CHARS = 170
DATE_PREFIX = re.compile(r"^\d{4}[-/]\d\d[-/]\d\d[T ][\d:.,]+Z?\s*")
MARKERS = (
    '<marker id="tip" markerUnits="userSpaceOnUse" markerWidth="10" markerHeight="10" refX="7" '
    'refY="4" orient="auto">'
    '<path d="M0 1L8 4L0 7z" class="tip"/></marker>'
    '<marker id="lost" markerWidth="9" markerHeight="9" refX="4" refY="4">'
    '<path d="M1 1L7 7M1 7L7 1" class="cross"/></marker>'
)


def lane(name: str) -> str:
    return CLIENTS_LANE if re.fullmatch(r"c\d+", name) else name


def diagram(
    messages: Sequence[Envelope],
    log_lines: Sequence[LogLine] = (),
    marked_ids: Collection[int] = (),
    remarks: Mapping[int, str] = MappingProxyType({}),
) -> str:
    """Draws these messages, and what nodes wrote. Some may be marked or have remarks, by id."""
    names = {lane(name) for message in messages for name in (message.src, message.dest)}
    names |= {line.node for line in log_lines}
    order = sorted(names, key=lambda name: (name != CLIENTS_LANE, natural_key(name)))
    columns = {name: (place + 0.5) * 100 / len(order) for place, name in enumerate(order)}
    places = [_place(line, number, messages) for number, line in enumerate(log_lines, 2)]
    rows = _rows(messages, places)
    height = HEADER_HEIGHT + ROW_HEIGHT * (1 + max(rows.values(), default=0))
    parts = [MARKERS]
    for name, x in columns.items():
        place = f"{x:.2f}%"
        parts.append(tag("text", escape(name), x=place, y=14, text_anchor="middle", class_="name"))
        parts.append(tag("line", x1=place, x2=place, y1=20, y2=height, class_="grid"))
    last_text, last_row = "", -1
    for (time, *_), row in rows.items():
        if (text := f"{time / 1e9:.4f}") != last_text and row > last_row:
            last_text, last_row = text, row
            parts.append(
                tag("text", text, x=-8, y=_row_y(row) + 4, text_anchor="end", class_="time")
            )
    labels, labelled_ys = [], {-1}
    for message in messages:
        x1, x2 = columns[lane(message.src)], columns[lane(message.dest)]
        y1 = _row_y(rows[message.sent_at, message.id, 0])
        tooltip = svg_title(_tooltip(message))
        colour = " marked" if message.id in marked_ids else ""
        for time in message.received_at:
            y2 = _row_y(rows[time, message.id, 1])
            parts.append(_line(x1, y1, x2, y2, f"arrow{colour}", "tip", tooltip))
        if not message.received_at:
            gap = 30 / len(order)  # a lost message's line ends between two columns
            x = x2 - gap if x1 < x2 else x2 + gap
            y = y1 + ROW_HEIGHT / 2
            parts.append(_line(x1, y1, x, y, f"arrow lost{colour}", "lost", tooltip))
            side, anchor = (9, "start") if x1 < x2 else (-9, "end")
            labels.append(
                tag(
                    "text",
                    escape(message.lost),
                    x=f"{x:.2f}%",
                    dx=side,
                    y=y + 4,
                    text_anchor=anchor,
                    class_="label wide",
                )
            )
        if y1 not in labelled_ys:  # copies of a message share a row and a label
            mark = f"{MARK} " if message.id in marked_ids else ""
            remark = remarks.get(message.id, "")
            labels.append(_label(message, x1, x2, y1, tooltip, mark, remark))
            labelled_ys.add(y1)
    for line, event in zip(log_lines, places, strict=True):
        text = line.text.removeprefix(node_log.MARK_PREFIX).removeprefix(line.node).lstrip(": ")
        text = DATE_PREFIX.sub("", text)
        tooltip = svg_title(f"{line.node} at {seconds(line.time)}\n{line.text}")
        x = columns[line.node]
        labels.append(
            tag(
                "text",
                escape(shorten(text, MAX_LOG_LINE_CHARS)) + tooltip,
                x=f"{x:.2f}%",
                y=_row_y(rows[event]) - LABEL_OFFSET,
                text_anchor="end" if x > 75 else "middle",
                class_="said mark" if line.text.startswith(node_log.MARK_PREFIX) else "said",
            )
        )
    width = f"min-width: {MIN_LANE_WIDTH * len(order)}px"
    drawing = tag("svg", "\n".join(parts + labels), height=height + 6, style=width)
    return tag("div", drawing, class_="chart scroll")


def _row_y(row: int) -> int:
    return HEADER_HEIGHT + ROW_HEIGHT * row + 8


# Sort key of a row: time, message id, and kind (0: sending, 1: receipt, from 2: a log line).
Event = tuple[int, float, int]


def _place(line: LogLine, number: int, messages: Sequence[Envelope]) -> Event:
    """Returns the place of a line among the events: before what its node sent at the same time."""
    for message in messages:
        if message.src == line.node and abs(message.sent_at - line.time) <= LOG_RESOLUTION_NS:
            return message.sent_at, message.id - 0.5, number
    return line.time + LOG_RESOLUTION_NS, math.inf, number


def _rows(messages: Sequence[Envelope], places: Sequence[Event]) -> dict[Event, int]:
    """Gives each event a row: a sending (time, id, 0), a receipt (time, id, 1), or a line.

    Events share a row if they directly follow each other, and are a sending and its receipt,
    receipts at the same time, or the sendings (or receipts) of one text to several nodes.
    """
    by_id = {message.id: message for message in messages}

    def has_copy(id: float, other_id: float) -> bool:
        first, second = by_id.get(int(other_id)), by_id[int(id)]
        if first is None or first.src != second.src or first.dest == second.dest:
            return False
        return IDS.sub("", first.body) == IDS.sub("", second.body)

    events = {(message.sent_at, message.id, 0) for message in messages}
    events |= {(time, message.id, 1) for message in messages for time in message.received_at}
    rows: dict[Event, int] = {}
    row, last_event = -1, (0, -1.0, 0)
    for event in sorted([*events, *places]):
        time, id, kind = event
        last_time, last_id, last_kind = last_event
        is_shared = kind == 1 and (last_id == id or (last_time, last_kind) == (time, 1))
        is_copy = kind == last_kind and kind < 2 and has_copy(id, last_id)
        if not (is_shared or is_copy):
            row += 1
        last_event, rows[event] = event, row
    return rows


def _line(x1: float, y1: float, x2: float, y2: float, kind: str, end: str, tooltip: str) -> str:
    place = {"x1": f"{x1:.2f}%", "y1": y1, "x2": f"{x2:.2f}%", "y2": y2}
    return tag("line", tooltip, **place, class_=kind, marker_end=f"url(#{end})")


def _label(
    message: Envelope, x1: float, x2: float, y: float, tooltip: str, mark: str, remark: str
) -> str:
    """Writes the type and the beginning of the body beside the sender, towards the receiver."""
    ends = message.src, message.dest
    client_names = "".join(f"{name} " for name in ends if lane(name) == CLIENTS_LANE)
    name = mark + client_names + message.type
    is_rightward = x1 < x2
    if not is_rightward and len(name) > x1 * DIAGRAM_WIDTH_CHARS / 100:  # would cover the times
        x1, is_rightward = x2, True
    free_percent = 100 - x1 if is_rightward else x1
    room = min(MAX_BODY_CHARS, int(free_percent * DIAGRAM_WIDTH_CHARS / 100) - len(name))
    content = _content(message)
    if len(content) > room:
        content = f"{content[: room - 1]}…" if room > 8 else ""
    text = escape(name) + tag("tspan", f" {escape(content)}", class_="wide") + remark + tooltip
    place = {"x": f"{x1:.2f}%", "dx": 8 if is_rightward else -8, "y": y - LABEL_OFFSET}
    anchor = "start" if is_rightward else "end"
    return tag("text", text, **place, text_anchor=anchor, class_="label")


def _content(message: Envelope) -> str:
    """Returns the body without the entries that each message has."""
    try:
        body = json.loads(message.body)
    except ValueError:  # an excerpt
        return message.body
    for name in ("type", "msg_id", "in_reply_to"):
        body.pop(name, None)
    return " ".join(
        f"{name} {json.dumps(value, ensure_ascii=False)}" for name, value in body.items()
    )


def _tooltip(message: Envelope) -> str:
    arrivals = " and ".join(map(seconds, message.received_at))
    return (
        f"{message.src} to {message.dest}, sent at {seconds(message.sent_at)}, "
        f"{f'received at {arrivals}' if arrivals else 'not received'}\n{message.body}"
    )

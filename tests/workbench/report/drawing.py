"""Renders the files that checkers produce: Elle's explanations, and SVG drawings of anomalies.

A drawing shows a dependency cycle, or the partial linearizations of a register (linear.svg). All
lengths are in pixels. The HTML report shares the markup helpers and the palette.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from html import escape
from itertools import accumulate, pairwise
from pathlib import Path
from textwrap import wrap

from workbench.checkers.linearizable import Analysis
from workbench.clock import milliseconds, seconds
from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import MAX_EXCERPT_CHARS, Operation, outcome, shorten, show
from workbench.model.record import Record
from workbench.report.diagnostics import headline, render
from workbench.report.diagnostics.anomalies import edge_lines
from workbench.report.diagnostics.template import Fields

MARGIN = 20
LINE_HEIGHT = 19
BOX_HEIGHT = 2 * LINE_HEIGHT
CHAR_WIDTH = 7.6
WRAP_COLUMN = 110

PALETTE = (Path(__file__).parent / "palette.css").read_text("utf-8")
STYLE = """
svg { background: var(--paper); color: var(--ink); }
text { font: 13px system-ui, sans-serif; fill: currentColor; }
path { fill: none; stroke: currentColor; stroke-width: 2px; marker-end: url(#head); }
rect { fill: color-mix(in srgb, var(--colour) 50%, var(--paper)); }
.track { opacity: .2; marker-end: none; }
.ok { --colour: var(--ok); }
.info { --colour: var(--info); }
.fail { --colour: var(--fail); }
text.bad { fill: var(--bad); font-weight: 600; }
path.bad, rect.bad { stroke: var(--bad); stroke-width: 3px; }
"""
ARROWHEAD = (
    '<marker id="head" orient="auto" markerWidth="8" markerHeight="6" refX="7" refY="3">'
    '<path d="M0 0L8 3L0 6" style="fill:context-stroke;stroke:none;marker:none"/></marker>'
)
INVALID_XML_CHAR = re.compile("[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
Point = tuple[float, float]


def file_text(data: Analysis | Finding | list[Finding], record: Record) -> str:
    """Returns the content of one of the files in `Verdict.files`.

    An Analysis is drawn as the partial linearizations of a register, a single Finding is drawn as a
    dependency cycle, and a list of findings is written as text.
    """
    if isinstance(data, Analysis):
        return _draw_linearizations(data, record)
    if isinstance(data, Finding):
        return _draw_cycle(data, record)
    texts = dict.fromkeys(render(finding, record) for finding in data)
    anomaly = data[0].details.get("type", data[0].code)
    return "\n".join(f"{anomaly} #{number}\n\n{text}\n" for number, text in enumerate(texts))


# Markup


def tag(name: str, content: str = "", **attributes: object) -> str:
    """Returns an HTML or SVG element. Attribute values are escaped, but `content` is not.

    Write `class_` for the attribute class, and `text_anchor` for text-anchor.
    """
    markup = ""
    for key, value in attributes.items():
        attribute = key.rstrip("_").replace("_", "-")
        markup += f' {attribute}="{escape(str(value))}"'
    return f"<{name}{markup}>{content}</{name}>"


def tooltip(text: str) -> str:
    """Returns the child element that gives an SVG element a tooltip."""
    return tag("title", _escape_xml(text))


def describe_operation(op: Operation) -> str:
    """Returns the text of an operation's tooltip."""
    error = "" if op.error is None else f", {shorten(edn.dumps(op.error))}"
    return (
        f"process {op.process}: {shorten(str(op))}\n"
        f"{outcome(op)} after {milliseconds(op.latency)} ms{error}\n"
        f"invoked at {seconds(op.start)} s (event {op.invocation.index})"
    )


def _escape_xml(text: str) -> str:
    return escape(INVALID_XML_CHAR.sub("\ufffd", text))


class Drawing:
    """An SVG image that grows to fit its text and boxes."""

    def __init__(self) -> None:
        self._elements: list[str] = []
        self._width = self._height = 0.0

    def text(self, x: float, y: float, text: str, classes: str = "") -> float:
        """Draws wrapped text below y. Returns the y of its bottom edge."""
        for line in wrap(text, WRAP_COLUMN) or [""]:
            y += LINE_HEIGHT
            self._grow(x + CHAR_WIDTH * len(line), y)
            baseline = {"x": round(x), "y": round(y - 5)}
            self._elements.append(tag("text", _escape_xml(line), **baseline, class_=classes))
        return y

    def box(self, x: float, y: float, width: float, classes: str, title: str) -> None:
        self._grow(x + width, y + BOX_HEIGHT)
        box = {"x": round(x), "y": round(y), "width": round(width), "height": BOX_HEIGHT}
        self._elements.append(tag("rect", tooltip(title), **box, rx=3, class_=classes))

    def arrow(self, points: Sequence[Point], classes: str = "", title: str = "") -> None:
        path = "L".join(f"{x:.0f} {y:.0f}" for x, y in points)
        self._elements.append(tag("path", tooltip(title), d=f"M{path}", class_=classes))

    def svg(self) -> str:
        content = "\n".join([tag("style", PALETTE + STYLE), ARROWHEAD, *self._elements])
        size = {"width": round(self._width), "height": round(self._height)}
        return tag("svg", content, xmlns="http://www.w3.org/2000/svg", **size) + "\n"

    def _grow(self, x: float, y: float) -> None:
        self._width = max(self._width, x + MARGIN)
        self._height = max(self._height, y + MARGIN)


# Dependency cycles

TXN_LEFT = 60  # leaves room for the arrow back to T1


def _draw_cycle(finding: Finding, record: Record) -> str:
    """Draws the transactions of a cycle from top to bottom, with an edge back to the first."""
    fields = Fields(finding, record)
    drawing = Drawing()
    top = drawing.text(MARGIN, MARGIN, headline(finding, record)) + LINE_HEIGHT

    y = top
    steps = zip(finding.events, fields.ops, edge_lines(fields), strict=True)
    for number, (index, event, edge) in enumerate(steps, 1):
        op = record.events[index]
        label = f"T{number}: {show(op.value)} ({event.client} {event.at})"
        classes = "info" if op.type == "invoke" else op.type
        width = CHAR_WIDTH * len(label) + 20
        drawing.box(TXN_LEFT, y, width, classes, show(op.value, MAX_EXCERPT_CHARS))
        drawing.text(TXN_LEFT + 10, y + 9, label)

        box_bottom = y + BOX_HEIGHT
        is_last = number == len(fields.ops)
        y = drawing.text(TXN_LEFT + 30, box_bottom + 5, edge, "bad" if is_last else "") + 5
        if not is_last:
            drawing.arrow([(TXN_LEFT + 15, box_bottom), (TXN_LEFT + 15, y)])

    # The last edge runs up the left side, from the middle of the last box to that of the first.
    bend_x = TXN_LEFT - 30
    from_y, to_y = box_bottom - LINE_HEIGHT, top + LINE_HEIGHT
    drawing.arrow([(TXN_LEFT, from_y), (bend_x, from_y), (bend_x, to_y), (TXN_LEFT, to_y)], "bad")
    drawing.text(TXN_LEFT + 30, y, "So T1 precedes itself, which is a contradiction.", "bad")
    return drawing.svg()


# Partial linearizations

TRACK_LEFT = 110
TRACK_HEIGHT = 54  # one track per process
STEP_SPACING = 6  # the distance between consecutive linearization points
# The minimum distance between events. It leaves room for several linearization points.
EVENT_SPACING = 50
MAX_LABEL_CHARS = 24


def _draw_linearizations(analysis: Analysis, record: Record) -> str:
    """Draws a non-linearizable operation and its neighbors. Time runs from left to right.

    Each chain of arrows is one attempt to linearize the history. Its last arrow is red, and points
    at the operation that cannot be linearized.
    """
    failed, finding = analysis.failed, analysis.finding
    assert failed and finding
    fields = Fields(finding, record)
    drawing = Drawing()
    y = drawing.text(MARGIN, MARGIN, fields.fill("The history of {key} is not linearizable"))
    y = drawing.text(MARGIN, y, render(finding, record), "bad") + LINE_HEIGHT

    # Draw a track for each process, and on it a box for each operation.
    ops = _relevant_operations(analysis, failed)
    extents = _horizontal_extents(ops)
    track_right = max(right for _, right in extents.values())
    clients = {op.process: fields.event(op.invocation.index).client for op in ops}
    tops = {}
    for process in sorted(clients, key=int):
        tops[process] = y
        middle = y + BOX_HEIGHT / 2
        drawing.text(MARGIN, y + 7, clients[process])
        drawing.arrow([(TRACK_LEFT, middle), (track_right, middle)], "track")
        y += TRACK_HEIGHT
    for op in ops:
        left, right = extents[op.invocation.index]
        classes = f"{op.type} bad" if op == failed else op.type
        drawing.box(left, tops[op.process], right - left, classes, describe_operation(op))

    y = drawing.text(MARGIN, y, "The longest partial linearizations:")
    for number, path in enumerate(analysis.final_paths, 1):
        offset = BOX_HEIGHT - 16 + 12 * number / len(analysis.final_paths)  # keeps paths apart
        # Each linearization point lies within its operation, and after the previous point.
        earliest = [extents[step.operation.invocation.index][0] + STEP_SPACING for step in path]
        xs = accumulate(earliest, lambda previous, x: max(previous + STEP_SPACING, x))
        ys = [tops[step.operation.process] + offset for step in path]
        segments = pairwise(zip(xs, ys, strict=True))
        for step, segment in zip(path[1:], segments, strict=True):
            title = f"{_label(step.operation)}: {show(step.before)} → {show(step.after)}"
            drawing.arrow(segment, "bad" if step is path[-1] else "", title)

        order = ", ".join(_label(step.operation) for step in path[:-1]) or "no operations"
        caption = (
            f"{number}. Starting from {show(path[0].before)}: {order}. "
            f"The value is then {show(path[-1].before)}, which rules out {_label(failed)}."
        )
        y = drawing.text(MARGIN, y, caption)

    for op in ops:  # drawn last, so that no arrow covers them
        left, _ = extents[op.invocation.index]
        drawing.text(left + 8, tops[op.process], _label(op))
    return drawing.svg()


def _label(op: Operation) -> str:
    return shorten(str(op), MAX_LABEL_CHARS) + (" failed" if op.type == "fail" else "")


def _relevant_operations(analysis: Analysis, failed: Operation) -> list[Operation]:
    """Selects the operations to draw.

    These are the operations of the longest partial linearizations, and the ok operations that are
    concurrent with `failed`.
    """
    on_paths = {step.operation.invocation.index for path in analysis.final_paths for step in path}
    start = failed.invocation.index
    end = failed.end_index or 0

    def is_concurrent_ok(op: Operation) -> bool:
        return op.type == "ok" and op.invocation.index < end and op.completion.index > start

    return [
        op for op in analysis.operations if op.invocation.index in on_paths or is_concurrent_ok(op)
    ]


def _horizontal_extents(ops: Sequence[Operation]) -> dict[int, tuple[float, float]]:
    """Maps each operation's start index to its left and right edge.

    The edges preserve the order of events, and each box is wide enough for its label. Operations
    with an unknown outcome extend to the right margin.
    """
    events = {op.invocation.index: op for op in ops}
    events |= {op.end_index: op for op in ops if op.end_index is not None}

    extents: dict[int, tuple[float, float]] = {}
    x = float(TRACK_LEFT)
    for index, op in sorted(events.items()):
        x += EVENT_SPACING
        min_right = x + CHAR_WIDTH * len(_label(op)) + 16
        left, right = extents.get(op.invocation.index, (x, min_right))
        if index == op.end_index:
            x = right = max(x, right)
        extents[op.invocation.index] = left, right

    margin = max(right for _, right in extents.values()) + EVENT_SPACING
    for op in ops:
        if op.end_index is None:
            left, _ = extents[op.invocation.index]
            extents[op.invocation.index] = left, margin
    return extents

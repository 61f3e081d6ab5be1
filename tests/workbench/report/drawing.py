"""Renders the checkers' files: Elle's explanations, and SVG drawings of anomalies.

A drawing shows a dependency cycle or a register's partial linearizations, in light or dark mode.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from html import escape
from itertools import accumulate, pairwise
from textwrap import wrap

from workbench.checkers.linearizable import Analysis
from workbench.model.finding import Finding
from workbench.model.history import Operation, shorten, show
from workbench.model.record import Record
from workbench.report.diagnostics import headline, render
from workbench.report.diagnostics.anomalies import edge_lines
from workbench.report.diagnostics.template import Fields

# Lengths are in pixels.
MARGIN = 20
LINE_HEIGHT = 19
BOX_HEIGHT = 2 * LINE_HEIGHT
CHAR_WIDTH = 7.6
MAX_LINE_CHARS = 110
MAX_LABEL_CHARS = 24
MAX_TOOLTIP_CHARS = 1000  # of each value
STYLE = """
svg { background: white; color: #222;
  --ok: #6DB6FE; --info: #FFAA26; --fail: #FEB5DA; --bad: #C00; }
@media (prefers-color-scheme: dark) { svg { background: #121212; color: #DDD;
  --ok: #1F5F9E; --info: #8A5200; --fail: #8E3A68; --bad: #FF7B72; } }
text { font: 13px system-ui, sans-serif; fill: currentColor; }
path { fill: none; stroke: currentColor; stroke-width: 2px; marker-end: url(#head); }
.track { opacity: .2; marker-end: none; }
.ok { fill: var(--ok); } .info { fill: var(--info); } .fail { fill: var(--fail); }
text.bad { fill: var(--bad); font-weight: 600; }
path.bad, rect.bad { stroke: var(--bad); stroke-width: 3px; }
"""
ARROWHEAD = (
    '<marker id="head" orient="auto" markerWidth="8" markerHeight="6" refX="7" refY="3">'
    '<path d="M0 0L8 3L0 6" style="fill:context-stroke;stroke:none;marker:none"/></marker>'
)
Point = tuple[float, float]
INVALID_XML_CHAR = re.compile("[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def file_text(data: Analysis | Finding | list[Finding], record: Record) -> str:
    """Renders an entry of `Verdict.files`: a register, a cycle, or examples of one anomaly."""
    if isinstance(data, Analysis):
        return _linearizations(data, record)
    if isinstance(data, Finding):
        return _cycle(data, record)
    texts = dict.fromkeys(render(finding, record) for finding in data)
    type = data[0].details.get("type", data[0].code)
    return "\n".join(f"{type} #{number}\n\n{text}\n" for number, text in enumerate(texts))


def tag(name: str, content: str = "", **attributes: object) -> str:
    """Writes an element. `content` is markup. In an attribute's name, _ stands for a hyphen."""
    pairs = ((key.rstrip("_").replace("_", "-"), value) for key, value in attributes.items())
    words = "".join(f' {key}="{escape(str(value))}"' for key, value in pairs)
    return f"<{name}{words}>{content}</{name}>"


def svg_title(text: str) -> str:
    """Writes the text that an element shows under the mouse."""
    return tag("title", _xml(text))


def _xml(text: str) -> str:
    """Escapes a text. Replaces the characters that XML does not allow."""
    return escape(INVALID_XML_CHAR.sub("\ufffd", text))


class Drawing:
    """A drawing that grows with its parts."""

    def __init__(self) -> None:
        self.parts: list[str] = []
        self.width = self.height = 0.0

    def text(self, x: float, y: float, words: str, kind: str = "") -> float:
        """Writes a text below y, in as many lines as it needs. Returns the y of its end."""
        for line in wrap(words, MAX_LINE_CHARS) or [""]:
            y += LINE_HEIGHT
            self._grow(x + CHAR_WIDTH * len(line), y)
            place = {"x": round(x), "y": round(y - 5)}
            self.parts.append(tag("text", _xml(line), **place, class_=kind))
        return y

    def box(self, x: float, y: float, width: float, kind: str, tooltip: str) -> None:
        self._grow(x + width, y + BOX_HEIGHT)
        place = {"x": round(x), "y": round(y), "width": round(width), "height": BOX_HEIGHT, "rx": 3}
        self.parts.append(tag("rect", svg_title(tooltip), **place, class_=kind))

    def arrow(self, points: Sequence[Point], kind: str = "", tooltip: str = "") -> None:
        """Draws an arrow that leads through points."""
        path = "L".join(f"{x:.0f} {y:.0f}" for x, y in points)
        self.parts.append(tag("path", svg_title(tooltip), d=f"M{path}", class_=kind))

    def _grow(self, x: float, y: float) -> None:
        self.width, self.height = max(self.width, x + MARGIN), max(self.height, y + MARGIN)

    def __str__(self) -> str:
        content = "\n".join([tag("style", STYLE), ARROWHEAD, *self.parts])
        size = {"width": round(self.width), "height": round(self.height)}
        return tag("svg", content, xmlns="http://www.w3.org/2000/svg", **size) + "\n"


# A cycle of transactions

TXN_LEFT = 60  # leaves room for the arrow back to T1
MAX_TXN_CHARS = 70


def _cycle(finding: Finding, record: Record) -> str:
    """Draws the transactions of a cycle from top to bottom, with an edge back to the first."""
    drawing, fields = Drawing(), Fields(finding, record)
    y = drawing.text(MARGIN, MARGIN, headline(finding, record)) + LINE_HEIGHT
    first = y + LINE_HEIGHT
    for number, (index, edge) in enumerate(
        zip(finding.operations, edge_lines(fields), strict=True)
    ):
        op, event = record.events[index], fields.ops[number]
        label = f"T{number + 1}: {show(op.value, MAX_TXN_CHARS)} ({event.client} {event.at})"
        width = CHAR_WIDTH * len(label) + 20
        drawing.box(
            TXN_LEFT,
            y,
            width,
            "info" if op.type == "invoke" else op.type,
            show(op.value, MAX_TOOLTIP_CHARS),
        )
        drawing.text(TXN_LEFT + 10, y + 9, label)
        y += BOX_HEIGHT
        last = number + 1 == len(fields.ops)
        end = drawing.text(TXN_LEFT + 30, y + 5, edge, "bad" if last else "") + 5
        if not last:
            drawing.arrow([(TXN_LEFT + 15, y), (TXN_LEFT + 15, end)])
            y = end
    bend, bottom = TXN_LEFT - 30, y - LINE_HEIGHT
    back = [(TXN_LEFT, bottom), (bend, bottom), (bend, first), (TXN_LEFT, first)]
    drawing.arrow(back, "bad")
    drawing.text(TXN_LEFT + 30, end, "So T1 precedes itself, which is a contradiction.", "bad")
    return str(drawing)


# Orders of a register's operations

TRACK_LEFT = 110
TRACK_HEIGHT = 54  # each process has a track
EVENT_SPACING = 50  # at least MAX_PATH_STEPS times STEP_SPACING
STEP_SPACING = 6  # between two steps at the same time


def _linearizations(analysis: Analysis, record: Record) -> str:
    """Draws the operations around one that cannot be linearized. Time runs from left to right.

    Each line is a partial linearization. It ends, in red, at that operation.
    """
    failed, finding = analysis.failed, analysis.finding
    assert failed and finding
    selection = _relevant_operations(analysis, failed)
    spans, drawing, fields = _spans(selection), Drawing(), Fields(finding, record)
    y = drawing.text(MARGIN, MARGIN, fields.fill("The history of {key} is not linearizable"))
    y = drawing.text(MARGIN, y, render(finding, record), "bad") + LINE_HEIGHT
    clients = {op.process: fields.event(op.start_index).client for op in selection}
    tops = {}
    right = max(end for _, end in spans.values())
    for process in sorted(clients, key=int):
        tops[process] = y
        drawing.text(MARGIN, y + 7, clients[process])
        drawing.arrow([(TRACK_LEFT, y + BOX_HEIGHT / 2), (right, y + BOX_HEIGHT / 2)], "track")
        y += TRACK_HEIGHT
    for op in selection:
        left, end = spans[op.start_index]
        kind = f"{op.type} bad" if op == failed else op.type
        drawing.box(left, tops[op.process], end - left, kind, _details(op))
    y = drawing.text(MARGIN, y, "The longest partial linearizations:")
    for number, path in enumerate(analysis.final_paths, 1):
        down = BOX_HEIGHT - 16 + 12 * number / len(analysis.final_paths)  # orders lie side by side
        # Each step is drawn within its operation, and after the step before it.
        begins = [spans[step.operation.start_index][0] + STEP_SPACING for step in path]
        moments = accumulate(begins, lambda x, begin: max(x + STEP_SPACING, begin))
        points = [
            (x, tops[step.operation.process] + down) for x, step in zip(moments, path, strict=True)
        ]
        for step, line in zip(path[1:], pairwise(points), strict=True):
            tooltip = f"{_label(step.operation)}: {show(step.before)} → {show(step.after)}"
            drawing.arrow(line, "bad" if step is path[-1] else "", tooltip)
        steps = ", ".join(_label(step.operation) for step in path[:-1]) or "no operations"
        outcome = f"The value is then {show(path[-1].before)}, which rules out {_label(failed)}"
        y = drawing.text(
            MARGIN, y, f"{number}. Starting from {show(path[0].before)}: {steps}. {outcome}."
        )
    for op in selection:  # last, so that no arrow covers a text
        drawing.text(spans[op.start_index][0] + 8, tops[op.process], _label(op))
    return str(drawing)


def _label(op: Operation) -> str:
    return shorten(str(op), MAX_LABEL_CHARS) + (" failed" if op.type == "fail" else "")


def _details(op: Operation) -> str:
    error = "" if op.error is None else f", error {show(op.error, MAX_TOOLTIP_CHARS)}"
    end = "the end" if op.end_index is None else op.end_index
    text = shorten(str(op), MAX_TOOLTIP_CHARS)
    return f"{text}: {op.type}{error}, from event {op.start_index} to {end}"


def _relevant_operations(analysis: Analysis, failed: Operation) -> list[Operation]:
    """Selects the operations on the final paths, and the ok ones concurrent with `failed`."""
    placed = {step.operation.start_index for path in analysis.final_paths for step in path}
    begin, end = failed.start_index, failed.end_index or 0
    return [
        op
        for op in analysis.operations
        if op.start_index in placed
        or (op.type == "ok" and op.start_index < end and (op.end_index or 0) > begin)
    ]


def _spans(operations: Sequence[Operation]) -> dict[int, Point]:
    """Places the start and the end of each operation, by its index, with room for its text."""
    events = {op.start_index: op for op in operations}
    events |= {op.end_index: op for op in operations if op.end_index is not None}
    spans: dict[int, Point] = {}
    x = float(TRACK_LEFT)
    for index, op in sorted(events.items()):
        x += EVENT_SPACING
        start, end = spans.get(op.start_index, (x, x + CHAR_WIDTH * len(_label(op)) + 16))
        if index == op.end_index:
            x = end = max(x, end)
        spans[op.start_index] = start, end
    edge = max(end for _, end in spans.values()) + EVENT_SPACING
    for op in operations:
        if op.end_index is None:
            spans[op.start_index] = spans[op.start_index][0], edge
    return spans

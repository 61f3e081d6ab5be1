"""Charts on a time axis, as static SVG. Tooltips are <title> elements.

Widths are in percent, so a chart fits any screen and its text keeps its size. Heights are in
pixels.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from heapq import nlargest
from html import escape

from workbench.clock import MILLISECOND, SECOND, milliseconds
from workbench.model import edn
from workbench.model.history import OUTCOMES, Operation, outcome, shorten
from workbench.report.drawing import svg_title, tag
from workbench.report.html.window import Fault, Window

SAMPLE_SIZE = 500  # operations of a type in its sample, and among its slowest ones
MAX_ROLE_SPANS = 1_000
RATE_BINS = 100
MAX_PROCESS_ROWS = 60
MAX_TOOLTIP_CHARS = 160  # of each value
MIN_LATENCY_MS = 0.01  # bottom of the logarithmic axis
MIN_LABELLED_BAR_PERCENT = 7  # of the chart's width


def seconds(time: float) -> str:
    return f"{time / SECOND:,.3f} s"


class Chart:
    """Rows from top to bottom, on an axis from `start` to `end`, in ns."""

    def __init__(self, start: int, end: int) -> None:
        self.start, self.end, self.height = start, max(end, start + 1), 0
        self.parts: list[str] = []
        self.kinds: dict[str, None] = {}  # classes of the bars, for the legend

    def x(self, time: float) -> float:
        """Returns the place of a time, in percent of the width."""
        part = (time - self.start) / (self.end - self.start)
        return round(100 * min(max(part, 0), 1), 2)

    def row(self, label: str, height: int, tooltip: str = "") -> int:
        """Makes room for a row, and returns its top."""
        top, self.height = self.height, self.height + height
        text = escape(label) + (svg_title(tooltip) if tooltip else "")
        self.parts.append(tag("text", text, x=-8, y=top + height / 2 + 4, text_anchor="end"))
        return top

    def bar(
        self,
        top: float,
        height: float,
        start: float,
        end: float,
        kind: str,
        tooltip: str,
        label: str = "",
    ) -> None:
        """Draws a bar of a kind. The label is left out of a narrow bar."""
        self.kinds.setdefault(kind.split()[0])
        x, width = self.x(start), max(round(self.x(end) - self.x(start), 2), 0.15)
        place = {"x": f"{x}%", "y": top, "width": f"{width}%", "height": height}
        self.parts.append(tag("rect", svg_title(tooltip), **place, class_=kind))
        if label and width >= MIN_LABELLED_BAR_PERCENT:
            middle = f"{x + width / 2:.2f}%"
            text = tag("text", escape(label), x=middle, y=top + height / 2 + 4, class_="on")
            self.parts.append(text)

    def line(self, y: float, label: str) -> None:
        self.parts.append(tag("line", x1=0, x2="100%", y1=y, y2=y, class_="grid"))
        self.parts.append(tag("text", label, x=-8, y=y + 4, text_anchor="end"))

    def svg(self, faults: Iterable[Fault]) -> str:
        """Returns the chart and its axis, on the shades of the faults."""
        background = []
        for fault in faults:
            width = f"{self.x(fault.end) - self.x(fault.start):.2f}%"
            x = f"{self.x(fault.start)}%"
            background.append(tag("rect", x=x, width=width, height=self.height, class_="shade"))
        step = float(f"{(self.end - self.start) / SECOND / 8:.0e}")  # one digit and zeros
        first = math.ceil(self.start / SECOND / step)
        for number in range(first, int(self.end / SECOND / step) + 1):
            x = f"{self.x(number * step * SECOND)}%"
            background.append(tag("line", x1=x, x2=x, y1=0, y2=self.height, class_="grid"))
            text = f"{round(number * step, 9):g} s"
            background.append(tag("text", text, x=x, y=self.height + 15, text_anchor="middle"))
        markup = "\n".join([*background, *self.parts])
        return tag("div", tag("svg", markup, height=self.height + 20), class_="chart")

    def legend(self) -> str:
        """Returns the meanings of the colours that the chart has."""
        words = {"leader": "", "candidate": "", "follower": "", "paused": "", "down": ""}
        words |= {"fault": "", **dict.fromkeys(OUTCOMES, ""), "named": "named in the verdict"}
        entries = [
            tag("span", tag("i", class_=kind) + (word or kind))
            for kind, word in words.items()
            if kind in self.kinds
        ]
        return tag("p", " ".join(entries), class_="legend")


def overview(window: Window) -> Chart:
    """Draws the faults, the nodes' roles, the latencies and the rate."""
    chart = Chart(window.start, window.end)
    for name in sorted({fault.name for fault in window.faults}):
        top = chart.row(name, 22)
        for fault in window.faults:
            if fault.name == name:
                tooltip = f"{name} from {seconds(fault.start)} to {seconds(fault.end)}"
                tooltip += f"\n{fault.details}"
                chart.bar(top + 4, 14, fault.start, fault.end, "fault", tooltip)
    if window.faults:
        chart.height += 10
    _roles(chart, window)
    if window.role_spans:
        chart.height += 10
    if window.operations:
        _latencies(chart, window)
        _rate(chart, window.operations)
    return chart


def _roles(chart: Chart, window: Window) -> None:
    nodes = dict.fromkeys(span.node for span in window.role_spans)
    height = 24 if len(nodes) < 10 else 14
    tops = {node: chart.row(node, height) for node in nodes}
    spans = nlargest(MAX_ROLE_SPANS, window.role_spans, key=lambda span: span.end - span.start)
    for node, start, end, (state, term, reason) in spans:
        tooltip = f"{node} from {seconds(start)} to {seconds(end)}: {state}"
        if reason:
            tooltip += f"\nterm {term}: {reason}"
        label = f"term {term}" if state == "leader" and height > 20 else ""
        chart.bar(tops[node] + 2, height - 4, start, end, state, tooltip, label)


def _operations_to_draw(window: Window) -> Iterator[Operation]:
    """Yields the operations to draw. If a type has many: a sample, and the slowest ones."""
    for name in OUTCOMES:
        ops = [op for op in window.operations if outcome(op) == name]
        if len(ops) > 2 * SAMPLE_SIZE:
            yield from ops[:: len(ops) // SAMPLE_SIZE]
            ops = nlargest(SAMPLE_SIZE, ops, key=lambda op: op.latency)
        yield from ops


def _latencies(chart: Chart, window: Window) -> None:
    """Draws a dot for an operation."""
    max_latency = max(op.latency for op in window.operations) / MILLISECOND
    decades = max(2, math.ceil(math.log10(max(max_latency, MIN_LATENCY_MS) / MIN_LATENCY_MS)))
    chart.row("latency", 20)
    top = chart.row("", 140)

    def y(latency: float) -> float:
        part = math.log10(max(latency / MILLISECOND, MIN_LATENCY_MS) / MIN_LATENCY_MS) / decades
        return round(top + 132 - 126 * part, 1)

    for decade in range(decades + 1):
        latency_ms = MIN_LATENCY_MS * 10**decade
        chart.line(y(latency_ms * MILLISECOND), f"{latency_ms:g} ms")
    for op in _operations_to_draw(window):
        place = {"cx": f"{chart.x(op.start)}%", "cy": y(op.latency), "r": 2.2}
        chart.kinds.setdefault(outcome(op))
        chart.parts.append(tag("circle", svg_title(_tooltip(op)), **place, class_=outcome(op)))


def _rate(chart: Chart, ops: Iterable[Operation]) -> None:
    """Draws how many operations ended in each part of the time."""
    chart.row("rate", 20)
    top, width = chart.row("", 70), (chart.end - chart.start) / RATE_BINS
    bins: dict[int, Counter[str]] = defaultdict(Counter)
    for op in ops:
        if op.end <= chart.end:
            bins[min(RATE_BINS - 1, int((op.end - chart.start) / width))][outcome(op)] += 1
    peak = max((counts.total() for counts in bins.values()), default=1)
    chart.line(top + 12, f"{peak * SECOND / width:,.0f}/s")
    for place, counts in sorted(bins.items()):
        start, y = chart.start + width * place, top + 68.0
        for kind in OUTCOMES:
            if counts[kind]:
                height = 56 * counts[kind] / peak
                y -= height
                tooltip = f"{counts[kind] * SECOND / width:,.1f}/s {kind} at {seconds(start)}"
                end = start + 0.9 * width
                chart.bar(round(y, 1), round(height, 1), start, end, kind, tooltip)


def processes(window: Window) -> Chart:
    """Draws the operations of each process. A new process takes the row of one that has ended."""
    chart = Chart(window.start, window.end)
    rows = _rows(window.operations)
    row_of = {process: row for row, members in enumerate(rows) for process in members}
    height = 14
    for members in rows[:MAX_PROCESS_ROWS]:
        names = ", ".join(map(str, members))
        chart.row(shorten(names, 9), height, f"process {names}")
    named_indices = {op.start_index for op in window.named_operations}
    for op in [*_operations_to_draw(window), *window.named_operations]:
        if (row := row_of[op.process]) < MAX_PROCESS_ROWS:
            kind = outcome(op)
            if op.start_index in named_indices:
                chart.kinds.setdefault("named")
                kind += " named"
            chart.bar(row * height + 2, height - 4, op.start, op.end, kind, _tooltip(op))
    if len(rows) > MAX_PROCESS_ROWS:
        hidden_rows = len(rows) - MAX_PROCESS_ROWS
        chart.row(f"+ {hidden_rows:,}", height, f"and {hidden_rows:,} more processes")
    return chart


def _rows(ops: Iterable[Operation]) -> list[list[int | str]]:
    """Places processes on rows: each on the first row whose last process has ended."""
    spans: dict[int | str, tuple[int, int]] = {}
    for op in ops:
        start, end = spans.get(op.process, (op.start, op.end))
        spans[op.process] = min(start, op.start), max(end, op.end)
    rows: list[list[int | str]] = []
    for process, (start, _) in spans.items():
        free_rows = (row for row in rows if spans[row[-1]][1] <= start)
        if row := next(free_rows, None):
            row.append(process)
        else:
            rows.append([process])
    return sorted(rows, key=lambda row: str(row[0]).rjust(20))


def _tooltip(op: Operation) -> str:
    """Describes an operation in a few lines."""
    error = "" if op.error is None else f", {shorten(edn.dumps(op.error), MAX_TOOLTIP_CHARS)}"
    return (
        f"process {op.process}: {shorten(str(op), MAX_TOOLTIP_CHARS)}\n"
        f"{outcome(op)} after {milliseconds(op.latency)} ms{error}\n"
        f"at {seconds(op.start)}, event {op.start_index}"
    )

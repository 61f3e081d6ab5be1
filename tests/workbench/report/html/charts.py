"""Charts of a run over time, as static SVG.

Horizontal positions are percentages, so that a chart fits any screen without scaling its text.
Vertical positions are pixels, and times are nanoseconds.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import nlargest
from html import escape
from pathlib import Path
from typing import TypeVar

from workbench.clock import MILLISECOND, SECOND, seconds
from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import (
    OUTCOMES,
    Fault,
    Operation,
    fault_spans,
    operations,
    outcome,
    shorten,
)
from workbench.model.record import Record
from workbench.report import roles
from workbench.report.drawing import describe_operation, tag, tooltip

# If many operations have the same outcome, a chart draws only about SAMPLE_SIZE evenly spaced
# operations, plus the SAMPLE_SIZE slowest.
SAMPLE_SIZE = 500
MAX_ROLE_SPANS = 1_000
MAX_PROCESS_ROWS = 60
RATE_BINS = 100
MIN_LATENCY_MS = 0.01  # the bottom of the logarithmic axis
MIN_BAR_PERCENT = 0.15
MIN_LABELLED_BAR_PERCENT = 7
LEGEND_ORDER = ("leader", "candidate", "follower", "paused", "down", "fault", *OUTCOMES, "anomaly")


Interval = TypeVar("Interval", Fault, Operation, roles.Span)


class Timeline:
    """The operations, faults and roles of a run, optionally within a time range in seconds."""

    def __init__(
        self, record: Record, findings: Sequence[Finding], start: float | None, end: float | None
    ) -> None:
        run_end = max((op.time for op in record.history), default=0)
        self.is_zoomed = start is not None or end is not None
        self.start = 0 if start is None else int(start * SECOND)
        self.end = run_end if end is None else int(end * SECOND)

        self.errors: dict[str, str] = {}  # maps a file name to the error from reading that file
        try:
            self.operations = self._visible(operations(record.history, run_end))
        except ValueError as error:
            self.operations = []
            self.errors["history.edn"] = str(error)
        self.faults = self._visible(fault_spans(record.history, run_end))
        self.role_spans = self._visible(_role_spans(record.folder, run_end))

        self.anomalous = _cited_operations(findings, self.operations)
        times = [finding.time for finding in findings if finding.time is not None]
        times += [op.start for op in self.anomalous]
        self.focus = times[0] if times else None  # the time of the most important finding

    def _visible(self, intervals: Iterable[Interval]) -> list[Interval]:
        return [
            interval
            for interval in intervals
            if interval.start <= self.end and interval.end >= self.start
        ]


def _role_spans(folder: Path, run_end: int) -> Iterator[roles.Span]:
    """Yields the spans of a run's nodes, except for nodes that were SILENT throughout."""
    for log in sorted(folder.glob("node-logs/*.log"), key=natural_order):
        spans = list(roles.spans(log, run_end))
        if any(span.state.name != roles.SILENT for span in spans):
            yield from spans


def _cited_operations(findings: Sequence[Finding], ops: Sequence[Operation]) -> list[Operation]:
    """Returns the operations that the findings cite, in the order of the findings."""
    by_index = {index: op for op in ops for index in (op.invocation.index, op.end_index)}
    cited = [index for finding in findings for index in sorted(finding.events)]
    return [by_index[index] for index in cited if index in by_index]


def natural_order(name: str | Path) -> tuple[int, str]:
    """A sort key that puts n2 before n10."""
    return len(str(name)), str(name)


class Chart:
    """A stack of rows that share a time axis."""

    def __init__(self, timeline: Timeline) -> None:
        self.timeline = timeline
        self.height = 0
        self.elements: list[str] = []
        self.used_classes: set[str] = set()  # for the legend

    def x(self, time: float) -> float:
        """Converts a time to a percentage of the chart's width."""
        fraction = (time - self.timeline.start) / (self.timeline.end - self.timeline.start)
        return round(100 * min(max(fraction, 0), 1), 2)

    def add_row(self, label: str, height: int, title: str = "") -> int:
        """Appends a row, and returns the y of its top."""
        top = self.height
        self.height += height
        text = escape(label) + (tooltip(title) if title else "")
        self.elements.append(tag("text", text, x=-8, y=top + height / 2 + 4, text_anchor="end"))
        return top

    def add_bar(
        self,
        top: float,
        height: float,
        start: float,
        end: float,
        classes: str,
        title: str,
        label: str = "",
    ) -> None:
        """Draws a bar. The label is omitted if the bar is too narrow for it."""
        self.used_classes.update(classes.split())
        x = self.x(start)
        width = max(round(self.x(end) - x, 2), MIN_BAR_PERCENT)
        box = {"x": f"{x}%", "y": top, "width": f"{width}%", "height": height}
        self.elements.append(tag("rect", tooltip(title), **box, class_=classes))
        if label and width >= MIN_LABELLED_BAR_PERCENT:
            center = {"x": f"{x + width / 2:.2f}%", "y": top + height / 2 + 4}
            self.elements.append(tag("text", escape(label), **center, class_="bar-label"))

    def add_gridline(self, y: float, label: str) -> None:
        self.elements.append(tag("line", x1=0, x2="100%", y1=y, y2=y, class_="grid"))
        self.elements.append(tag("text", label, x=-8, y=y + 4, text_anchor="end"))

    def html(self) -> str:
        """Returns the legend and the chart."""
        names = [name for name in LEGEND_ORDER if name in self.used_classes]
        legend = " ".join(tag("span", tag("i", class_=name) + name) for name in names)
        svg = tag("svg", "\n".join([*self._background(), *self.elements]), height=self.height + 20)
        return tag("p", legend, class_="legend") + tag("div", svg, class_="chart")

    def _background(self) -> Iterator[str]:
        """Yields a shaded band for each fault, and the time axis."""
        for fault in self.timeline.faults:
            left, right = self.x(fault.start), self.x(fault.end)
            width = f"{right - left:.2f}%"
            yield tag("rect", x=f"{left}%", width=width, height=self.height, class_="shade")

        start, end = self.timeline.start / SECOND, self.timeline.end / SECOND
        step = float(f"{(end - start) / 8:.0e}")  # rounded to one significant digit
        for tick in range(math.ceil(start / step), int(end / step) + 1):
            time = tick * step
            x = f"{self.x(time * SECOND)}%"
            label = f"{round(time, 9):g} s"
            yield tag("line", x1=x, x2=x, y1=0, y2=self.height, class_="grid")
            yield tag("text", label, x=x, y=self.height + 15, text_anchor="middle")


def overview(timeline: Timeline) -> Chart:
    """Charts the faults, the nodes' roles, the latencies and the throughput."""
    chart = Chart(timeline)
    if timeline.faults:
        _add_faults(chart, timeline.faults)
    if timeline.role_spans:
        _add_roles(chart, timeline.role_spans)
    if timeline.operations:
        _add_latencies(chart, timeline.operations)
        _add_throughput(chart, timeline.operations)
    return chart


def _add_faults(chart: Chart, faults: Sequence[Fault]) -> None:
    tops = {name: chart.add_row(name, 22) for name in sorted({fault.name for fault in faults})}
    for fault in faults:
        period = f"from {seconds(fault.start)} s to {seconds(fault.end)} s"
        title = f"{fault.name} {period}\n{edn.dumps(fault.result.value)}"
        chart.add_bar(tops[fault.name] + 4, 14, fault.start, fault.end, "fault", title)
    chart.height += 10


def _add_roles(chart: Chart, spans: Sequence[roles.Span]) -> None:
    nodes = dict.fromkeys(span.node for span in spans)
    is_compact = len(nodes) >= 10
    height = 14 if is_compact else 24
    tops = {node: chart.add_row(node, height) for node in nodes}

    longest = nlargest(MAX_ROLE_SPANS, spans, key=lambda span: span.end - span.start)
    for node, start, end, (role, term, reason) in longest:
        title = f"{node} from {seconds(start)} s to {seconds(end)} s: {role}"
        if reason:
            title += f"\nterm {term}: {reason}"
        label = f"term {term}" if role == "leader" and not is_compact else ""
        chart.add_bar(tops[node] + 2, height - 4, start, end, role, title, label)
    chart.height += 10


def _add_latencies(chart: Chart, ops: Sequence[Operation]) -> None:
    """Draws a scatter plot with a logarithmic axis."""

    def decade(latency: float) -> float:
        return math.log10(max(latency / MILLISECOND / MIN_LATENCY_MS, 1))

    def y(decade: float) -> float:
        return round(top + 132 - 126 * decade / decades, 1)

    max_latency = max(op.latency for op in ops)
    decades = max(2, math.ceil(decade(max_latency)))
    chart.add_row("latency", 20)
    top = chart.add_row("", 140)
    for tick in range(decades + 1):
        chart.add_gridline(y(tick), f"{MIN_LATENCY_MS * 10**tick:g} ms")

    for op in _sample(ops):
        dot = {"cx": f"{chart.x(op.start)}%", "cy": y(decade(op.latency)), "r": 2.2}
        title = tooltip(describe_operation(op))
        chart.elements.append(tag("circle", title, **dot, class_=outcome(op)))
        chart.used_classes.add(outcome(op))


def _add_throughput(chart: Chart, ops: Iterable[Operation]) -> None:
    """Draws a histogram of completions per second, stacked by outcome."""
    start, end = chart.timeline.start, chart.timeline.end
    bin_width = (end - start) / RATE_BINS
    bins: dict[int, Counter[str]] = defaultdict(Counter)
    for op in ops:
        if op.end <= end:
            number = min(RATE_BINS - 1, int((op.end - start) / bin_width))
            bins[number][outcome(op)] += 1
    peak = max((counts.total() for counts in bins.values()), default=1)

    chart.add_row("rate", 20)
    top = chart.add_row("", 70)
    chart.add_gridline(top + 12, f"{peak * SECOND / bin_width:,.0f}/s")
    for number, counts in sorted(bins.items()):
        left = start + bin_width * number
        y = top + 68.0
        for name in OUTCOMES:
            if not counts[name]:
                continue
            height = 56 * counts[name] / peak
            y -= height
            title = f"{counts[name] * SECOND / bin_width:,.1f}/s {name} at {seconds(left)} s"
            chart.add_bar(round(y, 1), round(height, 1), left, left + 0.9 * bin_width, name, title)


def processes(timeline: Timeline) -> Chart:
    """Charts each operation as a bar in the row of its process."""
    chart = Chart(timeline)
    height = 14
    rows = _process_rows(timeline.operations)
    tops: dict[int | str, int] = {}
    for row in rows[:MAX_PROCESS_ROWS]:
        names = ", ".join(map(str, row))
        top = chart.add_row(shorten(names, 9), height, f"process {names}")
        tops |= dict.fromkeys(row, top)
    if hidden := len(rows[MAX_PROCESS_ROWS:]):
        chart.add_row(f"+ {hidden:,}", height, f"{hidden:,} more rows")

    anomalous = {op.invocation.index for op in timeline.anomalous}
    for op in [*_sample(timeline.operations), *timeline.anomalous]:
        if op.process in tops:
            classes = f"{outcome(op)} anomaly" if op.invocation.index in anomalous else outcome(op)
            title = describe_operation(op)
            chart.add_bar(tops[op.process] + 2, height - 4, op.start, op.end, classes, title)
    return chart


def _process_rows(ops: Iterable[Operation]) -> list[list[int | str]]:
    """Packs processes into rows. A new process reuses the row of a finished process."""
    lifetimes: dict[int | str, tuple[int, int]] = {}
    for op in ops:
        start, end = lifetimes.get(op.process, (op.start, op.end))
        lifetimes[op.process] = min(start, op.start), max(end, op.end)

    rows: list[list[int | str]] = []
    for process, (start, _) in lifetimes.items():
        for row in rows:
            _, busy_until = lifetimes[row[-1]]
            if busy_until <= start:
                row.append(process)
                break
        else:
            rows.append([process])
    return sorted(rows, key=lambda row: natural_order(str(row[0])))


def _sample(all_ops: Sequence[Operation]) -> Iterator[Operation]:
    """Yields the operations to draw.

    If too many operations have the same outcome, this yields an evenly spaced sample of them, plus
    the slowest.
    """
    for name in OUTCOMES:
        ops = [op for op in all_ops if outcome(op) == name]
        if len(ops) > 2 * SAMPLE_SIZE:
            yield from ops[:: len(ops) // SAMPLE_SIZE]
            yield from nlargest(SAMPLE_SIZE, ops, key=lambda op: op.latency)
        else:
            yield from ops

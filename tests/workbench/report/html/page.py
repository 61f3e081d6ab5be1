"""Writes report.html, a run's report as a single page without scripts.

It shows the verdict and the findings, statistics, a timeline, a message diagram, each process's
operations, and links to the run's files. Sections without data are omitted, so this also works for
incomplete runs and for runs recorded by the real Maelstrom.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from html import escape
from pathlib import Path
from urllib.parse import quote

from workbench.clock import SECOND, seconds
from workbench.explain import explain
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.options import launcher
from workbench.model.record import Record
from workbench.model.verdict import VERDICT_WORDS
from workbench.report import summary, witness
from workbench.report.diagnostics import headline, render
from workbench.report.diagnostics.template import percent
from workbench.report.drawing import PALETTE, tag
from workbench.report.html import charts, diagram
from workbench.store import run_files

FILE_NAME = "report.html"
STYLE = PALETTE + (Path(__file__).parent / "page.css").read_text("utf-8")

# Limits that keep the page small.
MAX_FINDINGS = 30
MAX_EXPANDED_FINDINGS = 3
MAX_FINDING_CHARS = 4_000
MAX_DIAGRAMS = 10  # applies separately to message diagrams and to the checker's drawings
MAX_LINKS_PER_FOLDER = 30
MAX_ZOOMED_MESSAGES = 300  # the message limit when --from or --to is given
# With more messages than this, ranking them by relevance would take too long, so the report shows a
# contiguous range instead.
MAX_MESSAGES_TO_WEIGH = 100_000
CONTEXT_MESSAGES = 15  # how many messages to show from before the first finding


def write(folder: Path, start: float | None = None, end: float | None = None) -> Path:
    """Writes the report of a stored run, optionally for a time range in seconds."""
    record = run_files.read_run(folder)
    return write_record(record, explain(record), start, end)


def write_record(
    record: Record,
    findings: Sequence[Finding],
    start: float | None = None,
    end: float | None = None,
) -> Path:
    """Writes the report into the record's folder, and returns its path."""
    folder = record.folder.resolve()
    title = f"{folder.parent.name} {run_files.start_time(folder.name)}"
    timeline = charts.Timeline(record, findings, start, end)

    counterexample = "\n".join(_counterexample(record))
    test_findings = [finding for finding in findings if finding != record.metadata.search_reason]
    explanation = "\n".join(_findings(record, test_findings, timeline))
    if counterexample and explanation:
        problem = _first_problem(record, test_findings)
        explanation = _collapsed(f"Original test: {problem}", explanation)

    overview = [*_statistics(record, timeline), *_overview(record, timeline)]
    messages = _messages(record, timeline)
    # If a failed run has no counterexample, its messages are the best evidence, so they go first.
    if record.valid is False and not counterexample:
        sections = [messages, *overview]
    else:
        sections = [*overview, messages]

    parts = [
        *_header(record, findings, title),
        counterexample,
        explanation,
        *sections,
        *_processes(timeline),
        *_files(record.folder),
    ]
    path = record.folder / FILE_NAME
    path.write_text(document(title, "\n".join(parts)), "utf-8", "replace")
    return path


def document(title: str, body: str) -> str:
    """Wraps HTML in a page with the workbench's stylesheet."""
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>{escape(title)}</title>
<meta name="viewport" content="width=device-width, initial-scale=1"><link rel="icon" href="data:,">
<style>{STYLE}</style></head><body>
{body}
</body></html>
"""


def _header(record: Record, findings: Sequence[Finding], title: str) -> Iterator[str]:
    verdict = VERDICT_WORDS[record.valid]
    if record.valid and (caveats := summary.caveats(record, findings)):
        badge = tag("b", f"{verdict}, with {caveats}", class_="unknown")
    else:
        badge = tag("b", verdict, class_=verdict)
    yield tag("h1", f"{badge} {escape(title)}")

    if command := run_files.recorded_command(record.folder):
        yield tag("p", tag("code", escape(command)))
    if finding := record.metadata.search_reason:
        yield tag("p", escape(render(finding, record)), class_="multiline")


def _counterexample(record: Record) -> Iterator[str]:
    folder = record.folder / run_files.COUNTEREXAMPLE_FOLDER
    if not folder.exists():
        return
    trial = run_files.read_run(folder)
    # Skip a counterexample that cannot be read, such as one from another workbench version.
    if trial.unreadable_files:
        return

    yield tag("h2", "Counterexample" if record.valid is False else "Unconfirmed counterexample")
    yield tag("p", escape(summary.describe_failure(trial)), class_="multiline")
    yield diagram.failure_diagram(trial)
    command = tag("code", escape(run_files.recorded_command(folder)))
    yield tag("p", f"To reproduce: {command}", class_="note")


def _first_problem(record: Record, findings: Sequence[Finding]) -> str:
    """Returns the headline of the first cause or reason, or "valid" if there is none."""
    for finding in findings:
        if finding.severity in ("cause", "reason"):
            return headline(finding, record)
    return "valid"


def _findings(
    record: Record, findings: Sequence[Finding], timeline: charts.Timeline
) -> Iterator[str]:
    """Yields the findings that affect the verdict, followed by all other findings."""
    is_invalid = record.valid is False
    major_severities = ("cause", "reason", "warning") if is_invalid else ("cause", "reason")
    major: list[str] = []
    minor: list[str] = []
    for number, finding in enumerate(findings):
        content = _finding(record, finding, has_diagram=number < MAX_DIAGRAMS)
        item = tag("li", content, class_=f"severity-{finding.severity}")
        if finding.severity in major_severities:
            major.append(item)
        else:
            minor.append(item)
    for name, error in (record.unreadable_files | timeline.errors).items():
        if error:
            text = escape(f"Cannot read {name}: {error}")
            minor.append(tag("li", text, class_="severity-warning"))

    classes = f"findings {'invalid' if is_invalid else 'unknown'}"
    if major:
        yield tag("ul", "".join(major[:MAX_EXPANDED_FINDINGS]), class_=classes)
    if rest := major[MAX_EXPANDED_FINDINGS:MAX_FINDINGS]:
        yield _collapsed("More findings", tag("ul", "".join(rest), class_=classes))
    if minor:
        yield tag("ul", "".join(minor), class_=classes)
    if run_files.drawings(record.folder):
        yield tag("p", tag("a", "See the anomaly diagrams below.", href="#drawings"))


def _finding(record: Record, finding: Finding, has_diagram: bool) -> str:
    content = escape(shorten(render(finding, record), MAX_FINDING_CHARS))
    page = f"why/{finding.code}.html"  # written by `make why`
    if (record.folder.resolve().parents[1] / page).is_file():
        content += " " + tag("a", "Why does Raft need this rule?", href=f"../../{page}")
    messages = [record.journal[id] for id in finding.messages if id in record.journal]
    if messages and has_diagram:
        content += diagram.message_diagram(messages[: diagram.MAX_MESSAGES])
    return content


def _collapsed(title: str, content: str) -> str:
    return tag("details", tag("summary", escape(title)) + content)


def _statistics(record: Record, timeline: charts.Timeline) -> Iterator[str]:
    """Yields the key metrics, named as in Fly.io's challenges, and the table of operations."""
    operations = timeline.operations
    metrics = {}
    if operations:
        metrics["Operations"] = f"{len(operations):,}"
        metrics["Served"] = percent(summary.served_fraction(operations))
    if record.messages_per_op is not None:
        metrics["Messages per operation"] = f"{record.messages_per_op:.2f}"
    for name, latency in record.stable_latencies.items():
        metrics[f"{name.capitalize()} stable latency"] = f"{latency:,} ms"
    if metrics:
        cards = (tag("div", tag("strong", value) + name) for name, value in metrics.items())
        yield tag("div", "".join(cards), class_="metrics")

    if operations:
        header, *rows = summary.table(operations)
        table = _table_row("th", header) + "".join(_table_row("td", row) for row in rows)
        yield tag("div", tag("table", table), class_="scroll")
        note = summary.table_legend(operations)
        if len(operations) > 2 * charts.SAMPLE_SIZE:
            note += " The charts show the slowest operations and a sample of the others."
        yield tag("p", note, class_="note")


def _table_row(cell_tag: str, cells: list[str]) -> str:
    return tag("tr", "".join(tag(cell_tag, escape(cell)) for cell in cells))


def _overview(record: Record, timeline: charts.Timeline) -> Iterator[str]:
    if timeline.end <= timeline.start:
        return
    chart = charts.overview(timeline)
    if not chart.height:
        return

    span = _time_range(timeline.start, timeline.end)
    yield tag("h2", f"Timeline {span}" if timeline.is_zoomed else "Timeline")
    yield chart.html()

    folder = "/".join(record.folder.resolve().parts[-3:])
    start = max(0, _zoom_start(record, timeline))
    flags = f"--from {start:.2f} --to {start + 0.5:.2f}"
    command = tag("code", escape(f"{launcher()} report {folder} {flags}"))
    yield tag("p", f"To zoom in: {command}", class_="note")


def _zoom_start(record: Record, timeline: charts.Timeline) -> float:
    """Returns a time in seconds: shortly before a failed run's finding, or else an operation."""
    if timeline.focus and not record.valid:
        return timeline.focus / SECOND - 0.2
    near = timeline.focus or timeline.start
    starts = (op.start for op in timeline.operations)
    nearest_start = min(starts, key=lambda start: abs(start - near), default=near)
    # The margin is small, because earlier messages could use up MAX_ZOOMED_MESSAGES.
    return nearest_start / SECOND - 0.01


def _messages(record: Record, timeline: charts.Timeline) -> str:
    """Draws the messages that explain the failure, or else a contiguous range of messages."""
    messages = record.messages
    if timeline.is_zoomed:
        messages = [
            message for message in messages if timeline.start <= message.sent_at <= timeline.end
        ]
        messages = messages[:MAX_ZOOMED_MESSAGES]
    elif witness.indices(record) and len(messages) <= MAX_MESSAGES_TO_WEIGH:
        return tag("h2", "Messages related to the first anomaly") + diagram.failure_diagram(record)
    elif len(messages) > diagram.MAX_MESSAGES:
        start = timeline.focus or min((op.start for op in timeline.operations), default=0)
        first = bisect_left(messages, start, key=lambda message: message.sent_at)
        if timeline.focus:
            first = max(0, first - CONTEXT_MESSAGES)
        messages = messages[first : first + diagram.MAX_MESSAGES]

    if not messages:
        return ""
    heading = tag("h2", f"Messages {_time_range(messages[0].sent_at, messages[-1].sent_at)}")
    return heading + diagram.message_diagram(messages, diagram.log_lines(record, messages))


def _time_range(start: int, end: int) -> str:
    return f"from {seconds(start)} s to {seconds(end)} s"


def _processes(timeline: charts.Timeline) -> Iterator[str]:
    if timeline.operations and timeline.end > timeline.start:
        yield tag("h2", "Operations by process")
        yield charts.processes(timeline).html()


def _files(folder: Path) -> Iterator[str]:
    """Yields the checker's drawings, and links to all files of the run."""
    if drawings := run_files.drawings(folder):
        yield tag("h2", "Anomaly diagrams", id="drawings")
    for path in drawings[:MAX_DIAGRAMS]:
        url = quote(str(path))
        image = tag("a", f'<img src="{url}" alt="">', href=url)
        yield tag("h3", escape(str(path))) + tag("div", image, class_="scroll from-right")

    yield tag("h2", "Files")
    entries = sorted(path for path in folder.iterdir() if path.name != FILE_NAME)
    yield tag("p", " ".join(_link(folder, path) for path in entries if path.is_file()))
    for subfolder in filter(Path.is_dir, entries):
        files = sorted(filter(Path.is_file, subfolder.rglob("*")), key=charts.natural_order)
        paths = [subfolder, *files[:MAX_LINKS_PER_FOLDER]]
        yield tag("p", " ".join(_link(folder, path) for path in paths))


def _link(folder: Path, path: Path) -> str:
    name = str(path.relative_to(folder)) + ("/" if path.is_dir() else "")
    return tag("a", escape(name), href=quote(name))

"""`./maelstrom report`: writes report.html, the page of a run, without scripts.

It shows the verdict and its reasons, the workload's figures, faults, roles, latencies and rate,
messages, the operations of each process, and the run's files. Empty sections are left out.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from html import escape
from pathlib import Path
from urllib.parse import quote

from workbench import store
from workbench.clock import SECOND
from workbench.explain import explain
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.options import launcher
from workbench.model.record import Record
from workbench.model.verdict import VERDICT_WORDS, get
from workbench.report import witness
from workbench.report.diagnostics import headline, render
from workbench.report.drawing import tag
from workbench.report.html import charts
from workbench.report.html.charts import seconds
from workbench.report.html.diagram import CLIENTS_LANE, diagram
from workbench.report.html.window import LogLine, Window, natural_key
from workbench.report.summary import (
    describe_failure,
    legend,
    safety_warnings,
    served_fraction,
    table,
)
from workbench.report.trace.exchanges import choose_exchanges, remarks
from workbench.report.trace.lines import of_network
from workbench.report.trace.weights import heaviest, weigh
from workbench.store import read_run

FILE_NAME = "report.html"
MAX_REASON_CHARS = 4_000
MAX_REASONS = 30
MAX_UNFOLDED_REASONS = 3  # the others are under "More reasons"
MAX_INLINE_DRAWINGS = 10  # the others are linked
MAX_LINKS_PER_FOLDER = 30
MAX_FAILURE_MESSAGES = 60  # in the diagram of a failure
MAX_MESSAGES_WEIGHED = 100_000  # in a longer run, choosing the messages of a failure is too slow
COLOUR_BY_SEVERITY = {"warning": "unknown", "note": "unfinished"}  # of findings that fail no test
STYLE = (Path(__file__).parent / "page.css").read_text("utf-8")


def write(folder: Path, start: float | None = None, end: float | None = None) -> Path:
    """Reads a run, and writes its page, or that of its part between two times in seconds."""
    record = read_run(folder)
    return write_record(record, explain(record), start, end)


def write_record(
    record: Record,
    findings: Sequence[Finding],
    start: float | None = None,
    end: float | None = None,
) -> Path:
    """Writes the page of a run with these findings. Returns its path."""
    path = record.folder / FILE_NAME
    path.write_text(html(Window(record, findings, start, end)), "utf-8", "replace")
    return path


def html(window: Window) -> str:
    record, folder = window.record, window.record.folder.resolve()
    title = f"{folder.parent.name} {store.start_time(folder.name)}"
    small_run, why = "\n".join(_small_run(record)), "\n".join(_reasons(window))
    if small_run and why:
        reasons = (
            finding for finding in window.findings if finding.severity in ("cause", "reason")
        )
        problem = next((headline(finding, record) for finding in reasons), "valid")
        why = tag("details", tag("summary", f"Original test: {escape(problem)}") + why)
    traffic = "\n".join(_traffic(window))
    is_traffic_first = record.valid is False and not small_run
    traffic_above, traffic_below = (traffic, "") if is_traffic_first else ("", traffic)
    return document(
        title,
        "\n".join(
            [
                *_verdict(window, title),
                small_run,
                why,
                traffic_above,
                *_figures(window),
                *_overview(window),
                traffic_below,
                *_processes(window),
                *_files(record.folder),
            ]
        ),
    )


def document(title: str, body: str) -> str:
    """Returns a page with this markup as its body."""
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8"><title>{escape(title)}</title>
<meta name="viewport" content="width=device-width, initial-scale=1"><link rel="icon" href="data:,">
<style>{STYLE}</style></head><body>
{body}
</body></html>
"""


def _verdict(window: Window, title: str) -> Iterator[str]:
    record = window.record
    word = VERDICT_WORDS[record.valid]
    only_small_run_fails = record.valid and (record.folder / store.COUNTEREXAMPLE_FOLDER).exists()
    caveat = ", but a small run fails" if only_small_run_fails else ""
    if record.valid and not caveat and (warnings := safety_warnings(window.findings)):
        caveat = f", with {warnings}"
    badge = tag("b", word + caveat, class_="unknown" if caveat else word)
    yield tag("h1", f"{badge} {escape(title)}")
    if command := store.recorded_command(record.folder):
        yield tag("p", tag("code", escape(command)))


def _reasons(window: Window) -> Iterator[str]:
    valid, faulty_files = window.record.valid, window.faulty_files.items()
    kinds = ("cause", "reason", "warning") if valid is False else ("cause", "reason")
    main_findings = [finding for finding in window.findings if finding.severity in kinds]
    other_findings = [finding for finding in window.findings if finding not in main_findings]
    remark_items = [_finding(window, finding) for finding in other_findings]
    remark_items += [
        tag("li", escape(f"{name} cannot be read: {why}"), class_="unknown")
        for name, why in faulty_files
        if why
    ]
    reasons = [_finding(window, finding) for finding in main_findings[:MAX_REASONS]]
    if reasons:
        colour = "invalid" if valid is False else "unknown"  # no green bar beside a remark
        yield tag("ul", "".join(reasons[:MAX_UNFOLDED_REASONS]), class_=f"why {colour}")
    if reasons[MAX_UNFOLDED_REASONS:]:
        more = tag("ul", "".join(reasons[MAX_UNFOLDED_REASONS:]), class_=f"why {colour}")
        yield tag("details", tag("summary", "More reasons") + more)
    if remark_items:
        yield tag("ul", "".join(remark_items), class_="why")
    if store.drawings(window.record.folder):
        yield tag("p", tag("a", "The drawings below show why.", href="#drawings"))


def _small_run(record: Record) -> Iterator[str]:
    """Draws the small run that fails."""
    folder = record.folder / store.COUNTEREXAMPLE_FOLDER
    small_run = read_run(folder) if folder.exists() else None
    if not small_run or small_run.unreadable_files:  # another version may have written it
        return
    yield tag("h2", f"A small run that {'' if record.valid else 'also '}fails")
    yield tag("p", escape(describe_failure(small_run)), style="white-space: pre-wrap")
    yield _failure_diagram(Window(small_run, []))
    yield tag("p", tag("code", escape(store.recorded_command(folder))), class_="note")


def _failure_diagram(window: Window) -> str:
    """Draws the messages of a failed run, without repeated ones.

    Of many messages, keeps those that have most in common with the contradiction.
    """
    record = window.record
    exchanges, marked_ids = choose_exchanges(record), witness.message_ids(record)
    weights = {
        message.id: math.inf if message.id in marked_ids else weight
        for exchange, weight in zip(exchanges, weigh(record, exchanges), strict=True)
        for message in exchange.both
    }
    ids = sorted(weights)
    if len(ids) > MAX_FAILURE_MESSAGES:
        places = heaviest([weights[id] for id in ids], MAX_FAILURE_MESSAGES)
        ids = [id for place, id in enumerate(ids) if place in places]
    messages = [record.journal[id] for id in ids]
    # The nodes are set up before the first message
    lines = [line for line in window.log_lines(messages) if line.time >= messages[0].sent_at]
    for line in of_network(record):
        lines.append(LogLine(line.time, line.names[0] or CLIENTS_LANE, line.text))
    return diagram(messages, lines, marked_ids, remarks(record, exchanges))


def _finding(window: Window, finding: Finding) -> str:
    """Writes a finding, and draws the messages that it names."""
    messages = [window.named_messages[id] for id in finding.messages if id in window.named_messages]
    drawing = diagram(messages) if messages else ""
    content = escape(shorten(render(finding, window.record), MAX_REASON_CHARS))
    page = f"why/{finding.code}.html"  # written by `make why`
    if (window.record.folder.resolve().parents[1] / page).is_file():
        content += " " + tag("a", "Why does Raft need this rule?", href=f"../../{page}")
    colour = COLOUR_BY_SEVERITY.get(finding.severity, "")
    return tag("li", content + drawing, class_=colour)


def _figures(window: Window) -> Iterator[str]:
    """Yields the workload's figures, named as in the challenges of Fly.io, and a table."""
    figures, results = [], window.record.results
    messages_per_op = get(results, "net", "servers", "msgs-per-op")
    if isinstance(messages_per_op, (int, float)):
        figures.append(("Messages per operation", f"{messages_per_op:.2f}"))
    for part, word in (0.5, "Median latency"), (1, "Maximum latency"):
        latency = get(results, "workload", "stable-latencies", part)
        if isinstance(latency, (int, float)) and not get(results, "workload", "lost"):
            figures.append((f"{word} (stable)", f"{latency:,} ms"))
    if window.operations:
        figures.insert(0, ("Operations", f"{len(window.operations):,}"))
        figures.insert(1, ("Served", f"{served_fraction(window.operations):.1%}"))
    if figures:
        cards = (tag("div", tag("strong", number) + escape(word)) for word, number in figures)
        yield tag("div", "".join(cards), class_="figures")
    if window.operations:
        head, *rows = table(window.operations)
        lines = [_row("th", head), *(_row("td", row) for row in rows)]
        yield tag("div", tag("table", "".join(lines)), class_="scroll")
        note = legend(window.operations)
        if len(window.operations) > 2 * charts.SAMPLE_SIZE:
            note += " Of each type of operations, a sample and the slowest ones are drawn."
        yield tag("p", note, class_="note")


def _row(kind: str, cells: list[str]) -> str:
    return tag("tr", "".join(tag(kind, escape(cell)) for cell in cells))


def _overview(window: Window) -> Iterator[str]:
    if window.end > window.start and (overview := charts.overview(window)).height:
        span = "" if window.is_whole else f" from {seconds(window.start)} to {seconds(window.end)}"
        yield tag("h2", f"What happened{span}")
        yield overview.legend() + overview.svg(window.faults)
        name = "/".join(window.record.folder.resolve().parts[-3:])
        moment = (window.moment or window.start) / SECOND
        times = f"{max(0, moment - 0.2):.1f} --to {moment + 0.3:.1f}"
        example = tag("code", escape(f"{launcher()} report {name} --from {times}"))
        yield tag("p", f"To draw a stretch of time in detail: {example}", class_="note")


def _traffic(window: Window) -> Iterator[str]:
    record = window.record
    can_weigh = len(record.messages) <= MAX_MESSAGES_WEIGHED
    if window.is_whole and witness.indices(record) and can_weigh:
        yield tag("h2", "Messages related to the first anomaly")
        yield _failure_diagram(window)
    elif times := [message.sent_at for message in window.drawn_messages]:
        yield tag("h2", escape(f"Messages from {seconds(times[0])} to {seconds(times[-1])}"))
        yield diagram(window.drawn_messages, window.log_lines(window.drawn_messages))


def _processes(window: Window) -> Iterator[str]:
    if window.operations and window.end > window.start:
        chart = charts.processes(window)
        yield tag("h2", "Operations of each process")
        yield chart.legend() + chart.svg(window.faults)


def _files(folder: Path) -> Iterator[str]:
    if pictures := store.drawings(folder):
        yield tag("h2", "Drawings of the checker", id="drawings")
    for path in pictures[:MAX_INLINE_DRAWINGS]:
        image = tag("a", f'<img src="{quote(str(path))}" alt="">', href=quote(str(path)))
        yield tag("h3", escape(str(path))) + tag("div", image, class_="scroll end")
    yield tag("h2", "Files")
    entries = sorted(path for path in folder.iterdir() if path.name != FILE_NAME)
    yield tag("p", " ".join(_link(folder, path) for path in entries if path.is_file()))
    for entry in entries:
        if entry.is_dir():
            names = [str(path) for path in entry.rglob("*") if path.is_file()]
            paths = [entry, *map(Path, sorted(names, key=natural_key)[:MAX_LINKS_PER_FOLDER])]
            yield tag("p", " ".join(_link(folder, path) for path in paths))


def _link(folder: Path, path: Path) -> str:
    name = str(path.relative_to(folder)) + ("/" if path.is_dir() else "")
    return tag("a", escape(name), href=quote(name))

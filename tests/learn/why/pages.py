"""`make why`: writes one HTML page per rule in rules.py, plus an index, to store/why/.

A page steps through the rule's scenario with and without the rule, side by side. It needs no
JavaScript: each step is a radio button, and CSS shows the cluster's state after the selected one.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from difflib import SequenceMatcher
from html import escape
from itertools import zip_longest
from pathlib import Path
from textwrap import dedent
from types import ModuleType

import raft
from learn.why.narration import CAUSES, SNAPSHOT, Invariant, ScenarioStep, ServerView
from learn.why.rules import GROUPS, RULES, SafetyRule
from learn.why.scenario import Scenario
from support import ROOT
from workbench.report.diagnostics.template import joined
from workbench.report.drawing import tag
from workbench.report.html.page import document

FOLDER = ROOT / "store" / "why"
STYLE = tag("style", (Path(__file__).parent / "why.css").read_text("utf-8"))

TITLE = "Why does Raft have these rules?"
INTRODUCTION = (
    "First, a run in which Raft survives the loss of its leader. A candidate needs votes from a "
    "majority to become leader, and a leader commits a write from its term once a majority has it. "
    "Any two majorities overlap, so at least one of the next leader's voters has the write, and "
    "that server votes only for a candidate that has it too."
)
PROGRAMS_NOTE = (
    "Each page removes one rule from a working implementation, and runs the same scenario on the "
    "original and on the mutant. Some pages use simple_raft.py, a minimal Raft. The others "
    "use raft.py, which adds snapshots, faster reads and more."
)
LEGEND = (
    "Click a step, then use the arrow keys. Each box is a log entry; a solid border means that the "
    "server knows it is committed. Column x is the value of x in the server's state machine. An "
    "underlined cell has just changed."
)
DIFFERENCE_NOTE = "A yellow cell differs between the two runs."
SIMPLE_RAFT_NOTE = "In simple_raft.py, reads go through the log."
RAFT_NOTE = (
    "In raft.py, reads bypass the log, and each leader begins its term with a no-op: an entry that "
    "changes nothing."
)
Y_NOTE = "The writes to y are only there to take up positions in the log."
TWO_LEADERS = (
    "Raft identifies a leader by its term, and an entry by its index and term. Followers therefore "
    "cannot distinguish two leaders of the same term, and both can commit entries and serve reads."
)

Row = Sequence[ScenarioStep | None]  # one step per run; None if a run has no corresponding step
Cell = tuple[str, str]  # CSS class and HTML content


def align(left: Sequence[ScenarioStep], right: Sequence[ScenarioStep]) -> Iterator[Row]:
    """Pairs up the steps of two runs like a diff: steps with the same text share a row."""
    matcher = SequenceMatcher(None, [*map(str, left)], [*map(str, right)], autojunk=False)
    for _, left_start, left_end, right_start, right_end in matcher.get_opcodes():
        yield from zip_longest(left[left_start:left_end], right[right_start:right_end])


def render_player(titles: Sequence[str], rows: Sequence[Row], instead: str = "") -> str:
    """Renders the list of steps of one or two runs, and the cluster's state after each step.

    With two runs, the first step at which they differ is initially selected, and the earlier steps
    are collapsed. If the rule prevented that step in the second run, the text `instead` fills the
    gap.
    """
    is_comparison = len(titles) > 1
    divergence = next((number for number, row in enumerate(rows) if runs_differ(row)), 0)
    selected = divergence if is_comparison else len(rows) - 1

    labels = []
    for number, row in enumerate(rows):
        if number < divergence:
            text = render_step(row[0])
        elif number == divergence and not row[-1]:
            text = render_step(row[0]) + tag("span", escape(instead), class_="good")
        else:
            text = "".join(map(render_step, row))
        labels.append(render_label(number, row, text, is_selected=number == selected))

    body = render_stage(titles, rows)
    if divergence:
        summary = tag("summary", f"{divergence} earlier steps, identical in both runs")
        body += tag("details", summary + "".join(labels[:divergence]))
    if is_comparison:
        body += tag("h3", "".join(tag("span", title) for title in titles))
    body += "".join(labels[divergence:])

    # Selecting a step's radio button, such as #s3, shows its tables on the stage, #t3.
    selectors = [f"main:has(#s{number}:checked) #t{number}" for number in range(len(rows))]
    style = tag("style", f"{', '.join(selectors)} {{ display: flex; }}")
    return style + tag("main", body)


def render_label(number: int, row: Row, text: str, is_selected: bool) -> str:
    """Renders an item of the list of steps: the radio button #s<number>, followed by `text`."""
    checked = "checked" if is_selected else ""
    button = f'<input type="radio" name="step" id="s{number}" {checked}>'
    is_cause = any(step and step.kind in CAUSES for step in row)
    return tag("label", button + text, class_="cause" if is_cause else "effect")


def render_stage(titles: Sequence[str], rows: Sequence[Row]) -> str:
    """Renders the state of each run's cluster after each row, as the element #t<number>."""
    steps = [step for row in rows for step in row if step]
    log_length = max(len(view.log) for view in server_views(steps))

    stage = ""
    previous = [step for step in rows[0] if step]
    for number, row in enumerate(rows):
        # A run that has no step in this row keeps its previous state.
        current = [step or last for step, last in zip(row, previous, strict=True)]
        figures = render_clusters(titles, current, previous, log_length)
        stage += tag("div", "".join(figures), id=f"t{number}")
        previous = current
    return tag("div", stage, class_="stage")


def server_views(steps: Iterable[ScenarioStep]) -> list[ServerView]:
    """Returns the state of every running server after each of the steps."""
    return [view for step in steps for view in step.servers.values() if view]


def runs_differ(row: Row) -> bool:
    """Whether the two runs differ in this row, in the step's text or in the cluster's state."""

    def appearance(step: ScenarioStep | None) -> object:
        if not step:
            return None
        table = [list(cells(view)) for view in step.servers.values()]
        return str(step), table

    return appearance(row[0]) != appearance(row[-1])


def render_step(step: ScenarioStep | None) -> str:
    """Renders the description of a step, plus the invariant it violates, if any."""
    if not step:
        return tag("span")
    text = escape(str(step))
    if step.violation:
        return tag("span", text + tag("small", escape(step.violation.value)), class_="bad")
    return tag("span", text, class_="good")


def render_clusters(
    titles: Sequence[str],
    current: Sequence[ScenarioStep],
    previous: Sequence[ScenarioStep],
    log_length: int,
) -> Iterator[str]:
    """Renders a table of the servers' state for each run."""
    headers = ["", "", "term", "vote", "x"]
    headers += (f"index {index}" for index in range(1, log_length + 1))
    for title, step, last in zip(titles, current, previous, strict=True):
        table = tag("tr", "".join(tag("th", header) for header in headers))
        for node_id, view in step.servers.items():
            in_all_runs = [run_step.servers[node_id] for run_step in current]
            row = render_server(view, last.servers[node_id], in_all_runs)
            table += tag("tr", tag("th", node_id) + row)

        caption = tag("figcaption", title)
        delayed = f"Delayed: {joined(step.delayed)}" if step.delayed else ""
        yield tag("figure", caption + tag("table", table) + tag("p", delayed, class_="delayed"))


def render_server(
    view: ServerView | None, previous: ServerView | None, in_all_runs: Sequence[ServerView | None]
) -> str:
    """Renders the cells of a server's row.

    A cell is highlighted if it changed in this step, or if it differs between the runs.
    """
    columns = zip_longest(
        cells(view), cells(previous), *map(cells, in_all_runs), fillvalue=("", "")
    )
    row = ""
    for cell, previous_cell, *counterparts in columns:
        classes, content = cell
        if cell != previous_cell:
            classes += " new"
        if any(cell != other for other in counterparts):
            classes += " differs"
        row += tag("td", content, class_=classes)
    return row


def cells(view: ServerView | None) -> Iterator[Cell]:
    """Yields the cells of a server's row: its state, then its log."""
    if not view:
        yield "crashed", "crashed"
        return
    partition = f"cut off from {', '.join(view.unreachable)}" if view.unreachable else ""
    yield view.role, view.role + tag("small", partition)
    for value in (view.term, view.vote, view.x):
        yield "value", str(value or "")
    for index, entry in enumerate(view.log, 1):
        if entry == SNAPSHOT:
            content = tag("small", entry.label)
        else:
            content = tag("small", f"term {entry.term}") + entry.label
        classes = "entry committed" if index <= view.commit_index else "entry"
        yield classes, content


def render_sources(rule: SafetyRule) -> str:
    """Renders the rule, its source, and the code that implements it before and after mutation."""
    mutant = rule.mutants[rule.program]
    location, lines = locate(rule.program, mutant.old)
    for program, edit in rule.mutants.items():
        if program is not rule.program:
            other_location, _ = locate(program, edit.old)
            location += f"; see also {other_location}"

    mutated_lines = lines.replace(mutant.old, mutant.new)
    code = ""
    for name, text in ("ins", lines), ("del", mutated_lines):
        uncommented = dedent(re.sub("  #.*", "", text))
        code += tag(name, escape(uncommented.strip()) or "(line removed)")

    statement = tag("p", escape(rule.statement) + tag("cite", f"See {escape(rule.source)}"))
    return tag("div", statement + tag("pre", code + tag("cite", location)), class_="sources")


def locate(program: ModuleType, text: str) -> tuple[str, str]:
    """Finds text in a program. Returns its location ("raft.py, line 7") and its whole lines."""
    path = Path(str(program.__file__))
    before, _, after = path.read_text("utf-8").partition(text)
    line_number = before.count("\n") + 1
    line_start = before.rpartition("\n")[-1]
    line_end = after.partition("\n")[0]
    return f"{path.name}, line {line_number}", line_start + text + line_end


def link(rule: SafetyRule) -> str:
    return tag("a", escape(rule.title), href=f"{rule.slug}.html")


def render_navigation(rule: SafetyRule) -> str:
    position = RULES.index(rule)
    links = [tag("a", "All rules", href="index.html")]
    if position > 0:
        links.append(f"Previous: {link(RULES[position - 1])}")
    if position + 1 < len(RULES):
        links.append(f"Next: {link(RULES[position + 1])}")
    return tag("nav", " ".join(links))


def paragraph(heading: str, *sentences: str) -> str:
    return tag("p", f"{tag('strong', heading)} {escape(' '.join(sentences))}")


def describe_outcome(scenario: Scenario) -> str:
    """Explains why the last read of a correct run returned what it did."""
    assert scenario.last_read
    if value := scenario.last_read.value:
        return f"The client reads x={value}, the last value written."
    return "The read reports that x does not exist, which is correct: no write was acknowledged."


def render_rule(rule: SafetyRule) -> str:
    """Runs a rule's scenario on the mutant and on the original, and returns the page."""
    with tempfile.TemporaryDirectory() as folder:
        mutant = rule.run(Path(folder, "mutant"), rule.program, mutate=True)
        original = rule.run(Path(folder, "original"), rule.program)

    notes = [LEGEND, DIFFERENCE_NOTE, RAFT_NOTE if rule.program is raft else SIMPLE_RAFT_NOTE]
    if any(entry.key == "y" for view in server_views(mutant.steps) for entry in view.log):
        notes.append(Y_NOTE)
    two_leaders = TWO_LEADERS if rule.violates is Invariant.ELECTION_SAFETY else ""
    rows = list(align(mutant.steps, original.steps))

    parts = [
        STYLE,
        render_navigation(rule),
        tag("h1", escape(rule.title)),
        paragraph("Without this rule:", rule.consequence),
        render_sources(rule),
        paragraph("Scenario:", rule.story, two_leaders),
        tag("p", " ".join(notes), class_="note"),
        render_player(["Without the rule", "With the rule"], rows, rule.instead),
        paragraph("With this rule:", rule.instead, rule.rationale, describe_outcome(original)),
    ]
    return document(rule.title, "\n".join(parts))


def render_index() -> str:
    """Returns the index page: a correct run, followed by the list of rules."""
    scenario = Scenario(elected=False)
    scenario.play("elect n1, write n1, cut n1, elect n2, read n2")
    parts = [
        STYLE,
        tag("h1", TITLE),
        tag("p", INTRODUCTION),
        tag("p", f"{LEGEND} In this implementation, reads go through the log.", class_="note"),
        render_player(["A correct run"], [[step] for step in scenario.steps]),
        tag("h2", "What goes wrong without each rule"),
        tag("p", PROGRAMS_NOTE, class_="note"),
    ]
    for title, rules in GROUPS.items():
        parts.append(tag("h4", title))
        parts += (tag("p", f"{link(rule)}<br>{escape(rule.consequence)}") for rule in rules)
    return document(TITLE, "\n".join(parts))


def main() -> None:
    """Writes all pages, and prints the path of the index."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    for rule in RULES:
        (FOLDER / f"{rule.slug}.html").write_text(render_rule(rule), "utf-8")
    (FOLDER / "index.html").write_text(render_index(), "utf-8")
    print(FOLDER / "index.html")


if __name__ == "__main__":
    main()

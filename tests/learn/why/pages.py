"""`make why`: writes one HTML page per rule in rules.py, plus an index, to store/why/.

A page steps through the rule's scenario with and without the rule, side by side. It needs no
JavaScript: each step is a radio button, and CSS shows the cluster's state after the selected one.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Sequence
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
    views = [view for row in rows for step in row if step for view in step.servers.values()]
    log_length = max(len(view.log) for view in views if view)
    divergence = next((n for n, row in enumerate(rows) if runs_differ(row)), 0)
    selected = divergence if len(titles) > 1 else len(rows) - 1
    current = [step for step in rows[0] if step]
    stage, labels, selectors = "", [], []
    for number, row in enumerate(rows):
        previous, current = current, [step or last for step, last in zip(row, current, strict=True)]
        figures = render_clusters(titles, current, previous, log_length)
        stage += tag("div", "".join(figures), id=f"t{number}")
        selectors.append(f"main:has(#s{number}:checked) #t{number}")
        text = "".join(map(render_step, row[:1] if number < divergence else row))
        if number == divergence and not row[-1]:
            text = render_step(row[0]) + tag("span", escape(instead), class_="good")
        checked = "checked" if number == selected else ""
        button = f'<input type="radio" name="step" id="s{number}" {checked}>'
        is_cause = any(step and step.kind in CAUSES for step in row)
        labels.append(tag("label", button + text, class_="cause" if is_cause else "effect"))
    body = tag("div", stage, class_="stage")
    if divergence:
        summary = tag("summary", f"{divergence} earlier steps, identical in both runs")
        body += tag("details", summary + "".join(labels[:divergence]))
    if len(titles) > 1:
        body += tag("h3", "".join(tag("span", title) for title in titles))
    style = tag("style", f"{', '.join(selectors)} {{ display: flex; }}")
    return style + tag("main", body + "".join(labels[divergence:]))


def runs_differ(row: Row) -> bool:
    """Whether the two runs differ in this row, in the step's text or in the cluster's state."""
    visible = [
        (str(step), [[*cells(view)] for view in step.servers.values()]) if step else None
        for step in row
    ]
    return visible[0] != visible[-1]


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
    """Renders a table of the servers' state for each run.

    A cell is highlighted if it changed in this step, or if it differs between the runs.
    """
    headers = ["", "", "term", "vote", "x"]
    headers += (f"index {index}" for index in range(1, log_length + 1))
    for title, step, last in zip(titles, current, previous, strict=True):
        table = tag("tr", "".join(tag("th", header) for header in headers))
        for node_id in step.servers:
            row = tag("th", node_id)
            views = (source.servers[node_id] for source in (step, last, *current))
            for cell, old, *all_runs in zip_longest(*map(cells, views), fillvalue=("", "")):
                differs = any(cell != other for other in all_runs)
                marks = " new" * (cell != old) + " differs" * differs
                row += tag("td", cell[1], class_=cell[0] + marks)
            table += tag("tr", row)
        caption = tag("figcaption", title)
        delayed = f"Delayed: {joined(step.delayed)}" if step.delayed else ""
        yield tag("figure", caption + tag("table", table) + tag("p", delayed, class_="delayed"))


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
        yield "entry committed" if index <= view.commit_index else "entry", content


def render_sources(rule: SafetyRule) -> str:
    """Renders the rule, its source, and the code that implements it before and after mutation."""
    (location, lines), *others = (locate(each, edit.old) for each, edit in rule.mutants.items())
    mutant = rule.mutants[rule.program]
    code = ""
    for name, text in ("ins", lines), ("del", lines.replace(mutant.old, mutant.new)):
        uncommented = dedent(re.sub("  #.*", "", text))
        code += tag(name, escape(uncommented.strip()) or "(line removed)")
    location += "".join(f"; see also {other}" for other, _ in others)
    statement = tag("p", escape(rule.statement) + tag("cite", f"See {escape(rule.source)}"))
    return tag("div", statement + tag("pre", code + tag("cite", location)), class_="sources")


def locate(program: ModuleType, text: str) -> tuple[str, str]:
    """Finds text in a program. Returns its location ("raft.py, line 7") and its whole lines."""
    path = Path(str(program.__file__))
    before, _, after = path.read_text("utf-8").partition(text)
    lines = before.split("\n")
    return f"{path.name}, line {len(lines)}", lines[-1] + text + after.partition("\n")[0]


def link(rule: SafetyRule) -> str:
    return tag("a", escape(rule.title), href=f"{rule.slug}.html")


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
    position = RULES.index(rule)
    links = [tag("a", "All rules", href="index.html")]
    links += [f"Previous: {link(earlier)}" for earlier in RULES[:position][-1:]]
    links += [f"Next: {link(later)}" for later in RULES[position + 1 :][:1]]
    notes = [LEGEND, DIFFERENCE_NOTE, RAFT_NOTE if rule.program is raft else SIMPLE_RAFT_NOTE]
    views = (view for step in mutant.steps for view in step.servers.values() if view)
    if any(entry.key == "y" for view in views for entry in view.log):
        notes.append(Y_NOTE)
    two_leaders = TWO_LEADERS if rule.violates is Invariant.ELECTION_SAFETY else ""
    rows = [*align(mutant.steps, original.steps)]
    parts = [
        STYLE,
        tag("nav", " ".join(links)),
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

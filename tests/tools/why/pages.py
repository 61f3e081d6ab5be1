"""`make why`: writes a page for each rule of rules.py, with a run that fails without it.

A page tells the run without the rule and with it, side by side and step by step. It has no script:
each step is a radio button, and a style sheet shows the servers after the chosen step.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from html import escape
from itertools import zip_longest
from pathlib import Path
from types import ModuleType

import raft
from tools.why.narration import SNAPSHOT, View
from tools.why.rules import GROUPS, RULES, Rule
from tools.why.scenario import ONE_LEADER, Scene, Step
from workbench.report.drawing import tag
from workbench.report.html import document

FOLDER = Path(__file__).resolve().parents[3] / "store" / "why"
STYLE = tag("style", (Path(__file__).parent / "why.css").read_text("utf-8"))
TITLE = "Why does Raft have these rules?"
IDEA = (
    "Here all goes well. A server needs the votes of a majority to lead, and the writes of its "
    "term are committed when a majority has them. Any two majorities share a server. So one of "
    "those that vote for the next leader has the write, and it votes only for a server that has "
    "it, too."
)
RULE = "What goes wrong without each rule"
HOW = (
    "Click a step, then use the arrow keys. Below the indexes of the log, each box is an entry: "
    "its term, and what it does. A box with a solid frame is committed, as far as the server "
    "knows. The column x has the value of x after the entries that the server has applied. A read "
    "is an entry, too."
)
PROGRAMS = (
    "Each page shows a rule in a program: in tutorial.py, a plain Raft, or else in raft.py, which "
    "also survives restarts and saves work. (...) stands for what is left out of a quotation."
)
LEGEND = (
    "Each box is an entry of the log. With a solid frame, the server knows that it is committed. "
    "The column x has the value of x after the entries that the server has applied. A yellow cell "
    "differs from the other run, and an underlined one has just changed. Servers pass the requests "
    "of clients on to the leader, which answers them."
)
Y = "A write to y only takes a place in the log."
READ = "A read is an entry, too."
NO_OP = (
    "A no-op is an entry that changes nothing: each leader begins its term with one. Here a read "
    "is no entry."
)
CLOCK = (
    "This page runs raft.py with --lease-reads. "
    "A leader answers reads alone until its lease ends. A promise is to vote for nobody. An "
    "election timeout is 0.3 s here."
)
TWO_LEADERS = (
    "Servers know a leader by its term, and an entry by its index and term. So if two servers lead "
    "a term, the others cannot tell them apart, and both can commit entries and answer reads."
)
Row = Sequence[Step | None]  # what happens in each run at the same time; None: nothing
Cell = tuple[str, str]  # class and content


def side_by_side(missing: Sequence[Step], kept: Sequence[Step]) -> Iterator[Row]:
    """Lays two runs side by side. Where they tell the same, perhaps later, they share a row."""
    left, right = ([*map(str, run)] for run in (missing, kept))
    for _, a, b, c, d in SequenceMatcher(None, left, right, autojunk=False).get_opcodes():
        yield from zip_longest(missing[a:b], kept[c:d])


def player(titles: Sequence[str], rows: Sequence[Row], helps: str = "") -> str:
    """Lists the steps of one or two runs. Above them are the servers after the chosen step.

    It opens where the runs part. The steps before that are folded. If the last run has no step
    there, since the rule prevents one, the first sentence of `helps` stands in its place.
    """
    views = [view for row in rows for step in row if step for view in step.servers.values()]
    length = max(len(view.log) for view in views if view)
    parting = next((n for n, row in enumerate(rows) if differ(row)), 0)
    shown = parting if len(titles) > 1 else len(rows) - 1
    now = [step for step in rows[0] if step]
    stage, steps, choices = "", ["", ""], []
    for number, row in enumerate(rows):
        before, now = now, [step or last for step, last in zip(row, now, strict=True)]
        stage += tag("div", "".join(clusters(titles, now, before, length)), id=f"t{number}")
        choices.append(f"main:has(#s{number}:checked) #t{number}")
        sentences = "".join(map(sentence, row[: 1 if number < parting else None]))
        if number == parting and not row[-1]:
            remedy = escape(helps.partition(". ")[0])
            sentences = sentence(row[0]) + tag("span", remedy, class_="good")
        checked = "checked" if number == shown else ""
        button = f'<input type="radio" name="step" id="s{number}" {checked}>'
        kind = "cause" if any(step and step.is_cause for step in row) else "effect"
        steps[number >= parting] += tag("label", button + sentences, class_=kind)
    if parting:
        summary = tag("summary", f"The {parting} steps until then, in both runs")
        steps[0] = tag("details", summary + steps[0])
    if len(titles) > 1:
        steps[0] += tag("h3", "".join(tag("span", title) for title in titles))
    chosen = tag("style", f"{', '.join(choices)} {{ display: flex; }}")
    return chosen + tag("main", tag("div", stage, class_="stage") + "".join(steps))


def differ(row: Row) -> bool:
    """Whether the runs differ in this row."""
    seen = [
        step and (str(step), step.time, [[*cells(view)] for view in step.servers.values()])
        for step in row
    ]
    return seen[0] != seen[-1]


def sentence(step: Step | None) -> str:
    """Shows what happened, perhaps when, and the property that it breaks."""
    if not step:
        return tag("span")
    text = str(step) if step.time is None else f"{step.time:.2f} s: {step}"
    property = tag("small", escape(step.breaks))
    return tag("span", escape(text) + property, class_="bad" if step.breaks else "good")


def clusters(
    titles: Sequence[str], now: Sequence[Step], before: Sequence[Step], length: int
) -> Iterator[str]:
    """Shows the servers of each run after a step. Marks what has changed, and what differs."""
    heads = ["", "", "term", "vote", "x", *(f"index {index}" for index in range(1, length + 1))]
    if now[0].time is not None:
        heads[5:5] = "lease<br>until", "promise<br>until"
    for title, step, last in zip(titles, now, before, strict=True):
        table = tag("tr", "".join(tag("th", head) for head in heads))
        for node_id in step.servers:
            row = tag("th", node_id)
            views = (source.servers[node_id] for source in (step, last, *now))
            for cell, old, *others in zip_longest(*map(cells, views), fillvalue=("", "")):
                is_other = any(cell != other for other in others)
                mark = " new" * (cell != old) + " differs" * is_other
                row += tag("td", cell[1], class_=cell[0] + mark)
            table += tag("tr", row)
        time = "" if step.time is None else f", at {step.time:.2f} s"
        late = tag("p", f"On the way: {step.late}" if step.late else "", class_="late")
        yield tag("figure", tag("figcaption", title + time) + tag("table", table) + late)


def cells(view: View | None) -> Iterator[Cell]:
    """Shows a server: its state, then its log."""
    if not view:
        yield "crashed", "crashed"
        return
    link = f"no link to {', '.join(view.unheard)}" if view.unheard else ""
    yield view.role, view.role + tag("small", link)
    for value in (view.term, view.vote, view.x):
        yield "value", str(value or "")
    for time in view.times:
        yield "value", f"{time:.2f} s" if time > 0 else ""
    for index, entry in enumerate(view.log, 1):
        term, does = entry
        text = tag("small", f"term {term}") + does if entry != SNAPSHOT else tag("small", does)
        yield "entry committed" if index <= view.committed else "entry", text


def sources(rule: Rule) -> str:
    """Shows the paper's sentence beside the line of the program, with and without the rule."""
    (where, line), *others = (lines(program, old) for program, (old, _) in rule.changes.items())
    old, new = rule.changes[rule.program]
    texts = (text.partition("  #")[0].strip() for text in (line, line.replace(old, new)))
    code = "".join(map(tag, ("ins", "del"), (escape(text) or "(nothing)" for text in texts)))
    where += "".join(f"; the same rule is in {other}" for other, _ in others)
    quote = tag("blockquote", escape(rule.quote) + tag("cite", rule.where))
    return tag("div", quote + tag("pre", code + tag("cite", where)), class_="sources")


def lines(program: ModuleType, text: str) -> tuple[str, str]:
    """The lines of a program that have this text, and where they are."""
    path = Path(str(program.__file__))
    source = path.read_text()
    place = source.index(text)
    start, end = source.rindex("\n", 0, place) + 1, source.index("\n", place + len(text))
    return f"{path.name}, line {1 + source[:start].count(chr(10))}", source[start:end]


def link(rule: Rule) -> str:
    return tag("a", rule.title, href=rule.file)


def page(rule: Rule) -> str:
    """Returns the page of a rule."""
    place = RULES.index(rule)
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        missing, kept = (
            rule.run(Path(folder), rule.program, has_rule)
            for folder, has_rule in ((first, False), (second, True))
        )
    rows = [*side_by_side(missing.steps, kept.steps)]
    links = [tag("a", "All rules", href="index.html")]
    links += [f"Before: {link(earlier)}" for earlier in RULES[:place][-1:]]
    links += [f"Next: {link(later)}" for later in RULES[place + 1 :][:1]]
    notes = [LEGEND, NO_OP if rule.program is raft else READ]
    notes += [CLOCK] if rule.options.get("has_clock") else []
    notes += [Y] if "write_y" in rule.directions() else []
    happens = f"{rule.before} {TWO_LEADERS * (rule.breaks == ONE_LEADER)}"
    return document(rule.title, "\n".join([
        STYLE, tag("nav", " ".join(links)), tag("h1", rule.title),
        tag("p", tag("strong", f"Without this rule: {escape(rule.why)}")),
        sources(rule), tag("p", f"{tag('strong', 'What happens:')} {escape(happens)}"),
        tag("p", " ".join(notes), class_="note"),
        player(["Without the rule", "With the rule"], rows, rule.helps),
        tag("p", tag("strong", f"With this rule: {escape(rule.helps)} {escape(kept.verdict())}")),
    ]))  # fmt: skip


def index() -> str:
    """Returns the first page: a run in which all goes well, and the list of the rules."""
    scene = Scene(elected=False)
    scene.play("elect n1, write n1, cut n1, elect n2, read n2")
    rules = ""
    for place, rule in enumerate(RULES):
        rules += tag("h4", GROUPS[place]) if place in GROUPS else ""
        rules += tag("p", f"{link(rule)}<br>{escape(rule.why)}")
    return document(TITLE, "\n".join([
        STYLE, tag("h1", TITLE), tag("p", IDEA), tag("p", HOW, class_="note"),
        player(["All goes well"], [[step] for step in scene.steps]),
        tag("h2", RULE), tag("p", PROGRAMS, class_="note"), rules,
    ]))  # fmt: skip


def main() -> None:
    """Writes the pages and their index."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    for rule in RULES:
        (FOLDER / rule.file).write_text(page(rule), "utf-8")
    (FOLDER / "index.html").write_text(index(), "utf-8")
    print(FOLDER / "index.html")


if __name__ == "__main__":
    main()

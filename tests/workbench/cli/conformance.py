"""`./maelstrom conformance`: tests a Raft rule by rule, and prints the first failure."""

from __future__ import annotations

import argparse
import secrets
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from textwrap import fill
from time import monotonic

from workbench.cli import flags
from workbench.conformance.adapter import FIELDS, OPTIONAL_FIELDS, Adapter, AdapterError
from workbench.conformance.peers import NODE
from workbench.conformance.rules import CHAPTERS, RULES, Rule
from workbench.conformance.runner import Outcome, Outcomes, run_tests
from workbench.model.options import Options, launcher, shown_path
from workbench.report.console import GREEN, RED, YELLOW, Console
from workbench.store import run_files

DESCRIPTION = """\
Tests your Raft against the rules of the Raft paper, one rule at a time. Each test
starts one node, and plays its peers and clients with the messages of Maelstrom's
tutorial. If your messages differ, describe them with --adapter. The real Maelstrom
has no such command. See tests/learn/README.md.

    ./maelstrom conformance --bin my_raft.py --chapter 3

The exit status is 0 if all tests passed, 1 if one failed, 2 if none failed but one
could not decide, and 255 if the program could not be tested. Arguments after -- are
passed to the node.
"""
DEFAULT_CHAPTER = 4  # the tutorial's last
WIDTH = 100  # characters
TITLES = {
    "failed": "First failure",
    "storm": "Message storm during the test",
    "undecided": "This test could not reach its rule",
}
TUTORIAL_FAILS = "The tutorial's own code fails this test too."
ADAPTERS = """\
The tests need a Raft without Pre-Vote, and these messages ([fields in brackets] may be absent):
{messages}
If yours differ, describe how in a Python file, and pass it with --adapter FILE. Each part of it is
optional. The functions see your own names. See "Adapters" in tests/learn/README.md.
  NAMES = {{"request_vote": "Vote", "term": "Term"}} # for any message or field: its name, and yours
  HARMLESS = ["sent_at"]                           # fields that your node sends, but does not need
  def from_node(body): return body                 # changes what your node sends to a peer
  def to_node(body, request, sender): return body  # changes a peer's request, or its reply"""
NO_PROOF = """\
That is no proof: one node cannot show a race or a missing fsync, and "never" lasts only seconds.
Test a whole cluster next."""


def main(argv: list[str]) -> int:
    """Runs the tests, prints their results, and returns the exit status."""
    options, adapter, rules, only = _parse(argv)
    console = Console()
    last_report = monotonic()
    count = "1 test" if len(rules) == 1 else f"{len(rules)} tests"
    what = f"{count} ({only} and those that it relies on)" if only else count
    console.print(f"Running {what} on {options.bin}, --seed {options.seed}")
    console.flush()

    def on_progress(done: int) -> None:
        nonlocal last_report
        if monotonic() > last_report + console.progress_interval:
            last_report = monotonic()
            console.progress(f"{done} of {count} finished")

    outcomes = run_tests(rules, options, adapter, on_progress)
    console.progress("")
    status = _report(console, rules, outcomes, options, adapter)
    console.close()
    return status


def _parse(argv: list[str]) -> tuple[Options, Adapter, list[Rule], str | None]:
    """Returns the options, the adapter, the tests to run, and the name given with --test."""
    parser = _make_parser()
    split = flags.end_of_flags(argv)
    args = parser.parse_args(argv[:split])

    if args.test:
        rules = _with_prerequisites(args.test, parser)
    else:
        rules = [rule for rule in RULES if rule.chapter <= args.chapter]

    options = Options(
        bin=flags.executable(args.bin, parser),
        args=tuple(argv[split + 1 :]),
        node_count=1,
        concurrency=1,
        seed=args.seed,
        simulate=args.simulate,
        data_dirs=True,
    )
    try:
        adapter = Adapter(args.adapter)
    except AdapterError as error:
        parser.exit(flags.CRASH_STATUS, f"{error}\n")
    return options, adapter, rules, args.test


def _make_parser() -> flags.Parser:
    parser = flags.Parser(
        prog="maelstrom conformance",
        usage="maelstrom conformance --bin FILE [OPTIONS] [-- NODE_ARGS]",
        description=DESCRIPTION,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    chapters = ", ".join(f"{number} {title}" for number, title in CHAPTERS.items())
    add("--bin", required=True, metavar="FILE", help="the executable to test")
    add(
        "--chapter",
        type=int,
        choices=CHAPTERS,
        default=DEFAULT_CHAPTER,
        help=f"test this chapter and the earlier ones: {chapters} (default: %(default)s)",
    )
    add("--test", metavar="NAME", help="run only this test, after the few that it relies on")
    add(
        "--adapter",
        type=Path,
        metavar="FILE",
        help="a few lines of Python that say how the node's messages differ from the tutorial's",
    )
    add("--simulate", action="store_true", help="run a node built on node.py in virtual time")
    add(
        "--seed",
        type=partial(flags.number, int),
        default=secrets.randbits(32),
        metavar="N",
        help="with --simulate, the same seed gives the same run (default: chosen at random)",
    )
    return parser


def _with_prerequisites(name: str, parser: flags.Parser) -> list[Rule]:
    """Returns the test with this name, after its prerequisites. Exits if there is no such test."""
    by_name = {rule.name: rule for rule in RULES}
    chosen = by_name.get(name.replace("_", "-"))
    if chosen is None:
        similar = ", ".join(get_close_matches(name, by_name, cutoff=0))
        parser.error(f"there is no test named {name!r}; did you mean {similar}?")

    earlier = RULES[: RULES.index(chosen)]
    prerequisites = [rule for rule in earlier if rule.is_prerequisite]
    return [*prerequisites, chosen]


def _report(
    console: Console, rules: Sequence[Rule], outcomes: Outcomes, options: Options, adapter: Adapter
) -> int:
    """Prints the counts and the first failure, and returns the exit status."""
    problems = [rule for rule, outcome in outcomes.items() if outcome.result != "passed"]
    # A test may be undecided only because of the bug that fails another.
    problems.sort(key=lambda rule: outcomes[rule].result == "undecided")
    if problems and outcomes[problems[0]].result == "unsupported":
        console.print("\nThis program cannot be tested.\n", RED)
        console.print(_join_paragraphs(_refusal(outcomes[problems[0]], adapter)))
        return flags.CRASH_STATUS

    console.print("\n".join(["", *_counts(rules, outcomes), ""]))
    if not problems:
        console.print("All tests passed.", GREEN)
        console.print(NO_PROOF)
        return 0

    first, *others = problems
    _report_others(console, others, outcomes, adapter)

    outcome = outcomes[first]
    is_failure = outcome.result != "undecided"
    console.print(f"{TITLES[outcome.result]}: {first.name}\n", RED if is_failure else YELLOW)
    console.print(_join_paragraphs(_details(first, outcome, options, adapter)))
    return 1 if is_failure else 2


def _report_others(
    console: Console, others: Sequence[Rule], outcomes: Outcomes, adapter: Adapter
) -> None:
    """Prints the problems after the first: why some tests could not run, and a list of the rest."""
    refused = [rule for rule in others if outcomes[rule].result == "unsupported"]
    if refused:
        console.print("Some tests could not be run.\n", YELLOW)
        console.print(_join_paragraphs(_refusal(outcomes[refused[0]], adapter)) + "\n")

    rest = [rule for rule in others if rule not in refused]
    if rest:
        console.print(
            "One bug can fail several tests, so fix the first failure, below. The others:"
        )
        console.print("".join(f"  {_summary(rule, outcomes[rule])}\n" for rule in rest))


def _join_paragraphs(paragraphs: Iterable[str]) -> str:
    return "\n\n".join(paragraph for paragraph in paragraphs if paragraph)


def _refusal(outcome: Outcome, adapter: Adapter) -> Iterator[str]:
    """Yields the paragraphs that say why a program cannot be tested, and what to do."""
    yield outcome.transcript
    lines = outcome.text.splitlines()  # an indented one is a quotation
    yield "\n".join(line if line.startswith(" ") else _fill(line) for line in lines)
    if outcome.files:
        yield _save(outcome)
    if not adapter.path and (outcome.transcript or outcome.received):
        messages = (
            f"  {name}: {', '.join(FIELDS[name])}, [{', '.join(OPTIONAL_FIELDS[name])}]"
            for name in FIELDS
        )
        yield ADAPTERS.format(messages="\n".join(messages))


def _fill(text: str) -> str:
    return fill(text, WIDTH, break_long_words=False, break_on_hyphens=False)


def _counts(rules: Sequence[Rule], outcomes: Outcomes) -> Iterator[str]:
    for chapter in sorted({rule.chapter for rule in rules}):
        results = Counter(
            outcomes[rule].result if rule in outcomes else "not run"
            for rule in rules
            if rule.chapter == chapter
        )
        line = f"Chapter {chapter}: {results['passed']} of {results.total()} passed"
        for result in "undecided", "not run":
            if results[result]:
                line += f", {results[result]} {result}"
        yield line


def _summary(rule: Rule, outcome: Outcome) -> str:
    if outcome.result != "failed":
        return f"{rule.name} ({outcome.result})"
    return f"{rule.name}. {TUTORIAL_FAILS}" if rule.tutorial_fails else rule.name


def _details(rule: Rule, outcome: Outcome, options: Options, adapter: Adapter) -> Iterator[str]:
    """Yields the paragraphs that describe a test that did not pass."""
    statement, *hints = rule.paragraphs
    if outcome.result != "storm":
        source = f" (section {rule.section})" if rule.section else ""
        yield fill(f"{statement[:-1]}{source}.", WIDTH)
    yield outcome.transcript
    yield outcome.text
    if outcome.result == "failed":
        if rule.tutorial_fails:
            hints.append(TUTORIAL_FAILS)
        yield fill(" ".join(hints), WIDTH)
    if outcome.files:
        yield _save(outcome)
    yield f"To run this test again:\n{_command_for(rule, options, adapter)}"


def _command_for(rule: Rule, options: Options, adapter: Adapter) -> str:
    command = [launcher(), "conformance", "--bin", shown_path(options.bin), "--test", rule.name]
    if adapter.path:
        command += ["--adapter", str(adapter.path)]
    if options.simulate:
        command += ["--simulate", "--seed", str(options.seed)]
    if options.args:
        command += ["--", *options.args]
    return shlex.join(command)


def _save(outcome: Outcome) -> str:
    """Saves the files of an attempt in store/. Returns where they are, or why they are not."""
    try:
        folder = run_files.create_folder("conformance")
        for name, data in outcome.files.items():
            (folder / name).write_bytes(data)
    except OSError as error:
        return f"{NODE}'s log and the messages could not be saved in store/: {error.strerror}"
    return f"{NODE}'s log and all messages are in {folder.relative_to(Path.cwd())}."

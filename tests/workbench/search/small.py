"""A small run that fails: how a test failed, one try of a tiny test, and the lines that tell it."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from ..clock import SECOND, Stop
from ..explain import contradiction, guarded, listing, page, raft
from ..explain.failures import in_logs
from ..explain.listing import MOST
from ..explain.listing.lines import Line
from ..files import store
from ..files.history import clients
from ..files.journal import Journal, Message
from ..judge.verdict import Verdict, get
from ..run import options
from ..run.arguments import program
from ..run.nodes.advice import ABSENT
from ..run.options import Options
from ..run.record import Record
from ..run.results import judge_run
from ..run.schedule import Step
from ..run.test import Run
from .tiny import SHORTEST, rounded

MANY = 10_000  # messages of a small test; one that has more is stopped
MOST_TOLD = 100_000  # messages of a run that is told itself
MISSING = {"errors", "lost", "lost-write", "unseen"}  # anomalies that later reads could undo
INVALID = "invalid history"  # a kind of failure
TRIES = 3  # repetitions of a small test: real nodes may do something else each time
LATE = 0.5  # seconds that a run may wait for the cores
LONG = 1_000  # characters of a command that is not printed
NUMBER, EXCERPT = re.compile(r"\d+"), re.compile(r"[\"'{\[\n]")
ERROR = re.compile(r"\w+(?:Error|Exception)\b|panic: [\w ]+")  # in what a node wrote at its end
# The faults of a run may let so few transactions through that none depends on another one.
NOTHING_TO_JUDGE = ["empty-transaction-graph"]


class Failure(NamedTuple):
    """How a test failed."""

    kind: str
    anomalies: Collection[str] = ()

    def is_like(self, other: Failure) -> bool:
        """Whether both are of one kind, and share an anomaly if they have any."""
        is_shared = not {*self.anomalies}.isdisjoint(other.anomalies)
        return self.kind == other.kind and (is_shared or not other.anomalies)


def failure(run: Record) -> Failure | None:
    """Returns how a test failed; None if it did not, or if a small run would prove nothing.

    A few operations may all fail with right nodes, and transactions may not depend on each other.
    """
    if run.options.small and ABSENT in run.facts.broken:  # the given test may have this node
        return None
    if run.facts.broken:  # its topic or its first words name the rule
        topic = next((rule.topic for rule in run.facts.judged if rule.text == run.facts.broken), "")
        rule = EXCERPT.split(NUMBER.sub("0", run.facts.broken))[0]
        return Failure("a node broke a rule", [topic or rule])
    if run.facts.crash:
        return Failure("a node ended", ERROR.findall(run.facts.crash)) if run.facts.node else None
    results = get(run.results, "workload")
    anomalies = Verdict(None, results).anomalies
    if get(results, "valid?") is not False or anomalies == NOTHING_TO_JUDGE:
        return None
    return Failure(INVALID, {*anomalies}.difference(NOTHING_TO_JUDGE))


def judge_with_rules(run: Record) -> Verdict:
    """Judges a test. With --strict, a broken rule of Raft fails it, too."""
    is_open = run.options.strict and not run.facts.broken
    findings = guarded(raft.broken_rules, run) if is_open else ()
    rule = next((finding for finding in findings if finding.severity != "note"), None)
    run.facts.broken = rule.text if rule else run.facts.broken
    verdict = judge_run(run)
    if rule:
        run.facts.judged = [replace(rule, severity="reason"), *run.facts.judged]
    return verdict


class Small(NamedTuple):
    """A small run that failed. Its files are in the folder."""

    opts: Options
    folder: Path
    failure: Failure
    told: list[Line]
    why: str
    until_failure: Options  # the same test up to the failure
    steps: list[Step]  # its operations, but for the last ones
    guilty: list[Step]  # those that contradict each other
    is_sure: bool  # whether it would fail, too, if its nodes had more time to recover
    times: int | None = None  # of TRIES in which the same test failed in the same way again

    @property
    def size(self) -> tuple[float, ...]:
        length = sum(len(line.text) for line in self.told)
        return len(self.told), self.opts.time_limit, length, len(options.words(self.opts))


class Long(Stop):
    """The run has more messages than are wanted."""


class Limited(Journal):
    """Stops a run that has more than MANY messages."""

    def log(self, event: str, message: Message, time: int) -> None:
        if message["id"] >= MANY:
            raise Long
        super().log(event, message, time)


def attempt(opts: Options, folder: Path) -> Small | None:
    """Runs a test in a folder of its own, which stays only if the test fails."""
    (folder / "node-logs").mkdir(parents=True)
    run, small, waited = Record(opts, folder, journal=Limited()), None, _waited()
    try:
        with _inside(folder):
            Run(run).run()
        judge_with_rules(run)
        # Where the cores are busy, a right node of real time seems to be late.
        is_fair = opts.simulate or _waited() - waited < LATE
        if (how := failure(run)) and is_fair and not run.facts.cut_short:
            run.write()
            last = (contradiction.end(run) - run.facts.start) / SECOND
            steps = [step for step in run.steps if step.time <= last]
            errors = (finding.text for finding in in_logs(folder, run.facts.early))
            small = Small(
                opts, folder, how, told=listing.listing(run),
                why="\n".join([contradiction.sentence(run), *errors]),
                until_failure=until_failure(run), steps=steps, guilty=_guilty(run, steps),
                is_sure=bool(run.facts.early or {*how.anomalies} - MISSING),
            )  # fmt: skip
    except Long:
        pass
    finally:
        if not small:
            shutil.rmtree(folder, ignore_errors=True)
    return small


def _waited() -> float:
    """Returns how many seconds this process has waited for a core, as far as Linux tells it."""
    try:
        return int(Path("/proc/self/schedstat").read_text().split()[1]) / SECOND
    except OSError:
        return 0.0


@contextmanager
def _inside(folder: Path) -> Iterator[None]:
    """Lets nodes work in this folder: many tests go side by side, and a node may write files."""
    here, tempfile.tempdir = Path.cwd(), str(folder)
    os.chdir(folder)
    try:
        yield
    finally:
        os.chdir(here)
        tempfile.tempdir = None


def _guilty(run: Record, steps: Sequence[Step]) -> list[Step]:
    """Returns the operations in the first reason for the verdict, in the order of their starts."""
    starts = {op.index for op in clients(run.history) if op.type == "invoke"}
    pairs = [run.operations.get(index, ()) for index in contradiction.indices(run)]
    named = {op.index for pair in pairs for op in pair}
    return [step for step, index in zip(steps, sorted(starts), strict=False) if index in named]


def until_failure(run: Record) -> Options:
    """Returns the options of a run that ends when its failure has shown itself."""
    seconds = max(SHORTEST, 1.01 * (contradiction.end(run) - run.facts.start) / SECOND)
    return replace(run.options, time_limit=rounded(min(run.options.time_limit, seconds)))


def itself(run: Record) -> list[str]:
    """Returns the lines that tell a failed test, if no search has found a smaller one.

    If too few operations were ok, they are those of one operation.
    """
    if get(run.results, "valid?") is not False or len(run.messages) > MOST_TOLD:
        return []
    if failure(run):
        return listing.abridged(listing.listing(run))
    lines = [] if run.facts.early else listing.abridged(listing.failed_operation(run))
    what = "An operation that was not ok, with all messages meanwhile:"
    return [what, "", *lines] if 0 < len(lines) <= MOST else []


def tell(best: Small, folder: Path) -> str:
    """Returns the lines of a small run, and the command that repeats it, if it does."""
    again = shlex.join([program(), "test", *options.words(best.opts)])
    here = folder.relative_to(Path.cwd()) / store.SMALL / page.NAME
    again = again if len(again) < LONG else f"The command is in {here}."
    command = ["", f"This repeated it in {best.times} of {TRIES} runs:", again]
    if best.times in (None, TRIES):
        command = ["", "This repeats it:" if best.times else "To try it again:", again]
    elif not best.times:
        command = ["", f"This is rare: the same test then passed {TRIES} times."]
    return "\n".join(["", best.why, "", *listing.abridged(best.told), *command, ""])

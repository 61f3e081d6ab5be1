"""One try of a small test, and what is kept of its run if it fails."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from workbench.clock import SECOND, Stop, core_wait
from workbench.explain.node_bugs import errors_in_logs
from workbench.model.history import clients
from workbench.model.journal import Journal
from workbench.model.options import Options, to_argv
from workbench.model.protocol import Message
from workbench.model.record import Record
from workbench.model.schedule import ScheduledOp
from workbench.report import witness
from workbench.report.diagnostics import render
from workbench.report.summary import describe_failure, results_map
from workbench.report.trace import Line, build_trace
from workbench.run.runner import run_test
from workbench.search.failure import Failure, failure_of
from workbench.search.trials import MIN_SECONDS, rounded
from workbench.store.record import write_results, write_run

MAX_MESSAGES = 10_000  # of a small test; one that has more is stopped
CURABLE_ANOMALIES = {"errors", "lost", "lost-write", "unseen"}  # later reads could undo them
REPEATS = 3  # of a small test that has failed: real nodes may do something else each time
MAX_CORE_WAIT = 0.5  # seconds; a run that has waited longer for a core proves nothing


class SmallRun(NamedTuple):
    """A small run that failed. Its files are in the folder."""

    options: Options
    folder: Path
    failure: Failure
    lines: list[Line]  # of its listing
    why: str
    until_failure: Options  # the same test up to the failure
    steps: list[ScheduledOp]  # its operations, but for the last ones
    guilty: list[ScheduledOp]  # those that contradict each other
    is_sure: bool  # whether it would fail, too, if its nodes had more time to recover
    repeated: int | None = None  # how many of REPEATS failed in the same way; None if none ran

    @property
    def size(self) -> tuple[float, ...]:
        """Orders runs by how much a reader has to read."""
        length = sum(len(line.text) for line in self.lines)
        return len(self.lines), self.options.time_limit, length, len(to_argv(self.options))


class TooLong(Stop):
    """The run has more messages than are wanted."""


class LimitedJournal(Journal):
    """Stops a run that has more than MAX_MESSAGES."""

    def log(self, event: str, message: Message, time: int) -> None:
        if message["id"] >= MAX_MESSAGES:
            raise TooLong
        super().log(event, message, time)


def attempt(options: Options, folder: Path) -> SmallRun | None:
    """Runs a test in a folder of its own, which stays only if the test fails."""
    folder.mkdir()
    record, small, waited = Record(options, folder, journal=LimitedJournal()), None, core_wait()
    try:
        with _inside(folder):
            run_test(record)
        # Where the cores are busy, a right node of real time seems to be late.
        is_fair = options.simulate or core_wait() - waited < MAX_CORE_WAIT
        if (failure := failure_of(record)) and is_fair and not record.metadata.interruption:
            write_run(record)
            write_results(record, results_map(record))
            small = _small_run(record, failure)
    except TooLong:
        pass
    finally:
        if not small:
            shutil.rmtree(folder, ignore_errors=True)
    return small


def _small_run(record: Record, failure: Failure) -> SmallRun:
    end = (witness.end(record) - record.metadata.start) / SECOND
    steps = [step for step in record.steps if step.time <= end]
    errors = errors_in_logs(record.folder, record.metadata.abort)
    return SmallRun(
        record.options,
        record.folder,
        failure,
        build_trace(record),
        why="\n".join([describe_failure(record), *(render(error, record) for error in errors)]),
        until_failure=until_failure(record),
        steps=steps,
        guilty=_guilty_steps(record, steps),
        is_sure=bool(record.metadata.early_end or {*failure.anomalies} - CURABLE_ANOMALIES),
    )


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


def _guilty_steps(record: Record, steps: Sequence[ScheduledOp]) -> list[ScheduledOp]:
    """Returns the operations in the first reason for the verdict, in the order of their starts."""
    starts = {op.index for op in clients(record.history) if op.type == "invoke"}
    pairs = [record.operations.get(index, ()) for index in witness.indices(record)]
    named = {op.index for pair in pairs for op in pair}
    return [step for step, index in zip(steps, sorted(starts), strict=False) if index in named]


def until_failure(record: Record) -> Options:
    """Returns the options of a run that ends when its failure has shown itself."""
    seconds = max(MIN_SECONDS, 1.01 * (witness.end(record) - record.metadata.start) / SECOND)
    return replace(record.options, time_limit=rounded(min(record.options.time_limit, seconds)))

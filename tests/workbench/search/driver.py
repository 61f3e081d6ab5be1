"""Decides whether a test is followed by a search, and prints what the search finds."""

from __future__ import annotations

import shlex
import shutil
import tempfile
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

from workbench.clock import SECOND
from workbench.model.options import launcher, to_argv
from workbench.model.record import Record
from workbench.report import trace
from workbench.report.console import Console
from workbench.report.html import page
from workbench.search.engine import RERUNS, Engine
from workbench.search.trial import Counterexample, failure_of, run_trial, truncated
from workbench.search.workers import Workers
from workbench.store import run_files

DEFAULT_SECONDS = 30.0  # a trial with final reads can take over 20 s
# Suggest --search only if more than this fraction of operations succeeded.
HEALTHY_OK_FRACTION = 0.9
MAX_COMMAND_LENGTH = 1_000  # a longer command is shown in the HTML report instead of the console


def search(
    record: Record, console: Console, is_skipped: Callable[[], bool]
) -> Counterexample | None:
    """Searches if the test has failed, or if --search asks for it, until `is_skipped()`.

    Prints the counterexample, and saves its files in a subfolder of the test's folder.
    """
    options, target = record.options, failure_of(record)
    if options.search == 0 or not _can_search(record) or console.write_error:
        return None
    if not (options.search or (target and len(record.steps) > 1)):
        if record.valid and options.test_count == 1 and record.ok_fraction > HEALTHY_OK_FRACTION:
            console.print("A passing run can miss rare bugs. Use --search 60 to look for them.")
        return None

    seconds = options.search or DEFAULT_SECONDS
    goal = "smaller counterexample" if target else "counterexample"
    console.print(f"Searching for a {goal} for up to {seconds:g} s. Press Ctrl-C to skip.")
    console.flush()
    engine = Engine(truncated(record), _startup_seconds(record), target)
    folder = record.folder / run_files.COUNTEREXAMPLE_FOLDER
    example = None
    # The verdict must be printed even if the disk is full, or the program has been deleted. The
    # trials' path is short, because nodes may create Unix sockets, whose path length is limited.
    with (
        suppress(OSError),
        closing(Workers(Path(tempfile.mkdtemp(prefix="trial-")), run_trial)) as workers,
    ):
        if example := engine.run(workers, seconds, is_skipped):
            with suppress(shutil.Error):  # it copies all else, but not a socket
                shutil.copytree(example.folder, folder)
            page.write(folder)

    if not example:
        console.print(f"No {goal} found in {engine.checked_count:,} trials.")
        return None
    if target and not example.failure.matches(target):
        console.print("No trial reproduced this failure, but one failed differently:")
    else:
        console.print("Found a counterexample:")
    console.print(format_counterexample(example, record.folder))
    if not engine.is_minimal():
        console.print("Shrinking stopped early, so this counterexample may not be minimal.")
    return example


def _can_search(record: Record) -> bool:
    """Whether trials can be derived from a test, and somebody is still waiting for them."""
    options, interruption = record.options, record.metadata.interruption
    if interruption and not (interruption.details["by"] == "SIGINT" and failure_of(record)):
        return False
    return run_files.wants_report() and bool(record.steps) and not options.may_reject_everything


def format_counterexample(example: Counterexample, original_folder: Path) -> str:
    """Returns the description and trace of a counterexample, and how to reproduce it."""
    command = shlex.join([launcher(), "test", *to_argv(example.options)])
    if len(command) >= MAX_COMMAND_LENGTH:
        folder = original_folder.relative_to(Path.cwd()) / run_files.COUNTEREXAMPLE_FOLDER
        command = f"See the command in {folder / page.FILE_NAME}."
    if example.reproductions is None:
        hint = f"To rerun this trial:\n{command}"
    elif example.reproductions == RERUNS:
        hint = f"To reproduce:\n{command}"
    elif example.reproductions:
        hint = f"To reproduce (failed in {example.reproductions} of {RERUNS} reruns):\n{command}"
    else:
        hint = f"This failure is intermittent: it did not recur in {RERUNS} reruns."
    paragraphs = example.description, "\n".join(trace.format_trace(example.trace)), hint
    return "".join(f"\n{paragraph}\n" for paragraph in paragraphs if paragraph)


def _startup_seconds(record: Record) -> float:
    """Returns the seconds until the first successful operation, or 0 if none succeeded."""
    times = (op.time - record.metadata.start for op in record.history if op.type == "ok")
    return next(times, 0) / SECOND

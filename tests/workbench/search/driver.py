"""Decides whether a test is followed by a search, and prints what the search finds."""

from __future__ import annotations

import shlex
import shutil
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from workbench.clock import SECOND
from workbench.model.finding import Finding
from workbench.model.options import Options, launcher, to_argv
from workbench.model.record import Record
from workbench.report import trace
from workbench.report.console import Console
from workbench.report.html import page
from workbench.search.engine import RERUNS, Engine
from workbench.search.trial import (
    Counterexample,
    Failure,
    Outcome,
    failure_of,
    run_trial,
    truncated,
)
from workbench.search.workers import Workers
from workbench.store import run_files

DEFAULT_SECONDS = 30.0  # a trial with final reads can take over 20 s
# Suggest --search only if more than this fraction of operations succeeded.
HEALTHY_OK_FRACTION = 0.9
MAX_COMMAND_LENGTH = 1_000  # a longer command is shown in the HTML report instead of the console
UNCONFIRMED = """\
Found an unconfirmed counterexample. It has not failed on its own, so it does not affect the
verdict. Trials run in parallel, and share any fixed files and ports that your node uses."""


def search(record: Record, console: Console, signals: Sequence[str]) -> Finding | None:
    """Searches if the test has failed, or if --search asks for it.

    Prints the counterexample, and saves its files in a subfolder of the test's folder. Returns a
    finding if the search changes the verdict: a counterexample, or that it was terminated.

    `signals` grows when a signal arrives. Ctrl-C ends the search, and another the reruns. Any other
    signal ends both.
    """
    if finding := _search_if_wanted(record, console, signals):
        return finding
    signal = _terminated_by(signals)
    if signal and record.valid and record.options.search:
        return Finding("interrupted", details={"case": "search", "by": signal})
    return None


def _terminated_by(signals: Sequence[str]) -> str | None:
    return next((name for name in signals if name != "SIGINT"), None)


def _search_if_wanted(record: Record, console: Console, signals: Sequence[str]) -> Finding | None:
    """Decides whether to search. If it does not search, it may print why, or suggest --search."""
    options = record.options
    target = failure_of(record)
    record.metadata.is_search_empty = bool(options.search)  # until a trial has finished

    if options.search and not run_files.wants_report():
        console.print("Skipping the search, because MAELSTROM_REPORT=no.")
    if options.search == 0 or not _can_search(record) or console.write_error:
        return None

    can_shrink = target is not None and len(record.steps) > 1
    if options.search or can_shrink:
        return _search(record, target, console, signals)
    if record.valid and options.test_count == 1 and record.ok_fraction > HEALTHY_OK_FRACTION:
        console.print("A passing run can miss rare bugs. Use --search 60 to look for them.")
    return None


def _search(
    record: Record, target: Failure | None, console: Console, signals: Sequence[str]
) -> Finding | None:
    """Searches, and prints the result. Returns a finding if that makes the run invalid."""
    seconds = record.options.search or DEFAULT_SECONDS
    goal = "smaller counterexample" if target else "counterexample"
    console.print(f"Searching for a {goal} for up to {seconds:g} s. Press Ctrl-C to skip.")
    console.flush()

    engine = Engine(truncated(record), _startup_seconds(record), target)
    example = _find_counterexample(record, engine, seconds, signals)
    if engine.checked_count:
        record.metadata.is_search_empty = False
    if not example:
        console.print(_format_no_result(goal, engine.checked_count))
        return None

    def print_result(heading: str, result: Counterexample) -> None:
        console.print(heading)
        console.print(format_counterexample(result, record.folder))
        if not engine.is_minimal():
            console.print("Shrinking stopped early, so this counterexample may not be minimal.")

    if record.valid is False:  # the counterexample cannot change the verdict
        print_result(_heading(example, target), example)
        return None

    console.print("A trial has failed. Rerunning it alone, to confirm that.")
    console.flush()
    confirmed = _confirm(record, engine, example, signals)
    if not confirmed:
        print_result(UNCONFIRMED, example._replace(reproductions=None))
        return None
    print_result(_heading(confirmed, target), confirmed)
    return _finding(confirmed, record)


def _find_counterexample(
    record: Record, engine: Engine, seconds: float, signals: Sequence[str]
) -> Counterexample | None:
    """Runs the engine for up to `seconds`, or until any signal. Saves and returns its result."""

    def find(workers: Workers[Options, Outcome]) -> Counterexample | None:
        example = engine.run(workers, seconds, is_skipped=lambda: bool(signals))
        if example and record.valid is False and engine.is_unconfirmed(example):
            # After a failed test, nothing depends on the result, so it is not worth more time.
            return None
        return example

    return _run_and_save(record, find)


def _confirm(
    record: Record, engine: Engine, example: Counterexample, signals: Sequence[str]
) -> Counterexample | None:
    """Reruns a counterexample alone. Saves and returns the first rerun that fails, if any."""
    earlier_signal_count = len(signals)  # an earlier Ctrl-C ended only the search

    def is_skipped() -> bool:
        has_new_signal = len(signals) > earlier_signal_count
        return has_new_signal or bool(_terminated_by(signals))

    return _run_and_save(record, partial(engine.rerun_alone, example, is_skipped=is_skipped))


def _run_and_save(
    record: Record, find: Callable[[Workers[Options, Outcome]], Counterexample | None]
) -> Counterexample | None:
    """Calls `find` with new workers, saves the counterexample that it returns, and stops them."""
    folder = record.folder / run_files.COUNTEREXAMPLE_FOLDER
    example = None
    # The verdict must be printed even if the disk is full, or the program has been deleted. The
    # trials' path is short, because nodes may create Unix sockets, whose path length is limited.
    with (
        suppress(OSError),
        closing(Workers(Path(tempfile.mkdtemp(prefix="trial-")), run_trial)) as workers,
    ):
        if example := find(workers):
            shutil.rmtree(folder, ignore_errors=True)
            with suppress(shutil.Error):  # it copies all else, but not a socket
                shutil.copytree(example.folder, folder)
            page.write(folder)
    return example


def _finding(example: Counterexample, record: Record) -> Finding:
    """Returns the reason why a run is invalid, with the ways in which the trial differs from it."""
    trial, test = example.options, record.options
    details: dict[str, Any] = {"output": example.description.partition("\n")[0]}
    if record.valid is None:
        details["case"] = "unknown"
    if trial.node_count != test.node_count:
        details["node_count"] = [trial.node_count, test.node_count]
    if (trial.latency, trial.latency_dist) != (test.latency, test.latency_dist):
        details["latency"] = [trial.latency, test.latency]
        details["latency_dist"] = [trial.latency_dist, test.latency_dist]
    return Finding("counterexample", details=details)


def _can_search(record: Record) -> bool:
    """Whether trials can be derived from a test, and somebody is still waiting for them."""
    options = record.options
    if interruption := record.metadata.interruption:
        was_ctrl_c = interruption.details["by"] == "SIGINT"
        if not was_ctrl_c or not failure_of(record):
            return False
    return run_files.wants_report() and bool(record.steps) and not options.may_reject_everything


def _format_no_result(goal: str, trial_count: int) -> str:
    hint = "" if trial_count else " To give them time to finish, use a longer --search."
    return f"No {goal} found in {trial_count:,} trials.{hint}"


def _heading(example: Counterexample, target: Failure | None) -> str:
    if target and not example.failure.matches(target):
        return "No trial reproduced this failure, but one failed differently:"
    return "Found a counterexample:"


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

    trace_text = "\n".join(trace.format_trace(example.trace))
    paragraphs = [example.description, trace_text, hint]
    return "".join(f"\n{paragraph}\n" for paragraph in paragraphs if paragraph)


def _startup_seconds(record: Record) -> float:
    """Returns the seconds until the first successful operation, or 0 if none succeeded."""
    times = (op.time - record.metadata.start for op in record.history if op.type == "ok")
    return next(times, 0) / SECOND

"""Searches for a small counterexample before, during and after the user's test.

The user's test is the *original test*. A *trial* is a short test derived from it, and a trial that
fails is a *counterexample*. As in Hypothesis, the search generates random trials until one fails,
and then shrinks it. The size of a counterexample is the length of its trace.

    engine     the search loop, which runs in a background process
    generate   generates random trials
    shrink     the shrink passes
    trial      runs one trial, and classifies its failure
    workers    processes, resource limits, and isolation between trials

This module connects the engine to the original test, and is the only one that prints.
"""

from __future__ import annotations

import asyncio
import shlex
import shutil
import tempfile
from contextlib import suppress
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from workbench.clock import SECOND, Interrupted, interruptible, now
from workbench.explain import outcomes
from workbench.model.finding import Finding
from workbench.model.options import launcher, to_argv
from workbench.model.record import Record
from workbench.report import trace
from workbench.report.console import Console
from workbench.report.diagnostics import render
from workbench.report.html import page
from workbench.search.engine import POLL_SECONDS, RERUNS, Request, Result, serve
from workbench.search.trial import Counterexample, Failure, failure_of, truncated
from workbench.search.workers import Background, shared_path_argument
from workbench.store import run_files

MIN_TEST_SECONDS = 10.0  # a shorter test would be over before a concurrent search found much
MAX_HEAD_START_SECONDS = 3.0
MAX_TRIAL_SECONDS = 5.0  # while the original test is running
MAX_MONITORED_EVENTS = 5_000  # scanning a longer history would slow the test down
MAX_TRACED_MESSAGES = 100_000
SHORT_TRACE_LINES = 12  # a failure this short is not worth shrinking
HEALTHY_OK_FRACTION = 0.9  # below this, the user has more urgent problems than rare bugs
MAX_COMMAND_LENGTH = 1_000  # a longer command appears only in the report


class Search:
    """The search that accompanies one test. Call `before`, `beside` and `after`, in that order."""

    def __init__(self, original: Record, console: Console) -> None:
        self._original = original
        self._console = console
        self._engine: Background | None = None
        self._result = Result()
        self._was_printed = False  # whether the counterexample was printed during the test
        options = original.options
        has_random_operations = options.rate > 0 and not options.may_reject_everything
        self._is_enabled = (
            run_files.wants_report() and options.search != 0 and has_random_operations
        )
        if self._is_enabled and (path := shared_path_argument(options)):
            self._disable(path)

    def before(self) -> None:
        """Starts the search ahead of a long real-time test, and waits briefly for a result."""
        options = self._original.options
        if self._is_enabled and not options.simulate and options.time_limit >= MIN_TEST_SECONDS:
            head_start = min(MAX_HEAD_START_SECONDS, options.time_limit / 6)
            if self._request_short_trials(startup=None).poll(head_start):
                self._receive_result()

    async def beside(self) -> None:
        """Monitors a real-time test, and prints problems as soon as they are known."""
        monitors = [_first_warning, _never_ok]
        startup = None
        while True:
            await asyncio.sleep(max(POLL_SECONDS, now() / 20))  # back off as the history grows
            for monitor in monitors.copy():
                if findings := monitor(self._original):
                    self._alert("\n".join(render(each, self._original) for each in findings))
                    monitors.remove(monitor)
            if self._engine and startup is None:
                startup = _startup_seconds(self._original)
                if startup is not None:
                    self._request_short_trials(startup)
            if self._engine and self._engine.pipe.poll():
                self._receive_result()

    def after(self) -> Counterexample | None:
        """Finishes the search, and prints the counterexample or else the original test's trace.

        The counterexample's files are saved in a subdirectory of the original test's.
        """
        record = self._original
        target = failure_of(record)
        original_trace = [] if self._result.counterexample else _format_original(record)
        if self._should_continue(target, len(original_trace)):
            self._continue(target)
        self._stop_engine()

        example = self._result.counterexample
        if example and not self._was_printed:
            if target and not example.failure.matches(target):
                self._console.print("No trial reproduced this failure, but one failed differently:")
            self._console.print(format_counterexample(example, record.folder))
        elif original_trace:
            self._console.print("\n".join(["", *original_trace, ""]))
        if example:
            with suppress(OSError):
                page.write(record.folder / run_files.COUNTEREXAMPLE_FOLDER)
        return example

    def _should_continue(self, target: Failure | None, trace_length: int) -> bool:
        """Whether to keep searching now that the original test is over."""
        record, options = self._original, self._original.options
        user_has_left = record.metadata.interruption or self._console.write_error
        if not self._is_enabled or self._result.counterexample or user_has_left:
            return False
        if target:
            has_few_messages = len(record.messages) <= SHORT_TRACE_LINES
            is_short = has_few_messages or 0 < trace_length <= SHORT_TRACE_LINES
            return bool(record.steps) and not is_short
        # --test-count already tries many seeds, so search only if --search asks for it.
        return options.search is not None or (record.valid is True and options.test_count == 1)

    def _continue(self, target: Failure | None) -> None:
        """Searches after the original test. Ctrl-C stops the search, but not the command."""
        record, console = self._original, self._console
        seconds = record.options.search or _default_search_seconds(record)
        if not seconds:
            if record.ok_fraction > HEALTHY_OK_FRACTION:
                console.print("A passing run can miss rare bugs. Use --search 60 to look for them.")
            return
        with suppress(Interrupted), interruptible():
            goal = "a smaller counterexample" if target else "a counterexample"
            console.print(f"Searching for {goal} for up to {seconds:g} s. Press Ctrl-C to skip.")
            console.flush()
            self._send(Request(truncated(record), _startup_seconds(record) or 0.0, seconds, target))
            self._receive_result()
        if self._is_enabled and self._result.trial_count and not self._result.counterexample:
            console.print(f"No counterexample found in {self._result.trial_count:,} trials.")

    # Communicating with the engine

    def _request_short_trials(self, startup: float | None) -> Connection:
        options = replace(self._original.options, time_limit=MAX_TRIAL_SECONDS)
        return self._send(Request(options, startup))

    def _send(self, request: Request) -> Connection:
        """Sends a request to the engine, starting it if necessary. Returns the engine's pipe."""
        if not self._engine:
            # Keep the path short: nodes may create Unix sockets, whose path length is limited.
            folder = Path(tempfile.mkdtemp(prefix="trial-"))
            self._engine = Background(partial(serve, folder), folder)
        with suppress(ConnectionError):
            self._engine.pipe.send(request)
        return self._engine.pipe

    def _receive_result(self) -> None:
        """Waits for the engine's result, saves the counterexample, and stops the engine."""
        assert self._engine
        with suppress(EOFError, ConnectionError):  # the engine was killed
            self._result = self._engine.pipe.recv()
        example, folder = self._result.counterexample, self._original.folder
        if example:
            with suppress(OSError):  # a full disk must not cost the user the verdict
                shutil.copytree(example.folder, folder / run_files.COUNTEREXAMPLE_FOLDER)
        self._stop_engine()
        if self._result.shared_resource:
            self._disable(self._result.shared_resource)
        if example and not self._original.metadata.end:
            self._alert(f"Found a counterexample:\n{format_counterexample(example, folder)}")
            self._was_printed = True

    def _stop_engine(self) -> None:
        if self._engine:
            self._engine.stop()
            self._engine = None

    # Printing

    def _disable(self, shared_resource: str) -> None:
        self._is_enabled = False
        text = f"not searching for counterexamples: concurrent trials would share {shared_resource}"
        if "/" in shared_resource:
            text += "; use {run} in a node argument to refer to each run's own directory"
        self._console.info("workbench", text)

    def _alert(self, text: str) -> None:
        self._console.print(f"\n{text}\nThe test is still running. Press Ctrl-C to stop it.\n")
        self._console.flush()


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
    return "\n".join(
        ["", example.description, "", *trace.format_trace(example.trace), "", hint, ""]
    )


def _format_original(record: Record) -> list[str]:
    """Returns the trace of a failed test. For low availability, it covers a single operation."""
    if record.valid is not False or len(record.messages) > MAX_TRACED_MESSAGES:
        return []
    if failure_of(record):
        return trace.format_trace(trace.build_trace(record))
    if record.metadata.early_end:
        return []
    lines = trace.format_trace(trace.failed_operation_trace(record))
    heading = "An unsuccessful operation, and all messages sent while it was in flight:"
    return [heading, "", *lines] if 0 < len(lines) <= trace.MAX_LINES else []


def _first_warning(record: Record) -> list[Finding]:
    return [each for each in record.metadata.live_findings if each.severity == "warning"][:1]


def _never_ok(record: Record) -> list[Finding]:
    is_monitored = 0 < len(record.history) <= MAX_MONITORED_EVENTS
    return outcomes.never_ok_so_far(record) if is_monitored else []


def _default_search_seconds(record: Record) -> float:
    """Returns how long to search after a test that has no --search."""
    if record.valid is True:
        return 5.0 if record.options.simulate else 0.0
    return 10.0 if record.options.simulate else 15.0


def _startup_seconds(record: Record) -> float | None:
    """Returns the time until the first successful operation, or None if there was none."""
    first_ok = next((op for op in record.history if op.type == "ok"), None)
    return None if first_ok is None else (first_ok.time - record.metadata.start) / SECOND

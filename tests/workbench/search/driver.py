"""Runs the search before, during and after the original test, and prints what it finds.

The first counterexample is printed as soon as it is short enough to read. Shrinking continues in
the background, and the smallest counterexample is printed with the verdict.

Only confined trials may run before the original test has ended.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from workbench.clock import SECOND, Interrupted, interruptible
from workbench.model.options import launcher, to_argv
from workbench.model.record import Record
from workbench.report import trace
from workbench.report.console import Console
from workbench.report.html import page
from workbench.search import sandbox
from workbench.search.engine import POLL_SECONDS, RERUNS, Request, Result, serve
from workbench.search.trial import Counterexample, failure_of, truncated
from workbench.search.workers import Background
from workbench.store import run_files

MIN_TEST_SECONDS = 10.0  # a shorter test would end before a concurrent search could find a bug
HEAD_START_FRACTION = 1 / 6  # the wait before the test, as a fraction of its time limit
MAX_HEAD_START_SECONDS = 3.0
MAX_TRIAL_SECONDS = 5.0  # a trial's time limit while the original test is running
# How long to keep shrinking after the original test. This is kept short because checking the test
# and writing its report also delay the verdict.
MAX_SHRINK_SECONDS = 4.0
READABLE_TRACE_LINES = 12
SHORT_TRACE_LINES = 3  # a failure whose trace is this short is not worth shrinking
# Suggest --search only if more than this fraction of operations succeeded.
HEALTHY_OK_FRACTION = 0.9
MAX_COMMAND_LENGTH = 1_000  # a longer command is shown in the HTML report instead of the console


class Search:
    """The search that accompanies one test. Call `before`, `beside` and `after`, in that order."""

    def __init__(self, original: Record, console: Console) -> None:
        self._original = original
        self._console = console
        self._engine: Background | None = None
        self._result = Result()
        self._printed: Counterexample | None = None
        # If the original test's own trace is short, it serves as the first counterexample.
        self._is_trace_readable = False
        options = original.options
        has_random_operations = options.rate > 0 and not options.may_reject_everything
        self._is_enabled = (
            run_files.wants_report() and options.search != 0 and has_random_operations
        )
        self._is_confined = self._is_enabled and sandbox.is_available()
        self._began_at = time.time()

    def before(self) -> None:
        """Starts the search ahead of a long real-time test, and waits briefly for a result."""
        options = self._original.options
        if self._is_confined and not options.simulate and options.time_limit >= MIN_TEST_SECONDS:
            head_start = min(MAX_HEAD_START_SECONDS, HEAD_START_FRACTION * options.time_limit)
            if self._request_short_trials(startup=None).poll(head_start):
                self._receive_result()

    async def beside(self) -> None:
        """Collects results from the background search while the user's test runs in real time."""
        startup = None
        while self._engine:
            if startup is None and (startup := _startup_seconds(self._original)) is not None:
                self._request_short_trials(startup)
            if self._engine.pipe.poll():
                self._receive_result()
            await asyncio.sleep(POLL_SECONDS)

    def after(self) -> Counterexample | None:
        """Finishes the search, and prints the counterexample or else the original test's trace.

        The counterexample's files are saved in a subdirectory of the original test's directory.
        """
        record, console = self._original, self._console
        original_trace = [] if self._result.counterexample else trace.format_failure(record)
        self._is_trace_readable = 0 < len(original_trace) <= READABLE_TRACE_LINES
        if self._is_trace_readable:
            self._print_trace(original_trace)
        user_has_left = record.metadata.interruption or console.write_error
        if self._is_enabled and not user_has_left:
            with suppress(Interrupted), interruptible():  # Ctrl-C stops only the search
                self._finish(len(original_trace))
        self._stop_engine()

        example = self._result.counterexample
        if not example:
            if not self._is_trace_readable:
                self._print_trace(original_trace)
            return None
        self._print(example)
        if not self._is_confined:
            console.print("Trials ran unconfined: any fixed file or port was shared between them.")
        if not self._result.is_minimal:
            console.print("Shrinking stopped early, so this counterexample may not be minimal.")
        with suppress(OSError):
            page.write(record.folder / run_files.COUNTEREXAMPLE_FOLDER)
        return example

    def _finish(self, original_trace_length: int) -> None:
        """Looks for a counterexample if there is none yet, and shrinks it for a limited time."""
        deadline = time.monotonic() + (self._original.options.search or MAX_SHRINK_SECONDS)
        if not self._result.counterexample and self._should_search(original_trace_length):
            self._search()
        while self._engine and self._result.counterexample:
            remaining = deadline - time.monotonic()
            if remaining <= 0 or not self._engine.pipe.poll(remaining):
                return
            self._receive_result()

    def _should_search(self, original_trace_length: int) -> bool:
        record, options = self._original, self._original.options
        if failure_of(record):
            has_few_messages = len(record.messages) <= SHORT_TRACE_LINES
            is_short = has_few_messages or 0 < original_trace_length <= SHORT_TRACE_LINES
            return bool(record.steps) and not is_short
        # --test-count already tries many seeds, so search only if --search asks for it.
        return options.search is not None or (record.valid is True and options.test_count == 1)

    def _search(self) -> None:
        """Waits for the first counterexample, now that the original test's outcome is known."""
        record, console, target = self._original, self._console, failure_of(self._original)
        default = MAX_SHRINK_SECONDS if self._is_trace_readable else _default_search_seconds(record)
        seconds = record.options.search or default
        if not seconds:
            if record.ok_fraction > HEALTHY_OK_FRACTION:
                console.print("A passing run can miss rare bugs. Use --search 60 to look for them.")
            return
        goal = "a smaller counterexample" if target else "a counterexample"
        console.print(f"Searching for {goal} for up to {seconds:g} s. Press Ctrl-C to skip.")
        console.flush()
        request = Request(truncated(record), _startup_seconds(record) or 0.0, seconds, target)
        self._send(request)
        self._receive_result()
        if self._result.denial and self._is_enabled:  # --search: start again, unconfined
            self._send(request)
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
            box = sandbox.Sandbox(folder, self._began_at) if self._is_confined else None
            self._engine = Background(partial(serve, folder, box), folder)
        with suppress(ConnectionError):
            self._engine.pipe.send(request)
        return self._engine.pipe

    def _receive_result(self) -> None:
        """Waits for the engine's next result and saves it. Prints only the first counterexample."""
        assert self._engine
        try:
            result: Result = self._engine.pipe.recv()
        except (EOFError, ConnectionError):  # the engine was killed
            self._stop_engine()
            return
        folder = self._original.folder / run_files.COUNTEREXAMPLE_FOLDER
        shutil.rmtree(folder, ignore_errors=True)
        if result.counterexample:
            with suppress(OSError):  # the verdict must be printed even if the disk is full
                shutil.copytree(result.counterexample.folder, folder)
            if not (self._printed or self._is_trace_readable):
                self._print(result.counterexample)
        self._result = result
        if result.is_final:
            self._stop_engine()
        if result.denial:
            self._on_denial(result.denial)

    def _stop_engine(self) -> None:
        if self._engine:
            self._engine.stop()
            self._engine = None

    # Printing

    def _on_denial(self, denial: sandbox.Denial) -> None:
        self._is_confined, self._is_enabled = False, bool(self._original.options.search)
        self._printed = None
        self._console.info(
            "workbench",
            f"the search stopped: a trial tried to {denial.action} {denial.target}, which the "
            "test might share; --search SECONDS runs it unconfined, after the test",
        )

    def _print_trace(self, lines: list[str]) -> None:
        if lines:
            self._console.print("\n".join(["", *lines, ""]))

    def _print(self, example: Counterexample) -> None:
        """Prints a counterexample, unless the user has already seen it."""
        record, previous = self._original, self._printed
        if previous and previous.folder == example.folder:
            return
        self._printed, target = example, failure_of(record)
        if previous and _without_times(previous) == _without_times(example):
            heading = "Shrinking did not change the trace."
            example = example._replace(description="", trace=[])  # leaves only the command
        elif previous:
            heading = "The counterexample shrinks to:"
        elif target and not example.failure.matches(target):
            heading = "No trial reproduced this failure, but one failed differently:"
        else:
            heading = "Found a counterexample:"
        text = f"{heading}\n{format_counterexample(example, record.folder)}"
        if record.metadata.end:
            self._console.print(text)
            self._console.flush()
        else:
            self._console.alert(text)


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


def _without_times(example: Counterexample) -> list[str]:
    """Returns the words of a printed trace, except its times, which differ between real runs."""
    return re.sub(r"\d+\.\d{3}", "", "\n".join(trace.format_trace(example.trace))).split()


def _default_search_seconds(record: Record) -> float:
    """Returns how many seconds to search after the test if --search was not given."""
    if record.valid is True:
        return 5.0 if record.options.simulate else 0.0
    return 10.0 if record.options.simulate else 15.0


def _startup_seconds(record: Record) -> float | None:
    """Returns the seconds until the first successful operation, or None if none succeeded."""
    first_ok = next((op for op in record.history if op.type == "ok"), None)
    return None if first_ok is None else (first_ok.time - record.metadata.start) / SECOND

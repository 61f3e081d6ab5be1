"""The search for a small run that fails: before a test, beside it, and after it.

Tiny tests are drawn until one fails, and then parts of it are left out, as long as it still fails.
What counts as small is what a reader sees: the lines of the run's listing.

A failure is a *guess* if it was found in other circumstances than those of the given test: nodes
had less time to recover, or were simulated, both of which is faster. Each small test is repeated
before it is shown. That proves a guess, and tells how often the test fails.

    finder    the loop of the search: it runs tests, and repeats those that may be shown
    goal      says which run is the better one, and which is good enough
    explorer  chooses the next test to try
    trials    draws new tests, and shrinks one that failed
    attempt   runs one test
    failure   says how a test failed
    report    words what is shown
    workers   the processes, and the room that the machine has for them
    shared    notices tests that disturb each other
"""

from __future__ import annotations

import asyncio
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
from workbench.model.record import Record
from workbench.model.verdict import get
from workbench.report import html
from workbench.report.console import Console
from workbench.report.diagnostics import render
from workbench.search import report
from workbench.search.attempt import SmallRun, until_failure
from workbench.search.failure import Failure, failure_of
from workbench.search.finder import POLL_SECONDS, serve
from workbench.search.goal import SearchRequest
from workbench.search.shared import in_arguments
from workbench.search.workers import Background
from workbench.store import folder as store

MIN_TIME_LIMIT = 10.0  # seconds; a shorter test is over before a search beside it finds much
MAX_HEAD_START = 3.0  # seconds for which a test waits for the search
MAX_SMALL_TEST_SECONDS = 5.0  # beside another test
HEALTHY_OK_SHARE = 0.9  # of the operations; with fewer, common faults matter more than rare ones
MAX_EVENTS_WATCHED = 5_000  # to look at a longer history would disturb the test
SHORT_RUN_LINES = 12  # a run with so few lines or messages needs no smaller one


class Search:
    """The search before, beside and after a test. A process of its own does the work.

    It starts a few seconds before the test. It has the lowest priority, so that it does not slow
    the test's nodes down.
    """

    def __init__(self, test: Record, console: Console) -> None:
        self._test, self._console = test, console
        self._background: Background | None = None
        self._test_count = 0  # small tests that were tried
        self._was_shown = False  # whether the best run was shown while the test ran
        self.best: SmallRun | None = None
        options = test.options
        self._short_test = replace(options, time_limit=MAX_SMALL_TEST_SECONDS)
        has_operations = options.rate > 0 and not options.is_trial
        self._is_enabled = store.wants_report() and options.search != 0 and has_operations
        if self._is_enabled and (path := in_arguments(options)):
            self._disable(path)

    def _disable(self, shared: str) -> None:
        """Does without small tests, since their nodes would share this, and disturb each other."""
        advice = "; {run} in a path stands for the folder of its test" if "/" in shared else ""
        self._console.info("workbench", f"no small tests, whose nodes would share {shared}{advice}")
        self._is_enabled = False

    def _send(self, request: SearchRequest) -> Connection:
        """Sends a request to the process, which is started if need be. Returns its pipe."""
        if not self._background:
            folder = Path(tempfile.mkdtemp(prefix="small-"))  # short, as nodes may limit a path
            self._background = Background(partial(serve, folder), folder)
        with suppress(ConnectionError):
            self._background.pipe.send(request)
        return self._background.pipe

    def before(self) -> None:
        """Begins to search before a test of real nodes, and waits a little for a result.

        A short test needs no search beside it.
        """
        options = self._test.options
        if self._is_enabled and not options.simulate and options.time_limit >= MIN_TIME_LIMIT:
            head_start = min(MAX_HEAD_START, options.time_limit / 6)
            if self._send(SearchRequest(self._short_test)).poll(head_start):
                self._receive()

    async def beside(self) -> None:
        """Looks on while a test of real nodes runs, and tells at once what is known.

        That is the first fault of a message, operations of which none is ok, and a small test.
        """
        alerts, startup = [self._first_warning, self._never_ok], None
        while True:
            await asyncio.sleep(max(POLL_SECONDS, now() / 20))  # a long history takes longer
            for alert in [*alerts]:
                if findings := alert():
                    self._tell("\n".join(render(finding, self._test) for finding in findings))
                    alerts.remove(alert)  # each is told once
            if self._background and startup is None:
                startup = startup_seconds(self._test)
                if startup is not None:
                    self._send(SearchRequest(self._short_test, startup))
            if self._background and self._background.pipe.poll():
                self._receive()

    def _first_warning(self) -> list[Finding]:
        findings = self._test.metadata.live_findings
        return [finding for finding in findings if finding.severity == "warning"][:1]

    def _never_ok(self) -> list[Finding]:
        is_begun = 0 < len(self._test.history) <= MAX_EVENTS_WATCHED
        return outcomes.never_ok_so_far(self._test) if is_begun else []

    def _tell(self, text: str) -> None:
        self._console.print(f"\n{text}\nThe test goes on. Ctrl-C ends it.\n")
        self._console.flush()

    def _receive(self) -> None:
        """Takes what was found, and ends the process."""
        assert self._background
        with suppress(EOFError, ConnectionError):  # it was killed
            self.best, self._test_count, shared = self._background.pipe.recv()
            if shared:
                self._disable(shared)
        if self.best:
            with suppress(OSError):  # a full disk costs no verdict
                shutil.copytree(self.best.folder, self._test.folder / store.COUNTEREXAMPLE_FOLDER)
        self._background.end()
        self._background = None
        if self.best and not self._test.metadata.end:
            self._tell(f"A small test fails:\n{report.of_small_run(self.best, self._test.folder)}")
            self._was_shown = True

    def after(self) -> SmallRun | None:
        """Tells the smallest run that failed: a small test, or what matters of the given one.

        If neither is short, the search goes on. Files of a small test are in the folder of the
        given one.
        """
        record, wanted = self._test, failure_of(self._test)
        lines = [] if self.best else report.of_given_run(record)
        if self._is_worth_searching(wanted, lines):
            self._search_after_test(wanted)
        if self._background:
            self._background.end()
        if self.best and not self._was_shown:
            if wanted and not self.best.failure.is_like(wanted):
                self._console.print("No small test failed in the same way, but one in another way:")
            self._console.print(report.of_small_run(self.best, record.folder))
        elif lines:
            self._console.print("\n".join(["", *lines, ""]))
        if self.best:
            with suppress(OSError):
                html.write(record.folder / store.COUNTEREXAMPLE_FOLDER)
        return self.best

    def _is_worth_searching(self, wanted: Failure | None, lines: list[str]) -> bool:
        """Tells whether to search after the test, which has this failure and these lines."""
        record, options = self._test, self._test.options
        if self.best or not self._is_enabled or record.metadata.interruption or self._console.lost:
            return False
        if wanted:
            is_short = len(record.messages) <= SHORT_RUN_LINES or 0 < len(lines) <= SHORT_RUN_LINES
            return bool(record.steps) and not is_short
        # With --test-count, the user already tries many seeds, so only --search asks for more.
        return options.search is not None or (record.valid is True and options.test_count == 1)

    def _search_after_test(self, wanted: Failure | None) -> None:
        """Searches after a test. Ctrl-C ends only the search."""
        record = self._test
        seconds = record.options.search or _default_seconds(record)
        if not seconds:
            if (get(record.results, "availability", "ok-fraction") or 0) > HEALTHY_OK_SHARE:
                self._console.print("A passing run can miss rare bugs: --search 60 looks for them.")
            return
        with suppress(Interrupted), interruptible():
            what = "Looking for a small test that fails" + (", too" if wanted else "")
            self._console.print(f"{what}: up to {seconds:g} s, or until Ctrl-C")
            self._console.flush()
            startup = startup_seconds(record) or 0.0
            self._send(SearchRequest(until_failure(record), startup, seconds, wanted))
            self._receive()
        if self._test_count and self._is_enabled and not self.best:
            self._console.print(f"None of {self._test_count:,} small tests failed.")


def _default_seconds(record: Record) -> float:
    """Returns how long to search after a test without --search."""
    if record.valid is True:
        return 5.0 if record.options.simulate else 0.0
    return 10.0 if record.options.simulate else 15.0


def startup_seconds(record: Record) -> float | None:
    """Returns the seconds until the first operation of a run was ok."""
    times = (op.time for op in record.history if op.type == "ok")
    first = next(times, None)
    return None if first is None else (first - record.metadata.start) / SECOND

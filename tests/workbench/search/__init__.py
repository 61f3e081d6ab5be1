"""The search for a small run that fails: before a test, beside it, and after it.

Tiny tests are drawn until one fails, and then parts of it are left out, as long as it still fails.
What counts as small is what a reader sees: the lines of the run's listing.

A failure is a *guess* if it was found in other circumstances than those of the given test: nodes
had less time to recover, or were simulated, both of which is faster. Each small test is repeated
before it is shown. That proves a guess, and tells how often the test fails.

    finder    the loop of the search: which test is tried next, and which run is the best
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
from multiprocessing.connection import Connection
from pathlib import Path

from ..clock import SECOND, Interrupted, interruptible, now
from ..explain import page, reasons
from ..files import store
from ..judge.verdict import get
from ..run.console import Console
from ..run.record import Record
from . import report
from .attempt import SmallRun, until_failure
from .failure import Failure, failure_of
from .finder import LOOK, Finder, Order
from .shared import in_arguments
from .workers import Aside

# Longest search after a test in seconds, by whether it was valid, and whether it was simulated
SECONDS = {(False, True): 10.0, (False, False): 15.0, (True, True): 5.0, (True, False): 0.0}
SHORT = 10.0  # seconds of a test; a shorter one is over before much is found
FIRST = 3.0  # longest time in seconds for which a test waits for the search
LONGEST = 5.0  # seconds of the longest test beside another one
MOSTLY = 0.9  # part of the operations that were ok, without which other faults matter more
MANY = 5_000  # events, by which each kind of operation has been ok
FEW = 12  # lines or messages of a run that needs no smaller one


class Search:
    """The search before, beside and after a test. A process of its own does the work.

    At first it has the cores for itself, for a short time. Then it takes what the test leaves.
    """

    def __init__(self, test: Record, console: Console) -> None:
        self._test, self._console = test, console
        self._aside: Aside | None = None
        self._runs = 0  # small tests that were tried
        self._is_told = False  # whether the best run was shown while the test ran
        self.best: SmallRun | None = None
        options = test.options
        has_operations = options.rate > 0 and not options.is_small
        self._is_wanted = store.wants_report() and options.search != 0 and has_operations
        if self._is_wanted and (path := in_arguments(options)):
            self._refuse(path)

    def _refuse(self, shared: str) -> None:
        """Does without small tests, since their nodes would share this, and disturb each other."""
        advice = "; {run} in a path stands for the folder of its test" * ("/" in shared)
        self._console.info("workbench", f"no small tests, whose nodes would share {shared}{advice}")
        self._is_wanted = False

    def _order(self, order: Order) -> Connection:
        """Sends an order to the process, which is started if need be. Returns its pipe."""
        if not self._aside:
            folder = Path(tempfile.mkdtemp(prefix="small-"))  # short, as nodes may limit a path
            self._aside = Aside(Finder(folder, self._test.options.seed).work, folder)
        with suppress(ConnectionError):
            self._aside.pipe.send(order)
        return self._aside.pipe

    def before(self) -> None:
        """Begins to search before a test of real nodes, and waits a little for a result.

        A short test needs no search beside it.
        """
        options = self._test.options
        if self._is_wanted and not options.simulate and options.time_limit >= SHORT:
            self._given = replace(options, time_limit=min(options.time_limit, LONGEST))
            if self._order(Order(self._given)).poll(min(FIRST, options.time_limit / 6)):
                self._receive()

    async def beside(self) -> None:
        """Looks on while a test of real nodes runs, and tells at once what is known.

        That is the first fault of a message, operations of which none is ok, and a small test.
        """
        test, topics, start = self._test, set[str](), None  # those that were told
        while True:
            await asyncio.sleep(max(LOOK, now() / 20))  # to look at a long history takes longer
            faults = (fault for fault in test.facts.live.values() if fault.severity == "warning")
            for topic, text in ("fault", next(map(str, faults), "")), ("kind", self._never_ok()):
                if text and topic not in topics:
                    self._tell(text)
                    topics.add(topic)
            if self._aside and start is None and (start := until_ok(test)) is not None:
                self._order(Order(self._given, start))
            if self._aside and self._aside.pipe.poll():
                self._receive()

    def _never_ok(self) -> str:
        is_begun = 0 < len(self._test.history) <= MANY  # to look at more would disturb the test
        return reasons.never_ok_so_far(self._test) if is_begun else ""

    def _tell(self, text: str) -> None:
        self._console.print(f"\n{text}\nThe test goes on. Ctrl-C ends it.\n")
        self._console.flush()

    def _receive(self) -> None:
        """Takes what was found, and ends the process."""
        assert self._aside
        with suppress(EOFError, ConnectionError):  # it was killed
            self.best, self._runs, shared = self._aside.pipe.recv()
            if shared:
                self._refuse(shared)
        if self.best:
            with suppress(OSError):  # a full disk costs no verdict
                shutil.copytree(self.best.folder, self._test.folder / store.SMALL_RUN_FOLDER)
        self._aside.end()
        self._aside = None
        if self.best and not self._test.facts.end:
            self._tell(f"A small test fails:\n{report.of_small_run(self.best, self._test.folder)}")
            self._is_told = True

    def after(self) -> SmallRun | None:
        """Tells the smallest run that failed: a small test, or what matters of the given one.

        If neither is short, the search goes on. Files of a small test are in the folder of the
        given one.
        """
        run, wanted = self._test, failure_of(self._test)
        lines = [] if self.best else report.of_given_run(run)
        if self._is_worth_more(wanted, lines):
            self._go_on(wanted)
        if self._aside:
            self._aside.end()
        if self.best and not self._is_told:
            if wanted and not self.best.failure.is_like(wanted):
                self._console.print("No small test failed in the same way, but one in another way:")
            self._console.print(report.of_small_run(self.best, run.folder))
        elif lines:
            self._console.print("\n".join(["", *lines, ""]))
        if self.best:
            with suppress(OSError):
                page.write(run.folder / store.SMALL_RUN_FOLDER)
        return self.best

    def _is_worth_more(self, wanted: Failure | None, lines: list[str]) -> bool:
        """Tells whether to search after the test, which has this failure and these lines."""
        run, options = self._test, self._test.options
        if self.best or not self._is_wanted or run.facts.cut_short or self._console.lost:
            return False
        if wanted:
            is_short = len(run.messages) <= FEW or 0 < len(lines) <= FEW
            return bool(run.steps) and not is_short
        # Many tests do the same as a search.
        return options.search is not None or (run.valid is True and options.test_count == 1)

    def _go_on(self, wanted: Failure | None) -> None:
        """Searches after a test. Ctrl-C ends only the search."""
        run = self._test
        seconds = run.options.search or SECONDS[run.valid is True, run.options.simulate]
        if not seconds:
            if (get(run.results, "availability", "ok-fraction") or 0) > MOSTLY:
                self._console.print("Rare faults may hide here: --search 60 looks for them.")
            return
        with suppress(Interrupted), interruptible():
            what = f"Looking for a small test that fails{', too' * bool(wanted)}"
            self._console.print(f"{what}: up to {seconds:g} s, or until Ctrl-C")
            self._console.flush()
            self._order(Order(until_failure(run), until_ok(run) or 0.0, seconds, wanted))
            self._receive()
        if self._runs and self._is_wanted and not self.best:
            self._console.print(f"None of {self._runs:,} small tests failed.")


def until_ok(run: Record) -> float | None:
    """Returns the seconds until the first operation of a run was ok."""
    times = (op.time for op in run.history if op.type == "ok")
    first = next(times, None)
    return None if first is None else (first - run.facts.start) / SECOND

"""Finds the smallest test that fails, in a process beside the one that shows it."""

from __future__ import annotations

import math
import re
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from dataclasses import dataclass, field, replace
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from typing import NamedTuple

from ..explain.listing import MOST
from ..run.nodes.program import can_be_simulated
from ..run.options import Options
from ..run.workloads import WORKLOADS
from . import workers
from .attempt import REPEATS, SmallRun, attempt
from .failure import INVALID, Failure
from .shared import Usage
from .trials import draw, shrink

LOOK = 0.03  # seconds between two looks at a test, and at the cores
SHORT_RECOVERY = 1.0  # seconds of recovery in a first try
PAUSE = 1.0  # seconds from one run to the next that is repeated
PLACES = 24  # tests at a time; most of them wait for their nodes
FRESH = 0.25  # part of the tests that are new, while another one is made smaller
REAL = 0.2  # part of the tests with real nodes, if they can be simulated
PROCESSES = re.compile(rb"\b(fork|set(sid|pgrp|pgid)|system|subprocess|multiprocessing)\b")
HARD = 30  # after so many tests without a failure, half of the next ones are larger by one size
# Lines that a run may have to be shown so many seconds after the first failure
PATIENCE = [(-math.inf, 0.0), (0, 4), (1, 12), (2, MOST), (10, math.inf)]


class Order(NamedTuple):
    """Tells the finder which test is given, and which failure to look for."""

    given: Options
    start: float | None = None  # seconds that nodes need until they can answer, if that is known
    seconds: float = math.inf
    wanted: Failure | None = None  # how a run should fail; None if any failure will do


@dataclass
class Candidate:
    """A small run that may be shown, and the runs of the same test that repeat it."""

    run: SmallRun
    is_guess: bool
    repeats: list[SmallRun | None] = field(default_factory=list)


class Finder:
    """Finds the smallest test that fails.

    1. `_draw` draws tests until one fails. That is the current run.
    2. Then it mostly takes parts of the current run. `_take` lets a smaller failure replace it.
    3. `_next` has a run repeated when it is small enough, or if it is only a guess.
    4. `_decide` makes it the best run, unless it was a guess that no repetition proves.
    """

    def __init__(self, folder: Path, seed: int) -> None:
        self._folder, self._random = folder, Random(seed)
        self.runs = 0
        self.wanted: Failure | None = None  # how a run should fail; the first failure tells it
        self.best: SmallRun | None = None
        self._since = math.inf  # when the first failure was found that is no guess
        self._current: SmallRun | None = None  # the run that is made smaller
        self._smaller: Iterator[Options] = iter(())  # tests that do less than that one
        self._tried = 0  # how many of them have been tried
        self._candidate: Candidate | None = None  # the last run that was chosen to be repeated
        self._due = deque[Candidate]()  # a test for each repetition that has not begun
        self._next_repeat = 0.0
        self._usage = Usage(folder)
        self.shared = ""  # what several tests use at once: then their failures prove nothing

    def work(self, pipe: Connection) -> None:
        """Follows the orders that come from a pipe, and sends the best run."""
        with suppress(OSError, BrokenProcessPool):  # a full disk, or a worker that was killed
            self.find(pipe.recv(), pipe)
        pipe.send((None if self.shared else self.best, self.runs, self.shared))
        pipe.recv()  # until the other side ends this process

    def find(self, order: Order, pipe: Connection | None = None) -> None:
        """Searches until a run is good enough, or the time is over."""
        self._begin(order)
        running = dict[Future[SmallRun | None], Candidate | None]()
        executor, room = workers.start(PLACES), workers.Room()
        while time.monotonic() < self._end and not (self._is_good(self.best) or self.shared):
            if pipe and pipe.poll():
                self._begin(pipe.recv())
            if len(running) < PLACES and room.has_another(len(running), bool(self._due)):
                options, candidate = self._next()
                self.runs += 1
                folder = self._folder / str(self.runs)
                running[executor.submit(attempt, options, folder)] = candidate
            pause = 0 if self._due else LOOK
            for future in wait(running, pause, FIRST_COMPLETED).done:
                self._take(future.result(), running.pop(future))
            self.shared = self._usage.shared()
        run = self._current
        if run and not self.best and not self._is_guess(run):
            self.best = run._replace(repeated=REPEATS if run.options.simulate else None)

    def _begin(self, order: Order) -> None:
        self._order = order
        self._end = time.monotonic() + order.seconds
        self._given = replace(
            order.given, test_count=1, availability=None, verbose=False,
            log_stderr=False, log_net_send=False, log_net_recv=False, notes=(), command=(),
            search=None, small=True, quiet=False,
        )  # fmt: skip
        self._simulates = (
            not order.given.simulate and can_be_simulated(order.given.bin)
            and not PROCESSES.search(order.given.bin.read_bytes())
        )  # fmt: skip
        self.wanted = order.wanted or self.wanted

    def _is_guess(self, run: SmallRun) -> bool:
        given = self._given
        return run.options.simulate != given.simulate or not (
            run.is_sure or run.options.recovery == given.recovery
        )

    def _is_good(self, run: SmallRun | None) -> bool:
        """Tells whether a run can be shown. The longer a search takes, the longer it may be."""
        passed = time.monotonic() - self._since
        most = [lines for seconds, lines in PATIENCE if seconds <= passed][-1]
        return run is not None and self._is_wanted(run) and len(run.lines) <= most

    def _next(self) -> tuple[Options, Candidate | None]:
        """Returns the next test, and the run that it repeats, if any.

        A run is repeated before it is shown. A guess is repeated at once, as that may take long.
        """
        now, run, given = time.monotonic(), self._current, self._given
        if run and (not self._candidate or self._candidate.run is not run):
            is_guess = self._is_guess(run)
            if now >= self._next_repeat if is_guess else self._is_good(run):
                self._candidate, self._next_repeat = Candidate(run, is_guess), now + PAUSE
                self._due += [self._candidate] * REPEATS
        if not self._due:
            return self._draw(), None
        candidate = self._due.popleft()
        options = replace(candidate.run.options, simulate=given.simulate, recovery=given.recovery)
        return options, candidate

    def _draw(self) -> Options:
        """Returns the next test to try: with less than the last one that failed, or a new one."""
        if self._current and self._random.random() > FRESH:
            if new := next(self._smaller, None):
                self._tried += 1
                return new
            self._current = None
        given = self._given
        if self._simulates and self._random.random() > REAL:
            given = replace(given, simulate=True)
        if WORKLOADS[given.workload].final_operation and not given.simulate:
            given = replace(given, recovery=SHORT_RECOVERY)
        least = 1.0
        if not (self.best or self._current) and self.runs % 2:
            least += self.runs / HARD
        return draw(given, self._random, self._order.start or 0, least)

    def _is_wanted(self, run: SmallRun) -> bool:
        return not self.wanted or run.failure.is_like(self.wanted)

    def _rank(self, run: SmallRun) -> tuple[float, ...]:
        """The smallest run is the best one, if it fails as is wanted."""
        return not self._is_wanted(run), *run.size

    def _take(self, run: SmallRun | None, candidate: Candidate | None) -> None:
        """Takes the outcome of a test.

        A node that cannot serve at all is told by the given test.
        """
        is_serving = self._order.start is not None and run and run.steps
        if run and (is_serving or run.failure.kind == INVALID):
            self.wanted = self.wanted or run.failure
            if not self._is_guess(run):
                self._since = min(self._since, time.monotonic())
            if not self._current or self._rank(run) < self._rank(self._current):
                self._current = run
                parts = run.until_failure, run.steps, run.guilty
                self._smaller, self._tried = shrink(*parts, self._random, self._tried), 0
        if candidate:
            candidate.repeats.append(run)
            if len(candidate.repeats) == REPEATS:
                self._decide(candidate)

    def _decide(self, candidate: Candidate) -> None:
        """Decides on a run whose test was repeated."""
        run = candidate.run
        repeats = [other for other in candidate.repeats
                   if other and other.failure.is_like(run.failure)]  # fmt: skip
        if not repeats and candidate.is_guess:  # it was wrong
            self._simulates = self._simulates and not run.options.simulate
            self._current = None if self._current is run else self._current
            return
        best = min(repeats if candidate.is_guess else [run, *repeats], key=self._rank)
        best = best._replace(repeated=len(repeats))
        if not self.best or self._rank(best) < self._rank(self.best):
            self.best = best

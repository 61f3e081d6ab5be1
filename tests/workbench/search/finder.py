"""Finds the smallest test that fails, in a process beside the one that shows it."""

from __future__ import annotations

import time
from collections import deque
from concurrent.futures import FIRST_COMPLETED, Future, wait
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from dataclasses import dataclass, field, replace
from multiprocessing.connection import Connection
from pathlib import Path

from workbench.model.options import Options
from workbench.search import workers
from workbench.search.attempt import REPEATS, SmallRun, attempt
from workbench.search.explorer import Explorer
from workbench.search.goal import Goal, SearchRequest
from workbench.search.shared import Usage

POLL_SECONDS = 0.03  # between two looks at a test, and at the cores
SECONDS_BETWEEN_GUESSES = 1.0  # to prove each guess at once would leave no time to shrink it
MAX_PARALLEL_TESTS = 24  # most of them wait for their nodes


@dataclass
class Candidate:
    """A small run that may be shown, and the outcomes of its repetitions so far."""

    run: SmallRun
    repeats: list[SmallRun | None] = field(default_factory=list)


def serve(folder: Path, pipe: Connection) -> None:
    """Searches as a pipe requests. Sends back the best run, the count of tests, and a conflict."""
    finder = Finder(folder, pipe.recv())
    with suppress(OSError, BrokenProcessPool):  # a full disk, or a worker that was killed
        finder.find(pipe)
    pipe.send((None if finder.conflict else finder.best, finder.count, finder.conflict))
    pipe.recv()  # until the other side ends this process


class Finder:
    """Runs many tests at a time. A run that fails gets on in three steps:

    1. It is the explorer's smallest run, until a part of it fails, too.
    2. It becomes a candidate, whose test is repeated: if it meets the goal, or is only a guess.
    3. It becomes the best run, unless it was a guess that no repetition proves.
    """

    def __init__(self, folder: Path, request: SearchRequest) -> None:
        self._folder, self._usage = folder, Usage(folder)
        self._goal = Goal(request)
        self._explorer = Explorer(self._goal, request.given.seed)
        self._last_nominee: SmallRun | None = None
        self._next_guess_at = 0.0
        self._repetitions = deque[Candidate]()  # those that have not begun
        self.best: SmallRun | None = None
        self.count = 0  # of the tests that were begun
        self.conflict = ""  # a file or port that tests use at once: their failures prove nothing

    def find(self, requests: Connection | None = None) -> None:
        """Searches until the goal is met, or the time is over."""
        goal, running = self._goal, dict[Future[SmallRun | None], Candidate | None]()
        executor, room = workers.start(MAX_PARALLEL_TESTS), workers.Room()
        while time.monotonic() < goal.deadline and not (goal.is_met_by(self.best) or self.conflict):
            if requests and requests.poll():
                goal.follow(requests.recv())
            is_urgent = bool(self._repetitions)
            if len(running) < MAX_PARALLEL_TESTS and room.admit(len(running), is_urgent):
                test, candidate = self._next_test()
                self.count += 1
                running[executor.submit(attempt, test, self._folder / str(self.count))] = candidate
            timeout = 0 if self._repetitions else POLL_SECONDS
            for future in wait(running, timeout, FIRST_COMPLETED).done:
                self._take_outcome(future.result(), running.pop(future))
            self.conflict = self._usage.shared()
        run = self._explorer.smallest
        if run and not self.best and not goal.is_guess(run):  # no time is left to repeat it
            self.best = run._replace(repeated=REPEATS if run.options.simulate else None)

    def _next_test(self) -> tuple[Options, Candidate | None]:
        """Returns the next test, and the candidate that it repeats, if any."""
        self._nominate(self._explorer.smallest)
        if not self._repetitions:
            return self._explorer.next_test(self.count, has_result=bool(self.best)), None
        candidate, given = self._repetitions.popleft(), self._goal.given
        test = replace(candidate.run.options, simulate=given.simulate, recovery=given.recovery)
        return test, candidate

    def _nominate(self, run: SmallRun | None) -> None:
        """Makes a run a candidate, if it is due. A guess is due early, as its proof takes long."""
        if not run or run is self._last_nominee:
            return
        now, is_guess = time.monotonic(), self._goal.is_guess(run)
        is_due = now >= self._next_guess_at if is_guess else self._goal.is_met_by(run)
        if is_due:
            self._last_nominee, self._next_guess_at = run, now + SECONDS_BETWEEN_GUESSES
            self._repetitions += [Candidate(run)] * REPEATS

    def _take_outcome(self, run: SmallRun | None, candidate: Candidate | None) -> None:
        """Takes the run of a test that has failed, or None of one that has passed."""
        if run and self._goal.is_relevant(run):
            self._goal.note(run)
            self._explorer.offer(run)
        if candidate:
            candidate.repeats.append(run)
            if len(candidate.repeats) == REPEATS:
                self._decide(candidate)

    def _decide(self, candidate: Candidate) -> None:
        """Makes a candidate the best run, or the smallest of its repetitions that failed alike."""
        run, rank = candidate.run, self._goal.rank
        failures = filter(None, candidate.repeats)
        alike = [repeat for repeat in failures if repeat.failure.is_like(run.failure)]
        proven = alike if self._goal.is_guess(run) else [run, *alike]
        if not proven:
            self._explorer.reject(run)
            return
        best = min(proven, key=rank)._replace(repeated=len(alike))
        if not self.best or rank(best) < rank(self.best):
            self.best = best

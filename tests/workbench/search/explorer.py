"""Chooses the next test to try: a part of the smallest one that has failed, or a new one."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property
from random import Random

from workbench.model.options import Options
from workbench.run.program import can_be_simulated
from workbench.search.attempt import SmallRun
from workbench.search.goal import Goal
from workbench.search.trials import draw, shrink
from workbench.workloads import WORKLOADS

NEW_TEST_SHARE = 0.25  # of the tests, while one that failed is made smaller
REAL_NODE_SHARE = 0.2  # of the new tests, if the nodes can be simulated
SHORT_RECOVERY_SECONDS = 1.0
TESTS_PER_SIZE = 30  # after so many tests without a failure, half of the next ones are one larger
STARTS_PROCESSES = re.compile(rb"\b(fork|set(sid|pgrp|pgid)|system|subprocess|multiprocessing)\b")


class Explorer:
    """Draws tests until one fails. From then on, it mostly tries parts of the smallest failure."""

    def __init__(self, goal: Goal, seed: int) -> None:
        self._goal, self._random = goal, Random(seed)
        self.smallest: SmallRun | None = None  # None again when no part of it is left to try
        self._parts: Iterator[Options] = iter(())
        self._parts_tried = 0

    @cached_property
    def _may_simulate(self) -> bool:
        """Whether simulated nodes may stand in for real ones. OSError if the program is gone."""
        given = self._goal.given
        return (
            not given.simulate
            and can_be_simulated(given.bin)
            and not STARTS_PROCESSES.search(given.bin.read_bytes())
        )

    def next_test(self, count: int, has_result: bool) -> Options:
        """Returns a test to try. `count` tests were begun; `has_result` if one can be shown."""
        if self.smallest and self._random.random() > NEW_TEST_SHARE:
            if part := next(self._parts, None):
                self._parts_tried += 1
                return part
            self.smallest = None
        needs_larger_test = not (has_result or self.smallest) and count % 2 == 1
        min_size = 1 + count / TESTS_PER_SIZE if needs_larger_test else 1
        return draw(self._faster_test(), self._random, self._goal.startup or 0, min_size)

    def _faster_test(self) -> Options:
        """Returns the given test, with simulated nodes or a short recovery if that is possible."""
        test = self._goal.given
        if self._may_simulate and self._random.random() > REAL_NODE_SHARE:
            return replace(test, simulate=True)
        if WORKLOADS[test.workload].final_operation and not test.simulate:
            return replace(test, recovery=SHORT_RECOVERY_SECONDS)
        return test

    def offer(self, run: SmallRun) -> None:
        """Goes on with the parts of this run, if it is better than the smallest one so far."""
        if not self.smallest or self._goal.rank(run) < self._goal.rank(self.smallest):
            self.smallest = run
            test, tried = run.until_failure, self._parts_tried
            self._parts = shrink(test, run.steps, run.guilty, self._random, tried)
            self._parts_tried = 0

    def reject(self, guess: SmallRun) -> None:
        """Gives up a guess that has proved wrong. If it was simulated, later tests are not."""
        if guess.options.simulate:
            self._may_simulate = False
        if self.smallest is guess:
            self.smallest = None

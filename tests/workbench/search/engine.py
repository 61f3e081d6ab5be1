"""The search engine: generates trials until one fails, shrinks it, and reruns the result.

To save time, a trial may take a shortcut: it may simulate nodes that are real in the original test,
or give them less time to recover. If the shortcut could have caused the failure, the counterexample
is *unconfirmed*. Every counterexample is rerun without shortcuts, which confirms or rejects it, and
measures how reliably it reproduces.

Trials run side by side, so they can disturb each other through a fixed file or port. A
counterexample therefore fails a passing test only if it also fails alone (`Engine.rerun_alone`).
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from functools import cached_property
from random import Random

from workbench.model.options import Options
from workbench.search.generate import as_trial, can_simulate_trials, generate
from workbench.search.shrink import Shrinker
from workbench.search.trial import Counterexample, Failure, Outcome
from workbench.search.workers import Throttle, Workers
from workbench.workloads import WORKLOADS

POLL_SECONDS = 0.03
MAX_PARALLEL_TRIALS = 24  # exceeds the core count because real-time trials are mostly idle
RERUNS = 3  # reruns per counterexample; real nodes are not deterministic
CONFIRM_INTERVAL_SECONDS = 1.0  # confirming every counterexample would leave no time to shrink

GENERATE_PROBABILITY = 0.25  # the chance of trying a new random trial instead of shrinking
REAL_NODES_PROBABILITY = 0.2  # some bugs do not appear in a simulation
SHORT_RECOVERY_SECONDS = 1.0
TRIALS_PER_SIZE = 30  # until a trial fails, the minimum size grows by one per this many trials


@dataclass
class Candidate:
    """A counterexample that is being rerun."""

    example: Counterexample
    reruns: list[Outcome] = field(default_factory=list)


class Engine:
    """Searches for a counterexample to the `original` test.

    `startup` is how many seconds the nodes need before they can serve requests. `target` is the
    failure to reproduce; by default, the first one found.

    A counterexample goes through three stages:

    1. It is shrunk until a smaller counterexample replaces it.
    2. Once it is fully shrunk, or due for confirmation, it is rerun as a candidate.
    3. Unless the reruns reject it, it is compared with the best counterexample so far. The better
       of the two becomes the result of the search.
    """

    def __init__(self, original: Options, startup: float, target: Failure | None) -> None:
        self._original = as_trial(original)
        self._startup, self._target = startup, target
        self._rng = Random(original.seed)
        self._trial_count = 0
        self.checked_count = 0  # the trials that have finished, and were not discarded
        self._shrinker: Shrinker | None = None
        self._last_candidate: Counterexample | None = None
        self._next_confirmation_at = time.monotonic() + CONFIRM_INTERVAL_SECONDS
        self._rerun_queue = deque[Candidate]()
        # For each running trial, the candidate that it reruns or the shrinker that produced it.
        self._origins: Collection[object] = ()
        self._best: Counterexample | None = None
        # The number of operations in the last fully shrunk counterexample.
        self._minimal_op_count = -1

    def run(
        self, workers: Workers[Options, Outcome], seconds: float, is_skipped: Callable[[], bool]
    ) -> Counterexample | None:
        """Searches until it has a minimal counterexample, time runs out, or `is_skipped()`.

        Returns the best counterexample. If no reruns have finished, that may be an unconfirmed one.
        """
        deadline = time.monotonic() + seconds
        throttle = Throttle()
        self._origins = workers.running.values()  # a view, so it stays up to date

        while time.monotonic() < deadline and not is_skipped() and not self._is_done():
            running = len(self._origins)
            is_urgent = bool(self._rerun_queue)
            is_admitted = running < MAX_PARALLEL_TRIALS and throttle.admit(running, is_urgent)
            if is_admitted:
                trial, origin = self._next_trial()
                workers.submit(trial, origin)
                self._trial_count += 1

            timeout = 0 if is_admitted and self._rerun_queue else POLL_SECONDS
            for outcome, origin in workers.finished(timeout):
                self._on_trial_done(outcome or "discarded", origin)

        return self._best or self._fallback()

    def rerun_alone(
        self,
        example: Counterexample,
        workers: Workers[Options, Outcome],
        is_skipped: Callable[[], bool],
    ) -> Counterexample | None:
        """Reruns a counterexample on idle workers, up to RERUNS times or until `is_skipped()`.

        Returns the first rerun that fails, if any. One bug can show in several ways.
        """
        for _ in range(RERUNS):
            workers.submit(self._without_shortcuts(example.options), None)
            while workers.running:
                if is_skipped():
                    return None
                for rerun, _ in workers.finished(POLL_SECONDS):
                    if isinstance(rerun, Counterexample):
                        return rerun._replace(reproductions=example.reproductions or None)
        return None

    def is_minimal(self) -> bool:
        """Whether no operation can be removed from the best counterexample."""
        return self._best is not None and len(self._best.ops) <= self._minimal_op_count

    def _is_done(self) -> bool:
        is_on_target = self._best is not None and self._is_on_target(self._best)
        return is_on_target and self.is_minimal() and not self._is_rerunning()

    def _is_rerunning(self) -> bool:
        if self._rerun_queue:
            return True
        return any(isinstance(origin, Candidate) for origin in self._origins)

    def _fallback(self) -> Counterexample | None:
        """Returns the counterexample that was being shrunk or rerun when the search ended."""
        example = self._shrinker.example if self._shrinker else self._last_candidate
        if not example or self.is_unconfirmed(example):
            return example
        # A simulation is deterministic, so every rerun would have failed.
        return example._replace(reproductions=RERUNS if example.options.simulate else None)

    # Choosing the next trial

    def _next_trial(self) -> tuple[Options, Candidate | Shrinker | None]:
        """Returns the next trial, and the candidate or shrinker that it comes from, if any."""
        if self._best and not self._shrinker and not self.is_minimal() and not self._is_rerunning():
            self._shrinker = Shrinker(self._best, self._rng)  # a smaller candidate was rejected
        shrinker = self._shrinker

        # Reruns are slow, so they overlap with shrinking, but they start at a limited rate.
        if shrinker and time.monotonic() >= self._next_confirmation_at:
            self._queue_reruns(shrinker.example)
        if self._rerun_queue:
            candidate = self._rerun_queue.popleft()
            return self._without_shortcuts(candidate.example.options), candidate

        if shrinker and (self._best or self._rng.random() > GENERATE_PROBABILITY):
            if trial := shrinker.next_trial():
                return trial, shrinker
            if shrinker not in self._origins:  # all of the shrinker's trials have finished
                self._on_fully_shrunk(shrinker.example)
        return self._generate(), None

    def _on_fully_shrunk(self, example: Counterexample) -> None:
        self._shrinker = None
        self._minimal_op_count = len(example.ops)
        self._queue_reruns(example)

    def _queue_reruns(self, example: Counterexample) -> None:
        if example is not self._last_candidate:
            self._last_candidate = example
            self._next_confirmation_at = time.monotonic() + CONFIRM_INTERVAL_SECONDS
            self._rerun_queue += [Candidate(example)] * RERUNS

    def _generate(self) -> Options:
        """Returns a random trial. Until a trial fails, every other trial has a growing size."""
        has_counterexample = bool(self._best or self._shrinker)
        should_grow = not has_counterexample and self._trial_count % 2 == 1
        min_size = 1 + self._trial_count / TRIALS_PER_SIZE if should_grow else 1
        base = self._with_shortcut(self._original)
        return generate(base, self._rng, self._startup, min_size)

    @cached_property
    def _may_simulate(self) -> bool:
        return can_simulate_trials(self._original)

    def _with_shortcut(self, trial: Options) -> Options:
        if self._may_simulate and self._rng.random() > REAL_NODES_PROBABILITY:
            return replace(trial, simulate=True)
        if WORKLOADS[trial.workload].final_operation and not trial.simulate:
            return replace(trial, recovery=SHORT_RECOVERY_SECONDS)
        return trial

    def _without_shortcuts(self, trial: Options) -> Options:
        return replace(trial, simulate=self._original.simulate, recovery=self._original.recovery)

    # Handling the outcome of a trial

    def _on_trial_done(self, outcome: Outcome, origin: object) -> None:
        if outcome == "discarded":
            if isinstance(origin, Candidate):
                self._rerun_queue.append(origin)
            return

        self.checked_count += 1
        if isinstance(origin, Candidate):  # shrinking goes on with the shortcut, which is faster
            origin.reruns.append(outcome)
            if len(origin.reruns) == RERUNS:
                self._on_reruns_done(origin)
        elif isinstance(outcome, Counterexample):
            self._on_counterexample(outcome)

    def _on_counterexample(self, example: Counterexample) -> None:
        if not self._target:
            self._target = example.failure

        current = self._shrinker
        rival = current.example if current else self._last_candidate
        if not rival or self._rank(example) < self._rank(rival):
            already_tried = current.tried if current else 0
            self._shrinker = Shrinker(example, self._rng, postpone=already_tried)

    def _on_reruns_done(self, candidate: Candidate) -> None:
        example = candidate.example
        reproduced = [
            rerun
            for rerun in candidate.reruns
            if isinstance(rerun, Counterexample) and rerun.failure.matches(example.failure)
        ]
        confirmed = reproduced if self.is_unconfirmed(example) else [example, *reproduced]
        if not confirmed:
            self._reject(example)
            return

        smallest = min(confirmed, key=self._rank)
        if not self._best or self._rank(smallest) < self._rank(self._best):
            self._best = smallest._replace(reproductions=len(reproduced))

    def _reject(self, example: Counterexample) -> None:
        """Drops a false positive. If it came from a simulation, later trials use real nodes."""
        if example.options.simulate:
            self._may_simulate = False
        self._minimal_op_count = -1
        self._last_candidate = None
        if self._shrinker and self._shrinker.example is example:
            self._shrinker = None

    # Evaluating counterexamples

    def is_unconfirmed(self, example: Counterexample) -> bool:
        """Whether a shortcut could have caused the failure."""
        was_simulated = example.options.simulate != self._original.simulate
        was_rushed = example.options.recovery != self._original.recovery
        return was_simulated or (was_rushed and example.depends_on_recovery)

    def _is_on_target(self, example: Counterexample) -> bool:
        return not self._target or example.failure.matches(self._target)

    def _rank(self, example: Counterexample) -> tuple[float, ...]:
        """A sort key: counterexamples for the target failure come first, then smaller ones."""
        is_off_target = not self._is_on_target(example)
        return (is_off_target, *example.size)

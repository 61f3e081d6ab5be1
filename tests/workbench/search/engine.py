"""The search engine: generates trials until one fails, shrinks it, and reruns the result.

To save time, a trial may take a shortcut: it may simulate nodes that are real in the original test,
or give them less time to recover. If the shortcut could have caused the failure, the counterexample
is *unconfirmed*. Every counterexample is rerun without shortcuts, which confirms or rejects it, and
measures how reliably it reproduces.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from typing import NamedTuple

from workbench.model.options import Options
from workbench.report.trace import MAX_LINES
from workbench.search import workers
from workbench.search.generate import as_trial, can_simulate_trials, generate
from workbench.search.sandbox import Denial, Sandbox
from workbench.search.shrink import Shrinker
from workbench.search.trial import INVALID, Counterexample, Failure, run_trial
from workbench.workloads import WORKLOADS

POLL_SECONDS = 0.03
MAX_PARALLEL_TRIALS = 24  # exceeds the core count because real-time trials are mostly idle
RERUNS = 3  # reruns per counterexample; real nodes are not deterministic
CONFIRM_INTERVAL_SECONDS = 1.0  # confirming every counterexample would leave no time to shrink

GENERATE_PROBABILITY = 0.25  # the chance of trying a new random trial instead of shrinking
REAL_NODES_PROBABILITY = 0.2  # some bugs do not appear in a simulation
SHORT_RECOVERY_SECONDS = 1.0
TRIALS_PER_SIZE = 30  # until a trial fails, the minimum size grows by one per this many trials

# Maps the seconds since the first confirmed failure to the longest acceptable trace, in lines. The
# limit is relaxed over time so that the user does not wait long for a short trace.
MAX_LINES_BY_SECONDS = {0: 4, 1: 12, 2: MAX_LINES, 3: math.inf}


class Request(NamedTuple):
    """What to search for. A later request updates a search that is already running."""

    original: Options
    startup: float | None = None  # seconds until the nodes can serve requests, if known
    seconds: float = math.inf  # the time limit of the search
    target: Failure | None = None  # the failure to reproduce; by default, the first one found


class Result(NamedTuple):
    """The state of a search, sent after each smaller counterexample and when the search ends."""

    counterexample: Counterexample | None = None
    trial_count: int = 0
    is_minimal: bool = False
    is_final: bool = False
    denial: Denial | None = None  # why the sandbox stopped the search


@dataclass
class Candidate:
    """A counterexample that is being rerun."""

    example: Counterexample
    reruns: list[Counterexample | None] = field(default_factory=list)  # None if the rerun passed


def serve(folder: Path, sandbox: Sandbox | None, pipe: Connection) -> None:
    """The main function of the search process: receives `Request`s, and sends `Result`s."""
    for result in Engine(folder, pipe.recv(), sandbox).run(pipe):
        pipe.send(result)
    pipe.recv()  # block until the parent kills this process and its running trials


class Engine:
    """Runs trials in parallel, in subdirectories of `folder`.

    A counterexample goes through three stages:

    1. It is shrunk until a smaller counterexample replaces it.
    2. Once it is small enough, fully shrunk, or due for confirmation, it is rerun as a candidate.
    3. Unless the reruns reject it, it is compared with the best counterexample so far. The better
       of the two becomes the result of the search.
    """

    def __init__(self, folder: Path, request: Request, sandbox: Sandbox | None = None) -> None:
        self._folder, self._sandbox = folder, sandbox
        self._rng = Random(request.original.seed)
        self._target: Failure | None = None
        self._apply(request)

        self._trial_count = 0
        self._first_failure_at = math.inf
        self._shrinker: Shrinker | None = None
        self._last_candidate: Counterexample | None = None
        self._next_confirmation_at = 0.0
        self._rerun_queue = deque[Candidate]()
        # Maps each running trial to the candidate that it reruns or the shrinker that produced it.
        self._running = dict[Future[Counterexample | None], Candidate | Shrinker | None]()
        self._best: Counterexample | None = None
        # The number of operations in the last fully shrunk counterexample.
        self._minimal_op_count = -1

    def _apply(self, request: Request) -> None:
        self._original = as_trial(request.original)
        self._startup = request.startup
        self._deadline = time.monotonic() + request.seconds
        self._target = request.target or self._target

    def run(self, requests: Connection | None = None) -> Iterator[Result]:
        """Searches until it has a minimal counterexample that is short enough, or time runs out."""
        throttle, sandbox = workers.Throttle(), self._sandbox
        running, reported, denial = self._running, None, None
        # The disk may fill up, the user may delete the program, or a worker may be killed.
        with suppress(OSError, BrokenProcessPool):
            pool = (sandbox or workers).pool(MAX_PARALLEL_TRIALS)
            while time.monotonic() < self._deadline:
                if requests and requests.poll():
                    self._apply(requests.recv())
                is_urgent = bool(self._rerun_queue)
                if len(running) < MAX_PARALLEL_TRIALS and throttle.admit(len(running), is_urgent):
                    trial, origin = self._next_trial()
                    self._trial_count += 1
                    folder = self._folder / str(self._trial_count)
                    running[pool.submit(run_trial, trial, folder)] = origin
                timeout = 0 if self._rerun_queue else POLL_SECONDS
                for future in wait(running, timeout, FIRST_COMPLETED).done:
                    self._on_trial_done(future.result(), running.pop(future))
                if sandbox and (denial := sandbox.denial):
                    break
                if self._best and self._is_good_enough(self._best):
                    if self._is_minimal() and not self._is_rerunning():
                        break
                    if self._best is not reported:
                        reported = self._best
                        yield Result(reported, self._trial_count)
        # After a denial, the nodes hang, so their failures prove nothing.
        example = None if denial else self._best or self._fallback()
        yield Result(example, self._trial_count, self._is_minimal(), True, denial)

    def _is_minimal(self) -> bool:
        return self._best is not None and len(self._best.ops) <= self._minimal_op_count

    def _is_rerunning(self) -> bool:
        origins = [*self._rerun_queue, *self._running.values()]
        return any(isinstance(origin, Candidate) for origin in origins)

    def _fallback(self) -> Counterexample | None:
        """Returns the counterexample that is still being shrunk, or None if it is unconfirmed.

        This is the result if the search ends before any counterexample has been rerun.
        """
        if not self._shrinker or self._is_unconfirmed(self._shrinker.example):
            return None
        example = self._shrinker.example
        # A simulation is deterministic, so every rerun would have failed.
        return example._replace(reproductions=RERUNS if example.options.simulate else None)

    # Choosing the next trial

    def _next_trial(self) -> tuple[Options, Candidate | Shrinker | None]:
        """Returns the next trial, and the candidate or shrinker that it comes from, if any."""
        if self._best and not (self._shrinker or self._is_minimal() or self._is_rerunning()):
            self._shrinker = Shrinker(self._best, self._rng)  # a smaller candidate was rejected
        shrinker = self._shrinker
        if shrinker and self._is_due_for_reruns(shrinker.example):
            self._queue_reruns(shrinker.example)
        if self._rerun_queue:
            candidate = self._rerun_queue.popleft()
            return self._without_shortcuts(candidate.example.options), candidate
        if shrinker and (self._best or self._rng.random() > GENERATE_PROBABILITY):
            if trial := shrinker.next_trial():
                return trial, shrinker
            if shrinker not in self._running.values():  # all of the shrinker's trials have finished
                self._on_fully_shrunk(shrinker.example)
        return self._generate(), None

    def _on_fully_shrunk(self, example: Counterexample) -> None:
        self._shrinker = None
        self._minimal_op_count = len(example.ops)
        if self._is_on_target(example):
            self._queue_reruns(example)

    def _is_due_for_reruns(self, example: Counterexample) -> bool:
        """Whether to rerun `example` now instead of waiting until it is fully shrunk.

        Reruns are slow, so they overlap with shrinking, but they start at a limited rate.
        """
        is_due = time.monotonic() >= self._next_confirmation_at
        if self._is_unconfirmed(example):
            return is_due
        is_first = not ((self._best and self._is_good_enough(self._best)) or self._is_rerunning())
        return self._is_good_enough(example) and (is_due or is_first)

    def _queue_reruns(self, example: Counterexample) -> None:
        if example is not self._last_candidate:
            self._last_candidate = example
            self._next_confirmation_at = time.monotonic() + CONFIRM_INTERVAL_SECONDS
            self._rerun_queue += [Candidate(example)] * RERUNS

    def _generate(self) -> Options:
        """Returns a random trial. Until a trial fails, every other trial has a growing size."""
        should_grow = not (self._best or self._shrinker) and self._trial_count % 2 == 1
        min_size = 1 + self._trial_count / TRIALS_PER_SIZE if should_grow else 1
        base = self._with_shortcut(self._original)
        return generate(base, self._rng, self._startup or 0, min_size)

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

    def _on_trial_done(self, example: Counterexample | None, origin: object) -> None:
        """Handles the outcome of a trial. `example` is None if the trial passed."""
        if example and self._is_relevant(example):
            self._on_counterexample(example)
        if isinstance(origin, Candidate):
            origin.reruns.append(example)
            if len(origin.reruns) == RERUNS:
                self._on_reruns_done(origin)

    def _on_counterexample(self, example: Counterexample) -> None:
        self._target = self._target or example.failure
        if not self._is_unconfirmed(example):
            self._first_failure_at = min(self._first_failure_at, time.monotonic())
        current = self._shrinker
        if not current or self._rank(example) < self._rank(current.example):
            self._shrinker = Shrinker(example, self._rng, current.tried if current else 0)

    def _on_reruns_done(self, candidate: Candidate) -> None:
        example = candidate.example
        reproduced = [
            rerun for rerun in candidate.reruns if rerun and rerun.failure.matches(example.failure)
        ]
        confirmed = reproduced if self._is_unconfirmed(example) else [example, *reproduced]
        if not confirmed:
            self._reject(example)
            return
        smallest = min(confirmed, key=self._rank)._replace(reproductions=len(reproduced))
        if not self._best or self._rank(smallest) < self._rank(self._best):
            self._best = smallest

    def _reject(self, example: Counterexample) -> None:
        """Drops a false positive. If it came from a simulation, later trials use real nodes."""
        if example.options.simulate:
            self._may_simulate = False
        self._minimal_op_count = -1
        if self._shrinker and self._shrinker.example is example:
            self._shrinker = None

    # Evaluating counterexamples

    def _is_relevant(self, example: Counterexample) -> bool:
        """Whether a failure is worth shrinking.

        A node that fails before serving any request is ignored, because the original test reports
        that failure.
        """
        has_served = self._startup is not None and bool(example.ops)
        return example.failure.kind == INVALID or has_served

    def _is_unconfirmed(self, example: Counterexample) -> bool:
        """Whether a shortcut could have caused the failure."""
        was_simulated = example.options.simulate != self._original.simulate
        was_rushed = example.options.recovery != self._original.recovery
        return was_simulated or (was_rushed and example.depends_on_recovery)

    def _is_on_target(self, example: Counterexample) -> bool:
        return not self._target or example.failure.matches(self._target)

    def _is_good_enough(self, example: Counterexample) -> bool:
        elapsed = time.monotonic() - self._first_failure_at
        limits = [lines for seconds, lines in MAX_LINES_BY_SECONDS.items() if seconds <= elapsed]
        return self._is_on_target(example) and len(example.trace) <= max(limits, default=0)

    def _rank(self, example: Counterexample) -> tuple[float, ...]:
        """A sort key: counterexamples for the target failure come first, then smaller ones."""
        return not self._is_on_target(example), *example.size

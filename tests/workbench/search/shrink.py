"""Shrinks a counterexample.

A shrink pass yields trials that are each simpler than the counterexample in one respect. The engine
runs these trials, and starts a new `Shrinker` whenever a trial produces a smaller counterexample.
To add a pass, write a generator and list it in PASSES.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice
from random import Random

from workbench.model import schedule
from workbench.model.options import DEFAULTS, Options
from workbench.model.schedule import ScheduledOp
from workbench.search.generate import SEEDS
from workbench.search.trial import MIN_SECONDS, Counterexample, rounded
from workbench.workloads import WORKLOADS

# Options that shrinking tries to reset to their defaults. A correct node does not rely on them.
OPTIONAL_OPTIONS = (
    "latency",
    "latency_dist",
    "nemesis_interval",
    "partition_kinds",
    "loss",
    "duplicate",
    "strict",
    "data_dirs",
)


def remove_all_operations(example: Counterexample) -> Iterator[Options]:
    """Removes every operation. Nodes can fail without requests, such as by electing two leaders."""
    if example.ops:
        yield replace(example.replay, schedule="", rate=0)


def remove_faults(example: Counterexample) -> Iterator[Options]:
    if example.replay.nemesis:
        yield replace(example.replay, nemesis=())


def remove_extra_clients(example: Counterexample) -> Iterator[Options]:
    trial = example.replay
    minimum = WORKLOADS[trial.workload].threads_per_node
    if trial.concurrency // trial.node_count > minimum:
        yield replace(trial, concurrency=trial.node_count * minimum)


def remove_one_node(example: Counterexample) -> Iterator[Options]:
    trial = example.replay
    clients_per_node = trial.concurrency // trial.node_count
    node_count = trial.node_count - 1
    if node_count > 0:
        yield replace(
            trial,
            node_count=node_count,
            nodes=trial.nodes[:node_count],
            concurrency=node_count * clients_per_node,
        )


def keep_only_witness(example: Counterexample) -> Iterator[Options]:
    if example.witness:
        yield _with_ops(example, example.witness)


def remove_initial_delay(example: Counterexample) -> Iterator[Options]:
    if example.ops and example.ops[0].time > MIN_SECONDS:
        yield _rescheduled(example, skip=example.ops[0].time)


def double_speed(example: Counterexample) -> Iterator[Options]:
    if example.replay.time_limit > 2 * MIN_SECONDS:
        yield _rescheduled(example, speed=2)


def remove_operations(example: Counterexample) -> Iterator[Options]:
    """Delta debugging: removes each half, then each quarter, and so on down to each operation."""
    ops = example.ops
    size = len(ops) // 2
    while size > 0:
        for start in range(0, len(ops), size):
            yield _with_ops(example, ops[:start] + ops[start + size :])
        size //= 2


def remove_micro_operations(example: Counterexample) -> Iterator[Options]:
    ops = example.ops
    for i, op in enumerate(ops):
        if op.f == "txn" and len(op.value) > 1:
            for j in range(len(op.value)):
                shorter = op._replace(value=op.value[:j] + op.value[j + 1 :])
                yield _with_ops(example, [*ops[:i], shorter, *ops[i + 1 :]])


def reset_options(example: Counterexample) -> Iterator[Options]:
    """Resets options to their defaults, to shorten the command that reproduces the failure."""
    if example.replay != example.options:
        yield example.replay
    for name in OPTIONAL_OPTIONS:
        if getattr(example.replay, name) != DEFAULTS[name]:
            yield replace(example.replay, **{name: DEFAULTS[name]})


# The passes with the largest reductions come first.
PASSES = (
    remove_all_operations,
    remove_faults,
    remove_extra_clients,
    remove_one_node,
    keep_only_witness,
    remove_initial_delay,
    double_speed,
    remove_operations,
    remove_micro_operations,
    reset_options,
)


class Shrinker:
    """Produces the trials of all shrink passes for one counterexample.

    The first `postpone` trials are moved to the end. The engine sets `postpone` to the number of
    trials that it tried on the previous counterexample, because reductions that did not work on
    that counterexample are unlikely to work on this one.
    """

    def __init__(self, example: Counterexample, rng: Random, postpone: int = 0) -> None:
        self.example = example
        self.tried = 0
        self._trials = self._all_trials(rng, postpone)

    def next_trial(self) -> Options | None:
        """Returns the next trial, or None once all passes are exhausted."""
        trial = next(self._trials, None)
        if trial:
            self.tried += 1
        return trial

    def _all_trials(self, rng: Random, postpone: int) -> Iterator[Options]:
        yield from islice(self._run_passes(), postpone, None)
        yield from islice(self._run_passes(), postpone)
        # A reduction also changes the timing, which can hide the bug. Retry each with a new seed.
        for trial in self._run_passes():
            yield replace(trial, seed=rng.randrange(SEEDS))

    def _run_passes(self) -> Iterator[Options]:
        for shrink_pass in PASSES:
            yield from shrink_pass(self.example)


def _with_ops(example: Counterexample, ops: Iterable[ScheduledOp]) -> Options:
    return replace(example.replay, schedule=schedule.dumps(ops))


def _rescheduled(example: Counterexample, skip: float = 0, speed: float = 1) -> Options:
    """Returns the replay with its first `skip` seconds removed, sped up by a factor of `speed`."""
    ops = [op._replace(time=max(0, op.time - skip) / speed) for op in example.ops]
    time_limit = (example.replay.time_limit - skip) / speed
    return replace(
        _with_ops(example, ops),
        time_limit=rounded(max(MIN_SECONDS, time_limit)),
        nemesis_interval=rounded(example.replay.nemesis_interval / speed),
    )

"""Generates random trials from the original test.

Nodes that are correct under the original test must pass every trial. So a trial never has more
nodes than the original test, never renames a node, and never adds a new kind of fault. A trial may
have a higher latency, because Maelstrom does not guarantee the order in which messages arrive.
"""

from __future__ import annotations

import re
from dataclasses import replace
from random import Random

from workbench.model.options import Options
from workbench.run.program import can_be_simulated
from workbench.search.trial import rounded
from workbench.workloads import WORKLOADS

SEEDS = 100_000
MAX_SIZE = 30
# With a `size` below this, a trial takes less than a second, plus the time that the nodes need to
# start and to recover from faults.
QUICK_SIZE = 4
# A trial delays a message by at most twice its mean latency. Longer delays could trigger the nodes'
# own timeouts.
MEAN_LATENCIES_MS = 5.0, 20.0, 50.0

NEW_LATENCY_PROBABILITY = 0.6
ORIGINAL_LOAD_PROBABILITY = 0.5  # some bugs need the original cluster size and request rate
FAULT_PROBABILITY = 0.8
IDLE_PROBABILITY = 0.3  # some bugs appear only if clients are mostly idle during a fault

# A simulation would run these for real, inside a worker.
NOT_SIMULATED = re.compile(
    rb"\b(socket|fork|set(sid|pgrp|pgid)|system|subprocess|multiprocessing)\b"
)


def as_trial(original: Options) -> Options:
    """Returns the original test without the options that make no sense for a trial."""
    return replace(
        original,
        trial=True,
        test_count=1,
        availability=None,
        search=None,
        verbose=False,
        quiet=False,
        log_stderr=False,
        log_net_send=False,
        log_net_recv=False,
        notes=(),
        command=(),
        data_dirs=original.has_data_dirs,  # nodes expect their data directories even without kills
    )


def can_simulate_trials(original: Options) -> bool:
    """Whether simulated nodes can replace the original test's real ones.

    Raises OSError if the program no longer exists.
    """
    return (
        not original.simulate
        and can_be_simulated(original.bin)
        and not NOT_SIMULATED.search(original.bin.read_bytes())
    )


def generate(original: Options, rng: Random, startup: float = 0, min_size: float = 1) -> Options:
    """Returns a random trial.

    The number of operations grows with a random size. The size is heavy-tailed: it exceeds n times
    `min_size` with probability 1/n. `startup` is how many seconds the nodes need before they can
    serve requests, for example to elect a leader.
    """
    size = min(MAX_SIZE, min_size / (1 - rng.random()))
    trial = original
    if rng.random() < NEW_LATENCY_PROBABILITY:
        latency = rng.choice(MEAN_LATENCIES_MS)
        distribution = rng.choice(["constant", "uniform"])
        trial = replace(trial, latency=latency, latency_dist=distribution)

    if size >= QUICK_SIZE and rng.random() < ORIGINAL_LOAD_PROBABILITY:
        seconds = min(trial.time_limit, startup + 10 * size / (trial.rate or 1))
        return replace(trial, seed=rng.randrange(SEEDS), time_limit=rounded(seconds))
    return _scaled_down(trial, rng, startup, size)


def _scaled_down(original: Options, rng: Random, startup: float, size: float) -> Options:
    """Returns a trial with a random cluster size, load and fault schedule."""
    workload = WORKLOADS[original.workload]
    node_count = min(original.node_count, rng.choice([1, 2, 2, 3, 3, 1 + int(2 * size)]))
    nemesis = original.nemesis if rng.random() < FAULT_PROBABILITY else ()

    seconds = rng.choice([0.1, 0.2, 0.5] if size < QUICK_SIZE else [0.5, 1.0, 2.0, 4.0])
    if nemesis:
        seconds *= 1 + 2 * startup  # after a fault, the nodes may need their startup time again
        if rng.random() < IDLE_PROBABILITY:
            size = min(size, 2)
    op_count = rng.uniform(1, 4 * size + 1)

    trial = replace(
        original,
        seed=rng.randrange(SEEDS),
        node_count=node_count,
        nodes=original.nodes[:node_count],
        concurrency=node_count * workload.threads_per_node * rng.choice([1, 1, 2, 4]),
        time_limit=rounded(startup + seconds),
        rate=rounded(op_count / seconds),
        nemesis=nemesis,
    )
    if nemesis:
        interval = seconds * rng.choice([0.1, 0.25, 0.5])
        trial = replace(trial, nemesis_interval=rounded(interval))
    if workload.supports("txn"):
        trial = replace(
            trial,
            key_count=rng.choice([1, 2, original.key_count]),
            max_txn_length=rng.choice([1, 2, original.max_txn_length]),
        )
    return trial

"""Which tests the search for a small run tries: new ones, and parts of one that failed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from random import Random

from workbench.model import schedule
from workbench.model.options import DEFAULTS, Options
from workbench.model.schedule import ScheduledOp
from workbench.workloads import WORKLOADS

LATENCIES_MS = 5.0, 20.0, 50.0  # mean ones; a message takes at most twice as long
MAX_SIZE = 30  # a test of some size has up to 4 times as many operations
QUICK_SIZE = 4  # a smaller test takes less than a second
MIN_SECONDS = 0.1  # real nodes do not repeat what depends on less
NETWORK_OPTIONS = "nemesis", "latency", "latency_dist", "nemesis_interval"
OTHER_LATENCY_SHARE = 0.6  # of the tests; the others keep the given latency
GIVEN_SHAPE_SHARE = 0.5  # of the larger tests: they keep the given nodes, clients and rate
FAULTY_SHARE = 0.8  # of the tests with a new shape: they have the given faults, the others none
IDLE_SHARE = 0.3  # of those with faults: they have only few operations
# These only say how operations are drawn, so a test with --operations needs none of them.
GENERATOR_OPTIONS = "rate", "key_count", "max_txn_length", "max_writes_per_key"


def draw(given: Options, rng: Random, startup: float = 0, min_size: float = 1) -> Options:
    """Draws a test. Half of them have about `min_size`, a quarter twice that, and so on.

    Nodes that are right in the given test pass it. It has no more nodes, and only faults that the
    given one has. Messages may take longer, up to 100 ms: Maelstrom promises nothing about the
    order in which nodes act. (More could exceed the time that a node waits for a reply.)

    `startup` is the time that the nodes need until they can answer, for example to elect a leader.
    After a fault they may need it again.
    """
    size = min(MAX_SIZE, min_size / (1 - rng.random()))
    latency, dist = given.latency, given.latency_dist
    if rng.random() < OTHER_LATENCY_SHARE:
        latency, dist = rng.choice(LATENCIES_MS), rng.choice(["constant", "uniform"])
    is_quick = size < QUICK_SIZE
    if not is_quick and rng.random() < GIVEN_SHAPE_SHARE:  # a bug may need such a load
        seconds = min(given.time_limit, startup + 10 * size / (given.rate or 1))
        return replace(
            given,
            seed=rng.randrange(100_000),
            time_limit=rounded(seconds),
            latency=latency,
            latency_dist=dist,
        )
    nodes = min(given.node_count, rng.choice([1, 2, 2, 3, 3, 1 + int(2 * size)]))
    nemesis = given.nemesis if rng.random() < FAULTY_SHARE else ()
    seconds = rng.choice([0.1, 0.2, 0.5] if is_quick else [0.5, 1.0, 2.0, 4.0])
    seconds *= 1 + 2 * startup if nemesis else 1
    is_idle = nemesis and rng.random() < IDLE_SHARE  # some bugs show only when clients are idle
    count = rng.uniform(1, 4 * (min(size, 2) if is_idle else size) + 1)
    test = replace(
        given,
        seed=rng.randrange(100_000),
        node_count=nodes,
        concurrency=nodes * WORKLOADS[given.workload].threads_per_node * rng.choice([1, 1, 2, 4]),
        time_limit=rounded(startup + seconds),
        rate=rounded(count / seconds),
        latency=latency,
        latency_dist=dist,
        nemesis=nemesis,
    )
    if nemesis:
        test = replace(test, nemesis_interval=rounded(seconds * rng.choice([0.1, 0.25, 0.5])))
    if WORKLOADS[given.workload].supports("txn"):
        test = replace(
            test,
            key_count=rng.choice([1, 2, given.key_count]),
            max_txn_length=rng.choice([1, 2, given.max_txn_length]),
        )
    return test


def shrink(
    failed: Options,
    steps: Sequence[ScheduledOp],
    guilty: Sequence[ScheduledOp],
    rng: Random,
    tried: int = 0,
) -> Iterator[Options]:
    """Yields tests that do less than one that failed: great steps first (delta debugging).

    `steps` are its operations, and the `guilty` ones contradict each other. The first `tried`
    reductions are put off: they made the last, larger test pass, so they will hardly work now. At
    the end all reductions are tried again with other seeds.
    """
    parts = failed, steps, guilty
    yield from islice(_smaller(*parts), tried, None)
    yield from islice(_smaller(*parts), tried)
    for test in _smaller(*parts):
        yield replace(test, seed=rng.randrange(100_000))


def _smaller(
    failed: Options, steps: Sequence[ScheduledOp], guilty: Sequence[ScheduledOp]
) -> Iterator[Options]:
    nodes, clients = failed.node_count, failed.concurrency // failed.node_count
    fewest = WORKLOADS[failed.workload].threads_per_node
    defaults = {name: DEFAULTS[name] for name in GENERATOR_OPTIONS}
    test = replace(failed, operations=schedule.text(steps), **defaults) if steps else failed
    if steps:  # nodes may fail by themselves
        yield replace(test, operations="", rate=0)
    if test.nemesis:
        yield replace(test, nemesis=())
    if clients > fewest:
        yield replace(test, concurrency=nodes * fewest)
    if nodes > 1:
        yield replace(test, node_count=nodes - 1, concurrency=(nodes - 1) * clients)
    if guilty:
        yield replace(test, operations=schedule.text(guilty))
    if steps and steps[0].time > MIN_SECONDS:
        yield _faster(test, steps, steps[0].time, 1)
    if test.time_limit > 2 * MIN_SECONDS:
        yield _faster(test, steps, 0, 2)
    for fewer_steps in _parts(steps):
        yield replace(test, operations=schedule.text(fewer_steps))
    for name in NETWORK_OPTIONS:
        if getattr(test, name) != (default := DEFAULTS[name]):
            yield replace(test, **{name: default})


def _parts(steps: Sequence[ScheduledOp]) -> Iterator[list[ScheduledOp]]:
    """Yields the steps without a half, a quarter, and so on; then without one micro-operation."""
    size = len(steps)
    while size := size // 2:
        for first in range(0, len(steps), size):
            yield [*steps[:first], *steps[first + size :]]
    for number, step in enumerate(steps):
        txn = step.value if step.f == "txn" else []
        for place in range(len(txn)):
            if rest := txn[:place] + txn[place + 1 :]:
                yield [*steps[:number], step._replace(value=rest), *steps[number + 1 :]]


def _faster(test: Options, steps: Sequence[ScheduledOp], start: float, factor: float) -> Options:
    """Returns the same test from this time on, and so many times as fast."""
    sooner = [step._replace(time=max(0, step.time - start) / factor) for step in steps]
    return replace(
        test,
        operations=schedule.text(sooner),
        time_limit=rounded(max(MIN_SECONDS, (test.time_limit - start) / factor)),
        nemesis_interval=rounded(test.nemesis_interval / factor),
    )


def rounded(number: float) -> float:
    """Rounds a number, so that the command with it is short, and means the same."""
    return float(f"{number:.3g}")

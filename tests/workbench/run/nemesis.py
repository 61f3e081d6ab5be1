"""The nemesis, which injects faults at random times, independently of each other.

A fault is an async context manager: it injects the fault, yields while the fault is active, and
then heals it. To add a fault, write such a function here and register it in FAULTS.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

from workbench.clock import now, seeded_rng, until
from workbench.model.edn import Keyword
from workbench.model.options import JEPSEN_KINDS, Options
from workbench.run.cluster import Cluster
from workbench.run.network import Grudge

PARTITION_KINDS = (*JEPSEN_KINDS, "one-way", "one-link")
# Above this cluster size, the majorities-ring partition is built randomly, as in Jepsen.
MAX_PERFECT_RING_NODES = 5
HEALED = Keyword("network-healed")
CORRUPTIONS = ("flip-bit", "truncate", "delete")
# A corruption is skipped unless every node completes a client operation within this time.
MAX_RECOVERY_SECONDS = 5.0
CATCH_UP_SECONDS = 1.0  # additional wait before a corruption, for replication to catch up
POLL_SECONDS = 0.05


class Nemesis:
    """Starts and heals faults, and tracks the active ones.

    `record_op(f, value)` appends a nemesis event to the history.
    """

    def __init__(
        self, cluster: Cluster, options: Options, record_op: Callable[[str, Any], object]
    ) -> None:
        self.cluster, self.options, self._record_op = cluster, options, record_op
        self.random = seeded_rng(options.seed, "nemesis")
        self.active: dict[str, str] = {}  # maps the name of each active fault to its label
        self.corrupted: set[str] = set()  # nodes that `corrupt` has killed and will restart
        # The runner updates `served_at` and `clients_done`.
        self.served_at: dict[str, float] = {}  # when each node's latest ok operation was invoked
        self.clients_done = asyncio.Event()
        self._in_progress: set[str] = set()  # faults that are starting, active or healing
        self._is_quiescing = False  # while true, no fault may start

    async def cycle_fault(self, name: str, deadline: float) -> None:
        """Alternately starts and heals a fault until `deadline`, and leaves it healed.

        The delay before each start or heal is random, between 0 and twice --nemesis-interval. As in
        Jepsen, the first fault starts immediately (jepsen.generator/stagger), and a fault that is
        active at the deadline lasts until the clients have stopped.
        """
        while await self._wait_to_start(name, deadline):
            self._in_progress.add(name)
            async with FAULTS[name](self):
                heal_at = self._next_step_at()
                if heal_at < deadline:
                    await until(heal_at)
                else:
                    await self.clients_done.wait()
            del self.active[name]
            self._in_progress.remove(name)
            await until(min(self._next_step_at(), deadline))

    def begin(self, name: str, label: str, request: Any, result: Any) -> None:
        """Marks a fault as active, and records its two `start-<name>` events.

        `name` is the fault's key in FAULTS, and `label` describes it in the progress line.
        `request` is the value of the first event, such as :majority. `result` is the value of the
        second, such as the links that were cut.
        """
        self.active[name] = label
        self._record_op(f"start-{name}", request)
        self._record_op(f"start-{name}", result)

    def end(self, name: str, result: Any = HEALED) -> None:
        """Records a fault's two `stop-<name>` events. `result` is the value of the second."""
        self._record_op(f"stop-{name}", None)
        self._record_op(f"stop-{name}", result)

    def _next_step_at(self) -> float:
        return now() + self.random.uniform(0, 2 * self.options.nemesis_interval)

    async def _wait_to_start(self, name: str, deadline: float) -> bool:
        """Waits until a fault may start. Returns False if it cannot start before `deadline`."""
        if name != "corrupt":
            await _poll(lambda: not self._is_quiescing, deadline)
            return now() < deadline

        has_minority = len(self.cluster.node_ids) > 2
        while has_minority and now() < deadline:
            if await self._quiesce(deadline):
                return True
            await until(min(now() + self.options.nemesis_interval, deadline))
        return False

    async def _quiesce(self, deadline: float) -> bool:
        """Blocks new faults until every node has served a client. Returns False on timeout.

        No protocol survives the loss of a majority's state, so a corruption must wait until the
        previously corrupted nodes have recovered.
        """
        self._is_quiescing = True
        await _poll(lambda: not self._in_progress, deadline)
        start = now()

        def all_have_served() -> bool:
            return all(self.served_at.get(node, -1) >= start for node in self.cluster.node_ids)

        await _poll(all_have_served, min(start + MAX_RECOVERY_SECONDS, deadline))
        await until(min(now() + CATCH_UP_SECONDS, deadline))
        self._is_quiescing = False
        return all_have_served() and now() < deadline


async def _poll(condition: Callable[[], bool], deadline: float) -> None:
    while not condition() and now() < deadline:
        await asyncio.sleep(POLL_SECONDS)


# Faults


@asynccontextmanager
async def partition(nemesis: Nemesis) -> AsyncIterator[None]:
    """Partitions the network in one of the ways that --partition-kinds allows."""
    nodes, network = nemesis.cluster.node_ids, nemesis.cluster.network
    allowed = nemesis.options.partition_kinds
    # minority-third cuts no links in a cluster of up to three nodes, so prefer the other kinds.
    effective = [kind for kind in allowed if kind != "minority-third" or len(nodes) > 3]
    kind = nemesis.random.choice(effective or allowed)
    cut = grudge(kind, nodes, nemesis.random)

    network.grudges["partition"] = cut
    result = [Keyword("isolated"), {node: frozenset(cut[node]) for node in cut}]
    nemesis.begin("partition", kind, Keyword(kind), result)
    yield

    del network.grudges["partition"]
    nemesis.end("partition")


@asynccontextmanager
async def message_fault(name: str, nemesis: Nemesis) -> AsyncIterator[None]:
    """Drops or duplicates random messages between nodes. `name` is "loss" or "duplicate"."""
    network = nemesis.cluster.network
    probability = nemesis.options.loss if name == "loss" else nemesis.options.duplicate
    network.probabilities[name] = probability
    nemesis.begin(name, f"{probability:g}", probability, probability)
    yield

    del network.probabilities[name]
    nemesis.end(name)


@asynccontextmanager
async def pause(nemesis: Nemesis) -> AsyncIterator[None]:
    """Pauses either one node or a random number of nodes."""
    cluster, rng = nemesis.cluster, nemesis.random
    count = rng.choice([1, rng.randint(1, len(cluster.node_ids))])
    candidates = sorted(rng.sample(cluster.node_ids, count))

    victims = []
    for node_id in candidates:
        was_paused = cluster.pause(node_id)
        if was_paused:
            victims.append(node_id)
    result = dict.fromkeys(victims, Keyword("paused"))
    nemesis.begin("pause", " ".join(victims), None, result)
    yield

    for node_id in victims:
        cluster.resume(node_id)
    nemesis.end("pause", dict.fromkeys(victims, Keyword("resumed")))


@asynccontextmanager
async def clock(nemesis: Nemesis) -> AsyncIterator[None]:
    """Makes each node's clock run fast or slow, usually by the largest factor allowed."""
    cluster, rng = nemesis.cluster, nemesis.random
    rates = {}
    for node_id in cluster.node_ids:
        exponent = rng.choice([-1, 1, rng.uniform(-1, 1)])  # slowest, fastest, or in between
        rates[node_id] = round(nemesis.options.max_clock_rate**exponent, 3)

    for node_id, rate in rates.items():
        cluster.set_clock_rate(node_id, rate)
    label = " ".join(f"{rate:g}" for rate in rates.values())
    nemesis.begin("clock", label, None, rates)
    yield

    for node_id in rates:
        cluster.set_clock_rate(node_id, 1.0)
    nemesis.end("clock", dict.fromkeys(rates, 1.0))


@asynccontextmanager
async def kill(nemesis: Nemesis) -> AsyncIterator[None]:
    """Kills random nodes and later restarts them.

    The number of nodes is determined by a random choice from --kill-targets.
    """
    cluster, rng = nemesis.cluster, nemesis.random
    target = rng.choice(nemesis.options.kill_targets)
    count = target_size(target, len(cluster.node_ids))
    candidates = rng.sample(cluster.node_ids, count)
    victims = sorted(set(candidates) - nemesis.corrupted)

    await asyncio.gather(*map(cluster.kill, victims))
    result = dict.fromkeys(victims, Keyword("killed"))
    nemesis.begin("kill", " ".join([target, *victims]), Keyword(target), result)
    yield

    nemesis.end("kill", dict.fromkeys(victims, Keyword("started")))
    await asyncio.gather(*map(cluster.start_node, victims))


@asynccontextmanager
async def corrupt(nemesis: Nemesis) -> AsyncIterator[None]:
    """Kills a minority of the nodes, damages their files, and later restarts them."""
    cluster, rng = nemesis.cluster, nemesis.random
    largest_minority = (len(cluster.node_ids) - 1) // 2
    count = rng.randint(1, largest_minority)
    victims = sorted(rng.sample(cluster.node_ids, count))
    kind = rng.choice(CORRUPTIONS)

    nemesis.corrupted.update(victims)
    await asyncio.gather(*map(cluster.kill, victims))
    for node_id in victims:
        damage(cluster.data_dir(node_id), kind, rng)
    result = dict.fromkeys(victims, Keyword("killed"))
    nemesis.begin("corrupt", " ".join([kind, *victims]), Keyword(kind), result)
    yield

    nemesis.end("corrupt", dict.fromkeys(victims, Keyword("started")))
    await asyncio.gather(*map(cluster.start_node, victims))
    nemesis.corrupted.clear()


FAULTS: Mapping[str, Callable[[Nemesis], AbstractAsyncContextManager[None]]] = {
    "partition": partition,
    "loss": partial(message_fault, "loss"),
    "duplicate": partial(message_fault, "duplicate"),
    "pause": pause,
    "clock": clock,
    "kill": kill,
    "corrupt": corrupt,
}
SIMULATION_FAULTS = ("clock",)  # faults that require --simulate


def target_size(target: str, count: int) -> int:
    """Returns how many of `count` nodes a kill target selects (jepsen.nemesis.combined/db-nodes).

    As in Jepsen, "minority" means one node fewer than a majority. If `count` is even, that is
    exactly half of the nodes.
    """
    return {"one": 1, "minority": count // 2, "majority": count // 2 + 1, "all": count}[target]


def damage(folder: Path, kind: str, rng: random.Random) -> None:
    """Corrupts a folder: flips a bit in one file, truncates one file, or deletes all files."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    if kind == "delete":
        for path in files:
            path.unlink()
        return

    nonempty = [path for path in files if path.stat().st_size]
    if not nonempty:
        return
    # Prefer top-level files: a subfolder might contain nothing but files that the node has already
    # quarantined as corrupt.
    top_level = [path for path in nonempty if path.parent == folder]
    path = rng.choice(top_level or nonempty)

    data = bytearray(path.read_bytes())
    position = int(rng.random() * len(data))
    if kind == "truncate":
        del data[position:]
    else:
        data[position] ^= 1 << rng.randrange(8)
    path.write_bytes(data)


# Partitions


def grudge(kind: str, node_ids: Sequence[str], rng: random.Random) -> Grudge:
    """Returns a random partition of a kind. The first four kinds follow jepsen.nemesis.combined.

    - `one` isolates a single node.
    - `majority` separates a majority from the rest.
    - `minority-third` separates fewer than a third of the nodes from the rest.
    - `majorities-ring` lets each node hear from a majority. With up to five nodes, no two nodes
      hear from the same majority.
    - `one-way` drops either all messages to one node or all messages from it.
    - `one-link` cuts the link between two nodes.
    """
    nodes = rng.sample(node_ids, len(node_ids))
    count = len(nodes)
    if kind == "majorities-ring":
        return _ring(nodes) if count <= MAX_PERFECT_RING_NODES else _stochastic_ring(nodes, rng)
    if kind == "one-way":
        first, *rest = nodes
        drop_incoming = {first: set(rest)}
        drop_outgoing = {node: {first} for node in rest}
        return rng.choice([drop_incoming, drop_outgoing])
    if kind == "one-link":
        return _split(nodes[:1], nodes[1:2])
    size = {"one": 1, "majority": count // 2, "minority-third": (count - 1) // 3}[kind]
    return _split(nodes[:size], nodes[size:])


def _split(side: Sequence[str], other: Sequence[str]) -> Grudge:
    """Cuts all links between the two sides."""
    return {node: set(other) for node in side} | {node: set(side) for node in other}


def _ring(nodes: Sequence[str]) -> Grudge:
    """Lets each of up to five nodes hear exactly a majority: itself and its neighbours in a ring.

    From three nodes on, no two of these majorities are equal. With three nodes, a node hears only
    one of its neighbours, so the ring is one-way.
    """
    minority = (len(nodes) - 1) // 2
    return _cut_ring(nodes, range(2, 2 + minority))


def _stochastic_ring(nodes: Sequence[str], rng: random.Random) -> Grudge:
    """Cuts the links that span random distances in a ring. A node hears a majority, or one more.

    Links are cut in both directions, so a node can still get replies from a majority. Each distance
    therefore costs a node two peers.
    """
    minority = (len(nodes) - 1) // 2
    distances = rng.sample(range(1, minority + 1), minority // 2)
    return _cut_ring(nodes, distances + [-distance for distance in distances])


def _cut_ring(nodes: Sequence[str], offsets: Sequence[int]) -> Grudge:
    """Makes each node drop the messages of the nodes that are `offsets` places ahead in a ring."""
    return {
        node: {nodes[(index + offset) % len(nodes)] for offset in offsets}
        for index, node in enumerate(nodes)
    }

"""The nemesis: faults that come and go at random times, independently of each other.

A fault breaks something, waits while it is active, and heals it. To add one, write such a function
here and add it to FAULTS.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from ..clock import now, until
from ..files.edn import Keyword
from .network import Grudge, Network

JEPSEN_KINDS = ("one", "majority", "majorities-ring", "minority-third")
PARTITION_KINDS = (*JEPSEN_KINDS, "one-way", "one-link")
MAX_PERFECT_RING_NODES = 5  # Jepsen builds a stochastic ring for a larger cluster
KILL_TARGETS = ("one", "minority", "majority", "all")
HEALED = Keyword("network-healed")
# Largest error of a clock's rate. A lease stays safe if two clocks differ by twice as much.
MAX_CLOCK_DRIFT = 0.04


class Nodes(Protocol):
    """The nodes, as far as faults strike them."""

    network: Network
    node_ids: list[str]

    async def kill(self, node_id: str) -> object: ...
    async def restart(self, node_id: str) -> object: ...
    def pause(self, node_id: str) -> object: ...
    def resume(self, node_id: str) -> object: ...
    def set_rate(self, node_id: str, rate: float) -> object: ...


@dataclass
class Nemesis:
    """The settings of the faults, and those that are active.

    `note(f, value)` records each step: first the request, then its result.
    """

    cluster: Nodes
    random: random.Random
    note: Callable[[str, Any], object]
    interval: float  # mean time between two steps of a fault, in seconds
    kinds: Sequence[str]  # of partitions
    targets: Sequence[str]  # of kills
    chances: Mapping[str, float]  # of "loss" and "duplicate", for each message
    active: dict[str, str] = field(default_factory=dict)  # a short description of each fault
    over: asyncio.Event = field(default_factory=asyncio.Event)  # set when the clients have stopped

    async def come_and_go(self, name: str, end: float) -> None:
        """Lets a fault come and go until this time, and then heals it.

        The time between two steps is 0 to 2 intervals. As in jepsen.generator/stagger, the first
        step has no delay. A fault lasts until the clients have stopped, as there.
        """
        while now() < end:
            async with FAULTS[name](self):
                moment = now() + self.random.uniform(0, 2 * self.interval)
                await (until(moment) if moment < end else self.over.wait())
            del self.active[name]
            moment = now() + self.random.uniform(0, 2 * self.interval)
            await until(min(moment, end))

    @property
    def shown(self) -> str:
        """Describes the active faults: "partition: majority, loss: 0.03"; "" for none."""
        return ", ".join(f"{name}: {label}" for name, label in self.active.items())

    def begin(self, name: str, label: str, request: Any, result: Any) -> None:
        """Records that a fault has begun."""
        self.active[name] = label
        self.note(f"start-{name}", request)
        self.note(f"start-{name}", result)

    def end(self, name: str, result: Any = HEALED) -> None:
        """Records that a fault has ended."""
        self.note(f"stop-{name}", None)
        self.note(f"stop-{name}", result)


@asynccontextmanager
async def partition(nemesis: Nemesis) -> AsyncIterator[None]:
    """Cuts links between nodes, by a partition of a random kind."""
    nodes, network = nemesis.cluster.node_ids, nemesis.cluster.network
    # Less than a third of three nodes is none: Maelstrom then cuts nothing.
    kinds = [kind for kind in nemesis.kinds if kind != "minority-third" or len(nodes) > 3]
    kind = nemesis.random.choice(kinds or [*nemesis.kinds])
    cut = grudge(kind, nodes, nemesis.random)
    network.cuts["partition"] = cut
    result = [Keyword("isolated"), {node: frozenset(cut[node]) for node in cut}]
    nemesis.begin("partition", kind, Keyword(kind), result)
    yield
    del network.cuts["partition"]
    nemesis.end("partition")


@asynccontextmanager
async def at_random(name: str, nemesis: Nemesis) -> AsyncIterator[None]:
    """Loses messages between nodes, or sends copies of them, each with a chance."""
    chance, chances = nemesis.chances[name], nemesis.cluster.network.chances
    chances[name] = chance
    nemesis.begin(name, f"{chance:g}", chance, chance)
    yield
    del chances[name]
    nemesis.end(name)


@asynccontextmanager
async def kill(nemesis: Nemesis) -> AsyncIterator[None]:
    """Kills random nodes, as many as a random target says, and starts them again."""
    cluster, target = nemesis.cluster, nemesis.random.choice([*nemesis.targets])
    count = target_size(target, len(cluster.node_ids))
    victims = sorted(nemesis.random.sample(cluster.node_ids, count))
    await asyncio.gather(*map(cluster.kill, victims))
    result = dict.fromkeys(victims, Keyword("killed"))
    nemesis.begin("kill", " ".join([target, *victims]), Keyword(target), result)
    yield
    nemesis.end("kill", dict.fromkeys(victims, Keyword("started")))
    await asyncio.gather(*map(cluster.restart, victims))


@asynccontextmanager
async def pause(nemesis: Nemesis) -> AsyncIterator[None]:
    """Pauses one node, or a random number of nodes."""
    cluster, rng = nemesis.cluster, nemesis.random
    count = rng.choice([1, rng.randint(1, len(cluster.node_ids))])
    candidates = sorted(rng.sample(cluster.node_ids, count))
    victims = [node_id for node_id in candidates if cluster.pause(node_id)]
    result = dict.fromkeys(victims, Keyword("paused"))
    nemesis.begin("pause", " ".join(victims), None, result)
    yield
    for node_id in victims:
        cluster.resume(node_id)
    nemesis.end("pause", dict.fromkeys(victims, Keyword("resumed")))


@asynccontextmanager
async def clock(nemesis: Nemesis) -> AsyncIterator[None]:
    """Makes every clock too fast or too slow, often by the most that leases tolerate."""
    cluster, rng = nemesis.cluster, nemesis.random
    rates = {
        node_id: 1 + MAX_CLOCK_DRIFT * rng.choice([-1, 1, round(rng.uniform(-1, 1), 2)])
        for node_id in cluster.node_ids
    }
    for node_id, rate in rates.items():
        cluster.set_rate(node_id, rate)
    nemesis.begin("clock", " ".join(f"{rate:g}" for rate in rates.values()), None, rates)
    yield
    for node_id in rates:
        cluster.set_rate(node_id, 1.0)
    nemesis.end("clock", dict.fromkeys(rates, 1.0))


FAULTS: Mapping[str, Callable[[Nemesis], AbstractAsyncContextManager[None]]] = {
    "partition": partition,
    "loss": partial(at_random, "loss"),
    "duplicate": partial(at_random, "duplicate"),
    "pause": pause,
    "clock": clock,
    "kill": kill,
}
SIMULATION_FAULTS = ("clock",)


def target_size(target: str, count: int) -> int:
    """Returns how many of `count` nodes a target selects (jepsen.nemesis.combined/db-nodes).

    Jepsen's `minority` is one less than a majority. Of an even number it is half, of one node 0.
    """
    return {"one": 1, "minority": count // 2, "majority": count // 2 + 1, "all": count}[target]


def grudge(kind: str, node_ids: Sequence[str], rng: random.Random) -> Grudge:
    """Draws a partition of this kind. The first four kinds follow jepsen.nemesis.combined.

    - `one`: one node against the rest.
    - `majority`: a random majority against the rest.
    - `minority-third`: less than a third of the nodes (none of three) against the rest.
    - `majorities-ring`: each node hears a majority. With up to five nodes, no two nodes hear the
      same majority.
    - `one-way`: one node does not hear the rest, or the rest do not hear it.
    - `one-link`: two nodes do not hear each other.
    """
    nodes = rng.sample(node_ids, len(node_ids))
    count = len(nodes)
    if kind == "majorities-ring":
        return ring(nodes) if count <= MAX_PERFECT_RING_NODES else stochastic_ring(nodes, rng)
    if kind == "one-way":
        first, rest = nodes[0], nodes[1:]
        return rng.choice([{first: set(rest)}, {node: {first} for node in rest}])
    if kind == "one-link":
        return split(nodes[:1], nodes[1:2])
    size = {"one": 1, "majority": count // 2, "minority-third": (count - 1) // 3}[kind]
    return split(nodes[:size], nodes[size:])


def split(side: Sequence[str], other: Sequence[str]) -> Grudge:
    """Cuts all links between the two sides."""
    return {**{node: set(other) for node in side}, **{node: set(side) for node in other}}


def ring(nodes: Sequence[str]) -> Grudge:
    """Lets each node hear its neighbours on a ring (jepsen.nemesis/majorities-ring-perfect)."""
    count = len(nodes)
    majority = count // 2 + 1
    # The node in the middle of each window of a majority hears the nodes of that window.
    return {
        nodes[(i + majority // 2) % count]: set(nodes)
        - {nodes[(i + j) % count] for j in range(majority)}
        for i in range(count)
    }


def stochastic_ring(nodes: Sequence[str], rng: random.Random) -> Grudge:
    """Links the least connected nodes, in both directions, until each hears a majority.

    jepsen.nemesis/majorities-ring-stochastic
    """
    hears = {node: {node} for node in nodes}
    while True:
        order = sorted(rng.sample(nodes, len(nodes)), key=lambda node: len(hears[node]))
        node = order[0]
        if len(hears[node]) > len(nodes) // 2:
            return {node: set(nodes) - heard for node, heard in hears.items()}
        other = next(other for other in order if other not in hears[node])
        hears[node].add(other)
        hears[other].add(node)

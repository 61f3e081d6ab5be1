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
from pathlib import Path
from typing import Any, Protocol

from workbench.clock import now, until
from workbench.model.edn import Keyword
from workbench.model.options import JEPSEN_KINDS
from workbench.run.network import Grudge, Network

PARTITION_KINDS = (*JEPSEN_KINDS, "one-way", "one-link")
MAX_PERFECT_RING_NODES = 5  # Jepsen builds a stochastic ring for a larger cluster
HEALED = Keyword("network-healed")
CORRUPTIONS = ("flip-bit", "truncate", "delete")
MAX_RECOVERY_SECONDS = 5.0  # a corruption is skipped if the nodes do not all serve within this time
CATCH_UP_SECONDS = 1.0  # from then until the corruption
POLL_SECONDS = 0.05


class Nodes(Protocol):
    """The part of a cluster that faults use."""

    network: Network
    node_ids: list[str]

    async def kill(self, node_id: str) -> object: ...
    async def restart(self, node_id: str) -> object: ...
    def data_dir(self, node_id: str) -> Path: ...
    def pause(self, node_id: str) -> object: ...
    def resume(self, node_id: str) -> object: ...
    def set_rate(self, node_id: str, rate: float) -> object: ...


@dataclass
class Nemesis:
    """Starts and heals faults, and keeps track of the active ones.

    `record_op(f, value)` records each step: first the request, then its result.
    """

    cluster: Nodes
    random: random.Random
    record_op: Callable[[str, Any], object]
    interval: float  # mean time between two steps of a fault, in seconds
    kinds: Sequence[str]  # the kinds of partition to draw from
    targets: Sequence[str]  # the kill targets to draw from
    chances: Mapping[str, float]  # probability per message, for "loss" and "duplicate"
    max_clock_rate: float = 1.0
    served_at: dict[str, float] = field(default_factory=dict)  # by node: start of its last ok op
    down: set[str] = field(default_factory=set)  # nodes that `corrupt` has killed
    running: set[str] = field(default_factory=set)  # faults between their first and last step
    is_calming: bool = False  # whether faults must wait, so that the nodes can recover
    active: dict[str, str] = field(default_factory=dict)  # the label of each active fault
    clients_done: asyncio.Event = field(default_factory=asyncio.Event)

    async def cycle_fault(self, name: str, end: float) -> None:
        """Starts and heals a fault in turns until `end`, and leaves the fault healed.

        The time between two steps is 0 to 2 intervals. As in jepsen.generator/stagger, the first
        step has no delay. As in Jepsen, the last fault lasts until the clients have stopped.
        """
        while await self._wait_for_turn(name, end):
            self.running.add(name)
            async with FAULTS[name](self):
                moment = now() + self.random.uniform(0, 2 * self.interval)
                if moment < end:
                    await until(moment)
                else:
                    await self.clients_done.wait()
            del self.active[name]
            self.running.remove(name)
            moment = now() + self.random.uniform(0, 2 * self.interval)
            await until(min(moment, end))

    async def _wait_for_turn(self, name: str, end: float) -> bool:
        """Waits until a fault may start. Returns False if `end` comes first."""
        if name != "corrupt":
            await _wait_until(lambda: not self.is_calming, end)
            return now() < end
        while now() < end and len(self.cluster.node_ids) > 2:  # otherwise no node can be spared
            if await self._let_nodes_recover(end):
                return True
            await until(min(now() + self.interval, end))
        return False

    async def _let_nodes_recover(self, end: float) -> bool:
        """Holds off all faults until every node has served a client, and a little longer.

        No protocol survives the loss of a majority's state, so a corruption must not strike while
        the victims of the last one are still recovering. Returns False if some node did not serve.
        """
        self.is_calming = True
        await _wait_until(lambda: not self.running, end)
        start, nodes = now(), self.cluster.node_ids

        def all_serve() -> bool:
            return all(self.served_at.get(node, -1) >= start for node in nodes)

        await _wait_until(all_serve, min(start + MAX_RECOVERY_SECONDS, end))
        await until(min(now() + CATCH_UP_SECONDS, end))
        self.is_calming = False
        return all_serve() and now() < end

    def begin(self, name: str, label: str, request: Any, result: Any) -> None:
        """Marks a fault as active, and records the two events `start-<name>` in the history.

        `name` is the fault's key in FAULTS, and `label` describes the fault in the progress line.
        `request` is the value of the first event (what was asked for, such as :majority), and
        `result` is the value of the second (what was done, such as the links that were cut).
        """
        self.active[name] = label
        self.record_op(f"start-{name}", request)
        self.record_op(f"start-{name}", result)

    def end(self, name: str, result: Any = HEALED) -> None:
        """Records the two events `stop-<name>` in the history.

        `name` is the fault's key in FAULTS. The first event has no value. `result` is the value of
        the second (what was done, such as the nodes that were resumed).
        """
        self.record_op(f"stop-{name}", None)
        self.record_op(f"stop-{name}", result)


async def _wait_until(condition: Callable[[], bool], deadline: float) -> None:
    while not condition() and now() < deadline:
        await asyncio.sleep(POLL_SECONDS)


@asynccontextmanager
async def partition(nemesis: Nemesis) -> AsyncIterator[None]:
    """Cuts links between nodes, by a partition of a random kind."""
    nodes, network = nemesis.cluster.node_ids, nemesis.cluster.network
    # With up to three nodes, minority-third isolates no node, so Maelstrom cuts nothing.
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
async def message_fault(name: str, nemesis: Nemesis) -> AsyncIterator[None]:
    """Drops ("loss") or copies ("duplicate") random messages between nodes."""
    chance, chances = nemesis.chances[name], nemesis.cluster.network.chances
    chances[name] = chance
    nemesis.begin(name, f"{chance:g}", chance, chance)
    yield
    del chances[name]
    nemesis.end(name)


@asynccontextmanager
async def kill(nemesis: Nemesis) -> AsyncIterator[None]:
    """Kills random nodes, and restarts them. A random kill target decides how many."""
    cluster, target = nemesis.cluster, nemesis.random.choice([*nemesis.targets])
    count = target_size(target, len(cluster.node_ids))
    victims = sorted({*nemesis.random.sample(cluster.node_ids, count)} - nemesis.down)
    await asyncio.gather(*map(cluster.kill, victims))
    result = dict.fromkeys(victims, Keyword("killed"))
    nemesis.begin("kill", " ".join([target, *victims]), Keyword(target), result)
    yield
    nemesis.end("kill", dict.fromkeys(victims, Keyword("started")))
    await asyncio.gather(*map(cluster.restart, victims))


@asynccontextmanager
async def corrupt(nemesis: Nemesis) -> AsyncIterator[None]:
    """Kills a minority of the nodes, damages their files, and restarts them."""
    cluster, rng = nemesis.cluster, nemesis.random
    count = rng.randint(1, (len(cluster.node_ids) - 1) // 2)
    victims, kind = sorted(rng.sample(cluster.node_ids, count)), rng.choice(CORRUPTIONS)
    nemesis.down.update(victims)
    await asyncio.gather(*map(cluster.kill, victims))
    for node_id in victims:
        damage(cluster.data_dir(node_id), kind, rng)
    result = dict.fromkeys(victims, Keyword("killed"))
    nemesis.begin("corrupt", " ".join([kind, *victims]), Keyword(kind), result)
    yield
    nemesis.end("corrupt", dict.fromkeys(victims, Keyword("started")))
    await asyncio.gather(*map(cluster.restart, victims))
    nemesis.down.clear()


def damage(folder: Path, kind: str, rng: random.Random) -> None:
    """Flips a bit in one of a folder's files, truncates one, or deletes them all."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    if kind == "delete":
        for path in files:
            path.unlink()
    elif files := [path for path in files if path.stat().st_size]:
        # Subfolders come second, because a node may have moved earlier damage there.
        path = rng.choice([path for path in files if path.parent == folder] or files)
        data = bytearray(path.read_bytes())
        position = int(rng.random() * len(data))
        if kind == "truncate":
            del data[position:]
        else:
            data[position] ^= 1 << rng.randrange(8)
        path.write_bytes(data)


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
    """Makes every clock too fast or too slow, often by the largest factor allowed."""
    cluster, rng = nemesis.cluster, nemesis.random
    rates = {
        node_id: round(nemesis.max_clock_rate ** rng.choice([-1, 1, rng.uniform(-1, 1)]), 3)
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
    "loss": partial(message_fault, "loss"),
    "duplicate": partial(message_fault, "duplicate"),
    "pause": pause,
    "clock": clock,
    "kill": kill,
    "corrupt": corrupt,
}
SIMULATION_FAULTS = ("clock",)


def target_size(target: str, count: int) -> int:
    """Returns how many of `count` nodes a target selects (jepsen.nemesis.combined/db-nodes).

    Jepsen's `minority` is one less than a majority. That is half of an even count, and 0 of 1.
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

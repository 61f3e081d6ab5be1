"""broadcast: a node that gets a message spreads it to all nodes.

    {"type": "topology", "topology": {"n0": ["n1"], "n1": ["n0"]}}
    {"type": "topology_ok"}

    {"type": "broadcast", "message": 7}
    {"type": "broadcast_ok"}

    {"type": "read"}
    {"type": "read_ok", "messages": [5, 7]}

Each node gets the topology once, before the first operation. It suggests
neighbours for each node. A node may use them or not.

Messages are integers, and all are different. A read asks for all messages that
the node has got so far, in any order.

No acknowledged message may be lost. At the end all faults are over, the nodes
have 10 s to recover, and every client reads. Then each message that got a
broadcast_ok must be there.

The stable latency of a message is the time from its broadcast_ok until the last
read that lacks it has begun.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from workbench.model.protocol import Client
from workbench.workloads.g_set import GrowingSet
from workbench.workloads.workload import expect_list


class Broadcast(GrowingSet):
    """Broadcasts the messages 0, 1, 2, ..., and reads as often."""

    name = "broadcast"
    adds = "broadcast"
    reads = frozenset({"read"})

    async def set_up(self, client: Client, node_ids: Sequence[str]) -> None:
        topology = TOPOLOGIES[self.settings.topology](node_ids)
        await client.call("topology", {"topology": topology})

    async def broadcast(self, client: Client, message: int) -> int:
        await client.call("broadcast", {"message": message})
        self.acknowledged.add(message)
        return message

    async def read(self, client: Client, value: None) -> list[Any] | None:
        return expect_list(await client.call("read", {}, "messages"), "messages")


Topology = dict[str, list[str]]


def line(nodes: Sequence[str]) -> Topology:
    """Links each node to the one before and the one after it. A single node is left out."""
    last = len(nodes) - 1
    if not last:
        return {}
    return _topology(nodes, lambda i: [other for other in (i - 1, i + 1) if 0 <= other <= last])


def grid(nodes: Sequence[str]) -> Topology:
    """Fills the rows of a square, and links each node to those below, above, right and left."""
    side = math.ceil(math.sqrt(len(nodes)))

    def neighbours(i: int) -> list[int]:
        column, candidates = i % side, [i + side, i - side]
        if column < side - 1:
            candidates.append(i + 1)
        if column > 0:
            candidates.append(i - 1)
        return [other for other in candidates if 0 <= other < len(nodes)]

    return _topology(nodes, neighbours)


def total(nodes: Sequence[str]) -> Topology:
    """Links each node to all others."""
    return _topology(nodes, lambda i: [other for other in range(len(nodes)) if other != i])


def tree(branches: int) -> Callable[[Sequence[str]], Topology]:
    """Returns a function that links each node to its parent and its children."""

    def make(nodes: Sequence[str]) -> Topology:
        def neighbours(i: int) -> list[int]:
            children = range(branches * i + 1, min(branches * (i + 1) + 1, len(nodes)))
            parents = [(i - 1) // branches] if i > 0 else []
            return [*parents, *children]

        return _topology(nodes, neighbours)

    return make


def _topology(nodes: Sequence[str], neighbours: Callable[[int], list[int]]) -> Topology:
    return {node: [nodes[other] for other in neighbours(i)] for i, node in enumerate(nodes)}


TOPOLOGIES: Mapping[str, Callable[[Sequence[str]], Topology]] = {
    "line": line,
    "grid": grid,
    "tree": tree(2),
    "tree2": tree(2),
    "tree3": tree(3),
    "tree4": tree(4),
    "total": total,
}

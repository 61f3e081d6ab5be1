"""broadcast: a message sent to one node must reach all nodes.

    {"type": "topology", "topology": {"n0": ["n1"], "n1": ["n0"]}}
    {"type": "topology_ok"}

    {"type": "broadcast", "message": 7}
    {"type": "broadcast_ok"}

    {"type": "read"}
    {"type": "read_ok", "messages": [5, 7]}

Each node receives the topology once, before the first operation. It suggests
neighbours for each node, which nodes are free to ignore.

Messages are unique integers. A read returns all messages that the node has
received so far, in any order.

No acknowledged message may be lost. At the end of the run all faults stop, the
nodes get 10 s to recover, and every client reads. These final reads must include
every acknowledged message.

A message's stable latency is the time from its broadcast_ok to the start of the
last read that did not return it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from workbench.model.protocol import Client
from workbench.workloads.g_set import SetWorkload
from workbench.workloads.workload import expect_list


class Broadcast(SetWorkload):
    name = "broadcast"
    add_f = "broadcast"
    reads = frozenset({"read"})

    async def set_up(self, client: Client, node_ids: Sequence[str]) -> None:
        neighbours = TOPOLOGIES[self.settings.topology]
        count = len(node_ids)
        topology = {}
        for index, node in enumerate(node_ids):
            in_range = [other for other in neighbours(index, count) if 0 <= other < count]
            topology[node] = [node_ids[other] for other in in_range]
        if self.settings.topology == "line" and count == 1:
            topology = {}  # as in Maelstrom
        await client.call("topology", {"topology": topology})

    async def broadcast(self, client: Client, message: int) -> int:
        await client.call("broadcast", {"message": message})
        self.acknowledged.add(message)
        return message

    async def read(self, client: Client, value: None) -> list[Any] | None:
        reply = await client.call("read", {}, "messages")
        return expect_list(reply, "messages")


# A topology maps a node's index and the node count to the indices of its neighbours, in Maelstrom's
# order (maelstrom.workload.broadcast). Indices that are out of range are dropped.


def _line(index: int, count: int) -> list[int]:
    return [index - 1, index + 1]


def _grid(index: int, count: int) -> list[int]:
    side = math.ceil(math.sqrt(count))
    column = index % side
    right = [index + 1] if column < side - 1 else []
    left = [index - 1] if column > 0 else []
    return [index + side, index - side, *right, *left]


def _tree(index: int, count: int, fanout: int) -> list[int]:
    parent = (index - 1) // fanout
    first_child = fanout * index + 1
    return [parent, *range(first_child, first_child + fanout)]


def _total(index: int, count: int) -> list[int]:
    return [other for other in range(count) if other != index]


TOPOLOGIES: Mapping[str, Callable[[int, int], list[int]]] = {
    "line": _line,
    "grid": _grid,
    "tree": partial(_tree, fanout=2),
    "tree2": partial(_tree, fanout=2),
    "tree3": partial(_tree, fanout=3),
    "tree4": partial(_tree, fanout=4),
    "total": _total,
}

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

from collections.abc import Sequence
from typing import Any

from workbench.model.protocol import Client
from workbench.workloads.growing_set import GrowingSet
from workbench.workloads.topology import TOPOLOGIES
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

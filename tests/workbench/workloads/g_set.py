"""g-set: a set that only grows.

    {"type": "add", "element": 7}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": [5, 7]}

Elements are integers, and all are different. A read asks for all elements that
the node knows, in any order.

No acknowledged element may be lost. At the end all faults are over, the nodes
have 10 s to recover, and every client reads. Then each element that got an
add_ok must be there.
"""

from __future__ import annotations

from typing import Any

from workbench.model.protocol import Client
from workbench.workloads.growing_set import GrowingSet
from workbench.workloads.workload import expect_list


class GSet(GrowingSet):
    """Adds the elements 0, 1, 2, ..., and reads as often."""

    name = "g-set"
    adds = "add"
    catches_errors = False

    async def add(self, client: Client, element: int) -> int:
        await client.call("add", {"element": element})
        self.acknowledged.add(element)
        return element

    async def read(self, client: Client, value: None) -> list[Any] | None:
        return expect_list(await client.call("read", {}, "value"), "value")

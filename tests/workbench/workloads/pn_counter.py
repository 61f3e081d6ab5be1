"""pn-counter: a counter that grows and shrinks. All nodes together keep one counter.

    {"type": "add", "delta": -3}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": 12}

A delta is an integer, and may be negative.

Only the last reads are judged. At the end all faults are over, the nodes have
10 s to recover, and every client reads. Each must find the sum of all deltas
that got an add_ok. A delta whose add got an error or no reply may be in the sum
or not.
"""

from __future__ import annotations

from collections.abc import Sequence

from workbench.checkers import counter
from workbench.model.history import Op
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Workload, expect_integer

# The numbers to add. Maelstrom also adds 0, and nobody would see whether a node has lost that.
DELTAS = -5, -4, -3, -2, -1, 1, 2, 3, 4


class PnCounter(Workload):
    """Adds DELTAS, and reads as often."""

    name = "pn-counter"
    service = "seq-kv"
    catches_errors = False  # so an add is indeterminate even after a definite error
    final_operation = "read"

    def draw(self) -> tuple[str, int | None]:
        if self.random.random() < 0.5:
            return "add", self.random.choice(DELTAS)
        return "read", None

    async def add(self, client: Client, delta: int) -> int:
        await client.call("add", {"delta": delta})
        return delta

    async def read(self, client: Client, value: None) -> int:
        return expect_integer(await client.call("read", {}, "value"), "value")

    def check(self, history: Sequence[Op]) -> Verdict:
        return counter.check(history)

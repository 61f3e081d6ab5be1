"""pn-counter: a counter that can go up and down, shared by all nodes.

    {"type": "add", "delta": -3}
    {"type": "add_ok"}

    {"type": "read"}
    {"type": "read_ok", "value": 12}

Deltas are integers, and may be negative.

Only the final reads decide the verdict. At the end of the run all faults stop, the
nodes get 10 s to recover, and every client reads. Each read must return the sum of
all acknowledged deltas. An add that got an error or timed out may or may not be included.
"""

from __future__ import annotations

from collections.abc import Sequence

from workbench.checkers import counter
from workbench.model.history import Op
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Workload, expect_integer

# Maelstrom also uses a delta of 0. It is omitted here because a lost add of 0 cannot be detected.
DELTAS = -5, -4, -3, -2, -1, 1, 2, 3, 4


class PnCounter(Workload):
    """Generates an even mix of adds and reads."""

    name = "pn-counter"
    service = "seq-kv"
    catches_errors = False
    final_operation = "read"

    def generate_op(self) -> tuple[str, int | None]:
        if self.random.random() < 0.5:
            return "add", self.random.choice(DELTAS)
        return "read", None

    async def add(self, client: Client, delta: int) -> int:
        await client.call("add", {"delta": delta})
        return delta

    async def read(self, client: Client, value: None) -> int:
        reply = await client.call("read", {}, "value")
        return expect_integer(reply, "value")

    def check(self, history: Sequence[Op]) -> Verdict:
        return counter.check(history)

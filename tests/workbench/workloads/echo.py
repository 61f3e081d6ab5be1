"""echo: the node returns each payload unchanged.

    {"type": "echo", "echo": "Please echo 35"}
    {"type": "echo_ok", "echo": "Please echo 35"}

Each reply must carry the payload of its request. Requests may time out, as long as
at least one succeeds. A definite error fails the test.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.checkers import echo
from workbench.model import edn
from workbench.model.history import Op
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Invocation, Worker, Workload


class Echo(Workload):
    name = "echo"
    is_stateful = False

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation:
        worker = self.random.choice(free)
        payload = f"Please echo {self.random.randrange(128)}"
        return Invocation(worker, "echo", payload)

    async def echo(self, client: Client, payload: str) -> Any:
        """Returns the whole reply, because that is what Maelstrom records in the history."""
        reply = await client.call("echo", {"echo": payload}, "echo")
        return edn.keyed(reply)

    def check(self, history: Sequence[Op]) -> Verdict:
        return echo.check(history)

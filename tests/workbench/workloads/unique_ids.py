"""unique-ids: nodes generate globally unique IDs.

    {"type": "generate"}
    {"type": "generate_ok", "id": "n0-17"}

No two replies may have the same ID, even if they come from different nodes. IDs
may be strings or numbers, but one run must not mix the two.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.checkers import unique_ids
from workbench.model.history import Op
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Workload


class UniqueIds(Workload):
    name = "unique-ids"
    is_stateful = False
    reuses_clients = True

    def generate_op(self) -> tuple[str, None]:
        return "generate", None

    async def generate(self, client: Client, value: None) -> Any:
        reply = await client.call("generate", {}, "id")
        return reply["id"]

    def check(self, history: Sequence[Op]) -> Verdict:
        return unique_ids.check(history)

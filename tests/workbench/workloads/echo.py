"""echo: a node sends each payload back.

    {"type": "echo", "echo": "Please echo 35"}
    {"type": "echo_ok", "echo": "Please echo 35"}

Each reply must have the payload of its request. A request may stay without a
reply, but not all of them, and none may be answered with a definite error.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.model import edn
from workbench.model.history import Op, clients, paired
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict, get, reason
from workbench.workloads.workload import Invocation, Worker, Workload


class Echo(Workload):
    """Sends payloads, and expects them back."""

    name = "echo"
    is_stateful = False

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation:
        return Invocation(
            self.random.choice(free), "echo", f"Please echo {self.random.randrange(128)}"
        )

    async def echo(self, client: Client, payload: str) -> Any:
        """Returns the whole reply, as in Maelstrom's history."""
        return edn.keyed(await client.call("echo", {"echo": payload}, "echo"))

    def check(self, history: Sequence[Op]) -> Verdict:
        """Requires each answer to be the payload of its request. A definite error is none.

        As in Maelstrom, an operation with an unknown outcome does not count: its pairs of events
        are those of knossos.history/pair-index, which leaves such operations out.
        """
        pairs = [*paired(clients(history))]
        errors = []
        reasons = []
        for op, invocation in pairs:
            payload = invocation.value
            if op.type == "info" or (op.type == "ok" and _payload(op.value) == payload):
                continue
            answer = op.value if op.type == "ok" else op.error
            errors.append(["Expected a message with :echo", payload, "But received", answer])
            if op.type == "ok":
                reasons.append(reason("echo-mismatch", op, values=[payload, _payload(op.value)]))
        failures = len(errors) - len(reasons)
        if reasons:
            is_swapped = reasons[0].values[1] in [invocation.value for _, invocation in pairs]
            reasons[0] = reasons[0].with_details(is_swapped=is_swapped)
        if 0 < failures < len(pairs):
            reasons.append(reason("echo-failed", failures=failures, total=len(pairs)))
        return Verdict.of(not errors, {"errors": errors}, reasons)


def _payload(value: Any) -> Any:
    """Returns the payload of a reply. A history written by hand may have it alone."""
    return get(value, "echo") if isinstance(value, dict) else value

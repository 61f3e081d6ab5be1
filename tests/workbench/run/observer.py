"""The interface through which a run reports its progress."""

from __future__ import annotations

from collections.abc import Mapping

from workbench.model.history import Op
from workbench.model.protocol import Message


class Observer:
    """Receives the events of a run as they happen. This base class ignores them."""

    def on_op(self, worker: int | str, op: Op) -> None:
        """Called for each event of the history. `worker` is a thread's number, or "nemesis"."""

    def on_message(self, event: str, message: Message) -> None:
        """Called when a message is sent, received or lost; see `Network`."""

    def on_stderr(self, node_id: str, line: str) -> None:
        """Called for each line that a node writes to stderr."""

    def on_kill(self, node_id: str) -> None:
        """Called when the nemesis has killed a node."""

    def on_recovery(self) -> None:
        """Called when the faults have ended, and the wait before the final reads begins."""

    def on_analysis(self) -> None:
        """Called when the nodes have stopped, and the checkers begin."""

    async def watch(self, active_faults: Mapping[str, str]) -> None:
        """Runs alongside the operations. The mapping is live, with a label for each fault."""

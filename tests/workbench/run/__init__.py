"""Runs a test and records what happens. `runner.run_test` is the entry point.

    runner        the phases of a test, and the scheduling of operations
    client        sends requests, and maps errors to outcomes
    network       latency, queueing and message loss
    services      lin-kv, seq-kv, lww-kv and lin-tso
    nemesis       fault injection
    validation    checks the nodes' output against Maelstrom's protocol
    cluster       starts, kills and pauses the nodes
    tasks         the task group in which all of these run

A node is either a process or, with --simulate, an object that runs in virtual time:

    process       a node as a child process
    guard         kills leftover processes when the workbench exits
    simulation    a simulated node, with its clock, its disk and its crashes
    program       loads a node's Python program into this process
    virtual_node  node.py's Node without I/O or concurrency
"""

from collections.abc import Mapping

from workbench.model.history import Op
from workbench.model.protocol import Message


class Observer:
    """Receives the events of a run as they happen. This base class ignores them."""

    def on_op(self, worker: int | str, op: Op) -> None:
        """Called for each event of the history. `worker` is a thread number, or "nemesis"."""

    def on_message(self, event: str, message: Message) -> None:
        """Called when a message is sent, received or lost; see `Network`."""

    def on_stderr(self, node_id: str, line: str) -> None:
        """Called for each line that a node writes to stderr."""

    def on_kill(self, node_id: str) -> None:
        """Called when the nemesis has killed a node."""

    def on_recovery(self) -> None:
        """Called when all faults are healed and the wait for the final reads begins."""

    def on_analysis(self) -> None:
        """Called after the nodes have stopped, before the history is checked."""

    async def watch(self, active_faults: Mapping[str, str]) -> None:
        """Runs concurrently with the operations. `active_faults` is `Nemesis.active`."""

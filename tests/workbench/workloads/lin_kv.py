"""lin-kv: a linearizable key-value store.

    {"type": "read", "key": 0}
    {"type": "read_ok", "value": 3}

    {"type": "write", "key": 0, "value": 3}
    {"type": "write_ok"}

    {"type": "cas", "key": 0, "from": 3, "to": 4}
    {"type": "cas_ok"}

Keys and values are integers. A write creates the key if necessary. A cas
(compare-and-set) writes `to` if the current value is `from`, and otherwise returns
error 22. A read or cas of a key that does not exist returns error 20:

    {"type": "error", "code": 20, "text": "key 0 does not exist"}
    {"type": "error", "code": 22, "text": "expected 3, but found 5"}

Each operation must appear to take effect at a single instant between its request
and its reply. So a read returns the latest value, whichever node serves it.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

from workbench.checkers import linearizable
from workbench.checkers.linearizable import Assumptions
from workbench.model.history import Op
from workbench.model.options import Settings
from workbench.model.protocol import Client
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Invocation, Worker, Workload

# A key is retired once more than this many processes have used it. A thread gets a new process
# after each operation with an unknown outcome, and such operations make a key expensive to check.
PROCESS_LIMIT = 20
VALUE_COUNT = 5


class LinKv(Workload):
    """Generates reads, writes and cas operations (jepsen.tests.linearizable-register).

    With n nodes, each group of 2n threads works on one key at a time. The first half of a group
    only reads. The second half performs one write for every two cas operations.
    """

    name = "lin-kv"
    timeout = None
    reuses_clients = True
    is_linearizable = True
    reads = frozenset({"read"})
    threads_per_node = 2

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._group_size = 2 * settings.node_count
        self._keys: dict[int, int] = {}  # each group's current key
        # The processes that have used each group's current key.
        self._processes: dict[int, set[int]] = {}
        self._next_key = 0
        self._is_read = False  # whether the operations that start at `_last_time` are reads
        self._last_time = -1.0

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation | None:
        # Alternate between reads and updates, so that a read can detect a lost update before the
        # next update hides it. Operations that start at the same time are all reads or all updates.
        # If all workers for the current kind are busy, the operation is skipped rather than
        # replaced by one of the other kind.
        if now != self._last_time:
            self._is_read = not self._is_read
            self._last_time = now
        candidates = [worker for worker in free if self._is_reader(worker) == self._is_read]
        if not candidates:
            return None

        worker = self.random.choice(candidates)
        group = worker.thread // self._group_size
        key = self._current_key(group, workers)
        if self._is_read:
            return Invocation(worker, "read", [key, None])
        f = self.random.choice(["write", "cas", "cas"])
        old, new = self.random.sample(range(VALUE_COUNT), 2)
        argument = new if f == "write" else [old, new]
        return Invocation(worker, f, [key, argument])

    def _is_reader(self, worker: Worker) -> bool:
        return worker.thread % self._group_size < self._group_size // 2

    def _current_key(self, group: int, workers: Sequence[Worker]) -> int:
        """Returns a group's key, moving on to a new one once too many processes have used it."""
        threads = workers[group * self._group_size : (group + 1) * self._group_size]
        active_processes = {worker.process for worker in threads}
        processes = self._processes.get(group, set()) | active_processes
        is_retired = len(processes) > max(PROCESS_LIMIT, self._group_size)
        if group not in self._keys or is_retired:
            self._keys[group] = self._next_key
            self._next_key += 1
            processes = active_processes
        self._processes[group] = processes
        return self._keys[group]

    async def read(self, client: Client, value: Any) -> Any:
        key, _ = value
        reply = await client.call("read", {"key": key}, "value")
        return [key, reply["value"]]

    async def write(self, client: Client, value: Any) -> Any:
        key, new_value = value
        await client.call("write", {"key": key, "value": new_value})
        return value

    async def cas(self, client: Client, value: Any) -> Any:
        key, (old, new) = value
        await client.call("cas", {"key": key, "from": old, "to": new})
        return value

    def check(self, history: Sequence[Op]) -> Verdict:
        settings = self.settings
        assumptions = Assumptions(settings.initial_value, settings.failed_cas)
        return linearizable.check(history, settings.budget, assumptions, settings.lenient)

"""lin-kv: a key-value store. All nodes together must behave like a single one.

    {"type": "read", "key": 0}
    {"type": "read_ok", "value": 3}

    {"type": "write", "key": 0, "value": 3}
    {"type": "write_ok"}

    {"type": "cas", "key": 0, "from": 3, "to": 4}
    {"type": "cas_ok"}

Keys and values are integers. A write creates its key if there is none. A cas
(compare and set) writes `to` if the key's value is `from`. Otherwise it changes
nothing, and its reply is an error. These are the errors for a key that does not
exist (for a read, too), and for another value than `from`:

    {"type": "error", "code": 20, "text": "there is no key 0"}
    {"type": "error", "code": 22, "text": "the value is 5, not 3"}

The store must be linearizable: each operation seems to take effect at one moment
between its request and its reply. So a read finds the latest value, whichever
node answers.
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

PROCESS_LIMIT = 20  # a key is retired after so many processes, as in Jepsen's register test
VALUE_COUNT = 5


class LinKv(Workload):
    """Draws reads, writes and cas, on one key after the other.

    With n nodes, a group of 2n threads works on each key. The first half of a group only reads.
    The other half writes and does cas, in the ratio of 1 to 2
    (jepsen.tests.linearizable-register).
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
        self._keys: dict[int, int] = {}  # by group of threads: its current key
        self._processes: dict[int, set[int]] = {}  # by group: processes that used its current key
        self._next_key = 0
        # Operations that start at one moment are all reads, or all updates.
        self._is_read, self._last_time = False, -1.0

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation | None:
        # Each half keeps its share of the rate, even if its workers are all busy. Reads follow
        # updates, since a lost update that is soon replaced would never be seen.
        if now != self._last_time:
            self._is_read, self._last_time = not self._is_read, now
        candidates = [worker for worker in free if self._is_reader(worker) == self._is_read]
        if not candidates:
            return None
        worker = self.random.choice(candidates)
        key = self._current_key(worker.thread // self._group_size, workers)
        if self._is_read:
            return Invocation(worker, "read", [key, None])
        f = self.random.choice(["write", "cas", "cas"])
        old, new = self.random.sample(range(VALUE_COUNT), 2)
        return Invocation(worker, f, [key, new if f == "write" else [old, new]])

    def _is_reader(self, worker: Worker) -> bool:
        return worker.thread % self._group_size < self._group_size // 2

    def _current_key(self, group: int, workers: Sequence[Worker]) -> int:
        """Returns a group's key. Replaces the key when too many processes have used it."""
        threads = workers[group * self._group_size : (group + 1) * self._group_size]
        active_processes = {worker.process for worker in threads}
        processes = self._processes.get(group, set()) | active_processes
        if group not in self._keys or len(processes) > max(PROCESS_LIMIT, self._group_size):
            self._keys[group] = self._next_key
            self._next_key += 1
            processes = active_processes
        self._processes[group] = processes
        return self._keys[group]

    async def read(self, client: Client, value: Any) -> Any:
        key, _ = value
        return [key, (await client.call("read", {"key": key}, "value"))["value"]]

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

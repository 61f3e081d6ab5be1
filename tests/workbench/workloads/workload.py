"""The base of a workload: what clients do, and what must hold."""

from __future__ import annotations

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from inspect import iscoroutinefunction
from typing import Any, ClassVar, NamedTuple

from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.options import Settings
from workbench.model.protocol import Body, Client, Malformed
from workbench.model.verdict import Verdict

FINAL_MARK = {Keyword("final?"): True}  # marks the events of a last read
Extras = dict[Keyword, Any]  # further entries of both events of an operation
Do = Callable[..., Awaitable[Op]]  # do(f, value, extras) does an operation, returns its completion


@dataclass
class Worker:
    """A client thread. After an unknown outcome it goes on as another process."""

    thread: int
    process: int


class Invocation(NamedTuple):
    """An operation to do."""

    worker: Worker
    f: str
    value: Any = None
    extras: Extras | None = None


class Workload(ABC):
    """A kind of test.

    `draw` draws an operation: its name f and its value. The coroutine with that name does it:
    `await workload.read(client, value)` talks to the client's node, and returns the value of the
    completion. `check` judges the history.
    """

    name: ClassVar[str]
    # The operations that change nothing. Without a reply they have failed, and are not unknown.
    reads: ClassVar[frozenset[str]] = frozenset()
    # The kinds of operations that may all fail. Every other kind needs at least one ok.
    may_all_fail: ClassVar[frozenset[str]] = frozenset()
    legend: ClassVar[str] = ""  # explains the names of operations in the results
    service: ClassVar[str] = ""  # the service in which nodes may keep their data; "" for none
    is_linearizable: ClassVar[bool] = False  # whether each read must find the latest write
    is_stateful: ClassVar[bool] = True  # whether nodes must remember what clients sent
    final_operation: ClassVar[str | None] = None  # each thread does it after the recovery
    timeout: ClassVar[float | None] = 5.0  # seconds; None depends on the latency, as in lin-kv
    # Whether a client is used again after an unknown outcome. Otherwise it leaves the network, and
    # a late answer to it breaks the protocol.
    reuses_clients: ClassVar[bool] = False
    # Whether clients catch errors. Otherwise any error makes the outcome unknown.
    catches_errors: ClassVar[bool] = True
    threads_per_node: ClassVar[int] = 1  # --concurrency is a multiple of this times the nodes

    @classmethod
    def has(cls, op: Op) -> bool:
        """Returns whether the workload has an operation like this one."""
        return cls.supports(op.f)

    @classmethod
    def supports(cls, f: str) -> bool:
        """Returns whether `f` names an operation, which is a coroutine that a subclass adds."""
        is_operation = iscoroutinefunction(getattr(cls, f, None)) and not hasattr(Workload, f)
        return is_operation or f in cls.may_all_fail

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        self.random, self.settings = rng, settings
        self._next_thread = 0  # where the round robin continues

    async def set_up(  # noqa: B027 (few workloads need it)
        self, client: Client, node_ids: Sequence[str]
    ) -> None:
        """Tells a node what it must know before the first operation."""

    def draw(self) -> tuple[str, Any]:
        """Draws f and value of an operation, for the worker whose turn it is."""
        raise NotImplementedError

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation | None:
        """Draws the next operation and its worker; None if only busy workers may do it.

        `now` is in seconds since the start of the run.
        """
        return Invocation(self.round_robin(free), *self.draw())

    async def finish(self, threads: Sequence[Do]) -> None:
        """Does the last operations of all threads, when the nodes have recovered."""
        await asyncio.gather(*[do(self.final_operation, None, FINAL_MARK) for do in threads])

    @abstractmethod
    def check(self, history: Sequence[Op]) -> Verdict:
        """Judges a history."""

    def round_robin(self, free: Sequence[Worker]) -> Worker:
        """Returns the free worker whose turn it is."""
        worker = next((worker for worker in free if worker.thread >= self._next_thread), free[0])
        self._next_thread = worker.thread + 1
        return worker


def expect_list(reply: Body, key: str) -> list[Any] | None:
    """Returns a list in a reply. Null is allowed, as in Maelstrom."""
    value = reply[key]
    if value is not None and not isinstance(value, list):
        raise Malformed("not-a-list", field=key, is_empty_object=value == {})
    return value


def expect_integer(reply: Body, key: str) -> int:
    """Returns an integer in a reply."""
    value = reply[key]
    if type(value) is not int:  # true and 1.0 are no integers
        raise Malformed("not-an-integer", field=key)
    return value

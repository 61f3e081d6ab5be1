"""The base class of all workloads."""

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

Extras = dict[Keyword, Any]  # additional entries for an operation's invocation and completion
FINAL: Extras = {Keyword("final?"): True}
# `await perform(f, value, extras)` runs an operation on one thread and returns its completion.
Perform = Callable[..., Awaitable[Op]]


@dataclass
class Worker:
    """A client thread.

    As in Jepsen, the thread gets a new process number after an operation with an unknown outcome.
    """

    thread: int
    process: int


class Invocation(NamedTuple):
    """An operation, and the worker that should run it."""

    worker: Worker
    f: str
    value: Any = None
    extras: Extras | None = None


class Workload(ABC):
    """Generates operations, performs them, and checks the resulting history.

    A subclass provides:

    - `generate_op`, or `next_invocation` if it also needs to choose the worker.
    - One coroutine per operation, named after its `f`. For example, `read(client, value)` sends the
      request and returns the value of the completion.
    - `check`.
    """

    name: ClassVar[str]  # the argument of -w
    # Operations without side effects. If one times out, it is recorded as :fail instead of :info.
    reads: ClassVar[frozenset[str]] = frozenset()
    # Kinds of operation that may fail every time. Any other kind must succeed at least once.
    may_all_fail: ClassVar[frozenset[str]] = frozenset()
    # The operation that each thread performs at the end of the run, after the recovery period.
    final_operation: ClassVar[str | None] = None
    # If False, a client is disconnected and replaced after an operation with an unknown outcome. A
    # late reply to the disconnected client is a protocol violation.
    reuses_clients: ClassVar[bool] = False
    catches_errors: ClassVar[bool] = True  # if False, even a definite error is recorded as :info
    timeout: ClassVar[float | None] = 5.0  # in seconds; if None, it is derived from --latency
    # --concurrency must be a multiple of this number times the node count.
    threads_per_node: ClassVar[int] = 1
    is_linearizable: ClassVar[bool] = False  # whether reads must return the latest write
    is_stateful: ClassVar[bool] = True  # whether nodes must remember earlier requests
    service: ClassVar[str] = ""  # the storage service that --help describes, if any
    legend: ClassVar[str] = ""  # printed below the table of operations in the summary

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        self.random, self.settings = rng, settings
        self._next_thread = 0

    @classmethod
    def supports(cls, f: str) -> bool:
        """Whether `f` is the name of one of this workload's operations."""
        is_operation = iscoroutinefunction(getattr(cls, f, None)) and not hasattr(Workload, f)
        return is_operation or f in cls.may_all_fail

    @classmethod
    def matches(cls, op: Op) -> bool:
        """Whether this workload could have produced the event."""
        return cls.supports(op.f)

    async def set_up(self, client: Client, node_ids: Sequence[str]) -> None:  # noqa: B027
        """Prepares a node for the first operation. Does nothing by default."""

    def generate_op(self) -> tuple[str, Any]:
        """Returns the `f` and the value of a random operation."""
        raise NotImplementedError

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation | None:
        """Returns the next operation; None if none of the `free` workers may run it.

        `now` is in seconds since the start of the run.
        """
        worker = self.round_robin(free)
        f, value = self.generate_op()
        return Invocation(worker, f, value)

    async def finish(self, threads: Sequence[Perform]) -> None:
        """Runs the final operation on all threads."""
        await asyncio.gather(*[perform(self.final_operation, None, FINAL) for perform in threads])

    @abstractmethod
    def check(self, history: Sequence[Op]) -> Verdict:
        """Checks a history of this workload."""

    def round_robin(self, free: Sequence[Worker]) -> Worker:
        """Returns the next free worker, cycling through the threads in order."""
        worker = next((worker for worker in free if worker.thread >= self._next_thread), free[0])
        self._next_thread = worker.thread + 1
        return worker


def expect_list(reply: Body, field: str) -> list[Any] | None:
    """Returns a field of a reply. Raises Malformed unless it is a list or null."""
    value = reply[field]
    if value is not None and not isinstance(value, list):
        raise Malformed("not-a-list", field=field, is_empty_object=value == {})
    return value


def expect_integer(reply: Body, field: str) -> int:
    """Returns a field of a reply. Raises Malformed unless it is an integer."""
    value = reply[field]
    if type(value) is not int:  # isinstance would accept booleans
        raise Malformed("not-an-integer", field=field)
    return value


def expect_object(reply: Body, field: str) -> Body:
    """Returns a field of a reply. Raises Malformed unless it is an object."""
    value = reply[field]
    if not isinstance(value, dict):
        raise Malformed("not-an-object", field=field)
    return value

"""node.py's Node without threads, clock, input or output of its own, for simulations and tests.

Its blocking handlers have real threads, but only one of them runs at a time, while all else waits.
"""

from __future__ import annotations

import _thread
import asyncio
import math
import threading
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from queue import Empty, SimpleQueue
from random import Random
from typing import Any, NoReturn

from node import Node
from workbench.clock import ALARM_SECONDS, Overdue, Stop
from workbench.model.protocol import Aborted, Message

NEVER = math.inf
MAX_HANDLER_SECONDS = 3.0  # real time in which a blocking handler must wait or return


class Killed(BaseException):
    """A node is killed during a turn. As a BaseException, no `except Exception` catches it."""


class Ended(BaseException):
    """A node has ended by itself."""


class VirtualNode(Node):
    """A node with a given clock, random generator, `write(line)` and `log(line)`.

    It has no threads. Its owner drives it: `read` or `handle` for messages, and `run` when its
    clock shows `due`.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        rng: Random,
        write: Callable[[bytes], object],
        log: Callable[[str], object],
    ) -> None:
        self._write_line, self._log_line = write, log
        self.has_main = False  # whether the program has called main()
        self.now = clock  # type: ignore[method-assign]  # called often: saves a nested call
        super().__init__()
        self.random = rng
        self.lock = nullcontext()  # type: ignore[assignment]  # turns never overlap

    def read(self, lines: bytes) -> None:
        """Takes one turn for these lines. Raises Ended if the node ends."""
        self._turn(self._receive, lines)

    def handle(self, messages: Sequence[Message]) -> None:
        """Takes one turn for these messages, and owns them. Raises Ended if the node ends."""
        self._turn(lambda: [*map(self._handle, messages)])

    def run(self) -> None:
        """Takes one turn for the timers that are due. Raises Ended if the node ends."""
        self._turn(self._run_due_timers)

    @property
    def due(self) -> float:
        """Time of its next timer, on its clock; NEVER before its init."""
        return self._next_turn_at() if self._early is None else NEVER

    def log(self, text: object) -> None:
        self._log_line(str(text))

    def main(self) -> None:
        """Returns at once: the owner drives the node."""
        self.has_main = True

    def _write(self, data: bytes) -> None:
        for line in data.splitlines():
            self._write_line(line)

    def _make_queue(self) -> Any:
        return HandlerThread.threads[threading.get_ident()]

    def _start_thread(self, action: Callable[[], object]) -> None:
        HandlerThread(self, action)

    def _exit(self, error: BaseException) -> NoReturn:
        if isinstance(error, (KeyboardInterrupt, Stop, Ended, Killed)):  # handled by the owner
            raise error
        self.log("".join(traceback.format_exception(error)))
        raise Ended(f"{type(error).__name__}: {error}") from error


class HandlerThread:
    """The thread of a blocking handler. It runs only in turns of its node, while the run waits."""

    threads: dict[int, HandlerThread] = {}  # noqa: RUF012 (of all nodes, by thread id)

    def __init__(self, node: VirtualNode, action: Callable[[], object]) -> None:
        self.node, self._loop, self._replies = node, asyncio._get_running_loop(), list[Any]()
        self.is_debugged = False  # whether the thread is stopped at a breakpoint
        self._resumes = SimpleQueue[bool]()  # to the thread: False to run, True to die
        self._yields = SimpleQueue[BaseException | None]()  # from the thread: its error or None
        _thread.start_new_thread(self._run, (action,))  # threading.Thread is refused
        self.wake()

    def wake(self) -> None:
        """Lets the thread run in the node's next turn, until it waits again or ends."""
        self.node._deferred.append(self.step)

    def wait(self) -> None:
        """Called on the thread itself: waits for `wake`."""
        self._yields.put(None)
        if self._resumes.get():
            raise Killed

    def kill(self) -> None:
        self._resumes.put(True)

    def step(self) -> None:
        """Called on the main thread: runs the handler until it waits again or ends."""
        self._resumes.put(False)
        try:
            error = self._wait_for_yield()
        except Overdue:
            raise Aborted("cannot-simulate", self.node.node_id, case="blocked-handler") from None
        if error:
            raise error

    def _wait_for_yield(self) -> BaseException | None:
        """Raises Overdue after MAX_HANDLER_SECONDS, also where there is no watchdog.

        It counts short waits, so the time in which this process is stopped counts as only one.
        """
        waits = 0
        while waits * ALARM_SECONDS < MAX_HANDLER_SECONDS:
            try:
                return self._yields.get(timeout=ALARM_SECONDS)
            except Empty:
                waits = 0 if self.is_debugged else waits + 1
        raise Overdue

    def put(self, reply: Any) -> None:
        """Takes the reply for which node.sync_rpc waits in `get`."""
        self._replies.append(reply)
        self.wake()

    def get(self) -> Any:
        while not self._replies:
            self.wait()
        return self._replies.pop()

    def _run(self, action: Callable[[], object]) -> None:
        self.threads[threading.get_ident()] = self
        asyncio._set_running_loop(self._loop)  # so that the handler can read the clock
        error = None
        try:
            if not self._resumes.get():
                action()
        except BaseException as caught:  # also Killed
            error = caught
        del self.threads[threading.get_ident()]
        self._yields.put(error)


def sleep(seconds: float) -> None:
    """Stands in for time.sleep."""
    thread = HandlerThread.threads.get(threading.get_ident())
    if not thread:
        raise Aborted("cannot-simulate", case="sleep", seconds=float(seconds))
    timer = thread.node.after(seconds, thread.wake)
    thread.wait()
    timer.cancel()


class Lock:
    """Stands in for a lock of threading. A blocking handler yields while it waits for the lock.

    Other handlers cannot wait. If one of them needs the lock, the holder's time.sleep ends early.
    """

    def __init__(self, make: Callable[[], Any] = threading.Lock) -> None:
        self._lock, self._waiting = make(), deque[HandlerThread]()
        self._holder: HandlerThread | None = None  # None if the last holder was no blocking handler

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        thread = HandlerThread.threads.get(threading.get_ident())
        while not self._lock.acquire(False):
            involves_handler_thread = thread or self._holder
            if not blocking or not involves_handler_thread:
                return bool(self._lock.acquire(blocking, timeout))
            if thread:
                self._waiting.append(thread)
                thread.wait()
            elif self._holder:  # a handler that is not blocking cannot wait
                self._holder.step()
        self._holder = thread
        return True

    def release(self) -> None:
        self._lock.release()
        if self._waiting:
            self._waiting.popleft().wake()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *error: object) -> None:
        self.release()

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

from ...clock import Aborted, Stop
from ...files.journal import Message

NEVER = math.inf
MAX_HANDLER_SECONDS = 3.0  # real time in which a blocking handler must wait or return


class Killed(BaseException):
    """A node is killed during a turn. As a BaseException, no `except Exception` catches it."""


class Ended(BaseException):
    """A node has ended by itself."""


class VirtualNode(Node):
    """A node with a given clock, random generator, `write(line)` and `note(log_line)`.

    It has no threads. Its owner drives it: `read` or `handle` for messages, and `run` when its
    clock shows `due`.
    """

    def __init__(
        self, clock: Callable[[], float], rng: Random, write: Callable[[bytes], object],
        note: Callable[[str], object],
    ) -> None:  # fmt: skip
        self._write_line, self._note = write, note
        self.has_main = False  # whether the program has called main()
        self.now = clock  # type: ignore[method-assign]  # called often: saves a nested call
        super().__init__()
        self.random = rng
        self._lock = nullcontext()  # type: ignore[assignment]  # turns never overlap

    def read(self, lines: bytes) -> None:
        """Takes one turn for these lines. Raises Ended if the node ends."""
        self._turn(self._receive, lines)

    def handle(self, messages: Sequence[Message]) -> None:
        """Takes one turn for these messages, and owns them. Raises Ended if the node ends."""
        self._turn(lambda: [*map(self._handle, messages)])

    def run(self) -> None:
        """Takes one turn for the timers that are due. Raises Ended if the node ends."""
        self._turn(self._run_due)

    @property
    def server(self) -> Any:
        """The program's object whose method handles append_entries; None if there is none."""
        return getattr(self._handlers.get("append_entries"), "__self__", None)

    @property
    def due(self) -> float:
        """Time of its next timer, on its clock; NEVER before its init."""
        return self._next_due() if self._early is None else NEVER

    def log(self, text: str) -> None:
        self._note(text)

    def main(self) -> None:
        """Returns at once: the owner drives the node."""
        self.has_main = True

    def _write(self, data: bytes) -> None:
        for line in data.splitlines():
            self._write_line(line)

    def _make_queue(self) -> Any:
        return Stepped.threads[threading.get_ident()]

    def _start_thread(self, action: Callable[[], object]) -> None:
        Stepped(self, action)

    def _end(self, error: BaseException) -> NoReturn:
        if isinstance(error, (KeyboardInterrupt, Stop, Ended, Killed)):  # handled by the owner
            raise error
        self.log("".join(traceback.format_exception(error)))
        raise Ended(f"{type(error).__name__}: {error}") from error


class Stepped:
    """The thread of a blocking handler. It runs only in turns of its node, while the run waits."""

    threads: dict[int, Stepped] = {}  # noqa: RUF012 (those of all nodes, by the thread's number)

    def __init__(self, node: VirtualNode, action: Callable[[], object]) -> None:
        self.node, self._loop, self._replies = node, asyncio._get_running_loop(), list[Any]()
        self.is_debugged = False  # whether it stands at a breakpoint
        self._go = SimpleQueue[bool]()  # each time it may run: whether it is killed
        self._rests = SimpleQueue[BaseException | None]()  # each time it waits or ends: its error
        _thread.start_new_thread(self._run, (action,))  # threading.Thread is refused
        self.go_on()

    def go_on(self) -> None:
        """Lets the thread run in the node's next turn, until it waits again or ends."""
        self.node._queue.append(self.step)

    def wait(self) -> None:
        """Called on the thread itself: waits for `go_on`."""
        self._rests.put(None)
        if self._go.get():
            raise Killed

    def kill(self) -> None:
        self._go.put(True)

    def step(self) -> None:
        """Called on the main thread: lets this one run until it waits again or ends."""
        self._go.put(False)
        while True:
            try:
                error = self._rests.get(timeout=MAX_HANDLER_SECONDS)
                break
            except Empty:
                if not self.is_debugged:
                    raise Aborted(
                        f"{self.node.node_id} cannot be simulated: a blocking handler runs without "
                        "end, or waits for something other than node.sync_rpc, time.sleep or a "
                        "threading.Lock; run it without --simulate"
                    ) from None
        if error:
            raise error

    def put(self, reply: Any) -> None:
        """Takes the reply for which node.sync_rpc waits in `get`."""
        self._replies.append(reply)
        self.go_on()

    def get(self) -> Any:
        while not self._replies:
            self.wait()
        return self._replies.pop()

    def _run(self, action: Callable[[], object]) -> None:
        self.threads[threading.get_ident()] = self
        asyncio._set_running_loop(self._loop)  # so that it can read the clock
        error = None
        try:
            if not self._go.get():
                action()
        except BaseException as caught:  # also Killed
            error = caught
        del self.threads[threading.get_ident()]
        self._rests.put(error)


def refuse(action: str) -> NoReturn:
    raise Aborted(
        f"the node cannot be simulated: it {action}. Use node.every or node.after for what happens "
        'later, and @node.on("type", blocking=True) for a handler that waits; or run it without '
        "--simulate"
    )


def sleep(seconds: float) -> None:
    """Stands in for time.sleep."""
    thread = Stepped.threads.get(threading.get_ident())
    if not thread:
        refuse(f"calls time.sleep({seconds}) outside of a blocking handler")
    timer = thread.node.after(seconds, thread.go_on)
    thread.wait()
    timer.cancel()


class Lock:
    """Stands in for a lock of threading. A blocking handler that waits for it lets others go on.

    For any other handler that wants it, the holder's time.sleep ends early.
    """

    def __init__(self, make: Callable[[], Any] = threading.Lock) -> None:
        self._lock, self._waiting = make(), deque[Stepped]()
        self._holder: Stepped | None = None  # None if the last holder was no blocking handler

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        thread = Stepped.threads.get(threading.get_ident())
        while not self._lock.acquire(False):
            if not (blocking and (thread or self._holder)):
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
            self._waiting.popleft().go_on()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *error: object) -> None:
        self.release()

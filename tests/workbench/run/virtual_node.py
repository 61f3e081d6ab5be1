"""node.py's Node without I/O, real time or concurrency, for simulations and tests.

Blocking handlers still get real threads, but these act as coroutines: control passes explicitly
between them and the main thread, so only one thread runs at a time.
"""

from __future__ import annotations

import _thread
import asyncio
import itertools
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
from workbench.clock import ALARM_SECONDS, Overdue, Stop, watchdog
from workbench.model.protocol import Aborted, Message

NEVER = math.inf
MAX_HANDLER_SECONDS = 3.0  # real time within which a blocking handler must yield or return

_handler_threads: dict[int, HandlerThread] = {}  # the handler threads of all nodes, by thread id


class Killed(BaseException):
    """Unwinds a killed node's code. As a BaseException, it bypasses `except Exception`."""


class Exited(BaseException):
    """Raised when the node exits by itself, for example after a fatal error."""


class FreeLock(nullcontext[None]):
    """Replaces node.lock. It is always free, because only one thread runs a node at a time."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        return True

    def release(self) -> None:
        pass

    def locked(self) -> bool:
        return False

    def _is_owned(self) -> bool:  # threading.Condition asks this of a re-entrant lock
        return True


class VirtualNode(Node):
    """A node with an injected clock, random generator, `write(line)` and `log(line)`.

    The caller drives the node by calling `read` or `handle` for messages, and `run` once the clock
    reaches `due`. Each such call is one turn of the node's event loop, and raises Exited if the
    node exits.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        rng: Random,
        write: Callable[[bytes], object],
        log: Callable[[str], object],
    ) -> None:
        self._write_line, self._log_line, self._clock = write, log, clock
        self.has_called_main = False
        super().__init__()
        self.random = rng
        # Derive the first msg_id from the generator without using up any of its numbers.
        _, internal_state, _ = rng.getstate()
        first_msg_id = hash(internal_state) % 2**52
        self._msg_ids = itertools.count(first_msg_id)
        self.lock = FreeLock()  # type: ignore[assignment]

    def read(self, lines: bytes) -> None:
        """Parses and handles lines of input."""
        self._turn(self._receive, lines)

    def handle(self, messages: Sequence[Message]) -> None:
        """Handles parsed messages. The node may keep or mutate them."""

        def handle_all() -> None:
            for message in messages:
                self._handle(message)

        self._turn(handle_all)

    def run(self) -> None:
        """Runs the timers that are due."""
        self._turn(self._run_due_timers)

    def take_turn(self, action: Callable[..., object], *args: Any) -> None:
        """Calls `action(*args)` like a timer callback, and then flushes outgoing messages."""
        self._turn(action, *args)

    @property
    def due(self) -> float:
        """When the next timer is due on the node's clock. NEVER until the node is initialized."""
        return self._next_turn_at() if self._early is None else NEVER

    def defer(self, action: Callable[[], object]) -> None:
        """Calls `action` at the start of the next turn, which becomes due immediately."""
        self._deferred.append(action)

    def kill_handler_threads(self) -> None:
        for thread in list(_handler_threads.values()):
            if thread.node is self:
                thread.kill()

    # Node's interface to the operating system

    def now(self) -> float:
        return self._clock()

    def log(self, text: object) -> None:
        self._log_line(str(text))

    def main(self) -> None:
        self.has_called_main = True

    def _write(self, data: bytes) -> None:
        for line in data.splitlines():
            self._write_line(line)

    def _make_queue(self) -> Any:
        return _handler_threads[threading.get_ident()]

    def _start_thread(self, action: Callable[[], object]) -> None:
        HandlerThread(self, action)

    def _exit(self, error: BaseException) -> NoReturn:
        # These exceptions control the simulation and are not errors in the node, so re-raise them.
        if isinstance(error, (KeyboardInterrupt, Stop, Exited, Killed)):
            raise error
        self.log("".join(traceback.format_exception(error)))
        raise Exited(f"{type(error).__name__}: {error}") from error


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns this thread's event loop, or None if the thread is not part of a run."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class HandlerThread:
    """The thread of a blocking handler. It runs only inside `step`, while the main thread waits.

    With `put` and `get`, it also serves as the queue on which node.sync_rpc waits for its reply.
    """

    def __init__(self, node: VirtualNode, action: Callable[[], object]) -> None:
        self.node = node
        self._loop = running_loop()
        self._replies: list[Message] = []
        self._is_woken = False  # whether `wake` has been called since the thread last ran
        # The main thread puts False here to resume the handler, or True to kill it.
        self._resumes = SimpleQueue[bool]()
        # The handler's thread puts None here when it yields or returns. If the handler raises, the
        # thread puts the exception here instead.
        self._yields = SimpleQueue[BaseException | None]()
        # Use the low-level API, because a simulation patches threading.Thread.start to raise.
        _thread.start_new_thread(self._run, (action,))
        self.wake()

    def wake(self) -> None:
        """Schedules the thread to run in the node's next turn."""
        self._is_woken = True
        self.node.defer(self._step_if_woken)

    def _step_if_woken(self) -> None:
        # One turn can both release a lock and time out the wait for it. A second step would end
        # the handler's next wait too.
        if self._is_woken:
            self.step()

    def kill(self) -> None:
        self._resumes.put(True)

    def put(self, reply: Message) -> None:
        self._replies.append(reply)
        self.wake()

    def step(self) -> None:
        """Runs the handler until it yields or returns. Call this on the main thread."""
        self._is_woken = False
        self._resumes.put(False)
        try:
            error = self._wait_for_yield()
        except Overdue:
            raise Aborted("cannot-simulate", self.node.node_id, case="blocked-handler") from None
        if error:
            raise error

    def _wait_for_yield(self) -> BaseException | None:
        """Waits until the handler yields or returns, and returns its exception, if any.

        Raises Overdue after MAX_HANDLER_SECONDS, even if the watchdog is not running. The timeout
        is measured by counting short waits instead of reading a clock, which excludes any time that
        the process spends suspended by Ctrl-Z.
        """
        waits = 0
        while waits * ALARM_SECONDS < MAX_HANDLER_SECONDS:
            try:
                return self._yields.get(timeout=ALARM_SECONDS)
            except Empty:
                waits = 0 if watchdog.is_suspended else waits + 1
        raise Overdue

    # These methods run on the handler's thread.

    def wait(self, seconds: float = NEVER) -> None:
        """Yields to the main thread until the next `step`, or for `seconds` on the node's clock."""
        timer = None if seconds == NEVER else self.node.after(seconds, self.wake)
        self._yield()
        if timer:
            timer.cancel()

    def abort(self, error: Aborted) -> NoReturn:
        """Has the main thread raise an error in every `step`, until the node is killed."""
        while True:
            self._yield(error)

    def _yield(self, error: Aborted | None = None) -> None:
        self._yields.put(error)
        is_killed = self._resumes.get()
        if is_killed:
            raise Killed

    def get(self) -> Message:
        while not self._replies:
            self.wait()
        return self._replies.pop()

    def _run(self, action: Callable[[], object]) -> None:
        _handler_threads[threading.get_ident()] = self
        asyncio._set_running_loop(self._loop)  # lets the handler read the virtual clock
        error = None
        try:
            is_killed = self._resumes.get()
            if not is_killed:
                action()
        except BaseException as caught:
            error = caught
        del _handler_threads[threading.get_ident()]
        self._yields.put(error)


def sleep(seconds: float) -> None:
    """Replaces time.sleep. Raises Aborted outside a blocking handler."""
    thread = _handler_threads.get(threading.get_ident())
    if not thread:
        raise Aborted("cannot-simulate", case="sleep", seconds=float(seconds))
    thread.wait(seconds)


def refuse(case: str) -> NoReturn:
    """Aborts the run with this case of "cannot-simulate"."""
    error = Aborted("cannot-simulate", case=case)
    if thread := _handler_threads.get(threading.get_ident()):
        thread.abort(error)  # if it were raised here, the handler's `except` could swallow it
    raise error


class Lock:
    """Replaces threading.Lock and RLock. A blocking handler yields while it waits for the lock.

    An ordinary handler cannot yield. If it needs a lock that a blocking handler holds, it runs that
    blocking handler until the lock is released. Any time.sleep in the blocking handler then returns
    early. No virtual time passes meanwhile, so such a wait cannot have a timeout.
    """

    def __init__(self, create_lock: Callable[[], Any] = threading.Lock) -> None:
        self._lock = create_lock()
        self._waiters = deque[HandlerThread]()
        # The blocking handler that last acquired the lock; None for any other holder.
        self._holder: HandlerThread | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if timeout < 0 and timeout != -1:
            raise ValueError(f"timeout must be -1 or at least 0, not {timeout}")

        thread = _handler_threads.get(threading.get_ident())
        if not blocking or timeout == 0:
            is_acquired = bool(self._lock.acquire(False))
        elif thread:
            is_acquired = self._acquire_by_yielding(thread, timeout)
        else:
            is_acquired = self._acquire_by_running_holder(timeout)

        if is_acquired:
            self._holder = thread
        return is_acquired

    def _acquire_by_yielding(self, thread: HandlerThread, timeout: float) -> bool:
        deadline = thread.node.now() + timeout if timeout > 0 else NEVER
        while not self._lock.acquire(False):
            remaining = deadline - thread.node.now()
            if remaining <= 0:
                return False
            self._waiters.append(thread)
            thread.wait(remaining)
            if thread in self._waiters:  # it was not `release` that ended the wait
                self._waiters.remove(thread)
        return True

    def _acquire_by_running_holder(self, timeout: float) -> bool:
        while not self._lock.acquire(False):
            if timeout > 0 and running_loop():  # a library may still use the lock after the run
                refuse("lock-timeout")
            if not self._holder:
                return bool(self._lock.acquire(timeout=timeout))
            self._holder.step()
        return True

    def release(self) -> None:
        self._lock.release()
        if self._waiters:
            self._waiters.popleft().wake()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *error: object) -> None:
        self.release()

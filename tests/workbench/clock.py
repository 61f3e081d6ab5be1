"""Controls the sources of nondeterminism in a run: time, randomness and signals.

A run gets its time from its event loop, so the same code runs in real time or, in a simulation, in
virtual time. Times are in seconds since the loop started, unless they are marked as ns.
"""

# mypy: disable-error-code=override
# VirtualTime implements only the part of asyncio's interface that a run uses.

import asyncio
import random
import selectors
import signal
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count
from pathlib import Path
from typing import Any

SECOND = 1_000_000_000  # ns
MILLISECOND = SECOND // 1000  # ns
ALARM_SECONDS = 0.25  # real time between the watchdog's checks
REAL_TIME = time.perf_counter  # saved because a simulation patches the time module
STOP_SIGNALS = [signal.SIGINT, signal.SIGTERM]
if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # a handler would undo the effect of nohup
    STOP_SIGNALS.append(signal.SIGHUP)


class Stop(BaseException):
    """Stops the run. It is a BaseException so that a simulated node does not catch it."""


class Interrupted(Stop, KeyboardInterrupt):
    """The user stopped the command. The message names the cause, such as SIGINT."""


class Deadlock(Stop):
    """Every task of a simulation is blocked, and no timer is pending."""


class Overdue(Stop):
    """A call into a simulated node's code took too much real time."""


# Time


def now() -> float:
    return asyncio.get_running_loop().time()


def now_ns() -> int:
    return int(now() * SECOND)


async def until(deadline: float) -> None:
    """Sleeps until `deadline`. Does not yield to the event loop if it has already passed."""
    if (delay := deadline - now()) > 0:
        await asyncio.sleep(delay)


def seconds(ns: float) -> str:
    """Formats a time as seconds with three decimals, without the unit."""
    return f"{ns / SECOND:.3f}"


def milliseconds(ns: float) -> str:
    """Formats a duration in ms, with about three significant digits."""
    number = ns / MILLISECOND
    if number >= 100:
        return f"{number:,.0f}"
    return f"{number:.3g}" if number >= 1 else f"{number:.2f}"


# Randomness


def seeded_rng(seed: int, name: str) -> random.Random:
    """Returns an independent random generator for one component of a run.

    `name` is part of the seed, so changing it changes every seeded history.
    """
    return random.Random(f"{seed} {name}")


def hashed_random(*keys: object) -> float:
    """Returns a pseudorandom number from 0 to 1 that depends only on `keys`."""
    digest = blake2b(repr(keys).encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") / 2**64


# Event loops


def run(main: Coroutine[Any, Any, None], virtual: bool) -> None:
    """Runs a coroutine to completion on a new event loop, in real or virtual time."""
    loop = VirtualTime() if virtual else RealTime()  # type: ignore[abstract]
    try:
        loop.run_until_complete(main)
    finally:
        loop.close()


class RealTime(asyncio.SelectorEventLoop):
    """An ordinary event loop whose clock starts at 0."""

    def __init__(self) -> None:
        self._origin = time.monotonic()
        # Use select(), because epoll and poll round their timeouts to whole milliseconds.
        super().__init__(selectors.SelectSelector())

    def time(self) -> float:
        return time.monotonic() - self._origin


class Timer(partial[object]):
    """A scheduled call that can be cancelled. Unlike asyncio.Handle, it can be run directly."""

    is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True


class VirtualTime(asyncio.AbstractEventLoop):
    """An event loop that never waits: its clock jumps to the next scheduled call.

    Calls that are due at the same time run in the order in which they were scheduled, so a seed
    produces the same run on every version of Python. Context variables are not supported.
    """

    def __init__(self) -> None:
        self._now = 0.0
        self._calls: list[tuple[float, int, Timer]] = []  # a min-heap ordered by due time
        self._tie_breakers = count()

    def time(self) -> float:
        return self._now

    def call_at(self, when: float, callback: Any, *args: Any, context: object = None) -> Any:
        call = Timer(callback, *args)
        due = max(when, self._now)
        heappush(self._calls, (due, next(self._tie_breakers), call))
        return call

    def call_soon(self, callback: Any, *args: Any, context: object = None) -> Any:
        return self.call_at(self._now, callback, *args)

    def call_later(self, delay: float, callback: Any, *args: Any, context: object = None) -> Any:
        return self.call_at(self._now + delay, callback, *args)

    def run_until_complete(self, main: Any) -> Any:
        # Despite the underscore, asyncio exports this function for third-party event loops.
        asyncio._set_running_loop(self)
        try:
            task = self.create_task(main)
            while not task.done():
                if not self._calls:
                    # Nothing is left to run. The exception handler cancels all tasks, and the
                    # cancellations schedule new calls.
                    self.call_exception_handler({"exception": Deadlock()})

                self._now, _, call = heappop(self._calls)
                if call.is_cancelled:
                    continue
                try:
                    call()
                except KeyboardInterrupt:
                    raise
                except BaseException as error:
                    self.call_exception_handler({"exception": error})
            return task.result()
        finally:
            asyncio._set_running_loop(None)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return asyncio.Task(coro, loop=self, **options)

    def set_exception_handler(self, handler: Any) -> None:
        self._handler = handler

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self._handler(self, context)

    def get_debug(self) -> bool:
        return False

    def add_signal_handler(self, number: int, callback: Any, *args: Any) -> None:
        def handle(*_: object) -> None:
            self.call_soon(callback, *args)
            # If a node is stuck in an endless loop, the callback cannot run until the watchdog
            # interrupts that node.
            watchdog.hurry()

        signal.signal(number, handle)

    def close(self) -> None:
        self._calls.clear()


# Signals


def cpu_wait() -> float:
    """Returns the total seconds that this process has waited for a CPU, or 0 outside Linux."""
    try:
        fields = Path("/proc/self/schedstat").read_text().split()
    except OSError:
        return 0.0
    wait_ns = int(fields[1])
    return wait_ns / SECOND


class Watchdog:
    """Raises Overdue from a SIGALRM handler when a simulated node's code runs for too long.

    It works only inside `interruptible`. Time spent waiting for a CPU does not count toward the
    limit. Timing begins at the first alarm rather than at `start`, so that suspending the process
    with Ctrl-Z during a short call does not trigger the watchdog.
    """

    def __init__(self) -> None:
        self.is_suspended = False  # true at a debugger's prompt
        self._limit = 0.0
        self._first_alarm_at: float | None = None

    def start(self, seconds: float) -> None:
        self._limit, self._first_alarm_at = seconds, None
        signal.setitimer(signal.ITIMER_REAL, ALARM_SECONDS, ALARM_SECONDS)

    def stop(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)

    def hurry(self) -> None:
        """Makes a running watchdog fire within a second. Does nothing if it is stopped."""
        if any(signal.getitimer(signal.ITIMER_REAL)):
            self.start(ALARM_SECONDS)

    def on_alarm(self, number: int, frame: object) -> None:
        time = REAL_TIME() - cpu_wait()
        if self._first_alarm_at is None or self.is_suspended:
            self._first_alarm_at = time
        elif time - self._first_alarm_at >= self._limit:
            # Restart the timing, in case the node catches the exception and keeps running.
            self._first_alarm_at = None
            raise Overdue


watchdog = Watchdog()  # a singleton, because a process has only one real-time interval timer


def _raise_interrupted(name: str) -> None:
    raise Interrupted(name)


@contextmanager
def interruptible(on_signal: Callable[[str], object] = _raise_interrupted) -> Iterator[None]:
    """Enables the watchdog, and calls on_signal(name) on any of STOP_SIGNALS.

    By default, that raises Interrupted.
    """

    def interrupt(number: int, frame: object) -> None:
        on_signal(signal.Signals(number).name)

    old_handlers = {}
    for number in STOP_SIGNALS:
        old_handlers[number] = signal.signal(number, interrupt)
    old_handlers[signal.SIGALRM] = signal.signal(signal.SIGALRM, watchdog.on_alarm)
    try:
        yield
    finally:
        for number, handler in old_handlers.items():
            signal.signal(number, handler)

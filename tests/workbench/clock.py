"""The clock of a run, which is its event loop; its tasks, random generators and signals.

A run reads the time and waits by the functions here, and starts tasks by `Tasks`. So it runs in
real time or, in a simulation, in virtual time. Times are in seconds; a history has nanoseconds.
"""

# mypy: disable-error-code=override
# VirtualTime's methods take the arguments that a run gives them, not all of asyncio's.

from __future__ import annotations

import asyncio
import random
import selectors
import signal
import time
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from heapq import heappop, heappush
from itertools import count
from pathlib import Path
from typing import Any

SECOND = 1_000_000_000  # ns
MILLISECOND = SECOND // 1000  # ns
ALARM_SECONDS = 0.25  # real time between two alarms of the watchdog
REAL_TIME = time.perf_counter  # before a simulation replaces it


class Stop(BaseException):
    """Stops the run. It is a BaseException so that a simulated node does not catch it."""


class Interrupted(Stop, KeyboardInterrupt):
    """The user has stopped the command; the text is the signal's name."""


class Deadlock(Stop):
    """All tasks of a simulation are waiting for each other."""


class Overdue(Stop):
    """A simulated node's turn has lasted too long."""


def seconds(ns: float) -> str:
    """Formats a time as seconds with three decimals, without the unit."""
    return f"{ns / SECOND:.3f}"


def milliseconds(ns: float) -> str:
    """Formats a time in ms with about three digits."""
    number = ns / MILLISECOND
    if number >= 100:
        return f"{number:,.0f}"
    return f"{number:.3g}" if number >= 1 else f"{number:.2f}"


def seeded_rng(seed: int, name: str) -> random.Random:
    """Returns a random generator for one part of a run, independent of the other parts'."""
    return random.Random(f"{seed} {name}")


def hashed_random(*names: object) -> float:
    """Returns a random number from 0 to 1, always the same one for the same names.

    This keeps the draws for one message independent of all other messages.
    """
    digest = blake2b(repr(names).encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big") / 2**64


def now() -> float:
    """Returns the time on the run's clock, in seconds."""
    return asyncio.get_running_loop().time()


async def until(moment: float) -> None:
    """Waits until the clock shows this time."""
    if (wait := moment - now()) > 0:
        await asyncio.sleep(wait)


class Tasks:
    """The tasks of a run. The first that fails ends the run, and the others are cancelled."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[None] = loop.create_future()
        self.running: dict[asyncio.Task[Any], None] = {}  # in order, so that a run can be repeated
        loop.set_exception_handler(self._handle)

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.get_running_loop().create_task(coroutine)
        self.running[task] = None
        task.add_done_callback(self._on_done)
        return task

    async def run_all(self, coroutines: Iterable[Coroutine[Any, Any, Any]]) -> None:
        """Runs coroutines side by side, and waits for all."""
        await asyncio.gather(*[self.start(coroutine) for coroutine in coroutines])

    def fail(self, error: BaseException) -> None:
        """Ends the run with this error, unless it has ended already."""
        if not self.failed.done():
            self.failed.set_exception(error)

    async def run(self, main: Coroutine[Any, Any, None]) -> None:
        """Runs `main` and all tasks that it starts, until `main` ends or a task fails."""
        try:
            await asyncio.wait([self.start(main), self.failed], return_when="FIRST_COMPLETED")
            if self.failed.done():
                self.failed.result()
        finally:
            self.failed.cancel()
            for task in self.running:
                task.cancel()
            await asyncio.gather(*self.running, return_exceptions=True)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        del self.running[task]
        if not task.cancelled() and (error := task.exception()):
            self.fail(error)

    def _handle(self, loop: object, context: dict[str, Any]) -> None:
        """Handles the error of a callback."""
        self.fail(context.get("exception") or RuntimeError(context["message"]))


class Timer(partial[object]):
    """A scheduled call. Replaces asyncio.Handle, which would be the slowest part of the loop."""

    is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True


class VirtualTime(asyncio.AbstractEventLoop):
    """A loop that never waits: its clock jumps to the next call.

    Calls that are due at the same time run in the order in which they were made. So the same seed
    gives the same run, in any version of Python.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self._calls: list[tuple[float, int, Timer]] = []  # a heap
        self._numbers = count()

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, callback: Any, *args: Any, context: object = None) -> Any:
        """Schedules a call. All calls share one context, as a run has no context variables."""
        call = Timer(callback, *args)
        heappush(self._calls, (max(when, self.now), next(self._numbers), call))
        return call

    def call_soon(self, callback: Any, *args: Any, context: object = None) -> Any:
        return self.call_at(self.now, callback, *args)

    def call_later(self, delay: float, callback: Any, *args: Any, context: object = None) -> Any:
        return self.call_at(self.now + delay, callback, *args)

    def run_until_complete(self, main: Any) -> Any:
        """Runs a coroutine. It fails if all tasks wait for each other."""
        asyncio._set_running_loop(self)
        try:
            task = self.create_task(main)
            while not task.done():
                if not self._calls:
                    self.call_exception_handler({"exception": Deadlock()})  # cancels the tasks
                self.now, _, call = heappop(self._calls)
                if not call.is_cancelled:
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
            watchdog.hurry()  # a node's turn may be running, perhaps without end

        signal.signal(number, handle)

    def close(self) -> None:
        self._calls.clear()


class RealTime(asyncio.SelectorEventLoop):
    """A loop whose clock begins at 0."""

    def __init__(self) -> None:
        self._origin = time.monotonic()
        super().__init__(selectors.SelectSelector())  # other selectors round waits to milliseconds

    def time(self) -> float:
        return time.monotonic() - self._origin


def core_wait() -> float:
    """Returns how many seconds this process has waited for a core, as far as Linux tells it."""
    try:
        return int(Path("/proc/self/schedstat").read_text().split()[1]) / SECOND
    except OSError:
        return 0.0


class Watchdog:
    """Raises Overdue in a simulated node's turn that does not end. Works inside `interruptible`.

    The wait for a core is not the node's fault, so it does not count. Neither does the time until
    the first alarm: this process may have been stopped meanwhile, as with Ctrl-Z.
    """

    def __init__(self) -> None:
        self._seconds = 0.0
        self._first_alarm_at: float | None = None

    def start(self, seconds: float) -> None:
        self._seconds, self._first_alarm_at = seconds, None
        signal.setitimer(signal.ITIMER_REAL, ALARM_SECONDS, ALARM_SECONDS)

    def stop(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)

    def hurry(self) -> None:
        """Leaves the turn that is being watched only a moment."""
        if any(signal.getitimer(signal.ITIMER_REAL)):
            self.start(ALARM_SECONDS)

    def on_alarm(self, number: int, frame: object) -> None:
        moment = REAL_TIME() - core_wait()
        if self._first_alarm_at is None:
            self._first_alarm_at = moment
        elif moment - self._first_alarm_at >= self._seconds:
            self._first_alarm_at = None  # the node may catch the exception, and go on
            raise Overdue


watchdog = Watchdog()  # a process has only one timer for alarms
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@contextmanager
def interruptible() -> Iterator[None]:
    """Lets Ctrl-C, kill and a closed terminal raise Interrupted in the block."""

    def interrupt(number: int, frame: object) -> None:
        raise Interrupted(signal.Signals(number).name)

    old_handlers = {number: signal.signal(number, interrupt) for number in STOP_SIGNALS}
    old_handlers[signal.SIGALRM] = signal.signal(signal.SIGALRM, watchdog.on_alarm)
    try:
        yield
    finally:
        for number, handler in old_handlers.items():
            signal.signal(number, handler)


def run(main: Coroutine[Any, Any, None], virtual: bool) -> None:
    """Runs a coroutine to its end, in real or in virtual time."""
    # A run needs none of the other abstract methods.
    loop = VirtualTime() if virtual else RealTime()  # type: ignore[abstract]
    try:
        loop.run_until_complete(main)
    finally:
        loop.close()

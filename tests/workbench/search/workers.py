"""A process beside this one, in which many tests run."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection
from multiprocessing.context import ForkProcess
from pathlib import Path
from weakref import finalize

from workbench.clock import STOP_SIGNALS
from workbench.run.guard import Guard, guard, guards

MAX_BYTES = 1 << 30  # of memory, for all small tests together
LARGE_TEST_BYTES = MAX_BYTES / 4
GROWTH_SECONDS = 0.2  # in which a test takes most of its memory
BUSY_PACE_SECONDS = 0.5  # from one test to the next, if no core is free
FORK = get_context("fork")  # a new interpreter would take long to start


class Background:
    """Lets `work(pipe)` run in a process beside this one, which has the other end of the pipe.

    It gets only the time in which all others let the cores idle. With it ends all that it has
    started, and the folder in which it works is removed.
    """

    def __init__(self, work: Callable[[Connection], object], folder: Path | None = None) -> None:
        guard()  # of this process: the new one ends with it
        self._nodes = Guard(folder)
        self.pipe, child_pipe = FORK.Pipe()
        self._process = FORK.Process(target=_begin, args=(work, child_pipe, self._nodes))
        self._process.start()
        child_pipe.close()
        self.end = finalize(self, _end, self._process, self._nodes)  # at the latest at the exit


def _end(process: ForkProcess, nodes: Guard) -> None:
    """Ends the process with its workers, then their nodes."""
    with suppress(ProcessLookupError):  # it has not begun yet, or has ended
        os.killpg(process.pid or 0, signal.SIGKILL)
    process.kill()
    process.join()
    nodes.end()


def _begin(work: Callable[[Connection], object], pipe: Connection, nodes: Guard) -> None:
    guard().join()
    guard().leave()
    guards.append(nodes)
    for number in (*STOP_SIGNALS, signal.SIGALRM):
        signal.signal(number, signal.SIG_DFL)
    os.environ["PYTHONBREAKPOINT"] = "0"  # nobody can type here
    if hasattr(os, "SCHED_IDLE"):  # Linux
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    work(pipe)


def start(number: int = 0) -> ProcessPoolExecutor:
    """Returns an executor with so many workers, or with one for each core."""
    return ProcessPoolExecutor(number or os.cpu_count(), FORK)


class Room:
    """Tells when the machine has room for another test beside those that run.

    A test takes its memory only while it starts: that of three JVMs in half a second. So the second
    one waits until it is known what the first one takes. If that is much, each waits so long.
    """

    def __init__(self) -> None:
        self._free_at_first = free_bytes()
        self._count, self._last_admitted_at = 0, 0.0
        self._test_bytes = 0  # what the first test has taken

    def admit(self, running: int, is_urgent: bool) -> bool:
        """Returns whether another test may begin, and counts it if so. One may always run.

        An urgent one does not wait for a core that is free.
        """
        used, passed = self._free_at_first - free_bytes(), time.monotonic() - self._last_admitted_at
        if self._count == 1:
            self._test_bytes = used
        tests_are_small = self._count > 1 and self._test_bytes < LARGE_TEST_BYTES
        has_settled = tests_are_small or passed > GROWTH_SECONDS
        has_memory = has_settled and used + self._test_bytes < MAX_BYTES
        needs_no_core = is_urgent or passed > BUSY_PACE_SECONDS
        if running and not (has_memory and (needs_no_core or has_idle_core())):
            return False
        self._count, self._last_admitted_at = self._count + 1, time.monotonic()
        return True


def has_idle_core() -> bool:
    """Tells whether a core has nothing to do now, as far as Linux tells it."""
    try:
        running, _ = Path("/proc/loadavg").read_text().split()[3].split("/")
    except OSError:
        return False
    return int(running) <= (os.cpu_count() or 1)  # this process is one of them


def free_bytes() -> int:
    """Returns the bytes that new programs can have; 0 if the system does not tell it."""
    with suppress(OSError):
        for line in Path("/proc/meminfo").read_text().splitlines():
            if line.startswith("MemAvailable:"):
                return int(line.split()[1]) * 1024
    return 0

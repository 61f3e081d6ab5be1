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

from ..clock import STOP_SIGNALS
from ..run.nodes.guard import Guard, guard, guards

MEMORY = 1 << 30  # bytes that the tests beside another one may take together
LARGE = MEMORY / 4  # bytes of a large one
GROWTH = 0.2  # seconds in which a test takes most of its memory
PACE = 0.5  # seconds from one test to the next where no core is free
FORK = get_context("fork")  # a new interpreter would take long to start


class Aside:
    """Lets `work(pipe)` run in a process beside this one, which has the other end of the pipe.

    It gets only the time in which all others let the cores idle. With it ends all that it has
    started, and the folder in which it works is removed.
    """

    def __init__(self, work: Callable[[Connection], object], folder: Path | None = None) -> None:
        guard()  # of this process: the new one ends with it
        self._nodes = Guard(folder)
        self.pipe, theirs = FORK.Pipe()
        self._process = FORK.Process(target=_begin, args=(work, theirs, self._nodes))
        self._process.start()
        theirs.close()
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
        self._free, self._begun, self._count = memory(), 0.0, 0
        self._size = 0  # bytes that the first test has taken

    def has_another(self, running: int, is_urgent: bool) -> bool:
        """Returns whether one more may begin, which then counts. One may always run.

        An urgent one does not wait for a core that is free.
        """
        used, passed = self._free - memory(), time.monotonic() - self._begun
        if self._count == 1:
            self._size = used
        is_known = passed > GROWTH or (self._count > 1 and self._size < LARGE)
        has_room = is_known and used + self._size < MEMORY
        if running and not (has_room and (is_urgent or passed > PACE or has_core())):
            return False
        self._begun, self._count = time.monotonic(), self._count + 1
        return True


def has_core() -> bool:
    """Tells whether a core has nothing to do now, as far as Linux tells it."""
    try:
        running, _ = Path("/proc/loadavg").read_text().split()[3].split("/")
    except OSError:
        return False
    return int(running) <= (os.cpu_count() or 1)  # this process is one of them


def memory() -> int:
    """Returns the bytes that new programs can have; 0 if the system does not tell it."""
    with suppress(OSError):
        for line in Path("/proc/meminfo").read_text().splitlines():
            if line.startswith("MemAvailable:"):
                return int(line.split()[1]) * 1024
    return 0

"""Runs many trials at once, without starving the original test.

Memory and load are read from Linux's /proc. On systems without /proc, trials start at a fixed rate.
"""

from __future__ import annotations

import os
import re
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

PROC = Path("/proc")

# Processes

FORK = get_context("fork")  # starting a new interpreter would be too slow


def pool(size: int = 0) -> ProcessPoolExecutor:
    """Returns a pool of `size` worker processes; by default, one per core."""
    return ProcessPoolExecutor(size or os.cpu_count(), FORK)


class Background:
    """Runs `work(pipe)` in a child process at idle priority.

    `self.pipe` is the parent's end of the pipe. `stop()` kills the child and all its descendants,
    and removes `folder`. The same cleanup runs when the parent exits.
    """

    def __init__(self, work: Callable[[Connection], object], folder: Path | None = None) -> None:
        guard()  # start the guard before forking, so that the child can register with it
        node_guard = Guard(folder)
        self.pipe, child_pipe = FORK.Pipe()
        process = FORK.Process(target=_child_main, args=(work, child_pipe, node_guard))
        process.start()
        child_pipe.close()
        self.stop = finalize(self, _kill, process, node_guard)


def _child_main(work: Callable[[Connection], object], pipe: Connection, node_guard: Guard) -> None:
    # Register this process with the parent's guard. The nodes that this process starts are
    # registered with `node_guard` instead.
    guard().register_self()
    guard().detach()
    guards.append(node_guard)
    for number in (*STOP_SIGNALS, signal.SIGALRM):
        signal.signal(number, signal.SIG_DFL)
    os.environ["PYTHONBREAKPOINT"] = "0"  # there is no terminal for a debugger
    if hasattr(os, "SCHED_IDLE"):
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    work(pipe)


def _kill(process: ForkProcess, node_guard: Guard) -> None:
    """Kills the child and its workers, and then their nodes."""
    with suppress(ProcessLookupError):  # the child has exited, or has not created its group yet
        os.killpg(process.pid or 0, signal.SIGKILL)
    process.kill()
    process.join()
    node_guard.close()


# Memory and CPU

MEMORY_BUDGET = 1 << 30  # bytes, for all trials together
LARGE_TRIAL_BYTES = MEMORY_BUDGET / 4
SETTLE_SECONDS = 0.2  # a trial allocates most of its memory within this time
BUSY_INTERVAL_SECONDS = 0.5  # the delay between starting trials while no core is idle


class Throttle:
    """Starts a trial only when the machine has the memory and an idle core for it.

    Nodes can use a lot of memory (three JVMs, for example), and take a moment to allocate it. So
    the first trial's memory use is measured before the second trial starts. If it is high, each
    later trial also gets time to allocate its memory before the next one starts.
    """

    def __init__(self) -> None:
        self._initially_available = _available_memory()
        self._admitted = 0
        self._last_admitted_at = 0.0
        self._trial_bytes = 0

    def admit(self, running: int, is_urgent: bool) -> bool:
        """Returns whether another trial may start, and if so, counts it as started.

        A trial is always admitted if no other is running. An urgent trial does not wait for an idle
        core.
        """
        used = self._initially_available - _available_memory()
        elapsed = time.monotonic() - self._last_admitted_at
        if self._admitted == 1:
            self._trial_bytes = used
        trials_are_small = self._admitted > 1 and self._trial_bytes < LARGE_TRIAL_BYTES
        has_settled = trials_are_small or elapsed > SETTLE_SECONDS
        has_memory = has_settled and used + self._trial_bytes < MEMORY_BUDGET
        has_cpu = is_urgent or elapsed > BUSY_INTERVAL_SECONDS or _has_idle_core()
        if running and not (has_memory and has_cpu):
            return False
        self._admitted += 1
        self._last_admitted_at = time.monotonic()
        return True


def _has_idle_core() -> bool:
    with suppress(OSError):
        runnable, _ = (PROC / "loadavg").read_text().split()[3].split("/")
        return int(runnable) <= (os.cpu_count() or 1)  # the count includes this process
    return False


def _available_memory() -> int:
    """Returns the available memory in bytes, or 0 if it is unknown."""
    with suppress(OSError):
        if match := re.search(r"MemAvailable:\s*(\d+) kB", (PROC / "meminfo").read_text()):
            return int(match[1]) * 1024
    return 0

"""Runs many trials at once, without overloading the machine.

Memory and load are read from Linux's /proc. Without it, there is one trial per core, and further
trials start at a fixed rate.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from multiprocessing import active_children, get_context
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import IO, Any, Generic, TypeVar

from workbench.clock import STOP_SIGNALS
from workbench.run.guard import Guard, guards

PROC = Path("/proc")
# A container or `taskset` may allow fewer cores than the machine has.
CORES = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
FORK = get_context("fork")  # starting a new interpreter would be too slow

# Processes


Job = TypeVar("Job")
Result = TypeVar("Result")


class Workers(Generic[Job, Result]):
    """Processes that call `run(job, path)`, each time with a new path in `folder`.

    The standard library's pools can hang if a worker is killed while it sends a result. These
    workers share no queue, so they can be killed at any time.
    """

    def __init__(self, folder: Path, run: Callable[[Job, Path], Result]) -> None:
        self._folder, self._run = folder, run
        self._numbers = count(1)
        # The workers keep their nodes' guard alive, so they need a guard of their own.
        self._worker_guard = Guard()
        self._node_guard = Guard(folder)
        self._idle: list[Connection] = []
        self.running: dict[Any, Any] = {}  # the tag of each job, by its worker's pipe

    def submit(self, job: Job, tag: object) -> None:
        """Starts a job, in a new worker if none is idle."""
        if not self._idle:
            ours, theirs = FORK.Pipe()
            FORK.Process(target=self._work, args=(theirs,)).start()
            theirs.close()
            self._idle.append(ours)

        pipe = self._idle.pop()
        self.running[pipe] = tag
        path = self._folder / str(next(self._numbers))
        with suppress(OSError):  # `finished` notices a worker that has died
            pipe.send((job, path))

    def finished(self, timeout: float | None) -> Iterator[tuple[Result | None, Any]]:
        """Waits up to `timeout` seconds, and yields the result and the tag of each finished job.

        The result is None if the worker has died.
        """
        pipes: list[Any] = wait(self.running, timeout)
        for pipe in pipes:
            result = None
            with suppress(EOFError, OSError):
                result = pipe.recv()
                self._idle.append(pipe)
            tag = self.running.pop(pipe)
            yield result, tag

    def close(self) -> None:
        """Kills the workers and their nodes, and removes the folder. So does this process's end."""
        self._worker_guard.close()
        self._node_guard.close()
        active_children()  # reaps the workers

    def _work(self, pipe: Connection) -> None:
        self._worker_guard.register_self()
        self._worker_guard.detach()
        guards.append(self._node_guard)
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        os.environ["PYTHONBREAKPOINT"] = "0"  # there is no terminal for a debugger

        with suppress(EOFError, OSError):  # the parent has exited, or the disk is full
            while True:
                job, path = pipe.recv()
                result = self._run(job, path)
                pipe.send(result)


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

        A trial is always admitted if no other is running. Neither an urgent trial nor the first
        one for each core waits for an idle core.
        """
        used = self._initially_available - _available_memory()
        elapsed = time.monotonic() - self._last_admitted_at
        if self._admitted == 1:
            self._trial_bytes = used

        trials_are_small = self._admitted > 1 and self._trial_bytes < LARGE_TRIAL_BYTES
        has_settled = trials_are_small or elapsed > SETTLE_SECONDS
        has_memory = has_settled and used + self._trial_bytes < MEMORY_BUDGET

        is_due = is_urgent or running < CORES or elapsed > BUSY_INTERVAL_SECONDS
        has_cpu = is_due or _has_idle_core()

        if running and not (has_memory and has_cpu):
            return False
        self._admitted += 1
        self._last_admitted_at = time.monotonic()
        return True


def reserve_core(folder: Path) -> IO[bytes] | None:
    """Reserves a core among the processes that share `folder`. Returns None if none is free.

    The reservation is a lock on the returned file, so it ends when that is closed, or when the
    process dies.
    """
    file = (folder / "cores").open("wb")
    for core in range(CORES):
        with suppress(BlockingIOError, PermissionError):  # POSIX allows either for a held lock
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, core)
            return file
    file.close()
    return None


def _has_idle_core() -> bool:
    with suppress(OSError):
        fields = (PROC / "loadavg").read_text().split()
        runnable, _total = fields[3].split("/")
        return int(runnable) <= CORES  # the count includes this process
    return False


def _available_memory() -> int:
    """Returns the available memory in bytes, or 0 if it is unknown."""
    with suppress(OSError):
        if match := re.search(r"MemAvailable:\s*(\d+) kB", (PROC / "meminfo").read_text()):
            return int(match[1]) * 1024
    return 0

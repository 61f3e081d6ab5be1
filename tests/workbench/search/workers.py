"""Runs many trials at once, without disturbing the original test or each other.

Memory, load and open files are read from Linux's /proc. On systems without /proc, trials start at a
fixed rate, and shared resources are detected only in the nodes' arguments.
"""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from multiprocessing.connection import Connection
from multiprocessing.context import ForkProcess
from pathlib import Path
from weakref import finalize

from workbench.clock import STOP_SIGNALS
from workbench.model.options import Options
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


# Shared resources. If the nodes of several trials use the same file or port, they interfere with
# each other, and their failures prove nothing.

MAX_SCANS = 5  # scanning /proc is slow, so only the first trials are checked
SCAN_INTERVAL_SECONDS = 0.4
TCP_LISTEN = "0A"  # a socket state in /proc/net/tcp
FIRST_EPHEMERAL_PORT = 32768


def shared_path_argument(options: Options) -> str | None:
    """Returns a node argument that names the same path in every trial, if there is one."""
    return next((arg for arg in options.args if "/" in arg and "{run}" not in arg), None)


class SharingDetector:
    """Inspects the open files of all nodes, which run in subdirectories of `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._scans = 0 if (PROC / "self/fd").is_dir() else MAX_SCANS
        self._started_at = time.monotonic()
        # Maps a file to the directory of the first trial seen writing it.
        self._first_writer = dict[str, Path]()

    def poll(self) -> str | None:
        """Returns a fixed port that a node listens on, or a file that several trials write."""
        due_at = self._started_at + self._scans * SCAN_INTERVAL_SECONDS
        if self._scans == MAX_SCANS or time.monotonic() < due_at:
            return None
        self._scans += 1
        ports = dict(_fixed_ports())
        inherited = {target for _, target in _open_files(PROC / "self")}
        for trial, fd, target in self._files_of_nodes():
            if target in ports:
                return f"port {ports[target]}"
            is_external = target not in inherited and not Path(target).is_relative_to(self._folder)
            is_written = is_external and _is_writable_file(fd)
            if is_written and self._first_writer.setdefault(target, trial) != trial:
                return target
        return None

    def _files_of_nodes(self) -> Iterator[tuple[Path, Path, str]]:
        """Yields (trial directory, descriptor, target) for each file that a node has open."""
        for process in filter(str.isdigit, os.listdir(PROC)):
            with suppress(OSError):  # the process has exited, or belongs to another user
                cwd = (PROC / process / "cwd").readlink()
                if cwd.parent == self._folder:
                    yield from ((cwd, fd, target) for fd, target in _open_files(PROC / process))


def _open_files(process: Path) -> Iterator[tuple[Path, str]]:
    """Yields each /proc/PID/fd/N with its target: a path, or a name such as "socket:[123]"."""
    for fd in (process / "fd").iterdir():
        with suppress(OSError):
            yield fd, os.readlink(fd)


def _is_writable_file(fd: Path) -> bool:
    """Whether a descriptor refers to a regular file that still exists and is open for writing."""
    with suppress(OSError):
        target = fd.readlink()
        info = (fd.parent.with_name("fdinfo") / fd.name).read_text()
        flags = re.search(r"flags:\s*(\d+)", info)
        if flags and target.is_absolute() and target.is_file():
            return bool(int(flags[1], 8) & (os.O_WRONLY | os.O_RDWR))
    return False


def _fixed_ports() -> Iterator[tuple[str, int]]:
    """Yields ("socket:[INODE]", port) for each socket that listens on a non-ephemeral port."""
    for table in "tcp", "tcp6":
        with suppress(OSError):
            for line in (PROC / "net" / table).read_text().splitlines()[1:]:
                fields = line.split()
                address, state, inode = fields[1], fields[3], fields[9]
                port = int(address.rpartition(":")[2], 16)
                if state == TCP_LISTEN and port < FIRST_EPHEMERAL_PORT:
                    yield f"socket:[{inode}]", port

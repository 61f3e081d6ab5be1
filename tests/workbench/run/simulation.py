"""Simulated nodes, which run inside this process in virtual time. A seed determines the whole run.

Each node is a separate instance of the user's unmodified program; the `program` module lists the
APIs that the program may use. Nodes share no objects, because their messages are serialized as
JSON.
"""

from __future__ import annotations

import asyncio
import builtins
import fcntl
import inspect
import io
import json
import math
import os
import pdb
import random
import sqlite3
import sys
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakSet

import node as node_module
from workbench.clock import REAL_TIME, Interrupted, Overdue, now, seeded_rng, watchdog
from workbench.model.options import Options
from workbench.model.protocol import Aborted, Message
from workbench.run.program import Program, is_debugged, require_node_py
from workbench.run.virtual_node import NEVER, Exited, Killed, VirtualNode
from workbench.store.node_log import NodeLog

MAX_CLOCK_OFFSET_SECONDS = 1000.0  # the maximum difference between two nodes' clocks at startup
# A kill takes effect after a random number of steps (see `SimulatedNode`) or after a random delay,
# whichever comes first. These constants limit the number of steps and the delay.
MAX_KILL_DELAY_STEPS = 16
MAX_KILL_DELAY_SECONDS = 0.2
# A node that handles more messages and timers than this per second is considered livelocked.
MAX_EVENTS_PER_SECOND = 20_000
# The real time that one call into a node's program may take. This must exceed MAX_HANDLER_SECONDS,
# so that a stuck blocking handler hits that limit first and gets a more specific error.
MAX_TURN_SECONDS = 5.0
# The originals of functions that are patched while a node runs.
REAL_OPEN = open
REAL_CONNECT = sqlite3.connect
REAL_BREAKPOINT_HOOK = sys.breakpointhook
REAL_FCNTL = fcntl.fcntl
# The functions of `os` that a kill can precede, and what each does in a simulation. A sync does
# nothing, because killing a process leaves the operating system's page cache intact.
FILE_OPERATIONS: dict[str, Callable[..., object]] = {
    **{name: getattr(os, name) for name in ("pwrite", "ftruncate", "rename", "replace")},
    # macOS has no fdatasync.
    **{name: lambda file: None for name in ("fsync", "fdatasync") if hasattr(os, name)},
}


class NodeClock:
    """A node's clock, in seconds. It has an offset from virtual time, and may run fast or slow."""

    def __init__(self, reading: float) -> None:
        self._rate = 1.0
        self._now = asyncio.get_running_loop().time
        # The virtual time and the clock's reading when the rate last changed.
        self._base_time, self._base_reading = now(), reading

    def read(self) -> float:
        return self._base_reading + (self._now() - self._base_time) * self._rate

    def set_rate(self, rate: float) -> None:
        """Makes the clock advance `rate` seconds per second from now on, without a jump."""
        self._base_time, self._base_reading = now(), self.read()
        self._rate = rate

    def time_of(self, reading: float) -> float:
        """Returns the virtual time at which the clock will show `reading`.

        The result is always in the future. Otherwise, a rounding error could make a timer fire too
        early again and again without time advancing.
        """
        time = self._base_time + (reading - self._base_reading) / self._rate
        return max(time, math.nextafter(now(), math.inf))


class SimulatedNode:
    """The simulated counterpart of `Process`. It owns a node's clock and disk, and runs its code.

    A *turn* is one call into the node to handle messages or run timers. Messages that arrive at the
    same time, or during a pause, are handled in a single turn.

    A kill can interrupt a turn. Each of the FILE_OPERATIONS, each SQL statement, each line of
    output and the end of each turn counts as a *step*, and a killed node dies after a random number
    of further steps. Its databases and the files that it got from open() are then closed, which
    releases their locks. Buffered writes and uncommitted transactions are lost.

    `on_stdout(line)` and `on_stderr(text)` are called for each line of output.
    """

    def __init__(
        self,
        node_id: str,
        argv: list[str],
        env: dict[str, str],
        log: NodeLog,
        on_stdout: Callable[[bytes], object],
        on_stderr: Callable[[str], object],
        options: Options,
    ) -> None:
        self.node_id, self.log = node_id, log
        self._argv, self._env = argv, env
        self._constants = dict(options.constants)
        self._on_stdout, self._on_stderr = on_stdout, on_stderr
        self._random = seeded_rng(options.seed, f"machine {node_id}")
        self._clock = NodeClock(self._random.uniform(0, MAX_CLOCK_OFFSET_SECONDS))

        self._node: VirtualNode | None = None  # None while the node is down; replaced on restart
        self._files = WeakSet[Any]()  # open files and databases
        self._inbox: list[Message] = []  # messages to handle in the next turn
        self._outbox: list[bytes] = []  # lines written during the current turn
        self._is_paused = False
        self._steps_left = NEVER  # how many more steps the node survives, if it is being killed
        self._died = asyncio.Event()
        # The current second of virtual time, and the number of events during that second.
        self._second = self._events = 0
        self._timer: asyncio.Handle | None = None  # the scheduled `_run_timers` call
        self._timer_due = NEVER  # when that call is due, on the node's clock

    def start(self) -> None:
        """Runs the program up to node.main(), which returns immediately in a simulation.

        A restarted node keeps its clock and its disk, but gets new random seeds.
        """
        self._is_paused = False
        self._steps_left = NEVER
        self._died.clear()
        self.log.started()
        self._program = self._create_program()

        details: dict[str, Any] = {"status": 0}
        try:
            require_node_py(Path(self._argv[0]).read_bytes(), self._argv[0])
            self._run_program(partial(self._program.load, self._constants))
        except SystemExit as error:
            if isinstance(error.code, int | None):
                details = {"status": error.code or 0}
            else:
                details = {"error": str(error.code)}
        except Exception as error:
            self._log_stderr(traceback.format_exc())
            details = {"error": f"{type(error).__name__}: {error}"}

        if not (self._node and self._node.has_called_main):
            raise Aborted("node-exited", self.node_id, **details)

    def _create_program(self) -> Program:
        owner = self
        rng = random.Random(self._random.getrandbits(64))
        random.seed(rng.getrandbits(64))  # for programs that do not use node.random

        class Incarnation(VirtualNode):
            def __init__(self) -> None:
                super().__init__(owner._clock.read, rng, owner._outbox.append, owner._log_stderr)
                owner._node = self

        file_patches = [
            (os, name, partial(self._after_step, operation))
            for name, operation in FILE_OPERATIONS.items()
        ]
        return Program(
            self._argv,
            Incarnation,
            (os, "environ", dict(self._env)),
            (sys, "stdout", LineWriter(self._print)),
            (sys, "stderr", LineWriter(self._log_stderr)),
            (sys, "breakpointhook", _breakpoint),
            (sqlite3, "connect", self._connect),
            (builtins, "open", self._open),
            (fcntl, "fcntl", self._fcntl),
            *file_patches,
        )

    def receive(self, message: Message) -> bool:
        """Queues a message for the node's next turn. Returns False if the node is down."""
        if not self._node:
            return False
        self._count_event("message-flood")

        # Copy a message from a client or a service, because its sender still uses the object and
        # the node may mutate it.
        if not message["src"].startswith("n"):
            message = json.loads(node_module.encode(message))
        if not self._inbox:
            asyncio.get_running_loop().call_soon(self._handle_inbox)
        self._inbox.append(message)
        return True

    # Faults

    async def kill(self) -> None:
        """Kills the node at a random point in the near future, and waits until it is dead."""
        if self._node:
            self._steps_left = self._random.randrange(MAX_KILL_DELAY_STEPS)
            delay = self._random.uniform(0, MAX_KILL_DELAY_SECONDS)
            timer = asyncio.get_running_loop().call_later(delay, self.die)
            await self._died.wait()
            timer.cancel()

    def stop(self) -> None:
        """Stops the node immediately. Its uncommitted transactions and unsent output are lost."""
        if self._node:
            self._node.kill_handler_threads()
        while self._files:
            self._files.pop().close()
        self._inbox.clear()
        self._outbox.clear()
        self._node = None

    def pause(self) -> None:
        """Stops the node from handling messages and timers. The node's clock keeps running."""
        self._is_paused = True

    def resume(self) -> None:
        """Resumes the node. It handles its queued messages and overdue timers in random order."""
        self._is_paused = False
        for turn in self._random.sample([self._handle_inbox, self._run_timers], 2):
            asyncio.get_running_loop().call_soon(turn)

    def set_clock_rate(self, rate: float) -> None:
        self._clock.set_rate(rate)
        self._schedule_timer()

    def _survives_step(self) -> bool:
        """Counts down to a pending kill. Returns False if the node dies before its next action."""
        self._steps_left -= 1
        return self._steps_left >= 0

    def _step(self) -> None:
        if not self._survives_step():
            raise Killed

    def die(self) -> None:
        """Kills the node now."""
        self.log.mark("killed")
        self.stop()
        self._died.set()

    # Turns

    def _handle_inbox(self) -> None:
        if self._node and self._inbox and not self._is_paused:
            messages, self._inbox = self._inbox, []
            self._take_turn(partial(self._node.handle, messages))

    def _schedule_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer_due = self._node.due if self._node else NEVER
        if self._timer_due < NEVER:
            time = self._clock.time_of(self._timer_due)
            self._timer = asyncio.get_running_loop().call_at(time, self._run_timers)

    def _run_timers(self) -> None:
        self._timer_due = NEVER
        if not self._node or self._is_paused:
            return
        # It is possible that no timer is due yet, either because `resume` made this call or because
        # of a rounding error.
        if self._node.due > self._clock.read():
            self._schedule_timer()
        else:
            self._count_event("timer-flood")
            self._take_turn(self._node.run)

    def _count_event(self, case: str) -> None:
        """Counts a message or a timer, and aborts the run if MAX_EVENTS_PER_SECOND is exceeded.

        `case` is "message-flood" or "timer-flood", and selects the wording of the diagnostic.
        """
        second = int(now())
        if second != self._second:
            self._second, self._events = second, 0
        self._events += 1
        if self._events > MAX_EVENTS_PER_SECOND:
            raise Aborted("cannot-simulate", self.node_id, case=case, limit=MAX_EVENTS_PER_SECOND)

    def _take_turn(self, turn: Callable[[], object]) -> None:
        """Runs a turn, sends its output, and schedules the node's next timer."""
        try:
            self._run_program(turn)
        except Exited as error:
            raise Aborted("node-exited", self.node_id, error=str(error)) from error
        except Killed:
            self.die()
            return

        # Each line is a step, so a kill can cut off the output after any line.
        lines = [line for line in self._outbox if self._survives_step()]
        self._outbox.clear()
        for line in lines:
            self._on_stdout(line)

        if not self._survives_step():
            self.die()
        elif self._node and self._node.due != self._timer_due:
            self._schedule_timer()

    def _run_program(self, action: Callable[[], object]) -> None:
        """Calls into the user's program. Aborts the run if the call exceeds MAX_TURN_SECONDS."""
        start = REAL_TIME()
        if not is_debugged():
            watchdog.start(MAX_TURN_SECONDS)
        try:
            with self._program:
                action()
        except Aborted as abort:
            if abort.finding.code == "cannot-simulate" and not abort.finding.nodes:
                abort.finding.nodes.append(self.node_id)  # a fake does not know who called it
            raise
        except Overdue as error:
            frame = _first_user_frame(error)
            raise Aborted(
                "cannot-simulate",
                self.node_id,
                case="slow-handler",
                function=frame.name,
                location=f"{Path(frame.filename).name}:{frame.lineno}",
                seconds=REAL_TIME() - start,
            ) from None
        finally:
            watchdog.stop()

    # The program's I/O

    def _open(self, path: Any, *args: Any, **options: Any) -> Any:
        file = REAL_OPEN(path, *args, **options)
        if not isinstance(path, int):  # a descriptor, such as stderr, may be the workbench's
            buffer = getattr(file, "buffer", file)
            raw_file = getattr(buffer, "raw", buffer)  # closing this flushes nothing
            self._files.add(raw_file)
        return file

    def _after_step(self, operation: Callable[..., object], *args: Any, **options: Any) -> object:
        self._step()
        return operation(*args, **options)

    def _fcntl(self, file: Any, command: int, *args: Any) -> object:
        if command == getattr(fcntl, "F_FULLFSYNC", None):  # the sync of macOS
            return self._after_step(FILE_OPERATIONS["fsync"], file)
        return REAL_FCNTL(file, command, *args)

    def _connect(self, *args: Any, **options: Any) -> Database:
        options["factory"] = Database
        database: Database = REAL_CONNECT(*args, **options)
        database.step = self._step
        self._files.add(database)
        database.execute("PRAGMA synchronous=OFF")
        return database

    def _print(self, line: str) -> None:
        """Handles a line that the program printed.

        As in node.py, the line goes to stdout before main() is called, and to stderr afterwards.
        """
        if self._node and self._node.has_called_main:
            self._log_stderr(line)
        else:
            self._on_stdout(line.encode(errors="replace"))

    def _log_stderr(self, text: str) -> None:
        lines = text.splitlines()
        self.log.write(line.encode(errors="replace") for line in lines)
        for line in lines:
            self._on_stderr(line)


def _first_user_frame(error: BaseException) -> traceback.FrameSummary:
    """Returns the outermost frame of a traceback that is outside node.py and the workbench."""
    frames = traceback.extract_tb(error.__traceback__)
    our_paths = (node_module.__file__, str(Path(__file__).parents[1]))
    user_frames = (frame for frame in frames if not frame.filename.startswith(our_paths))
    return next(user_frames, frames[-1])


class LineWriter(io.TextIOBase):
    """A text stream that passes each complete line to `on_line`, without its newline."""

    def __init__(self, on_line: Callable[[str], object]) -> None:
        self._on_line = on_line
        self._partial_line = ""

    def write(self, text: str) -> int:
        *lines, self._partial_line = (self._partial_line + text).split("\n")
        for line in lines:
            self._on_line(line)
        return len(text)


class Database(sqlite3.Connection):
    """A connection that calls `step()` before each statement, so that a kill can interrupt it.

    It disables fsync for speed. This does not affect which data survives a kill, because killing a
    process leaves the operating system's page cache intact.
    """

    step: Callable[[], None]

    def execute(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
        self.step()
        if sql.lower().startswith("pragma synchronous") and "=" in sql:
            sql = "PRAGMA synchronous=OFF"
        return super().execute(sql, *parameters)

    def executemany(self, sql: str, *parameters: Any) -> sqlite3.Cursor:
        self.step()
        return super().executemany(sql, *parameters)

    def commit(self) -> None:
        self.step()
        super().commit()

    def __exit__(self, error_type: Any, *error: Any) -> Any:
        # The inherited method would bypass the `commit` above.
        if error_type:
            self.rollback()
        else:
            self.commit()
        return False


class Pdb(pdb.Pdb):
    """The standard debugger, except that its prompt has no time limit and `quit` stops the run."""

    def preloop(self) -> None:
        watchdog.is_suspended = True
        super().preloop()

    def postloop(self) -> None:
        watchdog.is_suspended = False

    def set_quit(self) -> None:
        # The default raises BdbQuit, which node.py would catch like any error in a handler.
        sys.breakpointhook = lambda *args, **options: None
        self.set_continue()
        asyncio.get_running_loop().call_exception_handler({"exception": Interrupted("pdb")})


def _breakpoint(*args: Any, **options: Any) -> None:
    """Opens pdb on the real terminal, unless an IDE or $PYTHONBREAKPOINT overrides breakpoint()."""
    if REAL_BREAKPOINT_HOOK is not sys.__breakpointhook__ or "PYTHONBREAKPOINT" in os.environ:
        REAL_BREAKPOINT_HOOK(*args, **options)
    else:
        debugger = Pdb(
            stdin=sys.__stdin__, stdout=sys.__stdout__, skip=["node", "workbench.*"], nosigint=True
        )
        caller = inspect.stack(context=0)[1]
        debugger.set_trace(caller.frame)

"""Nodes in this process and on the clock of the run, so that a seed repeats a run.

The unchanged program runs once for each node, with stand-ins for the outside world:
`program` lists what it may use. Nodes share no objects: their messages pass as JSON text.
"""

from __future__ import annotations

import asyncio
import io
import json
import math
import os
import random
import sqlite3
import sys
import traceback
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import node as node_module
from node import encode
from workbench.clock import REAL_TIME, Overdue, now, seeded_rng, watchdog
from workbench.model.options import Options
from workbench.model.protocol import Aborted, Message
from workbench.run import program
from workbench.run.program import StandIns, is_debugged
from workbench.run.virtual_node import NEVER, Ended, HandlerThread, Killed, VirtualNode
from workbench.store.node_log import NodeLog

MAX_CLOCK_OFFSET_SECONDS = 1000.0  # between the clocks of two nodes at the start
MAX_KILL_DELAY_STEPS = 16  # a kill strikes before one of this many next steps of a node
MAX_KILL_DELAY_SECONDS = 0.2  # the kill strikes by then, even if the node takes few steps
MAX_EVENTS_PER_SECOND = 20_000  # a node's messages and timers; more count as an endless loop
REAL_CONNECT = sqlite3.connect  # before it is replaced
REAL_BREAKPOINT_HOOK = sys.breakpointhook
MAX_TURN_SECONDS = 5.0  # real time; above MAX_HANDLER_SECONDS, whose error says more


class Clock:
    """A node's clock. It shows seconds, and can run fast or slow."""

    def __init__(self, reading: float) -> None:
        self._rate, self._now = 1.0, asyncio.get_running_loop().time
        self._base_time, self._base_reading = now(), reading  # at the last change of rate

    def __call__(self) -> float:
        return self._base_reading + (self._now() - self._base_time) * self._rate

    def set_rate(self, rate: float) -> None:
        """Makes the clock advance `rate` seconds per second from now on. It does not jump."""
        self._base_reading, self._base_time, self._rate = self(), now(), rate

    def time_of(self, reading: float) -> float:
        """Returns the run's time at which the clock shows `reading`: always later than now.

        Otherwise a rounding error could make a timer fire too early again and again.
        """
        moment = self._base_time + (reading - self._base_reading) / self._rate
        return max(moment, math.nextafter(now(), math.inf))


class SimulatedNode:
    """A simulated node with its machine: clock, disk, arrived messages and turns.

    Messages that arrive at the same time, or during a pause, make one turn.

    A node takes a *step* with each statement of its databases, each line of its output, and the end
    of each turn. A kill strikes before a random one of the next steps. Only committed changes of a
    database survive it.

    `on_stdout(line)` and `on_stderr(text)` are called for each line of output. `peers`
    are all nodes by their ids, for the debugger.
    """

    def __init__(
        self,
        node_id: str,
        argv: list[str],
        env: dict[str, str],
        log: NodeLog,
        options: Options,
        on_stdout: Callable[[bytes], object],
        on_stderr: Callable[[str], object],
        peers: Mapping[str, Any],
    ) -> None:
        self.node_id, self.log = node_id, log
        self.node: VirtualNode | None = None  # the current incarnation; None while dead
        self._argv, self._env, self._options = argv, env, options
        self._on_stdout, self._on_stderr, self._peers = on_stdout, on_stderr, peers
        self._random = seeded_rng(options.seed, f"machine {node_id}")
        self._clock = Clock(self._random.uniform(0, MAX_CLOCK_OFFSET_SECONDS))
        self._databases: list[Database] = []
        self._outbox: list[bytes] = []
        self._inbox: list[Message] = []  # the messages of the next turn
        self._is_paused = False
        self._steps_left = NEVER  # steps until a kill strikes
        self._died = asyncio.Event()
        self._second = self._events = 0  # a second of the run, and the events in it
        self._timer: asyncio.Handle | None = None  # calls _run_timers when the next timer is due
        self._due = NEVER  # when the next timer is due, on the node's clock

    async def start(self) -> None:
        """Runs the program, which creates the node. Here node.main() returns at once.

        A restarted node keeps its clock and its disk, but has another random generator.
        """
        self._is_paused, self._steps_left = False, NEVER
        self._died.clear()
        self.log.started()
        machine, rng = self, Random(self._random.getrandbits(64))
        random.seed(rng.getrandbits(64))  # for a program that does not draw from node.random

        class MachineNode(VirtualNode):
            def __init__(self) -> None:
                super().__init__(machine._clock, rng, machine._outbox.append, machine._log_stderr)
                machine.node = self

        self._stand_ins = StandIns(
            [*self._argv],  # a copy, because a program may change sys.argv
            (node_module, "Node", MachineNode),
            (os, "environ", {**self._env}),
            (sys, "stdout", LineWriter(self._print)),
            (sys, "stderr", LineWriter(self._log_stderr)),
            (sqlite3, "connect", self._connect),
            (sys, "breakpointhook", self._breakpoint),
        )
        details: dict[str, Any] = {"status": 0}
        try:
            self._run(partial(program.run, self._argv[0], dict(self._options.constants)))
        except SystemExit as error:
            is_status = isinstance(error.code, int | None)
            details = {"status": error.code or 0} if is_status else {"error": str(error.code)}
        except Exception as error:
            self._log_stderr(traceback.format_exc())
            details = {"error": f"{type(error).__name__}: {error}"}
        if not (self.node and self.node.has_main):
            raise Aborted("node-exited", self.node_id, **details)

    def receive(self, message: Message) -> bool:
        """Takes a message that has arrived. It is lost if the node is dead."""
        if self.node:
            self._count_event("message-flood")
            if message["src"][:1] != "n":  # a client or a service may keep its message
                message = json.loads(encode(message))
            if not self._inbox:
                asyncio.get_running_loop().call_soon(self._handle_inbox)
            self._inbox.append(message)
        return self.node is not None

    async def kill(self) -> None:
        """Kills the node before one of its next steps, or after a delay. Waits until it is dead."""
        if self.node:
            self._steps_left = self._random.randrange(MAX_KILL_DELAY_STEPS)
            delay = self._random.uniform(0, MAX_KILL_DELAY_SECONDS)
            timer = asyncio.get_running_loop().call_later(delay, self._die)
            await self._died.wait()
            timer.cancel()

    def _die(self) -> None:
        self.log.mark("killed")
        self.stop()
        self._died.set()

    def stop(self) -> None:
        """Ends the node. Uncommitted changes of its databases are lost."""
        for thread in [*HandlerThread.threads.values()]:
            if thread.node is self.node:
                thread.kill()
        for database in self._databases:
            database.close()
        self._databases.clear()
        self._inbox.clear()
        self._outbox.clear()
        self.node = None

    def pause(self) -> None:
        """Stops the node's turns. Its clock keeps running."""
        self._is_paused = True

    def resume(self) -> None:
        """Handles the messages and the timers of the pause, in random order."""
        self._is_paused = False
        for turn in self._random.sample([self._handle_inbox, self._run_timers], 2):
            asyncio.get_running_loop().call_soon(turn)

    def set_rate(self, rate: float) -> None:
        """Changes the rate of the clock, and so the due times of the timers."""
        self._clock.set_rate(rate)
        self._schedule_timer()  # the timer is now due at another time of the run

    def step(self) -> None:
        """Takes a step within a turn. Raises Killed if the kill strikes now."""
        if not self.survives_step():
            raise Killed

    def survives_step(self) -> bool:
        """Counts a step before it is taken. Returns False if the kill strikes now."""
        self._steps_left -= 1
        return self._steps_left >= 0

    # Turns

    def _handle_inbox(self) -> None:
        if self.node and self._inbox and not self._is_paused:
            messages, self._inbox = self._inbox, []
            self._take_turn(partial(self.node.handle, messages))

    def _schedule_timer(self) -> None:
        """Schedules the node's next timer."""
        if self._timer:
            self._timer.cancel()
        self._due = self.node.due if self.node else NEVER
        if self._due < NEVER:
            moment = self._clock.time_of(self._due)
            self._timer = asyncio.get_running_loop().call_at(moment, self._run_timers)

    def _run_timers(self) -> None:
        """Runs the timers, unless they are not due because of a rounding or a pause."""
        self._due = NEVER
        if not self.node or self._is_paused:
            return
        if self.node.due > self._clock():
            self._schedule_timer()
        else:
            self._count_event("timer-flood")
            self._take_turn(self.node.run)

    def _count_event(self, case: str) -> None:
        """Counts an event of the node. Aborts the run above MAX_EVENTS_PER_SECOND."""
        second = int(now())
        if second != self._second:
            self._events, self._second = 0, second
        self._events += 1
        if self._events > MAX_EVENTS_PER_SECOND:
            raise Aborted("cannot-simulate", self.node_id, case=case, limit=MAX_EVENTS_PER_SECOND)

    def _take_turn(self, turn: Callable[[], object]) -> None:
        try:
            self._run(turn)
        except Ended as error:
            raise Aborted("node-exited", self.node_id, error=str(error)) from error
        except Killed:
            self._die()
            return
        lines = [line for line in self._outbox if self.survives_step()]
        self._outbox.clear()
        for line in lines:
            self._on_stdout(line)
        if not self.survives_step():
            self._die()
        elif self.node and self.node.due != self._due:  # most turns do not change the next timer
            self._schedule_timer()

    def _run(self, action: Callable[[], object]) -> None:
        """Runs the program with its stand-ins in place. Aborts the run after MAX_TURN_SECONDS."""
        start = REAL_TIME()
        if not is_debugged():
            watchdog.start(MAX_TURN_SECONDS)
        try:
            with self._stand_ins:
                action()
        except Overdue as error:
            frames = traceback.extract_tb(error.__traceback__)
            bench_paths = (node_module.__file__, str(Path(__file__).parents[1]))
            node_frames = (frame for frame in frames if not frame.filename.startswith(bench_paths))
            frame = next(node_frames, frames[-1])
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

    def _breakpoint(self, *args: Any, **options: Any) -> None:
        """Stands in for sys.breakpointhook. An IDE's hook or $PYTHONBREAKPOINT has priority."""
        has_ide_hook = REAL_BREAKPOINT_HOOK is not sys.__breakpointhook__
        if has_ide_hook or "PYTHONBREAKPOINT" in os.environ:
            REAL_BREAKPOINT_HOOK(*args, **options)
        else:
            from workbench.run.debugger import Debugger

            Debugger(os.path.dirname(self._argv[0]), self._peers).set_trace(sys._getframe(1))

    def _connect(self, *args: Any, **options: Any) -> Database:
        database: Database = REAL_CONNECT(*args, **{**options, "factory": Database})
        database.machine = self
        self._databases.append(database)
        database.execute("PRAGMA synchronous=OFF")
        return database

    def _print(self, line: str) -> None:
        """Routes a printed line: to stdout before main(), then to stderr, as node.py does."""
        if self.node and self.node.has_main:
            self._log_stderr(line)
        else:
            self._on_stdout(line.encode(errors="replace"))

    def _log_stderr(self, text: str) -> None:
        """Writes one or more lines to the node's stderr."""
        lines = text.splitlines()
        self.log.write(line.encode(errors="replace") for line in lines)
        for line in lines:
            self._on_stderr(line)


class LineWriter(io.TextIOBase):
    """A text file that passes each line to `on_line`, without its line end."""

    def __init__(self, on_line: Callable[[str], object]) -> None:
        self._on_line, self._unfinished = on_line, ""

    def write(self, text: str) -> int:
        *lines, self._unfinished = (self._unfinished + text).split("\n")
        for line in lines:
            self._on_line(line)
        return len(text)


class Database(sqlite3.Connection):
    """A database that a kill of its node can stop before each statement.

    It runs with synchronous=OFF, because a kill loses a process's memory, not the system's cache.
    """

    machine: SimulatedNode

    def execute(self, sql: str, *words: Any) -> sqlite3.Cursor:
        self.machine.step()
        if sql.lower().startswith("pragma synchronous") and "=" in sql:
            sql = "PRAGMA synchronous=OFF"
        return super().execute(sql, *words)

    def executemany(self, sql: str, *words: Any) -> sqlite3.Cursor:
        self.machine.step()
        return super().executemany(sql, *words)

    def commit(self) -> None:
        self.machine.step()
        super().commit()

    def __exit__(self, type: Any, *error: Any) -> Any:
        if type:
            self.rollback()
        else:
            self.commit()
        return False

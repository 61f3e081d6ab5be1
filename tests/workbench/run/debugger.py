"""The prompt of `breakpoint()` in a simulated node. Time stands still there, for the whole cluster.

This is Python's pdb. `p nodes["n1"].log` shows a variable of another node's program, `c` continues,
and `q` ends the run, whose results are written. Steps lead only through the program's own files.
"""

from __future__ import annotations

import asyncio
import builtins
import inspect
import pdb
import signal
import sys
import threading
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import FrameType
from typing import Any

from workbench.clock import Interrupted, now
from workbench.run.program import replaced
from workbench.run.virtual_node import HandlerThread, VirtualNode


class Variables:
    """The variables of a node's program: attributes, variables of closures, and globals."""

    def __init__(self, node: VirtualNode | None) -> None:
        self._handlers = [*node._handlers.values()][1:] if node else []  # without that of init

    def __getattr__(self, name: str) -> Any:
        functions = deque(self._handlers)
        seen_ids = set[int]()
        while functions:
            function = functions.popleft()
            seen_ids.add(id(function))
            owner = getattr(function, "__self__", None)
            if hasattr(owner, name):
                return getattr(owner, name)
            closure = inspect.getclosurevars(function).nonlocals
            variables = {**getattr(function, "__globals__", {}), **closure}
            if name in variables:
                return variables[name]
            # Search the functions in the closure, too: they may see other variables.
            functions += [
                value
                for value in closure.values()
                if inspect.isroutine(value) and id(value) not in seen_ids
            ]
        raise AttributeError(f"no function of this node sees {name}, or the node is dead")


class Debugger(pdb.Pdb):
    """Uses the terminal, although a node has replaced sys.stdout. `folder` holds the program."""

    quit_loop: object = None  # the loop of the run that the user has ended

    def __init__(self, folder: str, machines: Mapping[str, Any]) -> None:
        super().__init__(nosigint=True, skip=["node", "workbench.*"])
        self.stdin, self.stdout = sys.__stdin__, sys.__stdout__  # type: ignore[assignment]
        self._folder, self._machines = folder, machines
        self._last_stop: tuple[list[str], float] = ([], 0)  # node ids and time

    def interaction(self, *where: Any) -> None:
        loop = asyncio.get_running_loop()
        if Debugger.quit_loop is loop:  # other nodes may reach a breakpoint before the run ends
            self.set_continue()  # else the thread would stay traced, and its turns have no limit
            return
        thread = HandlerThread.threads.get(threading.get_ident())
        nodes = {name: machine.node for name, machine in self._machines.items()}
        if thread:
            node_ids = [name for name, node in nodes.items() if node is thread.node]
        else:
            node_ids = [name for name, node in nodes.items() if node and node._turn_thread]
        with self._suspend_limits(thread, {name: Variables(node) for name, node in nodes.items()}):
            if self._last_stop != (node_ids, now()):
                self._last_stop = node_ids, now()
                self.message(
                    f"\n{' '.join(node_ids)} at {now():.6f} s. c continues, q ends the run, "
                    f"p nodes[{min(nodes)!r}].NAME shows a variable of a node"
                )
            super().interaction(*where)
        if Debugger.quit_loop is loop:
            end = Interrupted("the debugger")  # as Ctrl-C does: the results are written
            loop.call_exception_handler({"exception": end})

    def do_quit(self, arg: str) -> bool | None:
        Debugger.quit_loop = asyncio.get_running_loop()
        return self.do_continue(arg)

    do_q = do_exit = do_EOF = do_quit

    def stop_here(self, frame: FrameType) -> bool:
        return frame.f_code.co_filename.startswith(self._folder) and super().stop_here(frame)

    @contextmanager
    def _suspend_limits(
        self, thread: HandlerThread | None, nodes: dict[str, Variables]
    ) -> Iterator[None]:
        """Suspends the time limits of a turn at the prompt, and lets Ctrl-C end only a command."""
        timer = signal.setitimer(signal.ITIMER_REAL, 0)
        if thread:
            thread.is_debugged = True
        else:
            old_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
        vars(builtins)["nodes"] = nodes
        try:
            with replaced((sys, "stdin", sys.__stdin__), (sys, "stdout", sys.__stdout__)):
                yield
        finally:
            del vars(builtins)["nodes"]
            if thread:
                thread.is_debugged = False
            else:
                signal.signal(signal.SIGINT, old_handler)
            signal.setitimer(signal.ITIMER_REAL, *timer)

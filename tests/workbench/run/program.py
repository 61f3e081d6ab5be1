"""Runs a node's unchanged program in this process, with stand-ins for the outside world.

A simulated program is on node.py, in one or several files. It may use `print`, `sys.argv`, `time`,
`random`, `secrets`, `uuid4`, `sqlite3` and locks. Only blocking handlers may sleep, and nothing may
start threads. `datetime.now()`, files and sockets are those of this machine.
"""

from __future__ import annotations

import ast
import asyncio
import io
import os
import random
import sys
import threading
import time
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from modulefinder import ModuleFinder
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from workbench.clock import SECOND, now
from workbench.model.protocol import Aborted
from workbench.run.virtual_node import Lock, sleep

OVERRIDES_GLOBAL = "__constants__"  # name of the global that overrides a program's constants
REAL_SEED, REAL_START = random.Random.seed, threading.Thread.start  # before they are replaced
MONITORING: Any = getattr(sys, "monitoring", None)  # since Python 3.12


def run(path: str, constants: Mapping[str, float]) -> None:
    """Runs a program with these constants. The caller must have put the stand-ins in place."""
    code, names = compile_program(Path(path).read_bytes(), path)
    if missing := constants.keys() - names:
        raise Aborted("cannot-start", case="no-constant", program=path, names=sorted(missing))
    exec(code, {"__name__": "__main__", "__file__": path, OVERRIDES_GLOBAL: constants})


def can_be_simulated(path: Path) -> bool:
    """Tells whether a file is a Python program on node.py. Its run may still be refused."""
    try:
        compile_program(path.read_bytes(), str(path))
    except Aborted:
        return False
    return True


@lru_cache(maxsize=4)  # thousands of runs mostly use the same program
def compile_program(source: bytes, path: str) -> tuple[CodeType, frozenset[str]]:
    """Compiles a program whose constants can be overridden. Also returns their names.

    Each assignment of a constant is followed by a statement that applies the override, if there is
    one. So later constants derive from the new value.
    """
    try:
        program = ast.parse(source, path)
    except (SyntaxError, ValueError) as error:
        if isinstance(error, SyntaxError) and b"python" in source.split(b"\n", 1)[0]:
            raise Aborted("cannot-start", program=path, error=str(error)) from error
        raise Aborted("cannot-simulate", case="not-python", program=path) from error
    finder = ModuleFinder([str(Path(path).parent)])  # looks into the modules beside the program
    finder.run_script(path)
    if "node" not in {*finder.modules, *finder.badmodules}:
        raise Aborted("cannot-simulate", case="no-node-py", program=path)
    names: list[str] = []
    body: list[ast.stmt] = []
    for statement in program.body:
        body.append(statement)
        if isinstance(statement, ast.Assign):
            targets = (node for target in statement.targets for node in ast.walk(target))
            for name in [node.id for node in targets if isinstance(node, ast.Name)]:
                names.append(name)
                body += ast.parse(f"{name} = {OVERRIDES_GLOBAL}.get({name!r}, {name})").body
    program.body = body
    return compile(program, path, "exec"), frozenset(names)


class replaced:
    """Replaces attributes, each given as (owner, name, value), within the block."""

    def __init__(self, *attributes: tuple[Any, str, Any]) -> None:
        self._attributes = [*attributes]

    def __enter__(self) -> None:
        self._swap()

    def __exit__(self, *error: object) -> None:
        self._swap()

    def _swap(self) -> None:
        """Swaps the values, so that the block gets its last values back when entered again."""
        replacements = self._attributes
        self._attributes = [(owner, name, getattr(owner, name)) for owner, name, _ in replacements]
        for owner, name, value in replacements:
            setattr(owner, name, value)


def seed_from_run(rng: random.Random, seed: Any = None, version: int = 2) -> None:
    """Stands in for Random.seed, which would take a missing seed from the system."""
    REAL_SEED(rng, random.getrandbits(64) if seed is None else seed, version)


def is_debugged() -> bool:
    """Tells whether a debugger, such as an IDE's, traces this thread and so may suspend it."""
    return bool(sys.gettrace() or (MONITORING and MONITORING.get_tool(MONITORING.DEBUGGER_ID)))


def on_run_threads(real: Callable[..., Any], stand_in: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that calls `stand_in` on the run's threads, and `real` on a debugger's."""
    return lambda *args: (stand_in if asyncio._get_running_loop() else real)(*args)


def start_thread(thread: threading.Thread) -> None:
    """Stands in for Thread.start. A debugger may start threads."""
    if asyncio._get_running_loop() and not is_debugged():
        raise Aborted("cannot-simulate", case="thread")
    REAL_START(thread)


THREAD_STAND_INS = (
    (threading, "Lock", Lock),
    (threading, "RLock", partial(Lock, threading.RLock)),
    (threading.Thread, "start", start_thread),
)
# Replaced during a whole simulated run. All nodes see the same time, as on one machine: only their
# node.now() differ.
RUN_STAND_INS = (
    *THREAD_STAND_INS,
    (sys, "stdin", io.StringIO()),  # a program that reads it gets no line
    (time, "sleep", on_run_threads(time.sleep, sleep)),
    *(
        (time, name, on_run_threads(getattr(time, name), now))
        for name in ("time", "monotonic", "perf_counter")
    ),
    *(
        (time, name, on_run_threads(getattr(time, name), lambda: int(now() * SECOND)))
        for name in ("time_ns", "monotonic_ns", "perf_counter_ns")
    ),
    (random.Random, "seed", seed_from_run),
    (random, "seed", partial(seed_from_run, random._inst)),
    (random, "_urandom", random.randbytes),  # for secrets and SystemRandom
    (os, "urandom", random.randbytes),  # for uuid4
    (os, "_exit", sys.exit),  # it ends the node, not the bench
)


class StandIns(replaced):
    """Puts a node's private argv, path and other attributes in place within the block.

    The modules beside the program are kept from one block to the next.
    """

    def __init__(self, argv: list[str], *attributes: tuple[Any, str, Any]) -> None:
        self._folder, self._modules = os.path.dirname(argv[0]), dict[str, ModuleType]()
        path = [self._folder, *sys.path]
        super().__init__((sys, "argv", argv), (sys, "path", path), *attributes)

    def __enter__(self) -> None:
        sys.modules.update(self._modules)
        self._module_count = len(sys.modules)
        super().__enter__()

    def __exit__(self, *error: object) -> None:
        super().__exit__(*error)
        if len(sys.modules) > self._module_count:
            for name in [*sys.modules][self._module_count :]:
                top = Path(self._folder, name.partition(".")[0])  # or its outermost package
                if top.is_dir() or top.with_suffix(".py").exists():
                    self._modules[name] = sys.modules[name]
        for name in self._modules:
            sys.modules.pop(name, None)

"""Loads a node's unmodified Python program into this process, and fakes its environment.

The program must be built on node.py, and may span several files. It may use `print`, `sys.argv`,
`time`, `random`, `secrets`, `uuid4`, `sqlite3` and locks. Only blocking handlers may sleep, and
nothing may start a thread, or wait for a queue or a threading.Condition. Files are real, except
that syncs do nothing. `datetime.now()` and sockets are not faked.
"""

import ast
import io
import os
import queue
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache, partial
from modulefinder import ModuleFinder
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

import node
from workbench.clock import now, now_ns
from workbench.model.protocol import Aborted
from workbench.run.virtual_node import Lock, refuse, running_loop, sleep

Patch = tuple[Any, str, Any]  # an object, the name of an attribute, and the replacement value

# The name of the global variable that passes the --constants values to the program.
OVERRIDES_GLOBAL = "__constants__"
# The originals of functions that a simulation patches.
REAL_SEED, REAL_GLOBAL_SEED = random.Random.seed, random.seed
REAL_START_THREAD = threading.Thread.start
REAL_CONDITION_WAIT = threading.Condition.wait


class Patches:
    """A reusable context manager that patches attributes for the duration of a `with` block.

    If code inside the block assigns to a patched attribute, that value is restored the next time
    the context is entered.
    """

    def __init__(self, *patches: Patch) -> None:
        self._patches = list(patches)

    def __enter__(self) -> None:
        self._swap()

    def __exit__(self, *error: object) -> None:
        self._swap()

    def _swap(self) -> None:
        patches = self._patches
        self._patches = [(owner, name, getattr(owner, name)) for owner, name, _ in patches]
        for owner, name, value in patches:
            setattr(owner, name, value)


class Program:
    """One instance of a node's program, isolated from other instances in this process.

    Run its code inside `with program:`. Inside that block, node.Node is replaced by `node_class`,
    the `patches` are applied, and the program has its own sys.argv and sys.path. The program also
    has private copies of the modules that it imports from its own directory.
    """

    def __init__(self, argv: list[str], node_class: type[node.Node], *patches: Patch) -> None:
        self._path = argv[0]
        self._folder = os.path.dirname(self._path)
        self._modules: dict[str, ModuleType] = {}
        # Len(sys.modules) at the start of the current `with program:` block.
        self._shared_module_count = 0
        self._patches = Patches(
            (node, "Node", node_class),
            (sys, "argv", list(argv)),
            (sys, "path", [self._folder, *sys.path]),
            *patches,
        )

    def load(self, constants: Mapping[str, float]) -> dict[str, Any]:
        """Executes the program as __main__ with these constants overridden. Returns its globals.

        Raises Aborted if the program does not define one of the constants.
        """
        code, names = _compile(Path(self._path).read_bytes(), self._path)
        if missing := sorted(constants.keys() - names):
            raise Aborted("cannot-start", case="no-constant", program=self._path, names=missing)
        variables = {"__name__": "__main__", "__file__": self._path, OVERRIDES_GLOBAL: constants}
        exec(code, variables)
        return variables

    def __enter__(self) -> None:
        sys.modules.update(self._modules)
        self._shared_module_count = len(sys.modules)
        self._patches.__enter__()

    def __exit__(self, *error: object) -> None:
        self._patches.__exit__()
        if len(sys.modules) > self._shared_module_count:
            newly_imported = list(sys.modules)[self._shared_module_count :]
            for name in newly_imported:
                if self._is_own_module(name):
                    self._modules[name] = sys.modules[name]
        for name in self._modules:
            sys.modules.pop(name, None)

    def _is_own_module(self, name: str) -> bool:
        """Returns whether a module, or its top-level package, is in the program's directory."""
        top_level = Path(self._folder, name.partition(".")[0])
        return top_level.is_dir() or top_level.with_suffix(".py").exists()


@lru_cache(maxsize=4)  # a search loads the same program thousands of times
def _compile(source: bytes, path: str) -> tuple[CodeType, frozenset[str]]:
    """Compiles a program with overridable constants. Returns the code and the constants' names.

    After each top-level assignment, this inserts a statement that applies the name's override, if
    there is one. Constants that are computed from an overridden constant therefore use the new
    value.
    """
    program = ast.parse(source, path)
    names: list[str] = []
    body: list[ast.stmt] = []
    for statement in program.body:
        body.append(statement)
        for name in _assigned_names(statement):
            names.append(name)
            override = f"{name} = {OVERRIDES_GLOBAL}.get({name!r}, {name})"
            body += ast.parse(override).body
    program.body = body
    return compile(program, path, "exec"), frozenset(names)


def _assigned_names(statement: ast.stmt) -> Iterator[str]:
    """Yields the name of each variable that a statement sets, if it is an assignment."""
    if isinstance(statement, ast.Assign):
        for target in statement.targets:
            yield from _target_names(target)
    elif isinstance(statement, ast.AnnAssign) and statement.value:
        yield from _target_names(statement.target)


def _target_names(target: ast.expr) -> Iterator[str]:
    if isinstance(target, ast.Name):
        yield target.id
    elif isinstance(target, ast.Tuple | ast.List):
        for element in target.elts:
            yield from _target_names(element)


def can_be_simulated(path: Path) -> bool:
    """Returns whether a file is a Python program that imports node.py."""
    try:
        require_node_py(path.read_bytes(), str(path))
    except Aborted:
        return False
    return True


@lru_cache(maxsize=4)
def require_node_py(source: bytes, path: str) -> None:
    """Raises Aborted unless the program is Python and imports node.py, directly or indirectly."""
    finder = ModuleFinder([os.path.dirname(path)])
    try:
        finder.run_script(path)
    except AttributeError:
        pass  # it cannot follow an import from a namespace package, so go by the earlier ones
    except (SyntaxError, ValueError) as error:
        has_python_shebang = b"python" in source.partition(b"\n")[0]
        if isinstance(error, SyntaxError) and has_python_shebang:
            raise Aborted("cannot-start", program=path, error=str(error)) from error
        raise Aborted("cannot-simulate", case="not-python", program=path) from error
    if "node" not in finder.modules and "node" not in finder.badmodules:
        raise Aborted("cannot-simulate", case="no-node-py", program=path)


# Fakes


def is_debugged() -> bool:
    """Returns whether a debugger, such as an IDE's, is attached and may suspend this thread."""
    if sys.gettrace():
        return True
    monitoring = getattr(sys, "monitoring", None)  # new in Python 3.12
    return bool(monitoring and monitoring.get_tool(monitoring.DEBUGGER_ID))


def _start_thread(thread: threading.Thread) -> None:
    """Replaces Thread.start. A simulated node must not start threads, but a debugger may."""
    if running_loop() and not is_debugged():
        refuse("thread")
    REAL_START_THREAD(thread)


def _check_wait(timeout: float | None) -> None:
    """Aborts the run if a simulated node is about to wait in real time. A debugger may wait."""
    would_wait = timeout is None or timeout > 0
    if would_wait and running_loop() and not is_debugged():
        refuse("wait")


def _condition_wait(condition: threading.Condition, timeout: float | None = None) -> bool:
    """Replaces Condition.wait, which Event, Semaphore, Barrier, Queue and Future use to wait."""
    _check_wait(timeout)
    return REAL_CONDITION_WAIT(condition, timeout)


class _SimpleQueue(queue.SimpleQueue[Any]):
    """Replaces SimpleQueue, which is written in C and waits without a Condition."""

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        if block and self.empty():
            _check_wait(timeout)
        return super().get(block, timeout)


def _seed(rng: random.Random, a: Any = None, version: int = 2) -> None:
    """Replaces Random.seed, which by default takes its seed from the operating system."""
    REAL_SEED(rng, random.getrandbits(64) if a is None else a, version)


def _global_seed(a: Any = None, version: int = 2) -> None:
    REAL_GLOBAL_SEED(random.getrandbits(64) if a is None else a, version)


def _time_patch(name: str, fake: Callable[..., Any]) -> Patch:
    """Patches a function in `time`. Threads outside the simulation still call the original."""
    real = getattr(time, name)

    def replacement(*args: Any) -> Any:
        return fake(*args) if running_loop() else real(*args)

    return time, name, replacement


THREAD_PATCHES: tuple[Patch, ...] = (
    (threading, "Lock", Lock),
    (threading, "RLock", partial(Lock, threading.RLock)),
    (threading.Thread, "start", _start_thread),
)
# These patches stay in effect for the whole simulated run. All nodes see the same `time`, as they
# would on one machine. Only node.now() is subject to clock skew.
SIMULATION_PATCHES: tuple[Patch, ...] = (
    *THREAD_PATCHES,
    (threading.Condition, "wait", _condition_wait),
    (queue, "SimpleQueue", _SimpleQueue),
    _time_patch("sleep", sleep),
    *(_time_patch(name, now) for name in ("time", "monotonic", "perf_counter")),
    *(_time_patch(name, now_ns) for name in ("time_ns", "monotonic_ns", "perf_counter_ns")),
    (random.Random, "seed", _seed),
    (random, "seed", _global_seed),
    (random.SystemRandom, "random", random.random),  # `secrets` is built on SystemRandom
    (random.SystemRandom, "getrandbits", random.getrandbits),
    (random.SystemRandom, "randbytes", random.randbytes),
    (os, "urandom", random.randbytes),  # for uuid4
    (os, "_exit", sys.exit),  # so that os._exit stops only the node, not the workbench
    (sys, "stdin", io.StringIO()),
)

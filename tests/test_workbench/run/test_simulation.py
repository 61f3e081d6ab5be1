"""Simulated nodes: determinism, blocking handlers, kills, time limits and breakpoints."""

from __future__ import annotations

import io
import os
import re
import select
import shutil
import subprocess
import sys
from collections import Counter
from itertools import pairwise
from pathlib import Path
from textwrap import indent
from typing import Any

import pytest

from support import ROOT
from support.findings import find, matches
from support.simulated import ECHO, NODE, ends, problems, simulate
from support.terminal import ENVIRONMENT, maelstrom, runnable
from workbench import clock
from workbench.clock import SECOND
from workbench.model.finding import Code
from workbench.model.record import Record
from workbench.run import simulation, virtual_node

EVERY_FAULT = "partition,loss,duplicate,pause,clock,kill"


def pythons() -> list[str]:
    """Returns one Python interpreter for each installed version from 3.10 to 3.13."""
    names = [f"python3.{minor}" for minor in range(10, 14)]
    installed = Path.home().glob(".pyenv/versions/3.1[0-3].*/bin/python3")
    candidates = {sys.executable, *map(str, installed), *filter(None, map(shutil.which, names))}
    version = "import sys; print(sys.version_info[:2])"
    by_version = {}
    for python in sorted(candidates):
        done = subprocess.run([python, "-c", version], capture_output=True, text=True)
        if done.returncode == 0:  # a pyenv shim fails if its version is not active
            by_version[done.stdout] = python
    return [*by_version.values()]


def run_files(folder: Path, python: str, seed: int = 1) -> dict[str, str]:
    """Simulates raft.py with every fault, and returns the contents of the run's files."""
    folder.mkdir()
    args = f"""-w lin-kv --bin {ROOT}/raft.py --simulate --seed {seed} --node-count 3 --rate 100
        --time-limit 5 --latency 10 --latency-dist exponential --nemesis-interval 1
        --search 0 --nemesis {EVERY_FAULT} -- --data-dir {{run}}/data"""
    environment = {**ENVIRONMENT, "MAELSTROM_REPORT": "yes", "PYTHONHASHSEED": "random"}
    command = [python, str(ROOT / "maelstrom"), "test", *args.split()]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    run = folder / "store" / "latest"
    names = ("history.edn", "results.edn", "messages.jsonl")
    paths = [*map(run.joinpath, names), *run.glob("node-logs/*")]
    return {path.name: path.read_text().replace(os.path.realpath(run), "") for path in paths}


def test_seed_produces_the_same_files_with_any_python_and_hash_seed(tmp_path: Path) -> None:
    first = run_files(tmp_path / "first", sys.executable)
    assert len(first) == 6 and first["history.edn"].count(":ok") > 50
    for number, python in enumerate(pythons()):
        again = run_files(tmp_path / str(number), python)
        assert [name for name in first if again[name] != first[name]] == [], python
    assert run_files(tmp_path / "other", sys.executable, 2)["history.edn"] != first["history.edn"]


NONDETERMINISTIC = """#!/usr/bin/env python3
import random, secrets, sys, time, uuid
from node import Node
node = Node()
print(random.random(), random.Random().random(), uuid.uuid4(), secrets.token_hex(), time.time(),
      secrets.randbelow(10**9), random.SystemRandom().random(), random.seed(), random.random(),
      time.time_ns(), time.monotonic(), time.perf_counter(), {*"abcdefgh"}, file=sys.stderr)
node.main()
"""


def test_seed_determines_random_numbers_times_and_set_order(tmp_path: Path) -> None:
    program = runnable(tmp_path / "program.py", NONDETERMINISTIC)
    args = f"test -w echo --simulate --seed 1 --bin {program} --rate 0 --time-limit 1"
    for hash_seed in "1", "random":
        maelstrom(tmp_path, *args.split(), PYTHONHASHSEED=hash_seed)
    first, second = (log.read_text() for log in tmp_path.glob("store/echo/2*/node-logs/n1.log"))
    assert first == second and "{'" in first


def test_blocking_handlers_wait_in_virtual_time(tmp_path: Path) -> None:
    """Each handler holds a lock for 120 ms while the others wait, so replies are 120 ms apart."""
    blocking = """
lock, inside = threading.Lock(), []

@node.on("echo", blocking=True)
def echo(msg):
    with lock:
        inside.append(node.sync_rpc("lin-tso", {"type": "ts"})["ts"])
        time.sleep(0.1)
        assert len(inside) == 1
        inside.clear()
    node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]})
"""
    run = simulate(
        tmp_path, blocking, "-w echo --time-limit 3 --rate 50 --latency 10 --concurrency 4"
    )
    assert not problems(run) and {op.type for op in ends(run)} == {"ok"}
    gaps = [after.time - before.time for before, after in pairwise(ends(run))]
    assert len(gaps) > 20 and {round(gap / SECOND, 2) for gap in gaps} == {0.12}


def test_handler_can_acquire_a_lock_held_by_a_sleeping_handler(tmp_path: Path) -> None:
    """A non-blocking handler needs a lock that a blocking handler holds while it sleeps.

    That works in real time, so it must not deadlock in a simulation. The program also imports
    concurrent.futures, to cover simulated locks that a library keeps after the run ends.
    """
    program = """
from concurrent.futures import ThreadPoolExecutor
locks = threading.Lock(), threading.RLock()

def echo(msg):
    for lock in locks:
        with lock:
            if "msg_id" in msg["body"]:
                time.sleep(0.1)
    node.reply(msg, {"type": "echo_ok", "echo": msg["body"].get("echo")})

node.on("echo", echo, blocking=True)
node.on("hello", echo)
node.every(0.03, lambda: node.send(node.node_id, {"type": "hello"}))
"""
    run = simulate(tmp_path, program, "-w echo --time-limit 3 --rate 50 --concurrency 4")
    assert not problems(run) and {op.type for op in ends(run)} == {"ok"}


def simulate_one_echo(folder: Path, code: str, blocking: bool = True) -> Record:
    """Runs `code` in the handler of a single request, which is answered if nothing raises."""
    program = f"""
import queue
from concurrent.futures import Future
held = threading.Lock()
held.acquire()

@node.on("echo", blocking={blocking})
def echo(msg):
{indent(code, "    ")}
    node.reply(msg, {{"type": "echo_ok", "echo": "x"}})
"""
    return simulate(folder, program, """-w echo --time-limit 1 --operations '[0 0 :echo "x"]'""")


# Each handler, and the virtual seconds that it takes
TIMED_LOCKS = {
    "assert not held.acquire(timeout=0.5)": 0.5,
    "try: held.acquire(timeout=-0.5)\nexcept ValueError: time.sleep(1)": 1,
    "node.after(0.2, held.release); assert held.acquire(timeout=0.5); time.sleep(1)": 1.2,
    "node.after(0.5, held.release); held.acquire(timeout=0.5); time.sleep(1)": 1.5,
    "node.after(0.7, held.release); assert not held.acquire(timeout=0.5); time.sleep(1)": 1.5,
    # Losing the lock to another thread does not restart the timeout.
    "node.after(0.2, lambda: (held.release(), held.acquire())); held.acquire(timeout=0.5)": 0.5,
    # A timer needs the handler's lock in the very turn in which the handler's wait ends.
    "lock = threading.Lock(); node.after(0.25, lambda: node.after(0.25, lock.acquire))\n"
    "with lock: held.acquire(timeout=0.5)": 0.5,
}


@pytest.mark.parametrize("code", TIMED_LOCKS)
def test_a_lock_times_out_in_virtual_time(code: str, tmp_path: Path) -> None:
    run = simulate_one_echo(tmp_path, code)
    invocation, completion = run.history
    assert not problems(run) and completion.type == "ok"
    assert round((completion.time - invocation.time) / SECOND, 2) == TIMED_LOCKS[code]


@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.parametrize(
    "code",
    [
        "threading.Event().wait(0.1)",
        "threading.Semaphore(0).acquire()",
        "threading.Semaphore(0).acquire(timeout=0.1)",
        "threading.Barrier(2).wait(0.1)",
        "with (condition := threading.Condition(node.lock)): condition.wait(0.1)",
        "queue.Queue().get(timeout=60)",
        "queue.SimpleQueue().get(timeout=0.1)",
        "Future().result(0.1)",
    ],
)
def test_other_waits_are_refused(code: str, blocking: bool, tmp_path: Path) -> None:
    run = simulate_one_echo(tmp_path, code, blocking)
    find(problems(run), "cannot-simulate", nodes=["n0"], case="wait")


@pytest.mark.parametrize(
    ("call", "case"), [("Event().wait(0.1)", "wait"), ("Timer(1, print).start()", "thread")]
)
def test_a_blocking_handler_cannot_catch_the_refusal(call: str, case: str, tmp_path: Path) -> None:
    run = simulate_one_echo(tmp_path, f"try: threading.{call}\nexcept: return")
    find(problems(run), "cannot-simulate", nodes=["n0"], case=case)


def test_a_refused_handler_does_not_go_on_when_it_is_resumed(tmp_path: Path) -> None:
    """A timer that needs the handler's lock runs the handler, and swallows the first refusal."""
    code = """
lock = threading.Lock()
def acquire_twice():
    try: lock.acquire()
    except: lock.acquire()
node.after(0.1, acquire_twice)
with lock:
    time.sleep(0.2)
    try: threading.Event().wait(0.01)
    except: pass"""
    find(problems(simulate_one_echo(tmp_path, code)), "cannot-simulate", case="wait")


def test_only_a_blocking_handler_can_wait_for_a_lock_with_a_timeout(tmp_path: Path) -> None:
    run = simulate_one_echo(tmp_path, "held.acquire(timeout=0.1)", blocking=False)
    find(problems(run), "cannot-simulate", nodes=["n0"], case="lock-timeout")


@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.parametrize(
    "code",
    [
        "assert threading.Lock().acquire(timeout=1) and not held.acquire(timeout=0)",
        "assert node.lock.acquire(timeout=1); node.lock.release()",
        "with (condition := threading.Condition(node.lock)): condition.notify()",
        "event = threading.Event(); assert not event.wait(0); event.set(); assert event.wait(1)",
        "slots = threading.Semaphore(); assert slots.acquire() and not slots.acquire(timeout=0)",
        "items = queue.Queue(); items.put(7); assert items.get(timeout=1) == 7",
        "items = queue.SimpleQueue[int](); items.put(7); assert items.get(timeout=1) == 7",
        "try: queue.SimpleQueue().get(block=False)\nexcept queue.Empty: pass",
        "future = Future(); future.set_result(7); assert future.result(1) == 7",
    ],
)
def test_a_call_that_need_not_wait_works(code: str, blocking: bool, tmp_path: Path) -> None:
    run = simulate_one_echo(tmp_path, code, blocking)
    assert not problems(run) and [op.type for op in ends(run)] == ["ok"]


def test_timers_follow_the_nodes_clock(tmp_path: Path) -> None:
    tick = 'node.every(0.1, lambda: node.send(node.node_id, {"type": "tick"}))'
    args = "-w echo --rate 0 --time-limit 5 --nemesis clock --nemesis-interval 1000 --seed 3"
    run = simulate(tmp_path, tick, args)
    rate = run.history[1].value["n0"]
    sent = [message.sent_at for message in run.messages if message.type == "tick"]
    gaps = {round(after - before, -2) for before, after in pairwise(sent[1:])}
    assert rate != 1 and gaps == {round(0.1 * SECOND / rate, -2)}


STORE = """
folder = sys.argv[1]

def open():
    global db
    db = sqlite3.connect(folder + "/db")
    db.execute("CREATE TABLE IF NOT EXISTS rows (value)")
    node.log("rows: %d" % db.execute("SELECT count(*) FROM rows").fetchone())

node.on_init(open)

@node.on("echo")
def echo(msg):
    node.log("started")
    with db:
        db.execute("INSERT INTO rows VALUES (1)")
        node.log("wrote one")
        db.execute("INSERT INTO rows VALUES (2)")
        node.log("wrote both")
    node.log("committed")
    turn = node.random.random()
    for _ in range(3):
        node.send(node.node_id, {"type": "hello", "turn": turn})
    node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]})
"""


def test_kill_can_interrupt_a_transaction_or_a_batch_of_messages(tmp_path: Path) -> None:
    args = "--rate 50 --concurrency 300 --nemesis kill --nemesis-interval 0.5 --kill-targets one"
    run = simulate(tmp_path, STORE, f"-w echo {args} -- {tmp_path}")
    assert not problems(run)
    (log,) = tmp_path.glob("*/node-logs/n0.log")
    last_lines = Counter(re.findall(r"\d  (.*)\n.*--- n0: killed", log.read_text()))
    assert {"started", "wrote one", "wrote both", "committed"} <= last_lines.keys()
    assert all(int(rows) % 2 == 0 for rows in re.findall("rows: (.*)", log.read_text()))
    hellos = [message.body for message in run.messages if message.type == "hello"]
    assert {*Counter(hellos).values()} == {1, 2, 3}


FILES = """
import fcntl, os

lock = open(sys.argv[1] + "/lock", "w")
fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
lock.write("never flushed")

@node.on("echo")
def echo(msg):
    with open(sys.argv[1] + "/new", "wb") as file:
        node.log("opened")
        os.pwrite(file.fileno(), b"data", 0)
        node.log("wrote")
        os.fsync(-1)  # a real sync would fail
        node.log("synced")
    os.rename(sys.argv[1] + "/new", sys.argv[1] + "/state")
    node.log("renamed")
    node.reply(msg, {"type": "echo_ok", "echo": msg["body"]["echo"]})
"""


@pytest.mark.parametrize("sync", ["os.fsync(", "(lambda fd: fcntl.fcntl(fd, fcntl.F_FULLFSYNC))("])
def test_kill_can_strike_between_file_operations_and_releases_locks(
    sync: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fcntl.F_FULLFSYNC", 51, raising=False)  # as on macOS
    args = "--rate 50 --concurrency 300 --nemesis kill --nemesis-interval 0.5 --kill-targets one"
    run = simulate(tmp_path, FILES.replace("os.fsync(", sync), f"-w echo {args} -- {tmp_path}")
    assert not problems(run)
    (log,) = tmp_path.glob("*/node-logs/n0.log")
    last_lines = re.findall(r"\d  (.*)\n.*--- n0: killed", log.read_text())
    assert {"opened", "wrote", "synced", "renamed"} <= {*last_lines}
    assert (tmp_path / "lock").read_text() == ""


def test_a_slow_clock_does_not_make_init_time_out(tmp_path: Path) -> None:
    program = f"node.on_init(lambda: node.delay_init_ok(lambda: False, 5)){ECHO}"
    faults = "--nemesis kill,clock --max-clock-rate 10 --nemesis-interval 20"
    assert not problems(simulate(tmp_path, program, f"-w echo --rate 1 --time-limit 500 {faults}"))


ENDLESS: dict[str, dict[str, Any]] = {
    "@node.on('echo')\ndef wait(msg):\n    while True: pass": {
        "case": "slow-handler",
        "function": "wait",
        "location": "program.py:7",
    },
    "import select; node.on('echo', lambda msg: select.select([], [], []), blocking=True)": {
        "case": "blocked-handler"
    },
    "node.every(0, lambda: None)": {"case": "timer-flood"},
    "node.on('hello', lambda msg: [node.send('n0', msg['body']) for _ in 'ab'])\n"
    "node.after(1, lambda: node.send(node.node_id, {'type': 'hello'}))": {"case": "message-flood"},
}


@pytest.mark.parametrize("program", ENDLESS)
def test_endless_loop_aborts_the_run(
    program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Shorten the time limit, but not so much that a healthy handler exceeds it on a busy machine.
    monkeypatch.setattr(simulation, "MAX_TURN_SECONDS", 1.0)
    run = simulate(tmp_path, program, "-w echo --time-limit 3")
    find(problems(run), "cannot-simulate", nodes=["n0"], **ENDLESS[program])


@pytest.mark.parametrize("blocking", [False, True])
def test_time_limit_excludes_time_spent_suspended(blocking: bool, tmp_path: Path) -> None:
    """The handler suspends the workbench, as Ctrl-Z would, and a shell resumes it."""
    stop = f"kill -STOP $PPID; sleep {simulation.MAX_TURN_SECONDS + 1}; kill -CONT $PPID"
    program = runnable(
        tmp_path / "program.py",
        NODE.format(f"""
import os

@node.on("echo", blocking={blocking})
def echo(msg):
    os.system({stop!r})
    node.reply(msg, {{"type": "echo_ok", "echo": "x"}})
"""),
    )
    args = f"test -w echo --simulate --seed 1 --node-count 1 --time-limit 1 --bin {program}"
    status, out, _ = maelstrom(tmp_path, *args.split(), "--operations", '[0 0 :echo "x"]')
    assert status == 0, out


def test_time_limit_excludes_time_spent_waiting_for_a_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    def alarm(time: float, waited: float) -> None:
        monkeypatch.setattr(clock, "REAL_TIME", lambda: time)
        monkeypatch.setattr(clock, "cpu_wait", lambda: waited)
        watchdog.on_alarm(0, None)

    watchdog = clock.Watchdog()
    watchdog.start(5)
    watchdog.stop()  # cancel the real timer; this test calls on_alarm directly
    alarm(time=0, waited=0)
    alarm(time=60, waited=56)
    with pytest.raises(clock.Overdue):
        alarm(time=61, waited=56)


UNSUPPORTED = {
    "threading.Timer(1, print).start()": "thread",
    "def echo(msg): threading.Thread(target=print).start()\n"
    "node.on('echo', echo, blocking=True)": "thread",
    "node.on('echo', lambda msg: time.sleep(1))": "sleep",
}


@pytest.mark.parametrize("program", UNSUPPORTED)
def test_threads_and_sleeps_cannot_be_simulated(program: str, tmp_path: Path) -> None:
    find(
        problems(simulate(tmp_path, program, "-w echo")),
        "cannot-simulate",
        nodes=["n0"],
        case=UNSUPPORTED[program],
    )


def test_nodes_share_virtual_time_but_not_modules(tmp_path: Path) -> None:
    """Each node gets its own copy of a module, even if the import happens inside a handler."""
    (tmp_path / "sibling.py").write_text("seen = []")
    program = runnable(
        tmp_path / "program.py",
        NODE.format("""
@node.on_init
def init():
    import sibling
    sibling.seen.append(node.node_id)
    node.log(f"{sibling.seen} {time.time() < 1} {time.perf_counter_ns() < 1e9}")
"""),
    )
    simulate(tmp_path, program, "-w echo --node-count 3 --rate 0 --time-limit 1")
    logs = [log.read_text() for log in sorted(tmp_path.glob("*/node-logs/*.log"))]
    assert len(logs) == 3
    for number, log in enumerate(logs):
        assert f"['n{number}'] True True" in log


def test_each_incarnation_has_its_own_argv(tmp_path: Path) -> None:
    args = "-w echo --node-count 3 --time-limit 5 --nemesis kill --nemesis-interval 1 -- x"
    assert not problems(simulate(tmp_path, f"sys.argv.pop(1)\n{ECHO}", args))


def test_program_may_exit_after_main(tmp_path: Path) -> None:
    text = NODE.format(ECHO).replace("node.main()", "sys.exit(node.main())")
    program = runnable(tmp_path / "program.py", text)
    run = simulate(tmp_path, program, "-w echo --time-limit 1")
    assert ends(run) and not problems(run)


def test_a_handler_that_exits_aborts_the_run(tmp_path: Path) -> None:
    run = simulate(tmp_path, "node.on('echo', lambda msg: sys.exit(3))", "-w echo")
    find(problems(run), "node-exited", error="SystemExit: 3")


def test_ctrl_c_interrupts_a_handler_that_never_returns(tmp_path: Path) -> None:
    program = f"import os\n{ECHO}    os.kill(os.getpid(), 2)\n    while True: pass"
    run = simulate(tmp_path, program, "-w echo")
    find(problems(run), "cannot-simulate", function="echo", location="program.py:11")


NOT_NODES: dict[str, tuple[Code, dict[str, Any]]] = {
    "while True: input()": ("cannot-simulate", {"case": "no-node-py"}),
    "from node import Node; Node()": ("node-exited", {"status": 0}),
    "import node; raise SystemExit(3)": ("node-exited", {"status": 3}),
    "import node; raise SystemExit('no')": ("node-exited", {"error": "no"}),
    "import node; 1 / 0": ("node-exited", {"error": "ZeroDivisionError: division by zero"}),
    "#!/bin/sh\nexec node": ("cannot-simulate", {"case": "not-python"}),
    "#!/usr/bin/env python3\nif:": ("cannot-start", {"error": "invalid syntax (program, line 2)"}),
}


@pytest.mark.parametrize("text", NOT_NODES)
def test_program_that_is_not_a_node_aborts_the_run(text: str, tmp_path: Path) -> None:
    program = runnable(tmp_path / "program", text)
    code, fields = NOT_NODES[text]
    find(problems(simulate(tmp_path, program, "-w echo")), code, **fields)


def test_overridden_constant_affects_constants_derived_from_it(
    tmp_path: Path,
) -> None:
    program = f"LIMIT = 5\nDOUBLE = 2 * LIMIT\nnode.log(f'double: {{DOUBLE}}')\n{ECHO}"
    args = "-w echo --time-limit 1 --constants"
    assert not problems(simulate(tmp_path, program, f"{args} LIMIT=7"))
    (log,) = tmp_path.glob("*/node-logs/n0.log")
    assert "double: 14" in log.read_text()
    find(problems(simulate(tmp_path, program, f"{args} SIZE=7")), "cannot-start", names=["SIZE"])


def test_an_annotated_constant_can_be_overridden(tmp_path: Path) -> None:
    program = f"LIMIT: int = 3\nSIZE: int\nassert LIMIT == 7\n{ECHO}"
    args = "-w echo --time-limit 1 --constants"
    assert not problems(simulate(tmp_path, program, f"{args} LIMIT=7"))
    find(problems(simulate(tmp_path, program, f"{args} SIZE=7")), "cannot-start", names=["SIZE"])


def test_a_name_in_a_subscript_is_no_constant(tmp_path: Path) -> None:
    program = f"table = {{}}\nLIMIT, table[tuple(k for k in 'ab')] = 3, 0\nassert LIMIT == 7{ECHO}"
    assert not problems(simulate(tmp_path, program, "-w echo --time-limit 1 --constants LIMIT=7"))


class SlowTerminal(io.StringIO):
    """Input from a user who needs 0.4 s of real time for each line."""

    def readline(self, *size: int) -> str:  # type: ignore[override]
        select.select([], [], [], 0.4)
        return super().readline(*size)


@pytest.mark.parametrize("blocking", [False, True])
def test_breakpoint_opens_pdb_without_a_time_limit_and_quit_stops_the_run(
    blocking: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = f"""
@node.on("echo", blocking={blocking})
def echo(msg):
    for attempt in range(3):
        breakpoint()
    node.reply(msg, {{"type": "echo_ok", "echo": msg["body"]["echo"]}})
"""
    screen = io.StringIO()
    commands = ['p msg["body"]["type"]', "next", "continue", "p 6 * 7", "quit"]
    monkeypatch.setattr(sys, "__stdin__", SlowTerminal("\n".join(commands)))
    monkeypatch.setattr(sys, "__stdout__", screen)
    monkeypatch.setattr("pdb.set_trace", lambda: pytest.fail("pdb opened without a terminal"))
    # Entering the pdb commands takes 2 s, which would exceed these limits if they applied.
    monkeypatch.setattr(simulation, "MAX_TURN_SECONDS", 1)
    monkeypatch.setattr(virtual_node, "MAX_HANDLER_SECONDS", 1)
    run = simulate(tmp_path, program, "-w echo --time-limit 2")
    assert "'echo'\n" in screen.getvalue() and "42\n" in screen.getvalue()
    assert screen.getvalue().count("(Pdb)") == len(commands)
    assert not problems(run) and matches(run.metadata.interruption, "interrupted", by="pdb")
    # pdb must remove its trace function, or it would disable the watchdog in later tests.
    assert not sys.gettrace()


def test_a_node_may_import_from_a_namespace_package(tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "helper.py").touch()
    program = runnable(tmp_path / "program.py", NODE.format(f"import folder.helper{ECHO}"))
    assert not problems(simulate(tmp_path, program, "-w echo --time-limit 1"))

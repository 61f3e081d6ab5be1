"""Nodes as real processes: startup, exit and cleanup."""

from __future__ import annotations

import asyncio
import os
import select
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from support import ROOT
from support.findings import codes, find, matches, saved_findings
from support.simulated import findings, problems, simulate
from support.terminal import runnable, started
from workbench.cli.flags import parse
from workbench.clock import SECOND
from workbench.model.finding import Code
from workbench.model.record import Pipes, Record
from workbench.run import cluster, process
from workbench.run.cluster import MAX_START_DELAY_SECONDS
from workbench.run.runner import execute
from workbench.store.node_log import NodeLog

# A template for a node. It runs the code in `start` once at startup, and the code in `serve` before
# each reply other than init_ok.
NODE = """#!{python}
import json, os, subprocess, sys, threading

node_id = None
{start}
for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    node_id = node_id or request["node_id"]
    reply = {{"type": request["type"] + "_ok", "in_reply_to": request["msg_id"]}}
    if request["type"] != "init":
        {serve}
    if "echo" in request:
        reply["echo"] = request["echo"]
    print(json.dumps({{"src": node_id, "dest": message["src"], "body": reply}}), flush=True)
"""


def node(folder: Path, start: str = "", serve: str = "pass") -> list[str]:
    """Writes a node from the NODE template, and returns the command line that tests it."""
    text = NODE.format(python=sys.executable, start=start, serve=serve)
    args = "test -w echo --node-count 1 --rate 50 --seed 1 --bin"
    return [*args.split(), str(runnable(folder / "node", text))]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM])
def test_no_process_outlives_the_workbench(number: int, tmp_path: Path) -> None:
    """The nodes' children hold a FIFO open, so it reaches EOF only when all have exited."""
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    hold = f"""subprocess.Popen(["sleep", "1000"], stderr=open({str(fifo)!r}, "w"))"""
    # Slow the nodes down, so that requests are still pending when the signal arrives.
    busy = "threading.Event().wait(0.002)"
    argv = [*node(tmp_path, hold, busy), "--concurrency", "50", "--rate", "1000"]
    reader = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
    workbench = started(tmp_path, *argv, "--node-count", "2")
    assert not select.select([reader], [], [], 0)[0]
    workbench.send_signal(number)
    assert select.select([reader], [], [], 60)[0], "a process still holds the pipe open"
    os.close(reader)
    workbench.communicate()
    if number == signal.SIGKILL:
        assert workbench.returncode == -signal.SIGKILL
    else:
        name = signal.Signals(number).name
        assert workbench.returncode == 2
        find(saved_findings(tmp_path), "interrupted", case="running", by=name)


def test_guard_kills_a_node_that_was_still_starting(tmp_path: Path) -> None:
    """The workbench is killed between a node's fork and exec.

    All processes inherit stderr, so it reaches EOF when the last one, the guard, exits.
    """
    trials = tmp_path / "trials"
    trials.mkdir()
    script = f"""
import os, signal, subprocess
from pathlib import Path
from workbench.run.guard import Guard
guard = Guard(Path({str(trials)!r}))

def before_exec():
    guard.register_self()
    os.kill(os.getppid(), signal.SIGKILL)

subprocess.Popen(["sleep", "1000"], preexec_fn=before_exec)
"""
    reader, writer = os.pipe()
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT / "tests", stderr=writer)
    os.close(writer)
    assert done.returncode == -signal.SIGKILL
    assert select.select([reader], [], [], 60)[0] and not os.read(reader, 1000)
    os.close(reader)
    assert not trials.exists()


def run(folder: Path, argv: list[str], more: str = "") -> Record:
    """Runs a test in this process."""
    record = Record(parse([*argv[1:], *shlex.split(more)]), folder)
    execute(record)
    return record


@pytest.mark.parametrize(
    ("serve", "code", "fields"),
    [
        (
            "print('out of ideas', file=sys.stderr); sys.exit(3)",
            "node-exited",
            {"status": 3, "case": "stderr", "output": "out of ideas"},
        ),
        (
            "sys.exit('x' * 70_000 + '\\ny')",
            "node-exited",
            {"status": 1, "output": f"{'x' * 200}…{'x' * 99}\ny"},
        ),
        (
            "sys.exit('fatal error: x\\n\\n\\t/me/x.go:7 +0x1' + '\\ngoroutine 2' * 99)",
            "node-exited",
            {"error": "fatal error: x", "location": "/me/x.go:7"},
        ),
        ("os.kill(os.getpid(), 15)", "node-exited", {"signal": "SIGTERM", "case": "silent"}),
        ("while True: os.write(1, b'x' * 10_000)", "line-too-long", {"limit": 100_000}),
    ],
)
def test_exit_or_endless_line_aborts_the_run(
    serve: str, code: Code, fields: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "MAX_LINE_BYTES", 100_000)
    record = run(tmp_path, node(tmp_path, serve=serve))
    assert findings(record) == [find(problems(record), code, nodes=["n0"], **fields)]


def test_a_signal_without_a_name_is_reported_by_its_number() -> None:
    finding = process.exit_failure("n0", -40, ["goodbye"], "node").finding
    assert matches(finding, "node-exited", signal="signal 40", case="stderr")


@pytest.mark.parametrize(
    ("name", "first_line", "case"),
    [
        ("node.sh", "#!/bin/sh\r\n", "no-interpreter"),
        ("node", "print(1)\n", "no-shebang"),
        ("node.shard.ts", '/// <reference types="node" />\n', "no-shebang"),
    ],
)
def test_program_that_cannot_be_executed_aborts_the_run(
    name: str, first_line: str, case: str, tmp_path: Path
) -> None:
    argv = [*node(tmp_path), "--bin", str(runnable(tmp_path / name, first_line))]
    find(problems(run(tmp_path, argv)), "cannot-start", case=case, output=first_line)


def test_program_that_was_deleted_aborts_the_run(tmp_path: Path) -> None:
    record = Record(parse(node(tmp_path)[1:]), tmp_path)
    (tmp_path / "node").unlink()
    execute(record)
    find(problems(record), "cannot-start")


ONE_ECHO = """--time-limit 0.1 --operations '[0 0 :echo "x"]'"""


@pytest.mark.parametrize(
    ("name", "beginning"),
    [
        ("run.sh", "exec"),
        ("run.sh", "\n#!/bin/bash\nexec"),
        ("run.sh", "# Starts the node\n#!/bin/bash\nexec"),
        ("Echo.java", "///usr/bin/env"),
        ("echo.go", "//usr/bin/env"),
    ],
)
def test_shell_script_needs_no_shebang(name: str, beginning: str, tmp_path: Path) -> None:
    argv = node(tmp_path, start="assert sys.argv[1:] == ['a b']")
    script = runnable(tmp_path / name, f'{beginning} "$(dirname "$0")/node" "$@"; exit\n')
    record = run(tmp_path, [*argv, "--bin", str(script)], f"{ONE_ECHO} -- 'a b'")
    assert [op.type for op in record.history] == ["invoke", "ok"]


def test_binary_is_not_passed_to_the_shell_whatever_its_name(tmp_path: Path) -> None:
    binary = shutil.copy("/bin/sh", tmp_path / "run.sh")
    record = run(tmp_path, [*node(tmp_path), "--bin", str(binary)], "-- -c 'exit 42'")
    find(problems(record), "node-exited", status=42)


def test_exit_of_a_script_names_the_script_and_not_the_shell(tmp_path: Path) -> None:
    script = str(runnable(tmp_path / "run.sh", "exit 3\n"))
    record = run(tmp_path, [*node(tmp_path), "--bin", script])
    find(problems(record), "node-exited", status=3, program=script)


def test_run_stops_when_the_workbench_cannot_write_to_stdout(tmp_path: Path) -> None:
    workbench = started(tmp_path, *node(tmp_path), "--time-limit", "1000")
    assert workbench.stdout
    workbench.stdout.close()
    assert workbench.wait() == 255
    assert (tmp_path / "store" / "latest" / "history.edn").exists()


def test_closed_stdout_explains_a_timeout(tmp_path: Path) -> None:
    argv = node(tmp_path, serve="os.close(1); threading.Event().wait()")
    record = run(tmp_path, argv, ONE_ECHO)
    assert matches(findings(record)[0], "stdout-stuck", case="closed")


def test_stdout_counts_as_closed_only_while_the_node_runs_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    argv = ["sh", "-c", "printf {}; exec sleep 1000 >&-"]

    async def close_and_kill() -> None:
        child = process.Process("n0", argv, {**os.environ}, NodeLog(tmp_path, "n0", 3), id, id)
        child.start()
        while not child.pipes().is_closed:
            await asyncio.sleep(0.01)
        monkeypatch.setattr(process, "STDOUT_CLOSED_SECONDS", 1000)
        assert child.pipes() == Pipes(partial_bytes=2, partial_line="{}")

        await child.kill()
        assert child.pipes() == Pipes()
        child.stop()

    asyncio.run(asyncio.wait_for(close_and_kill(), 300))


@pytest.mark.parametrize(
    ("start", "code", "case"),
    [
        ("sys.stdin.readline()", "stdout-stuck", "silent"),
        ("pass", "stdin-unread", "starting"),
        ("print('{}', end='', flush=True)", "stdout-stuck", "no-newline"),
        (
            """print('{"src": "n0", "dest": "c0", "body": {"type": "init_ok"}}', flush=True)""",
            "misaddressed-reply",
            "no-id",
        ),
    ],
)
def test_init_timeout_is_explained(
    start: str, code: Code, case: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Shorten the init timeout, but leave enough time for Python to start on a busy machine.
    monkeypatch.setattr(cluster, "INIT_TIMEOUT_SECONDS", 5.0)
    cause, reason = findings(run(tmp_path, node(tmp_path, f"{start}; threading.Event().wait()")))
    assert matches(cause, code, case=case) and matches(reason, "setup-timeout", type="init")


@pytest.mark.parametrize("times", [1, 2])
def test_init_ok_may_have_extra_fields_and_a_duplicate_is_a_warning(
    times: int, tmp_path: Path
) -> None:
    start = f"""request = json.loads(sys.stdin.readline())
body = {{**request["body"], "type": "init_ok", "in_reply_to": 1}}
line = json.dumps({{"src": "n0", "dest": request["src"], "body": body}}) + "\\n"
node_id = "n0"
print({times} * line, end="", flush=True)"""
    record = run(tmp_path, node(tmp_path, start), "--time-limit 1")
    assert not problems(record)
    assert ("duplicate-init-ok" in codes(findings(record))) == (times == 2)


def test_half_written_message_does_not_count_as_a_missing_newline() -> None:
    assert not Pipes.of(None, b'{"src": "n0", "bo', is_closed=False).partial_bytes
    assert Pipes.of(None, b'{"src": "n0"}', is_closed=False).partial_bytes


def test_killed_and_paused_processes_serve_again(tmp_path: Path) -> None:
    args = "-w lin-kv --concurrency 100n --time-limit 2"
    faults = "--nemesis kill,pause --nemesis-interval 0.2 --kill-targets one"
    record = run(tmp_path, node(tmp_path), f"{args} {faults}")
    steps = [op.f for op in record.history if op.process == "nemesis"]
    assert not problems(record) and {"stop-kill", "stop-pause"} <= {*steps}
    log = (tmp_path / "node-logs" / "n0.log").read_text()
    assert log.count("--- n0: start ") == 1 + steps.count("stop-kill") / 2
    restarted = min(op.time for op in record.history if op.f == "stop-kill")
    assert any(op.type == "ok" and op.time > restarted for op in record.history)


def test_first_node_starts_last_and_its_messages_are_queued(tmp_path: Path) -> None:
    program = 'node.on_init(lambda: node.send("n0", {"type": "hello"}))'
    for seed in range(20):
        record = simulate(tmp_path, program, f"-w echo --node-count 3 --rate 0 --seed {seed}")
        assert not problems(record)
        sent = {m.dest: m.sent_at for m in record.messages if m.type == "init"}
        assert sent["n1"] == sent["n2"] < sent["n0"] <= MAX_START_DELAY_SECONDS * SECOND
        assert sent["n0"] < 0.1 * SECOND  # some nodes set a timer of 100 ms before they have an id
        hellos = [m for m in record.messages if m.type == "hello"]
        assert len(hellos) == 3 and all(message.received_at for message in hellos)

"""The search as a user sees it: these tests run `./maelstrom test` in a subprocess."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from html import escape
from pathlib import Path

import pytest

from support import ROOT
from support.findings import find, saved_findings
from support.terminal import ENVIRONMENT, runnable
from workbench.cli import flags
from workbench.model.record import Record
from workbench.report.console import Console
from workbench.report.trace import Line
from workbench.search import sandbox
from workbench.search.driver import Search
from workbench.search.trial import Counterexample, Failure
from workbench.store.run_files import recorded_command

DEADLINE_SECONDS = 120
SEARCHING = "Searching for a"
STILL_RUNNING = "The test is still running."
# Runs ./maelstrom without idle priority, so that other tests cannot starve the search.
LAUNCHER = f"""
import os, runpy, sys
vars(os).pop("SCHED_IDLE", None)
if os.path.exists("unconfined"):  # pretend to be a system that cannot confine trials
    uname = os.uname_result(("Other", *os.uname()[1:]))
    os.uname = lambda: uname
sys.path[0] = {str(ROOT)!r}
runpy.run_path({str(ROOT / "maelstrom")!r}, run_name="__main__")
"""
ID_NODE = """\
#!{python}
import os, sys
sys.path.append({root!r})
from node import Node
node, requests = Node(), []

@node.on("generate")
def generate(msg):
    requests.append(msg)
    {before_reply}
    node.reply(msg, dict(type={reply_type!r}, id=[node.node_id, {counter}]))

{at_startup}
node.main()
"""
DUPLICATING_COUNTER = "(len(requests) + 1) // 2"
# Appends its working directory to a fixed file, and ignores any error.
LOG_START = """\
try: print(os.getcwd(), file=open(os.path.dirname(__file__) + "/starts", "a"), flush=True)
except OSError: pass
"""

needs_sandbox = pytest.mark.skipif(not sandbox.is_available(), reason="trials cannot be confined")

Start = Callable[[Path, str], subprocess.Popen[str]]


def id_node(
    folder: Path,
    counter: str = "len(requests)",
    reply_type: str = "generate_ok",
    before_reply: str = "",
    at_startup: str = "",
) -> Path:
    """Writes a unique-ids node, which is correct by default."""
    program = ID_NODE.format(
        python=sys.executable,
        root=str(ROOT),
        counter=counter,
        reply_type=reply_type,
        before_reply=before_reply,
        at_startup=at_startup,
    )
    return runnable(folder / "node", program)


def live_processes(path: Path) -> list[str]:
    """Returns the command lines that mention `path`.

    Ignores processes with a pending SIGKILL, which can take a while to exit on a busy machine.
    """
    commands = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has exited
            pending = (process / "status").read_bytes().partition(b"ShdPnd:")[2].split()[0]
            if not int(pending, 16) & 1 << (signal.SIGKILL - 1):
                commands.append((process / "cmdline").read_text(errors="replace"))
    return [command for command in commands if str(path) in command]


def subdirectories(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if path.is_dir()}


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts `./maelstrom test` in a node's directory. Kills it at teardown, or at a deadline."""
    with contextlib.ExitStack() as cleanup:

        def start(node: Path, flags: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, "-c", LAUNCHER, "test", *flags.split(), "--bin", str(node)],
                cwd=node.parent,
                env={**ENVIRONMENT, "MAELSTROM_REPORT": "yes"},
                text=True,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
            )
            cleanup.enter_context(process)
            deadline = threading.Timer(DEADLINE_SECONDS, process.kill)
            deadline.start()
            cleanup.callback(deadline.cancel)
            cleanup.callback(process.kill)
            return process

        yield start


def read_until(process: subprocess.Popen[str], text: str) -> str:
    """Returns the output up to and including the next line that contains `text`."""
    assert process.stdout
    output = ""
    for line in process.stdout:
        output += line
        if text in line:
            return output
    pytest.fail(f"{text!r} was never printed:\n{output}")


def interrupt(process: subprocess.Popen[str]) -> str:
    """Sends Ctrl-C, waits for the process to exit, and returns its remaining output."""
    assert process.stdout
    process.send_signal(signal.SIGINT)
    output: str = process.stdout.read()
    process.wait()
    return output


@needs_sandbox
def test_a_counterexample_is_printed_while_the_test_runs(tmp_path: Path, start: Start) -> None:
    node = id_node(tmp_path, counter=DUPLICATING_COUNTER)
    process = start(node, "-w unique-ids --node-count 3 --time-limit 1000 --rate 50")
    output = read_until(process, STILL_RUNNING)
    assert "Found a counterexample" in output and "generate_ok" in output, output

    read_until(process, "of 1000 s")
    rest = interrupt(process)
    assert process.returncode != 0
    assert "above" in rest and "Found a counterexample" not in rest
    # The trace is printed again only if it has shrunk in the meantime.
    assert ("generate_ok" in rest) == ("shrinks to" in rest)
    assert not live_processes(node)

    run = tmp_path / "store" / "latest"
    assert subdirectories(run) == {"node-logs", "counterexample"}
    assert (run / "counterexample" / "node-logs" / "n0.log").exists()
    assert escape(recorded_command(run / "counterexample")) in (run / "report.html").read_text()


def test_warnings_and_lack_of_progress_are_printed_while_the_test_runs(
    tmp_path: Path, start: Start
) -> None:
    node = id_node(tmp_path, reply_type="generated")
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 50")
    assert '"generated"' in read_until(process, STILL_RUNNING)
    assert '"generate_ok"' in read_until(process, STILL_RUNNING)
    interrupt(process)
    assert process.returncode != 0


def test_ctrl_c_during_the_test_also_stops_the_search(tmp_path: Path, start: Start) -> None:
    node = ROOT / "tests" / "nodes" / "broadcast.py"
    wrapper = runnable(tmp_path / "node", f"#!/bin/sh\nexec {sys.executable} {node} {tmp_path}\n")
    process = start(wrapper, "-w broadcast --node-count 3 --time-limit 1000 --rate 10")
    read_until(process, "5 of 1000 s")
    assert live_processes(tmp_path)

    interrupt(process)
    assert process.returncode == 2
    find(saved_findings(tmp_path), "interrupted", by="SIGINT")
    assert not live_processes(tmp_path)
    assert subdirectories(tmp_path / "store" / "latest") == {"node-logs"}


def test_ctrl_c_after_the_test_stops_only_the_search(tmp_path: Path, start: Start) -> None:
    node = id_node(tmp_path)
    process = start(node, "-w unique-ids --node-count 1 --time-limit 3 --rate 20 --search 1000")
    read_until(process, SEARCHING)
    assert "Everything looks good!" in interrupt(process)
    assert process.returncode == 0
    assert not live_processes(node)


def test_a_crash_is_printed_before_the_search_continues(tmp_path: Path, start: Start) -> None:
    """The node crashes on its 300th request, which no short trial reaches."""
    node = id_node(tmp_path, before_reply="if len(requests) == 300: os._exit(3)")
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 500")
    assert "n0 exited" in read_until(process, SEARCHING)
    interrupt(process)
    assert process.returncode == 255


def test_an_explicit_search_runs_even_if_no_operation_succeeded(
    tmp_path: Path, start: Start
) -> None:
    node = id_node(tmp_path, before_reply="return")
    process = start(node, "-w unique-ids --simulate --time-limit 1 --search 0.1")
    assert SEARCHING in process.communicate()[0]


def test_the_search_stops_quietly_if_the_program_is_deleted(tmp_path: Path, start: Start) -> None:
    """This happens when the user rebuilds the program during a test."""
    node = id_node(tmp_path, at_startup="os.remove(__file__)")
    process = start(node, "-w unique-ids --node-count 1 --time-limit 0.1 --search 0.1")
    output = process.communicate()[0]
    assert SEARCHING in output and "Traceback" not in output


def test_there_is_no_search_without_operations(tmp_path: Path, start: Start) -> None:
    node = id_node(tmp_path, counter=DUPLICATING_COUNTER)
    process = start(node, "-w unique-ids --simulate --time-limit 1 --rate 0 --search 9")
    output = process.communicate()[0]
    assert "store/unique-ids" in output
    assert "counterexample" not in output


@pytest.mark.parametrize(("second", "has_shrunk"), [("add 7", False), ("add 0", True)])
def test_the_same_trace_is_not_printed_twice(second: str, has_shrunk: bool, tmp_path: Path) -> None:
    options, console = flags.parse(["--bin", str(ROOT / "raft.py")]), Console(is_quiet=True)
    search = Search(Record(options, tmp_path), console)
    for time, text in (10**9, "add 7"), (10**8, second):
        lines, folder = [Line(time, 0, ("c1", "n0"), text, 1)], tmp_path / str(time)
        failure = Failure("traceback")
        search._print(Counterexample(options, folder, failure, "", lines, [], [], options, False))
    output = console.log[-1]
    assert (second in output) == ("shrinks to" in output) == has_shrunk
    assert "--bin" in output


@needs_sandbox
def test_a_denial_stops_the_search_even_if_the_node_ignores_errors(
    tmp_path: Path, start: Start
) -> None:
    node = id_node(tmp_path, counter=DUPLICATING_COUNTER, at_startup=LOG_START)
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000")
    output = read_until(process, f"tried to write {tmp_path / 'starts'}") + interrupt(process)
    assert "counterexample" not in output
    assert not any("trial-" in path.read_text() for path in tmp_path.glob("starts"))


@needs_sandbox
def test_a_trial_has_its_own_temporary_directory(tmp_path: Path, start: Start) -> None:
    at_startup = "os.close(os.open(os.environ.get('TMPDIR', '/tmp'), os.O_TMPFILE | os.O_WRONLY))"
    node = id_node(tmp_path, counter=DUPLICATING_COUNTER, at_startup=at_startup)
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000")
    assert "Found a counterexample" in read_until(process, STILL_RUNNING)


def test_unconfined_trials_wait_for_the_end_of_the_test(tmp_path: Path, start: Start) -> None:
    (tmp_path / "unconfined").touch()
    node = id_node(tmp_path, at_startup=LOG_START, before_reply="os._exit(3)")
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000")
    process.communicate()
    assert "trial-" not in (tmp_path / "starts").read_text()


@pytest.mark.parametrize("at_startup", ["pass", LOG_START], ids=["confined", "unconfined"])
def test_an_explicit_search_keeps_the_verdict(
    at_startup: str, tmp_path: Path, start: Start
) -> None:
    """Only trials see duplicate ids, as if they shared a counter."""
    counter = "0 if 'trial-' in os.getcwd() else len(requests)"
    node = id_node(tmp_path, counter=counter, at_startup=at_startup)
    process = start(
        node, "-w unique-ids --node-count 1 --simulate --time-limit 2 --strict --search 99"
    )
    assert "Found a counterexample" in process.communicate()[0]
    assert process.returncode == 0

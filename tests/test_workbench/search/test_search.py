"""The search as a user sees it: these tests run `./maelstrom test` in a subprocess.

The seed fixes the original test, but not the search, whose trials finish in any order. So no test
may assert which counterexample it reaches.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from html import escape
from pathlib import Path

import pytest

from support import ROOT
from support.findings import find, saved_findings
from support.terminal import ENVIRONMENT, maelstrom, runnable
from workbench.report.html import page
from workbench.store.run_files import read_run, recorded_command

DEADLINE_SECONDS = 300
SEARCHING = "Searching for a"
STILL_RUNNING = "The test is still running."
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
# Appends its working directory to a fixed file.
LOG_START = 'print(os.getcwd(), file=open(os.path.dirname(__file__) + "/starts", "a"), flush=True)'
# Starts a child that holds a FIFO open until it is killed, if this node belongs to a trial.
HOLD_FIFO = """\
if "trial-" in os.getcwd():
    import subprocess
    fifo = open(os.path.dirname(__file__) + "/fifo", "w")
    subprocess.Popen(["sh", "-c", "pwd; exec sleep 1000"], stdout=fifo)
"""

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


def subdirectories(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if path.is_dir()}


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts `./maelstrom test` in a node's directory. Kills it at teardown, or at a deadline."""
    with contextlib.ExitStack() as cleanup:

        def start(node: Path, flags: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [
                    sys.executable,
                    "-u",
                    ROOT / "maelstrom",
                    "test",
                    "--seed=1",
                    *flags.split(),
                    "--bin",
                    str(node),
                ],
                cwd=node.parent,
                env={**ENVIRONMENT, "MAELSTROM_REPORT": "yes"},
                text=True,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                # The tests themselves may run under nohup.
                preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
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


def interrupt(process: subprocess.Popen[str], number: int = signal.SIGINT) -> str:
    """Sends a signal, waits for the process to exit, and returns its remaining output."""
    assert process.stdout
    process.send_signal(number)
    output: str = process.stdout.read()
    process.wait()
    return output


def test_a_failure_is_printed_and_then_shrunk_even_if_the_node_writes_a_fixed_file(
    tmp_path: Path, start: Start
) -> None:
    node = id_node(tmp_path, counter=DUPLICATING_COUNTER, at_startup=LOG_START)
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1 --simulate --search 200")
    failure, _, rest = process.communicate()[0].partition(SEARCHING)
    assert "generate_ok" in failure and process.returncode == 1
    assert "Found a counterexample" in rest and rest.count("generate_ok") == 2

    run = tmp_path / "store" / "latest"
    assert subdirectories(run) == {"node-logs", "counterexample"}
    assert (run / "counterexample" / "node-logs" / "n0.log").exists()
    assert escape(recorded_command(run / "counterexample")) in (run / "report.html").read_text()


@pytest.mark.parametrize("mode", ["", "--simulate"])
def test_a_passing_run_starts_no_trial(mode: str, tmp_path: Path, start: Start) -> None:
    node = id_node(tmp_path, at_startup=LOG_START)
    process = start(node, f"-w unique-ids --node-count 1 --time-limit 2 --rate 50 {mode}")
    assert SEARCHING not in process.communicate()[0] and process.returncode == 0
    assert len((tmp_path / "starts").read_text().splitlines()) == 1


def test_warnings_and_lack_of_progress_are_printed_while_the_test_runs(
    tmp_path: Path, start: Start
) -> None:
    node = id_node(tmp_path, reply_type="generated")
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 50")
    assert '"generated"' in read_until(process, STILL_RUNNING)
    assert '"generate_ok"' in read_until(process, STILL_RUNNING)
    interrupt(process)
    assert process.returncode != 0


@pytest.mark.parametrize(
    ("counter", "number", "status", "does_search"),
    [
        (DUPLICATING_COUNTER, signal.SIGINT, 1, True),
        (DUPLICATING_COUNTER, signal.SIGTERM, 1, False),
        ("len(requests)", signal.SIGINT, 2, False),
    ],
)
def test_an_interrupted_test_is_followed_by_a_search_only_after_ctrl_c_and_an_anomaly(
    counter: str, number: int, status: int, does_search: bool, tmp_path: Path, start: Start
) -> None:
    node = id_node(tmp_path, counter=counter)
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 50 --search 99 -v")
    for _ in range(3):
        read_until(process, "\t:ok\t")
    output = interrupt(process, number)
    assert ("Found a counterexample" in output) == (SEARCHING in output) == does_search
    assert process.returncode == status
    find(saved_findings(tmp_path), "interrupted")


def test_ctrl_c_skips_the_search_and_keeps_the_results(tmp_path: Path, start: Start) -> None:
    process = start(id_node(tmp_path), "-w unique-ids --simulate --time-limit 3 --search 1000")
    read_until(process, SEARCHING)
    assert "Everything looks good!" in interrupt(process)
    run = tmp_path / "store" / "latest"
    assert process.returncode == 0 and read_run(run).valid and (run / "report.html").exists()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_terminated_search_makes_the_verdict_unknown(
    number: signal.Signals, tmp_path: Path, start: Start
) -> None:
    process = start(id_node(tmp_path), "-w unique-ids --simulate --time-limit 3 --search 1000")
    read_until(process, SEARCHING)
    assert "Everything looks good!" not in interrupt(process, number) and process.returncode == 2
    find(saved_findings(tmp_path), "interrupted", case="search", by=number.name)
    run = tmp_path / "store" / "latest"
    assert read_run(run).valid is None and ">unknown</b>" in page.write(run).read_text()


def test_a_terminated_search_leaves_an_invalid_run_invalid(tmp_path: Path, start: Start) -> None:
    """Only the original test fails, so the search goes on until the signal."""
    node = id_node(tmp_path, "len(requests) if 'trial-' in os.getcwd() else 0")
    process = start(node, "-w unique-ids --simulate --time-limit 3 --search 1000")
    read_until(process, SEARCHING)
    interrupt(process, signal.SIGTERM)
    assert process.returncode == 1


@pytest.mark.parametrize("report", ["yes", "no"])
def test_a_search_that_tried_nothing_says_so(report: str, tmp_path: Path) -> None:
    """The first search has no time for a trial, and MAELSTROM_REPORT=no skips the second."""
    args = f"test -w unique-ids --bin {id_node(tmp_path)} --simulate --seed 1 --search 1e-9 -q"
    status, out, _ = maelstrom(tmp_path, *args.split(), MAELSTROM_REPORT=report)
    assert (status, out) == (0, "valid, with 1 search that tried nothing\n")


def test_ctrl_c_during_a_search_cancels_the_remaining_tests(tmp_path: Path, start: Start) -> None:
    process = start(id_node(tmp_path), "-w unique-ids --simulate --search 1000 --test-count 2")
    read_until(process, SEARCHING)
    assert interrupt(process).count("Everything looks good!") == 1 and process.returncode == 130


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_no_trial_outlives_the_search(number: int, tmp_path: Path, start: Start) -> None:
    os.mkfifo(tmp_path / "fifo")
    reader = os.open(tmp_path / "fifo", os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open(tmp_path / "fifo", os.O_WRONLY)  # there is no EOF between two trials
    node = id_node(tmp_path, at_startup=HOLD_FIFO)
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1 --search 1000")
    assert select.select([reader], [], [], DEADLINE_SECONDS)[0]
    trial = Path(os.read(reader, 4096).decode().splitlines()[0])
    os.close(writer)
    interrupt(process, number)  # the guards hold stdout open until they have cleaned up
    while select.select([reader], [], [], DEADLINE_SECONDS)[0] and os.read(reader, 4096):
        pass
    assert os.read(reader, 1) == b"" and not trial.parent.exists()
    os.close(reader)


def test_a_crash_is_printed_before_the_search(tmp_path: Path, start: Start) -> None:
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
    process = start(node, "-w unique-ids --node-count 1 --time-limit 1 --rate 100 --search 0.1")
    output = process.communicate()[0]
    assert SEARCHING in output and "Traceback" not in output


def test_there_is_no_search_without_operations(tmp_path: Path, start: Start) -> None:
    node = id_node(tmp_path, counter=DUPLICATING_COUNTER)
    process = start(node, "-w unique-ids --simulate --time-limit 1 --rate 0 --search 9")
    output = process.communicate()[0]
    assert "store/unique-ids" in output
    assert SEARCHING not in output


ONLY_TRIALS_FAIL = "0 if 'trial-' in os.getcwd() else len(requests)"
SEARCH = "-w unique-ids --simulate --time-limit 2 --search 200"


def test_a_counterexample_fails_a_run_whose_test_has_passed(tmp_path: Path, start: Start) -> None:
    process = start(id_node(tmp_path, ONLY_TRIALS_FAIL), f"{SEARCH} --node-count 3 --test-count 2")
    output = process.communicate()[0]
    assert process.returncode == 1 and output.splitlines()[-1].startswith("Analysis invalid!")
    assert output.count(SEARCHING) == 1 and "The test itself passed" in output

    run = tmp_path / "store" / "latest"
    count = read_run(run / "counterexample").options.node_count
    find(saved_findings(tmp_path), "counterexample", node_count=[count, 3] if count < 3 else None)
    record = read_run(run)
    assert (record.valid, record.validity("workload")) == (False, True)
    for report in (run / "report.html").read_text(), page.write(run).read_text():
        assert ">invalid</b>" in report and "The test itself passed" in report


@pytest.mark.parametrize(("flags", "pid"), [("--simulate", "os.getpid()"), ("", "os.getppid()")])
def test_an_ignored_sighup_stops_neither_the_test_nor_the_workers(
    flags: str, pid: str, tmp_path: Path
) -> None:
    """Each node sends SIGHUP to the process that runs it, which in a trial is a worker."""
    node = id_node(tmp_path, ONLY_TRIALS_FAIL, at_startup=f"os.kill({pid}, {signal.SIGHUP:d})")
    args = f"test -w unique-ids --node-count 1 --time-limit 1 --seed 1 --search 200 {flags}"
    nohup = partial(signal.signal, signal.SIGHUP, signal.SIG_IGN)
    maelstrom(tmp_path, *args.split(), "--bin", str(node), prepare=nohup, MAELSTROM_REPORT="yes")
    find(saved_findings(tmp_path), "counterexample", case=None)


def test_quiet_gives_the_counterexample_as_the_reason(tmp_path: Path, start: Start) -> None:
    process = start(id_node(tmp_path, ONLY_TRIALS_FAIL), f"{SEARCH} --node-count 1 --quiet")
    _note, line = process.communicate()[0].splitlines()  # the launcher's note is on stderr
    assert line.startswith("invalid: The test itself passed") and "Duplicate" in line


def test_a_counterexample_that_does_not_fail_alone_leaves_the_verdict(
    tmp_path: Path, start: Start
) -> None:
    """Only the trials in the search's own folder fail, as if they disturbed each other."""
    at_startup = """
first, here = os.path.dirname(__file__) + "/first", os.path.dirname(os.getcwd())
if "trial-" in here and not os.path.islink(first):
    os.symlink(here, first)
is_disturbed = "trial-" in here and os.readlink(first) == here
"""
    node = id_node(tmp_path, "0 if is_disturbed else len(requests)", at_startup=at_startup)
    process = start(node, f"{SEARCH} --node-count 1")
    assert "Valid, but with 1 unconfirmed counterexample" in process.communicate()[0]
    assert process.returncode == 0 and read_run(tmp_path / "store" / "latest").valid

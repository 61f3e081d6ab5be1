"""While a test runs, or after it, a small run that fails is found."""

from __future__ import annotations

import contextlib
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from test_workbench.support.findings import find, saved_findings
from test_workbench.support.simulated import simulate
from test_workbench.support.terminal import ENVIRONMENT, ROOT, runnable
from workbench.cli import command_line
from workbench.model.options import Options, to_argv
from workbench.model.schedule import ScheduledOp, steps
from workbench.report.trace import Line
from workbench.search import report, shared, workers
from workbench.search.attempt import SmallRun, attempt
from workbench.search.explorer import Explorer
from workbench.search.failure import INVALID, Failure, failure_of
from workbench.search.finder import Finder
from workbench.search.goal import Goal, SearchRequest
from workbench.search.shared import Usage, in_arguments
from workbench.search.trials import draw, shrink

RIGHT = {  # arguments of right nodes
    "broadcast": "-w broadcast --nemesis partition",
    "counter": "-w g-counter --nemesis partition",
    "echo": "-w echo",
    "g_set": "-w g-set --nemesis partition",
    "kafka": "-w kafka",
    "lin_kv_proxy": "-w lin-kv",
    "pn_counter": "-w pn-counter --nemesis partition",
    "txn": "-w txn-rw-register --consistency-models read-committed",
    "unique_ids": "-w unique-ids --nemesis partition",
}
DEADLINE_SECONDS = 120
# ./maelstrom, as on a system without idle priority: else the other tests could starve its search.
WITH_EQUAL_PRIORITY = f"""
import os, runpy, sys
vars(os).pop("SCHED_IDLE", None)
sys.path[0] = {str(ROOT)!r}
runpy.run_path({str(ROOT / "maelstrom")!r}, run_name="__main__")
"""
SIGKILL_BIT = 1 << (signal.SIGKILL - 1)  # in a mask of signals
Start = Callable[[Path, str], subprocess.Popen[str]]


class AtOnce(Executor):
    """Does the work in this process, so that a search can be repeated."""

    def submit(self, call: Callable[..., Any], /, *args: Any, **named: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(call(*args, **named))
        return future


def parsed(name: str, words: str, *args: str) -> Options:
    command = f"{words} --bin {ROOT}/tests/nodes/{name}.py --node-count 5 --simulate --seed 1"
    return command_line.parse([*shlex.split(command), "--", *args])


@pytest.mark.parametrize("anomaly", ["lost", "unheard of"])
def test_a_lost_message_is_told_in_a_few_lines(
    anomaly: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run that fails in another way than is wanted is better than none."""
    ticks = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(ticks) / 100)  # counts steps, not time
    monkeypatch.setattr(workers, "start", lambda _: AtOnce())
    opts = parsed("broadcast", RIGHT["broadcast"], "no-retry")
    search = Finder(tmp_path, SearchRequest(opts, 0, 10, Failure(INVALID, [anomaly])))
    search.find()
    assert search.best
    if anomaly == "lost":
        texts = [line.text for line in search.best.lines]
        assert len(texts) <= 10
        assert any("gossip" in text and "partition" in text for text in texts)
    again = command_line.parse(to_argv(search.best.options))
    run = attempt(again, tmp_path / "again")
    assert run and run.lines == search.best.lines


@pytest.mark.parametrize(("name", "fault"), [("broadcast", "no-gossip"), ("kafka", "skip")])
def test_more_time_to_recover_may_change_what_the_last_reads_show(
    name: str, fault: str, tmp_path: Path
) -> None:
    opts = replace(parsed(name, f"-w {name} --time-limit 5 --rate 100", fault), recovery=1.0)
    run = attempt(opts, tmp_path / "run")
    assert run and run.is_sure == (name == "kafka")


@pytest.mark.parametrize(
    ("times", "advice"),
    [
        (3, "This repeats it:\n"),
        (1, "This repeated it in 1 of 3 runs:\n"),
        (0, "This is rare: the same test then passed 3 times.\n"),
        (None, "To try it again:\n"),
    ],
)
def test_a_command_is_shown_with_how_often_it_repeats_the_failure(
    times: int | None, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    opts = parsed("unique_ids", "-w unique-ids --rate 50 --time-limit 1", "duplicate")
    run = attempt(opts, tmp_path / "run")
    assert run
    text = report.of_small_run(run._replace(repeated=times), tmp_path / "run")
    assert advice in text and ("test -w unique-ids" in text) == (times != 0)


@pytest.mark.parametrize("name", RIGHT)
def test_a_right_node_fails_in_no_small_run(name: str, tmp_path: Path) -> None:
    opts, rng = parsed(name, RIGHT[name]), Random(name)
    for number in range(20):
        tiny = draw(opts, rng)
        assert not attempt(tiny, tmp_path / str(number)), to_argv(tiny)


@pytest.mark.parametrize("nodes", [1, 2, 5])
def test_a_small_test_has_no_more_nodes_than_the_given_one(nodes: int) -> None:
    given, rng = replace(parsed("echo", RIGHT["echo"]), node_count=nodes), Random(1)
    assert max(draw(given, rng).node_count for _ in range(200)) == nodes


def test_a_small_test_has_the_faults_of_the_given_one_or_none() -> None:
    given, rng = parsed("broadcast", RIGHT["broadcast"]), Random(1)
    assert {draw(given, rng).nemesis for _ in range(200)} == {given.nemesis, ()}


def test_a_trial_without_kills_still_has_data_dirs() -> None:
    original = Goal(SearchRequest(parsed("broadcast", "-w broadcast --nemesis kill"))).given
    trials = [draw(original, Random(seed)) for seed in range(50)]
    assert all(trial.has_data_dirs for trial in trials)
    assert any(not trial.nemesis for trial in trials)


GIVEN = parsed("broadcast", RIGHT["broadcast"])
LOST, STALE = Failure(INVALID, ["lost"]), Failure(INVALID, ["stale"])


def small_run(lines: int, failure: Failure = LOST, test: Options = GIVEN) -> SmallRun:
    """A run that has failed, with a listing of so many lines."""
    listing = [Line(0, 0, ("n0",), "gossip", 1)] * lines
    return SmallRun(test, Path(), failure, listing, "", test, [], [], is_sure=False)


def test_the_search_goes_on_with_the_smallest_run_that_fails_as_is_wanted() -> None:
    explorer = Explorer(Goal(SearchRequest(GIVEN, wanted=LOST)), seed=1)
    runs = [small_run(20), small_run(9), small_run(15), small_run(3, STALE)]
    for run in runs:
        explorer.offer(run)
    assert explorer.smallest is runs[1]


def test_the_longer_a_search_takes_the_longer_a_run_may_be(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 0)
    goal = Goal(SearchRequest(GIVEN))
    goal.note(small_run(50))
    assert goal.is_met_by(small_run(4)) and not goal.is_met_by(small_run(50))
    monkeypatch.setattr(time, "monotonic", lambda: 10)
    assert goal.is_met_by(small_run(50))


def test_a_run_with_less_time_to_recover_is_a_guess_unless_more_time_would_not_help() -> None:
    goal, hasty = Goal(SearchRequest(GIVEN)), small_run(4, test=replace(GIVEN, recovery=1.0))
    assert goal.is_guess(hasty) and not goal.is_guess(hasty._replace(is_sure=True))


def test_a_test_is_tried_without_each_of_its_operations() -> None:
    all_steps = [ScheduledOp(0.0, 0, "broadcast", value) for value in (1, 2, 3)]
    parts = shrink(GIVEN, all_steps, [], Random(1))
    tried = {tuple(step.value for step in steps(part.operations)) for part in parts}
    assert tried == {(), (1, 2), (1, 3), (2, 3), (1, 2, 3)}


def wrong(folder: Path) -> Path:
    """Writes a node that gives each id twice."""
    return runnable(
        folder / "twice",
        f"""#!{sys.executable}
import sys
sys.path.append({str(ROOT)!r})
from node import Node
node, given = Node(), []

@node.on("generate")
def generate(msg):
    given.append(msg)
    node.reply(msg, {{"type": "generate_ok", "id": [node.node_id, (len(given) + 1) // 2]}})

node.main()
""",
    )


def processes(program: Path) -> list[str]:
    """Returns the command lines that run a program, unless they have been killed.

    On busy cores a killed node of a small test ends late, because it has the lowest priority.
    """
    lines = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # it has ended meanwhile
            pending = (path.parent / "status").read_bytes().partition(b"ShdPnd:")[2].split()[0]
            if not int(pending, 16) & SIGKILL_BIT:
                lines.append(path.read_text(errors="replace"))
    return [line for line in lines if str(program) in line]


@pytest.fixture
def started() -> Iterator[Start]:
    """Starts a test of a node in the node's folder, with its output in a pipe.

    The command is killed at the end, or when it has not printed in time what a test waits for.
    """
    with contextlib.ExitStack() as cleanup:

        def start(node: Path, words: str) -> subprocess.Popen[str]:
            launcher = [sys.executable, "-c", WITH_EQUAL_PRIORITY]
            argv = [*launcher, "test", *words.split(), "--bin", node]
            command = cleanup.enter_context(
                subprocess.Popen(
                    [*map(str, argv)],
                    cwd=node.parent,
                    env={**ENVIRONMENT, "MAELSTROM_REPORT": "yes"},
                    text=True,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                )
            )
            deadline = threading.Timer(DEADLINE_SECONDS, command.kill)
            deadline.start()
            cleanup.callback(deadline.cancel)
            cleanup.callback(command.kill)
            return command

        yield start


def until(begun: subprocess.Popen[str], text: str) -> str:
    """Returns what a command prints until a line has this text."""
    assert begun.stdout
    lines = list[str]()
    for line in begun.stdout:
        lines.append(line)
        if text in line:
            break
    return "".join(lines)


def test_the_fault_of_real_nodes_is_seen_while_the_test_runs(
    tmp_path: Path, started: Start
) -> None:
    node = wrong(tmp_path)
    begun = started(node, "-w unique-ids --node-count 3 --time-limit 1000 --rate 50")
    out = until(begun, "The test goes on.")
    assert "generate_ok" in out and "A small test fails" in out, out
    until(begun, "of 1000 s")
    begun.send_signal(signal.SIGINT)
    rest = until(begun, "no line has this")
    assert begun.wait() and "A small test failed, as shown above." in rest
    assert "generate_ok" not in rest
    folder = tmp_path / "store" / "latest"
    assert (folder / "counterexample" / "node-logs" / "n0.log").exists()
    assert "A small run that also fails" in (folder / "report.html").read_text()
    assert not processes(node)
    assert {path.name for path in folder.iterdir() if path.is_dir()} == {
        "node-logs",
        "counterexample",
    }


def test_ctrl_c_ends_the_search_beside_a_test(tmp_path: Path, started: Start) -> None:
    node = ROOT / "tests" / "nodes" / "broadcast.py"
    link = runnable(tmp_path / "node", f"#!/bin/sh\nexec {sys.executable} {node} {tmp_path}\n")
    begun = started(link, "-w broadcast --node-count 3 --time-limit 1000 --rate 10")
    until(begun, "5 of 1000 s")
    assert processes(tmp_path)
    begun.send_signal(signal.SIGINT)
    assert begun.communicate() and begun.returncode == 2
    find(saved_findings(tmp_path), "interrupted", by="SIGINT")
    assert not processes(tmp_path)
    assert {path.name for path in (tmp_path / "store/latest/").iterdir() if path.is_dir()} == {
        "node-logs"
    }


def test_there_are_no_small_tests_if_their_nodes_would_share_a_file(tmp_path: Path) -> None:
    data = tmp_path / "data"
    program = f"file = open({str(data)!r}, 'w'); print(flush=True); input()"
    nodes = list[subprocess.Popen[bytes]]()
    for name in ("1", "2"):
        (tmp_path / "tests" / name).mkdir(parents=True)
        nodes.append(
            subprocess.Popen(
                [sys.executable, "-c", program],
                cwd=tmp_path / "tests" / name,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
        )
        assert nodes[-1].stdout and nodes[-1].stdout.readline()
        assert Usage(tmp_path / "tests").shared() == (str(data) if name == "2" else "")
    for node in nodes:
        node.communicate(b"\n")
    opts = parsed("broadcast", "-w broadcast", "--log", "/var/log/node")
    assert in_arguments(opts) == "/var/log/node"
    assert not in_arguments(parsed("broadcast", "-w broadcast", "--log", "{run}/node"))


def test_small_tests_run_where_the_system_does_not_tell_what_they_share(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared, "PROC", str(tmp_path / "no proc"))  # as on macOS
    assert Usage(tmp_path).shared() == ""


def test_a_node_that_a_small_test_lacks_is_no_fault(tmp_path: Path) -> None:
    """A program may have a topology of its own, for the nodes of the given test."""
    program = "node.on_init(lambda: node.send('n3', {'type': 'hello'}))"
    for word, is_fault in ("", True), ("--trial", False):
        run = simulate(tmp_path, program, f"-w echo --time-limit 1 {word}")
        assert run.metadata.violation and bool(failure_of(run)) == is_fault


def test_failures_are_compared_by_code_and_by_the_nodes_error(tmp_path: Path) -> None:
    def failure(program: str) -> Failure:
        found = failure_of(simulate(tmp_path, program, "-w echo --time-limit 1"))
        assert found
        return found

    assert failure("print('one')").is_like(failure("print('two')"))
    assert not failure("print('one')").is_like(failure("print('{}')"))
    assert failure("{}[1]").is_like(failure("{}['x']"))
    assert not failure("{}[1]").is_like(failure("1 / 0"))


def test_warning_and_never_ok_are_printed_while_the_test_runs(
    tmp_path: Path, started: Start
) -> None:
    node = wrong(tmp_path)
    node.write_text(node.read_text().replace("generate_ok", "generated"))
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 50")
    assert '"generated"' in until(begun, "The test goes on.")
    assert '"generate_ok"' in until(begun, "The test goes on.")
    begun.send_signal(signal.SIGINT)
    assert begun.communicate() and begun.returncode


def test_crash_is_printed_before_the_search(tmp_path: Path, started: Start) -> None:
    """The node ends with a request that no small test has."""
    node = wrong(tmp_path)
    end = "given.append(msg)\n    if len(given) == 300:\n        import os; os._exit(3)"
    node.write_text(node.read_text().replace("given.append(msg)", end))
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 1000 --rate 500")
    assert "n0 exited" in until(begun, "Looking for a small test")
    begun.send_signal(signal.SIGINT)
    assert begun.communicate() and begun.returncode == 255


def test_ctrl_c_ends_only_the_search(tmp_path: Path, started: Start) -> None:
    node = wrong(tmp_path)
    node.write_text(node.read_text().replace("(len(given) + 1) // 2", "len(given)"))
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 3 --rate 20 --search 1000")
    until(begun, "Looking for a small test")
    begun.send_signal(signal.SIGINT)
    assert "Everything looks good!" in until(begun, "no line has this")
    assert begun.wait() == 0 and not processes(node)


def test_a_search_that_is_asked_for_also_follows_a_test_without_an_ok_operation(
    tmp_path: Path, started: Start
) -> None:
    node = wrong(tmp_path)
    node.write_text(node.read_text().replace('@node.on("generate")', ""))
    begun = started(node, "-w unique-ids --simulate --time-limit 1 --search 0.1")
    assert "Looking for a small test" in begun.communicate()[0]


def test_the_search_ends_quietly_if_the_program_is_gone(tmp_path: Path, started: Start) -> None:
    """A user may build it anew meanwhile."""
    node = runnable(
        tmp_path / "gone.py",
        f"""#!{sys.executable}
import os, sys
sys.path.append({str(ROOT)!r})
from node import Node
os.remove(__file__)
Node().main()
""",
    )
    begun = started(node, "-w unique-ids --node-count 1 --time-limit 0.1 --search 0.1")
    out = begun.communicate()[0]
    assert "Looking for a small test" in out and "Traceback" not in out


def test_a_test_without_operations_has_no_small_ones(tmp_path: Path, started: Start) -> None:
    begun = started(wrong(tmp_path), "-w unique-ids --simulate --time-limit 1 --rate 0 --search 9")
    out = begun.communicate()[0]
    assert "The results are in" in out and "small test" not in out


def test_a_command_means_its_options() -> None:
    opts, rng = parsed("broadcast", RIGHT["broadcast"]), Random(1)
    for _ in range(50):
        tiny = draw(opts, rng)
        again = command_line.parse(to_argv(tiny))
        assert replace(again, command=(), notes=()) == replace(tiny, command=())

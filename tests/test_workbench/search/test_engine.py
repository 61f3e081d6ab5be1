"""Generating, running, classifying and shrinking trials, all in this process."""

from __future__ import annotations

import os
import shlex
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import chain, count, repeat
from pathlib import Path
from random import Random
from typing import Any

import pytest

from support import ROOT
from support.simulated import ECHO, simulate
from support.terminal import runnable
from workbench.cli import flags
from workbench.model import schedule
from workbench.model.options import Options, to_argv
from workbench.model.record import Record
from workbench.model.schedule import ScheduledOp
from workbench.report.console import Console
from workbench.report.trace import Line
from workbench.run.runner import check_run, run_test
from workbench.search import driver, shrink, workers
from workbench.search import trial as trial_module
from workbench.search.driver import format_counterexample
from workbench.search.engine import RERUNS, Engine
from workbench.search.generate import as_trial, generate
from workbench.search.trial import (
    INVALID,
    Counterexample,
    Failure,
    Outcome,
    failure_of,
    run_trial,
    strict_failure_of,
)

CORRECT_NODES = {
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
NODE_NAMES = {
    "": ["n1", "n2", "n3", "n4", "n5"],
    "--nodes west,east,north": ["west", "east", "north"],
    "--node-count 3": ["n0", "n1", "n2"],
}


def options_for(node: str, args: str, *node_args: str) -> Options:
    """Returns a simulated five-node test of an example node."""
    command = f"{args} --bin {ROOT}/tests/nodes/{node}.py --node-count 5 --simulate --seed 1"
    return flags.parse([*shlex.split(command), "--", *node_args])


BROADCAST = options_for("broadcast", CORRECT_NODES["broadcast"])
LOST, STALE = Failure(INVALID, ["lost"]), Failure(INVALID, ["stale"])


def fake_counterexample(lines: int, failure: Failure = LOST) -> Counterexample:
    return Counterexample(
        options=BROADCAST,
        folder=Path(),
        failure=failure,
        description="",
        trace=[Line(0, 0, ("n0",), "gossip", 1)] * lines,
        ops=[],
        witness=[],
        replay=BROADCAST,
        depends_on_recovery=True,
    )


# Generating trials


@pytest.mark.parametrize("node", CORRECT_NODES)
def test_correct_nodes_pass_all_trials(node: str, tmp_path: Path) -> None:
    original, rng = options_for(node, CORRECT_NODES[node]), Random(node)
    for number in range(20):
        trial = generate(original, rng)
        assert run_trial(trial, tmp_path / str(number)) == "passed", to_argv(trial)


@pytest.mark.parametrize("nodes", [1, 2, 5])
def test_a_trial_has_no_more_nodes_than_the_original(nodes: int) -> None:
    original, rng = replace(BROADCAST, node_count=nodes), Random(1)
    assert max(generate(original, rng).node_count for _ in range(200)) == nodes


@pytest.mark.parametrize("args", NODE_NAMES)
def test_a_trial_and_its_command_keep_the_first_node_names(args: str) -> None:
    original, rng = flags.parse(["--bin", str(BROADCAST.bin), *args.split()]), Random(1)
    trials = [generate(original, rng) for _ in range(20)]
    assert {trial.node_count for trial in trials} >= {1, 2, 3}
    for trial in trials:
        names = NODE_NAMES[args][: trial.node_count]
        assert trial.node_ids == flags.parse(to_argv(trial)).node_ids == names


def test_a_trial_has_the_original_faults_or_none() -> None:
    rng = Random(1)
    assert {generate(BROADCAST, rng).nemesis for _ in range(200)} == {BROADCAST.nemesis, ()}


def test_a_trial_without_kills_still_has_data_dirs() -> None:
    original = as_trial(options_for("broadcast", "-w broadcast --nemesis kill"))
    trials = [generate(original, Random(seed)) for seed in range(50)]
    assert all(trial.has_data_dirs for trial in trials)
    assert any(not trial.nemesis for trial in trials)


def test_trials_round_trip_through_the_command_line() -> None:
    rng = Random(1)
    for _ in range(50):
        trial = generate(BROADCAST, rng)
        parsed = flags.parse(to_argv(trial))
        assert replace(parsed, command=(), notes=()) == replace(trial, command=())


# Classifying failures


def test_failures_are_compared_by_code_and_error_name(tmp_path: Path) -> None:
    def failure(program: str) -> Failure:
        found = failure_of(simulate(tmp_path, program, "-w echo --time-limit 1"))
        assert found
        return found

    assert failure("print('one')").matches(failure("print('two')"))
    assert not failure("print('one')").matches(failure("print('{}')"))
    assert failure("{}[1]").matches(failure("{}['x']"))
    assert not failure("{}[1]").matches(failure("1 / 0"))


@pytest.mark.parametrize(("flag", "is_failure"), [("", True), ("--trial", False)])
def test_an_unknown_destination_is_excused_in_a_trial(
    flag: str, is_failure: bool, tmp_path: Path
) -> None:
    """A program may hard-code a topology for the cluster size of the original test."""
    program = "node.on_init(lambda: node.send('n3', {'type': 'hello'}))"
    run = simulate(tmp_path, program, f"-w echo --time-limit 1 {flag}")
    assert run.metadata.violation
    assert bool(failure_of(run)) == is_failure


@pytest.mark.parametrize(
    ("code", "expected"), [("", None), ("node.after(0.5, lambda: 1 / 0)", Failure("traceback"))]
)
def test_a_logged_traceback_is_only_a_strict_failure(
    code: str, expected: Failure | None, tmp_path: Path
) -> None:
    run = simulate(tmp_path, ECHO + code, "-w echo --time-limit 1")
    check_run(run)
    assert failure_of(run) is None
    assert strict_failure_of(run) == expected


def test_too_few_transactions_are_not_a_strict_failure(tmp_path: Path) -> None:
    args = "-w txn-list-append --time-limit 1 --operations '[0 0 :txn [[:append 1 1]]]'"
    run = simulate(tmp_path, ROOT / "tests/nodes/txn.py", args)
    check_run(run)
    assert run.valid is None and strict_failure_of(run) is None


@pytest.mark.parametrize(
    ("node", "bug", "expected"), [("broadcast", "no-gossip", True), ("kafka", "skip", False)]
)
def test_only_anomalies_in_final_reads_depend_on_recovery(
    node: str, bug: str, expected: bool, tmp_path: Path
) -> None:
    trial = replace(options_for(node, f"-w {node} --time-limit 5 --rate 100", bug), recovery=1.0)
    example = run_trial(trial, tmp_path / "trial")
    assert isinstance(example, Counterexample) and example.depends_on_recovery == expected


@pytest.mark.parametrize(
    ("node", "args", "wait", "is_kept"),
    [
        ("lin_kv_proxy", "-w lin-kv -- seq-kv", 9, True),
        ("echo", "-w echo -- late", 9, True),
        ("broadcast", "-w broadcast -- no-gossip", 9, False),
        ("broadcast", "-w broadcast -- no-gossip", 1, True),  # the nodes have 10 s to recover
    ],
)
def test_a_starved_trial_is_kept_only_if_no_timing_can_explain_its_failure(
    node: str, args: str, wait: int, is_kept: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_in_virtual_time(record: Record) -> None:
        record.known_options = replace(record.options, simulate=True)
        run_test(record)

    monkeypatch.setattr(trial_module, "run_test", run_in_virtual_time)
    monkeypatch.setattr(trial_module, "cpu_wait", count(0, wait).__next__)
    command = f"--bin {ROOT}/tests/nodes/{node}.py --seed 1 --time-limit 10 --rate 20 {args}"
    outcome = run_trial(flags.parse(shlex.split(command)), tmp_path / "trial")
    assert isinstance(outcome, Counterexample) if is_kept else outcome == "discarded"


def test_a_trial_whose_nodes_do_not_start_is_discarded(tmp_path: Path) -> None:
    node = runnable(tmp_path / "node", "#!/bin/sh\nexit 1\n")
    assert (
        run_trial(flags.parse(["--bin", str(node), "--seed=1"]), tmp_path / "trial") == "discarded"
    )


def test_workers_survive_the_death_of_an_idle_worker(tmp_path: Path) -> None:
    with closing(workers.Workers[str, int](tmp_path, lambda job, path: os.getpid())) as pool:

        def run() -> int | None:
            pool.submit("job", "tag")
            ((result, _),) = pool.finished(timeout=None)
            return result

        pid = run()
        assert pid
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        assert run() is None and run()


# Shrinking


def values_of(trials: Iterable[Options]) -> list[list[Any]]:
    return [[op.value for op in schedule.parse(trial.schedule)] for trial in trials]


def test_operations_are_removed_in_chunks_and_then_one_by_one() -> None:
    ops = [ScheduledOp(0.0, 0, "broadcast", value) for value in (1, 2, 3, 4)]
    trials = shrink.remove_operations(fake_counterexample(1)._replace(ops=ops))
    assert values_of(trials) == [[3, 4], [1, 2], [2, 3, 4], [1, 3, 4], [1, 2, 4], [1, 2, 3]]


def test_micro_operations_are_removed_but_transactions_never_become_empty() -> None:
    ops = [ScheduledOp(0.0, 0, "txn", [1, 2]), ScheduledOp(0.0, 0, "txn", [3])]
    trials = shrink.remove_micro_operations(fake_counterexample(1)._replace(ops=ops))
    assert values_of(trials) == [[[2], [3]], [[1], [3]]]


@pytest.mark.parametrize("args", NODE_NAMES)
def test_removing_a_node_keeps_the_names_of_the_others(args: str) -> None:
    original = flags.parse(["--bin", str(BROADCAST.bin), *args.split()])
    (trial,) = shrink.remove_one_node(fake_counterexample(1)._replace(replay=original))
    assert trial.node_ids == flags.parse(to_argv(trial)).node_ids == NODE_NAMES[args][:-1]


def test_the_shrinker_postpones_trials_and_then_retries_all_with_new_seeds() -> None:
    def trials(postpone: int) -> list[Options]:
        shrinker = shrink.Shrinker(fake_counterexample(1), Random(1), postpone)
        return list(iter(shrinker.next_trial, None))

    in_order = trials(postpone=0)
    first_round, second_round = in_order[: len(in_order) // 2], in_order[len(in_order) // 2 :]
    assert [replace(trial, seed=BROADCAST.seed) for trial in second_round] == first_round
    assert all(trial.seed != BROADCAST.seed for trial in second_round)
    assert trials(postpone=1) == [*first_round[1:], first_round[0], *second_round]


# The engine


class InlineWorkers(workers.Workers[Options, Outcome]):
    """Runs each trial in this process, which makes the search deterministic."""

    def __init__(self, folder: Path, run: Callable[[Options, Path], Outcome]) -> None:
        self._folder, self._run, self._numbers = folder, run, count()
        self.running = {}

    def submit(self, trial: Options, tag: object) -> None:
        self._outcome = self._run(trial, self._folder / str(next(self._numbers)))
        self.running[0] = tag

    def finished(self, timeout: float | None) -> Iterator[tuple[Outcome, object]]:
        yield self._outcome, self.running.pop(0)


Search = Callable[..., Counterexample | None]


@pytest.fixture
def search(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Search:
    """Runs an engine in this process, on a clock that advances 10 ms whenever it is read."""
    ticks = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(ticks) / 100)
    return lambda engine, seconds, run=run_trial: engine.run(
        InlineWorkers(tmp_path, run), seconds, is_skipped=lambda: False
    )


def scripted(*outcomes: Outcome) -> Callable[..., Outcome]:
    """Returns a fake `run_trial` that has these outcomes, and then always passes."""
    remaining: Iterator[Outcome] = chain(outcomes, repeat("passed"))
    return lambda *_: next(remaining)


def test_a_lost_message_shrinks_to_a_few_lines(search: Search, tmp_path: Path) -> None:
    original = options_for("broadcast", CORRECT_NODES["broadcast"], "no-retry")
    example = search(Engine(original, 0, LOST), 10)
    assert example and len(example.trace) <= 10
    assert any("gossip" in line.text and "partition" in line.text for line in example.trace)

    rerun = run_trial(flags.parse(to_argv(example.options)), tmp_path / "rerun")
    assert isinstance(rerun, Counterexample) and rerun.trace == example.trace


def test_shrinking_continues_until_no_operation_can_be_removed(search: Search) -> None:
    args = f"-w lin-kv --bin {ROOT}/raft.py --node-count 2 --simulate --seed 3 --latency 20"
    original = flags.parse([*shlex.split(args), "--data-dirs", "--", "--unreplicated"])
    engine = Engine(original, 0, None)
    example = search(engine, 60)
    assert example and engine.is_minimal() and len(example.ops) == 2

    argv = to_argv(example.options)
    assert argv[:2] == ["-w", "lin-kv"]
    assert not {"--trial", "--latency", "--data-dirs", "--rate"} & {*argv}


def test_the_smallest_counterexample_for_the_target_wins(search: Search) -> None:
    run = scripted(*map(fake_counterexample, [20, 9, 15]), fake_counterexample(3, STALE))
    example = search(Engine(BROADCAST, 0, LOST), 10, run)
    assert example and len(example.trace) == 9


def test_a_larger_failure_does_not_restart_the_search_while_a_smaller_is_rerun() -> None:
    engine, small = Engine(BROADCAST, 0, LOST), fake_counterexample(3)
    engine._on_fully_shrunk(small)
    engine._on_counterexample(fake_counterexample(9))
    assert not engine._shrinker
    engine._reject(small)
    engine._on_counterexample(fake_counterexample(9))
    assert engine._shrinker


def test_a_long_counterexample_that_cannot_be_shrunk_is_kept(search: Search) -> None:
    example = search(Engine(BROADCAST, 0, None), 5, scripted(fake_counterexample(50)))
    assert example and len(example.trace) == 50


def test_a_different_failure_is_better_than_none(search: Search) -> None:
    example = search(Engine(BROADCAST, 0, LOST), 0.5, lambda *_: fake_counterexample(3, STALE))
    assert example and example.failure == STALE


def test_only_checked_trials_are_counted(search: Search) -> None:
    outcomes = iter(["passed", "discarded", "passed"])
    engine = Engine(BROADCAST, 0, None)
    assert not search(engine, 1, lambda *_: next(outcomes, "discarded"))
    assert engine.checked_count == 2


def test_a_discarded_rerun_is_repeated(search: Search) -> None:
    failure = fake_counterexample(4)
    reruns = scripted("discarded", *[failure] * RERUNS)
    others = scripted(failure)

    def run(trial: Options, _: Path) -> Outcome:
        return reruns() if trial == failure.options else others()

    example = search(Engine(BROADCAST, 0, None), 5, run)
    assert example and example.reproductions == RERUNS


def test_a_counterexample_is_kept_if_time_runs_out_during_its_reruns(search: Search) -> None:
    engine, example = Engine(BROADCAST, 0, None), fake_counterexample(3)
    engine._on_fully_shrunk(example)
    assert search(engine, 0) == example._replace(reproductions=RERUNS)


@pytest.mark.parametrize(("misses", "is_confirmed"), [(RERUNS - 1, True), (RERUNS, False)])
def test_a_counterexample_must_fail_alone_and_without_shortcuts(
    misses: int, is_confirmed: bool, tmp_path: Path
) -> None:
    original, example = replace(BROADCAST, simulate=False), fake_counterexample(3)
    passes: list[Outcome] = ["passed"] * misses
    outcomes = scripted(*passes, fake_counterexample(3, STALE))
    pool = InlineWorkers(tmp_path, lambda trial, _: example if trial.simulate else outcomes())
    rerun = Engine(original, 0, None).rerun_alone(example, pool, is_skipped=lambda: False)
    assert bool(rerun) == is_confirmed


def test_each_core_gets_a_trial_on_a_busy_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    ticks = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(ticks) * workers.SETTLE_SECONDS * 1.1)
    monkeypatch.setattr(workers, "PROC", Path("/nowhere"))  # no core is known to be idle
    monkeypatch.setattr(workers, "CORES", 4)
    throttle = workers.Throttle()
    assert [throttle.admit(running, False) for running in range(5)] == [True] * 4 + [False]


@pytest.mark.parametrize(
    ("shortcut", "depends_on_recovery", "is_reported"),
    [("simulate", False, False), ("recovery", True, False), ("recovery", False, True)],
)
def test_a_failure_that_a_shortcut_may_have_caused_needs_confirmation(
    shortcut: str, depends_on_recovery: bool, is_reported: bool, search: Search
) -> None:
    original = replace(BROADCAST, simulate=False)
    failures = []

    def fail_only_with_shortcut(trial: Options, _: Path) -> Outcome:
        if getattr(trial, shortcut) == getattr(original, shortcut):
            return "passed"
        failures.append(trial)
        example = fake_counterexample(4)
        return example._replace(options=trial, depends_on_recovery=depends_on_recovery)

    engine = Engine(original, 0, None)
    found = search(engine, 5, fail_only_with_shortcut)
    assert bool(found and not engine.is_unconfirmed(found)) == is_reported
    assert failures


# Output


@pytest.mark.parametrize(
    ("reproductions", "hint"),
    [
        (3, "To reproduce:\n"),
        (1, "To reproduce (failed in 1 of 3 reruns):\n"),
        (0, "This failure is intermittent: it did not recur in 3 reruns.\n"),
        (None, "To rerun this trial:\n"),
    ],
)
def test_the_output_shows_how_reliably_a_counterexample_reproduces(
    reproductions: int | None, hint: str, tmp_path: Path
) -> None:
    example = fake_counterexample(1)._replace(reproductions=reproductions)
    text = format_counterexample(example, tmp_path)
    assert hint in text
    assert ("test -w broadcast" in text) == (reproductions != 0)


def test_the_output_says_if_a_counterexample_is_off_target_or_not_minimal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    record = Record(options_for("unique_ids", "-w unique-ids", "duplicate"), tmp_path)
    run_test(record)
    example = run_trial(record.options, tmp_path / "trial")
    assert isinstance(example, Counterexample)
    off_target = example._replace(failure=Failure("node-exited"))
    monkeypatch.setattr(Engine, "run", lambda *args, **options: off_target)
    monkeypatch.setenv("MAELSTROM_REPORT", "yes")

    console = Console(is_quiet=True)
    assert driver.search(record, console, signals=[]) is None
    _searching, heading, _counterexample, caveat = console.log
    assert "failed differently" in heading
    assert "may not be minimal" in caveat


def test_the_finding_says_how_a_trial_differs_from_the_test(tmp_path: Path) -> None:
    test = options_for("echo", "-w echo")
    trial = replace(test, node_count=1, latency=50, latency_dist="uniform")
    example = fake_counterexample(1)._replace(options=trial, description="Stale read\nof key 0")
    assert driver._finding(example, Record(test, tmp_path)).details == {
        "case": "unknown",
        "output": "Stale read",
        "node_count": [1, test.node_count],
        "latency": [50, test.latency],
        "latency_dist": ["uniform", test.latency_dist],
    }

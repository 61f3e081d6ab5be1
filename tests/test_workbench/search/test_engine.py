"""Generating, running, classifying and shrinking trials, all in this process."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Executor, Future
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from support import ROOT
from support.simulated import ECHO, simulate
from workbench.cli import flags
from workbench.model import schedule
from workbench.model.options import Options, to_argv
from workbench.model.schedule import ScheduledOp
from workbench.report.trace import Line
from workbench.run.runner import check_run
from workbench.search import engine, shrink, workers
from workbench.search.driver import format_counterexample
from workbench.search.engine import RERUNS, Engine, Request
from workbench.search.generate import as_trial, generate
from workbench.search.trial import (
    INVALID,
    Counterexample,
    Failure,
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
        assert not run_trial(trial, tmp_path / str(number)), to_argv(trial)


@pytest.mark.parametrize("nodes", [1, 2, 5])
def test_a_trial_has_no_more_nodes_than_the_original(nodes: int) -> None:
    original, rng = replace(BROADCAST, node_count=nodes), Random(1)
    assert max(generate(original, rng).node_count for _ in range(200)) == nodes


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
    assert example and example.depends_on_recovery == expected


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


class InlineExecutor(Executor):
    """Runs each call immediately, which makes the search deterministic."""

    def submit(self, call: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(call(*args, **kwargs))
        return future


Search = Callable[[Request], Counterexample | None]


@pytest.fixture
def search(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Search:
    """Runs the engine in this process, on a clock that advances 10 ms whenever it is read."""
    ticks = count()
    monkeypatch.setattr(time, "monotonic", lambda: next(ticks) / 100)
    monkeypatch.setattr(workers, "pool", lambda _: InlineExecutor())
    return lambda request: [*Engine(tmp_path, request).run()][-1].counterexample


def test_a_lost_message_shrinks_to_a_few_lines(search: Search, tmp_path: Path) -> None:
    original = options_for("broadcast", CORRECT_NODES["broadcast"], "no-retry")
    example = search(Request(original, startup=0, seconds=10, target=LOST))
    assert example and len(example.trace) <= 10
    assert any("gossip" in line.text and "partition" in line.text for line in example.trace)

    rerun = run_trial(flags.parse(to_argv(example.options)), tmp_path / "rerun")
    assert rerun and rerun.trace == example.trace


@pytest.mark.usefixtures("search")
def test_shrinking_continues_after_the_first_result_until_no_operation_can_be_removed(
    tmp_path: Path,
) -> None:
    args = f"-w lin-kv --bin {ROOT}/raft.py --node-count 2 --simulate --seed 3 --latency 20"
    original = flags.parse([*shlex.split(args), "--data-dirs", "--", "--unreplicated"])
    first, *_, last = Engine(tmp_path, Request(original, startup=0, seconds=60)).run()
    assert first.counterexample and not first.is_final
    assert last.counterexample and last.is_minimal and last.is_final
    assert len(last.counterexample.ops) == 2

    argv = to_argv(last.counterexample.options)
    assert argv[:2] == ["-w", "lin-kv"]
    assert not {"--trial", "--latency", "--data-dirs", "--rate"} & {*argv}


def test_the_smallest_counterexample_for_the_target_wins(
    search: Search, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes = iter([*map(fake_counterexample, [20, 9, 15]), fake_counterexample(3, STALE)])
    monkeypatch.setattr(engine, "run_trial", lambda *_: next(outcomes, None))
    example = search(Request(BROADCAST, seconds=10, target=LOST))
    assert example and len(example.trace) == 9


def test_a_long_counterexample_that_cannot_be_shrunk_is_kept(
    search: Search, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes = iter([fake_counterexample(50)])
    monkeypatch.setattr(engine, "run_trial", lambda *_: next(outcomes, None))
    example = search(Request(BROADCAST, seconds=5))
    assert example and len(example.trace) == 50


def test_a_different_failure_is_better_than_none(
    search: Search, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "run_trial", lambda *_: fake_counterexample(3, STALE))
    example = search(Request(BROADCAST, seconds=0.5, target=LOST))
    assert example and example.failure == STALE


@pytest.mark.usefixtures("search")
@pytest.mark.parametrize(("lines", "is_reported_at_once"), [(4, True), (50, False)])
def test_a_long_trace_is_reported_only_after_trying_to_shrink_it(
    lines: int, is_reported_at_once: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "run_trial", lambda *_: fake_counterexample(lines))
    first = next(Engine(tmp_path, Request(BROADCAST)).run())
    assert first.counterexample and first.counterexample.reproductions == RERUNS
    assert (first.trial_count == 1 + RERUNS) == is_reported_at_once


@pytest.mark.parametrize(
    ("shortcut", "depends_on_recovery", "is_reported"),
    [("simulate", False, False), ("recovery", True, False), ("recovery", False, True)],
)
def test_a_failure_that_a_shortcut_may_have_caused_needs_confirmation(
    shortcut: str,
    depends_on_recovery: bool,
    is_reported: bool,
    search: Search,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    original = replace(BROADCAST, simulate=False)
    failures = []

    def fail_only_with_shortcut(trial: Options, _: Path) -> Counterexample | None:
        if getattr(trial, shortcut) == getattr(original, shortcut):
            return None
        failures.append(trial)
        example = fake_counterexample(4)
        return example._replace(options=trial, depends_on_recovery=depends_on_recovery)

    monkeypatch.setattr(engine, "run_trial", fail_only_with_shortcut)
    assert bool(search(Request(original, seconds=5))) == is_reported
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

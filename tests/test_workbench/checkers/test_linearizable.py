"""Tests the linearizability checker with brute force and handwritten cases."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest

from support.findings import find, matches
from workbench.checkers.linearizable import (
    Assumptions,
    Register,
    Transition,
    analyse,
    check,
)
from workbench.model.edn import Keyword, dumps
from workbench.model.history import HistoryError, Op
from workbench.model.options import CAS_MISMATCH
from workbench.model.verdict import get_in


def history(*lines: str) -> list[Op]:
    """Parses lines such as `0 invoke write 4`, `0 ok write 4`, `1 fail cas 2,3 22`."""
    events = []
    for index, line in enumerate(lines):
        process, type, f, text, *error = line.split()
        numbers = [None if part == "nil" else int(part) for part in text.split(",")]
        value = numbers if f == "cas" else numbers[0]
        code = [int(error[0]), "text"] if error else None
        events.append(Op(int(process), type, f, value, index * 10**6, index, code))
    return events


def random_history(rng: random.Random, count: int, threads: int, unknown: float = 0) -> list[Op]:
    """Generates a linearizable history of one register.

    Each operation takes effect at a random time before it completes. With probability `unknown`,
    it times out instead, either before or after taking effect.
    """
    state: int | None = None
    processes = [*range(threads)]
    busy: dict[int, tuple[str, Any, tuple[str, Any, Any] | None]] = {}  # f, argument, completion
    ops: list[Op] = []
    while count or busy:
        thread = rng.randrange(threads)
        if thread not in busy and count:
            count -= 1
            f = rng.choice(["read", "write", "cas"])
            old, new = rng.randrange(3), rng.randrange(3)
            value = {"read": None, "write": new, "cas": [old, new]}[f]
            busy[thread] = f, value, None
            ops.append(Op(processes[thread], "invoke", f, value, 0, len(ops)))
        elif thread in busy:
            f, value, completion = busy[thread]
            if completion and completion[0] == "ok" and rng.random() < unknown:
                completion = "info", value, None
            if completion or rng.random() < unknown:
                type, result, error = completion or ("info", value, None)
                del busy[thread]
                ops.append(Op(processes[thread], type, f, result, 0, len(ops), error))
                processes[thread] += threads if type == "info" else 0
            elif f == "read":
                busy[thread] = f, value, ("ok", state, None)
            elif f == "cas" and state != value[0]:
                busy[thread] = f, value, ("fail", value, 20 if state is None else 22)
            else:
                busy[thread] = f, value, ("ok", value, None)
                state = value if f == "write" else value[1]
    return ops


def corrupt_a_read(rng: random.Random, ops: list[Op]) -> list[Op]:
    """Replaces the result of one successful read, if there is one, with a random value."""
    reads = [op for op in ops if (op.type, op.f) == ("ok", "read")]
    victim = rng.choice(reads) if reads else None
    return [replace(op, value=rng.randrange(3)) if op is victim else op for op in ops]


def brute_force(ops: list[Op]) -> bool:
    """Tries every order of the operations, with every subset of the pending ones."""
    register = Register(ops)
    choices = (
        chosen
        for count in range(len(register.pending) + 1)
        for chosen in itertools.combinations(register.pending, count)
    )
    return any(
        any(map(is_legal, itertools.permutations([*register.known, *chosen]))) for chosen in choices
    )


def is_legal(order: Iterable[Transition]) -> bool:
    """Whether an order respects both real time and the register's semantics."""
    state, latest_start = 0, -1
    for transition in order:
        end = transition.operation.end_index
        if (end is not None and end < latest_start) or not transition.allows(state):
            return False
        latest_start = max(latest_start, transition.operation.invocation.index)
        state = state if transition.next_state is None else transition.next_state
    return True


def test_agrees_with_brute_force_on_2000_small_histories() -> None:
    rng = random.Random(7)
    verdicts: Counter[bool] = Counter()
    for _ in range(2000):
        ops = corrupt_a_read(
            rng, random_history(rng, rng.randint(3, 6), rng.randint(2, 4), unknown=0.1)
        )
        expected = brute_force(ops)
        assert analyse(ops).valid is expected, ops
        verdicts[expected] += 1
    assert min(verdicts[True], verdicts[False]) > 300


def test_checks_5000_operations_including_timeouts() -> None:
    ops = random_history(random.Random(1), 5_000, 10, unknown=0.0005)
    assert any(op.type == "info" for op in ops)
    assert analyse(ops).valid is True
    bad_read = history("99 invoke write 7", "99 ok write 7", "98 invoke read nil", "98 ok read 8")
    appended = [replace(op, index=len(ops) + op.index) for op in bad_read]
    assert analyse(ops + appended).valid is False


WROTE_NULL = ["0 invoke write nil", "0 ok write nil"]
WROTE_1 = ["0 invoke write 1", "0 ok write 1"]
READ_1 = ["2 invoke read nil", "2 ok read 1"]
READ_2 = ["2 invoke read nil", "2 ok read 2"]


@pytest.mark.parametrize(
    ("valid", "lines"),
    [
        (True, ["0 invoke read nil", "0 ok read nil"]),
        (True, ["0 invoke read nil", "0 fail read nil 20"]),
        (False, [*WROTE_1, "1 invoke read nil", "1 fail read nil 20"]),
        (True, [*WROTE_1, "1 invoke read nil", "1 fail read nil 11"]),
        (False, [*WROTE_1, "1 invoke cas 2,3", "1 fail cas 2,3 20"]),
        (True, [*WROTE_1, "1 invoke cas 2,3", "1 fail cas 2,3 22"]),
        (False, [*WROTE_1, "1 invoke cas 1,3", "1 fail cas 1,3 22"]),
        (True, [*WROTE_1, "1 invoke cas 1,3", "1 fail cas 1,3"]),
        (True, [*WROTE_1, "1 invoke cas 1,3", "1 fail cas 1,3 11"]),
        (False, [*WROTE_1, "1 invoke write 2", "1 fail write 2 11", *READ_2]),
        (True, [*WROTE_1, "1 invoke write 2", "1 info write 2", *READ_1, *READ_2]),
        (False, [*WROTE_1, "1 invoke write 2", "1 info write 2", *READ_2, *READ_1]),
        (True, [*WROTE_1, "1 invoke write 2", *READ_2]),
        # After a write of null the key exists, so a read may return nil, but not error 20.
        (False, [*WROTE_NULL, "1 invoke read nil", "1 fail read nil 20"]),
        (True, [*WROTE_NULL, "1 invoke read nil", "1 ok read nil"]),
        (True, [*WROTE_NULL, "1 invoke cas nil,2", "1 ok cas nil,2"]),
        (False, [*WROTE_1, "1 invoke read nil", "1 ok read nil"]),
        # A long-running write takes effect only once.
        (
            False,
            [
                "0 invoke write 1",
                "1 invoke write 2",
                *READ_1,
                *READ_2,
                *READ_1,
                "0 ok write 1",
                "1 ok write 2",
            ],
        ),
        # Error 22 (precondition failed) constrains the register's value only for a cas.
        (True, [*WROTE_1, "1 invoke read nil", "1 fail read nil 22"]),
        (True, [*WROTE_1, "1 invoke write 1", "1 fail write 1 22"]),
    ],
)
def test_what_each_kind_of_completion_proves(valid: bool, lines: list[str]) -> None:
    assert analyse(history(*lines)).valid is valid


def test_read_is_called_stale_only_if_its_value_was_definitely_replaced() -> None:
    wrote_2 = ["1 invoke write 2", "1 ok write 2"]
    assert matches(analyse(history(*WROTE_1, *wrote_2, *READ_1)).finding, "stale-read")
    never_written = history(*wrote_2, *READ_1)
    written_later = history(*wrote_2, *READ_1, *WROTE_1)
    # The writes are concurrent, so their timing alone does not prove that 1 was overwritten.
    concurrent = history(WROTE_1[0], *wrote_2, WROTE_1[1], *READ_2, *READ_1)
    for ops in never_written, written_later, concurrent:
        assert matches(analyse(ops).finding, "non-linearizable")


@pytest.mark.parametrize(
    "lines",
    [
        ["1 invoke write 6", "1 fail write 6 13", "1 invoke write 6", "1 ok write 6", *WROTE_1],
        ["1 invoke cas 5,6", "1 fail cas 5,6 22"],
    ],
)
def test_failed_write_is_not_blamed_unless_it_is_the_only_source(lines: list[str]) -> None:
    finding = analyse(history(*WROTE_1, *lines, "2 invoke read nil", "2 ok read 6")).finding
    assert finding and finding.values[0] == 6 and finding.details.get("failed_write") is None


@pytest.mark.parametrize(
    "ignored", [["1 invoke cas 1,3", "1 fail cas 1,3 22"], ["1 invoke read nil", "1 ok read nil"]]
)
def test_an_anomaly_that_knossos_does_not_detect_is_only_a_warning(ignored: list[str]) -> None:
    verdict = check(history(*WROTE_1, *ignored))
    assert (verdict.valid, verdict.reasons) == (True, [])
    assert verdict.warnings[0].details["knossos_accepts"]
    verdict = check(history(*WROTE_1, *ignored, "2 invoke read nil", "2 ok read 5"))
    assert (verdict.valid, verdict.warnings) == (False, [])
    find(verdict.reasons, "non-linearizable", values=[5, 1], needs_error_20=False)


@pytest.mark.parametrize("f", ["read nil", "cas 1,2"])
def test_error_20_after_a_write_is_invalid_unless_lenient(f: str) -> None:
    ops = history(*WROTE_1, f"1 invoke {f}", f"1 fail {f} 20")
    verdict = check(ops)
    assert verdict.valid is False and verdict.reasons[0].details["needs_error_20"]
    verdict = check(ops, lenient=True)
    assert verdict.valid and verdict.warnings


def test_results_have_the_final_configuration_of_each_key() -> None:
    ops = history(*WROTE_1, "1 invoke write 4", "0 invoke cas 1,3", "0 ok cas 1,3")
    assert dumps(get_in(check(ops).results, "results", None, "linearizable")) == (
        "{:valid? true, :configs ({:model #knossos.model.CASRegister{:value 3}, "
        ":last-op {:process 0, :type :ok, :f :cas, :value [1 3], :index 4, :time 4000000}, "
        ":pending [{:process 1, :type :invoke, :f :write, :value 4, :index 2, :time 2000000}]}), "
        ":final-paths ()}"
    )


def test_a_cas_that_failed_without_an_error_can_be_treated_as_a_mismatch() -> None:
    ops = history(*WROTE_1, "1 invoke cas 1,3", "1 fail cas 1,3")
    assert check(ops, assumptions=Assumptions(failed_cas=CAS_MISMATCH)).valid is False


def test_a_register_may_start_with_a_value() -> None:
    read_0 = history("0 invoke read nil", "0 ok read 0")
    assert analyse(read_0, assumptions=Assumptions(0)).valid is True
    assert analyse(read_0, assumptions=Assumptions(False)).valid is False
    assert analyse(read_0, assumptions=Assumptions(1)).valid is False


@pytest.mark.parametrize(
    ("error", "valid"),
    [
        (20, False),
        (Keyword("key-does-not-exist"), False),
        ([Keyword("key-does-not-exist"), "not found"], False),
        ([], True),
        ({"code": 20}, True),
    ],
)
def test_errors_are_recognized_by_name_and_by_code(error: object, valid: bool) -> None:
    ops = history(*WROTE_1, "1 invoke read nil")
    assert analyse([*ops, Op(1, "fail", "read", None, 3, 3, error)]).valid is valid


def test_keys_are_checked_independently_and_invalid_ones_get_a_diagram() -> None:
    good = history(*WROTE_1, "1 invoke read nil", "1 ok read 1")
    bad = history(*WROTE_1, "1 invoke read nil", "1 ok read 3")
    ops = [
        replace(op, process=10 * key + int(op.process), value=[key, op.value], index=index)
        for index, (key, op) in enumerate([(0, op) for op in good] + [(1, op) for op in bad])
    ]
    verdict = check(ops)
    assert verdict.results[Keyword("failures")] == [1]
    find(verdict.reasons, "non-linearizable", keys=[1], values=[3, 1], events=[6, 4])
    assert list(verdict.files) == ["independent/1/linear.svg"]
    (path,) = verdict.files["independent/1/linear.svg"].final_paths
    assert [(str(step.operation), step.after) for step in path] == [("write 1", 1), ("read 3", 1)]


@pytest.mark.parametrize(("count", "budget"), [(100, 10), (2000, 20_000)])
def test_exceeding_the_budget_gives_an_unknown_verdict(count: int, budget: int) -> None:
    invocations = [Op(n, "invoke", "write", n, 0, n) for n in range(count)]
    completions = [Op(n, "ok", "write", n, 0, count + n) for n in range(count)]
    bad_read = [
        Op(0, "invoke", "read", None, 0, 2 * count),
        Op(0, "ok", "read", -1, 0, 2 * count + 1),
    ]
    verdict = check([*invocations, *completions, *bad_read], budget)
    assert verdict.valid is None
    find(verdict.reasons, "inconclusive", case="over-budget", budget=budget)


def test_operations_of_other_workloads_are_rejected() -> None:
    with pytest.raises(HistoryError, match="cannot check :echo"):
        check(history("0 invoke echo 1"))

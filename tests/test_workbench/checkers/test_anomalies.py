"""Tests that the checkers detect each kind of anomaly. See also test_linearizable.py."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from support.anomalies import (
    EXAMPLES,
    LOG,
    Example,
    at_once,
    failed,
    history,
    one_by_one,
    polled,
    sent,
)
from support.diagnostics import record_of
from support.findings import codes, find
from workbench.model import edn
from workbench.model.history import HistoryError, Op
from workbench.model.options import Settings
from workbench.model.verdict import Verdict, reason, warning
from workbench.report.drawing import file_text
from workbench.workloads import check_history


@pytest.mark.parametrize(
    ("workload", "example"),
    [
        pytest.param(workload, example, id=f"{workload}-{example.code}")
        for workload, examples in EXAMPLES.items()
        for example in examples
    ],
)
def test_checker_reports_anomaly(workload: str, example: Example) -> None:
    find(example.check(workload).findings, example.code, **example.fields)


@pytest.mark.parametrize(
    ("workload", "text", "problem"),
    [
        (
            "kafka",
            one_by_one("0 poll [[:take 1]]"),
            "the poll at index 0 must be a list like [[:send key message]] or",
        ),
        ("kafka", one_by_one(polled(0, '["a" 10]')), "the poll at index 0 must be a list like"),
        ("kafka", one_by_one("0 poll [[:poll]]"), "the ok poll at index 1 has no result"),
        ("kafka", one_by_one("0 poll nil"), "the ok poll at index 1 has no result"),
        *[
            (
                "kafka",
                one_by_one("0 send [[:send 1 [0 1]]]", f"0 send [[:send 1 [{offset} 2]]]"),
                "the send at index 2 must be a list like",
            )
            for offset in ('"a"', "1.5", "true", "[1]")
        ],
        ("g-set", one_by_one("0 read 7"), "the read at index 1 must be a list, not 7"),
        ("g-counter", one_by_one("0 add nil"), "the add at index 1 must add an integer, not nil"),
        ("g-set", "0 ok read 7", "process 0 completes a read at index 0 without a matching"),
    ],
)
def test_malformed_history_is_rejected(workload: str, text: str, problem: str) -> None:
    with pytest.raises(HistoryError, match=re.escape(problem)):
        check_history(workload, history(text))


def test_verdict_keeps_one_example_of_each_kind() -> None:
    findings = [make("internal", values=[n]) for n in range(9) for make in (reason, warning)]
    examples = Verdict.of(False, {}, findings).findings
    assert [(each.severity, each.values, each.count) for each in examples] == [
        ("reason", [0], 9),
        ("warning", [0], 9),
    ]


def test_duplicate_messages_suppress_ordering_errors() -> None:
    """Sends and polls disagree on every offset, so each message appears to be duplicated.

    The polls then also seem to skip messages, but that is a side effect and is not reported as a
    reason.
    """
    polls = polled(1, "[0 10]"), polled(1, "[1 11]", "[2 12]")
    ops = history(one_by_one(sent(1, 10), sent(2, 11), sent(3, 12), *polls))
    verdict = check_history("kafka", ops)
    assert "int-poll-skip" in verdict.anomalies
    assert codes(verdict.reasons) == ["duplicate", "inconsistent-offsets"]


def test_missing_data_is_ignored_if_the_run_stopped_early() -> None:
    """Had the run finished, its final reads might have returned the data that seems missing."""
    ops = history(one_by_one(*LOG, sent(0, 13), polled(1, "[0 10]", "[1 11]")))
    assert {"inconsistent-offsets", "unseen"} <= {*check_history("kafka", ops).anomalies}
    verdict = check_history("kafka", ops, stopped_early=True)
    assert verdict.valid is False and verdict.reasons[0].code == "inconsistent-offsets"
    assert "unseen" not in codes(verdict.reasons)
    added = history(one_by_one("0 add 1", "1 read []"))
    verdict = check_history("g-set", added, stopped_early=True)
    assert verdict.valid is None and find(verdict.reasons, "inconclusive", case="stopped-early")


def test_unknown_model_gives_unknown_verdict() -> None:
    settings = Settings(consistency_models=("a,b",))
    verdict = check_history("txn-list-append", history(at_once("[[:r 1 nil]]")), settings)
    assert verdict.valid is None
    assert "a,b" in find(verdict.reasons, "uncheckable-history").details["error"]


@pytest.mark.parametrize("micro_op", ["[]", "7"])
def test_micro_op_without_a_name_gives_unknown_verdict(micro_op: str) -> None:
    verdict = check_history("txn-list-append", history(at_once(f"[{micro_op}]")))
    assert verdict.valid is None
    assert micro_op in find(verdict.reasons, "uncheckable-history").details["error"]


def test_internal_anomaly_is_a_warning_if_the_model_allows_it() -> None:
    settings = Settings(consistency_models=("read-committed",))
    ops = history(at_once("[[:w 5 1] [:r 5 nil]]", "[[:r 5 1]]"))
    verdict = check_history("txn-rw-register", ops, settings)
    assert verdict.valid and verdict.warnings[0].code == "internal"


def test_a_transaction_without_an_invocation_may_have_begun_at_any_time() -> None:
    completions_only = (
        "0 ok txn [[:append 1 1]]\n1 ok txn [[:append 1 2]]\n2 ok txn [[:r 1 [2 1]]]\n"
    )
    assert check_history("txn-list-append", history(completions_only)).valid
    sequential = one_by_one(
        "0 txn [[:append 1 1]]", "1 txn [[:append 1 2]]", "2 txn [[:r 1 [2 1]]]"
    )
    assert check_history("txn-list-append", history(sequential)).valid is False


@pytest.mark.parametrize(
    ("value", "is_final", "valid"),
    [(6, False, False), (-3, False, False), (5, False, None), (6, True, True)],
)
def test_counter_reads_are_bounded_by_earlier_adds(
    value: int, is_final: bool, valid: bool | None
) -> None:
    """An impossible read makes the history invalid, but only if there is no final read.

    Otherwise Maelstrom's verdict, which depends only on the final reads, is kept, and the
    impossible read is a warning.
    """
    ops = history(one_by_one("0 add 5", "0 add -2", f"1 read {value}", "1 add 1", "1 read 4"))
    finals = ops[-2:] if is_final else []
    ops = [op if op in finals else replace(op, extras=None) for op in ops]
    verdict = check_history("pn-counter", ops)
    findings = verdict.warnings if is_final else verdict.reasons
    bounds = [finding.values for finding in findings if finding.code == "impossible-count"]
    assert verdict.valid is valid
    assert bounds == ([] if value == 5 else [[value, -2, 5]])


@pytest.mark.parametrize(("outcome", "sums"), [("ok", [7]), ("fail", [2]), ("info", [2, 7])])
def test_the_outcome_of_an_add_decides_whether_it_counts(outcome: str, sums: list[int]) -> None:
    adds = one_by_one("0 add 2") + f"0 invoke add 5\n0 {outcome} add 5\n"
    reads = {value: history(adds + one_by_one(f"1 read {value}")) for value in range(9)}
    assert [value for value in reads if check_history("g-counter", reads[value]).valid] == sums


def test_echo_tolerates_timeouts_but_not_definite_errors() -> None:
    timed_out = "0 invoke echo 1\n0 info echo 1\n"
    assert check_history("echo", history(timed_out + one_by_one("1 echo 2"))).valid
    assert check_history("echo", history(failed("echo 1"))).valid is False


def test_echo_compares_the_payload_inside_the_reply() -> None:
    reply = edn.keyed({"echo": "x", "type": "echo_ok", "in_reply_to": 1})
    ops = [Op(0, "invoke", "echo", "x", 0, 0), Op(0, "ok", "echo", reply, 0, 1)]
    assert check_history("echo", ops).valid
    assert check_history("echo", [Op(0, "invoke", "echo", "y", 0, 0), ops[1]]).valid is False


@pytest.mark.parametrize("changed", ['"1" "2"', "1.0 2.0"])
def test_elements_that_changed_type_are_not_reported_as_lost(changed: str) -> None:
    adds = one_by_one("0 add 1", "0 add 2")
    verdict = check_history("g-set", history(adds + one_by_one(f"1 read [{changed}]")))
    assert verdict.valid is False and not verdict.warnings
    assert verdict.reasons == [find(verdict.reasons, "unexpected-element", integer=1)]
    more = adds + one_by_one("0 add 3", f"1 read [{changed}]")
    verdict = check_history("g-set", history(more))
    assert codes(verdict.reasons) == ["unexpected-element", "lost-element"]
    find(verdict.reasons, "lost-element", values=[3], count=1)


@pytest.mark.parametrize(
    "text",
    [
        at_once("[[:w 5 1] [:r 5 1]]", "[[:r 5 nil]]", "[[:r 5 1]]"),
        at_once("[[:w 5 1]]", "[[:w 5 2]]") + one_by_one("0 txn [[:r 5 1]]", "1 txn [[:r 5 1]]"),
        "0 invoke txn [[:w 5 1]]\n" + one_by_one("1 txn [[:r 5 1]]", "1 txn [[:w 5 2] [:r 6 nil]]"),
        "0 ok txn [[:w 5 1]]\n1 ok txn [[:r 5 nil]]\n",
    ],
)
def test_legal_register_reads_cause_no_warning(text: str) -> None:
    assert check_history("txn-rw-register", history(text)).warnings == []


def test_cycle_is_saved_under_elles_file_names() -> None:
    text = at_once("[[:append 1 1] [:r 2 [1]]]", '[[:append 2 1] [:append "<&>" 1] [:r 1 [1]]]')
    files = check_history("txn-list-append", history(text)).files
    assert list(files) == ["elle/G1c.txt", "elle/G1c/0.svg"]
    record = record_of(history(text))
    assert '"<&>"' in file_text(files["elle/G1c.txt"], record)
    assert "&lt;&amp;&gt;" in file_text(files["elle/G1c/0.svg"], record)


def test_an_empty_graph_is_not_reported_next_to_a_real_anomaly() -> None:
    verdict = check_history("txn-rw-register", history(at_once("[[:w 1 1] [:r 1 nil]]")))
    assert codes(verdict.reasons) == ["model-violated", "internal"]
    assert verdict.reasons[0].details["types"] == ["internal"]


@pytest.mark.parametrize(
    ("failures", "source"),
    [
        (["write 6", "write 6"], 4),  # the latest one
        (["cas [1 6] 11", "cas [2 6] 11"], 2),  # the register never held 2
        (["cas [2 6] 11"], None),
    ],
)
def test_a_failed_write_is_blamed_only_if_it_fits_the_history(
    failures: list[str], source: int | None
) -> None:
    text = one_by_one("0 write 1") + "".join(map(failed, failures)) + one_by_one("2 read 6")
    find(check_history("lin-kv", history(text)).findings, "non-linearizable", failed_write=source)

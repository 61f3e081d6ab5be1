"""`./maelstrom check`: input formats, options and output."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from support.findings import find
from support.histories import MISMATCH, events, written
from workbench.cli import check
from workbench.model.edn import Keyword
from workbench.store.history import to_edn

Rows = list[tuple[object, ...]]
WROTE_1: Rows = [(0, "invoke", "write", 1), (0, "ok", "write", 1)]
READ_2: Rows = [(1, "invoke", "read", None), (1, "ok", "read", 2)]
FAILED_CAS: Rows = [*WROTE_1, (1, "invoke", "cas", [1, 2]), (1, "fail", "cas", [1, 2])]


def vector(rows: Rows) -> str:
    return f"[{' '.join(map(to_edn, events(*rows)))}]"


def checked(path: Path, capsys: pytest.CaptureFixture[str], *options: str) -> tuple[int, list[str]]:
    """Runs `check`. Returns its exit status and its output lines, with the path removed."""
    status = check.main([*options, str(path)])
    return status, [line.removeprefix(str(path)) for line in capsys.readouterr().out.splitlines()]


def test_prints_one_line_per_history(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = written(tmp_path, f"{vector(WROTE_1)}\n{vector([*WROTE_1, *READ_2])}\n[7]\n")
    status, lines = checked(path, capsys)
    assert status == 1
    assert lines[0] == ":1\tvalid\t1 operation"
    assert lines[1].startswith(":2\tinvalid\t") and "process 1" in lines[1]
    assert lines[2].startswith(":3\tunknown\t") and "event 1 is malformed" in lines[2]
    assert checked(tmp_path / "none", capsys)[0] == 2


def test_json_has_an_object_for_each_history(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = written(tmp_path, f"{vector(WROTE_1)}\n{vector([*WROTE_1, *READ_2])}\n[7]\n")
    assert check.main(["--json", str(path), str(tmp_path / "none")]) == 1
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [line["path"] for line in lines] == [str(path)] * 3 + [str(tmp_path / "none")]
    assert [line["line"] for line in lines] == [1, 2, 3, None]
    assert [line["valid"] for line in lines] == [True, False, "unknown", "unknown"]
    assert [line["anomalies"] for line in lines] == [[], ["nonlinearizable"], [], []]
    assert [len(line["why"]) for line in lines] == [0, 1, 1, 1]


@pytest.mark.parametrize(
    ("workload", "anomaly"),
    [
        ("unique-ids", "duplicated"),
        ("g-set", "lost"),
        ("g-counter", "errors"),
        ("kafka", "lost-write"),
        ("txn-list-append", "G1a"),
    ],
)
def test_json_names_the_anomalies(
    workload: str, anomaly: str, capsys: pytest.CaptureFixture[str]
) -> None:
    path = Path(__file__).parents[1] / "testdata" / "histories" / f"{workload}.edn.gz"
    assert check.main(["--json", "-w", workload, str(path)]) == 1
    records = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert any(anomaly in line["anomalies"] for line in records if line["valid"] is False)


def test_the_initial_flag_sets_the_starting_value_of_a_register(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = written(tmp_path, vector([READ_2[0], (1, "ok", "read", "a b")]))
    assert checked(path, capsys)[0] == 1
    assert checked(path, capsys, "--initial", '"a b"') == (0, ["\tvalid\t1 operation"])
    with pytest.raises(SystemExit):
        check.main(["--initial", "[1", "path"])
    assert "argument --initial: must be EDN, like 0 or nil: " in capsys.readouterr().err


@pytest.mark.parametrize(
    ("prefix", "mismatch"),
    [
        ("", False),
        ("INFO [2014-05-06 07:08:09,123] w - jepsen.util ", False),
        ("INFO  jepsen.util - ", True),
    ],
)
def test_a_failed_cas_means_a_mismatch_only_in_undated_logs(
    prefix: str, mismatch: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = (
        "0 :invoke :write 1",
        "0 :ok :write 1",
        "1 :invoke :cas [1 2]",
        "1 :fail :cas [1 2]",
        "2 :invoke :read nil",
    )
    path = written(tmp_path, "".join(f"{prefix}{line}\n" for line in lines))
    assert checked(path, capsys)[0] == mismatch
    assert checked(path, capsys, "--failed-cas", "nothing")[0] == 0
    assert checked(path, capsys, "--failed-cas", "mismatch")[0] == 1


def test_a_failed_cas_in_edn_does_not_imply_a_mismatch(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert checked(written(tmp_path, vector(FAILED_CAS)), capsys)[0] == 0


def test_transactions_are_checked_against_the_given_models(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    txns = [[[Keyword("r"), 1, None], [Keyword("w"), 1, value]] for value in (1, 2)]
    rows: Rows = [(n, type, "txn", txns[n]) for type in ("invoke", "ok") for n in (0, 1)]
    args = written(tmp_path, vector(rows)), capsys, "-w", "txn-rw-register"
    assert checked(*args)[0] == 1
    assert checked(*args, "--consistency-models", "read-uncommitted,read-committed")[0] == 0
    with pytest.raises(SystemExit):
        checked(*args, "--consistency-models", "acid")


def test_warnings_are_printed_on_separate_lines(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = [*FAILED_CAS[:3], (*FAILED_CAS[3], MISMATCH)]
    status, (first, second, *_) = checked(written(tmp_path, vector(rows)), capsys)
    assert (status, first) == (0, "\tvalid\t2 operations")
    assert second.startswith("    Warning: ")


def test_other_verdicts_in_results_edn_are_included(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "lin-kv" / "20261130T203342"
    folder.mkdir(parents=True)
    (folder / "history.edn").write_text(vector(WROTE_1))
    status, (line,) = checked(folder, capsys)
    assert (status, "results.edn cannot be read" in line) == (0, True)
    (folder / "results.edn").write_text("{:stats {:valid? false, :count 1} :net {:valid? true}}")
    status, (line,) = checked(folder, capsys)
    assert status == 1
    assert "stats {:count 1}" in line


@pytest.mark.parametrize(("complete", "status"), [("", 2), (":history-complete? true", 1)])
def test_a_missing_element_is_unknown_if_the_run_stopped_early(
    complete: str, status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows: Rows = [
        (0, "invoke", "add", 1),
        (0, "ok", "add", 1),
        (0, "invoke", "read", None),
        (0, "ok", "read", []),
    ]
    (tmp_path / "history.edn").write_text(vector(rows))
    (tmp_path / "results.edn").write_text(f"{{:cut-short {{:valid? :unknown {complete}}}}}")
    for path in (tmp_path, tmp_path / "history.edn"):
        assert checked(path, capsys, "-w", "g-set")[0] == status


KEYED = """\
{:process 0, :type :invoke, :f :write, :key "x", :value 3}
{:process 0, :type :ok, :f :write, :key "x", :value 3}
{:process 0, :type :invoke, :f :write, :key "y", :value 7}
{:process 0, :type :ok, :f :write, :key "y", :value 7}
{:process 1, :type :invoke, :f :read, :key "x", :value nil}
{:process 1, :type :ok, :f :read, :key "x", :value %s}
"""


@pytest.mark.parametrize(("value", "status"), [(3, 0), (7, 1)])
def test_the_key_field_separates_registers(
    value: int, status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    exit_status, (line,) = checked(written(tmp_path, KEYED % value), capsys)
    assert exit_status == status and ("key" in line) == bool(status)


def test_a_key_with_only_a_pending_operation_is_valid(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    pending = '{:process 2, :type :invoke, :f :write, :key "z", :value 1}'
    assert checked(written(tmp_path, KEYED % 3 + pending), capsys) == (0, ["\tvalid\t4 operations"])


@pytest.mark.parametrize(("f", "status"), [("assign", 1), ("subscribe", 0)])
def test_polls_may_rewind_after_subscribe_but_not_after_assign(
    f: str, status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = (
        f"0 :invoke :{f} [5]",
        f"0 :ok :{f} [5]",
        "0 :invoke :txn [[:send 5 1] [:send 5 2]]",
        "0 :ok :txn [[:send 5 [0 1]] [:send 5 [1 2]]]",
        "0 :invoke :poll [[:poll]]",
        "0 :ok :poll [[:poll {5 [[1 2]]}]]",
        "0 :invoke :poll [[:poll]]",
        "0 :ok :poll [[:poll {5 [[0 1]]}]]",
    )
    exit_status, (line, *_) = checked(written(tmp_path, "\n".join(lines)), capsys)
    assert exit_status == status and ("nonmonotonic-poll" in line) == bool(status)


@pytest.mark.parametrize(
    ("completion", "valid"),
    [
        (":ok :poll [[:poll]]", None),
        (":ok :poll nil", None),
        (":ok :txn []", False),
        (":ok :poll [[:poll {}]]", False),
        (":info :poll [[:poll]]", False),
        (":ok :poll [[:poll {5 [[0 1]]}]]", True),
    ],
)
def test_an_ok_poll_needs_a_result(completion: str, valid: bool | None, tmp_path: Path) -> None:
    lines = (
        "0 :invoke :send [[:send 5 1]]",
        "0 :ok :send [[:send 5 [0 1]]]",
        f"0 :invoke {completion.split()[1]} [[:poll]]",
        f"0 {completion}",
    )
    path = written(tmp_path, "\n".join(lines))
    (result,) = check.check_path(path, "kafka")
    assert result.verdict.valid is valid
    assert ("Maelstrom 0.2.3" in result.to_text(path)) == (valid is None)


def test_text_that_merely_quotes_a_log_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log = "INFO jepsen.util: 0\t:invoke\t:write\t1\nINFO jepsen.util: 0\t:ok\t:write\t1\n"
    assert checked(written(tmp_path, log), capsys) == (0, ["\tvalid\t1 operation"])
    status, (line,) = checked(written(tmp_path, "A letter.\n" * 100 + log), capsys)
    assert status == 2 and "no history found" in line


def test_an_unsupported_operation_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows: Rows = [(0, "invoke", "increment", 1), (0, "ok", "increment", 1)]
    path = written(tmp_path, vector(rows))
    status, (line,) = checked(path, capsys, "-w", "pn-counter")
    assert status == 2 and line.endswith("the workload pn-counter has no operation increment")
    status, (line,) = checked(path, capsys)
    assert status == 2 and line.endswith("no workload matches its operations: increment")


def test_the_example_in_the_help_is_invalid(tmp_path: Path) -> None:
    path = tmp_path / "my.edn"
    path.write_text("\n".join(re.findall(r"^    (\{.*\})$", check.DESCRIPTION, re.MULTILINE)))
    (result,) = check.check_path(path)
    find(result.verdict.reasons, "non-linearizable", values=[2, 1])


WRITE = '{"process": 0, "type": "invoke", "f": "write", "value": 3}\n'
FOREIGN_HISTORIES = {  # text -> (verdict, part of the output)
    WRITE + '{"process": 0, "type": "ok"}\n{"process": 1, "type": "invoke", "f": "read"}\n'
    '{"process": 1, "type": "ok", "value": 2}': (False, "held 3"),
    WRITE.replace("0", '"writer"') + '{"process": "writer", "type": "ok"}\n{"process": 1, "type": '
    '"invoke", "f": "read"}\n{"process": 1, "type": "ok", "value": 3}': (True, "2 operations"),
    '{"process": 0, "type": "invoke", "f": "write", "input": 1}': (None, 'rename "input" to "val'),
    '{"process": 0, "type": "invoke", "ops": [["r", "x", null]]}': (None, 'rename "ops" to "value'),
    '{"ClientId": 0, "Input": {"op": "read"}, "Call": 1, "Output": 2, "Return": 3}': (
        None,
        "an operation must be two events",
    ),
    '{"process": 0, "type": "invoke", "f": "add", "element": 1}': (None, 'rename "element" to'),
    '{"process": 0, "type": "invoke", "f": "write", "value": 1, "time": 7}\n'
    '{"process": 0, "type": "ok", "time": 7.5}': (True, "1 operation"),
    '{"process": 0, "type": "invoke", "f": "txn", "value": [["send", 5, 1]]}\n'
    '{"process": 0, "type": "ok", "value": [["send", 5, [0, 1]]]}\n'
    '{"process": 1, "type": "invoke", "f": "poll", "value": [["poll"]]}\n'
    '{"process": 1, "type": "ok", "value": [["poll", {"5": [[0, 1]]}]]}': (True, "2 operations"),
}


@pytest.mark.parametrize("text", FOREIGN_HISTORIES)
def test_histories_from_other_tools_are_checked_or_rejected_with_a_hint(
    text: str, tmp_path: Path
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(text)
    (result,) = check.check_path(path)
    valid, output = FOREIGN_HISTORIES[text]
    assert result.verdict.valid is valid and output in result.to_text(path)

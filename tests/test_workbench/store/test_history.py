"""Reading and writing histories in each of Jepsen's formats."""

from __future__ import annotations

import gzip
import re
from pathlib import Path

import pytest

from support.histories import MISMATCH, written
from workbench.model.edn import Keyword
from workbench.model.history import HistoryError, Op, completed_operations, operations
from workbench.store.history import histories, read_history, to_edn, to_txt

# As written by Maelstrom 0.2.4. Keys can appear in any order, and there may be extra ones.
MAELSTROM = r"""
{:process 0, :type :invoke, :f :write, :value [0 2], :index 0, :time 3331862}
{:type :invoke, :f :read, :value [0 nil], :time 3340000, :process 1, :index 1}
{:process :nemesis, :type :info, :f :start-partition, :value :majority, :time 3350000, :index 2}
{:type :ok, :f :write, :value [0 2], :time 4331862, :process 0, :index 3, :node "n0"}
{:type :invoke, :f :cas, :value [0 [3 1]], :time 5000000, :process 0, :index 6}
{:type :fail, :f :cas, :value [0 [3 1]], :time 5100000, :process 0, :index 7,
 :error [:precondition-failed "expected 3, but had 2"]}
{:type :info, :f :read, :value [0 nil], :time 6200000, :process 1, :index 9, :error :net-timeout}
"""
RECORDS = MAELSTROM.replace("{:process", "#jepsen.history.Op{:process").replace("\n{", "\n#a.B{")
OPS = [
    Op(0, "invoke", "write", [0, 2], 3331862, 0),
    Op(1, "invoke", "read", [0, None], 3340000, 1),
    Op("nemesis", "info", "start-partition", Keyword("majority"), 3350000, 2),
    Op(0, "ok", "write", [0, 2], 4331862, 3, extras={Keyword("node"): "n0"}),
    Op(0, "invoke", "cas", [0, [3, 1]], 5000000, 6),
    Op(0, "fail", "cas", [0, [3, 1]], 5100000, 7, MISMATCH),
    Op(1, "info", "read", [0, None], 6200000, 9, Keyword("net-timeout")),
]
TXT = "".join(f"{to_txt(op)}\n" for op in OPS)


def test_writes_events_in_jepsens_formats() -> None:
    assert to_edn(OPS[3]) == (
        '{:index 3, :time 4331862, :type :ok, :process 0, :f :write, :value [0 2], :node "n0"}'
    )
    assert to_edn(OPS[5]).endswith(', :error [:precondition-failed "expected 3, but had 2"]}')
    assert to_txt(OPS[2]) == ":nemesis\t:info\t:start-partition\t:majority"
    assert to_txt(OPS[6]) == "1\t:info\t:read\t[0 nil]\t:net-timeout"


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(MAELSTROM, id="maps"),
        pytest.param(f"[{MAELSTROM}]", id="vector"),
        pytest.param(f"({MAELSTROM})", id="list"),
        pytest.param(RECORDS, id="records"),
        pytest.param("\n".join(map(to_edn, OPS)), id="ours"),
        pytest.param(gzip.compress(MAELSTROM.encode()), id="gzipped"),
        pytest.param(MAELSTROM + '{:type :fail, :error "exp', id="truncated"),
        pytest.param(MAELSTROM.replace("\n", "\r\n"), id="CRLF"),
        pytest.param(f"\ufeff; a comment\n,{MAELSTROM}", id="BOM and comment"),
    ],
)
def test_reads_history_edn(tmp_path: Path, text: str | bytes) -> None:
    assert read_history(written(tmp_path, text)) == OPS


@pytest.mark.parametrize(
    "prefix",
    [
        "",
        "   ",
        "INFO  jepsen.util - ",
        "INFO [2014-05-06 07:08:09,123] worker 1 - jepsen.util ",
        "2021-02-26 23:39:01,300{GMT}\tINFO\t[jepsen worker 1] jepsen.util: ",
    ],
)
@pytest.mark.parametrize("gap", ["\t", "    "])
def test_reads_the_text_format_with_and_without_a_log_prefix(
    tmp_path: Path, prefix: str, gap: str
) -> None:
    lines = [prefix + line.replace("\t", gap) for line in TXT.splitlines()]
    text = "\n".join(["Running test lin-kv:", *lines, "Everything looks good!", ""])
    ops = read_history(written(tmp_path, text))
    assert "".join(f"{to_txt(op)}\n" for op in ops) == TXT
    assert [op.index for op in ops] == [*range(len(OPS))]  # indexes are assigned in order


@pytest.mark.parametrize(("line", "whole"), [("1 :ok :read [0 1]", 1), ("1 :ok :read [0", 0)])
def test_a_truncated_last_line_is_skipped(tmp_path: Path, line: str, whole: int) -> None:
    assert len(read_history(written(tmp_path, f"1 :invoke :read [0 nil]\n{line}"))) == 1 + whole


def test_reads_one_history_per_line(tmp_path: Path) -> None:
    path = written(tmp_path, f"[{to_edn(OPS[0])}]\n\n; a comment\n[]\n[{{:type 1}}]\n")
    single, none, bad = histories(path)
    assert (single.line, single.ops(), none.line, none.ops()) == (1, OPS[:1], 4, [])
    with pytest.raises(HistoryError, match="line 5: event 1 is malformed"):
        bad.ops()
    with pytest.raises(HistoryError, match=r"expected one history in .*, but found 3"):
        read_history(path)


@pytest.mark.parametrize("entries", ["", ":process 0,", ":f :txn,", ":process 0, :f :txn,"])
def test_reads_transactions_as_in_elles_readme(tmp_path: Path, entries: str) -> None:
    path = written(tmp_path, f"{{{entries} :type :ok, :value [[:append 1 1] [:r 2 [1]]]}}")
    (op,) = completed_operations(read_history(path))
    assert (op.process, op.f, op.completion) == (0, "txn", op.invocation)
    assert len(operations([op.completion])) == 1


EVENTS = (
    '{"process": 0, "type": "invoke", "f": "txn", "value": [["r", "x", null]]}',
    '{"process": "nemesis", "type": "info", "f": "kill", "value": null}',
    '{"process": 0, "type": "ok", "f": "txn", "value": [["r", "x", [1]]], "index": 5}',
)


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(EVENTS),
        f"[{', '.join(EVENTS)}]",
        " [\n" + ",\n".join(EVENTS) + "\n]\n",
        "\n".join(EVENTS) + '\n{"process": 0, "ty',
        re.sub(r'"(\w{2,}|r)"', r'":\1"', "\n".join(EVENTS)),
    ],
    ids=["lines", "array", "multi-line array", "truncated", "keywords with colons"],
)
def test_reads_json(tmp_path: Path, text: str) -> None:
    assert read_history(written(tmp_path, text)) == [
        Op(0, "invoke", "txn", [[Keyword("r"), "x", None]], 0, 0),
        Op("nemesis", "info", "kill", None, 0, 1),
        Op(0, "ok", "txn", [[Keyword("r"), "x", [1]]], 0, 5),
    ]


@pytest.mark.parametrize(
    ("f", "type", "value"), [("add", "ok", 7), ("txn", "fail", 7), ("txn", "ok", None)]
)
def test_a_completion_inherits_its_value_except_in_an_ok_transaction(
    tmp_path: Path, f: str, type: str, value: int | None
) -> None:
    invocation = f'{{"process": 0, "type": "invoke", "f": "{f}", "value": 7}}'
    _, op = read_history(written(tmp_path, f'{invocation}\n{{"process": 0, "type": "{type}"}}'))
    assert (op.f, op.value) == (f, value)


@pytest.mark.parametrize("without", ["", ":invoke", ":ok"])
def test_the_key_field_is_moved_into_the_value(tmp_path: Path, without: str) -> None:
    lines = [
        f"{{:process 0, :type {type}, :f {f}, :value {value}{', :key 7' * (type != without)}}}"
        for type, f, value in (
            (":invoke", ":add", 1),
            (":ok", ":add", 1),
            (":invoke", ":read", "nil"),
            (":ok", ":read", "[1 2]"),
        )
    ]
    ops = read_history(written(tmp_path, "\n".join(lines)))
    assert [op.value for op in ops] == [[7, 1], [7, 1], [7, None], [7, [1, 2]]]
    lines += ["{:process 1, :type :invoke, :f :read}"]
    with pytest.raises(HistoryError, match="the read at index 4 has no :key"):
        read_history(written(tmp_path, "\n".join(lines)))


def test_history_edn_is_preferred_in_a_folder(tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match=r"has no history\.edn"):
        read_history(tmp_path)
    (tmp_path / "history.txt").write_text(TXT.splitlines(keepends=True)[0])
    assert len(read_history(tmp_path)) == 1
    (tmp_path / "history.edn").write_text(MAELSTROM)
    assert read_history(tmp_path) == OPS


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"hello\nworld\n", "no history found"),
        (MAELSTROM.encode("utf-16"), "no history found .* Expected UTF-8"),
        (gzip.compress(b"0 :invoke :read nil\n", mtime=0)[:-9], "cannot read .*: Compressed"),
        (b"{:a 1}\n", ":type must be a keyword .*, not nil. Got {:a 1}, expected a map like"),
        (b"{:type :invoke, :f :read, :process true}", ":process must be an integer, not true"),
        (b"{:type :begin, :f :read, :process 1}", "or info, not begin"),
        (
            b'{"type": "invoke"}\n{"type": 1}',
            "line 1: event 1 is malformed: :process must be an integer, not nil",
        ),
        (b'[{"type": null}]', ":type must be a keyword"),
        (b'{"type": "done", "f": "a", "process": 1}', "ok, fail or info, not done"),
        (b"[7]", "not a map. Got 7"),
        (b"\n{:type :invoke, :f 1x}", "line 2"),
        (
            b"{:type :invoke, :f :read, :process 1, :index 3}\n"
            b"{:type :ok, :f :read, :process 1, :index 3}",
            ":index must be greater than 3",
        ),
        (b"0 :invoke :write 1\n0 :ok :write [1\n0 :ok :write 1", "line 2: "),
        (
            b"{:type :invoke, :f :read, :process 1}\n{:type :ok\n{:type :ok}",
            "line 2: unclosed {",
        ),
        (b'{:type :invoke, :f :read, :process 1}\n{:error "a}\n{:error "b"}', "line 2: unclosed {"),
    ],
)
def test_malformed_files_are_reported_with_a_location(
    tmp_path: Path, content: bytes, problem: str
) -> None:
    with pytest.raises(HistoryError, match=problem):
        read_history(written(tmp_path, content))


def test_the_error_column_may_be_any_text(tmp_path: Path) -> None:
    (op,) = read_history(written(tmp_path, "0 :info :write 1 lost (again\n"))
    assert op.value == 1 and op.error.endswith("lost (again")

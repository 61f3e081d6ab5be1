"""Histories: ours look like Jepsen's, and its files are read in all their forms."""

from __future__ import annotations

import gzip
import re
from pathlib import Path

import pytest

from test_workbench.support.histories import MISMATCH, events, written
from workbench.model.edn import Keyword
from workbench.model.history import HistoryError, Op, by_key, operations, paired, shorten
from workbench.store.history import histories, read_history, to_edn, to_txt

# As Maelstrom 0.2.4 writes it; keys of the maps come in any order, and there may be more.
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


def test_writes_the_lines_of_jepsen() -> None:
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
        pytest.param(MAELSTROM + '{:type :fail, :error "exp', id="cut off"),
        pytest.param(MAELSTROM.replace("\n", "\r\n").encode("utf-16"), id="of PowerShell"),
        pytest.param(f"\ufeff; of Jepsen\n,{MAELSTROM}", id="after a comment"),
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
def test_reads_columns_with_and_without_a_loggers_prefix(
    tmp_path: Path, prefix: str, gap: str
) -> None:
    lines = [prefix + line.replace("\t", gap) for line in TXT.splitlines()]
    text = "\n".join(["Running test lin-kv:", *lines, "Everything looks good!", ""])
    ops = read_history(written(tmp_path, text))
    assert "".join(f"{to_txt(op)}\n" for op in ops) == TXT
    assert [op.index for op in ops] == [*range(len(OPS))]  # as in history.edn


@pytest.mark.parametrize(("line", "whole"), [("1 :ok :read [0 1]", 1), ("1 :ok :read [0", 0)])
def test_a_last_line_that_is_cut_off_is_left_out(tmp_path: Path, line: str, whole: int) -> None:
    assert len(read_history(written(tmp_path, f"1 :invoke :read [0 nil]\n{line}"))) == 1 + whole


def test_each_line_that_is_a_vector_is_a_history(tmp_path: Path) -> None:
    path = written(tmp_path, f"[{to_edn(OPS[0])}]\n\n; a comment\n[]\n[{{:type 1}}]\n")
    single, none, bad = histories(path)
    assert (single.line, single.ops(), none.line, none.ops()) == (1, OPS[:1], 4, [])
    with pytest.raises(HistoryError, match="line 5: entry 1 is not an event"):
        bad.ops()
    with pytest.raises(HistoryError, match="holds 3 histories, a line each, where one is wanted"):
        read_history(path)


@pytest.mark.parametrize("entries", ["", ":process 0,", ":f :txn,", ":process 0, :f :txn,"])
def test_reads_transactions_as_in_elles_readme(tmp_path: Path, entries: str) -> None:
    path = written(tmp_path, f"{{{entries} :type :ok, :value [[:append 1 1] [:r 2 [1]]]}}")
    ((op, begun),) = paired(read_history(path))
    assert (op.process, op.f, op) == (0, "txn", begun)
    assert len(operations([op])) == 1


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
    ],  # made of EDN, and the colons were kept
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
def test_a_completion_may_lack_all_but_the_result_of_a_transaction(
    tmp_path: Path, f: str, type: str, value: int | None
) -> None:
    invocation = f'{{"process": 0, "type": "invoke", "f": "{f}", "value": 7}}'
    _, op = read_history(written(tmp_path, f'{invocation}\n{{"process": 0, "type": "{type}"}}'))
    assert (op.f, op.value) == (f, value)


@pytest.mark.parametrize("without", ["", ":invoke", ":ok"])
def test_a_field_key_is_read_as_a_part_of_the_value(tmp_path: Path, without: str) -> None:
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
    with pytest.raises(HistoryError, match="the read at index 4 has no field key, which other"):
        read_history(written(tmp_path, "\n".join(lines)))


def test_a_folder_stands_for_the_best_history_in_it(tmp_path: Path) -> None:
    with pytest.raises(HistoryError, match=r"holds no history\.edn"):
        read_history(tmp_path)
    (tmp_path / "history.txt").write_text(TXT.splitlines(keepends=True)[0])
    assert len(read_history(tmp_path)) == 1
    (tmp_path / "history.edn").write_text(MAELSTROM)
    assert read_history(tmp_path) == OPS


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"hello\nworld\n", "no operation that `maelstrom check` can read. It reads EDN"),
        (b"\xff\xfe\x00", "no operation"),
        (gzip.compress(b"0 :invoke :read nil\n", mtime=0)[:-9], "cannot be read: Compressed"),
        (
            b"{:a 1}\n",
            "entry 1 is not an event: :type must be a keyword, or a string in "
            "JSON, not nil: {:a 1}",
        ),
        (b"{:type :invoke, :f :read, :process true}", ":process must be an integer, not true"),
        (b"{:type :begin, :f :read, :process 1}", "or info, not begin"),
        (
            b'{"type": "invoke"}\n{"type": 1}',
            'line 1: entry 1 is not an event: :process must be an integer, not nil: {"type" "inv',
        ),
        (b'[{"type": null}]', 'a string in JSON, not nil: {"type" nil}'),
        (b'{"type": "done", "f": "a", "process": 1}', 'ok, fail or info, not done: {"ty'),
        (b"[7]", "it must be a map: 7"),
        (b"\n{:type :invoke, :f 1x}", "line 2"),
        (
            b"{:type :invoke, :f :read, :process 1, :index 3}\n"
            b"{:type :ok, :f :read, :process 1, :index 3}",
            "each index must be greater",
        ),
        (b"0 :invoke :write 1\n0 :ok :write [1\n0 :ok :write 1", "line 2: "),
        (
            b"{:type :invoke, :f :read, :process 1}\n{:type :ok\n{:type :ok}",
            "line 2: unclosed {",
        ),
        (b'{:type :invoke, :f :read, :process 1}\n{:error "a}\n{:error "b"}', "line 2: unclosed {"),
    ],
)
def test_an_error_says_where_a_file_is_wrong(tmp_path: Path, content: bytes, problem: str) -> None:
    with pytest.raises(HistoryError, match=problem):
        read_history(written(tmp_path, content))


def test_invocations_and_completions_make_operations() -> None:
    ops = events(
        (0, "invoke", "read", None),
        (1, "invoke", "write", 3),
        (1, "ok", "write", 3),
        (0, "ok", "read", 3),
        (0, "invoke", "cas", [1, 2]),
        (1, "invoke", "read", None),
        (0, "fail", "cas", None, Keyword("timed-out")),
        (1, "info", "read", None, Keyword("net-timeout")),
        (2, "invoke", "write", 4),
    )
    summaries = [
        (str(op), op.type, op.start_index, op.end_index, op.error) for op in operations(ops)
    ]
    assert summaries == [
        ("read 3", "ok", 0, 3, None),
        ("write 3", "ok", 1, 2, None),
        ("cas 1 to 2", "fail", 4, 6, Keyword("timed-out")),
        ("read nil", "info", 5, None, Keyword("net-timeout")),
        ("write 4", "info", 8, None, None),
    ]
    pairs = [(op.index, begun.index) for op, begun in paired(ops)]
    assert pairs == [(2, 1), (3, 0), (6, 4), (7, 5)]


@pytest.mark.parametrize(
    ("ops", "problem"),
    [
        ([(0, "ok", "read", 1)], "process 0 completes a read at index 0 without a matching"),
        ([(0, "invoke", "read", None), (0, "ok", "write", 1)], "completes a write at index 1"),
        ([(0, "invoke", "cas", [1, 2, 3])], "the cas at index 0 must be [from to], not [1 2 3]"),
    ],
)
def test_events_that_make_no_operation_are_named(
    ops: list[tuple[object, ...]], problem: str
) -> None:
    with pytest.raises(HistoryError, match=re.escape(problem)):
        operations(events(*ops))


def test_splits_a_history_by_key() -> None:
    values = {key: [op.value for op in ops] for key, ops in by_key(OPS).items()}
    assert values == {0: [2, None, 2, [3, 1], [3, 1], None]}
    single = events((0, "invoke", "write", [1, 2]), (0, "invoke", "read", None))
    assert by_key(single) == {None: single}  # the read shows that the pair is a value
    with pytest.raises(HistoryError, match=r"the cas at index 1 has .*not \[key \[from to\]\]"):
        by_key(events((0, "invoke", "read", [0, None]), (1, "invoke", "cas", [0, 5])))


def test_the_middle_of_a_long_text_is_left_out() -> None:
    assert shorten("0123456789", 10) == "0123456789"
    assert shorten("0123456789", 9) == "012345…89"

"""Tests that buggy nodes reliably fail, and that a run with nothing to check does not pass."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.findings import codes, find
from support.simulated import ECHO, findings, problems, simulate
from workbench import workloads
from workbench.cli.check import check_path
from workbench.clock import Interrupted
from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.report.summary import results_map
from workbench.run.runner import check_run

PARTIAL_GOSSIP = """
seen = set()

def add(msg):
    new = msg["body"].get("message", msg["body"].get("element"))
    seen.add(new)
    node.broadcast({"type": "gossip", "new": new})
    node.reply(msg, {"type": msg["body"]["type"] + "_ok"})

node.on("add", add)
node.on("broadcast", add)
node.on("topology", lambda msg: node.reply(msg, {"type": "topology_ok"}))

@node.on("read")
def read(msg):
    node.reply(msg, {"type": "read_ok", FIELD: sorted(seen)})

@node.on("gossip")
def gossip(msg):
    if node.node_id RECEIVES_GOSSIP:
        seen.add(msg["body"]["new"])
"""


@pytest.mark.parametrize("clients", [5, 10])
@pytest.mark.parametrize("receivers", ["!= 'n0'", "!= 'n4'", "== 'n0'", "== 'n2'", "== 'n4'"])
@pytest.mark.parametrize("workload", ["broadcast", "g-set"])
def test_missing_elements_fail_the_run_whichever_node_lacks_them(
    workload: str, receivers: str, clients: int, tmp_path: Path
) -> None:
    """Maelstrom notices only if the last read happens to go to a node that lacks an element."""
    field = repr("messages" if workload == "broadcast" else "value")
    args = f"-w {workload} --node-count 5 --time-limit 3 --rate 20 --concurrency {clients}"
    program = PARTIAL_GOSSIP.replace("FIELD", field).replace("RECEIVES_GOSSIP", receivers)
    assert check_run(simulate(tmp_path, program, args)).valid is False


def test_partitions_that_would_isolate_no_node_are_not_generated(tmp_path: Path) -> None:
    """With three nodes, a minority-third partition would have an empty side."""
    args = "-w echo --node-count 3 --time-limit 99 --nemesis partition --nemesis-interval 2"
    kinds = {
        op.value
        for op in simulate(tmp_path, ECHO, args).history
        if op.f == "start-partition" and isinstance(op.value, Keyword)
    }
    assert {kind.name for kind in kinds} == {"one", "majority", "majorities-ring"}


RACY_COUNTER = """
@node.on("add", blocking=True)
def add(msg):
    write = {"type": "write", "key": "sum", "value": value() + msg["body"]["delta"]}
    node.sync_rpc("lin-kv", write)
    node.reply(msg, {"type": "add_ok"})

@node.on("read", blocking=True)
def read(msg):
    node.reply(msg, {"type": "read_ok", "value": value()})

def value():
    try:
        return node.sync_rpc("lin-kv", {"type": "read", "key": "sum"})["value"]
    except RPCError:
        return 0
"""


@pytest.mark.parametrize("seed", range(2))
def test_a_race_is_detected_even_without_latency(seed: int, tmp_path: Path) -> None:
    args = f"-w g-counter --node-count 3 --time-limit 3 --rate 500 --seed {seed}"
    assert check_run(simulate(tmp_path, RACY_COUNTER, args)).valid is False


def test_a_history_without_ok_operations_is_unknown(tmp_path: Path) -> None:
    path = tmp_path / "history.txt"
    path.write_text("0 :invoke :write 1\n0 :fail :write 1 :no-table\n" * 3)
    (judgement,) = check_path(path)
    assert judgement.verdict.valid is None
    assert codes(judgement.verdict.reasons) == ["no-ok-operations"]


ARBITRARY_REPLIES = """
VALUES = [None, True, 0, -1, 1.5, 10**30, "", "x", "1", [], [1], [None], [[]], [[1]], [[1, 2]],
          [["a", 2]], [[1, [2]]], [[0, {}]], [["r", 1, 2]], [["r", [1], 2]], [["r", {}, [[1]]]],
          [["append", [2], {}]], [["w", [], []]], [{}], {}, {"0": 1}, {"0": None}, {"x": "y"}]
FIELDS = {"echo": "echo", "generate": "id", "send": "offset", "poll": "msgs", "txn": "txn",
          "list_committed_offsets": "offsets"}
count = START

def reply(msg):
    global count
    count += 1
    value, request = VALUES[count % len(VALUES)], msg["body"]
    if request["type"] == "txn" and count % 3:
        value = [[f, key, new if f != "r" else value] for f, key, new in request["txn"]]
    if request["type"] == "poll" and count % 3:
        value = {key: value for key in request["offsets"]}
    field = {"read": READ, **FIELDS}.get(request["type"])
    node.reply(msg, {"type": request["type"] + "_ok", **({field: value} if field else {})})

for type in (*FIELDS, "topology", "broadcast", "read", "add", "write", "cas", "commit_offsets"):
    node.on(type, reply)
"""


@pytest.mark.parametrize("workload", workloads.WORKLOADS)
def test_any_json_in_a_reply_can_be_checked(
    workload: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A value that the workload cannot use is reported as a malformed reply.

    A new workload must add its requests to ARBITRARY_REPLIES, with the field of each reply.
    """
    read = "messages" if workload == "broadcast" else "value"
    for start in range(0, 28, 7):
        program = f"START, READ = {start}, {read!r}\n{ARBITRARY_REPLIES}"
        run = simulate(tmp_path, program, f"-w {workload} --time-limit 3 --rate 60")
        explanation = findings(run)
        edn.loads(edn.dumps(results_map(run, explanation)))
        assert not problems(run)
        accepts_any_value = workload in ("echo", "unique-ids", "lin-kv")
        assert accepts_any_value or "malformed-reply" in codes(explanation)
        assert not capsys.readouterr().err


def test_an_interrupted_analysis_is_unknown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*args: object) -> None:
        raise Interrupted("SIGINT")

    run = simulate(tmp_path, ECHO, "-w echo --time-limit 1")
    monkeypatch.setattr("workbench.run.runner.check_history", interrupt)
    find(findings(run), "interrupted", case="analysis", by="SIGINT")
    assert run.valid is None

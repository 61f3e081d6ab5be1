"""A green run can be trusted: what is broken fails each time, and nothing else is called valid."""

from __future__ import annotations

from pathlib import Path

import pytest

from test_workbench.support.findings import codes
from test_workbench.support.simulated import ECHO, findings, problems, simulate
from workbench import workloads
from workbench.cli.check import check_path
from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.report.summary import results_map
from workbench.workloads import check_history, check_run

DEAF = """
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
    node.reply(msg, {"type": "read_ok", ANSWER: sorted(seen)})

@node.on("gossip")
def gossip(msg):
    if node.node_id HEARS:
        seen.add(msg["body"]["new"])
"""


@pytest.mark.parametrize("clients", [5, 10])
@pytest.mark.parametrize("hears", ["!= 'n0'", "!= 'n4'", "== 'n0'", "== 'n2'", "== 'n4'"])
@pytest.mark.parametrize("workload", ["broadcast", "g-set"])
def test_nodes_that_lack_elements_fail_the_run(
    workload: str, hears: str, clients: int, tmp_path: Path
) -> None:
    """Whichever nodes they are. Maelstrom leaves it to chance whose read is the last one."""
    answer = repr("messages" if workload == "broadcast" else "value")
    words = f"-w {workload} --node-count 5 --time-limit 3 --rate 20 --concurrency {clients}"
    program = DEAF.replace("ANSWER", answer).replace("HEARS", hears)
    assert check_run(simulate(tmp_path, program, words)).valid is False


def test_a_partition_cuts_something(tmp_path: Path) -> None:
    """Less than a third of three nodes is no node, so that kind is not drawn."""
    words = "-w echo --node-count 3 --time-limit 99 --nemesis partition --nemesis-interval 2"
    kinds = {
        op.value
        for op in simulate(tmp_path, ECHO, words).history
        if op.f == "start-partition" and isinstance(op.value, Keyword)
    }
    assert {kind.name for kind in kinds} == {"one", "majority", "majorities-ring"}


RACING = """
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
def test_a_race_shows_without_any_latency(seed: int, tmp_path: Path) -> None:
    words = f"-w g-counter --node-count 3 --time-limit 3 --rate 500 --seed {seed}"
    assert check_run(simulate(tmp_path, RACING, words)).valid is False


def test_without_an_ok_operation_a_history_is_unknown(tmp_path: Path) -> None:
    path = tmp_path / "history.txt"
    path.write_text("0 :invoke :write 1\n0 :fail :write 1 :no-table\n" * 3)
    (judgement,) = check_path(path)
    assert judgement.verdict.valid is None
    assert codes(judgement.verdict.reasons) == ["no-ok-operations"]


def test_an_echo_is_compared_with_the_payload_in_the_reply() -> None:
    reply = edn.keyed({"echo": "x", "type": "echo_ok", "in_reply_to": 1})
    ops = [Op(0, "invoke", "echo", "x", 0, 0), Op(0, "ok", "echo", reply, 0, 1)]
    assert check_history("echo", ops).valid
    assert check_history("echo", [Op(0, "invoke", "echo", "y", 0, 0), ops[1]]).valid is False


ANYTHING = """
VALUES = [None, True, 0, -1, 1.5, 10**30, "", "x", "1", [], [1], [None], [[]], [[1]], [[1, 2]],
          [["a", 2]], [[1, [2]]], [[0, {}]], [["r", 1, 2]], [["r", [1], 2]], [["r", {}, [[1]]]],
          [["append", [2], {}]], [["w", [], []]], [{}], {}, {"0": 1}, {"0": None}, {"x": "y"}]
FIELDS = {"echo": "echo", "generate": "id", "send": "offset", "poll": "msgs", "txn": "txn",
          "list_committed_offsets": "offsets"}
count = START

def reply(msg):
    global count
    count += 1
    value, asked = VALUES[count % len(VALUES)], msg["body"]
    if asked["type"] == "txn" and count % 3:
        value = [[f, key, new if f != "r" else value] for f, key, new in asked["txn"]]
    if asked["type"] == "poll" and count % 3:
        value = {key: value for key in asked["offsets"]}
    field = {"read": READ, **FIELDS}.get(asked["type"])
    node.reply(msg, {"type": asked["type"] + "_ok", **({field: value} if field else {})})

for type in (*FIELDS, "topology", "broadcast", "read", "add", "write", "cas", "commit_offsets"):
    node.on(type, reply)
"""


@pytest.mark.parametrize("workload", workloads.WORKLOADS)
def test_any_json_in_a_reply_can_be_checked(
    workload: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A value that the workload cannot use is reported as a malformed reply.

    A new workload must add its requests to ANYTHING, each with the field of its reply.
    """
    read = "messages" if workload == "broadcast" else "value"
    for start in range(0, 28, 7):
        program = f"START, READ = {start}, {read!r}\n{ANYTHING}"
        run = simulate(tmp_path, program, f"-w {workload} --time-limit 3 --rate 60")
        explanation = findings(run)
        edn.loads(edn.dumps(results_map(run, explanation)))
        assert not problems(run)
        takes_all = workload in ("echo", "unique-ids", "lin-kv")
        assert takes_all or "malformed-reply" in codes(explanation)
        assert not capsys.readouterr().err

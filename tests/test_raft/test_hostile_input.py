"""Hostile input never crashes a node, and each invalid request gets a descriptive error."""

from __future__ import annotations

import json
import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raft import MAX_NESTING
from support import ROOT
from tools.cluster import RaftCluster, write
from tools.world import World
from workbench.run.virtual_node import Exited

KEY = "a key cannot be a list, an object"
TXN = r'expected \["r", "w" or "append", key, value\]'
MISSING = "the field '{}' is missing"
FIELDS = "type must be a string and msg_id an integer"
DEEP = "nested over 100 levels deep"
SERVERS = "only servers may send "


def nested(levels: int) -> Any:
    value: Any = 1
    for level in range(levels):
        value = [value] if level % 2 else {"a": value}
    return value


# Invalid requests. Each key is the JSON fields of a body, and its value a regex for the error text.
REQUESTS = {
    '"type": "read"': MISSING.format("key"),
    '"type": "write", "key": 1': MISSING.format("value"),
    '"type": "cas", "key": "one", "to": 2': MISSING.format("from"),
    '"type": "txn"': MISSING.format("txn"),
    '"type": "read", "key": [1]': KEY,
    '"type": "write", "key": {"a": 1}, "value": 1': KEY,
    '"type": "txn", "txn": [["w", [1], 1]]': KEY,
    '"type": "txn", "txn": 5': "txn must be a list of at most 1,000 operations, not 5",
    f'"type": "txn", "txn": {10**100}': r"operations, not 10{99}\.\.\.",
    f'"type": "read", "key": {10**100}': r"over 64 bits: 10{99}\.\.\.",
    '"type": "txn", "txn": [["r", 1]]': TXN,
    '"type": "txn", "txn": [["fly", 1, 2]]': TXN,
    '"type": "txn", "txn": [["append", "one", 2]]': "its value 1 is not a list",
    '"type": "fly"': "has no handler for 'fly'",
    '"type": 5': FIELDS,
    '"type": null, "key": 1': FIELDS,
    '"key": 1': FIELDS,
    '"type": "init"': "node_ids must be strings, node_id one of them",
    '"type": "init", "node_id": "n7", "node_ids": ["n7"]': "this is n. of .* already",
    '"type": "append_entries", "term": 99, "entries": []': SERVERS + "append_entries",
    '"type": "request_vote", "term": -1': SERVERS + "request_vote",
    '"type": "install_snapshot", "snapshot": 5': SERVERS + "install_snapshot",
    '"type": "forward", "requests": [[0, "c1", {}]]': SERVERS + "forward",
    '"type": "probe", "cluster": [1, true]': SERVERS + "probe",
    f'"type": "write", "key": 1, "value": {json.dumps(nested(MAX_NESTING + 1))}': DEEP,
}
# Lines that get no reply
NOT_REQUESTS = [
    "",
    "{",
    "[]",
    "7",
    "null",
    '"text"',
    "\0",
    "{}" * 9,
    "[" * 9999,
    '{"src": "c1"}',
    '{"src": "c1", "body": 5}',
    '{"src": 5, "body": {"type": "read", "msg_id": 1}}',
    '{"src": "c1", "body": {"type": "read", "msg_id": [1]}}',
    '{"src": "c1", "body": {"type": "write", "key": 1, "value": 1}}',  # no msg_id
    '{"src": "c1", "body": {"type": "read_ok", "in_reply_to": {}, "msg_id": 1}}',
    *(
        f'{{"src": "c1", "body": {{"type": "write", "key": 1, "value": {value}, "msg_id": 1}}}}'
        for value in ("1e999", "NaN", "9" * 5000)
    ),
]


def test_nodes_survive_ten_thousand_hostile_lines_and_explain_each_error(
    tmp_path: Path,
) -> None:
    cluster, rng = RaftCluster(folder=tmp_path), Random(1)
    cluster.until(cluster.leader)
    cluster.ask("n0", {"type": "write", "key": "one", "value": 1})
    for first in range(0, 10_000, 100):
        lines: dict[str, list[str]] = {node_id: [] for node_id in cluster.ids}
        expected = {}
        for number in range(first, first + 100):
            fields, pattern = rng.choice([*REQUESTS.items()])
            line = f'{{"src": "h{number}", "body": {{{fields}, "msg_id": {number}}}}}'
            match rng.randrange(4):
                case 0:
                    line = line[: rng.randrange(len(line) - 1)]
                case 1:
                    line = rng.choice(NOT_REQUESTS)
                case _:
                    expected[number] = pattern
            lines[rng.choice(cluster.ids)].append(line)
        for node_id in cluster.ids:
            cluster.nodes[node_id].read("\n".join(lines[node_id]).encode())
        cluster.advance(0.5)
        texts = {reply["body"]["in_reply_to"]: reply["body"]["text"] for reply in cluster.inbox}
        cluster.inbox.clear()
        assert texts.keys() == expected.keys()
        for number, pattern in expected.items():
            assert re.search(pattern, texts[number])
    for node_id in cluster.ids:
        assert "Traceback" not in "".join(cluster.nodes[node_id].log_lines)
        assert cluster.ask(node_id, {"type": "read", "key": "one"}) == {
            "type": "read_ok",
            "value": 1,
        }


@pytest.mark.parametrize(
    "fields",
    [
        '"type": "write", "key": 1, "value": %s',
        '"type": "write", "key": %s, "value": 1',
        '"type": "cas", "key": 1, "from": %s, "to": 1',
        '"type": "txn", "txn": %s',
        '"type": "read", "key": 1, "unknown": %s',
        '"type": %s',
        '"type": "init", "node_id": %s, "node_ids": ["n0"]',
    ],
)
def test_no_depth_of_nesting_stops_a_node(fields: str) -> None:
    """Some depths are just small enough to be parsed, and too large for any further recursion."""
    cluster = RaftCluster(1)
    for depth in [*range(800, 1_600), 9_000, 10_000]:
        body = fields % ("[" * depth + "]" * depth)
        cluster.nodes["n0"].read(f'{{"src": "c1", "body": {{{body}, "msg_id": 0}}}}'.encode())
    assert cluster.ask("n0", write(1)) == {"type": "write_ok"}


def test_an_unexpected_exception_stops_the_node_before_it_saves_or_sends(tmp_path: Path) -> None:
    world = World()
    for node_id in ("n0", "n1"):
        world.run(node_id, ROOT / "raft.py", "--data-dir", str(tmp_path))
    world.init()
    world.advance(2)
    saved = (tmp_path / "n1.raft").read_bytes()
    world.request("n0", write(1))
    (append,) = world.mail
    world.mail.clear()
    append["body"] |= {"term": 9, "leader_commit": "fails after the log has changed"}
    with pytest.raises(Exited, match="TypeError"):
        world.nodes["n1"].receive(append)
    assert not world.mail and (tmp_path / "n1.raft").read_bytes() == saved


def test_a_value_nested_a_hundred_levels_deep_is_replicated_and_stored(tmp_path: Path) -> None:
    cluster, value = RaftCluster(folder=tmp_path), nested(100)
    assert cluster.ask("n1", {"type": "write", "key": 1, "value": value}) == {"type": "write_ok"}
    cluster.advance(1)
    assert cluster.values() == [value] * 3
    cluster.start(*cluster.ids)
    assert cluster.ask("n2", {"type": "read", "key": 1}) == {"type": "read_ok", "value": value}

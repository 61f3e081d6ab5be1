"""A cluster of one node answers a script as the chapter's server does, and in the same order."""

from __future__ import annotations

import json
import subprocess
import sys
from itertools import pairwise
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

import raft
from node import MAX_TURN_OUTPUT, Body, Message, encode
from raft import Server
from tools.cluster import READ, WRITE_OK, RaftCluster, write
from tools.world import World
from workbench.run.virtual_node import Exited

INIT = {"type": "init", "node_id": "n0", "node_ids": ["n0"]}


def numbered(*bodies: Body) -> list[Message]:
    """Returns c1's requests with these bodies. Those that lack a msg_id get a distinct one."""
    return [{"src": "c1", "body": {"msg_id": -id, **body}} for id, body in enumerate(bodies, 1)]


def generate_script(rng: Random, length: int) -> list[Message]:
    """Returns valid and invalid requests from three clients, on a few keys."""

    def generate_body() -> Body:
        key, other_key = rng.choices([0, 1, 1.0, True, "x", None], k=2)
        value, other_value = rng.choices([0, 1, True, None, [], [1], {"b": 0.5, "a": "é"}], k=2)
        bodies: list[Body] = [
            {"type": "read", "key": key},
            {"type": "write", "key": key, "value": value},
            {"type": "cas", "key": key, "from": value, "to": other_value},
            {"type": "txn", "txn": [["r", key, None], ["r", other_key, None]]},
            {"type": "txn", "txn": [["r", key, None], ["append", other_key, value]]},
            {"type": "write", "key": key},
            {"type": "delete", "key": key},
        ]
        return rng.choice(bodies)

    script = numbered(*(generate_body() for _ in range(length)))
    return [message | {"src": rng.choice(["c1", "c2", "c3"])} for message in script]


def replies_of_the_chapter(script: list[Message]) -> list[Message]:
    world = World()
    world.add("n0", Server)
    world.init()
    world.nodes["n0"].receive(*script)
    return world.inbox


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("has_file", [False, True], ids=["in memory", "with a file"])
def test_a_single_node_answers_as_the_chapters_server_however_the_input_is_cut(
    has_file: bool, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limits are small, and the node stalls at random, as on a busy machine."""
    rng = Random(seed)
    monkeypatch.setattr(raft, "MAX_BACKLOG", 3)
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 1_000)
    monkeypatch.setattr(raft, "CHUNK_SIZE", 100)
    monkeypatch.setattr(raft, "sync", lambda descriptor: None)
    monkeypatch.setattr(raft.TimeSlice, "elapsed", lambda self: rng.choice([0, 0, 1]))
    script = generate_script(rng, 300)
    cuts = sorted(rng.sample(range(len(script)), rng.choice([1, 5, 50])))

    cluster = RaftCluster(1, tmp_path if has_file else None, is_blank=True)
    for start, end in pairwise([0, *cuts, len(script)]):
        messages = script[start:end]
        if start == 0 or (has_file and rng.random() < 0.3):  # a new process
            cluster.kill("n0")
            cluster.servers["n0"] = cluster.add("n0", lambda node: cluster.make_server("n0", node))
            messages.insert(rng.randint(0, len(messages)), *numbered(INIT))
        cluster.nodes["n0"].receive(*messages)
        assert len(cluster.inbox) == end
        cluster.advance(rng.choice([0, 0.002, 2]))
    assert encode(cluster.inbox) == encode(replies_of_the_chapter(script))


def test_a_single_node_answers_a_pipe_as_the_chapters_server(tmp_path: Path) -> None:
    script = numbered(INIT) + generate_script(Random(1), 3_000)
    text = "\n".join(map(json.dumps, script))
    expected, *outputs = (
        subprocess.check_output([sys.executable, raft.__file__, option], input=text, text=True)
        for option in ("--unreplicated", "--in-memory", f"--data-dir={tmp_path}")
    )
    assert expected.count("\n") == len(script)
    assert [output == expected for output in outputs] == [True, True]


def test_a_single_node_applies_pipelined_retries_once(tmp_path: Path) -> None:
    cluster = RaftCluster(1, tmp_path)
    first, second = ({**write(value), "msg_id": 1000 + value} for value in (1, 2))
    for _ in range(2):
        cluster.nodes["n0"].receive(*numbered(first, first, second, first, READ))
        replies = [
            message["body"].get("value", message["body"]["type"]) for message in cluster.inbox
        ]
        assert replies == [*["write_ok"] * 4, 2]
        cluster.inbox.clear()
        cluster.start("n0")


def test_a_single_node_answers_a_retry_without_writing_to_its_disk(tmp_path: Path) -> None:
    cluster, body = RaftCluster(1, tmp_path), {**write(7), "msg_id": 1000}
    cluster.ask("n0", body)
    with patch("os.pwrite", side_effect=OSError("disk full")):
        assert cluster.ask("n0", body) == WRITE_OK


@pytest.mark.parametrize(("size", "line_count"), [(1, 1), (3, 0)])
def test_only_a_single_node_logs_a_retry(size: int, line_count: int) -> None:
    cluster = RaftCluster(size)
    cluster.advance(1)
    cluster.nodes["n0"].log_lines.clear()
    for value in 1, 2, 1:
        assert cluster.ask("n0", {**write(value), "msg_id": 1000}) == WRITE_OK
    assert cluster.ask("n0", READ)["value"] == 2
    line = (
        "took the write from 'c1' with msg_id 1000 for a retry, and only repeated its reply; "
        "a new request needs a new msg_id"
    )
    assert cluster.nodes["n0"].log_lines == [line] * line_count


def test_a_single_node_refuses_a_write_without_a_msg_id() -> None:
    """Without one, a repeated write could not be told from a retry."""
    cluster = RaftCluster(1)
    cluster.nodes["n0"].receive({"src": "c1", "body": write(7)})
    assert "needs a msg_id" in cluster.log_of("n0") and cluster.ask("n0", READ)["code"] == 20


@pytest.mark.parametrize("read_count", [1, 20], ids=["small output", "large output"])
def test_a_single_node_shows_no_write_that_it_could_not_save(
    read_count: int, tmp_path: Path
) -> None:
    cluster = RaftCluster(1, tmp_path)
    assert cluster.ask("n0", write("old")) == WRITE_OK
    script = numbered(write("x" * (MAX_TURN_OUTPUT // 15)), *[READ] * read_count)
    with patch("os.pwrite", side_effect=OSError("disk full")), pytest.raises(Exited):
        cluster.nodes["n0"].receive(*script)
    assert not cluster.inbox
    cluster.start("n0")
    assert cluster.ask("n0", READ)["value"] == "old"

"""Tests for the seven guarantees in raft.py's docstring. Each name starts with the guarantee."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

import raft
from node import Body, Message, encode
from raft import Map
from tools.cluster import READ, WRITE_OK, RaftCluster, write
from workbench.run.virtual_node import Exited


def txn(*micro_ops: list[Any]) -> Body:
    return {"type": "txn", "txn": list(micro_ops)}


def started(size: int = 3, folder: Path | None = None, seed: int = 1) -> RaftCluster:
    cluster = RaftCluster(size, folder, seed=seed)
    cluster.advance(1)
    return cluster


def contents(cluster: RaftCluster) -> list[dict[Any, Any]]:
    return [dict(server.state_machine.map) for server in cluster.rafts.values()]


# 1. No request can take the cluster down

LARGE = "x" * 90_000
OVER_LIMIT = {
    "request": (write("x" * 100_000), 12),
    "key": ({"type": "read", "key": "x" * 100_001}, 12),
    "items": (write([[]] * 100_001), 12),
    "integer key": (txn(["w", 9 * (2**61 - 1), 1]), 12),
    "txn length": (txn(*[["r", 2, None]] * 1_001), 12),
    "value": (txn(["w", 2, 1], ["append", 1, LARGE]), 14),
    "reply": (txn(["w", 2, 1], *[["r", 1, None]] * 999), 14),
    "work of appends": (txn(*[["append", 1, 0]] * 999), 14),
}


@pytest.mark.parametrize(("body", "code"), OVER_LIMIT.values(), ids=OVER_LIMIT)
def test_no_request_can_take_the_cluster_down(body: Body, code: int, tmp_path: Path) -> None:
    cluster = started(folder=tmp_path)
    cluster.ask("n0", txn(["append", 1, LARGE]))
    assert cluster.ask("n1", body)["code"] == code
    cluster.start(*cluster.ids)
    cluster.advance(2)
    assert contents(cluster) == [{1: [LARGE]}] * 3


@pytest.mark.parametrize("body", [READ, txn(["r", 1, None])], ids=["reads", "entries"])
def test_no_request_can_take_the_cluster_down_by_making_a_turn_long(
    body: Body, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, apply = started(1), Map.apply

    def slow_apply(state: Map, op: Body) -> tuple[Map, Body]:
        cluster.time += raft.TIME_SLICE / 4.5
        return apply(state, op)

    monkeypatch.setattr(Map, "apply", slow_apply)
    bodies = [{**body, "msg_id": msg_id} for msg_id in range(20)]
    cluster.nodes["n0"].receive(*({"src": "c1", "dest": "n0", "body": body} for body in bodies))
    assert len(cluster.inbox) == 5
    cluster.advance(0.05)
    assert len(cluster.inbox) == 20


# 2. Retries and pipelining are safe

CAS = {"type": "cas", "key": 1, "from": 0, "to": 1, "msg_id": 1000}


@pytest.mark.parametrize(
    "body",
    [CAS, {**CAS, "from": 5}, {**write(1), "msg_id": 1000}, {**txn(["r", 1, 0]), "msg_id": 1000}],
)
def test_retries_and_pipelining_are_safe_at_any_node(body: Body, tmp_path: Path) -> None:
    cluster = started(folder=tmp_path)
    cluster.ask("n0", write(0))
    original = cluster.ask("n0", body)
    # n1 has not applied the original request yet, so it forwards the retry to the leader.
    assert cluster.ask("n1", body) == original
    cluster.ask("n0", write(5))
    cluster.start(*cluster.ids)
    reordered = dict(reversed(body.items()))
    assert [cluster.ask(node_id, reordered) for node_id in cluster.ids] == [original] * 3
    assert cluster.ask("n0", READ)["value"] == 5 and not cluster.inbox


def test_retries_and_pipelining_are_safe_with_300_writes_in_flight() -> None:
    cluster = started()
    msg_ids = [cluster.request(cluster.ids[key % 3], write(key, key)) for key in range(300)]
    cluster.advance(1)
    assert [*map(cluster.answer, msg_ids)] == [WRITE_OK] * 300
    assert contents(cluster) == [{key: key for key in range(300)}] * 3


@pytest.mark.parametrize("is_retry", [False, True], ids=["forwarded twice", "retried"])
def test_retries_and_pipelining_are_safe_after_eviction(
    is_retry: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A duplicate request is delayed until the original's reply has been evicted."""
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    cluster, body = started(), {**write("old"), "msg_id": 1000}
    if is_retry:
        cluster.ask("n0", body)
    cluster.request("n1", body)
    (late,) = cluster.mail
    if is_retry:
        cluster.mail.clear()
    for value in range(10):
        cluster.ask("n0", write(value))
    cluster.inbox.clear()
    cluster.mail.append(late)
    cluster.advance(1)
    assert cluster.values() == [9, 9, 9]
    assert [message["body"]["code"] for message in cluster.inbox] == [0]  # an indefinite error


def test_retries_and_pipelining_are_safe_if_a_retry_arrives_just_before_eviction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    cluster, body = started(), {**write("old"), "msg_id": 1000}
    for earlier in (body, write(1), write(2)):
        cluster.ask("n0", earlier)
    cluster.advance(1)
    cluster.request("n1", body)
    # This write evicts the original reply on the leader, so n1 must reply from its own cache.
    cluster.request("n0", write(3))
    cluster.advance(1)
    assert cluster.answer(1000) == WRITE_OK and cluster.values() == [3, 3, 3]


def test_retries_and_pipelining_are_safe_in_a_reused_data_dir(tmp_path: Path) -> None:
    """After a restart, a different request with an old msg_id is not mistaken for a retry.

    Replaying the log must not resend the old request's reply either.
    """
    cluster = started(folder=tmp_path)
    cluster.ask("n0", {**write("old"), "msg_id": 1000})
    cluster.start(*cluster.ids)
    assert cluster.ask("n0", {**write("new"), "msg_id": 1000}) == WRITE_OK
    assert cluster.ask("n0", READ)["value"] == "new" and not cluster.inbox


# 3. Values compare as JSON


@pytest.mark.parametrize(
    ("stored", "expected", "is_equal"),
    [
        (1, True, False),
        (False, 0, False),
        ([{"a": [True]}], [{"a": [1]}], False),
        ("1", 1, False),
        (1, 1.0, True),
        ({"a": [1, True], "b": None}, {"b": None, "a": [1.0, True]}, True),
    ],
)
def test_values_compare_as_json(stored: Any, expected: Any, is_equal: bool) -> None:
    _, res = Map({1: stored}).apply({"type": "cas", "key": 1, "from": expected, "to": 2})
    assert (res["type"] == "cas_ok") == is_equal


def test_values_compare_as_json_as_keys_and_in_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft, "LOG_KEPT", 0)
    cluster = started()
    cluster.cut("n2")
    for key, value in (1, "one"), (True, "true"), (0, "zero"), (False, "false"), (1.0, "1.0"):
        cluster.ask("n0", write(value, key))
    cluster.advance(1)
    cluster.heal()
    cluster.advance(1)
    assert "installed a snapshot" in cluster.log_of("n2")
    for server in cluster.rafts.values():
        values = [server.state_machine.map[key] for key in (1, True, 0, False)]
        assert values == ["1.0", "true", "zero", "false"]


# 4. Safety does not depend on clocks


@pytest.mark.parametrize("lease_reads", [False, True])
def test_safety_does_not_depend_on_clocks(lease_reads: bool) -> None:
    """A leader that is cut off and whose clock stops serves a stale read only with leases."""
    cluster = RaftCluster(lease_reads=lease_reads)
    cluster.ask("n0", write("old"))
    cluster.cut("n0")
    suspended = cluster.nodes.pop("n0")
    stopped_at = cluster.time
    cluster.until(lambda: cluster.leader() not in ("", "n0"))
    assert cluster.ask("n1", write("new")) == WRITE_OK
    suspended.skew, cluster.nodes["n0"] = stopped_at - cluster.time, suspended
    msg_id = cluster.request("n0", READ)
    assert cluster.answer(msg_id) == ({"type": "read_ok", "value": "old"} if lease_reads else None)


# 5. Damage is detected

WRITES = {key: 10**6 + key for key in range(60)}


def flip_bit(data: bytearray, position: int) -> None:
    data[position] ^= 1 << position % 8


def zero_sector(data: bytearray, position: int) -> None:
    start = position - position % 512
    data[start : start + 512] = bytes(len(data[start : start + 512]))


def truncate(data: bytearray, position: int) -> None:
    del data[position:]


def filled(size: int, folder: Path) -> Path:
    """Applies WRITES, and returns a copy of the files as a crash would leave them.

    In a cluster of three, n2 misses all of the writes.
    """
    cluster = started(size, folder / "live")
    if size > 1:
        cluster.cut("n2")
    for key, value in WRITES.items():
        cluster.ask("n0", write(value, key))
        cluster.advance(0.01)
        if key == 30:  # so that both the database and its write-ahead log hold data
            for server in cluster.rafts.values():
                assert server.storage and server.storage.db
                server.storage.db.execute("PRAGMA wal_checkpoint(truncate)")
    return shutil.copytree(folder / "live", folder / "intact")


def damaged(intact: Path, name: str, damage: Callable[[bytearray, int], None], rng: Random) -> Path:
    """Returns a copy of a folder in which this file is damaged at a random position."""
    folder = intact.with_name("damaged")
    shutil.rmtree(folder, ignore_errors=True)
    data = bytearray((shutil.copytree(intact, folder) / name).read_bytes())
    damage(data, rng.randrange(len(data)))
    (folder / name).write_bytes(data)
    return folder


def files_in(folder: Path) -> dict[str, bytes]:
    """Returns the contents of a folder's files, except the -shm files, which SQLite rebuilds."""
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.suffix != ".db-shm"}


@pytest.mark.parametrize("suffix", ["db", "db-wal", "commits"])
@pytest.mark.parametrize("damage", [flip_bit, zero_sector, truncate])
def test_damage_is_detected_by_a_single_node(
    suffix: str,
    damage: Callable[[bytearray, int], None],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node exits without touching its files, unless the damage hit unused bytes."""
    monkeypatch.setattr(raft, "LOG_KEPT", 20_000)
    intact, rng, detections = filled(1, tmp_path), Random(1), 0
    for _ in range(15):
        folder = damaged(intact, f"n0.{suffix}", damage, rng)
        before = files_in(folder)
        try:
            cluster = RaftCluster(1, folder)
        except Exited as error:
            detections += 1
            assert "n0.db is damaged: " in str(error) and files_in(folder) == before
        else:
            cluster.advance(3)
            assert contents(cluster) == [WRITES]
            cluster.close("n0")
    # Damage to the .db file may be harmless, because the write-ahead log supersedes most of its
    # pages.
    assert detections or suffix == "db"


@pytest.mark.parametrize("table", ["state", "entry", "chunk"])
def test_damage_is_detected_in_every_table(
    table: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft, "LOG_KEPT", 40_000)
    folder = filled(1, tmp_path)
    cluster = RaftCluster(1, folder)
    storage = cluster.rafts["n0"].storage
    assert storage and storage.db
    with storage.db:
        storage.db.execute(f"UPDATE {table} SET json = CAST(replace(json, '1', '2') AS BLOB)")
    with pytest.raises(Exited, match=f"of the table {table} is missing or has a wrong checksum"):
        cluster.start("n0")


def test_damage_is_detected_in_the_schema(tmp_path: Path) -> None:
    """Without its primary key, a table would keep old rows with valid checksums."""
    started(1, tmp_path).close("n0")
    path = tmp_path / "n0.db"
    column = b"chunk (id INTEGER PRIMAR"
    path.write_bytes(path.read_bytes().replace(column + b"Y", column + b"X"))
    with pytest.raises(Exited, match="is damaged"):
        RaftCluster(1, tmp_path)


def test_damage_is_detected_in_files_from_another_node(tmp_path: Path) -> None:
    cluster = started(folder=tmp_path)
    cluster.close("n1")
    for path in [*tmp_path.glob("n2.*")]:
        shutil.copy(path, tmp_path / path.name.replace("n2", "n1"))
    cluster.start("n1")
    assert "it is a copy of n2.db" in cluster.log_of("n1")


@pytest.mark.parametrize("suffix", ["db", "db-wal", "commits"])
def test_damage_is_detected_if_one_file_is_deleted(suffix: str, tmp_path: Path) -> None:
    folder = filled(1, tmp_path)
    (folder / f"n0.{suffix}").unlink()
    with pytest.raises(Exited, match="is damaged"):
        RaftCluster(1, folder)


def test_damage_is_detected_in_files_from_another_cluster(tmp_path: Path) -> None:
    """Both logs have the same terms and indexes, and the foreign one is longer."""
    theirs, ours = (started(3, tmp_path / str(seed), seed) for seed in (1, 2))
    for _ in range(5):
        theirs.ask("n0", write("theirs"))
    ours.ask("n0", write("ours"))
    ours.advance(1)
    theirs.close("n1")
    ours.close("n1")
    for path in (tmp_path / "1").glob("n1.*"):
        shutil.copy(path, tmp_path / "2")
    ours.cut("n0")
    ours.start("n1")
    ours.advance(5)
    assert ours.ask("n2", READ)["code"] == 11  # n2 does not vote for n1
    ours.heal()
    ours.advance(5)
    assert ours.values() == ["ours"] * 3 and (tmp_path / "2/n1.damaged-1/n1.db").exists()


# 6. A node that lost its state repairs itself; test_recovery.py tests each step


@pytest.mark.parametrize("victim", ["n0", "n1"], ids=["leader", "follower"])
@pytest.mark.parametrize("has_files", [False, True])
def test_a_node_that_lost_its_state_repairs_itself(
    victim: str, has_files: bool, tmp_path: Path
) -> None:
    cluster = started(folder=tmp_path if has_files else None)
    cluster.ask("n0", write(7))
    cluster.wipe(victim)
    cluster.advance(2)
    assert cluster.values() == [7, 7, 7]
    cluster.cut("n2")
    cluster.advance(2)
    # With n2 cut off, this write can commit only if the repaired node acknowledges it.
    assert cluster.ask(victim, write(8)) == WRITE_OK


def test_a_node_that_lost_its_state_repairs_itself_after_damage(tmp_path: Path) -> None:
    """Only n0 and n1 have the writes. n1 is damaged, and at first reaches only n2."""
    folder = damaged(filled(3, tmp_path), "n1.db-wal", truncate, Random(1))
    before = {name: data for name, data in files_in(folder).items() if name.startswith("n1")}
    cluster = RaftCluster(3, folder)
    cluster.cut("n0")
    cluster.advance(5)
    assert cluster.ask("n2", READ)["code"] == 11
    cluster.heal()
    cluster.advance(2)
    assert contents(cluster) == [WRITES] * 3 and files_in(folder / "n1.damaged-1") == before


@pytest.mark.parametrize("loss", ["two wiped", "all damaged"])
def test_a_node_that_lost_its_state_repairs_itself_only_from_enough_peers(
    loss: str, tmp_path: Path
) -> None:
    cluster = started(folder=tmp_path)
    cluster.ask("n0", write(7))
    if loss == "two wiped":
        cluster.wipe("n0", "n1")
    else:
        for path in tmp_path.glob("*.commits"):
            path.write_text("damaged")
        cluster.start(*cluster.ids)
    for _ in range(2):
        cluster.advance(10)
        assert [cluster.ask(node_id, READ)["code"] for node_id in cluster.ids] == [11, 11, 11]
        assert "too few nodes have this cluster's state" in cluster.log_of("n1")
        cluster.start(*cluster.ids)  # the nodes must still refuse to serve after a restart


# 7. Snapshots do not stall the node


@pytest.mark.parametrize("fault", ["none", "loss", "follower restarts", "leader restarts"])
def test_snapshots_do_not_stall_the_node(
    fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No message or row exceeds the chunk size, and writes during the transfer are kept."""
    monkeypatch.setattr(raft, "LOG_KEPT", 3_000)
    monkeypatch.setattr(raft, "CHUNK_SIZE", 1_000)
    cluster, rng = started(folder=tmp_path), Random(1)
    cluster.cut("n2")
    cluster.ask("n0", txn(*(["w", key, "x" * 100] for key in range(100))))
    for value in range(30):
        cluster.ask("n0", write(value))
        cluster.advance(0.2)
    chunks = []

    def lost(message: Message) -> bool:
        if message["body"]["type"] == "install_snapshot":
            chunks.append(encode(message["body"]["items"]))
        return fault == "loss" and "snapshot" in message["body"]["type"] and rng.random() < 0.2

    cluster.lost = lost
    for value in range(200):  # each message takes 10 ms
        cluster.request("n0", write(value))
        cluster.advance(0.01, delivering=False)
        for _ in range(len(cluster.mail)):
            cluster.step()
        if "restarts" in fault and value == 40:
            assert cluster.rafts["n2"].snapshots.receiving
            cluster.start("n2" if fault == "follower restarts" else "n0")
    cluster.advance(3)
    first, *others = contents(cluster)
    assert len(first) == 100 and others == [first, first]
    assert cluster.log_of("n2").count("installed a snapshot") == 1
    assert max(map(len, chunks)) < 1_000
    for server in cluster.rafts.values():
        assert server.storage and server.storage.db
        rows = server.storage.db.execute("SELECT json FROM chunk")
        assert max(len(encode(json.loads(text)["items"])) for (text,) in rows) < 1_000

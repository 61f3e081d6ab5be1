"""A node that cannot apply a committed entry exits, and sends and saves nothing further."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path
from unittest.mock import patch

import pytest

import raft
from node import Body, RPCError
from raft import Map
from tools.cluster import READ, WRITE_OK, RaftCluster, write
from workbench.run.virtual_node import Exited

CAS = {"type": "cas", "key": 1, "from": "old", "to": "new"}  # entry 3, after a no-op and a write

pytestmark = pytest.mark.parametrize(
    ("error", "message"),
    [
        pytest.param(RPCError.not_supported("no"), "the cas in entry 3.*error 10", id="RPCError"),
        pytest.param(KeyError("no"), "KeyError", id="KeyError"),
    ],
)


def cas_raises(error: Exception) -> AbstractContextManager[object]:
    """Patches `Map`, as if cas had a bug, or the code were too old to know it."""
    original = Map.apply

    def apply(map: Map, op: Body) -> tuple[Map, Body]:
        if op["type"] == "cas":
            raise error
        return original(map, op)

    return patch.object(Map, "apply", apply)


def files_in(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def test_a_single_node_exits_before_it_saves_the_entry(
    error: Exception, message: str, tmp_path: Path
) -> None:
    cluster = RaftCluster(1, tmp_path)
    assert cluster.ask("n0", write("old")) == WRITE_OK
    files = files_in(tmp_path)
    with cas_raises(error):
        with pytest.raises(Exited, match=message):
            cluster.request("n0", CAS)
        assert not cluster.inbox and files_in(tmp_path) == files
        cluster.start("n0")
        assert cluster.ask("n0", READ)["value"] == "old"


def test_three_nodes_exit_until_no_majority_is_left(
    error: Exception, message: str, tmp_path: Path
) -> None:
    cluster = RaftCluster(3, tmp_path)
    assert cluster.ask("n0", write("old")) == WRITE_OK
    msg_id = cluster.request("n0", CAS)
    with cas_raises(error):
        for _ in range(2):
            with pytest.raises(Exited, match=message):
                cluster.advance(5)
            cluster.kill(cluster.leader())
    assert cluster.answer(msg_id) is None
    cluster.start(*cluster.ids)
    cluster.until(lambda: cluster.values() == ["new"] * 3)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("is_snapshot_due", [False, True], ids=["no snapshot", "snapshot due"])
def test_a_node_that_cannot_apply_an_entry_in_its_file_exits_and_keeps_it(
    is_snapshot_due: bool,
    size: int,
    error: Exception,
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = RaftCluster(size, tmp_path)
    assert cluster.ask("n0", write("old")) == WRITE_OK
    assert cluster.ask("n0", CAS) == {"type": "cas_ok"}
    if is_snapshot_due:
        monkeypatch.setattr(raft, "SNAPSHOT_THRESHOLD", 0)
    with cas_raises(error), pytest.raises(Exited, match=message):
        cluster.start(*cluster.ids)
        cluster.advance(5)
    assert not cluster.inbox
    cluster.start(*cluster.ids)
    cluster.until(lambda: cluster.values() == ["new"] * size)

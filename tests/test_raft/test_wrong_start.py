"""Follows "Repairing a node" in LIMITS.md, after a wrong start that the cluster has survived."""

from __future__ import annotations

import shutil
from pathlib import Path
from random import Random

import pytest

from tools.cluster import WRITE_OK, RaftCluster, write


class Operator:
    """Runs a cluster, sometimes starts a node wrongly, and remembers what was acknowledged."""

    def __init__(self, folder: Path, size: int, seed: int) -> None:
        self.right, self.typo = folder / "data", folder / "dtaa"
        self.cluster = RaftCluster(size, self.right, seed=seed)
        self.keys = list[int]()

    def start(self, node_id: str, folder: Path | None) -> None:
        self.cluster.folder = folder
        self.cluster.start(node_id)
        self.cluster.advance(3)

    def write(self, node_id: str, *absent: str) -> None:
        """Writes a new key at a node. The absent nodes miss it, and stay cut off."""
        for other in absent:
            self.cluster.cut(other)
        self.cluster.advance(2)
        assert self.cluster.ask(node_id, write(7, key=len(self.keys))) == WRITE_OK
        self.keys.append(len(self.keys))

    def repair(self, node_id: str) -> None:
        """Restarts a node without its files. Deleting them stands for moving them aside."""
        self.cluster.kill(node_id)
        for folder in self.right, self.typo:
            for path in folder.glob(f"{node_id}.*"):
                path.unlink()
        self.start(node_id, self.right)

    def lost_keys(self, node_id: str) -> list[int]:
        txn = [["r", key, None] for key in self.keys]
        reply = self.cluster.ask(node_id, {"type": "txn", "txn": txn})
        return [key for _, key, value in reply["txn"] if value is None]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("size", [3, 5])
def test_moving_a_nodes_files_aside_after_a_wrong_start_loses_nothing(
    size: int, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After each wrong start, the node helps to commit a write that only a bare majority has."""
    monkeypatch.setattr("raft.sync", lambda descriptor: None)
    operator, rng = Operator(tmp_path, size, seed), Random(seed)
    cluster = operator.cluster
    victim = rng.choice(cluster.ids)
    operator.write(victim)
    shutil.copytree(operator.right, operator.typo)  # the first typo finds an older copy there
    operator.write(victim)
    for folder in rng.sample([operator.typo, operator.typo, None], 3):
        peers = rng.sample(cluster.peers(victim), size - 1)
        absent, witnesses = peers[: size // 2], peers[size // 2 :]
        operator.start(victim, folder)
        operator.write(victim, *absent)

        # The worst moment: the other nodes that have the write are cut off during the repair.
        cluster.heal()
        for node_id in witnesses:
            cluster.cut(node_id)
        operator.repair(victim)
        cluster.heal()
        cluster.advance(3)
        assert operator.lost_keys(victim) == []
        assert "has caught up" in cluster.log_of(victim)

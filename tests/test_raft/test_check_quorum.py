"""Any reply keeps a leader in office (CheckQuorum, thesis 6.2), however late its data arrives.

A stricter rule would cause elections in clusters like these, where they only do harm.
"""

from __future__ import annotations

import math

import pytest

from node import Message, encode
from raft import SEND_WINDOW
from tools.cluster import READ, WRITE_OK, SlowCluster, SlowDisk, write
from tools.world import InProcessNode

pytestmark = pytest.mark.parametrize("seed", range(3))

PACKET_SIZE = 1_400  # bytes
LARGE_WRITE = write("x" * SEND_WINDOW)  # until it is answered, the leader sends only heartbeats


class LossyCluster(SlowCluster):
    """Three nodes, led by n0, whose links drop the messages that `lost` selects."""

    def __init__(self, seed: int, bandwidth: float = math.inf) -> None:
        super().__init__(seed, bandwidth)
        assert self.ask("n0", write(7)) == WRITE_OK
        self.delay(0.001, *self.ids)

    def sent(self, node: InProcessNode, message: Message) -> None:
        if message["dest"] not in self.ids or not self.lost(message):
            super().sent(node, message)


def packets(message: Message) -> int:
    return math.ceil(len(encode(message)) / PACKET_SIZE)


def test_a_snapshot_reaches_the_only_live_follower_although_packets_are_lost(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A chunk has many packets, so most are lost. An election would start the transfer over."""
    monkeypatch.setattr("raft.SNAPSHOT_THRESHOLD", 0)
    cluster = LossyCluster(seed)
    cluster.cut("n2")
    for key in range(20):
        assert cluster.ask("n0", write("x" * 90_000, key)) == WRITE_OK
        cluster.advance(0.1)
    cluster.kill("n1")
    cluster.lost = lambda message: cluster.random.random() > 0.98 ** packets(message)
    cluster.until(lambda: "installed a snapshot" in cluster.log_of("n2"))
    assert cluster.ask("n0", write(8), seconds=60) == WRITE_OK
    assert cluster.term() == 1


def test_reads_go_on_if_a_follower_is_down_and_the_leader_drops_large_messages(seed: int) -> None:
    """The lost write must fill the window. A smaller one is repeated in place of heartbeats."""
    cluster = LossyCluster(seed)
    cluster.kill("n2")
    cluster.lost = lambda message: message["src"] == "n0" and packets(message) > 1
    cluster.request("n0", LARGE_WRITE)
    for node_id in ["n0", "n1"] * 10:
        cluster.advance(0.5)
        assert cluster.ask(node_id, READ) == {"type": "read_ok", "value": 7}


def test_there_is_no_election_if_all_disks_slow_down_gradually(seed: int) -> None:
    cluster = LossyCluster(seed)
    for step in range(1, 101):
        for raft in cluster.rafts.values():
            assert isinstance(raft.storage, SlowDisk)
            raft.storage.seconds = step / 100
        cluster.write_for(0.25, interval=0.25)
    assert cluster.write_for(20, interval=0.25) >= 0.9 * 80
    assert cluster.term() == 1


def test_there_is_no_election_if_one_follower_returns_as_the_other_is_cut_off(seed: int) -> None:
    """n2 answers a heartbeat at once, but the entries that it has missed take longer."""
    cluster = LossyCluster(seed, bandwidth=1_250_000)
    cluster.delay(0.075, *cluster.ids)
    cluster.cut("n2")
    cluster.write_for(3, interval=0.25, value="x" * 20_000)
    cluster.heal()
    cluster.cut("n1")
    cluster.advance(3)
    assert cluster.ask("n0", write(8)) == WRITE_OK
    assert cluster.term() == 1


def test_the_others_serve_once_a_leader_that_drops_large_messages_is_stopped(seed: int) -> None:
    """This is the price of the rule, and the advice that LIMITS.md gives."""
    cluster = LossyCluster(seed)
    cluster.lost = lambda message: message["src"] == "n0" and packets(message) > 1
    cluster.request("n1", LARGE_WRITE)
    cluster.advance(1)
    assert cluster.write_for(10, interval=0.25) == 0
    assert "n0 term 1: leader" in cluster.log_of("n0") and cluster.term() == 1
    cluster.kill("n0")
    cluster.until(cluster.leader)
    assert cluster.ask("n1", LARGE_WRITE) == WRITE_OK

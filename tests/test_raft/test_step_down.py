"""A leader steps down if it cannot commit in time, even though its heartbeats are answered.

See `raft.Leader.gets_data_in_time`.
"""

from __future__ import annotations

import pytest

from node import Body, Message, encode
from raft import MIN_TIMEOUT, SEND_WINDOW
from tools.cluster import READ, WRITE_OK, Single, SlowCluster, SlowDisk, write
from tools.world import InProcessNode

LARGE_WRITE = write("x" * SEND_WINDOW)  # until it is answered, the leader sends only heartbeats


class LossyCluster(SlowCluster):
    """Three nodes, led by n0, whose links drop the messages that `lost` selects."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        assert self.ask("n0", write(7)) == WRITE_OK
        self.delay(0.001, *self.ids)

    def sent(self, node: InProcessNode, message: Message) -> None:
        if message["dest"] not in self.ids or not self.lost(message):
            super().sent(node, message)


def slow_disks(cluster: SlowCluster, seconds: float, *node_ids: str) -> None:
    for node_id in node_ids:
        disk = cluster.rafts[node_id].storage
        assert isinstance(disk, SlowDisk)
        disk.seconds = seconds


SLOWDOWNS = {"disk": slow_disks, "latency": SlowCluster.delay}


def slow_down(cluster: SlowCluster, part: str, seconds: float, *node_ids: str) -> None:
    """Slows a part of these nodes down, so gradually that the election timeout keeps up."""
    for step in range(1, 101):
        SLOWDOWNS[part](cluster, seconds * step / 100, *node_ids)
        cluster.write_for(0.25, interval=0.25)


# One faulty leader


@pytest.mark.parametrize("seed", range(3))
def test_a_leader_whose_links_drop_large_messages_is_replaced(seed: int) -> None:
    cluster = LossyCluster(seed)
    cluster.lost = lambda message: message["src"] == "n0" and len(encode(message)) > 1_400
    cluster.request("n1", LARGE_WRITE)
    cluster.write_for(10, interval=0.1)
    assert cluster.leader() in ("n1", "n2")
    assert cluster.ask("n1", LARGE_WRITE) == WRITE_OK


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("part", SLOWDOWNS)
def test_a_leader_that_slows_down_gradually_is_replaced(part: str, seed: int) -> None:
    cluster = LossyCluster(seed)
    slow_down(cluster, part, 2, "n0")
    cluster.write_for(20, interval=0.25)
    assert cluster.leader() in ("n1", "n2")
    assert cluster.ask("n1", write(8), seconds=0.1) == WRITE_OK


# No node is at fault


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("part", SLOWDOWNS)
def test_nodes_that_all_slow_down_settle_on_one_leader(part: str, seed: int) -> None:
    cluster = LossyCluster(seed)
    slow_down(cluster, part, 1, *cluster.ids)
    cluster.write_for(20, interval=0.25)
    term = cluster.term()
    assert cluster.write_for(60, interval=0.25) >= 0.9 * 240
    assert cluster.term() == term <= 4


@pytest.mark.parametrize("seed", range(3))
def test_a_snapshot_to_the_only_live_follower_finishes_although_chunks_are_lost(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new leader would start the transfer over. Five copies of every tenth chunk are lost."""
    monkeypatch.setattr("raft.SNAPSHOT_THRESHOLD", 0)
    monkeypatch.setattr("raft.CHUNK_SIZE", 1)
    cluster = LossyCluster(seed)
    cluster.cut("n2")
    for key in range(50):
        assert cluster.ask("n0", write(7, key)) == WRITE_OK
        cluster.advance(0.1)
    cluster.kill("n1")
    numbers = list[int]()

    def lost(message: Message) -> bool:
        if number := message["body"].get("chunk_number"):
            numbers.append(number)
            return number % 10 == 0 and numbers.count(number) <= 5
        return False

    cluster.lost = lost
    assert cluster.ask("n0", write(8), seconds=30) == WRITE_OK
    assert max(numbers) > 30 and cluster.term() == 1


# Which replies count. The tests tell by whether a reply confirms a read.


def leader() -> Single:
    """Returns n0 as a leader that was elected with the shortest timeout, and has a long one now."""
    node = Single()
    node.elect("n1")
    node.reply("n1")
    node.raft.timer.timeout = 10 * MIN_TIMEOUT
    return node


def send(node: Single, body: Body) -> Body:
    """Gives the leader a client's request, and returns its next message to n1."""
    count = len(node.requests_to("n1"))
    node.request("n0", body)
    node.until(lambda: len(node.requests_to("n1")) > count)
    return node.requests_to("n1")[-1]


def has_served_a_read(node: Single) -> bool:
    return any(body.get("code") == 20 for body in node.messages_to("c1"))


@pytest.mark.parametrize(("timeouts", "counts"), [(3.9, True), (4.1, False)])
def test_a_reply_counts_within_four_of_the_timeouts_that_the_leader_was_elected_with(
    timeouts: float, counts: bool
) -> None:
    node = leader()
    request = send(node, READ)
    node.advance(timeouts * MIN_TIMEOUT)
    node.reply("n1", request)
    assert has_served_a_read(node) == counts


@pytest.mark.parametrize(("timeouts", "counts"), [(0, True), (4, False)])
def test_a_bare_heartbeat_counts_only_while_the_last_answered_data_is_recent(
    timeouts: float, counts: bool
) -> None:
    node = leader()
    send(node, LARGE_WRITE)
    node.advance(timeouts * MIN_TIMEOUT)
    heartbeat = send(node, READ)
    assert heartbeat["entries"] == []
    node.reply("n1", heartbeat)
    assert has_served_a_read(node) == counts


def test_a_reply_that_does_not_count_still_commits_entries() -> None:
    node = leader()
    request = send(node, write(7))
    node.advance(5 * MIN_TIMEOUT)
    node.reply("n1", request)
    assert node.raft.commit_index == 2


def test_a_late_reply_to_older_data_does_not_hide_that_newer_data_got_through() -> None:
    node = leader()
    older = send(node, write(7, key=2))
    node.advance(5 * MIN_TIMEOUT)
    node.reply("n1", send(node, write(8, key=2)))
    node.reply("n1", older)
    send(node, LARGE_WRITE)
    node.reply("n1", send(node, READ))
    assert has_served_a_read(node)

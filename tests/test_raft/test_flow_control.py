"""A cluster serves under a steady load on links that have a byte rate. See `raft.Pacer`."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from node import Body
from tools.cluster import READ, WRITE_OK, Single, SlowCluster, write

MBIT = 125_000  # bytes per second
MAX_QUEUE = 40_000  # bytes: a window of data, and some heartbeats
SMALL_WRITE = write("x" * 300)


def started(bandwidth: float = MBIT, latency: float = 0.025, size: int = 3) -> SlowCluster:
    """Returns a cluster that n0 leads."""
    cluster = SlowCluster(bandwidth=bandwidth, size=size)
    assert cluster.ask("n0", write(7)) == WRITE_OK
    cluster.delay(latency, *cluster.ids)
    return cluster


def share_served(
    cluster: SlowCluster, bodies: Sequence[Body], rate: int, node_id: str = "n0", seconds: int = 4
) -> float:
    """Sends `rate` requests in each second. Returns the share that succeeds within a second."""
    count, msg_ids, served = seconds * rate, [], 0
    for number in range(count + rate):
        if number < count:
            msg_ids.append(cluster.request(node_id, bodies[number % len(bodies)]))
        if number >= rate and (reply := cluster.answer(msg_ids[number - rate])):
            served += reply["type"] != "error"
        cluster.advance(1 / rate)
    return served / count


@pytest.mark.parametrize(
    ("bodies", "rate"),
    [([SMALL_WRITE], 100), ([SMALL_WRITE, READ, READ, READ], 200)],
    ids=["writes", "mostly reads"],
)
@pytest.mark.parametrize(
    ("jitter", "loss"), [(0, 0), (0.04, 0), (0, 0.05)], ids=["in order", "reordering", "loss"]
)
def test_repeated_entries_do_not_flood_a_link(
    bodies: list[Body], rate: int, jitter: float, loss: float
) -> None:
    cluster = started()
    cluster.jitter, cluster.loss = jitter, loss
    assert share_served(cluster, bodies, rate) >= 0.95


def test_updates_for_reads_do_not_flood_the_link_to_one_follower() -> None:
    """The other follower's quick replies keep the timeout short, and so the updates frequent."""
    cluster = started()
    cluster.bandwidth["n0", "n2"] = MBIT / 16
    assert share_served(cluster, [READ], rate=125, seconds=8) == 1
    assert cluster.queued_bytes("n0", "n2") < MAX_QUEUE


def test_a_cluster_serves_again_after_a_load_that_exceeds_its_links() -> None:
    cluster = started()
    assert share_served(cluster, [write("x" * 2_400)], rate=100) < 0.5
    cluster.advance(10)
    assert cluster.ask("n0", write(8)) == WRITE_OK


def test_the_probes_of_a_node_without_state_do_not_open_its_window() -> None:
    """n1 goes on probing, because the leader's replies are late."""
    cluster = started(100 * MBIT)
    cluster.bandwidth["n0", "n1"], cluster.latency["n0", "n1"] = MBIT / 2, 5
    cluster.wipe("n1")
    assert share_served(cluster, [SMALL_WRITE], rate=100) == 1
    assert cluster.queued_bytes("n0", "n1") < MAX_QUEUE


def test_late_heartbeats_do_not_make_a_follower_forward_its_requests_again() -> None:
    """The copies would enter the log, and delay the next heartbeats too."""
    node = Single("n1")
    node.hear("n0", "append_entries", term=1)
    node.request("n1", SMALL_WRITE)
    node.until(lambda: node.role == "pre-candidate")
    for term in 1, 2:  # in a new term, the same node is a new leader
        node.hear("n0", "append_entries", term=term)
    assert [body["term"] for body in node.messages_to("n0") if body["type"] == "forward"] == [1, 2]

"""A leader logs a follower that acknowledges nothing, and logs it again when it returns."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from raft import MAX_TIMEOUT, MIN_TIMEOUT
from tools.cluster import RaftCluster, SlowCluster, write

ABSENT = (
    "n0 term 1: n4 has acknowledged nothing for 10 s; "
    "check that it is running and reachable, and read its log"
)
BACK = "n0 term 1: n4 acknowledges again"


def logged_by_the_leader(cluster: RaftCluster, seconds: float) -> list[str]:
    """Sends n0 a write, and returns the lines that it logs in that time."""
    cluster.nodes["n0"].log_lines.clear()
    cluster.request("n0", write(7))
    cluster.advance(seconds)
    return cluster.log_of("n0").splitlines()


def test_each_outage_of_a_follower_is_logged_once(tmp_path: Path) -> None:
    cluster = RaftCluster(5, tmp_path)
    cluster.advance(1)
    for _ in range(2):
        cluster.kill("n4")
        assert logged_by_the_leader(cluster, MAX_TIMEOUT - 1) == []
        assert logged_by_the_leader(cluster, 2) == [ABSENT]
        assert logged_by_the_leader(cluster, 2 * MAX_TIMEOUT) == []
        cluster.start("n4")
        assert logged_by_the_leader(cluster, 2 * MAX_TIMEOUT) == [BACK]


def test_a_follower_that_runs_without_state_is_logged_until_it_rejoins() -> None:
    """n4 probes the leader, and replies to it with errors. It cannot recover without n3."""
    cluster = RaftCluster(5)
    cluster.advance(1)
    cluster.cut("n4", "n3")
    cluster.wipe("n4")
    assert logged_by_the_leader(cluster, 3 * MAX_TIMEOUT) == [ABSENT]
    cluster.heal()
    assert logged_by_the_leader(cluster, 2) == [BACK]


@pytest.mark.parametrize("round_trip", [0, 0.9 * MAX_TIMEOUT])
def test_a_follower_that_is_idle_or_far_away_is_not_logged(round_trip: float) -> None:
    cluster = SlowCluster()
    cluster.delay(round_trip / 2, "n2")
    cluster.advance(1)
    assert logged_by_the_leader(cluster, 3 * MAX_TIMEOUT) == []


def test_a_slow_disk_is_no_stall_of_the_leader() -> None:
    cluster = SlowCluster(save_time=1)
    cluster.write_for(30, interval=0.1)
    leader = cluster.leader()
    cluster.delay(math.inf, cluster.peers(leader)[0])
    cluster.write_for(1.5 * MAX_TIMEOUT, interval=0.1)
    assert "has acknowledged nothing" in cluster.log_of(leader)


@pytest.mark.parametrize("timeout", [MIN_TIMEOUT, MAX_TIMEOUT])
@pytest.mark.parametrize("reply_count", [0, 1, 2])
def test_a_leader_that_has_stalled_logs_no_follower(reply_count: int, timeout: float) -> None:
    """It wakes up to a client's request, and to some of the replies that waited meanwhile."""
    cluster = RaftCluster(4)
    cluster.advance(1)
    cluster.rafts["n0"].timer.timeout = timeout
    cluster.request("n0", write(7))
    for _ in cluster.peers("n0"):
        cluster.step()
    leader, replies = cluster.nodes["n0"], [*cluster.mail][:reply_count]
    leader.skew += MAX_TIMEOUT + 1
    leader.receive({"src": "c1", "body": {**write(8), "msg_id": 1000}}, *replies)
    cluster.advance(2)
    assert "acknowledge" not in cluster.log_of("n0")


def test_an_absence_counts_from_the_last_reply_even_after_a_stall() -> None:
    cluster = RaftCluster(3)
    cluster.advance(1)
    cluster.rafts["n0"].timer.timeout = MAX_TIMEOUT
    cluster.request("n0", write(7))
    cluster.nodes["n0"].skew += MAX_TIMEOUT / 2
    for _ in cluster.peers("n0"):
        cluster.step()
    cluster.nodes["n0"].receive(cluster.mail.popleft(), cluster.mail.popleft())
    cluster.kill("n2")
    assert logged_by_the_leader(cluster, MAX_TIMEOUT - 1) == []


def test_a_stall_of_the_leader_does_not_count_as_the_return_of_a_follower() -> None:
    cluster = RaftCluster(5)
    cluster.advance(1)
    cluster.kill("n4")
    assert logged_by_the_leader(cluster, MAX_TIMEOUT + 1) == [ABSENT]
    cluster.nodes["n0"].skew += MAX_TIMEOUT + 1
    assert BACK not in logged_by_the_leader(cluster, 2)

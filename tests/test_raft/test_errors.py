"""A client's error 0 or 11 names its cause in each state that produces it, and what to do."""

from __future__ import annotations

import pytest

import raft
from node import Body
from tools.cluster import WRITE_OK, RaftCluster, Single, chunks, write


def assert_error(reply: Body | None, code: int, cause: str) -> None:
    assert reply and reply["code"] == code
    problem, _, hint = reply["text"].partition("; ")
    assert cause in problem
    assert hint.startswith("retry") and "at another node" in hint


def test_a_node_that_is_far_behind_refuses_writes_until_it_has_caught_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    cluster, body = RaftCluster(), {**write("new"), "msg_id": 1000}
    cluster.advance(1)
    cluster.lost = lambda msg: msg["dest"] == "n2" and bool(msg["body"].get("entries"))
    for value in range(10):
        cluster.ask("n0", write(value))
    assert_error(cluster.ask("n2", body), 0, "far behind")
    assert cluster.ask("n1", body) == WRITE_OK
    cluster.lost = lambda msg: False
    cluster.until(lambda: cluster.values() == ["new"] * 3)
    assert cluster.ask("n2", write(7)) == WRITE_OK


def test_a_delayed_write_warns_that_a_retry_may_repeat_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft, "SESSION_WINDOW", 1_000)
    cluster = RaftCluster()
    cluster.advance(1)
    msg_id = cluster.request("n1", write("late"))
    forward = cluster.mail.pop()
    for value in range(10):
        cluster.ask("n0", write(value))
    cluster.mail.append(forward)
    reply = cluster.until(lambda: cluster.answer(msg_id))
    assert_error(reply, 0, "delayed")
    assert "twice" in reply["text"]


def test_a_node_that_is_cut_off_knows_no_leader() -> None:
    assert_error(Single("n1").ask("n1", write(7)), 11, "knows no leader")


def test_a_follower_that_restores_a_snapshot_is_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(raft, "CHUNK_SIZE", 1)
    node = Single("n1")
    for chunk in chunks(index=5, term=1, items=dict.fromkeys(range(1_500))):
        node.hear("n0", "install_snapshot", **chunk | {"election_timeout": raft.MAX_TIMEOUT})
    node.until(lambda: node.raft.log.base == 5)
    assert_error(node.ask("n1", write(7)), 11, "not ready")
    assert node.raft.role.leader == "n0"


def test_a_leader_that_has_no_time_for_a_request_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = RaftCluster()
    cluster.advance(1)
    monkeypatch.setattr(raft.TimeSlice, "has_time_left", lambda self: False)
    assert_error(cluster.ask("n0", write(7)), 11, "busy")
    assert cluster.leader() == "n0"


@pytest.mark.parametrize(
    ("node_id", "code", "place"), [("n0", 0, "the leader"), ("n1", 11, "this node")]
)
def test_requests_pile_up_at_a_node_that_is_cut_off(
    node_id: str, code: int, place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node is not overloaded, and a later retry there does not help."""
    monkeypatch.setattr(raft, "MAX_BACKLOG", 3)
    node = Single(node_id)
    if node_id == "n0":
        node.elect("n1")
    replies = [node.answer(node.request(node_id, write(7))) for _ in range(4)]
    assert_error(replies[-1], code, f"waiting at {place}")

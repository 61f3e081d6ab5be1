"""Checks raft.py against the Raft paper, section by section. Test names begin with the section.

Sections 6.2, 6.4 and 9.6 are from Ongaro's thesis. test_mutants.py covers the safety rules.
"""

from __future__ import annotations

import json
import math
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from node import Body, Message, Node
from raft import ClusterId, Entry, Map, Raft, Server
from tools.cluster import READ, RaftCluster, Single, chunks, entries, request, terms, write
from tools.world import World


def with_logs(term: int, *logs: list[int]) -> RaftCluster:
    """Returns a cluster in `term`, given each node's entry terms. n0 will campaign first."""
    cluster = RaftCluster(len(logs))
    cluster.mail.clear()
    for raft, log in zip(cluster.rafts.values(), logs, strict=True):
        raft.advance_term(term)
        raft.cluster = ClusterId(7)
        for entry in entries(*log):
            raft.log.append(entry)
    cluster.rafts["n0"].election_deadline = 0
    return cluster


# Section 5.1: terms


def test_5_1_a_server_adopts_a_later_term() -> None:
    node = Single("n1")
    assert node.hear("n2", "append_entries", term=4)["term"] == 4
    assert (node.raft.term, node.raft.leader) == (4, "n2")


@pytest.mark.parametrize("type", ["request_vote_res", "append_entries_res"])
def test_5_1_a_leader_that_sees_a_later_term_stops_appending(type: str) -> None:
    node = Single()
    node.elect("n1")
    node.hear("n2", type, term=4)
    node.request("n0", write(7))
    assert (node.raft.role, node.raft.term, terms(node.raft)) == ("follower", 4, [1])


def test_5_1_requests_with_a_stale_term_are_rejected() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=3)
    reply = node.hear("n2", "append_entries", term=2, entries=entries(2))
    assert (reply["success"], reply["term"], node.raft.log.last_index) == (False, 3, 0)
    node.advance(0.3)  # leader stickiness expires
    assert not node.hear("n2", "request_vote", term=2)["granted"]
    # A pre-vote must be for a term that has not started yet.
    assert not node.hear("n2", "request_vote", term=3, pre_vote=True)["granted"]


# Section 5.2: leader election


def test_5_2_a_follower_without_a_leader_requests_votes() -> None:
    node = Single("n1")
    node.advance(0.99)
    assert not node.messages_to("n0")
    node.advance(1.1)
    assert node.messages_to("n0") and node.messages_to("n2")


def test_5_2_a_server_remains_a_follower_while_it_receives_heartbeats() -> None:
    node = Single("n1")
    for _ in range(50):
        node.hear("n0", "append_entries", term=1)
        node.advance(0.29)
        assert node.raft.role == "follower"


def test_5_2_granting_a_vote_resets_the_election_deadline() -> None:
    """The voter here is a pre-candidate whose election deadline is about to pass."""
    node = Single("n1")
    node.hear("n2", "append_entries", term=1, election_timeout=1.0)
    node.until(lambda: node.raft.role == "pre-candidate")
    node.time = node.raft.election_deadline - 0.01
    assert node.hear("n2", "request_vote", term=1)["granted"]
    node.advance(0.99)
    assert node.raft.role == "follower"


def test_5_2_a_server_that_denies_one_candidate_can_vote_for_another() -> None:
    node = Single("n1")
    node.raft.log.append(Entry(1))
    assert not node.hear("n2", "request_vote", term=2)["granted"]
    assert node.hear("n0", "request_vote", term=2, last_log_index=1, last_log_term=1)["granted"]


def test_5_2_a_candidate_resends_its_vote_requests() -> None:
    node = Single()
    node.advance(0.5)  # less than an election timeout
    assert len(node.messages_to("n1")) == 2


def test_5_2_a_candidate_wins_with_votes_from_a_majority() -> None:
    node = Single(size=5)
    for peer in ("n1", "n2"):
        node.hear(peer, "request_vote_res", pre_vote=True)
    assert (node.raft.role, node.raft.term, node.raft.voted_for) == ("candidate", 1, "n0")
    node.hear("n1", "request_vote_res")
    node.hear("n1", "request_vote_res")  # a duplicate vote counts once
    node.hear("n2", "request_vote_res", granted=False)
    assert node.raft.role == "candidate"
    node.hear("n3", "request_vote_res")
    assert node.raft.role == "leader"


def test_5_2_a_candidate_follows_the_leader_of_its_term() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre_vote=True)
    assert node.raft.role == "candidate"
    node.hear("n2", "append_entries", term=0)
    assert node.raft.role == "candidate"
    node.hear("n2", "append_entries", term=1)
    assert (node.raft.role, node.raft.leader) == ("follower", "n2")


def test_5_2_a_candidate_that_does_not_win_starts_a_new_election() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre_vote=True)
    node.until(lambda: node.raft.role == "pre-candidate")
    node.elect("n1")
    assert node.raft.term == 2


def test_5_2_a_suspended_candidate_does_not_mistake_the_pause_for_latency() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre_vote=True)
    # Jump the clock without running any timers, as if the process had been suspended.
    sent, node.time = node.time, node.time + 5
    node.hear("n1", "request_vote_res", sent_at=sent)
    assert node.raft.election_timeout == 0.3


def test_5_2_election_timeouts_are_random() -> None:
    node = Single("n1")
    deadlines = set()
    for _ in range(10):
        node.hear("n0", "append_entries", term=1)
        deadlines.add(node.raft.election_deadline)
    assert len(deadlines) == 10


def test_5_2_heartbeats_prevent_elections() -> None:
    cluster = RaftCluster(5)
    cluster.advance(30)
    assert {(raft.term, raft.leader) for raft in cluster.rafts.values()} == {(1, "n0")}


def test_5_2_a_new_leader_is_elected_when_the_leader_fails() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n0")
    assert cluster.until(lambda: cluster.leader() in ("n1", "n2"), seconds=1)


# Section 5.3: log replication


def test_5_3_an_entry_is_committed_once_a_majority_has_it() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    msg_id = node.request("n0", write(7))
    for peer in ("n1", "n2"):
        assert node.answer(msg_id) is None and node.raft.commit_index == 0
        node.hear(peer, "append_entries_res", match_index=2)
        node.hear(peer, "append_entries_res", match_index=1)  # an older reply, reordered
    assert node.answer(msg_id) == {"type": "write_ok"} and node.raft.commit_index == 2


def test_5_3_all_servers_apply_the_same_entries_in_the_same_order() -> None:
    cluster = RaftCluster()
    for value in range(10):
        assert cluster.ask(f"n{value % 3}", write(value)) == {"type": "write_ok"}
    cluster.until(lambda: cluster.values() == [9, 9, 9])
    logs = [raft.log.entries for raft in cluster.rafts.values()]
    assert logs[0] == logs[1] == logs[2]
    assert not cluster.inbox  # only the leader replied


def test_5_3_figure_7_followers_converge_on_the_new_leaders_log() -> None:
    cluster = with_logs(
        7,
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
        [1, 1, 1, 4, 4, 5, 5, 6, 6],  # (a) and (b) are missing entries
        [1, 1, 1, 4],
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],  # (c) and (d) have extra entries
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        [1, 1, 1, 4, 4, 4, 4],  # (e) and (f) have both problems
        [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    )
    cluster.advance(1)
    assert cluster.leader() == "n0"
    for raft in cluster.rafts.values():
        assert terms(raft) == [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 8]


def test_5_3_a_rejection_reports_the_followers_commit_index() -> None:
    """The leader can then resume from that index, instead of sending its log or a snapshot."""
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1), leader_commit=2)
    reply = node.hear("n0", "append_entries", prev_log_index=9, prev_log_term=1)
    assert (reply["success"], reply["match_index"]) == (False, 2)


def test_5_3_several_rejections_cause_only_one_retransmission() -> None:
    node = Single()
    node.elect("n1")
    first = node.messages_to("n2")[-1]["echo"]
    node.advance(0.15)
    second = node.messages_to("n2")[-1]["echo"]
    node.hear("n2", "append_entries_res", success=False, echo=first)
    node.time += 0.03
    count = len(node.messages_to("n2"))
    node.hear("n2", "append_entries_res", success=False, echo=second)
    assert len(node.messages_to("n2")) == count


def test_5_3_a_batch_ends_with_the_entry_that_reaches_the_size_limit() -> None:
    """Entries that were deleted from the log in an earlier term do not count toward the limit."""
    node, large = Single(), write("x" * 90_000)
    node.hear("n1", "append_entries", term=1, entries=3 * [Entry(1, request(large))])
    node.hear("n2", "append_entries", term=2, entries=entries(2))
    node.elect("n1")
    for _ in range(20):
        node.request("n0", large)
    node.hear("n1", "append_entries_res", success=False)
    assert [entry[0] for entry in node.messages_to("n1")[-1]["entries"]] == [2, 3, *11 * [3]]


def test_5_3_an_unacknowledged_entry_is_sent_at_most_twice() -> None:
    """Sending twice masks a single lost message, and stopping there saves bandwidth."""
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    for value in range(20):
        node.request("n0", write(value))
        node.advance(0.04)
    node.advance(1)
    sent = [entry for body in node.messages_to("n1") for entry in body.get("entries", ())]
    assert max(sent.count(entry) for entry in sent) == 2 and len(sent) > 30


def test_5_3_a_new_leader_starts_replicating_at_its_no_op() -> None:
    node = Single()
    node.elect("n1")
    node.advance(0.15)
    appends = [body for body in node.messages_to("n1") if "entries" in body]
    assert [(body["prev_log_index"], len(body["entries"])) for body in appends] == [(0, 1)] * 2


def test_5_3_an_acknowledged_entry_is_not_resent() -> None:
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.request("n0", write(7))
    assert node.messages_to("n1")[-1]["prev_log_index"] == 1


def test_5_3_a_high_latency_follower_gets_all_entries() -> None:
    """n2's replies take longer than an election timeout, but cause no extra retransmissions."""
    node = Single()
    node.elect("n1")
    for value in range(20):
        node.request("n0", write(value))
        last = node.raft.log.last_index
        node.hear("n1", "append_entries_res", match_index=last)
        node.hear(
            "n2", "append_entries_res", match_index=max(1, last - 9), sent_at=node.time - 0.45
        )
        node.advance(0.05)
    node.advance(0.2)
    logged = [entry for body in node.messages_to("n2") for entry in body.get("entries", ())]
    sent = [request[1]["value"] for _, request in logged if request]
    assert {*sent} == {*range(20)} and max(map(sent.count, sent)) == 2


def test_5_6_the_election_timeout_shrinks_when_latency_drops() -> None:
    node = Single()
    node.elect("n1")
    assert node.raft.leadership
    node.raft.election_timeout = node.raft.leadership.round_trip = 4.0
    for _ in range(60):
        node.hear("n1", "append_entries_res", match_index=1)
        node.advance(node.raft.election_timeout / 3)
    assert node.raft.role == "leader" and node.raft.election_timeout == 0.5


def test_5_6_the_election_timeout_tracks_the_majority_not_the_fastest_follower() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    assert node.raft.leadership
    node.raft.election_timeout = node.raft.leadership.round_trip = 4.0
    for _ in range(60):
        node.hear("n1", "append_entries_res", match_index=1)
        node.hear("n2", "append_entries_res", match_index=1, sent_at=node.time - 1)
        node.advance(1)
    assert node.raft.role == "leader" and node.raft.election_timeout == 4


def test_5_3_slow_replies_do_not_hold_back_new_entries() -> None:
    """If latency rises after the election, each message still carries all new entries."""
    node = Single()
    node.elect("n1")
    for _ in range(20):
        node.advance(0.2)
        node.hear("n1", "append_entries_res", match_index=1, sent_at=node.time - 0.2)
    for value in range(9):
        node.request("n0", write(value))
    node.advance(0.1)
    assert len(node.messages_to("n1")[-1]["entries"]) == 9


def test_5_3_the_leader_sends_entries_until_all_followers_have_them() -> None:
    cluster, rng = RaftCluster(), random.Random(1)
    cluster.deliver()
    cluster.lost = lambda message: rng.random() < 0.3
    for value in range(50):
        cluster.request("n0", write(value))
        cluster.advance(0.01)
    cluster.until(lambda: cluster.values() == [49, 49, 49])


# Section 5.4: safety


@pytest.mark.parametrize(
    ("last_term", "last_index", "granted"),
    [(2, 3, True), (2, 4, True), (3, 1, True), (2, 2, False), (1, 9, False)],
)
@pytest.mark.parametrize("pre_vote", [True, False])
def test_5_4_1_a_candidate_needs_an_up_to_date_log(
    last_term: int, last_index: int, granted: bool, pre_vote: bool
) -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=2, entries=entries(1, 2, 2))
    node.advance(0.3)
    reply = node.hear(
        "n2",
        "request_vote",
        term=4,
        pre_vote=pre_vote,
        last_log_index=last_index,
        last_log_term=last_term,
    )
    assert reply["granted"] == granted


def test_5_4_2_committing_an_entry_from_the_current_term_commits_earlier_ones() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=2, entries=entries(1, 2))
    node.elect("n2")
    node.hear("n2", "append_entries_res", match_index=2)
    assert node.raft.commit_index == 0
    node.hear("n2", "append_entries_res", match_index=3)
    assert node.raft.commit_index == 3


# Sections 5.5 and 5.6: crashes and timing


def test_5_5_committed_writes_survive_a_restart_of_all_nodes(tmp_path: Path) -> None:
    cluster = RaftCluster(folder=tmp_path)
    cluster.ask("n0", write(7))
    cluster.start(*cluster.ids)
    # The commit index is not persisted, so the nodes apply nothing until there is a new leader.
    assert cluster.values() == [None, None, None]
    cluster.until(cluster.leader)
    assert cluster.ask("n1", READ) == {"type": "read_ok", "value": 7}


def test_5_5_a_restarted_leader_ignores_messages_meant_for_a_leader(tmp_path: Path) -> None:
    node = Single(folder=tmp_path)
    node.elect("n1")
    node.start("n0")
    node.hear("n1", "append_entries_res")
    node.forward("n1", write(7))
    assert "Traceback" not in "".join(node.nodes["n0"].log_lines)


def test_5_6_the_election_timeout_is_longer_than_a_round_trip() -> None:
    node = Single()
    node.advance(0.5)
    node.hear("n1", "request_vote_res", pre_vote=True, sent_at=0)
    assert node.raft.election_timeout == 1.5
    node.hear("n1", "request_vote_res", sent_at=-99, granted=False)
    assert node.raft.election_timeout == 10


def test_5_6_a_fast_reply_shortens_the_timeout_and_the_pending_election_deadline() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre_vote=True, granted=False)
    assert node.raft.election_timeout == 0.3 and node.raft.election_deadline <= 0.6


@pytest.mark.parametrize("seed", range(10))
def test_5_6_a_leader_is_elected_promptly_once_latency_drops(seed: int) -> None:
    """The long election timeout from the slow period must not delay the next election."""
    cluster = RaftCluster(seed=seed)
    cluster.advance(2)
    for _ in range(8):  # delay messages by up to 3 s
        cluster.advance(3, delivering=False)
        for _ in range(len(cluster.mail)):
            cluster.step()
    assert cluster.until(cluster.leader, seconds=2)


# Section 7: log compaction


@pytest.fixture
def short_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft.LOG_KEPT", 3500)


@pytest.mark.usefixtures("short_logs")
def test_7_a_follower_that_needs_compacted_entries_gets_a_snapshot() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n2")
    for value in range(20):
        cluster.ask("n0", write(value))
    cluster.advance(1)
    assert cluster.rafts["n0"].log.base > 10 and cluster.values() == [19, 19, None]
    cluster.heal()
    cluster.until(lambda: cluster.values() == [19, 19, 19], seconds=1)
    n0, _, n2 = cluster.rafts.values()
    assert n2.sessions.replies == n0.sessions.replies and n2.log.position == n0.log.position


@pytest.mark.usefixtures("short_logs")
def test_7_a_node_restarts_with_its_snapshot_and_the_entries_after_it(tmp_path: Path) -> None:
    cluster = RaftCluster(1, tmp_path)
    for value in range(20):
        cluster.ask("n0", write(value))
    cluster.advance(1)
    cluster.ask("n0", write(20))
    cluster.start("n0")
    assert (cluster.rafts["n0"].log.base, cluster.values()) == (21, [19])
    cluster.until(cluster.leader)
    assert cluster.ask("n0", READ) == {"type": "read_ok", "value": 20}


@pytest.mark.usefixtures("short_logs")
def test_7_a_large_snapshot_is_saved_less_often_than_a_small_one(tmp_path: Path) -> None:
    def snapshots_saved(value: str) -> int:
        cluster, indexes = RaftCluster(1, tmp_path / str(len(value))), set[int]()
        cluster.ask("n0", write(value))
        for number in range(30):
            cluster.advance(0.1)
            cluster.ask("n0", write(number, key=2))
            storage = cluster.rafts["n0"].storage
            assert storage
            indexes.add(storage.snapshot_index)
        return len(indexes)

    assert snapshots_saved("x" * 10_000) < snapshots_saved("x")


@pytest.mark.usefixtures("short_logs")
def test_7_after_a_snapshot_the_leader_sends_only_later_entries() -> None:
    node = Single()
    node.elect("n1")
    for index in range(2, 12):
        node.request("n0", write(index))
        node.hear("n1", "append_entries_res", match_index=index)
    node.advance(0.1)
    chunk = node.hear("n2", "append_entries_res", success=False)
    assert (chunk["type"], chunk["last_index"]) == ("install_snapshot", 11)
    message = node.hear("n2", "install_snapshot_res", id=chunk["id"], offset=0, match_index=11)
    assert message["prev_log_index"] == 11


@pytest.mark.usefixtures("short_logs")
def test_7_a_snapshot_ends_with_the_last_committed_entry() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=entries(*10 * [1]), leader_commit=10)
    node.elect("n1")  # appends an uncommitted no-op in term 2
    message = node.hear("n2", "append_entries_res", success=False)
    assert (message["last_index"], message["last_term"]) == (10, 1)


def snapshot(index: int, term: int, value: Any) -> Body:
    """Returns a single-chunk snapshot of {1: value} that ends at this index and term."""
    (chunk,) = chunks(index, term, {1: value})
    return chunk


def test_7_a_snapshot_replaces_a_log_that_lacks_its_last_entry(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1, 1))
    node.hear("n2", "append_entries", term=3, prev_log_index=2, prev_log_term=2)
    node.hear("n2", "install_snapshot", **snapshot(2, 2, 7))
    assert (node.raft.log.position, node.values()) == ((2, 2), [7])
    node.start("n1")  # the discarded entries must not reappear
    assert (node.raft.log.position, node.values()) == ((2, 2), [7])


def test_7_entries_after_a_snapshot_are_kept_if_the_log_has_its_last_entry(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1, 1))
    node.hear("n0", "install_snapshot", term=1, **snapshot(2, 1, 7))
    assert (node.raft.log.base, terms(node.raft)) == (2, [1, 1])
    node.start("n1")
    assert (node.raft.log.base, terms(node.raft)) == (2, [1, 1])


def test_7_only_a_responsive_follower_gets_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """Snapshots can be large, so the leader does not send one to an unreachable node."""
    monkeypatch.setattr("raft.LOG_KEPT", 0)
    cluster, snapshots = RaftCluster(), list[str]()

    def lost(message: Message) -> bool:
        if message["body"]["type"] == "install_snapshot":
            snapshots.append(message["dest"])
        return "n2" in (message["src"], message["dest"])

    cluster.advance(2)
    cluster.lost = lost
    for value in range(5):
        cluster.ask("n0", write(value))
        cluster.advance(0.5)
    assert not snapshots
    cluster.lost = lambda message: lost(message) and False
    cluster.advance(2)
    assert snapshots == ["n2"] and cluster.values() == [4, 4, 4]


def test_7_entries_already_covered_by_a_snapshot_are_skipped() -> None:
    node = Single("n1")
    node.hear("n0", "install_snapshot", term=1, **snapshot(3, 1, 7))
    assert node.hear("n0", "append_entries", entries=entries(1, 1))["success"]
    reply = node.hear("n0", "append_entries", entries=entries(1, 1, 1, 1))
    assert (reply["match_index"], node.raft.log.last_index, node.values()) == (4, 4, [7])


def test_7_a_snapshot_from_a_deposed_leader_is_installed() -> None:
    node = Single("n1")
    node.hear("n2", "append_entries", term=2)
    reply = node.hear("n0", "install_snapshot", term=1, **snapshot(3, 1, 7))
    assert (reply["term"], reply["match_index"], node.values()) == (2, 3, [7])
    assert node.raft.leader == "n2"


# Section 8: clients


def test_8_any_node_accepts_requests() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    assert cluster.ask("n1", write(7)) == {"type": "write_ok"}
    assert cluster.ask("n2", READ) == {"type": "read_ok", "value": 7}


def test_8_a_lost_request_is_forwarded_to_the_next_leader() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n0")
    assert cluster.ask("n1", write(7)) == {"type": "write_ok"}
    assert cluster.leader() != "n0"


def test_8_a_request_that_was_never_forwarded_fails_definitely() -> None:
    node = Single("n1")
    assert node.ask("n1", write(7))["code"] == 11
    node.hear("n0", "append_entries", term=1)
    assert "forward" not in [body["type"] for body in node.messages_to("n0")]


def test_8_an_expired_request_is_not_forwarded_to_the_next_leader() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1)
    node.request("n1", write(7))
    assert node.messages_to("n0")[-1]["type"] == "forward"
    node.advance(1)
    node.hear("n2", "append_entries", term=2)
    assert "forward" not in [body["type"] for body in node.messages_to("n2")]


def test_8_an_operation_takes_effect_once() -> None:
    cluster = RaftCluster()
    cluster.ask("n0", write(1))
    cas = {"type": "cas", "key": 1, "from": 1, "to": 2, "msg_id": 50}
    assert cluster.ask("n0", cas) == {"type": "cas_ok"}
    cluster.ask("n0", {**write(1), "msg_id": 51})
    cluster.request("n0", cas)  # a delayed duplicate
    cluster.advance(1)
    assert cluster.values() == [1, 1, 1]


def test_8_msg_ids_may_be_negative() -> None:
    cluster = RaftCluster()
    assert cluster.ask("n0", {**write(7), "msg_id": -1}) == {"type": "write_ok"}
    assert cluster.values()[0] == 7


def test_8_a_request_without_a_msg_id_has_no_effect() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.nodes["n0"].receive({"src": "c1", "dest": "n0", "body": write(7)})
    cluster.deliver()
    assert cluster.ask("n0", READ)["code"] == 20


def test_8_a_client_cannot_send_raft_messages() -> None:
    cluster = RaftCluster()
    assert cluster.ask("n0", {"type": "append_entries", "term": 9})["code"] == 10


@pytest.mark.parametrize(
    "txn", [[["w", 1, 7], ["increment", 2, 1]], [["append", 1, 7], ["w", [], 7]], [["w"]], 7]
)
def test_8_a_malformed_transaction_is_rejected_as_a_whole(txn: Any) -> None:
    cluster = RaftCluster()
    assert cluster.ask("n0", {"type": "txn", "txn": txn})["code"] == 12
    assert cluster.ask("n0", READ)["code"] == 20


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ({"type": "write", "key": 1}, "the field 'value' is missing"),
        (write("x" * 100_000), "the request has 100,0"),
        (write(json.loads(51 * '[{"a":' + "0" + 51 * "}]")), "'value' is nested over 100 levels"),
    ],
    ids=["field", "size", "nesting"],
)
def test_8_an_invalid_request_is_rejected(body: Body, text: str) -> None:
    reply = RaftCluster().ask("n0", body)
    assert reply["code"] == 12 and reply["text"].startswith(text)


@pytest.mark.parametrize("make", [Server, Raft])
def test_every_operation_is_applied_under_the_nodes_lock(
    make: Callable[[Node], Server], monkeypatch: pytest.MonkeyPatch
) -> None:
    world, apply, lock = World(), Map.apply, threading.RLock()
    is_free: list[bool] = []

    def apply_and_try_lock(state: Map, op: Body) -> tuple[Map, Body]:
        with ThreadPoolExecutor() as other_thread:
            is_free.append(other_thread.submit(lock.acquire, blocking=False).result())
        return apply(state, op)

    monkeypatch.setattr(Map, "apply", apply_and_try_lock)
    node = world.add("n0", lambda node: node)
    node.lock = lock
    server = make(node)
    # Stop node.py from taking the lock, to check that the server takes it itself.
    node.lock = nullcontext()
    world.init()
    before = server.state_machine
    assert world.call("n0", write(7)) == {"type": "write_ok"}
    assert world.call("n0", READ)["value"] == 7
    assert is_free == [False, False] and not before.map


# Overload


@pytest.fixture
def small_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft.MAX_BACKLOG", 3)


@pytest.mark.usefixtures("small_backlog")
@pytest.mark.parametrize("body", [write(7), READ], ids=["writes", "reads"])
def test_an_overloaded_leader_rejects_requests_and_reports_its_backlog(body: Body) -> None:
    node = Single()
    node.elect("n1")  # the new leader's no-op takes one of the three backlog slots
    replies = [node.answer(node.request("n0", body)) for _ in range(3)]
    assert [reply and reply["code"] for reply in replies] == [None, None, 11]
    node.advance(0.2)
    assert node.messages_to("n1")[-1]["backlog"] == 3
    node.hear("n1", "append_entries_res", match_index=node.raft.log.last_index)
    assert node.raft.forwarder.backlog() == 0


@pytest.mark.usefixtures("small_backlog")
def test_a_follower_rejects_requests_while_its_leader_is_overloaded() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, backlog=3)
    assert node.call("n1", write(7))["code"] == 11
    node.hear("n0", "append_entries", backlog=2)
    node.request("n1", write(8))
    forwards = [body for body in node.messages_to("n0") if body["type"] == "forward"]
    assert [op["value"] for body in forwards for _, op, *_ in body["requests"]] == [8]


@pytest.mark.usefixtures("small_backlog")
def test_the_backlog_is_bounded_while_there_is_no_leader() -> None:
    node = Single("n1")
    replies = [node.answer(node.request("n1", write(7))) for _ in range(4)]
    assert [reply and reply["code"] for reply in replies] == [None, None, None, 11]


# Thesis 6.2 and 6.4: isolated leaders, reads and leases


def test_6_2_a_leader_that_loses_its_majority_steps_down() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    for followers in [("n1", "n2")] * 5 + [("n1",)] * 2:
        assert node.raft.role == "leader"
        for follower in followers:
            node.hear(follower, "append_entries_res", match_index=1)
        node.advance(0.25)
    node.advance(0.05)  # the deadline is randomized, and checked only at the next tick
    assert node.raft.role == "pre-candidate"
    assert node.ask("n0", write(7))["code"] == 11


def test_6_4_with_a_lease_a_read_needs_no_messages() -> None:
    node = Single(lease_reads=True)
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.hear("n1", "append_entries_res", round=1, sent_at=-9)  # an older reply, reordered
    node.advance(0.26)
    assert node.answer(node.request("n0", READ))


@pytest.mark.parametrize("lease_reads", [False, True], ids=["default", "expired lease"])
def test_6_4_a_read_waits_for_a_majority_to_reply_to_a_later_message(lease_reads: bool) -> None:
    node = Single(lease_reads=lease_reads)
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.time += 0.28 if lease_reads else 0
    earlier = node.messages_to("n1")[-1]["echo"]
    msg_id = node.request("n0", READ)
    node.hear("n1", "append_entries_res", match_index=1, echo=earlier)
    assert not node.answer(msg_id)
    later = node.messages_to("n1")[-1]["echo"]  # sent without waiting for a timer
    node.hear("n1", "append_entries_res", match_index=1, echo=later)
    assert node.answer(msg_id)


@pytest.mark.parametrize(
    ("size", "term", "is_served"), [(3, 1, True), (3, 0, False), (5, 1, False)]
)
def test_6_4_a_follower_that_forwards_a_read_counts_toward_the_majority(
    size: int, term: int, is_served: bool
) -> None:
    node = Single(size=size)
    node.elect("n1", "n2")
    for peer in ("n1", "n2"):
        node.hear(peer, "append_entries_res", match_index=1)
    assert bool(node.answer(node.forward("n1", READ, term=term))) == is_served


def test_6_4_a_reply_to_a_message_from_an_earlier_term_grants_no_lease() -> None:
    """A follower rejects a message from an earlier term, so it makes no promise not to vote.

    The message's timestamp can still look recent, if the leader's machine has rebooted since and
    its clock was reset.
    """
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", leader_term=0, success=False, sent_at=9999)
    assert node.raft.lease_end() == -math.inf


def test_6_4_an_isolated_leader_serves_no_stale_reads() -> None:
    cluster = RaftCluster()
    cluster.ask("n0", write(0))
    cluster.cut("n0")
    written, writing = 0, cluster.request("n1", write(1), "c2")
    reads: dict[int, int] = {}  # msg_id -> the last value acknowledged before that read
    for _ in range(200):
        reads[cluster.request("n0", READ)] = written
        cluster.advance(0.01)
        for msg_id, least in reads.items():
            if reply := cluster.answer(msg_id):
                assert reply.get("value", least) >= least
        if cluster.answer(writing):
            written += 1
            writing = cluster.request("n1", write(written + 1), "c2")
    assert written > 100


@pytest.mark.parametrize("pre_vote", [True, False])
def test_6_4_a_leader_does_not_vote_while_it_holds_a_lease(pre_vote: bool) -> None:
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.advance(0.26)
    reply = node.hear(
        "n2", "request_vote", term=2, pre_vote=pre_vote, last_log_index=9, last_log_term=1
    )
    assert not reply["granted"] and node.raft.role == "leader"


def test_6_4_reads_are_fast_even_after_a_slow_election() -> None:
    cluster = RaftCluster()
    while cluster.rafts["n0"].role != "candidate":
        cluster.step()
    cluster.advance(0.9, delivering=False)
    cluster.deliver()
    assert cluster.leader() == "n0" and cluster.rafts["n0"].election_timeout > 2
    for _ in range(20):
        assert cluster.ask("n0", READ)["code"] == 20
        cluster.advance(0.5)


def test_6_4_a_follower_uses_the_election_timeout_of_its_current_leader() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, election_timeout=10.0)
    node.hear("n2", "append_entries", term=2, election_timeout=0.3)
    node.until(lambda: node.raft.role == "pre-candidate", seconds=0.7)
    assert node.hear("n0", "request_vote", term=3)["granted"]


# Thesis 9.6: Pre-Vote


def test_9_6_a_node_that_cannot_win_does_not_start_a_term() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n2")
    cluster.advance(10)
    assert cluster.rafts["n2"].role == "pre-candidate"
    cluster.heal()
    cluster.advance(10)
    assert {(raft.term, raft.leader) for raft in cluster.rafts.values()} == {(1, "n0")}


def test_9_6_a_pre_vote_is_not_binding() -> None:
    node = Single("n1")
    assert node.hear("n2", "request_vote", term=1, pre_vote=True)["granted"]
    assert node.hear("n0", "request_vote", term=1, pre_vote=True)["granted"]
    assert (node.raft.term, node.raft.voted_for) == (0, None)


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("links", ["01 12", "02 12", "04 14", "04 14 24 34", "03 31 12 24"])
def test_9_6_a_majority_connected_through_one_node_elects_a_leader(links: str, seed: int) -> None:
    """`links` lists the pairs of nodes that can communicate: "04" connects n0 and n4.

    In some of these topologies, only one node can reach a majority. It must win even though the
    others keep campaigning.
    """
    cluster = RaftCluster(3 if links == "01 12" else 5, seed=seed)
    pairs = [{f"n{number}" for number in pair} for pair in links.split()]
    cluster.lost = lambda message: {message["src"], message["dest"]} not in pairs
    assert cluster.until(cluster.leader, seconds=10)


def test_9_6_a_node_that_cannot_win_does_not_keep_others_from_campaigning() -> None:
    """n0 can reach only n1, and keeps campaigning. The other nodes are fully connected."""
    cluster = RaftCluster(5)
    cluster.cut("n0", "n2", "n3", "n4")
    cluster.advance(10)
    assert cluster.ask("n3", write(2)) == {"type": "write_ok"}


def test_9_6_a_node_that_cannot_hear_the_leader_does_not_depose_it() -> None:
    """n1 asks n0 for a pre-vote while n2's replies are lost and n0's lease has expired."""
    cluster = RaftCluster()
    cluster.advance(2)
    leader = cluster.rafts["n0"]
    cluster.lost = lambda msg: (msg["src"], msg["dest"]) in {("n0", "n1"), ("n2", "n0")}
    cluster.until(lambda: cluster.rafts["n1"].role == "pre-candidate")
    assert leader.lease_end() < cluster.time
    cluster.deliver()
    cluster.lost = lambda msg: (msg["src"], msg["dest"]) == ("n0", "n1")
    cluster.advance(5)
    assert (leader.role, leader.term) == ("leader", 1)

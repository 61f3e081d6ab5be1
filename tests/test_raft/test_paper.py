"""Checks raft.py against the Raft paper, section by section. Test names begin with the section.

Sections 6.2, 6.4 and 9.6 are from Ongaro's thesis. test_mutants.py covers the safety rules.
"""

from __future__ import annotations

import json
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from node import Body, Message, Node, RPCError
from raft import (
    BACKTRACK_STEP,
    DECAY,
    MAX_RAISE,
    MAX_SNAPSHOT_LAG,
    MAX_TIMEOUT,
    MESSAGE_SIZE,
    MIN_TIMEOUT,
    NO_OP,
    TICK,
    Entry,
    HardState,
    Log,
    Map,
    ReplicatedServer,
    Server,
    Storage,
)
from tools.cluster import (
    READ,
    WRITE_OK,
    RaftCluster,
    Single,
    SlowCluster,
    chunks,
    command,
    entries,
    role_of,
    take_snapshot,
    terms,
    write,
    write_entries,
)
from tools.world import World

LARGE = "x" * 90_000  # three writes of this value fill a message


def with_logs(term: int, *logs: list[int]) -> RaftCluster:
    """Returns a cluster in `term`, given each node's entry terms. n0 will campaign first."""
    cluster = RaftCluster(len(logs))
    cluster.mail.clear()
    for raft, log in zip(cluster.rafts.values(), logs, strict=True):
        raft.observe_term(term)
        raft.log.replace_after(0, entries(*log))
    cluster.nodes["n0"].take_turn(cluster.rafts["n0"].become_pre_candidate)
    return cluster


def leader(size: int = 3) -> Single:
    """Returns n0 as the leader of term 1, whose no-op every follower has acknowledged."""
    node = Single(size=size)
    node.elect(*node.ids[1 : node.raft.majority])
    for peer in node.peers("n0"):
        node.reply(peer)
    return node


def keep_leading(node: Single, seconds: float) -> None:
    """Advances the clock while n1 acknowledges everything."""
    for _ in range(round(seconds / 0.01)):
        node.advance(0.01)
        node.reply("n1")


def sent(node: Single, peer: str, type: str) -> list[Body]:
    """Returns the node's messages of one type to a peer."""
    return [body for body in node.messages_to(peer) if body["type"] == type]


def last_request(node: Single, peer: str) -> Body:
    return node.requests_to(peer)[-1]


def next_request(node: Single, peer: str) -> Body:
    """Waits for the node's next request to a peer."""
    count = len(node.requests_to(peer))
    node.until(lambda: len(node.requests_to(peer)) > count)
    return last_request(node, peer)


def time_until_campaign(node: Single) -> float:
    start = node.time
    node.until(lambda: node.role == "pre-candidate")
    return node.time - start


def record_snapshots(cluster: RaftCluster) -> list[str]:
    """Returns a list that collects the destination of each snapshot that is sent from now on."""
    destinations, is_lost = list[str](), cluster.lost

    def lost(message: Message) -> bool:
        if message["body"].get("chunk_number") == 0:
            destinations.append(message["dest"])
        return is_lost(message)

    cluster.lost = lost
    return destinations


# Section 5.1: terms


def test_5_1_a_server_adopts_a_later_term() -> None:
    node = Single("n1")
    assert node.hear("n2", "append_entries", term=4)["term"] == 4
    assert (node.raft.term, node.raft.role.leader) == (4, "n2")


@pytest.mark.parametrize("type", ["request_vote", "append_entries"])
def test_5_1_a_leader_that_sees_a_later_term_stops_appending(type: str) -> None:
    node = Single()
    node.elect("n1")
    node.reply("n2", sent(node, "n2", type)[-1], term=4)
    node.request("n0", write(7))
    assert (node.role, node.raft.term, terms(node.raft)) == ("follower", 4, [1])


def test_5_1_requests_with_a_stale_term_are_rejected() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=3)
    reply = node.hear("n2", "append_entries", term=2, entries=entries(2))
    assert (reply["success"], reply["term"], node.raft.log.last_index) == (False, 3, 0)
    assert not node.hear("n2", "request_vote", term=2)["vote_granted"]
    node.advance(0.3)  # leader stickiness expires
    # A pre-vote must be for a term that has not started yet.
    assert not node.hear("n2", "request_vote", term=3, pre_vote=True)["vote_granted"]


def test_5_1_an_error_reply_counts_as_no_reply() -> None:
    error = RPCError.temporarily_unavailable("no state yet").to_json()
    node = leader()
    msg_id = node.request("n0", write(7))
    for _ in range(20):
        body = {**error, "in_reply_to": last_request(node, "n1")["msg_id"]}
        node.nodes["n0"].receive({"src": "n1", "dest": "n0", "body": body})
        node.advance(0.05)
    assert (node.role, node.raft.term, node.answer(msg_id)) == ("pre-candidate", 1, None)


# Section 5.2: leader election


def test_5_2_a_follower_without_a_leader_requests_votes() -> None:
    node = Single("n1")
    node.advance(MIN_TIMEOUT - 0.01)
    assert not node.messages_to("n0")
    node.advance(MIN_TIMEOUT + 2 * TICK)
    assert sent(node, "n0", "request_vote") and sent(node, "n2", "request_vote")


def test_5_2_a_server_remains_a_follower_while_it_receives_heartbeats() -> None:
    node = Single("n1")
    for _ in range(50):
        node.hear("n0", "append_entries", term=1)
        node.advance(0.29)
        assert node.role == "follower"


def test_5_2_granting_a_vote_resets_the_election_timer() -> None:
    """The voter here is a pre-candidate whose timer is about to expire."""
    node = Single("n1")
    node.hear("n2", "append_entries", term=1, election_timeout=1.0)
    node.until(lambda: node.role == "pre-candidate")
    node.advance(0.99)
    assert node.hear("n2", "request_vote", term=1)["vote_granted"]
    node.advance(0.99)
    assert node.role == "follower"


def test_5_2_a_server_that_denies_one_candidate_can_vote_for_another() -> None:
    node = Single("n1")
    node.raft.log.append(Entry(1, NO_OP))
    assert not node.hear("n2", "request_vote", term=2)["vote_granted"]
    assert node.hear("n0", "request_vote", term=2, last_log_index=1, last_log_term=1)[
        "vote_granted"
    ]


def test_5_2_a_candidate_resends_its_vote_requests() -> None:
    node = Single()
    node.hear("n2", "append_entries", term=1, election_timeout=1.0)
    node.until(lambda: node.role == "pre-candidate")
    node.inbox.clear()
    node.advance(0.7)  # less than the election timeout
    assert len(node.messages_to("n1")) == 2


def test_5_2_a_candidate_wins_with_votes_from_a_majority() -> None:
    node = Single(size=5)
    node.advance(0.1)
    for peer in ("n1", "n2"):
        node.reply(peer)
    assert (node.role, node.raft.term, node.raft.voted_for) == ("candidate", 1, "n0")
    for request in (last_request(node, "n1"), next_request(node, "n1")):
        node.reply("n1", request)  # a duplicate vote counts once
    node.reply("n2", vote_granted=False)
    assert node.role == "candidate"
    node.reply("n3")
    assert node.role == "leader"


def test_5_2_a_late_vote_does_not_reelect_a_leader_that_stepped_down() -> None:
    node = Single()
    node.elect("n1")
    request = sent(node, "n2", "request_vote")[-1]
    node.until(lambda: node.role != "leader")
    node.reply("n2", request)
    assert (node.role, node.raft.term, terms(node.raft)) == ("pre-candidate", 1, [1])


def test_5_2_a_candidate_follows_the_leader_of_its_term() -> None:
    node = Single()
    node.reply("n1")
    assert node.role == "candidate"
    node.hear("n2", "append_entries", term=0)
    assert node.role == "candidate"
    node.hear("n2", "append_entries", term=1)
    assert (node.role, node.raft.role.leader) == ("follower", "n2")


def test_5_2_a_candidate_that_does_not_win_starts_a_new_election() -> None:
    node = Single()
    node.reply("n1")
    node.elect("n1")
    assert node.raft.term == 2


def test_5_2_election_timeouts_are_random() -> None:
    node, waits = Single("n1"), list[float]()
    for _ in range(20):
        node.hear("n0", "append_entries", term=1, election_timeout=1.0)
        waits.append(time_until_campaign(node))
    assert 1 <= min(waits) < 1.25 and 1.75 < max(waits) <= 2 + TICK


def test_5_2_heartbeats_prevent_elections() -> None:
    cluster = RaftCluster(5)
    cluster.advance(30)
    assert {(raft.term, raft.role.leader) for raft in cluster.rafts.values()} == {(1, "n0")}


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
    node.advance(TICK)
    for peer in ("n1", "n2"):
        assert node.answer(msg_id) is None and node.raft.commit_index == 0
        no_op, both = sent(node, peer, "append_entries")
        node.reply(peer, both)
        node.reply(peer, no_op)  # an older reply, reordered
    assert node.answer(msg_id) == WRITE_OK and node.raft.commit_index == 2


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


@pytest.mark.parametrize(
    ("prev_index", "commit_index", "next_index"),
    [(200, 2, 101), (100, 2, 101 - BACKTRACK_STEP), (100, 90, 91)],
    ids=["after a short log", "well before a conflict", "after the committed entries"],
)
def test_5_3_a_rejection_suggests_where_to_continue(
    prev_index: int, commit_index: int, next_index: int
) -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=100 * entries(1), leader_commit=commit_index)
    reply = node.hear("n2", "append_entries", term=2, prev_log_index=prev_index, prev_log_term=2)
    assert (reply["success"], reply["next_index"]) == (False, next_index)


def test_5_3_the_leader_continues_where_a_rejection_suggests() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=9 * entries(1))
    node.elect("n1")
    node.reply("n2", success=False, next_index=4)
    request = last_request(node, "n2")
    assert (request["prev_log_index"], len(request["entries"])) == (3, 7)


def test_5_3_several_rejections_cause_only_one_retransmission() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=entries(1, 1))
    node.elect("n1")
    for request in (last_request(node, "n2"), next_request(node, "n2"))[::-1]:
        node.reply("n2", request, success=False, next_index=1)
    assert [body["prev_log_index"] for body in sent(node, "n2", "append_entries")] == [2, 2, 0]


def test_5_3_a_delayed_rejection_is_ignored() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=entries(1, 1))
    node.elect("n1")
    delayed = last_request(node, "n2")
    node.reply("n2", next_request(node, "n2"))
    node.reply("n2", delayed, success=False, next_index=1)
    assert next_request(node, "n2")["prev_log_index"] == 3


def test_5_3_a_delayed_heartbeat_does_not_lower_the_commit_index() -> None:
    node = Single("n1")
    node.apply_slowly("n1")
    node.hear("n0", "append_entries", term=1, entries=write_entries(1, 1, 1), leader_commit=3)
    assert node.values() == [1]
    node.hear("n0", "append_entries", leader_commit=0)
    node.advance(TICK)
    assert node.values() == [3]


def test_5_3_a_message_ends_with_the_entry_that_reaches_the_size_limit() -> None:
    """Entries that were deleted from the log in an earlier term do not count toward the limit."""
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=3 * [Entry(1, command(write(LARGE)))])
    node.hear("n2", "append_entries", term=2, entries=entries(2))
    node.elect("n1")
    for _ in range(5):
        node.request("n0", write(LARGE))
    node.reply("n1", success=False, next_index=1)
    assert [term for term, _ in last_request(node, "n1")["entries"]] == [2, 3, *3 * [3]]


def test_5_3_each_message_has_all_unacknowledged_entries() -> None:
    """So a message may be lost, and slow replies do not hold back new entries."""
    node = leader()
    for value in range(5):
        node.request("n0", write(value))
        node.advance(TICK)
        request = last_request(node, "n1")
        assert (request["prev_log_index"], len(request["entries"])) == (1, value + 1)


def test_5_3_a_new_leader_starts_replicating_at_its_no_op() -> None:
    node = Single()
    node.elect("n1")
    node.advance(0.15)
    appends = [body for body in node.messages_to("n1") if "entries" in body]
    assert [(body["prev_log_index"], len(body["entries"])) for body in appends] == [(0, 1)] * 2


def test_5_3_an_acknowledged_entry_is_not_resent() -> None:
    node = leader()
    node.request("n0", write(7))
    assert last_request(node, "n1")["prev_log_index"] == 1


@pytest.mark.parametrize("timeouts", [1.5, 5])
def test_5_3_a_high_latency_follower_gets_all_entries(timeouts: float) -> None:
    cluster = SlowCluster()
    cluster.delay(latency := timeouts * MIN_TIMEOUT, "n2")
    cluster.write_for(10 * latency, interval=0.1)
    n0, _, n2 = cluster.rafts.values()
    assert n2.commit_index > n0.commit_index / 2  # it does not need the writes to stop
    cluster.advance(6 * latency)
    assert n2.log.entries == n0.log.entries
    assert cluster.term() == 1 and n0.timer.timeout < 2 * latency  # not even one round trip


def test_5_3_the_leader_sends_entries_until_all_followers_have_them() -> None:
    cluster, rng = RaftCluster(), random.Random(1)
    cluster.deliver()
    cluster.lost = lambda message: rng.random() < 0.3
    for value in range(50):
        cluster.request("n0", write(value))
        cluster.advance(0.01)
    cluster.until(lambda: cluster.values() == [49, 49, 49])


# Pacing, on which the paper is silent


def test_an_idle_follower_gets_three_heartbeats_in_a_timeout() -> None:
    node = leader()
    for _ in range(5):
        start = node.time
        assert next_request(node, "n1")["entries"] == []
        assert MIN_TIMEOUT / 3 <= node.time - start <= MIN_TIMEOUT / 3 + TICK
        node.reply("n1")


@pytest.mark.parametrize("body", [write(7), READ], ids=["write", "read"])
def test_a_follower_that_has_replied_gets_news_at_once(body: Body) -> None:
    node = leader()
    node.inbox.clear()
    node.request("n0", body)
    assert len(node.requests_to("n1")) == 1


@pytest.mark.parametrize("body", [write(7), READ], ids=["writes", "reads"])
def test_a_follower_that_keeps_up_gets_news_at_short_intervals(body: Body) -> None:
    node = leader()
    node.inbox.clear()
    counts = []
    for _ in range(5):
        node.request("n0", body)
        counts.append(len(node.requests_to("n1")))
        node.advance(0.6 * MIN_TIMEOUT / 40)
    assert counts == [1, 1, 2, 2, 3]
    node.advance(MIN_TIMEOUT / 4)  # there is no news, and no heartbeat is due
    assert len(node.requests_to("n1")) == 3


def test_a_follower_that_is_far_behind_gets_only_heartbeats_until_it_replies() -> None:
    node = leader()
    for _ in range(6):
        node.request("n0", write(LARGE))
    node.reply("n2")  # acknowledges the first write
    full = last_request(node, "n2")
    node.request("n0", write(7))
    assert (len(full["entries"]), next_request(node, "n2")["entries"]) == (3, [])
    node.reply("n2", full)
    assert len(last_request(node, "n2")["entries"]) == 3


def test_a_silent_follower_gets_only_heartbeats_until_it_replies() -> None:
    node = leader()
    keep_leading(node, MIN_TIMEOUT + TICK)
    node.inbox.clear()
    node.request("n0", write(7))
    keep_leading(node, MIN_TIMEOUT)
    assert {len(request["entries"]) for request in node.requests_to("n2")} == {0}
    node.reply("n2")
    assert len(last_request(node, "n2")["entries"]) == 1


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
    assert reply["vote_granted"] == granted


def test_5_4_2_committing_an_entry_from_the_current_term_commits_earlier_ones() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=3 * [Entry(1, command(write(LARGE)))])
    node.elect("n2")
    node.reply("n2", success=False, next_index=1)
    node.reply("n2")  # to a message that is full before the no-op
    assert (last_request(node, "n2")["prev_log_index"], node.raft.commit_index) == (3, 0)
    node.reply("n2")
    assert node.raft.commit_index == 4


# Section 5.5: crashes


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
    node.reply("n1")
    node.forward("n1", write(7))
    assert (node.role, terms(node.raft), node.raft.commit_index) == ("follower", [1], 0)


# Section 5.6: timing


@pytest.mark.parametrize(("latency", "timeout"), [(0, MIN_TIMEOUT), (0.25, 1), (3, MAX_TIMEOUT)])
def test_5_6_the_election_timeout_is_two_round_trips(latency: float, timeout: float) -> None:
    cluster = SlowCluster()
    cluster.delay(latency, *cluster.ids)
    cluster.advance(10 + 50 * latency)
    assert cluster.leader()
    for raft in cluster.rafts.values():
        assert 0.75 * timeout < raft.timer.timeout <= 1.001 * timeout


@pytest.mark.parametrize("seed", range(10))
def test_5_6_raising_the_timeout_does_not_depose_the_leader(seed: int) -> None:
    """The distant node's vote raises it, while the other followers still use the old one."""
    cluster = SlowCluster(seed, size=5)
    cluster.delay(0.001, *cluster.ids)
    cluster.delay(0.4, "n4")
    cluster.in_flight.clear()  # the first requests were sent without a delay
    cluster.until(cluster.leader)
    term = cluster.term()
    cluster.advance(5)
    assert cluster.term() == term


def test_5_6_a_candidate_measures_the_round_trip_even_from_an_earlier_campaign() -> None:
    node = Single()
    request = last_request(node, "n1")
    node.advance(1)
    node.reply("n1", request)
    assert node.role == "pre-candidate" and node.raft.timer.timeout > MIN_TIMEOUT


def test_5_6_one_slow_vote_at_most_quadruples_the_timeout() -> None:
    node = Single()
    node.reply("n1")
    node.time += 5  # without running any timers, as if the process had been suspended
    node.reply("n1")
    assert last_request(node, "n1")["election_timeout"] == MAX_RAISE * MIN_TIMEOUT


def test_5_6_one_slow_round_at_most_quadruples_the_leaders_timeout() -> None:
    node = leader()
    node.request("n0", write(7))
    node.time += 5
    node.reply("n1")
    assert last_request(node, "n1")["election_timeout"] == MAX_RAISE * MIN_TIMEOUT * DECAY


def test_5_6_a_stall_that_delays_many_replies_raises_the_timeout_once() -> None:
    node = leader()
    requests = [next_request(node, "n1") for _ in range(2)]
    node.time += 5
    for request in requests:
        node.reply("n1", request)
    assert node.raft.timer.timeout == MAX_RAISE * MIN_TIMEOUT


def test_5_6_no_quick_reply_lowers_the_timeout() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, election_timeout=4.0)
    node.elect("n1")
    node.reply("n2", sent(node, "n2", "request_vote")[-1], vote_granted=False)
    keep_leading(node, 1)
    assert node.raft.timer.timeout == 4.0 * DECAY  # for the commit of its no-op


def test_5_6_each_commit_lowers_the_timeout_and_time_does_not() -> None:
    node = leader()
    node.raft.timer.timeout = MAX_TIMEOUT
    keep_leading(node, 20)
    timeouts = [node.raft.timer.timeout]
    for _ in range(174):
        node.request("n0", write(7))
        node.reply("n1")
        timeouts.append(node.raft.timer.timeout)
    assert timeouts[:2] == [MAX_TIMEOUT, MAX_TIMEOUT * DECAY] and timeouts[-1] == MIN_TIMEOUT


def test_5_6_the_election_timeout_tracks_the_majority_not_the_fastest_follower() -> None:
    node = leader(size=5)
    for _ in range(60):
        request = next_request(node, "n2")
        node.reply("n1")
        node.advance(0.17)
        node.reply("n2", request)
    assert node.raft.timer.timeout == pytest.approx(0.34)


def test_5_6_a_timer_set_far_ahead_does_not_sleep_through_the_death_of_a_later_leader() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, election_timeout=MAX_TIMEOUT)
    node.advance(1)
    node.hear("n2", "append_entries", term=2, election_timeout=MIN_TIMEOUT)
    assert time_until_campaign(node) <= 2 * MIN_TIMEOUT + TICK


@pytest.mark.parametrize("seed", range(10))
def test_5_6_a_leader_is_elected_within_two_timeouts_once_latency_drops(seed: int) -> None:
    """An election timer expires after one to two timeouts."""
    cluster = RaftCluster(seed=seed)
    cluster.advance(2)
    for _ in range(8):  # delay messages by up to 3 s
        cluster.advance(3, delivering=False)
        for _ in range(len(cluster.mail)):
            cluster.step()
    assert not cluster.leader()
    cluster.until(cluster.leader, seconds=2 * MAX_TIMEOUT)


@pytest.mark.parametrize("seed", range(3))
def test_5_6_the_cluster_serves_within_a_timeout_after_high_latency(seed: int) -> None:
    cluster = SlowCluster(seed)
    cluster.advance(1)
    cluster.delay(3, *cluster.ids)
    cluster.advance(10 + 10 * seed)
    cluster.latency.clear()
    assert cluster.write_for(MAX_TIMEOUT, interval=0.1)


def assert_settles(cluster: SlowCluster, interval: float, value: Any = 7) -> None:
    """Asserts that after 40 s and 16 writes, the leader stays and most writes succeed."""
    cluster.write_for(max(40, 16 * interval), interval, value)
    term = cluster.term()
    acknowledged = cluster.write_for(20, interval, value)
    assert cluster.term() == term and acknowledged >= 0.75 * 20 / interval


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("interval", [0.25, 4], ids=["steady", "occasional"])
def test_5_6_leaders_do_not_change_forever_with_a_slow_disk(interval: float, seed: int) -> None:
    """Between occasional writes, heartbeats are fast, because they need no disk."""
    assert_settles(SlowCluster(seed, save_time=0.5), interval)


@pytest.mark.parametrize(("size", "save_time", "interval"), [(3, 0.3, 10), (5, 0.5, 30)])
def test_5_6_a_rare_write_to_a_slow_disk_costs_no_election(
    size: int, save_time: float, interval: float
) -> None:
    cluster = SlowCluster(size=size, save_time=save_time)
    cluster.advance(20)
    term = cluster.term()
    assert cluster.write_for(6 * interval, interval) == 6 and cluster.term() == term


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(
    ("seconds_per_value", "interval"), [(0.45, 1), (0.9, 5)], ids=["steady", "occasional"]
)
def test_5_6_leaders_do_not_change_forever_with_large_values_on_slow_links(
    seconds_per_value: float, interval: float, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A value takes longer than the shortest timeout, and the heartbeats queue behind it."""
    monkeypatch.setattr("raft.MESSAGE_SIZE", MESSAGE_SIZE // 10)  # a tenth of the size is faster
    value = LARGE[: len(LARGE) // 10]
    assert_settles(SlowCluster(seed, bandwidth=len(value) / seconds_per_value), interval, value)


# Section 7: log compaction


@pytest.fixture
def short_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft.SNAPSHOT_THRESHOLD", 0)


@pytest.fixture
def one_key_per_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft.CHUNK_SIZE", 1)


def write_and_compact(node: Single) -> None:
    """Commits a write with n1's acknowledgement, and takes a snapshot."""
    node.request("n0", write(7))
    node.reply("n1")
    take_snapshot(node.raft)


def leader_sending_a_snapshot() -> Single:
    """Returns a leader that has sent n2 the first chunk of a snapshot up to index 3."""
    node = leader()
    keep_leading(node, MIN_TIMEOUT + TICK)  # it keeps no entries for a silent follower
    for _ in range(2):
        write_and_compact(node)
    node.reply("n2", next_request(node, "n2"), success=False, next_index=2)
    assert last_request(node, "n2")["last_included_index"] == 3
    return node


def send_snapshot(node: Single, peer: str, index: int, last_term: int, **fields: Any) -> Body:
    """Delivers a snapshot of {1: 7} from a peer, and returns the reply to its last chunk."""
    bodies = chunks(index, last_term, {1: 7})
    return [node.hear(peer, "install_snapshot", **body | fields) for body in bodies][-1]


@pytest.mark.usefixtures("short_logs")
def test_7_a_follower_that_needs_compacted_entries_gets_a_snapshot() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n2")
    for value in range(20):
        cluster.ask("n0", write(value))
        cluster.advance(0.1)
    cluster.advance(1)
    assert cluster.rafts["n0"].log.base > 1 and cluster.values() == [19, 19, None]
    cluster.heal()
    cluster.until(lambda: cluster.values() == [19, 19, 19], seconds=1)
    assert cluster.servers["n2"].sessions.replies == cluster.servers["n0"].sessions.replies
    assert cluster.rafts["n2"].log.last == cluster.rafts["n0"].log.last


def test_7_a_node_restarts_with_its_snapshot_and_the_entries_after_it(tmp_path: Path) -> None:
    cluster = RaftCluster(1, tmp_path)
    cluster.ask("n0", write(1))
    take_snapshot(cluster.rafts["n0"])
    cluster.ask("n0", write(2))
    cluster.start("n0")
    assert cluster.rafts["n0"].log.base == 2
    assert cluster.ask("n0", READ) == {"type": "read_ok", "value": 2}


@pytest.mark.usefixtures("short_logs")
def test_7_a_large_snapshot_is_taken_less_often_than_a_small_one() -> None:
    def snapshots_taken(value: str) -> int:
        cluster, positions = RaftCluster(1), set()
        cluster.ask("n0", write(value))
        for number in range(30):
            cluster.advance(0.1)
            cluster.ask("n0", write(number, key=2))
            positions.add(cluster.rafts["n0"].log.snapshot.last)
        return len(positions)

    assert snapshots_taken("x" * 10_000) < snapshots_taken("x")


def test_7_a_node_never_takes_a_second_snapshot_at_the_same_index() -> None:
    """Its keys could be in another order, and a follower would splice the chunks of both."""
    node = leader()
    write_and_compact(node)
    snapshot = node.raft.log.snapshot
    node.raft.snapshotter.on_time_spent(60)  # a stall, while there was nothing to apply
    keep_leading(node, 0.2)
    assert node.raft.log.snapshot is snapshot
    node.request("n0", write(8))
    keep_leading(node, 0.2)
    assert node.raft.log.snapshot.last > snapshot.last


def test_7_a_follower_that_is_slightly_behind_needs_no_snapshot() -> None:
    node = leader()
    keep_leading(node, MIN_TIMEOUT + TICK)
    write_and_compact(node)
    node.reply("n2", next_request(node, "n2"))
    request = last_request(node, "n2")
    assert (request["prev_log_index"], len(request["entries"])) == (1, 1)


@pytest.mark.parametrize("problem", ["missing", "conflicting"])
def test_7_one_bad_entry_needs_no_snapshot_after_a_restart_of_all_nodes(
    problem: str, tmp_path: Path
) -> None:
    """The restart resets n0's commit index to 0, which is before the others' logs begin."""
    cluster = RaftCluster(folder=tmp_path)
    for value in range(5):
        cluster.ask("n0", write(value))
    for node_id in ("n1", "n2"):
        take_snapshot(cluster.rafts[node_id])
    cluster.cut("n0")
    if problem == "conflicting":
        cluster.request("n0", write(99))
    cluster.until(lambda: cluster.leader() in ("n1", "n2"))  # its no-op is the entry that n0 lacks
    cluster.deliver()
    cluster.start(*cluster.ids)
    assert cluster.rafts["n0"].commit_index == 0 < cluster.rafts["n1"].log.base
    cluster.heal()
    snapshots = record_snapshots(cluster)
    cluster.until(lambda: cluster.values() == [4, 4, 4])
    assert not snapshots


def test_7_a_chunk_is_not_repeated_while_its_reply_is_pending() -> None:
    node = leader_sending_a_snapshot()
    node.request("n0", write(7))
    keep_leading(node, MIN_TIMEOUT)
    assert len(sent(node, "n2", "install_snapshot")) == 1


def test_7_after_a_snapshot_the_leader_sends_only_later_entries() -> None:
    node = leader_sending_a_snapshot()
    node.reply("n2", done=True)
    assert next_request(node, "n2")["prev_log_index"] == 3


def test_7_a_slow_follower_finishes_its_snapshot_while_the_leader_takes_others() -> None:
    node = leader_sending_a_snapshot()
    request = last_request(node, "n2")
    assert request["chunk_count"] == 3
    for number in (1, 2, 3):
        write_and_compact(node)
        node.reply("n2", request, next_chunk=number)
        request = last_request(node, "n2") if number < 3 else next_request(node, "n2")
        assert (request["last_included_index"], request["chunk_number"]) == (3, number)
    node.reply("n2", request, done=True)
    request = last_request(node, "n2")
    assert (request["prev_log_index"], len(request["entries"])) == (3, 3)


def test_7_a_follower_that_is_catching_up_after_a_snapshot_needs_no_second_one() -> None:
    node = leader_sending_a_snapshot()
    node.reply("n2", done=True)
    for _ in range(3):
        write_and_compact(node)
    assert next_request(node, "n2")["prev_log_index"] == 3


def test_7_the_leader_sends_the_chunk_that_the_follower_asks_for() -> None:
    """A follower that restarts during a transfer asks for the first chunk again."""
    node = leader_sending_a_snapshot()
    for number in (1, 2, 0):
        node.reply("n2", next_chunk=number)
        assert last_request(node, "n2")["chunk_number"] == number


def test_7_a_rejected_heartbeat_does_not_restart_a_transfer() -> None:
    node = leader_sending_a_snapshot()
    node.reply("n2", next_chunk=1)
    node.reply("n2", next_request(node, "n2"), success=False, next_index=2)
    assert last_request(node, "n2")["chunk_number"] == 1


@pytest.mark.parametrize("reply", [{"done": True}, {"next_chunk": 2}], ids=["done", "not done"])
def test_7_a_late_reply_to_an_earlier_transfer_does_not_affect_a_later_one(reply: Body) -> None:
    node = leader_sending_a_snapshot()
    unanswered = last_request(node, "n2")
    node.reply("n2", next_request(node, "n2"), success=False, next_index=2)
    node.reply("n2", done=True)  # to a repeat of that chunk

    keep_leading(node, MIN_TIMEOUT + TICK)  # n2 falls behind again
    for _ in range(2):
        write_and_compact(node)
    node.reply("n2", next_request(node, "n2"), success=False, next_index=4)
    node.reply("n2", next_chunk=1)

    node.reply("n2", unanswered, **reply)
    node.reply("n2", next_request(node, "n2"), success=False, next_index=4)
    request = last_request(node, "n2")
    assert (request["last_included_index"], request["chunk_number"]) == (5, 1)


def test_7_a_late_reply_to_a_chunk_does_not_count_for_a_follower_that_lost_its_log() -> None:
    node = leader_sending_a_snapshot()
    request = last_request(node, "n2")
    node.hear("n2", "probe")
    node.reply("n2", request, done=True)
    node.reply("n2", next_request(node, "n2"), success=False, next_index=1)
    node.reply("n2", success=False, next_index=1)
    assert len(sent(node, "n2", "install_snapshot")) == 2


def test_7_the_log_that_is_kept_for_a_slow_follower_is_bounded() -> None:
    node = leader_sending_a_snapshot()
    for _ in range(3 * MAX_SNAPSHOT_LAG):
        write_and_compact(node)
        node.reply("n2", next_chunk=0)
    assert len(terms(node.raft)) == MAX_SNAPSHOT_LAG  # one entry for each snapshot


def test_7_a_snapshot_has_no_uncommitted_entry() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=10 * entries(1), leader_commit=10)
    node.elect("n1")  # appends an uncommitted no-op in term 2
    take_snapshot(node.raft)
    assert node.raft.log.snapshot.last == (1, 10)


def test_7_a_snapshot_has_the_position_of_the_last_applied_entry(tmp_path: Path) -> None:
    node = Single(folder=tmp_path)
    node.apply_slowly("n0")
    node.hear("n1", "append_entries", term=2, entries=write_entries(1, 2, 2), leader_commit=3)
    assert node.values() == [1]
    take_snapshot(node.raft)

    node.start("n0")  # its log now begins after the snapshot
    node.elect("n1")
    for _ in range(2):
        node.reply("n2", success=False, next_index=1)
    request = last_request(node, "n2")
    assert (request["last_included_term"], request["last_included_index"]) == (1, 1)
    assert request["term"] == 3


@pytest.mark.usefixtures("short_logs")
def test_7_entries_that_are_applied_while_a_snapshot_is_taken_are_not_in_it(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.apply_slowly("n1")
    log = [Entry(1, command({"type": "txn", "txn": [["append", 1, n]]})) for n in range(10)]
    node.hear("n0", "append_entries", term=1, entries=log, leader_commit=10)
    node.until(lambda: node.raft.log.snapshot.last == (1, 1))

    node.start("n1")
    node.hear("n0", "append_entries", entries=log, leader_commit=10)
    node.advance(TICK)
    assert node.values() == [list(range(10))]


def test_7_a_snapshot_replaces_uncommitted_entries_of_a_later_term() -> None:
    node = Single("n1")
    node.hear("n2", "append_entries", term=2, entries=entries(1, 2))
    send_snapshot(node, "n0", 5, 1, term=3)
    node.advance(TICK)
    assert (node.raft.log.last, node.values()) == ((1, 5), [7])


def test_7_a_snapshot_replaces_a_log_that_lacks_its_last_entry(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1, 1))
    send_snapshot(node, "n2", 2, 2)
    node.advance(TICK)
    assert (node.raft.log.last, node.values()) == ((2, 2), [7])
    node.start("n1")  # the discarded entries must not reappear
    node.advance(TICK)
    assert (node.raft.log.last, node.values()) == ((2, 2), [7])


def test_7_entries_after_a_snapshot_are_kept_if_the_log_has_its_last_entry(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1, 1))
    assert send_snapshot(node, "n0", 2, 1)["done"]
    node.advance(TICK)
    assert terms(node.raft) == [1, 1, 1, 1]
    node.start("n1")
    assert terms(node.raft) == [1, 1, 1, 1]


@pytest.mark.parametrize("turns", range(6))
def test_7_entries_that_arrive_while_a_snapshot_is_installed_are_kept(
    turns: int, tmp_path: Path
) -> None:
    """A new leader sends the snapshot's entries and one more, at each step of the installation."""
    node = Single("n1", folder=tmp_path)
    send_snapshot(node, "n0", 2, 1)
    for _ in range(turns):
        node.nodes["n1"].run()
    log = [*entries(1), Entry(1, command(write(7))), Entry(2, command(write(8), msg_id=2))]
    assert node.hear("n2", "append_entries", term=2, entries=log)["success"]
    for _incarnation in range(2):
        node.advance(TICK)
        reply = node.hear(
            "n2", "append_entries", prev_log_index=3, prev_log_term=2, leader_commit=3
        )
        assert reply["success"] and node.values() == [8]
        node.start("n1")


def test_7_only_a_responsive_follower_gets_a_snapshot() -> None:
    """Snapshots can be large, so the leader does not send one to an unreachable node."""
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n2")
    snapshots = record_snapshots(cluster)
    for value in range(5):
        cluster.ask("n0", write(value))
        cluster.advance(0.5)
        take_snapshot(cluster.rafts["n0"])
    assert not snapshots
    cluster.heal()
    cluster.advance(2)
    assert snapshots == ["n2"] and cluster.values() == [4, 4, 4]


def test_7_entries_already_covered_by_a_snapshot_are_skipped() -> None:
    node = Single("n1")
    send_snapshot(node, "n0", 3, 1)
    node.advance(TICK)
    assert node.hear("n0", "append_entries", entries=entries(1, 1))["success"]
    assert node.hear("n0", "append_entries", entries=entries(1, 1, 1, 1))["success"]
    assert (node.raft.log.last_index, node.values()) == (4, [7])


def test_7_a_snapshot_from_a_deposed_leader_is_rejected() -> None:
    node = Single("n1")
    node.hear("n2", "append_entries", term=2)
    reply = send_snapshot(node, "n0", 3, 1)
    node.advance(TICK)
    assert (reply["term"], reply["done"], node.values()) == (2, False, [None])
    assert node.raft.role.leader == "n2"


def test_7_a_snapshot_can_be_the_first_message_of_a_term() -> None:
    node = leader()
    assert send_snapshot(node, "n2", 5, 2, term=3)["term"] == 3
    assert not node.hear("n1", "append_entries", term=2)["success"]
    node.request("n0", READ)
    node.advance(TICK)
    assert sent(node, "n2", "forward")
    assert (node.raft.log.last, node.values()) == ((2, 5), [7])


@pytest.mark.usefixtures("one_key_per_chunk")
def test_7_each_chunk_resets_the_election_timer() -> None:
    node = Single("n1")
    for chunk in chunks(5, 1, dict.fromkeys(range(5))):
        node.hear("n0", "install_snapshot", **chunk | {"election_timeout": 1.0})
        node.advance(0.99)
    assert not sent(node, "n2", "request_vote")


@pytest.mark.usefixtures("one_key_per_chunk")
def test_7_a_chunk_that_is_repeated_or_out_of_order_is_ignored() -> None:
    node = Single("n1")
    bodies = chunks(5, 1, {1: 7, 2: 8})
    replies = [node.hear("n0", "install_snapshot", **bodies[n]) for n in (1, 0, 2, 1, 1, 0, 2)]
    assert [reply["next_chunk"] for reply in replies] == [0, 1, 1, 2, 2, 2, 3]
    node.advance(TICK)
    assert dict(node.server.state_machine.map) == {1: 7, 2: 8}


@pytest.mark.usefixtures("one_key_per_chunk")
@pytest.mark.parametrize(
    ("peer", "term", "index"),
    [("n0", 1, 6), ("n2", 2, 5), ("n2", 2, 4)],
    ids=["same leader", "new leader, same index", "new leader, lower index"],
)
def test_7_the_chunks_of_two_transfers_are_not_mixed(peer: str, term: int, index: int) -> None:
    """The snapshots have their keys in different orders, so a mix of them would lack a key."""
    node = Single("n1")
    earlier = chunks(5, 1, {1: 7, 2: 8})
    later = chunks(index, 1, {2: 8, 1: 7})
    for chunk in earlier[:-1]:
        node.hear("n0", "install_snapshot", **chunk)
    for chunk in later[:-1]:
        node.hear(peer, "install_snapshot", **chunk | {"term": term})

    assert not node.hear("n0", "install_snapshot", **earlier[-1])["done"]
    node.hear(peer, "install_snapshot", **later[-1] | {"term": term})
    node.advance(TICK)
    assert node.raft.log.last == (1, index)
    assert dict(node.server.state_machine.map) == {1: 7, 2: 8}


@pytest.mark.usefixtures("one_key_per_chunk")
def test_7_the_last_chunk_of_an_earlier_transfer_does_not_end_a_longer_one() -> None:
    node = Single("n1")
    earlier = chunks(5, 1, {1: 7})
    later = chunks(6, 1, {1: 7, 2: 8})
    for chunk in (*later[:-1], earlier[-1], later[-1]):
        node.hear("n0", "install_snapshot", **chunk)
    node.advance(TICK)
    assert dict(node.server.state_machine.map) == {1: 7, 2: 8}


def follower_installing_a_snapshot(folder: Path) -> Single:
    """Returns n1 with all chunks of n0's snapshot up to index 2. Each of 10 keys takes a turn."""
    node = Single("n1", folder=folder)
    with patch("raft.CHUNK_SIZE", 1):
        for chunk in chunks(2, 1, dict.fromkeys(range(10), 0)):
            node.hear("n0", "install_snapshot", **chunk)
    return node


def test_7_a_snapshot_that_arrives_during_an_installation_is_installed_next(tmp_path: Path) -> None:
    node = follower_installing_a_snapshot(tmp_path)
    reply = send_snapshot(node, "n2", 5, 2)
    no_chunk = {"chunk_number": reply["next_chunk"], "chunk": None}
    poll = chunks(5, 2, {1: 7})[-1] | no_chunk
    assert not node.hear("n2", "install_snapshot", **poll)["done"]
    for _incarnation in range(2):
        node.advance(0.1)
        assert node.hear("n2", "install_snapshot", **poll)["done"]
        assert dict(node.server.state_machine.map) == {1: 7}
        node.start("n1")


def test_7_entries_that_overtake_an_installation_are_kept_if_another_transfer_begins(
    tmp_path: Path,
) -> None:
    node = follower_installing_a_snapshot(tmp_path)
    assert node.hear("n2", "append_entries", term=2, entries=entries(1, 1, 2))["success"]
    node.hear("n2", "install_snapshot", **chunks(5, 2, {1: 7})[0])
    node.advance(0.1)
    assert terms(node.raft) == [1, 1, 2]


@pytest.mark.usefixtures("short_logs")
def test_7_a_node_that_has_installed_a_snapshot_can_lead_and_take_its_own() -> None:
    """A leader keeps the entries that a follower lacks, but this one never had entries 2 to 5."""
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=write_entries(1), leader_commit=1)
    node.until(lambda: node.raft.log.snapshot.last == (1, 1))
    send_snapshot(node, "n1", 5, 1)
    node.elect("n1")
    node.request("n0", write(LARGE))
    keep_leading(node, 0.1)
    assert node.raft.log.snapshot.last == (2, 7)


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


def test_8_a_batch_is_forwarded_to_the_next_leader_if_one_of_its_writes_is_unapplied() -> None:
    node = Single("n1")
    node.request("n1", {**write(1), "msg_id": 1001})  # a retry of the write in entry 1
    node.request("n1", write(2))
    node.hear("n0", "append_entries", term=1, entries=write_entries(1), leader_commit=1)
    node.hear("n2", "append_entries", term=2)
    (first,) = sent(node, "n0", "forward")
    assert sent(node, "n2", "forward") == [first | {"term": 2}]


def test_8_requests_are_forwarded_to_the_next_leader_once_a_snapshot_is_restored() -> None:
    """The copy keeps its checked index, and the new write is checked against the snapshot."""
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=entries(1), leader_commit=1)
    old_id = node.request("n1", write("old"))
    send_snapshot(node, "n0", 5, 1)
    node.until(lambda: node.raft.log.base == 5)
    node.hear("n2", "append_entries", term=2)
    new_id = node.request("n1", write("new"))
    node.advance(TICK)
    (forward,) = sent(node, "n2", "forward")
    assert forward["commands"] == [
        command(write("old"), old_id, checked_index=1),
        command(write("new"), new_id, checked_index=5),
    ]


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


def test_8_a_forward_to_a_node_that_runs_no_raft_is_dropped_silently() -> None:
    node = Single("n1", is_blank=True)
    node.nodes["n1"].log_lines.clear()
    body = node.message("forward", commands=[command(write(7))])
    node.nodes["n1"].receive({"src": "n0", "dest": "n1", "body": body})  # it has no msg_id
    assert not node.log_of("n1") and not node.inbox


def test_8_an_operation_takes_effect_once() -> None:
    cluster = RaftCluster()
    cluster.ask("n0", write(1))
    cas = {"type": "cas", "key": 1, "from": 1, "to": 2, "msg_id": 50}
    assert cluster.ask("n0", cas) == {"type": "cas_ok"}
    cluster.ask("n0", {**write(1), "msg_id": 51})
    cluster.request("n0", cas)  # a delayed duplicate
    cluster.advance(1)
    assert cluster.values() == [1, 1, 1]


def test_8_a_transaction_that_only_reads_is_a_read() -> None:
    """It takes no entry and no room among the cached replies, so a retry reads again."""
    cluster = RaftCluster()
    txn = {"type": "txn", "txn": [["r", 1, None]], "msg_id": 50}
    for writes in (1, 2):
        cluster.ask("n0", write(writes))
        assert cluster.ask("n1", txn)["txn"] == [["r", 1, writes]]
        assert cluster.rafts["n0"].log.last_index == 1 + writes
        assert len(cluster.servers["n0"].sessions.replies) == writes


def test_8_writes_share_a_command_but_transactions_do_not() -> None:
    node, txn = Single("n1"), {"type": "txn", "txn": [["w", 1, 7]]}
    for body in (write(1), write(2), txn, txn, write(3), txn):
        node.request("n1", body)
    node.hear("n0", "append_entries", term=1)
    (forward,) = sent(node, "n0", "forward")
    batches = [[op["type"] for _, op, _ in json.loads(each)[1]] for each in forward["commands"]]
    assert batches == [["write", "write", "txn"], ["txn"], ["write", "txn"]]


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


def started_server(node: Node) -> Server:
    """Returns a replicated server that campaigns as soon as it is initialized."""
    server = ReplicatedServer(node)
    node.on_init(lambda: server.start(Storage(), HardState(), Log()).become_pre_candidate())
    return server


@pytest.mark.parametrize("make", [Server, started_server])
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
@pytest.mark.parametrize("is_forwarded", [False, True], ids=["direct", "forwarded"])
def test_an_overloaded_leader_replies_with_an_indefinite_error(
    body: Body, is_forwarded: bool
) -> None:
    def error_code() -> int | None:
        msg_id = node.forward("n2", body) if is_forwarded else node.request("n0", body)
        return (node.answer(msg_id) or {}).get("code")

    node = Single()
    node.elect("n1")  # the new leader's no-op takes one of the three backlog slots
    assert [error_code() for _ in range(3)] == [None, None, 0]
    assert node.raft.log.last_index == (1 if body is READ else 3)
    keep_leading(node, 0.1)
    assert error_code() != 0


@pytest.mark.usefixtures("small_backlog")
def test_a_committed_entry_counts_toward_the_backlog_until_it_is_applied() -> None:
    node = leader()
    node.apply_slowly("n0")
    node.hear("n1", "forward", commands=[entry.command for entry in write_entries(1, 1, 1, 1)])
    node.reply("n1")
    assert node.ask("n0", READ)["code"] == 0


@pytest.mark.usefixtures("small_backlog")
def test_entries_of_earlier_terms_do_not_count_toward_the_backlog() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=write_entries(1, 1, 1))
    node.elect("n1")
    msg_ids = [node.request("n0", write(7)) for _ in range(2)]  # the no-op takes the third slot
    keep_leading(node, 0.1)
    assert [*map(node.answer, msg_ids)] == [WRITE_OK, WRITE_OK]


@pytest.mark.usefixtures("small_backlog")
def test_the_backlog_is_bounded_while_there_is_no_leader() -> None:
    node = Single("n1")
    replies = [node.answer(node.request("n1", write(7))) for _ in range(4)]
    assert [reply and reply["code"] for reply in replies] == [None, None, None, 11]


# Thesis 6.2 and 6.4: isolated leaders and reads


def test_6_2_a_leader_that_loses_its_majority_steps_down() -> None:
    node = leader(size=5)
    for followers, role in [(["n1", "n2"], "leader"), (["n1"], "pre-candidate")]:
        for _ in range(8):
            node.advance(0.1)
            for follower in followers:
                node.reply(follower)
        assert node.role == role
    assert node.ask("n0", write(7))["code"] == 11


def test_6_4_a_read_waits_for_a_majority_to_reply_to_a_later_message() -> None:
    """There are no leases, so it does not matter how recently the majority has replied."""
    node = leader()
    earlier = next_request(node, "n1")
    msg_id = node.request("n0", READ)
    node.reply("n1", earlier)
    assert not node.answer(msg_id)
    node.reply("n1")  # to a message that was sent without waiting for a timer
    assert node.answer(msg_id)


@pytest.mark.parametrize(
    ("size", "term", "is_served"), [(3, 1, True), (3, 0, False), (5, 1, False)]
)
def test_6_4_a_follower_that_forwards_a_read_counts_toward_the_majority(
    size: int, term: int, is_served: bool
) -> None:
    node = leader(size)
    assert bool(node.answer(node.forward("n1", READ, term=term))) == is_served


def test_6_4_a_reply_to_a_message_from_an_earlier_term_confirms_no_read() -> None:
    node = leader()
    keep_leading(node, 1)  # the old message is from a higher round than the read
    old = next_request(node, "n2")
    node.elect("n1")
    node.reply("n1")
    msg_id = node.request("n0", READ)
    node.reply("n2", old, success=False)
    assert not node.answer(msg_id)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("node_id", ["n0", "n1"], ids=["at the leader", "at a follower"])
def test_6_4_a_read_sees_a_write_that_only_followers_have_applied(node_id: str, size: int) -> None:
    """A follower that is ahead of its leader acknowledges a retry from its own cache."""
    cluster = RaftCluster(size)
    cluster.deliver()
    cluster.apply_slowly("n0")
    for _ in range(50):
        cluster.request("n0", write("old"))
    msg_id = cluster.request("n0", write("new"))
    cluster.until(lambda: cluster.values()[:2] == ["old", "new"])
    assert cluster.call("n1", {**write("new"), "msg_id": msg_id}) == WRITE_OK
    assert cluster.ask(node_id, READ)["value"] == "new"


def test_6_4_each_read_waits_for_exactly_the_entries_committed_when_it_arrived() -> None:
    node = leader()
    node.apply_slowly("n0")
    reads = {}  # the msg_ids, by the last value that was committed before them
    for values in (range(10), range(10, 20)):
        node.hear("n1", "forward", commands=[command(write(value)) for value in values])
        node.reply("n1")
        reads[values[-1]] = node.forward("n1", READ)
    node.advance(TICK)
    for value, msg_id in reads.items():
        assert node.answer(msg_id) == {"type": "read_ok", "value": value}


def test_6_4_a_read_is_served_even_if_later_entries_are_applied_first() -> None:
    node = leader()
    msg_id = node.request("n0", READ)
    node.request("n0", write(7))
    node.reply("n1", next_request(node, "n1"))
    assert node.answer(msg_id) == {"type": "read_ok", "value": 7}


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


def test_6_4_reads_are_fast_even_after_a_slow_election() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, election_timeout=MAX_TIMEOUT)
    node.elect("n1")
    node.reply("n1")
    assert last_request(node, "n1")["election_timeout"] > 2
    for _ in range(20):
        msg_id = node.request("n0", READ)
        node.reply("n1")
        assert node.answer(msg_id)


# Thesis 9.6: Pre-Vote


def test_9_6_a_node_that_cannot_win_does_not_start_a_term() -> None:
    cluster = RaftCluster()
    cluster.deliver()
    cluster.cut("n2")
    cluster.advance(10)
    assert role_of(cluster.rafts["n2"]) == "pre-candidate"
    cluster.heal()
    cluster.advance(10)
    assert {(raft.term, raft.role.leader) for raft in cluster.rafts.values()} == {(1, "n0")}


def test_9_6_a_pre_vote_is_not_binding() -> None:
    node = Single("n1")
    assert node.hear("n2", "request_vote", term=1, pre_vote=True)["vote_granted"]
    assert node.hear("n0", "request_vote", term=1, pre_vote=True)["vote_granted"]
    assert (node.raft.term, node.raft.voted_for) == (0, None)


def test_9_6_a_granted_pre_vote_is_never_counted_as_a_vote() -> None:
    node = Single()
    pre_vote = last_request(node, "n2")
    node.reply("n1")
    node.reply("n2", pre_vote)
    assert (node.role, node.raft.term) == ("candidate", 1)


@pytest.mark.parametrize("node_id", ["n0", "n1"], ids=["leader", "follower"])
def test_9_6_a_node_with_a_live_leader_refuses_pre_votes_but_not_votes(node_id: str) -> None:
    cluster = RaftCluster()
    cluster.deliver()
    request = {"type": "request_vote", "term": 2, "last_log_term": 1, "last_log_index": 9}
    for pre_vote in (True, False):
        cluster.request(node_id, request | {"pre_vote": pre_vote}, "n2")
        assert cluster.mail.pop()["body"]["vote_granted"] == (not pre_vote)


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
    cluster = RaftCluster()
    cluster.deliver()
    cluster.lost = lambda msg: (msg["src"], msg["dest"]) == ("n0", "n1")
    cluster.advance(5)
    assert role_of(cluster.rafts["n1"]) == "pre-candidate"
    assert (cluster.leader(), cluster.rafts["n0"].term) == ("n0", 1)

"""Tests for how a node without state rejoins its cluster, or starts a new one.

The number in each test's name refers to a step in the docstring of `raft.Recovery`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tools.cluster import READ, WRITE_OK, RaftCluster, Single, entries, terms, write

NO_CLUSTER = [0, False]


def wiped(size: int = 3, folder: Path | None = None) -> Single:
    """Returns a node n1 that has no state, but has seen a heartbeat from an existing cluster."""
    node = Single("n1", size, folder, is_blank=True)
    node.hear("n0", "append_entries", term=3)
    return node


def finish_first_round(node: Single, term: int = 0) -> Single:
    for peer in node.nodes["n1"].other_node_ids:
        node.hear(peer, "probe_res", term=term)
    return node


def recovered(folder: Path | None = None) -> Single:
    """Returns n1 after recovery. The most up-to-date log of its peers ends at index 2, term 3."""
    node = finish_first_round(wiped(folder=folder))
    node.hear("n0", "probe_res", term=3, position=[3, 2])
    node.hear("n2", "probe_res", term=4, position=[2, 9])
    assert not node.raft.recovery
    return node


def types_sent(node: Single) -> set[str]:
    return {message["body"]["type"] for message in node.inbox}


def grants_vote(node: Single, term: int, position: tuple[int, int], **fields: Any) -> bool:
    last_log = {"last_log_term": position[0], "last_log_index": position[1]}
    return bool(node.hear("n2", "request_vote", term=term, **last_log, **fields).get("granted"))


# Step 1: probes


def test_1_a_node_probes_all_peers_until_it_has_recovered() -> None:
    node = wiped()
    node.advance(0.4)
    assert [len(node.messages_to(peer)) for peer in ("n0", "n2")] == [2, 2]


def test_1_replies_to_an_earlier_incarnation_are_ignored() -> None:
    node = wiped()
    old_nonce = node.raft.nonce
    node.start("n1")
    for peer in ("n0", "n2") * 2:
        node.hear(peer, "probe_res", term=3, nonce=old_nonce)
    assert node.raft.recovery


def test_1_votes_for_an_earlier_incarnation_are_ignored() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre_vote=True)
    node.hear("n1", "request_vote_res", nonce=node.raft.nonce + 1)
    assert node.raft.role == "candidate"


def test_1_only_the_first_node_sends_at_startup() -> None:
    """Maelstrom starts the first node last, so only it can be sure that its peers exist."""
    cluster = RaftCluster()
    cluster.advance(0.5, delivering=False)
    assert {message["src"] for message in cluster.mail} == {"n0"}


# Step 2: a new cluster, or lost state


def test_2_a_recovering_node_does_not_vote_campaign_acknowledge_or_forward() -> None:
    node = wiped()
    # n2 has no state either, so n1 and n2 together could be mistaken for a new cluster.
    node.hear("n2", "probe_res", term=0, has_state=False, cluster=NO_CLUSTER)
    node.request("n1", READ)
    for pre_vote in (True, False):
        grants_vote(node, 4, (9, 9), pre_vote=pre_vote)
    node.advance(5)
    assert types_sent(node) == {"probe", "error"}


def test_2_a_blank_node_does_not_vote_for_a_peer_that_has_state() -> None:
    """n2 has a term but an empty log, so it may lack entries that n1 had before being wiped."""
    node = Single("n1", is_blank=True)
    node.hear("n2", "probe_res", term=1, cluster=NO_CLUSTER)
    grants_vote(node, 2, (0, 0))
    node.advance(5)
    assert types_sent(node) == {"probe"}


def test_2_a_peer_that_lost_its_state_is_not_blank() -> None:
    node = Single("n1", is_blank=True)
    for peer in ("n0", "n2"):
        fields = {"has_state": False, "has_lost_state": peer == "n0", "cluster": NO_CLUSTER}
        node.hear(peer, "probe_res", term=0, **fields)
    node.advance(5)
    assert types_sent(node) == {"probe"}


def test_2_a_new_cluster_starts_with_a_bare_majority() -> None:
    cluster = RaftCluster(5)
    cluster.cut("n0")
    cluster.cut("n1")
    cluster.advance(5)
    assert cluster.ask("n2", write(7)) == WRITE_OK
    cluster.heal()
    cluster.advance(1)
    assert cluster.values() == [7] * 5


@pytest.mark.parametrize("successor_fails", [False, True])
def test_2_a_first_leader_that_never_committed_rejoins_without_recovery(
    successor_fails: bool,
) -> None:
    cluster = RaftCluster()
    while not cluster.leader():
        cluster.step()
    cluster.cut("n0")
    cluster.request("n0", write("lost"))
    cluster.advance(3)
    cluster.ask("n1", write(7))
    cluster.advance(1)
    cluster.heal()
    if successor_fails:
        cluster.cut(cluster.leader())
    cluster.advance(3)
    assert cluster.values() == [7, 7, 7] and "recovering" not in cluster.log_of("n0")


@pytest.mark.parametrize("type", ["request_vote", "append_entries"])
def test_2_a_node_with_a_committed_cluster_id_ignores_requests_with_another_id(type: str) -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=entries(1))
    node.advance(0.3)
    node.hear("n2", type, term=2, last_log_term=1, last_log_index=9, cluster=[6, False])
    assert (node.raft.term, terms(node.raft)) == (1, [1])


def test_2_an_uncommitted_log_is_discarded_if_the_leader_has_another_cluster_id() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=entries(1), cluster=[5, False])
    reply = node.hear(
        "n2", "append_entries", term=2, prev_log_index=1, prev_log_term=1, cluster=[6, False]
    )
    assert not reply["success"] and node.raft.cluster.id == 6


# Step 3: all peers must reply, and enough of them must have state


def test_3_only_replies_to_a_second_round_show_what_is_committed() -> None:
    """The replies to the first round of probes may be out of date.

    After replying, a leader can still commit an entry by counting an acknowledgement that this node
    sent before it was wiped.
    """
    node = wiped()
    first_nonce = node.raft.nonce
    finish_first_round(node, term=9)
    for peer in ("n0", "n2"):
        node.hear(peer, "probe_res", term=3, nonce=first_nonce)
    assert node.raft.recovery
    for peer in ("n0", "n2"):
        node.hear(peer, "probe_res", term=3, position=[3, 5])
    assert (node.raft.term, node.raft.catch_up_position) == (9, (3, 5))


def test_3_the_second_round_waits_for_all_peers() -> None:
    node = wiped(5)
    first_nonce = node.raft.nonce
    for peer in ("n0", "n2", "n3"):
        node.hear(peer, "probe_res", term=3)
    assert node.raft.nonce == first_nonce


def test_3_a_majority_of_replies_is_not_enough() -> None:
    node = finish_first_round(wiped(5))
    for peer in ("n0", "n2", "n3"):
        node.hear(peer, "probe_res", term=3)
    assert node.raft.recovery
    node.hear("n4", "probe_res", term=3)
    assert not node.raft.recovery


@pytest.mark.parametrize(("size", "needed"), [(2, 1), (3, 2), (4, 2), (5, 3)])
def test_3_the_peers_with_state_must_overlap_with_every_majority(size: int, needed: int) -> None:
    node = finish_first_round(wiped(size))
    peers = node.nodes["n1"].other_node_ids
    for number, peer in enumerate(peers):
        node.hear(peer, "probe_res", term=3, has_state=number < needed - 1)
    assert node.raft.recovery
    node.hear(peers[-1], "probe_res", term=3)
    assert not node.raft.recovery


def test_3_a_peer_with_another_clusters_log_does_not_count() -> None:
    node = finish_first_round(wiped())
    node.hear("n0", "probe_res", term=3)
    node.hear("n2", "probe_res", term=3, cluster=[99, True])
    assert node.raft.recovery
    # An uncommitted cluster id is no conflict: it comes from a first leader that never committed.
    node.hear("n2", "probe_res", term=3, cluster=[99, False])
    assert not node.raft.recovery


# Step 4: the node allows for any vote or entry that it may have forgotten


def test_4_the_node_adopts_the_highest_term_and_does_not_vote_in_it() -> None:
    node = recovered()
    assert not grants_vote(node, 4, (9, 9)) and grants_vote(node, 5, (9, 9))
    assert not node.hear("n0", "append_entries", term=3)["success"]


@pytest.mark.parametrize("restarts", [False, True])
def test_4_the_node_votes_as_if_it_had_the_most_up_to_date_log(
    restarts: bool, tmp_path: Path
) -> None:
    node = recovered(tmp_path)
    if restarts:
        node.start("n1")
        node.advance(1)
    assert not grants_vote(node, 5, (3, 1)) and grants_vote(node, 5, (3, 2))


def test_4_the_node_does_not_vote_for_another_cluster() -> None:
    assert not grants_vote(recovered(), 5, (9, 9), cluster=[99, True])


def test_4_the_node_does_not_campaign_until_it_has_caught_up() -> None:
    node = recovered()
    node.hear("n0", "append_entries", term=5, entries=entries(3))
    node.advance(5)
    assert "request_vote" not in types_sent(node)
    node.hear("n0", "append_entries", term=5, entries=entries(3, 3))
    node.advance(1)
    assert "request_vote" in types_sent(node)


def test_4_the_node_reports_no_state_until_it_has_caught_up() -> None:
    node = recovered()
    assert not node.hear("n2", "probe")["has_state"]
    node.hear("n0", "append_entries", term=5, entries=entries(3, 3))
    assert node.hear("n2", "probe")["has_state"]


# Step 5: the leader resets the node's progress


def test_5_a_leader_forgets_the_progress_of_a_node_that_probes() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    node.hear("n1", "append_entries_res", match_index=1)
    node.hear("n1", "probe")
    node.hear("n2", "append_entries_res", match_index=1)
    assert node.raft.commit_index == 0


def test_5_a_leader_ignores_replies_from_before_the_probe() -> None:
    node = Single()
    node.elect("n1")
    earlier = node.messages_to("n1")[-1]["echo"]
    node.hear("n1", "probe")
    node.hear("n1", "append_entries_res", match_index=1, echo=earlier)
    assert node.raft.commit_index == 0
    node.hear("n1", "append_entries_res", match_index=1)
    assert node.raft.commit_index == 1

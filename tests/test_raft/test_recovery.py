"""Tests for how a node without state rejoins its cluster, or starts a new one.

The number in each test's name refers to a step in the docstring of `raft.Recovery`.
"""

from __future__ import annotations

import shutil
from collections import deque
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import raft
from node import Body, Message
from tools.cluster import READ, WRITE_OK, RaftCluster, Single, chunks, entries, write

CAUGHT_UP = "has caught up"  # the line that LIMITS.md says to wait for
BLANK: Body = {"term": 0, "position": None}  # a peer that runs no Raft


def blank(size: int = 3, folder: Path | None = None, node_id: str = "n1") -> Single:
    """Returns a node that has no state, and has begun to probe."""
    node = Single(node_id, size, folder, is_blank=True)
    node.until(lambda: node.requests_to("n2" if size > 2 else "n0"))
    return node


def finish_round(node: Single, default: Body | None = None, **replies: Body) -> None:
    """Has every peer reply to its latest probe, by default with term 3 and an empty log."""
    node.advance(raft.PROBE_INTERVAL)
    for peer in node.peers(node.node_id):
        node.reply(peer, **replies.get(peer, default or {"term": 3}))


def recovered(folder: Path | None = None) -> Single:
    """Returns n1 after recovery. The most up-to-date log of its peers ends at index 2, term 3."""
    node = blank(folder=folder)
    finish_round(node)
    finish_round(node, n0={"term": 3, "position": [3, 2]}, n2={"term": 4, "position": [2, 9]})
    assert node.server.raft
    return node


def types_sent(node: Single) -> set[str]:
    return {message["body"]["type"] for message in node.inbox}


def grants_vote(node: Single, term: int, position: tuple[int, int], **fields: Any) -> bool:
    last_log = {"last_log_term": position[0], "last_log_index": position[1]}
    return bool(
        node.hear("n2", "request_vote", term=term, **last_log, **fields).get("vote_granted")
    )


# Step 1: probes


def test_1_a_node_probes_the_peers_that_have_not_replied_in_this_round() -> None:
    node = blank(5)
    for peer in ("n0", "n2", "n3"):
        node.reply(peer, term=3)
    node.advance(2.5 * raft.PROBE_INTERVAL)
    assert [len(node.requests_to(peer)) for peer in node.peers("n1")] == [1, 1, 1, 3]


def test_1_replies_to_an_earlier_incarnation_are_ignored() -> None:
    node = blank()
    old_probes = {peer: node.requests_to(peer)[-1] for peer in node.peers("n1")}
    node.start("n1")
    node.advance(raft.FIRST_PROBE_DELAY)
    for peer, probe in old_probes.items():
        node.reply(peer, probe, term=3)
    finish_round(node)
    assert not node.server.raft


def test_1_replies_to_an_earlier_round_are_ignored() -> None:
    """If they ended a round, the node would take the cluster for a new one."""
    node = blank()
    first_probes = {peer: node.requests_to(peer)[-1] for peer in node.peers("n1")}
    finish_round(node, BLANK)
    for peer, probe in first_probes.items():
        node.reply(peer, probe, **BLANK)
    assert not node.server.raft
    finish_round(node)
    assert node.raft.term == 3


def test_1_replies_that_arrive_after_recovery_are_ignored() -> None:
    """If they started Raft again, the node would forget its vote."""
    node = blank()
    finish_round(node, BLANK)
    last_probes = {peer: node.requests_to(peer)[-1] for peer in node.peers("n1")}
    finish_round(node, BLANK)
    assert node.hear("n0", "request_vote", term=1)["vote_granted"]
    for peer, probe in last_probes.items():
        node.reply(peer, probe, **BLANK)
    assert not grants_vote(node, 1, (0, 0))


def test_1_an_error_counts_as_no_reply() -> None:
    node = blank()
    finish_round(node)
    node.reply("n0", term=3)
    error = {"type": "error", "code": 10, "in_reply_to": node.requests_to("n2")[-1]["msg_id"]}
    node.nodes["n1"].receive({"src": "n2", "dest": "n1", "body": error})
    assert not node.server.raft
    finish_round(node)
    assert node.server.raft


def test_1_only_the_first_node_sends_at_startup() -> None:
    """Maelstrom starts the first node last, so only it can be sure that its peers exist."""
    cluster = RaftCluster(is_blank=True)
    cluster.advance(0.9, delivering=False)
    assert {message["src"] for message in cluster.mail} == {"n0"}


def test_1_a_node_without_state_does_not_vote_campaign_acknowledge_or_forward() -> None:
    node = blank()
    node.request("n1", READ)
    for type in ("request_vote", "append_entries"):
        assert node.hear("n0", type, term=3)["code"] == 11
    node.advance(5)
    assert types_sent(node) == {"probe", "error"}


# Step 2: the leader resets the node's progress


def test_2_a_leader_forgets_the_progress_of_a_node_that_probes() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    node.reply("n1")
    node.hear("n1", "probe")
    node.reply("n2")
    assert node.raft.commit_index == 0


def test_2_a_leader_ignores_replies_from_before_the_probe() -> None:
    node = Single()
    node.elect("n1")
    earlier = node.requests_to("n1")[-1]
    node.hear("n1", "probe")
    node.reply("n1", earlier)
    assert node.raft.commit_index == 0
    node.until(lambda: node.requests_to("n1")[-1] != earlier)
    node.reply("n1")
    assert node.raft.commit_index == 1


# Step 3: two rounds with the same processes


def test_3_the_term_is_the_highest_of_all_rounds_and_the_floor_is_from_the_last() -> None:
    node = blank()
    finish_round(node, {"term": 9, "position": [9, 9]})
    assert not node.server.raft
    finish_round(node, {"term": 3, "position": [3, 5]})
    assert (node.raft.term, node.raft.vote_floor) == (9, (3, 5))


def test_3_a_majority_of_replies_does_not_end_a_round() -> None:
    node = blank(5)
    finish_round(node)
    for peer in ("n0", "n2", "n3"):
        node.reply(peer, term=3)
    assert not node.server.raft
    node.reply("n4", term=3)
    assert node.server.raft


def test_3_the_peers_may_reply_in_another_order_in_each_round() -> None:
    node = blank()
    for number in (0, 2, 2, 0):
        node.reply(f"n{number}", term=3, process_id=number)
    assert node.server.raft


def test_3_a_peer_that_restarts_costs_another_round() -> None:
    node, restarted = blank(), {"term": 3, "process_id": 2}
    finish_round(node)
    finish_round(node, n2=restarted)
    assert not node.server.raft
    finish_round(node, n2=restarted)
    assert node.server.raft


def test_3_a_peer_that_restarts_with_its_file_reports_another_process_id(tmp_path: Path) -> None:
    peer = Single("n2", folder=tmp_path)
    process_id = peer.hear("n1", "probe")["process_id"]
    assert peer.hear("n1", "probe")["process_id"] == process_id
    peer.start("n2")
    assert peer.server.raft
    assert peer.hear("n1", "probe")["process_id"] != process_id


# Step 4: the first start


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_4_new_nodes_reply_to_init_once_they_have_a_leader(
    size: int,
) -> None:
    cluster = RaftCluster(size, is_blank=True)
    cluster.until(lambda: len(cluster.ready) == size, seconds=1)
    assert len({raft.role.leader for raft in cluster.rafts.values()}) == 1
    assert cluster.leader() and cluster.ask(cluster.ids[-1], write(7)) == WRITE_OK


def test_4_a_node_that_finds_no_leader_replies_to_init_after_five_seconds() -> None:
    node = Single("n1", is_blank=True)
    node.until(lambda: node.ready)
    assert node.time == 5


def test_4_a_node_with_state_replies_to_init_at_once(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.start("n1")
    assert node.ready == ["n1", "n1"]


@pytest.mark.parametrize(("size", "absent"), [(3, ["n2"]), (5, ["n4"]), (5, ["n0", "n1"])])
def test_4_a_new_cluster_serves_nothing_until_all_nodes_have_met(
    size: int, absent: list[str], tmp_path: Path
) -> None:
    """If a majority could start it, so could a wiped node with those that were absent."""
    cluster = RaftCluster(size, tmp_path, is_blank=True)
    for node_id in absent:
        cluster.cut(node_id)
    cluster.advance(20)
    assert not cluster.rafts
    assert {cluster.ask(node_id, write(1))["code"] for node_id in cluster.ids} == {11}
    assert "cannot recover" not in cluster.log_of("n2")
    cluster.heal()
    cluster.advance(2)
    assert cluster.ask("n1", write(7)) == WRITE_OK


def test_4_a_cluster_whose_last_node_was_late_survives_the_loss_of_a_disk(tmp_path: Path) -> None:
    cluster = RaftCluster(3, tmp_path, is_blank=True)
    cluster.cut("n2")
    cluster.advance(10)
    cluster.heal()
    cluster.advance(2)
    assert cluster.ask("n0", write(7)) == WRITE_OK
    cluster.wipe("n1")
    cluster.advance(3)
    assert cluster.values() == [7, 7, 7]


def test_4_a_wiped_node_does_not_start_a_second_cluster_with_nodes_that_are_behind(
    tmp_path: Path,
) -> None:
    """n4 sees no term, and n3 misses a write. A pre-vote for n4 is delayed until n2 is wiped."""
    cluster, held = RaftCluster(5, tmp_path, is_blank=True), list[Message]()
    is_cut, cluster.lost = cluster.lost, lambda message: message["body"]["type"] == "request_vote"
    cluster.until(lambda: len(cluster.rafts) == 5)
    cluster.lost = is_cut
    cluster.nodes["n4"].take_turn(cluster.rafts["n4"].become_pre_candidate)
    for _ in range(len(cluster.mail)):
        cluster.step()
    held += (m for m in cluster.mail if (m["src"], m["dest"]) == ("n3", "n4"))
    assert held[-1]["body"]["vote_granted"]
    cluster.cut("n4")
    cluster.until(lambda: cluster.leader() == "n0")
    assert cluster.ask("n0", write("old")) == WRITE_OK
    cluster.cut("n3")
    assert cluster.ask("n0", write("new")) == WRITE_OK
    cluster.heal()
    for node_id in ("n0", "n1"):
        cluster.cut(node_id, "n2", "n3", "n4")
    cluster.wipe("n2")
    cluster.mail += held
    cluster.advance(10)
    assert cluster.ask("n3", READ)["code"] == 11
    cluster.heal()
    cluster.advance(5)
    assert cluster.ask("n3", READ)["value"] == "new"


@pytest.mark.parametrize(("node_id", "role"), [("n0", "pre-candidate"), ("n1", "follower")])
def test_4_a_node_that_finds_no_term_in_two_rounds_starts_empty(node_id: str, role: str) -> None:
    node = blank(node_id=node_id)
    finish_round(node, BLANK)
    assert not node.server.raft
    finish_round(node, BLANK)
    assert (node.raft.term, node.raft.voted_for, node.role) == (0, None, role)


class Reordered(RaftCluster):
    """Each node finds its own id at `own_position` in node_ids."""

    own_position = 0

    def request(self, node_id: str, body: Body, client: str = "c1") -> int:
        if body["type"] == "init":
            node_ids = self.peers(node_id)
            node_ids.insert(self.own_position, node_id)
            body = body | {"node_ids": node_ids}
        return super().request(node_id, body, client)


@pytest.mark.parametrize("own_position", range(3))
def test_4_the_order_of_node_ids_does_not_matter(
    own_position: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Reordered, "own_position", own_position)
    cluster = Reordered(folder=tmp_path, is_blank=True)
    cluster.until(cluster.leader)
    assert cluster.ask("n0", write(7)) == WRITE_OK
    cluster.own_position = (own_position + 1) % 3
    cluster.start(*cluster.ids)
    cluster.until(cluster.leader)
    assert cluster.ask("n0", READ)["value"] == 7


@pytest.mark.parametrize("has_files", [False, True])
@pytest.mark.parametrize("is_late", [False, True], ids=["in order", "its messages are late"])
@pytest.mark.parametrize("victim", ["n0", "n1", "n2"])
def test_4_any_node_may_restart_at_any_message_of_the_first_start(
    victim: str, is_late: bool, has_files: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft.sync", lambda descriptor: None)
    for messages in count():
        cluster = RaftCluster(folder=tmp_path / str(messages) if has_files else None, is_blank=True)
        for _ in range(messages):
            while not cluster.mail:
                cluster.advance(0.01, delivering=False)
            cluster.step()
        if len(cluster.ready) == 3:
            break
        late = [message for message in cluster.mail if is_late and message["src"] == victim]
        cluster.mail = deque(message for message in cluster.mail if message not in late)
        cluster.start(victim)
        cluster.advance(0.5)
        cluster.mail += late
        cluster.advance(2)
        assert cluster.ask(victim, write(7)) == WRITE_OK, messages
        cluster.advance(1)  # until a heartbeat has brought the commit index
        assert cluster.values() == [7, 7, 7], messages
        cluster.kill(*cluster.ids)
    assert messages > 30


@pytest.mark.parametrize("sign", [{"is_damaged": True}, {"term": 1}])
def test_4_a_cluster_is_not_new_if_a_peer_has_a_damaged_file_or_a_term(sign: Body) -> None:
    node = blank(node_id="n0")
    for _ in range(4):
        finish_round(node, BLANK, n2=BLANK | sign)
    assert not node.server.raft and node.log_of("n0").count("cannot recover yet") == 1


def test_4_a_cluster_is_not_new_while_a_node_without_state_knows_of_a_term() -> None:
    """All nodes lose their state, but n2 has heard from the others in between."""
    cluster = RaftCluster()
    cluster.ask("n0", write(7))
    cluster.cut("n2", "n1")
    cluster.wipe("n2")
    cluster.advance(2)
    cluster.wipe("n0", "n1")
    cluster.heal()
    cluster.advance(5)
    assert cluster.ask("n0", READ)["code"] == 11


def test_4_a_cluster_is_not_new_if_the_nodes_own_file_is_damaged(tmp_path: Path) -> None:
    (tmp_path / "n0.raft").write_text("damaged")
    node = blank(folder=tmp_path, node_id="n0")
    for _ in range(3):
        finish_round(node, BLANK)
    assert not node.server.raft and node.hear("n1", "probe")["is_damaged"]


def test_4_a_node_that_has_recovered_reports_no_damage(tmp_path: Path) -> None:
    (tmp_path / "n1.raft").write_text("damaged")
    assert not recovered(tmp_path).hear("n0", "probe")["is_damaged"]


# Step 5: the node allows for any vote or entry that it may have forgotten


@pytest.mark.parametrize(("size", "needed"), [(2, 1), (3, 2), (4, 2), (5, 3)])
def test_5_the_peers_with_state_must_overlap_with_every_majority(size: int, needed: int) -> None:
    node = blank(size)
    peers, behind = node.peers("n1"), {"term": 3, "position": None}
    for _ in range(2):
        finish_round(node, **dict.fromkeys(peers[needed - 1 :], behind))
    assert not node.server.raft
    finish_round(node, **dict.fromkeys(peers[needed:], behind))
    assert node.server.raft


def test_5_the_node_adopts_the_highest_term_and_does_not_vote_in_it() -> None:
    node = recovered()
    assert not grants_vote(node, 4, (9, 9)) and grants_vote(node, 5, (9, 9))
    assert not node.hear("n0", "append_entries", term=3)["success"]


@pytest.mark.parametrize("restarts", [False, True])
def test_5_the_node_votes_as_if_it_had_the_most_up_to_date_log(
    restarts: bool, tmp_path: Path
) -> None:
    node = recovered(tmp_path)
    if restarts:
        node.start("n1")
    assert not grants_vote(node, 5, (3, 1)) and grants_vote(node, 5, (3, 2))


def test_5_the_node_does_not_campaign_until_it_has_caught_up() -> None:
    node = recovered()
    node.hear("n0", "append_entries", term=5, entries=entries(3))
    node.advance(5)
    assert "request_vote" not in types_sent(node)
    node.hear("n0", "append_entries", term=5, entries=entries(3, 3))
    node.advance(1)
    assert "request_vote" in types_sent(node)


def test_5_the_first_node_does_not_campaign_when_it_rejoins() -> None:
    """It does in a new cluster. Here, it could win with its empty log and a lagging peer's vote."""
    node = blank(node_id="n0")
    for _ in range(2):
        finish_round(node, n1={"term": 3, "position": [3, 2]})
    assert node.server.raft and "request_vote" not in types_sent(node)


def test_5_the_node_reports_no_position_until_it_has_caught_up() -> None:
    node = recovered()
    assert node.hear("n2", "probe")["position"] is None
    node.hear("n0", "append_entries", term=5, entries=entries(3, 3))
    assert node.hear("n2", "probe")["position"] == [3, 2]


@pytest.mark.parametrize("restarts", [False, True])
def test_5_the_node_logs_once_that_it_has_caught_up(restarts: bool, tmp_path: Path) -> None:
    node = recovered(tmp_path)
    node.hear("n0", "append_entries", term=5, entries=entries(3))
    if restarts:
        node.start("n1")
    assert CAUGHT_UP not in node.log_of("n1")
    node.hear("n0", "append_entries", term=5, entries=entries(3, 3))
    node.advance(1)
    assert node.log_of("n1").count(CAUGHT_UP) == 1
    node.start("n1")
    assert CAUGHT_UP not in node.log_of("n1")


@pytest.mark.parametrize("gets_snapshot", [False, True])
def test_5_the_data_is_saved_before_the_node_logs_that_it_has_caught_up(
    gets_snapshot: bool, tmp_path: Path
) -> None:
    """A node that is killed just before it logs the line has the data, and logs it on restart."""
    node = recovered(tmp_path / "running")

    def copy_files(line: str) -> None:
        if CAUGHT_UP in line:
            shutil.copytree(tmp_path / "running", tmp_path / "killed")

    vars(node.nodes["n1"])["log"] = copy_files
    if gets_snapshot:
        for chunk in chunks(2, 4, {1: 7}):
            node.hear("n0", "install_snapshot", **chunk)
    else:
        node.hear("n0", "append_entries", entries=entries(3, 4))
    node.until((tmp_path / "killed").exists)
    restarted = Single("n1", folder=tmp_path / "killed")
    assert restarted.raft.log.last == (4, 2) and CAUGHT_UP in restarted.log_of("n1")


@pytest.mark.parametrize("term", [0, 3])
def test_5_the_node_has_caught_up_at_once_if_the_cluster_has_no_entries(term: int) -> None:
    node = blank()
    for _ in range(2):
        finish_round(node, {"term": term})
    assert node.log_of("n1").count(CAUGHT_UP) == 1


def test_5_a_log_that_is_shorter_than_the_floor_has_caught_up_if_it_has_a_later_term() -> None:
    """Only n0 has the entries up to the floor. n2 wins without them, and may never append more."""
    node = blank(5)
    for _ in range(2):
        finish_round(node, n0={"term": 3, "position": [3, 2]})
    assert CAUGHT_UP not in node.log_of("n1")
    node.hear("n2", "append_entries", term=4, entries=entries(4))
    assert CAUGHT_UP in node.log_of("n1")
    assert node.hear("n3", "probe")["position"] == [4, 1]


def test_5_the_floor_does_not_return_if_the_log_is_truncated_later(tmp_path: Path) -> None:
    node = recovered(tmp_path)
    node.hear("n0", "append_entries", term=4, entries=entries(3, 3))
    node.hear("n2", "append_entries", term=5, entries=entries(2))
    node.start("n1")
    assert grants_vote(node, 6, (2, 1))


def test_5_a_snapshot_in_the_turn_that_ends_recovery_is_stored(tmp_path: Path) -> None:
    (tmp_path / "n1.raft").write_text("damaged")
    node = blank(folder=tmp_path)
    finish_round(node)
    node.reply("n0", term=3)
    last_reply = node.message("probe_res", term=3, in_reply_to=node.requests_to("n2")[-1]["msg_id"])
    snapshot = [node.message("install_snapshot", **chunk) for chunk in chunks(5, 3, {1: 7})]
    bodies = [last_reply, *snapshot]
    node.nodes["n1"].receive(*({"src": "n2", "dest": "n1", "body": body} for body in bodies))
    node.advance(0.1)
    node.start("n1")
    node.advance(0.1)
    assert node.values() == [7]
    assert node.raft.log.snapshot.chunks == tuple(body["chunk"] for body in snapshot)
    assert (tmp_path / "n1.damaged-1/n1.raft").read_text() == "damaged"

"""How raft.py does what the Raft paper asks for, in the paper's order and with its sections.

rules.py has the paper's safety rules, with a scenario that fails without each.

"The paper" is D. Ongaro and J. Ousterhout, In search of an understandable consensus algorithm;
"thesis" is D. Ongaro's. A `Cluster` has only real nodes. Of a `Single` node the test plays the
peers, to choose each message that the node gets.
"""

from __future__ import annotations

import json
import math
import random
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from world import World

from node import Body, Message, Node
from raft import Entry, Map, Raft, Server, Storage

READ = {"type": "read", "key": 1}


def write(value: Any, key: int = 1) -> Body:
    return {"type": "write", "key": key, "value": value}


def entries(*terms: int) -> list[Entry]:
    """Entries of these terms that do nothing."""
    return [Entry(term, "", {}) for term in terms]


def terms(raft: Raft) -> list[int]:
    """The terms of the entries in a node's log."""
    return [entry.term for entry in raft.log.from_index(raft.log.base + 1)]


class Cluster(World):
    """The nodes n0, n1 and so on, and their clients. At first n0 campaigns.

    `real` are the nodes that run. By default all do.
    """

    def __init__(
        self, size: int = 3, folder: Path | None = None, real: Sequence[str] = (), seed: int = 1
    ) -> None:
        super().__init__()
        self.folder, self.seed = folder, seed
        self.ids = [f"n{number}" for number in range(size)]
        self.rafts: dict[str, Raft] = {}
        self.cuts: set[frozenset[str]] = set()  # pairs of nodes that do not hear each other
        self.lost = lambda message: frozenset((message["src"], message["dest"])) in self.cuts
        self.start(*(real or self.ids))

    def start(self, *node_ids: str) -> None:
        """Starts these nodes. Those that run are killed before."""
        for node_id in node_ids:
            if node_id in self.rafts and (old := self.rafts[node_id].storage):
                old.db.close()
            storage = Storage(str(self.folder)) if self.folder else None
            self.rafts[node_id] = self.add(node_id, partial(Raft, storage=storage))
            self.nodes[node_id].random.seed(f"{self.seed} {node_id}")
        for node_id in node_ids:
            self.request(node_id, {"type": "init", "node_id": node_id, "node_ids": self.ids})

    def cut(self, node_id: str, *others: str) -> None:
        """Cuts the links between a node and these others, or all others."""
        self.cuts |= {frozenset((node_id, other)) for other in others or self.ids}

    def leader(self) -> str:
        """The leader of the latest term; "" if that has none."""
        term = max(raft.term for raft in self.rafts.values())
        leads = [
            id for id, raft in self.rafts.items() if (raft.role, raft.term) == ("leader", term)
        ]
        return leads[0] if leads else ""

    def ask(self, node_id: str, body: Body) -> Body:
        """Sends a client's request, and lets time pass until the answer comes."""
        asked = self.request(node_id, body)
        answer: Body = self.until(lambda: self.answer(asked), seconds=1)
        return answer

    def values(self) -> list[Any]:
        """The value of key 1 on each node."""
        return [raft.state_machine.map.get(1) for raft in self.rafts.values()]


class Single(Cluster):
    """One node, whose peers the test plays."""

    def __init__(self, node_id: str = "n0", size: int = 3, folder: Path | None = None) -> None:
        super().__init__(size, folder, [node_id])
        self.node_id = node_id

    @property
    def raft(self) -> Raft:
        return self.rafts[self.node_id]

    def hear(self, peer: str, type: str, **fields: Any) -> Body:
        """Delivers a peer's message. Returns the node's last message to that peer."""
        usual: dict[str, Body] = {
            "request_vote": {
                "pre": False, "last_log_index": 0, "last_log_term": 0,
            },
            "request_vote_res": {"pre": False, "granted": True},
            "append_entries": {
                "prev_log_index": 0, "prev_log_term": 0, "entries": [], "leader_commit": 0,
                "timeout": 0.3, "backlog": 0,
            },
            "append_entries_res": {
                "leader_term": self.raft.term, "success": True, "match_index": 0,
            },
            "install_snapshot": {"timeout": 0.3},
        }  # fmt: skip
        body = {"type": type, "term": self.raft.term, "sent": self.time, **usual[type], **fields}
        self.nodes[self.node_id].receive({"src": peer, "dest": self.node_id, "body": body})
        return self.messages_to(peer)[-1]

    def forward(self, peer: str, body: Body) -> int:
        """Delivers a client's request that came to this peer. Returns its msg_id."""
        self._msg_id += 1
        requests = {"type": "forwarded", "requests": [["c1", {"msg_id": self._msg_id, **body}, 99]]}
        self.nodes[self.node_id].receive({"src": peer, "dest": self.node_id, "body": requests})
        return self._msg_id

    def messages_to(self, peer: str) -> list[Body]:
        """The node's messages to this peer."""
        return [message["body"] for message in self.inbox if message["dest"] == peer]

    def elect(self, *voters: str) -> None:
        """Lets the node campaign, and gives it the votes of these peers."""
        self.until(lambda: self.raft.role != "follower")
        for pre in (True, False):
            for voter in voters:
                self.hear(voter, "request_vote_res", pre=pre)
        assert self.raft.role == "leader"


def with_logs(term: int, *logs: list[int]) -> Cluster:
    """Nodes in this term with entries of these terms. At first n0 campaigns."""
    cluster = Cluster(len(logs))
    cluster.mail.clear()
    for raft, log in zip(cluster.rafts.values(), logs, strict=True):
        raft.term = term
        raft.log.append(*entries(*log))
    cluster.rafts["n0"].election_deadline = 0
    return cluster


# Section 5.1: terms


def test_5_1_a_server_enters_a_later_term_that_it_hears_of() -> None:
    node = Single("n1")
    assert node.hear("n2", "append_entries", term=4)["term"] == 4
    assert (node.raft.term, node.raft.leader) == (4, "n2")


@pytest.mark.parametrize("type", ["request_vote_res", "append_entries_res"])
def test_5_1_a_leader_that_hears_of_a_later_term_appends_no_more(type: str) -> None:
    node = Single()
    node.elect("n1")
    node.hear("n2", type, term=4)
    node.request("n0", write(7))
    assert (node.raft.role, node.raft.term, terms(node.raft)) == ("follower", 4, [1])


def test_5_1_requests_of_an_earlier_term_are_rejected() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=3)
    reply = node.hear("n2", "append_entries", term=2, entries=entries(2))
    assert (reply["success"], reply["term"], node.raft.log.last_index) == (False, 3, 0)
    assert reply["leader_term"] == 2  # n2 may lead again, and this is no answer to a later message
    node.advance(0.3)  # n0 is no longer heard
    assert not node.hear("n2", "request_vote", term=2)["granted"]
    assert not node.hear("n2", "request_vote", term=3, pre=True)["granted"]  # that has begun


# Section 5.2: leader election


def test_5_2_a_server_that_hears_no_leader_asks_for_votes() -> None:
    node = Single("n1")
    node.advance(0.99)
    assert not node.messages_to("n0")
    node.advance(1.1)
    assert node.messages_to("n0") and node.messages_to("n2")


def test_5_2_a_server_remains_a_follower_while_it_hears_a_leader() -> None:
    node = Single("n1")
    for _ in range(50):
        node.hear("n0", "append_entries", term=1)
        node.advance(0.29)
        assert node.raft.role == "follower"


def test_5_2_a_server_that_has_voted_does_not_campaign_for_an_election_timeout() -> None:
    """Even if it has just asked for pre-votes."""
    node = Single("n1")
    node.hear("n2", "append_entries", term=1, timeout=1.0)
    node.until(lambda: node.raft.role == "pre-candidate")
    node.time = node.raft.election_deadline - 0.01
    assert node.hear("n2", "request_vote", term=1)["granted"]
    node.advance(0.99)
    assert node.raft.role == "follower"


def test_5_2_a_server_that_refuses_a_candidate_still_has_its_vote() -> None:
    node = Single("n1")
    node.raft.log.append(*entries(1))
    assert not node.hear("n2", "request_vote", term=2)["granted"]
    assert node.hear("n0", "request_vote", term=2, last_log_index=1, last_log_term=1)["granted"]


def test_5_2_a_candidate_asks_again_as_messages_may_be_lost() -> None:
    node = Single()
    node.advance(0.5)  # an election timeout is longer
    assert len(node.messages_to("n1")) == 2


def test_5_2_a_candidate_leads_with_the_votes_of_a_majority() -> None:
    node = Single(size=5)
    for peer in ("n1", "n2"):
        node.hear(peer, "request_vote_res", pre=True)
    assert (node.raft.role, node.raft.term, node.raft.voted_for) == ("candidate", 1, "n0")
    node.hear("n1", "request_vote_res")
    node.hear("n1", "request_vote_res")  # a vote that comes twice counts once
    node.hear("n2", "request_vote_res", granted=False)
    assert node.raft.role == "candidate"
    node.hear("n3", "request_vote_res")
    assert node.raft.role == "leader"


def test_5_2_a_candidate_follows_the_leader_of_its_term() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre=True)
    assert node.raft.role == "candidate"
    node.hear("n2", "append_entries", term=0)
    assert node.raft.role == "candidate"
    node.hear("n2", "append_entries", term=1)
    assert (node.raft.role, node.raft.leader) == ("follower", "n2")


def test_5_2_a_candidate_that_does_not_win_starts_a_new_election() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre=True)
    node.until(lambda: node.raft.role == "pre-candidate")
    node.elect("n1")
    assert node.raft.term == 2


def test_5_2_votes_that_come_after_the_election_timeout_do_not_count() -> None:
    """The candidate was suspended. As a leader, it would take that for a slow round trip."""
    node = Single()
    node.hear("n1", "request_vote_res", pre=True)
    sent, node.time = node.time, node.time + 5  # no timer runs
    node.hear("n1", "request_vote_res", sent=sent)
    assert (node.raft.role, node.raft.timeout) == ("candidate", 0.3)


def test_5_2_election_timeouts_are_random() -> None:
    node = Single("n1")
    deadlines = set()
    for _ in range(10):
        node.hear("n0", "append_entries", term=1)
        deadlines.add(node.raft.election_deadline)
    assert len(deadlines) == 10


def test_5_2_heartbeats_prevent_elections() -> None:
    cluster = Cluster(5)
    cluster.advance(30)
    assert {(raft.term, raft.leader) for raft in cluster.rafts.values()} == {(1, "n0")}


def test_5_2_another_server_leads_when_the_leader_fails() -> None:
    cluster = Cluster()
    cluster.deliver()
    cluster.cut("n0")
    assert cluster.until(lambda: cluster.leader() in ("n1", "n2"), seconds=1)


# Section 5.3: log replication


def test_5_3_an_entry_is_committed_once_a_majority_has_it() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    asked = node.request("n0", write(7))
    for peer in ("n1", "n2"):
        assert node.answer(asked) is None and node.raft.commit_index == 0
        node.hear(peer, "append_entries_res", match_index=2)
        node.hear(peer, "append_entries_res", match_index=1)  # an older answer, which was overtaken
    assert node.answer(asked) == {"type": "write_ok"} and node.raft.commit_index == 2


def test_5_3_all_servers_apply_the_same_entries_in_the_same_order() -> None:
    cluster = Cluster()
    for value in range(10):
        assert cluster.ask(f"n{value % 3}", write(value)) == {"type": "write_ok"}
    cluster.until(lambda: cluster.values() == [9, 9, 9])
    logs = [raft.log.entries for raft in cluster.rafts.values()]
    assert logs[0] == logs[1] == logs[2]
    assert not cluster.inbox  # the leader alone has answered


def test_5_3_figure_7_followers_take_over_the_log_of_a_new_leader() -> None:
    cluster = with_logs(
        7,
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
        [1, 1, 1, 4, 4, 5, 5, 6, 6],  # (a) and (b) lack entries
        [1, 1, 1, 4],
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],  # (c) and (d) have more
        [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        [1, 1, 1, 4, 4, 4, 4],  # (e) and (f) lack entries, and have others
        [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    )
    cluster.advance(1)
    assert cluster.leader() == "n0"
    for raft in cluster.rafts.values():
        assert terms(raft) == [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 8]


def test_5_3_a_refusal_tells_up_to_where_the_logs_are_surely_equal() -> None:
    """So the leader need not send all entries, or even a snapshot."""
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1), leader_commit=2)
    reply = node.hear("n0", "append_entries", prev_log_index=9, prev_log_term=1)
    assert (reply["success"], reply["match_index"]) == (False, 2)


def test_5_3_the_entries_are_sent_again_once_however_many_messages_were_refused() -> None:
    node = Single()
    node.elect("n1")
    sent = node.time
    node.advance(0.1)
    node.hear("n2", "append_entries_res", success=False, sent=sent)
    node.time += 0.03
    count = len(node.messages_to("n2"))
    node.hear("n2", "append_entries_res", success=False, sent=sent + 0.05)
    assert len(node.messages_to("n2")) == count


def test_5_3_a_message_ends_with_the_entry_that_reaches_its_size() -> None:
    """Entries that the log has dropped do not count."""
    node, large = Single(), write("x" * 90_000)
    node.hear("n1", "append_entries", term=1, entries=3 * [Entry(1, "c1", large)])
    node.hear("n2", "append_entries", term=2, entries=entries(2))
    node.elect("n1")
    for _ in range(20):
        node.request("n0", large)
    node.hear("n1", "append_entries_res", success=False)
    assert [entry[0] for entry in node.messages_to("n1")[-1]["entries"]] == [2, 3, *11 * [3]]


def test_5_3_two_messages_have_each_entry_and_further_ones_none() -> None:
    """So the loss of one message delays nothing, and a dead follower costs little."""
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    for value in range(20):
        node.request("n0", write(value))
        node.advance(0.04)
    node.advance(1)
    sent = [entry for body in node.messages_to("n1") for entry in body.get("entries", ())]
    assert max(sent.count(entry) for entry in sent) == 2 and len(sent) > 30


def test_5_3_a_new_leader_begins_after_its_last_old_entry() -> None:
    node = Single()
    node.elect("n1")
    node.advance(0.15)
    appends = [body for body in node.messages_to("n1") if "entries" in body]
    assert [(body["prev_log_index"], len(body["entries"])) for body in appends] == [(0, 1)] * 2


def test_5_3_a_confirmed_entry_is_not_sent_again() -> None:
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.request("n0", write(7))
    assert node.messages_to("n1")[-1]["prev_log_index"] == 1


def test_5_3_a_follower_far_away_gets_all_entries() -> None:
    """Its answers take longer than an election timeout. They make the leader repeat no more."""
    node = Single()
    node.elect("n1")
    for value in range(20):
        node.request("n0", write(value))
        last = node.raft.log.last_index
        node.hear("n1", "append_entries_res", match_index=last)
        node.hear("n2", "append_entries_res", match_index=max(1, last - 9), sent=node.time - 0.45)
        node.advance(0.05)
    node.advance(0.2)
    sent = [entry[2]["value"] for body in node.messages_to("n2")
            for entry in body.get("entries", ()) if entry[2]]  # fmt: skip
    assert {*sent} == {*range(20)} and max(map(sent.count, sent)) == 2


def test_5_6_the_election_timeout_follows_a_network_that_becomes_faster() -> None:
    node = Single()
    node.elect("n1")
    node.raft.timeout = node.raft.round_trip = 4.0
    for _ in range(60):
        node.hear("n1", "append_entries_res", match_index=1)
        node.advance(node.raft.timeout / 3)
    assert node.raft.role == "leader" and node.raft.timeout == 0.5


def test_5_6_the_election_timeout_is_not_for_the_quickest_follower_but_for_a_majority() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    node.raft.timeout = node.raft.round_trip = 4.0
    for _ in range(60):
        node.hear("n1", "append_entries_res", match_index=1)
        node.hear("n2", "append_entries_res", match_index=1, sent=node.time - 1)
        node.advance(1)
    assert node.raft.role == "leader" and node.raft.timeout == 4


def test_5_3_late_answers_do_not_keep_entries_back() -> None:
    """Messages may have become slower since the election. Each still carries all new entries."""
    node = Single()
    node.elect("n1")
    for _ in range(20):
        node.advance(0.2)
        node.hear("n1", "append_entries_res", match_index=1, sent=node.time - 0.2)
    for value in range(9):
        node.request("n0", write(value))
    node.advance(0.1)
    assert len(node.messages_to("n1")[-1]["entries"]) == 9


def test_5_3_the_leader_sends_entries_until_all_followers_have_them() -> None:
    cluster, rng = Cluster(), random.Random(1)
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
@pytest.mark.parametrize("pre", [True, False])
def test_5_4_1_only_a_log_that_is_as_up_to_date_gets_a_vote(
    last_term: int, last_index: int, granted: bool, pre: bool
) -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=2, entries=entries(1, 2, 2))
    node.advance(0.3)
    reply = node.hear(
        "n2", "request_vote", term=4, pre=pre, last_log_index=last_index, last_log_term=last_term
    )
    assert reply["granted"] == granted


def test_5_4_2_an_entry_of_the_leaders_own_term_commits_those_before_it() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=2, entries=entries(1, 2))
    node.elect("n2")
    node.hear("n2", "append_entries_res", match_index=2)
    assert node.raft.commit_index == 0
    node.hear("n2", "append_entries_res", match_index=3)
    assert node.raft.commit_index == 3


# Sections 5.5 and 5.6: crashes, and timing


def test_5_5_nodes_that_restart_have_lost_nothing(tmp_path: Path) -> None:
    cluster = Cluster(folder=tmp_path)
    cluster.ask("n0", write(7))
    cluster.start(*cluster.ids)
    assert cluster.values() == [None, None, None]  # nobody knows yet that it is committed
    cluster.until(cluster.leader)
    assert cluster.ask("n1", READ) == {"type": "read_ok", "value": 7}


def test_5_5_a_restarted_leader_ignores_messages_to_the_leader(tmp_path: Path) -> None:
    node = Single(folder=tmp_path)
    node.elect("n1")
    node.start("n0")
    node.hear("n1", "append_entries_res")
    node.forward("n1", write(7))
    assert "Traceback" not in "".join(node.nodes["n0"].log_lines)


def test_5_6_the_election_timeout_is_longer_than_a_round_trip() -> None:
    node = Single()
    node.advance(0.5)
    node.hear("n1", "request_vote_res", pre=True, sent=0)
    assert node.raft.timeout == 1.5
    node.hear("n1", "request_vote_res", sent=-99, granted=False)
    assert node.raft.timeout == 10


def test_5_6_a_quick_answer_also_shortens_the_wait_that_has_begun() -> None:
    node = Single()
    node.hear("n1", "request_vote_res", pre=True, granted=False)
    assert node.raft.timeout == 0.3 and node.raft.election_deadline <= 0.6


@pytest.mark.parametrize("seed", range(10))
def test_5_6_candidates_notice_that_a_slow_network_is_fast_again(seed: int) -> None:
    """They do not wait for as long as the slow one needed."""
    cluster = Cluster(seed=seed)
    cluster.advance(2)
    for _ in range(8):  # messages are up to 3 s late
        cluster.advance(3, delivering=False)
        for _ in range(len(cluster.mail)):
            cluster.step()
    assert cluster.until(cluster.leader, seconds=2)


# Section 7: log compaction


@pytest.fixture
def short_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft.LOG_KEPT", 3500)


@pytest.mark.usefixtures("short_logs")
def test_7_a_follower_that_lacks_forgotten_entries_gets_a_snapshot() -> None:
    cluster = Cluster()
    cluster.deliver()
    cluster.cut("n2")
    for value in range(20):
        cluster.ask("n0", write(value))
    cluster.advance(1)
    assert cluster.rafts["n0"].log.base > 10 and cluster.values() == [19, 19, None]
    cluster.cuts.clear()
    cluster.until(lambda: cluster.values() == [19, 19, 19], seconds=1)
    n0, _, n2 = cluster.rafts.values()
    assert n2.sessions == n0.sessions and n2.log.has(n0.log.last_index, n0.log.last_term)


@pytest.mark.usefixtures("short_logs")
def test_7_a_node_restarts_with_its_snapshot_and_the_entries_after_it(tmp_path: Path) -> None:
    cluster = Cluster(1, tmp_path)
    for value in range(20):
        cluster.ask("n0", write(value))
    cluster.advance(1)
    cluster.ask("n0", write(20))
    cluster.start("n0")
    assert (cluster.rafts["n0"].log.base, cluster.values()) == (21, [19])
    cluster.until(cluster.leader)
    assert cluster.ask("n0", READ) == {"type": "read_ok", "value": 20}


@pytest.mark.usefixtures("short_logs")
def test_7_a_log_becomes_longer_before_the_next_snapshot_if_the_last_was_large(
    tmp_path: Path,
) -> None:
    """The log grows to 2 * 3.5 kB + the last snapshot's 5 kB, and keeps 3.5 kB: nine entries go."""
    cluster, bases = Cluster(1, tmp_path), set[int]()
    cluster.ask("n0", write("x" * 5000))
    for value in range(30):
        cluster.advance(0.1)
        cluster.ask("n0", write(value, key=2))
        bases.add(cluster.rafts["n0"].log.base)
    assert bases == {2, 11, 20}


@pytest.mark.usefixtures("short_logs")
def test_7_after_a_snapshot_the_leader_sends_only_later_entries() -> None:
    node = Single()
    node.elect("n1")
    for index in range(2, 12):
        node.request("n0", write(index))
        node.hear("n1", "append_entries_res", match_index=index)
    node.advance(0.1)
    node.time += 0.1  # a heartbeat is due, but might overtake the snapshot
    message = node.hear("n2", "append_entries_res", success=False)
    assert message["type"] == "install_snapshot"
    node.advance(0.1)
    assert node.messages_to("n2")[-1]["prev_log_index"] == message["last_index"]


@pytest.mark.usefixtures("short_logs")
def test_7_a_snapshot_ends_with_the_last_committed_entry() -> None:
    node = Single()
    node.hear("n1", "append_entries", term=1, entries=entries(*10 * [1]), leader_commit=10)
    node.elect("n1")  # with a no-op of term 2, which is not committed
    node.hear("n2", "append_entries_res", success=False)
    message = node.messages_to("n2")[-2]
    assert (message["last_index"], message["last_term"]) == (10, 1)


def snapshot(index: int, term: int, value: Any) -> Body:
    """The fields of a snapshot after this entry, in which key 1 has this value."""
    return {"last_index": index, "last_term": term, "snapshot": [[[1, value]], []]}


def test_7_a_snapshot_replaces_a_log_that_lacks_its_last_entry(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1, 1))
    node.hear("n2", "append_entries", term=3, prev_log_index=2, prev_log_term=2)
    node.hear("n2", "install_snapshot", **snapshot(2, 2, 7))
    assert (node.raft.log.last_index, node.values()) == (2, [7])
    node.start("n1")  # the entries behind the snapshot do not come back
    assert (node.raft.log.last_index, node.raft.log.last_term, node.values()) == (2, 2, [7])


def test_7_entries_after_a_snapshot_stay_if_the_log_has_its_last_entry(tmp_path: Path) -> None:
    node = Single("n1", folder=tmp_path)
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1, 1, 1))
    node.hear("n0", "install_snapshot", term=1, **snapshot(2, 1, 7))
    assert (node.raft.log.base, terms(node.raft)) == (2, [1, 1])
    node.start("n1")
    assert (node.raft.log.base, terms(node.raft)) == (2, [1, 1])


def test_7_only_a_follower_that_answers_gets_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """A snapshot may be large, so none is made for a node that is cut off."""
    monkeypatch.setattr("raft.LOG_KEPT", 0)
    cluster, snapshots = Cluster(), list[str]()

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


def test_7_a_message_with_entries_from_before_a_snapshot_does_no_harm() -> None:
    node = Single("n1")
    node.hear("n0", "install_snapshot", term=1, **snapshot(3, 1, 7))
    assert node.hear("n0", "append_entries", entries=entries(1, 1))["success"]
    reply = node.hear("n0", "append_entries", entries=entries(1, 1, 1, 1))
    assert (reply["match_index"], node.raft.log.last_index, node.values()) == (4, 4, [7])


def test_7_a_snapshot_that_cannot_be_read_changes_nothing() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, entries=entries(1, 1))
    message = {**snapshot(9, 1, 7), "snapshot": [[[1, 7]], None]}
    node.hear("n0", "install_snapshot", **message)
    assert (node.raft.commit_index, terms(node.raft), node.values()) == (0, [1, 1], [None])


def test_7_a_snapshot_counts_even_if_its_leader_was_just_replaced() -> None:
    node = Single("n1")
    node.hear("n2", "append_entries", term=2)
    reply = node.hear("n0", "install_snapshot", term=1, **snapshot(3, 1, 7))
    assert (reply["success"], reply["match_index"], node.values()) == (False, 3, [7])
    assert node.raft.leader == "n2"


# Section 8: clients


def test_8_any_node_takes_requests() -> None:
    cluster = Cluster()
    cluster.deliver()
    assert cluster.ask("n1", write(7)) == {"type": "write_ok"}
    assert cluster.ask("n2", READ) == {"type": "read_ok", "value": 7}


def test_8_a_request_that_a_leader_has_lost_goes_to_the_next_one() -> None:
    cluster = Cluster()
    cluster.deliver()
    cluster.cut("n0")
    assert cluster.ask("n1", write(7)) == {"type": "write_ok"}
    assert cluster.leader() != "n0"


def test_8_a_request_that_no_leader_got_has_certainly_not_happened() -> None:
    node = Single("n1")
    assert node.ask("n1", write(7))["code"] == 11
    node.hear("n0", "append_entries", term=1)
    assert "forwarded" not in [body["type"] for body in node.messages_to("n0")]


def test_8_a_request_whose_client_has_given_up_goes_to_no_further_leader() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1)
    node.request("n1", write(7))
    assert node.messages_to("n0")[-1]["type"] == "forwarded"
    node.advance(1)
    node.hear("n2", "append_entries", term=2)
    assert "forwarded" not in [body["type"] for body in node.messages_to("n2")]


def test_8_an_operation_takes_effect_once() -> None:
    cluster = Cluster()
    cluster.ask("n0", write(1))
    cas = {"type": "cas", "key": 1, "from": 1, "to": 2, "msg_id": 50}
    assert cluster.ask("n0", cas) == {"type": "cas_ok"}
    cluster.ask("n0", {**write(1), "msg_id": 51})
    cluster.request("n0", cas)  # a copy that comes late
    cluster.advance(1)
    assert cluster.values() == [1, 1, 1]
    assert cluster.rafts["n0"].log.last_index == 5


def test_8_msg_ids_may_be_negative() -> None:
    cluster = Cluster()
    assert cluster.ask("n0", {**write(7), "msg_id": -1}) == {"type": "write_ok"}
    assert cluster.values()[0] == 7


def test_8_a_request_without_msg_id_is_refused() -> None:
    cluster = Cluster()
    cluster.deliver()
    cluster.nodes["n0"].receive({"src": "c1", "dest": "n0", "body": write(7)})
    cluster.deliver()
    assert cluster.ask("n0", READ)["code"] == 20


def test_8_a_client_cannot_send_the_messages_of_servers() -> None:
    cluster = Cluster()
    assert cluster.ask("n0", {"type": "append_entries", "term": 9})["code"] == 10


@pytest.mark.parametrize(
    "txn", [[["w", 1, 7], ["increment", 2, 1]], [["append", 1, 7], ["w", [], 7]], [["w"]], 7]
)
def test_8_a_malformed_transaction_is_refused_as_a_whole(txn: Any) -> None:
    cluster = Cluster()
    assert cluster.ask("n0", {"type": "txn", "txn": txn})["code"] == 12
    assert cluster.ask("n0", READ)["code"] == 20


@pytest.mark.parametrize(("wrong", "why"), [
    ({"type": "write", "key": 1}, "the field 'value' is missing"),
    (write("x" * 100_000), "it takes over 100,000 bytes"),
    (write(json.loads(51 * '[{"a":' + "0" + 51 * "}]")), "it takes over 100,000 bytes, or has"),
], ids=["field", "size", "nesting"])  # fmt: skip
def test_8_a_request_that_cannot_be_done_is_refused(wrong: Body, why: str) -> None:
    answer = Cluster().ask("n0", wrong)
    assert answer["code"] == 12 and answer["text"].startswith(why)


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
    node.lock = nullcontext()  # so that only the server can hold the lock, and not the turn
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
def test_a_leader_refuses_requests_while_many_wait_and_tells_its_followers(body: Body) -> None:
    node = Single()
    node.elect("n1")  # its no-op waits, too
    answers = [node.answer(node.request("n0", body)) for _ in range(3)]
    assert [answer and answer["code"] for answer in answers] == [None, None, 11]
    node.advance(0.2)
    assert node.messages_to("n1")[-1]["backlog"] == 3
    node.hear("n1", "append_entries_res", match_index=node.raft.log.last_index)
    assert node.raft.backlog == 0


@pytest.mark.usefixtures("small_backlog")
def test_a_follower_refuses_requests_while_many_wait_at_its_leader() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, backlog=3)
    assert node.call("n1", write(7))["code"] == 11
    node.hear("n0", "append_entries", backlog=2)
    node.request("n1", write(8))
    forwards = [body for body in node.messages_to("n0") if body["type"] == "forwarded"]
    assert [op["value"] for body in forwards for _, op, _ in body["requests"]] == [8]


@pytest.mark.usefixtures("small_backlog")
def test_only_few_requests_wait_for_a_leader_so_that_they_do_not_overload_it() -> None:
    node = Single("n1")
    answers = [node.answer(node.request("n1", write(7))) for _ in range(4)]
    assert [answer and answer["code"] for answer in answers] == [None, None, None, 11]


# Leaders without a majority, and leases (thesis 6.2 and 6.4)


def test_6_2_a_leader_that_hears_no_majority_steps_down() -> None:
    node = Single(size=5)
    node.elect("n1", "n2")
    for followers in [("n1", "n2")] * 5 + [("n1",)] * 2:
        assert node.raft.role == "leader"
        for follower in followers:
            node.hear(follower, "append_entries_res", match_index=1)
        node.advance(0.25)
    node.advance(0.05)  # an election timeout is random, and is seen to have ended by the next tick
    assert node.raft.role == "pre-candidate"
    assert node.ask("n0", write(7))["code"] == 11


def test_6_4_with_a_lease_a_read_needs_no_messages() -> None:
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.hear("n1", "append_entries_res", sent=-9)  # an older answer, which was overtaken
    node.advance(0.26)
    assert node.answer(node.request("n0", READ))


def test_6_4_without_a_lease_a_read_waits_for_a_majority_that_still_follows() -> None:
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.advance(0.28)
    asked = node.forward("n1", READ), node.request("n0", READ)
    node.hear("n1", "append_entries_res", match_index=1, sent=0.001)  # sent before the reads came
    assert not any(map(node.answer, asked))
    node.hear("n1", "append_entries_res", match_index=1)
    assert all(map(node.answer, asked))


def test_6_4_an_answer_to_a_message_of_an_earlier_term_is_no_promise() -> None:
    """The follower refused that message, so it promised nothing to its sender.

    If the leader's machine has restarted since then, so has its clock: the message seems new.
    """
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", leader_term=0, success=False, sent=9999)
    assert node.raft.lease_end() == -math.inf


def test_6_4_a_leader_that_is_cut_off_serves_no_stale_read() -> None:
    cluster = Cluster()
    cluster.ask("n0", write(0))
    cluster.cut("n0")
    written, writing = 0, cluster.request("n1", write(1), "c2")
    reads: dict[int, int] = {}  # by msg_id: the last value that was written when the read came
    for _ in range(200):
        reads[cluster.request("n0", READ)] = written
        cluster.advance(0.01)
        for asked, least in reads.items():
            if answer := cluster.answer(asked):
                assert answer.get("value", least) >= least
        if cluster.answer(writing):
            written += 1
            writing = cluster.request("n1", write(written + 1), "c2")
    assert written > 100


@pytest.mark.parametrize("pre", [True, False])
def test_6_4_a_leader_votes_for_nobody_before_its_lease_ends(pre: bool) -> None:
    node = Single()
    node.elect("n1")
    node.hear("n1", "append_entries_res", match_index=1)
    node.advance(0.26)
    reply = node.hear("n2", "request_vote", term=2, pre=pre, last_log_index=9, last_log_term=1)
    assert not reply["granted"] and node.raft.role == "leader"


def test_6_4_reads_are_quick_even_if_the_votes_came_slowly() -> None:
    cluster = Cluster()
    cluster.advance(0.9, delivering=False)
    while cluster.rafts["n0"].role != "candidate":
        cluster.step()
    cluster.advance(2.6, delivering=False)
    cluster.deliver()
    assert cluster.leader() == "n0" and cluster.rafts["n0"].timeout > 2
    for _ in range(20):
        assert cluster.ask("n0", READ)["code"] == 20
        cluster.advance(0.5)


def test_6_4_a_follower_waits_as_long_as_its_present_leader_says() -> None:
    node = Single("n1")
    node.hear("n0", "append_entries", term=1, timeout=10.0)
    node.hear("n2", "append_entries", term=2, timeout=0.3)
    node.until(lambda: node.raft.role == "pre-candidate", seconds=0.7)
    assert node.hear("n0", "request_vote", term=3)["granted"]


# PreVote (thesis 9.6)


def test_9_6_a_node_that_cannot_win_begins_no_term() -> None:
    cluster = Cluster()
    cluster.deliver()
    cluster.cut("n2")
    cluster.advance(10)
    assert cluster.rafts["n2"].role == "pre-candidate"
    cluster.cuts.clear()
    cluster.advance(10)
    assert {(raft.term, raft.leader) for raft in cluster.rafts.values()} == {(1, "n0")}


def test_9_6_a_pre_vote_is_no_promise() -> None:
    node = Single("n1")
    assert node.hear("n2", "request_vote", term=1, pre=True)["granted"]
    assert node.hear("n0", "request_vote", term=1, pre=True)["granted"]
    assert (node.raft.term, node.raft.voted_for) == (0, None)


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("links", ["01 12", "02 12", "04 14", "04 14 24 34", "03 31 12 24"])
def test_9_6_a_majority_that_hangs_together_by_one_node_elects_a_leader(
    links: str, seed: int
) -> None:
    """Perhaps only that node can win, while the others ask for its vote again and again."""
    cluster = Cluster(3 if links == "01 12" else 5, seed=seed)
    pairs = [{f"n{number}" for number in pair} for pair in links.split()]
    cluster.lost = lambda message: {message["src"], message["dest"]} not in pairs
    assert cluster.until(cluster.leader, seconds=10)


def test_9_6_a_node_that_cannot_win_does_not_keep_others_from_campaigning() -> None:
    """n0 hears n1 alone, and asks for votes again and again. All others hear each other."""
    cluster = Cluster(5)
    cluster.cut("n0", "n2", "n3", "n4")
    cluster.advance(10)
    assert cluster.ask("n3", write(2)) == {"type": "write_ok"}


def test_9_6_a_node_that_cannot_hear_the_leader_does_not_depose_it() -> None:
    """n1 asks n0 for its vote, also while the answers of n2 are late and n0 has no lease."""
    cluster = Cluster()
    cluster.advance(2)
    leader = cluster.rafts["n0"]
    cluster.lost = lambda msg: (msg["src"], msg["dest"]) in {("n0", "n1"), ("n2", "n0")}
    cluster.until(lambda: cluster.rafts["n1"].role == "pre-candidate")
    assert leader.lease_end() < cluster.time
    cluster.deliver()
    cluster.lost = lambda msg: (msg["src"], msg["dest"]) == ("n0", "n1")
    cluster.advance(5)
    assert (leader.role, leader.term) == ("leader", 1)

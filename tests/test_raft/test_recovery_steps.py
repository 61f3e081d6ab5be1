"""Each step of recovery is necessary: without it, some schedule violates an invariant.

The schedules are counterexamples from `make model`, written as the actions of tools/model/raft.pml.
Here they run on raft.py, which must be safe, and on a copy that lacks the step, which must not be.
"""

from __future__ import annotations

from functools import partial
from types import ModuleType
from typing import Any, NamedTuple

import pytest

import raft
from learn.why.rules import Mutant, load_copy
from node import Message
from tools.cluster import BaseCluster, role_of
from tools.model.check import MUTANTS
from tools.world import InProcessNode

ELECTION_SAFETY, LEADER_COMPLETENESS = "Election Safety", "Leader Completeness"
MATCH_INDEX = "a running follower has the entries up to its match_index"


class Step(NamedTuple):
    mutant: Mutant  # removes the step from raft.py
    violates: str
    schedule: str  # actions such as "n0 on_probe n1": the node, a method of `Replay`, its arguments


def recovers(node_id: str, *peers: str) -> str:
    """Returns the actions with which a node probes these peers in two rounds."""
    return f"{node_id} on_probe {' '.join(2 * peers)}"


STEPS = {
    # n1 acknowledges an entry, and rejoins without it. The leader still counts it as a replica.
    "LEADER_DOES_NOT_FORGET": Step(
        Mutant('raft.role.forget(msg["src"])', "pass"),
        MATCH_INDEX,
        f"""n0 become_candidate 1, n0 on_request_vote n1 n2, n0 count_votes, n1 accept_entries 1,
        n1 lose_state, {recovers("n1", "n0", "n2", "n3", "n4")}""",
    ),
    # n0 commits an entry with n1 and n2, and n3 sees no term. While n1 probes, n0 and n2 take turns
    # to lose their state and recover, so n1 always finds them blank, and joins a "new" cluster
    # without a floor. n2 then recovers from the two empty logs, and n3 wins.
    "NO_PROCESS_IDS": Step(
        Mutant("process_ids != previous_ids", "previous_ids is None"),
        LEADER_COMPLETENESS,
        f"""n0 become_candidate 1, n0 on_request_vote n1 n2, n0 count_votes, n1 accept_entries 1,
        n2 accept_entries 1, n1 lose_state,
        n2 lose_state, n1 on_probe n2, {recovers("n2", "n0", "n1", "n3")}, n2 accept_entries 1,
        n0 lose_state, n1 on_probe n0 n3 n0 n3, {recovers("n0", "n1", "n2", "n3")},
        n2 lose_state, n1 on_probe n2, {recovers("n2", "n0", "n1", "n3")},
        n3 become_candidate 2, n3 on_request_vote n1 n2, n3 count_votes""",
    ),
    # n2 wins term 1, and loses its state. n1 shows no term, and campaigns only afterwards. n0 has
    # lost its term too by the time it replies, so n2 takes the cluster for a new one.
    "ONE_ROUND": Step(
        Mutant("if process_ids != previous_ids:", "if False:"),
        ELECTION_SAFETY,
        """n2 become_candidate 1, n2 on_request_vote n0, n2 count_votes, n2 lose_state,
        n2 on_probe n1, n1 become_candidate 1, n0 lose_state, n2 on_probe n0,
        n1 on_request_vote n2, n1 count_votes""",
    ),
    # n2 learns of term 1 from n0, which then loses it. The later rounds show no term.
    "TERM_OF_LAST_ROUND": Step(
        Mutant(
            "previous_ids, self.previous_ids =",
            "self.highest_term = max(status.term for status in replies.values()) * (\n"
            "    process_ids == self.previous_ids); previous_ids, self.previous_ids =",
        ),
        ELECTION_SAFETY,
        f"""n2 become_candidate 1, n2 on_request_vote n0, n2 count_votes, n2 lose_state,
        n2 on_probe n0, n0 lose_state, n2 on_probe n1, {recovers("n2", "n1", "n0")},
        n2 become_candidate 1, n2 on_request_vote n1, n2 count_votes""",
    ),
    # n0 wins term 2 with n1's vote. Both lose their state, and n0 recovers from the deposed leader
    # alone, which then commits an entry that the leader of term 2 did not have.
    "NO_OVERLAP": Step(
        Mutant("len(positions) <= node_count - majority(node_count)", "not positions"),
        LEADER_COMPLETENESS,
        f"""n2 become_candidate 1, n2 on_request_vote n0, n2 count_votes, n0 become_candidate 2,
        n0 on_request_vote n1, n0 count_votes, n0 lose_state, n1 lose_state,
        {recovers("n0", "n2", "n1")}, n0 accept_entries 1""",
    ),
    # n2 wins term 1, recovers, and votes for n1 in the same term.
    "VOTE_NOT_SPENT": Step(
        Mutant("voted_for = self.node.node_id  # it may", "voted_for = None  # it may"),
        ELECTION_SAFETY,
        f"""n2 become_candidate 1, n2 on_request_vote n0, n2 count_votes, n2 lose_state,
        {recovers("n2", "n1", "n0")}, n1 become_candidate 1, n1 on_request_vote n2,
        n1 count_votes""",
    ),
    # n2 commits an entry with n0, recovers with an empty log, and wins with n1's vote. If it
    # may not campaign, n1 tries to win with n2's vote instead.
    "NO_FLOOR": Step(
        Mutant("vote_floor=max(positions)", "vote_floor=Position(0, 0)"),
        LEADER_COMPLETENESS,
        f"""n2 become_candidate 1, n2 on_request_vote n0, n2 count_votes, n0 accept_entries 1,
        n2 lose_state, {recovers("n2", "n1", "n0")}, n2 become_candidate 2, n2 on_request_vote n1,
        n2 count_votes, n1 become_candidate 2, n1 on_request_vote n2, n1 count_votes""",
    ),
    # As before, but n0 loses the entry too, and takes n2's empty log for all that there is.
    "POSITION_BEFORE_CATCHING_UP": Step(
        Mutant("raft.log.last if raft.has_caught_up() else None", "raft.log.last"),
        LEADER_COMPLETENESS,
        f"""n2 become_candidate 1, n2 on_request_vote n0, n2 count_votes, n0 accept_entries 1,
        n2 lose_state, {recovers("n2", "n1", "n0")}, n0 lose_state, {recovers("n0", "n1", "n2")},
        n0 become_candidate 2, n0 on_request_vote n1, n0 count_votes""",
    ),
}


class Replay(BaseCluster[Any]):
    """Plays the model's actions on raft.py or a mutant of it, and checks the model's invariants.

    No timer runs, and a message arrives only if an action delivers it. An action that the nodes do
    not allow, such as a vote that is refused, has no effect.
    """

    def __init__(self, module: ModuleType, size: int) -> None:
        super().__init__([f"n{number}" for number in range(size)])
        self.module = module
        self.leaders: dict[int, tuple[object, list[Any]]] = {}  # by term: its role, and its log
        self.committed: dict[int, list[Any]] = {}  # by the term of the leader that committed them
        self.violations: set[str] = set()
        self.start(*self.ids)

    def make_server(self, node_id: str, node: InProcessNode) -> Any:
        node.fail_stop = True
        startup = self.module.Startup(self.module.ReplicatedServer(node), None)
        if node_id not in self.servers:  # the nodes begin as followers
            state = self.module.HardState(), self.module.Log()
            startup.recover = partial(startup.server.start, startup.storage, *state)
        return startup

    def play(self, schedule: str) -> set[str]:
        """Returns the invariants that were violated."""
        for action in schedule.split(","):
            node_id, name, *args = action.split()
            getattr(self, name)(node_id, *args)
            self.check_invariants()
        return self.violations

    def become_candidate(self, node_id: str, term: str) -> None:
        """The node times out. If it then campaigns, its pre-vote is taken to succeed."""
        if it := self.servers[node_id].server.raft:
            self.nodes[node_id].take_turn(it.observe_term, int(term) - 1)
            self.nodes[node_id].take_turn(it.role.on_timeout)
            if role_of(it) == "pre-candidate":
                self.nodes[node_id].take_turn(it.become_candidate)

    def on_request_vote(self, node_id: str, *peers: str) -> None:
        for peer in peers:
            self.deliver_latest("request_vote", node_id, peer)

    def count_votes(self, node_id: str) -> None:
        for peer in self.peers(node_id):
            self.deliver_latest("request_vote_res", peer, node_id)

    def accept_entries(self, node_id: str, term: str) -> None:
        """The node gets the no-op of a term. If its leader lives, it takes the replies."""
        appends = (each for each in self.find("append_entries", node_id) if each["body"]["entries"])
        first = next(each for each in appends if each["body"]["term"] == int(term))
        self.nodes[node_id].receive(first)
        leader = self.nodes[first["src"]]
        leader.skew += raft.MAX_TIMEOUT  # a heartbeat is due
        leader.take_turn(lambda: None)
        for _ in range(3):  # a leader that was probed needs a rejection first
            self.deliver_latest("append_entries_res", node_id, first["src"])
            self.deliver_latest("append_entries", first["src"], node_id)

    def lose_state(self, node_id: str) -> None:
        self.start(node_id)

    def on_probe(self, node_id: str, *peers: str) -> None:
        """Probes each peer in turn. The last reply of a round also lets the node decide."""
        for peer in peers:
            if recovery := self.servers[node_id].recovery:
                self.nodes[node_id].take_turn(recovery.start)
                self.nodes[node_id].take_turn(recovery.probe)
                self.deliver_latest("probe", node_id, peer)
                self.deliver_latest("probe_res", peer, node_id)

    def find(self, type: str, dest: str) -> list[Message]:
        return [each for each in self.mail if (each["body"]["type"], each["dest"]) == (type, dest)]

    def deliver_latest(self, type: str, src: str, dest: str) -> None:
        if messages := [each for each in self.find(type, dest) if each["src"] == src]:
            self.nodes[dest].receive(messages[-1])

    def check_invariants(self) -> None:
        for startup in self.servers.values():
            if (it := startup.server.raft) and role_of(it) == "leader":
                first, _ = self.leaders.setdefault(it.term, (it.role, it.log.after(0)))
                if first is not it.role:
                    self.violations.add(ELECTION_SAFETY)
                for peer, progress in it.role.progress.items():
                    follower = self.servers[peer].server.raft
                    if follower and follower.log.last_index < progress.match_index:
                        self.violations.add(MATCH_INDEX)
                self.committed[it.term] = it.log.after(0)[: it.commit_index]
        for term, entries in self.committed.items():
            later_logs = (log for later, (_, log) in self.leaders.items() if later > term)
            if any(log[: len(entries)] != entries for log in later_logs):
                self.violations.add(LEADER_COMPLETENESS)


@pytest.mark.parametrize("name", MUTANTS)
def test_raft_py_is_safe_in_the_schedule_that_breaks_a_mutant(name: str) -> None:
    assert not Replay(raft, MUTANTS[name].nodes).play(STEPS[name].schedule)


@pytest.mark.parametrize("name", MUTANTS)
def test_the_schedule_breaks_raft_py_without_the_step(name: str) -> None:
    mutant, violates, schedule = STEPS[name]
    assert violates in Replay(load_copy(raft, mutant), MUTANTS[name].nodes).play(schedule)

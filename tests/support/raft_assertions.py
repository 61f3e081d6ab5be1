"""Assertions that hold in any cluster of correct nodes, as a mixin for simple_raft.py's `Raft`.

The correct variants have them, so a conformance test that plays an impossible cluster crashes them.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from typing import TYPE_CHECKING

from learn.simple_raft import Entry, majority
from node import Body, Message, Node

if TYPE_CHECKING:
    from learn.simple_raft import Raft
else:
    Raft = object  # each variant has a class of its own


def require(condition: bool, violation: str) -> None:
    if not condition:
        sys.exit(f"Impossible in a real cluster: {violation}")


class Assertions(Raft):
    """Exits if a peer's message contradicts what this node has seen since it started."""

    appends_no_op = False  # if so, every leader starts its term with one

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.leaders: dict[int, str] = {}  # by term
        self.ballots = defaultdict[int, dict[str, str]](dict)  # by term and voter: the candidate
        self.entries: dict[tuple[int, int], Entry] = {}  # by index and term
        self.lacking = defaultdict[int, set[str]](set)  # by a committed index: who has rejected it
        # By term: the term and index of each entry that its leader is known to have
        self.leader_has = defaultdict[int, set[tuple[int, int]]](set)

    def become_leader(self) -> None:
        self.check_leader(self.term, self.node.node_id)
        super().become_leader()

    def on_request_vote(self, msg: Message) -> None:
        peer, request = msg["src"], msg["body"]
        self.check_vote(request["term"], peer, peer)
        require(request["last_log_term"] < request["term"], "a candidate's entry is too new")
        if self.role == "leader" and request["term"] > self.term:
            index = min(self.match_index[peer], self.commit_index)
            require(request["last_log_index"] >= index, "a candidate has lost a committed entry")
        super().on_request_vote(msg)

    def on_vote(self, request: Body, msg: Message) -> None:
        if msg["body"]["vote_granted"]:
            self.check_vote(request["term"], msg["src"], self.node.node_id)
            if self.leaders.get(previous := request["term"] - 1) == msg["src"]:
                end = request["last_log_term"], request["last_log_index"]
                require(end >= max(self.leader_has[previous]), "a voter's log is more up to date")
        super().on_vote(request, msg)

    def accept_entries(self, request: Body) -> bool:
        term, prev_index = request["term"], request["prev_log_index"]
        self.check_leader(term, request["leader_id"])
        entries = dict(enumerate(request["entries"], prev_index + 1))
        for index, entry in [*enumerate(self.log), *entries.items()]:
            known = self.entries.setdefault((index, entry["term"]), entry)
            require(entry == known, "two entries with the same index and term differ")

        terms = {prev_index: request["prev_log_term"]} if prev_index else {}
        terms |= {index: entry["term"] for index, entry in entries.items()}
        require(sorted(terms.values()) == [*terms.values()], "the terms in a log fall")
        require(max(terms.values(), default=0) <= term, "a leader has an entry of a later term")
        self.leader_has[term] |= {(terms[index], index) for index in terms}
        self.leader_has[term].add((term, 1) if self.appends_no_op else (0, 0))
        for index, entry in entries.items():
            is_first = entry["term"] != terms.get(index - 1)
            require((not entry["op"]) == (is_first and self.appends_no_op), "a misplaced no-op")
        for index in terms:
            if term >= self.term and index <= self.commit_index:
                require(terms[index] == self.log[index]["term"], "a leader lacks a committed entry")
        return super().accept_entries(request)

    def on_entries_reply(self, request: Body, msg: Message) -> None:
        reply, index = msg["body"], request["prev_log_index"]
        is_mismatch = reply["term"] == request["term"] and not reply["success"]
        if is_mismatch and index <= request["leader_commit"]:
            self.lacking[index].add(msg["src"])
            require(self.leaves_a_majority(self.lacking[index]), "too few have a committed entry")
        super().on_entries_reply(request, msg)

    def check_vote(self, term: int, voter: str, candidate: str) -> None:
        require(self.ballots[term].setdefault(voter, candidate) == candidate, "a peer votes twice")
        if term in self.leaders:
            self.check_leader(term, self.leaders[term])

    def check_leader(self, term: int, leader: str) -> None:
        require(self.leaders.setdefault(term, leader) == leader, "two leaders in one term")
        if term == self.term and self.voted_for:
            self.ballots[term][self.node.node_id] = self.voted_for
        opponents = {voter for voter, choice in self.ballots[term].items() if choice != leader}
        require(self.leaves_a_majority(opponents), "no majority can have voted for a leader")

    def leaves_a_majority(self, nodes: set[str]) -> bool:
        return len(self.node.node_ids) - len(nodes) >= majority(len(self.node.node_ids))

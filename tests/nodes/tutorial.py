#!/usr/bin/env python3
"""Maelstrom's Raft tutorial in Python: a key-value store on several nodes that agree on a log.

    ./maelstrom test -w lin-kv --bin tests/nodes/tutorial.py --node-count 3 --nemesis partition

Read it beside the tutorial (github.com/jepsen-io/maelstrom, doc/06-raft), whose chapters and names
it has, and beside figure 2 of the Raft paper (raft.github.io/raft.pdf). Each rule of figure 2 is a
line here, with its section in brackets. Where the tutorial goes wrong, a comment tells it.

There must be two nodes or more, and none may be killed: it would forget its vote and its log.
`raft.py` survives that, and is fast. `make why` shows what happens without each rule.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # node.py

from node import Body, Message, Node, RPCError

ELECTION_TIMEOUT = 2.0  # seconds without a leader until a node wants to lead
HEARTBEAT_INTERVAL = 1.0  # between two messages of a leader that has nothing to say
REPLICATION_INTERVAL = 0.05  # between two messages with entries


class Map:
    """The state machine: a map from keys to values."""

    def __init__(self) -> None:
        self.map: dict[Any, Any] = {}

    def apply(self, op: Body) -> Body:
        """Does an operation: {"type": "write", "key": 1, "value": 2}. Returns the answer."""
        key = op["key"]
        if op["type"] == "write":
            self.map[key] = op["value"]
            return {"type": "write_ok"}
        if key not in self.map:
            return RPCError.key_does_not_exist("not found").to_json()
        if op["type"] == "read":
            return {"type": "read_ok", "value": self.map[key]}
        if self.map[key] != op["from"]:
            return RPCError.precondition_failed(f"expected {op['from']}").to_json()
        self.map[key] = op["to"]
        return {"type": "cas_ok"}


def majority(count: int) -> int:
    """How many of so many nodes are a majority. Any two majorities share a node."""
    return count // 2 + 1


def median(indexes: list[int]) -> int:
    """The highest index that a majority of the nodes has reached."""
    return sorted(indexes)[-majority(len(indexes))]


class Raft:
    """A node. It handles one message or timer at a time, so it needs no lock."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.state_machine = Map()

        self.state = "follower"  # or "candidate", or "leader"
        self.term = 0  # the latest that this node has heard of
        self.voted_for: str | None = None  # who got this node's vote in this term
        self.leader: str | None = None  # who leads this term, if this node follows it

        # Entries are {"term": ..., "request": a client's message}. The first one has index 1, as in
        # the paper, and there is always an entry before it.
        self.log: list[Body] = [{"term": 0, "request": None}]
        self.commit_index = 0  # up to here, a majority has the entries
        self.last_applied = 0  # up to here, they are in the state machine
        self.answers: dict[tuple[str, int], Body] = {}  # to applied requests, by sender and msg_id

        # The leader knows of each other node:
        self.next_index: dict[str, int] = {}  # which entry to send next
        self.match_index: dict[str, int] = {}  # up to where its log equals the leader's

        for type in ("read", "write", "cas"):
            node.on(type, self.client_req)
        node.on("request_vote", self.on_request_vote)
        node.on("append_entries", self.on_append_entries)

        self.reset_election_deadline()
        self.reset_step_down_deadline()
        node.every(0.1, self.check_deadlines)
        node.every(REPLICATION_INTERVAL, lambda: self.replicate_log(force=False))
        node.every(HEARTBEAT_INTERVAL, lambda: self.replicate_log(force=True))

    @property
    def last_log_index(self) -> int:
        return len(self.log) - 1

    # Chapter 1: a key-value store

    def client_req(self, msg: Message) -> None:
        """The leader puts a request into its log, and answers when it is applied (5.3).

        Others pass it on to the leader. (In the paper, they tell the client who leads.)
        """
        if self.state == "leader":
            self.log.append({"term": self.term, "request": msg})  # replicate_log sends it soon
        elif msg["src"] in self.node.node_ids:  # perhaps a copy of a request that is in the log
            raise RPCError.timeout("not a leader")  # this error leaves open whether it is done
        elif self.leader:
            self.node.rpc(self.leader, msg["body"], lambda res: self.node.reply(msg, res["body"]))
        else:
            raise RPCError.temporarily_unavailable("not a leader")

    # Chapter 2: leader election

    def reset_election_deadline(self) -> None:
        """Waits for a random time before it campaigns, so that two seldom do at once (5.2)."""
        wait = ELECTION_TIMEOUT * self.node.random.uniform(1, 2)
        self.election_deadline = self.node.now() + wait

    def reset_step_down_deadline(self) -> None:
        self.step_down_deadline = self.node.now() + ELECTION_TIMEOUT

    def check_deadlines(self) -> None:
        """Campaigns if there is no leader. A leader without answers gives up (not in figure 2)."""
        if self.state != "leader" and self.node.now() > self.election_deadline:
            self.become_candidate()
        elif self.state == "leader" and self.node.now() > self.step_down_deadline:
            self.become_follower()

    def advance_term(self, term: int) -> None:
        """Begins a term, in which this node has not voted yet."""
        self.term, self.voted_for = term, None

    def maybe_step_down(self, remote_term: int) -> None:
        """Each message tells its sender's term. If that is later, this node follows (5.1)."""
        if remote_term > self.term:
            self.advance_term(remote_term)
            self.become_follower()  # even if it was the leader

    def become_follower(self) -> None:
        # The tutorial always resets the deadline, so even a refused candidate delays the others.
        if self.state == "leader":  # its deadline is long past
            self.reset_election_deadline()
        self.state, self.leader = "follower", None
        self.node.log(f"Became follower for term {self.term}")

    def become_candidate(self) -> None:
        """Begins an election: a new term, in which this node votes for itself (5.2)."""
        self.state, self.leader = "candidate", None
        self.advance_term(self.term + 1)
        self.voted_for = self.node.node_id
        self.reset_election_deadline()
        self.node.log(f"Became candidate for term {self.term}")
        self.request_votes()

    def become_leader(self) -> None:
        """Leads this term. It does not know yet how much of its log the others have (5.3)."""
        self.state = "leader"
        self.next_index = {id: self.last_log_index + 1 for id in self.node.other_node_ids}
        self.match_index = {id: 0 for id in self.node.other_node_ids}
        self.reset_step_down_deadline()
        self.node.log(f"Became leader for term {self.term}")
        self.replicate_log(force=True)  # so that the others do not campaign (5.2)

    def request_votes(self) -> None:
        """Asks all others for their votes, and leads if a majority votes for this node."""
        term, votes = self.term, {self.node.node_id}

        def on_vote(res: Message) -> None:
            self.maybe_step_down(res["body"]["term"])
            if self.state != "candidate" or self.term != term:
                return  # This vote is for an earlier campaign, or is not needed any more.
            if res["body"]["vote_granted"]:
                votes.add(res["src"])
            if len(votes) >= majority(len(self.node.node_ids)):  # (5.2)
                self.become_leader()

        self.node.brpc(
            {
                "type": "request_vote",
                "term": term,
                "candidate_id": self.node.node_id,
                "last_log_index": self.last_log_index,
                "last_log_term": self.log[-1]["term"],
            },
            on_vote,
            ELECTION_TIMEOUT,
        )

    def on_request_vote(self, msg: Message) -> None:
        """A candidate asks for this node's vote."""
        body = msg["body"]
        self.maybe_step_down(body["term"])
        theirs = body["last_log_term"], body["last_log_index"]
        ours = self.log[-1]["term"], self.last_log_index
        vote_granted = (
            body["term"] == self.term  # not if the candidate's term is over (5.1)
            and self.voted_for in (None, body["candidate_id"])  # one vote in a term (5.2)
            and theirs >= ours  # not if this node's log is more up-to-date (5.4.1)
        )
        if vote_granted:
            self.voted_for = body["candidate_id"]
            self.reset_election_deadline()
        res = {"type": "request_vote_res", "term": self.term, "vote_granted": vote_granted}
        self.node.reply(msg, res)

    # Chapter 3: replication

    def replicate_log(self, force: bool) -> None:
        """As the leader, sends the others what they lack; with `force` also if that is nothing."""
        # While one node lacks entries, the tutorial's leader sends the others no heartbeats. So
        # they may campaign without need.
        if self.state == "leader":
            for node_id in self.node.other_node_ids:
                if force or self.next_index[node_id] <= self.last_log_index:
                    self.send_entries(node_id)

    def send_entries(self, node_id: str) -> None:
        """Sends a node the entries from its next_index on, and learns from its answer."""
        term, next_index = self.term, self.next_index[node_id]
        entries = self.log[next_index:]

        def on_answer(res: Message) -> None:
            self.maybe_step_down(res["body"]["term"])
            if self.state != "leader" or self.term != term:
                return  # This answers a message of an earlier term.
            self.reset_step_down_deadline()
            if res["body"]["success"]:
                match_index = next_index + len(entries) - 1
                self.match_index[node_id] = max(self.match_index[node_id], match_index)
                self.next_index[node_id] = self.match_index[node_id] + 1
                self.advance_commit_index()
            else:  # Next, an earlier entry (5.3). Not `-= 1`: two refusals may be of one entry.
                self.next_index[node_id] = next_index - 1

        self.node.rpc(
            node_id,
            {
                "type": "append_entries",
                "term": term,
                "leader_id": self.node.node_id,
                "prev_log_index": next_index - 1,
                "prev_log_term": self.log[next_index - 1]["term"],
                "entries": entries,
                "leader_commit": self.commit_index,
            },
            on_answer,
            ELECTION_TIMEOUT,
        )

    def on_append_entries(self, msg: Message) -> None:
        """A leader sends entries or, as a heartbeat, none."""
        self.maybe_step_down(msg["body"]["term"])
        success = self.accept_entries(msg["body"])
        res = {"type": "append_entries_res", "term": self.term, "success": success}
        self.node.reply(msg, res)

    def accept_entries(self, body: Body) -> bool:
        """Makes this log equal the leader's, in the five steps of figure 2."""
        if body["term"] < self.term:
            return False  # 1. The leader's term is over (5.1).
        # A candidate follows the leader of its term, too (5.2). In the tutorial it does not.
        self.state, self.leader = "follower", body["leader_id"]
        self.reset_election_deadline()

        previous = body["prev_log_index"]
        if previous > self.last_log_index or self.log[previous]["term"] != body["prev_log_term"]:
            return False  # 2. The entry before the new ones is not the leader's (5.3).

        # The tutorial deletes all entries after the previous one. If the message is late, these are
        # some that this node has acknowledged since.
        for index, entry in enumerate(body["entries"], previous + 1):
            if index <= self.last_log_index and self.log[index]["term"] != entry["term"]:
                del self.log[index:]  # 3. This entry is not the leader's, nor are later ones (5.3).
            if index > self.last_log_index:
                self.log.append(entry)  # 4. This entry is new.

        # 5. What the leader has committed is committed here, too. Only the entries up to the last
        # new one are surely the leader's.
        last_new = previous + len(body["entries"])
        self.commit_index = max(self.commit_index, min(body["leader_commit"], last_new))
        self.advance_state_machine()
        return True

    # Chapter 4: committing

    def advance_commit_index(self) -> None:
        """As the leader, commits what a majority has (5.3), if it is of this term (5.4.2)."""
        index = median([self.last_log_index, *self.match_index.values()])
        if index > self.commit_index and self.log[index]["term"] == self.term:
            self.commit_index = index
        self.advance_state_machine()

    def advance_state_machine(self) -> None:
        """Applies what is committed, in the order of the log (5.3). The leader answers clients."""
        while self.last_applied < self.commit_index:
            self.last_applied += 1
            request = self.log[self.last_applied]["request"]
            id = request["src"], request["body"]["msg_id"]
            if id not in self.answers:  # A repeated request only gets its answer again (8).
                self.answers[id] = self.state_machine.apply(request["body"])
            if self.state == "leader":
                self.node.reply(request, self.answers[id])


if __name__ == "__main__":
    Raft(Node()).node.main()

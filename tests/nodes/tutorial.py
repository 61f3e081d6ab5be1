#!/usr/bin/env python3
"""Maelstrom's Raft tutorial in Python: a key-value store built on a replicated log.

    ./maelstrom test -w lin-kv --bin tests/nodes/tutorial.py --node-count 3 --nemesis partition

Read it alongside the tutorial (github.com/jepsen-io/maelstrom, doc/06-raft), whose chapters and
names it follows, and figure 2 of the Raft paper (raft.github.io/raft.pdf). Each rule in figure 2 is
one line here, with its section number in parentheses. Comments point out the tutorial's bugs.

It needs at least two nodes, and does not survive crashes: a restarted node forgets its vote and its
log. `raft.py` has neither limitation, and is faster. `make why` shows what breaks without each
rule.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Body, Message, Node, RPCError

# Times in seconds
ELECTION_TIMEOUT = 2.0  # a follower campaigns if it hears from no leader for 1 to 2 times this long
HEARTBEAT_INTERVAL = 1.0
REPLICATION_INTERVAL = 0.05  # how often a leader sends new entries


class Map:
    """The state machine: an immutable map from keys to values."""

    def __init__(self, map: dict[Any, Any] | None = None) -> None:
        self.map = map or {}

    def apply(self, op: Body) -> tuple[Map, Body]:
        """Applies an operation such as {"type": "read", "key": 1}.

        Returns the resulting Map and the body of the reply. This Map does not change.
        """
        k = op["key"]
        if op["type"] == "write":
            return Map(self.map | {k: op["value"]}), {"type": "write_ok"}
        if k not in self.map:
            return self, RPCError.key_does_not_exist("not found").to_json()
        if op["type"] == "read":
            return self, {"type": "read_ok", "value": self.map[k]}
        if self.map[k] != op["from"]:
            text = f"expected {op['from']}, but had {self.map[k]}"
            return self, RPCError.precondition_failed(text).to_json()
        return Map(self.map | {k: op["to"]}), {"type": "cas_ok"}


def majority(count: int) -> int:
    """Returns the size of a majority. Any two majorities have a node in common."""
    return count // 2 + 1


def median(indexes: list[int]) -> int:
    """Returns the highest index that a majority of the nodes has reached."""
    return sorted(indexes)[-majority(len(indexes))]


class Raft:
    """A Raft server. It handles one message or timer at a time, so it needs no lock."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.state_machine = Map()

        self.state = "follower"  # or "candidate", or "leader"
        self.term = 0  # the latest term that this node has seen
        self.voted_for: str | None = None  # the candidate it voted for in the current term
        self.leader: str | None = None  # the leader that this node is following

        # Entries are {"term": ..., "request": a client's message}. Indexes start at 1, as in the
        # paper. The dummy entry at index 0 gives every real entry a predecessor.
        self.log: list[Body] = [{"term": 0, "request": None}]
        self.commit_index = 0  # the highest index known to be committed
        self.last_applied = 0  # the highest index applied to the state machine
        self.replies: dict[tuple[str, int], Body] = {}  # cached replies, by (sender, msg_id)

        # Leader state, for each follower
        self.next_index: dict[str, int] = {}  # the next entry to send
        self.match_index: dict[str, int] = {}  # the highest index known to be replicated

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
        """Handles a client's request.

        The leader appends the request to its log, and replies after applying it (5.3). A follower
        forwards the request to the leader. (In the paper, it redirects the client instead.)
        """
        if self.state == "leader":
            self.log.append({"term": self.term, "request": msg})  # replicate_log sends it soon
        elif msg["src"] in self.node.node_ids:
            # Another node forwarded this request. The network may have duplicated it, and the first
            # copy may already be in the log, so the error must be an indefinite one.
            raise RPCError.timeout("not a leader")
        elif self.leader:
            self.node.rpc(self.leader, msg["body"], lambda res: self.node.reply(msg, res["body"]))
        else:
            raise RPCError.temporarily_unavailable("not a leader")

    # Chapter 2: leader election

    def reset_election_deadline(self) -> None:
        """Picks a random deadline, so that nodes rarely campaign at the same time (5.2)."""
        wait = ELECTION_TIMEOUT * self.node.random.uniform(1, 2)
        self.election_deadline = self.node.now() + wait

    def reset_step_down_deadline(self) -> None:
        self.step_down_deadline = self.node.now() + ELECTION_TIMEOUT

    def check_deadlines(self) -> None:
        """Starts an election if this node has not heard from a leader for too long.

        A leader steps down if no follower has replied for too long. That rule is not in figure 2.
        """
        if self.state != "leader" and self.node.now() > self.election_deadline:
            self.become_candidate()
        elif self.state == "leader" and self.node.now() > self.step_down_deadline:
            self.become_follower()

    def advance_term(self, term: int) -> None:
        """Moves to a later term, in which this node has not voted yet."""
        self.term, self.voted_for = term, None

    def maybe_step_down(self, remote_term: int) -> None:
        """Becomes a follower if a message carries a later term (5.1)."""
        if remote_term > self.term:
            self.advance_term(remote_term)
            self.become_follower()  # even if it was the leader

    def become_follower(self) -> None:
        # Leaders don't reset their election deadline, so a former leader's is stale. Followers and
        # candidates keep their deadline. The tutorial resets it for them too, which lets a
        # candidate that cannot win keep postponing everyone else's campaign.
        if self.state == "leader":
            self.reset_election_deadline()
        self.state, self.leader = "follower", None
        self.node.log(f"Became follower for term {self.term}")

    def become_candidate(self) -> None:
        """Starts an election: increments the term, and votes for itself (5.2)."""
        self.state, self.leader = "candidate", None
        self.advance_term(self.term + 1)
        self.voted_for = self.node.node_id
        self.reset_election_deadline()
        self.node.log(f"Became candidate for term {self.term}")
        self.request_votes()

    def become_leader(self) -> None:
        """Becomes leader, and initializes each follower's next and match index (5.3)."""
        self.state = "leader"
        self.next_index = {id: self.last_log_index + 1 for id in self.node.other_node_ids}
        self.match_index = {id: 0 for id in self.node.other_node_ids}
        self.reset_step_down_deadline()
        self.node.log(f"Became leader for term {self.term}")
        # Send heartbeats at once, so that the other nodes do not start an election (5.2).
        self.replicate_log(force=True)

    def request_votes(self) -> None:
        """Requests votes from all peers, and becomes leader if a majority grants them."""
        term, votes = self.term, {self.node.node_id}

        def on_vote(res: Message) -> None:
            self.maybe_step_down(res["body"]["term"])
            if self.state != "candidate" or self.term != term:
                return  # This vote is from an earlier term, or the election is over.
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
        """Grants or denies a candidate's request for a vote."""
        body = msg["body"]
        self.maybe_step_down(body["term"])
        theirs = body["last_log_term"], body["last_log_index"]
        ours = self.log[-1]["term"], self.last_log_index
        vote_granted = (
            body["term"] == self.term  # the candidate's term is current (5.1)
            and self.voted_for in (None, body["candidate_id"])  # one vote per term (5.2)
            and theirs >= ours  # the candidate's log is at least as up-to-date (5.4.1)
        )
        if vote_granted:
            self.voted_for = body["candidate_id"]
            self.reset_election_deadline()
        res = {"type": "request_vote_res", "term": self.term, "vote_granted": vote_granted}
        self.node.reply(msg, res)

    # Chapter 3: replication

    def replicate_log(self, force: bool) -> None:
        """If this node is the leader, sends each follower the entries that it is missing.

        With `force`, followers that are up to date get an empty message as a heartbeat.
        """
        # The tutorial has a bug here: while one follower is missing entries, the others get no
        # heartbeats, which triggers needless elections.
        if self.state == "leader":
            for node_id in self.node.other_node_ids:
                if force or self.next_index[node_id] <= self.last_log_index:
                    self.send_entries(node_id)

    def send_entries(self, node_id: str) -> None:
        """Sends a follower the entries from its next_index onward, and handles the reply."""
        term, next_index = self.term, self.next_index[node_id]
        entries = self.log[next_index:]

        def on_reply(res: Message) -> None:
            self.maybe_step_down(res["body"]["term"])
            if self.state != "leader" or self.term != term:
                return  # This reply is to a request from an earlier term.
            self.reset_step_down_deadline()
            if res["body"]["success"]:
                match_index = next_index + len(entries) - 1
                self.match_index[node_id] = max(self.match_index[node_id], match_index)
                self.next_index[node_id] = self.match_index[node_id] + 1
                self.advance_commit_index()
            else:
                # Retry from one entry earlier (5.3). The tutorial uses `-= 1`, which goes back too
                # far if several requests for the same index are rejected.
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
            on_reply,
            ELECTION_TIMEOUT,
        )

    def on_append_entries(self, msg: Message) -> None:
        """Handles a leader's append_entries request, which is a heartbeat if it has no entries."""
        self.maybe_step_down(msg["body"]["term"])
        success = self.accept_entries(msg["body"])
        res = {"type": "append_entries_res", "term": self.term, "success": success}
        self.node.reply(msg, res)

    def accept_entries(self, body: Body) -> bool:
        """Brings this log in line with the leader's, following the five steps in figure 2."""
        if body["term"] < self.term:
            return False  # 1. Reject a stale term (5.1).
        # A candidate that hears from the leader of its own term becomes a follower (5.2). The
        # tutorial omits this rule.
        self.state, self.leader = "follower", body["leader_id"]
        self.reset_election_deadline()

        previous = body["prev_log_index"]
        if previous > self.last_log_index or self.log[previous]["term"] != body["prev_log_term"]:
            return False  # 2. Reject if the preceding entry does not match (5.3).

        # Delete entries only on a conflict. The tutorial deletes everything after `previous`, so a
        # delayed message can delete entries that this node has acknowledged in the meantime.
        for index, entry in enumerate(body["entries"], previous + 1):
            if index <= self.last_log_index and self.log[index]["term"] != entry["term"]:
                del self.log[index:]  # 3. Delete a conflicting entry and all that follow (5.3).
            if index > self.last_log_index:
                self.log.append(entry)  # 4. Append any new entries.

        # 5. Adopt the leader's commit index, but only up to the last entry in this message. Later
        # entries may not match the leader's.
        last_new = previous + len(body["entries"])
        self.commit_index = max(self.commit_index, min(body["leader_commit"], last_new))
        self.advance_state_machine()
        return True

    # Chapter 4: committing

    def advance_commit_index(self) -> None:
        """Commits the highest entry that a majority has (5.3), if it is from this term (5.4.2)."""
        index = median([self.last_log_index, *self.match_index.values()])
        if index > self.commit_index and self.log[index]["term"] == self.term:
            self.commit_index = index
        self.advance_state_machine()

    def advance_state_machine(self) -> None:
        """Applies committed entries in log order (5.3). The leader replies to the clients."""
        while self.last_applied < self.commit_index:
            self.last_applied += 1
            request = self.log[self.last_applied]["request"]
            id = request["src"], request["body"]["msg_id"]
            # A retried request is not applied again; it gets the cached reply (8).
            if id not in self.replies:
                self.state_machine, self.replies[id] = self.state_machine.apply(request["body"])
            if self.state == "leader":
                self.node.reply(request, self.replies[id])


if __name__ == "__main__":
    Raft(Node()).node.main()

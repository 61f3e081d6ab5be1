#!/usr/bin/env python3
"""A linearizable key-value store on plain Raft: figure 2 of the paper, to compare with your own.

    ./maelstrom conformance --bin tests/learn/simple_raft.py --chapter 5
    ./maelstrom test -w lin-kv --bin tests/learn/simple_raft.py --node-count 3 --nemesis partition

Numbers in parentheses are sections of the Raft paper. A client's request takes this path:
  1. The leader appends it to its log.            client_req, propose
  2. The next tick sends it to the followers.     replicate, send_entries
  3. They append it to their logs, and reply.     on_append_entries, accept_entries
  4. Once a majority has it, it is committed.     on_entries_reply, advance_commit_index
  5. The leader applies it, and replies.          apply_committed_entries, respond

node.py runs one handler at a time, so there are no locks. It holds outgoing messages back until
`save` has run, so a vote or an entry is on disk before any other node hears of it.
Read raft.py next. It has similar names, and adds Pre-Vote, a leader that steps down when it is
cut off, reads that skip the log, measured timeouts, snapshots, and an append-only file.
"""

import json
import os
import sys
from functools import partial
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from node import Body, Message, Node, RPCError

ELECTION_TIMEOUT = 2.0  # seconds; a node waits one to two times this long for a leader
HEARTBEAT_INTERVAL = 0.5  # seconds
TICK = 0.04  # seconds between two calls of `tick`
REPLY_TIMEOUT = 10.0  # seconds; so long that a reply may arrive several terms after its request
MAX_ENTRIES = 20  # in one message; few, because each tick resends unacknowledged entries

Entry = dict[str, Any]  # {"term": 3, "op": {"type": "read", "key": 1}, "request_id": "c4:17"}


class Map:
    """The state machine: an immutable map from keys to values."""

    def __init__(self, map: dict[Any, Any] | None = None) -> None:
        self.map = map or {}

    def apply(self, op: Body) -> tuple["Map", Body]:
        """Returns the Map that results from an operation, and the body of the reply."""
        match op:
            case {"key": list() | dict()}:
                return self, RPCError.malformed_request("a key must be a scalar").to_json()
            case {"type": "write", "key": key, "value": value}:
                return Map(self.map | {key: value}), {"type": "write_ok"}
            case {"type": "read" | "cas", "key": key} if key not in self.map:
                return self, RPCError.key_does_not_exist("not found").to_json()
            case {"type": "read", "key": key}:
                return self, {"type": "read_ok", "value": self.map[key]}
            case {"type": "cas", "key": key, "from": expected, "to": value}:
                if self.map[key] != expected:
                    text = f"expected {expected}, but had {self.map[key]}"
                    return self, RPCError.precondition_failed(text).to_json()
                return Map(self.map | {key: value}), {"type": "cas_ok"}
        return self, RPCError.malformed_request("a field is missing").to_json()


def majority(node_count: int) -> int:
    """Any two groups of this size have at least one node in common."""
    return node_count // 2 + 1


class Raft:
    """One node. All nodes apply the same log in the same order, so all reach the same Map."""

    def __init__(self, node: Node) -> None:
        self.node = node

        # Figure 2: persistent state
        self.term = 0  # the latest term that this node has seen
        self.voted_for: str | None = None  # in that term
        self.log: list[Entry] = [{"term": 0}]  # a placeholder, so that indexes start at 1

        # Figure 2: volatile state. Only a leader uses the two dicts, which are keyed by peer.
        self.commit_index = 0  # entries up to here can never be lost
        self.last_applied = 0  # entries up to here are in the state machine
        self.next_index: dict[str, int] = {}  # the next entry to send
        self.match_index: dict[str, int] = {}  # the last entry that the peer has acknowledged

        # Elections
        self.role = "follower"  # or "candidate" or "leader"
        self.leader: str | None = None  # of this term, if known
        self.election_deadline = 0.0
        self.votes: set[str] = set()  # who voted for this node in its latest election

        # Clients
        self.state_machine = Map()
        self.sessions: dict[str, Body] = {}  # by request id: the reply to each applied request
        self.waiting: dict[str, Message] = {}  # by request id: the requests still to be answered

        self.path: Path | None = None  # the file that `save` writes, if there is one
        self.saved_state: list[Any] = []  # what that file holds

        for operation in ("read", "write", "cas"):
            node.on(operation, self.client_req)
        node.on("request_vote", self.on_request_vote)
        node.on("append_entries", self.on_append_entries)
        node.on_init(self.load)
        node.on_init(self.reset_election_timer)
        node.every(TICK, self.tick)
        node.every(HEARTBEAT_INTERVAL, self.send_heartbeats)
        node.on_drained(self.save)  # runs after the handlers, before their messages are sent

    @property
    def last_index(self) -> int:
        return len(self.log) - 1

    def tick(self) -> None:
        if self.role == "leader":
            self.replicate()
        elif self.node.now() >= self.election_deadline:  # no leader has been heard from (5.2)
            self.become_candidate()

    # Chapter 1: a key-value store -----------------------------------------------------------------

    def client_req(self, msg: Message) -> None:
        """Reads go through the log too: a deposed leader's Map may be out of date (8)."""
        op = msg["body"]
        request_id = op.get("request_id", f"{msg['src']}:{op['msg_id']}")  # the same on a retry
        if self.role == "leader":
            self.waiting[request_id] = msg
            self.propose({"term": self.term, "op": op, "request_id": request_id})
        else:
            self.forward(request_id, msg)

    def forward(self, request_id: str, msg: Message) -> None:
        """Passes a client's request on to the leader, and the leader's reply back to the client."""
        if msg["src"] in self.node.node_ids:
            # Already forwarded once, so drop it. An error would claim that it had no effect, but
            # the network may have duplicated it, and the other copy may be in the log.
            return
        if self.leader is None:
            raise RPCError.temporarily_unavailable("no leader is known")
        self.waiting[request_id] = msg
        forwarded = {**msg["body"], "request_id": request_id}
        self.node.rpc(self.leader, forwarded, lambda res: self.respond(request_id, res["body"]))

    def respond(self, request_id: str, reply: Body) -> None:
        """Replies to a request if it was sent to this node and has had no reply yet."""
        if request_id in self.waiting:
            self.node.reply(self.waiting.pop(request_id), reply)

    # Chapter 2: leader election -------------------------------------------------------------------

    def reset_election_timer(self) -> None:
        """The wait is random, so that one node usually campaigns before the others do (5.2)."""
        self.election_deadline = self.node.now() + ELECTION_TIMEOUT * self.node.random.uniform(1, 2)

    def observe_term(self, term: int) -> None:
        """Called first for every request and reply of Raft's two RPCs."""
        if term > self.term:  # step down on a later term (5.1)
            self.term, self.voted_for = term, None
            self.leader = None
            self.become_follower()

    def set_role(self, role: str) -> None:
        self.role = role
        self.node.log(f"{self.node.node_id} term {self.term}: {role}")

    def become_follower(self) -> None:
        if self.role == "leader":
            self.reset_election_timer()  # the deadline was not renewed while it was leader
        self.set_role("follower")

    def become_candidate(self) -> None:
        """Starts an election in a new term, and votes for itself (5.2)."""
        self.term += 1
        self.voted_for = self.node.node_id
        self.votes = {self.node.node_id}
        self.leader = None
        self.set_role("candidate")
        self.reset_election_timer()  # if nobody wins, it tries again
        self.request_votes()
        self.count_votes()  # in a one-node cluster, its own vote is a majority

    def request_votes(self) -> None:
        request = {
            "type": "request_vote",
            "term": self.term,
            "candidate_id": self.node.node_id,
            "last_log_index": self.last_index,
            "last_log_term": self.log[-1]["term"],
        }
        self.node.brpc(request, partial(self.on_vote, request), REPLY_TIMEOUT)  # to every peer

    def on_request_vote(self, msg: Message) -> None:
        """The two receiver steps of RequestVote in figure 2."""
        request = msg["body"]
        self.observe_term(request["term"])
        granted = (
            # 1. Refuse a candidate from an earlier term (5.1).
            request["term"] == self.term
            # 2. Vote for one candidate per term (5.2), and only if its log is up to date (5.4.1).
            and self.voted_for in (None, request["candidate_id"])
            and self.is_up_to_date(request["last_log_term"], request["last_log_index"])
        )
        if granted:
            self.voted_for = request["candidate_id"]
            self.reset_election_timer()  # give the candidate time to win
        reply = {"type": "request_vote_res", "term": self.term, "vote_granted": granted}
        self.node.reply(msg, reply)  # node.py sends it only after `save` has stored the vote

    def is_up_to_date(self, last_term: int, last_index: int) -> bool:
        """Compares a candidate's log with this node's: by last term, and then by length (5.4.1)."""
        return (last_term, last_index) >= (self.log[-1]["term"], self.last_index)

    def on_vote(self, request: Body, msg: Message) -> None:
        peer, reply = msg["src"], msg["body"]
        self.observe_term(reply["term"])
        if request["term"] != self.term:  # ignore a vote from an earlier election (5.2)
            return
        if self.role == "candidate" and reply["vote_granted"]:
            self.votes.add(peer)
            self.count_votes()

    def count_votes(self) -> None:
        if len(self.votes) >= majority(len(self.node.node_ids)):  # a majority elects (5.2)
            self.become_leader()

    def become_leader(self) -> None:
        self.leader = self.node.node_id
        self.set_role("leader")
        for peer in self.node.other_node_ids:
            self.next_index[peer] = self.last_index + 1  # a guess, which rejections correct (5.3)
            self.match_index[peer] = 0
        self.send_heartbeats()

    # Chapter 3: replication -----------------------------------------------------------------------

    def propose(self, entry: Entry) -> None:
        """Appends an entry to the leader's log. The next tick sends it out."""
        self.log.append(entry)
        self.advance_commit_index()  # in a one-node cluster, the leader's copy is a majority

    def replicate(self) -> None:
        """Runs on each tick, so entries are sent again and again until they are acknowledged."""
        for peer in self.node.other_node_ids:
            if self.next_index[peer] <= self.last_index:
                self.send_entries(peer)

    def send_heartbeats(self) -> None:
        """Sends to every peer, even without new entries, so that none starts an election (5.2)."""
        if self.role == "leader":
            for peer in self.node.other_node_ids:
                self.send_entries(peer)

    def send_entries(self, peer: str) -> None:
        next_index = self.next_index[peer]
        request = {
            "type": "append_entries",
            "term": self.term,
            "leader_id": self.node.node_id,
            "prev_log_index": next_index - 1,
            "prev_log_term": self.log[next_index - 1]["term"],
            "entries": self.log[next_index : next_index + MAX_ENTRIES],
            "leader_commit": self.commit_index,
        }
        self.node.rpc(peer, request, partial(self.on_entries_reply, request), REPLY_TIMEOUT)

    def on_append_entries(self, msg: Message) -> None:
        request = msg["body"]
        self.observe_term(request["term"])
        success = self.accept_entries(request)
        self.node.reply(msg, {"type": "append_entries_res", "term": self.term, "success": success})

    def accept_entries(self, request: Body) -> bool:
        """The five receiver steps of AppendEntries in figure 2."""
        # 1. Reject a leader from an earlier term (5.1). Otherwise, follow the sender (5.2).
        if request["term"] < self.term:
            return False
        if self.role == "candidate":
            self.become_follower()
        self.leader = request["leader_id"]
        self.reset_election_timer()

        # 2. The entry before the new ones must exist here, and have the same term (5.3).
        prev_index = request["prev_log_index"]
        if prev_index > self.last_index or self.log[prev_index]["term"] != request["prev_log_term"]:
            return False

        for index, entry in enumerate(request["entries"], start=prev_index + 1):
            # 3. Truncate only on a conflict (5.3): a delayed request must not erase newer entries.
            if index <= self.last_index and self.log[index]["term"] != entry["term"]:
                del self.log[index:]
            # 4. Append the entry, unless it is here already.
            if index > self.last_index:
                self.log.append(entry)

        # 5. Commit what the leader has committed, but only as far as this request reaches (5.3).
        committed = min(request["leader_commit"], prev_index + len(request["entries"]))
        self.commit_index = max(self.commit_index, committed)
        self.apply_committed_entries()
        return True

    def on_entries_reply(self, request: Body, msg: Message) -> None:
        """Records a success, or retries from one entry earlier (5.3). Replies may be reordered."""
        peer, reply = msg["src"], msg["body"]
        self.observe_term(reply["term"])
        if request["term"] != self.term:  # ignore a reply to a request from an earlier term (5.1)
            return
        prev_index = request["prev_log_index"]
        is_for_current_next_index = prev_index + 1 == self.next_index[peer]
        if reply["success"]:
            last_sent_index = prev_index + len(request["entries"])  # the log may have grown since
            self.match_index[peer] = max(self.match_index[peer], last_sent_index)
            self.next_index[peer] = self.match_index[peer] + 1
            self.advance_commit_index()
        elif is_for_current_next_index:  # so that repeated rejections step back only once
            self.next_index[peer] -= 1
            self.send_entries(peer)

    # Chapter 4: committing ------------------------------------------------------------------------

    def advance_commit_index(self) -> None:
        """Commits the last entry that a majority has, and with it all earlier ones (5.3)."""
        indexes = sorted([self.last_index, *self.match_index.values()], reverse=True)
        index = indexes[majority(len(indexes)) - 1]  # a majority has at least this index
        # An entry from an earlier term is not safe even on a majority: a node whose log ends in a
        # later term could still be elected, and overwrite it (figure 8).
        is_from_this_term = self.log[index]["term"] == self.term  # (5.4.2)
        if index > self.commit_index and is_from_this_term:
            self.commit_index = index
        self.apply_committed_entries()

    def apply_committed_entries(self) -> None:
        """Applies entries in order. An uncommitted one must wait, since it may yet be replaced."""
        while self.last_applied < self.commit_index:  # (5.3)
            self.last_applied += 1
            entry = self.log[self.last_applied]
            request_id = entry["request_id"]
            if request_id not in self.sessions:  # a retry can put a request in the log twice (8)
                self.state_machine, reply = self.state_machine.apply(entry["op"])
                self.sessions[request_id] = reply
            self.respond(request_id, self.sessions[request_id])

    # Chapter 5: surviving a crash -----------------------------------------------------------------

    def save(self) -> None:
        """Writes the term, the vote and the log to disk, if any of them has changed."""
        state = [self.term, self.voted_for, self.log.copy()]
        if self.path is None or state == self.saved_state:
            return
        with open(f"{self.path}.new", "w") as file:
            file.write(json.dumps(state))
            file.flush()
            os.fsync(file.fileno())
        os.replace(f"{self.path}.new", self.path)  # a crash leaves the old state or the new
        folder = os.open(self.path.parent, os.O_RDONLY)
        os.fsync(folder)  # makes the rename durable
        os.close(folder)
        self.saved_state = state

    def load(self) -> None:
        """Restores the saved state. Applying the log again rebuilds the Map and the sessions."""
        if folder := os.environ.get("MAELSTROM_DATA_DIR"):
            self.path = Path(folder) / f"{self.node.node_id}.json"
            if self.path.exists():
                with open(self.path) as file:
                    self.term, self.voted_for, self.log = json.load(file)


if __name__ == "__main__":
    Raft(Node()).node.main()

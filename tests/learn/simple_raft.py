#!/usr/bin/env python3
"""A linearizable key-value store on plain Raft: figure 2 of the paper, to compare with your own.

    ./maelstrom conformance --bin tests/learn/simple_raft.py --chapter 5
    ./maelstrom test -w lin-kv --bin tests/learn/simple_raft.py --node-count 3 --nemesis partition

Numbers in parentheses are sections of the Raft paper (Ongaro and Ousterhout, "In Search of an
Understandable Consensus Algorithm"). node.py runs one handler at a time, so there are no locks.

Read raft.py next. It uses the same names, and adds Pre-Vote, a leader that steps down when it is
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
HEARTBEAT_INTERVAL = 0.5  # seconds that a leader stays silent at most
TICK = 0.04  # seconds between two checks of the timers
REPLY_TIMEOUT = 10.0  # seconds; so long that a reply may arrive several terms after its request
MAX_ENTRIES = 100  # in one message
BACKTRACK_STEP = 32  # entries to go back after a rejection; one, as in the paper, is slow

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
    """Any two groups of this size have a node in common. All of Raft rests on that."""
    return node_count // 2 + 1


class Raft:
    """One node. All nodes apply the same log in the same order, so all reach the same Map."""

    def __init__(self, node: Node) -> None:
        self.node = node

        # Persistent state
        self.term = 0  # the latest that this node has seen
        self.voted_for: str | None = None  # in that term
        self.log: list[Entry] = [{"term": 0}]  # a placeholder, so that indexes start at 1

        # Volatile state
        self.role = "follower"  # or "candidate" or "leader"
        self.leader: str | None = None  # of this term, if known
        self.election_deadline = 0.0
        self.votes: set[str] = set()  # who has voted for this node in its latest campaign
        self.commit_index = 0  # entries up to here can never be lost
        self.last_applied = 0  # entries up to here are in the state machine
        self.state_machine = Map()
        self.sessions: dict[str, Body] = {}  # by request id: the reply to each applied request
        self.waiting: dict[str, Message] = {}  # by request id: the requests still to be answered
        self.path: Path | None = None  # the file of the persistent state, if there is one
        self.saved_state: list[Any] = []  # what that file holds

        # A leader's state, by peer
        self.next_index: dict[str, int] = {}  # where the next message starts; a guess
        self.match_index: dict[str, int] = {}  # how far the peer is known to have this log
        self.send_at: dict[str, float] = {}  # when the next message is due

        for operation in ("read", "write", "cas"):
            node.on(operation, self.client_req)
        node.on("request_vote", self.on_request_vote)
        node.on("append_entries", self.on_append_entries)
        node.on_init(self.load)
        node.on_init(self.reset_election_timer)
        node.every(TICK, self.tick)
        node.on_drained(self.end_turn)

    @property
    def last_index(self) -> int:
        return len(self.log) - 1

    def tick(self) -> None:
        """A leader keeps in touch with the others. If they hear nothing, they replace it (5.2)."""
        if self.role == "leader":
            self.replicate()
        elif self.node.now() >= self.election_deadline:
            self.become_candidate()

    def end_turn(self) -> None:
        """Runs after each batch of messages or timers, before anything that they sent goes out."""
        if self.role == "leader":
            self.advance_commit_index()
        self.apply_committed_entries()
        self.save()

    # Chapter 1: a key-value store -----------------------------------------------------------------

    def client_req(self, msg: Message) -> None:
        """Gets a request into the leader's log. The reply follows once the entry is applied.

        Reads take the same path: a leader may have been deposed without knowing it, and then its
        Map is stale (8). The request's id stays the same when it is retried or forwarded.
        """
        op = msg["body"]
        is_forwarded = "request_id" in op
        request_id = op["request_id"] if is_forwarded else f"{msg['src']}:{op['msg_id']}"
        if request_id in self.sessions:
            self.node.reply(msg, self.sessions[request_id])
        elif self.role == "leader":
            self.waiting[request_id] = msg
            self.propose({"term": self.term, "op": op, "request_id": request_id})
        elif is_forwarded:
            pass  # not error 11: the network may have delivered another copy while this node led
        elif self.leader is not None:
            self.waiting[request_id] = msg
            forwarded = {**op, "request_id": request_id}
            self.node.rpc(self.leader, forwarded, lambda res: self.respond(request_id, res["body"]))
        else:
            raise RPCError.temporarily_unavailable("no leader is known")

    def respond(self, request_id: str, reply: Body) -> None:
        """Replies to a request if it was sent to this node and has had no reply yet."""
        if request_id in self.waiting:
            self.node.reply(self.waiting.pop(request_id), reply)

    # Chapter 2: leader election -------------------------------------------------------------------

    def reset_election_timer(self) -> None:
        """The wait is random, so that one node usually campaigns before the others do (5.2)."""
        wait = ELECTION_TIMEOUT * self.node.random.uniform(1, 2)
        self.election_deadline = self.node.now() + wait

    def observe_term(self, term: int) -> None:
        """Every request and reply carries a term. A later one ends this node's own term."""
        if term > self.term:  # step down on a later term (5.1)
            self.term, self.voted_for = term, None
            self.leader = None
            self.become_follower()

    def set_role(self, role: str) -> None:
        self.role = role
        self.node.log(f"{self.node.node_id} term {self.term}: {role}")

    def become_follower(self) -> None:
        if self.role == "leader":
            self.reset_election_timer()  # the deadline is left over from its own election
        self.set_role("follower")

    def become_candidate(self) -> None:
        """Starts a new term, and votes for itself (5.2)."""
        self.term += 1
        self.voted_for = self.node.node_id
        self.votes = {self.node.node_id}
        self.leader = None
        self.set_role("candidate")
        self.reset_election_timer()  # if nobody wins, it tries again
        self.request_votes()
        self.count_votes()  # a node that is alone has won already

    def request_votes(self) -> None:
        request = {
            "type": "request_vote",
            "term": self.term,
            "candidate_id": self.node.node_id,
            "last_log_index": self.last_index,
            "last_log_term": self.log[-1]["term"],
        }
        for peer in self.node.other_node_ids:
            self.node.rpc(peer, request, partial(self.on_vote, request), REPLY_TIMEOUT)

    def on_request_vote(self, msg: Message) -> None:
        """A node has one vote in each term, so a term cannot have two leaders."""
        request = msg["body"]
        self.observe_term(request["term"])
        granted = (
            request["term"] == self.term  # refuse a stale candidate (5.1)
            and self.voted_for in (None, request["candidate_id"])  # one vote per term (5.2)
            and self.is_up_to_date(request["last_log_term"], request["last_log_index"])
        )
        if granted:
            self.voted_for = request["candidate_id"]
            self.reset_election_timer()  # not on a refusal: a loser must not hold up the winner
        reply = {"type": "request_vote_res", "term": self.term, "vote_granted": granted}
        self.node.reply(msg, reply)

    def is_up_to_date(self, last_term: int, last_index: int) -> bool:
        """The election restriction: a majority has each committed entry, so a winner must too."""
        return (last_term, last_index) >= (self.log[-1]["term"], self.last_index)  # (5.4.1)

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
        """Guesses that each peer has the whole log, but counts on none of it (5.3)."""
        self.leader = self.node.node_id
        self.set_role("leader")
        for peer in self.node.other_node_ids:
            self.next_index[peer] = self.last_index + 1
            self.match_index[peer] = 0
            self.send_entries(peer)  # announces the new leader

    # Chapter 3: replication -----------------------------------------------------------------------

    def propose(self, entry: Entry) -> None:
        """Appends an entry to the leader's log. The next tick sends it out."""
        self.log.append(entry)
        for peer in self.node.other_node_ids:
            self.send_at[peer] = self.node.now()

    def replicate(self) -> None:
        """Sends the messages that are due: at most one per peer and tick, so there is no storm."""
        for peer in self.node.other_node_ids:
            if self.node.now() >= self.send_at[peer]:
                self.send_entries(peer)

    def send_entries(self, peer: str) -> None:
        """Sends the entries that a peer seems to lack. Without any, the message is a heartbeat."""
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
        self.send_at[peer] = self.node.now() + HEARTBEAT_INTERVAL

    def on_append_entries(self, msg: Message) -> None:
        """Follows the sender, unless its term is over. Then the reply's term makes it step down."""
        request = msg["body"]
        self.observe_term(request["term"])
        if request["term"] < self.term:  # reject a stale leader (5.1)
            success = False
        else:
            if self.role == "candidate":  # another node has won this election (5.2)
                self.become_follower()
            self.leader = request["leader_id"]
            self.reset_election_timer()
            success = self.accept_entries(request)
        self.node.reply(msg, {"type": "append_entries_res", "term": self.term, "success": success})

    def accept_entries(self, request: Body) -> bool:
        """Copies entries only after a matching one, so that all earlier entries match as well."""
        prev_index = request["prev_log_index"]
        if prev_index > self.last_index:  # the previous entry must exist (5.3)
            return False
        if self.log[prev_index]["term"] != request["prev_log_term"]:  # and must match (5.3)
            return False

        # A delayed message may end before entries that this node has acknowledged since. Those
        # must stay, so the log is truncated only on a conflict.
        for index, entry in enumerate(request["entries"], start=prev_index + 1):
            if index <= self.last_index and self.log[index]["term"] != entry["term"]:  # (5.3)
                del self.log[index:]
            if index > self.last_index:
                self.log.append(entry)

        # Beyond the end of this message, the log may still differ from the leader's.
        committed = min(request["leader_commit"], prev_index + len(request["entries"]))  # (5.3)
        self.commit_index = max(self.commit_index, committed)
        return True

    def on_entries_reply(self, request: Body, msg: Message) -> None:
        """Moves forward on a success and back on a rejection (5.3). Replies may be out of order."""
        peer, reply = msg["src"], msg["body"]
        self.observe_term(reply["term"])
        if request["term"] != self.term:  # the leadership that sent the request is over (5.1)
            return
        prev_index = request["prev_log_index"]
        if reply["success"]:
            last_sent_index = prev_index + len(request["entries"])  # the log may have grown since
            self.match_index[peer] = max(self.match_index[peer], last_sent_index)
            self.next_index[peer] = self.match_index[peer] + 1
        elif prev_index == self.next_index[peer] - 1:  # otherwise it rejects an earlier guess
            self.next_index[peer] = max(prev_index - BACKTRACK_STEP, self.match_index[peer]) + 1
        if self.next_index[peer] <= self.last_index:
            self.send_at[peer] = self.node.now()  # the peer still lacks entries

    # Chapter 4: committing ------------------------------------------------------------------------

    def advance_commit_index(self) -> None:
        """Commits the last entry that a majority has, and with it all earlier ones (5.3).

        An entry of an earlier term is not safe even on a majority: a node whose log ends in a later
        term could still be elected, and overwrite it (figure 8).
        """
        indexes = sorted([self.last_index, *self.match_index.values()], reverse=True)
        index = indexes[majority(len(indexes)) - 1]
        is_from_this_term = self.log[index]["term"] == self.term  # (5.4.2)
        if index > self.commit_index and is_from_this_term:
            self.commit_index = index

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
        """Saves the node's promises before others hear of them: its vote, and its entries."""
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
        """Restores the saved state. The Map and the sessions return as the log is applied again."""
        if folder := os.environ.get("MAELSTROM_DATA_DIR"):
            self.path = Path(folder) / f"{self.node.node_id}.json"
            if self.path.exists():
                with open(self.path) as file:
                    self.term, self.voted_for, self.log = json.load(file)


if __name__ == "__main__":
    Raft(Node()).node.main()

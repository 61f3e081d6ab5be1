#!/usr/bin/env python3
"""A linearizable key-value store for Maelstrom, on any number of nodes.

    ./maelstrom test -w lin-kv --bin raft.py --time-limit 10 --node-count 3 --concurrency 2n

This is Maelstrom's Raft tutorial in Python, in the order in which it grows: the state machine,
`Map`; a server that applies operations to it, `Server`; the log that servers agree on, `Log`; and
the rules by which they agree, `Raft`. Sections are those of the Raft paper (Ongaro and Ousterhout:
In search of an understandable consensus algorithm), "thesis" is Ongaro's.

A node works in turns. A turn handles the messages that have arrived, or the timers that are due.
Outgoing messages are held until `Raft.end_turn` has run.

Limits:
- The set of nodes is fixed. A node that is killed without a --data-dir forgets its vote and log.
- A request may be at most 100 kB. A client must wait for the reply before it sends the next
  one, and must send none twice. Otherwise a request may get no answer, or a wrong one.
- Each test needs a new --data-dir. Its clients have the names of the last test's clients, so their
  requests look like old ones: they have no effect, and no answer.
- A snapshot of a million keys stops its node for half a second, so a leader may be replaced. With
  --data-dir, a snapshot of a gigabyte ends the node.
- A damaged file in --data-dir is not always noticed. Then the node may forget acknowledged writes.
- If only the leader's machine is suspended, its lease does not end meanwhile: a read may be stale.
- The keys 1, 1.0 and true are the same, as in Python. A cas finds such values equal, too.
"""

from __future__ import annotations

import gc
import json
import marshal
import math
import os
import sqlite3
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from node import Body, Message, Node, RPCError, encode


class Map:
    """The state machine: an immutable map from keys to values."""

    def __init__(self, map: Mapping[Any, Any] | None = None) -> None:
        self.map = map if isinstance(map, Trie) else Trie() | (map or {})

    def apply(self, op: Body) -> tuple[Map, Body]:
        """Applies an operation, such as {"type": "write", "key": 1, "value": 2}.

        Returns the resulting Map and the body of the reply. This Map does not change.
        """
        k = op.get("key")
        match op["type"]:
            case "read":
                if k in self.map:
                    return self, {"type": "read_ok", "value": self.map[k]}
                else:
                    return self, RPCError.key_does_not_exist("not found").to_json()
            case "write":
                return Map(self.map | {k: op["value"]}), {"type": "write_ok"}
            case "cas":
                if k in self.map:
                    if self.map[k] == op["from"]:
                        return Map(self.map | {k: op["to"]}), {"type": "cas_ok"}
                    else:
                        text = f"expected {op['from']!r:.100}, but had {self.map[k]!r:.100}"
                        return self, RPCError.precondition_failed(text).to_json()
                else:
                    return self, RPCError.key_does_not_exist("not found").to_json()
            case "txn":  # not in the tutorial
                return self.transact(op["txn"])
        raise RPCError.not_supported(f"no such operation: {op['type']}")

    def transact(self, txn: list[Any]) -> tuple[Map, Body]:
        """Applies a list of ["r", key, null], ["w", key, value] and ["append", key, element].

        Either all take effect, or the reply is an error and none does.
        """
        map, results = self.map, []
        for f, k, v in txn:
            if f == "r":
                v = map.get(k)
            elif f == "w":
                map |= {k: v}
            elif isinstance(old := map.get(k), list | None):
                map |= {k: [*(old or []), v]}
            else:
                text = f"cannot append to key {k!r:.100}: its value {old!r:.100} is not a list"
                return self, RPCError.malformed_request(text).to_json()
            results.append([f, k, v])
        return Map(map), {"type": "txn_ok", "txn": results}


class Server:
    """The server of the tutorial's first chapter. Each node has a Map of its own."""

    def __init__(self, node: Node | None = None) -> None:
        self.node = node or Node()
        self.lock = self.node.lock  # re-entrant; the message and timer threads both take it
        self.state_machine = Map()
        self.node.on("read", self.client_req)
        self.node.on("write", self.client_req)
        self.node.on("cas", self.client_req)

    def client_req(self, msg: Message) -> None:
        """Applies a client's request to the state machine, and sends the reply."""
        validate(msg["body"])
        with self.lock:
            self.state_machine, res = self.state_machine.apply(msg["body"])
            self.node.reply(msg, res)


class Request(NamedTuple):
    """A client's operation, and the time when it came to this node."""

    came: float
    client: str
    op: Body
    size: int  # bytes of the operation


class Entry(NamedTuple):
    """A place in the log: a client's operation, and the term of the leader that appended it."""

    term: int
    client: str
    op: Body  # {}: the no-op that begins a term (section 8)
    size: int = 0  # bytes of the operation


class Log:
    """The sequence of operations that all nodes agree on. Indexes begin at 1.

        index    0   1     2     3     4     5
        term     0   1     1     1     3     3
        writes   -   -    x=1   y=2    -    x=3

    Here term 2 had no leader, or its leader's entries were lost. If two logs have an entry of the
    same index and term, they are equal up to that entry (section 5.3, Log Matching).
    """

    def __init__(self, base: int = 0, term: int = 0) -> None:
        self.base = base  # index of the last discarded entry (section 7)
        self.entries = [Entry(term, "", {})]  # [0] is the entry at `base`; only its term counts
        self.ends = [0]  # ends[j] - ends[i]: bytes of memory of the entries after i, up to j
        self.saved_index = base  # up to this index the disk has the same entries

    @property
    def last_index(self) -> int:
        return self.base + len(self.entries) - 1

    @property
    def last_term(self) -> int:
        return self.entries[-1].term

    def __getitem__(self, index: int) -> Entry:
        return self.entries[index - self.base]

    def has(self, index: int, term: int) -> bool:
        """Whether there is an entry of this term at `index`, which must be at least `base`."""
        return index <= self.last_index and self[index].term == term

    def append(self, *entries: Entry) -> None:
        self.entries += entries
        for entry in entries:  # in memory, each takes a kilobyte more than its operation has bytes
            self.ends.append(self.ends[-1] + 1000 + entry.size)

    def from_index(self, first: int, last: int | None = None) -> list[Entry]:
        """The entries from index `first` on, or from `first` to `last`."""
        return self.entries[first - self.base : None if last is None else last - self.base + 1]

    def index_at_offset(self, index: int, offset: int) -> int:
        """The index about `offset` bytes after `index`. A negative offset goes back."""
        end = self.ends[index - self.base] + offset
        return min(self.base + bisect_left(self.ends, end), self.last_index)

    def truncate(self, last_index: int) -> None:
        """Drops all entries after this index."""
        del self.entries[last_index - self.base + 1 :], self.ends[last_index - self.base + 1 :]
        self.saved_index = min(self.saved_index, last_index)

    def discard_through(self, index: int) -> None:
        del self.entries[: index - self.base], self.ends[: index - self.base]
        self.base, self.saved_index = index, max(self.saved_index, index)


# Times in seconds
TICK = 0.04  # between two calls of Raft.tick
FIRST_TIMEOUT = 1.0  # election timeout until a round trip is measured
MIN_TIMEOUT, MAX_TIMEOUT = 0.3, 10.0  # limits of an election timeout
REQUEST_TIMEOUT = 0.9  # a node works on a request for this time; its client waits at least 1 s

# Times in election timeouts. The timeout is not fixed: it follows the speed of the network.
HEARTBEAT = 1 / 3  # between two messages to a follower if there are no new entries
PAUSE = 1 / 40  # the wait before more entries go to a follower that has not answered yet
LEASE = 0.9  # length of a lease; less than 1, for clocks differ in speed

ROUND_TRIPS = 3.0  # an election timeout lasts for so many round trips
MESSAGE_SIZE = 1_000_000  # a message gets entries until they take so many bytes of memory
LOG_KEPT = 10_000_000  # bytes of applied entries that stay in the log, for slow followers
MAX_BACKLOG = 1_000  # requests that may wait; more would delay the answers of followers too long
MAX_SIZE = 100_000  # bytes of a request; heartbeats wait behind it
MAX_NESTING = 100  # levels of lists and objects in a request; Python's json ends near 1,000


@dataclass
class Follower:
    """The leader's view of another node. Times are in seconds, on the leader's clock."""

    resend_from: int  # the next message begins here: with unconfirmed entries of the last one
    unsent_index: int  # the first entry that was never sent
    match_index: int = 0  # up to this index the follower's log equals the leader's (figure 2)
    sent_at: float = -math.inf  # when the last message left
    acked_sent_at: float = -math.inf  # send time of the newest message that it has answered
    went_back_at: float = -math.inf  # when a refusal last moved resend_from back


class Raft(Server):
    """A server that agrees with others on a log, and applies the log to its state machine.

    Time is divided into terms, and a majority elects at most one leader for a term. A committed
    entry is in the logs of a majority. Any two majorities share a server, so a later leader needs
    the vote of a server that has the entry, and gets it only if its own log is as up-to-date.

    Servers send each other messages. The method that handles a message has the name of the
    message's type, and its parameters are the message's fields. At first, follow these two ways:

    - an election: check_election_deadline, become_pre_candidate, campaign, request_vote,
      request_vote_res, count_votes, become_candidate, and so on to become_leader
    - a write: client_req, end_turn, forward_new_requests, propose, replicate_log, append_entries,
      append_entries_res, advance_commit_index, advance_state_machine
    """

    def __init__(self, node: Node | None = None, storage: Storage | None = None) -> None:
        super().__init__(node)
        self.node.on("txn", self.client_req)
        self.storage = storage

        # Persistent state on all servers (figure 2)
        self.term = 0
        self.voted_for: str | None = None
        self.log = Log()
        self.timeout = FIRST_TIMEOUT  # election timeout in seconds; also the length of a promise

        # Volatile state on all servers
        self.role = "follower"  # or "pre-candidate", "candidate", "leader"
        self.leader: str | None = None  # the term's leader, or None while this node hears none
        self.commit_index = self.last_applied = 0
        self.sessions: dict[str, float] = {}  # msg_id of each client's last operation
        self.election_deadline = math.inf  # without a leader, this node campaigns at this time
        self.promised_until = -math.inf  # its promise to a leader: to vote for nobody until then

        # Volatile state on candidates
        self.votes: set[str] = set()  # the nodes that have granted theirs

        # Volatile state on leaders
        self.followers: dict[str, Follower] = {}
        self.round_trip = 0.0  # smoothed time until a majority has answered a message
        self.waiting_reads: deque[Request] = deque()

        # Requests that clients sent to this node in the last REQUEST_TIMEOUT seconds
        self.new_requests: list[Request] = []  # not forwarded yet
        self.forwarded_requests: list[Request] = []  # each new leader gets them again
        self.backlog = 0  # number of requests that wait at the leader, as it last said

        for type in ("request_vote", "request_vote_res", "append_entries", "append_entries_res",
                     "install_snapshot", "forwarded"):  # fmt: skip
            self.node.on(type, self.receive)
        self.node.on_init(self.init)

    def init(self) -> None:
        """Starts with an empty log, or with the stored state."""
        self.majority = len(self.node.node_ids) // 2 + 1
        if self.storage:
            stored = self.storage.open(self.node.node_id, self.node.node_ids)
            (self.term, self.voted_for, self.timeout), self.log, snapshot = stored
            self.restore(self.log.base, snapshot)
            self.say(f"state is stored in {self.storage.path}")
        else:
            self.say("state is in memory only; use --data-dir to keep it across restarts")
        if self.term:
            self.promised_until = self.node.now() + self.timeout  # it may have heard a leader
        self.reset_election_deadline()
        self.node.on_drained(self.end_turn)
        self.node.every(TICK, self.tick)
        self.node.every(MIN_TIMEOUT, self.campaign)
        if self.node.node_id == self.node.node_ids[0] and self.term == 0:
            self.become_pre_candidate()  # a new cluster has no leader to wait for

    def receive(self, msg: Message) -> None:
        """Handles a message of another server."""
        if msg["src"] not in self.node.other_node_ids:
            raise RPCError.not_supported(f"only servers may send {msg['body']['type']}")
        fields = msg["body"].copy()
        getattr(self, fields.pop("type"))(msg["src"], **fields)

    def end_turn(self) -> None:
        """Does the work that follows from this turn's messages. Then its own messages leave.

        The state is saved first (figure 2): a vote or an answer must outlive a crash, and so must
        the leader's own copy of an entry, which counts for the majority.
        """
        self.forward_new_requests()
        if self.storage:
            self.storage.save((self.term, self.voted_for, self.timeout), self.log)
        if self.role == "leader":
            self.advance_commit_index()
        self.advance_state_machine()
        if self.role == "leader":
            self.serve_reads()
            self.backlog = self.log.last_index - self.commit_index + len(self.waiting_reads)
            self.replicate_log()

    def tick(self) -> None:
        self.check_election_deadline()
        self.give_up_requests()
        self.compact()

    def say(self, text: str) -> None:
        self.node.log(f"{self.node.node_id} term {self.term}: {text}")

    # Leases (thesis 6.4.1)
    # A leader with a lease answers reads alone. No other node can become leader before the lease
    # ends, so nobody can write what this leader does not know:
    #
    # 1. A node that hears its leader promises to vote for nobody for one election timeout, not even
    #    for itself (`accept_leader`), and also if it restarts (`init`).
    # 2. A majority has answered messages that left at `confirmed_at()` or later. So its promises
    #    last one election timeout from then on. The lease is shorter, and the leader itself votes
    #    for nobody before it ends.
    # 3. A later leader needs the votes of a majority, and any two majorities share a node.

    def reached_by_majority(self, mine: Any, theirs: Iterable[Any]) -> Any:
        """The highest value that a majority of the nodes has reached. `mine` is this node's."""
        return sorted([mine, *theirs])[-self.majority]

    def confirmed_at(self) -> float:
        """The last time at which a majority is known to have followed this leader."""
        times = [follower.acked_sent_at for follower in self.followers.values()]
        return float(self.reached_by_majority(self.node.now(), times))

    def lease_end(self) -> float:
        """The end of this leader's lease; -inf if this node is no leader."""
        return self.confirmed_at() + LEASE * self.timeout if self.role == "leader" else -math.inf

    # Elections (section 5.2)

    def reset_election_deadline(self) -> None:
        """Draws a deadline at least one timeout away: at random, so that votes are seldom split."""
        self.election_deadline = self.node.now() + self.timeout * self.node.random.uniform(1, 2)

    def check_election_deadline(self) -> None:
        """Stands for election at the deadline. A leader postpones it while a majority answers."""
        if self.role == "leader" and self.node.now() < self.confirmed_at() + self.timeout:
            self.reset_election_deadline()
        elif self.node.now() >= self.election_deadline:
            self.become_pre_candidate()

    def maybe_step_down(self, term: int) -> None:
        """Becomes a follower if another server is in a later term (section 5.1)."""
        if term > self.term:
            self.term, self.voted_for = term, None
            self.become_follower("there is a later term")

    def become_follower(self, why: str) -> None:
        self.role, self.leader = "follower", None
        self.say(f"follower, {why}")

    def become_pre_candidate(self) -> None:
        """Pre-Vote (thesis 9.6): begins a term only if a majority would vote for this node."""
        if self.role != "pre-candidate":
            self.say("pre-candidate")
        self.role, self.leader, self.votes = "pre-candidate", None, {self.node.node_id}
        self.reset_election_deadline()
        self.campaign()

    def become_candidate(self) -> None:
        self.role, self.votes = "candidate", {self.node.node_id}
        self.term, self.voted_for = self.term + 1, self.node.node_id
        self.say("candidate")
        self.reset_election_deadline()
        self.campaign()

    def become_leader(self) -> None:
        last = self.log.last_index
        self.followers = {id: Follower(last + 1, last + 1) for id in self.node.other_node_ids}
        self.waiting_reads.clear()
        self.round_trip = self.timeout / ROUND_TRIPS
        # A no-op: once it is committed, so are all older entries (sections 5.4.2, 8).
        self.log.append(Entry(self.term, "", {}))
        self.role, self.leader = "leader", self.node.node_id
        self.say("leader")
        self.reset_election_deadline()
        self.send_requests(self.forwarded_requests)  # earlier leaders may have lost them

    def campaign(self) -> None:
        """Asks for votes, repeatedly: messages may be lost, and answers measure the network."""
        if self.role in ("pre-candidate", "candidate"):
            pre = self.role == "pre-candidate"
            self.node.broadcast({
                "type": "request_vote", "term": self.term + 1 if pre else self.term, "pre": pre,
                "last_log_index": self.log.last_index, "last_log_term": self.log.last_term,
                "sent": self.node.now(),
            })  # fmt: skip
            self.count_votes()  # a node may be alone

    def request_vote(
        self, src: str, term: int, pre: bool, last_log_index: int, last_log_term: int, sent: float
    ) -> None:
        """A candidate asks for this node's vote or, if `pre`, whether it would get it.

        It has one vote in a term (5.2). It refuses while there is a leader (section 6), or if its
        own log is more up-to-date (5.4.1).
        """
        theirs, ours = (last_log_term, last_log_index), (self.log.last_term, self.log.last_index)
        if self.node.now() < max(self.promised_until, self.lease_end()):
            granted = False  # there is a leader
        elif pre:
            granted = term > self.term and theirs >= ours
        else:
            self.maybe_step_down(term)
            granted = term == self.term and self.voted_for in (None, src) and theirs >= ours
            if granted and not self.voted_for:
                self.voted_for = src
                self.become_follower(f"votes for {src}")
                self.reset_election_deadline()
        self.node.send(src, {"type": "request_vote_res", "term": self.term, "pre": pre,
                             "granted": granted, "sent": sent})  # fmt: skip

    def request_vote_res(self, src: str, term: int, pre: bool, granted: bool, sent: float) -> None:
        self.maybe_step_down(term)
        # Votes after the deadline do not count: this node may have been suspended since it asked.
        if self.role in ("pre-candidate", "candidate") and self.node.now() < self.election_deadline:
            now, old = self.node.now(), self.timeout
            self.timeout = min(max(MIN_TIMEOUT, ROUND_TRIPS * (now - sent)), MAX_TIMEOUT)
            # Scale the remaining wait to the new timeout.
            self.election_deadline = now + (self.election_deadline - now) * self.timeout / old
            if granted and (pre or term == self.term) and pre == (self.role == "pre-candidate"):
                self.votes.add(src)
                self.count_votes()

    def count_votes(self) -> None:
        if len(self.votes) >= self.majority:
            if self.role == "pre-candidate":
                self.become_candidate()
            else:
                self.become_leader()

    # Requests of clients

    def client_req(self, msg: Message) -> None:
        """Takes a client's request. The leader will answer it."""
        body = msg["body"]
        if self.backlog + len(self.new_requests) >= MAX_BACKLOG:
            raise RPCError.temporarily_unavailable("there are too many requests")
        if "msg_id" not in body:
            raise RPCError.malformed_request("a request needs a msg_id")
        self.new_requests.append(Request(self.node.now(), msg["src"], body, validate(body)))

    def forward_new_requests(self) -> None:
        if self.leader and self.new_requests:
            self.send_requests(self.new_requests)
            self.forwarded_requests += self.new_requests
            self.new_requests = []

    def send_requests(self, requests: list[Request]) -> None:
        """Gives requests to the leader, which may be this node."""
        if self.leader == self.node.node_id:
            self.propose(requests)
        elif self.leader and requests:
            fields = [(client, op, size) for _, client, op, size in requests]
            self.node.send(self.leader, {"type": "forwarded", "requests": fields})

    def forwarded(self, src: str, requests: list[Any]) -> None:
        """Another node sends its clients' requests. They go to the leader, if there is one."""
        self.send_requests([Request(self.node.now(), *request) for request in requests])

    def propose(self, requests: list[Request]) -> None:
        """As the leader, appends operations to the log. Reads wait for `serve_reads` instead."""
        for request in requests:
            if request.op["type"] == "read":
                self.waiting_reads.append(request)
            else:
                self.log.append(Entry(self.term, request.client, request.op, request.size))

    def answer_client(self, client: str, op: Body, res: Body) -> None:
        self.node.send(client, {**res, "in_reply_to": op["msg_id"]})

    def give_up_requests(self) -> None:
        """Fails old requests that were never forwarded. Forwarded ones may still take effect."""
        before = (self.node.now() - REQUEST_TIMEOUT,)  # compares with a Request's first field
        old = bisect_left(self.new_requests, before)
        for _, client, op, _ in self.new_requests[:old]:
            self.answer_client(client, op, RPCError.temporarily_unavailable("no leader").to_json())
        del self.new_requests[:old]
        del self.forwarded_requests[: bisect_left(self.forwarded_requests, before)]

    # Replication (section 5.3)

    def replicate_log(self) -> None:
        """Sends new entries, or a heartbeat. An unconfirmed entry is repeated once."""
        now, receivers = self.node.now(), defaultdict(list)
        for node_id, follower in self.followers.items():
            previous = max(follower.resend_from - 1, self.log.base)
            last = self.log.index_at_offset(previous, MESSAGE_SIZE)
            pause = 0 if follower.acked_sent_at >= follower.sent_at else PAUSE
            if last < follower.unsent_index:
                pause = HEARTBEAT  # the message would have no unsent entry
            if now >= follower.sent_at + pause * self.timeout:
                follower.resend_from = follower.unsent_index  # in case this message is lost
                follower.unsent_index, follower.sent_at = last + 1, now
                receivers[previous, last].append(node_id)
        for (previous, last), node_ids in receivers.items():  # most followers get the same message
            self.node.broadcast({
                "type": "append_entries", "term": self.term, "sent": now, "timeout": self.timeout,
                "prev_log_index": previous, "prev_log_term": self.log[previous].term,
                "entries": self.log.from_index(previous + 1, last),
                "leader_commit": self.commit_index, "backlog": self.backlog,
            }, node_ids)  # fmt: skip

    def append_entries(
        self, src: str, term: int, prev_log_index: int, prev_log_term: int, entries: list[Any],
        leader_commit: int, sent: float, timeout: float, backlog: int,
    ) -> None:  # fmt: skip
        """The leader sends the entries after prev_log_index; in a heartbeat perhaps none."""
        if self.accept_leader(src, term, timeout) and (
            prev_log_index <= self.commit_index  # committed, so the leader has it (5.4.3)
            or self.log.has(prev_log_index, prev_log_term)
        ):
            self.backlog = backlog
            match_index = prev_log_index + len(entries)
            self.merge_entries(prev_log_index + 1, entries)
            self.commit_index = max(self.commit_index, min(leader_commit, match_index))
            self.answer_leader(src, term, True, match_index, sent)
        else:
            self.answer_leader(src, term, False, self.commit_index, sent)

    def accept_leader(self, src: str, term: int, timeout: float) -> bool:
        """Follows the leader of this or a later term. False if the leader's term is over."""
        self.maybe_step_down(term)
        if term < self.term:
            return False
        if self.leader != src:
            self.role, self.leader = "follower", src
            self.say(f"follower of {src}")
            self.send_requests(self.forwarded_requests)  # earlier leaders may have lost them
        self.timeout, self.promised_until = timeout, self.node.now() + timeout
        self.reset_election_deadline()
        return True

    def merge_entries(self, first: int, entries: list[Any]) -> None:
        """Makes this log equal the leader's, up to the last of these entries.

        Entries after them stay unless there is a conflict: a later message may have brought them.
        """
        for index, (term, *_) in enumerate(entries, first):
            if index > self.commit_index and not self.log.has(index, term):
                self.log.truncate(index - 1)
                self.log.append(*[Entry(*entry) for entry in entries[index - first :]])
                break

    def answer_leader(self, src: str, term: int, success: bool, index: int, sent: float) -> None:
        self.node.send(src, {"type": "append_entries_res", "term": self.term, "leader_term": term,
                             "success": success, "match_index": index, "sent": sent})  # fmt: skip

    def append_entries_res(
        self, src: str, term: int, leader_term: int, success: bool, match_index: int, sent: float
    ) -> None:
        """A follower's log equals this leader's at least up to `match_index`.

        After a refusal, the leader sends the entries from `match_index + 1` on.
        """
        self.maybe_step_down(term)
        if self.role != "leader" or leader_term != self.term:
            return  # it answers a message of an earlier term
        follower = self.followers[src]
        follower.acked_sent_at = max(follower.acked_sent_at, sent)
        follower.match_index = max(follower.match_index, match_index)
        if sent == self.confirmed_at():  # with this answer, a majority has answered the message
            self.round_trip += (self.node.now() - sent - self.round_trip) / 8
            # A leader never raises the timeout: its lease would outlast the promises made so far.
            if self.timeout > 2 * max(MIN_TIMEOUT, ROUND_TRIPS * self.round_trip):
                self.timeout /= 2
        if success:
            follower.resend_from = max(follower.resend_from, follower.match_index + 1)
        elif sent > follower.went_back_at:  # else the leader has gone back since that message
            follower.went_back_at = self.node.now()
            follower.resend_from = follower.unsent_index = follower.match_index + 1
            if follower.unsent_index <= self.log.base:
                self.send_snapshot(src, follower)

    def advance_commit_index(self) -> None:
        """Commits the entries that a majority has, if the last is of this term (section 5.4.2)."""
        indexes = [follower.match_index for follower in self.followers.values()]
        index = self.reached_by_majority(self.log.last_index, indexes)
        if index > self.commit_index and self.log[index].term == self.term:
            self.commit_index = index

    def advance_state_machine(self) -> None:
        """Applies committed entries. The leader answers the clients, whichever node they asked.

        An operation may be in the log twice, but takes effect once (section 8). A client's msg_ids
        increase, so an operation is skipped if `sessions` has its msg_id or a later one.
        """
        for _, client, op, _ in self.log.from_index(self.last_applied + 1, self.commit_index):
            if op and op["msg_id"] > self.sessions.get(client, -math.inf):  # {} is a no-op
                self.sessions[client] = op["msg_id"]
                res = self.apply(op)
                if self.role == "leader":
                    self.answer_client(client, op, res)
        self.last_applied = self.commit_index

    def apply(self, op: Body) -> Body:
        """Applies an operation to the state machine, and returns the body of the reply."""
        with self.lock:
            self.state_machine, res = self.state_machine.apply(op)
            return res

    def serve_reads(self) -> None:
        """Answers reads without the log, once an entry of this term is committed (section 8).

        With a lease at once; else when a majority has answered a message that left after the read
        came (thesis 6.4).
        """
        if self.waiting_reads and self.log[self.commit_index].term == self.term:
            now = self.node.now()
            confirmed = now if now < self.lease_end() else self.confirmed_at()
            while self.waiting_reads and self.waiting_reads[0].came <= confirmed:
                _, client, op, _ = self.waiting_reads.popleft()
                self.answer_client(client, op, self.apply(op))

    # Snapshots (section 7)

    def compact(self) -> None:
        """Discards old applied entries if the log is large. Storage gets a snapshot first."""
        index, log = self.last_applied, self.log
        # Snapshots are costly, so the log must also have grown by the size of the last one.
        size = self.storage.snapshot_size if self.storage else 0
        if log.index_at_offset(index, -2 * LOG_KEPT - size) > log.base:
            if self.storage:
                self.storage.save_snapshot(log, index, self.snapshot())
            log.discard_through(log.index_at_offset(index, -LOG_KEPT))

    def snapshot(self) -> Any:
        """The state as JSON: the items of the map and the sessions."""
        return [[*self.state_machine.map.items()], [*self.sessions.items()]]

    def restore(self, index: int, snapshot: Any) -> None:
        """Replaces the state by that after entry `index`."""
        items, sessions = snapshot
        self.state_machine, self.sessions = Map(dict(items)), dict(sessions)
        self.commit_index = self.last_applied = index

    def send_snapshot(self, node_id: str, follower: Follower) -> None:
        """Sends the state to a follower that lacks entries which this log has discarded."""
        index, now = self.last_applied, self.node.now()
        follower.resend_from, follower.unsent_index, follower.sent_at = index + 1, index + 1, now
        self.node.send(node_id, {
            "type": "install_snapshot", "term": self.term, "sent": now, "timeout": self.timeout,
            "last_index": index, "last_term": self.log[index].term, "snapshot": self.snapshot(),
        })  # fmt: skip

    def install_snapshot(
        self, src: str, term: int, last_index: int, last_term: int, snapshot: Any, sent: float,
        timeout: float,
    ) -> None:  # fmt: skip
        """The leader sends a snapshot in place of entries that it has discarded."""
        is_current = self.accept_leader(src, term, timeout)
        if last_index > self.commit_index:  # of any term: what is in a snapshot is committed
            self.restore(last_index, snapshot)
            if self.log.has(last_index, last_term):
                self.log.discard_through(last_index)  # later entries stay (figure 13)
            else:
                self.log = Log(last_index, last_term)
            if self.storage:
                self.storage.save_snapshot(self.log, last_index, snapshot)
        self.answer_leader(src, term, is_current, self.commit_index, sent)


HardState = tuple[int, str | None, float]  # term, vote and election timeout
FORMAT = 10  # version of the tables


class Storage:
    """A node's persistent state (figure 2) in a SQLite file. It outlives the process."""

    def __init__(self, folder: str) -> None:
        # Maelstrom starts nodes elsewhere than where the command was typed.
        self.folder = Path(os.environ.get("PWD", "."), folder)
        self.snapshot_size = 0  # characters of the last snapshot that was written

    def open(self, node_id: str, node_ids: list[str]) -> tuple[HardState, Log, Any]:
        """Returns the hard state, the log, and the snapshot at its base."""
        self.path = self.folder / f"{node_id}.db"
        with self.must_work():
            self.folder.mkdir(parents=True, exist_ok=True)
            self.path.touch()  # fails if this user may not write it; SQLite tells less
            self.db = sqlite3.connect(self.path, timeout=0, check_same_thread=False)
            self.db.execute("PRAGMA locking_mode = exclusive")  # no other process may use the file
            self.db.execute("PRAGMA journal_mode = wal")  # a commit is one write and one sync
            self.db.execute("PRAGMA synchronous = full")
            self.db.execute("CREATE TABLE IF NOT EXISTS state (name PRIMARY KEY, value)")
            self.db.execute("CREATE TABLE IF NOT EXISTS entry (at INTEGER PRIMARY KEY, value)")
            try:
                if self.db.execute("PRAGMA integrity_check").fetchone() != ("ok",):
                    raise ValueError
                state = {k: json.loads(v) for k, v in self.db.execute("SELECT * FROM state")}
                index, term, snapshot = state.get("snapshot", (0, 0, ([], [])))
                log = Log(index, term)
                rows = self.db.execute("SELECT value FROM entry WHERE at > ? ORDER BY at", (index,))
                log.append(*(Entry(*json.loads(value)) for (value,) in rows))
            except (sqlite3.Error, TypeError, ValueError):
                raise ValueError("it is damaged") from None
            made_for = [FORMAT, node_id, node_ids]
            if state and state.get("made_for") != made_for:  # a copied file has another's vote
                raise ValueError("another node, cluster or version of raft.py has written it")
            self.hard_state = tuple(state.get("hard_state", (0, None, FIRST_TIMEOUT)))
            log.saved_index = log.last_index
        with self.must_work(), self.db:  # all changes of the block are on the disk then, or none
            self.put("made_for", made_for)
        return self.hard_state, log, snapshot

    def save(self, hard_state: HardState, log: Log) -> None:
        """Writes the hard state and the new entries."""
        if hard_state == self.hard_state and log.saved_index == log.last_index:
            return
        with self.must_work(), self.db:
            self.db.execute("DELETE FROM entry WHERE at > ?", (log.saved_index,))
            rows = enumerate(map(encode, log.from_index(log.saved_index + 1)), log.saved_index + 1)
            self.db.executemany("INSERT INTO entry VALUES (?, ?)", rows)
            self.put("hard_state", hard_state)
        self.hard_state, log.saved_index = hard_state, log.last_index

    def save_snapshot(self, log: Log, index: int, snapshot: Any) -> None:
        """Writes a snapshot. Deletes the entries in it, and truncated ones."""
        with self.must_work(), self.db:
            self.snapshot_size = self.put("snapshot", (index, log[index].term, snapshot))
            self.db.execute("DELETE FROM entry WHERE at <= ? OR at > ?", (index, log.saved_index))

    def put(self, name: str, value: Any) -> int:
        """Stores a value. Returns the length of its text."""
        text = encode(value)
        self.db.execute("REPLACE INTO state VALUES (?, ?)", (name, text))
        return len(text)

    @contextmanager
    def must_work(self) -> Iterator[None]:
        """Ends the node if the block fails, since nobody knows then what is on the disk."""
        try:
            yield
        except (sqlite3.Error, OSError, ValueError) as error:
            why = " ".join(str(error).split())  # SQLite may quote a damaged file, with its newlines
            advice = "To start anew, give all nodes an empty --data-dir."
            if isinstance(error, (OSError, sqlite3.OperationalError)):  # the data may be good
                advice = "See that the disk has room, and that no other user or node has the file."
            raise SystemExit(f"{self.path} cannot be used: {why}. {advice}") from None


class Trie(Mapping[Any, Any]):
    """An immutable dict. `trie | {key: value}` returns a new one, without copying all of it.

    This is a hash trie. A node is either a leaf (a small dict) or a branch (a list of 32 nodes,
    indexed by five bits of the key's hash). A write copies only the path to its leaf.
    """

    __slots__ = ("root",)

    def __init__(self, root: Any = None) -> None:
        self.root = root or {}

    def leaf(self, key: Any) -> dict[Any, Any]:
        """Returns the leaf in which this key belongs."""
        node, bits = self.root, hash(key)
        while type(node) is list:
            node, bits = node[bits % 32], bits >> 5
        return node

    def __contains__(self, key: Any) -> bool:
        return key in self.leaf(key)

    def __getitem__(self, key: Any) -> Any:
        return self.leaf(key)[key]

    def __or__(self, changes: Mapping[Any, Any]) -> Trie:
        top = [self.root]  # a parent for the root, which is replaced like any other node
        for key, value in changes.items():
            parent, slot, shift = top, 0, 0
            parent[slot] = node = parent[slot].copy()
            while type(node) is list:
                parent, slot, shift = node, (hash(key) >> shift) % 32, shift + 5
                parent[slot] = node = parent[slot].copy()
            node[key] = value
            if len(node) > 64 and shift < 64:  # split the leaf, unless the hash has no more bits
                parent[slot] = branch = [dict[Any, Any]() for _ in range(32)]
                for k, v in node.items():
                    branch[(hash(k) >> shift) % 32][k] = v
        return Trie(top[0])

    def __iter__(self) -> Iterator[Any]:
        """Yields the keys, in an order that differs between processes."""
        nodes = [self.root]
        while nodes:
            if type(node := nodes.pop()) is list:
                nodes += node
            else:
                yield from node

    def __len__(self) -> int:
        return sum(1 for _ in self)


FIELDS = {"read": ["key"], "write": ["key", "value"], "cas": ["key", "from", "to"], "txn": ["txn"]}


def validate(op: Body) -> int:
    """Returns the size of a client's request in bytes. Raises error 12 if it is malformed."""
    for field in FIELDS[op["type"]]:
        if field not in op:
            raise RPCError.malformed_request(f"the field '{field}' is missing")
    size = len(marshal.dumps(op))
    # Each level takes at least five bytes, so a short request cannot be too deep.
    if size > MAX_SIZE or (size > 5 * MAX_NESTING and is_deeper_than(op, MAX_NESTING)):
        text = f"it takes over {MAX_SIZE:,} bytes, or has lists nested over {MAX_NESTING} deep"
        raise RPCError.malformed_request(text)
    for key in txn_keys(op["txn"]) if op["type"] == "txn" else [op["key"]]:
        if isinstance(key, (list, dict)):
            raise RPCError.malformed_request(f"a key must be a string or a number: {key!r:.100}")
    return size


def txn_keys(txn: Any) -> Iterator[Any]:
    """Yields the keys of a transaction. Raises error 12 if it is malformed."""
    if not isinstance(txn, list):
        raise RPCError.malformed_request(f"txn must be a list, not {txn!r:.100}")
    for micro_op in txn:
        match micro_op:
            case ["r" | "w" | "append", key, _]:
                yield key
            case _:
                text = f'expected ["r", "w" or "append", key, value], not {micro_op!r:.100}'
                raise RPCError.malformed_request(text)


def is_deeper_than(value: Any, levels: int) -> bool:
    """Whether the lists and objects in a value are nested deeper than so many levels."""
    parts = value.values() if value.__class__ is dict else value
    inner = [part for part in parts if part.__class__ is dict or part.__class__ is list]
    return bool(inner) and (levels == 0 or any(is_deeper_than(part, levels - 1) for part in inner))


def main() -> None:
    parser = ArgumentParser(description=__doc__, formatter_class=RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--unreplicated", action="store_true", help="run the tutorial's first chapter: no Raft")
    add("--data-dir", help="folder for the node's files; default: $MAELSTROM_DATA_DIR, if set")
    add("--in-memory", action="store_true", help="write no files, even if a folder is given")
    parser.set_defaults(data_dir=os.environ.get("MAELSTROM_DATA_DIR") or None)
    args = parser.parse_args()
    # The log and the Map are many long-lived objects without cycles, so collect garbage rarely.
    gc.set_threshold(50_000, 20, 100)
    storage = None if args.in_memory or args.data_dir is None else Storage(args.data_dir)
    server = Server() if args.unreplicated else Raft(None, storage)
    server.node.main()


if __name__ == "__main__":
    main()

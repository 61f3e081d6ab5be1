#!/usr/bin/env python3
"""A linearizable key-value store for Maelstrom, replicated with Raft.

    ./maelstrom test -w lin-kv --bin raft.py --time-limit 10 --node-count 3 --concurrency 2n

The file grows as Maelstrom's Raft tutorial does: the state machine (`Map`), a single server
(`Server`), the `Log`, and `Raft` with its elections and replication. Start with those.
The rest is what a real store needs as well: `Forwarder` and `Sessions` for clients, `Snapshots`,
`Recovery`, `Storage`, and the details of the Map. Section numbers refer to the Raft paper (Ongaro
and Ousterhout, "In Search of an Understandable Consensus Algorithm"), "thesis" to Ongaro's.

Guarantees:
1. No request can take the cluster down. A request or a stored value may have 100 kB of ASCII JSON
   and 100 levels, a key 64 bits if it is an integer, and a transaction 1,000 operations. It may
   return 500 kB, counting each list that it appends to. Beyond that, the reply is a definite error.
   A line that cannot be parsed is skipped.
2. Retries and pipelining are safe. A write, cas or txn that its client sends again, unchanged and
   to any node, takes effect once and gets the original reply. This holds within the session window:
   the last 8 MB of replies to all clients, or 28,000 writes. Error 11 describes only one attempt.
3. Values compare as JSON: true is not 1, but 1 equals 1.0.
4. Safety does not depend on clocks, and a node that is cut off from the majority serves no read.
   (With --lease-reads, no clock may run more than 10% faster than another, or be suspended.)
5. Damage is detected. A damaged file, or one from another cluster, is never served or replicated.
6. A node that lost its state repairs itself from its peers, which must all be reachable for that.
   Damaged files are set aside. If too many lost their state, the cluster refuses to serve.
7. Snapshots do not stall the node: they are saved and sent in slices.

Some losses cannot be detected:
- A majority has no state at all, and hears from nobody else. A node that never heard from the
  cluster counts as one. So does a single-node cluster whose files were all deleted.
- A majority, or a single-node cluster, has the files of one other cluster. A node that has not yet
  seen a commit counts towards that majority.
- A node's files were all replaced by an older copy, or by those of a cluster without a commit.

The set of nodes is fixed, and all data must fit in memory.
"""

from __future__ import annotations

import gc
import json
import math
import os
import sqlite3
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from hashlib import blake2b
from itertools import chain, count
from pathlib import Path
from typing import Any, NamedTuple
from zlib import crc32

from node import Body, Message, Node, RPCError, encode

# Limits on clients. Sizes are in bytes of JSON.
MAX_REQUEST_SIZE = 100_000
MAX_VALUE_SIZE = 100_000
MAX_REPLY_SIZE = 500_000
MAX_TXN_LENGTH = 1_000
MAX_NESTING = 100  # levels of lists and objects; Python's json module fails near 1,000
MAX_INTEGER_KEY = 2**64  # larger ones could all be given the same hash
MAX_BACKLOG = 1_000  # requests that may wait; more would delay heartbeats


class Map:
    """The state machine: an immutable map from keys to values."""

    def __init__(self, map: Mapping[Any, Any] | None = None) -> None:
        self.map = map if isinstance(map, Trie) else Trie() | (map or {})  # an immutable dict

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
                    if json_equal(value := self.map[k], op["from"]):
                        return Map(self.map | {k: op["to"]}), {"type": "cas_ok"}
                    else:
                        text = f"expected {op['from']!r:.100}, but had {value!r:.100}"
                        return self, RPCError.precondition_failed(text).to_json()
                else:
                    return self, RPCError.key_does_not_exist("not found").to_json()
            case "txn":  # not in the tutorial
                return transact(self, op["txn"])
        raise RPCError.not_supported(f"no such operation: {op['type']}")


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
        request = parse_request(msg)
        with self.lock:
            self.state_machine, res = self.state_machine.apply(request.op)
            self.node.reply(msg, res)


class Request(NamedTuple):
    """A client's request, as nodes forward and log it."""

    client: str
    op: Body  # with its msg_id
    size: int  # in bytes
    digest: str  # of the client and the op, so a retry has the same one; "" for a read
    checked_index: int = 0  # no entry up to this index is a copy of it; see `Sessions`


class Entry(NamedTuple):
    """A log entry: a request, and the term of the leader that appended it."""

    term: int
    request: Request | None = None  # None for the no-op that begins a term (section 8)

    @staticmethod
    def from_json(term: int, request: list[Any] | None) -> Entry:
        return Entry(term, Request(*request) if request else None)


class Log:
    """The sequence of requests that all nodes agree on. Indexes begin at 1.

        index    0   1     2     3     4     5
        term     0   1     1     1     3     3
        writes   -   -    x=1   y=2    -    x=3

    Here term 2 had no leader, or its leader's entries were lost. If two logs have an entry with the
    same index and term, they are equal up to that entry (Log Matching, section 5.3).
    """

    def __init__(self, base: int = 0, term: int = 0) -> None:
        self.base = base  # index of the last discarded entry (section 7)
        self.entries = [Entry(term)]  # entries[0] stands for the entry at `base`
        self.byte_counts = [0]  # for each entry, the bytes of memory that the log takes up to it
        self.saved_index = base  # up to this index, storage has the same entries

    @property
    def last_index(self) -> int:
        return self.base + len(self.entries) - 1

    @property
    def position(self) -> tuple[int, int]:
        """The last entry's term and index. The greater position is more up-to-date (5.4.1)."""
        return self.entries[-1].term, self.last_index

    def __getitem__(self, index: int) -> Entry:
        return self.entries[index - self.base]

    def has(self, index: int, term: int) -> bool:
        """Whether there is an entry of this term at `index`, which must be at least `base`."""
        return index <= self.last_index and self[index].term == term

    def between(self, first: int, last: int) -> list[Entry]:
        """Returns the entries from index `first` to index `last`, inclusive."""
        return self.entries[first - self.base : last - self.base + 1]

    def append(self, entry: Entry) -> None:
        self.entries.append(entry)
        size = ENTRY_OVERHEAD + (entry.request.size if entry.request else 0)
        self.byte_counts.append(self.byte_counts[-1] + size)

    def index_at_bytes(self, index: int, size: int) -> int:
        """Returns the index about `size` bytes after `index`, or before it if `size` < 0."""
        offset = self.byte_counts[index - self.base] + size
        return min(self.base + bisect_left(self.byte_counts, offset), self.last_index)

    def truncate_after(self, index: int) -> None:
        del self.entries[index - self.base + 1 :], self.byte_counts[index - self.base + 1 :]
        self.saved_index = min(self.saved_index, index)

    def discard_through(self, index: int) -> None:
        del self.entries[: index - self.base], self.byte_counts[: index - self.base]
        self.base, self.saved_index = index, max(self.saved_index, index)


# Times in seconds
TICK = 0.04  # between two calls of Raft.tick
TIME_SLICE = 0.01  # a turn applies entries, or serves reads, for at most this long
RETRY_INTERVAL = 0.3  # between two requests for votes, or two probes
FIRST_TIMEOUT = 1.0  # the election timeout until a round trip has been measured
MIN_TIMEOUT, MAX_TIMEOUT = 0.3, 10.0  # bounds of the election timeout
REQUEST_TIMEOUT = 0.9  # a node works on a request for this long; its client waits at least 1 s

# Fractions of the election timeout. That is measured, so all these follow the network's speed.
ROUND_TRIP_FRACTION = 1 / 3
HEARTBEAT_FRACTION = 1 / 3  # between two messages to an idle follower
BATCH_FRACTION = 1 / 40  # between two messages to a follower that has not replied to the first
LEASE_FRACTION = 0.9  # less than 1, because clocks drift

# Sizes in bytes of memory
ENTRY_OVERHEAD = 1_000  # of a log entry, in addition to its JSON
MESSAGE_SIZE = 1_000_000  # of the entries in one message


class Echo(NamedTuple):
    """Identifies a request between nodes. The reply repeats it."""

    nonce: int  # changes when the sender restarts, and for a second probe
    term: int
    round: int  # see `Leadership`; 0 from other roles
    sent_at: float  # on the sender's clock


@dataclass
class Progress:
    """What a leader knows about one follower.

    The leader does not wait for a reply before it sends more, and it sends each unacknowledged
    entry twice, so that the next message makes up for a lost one. That takes two indexes where
    figure 2 has one. After a message with entries 5 to 7, `next_index` is 5 and `unsent_index` is
    8. The next message has entries 5 to 9, and then they are 8 and 10.
    """

    next_index: int  # the next message starts here
    unsent_index: int  # the first entry that has never been sent
    match_index: int = 0  # up to this index, the follower's log equals the leader's (figure 2)
    snapshot: OutgoingSnapshot | None = None  # being sent instead of entries

    # The last message that was sent, and the latest one that the follower has replied to
    sent_round: int = 0
    sent_at: float = -math.inf
    acked_round: int = 0
    acked_sent_at: float = -math.inf

    rewound_round: int = 0  # rejections of messages up to this round have been acted on
    reset_round: int = 0  # replies to messages up to this round predate a loss of its state

    def rewind(self) -> None:
        """Continues after the last entry that is known to match."""
        self.next_index = self.unsent_index = self.match_index + 1
        self.rewound_round = self.sent_round


class Read(NamedTuple):
    """A read that waits at the leader (section 8)."""

    request: Request
    read_index: int  # it must see the entries up to this index
    round: int  # a majority must have replied to a message of at least this round


class Leadership:
    """The state of a leader. It is created by an election, and dropped with the role.

    Each turn is a *round*. Messages carry its number and replies echo it, so the leader knows
    without a clock whether a follower replied to a message that was sent after some event.
    """

    def __init__(self, followers: list[str], first_index: int, round_trip: float) -> None:
        self.first_index = first_index  # of this term's no-op
        self.progress = {node_id: Progress(first_index, first_index) for node_id in followers}
        self.round = 1
        self.round_trip = round_trip  # smoothed seconds until a majority has replied
        self.reads: list[Read] = []

    def reached_by_majority(self, own: Any, field: Callable[[Progress], Any]) -> Any:
        """Returns the highest value that a majority has reached, counting the leader's own."""
        values = sorted([own, *map(field, self.progress.values())])
        return values[-majority(len(values))]

    def confirmed_round(self) -> float:
        """Returns the last round in which a majority is known to have followed this leader."""
        return float(self.reached_by_majority(math.inf, lambda follower: follower.acked_round))

    def confirmed_at(self) -> float:
        """Returns the time of that round."""
        return float(self.reached_by_majority(math.inf, lambda follower: follower.acked_sent_at))


def majority(node_count: int) -> int:
    """Returns the size of a majority. Any two majorities have a node in common."""
    return node_count // 2 + 1


class Raft(Server):
    """A server that agrees with its peers on a log, and applies that log to its Map.

    Time is divided into terms, and a majority elects at most one leader for each. A committed entry
    is in the logs of a majority. So a later leader needs the vote of a node that has the entry, and
    gets it only if its own log is at least as up-to-date.

    The node works in *turns*: it handles the messages that have arrived or the timers that are due,
    and then calls `end_turn`. Handlers may send at once, because no message leaves before
    `end_turn` has saved the state. On a first reading, follow these two paths, and skip the lines
    about `recovery`, `catch_up_position`, `nonce` and `cluster`, which deal with lost disks:

    - An election: check_election_deadline, become_pre_candidate, request_votes, on_request_vote,
      on_request_vote_res, count_votes, become_candidate, the same again, become_leader.
    - A write: client_req, and by way of the `Forwarder`, propose on the leader. Its end_turn calls
      replicate_log and send_append_entries. The followers run on_append_entries, and the leader
      on_append_entries_res. Its next end_turn calls advance_commit_index and advance_state_machine.
    """

    def __init__(
        self, node: Node | None = None, storage: Storage | None = None, lease_reads: bool = False
    ) -> None:
        super().__init__(node)
        self.storage, self.lease_reads = storage, lease_reads
        self.forwarder, self.snapshots = Forwarder(self), Snapshots(self)

        self.node.on_init(self.init)
        self.node.on("txn", self.client_req)
        self.on_peer("request_vote", self.on_request_vote)
        self.on_peer("request_vote_res", self.on_request_vote_res)
        self.on_peer("append_entries", self.on_append_entries)
        self.on_peer("append_entries_res", self.on_append_entries_res)
        self.on_peer("forward", self.forwarder.on_forward)
        self.on_peer("install_snapshot", self.snapshots.on_install_snapshot)
        self.on_peer("install_snapshot_res", self.snapshots.on_install_snapshot_res)
        self.on_peer("probe", self.on_probe)
        self.on_peer("probe_res", self.on_probe_res)

    def start(self, saved: HardState, log: Log, snapshot: IncomingSnapshot) -> None:
        """Becomes a follower with this persistent state."""
        # Persistent state (figure 2)
        self.term, self.voted_for = saved.term, saved.voted_for
        self.log = log

        # Volatile state (figure 2)
        self.role = "follower"  # or "pre-candidate", "candidate", "leader"
        self.leader: str | None = None  # of this term, while this node hears from it
        self.commit_index = self.last_applied = log.base
        self.state_machine, self.sessions = snapshot.state_machine(), snapshot.sessions
        self.votes: set[str] = set()  # while it campaigns
        self.leadership: Leadership | None = None  # while it leads

        # Timing, in seconds. Until `sticky_until`, the node votes for nobody (thesis 4.2.3). A
        # restarted node may have heard from its leader a moment ago.
        self.election_timeout = saved.election_timeout
        self.sticky_until = self.node.now() + self.election_timeout if self.term else -math.inf
        self.reset_election_deadline()

        # Protection against lost and misplaced files; see `Recovery` and `ClusterId`
        self.nonce = self.node.random.getrandbits(48)  # replies with another one are stale
        self.recovery = None if self.term else Recovery(self, saved.has_lost_state)
        self.catch_up_position = saved.catch_up_position  # (0, 0) unless it ever lost its log
        self.cluster = saved.cluster
        self.foreign_peers: set[str] = set()  # those that it has warned about

    def init(self) -> None:
        self.majority = majority(1 + len(self.node.other_node_ids))
        self.load()
        self.node.on_drained(self.end_turn)
        self.node.every(TICK, self.tick)
        self.node.every(RETRY_INTERVAL, self.request_votes)

    def tick(self) -> None:
        """Runs the timers. The `end_turn` that follows also sends the heartbeats that are due."""
        self.check_election_deadline()
        self.forwarder.expire_requests()
        self.snapshots.tick()

    def end_turn(self) -> None:
        """Does the work that follows from this turn's messages, and saves the state (figure 2)."""
        if self.recovery:
            self.recovery.advance()
        self.forwarder.forward_new_requests()
        if self.leadership:
            self.advance_commit_index(self.leadership)
        self.advance_state_machine()
        if self.leadership:
            self.serve_reads(self.leadership)
            self.replicate_log(self.leadership)
        if self.storage:
            self.storage.save(self.hard_state(), self.log)

    # Elections (section 5.2)

    def reset_election_deadline(self) -> None:
        """Sets the deadline one to two timeouts ahead: at random, so that votes rarely split."""
        delay = self.election_timeout * self.node.random.uniform(1, 2)
        self.election_deadline = self.node.now() + delay

    def check_election_deadline(self) -> None:
        """Campaigns at the deadline. A leader reaches it only if it loses its majority."""
        now = self.node.now()
        if self.leadership and now < self.leadership.confirmed_at() + self.election_timeout:
            self.reset_election_deadline()
        elif now >= self.election_deadline:
            if self.leadership:
                self.become_follower("lost its majority")  # CheckQuorum (thesis 6.2)
            self.leader = None
            self.reset_election_deadline()
            if self.may_campaign():
                self.become_pre_candidate()

    def may_campaign(self) -> bool:
        """True, unless the node has lost its state and not yet caught up."""
        if self.recovery:
            return self.recovery.may_be_new_cluster()
        return self.log.position >= self.catch_up_position

    def advance_term(self, term: int) -> None:
        self.term, self.voted_for = term, None
        self.recovery = None  # with a term, the node has state

    def maybe_step_down(self, term: int) -> None:
        """Becomes a follower if another node is in a later term (section 5.1)."""
        if term > self.term:
            self.advance_term(term)
            self.become_follower("saw a later term")

    def become_follower(self, reason: str) -> None:
        self.role, self.leader, self.leadership = "follower", None, None
        self.note(f"follower, {reason}")

    def become_pre_candidate(self) -> None:
        """Asks whether it could win before it starts a disruptive term (Pre-Vote, thesis 9.6)."""
        if self.role != "pre-candidate":
            self.note("pre-candidate")
        self.role, self.votes = "pre-candidate", {self.node.node_id}
        self.request_votes()

    def become_candidate(self) -> None:
        self.advance_term(self.term + 1)
        self.role, self.votes = "candidate", {self.node.node_id}
        self.voted_for = self.node.node_id
        self.note("candidate")
        self.reset_election_deadline()
        self.request_votes()

    def become_leader(self) -> None:
        self.role, self.leader = "leader", self.node.node_id
        self.note("leader")
        self.reset_election_deadline()
        if not self.cluster.id:  # the first leader names the cluster
            self.cluster = ClusterId(1 + self.node.random.getrandbits(48))
        # A no-op: committing it also commits all earlier entries (section 5.4.2).
        self.log.append(Entry(self.term))
        round_trip = ROUND_TRIP_FRACTION * self.election_timeout
        self.leadership = Leadership(self.node.other_node_ids, self.log.last_index, round_trip)
        self.forwarder.forward_again()

    def request_votes(self) -> None:
        """Asks all peers for their votes. A timer repeats this, since messages may be lost."""
        if self.role in ("pre-candidate", "candidate") and self.may_campaign():
            is_pre_vote = self.role == "pre-candidate"
            last_log_term, last_log_index = self.log.position
            for node_id in self.node.other_node_ids:
                self.call(
                    node_id,
                    "request_vote",
                    term=self.term + 1 if is_pre_vote else self.term,
                    pre_vote=is_pre_vote,
                    last_log_index=last_log_index,
                    last_log_term=last_log_term,
                )
            self.count_votes()  # the node may be alone

    def on_request_vote(self, src: str, body: Body) -> None:
        if self.node.now() < max(self.sticky_until, self.lease_end()):
            granted = False  # leader stickiness: the current leader is alive
        elif body["pre_vote"]:
            granted = body["term"] > self.term and self.is_up_to_date(body)  # changes no state
        else:
            granted = self.vote(src, body)
        self.respond(src, body, pre_vote=body["pre_vote"], granted=granted)

    def vote(self, src: str, body: Body) -> bool:
        """Votes for a candidate if the rules of figure 2 allow it: at most once in a term."""
        self.maybe_step_down(body["term"])
        if body["term"] != self.term:
            return False
        granted = self.voted_for in (None, src) and self.is_up_to_date(body)
        if granted and not self.voted_for:
            self.voted_for = src
            self.become_follower(f"voted for {src}")
            self.reset_election_deadline()
        return granted

    def is_up_to_date(self, body: Body) -> bool:
        """The election restriction: whether a candidate's log is as good as this one (5.4.1)."""
        theirs = body["last_log_term"], body["last_log_index"]
        return theirs >= max(self.log.position, self.catch_up_position)

    def on_request_vote_res(self, src: str, body: Body) -> None:
        self.maybe_step_down(body["term"])
        echo = Echo(*body["echo"])
        if self.role not in ("pre-candidate", "candidate") or echo.nonce != self.nonce:
            return
        self.measure_election_timeout(echo)
        if body["pre_vote"]:
            counts = self.role == "pre-candidate"
        else:
            counts = self.role == "candidate" and body["term"] == self.term
        if body["granted"] and counts:
            self.votes.add(src)
            self.count_votes()

    def count_votes(self) -> None:
        if len(self.votes) >= self.majority:
            if self.role == "pre-candidate":
                self.become_candidate()
            else:
                self.become_leader()

    # Replication (section 5.3)

    def client_req(self, msg: Message) -> None:
        """Takes a client's request. The forwarder brings it to `propose` on the leader."""
        self.forwarder.add(parse_request(msg))

    def propose(self, leadership: Leadership, requests: list[Request], is_confirmed: bool) -> None:
        """Appends requests to the log. Reads skip the log, and wait for `serve_reads`.

        `is_confirmed` means that a majority was still in this term after the requests were made.
        """
        # A new leader does not know how far the log is committed until its own no-op is.
        read_index = max(self.commit_index, leadership.first_index)
        round = 0 if is_confirmed else leadership.round  # round 0 is confirmed from the start
        for request in requests:
            if request.op["type"] == "read":
                leadership.reads.append(Read(request, read_index, round))
            else:
                self.log.append(Entry(self.term, request))

    def replicate_log(self, leadership: Leadership) -> None:
        """Sends a message to each follower for which one is due, and ends the round."""
        read_round = max((read.round for read in leadership.reads), default=0)
        for node_id, follower in leadership.progress.items():
            if self.is_message_due(follower, read_round):
                follower.sent_round, follower.sent_at = leadership.round, self.node.now()
                if follower.snapshot:
                    self.snapshots.send_chunk(node_id, follower.snapshot)
                else:
                    self.send_append_entries(node_id, follower)
        leadership.round += 1

    def is_message_due(self, follower: Progress, read_round: int) -> bool:
        """Whether to send a follower a heartbeat, new entries, or a round that a read needs."""
        silence = self.node.now() - follower.sent_at
        if silence >= HEARTBEAT_FRACTION * self.election_timeout:
            return True
        _, last_index = self.next_batch(follower)
        has_news = last_index >= follower.unsent_index or read_round > follower.sent_round
        if follower.snapshot or not has_news:
            return False
        has_replied = follower.acked_round >= follower.sent_round
        return has_replied or silence >= BATCH_FRACTION * self.election_timeout

    def next_batch(self, follower: Progress) -> tuple[int, int]:
        """Returns the index before the entries of a follower's next message, and their last one."""
        prev_index = max(follower.next_index - 1, self.log.base)
        return prev_index, self.log.index_at_bytes(prev_index, MESSAGE_SIZE)

    def send_append_entries(self, node_id: str, follower: Progress) -> None:
        prev_index, last_index = self.next_batch(follower)
        self.call(
            node_id,
            "append_entries",
            prev_log_index=prev_index,
            prev_log_term=self.log[prev_index].term,
            entries=self.log.between(prev_index + 1, last_index),
            leader_commit=self.commit_index,
            election_timeout=self.election_timeout,
            backlog=self.forwarder.backlog(),
        )
        follower.next_index = follower.unsent_index  # repeats the new entries once
        follower.unsent_index = last_index + 1

    def on_append_entries(self, src: str, body: Body) -> None:
        """Takes the leader's entries if the entry before them matches (figure 2)."""
        prev_index = body["prev_log_index"]
        success = self.accept_leader(src, body) and (
            prev_index <= self.commit_index  # committed, so the leader has the same (5.4.3)
            or self.log.has(prev_index, body["prev_log_term"])
        )
        if success:
            self.merge_entries(prev_index + 1, body["entries"])
            match_index = prev_index + len(body["entries"])
            self.commit_index = max(self.commit_index, min(body["leader_commit"], match_index))
            self.forwarder.reported_backlog = body["backlog"]
        else:
            # In the paper, the leader now goes back one entry at a time. Committed entries are
            # sure to match, so it can go straight to the last of those.
            match_index = self.commit_index
        self.respond(src, body, success=success, match_index=match_index)

    def accept_leader(self, src: str, body: Body) -> bool:
        """Follows the sender of a leader's message. Returns False if its term is over."""
        self.maybe_step_down(body["term"])
        if body["term"] < self.term:
            return False
        self.adopt_cluster_id(body)
        if self.leader != src:
            self.role, self.leader = "follower", src
            self.note(f"follower of {src}")
            self.forwarder.forward_again()
        self.election_timeout = body["election_timeout"]
        self.sticky_until = self.node.now() + self.election_timeout
        self.reset_election_deadline()
        return True

    def merge_entries(self, first_index: int, entries: list[Any]) -> None:
        """Adds entries. Only a conflict truncates the log, since the message may be an old one."""
        for index, (term, _) in enumerate(entries, first_index):
            if index > self.commit_index and not self.log.has(index, term):
                self.log.truncate_after(index - 1)
                for entry in entries[index - first_index :]:
                    self.log.append(Entry.from_json(*entry))
                return

    def on_append_entries_res(self, src: str, body: Body) -> None:
        """Advances a follower's indexes or, after a rejection, rewinds to its match index."""
        follower = self.accept_reply(src, body)
        if not follower or follower.snapshot:
            return
        # Even a rejection reports an index up to which the logs match.
        follower.match_index = max(follower.match_index, body["match_index"])
        if body["success"]:
            follower.next_index = max(follower.next_index, follower.match_index + 1)
        elif Echo(*body["echo"]).round > follower.rewound_round:
            follower.rewind()
            if follower.next_index <= self.log.base:  # the entries that it needs are gone
                self.snapshots.start_sending(follower)

    def accept_reply(self, src: str, body: Body) -> Progress | None:
        """Notes that a follower still follows. Returns its progress; None for an obsolete reply."""
        self.maybe_step_down(body["term"])
        echo = Echo(*body["echo"])
        if not self.leadership or echo.term != self.term:
            return None
        follower = self.leadership.progress[src]
        if echo.round <= follower.reset_round:
            return None
        if echo.round > follower.acked_round:
            was_confirmed = self.leadership.confirmed_round() >= echo.round
            follower.acked_round, follower.acked_sent_at = echo.round, echo.sent_at
            if not was_confirmed and self.leadership.confirmed_round() >= echo.round:
                self.shorten_election_timeout(self.leadership, echo)
        return follower

    def advance_commit_index(self, leadership: Leadership) -> None:
        """Commits the entries that a majority has, if the last is of this term (section 5.4.2)."""
        last_index = self.log.last_index
        index = leadership.reached_by_majority(last_index, lambda follower: follower.match_index)
        if index > self.commit_index and self.log[index].term == self.term:
            self.commit_index = index
            self.cluster = ClusterId(self.cluster.id, is_committed=True)

    def advance_state_machine(self) -> None:
        """Applies committed entries. The leader that appended an entry replies to its client."""
        deadline = self.node.now() + TIME_SLICE
        for term, request in self.log.between(self.last_applied + 1, self.commit_index):
            if self.node.now() > deadline:
                self.continue_later()
                break
            self.last_applied += 1
            if request:
                res = self.sessions.apply_once(request, self.last_applied, self.apply)
                if self.leadership and term == self.term:
                    self.reply_to_client(request, res)

    def apply(self, op: Body) -> Body:
        """Applies an operation to the state machine, and returns the body of the reply."""
        with self.lock:
            self.state_machine, res = self.state_machine.apply(op)
            return res

    def continue_later(self) -> None:
        """Schedules an empty turn, whose `end_turn` continues the work. Messages go first."""
        self.node.after(TIME_SLICE / 10, lambda: None)

    # Reads (section 8)

    def serve_reads(self, leadership: Leadership) -> None:
        """Serves each read once a majority has confirmed this leader (ReadIndex, thesis 6.4)."""
        has_lease = self.lease_reads and self.node.now() < self.lease_end()
        confirmed_round = math.inf if has_lease else leadership.confirmed_round()
        deadline, waiting = self.node.now() + TIME_SLICE, []
        for read in leadership.reads:
            is_ready = read.round <= confirmed_round and read.read_index <= self.last_applied
            if is_ready and self.node.now() <= deadline:
                self.reply_to_client(read.request, self.apply(read.request.op))
            else:
                waiting.append(read)
        leadership.reads = waiting
        if self.node.now() > deadline:
            self.continue_later()

    def lease_end(self) -> float:
        """Returns until when no other leader can be elected; -inf on a node that does not lead.

        A follower votes for nobody, not even itself, for one election timeout after it hears from
        its leader, and a majority has heard from this one since `confirmed_at`. That holds only if
        all clocks run at about the same speed, so no read depends on it without --lease-reads
        (thesis 6.4.1).
        """
        if not self.leadership:
            return -math.inf
        return self.leadership.confirmed_at() + LEASE_FRACTION * self.election_timeout

    # The election timeout must be longer than a round trip (section 5.6), and Maelstrom's latency
    # is not known in advance. A candidate measures it, and as leader sends it to its followers.

    def measure_election_timeout(self, echo: Echo) -> None:
        """Sets a candidate's timeout from the round trip of a vote, and rescales its deadline."""
        now = self.node.now()
        if now < self.election_deadline:  # otherwise this node was suspended in between
            timeout = min(max(MIN_TIMEOUT, (now - echo.sent_at) / ROUND_TRIP_FRACTION), MAX_TIMEOUT)
            remaining = (self.election_deadline - now) * timeout / self.election_timeout
            self.election_timeout, self.election_deadline = timeout, now + remaining

    def shorten_election_timeout(self, leadership: Leadership, echo: Echo) -> None:
        """Halves a leader's timeout if a majority replies quickly.

        It must never grow during a term: the lease would outlast the followers' stickiness.
        """
        leadership.round_trip += (self.node.now() - echo.sent_at - leadership.round_trip) / 8
        needed = max(MIN_TIMEOUT, leadership.round_trip / ROUND_TRIP_FRACTION)
        if self.election_timeout / 2 > needed:
            self.election_timeout /= 2

    # Messages

    def on_peer(self, type: str, handler: Callable[[str, Body], None]) -> None:
        """Registers handler(src, body) for a message that only this cluster's nodes may send."""

        def receive(msg: Message) -> None:
            src, body = msg["src"], msg["body"]
            if src not in self.node.other_node_ids:
                raise RPCError.not_supported(f"only servers may send {type}")
            if self.cluster.rejects(body):
                self.on_other_cluster(src, body)
            elif not self.recovery or self.recovery.admits(src, body):
                handler(src, body)

        self.node.on(type, receive)

    def send(self, dest: str, type: str, /, **fields: Any) -> None:
        """Sends a message to another node. It has this node's term, unless `fields` has another."""
        self.node.send(dest, {"type": type, "term": self.term, "cluster": self.cluster, **fields})

    def call(self, dest: str, type: str, /, **fields: Any) -> None:
        """Sends a request, which the peer answers with `respond`."""
        round = self.leadership.round if self.leadership else 0
        self.send(dest, type, **fields, echo=Echo(self.nonce, self.term, round, self.node.now()))

    def respond(self, dest: str, request: Body, /, **fields: Any) -> None:
        self.send(dest, f"{request['type']}_res", **fields, echo=request["echo"])

    def reply_to_client(self, request: Request, res: Body) -> None:
        self.node.send(request.client, {**res, "in_reply_to": request.op["msg_id"]})

    def note(self, text: str) -> None:
        self.node.log(f"{self.node.node_id} term {self.term}: {text}")

    # Restarts, and nodes that have lost their state; see `Recovery` and `ClusterId`

    def load(self) -> None:
        """Starts with the stored state, or without any if that is missing or damaged."""
        if not self.storage:
            self.start(HardState(), Log(), IncomingSnapshot())
            self.note("state is in memory only; use --data-dir to keep it across restarts")
            return
        try:
            self.start(*self.storage.open(self.node.node_id, self.node.node_ids))
        except DamageError as error:
            problem = f"{self.storage.path} is damaged: {error}"
            if not self.node.other_node_ids:
                hint = "Restore its folder from a backup, or start with an empty --data-dir."
                raise SystemExit(f"{problem}. There is no peer to recover from. {hint}") from None
            self.discard_state(problem)
        self.note(f"state is stored in {self.storage.path}")

    def hard_state(self) -> HardState:
        return HardState(
            term=self.term,
            voted_for=self.voted_for,
            election_timeout=self.election_timeout,
            cluster=self.cluster,
            has_lost_state=bool(self.recovery and self.recovery.has_lost_state),
            catch_up_position=self.catch_up_position,
        )

    def discard_state(self, reason: str) -> None:
        if self.storage:
            reason += f"; moved its files to {self.storage.set_aside()}"
        self.snapshots.abort()
        self.start(HardState(has_lost_state=True), Log(), IncomingSnapshot())
        self.note(f"recovering: {reason}")

    def adopt_cluster_id(self, body: Body) -> None:
        """Takes the cluster id from a leader's message, unless this node's is committed."""
        if not self.cluster.is_committed:
            cluster = ClusterId(*body["cluster"])
            if cluster.id != self.cluster.id:
                self.log.truncate_after(0)  # it is from a first leader that never committed
            self.cluster = cluster

    def on_other_cluster(self, src: str, body: Body) -> None:
        """Ignores a node of another cluster, unless it leads a majority: then this log is wrong."""
        is_leader = body["type"] in ("append_entries", "install_snapshot")
        if is_leader and ClusterId(*body["cluster"]).is_committed:
            self.discard_state(f"its log is not from the cluster that {src} leads")
        elif src not in self.foreign_peers:
            self.foreign_peers.add(src)
            self.note(f"ignoring {src}, whose log is not from this node's cluster")

    def on_probe(self, src: str, body: Body) -> None:
        """Describes this node to a peer without state. A leader forgets what that peer had."""
        if self.recovery:
            self.recovery.advance()  # asks back first, while a new peer is still in term 0
        if self.leadership:
            index, round = self.log.last_index + 1, self.leadership.round
            self.leadership.progress[src] = Progress(index, index, reset_round=round - 1)
        self.respond(
            src,
            body,
            position=self.log.position,
            has_state=not self.recovery and self.log.position >= self.catch_up_position,
            has_lost_state=self.hard_state().has_lost_state,
        )

    def on_probe_res(self, src: str, body: Body) -> None:
        if self.recovery and Echo(*body["echo"]).nonce == self.nonce:
            self.recovery.add_reply(src, body)


# Clients

SESSION_WINDOW = 8_000_000  # bytes of cached replies; must be the same on all nodes
REPLY_OVERHEAD = 280  # bytes that each cached reply counts, in addition to a txn's results


class Forwarder:
    """Brings the requests of a node's clients to the leader, which replies to them directly.

    In the paper, a client finds the leader itself (section 8). Maelstrom's clients do not.
    """

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        # The requests of the last REQUEST_TIMEOUT, each with its time of arrival
        self.new: deque[tuple[float, Request]] = deque()  # not forwarded yet
        self.forwarded: deque[tuple[float, Request]] = deque()  # each new leader gets them again
        self.reported_backlog = 0  # from the leader's last message

    def add(self, request: Request) -> None:
        if request.op["msg_id"] is None:
            raise RPCError.malformed_request("a request needs a msg_id")
        if self.backlog() + len(self.new) >= MAX_BACKLOG:
            raise RPCError.temporarily_unavailable("too many requests are waiting; retry later")
        self.new.append((self.raft.node.now(), request))

    def backlog(self) -> int:
        """Returns how many requests are waiting at the leader."""
        raft, leadership = self.raft, self.raft.leadership
        if not leadership:
            return self.reported_backlog if raft.leader else 0
        done = max(raft.last_applied, leadership.first_index - 1)
        return raft.log.last_index - done + len(leadership.reads)

    def forward_new_requests(self) -> None:
        """Forwards new requests, except retries whose reply this node already has."""
        raft, requests = self.raft, []
        while raft.leader and self.new:
            arrived_at, request = self.new.popleft()
            if request.digest in raft.sessions.replies:
                raft.reply_to_client(request, raft.sessions.cached_reply(request))
                continue
            if request.op["type"] != "read":
                client, op, size, digest, _ = request
                request = Request(client, op, size, digest, checked_index=raft.last_applied)
            requests.append(request)
            self.forwarded.append((arrived_at, request))
        self.forward(requests)

    def forward_again(self) -> None:
        """Gives a new leader the recent requests that earlier leaders may have lost."""
        applied = self.raft.sessions.replies
        self.forward([request for _, request in self.forwarded if request.digest not in applied])

    def forward(self, requests: list[Request]) -> None:
        if requests and self.raft.leadership:
            self.raft.propose(self.raft.leadership, requests, is_confirmed=False)
        elif requests and self.raft.leader:
            self.raft.send(self.raft.leader, "forward", requests=requests)

    def on_forward(self, src: str, body: Body) -> None:
        """Proposes a follower's requests. If this node no longer leads, the follower resends them.

        The sender's term shows whether it still followed this leader after the requests were made.
        Of three nodes, the two are a majority, which saves a read its round of confirmation.
        """
        raft = self.raft
        if raft.leadership:
            is_confirmed = body["term"] == raft.term and raft.majority <= 2
            requests = [Request(*fields) for fields in body["requests"]]
            raft.propose(raft.leadership, requests, is_confirmed)

    def expire_requests(self) -> None:
        """Fails old requests that were never forwarded. Forwarded ones may still take effect."""
        cutoff = self.raft.node.now() - REQUEST_TIMEOUT
        while self.new and self.new[0][0] < cutoff:
            error = RPCError.temporarily_unavailable("no leader")
            self.raft.reply_to_client(self.new.popleft()[1], error.to_json())
        while self.forwarded and self.forwarded[0][0] < cutoff:
            self.forwarded.popleft()


class Sessions:
    """The replies to recent requests, so that each takes effect once (section 8, thesis 6.3).

    A request can be in the log several times: its client may retry it, and nodes forward it again
    to each new leader. This table is replicated state, so all nodes skip the same copies.

    The oldest replies are evicted. A copy of an evicted request must still not be applied, however
    long a paused node has held it. So the node that forwards a request first looks it up in its own
    table, and records its last applied index in `checked_index`. Any other copy comes later in the
    log. So if the request is not cached, and `evicted_index` has not passed that index, it is new.
    """

    def __init__(self) -> None:
        # By digest, oldest first: the reply's body, its size, and the index of its entry
        self.replies: OrderedDict[str, tuple[Body, int, int]] = OrderedDict()
        self.size = 0
        self.evicted_index = 0  # of the last reply that was evicted

    def cached_reply(self, request: Request) -> Body:
        res, _size, _index = self.replies[request.digest]
        return res

    def apply_once(self, request: Request, index: int, apply: Callable[[Body], Body]) -> Body:
        """Applies the request at a log index, unless it is a copy. Returns the reply's body."""
        if request.digest in self.replies:
            return self.cached_reply(request)
        if request.checked_index < self.evicted_index:
            return RPCError.timeout("too old to know whether it was applied before").to_json()
        res = apply(request.op)
        size = REPLY_OVERHEAD + (len(encode(res)) if "txn" in res else 0)  # other replies are short
        self.add(request.digest, res, size, index)
        return res

    def add(self, digest: str, res: Body, size: int, index: int) -> None:
        self.replies[digest] = res, size, index
        self.size += size
        while self.size > SESSION_WINDOW:
            _digest, oldest = self.replies.popitem(last=False)
            _res, oldest_size, self.evicted_index = oldest
            self.size -= oldest_size


# Snapshots (section 7). Sizes are in bytes of memory.

LOG_KEPT = 10_000_000  # applied entries that stay in the log, for followers that fall behind
MAX_LOG_KEPT = 200_000_000  # the same while a follower is catching up
CHUNK_SIZE = 100_000  # of one slice of a snapshot
ITEM_OVERHEAD = 100  # of each item in a chunk
DISCARD_SIZE = 5_000_000  # of the entries that one tick discards
GARBAGE_PER_TICK = 200  # trie nodes that one tick frees


class Snapshots:
    """Compacts a node's log, and saves, sends and installs the snapshots that replace it.

    Taking a snapshot is cheap, because the Map is immutable. All other work is done in slices, one
    in a tick or for a message, so that the node goes on serving.
    """

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        # Storage has room for one unfinished snapshot, so at most one of these is set.
        self.saving: OutgoingSnapshot | None = None
        self.receiving: IncomingSnapshot | None = None
        self.garbage: list[TrieNode] = []  # parts of replaced Maps

    def take(self) -> OutgoingSnapshot:
        raft, index = self.raft, self.raft.last_applied
        id = [raft.term, raft.leadership.round if raft.leadership else 0]
        return OutgoingSnapshot(id, index, raft.log[index].term, raft.state_machine, raft.sessions)

    def tick(self) -> None:
        if self.receiving and self.receiving.last_index <= self.raft.commit_index:
            self.abort()  # abandoned by its leader, and no longer needed
        if self.raft.storage:
            self.save_chunk(self.raft.storage)
        self.compact_log()
        for _ in range(GARBAGE_PER_TICK):  # freeing a large Map at once would take a second
            if self.garbage and type(node := self.garbage.pop()) is list:
                self.garbage += node

    def abort(self) -> None:
        """Drops the unfinished snapshot that is being saved or received."""
        if self.receiving:
            self.garbage.append(self.receiving.root)
        self.saving = self.receiving = None

    def save_chunk(self, storage: Storage) -> None:
        """Saves one chunk of a snapshot. Starts one if the log has outgrown the last one."""
        log, allowance = self.raft.log, LOG_KEPT + storage.snapshot_size
        is_due = log.index_at_bytes(self.raft.last_applied, -allowance) > storage.snapshot_index
        if is_due and not (self.saving or self.receiving):
            self.saving = self.take()
        if self.saving:
            storage.save_chunk(self.saving.chunk)
            if not self.saving.advance():
                self.saving = None

    def compact_log(self) -> None:
        """Discards a slice of the old entries that neither a restart nor a follower needs."""
        raft, log = self.raft, self.raft.log
        index = log.index_at_bytes(raft.last_applied, -LOG_KEPT)
        oldest_kept = log.index_at_bytes(raft.last_applied, -MAX_LOG_KEPT)
        for follower in raft.leadership.progress.values() if raft.leadership else ():
            silence = raft.node.now() - follower.acked_sent_at
            if silence > MAX_TIMEOUT:
                follower.snapshot = None
            if follower.snapshot or silence < raft.election_timeout:
                needed = follower.snapshot.last_index if follower.snapshot else follower.match_index
                index = min(index, max(needed, oldest_kept))
        if raft.storage:
            index = min(index, raft.storage.snapshot_index)
        log.discard_through(min(index, log.index_at_bytes(log.base, DISCARD_SIZE)))

    # InstallSnapshot (figure 13)

    def start_sending(self, follower: Progress) -> None:
        follower.snapshot, follower.sent_at = self.take(), -math.inf

    def send_chunk(self, node_id: str, snapshot: OutgoingSnapshot) -> None:
        timeout = self.raft.election_timeout
        self.raft.call(node_id, "install_snapshot", **snapshot.chunk, election_timeout=timeout)

    def on_install_snapshot(self, src: str, body: Body) -> None:
        """Takes a chunk, even from a deposed leader: everything in a snapshot is committed."""
        raft = self.raft
        raft.accept_leader(src, body)
        if body["last_index"] > raft.commit_index:
            if body["offset"] == 0 and not (self.receiving and self.receiving.id >= body["id"]):
                self.abort()
                self.receiving = IncomingSnapshot(body["id"])
            if self.receiving and self.receiving.expects(body):
                self.receiving.add(body)
                if raft.storage:
                    raft.storage.save_chunk(body)
                if body["done"]:
                    raft.adopt_cluster_id(body)
                    self.install(self.receiving)
        has_chunk = bool(self.receiving and self.receiving.has(body))
        chunk = {"id": body["id"], "offset": body["offset"]}
        raft.respond(src, body, **chunk, wants_next=has_chunk, match_index=raft.commit_index)

    def install(self, snapshot: IncomingSnapshot) -> None:
        raft = self.raft
        if raft.log.has(snapshot.last_index, snapshot.last_term):
            raft.log.discard_through(snapshot.last_index)  # later entries stay
        else:
            raft.log = Log(snapshot.last_index, snapshot.last_term)
        with raft.lock:
            self.garbage.append(raft.state_machine.map.root)
            raft.state_machine, raft.sessions = snapshot.state_machine(), snapshot.sessions
        raft.commit_index = raft.last_applied = snapshot.last_index
        self.receiving = None
        raft.note(f"installed a snapshot up to index {snapshot.last_index}")

    def on_install_snapshot_res(self, src: str, body: Body) -> None:
        """Continues with the next chunk, or with the entries after the snapshot."""
        follower = self.raft.accept_reply(src, body)
        if not (follower and follower.snapshot and follower.snapshot.is_at(body)):
            return
        follower.match_index = max(follower.match_index, body["match_index"])
        follower.sent_at = -math.inf  # the next message is due at once
        if not (body["wants_next"] and follower.snapshot.advance()):
            # It has installed the snapshot, or a restart has lost the chunks and it needs another.
            follower.snapshot = None
            follower.rewind()


class OutgoingSnapshot:
    """Cuts a snapshot into chunks to save or send, one at a time. `chunk` is the current one.

    Two snapshots of the same state can have different chunks, so each has an id: [term, round].
    """

    def __init__(
        self, id: list[int], last_index: int, last_term: int, state: Map, sessions: Sessions
    ) -> None:
        self.last_index = last_index
        self.header = {
            "id": id,
            "last_index": last_index,
            "last_term": last_term,
            "evicted_index": sessions.evicted_index,
        }
        self.unread = chain(
            (("replies", reply) for reply in list(sessions.replies.items())),
            (("items", item) for item in state.map.pairs()),
        )
        self.chunk = self.read(0)

    def read(self, offset: int) -> Body:
        chunk: Body = {**self.header, "offset": offset, "replies": [], "items": [], "size": 0}
        for field, value in self.unread:
            chunk[field].append(value)
            chunk["size"] += ITEM_OVERHEAD + len(repr(value))
            if chunk["size"] >= CHUNK_SIZE:
                return {**chunk, "done": False}
        return {**chunk, "done": True}

    def advance(self) -> bool:
        """Moves on to the next chunk. Returns False if there is none."""
        if self.chunk["done"]:
            return False
        self.chunk = self.read(self.chunk["offset"] + 1)
        return True

    def is_at(self, reply: Body) -> bool:
        """Whether a reply is about the current chunk."""
        return bool(reply["id"] == self.chunk["id"] and reply["offset"] == self.chunk["offset"])


class IncomingSnapshot:
    """Assembles a snapshot from its chunks, in order. Without any, it is the empty state."""

    def __init__(self, id: list[int] | None = None) -> None:
        self.id = id or []
        self.chunk_count = self.last_index = self.last_term = 0
        self.sessions = Sessions()
        self.root: TrieNode = {}

    def expects(self, chunk: Body) -> bool:
        return bool(chunk["id"] == self.id and chunk["offset"] == self.chunk_count)

    def has(self, chunk: Body) -> bool:
        return bool(chunk["id"] == self.id and chunk["offset"] < self.chunk_count)

    def add(self, chunk: Body) -> None:
        for digest, reply in chunk["replies"]:
            self.sessions.add(digest, *reply)
        for key, value in chunk["items"]:
            self.root = trie_insert(self.root, key, value, in_place=True)
        self.last_index, self.last_term = chunk["last_index"], chunk["last_term"]
        self.sessions.evicted_index = chunk["evicted_index"]
        self.chunk_count += 1

    def state_machine(self) -> Map:
        return Map(Trie(self.root))


# Lost, damaged and misplaced files


class ClusterId(NamedTuple):
    """Identifies a log's origin: terms and indexes alone can coincide between two clusters.

    The first leader chooses the id at random. Like an entry, it can be replaced until it commits.
    """

    id: int = 0  # 0 until the node has heard from a leader
    is_committed: bool = False

    def rejects(self, body: Body) -> bool:
        """Whether a message comes from a log that cannot belong to this committed cluster."""
        id, is_committed = body["cluster"]
        if not self.is_committed or id in (0, self.id):
            return False
        # The follower of a first leader that never committed may still vote, and report its term.
        return bool(is_committed or not body["type"].endswith("_res"))


class HardState(NamedTuple):
    """The persistent state other than the log (figure 2)."""

    term: int = 0
    voted_for: str | None = None
    election_timeout: float = FIRST_TIMEOUT  # so that leader stickiness survives a restart
    cluster: ClusterId = ClusterId()
    has_lost_state: bool = False  # see `Recovery`
    catch_up_position: tuple[int, int] = (0, 0)  # the best log position that `Recovery` found


class Recovery:
    """The state of a node that has no term: either its cluster is new, or it has lost its state.

    Raft assumes that a node never forgets its vote or its log. A wiped disk, a damaged file and a
    restart in memory all break that assumption. The cure follows Viewstamped Replication (Liskov
    and Cowling 2012, section 4.3):

    1. The node probes its peers. A nonce proves that a reply is newer than the loss.
    2. If a majority is blank, and nothing shows that there ever was a log, the cluster is new and
       may elect its first leader. Otherwise the node does not vote, campaign or acknowledge.
    3. It waits for *all* peers, since any of them may hold a vote or an acknowledgement that it
       sent before the loss. Once all have replied, none of those can still commit an entry. So it
       probes a second time, to learn what is committed. Enough of these replies must come from
       peers with state to overlap with every majority.
    4. It adopts the highest term, with its vote spent. It votes as if it had the best log among
       those peers, and does not campaign or count as having state until its own log is as good.
    5. A leader that is probed forgets the node's progress, and ignores its earlier replies.
    """

    def __init__(self, raft: Raft, has_lost_state: bool) -> None:
        self.raft, self.peers = raft, set(raft.node.other_node_ids)
        self.has_lost_state = has_lost_state  # whether the cluster is known to have had a log
        self.replies: dict[str, Body] = {}  # the latest from each peer
        self.blank_peers: set[str] = set()  # those that had no term when they replied
        self.is_second_probe = False
        self.highest_term = 0  # in the replies to both probes
        self.status = ""  # as last noted
        # Maelstrom starts the first node last, and mutes a node that sends to one that does not
        # exist yet. So the others wait until they hear from a peer, or for a while.
        self.is_first_node = raft.node.node_id == raft.node.node_ids[0]
        self.probe_at = -math.inf if self.is_first_node else raft.node.now() + FIRST_TIMEOUT
        self.has_probed = False

    def admits(self, src: str, body: Body) -> bool:
        """Learns what a peer's message reveals, and returns whether the node may handle it."""
        if not self.has_probed:
            self.probe_at = -math.inf
        if ClusterId(*body["cluster"]).id:  # only a leader creates one
            self.has_lost_state = True
        if body["type"] == "request_vote" and src in self.blank_peers:
            # A blank peer campaigns only if it has seen a blank majority, which this node may not
            # be able to reach itself.
            return not self.has_lost_state
        if body["type"] in ("request_vote", "request_vote_res"):
            return self.may_be_new_cluster()
        return body["type"] in ("probe", "probe_res")

    def add_reply(self, src: str, reply: Body) -> None:
        self.replies[src] = reply
        self.highest_term = max(self.highest_term, reply["term"])
        if reply["has_lost_state"]:
            self.has_lost_state = True
        elif reply["term"] == 0:
            self.blank_peers.add(src)

    def may_be_new_cluster(self) -> bool:
        return not self.has_lost_state and 1 + len(self.blank_peers) >= self.raft.majority

    def advance(self) -> None:
        """Probes the peers, and ends the recovery once their replies allow it."""
        raft = self.raft
        if self.blank_peers == self.peers and not self.has_lost_state:  # surely a new cluster
            raft.recovery = None
            if self.is_first_node:
                raft.become_candidate()  # there is no leader to wait for, or to disrupt
        elif self.replies.keys() == self.peers and not self.is_second_probe:
            self.is_second_probe, self.replies = True, {}
            raft.nonce = raft.node.random.getrandbits(48)
            self.probe()
        elif self.replies.keys() == self.peers and self.peers_have_the_state():
            self.rejoin()
        elif raft.node.now() >= self.probe_at:
            self.probe()
            self.note_status()

    def probe(self) -> None:
        self.has_probed, self.probe_at = True, self.raft.node.now() + RETRY_INTERVAL
        for node_id in self.raft.node.other_node_ids:
            self.raft.call(node_id, "probe")

    def peers_have_the_state(self) -> bool:
        """Whether the peers with state overlap with every majority, and are of one cluster."""
        with_state = sum(reply["has_state"] for reply in self.replies.values())
        overlaps = with_state > len(self.raft.node.node_ids) - self.raft.majority
        return overlaps and len(self.committed_clusters()) <= 1

    def committed_clusters(self) -> set[ClusterId]:
        clusters = (ClusterId(*reply["cluster"]) for reply in self.replies.values())
        return {cluster for cluster in clusters if cluster.is_committed}

    def rejoin(self) -> None:
        """Assumes the worst about what this node has forgotten, and follows a leader again."""
        raft = self.raft
        raft.advance_term(self.highest_term)
        raft.voted_for = raft.node.node_id  # it may have voted in this term already
        with_state = (reply for reply in self.replies.values() if reply["has_state"])
        raft.catch_up_position = max(tuple(reply["position"]) for reply in with_state)
        raft.cluster = next(iter(self.committed_clusters()), ClusterId())  # there is at most one
        raft.become_follower("recovered from its peers")
        raft.reset_election_deadline()

    def note_status(self) -> None:
        if silent := sorted(self.peers - self.replies.keys()):
            status = f"recovering: has no state, and waits for a reply from {', '.join(silent)}"
        else:
            status = (
                "cannot recover yet: too few nodes have this cluster's state, so acknowledged "
                "writes may be lost. If this persists, restore their files, or start all nodes "
                "with an empty --data-dir"
            )
        if self.has_lost_state and status != self.status:
            self.status = status
            self.raft.note(status)


# Storage


class DamageError(Exception):
    """A node's files do not hold what it wrote."""


class Storage:
    """A node's persistent state, in the SQLite database <node>.db. Each turn is one transaction.

    The tables hold rows of JSON: `entry` by log index, `chunk` for snapshots, and one `state` row
    with the hard state and the extent of the other two. A new snapshot is written beside the last
    complete one, in odd or even rows, so a crash in the middle loses nothing.

    Each row has a checksum. That is not enough, because SQLite silently drops the commits after a
    damaged part of its write-ahead log. So <node>.commits counts the commits. It is written after
    each one, without a sync: it may lag behind the database, but if it is ahead, commits were lost.
    """

    FORMAT = 11  # version of the tables
    TABLES = ("chunk", "entry", "state")
    COLUMNS = "(id INTEGER PRIMARY KEY, crc, json)"

    def __init__(self, folder: str) -> None:
        # Maelstrom starts nodes in a temporary folder, but leaves $PWD as the user had it.
        self.folder = Path(os.environ.get("PWD", "."), folder).absolute()

    def open(self, node_id: str, node_ids: list[str]) -> tuple[HardState, Log, IncomingSnapshot]:
        """Returns the stored state. Raises DamageError, and then has changed no file."""
        self.setup = [self.FORMAT, node_ids]
        self.path = self.folder / f"{node_id}.db"
        self.counter_path = self.folder / f"{node_id}.commits"
        self.db: sqlite3.Connection | None = None
        self.salt = self.commits = 0
        with self.exit_on_error():
            self.folder.mkdir(parents=True, exist_ok=True)
            self.read_counter()
            if self.path.exists() and not os.access(self.path, os.R_OK | os.W_OK):
                raise PermissionError("permission denied")  # SQLite's error would look like damage
            if self.commits:
                return self.load()
            self.create()
            return HardState(), Log(), IncomingSnapshot()

    def create(self) -> None:
        """Starts an empty database. The counter comes first: a database without it is damaged."""
        self.salt = int.from_bytes(os.urandom(4), "big")  # ties all rows to this counter file
        self.snapshot_slot = self.snapshot_chunks = self.snapshot_index = self.snapshot_size = 0
        self.write_counter(sync=True)
        db = self.connect()
        for table in self.TABLES:
            db.execute(f"CREATE TABLE IF NOT EXISTS {table} {self.COLUMNS}")

    def load(self) -> tuple[HardState, Log, IncomingSnapshot]:
        try:
            # Read-only, because closing any other connection would rewrite a damaged file.
            uri = f"{self.path.as_uri()}?mode=ro"
            with closing(sqlite3.connect(uri, uri=True, timeout=0)) as db:
                stored = self.read_state(db)
            self.connect()
            return stored
        except (sqlite3.Error, ValueError, MemoryError) as error:
            if any(text in str(error) for text in ("locked", "unable to open", "I/O", "is full")):
                raise  # the data may be intact
            raise DamageError(" ".join(str(error).split())) from None

    def read_state(self, db: sqlite3.Connection) -> tuple[HardState, Log, IncomingSnapshot]:
        if db.execute("PRAGMA integrity_check").fetchone() != ("ok",):
            raise DamageError("it fails SQLite's integrity check")
        schema = sorted(db.execute("SELECT CAST(sql AS TEXT) FROM sqlite_master"), key=str)
        if schema != [(f"CREATE TABLE {table} {self.COLUMNS}",) for table in self.TABLES]:
            raise DamageError("its schema has changed")
        state = self.get(db, "state", 0)
        if state["commits"] < self.commits:
            raise DamageError(f"it has only {state['commits']} of {self.commits} commits")
        if state["setup"] != self.setup:
            raise SystemExit(
                f"{self.path} was written for [format, nodes] {state['setup']}, not for "
                f"{self.setup}. Run the same nodes as before, or use another --data-dir."
            )
        if state["file"] != self.path.name:
            raise DamageError(f"it is a copy of {state['file']}")
        self.commits = state["commits"]
        self.snapshot_slot, self.snapshot_chunks, self.snapshot_size = state["snapshot"]
        snapshot = IncomingSnapshot()
        for offset in range(self.snapshot_chunks):
            snapshot.add(self.get(db, "chunk", 2 * offset + self.snapshot_slot))
        self.snapshot_index = snapshot.last_index
        log = Log(snapshot.last_index, snapshot.last_term)
        for index in range(log.base + 1, state["last_index"] + 1):
            log.append(Entry.from_json(*self.get(db, "entry", index)))
        log.saved_index = log.last_index
        hard = HardState(*state["hard_state"])
        cluster, (term, index) = ClusterId(*hard.cluster), hard.catch_up_position
        return hard._replace(cluster=cluster, catch_up_position=(term, index)), log, snapshot

    def connect(self) -> sqlite3.Connection:
        db = self.db = sqlite3.connect(self.path, timeout=0, check_same_thread=False)
        db.execute("PRAGMA locking_mode = exclusive")  # no other process may use the file
        db.execute("PRAGMA journal_mode = wal")  # a commit is one write and one sync
        db.execute("PRAGMA synchronous = full")
        db.execute("BEGIN IMMEDIATE")  # fails now if the file is not writable
        self.saved: object = None  # what the last commit wrote
        self.saved_base = 0
        return db

    def save(self, hard_state: HardState, log: Log) -> None:
        """Commits the hard state, the changes to the log, and this turn's snapshot chunks."""
        assert self.db
        summary = hard_state, log.base, log.last_index
        is_unchanged = summary == self.saved and log.saved_index == log.last_index
        if is_unchanged and not self.db.in_transaction:
            return
        with self.exit_on_error():
            first = log.saved_index + 1
            self.put("entry", enumerate(log.between(first, log.last_index), first))
            if log.base != self.saved_base:
                self.db.execute("DELETE FROM entry WHERE id <= ?", (log.base,))
            self.commits += 1
            state = {
                "setup": self.setup,
                "file": self.path.name,
                "commits": self.commits,
                "hard_state": hard_state,
                "last_index": log.last_index,
                "snapshot": [self.snapshot_slot, self.snapshot_chunks, self.snapshot_size],
            }
            self.put("state", [(0, state)])
            self.db.commit()
            self.write_counter(sync=self.commits == 1)  # 0 must mean that there is no state
        self.saved, self.saved_base, log.saved_index = summary, log.base, log.last_index

    def save_chunk(self, chunk: Body) -> None:
        """Writes a chunk of a new snapshot. With its last chunk, it replaces the old snapshot."""
        slot, offset = 1 - self.snapshot_slot, chunk["offset"]
        with self.exit_on_error():
            self.put("chunk", [(2 * offset + slot, chunk)])
        if chunk["done"]:
            self.snapshot_slot, self.snapshot_chunks = slot, offset + 1
            self.snapshot_index = chunk["last_index"]
            self.snapshot_size = offset * CHUNK_SIZE + chunk["size"]

    def set_aside(self) -> Path:
        """Moves the node's files into a new folder, which it returns, and starts without state."""
        with self.exit_on_error():
            if self.db:
                self.db.close()
            names = (self.path.with_suffix(f".damaged-{number}") for number in count(1))
            aside = next(name for name in names if not name.exists())
            aside.mkdir()
            # The counter goes last, so that a crash in between is detected as damage again.
            for path in (*self.database_files(), self.counter_path):
                if path.exists():
                    path.rename(aside / path.name)
            self.commits = 0
            self.create()
        return aside

    def database_files(self) -> list[Path]:
        return [Path(f"{self.path}{suffix}") for suffix in ("", "-wal", "-shm")]

    def put(self, table: str, rows: Iterable[tuple[int, Any]]) -> None:
        assert self.db
        texts = ((id, encode(value).encode()) for id, value in rows)
        values = [(id, self.checksum(table, id, text), text) for id, text in texts]
        self.db.executemany(f"REPLACE INTO {table} VALUES (?, ?, ?)", values)

    def get(self, db: sqlite3.Connection, table: str, id: int) -> Any:
        row = db.execute(f"SELECT crc, json FROM {table} WHERE id = ?", (id,)).fetchone()
        if not (row and type(row[1]) is bytes and row[0] == self.checksum(table, id, row[1])):
            raise DamageError(f"row {id} of the table {table} is missing or has a wrong checksum")
        return json.loads(row[1])

    def checksum(self, table: str, id: int, text: bytes) -> int:
        return crc32(text, crc32(f"{table} {id}".encode(), self.salt))

    def counter_line(self) -> bytes:
        line = b"%08x %016x" % (self.salt, self.commits)
        return b"%s %08x\n" % (line, crc32(line))

    def read_counter(self) -> None:
        """Reads `salt` and `commits`. There are no commits if the node has no files."""
        line = self.counter_path.read_bytes() if self.counter_path.exists() else b""
        if not line and not any(path.exists() for path in self.database_files()):
            return
        with suppress(ValueError):
            self.salt, self.commits, _ = (int(word, 16) for word in line.split())
        if line != self.counter_line():
            raise DamageError(f"{self.counter_path.name} is missing or has a wrong checksum")
        if self.commits and not self.path.exists():
            raise DamageError("it is missing")

    def write_counter(self, sync: bool) -> None:
        file = os.open(self.counter_path, os.O_WRONLY | os.O_CREAT, 0o644)  # without truncating it
        try:
            os.write(file, self.counter_line())
            if sync:
                os.fsync(file)
        finally:
            os.close(file)

    @contextmanager
    def exit_on_error(self) -> Iterator[None]:
        """Exits if the block fails: nobody knows then what is on the disk."""
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            hint = "Check that the disk has space, and that no other user or node has the file."
            raise SystemExit(f"{self.path} cannot be used: {error}. {hint}") from None


# The rest of the state machine: transactions, JSON equality, and an immutable dict


def transact(state: Map, txn: list[Any]) -> tuple[Map, Body]:
    """Applies a list of ["r", key, null], ["w", key, value] and ["append", key, element].

    Returns the resulting Map and the reply. If that is an error, no operation has taken effect.
    """
    map, results, size = state.map, [], 0
    for f, k, v in txn:
        if f == "r":
            v = map.get(k)
        elif f == "w":
            map |= {k: v}
        elif isinstance(old := map.get(k), list | None):
            map |= {k: [*(old or []), v]}
            value_size = len(encode(map[k]))
            size += value_size  # an append costs as much as a read of its list
            if value_size > MAX_VALUE_SIZE:
                text = f"the list at key {k!r:.100} would exceed {MAX_VALUE_SIZE:,} bytes"
                return state, RPCError.abort(text).to_json()
        else:
            text = f"cannot append to key {k!r:.100}: its value {old!r:.100} is not a list"
            return state, RPCError.malformed_request(text).to_json()
        results.append([f, k, v])
        size += len(encode(results[-1])) + 1
        if size > MAX_REPLY_SIZE:
            text = f"the transaction reads or returns over {MAX_REPLY_SIZE:,} bytes; split it"
            return state, RPCError.abort(text).to_json()
    return Map(map), {"type": "txn_ok", "txn": results}


def json_equal(a: Any, b: Any) -> bool:
    """Compares two JSON values. Python's == would also take true for 1, and false for 0."""
    if a != b:
        return False
    if type(a) is list:
        return all(map(json_equal, a, b))
    if type(a) is dict:
        return all(json_equal(a[key], b[key]) for key in a)
    return (type(a) is bool) == (type(b) is bool)


TrieNode = Any  # a leaf (a dict of up to 64 items), or a branch (a list of 32 nodes)


class Trie(Mapping[Any, Any]):
    """An immutable dict. `trie | {key: value}` returns a new one, without copying all of it.

    This is a hash trie: each level of branches uses five bits of the key's hash, and a write copies
    only the path to its leaf. Keys compare as JSON: a boolean is stored in a tuple, since a dict
    would take true and 1 for the same key.
    """

    __slots__ = ("root",)

    def __init__(self, root: TrieNode = None) -> None:
        self.root = root or {}

    def __contains__(self, key: Any) -> bool:
        key = (key,) if type(key) is bool else key
        return key in self.leaf(key)

    def __getitem__(self, key: Any) -> Any:
        key = (key,) if type(key) is bool else key
        return self.leaf(key)[key]

    def __or__(self, changes: Mapping[Any, Any]) -> Trie:
        root = self.root
        for key, value in changes.items():
            root = trie_insert(root, key, value)
        return Trie(root)

    def __iter__(self) -> Iterator[Any]:
        return (key for key, _ in self.pairs())

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def pairs(self) -> Iterator[tuple[Any, Any]]:
        """Yields the keys with their values, in an order that differs between processes."""
        nodes = [self.root]
        while nodes:
            if type(node := nodes.pop()) is list:
                nodes += node
            else:
                yield from ((k[0] if type(k) is tuple else k, v) for k, v in node.items())

    def leaf(self, key: Any) -> TrieNode:
        node, bits = self.root, hash(key)
        while type(node) is list:
            node, bits = node[bits % 32], bits >> 5
        return node


def trie_insert(root: TrieNode, key: Any, value: Any, in_place: bool = False) -> TrieNode:
    """Returns the root of a trie with this item. `in_place` is only for a trie being built."""
    key = (key,) if type(key) is bool else key
    top = [root]  # lets the root be replaced like any other node
    parent, slot, shift = top, 0, 0
    while True:
        node = parent[slot] = parent[slot] if in_place else parent[slot].copy()
        if type(node) is dict:
            break
        parent, slot, shift = node, (hash(key) >> shift) % 32, shift + 5
    node[key] = value
    if len(node) > 64 and shift < 64:  # split the leaf, unless the hash has no more bits
        branch = parent[slot] = [dict[Any, Any]() for _ in range(32)]
        for k, v in node.items():
            branch[(hash(k) >> shift) % 32][k] = v
    return top[0]


# Validation of requests

FIELDS = {"read": ["key"], "write": ["key", "value"], "cas": ["key", "from", "to"], "txn": ["txn"]}
CONTAINERS = (list, dict)
encode_sorted = json.JSONEncoder(separators=(",", ":"), sort_keys=True, check_circular=False).encode


def parse_request(msg: Message) -> Request:
    """Returns a client's request without unknown fields. Raises error 12 if it is malformed."""
    client, body = msg["src"], msg["body"]
    op = {"type": body["type"], "msg_id": body.get("msg_id")}
    for field in FIELDS[body["type"]]:
        if field not in body:
            raise RPCError.malformed_request(f"the field '{field}' is missing")
        op[field] = body[field]
        if type(op[field]) in CONTAINERS:
            check_extent(field, op[field])
    if op["type"] == "txn":
        check_txn(op["txn"])
    else:
        check_key(op["key"])
    if op["type"] == "read":  # the most common request is neither logged nor cached
        size, digest = len(f"{client!a}{op['key']!a}"), ""
    else:
        text = encode_sorted([client, op])
        size, digest = len(text), blake2b(text.encode(), digest_size=12).hexdigest()
    if size > MAX_REQUEST_SIZE:
        text = f"the request has {size:,} bytes; the limit is {MAX_REQUEST_SIZE:,}"
        raise RPCError.malformed_request(text)
    return Request(client, op, size, digest)


def check_extent(field: str, value: Any) -> None:
    """Rejects a list or an object that is too deep or too large, without reading all of it."""
    level, items = [value], 0
    for _ in range(MAX_NESTING):
        items += sum(map(len, level))
        if items > MAX_REQUEST_SIZE:
            raise RPCError.malformed_request(f"'{field}' has over {MAX_REQUEST_SIZE:,} bytes")
        parts = chain.from_iterable(each.values() if type(each) is dict else each for each in level)
        if not (level := [part for part in parts if type(part) in CONTAINERS]):
            return
    raise RPCError.malformed_request(f"'{field}' is nested over {MAX_NESTING} levels deep")


def check_key(key: Any) -> None:
    if type(key) in CONTAINERS or (type(key) is int and abs(key) >= MAX_INTEGER_KEY):
        text = f"a key cannot be a list, an object or an integer of over 64 bits: {key!r:.100}"
        raise RPCError.malformed_request(text)


def check_txn(txn: Any) -> None:
    if type(txn) is not list or len(txn) > MAX_TXN_LENGTH:
        text = f"txn must be a list of at most {MAX_TXN_LENGTH:,} operations, not {txn!r:.100}"
        raise RPCError.malformed_request(text)
    for micro_op in txn:
        match micro_op:
            case ["r" | "w" | "append", key, _]:
                check_key(key)
            case _:
                text = f'expected ["r", "w" or "append", key, value], not {micro_op!r:.100}'
                raise RPCError.malformed_request(text)


def configure_gc() -> None:
    """Avoids full collections, which would stall a large store. Its data has no cycles."""
    gc.set_threshold(20_000, 1, 1_000_000)


def main() -> None:
    parser = ArgumentParser(description=__doc__, formatter_class=RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--unreplicated", action="store_true", help="run the tutorial's first chapter: no Raft")
    add("--data-dir", help="folder for the node's files; default: $MAELSTROM_DATA_DIR, if set")
    add("--in-memory", action="store_true", help="write no files, even if a folder is given")
    add("--lease-reads", action="store_true", help="faster reads, which trust the clocks")
    parser.set_defaults(data_dir=os.environ.get("MAELSTROM_DATA_DIR") or None)
    args = parser.parse_args()
    configure_gc()
    storage = None if args.in_memory or args.data_dir is None else Storage(args.data_dir)
    server = Server() if args.unreplicated else Raft(None, storage, args.lease_reads)
    server.node.main()


if __name__ == "__main__":
    main()

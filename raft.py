#!/usr/bin/env python3
"""A linearizable key-value store for Maelstrom, replicated with Raft.

    ./maelstrom test -w lin-kv --bin raft.py --node-count 3 --concurrency 2n \
        --time-limit 10 --rate 30

Maelstrom runs this program as each node of a cluster, sends it reads and writes, injects faults,
and checks that the cluster behaves like a single copy of the data. Its Raft tutorial begins with a
server that has no replication. So does this file, and each further part builds on those before it:

1. A single server: the tutorial's first chapter, with a `Map` and a `Server` that applies requests.
2. Raft: the nodes agree on a log of commands. Elections, replication and reads come first, and then
   timing and snapshots.
3. The replicated store: a `Server` that passes its requests through that log.
4. Durability: a node's file, how a node starts if it has none, and how to restore a cluster.
5. Helpers that all parts may call, such as transactions and validation. They teach no Raft.

To learn Raft, read parts 1 and 2. Section and figure numbers refer to the Raft paper (Ongaro and
Ousterhout, "In Search of an Understandable Consensus Algorithm"), and "thesis" to Ongaro's
dissertation. Part 2 has three things from the thesis: Pre-Vote, a leader that steps down when it is
cut off, and reads that skip the log. Its own additions are a measured election timeout, a shortcut
for reads at followers, and a few lines for nodes that lose their disk.

README.md has the store's guarantees, and tests/LIMITS.md their limits.
"""

from __future__ import annotations

import fcntl
import gc
import json
import math
import os
from argparse import ArgumentParser
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from hashlib import blake2b
from itertools import chain, count
from os.path import expanduser, realpath, samestat
from pathlib import Path
from typing import IO, Any, NamedTuple, Protocol, TypeVar
from zlib import crc32

from node import Action, Body, Message, Node, RPCError, encode, shorten

# ==================================================================================================
# Part 1: a single server, as in the tutorial's first chapter
# ==================================================================================================


class Map:
    """The state machine: an immutable map from keys to values."""

    def __init__(self, map: Mapping[Any, Any] | None = None) -> None:
        self.map = map if isinstance(map, Trie) else Trie() | (map or {})  # an immutable dict

    def __repr__(self) -> str:
        return f"Map({self.map!r})"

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
                        text = f"expected {brief(op['from'])}, but had {brief(value)}"
                        return self, RPCError.precondition_failed(text).to_json()
                else:
                    return self, RPCError.key_does_not_exist("not found").to_json()
            case "txn":  # not in the tutorial
                return transact(self, op["txn"])
        raise RPCError.not_supported(f"no such operation: {op['type']}")


# The fields that each operation requires. `parse_request` rejects a request that lacks one, and
# drops any others. A new operation needs an entry here, a case in `Map.apply` and a handler in
# `Server`; see "Adding an operation" in tests/README.md.
FIELDS = {
    "read": ["key"],
    "write": ["key", "value"],
    "cas": ["key", "from", "to"],
    "txn": ["txn"],
}


class Server:
    """The server of the tutorial's first chapter. Each node has a Map of its own."""

    def __init__(self, node: Node | None = None) -> None:
        self.node = node or Node()
        self.lock = self.node.lock  # re-entrant; the message and timer threads both take it
        self.state_machine = Map()
        self.node.on("read", self.client_req)
        self.node.on("write", self.client_req)
        self.node.on("cas", self.client_req)
        self.node.on("txn", self.client_req)

    def client_req(self, msg: Message) -> None:
        """Applies a client's request to the state machine, and sends the reply.

        Only --unreplicated runs this method. `ReplicatedServer` overrides it, but shares `apply`.
        """
        self.node.reply(msg, self.apply(parse_request(msg).op))

    def apply(self, op: Body) -> Body:
        """Applies an operation to the state machine, and returns the body of the reply."""
        with self.lock:
            self.state_machine, res = self.state_machine.apply(op)
            return res


# ==================================================================================================
# Part 2: Raft
#
# If every node executes the same commands in the same order, all reach the same state. Raft elects
# a leader, which puts the commands in order by appending them to its log, and copies that log to
# the others. Once a majority has an entry that the current leader itself appended, that entry and
# all before it are *committed*: they can never be lost, and each node executes them.
#
# Leaders fail, so time is divided into numbered *terms*, each with at most one leader. Everything
# rests on one fact: any two majorities have a node in common. That node votes only once in a term,
# so a term cannot have two leaders. And it votes only for a log that is as up-to-date as its own,
# so a later leader cannot lack a committed entry.
#
# A leader sends each follower a message several times in an *election timeout*, if only an empty
# *heartbeat*. A follower that hears nothing for longer starts an election. Each waits a random
# time between one and two timeouts, so that usually one campaigns before the others do.
#
# A node must not forget what it has promised. So it works in *turns*: it handles the messages that
# have arrived, saves its state, and only then lets its own messages out (`Raft.end_turn`).
#
# An election:
#   1. A follower's election timer expires.                       Follower.on_timeout
#   2. It asks the others whether they would vote for it.         Raft.become_pre_candidate
#   3. If a majority would, it starts a new term,                 Raft.become_candidate
#      and asks for their votes.                                  Candidate.request_votes
#   4. Each grants its vote, or refuses.                          Raft.on_request_vote
#   5. With the votes of a majority, it leads.                    Candidate.count_votes
#
# A command, here as entry 5 of the leader n0:
#   1. n0 appends it to its log.                                  Leader.propose
#   2. n0 sends n1 and n2 "after entry 4 comes entry 5".          Leader.send_entries
#   3. n1 has the same entry 4, so it appends entry 5.            Follower.accept_entries
#   4. n0 gets the reply, and sets n1's match_index to 5.         Leader.on_entries_reply
#   5. n0 and n1 are a majority, so n0's commit_index becomes 5.  Leader.advance_commit_index
#   6. n0 executes the command. So do n1 and n2, once a later     Raft.apply_committed_entries
#      message has brought them that commit index.
# ==================================================================================================


def majority(node_count: int) -> int:
    """Returns the size of the smallest majority."""
    return node_count // 2 + 1


NO_OP = ""  # the command with which a leader begins its term


class Entry(NamedTuple):
    """A log entry: a command, and the term of the leader that appended it."""

    term: int
    command: str


class Position(NamedTuple):
    """Identifies an entry.

    Of two logs, the one whose last position is greater is *more up-to-date*. Positions compare as
    tuples: a later term wins, and within a term, the longer log (section 5.4.1).
    """

    term: int
    log_index: int


class Snapshot(NamedTuple):
    """The state that results from all entries up to `last`, serialized in chunks (section 7)."""

    last: Position
    chunks: tuple[str, ...]


LOG_START = Position(0, 0)  # where an empty log ends
INITIAL_SNAPSHOT = Snapshot(LOG_START, ())


class Log:
    """A sequence of entries, whose beginning may have been replaced by a snapshot.

        index      1     2     3     4     5
        term       1     1     1     3     3
        command  no-op  x=1   y=2  no-op  x=3

    Here term 2 had no leader, or its leader's entries were lost. If two logs have an entry with the
    same index and term, they are equal up to that entry (Log Matching, section 5.3).

    Invariant: base <= snapshot.last.log_index <= last_index.
    """

    def __init__(self, snapshot: Snapshot = INITIAL_SNAPSHOT) -> None:
        self.snapshot = snapshot  # the latest
        self.base = snapshot.last.log_index  # the entries up to this index are discarded
        self.entries = [Entry(snapshot.last.term, NO_OP)]  # [0] keeps the term at `base`
        self.saved_index = self.base  # up to this index, storage has the same entries

    @property
    def last_index(self) -> int:
        return self.base + len(self.entries) - 1

    @property
    def last(self) -> Position:
        return Position(self.entries[-1].term, self.last_index)

    def __getitem__(self, index: int) -> Entry:
        assert index >= self.base, f"entry {index} is discarded"
        return self.entries[index - self.base]

    def after(self, index: int, max_size: float = math.inf) -> list[Entry]:
        """Returns the entries after an index, until their commands have `max_size` characters."""
        entries, size = [], 0
        while index < self.last_index and size < max_size:
            index += 1
            entries.append(self[index])
            size += len(self[index].command)
        return entries

    def append(self, entry: Entry) -> None:
        self.entries.append(entry)

    def replace_after(self, index: int, entries: list[Entry]) -> None:
        """Deletes any entries after an index, and appends these."""
        assert self.snapshot.last.log_index <= index <= self.last_index, (
            f"cannot truncate at {index}"
        )
        self.entries[index - self.base + 1 :] = entries
        self.saved_index = min(self.saved_index, index)

    def compact(self, snapshot: Snapshot, base: int) -> None:
        """Adopts a later snapshot of this log, and discards the entries up to `base`."""
        assert snapshot.last > self.snapshot.last, "a position must identify a node's snapshot"
        assert self.base <= base <= snapshot.last.log_index <= self.last_index
        del self.entries[: base - self.base]
        self.snapshot, self.base = snapshot, base

    def mark_saved(self) -> None:
        self.saved_index = self.last_index


class RequestVote(NamedTuple):
    """A candidate's request (figure 2). The reply is {"term": 3, "vote_granted": true}."""

    term: int
    last_log_term: int  # the position at which the candidate's log ends
    last_log_index: int
    pre_vote: bool  # if true, it only asks whether it would get the vote; see `Candidate`

    @property
    def last(self) -> Position:
        return Position(self.last_log_term, self.last_log_index)


class AppendEntries(NamedTuple):
    """A leader's request (figure 2). Without entries, it is a *heartbeat*.

    The reply is {"term": 3, "success": true}, or {"term": 3, "success": false, "next_index": 7}.
    """

    term: int
    prev_log_term: int  # the position just before the entries
    prev_log_index: int
    entries: list[Entry]
    leader_commit: int  # the leader's commit index
    election_timeout: float  # in seconds; the leader measures it for all nodes


OnReply = Callable[[Body], None]


class HardState(NamedTuple):
    """What a node must remember across a restart, other than its log."""

    # Figure 2
    term: int = 0  # the latest term that the node has seen
    voted_for: str | None = None  # the candidate that got its vote in that term

    # The paper assumes that a disk is never lost. Part 4 does not, and needs this:
    vote_floor: Position = LOG_START  # a node that has lost its log votes as if it ended here


class StateMachine(Protocol):
    """What Raft replicates. It must be deterministic."""

    def execute(self, index: int, command: str) -> None:
        """Executes the command of a committed entry."""

    def snapshot(self) -> Iterator[str]:
        """Returns the present state as one or more chunks. Later commands do not affect them."""

    def restore(self, chunks: Iterable[str]) -> Iterator[None]:
        """Reads a snapshot, yielding after each chunk, and then replaces the state with it."""


class Storage:
    """Where a node keeps its hard state and its log. This base class keeps nothing."""

    def load(self) -> tuple[HardState, Log] | None:
        """Returns what was last saved, if anything."""
        return None

    def save(self, state: HardState, log: Log) -> None:
        """Makes the state and the log durable. A new snapshot's chunks must have been added."""

    def add_chunk(self, number: int, chunk: str) -> None:
        """Stores a chunk of the next snapshot. Number 0 starts that snapshot afresh."""


class Raft:
    """One node's part in the consensus: the state and the rules of figure 2 for all servers.

    The rules for a `Follower`, a `Candidate` and a `Leader` are in those classes. A node has one
    role at a time, and the state of a role disappears with it. Only `Raft` assigns its own fields.

                    timeout                     a majority                 a majority
        Follower ───────────▶ pre-candidate ──────────────────▶ candidate ────────────▶ Leader
                                    ▲          would vote           │         votes        │
                                    └─────────── timeout ───────────┴──────────────────────┘

    Any node becomes a follower when it sees a later term, or hears from the leader of its own.

    Handlers may send at once, because node.py holds their messages back until `end_turn` has saved
    the state. Every role has a `leader` (None if unknown), `has_live_leader` and `on_timeout`.

    Invariants: the term never decreases; last_applied <= commit_index <= log.last_index; and a
    committed entry is never truncated.
    """

    def __init__(
        self, node: Node, state_machine: StateMachine, storage: Storage, state: HardState, log: Log
    ) -> None:
        self.node, self.state_machine, self.storage = node, state_machine, storage
        self.majority = majority(len(node.node_ids))

        # Persistent state
        self.term, self.voted_for, self.vote_floor = state
        self.log = log

        # Volatile state
        self.commit_index = log.snapshot.last.log_index  # the last entry known to be committed
        self.last_applied = 0  # the last entry that the state machine has executed
        self.role: Follower | Candidate | Leader = Follower(self, leader=None)

        self.timer = ElectionTimer(node)
        self.snapshotter = Snapshotter(self)

    def start(self) -> None:
        """Joins the cluster. From now on, the owner calls `on_request` and `end_turn`."""
        self.save()
        self.node.every(TICK, self.tick)

    def tick(self) -> None:
        """Checks the election timer. The `end_turn` that follows sends any heartbeats."""
        if self.timer.has_expired():
            self.timer.reset()
            self.role.on_timeout()

    def end_turn(self) -> None:
        """Does the work that follows from this turn's messages, and saves the state.

        Replies may have committed entries, which can then be applied, which a read may wait for.
        Nothing is sent before the save, so a leader may count its own unsaved entries as stored.
        """
        if isinstance(self.role, Leader):
            self.role.advance_commit_index()
        self.apply_committed_entries()
        if isinstance(self.role, Leader):
            self.role.serve_reads()
            self.role.replicate()
        self.snapshotter.step()
        if self.vote_floor != LOG_START and self.has_caught_up():  # a repair ends; see part 4
            self.save()  # first, because an operator who sees the next line may wipe another node
            self.note("has caught up, and can help to repair another node")
            self.vote_floor = LOG_START  # its own log speaks for it again, even if truncated later
        self.save()

    def save(self) -> None:
        self.storage.save(HardState(self.term, self.voted_for, self.vote_floor), self.log)
        self.log.mark_saved()

    # Terms and roles (sections 5.1 and 5.2)

    def observe_term(self, term: int) -> None:
        """Becomes a follower if another node is in a later term."""
        if term > self.term:
            self.term, self.voted_for = term, None
            self.become_follower("saw a later term")

    def become_follower(self, reason: str) -> None:
        """Becomes a follower that knows no leader."""
        self.role = Follower(self, leader=None)
        self.note(f"follower, {reason}")

    def follow(self, leader: str, election_timeout: float) -> Follower:
        """Accepts the leader of the current term, and postpones the next election."""
        if not (isinstance(self.role, Follower) and self.role.leader == leader):
            self.role = Follower(self, leader)
            self.note(f"follower of {leader}")
        self.timer.on_leader(election_timeout)
        return self.role

    def become_pre_candidate(self) -> None:
        """Asks the peers whether they would vote for this node in the next term."""
        if not (isinstance(self.role, Candidate) and self.role.is_pre_vote):
            self.note("pre-candidate")
        self.role = Candidate(self, is_pre_vote=True)
        self.role.request_votes()

    def become_candidate(self) -> None:
        """Starts the next term, votes for itself, and asks the peers for their votes."""
        self.term, self.voted_for = self.term + 1, self.node.node_id
        self.role = Candidate(self, is_pre_vote=False)
        self.note("candidate")
        self.timer.reset()
        self.role.request_votes()

    def become_leader(self) -> None:
        """Takes over, and appends a no-op: committing that commits all earlier entries."""
        self.role = Leader(self, no_op_index=self.log.last_index + 1)
        self.note("leader")
        self.timer.reset()
        self.append(NO_OP)

    # Voting (sections 5.2 and 5.4.1)

    def on_request_vote(self, candidate: str, request: RequestVote) -> Body:
        """Answers `Candidate.request_votes`. One candidate in a term gets the vote, however often
        it asks.
        """
        self.observe_term(request.term)
        granted = (
            request.term == self.term
            and self.voted_for in (None, candidate)
            and self.is_up_to_date(request.last)
        )
        if granted:
            self.voted_for = candidate  # saved before the reply leaves
            self.timer.reset()
            if self.role.leader is None:  # it ends any campaign of its own
                self.become_follower(f"voted for {candidate}")
        return {"vote_granted": granted}

    def on_pre_vote(self, request: RequestVote) -> Body:
        """Says whether it would vote. That is not binding, so nothing changes (thesis 9.6)."""
        granted = (
            request.term > self.term
            and not self.role.has_live_leader()
            and self.is_up_to_date(request.last)
        )
        return {"vote_granted": granted}

    def is_up_to_date(self, last: Position) -> bool:
        """The election restriction: whether a log that ends at `last` is as good as this node's."""
        return last >= max(self.log.last, self.vote_floor)

    def has_caught_up(self) -> bool:
        """Whether the node would vote for its own log. That is false only if it has lost a log."""
        return self.is_up_to_date(self.log.last)

    # The log and the state machine (section 5.3)

    def on_append_entries(self, leader: str, request: AppendEntries) -> Body:
        """Answers `Leader.send_entries`. Unless the sender's term is over, the node follows it."""
        self.observe_term(request.term)
        if request.term < self.term:  # the reply's term will make the sender step down
            return {"success": False, "next_index": self.log.last_index + 1}
        return self.follow(leader, request.election_timeout).accept_entries(request)

    def matches_leader_at(self, term: int, index: int) -> bool:
        """Whether this node has the leader's entry at a position, and so all before it too."""
        if index <= self.commit_index:
            return True  # every leader has the committed entries (section 5.4.3)
        return index <= self.log.last_index and self.log[index].term == term

    def append(self, command: str) -> None:
        self.log.append(Entry(self.term, command))

    def replace_entries_after(self, index: int, entries: list[Entry]) -> None:
        assert index >= self.commit_index, f"entry {index + 1} is committed"
        self.log.replace_after(index, entries)

    def commit(self, index: int) -> None:
        self.commit_index = max(self.commit_index, index)

    def apply_committed_entries(self) -> None:
        """Executes the committed commands, in order."""
        if self.last_applied < self.log.base:
            return  # the state machine must first be restored from the snapshot
        time_slice = TimeSlice(self.node)
        while self.last_applied < self.commit_index and time_slice.has_time_left():
            self.last_applied += 1
            command = self.log[self.last_applied].command
            if command != NO_OP:
                self.state_machine.execute(self.last_applied, command)
                self.snapshotter.on_applied(command)
        self.snapshotter.on_time_spent(time_slice.elapsed())

    # Snapshots (section 7); see `Snapshotter`

    def on_install_snapshot(self, leader: str, request: InstallSnapshot) -> Body:
        self.observe_term(request.term)
        if request.term < self.term:
            return {"done": False, "next_chunk": 0}
        self.follow(leader, request.election_timeout)
        return self.snapshotter.accept_chunk(request)

    def on_snapshot_installed(self, snapshot: Snapshot) -> None:
        """Replaces the log with a leader's snapshot, which holds only committed entries."""
        self.log, self.commit_index = Log(snapshot), snapshot.last.log_index
        self.note(f"installed a snapshot up to index {self.commit_index}")

    def on_snapshot_restored(self, snapshot: Snapshot) -> None:
        self.last_applied = snapshot.last.log_index

    # Messages. Every request and every reply carries a term (section 5.1).

    def rpc(self, peer: str, type: str, request: PeerRequest, on_reply: OnReply) -> None:
        """Sends a request for the current role, and passes that role the body of the reply.

        If the role has ended by then, as it does with its term, the reply is dropped. Otherwise a
        late vote could count in another election, or elect a leader again that has stepped down.
        """
        role, sent_at = self.role, self.node.now()

        def receive(reply: Message) -> None:
            if reply["body"]["type"] == "error":
                return  # the peer has no state yet
            self.observe_term(reply["body"]["term"])
            if self.role is role:
                on_reply(reply["body"])
            else:
                self.timer.raise_timeout(sent_at)  # it may have given up too early

        self.node.rpc(peer, {"type": type, **request._asdict()}, receive, timeout=MAX_TIMEOUT)

    def on_request(self, msg: Message) -> None:
        """Passes a peer's request to its handler, and sends the reply."""
        peer, body = msg["src"], msg["body"]
        match body["type"]:
            case "request_vote" if body["pre_vote"]:
                reply = self.on_pre_vote(from_body(RequestVote, body))
            case "request_vote":
                reply = self.on_request_vote(peer, from_body(RequestVote, body))
            case "append_entries":
                reply = self.on_append_entries(peer, from_body(AppendEntries, body))
            case "install_snapshot":
                reply = self.on_install_snapshot(peer, from_body(InstallSnapshot, body))
        self.node.reply(msg, {"type": f"{body['type']}_res", "term": self.term, **reply})

    def note(self, text: str) -> None:
        """Writes a line to stderr."""
        self.node.log(f"{self.node.node_id} term {self.term}: {text}")


# How many entries a leader goes back after a conflict. In the paper it is one, which costs a round
# trip for each. Going back to the start of the conflicting term could resend most of the log.
BACKTRACK_STEP = 32


class Follower:
    """A node that copies the leader's log, and campaigns if the leader falls silent.

    A follower's log may be short, or end in entries of a deposed leader that were never committed:

        index          1   2   3   4   5
        leader         1   1   3   3   3        (the terms of the entries)
        follower       1   1   2   2

    This follower rejects entry 5, because the entry before it should have term 3. The leader goes
    back until the logs match, and the follower then replaces its entries from index 3 on.
    """

    def __init__(self, raft: Raft, leader: str | None) -> None:
        self.raft = raft
        self.leader = leader  # None until the node has heard from this term's leader

    def accept_entries(self, request: AppendEntries) -> Body:
        """Steps 2 to 5 of AppendEntries in figure 2. `Raft` has checked the term (step 1)."""
        raft, prev_index = self.raft, request.prev_log_index
        entries = [Entry(*fields) for fields in request.entries]  # JSON has made them lists

        # 2. The entry before the new ones must match.
        if not raft.matches_leader_at(request.prev_log_term, prev_index):
            return {"success": False, "next_index": self.suggest_next_index(prev_index)}

        # 3 and 4. Replace the log from the first entry that is missing or conflicts. Without a
        # conflict, nothing may be deleted: a delayed message can end before entries that this node
        # has acknowledged since.
        for offset, entry in enumerate(entries):
            if not raft.matches_leader_at(entry.term, prev_index + offset + 1):
                raft.replace_entries_after(prev_index + offset, entries[offset:])
                break

        # 5. Commit only up to the end of this message. Later entries may differ from the leader's.
        raft.commit(min(request.leader_commit, prev_index + len(entries)))
        return {"success": True}

    def suggest_next_index(self, prev_index: int) -> int:
        """Returns where the leader should continue, given that `prev_index` did not match."""
        if prev_index > self.raft.log.last_index:
            return self.raft.log.last_index + 1
        return max(prev_index - BACKTRACK_STEP, self.raft.commit_index) + 1

    def has_live_leader(self) -> bool:
        """Leader stickiness: a node that hears from its leader helps nobody to depose it."""
        return self.leader is not None and self.raft.timer.was_reset_recently()

    def on_timeout(self) -> None:
        if self.raft.has_caught_up():
            self.raft.become_pre_candidate()
        elif self.leader:
            self.raft.become_follower("lost its leader before it had caught up")


class Candidate:
    """One campaign for the votes of a majority (section 5.2).

    An election takes two campaigns. In the first, the node only asks whether it could win, without
    starting a term (Pre-Vote, thesis 9.6). Otherwise a node that is cut off would start term after
    term, and depose a working leader when it returns.

    Invariant: `votes` holds only replies to this campaign's own requests.
    """

    leader = None

    def __init__(self, raft: Raft, is_pre_vote: bool) -> None:
        self.raft, self.is_pre_vote = raft, is_pre_vote
        self.votes = {raft.node.node_id}

    def request_votes(self) -> None:
        """Asks each peer that has not voted yet, again and again until the campaign is over."""
        raft, node = self.raft, self.raft.node
        if raft.role is not self:
            return
        request = RequestVote(
            term=raft.term + 1 if self.is_pre_vote else raft.term,
            last_log_term=raft.log.last.term,
            last_log_index=raft.log.last_index,
            pre_vote=self.is_pre_vote,
        )
        for peer in node.other_node_ids:
            if peer not in self.votes:
                raft.rpc(peer, "request_vote", request, partial(self.on_vote, peer, node.now()))
        node.after(VOTE_RETRY_INTERVAL, self.request_votes)
        self.count_votes()  # the node may be alone

    def on_vote(self, peer: str, sent_at: float, reply: Body) -> None:
        self.raft.timer.raise_timeout(sent_at)
        if reply["vote_granted"]:
            self.votes.add(peer)
            self.count_votes()

    def count_votes(self) -> None:
        if len(self.votes) >= self.raft.majority:
            if self.is_pre_vote:
                self.raft.become_candidate()
            else:
                self.raft.become_leader()

    def has_live_leader(self) -> bool:
        return False

    def on_timeout(self) -> None:
        self.raft.become_pre_candidate()


MESSAGE_SIZE = 250_000  # characters of commands in one message


@dataclass
class Progress:
    """What a leader knows about one follower."""

    peer: str
    pacer: Pacer  # decides when to send to the follower
    next_index: int  # the next message starts here: at first a guess, which replies correct
    match_index: int = 0  # up to this index, the follower's log is known to equal the leader's
    acked_round: int = 0  # the latest round from which the follower has answered a message
    transfer: Transfer | None = None  # the snapshot that it is being sent in place of entries

    def advance(self, index: int) -> None:
        """Notes that the follower has the entries up to an index. Replies may be out of order."""
        self.match_index = max(self.match_index, index)
        self.next_index = max(self.next_index, index + 1)


class Read(NamedTuple):
    """A read that waits at the leader."""

    round: int  # the round in which it arrived
    read_index: int  # it must see the entries up to this index
    serve: Action


class Leader:
    """A node that appends commands to its log, replicates them, and serves reads.

    The leader sends each follower its log from `next_index` on, and moves that index only when the
    follower replies. So if a message or its reply is lost, a later message repeats the entries.

    Each of the leader's turns is a numbered *round*. A reply to a message of round 7 proves that
    the follower was still in this term after round 7 began. Reads rely on that, and on no clock.

    Invariants: a leader only appends to its log, and that log has every committed entry.
    """

    def __init__(self, raft: Raft, no_op_index: int) -> None:
        self.raft, self.leader = raft, raft.node.node_id
        self.no_op_index = no_op_index  # of the first entry of this term
        peers = raft.node.other_node_ids
        self.progress = {peer: self.new_progress(peer, Pacer(raft)) for peer in peers}
        self.round = 1
        self.unconfirmed_reads: deque[Read] = deque()
        self.confirmed_reads: deque[Read] = deque()

    def new_progress(self, peer: str, pacer: Pacer) -> Progress:
        """Guesses that a follower has the whole log, but counts on none of it."""
        return Progress(peer, pacer, next_index=self.raft.log.last_index + 1)

    # Replication (section 5.3)

    def propose(self, command: str) -> None:
        """Appends a command. Every node will execute it, unless this leader is deposed first."""
        self.raft.append(command)

    def replicate(self) -> None:
        """Sends each follower the entries that it lacks, or else a heartbeat, and ends the round.

        It would be correct to do that in every turn, but wasteful. The pacer holds a message back
        if it has no news and no heartbeat is due, or if the follower is busy with an earlier one.
        """
        for progress in self.progress.values():
            progress.pacer.log_if_absent(progress.peer)
            match progress.pacer.claim_message(self, progress):
                case Due.DATA if progress.transfer:
                    self.send_chunk(progress, progress.transfer)
                case Due.DATA:
                    self.send_entries(progress, max_size=MESSAGE_SIZE)
                case Due.ONLY_HEARTBEAT:
                    self.send_entries(progress, max_size=0)
        self.round += 1

    def send_entries(self, progress: Progress, max_size: int) -> None:
        raft = self.raft
        prev_index = self.prev_index(progress)
        request = AppendEntries(
            term=raft.term,
            prev_log_term=raft.log[prev_index].term,
            prev_log_index=prev_index,
            entries=raft.log.after(prev_index, max_size),
            leader_commit=raft.commit_index,
            election_timeout=raft.timer.timeout,
        )
        on_reply = partial(self.on_entries_reply, progress, prev_index, len(request.entries))
        self.rpc(progress, "append_entries", request, on_reply)

    def prev_index(self, progress: Progress) -> int:
        """Returns the index before a follower's next entries, as far as the log reaches back."""
        return max(progress.next_index - 1, self.raft.log.base)

    def on_entries_reply(
        self, progress: Progress, prev_index: int, count: int, reply: Body
    ) -> None:
        """Moves forward after a success, and back after a rejection.

        `prev_index` and `count` describe the request, since the log may have grown in the meantime.
        A rejection at `match_index` itself is believed: at worst, that resends some entries.
        """
        if reply["success"]:
            progress.advance(prev_index + count)
        elif prev_index < progress.match_index:
            pass  # a delayed rejection: the follower has acknowledged later entries since
        elif prev_index > self.raft.log.base:
            progress.next_index = min(progress.next_index, reply["next_index"])
        elif not progress.transfer:  # the log reaches no further back, but the snapshot does
            progress.transfer = Transfer(self.raft.log.snapshot)

    # Commitment (section 5.4.2)

    def advance_commit_index(self) -> None:
        """Commits the last entry that a majority has, and with it all earlier ones.

        That entry must be from this term. Here is why, in a short form of figure 8:

            index   1   2   3
            n0      1   2   4     n0 leads term 4, and has copied its old entry of term 2 to n1.
            n1      1   2         A majority has that entry. But n2, which led term 3, is more
            n2      1   3         up-to-date than n1, so it can win n1's vote and overwrite it.

        Once n1 has an entry of term 4, it refuses n2, and the entries up to that one are safe.
        """
        raft, log = self.raft, self.raft.log
        match_indexes = [progress.match_index for progress in self.progress.values()]
        index = self.reached_by_majority([log.last_index, *match_indexes])
        if index > raft.commit_index and log[index].term == raft.term:
            raft.commit(index)
            raft.timer.lower_timeout()

    def reached_by_majority(self, values: list[int]) -> int:
        """Given a value for each node, returns the highest that a majority has reached."""
        return sorted(values)[-self.raft.majority]

    def forget(self, peer: str) -> None:
        """Voids the acknowledgements of a follower that has lost its log (see `Recovery`).

        Replies that are still in flight will update the old `Progress`, and so count for nothing.
        The pacer stays, or else each probe from that follower would open a new window.
        """
        self.progress[peer] = self.new_progress(peer, self.progress[peer].pacer)

    # Confirming the leadership

    def rpc(self, progress: Progress, type: str, request: PeerRequest, on_reply: OnReply) -> None:
        """Sends a request to a follower. Any reply acknowledges this round, even a rejection."""
        round, sent_at = self.round, self.raft.node.now()

        def receive(reply: Body) -> None:
            self.acknowledge(progress, round, sent_at)
            on_reply(reply)

        self.raft.rpc(progress.peer, type, request, receive)

    def acknowledge(self, progress: Progress, round: int, sent_at: float) -> None:
        """Notes a reply. If that confirms a new round, the leader's election timer starts over."""
        confirmed_before = self.confirmed_round()
        progress.acked_round = max(progress.acked_round, round)
        progress.pacer.on_reply(round)
        if self.confirmed_round() > confirmed_before:
            self.raft.timer.raise_timeout(sent_at)
            self.raft.timer.reset()

    def confirmed_round(self) -> int:
        """Returns the latest round in which a majority is known to have followed this leader."""
        acked_rounds = [progress.acked_round for progress in self.progress.values()]
        return self.reached_by_majority([self.round, *acked_rounds])

    def on_timeout(self) -> None:
        """Steps down, since no majority has replied for a timeout (CheckQuorum, thesis 6.2)."""
        if self.progress:  # a node that is alone needs no replies
            self.raft.become_follower("lost its majority")
            self.raft.become_pre_candidate()

    def has_live_leader(self) -> bool:
        return True

    # Reads (section 8; ReadIndex, thesis 6.4)

    def read(self, serve: Action) -> None:
        """Calls serve() once the state machine has every entry that is committed by now.

        A read changes nothing, so it needs no entry. But suppose that this leader is cut off, the
        others elect a new one, and a client writes x=2 there. A read of x here would still find 1.
        So a majority must first confirm the current round, which they would not do in that case.
        """
        self.unconfirmed_reads.append(Read(self.round, self.read_index(), serve))

    def read_index(self) -> int:
        """A new leader does not know how far the log is committed until its no-op is."""
        return max(self.raft.commit_index, self.no_op_index)

    def serve_reads(self) -> None:
        unconfirmed, confirmed = self.unconfirmed_reads, self.confirmed_reads
        confirmed_round = self.confirmed_round()
        while unconfirmed and unconfirmed[0].round <= confirmed_round:
            confirmed.append(unconfirmed.popleft())

        last_applied = self.raft.last_applied
        time_slice = TimeSlice(self.raft.node)
        while confirmed and confirmed[0].read_index <= last_applied and time_slice.has_time_left():
            confirmed.popleft().serve()

    def read_for_follower(self, serve: Action, follower_term: int) -> None:
        """Like `read`, with a shortcut for a read that a follower has passed on.

        With up to three nodes, that follower and the leader are a majority. If both were in this
        term after the read began, it is confirmed already, which saves a round trip.
        """
        if follower_term == self.raft.term and self.raft.majority <= 2:
            self.confirmed_reads.append(Read(self.round, self.read_index(), serve))
        else:
            self.read(serve)

    def backlog(self) -> int:
        """Returns how many of this term's entries and reads are waiting."""
        entries = self.raft.log.last_index - max(self.raft.last_applied, self.no_op_index - 1)
        return entries + len(self.unconfirmed_reads) + len(self.confirmed_reads)

    # Sending a snapshot (section 7)

    def send_chunk(self, progress: Progress, transfer: Transfer) -> None:
        request = transfer.request(self.raft.term, self.raft.timer.timeout)
        on_reply = partial(self.on_chunk_reply, progress, transfer)
        self.rpc(progress, "install_snapshot", request, on_reply)

    def on_chunk_reply(self, progress: Progress, transfer: Transfer, reply: Body) -> None:
        if not reply["done"]:
            transfer.next_chunk = reply["next_chunk"]
        elif progress.transfer is transfer:
            progress.advance(transfer.snapshot.last.log_index)
            progress.transfer = None


# --------------------------------------------------------------------------------------------------
# Timing (section 5.6). The core of Raft ends here. Timing decides how soon things happen, and never
# whether they are safe.
# --------------------------------------------------------------------------------------------------

# In seconds
TICK = 0.04  # between two checks of the timers
VOTE_RETRY_INTERVAL = 0.3  # between two requests for the same vote
MIN_TIMEOUT, MAX_TIMEOUT = 0.3, 10.0  # bounds of the election timeout
TIME_SLICE = 0.01  # for applying entries, or for serving reads, in one turn

# In relation to the election timeout
ROUND_TRIPS_PER_TIMEOUT = 2
HEARTBEATS_PER_TIMEOUT = 3
UPDATES_PER_TIMEOUT = 40  # at most, to a follower whose reply is pending
MAX_RAISE = 4  # the largest factor by which one slow reply raises the timeout
DECAY = 0.98  # the factor by which each commit lowers it

# In characters, like MESSAGE_SIZE
SEND_WINDOW = 32_000  # a follower gets more data only while less than this is in flight to it
MESSAGE_OVERHEAD = 200  # what a message counts besides its commands, so that empty ones count too


class ElectionTimer:
    """Expires one to two timeouts after a reset: at random, so that votes rarely split.

    The timeout must be longer than a round trip, and Maelstrom's latency is not known in advance.
    So candidates and leaders measure it, and followers use their leader's. A slow reply raises the
    timeout, and each commit lowers it a little. Nothing else may lower it:

    - Not a quick reply, or one peer that refuses quickly would make a candidate give up on the slow
      votes that it needs.
    - Not time. Heartbeats wait for no disk, so between two writes the timeout would fall below what
      a write needs, and each write would cost an election.
    """

    def __init__(self, node: Node) -> None:
        self.node, self.timeout = node, MIN_TIMEOUT
        self.raised_at = -math.inf
        self.reset()

    def reset(self) -> None:
        self.reset_at = self.node.now()
        self.jitter = self.node.random.uniform(1, 2)

    def has_expired(self) -> bool:
        return self.node.now() >= self.reset_at + self.jitter * self.timeout

    def was_reset_recently(self) -> bool:
        return self.node.now() < self.reset_at + self.timeout

    def on_leader(self, timeout: float) -> None:
        """A follower has heard from its leader."""
        self.timeout = timeout
        self.reset()

    def raise_timeout(self, sent_at: float) -> None:
        """Allows for a round trip that has just ended, unless it began before the last raise.

        One stall of the network delays many replies, and only the first of them should count.
        """
        wanted = ROUND_TRIPS_PER_TIMEOUT * (self.node.now() - sent_at)
        if wanted > self.timeout and sent_at >= self.raised_at:
            self.timeout = min(wanted, MAX_RAISE * self.timeout, MAX_TIMEOUT)
            self.raised_at = self.node.now()

    def lower_timeout(self) -> None:
        """A leader's commit index has advanced, so the timeout was long enough for a write."""
        self.timeout = max(MIN_TIMEOUT, DECAY * self.timeout)


class Due(Enum):
    """What a leader should send to a follower now."""

    NOTHING = auto()
    DATA = auto()  # the entries or the chunk that the follower lacks; a heartbeat if it lacks none
    ONLY_HEARTBEAT = auto()  # an empty message, even though the follower lacks something


class Pacer:
    """Decides when a leader sends to one follower. That follower is in one of three states:

    - *Ready*: no data is in flight to it. It gets more as soon as there is any.
    - *Keeping up*: less than SEND_WINDOW is in flight. It gets updates at short intervals, so that
      a command need not wait for the round trip of an earlier one.
    - *Busy*: its window is full, or it is silent. It gets only heartbeats until it replies.

    Each update repeats all unacknowledged entries, so that a lost or reordered message costs no
    round trip. But on a slow link the repeats queue up and delay the replies, which makes the next
    updates larger still. The window bounds that queue, as etcd's MaxInflightBytes does.
    """

    def __init__(self, raft: Raft) -> None:
        self.raft, self.node = raft, raft.node
        self.heard_at = self.node.now()  # when the follower last replied
        self.sent_at = -math.inf  # when the last message was sent
        self.sent_round = 0  # and in which round
        self.sent_timeout = MIN_TIMEOUT  # and with which election timeout
        self.data_index = 0  # where the log ended when the last data was sent
        self.in_flight: dict[int, int] = {}  # the size of the unacknowledged data, by its round

        # Only for logging
        self.silence = 0.0  # seconds since the last reply, without the leader's own stalls
        self.counted_at = self.heard_at  # up to when `silence` is counted
        self.is_absent = False  # whether it had reached MAX_TIMEOUT then

    def claim_message(self, leader: Leader, progress: Progress) -> Due:
        """Returns what is due, and records it as sent."""
        due = self.due(leader, progress)
        if due is not Due.NOTHING:
            self.sent_at = self.node.now()
            self.sent_round = leader.round
            self.sent_timeout = self.raft.timer.timeout
        if due is Due.DATA:
            log = self.raft.log
            entries = log.after(leader.prev_index(progress), MESSAGE_SIZE)
            size = MESSAGE_OVERHEAD + sum(len(entry.command) for entry in entries)
            # A chunk fills the window, because only its reply says which one to send next.
            self.in_flight[leader.round] = SEND_WINDOW if progress.transfer else size
            self.data_index = log.last_index
        return due

    def due(self, leader: Leader, progress: Progress) -> Due:
        timeout = self.raft.timer.timeout
        pause = self.node.now() - self.sent_at
        # If the timeout has been raised since the last message, the follower still has the old one.
        is_heartbeat_due = pause >= min(timeout, self.sent_timeout) / HEARTBEATS_PER_TIMEOUT
        reads = leader.unconfirmed_reads
        has_new_read = bool(reads) and reads[-1].round > self.sent_round
        last_index = self.raft.log.last_index

        is_ready = not self.in_flight
        if is_ready:
            transfer = progress.transfer
            has_data = transfer.has_chunks_left() if transfer else progress.next_index <= last_index
            return Due.DATA if has_data or has_new_read or is_heartbeat_due else Due.NOTHING

        is_keeping_up = sum(self.in_flight.values()) < SEND_WINDOW and self.is_responsive()
        if is_keeping_up:
            has_news = has_new_read or last_index > self.data_index
            is_update_due = has_news and pause >= timeout / UPDATES_PER_TIMEOUT
            return Due.DATA if is_update_due or is_heartbeat_due else Due.NOTHING

        return Due.ONLY_HEARTBEAT if is_heartbeat_due else Due.NOTHING

    def on_reply(self, round: int) -> None:
        """Frees the window up to a reply's round. Earlier messages count as delivered or lost."""
        self.in_flight = {sent: size for sent, size in self.in_flight.items() if sent > round}
        self.heard_at = self.counted_at = self.node.now()
        self.silence = 0.0

    def is_responsive(self) -> bool:
        return self.node.now() < self.heard_at + self.raft.timer.timeout

    def log_if_absent(self, peer: str) -> None:
        """Logs a follower's long absence and its return, which clients may never notice.

        The leader calls this in each turn. A gap between two turns counts as one round trip at
        most: if it is longer, the leader itself has stalled, and a reply may still be unread.
        """
        now = self.node.now()
        round_trip = self.raft.timer.timeout / ROUND_TRIPS_PER_TIMEOUT
        self.silence += min(now - self.counted_at, round_trip)
        self.counted_at = now

        was_absent = self.is_absent
        self.is_absent = self.silence >= MAX_TIMEOUT
        if self.is_absent and not was_absent:
            self.raft.note(
                f"{peer} has acknowledged nothing for {MAX_TIMEOUT:g} s; "
                "check that it is running and reachable, and read its log"
            )
        elif was_absent and not self.is_absent:
            self.raft.note(f"{peer} acknowledges again")


class TimeSlice:
    """Limits a loop to TIME_SLICE in each turn, so that the node goes on sending heartbeats."""

    def __init__(self, node: Node) -> None:
        self.node, self.started_at = node, node.now()

    def elapsed(self) -> float:
        return self.node.now() - self.started_at

    def has_time_left(self) -> bool:
        """If there is none, this asks for another turn, in which the loop can continue."""
        if self.elapsed() > TIME_SLICE:
            self.node.request_turn()
            return False
        return True


# --------------------------------------------------------------------------------------------------
# Snapshots (section 7). Without them, the log would grow forever.
# --------------------------------------------------------------------------------------------------

SNAPSHOT_THRESHOLD = 20_000_000  # characters of commands; see `Snapshotter.next_task`
SIZE_PER_SECOND = 4_000_000  # characters that a second of executing commands counts as
MAX_SNAPSHOT_LAG = 4  # for a slow follower, the log reaches back at most this many snapshots


class InstallSnapshot(NamedTuple):
    """A leader's request with a chunk of its snapshot (figure 13).

    The reply is {"term": 3, "done": false, "next_chunk": 7}, or {"term": 3, "done": true}.
    """

    term: int
    last_included_term: int  # the position at which the snapshot ends
    last_included_index: int
    chunk_count: int
    chunk_number: int
    chunk: str | None  # None if the follower has all chunks, and is still installing them
    election_timeout: float


PeerRequest = RequestVote | AppendEntries | InstallSnapshot


@dataclass
class Transfer:
    """A snapshot that a leader is sending to one follower.

    The leader goes on with it even after taking a later one. Otherwise a slow follower would start
    over each time, and never finish.
    """

    snapshot: Snapshot
    next_chunk: int = 0  # the one that the follower wants

    def has_chunks_left(self) -> bool:
        return self.next_chunk < len(self.snapshot.chunks)

    def request(self, term: int, election_timeout: float) -> InstallSnapshot:
        last, chunks = self.snapshot
        return InstallSnapshot(
            term=term,
            last_included_term=last.term,
            last_included_index=last.log_index,
            chunk_count=len(chunks),
            chunk_number=self.next_chunk,
            chunk=chunks[self.next_chunk] if self.has_chunks_left() else None,
            election_timeout=election_timeout,
        )


@dataclass
class IncomingSnapshot:
    """The chunks of a snapshot that a follower has received so far, in order."""

    id: tuple[int, int]  # the leader's term and the last index; a later transfer has a greater id
    last: Position
    chunk_count: int
    chunks: list[str] = field(default_factory=list)

    def add(self, number: int, chunk: str | None) -> None:
        if chunk is not None and number == len(self.chunks):
            self.chunks.append(chunk)

    def is_complete(self) -> bool:
        return len(self.chunks) == self.chunk_count


class Snapshotter:
    """Replaces old entries with a snapshot of the state that they lead to.

    - Every node *takes* snapshots of its own state machine, and then discards old entries.
    - A follower that needs discarded entries *installs* the leader's snapshot in place of its log.
    - After that, or after a restart, the node *restores* its state machine from the snapshot.

    A snapshot may be large, so each of these tasks is a generator that handles one chunk in a turn.
    Only one task runs at a time.
    """

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        self.task: Iterator[None] | None = None
        self.incoming: IncomingSnapshot | None = None
        self.snapshot_size = 0  # characters in the latest snapshot
        self.applied_size = 0  # characters in the commands that were applied after it
        # The last indexes of the snapshots before it, oldest first
        self.earlier_indexes: deque[int] = deque(maxlen=MAX_SNAPSHOT_LAG)

    def on_applied(self, command: str) -> None:
        self.applied_size += len(command)

    def on_time_spent(self, seconds: float) -> None:
        """Counts the time that commands took as well, since a restart executes them again."""
        self.applied_size += int(seconds * SIZE_PER_SECOND)

    def step(self) -> None:
        """Continues the current task, or starts the next one."""
        self.task = self.task or self.next_task()
        if self.task:
            self.raft.node.request_turn()
            try:
                next(self.task)
            except StopIteration:
                self.task = None

    def next_task(self) -> Iterator[None] | None:
        if self.incoming and self.raft.matches_leader_at(*self.incoming.last):
            self.incoming = None  # no longer needed
        if self.raft.last_applied < self.raft.log.base:
            return self.restore(self.raft.log.snapshot)
        if self.incoming and self.incoming.is_complete():
            return self.install(Snapshot(self.incoming.last, tuple(self.incoming.chunks)))
        # Waiting longer for a larger snapshot keeps its cost in proportion to that of the writes.
        is_due = self.applied_size > SNAPSHOT_THRESHOLD + self.snapshot_size
        if is_due and self.raft.last_applied > self.raft.log.snapshot.last.log_index:
            return self.take()
        return None

    def take(self) -> Iterator[None]:
        raft = self.raft
        last = Position(raft.log[raft.last_applied].term, raft.last_applied)
        self.applied_size = 0

        chunks: list[str] = []
        for chunk in raft.state_machine.snapshot():
            raft.storage.add_chunk(len(chunks), chunk)
            chunks.append(chunk)
            yield

        self.snapshot_size = sum(map(len, chunks))
        self.earlier_indexes.append(raft.log.snapshot.last.log_index)
        raft.log.compact(Snapshot(last, tuple(chunks)), base=self.discardable_index())

    def discardable_index(self) -> int:
        """Returns up to which index the log may be discarded.

                  oldest snapshot          previous snapshot        new snapshot
            ── discarded ──┼── kept if a follower ──┼────────── kept ──────────┼── kept ──▶
                              still needs them

        So a follower that is slightly behind needs no snapshot, and one that is being sent a
        snapshot can continue with the entries after it.
        """
        raft = self.raft
        oldest, previous = self.earlier_indexes[0], self.earlier_indexes[-1]
        followers = raft.role.progress.values() if isinstance(raft.role, Leader) else ()

        index = previous
        for progress in followers:
            if not progress.pacer.is_responsive():
                continue
            if progress.transfer:
                index = min(index, progress.transfer.snapshot.last.log_index)
            else:
                index = min(index, progress.match_index)
        return max(index, oldest, raft.log.base)

    def accept_chunk(self, request: InstallSnapshot) -> Body:
        """Collects the leader's snapshot, unless the log already has its entries (figure 13)."""
        last = Position(request.last_included_term, request.last_included_index)
        if self.raft.matches_leader_at(*last):
            return {"done": True}
        # A node takes only one snapshot at an index. But two nodes may cut the same state into
        # different chunks, so the leader's term is part of the id.
        id = request.term, last.log_index
        if self.incoming is None or id > self.incoming.id:
            self.incoming = IncomingSnapshot(id, last, request.chunk_count)
        if id < self.incoming.id:
            return {"done": False, "next_chunk": 0}  # a delayed message of an earlier transfer
        self.incoming.add(request.chunk_number, request.chunk)
        return {"done": False, "next_chunk": len(self.incoming.chunks)}

    def install(self, snapshot: Snapshot) -> Iterator[None]:
        for number, chunk in enumerate(snapshot.chunks):
            self.raft.storage.add_chunk(number, chunk)
            yield
        # Meanwhile, a leader may have sent these entries, and later ones that must not be lost.
        if not self.raft.matches_leader_at(*snapshot.last):
            self.raft.on_snapshot_installed(snapshot)

    def restore(self, snapshot: Snapshot) -> Iterator[None]:
        yield from self.raft.state_machine.restore(snapshot.chunks)
        self.applied_size = 0
        self.snapshot_size = sum(map(len, snapshot.chunks))
        self.raft.on_snapshot_restored(snapshot)


# ==================================================================================================
# Part 3: the replicated store
#
#     client ── write ──▶ Forwarder ── forward ──▶ Leader.propose ── append_entries ──▶ followers
#        ▲                                               │ committed
#        └── write_ok ── Server.apply ◀── Sessions ◀── execute
#
# A node without peers needs no Forwarder, and takes the other steps at once (`serve_alone`).
# ==================================================================================================

MAX_BACKLOG = 1_000  # requests or commands that may wait at a node
BATCH_SIZE = 10_000  # bytes of requests in one command
REQUEST_TIMEOUT = 0.9  # seconds that a node works on a request; its client waits at least 1 s
SESSION_WINDOW = 8_000_000  # bytes of cached replies; must be the same on all nodes
REPLY_OVERHEAD = 280  # bytes that each cached reply counts, in addition to its length
CHUNK_SIZE = 100_000  # characters in one chunk of a snapshot
ITEM_OVERHEAD = 50  # characters that each item counts in addition, for the time that it takes


class Command(NamedTuple):
    """What this store puts in an entry, as JSON: some requests that write."""

    checked_index: int  # see `Sessions`
    requests: list[tuple[str, Body, str]]  # for each, the client, the operation and its digest


class ReplicatedServer(Server):
    """A server that changes its Map only as Raft's log says, so that all nodes have the same Map.

    To Raft, the whole server is the `StateMachine`: its state is the Map and the `Sessions`. Any
    node accepts requests, and the leader replies to the client.
    """

    def __init__(self, node: Node | None = None) -> None:
        super().__init__(node)
        self.raft: Raft | None = None  # until `start`
        self.sessions = Sessions()
        self.forwarder = Forwarder(self)
        self.node.on("request_vote", self.on_raft_request)
        self.node.on("append_entries", self.on_raft_request)
        self.node.on("install_snapshot", self.on_raft_request)
        self.node.on("forward", self.on_forward)
        self.node.on_drained(self.end_turn)
        self.node.every(TICK, self.forwarder.expire_requests)

    def start(self, storage: Storage, state: HardState, log: Log) -> Raft:
        """Starts Raft with this persistent state. Until then, requests wait."""
        self.raft = Raft(self.node, self, storage, state, log)
        self.raft.start()
        return self.raft

    def on_raft_request(self, msg: Message) -> None:
        require_peer(self.node, msg)
        if not self.raft:
            raise RPCError.temporarily_unavailable("this node has no state yet")
        self.raft.on_request(msg)

    def end_turn(self) -> None:
        if self.raft:
            self.forwarder.forward_requests(self.raft)
            self.raft.end_turn()

    # From a client to the leader

    def client_req(self, msg: Message) -> None:
        request = parse_request(msg)
        if request.op["msg_id"] is None:
            raise RPCError.malformed_request("a request needs a msg_id")

        raft = self.raft
        is_alone = not self.node.other_node_ids
        if is_alone and raft and isinstance(raft.role, Leader):
            self.serve_alone(raft, raft.role, request)
        else:
            self.forwarder.add(request)

    def serve_alone(self, raft: Raft, leader: Leader, request: Request) -> None:
        """Serves a request at once, so that a cluster of one node answers in order, like `Server`.

        Such a node is its own majority. It has led since init, and has applied the writes in its
        log (`Startup.load`). The reply still waits for the save at the end of the turn.
        """
        client, op, digest, _size = request
        if digest is None:
            self.serve_read(client, op)
        elif res := self.sessions.cached_reply(digest):
            self.node.log(  # a request that is typed by hand often reuses a msg_id by mistake
                f"took the {op['type']} from {shorten(repr(client))} with msg_id {op['msg_id']} "
                "for a retry, and only repeated its reply; a new request needs a new msg_id"
            )
            self.reply(client, op, res)
        else:
            leader.propose(encode(Command(raft.last_applied, [(client, op, digest)])))
            leader.advance_commit_index()
            while raft.last_applied < raft.commit_index:  # a time slice may end before the write
                raft.apply_committed_entries()

    def on_forward(self, msg: Message) -> None:
        """Takes a follower's requests. If this node no longer leads, the follower resends them."""
        require_peer(self.node, msg)
        raft, body = self.raft, msg["body"]
        if raft and isinstance(raft.role, Leader):
            self.submit(raft.role, body["commands"], body["reads"], follower_term=body["term"])

    def submit(
        self,
        leader: Leader,
        commands: list[str],
        reads: list[tuple[str, Body]],
        follower_term: int | None = None,
    ) -> None:
        """Gives this node's leader the commands, and the reads as pairs of client and operation."""
        if leader.backlog() >= MAX_BACKLOG:
            self.reply_overloaded(commands, reads)
            return
        for command in commands:
            leader.propose(command)
        for client, op in reads:
            if follower_term is None:
                leader.read(partial(self.serve_read, client, op))
            else:
                leader.read_for_follower(partial(self.serve_read, client, op), follower_term)

    def reply_overloaded(self, commands: list[str], reads: list[tuple[str, Body]]) -> None:
        # The error is indefinite, because an earlier leader may have logged a copy.
        error = RPCError.timeout(
            "too many requests are waiting at the leader; retry later, or at another node"
        )
        for client, op in reads:
            self.reply(client, op, error.to_json())
        for command in commands:
            for client, op, _digest in Command(*json.loads(command)).requests:
                self.reply(client, op, error.to_json())

    def serve_read(self, client: str, op: Body) -> None:
        self.reply(client, op, self.apply(op))

    def reply(self, client: str, op: Body, res: Body) -> None:
        self.node.send(client, {**res, "in_reply_to": op["msg_id"]})

    # Raft's `StateMachine`

    def execute(self, index: int, command: str) -> None:
        """Applies each request once. The leader that proposed them replies to the clients.

        Any exception must stop the node, because Raft already counts the entry as applied. But a
        single node gets here from a handler, where an RPCError would only become a reply.
        """
        role = self.raft and self.raft.role
        should_reply = isinstance(role, Leader) and index > role.no_op_index
        checked_index, requests = Command(*json.loads(command))
        for client, op, digest in requests:
            res = self.sessions.reply_if_copy(digest, checked_index)
            if not res:
                try:
                    res = self.apply(op)
                except RPCError as error:
                    raise RuntimeError(
                        f"cannot apply the {op['type']} in entry {index}: it raised {error}. "
                        "Restart the node with code that has this operation, and that returns "
                        'errors instead of raising them; see "Adding an operation" in '
                        "tests/README.md."
                    ) from error
                self.sessions.remember(digest, index, encode(res))
            if should_reply:
                self.reply(client, op, res)

    def snapshot(self) -> Iterator[str]:
        """Needs no copy of the Map, which is immutable, and serializes it only on demand."""
        return chain(
            [encode({"evicted_index": self.sessions.evicted_index})],
            to_chunks("replies", list(self.sessions.replies.items())),
            to_chunks("items", self.state_machine.map.pairs()),
        )

    def restore(self, chunks: Iterable[str]) -> Iterator[None]:
        sessions = Sessions()
        items = TrieBuilder()
        for chunk in chunks:
            match json.loads(chunk):
                case {"evicted_index": index}:
                    sessions = Sessions(evicted_index=index)
                case {"replies": replies}:
                    for digest, reply in replies:
                        sessions.remember(digest, *reply)
                case {"items": pairs}:
                    items.update(pairs)
            yield
        with self.lock:
            self.state_machine = Map(items.build())
            self.sessions = sessions


def require_peer(node: Node, msg: Message) -> None:
    """Raises RPCError if a client has sent a message that only nodes may send."""
    if msg["src"] not in node.other_node_ids:
        raise RPCError.not_supported(f"only servers may send {msg['body']['type']}")


def to_chunks(name: str, items: Iterable[Any]) -> Iterator[str]:
    """Yields the items as JSON objects {name: [item, ...]}, of about CHUNK_SIZE each."""
    texts, size = [], 0
    for item in items:
        texts.append(encode(item))
        size += len(texts[-1]) + ITEM_OVERHEAD
        if size >= CHUNK_SIZE:
            yield f'{{"{name}":[{",".join(texts)}]}}'
            texts, size = [], 0
    if texts:
        yield f'{{"{name}":[{",".join(texts)}]}}'


class Batch(NamedTuple):
    """Requests that a node has forwarded together: some reads, and a command with the writes."""

    sent_at: float
    reads: list[tuple[str, Body]]  # pairs of client and operation
    command: str | None
    digests: list[str]  # of the requests in the command


class Forwarder:
    """Brings the requests of a node's clients to the leader, which may be this node.

    In the paper, a client finds the leader itself (section 8). Maelstrom's clients do not. The
    leader replies to them directly, so this node does not learn which requests were served. It
    gives each new leader the recent requests again, and `Sessions` skips the copies.
    """

    def __init__(self, server: ReplicatedServer) -> None:
        self.server, self.node = server, server.node
        self.destination: tuple[int, str] | None = None  # the term and id of the last known leader
        self.waiting: deque[tuple[float, Request]] = deque()  # with their times of arrival
        self.forwarded: deque[Batch] = deque()  # in the last REQUEST_TIMEOUT

    def add(self, request: Request) -> None:
        if len(self.waiting) >= MAX_BACKLOG:
            raise RPCError.temporarily_unavailable(
                "too many requests are waiting at this node; retry later, or at another node"
            )
        self.waiting.append((self.node.now(), request))

    def forward_requests(self, raft: Raft) -> None:
        """Forwards the waiting requests. A new leader also gets those that may have been lost."""
        leader = raft.role.leader
        if leader is None:
            return
        if raft.last_applied < raft.log.base:
            return  # until the snapshot is restored, every write would look too old to `Sessions`

        # A leader whose heartbeats were only late gets no copies, which would add to its load.
        is_new_leader = self.destination != (raft.term, leader)
        self.destination = raft.term, leader
        batches: list[Batch] = []
        if is_new_leader:
            batches = [self.without_applied_command(batch) for batch in self.forwarded]

        time_slice = TimeSlice(self.node)
        while self.waiting and time_slice.has_time_left():
            batch = self.take_batch(checked_index=raft.last_applied)
            batches.append(batch)
            self.forwarded.append(batch)

        commands = [batch.command for batch in batches if batch.command]
        reads = [read for batch in batches for read in batch.reads]
        if not (commands or reads):
            return
        if isinstance(raft.role, Leader):
            self.server.submit(raft.role, commands, reads)
        else:
            body = {"type": "forward", "term": raft.term, "commands": commands, "reads": reads}
            self.node.send(leader, body)

    def take_batch(self, checked_index: int) -> Batch:
        """Takes some waiting requests. A retry whose reply this node has gets that reply now."""
        reads, writes, size = [], [], 0
        while self.waiting and size < BATCH_SIZE:
            _, (client, op, digest, request_size) = self.waiting.popleft()
            if digest is None:
                reads.append((client, op))
            elif res := self.server.sessions.cached_reply(digest):
                self.server.reply(client, op, res)
            else:
                writes.append((client, op, digest))
            # A short transaction can take long, and have a long reply, so it ends the batch.
            size += BATCH_SIZE if op["type"] == "txn" else request_size

        command = encode(Command(checked_index, writes)) if writes else None
        digests = [digest for _client, _op, digest in writes]
        return Batch(self.node.now(), reads, command, digests)

    def without_applied_command(self, batch: Batch) -> Batch:
        is_applied = all(digest in self.server.sessions.replies for digest in batch.digests)
        return batch._replace(command=None) if is_applied else batch

    def expire_requests(self) -> None:
        """Fails old requests that were never forwarded. Forwarded ones may still take effect."""
        cutoff = self.node.now() - REQUEST_TIMEOUT
        while self.waiting and self.waiting[0][0] < cutoff:
            _, request = self.waiting.popleft()
            error = RPCError.temporarily_unavailable(
                "this node knows no leader, is not ready yet, or is busy; "
                "retry later, or at another node"
            )
            self.server.reply(request.client, request.op, error.to_json())
        while self.forwarded and self.forwarded[0].sent_at < cutoff:
            self.forwarded.popleft()


class Sessions:
    """The replies to recent requests, so that each takes effect once (section 8, thesis 6.3).

    A request can be in the log several times: its client may retry it, and nodes forward it again
    to each new leader. This table is replicated state, so all nodes skip the same copies.

    The oldest replies are evicted, and then a late copy of their requests would look new:

        index 10    x=1 is applied, and its reply is cached
        index 90    that reply is evicted
        index 95    a copy of x=1 arrives from a node that was paused

    So a node looks a request up in its own table before it forwards it, and adds its last applied
    index to the command: the *checked index*, say 9. The request was not applied up to there. If no
    reply from a later entry has been evicted, the table knows the rest. Here one has (10 > 9), so
    the copy is not applied, and gets an indefinite error.
    """

    def __init__(self, evicted_index: int = 0) -> None:
        # By the request's digest, oldest first: its entry's index, and the reply as JSON. As
        # objects, a reply could take many times the memory.
        self.replies: OrderedDict[str, tuple[int, str]] = OrderedDict()
        self.size = 0
        self.evicted_index = evicted_index  # of the last reply that was evicted

    def cached_reply(self, digest: str) -> Body | None:
        return json.loads(self.replies[digest][1]) if digest in self.replies else None

    def reply_if_copy(self, digest: str, checked_index: int) -> Body | None:
        """Returns the reply for a request that may have been applied before; None if it is new."""
        if digest not in self.replies and checked_index < self.evicted_index:
            return RPCError.timeout(
                "this write was delayed, or sent to a node that is far behind, so it is unknown "
                "whether it was applied before; retry, at another node if possible, but that may "
                "apply it twice"
            ).to_json()
        return self.cached_reply(digest)

    def remember(self, digest: str, index: int, reply: str) -> None:
        """Caches a reply. Its text is the same on all nodes, so all evict the same ones."""
        self.replies[digest] = index, reply
        self.size += REPLY_OVERHEAD + len(reply)
        while self.size > SESSION_WINDOW:
            _digest, (oldest_index, oldest_reply) = self.replies.popitem(last=False)
            self.evicted_index = oldest_index
            self.size -= REPLY_OVERHEAD + len(oldest_reply)


# ==================================================================================================
# Part 4: durability
#
# Raft assumes that a node never forgets its term, its vote or its log. `FileStorage` keeps them
# through crashes and power losses. If they are gone all the same, `Recovery` works out a state with
# which the node can safely take part again, and only then does Raft start.
# ==================================================================================================

FILE_FORMAT = 2
SEE_RESTORING = 'see "Restoring a cluster" in tests/LIMITS.md'
RESTART_HINT = "Then restart the node, but never with an older copy of its file (tests/LIMITS.md)."
RESTORE_HINT = "Do not start any node with this folder. Restore again, into another folder."


class DamageError(Exception):
    """A node's file does not hold what the node wrote."""


class RecordFile:
    """An append-only text file of JSON records, which tells a torn write from damage.

        8ee3a8b1 0000000000000139      the length that is known to be on disk
        5d1c07f2 {"format":2,...}      a record, after the CRC of all records up to it

    `append` writes a record, syncs it, and only then updates the length. So a crash can tear only a
    record beyond the length, which nobody has heard of, and any other bad record is damage. This
    assumes that an overwrite within one sector leaves the old or the new bytes.
    """

    def __init__(self, path: Path, mode: str) -> None:
        self.path = path
        self.file = open_locked(path, mode)
        self.length = len(self.length_line(0))  # where the last record ends
        self.crc = 0  # of all records so far
        self.stated_length = self.length  # what the first line said when the file was read

    @staticmethod
    def length_line(length: int) -> bytes:
        digits = b"%016d" % length
        return b"%08x %s\n" % (crc32(digits), digits)

    def read(self) -> Iterator[Body]:
        """Yields the records, up to a torn one. Raises DamageError."""
        line = self.file.readline(self.length)  # a foreign file may be one huge line
        digits = line[9:25]
        if not (digits.isdigit() and line == self.length_line(int(digits))):
            raise DamageError("its first line has a wrong checksum")
        self.stated_length = int(digits)

        for line in self.file:
            text = line[9:-1]
            crc = crc32(text, self.crc)
            # The CRC starts at 0, so a copy of the length line would pass for the first record.
            if line != b"%08x %s\n" % (crc, text) or not text.startswith(b"{"):
                break
            self.length += len(line)
            self.crc = crc
            yield json.loads(text)

        if self.length < self.stated_length:
            raise DamageError(f"only {self.length:,} of {self.stated_length:,} bytes are intact")

    def settle_last_record(self) -> None:
        """After `read`, drops a torn record, or makes a complete one beyond the length durable.

        The last process may have been killed before its sync. Or the sync failed, and then Linux
        keeps the record readable, but saves it only if it is written again.
        """
        os.ftruncate(self.file.fileno(), self.length)
        self.file.seek(self.stated_length)
        unsettled = self.file.read(self.length - self.stated_length)
        self.write(unsettled, self.stated_length)
        self.sync()

    def append(self, record: Body) -> None:
        text = encode(record).encode()
        self.crc = crc32(text, self.crc)
        line = b"%08x %s\n" % (self.crc, text)
        self.write(line, self.length)
        self.length += len(line)
        self.sync()

    def sync(self) -> None:
        sync(self.file.fileno())
        self.write(self.length_line(self.length), 0)
        if not self.is_at_its_path():
            raise OSError("it was removed or replaced while the node was running")

    def is_at_its_path(self) -> bool:
        return self.path.exists() and samestat(os.stat(self.path), os.fstat(self.file.fileno()))

    def write(self, data: bytes, offset: int) -> None:
        while data:  # on a full disk, a write may be partial
            written = os.pwrite(self.file.fileno(), data, offset)
            data = data[written:]
            offset += written

    def has_wrong_size(self) -> bool:
        return os.fstat(self.file.fileno()).st_size != self.length

    def rename(self, path: Path) -> None:
        os.rename(self.path, path)
        self.path = path

    def close(self) -> None:
        self.file.close()


class FileStorage(Storage):
    """Keeps a node's state in the `RecordFile` <node>.raft, whose records are, in this order:

        {"format": 2, "node": "n0", "nodes": ["n0", "n1", "n2"]}
        {"chunk": "..."}                                           for each chunk of the snapshot
        {"snapshot": [term, index]}                                the snapshot's last entry
        {"state": [...], "after": 7, "entries": [...]}             for each turn that changed them

    A new snapshot goes into a new file, which replaces the old one when it is complete. If any
    operation fails, the node exits, because nobody knows then what is on the disk.
    """

    def __init__(self, node: Node, folder: Path, error_hint: str = RESTART_HINT) -> None:
        check_file_name(node.node_id)
        self.node, self.error_hint = node, error_hint
        self.path = folder / f"{node.node_id}.raft"
        self.new_path = folder / f"{node.node_id}.raft.new"
        self.header = {"format": FILE_FORMAT, "node": node.node_id, "nodes": sorted(node.node_ids)}
        self.file: RecordFile | None = None  # None while the node has no intact file
        self.new_file: RecordFile | None = None  # while a snapshot is being added
        self.saved_state: HardState | None = None
        self.saved_snapshot: Snapshot | None = None

    def load(self) -> tuple[HardState, Log] | None:
        """Locks the node's file and reads it. Raises DamageError, and then has not changed it."""
        with self.exit_on_error():
            self.lock()
            if not self.exists():
                return None
            file = RecordFile(self.path, "r+b")
            state, log = self.parse(file.read())
            file.settle_last_record()
            sync_folder(self.path.parent)  # the last process may have been killed after a rename
        self.file = file
        self.saved_state, self.saved_snapshot = state, log.snapshot
        return state, log

    def lock(self) -> None:
        """Creates the folder if necessary, and keeps other processes away from the node's file."""
        folder = self.path.parent
        folder.mkdir(parents=True, exist_ok=True)
        for ancestor in folder.parents:
            if os.access(ancestor, os.R_OK | os.W_OK):  # a node may have created a folder in it
                sync_folder(ancestor)
        # The node's file is locked too, in case this one is deleted. But it may not exist yet.
        self.lock_file = open_locked(self.path.with_suffix(".lock"), "ab")

    def exists(self) -> bool:
        """Whether the node has a file. Unlike Path.exists, this never hides an error."""
        return self.path.name in os.listdir(self.path.parent)

    def parse(self, records: Iterable[Body]) -> tuple[HardState, Log]:
        state: HardState | None = None
        log = Log()
        chunks: list[str] = []
        for record in records:
            match record:
                case {"format": _}:
                    self.check_header(record)
                case {"chunk": chunk}:
                    chunks.append(chunk)
                case {"snapshot": last}:
                    log = Log(Snapshot(Position(*last), tuple(chunks)))
                case {"state": [term, vote, floor], "after": index, "entries": entries}:
                    state = HardState(term, vote, Position(*floor))
                    log.replace_after(index, [Entry(*entry) for entry in entries])
        if state is None:
            raise DamageError("it ends before the node's state")
        log.mark_saved()
        return state, log

    def check_header(self, header: Body) -> None:
        with_own_id = header | {"node": self.header["node"]}
        if with_own_id != self.header:
            raise SystemExit(
                f"{self.path} was written for {encode(header)}, not for {encode(self.header)}. "
                'Run the same version and nodes, or see "After a wrong start" in tests/LIMITS.md.'
            )
        if header != self.header:
            raise DamageError(f"it is a copy of the file of {header['node']}")

    def save(self, state: HardState, log: Log) -> None:
        if self.file is None or log.snapshot is not self.saved_snapshot:
            with self.exit_on_error():
                self.replace_file(state, log)
        elif state != self.saved_state or log.saved_index < log.last_index:
            with self.exit_on_error():
                if self.file.has_wrong_size():
                    raise OSError("it was overwritten while the node was running")
                self.file.append(self.changes(state, log, after=log.saved_index))
        self.saved_state, self.saved_snapshot = state, log.snapshot

    @staticmethod
    def changes(state: HardState, log: Log, after: int) -> Body:
        return {"state": state, "after": after, "entries": log.after(after)}

    def add_chunk(self, number: int, chunk: str) -> None:
        with self.exit_on_error():
            if self.new_file is None or number == 0:
                self.new_file = self.create_new_file()
            self.new_file.append({"chunk": chunk})

    def create_new_file(self) -> RecordFile:
        if self.new_file:
            self.new_file.close()  # its snapshot was abandoned
        file = RecordFile(self.new_path, "wb")
        file.append(self.header)
        return file

    def replace_file(self, state: HardState, log: Log) -> None:
        """Completes the new file, and renames it into place."""
        file = self.new_file or self.create_new_file()  # the initial snapshot has no chunks
        file.append({"snapshot": log.snapshot.last})
        file.append(self.changes(state, log, after=log.snapshot.last.log_index))

        if self.file is None and self.exists():
            self.set_damaged_file_aside()
        file.rename(self.path)
        sync_folder(self.path.parent)

        if self.file:
            self.node.in_background(self.file.close)  # frees its blocks, which can take long
        self.file, self.new_file = file, None

    def set_damaged_file_aside(self) -> None:
        folders = (self.path.with_suffix(f".damaged-{number}") for number in count(1))
        folder = next(folder for folder in folders if not folder.exists())
        folder.mkdir()
        os.rename(self.path, folder / self.path.name)

    @contextmanager
    def exit_on_error(self) -> Iterator[None]:
        try:
            yield
        except BlockingIOError:
            hint = "Check whether this node is already running, or --data-dir is mistyped."
            raise SystemExit(f"{self.path} is locked by another process. {hint}") from None
        except OSError as error:
            hint = f"Check that the disk works, has space, and is writable. {self.error_hint}"
            raise SystemExit(f"{self.path} cannot be used: {error}. {hint}") from None


def check_file_name(name: str) -> None:
    """Raises error 12 unless the name, with a suffix, can be that of a file in the folder."""
    is_path = "/" in name or name in (".", "..")
    if is_path or not name.isprintable() or len(name.encode()) > 240:
        text = "with --data-dir, node_id must be a plain file name of at most 240 bytes"
        raise RPCError.malformed_request(f"{text}, not {shorten(repr(name))}")


def open_locked(path: Path, mode: str) -> IO[bytes]:
    """Opens and locks a file, which only readers may share. Raises BlockingIOError if in use."""
    file = open(path, mode)  # noqa: SIM115
    kind = fcntl.LOCK_SH if mode == "rb" else fcntl.LOCK_EX
    fcntl.flock(file, kind | fcntl.LOCK_NB)
    return file


def sync(descriptor: int) -> None:
    """Waits until a file or a folder is on the disk."""
    if hasattr(fcntl, "F_FULLFSYNC"):  # on macOS, fsync leaves it in the drive's cache
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    else:
        os.fsync(descriptor)


def sync_folder(folder: Path) -> None:
    """Makes the names in a folder durable."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


# In seconds
PROBE_INTERVAL = 0.1
FIRST_PROBE_DELAY = 1.0
MAX_INIT_DELAY = 5.0  # Maelstrom waits 10 s for init_ok


class Status(NamedTuple):
    """A node's reply to a probe."""

    process_id: int  # random, so that a restart shows
    is_damaged: bool  # whether it found its file damaged, and has not recovered yet
    term: int  # the highest that it knows of, even if it is recovering itself
    position: Position | None = None  # where its log ends; None until it has caught up


class Recovery:
    """Works out a safe state for a node that has none.

    The node cannot tell a new cluster from a lost disk. It may have voted or acknowledged entries,
    and any peer may still count on that. So it asks *all* peers, much as in Viewstamped Replication
    (Liskov and Cowling 2012, section 4.3):

    1. It probes its peers in rounds. A round ends when each has replied to one of its probes.
    2. A leader that is probed forgets what the node has acknowledged (`Startup.on_probe`).
    3. It decides only after two consecutive rounds with the same process ids. One is not enough,
       because the peers reply at different times. Of five nodes:

           this node acknowledges entry 9, and loses its disk
           n1, n2 and n3 report logs that end at entry 8
           n1 gets entry 9, and the leader n0 commits it, counting the old acknowledgement
           n0 loses its disk too, so it reports no log, and the round ends without entry 9

       After the first round, no leader counts the node's old acknowledgements any more, so the
       second round finds every entry that they helped to commit. If a peer restarts in between, the
       same problem can arise from that peer's old acknowledgements, so the node starts over.
    4. If nobody knows of a term or has a damaged file, the cluster is new: the node starts empty.
    5. Otherwise, it assumes the worst about what it has forgotten (`recovered_state`).
    6. If neither is possible yet, it goes on probing.
    """

    def __init__(self, node: Node, is_damaged: bool, on_done: Callable[[HardState], None]) -> None:
        self.node, self.is_damaged, self.on_done = node, is_damaged, on_done
        self.replies: dict[str, Status] = {}  # of the current round, by peer
        self.previous_ids: dict[str, int] | None = None  # the process ids in the round before
        self.highest_term = 0  # in all rounds: a peer may lose its term after it has replied
        self.has_started = self.has_warned = False

    def start(self) -> None:
        """Starts probing, unless it has started already."""
        if not self.has_started:
            self.has_started = True
            self.timer = self.node.every(PROBE_INTERVAL, self.probe)
            self.probe()

    def probe(self) -> None:
        """Probes the peers that have not replied in this round."""
        for peer in self.node.other_node_ids:
            if peer not in self.replies:
                on_reply = partial(self.on_reply, self.replies)
                self.node.rpc(peer, {"type": "probe"}, on_reply, timeout=MAX_TIMEOUT)
        if not self.node.other_node_ids:
            self.end_round()

    def on_reply(self, replies: dict[str, Status], msg: Message) -> None:
        if replies is self.replies and msg["body"]["type"] != "error":  # else its round is over
            status = from_body(Status, msg["body"])
            replies[msg["src"]] = status
            self.highest_term = max(self.highest_term, status.term)
            if len(replies) == len(self.node.other_node_ids):
                self.end_round()

    def end_round(self) -> None:
        replies, self.replies = self.replies, {}
        process_ids = {peer: status.process_id for peer, status in replies.items()}
        previous_ids, self.previous_ids = self.previous_ids, process_ids
        if process_ids != previous_ids:
            self.probe()
        elif state := self.decide([*replies.values()]):
            self.timer.cancel()
            self.on_done(state)

    def decide(self, peers: list[Status]) -> HardState | None:
        is_any_damaged = self.is_damaged or any(peer.is_damaged for peer in peers)
        if self.highest_term == 0 and not is_any_damaged:
            return HardState()
        return self.recovered_state([Position(*peer.position) for peer in peers if peer.position])

    def recovered_state(self, positions: list[Position]) -> HardState | None:
        """Rejoins a cluster, given the log positions of the peers that have their state.

        If those peers overlap with every majority, the best of their logs has all committed
        entries. That becomes the vote floor: the node votes as if it had that log.
        """
        node_count = len(self.node.node_ids)
        if len(positions) <= node_count - majority(node_count):
            self.warn(len(positions))
            return None
        voted_for = self.node.node_id  # it may have voted in this term, so it must not again
        return HardState(self.highest_term, voted_for, vote_floor=max(positions))

    def warn(self, intact: int) -> None:
        if not self.has_warned:
            self.has_warned = True
            self.node.log(
                f"cannot recover yet: only {intact} of {len(self.node.node_ids)} nodes have the "
                f"cluster's state, so writes could be lost. If this persists, {SEE_RESTORING}"
            )


class Startup:
    """Starts a server with its stored state, or else with the one that `Recovery` works out.

    It also answers the probes of peers that have no state.
    """

    def __init__(self, server: ReplicatedServer, folder: Path | None) -> None:
        self.server, self.node, self.folder = server, server.node, folder
        self.storage = Storage()
        self.process_id = self.node.random.getrandbits(48)
        self.is_damaged = False
        self.recovery: Recovery | None = None
        self.node.on_init(self.load)
        self.node.on("probe", self.on_probe)

    def load(self) -> None:
        if self.folder is None:
            self.node.log("state is in memory only; read tests/LIMITS.md before adding --data-dir")
            self.recover()
            return

        storage = self.storage = FileStorage(self.node, self.folder)
        try:
            stored = storage.load()
        except DamageError as error:
            self.on_damage(f"{storage.path} is damaged: {error}")
            return
        self.node.log(f"state is stored in {storage.path}")
        if not stored:
            self.recover()
            return

        raft = self.server.start(storage, *stored)
        if not self.node.other_node_ids:
            raft.become_pre_candidate()  # a node that is alone has no leader to wait for
            while raft.last_applied < raft.log.last_index:  # and no heartbeats to send meanwhile
                raft.end_turn()

    def on_damage(self, problem: str) -> None:
        if not self.node.other_node_ids:
            raise SystemExit(f"{problem}. There is no peer to recover from; {SEE_RESTORING}.")
        self.node.log(f"{problem}. It will be moved to a subfolder when the node rejoins")
        self.is_damaged = True
        self.recover()

    def recover(self) -> None:
        node, server = self.node, self.server
        node.log("has no state yet; to start or to recover, it needs a reply from every node")
        # Maelstrom injects no faults before init_ok, so none can prevent the first start.
        node.delay_init_ok(lambda: server.raft and server.raft.role.leader, MAX_INIT_DELAY)
        self.recovery = Recovery(node, self.is_damaged, self.on_recovered)
        # Maelstrom starts the first node last, and mutes a node that sends to one that does not
        # exist yet. So the others wait until they are probed, or for a while.
        if node.node_id == node.node_ids[0]:
            self.recovery.start()
        else:
            node.after(FIRST_PROBE_DELAY, self.recovery.start)

    def on_recovered(self, state: HardState) -> None:
        self.recovery, self.is_damaged = None, False
        raft = self.server.start(self.storage, state, Log())
        is_new_cluster = state == HardState()
        if not is_new_cluster:
            raft.note("follower, rejoined with an empty log")
        if raft.has_caught_up():  # otherwise `Raft.end_turn` logs it, once the entries have arrived
            raft.note("has caught up, since the cluster has no entries yet")
        if is_new_cluster and self.node.node_id == self.node.node_ids[0]:
            raft.become_pre_candidate()  # a new cluster has no leader to wait for

    def on_probe(self, msg: Message) -> None:
        require_peer(self.node, msg)
        if raft := self.server.raft:
            if isinstance(raft.role, Leader):
                raft.role.forget(msg["src"])
            position = raft.log.last if raft.has_caught_up() else None
            status = Status(self.process_id, self.is_damaged, raft.term, position)
        else:
            assert self.recovery
            self.recovery.start()
            status = Status(self.process_id, self.is_damaged, self.recovery.highest_term)
        self.node.reply(msg, {"type": "probe_res", **status._asdict()})


def restore_cluster(source: Path, folder: Path) -> None:
    """Writes a file for each node, with the term, snapshot and log of `source`. Exits on errors.

    The cluster then holds what that file held, and any other write is lost. With files of different
    ages, some nodes would have forgotten votes and acknowledgements that others still count on.
    Equal logs are a legal state of Raft: any next leader has all the entries, and commits them.
    """
    try:
        records = RecordFile(source, "rb").read()
        nodes = list(nodes_in_header(next(records, {})))
        storages = [FileStorage(node, folder, RESTORE_HINT) for node in nodes]
        state, log = storages[0].parse(records)
    except BlockingIOError:
        raise SystemExit(f"{source} is locked by a running node; {SEE_RESTORING}.") from None
    except Exception as error:  # even a file with correct checksums may hold anything
        hint = "Pass a readable, intact file that a node with this version of raft.py wrote."
        raise SystemExit(f"Cannot restore {source}: {str(error) or repr(error)}. {hint}") from None

    for storage in storages:  # lock all first: a node may be running there, without a file yet
        with storage.exit_on_error():
            folder.mkdir(parents=True, exist_ok=True)
            for name in os.listdir(folder):
                if name.endswith((".raft", ".raft.new")):
                    raise SystemExit(f"{folder / name} exists. Restore into a new, empty folder.")
            storage.lock()
    for storage in storages:
        for number, chunk in enumerate(log.snapshot.chunks):
            storage.add_chunk(number, chunk)
        storage.save(HardState(state.term), log)

    if log.last < state.vote_floor:
        print(f"Warning: {source} lacks data, because its node had not caught up after a repair.")
    ids = ", ".join(node.node_id for node in nodes)
    print(f"Restored {ids} in {folder}, up to term {log.last.term}, index {log.last_index}")


def nodes_in_header(header: Body) -> Iterator[Node]:
    """Yields the nodes that a file's first record lists, as if after init. Raises ValueError."""
    if header.get("format") != FILE_FORMAT:
        raise ValueError(f"its format is {header.get('format')!r}, not {FILE_FORMAT}")
    ids: Any = header.get("nodes")
    are_names = type(ids) is list and all(id and type(id) is str for id in ids)
    if not (are_names and header.get("node") in ids and len(set(ids)) == len(ids)):
        raise ValueError(f"its header does not list valid node ids: {shorten(encode(header))}")
    for id in ids:
        node = Node()
        node.node_id, node.node_ids = id, ids
        yield node


# ==================================================================================================
# Part 5: helpers
# ==================================================================================================

# Limits on clients. Sizes are in bytes of JSON.
MAX_REQUEST_SIZE = 100_000
MAX_VALUE_SIZE = 100_000
MAX_REPLY_SIZE = 500_000
MAX_TXN_LENGTH = 1_000
MAX_NESTING = 100  # levels of lists and objects; Python's json module fails near 1,000
MAX_INTEGER_KEY = 2**64  # larger ones could all be given the same hash


def transact(state: Map, txn: list[Any]) -> tuple[Map, Body]:
    """Applies a list of ["r", key, null], ["w", key, value] and ["append", key, element].

    Returns the resulting Map and the reply. If that is an error, no operation has taken effect.
    """
    map = state.map
    results = []
    size = 0  # of the results, and of the lists that were appended to
    for f, k, v in txn:
        if f == "r":
            v = map.get(k)
        elif f == "w":
            map |= {k: v}
        else:
            old = map.get(k)
            if not isinstance(old, list | None):
                key = shorten(encode(k))
                text = f"cannot append to key {key}: its value {brief(old)} is not a list"
                return state, RPCError.malformed_request(text).to_json()

            new = [v] if old is None else [*old, v]
            value_size = len(encode(new))
            if value_size > MAX_VALUE_SIZE:
                text = f"the list at key {shorten(encode(k))} would exceed {MAX_VALUE_SIZE:,} bytes"
                return state, RPCError.abort(text).to_json()
            map |= {k: new}
            size += value_size  # an append costs as much as a read of its list

        result = [f, k, v]
        results.append(result)
        size += len(encode(result)) + 1  # with its comma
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


def brief(value: Any) -> str:
    """Formats a value for an error message, in a time that does not depend on its size.

    A string, an integer, a boolean or null appears as in the tutorial's Ruby, up to 100 characters.
    """
    if type(value) in CONTAINERS and value:
        return "[...]" if type(value) is list else "{...}"
    if value is None:
        return ""
    return shorten(str(value) if type(value) in (str, int) else encode(value))


HASH_BITS = 64
BITS_PER_LEVEL = 5
BRANCH_WIDTH = 2**BITS_PER_LEVEL
MAX_LEAF_ITEMS = 64  # a larger leaf is split, unless its path has used up the hash

TrieNode = Any  # a leaf (a dict of items), or a branch (a list of BRANCH_WIDTH nodes)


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

    def __repr__(self) -> str:
        return "{" + ", ".join(f"{key!r}: {value!r}" for key, value in self.pairs()) + "}"

    def pairs(self) -> Iterator[tuple[Any, Any]]:
        """Yields the keys with their values, in an order that differs between processes."""
        nodes = [self.root]
        while nodes:
            node = nodes.pop()
            if type(node) is list:
                nodes += node
            else:
                for stored_key, value in node.items():
                    key = stored_key[0] if type(stored_key) is tuple else stored_key
                    yield key, value

    def leaf(self, key: Any) -> TrieNode:
        node = self.root
        bits = hash(key)
        while type(node) is list:
            node = node[bits % BRANCH_WIDTH]
            bits >>= BITS_PER_LEVEL
        return node


class TrieBuilder:
    """Builds a large Trie in steps. Nobody else has its nodes yet, so it need not copy them."""

    def __init__(self) -> None:
        self.root: TrieNode = {}

    def update(self, pairs: Iterable[tuple[Any, Any]]) -> None:
        for key, value in pairs:
            self.root = trie_insert(self.root, key, value, in_place=True)

    def build(self) -> Trie:
        return Trie(self.root)


def trie_insert(root: TrieNode, key: Any, value: Any, in_place: bool = False) -> TrieNode:
    """Returns the root of a trie with this item. Only `TrieBuilder` may pass `in_place`."""
    key = (key,) if type(key) is bool else key
    top = [root]  # lets the root be replaced like any other node
    parent, slot = top, 0
    shift = 0  # how many bits of the hash the path has used
    while True:
        if not in_place:
            parent[slot] = parent[slot].copy()
        node = parent[slot]
        if type(node) is dict:
            break
        parent = node
        slot = (hash(key) >> shift) % BRANCH_WIDTH
        shift += BITS_PER_LEVEL

    node[key] = value
    if len(node) > MAX_LEAF_ITEMS and shift < HASH_BITS:
        parent[slot] = split_leaf(node, shift)
    return top[0]


def split_leaf(leaf: TrieNode, shift: int) -> TrieNode:
    """Returns a branch with the items of a leaf whose path has used `shift` bits of the hash."""
    branch: list[TrieNode] = [{} for _ in range(BRANCH_WIDTH)]
    for key, value in leaf.items():
        slot = (hash(key) >> shift) % BRANCH_WIDTH
        branch[slot][key] = value
    return branch


# Validation of requests

CONTAINERS = (list, dict)
encode_sorted = json.JSONEncoder(separators=(",", ":"), sort_keys=True, check_circular=False).encode


class Request(NamedTuple):
    """A client's request that is known to be valid."""

    client: str
    op: Body  # with its msg_id, and without unknown fields
    digest: str | None  # of the client and the op, so a retry has the same; None if it only reads
    size: int  # in bytes


def parse_request(msg: Message) -> Request:
    """Raises error 12 if a request is malformed. Applying any other request cannot raise."""
    client = msg["src"]
    op = parse_op(msg["body"])

    if op["type"] == "read":  # the most common request; a single string is much quicker to encode
        size = len(encode(f"{client}{op['key']}"))
        digest = None
    else:
        text = encode_sorted([client, op]).encode()
        size = len(text)
        only_reads = op["type"] == "txn" and all(f == "r" for f, _, _ in op["txn"])
        digest = None if only_reads else blake2b(text, digest_size=12).hexdigest()

    if size > MAX_REQUEST_SIZE:
        problem = f"the request has {size:,} bytes; the limit is {MAX_REQUEST_SIZE:,}"
        raise RPCError.malformed_request(problem)
    return Request(client, op, digest, size)


def parse_op(body: Body) -> Body:
    """Returns the body without unknown fields. Raises error 12 if a field is missing or invalid."""
    op = {"type": body["type"], "msg_id": body.get("msg_id")}
    for name in FIELDS[body["type"]]:
        if name not in body:
            raise RPCError.malformed_request(f"the field '{name}' is missing")
        op[name] = body[name]
        if type(op[name]) in CONTAINERS:
            check_extent(name, op[name])  # first, since the later steps recurse

    if op["type"] == "txn":
        check_txn(op["txn"])
    else:
        check_key(op.get("key"))  # an operation need not have one
    return op


def check_extent(name: str, value: Any) -> None:
    """Rejects a list or an object that is too deep or too large, without reading all of it."""
    level = [value]  # the lists and objects at one depth
    items = 0
    for _ in range(MAX_NESTING):
        items += sum(map(len, level))
        if items > MAX_REQUEST_SIZE:
            raise RPCError.malformed_request(f"'{name}' has over {MAX_REQUEST_SIZE:,} bytes")
        children: list[Any] = []
        for container in level:
            children += container.values() if type(container) is dict else container
        level = [child for child in children if type(child) in CONTAINERS]
        if not level:
            return
    raise RPCError.malformed_request(f"'{name}' is nested over {MAX_NESTING} levels deep")


def check_key(key: Any) -> None:
    if type(key) in CONTAINERS or (type(key) is int and abs(key) >= MAX_INTEGER_KEY):
        text = "a key cannot be a list, an object or an integer of over 64 bits"
        raise RPCError.malformed_request(f"{text}: {shorten(repr(key))}")


def check_txn(txn: Any) -> None:
    if type(txn) is not list or len(txn) > MAX_TXN_LENGTH:
        text = f"txn must be a list of at most {MAX_TXN_LENGTH:,} operations"
        raise RPCError.malformed_request(f"{text}, not {shorten(repr(txn))}")
    for micro_op in txn:
        match micro_op:
            case ["r" | "w" | "append", key, _]:
                check_key(key)
            case _:
                text = 'expected ["r", "w" or "append", key, value]'
                raise RPCError.malformed_request(f"{text}, not {shorten(repr(micro_op))}")


T = TypeVar("T", bound=NamedTuple)


def from_body(cls: type[T], body: Body) -> T:
    """Returns the fields of a peer's message as a named tuple."""
    return cls._make(body[name] for name in cls._fields)


# The program


def configure_gc() -> None:
    """Avoids full collections, which would stall a large store. Its data has no cycles."""
    gc.set_threshold(20_000, 1, 1_000_000)


def data_folder(text: str) -> Path:
    """Returns the absolute path of a node's --data-dir. Exits if a later start could mistake it."""
    if not text:  # as from a shell variable that is not set
        hint = 'Pass the same folder as before. A new cluster can use --data-dir "$PWD/data"'
        raise SystemExit(f"--data-dir or $MAELSTROM_DATA_DIR is empty. {hint}, or --in-memory.")
    path = Path(expanduser(text))
    temporary_folders = "/tmp", os.environ.get("TMPDIR") or "/tmp"
    if not path.is_absolute() and os.getcwd() in map(realpath, temporary_folders):
        raise SystemExit(
            f"--data-dir {text} is relative, and the node runs in {os.getcwd()}, as it does under "
            "Maelstrom. A later run would find this one's files there. Pass an absolute path. For "
            'a test, --data-dir "$(mktemp -d)" gives each run a new, empty folder. With --search '
            "or --test-count, use the workbench's --data-dirs instead."
        )
    return path.absolute()


def argument_parser() -> ArgumentParser:
    parser = ArgumentParser(description="Runs one node of the key-value store. See README.md.")
    add = parser.add_argument
    add(
        "--unreplicated",
        action="store_true",
        help="run the tutorial's first chapter: no Raft, no files",
    )
    add(
        "--data-dir",
        metavar="DIR",
        help="keep the node's state in DIR, across restarts; all nodes may share it. The default "
        "is $MAELSTROM_DATA_DIR. Without either, the state is in memory only",
    )
    add("--in-memory", action="store_true", help="write no files, even if a folder is given")
    add("--restore", metavar="FILE", action="append", help="restore a cluster into DIR, and exit")
    return parser


def main() -> None:
    parser = argument_parser()
    args = parser.parse_args()
    configure_gc()

    if args.restore:
        if len(args.restore) > 1 or not args.data_dir or args.in_memory or args.unreplicated:
            parser.error("to restore, pass one --restore FILE, --data-dir NEW, and no other option")
        restore_cluster(Path(args.restore[0]), Path(expanduser(args.data_dir)).absolute())
        return
    if args.unreplicated and args.data_dir is not None:
        raise SystemExit(
            f"--unreplicated writes no files, so it would keep nothing in {args.data_dir!r}. "
            "Remove either --unreplicated or --data-dir."
        )

    data_dir = os.environ.get("MAELSTROM_DATA_DIR") if args.data_dir is None else args.data_dir
    node = Node()
    node.fail_stop = True  # Raft tolerates a node that stops, but not one that is half-updated
    if args.unreplicated:
        Server(node)
    elif args.in_memory or data_dir is None:
        Startup(ReplicatedServer(node), folder=None)
    else:
        Startup(ReplicatedServer(node), data_folder(data_dir))
    node.main()


if __name__ == "__main__":
    main()

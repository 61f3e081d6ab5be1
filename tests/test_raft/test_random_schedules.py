"""Runs raft.py under random schedules of messages and faults, and checks it after every turn.

The soak sees only messages. This test looks inside the nodes, so it sees a violation long before a
client would. It has three parts:

1. The invariants: what Raft and the store promise. Section numbers refer to the Raft paper.
2. The model: an independent key-value store, and a record of what the nodes have done.
3. The schedule: a cluster that checks the invariants, and the random steps that drive it.

A seed determines its whole run. Some bugs need a few hundred seeds, so to run more than usual:

    SCHEDULE_SEEDS=2000 make test ARGS=tests/test_raft/test_random_schedules.py
"""

from __future__ import annotations

import json
import math
import os
import shlex
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

import raft as raft_module  # for the constants, which a test may patch
from node import Body, Message, shorten
from raft import LOG_START, NO_OP, Command, Entry, HardState, Leader, Position, Raft
from tools.cluster import READ, RaftCluster, role_of, write
from tools.world import InProcessNode
from workbench.run.virtual_node import Exited

# ==================================================================================================
# Part 1: the invariants. They only read.
# ==================================================================================================

# During each turn


@contextmanager
def a_node_never_exits(node_id: str) -> Iterator[None]:
    """No schedule makes a node crash, or fail one of raft.py's own assertions."""
    try:
        yield
    except Exited as error:
        raise AssertionError(f"a_node_never_exits is violated: {node_id} raised {error}") from error


# After each turn, unless the node is still recovering from the loss of its file


def a_vote_never_changes(turn: Turn, record: Record) -> None:
    """A node votes for at most one candidate in a term, and never takes that back (section 5.2)."""
    for term, votes in record.votes[turn.node_id].items():
        assert len(set(votes)) <= 1, f"{turn.node_id} voted for {votes} in term {term}"


def a_lost_vote_is_not_cast_again(turn: Turn, record: Record) -> None:
    """A node that has lost its file cannot vote in a term that its peers had reached by then."""
    raft = turn.raft
    if lost_term := record.lost_terms.get(turn.node_id):
        first_open_term = raft.term if raft.voted_for is None else raft.term + 1
        assert first_open_term > lost_term, (
            f"{turn.node_id} lost its file in term {lost_term}, but can vote in {first_open_term}"
        )


def a_vote_goes_to_an_up_to_date_log(turn: Turn, record: Record) -> None:
    """A node votes only for a log that is at least as up-to-date as its own (section 5.4.1)."""
    own = voting_position(turn.raft)
    if own == turn.start.voting_position:  # otherwise it is unknown which log it had when it voted
        for last in record.voted_logs:
            assert last >= own, f"{turn.node_id} is at {own}, but voted for a log at {last}"


def a_leader_was_elected_by_a_majority(turn: Turn, record: Record) -> None:
    """A leader has the votes of a majority, all cast in its own term (section 5.2)."""
    if isinstance(turn.raft.role, Leader):
        voters = record.voters[turn.node_id, turn.raft.term]
        assert len(voters) > len(record.node_ids) / 2, (
            f"{turn.node_id} leads term {turn.raft.term} with the votes of {sorted(voters)}"
        )


def a_term_has_at_most_one_leader(turn: Turn, record: Record) -> None:
    """Election Safety: at most one leader is elected in a term (section 5.2)."""
    leaders = record.leaders[turn.raft.term]
    assert len(leaders) <= 1, f"{sorted(leaders)} have all led term {turn.raft.term}"


def a_node_commits_only_what_it_has(turn: Turn, record: Record) -> None:
    """The commit index is never beyond the end of the log (figure 2)."""
    raft = turn.raft
    assert raft.commit_index <= raft.log.last_index, (
        f"{turn.node_id} committed index {raft.commit_index}, but its log ends at {raft.log.last}"
    )


def the_commit_index_never_decreases(turn: Turn, record: Record) -> None:
    """Only a restart makes a node forget that an entry is committed (figure 2)."""
    before, after = turn.start.commit_index, turn.raft.commit_index
    assert after >= before, f"{turn.node_id} lowered its commit index from {before} to {after}"


def a_follower_has_what_match_index_says(turn: Turn, record: Record) -> None:
    """A follower has its leader's entries up to match_index (section 5.3)."""
    for leader_id, leader in turn.rafts.items():
        if not isinstance(leader.role, Leader):
            continue
        for peer, progress in leader.role.progress.items():
            follower = turn.rafts.get(peer)
            if follower is None or follower.term > leader.term:
                continue  # it has lost its file, or a later leader may have replaced the entries
            index = progress.match_index
            expected, found = record.entry_of(leader, index), record.entry_of(follower, index)
            assert found == expected, (
                f"{leader_id} has match_index {index} for {peer}, which has {found}, not {expected}"
            )


def a_majority_has_the_committed_entries(turn: Turn, record: Record) -> None:
    """A majority has each committed entry (section 5.3). By Log Matching, the last will do.

    A node that has lost its file still counts, as long as it cannot vote for a log without it.
    """
    last = record.model.last
    lacking = [
        node_id
        for node_id, raft in turn.rafts.items()
        if not record.has_all_committed(raft) and raft.vote_floor < last
    ]
    assert len(lacking) < len(record.node_ids) / 2, f"{lacking} lack the committed entry at {last}"


def an_old_entry_is_not_committed_by_counting(turn: Turn, record: Record) -> None:
    """A mere majority commits only an entry of the leader's own term (section 5.4.2, figure 8)."""
    last, term = record.model.last, turn.start.term
    if turn.has_committed and last.term != term:
        lacking = [id for id, raft in turn.rafts.items() if not record.has_all_committed(raft)]
        assert not lacking, f"{turn.node_id} committed {last} in term {term}, without {lacking}"


def a_leader_has_the_committed_entries(turn: Turn, record: Record) -> None:
    """Leader Completeness: a leader has all entries committed up to its term (section 5.4)."""
    raft, last = turn.raft, record.model.last
    if isinstance(raft.role, Leader) and raft.term >= last.term:
        assert record.has_all_committed(raft), (
            f"{turn.node_id} leads term {raft.term} without the committed entry at {last}"
        )


def committed_entries_agree(turn: Turn, record: Record) -> None:
    """State Machine Safety: all nodes commit the same entry at an index (section 5.4.3)."""
    log, committed = turn.raft.log, record.model.entries
    for index in range(log.base + 1, turn.raft.commit_index + 1):
        assert log[index] == committed[index], (
            f"{turn.node_id} has {log[index]} at index {index}, but {committed[index]} is committed"
        )


def a_snapshot_ends_at_a_committed_entry(turn: Turn, record: Record) -> None:
    """A snapshot replaces only committed entries, and keeps the term of the last (section 7)."""
    last = turn.raft.log.snapshot.last
    committed = record.model.entries
    assert last.log_index < len(committed) and committed[last.log_index].term == last.term, (
        f"the snapshot of {turn.node_id} ends at {last}, which is not a committed entry"
    )


def a_map_agrees_with_the_model(turn: Turn, record: Record) -> None:
    """A node has applied only committed requests, in order, and each of them once (section 8)."""
    index = turn.raft.last_applied
    assert index <= record.model.last.log_index, f"{turn.node_id} applied uncommitted entry {index}"
    expected = record.model.states[index]
    assert turn.state == expected, f"{turn.node_id} has {turn.state} at {index}, not {expected}"


def a_refused_write_is_never_committed(turn: Turn, record: Record) -> None:
    """Error 11 is definite: a write that got it on every attempt never takes effect."""
    for id in record.refused:
        assert id not in record.model.results, f"{id}, {record.requests[id]}, is committed anyway"


TURN_INVARIANTS = [
    a_vote_never_changes,
    a_lost_vote_is_not_cast_again,
    a_vote_goes_to_an_up_to_date_log,
    a_leader_was_elected_by_a_majority,
    a_term_has_at_most_one_leader,
    a_node_commits_only_what_it_has,
    the_commit_index_never_decreases,
    a_follower_has_what_match_index_says,
    a_majority_has_the_committed_entries,
    an_old_entry_is_not_committed_by_counting,
    a_leader_has_the_committed_entries,
    committed_entries_agree,
    a_snapshot_ends_at_a_committed_entry,
    a_map_agrees_with_the_model,
    a_refused_write_is_never_committed,
]

# After each reply to a client, unless it says that the request timed out or was refused


def a_reply_agrees_with_the_model(reply: Reply, record: Record) -> None:
    """A write has one result. A read sees all that was committed before it began (section 8)."""
    request = record.requests.get(reply.request)
    assert request, f"{reply.node_id} answered {reply.request}, which nobody has sent"
    expected = record.model.allowed_results(reply.request, request)
    assert reply.result in expected, (
        f"{reply.node_id} answered {reply.request}, {request.op}, with {reply.result}, "
        f"but the model allows only {expected}"
    )


def a_reply_without_the_log_is_confirmed(reply: Reply, record: Record) -> None:
    """A node answers without the log only once it has heard from half of the nodes (section 8).

    Every majority includes one of those, so no other leader can have committed anything unnoticed.
    The node itself counts, and so does each message that was sent after the request began.
    """
    if reply.request not in record.model.results:
        began_in = record.requests[reply.request].began_in
        peers = [peer for peer, turn in record.heard[reply.node_id].items() if turn >= began_in]
        assert 1 + len(peers) >= len(record.node_ids) / 2, (
            f"{reply.node_id} answered {reply.request} after hearing only from {peers}"
        )


REPLY_INVARIANTS = [a_reply_agrees_with_the_model, a_reply_without_the_log_is_confirmed]

# After a restart


def a_restart_keeps_the_hard_state(node_id: str, old: Raft, new: Raft | None) -> None:
    """The term and the vote are persistent (figure 2), and so is the vote floor."""
    assert new, f"{node_id} could not load its file"
    before = HardState(old.term, old.voted_for, old.vote_floor)
    after = HardState(new.term, new.voted_for, new.vote_floor)
    assert after == before, f"{node_id} had {before}, but restarted with {after}"


def a_restart_keeps_the_log(node_id: str, old: Raft, new: Raft) -> None:
    """The log is persistent (figure 2), except for the entries that a snapshot has replaced."""
    assert new.log.last == old.log.last, f"{node_id} had {old.log.last}, but now {new.log.last}"
    base = max(old.log.base, new.log.base)
    before, after = old.log.after(base), new.log.after(base)
    assert after == before, f"after index {base}, {node_id} had {before}, but now has {after}"


RESTART_INVARIANTS = [a_restart_keeps_the_hard_state, a_restart_keeps_the_log]

# While messages are delivered. Without these, some bugs would make the test run forever.


def messages_do_not_multiply(node_id: str, count: int) -> None:
    """Nodes resend at a limited rate, so the network never holds a flood of messages."""
    assert count <= MAX_UNDELIVERED, f"{count} messages are undelivered after a turn of {node_id}"


def an_exchange_of_messages_ends(in_flight: list[Envelope]) -> None:
    """Replies lead to progress. For example, a leader goes back after a rejection (section 5.3)."""
    assert not in_flight, f"after {MAX_EXCHANGE_LENGTH} turns, it goes on with {in_flight[0]}"


# Some time after the faults have ended


def all_nodes_catch_up(cluster: CheckedCluster) -> None:
    """All nodes follow one leader, and have applied its whole log (section 5.6)."""
    assert cluster.is_settled(), "; ".join(map(cluster.describe, cluster.ids))


def every_new_request_is_answered(first_turn: int, record: Record) -> None:
    """Each node serves its clients, and they need no retry."""
    unanswered = record.unanswered_since(first_turn)
    assert not unanswered, f"no result for {unanswered}"


# ==================================================================================================
# Part 2: the model
# ==================================================================================================

TIMEOUT, UNAVAILABLE, KEY_DOES_NOT_EXIST, PRECONDITION_FAILED = 0, 11, 20, 22  # error codes

State = dict[str, str]  # keys and values as JSON, because Python would take true for 1
to_json = lru_cache(typed=True)(json.dumps)  # cached, since each turn encodes a whole Map


class RequestId(NamedTuple):
    """Identifies a request, together with its retries."""

    sender: str
    msg_id: int


class Result(NamedTuple):
    """The body of a reply, without the text of an error."""

    type: str
    value: str | None = None  # as JSON
    code: int | None = None


def apply(state: State, op: Body) -> tuple[State, Result]:
    """The specification of the store: returns the state after an operation, and its result."""
    key = to_json(op["key"])
    if op["type"] == "write":
        return state | {key: to_json(op["value"])}, Result("write_ok")
    if key not in state:
        return state, Result("error", code=KEY_DOES_NOT_EXIST)
    if op["type"] == "read":
        return state, Result("read_ok", state[key])
    if state[key] != to_json(op["from"]):
        return state, Result("error", code=PRECONDITION_FAILED)
    return state | {key: to_json(op["to"])}, Result("cas_ok")


class Model:
    """A single store that follows the committed log. Index 0 stands for the empty log."""

    def __init__(self) -> None:
        self.entries = [Entry(0, NO_OP)]
        self.states: list[State] = [{}]  # after each of the entries
        self.versions: list[State] = [{}]  # after each request, since an entry may have several
        self.results: dict[RequestId, Result] = {}  # of the committed requests
        self.last = LOG_START  # the position of the last entry

    def commit(self, entry: Entry, requests: dict[RequestId, Request]) -> None:
        """Applies the entry's requests once, and only as their clients sent them."""
        state = self.states[-1]
        for id in request_ids(entry):
            if id in requests and id not in self.results:
                state, self.results[id] = apply(state, requests[id].op)
                self.versions.append(state)
        self.last = Position(entry.term, len(self.entries))
        self.entries.append(entry)
        self.states.append(state)

    def allowed_results(self, id: RequestId, request: Request) -> list[Result]:
        """A read or a failed cas needs no entry, and may see any state since it began."""
        if id in self.results and request.op["type"] != "read":
            return [self.results[id]]
        results = [apply(state, request.op)[1] for state in self.versions[request.version :]]
        return [result for result in dict.fromkeys(results) if result.type in ("read_ok", "error")]


def request_ids(entry: Entry) -> list[RequestId]:
    if entry.command == NO_OP:
        return []
    command = Command(*json.loads(entry.command))
    return [RequestId(client, op["msg_id"]) for client, op, _digest in command.requests]


class Request(NamedTuple):
    """A request's first attempt."""

    op: Body
    node_id: str
    began_in: int  # the number of the turn
    version: int  # the model's latest one at that time


class Reply(NamedTuple):
    """A node's reply to a client."""

    node_id: str
    request: RequestId
    result: Result

    @property
    def is_served(self) -> bool:
        return self.result.code not in (TIMEOUT, UNAVAILABLE)


class Envelope(NamedTuple):
    """A message, and when it was sent."""

    message: Message
    sent_in: int  # the number of the turn

    @property
    def dest(self) -> str:
        return str(self.message["dest"])

    def __str__(self) -> str:
        body = self.message["body"]
        names = [name for name in body if name not in ("type", "election_timeout")]
        fields = " ".join(f"{name}={shorten(json.dumps(body[name]), 16)}" for name in names)
        return f"{self.message['src']} -> {self.dest} (turn {self.sent_in}) {body['type']} {fields}"


def voting_position(raft: Raft) -> Position:
    """Returns where a node's log ends. During a repair, its vote floor takes its place."""
    return max(raft.log.last, raft.vote_floor)


class TurnStart(NamedTuple):
    """What the invariants need to know of a node just before its turn."""

    term: int = 0
    commit_index: int = 0
    voting_position: Position = LOG_START


def start_of_turn(raft: Raft | None) -> TurnStart:
    if not raft:
        return TurnStart()
    return TurnStart(raft.term, raft.commit_index, voting_position(raft))


class Turn(NamedTuple):
    """A node just after its turn."""

    node_id: str
    raft: Raft
    state: State  # its Map
    start: TurnStart
    has_committed: bool  # whether it committed an entry that no node had committed before
    rafts: dict[str, Raft]  # of all nodes that have their state


class Record:
    """What the nodes and their clients have done so far. It checks nothing."""

    def __init__(self, node_ids: list[str]) -> None:
        self.node_ids = node_ids
        self.model = Model()

        # Elections
        self.votes = {id: defaultdict[int, list[str | None]](list) for id in node_ids}  # by term
        self.voters = defaultdict[tuple[str, int], set[str]](set)  # by candidate and term
        self.leaders = defaultdict[int, set[str]](set)  # by term
        self.lost_terms: dict[str, int] = {}  # its peers' highest term when a node lost its file
        self.vote_requests: dict[RequestId, Position] = {}  # where each candidate's log ended
        self.voted_logs: list[Position] = []  # the same, for the votes cast in the current turn

        # By receiver and sender: the turn in which the newest received message was sent
        self.heard: dict[str, dict[str, int]] = {id: {} for id in node_ids}

        # Clients
        self.requests: dict[RequestId, Request] = {}
        self.unrefused_attempts = Counter[RequestId]()
        self.refused: set[RequestId] = set()  # the requests that got error 11 on every attempt
        self.answered: set[RequestId] = set()  # the requests that were served

    def entry_of(self, raft: Raft, index: int) -> Entry | None:
        """Returns a node's entry, if it has one. Its snapshot stands for the committed entries."""
        if index > raft.log.last_index:
            return None
        return raft.log[index] if index > raft.log.base else self.model.entries[index]

    def has_all_committed(self, raft: Raft) -> bool:
        return self.entry_of(raft, self.model.last.log_index) == self.model.entries[-1]

    def unanswered_since(self, turn: int) -> dict[RequestId, Request]:
        return {
            id: request
            for id, request in self.requests.items()
            if request.began_in >= turn and id not in self.answered
        }

    def on_turn_start(self, envelopes: Sequence[Envelope]) -> None:
        self.voted_logs.clear()
        for envelope in envelopes:
            sender = envelope.message["src"]
            if sender in self.node_ids:
                heard = self.heard[envelope.dest]
                heard[sender] = max(heard.get(sender, 0), envelope.sent_in)
            else:
                self.on_attempt(envelope)

    def on_attempt(self, envelope: Envelope) -> None:
        op = envelope.message["body"]
        id = RequestId(envelope.message["src"], op["msg_id"])
        request = Request(op, envelope.dest, envelope.sent_in, len(self.model.versions) - 1)
        self.requests.setdefault(id, request)
        self.unrefused_attempts[id] += 1
        self.refused.discard(id)

    def on_sent_to_peer(self, message: Message) -> None:
        """Notes the votes in messages, since voted_for may change again before the turn ends."""
        sender, peer, body = message["src"], message["dest"], message["body"]
        if body["type"] == "request_vote" and not body["pre_vote"]:
            id = RequestId(sender, body["msg_id"])
            self.vote_requests[id] = Position(body["last_log_term"], body["last_log_index"])
        elif body.get("vote_granted"):
            id = RequestId(peer, body["in_reply_to"])
        else:
            return
        if id in self.vote_requests:  # otherwise it is a pre-vote
            self.on_vote(sender, body["term"], candidate=id.sender)
            self.voted_logs.append(self.vote_requests[id])

    def on_reply(self, reply: Reply) -> None:
        id = reply.request
        if reply.is_served:
            self.answered.add(id)
        elif reply.result.code == UNAVAILABLE:
            self.unrefused_attempts[id] -= 1
            if self.unrefused_attempts[id] == 0:
                self.refused.add(id)

    def on_vote(self, voter: str, term: int, candidate: str | None) -> None:
        votes = self.votes[voter][term]
        previous = votes[-1] if votes else None
        if candidate != previous:
            votes.append(candidate)
        if candidate:
            self.voters[candidate, term].add(voter)

    def on_turn_end(self, turn: Turn) -> None:
        node_id, raft = turn.node_id, turn.raft
        self.on_vote(node_id, raft.term, raft.voted_for)
        if isinstance(raft.role, Leader):
            self.leaders[raft.term].add(node_id)
        last_committed = min(raft.commit_index, raft.log.last_index)  # a bug could exceed the log
        for index in range(self.model.last.log_index + 1, last_committed + 1):
            self.model.commit(raft.log[index], self.requests)

    def on_file_lost(self, node_id: str, highest_term: int) -> None:
        self.votes[node_id].clear()
        self.lost_terms[node_id] = highest_term


# ==================================================================================================
# Part 3: the schedule
# ==================================================================================================

HOUR = 3600  # seconds between the clocks of two nodes
TRACE_LENGTH = 30  # how many of the last events a failure shows
MAX_EXCHANGE_LENGTH = 5000  # turns; a follower that is far behind needs a few hundred
# In messages. A long partition holds back the heartbeats of a whole MAX_TIMEOUT.
MAX_UNDELIVERED = max(10_000, 100 * raft_module.MAX_TIMEOUT / raft_module.MIN_TIMEOUT)


def check(invariants: Iterable[Callable[..., None]], *arguments: object) -> None:
    for invariant in invariants:
        try:
            invariant(*arguments)
        except AssertionError as error:
            evidence = str(error).partition("\n")[0]  # without pytest's explanation
            raise AssertionError(f"{invariant.__name__} is violated: {evidence}") from None


class CheckedCluster(RaftCluster):
    """A cluster that checks the invariants after each turn. Its partitions hold messages back."""

    def __init__(self, size: int, folder: Path, seed: int) -> None:
        self.turn_number = 0  # of the current turn, or between turns of the next one
        self.in_flight: list[Envelope] = []
        self.held: list[Envelope] = []  # by the partition
        self.replies: list[Reply] = []  # that the current turn has sent to clients
        self.trace = deque[Envelope | str](maxlen=TRACE_LENGTH)
        self.record = Record([f"n{number}" for number in range(size)])
        super().__init__(size, folder, seed=seed)

    def make_server(self, node_id: str, node: InProcessNode) -> raft_module.ReplicatedServer:
        node.skew = HOUR * self.ids.index(node_id)
        vars(node)["in_background"] = lambda action: action()  # a restart would leak the thread
        return super().make_server(node_id, node)

    # Turns

    def take_turn(self, node_id: str, envelopes: Sequence[Envelope] = ()) -> None:
        """Has a node handle these messages, or its timers if there are none."""
        node = self.nodes[node_id]
        start = start_of_turn(self.servers[node_id].raft)
        self.trace += envelopes
        self.record.on_turn_start(envelopes)

        with a_node_never_exits(node_id):
            if envelopes:
                node.receive(*(envelope.message for envelope in envelopes))
            else:
                node.run()
        self.trace.append(f"  after turn {self.turn_number}, {self.describe(node_id)}")
        self.turn_number += 1

        self.check_node(node_id, start)
        self.check_replies()
        check([messages_do_not_multiply], node_id, len(self.in_flight) + len(self.held))

    def check_node(self, node_id: str, start: TurnStart) -> None:
        server = self.servers[node_id]
        if not server.raft:
            return
        turn = Turn(
            node_id=node_id,
            raft=server.raft,
            state={to_json(key): to_json(value) for key, value in server.state_machine.map.pairs()},
            start=start,
            has_committed=server.raft.commit_index > self.record.model.last.log_index,
            rafts=self.rafts,
        )
        self.record.on_turn_end(turn)
        check(TURN_INVARIANTS, turn, self.record)

    def check_replies(self) -> None:
        for reply in self.replies:
            self.record.on_reply(reply)
            if reply.is_served:
                check(REPLY_INVARIANTS, reply, self.record)
        self.replies.clear()

    # The network

    def sent(self, node: InProcessNode, message: Message) -> None:
        dest, body = message["dest"], message["body"]
        if dest in self.ids:
            self.record.on_sent_to_peer(message)
            self.route(Envelope(message, self.turn_number))
        elif body["type"] != "init_ok":
            self.trace.append(Envelope(message, self.turn_number))
            value = to_json(body["value"]) if "value" in body else None
            result = Result(body["type"], value, body.get("code"))
            self.replies.append(Reply(node.node_id, RequestId(dest, body["in_reply_to"]), result))

    def route(self, envelope: Envelope) -> None:
        queue = self.held if self.lost(envelope.message) else self.in_flight
        queue.append(envelope)

    def partition(self, side: list[str]) -> None:
        """Separates these nodes from the others, in place of any earlier partition."""
        self.trace.append(f"{side} are cut off" if side else "the network heals")
        self.heal()
        for node_id in side:
            self.cut(node_id, *(other for other in self.ids if other not in side))
        envelopes = self.held + self.in_flight
        self.held, self.in_flight = [], []
        for envelope in envelopes:
            self.route(envelope)

    def in_flight_to(self, node_id: str) -> list[Envelope]:
        return [envelope for envelope in self.in_flight if envelope.dest == node_id]

    def remove(self, envelope: Envelope, reason: str) -> None:
        self.trace.append(f"{reason}: {envelope}")
        self.in_flight.remove(envelope)

    def duplicate(self, envelope: Envelope) -> None:
        self.trace.append(f"duplicated: {envelope}")
        self.in_flight.append(envelope)

    def deliver_batch(self, batch: list[Envelope]) -> None:
        for envelope in batch:
            self.in_flight.remove(envelope)
        self.take_turn(batch[0].dest, batch)

    def submit(self, node_id: str, requests: list[Message]) -> None:
        messages = [request | {"dest": node_id} for request in requests]
        self.take_turn(node_id, [Envelope(message, self.turn_number) for message in messages])

    # Time

    def advance_clock(self, node_id: str, seconds: float) -> None:
        self.trace.append(f"the clock of {node_id} advances by {seconds:.2f} s")
        self.nodes[node_id].skew += seconds
        self.take_turn(node_id)

    def run_for(self, seconds: float) -> None:
        end = self.time + seconds
        while self.time < end:
            self.run_one_interval()

    def run_until(self, condition: Callable[[], bool]) -> None:
        """Gives up after the time for several slow elections, and the turns to apply a long log."""
        end = self.time + 10 * raft_module.MAX_TIMEOUT + 300 * raft_module.MIN_TIMEOUT
        while self.time < end and not condition():
            self.run_one_interval()

    def run_one_interval(self) -> None:
        """Lets a heartbeat's time pass everywhere, and delivers what the partition lets through."""
        interval = raft_module.MIN_TIMEOUT / raft_module.HEARTBEATS_PER_TIMEOUT
        self.trace.append(f"all clocks advance by {interval:.2f} s")
        self.time += interval
        for node_id in self.ids:
            self.take_turn(node_id)
        last_turn = self.turn_number + MAX_EXCHANGE_LENGTH
        while self.in_flight and self.turn_number < last_turn:
            self.deliver_batch(self.in_flight_to(self.in_flight[0].dest))
        check([an_exchange_of_messages_ends], self.in_flight)

    # The nodes

    def restart(self, node_id: str) -> None:
        self.trace.append(f"{node_id} restarts")
        old = self.servers[node_id].raft
        with a_node_never_exits(node_id):
            self.start(node_id)
        if old:
            check(RESTART_INVARIANTS, node_id, old, self.servers[node_id].raft)

    def lose_file(self, node_id: str) -> None:
        self.trace.append(f"{node_id} loses its file")
        highest_term = max(self.rafts[peer].term for peer in self.peers(node_id))
        self.record.on_file_lost(node_id, highest_term)
        with a_node_never_exits(node_id):
            self.wipe(node_id)

    def is_repaired(self) -> bool:
        return all(server.raft and server.raft.has_caught_up() for server in self.servers.values())

    def is_settled(self) -> bool:
        leader = self.leader()
        if not (leader and self.is_repaired()):
            return False
        last_index = self.rafts[leader].log.last_index
        rafts = self.rafts.values()
        return all(raft.role.leader == leader and raft.last_applied == last_index for raft in rafts)

    def describe(self, node_id: str) -> str:
        raft = self.servers[node_id].raft
        if not raft:
            return f"{node_id} has no state"
        return (
            f"{node_id} is {role_of(raft)} in term {raft.term}: last index {raft.log.last_index}, "
            f"committed {raft.commit_index}, applied {raft.last_applied}"
        )


STEPS = 600
BURST_LENGTH = 4  # rounds of requests in `serve_normally`
MESSAGES_PER_TURN = [1, 1, 2, 20]  # at most
CLIENTS = ["c1", "c11", "c2"]  # c1 with msg_id 11 must not be taken for c11 with msg_id 1
KEYS = [1, 1, 1, 1, True]  # mostly one, so that operations conflict
VALUES = [None, 0, 1, True, "a"]


class Schedule:
    """Takes random steps, and then ends the faults and expects the cluster to serve."""

    def __init__(self, cluster: CheckedCluster, rng: Random) -> None:
        self.cluster, self.rng = cluster, rng
        self.delayed: list[Envelope] = []
        self.requests: list[Message] = []  # all so far, for retries
        self.msg_ids = Counter[str]()  # the last one of each client

    def run(self) -> None:
        for node_id in self.cluster.ids:
            self.maybe_slow_down(node_id)
        weights = self.pick_weights()
        for step in self.rng.choices(list(weights), list(weights.values()), k=STEPS):
            step()
        self.end_faults()
        self.ask_every_node()

    def pick_weights(self) -> dict[Callable[[], None], float]:
        """Some bugs need much of one fault and none of another, so each seed has its own mix."""
        one_of = self.rng.choice
        return {
            self.deliver: 60,
            self.tick: 10,
            self.send_requests: one_of([4, 8, 12]),
            self.serve_normally: one_of([0, 0.5, 1]),
            self.time_out: one_of([0, 1, 3]),
            self.depose_leader: one_of([0.3, 1, 2]),
            self.partition: one_of([0.5, 1, 2]),
            self.partition_for_long: one_of([0, 0, 0.15]),
            self.drop: one_of([0, 1, 5]),
            self.duplicate: one_of([0, 2, 5]),
            self.delay: one_of([0, 2, 5]),
            self.deliver_late: 1.5,
            self.restart: one_of([0, 1, 3]),
            self.lose_file: one_of([0, 0.5, 2]),
        }

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def any_node(self) -> str:
        return self.rng.choice(self.cluster.ids)

    def oldest_leader(self) -> str:
        """Prefers a deposed leader, which may serve stale reads, or append conflicting entries."""
        rafts = self.cluster.rafts
        leaders = [id for id, raft in rafts.items() if isinstance(raft.role, Leader)]
        return min(leaders, key=lambda id: rafts[id].term, default=self.any_node())

    def any_message(self) -> Envelope:
        """Picks a type first, or nearly every fault would hit append_entries and its replies."""
        by_type = defaultdict[str, list[Envelope]](list)
        for envelope in self.cluster.in_flight:
            by_type[envelope.message["body"]["type"]].append(envelope)
        return self.rng.choice(self.rng.choice(list(by_type.values())))

    def timeout_of(self, node_id: str) -> float:
        raft = self.cluster.servers[node_id].raft
        return raft.timer.timeout if raft else raft_module.MIN_TIMEOUT

    # Ordinary steps

    def deliver(self) -> None:
        if not self.cluster.in_flight:
            self.tick()
            return
        envelopes = self.cluster.in_flight_to(self.rng.choice(self.cluster.in_flight).dest)
        self.rng.shuffle(envelopes)
        self.cluster.deliver_batch(envelopes[: self.rng.choice(MESSAGES_PER_TURN)])

    def tick(self) -> None:
        node_id = self.any_node()
        heartbeat_interval = self.timeout_of(node_id) / raft_module.HEARTBEATS_PER_TIMEOUT
        self.cluster.advance_clock(node_id, self.rng.choice([raft_module.TICK, heartbeat_interval]))

    def send_requests(self) -> None:
        """Has one or all clients send a request to one node, perhaps with a retry."""
        clients = CLIENTS if self.chance(0.6) else [self.rng.choice(CLIENTS)]
        shared_op = self.generate_op() if self.chance(0.5) else None
        requests = [self.new_request(client, shared_op or self.generate_op()) for client in clients]
        if self.chance(0.3):
            candidates = self.requests[-len(CLIENTS) :] if self.chance(0.5) else self.requests
            requests.append(self.rng.choice(candidates))
        node_id = self.oldest_leader() if self.chance(0.4) else self.any_node()
        self.cluster.submit(node_id, requests)

    def serve_normally(self) -> None:
        """Lets the connected nodes get far ahead of any that are cut off."""
        for _ in range(BURST_LENGTH):
            self.send_requests()
            self.cluster.run_one_interval()

    def generate_op(self) -> Body:
        key = self.rng.choice(KEYS)
        old, new = self.rng.choices(VALUES, k=2)
        cas = {"type": "cas", "key": key, "from": old, "to": new}
        return self.rng.choice([{"type": "read", "key": key}, write(new, key), cas])

    def new_request(self, client: str, op: Body) -> Message:
        self.msg_ids[client] += 1
        request = {"src": client, "body": op | {"msg_id": self.msg_ids[client]}}
        self.requests.append(request)
        return request

    # Faults

    def time_out(self) -> None:
        self.expire_timer(self.any_node())

    def expire_timer(self, node_id: str) -> None:
        self.cluster.advance_clock(node_id, 2 * self.timeout_of(node_id))

    def depose_leader(self) -> None:
        """Times out all nodes but the leader, which goes on leading if it is cut off."""
        if leader := self.cluster.leader():
            self.cluster.partition([leader] if self.chance(0.6) else [])
            for peer in self.cluster.peers(leader):
                self.expire_timer(peer)

    def partition(self) -> None:
        ids = self.cluster.ids
        size = self.rng.choice([0, 0, 1, len(ids) // 2])
        self.cluster.partition(self.rng.sample(ids, size))

    def partition_for_long(self) -> None:
        """Cuts off the largest minority, for longer than MAX_TIMEOUT."""
        ids = self.cluster.ids
        self.cluster.partition(self.rng.sample(ids, (len(ids) - 1) // 2))
        self.cluster.run_for(1.1 * raft_module.MAX_TIMEOUT)
        self.send_requests()

    def drop(self) -> None:
        if self.cluster.in_flight:
            self.cluster.remove(self.any_message(), "dropped")

    def duplicate(self) -> None:
        if self.cluster.in_flight:
            self.cluster.duplicate(self.any_message())

    def delay(self) -> None:
        """Sets a message or a copy of it aside, often for several terms."""
        if self.cluster.in_flight:
            envelope = self.any_message()
            if self.chance(0.5):
                self.cluster.duplicate(envelope)
            self.cluster.remove(envelope, "delayed")
            self.delayed.append(envelope)

    def deliver_late(self) -> None:
        if self.delayed:
            envelope = self.delayed.pop(self.rng.randrange(len(self.delayed)))
            self.cluster.take_turn(envelope.dest, [envelope])

    def restart(self) -> None:
        node_id = self.any_node()
        self.cluster.restart(node_id)
        self.maybe_slow_down(node_id)

    def maybe_slow_down(self, node_id: str) -> None:
        if self.chance(0.5):
            self.cluster.apply_slowly(node_id)

    def lose_file(self) -> None:
        if self.cluster.is_repaired():  # LIMITS.md allows only one repair at a time
            node_id = self.any_node()
            self.cluster.lose_file(node_id)
            self.cluster.advance_clock(node_id, raft_module.FIRST_PROBE_DELAY)  # it starts to probe

    # The end

    def end_faults(self) -> None:
        self.cluster.partition([])
        while self.delayed:
            self.deliver_late()
        self.settle()
        # Lost heartbeats may still cause an election, until all nodes have heard of a new entry.
        self.cluster.submit(self.cluster.leader(), [self.new_request(CLIENTS[0], write(0))])
        self.settle()

    def settle(self) -> None:
        self.cluster.run_until(self.cluster.is_settled)
        check([all_nodes_catch_up], self.cluster)

    def ask_every_node(self) -> None:
        cluster, record = self.cluster, self.cluster.record
        first_turn = cluster.turn_number
        for node_id in cluster.ids:
            for op in READ, write(1):
                # These clients are new, so their requests have equal msg_ids.
                cluster.submit(node_id, [self.new_request("c3", op), self.new_request("c4", op)])
        cluster.run_until(lambda: not record.unanswered_since(first_turn))
        check([every_new_request_is_answered], first_turn, record)


SEED_COUNT = int(os.environ.get("SCHEDULE_SEEDS", "50"))
CLUSTER_SIZES = [3, 3, 3, 3, 5, 5, 4]


def patch_limits(monkeypatch: pytest.MonkeyPatch, rng: Random) -> None:
    """Makes messages tiny for some seeds, and snapshots frequent and tiny for some."""
    if rng.random() < 0.5:
        monkeypatch.setattr(raft_module, "MESSAGE_SIZE", 1)  # one command in a message
    if rng.random() < 0.6:
        monkeypatch.setattr(raft_module, "SNAPSHOT_THRESHOLD", -math.inf)  # one is always due
        monkeypatch.setattr(raft_module, "MAX_SNAPSHOT_LAG", 1)  # followers soon need one
        monkeypatch.setattr(raft_module, "CHUNK_SIZE", rng.choice([500, 1500]))


@pytest.mark.parametrize("seed", range(SEED_COUNT))
def test_the_invariants_hold(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    rng = Random(seed)
    patch_limits(monkeypatch, rng)
    monkeypatch.setattr(raft_module, "sync", lambda descriptor: None)  # no power is lost here
    cluster = CheckedCluster(rng.choice(CLUSTER_SIZES), tmp_path, seed)
    try:
        Schedule(cluster, rng).run()
    except Exception as error:
        trace = "\n".join(map(str, cluster.trace))
        command = shlex.join([sys.executable, "-m", "pytest", request.node.nodeid])
        raise AssertionError(
            f"seed {seed}: {error}\n\nThe last steps:\n{trace}\n\n"
            f"To reproduce: SCHEDULE_SEEDS={seed + 1} {command}"
        ) from error
    finally:
        cluster.kill(*cluster.ids)  # closes their files

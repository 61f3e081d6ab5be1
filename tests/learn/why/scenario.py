"""Runs a small Raft cluster through a script, and records each step.

    scenario = Scenario()  # n1, n2 and n3; n1 is leader of term 1
    scenario.play("cut n1, elect n2, write n2, read n1")
    print(*scenario.steps, sep="\\n")

Messages are delivered instantly unless the script delays them. Election Safety and State Machine
Safety are checked after every turn, and linearizability after every reply to a client. A violation
is recorded as a step, and the run continues. `Scenario` runs simple_raft.py; `RaftScenario` runs
raft.py, and adds commands for crashes, snapshots and the passage of time.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import cycle, groupby
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

import raft
from learn import simple_raft
from learn.why.narration import (
    SNAPSHOT,
    EntryView,
    Invariant,
    Kind,
    ScenarioStep,
    ServerView,
    describe_turn,
    name_entries,
    name_message,
    operation_of,
)
from node import Body, Message
from tools.cluster import BaseCluster, close_files, role_of, write
from tools.world import InProcessNode, World
from workbench.checkers.linearizable import analyse
from workbench.model.history import Op
from workbench.report.diagnostics.template import joined

UNAVAILABLE = 11  # the definite error that a server returns when it knows of no leader


class ReadResult(NamedTuple):
    """The value that a read of x returned, and the last value acknowledged before that read.

    `value` is None if x did not exist, and `acknowledged` is None if no write had succeeded.
    """

    value: int | None
    acknowledged: int | None


def _describe_reply(completion: Op) -> str:
    value, code = completion.value, completion.error
    if completion.f == "write":
        result = f"failed (error {code})" if code else "succeeded"
        return f"writing x={value} {result}"
    if code == UNAVAILABLE:
        return f"no known leader (error {code})"
    return f"x={value}" if value else "x does not exist"


class Scenario(BaseCluster[Any]):
    """Servers n1, n2, ..., and clients that write 1, 2, ... to x (key 1) and read it back.

    `module` is simple_raft.py or a mutant of it. If `elected` is set, n1 starts as leader of
    term 1. No timers fire, so servers act only on commands and messages.
    """

    def __init__(
        self, module: ModuleType = simple_raft, size: int = 3, elected: bool = True
    ) -> None:
        super().__init__([f"n{number}" for number in range(1, 1 + size)])
        self.module = module
        self.steps: list[ScenarioStep] = []

        self.delayed_types: Sequence[str] = ()
        self.delayed: list[Message] = []
        self.incoming: Body = {}  # the peer's message that a server is handling
        self.replicated: dict[str, object] = {}  # by leader: its state when it last replicated
        self.logs_at_crash: dict[str, Sequence[EntryView]] = {}
        self.false_acks: set[object] = set()  # mismatches already reported by _record_false_ack

        self.history: list[Op] = []  # client operations on x
        self.pending: dict[str, Op] = {}  # by client: the operation that awaits a reply
        self.read_node = ""  # the server that the last read was sent to
        self.last_read: ReadResult | None = None

        self.leaders: dict[int, list[str]] = {}  # by term
        self.applied: list[Any] = []  # the first entry that any server applied at each index
        # For each server, the last index at which its log was compared with `applied`.
        self.checked_index: dict[str, int] = {}

        self.start(*self.ids)
        if elected:
            self.campaign("n1")
            self.heartbeat("n1")
            self.end_setup()

    def make_server(self, node_id: str, node: InProcessNode) -> Any:
        return self.module.Raft(node)

    @property
    def rafts(self) -> dict[str, Any]:
        """The `Raft` object of each running server."""
        return self.servers

    def play(self, script: str) -> None:
        """Runs comma-separated commands. Each is a method name followed by its arguments."""
        for command in script.split(","):
            name, *args = command.split()
            getattr(self, name)(*args)

    # Commands

    def end_setup(self) -> None:
        """Replaces the steps so far with a single "became leader" step. Drops delayed messages."""
        self.steps.clear()
        self.delayed.clear()
        term = max(self.leaders)
        *_, runner_up, longest = sorted(len(self._view(id).log) for id in self.rafts)
        action = f"became leader of term {term}"
        if longest > runner_up:
            action += f", but failed to replicate its last {longest - runner_up} entries"
        self._record(Kind.ELECTED, action, *self.leaders[term])

    def start(self, *node_ids: str) -> None:
        super().start(*node_ids)
        lost: list[EntryView] = []
        for node_id in node_ids:
            self.checked_index[node_id] = 0
            self.nodes[node_id].on_drained(partial(self._end_turn, node_id))
            log = self._view(node_id).log
            lost += [entry for entry in self.logs_at_crash.get(node_id, ()) if entry not in log]

        if self.steps:
            action = f"restarted without {name_entries(lost)}" if lost else "restarted"
            self._record(Kind.FAULT, action, *node_ids)
        else:
            self._record(Kind.OTHER, "started", *node_ids)

    def kill(self, *node_ids: str) -> None:
        self.logs_at_crash |= {node_id: self._view(node_id).log for node_id in node_ids}
        super().kill(*node_ids)
        self._record(Kind.FAULT, "crashed", *node_ids)

    def cut(self, node_id: str, *others: str) -> None:
        super().cut(node_id, *others)
        names = joined(others or self.peers(node_id))
        if self.steps[-1].kind is Kind.HEAL:  # show "heal, cut" as a single change
            self.steps.pop()
            self._record(Kind.FAULT, f"now separates {node_id} from {names}", "The partition")
        else:
            self._record(Kind.FAULT, f"lost contact with {names}", node_id)

    def heal(self) -> None:
        super().heal()
        self._record(Kind.HEAL, "healed", "The partition")

    def delay(self, *types: str) -> None:
        """Holds back future messages of these types until `release`.

        Pre-votes are never held back. An append_entries is held back only if it carries an entry
        from the sender's current term.
        """
        self.delayed_types = types

    def stop_delaying(self) -> None:
        """Lets future messages through. Those that are already delayed still await `release`."""
        self.delayed_types = ()

    def release(self, *senders: str) -> None:
        """Delivers the delayed messages from these senders (by default, all), in order."""
        sources = senders or self.ids
        released = [message for message in self.delayed if message["src"] in sources]
        for _, group in groupby(released, name_message):
            copies = list(group)  # the same message, sent to several peers
            self.delayed = [message for message in self.delayed if message not in copies]
            self._record_message(Kind.RELEASE, "finally arrived", copies[0])
            for message in copies:
                self.mail.appendleft(message)
                self.step()
        self.deliver()

    def campaign(self, node_id: str) -> None:
        """Makes a server start an election for its next term. A leader steps down first."""
        server = self.rafts[node_id]
        if server.role == "leader":
            self.nodes[node_id].take_turn(server.become_follower)
        self.nodes[node_id].take_turn(server.become_candidate)
        self.deliver()

    def elect(self, node_id: str) -> None:
        """Makes a server campaign until its term exceeds that of every server it can reach.

        If a leader can still reach its followers, its heartbeats would normally prevent this
        election. To explain why they did not, a step reports that the leader stalled.
        """
        reachable = [id for id in self.rafts if not self.is_cut(node_id, id)]
        rivals = [id for id in self.rafts if id != node_id and self._view(id).role == "leader"]
        for rival in rivals:
            linked = [id for id in reachable if id != rival and not self.is_cut(rival, id)]
            has_followers = any(self._view(id).leader == rival for id in linked)
            if has_followers:
                self._record(Kind.FAULT, "stalled for longer than an election timeout", rival)

        latest = max(self.rafts[id].term for id in reachable)
        while self.rafts[node_id].term <= latest:
            self.campaign(node_id)

    def heartbeat(self, node_id: str) -> None:
        """Makes a leader send a round of heartbeats."""
        for peer in self.peers(node_id):
            self.nodes[node_id].take_turn(self.rafts[node_id].send_entries, peer)
        self.deliver()

    def write(self, node_id: str) -> None:
        """Has a new client write the next number to x."""
        value = 1 + sum(op.type == "invoke" and op.f == "write" for op in self.history)
        self._record(Kind.REQUEST, f"asked {node_id} to write x={value}", "A client")
        self._invoke(node_id, write(value))

    def write_y(self, node_id: str, value: str = "1") -> None:
        """Has a client write to y (key 2), only to take up an index in the log."""
        self._record(Kind.REQUEST, f"asked {node_id} to write y={value}", "A client")
        self.request(node_id, write(int(value), key=2), "c0")
        self.deliver()

    def read(self, node_id: str, client: str = "A client") -> None:
        """Has a client read x. `client` is the name by which the step's text refers to it."""
        self._record(Kind.REQUEST, f"asked {node_id} to read x", client)
        self.read_node = node_id
        self._invoke(node_id, {"type": "read", "key": 1})

    # Finishing a run

    def finish(self) -> None:
        """Heals the network so that waiting clients get replies, and records only the key steps."""
        start = len(self.steps)
        old_term = self.latest_term
        if self.cuts:
            self.heal()
        self.stop_delaying()
        self._settle()

        steps = self.steps[start:]
        del self.steps[start:]
        if any(step.kind is Kind.REPLY for step in steps):
            self._record_key_steps(steps, old_term)

    def _record_key_steps(self, steps: Sequence[ScenarioStep], old_term: int) -> None:
        """Records a short version of `steps`, which began when `old_term` was the latest term."""
        elected = f"became leader of term {self.latest_term}"
        if self.latest_term > old_term + 1:
            elected += " after several elections"
        for step in steps:
            if step.kind is Kind.ELECTED:
                self.steps.append(step._replace(action=elected))
            elif step.kind is Kind.STEPPED_DOWN:
                self.steps.append(step._replace(action="stepped down"))
            elif step.kind in (Kind.HEAL, Kind.REQUEST, Kind.READ_FORWARDED, Kind.REPLY):
                self.steps.append(step)

    @property
    def latest_term(self) -> int:
        return max(int(server.term) for server in self.rafts.values())

    def _settle(self) -> None:
        """If the last read failed for lack of a leader, retries it at one, elected if necessary."""
        if self.history[-1].error == UNAVAILABLE:
            candidates = cycle([id for id in self.ids if self._view(id).role != "leader"])
            while self.latest_term not in self.leaders:
                self.campaign(next(candidates))
            self.read(self.leaders[self.latest_term][0], "The client")

    # The network

    def deliver(self) -> None:
        """Delivers all messages. Leaders also replicate new entries, as their timers would.

        A leader replicates only after a change, or it would resend to an unreachable peer forever.
        """
        super().deliver()
        for node_id, server in self.rafts.items():
            state = (server.term, server.last_index, *server.next_index.values())
            if server.role == "leader" and state != self.replicated.get(node_id):
                self.replicated[node_id] = state
                self.nodes[node_id].take_turn(server.replicate)
        if self.mail:
            self.deliver()

    def step(self) -> None:
        self.incoming = self.mail[0]["body"]
        super().step()

    def sent(self, node: InProcessNode, message: Message) -> None:
        super().sent(node, message)
        src, dest, body = message["src"], message["dest"], message["body"]
        if self._should_delay(message):
            self.delayed.append(self.mail.pop())
            self._record_message(Kind.DELAY, "was delayed", message)
        if dest in self.pending:
            self._complete(src, dest, body)
        elif body.get("vote_granted") is False:
            reason = self._why_vote_denied(src, dest)
            self._record(Kind.OTHER, f"refused to vote for {dest}: {reason}", src)
        elif body.get("success") is False:
            reason = self._why_append_rejected(src, dest)
            self._record(Kind.OTHER, f"rejected {dest}'s AppendEntries: {reason}", src)
        elif body.get("success"):
            self._record_false_ack(src, dest)

    def _should_delay(self, message: Message) -> bool:
        body = message["body"]
        if body["type"] not in self.delayed_types or body.get("pre_vote") or self.lost(message):
            return False
        if "entries" not in body:
            return True
        return any(EntryView.of(entry).term == body["term"] for entry in body["entries"])

    # Recording steps

    def _record(
        self, kind: Kind, action: str, *subjects: str, violation: Invariant | None = None
    ) -> None:
        """Adds a step, or merges it into the previous one if another server just did the same."""
        if self.steps and self.steps[-1].action == action:
            if set(subjects) <= set(self.steps[-1].subjects):
                return
            if set(subjects) <= set(self.ids):
                previous = self.steps.pop()
                subjects = tuple(dict.fromkeys([*previous.subjects, *subjects]))

        servers = {id: self._view(id) if id in self.rafts else None for id in self.ids}
        delayed = [*dict.fromkeys(map(name_message, self.delayed))]
        self.steps.append(ScenarioStep(kind, subjects, action, servers, delayed, violation))

    def _record_message(self, kind: Kind, action: str, message: Message) -> None:
        """Adds a step about a delayed message, unless a copy of the message already has one."""
        name = name_message(message)
        if not any(step.kind is kind and name in step.subjects for step in self.steps):
            self._record(kind, action, name)

    def _record_false_ack(self, follower: str, leader: str) -> None:
        """Adds a step if a follower acknowledged a log prefix that differs from the leader's."""
        end = self.incoming["prev_log_index"] + len(self.incoming["entries"])
        pairs = zip(self._view(follower).log[:end], self._view(leader).log, strict=False)
        conflicts = tuple(pair for pair in pairs if pair[0] != pair[1] and SNAPSHOT not in pair)
        if not conflicts or (leader, conflicts) in self.false_acks:
            return
        self.false_acks.add((leader, conflicts))

        previous = self.steps[-1]
        if previous.kind is Kind.FALSE_ACK and previous.subjects == (follower,):
            self.steps.pop()  # superseded by the new step, which covers more of the log

        ours = name_entries([entry for entry, _ in conflicts])
        theirs = name_entries([entry for _, entry in conflicts])
        conflict = f"has {ours} where {leader} has {theirs}"
        action = f"acknowledged {leader}'s log up to index {end}, but {conflict}"
        self._record(Kind.FALSE_ACK, action, follower)

    def _why_vote_denied(self, voter_id: str, candidate_id: str) -> str:
        voter, candidate = self.rafts[voter_id], self.rafts[candidate_id]
        if candidate.term < voter.term:
            return f"term {candidate.term} is stale"
        if voter.voted_for:
            return f"it already voted for {voter.voted_for}"
        return "its own log is more up-to-date"

    def _why_append_rejected(self, follower: str, leader: str) -> str:
        term = self.rafts[leader].term
        if term < self.rafts[follower].term:
            return f"term {term} is stale"
        index = self.incoming["prev_log_index"]
        log = self._view(follower).log
        if index > len(log):
            return f"{follower} has no entry at index {index}"
        terms = f"{log[index - 1].term}, not {self.incoming['prev_log_term']}"
        return f"{follower}'s entry at index {index} has term {terms}"

    def _view(self, node_id: str) -> ServerView:
        server = self.rafts[node_id]
        return ServerView(
            role=server.role,
            term=server.term,
            vote=server.voted_for,
            leader=server.leader,
            log=tuple(map(EntryView.of, server.log[1:])),
            commit_index=server.commit_index,
            x=server.state_machine.map.get(1),
            unreachable=self._unreachable(node_id),
        )

    def _unreachable(self, node_id: str) -> tuple[str, ...]:
        return tuple(id for id in self.ids if self.is_cut(id, node_id))

    # Client operations

    def _invoke(self, node_id: str, body: Body) -> None:
        """Sends a request from a new client, and adds it to the history."""
        process = sum(op.type == "invoke" for op in self.history)
        client = f"c{process + 1}"
        op = Op(process, "invoke", body["type"], body.get("value"), time=0, index=len(self.history))
        self.pending[client] = op
        self.history.append(op)
        self.request(node_id, body, client)
        self.deliver()

        view = self._view(node_id)
        lacks_majority = 2 * len(view.unreachable) >= len(self.ids)
        if client in self.pending and view.role == "leader" and lacks_majority:
            self._record(Kind.OTHER, "could not reach a majority, so the request waited", node_id)

    def _complete(self, node_id: str, client: str, body: Body) -> None:
        """Adds a reply to the history, and checks that the history is still linearizable."""
        invocation = self.pending.pop(client)
        code = body.get("code")
        value = invocation.value or body.get("value")  # the value written, or else the value read
        type = "fail" if code else "ok"
        op = replace(invocation, type=type, value=value, index=len(self.history), error=code)
        self.history.append(op)

        if op.f == "read" and node_id != self.read_node:
            self._record(Kind.READ_FORWARDED, f"forwarded the read to {node_id}", self.read_node)
        self._record(Kind.REPLY, f"replied to the client: {_describe_reply(op)}", node_id)
        if op.f == "read":
            self._check_read(value)

    # Invariants

    def _check_read(self, value: int | None) -> None:
        writes = [op.value for op in self.history if op.f == "write" and op.type == "ok"]
        self.last_read = ReadResult(value, writes[-1] if writes else None)
        if analyse(self.history).valid is False:
            result = f"read x={value}" if value else "found no x"
            fact = f"x={writes[-1]} had been acknowledged" if writes else "that write had failed"
            self._record_violation(Invariant.LINEARIZABILITY, f"{result}, but {fact}", "The client")

    def _end_turn(self, node_id: str) -> None:
        """Records and checks what a server just did. Runs before the server's messages are sent."""
        old = self.steps[-1].servers[node_id]
        new = self._view(node_id)
        if old:
            kind, action = describe_turn(node_id, old, new)
            if action:
                self._record(kind, action, node_id)

        if new.role == "leader":
            self._check_election_safety(node_id, new.term)
        self._check_state_machine_safety(node_id, new.snapshot_index)

    def _check_election_safety(self, leader: str, term: int) -> None:
        leaders = self.leaders.setdefault(term, [])
        if leader not in leaders:
            leaders.append(leader)
            if len(leaders) > 1:
                action = f"are both leaders of term {term}"
                self._record_violation(Invariant.ELECTION_SAFETY, action, *leaders)

    def _check_state_machine_safety(self, node_id: str, snapshot_index: int) -> None:
        server = self.rafts[node_id]
        first = max(self.checked_index[node_id], snapshot_index) + 1
        for index in range(first, server.last_applied + 1):
            entry = server.log[index]
            if index > len(self.applied):
                self.applied.append(entry)
            elif (other := self.applied[index - 1]) != entry:
                ours = name_entries([EntryView.of(entry)])
                theirs = name_entries([EntryView.of(other)])
                action = f"applied {ours} at index {index}, where another server applied {theirs}"
                self._record_violation(Invariant.STATE_MACHINE_SAFETY, action, node_id)
                break
        self.checked_index[node_id] = server.last_applied

    def _record_violation(self, invariant: Invariant, action: str, *subjects: str) -> None:
        self._record(Kind.VIOLATION, action, *subjects, violation=invariant)


class RaftScenario(Scenario):
    """A scenario for raft.py or a mutant of it, with each server's files in `folder`.

    These servers never lose their disks, so they start without `Startup` and `Recovery`.
    If `pre_votes` is set, `campaign` begins with a pre-vote, and the steps show pre-votes.
    """

    def __init__(
        self,
        folder: Path,
        module: ModuleType = raft,
        size: int = 3,
        elected: bool = True,
        pre_votes: bool = False,
    ) -> None:
        self.folder, self.pre_votes = folder, pre_votes
        self.duplicated_types: Sequence[str] = ()
        self.first_request: Body = {}  # the request of client c1, which `retry` resends
        super().__init__(module, size, elected)

    def make_server(self, node_id: str, node: InProcessNode) -> Any:
        node.random = fixed_random(self.ids.index(node_id) / len(self.ids))
        node.fail_stop = True
        server = self.module.ReplicatedServer(node)
        first_state = self.module.HardState(), self.module.Log()

        def start() -> None:
            storage = self.module.FileStorage(node, self.folder)
            hard_state, log = storage.load() or first_state
            server.start(storage, hard_state, log)

        node.on_init(start)
        return server

    def close(self, node_id: str) -> None:
        if node_id in self.servers:
            close_files(self.rafts[node_id].storage)

    @property
    def rafts(self) -> dict[str, Any]:
        return {id: server.raft for id, server in self.servers.items()}

    # Commands

    def duplicate(self, *types: str) -> None:
        """Delivers future messages of these types twice: at once, and again on `release`."""
        self.duplicated_types = types

    def stop_delaying(self) -> None:
        super().stop_delaying()
        self.duplicated_types = ()

    def retry(self, node_id: str) -> None:
        """Has the first client resend its write, as if the reply had been lost."""
        action = f"retried its write of x={self.first_request['value']} at {node_id}"
        self._record(Kind.REQUEST, action, "The first client")
        self.request(node_id, self.first_request, "c1")
        self.deliver()

    def wait(self, seconds: float | str = 1) -> None:
        """Advances the clock, running timers and delivering all messages that are not delayed."""
        self.advance(float(seconds))

    def wait_for_leader(self) -> None:
        """Advances the clock until the scenario's second leader has been elected."""
        self.until(lambda: len(self.leaders) > 1)

    def compact(self, node_id: str) -> None:
        """Makes a server replace all of its applied entries with a snapshot."""
        server = self.rafts[node_id]
        with patch.object(server.snapshotter, "discardable_index", lambda: server.last_applied):
            self.nodes[node_id].take_turn(list, server.snapshotter.take())

    def campaign(self, node_id: str) -> None:
        server = self.rafts[node_id]
        action = server.become_pre_candidate if self.pre_votes else server.become_candidate
        self.nodes[node_id].take_turn(action)
        self.deliver()

    def elect(self, node_id: str) -> None:
        for server in self.servers.values():
            # Otherwise the servers would forward their earlier requests again to the new leader.
            server.forwarder.forwarded.clear()
        super().elect(node_id)

    def heartbeat(self, node_id: str) -> None:
        self.time += raft.MIN_TIMEOUT / 2
        self.nodes[node_id].take_turn(lambda: None)
        self.deliver()

    def _settle(self) -> None:
        """Waits while the servers forward the pending requests to the leader."""
        self.wait()

    # The network

    def request(self, node_id: str, body: Body, client: str = "c1") -> int:
        if body["type"] == "write" and (self.delayed_types or self.delayed):
            # A leader waits briefly before sending more entries to a follower that has not replied.
            # Advance the clock past that delay, so that this write is sent at once.
            self.time += 2 * raft.MIN_TIMEOUT / raft.UPDATES_PER_TIMEOUT
        msg_id = super().request(node_id, body, client)
        if client == "c1":
            self.first_request = {**body, "msg_id": msg_id}
        return msg_id

    def deliver(self) -> None:
        # Bypass Scenario.deliver: unlike simple_raft.py, raft.py sends new entries without a timer.
        World.deliver(self)

    def sent(self, node: InProcessNode, message: Message) -> None:
        src, dest, body = message["src"], message["dest"], message["body"]
        if body["type"] in self.duplicated_types:
            self.delayed.append(message)
            self._record_message(Kind.DELAY, "was duplicated, and the copy was delayed", message)
        elif body["type"] == "forward":
            for op in map(operation_of, body["commands"]):
                self._record(Kind.OTHER, f"forwarded x={op['value']} to {dest}", src)
        elif "vote_granted" in body and self.incoming["pre_vote"]:
            if self.pre_votes:
                verb = "granted" if body["vote_granted"] else "denied"
                self._record(Kind.OTHER, f"{verb} {dest} a pre-vote", src)
            World.sent(self, node, message)  # Scenario.sent would take it for a real vote
            return
        super().sent(node, message)

    def _view(self, node_id: str) -> ServerView:
        server = self.rafts[node_id]
        role = role_of(server)
        if role == "pre-candidate" and not self.pre_votes:
            role = "follower"
        compacted = [SNAPSHOT] * server.log.base
        entries = [EntryView.of(entry) for entry in server.log.after(server.log.base)]
        return ServerView(
            role=role,
            term=server.term,
            vote=server.voted_for,
            leader=server.role.leader,
            log=tuple(compacted + entries),
            commit_index=server.commit_index,
            x=self.servers[node_id].state_machine.map.get(1),
            unreachable=self._unreachable(node_id),
        )


def fixed_random(fraction: float) -> Any:
    """Returns a fake Random whose `uniform(a, b)` is always this fraction of the way from a to b.

    Giving each server a different fraction fixes the order in which they time out.
    """
    return SimpleNamespace(uniform=lambda a, b: a + (b - a) * fraction)

"""A small cluster of tutorial.py that follows directions, and tells in sentences what happens.

    scene = Scene()  # n1, n2 and n3; n1 leads term 1
    scene.play("cut n1, elect n2, write n2, read n1")
    print(*scene.steps, sep="\\n")

Messages need no time. After each turn of a node, properties of the paper's figure 3 are checked,
and after each answer to a client, what section 8 promises. A step says if one does not hold, and
the run goes on. `RaftScene` does the same with raft.py, and has more directions.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import cycle, groupby
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

import raft
import tutorial
from node import Body, Message
from tools.why.narration import SNAPSHOT, View, changes, join, name_of, names, refusal, shown
from tools.world import InProcessNode, World
from workbench.checkers.register import NO_VALUE, analyse
from workbench.model.history import Op

# Properties, in the paper's words (figure 3, section 8).
ONE_LEADER = "Election Safety: at most one leader can be elected in a given term."
SAME_ENTRIES = (
    "State Machine Safety: if a server has applied a log entry at a given index to its state "
    "machine, no other server will ever apply a different log entry for the same index."
)
LINEARIZABLE = (
    "Linearizability: each operation appears to execute instantaneously, exactly once, at some "
    "point between its invocation and its response."
)
NO_LEADER = 11  # the error of a server that knows none: the operation is not done


class Step(NamedTuple):
    """A sentence on what happened, and the servers after it. A crashed server is None."""

    who: Sequence[str]
    did: str
    time: float | None  # in seconds; None if it does not matter
    servers: dict[str, View | None]
    late: str  # the messages that are still on their way
    breaks: str = ""  # the property that does not hold

    def __str__(self) -> str:
        return f"{join(self.who)} {self.did}"

    @property
    def is_cause(self) -> bool:
        """Whether other steps follow from it, and it follows from none."""
        began = self.did.startswith(("asked", "crashed", "lost", "was silent", "restarted"))
        return not self.breaks and (began or self.who[0] not in self.servers)


class Scene(World):
    """Nodes n1, n2 and so on, and clients that write 1, 2 and so on to x (key 1), and read it.

    `module` is tutorial.py, perhaps without a rule. n1 leads term 1 at the beginning, if it is
    `elected`. Time stands still, so a node does only what directions and messages say.
    """

    has_clock = False  # whether times are told
    pre_votes = False  # whether pre-votes are told

    def __init__(self, module: ModuleType = tutorial, size: int = 3, elected: bool = True) -> None:
        super().__init__()
        self.module = module
        self.ids = [f"n{number}" for number in range(1, 1 + size)]
        self.rafts: dict[str, Any] = {}
        self.replicated: dict[str, Any] = {}  # by leader: what it has sent to whom
        self.appended: Body = {}  # the last message with entries, or the last heartbeat
        self.cuts: set[frozenset[str]] = set()  # pairs of nodes that do not hear each other
        self.late: Sequence[str] = ()  # types of the messages that wait for `arrive`
        self.waiting: list[Message] = []
        self.leaders: dict[int, list[str]] = {}  # by term
        self.applied: list[Any] = []  # the entries that nodes have applied, from index 1
        self.last_logs: dict[str, Sequence[tuple[int, str]]] = {}  # by node: when it was killed
        self.seen: dict[str, int] = {}  # by node: the last index that was compared with `applied`
        self.history: list[Op] = []  # what clients did with x
        self.asking: dict[str, Op] = {}  # by client: its operation, while it has no answer
        self.reader_asked = ""  # the node that got the last read
        self.steps: list[Step] = []
        self.lost = lambda message: frozenset((message["src"], message["dest"])) in self.cuts
        self.start(*self.ids)
        if elected:
            self.campaign("n1")
            self.beat("n1")
            self.begin()

    def make(self, node_id: str, node: InProcessNode) -> Any:
        """Makes the server of a node."""
        return self.module.Raft(node)

    # Directions

    def play(self, directions: str) -> None:
        """Follows directions: the methods below, each with its arguments."""
        for direction in directions.split(", "):
            name, *words = direction.split()
            getattr(self, name)(*words)

    def begin(self) -> None:
        """Tells only who leads, instead of all that happened so far. Late messages are lost."""
        self.steps.clear()
        self.waiting.clear()
        term = max(self.leaders)
        logs = {id: len(self._view(id).log) for id in self.rafts}
        alone = max(logs.values()) - sorted(logs.values())[-2]
        but = f", but nobody got its last {alone} entries" if alone else ""
        self.tell(f"led term {term}{but}", *self.leaders[term])

    def start(self, *node_ids: str) -> None:
        """Starts these nodes, perhaps again."""
        for node_id in node_ids:
            self.rafts[node_id] = self.add(node_id, partial(self.make, node_id))
            self.seen[node_id] = 0
            body = {"type": "init", "node_id": node_id, "node_ids": self.ids}
            self.request(node_id, body, "c0")
            self.nodes[node_id].on_drained(partial(self._end_turn, node_id))
        lost = [entry for id in node_ids for entry in self.last_logs.get(id, ())
                if entry not in self._view(id).log]  # fmt: skip
        without = f" without {names(lost)}" * bool(lost)
        self.tell(f"restarted{without}" if self.steps else "started", *node_ids)

    def cut(self, node_id: str, *others: str) -> None:
        """Cuts the links between a node and these others, or all others."""
        others = others or tuple(other for other in self.ids if other != node_id)
        self.cuts |= {frozenset((node_id, other)) for other in others}
        did = f"lost the link to {join(others)}"
        if self.steps and self.steps[-1].did == "worked again":  # only the difference matters
            self.steps.pop()
            did = f"has no link to {join(others)}; all other links work"
        self.tell(did, node_id)

    def heal(self) -> None:
        """Mends all links."""
        self.cuts.clear()
        self.tell("worked again", "All links")

    def delay(self, *types: str) -> None:
        """From now on, messages of these types are late. "nothing" is no type.

        Pre-votes are never late, and of append_entries only those with entries of their own term.
        """
        self.late = types

    def arrive(self, *senders: str) -> None:
        """Delivers the late messages, in their order; with `senders` only theirs."""
        arriving = [m for m in self.waiting if m["src"] in (senders or self.ids)]
        for _, group in groupby(arriving, name_of):
            copies = [*group]  # the same message to several servers
            self.waiting = [m for m in self.waiting if m not in copies]
            self._tell_late(copies[0], "arrived late")
            for message in copies:
                self.mail.appendleft(message)
                super().step()
        self.deliver()

    def campaign(self, node_id: str) -> None:
        """Lets this node ask for votes in the next term. A leader stops leading before that."""
        server = self.rafts[node_id]
        if server.state == "leader":
            self.nodes[node_id]._turn(server.become_follower)
        self.nodes[node_id]._turn(server.become_candidate)
        self.deliver()

    def elect(self, node_id: str) -> None:
        """Lets this node campaign until its term is later than those of the nodes that it reaches.

        A leader whose heartbeats would have prevented that was silent.
        """
        reached = [id for id in self.rafts if frozenset((node_id, id)) not in self.cuts]
        for id in self.rafts:
            linked = [other for other in reached if frozenset((id, other)) not in self.cuts]
            followers = [other for other in linked if self.rafts[other].leader == id != other]
            if self._view(id).role == "leader" and id != node_id and followers:
                self.tell("was silent for so long that its followers gave up on it", id)
        latest = max(self.rafts[id].term for id in reached)
        while self.rafts[node_id].term <= latest:
            self.campaign(node_id)

    def beat(self, node_id: str) -> None:
        """Lets this leader send its next heartbeats."""
        self.nodes[node_id]._turn(partial(self.rafts[node_id].replicate_log, force=True))
        self.deliver()

    def write(self, node_id: str) -> None:
        """A new client writes the next number."""
        client, body = self._begin("write")
        self.tell(f"asked {node_id} to write x={body['value']}", "A client")
        self._ask(node_id, body, client)

    def write_y(self, node_id: str, value: str = "1") -> None:
        """A client writes to y (key 2). Only the place that this takes in the log matters."""
        self.tell(f"asked {node_id} to write y={value}", "A client")
        self.request(node_id, {"type": "write", "key": 2, "value": int(value)}, "c0")
        self.deliver()

    def read(self, node_id: str) -> None:
        """A new client reads."""
        client, body = self._begin("read")
        self.tell(f"asked {node_id} for x", "A client")
        self.reader_asked = node_id
        self._ask(node_id, body, client)

    def _ask(self, node_id: str, body: Body, client: str) -> None:
        """Sends a request. Tells why a leader does not answer, if it reaches no majority."""
        self.request(node_id, body, client)
        self.deliver()
        silent = [id for id in self.ids if frozenset((id, node_id)) in self.cuts]
        if (
            client in self.asking
            and self._view(node_id).role == "leader"
            and (2 * len(silent) >= len(self.ids))
        ):
            self.tell(f"got no reply from {join(silent)}, so it does not answer yet", node_id)

    def end(self) -> None:
        """Mends all links, and lets clients have their answers. Tells these, and who leads then."""
        first_step, last = len(self.steps), self.latest_term
        if self.cuts:
            self.heal()
        self.late = ()
        self.settle()
        steps = self.steps[first_step:]
        del self.steps[first_step:]
        if not any(step.did.startswith("told the client") for step in steps):
            return
        term = self.latest_term
        elections = ", after some elections" * (term > last + 1)
        for step in steps:
            if step.who == ("A client",):
                self.steps.append(step._replace(who=("The client",)))
            elif step.did.startswith("became leader"):
                self.steps.append(step._replace(did=f"became leader of term {term}{elections}"))
            elif "stopped leading" in step.did:
                self.steps.append(step._replace(did="stopped leading"))
            elif step.did.startswith(("worked again", "passed the read", "told the client")):
                self.steps.append(step)

    @property
    def latest_term(self) -> int:
        return max(int(server.term) for server in self.rafts.values())

    def settle(self) -> None:
        """A client that was sent away asks the leader of the latest term, once there is one."""
        if self.history[-1].error == NO_LEADER:
            candidates = cycle([id for id in self.ids if self._view(id).role != "leader"])
            while self.latest_term not in self.leaders:
                self.campaign(next(candidates))
            self.read(self.leaders[self.latest_term][0])

    def verdict(self) -> str:
        """Says why it is right what the last reader was told."""
        reads = [op for op in self.history if op.f == "read" and op.type != "invoke"]
        if value := reads[-1].value:
            return f"The client reads x={value}, as it must: that was the last write to x."
        return "The client reads that there is no x, as it may: no write had been acknowledged."

    # Telling

    def tell(self, did: str, *who: str, breaks: str = "") -> None:
        """Adds a step. If several do the same, one after the other, they share a step."""
        if self.steps and self.steps[-1].did == did:
            if {*who} <= {*self.steps[-1].who}:
                return  # a repetition
            who = tuple(dict.fromkeys([*self.steps.pop().who, *who]))
        servers = {id: self._view(id) if id in self.rafts else None for id in self.ids}
        time = self.time if self.has_clock else None
        late = join([*dict.fromkeys(map(name_of, self.waiting))])
        self.steps.append(Step(who, did, time, servers, late, breaks))

    def _tell_late(self, message: Message, did: str) -> None:
        """Tells of a late message, unless it says the same as an earlier one."""
        name = name_of(message)
        if not any(step.did == did and name in step.who for step in self.steps):
            self.tell(did, name)

    def _view(self, node_id: str) -> View:
        unheard = [id for id in self.ids if frozenset((id, node_id)) in self.cuts]
        return View.of(self.rafts[node_id], unheard)

    def deliver(self) -> None:
        """Delivers all messages. Leaders send what is new in their logs, as their timers do."""
        super().deliver()
        for node_id, server in self.rafts.items():
            news = server.term, server.last_log_index, server.next_index.copy()
            if server.state == "leader" and self.replicated.get(node_id) != news:
                self.replicated[node_id] = news
                self.nodes[node_id]._turn(partial(server.replicate_log, force=False))
                self.deliver()

    def step(self) -> None:
        body = self.mail[0]["body"]
        if self.mail[0]["dest"] in self.nodes:
            self.appended = body if "entries" in body else self.appended
            super().step()
        else:
            self.mail.popleft()  # a killed node does not get it

    def sent(self, node: InProcessNode, message: Message) -> None:
        super().sent(node, message)
        src, dest, body = message["src"], message["dest"], message["body"]
        is_old = "entries" in body and all(
            shown(entry)[0] != body["term"] for entry in body["entries"]
        )
        if body["type"] in self.late and not (is_old or body.get("pre_vote") or self.lost(message)):
            self.waiting.append(self.mail.pop())
            self._tell_late(message, "did not arrive yet")
        if dest in self.asking:
            self._check_answer(src, dest, body)
        elif body.get("vote_granted", body.get("granted")) is False and (
            self.pre_votes or not body.get("pre_vote")
        ):
            why = refusal(self.rafts[src], self.rafts[dest], self.time)
            self.tell(f"refused to vote for {dest}: {why}", src)
        elif body.get("success") is False:
            self.tell(f"refused the message of {dest}: {self._mismatch(src, dest)}", src)
        elif body.get("success"):
            self._tell_mistaken(src, dest)

    def _mismatch(self, node_id: str, leader: str) -> str:
        """Says why a follower refuses the last message of its leader."""
        if (term := self.rafts[leader].term) < self.rafts[node_id].term:
            return f"term {term} is over"
        index, log = self.appended["prev_log_index"], self._view(node_id).log
        if index > len(log):
            return f"{node_id} has no entry at index {index}"
        terms = f"{log[index - 1][0]}, not of term {self.appended['prev_log_term']}"
        return f"at index {index}, {node_id} has an entry of term {terms}"

    def _tell_mistaken(self, node_id: str, leader: str) -> None:
        """Tells if a follower confirms entries of its leader, but has others in their places."""
        end = self.appended["prev_log_index"] + len(self.appended["entries"])
        logs = self._view(node_id).log[:end], self._view(leader).log
        pairs = [pair for pair in zip(*logs, strict=False) if len({*pair, SNAPSHOT}) == 3]
        if pairs:
            mine, theirs = map(names, zip(*pairs, strict=True))
            but = f"but it has {mine} where {leader} has {theirs}"
            did = f"confirmed that its log equals that of {leader} up to index {end}, {but}"
            if not any(step.did.endswith(but) for step in self.steps):
                last = self.steps[-1]
                if last.who == (node_id,) and last.did.startswith("confirmed"):
                    self.steps.pop()  # the new step says more
                self.tell(did, node_id)

    # Clients

    def _begin(self, f: str) -> tuple[str, Body]:
        """Notes the operation of a new client. Returns the client, and its request."""
        begun = [op.f for op in self.history if op.type == "invoke"]
        value = 1 + begun.count("write") if f == "write" else None
        client = f"c{1 + len(begun)}"
        self.asking[client] = Op(len(begun), "invoke", f, value, 0, len(self.history))
        self.history.append(self.asking[client])
        return client, {"type": f, "key": 1} | ({"value": value} if value else {})

    def _end(self, client: str, body: Body) -> Op:
        """Notes the answer to a client."""
        op, code = self.asking.pop(client), body.get("code")
        value, index = op.value or body.get("value"), len(self.history)
        op = replace(op, type="fail" if code else "ok", value=value, index=index, error=code)
        self.history.append(op)
        return op

    # Properties

    def _end_turn(self, node_id: str) -> None:
        """Tells and checks what a node did, before its messages leave."""
        old, new = self.steps[-1].servers[node_id], self._view(node_id)
        if old and (done := [*changes(node_id, old, new)]):
            self.tell(join(done), node_id)
        server = self.rafts[node_id]
        if new.role == "leader":
            leaders = self.leaders.setdefault(new.term, [])
            if node_id not in leaders:
                leaders.append(node_id)
                if leaders != [node_id]:
                    self.tell(f"both led term {new.term}", *leaders, breaks=ONE_LEADER)
        first = max(self.seen[node_id], new.log.count(SNAPSHOT)) + 1
        for index in range(first, server.last_applied + 1):
            entry = server.log[index]
            if index > len(self.applied):
                self.applied.append(entry)
            elif self.applied[index - 1] != entry:
                mine, theirs = names([shown(entry)]), names([shown(self.applied[index - 1])])
                did = f"applied {mine} at index {index}, where another server applied {theirs}"
                self.tell(did, node_id, breaks=SAME_ENTRIES)
                break
        self.seen[node_id] = server.last_applied

    def _check_answer(self, node_id: str, client: str, body: Body) -> None:
        """Tells an answer, and checks what clients saw, as the bench does."""
        op = self._end(client, body)
        answer = f"x={op.value}" if op.value else "x was never written"
        if op.f == "write":
            answer += " is not written, and never will be (error 11)" if op.error else " is written"
        elif op.error == NO_LEADER:
            answer = "ask another server, for I know no leader"
        if op.f == "read" and node_id != self.reader_asked:
            self.tell(f"passed the read on to {node_id}", self.reader_asked)
        self.tell(f"told the client: {answer}", node_id)
        analysis = analyse(self.history)
        if analysis.valid is False:
            held = analysis.final_paths[0][-1].before
            expected = "its write had failed" if held == NO_VALUE else f"x was {held}"
            value = f"x={op.value}" if op.value else "that there is no x"
            self.tell(f"read {value}, but {expected}", "The client", breaks=LINEARIZABLE)


class RaftScene(Scene):
    """The same with raft.py. The nodes keep their state in a folder. Some directions take time."""

    def __init__(
        self, folder: Path, module: ModuleType = raft, size: int = 3, elected: bool = True,
        pre_votes: bool = False, has_clock: bool = False,
    ) -> None:  # fmt: skip
        self.folder, self.pre_votes, self.has_clock = folder, pre_votes, has_clock
        self.first_write: tuple[str, Body] = "", {}  # its client and its request
        super().__init__(module, size, elected)

    def make(self, node_id: str, node: InProcessNode) -> Any:
        node.random = turns(self.ids.index(node_id) / len(self.ids))
        storage = self.module.Storage(str(self.folder))
        server = self.module.Raft(node, storage, lease_reads=self.has_clock)
        node.on_init(lambda: setattr(server, "recovery", None))  # these nodes never lose their disk
        return server

    def deliver(self) -> None:
        World.deliver(self)  # a leader sends new entries at once

    def start(self, *node_ids: str) -> None:
        with patch.object(self.module.Recovery, "advance"):
            super().start(*node_ids)

    def _ask(self, node_id: str, body: Body, client: str) -> None:
        if not self.first_write[0]:
            self.first_write = client, {**body, "msg_id": self._msg_id + 1}
        super()._ask(node_id, body, client)

    def request(self, node_id: str, body: Body, client: str = "c1") -> int:
        if self.late and body["type"] == "write":
            self.time += raft.BATCH_FRACTION * raft.MIN_TIMEOUT  # so that the entry is sent at once
        return super().request(node_id, body, client)

    def retry(self, node_id: str) -> None:
        """The first client has missed its reply, and sends its request again, to this node."""
        client, body = self.first_write
        self.tell(f"asked {node_id} again to write x={body['value']}", "The first client")
        self.request(node_id, body, client)
        self.deliver()

    def kill(self, *node_ids: str) -> None:
        """Kills these nodes, until they are started again."""
        for node_id in node_ids:
            self.last_logs[node_id] = self._view(node_id).log
            self.rafts.pop(node_id).storage.db.close()
            del self.nodes[node_id]
        self.mail = type(self.mail)(m for m in self.mail if m["src"] not in node_ids)
        self.tell("crashed", *node_ids)

    def wait(self, seconds: float | str = 1) -> None:
        """Lets time pass, and delivers all messages but late ones."""
        self.advance(float(seconds))
        if self.has_clock:
            self.tell("passed, with heartbeats where links work", "Time")

    def wait_for_leader(self) -> None:
        """Lets time pass until a term after the first one has a leader."""
        self.until(lambda: len(self.leaders) > 1)

    def compact(self, node_id: str) -> None:
        """Lets this node replace all applied entries by a snapshot."""
        server = self.rafts[node_id]
        server.storage.snapshot_size = 0
        with patch.multiple(self.module, LOG_KEPT=0, MAX_LOG_KEPT=0):
            self.nodes[node_id]._turn(server.snapshots.save_chunk, server.storage)
            self.nodes[node_id]._turn(server.snapshots.compact_log)

    def campaign(self, node_id: str) -> None:
        """Lets this node ask for votes in the next term; first for pre-votes if they are told.

        If times do not matter, all promises to leaders have ended.
        """
        if not self.has_clock:
            promises = (other.sticky_until for other in self.rafts.values())
            self.time = max(self.time + 0.1, *promises)
        server = self.rafts[node_id]
        server.leader = server.leadership = None
        action = server.become_pre_candidate if self.pre_votes else server.become_candidate
        self.nodes[node_id]._turn(action)
        self.deliver()

    def elect(self, node_id: str) -> None:
        """Lets this node campaign. The requests that were passed on before are not sent again."""
        for server in self.rafts.values():
            server.forwarder.forwarded.clear()
        super().elect(node_id)

    def beat(self, node_id: str) -> None:
        """Lets this leader send its next heartbeats."""
        self.time += self.rafts[node_id].election_timeout / 2
        self.nodes[node_id]._turn(lambda: None)
        self.deliver()

    def settle(self) -> None:
        """Waits. The leader gets open requests again, but not answered ones: no step tells them."""
        for server in self.rafts.values():
            forwarded = server.forwarder.forwarded
            server.forwarder.forwarded = deque(r for r in forwarded if r[1].client in self.asking)
        self.wait()

    def _view(self, node_id: str) -> View:
        view, server = super()._view(node_id), self.rafts[node_id]
        if self.has_clock:
            view = view._replace(times=(server.lease_end(), server.sticky_until))
        is_hidden = view.role == "pre-candidate" and not self.pre_votes
        return view._replace(role="follower") if is_hidden else view

    def step(self) -> None:
        message = self.mail[0]
        if self.pre_votes and message["body"].get("pre_vote") and message["body"].get("granted"):
            self.tell(f"told {message['dest']} that it would vote for it", message["src"])
        super().step()

    def sent(self, node: InProcessNode, message: Message) -> None:
        src, dest, body = message["src"], message["dest"], message["body"]
        if body["type"] == "install_snapshot" and name_of(message) in map(name_of, self.waiting):
            self.tell("sent its snapshot again", src)
        if body["type"] == "forward":
            for client, op, *_ in body["requests"]:
                if client not in self.asking and "value" in op:
                    self.tell(f"sent x={op['value']} again, to {dest}", src)
                elif "value" in op:
                    self.tell(f"passed x={op['value']} on to {dest}", src)
        super().sent(node, message)


def turns(place: float) -> Any:
    """Numbers that are not random: of two nodes that hear no leader, the first campaigns first."""
    return SimpleNamespace(uniform=lambda a, b: a + (b - a) * place, getrandbits=lambda bits: 7)


def changed(module: ModuleType, old: str, new: str) -> ModuleType:
    """Returns a copy of this module, with the text `new` in the place of `old`."""
    source = Path(str(module.__file__)).read_text()
    assert source.count(old) == 1, f"{module.__file__} has this {source.count(old)} times: {old}"
    copy = ModuleType(f"changed_{module.__name__}")
    copy.__file__ = module.__file__
    sys.modules[copy.__name__] = copy  # dataclasses look for it
    exec(compile(source.replace(old, new), str(module.__file__), "exec"), vars(copy))
    return copy

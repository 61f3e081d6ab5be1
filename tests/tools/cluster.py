"""Test fixtures that run Raft servers in a `World`.

`RaftCluster` runs every node, and `SlowCluster` adds links and disks that take time. `Single` runs
one node, and the test plays the part of its peers.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Generic, TypeVar

from node import Body, Message, Node, encode
from raft import (
    NO_OP,
    TIME_SLICE,
    Entry,
    HardState,
    Leader,
    Log,
    Map,
    Position,
    Raft,
    ReplicatedServer,
    Snapshot,
    Startup,
    Storage,
    Transfer,
    parse_request,
)
from tools.world import InProcessNode, World

READ = {"type": "read", "key": 1}
WRITE_OK = {"type": "write_ok"}

ServerT = TypeVar("ServerT")


def write(value: Any, key: Any = 1) -> Body:
    return {"type": "write", "key": key, "value": value}


def command(body: Body, msg_id: int = 1, checked_index: int = 0) -> str:
    """Returns the command for a request from client c1."""
    client, op, digest, _ = parse_request({"src": "c1", "body": {"msg_id": msg_id, **body}})
    return encode([checked_index, [[client, op, digest]]])


def entries(*terms: int) -> list[Entry]:
    """Returns one no-op entry for each of these terms."""
    return [Entry(term, NO_OP) for term in terms]


def write_entries(*terms: int) -> list[Entry]:
    """Returns a log with these terms. Entry i writes i to key 1, and has the msg_id 1000 + i.

    Each write was forwarded before the previous one was applied, so its checked index lags.
    """
    return [
        Entry(term, command(write(index), msg_id=1000 + index, checked_index=max(0, index - 2)))
        for index, term in enumerate(terms, start=1)
    ]


def terms(raft: Raft) -> list[int]:
    """Returns the terms of the entries in a node's log."""
    return [entry.term for entry in raft.log.after(raft.log.base)]


def chunks(index: int, term: int, items: dict[Any, Any]) -> list[Body]:
    """Returns the install_snapshot fields for each chunk of a snapshot that holds `items`."""
    server = ReplicatedServer(Node())
    server.state_machine = Map(items)
    return chunks_of(Snapshot(Position(term, index), tuple(server.snapshot())))


def chunks_of(snapshot: Snapshot) -> list[Body]:
    """Returns the install_snapshot fields for each chunk, in the term of the snapshot's end."""
    term = snapshot.last.term
    numbers = range(len(snapshot.chunks))
    return [Transfer(snapshot, number).request(term, 0.3)._asdict() for number in numbers]


def take_snapshot(raft: Raft) -> None:
    """Makes a node take a snapshot now, however short its log is."""
    assert isinstance(raft.node, InProcessNode)
    raft.node.take_turn(list, raft.snapshotter.take())


def role_of(raft: Raft) -> str:
    """Returns "follower", "pre-candidate", "candidate" or "leader"."""
    name = type(raft.role).__name__.lower()
    return f"pre-{name}" if getattr(raft.role, "is_pre_vote", False) else name


def close_files(storage: object) -> None:
    """Closes the files of a node that is killed, which releases its lock."""
    for name in ("file", "new_file", "lock_file"):
        if file := getattr(storage, name, None):
            file.close()


class BaseCluster(World, Generic[ServerT]):
    """A fixed set of Raft servers that can be started, killed and partitioned.

    Subclasses choose the Raft implementation by defining `make_server`.
    """

    def __init__(self, ids: list[str]) -> None:
        super().__init__()
        self.ids = ids
        self.servers: dict[str, ServerT] = {}  # those that are running
        self.cuts: set[frozenset[str]] = set()  # pairs of nodes that cannot reach each other
        self.lost = lambda message: self.is_cut(message["src"], message["dest"])

    def make_server(self, node_id: str, node: InProcessNode) -> ServerT:
        """Creates the server for a node that has not been initialized yet."""
        raise NotImplementedError

    def start(self, *node_ids: str) -> None:
        """Starts these nodes, or restarts them if they are running."""
        for node_id in node_ids:
            self.close(node_id)
            self.servers[node_id] = self.add(node_id, partial(self.make_server, node_id))
        for node_id in node_ids:
            self.request(node_id, {"type": "init", "node_id": node_id, "node_ids": self.ids}, "c0")

    def kill(self, *node_ids: str) -> None:
        """Stops these nodes, and drops the messages in flight to and from them."""
        for node_id in node_ids:
            self.close(node_id)
            del self.servers[node_id], self.nodes[node_id]
        self.mail = deque(m for m in self.mail if {m["src"], m["dest"]}.isdisjoint(node_ids))

    def close(self, node_id: str) -> None:
        """Releases whatever the operating system would release if the node were killed."""

    def cut(self, node_id: str, *others: str) -> None:
        """Cuts the links between a node and these others (by default, all of its peers)."""
        for other in others or self.peers(node_id):
            self.cuts.add(frozenset((node_id, other)))

    def heal(self) -> None:
        """Restores all links."""
        self.cuts.clear()

    def is_cut(self, node_id: str, other: str) -> bool:
        return frozenset((node_id, other)) in self.cuts

    def peers(self, node_id: str) -> list[str]:
        return [other for other in self.ids if other != node_id]


class RaftCluster(BaseCluster[ReplicatedServer]):
    """Nodes n0, n1, ... running raft.py.

    The cluster skips the first start, so n0 becomes leader of term 1 on the first `deliver()`.
    Pass `is_blank=True` for nodes that begin without any state, as real ones do.

    Nodes persist their state in `folder`, if given. If `real` is not empty, only the nodes that it
    lists are started.
    """

    def __init__(
        self,
        size: int = 3,
        folder: Path | None = None,
        real: Sequence[str] = (),
        seed: int = 1,
        is_blank: bool = False,
    ) -> None:
        super().__init__([f"n{number}" for number in range(size)])
        self.folder, self.seed, self.is_blank = folder, seed, is_blank
        self.startups: dict[str, Startup] = {}
        self.start(*(real or self.ids))

    def make_server(self, node_id: str, node: InProcessNode) -> ReplicatedServer:
        incarnation = self._incarnations[node_id]
        node.random.seed(f"{self.seed} {node_id} {incarnation}")
        node.fail_stop = True
        startup = self.startups[node_id] = Startup(ReplicatedServer(node), self.folder)
        if incarnation == 0 and not self.is_blank:
            vars(startup)["recover"] = partial(startup.on_recovered, HardState())
        return startup.server

    def close(self, node_id: str) -> None:
        if node_id in self.startups:
            close_files(self.startups[node_id].storage)

    @property
    def rafts(self) -> dict[str, Raft]:
        """The nodes that run Raft, as opposed to those that are down or have no state."""
        return {id: server.raft for id, server in self.servers.items() if server.raft}

    def wipe(self, *node_ids: str) -> None:
        """Deletes the files of these nodes, and restarts them."""
        for node_id in node_ids:
            if self.folder:
                (self.folder / f"{node_id}.raft").unlink()
        self.start(*node_ids)

    def apply_slowly(self, node_id: str) -> None:
        """Makes each command use up a time slice, so that the node applies only one in a turn.

        Otherwise applying takes no virtual time, and `last_applied` keeps up with `commit_index`.
        The effect ends when the node restarts.
        """
        server = self.servers[node_id]
        execute = server.execute

        def execute_slowly(index: int, command: str) -> None:
            execute(index, command)
            self.nodes[node_id].skew += 1.1 * TIME_SLICE

        vars(server)["execute"] = execute_slowly

    def leader(self) -> str:
        """Returns the leader of the latest term, or "" if that term has no leader."""
        rafts = self.rafts
        latest_term = max((raft.term for raft in rafts.values()), default=0)
        for node_id, raft in rafts.items():
            if isinstance(raft.role, Leader) and raft.term == latest_term:
                return node_id
        return ""

    def ask(self, node_id: str, body: Body, seconds: float = 1) -> Body:
        """Sends a client request, runs until the reply arrives, and returns its body."""
        msg_id = self.request(node_id, body)
        reply: Body = self.until(lambda: self.answer(msg_id), seconds)
        return reply

    def values(self) -> list[Any]:
        """Returns the value of key 1 on each node."""
        return [server.state_machine.map.get(1) for server in self.servers.values()]

    def log_of(self, node_id: str) -> str:
        """Returns what a node has logged since its last start."""
        return "\n".join(self.nodes[node_id].log_lines)


class SlowDisk(Storage):
    """Keeps nothing, but each save that has changes advances its node's clock."""

    def __init__(self, node: InProcessNode, seconds: float) -> None:
        self.node, self.seconds = node, seconds
        self.state = HardState()

    def save(self, state: HardState, log: Log) -> None:
        if state != self.state or log.saved_index < log.last_index:
            self.node.skew += self.seconds
        self.state = state


class SlowCluster(RaftCluster):
    """Nodes whose links and disks take time. A node that is saving does nothing else."""

    def __init__(
        self, seed: int = 1, bandwidth: float = math.inf, save_time: float = 0, size: int = 3
    ) -> None:
        self.bandwidth = defaultdict[tuple[str, str], float](lambda: bandwidth)  # bytes per second
        self.latency = defaultdict[tuple[str, str], float](float)  # seconds, by sender and receiver
        self.jitter = 0.0  # the mean of a further, exponential latency, which reorders messages
        self.loss = 0.0  # the probability that a message is lost, after it has used its link
        self.random = Random(seed)
        self.link_free_at = defaultdict[tuple[str, str], float](float)
        self.node_free_at = defaultdict[str, float](float)
        self.in_flight = defaultdict[str, list[tuple[float, Message]]](list)  # by destination
        super().__init__(size, seed=seed)
        for node_id, raft in self.rafts.items():
            raft.storage = SlowDisk(self.nodes[node_id], save_time)

    def sent(self, node: InProcessNode, message: Message) -> None:
        if message["dest"] not in self.ids:
            super().sent(node, message)
            return

        link = message["src"], message["dest"]
        start = max(node.now(), self.link_free_at[link])
        transmission_time = len(encode(message)) / self.bandwidth[link]
        self.link_free_at[link] = start + transmission_time

        latency = self.latency[link] + self.jitter * self.random.expovariate(1)  # inf if it is cut
        if latency < math.inf and self.random.random() >= self.loss:
            self.arrive(self.link_free_at[link] + latency, message)

    def queued_bytes(self, src: str, dest: str) -> float:
        """Returns how much a link with a finite bandwidth has yet to transmit."""
        return max(0, self.link_free_at[src, dest] - self.time) * self.bandwidth[src, dest]

    def delay(self, seconds: float, *node_ids: str) -> None:
        """Sets the latency of all links to and from these nodes."""
        for node_id in node_ids:
            for peer in self.peers(node_id):
                self.latency[node_id, peer] = self.latency[peer, node_id] = seconds

    def arrive(self, time: float, message: Message) -> None:
        self.in_flight[message["dest"]].append((time, message))

    def write_for(self, seconds: float, interval: float, value: Any = 7) -> int:
        """Sends a write to each node in turn. Returns how many were acknowledged meanwhile."""
        self.inbox.clear()
        for _ in range(round(seconds / interval)):
            self._msg_id += 1
            body = {**write(value), "msg_id": self._msg_id}
            node_id = self.ids[self._msg_id % len(self.ids)]
            self.arrive(self.time, {"src": "c1", "dest": node_id, "body": body})
            self.advance(interval)
        return sum(message["body"]["type"] == "write_ok" for message in self.inbox)

    def term(self) -> int:
        return max(raft.term for raft in self.rafts.values())

    def next_arrival(self, node_id: str) -> float:
        return min((time for time, _ in self.in_flight[node_id]), default=math.inf)

    def next_turn(self, node_id: str) -> float:
        due = min(self.nodes[node_id].next_due, self.next_arrival(node_id))
        return max(due, self.node_free_at[node_id])

    def _run_next(self, end: float) -> bool:
        """Runs the next turn: a node's timers or its arrived messages, whichever waited longer."""
        node_id = min(self.nodes, key=self.next_turn)
        if self.next_turn(node_id) > end:
            return False
        self.time = max(self.time, self.next_turn(node_id))

        node = self.nodes[node_id]
        if node.next_due < self.next_arrival(node_id):
            node.run()
        else:
            node.receive(*self._take_arrived(node_id))

        # Saving has advanced the node's clock, and the node is busy until the world's catches up.
        self.node_free_at[node_id] = node.now()
        node.skew = 0
        return True

    def _take_arrived(self, node_id: str) -> list[Message]:
        """Removes the messages that have reached a node from `in_flight`, and returns them."""
        messages = self.in_flight[node_id]
        self.in_flight[node_id] = [
            (time, message) for time, message in messages if time > self.time
        ]
        return [message for time, message in messages if time <= self.time]


# The fields that `Single` gives a peer's message unless the test sets them
DEFAULTS: dict[str, Body] = {
    "request_vote": {"pre_vote": False, "last_log_index": 0, "last_log_term": 0},
    "request_vote_res": {"vote_granted": True},
    "append_entries": {
        "prev_log_index": 0,
        "prev_log_term": 0,
        "entries": [],
        "leader_commit": 0,
        "election_timeout": 0.3,
    },
    "append_entries_res": {"success": True},
    "install_snapshot_res": {"done": False},
    "forward": {"commands": [], "reads": []},
    "probe_res": {"process_id": 1, "is_damaged": False, "position": [0, 0]},
}


class Single(RaftCluster):
    """A cluster in which only one node runs, and the test plays the part of its peers.

    If the node is n0 and skips the first start, it requests pre-votes at once.
    """

    def __init__(
        self,
        node_id: str = "n0",
        size: int = 3,
        folder: Path | None = None,
        is_blank: bool = False,
    ) -> None:
        self.node_id = node_id
        super().__init__(size, folder, [node_id], is_blank=is_blank)

    @property
    def server(self) -> ReplicatedServer:
        return self.servers[self.node_id]

    @property
    def raft(self) -> Raft:
        return self.rafts[self.node_id]

    @property
    def role(self) -> str:
        return role_of(self.raft)

    def message(self, type: str, /, **fields: Any) -> Body:
        """Returns the body of a peer's message, with defaults for any fields that are not given."""
        term = self.raft.term if self.server.raft else 0
        return {"type": type, "term": term} | DEFAULTS.get(type, {}) | fields

    def hear(self, peer: str, type: str, /, **fields: Any) -> Body:
        """Delivers a request from a peer, and returns the node's reply, or {}."""
        msg_id = self.request(self.node_id, self.message(type, **fields), peer)
        return self.answer(msg_id) or {}

    def reply(self, peer: str, request: Body | None = None, /, **fields: Any) -> None:
        """Delivers a peer's reply to a request of the node, by default the latest one.

        The node accepts only one reply to each request.
        """
        request = request or self.requests_to(peer)[-1]
        body = self.message(f"{request['type']}_res", in_reply_to=request["msg_id"], **fields)
        self.nodes[self.node_id].receive({"src": peer, "dest": self.node_id, "body": body})

    def forward(self, peer: str, body: Body, **fields: Any) -> int:
        """Delivers a client request as if this peer had forwarded it. Returns its msg_id."""
        self._msg_id += 1
        msg_id = self._msg_id
        if body["type"] == "read":
            fields["reads"] = [["c1", {**body, "msg_id": msg_id}]]
        else:
            fields["commands"] = [command(body, msg_id)]
        self.hear(peer, "forward", **fields)
        return msg_id

    def messages_to(self, peer: str) -> list[Body]:
        """Returns all that the node has sent to a peer, except the replies that `hear` returned."""
        return [message["body"] for message in self.inbox if message["dest"] == peer]

    def requests_to(self, peer: str) -> list[Body]:
        """Returns the messages to a peer that expect a reply."""
        return [body for body in self.messages_to(peer) if "msg_id" in body]

    def elect(self, *voters: str) -> None:
        """Waits for the node to campaign, and grants it these peers' pre-votes and votes."""
        self.until(lambda: self.role == "pre-candidate")
        for _campaign in ("pre-vote", "vote"):
            for voter in voters:
                self.reply(voter)
        assert self.role == "leader"

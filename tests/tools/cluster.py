"""Test fixtures that run Raft servers in a `World`.

`RaftCluster` runs every node. `Single` runs one node, and the test plays the part of its peers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

from node import Body
from raft import Echo, Entry, Map, OutgoingSnapshot, Raft, Request, Sessions, Storage, parse_request
from tools.world import InProcessNode, World

READ = {"type": "read", "key": 1}
WRITE_OK = {"type": "write_ok"}
# The `ClusterId` (id, is_committed) that the peers of a `Single` node send by default.
CLUSTER_ID = [7, True]

ServerT = TypeVar("ServerT")


def write(value: Any, key: Any = 1) -> Body:
    return {"type": "write", "key": key, "value": value}


def request(body: Body, msg_id: int = 1) -> Request:
    """Returns a request from client c1, in the form that nodes forward and log."""
    return parse_request({"src": "c1", "body": {"msg_id": msg_id, **body}})


def entries(*terms: int) -> list[Entry]:
    """Returns one no-op entry for each of these terms."""
    return [Entry(term) for term in terms]


def terms(raft: Raft) -> list[int]:
    """Returns the terms of the entries in a node's log."""
    return [entry.term for entry in raft.log.entries[1:]]


def chunks(index: int, term: int, items: dict[Any, Any], round: int = 1) -> list[Body]:
    """Returns the chunks of a snapshot that holds `items` and ends at this index and term."""
    reader = OutgoingSnapshot([term, round], index, term, Map(items), Sessions())
    result = [reader.chunk]
    while reader.advance():
        result.append(reader.chunk)
    return result


class BaseCluster(World, Generic[ServerT]):
    """A fixed set of Raft servers that can be started, killed and partitioned.

    Subclasses choose the Raft implementation by defining `make_server`.
    """

    def __init__(self, ids: list[str]) -> None:
        super().__init__()
        self.ids = ids
        self.rafts: dict[str, ServerT] = {}  # the running servers
        self.cuts: set[frozenset[str]] = set()  # pairs of nodes that cannot reach each other
        self.lost = lambda message: self.is_cut(message["src"], message["dest"])

    def make_server(self, node_id: str, node: InProcessNode) -> ServerT:
        """Creates the server for a node that has not been initialized yet."""
        raise NotImplementedError

    def start(self, *node_ids: str) -> None:
        """Starts these nodes, or restarts them if they are running."""
        for node_id in node_ids:
            self.close(node_id)
            self.rafts[node_id] = self.add(node_id, partial(self.make_server, node_id))
        for node_id in node_ids:
            self.request(node_id, {"type": "init", "node_id": node_id, "node_ids": self.ids}, "c0")

    def kill(self, *node_ids: str) -> None:
        """Stops these nodes, and drops the messages in flight to and from them."""
        for node_id in node_ids:
            self.close(node_id)
            del self.rafts[node_id], self.nodes[node_id]
        self.mail = deque(m for m in self.mail if {m["src"], m["dest"]}.isdisjoint(node_ids))

    def close(self, node_id: str) -> None:
        """Closes a node's database, if it has one."""
        storage = getattr(self.rafts.get(node_id), "storage", None)
        if storage and storage.db:
            storage.db.close()

    def cut(self, node_id: str, *others: str) -> None:
        """Cuts the links between a node and these others (by default, all of its peers)."""
        self.cuts |= {frozenset((node_id, other)) for other in others or self.peers(node_id)}

    def heal(self) -> None:
        """Restores all links."""
        self.cuts.clear()

    def is_cut(self, node_id: str, other: str) -> bool:
        return frozenset((node_id, other)) in self.cuts

    def peers(self, node_id: str) -> list[str]:
        return [other for other in self.ids if other != node_id]


class RaftCluster(BaseCluster[Raft]):
    """Nodes n0, n1, ... running raft.py. n0 becomes leader of term 1 on the first `deliver()`.

    Nodes persist their state in `folder`, if given. If `real` is not empty, only the nodes that it
    lists are started.
    """

    def __init__(
        self,
        size: int = 3,
        folder: Path | None = None,
        real: Sequence[str] = (),
        seed: int = 1,
        lease_reads: bool = False,
    ) -> None:
        super().__init__([f"n{number}" for number in range(size)])
        self.folder, self.seed, self.lease_reads = folder, seed, lease_reads
        self.start(*(real or self.ids))

    def make_server(self, node_id: str, node: InProcessNode) -> Raft:
        node.random.seed(f"{self.seed} {node_id} {self._incarnations[node_id]}")
        return Raft(node, Storage(str(self.folder)) if self.folder else None, self.lease_reads)

    def wipe(self, *node_ids: str) -> None:
        """Deletes the files of these nodes, and restarts them."""
        for node_id in node_ids:
            self.close(node_id)
            for path in self.folder.glob(f"{node_id}.*") if self.folder else ():
                path.unlink()
        self.start(*node_ids)

    def leader(self) -> str:
        """Returns the leader of the latest term, or "" if that term has no leader."""
        term = max(raft.term for raft in self.rafts.values())
        leaders = (id for id, raft in self.rafts.items() if raft.leadership and raft.term == term)
        return next(leaders, "")

    def ask(self, node_id: str, body: Body, seconds: float = 1) -> Body:
        """Sends a client request, runs until the reply arrives, and returns its body."""
        msg_id = self.request(node_id, body)
        reply: Body = self.until(lambda: self.answer(msg_id), seconds)
        return reply

    def values(self) -> list[Any]:
        """Returns the value of key 1 on each node."""
        return [raft.state_machine.map.get(1) for raft in self.rafts.values()]

    def log_of(self, node_id: str) -> str:
        """Returns what a node has logged since its last start."""
        return "\n".join(self.nodes[node_id].log_lines)


class Single(RaftCluster):
    """A cluster in which only one node runs, and the test plays the part of its peers.

    A node without state normally begins by probing its peers (see `raft.Recovery`). This node skips
    that step unless `is_blank` is set. If it skips the step and is n0, it requests pre-votes at
    once.
    """

    def __init__(
        self,
        node_id: str = "n0",
        size: int = 3,
        folder: Path | None = None,
        lease_reads: bool = False,
        is_blank: bool = False,
    ) -> None:
        super().__init__(size, folder, [node_id], lease_reads=lease_reads)
        self.node_id = node_id
        if not is_blank and self.raft.recovery:
            self.raft.recovery = None
            self.inbox.clear()
            if node_id == "n0":
                self.nodes[node_id].take_turn(self.raft.become_pre_candidate)

    @property
    def raft(self) -> Raft:
        return self.rafts[self.node_id]

    def message(self, type: str, /, **fields: Any) -> Body:
        """Returns the body of a peer's message, with defaults for any fields that are not given.

        By default, the `echo` field marks the message as a reply to the node's latest request. Pass
        `nonce`, `leader_term`, `round` or `sent_at` to override parts of that field.
        """
        raft, sent_at = self.raft, fields.pop("sent_at", self.time)
        round = fields.pop("round", raft.leadership.round - 1 if raft.leadership else 1)
        nonce, term = fields.pop("nonce", raft.nonce), fields.pop("leader_term", raft.term)
        echo = Echo(nonce, term, round, sent_at)
        vote = {"pre_vote": False, "cluster": [0, False]}
        defaults: dict[str, Body] = {
            "request_vote": {**vote, "last_log_index": 0, "last_log_term": 0},
            "request_vote_res": {**vote, "granted": True},
            "append_entries": {
                "prev_log_index": 0,
                "prev_log_term": 0,
                "entries": [],
                "leader_commit": 0,
                "election_timeout": 0.3,
                "backlog": 0,
            },
            "append_entries_res": {"success": True, "match_index": 0},
            "install_snapshot": {"election_timeout": 0.3},
            "install_snapshot_res": {"wants_next": True, "match_index": 0},
            "probe": {"term": 0, "cluster": [0, False]},
            "probe_res": {
                "position": [0, 0],
                "has_state": True,
                "has_lost_state": False,
            },
        }
        cluster = raft.cluster if raft.cluster.id else CLUSTER_ID
        header = {"type": type, "term": raft.term, "cluster": cluster, "echo": echo}
        return header | defaults.get(type, {}) | fields

    def hear(self, peer: str, type: str, /, **fields: Any) -> Body:
        """Delivers a message from a peer. Returns the node's last message to that peer, or {}."""
        body = self.message(type, **fields)
        self.nodes[self.node_id].receive({"src": peer, "dest": self.node_id, "body": body})
        return [{}, *self.messages_to(peer)][-1]

    def forward(self, peer: str, body: Body, **fields: Any) -> int:
        """Delivers a client request as if this peer had forwarded it. Returns its msg_id."""
        self._msg_id += 1
        self.hear(peer, "forward", requests=[request(body, self._msg_id)], **fields)
        return self._msg_id

    def messages_to(self, peer: str) -> list[Body]:
        return [message["body"] for message in self.inbox if message["dest"] == peer]

    def elect(self, *voters: str) -> None:
        """Waits for the node to campaign, and grants it these peers' pre-votes and votes."""
        self.until(lambda: self.raft.role != "follower")
        for pre_vote in (True, False):
            for voter in voters:
                self.hear(voter, "request_vote_res", pre_vote=pre_vote)
        assert self.raft.role == "leader"

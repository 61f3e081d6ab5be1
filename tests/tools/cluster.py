"""Nodes of raft.py in a `World`: a `Cluster`, or a `Single` node whose peers the test plays."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from node import Body
from raft import Echo, Entry, Map, OutgoingSnapshot, Raft, Request, Sessions, Storage, parse_request
from tools.world import World

READ = {"type": "read", "key": 1}
WRITE_OK = {"type": "write_ok"}
CLUSTER_ID = [7, True]  # of the peers of a `Single` node


def write(value: Any, key: Any = 1) -> Body:
    return {"type": "write", "key": key, "value": value}


def request(body: Body, msg_id: int = 1) -> Request:
    """Returns a request of the client c1, as nodes forward and log it."""
    return parse_request({"src": "c1", "body": {"msg_id": msg_id, **body}})


def entries(*terms: int) -> list[Entry]:
    """Returns no-ops of these terms."""
    return [Entry(term) for term in terms]


def terms(raft: Raft) -> list[int]:
    """Returns the terms of the entries in a node's log."""
    return [entry.term for entry in raft.log.entries[1:]]


def chunks(index: int, term: int, items: dict[Any, Any], round: int = 1) -> list[Body]:
    """Returns the chunks of a snapshot of these items, taken after this entry."""
    reader = OutgoingSnapshot([term, round], index, term, Map(items), Sessions())
    result = [reader.chunk]
    while reader.advance():
        result.append(reader.chunk)
    return result


class Cluster(World):
    """The nodes n0, n1 and so on. Once messages are delivered, n0 leads term 1.

    They keep their state in `folder`, if there is one. Only the `real` ones run; by default all.
    """

    def __init__(
        self,
        size: int = 3,
        folder: Path | None = None,
        real: Sequence[str] = (),
        seed: int = 1,
        lease_reads: bool = False,
    ) -> None:
        super().__init__()
        self.folder, self.seed, self.lease_reads = folder, seed, lease_reads
        self.ids = [f"n{number}" for number in range(size)]
        self.rafts: dict[str, Raft] = {}
        self.cuts: set[frozenset[str]] = set()  # pairs of nodes that cannot hear each other
        self.lost = lambda message: frozenset((message["src"], message["dest"])) in self.cuts
        self.start(*(real or self.ids))

    def start(self, *node_ids: str) -> None:
        """Starts these nodes, after killing those that are running."""
        for node_id in node_ids:
            self.close(node_id)
            storage = Storage(str(self.folder)) if self.folder else None
            make = partial(Raft, storage=storage, lease_reads=self.lease_reads)
            self.rafts[node_id] = self.add(node_id, make)
            self.nodes[node_id].random.seed(f"{self.seed} {node_id} {self._lives[node_id]}")
        for node_id in node_ids:
            self.request(node_id, {"type": "init", "node_id": node_id, "node_ids": self.ids})

    def close(self, node_id: str) -> None:
        """Closes a node's database, if it has one."""
        storage = self.rafts[node_id].storage if node_id in self.rafts else None
        if storage and storage.db:
            storage.db.close()

    def wipe(self, *node_ids: str) -> None:
        """Restarts these nodes without their files."""
        for node_id in node_ids:
            self.close(node_id)
            for path in self.folder.glob(f"{node_id}.*") if self.folder else ():
                path.unlink()
        self.start(*node_ids)

    def cut(self, node_id: str, *others: str) -> None:
        """Cuts the links between a node and these others; by default all others."""
        self.cuts |= {frozenset((node_id, other)) for other in others or self.ids}

    def leader(self) -> str:
        """Returns the leader of the latest term; "" if it has none."""
        term = max(raft.term for raft in self.rafts.values())
        leaders = (id for id, raft in self.rafts.items() if raft.leadership and raft.term == term)
        return next(leaders, "")

    def ask(self, node_id: str, body: Body, seconds: float = 1) -> Body:
        """Sends a client's request, and advances time until its reply arrives."""
        msg_id = self.request(node_id, body)
        reply: Body = self.until(lambda: self.answer(msg_id), seconds)
        return reply

    def values(self) -> list[Any]:
        """Returns the value of key 1 on each node."""
        return [raft.state_machine.map.get(1) for raft in self.rafts.values()]

    def log_of(self, node_id: str) -> str:
        """Returns what a node has logged since its last start."""
        return "\n".join(self.nodes[node_id].log_lines)


class Single(Cluster):
    """One node, whose peers the test plays. n0 starts by asking for pre-votes.

    Unless it `is_blank`, the node skips the probes of a new cluster.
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
                self.nodes[node_id]._turn(self.raft.become_pre_candidate)

    @property
    def raft(self) -> Raft:
        return self.rafts[self.node_id]

    def message(self, type: str, /, **fields: Any) -> Body:
        """Returns the body of a peer's message, with typical values for the missing fields.

        A reply echoes the node's latest message, unless `nonce`, `leader_term`, `round` or
        `sent_at` say otherwise.
        """
        raft, sent_at = self.raft, fields.pop("sent_at", self.time)
        round = fields.pop("round", raft.leadership.round - 1 if raft.leadership else 1)
        nonce, term = fields.pop("nonce", raft.nonce), fields.pop("leader_term", raft.term)
        echo = Echo(nonce, term, round, sent_at)
        vote = {"pre_vote": False, "cluster": [0, False]}
        typical: dict[str, Body] = {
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
        return header | typical.get(type, {}) | fields

    def hear(self, peer: str, type: str, /, **fields: Any) -> Body:
        """Delivers a peer's message. Returns the node's last message to that peer; {} if none."""
        body = self.message(type, **fields)
        self.nodes[self.node_id].receive({"src": peer, "dest": self.node_id, "body": body})
        return [{}, *self.messages_to(peer)][-1]

    def forward(self, peer: str, body: Body, **fields: Any) -> int:
        """Delivers a client's request that this peer has received. Returns its msg_id."""
        self._msg_id += 1
        self.hear(peer, "forward", requests=[request(body, self._msg_id)], **fields)
        return self._msg_id

    def messages_to(self, peer: str) -> list[Body]:
        return [message["body"] for message in self.inbox if message["dest"] == peer]

    def elect(self, *voters: str) -> None:
        """Lets the node campaign, and gives it the votes of these peers."""
        self.until(lambda: self.raft.role != "follower")
        for pre_vote in (True, False):
            for voter in voters:
                self.hear(voter, "request_vote_res", pre_vote=pre_vote)
        assert self.raft.role == "leader"

#!/usr/bin/env python3
"""Executes transactions on a local replica of all keys. Nodes periodically gossip their replicas.

    ./maelstrom test -w txn-rw-register --bin tests/nodes/txn.py --time-limit 10 --rate 50 \
        --consistency-models read-committed --availability total --nemesis partition

Each version of a key carries the Lamport time of its transaction, and the last writer wins. The
cluster is therefore totally available, and its registers are read committed. A single node is
strictly serializable, and also passes txn-list-append. A larger cluster fails that workload,
because concurrent appends to the same key overwrite each other.

Bugs (each affects every fifth transaction):
    dirty  reports the transaction as aborted, but keeps its writes
    lost   reports the transaction as committed, but discards its writes
    stale  serves a read-only transaction from an old copy of the data
"""

from __future__ import annotations

import json
import sys
from itertools import count
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node, RPCError

INTERVAL = 0.5  # seconds between gossip rounds
BUG_PERIOD = 5
Versions = dict[str, list[Any]]  # key as JSON text -> [Lamport time, node id, value]


class Transactions:
    """A node that executes transactions on its own copy of the data."""

    def __init__(self, bug: str) -> None:
        self.bug = bug
        self.node = Node()
        self.txn_numbers = count(1)
        self.clock = 0  # the latest Lamport time seen
        self.versions: Versions = {}
        self.old: Versions = {}  # an outdated copy, for the `stale` bug
        self.node.on("txn", self.txn)
        self.node.on("merge", self.merge)
        self.node.every(INTERVAL, self.send)

    def txn(self, msg: Message) -> None:
        """Executes a client's transaction."""
        txn = msg["body"]["txn"]
        is_fifth = next(self.txn_numbers) % BUG_PERIOD == 0
        is_read_only = all(f == "r" for f, _, _ in txn)
        stale = is_fifth and is_read_only and self.bug == "stale"
        done, writes = execute(txn, self.old if stale else self.versions)
        if is_fifth:
            self.old = {**self.versions}
        self.clock += 1
        if not (is_fifth and self.bug == "lost"):
            self.versions |= {
                name: [self.clock, self.node.node_id, value] for name, value in writes.items()
            }
        if is_fifth and self.bug == "dirty":
            raise RPCError.abort("this transaction was given up")
        self.node.reply(msg, {"type": "txn_ok", "txn": done})

    def send(self) -> None:
        """Sends this replica to all other nodes."""
        self.node.broadcast({"type": "merge", "versions": self.versions})

    def merge(self, msg: Message) -> None:
        """Merges another node's replica, keeping the later version of each key."""
        for name, version in msg["body"]["versions"].items():
            self.clock = max(self.clock, version[0])
            if version[:2] > self.versions.get(name, [0, ""])[:2]:
                self.versions[name] = version


def execute(txn: list[list[Any]], versions: Versions) -> tuple[list[list[Any]], dict[str, Any]]:
    """Returns the transaction with its reads filled in, and the last value written to each key."""
    done: list[list[Any]] = []
    writes: dict[str, Any] = {}
    for f, key, argument in txn:
        # A key may be any JSON value, including an unhashable one, so use its JSON text.
        name = json.dumps(key, sort_keys=True)
        value = writes[name] if name in writes else versions.get(name, [0, "", None])[2]
        if f == "append":
            writes[name] = [*(value or []), argument]
        elif f == "w":
            writes[name] = argument
        done.append([f, key, value if f == "r" else argument])
    return done, writes


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    Transactions(sys.argv[1] if len(sys.argv) > 1 else "none").node.main()


if __name__ == "__main__":
    main()

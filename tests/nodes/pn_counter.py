#!/usr/bin/env python3
"""A PN-counter (a CRDT), which tracks each node's total increments and total decrements.

    ./maelstrom test -w pn-counter --bin tests/nodes/pn_counter.py --time-limit 10 --rate 50

Both totals only grow, so nodes merge by taking the maximum. This node also passes g-counter.

Bugs:
    twice     counts every fifth add twice
    no-merge  ignores the totals of other nodes
"""

from __future__ import annotations

import sys
from itertools import count
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node

INTERVAL = 0.5  # seconds between gossip rounds
BUG_PERIOD = 5


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    bugs = sys.argv[1:]
    sums: dict[str, tuple[int, int]] = {}  # node id -> (total added, total subtracted)
    adds = count(1)

    @node.on("add")
    def add(msg: Message) -> None:
        delta = msg["body"]["delta"]
        if next(adds) % BUG_PERIOD == 0 and "twice" in bugs:
            delta *= 2
        added, subtracted = sums.get(node.node_id, (0, 0))
        sums[node.node_id] = added + max(delta, 0), subtracted + max(-delta, 0)
        node.reply(msg, {"type": "add_ok"})

    @node.on("read")
    def read(msg: Message) -> None:
        value = sum(added - subtracted for added, subtracted in sums.values())
        node.reply(msg, {"type": "read_ok", "value": value})

    @node.on("merge")
    def merge(msg: Message) -> None:
        if "no-merge" in bugs:
            return
        for node_id, (added, subtracted) in msg["body"]["sums"].items():
            ours = sums.get(node_id, (0, 0))
            sums[node_id] = max(ours[0], added), max(ours[1], subtracted)

    node.every(INTERVAL, lambda: node.broadcast({"type": "merge", "sums": sums}))
    node.main()


if __name__ == "__main__":
    main()

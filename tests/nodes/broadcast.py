#!/usr/bin/env python3
"""Broadcasts messages in batches through a hub. Solves Fly.io's challenges 3a to 3e.

    ./maelstrom test -w broadcast --bin tests/nodes/broadcast.py --node-count 25 --time-limit 20 \
--rate 100 --latency 100

The first node is the hub, and the others talk only to it, so a message reaches every node in two
hops. Every 0.1 s, a node sends each neighbour one batch of new messages. Messages that are not
acknowledged are resent in a later batch. The command above gives:

- 5.7 server messages per operation (the goal is under 30 in 3d, and under 20 in 3e). Without
  batching it would be 24: each broadcast takes 24 messages and 24 acknowledgements, and half of
  the operations are reads.
- A median latency of 0.21 s and a maximum of 0.35 s (the goals are 0.4 s and 0.6 s in 3d, and 1 s
  and 2 s in 3e). These are the `:stable-latencies` in results.edn.

No message is lost under `--nemesis partition`. The drawback of a hub is that nodes cut off from it
learn nothing new until the partition heals.

Bugs:
    no-retry   sends each message only once, so a partition loses messages
    no-gossip  never sends messages to other nodes
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node

INTERVAL = 0.1  # seconds between batches
# Seconds to wait for an acknowledgement before resending. This must exceed the round-trip time.
ACK_TIMEOUT = 2.0


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    bugs = sys.argv[1:]
    seen: set[int] = set()
    unsent: dict[str, set[int]] = {}  # messages for the next batch, by neighbour

    def connect() -> None:
        hub, *others = node.node_ids
        for neighbour in others if node.node_id == hub else [hub]:
            unsent[neighbour] = set()

    @node.on("topology")
    def topology(msg: Message) -> None:
        # The suggested topology is ignored, because all messages go through the hub.
        node.reply(msg, {"type": "topology_ok"})

    @node.on("broadcast")
    def broadcast(msg: Message) -> None:
        learn({msg["body"]["message"]}, msg["src"])
        node.reply(msg, {"type": "broadcast_ok"})

    @node.on("read")
    def read(msg: Message) -> None:
        node.reply(msg, {"type": "read_ok", "messages": [*seen]})

    @node.on("gossip")
    def gossip(msg: Message) -> None:
        learn({*msg["body"]["messages"]}, msg["src"])
        node.reply(msg, {"type": "gossip_ok"})

    def learn(messages: set[int], source: str) -> None:
        new = messages - seen
        seen.update(new)
        for neighbour in unsent.keys() - {source}:
            unsent[neighbour] |= new

    def send_batches() -> None:
        for neighbour, messages in unsent.items():
            if messages:
                send(neighbour, {*messages})
                messages.clear()

    def send(neighbour: str, batch: set[int]) -> None:
        def retry() -> None:
            if "no-retry" not in bugs:
                unsent[neighbour] |= batch

        body = {"type": "gossip", "messages": [*batch]}
        node.rpc(neighbour, body, lambda reply: None, ACK_TIMEOUT, on_timeout=retry)

    node.on_init(connect)
    if "no-gossip" not in bugs:
        node.every(INTERVAL, send_batches)
    node.main()


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Runs a program built on node.py, adding harmless background traffic between its nodes.

    ./maelstrom test -w g-set --bin chatter.py -- g_set.py no-merge

The words in MARKERS appear only in this traffic. Since it cannot cause a failure, any diagnostic
that mentions one of them is a false positive.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable
from itertools import count

from node import Message, Node

MARKERS = ("chirp", "sonar", "dial", "nudge", "parley", "feature-flags", "survey")


def add_chatter(node: Node) -> None:
    """Makes a node send each kind of traffic to its successor in a ring."""

    def periodically(seconds: float, action: Callable[[str], object]) -> None:
        def act() -> None:
            index = node.node_ids.index(node.node_id)
            if node.other_node_ids:
                action(node.node_ids[(index + 1) % len(node.node_ids)])

        node.every(seconds, act)

    # Heartbeats without replies
    node.on("chirp", lambda msg: None)
    periodically(0.1, lambda peer: node.send(peer, {"type": "chirp", "alive": True}))
    # Pings that overlap if the latency is high
    node.on("sonar", lambda msg: node.reply(msg, {"type": "sonar_ok"}))
    periodically(0.05, lambda peer: node.rpc(peer, {"type": "sonar"}, lambda reply: None))
    # A request and a response without msg_id and in_reply_to
    node.on("dial", lambda msg: node.send(msg["src"], {"type": "dial_back"}))
    node.on("dial_back", lambda msg: None)
    periodically(0.7, lambda peer: node.send(peer, {"type": "dial"}))
    # A request that is retried until it is acknowledged
    jobs, done = count(), set[int]()
    node.on("nudge", lambda msg: node.reply(msg, {"type": "nudge_ok"}))

    def nudge(peer: str, job: int) -> None:
        if job not in done:
            node.rpc(peer, {"type": "nudge", "job": job}, lambda reply: done.add(job))
            node.after(0.06, lambda: nudge(peer, job))

    periodically(2, lambda peer: nudge(peer, next(jobs)))
    # A reply to a reply
    ids = count(1_000_000)
    node.on("parley", lambda msg: node.reply(msg, {"type": "parley_ok", "msg_id": next(ids)}))

    def confirm(reply: Message) -> None:
        node.reply(reply, {"type": "parley_ok_ok"})

    periodically(0.8, lambda peer: node.rpc(peer, {"type": "parley"}, confirm))
    # Reads of a key that does not exist
    flags = {"type": "read", "key": "feature-flags"}
    periodically(0.4, lambda _: node.rpc("lin-kv", flags, lambda reply: None))

    # A reply that arrives after its request has timed out
    def late(msg: Message) -> None:
        node.after(1.5, lambda: node.reply(msg, {"type": "survey_ok"}))

    node.on("survey", late)
    periodically(0.9, lambda peer: node.rpc(peer, {"type": "survey"}, lambda reply: None, 0.3))


if __name__ == "__main__":
    original_main = Node.main

    def main(self: Node) -> None:
        add_chatter(self)
        original_main(self)

    Node.main = main  # type: ignore[method-assign]
    sys.argv = sys.argv[1:]
    runpy.run_path(sys.argv[0], run_name="__main__")

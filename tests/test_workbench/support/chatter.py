#!/usr/bin/env python3
"""Runs another program on node.py, and adds harmless messages between its nodes.

    ./maelstrom test -w g-set --bin tests/chatter.py -- {nodes}/g_set.py no-merge

None of these messages can cause a failure. WORDS are the types and the key that no other message
has. So a sentence that names one of them accuses the wrong message.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable
from itertools import count

from node import Message, Node

WORDS = ("chirp", "sonar", "dial", "nudge", "parley", "feature-flags", "survey")


def chat(node: Node) -> None:
    """Adds the messages. Each node sends them to the next one."""

    def often(seconds: float, action: Callable[[str], object]) -> None:
        def act() -> None:
            place = node.node_ids.index(node.node_id)
            if node.other_node_ids:
                action(node.node_ids[(place + 1) % len(node.node_ids)])

        node.every(seconds, act)

    # Heartbeats that nobody answers
    node.on("chirp", lambda msg: None)
    often(0.1, lambda peer: node.send(peer, {"type": "chirp", "alive": True}))
    # Pings: with a latency of 100 ms several are under way
    node.on("sonar", lambda msg: node.reply(msg, {"type": "sonar_ok"}))
    often(0.05, lambda peer: node.rpc(peer, {"type": "sonar"}, lambda reply: None))
    # A question and its answer, without msg_id and in_reply_to
    node.on("dial", lambda msg: node.send(msg["src"], {"type": "dial_back"}))
    node.on("dial_back", lambda msg: None)
    often(0.7, lambda peer: node.send(peer, {"type": "dial"}))
    # The same request until its first acknowledgement
    jobs, done = count(), set[int]()
    node.on("nudge", lambda msg: node.reply(msg, {"type": "nudge_ok"}))

    def nudge(peer: str, job: int) -> None:
        if job not in done:
            node.rpc(peer, {"type": "nudge", "job": job}, lambda reply: done.add(job))
            node.after(0.06, lambda: nudge(peer, job))

    often(2, lambda peer: nudge(peer, next(jobs)))
    # A reply that asks for an answer, and gets it
    ids = count(1_000_000)
    node.on("parley", lambda msg: node.reply(msg, {"type": "parley_ok", "msg_id": next(ids)}))

    def confirm(reply: Message) -> None:
        node.reply(reply, {"type": "parley_ok_ok"})

    often(0.8, lambda peer: node.rpc(peer, {"type": "parley"}, confirm))
    # A key that nobody has written yet
    flags = {"type": "read", "key": "feature-flags"}
    often(0.4, lambda _: node.rpc("lin-kv", flags, lambda reply: None))

    # A reply that comes when nobody waits for it any more
    def late(msg: Message) -> None:
        node.after(1.5, lambda: node.reply(msg, {"type": "survey_ok"}))

    node.on("survey", late)
    often(0.9, lambda peer: node.rpc(peer, {"type": "survey"}, lambda reply: None, 0.3))


if __name__ == "__main__":
    run = Node.main

    def main(self: Node) -> None:
        chat(self)
        run(self)

    Node.main = main  # type: ignore[method-assign]
    sys.argv = sys.argv[1:]
    runpy.run_path(sys.argv[0], run_name="__main__")

#!/usr/bin/env python3
"""Kafka-style logs stored in the lin-kv service, with one write-once key per offset.

    ./maelstrom test -w kafka --bin tests/nodes/kafka.py --node-count 3 --time-limit 10 --rate 50

To append a message, a node claims the first free offset with a cas, which fails if another node got
there first. Logs therefore have no gaps, and a node can cache every entry that it reads.

Bugs:
    lose   acknowledges some messages without storing them
    reuse  overwrites some earlier messages
    skip   omits a message from some polls
"""

from __future__ import annotations

import sys
from collections import defaultdict
from itertools import count
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node, RPCError

BUG_PERIOD = 5  # an enabled bug is triggered every fifth time that it could be
KEY_DOES_NOT_EXIST, PRECONDITION_FAILED = 20, 22  # error codes


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node, opportunities = Node(), count(1)
    # Cached entries, by key and offset. Each is [message], or [] if the message was lost.
    logs: dict[str, dict[int, list[Any]]] = defaultdict(dict)

    def should_trigger(bug: str) -> bool:
        """Returns whether this bug should trigger now."""
        return bug in sys.argv[1:] and next(opportunities) % BUG_PERIOD == 0

    def call_kv(type: str, key: str, **fields: Any) -> Any:
        return node.sync_rpc("lin-kv", {"type": type, "key": key, **fields}).get("value")

    def catch_up(key: str) -> list[tuple[int, list[Any]]]:
        """Reads a log to its end and returns it. Safe to call from concurrent handlers."""
        log = logs[key]
        while True:
            offset = len(log)
            try:
                log[offset] = call_kv("read", f"log/{key}/{offset}")
            except RPCError as error:
                if error.code != KEY_DOES_NOT_EXIST:
                    raise
                return [*log.items()]

    @node.on("send", blocking=True)
    def send(msg: Message) -> None:
        """Appends a message at the first free offset."""
        key, new = msg["body"]["key"], [] if should_trigger("lose") else [msg["body"]["msg"]]
        log = logs[key]
        while True:
            offset, old = len(log), None
            if log and should_trigger("reuse"):
                offset, old = len(log) - 1, log[len(log) - 1]
            cas = {"from": old, "to": new, "create_if_not_exists": True}
            try:
                call_kv("cas", f"log/{key}/{offset}", **cas)
                break
            except RPCError as error:
                if error.code != PRECONDITION_FAILED:
                    raise
            catch_up(key)
        node.reply(msg, {"type": "send_ok", "offset": offset})

    @node.on("poll", blocking=True)
    def poll(msg: Message) -> None:
        """Replies with each key's messages, starting at the requested offset."""
        polled = {}
        for key, start in msg["body"]["offsets"].items():
            polled[key] = [[offset, *entry] for offset, entry in catch_up(key)[start:] if entry]
            if len(polled[key]) > 2 and should_trigger("skip"):
                del polled[key][1]
        msgs = {key: messages for key, messages in polled.items() if messages}
        node.reply(msg, {"type": "poll_ok", "msgs": msgs})

    @node.on("commit_offsets", blocking=True)
    def commit_offsets(msg: Message) -> None:
        for key, offset in msg["body"]["offsets"].items():
            call_kv("write", f"committed/{key}", value=offset)
        node.reply(msg, {"type": "commit_offsets_ok"})

    @node.on("list_committed_offsets", blocking=True)
    def list_committed_offsets(msg: Message) -> None:
        offsets = {}
        for key in msg["body"]["keys"]:
            try:
                offsets[key] = call_kv("read", f"committed/{key}")
            except RPCError as error:
                if error.code != KEY_DOES_NOT_EXIST:
                    raise
        node.reply(msg, {"type": "list_committed_offsets_ok", "offsets": offsets})

    node.main()


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Keeps logs in the service lin-kv. Each offset of a log is a key there, which is written once.

    ./maelstrom test -w kafka --bin tests/nodes/kafka.py --node-count 3 --time-limit 10 --rate 50

To append a message, a node creates the first free offset by a cas, which fails if another node was
faster. So a log has no gaps, and a node may remember all that it has read.

With the word `lose` a node acknowledges some messages without keeping them. With `reuse` it writes
some messages over older ones. With `skip` some polls leave a message out.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from itertools import count
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # node.py

from node import Message, Node, RPCError

RARELY = 5  # only each fifth chance of a fault is taken
MISSING, ANOTHER = 20, 22  # error codes: no such key, and a cas that found another value


def main() -> None:
    """Runs the node, with the fault named on the command line."""
    node, chances = Node(), count(1)
    # By key: the known entries of its log, by offset. Each is [message], or [] for a lost message.
    logs: dict[str, dict[int, list[Any]]] = defaultdict(dict)

    def strikes(fault: str) -> bool:
        """Returns whether this fault happens now."""
        return fault in sys.argv[1:] and next(chances) % RARELY == 0

    def ask(type: str, key: str, **fields: Any) -> Any:
        return node.sync_rpc("lin-kv", {"type": type, "key": key, **fields}).get("value")

    def catch_up(key: str) -> list[tuple[int, list[Any]]]:
        """Reads a log to its end, and returns it. Other handlers may do the same meanwhile."""
        log = logs[key]
        while True:
            offset = len(log)
            try:
                log[offset] = ask("read", f"log/{key}/{offset}")
            except RPCError as error:
                if error.code != MISSING:
                    raise
                return [*log.items()]

    @node.on("send", blocking=True)
    def send(msg: Message) -> None:
        """Appends a message to a log, behind all entries that this node knows."""
        key, new = msg["body"]["key"], [] if strikes("lose") else [msg["body"]["msg"]]
        log = logs[key]
        while True:
            offset, old = len(log), None
            if log and strikes("reuse"):
                offset, old = len(log) - 1, log[len(log) - 1]
            cas = {"from": old, "to": new, "create_if_not_exists": True}
            try:
                ask("cas", f"log/{key}/{offset}", **cas)
                break
            except RPCError as error:
                if error.code != ANOTHER:
                    raise
            catch_up(key)
        node.reply(msg, {"type": "send_ok", "offset": offset})

    @node.on("poll", blocking=True)
    def poll(msg: Message) -> None:
        """Answers with all messages from an offset of each key on."""
        polled = {}
        for key, start in msg["body"]["offsets"].items():
            polled[key] = [[offset, *entry] for offset, entry in catch_up(key)[start:] if entry]
            if len(polled[key]) > 2 and strikes("skip"):
                del polled[key][1]
        some = {key: messages for key, messages in polled.items() if messages}
        node.reply(msg, {"type": "poll_ok", "msgs": some})

    @node.on("commit_offsets", blocking=True)
    def commit_offsets(msg: Message) -> None:
        for key, offset in msg["body"]["offsets"].items():
            ask("write", f"committed/{key}", value=offset)
        node.reply(msg, {"type": "commit_offsets_ok"})

    @node.on("list_committed_offsets", blocking=True)
    def list_committed_offsets(msg: Message) -> None:
        offsets = {}
        for key in msg["body"]["keys"]:
            try:
                offsets[key] = ask("read", f"committed/{key}")
            except RPCError as error:
                if error.code != MISSING:
                    raise
        node.reply(msg, {"type": "list_committed_offsets_ok", "offsets": offsets})

    node.main()


if __name__ == "__main__":
    main()

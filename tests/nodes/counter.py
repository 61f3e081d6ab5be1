#!/usr/bin/env python3
"""A counter stored under one key in the seq-kv service, which all nodes update with cas.

    ./maelstrom test -w g-counter --bin tests/nodes/counter.py --time-limit 10 --rate 50

seq-kv may return stale values, but never one older than the caller's last state-changing write. To
get an up-to-date value, a node therefore writes a random number to a scratch key before it reads
the counter.

Bugs:
    blind  updates the counter with a write instead of a cas, so concurrent adds are lost
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node, RPCError

KEY = "sum"
# Seconds to keep retrying an add. This is less than the client's timeout of 5 s.
RETRY_TIMEOUT = 3.0
KEY_DOES_NOT_EXIST, PRECONDITION_FAILED = 20, 22  # error codes


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    bugs = sys.argv[1:]

    def call_kv(type: str, key: str, **fields: Any) -> Any:
        return node.sync_rpc("seq-kv", {"type": type, "key": key, **fields}).get("value")

    def total() -> int | None:
        """Returns the sum, which may be stale, or None if the key does not exist yet."""
        try:
            return int(call_kv("read", KEY))
        except RPCError as error:
            if error.code == KEY_DOES_NOT_EXIST:
                return None
            raise  # node.py sends the error to the client

    @node.on("add", blocking=True)
    def add(msg: Message) -> None:
        """Adds to the sum, and retries if a concurrent add got there first."""
        deadline = node.now() + RETRY_TIMEOUT
        while True:
            old = total()
            new = (old or 0) + msg["body"]["delta"]
            try:
                if "blind" in bugs:
                    call_kv("write", KEY, value=new)
                else:
                    call_kv("cas", KEY, **{"from": old, "to": new, "create_if_not_exists": True})
                break
            except RPCError as error:
                if error.code != PRECONDITION_FAILED or node.now() >= deadline:
                    raise
        node.reply(msg, {"type": "add_ok"})

    @node.on("read", blocking=True)
    def read(msg: Message) -> None:
        call_kv("write", node.node_id, value=node.random.getrandbits(64))
        node.reply(msg, {"type": "read_ok", "value": total() or 0})

    node.main()


if __name__ == "__main__":
    main()

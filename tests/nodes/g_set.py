#!/usr/bin/env python3
"""A grow-only set (a CRDT). Nodes periodically gossip the whole set, and merge what they receive.

    ./maelstrom test -w g-set --bin tests/nodes/g_set.py --time-limit 10 --rate 50

Bugs:
    no-merge  ignores the sets of other nodes
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node

INTERVAL = 0.5  # seconds between gossip rounds


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    merges = "no-merge" not in sys.argv[1:]
    elements: dict[str, Any] = {}  # keyed by JSON text, since elements may be unhashable

    def add_all(values: list[Any]) -> None:
        elements.update({json.dumps(value, sort_keys=True): value for value in values})

    @node.on("add")
    def add(msg: Message) -> None:
        add_all([msg["body"]["element"]])
        node.reply(msg, {"type": "add_ok"})

    @node.on("read")
    def read(msg: Message) -> None:
        node.reply(msg, {"type": "read_ok", "value": [*elements.values()]})

    @node.on("merge")
    def merge(msg: Message) -> None:
        if merges:
            add_all(msg["body"]["value"])

    node.every(INTERVAL, lambda: node.broadcast({"type": "merge", "value": [*elements.values()]}))
    node.main()


if __name__ == "__main__":
    main()

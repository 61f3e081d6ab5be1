#!/usr/bin/env python3
"""Generates unique ids from a counter and a random prefix, which changes on every restart.

    ./maelstrom test -w unique-ids --bin tests/nodes/unique_ids.py --time-limit 5 --rate 100

Bugs:
    duplicate  omits the prefix, so different nodes generate the same ids
"""

from __future__ import annotations

import sys
from itertools import count
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    numbers = count()
    prefix = "" if "duplicate" in sys.argv[1:] else f"{node.random.getrandbits(96):024x}-"

    @node.on("generate")
    def generate(msg: Message) -> None:
        node.reply(msg, {"type": "generate_ok", "id": f"{prefix}{next(numbers)}"})

    node.main()


if __name__ == "__main__":
    main()

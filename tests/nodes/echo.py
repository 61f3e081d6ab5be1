#!/usr/bin/env python3
"""Replies to each request with the same payload.

    ./maelstrom test -w echo --bin tests/nodes/echo.py --time-limit 10 --rate 50

Bugs:
    late  replies with the payload of the previous request
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    bugs = sys.argv[1:]
    previous: list[Any] = []  # empty, or the payload of the previous request

    @node.on("echo")
    def echo(msg: Message) -> None:
        payload = msg["body"]["echo"]
        echoed = previous[0] if previous and "late" in bugs else payload
        previous[:] = [payload]
        node.reply(msg, {"type": "echo_ok", "echo": echoed})

    node.main()


if __name__ == "__main__":
    main()

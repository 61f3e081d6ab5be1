#!/usr/bin/env python3
"""Serves the lin-kv workload by forwarding each request to the lin-kv service.

    ./maelstrom test -w lin-kv --bin tests/nodes/lin_kv_proxy.py --time-limit 10 --rate 50

Bugs:
    seq-kv  forwards to the seq-kv service instead, which may return stale values
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent / "../.."))  # to find node.py

from node import Message, Node, RPCError


def main() -> None:
    """Runs the node. A command-line argument enables a bug."""
    node = Node()
    service = "seq-kv" if "seq-kv" in sys.argv[1:] else "lin-kv"

    def forward(msg: Message) -> None:
        def on_timeout() -> None:
            node.reply(msg, RPCError.timeout(f"{service} did not reply in time").to_json())

        def relay(reply: Message) -> None:
            node.reply(msg, reply["body"])

        node.rpc(service, msg["body"], relay, on_timeout=on_timeout)

    for type in ("read", "write", "cas"):
        node.on(type, forward)
    node.main()


if __name__ == "__main__":
    main()

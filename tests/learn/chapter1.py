#!/usr/bin/env python3
"""A key-value store on a single node: the first chapter of Maelstrom's Raft tutorial.

Each statement of that chapter's Ruby has its counterpart here, in the same order. To write your own
Raft, copy this file to the root of the repository, and follow tests/learn/README.md.
"""

import sys
import threading
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent / "../.."))  # not needed in a copy beside node.py

from node import Body, Message, Node, RPCError


class Map:
    """The state machine: an immutable map from keys to values."""

    def __init__(self, map: dict[Any, Any] | None = None) -> None:
        self.map = map or {}

    def apply(self, op: Body) -> tuple["Map", Body]:
        """Returns the Map that results from an operation, and the body of the reply."""
        k = op["key"]
        match op["type"]:
            case "read":
                if k in self.map:
                    return self, {"type": "read_ok", "value": self.map[k]}
                else:
                    return self, RPCError.key_does_not_exist("not found").to_json()
            case "write":
                return Map(self.map | {k: op["value"]}), {"type": "write_ok"}
            case "cas":
                if k in self.map:
                    if self.map[k] == op["from"]:
                        return Map(self.map | {k: op["to"]}), {"type": "cas_ok"}
                    else:
                        return self, RPCError.precondition_failed(
                            f"expected {op['from']}, but had {self.map[k]}"
                        ).to_json()
                else:
                    return self, RPCError.key_does_not_exist("not found").to_json()
        raise RPCError.not_supported(f"no such operation: {op['type']}")  # Ruby returns nil


class Raft:
    """The server. So far it replicates nothing, so each node has a Map of its own."""

    def __init__(self) -> None:
        self.node = Node()
        self.lock = threading.RLock()  # re-entrant, like Ruby's Monitor
        self.state_machine = Map()

        self.node.on("read", self.client_req)
        self.node.on("write", self.client_req)
        self.node.on("cas", self.client_req)

    def client_req(self, msg: Message) -> None:
        """Applies a client's request to the state machine, and sends the reply."""
        with self.lock:
            self.state_machine, res = self.state_machine.apply(msg["body"])
            self.node.reply(msg, res)


if __name__ == "__main__":
    Raft().node.main()

"""Maelstrom's protocol (doc/protocol.md): messages, error codes, services, and how they fail."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Protocol

from workbench.clock import Stop
from workbench.model.edn import Keyword

Body = dict[str, Any]
Message = dict[str, Any]

KV_TYPES = ("read", "write", "cas")
# The types of the requests that each service knows.
SERVICE_TYPES = {"lin-kv": KV_TYPES, "lin-tso": ("ts",), "lww-kv": KV_TYPES, "seq-kv": KV_TYPES}
# Maelstrom's errors by code: name, and whether the error is definite. After a definite error the
# operation had no effect (doc/protocol.md, "Errors").
ERRORS: Mapping[int, tuple[str, bool]] = {
    0: ("timeout", False),
    1: ("node-not-found", True),
    10: ("not-supported", True),
    11: ("temporarily-unavailable", True),
    12: ("malformed-request", True),
    13: ("crash", False),
    14: ("abort", True),
    20: ("key-does-not-exist", True),
    21: ("key-already-exists", True),
    22: ("precondition-failed", True),
    30: ("txn-conflict", True),
}
NET_TIMEOUT = Keyword("net-timeout")
MALFORMED = Keyword("malformed-rpc-response")
INDETERMINATE_PREFIX = "indeterminate: "  # begins the error if the client threw an exception


class NoReply(Exception):
    """No reply came before the time-out."""


class Refused(Exception):
    """The reply is an error."""

    def __init__(self, reply: Body) -> None:
        self.reply = reply


class Malformed(ValueError):
    """A reply breaks the rules of its workload; the text says how."""


class Crashed(Exception):
    """Raised by an operation to end with an unknown outcome, and to end its client."""


class ProtocolViolation(Stop):
    """A node has broken a rule of the protocol, so the run is invalid."""

    def __init__(self, why: str, node_id: str = "", topic: str = "") -> None:
        super().__init__(why, node_id)
        self.topic = topic  # that of its finding


class Aborted(Stop):
    """The run cannot go on, so there is no verdict."""


class Client(Protocol):
    """What a workload needs of a client. It sends one request at a time to one node."""

    node_id: str
    state: dict[str, Any]  # for the workload's own use

    async def call(self, type: str, fields: Body | None = None, *reply_keys: str) -> Body:
        """Returns the reply, which must have exactly these keys. Otherwise raises Malformed."""

    async def ask(self, type: str, fields: Body | None = None) -> Body:
        """Returns the reply without checking it. Both methods raise NoReply or Refused."""


def expect(reply: Body, type: str, keys: set[str]) -> None:
    """Checks that a reply has this type, and no keys but these and the protocol's own."""
    if reply.get("type") != type:
        detail = f"not {json.dumps(reply['type'])}" if "type" in reply else "but it has none"
        raise Malformed(f'its type must be "{type}", {detail}')
    if missing_keys := sorted(keys - reply.keys()):
        hint = spelling_hint(missing_keys, reply)
        raise Malformed(f'the field "{missing_keys[0]}" is missing from the body{hint}')
    if extra_keys := sorted(reply.keys() - keys - {"type", "msg_id", "in_reply_to"}):
        fields = ", ".join(f'"{field}"' for field in extra_keys)
        noun = "fields" if len(extra_keys) > 1 else "field"
        raise Malformed(f"remove the {noun} {fields} from the body")
    if reply.get("msg_id", 0).__class__ is not int:
        raise Malformed("its msg_id must be an integer")


def spelling_hint(fields: Iterable[str], keys: Iterable[str]) -> str:
    """Returns a hint for each field that `keys` misspells, such as InReplyTo for in_reply_to."""
    spellings = {name.lower().replace("_", ""): name for name in keys}
    pairs = [(name, spellings.get(name.replace("_", ""), name)) for name in fields]
    return "".join(f'; write "{name}", not "{other}"' for name, other in pairs if other != name)

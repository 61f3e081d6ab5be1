"""Maelstrom's protocol (doc/protocol.md): messages, error codes, services, and how they fail."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Protocol

from workbench.clock import Stop
from workbench.model.edn import Keyword
from workbench.model.finding import Code, Finding, Severity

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
    """A reply does not have the form that its workload requires.

    The arguments are the details of a "malformed-reply" finding; its template lists the cases.
    """

    def __init__(self, case: str, **details: Any) -> None:
        self.details = {"case": case, **details}


class Crashed(Exception):
    """Raised by an operation to end with an unknown outcome, and to end its client."""


class RunFailure(Stop):
    """Stops the run with a finding about these nodes."""

    def __init__(
        self, code: Code, *nodes: str, severity: Severity = "reason", **details: Any
    ) -> None:
        super().__init__(code, details)
        self.finding = Finding(code, severity, [*nodes], details=details)


class ProtocolViolation(RunFailure):
    """A node violated the protocol, so the run is invalid."""


class Aborted(RunFailure):
    """The run cannot continue, so there is no verdict."""


class Client(Protocol):
    """What a workload needs of a client. It sends one request at a time to one node."""

    node_id: str
    state: dict[str, Any]  # for the workload's own use

    async def call(self, type: str, fields: Body | None = None, *reply_keys: str) -> Body:
        """Returns the reply, which must have exactly these keys. Otherwise raises Malformed."""

    async def ask(self, type: str, fields: Body | None = None) -> Body:
        """Returns the reply without checking it. Both methods raise NoReply or Refused."""


def expect(reply: Body, type: str, keys: set[str]) -> None:
    """Raises Malformed unless a reply has this type and, besides the protocol's, only `keys`."""
    if reply.get("type") != type:
        raise Malformed("wrong-type", expected_type=type)
    if missing := sorted(keys - reply.keys()):
        raise Malformed("missing-field", field=missing[0], spelling=spelling(missing[0], reply))
    if extra := sorted(reply.keys() - keys - {"type", "msg_id", "in_reply_to"}):
        raise Malformed("extra-fields", fields=extra)
    if reply.get("msg_id", 0).__class__ is not int:
        raise Malformed("not-an-integer", field="msg_id")


def spelling(field: str, keys: Iterable[str]) -> str | None:
    """Returns a key that misspells `field`, such as InReplyTo for in_reply_to."""
    matches = (key for key in keys if key.lower().replace("_", "") == field.replace("_", ""))
    return next((key for key in matches if key != field), None)

"""Maelstrom's protocol (doc/protocol.md): messages, services, error codes and exceptions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Protocol

from workbench.clock import Stop
from workbench.model.edn import Keyword
from workbench.model.finding import Code, Finding, Severity

Body = dict[str, Any]
Message = dict[str, Any]

KV_TYPES = ("read", "write", "cas")
# The request types that each service supports.
SERVICE_TYPES = {"lin-kv": KV_TYPES, "lin-tso": ("ts",), "lww-kv": KV_TYPES, "seq-kv": KV_TYPES}
# Maelstrom's errors: code -> (name, is_definite). A definite error guarantees that the operation
# had no effect (doc/protocol.md, "Errors").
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
NOT_SUPPORTED = 10
NET_TIMEOUT = Keyword("net-timeout")
MALFORMED = Keyword("malformed-rpc-response")
INDETERMINATE_PREFIX = "indeterminate: "  # Jepsen's prefix for an exception in a client


class NoReply(Exception):
    """A request timed out."""


class Refused(Exception):
    """The node replied with an error."""

    def __init__(self, reply: Body) -> None:
        self.reply = reply


class Malformed(ValueError):
    """A reply does not have the form that its workload requires.

    The arguments become the details of a "malformed-reply" finding. `case` names what is wrong,
    such as "missing-field"; `report/diagnostics/protocol.py` lists the possible names.
    """

    def __init__(self, case: str, **details: Any) -> None:
        self.details = {"case": case, **details}


class Crashed(Exception):
    """Simulates a client crash: the operation ends as :info, and its process is replaced."""


class RunFailure(Stop):
    """Stops the run. The arguments describe the problem, and are stored as `finding`."""

    def __init__(
        self, code: Code, *nodes: str, severity: Severity = "reason", **details: Any
    ) -> None:
        super().__init__(code, details)
        self.finding = Finding(code, severity, [*nodes], details=details)


class ProtocolViolation(RunFailure):
    """A node violated the protocol, so the run is invalid."""

    def cite(self, request_ids: list[int]) -> None:
        """Names the requests that it concerns by their journal ids, so that a trace marks them."""
        self.finding.messages.extend(request_ids)


class Aborted(RunFailure):
    """The run cannot continue, for example because a node exited. The run is invalid."""


class Client(Protocol):
    """The interface that workloads use to send requests, one at a time, to a single node."""

    node_id: str
    state: dict[str, Any]  # for the workload's own use

    async def call(self, type: str, fields: Body | None = None, *reply_keys: str) -> Body:
        """Like `ask`, but raises Malformed unless the reply has exactly `reply_keys`."""

    async def ask(self, type: str, fields: Body | None = None) -> Body:
        """Sends a request and returns the unvalidated reply. Raises NoReply or Refused."""


def expect(reply: Body, type: str, keys: set[str]) -> None:
    """Raises Malformed unless the reply has this type and exactly the fields in `keys`.

    The fields "type", "msg_id" and "in_reply_to" are always allowed.
    """
    if reply.get("type") != type:
        raise Malformed("wrong-type", expected_type=type)
    if missing := sorted(keys - reply.keys()):
        raise Malformed("missing-field", field=missing[0], spelling=spelling(missing[0], reply))
    if extra := sorted(reply.keys() - keys - {"type", "msg_id", "in_reply_to"}):
        raise Malformed("extra-fields", fields=extra)
    if reply.get("msg_id", 0).__class__ is not int:  # isinstance would accept a bool
        raise Malformed("not-an-integer", field="msg_id")


def spelling(field: str, keys: Iterable[str]) -> str | None:
    """Returns a misspelling of `field` among `keys`, such as InReplyTo for in_reply_to."""
    letters = field.replace("_", "")
    for key in keys:
        if key != field and key.lower().replace("_", "") == letters:
            return key
    return None

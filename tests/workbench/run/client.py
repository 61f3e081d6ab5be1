"""Clients, and the mapping from their errors to operation outcomes (maelstrom.client)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

from workbench.model import edn
from workbench.model.edn import Keyword
from workbench.model.protocol import (
    ERRORS,
    INDETERMINATE_PREFIX,
    MALFORMED,
    NET_TIMEOUT,
    Body,
    Crashed,
    Malformed,
    Message,
    NoReply,
    Refused,
    expect,
)
from workbench.run.network import Network

UNKNOWN_ERROR = ("unknown", False)  # (name, is_definite) for a code that is not in ERRORS


class NetworkClient:
    """Sends one request at a time to its node, and waits for the reply.

    `on_timeout(client)` is called when a request has had no reply for `timeout` seconds.
    """

    def __init__(
        self,
        node_id: str,
        network: Network,
        timeout: float,
        on_timeout: Callable[[NetworkClient], object],
    ) -> None:
        self.client_id = network.add_client(self._receive)
        self.node_id, self.timeout = node_id, timeout
        self.state: dict[str, Any] = {}  # for the workload's own use
        self.request: Body = {}  # the latest request
        self.request_id = 0  # the latest request's id in the journal
        self.reply: Body | None = None  # the reply to the latest request, once it has arrived
        self._network, self._on_timeout = network, on_timeout
        self._pending_reply: asyncio.Future[Body | None] | None = None

    async def call(self, type: str, fields: Body | None = None, *reply_keys: str) -> Body:
        """Sends a request and returns its reply, which must have exactly the `reply_keys`.

        Raises NoReply, Refused or Malformed.
        """
        reply = await self.ask(type, fields)
        expect(reply, f"{type}_ok", {*reply_keys})
        return reply

    async def ask(self, type: str, fields: Body | None = None) -> Body:
        """Sends a request and returns its reply without validating it.

        Raises NoReply or Refused.
        """
        loop = asyncio.get_running_loop()
        msg_id = self.request.get("msg_id", 0) + 1
        # Keep Maelstrom's field order (maelstrom.client/defrpc): a node written in C or shell may
        # parse its input with a pattern that depends on it.
        self.request = {**(fields or {}), "type": type, "msg_id": msg_id}
        self.reply = None

        self._pending_reply = loop.create_future()
        timer = loop.call_later(self.timeout, self._time_out, self._pending_reply)
        message = {"src": self.client_id, "dest": self.node_id, "body": self.request}
        self.request_id = self._network.send(message)
        reply = await self._pending_reply
        timer.cancel()

        self.reply = reply
        if reply is None:
            raise NoReply
        if reply.get("type") == "error":
            raise Refused(reply)
        return reply

    def _receive(self, message: Message) -> None:
        """Accepts the reply to the request in flight, and ignores all other messages."""
        msg_id = message["body"].get("in_reply_to")
        # Check the type as well, because in Python 1.0 and True would match the message id 1.
        is_reply = type(msg_id) is int and msg_id == self.request.get("msg_id")
        if is_reply and self._pending_reply and not self._pending_reply.done():
            self._pending_reply.set_result(message["body"])

    def _time_out(self, future: asyncio.Future[Body | None]) -> None:
        if not future.done():
            self._on_timeout(self)
            future.set_result(None)


class InitClient(NetworkClient):
    """A client that sends init. It disconnects after the reply, to detect duplicate replies."""

    def _receive(self, message: Message) -> None:
        super()._receive(message)
        if self._pending_reply and self._pending_reply.done():
            self._network.close_client(self.client_id, "init")


class Outcome(NamedTuple):
    """How an unsuccessful operation is recorded in the history."""

    type: str  # "fail" or "info"
    error: Any = None
    problem: Malformed | None = None  # set if the reply was malformed


def outcome_of(error: Exception, is_read: bool, catches_errors: bool) -> Outcome:
    """Returns the outcome of an operation that raised `error` (maelstrom.client/with-errors).

    After an indefinite error, a read counts as failed, because it has no side effects. Any other
    operation may have taken effect, so it is `:info`. If the workload does not catch errors, Jepsen
    records every error as `:info`.
    """
    indefinite_type = "fail" if is_read else "info"
    match error:
        case Crashed():
            return Outcome("info")
        case Malformed():
            return Outcome("info", MALFORMED, error)
        case NoReply() if catches_errors:
            return Outcome(indefinite_type, NET_TIMEOUT)
        case NoReply():
            return Outcome("info", f"{INDETERMINATE_PREFIX}Client read timeout")
        case Refused(reply=reply):
            code = reply.get("code")
            if type(code) is int:
                name, is_definite = ERRORS.get(code, UNKNOWN_ERROR)
                problem = None
            else:
                # Maelstrom tolerates a missing or non-integer code, so this only causes a warning.
                name, is_definite = UNKNOWN_ERROR
                problem = Malformed("error-code")

            if not catches_errors:
                return Outcome("info", _exception_text(code, name, is_definite, reply), problem)
            details = [Keyword(name), reply.get("text")]
            return Outcome("fail" if is_definite else indefinite_type, details, problem)
    raise error


def _exception_text(code: Any, name: str, is_definite: bool, body: Body) -> str:
    """Returns the message of the exception that Maelstrom's client throws for an error reply."""
    exception = {
        "type": Keyword("rpc-error"),
        "code": code,
        "name": Keyword(name),
        "definite?": is_definite,
        "body": edn.keyed(body),
    }
    return f"{INDETERMINATE_PREFIX}throw+: {edn.dumps(edn.keyed(exception))}"

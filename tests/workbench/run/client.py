"""The clients of a run, and the meaning of replies (maelstrom.client)."""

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


class Client:
    """Sends one request at a time to its node, and waits for the reply.

    `on_timeout(client)` is called when no reply has come in time.
    """

    def __init__(
        self,
        node_id: str,
        network: Network,
        timeout: float,
        on_timeout: Callable[[Client], object] = lambda client: None,
    ) -> None:
        self.client_id, self.node_id, self.timeout = network.join(self._receive), node_id, timeout
        self.state: dict[str, Any] = {}  # for the workload's own use
        self.request: Body = {}  # the latest request
        self.request_id = 0  # the id of that request's message
        self.reply: Body | None = None  # the reply to that request; None until it arrives
        self._network, self._on_timeout = network, on_timeout
        self._pending_reply: asyncio.Future[Body | None] | None = None

    async def call(self, type: str, fields: Body | None = None, *reply_keys: str) -> Body:
        """Sends a request, and returns its reply, which must have exactly the `reply_keys`.

        Raises NoReply, Refused or Malformed.
        """
        reply = await self.ask(type, fields)
        expect(reply, f"{type}_ok", {*reply_keys})
        return reply

    async def ask(self, type: str, fields: Body | None = None) -> Body:
        """Sends a request, and returns its reply unchecked. Raises NoReply or Refused."""
        loop = asyncio.get_running_loop()
        msg_id = self.request.get("msg_id", 0) + 1
        # The type stands behind the arguments, as in Maelstrom (maelstrom.client/defrpc). A node in
        # C or shell may search a line with a pattern that depends on the order.
        self.request = {**(fields or {}), "type": type, "msg_id": msg_id}
        self.reply = None
        self._pending_reply = loop.create_future()
        timer = loop.call_later(self.timeout, self._time_out, self._pending_reply)
        message = {"src": self.client_id, "dest": self.node_id, "body": self.request}
        self.request_id = self._network.send(message)
        reply = self.reply = await self._pending_reply
        timer.cancel()
        if reply is None:
            raise NoReply
        if reply.get("type") == "error":
            raise Refused(reply)
        return reply

    def _receive(self, message: Message) -> None:
        """Takes a message. Only the reply to the request in flight counts."""
        msg_id = message["body"].get("in_reply_to")
        # 1.0 and true equal 1 in Python, but are not message ids
        is_reply = type(msg_id) is int and msg_id == self.request.get("msg_id")
        if is_reply and self._pending_reply and not self._pending_reply.done():
            self._pending_reply.set_result(message["body"])

    def _time_out(self, future: asyncio.Future[Body | None]) -> None:
        if not future.done():
            self._on_timeout(self)
            future.set_result(None)


class Completion(NamedTuple):
    """The outcome of an operation, and what was wrong with its reply, if anything."""

    type: str  # "ok", "fail" or "info"
    error: Any = None
    problem: Malformed | None = None


def completion(error: Exception, is_read: bool, catches_errors: bool) -> Completion:
    """Returns the completion of an operation that raised this error.

    Maelstrom's with-errors does the same: without a definite error, a read has failed, and another
    operation may have happened. Where the workload does not catch errors, Jepsen makes all of them
    `:info`.
    """
    indefinite_type = "fail" if is_read else "info"
    match error:
        case Crashed():
            return Completion("info")
        case Malformed():
            return Completion("info", MALFORMED, error)
        case NoReply() if catches_errors:
            return Completion(indefinite_type, NET_TIMEOUT)
        case NoReply():
            return Completion("info", f"{INDETERMINATE_PREFIX}Client read timeout")
        case Refused():
            reply, code = error.reply, error.reply.get("code")
            problem, name, is_definite = None, "unknown", False
            if type(code) is int:
                name, is_definite = ERRORS.get(code, (name, is_definite))
            else:  # Maelstrom accepts any code, or none
                problem = Malformed("error-code")
            if not catches_errors:
                return Completion("info", _exception_text(code, name, is_definite, reply), problem)
            details = [Keyword(name), reply.get("text")]
            return Completion("fail" if is_definite else indefinite_type, details, problem)
    raise error


def _exception_text(code: Any, name: str, is_definite: bool, body: Body) -> str:
    """Returns the text of the exception that Maelstrom's client throws for an error."""
    exception = {
        "type": Keyword("rpc-error"),
        "code": code,
        "name": Keyword(name),
        "definite?": is_definite,
        "body": edn.keyed(body),
    }
    return f"{INDETERMINATE_PREFIX}throw+: {edn.dumps(edn.keyed(exception))}"

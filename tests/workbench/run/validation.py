"""Validates the nodes' output against Maelstrom's protocol (doc/protocol.md)."""

import json
import math
from typing import Any

from workbench.model.finding import Code, Finding, Severity, merge_findings
from workbench.model.history import shorten
from workbench.model.journal import show_json
from workbench.model.protocol import ERRORS, Aborted, Body, Malformed, Message, ProtocolViolation
from workbench.model.record import Record
from workbench.run.client import UNKNOWN_ERROR, NetworkClient
from workbench.run.network import Network
from workbench.workloads import expected_reply

MESSAGE_FIELDS = {"src": str, "dest": str, "body": dict, "id": int}  # only id is optional
READ_REPLIES = {"read_ok", "poll_ok", "list_committed_offsets_ok"}
MAX_DEPTH = 100  # deeper nesting could overflow the stack of the EDN writer or a checker


class Validator:
    """Parses the nodes' output into messages, and reports protocol violations.

    A violation that Maelstrom tolerates is only a warning, unless --strict is given.
    """

    def __init__(self, network: Network, record: Record) -> None:
        # Nodes that have been paused. Late replies from these nodes are not violations.
        self.ever_paused: set[str] = set()
        self._network, self._record = network, record
        self._first_replies: dict[tuple[str, int], Message] = {}  # keyed by (client, msg_id)

    def parse(self, node_id: str, line: bytes) -> Message | None:
        """Returns the message on a line of a node's stdout, or None if it should be dropped.

        Raises ProtocolViolation if the line is not a valid message.
        """
        message, rest = _parse_json(node_id, line)
        try:
            return self._check_message(node_id, message, rest, line)
        except ProtocolViolation as violation:
            violation.cite(self._answered_request(message))
            raise

    def _answered_request(self, message: Any) -> list[int]:
        """Returns the journal id of the client's request that a message names, if there is one."""
        clients, journal = self._record.metadata.clients, self._record.journal
        match message:
            case {"dest": dest, "body": {"in_reply_to": msg_id}} if dest in clients:
                requests = (entry for entry in journal.values() if entry.src == dest)
                return [request.id for request in requests if str(request.msg_id) == str(msg_id)]
        return []

    def _check_message(self, node_id: str, message: Any, rest: str, line: bytes) -> Message | None:
        # Text after the message is only a warning, because Maelstrom ignores it
        # (maelstrom.process/parse-msg).
        if rest:
            self._report("trailing-output", node_id, output=excerpt(rest.encode()))
        if problem := self._message_problem(message, line):
            raise ProtocolViolation("malformed-message", node_id, **problem, output=excerpt(line))
        assert isinstance(message, dict)

        src, dest = message["src"], message["dest"]
        if dest in self._network.closed_clients:
            self._report_late_reply(node_id, message, line)
            return None
        if not self._is_connected(dest):
            raise ProtocolViolation(
                "unknown-destination",
                node_id,
                dest=show_json(dest),
                servers=list(self._network.servers),
                output=excerpt(line),
            )

        if src != node_id:
            self._report("wrong-source", node_id, src=src, output=excerpt(line))
        if dest in self._network.clients:
            self._check_reply(node_id, message)
        return message

    def _check_reply(self, node_id: str, message: Message) -> None:
        """Checks a node's reply for bugs that the receiving client would silently ignore."""
        client, body = message["dest"], message["body"]
        if "type" not in body and "in_reply_to" not in body:
            self._report_missing_type(node_id, client, body)
            return

        msg_id = body.get("in_reply_to")
        if type(msg_id) is not int:
            return
        if first := self._first_replies.get((client, msg_id)):
            self._check_second_reply(node_id, first, message)
        else:
            self._first_replies[client, msg_id] = message

    def _check_second_reply(self, node_id: str, first: Message, second: Message) -> None:
        """Reports two replies to one request if they conflict, or if no fault can explain them."""
        details: dict[str, Any] = {
            "client": second["dest"],
            "senders": sorted({first["src"], node_id}),
            "first": show_json(first["body"]),
            "second": show_json(second["body"]),
        }
        if _are_contradictory(first["body"], second["body"]):
            self._report("contradictory-replies", node_id, **details)
        elif not self._record.options.nemesis:  # after a fault, a correct node may retry
            self._report("duplicate-reply", node_id, "note", **details)

    def _report_missing_type(self, node_id: str, client: str, body: Body) -> None:
        """Reports a reply that has no "type".

        During setup, this aborts the run instead of waiting for the request to time out.
        """
        newest_first = reversed(self._record.journal.values())
        request = next((entry.content for entry in newest_first if entry.src == client), None)
        if not request:
            return

        details: dict[str, Any] = {
            "case": "no-type",
            "type": request["type"],
            "output": show_json(body),
        }
        is_setup = client not in self._record.metadata.clients
        if is_setup:
            raise Aborted("malformed-reply", node_id, **details, expected=expected_reply(request))
        expected = expected_reply(request, self._record.options.workload)
        self._report("malformed-reply", node_id, **details, expected=expected)

    def report_malformed_reply(self, client: NetworkClient, problem: Malformed) -> None:
        """Reports that the client's latest reply does not match the workload's schema."""
        try:
            self._report("malformed-reply", client.node_id, **_reply_details(client, problem))
        except ProtocolViolation as violation:
            violation.cite([client.request_id])
            raise

    def _is_connected(self, name: str) -> bool:
        return name in self._network.servers or name in self._network.clients

    def _message_problem(self, message: Any, line: bytes) -> dict[str, Any] | None:
        """Returns the details of a "malformed-message" finding, or None for a valid message."""
        if not isinstance(message, dict):
            return {"case": "not-an-object"}
        if missing := [name for name in ("src", "dest", "body") if name not in message]:
            return {"case": "missing-fields", "fields": missing}
        for name, kind in MESSAGE_FIELDS.items():
            if name in message and type(message[name]) is not kind:
                return {"case": "field-type", "field": name, "value": show_json(message[name])}
        if extra := sorted(message.keys() - MESSAGE_FIELDS):
            return {"case": "extra-fields", "fields": extra}
        if not self._is_connected(message["src"]):
            return {"case": "unknown-source", "value": show_json(message["src"])}

        brackets = line.count(b"[") + line.count(b"{")  # a cheap upper bound on the depth
        if brackets > MAX_DEPTH and _depth(message) > MAX_DEPTH:
            return {"case": "too-deep", "limit": MAX_DEPTH}

        # A message to an unknown recipient counts as malformed only if it is a reply. A request to
        # an unknown node gets its own diagnostic in `parse`, because the program may just expect a
        # larger cluster.
        dest = message["dest"]
        is_known = self._is_connected(dest) or dest in self._network.closed_clients
        if not is_known and "in_reply_to" in message["body"]:
            return {"case": "unknown-recipient", "value": show_json(dest)}
        return None

    def _report_late_reply(self, node_id: str, message: Message, line: bytes) -> None:
        """Handles a message whose destination is a disconnected client.

        Records a finding for a duplicate init_ok, or for a late reply from a node that was paused.
        Raises ProtocolViolation in all other cases.
        """
        client = message["dest"]
        reason = self._network.closed_clients[client]
        if reason == "init" and message["body"].get("type") == "init_ok":
            self._report("duplicate-init-ok", node_id)
        elif reason != "init" and node_id in self.ever_paused:
            self._report("late-reply-after-pause", node_id, "note", client=client)
        else:
            raise ProtocolViolation(
                "late-reply", node_id, client=client, case=reason, output=excerpt(line)
            )

    def _report(
        self, code: Code, node_id: str, severity: Severity = "warning", **details: Any
    ) -> None:
        if severity == "warning" and self._record.options.strict:
            raise ProtocolViolation(code, node_id, severity=severity, **details)
        finding = Finding(code, severity, [node_id], details=details)
        metadata = self._record.metadata
        metadata.live_findings = merge_findings([*metadata.live_findings, finding])


def _are_contradictory(first: Body, second: Body) -> bool:
    """Whether one reply reports that a request took effect, and the other that it did not."""
    if _took_effect(first):
        return _is_definite_error(second)
    return _is_definite_error(first) and _took_effect(second)


def _took_effect(reply: Body) -> bool:
    reply_type = str(reply.get("type"))
    return reply_type.endswith("_ok") and reply_type not in READ_REPLIES


def _is_definite_error(reply: Body) -> bool:
    code = reply.get("code")
    if reply.get("type") != "error" or type(code) is not int:
        return False
    _, is_definite = ERRORS.get(code, UNKNOWN_ERROR)
    return is_definite


def setup_failure(client: NetworkClient, error: Exception) -> Aborted:
    """Returns the error for a missing or invalid reply to init or to a workload's setup request."""
    type = client.request["type"]
    expected = expected_reply(client.request)
    if not client.reply:
        return Aborted(
            "setup-timeout", client.node_id, type=type, timeout=client.timeout, expected=expected
        )
    if not isinstance(error, Malformed):
        error = Malformed("wrong-type", expected_type=f"{type}_ok")
    details = _reply_details(client, error)
    return Aborted("malformed-reply", client.node_id, **details, expected=expected)


def _reply_details(client: NetworkClient, problem: Malformed) -> dict[str, Any]:
    return {**problem.details, "type": client.request["type"], "output": show_json(client.reply)}


def excerpt(line: bytes) -> str:
    """Returns a line of output as text that is short enough to quote."""
    return shorten(line.decode(errors="replace"))


# JSON


class NotFinite(ValueError):
    """A line contains NaN or an infinity, which Python accepts but JSON does not."""


def _parse_finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise NotFinite(text[:20])
    return number


_DECODER = json.JSONDecoder(parse_float=_parse_finite, parse_constant=_parse_finite)


def _parse_json(node_id: str, line: bytes) -> tuple[Any, str]:
    """Returns the first JSON value on a line, and the text after it. Raises ProtocolViolation."""
    if not line.strip():
        raise ProtocolViolation("invalid-json", node_id, case="empty-line")

    problem: dict[str, Any]
    try:
        text = line.decode().lstrip()
        # Require an opening bracket. Otherwise a log line that starts with a number would parse as
        # JSON.
        if text.startswith(("{", "[")):
            value, end = _DECODER.raw_decode(text)
            return value, text[end:].strip()
        problem = {"case": "not-a-message"}
    except NotFinite as error:
        problem = {"case": "not-finite", "number": str(error)}
    except UnicodeDecodeError as error:
        problem = {"case": "not-utf8", "position": error.start + 1}
    except json.JSONDecodeError as error:
        if error.pos >= len(text.rstrip()) or error.msg.startswith("Unterminated string"):
            problem = {"case": "truncated"}
        else:
            problem = {"error": error.msg, "position": error.pos + 1}
    except (ValueError, RecursionError) as error:
        problem = {"error": str(error)}
    raise ProtocolViolation("invalid-json", node_id, **problem, output=excerpt(line))


def _depth(message: Message) -> int:
    """Returns how deeply a message's objects and arrays are nested, without using recursion."""
    depth = 0
    level: list[Any] = [message]
    while level:
        depth += 1
        children: list[Any] = []
        for container in level:
            children.extend(container.values() if isinstance(container, dict) else container)
        level = [child for child in children if isinstance(child, dict | list)]
    return depth

"""Validates what nodes print on stdout against Maelstrom's protocol (doc/protocol.md)."""

from __future__ import annotations

import json
import math
from itertools import chain
from typing import Any

from workbench.model.finding import Code, Finding, Severity, merged
from workbench.model.history import shorten
from workbench.model.journal import show_json
from workbench.model.protocol import Aborted, Malformed, Message, ProtocolViolation, spelling
from workbench.model.record import Record
from workbench.run.client import Client
from workbench.run.network import Network
from workbench.workloads import expected_reply

MESSAGE_FIELDS = {"src": str, "dest": str, "body": dict, "id": int}  # only id is optional
MAX_DEPTH = 100  # nesting of a node's message: the history's writer and checker are recursive


class Validator:
    """Parses the nodes' output, and records or raises what is wrong with it.

    What Maelstrom tolerates is a warning, or a violation with --strict.
    """

    def __init__(self, network: Network, record: Record) -> None:
        self.paused: set[str] = set()  # nodes that have been paused
        self._network, self._record = network, record

    def _report(
        self, code: Code, node_id: str, severity: Severity = "warning", **details: Any
    ) -> None:
        if severity == "warning" and self._record.options.strict:
            raise ProtocolViolation(code, node_id, severity=severity, **details)
        metadata, finding = (
            self._record.metadata,
            Finding(code, severity, [node_id], details=details),
        )
        metadata.live_findings = merged([*metadata.live_findings, finding])

    def parse(self, node_id: str, line: bytes) -> Message | None:
        """Parses a line of a node's stdout. Raises ProtocolViolation if it is malformed.

        Returns None for a second init_ok, and for a reply that is late because its node was paused.
        """
        if not line.strip():
            raise ProtocolViolation("invalid-json", node_id, case="empty-line")
        try:
            text = line.decode().lstrip()
            if text[:1] not in ("{", "["):  # a log line may begin with a valid JSON number
                raise NotAMessage
            message, end = _DECODER.raw_decode(text)
        except (ValueError, RecursionError) as error:
            details = {**_json_problem(error), "output": excerpt(line)}
            raise ProtocolViolation("invalid-json", node_id, **details) from error
        if rest := text[end:].strip():  # Maelstrom ignores it (maelstrom.process/parse-msg)
            self._report("trailing-output", node_id, output=excerpt(rest.encode()))
        if problem := self._message_problem(node_id, message, line):
            raise ProtocolViolation("malformed-message", node_id, **problem, output=excerpt(line))
        assert isinstance(message, dict)
        network, src, dest = self._network, message["src"], message["dest"]
        if closed_after := network.closed.get(dest):
            details = {"client": dest, "case": closed_after, "output": excerpt(line)}
            if closed_after == "init" and message["body"].get("type") == "init_ok":
                self._report("duplicate-init-ok", node_id)
            elif closed_after != "init" and node_id in self.paused:
                self._report("late-reply-after-pause", node_id, "note", client=dest)
            else:
                raise ProtocolViolation("late-reply", node_id, **details)
            return None
        if dest not in network.servers and dest not in network.clients:
            details = {
                "dest": show_json(dest),
                "servers": [*network.servers],
                "output": excerpt(line),
            }
            raise ProtocolViolation("unknown-destination", node_id, **details)
        if src != node_id:
            details = {"src": src, "is_swapped": dest == node_id, "output": excerpt(line)}
            self._report("wrong-source", node_id, **details)
        return message

    def _message_problem(self, node_id: str, message: Any, line: bytes) -> dict[str, Any]:
        """Returns the details of a "malformed-message" finding; {} for a well-formed message."""
        network = self._network
        if not isinstance(message, dict):
            return {"case": "not-an-object"}
        if missing := [name for name in ("src", "dest", "body") if name not in message]:
            hints = {"spelling": spelling(missing[0], message), "has_type": "type" in message}
            return {"case": "missing-fields", "fields": missing, **hints}
        for name, kind in MESSAGE_FIELDS.items():
            if type(message.get(name, 0)) is not kind:
                return {"case": "field-type", "field": name, "value": show_json(message[name])}
        if extra := sorted(message.keys() - MESSAGE_FIELDS):
            return {"case": "extra-fields", "fields": extra}
        src, dest = message["src"], message["dest"]
        if src != node_id and src not in network.servers and src not in network.clients:
            return {"case": "unknown-source", "value": show_json(src)}
        # Counting brackets gives a fast upper bound of the depth.
        if line.count(b"[") + line.count(b"{") > MAX_DEPTH and _depth(message) > MAX_DEPTH:
            return {"case": "too-deep", "limit": MAX_DEPTH}
        is_known = dest in network.servers or dest in network.clients or dest in network.closed
        if not is_known and "in_reply_to" in message["body"]:
            return {"case": "unknown-recipient", "value": show_json(dest)}
        return {}

    def malformed_reply(self, client: Client, problem: Malformed) -> None:
        """Reports that the client's latest reply does not have the form its workload requires."""
        self._report("malformed-reply", client.node_id, **_reply_details(client, problem))


def setup_failure(client: Client, error: Exception) -> Aborted:
    """Returns the error for a missing or wrong reply to init or to the workload's setup request."""
    type, expected = client.request["type"], expected_reply(client.request)
    if not client.reply:
        details = {"type": type, "timeout": client.timeout, "expected": expected}
        return Aborted("setup-timeout", client.node_id, **details)
    if not isinstance(error, Malformed):
        error = Malformed("wrong-type", expected_type=f"{type}_ok")
    details = _reply_details(client, error)
    return Aborted("malformed-reply", client.node_id, **details, expected=expected)


def _reply_details(client: Client, problem: Malformed) -> dict[str, Any]:
    return {**problem.details, "type": client.request["type"], "output": show_json(client.reply)}


def excerpt(line: bytes) -> str:
    return shorten(line.decode(errors="replace"))


class NotAMessage(ValueError):
    """A line does not begin like a JSON object or array."""


class NotFinite(ValueError):
    """A line contains NaN or an infinity, which Python's parser accepts but JSON does not."""


def _json_problem(error: Exception) -> dict[str, Any]:
    """Returns the details of an "invalid-json" finding."""
    match error:
        case NotAMessage():
            return {"case": "not-a-message"}
        case NotFinite():
            return {"case": "not-finite", "number": str(error)}
        case UnicodeDecodeError():
            return {"case": "not-utf8", "position": error.start + 1}
        case json.JSONDecodeError(doc=text, pos=position, msg=problem):
            if position >= len(text.rstrip()) or problem.startswith("Unterminated string"):
                return {"case": "truncated"}
            return {"error": problem, "position": position + 1}
    return {"error": str(error)}


def _depth(message: Message) -> int:
    """Returns how deeply the objects and arrays of a message are nested."""
    depth, level = 0, list[Any]([message])
    while level:
        depth += 1
        parts = (value.values() if isinstance(value, dict) else value for value in level)
        level = [part for part in chain.from_iterable(parts) if isinstance(part, (dict, list))]
    return depth


def _finite(text: str) -> float:
    if math.isfinite(number := float(text)):
        return number
    raise NotFinite(text[:20])


# Constructing a decoder for each line would be slow.
_DECODER = json.JSONDecoder(parse_float=_finite, parse_constant=_finite)

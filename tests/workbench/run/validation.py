"""Checks of lines and processes that end a run at once, or do so with --strict.

All other sentences for the authors of nodes are in explain/.
"""

from __future__ import annotations

import codecs
import errno
import json
import math
import os
import re
import shlex
import signal
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any

import node
from workbench.model import edn
from workbench.model.finding import Finding
from workbench.model.history import shorten
from workbench.model.journal import shown
from workbench.model.protocol import Malformed, Message, ProtocolViolation, spelling_hint
from workbench.model.record import Record
from workbench.run.client import Client
from workbench.run.network import Network
from workbench.store import tracebacks
from workbench.workloads import describe_expected_reply

MAX_STDERR_LINES = 10  # shown if a node exits and its stderr has no recognised error
UNKNOWN_DEST_TOPIC = "unknown dest"
MAX_EXCERPT_CHARS = 300
MESSAGE_KEYS = {"id", "src", "dest", "body"}
MAX_DEPTH = 100  # nesting of a node's message: the history's writer and checker are recursive
HAD_INIT = "it had its init_ok"  # why a client that sent an init has left the network
NOT_FOUND_STATUS = 127  # exit status of env for a program that does not exist
CLEAN_EXIT_TEXT = (
    "exit status 0 (but a node must run until it is killed; with node.py: call node.main())"
)


class Advice:
    """Parses the nodes' output, and describes its faults.

    With --strict, even faults that the real Maelstrom tolerates break the run.
    """

    def __init__(self, network: Network, record: Record) -> None:
        self.paused: set[str] = set()  # nodes that have been paused
        self._network, self._is_strict = network, record.options.strict
        self._findings = record.metadata.live_findings

    def remark(self, node_id: str, topic: str, text: str, severity: str = "warning") -> None:
        """Keeps the first remark on a topic, and counts the others."""
        if severity == "warning" and self._is_strict:
            raise ProtocolViolation(text, node_id)
        finding = self._findings.get(topic)
        finding = finding or Finding(text, severity=severity, topic=topic, count=0)
        self._findings[topic] = replace(finding, count=finding.count + 1)

    # Messages

    def parse(self, node_id: str, line: bytes) -> Message | None:
        """Parses a line of a node's stdout. Raises ProtocolViolation if it is malformed.

        Returns None for a second init_ok, and for an answer that came too late because its node
        was paused.
        """
        try:
            text = line.decode().lstrip()
            if text[:1] not in ("{", "["):  # a number may begin the line of a log
                raise ValueError("it does not begin with {")
            message, end = _DECODER.raw_decode(text)
        except (ValueError, RecursionError) as error:
            raise ProtocolViolation(
                f"{node_id} printed {_describe_non_json(line, error)}", node_id
            ) from error
        if rest := text[end:].strip():  # as in Maelstrom (maelstrom.process/parse-msg)
            self.remark(
                node_id,
                f"{node_id} rest",
                f"{node_id} printed more after a message on its line, and the rest was ignored: "
                f"{excerpt(rest.encode())}\nprint one message a line: end each with a newline",
            )
        problem = self._problem(node_id, message)
        bracket_count = line.count(b"[") + line.count(b"{")  # a fast upper bound of the depth
        if not problem and bracket_count > MAX_DEPTH and _depth(message) > MAX_DEPTH:
            problem = f"it is nested deeper than {MAX_DEPTH}"
        if problem:
            raise _malformed(node_id, problem, line)
        assert isinstance(message, dict)
        self._check_dest(node_id, message, line)
        if close_reason := self._network.closed.get(message["dest"]):
            if close_reason == HAD_INIT and message["body"].get("type") == "init_ok":
                self.remark(
                    node_id,
                    "init_ok",
                    f"{node_id} answered init twice, perhaps because its library answers it, too: "
                    "the real Maelstrom ignores a node whose second init_ok comes late",
                )
                return None
            if close_reason == HAD_INIT or node_id not in self.paused:
                raise ProtocolViolation(
                    self._describe_late_reply(node_id, message, close_reason, line)
                )
            self.remark(
                node_id,
                "late",
                f"{node_id} was paused, and answered {message['dest']} after {close_reason}. "
                "Here that is no fault. The real Maelstrom ignores such a node from then on, so "
                "its verdict may differ",
                "note",
            )
            return None
        if message["src"] != node_id:
            dest_hint = ", and the client as dest" if message["dest"] == node_id else ""
            self.remark(
                node_id,
                f"{node_id} src",
                f"{node_id} sent a message as {message['src']}, which skips the network's latency "
                f"and partitions: {excerpt(line)}\n"
                f"write {shown(node_id)}, its own name, as src{dest_hint}",
            )
        return message

    def _describe_late_reply(
        self, node_id: str, message: Message, close_reason: str, line: bytes
    ) -> str:
        """Returns the error text for a message to a client that has left the network."""
        dest, advice = message["dest"], "reply to each request only once, and before its time-out"
        if close_reason == HAD_INIT:
            advice = f"a reply goes to the src of its request; {dest} sent only the init"
        return (
            f"{node_id} answered {dest} after {close_reason}: the real Maelstrom ignores {node_id} "
            f"from then on: {excerpt(line)}\n{advice}"
        )

    def _problem(self, node_id: str, message: Any) -> str:
        """Says how a message is malformed; "" if it is well-formed."""
        network = self._network
        if not isinstance(message, dict):
            return "it must be a JSON object"
        if missing_keys := [key for key in ("src", "dest", "body") if key not in message]:
            names = " and ".join(map(shown, missing_keys))
            why = f"it lacks {names}{spelling_hint(missing_keys, message)}"
            hint = '"type" and "in_reply_to" belong in its body'
            return f"{why}; {hint}" if "type" in message else why
        src, dest, id = message["src"], message["dest"], message.get("id", 0)
        if not isinstance(src, str):
            return f"src must be a string, not {shown(src)}"
        if not isinstance(dest, str):
            return f"dest must be a string, not {shown(dest)}"
        if not isinstance(message["body"], dict):
            return f"body must be an object, not {shown(message['body'])}"
        if extra_keys := sorted(message.keys() - MESSAGE_KEYS):
            noun = "fields" if len(extra_keys) > 1 else "field"
            names = ", ".join(map(shown, extra_keys))
            return f"remove the {noun} {names} from the message, beside its body"
        if type(id) is not int:
            return f"id must be an integer, not {shown(id)}"
        if src != node_id and src not in network.servers and src not in network.clients:
            return f"src must be {shown(node_id)}, the sender's own name, not {shown(src)}"
        return ""

    def _check_dest(self, node_id: str, message: Message, line: bytes) -> None:
        """Raises ProtocolViolation if the run has never had the receiver of a message."""
        network, dest = self._network, message["dest"]
        if dest in network.servers or dest in network.clients or dest in network.closed:
            return
        if "in_reply_to" in message["body"]:
            problem = f"dest must be a node or client of this run, not {shown(dest)}"
            raise _malformed(node_id, f"{problem}; a reply goes to the src of its request", line)
        problem = (
            f"there is no node or client {dest[:MAX_EXCERPT_CHARS]}; the nodes and services of "
            f"this run are {', '.join(network.servers)}"
        )
        raise _malformed(node_id, problem, line, UNKNOWN_DEST_TOPIC)

    def malformed(self, client: Client, f: str, value: Any, problem: str) -> None:
        """Warns of a reply that breaks the rules of its workload."""
        operation = f if value is None else f"{f} {edn.dumps(value)}"
        self.remark(
            client.node_id,
            f"malformed {f}",
            f"{client.node_id} sent a malformed reply to {operation}: {problem}: "
            f"{shown(client.reply)}",
        )


def _malformed(node_id: str, problem: str, line: bytes, topic: str = "") -> ProtocolViolation:
    return ProtocolViolation(
        f"{node_id} sent a malformed message: {problem}: {excerpt(line)}", node_id, topic
    )


def describe_failed_start(client: Client, error: Exception) -> str:
    """Returns the error text for a missing or wrong reply to init or to the setup request."""
    node_id, type = client.node_id, client.request["type"]
    if not client.reply:
        text = f"{node_id} did not answer {type} within {client.timeout:g} s"
        # If that is an init, explain.requests tells more.
        if type != "init":
            text += f"\n{describe_expected_reply(client.request)}"
        return text
    why = error if isinstance(error, Malformed) else f'its type must be "{type}_ok"'
    return (
        f"{node_id} sent a malformed reply to {type}: {why}: {shown(client.reply)}\n"
        f"{describe_expected_reply(client.request)}"
    )


# Processes


def describe_exit(node_id: str, status: int, last_words: Sequence[str], binary: str) -> str:
    """Says how a process has ended by itself: with its last error on stderr, or its last lines."""
    names = {number.value: number.name for number in signal.Signals}
    how = f"exit status {status}" if status >= 0 else names.get(-status, f"signal {-status}")
    how = CLEAN_EXIT_TEXT if status == 0 else how
    lines = [shorten(line, MAX_EXCERPT_CHARS) for line in last_words[-MAX_STDERR_LINES:]]
    stderr = " and no line on stderr"
    if failures := [*tracebacks.failures(last_words)]:
        failure = failures[-1]
        stderr = f"; its last error on stderr:\n    {shorten(failure.error, MAX_EXCERPT_CHARS)}"
        stderr += f"\n    at {failure.place}" if failure.place else ""
    elif last_words:
        stderr = "; its last lines on stderr:" + "".join(f"\n    {line}" for line in lines)
    hint = _crlf_hint(binary) if status == NOT_FOUND_STATUS else ""
    hint = hint or _missing_file_hint(lines, Path(binary).parent)
    if any(line.endswith("No module named 'node'") for line in lines):
        library = Path(node.__file__).resolve()
        hint = (
            "it needs node.py beside it, as a copy or a link: "
            f"{shlex.join(['ln', '-s', str(library), str(Path(binary).parent)])}\n"
            f"or set PYTHONPATH={shlex.quote(str(library.parent))}"
        )
    if any(line.endswith("bufio.Scanner: token too long") for line in lines):
        hint = (
            "it got a line of more than 64 KB, the most that Go's Scanner reads, also in "
            "Maelstrom's library; let nodes send less in a message"
        )
    text = f"{node_id} ended by itself with {how}{stderr}"
    return f"{text}\n{binary}: {hint}" if hint else text


def _missing_file_hint(lines: Sequence[str], program_dir: Path) -> str:
    """Returns a hint if stderr names a file that is beside the program or in the user's folder.

    Returns "" otherwise. A source position such as main.go:12 does not count as a file name.
    """
    temp_dir = tempfile.gettempdir()
    for word in re.split(r"[\s'\"`()]+|:(?!\d)", "\n".join(lines)):
        name = word.removeprefix(f"{temp_dir}/")  # some runtimes complete the path
        is_path = re.search(r"[./]\w", name) and not name.startswith("/")
        if not is_path:
            continue
        for folder in (program_dir, Path.cwd()):
            if os.path.exists(folder / name) and not os.path.exists(f"{temp_dir}/{name}"):
                return (
                    f"{name} is in {folder}, but nodes run in {temp_dir}, as in the real "
                    f"Maelstrom; write whole paths, or first cd {shlex.quote(str(folder))}"
                )
    return ""


def describe_exec_error(binary: str, error: OSError) -> str:
    """Returns why a file cannot be run."""
    if error.errno == errno.ENOENT:
        return _crlf_hint(binary) or (
            "the interpreter in its first line, or the loader of a compiled program, does not exist"
        )
    if error.errno == errno.ENOEXEC:
        return (
            "it must begin with a line that names an interpreter, as "
            f"#!/usr/bin/env {'node' if binary.endswith('.js') else 'python3'} does, "
            "with nothing before it, not even a byte order mark (BOM); for source code in another "
            "language, give the compiled program, or write a script with the lines #!/bin/sh and "
            f"exec COMMAND {binary}"
        )
    return error.strerror or str(error)


def _crlf_hint(binary: str) -> str:
    """Returns a hint if a script has the line ends of Windows; "" otherwise."""
    with suppress(OSError), open(binary, "rb") as file:
        first_line = file.readline(MAX_EXCERPT_CHARS)
        if first_line.startswith(b"#!") and first_line.endswith(b"\r\n"):
            return (
                "its first line ends in CRLF, a line end of Windows, and the CR counts as part of "
                "the interpreter's name; change all line ends to LF: "
                f"sed -i 's/\\r$//' {binary}"
            )
    return ""


# Lines that are no messages


def excerpt(line: bytes) -> str:
    """Returns the beginning of a line, for an error text."""
    return shorten(line.decode(errors="replace"), MAX_EXCERPT_CHARS)


DATE_PATTERN = re.compile(rb"\d{4}[/-]\d\d[/-]\d\d\b")
NOT_FINITE_SUFFIX = " is not a finite number"
ONE_PER_LINE_ADVICE = "print one message a line on stdout, and everything else on stderr"


def _describe_non_json(line: bytes, error: Exception) -> str:
    """Says why a line on stdout is no message, and what to print instead."""
    start = line.strip()
    if not start:
        return (
            "an empty line on stdout\n"
            "remove the bare print(), or one of two newlines after a message; npm start --silent "
            "and PHP's display_errors=stderr keep such lines off stdout"
        )
    why, advice = str(error), ONE_PER_LINE_ADVICE
    if isinstance(error, UnicodeDecodeError):
        why = f"byte {error.start + 1}, 0x{line[error.start]:02x}, is not UTF-8"
        advice = "print messages in UTF-8"
    elif start.startswith(codecs.BOM_UTF8):
        why = "it begins with a byte order mark (BOM)"
        advice = "print messages in UTF-8 without that mark (in Python utf-8, not utf-8-sig)"
    elif start.startswith(b"{'"):
        why = "its strings are in single quotes, as in a printed Python dict"
        advice = "print json.dumps(message)"
    elif DATE_PATTERN.match(start):
        why = "it begins with a date, as the line of a log"
    elif isinstance(error, json.JSONDecodeError):
        why = f"{error.msg} at character {error.pos + 1}"
        if error.pos >= len(error.doc.rstrip()) or error.msg.startswith("Unterminated string"):
            why = "it ends in the middle of the JSON"
            advice = "print one message a line, without line breaks in it (no indent)"
    elif why.endswith(NOT_FINITE_SUFFIX):
        advice = (
            f"JSON has no {why.removesuffix(NOT_FINITE_SUFFIX)}; where the workload asks for "
            "the value of the request, send that value unchanged"
        )
    return f"a line on stdout that is not JSON ({why}): {excerpt(line)}\n{advice}"


def _depth(message: Message) -> int:
    """Counts how deep the objects and arrays of a message are nested."""
    depth, level = 0, list[Any]([message])
    while level:
        depth += 1
        parts = (value.values() if isinstance(value, dict) else value for value in level)
        level = [part for part in chain.from_iterable(parts) if isinstance(part, (dict, list))]
    return depth


def _finite(text: str) -> float:
    if math.isfinite(number := float(text)):
        return number
    raise ValueError(f"{text[:20]}{NOT_FINITE_SUFFIX}")


# Made once: making a decoder is slow.
_DECODER = json.JSONDecoder(parse_float=_finite, parse_constant=_finite)

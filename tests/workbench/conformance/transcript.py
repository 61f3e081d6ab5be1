"""The messages of a failed test, as text."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from workbench.conformance.dialect import Dialect, values_in
from workbench.conformance.peers import NODE
from workbench.model.history import MAX_EXCERPT_CHARS
from workbench.model.journal import Envelope, mask_numbers
from workbench.model.record import Record
from workbench.report.trace import Line, format_message, format_trace

IMPLIED_FIELDS = "candidate_id", "leader_id"  # they repeat the sender
OPENING_LINES = 8  # a long transcript keeps these, and its end


def transcript(record: Record, dialect: Dialect, culprit: int | None) -> str:
    """Returns the messages up to the culprit, which is a journal id. That one is marked."""
    lines: list[Line] = []
    for line in _lines(record, dialect, math.inf if culprit is None else culprit):
        if lines and (names := _merged_names(lines[-1], line)):
            lines[-1] = lines[-1]._replace(names=names)
        else:
            lines.append(line)
    for number, line in enumerate(lines):
        if line.weight < math.inf:
            lines[number] = line._replace(
                weight=1 + (len(lines) if number < OPENING_LINES else number)
            )
    return "\n".join(format_trace(lines))


def _lines(record: Record, dialect: Dialect, culprit: float) -> Iterator[Line]:
    """Yields a line for each message. If an exchange only repeats an earlier one, it is counted."""
    messages = [message for message in record.messages if message.id <= culprit]
    texts = {message.id: _text(message, dialect) for message in messages}
    firsts: dict[tuple[str, ...], list[int]] = {}  # by exchange, the ids of its first occurrence
    repeats, hidden = Counter[int](), set[int]()
    for call in (call for call in record.calls.values() if call.request.id in texts):
        request = call.request
        ids = [request.id, *([call.reply.id] if call.reply and call.reply.id in texts else [])]
        if request.type == "append_entries" and not call.reply and request.id != culprit:
            texts[request.id] += "  ✗ no reply"
        # A peer that campaigns again and again differs only in its term.
        mask = mask_numbers if request.type == "request_vote" and request.src != NODE else str
        exchange = request.src, request.dest, *(mask(texts[id]) for id in ids)
        if exchange in firsts and culprit not in ids:
            repeats.update(firsts[exchange])
            hidden.update(ids)
            continue
        if request.src != NODE:
            firsts.clear()  # after a new step of the script, the same exchange may mean more
        firsts[exchange] = ids

    for message in messages:
        weight, text = math.inf if message.id == culprit else 0, texts[message.id]
        if message.type == "init" and message.id:
            yield Line(message.sent_at, message.id, (NODE,), "--- killed and restarted", weight)
        elif message.id not in hidden and message.type not in ("init", "init_ok"):
            text += f"  (and {repeats[message.id]} more)" if repeats[message.id] else ""
            names = message.src, message.dest
            yield Line(message.sent_at, message.id, names, text, weight, message.type)


def _text(message: Envelope, dialect: Dialect) -> str:
    body = message.content
    for name in IMPLIED_FIELDS:
        if body.get(name) == message.src:
            del body[name]
    if isinstance(body.get("entries"), list) and dialect.samples:
        body["entries"] = [_entry(entry, dialect) for entry in body["entries"]]
    return format_message(replace(message, body=json.dumps(body)), MAX_EXCERPT_CHARS)


def _entry(entry: Any, dialect: Dialect) -> str:
    """Abbreviates an entry to its term and the value that it writes: "term 100: 9001"."""
    values = values_in(entry)
    return f"term {dialect.term_of(entry)}" + (f": {max(values)}" if values else "")


def _merged_names(line: Line, other: Line) -> tuple[str, ...]:
    """Returns the names for one line in place of two, if they differ only in the peer."""
    if line.text != other.text or other.weight or len(other.names) == 1:
        return ()
    (senders, *receivers), (sender, receiver) = line.names, other.names
    if sender == senders == NODE and receiver not in receivers:
        return *line.names, receiver
    if receivers == [receiver] == [NODE] and sender not in senders.split():
        return f"{senders} {sender}", NODE
    return ()

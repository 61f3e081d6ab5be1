"""The messages of a failed test, as text."""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from workbench.conformance.adapter import Adapter
from workbench.conformance.dialect import Dialect, values_in
from workbench.conformance.peers import NODE
from workbench.model.history import MAX_EXCERPT_CHARS
from workbench.model.journal import Envelope, mask_numbers
from workbench.model.record import Record
from workbench.report.trace import Line, format_message, format_trace

SENDER_FIELDS = ("request_vote", "candidate_id"), ("append_entries", "leader_id")
OPENING_LINES = 8  # a long transcript keeps these, and its end


def transcript(record: Record, dialect: Dialect, adapter: Adapter, culprit: int | None) -> str:
    """Returns the messages up to the culprit, which is a journal id. That one is marked."""
    lines: list[Line] = []
    for line in _lines(record, dialect, adapter, math.inf if culprit is None else culprit):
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


def _lines(record: Record, dialect: Dialect, adapter: Adapter, culprit: float) -> Iterator[Line]:
    """Yields a line for each message. If an exchange only repeats an earlier one, it is counted."""
    messages = [message for message in record.messages if message.id <= culprit]
    # A node may send the same message thousands of times, so each is formatted only once.
    distinct = {(message.src, message.payload): message for message in messages}
    formatted = {key: _text(message, dialect, adapter) for key, message in distinct.items()}
    texts = {message.id: formatted[message.src, message.payload] for message in messages}
    firsts: dict[tuple[str, ...], list[int]] = {}  # by exchange, the ids of its first occurrence
    request_vote, append_entries = adapter.name("request_vote"), adapter.name("append_entries")
    # Otherwise, the journal does not show which requests have a reply.
    can_pair = any(kind.startswith("append") and f == "in_reply_to" for kind, f in dialect.examples)
    repeats, hidden = Counter[int](), set[int]()
    for call in (call for call in record.calls.values() if call.request.id in texts):
        request = call.request
        ids = [request.id, *([call.reply.id] if call.reply and call.reply.id in texts else [])]
        if request.type == append_entries and not call.reply and can_pair and request.id != culprit:
            texts[request.id] += "  ✗ no reply"
        # A peer that campaigns again and again differs only in its term.
        mask = mask_numbers if request.type == request_vote and request.src != NODE else str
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


def _text(message: Envelope, dialect: Dialect, adapter: Adapter) -> str:
    """Formats a message with the node's own names, and without the fields that say nothing."""
    body, entries = message.content, adapter.name("append_entries", "entries")
    for name in (adapter.name(*field) for field in SENDER_FIELDS):
        if body.get(name) == message.src:
            del body[name]
    match_index = adapter.name("append_entries_res", "match_index")
    if dialect.samples and not any(field == match_index for _kind, field in dialect.examples):
        body.pop(match_index, None)  # only the peers send it
    if isinstance(body.get(entries), list) and dialect.samples:
        body[entries] = [_entry(entry, dialect) for entry in body[entries]]
    return format_message(replace(message, body=json.dumps(body)), MAX_EXCERPT_CHARS)


def _entry(entry: Any, dialect: Dialect) -> Any:
    """Abbreviates an entry to its term and the value that it writes: "term 100: 9001"."""
    values = values_in(entry)
    if dialect.term_of(entry) is None:  # such as one that only the adapter can read
        return entry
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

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
from workbench.model.record import Call, Record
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
            priority = len(lines) if number < OPENING_LINES else number
            lines[number] = line._replace(weight=1 + priority)
    return "\n".join(format_trace(lines))


def _lines(record: Record, dialect: Dialect, adapter: Adapter, culprit: float) -> Iterator[Line]:
    """Yields a line for each message. If an exchange only repeats an earlier one, it is counted."""
    messages = [message for message in record.messages if message.id <= culprit]
    calls = [call for call in record.calls.values() if call.request.id <= culprit]
    texts = _texts_by_id(messages, dialect, adapter)
    for request in _unanswered_appends(calls, dialect, adapter):
        if request.id != culprit:
            texts[request.id] += "  ✗ no reply"
    repeats, hidden = _find_repeats(calls, texts, adapter, culprit)

    for message in messages:
        weight = math.inf if message.id == culprit else 0
        is_restart = message.type == "init" and message.id > 0
        if is_restart:
            yield Line(message.sent_at, message.id, (NODE,), "--- killed and restarted", weight)
        elif message.id not in hidden and message.type not in ("init", "init_ok"):
            text = texts[message.id]
            if repeats[message.id]:
                text += f"  (and {repeats[message.id]} more)"
            names = message.src, message.dest
            yield Line(message.sent_at, message.id, names, text, weight, message.type)


def _texts_by_id(messages: list[Envelope], dialect: Dialect, adapter: Adapter) -> dict[int, str]:
    # A node may send the same message thousands of times, so each is formatted only once.
    distinct = {(message.src, message.payload): message for message in messages}
    formatted = {key: _text(message, dialect, adapter) for key, message in distinct.items()}
    return {message.id: formatted[message.src, message.payload] for message in messages}


def _unanswered_appends(calls: list[Call], dialect: Dialect, adapter: Adapter) -> list[Envelope]:
    """Returns the append_entries that the journal shows to have no reply."""
    own_fields = {field for kind, field in dialect.examples if kind.startswith("append")}
    if "in_reply_to" not in own_fields:
        return []  # the journal does not show which requests have a reply
    name = adapter.name("append_entries")
    return [call.request for call in calls if call.request.type == name and not call.reply]


def _find_repeats(
    calls: list[Call], texts: dict[int, str], adapter: Adapter, culprit: float
) -> tuple[Counter[int], set[int]]:
    """Finds the exchanges (a request and its reply, if any) that repeat an earlier one.

    Returns how often each original message is repeated, by id, and the ids of the repetitions.
    """
    repeats: Counter[int] = Counter()
    hidden: set[int] = set()
    first_ids: dict[tuple[str, ...], list[int]] = {}  # by exchange, those of its first occurrence
    for call in calls:
        request = call.request
        ids = [request.id]
        if call.reply and call.reply.id <= culprit:
            ids.append(call.reply.id)

        is_from_script = request.src != NODE
        contents = [texts[id] for id in ids]
        if is_from_script and request.type == adapter.name("request_vote"):
            # A peer that campaigns again and again differs only in its term.
            contents = [mask_numbers(text) for text in contents]
        exchange = (request.src, request.dest, *contents)

        if exchange in first_ids and culprit not in ids:
            repeats.update(first_ids[exchange])
            hidden.update(ids)
            continue
        if is_from_script:
            first_ids.clear()  # after a new step of the script, the same exchange may mean more
        first_ids[exchange] = ids
    return repeats, hidden


def _text(message: Envelope, dialect: Dialect, adapter: Adapter) -> str:
    """Formats a message with the node's own names, and without the fields that say nothing."""
    body = message.content
    for type, field in SENDER_FIELDS:
        name = adapter.name(type, field)
        if body.get(name) == message.src:
            del body[name]

    match_index = adapter.name("append_entries_res", "match_index")
    if dialect.samples and not any(field == match_index for _kind, field in dialect.examples):
        body.pop(match_index, None)  # only the peers send it

    entries = adapter.name("append_entries", "entries")
    if isinstance(body.get(entries), list) and dialect.samples:
        body[entries] = [_entry(entry, dialect) for entry in body[entries]]
    return format_message(replace(message, body=json.dumps(body)), MAX_EXCERPT_CHARS)


def _entry(entry: Any, dialect: Dialect) -> Any:
    """Abbreviates an entry to its term and the value that it writes: "term 100: 9001"."""
    term = dialect.term_of(entry)
    if term is None:  # such as in an entry that only the adapter can read
        return entry
    values = values_in(entry)
    return f"term {term}: {max(values)}" if values else f"term {term}"


def _merged_names(line: Line, other: Line) -> tuple[str, ...]:
    """Returns the names for one line in place of two, if they differ only in the peer."""
    if line.text != other.text or other.weight or len(other.names) == 1:
        return ()

    senders, *receivers = line.names  # several senders form one name, such as "n2 n3"
    sender, receiver = other.names
    if sender == senders == NODE and receiver not in receivers:
        return *line.names, receiver
    if receivers == [receiver] == [NODE] and sender not in senders.split():
        return f"{senders} {sender}", NODE
    return ()

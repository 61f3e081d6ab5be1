"""The journal: every message of a run, with the times at which it was sent and received.

It is stored as messages.jsonl, one JSON object per line, in the order sent:

    {"id": 7, "src": "n0", "dest": "n1", "sent": 2000000, "received": [12000000],
     "type": "append_entries", "msg_id": 3, "in_reply_to": null, "body": {...}}

Times are in ns, on the same clock as the history. "received" is empty if the message was lost or
still in flight when the run ended, and may have two entries if it was duplicated. "lost" names the
fault that dropped the message, or is "down" if the receiver was not running; it is empty if any
copy arrived. "src" is the real sender; if the message named another, that is its "claimed_src". A
long body is stored as a truncated string.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from workbench.model.history import MAX_VALUE_CHARS, shorten
from workbench.model.protocol import Body, Message

# The journal keeps at most this many messages: half from the start of a run and half from its end.
MAX_MESSAGES_KEPT = 200_000
MAX_BODY_CHARS = 1_000  # longer bodies are truncated in messages.jsonl
# Once the bodies in memory total this many characters, new ones are truncated to MAX_BODY_CHARS.
BODY_MEMORY_BUDGET = 20_000_000
# One encoder is reused for speed: json.dumps would build a new one for every message.
_encode = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode
_ID_FIELD = re.compile(r', "(msg_id|in_reply_to)": \d+|"(msg_id|in_reply_to)": \d+(, )?')


def show_json(value: Any) -> str:
    """Formats a message, or part of one, as JSON that is short enough to quote."""
    return shorten(_encode(value))


def mask_numbers(text: str) -> str:
    """Replaces every number with 0, to compare texts that may differ only in their numbers."""
    return re.sub(r"\d+", "0", text)


@dataclass(slots=True)
class Envelope:
    """A message and its delivery metadata."""

    id: int
    src: str
    dest: str
    sent_at: int  # ns
    type: str
    body: str  # JSON text; truncated unless `is_whole`
    received_at: list[int] = field(default_factory=list)  # ns; empty if it was not received
    msg_id: Any = None
    in_reply_to: Any = None
    lost: str = ""  # the fault that dropped the message, or "down" if the receiver was not running
    # False if `body` was truncated. A flag is needed because a truncated body may still be valid
    # JSON.
    is_whole: bool = True
    claimed_src: str = ""  # the message's "src" if that is not its sender; replies go there

    @property
    def expects_reply(self) -> bool:
        """Whether a reply to this message could be addressed to its sender."""
        return self.msg_id is not None and not self.claimed_src

    @property
    def payload(self) -> str:
        """The body's text without msg_id and in_reply_to, so that retries compare equal."""
        return _ID_FIELD.sub("", self.body)

    @property
    def content(self) -> Body:
        """The parsed body, or {} if it was truncated."""
        body = json.loads(self.body) if self.is_whole else {}
        return body if isinstance(body, dict) else {}

    @property
    def excerpt(self) -> str:
        """The body as JSON that is short enough to quote."""
        return shorten(self.body)


class Journal(dict[int, Envelope]):
    """The messages of a run by id, in the order sent. Ids are consecutive and start at 0.

    To bound memory, the journal evicts messages from the middle of the run once it holds
    MAX_MESSAGES_KEPT messages.
    """

    def __init__(self, messages: Iterable[Envelope] = ()) -> None:
        super().__init__((message.id, message) for message in messages)
        self.count = len(self)  # messages sent, including those no longer kept
        self.traffic = Counter[tuple[str, str, str]]()  # counts by (event, src, dest)
        self._free_chars = BODY_MEMORY_BUDGET

    def log(self, event: str, message: Message, time: int) -> None:
        """Records a network event: "send", "recv", or the reason that the message was lost."""
        if event == "send":
            self._add(message, time)
        envelope = self.get(message["id"])
        sender = envelope.src if envelope else message["src"]
        self.traffic[event, sender, message["dest"]] += 1
        if not envelope or event == "send":
            return

        if event == "recv":
            envelope.received_at.append(time)
        elif event == "down":  # the network delivered it, but no process was there to read it
            envelope.received_at.pop()
        envelope.lost = "" if envelope.received_at else event

    def _add(self, message: Message, time: int) -> None:
        id, body = message["id"], message["body"]
        text = _encode(body)
        is_whole = len(text) < self._free_chars
        if not is_whole:
            text = shorten(text, MAX_BODY_CHARS)
        self._free_chars -= len(text)

        self[id] = Envelope(
            id,
            message.get("sender") or message["src"],
            message["dest"],
            sent_at=time,
            type=shorten(str(body.get("type")), MAX_VALUE_CHARS),
            body=text,
            msg_id=body.get("msg_id"),
            in_reply_to=body.get("in_reply_to"),
            is_whole=is_whole,
            claimed_src=message["src"] if "sender" in message else "",
        )
        self.count = id + 1

        if id >= MAX_MESSAGES_KEPT:  # evict the oldest message of the second half
            evicted = self.pop(id - MAX_MESSAGES_KEPT // 2)
            self._free_chars += len(evicted.body)

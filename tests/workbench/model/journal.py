"""The journal of a run's messages: source, destination, and times of sending and receipt.

The real Maelstrom keeps such a journal too, and draws messages.svg of it. Ours is messages.jsonl,
with a JSON object on each line, in the order of sending:

    {"id": 7, "src": "n0", "dest": "n1", "sent": 2000000, "received": [12000000],
     "type": "append_entries", "msg_id": 3, "in_reply_to": null, "body": {...}}

Times are in ns, on the history's clock. A message that was lost, or in flight at the end, has no
time of receipt. A duplicated message may have two. The field "lost" names the fault that lost a
message, or is "down" for a dead receiver. A long body is replaced by an excerpt, a string.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from workbench.model.history import shorten
from workbench.model.protocol import Body, Message

MAX_MESSAGES_KEPT = 200_000  # half from the start of the run, half from its end
MAX_BODY_CHARS = 1_000  # in messages.jsonl
MAX_TOTAL_BODY_CHARS = 20_000_000  # in memory; beyond this, bodies are cut to MAX_BODY_CHARS
MAX_TYPE_CHARS = 60
MAX_QUOTED_BODY_CHARS = 300  # in a diagnostic
# Made once: making an encoder is slow.
_encode = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode


def shown(value: Any) -> str:
    """Returns a message, or a part of a message, as JSON short enough to quote."""
    return shorten(_encode(value), MAX_QUOTED_BODY_CHARS)


@dataclass(slots=True)
class Envelope:
    """A message of the journal."""

    id: int
    src: str
    dest: str
    sent_at: int  # ns
    type: str
    body: str  # JSON text, or an excerpt of it, with …
    received_at: list[int] = field(default_factory=list)  # ns; empty if it was not received
    msg_id: Any = None
    in_reply_to: Any = None
    lost: str = ""  # the fault that lost it, or "down" if its receiver was dead
    is_whole: bool = True  # False if only an excerpt of the body was kept, which may be JSON, too

    @property
    def content(self) -> Body:
        """The body; {} if only an excerpt of it was kept."""
        body = json.loads(self.body) if self.is_whole else {}
        return body if isinstance(body, dict) else {}

    @property
    def shown(self) -> str:
        """The body, short enough to quote."""
        return shorten(self.body, MAX_QUOTED_BODY_CHARS)


class Journal(dict[int, Envelope]):
    """The messages of a run by id, in the order of sending. The ids count from 0.

    Beyond MAX_MESSAGES_KEPT messages, the journal drops those in the middle of the run.
    """

    def __init__(self, messages: Iterable[Envelope] = ()) -> None:
        super().__init__((message.id, message) for message in messages)
        self.count = len(self)  # of all messages that were sent
        self.traffic = Counter[tuple[str, str, str]]()  # of all events: by event, src and dest
        self._half, self._free_chars = MAX_MESSAGES_KEPT // 2, MAX_TOTAL_BODY_CHARS

    def log(self, event: str, message: Message, time: int) -> None:
        """Records that a message is sent ("send"), received ("recv") or lost, as Network.watch."""
        id = message["id"]
        self.traffic[event, message["src"], message["dest"]] += 1
        if event == "send":
            body = message["body"]
            text = _encode(body)
            is_whole = len(text) < self._free_chars
            text = text if is_whole else shorten(text, MAX_BODY_CHARS)
            self._free_chars -= len(text)
            type = shorten(str(body.get("type")), MAX_TYPE_CHARS)
            self[id] = Envelope(
                id,
                message["src"],
                message["dest"],
                time,
                type,
                text,
                [],
                body.get("msg_id"),
                body.get("in_reply_to"),
                is_whole=is_whole,
            )
            self.count = id + 1
            if id >= 2 * self._half:  # drop the oldest message of the journal's second half
                self._free_chars += len(self.pop(id - self._half).body)
        elif (entry := self.get(id)) and event == "recv":
            entry.received_at.append(time)
        elif entry:
            entry.lost = event
            if event == "down":
                entry.received_at.pop()

"""The journal of a run's messages: source, destination, and times of sending and receipt.

The real Maelstrom keeps such a journal too, and draws messages.svg of it. Ours is messages.jsonl,
with a JSON object on each line, in the order of sending:

    {"id": 7, "src": "n0", "dest": "n1", "sent": 2000000, "received": [12000000],
     "type": "append_entries", "msg_id": 3, "in_reply_to": null, "body": {...}}

Times are in ns, on the history's clock. A message that was lost, or in flight at the end, has no
time of receipt. A duplicated message may have two. A lost message has what lost it: a fault, or
"down" for a dead receiver. A long body is replaced by an excerpt, a string.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .history import shorten

Body = dict[str, Any]
Message = dict[str, Any]
NAME = "messages.jsonl"
MOST = 200_000  # messages kept: half of them the first ones, half the last ones
LENGTH = 1_000  # characters of a body in messages.jsonl
WHOLE = 20_000_000  # characters of whole bodies in the memory; then only LENGTH of each is kept
HEAD = "id", "src", "dest", "sent", "received", "type", "msg_id", "in_reply_to", "lost"  # of a line
TYPE = 60  # characters kept of a type
SHOWN = 300  # characters of a body in a sentence
# Made once: making an encoder is slow.
_encode = json.JSONEncoder(ensure_ascii=False, check_circular=False).encode


def shown(value: Any) -> str:
    """Writes a message, or a part of one, for a sentence."""
    return shorten(_encode(value), SHOWN)


@dataclass(slots=True)
class Sent:
    """A message of the journal."""

    id: int
    src: str
    dest: str
    sent: int  # ns
    type: str
    body: str  # JSON text, or an excerpt of it, with …
    received: list[int] = field(default_factory=list)  # ns; empty if it was not received
    msg_id: Any = None
    in_reply_to: Any = None
    lost: str = ""  # the fault that lost it, or "down" if its receiver was dead
    is_whole: bool = True  # False if only an excerpt of the body was kept, which may be JSON, too

    def __str__(self) -> str:
        return f"{self.src} sent {self.dest} {self.shown}"

    @property
    def content(self) -> Body:
        """The body; {} if only an excerpt of it was kept."""
        body = json.loads(self.body) if self.is_whole else {}
        return body if isinstance(body, dict) else {}

    @property
    def shown(self) -> str:
        """The body for a sentence."""
        return shorten(self.body, SHOWN)


class Journal(dict[int, Sent]):
    """The messages of a run by id, in the order of sending. The ids count from 0.

    Of more than MOST messages, it keeps the first and the last ones, half of them each.
    """

    def __init__(self, messages: Iterable[Sent] = ()) -> None:
        super().__init__((message.id, message) for message in messages)
        self.count = len(self)  # of all messages that were sent
        self.traffic = Counter[tuple[str, str, str]]()  # of all events: by event, src and dest
        self._half, self._room = MOST // 2, WHOLE

    def log(self, event: str, message: Message, time: int) -> None:
        """Records that a message is sent ("send"), received ("recv") or lost, as Network.watch."""
        id = message["id"]
        self.traffic[event, message["src"], message["dest"]] += 1
        if event == "send":
            body = message["body"]
            text = _encode(body)
            is_whole = len(text) < self._room
            text = text if is_whole else shorten(text, LENGTH)
            self._room -= len(text)
            type = shorten(str(body.get("type")), TYPE)
            self[id] = Sent(
                id, message["src"], message["dest"], time, type, text, [],
                body.get("msg_id"), body.get("in_reply_to"), is_whole=is_whole,
            )  # fmt: skip
            self.count = id + 1
            if id >= 2 * self._half:  # the oldest of the last ones makes room
                self._room += len(self.pop(id - self._half).body)
        elif (entry := self.get(id)) and event == "recv":
            entry.received.append(time)
        elif entry:
            entry.lost = event
            if event == "down":
                entry.received.pop()

    def to_jsonl(self) -> Iterator[str]:
        """Yields the lines of messages.jsonl."""
        for message in self.values():
            head = json.dumps({name: getattr(message, name) for name in HEAD})
            fits = message.is_whole and len(message.body) < LENGTH
            # A whole body is JSON already. An excerpt becomes a JSON string.
            body = message.body if fits else json.dumps(shorten(message.body, LENGTH))
            yield f'{head[:-1]}, "body": {body}}}\n'


def read(folder: Path) -> Journal:
    """Reads the messages of a run. OSError if there is no journal, ValueError if it is faulty."""

    def parse(line: str) -> Sent:
        head, _, body = line.partition(', "body": ')  # to parse the head alone is faster
        body = body.rstrip()[:-1]
        is_whole = body.startswith("{")
        text = body if is_whole else json.loads(body)
        return Sent(**json.loads(f"{head}}}"), body=text, is_whole=is_whole)

    with (folder / NAME).open(encoding="utf-8") as lines:
        return Journal(map(parse, lines))

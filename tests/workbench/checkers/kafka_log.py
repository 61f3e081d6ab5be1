"""The logs of a history of kafka: offsets, messages, their senders and their readers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from workbench.checkers.clojure import set_order_key
from workbench.model.edn import Keyword, identity
from workbench.model.history import HistoryError, Op, paired, show

OPERATIONS_WITH_MICRO_OPS = ("send", "poll", "txn")

Key = Any  # an identity, like a message
Payload = Any
Payloads = dict[Key, list[tuple[int | None, Payload]]]  # with their offsets; None if unknown


@dataclass(frozen=True, slots=True, eq=False)
class Event:
    """An event, and the messages that it sends and polls."""

    op: Op
    invocation: Op  # the invocation of a completion, or the invocation itself
    sent: Payloads
    polled: Payloads

    def sends(self) -> Iterator[tuple[Key, Payload]]:
        return ((key, message) for key, pairs in self.sent.items() for _, message in pairs)

    def polls(self) -> Iterator[tuple[Key, Payload]]:
        return ((key, message) for key, pairs in self.polled.items() for _, message in pairs)

    def of_kind(self, f: str) -> Payloads:
        """Returns the messages that the event polls (for "poll"), or sends."""
        return self.polled if f == "poll" else self.sent


# The messages at each offset, and the first event that has them there.
Offsets = dict[int, dict[Payload, Event]]


class Log:
    """The log of a key, and the position of each message."""

    def __init__(self, offsets: Offsets) -> None:
        self.offsets = offsets
        self.offset_at = sorted(offsets)  # the offset of each position
        self.messages: list[Payload] = []  # the message at each position
        self.position: dict[Payload, int] = {}  # a message's last index in `messages`
        self.first_position: dict[Payload, int] = {}  # also of messages that share an offset
        self.last_position: dict[Payload, int] = {}  # also of messages that share an offset
        for position, offset in enumerate(self.offset_at):
            # If there are several messages at one offset, the first in Jepsen's set of them counts.
            message = min(offsets[offset], key=set_order_key)
            self.messages.append(message)
            self.position[message] = position
            for other in offsets[offset]:
                self.first_position.setdefault(other, position)
                self.last_position[other] = position

    def offset(self, message: Payload) -> int:
        """Returns the offset of a message that has a position."""
        return self.offset_at[self.position[message]]

    def first_offset(self, message: Payload) -> int:
        return self.offset_at[self.first_position[message]]

    def distance(self, before: Payload, after: Payload) -> int:
        """Returns the distance from one message to another; 1 if a position is unknown."""
        start, end = self.position.get(before), self.position.get(after)
        return 1 if start is None or end is None else end - start

    def between(self, before: Payload, after: Payload) -> list[Payload]:
        """Returns the messages at the positions between two messages."""
        return self.messages[self.position[before] + 1 : self.position[after]]


class History:
    """A history of kafka, indexed by key and message."""

    def __init__(self, ops: list[Op]) -> None:
        self.ops = ops
        invocations = {op.index: start for op, start in paired(ops)}
        # The events of sends, polls and transactions, and the completions among them.
        self.events = [
            Event(op, invocations.get(op.index, op), *_micro_ops(op))
            for op in ops
            if op.f in OPERATIONS_WITH_MICRO_OPS
        ]
        self.completions = [event for event in self.events if event.op.type != "invoke"]
        self.by_index = {event.op.index: event for event in self.completions}
        # For each key and message: the completion of its send, and those of the polls that show it.
        self.sender = {message: event for event in self.completions for message in event.sends()}
        self.invoked = {message for event in self.events for message in event.sends()}
        self.pollers: dict[tuple[Key, Payload], list[Event]] = defaultdict(list)
        self.seen: dict[Key, set[Payload]] = {}  # messages shown by ok polls
        for event in self.completions:
            for key, message in event.polls():
                self.pollers[key, message].append(event)
            if event.op.type == "ok":
                for key, pairs in event.polled.items():
                    self.seen.setdefault(key, set()).update(message for _, message in pairs)
        self.logs = self._logs()

    def _logs(self) -> defaultdict[Key, Log]:
        """Builds the logs, from all polls, and from the sends that took effect.

        A key without known offsets has an empty log.
        """
        logs: dict[Key, Offsets] = {}
        for event in self.completions:
            sources = [event.sent, event.polled] if self.took_effect(event) else [event.polled]
            for key, pairs in (item for source in sources for item in source.items()):
                for offset, message in pairs:
                    if offset is not None:
                        messages = logs.setdefault(key, {}).setdefault(offset, {})
                        messages.setdefault(message, event)
        return defaultdict(lambda: Log({}), {key: Log(offsets) for key, offsets in logs.items()})

    def took_effect(self, event: Event) -> bool:
        """Tells whether an event's sends certainly took effect."""
        if event.op.type == "info":
            return any(message in self.seen.get(key, ()) for key, message in event.sends())
        return event.op.type == "ok"


def _micro_ops(op: Op) -> tuple[Payloads, Payloads]:
    """Returns the messages that an event sends and polls. Raises HistoryError for other values."""
    sent: Payloads = {}
    polled: Payloads = {}
    try:
        for name, *rest in op.value or []:
            if name == Keyword("send"):
                key, result = rest
                offset, message = result if isinstance(result, list) else (None, result)
                sent.setdefault(identity(key), []).append((offset, identity(message)))
            elif name == Keyword("poll"):
                polled_by_key = rest[0] if rest else None
                for key, pairs in (polled_by_key or {}).items():
                    messages = polled.setdefault(identity(key), [])
                    for offset, message in pairs or []:
                        if not isinstance(offset, int | None):
                            raise ValueError
                        messages.append((offset, identity(message)))
            else:
                raise ValueError
    except (TypeError, ValueError, AttributeError) as error:
        raise HistoryError(
            f"the {op.f} at index {op.index} must be a list like [[:send key message]] "
            f"or [[:poll {{key [[offset message]]}}]], not {show(op.value)}"
        ) from error
    return sent, polled

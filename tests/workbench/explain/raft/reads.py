"""The rule of reads (section 8): a node that answers one must know of the writes that are done."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from ...files.finding import Finding
from .traffic import Message, breach

VectorClock = dict[str, int]  # by node: the time of its latest message that one may have heard of


class Reads:
    """Finds a read that was answered although no chain of messages led to it from a write."""

    def __init__(self, nodes: Collection[str]) -> None:
        self._nodes = nodes  # those whose reads must be linearizable
        self._clocks = defaultdict[str, VectorClock](dict)  # by node
        self._stamps: dict[Message, VectorClock] = {}  # the clock of each message's sender
        self._last_writes: dict[str, tuple[Message, Message]] = {}  # by node: request and reply

    def send(self, message: Message) -> Iterator[Finding]:
        if message.src in self._nodes:
            self._clocks[message.src][message.src] = message.time
            self._stamps[message] = {**self._clocks[message.src]}
        request = message.fulfils
        if request and request.is_write:
            self._last_writes[message.src] = request, message
        if request and request.envelope.type == "read" and message.src in self._nodes:
            yield from self._check_read(request, message)

    def receive(self, message: Message) -> None:
        clock = self._clocks[message.dest]
        for node, time in self._stamps.get(message, {}).items():
            clock[node] = max(time, clock.get(node, 0))

    def _check_read(self, read: Message, read_ok: Message) -> Iterator[Finding]:
        for writer, (write, write_ok) in self._last_writes.items():
            heard_until = self._clocks[read_ok.src].get(writer, 0)
            if write_ok.time < read.time and heard_until < write.time:
                yield breach(
                    "a_leader_asks_a_majority_before_it_answers_a_read",
                    f"{read_ok.src} answered a read of {read_ok.dest}, but no message can have "
                    f"told it of the write that {writer} had done before",
                    "before a node answers a read, more than half of the nodes must tell it that "
                    "it still leads: or put reads into the log, too", write_ok, read, read_ok,
                )  # fmt: skip

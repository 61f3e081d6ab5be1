"""The rule of reads (section 8): a node that answers one must know of the writes that are done."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterator

from workbench.checkers.raft.traffic import Message, violation
from workbench.model.finding import Finding
from workbench.model.protocol import SERVICE_TYPES

VectorClock = dict[str, int]  # by node: the time of its latest message that one may have heard of


class Reads:
    """Finds a read that is answered although it does not *happen after* an earlier write (Lamport).

    The write was acknowledged before the read was sent, so the read must find it. But no chain of
    messages leads from the write's node, after the write was sent, to the read's node. A chain may
    pass through nodes and services, but not through clients, which tell nothing.
    """

    def __init__(self, nodes: Collection[str]) -> None:
        self._nodes = nodes  # those whose reads must be linearizable
        self._clocks = defaultdict[str, VectorClock](dict)  # by node or service
        self._stamps: dict[Message, VectorClock] = {}  # the clock of each message's sender
        self._writes = defaultdict[str, list[tuple[Message, Message]]](list)  # request and reply

    def send(self, message: Message) -> Iterator[Finding]:
        sender, request = message.src, message.fulfils
        if sender in self._nodes or sender in SERVICE_TYPES:
            self._clocks[sender][sender] = message.time
            self._stamps[message] = {**self._clocks[sender]}
        if request and sender in self._nodes:
            if request.is_write:
                self._writes[sender].append((request, message))
            elif request.envelope.type == "read":
                yield from self._check_read(request, message)

    def receive(self, message: Message) -> None:
        clock = self._clocks[message.dest]
        for node, time in self._stamps.get(message, {}).items():
            clock[node] = max(time, clock.get(node, 0))

    def _check_read(self, read: Message, read_ok: Message) -> Iterator[Finding]:
        """Checks a read against the last write that each node has acknowledged before it."""
        for writer, writes in self._writes.items():
            count = bisect_left(writes, read.time, key=lambda pair: pair[1].time)
            if count == 0:
                continue
            write, write_ok = writes[count - 1]
            if self._clocks[read_ok.src].get(writer, 0) < write.time:
                nodes, proof = [read_ok.src, writer], [write_ok, read, read_ok]
                yield violation("read-index", nodes, proof, client=read_ok.dest)

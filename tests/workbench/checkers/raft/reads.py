"""Linearizable reads (§8): a node that serves a read must know of every completed write."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterator

from workbench.checkers.raft.messages import Message, violation
from workbench.model.finding import Finding
from workbench.model.protocol import SERVICE_TYPES

# Maps each node to the send time of its latest causally preceding message.
VectorClock = dict[str, int]


class Reads:
    """Finds a read whose reply is causally independent of an earlier write, using vector clocks.

    If a write was acknowledged before the read was sent, the read must observe it. That is
    impossible unless a chain of messages leads from the node that handled the write to the node
    that serves the read. Such a chain may pass through nodes and services, but not through clients.
    """

    def __init__(self, nodes: Collection[str]) -> None:
        self._nodes = nodes  # the nodes whose reads must be linearizable
        self._clocks = defaultdict[str, VectorClock](dict)  # by node or service
        self._stamps: dict[Message, VectorClock] = {}  # the sender's clock at each send
        self._writes = defaultdict[str, list[tuple[Message, Message]]](list)  # (request, ok)

    def on_send(self, message: Message) -> Iterator[Finding]:
        sender, request = message.src, message.successful_request
        if sender in self._nodes or sender in SERVICE_TYPES:
            self._clocks[sender][sender] = message.time
            self._stamps[message] = {**self._clocks[sender]}
        if request and sender in self._nodes:
            if request.writes and request.src not in self._nodes:  # a forward may be a retry
                self._writes[sender].append((request, message))
            elif request.envelope.type == "read":
                yield from self._check_read(request, message)

    def on_receive(self, message: Message) -> None:
        clock = self._clocks[message.dest]
        for node, time in self._stamps.get(message, {}).items():
            clock[node] = max(time, clock.get(node, 0))

    def _check_read(self, read: Message, read_ok: Message) -> Iterator[Finding]:
        """Checks a read against the last write that each node acknowledged before it."""
        for writer, writes in self._writes.items():
            count = bisect_left(writes, read.time, key=lambda pair: pair[1].time)
            if count == 0:
                continue
            write, write_ok = writes[count - 1]
            if self._clocks[read_ok.src].get(writer, 0) < write.time:
                nodes = [read_ok.src, writer]
                proof = [write_ok, read, read_ok]
                yield violation("read-index", nodes, proof, client=read_ok.dest)

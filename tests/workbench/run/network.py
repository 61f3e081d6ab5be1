"""The network between nodes, services and clients, with the real Maelstrom's rules (maelstrom.net).

- A message between servers has a random latency. A message to or from a client has none, and
  faults do not reach it.
- A server has one queue, ordered by due time, and gets one message at a time. The network takes the
  first message of the queue. If a partition cuts its link *at that moment*, the message is lost.
  Otherwise the network waits until the message is due, delivers it, and takes the next one. All
  others wait meanwhile, clients' requests included, even those that are due earlier.
- Services are servers that faults do not reach: a service cannot detect a duplicated request, so
  a duplicate could make a correct node fail.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count

from workbench.clock import hashed_random, now
from workbench.model.protocol import Message

Receive = Callable[[Message], object]  # returns False if the receiver is dead


Grudge = Mapping[str, Collection[str]]  # maps each node to the nodes whose messages it drops
MAX_LATENCY_FACTOR = 3.0  # between two servers, with --uneven
MAX_DUPLICATE_DELAY_SECONDS = 1.0
WAKE_DELAY_RANGE_SECONDS = 0.0001, 0.0005  # until an idle simulated server gets a due message


def draw_latency(mean: float, dist: str, quantile: float) -> float:
    """Returns a latency in seconds, rounded down to whole milliseconds as in Maelstrom.

    `mean` is in ms, `dist` names the distribution, and `quantile` is from 0 to 1.
    """
    if dist == "uniform":
        return int(2 * mean * quantile) / 1000
    if dist == "exponential":
        return int(-mean * math.log(1 - quantile)) / 1000
    return int(mean) / 1000


@dataclass
class Inbox:
    """A server's queue."""

    receive: Receive | None = None  # takes the messages; None before the server's start
    queue: list[tuple[float, int, Message]] = field(default_factory=list)  # a heap by due time
    delivery: asyncio.Handle | None = None  # the next delivery; None while the queue is empty


class Network:
    """Carries messages.

    - `cuts` are the links that are cut, by the name of the fault.
    - `chances` has the probabilities of "loss" and "duplicate", while these faults are active: that
      a message between nodes is lost, or that a copy follows it.
    - `latency(quantile)` returns that quantile of the latency distribution, in seconds.
    - `on_event(event, message)` reports "send", "recv", or the cause of a loss: the name of a
      fault, or "down" if the receiver was dead.

    With `is_independent`, a message is delivered when it is due, whatever else is in the queue. So
    more messages overtake each other than in Maelstrom.

    With `is_uneven`, nodes are at different distances.

    With `is_simulated`, an idle server gets a due message after a short delay, as real processes
    do. Otherwise nothing could happen between a node's read and its write, and no race would show.
    """

    def __init__(
        self,
        latency: Callable[[float], float],
        seed: int,
        on_event: Callable[[str, Message], object],
        is_independent: bool = False,
        is_simulated: bool = False,
        is_uneven: bool = False,
    ) -> None:
        self._latency, self._seed, self._on_event = latency, seed, on_event
        self._is_independent, self._is_simulated = is_independent, is_simulated
        self._is_uneven = is_uneven
        self.cuts: dict[str, Grudge] = {}
        self.chances: dict[str, float] = {}
        self.clients: dict[str, Receive] = {}  # by id
        self.closed: dict[str, str] = {}  # by client that has left: see `close_client`
        self.services: set[str] = set()
        self._inboxes: dict[str, Inbox] = {}
        self._ids, self._tie_breakers = count(), count()
        self._draw_counts: dict[str, tuple[int, int]] = {}  # by link: (millisecond, draws in it)

    @property
    def servers(self) -> Collection[str]:
        """The nodes and the services."""
        return self._inboxes.keys()

    def join(self, receive: Receive) -> str:
        """Adds a client, and returns its id."""
        client_id = f"c{len(self.clients) + len(self.closed)}"
        self.clients[client_id] = receive
        return client_id

    def close_client(self, client_id: str, after: str) -> None:
        """Removes a client after "init", a "timeout" or an "unknown-outcome".

        A later message to this client is a protocol violation.
        """
        del self.clients[client_id]
        self.closed[client_id] = after

    def expect(self, server: str) -> None:
        """Adds a server. Its messages are queued until `start`."""
        self._inboxes[server] = Inbox()

    def start(self, server: str, receive: Receive) -> None:
        """Delivers a server's messages from now on. A restarted server has an empty queue."""
        inbox = self._inboxes[server]
        if inbox.receive:
            if inbox.delivery:
                inbox.delivery.cancel()
            inbox = self._inboxes[server] = Inbox()
        inbox.receive = receive
        self._wake(inbox)

    def send(self, message: Message) -> int:
        """Sends a well-formed message to a client or a server of this network. Returns its id."""
        src, dest, body = message["src"], message["dest"], message["body"]
        # In the order of Maelstrom's fields (maelstrom.net.message), for a node that needs it.
        id = next(self._ids)
        message = {"id": id, "src": src, "dest": dest, "body": body}
        self._on_event("send", message)
        if receive := self.clients.get(dest):
            self._deliver_now(message, receive)
            return id
        if self.chances:  # skips these checks while neither fault is active
            is_between_nodes = src in self._inboxes and self.services.isdisjoint((src, dest))
            if is_between_nodes and self._draw(message) < self.chances.get("duplicate", 0):
                copy = json.loads(json.dumps(message))  # a receiver may change its message
                delay = MAX_DUPLICATE_DELAY_SECONDS * self._draw(message)
                asyncio.get_running_loop().call_later(delay, self._enqueue, copy)
            if is_between_nodes and self._draw(message) < self.chances.get("loss", 0):
                self._on_event("loss", message)
                return id
        self._enqueue(message)
        return id

    def _draw(self, message: Message) -> float:
        """Draws a number from 0 to 1 for a message, by its link and the time alone.

        So removing an operation from a test does not change the draws for other messages.
        """
        link, moment = f"{message['src']} {message['dest']}", int(now() * 1000)
        last_moment, draws = self._draw_counts.get(link, (0, 0))
        draws = draws + 1 if last_moment == moment else 0
        self._draw_counts[link] = moment, draws
        return hashed_random(self._seed, link, moment, draws)

    def _latency_factor(self, message: Message) -> float:
        """Returns the factor of the latency between two servers, the same in both directions."""
        if not self._is_uneven:
            return 1.0
        ends = sorted((message["src"], message["dest"]))
        return MAX_LATENCY_FACTOR * hashed_random(self._seed, "distance", *ends)

    def _enqueue(self, message: Message) -> None:
        due = now()
        if message["src"] in self._inboxes:
            due += self._latency(self._draw(message)) * self._latency_factor(message)
        inbox = self._inboxes[message["dest"]]
        heappush(inbox.queue, (due, next(self._tie_breakers), message))
        if inbox.receive and not inbox.delivery:
            self._wake(inbox)

    def _wake(self, inbox: Inbox) -> None:
        """Schedules the next delivery to an idle server."""
        loop = asyncio.get_running_loop()
        if self._is_simulated and inbox.queue:
            least, most = WAKE_DELAY_RANGE_SECONDS
            moment = least + (most - least) * self._draw(inbox.queue[0][2])
            inbox.delivery = loop.call_later(moment, self._drain, inbox)
        else:
            inbox.delivery = loop.call_soon(self._drain, inbox)

    def _drain(self, inbox: Inbox, message: Message | None = None) -> None:
        """Delivers `message`, if given, and then the queued messages until one is not yet due."""
        assert inbox.receive
        if message:
            self._deliver_now(message, inbox.receive)
        loop = asyncio.get_running_loop()
        while inbox.queue:
            due, _, message = heappop(inbox.queue)
            if self._is_independent:
                loop.call_at(due, self._deliver_unless_cut, message, inbox.receive)
            elif cut := self._cutting_fault(message):
                self._on_event(cut, message)
            elif due > loop.time():
                inbox.delivery = loop.call_at(due, self._drain, inbox, message)
                return
            else:
                self._deliver_now(message, inbox.receive)
        inbox.delivery = None

    def _cutting_fault(self, message: Message) -> str:
        """Names the fault that cuts a message's link; "" if none does."""
        src, dest = message["src"], message["dest"]
        return next((name for name, cut in self.cuts.items() if src in cut.get(dest, ())), "")

    def _deliver_unless_cut(self, message: Message, receive: Receive) -> None:
        if cut := self._cutting_fault(message):
            self._on_event(cut, message)
        else:
            self._deliver_now(message, receive)

    def _deliver_now(self, message: Message, receive: Receive) -> None:
        self._on_event("recv", message)
        if receive(message) is False:
            self._on_event("down", message)

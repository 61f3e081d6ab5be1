"""The network between nodes, services and clients. It follows Maelstrom's rules (maelstrom.net).

The term *server* covers both nodes and services.

- Messages between servers have a random latency. Messages to or from a client have none, and are
  not affected by faults.
- Each server has one queue, ordered by due time. The network removes the first message, and drops
  it if a partition cuts its link *at that moment*. Otherwise it waits until the message is due,
  delivers it, and moves on to the next. This is head-of-line blocking: messages that are queued in
  the meantime have to wait, even client requests that are due earlier.
- Services are not affected by faults. In particular, requests to them are never duplicated: a
  service would apply such a request twice, which could make a correct node fail.

Two flags change these rules. --independent-delivery removes head-of-line blocking, which reorders
more messages. --uneven scales the latency of each link by a fixed random factor.
"""

import asyncio
import json
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count

from workbench.clock import hashed_random, now
from workbench.model.options import Options
from workbench.model.protocol import SERVICE_TYPES, Message

Receive = Callable[[Message], object]  # returns False if the receiver is down
Grudge = Mapping[str, Collection[str]]  # maps each node to the nodes whose messages it drops

MAX_LATENCY_FACTOR = 3.0  # for --uneven
MAX_DUPLICATE_DELAY_SECONDS = 1.0
# An idle simulated server takes this long to wake up, like a real process. Without the delay,
# nothing could happen between a node's read and its write, and races would stay hidden.
WAKE_DELAY_RANGE_SECONDS = 0.0001, 0.0005


def latency_quantile(mean_ms: float, distribution: str, quantile: float) -> float:
    """Returns a quantile (0 to 1) of a latency distribution, in seconds.

    As in Maelstrom, latencies are rounded down to whole milliseconds.
    """
    if distribution == "uniform":
        return int(2 * mean_ms * quantile) / 1000
    if distribution == "exponential":
        return int(-mean_ms * math.log(1 - quantile)) / 1000
    return int(mean_ms) / 1000


@dataclass
class Inbox:
    """The messages on their way to one server."""

    receive: Receive | None = None  # None until the server first connects
    # A min-heap ordered by delivery time.
    queue: list[tuple[float, int, Message]] = field(default_factory=list)
    delivery: asyncio.Handle | None = None  # the scheduled `_drain` call; None while idle


class Network:
    """Routes messages, and applies latency and faults to them.

    `on_event(event, message)` is called with "send", "recv", or the reason why the message was
    lost: the name of a fault, or "down" if the receiver was dead.

    The nemesis injects faults by setting these attributes:
        grudges: maps the name of each fault to the links that it cuts.
        probabilities: the per-message probabilities of "loss" and "duplicate".
    """

    def __init__(self, options: Options, on_event: Callable[[str, Message], object]) -> None:
        self.grudges: dict[str, Grudge] = {}
        self.probabilities: dict[str, float] = {}
        self.clients: dict[str, Receive] = {}
        # Maps each closed client's id to the reason that was passed to `close_client`.
        self.closed_clients: dict[str, str] = {}
        self.servers: dict[str, Inbox] = {}
        self._options, self._on_event = options, on_event
        self._ids = count()
        self._tie_breakers = count()
        # Maps each link to the time (ms) of its latest `_random` call, and that call's sequence
        # number within the millisecond.
        self._last_random: dict[str, tuple[int, int]] = {}

    def add_client(self, receive: Receive) -> str:
        """Adds a client, and returns its id."""
        client_id = f"c{len(self.clients) + len(self.closed_clients)}"
        self.clients[client_id] = receive
        return client_id

    def close_client(self, client_id: str, reason: str) -> None:
        """Removes a client. Any later message to it is a protocol violation.

        `reason` is "init", "timeout" or "unknown-outcome".
        """
        del self.clients[client_id]
        self.closed_clients[client_id] = reason

    def add_server(self, server: str) -> None:
        """Adds a server. Messages to it are queued until it connects."""
        self.servers[server] = Inbox()

    def connect(self, server: str, receive: Receive) -> None:
        """Starts delivering a server's messages. Reconnecting discards any queued messages."""
        inbox = self.servers[server]
        if inbox.receive:
            if inbox.delivery:
                inbox.delivery.cancel()
            inbox = self.servers[server] = Inbox()
        inbox.receive = receive
        self._wake(inbox)

    def send(self, message: Message, sender: str = "") -> int:
        """Sends a valid message to a known client or server, and returns the message's id.

        `sender` is the node that printed the message. If "src" names someone else, the message is
        routed by "src", as in Maelstrom, and its "send" event has an additional "sender".
        """
        id = next(self._ids)
        src, dest = message["src"], message["dest"]
        # Keep Maelstrom's field order (maelstrom.net.message), in case a node depends on it.
        message = {"id": id, "src": src, "dest": dest, "body": message["body"]}
        if sender and sender != src:
            self._on_event("send", message | {"sender": sender})
        else:
            self._on_event("send", message)

        if receive := self.clients.get(dest):
            self._deliver(message, receive)
        elif self.probabilities and self._is_node(src) and self._is_node(dest):
            self._enqueue_unreliably(message)
        else:
            self._enqueue(message)
        return id

    def _enqueue_unreliably(self, message: Message) -> None:
        """Enqueues a message unless it is lost. In either case, a duplicate may follow later."""
        if self._random(message) < self.probabilities.get("duplicate", 0):
            copy = json.loads(json.dumps(message))  # the receiver may mutate the original
            delay = MAX_DUPLICATE_DELAY_SECONDS * self._random(message)
            asyncio.get_running_loop().call_later(delay, self._enqueue, copy)

        if self._random(message) < self.probabilities.get("loss", 0):
            self._on_event("loss", message)
        else:
            self._enqueue(message)

    def _is_node(self, name: str) -> bool:
        return name in self.servers and name not in SERVICE_TYPES

    def _random(self, message: Message) -> float:
        """Returns a number from 0 to 1 that depends only on the message's link and the time.

        A shared random generator would make shrinking harder: removing one operation would change
        every later message's latency, and whether it is dropped.
        """
        link = f"{message['src']} {message['dest']}"
        millisecond = int(now() * 1000)
        last_millisecond, last_sequence = self._last_random.get(link, (0, 0))
        sequence = last_sequence + 1 if last_millisecond == millisecond else 0
        self._last_random[link] = millisecond, sequence
        return hashed_random(self._options.seed, link, millisecond, sequence)

    def _latency(self, message: Message) -> float:
        """Returns a random latency for a message between servers, in seconds."""
        options = self._options
        latency = latency_quantile(options.latency, options.latency_dist, self._random(message))
        if options.uneven:
            link = sorted((message["src"], message["dest"]))  # the same in both directions
            latency *= MAX_LATENCY_FACTOR * hashed_random(options.seed, "distance", *link)
        return latency

    def _enqueue(self, message: Message) -> None:
        due = now()
        if message["src"] in self.servers:
            due += self._latency(message)
        inbox = self.servers[message["dest"]]
        heappush(inbox.queue, (due, next(self._tie_breakers), message))
        if inbox.receive and not inbox.delivery:
            self._wake(inbox)

    def _wake(self, inbox: Inbox) -> None:
        """Schedules the next delivery to an idle server."""
        loop = asyncio.get_running_loop()
        if self._options.simulate and inbox.queue:
            low, high = WAKE_DELAY_RANGE_SECONDS
            _, _, next_message = inbox.queue[0]
            delay = low + (high - low) * self._random(next_message)
            inbox.delivery = loop.call_later(delay, self._drain, inbox)
        else:
            inbox.delivery = loop.call_soon(self._drain, inbox)

    def _drain(self, inbox: Inbox, message: Message | None = None) -> None:
        """Delivers `message`, if given, and then all queued messages that are due."""
        assert inbox.receive
        if message:
            self._deliver(message, inbox.receive)
        loop = asyncio.get_running_loop()
        while inbox.queue:
            due, _, message = heappop(inbox.queue)
            if self._options.independent_delivery:
                loop.call_at(due, self._deliver_unless_cut, message, inbox.receive)
            elif fault := self._cutting_fault(message):
                self._on_event(fault, message)
            elif due > loop.time():
                inbox.delivery = loop.call_at(due, self._drain, inbox, message)
                return
            else:
                self._deliver(message, inbox.receive)
        inbox.delivery = None

    def _cutting_fault(self, message: Message) -> str | None:
        """Returns the name of the fault that cuts a message's link, if any."""
        src, dest = message["src"], message["dest"]
        for fault, grudge in self.grudges.items():
            if src in grudge.get(dest, ()):
                return fault
        return None

    def _deliver_unless_cut(self, message: Message, receive: Receive) -> None:
        if fault := self._cutting_fault(message):
            self._on_event(fault, message)
        else:
            self._deliver(message, receive)

    def _deliver(self, message: Message, receive: Receive) -> None:
        self._on_event("recv", message)
        if receive(message) is False:
            self._on_event("down", message)

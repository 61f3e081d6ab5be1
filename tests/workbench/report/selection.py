"""Selects the messages that explain a failure, for the trace and for the HTML report.

Each request is paired with its reply to form an *exchange*, and repeated exchanges are *folded*,
that is, collapsed into one with a count. Each exchange then gets a *weight*, which estimates its
relevance to the first anomaly. When space is short, the exchanges with the lowest weights are
omitted. The messages that prove the anomaly are *marked* (▶ in a trace), and are always shown.
"""

from __future__ import annotations

import json
import math
import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from workbench.model import edn
from workbench.model.journal import Envelope, mask_numbers
from workbench.model.protocol import SERVICE_TYPES
from workbench.model.record import Record
from workbench.report import witness

# Matches the body of a request that may change state: a transaction that contains a write or an
# append, or any other type of request except a read or a poll.
WRITE_REQUEST = re.compile(r'"type": "(?!read|txn|poll)|\["(w|append)"')
# Matches an integer, but not digits that are part of a float or of a name like n0.
INTEGER = re.compile(r"(?<![A-Za-z\d.])\d+(?!\.?\d)")
# If the run was aborted, for example by a crash, this many of the last messages are shown
# individually, because one of them may have caused the abort.
CRASH_SUSPECTS = 6
# Identical exchanges are collapsed into one line if there are at least this many.
MIN_IDENTICAL_TO_FOLD = 2
# Exchanges that differ only in their numbers, such as heartbeats, count as similar. They are
# collapsed into one line if there are at least this many.
MIN_SIMILAR_TO_FOLD = 10
# The weight that a message gets for its type. For comparison, a message gets a weight of 1 for
# containing one of the anomaly's keys or values. Both amounts are divided by how often the type,
# key or value occurs.
TYPE_WEIGHT = 0.3
# The weight that a stale read gets if it is part of the anomaly. A reply on a line of its own has
# half of that, which is still more than an ordinary message has.
STALE_READ_WEIGHT = 2
# When a trace has to be shortened, lines whose weight is below this fraction of the most relevant
# ordinary message's weight are omitted, even if there is room for them.
MIN_RELATIVE_WEIGHT = 0.1


@dataclass
class Exchange:
    """A message and its reply, if it has one."""

    request: Envelope  # may also be a one-way message
    reply: Envelope | None
    has_client: bool
    # The later requests that repeat this one, and are shown only as a count.
    repeats: list[Envelope] = field(default_factory=list)
    are_repeats_identical: bool = True
    weight: float = 0

    @property
    def messages(self) -> list[Envelope]:
        return [self.request, self.reply] if self.reply else [self.request]

    @property
    def has_failed(self) -> bool:
        return self.reply is not None and self.reply.type == "error"

    @property
    def updates_service(self) -> bool:
        """Whether this is a write or a cas to a service, which is not known to have failed."""
        is_update = self.request.type in ("write", "cas")
        return is_update and self.request.dest in SERVICE_TYPES and not self.has_failed

    def includes_any(self, ids: Set[int]) -> bool:
        return any(message.id in ids for message in self.messages)


class Selection:
    """A run's requests and replies up to its failure, scored by their relevance to it."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self.marked = witness.message_ids(record)
        self.stale_reads = _stale_reads(record)
        # The integers that the first anomaly mentions, as strings. `self.keys` holds the integers
        # in the anomaly's keys, and `self.values` holds the integers in both its keys and its
        # values.
        reason = witness.first_reason(record)
        keys = reason.keys if reason else []
        values = reason.values if reason else []
        self.keys = set(integers_in(edn.dumps(keys)))
        self.values = set(integers_in(edn.dumps([keys, values])))

        self.exchanges = self._fold(_exchanges(record))
        self._weigh()
        self._share_weight_with_requests()
        self._weigh_stale_reads()  # last, or the messages around them would share their weight

    def messages(self, limit: int) -> list[Envelope]:
        """Returns the most relevant messages, in the order sent.

        The result includes every message that proves the anomaly, and as many other messages as
        `limit` allows.
        """
        weights = {
            message.id: math.inf if message.id in self.marked else exchange.weight
            for exchange in self.exchanges
            for message in exchange.messages
        }
        ids = sorted(weights)
        kept = heaviest([weights[id] for id in ids], limit)
        return [self._record.journal[ids[position]] for position in sorted(kept)]

    def _fold(self, exchanges: list[Exchange]) -> list[Exchange]:
        """Collapses each group of repeated exchanges into the first exchange of the group.

        This applies to clients' reads and to traffic between servers. Repetitions are not collapsed
        across a barrier; see `_barriers`.
        """
        client_barriers, server_barriers = self._barriers(exchanges)
        updates = _updates_to_show(exchanges)

        def fold_key(exchange: Exchange, is_exact: bool) -> tuple[object, ...]:
            request = exchange.request
            if is_exact and request.id in updates:
                return (request.id,)  # a group of its own

            content = " ".join(
                f"{message.payload} {message.lost} {max(1, len(message.received_at))}"
                for message in exchange.messages
            )
            ids = client_barriers if exchange.has_client else server_barriers
            # Identify the interval between barriers that the request is in. The two bisections
            # differ only for a barrier itself, so a barrier is never grouped with another exchange.
            interval = bisect_left(ids, request.id), bisect_right(ids, request.id)
            if exchange.has_client:
                return content, interval
            if not is_exact:
                content = mask_numbers(content)
            is_stale = exchange.includes_any(self.stale_reads)
            return content, interval, request.src, request.dest, is_stale

        # Fold identical exchanges first, and then similar ones among those that remain.
        folded = []
        remaining = exchanges
        for is_exact, min_size in (True, MIN_IDENTICAL_TO_FOLD), (False, MIN_SIMILAR_TO_FOLD):
            groups = defaultdict(list)
            for exchange in remaining:
                groups[fold_key(exchange, is_exact)].append(exchange)
            remaining = []
            for group in groups.values():
                if len(group) >= min_size:
                    first, *rest = group
                    first.repeats = [exchange.request for exchange in rest]
                    first.are_repeats_identical = is_exact
                    folded.append(first)
                else:
                    remaining += group
        return sorted(folded + remaining, key=lambda exchange: exchange.request.id)

    def _barriers(self, exchanges: list[Exchange]) -> tuple[list[int], list[int]]:
        """Returns the barriers for clients and those for servers, as sorted ids of requests.

        A *barrier* is an exchange whose position in the order matters. Every exchange that proves
        the anomaly is a barrier. In addition, every client write is a barrier for client reads, and
        the last client write is a barrier for traffic between servers.
        """
        pinned = set(self.marked)
        if self._record.metadata.abort:
            pinned.update(message.id for message in self._record.messages[-CRASH_SUSPECTS:])
        barriers = {exchange.request.id for exchange in exchanges if exchange.includes_any(pinned)}

        client_requests = [exchange.request for exchange in exchanges if exchange.has_client]
        writes = [request.id for request in client_requests if is_write(request)]
        client_barriers = sorted(barriers.union(writes))
        server_barriers = sorted(barriers.union(writes[-1:]))
        return client_barriers, server_barriers

    def _weigh(self) -> None:
        """Sets the weight of each exchange from the keys and values it shares with the anomaly.

        As in tf-idf, rare keys, values and message types count for more than common ones. Reads and
        failed writes count half, and the weight decreases with the distance from the exchanges that
        prove the anomaly.
        """
        clues = [self._clues(exchange) for exchange in self.exchanges]
        frequency: Counter[str] = Counter()
        for exchange, shared in zip(self.exchanges, clues, strict=True):
            for feature in {*shared, exchange.request.type}:
                frequency[feature] += 1 + len(exchange.repeats)

        # The nodes that served the contradicting operations, if there are several operations.
        nodes = witness.nodes(self._record)
        suspects = set(nodes) if len(nodes) > 1 else set()

        distances = self._distances_from_anomaly()
        for exchange, shared, distance in zip(self.exchanges, clues, distances, strict=True):
            request = exchange.request
            involves_suspect = request.src in suspects or request.dest in suspects

            weight = sum(1 / frequency[clue] for clue in shared)
            if not suspects or (involves_suspect and not exchange.has_client):
                weight += TYPE_WEIGHT / frequency[request.type]
            if not is_write(request) or exchange.has_failed:
                weight /= 2
            exchange.weight = weight / math.sqrt(1 + distance)

    def _distances_from_anomaly(self) -> list[int]:
        """Returns each exchange's distance from the nearest marked one, or else from the end."""
        positions = range(len(self.exchanges))
        marked = [i for i in positions if self.exchanges[i].includes_any(self.marked)]
        anchors = marked or [len(self.exchanges)]
        return [min(abs(position - anchor) for anchor in anchors) for position in positions]

    def _clues(self, exchange: Exchange) -> set[str]:
        """Returns the anomaly's keys, values and key-value pairs that occur in an exchange."""
        numbers = integers_in(" ".join(message.payload for message in exchange.messages))
        clues = self.values.intersection(numbers)
        # A small number can occur in a message by coincidence. It is better evidence if it directly
        # follows the anomaly's key, so count that pair separately.
        for key, value in pairwise(numbers):
            if key in self.keys:
                clues.add(f"{key}:")
                if value in self.values:
                    clues.add(f"{key}:{value}")
        return clues

    def _share_weight_with_requests(self) -> None:
        """Adjusts weights so that a client's request is shown with the messages that it causes.

        A request is assumed to cause every message that its node sends or receives while the
        request is pending. The request's weight is raised to the highest weight among those
        messages, and each message's weight is raised to at least half of the request's weight.
        """
        pending: list[Exchange] = []
        for exchange in self.exchanges:
            message = exchange.request
            pending = [
                operation
                for operation in pending
                if operation.messages[-1].sent_at >= message.sent_at
            ]
            if exchange.has_client:
                pending.append(exchange)
                continue

            own_weight = exchange.weight
            for operation in pending:
                if operation.request.dest in (message.src, message.dest):
                    exchange.weight = max(exchange.weight, operation.weight / 2)
                    operation.weight = max(operation.weight, own_weight)

    def _weigh_stale_reads(self) -> None:
        """Adds weight to the stale replies that a node got during an operation of the anomaly.

        If there are none, the node may have cached an earlier one, so the last of those counts.
        Other stale replies are common and mostly harmless, and would fill the trace.
        """
        operations = witness.operations(self._record)
        nodes = witness.nodes(self._record)
        for operation, node in zip(operations, nodes, strict=True):
            stale = [
                exchange
                for exchange in self.exchanges
                if exchange.request.src == node
                and exchange.request.sent_at <= operation.end
                and exchange.includes_any(self.stale_reads)
            ]
            during = [exchange for exchange in stale if exchange.request.sent_at >= operation.start]
            for exchange in during or stale[-1:]:
                exchange.weight += STALE_READ_WEIGHT


def is_write(request: Envelope) -> bool:
    """Whether a request may change state."""
    return bool(WRITE_REQUEST.search(request.body))


def integers_in(text: str) -> list[str]:
    """Returns the integers in a JSON or EDN text."""
    return INTEGER.findall(text)


def heaviest(weights: Sequence[float], max_lines: int) -> set[int]:
    """Returns the positions of the highest-weighted lines that fit into `max_lines`.

    Each gap of consecutive omitted lines counts as one line, because a note is printed in its
    place. A line of infinite weight is always kept.
    """
    positions = range(len(weights))
    if len(weights) <= max_lines:
        return set(positions)

    top_ordinary_weight = max((weight for weight in weights if weight < 1), default=0)
    min_weight = MIN_RELATIVE_WEIGHT * top_ordinary_weight

    sentinels = {-1, len(weights)}
    # At first all lines are omitted, and the note for that single gap takes up one line.
    kept = set(sentinels)
    room = max_lines - 1
    for position in sorted(positions, key=lambda i: (weights[i], i), reverse=True):
        # Keeping a line adds two lines of output if it splits a gap in two, one if it is at the
        # edge of a gap, and none if it replaces the note for a one-line gap.
        cost = 2 - len(kept & {position - 1, position + 1})
        budget = room if weights[position] > min_weight else 0
        if weights[position] == math.inf or cost <= budget:
            kept.add(position)
            room -= cost
    return kept - sentinels


def _exchanges(record: Record) -> list[Exchange]:
    """Pairs the requests sent up to the failure with their replies. Skips setup, such as init."""
    workload_clients = set(record.metadata.clients)
    end = witness.end(record)
    exchanges = []
    reply_ids = set()
    for message in record.messages:
        clients = {name for name in (message.src, message.dest) if record.is_client(name)}
        is_setup = not clients.issubset(workload_clients)
        if message.sent_at > end or message.id in reply_ids or is_setup:
            continue

        call = record.calls.get(message.id)
        reply = call.reply if call else None
        if reply and reply.sent_at > end:
            if not is_write(message):  # a pending read cannot have contributed to the failure
                continue
            if not record.is_client(message.src):
                reply = None

        if reply:
            reply_ids.add(reply.id)
        exchanges.append(Exchange(message, reply, has_client=bool(clients)))
    return exchanges


def _updates_to_show(exchanges: list[Exchange]) -> set[int]:
    """Returns the ids of the service updates that must not be folded as identical.

    A repeated update may erase what was stored in between. Once the last client write has ended,
    updates are folded as usual. Otherwise, a node that saves its state periodically would fill the
    trace while it waits for the final reads.
    """
    writes = (each for each in exchanges if each.has_client and is_write(each.request))
    end = max((write.messages[-1].id for write in writes), default=0)
    return {each.request.id for each in exchanges if each.updates_service and each.request.id < end}


def _stale_reads(record: Record) -> set[int]:
    """Returns the ids of the seq-kv replies that provably return a stale value."""
    unknown = object()
    versions: dict[str, list[Any]] = defaultdict(list)  # each key's values, oldest first
    stale = set()
    for message in record.messages:
        if "seq-kv" in (message.src, message.dest) and not message.is_whole:
            break

        # A request without a msg_id cannot be matched to its reply, so the key's value is unknown
        # from here on.
        if message.dest == "seq-kv" and not message.expects_reply:
            body = message.content
            written = body.get("value", body.get("to"))
            versions[json.dumps(body.get("key"))] += [written, unknown]

        request = record.request_by_reply.get(message.id)
        if message.src != "seq-kv" or not request:
            continue
        body = request.content
        values = versions[json.dumps(body.get("key"))]
        if message.type == "write_ok":
            # If the key had this value before, seq-kv may have treated the write as a no-op on that
            # old state, so the latest value is unknown.
            values.append(unknown if body.get("value") in values else body.get("value"))
        elif message.type == "cas_ok" and body.get("from") != body.get("to"):
            values.append(body.get("to"))

        latest = values[-1] if values else unknown
        if request.type == "read" and latest not in (unknown, message.content.get("value")):
            stale.add(message.id)
    return stale

"""Checks the logs of kafka: offsets, messages, and the order in which each client saw them.

Operations are lists of micro-ops: `[:send key message]`, whose result is `[:send key [offset
message]]`, and `[:poll {key [[offset message] ...]}]`. Maelstrom makes only lists of one. The log
of a key maps each offset to the messages that clients sent or polled there. A message's *position*
is its index among the offsets in use, so gaps between offsets do not matter.

| error type            | found when                                                               |
|-----------------------|--------------------------------------------------------------------------|
| inconsistent-offsets  | one offset holds several messages                                        |
| duplicate             | one message is at several offsets                                        |
| lost-write            | an acknowledged send was never polled, though a later position was       |
| unseen                | acknowledged sends were never polled                                     |
| G1a                   | a poll shows the message of a failed send                                |
| int-poll-skip         | within an operation, polled positions step over one that is in use       |
| int-nonmonotonic-poll | within an operation, polled positions do not rise                        |
| poll-skip             | a process's poll steps over positions since its previous poll            |
| nonmonotonic-poll     | a process's poll starts at or before the position where it had left off  |
| nonmonotonic-send     | a process's send gets no higher position than its previous send          |
| precommitted-read     | an operation polls its own message                                       |
| G1c                   | operations in a cycle: each polls a message of the one before            |
| G1c-realtime          | such a cycle in which some operations only began after the one before    |

Some types follow from these. int-send-skip and int-nonmonotonic-send are the same as
int-poll-skip and int-nonmonotonic-poll, for the sends of one operation. PL-2-cycle-exists comes
with G1c, and strong-PL-2-cycle-exists with G1c-realtime. empty-transaction-graph is a history in
which no two operations are related, neither by a message nor by time.

All of them make a history invalid, except int-send-skip. If clients subscribe to keys, Kafka may
move a key to another client, so poll-skip and nonmonotonic-poll are allowed, too. A message sent by
an operation with an unknown outcome is in the log only if a poll shows it. A process's position in
a key survives an assign that names the key; a new process has no position. Nothing requires that a
poll shows recent messages.

Jepsen's checker crashes, without a verdict, on a polled message that nobody sent, and on an empty
answer for a key of which nobody polls a message. Here the first case is unknown, too, and the
second is no error.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import Any

from workbench.checkers.clojure import clojure_sorted, set_order_key
from workbench.checkers.elle import EMPTY_GRAPH, by_anomaly_type, cycle_anomalies, link_realtime
from workbench.checkers.elle.graph import WR, Access, Graph
from workbench.clock import SECOND
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import HistoryError, Op, Pair, clients, paired, show
from workbench.model.verdict import Verdict, reason, type_change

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


ALLOWED_ERRORS = {"int-send-skip"}
REBALANCE_ERRORS = {"poll-skip", "nonmonotonic-poll"}  # allowed if clients subscribe to keys
OFFSET_ERRORS = ("duplicate", "inconsistent-offsets")
ASSIGN_OPERATIONS = ("assign", "subscribe")  # they choose the keys of a client's polls
SLOW_POLL_SECONDS = 0.5  # slower polls may not reach the end of a log in time
MAX_ERRORS_PER_TYPE = 32
MAX_MESSAGES_LISTED = 5  # in a finding


def check(ops: Sequence[Op]) -> Verdict:
    history = ErrorSearch(clients(ops))
    if unsent := history.find_unsent_messages():
        return Verdict.of(None, {"error": unsent}, [unsent])
    errors = history.errors()
    types = sorted(errors)
    subscribes = any(op.f == "subscribe" for op in ops)
    allowed = ALLOWED_ERRORS | REBALANCE_ERRORS if subscribes else ALLOWED_ERRORS
    bad = [type for type in types if type not in allowed]
    # A message at several offsets has no place in the order, so other errors may only follow.
    causes = [type for type in bad if "duplicate" not in errors or type in OFFSET_ERRORS]
    why = [error for type in causes for error in errors[type] if error.code != "cycle-exists"]
    valid: bool | None = not bad
    if not history.ops:
        valid, why = None, [reason("inconclusive", case="no-operations")]
    entries: dict[str, Any] = {
        "bad-error-types": [Keyword(type) for type in bad],
        "error-types": [Keyword(type) for type in types],
    }
    for type, group in errors.items():
        entries[type] = keyed({"count": len(group), "errs": group[:MAX_ERRORS_PER_TYPE]})
    return Verdict.of(valid, entries, why)


class ErrorSearch(History):
    """Searches a history for errors. Each search is a method that yields its errors."""

    def errors(self) -> dict[str, list[Finding]]:
        return by_anomaly_type(
            chain(
                self._offset_errors(),
                self._aborted_reads(),
                self._precommitted_reads(),
                self._lost_writes(),
                self._unseen(),
                self._order_errors(),
                self._cycles(),
            )
        )

    def _offset_errors(self) -> Iterator[Finding]:
        """Finds offsets with several messages, and messages at several offsets."""
        for key, log in self.logs.items():
            places: dict[Payload, list[int]] = defaultdict(list)
            for offset in log.offset_at:
                messages = log.offsets[offset]
                for message in messages:
                    places[message].append(offset)
                if len(messages) > 1:
                    values = [*messages][:2]
                    ops = [messages[message].op for message in values]
                    yield reason(
                        "inconsistent-offsets", *ops, keys=[key], values=values, offset=offset
                    )
            for message, offsets in places.items():
                if len(offsets) > 1:
                    ops = [log.offsets[offset][message].op for offset in offsets[:2]]
                    yield reason("duplicate", *ops, keys=[key], values=[message], offsets=offsets)

    def _aborted_reads(self) -> Iterator[Finding]:
        failures = [event for event in self.completions if event.op.type == "fail"]
        failed = {name for event in failures for name in event.sends()}
        for event in self.completions:
            if event.op.type != "ok":
                continue
            for key, message in event.polls():
                if (key, message) in failed:
                    ops = event.op, self.sender[key, message].op
                    yield reason(
                        "aborted-read", *ops, keys=[key], values=[message], type="G1a", case="poll"
                    )

    def _precommitted_reads(self) -> Iterator[Finding]:
        for event in self.events:
            precommitted = set(event.polls()).intersection(event.sends())
            if precommitted:
                key, message = next(name for name in event.sends() if name in precommitted)
                yield reason("precommitted-read", event.op, keys=[key], values=[message])

    def _lost_writes(self) -> Iterator[Finding]:
        for key, seen in self.seen.items():
            log, bound = self.logs[key], self._last_polled_position(key)
            for message, place in log.last_position.items():
                writer = self.sender.get((key, message))
                is_kept = place > bound or message in seen
                if is_kept or writer is None or not self.took_effect(writer):
                    continue
                offsets = [log.first_offset(message), log.offset_at[bound]]
                yield reason("lost-write", writer.op, keys=[key], values=[message], offsets=offsets)

    def _last_polled_position(self, key: Key) -> int:
        """Returns the highest position that ok polls show; -1 if there is none."""
        first = self.logs[key].first_position
        return max((first.get(message, -1) for message in self.seen.get(key, ())), default=-1)

    def _unseen(self) -> Iterator[Finding]:
        """Finds the acknowledged sends that no ok poll shows.

        A bug of Jepsen's is repeated here, so that the verdicts agree: if the last ok
        operation is the first one with a key, and only polls it, its messages count as unseen.
        """
        acknowledged = [event for event in self.completions if event.op.type == "ok"]
        unseen: dict[Key, set[Payload]] = defaultdict(set)
        for event in acknowledged:
            for key, message in event.sends():
                if message not in self.seen.get(key, ()):
                    unseen[key].add(message)
        earlier_keys = {key for event in acknowledged[:-1] for key in (*event.sent, *event.polled)}
        for event in acknowledged[-1:]:
            new_keys = event.polled.keys() - event.sent - earlier_keys
            unseen |= {key: self.seen[key] for key in new_keys}
        latencies = (event.op.time - event.invocation.time for event in acknowledged)
        slowest = max(latencies, default=0)
        for key in sorted((key for key, messages in unseen.items() if messages), key=show):
            messages = clojure_sorted(unseen[key])
            log, reach, first = self.logs[key], self._last_polled_position(key), messages[0]
            # "unacknowledged" is Jepsen's bug, see above.
            case = "unacknowledged" if first in self.seen.get(key, ()) else "unpolled"
            finding = reason("unseen", keys=[key], case=case, **_listed(messages))
            if -1 < reach < log.first_position.get(first, -1):
                finding = finding.with_details(
                    offsets=[log.first_offset(first), log.offset_at[reach]],
                    slowest=slowest if slowest > SLOW_POLL_SECONDS * SECOND else None,
                )
            yield finding

    def _order_errors(self) -> Iterator[Finding]:
        """Finds skips and steps back, within an operation and from one to the next."""
        for events, f, key, before, after in self._consecutive_messages():
            log = self.logs[key]
            delta = log.distance(before, after)
            scope = "int-" if len(events) == 1 else ""
            if delta == 1 or (delta > 1 and f"{scope}{f}" == "send"):
                continue  # others may send in between
            yield reason(
                "skipped-messages" if delta > 1 else "nonmonotonic-offsets",
                *(event.op for event in events),
                keys=[key],
                type=f"{scope}{f}-skip" if delta > 1 else f"{scope}nonmonotonic-{f}",
                case="one-operation" if scope else "two-operations",
                offsets=[log.offset(before), log.offset(after)],
                **_listed(log.between(before, after) if delta > 1 else [], before, after),
            )

    def _consecutive_messages(self) -> Iterator[tuple[list[Event], str, Key, Payload, Payload]]:
        """Yields each two messages that a process polls, or sends, one after the other.

        Each item is (the one or two events, "poll" or "send", key, earlier message, later message).
        """
        for f in ("poll", "send"):
            for event in self.completions:
                for key, pairs in event.of_kind(f).items():
                    for (_, before), (_, after) in pairwise(pairs):
                        yield [event], f, key, before, after
            for last, event, key in self._consecutive_events(f):
                earlier_pairs, later_pairs = last.of_kind(f)[key], event.of_kind(f)[key]
                if earlier_pairs and later_pairs:
                    yield [last, event], f, key, earlier_pairs[-1][1], later_pairs[0][1]

    def _consecutive_events(self, f: str) -> Iterator[tuple[Event, Event, Key]]:
        """Yields a process's two events that poll a key one after the other, or send to it.

        An assign forgets the keys that it does not name.
        """
        memory: dict[int | str, dict[Key, Event]] = defaultdict(dict)
        for op in self.ops:
            last = memory[op.process]
            if op.f in ASSIGN_OPERATIONS and op.type in ("ok", "info"):
                assigned = map(identity, op.value) if isinstance(op.value, list) else ()
                memory[op.process] = {key: last[key] for key in assigned if key in last}
            event = self.by_index.get(op.index)
            if event is None or (op.type == "fail" and f == "send"):
                continue
            for key in event.of_kind(f):
                if key in last:
                    yield last[key], event, key
                if op.type == "ok" or f == "send":
                    last[key] = event

    def _cycles(self) -> Iterator[Finding]:
        """Finds cycles of two relations: a poll shows a send; one ended before another began."""
        graph = Graph((Pair(event.op, event.invocation) for event in self.completions), [WR])
        for (key, message), events in self.pollers.items():
            if writer := self.sender.get((key, message)):
                for event in events:
                    graph.link(writer.op.index, event.op.index, WR, Access(key, message))
        link_realtime(graph, (event.op for event in self.events))
        if graph.empty and self.ops:
            yield reason(EMPTY_GRAPH, case="kafka")
        yield from cycle_anomalies(graph)

    def find_unsent_messages(self) -> Finding | None:
        """Returns a finding on the polled messages that nobody sent; None if there are none."""
        unsent = [name for name in self.pollers if name not in self.invoked]
        if not unsent:
            return None
        key, message = unsent[0]
        return reason(
            "garbage-read",
            self.pollers[key, message][0].op,
            keys=[key],
            values=[message],
            count=len(unsent),
            case="poll",
            **type_change(message, self.invoked, key),
        )


def _listed(messages: Sequence[Payload], *others: Payload) -> dict[str, Any]:
    """Returns the fields of a finding that lists messages. Its values begin with `others`."""
    listed = messages[:MAX_MESSAGES_LISTED]
    return {"values": [*others, *listed], "listed": listed, "more": len(messages) > len(listed)}

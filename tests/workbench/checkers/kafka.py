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
from itertools import chain, pairwise
from typing import Any

from workbench.checkers.clojure import clojure_sorted
from workbench.checkers.cycles import WR, Access, Graph
from workbench.checkers.elle import EMPTY_GRAPH, Anomaly, cycle_anomalies, link_realtime
from workbench.checkers.kafka_log import Event, History, Key, Payload
from workbench.clock import SECOND
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import Op, Pair, clients, show
from workbench.model.verdict import Verdict, missing, reason, type_change_note

ALLOWED_ERRORS = {"int-send-skip"}
REBALANCE_ERRORS = {"poll-skip", "nonmonotonic-poll"}  # allowed if clients subscribe to keys
MISSING_DATA_ERRORS = {EMPTY_GRAPH, "lost-write", "unseen"}  # later polls could still clear these
OFFSET_ERRORS = ("duplicate", "inconsistent-offsets")
ASSIGN_OPERATIONS = ("assign", "subscribe")  # they choose the keys of a client's polls
SLOW_POLL_SECONDS = 0.5  # slower polls may not reach the end of a log in time
MAX_ERRORS_PER_TYPE = 32


def check(ops: Sequence[Op]) -> Verdict:
    history = ErrorSearch(clients(ops))
    if unsent := history.find_unsent_messages():
        return Verdict.of(None, {"error": unsent.text}, [unsent])
    errors = history.errors()
    types = sorted(errors)
    subscribes = any(op.f == "subscribe" for op in ops)
    allowed = ALLOWED_ERRORS | REBALANCE_ERRORS if subscribes else ALLOWED_ERRORS
    bad = [type for type in types if type not in allowed]
    # A message at several offsets has no place in the order, so other errors may only follow.
    causes = [type for type in bad if "duplicate" not in errors or type in OFFSET_ERRORS]
    groups = [errors[type] for type in causes if not type.endswith("-cycle-exists")]
    first = [group[0] for group in groups]  # one error of each type, then the others
    others = [case for group in groups for case in group[1:]]
    why = []
    for case in [*first, *others]:
        make_finding = missing if case.type in MISSING_DATA_ERRORS else reason
        why.append(make_finding(case.words, *case.events))
    valid: bool | None = not bad
    if not history.ops:
        valid, why = None, [reason("There are no operations, so there is nothing to judge.")]
    entries: dict[str, Any] = {
        "bad-error-types": [Keyword(type) for type in bad],
        "error-types": [Keyword(type) for type in types],
    }
    for type, group in errors.items():
        examples = [case.words for case in group[:MAX_ERRORS_PER_TYPE]]
        entries[type] = keyed({"count": len(group), "errs": examples})
    return Verdict.of(valid, entries, why)


class ErrorSearch(History):
    """Searches a history for errors. Each search is a method that yields its errors."""

    def errors(self) -> dict[str, list[Anomaly]]:
        by_type: dict[str, list[Anomaly]] = defaultdict(list)
        for anomaly in chain(
            self._offset_errors(),
            self._aborted_reads(),
            self._precommitted_reads(),
            self._lost_writes(),
            self._unseen(),
            self._order_errors(),
            self._cycles(),
        ):
            by_type[anomaly.type].append(anomaly)
        return dict(by_type)

    def _offset_errors(self) -> Iterator[Anomaly]:
        """Finds offsets with several messages, and messages at several offsets."""
        for key, log in self.logs.items():
            places: dict[Payload, list[int]] = defaultdict(list)
            for offset in log.offset_at:
                messages = log.offsets[offset]
                for message in messages:
                    places[message].append(offset)
                if len(messages) > 1:
                    (message, event), (rival, later) = [*messages.items()][:2]
                    words = f"offset {offset} of key {show(key)} has message {show(message)} in "
                    words += f"{event}, but message {show(rival)} in {later}."
                    yield error("inconsistent-offsets", words, event, later)
            for message, offsets in places.items():
                if len(offsets) > 1:
                    first, second = offsets[:2]
                    event, later = log.offsets[first][message], log.offsets[second][message]
                    words = f"message {show(message)} of key {show(key)} is at offset {first} in "
                    words += f"{event}, but at offset {second} in {later}."
                    yield error("duplicate", words, event, later)

    def _aborted_reads(self) -> Iterator[Anomaly]:
        failures = [event for event in self.completions if event.op.type == "fail"]
        failed = {name for event in failures for name in event.sends()}
        for event in self.completions:
            if event.op.type != "ok":
                continue
            for key, message in event.polls():
                if (key, message) in failed:
                    writer = self.sender[key, message]
                    words = (
                        f"{event} shows message {show(message)} of key {show(key)}, but {writer} "
                        "failed."
                    )
                    yield error("G1a", words, event, writer)

    def _precommitted_reads(self) -> Iterator[Anomaly]:
        for event in self.events:
            precommitted = set(event.polls()).intersection(event.sends())
            if precommitted:
                message = next(name[1] for name in event.sends() if name in precommitted)
                words = f"{event} polls its own message {show(message)}, not yet committed."
                yield error("precommitted-read", words, event)

    def _lost_writes(self) -> Iterator[Anomaly]:
        for key, seen in self.seen.items():
            log, bound = self.logs[key], self._last_polled_position(key)
            for message, place in log.last_position.items():
                writer = self.sender.get((key, message))
                is_kept = place > bound or message in seen
                if is_kept or writer is None or not self.took_effect(writer):
                    continue
                words = (
                    f"message {show(message)} of key {show(key)} is lost: {writer} put it at "
                    f"offset {log.first_offset(message)}, and no poll shows it, though polls "
                    f"reach offset {log.offset_at[bound]}."
                )
                yield error("lost-write", words, writer)

    def _last_polled_position(self, key: Key) -> int:
        """Returns the highest position that ok polls show; -1 if there is none."""
        first = self.logs[key].first_position
        return max((first.get(message, -1) for message in self.seen.get(key, ())), default=-1)

    def _unseen(self) -> Iterator[Anomaly]:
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
        keys = sorted((key for key, messages in unseen.items() if messages), key=show)
        messages = {key: clojure_sorted(unseen[key]) for key in keys}
        for key in keys:
            log, reach, first = self.logs[key], self._last_polled_position(key), messages[key][0]
            fault = "acknowledged, but never polled"
            if first in self.seen.get(key, ()):  # the bug of Jepsen's, see above
                fault = "polled, but not acknowledged"
            words = f"{fault}: {abbreviate(messages[key])} of key {show(key)}."
            if -1 < reach < log.first_position.get(first, -1):
                words += f" Message {show(first)} is at offset {log.first_offset(first)}, and "
                words += f"the polls reach only offset {log.offset_at[reach]}."
                latencies = (event.op.time - event.invocation.time for event in acknowledged)
                slowest = max(latencies) / SECOND
                if slowest > SLOW_POLL_SECONDS:
                    words += f" The slowest operation took {slowest:.1f} s."
            yield error("unseen", words)

    def _order_errors(self) -> Iterator[Anomaly]:
        """Finds skips and steps back, within an operation and from one to the next."""
        for events, f, key, before, after in self._consecutive_messages():
            log = self.logs[key]
            delta = log.distance(before, after)
            scope = "int-" if len(events) == 1 else ""
            if delta == 1 or (delta > 1 and f"{scope}{f}" == "send"):
                continue  # others may send in between
            words = (
                f"{events[0]} {f}s message {show(before)} of key {show(key)} at offset "
                f"{log.offset(before)}, and {'' if scope else f'{events[1]} '}goes on with "
                f"{show(after)} at offset {log.offset(after)}"
            )
            if delta > 1:
                words += f"; it skips {abbreviate(log.between(before, after))}."
                yield error(f"{scope}{f}-skip", words, *events)
            else:
                yield error(f"{scope}nonmonotonic-{f}", f"{words}.", *events)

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

    def _cycles(self) -> Iterator[Anomaly]:
        """Finds cycles of two relations: a poll shows a send; one ended before another began."""
        graph = Graph((Pair(event.op, event.invocation) for event in self.completions), [WR])
        for (key, message), events in self.pollers.items():
            if writer := self.sender.get((key, message)):
                for event in events:
                    graph.link(writer.op.index, event.op.index, WR, Access(key, message))
        link_realtime(graph, (event.op for event in self.events))
        if graph.empty and self.ops:
            words = "no two sends or polls are related by time or by a message: too few to judge."
            yield error(EMPTY_GRAPH, words)
        yield from cycle_anomalies(graph)

    def find_unsent_messages(self) -> Finding | None:
        """Returns a finding on the polled messages that nobody sent; None if there are none."""
        unsent = [name for name in self.pollers if name not in self.invoked]
        if not unsent:
            return None
        key, message = unsent[0]
        event = self.pollers[key, message][0]
        return reason(
            f"{event} shows message {show(message)} of key {show(key)}, "
            f"but nobody sent it{type_change_note(message, self.invoked, key)} (such messages: "
            f"{len(unsent):,} of {len(self.pollers):,}).",
            event.op,
        )


def error(type: str, words: str, *events: Event) -> Anomaly:
    return Anomaly(type, f"{type}: {words}", [event.op for event in events])


def abbreviate(messages: Sequence[Payload]) -> str:
    text = ", ".join(map(show, messages[:5]))
    return f"{text}, ..." if len(messages) > 5 else text

"""Checks the offsets and messages of Kafka-style logs (jepsen.tests.kafka).

An operation is a list of micro-ops, although Maelstrom generates only one per operation:

    [:send key message]    completes as [:send key [offset message]]
    [:poll]                completes as [:poll {key [[offset message] ...]}]

The checker reconstructs each key's log from the offsets that clients saw. Offsets may have gaps, so
order is defined by a message's *position*: its index among the offsets in use.

| error type            | meaning                                                            |
|-----------------------|--------------------------------------------------------------------|
| inconsistent-offsets  | one offset holds several messages                                  |
| duplicate             | one message appears at several offsets                             |
| lost-write            | an acknowledged send was never polled, though a later position was |
| unseen                | an acknowledged send was never polled                              |
| G1a                   | a poll returned the message of a failed send                       |
| precommitted-read     | an operation polled its own message                                |
| poll-skip             | a poll skipped positions since the process's previous poll         |
| nonmonotonic-poll     | a poll started at or before the end of the process's previous poll |
| nonmonotonic-send     | a send landed at or before the process's previous send             |
| int-poll-skip, ...    | like the three above, but within a single operation                |
| G1c, G1c-realtime     | operations form a dependency cycle; see `elle.graph`               |

Every error type except int-send-skip makes the history invalid. If clients use subscribe, Kafka may
move keys between clients at any time, so poll-skip and nonmonotonic-poll are allowed too. A send
with an unknown outcome is in the log only if a poll returned its message. Polls need not return
recent messages.

Jepsen's checker crashes if a poll returns a message that was never sent; the verdict here is then
unknown. It also crashes if every poll of some key is empty, which is not an error here.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import Any

from workbench.checkers import clojure
from workbench.checkers.elle.checker import EMPTY_GRAPH, by_anomaly_type
from workbench.checkers.elle.graph import WR, Dependency, Graph, cycle_anomalies
from workbench.clock import SECOND
from workbench.model.edn import Keyword, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import (
    HistoryError,
    Op,
    Operation,
    client_events,
    completed_operations,
    show,
)
from workbench.model.verdict import Verdict, reason, type_change

ALLOWED_ERRORS = {"int-send-skip"}
REBALANCE_ERRORS = {"poll-skip", "nonmonotonic-poll"}
OFFSET_ERRORS = {"duplicate", "inconsistent-offsets"}
# The diagnostic for unseen messages mentions the slowest operation if it took longer than this,
# because slow polls may not reach the end of a log before the run ends.
SLOW_POLL_SECONDS = 0.5
MAX_ERRORS_PER_TYPE = 32
MAX_MESSAGES_PER_FINDING = 5

# Keys and messages have been converted by `edn.identity`, which makes them hashable.
Key = Any
Message = Any
Record = tuple[int | None, Message]  # the offset, if known, and the message
Records = dict[Key, list[Record]]


def check(ops: Sequence[Op]) -> Verdict:
    """Checks a kafka history. Raises HistoryError if an operation is malformed."""
    history = KafkaHistory(client_events(ops))
    if garbage := _garbage_read(history):
        return Verdict.of(None, {"error": garbage}, [garbage])

    errors = by_anomaly_type(_errors(history))
    subscribes = any(op.f == "subscribe" for op in ops)
    allowed = (ALLOWED_ERRORS | REBALANCE_ERRORS) if subscribes else ALLOWED_ERRORS
    bad = sorted(errors.keys() - allowed)

    entries: dict[str, Any] = {
        "bad-error-types": [Keyword(type) for type in bad],
        "error-types": [Keyword(type) for type in sorted(errors)],
    }
    for type, group in errors.items():
        entries[type] = keyed({"count": len(group), "errs": group[:MAX_ERRORS_PER_TYPE]})
    if not history.ops:
        return Verdict.of(None, entries, [reason("inconclusive", case="no-operations")])

    # If a message is duplicated, explain only the errors about offsets. Such a message has no
    # single position, so the other errors may be mere side effects.
    causes = sorted(OFFSET_ERRORS.intersection(bad)) if "duplicate" in errors else bad
    findings = [error for type in causes for error in errors[type] if error.code != "cycle-exists"]
    return Verdict.of(not bad, entries, findings)


# Indexing a history


@dataclass(frozen=True, slots=True, eq=False)
class KafkaOp:
    """An invocation or a completion, with its micro-ops parsed."""

    op: Op
    invocation: Op  # for an invocation, the same event as `op`
    sent: Records
    polled: Records

    def sends(self) -> Iterator[tuple[Key, Message]]:
        return ((key, message) for key, records in self.sent.items() for _, message in records)

    def polls(self) -> Iterator[tuple[Key, Message]]:
        return ((key, message) for key, records in self.polled.items() for _, message in records)

    def records(self, f: str) -> Records:
        """Returns `polled` if `f` is "poll", and `sent` if it is "send"."""
        return self.polled if f == "poll" else self.sent


# Maps offset -> message seen at that offset -> the first event that saw the message there.
Offsets = dict[int, dict[Message, KafkaOp]]


class Log:
    """The reconstructed log of one key (jepsen.tests.kafka/version-orders).

    If an offset holds several messages, Jepsen picks the first in hash order. `messages` and
    `position` include only that message, whereas `first_position` and `last_position` include every
    message at the offset.
    """

    def __init__(self, offsets: Offsets) -> None:
        self.offsets = offsets
        self.offset_at = sorted(offsets)  # by position
        self.messages = [
            min(offsets[offset], key=clojure.set_order_key) for offset in self.offset_at
        ]
        self.position = {message: position for position, message in enumerate(self.messages)}
        self.first_position: dict[Message, int] = {}
        self.last_position: dict[Message, int] = {}
        for position, offset in enumerate(self.offset_at):
            for message in offsets[offset]:
                self.first_position.setdefault(message, position)
                self.last_position[message] = position

    def first_offset(self, message: Message) -> int:
        return self.offset_at[self.first_position[message]]


class KafkaHistory:
    """A kafka history, indexed by key and message."""

    def __init__(self, ops: list[Op]) -> None:
        self.ops = ops
        invocations = {
            operation.completion.index: operation.invocation
            for operation in completed_operations(ops)
        }
        self.events = [
            KafkaOp(op, invocations.get(op.index, op), *_parse_micro_ops(op))
            for op in ops
            if op.f in ("send", "poll", "txn")
        ]
        self.completions = [event for event in self.events if event.op.type != "invoke"]
        self.oks = [event for event in self.completions if event.op.type == "ok"]

        self.sender = {send: event for event in self.completions for send in event.sends()}
        self.pollers: dict[tuple[Key, Message], list[KafkaOp]] = defaultdict(list)
        for event in self.completions:
            for key, message in event.polls():
                self.pollers[key, message].append(event)

        self.seen: dict[Key, set[Message]] = {}  # messages returned by ok polls
        for event in self.oks:
            for key, records in event.polled.items():
                self.seen.setdefault(key, set()).update(message for _, message in records)

        self.logs = self._logs()

    def _logs(self) -> dict[Key, Log]:
        """Builds the logs from all polls and all committed sends. Unknown keys have empty logs."""
        offsets_by_key: dict[Key, Offsets] = defaultdict(dict)
        for event in self.completions:
            sent = event.sent if self.is_committed(event) else {}
            for key, records in chain(sent.items(), event.polled.items()):
                for offset, message in records:
                    if offset is not None:
                        witnesses = offsets_by_key[key].setdefault(offset, {})
                        witnesses.setdefault(message, event)

        logs = {key: Log(offsets) for key, offsets in offsets_by_key.items()}
        return defaultdict(lambda: Log({}), logs)

    def is_committed(self, event: KafkaOp) -> bool:
        """Whether an event's sends definitely took effect."""
        if event.op.type == "info":
            return any(message in self.seen.get(key, ()) for key, message in event.sends())
        return event.op.type == "ok"

    def last_polled_position(self, key: Key) -> int:
        """Returns the highest position that an ok poll reached; -1 if there is none."""
        positions = self.logs[key].first_position
        return max((positions.get(message, -1) for message in self.seen.get(key, ())), default=-1)


def _parse_micro_ops(op: Op) -> tuple[Records, Records]:
    """Returns the records that an event sent and polled. Raises HistoryError if it is malformed."""
    sent: Records = {}
    polled: Records = {}
    try:
        for f, *arguments in op.value or []:
            if f == Keyword("send"):
                key, result = arguments
                sent.setdefault(identity(key), []).append(_sent_record(result))
            elif f == Keyword("poll"):
                result = arguments[0] if arguments else None
                for key, pairs in (result or {}).items():
                    records = [_record(pair) for pair in pairs or []]
                    polled.setdefault(identity(key), []).extend(records)
            else:
                raise ValueError
    except (TypeError, ValueError, AttributeError) as error:
        raise HistoryError(
            f"the {op.f} at index {op.index} must be a list like [[:send key message]] "
            f"or [[:poll {{key [[offset message]]}}]], with integer offsets, not {show(op.value)}"
        ) from error

    if op.type == "ok" and _lacks_poll_result(op):
        raise HistoryError(
            f"the ok {op.f} at index {op.index} has no result. Maelstrom 0.2.3 omits the results "
            "of the final polls from history.edn. Check the run's history.txt instead"
        )
    return sent, polled


def _sent_record(result: Any) -> Record:
    """Parses the last element of a send: `[offset message]`, or only the message."""
    if not isinstance(result, list):
        return None, identity(result)
    return _record(result)


def _record(pair: Any) -> Record:
    """Parses `[offset message]`. Raises ValueError unless the offset is an integer or nil."""
    offset, message = pair
    if offset is not None and type(offset) is not int:
        raise ValueError
    return offset, identity(message)


def _lacks_poll_result(op: Op) -> bool:
    """Whether an event is a poll without micro-ops, or contains a bare `[:poll]`."""
    if not op.value:
        return op.f == "poll"
    return [Keyword("poll")] in op.value


# Errors


def _errors(history: KafkaHistory) -> Iterator[Finding]:
    """Yields the errors in the table in the module's docstring, including the allowed ones."""
    yield from _offset_errors(history)
    yield from _aborted_reads(history)
    yield from _precommitted_reads(history)
    yield from _lost_writes(history)
    yield from _unseen(history)
    yield from _order_errors(history, "poll")
    yield from _order_errors(history, "send")
    yield from _cycles(history)


def _garbage_read(history: KafkaHistory) -> Finding | None:
    """Returns a finding if a poll returned a message that no client tried to send."""
    attempted = {send for event in history.events for send in event.sends()}
    unsent = [poll for poll in history.pollers if poll not in attempted]
    if not unsent:
        return None
    key, message = unsent[0]
    return reason(
        "garbage-read",
        history.pollers[key, message][0].op,
        keys=[key],
        values=[message],
        count=len(unsent),
        case="poll",
        **type_change(message, attempted, key),
    )


def _offset_errors(history: KafkaHistory) -> Iterator[Finding]:
    """Reports each offset that holds more than one message, and each duplicated message."""
    for key, log in history.logs.items():
        offsets_of: dict[Message, list[int]] = defaultdict(list)
        for offset in log.offset_at:
            witnesses = log.offsets[offset]
            for message in witnesses:
                offsets_of[message].append(offset)
            if len(witnesses) > 1:
                values = list(witnesses)[:2]
                ops = [witnesses[message].op for message in values]
                yield reason("inconsistent-offsets", *ops, keys=[key], values=values, offset=offset)

        for message, offsets in offsets_of.items():
            if len(offsets) > 1:
                ops = [log.offsets[offset][message].op for offset in offsets[:2]]
                yield reason("duplicate", *ops, keys=[key], values=[message], offsets=offsets)


def _aborted_reads(history: KafkaHistory) -> Iterator[Finding]:
    failures = [event for event in history.completions if event.op.type == "fail"]
    aborted = {send for event in failures for send in event.sends()}
    for event in history.oks:
        for key, message in event.polls():
            if (key, message) in aborted:
                ops = event.op, history.sender[key, message].op
                yield reason(
                    "aborted-read", *ops, keys=[key], values=[message], type="G1a", case="poll"
                )


def _precommitted_reads(history: KafkaHistory) -> Iterator[Finding]:
    for event in history.events:
        polls = set(event.polls())
        if own := [send for send in event.sends() if send in polls]:
            key, message = own[0]
            yield reason("precommitted-read", event.op, keys=[key], values=[message])


def _lost_writes(history: KafkaHistory) -> Iterator[Finding]:
    for key, seen in history.seen.items():
        log = history.logs[key]
        last_polled = history.last_polled_position(key)
        for message, position in log.last_position.items():
            sender = history.sender.get((key, message))
            was_skipped = position <= last_polled and message not in seen
            if was_skipped and sender and history.is_committed(sender):
                offsets = [log.first_offset(message), log.offset_at[last_polled]]
                yield reason("lost-write", sender.op, keys=[key], values=[message], offsets=offsets)


def _unseen(history: KafkaHistory) -> Iterator[Finding]:
    """Yields a finding for each key with acknowledged sends that no ok poll returned."""
    unseen = _unseen_messages(history)
    slowest = max((event.op.time - event.invocation.time for event in history.oks), default=0)
    for key in sorted(unseen, key=show):
        messages = clojure.try_sort(unseen[key])
        first = messages[0]
        case = "unacknowledged" if first in history.seen.get(key, ()) else "unpolled"
        finding = reason("unseen", keys=[key], case=case, **_message_list(messages))

        log = history.logs[key]
        last_polled = history.last_polled_position(key)
        polls_stopped_short = 0 <= last_polled < log.first_position.get(first, -1)
        if polls_stopped_short:
            finding = finding.with_details(
                offsets=[log.first_offset(first), log.offset_at[last_polled]],
                slowest=slowest if slowest > SLOW_POLL_SECONDS * SECOND else None,
            )
        yield finding


def _unseen_messages(history: KafkaHistory) -> dict[Key, set[Message]]:
    """Returns the messages that Jepsen counts as unseen, for each key that has any."""
    unseen: dict[Key, set[Message]] = defaultdict(set)
    for event in history.oks:
        for key, message in event.sends():
            if message not in history.seen.get(key, ()):
                unseen[key].add(message)

    # This reproduces a bug in jepsen.tests.kafka/unseen, so that the verdicts agree: if the last ok
    # operation polls a key that no earlier ok operation used, the polled messages count as unseen.
    if history.oks:
        *earlier, last = history.oks
        known_keys = {key for event in earlier for key in (*event.sent, *event.polled)}
        new_keys = last.polled.keys() - last.sent - known_keys
        for key in new_keys:
            unseen[key] = history.seen[key]
    return {key: messages for key, messages in unseen.items() if messages}


def _order_errors(history: KafkaHistory, f: str) -> Iterator[Finding]:
    """Yields a finding wherever a process skips messages or moves backwards in a log.

    `f` is "poll" or "send", and selects which of the process's operations are compared.
    """
    for events, key, before, after in _consecutive_messages(history, f):
        log = history.logs[key]
        start, end = log.position.get(before), log.position.get(after)
        if start is None or end is None or end == start + 1:
            continue

        is_skip = end > start
        is_internal = len(events) == 1
        if is_skip and f == "send" and not is_internal:
            # A gap between two sends is normal: other processes may have sent in between.
            continue

        type = f"{f}-skip" if is_skip else f"nonmonotonic-{f}"
        yield reason(
            "skipped-messages" if is_skip else "nonmonotonic-offsets",
            *(event.op for event in events),
            keys=[key],
            type=f"int-{type}" if is_internal else type,
            case="one-operation" if is_internal else "two-operations",
            offsets=[log.offset_at[start], log.offset_at[end]],
            **_message_list(log.messages[start + 1 : end], before, after),
        )


def _consecutive_messages(
    history: KafkaHistory, f: str
) -> Iterator[tuple[list[KafkaOp], Key, Message, Message]]:
    """Yields (events, key, before, after) for messages that a process polled or sent in a row.

    The two messages belong to one event, or to two consecutive events.
    """
    for event in history.completions:
        for key, records in event.records(f).items():
            for (_, before), (_, after) in pairwise(records):
                yield [event], key, before, after

    for previous, event, key in _consecutive_events(history, f):
        earlier = previous.records(f)[key]
        later = event.records(f)[key]
        if earlier and later:
            _, before = earlier[-1]
            _, after = later[0]
            yield [previous, event], key, before, after


def _consecutive_events(history: KafkaHistory, f: str) -> Iterator[tuple[KafkaOp, KafkaOp, Key]]:
    """Yields (previous, event, key) for a process's successive polls of a key, or sends to it.

    An assign or subscribe resets the process's position in every key that it does not name.
    """
    by_index = {event.op.index: event for event in history.completions}
    latest_by_process: dict[int | str, dict[Key, KafkaOp]] = defaultdict(dict)
    for op in history.ops:
        latest = latest_by_process[op.process]
        if op.f in ("assign", "subscribe") and op.type in ("ok", "info"):
            assigned = map(identity, op.value) if isinstance(op.value, list) else ()
            latest_by_process[op.process] = {key: latest[key] for key in assigned if key in latest}

        event = by_index.get(op.index)
        if event is None or (op.type == "fail" and f == "send"):
            continue
        for key in event.records(f):
            if key in latest:
                yield latest[key], event, key
            if op.type == "ok" or f == "send":
                latest[key] = event


def _cycles(history: KafkaHistory) -> Iterator[Finding]:
    """Yields the dependency cycles among sends and polls.

    The graph has real-time edges, and a wr edge from each send to the polls of its message.
    """
    operations = (Operation(event.invocation, event.op) for event in history.completions)
    graph = Graph(operations, precedence=[WR])
    for (key, message), pollers in history.pollers.items():
        if sender := history.sender.get((key, message)):
            for poller in pollers:
                graph.link(sender.op.index, poller.op.index, WR, Dependency(key, message))
    graph.link_realtime(event.op for event in history.events)

    if graph.is_empty and history.ops:
        yield reason(EMPTY_GRAPH, case="kafka")
    yield from cycle_anomalies(graph)


def _message_list(messages: Sequence[Message], *leading_values: Message) -> dict[str, Any]:
    """Returns the fields of a finding that lists the first few of `messages`."""
    listed = messages[:MAX_MESSAGES_PER_FINDING]
    has_more = len(messages) > len(listed)
    return {"values": [*leading_values, *listed], "listed": listed, "more": has_more}

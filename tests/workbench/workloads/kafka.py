"""kafka: append-only logs, one per key, shared by all nodes.

    {"type": "send", "key": "4", "msg": 17}
    {"type": "send_ok", "offset": 2}

    {"type": "poll", "offsets": {"4": 1, "6": 0}}
    {"type": "poll_ok", "msgs": {"4": [[1, 16], [2, 17]], "6": [[0, 3]]}}

    {"type": "commit_offsets", "offsets": {"4": 2, "6": 0}}
    {"type": "commit_offsets_ok"}

    {"type": "list_committed_offsets", "keys": ["4", "6"]}
    {"type": "list_committed_offsets_ok", "offsets": {"4": 2, "6": 0}}

Keys are strings, and messages are integers. No message is sent to the same key
twice. An offset is a non-negative integer that orders a message within its log.
Not every offset has to be used.

A send appends `msg` to a log, and returns the offset that the node chose for it.
A poll reads each of the given logs from the given offset on, inclusive, and returns
[offset, message] pairs in ascending order. It may stop before the end of a log, and
may omit a key for which it has no messages.

After a poll, a client saves the highest offset that it got for each key with
commit_offsets. list_committed_offsets returns the saved offsets, and omits keys that
have none. These offsets must be integers, but do not otherwise affect the verdict.

All nodes must agree on each log: no offset holds two messages, and no message has
two offsets. A client's successive sends to a key must get increasing offsets. Its
polls must neither skip nor repeat a message, so once a poll has passed an offset,
no message may appear below it. A poll must not return a message that was never
sent, or whose send got a definite error.

No acknowledged message may be lost: some poll must return it. At the end of the run
all faults stop, the nodes get 10 s to recover, and every client polls all logs from
offset 0, until it has reached their ends or another 10 s have passed.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping, Sequence
from typing import Any

from workbench.checkers import kafka
from workbench.clock import now, until
from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.options import Settings
from workbench.model.protocol import Client, Crashed, Malformed
from workbench.model.verdict import Verdict
from workbench.workloads.txn import MicroOpGenerator, consists_of
from workbench.workloads.workload import (
    Invocation,
    Perform,
    Worker,
    Workload,
    expect_integer,
    expect_object,
)

Offsets = dict[str, int]  # by key
ASSIGN_PROBABILITY = 1 / 64
# The probability that an assign also includes all keys that have unpolled messages.
CATCH_UP_PROBABILITY = 1 / 3
MEAN_CRASH_INTERVAL_SECONDS = 30  # the mean time between crashes of each client thread
MAX_FINAL_POLL_INTERVAL_SECONDS = 0.4
SEND, POLL = Keyword("send"), Keyword("poll")


class Kafka(Workload):
    """Generates an even mix of sends and polls, with occasional assigns and client crashes.

    This follows jepsen.tests.kafka and maelstrom.workload.kafka. `client.state` maps each assigned
    key to the next offset to poll.
    """

    name = "kafka"
    service = "lin-kv"
    legend = "assign selects the keys that a client polls; crash restarts a client, not a node."
    may_all_fail = frozenset({"crash", "debug-topic-partitions"})
    reads = frozenset({"assign"})
    final_operation = "poll"

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._micro_ops = MicroOpGenerator(rng, settings, "send")
        self._next_micro_op = self._micro_ops.generate()
        self._next_crash = 0.0  # seconds since the start of the run
        self._is_final_phase = False
        # The highest offsets that any client has seen in replies to sends and to polls.
        self._sent: Offsets = {}
        self._polled: Offsets = {}

    @classmethod
    def supports(cls, f: str) -> bool:
        """Also accepts subscribe and txn, which occur only in Jepsen's own Kafka histories."""
        return super().supports(f) or f in ("subscribe", "txn")

    @classmethod
    def matches(cls, op: Op) -> bool:
        if op.f == "txn":
            return consists_of(op, ":send", ":poll")
        return cls.supports(op.f)

    def next_invocation(
        self, free: Sequence[Worker], workers: Sequence[Worker], now: float
    ) -> Invocation:
        worker = self.round_robin(free)
        if now >= self._next_crash:
            max_interval = 2 * MEAN_CRASH_INTERVAL_SECONDS / len(workers)
            self._next_crash = now + self.random.uniform(0, max_interval)
            return Invocation(worker, "crash")

        f, key, message = self._next_micro_op
        if self.random.random() < ASSIGN_PROBABILITY:
            return self._assignment(worker, str(key))

        self._next_micro_op = self._micro_ops.generate()
        if f == "send":
            return Invocation(worker, "send", [[SEND, str(key), message]])
        return Invocation(worker, "poll", [[POLL]])

    def _assignment(self, worker: Worker, next_key: str) -> Invocation:
        """Assigns `next_key`, and sometimes also the keys with unpolled messages."""
        unseen = {}
        for key, sent in self._sent.items():
            polled = self._polled.get(key, -1)
            if sent > polled:
                unseen[key] = {Keyword("polled"): polled, Keyword("sent"): sent}

        if not unseen or self.random.random() >= CATCH_UP_PROBABILITY:
            return Invocation(worker, "assign", [next_key], {})
        details = {int(key): unseen[key] for key in _sorted_keys(unseen)}
        keys = list(dict.fromkeys([*unseen, next_key]))
        return Invocation(worker, "assign", keys, {Keyword("unseen"): details})

    async def crash(self, client: Client, value: None) -> None:
        raise Crashed

    async def assign(self, client: Client, keys: list[str]) -> list[str]:
        """Selects the keys to poll. In the final phase, also seeks to the start of each log."""
        if self._is_final_phase:
            client.state = {}
        else:
            # Like Maelstrom's client, fetch and validate the committed offsets but do not use them.
            reply = await client.call("list_committed_offsets", {"keys": keys}, "offsets")
            for key in expect_object(reply, "offsets"):
                expect_integer(reply["offsets"], key)
        client.state = {key: client.state.get(key, 0) for key in keys}
        return keys

    async def send(self, client: Client, value: Any) -> Any:
        ((_, key, message),) = value
        reply = await client.call("send", {"key": key, "msg": message}, "offset")
        offset = expect_integer(reply, "offset")
        _merge_max(self._sent, {key: offset})
        return [[SEND, key, [offset, message]]]

    async def poll(self, client: Client, value: Any) -> Any:
        reply = await client.call("poll", {"offsets": dict(client.state)}, "msgs")
        messages = expect_object(reply, "msgs")
        for key, pairs in messages.items():
            if pairs is not None and not _is_log(pairs):
                raise Malformed("not-a-log", field=key)

        highest = _highest_offsets(messages)
        next_offsets = {key: offset + 1 for key, offset in highest.items()}
        _merge_max(client.state, next_offsets)

        commits = {key: offset for key, offset in highest.items() if messages[key]}
        if commits:
            await client.call("commit_offsets", {"offsets": commits})
        _merge_max(self._polled, highest)
        return [[POLL, messages]]

    async def finish(self, threads: Sequence[Perform]) -> None:
        await asyncio.gather(*map(self._poll_all, threads))

    async def _poll_all(self, perform: Perform) -> None:
        """Restarts a client and polls every key from the start (jepsen.tests.kafka/final-polls).

        Stops at the highest known offset of each key, or after `settings.recovery` seconds.
        """
        targets = dict(self._sent)
        _merge_max(targets, self._polled)
        if not targets:
            return

        self._is_final_phase = True
        await perform("crash")
        await perform("assign", _sorted_keys(targets), {Keyword("seek-to-beginning?"): True})

        next_poll = now()
        deadline = now() + self.settings.recovery
        while targets and next_poll < deadline:
            await until(next_poll)
            completion = await perform("poll", [[POLL]], {Keyword("poll-ms"): 1000})
            interval = self.random.uniform(0, MAX_FINAL_POLL_INTERVAL_SECONDS)
            next_poll = max(now(), next_poll + interval)
            if completion.type != "ok":
                continue

            _, messages = completion.value[0]
            for key, offset in _highest_offsets(messages).items():
                if key in targets and offset >= targets[key]:
                    del targets[key]

    def check(self, history: Sequence[Op]) -> Verdict:
        return kafka.check(history)


def _is_log(pairs: Any) -> bool:
    """Whether a value is a list of [offset, message] pairs."""
    return isinstance(pairs, list) and all(
        isinstance(pair, list) and len(pair) == 2 and type(pair[0]) is int for pair in pairs
    )


def _highest_offsets(messages: Mapping[str, list[Any] | None]) -> Offsets:
    """Returns the highest offset of each key's messages; -1 for a key without messages."""
    return {
        key: max((offset for offset, _ in pairs or []), default=-1)
        for key, pairs in messages.items()
    }


def _merge_max(offsets: Offsets, others: Mapping[str, int]) -> None:
    """Updates `offsets` in place to the maximum of both maps, key by key."""
    for key, offset in others.items():
        offsets[key] = max(offset, offsets.get(key, offset))


def _sorted_keys(keys: Mapping[str, Any]) -> list[str]:
    """Sorts decimal strings numerically, without raising an error for a non-numeric key."""
    return sorted(keys, key=lambda key: (len(key), key))

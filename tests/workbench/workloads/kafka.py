"""kafka: a log of messages for each key. A node gives each message an offset in its log.

    {"type": "send", "key": "9", "msg": 4}
    {"type": "send_ok", "offset": 0}

    {"type": "poll", "offsets": {"9": 0}}
    {"type": "poll_ok", "msgs": {"9": [[0, 4], [1, 5]]}}

    {"type": "commit_offsets", "offsets": {"9": 1}}
    {"type": "commit_offsets_ok"}

    {"type": "list_committed_offsets", "keys": ["9"]}
    {"type": "list_committed_offsets_ok", "offsets": {"9": 1}}

- send appends a message to the log of a key. Its offset is higher than those
  before it. There may be gaps between offsets.
- poll asks for messages of some keys, each from an offset on. The reply has
  pairs of an offset and a message, in the order of the log. It may end anywhere,
  but must not leave out a message between two others. A key without new messages
  may be missing.
- commit_offsets says that the client has processed all messages up to these
  offsets, and these too.
- list_committed_offsets asks for the committed offsets. A key without one may be
  missing.

What must hold:

- An offset of a key has one message, and a message has one offset.
- No poll skips a message, or shows one from before the offset that it asks for.
- Every acknowledged message is polled by some client before the run ends. At the
  end all faults are over, the nodes have 10 s to recover, and every client polls
  all keys from offset 0 on, for about 10 s. So polls must be quick, or return
  many messages at once.

The results have two more operations. assign: a client chooses the keys that it
polls. crash: a client, not a node, ends and begins anew.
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
from workbench.model.protocol import Body, Client, Crashed, Malformed
from workbench.model.verdict import Verdict
from workbench.workloads.txn import Transactions, consists_of
from workbench.workloads.workload import Do, Invocation, Worker, Workload, expect_integer

Offsets = dict[str, int]  # by key
ASSIGN_PROBABILITY = 1 / 64  # an assign precedes an operation
CATCH_UP_PROBABILITY = 1 / 3  # an assign also names the keys with unseen messages
MEAN_CRASH_INTERVAL_SECONDS = 30  # between two crashes of a thread
MAX_FINAL_POLL_GAP_SECONDS = 0.4  # between the starts of two final polls
SEND, POLL = Keyword("send"), Keyword("poll")


class Kafka(Workload):
    """Sends the messages 1, 2, 3, ... of each key, and polls as often.

    The operations and their order are those of jepsen.tests.kafka and maelstrom.workload.kafka.
    The state of a client is the next offset to poll of each key.
    """

    name = "kafka"
    service = "lin-kv"
    legend = "crash: a client, not a node, ended and began anew. assign: it chose its keys."
    may_all_fail = frozenset({"crash", "debug-topic-partitions"})
    reads = frozenset({"assign"})
    final_operation = "poll"

    @classmethod
    def supports(cls, f: str) -> bool:
        """Jepsen's own tests of Kafka have two more operations."""
        return super().supports(f) or f in ("subscribe", "txn")

    @classmethod
    def has(cls, op: Op) -> bool:
        """Returns whether the workload has an operation like this one."""
        return cls.supports(op.f) and (op.f != "txn" or consists_of(op, ":send", ":poll"))

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._transactions = Transactions(rng, settings)
        self._next_micro_op = self._transactions.micro_op("send")
        self._next_crash = 0.0  # seconds since the start of the run
        self._is_final_phase = False  # if set, an assign seeks to the beginning of each key
        # Highest offsets that any client has got: of its own messages, and of polled messages.
        self._sent: Offsets = {}
        self._polled: Offsets = {}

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
        self._next_micro_op = self._transactions.micro_op("send")
        if f == "send":
            return Invocation(worker, "send", [[SEND, str(key), message]])
        return Invocation(worker, "poll", [[POLL]])

    def _assignment(self, worker: Worker, key: str) -> Invocation:
        """Returns an assign of `key`, and sometimes also of the keys with unpolled messages."""
        unseen = {
            key: {Keyword("polled"): self._polled.get(key, -1), Keyword("sent"): sent}
            for key, sent in self._sent.items()
            if sent > self._polled.get(key, -1)
        }
        if not unseen or self.random.random() >= CATCH_UP_PROBABILITY:
            return Invocation(worker, "assign", [key], {})
        details = {int(key): unseen[key] for key in sorted_keys(unseen)}
        keys = [*dict.fromkeys([*unseen, key])]
        return Invocation(worker, "assign", keys, {Keyword("unseen"): details})

    async def crash(self, client: Client, value: None) -> None:
        raise Crashed

    async def assign(self, client: Client, keys: list[str]) -> list[str]:
        """Assigns keys to a client. Maelstrom's client ignores the committed offsets, too."""
        if not self._is_final_phase:
            reply = await client.call("list_committed_offsets", {"keys": keys}, "offsets")
            if not isinstance(reply["offsets"], dict):
                raise Malformed("not-an-object", field="offsets")
            for key in reply["offsets"]:
                expect_integer(reply["offsets"], key)
        old_offsets: Offsets = {} if self._is_final_phase else client.state
        client.state = {key: old_offsets.get(key, 0) for key in keys}
        return keys

    async def send(self, client: Client, value: Any) -> Any:
        ((_, key, message),) = value
        reply = await client.call("send", {"key": key, "msg": message}, "offset")
        offset = expect_integer(reply, "offset")
        _merge_max(self._sent, {key: offset})
        return [[SEND, key, [offset, message]]]

    async def poll(self, client: Client, value: Any) -> Any:
        reply = await client.call("poll", {"offsets": {**client.state}}, "msgs")
        messages = _expect_messages(reply)
        highest = _highest_offsets(messages)
        _merge_max(client.state, {key: offset + 1 for key, offset in highest.items()})
        if commits := {key: offset for key, offset in highest.items() if messages[key]}:
            await client.call("commit_offsets", {"offsets": commits})
        _merge_max(self._polled, highest)
        return [[POLL, messages]]

    async def finish(self, threads: Sequence[Do]) -> None:
        await asyncio.gather(*map(self._poll_all, threads))

    async def _poll_all(self, do: Do) -> None:
        """Lets a new client poll all keys from the beginning.

        It stops when its polls have reached the highest known offset of each key, or after as
        long as the nodes had to recover. Without a known offset there is nothing to do.
        """
        targets: Offsets = {}
        _merge_max(targets, self._sent)
        _merge_max(targets, self._polled)
        if not targets:
            return
        self._is_final_phase = True
        await do("crash")
        await do("assign", sorted_keys(targets), {Keyword("seek-to-beginning?"): True})
        start, end = now(), now() + self.settings.recovery
        while targets and start < end:
            await until(start)
            completion = await do("poll", [[POLL]], {Keyword("poll-ms"): 1000})
            start = max(now(), start + self.random.uniform(0, MAX_FINAL_POLL_GAP_SECONDS))
            offsets = _highest_offsets(completion.value[0][1]) if completion.type == "ok" else {}
            for key, offset in offsets.items():
                if offset >= targets.get(key, -1):
                    targets.pop(key, None)

    def check(self, history: Sequence[Op]) -> Verdict:
        return kafka.check(history)


def _expect_messages(reply: Body) -> dict[str, list[Any] | None]:
    """Returns the messages of a reply. A list may be null, as in Maelstrom."""
    messages = reply["msgs"]
    if not isinstance(messages, dict):
        raise Malformed("not-an-object", field="msgs")
    for key, pairs in messages.items():
        if not is_log(pairs):
            raise Malformed("not-a-log", field=key)
    return messages


def is_log(pairs: Any) -> bool:
    """Tells whether a poll may answer this for a key: pairs [offset, message], or null."""
    return pairs is None or (
        isinstance(pairs, list)
        and all(isinstance(pair, list) and len(pair) == 2 for pair in pairs)
        and all(type(offset) is int for offset, _ in pairs)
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


def sorted_keys(keys: Mapping[str, Any]) -> list[str]:
    """Sorts keys, which are numbers, by number."""
    return sorted(keys, key=lambda key: (len(key), key))

"""The common part of both workloads of transactions, which are drawn as by Elle (elle/txn.clj)."""

from __future__ import annotations

import random
from abc import abstractmethod
from collections import Counter
from typing import Any, ClassVar

from workbench.model.edn import Keyword
from workbench.model.history import Op, show
from workbench.model.options import Settings
from workbench.model.protocol import Client, Malformed
from workbench.workloads.workload import Workload, expect_list

MicroOp = tuple[str, int, int | None]  # f, key and value; a read has no value yet


class Transactions:
    """Draws micro-operations: reads and writes, evenly.

    A few keys are active at a time, and the last of them are used most: the one at position i with
    a probability of 2^i / (2^N - 1). A key's writes are 1, 2, 3, ... A write to a key that has its
    maximum of writes replaces the key by a new one, and is drawn again.
    """

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        self._random = rng
        self._max_length = settings.max_txn_length
        self._max_writes = settings.max_writes_per_key
        self._keys = [*range(settings.key_count)]
        self._write_counts: Counter[int] = Counter()  # by key

    def draw(self, write: str) -> list[MicroOp]:
        """Draws a transaction. `write` is the f of a write."""
        return [self.micro_op(write) for _ in range(self._random.randint(1, self._max_length))]

    def micro_op(self, write: str) -> MicroOp:
        """Draws a micro-operation."""
        while True:
            place = (self._random.randrange(1, 2 ** len(self._keys))).bit_length() - 1
            key = self._keys[place]
            if self._random.random() < 0.5:
                return "r", key, None
            if self._write_counts[key] < self._max_writes:
                self._write_counts[key] += 1
                return write, key, self._write_counts[key]
            self._keys[place] = max(self._keys) + 1


def consists_of(txn: Op, *names: str) -> bool:
    """Returns whether a transaction has no other micro-operations than these."""
    forms = txn.value if isinstance(txn.value, list) else []
    return {str(form[0]) for form in forms if isinstance(form, list) and form} <= {*names}


class Transactional(Workload):
    """Sends transactions: lists of reads and writes, each `[f key value]`.

    The value of an ok operation is the transaction in the reply. Like Maelstrom, the checker does
    not compare it with the request. A difference is a warning.
    """

    reuses_clients = True
    write: ClassVar[str]  # the f of a write
    read: ClassVar[str]  # a read in a reply, for an error text

    @classmethod
    def has(cls, op: Op) -> bool:
        """Returns whether a transaction has the reads and writes of this workload."""
        return op.f == "txn" and consists_of(op, ":r", f":{cls.write}")

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._transactions = Transactions(rng, settings)

    def draw(self) -> tuple[str, Any]:
        txn = self._transactions.draw(self.write)
        return "txn", [[Keyword(f), key, value] for f, key, value in txn]

    async def txn(self, client: Client, value: Any) -> Any:
        txn = [[f.name, key, argument] for f, key, argument in value]
        reply = await client.call("txn", {"txn": txn}, "txn")
        return [self._micro_op(form) for form in expect_list(reply, "txn") or ()]

    def _micro_op(self, form: Any) -> list[Any]:
        """Returns a micro-operation of a reply as in a history."""
        if isinstance(form, list) and len(form) == 3:
            f, key, value = form
            if f == self.write or (f == "r" and self.is_read_value(value)):
                return [Keyword(f), key, value]
        raise Malformed("micro-op", micro_op=show(form), read=self.read, write=self.write)

    @abstractmethod
    def is_read_value(self, value: Any) -> bool:
        """Returns whether a reply may have this value in a read."""

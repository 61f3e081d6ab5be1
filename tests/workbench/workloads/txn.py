"""The base class of the transactional workloads, and a micro-op generator that kafka also uses."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any, ClassVar

from workbench.model.edn import Keyword
from workbench.model.history import Op, show
from workbench.model.options import Settings
from workbench.model.protocol import Client, Malformed
from workbench.workloads.workload import Workload, expect_list

MicroOp = tuple[str, int, int | None]  # f, key and value; the value of a read is None


class MicroOpGenerator:
    """Generates an even mix of reads and writes (elle.txn/wr-txns).

    At any time, --key-count keys are active, and each is twice as likely to be chosen as the
    previous key in the list. The values written to a key are 1, 2, 3, and so on. After
    --max-writes-per-key writes, the key is replaced by a new one.
    """

    def __init__(self, rng: random.Random, settings: Settings, write_f: str) -> None:
        self._random, self._write_f = rng, write_f
        self._max_writes = settings.max_writes_per_key
        self._keys = list(range(settings.key_count))
        self._write_counts: Counter[int] = Counter()

    def generate(self) -> MicroOp:
        while True:
            # There are twice as many numbers of each bit length as of the previous length.
            slot = self._random.randrange(1, 2 ** len(self._keys)).bit_length() - 1
            key = self._keys[slot]
            if self._random.random() < 0.5:
                return "r", key, None
            if self._write_counts[key] < self._max_writes:
                self._write_counts[key] += 1
                return self._write_f, key, self._write_counts[key]
            self._keys[slot] = max(self._keys) + 1


def consists_of(txn: Op, *names: str) -> bool:
    """Whether every micro-op of a transaction has one of these names, such as ":r"."""
    mops = txn.value if isinstance(txn.value, list) else []
    return all(str(mop[0]) in names for mop in mops if isinstance(mop, list) and mop)


class TxnWorkload(Workload):
    """Generates transactions: lists of micro-ops of the form `[f key value]`.

    As in Maelstrom, the history records the transaction in the reply, even if it differs from the
    request. The checker reports a difference as a warning.
    """

    reuses_clients = True
    write_f: ClassVar[str]
    read_syntax: ClassVar[str]  # the form of a read, for the diagnostic about a malformed reply

    def __init__(self, rng: random.Random, settings: Settings) -> None:
        super().__init__(rng, settings)
        self._micro_ops = MicroOpGenerator(rng, settings, self.write_f)

    @classmethod
    def matches(cls, op: Op) -> bool:
        return op.f == "txn" and consists_of(op, ":r", f":{cls.write_f}")

    def generate_op(self) -> tuple[str, Any]:
        length = self.random.randint(1, self.settings.max_txn_length)
        mops = [self._micro_ops.generate() for _ in range(length)]
        return "txn", [[Keyword(f), key, value] for f, key, value in mops]

    async def txn(self, client: Client, mops: Any) -> Any:
        request = [[f.name, key, value] for f, key, value in mops]
        reply = await client.call("txn", {"txn": request}, "txn")
        results = expect_list(reply, "txn") or []
        return [self._parse_micro_op(mop) for mop in results]

    def is_valid_read(self, value: Any) -> bool:
        """Whether a read's result has a valid type. By default, every value is valid."""
        return True

    def _parse_micro_op(self, mop: Any) -> list[Any]:
        """Converts a micro-op from JSON to its form in the history, or raises Malformed."""
        if isinstance(mop, list) and len(mop) == 3:
            f, key, value = mop
            if f == self.write_f or (f == "r" and self.is_valid_read(value)):
                return [Keyword(f), key, value]
        raise Malformed("micro-op", micro_op=show(mop), read=self.read_syntax, write=self.write_f)

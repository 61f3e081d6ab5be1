"""txn-rw-register: transactions that write values, and read them.

    {"type": "txn", "txn": [["r", 1, null], ["w", 1, 6], ["r", 2, null]]}
    {"type": "txn_ok", "txn": [["r", 1, 3], ["w", 1, 6], ["r", 2, null]]}

A transaction is a list of operations, done in this order. ["r", 1, null] reads
key 1, and ["w", 1, 6] writes 6 to key 1. The reply repeats the transaction, but
each read has the value of its key instead of null. A key without a value keeps
null.

Keys and values are integers. No value is written twice to the same key.

The transactions must be strict-serializable: they seem to run one at a time, each
at a moment between its request and its reply. Other models demand less, for example
--consistency-models read-committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.checkers.elle import rw_register
from workbench.model.history import Op
from workbench.model.verdict import Verdict
from workbench.workloads.txn import Transactional


class TxnRwRegister(Transactional):
    """Sends transactions that write registers, and read them."""

    name = "txn-rw-register"
    write = "w"
    read = '["r", key, value]'

    def is_read_value(self, value: Any) -> bool:
        return True

    def check(self, history: Sequence[Op]) -> Verdict:
        return rw_register.check(history, self.settings.consistency_models)

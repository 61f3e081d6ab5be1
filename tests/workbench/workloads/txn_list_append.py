"""txn-list-append: transactions that append to lists, and read whole lists.

    {"type": "txn", "txn": [["r", 1, null], ["append", 1, 6], ["r", 2, null]]}
    {"type": "txn_ok", "txn": [["r", 1, [3, 5]], ["append", 1, 6], ["r", 2, null]]}

A transaction is a list of operations, done in this order. ["r", 1, null] reads
key 1, and ["append", 1, 6] appends 6 to the list of key 1. The reply repeats the
transaction, but each read has the list of its key instead of null. A key without
a list keeps null. Its first append creates the list.

Keys and values are integers. No value is appended twice to the same key.

The transactions must be strict-serializable: they seem to run one at a time, each
at a moment between its request and its reply. Other models demand less, for example
--consistency-models read-committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.checkers.elle import list_append
from workbench.model.history import Op
from workbench.model.verdict import Verdict
from workbench.workloads.txn import Transactional


class TxnListAppend(Transactional):
    """Sends transactions that append to lists, and read them."""

    name = "txn-list-append"
    write = "append"
    read = '["r", key, list]'

    def is_read_value(self, value: Any) -> bool:
        return value is None or isinstance(value, list)

    def check(self, history: Sequence[Op]) -> Verdict:
        return list_append.check(history, self.settings.consistency_models)

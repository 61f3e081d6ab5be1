"""txn-list-append: transactions that append to lists and read them.

    {"type": "txn", "txn": [["r", 1, null], ["append", 1, 6], ["r", 2, null]]}
    {"type": "txn_ok", "txn": [["r", 1, [3, 5]], ["append", 1, 6], ["r", 2, null]]}

A transaction is a list of operations to execute in order. ["r", 1, null] reads
key 1, and ["append", 1, 6] appends 6 to it, creating the list if necessary. The
reply repeats the transaction with each read's result filled in. A read of a key
that does not exist returns null.

Keys and values are integers. No value is appended to the same key twice.

By default, transactions must be strict-serializable: each must appear to take effect
at a single instant between its request and its reply. To check a weaker model, use
for example --consistency-models read-committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.checkers.elle import list_append
from workbench.model.history import Op
from workbench.model.verdict import Verdict
from workbench.workloads.txn import TxnWorkload


class TxnListAppend(TxnWorkload):
    name = "txn-list-append"
    write_f = "append"
    read_syntax = '["r", key, list]'

    def is_valid_read(self, value: Any) -> bool:
        return value is None or isinstance(value, list)

    def check(self, history: Sequence[Op]) -> Verdict:
        return list_append.check(history, self.settings.consistency_models)

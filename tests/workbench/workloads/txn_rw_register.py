"""txn-rw-register: transactions that read and write registers.

    {"type": "txn", "txn": [["r", 1, null], ["w", 1, 6], ["r", 2, null]]}
    {"type": "txn_ok", "txn": [["r", 1, 3], ["w", 1, 6], ["r", 2, null]]}

A transaction is a list of operations to execute in order. ["r", 1, null] reads
key 1, and ["w", 1, 6] writes 6 to it. The reply repeats the transaction with each
read's result filled in. A read of a key that does not exist returns null.

Keys and values are integers. No value is written to the same key twice.

By default, transactions must be strict-serializable: each must appear to take effect
at a single instant between its request and its reply. To check a weaker model, use
for example --consistency-models read-committed.
"""

from __future__ import annotations

from collections.abc import Sequence

from workbench.checkers.elle import rw_register
from workbench.model.history import Op
from workbench.model.verdict import Verdict
from workbench.workloads.txn import TxnWorkload


class TxnRwRegister(TxnWorkload):
    name = "txn-rw-register"
    write_f = "w"
    read_syntax = '["r", key, value]'

    def check(self, history: Sequence[Op]) -> Verdict:
        return rw_register.check(history, self.settings.consistency_models)

"""The transactions of a history, as the checkers of elle.py read them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from workbench.model.edn import identity
from workbench.model.history import HistoryError, Op, clients, paired
from workbench.model.history import show as show_value

show = partial(show_value, length=120)


@dataclass(frozen=True, slots=True)
class Mop:
    """A micro-operation of a transaction: a read, a write or an append.

    Key and value are identities. The value of a read of a list is a tuple of them.
    """

    f: str  # "r", "w" or "append"
    key: Any
    value: Any  # None for an unknown result, and for a read of nothing

    @property
    def values_read(self) -> tuple[Any, ...]:
        """The values that a read shows."""
        return self.value if isinstance(self.value, tuple) else (self.value,)


@dataclass(frozen=True, slots=True, eq=False)
class Txn:
    """A transaction: the completion of an operation."""

    op: Op
    mops: tuple[Mop, ...]
    invocation: Op

    @property
    def ok(self) -> bool:
        """True if the transaction committed, so its reads are known."""
        return self.op.type == "ok"


@dataclass(frozen=True)
class Transactions:
    events: list[Txn]  # all events, invocations too
    possible: list[Txn]  # ok and info, and those without a completion, as info
    failed: list[Txn]

    @property
    def oks(self) -> Iterator[Txn]:
        """Yields the committed transactions."""
        return (txn for txn in self.possible if txn.ok)

    @property
    def reads(self) -> Iterator[tuple[Txn, Mop]]:
        return ((txn, mop) for txn in self.oks for mop in txn.mops if mop.f == "r")

    def writers(self, txns: Iterable[Txn], write: str) -> dict[tuple[Any, Any], Txn]:
        """Maps each key and value to the last of `txns` that wrote this value to the key."""
        return {(mop.key, mop.value): txn for txn in txns for mop in txn.mops if mop.f == write}


def external_mops(txn: Txn) -> tuple[dict[Any, Mop], dict[Any, Mop]]:
    """Returns the reads and writes of a transaction that others can notice, by key.

    These are the read of a key if it comes first, and the last write.
    """
    firsts: dict[Any, Mop] = {}
    for mop in txn.mops:
        firsts.setdefault(mop.key, mop)
    reads = {key: mop for key, mop in firsts.items() if mop.f == "r" and txn.ok}
    return reads, {mop.key: mop for mop in txn.mops if mop.f == "w"}


def transactions(ops: Iterable[Op], fs: Sequence[str]) -> Transactions:
    """Reads the transactions of a history. Raises HistoryError if it holds anything else.

    `fs` names the micro-operations that a transaction may have.
    """
    events = clients(ops)
    invocations = {op.index: start for op, start in paired(events)}
    closed = {start.index for start in invocations.values()}
    history = Transactions([], [], [])
    for op in events:
        start = invocations.get(op.index, op)
        # In a log, the error of a transaction may stand in the place of its value.
        lacks_value = op.type in ("fail", "info") and not isinstance(op.value, list)
        txn = Txn(op, tuple(_mops(start if lacks_value else op, fs)), start)
        history.events.append(txn)
        if op.type == "fail":
            history.failed.append(txn)
        elif op.type != "invoke":
            history.possible.append(txn)
        elif op.index not in closed:
            history.possible.append(replace(txn, op=replace(op, type="info")))
    return history


def _mops(op: Op, fs: Sequence[str]) -> Iterator[Mop]:
    """Splits the value of an operation. Raises HistoryError for other micro-operations."""
    if not isinstance(op.value, list):
        raise HistoryError(f"the value at index {op.index} is not a transaction: {show(op.value)}")
    for form in op.value:
        f = str(getattr(form[0], "name", form[0])) if isinstance(form, list) and form else ""
        if f not in fs or len(form) != 3:
            raise HistoryError(
                f"the transaction at index {op.index} has the micro-operation {show(form)}; "
                f"known are {' and '.join(f':{name}' for name in fs)}, with a key and a value"
            )
        _, key, value = form
        is_list = f == "r" and "append" in fs and value is not None
        if is_list and not isinstance(value, list):
            raise HistoryError(f"the read {show(form)} at index {op.index} is not a list")
        yield Mop(f, identity(key), tuple(map(identity, value)) if is_list else identity(value))

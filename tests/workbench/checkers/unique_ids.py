"""Checks that no two `generate` operations return the same id.

Only ok operations count. Ids are compared as in Clojure: 1, 1.0 and "1" are three ids, and two
nulls are one id twice. Jepsen's checker reports the range of the ids, and crashes if they have no
order, such as 1 and "a". So the verdict is then unknown.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cmp_to_key
from typing import Any

from workbench.checkers.clojure import clojure_sorted, compare
from workbench.model.edn import identity
from workbench.model.history import Op
from workbench.model.verdict import Verdict, reason

MAX_DUPLICATES_LISTED = 48


def check(ops: Sequence[Op]) -> Verdict:
    generated = [op for op in ops if op.f == "generate"]
    acknowledged = [op for op in generated if op.type == "ok"]
    owners: dict[Any, list[Op]] = {}  # by id: the completions that returned it
    for op in acknowledged:
        owners.setdefault(identity(op.value), []).append(op)
    duplicated = [group for group in owners.values() if len(group) > 1]
    valid: bool | None = not duplicated
    why = [reason("duplicate-id", *group[:2], values=[group[0].value]) for group in duplicated]
    try:
        span = _range([op.value for op in acknowledged])
    except TypeError as error:
        valid, span = None, None
        why.insert(0, reason("unordered-ids", values=error.args))
    worst = sorted(duplicated, key=len, reverse=True)[:MAX_DUPLICATES_LISTED]
    worst = clojure_sorted(worst, key=lambda group: group[0].value)
    entries = {
        "attempted-count": sum(op.type == "invoke" for op in generated),
        "acknowledged-count": len(acknowledged),
        "duplicated-count": len(duplicated),
        "duplicated": {identity(group[0].value): len(group) for group in worst},
        "range": span,
    }
    return Verdict.of(valid, entries, why)


def _range(ids: list[Any]) -> list[Any]:
    """Returns the least and the greatest id. Raises TypeError for ids without an order."""
    present = [value for value in ids if value is not None]
    key = cmp_to_key(compare)
    return [min(present, key=key), max(present, key=key)] if present else [None, None]

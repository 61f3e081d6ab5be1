"""Checks that no two `generate` operations return the same ID (jepsen.checker/unique-ids).

Only ok operations count. IDs are compared as in Clojure: 1, 1.0 and "1" are distinct, and two nulls
are duplicates. Jepsen's checker also reports the lowest and the highest ID, and crashes if two IDs
cannot be compared, such as 1 and "a". The verdict here is unknown in that case.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from workbench.checkers import clojure
from workbench.model.edn import identity
from workbench.model.history import Op
from workbench.model.verdict import Verdict, reason

MAX_DUPLICATES_LISTED = 48


def check(ops: Sequence[Op]) -> Verdict:
    """Checks a unique-ids history."""
    acknowledged = [op for op in ops if (op.f, op.type) == ("generate", "ok")]
    by_id: dict[Any, list[Op]] = defaultdict(list)
    for op in acknowledged:
        by_id[identity(op.value)].append(op)
    duplicated = [group for group in by_id.values() if len(group) > 1]

    valid: bool | None = not duplicated
    findings = [reason("duplicate-id", *group[:2], values=[group[0].value]) for group in duplicated]
    try:
        id_range = _range([op.value for op in acknowledged if op.value is not None])
    except TypeError as error:
        valid, id_range = None, None
        findings.insert(0, reason("unordered-ids", values=error.args))

    worst = sorted(duplicated, key=len, reverse=True)[:MAX_DUPLICATES_LISTED]
    worst = clojure.try_sort(worst, key=lambda group: group[0].value)
    entries = {
        "attempted-count": sum((op.f, op.type) == ("generate", "invoke") for op in ops),
        "acknowledged-count": len(acknowledged),
        "duplicated-count": len(duplicated),
        "duplicated": {identity(group[0].value): len(group) for group in worst},
        "range": id_range,
    }
    return Verdict.of(valid, entries, findings)


def _range(ids: list[Any]) -> list[Any]:
    """Returns the lowest and the highest ID. Raises TypeError if two IDs are incomparable."""
    lowest = min(ids, key=clojure.sort_key, default=None)
    highest = max(ids, key=clojure.sort_key, default=None)
    return [lowest, highest]

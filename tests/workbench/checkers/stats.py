"""The figures in the results of a run, named and computed as in Maelstrom."""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

from workbench.model.edn import Keyword
from workbench.model.history import Op
from workbench.model.record import Record
from workbench.model.verdict import VALID, Results


def stats(events: Sequence[Op], may_all_fail: Collection[str] = ()) -> Results:
    """Counts operations, overall and by kind. Each kind needs at least one ok operation.

    As in jepsen.tests.kafka (stats-checker), the kinds in `may_all_fail` do not matter.
    """
    kinds = sorted({op.f for op in events})
    by_f = {Keyword(f): _counts([op for op in events if op.f == f]) for f in kinds}
    is_valid = all(counts[VALID] for f, counts in by_f.items() if f.name not in may_all_fail)
    return {**_counts(events), VALID: is_valid, Keyword("by-f"): by_f}


def _counts(events: Sequence[Op]) -> Results:
    count = {type: sum(op.type == type for op in events) for type in ("ok", "fail", "info")}
    return {
        VALID: count["ok"] > 0,
        Keyword("count"): sum(count.values()),
        Keyword("ok-count"): count["ok"],
        Keyword("fail-count"): count["fail"],
        Keyword("info-count"): count["info"],
    }


def availability(events: Sequence[Op], minimum: float | None) -> Results:
    """Returns the fraction of operations that were ok. A cas that did not match was not ok.

    Maelstrom computes it as a 32-bit float, so 9 of 10 are a little less than 0.9.
    """
    invocations = sum(op.type == "invoke" for op in events)
    fraction = sum(op.type == "ok" for op in events) / invocations if invocations else 1.0
    is_enough = minimum is None or _to_float32(fraction) >= minimum
    return {VALID: is_enough, Keyword("ok-fraction"): _shortest_decimal(fraction)}


def _to_float32(number: float) -> float:
    """Rounds a number to a 32-bit float."""
    return float(struct.unpack("f", struct.pack("f", number))[0])


def _shortest_decimal(number: float) -> float:
    """Returns the shortest decimal that means the same 32-bit float, as Java prints it."""
    single = _to_float32(number)
    forms = (float(f"{single:.{digits}g}") for digits in range(1, 10))
    return next(form for form in forms if _to_float32(form) == single)


def net(record: Record) -> Results:
    """Counts messages between servers and with clients, in total and for each operation."""
    servers, clients = Counter[str](), Counter[str]()
    for (event, *ends), times in record.journal.traffic.items():
        counts = clients if any(map(record.is_client, ends)) else servers
        counts[event] += times
    invocations = sum(op.type == "invoke" for op in record.history)

    def traffic(counts: Counter[str], per_op: bool = True) -> dict[Keyword, Any]:
        entries: dict[Keyword, Any] = {
            Keyword("send-count"): counts["send"],
            Keyword("recv-count"): counts["recv"],
            Keyword("msg-count"): counts["send"],
        }
        if per_op and invocations:
            entries[Keyword("msgs-per-op")] = _shortest_decimal(counts["send"] / invocations)
        return entries

    return {
        Keyword("all"): traffic(servers + clients),
        Keyword("clients"): traffic(clients, per_op=False),
        Keyword("servers"): traffic(servers),
        VALID: True,
    }

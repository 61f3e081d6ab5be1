"""Checks that each key is a linearizable register, and names results as Maelstrom does."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ..files.edn import identity, keyed
from ..files.finding import Finding
from ..files.history import Op, by_key, operations, show
from . import drawing
from .register import DEFAULT_ASSUMPTIONS, DEFAULT_BUDGET, Analysis, Assumptions, analyse
from .verdict import UNKNOWN, Verdict, merge

MAELSTROM_IGNORES_NOTE = ". The real Maelstrom's checker ignores errors 20 and 22, and reads of nil"


def check(
    ops: Sequence[Op], budget: int = DEFAULT_BUDGET, assumptions: Assumptions = DEFAULT_ASSUMPTIONS
) -> Verdict:
    """Judges a history of a register, or of a register for each key.

    If only errors 20 and 22 and reads of nil contradict a key's other answers, the key is valid,
    with a warning. The reason for an invalid key is one that the real Maelstrom sees, too.
    """
    valid: dict[Any, bool | None] = {}
    findings: list[Finding] = []
    files: dict[str, str] = {}
    for key, events in by_key(ops).items():
        name = "the register" if key is None else f"key {show(key)}"
        analysis = analyse(events, budget, assumptions, name)
        if analysis.valid is False:
            lenient = analyse(events, budget, replace(assumptions, strict=False), name)
            if lenient.valid is not False:
                findings.append(_finding(analysis, "warning", MAELSTROM_IGNORES_NOTE))
            analysis = lenient
        valid[key] = analysis.valid
        if analysis.valid is not True:
            findings.append(_finding(analysis, "reason"))
        if analysis.valid is False:
            svg = drawing.orders(name, operations(events), analysis)
            files[f"independent/{show(key)}/linear.svg"] = svg
    entries = {
        "results": {key: keyed({"valid?": UNKNOWN if verdict is None else verdict})
                    for key, verdict in valid.items()},
        "failures": [key for key, verdict in valid.items() if verdict is False],
    }  # fmt: skip
    findings.sort(key=lambda finding: not finding.operations)  # invalid keys before unknown ones
    return Verdict.of(merge(valid.values()), entries, findings, files)


def _finding(analysis: Analysis, severity: str, more: str = "") -> Finding:
    indices = tuple(operation.start_index for operation in analysis.witnesses)
    return Finding(analysis.why + more, severity=severity, operations=indices)


def first_values(ops: Sequence[Op]) -> list[Any]:
    """Returns the values that a register may have held before its first write.

    An ok operation saw each of them, and began before the first ok write or cas was complete.
    """
    values: dict[Any, Any] = {}
    for events in by_key(ops).values():
        oks = [operation for operation in operations(events) if operation.type == "ok"]
        first = min((op.end_index or 0 for op in oks if op.f != "read"), default=math.inf)
        for operation in oks:
            value = operation.value[0] if operation.f == "cas" else operation.value
            if operation.f != "write" and operation.start_index < first and value is not None:
                values.setdefault(identity(value), value)
    return list(values.values())

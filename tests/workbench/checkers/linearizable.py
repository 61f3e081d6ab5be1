"""Checks that each key is a linearizable register, and names results as Maelstrom does."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from workbench.checkers import drawing
from workbench.checkers.register import (
    DEFAULT_ASSUMPTIONS,
    Analysis,
    Assumptions,
    Evidence,
    analyse,
)
from workbench.model.edn import Keyword, List, TaggedMap, identity, keyed
from workbench.model.finding import Finding
from workbench.model.history import Op, Operation, by_key, operations, show
from workbench.model.options import DEFAULT_BUDGET
from workbench.model.verdict import UNKNOWN, Results, Verdict, merge

MAELSTROM_IGNORES_NOTE = ". The real Maelstrom's checker ignores errors 20 and 22, and reads of nil"
LENIENT_NOTE = (
    '.\nThe real Maelstrom ignores "key does not exist" (error 20) and misses this; --lenient '
    "gives its verdict."
)


def check(
    ops: Sequence[Op],
    budget: int = DEFAULT_BUDGET,
    assumptions: Assumptions = DEFAULT_ASSUMPTIONS,
    lenient: bool = False,
) -> Verdict:
    """Checks a history of one register, or of a register for each key.

    Error 20 is an observation that the key is absent, unless `lenient` asks for Knossos's verdict.
    A contradiction that depends on other evidence that Knossos ignores is only a warning.
    """
    analyses: dict[Any, Analysis] = {}
    findings: list[Finding] = []
    files: dict[str, str] = {}
    lenient_note = LENIENT_NOTE
    for key, events in by_key(ops).items():
        name = "the register" if key is None else f"key {show(key)}"
        analysis = strictest = analyse(events, budget, assumptions, name)
        note = ""
        if strictest.valid is False:
            knossos = replace(assumptions, evidence=Evidence.KNOSSOS)
            analysis = analyse(events, budget, knossos, name)
            if analysis.valid is not False and not lenient:
                not_found = replace(assumptions, evidence=Evidence.NOT_FOUND)
                analysis = analyse(events, budget, not_found, name)
                if analysis.valid is False:
                    note, lenient_note = lenient_note, ""  # once is enough
            if analysis.valid is not False:
                findings.append(_finding(strictest, "warning", MAELSTROM_IGNORES_NOTE))
        analyses[key] = analysis
        if analysis.valid is not True:
            findings.append(_finding(analysis, "reason", note))
        if analysis.valid is False:
            svg = drawing.orders(name, operations(events), analysis)
            files[f"independent/{show(key)}/linear.svg"] = svg
    entries = {
        "results": {key: _key_results(analysis) for key, analysis in analyses.items()},
        "failures": [key for key, analysis in analyses.items() if analysis.valid is False],
    }
    findings.sort(key=lambda finding: not finding.operations)  # invalid keys before unknown ones
    valid = merge(analysis.valid for analysis in analyses.values())
    return Verdict.of(valid, entries, findings, files)


def _finding(analysis: Analysis, severity: str, more: str = "") -> Finding:
    indices = tuple(operation.start_index for operation in analysis.witnesses)
    return Finding(analysis.why + more, severity=severity, operations=indices, is_safety=True)


def _key_results(analysis: Analysis) -> Results:
    """Returns the results for one key, with the names that Knossos uses."""
    valid = UNKNOWN if analysis.valid is None else analysis.valid
    configs = List(
        keyed(
            {
                "model": TaggedMap("knossos.model.CASRegister", keyed({"value": config.value})),
                "last-op": _op_map(config.last_op) if config.last_op else None,
                "pending": [_op_map(op) for op in config.pending],
            }
        )
        for config in analysis.configs
    )
    linearizable: dict[str, Any] = {"valid?": valid, "configs": configs}
    if analysis.valid is False:
        linearizable["op"] = _op_map(analysis.witnesses[0])
    else:
        linearizable["final-paths"] = List()
    timeline = keyed({"valid?": True})
    return keyed({"linearizable": keyed(linearizable), "timeline": timeline, "valid?": valid})


def _op_map(op: Operation) -> Results:
    """Returns an operation's completion, or its invocation if its outcome is unknown."""
    is_pending = op.end_index is None
    return keyed(
        {
            "process": op.process,
            "type": Keyword("invoke" if is_pending else op.type),
            "f": Keyword(op.f),
            "value": op.value,
            "index": op.start_index if is_pending else op.end_index,
            "time": op.start if is_pending else op.end,
        }
    )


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

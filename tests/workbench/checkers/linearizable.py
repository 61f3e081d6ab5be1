"""Checks that each key is a linearizable register, and names results as Maelstrom does."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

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
    files: dict[str, Analysis] = {}
    for key, events in by_key(ops).items():
        keys = [] if key is None else [key]
        analysis = strictest = analyse(events, budget, assumptions)
        needs_error_20 = False
        if strictest.valid is False and strictest.finding:
            analysis = analyse(events, budget, replace(assumptions, evidence=Evidence.KNOSSOS))
            if analysis.valid is not False and not lenient:
                not_found = replace(assumptions, evidence=Evidence.NOT_FOUND)
                analysis = analyse(events, budget, not_found)
                needs_error_20 = analysis.valid is False
            if analysis.valid is not False:
                finding = strictest.finding.with_details(knossos_accepts=True)
                findings.append(replace(finding, severity="warning", keys=keys))
        analyses[key] = analysis
        if analysis.finding:
            finding = analysis.finding.with_details(needs_error_20=needs_error_20)
            findings.append(replace(finding, keys=keys))
        if analysis.valid is False:
            files[f"independent/{show(key)}/linear.svg"] = replace(analysis, finding=findings[-1])
    entries = {
        "results": {key: _key_results(analysis) for key, analysis in analyses.items()},
        "failures": [key for key, analysis in analyses.items() if analysis.valid is False],
    }
    findings.sort(key=lambda finding: not finding.operations)  # invalid keys before unknown ones
    valid = merge(analysis.valid for analysis in analyses.values())
    return Verdict.of(valid, entries, findings, files)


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
    if analysis.failed:
        linearizable["op"] = _op_map(analysis.failed)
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

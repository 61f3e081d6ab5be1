"""Tests that the workbench reaches the same verdicts as Maelstrom on recorded histories.

testdata/histories/README.md describes the files and their columns.
"""

from __future__ import annotations

import csv
import gzip
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from support.diagnostics import record_of
from support.findings import RENDERING_FAILED
from workbench.model.edn import dumps
from workbench.model.history import Op, client_events, completed_operations
from workbench.model.options import Settings
from workbench.model.verdict import Results, get_in
from workbench.report.diagnostics import rendered
from workbench.store.history import histories
from workbench.workloads import check_history

HISTORIES = Path(__file__).parents[1] / "testdata" / "histories"
WORKLOADS = sorted(path.name.removesuffix(".csv.gz") for path in HISTORIES.glob("*.csv.gz"))
# The keys under which a checker's results list anomalies.
ANOMALY_LISTS = ("duplicated", "errors", "lost", "never-read", "stale")


def anomalies(results: Results) -> str:
    named = get_in(results, "anomaly-types") or get_in(results, "error-types")
    return (
        sorted_names(named)
        if named
        else " ".join(name for name in ANOMALY_LISTS if get_in(results, name))
    )


def sorted_names(values: Any) -> str:
    return " ".join(sorted(dumps(value).removeprefix(":") for value in values or ()))


def counts(results: Results) -> str:
    """Formats the count of each kafka error type, except unseen."""
    types = [type for type in get_in(results, "error-types") if type.name != "unseen"]
    return " ".join(f"{type.name}={get_in(results, type, 'count')}" for type in types)


def entry(name: str) -> Callable[[Results], str]:
    """Returns a function that formats one entry of the results: a number or a list."""

    def read(results: Results) -> str:
        value = get_in(results, name)
        return " ".join(map(dumps, value)) if isinstance(value, list) else dumps(value)

    return read


COLUMNS: dict[str, Callable[[Results], str]] = {
    "valid": lambda results: sorted_names([get_in(results, "valid?")]),
    "anomalies": anomalies,
    "not": lambda results: sorted_names(get_in(results, "not")),
    "bad": lambda results: sorted_names(get_in(results, "bad-error-types")),
    "counts": counts,
    "acceptable": lambda results: " ".join(
        f"{low}..{high}" for low, high in get_in(results, "acceptable")
    ),
    "error_count": lambda results: str(len(get_in(results, "errors") or [])),
    "attempted": entry("attempted-count"),
    "acknowledged": entry("acknowledged-count"),
    **{
        name: entry(name.replace("_", "-"))
        for name in (
            "duplicated_count",
            "attempt_count",
            "stable_count",
            "lost_count",
            "never_read_count",
            "stale_count",
            "lost",
            "never_read",
            "stale",
            "final_reads",
        )
    },
}


def assert_renders(results: Results, ops: list[Op]) -> None:
    record = record_of(ops)
    assert RENDERING_FAILED not in dumps(rendered(results, record))


def crash_is_avoided(row: dict[str, str], ops: list[Op]) -> bool:
    """Whether the workbench can check a history on which Maelstrom's checker crashes.

    That is the case if operations were still in progress, or a kafka poll returned an empty list.
    """
    is_truncated = len([*completed_operations(ops)]) < sum(
        op.type == "invoke" for op in client_events(ops)
    )
    return is_truncated or row["error"] == "IndexOutOfBoundsException"


def is_vacuous(workload: str, ops: list[Op]) -> bool:
    """Whether Maelstrom accepts a history only because it has nothing to check.

    Such a history has no ok operation or, for a counter, no ok final read. The workbench
    deliberately does not report it as valid.
    """
    oks = [op for op in client_events(ops) if op.type == "ok"]
    return not oks or ("counter" in workload and not any(op.extra("final?") for op in oks))


@pytest.mark.parametrize(("lenient", "column"), [(False, "valid_with_not_found"), (True, "valid")])
def test_lin_kv_verdicts_match_knossos(lenient: bool, column: str) -> None:
    recorded = [history.ops() for history in histories(HISTORIES / "lin-kv.edn.gz")]
    with gzip.open(HISTORIES / "lin-kv.csv.gz", "rt", newline="") as file:
        for ops, row in zip(recorded, csv.DictReader(file), strict=True):
            verdict = check_history("lin-kv", ops, Settings(lenient=lenient))
            expected = None if is_vacuous("lin-kv", ops) else row[column] == "true"
            assert verdict.valid is expected, row
            assert_renders(verdict.results, ops)
            if lenient:
                assert sorted_names(get_in(verdict.results, "failures")) == sorted_names(
                    map(int, row["failures"].split())
                )


@pytest.mark.parametrize("workload", [name for name in WORKLOADS if name != "lin-kv"])
def test_verdicts_match_maelstrom(workload: str) -> None:
    recorded = [history.ops() for history in histories(HISTORIES / f"{workload}.edn.gz")]
    with gzip.open(HISTORIES / f"{workload}.csv.gz", "rt", newline="") as file:
        for row in csv.DictReader(file):
            settings = Settings(consistency_models=(row["model"],)) if row["model"] else None
            ops = recorded[int(row["line"]) - 1]
            verdict = check_history(workload, ops, settings)
            assert bool(verdict.reasons) is (verdict.valid is not True), row
            assert_renders(verdict.results, ops)
            if row["error"]:  # Maelstrom's checker crashed
                assert verdict.valid is None or crash_is_avoided(row, ops), row
            else:
                columns = row.keys() & COLUMNS.keys()
                # Elle may pick different example cycles, so the anomaly types can differ. Check
                # only that both checkers agree on whether there is any anomaly.
                if row["model"]:
                    columns -= {"anomalies"}
                    assert bool(anomalies(verdict.results)) is bool(row["anomalies"]), row
                if row["valid"] == "true" and is_vacuous(workload, ops):
                    columns -= {"valid"}
                    assert verdict.valid is not True
                actual = {name: COLUMNS[name](verdict.results) for name in columns}
                row["counts"] = re.sub(r" ?unseen=\d+", "", row.get("counts", "")).strip()
                assert actual == {name: row[name] for name in columns}, row

"""The verdict of a checker, and constructors for its findings."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from workbench.model.edn import Keyword, Symbol, keyed
from workbench.model.finding import Code, Finding, merge_findings
from workbench.model.history import Op, shorten, show

Results = dict[Keyword, Any]

VALID = Keyword("valid?")
UNKNOWN = Keyword("unknown")
VERDICT_WORDS = {True: "valid", False: "invalid", None: "unknown"}

# Maps each key of a checker's results that lists anomalies to the name reported for them.
ANOMALY_BY_ENTRY = {
    "duplicated": "duplicated",  # unique-ids
    "errors": "errors",  # echo and the counters
    "failures": "nonlinearizable",  # lin-kv
    "lost": "lost",  # broadcast and g-set
}


@dataclass(frozen=True)
class Verdict:
    """The result of checking a history."""

    valid: bool | None  # None if unknown
    # The map that Maelstrom prints under :workload. It holds Findings, which are rendered as text
    # when results.edn is written.
    results: Results
    # Findings of severity "reason" explain why the verdict is invalid or unknown. Those of severity
    # "warning" are anomalies that Jepsen's checker misses; they do not affect `valid`.
    findings: list[Finding] = field(default_factory=list)
    # The extra files to write, such as diagrams: maps a path in the run's folder to the data that
    # `report.drawing.file_text` renders into that file.
    files: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def of(
        cls,
        valid: bool | None,
        entries: Mapping[str, Any],
        findings: Iterable[Finding] = (),
        files: dict[str, Any] | None = None,
    ) -> Verdict:
        """Builds a verdict whose results hold `entries` and one example of each kind of finding."""
        results = keyed({"valid?": UNKNOWN if valid is None else valid, **entries})
        verdict = cls(valid, results, merge_findings(findings), files or {})
        if verdict.reasons:
            verdict.results[Keyword("why")] = verdict.reasons
        if verdict.warnings:
            verdict.results[Keyword("warnings")] = verdict.warnings
        return verdict

    @property
    def reasons(self) -> list[Finding]:
        return [finding for finding in self.findings if finding.severity == "reason"]

    @property
    def warnings(self) -> list[Finding]:
        return [finding for finding in self.findings if finding.severity == "warning"]

    @property
    def anomalies(self) -> list[str]:
        return anomaly_names(self.results)


def anomaly_names(results: Results) -> list[str]:
    """Returns the sorted names of the anomalies in a checker's results.

    The results of Elle and of the kafka checker contain a list of these names. For the other
    checkers, each non-empty entry of the results is looked up in ANOMALY_BY_ENTRY.
    """
    for key in ("anomaly-types", "bad-error-types"):
        if types := get_in(results, key):
            return sorted(type.name for type in types)
    return [name for entry, name in ANOMALY_BY_ENTRY.items() if get_in(results, entry)]


def reason(
    code: Code,
    *events: Op,
    keys: Iterable[Any] = (),
    values: Iterable[Any] = (),
    count: int = 1,
    **details: Any,
) -> Finding:
    """Returns a finding that explains an invalid or unknown verdict and cites `events`."""
    indices = [op.index for op in events]
    return Finding(code, "reason", [], [*keys], [*values], indices, count=count, details=details)


def warning(code: Code, *events: Op, **fields: Any) -> Finding:
    """Like `reason`, for an anomaly that does not affect the verdict."""
    return replace(reason(code, *events, **fields), severity="warning")


def combine_validity(verdicts: Iterable[Any]) -> bool | None:
    """Combines verdicts: False if any is False, True if all are True, otherwise None (unknown)."""
    values = set(verdicts)
    if False in values:
        return False
    return True if values <= {True} else None


def get_in(results: Any, *names: Any) -> Any:
    """Looks up a path in nested maps, like Clojure's `get-in`. Strings are treated as keywords."""
    for name in names:
        if not isinstance(results, dict):
            return None
        results = results.get(Keyword(name) if isinstance(name, str) else name)
    return results


def invalid_parts(results: Results, path: str = "") -> Iterator[Finding]:
    """Yields a finding for each innermost part of the results that is not valid.

    This is the fallback for runs of the real Maelstrom, whose results contain no findings, only raw
    entries such as `:lost [17]`.
    """
    verdict = get_in(results, "valid?")
    if verdict is True:
        return

    inner: list[Finding] = []
    for key, item in results.items():
        if isinstance(item, dict):
            name = str(key).removeprefix(":")
            inner += invalid_parts(item, f"{path} {name}")

    if inner:
        yield from inner
    elif verdict is not None:
        entries = ", ".join(f"{key} {show(item)}" for key, item in results.items() if key != VALID)
        yield reason("failed-result", part=path.strip(), entries=shorten(entries))


def type_change(value: Any, written: Container[Any], *key: Any) -> dict[str, Any]:
    """Detects a written integer that was read back as a float or a string.

    Some languages convert integers to floats, or to strings when they are the keys of an object.
    `value` is the value that was read, after conversion by `edn.identity` (which turns a float into
    a Symbol). `written` holds the written values or, if a key is given, (key, value) pairs.

    Returns details for a finding, such as {"integer": 3, "read_as": "float"}, or {} if `value` does
    not correspond to a written integer.
    """
    match = re.fullmatch(r"([0-9]{1,18})(\.0)?", str(value))
    if not (match and isinstance(value, str | Symbol)):
        return {}
    number = int(match[1])
    write = (*key, number) if key else number
    if write not in written:
        return {}
    return {"integer": number, "read_as": "string" if isinstance(value, str) else "float"}

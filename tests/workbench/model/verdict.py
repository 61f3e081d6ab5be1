"""The verdict of a checker, and helpers to word it."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from workbench.clock import SECOND
from workbench.model import edn
from workbench.model.edn import Keyword, Symbol, keyed
from workbench.model.finding import Finding
from workbench.model.history import Op, Operation, shorten

Results = dict[Keyword, Any]

VALID = Keyword("valid?")
UNKNOWN = Keyword("unknown")
VERDICT_WORDS = {True: "valid", False: "invalid", None: "unknown"}

MAX_KINDS_PER_SEVERITY = 8  # findings are of one kind if their texts differ only in numbers
MAX_EXAMPLES_PER_KIND = 2
MAX_ENTRY_CHARS = 100  # of an entry of the results, quoted in a sentence
MAX_ALL_ENTRIES_CHARS = 600
# Lists of faults in the results of a checker, and the names of these faults.
ANOMALY_BY_ENTRY = {
    "duplicated": "duplicated",  # unique-ids
    "errors": "errors",  # echo and the counters
    "failures": "nonlinearizable",  # lin-kv
    "lost": "lost",  # broadcast and g-set
}


@dataclass(frozen=True)
class Verdict:
    """The judgement of a checker on a history."""

    valid: bool | None  # None if unknown
    results: Results  # the map that Maelstrom prints under :workload
    # Reasons say why the history is invalid or unknown. Warnings tell of faults that Jepsen's
    # checker overlooks, and do not change `valid`.
    findings: list[Finding] = field(default_factory=list)
    # Drawings and explanations: text files for the folder of the run, by their path there.
    files: dict[str, str] = field(default_factory=dict)

    @classmethod
    def of(
        cls,
        valid: bool | None,
        entries: Mapping[str, Any],
        findings: Sequence[Finding] = (),
        files: dict[str, str] | None = None,
    ) -> Verdict:
        """Makes a verdict. Its results hold the entries and a few examples of the findings."""
        results = keyed({"valid?": UNKNOWN if valid is None else valid, **entries})
        selection: list[Finding] = []
        for severity, name in ("reason", "why"), ("warning", "warnings"):
            kinds = defaultdict[str, list[Finding]](list)  # by their text without its numbers
            for finding in findings:
                if finding.severity == severity:
                    kinds[re.sub(r"[\d.,-]+", "", finding.text)].append(finding)
            examples: list[Finding] = []
            for kind in [*kinds.values()][:MAX_KINDS_PER_SEVERITY]:
                *first, last = kind[:MAX_EXAMPLES_PER_KIND]
                omitted = len(kind[MAX_EXAMPLES_PER_KIND:])
                examples += [*first, replace(last, count=last.count + omitted)]
            if examples:
                results[Keyword(name)] = [finding.text for finding in examples]
            selection += examples
        return cls(valid, results, selection, files or {})

    @property
    def why(self) -> list[str]:
        return [finding.text for finding in self.findings if finding.severity == "reason"]

    @property
    def warnings(self) -> list[str]:
        return [finding.text for finding in self.findings if finding.severity == "warning"]

    @property
    def anomalies(self) -> list[str]:
        """Returns the sorted names of the faults that the results list.

        Elle and the checker of kafka name them. For other checkers they are the names of the lists
        in ANOMALY_BY_ENTRY that are not empty.
        """
        for key in ("anomaly-types", "bad-error-types"):
            if types := get(self.results, key):
                return sorted(type.name for type in types)
        return [name for entry, name in ANOMALY_BY_ENTRY.items() if get(self.results, entry)]


def reason(text: str, *events: Op) -> Finding:
    """Returns a finding on why a history is invalid or unknown, with the events as evidence."""
    return Finding(text, severity="reason", operations=tuple(op.index for op in events))


def missing(text: str, *events: Op) -> Finding:
    """Returns a reason about missing data, which a longer run might still have shown."""
    return replace(reason(text, *events), missing=True)


def warning(text: str, *events: Op) -> Finding:
    """Returns a finding on a fault that leaves the history valid."""
    return replace(reason(text, *events), severity="warning", is_safety=True)


def merge(verdicts: Iterable[Any]) -> bool | None:
    """Combines verdicts: False if one is False, True if all are True, else None for unknown."""
    values = set(verdicts)
    if False in values:
        return False
    return True if values <= {True} else None


def get(results: Any, *names: Any) -> Any:
    """Looks up a path of names in nested maps; None if a name is missing."""
    for name in names:
        if not isinstance(results, dict):
            return None
        results = results.get(Keyword(name) if isinstance(name, str) else name)
    return results


def invalid_parts(results: Results, path: str = "") -> Iterator[str]:
    """Yields the innermost parts that are not valid, with their entries.

    The real Maelstrom's results have no sentences, but entries such as `:lost [17]`.
    """
    verdict = get(results, "valid?")
    if verdict is True:
        return
    inner = [
        text
        for key, item in results.items()
        if isinstance(item, dict)
        for text in invalid_parts(item, f"{path} {str(key).removeprefix(':')}")
    ]
    entries = [
        f"{key} {shorten(edn.dumps(item), MAX_ENTRY_CHARS)}"
        for key, item in results.items()
        if key != VALID
    ]
    if inner or verdict is None:
        yield from inner
    else:
        yield f"{path.strip() or 'results'}: {shorten(', '.join(entries), MAX_ALL_ENTRIES_CHARS)}"


def type_change_note(value: Any, written: Container[Any], *key: Any) -> str:
    """Returns a clause saying that a value was written as an integer; "" if it was not.

    Some languages turn integers into strings, for example as keys of an object, or into floats.
    `value` is an identity. `written` has values or, with a key, pairs of a key and a value.
    """
    number = original_integer(value)
    write = (*key, number) if key else number
    if number is None or write not in written:
        return ""
    kind = "string" if isinstance(value, str) else "float"
    return f": it was the integer {number}, and has become a {kind}"


def original_integer(value: Any) -> int | None:
    """Returns the integer that a string or a float may have been. `value` is an identity."""
    match = re.fullmatch(r"([0-9]{1,18})(\.0)?", str(value))
    return int(match[1]) if match and isinstance(value, str | Symbol) else None


def at(op: Op | Operation) -> str:
    """Formats the index and any time of an event, or of an operation's invocation."""
    time, index = (op.time, op.index) if isinstance(op, Op) else (op.start, op.start_index)
    return f"at {time / SECOND:.3f} s (event {index})" if time else f"at event {index}"

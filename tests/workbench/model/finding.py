"""Findings: the problems and notes that are reported about a run.

A finding is data. `report/diagnostics` has a template for each code and renders it as text.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal, get_args

from workbench.model.edn import Keyword, keyed

# The codes of findings that a workload's checker derives from the history.
HistoryCode = Literal[
    "aborted-read",
    "always-nil",
    "changed-transaction",
    "cycle-exists",
    "cyclic-versions",
    "dependency-cycle",
    "dirty-update",
    "duplicate",
    "duplicate-elements",
    "duplicate-id",
    "echo-failed",
    "echo-mismatch",
    "empty-transaction-graph",
    "future-read",
    "garbage-read",
    "impossible-count",
    "incompatible-order",
    "inconclusive",
    "inconsistent-offsets",
    "intermediate-read",
    "internal",
    "late-element",
    "lost-element",
    "lost-update",
    "lost-write",
    "model-violated",
    "no-ok-operations",
    "non-linearizable",
    "non-repeatable-read",
    "nonmonotonic-offsets",
    "precommitted-read",
    "repeated-element",
    "skipped-messages",
    "stale-read",
    "uncheckable-history",
    "unexpected-element",
    "unordered-ids",
    "unseen",
    "vacuous-model",
    "wrong-final-count",
]
# Raft's safety invariants. For most of them, `make why` generates a page of the same name.
RaftSafetyCode = Literal[
    "election-safety",
    "vote-once",
    "vote-persisted",
    "term-decreased",
    "majority-vote",
    "log-matching",
    "no-truncation",
    "election-restriction",
    "leader-completeness",
    "commit-before-reply",
    "read-index",
]
RaftCode = Literal[
    RaftSafetyCode,
    "commit-stalled",
    "elections-failed",
    "missing-heartbeats",
    "next-index-underflow",
    "no-backtracking",
    "no-election",
    "raft-checked",
    "raft-unchecked",
]
# The codes of findings made while a test runs: protocol violations, and events that stop the run.
ProtocolCode = Literal[
    "cannot-simulate",
    "cannot-start",
    "checker-bug",
    "contradictory-replies",
    "deadlock",
    "duplicate-init-ok",
    "duplicate-reply",
    "interrupted",
    "invalid-json",
    "late-reply",
    "late-reply-after-pause",
    "line-too-long",
    "malformed-message",
    "malformed-reply",
    "node-exited",
    "setup-timeout",
    "trailing-output",
    "unknown-destination",
    "unknown-operation",
    "write-failed",
    "wrong-source",
]
# The codes of findings that are derived from a run's record after the run has ended.
RunCode = Literal[
    "cas-type-mismatch",
    "challenge-goals",
    "counterexample",
    "failed-result",
    "isolated-nodes",
    "low-availability",
    "many-failures",
    "message-before-init",
    "message-storm",
    "misaddressed-reply",
    "missed-rate",
    "more-findings",
    "never-ok",
    "no-majority",
    "no-link-cut",
    "node-error",
    "node-unavailable",
    "request-never-ok",
    "silent-nodes",
    "stalled-handler",
    "stdin-unread",
    "stdout-stuck",
    "stopped-serving",
    "strict-mode",
    "unanswered-request",
    "unsupported-request",
    "zero-rate",
]
Code = Literal[HistoryCode, RaftCode, ProtocolCode, RunCode]

# The severities, in the order in which findings are printed. A "cause" explains why operations
# failed, a "reason" explains why the verdict is invalid or unknown, a "warning" is a bug that
# Maelstrom tolerates, and a "note" is only informational.
Severity = Literal["cause", "reason", "warning", "note"]
SEVERITIES = get_args(Severity)
SAFETY_CODES = {*get_args(HistoryCode), *get_args(RaftSafetyCode)}


@dataclass(frozen=True)
class Finding:
    """A problem and its evidence.

    What `nodes`, `keys` and the other fields mean depends on the code; see the code's template in
    `report/diagnostics`.

    `details` holds EDN values specific to the code. Three keys mean the same for all codes: "case"
    selects a variant of the template, "type" is the type of a request or an anomaly, and "output"
    is an excerpt of a node's output.
    """

    code: Code
    severity: Severity = "reason"
    nodes: list[str] = field(default_factory=list)
    keys: list[Any] = field(default_factory=list)
    values: list[Any] = field(default_factory=list)
    events: list[int] = field(default_factory=list)  # indices in the history
    messages: list[int] = field(default_factory=list)  # ids in the journal
    time: int | None = None  # ns
    count: int = 1  # number of occurrences; the other fields describe the first occurrence
    details: Mapping[str, Any] = field(default_factory=dict)

    @property
    def is_safety(self) -> bool:
        """Whether the finding is about the clients' data or one of Raft's safety invariants."""
        return self.code in SAFETY_CODES

    def with_details(self, **details: Any) -> Finding:
        return replace(self, details={**self.details, **details})

    def to_edn(self) -> dict[Keyword, Any]:
        """Returns the non-empty fields as an EDN map."""
        fields = {**vars(self), "details": keyed(self.details)}
        return keyed({name: value for name, value in fields.items() if value not in (None, [], {})})

    @classmethod
    def from_edn(cls, form: Mapping[Keyword, Any]) -> Finding:
        """The inverse of `to_edn`. Ignores entries that are not fields."""
        fields = {key.name: form[key] for key in form if key.name in cls.__dataclass_fields__}
        details = {key.name: value for key, value in fields.pop("details", {}).items()}
        return cls(**fields, details=details)


def merge_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Merges findings of the same kind, by keeping the first one and summing the counts.

    Findings are of the same kind if they have the same code and severity, and the same "case" and
    "type" in their details.
    """
    by_kind: dict[tuple[Any, ...], Finding] = {}
    for finding in findings:
        details = finding.details
        kind = finding.code, finding.severity, details.get("case"), details.get("type")
        first = by_kind.get(kind)
        by_kind[kind] = replace(first, count=first.count + finding.count) if first else finding
    return list(by_kind.values())

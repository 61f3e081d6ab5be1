"""How a test has failed, so that the search can tell whether another one fails in the same way."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import NamedTuple

from workbench.model.finding import Finding
from workbench.model.record import Record
from workbench.model.verdict import Verdict, get
from workbench.run.validation import UNKNOWN_DEST_TOPIC

INVALID = "invalid history"  # a kind of failure
NUMBER, EXCERPT = re.compile(r"\d+"), re.compile(r"[\"'{\[\n]")
ERROR = re.compile(r"\w+(?:Error|Exception)\b|panic: [\w ]+")  # in what a node wrote at its end
# The faults of a run may let so few transactions through that none depends on another one.
NOTHING_TO_JUDGE = ["empty-transaction-graph"]


class Failure(NamedTuple):
    """How a test failed."""

    kind: str
    anomalies: Collection[str] = ()

    def is_like(self, other: Failure) -> bool:
        """Whether both are of one kind, and share an anomaly if they have any."""
        is_shared = not {*self.anomalies}.isdisjoint(other.anomalies)
        return self.kind == other.kind and (is_shared or not other.anomalies)


def failure_of(record: Record) -> Failure | None:
    """Returns how a test failed; None if it did not, or if a small run would prove nothing.

    A few operations may all fail with right nodes, and transactions may not depend on each other.
    """
    metadata = record.metadata
    if rule := metadata.violation:
        if record.options.trial and rule.topic == UNKNOWN_DEST_TOPIC:
            return None  # the program may have written to a node that only the given test has
        return Failure("a node broke a rule", [_name_of(rule)])
    if metadata.crash:
        return Failure("a node ended", ERROR.findall(metadata.crash)) if metadata.node else None
    results = get(record.results, "workload")
    anomalies = Verdict(None, results).anomalies
    if get(results, "valid?") is not False or anomalies == NOTHING_TO_JUDGE:
        return None
    return Failure(INVALID, {*anomalies}.difference(NOTHING_TO_JUDGE))


def _name_of(rule: Finding) -> str:
    """Names a broken rule: by its topic, or else by its first words, without their numbers."""
    return rule.topic or EXCERPT.split(NUMBER.sub("0", rule.text))[0]

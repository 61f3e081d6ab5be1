"""How a test has failed, so that the search can tell whether another one fails in the same way."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import NamedTuple

from workbench.model.finding import Code
from workbench.model.record import Record
from workbench.model.verdict import Verdict, get

INVALID = "invalid-history"
NODE_ABORTS: set[Code] = {"malformed-reply", "node-exited", "setup-timeout"}
ERROR = re.compile(r"\w+(?:Error|Exception)\b|panic: [\w ]+")  # in a node's own output
# The faults of a run may let so few transactions through that none depends on another one.
NOTHING_TO_JUDGE = ["empty-transaction-graph"]


class Failure(NamedTuple):
    """How a test failed."""

    kind: str  # INVALID, or the code of the finding that stopped the run
    anomalies: Collection[str] = ()

    def is_like(self, other: Failure) -> bool:
        """Whether both are of one kind, and share an anomaly if they have any."""
        is_shared = not {*self.anomalies}.isdisjoint(other.anomalies)
        return self.kind == other.kind and (is_shared or not other.anomalies)


def failure_of(record: Record) -> Failure | None:
    """Returns how a test failed; None if it did not, or if a small run would prove nothing.

    A few operations may all fail with right nodes, and transactions may not depend on each other.
    """
    if violation := record.metadata.violation:
        # The program may address a node that exists only in the original test.
        is_excused = record.options.trial and violation.code == "unknown-destination"
        return None if is_excused else Failure(violation.code)
    if abort := record.metadata.abort:
        errors = ERROR.findall(abort.details.get("error") or abort.details.get("output", ""))
        return Failure(abort.code, errors) if abort.code in NODE_ABORTS else None
    results = get(record.results, "workload")
    anomalies = Verdict(None, results).anomalies
    if get(results, "valid?") is not False or anomalies == NOTHING_TO_JUDGE:
        return None
    return Failure(INVALID, {*anomalies}.difference(NOTHING_TO_JUDGE))

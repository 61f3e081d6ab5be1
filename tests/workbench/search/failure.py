"""How a test has failed, so that the search can tell whether another one fails in the same way."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from typing import NamedTuple

from ..explain import findings_of, raft
from ..judge.verdict import Verdict, get
from ..run.nodes.advice import UNKNOWN_DEST_TEXT
from ..run.record import Record
from ..run.results import judge_run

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


def failure_of(run: Record) -> Failure | None:
    """Returns how a test failed; None if it did not, or if a small run would prove nothing.

    A few operations may all fail with right nodes, and transactions may not depend on each other.
    """
    # The given test may have this node.
    if run.options.small and UNKNOWN_DEST_TEXT in run.facts.broken:
        return None
    if run.facts.broken:  # its topic or its first words name the rule
        topic = next((rule.topic for rule in run.facts.judged if rule.text == run.facts.broken), "")
        rule = EXCERPT.split(NUMBER.sub("0", run.facts.broken))[0]
        return Failure("a node broke a rule", [topic or rule])
    if run.facts.crash:
        return Failure("a node ended", ERROR.findall(run.facts.crash)) if run.facts.node else None
    results = get(run.results, "workload")
    anomalies = Verdict(None, results).anomalies
    if get(results, "valid?") is not False or anomalies == NOTHING_TO_JUDGE:
        return None
    return Failure(INVALID, {*anomalies}.difference(NOTHING_TO_JUDGE))


def judge_with_rules(run: Record) -> Verdict:
    """Judges a test. With --strict, a broken rule of Raft fails it, too."""
    is_open = run.options.strict and not run.facts.broken
    findings = findings_of(raft.broken_rules, run) if is_open else ()
    rule = next((finding for finding in findings if finding.severity != "note"), None)
    run.facts.broken = rule.text if rule else run.facts.broken
    verdict = judge_run(run)
    if rule:
        run.facts.judged = [replace(rule, severity="reason"), *run.facts.judged]
    return verdict

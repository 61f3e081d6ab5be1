"""The verdict on a test: that of the checkers and, with --strict, that of Raft's rules."""

from __future__ import annotations

from dataclasses import replace

from ..files.finding import Finding
from ..judge.verdict import Verdict
from ..run.record import Record
from ..run.results import judge_run
from . import raft


def judge_with_rules(record: Record) -> Verdict:
    """Judges a test that has ended, and writes the results into its record."""
    facts = record.facts
    breach = _first_breach(record) if record.options.strict and not facts.broken_rule else None
    if not breach:
        return judge_run(record)
    facts.broken_rule = breach.text
    verdict = judge_run(record)
    facts.checker_findings.insert(0, replace(breach, severity="reason"))
    return verdict


def _first_breach(record: Record) -> Finding | None:
    """Returns the first rule of Raft that a run breaks. A bug in the rules aborts the test."""
    try:
        return next((rule for rule in raft.broken_rules(record) if rule.severity != "note"), None)
    except Exception as error:
        bug = f"a bug in the workbench has kept it from judging Raft's rules: {error!r}"
        record.facts.crash = record.facts.crash or bug
        return None

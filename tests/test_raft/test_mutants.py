"""Runs each scenario in learn/why/rules.py, which must pass with its rule and fail without it."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

import pytest

from learn.why import pages
from learn.why.narration import Invariant
from learn.why.rules import RULES, SafetyRule
from learn.why.scenario import Scenario
from support import ROOT

CASES = {
    f"{rule.slug}-{program.__name__}": (rule, program) for rule in RULES for program in rule.mutants
}


def violations(scenario: Scenario) -> list[Invariant]:
    return [step.violation for step in scenario.steps if step.violation]


@pytest.mark.parametrize(("rule", "program"), CASES.values(), ids=CASES)
def test_the_scenario_passes_on_the_original_and_fails_on_the_mutant(
    rule: SafetyRule, program: ModuleType, tmp_path: Path
) -> None:
    assert not violations(rule.run(tmp_path / "original", program))
    mutant = rule.run(tmp_path / "mutant", program, mutate=True)
    found = violations(mutant)
    assert found
    # The rule's page shows this program, so the run must match what the page claims.
    if program is rule.program:
        assert (found[0], found[-1]) == (rule.violates, Invariant.LINEARIZABILITY)
        assert mutant.last_read == rule.bad_read


def test_each_rule_has_a_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "FOLDER", tmp_path)
    pages.main()
    assert len([*tmp_path.iterdir()]) == len(RULES) + 1  # one page per rule, plus the index
    assert f"each of {len(RULES)} safety rules" in (ROOT / "README.md").read_text("utf-8")
    text = (tmp_path / "vote-persisted.html").read_text("utf-8")
    assert "n2 refused to vote for n3: it already voted for n1" in text
    assert "The client found no x, but x=1 had been acknowledged" in text

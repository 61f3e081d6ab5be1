"""Each rule of the Raft paper holds in tutorial.py and raft.py, and is needed: see rules.py."""

from __future__ import annotations

from pathlib import Path
from types import ModuleType

import pytest

from tools.why import pages as why
from tools.why.rules import RULES, Rule
from tools.why.scenario import Scene, Step

PROGRAMS = [(rule, program) for rule in RULES for program in rule.changes]


@pytest.mark.parametrize(
    ("rule", "program"),
    PROGRAMS,
    ids=[f"{rule.title}-{program.__name__}" for rule, program in PROGRAMS],
)
def test_a_scenario_ends_well_with_its_rule_and_as_the_rule_says_without(
    rule: Rule, program: ModuleType, tmp_path: Path
) -> None:
    assert not breaches(rule.run(tmp_path / "with", program))
    steps = breaches(rule.run(tmp_path / "without", program, has_rule=False))
    assert steps
    if program is rule.program:  # the one on the page
        assert (steps[0].breaks, str(steps[-1])) == (rule.breaks, f"The client {rule.sees}")


def breaches(scene: Scene) -> list[Step]:
    """The steps that break a property."""
    return [step for step in scene.steps if step.breaks]


def test_each_rule_has_a_page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(why, "FOLDER", tmp_path / "why")
    why.main()
    assert len([*(tmp_path / "why").iterdir()]) == len(RULES) + 1
    text = (tmp_path / "why" / "a_follower_keeps_its_promise.html").read_text()
    assert "n2 refused to vote for n3: it has promised to vote for nobody" in text
    assert "The client read that there is no x, but x was 1" in text

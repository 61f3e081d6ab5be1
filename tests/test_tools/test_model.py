"""Tests for the script behind `make model`. They do not need Spin."""

from __future__ import annotations

import pytest

from tools.model import check
from tools.model.check import COUNTEREXAMPLE, NO_VIOLATION, parse

SUMMARY = "State-vector 108 byte, depth reached 9, errors: 0\n  1.5e+07 states, stored\n"


def test_a_complete_search_reports_its_states() -> None:
    assert parse(SUMMARY) == (NO_VIOLATION, 15_000_000, 0)
    assert parse(f"pan:1: assertion violated 0 (at depth 9)\n{SUMMARY}").outcome == COUNTEREXAMPLE


@pytest.mark.parametrize(
    "output",
    [
        f"error: max search depth too small\n{SUMMARY}",
        f"pan: reached -DMEMLIM bound\nWarning: Search not completed\n{SUMMARY}",
        f"pan:1: assertion violated - invalid array index (at depth 9)\n{SUMMARY}",
        "",
    ],
)
def test_a_search_that_stops_early_is_neither_a_pass_nor_a_counterexample(output: str) -> None:
    assert parse(output).outcome not in (NO_VIOLATION, COUNTEREXAMPLE)


def test_a_missing_spin_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("sys.argv", ["check"])
    with pytest.raises(SystemExit, match="apt-get install spin"):
        check.main()


def test_a_scope_names_its_bounds_and_the_features_that_are_on() -> None:
    scope = check.Scope(nodes=3, terms=2, entries=1, losses=2, campaigns=1, reads=True)
    expected = "nodes 3, terms 2, entries 1, losses 2, lost at once any, campaigns 1, reads"
    assert str(scope) == expected

"""Assertions on findings."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from workbench.explain.outcomes import from_results
from workbench.model import edn
from workbench.model.finding import Code, Finding

RENDERING_FAILED = "cannot be rendered"


def matches(finding: Finding | None, code: Code, **expected: Any) -> bool:
    """Whether a finding has this code and these fields or details, compared as EDN."""
    actual = {**finding.details, **vars(finding)} if finding else {}
    expected["code"] = code
    return all(edn.dumps(actual.get(name)) == edn.dumps(expected[name]) for name in expected)


def find(findings: Iterable[Finding], code: Code, **expected: Any) -> Finding:
    """Returns the first finding that matches. Fails the test if there is none."""
    findings = [*findings]
    found = [finding for finding in findings if matches(finding, code, **expected)]
    assert found, f"no {code} with {expected} in {findings}"
    return found[0]


def codes(findings: Iterable[Finding]) -> list[Code]:
    return [finding.code for finding in findings]


def saved_findings(folder: Path) -> list[Finding]:
    """Returns the findings of the latest run of `./maelstrom test` in a folder."""
    text = (folder / "store" / "latest" / "results.edn").read_text()
    assert RENDERING_FAILED not in text
    return from_results(edn.loads(text))

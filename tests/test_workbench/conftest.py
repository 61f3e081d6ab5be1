"""Fails any test that creates a finding with an unknown key in its details.

A template omits an optional sentence if its detail is missing. So if a key were misspelled where
the finding is produced, that sentence would otherwise disappear without an error.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache
from typing import Any

import pytest

from workbench.model.finding import Code, Finding
from workbench.report.diagnostics import TEMPLATES
from workbench.report.diagnostics.protocol import OUTPUT_HINTS

COMMON_DETAILS = {"case", "type", "output"}  # see `Finding`
# The details that their template's text does not name. Most are read by its `extra` function. The
# others are only saved in results.edn, or come from code that also produces other findings.
OTHER_DETAILS: dict[Code, set[str]] = {
    "cannot-simulate": {"program"},
    "dependency-cycle": {"edges"},
    "inconclusive": {"needs_error_20"},
    "low-availability": {"ok_fraction", "outcomes", "target", "timeout"},
    "majority-vote": {"leader"},
    "many-failures": {"outcomes", "timeout"},
    "misaddressed-reply": {"is_log_clean"},
    "model-violated": {"satisfied"},
    "never-ok": {"outcomes", "timeout"},
    "node-unavailable": {"is_log_clean"},
    "non-linearizable": {"failed_write", "states", "unknown_writes"},
    "nonmonotonic-offsets": {"listed", "more"},
    "raft-checked": {"checked"},
    "raft-unchecked": {"skipped"},
    "request-never-ok": {"outcomes", "timeout"},
    "stdin-unread": {"chain", "until"},
    "stdout-stuck": {"size", "until"},
}


@cache
def known_details(code: Code) -> set[str]:
    wording = repr([TEMPLATES[code], OUTPUT_HINTS.get(code)])
    placeholders = re.findall(r"\{(\w+)", wording)
    return {*placeholders, *COMMON_DETAILS, *OTHER_DETAILS.get(code, ())}


@pytest.fixture(scope="package")
def unknown_details() -> Iterator[set[tuple[Code, str]]]:
    """Collects the (code, key) of each unknown detail, also in findings that are read from a file.

    Raising at once would not do, because the workbench catches the errors of its explainers.
    """
    unknown: set[tuple[Code, str]] = set()
    original_init = Finding.__init__

    def init(finding: Finding, *args: Any, **fields: Any) -> None:
        original_init(finding, *args, **fields)
        if finding.code in TEMPLATES:
            for key in finding.details.keys() - known_details(finding.code):
                unknown.add((finding.code, key))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Finding, "__init__", init)
        yield unknown


@pytest.fixture(autouse=True)
def check_details(unknown_details: set[tuple[Code, str]]) -> Iterator[None]:
    yield
    found = sorted(unknown_details)
    unknown_details.clear()
    assert not found, f"No template names {found}. Fix the key, or add it to OTHER_DETAILS."

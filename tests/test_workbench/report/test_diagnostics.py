"""Every finding can be rendered and saved. test_expected_output.py checks the wording."""

from __future__ import annotations

import re
from typing import get_args

import pytest

from support.anomalies import history, one_by_one
from support.diagnostics import example, examples, exited, record_of
from support.findings import RENDERING_FAILED
from workbench.model import edn
from workbench.model.finding import Code, Finding
from workbench.report.diagnostics import TEMPLATES, anomalies, notes, protocol, raft, render
from workbench.report.diagnostics.template import percent


def test_each_code_has_exactly_one_template() -> None:
    catalogs = anomalies, raft, protocol, notes
    codes = [code for catalog in catalogs for code in catalog.TEMPLATES]
    assert sorted(codes) == sorted(get_args(Code))
    assert all(re.fullmatch(r"[a-z]+(-[a-z]+)*", code) for code in codes)


def test_each_template_case_and_hint_has_an_example() -> None:
    findings = [finding for finding, _ in examples()]
    cases = {(finding.code, finding.details.get("case")) for finding in findings}
    assert {code for code, _ in cases} == TEMPLATES.keys()
    assert {(code, case) for code, case in cases if case} == {
        (code, case) for code, template in TEMPLATES.items() for case in template.cases
    }
    for code, hints in protocol.OUTPUT_HINTS.items():
        outputs = [each.details.get("output", "") for each in findings if each.code == code]
        for pattern in hints:
            assert any(re.search(pattern, output) for output in outputs), pattern


@pytest.mark.parametrize(
    ("prefix", "is_path_lookup"),
    [
        ("/usr/bin/env: 'ruby'", True),
        ("///usr/bin/env: \u2018jbang\u2019", True),
        ("env: ruby", True),  # BSD
        ("env: can't execute 'ruby'", True),  # BusyBox
        ("env: './node'", False),
        ("env: 'ruby\\r'", False),
        ("env: cannot change directory to 'build'", False),
        ("cat: config.env", False),
        ("dotenv: config.env", False),
    ],
)
def test_only_a_program_that_env_looked_for_gets_the_hint_about_the_path(
    prefix: str, is_path_lookup: bool
) -> None:
    finding = exited(127, "starting", f"{prefix}: No such file or directory")
    assert ("PATH" in render(finding, record_of([]))) == is_path_lookup


def test_findings_render_the_same_after_a_round_trip_through_edn() -> None:
    for finding, record in examples():
        restored = Finding.from_edn(edn.loads(edn.dumps(finding.to_edn())))
        assert render(restored, record) == render(finding, record)
        assert RENDERING_FAILED not in render(finding, record)


def test_clients_are_named_if_the_run_knows_them() -> None:
    ops = history(one_by_one("0 generate 7", "1 generate 7"))
    finding = Finding("duplicate-id", values=[7], events=[1, 3])
    assert re.findall(r"(c\d|process \d)'s", render(finding, record_of(ops, True))) == ["c1", "c2"]
    assert re.findall(r"(c\d|process \d)'s", render(finding, record_of(ops))) == [
        "process 0",
        "process 1",
    ]


def test_a_message_missing_from_the_journal_is_not_quoted() -> None:
    text = render(example("node-unavailable", 7, case="down"), record_of([]))
    assert "\n" not in text and RENDERING_FAILED not in text


def test_finding_that_cannot_be_rendered_still_shows_its_code() -> None:
    text = render(Finding("stale-read"), record_of([]))
    assert text.startswith("stale-read") and RENDERING_FAILED in text


def test_a_percentage_is_not_rounded_to_all_to_none_or_to_its_target() -> None:
    texts = [percent(fraction) for fraction in (0, 0.00002, 0.1234, 0.99996, 1)]
    assert texts == ["0.0%", "0.002%", "12.3%", "99.996%", "100.0%"]
    assert percent(0.996, decimals=0) == "99.6%"
    texts = [percent(fraction, target=0.999) for fraction in (0.5, 0.99896, 0.999)]
    assert texts == ["50.0%", "99.896%", "99.9%"]

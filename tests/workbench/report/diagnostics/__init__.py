"""Renders findings as text. This package holds the wording of every diagnostic.

    template    the template language
    anomalies   what the checkers find in a history
    raft        Raft's invariants
    protocol    protocol violations, and events that stop a run
    notes       findings about a run as a whole

A diagnostic names the problem, gives the evidence and, where it can, suggests what to try. It
states only what the run proves.
"""

from __future__ import annotations

import re
from copy import copy
from textwrap import indent
from typing import Any

from workbench.model.finding import Code, Finding
from workbench.model.record import Record
from workbench.report.diagnostics import anomalies, notes, protocol, raft
from workbench.report.diagnostics.template import Fields, Template

TEMPLATES: dict[Code, Template] = (
    anomalies.TEMPLATES | raft.TEMPLATES | protocol.TEMPLATES | notes.TEMPLATES
)
# The fallback for a code without a template, as may happen while a new workload is being written.
DEFAULT_TEMPLATE = Template("{code}", "<{ops:and}>")


def render(finding: Finding, record: Record, label: bool = True) -> str:
    """Returns the text of a finding, which may have several lines.

    `record` resolves the finding's operations and messages. With `label`, a warning begins with
    "Warning:".
    """
    problem, evidence, hint, quote = _parts(finding, record)
    prefix = "Warning: " if label and finding.severity == "warning" else ""
    more = f" ({finding.count - 1:,} more like this)" if finding.count > 1 else ""
    statement = f"{problem}: {evidence}" if evidence else problem
    blocks = [prefix + statement + more, indent(quote, "    "), indent(hint, "  ")]
    return "\n".join(block for block in blocks if block)


def headline(finding: Finding, record: Record) -> str:
    """Returns only the name of a finding's problem, such as "Stale read"."""
    return _parts(finding, record)[0]


def rendered(value: Any, record: Record) -> Any:
    """Returns a copy of results in which each finding is replaced by its text."""
    if isinstance(value, Finding):
        return render(value, record, label=False)
    if isinstance(value, dict):
        value = copy(value)  # keeps the tag of a TaggedMap
        value |= {key: rendered(item, record) for key, item in value.items()}
    elif isinstance(value, list):
        value = type(value)(rendered(item, record) for item in value)
    return value


def _parts(finding: Finding, record: Record) -> list[str]:
    """Returns the text of the finding's problem, evidence, hint and quote.

    Never raises, because a bug in a template must not keep the verdict from being printed.
    """
    template = TEMPLATES.get(finding.code, DEFAULT_TEMPLATE)
    variant = template.cases.get(finding.details.get("case", ""), template)
    problem = variant.problem or template.problem
    evidence = variant.evidence or template.evidence
    hint = _output_hint(finding) or variant.hint or template.hint
    quote = variant.quote or template.quote

    try:
        fields = Fields(finding, record)
        extra = template.extra(fields) if template.extra else {}
        return [fields.fill(part, **extra).strip() for part in (problem, evidence, hint, quote)]
    except Exception as error:
        return [finding.code, f"cannot be rendered ({error!r})", "", ""]


def _output_hint(finding: Finding) -> str | None:
    """Returns the hint for a common mistake that the node's output reveals, if there is one."""
    output = finding.details.get("output", "")
    for pattern, hint in protocol.OUTPUT_HINTS.get(finding.code, {}).items():
        if re.search(pattern, output):
            return hint
    return None

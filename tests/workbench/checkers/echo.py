"""Checks that each reply carries the payload of its request (maelstrom.workload.echo/checker).

A definite error counts as a wrong reply. Operations with an unknown outcome are ignored, as they
are in Maelstrom. The text of an error is Maelstrom's too, because it is part of results.edn.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench.model.history import Op, completed_operations
from workbench.model.verdict import Verdict, get_in, reason


def check(ops: Sequence[Op]) -> Verdict:
    """Checks an echo history."""
    operations = list(completed_operations(ops))
    errors, findings = [], []
    for operation in operations:
        completion = operation.completion
        sent = operation.invocation.value
        received = _payload(completion)
        if completion.type == "fail":
            errors.append(["Expected a message with :echo", sent, "But received", completion.error])
        elif completion.type == "ok" and received != sent:
            errors.append(["Expected a message with :echo", sent, "But received", completion.value])
            findings.append(reason("echo-mismatch", completion, values=[sent, received]))

    if findings:
        # The first wrong reply may carry the payload of another request.
        _, received = findings[0].values
        payloads = [operation.invocation.value for operation in operations]
        findings[0] = findings[0].with_details(is_swapped=received in payloads)

    failures = sum(operation.type == "fail" for operation in operations)
    # If every request failed, the "never-ok" finding already reports that.
    if 0 < failures < len(operations):
        findings.append(reason("echo-failed", failures=failures, total=len(operations)))
    return Verdict.of(not errors, {"errors": errors}, findings)


def _payload(op: Op) -> Any:
    """Returns the echoed payload. The event's value is the whole reply, or just the payload."""
    return get_in(op.value, "echo") if isinstance(op.value, dict) else op.value

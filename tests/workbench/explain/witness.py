"""The first reason for a verdict: its sentence, operations, messages and time."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence

from workbench.model.finding import Finding
from workbench.model.history import Pair
from workbench.model.record import Record
from workbench.workloads import workload_of


def _reason(record: Record) -> Finding | None:
    """Returns the first reason for the verdict, if possible one that names operations."""
    if record.metadata.early_end:
        return record.metadata.violation
    findings = record.metadata.checker_findings
    reasons = [finding for finding in findings if finding.severity == "reason"]
    return min(reasons, key=lambda reason: not reason.operations, default=None)


def sentence(record: Record) -> str:
    """Returns why a run failed, with the clients as its messages name them."""
    reason, named_indices = _reason(record), indices(record)
    why = record.metadata.early_end
    if reason:
        why = f"{reason.text}\n{reason.hint}" if reason.hint else reason.text
    for event in record.history:
        if event.index in named_indices:
            why = re.sub(rf"[Pp]rocess {event.process}\b", record.client_of(event), why)
    needs_others = record.options.node_count > 1 and workload_of(record.options).is_stateful
    if needs_others and not record.between_servers:
        why += "\nThe nodes sent no message to each other."
    return re.sub(r" \(event \d+\)", "", why)


def indices(record: Record) -> Sequence[int]:
    """Returns the indices of the events in the history that the reason names."""
    reason = _reason(record)
    return reason.operations if reason else ()


def operations(record: Record) -> list[Pair]:
    """Returns the ended operations that the reason names, in the order in which they began."""
    pairs = filter(None, map(record.operations.get, indices(record)))
    return sorted(pairs, key=lambda pair: pair.invocation.index)


def message_ids(record: Record) -> set[int]:
    """Returns the messages that the reason names, and those of its operations."""
    reason = _reason(record)
    ids = {*reason.messages} if reason else set()
    for completion, invocation in operations(record):
        client = record.client_of(completion)
        for message in record.messages:
            is_meanwhile = invocation.time <= message.sent_at <= completion.time
            if is_meanwhile and client in (message.src, message.dest):
                ids.add(message.id)
    return ids


def end(record: Record) -> float:
    """Returns the time in ns at which the failure has shown itself; infinite if that is not known.

    A reason with one operation may be about something that is missing until the end.
    """
    reason = _reason(record)
    if reason and reason.messages and reason.time is not None:
        return reason.time
    pairs = operations(record) if len(indices(record)) > 1 else ()
    return max((completion.time for completion, _ in pairs), default=math.inf)

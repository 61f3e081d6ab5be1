"""The first reason for a verdict, and the operations, messages and time that it refers to."""

from __future__ import annotations

import math
from collections.abc import Sequence

from workbench.model.finding import Finding
from workbench.model.history import Pair
from workbench.model.record import Record


def first_reason(record: Record) -> Finding | None:
    """Returns what stopped the run, or else the checker's first reason with operations, if any."""
    reasons = [
        finding for finding in record.metadata.checker_findings if finding.severity == "reason"
    ]
    first = min(reasons, key=lambda reason: not reason.operations, default=None)
    return record.metadata.early_end or first


def indices(record: Record) -> Sequence[int]:
    """Returns the indices of the events in the history that the reason names."""
    reason = first_reason(record)
    return reason.operations if reason else ()


def operations(record: Record) -> list[Pair]:
    """Returns the ended operations that the reason names, in the order in which they began."""
    pairs = filter(None, map(record.operations.get, indices(record)))
    return sorted(pairs, key=lambda pair: pair.invocation.index)


def message_ids(record: Record) -> set[int]:
    """Returns the messages that the reason names, and those of its operations."""
    reason = first_reason(record)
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
    reason = first_reason(record)
    if reason and reason.messages and reason.time is not None:
        return reason.time
    pairs = operations(record) if len(indices(record)) > 1 else ()
    return max((completion.time for completion, _ in pairs), default=math.inf)

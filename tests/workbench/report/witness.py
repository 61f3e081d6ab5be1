"""Finds the witness of a failed run: the operations and messages that prove the failure.

A run can fail for several reasons. The witness is the evidence for the reason that `first_reason`
selects.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from workbench.model.finding import Finding
from workbench.model.history import Operation
from workbench.model.record import Record


def first_reason(record: Record) -> Finding | None:
    """Returns the finding that best explains why the run failed, if there is one.

    This is the finding that stopped the run early or, failing that, the checker's first finding of
    severity "reason". Findings that cite operations take precedence over those that do not.
    """
    reasons = [
        finding for finding in record.metadata.checker_findings if finding.severity == "reason"
    ]
    first = min(reasons, key=lambda reason: not reason.events, default=None)
    return record.metadata.early_end or first


def indices(record: Record) -> Sequence[int]:
    """Returns the indices of the history events that `first_reason` cites."""
    reason = first_reason(record)
    return reason.events if reason else ()


def operations(record: Record) -> list[Operation]:
    """Returns the completed operations that `first_reason` cites, in order of invocation."""
    cited = [record.operations[index] for index in indices(record) if index in record.operations]
    return sorted(cited, key=lambda operation: operation.invocation.index)


def nodes(record: Record) -> list[str]:
    """Returns the node that served each of the `operations`."""
    return [record.options.node_of(int(operation.process)) for operation in operations(record)]


def message_ids(record: Record) -> set[int]:
    """Returns the ids of the messages that prove the failure.

    These are the messages that `first_reason` cites, and the requests and replies of the operations
    that it cites.
    """
    reason = first_reason(record)
    ids = set(reason.messages if reason else ())
    for operation in operations(record):
        ids.update(_message_ids_of(operation, record))
    return ids


def _message_ids_of(operation: Operation, record: Record) -> Iterator[int]:
    """Yields the ids of the messages to and from an operation's client during that operation."""
    client = record.client_of(operation.completion)
    messages = [
        message
        for message in record.messages
        if client in (message.src, message.dest)
        and operation.start <= message.sent_at <= operation.end
    ]

    # The client's previous and next operations may have the same times as this one, so leave out
    # their requests, and the replies to them, by id.
    previous_id = record.metadata.requests[operation.invocation.index]
    last_id = record.metadata.requests[operation.completion.index]
    for message in messages:
        request = record.request_by_reply.get(message.id, message)
        if request.src != client or previous_id < request.id <= last_id:
            yield message.id


def end(record: Record) -> float:
    """Returns the time in ns by which the failure is evident, or infinity if that is unknown.

    If the finding cites only one operation, such as a write that was never seen, the rest of the
    run is part of the evidence, so the result is infinity.
    """
    reason = first_reason(record)
    if reason and reason.messages and reason.time is not None:
        return reason.time
    if len(indices(record)) < 2:
        return math.inf
    return max((operation.end for operation in operations(record)), default=math.inf)

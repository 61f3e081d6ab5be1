"""Remarks on a run that are no reasons for its verdict, such as its cost in messages."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

from workbench.clock import SECOND
from workbench.explain.reasons import TIMED_OUT
from workbench.model.finding import Finding
from workbench.model.history import clients, shorten
from workbench.model.protocol import SERVICE_TYPES
from workbench.model.record import Record
from workbench.model.verdict import get
from workbench.workloads import workload_of

MSG_ID = re.compile(r', "msg_id": \d+|"msg_id": \d+, ')
MIN_RATE_SHARE = 0.8  # a run that reaches less of --rate says so
STORM_PER_SECOND, STORM_PER_OPERATION = 100, 10  # equal messages between two nodes
FLOOD_PER_SECOND = 5_000  # messages between servers, with which requests may time out
# The goals of Fly.io's challenges for 25 nodes and 100 ms of latency, as exclusive upper bounds:
# messages between servers per operation, and the median and maximum stable latency in ms.
GOAL_NAMES = "per_op", "median", "maximum"
GOALS = {"3d": (30, 400, 600), "3e": (20, 1000, 2000)}


def isolated_nodes(record: Record) -> Iterator[Finding]:
    """Reports nodes that must share data, but talk neither directly nor through a service."""
    links = {
        (message.src, message.dest)
        for message in record.between_servers
        if message.src != message.dest
    }
    users_by_service = Counter(dest for _, dest in links if dest in SERVICE_TYPES)
    shares_service = any(users > 1 for users in users_by_service.values())
    has_direct_link = any(SERVICE_TYPES.keys().isdisjoint(link) for link in links)
    if record.metadata.early_end or has_direct_link or shares_service:
        return
    nodes = record.options.node_ids
    if (
        len(nodes) > 1
        and workload_of(record.options).is_stateful
        and record.history
        and record.is_whole
    ):
        yield Finding("isolated-nodes", record.cause_or("note"), nodes)


def goals(record: Record) -> Iterator[Finding]:
    """Tells whether a broadcast meets the goals of Fly.io's challenges."""
    options, latencies = record.options, get(record.results, "workload", "stable-latencies")
    is_challenge = (options.workload, options.node_count, options.latency) == ("broadcast", 25, 100)
    if not (is_challenge and latencies and record.valid):
        return
    figures = get(record.results, "net", "servers", "msgs-per-op"), latencies[0.5], latencies[1]
    for challenge, limits in GOALS.items():
        misses = {
            name: [figure, limit]
            for name, figure, limit in zip(GOAL_NAMES, figures, limits, strict=True)
            if figure >= limit
        }
        details = {"challenge": challenge, "case": "missed" if misses else "met", **misses}
        yield Finding("challenge-goals", "note", details=details)


def missed_rate(record: Record) -> Iterator[Finding]:
    """Notes if the clients could not keep the rate, or had none."""
    options, events = record.options, clients(record.history)
    invocations = sum(op.type == "invoke" for op in events)
    # The last operation may be due so close to the end that it is not started.
    minimum = MIN_RATE_SHARE * options.rate * options.time_limit - 1
    is_kept = options.operations or invocations >= minimum
    if not (record.metadata.early_end or options.rate or record.history):
        yield Finding("zero-rate", "note")
    if record.metadata.early_end or is_kept:
        return
    timeouts = sum(op.error in TIMED_OUT for op in events)
    reached = invocations / options.time_limit
    details = {"rate": options.rate, "reached": reached, "timeouts": timeouts or None}
    yield Finding("missed-rate", "note", details=details)


def storm(record: Record) -> Iterator[Finding]:
    """Reports nodes that send the same message again and again, or more than they can read."""
    count = get(record.results, "stats", "count") or 0
    per_op = get(record.results, "net", "servers", "msgs-per-op") or 0
    if per_op <= STORM_PER_OPERATION:
        return
    messages = [message for message in record.between_servers if message.sent_at <= record.gap[0]]
    counts = Counter(
        (message.src, message.dest, MSG_ID.sub("", message.body)) for message in messages
    )
    (src, dest, body), times = next(iter(counts.most_common(1)), (("", "", ""), 0))
    seconds = (messages[-1].sent_at - messages[0].sent_at) / SECOND if messages else 0
    per_second = per_op * count * SECOND / max(record.metadata.end, SECOND)
    has_real_timeouts = record.metadata.unanswered and not record.options.simulate
    is_flood = per_second > FLOOD_PER_SECOND and has_real_timeouts
    if is_flood or times > max(STORM_PER_SECOND * seconds, STORM_PER_OPERATION * count):
        details = {"per_op": per_op, "times": times, "output": shorten(body)}
        severity = record.cause_or("note") if is_flood else "note"
        yield Finding("message-storm", severity, [src, dest], details=details)

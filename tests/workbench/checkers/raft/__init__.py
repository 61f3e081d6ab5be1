"""Checks Raft's invariants against the messages of a run. Sections refer to the Raft paper.

    messages      parses the journal into the RPCs of Figure 2
    elections     one vote and one leader per term, elected by a majority (§5.2)
    replication   Log Matching, the election restriction, and commitment (§5.3, §5.4)
    reads         a read must be able to observe every completed write (§8)
    progress      liveness: backtracking, heartbeats and election timeouts

The checker sees messages, not the nodes' state. To avoid false positives, it follows three rules:

- It checks only messages whose meaning it knows. An unknown field could introduce pre-votes or
  multiple Raft groups, under which the invariants do not hold as stated.
- It gives a node the benefit of the doubt. A node may know everything that could have reached it,
  and a node that takes no part in elections may be a non-voting learner.
- It compares indices from different fields only if the run shows how they are related, and it
  considers an entry committed only when a client has been told that its operation succeeded.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from workbench.checkers.raft import progress
from workbench.checkers.raft.elections import Elections, Knowledge
from workbench.checkers.raft.messages import Message, UnknownFormat, parse
from workbench.checkers.raft.reads import Reads
from workbench.checkers.raft.replication import Commits, FollowerLogs, LeaderLogs
from workbench.model.finding import Finding
from workbench.model.record import Record


def check(record: Record, checks_reads: bool = True) -> Iterator[Finding]:
    """Yields a warning for the first violation only, because later ones may follow from it.

    Also yields a note if a node waits unusually long before it campaigns, or if the messages
    differ from the tutorial's and cannot be checked. Clear `checks_reads` if the workload does not
    require linearizable reads.
    """
    try:
        messages = parse(record)
    except UnknownFormat as error:
        yield error.finding
        return
    violations = [
        *_safety_violations(record, messages, checks_reads),
        *progress.violations(record, messages),
    ]
    yield from sorted(violations, key=lambda finding: finding.time or 0)[:1]
    yield from progress.long_wait(record, messages)


def _safety_violations(
    record: Record, messages: Sequence[Message], checks_reads: bool
) -> list[Finding]:
    """Replays the run until a message violates an invariant, and returns those violations."""
    knowledge = Knowledge(record)
    elections = Elections(knowledge)
    leader_logs = LeaderLogs(messages)
    follower_logs = FollowerLogs(knowledge, elections, leader_logs.origin, messages)
    commits = Commits(knowledge, elections, leader_logs)
    reads = Reads(record.options.node_ids if checks_reads else ())

    for message, is_arrival in _events(messages):
        if is_arrival:
            # `knowledge` goes last, because the others need what the receiver knew beforehand.
            for monitor in elections, follower_logs, commits, reads, knowledge:
                monitor.on_receive(message)
        else:
            # Each monitor may depend on the ones before it.
            knowledge.on_send(message)
            monitors = elections, leader_logs, follower_logs, commits, reads
            if findings := [each for monitor in monitors for each in monitor.on_send(message)]:
                return findings
    return []


def _events(messages: Sequence[Message]) -> list[tuple[Message, bool]]:
    """Returns (message, is_arrival) for every send and every arrival, in chronological order."""
    events = [(message.time, message, False) for message in messages]
    events += [
        (time, message, True) for message in messages for time in message.envelope.received_at
    ]
    events.sort(key=lambda event: (event[0], event[1].envelope.id))
    return [(message, is_arrival) for _, message, is_arrival in events]

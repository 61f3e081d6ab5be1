"""Checks Raft's invariants against the messages of a run. Sections refer to the Raft paper.

    messages      the RPCs of Figure 2
    parser        recognizes these RPCs in the journal, whatever their names
    elections     one vote and one leader per term, elected by a majority (§5.2);
                  terms that survive a restart
    replication   Log Matching, the election restriction, and commitment (§5.3, §5.4)
    reads         a read must be able to observe every completed write (§8)
    progress      liveness: elections, backtracking, commitment, heartbeats and election timeouts

The checker sees messages, not the nodes' state. To avoid false positives, it follows three rules:

- It skips the invariants that depend on anything ambiguous. For example, an unknown field could
  mark pre-votes or multiple Raft groups, under which some invariants do not hold as stated.
- It gives each node the benefit of the doubt. It assumes that a node knows everything that could
  have reached it, and that a node that takes no part in elections is a non-voting learner.
- It compares indices from different fields only if the run shows how they are related, and it
  considers an entry committed only after a client has been sent a successful reply.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import get_args

from workbench.checkers.raft import progress
from workbench.checkers.raft.elections import Elections, Knowledge, decreased_terms
from workbench.checkers.raft.messages import AppendEntries, Message, VoteResult
from workbench.checkers.raft.parser import EVERYTHING, parse
from workbench.checkers.raft.reads import Reads
from workbench.checkers.raft.replication import Commits, FollowerLogs, LeaderLogs
from workbench.model.finding import Finding, RaftSafetyCode
from workbench.model.record import Record

SHOWN_BY_VOTES = {"vote-once", "vote-persisted", "term-decreased", "elections-failed"}


def check(record: Record, checks_reads: bool = True) -> Iterator[Finding]:
    """Checks a run against Raft's invariants.

    Yields a warning for the first violation only, because later violations may be its consequences.
    If there is no violation, yields a note that lists the invariants that were checked. Further
    findings report skipped invariants, and late or failed elections. Yields nothing if the nodes do
    not implement Raft.

    Pass `checks_reads=False` if the workload does not require linearizable reads.
    """
    messages, ambiguities = parse(record)
    if not messages:
        return
    if not any(isinstance(message, AppendEntries | VoteResult) for message in messages):
        yield from progress.failed_elections(record, messages)  # requests alone violate nothing
        return
    skipped = {code for note in ambiguities for code in note.details["skipped"]}
    if not checks_reads:
        skipped.add("read-index")
    if not any(isinstance(message, AppendEntries) for message in messages):
        # The nodes may replicate by other means, so check only what their votes show.
        skipped |= {*EVERYTHING} - SHOWN_BY_VOTES
    violations, checked = _check_safety(record, messages, skipped)
    others = [
        each
        for scan in (
            decreased_terms,
            progress.violations,
            progress.failed_elections,
            progress.long_wait,
        )
        for each in scan(record, messages)
        if each.code not in skipped
    ]
    violations += [each for each in others if each.severity == "warning"]
    # `Reads` finds only some unsafe reads, so it cannot vouch for a history that has an anomaly.
    if any(each.events and each.is_safety for each in record.metadata.checker_findings):
        checked = [code for code in checked if code != "read-index"]
    if violations:
        yield min(violations, key=lambda finding: finding.time or 0)
    elif checked:
        note = Finding("raft-checked", "note", details={"checked": checked})
        if len(messages) < record.journal.count:
            case = "too-large" if len(messages) in record.journal else "too-many"
            note = note.with_details(case=case, until=messages[-1].time)
        yield note
    yield from ambiguities
    yield from (each for each in others if each.severity != "warning")


def _check_safety(
    record: Record, messages: Sequence[Message], skipped: Collection[str]
) -> tuple[list[Finding], list[str]]:
    """Replays the run until a message violates an invariant.

    Returns that message's violations or, if there are none, the codes of the invariants checked.
    """
    knowledge = Knowledge(record)
    elections = Elections(knowledge)
    leader_logs = LeaderLogs(messages)
    follower_logs = FollowerLogs(knowledge, elections, leader_logs.origin, messages)
    commits = Commits(knowledge, elections, leader_logs, record.options.node_ids)
    reads = Reads(record.options.node_ids)

    for message, is_arrival in _events(messages):
        if is_arrival:
            # Update `knowledge` last: the other monitors need to see what the receiver knew before
            # this message arrived.
            for monitor in elections, follower_logs, commits, reads, knowledge:
                monitor.on_receive(message)
        else:
            # Each monitor may depend on the ones before it.
            knowledge.on_send(message)
            monitors = elections, leader_logs, follower_logs, commits, reads
            findings = [each for monitor in monitors for each in monitor.on_send(message)]
            if findings := [each for each in findings if each.code not in skipped]:
                return findings, []
    vacuous = [] if commits.has_seen_commit else ["commit-before-reply", "leader-completeness"]
    vacuous += [] if follower_logs.has_seen_ack else ["no-truncation"]
    return [], [code for code in get_args(RaftSafetyCode) if code not in (*skipped, *vacuous)]


def _events(messages: Sequence[Message]) -> list[tuple[Message, bool]]:
    """Returns (message, is_arrival) for every send and every arrival, in chronological order."""
    events = [(message.time, message, False) for message in messages]
    events += [
        (time, message, True) for message in messages for time in message.envelope.received_at
    ]
    events.sort(key=lambda event: (event[0], event[1].envelope.id))
    return [(message, is_arrival) for _, message, is_arrival in events]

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
from typing import NamedTuple, get_args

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

    skipped = _skipped_checks(messages, ambiguities, checks_reads)
    violations, checked = _check_safety(record, messages, skipped)
    explanations = []
    for finding in _check_whole_run(record, messages):
        if finding.code in skipped:
            continue
        if finding.severity == "warning":
            violations.append(finding)
        else:
            explanations.append(finding)

    if violations:
        yield min(violations, key=lambda finding: finding.time or 0)
    elif checked:
        yield _checked_note(record, messages, checked)
    yield from ambiguities
    yield from explanations


def _skipped_checks(
    messages: Sequence[Message], ambiguities: Sequence[Finding], checks_reads: bool
) -> set[str]:
    """Returns the codes of the checks that do not apply to this run."""
    skipped = {code for note in ambiguities for code in note.details["skipped"]}
    if not checks_reads:
        skipped.add("read-index")
    if not any(isinstance(message, AppendEntries) for message in messages):
        # The nodes may replicate by other means, so check only what their votes show.
        skipped |= set(EVERYTHING) - SHOWN_BY_VOTES
    return skipped


def _check_whole_run(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Runs the checks that are not part of the replay in `_check_safety`."""
    yield from decreased_terms(record, messages)
    yield from progress.violations(record, messages)
    yield from progress.failed_elections(record, messages)
    yield from progress.long_wait(record, messages)


def _checked_note(record: Record, messages: Sequence[Message], checked: list[str]) -> Finding:
    """Lists the invariants that were checked, and says so if that covered only part of the run."""
    note = Finding("raft-checked", "note", details={"checked": checked})
    first_unchecked_id = len(messages)
    if first_unchecked_id >= record.journal.count:
        return note
    case = "too-large" if first_unchecked_id in record.journal else "too-many"
    return note.with_details(case=case, until=messages[-1].time)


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

    for _time, message, is_arrival in _events(messages):
        if is_arrival:
            # Update `knowledge` last: the other monitors need to see what the receiver knew before
            # this message arrived.
            for monitor in elections, follower_logs, commits, reads, knowledge:
                monitor.on_receive(message)
        else:
            # Each monitor may depend on the ones before it.
            knowledge.on_send(message)
            findings: list[Finding] = []
            for checker in elections, leader_logs, follower_logs, commits, reads:
                findings += checker.on_send(message)
            violations = [finding for finding in findings if finding.code not in skipped]
            if violations:
                return violations, []

    unchecked = set(skipped)
    if not commits.has_seen_commit:
        unchecked |= {"commit-before-reply", "leader-completeness"}
    if not follower_logs.has_seen_ack:
        unchecked.add("no-truncation")
    # `Reads` finds only some unsafe reads, so it cannot vouch for a history that has an anomaly.
    if any(finding.events and finding.is_safety for finding in record.metadata.checker_findings):
        unchecked.add("read-index")
    return [], [code for code in get_args(RaftSafetyCode) if code not in unchecked]


class _Event(NamedTuple):
    time: int  # ns
    message: Message
    is_arrival: bool


def _events(messages: Sequence[Message]) -> list[_Event]:
    """Returns every send and every arrival, in chronological order."""
    events = []
    for message in messages:
        events.append(_Event(message.time, message, is_arrival=False))
        for time in message.envelope.received_at:
            events.append(_Event(time, message, is_arrival=True))
    return sorted(events, key=lambda event: (event.time, event.message.envelope.id))

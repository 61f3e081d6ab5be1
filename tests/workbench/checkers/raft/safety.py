"""Replays a run for the rules without which a Raft may give a client a wrong answer."""

from __future__ import annotations

from collections.abc import Sequence

from workbench.checkers.raft.commits import Commits
from workbench.checkers.raft.elections import Elections
from workbench.checkers.raft.follower_logs import FollowerLogs
from workbench.checkers.raft.knowledge import Knowledge
from workbench.checkers.raft.leader_logs import LeaderLogs
from workbench.checkers.raft.reads import Reads
from workbench.checkers.raft.traffic import AppendEntries, Message
from workbench.model.finding import Finding
from workbench.model.record import Record


def violations(record: Record, messages: Sequence[Message], checks_reads: bool) -> list[Finding]:
    """Returns the violations caused by the first message that causes any.

    Each observer sees each message leave, and may use what the observers before it have noted.
    """
    appends = (message for message in messages if isinstance(message, AppendEntries))
    origin = min((append.prev_index for append in appends), default=0)  # no entry has this index
    knowledge = Knowledge(record)
    elections = Elections(knowledge)
    leader_logs = LeaderLogs(origin)
    follower_logs = FollowerLogs(knowledge, elections, origin, messages)
    commits = Commits(knowledge, elections, leader_logs)
    reads = Reads({*record.options.node_ids} if checks_reads else ())

    for message, is_arrival in _events(messages):
        if is_arrival:  # `knowledge` is last: the others ask what the receiver knew before
            for receiver in elections, follower_logs, commits, reads, knowledge:
                receiver.receive(message)
            continue
        knowledge.send(message)
        observers = elections, leader_logs, follower_logs, commits, reads
        if findings := [finding for observer in observers for finding in observer.send(message)]:
            return findings
    return []


def _events(messages: Sequence[Message]) -> list[tuple[Message, bool]]:
    """Returns the departures and arrivals in the order of time; True marks an arrival."""
    events = [(message.time, message, False) for message in messages]
    events += [
        (time, message, True) for message in messages for time in message.envelope.received_at
    ]
    events.sort(key=lambda event: (event[0], event[1].envelope.id))
    return [(message, is_arrival) for _, message, is_arrival in events]

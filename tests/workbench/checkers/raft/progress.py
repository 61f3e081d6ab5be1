"""Liveness: bugs that stall replication or depose a healthy leader without corrupting data."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from workbench.checkers.overall import outages
from workbench.checkers.raft.messages import (
    AppendEntries,
    AppendResult,
    Message,
    Opaque,
    RequestVote,
    VoteResult,
    violation,
)
from workbench.clock import SECOND
from workbench.model.finding import Finding
from workbench.model.history import NETWORK_FAULTS, fault_free_periods, is_served, node_faults
from workbench.model.record import Record

MIN_OCCURRENCES = 10  # fewer occurrences could be a coincidence
MAX_ELECTION_TIMEOUT = 5 * SECOND  # longer than any timeout in the tutorial
# If a leader sent no AppendEntries to any node for this fraction of the time that a follower
# waited, the leader's process may have stalled.
MAX_STALL_FRACTION = 1 / 4
MIN_FAILED_TERMS = 4
MIN_COMMIT_DELAY = 3 * SECOND  # without a fault; a correct leader commits on the acknowledgement


def violations(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Yields a warning for each liveness bug that the messages prove."""
    yield from _check_backtracking(messages)
    yield from _check_next_index(messages)
    yield from _check_commit_index(record, messages)
    if not any(node_faults(record.history)):  # a killed or paused leader cannot send heartbeats
        yield from _check_heartbeats(messages)


def _check_backtracking(messages: Sequence[Message]) -> Iterator[Finding]:
    """After a rejection, a leader must retry with earlier entries or a snapshot (§5.3)."""
    # Consecutive rejections of the same index, by (leader, follower). A rejection counts only if
    # the leader had received the previous rejection before it retried.
    streaks = defaultdict[tuple[str, str], list[AppendResult]](list)
    last_attempt = dict[tuple[str, str], tuple[int, int]]()  # (term, prev_index)
    for result in messages:
        if isinstance(result, Opaque):
            streaks[result.src, result.dest].clear()
        if not (isinstance(result, AppendResult) and result.append and result.envelope.received_at):
            continue

        append = result.append
        link = result.dest, result.src
        streak = streaks[link]
        attempt = append.term, append.prev_index
        is_rejection = not result.success and not result.may_state_reason
        if not is_rejection or last_attempt.get(link) != attempt:
            streak.clear()
        last_attempt[link] = attempt

        saw_last_rejection = not streak or streak[-1].envelope.received_at[0] < append.time
        if is_rejection and append.entries and saw_last_rejection:
            streak.append(result)
            if len(streak) == MIN_OCCURRENCES:
                yield violation(
                    "no-backtracking",
                    link,
                    [streak[0], append, result],
                    entry=append.prev_index,
                    attempts=len(streak),
                )


def _check_next_index(messages: Sequence[Message]) -> Iterator[Finding]:
    """A leader must not decrement nextIndex past the start of its log.

    The log starts with a placeholder of term 0. Terms in a log never decrease, so no real entry can
    precede the placeholder.
    """
    appends = [message for message in messages if isinstance(message, AppendEntries)]
    starts = (append.prev_index for append in appends if append.prev_term == 0)
    start = min(starts, default=-math.inf)
    for append in appends:
        if append.prev_index < start and append.prev_term > 0:
            nodes = [append.src, append.dest]
            yield violation(
                "next-index-underflow", nodes, [append], index=append.prev_index, start=start
            )


def _check_commit_index(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """A leader must commit an entry of its own term once a majority has it (§5.3, §5.4.2).

    Reports only a permanent stall: no leader announces the commit, and no later write succeeds.
    """
    appends = [
        message
        for message in messages
        if isinstance(message, AppendEntries) and type(message.fields.get("leader_commit")) is int
    ]
    commit = max((append.fields["leader_commit"] for append in appends), default=math.inf)
    last_appends = {append.term: append for append in appends}
    write_times = (op.time for op in record.history if op.type == "ok" and op.f != "read")
    written_at = max(write_times, default=0)

    # Each follower's first uncommitted index, by term
    acked = defaultdict[int, dict[str, int]](dict)
    for ack, index in _acks_of_own_term(messages):
        indices = acked[ack.term]
        # The + 1 allows for a commit index that counts from another origin than prev_log_index.
        may_be_committed = index <= commit + 1 or ack.time <= written_at
        if may_be_committed or ack.src in indices:
            continue
        indices[ack.src] = index
        completes_majority = len(indices) == record.options.node_count // 2  # with the leader
        if not completes_majority:
            continue

        received_at = ack.envelope.received_at[0]
        last = last_appends.get(ack.term, ack)
        periods = fault_free_periods(record.history, received_at, last.time)
        if any(len(period) >= MIN_COMMIT_DELAY for period in periods):
            yield violation(
                "commit-stalled",
                [ack.dest],
                [ack, last],
                entry=(ack.term, min(indices.values())),
                holders=sorted([ack.dest, *indices]),
                commit=last.fields["leader_commit"],
                delay=last.time - received_at,
            )


def _acks_of_own_term(messages: Sequence[Message]) -> Iterator[tuple[AppendResult, int]]:
    """Yields the acknowledgements of entries of the leader's term, with the last entry's index.

    They are in order of arrival. Heartbeats do not count: some followers accept them unchecked.
    """
    results = (message for message in messages if isinstance(message, AppendResult))
    acks = [result for result in results if result.success and result.envelope.received_at]
    acks.sort(key=lambda ack: ack.envelope.received_at[0])
    for ack in acks:
        append = ack.append
        if append and append.entries and append.terms.get(append.last_index) == ack.term:
            yield ack, append.last_index


def _check_heartbeats(messages: Sequence[Message]) -> Iterator[Finding]:
    """A leader must send heartbeats to every follower to prevent elections (§5.2)."""
    latest = dict[tuple[str, str], Message]()  # by (src, dest)
    acks = dict[str, AppendResult]()  # each follower's last ack that reached its leader
    append_times = defaultdict[tuple[int, str], list[int]](list)  # by (term, leader)
    for message in messages:
        latest[message.src, message.dest] = message
        if isinstance(message, AppendEntries):
            append_times[message.term, message.src].append(message.time)
        elif isinstance(message, AppendResult) and message.success and message.envelope.received_at:
            acks[message.src] = message
        elif isinstance(message, RequestVote) and message.src in acks:
            ack = acks.pop(message.src)
            append = ack.request
            is_next_term = message.term == ack.term + 1
            if append and append is latest.get((ack.dest, ack.src)) and is_next_term:
                # Until the acknowledgement arrived, the leader may have been waiting for it.
                times = append_times[ack.term, ack.dest]
                times = [time for time in times if time >= ack.envelope.received_at[0]]
                yield from _check_silence(append, message, times)


def _check_silence(append: Message, campaign: Message, times: list[int]) -> Iterator[Finding]:
    """Checks the gap between the last AppendEntries to a follower and that follower's campaign.

    `times` holds the send times of the leader's AppendEntries since it received that follower's
    acknowledgement. The gap is a bug only if the leader kept serving other followers throughout;
    otherwise its process may have stalled.
    """
    silence = campaign.time - append.time
    later = [time for time in times if time > append.time]
    stall = max(end - start for start, end in pairwise([append.time, *later, campaign.time]))
    if len(later) >= MIN_OCCURRENCES and stall < MAX_STALL_FRACTION * silence:
        yield violation(
            "missing-heartbeats",
            [append.src, campaign.src],
            [append, campaign],
            term=campaign.term - 1,
            silence=silence,
            sent=len(later),
        )


def failed_elections(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Explains a cluster that does not serve at the end of its run, if it has no leader."""
    has_stopped = any(outage.details["is_final"] for outage in outages(record))
    is_serving = any(map(is_served, record.history)) and not has_stopped
    lacks_messages = len(messages) < record.journal.count
    if is_serving or lacks_messages or record.options.may_reject_everything:
        return

    led_at = max((message.time for message in messages if _may_be_from_leader(message)), default=0)
    if stopped := _stopped_elections(record, messages, led_at):
        yield stopped
    elif fruitless := _fruitless_elections(record, messages, led_at):
        yield fruitless


def _stopped_elections(record: Record, messages: Sequence[Message], led_at: int) -> Finding | None:
    """Reports a long time without campaigns after `led_at`, when a leader last sent anything."""
    # An opaque message that is not a leader's is a pre-vote.
    requested_at = max(
        message.time
        for message in messages
        if isinstance(message, RequestVote | Opaque) and not _may_be_from_leader(message)
    )
    start = max(led_at, requested_at)
    # A network fault may drop a node's requests, but does not keep the node from sending them.
    quiet = fault_free_periods(record.history, start, messages[-1].time, ignored=NETWORK_FAULTS)
    if not any(len(period) > 2 * MAX_ELECTION_TIMEOUT for period in quiet):
        return None
    details = {"case": "stopped", "requested_at": requested_at, "led_at": led_at or None}
    return Finding("elections-failed", "cause", details=details)


def _fruitless_elections(
    record: Record, messages: Sequence[Message], led_at: int
) -> Finding | None:
    """Reports that nodes campaigned in several terms after `led_at`, while no fault was active."""
    periods = fault_free_periods(record.history, led_at, messages[-1].time)
    campaigns = [
        message
        for message in messages
        if isinstance(message, RequestVote) and message.time > led_at
    ]
    terms = {
        campaign.term
        for campaign in campaigns
        if any(campaign.time in period for period in periods)
    }
    votes = [
        message for message in messages if isinstance(message, VoteResult) and message.term in terms
    ]
    if len(terms) < MIN_FAILED_TERMS or not votes:
        return None

    details = {
        "case": _outcome_of_votes(votes, campaigns),
        "terms": len(terms),
        "first": min(terms),
        "last": max(terms),
        "granted": sum(vote.granted for vote in votes),
    }
    return Finding("elections-failed", "cause", details=details)


def _outcome_of_votes(votes: Sequence[VoteResult], campaigns: Sequence[RequestVote]) -> str:
    if any(vote.granted for vote in votes):
        return "granted"
    candidates = {(campaign.term, campaign.src) for campaign in campaigns}
    if all((vote.term, vote.src) in candidates for vote in votes):
        return "split"
    return "denied"


def _may_be_from_leader(message: Message) -> bool:
    return isinstance(message, AppendEntries | Opaque) and "vote" not in message.type_name


def long_wait(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Yields a note if a voter went a long time without a leader and did not campaign (§5.2).

    This is not a violation, because an implementation may choose a long election timeout.
    """
    wait, end, voter = max(_waits(record, messages), default=(0, 0, ""))
    if wait <= MAX_ELECTION_TIMEOUT or any(node_faults(record.history)):
        return

    start = end - wait
    inbox = (envelope for envelope in record.messages if envelope.dest == voter)
    received = sum(start < time < end for envelope in inbox for time in envelope.received_at)
    if received >= MIN_OCCURRENCES:
        details = {"start": start, "wait": wait, "received": received}
        yield Finding("no-election", "note", [voter], time=end, details=details)


def _waits(record: Record, messages: Sequence[Message]) -> Iterator[tuple[int, int, str]]:
    """Yields (length, end, voter) for each period in which a voter took no part in Raft, in ns."""
    voters = {message.src for message in messages if isinstance(message, RequestVote)}
    # When each voter sent a Raft message or may have heard from a leader, and both ends of the run
    times = {voter: [record.metadata.start, messages[-1].time] for voter in voters}
    for message in messages:
        if type(message) is not Message and message.src in voters:
            times[message.src].append(message.time)
        if isinstance(message, AppendEntries | Opaque) and message.dest in voters:
            times[message.dest] += message.envelope.received_at  # it need not reply to heartbeats

    for voter in voters:
        for start, end in pairwise(sorted(times[voter])):
            yield end - start, end, voter

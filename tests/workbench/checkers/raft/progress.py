"""Rules without which a Raft stands still, or loses its leader, though no answer is wrong."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from workbench.checkers.raft.traffic import (
    AppendEntries,
    AppendResult,
    Message,
    RequestVote,
    violation,
)
from workbench.clock import SECOND
from workbench.model.finding import Finding
from workbench.model.history import node_faults
from workbench.model.record import Record

RPCS = "request_vote", "append_entries"
MESSAGES_OF_A_HABIT = 10  # fewer may be an accident
MAX_ELECTION_TIMEOUT = 5 * SECOND  # the tutorial's longest one is shorter
MAX_STALL_SHARE = 1 / 4  # of a follower's silence, in which the leader sent nothing to anyone


def violations(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Yields the violations of the rules that Raft needs to make progress."""
    yield from _check_retries(messages)
    yield from _check_next_index(messages)
    if not any(node_faults(record.history)):  # a kill or a pause explains any silence
        yield from _check_heartbeats(messages)


def _check_retries(messages: Sequence[Message]) -> Iterator[Finding]:
    """After a refusal, a leader sends earlier entries (5.3), or a snapshot."""
    # By leader and follower: refusals of one index. Each arrived before the next try left.
    streaks = defaultdict[tuple[str, str], list[AppendResult]](list)
    last_try = dict[tuple[str, str], tuple[int, int]]()  # its term and its previous index
    for result in messages:
        if result.is_snapshot:
            streaks[result.src, result.dest].clear()
        if not (isinstance(result, AppendResult) and result.append and result.envelope.received_at):
            continue
        append, link = result.append, (result.dest, result.src)
        streak, this_try = streaks[link], (append.term, append.prev_index)
        is_refusal = result.success is False and not result.has_excuse
        if not is_refusal or last_try.get(link) != this_try:
            streak.clear()
        last_try[link] = this_try
        knew_last_refusal = not streak or streak[-1].envelope.received_at[0] < append.time
        if is_refusal and append.entries and knew_last_refusal:
            streak.append(result)
            if len(streak) == MESSAGES_OF_A_HABIT:
                yield violation(
                    "no-backtracking",
                    link,
                    [streak[0], append, result],
                    entry=append.prev_index,
                    attempts=len(streak),
                )


def _check_next_index(messages: Sequence[Message]) -> Iterator[Finding]:
    """The terms in a log never fall, so no entry comes before one of term 0."""
    appends = [message for message in messages if isinstance(message, AppendEntries)]
    starts = (append.prev_index for append in appends if append.prev_term == 0)
    start = min(starts, default=-math.inf)
    for append in appends:
        if append.prev_index < start and append.prev_term > 0:
            nodes, index = [append.src, append.dest], append.prev_index
            yield violation("next-index-underflow", nodes, [append], index=index, start=start)


def _check_heartbeats(messages: Sequence[Message]) -> Iterator[Finding]:
    """A leader sends heartbeats to each follower, so that none campaigns (5.2)."""
    latest = dict[tuple[str, str], Message]()  # by sender and receiver
    acks = dict[str, AppendResult]()  # by follower: the last one that reached its leader
    append_times = defaultdict[tuple[int, str], list[int]](list)  # by term and leader
    for message in messages:
        latest[message.src, message.dest] = message
        if isinstance(message, AppendEntries):
            append_times[message.term, message.src].append(message.time)
        elif isinstance(message, AppendResult) and message.success and message.envelope.received_at:
            acks[message.src] = message
        elif isinstance(message, RequestVote) and (ack := acks.pop(message.src, None)):
            append, is_next_term = ack.request, message.term == ack.term + 1
            if append and append is latest.get((ack.dest, ack.src)) and is_next_term:
                yield from _check_silence(append, message, append_times[ack.term, ack.dest])


def _check_silence(append: Message, campaign: Message, times: list[int]) -> Iterator[Finding]:
    """A follower campaigns after its leader's last append. `times` are of all the leader's appends.

    The leader is accused only if it served others all the while: else it may have stalled.
    """
    silence, later = campaign.time - append.time, [time for time in times if time > append.time]
    stall = max(end - start for start, end in pairwise([append.time, *later, campaign.time]))
    if len(later) >= MESSAGES_OF_A_HABIT and stall < MAX_STALL_SHARE * silence:
        yield violation(
            "missing-heartbeats",
            [append.src, campaign.src],
            [append, campaign],
            term=campaign.term - 1,
            silence=silence,
            sent=len(later),
        )


def long_wait(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Notes the longest time in which a voter had no leader, but did not campaign (5.2).

    That breaks no rule, since a Raft may have a long election timeout.
    """
    voters = {message.src for message in messages if isinstance(message, RequestVote)}
    times = {voter: [record.metadata.start] for voter in voters}  # when each took part
    for message in messages:
        takes_part = message.is_snapshot or message.envelope.type.startswith(RPCS)
        if takes_part and message.src in voters:
            times[message.src].append(message.time)
    waits = [(end - start, end, voter) for voter in voters for start, end in pairwise(times[voter])]
    wait, end, voter = max(waits, default=(0, 0, ""))
    if wait <= MAX_ELECTION_TIMEOUT or any(node_faults(record.history)):
        return
    arrivals = [time for sent in record.messages if sent.dest == voter for time in sent.received_at]
    count = sum(end - wait < time < end for time in arrivals)
    if count >= MESSAGES_OF_A_HABIT:
        details = {"wait": wait, "received": count}
        yield Finding("no-election", "note", [voter], time=end, details=details)

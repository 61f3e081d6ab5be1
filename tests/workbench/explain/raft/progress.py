"""Rules without which a Raft stands still, or loses its leader, though no answer is wrong."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise

from ...clock import SECOND
from ...files import life
from ...files.finding import Finding
from ...run.record import Record
from .traffic import Message, breach

OFTEN = 10  # messages that show a habit, and no accident
LONG = 5 * SECOND  # more than the tutorial's longest election timeout
STEADY = 1 / 4  # longest part of a silence in which the leader sent nothing to others either


def breaches(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Yields the rules that the messages break."""
    yield from _never_back(messages)
    yield from _too_far_back(messages)
    if not any(life.changes(record.history)):  # a kill or a pause explains any silence
        yield from _no_heartbeats(messages)


def _never_back(messages: Sequence[Message]) -> Iterator[Finding]:
    """After a refusal, a leader sends earlier entries (5.3), or a snapshot."""
    # By leader and follower: refusals of one index. Each arrived before the next try left.
    rows = defaultdict[tuple[str, str], list[Message]](list)
    tried = dict[tuple[str, str], tuple[int, int]]()  # the term and the index of each row
    for message in messages:
        sent, append = message.sent, message.request
        if "snapshot" in sent.type:
            rows[sent.src, sent.dest].clear()
        if not (append and append.log and append.term == message.term and sent.received):
            continue
        row, start = rows[sent.dest, sent.src], (append.term, append.before)
        is_refused = message.body.get("success") is False and not message.has_excuse
        if not is_refused or tried.get((sent.dest, sent.src)) != start:
            row.clear()
        tried[sent.dest, sent.src] = start
        is_informed = not row or row[-1].sent.received[0] < append.sent.sent
        if is_refused and append.body["entries"] and is_informed:
            row.append(message)
            if len(row) == OFTEN:
                yield breach(
                    "a_leader_goes_back_after_a_refusal",
                    f"{sent.dest} tried {OFTEN} times to send what comes after entry "
                    f"{append.before}, and {sent.src} refused it each time",
                    "after a refusal, decrease next_index, and send earlier entries (section 5.3)",
                    row[0].sent, append.sent, sent,
                )  # fmt: skip


def _too_far_back(messages: Sequence[Message]) -> Iterator[Finding]:
    """The terms in a log never fall, so no entry comes before one of term 0."""
    appends = [message for message in messages if message.log]
    starts = (append.before for append in appends if append.log[append.before] == 0)
    start = min(starts, default=-math.inf)
    for append in appends:
        if append.before < start and append.log[append.before] > 0:
            yield breach(
                "next_index_stays_in_the_log",
                f"{append.sent.src} sent {append.sent.dest} prev_log_index {append.before}, but "
                f"the logs begin at {start}",
                "several refusals may be of one entry: set next_index from the index that was "
                "refused, and do not decrease it for each refusal", append.sent,
            )  # fmt: skip


def _no_heartbeats(messages: Sequence[Message]) -> Iterator[Finding]:
    """A leader sends heartbeats to each follower, so that none campaigns (5.2)."""
    latest = dict[tuple[str, str], Message]()  # by sender and receiver
    acks = dict[str, Message]()  # by follower: the last acknowledgement that reached its leader
    times = defaultdict[tuple[int, str], list[int]](list)  # by term and leader: of its appends
    for message in messages:
        sent = message.sent
        latest[sent.src, sent.dest] = message
        if message.log:
            times[message.term, sent.src].append(sent.sent)
        elif message.kind == "append_entries_res" and message.body["success"] and sent.received:
            acks[sent.src] = message
        elif message.kind == "request_vote" and (ack := acks.pop(sent.src, None)):
            leader, append = ack.sent.dest, ack.request
            if not append or append is not latest[leader, sent.src] or message.term != ack.term + 1:
                continue
            start, silence = append.sent.sent, sent.sent - append.sent.sent
            others = [time for time in times[ack.term, leader] if time > start]
            longest = max(after - before for before, after in pairwise([start, *others, sent.sent]))
            if len(others) >= OFTEN and longest < STEADY * silence:
                yield breach(
                    "each_follower_gets_heartbeats",
                    f"{leader} led term {ack.term}, but sent {sent.src} nothing for "
                    f"{silence / SECOND:.1f} s, while it sent others {len(others):,} messages; "
                    f"then {sent.src} asked for votes",
                    "send each follower heartbeats, also while another one gets entries (section "
                    "5.2)", append.sent, sent,
                )  # fmt: skip


def long_wait(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """Notes the longest time in which a voter had no leader, but did not campaign (5.2).

    That breaks no rule, since a Raft may have a long election timeout.
    """
    voters = {message.sent.src for message in messages if message.kind == "request_vote"}
    times = {voter: [record.facts.start] for voter in voters}  # when each took part
    for sent in (message.sent for message in messages):
        if sent.src in voters and sent.type.startswith(("request_vote", "append_entries")):
            times[sent.src].append(sent.sent)
    waits = [(end - start, end, voter) for voter in voters for start, end in pairwise(times[voter])]
    wait, end, voter = max(waits, default=(0, 0, ""))
    arrivals = [time for sent in record.messages if sent.dest == voter for time in sent.received]
    count = sum(end - wait < time < end for time in arrivals)
    if wait > LONG and count >= OFTEN and not any(life.changes(record.history)):
        yield Finding(
            f"For {wait / SECOND:.1f} s, {voter} neither answered a leader nor asked for votes, "
            f"while it got {count:,} other messages.",
            "In figure 2, only the leader's messages and a granted vote reset the election timer.",
            "note", voter, end,
        )  # fmt: skip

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
PATIENT = 5  # a wait that is so many times as long as another one is no chance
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
    """Notes that a node without a leader has waited much longer than at other times (5.2).

    That breaks no rule, since a Raft may change its election timeout.
    """
    # By node: its campaigns, and the messages which show that it has reset its timer
    resets, campaigns = defaultdict[str, list[Message]](list), set[tuple[int, str]]()
    for message in messages:
        campaign = message.term, message.sent.src
        if message.kind == "request_vote" and campaign not in campaigns:
            campaigns.add(campaign)
        elif not (message.kind.startswith("append_entries") or message.body.get("vote_granted")):
            continue
        resets[message.sent.src].append(message)
    waits = [(end.sent.sent - start.sent.sent, start, end) for sent in resets.values()
             for start, end in pairwise(sent) if end.kind == "request_vote"]  # fmt: skip
    timeouts = [wait for wait, start, _ in waits if start.kind == "request_vote"]
    has_pre_votes = not all(message.kind for message in messages)
    if not timeouts or has_pre_votes or any(life.changes(record.history)):
        return
    longest, start, end = max(waits, key=lambda wait: wait[0])
    node, since, until = end.sent.src, start.sent.sent, end.sent.sent
    count = sum(since < time < until
                for sent in record.messages if sent.dest == node for time in sent.received)
    if longest > PATIENT * min(timeouts) and count >= OFTEN:
        yield Finding(
            f"{node} heard no leader for {longest / SECOND:.1f} s before it asked for votes, and "
            f"got {count:,} other messages meanwhile. The shortest election timeout was "
            f"{min(timeouts) / SECOND:.1f} s.",
            "In figure 2, only the leader's messages and a granted vote reset the election timer.",
            "note", node, until, messages=(start.sent.id, end.sent.id),
        )  # fmt: skip

"""A node keeps the entries that it has (5.3), and votes only for a log that has as much (5.4.1)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workbench.checkers.raft.elections import Elections
from workbench.checkers.raft.knowledge import Copy, Knowledge
from workbench.checkers.raft.traffic import (
    UNKNOWN_INDEX,
    AppendEntries,
    AppendResult,
    EntryId,
    Message,
    RequestVote,
    VoteResult,
    violation,
)
from workbench.model.finding import Finding


class LogEnd(NamedTuple):
    """The last entry that a node certainly has."""

    proof: Message  # the node's request for votes, or its acknowledgement
    last: EntryId  # with the index that a request for votes would give it
    acked: EntryId | None = None  # with the index of an append, if the node has acknowledged it
    late_append: AppendEntries | None = None  # one that came after the proof, and ends earlier


class FollowerLogs:
    """Notes the end of each node's log, and forgets it when a leader may have replaced it."""

    def __init__(
        self, knowledge: Knowledge, elections: Elections, origin: int, messages: Sequence[Message]
    ) -> None:
        self._knowledge, self._elections, self._origin = knowledge, elections, origin
        self._index_shift = _index_shift(messages)
        self._checks_heartbeats = _checks_heartbeats(messages)
        self._ends: dict[str, LogEnd] = {}  # by node
        self._continued: dict[AppendEntries, LogEnd | None] = {}  # the end that an append fits

    def send(self, message: Message) -> Iterator[Finding]:
        if isinstance(message, RequestVote):
            yield from self._campaign(message)
        elif isinstance(message, VoteResult):
            if campaign := self._elections.campaign_backed_by(message):
                yield from self._check_vote(message, campaign)
        elif isinstance(message, AppendResult) and (append := message.append):
            tells_of_log = append.entries or self._checks_heartbeats
            if tells_of_log and message.success is True:
                self._acknowledge(message, append)
            elif tells_of_log and message.success is False:
                yield from self._check_refusal(message, append)

    def receive(self, message: Message) -> None:
        if message.is_snapshot:
            self._ends.pop(message.dest, None)
        elif isinstance(message, AppendEntries) and message.dest in self._ends:
            self._take_entries(message, self._ends[message.dest])

    def _is_in_latest_term(self, message: Message) -> bool:
        """Returns whether the sender cannot have heard of a later term than the message's."""
        return self._knowledge.terms[message.src] == message.term

    def _campaign(self, request: RequestVote) -> Iterator[Finding]:
        """A candidate votes for itself, and tells where its log ends."""
        if self._elections.campaigns[request.term, request.src] is not request:
            return
        yield from self._check_vote(request, request)
        if self._is_in_latest_term(request) and request.term not in self._elections.first_appends:
            self._ends[request.src] = LogEnd(request, request.last_entry)

    def _check_vote(self, vote: Message, campaign: RequestVote) -> Iterator[Finding]:
        """A node votes only for a log that is at least as up to date as its own."""
        voter, end = vote.src, self._ends.get(vote.src)
        if not end or end.proof.term >= campaign.term or campaign.last_entry >= end.last:
            return
        has_restarted = self._knowledge.has_restarted(end.proof, vote)
        if end.acked or not has_restarted:  # a crash may lose unacknowledged entries
            yield violation(
                "election-restriction",
                [voter, campaign.src],
                [end.proof, campaign, vote],
                case="log-shrank" if voter == campaign.src else "outdated-candidate",
                entry=end.last,
                candidate_entry=campaign.last_entry,
                restarted=has_restarted,
            )

    def _take_entries(self, append: AppendEntries, end: LogEnd) -> None:
        """A leader's entries arrive at a follower, which may have to remove others."""
        is_same_term = append.term == end.proof.term
        if append.term > end.proof.term or (is_same_term and not end.acked):
            del self._ends[append.dest]
        elif end.acked == (append.prev_term, append.prev_index):
            copy = self._knowledge.copies.get((append.src, append.dest), Copy(append.term))
            has_no_more = (copy.term, copy.last_index) == (append.term, append.prev_index)
            self._continued[append] = end if has_no_more else None
        if is_same_term and end.acked and append.last_index < end.acked.at:
            self._ends[append.dest] = end._replace(late_append=append)

    def _acknowledge(self, ack: AppendResult, append: AppendEntries) -> None:
        """A follower has the entries that it acknowledges.

        It may have taken only some of them. Then a number in its reply says how far it got.
        """
        limits = (number - 1 for number in ack.details if type(number) is int)
        index = min([append.last_index, *limits])
        if index > self._origin and index in append.terms and self._is_in_latest_term(ack):
            acked, old = EntryId(append.terms[index], index), self._ends.get(ack.src)
            if not old or not old.acked or (old.proof.term, old.acked) < (ack.term, acked):
                last = EntryId(acked.term, index + self._index_shift)
                self._ends[ack.src] = LogEnd(ack, last, acked)

    def _check_refusal(self, refusal: AppendResult, append: AppendEntries) -> Iterator[Finding]:
        """A follower keeps what it got from a leader, so it never refuses what comes after it."""
        end = self._continued.get(append)
        if not end or not self._is_in_latest_term(refusal):
            return
        may_have_other_reason = (
            refusal.has_excuse
            or self._knowledge.has_restarted(end.proof, refusal)
            or len(append.envelope.received_at) > 1
        )
        if not may_have_other_reason:
            proof = [*filter(None, [end.proof, end.late_append]), append, refusal]
            is_late = bool(end.late_append)
            yield violation("no-truncation", [refusal.src], proof, entry=end.acked, late=is_late)


def _checks_heartbeats(messages: Sequence[Message]) -> bool:
    """Returns whether heartbeats were both accepted and refused. Some Rafts answer all alike."""
    results = (result for result in messages if isinstance(result, AppendResult))
    of_heartbeats = (result for result in results if result.append and not result.append.entries)
    return {bool(result.success) for result in of_heartbeats} == {True, False}


def _index_shift(messages: Sequence[Message]) -> float:
    """Returns how much greater indices are in requests for votes than in appends, if that shows.

    The first entry of a leader's term comes right after its last one when it asked for votes.
    """
    last_indices, shifts = dict[tuple[int, str], float](), set[float]()
    for request in messages:
        if isinstance(request, RequestVote):
            last_indices[request.term, request.src] = request.last_entry.at
    for append in messages:
        if isinstance(append, AppendEntries) and (append.term, append.src) in last_indices:
            for index, term in append.terms.items():
                if append.terms.get(index - 1, term) < term == append.term:
                    shifts.add(last_indices[append.term, append.src] - (index - 1))
    return shifts.pop() if len(shifts) == 1 else UNKNOWN_INDEX

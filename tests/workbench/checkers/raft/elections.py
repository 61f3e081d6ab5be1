"""Leader election (§5.2): one vote per node and term, and one leader, elected by a majority."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from workbench.checkers.raft.messages import (
    AppendEntries,
    Message,
    Opaque,
    RequestVote,
    VoteResult,
    violation,
)
from workbench.model.finding import Finding
from workbench.model.history import fault_events, node_faults
from workbench.model.record import Record


class Delivered(NamedTuple):
    """How much of a leader's log has been delivered to a follower."""

    term: int  # the leader's term
    last_index_in_term: float = -math.inf  # the highest index of an entry created in that term
    last_index: float = -math.inf
    entries_sent_at: int = 0  # the send time (ns) of the latest entries that were delivered


class Knowledge:
    """Upper bounds on what each node can know, given the messages that it has received."""

    def __init__(self, record: Record) -> None:
        changes = node_faults(record.history)
        self._restarts = [(time, node) for time, node, change in changes if change == "started"]
        self.latest_term = defaultdict[str, int](int)  # by node
        self.delivered: dict[tuple[str, str], Delivered] = {}  # by (leader, follower)

    def on_send(self, message: Message) -> None:
        self.latest_term[message.src] = max(self.latest_term[message.src], message.term)

    def on_receive(self, message: Message) -> None:
        # Any message, even of an unknown type, could reveal the latest term that its sender knows.
        terms = self.latest_term
        terms[message.dest] = max(terms[message.dest], terms[message.src])
        if isinstance(message, AppendEntries):
            self._deliver(message)
        elif isinstance(message, Opaque) and message.may_carry_entries:
            everything = Delivered(terms[message.src], math.inf, math.inf, message.time)
            self.delivered[message.src, message.dest] = everything

    def _deliver(self, append: AppendEntries) -> None:
        link = append.src, append.dest
        old = self.delivered.get(link)
        if not old or old.term < append.term:
            old = Delivered(append.term)
        if old.term == append.term:
            # An entry whose term is unknown could be from the current term.
            indices = range(append.prev_index, append.last_index + 1)
            in_term = [at for at in indices if append.terms.get(at, append.term) == append.term]
            self.delivered[link] = Delivered(
                append.term,
                last_index_in_term=max([old.last_index_in_term, *in_term]),
                last_index=max(old.last_index, append.last_index),
                entries_sent_at=max(old.entries_sent_at, append.time if append.entries else 0),
            )

    def restarted_between(self, earlier: Message, later: Message) -> bool:
        """Returns whether the sender of two messages restarted between them."""
        restarts = (time for time, node in self._restarts if node == later.src)
        return any(earlier.time < time < later.time for time in restarts)


class Elections:
    """Tracks the candidates, votes and leader of each term."""

    def __init__(self, knowledge: Knowledge) -> None:
        self._knowledge = knowledge
        self.voters = set[str]()  # nodes that have campaigned or voted; the rest may be learners
        # Each candidate's first RequestVote, by (term, candidate).
        self.campaigns: dict[tuple[int, str], RequestVote] = {}
        # The first AppendEntries of each term, whose sender is that term's leader.
        self.first_appends: dict[int, AppendEntries] = {}
        self._latest_campaign_term: dict[str, int] = {}  # by candidate
        self._votes_cast: dict[tuple[int, str], tuple[str, Message]] = {}  # by (term, voter)
        # How often each voter's vote arrived before the candidate acted as leader, by (term,
        # candidate). The count is 0 if a message only may have been such a vote.
        self._votes_received = defaultdict[tuple[int, str], Counter[str]](Counter)
        # The (term, node) of each Opaque message that may elect, for its sender and its receiver.
        self._opaque_terms = set[tuple[int, str]]()

    def on_send(self, message: Message) -> Iterator[Finding]:
        if isinstance(message, RequestVote):
            self.campaigns.setdefault((message.term, message.src), message)
            self._latest_campaign_term[message.src] = message.term
            self.voters.add(message.src)
        elif isinstance(message, VoteResult) and message.granted:
            self.voters.add(message.src)
            if self.campaign_voted_for(message):
                yield from self._check_single_vote(message, message.dest)
        elif isinstance(message, AppendEntries):
            yield from self._check_single_leader(message)
        elif isinstance(message, Opaque) and message.may_elect:
            term = message.fields["term"]
            self._opaque_terms |= {(term, message.src), (term, message.dest)}

    def on_receive(self, message: Message) -> None:
        is_grant = isinstance(message, VoteResult) and message.granted
        if not (is_grant or isinstance(message, Opaque)):
            return

        candidate = message.dest
        if message.request:
            terms = {message.request.term}
        else:
            # Without in_reply_to, count the vote both for the term that it carries and for the term
            # of the candidate's latest campaign.
            terms = {message.term, self._latest_campaign_term.get(candidate, message.term)}
        for term in terms:
            if self.leader(term) != candidate:
                is_certain = is_grant and term == message.term
                self._votes_received[term, candidate][message.src] += 1 if is_certain else 0

    def leader(self, term: int) -> str | None:
        return self.first_appends[term].src if term in self.first_appends else None

    def campaign_voted_for(self, vote: VoteResult) -> RequestVote | None:
        """Returns the RequestVote that a vote grants; None if the vote is denied or ambiguous."""
        term = vote.request.term if vote.request else self._latest_campaign_term.get(vote.dest)
        is_certain = vote.granted and term == vote.term
        return self.campaigns.get((vote.term, vote.dest)) if is_certain else None

    def _check_single_vote(self, vote: Message, candidate: str) -> Iterator[Finding]:
        """A node votes for at most one candidate per term."""
        voter, term = vote.src, vote.term
        first_choice, first_vote = self._votes_cast.setdefault((term, voter), (candidate, vote))
        if first_choice != candidate:
            restarted = self._knowledge.restarted_between(first_vote, vote)
            yield violation(
                "vote-persisted" if restarted else "vote-once",
                [voter, first_choice, candidate],
                [first_vote, vote],
                term=term,
            )

    def _check_single_leader(self, append: AppendEntries) -> Iterator[Finding]:
        """Election Safety: at most one leader is elected per term."""
        leader, term = append.src, append.term
        first = self.first_appends.setdefault(term, append)
        if first.src != leader:
            yield self._two_leaders(first, append)
        if first is not append:
            return

        if campaign := self.campaigns.get((term, leader)):
            yield from self._check_majority(campaign, append)
        elif self._needed_election(leader, term):
            yield violation("majority-vote", [leader], [append], case="unelected", term=term)

    def _two_leaders(self, first: AppendEntries, second: AppendEntries) -> Finding:
        """Reports two leaders of one term, and names one that campaigned but lacked a majority."""
        term = first.term
        leaders = [first.src, second.src]
        finding = violation("election-safety", leaders, [first, second], term=term)
        for leader in leaders:
            if (term, leader) in self.campaigns and (minority := self._minority(leader, term)):
                return finding.with_details(case="minority", **minority)
        return finding

    def _needed_election(self, leader: str, term: int) -> bool:
        """Whether a node that sent no RequestVote in a term cannot be its rightful leader.

        It can if it is the only voter, if it is the first leader and so may be fixed in advance, or
        if it may have been elected by messages that the checker cannot interpret.
        """
        terms = [*self.first_appends, *(campaign.term for campaign in self.campaigns.values())]
        has_other_voters = bool(self.voters - {leader})
        has_earlier_term = min(terms) < term
        return has_other_voters and has_earlier_term and (term, leader) not in self._opaque_terms

    def _check_majority(self, campaign: RequestVote, append: AppendEntries) -> Iterator[Finding]:
        """A candidate becomes leader only with votes from a majority."""
        leader, term = append.src, append.term
        if minority := self._minority(leader, term):
            yield violation("majority-vote", [leader], [campaign, append], term=term, **minority)
            return
        votes = {leader, *self._votes_received[term, leader]}
        is_bare_majority = len(votes) == len(self.voters) // 2 + 1
        if is_bare_majority:
            yield from self._check_single_vote(append, leader)  # it must have counted its own vote

    def _minority(self, leader: str, term: int) -> dict[str, Any] | None:
        """Returns the evidence that a leader lacked a majority, or None if it may have had one."""
        received = self._votes_received[term, leader]
        votes = {leader, *received}
        if 2 * len(votes) > len(self.voters):
            return None
        return {
            "leader": leader,
            "votes": sorted(votes),
            "others": sorted(self.voters - votes),
            "repeated": sorted(voter for voter, times in received.items() if times > 1),
        }


def decreased_terms(record: Record, messages: Sequence[Message]) -> Iterator[Finding]:
    """A node's term must survive a restart (Figure 2), unless the nemesis damages its files.

    Without a restart, a lower term proves nothing: threads may print their messages out of order,
    and a node may retry an old request.
    """
    first_damaged_at: dict[str, int] = {}
    for event in fault_events(record.history):
        if event.fault == "corrupt" and event.is_start:
            for node in event.node_changes():
                first_damaged_at.setdefault(node, event.time)

    knowledge = Knowledge(record)
    highest: dict[str, Message] = {}  # each node's first message of its highest term
    for message in _with_own_term(messages):
        node = message.src
        earlier = highest.get(node)
        if not earlier or message.term > earlier.term:
            highest[node] = message
        elif (
            message.term < earlier.term
            and message.time < first_damaged_at.get(node, math.inf)
            and knowledge.restarted_between(earlier, message)
        ):
            yield violation(
                "term-decreased",
                [node],
                [earlier, message],
                term=earlier.term,
                later_term=message.term,
            )


def _with_own_term(messages: Sequence[Message]) -> Iterator[Message]:
    """Yields the messages that carry their sender's current term.

    Some implementations reject a request with that request's term, so rejections count only if some
    reply of their type has a higher term than its request.
    """
    types: set[type[Message]] = {RequestVote, AppendEntries}
    for reply in messages:
        request = reply.request
        if isinstance(request, RequestVote | AppendEntries) and reply.term > request.term:
            types.add(type(reply))

    for message in messages:
        has_term = message.term > 0  # 0 is the default
        is_acceptance = message.fields["success"] or message.fields.get("vote_granted")
        if has_term and (is_acceptance or type(message) in types):
            yield message

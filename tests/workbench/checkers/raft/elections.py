"""The rules of elections (section 5.2): one vote in a term, and one leader with a majority."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from workbench.checkers.raft.knowledge import Knowledge
from workbench.checkers.raft.traffic import (
    AppendEntries,
    Message,
    RequestVote,
    VoteResult,
    violation,
)
from workbench.model.finding import Finding


class Elections:
    """Notes who campaigns, votes and leads in each term."""

    def __init__(self, knowledge: Knowledge) -> None:
        self._knowledge = knowledge
        self.voters = set[str]()  # the nodes that have campaigned; others may be learners
        self.campaigns: dict[tuple[int, str], RequestVote] = {}  # by term and candidate: the first
        self.first_appends: dict[int, AppendEntries] = {}  # by term; the sender is its leader
        self._campaign_terms: dict[str, int] = {}  # by candidate: the latest one
        self._votes: dict[tuple[int, str], tuple[str, Message]] = {}  # by term and voter: for whom
        self._backers = defaultdict[tuple[int, str], set[str]](set)  # by term and candidate

    def send(self, message: Message) -> Iterator[Finding]:
        if isinstance(message, RequestVote):
            self.campaigns.setdefault((message.term, message.src), message)
            self._campaign_terms[message.src] = message.term
            self.voters.add(message.src)
        elif isinstance(message, VoteResult) and self.campaign_backed_by(message):
            yield from self._check_vote(message, message.dest)
        elif isinstance(message, AppendEntries):
            yield from self._check_leader(message)

    def receive(self, message: Message) -> None:
        """A vote that names no request may count in its own term, or in the latest campaign."""
        if isinstance(message, VoteResult) and message.granted:
            request, candidate = message.request, message.dest
            latest_term = self._campaign_terms.get(candidate, message.term)
            for term in [request.term] if request else [message.term, latest_term]:
                self._backers[term, candidate].add(message.src)

    def campaign_backed_by(self, vote: VoteResult) -> RequestVote | None:
        """Returns the campaign that gets this vote; None if it is refused, or if that is unsure.

        A vote of raft.py has the field `granted`. It names no request, but its term is reliable.
        """
        is_of_term = vote.request.term == vote.term if vote.request else "granted" in vote.body
        is_certain = vote.granted is True and is_of_term
        return self.campaigns.get((vote.term, vote.dest)) if is_certain else None

    def _check_vote(self, vote: Message, candidate: str) -> Iterator[Finding]:
        """A node votes once in a term."""
        voter, term = vote.src, vote.term
        first_choice, first_vote = self._votes.setdefault((term, voter), (candidate, vote))
        if first_choice != candidate:
            has_restarted = self._knowledge.has_restarted(first_vote, vote)
            yield violation(
                "vote-persisted" if has_restarted else "vote-once",
                [voter, first_choice, candidate],
                [first_vote, vote],
                term=term,
            )

    def _check_leader(self, append: AppendEntries) -> Iterator[Finding]:
        """A term has one leader."""
        first = self.first_appends.setdefault(append.term, append)
        if first.src != append.src:
            leaders, proof = [first.src, append.src], [first, append]
            yield violation("vote-once", leaders, proof, case="two-leaders", term=append.term)
        elif first is append and (campaign := self.campaigns.get((append.term, append.src))):
            yield from self._check_majority(campaign, append)

    def _check_majority(self, campaign: RequestVote, append: AppendEntries) -> Iterator[Finding]:
        """A leader has the votes of a majority."""
        leader, term = append.src, append.term
        backers, majority = {leader, *self._backers[term, leader]}, len(self.voters) // 2 + 1
        if len(backers) < majority:
            yield violation(
                "majority-vote",
                [leader],
                [campaign, append],
                term=term,
                votes=sorted(backers),
                others=sorted(self.voters - backers),
            )
        elif len(backers) == majority:  # so it has counted its own vote
            yield from self._check_vote(append, leader)

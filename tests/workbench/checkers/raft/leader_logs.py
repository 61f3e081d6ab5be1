"""Log Matching (section 5.3): logs are equal up to an entry that they share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from workbench.checkers.raft.traffic import AppendEntries, EntryId, Message, violation
from workbench.model.finding import Finding


class Sighting(NamedTuple):
    """The term of an entry, and the first message that showed it."""

    term: int
    proof: AppendEntries


class LeaderLogs:
    """Rebuilds the log of each term's leader from the parts that it sends."""

    def __init__(self, origin: int) -> None:
        self.origin = origin  # the index before the first entry
        self.logs = defaultdict[int, dict[int, Sighting]](dict)  # by term, then by index
        self._predecessors: dict[EntryId, Sighting] = {}

    def send(self, append: Message) -> Iterator[Finding]:
        if not isinstance(append, AppendEntries):
            return
        if append.term not in self.logs:  # it inherits the log in which its last entry was made
            inherited = self.logs.get(append.prev_term, {}).items()
            self.logs[append.term] = {at: seen for at, seen in inherited if at <= append.prev_index}
        for index, term in append.terms.items():
            if index > self.origin:
                yield from self._check_term(append, index, term)
            if index - 1 > self.origin and index - 1 in append.terms:
                yield from self._check_predecessor(append, index, term)

    def _check_term(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """A leader never changes its own entries."""
        first = self.logs[append.term].setdefault(index, Sighting(term, append))
        if first.term != term and first.proof.term == append.term:
            yield violation(
                "log-matching",
                [append.src],
                [first.proof, append],
                case="changed-term",
                entry=EntryId(first.term, index),
                term=term,
            )

    def _check_predecessor(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """An entry follows the same entry in all logs."""
        entry, term_before = EntryId(term, index), append.terms[index - 1]
        first = self._predecessors.setdefault(entry, Sighting(term_before, append))
        if first.term != term_before:
            yield violation(
                "log-matching",
                [first.proof.src, append.src],
                [first.proof, append],
                case="different-predecessors",
                entry=entry,
                term=first.term,
                other_term=term_before,
            )

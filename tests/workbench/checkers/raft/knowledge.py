"""The terms and entries that each node may know, judged by the messages that have reached it.

These are upper bounds. A rule accuses a node only if it cannot have known enough.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from workbench.checkers.raft.traffic import AppendEntries, Message
from workbench.model.history import node_faults
from workbench.model.record import Record


class Copy(NamedTuple):
    """The part of a leader's log that has reached a follower."""

    term: int  # the leader's
    last_of_term: int = 0  # the last index of an entry of this term
    last_index: int = 0


class Knowledge:
    """Sees each message leave and arrive."""

    def __init__(self, record: Record) -> None:
        changes = node_faults(record.history)
        self._starts = [(time, node) for time, node, change in changes if change == "started"]
        self.terms = defaultdict[str, int](int)  # by node: the latest term that it may know
        self.copies: dict[tuple[str, str], Copy] = {}  # by leader and follower

    def send(self, message: Message) -> None:
        self.terms[message.src] = max(self.terms[message.src], message.term)

    def receive(self, message: Message) -> None:
        # Any message may tell all that its sender knows.
        self.terms[message.dest] = max(self.terms[message.dest], self.terms[message.src])
        if isinstance(message, AppendEntries):
            self._extend_copy(message)

    def _extend_copy(self, append: AppendEntries) -> None:
        link = append.src, append.dest
        copy = self.copies.get(link)
        if not copy or copy.term < append.term:
            copy = Copy(append.term)
        if copy.term == append.term:
            of_term = [index for index, term in append.terms.items() if term == append.term]
            self.copies[link] = Copy(
                append.term,
                last_of_term=max([copy.last_of_term, *of_term]),
                last_index=max(copy.last_index, append.last_index),
            )

    def has_restarted(self, earlier: Message, later: Message) -> bool:
        """Returns whether the sender of two messages was killed, and started, between them."""
        starts = (time for time, node in self._starts if node == later.src)
        return any(earlier.time < time < later.time for time in starts)

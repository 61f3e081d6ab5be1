"""The rules of commits (section 5.4): a client hears of success only when its entry is committed,
and each later leader has that entry."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from workbench.checkers.raft.elections import Elections
from workbench.checkers.raft.knowledge import Copy, Knowledge
from workbench.checkers.raft.leader_logs import LeaderLogs
from workbench.checkers.raft.traffic import (
    AppendEntries,
    AppendResult,
    EntryId,
    Message,
    violation,
)
from workbench.model.finding import Finding

NAME = re.compile(r'"([cn]\d+)"')  # of a client or a node, in JSON


class Answer(NamedTuple):
    """A leader's reply that a write is done."""

    term: int  # the leader's
    reply: Message


class Commits:
    """Follows each write from its request, by way of its entry, to the leader's answer."""

    def __init__(self, knowledge: Knowledge, elections: Elections, leaders: LeaderLogs) -> None:
        self._knowledge, self._elections, self._leaders = knowledge, elections, leaders
        # The followers' copies, as far as leaders may know them
        self._reports: dict[Message, Copy | None] = {}  # by acknowledgement: what it may tell
        self._copies = defaultdict[int, dict[str, Copy]](dict)  # by term, then by follower
        self._safe_index = defaultdict[int, int](int)  # by the number of followers that have it
        # Writes
        self._requests: dict[str, Message | None] = {}  # by sender and body; None if it came twice
        self._seen_entries = set[EntryId]()
        self._places: dict[Message, tuple[int, int]] = {}  # by request: index and term of its entry
        self._answers: dict[Message, Answer] = {}  # by request
        self._committed: dict[int, tuple[int, Answer]] = {}  # by index: the entry's term, and proof

    def send(self, message: Message) -> Iterator[Finding]:
        if isinstance(message, AppendEntries):
            for index, term in message.terms.items():
                yield from self._check_kept(message, index, term)
                yield from self._place_entry(message, index, term)
        elif isinstance(message, AppendResult):
            self._reports[message] = self._knowledge.copies.get((message.dest, message.src))
        elif request := message.fulfils:
            term = self._knowledge.terms[message.src]
            first_append = self._elections.first_appends.get(term)
            if request.is_write and first_append and first_append.src == message.src:
                self._answers[request] = Answer(term, message)
                yield from self._check_answer(request)
        elif message.is_write:
            key = message.src + json.dumps(message.body, sort_keys=True)
            self._requests[key] = None if key in self._requests else message

    def receive(self, ack: Message) -> None:
        """A leader hears what a follower has, and may commit more entries."""
        if not (isinstance(ack, AppendResult) and ack.success and (copy := self._reports[ack])):
            return
        copies = self._copies[copy.term]
        is_late = ack.src in copies and copy.last_index < copies[ack.src].last_index
        if not is_late:
            copies[ack.src] = copy
        everywhere = 0  # an entry that all voters have is safe, even if its term is old
        if copies.keys() >= self._elections.voters - {ack.dest}:
            everywhere = min(copy.last_index for copy in copies.values())
        indices = sorted((copy.last_of_term for copy in copies.values()), reverse=True)
        for count, index in enumerate(indices, 1):
            self._safe_index[count] = max(self._safe_index[count], index, everywhere)

    def _place_entry(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """Notes which request a new entry is for, if it holds the whole request and its sender."""
        if index == append.prev_index or EntryId(term, index) in self._seen_entries:
            return
        self._seen_entries.add(EntryId(term, index))
        entry = append.entries[index - append.prev_index - 1]
        senders = NAME.findall(json.dumps(entry))
        for key in sorted({sender + body for body in _objects(entry) for sender in senders}):
            if request := self._requests.get(key):
                self._places[request] = min((index, term), self._places.get(request, (index, term)))
                yield from self._check_answer(request)

    def _check_answer(self, request: Message) -> Iterator[Finding]:
        """An entry is committed when a majority has it, and an entry of the leader's term (5.4.2).

        This needs both the answer and the entry, which may be sent in either order.
        """
        if request not in self._answers or request not in self._places:
            return
        answer, (index, term) = self._answers[request], self._places[request]
        sighting = self._leaders.logs[answer.term].get(index)
        if not sighting or sighting.term != term:
            return
        self._committed.setdefault(index, (term, answer))
        followers = len(self._elections.voters) // 2  # with the leader, they are a majority
        is_safe = followers == 0 or index <= self._safe_index[followers]
        if not is_safe and term in self._elections.first_appends:
            yield self._too_early(answer, EntryId(term, index), sighting.proof)

    def _too_early(self, answer: Answer, entry: EntryId, append: AppendEntries) -> Finding:
        reply, copies = answer.reply, self._copies[answer.term].items()
        holders = {reply.src, *(node for node, copy in copies if copy.last_index >= entry.at)}
        return violation(
            "commit-before-reply",
            [reply.src, reply.dest],
            [append, reply],
            case="minority" if 2 * len(holders) <= len(self._elections.voters) else "old-term",
            entry=entry,
            holders=sorted(holders),
        )

    def _check_kept(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """Leader Completeness: a leader has the entries that earlier leaders have committed."""
        if index not in self._committed:
            return
        committed_term, answer = self._committed[index]
        if answer.term < append.term and committed_term != term:
            yield violation(
                "election-restriction",
                [append.src, answer.reply.src, answer.reply.dest],
                [answer.reply, append],
                case="leader-completeness",
                term=append.term,
                entry=EntryId(committed_term, index),
                other_entry=EntryId(term, index),
            )


def _objects(value: Any) -> Iterator[str]:
    """Yields the objects in a value, each as a text that does not depend on the order of keys."""
    if isinstance(value, dict):
        yield json.dumps(value, sort_keys=True)
        value = [*value.values()]
    if isinstance(value, list):
        for part in value:
            yield from _objects(part)

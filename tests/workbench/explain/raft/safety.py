"""Rules without which a Raft may give a client a wrong answer."""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from ...files import life
from ...files.finding import Finding
from ...files.journal import Sent
from ...run.record import Record
from .traffic import HEAD, Last, Message, breach

WRITES = re.compile('"(write|cas|w|append)"')  # operations that may change data
FILE = "that holds after a kill, too, so the term, the vote and the log belong into a file"
LATE = (
    "a message may come late: take an entry out of the log only if the leader has one of another "
    "term in its place"
)
UP_TO_DATE = (
    "vote only for a log that is up to date: the later term of the last entry wins, and of equal "
    "terms the longer log (section 5.4.1)"
)


class LogEnd(NamedTuple):
    """The end of a node's log, as a message of the node proves it."""

    proof: Sent
    term: int  # of the message
    last: Last  # with the index of a request for votes, or -inf if that is not known
    acked: Last | None = None  # with the index of an append, if the sender acknowledged one
    late: tuple[Sent, ...] = ()  # the last append that has come since then, and ends earlier


class Copy(NamedTuple):
    """The part of a leader's log that a follower may have."""

    term: int  # the leader's
    end_of_term: int  # the last index of an entry of this term
    end: int  # the last index


def breaches(record: Record, messages: Sequence[Message]) -> list[Finding]:
    """Returns the rules that are broken by the first event which breaks any."""
    observer = Observer(record, messages)
    events = [(message.sent.sent, message.sent.id, False, message) for message in messages]
    events += [(time, message.sent.id, True, message)
               for message in messages for time in message.sent.received]  # fmt: skip
    for *_, arrives, message in sorted(events, key=lambda event: event[:3]):
        (observer.receive if arrives else observer.send)(message)
        if observer.breaches:
            break
    return observer.breaches


class Observer:
    """Sees each message leave and arrive, and notes what that proves of the nodes."""

    def __init__(self, record: Record, messages: Sequence[Message]) -> None:
        self.breaches: list[Finding] = []
        self.nodes = {*record.options.node_ids} if record.workload.is_linearizable else ()
        self.starts = [change for change in life.changes(record.history) if change[2] == "started"]

        # Elections
        self.terms = defaultdict[str, int](int)  # by node: the latest term that it may know
        self.campaigns: dict[tuple[int, str], Message] = {}  # by term and candidate
        self.voters = set[str]()  # those that are certain
        self.votes: dict[tuple[int, str], tuple[str, Sent]] = {}  # by term and voter: for whom
        self.backers = defaultdict[tuple[int, str], set[str]](set)  # by term and candidate
        self.leaders: dict[int, Sent] = {}  # by term: the first append

        # Logs
        self.logs = defaultdict[int, dict[int, tuple[int, Sent]]](dict)  # the leaders', by term
        self.entries = set[Last]()  # those that were sent
        self.older: dict[Last, tuple[int, Sent]] = {}  # by entry: the term of the one before it
        self.log_ends: dict[str, LogEnd] = {}  # by node
        self.fits: dict[int, LogEnd | None] = {}  # by append: its receiver has the entry before it
        appends = [message for message in messages if message.kind == "append_entries"]
        self.first = min((append.before for append in appends), default=0)  # no entry is there
        self.shift = _shift(messages)
        self.has_beats = any(  # else a heartbeat's answer may always be the same
            ack.request and ack.request.log and not ack.request.body["entries"]
            for ack in messages if ack.kind == "append_entries_res" and ack.body["success"]
        )  # fmt: skip

        # Commits
        self.delivered: dict[tuple[str, str], Copy] = {}  # by leader and follower
        self.reported: dict[int, Copy | None] = {}  # by message: the copy of which it may tell
        self.copies = defaultdict[int, dict[str, Copy]](dict)  # by term: those the leader may know
        self.safe = defaultdict[int, int](int)  # by number of followers: the index they may commit
        self.committed: dict[int, tuple[int, int, Sent]] = {}  # by index: when, its term, and how

        # Clients
        self.requests: dict[str, int | None] = {}  # ids of writes, by sender and body
        self.places: dict[int, tuple[int, int]] = {}  # by request: the index and term of its entry
        self.answers: dict[int, tuple[int, Sent]] = {}  # by request: a leader's term, and its reply
        self.writes: dict[str, tuple[int, Sent]] = {}  # by node: when its last one came; the reply
        # Vector clocks, by node and by message: until when each may know what the nodes did
        self.clocks = defaultdict[str, dict[str, int]](dict)
        self.stamps = defaultdict[int, dict[str, int]](dict)

    def say(self, rule: str, text: str, remedy: str, *proof: Sent) -> None:
        self.breaches.append(breach(rule, text, remedy, *proof))

    def killed(self, after: Sent, before: Sent) -> str:
        """Returns the end of a sentence, if the sender started again between two messages."""
        starts = (time for time, node, _ in self.starts if node == before.src)
        is_new = any(after.sent < time < before.sent for time in starts)
        return "; it was killed in between" if is_new else ""

    def send(self, message: Message) -> None:
        sent, term, request = message.sent, message.term, message.request
        self.reported[sent.id] = self.delivered.get((sent.dest, sent.src))
        if sent.src in self.nodes:
            self.clocks[sent.src][sent.src] = sent.sent
            self.stamps[sent.id] = {**self.clocks[sent.src]}
        if message.kind:
            self.terms[sent.src] = max(term, self.terms[sent.src])
        match message.kind, message.body:
            case "request_vote", _ if (term, sent.src) not in self.campaigns:
                self.campaigns[term, sent.src] = message
                self.voters.add(sent.src)
                self.compare_logs(sent, message)
                if self.terms[sent.src] == term and term not in self.leaders:
                    self.log_ends[sent.src] = LogEnd(sent, term, message.last)
            case "request_vote_res", {"vote_granted": True} | {"granted": True}:
                campaign = self.campaigns.get((term, sent.dest))
                if campaign and (request.term == term if request else "granted" in message.body):
                    self.vote(sent, term, sent.dest)
                    self.compare_logs(sent, campaign)
            case "append_entries", _:
                self.lead(sent, term)
                self.append(message)
            case "append_entries_res", {"success": bool(success)} if request:
                if request.term == term:
                    (self.acknowledge if success else self.refuse)(message, request)
            case _ if request and sent.type == f"{request.kind}_ok":
                self.answer(sent, request.sent)
            case _ if WRITES.search(sent.body):
                write = sent.src + json.dumps(message.body, sort_keys=True)
                self.requests[write] = None if write in self.requests else sent.id

    def receive(self, message: Message) -> None:
        sent, node, request = message.sent, message.sent.dest, message.request
        match message.kind, message.body:
            case "request_vote_res", body if body.get("vote_granted", body.get("granted")):
                self.backers[request.term if request else self.terms[node], node].add(sent.src)
            case "append_entries", _:
                self.take_entries(message)
            case "append_entries_res", {"success": success} if success:
                self.count_copies(sent)
            case _ if "snapshot" in sent.type:
                self.log_ends.pop(node, None)
        # Any message may tell all that its sender knows.
        for other, time in self.stamps[sent.id].items():
            self.clocks[node][other] = max(time, self.clocks[node].get(other, 0))
        self.terms[node] = max(self.terms[sent.src], self.terms[node])

    # Elections

    def vote(self, sent: Sent, term: int, candidate: str) -> None:
        """A node votes once in a term (5.2)."""
        other, before = self.votes.setdefault((term, sent.src), (candidate, sent))
        if other != candidate:
            killed = self.killed(before, sent)
            first, second = ("itself" if name == sent.src else name for name in (other, candidate))
            self.say(
                "the_vote_is_stored" if killed else "a_server_votes_once_in_a_term",
                f"{sent.src} voted twice in term {term}, for {first} and for {second}{killed}",
                "a node votes once in a term" + (f"; {FILE}" if killed else ", first for itself"),
                before, sent,
            )  # fmt: skip

    def compare_logs(self, vote: Sent, campaign: Message) -> None:
        """A node votes only for a log that is up to date (5.4.1), and its own log is, too."""
        voter, candidate, log = vote.src, campaign.sent.src, self.log_ends.get(vote.src)
        if not log or log.term >= campaign.term or campaign.last >= log.last:
            return
        killed = self.killed(log.proof, vote)
        had, end = f"{voter} had {_shown(log.last)}", f"ended with {_shown(campaign.last)}"
        text, remedy = f"{had}, but when it asked for votes its log {end}{killed}", LATE
        if voter != candidate:
            text = f"{voter} voted for {candidate}, whose log is behind: it {end}, and {had}"
            text, remedy = text + killed, UP_TO_DATE
        if log.acked or not killed:  # it may lose entries that it has not acknowledged
            rule = "votes_go_to_a_log_that_is_up_to_date"
            self.say(rule, text, FILE if killed else remedy, log.proof, campaign.sent, vote)

    def lead(self, append: Sent, term: int) -> None:
        """A term has one leader, for whom a majority has voted (5.2)."""
        leader, first = append.src, self.leaders.setdefault(term, append)
        campaign, votes = self.campaigns.get((term, leader)), {leader, *self.backers[term, leader]}
        if first.src != leader:
            self.say(
                "a_server_votes_once_in_a_term", f"{first.src} and {leader} both lead term {term}",
                "a node votes once in a term, and a leader that hears of a later term becomes a "
                "follower", first, append,
            )  # fmt: skip
        elif first is append and campaign and 2 * len(votes) <= len(self.voters):
            self.say(
                "a_leader_has_the_votes_of_a_majority",
                f"{leader} leads term {term}, but only {' and '.join(sorted(votes))} had voted for "
                f"it, and {' and '.join(sorted(self.voters - votes))} may vote, too",
                "a leader needs the votes of more than half of the nodes, in its own term",
                campaign.sent, append,
            )  # fmt: skip
        elif first is append and campaign and 2 * len(votes) - 2 <= len(self.voters):
            self.vote(append, term, leader)  # else it would have no majority

    # Logs

    def append(self, message: Message) -> None:
        """A leader sends a part of its log."""
        if message.term not in self.logs:  # up to its last entry, it is the log of that one's term
            origin = self.logs.get(message.log[message.before], {}).items()
            self.logs[message.term] = {at: entry for at, entry in origin if at <= message.before}
        for index, entry_term in message.log.items():
            if index > self.first:
                self.compare_entry(message, index, entry_term)
            if index > message.before and (entry_term, index) not in self.entries:
                self.entries.add((entry_term, index))
                self.place(index, entry_term, message.body["entries"][index - message.before - 1])

    def compare_entry(self, append: Message, index: int, term: int) -> None:
        """Logs are equal up to an entry that they share (5.3), and have what is committed (5.4)."""
        sent, rule = append.sent, "the_entry_before_the_new_ones_must_match"
        old_term, proof = self.logs[append.term].setdefault(index, (term, sent))
        if old_term != term and proof.content["term"] == append.term:
            text = f"{sent.src} sent entry {index} of term {old_term}, and then said that it is of "
            remedy = "prev_log_term is the term of the entry at prev_log_index"
            self.say(rule, f"{text}term {term}", remedy, proof, sent)
        if index - 1 > self.first and (before := append.log.get(index - 1)) is not None:
            other, proof = self.older.setdefault((term, index), (before, sent))
            if other != before:
                text = f"{proof.src} and {sent.src} have the same {_shown((term, index))}, but "
                text += f"before it one of term {other}, and one of term {before}"
                remedy = "refuse entries if the entry before them has another term in your log"
                self.say(rule, text, remedy, proof, sent)
        committed_in, old_term, proof = self.committed.get(index, (append.term, term, sent))
        if committed_in < append.term and old_term != term:
            self.say(
                "votes_go_to_a_log_that_is_up_to_date",
                f"{proof.src} told {proof.dest} that its operation was done, but {sent.src}, which "
                f"leads term {append.term}, has {_shown((term, index))} in place of "
                f"{_shown((old_term, index))}",
                "a node keeps what it has acknowledged, and votes only for a log with that",
                proof, sent,
            )  # fmt: skip

    def take_entries(self, append: Message) -> None:
        """A leader's entries arrive at a follower, which may have to remove others."""
        sent, term = append.sent, append.term
        log, link = self.log_ends.get(sent.dest), (sent.src, sent.dest)
        copy = self.delivered.get(link, Copy(term, 0, 0))
        if log and (term > log.term or (term == log.term and not log.acked)):
            del self.log_ends[sent.dest]
        elif log and log.acked == (append.log[append.before], append.before):
            self.fits[sent.id] = log if (copy.term, copy.end) == (term, append.before) else None
        if log and log.acked and term == log.term and append.end < log.acked[1]:
            self.log_ends[sent.dest] = log._replace(late=(sent,))
        if term >= copy.term:
            copy = copy if term == copy.term else Copy(term, 0, 0)
            of_term = [index for index, entry_term in append.log.items() if entry_term == term]
            ends = max([copy.end_of_term, *of_term]), max(copy.end, append.end)
            self.delivered[link] = Copy(term, *ends)

    def acknowledge(self, ack: Message, append: Message) -> None:
        """A follower has the entries that it acknowledges. It may have taken only some of them."""
        follower, old = ack.sent.src, self.log_ends.get(ack.sent.src)
        fields = [ack.body[name] for name in ack.body.keys() - HEAD]
        end = min([append.end, *(number - 1 for number in fields if type(number) is int)])
        if end > self.first and end in append.log and self.terms[follower] == ack.term:
            acked, last = (append.log[end], end), (append.log[end], end + self.shift)
            if not old or not old.acked or (old.term, old.acked) < (ack.term, acked):
                self.log_ends[follower] = LogEnd(ack.sent, ack.term, last, acked)

    def refuse(self, refusal: Message, append: Message) -> None:
        """A follower keeps what it got from a leader, so it never refuses what comes after it."""
        sent, log = refusal.sent, self.fits.get(append.sent.id)
        if (
            log and log.acked and self.terms[sent.src] == refusal.term
            and (append.body["entries"] or self.has_beats) and len(append.sent.received) == 1
            and not refusal.has_excuse and not self.killed(log.proof, sent)
        ):  # fmt: skip
            late = "; in between, it got a message with fewer entries" * bool(log.late)
            text = f"{sent.src} had {_shown(log.acked)}, but refused what comes after it{late}"
            rule = "an_old_message_removes_no_later_entries"
            self.say(rule, text, LATE, log.proof, *log.late, append.sent, sent)

    # Commits, and clients

    def count_copies(self, ack: Sent) -> None:
        """A leader may hear what a follower has, and commit entries."""
        if not (new := self.reported[ack.id]):
            return
        copies = self.copies[new.term]
        if ack.src not in copies or copies[ack.src].end <= new.end:  # else the ack came late
            copies[ack.src] = new
        ends = sorted((copy.end_of_term for copy in copies.values()), reverse=True)
        is_from_all = copies.keys() >= self.voters - {ack.dest}  # then older terms count, too
        everywhere = min(copy.end for copy in copies.values()) if is_from_all else 0
        for count, end in enumerate(ends, 1):
            self.safe[count] = max(self.safe[count], end, everywhere)

    def place(self, index: int, term: int, entry: Any) -> None:
        """Notes which request an entry is for, if it has the whole request and its sender."""
        names = re.findall(r'"([cn]\d+)"', json.dumps(entry))
        for id in {self.requests.get(name + body) for body in _objects(entry) for name in names}:
            if id is not None:
                self.places[id] = min((index, term), self.places.get(id, (index, term)))
                self.commit(id)

    def answer(self, reply: Sent, request: Sent) -> None:
        """A node that answers a read must know of the writes that are done (8)."""
        term = self.terms[reply.src]
        leader = self.leaders.get(term)
        if WRITES.search(request.body):
            self.writes[reply.src] = request.sent, reply
            if leader and leader.src == reply.src:
                self.answers[request.id] = term, reply
                self.commit(request.id)
        for node, (came, write_ok) in self.writes.items() if request.type == "read" else ():
            heard_until = self.clocks[reply.src].get(node, 0)
            if reply.src in self.nodes and heard_until < came and write_ok.sent < request.sent:
                self.say(
                    "a_leader_asks_a_majority_before_it_answers_a_read",
                    f"{reply.src} answered a read of {reply.dest}, but no message can have told it "
                    f"of the write that {node} had done before",
                    "before a node answers a read, more than half of the nodes must tell it that "
                    "it still leads: or put reads into the log, too", write_ok, request, reply,
                )  # fmt: skip

    def commit(self, request: int) -> None:
        """A client hears that its operation is done when its entry is committed, and not before:
        a majority has it, and an entry of the leader's term (5.4.2)."""
        if request not in self.answers or request not in self.places:
            return
        (term, reply), (index, entry_term) = self.answers[request], self.places[request]
        log, need = self.logs[term], len(self.voters) // 2
        if log.get(index, (None, reply))[0] != entry_term:
            return
        if need and index > self.safe[need] and entry_term in self.leaders:
            copies = self.copies[term].items()
            holders = {reply.src, *(node for node, copy in copies if copy.end >= index)}
            why, remedy = (
                f"only {' and '.join(sorted(holders))} had it",
                "an entry is committed when more than half of the nodes have acknowledged it",
            ) if 2 * len(holders) <= len(self.voters) else (
                "a majority had it, but a later leader may still replace it",
                "count copies only of entries of your own term: older ones are committed with them "
                "(section 5.4.2, figure 8)",
            )  # fmt: skip
            text = f"{reply.src} told {reply.dest} that its operation was done too early: it is "
            text += f"{_shown((entry_term, index))}, and {why}"
            self.say("only_committed_entries_are_applied", text, remedy, log[index][1], reply)
        self.committed.setdefault(index, (term, entry_term, reply))


def _shift(messages: Sequence[Message]) -> float:
    """Returns how much greater indices are in requests for votes than in appends; -inf if unknown.

    The first entry of a leader's term comes after its last one when it asked for votes.
    """
    ends = {(ask.term, ask.sent.src): ask.last[1] for ask in messages if ask.kind == "request_vote"}
    shifts = {
        ends[append.term, append.sent.src] - index + 1
        for append in messages if (append.term, append.sent.src) in ends
        for index, term in append.log.items()
        if append.log.get(index - 1, term) < term == append.term
    }  # fmt: skip
    return shifts.pop() if len(shifts) == 1 else -math.inf


def _objects(value: Any) -> Iterator[str]:
    """Yields the objects in a value, each as a text that does not depend on their order."""
    if isinstance(value, dict):
        yield json.dumps(value, sort_keys=True)
    if isinstance(value, (dict, list)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _objects(part)


def _shown(entry: Last) -> str:
    term, index = entry
    return f"entry {index} of term {term}" if index > -math.inf else f"an entry of term {term}"

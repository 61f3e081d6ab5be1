"""Raft's rules, judged from the messages of a run. Sections and figures are those of the paper.

No right Raft is accused, however it counts, and whatever else it does:

- It is judged only if its messages are those of Maelstrom's tutorial, with the same fields. So it
  has no groups of nodes, pre-votes or relays: they need more.
- Only what was said proves something, and not what was not said. A node is certain to be a voter if
  it asks for votes, and may have told its leader of all that it got from it.
- Indices of different fields are compared only if the run shows how they differ. An entry is
  committed when a client is told that its operation is done.
"""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from ..files import life
from ..files.finding import Finding
from ..files.journal import Body, Sent
from ..run.record import Record

# The fields of each message besides HEAD: those of the tutorial, and those of raft.py
FORMS = {
    "request_vote": (
        {"candidate_id", "last_log_index", "last_log_term"},
        {"last_log_index", "last_log_term", "pre", "sent"},
    ),
    "request_vote_res": ({"vote_granted"}, {"granted", "pre", "sent"}),
    "append_entries": (
        {"leader_id", "prev_log_index", "prev_log_term", "entries", "leader_commit"},
        {"prev_log_index", "prev_log_term", "entries", "leader_commit", "sent", "timeout",
         "backlog"},
    ),
    "append_entries_res": ({"success"},),  # and others, such as match_index
}
HEAD = {"type", "msg_id", "in_reply_to", "term"}
WRITES = re.compile('"(write|cas|w|append)"')  # operations that may change data
OFTEN = 10  # times that a leader repeats what a follower refuses, before that is told
FILE = "that holds after a kill, too, so the term, the vote and the log belong into a file"
LATE = (
    "a message may come late: take an entry out of the log only if the leader has one of another "
    "term in its place"
)
UP_TO_DATE = (
    "vote only for a log that is up to date: the later term of the last entry wins, and of equal "
    "terms the longer log (section 5.4.1)"
)
Last = tuple[int, float]  # the term and the index of an entry. A log that is later ends greater.


class Known(NamedTuple):
    """What a message proves about the end of its sender's log."""

    sent: Sent
    term: int  # of the message
    last: Last  # with the index of a request for votes, or -inf if that is not known
    acked: Last | None = None  # with the index of an append, if the sender acknowledged one


class Copy(NamedTuple):
    """The part of a leader's log that a follower may have."""

    term: int  # the leader's
    own: int  # the last index of an entry of this term
    end: int  # the last index


@dataclass(slots=True)
class Message:
    """A message, as far as Raft's rules need it."""

    sent: Sent
    body: Body
    kind: str  # its type, or "" for a pre-vote of raft.py
    term: int = 0
    asked: Message | None = None  # the request that it answers, if that is certain
    log: dict[int, int] = field(default_factory=dict)  # of an append: the terms, by index
    kept: Known | None = None  # of an append: what proves that its receiver has the entry before
    copy: Copy | None = None  # what its receiver may learn of its sender's log
    seen: dict[str, int] = field(default_factory=dict)  # as Judge.seen, of its sender

    @property
    def before(self) -> int:
        """Of an append: the index before the new entries."""
        return min(self.log)

    @property
    def end(self) -> int:
        """Of an append: the index of the last entry."""
        return self.before + len(self.body["entries"])

    @property
    def last(self) -> Last:
        """Of a request for votes: the last entry of the candidate."""
        return self.body["last_log_term"], self.body["last_log_index"]


def messages(record: Record) -> Iterator[Message]:
    """Reads the messages of a run, up to those that were not kept.

    Raises ValueError if a Raft has other ones than the tutorial's.
    """
    requests = dict[tuple[str, str], Message | None]()
    for one in record.messages:
        if one.sent > record.gap[0] or (one.type in FORMS and not one.is_whole):
            return
        message = Message(one, body := one.content, "" if body.get("pre") else one.type)
        message.asked = requests.get((one.dest, str(one.in_reply_to)))
        rest, forms = body.keys() - HEAD, FORMS.get(one.type)
        if forms:
            is_known = rest in forms or rest > forms[0] == {"success"}
            numbers = [body[name] for name in rest if name.startswith(("last_", "prev_"))]
            sender = body.get("candidate_id", body.get("leader_id", one.src))
            if not is_known or sender != one.src or {*map(type, numbers)} - {int}:
                raise ValueError(one.type)
            message.term = int(body["term"])
        elif any("term" in name.lower() for name in body) and "snapshot" not in one.type:
            raise ValueError(one.type)
        if one.type == "append_entries":
            body["entries"] = body["entries"] or []  # in Go, it may be null
            terms = enumerate(map(term_of, body["entries"]), body["prev_log_index"] + 1)
            message.log = {body["prev_log_index"]: body["prev_log_term"]}
            message.log |= {index: term for index, term in terms if type(term) is int}
        if one.msg_id is not None:  # an id that is used again proves nothing
            id = one.src, str(one.msg_id)
            requests[id] = None if id in requests else message
        yield message


def term_of(entry: Any) -> Any:
    """The term of an entry: its field, or the first of the four elements in raft.py."""
    if isinstance(entry, list) and [*map(type, entry)] == [int, str, dict, int]:
        return entry[0]
    return entry.get("term") if isinstance(entry, dict) else None


def parts(value: Any) -> Iterator[str]:
    """Yields the objects in a value, each as a text that does not depend on their order."""
    if isinstance(value, dict):
        yield json.dumps(value, sort_keys=True)
    if isinstance(value, (dict, list)):
        for one in value.values() if isinstance(value, dict) else value:
            yield from parts(one)


def shown(entry: Last) -> str:
    term, index = entry
    return f"entry {index} of term {term}" if index > -math.inf else f"an entry of term {term}"


class Judge:
    """What the messages of a run prove, up to the first broken rule."""

    def __init__(self, record: Record, all: list[Message]) -> None:
        self.broken: Finding | None = None
        self.nodes = {*record.options.node_ids} if record.workload.needs_majority else ()
        self.starts = [each for each in life.changes(record.history) if each[2] == "started"]
        self.terms = defaultdict[str, int](int)  # by node: the latest one that it may know
        self.asks: dict[tuple[int, str], Message] = {}  # by term and candidate
        self.voters = set[str]()  # those that are certain
        self.votes: dict[tuple[int, str], tuple[str, Sent]] = {}  # by term and voter: for whom
        self.backers = defaultdict[tuple[int, str], set[str]](set)  # who may have voted for it
        self.leaders: dict[int, Sent] = {}  # by term: its first append
        self.logs = defaultdict[int, dict[int, tuple[int, Sent]]](dict)  # the leaders', by term
        self.older: dict[Last, tuple[int, Sent]] = {}  # by entry: the term of the one before it
        self.known: dict[str, Known] = {}  # by node
        self.sent: dict[tuple[str, str], Copy] = {}  # by leader and follower
        self.copies = defaultdict[int, dict[str, Copy]](dict)  # by term: those the leader may know
        self.safe = defaultdict[int, int](int)  # by number of followers: what they may commit
        self.requests: dict[str, int | None] = {}  # to write: by sender and body
        self.places: dict[int, tuple[int, int]] = {}  # by request: the index and term of its entry
        self.told: dict[int, tuple[int, Sent]] = {}  # by request: a leader's term, and its answer
        # By node: until when it may know what each node did
        self.seen = defaultdict[str, dict[str, int]](dict)
        self.done: dict[str, tuple[int, Sent]] = {}  # by node: when its last write came; the answer
        self.committed: dict[int, tuple[int, int, Sent]] = {}  # by index: when, its term, and how
        self.refused: dict[tuple[int, str], list[Sent]] = {}  # by term and follower: an append
        # that the leader knows to be refused, and those after it that begin at the same entry

        appends = [one for one in all if one.kind == "append_entries"]
        self.first = min((one.before for one in appends), default=0)  # no entry has this index
        self.shift = self.shifted(all)
        self.has_beats = any(  # else a heartbeat's answer may always be the same
            one.asked and one.asked.log and not one.asked.body["entries"] and one.body["success"]
            for one in all if one.kind == "append_entries_res"
        )  # fmt: skip
        events = [(one.sent.sent, one.sent.id, False, one) for one in all]
        events += [(time, one.sent.id, True, one) for one in all for time in one.sent.received]
        for *_, arrives, one in sorted(events, key=lambda event: event[:3]):
            (self.receive if arrives else self.send)(one)
            if self.broken:
                break

    def shifted(self, all: list[Message]) -> float:
        """By how much indices are greater in requests for votes than in appends; -inf if unknown.

        The first entry of a leader's term comes after its last one when it asked for votes.
        """
        asks = {(one.term, one.sent.src): one for one in all if one.kind == "request_vote"}
        found = {
            asks[one.term, one.sent.src].last[1] - index + 1
            for one in all if one.log and (one.term, one.sent.src) in asks
            for index, term in one.log.items() if one.log.get(index - 1, term) < term == one.term
        }  # fmt: skip
        return found.pop() if len(found) == 1 else -math.inf

    def say(self, rule: str, text: str, remedy: str, *proof: Sent) -> None:
        """A rule is broken. Its name is the finding's topic, as `make why` names its page."""
        last, ids = proof[-1], tuple(one.id for one in proof)
        found = Finding(text, remedy, node=last.src, time=last.sent, messages=ids, topic=rule)
        self.broken = self.broken or found

    def killed(self, after: Sent, before: Sent) -> str:
        """The end of a sentence, if the sender started again between two messages."""
        starts = (time for time, node, _ in self.starts if node == before.src)
        is_new = any(after.sent < time < before.sent for time in starts)
        return "; it was killed in between" if is_new else ""

    def send(self, message: Message) -> None:
        one, term, asked = message.sent, message.term, message.asked
        message.copy = self.sent.get((one.dest, one.src))
        if one.src in self.nodes:
            self.seen[one.src][one.src] = one.sent
            message.seen = {**self.seen[one.src]}
        if message.kind:
            self.terms[one.src] = max(term, self.terms[one.src])
        match message.kind, message.body:
            case "request_vote", _ if (term, one.src) not in self.asks:
                self.asks[term, one.src] = message
                self.voters.add(one.src)
                self.compare(one, message)
                if self.terms[one.src] == term and term not in self.leaders:
                    self.known[one.src] = Known(one, term, message.last)
            case "request_vote_res", {"vote_granted": True} | {"granted": True}:
                ask = self.asks.get((term, one.dest))
                if ask and (asked.term == term if asked else "granted" in message.body):
                    self.vote(one, term, one.dest)
                    self.compare(one, ask)
            case "append_entries", _:
                self.lead(one, term)
                self.append(message)
            case "append_entries_res", {"success": bool(success)} if asked and asked.term == term:
                (self.keep if success else self.refuse)(message, asked)
            case _ if asked and one.type == f"{asked.kind}_ok":
                self.answer(one, asked.sent)
            case _ if WRITES.search(one.body):
                request = one.src + json.dumps(message.body, sort_keys=True)
                self.requests[request] = None if request in self.requests else one.id

    def receive(self, message: Message) -> None:
        one, node, asked = message.sent, message.sent.dest, message.asked
        match message.kind, message.body:
            case "request_vote_res", body if body.get("vote_granted", body.get("granted")):
                self.backers[asked.term if asked else self.terms[node], node].add(one.src)
            case "append_entries", _:
                self.take(message)
            case "append_entries_res", {"success": success}:
                if success:
                    self.refused.pop((message.term, one.src), None)
                    self.count(message)
                elif asked and asked.term == message.term and asked.body["entries"]:
                    self.refused.setdefault((message.term, one.src), [asked.sent])
            case _ if "snapshot" in one.type:
                self.known.pop(node, None)
        # Any message may tell all that its sender knows.
        for other, time in message.seen.items():
            self.seen[node][other] = max(time, self.seen[node].get(other, 0))
        self.terms[node] = max(self.terms[one.src], self.terms[node])

    def vote(self, one: Sent, term: int, to: str) -> None:
        """A node votes once in a term (5.2)."""
        other, before = self.votes.setdefault((term, one.src), (to, one))
        if other != to:
            killed = self.killed(before, one)
            first, second = ("itself" if name == one.src else name for name in (other, to))
            self.say(
                "the_vote_is_stored" if killed else "a_server_votes_once_in_a_term",
                f"{one.src} voted twice in term {term}, for {first} and for {second}{killed}",
                "a node votes once in a term" + (f"; {FILE}" if killed else ", first for itself"),
                before, one,
            )  # fmt: skip

    def compare(self, one: Sent, ask: Message) -> None:
        """A node votes only for a log that is up to date (5.4.1), and its own log is, too."""
        node, to, known = one.src, ask.sent.src, self.known.get(one.src)
        if not known or known.term >= ask.term or ask.last >= known.last:
            return
        killed = self.killed(known.sent, one)
        had, end = f"{node} had {shown(known.last)}", f"ended with {shown(ask.last)}"
        text, remedy = f"{had}, but when it asked for votes its log {end}{killed}", LATE
        if node != to:
            text = f"{node} voted for {to}, whose log is behind: it {end}, and {had}{killed}"
            remedy = UP_TO_DATE
        if known.acked or not killed:  # what it has not acknowledged, it may lose
            rule = "votes_go_to_a_log_that_is_up_to_date"
            self.say(rule, text, FILE if killed else remedy, known.sent, ask.sent, one)

    def lead(self, one: Sent, term: int) -> None:
        """A term has one leader, for whom a majority has voted (5.2)."""
        first, ask = self.leaders.setdefault(term, one), self.asks.get((term, one.src))
        have = {one.src, *self.backers[term, one.src]}
        if first.src != one.src:
            self.say(
                "a_server_votes_once_in_a_term", f"{first.src} and {one.src} both lead term {term}",
                "a node votes once in a term, and a leader that hears of a later term becomes a "
                "follower", first, one,
            )  # fmt: skip
        elif first is one and ask and 2 * len(have) <= len(self.voters):
            self.say(
                "a_leader_has_the_votes_of_a_majority",
                f"{one.src} leads term {term}, but only {' and '.join(sorted(have))} had voted for "
                f"it, and {' and '.join(sorted(self.voters - have))} may vote, too",
                "a leader needs the votes of more than half of the nodes, in its own term",
                ask.sent, one,
            )  # fmt: skip
        elif first is one and ask and 2 * len(have) - 2 <= len(self.voters):
            self.vote(one, term, one.src)  # else it would have no majority

    def append(self, message: Message) -> None:
        """Logs are equal up to an entry that they share (5.3), and have what is committed (5.4)."""
        one, term = message.sent, message.term
        if term not in self.logs:  # up to its last entry, it is the log in which that was made
            start, made = message.before, self.logs.get(message.log[message.before], {})
            self.logs[term] = {index: entry for index, entry in made.items() if index <= start}
        for index, its in message.log.items():
            if index <= self.first:
                continue
            before = message.log.get(index - 1) if index - 1 > self.first else None
            was, where = self.logs[term].setdefault(index, (its, one))
            link = (
                self.older.setdefault((its, index), (before, one)) if before is not None else None
            )
            other, there = link or (before, one)
            when, old, proof = self.committed.get(index, (term, its, one))
            rule = "the_entry_before_the_new_ones_must_match"
            if was != its and where.content["term"] == term:
                text = f"{one.src} sent entry {index} of term {was}, and then said that it is of "
                remedy = "prev_log_term is the term of the entry at prev_log_index"
                self.say(rule, f"{text}term {its}", remedy, where, one)
            elif other != before:
                text = f"{there.src} and {one.src} have the same {shown((its, index))}, but before "
                text += f"it one of term {other}, and one of term {before}"
                remedy = "refuse entries if the entry before them has another term in your log"
                self.say(rule, text, remedy, there, one)
            elif when < term and old != its:
                text = f"{proof.src} told {proof.dest} that its operation was done, but {one.src}, "
                text += f"which leads term {term}, has {shown((its, index))} in place of "
                remedy = "a node keeps what it has acknowledged, and votes only for a log with that"
                rule = "votes_go_to_a_log_that_is_up_to_date"
                self.say(rule, text + shown((old, index)), remedy, proof, one)
            if index > message.before:
                self.place(index, its, message.body["entries"][index - message.before - 1])
        if again := self.refused.get((term, one.dest)):
            start = again[0].content["prev_log_index"]
            if message.before == start and message.body["entries"]:
                again.append(one)
            elif message.before < start:
                del self.refused[term, one.dest]

    def place(self, index: int, term: int, entry: Any) -> None:
        """Notes which request an entry is for, if it has the whole request and its sender."""
        names = re.findall(r'"([cn]\d+)"', json.dumps(entry))
        for request in {self.requests.get(name + part) for part in parts(entry) for name in names}:
            if request is not None:
                self.places[request] = min((index, term), self.places.get(request, (index, term)))
                self.commit(request)

    def take(self, message: Message) -> None:
        """A leader's entries arrive at a follower, which may have to remove others."""
        one, term, end = message.sent, message.term, message.end
        known, link = self.known.get(one.dest), (one.src, one.dest)
        old = self.sent.get(link, Copy(term, 0, 0))
        if known and (term > known.term or (term == known.term and not known.acked)):
            del self.known[one.dest]
        elif known and known.acked == (message.log[message.before], message.before):
            message.kept = known if (old.term, old.end) == (term, message.before) else None
        if term >= old.term:
            old = old if term == old.term else Copy(term, 0, 0)
            own = [index for index, its in message.log.items() if its == term]
            self.sent[link] = Copy(term, max([old.own, *own]), max(old.end, end))

    def keep(self, message: Message, asked: Message) -> None:
        """A follower has the entries that it acknowledges. It may have taken only some of them."""
        one, old = message.sent, self.known.get(message.sent.src)
        rest = [message.body[name] for name in message.body.keys() - HEAD]
        end = min([asked.end, *(number - 1 for number in rest if type(number) is int)])
        if end > self.first and end in asked.log and self.terms[one.src] == message.term:
            last = asked.log[end], end
            if not old or not old.acked or (old.term, old.acked) < (message.term, last):
                self.known[one.src] = Known(one, message.term, (last[0], end + self.shift), last)

    def refuse(self, message: Message, asked: Message) -> None:
        """A follower keeps what it got from a leader, so it never refuses what comes after it."""
        one, kept = message.sent, asked.kept
        rest = {type(message.body[name]) for name in message.body.keys() - HEAD - {"success"}}
        if (
            kept and kept.acked and self.terms[one.src] == message.term
            and (asked.body["entries"] or self.has_beats) and len(asked.sent.received) == 1
            and rest <= {int, type(None)}  # else it may say why, such as "busy"
            and not self.killed(kept.sent, one)
        ):  # fmt: skip
            text = f"{one.src} had {shown(kept.acked)}, but refused what comes after it"
            rule = "an_old_message_removes_no_later_entries"
            self.say(rule, text, LATE, kept.sent, asked.sent, one)

    def count(self, message: Message) -> None:
        """A leader may hear what a follower has, and commit entries."""
        if copy := message.copy:
            copies, src = self.copies[copy.term], message.sent.src
            if src not in copies or copies[src].end <= copy.end:  # else an older message came late
                copies[src] = copy
            ends = sorted((each.own for each in copies.values()), reverse=True)
            all = min(each.end for each in copies.values())  # of older terms only if all have them
            is_with_all = copies.keys() >= self.voters - {message.sent.dest}
            for number, end in enumerate(ends, 1):
                self.safe[number] = max(self.safe[number], end, all if is_with_all else 0)

    def answer(self, one: Sent, asked: Sent) -> None:
        """Who answers a read must know of the writes that are done (8)."""
        term = self.terms[one.src]
        leader = self.leaders.get(term)
        if WRITES.search(asked.body):
            self.done[one.src] = asked.sent, one
            if leader and leader.src == one.src:
                self.told[asked.id] = term, one
                self.commit(asked.id)
        for node, (came, newest) in self.done.items() if asked.type == "read" else ():
            seen = self.seen[one.src].get(node, 0)
            if one.src in self.nodes and seen < came and newest.sent < asked.sent:
                self.say(
                    "a_leader_asks_a_majority_before_it_answers_a_read",
                    f"{one.src} answered a read of {one.dest}, but no message can have told it of "
                    f"the write that {node} had done before",
                    "before a node answers a read, more than half of the nodes must tell it that "
                    "it still leads: or put reads into the log, too", newest, asked, one,
                )  # fmt: skip

    def commit(self, request: int) -> None:
        """A client hears that its operation is done when its entry is committed, and not before:
        a majority has it, and an entry of the leader's term (5.4.2)."""
        if request not in self.told or request not in self.places:
            return
        (term, one), (index, its) = self.told[request], self.places[request]
        log, need = self.logs[term], len(self.voters) // 2
        if log.get(index, (None, one))[0] != its:
            return
        if need and index > self.safe[need] and its in self.leaders:
            copies = self.copies[term].items()
            have = {one.src, *(node for node, copy in copies if copy.end >= index)}
            why, remedy = (
                f"only {' and '.join(sorted(have))} had it",
                "an entry is committed when more than half of the nodes have acknowledged it",
            ) if 2 * len(have) <= len(self.voters) else (
                "a majority had it, but a later leader may still replace it",
                "count copies only of entries of your own term: older ones are committed with them "
                "(section 5.4.2, figure 8)",
            )  # fmt: skip
            text = f"{one.src} told {one.dest} that its operation was done too early: it is "
            text += f"{shown((its, index))}, and {why}"
            self.say("only_committed_entries_are_applied", text, remedy, log[index][1], one)
        self.committed.setdefault(index, (term, its, one))


def judged(record: Record) -> Judge | None:
    """Judges a Raft. Returns None if it is none, or has other messages than the tutorial's."""
    try:
        all = [*messages(record)] if FORMS.keys() <= {one.type for one in record.messages} else []
    except (KeyError, TypeError, ValueError):  # a field is missing, or has another type
        return None
    return Judge(record, all) if all else None


def broken_rules(record: Record, judge: Judge | None = None) -> Iterator[Finding]:
    """A Raft breaks a rule of the paper. Only the first one is told: the others may follow."""
    judge = judge or judged(record)
    # With --strict, it is the reason for the verdict.
    if judge and judge.broken and judge.broken.text != record.facts.broken:
        yield replace(judge.broken, severity=record.cause_or("warning"))


def rules(record: Record) -> Iterator[Finding]:
    """A Raft breaks a rule, or a leader repeats again and again what a follower refuses."""
    judge = judged(record)
    if judge:
        yield from broken_rules(record, judge)
    refused = judge.refused if judge else {}
    for (term, node), again in sorted(refused.items(), key=lambda item: -len(item[1]))[:1]:
        index, leader, count = again[0].content["prev_log_index"], again[0].src, len(again) - 1
        if count >= OFTEN:
            text = f"In term {term}, {node} refused what comes after entry {index}, and {leader} "
            text += f"sent it {count:,} times again."
            remedy = "After a refusal, a leader must send what comes before, too (section 5.3)."
            ids = again[0].id, again[-1].id
            severity = record.cause_or("note")
            yield Finding(text, remedy, severity, leader, again[-1].sent, messages=ids)

"""The steps of a scenario: what happened, and the state of each server afterwards."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from node import Body, Message
from raft import NO_OP
from workbench.report.diagnostics.template import joined

MESSAGE_NAMES = {
    "request_vote": "vote request",
    "request_vote_res": "vote",
    "install_snapshot": "snapshot",
    "forward": "forwarded request",
}


class Invariant(Enum):
    """The properties that scenarios check (the Raft paper's figure 3 and section 8)."""

    ELECTION_SAFETY = "Election Safety: no term has two leaders."
    STATE_MACHINE_SAFETY = "State Machine Safety: all servers apply the same entry at each index."
    LINEARIZABILITY = (
        "Linearizability: the replies are those of a single server that handles each request once, "
        "while its client is waiting."
    )


class Kind(Enum):
    """What happened in a step of a scenario. Code checks the kind instead of parsing the text."""

    REQUEST = auto()  # a client sent a request
    CAMPAIGN = auto()  # a server requested votes or pre-votes
    FAULT = auto()  # a partition, crash, restart or stall
    HEAL = auto()
    DELAY = auto()  # a message was held back
    RELEASE = auto()  # a delayed message was delivered

    ELECTED = auto()
    STEPPED_DOWN = auto()
    READ_FORWARDED = auto()
    REPLY = auto()  # a server replied to a client
    FALSE_ACK = auto()  # a follower acknowledged entries that it does not have
    VIOLATION = auto()
    OTHER = auto()


# The script causes steps of these kinds. All other steps are the servers' reactions to them.
CAUSES = {Kind.REQUEST, Kind.CAMPAIGN, Kind.FAULT, Kind.HEAL, Kind.DELAY, Kind.RELEASE}


def operation_of(command: str) -> Body:
    """Returns the operation in a command of raft.py. In a scenario, each has only one."""
    if command == NO_OP:
        return {"type": "no-op"}
    _, [(_, op, _)] = json.loads(command)
    return dict(op)


class EntryView(NamedTuple):
    """A log entry of simple_raft.py or raft.py, reduced to what the pages show."""

    term: int
    type: str  # "write", "read", "no-op" or "snapshot"
    key: str = ""  # "x" or "y", for a write
    value: int | None = None

    @classmethod
    def of(cls, entry: Any) -> EntryView:
        """Converts a dict from simple_raft.py, or an Entry from raft.py (possibly as JSON)."""
        if isinstance(entry, dict):
            term, op = entry["term"], entry["op"]
        else:
            term, op = entry[0], operation_of(entry[1])
        if op["type"] == "write":
            return cls(term, "write", "x" if op["key"] == 1 else "y", op["value"])
        return cls(term, op["type"])

    @property
    def label(self) -> str:
        return f"{self.key}={self.value}" if self.type == "write" else self.type


SNAPSHOT = EntryView(0, "snapshot")  # placeholder for each entry that a snapshot has replaced


class ServerView(NamedTuple):
    """The part of a server's state that the pages show."""

    role: str
    term: int
    vote: str | None
    leader: str | None
    log: tuple[EntryView, ...]
    commit_index: int
    x: int | None  # the value of x in its state machine
    unreachable: tuple[str, ...]  # the peers that it is cut off from


class ScenarioStep(NamedTuple):
    """One event in a scenario, and the state of the cluster after it."""

    kind: Kind
    subjects: Sequence[str]  # who acted: server ids, or a phrase such as "A client"
    action: str  # what they did, such as "voted for n1 in term 2"
    servers: dict[str, ServerView | None]  # None for a crashed server
    delayed: Sequence[str]  # names of the messages that are being held back
    violation: Invariant | None = None

    def __str__(self) -> str:
        return f"{joined(self.subjects)} {self.action}"


def name_entries(entries: Sequence[EntryView]) -> str:
    """Returns a phrase such as "x=1 and the term-2 no-op"."""
    names = (
        {"read": "the read", "no-op": f"the term-{entry.term} no-op"}.get(entry.type, entry.label)
        for entry in entries
    )
    return joined([*dict.fromkeys(names)])


def name_message(message: Message) -> str:
    """Returns a phrase such as "n2's vote (term 1)", which does not name the recipient."""
    src, body = message["src"], message["body"]
    if "entries" in body:
        return f"{src}'s AppendEntries with {name_entries([*map(EntryView.of, body['entries'])])}"
    term = f" (term {body['term']})" if body["type"] != "forward" else ""
    return f"{src}'s {MESSAGE_NAMES[body['type']]}{term}"


def describe_turn(node_id: str, old: ServerView, new: ServerView) -> tuple[Kind, str]:
    """Describes how a server's state changed from `old` to `new`. The text is "" if it did not."""
    kind, actions = Kind.OTHER, []
    if new.role == "leader" != old.role:
        kind, actions = Kind.ELECTED, [f"became leader of term {new.term}"]
    elif new.role == "pre-candidate" != old.role:
        kind, actions = Kind.CAMPAIGN, [f"requested pre-votes for term {new.term + 1}"]
    elif new.vote == node_id and new.term > old.term:
        kind, actions = Kind.CAMPAIGN, [f"requested votes for term {new.term}"]
    elif new.vote not in (None, node_id) and (new.vote, new.term) != (old.vote, old.term):
        actions = [f"voted for {new.vote} in term {new.term}"]
    elif new.term > old.term:
        actions = [f"advanced to term {new.term}"]
    if old.role == "leader" != new.role:
        kind, actions = Kind.STEPPED_DOWN, [*actions, "stepped down"]
    return kind, joined([*actions, *_log_changes(old, new), *_commits(old, new)])


def _log_changes(old: ServerView, new: ServerView) -> Iterator[str]:
    length = min(len(old.log), len(new.log))
    common = next((n for n in range(length) if SNAPSHOT != new.log[n] != old.log[n]), length)
    removed, added = old.log[common:], new.log[common:]
    source = "" if new.role == "leader" else f" from {new.leader}"
    if (index := new.log.count(SNAPSHOT)) != old.log.count(SNAPSHOT):
        verb = "took" if new.commit_index == old.commit_index else "installed"
        yield f"{verb} a snapshot up to index {index}"
    elif removed and added:
        yield f"replaced {name_entries(removed)} with {name_entries(added)}{source}"
    elif removed:
        yield f"deleted {name_entries(removed)} from its log"
    elif added and new.role != "leader":
        yield f"appended {name_entries(added)}{source}"
    # Don't mention a new leader's no-op, since every election appends one.
    elif added := added if old.role == "leader" else added[1:]:
        writes = {(entry.key, entry.value) for entry in old.log if entry.type == "write"}
        is_repeat = any((entry.key, entry.value) in writes for entry in added)
        yield f"appended {name_entries(added)}{' again' if is_repeat else ''}"


def _commits(old: ServerView, new: ServerView) -> Iterator[str]:
    if entries := new.log[max(old.commit_index, new.log.count(SNAPSHOT)) : new.commit_index]:
        names = name_entries(entries)
        yield f"committed {names}" if new.role == "leader" else f"marked {names} as committed"
        if entries[-1].key == "x" and entries[-1].value != new.x:
            yield "skipped it as a duplicate"

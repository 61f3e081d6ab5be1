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
            term = entry[0]
            op = operation_of(entry[1])
        if op["type"] == "write":
            key = "x" if op["key"] == 1 else "y"
            return cls(term, "write", key, op["value"])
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

    @property
    def snapshot_index(self) -> int:
        """The last index that the server's snapshot has replaced, or 0 if there is none."""
        return self.log.count(SNAPSHOT)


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
    distinct_names = list(dict.fromkeys(map(_name_entry, entries)))
    return joined(distinct_names)


def _name_entry(entry: EntryView) -> str:
    if entry.type == "read":
        return "the read"
    if entry.type == "no-op":
        return f"the term-{entry.term} no-op"
    return entry.label


def name_message(message: Message) -> str:
    """Returns a phrase such as "n2's vote (term 1)", which does not name the recipient."""
    src, body = message["src"], message["body"]
    if "entries" in body:
        entries = [EntryView.of(entry) for entry in body["entries"]]
        return f"{src}'s AppendEntries with {name_entries(entries)}"
    term = f" (term {body['term']})" if body["type"] != "forward" else ""
    return f"{src}'s {MESSAGE_NAMES[body['type']]}{term}"


def describe_turn(node_id: str, old: ServerView, new: ServerView) -> tuple[Kind, str]:
    """Describes how a server's state changed from `old` to `new`. The text is "" if it did not."""
    kind, actions = _election_changes(node_id, old, new)
    if old.role == "leader" and new.role != "leader":
        kind = Kind.STEPPED_DOWN
        actions.append("stepped down")
    return kind, joined([*actions, *_log_changes(old, new), *_commits(old, new)])


def _election_changes(node_id: str, old: ServerView, new: ServerView) -> tuple[Kind, list[str]]:
    """Describes a server's victory, campaign, vote or new term: the first of these that applies."""
    if new.role == "leader" and old.role != "leader":
        return Kind.ELECTED, [f"became leader of term {new.term}"]
    if new.role == "pre-candidate" and old.role != "pre-candidate":
        return Kind.CAMPAIGN, [f"requested pre-votes for term {new.term + 1}"]
    if new.vote == node_id and new.term > old.term:
        return Kind.CAMPAIGN, [f"requested votes for term {new.term}"]
    is_new_vote = (new.vote, new.term) != (old.vote, old.term)
    if is_new_vote and new.vote not in (None, node_id):
        return Kind.OTHER, [f"voted for {new.vote} in term {new.term}"]
    if new.term > old.term:
        return Kind.OTHER, [f"advanced to term {new.term}"]
    return Kind.OTHER, []


def _log_changes(old: ServerView, new: ServerView) -> Iterator[str]:
    common = _common_prefix_length(old.log, new.log)
    removed, added = old.log[common:], new.log[common:]
    source = "" if new.role == "leader" else f" from {new.leader}"

    if new.snapshot_index != old.snapshot_index:
        verb = "took" if new.commit_index == old.commit_index else "installed"
        yield f"{verb} a snapshot up to index {new.snapshot_index}"
    elif removed and added:
        yield f"replaced {name_entries(removed)} with {name_entries(added)}{source}"
    elif removed:
        yield f"deleted {name_entries(removed)} from its log"
    elif new.role == "leader":
        yield from _leader_appends(old, added)
    elif added:
        yield f"appended {name_entries(added)}{source}"


def _common_prefix_length(old_log: Sequence[EntryView], new_log: Sequence[EntryView]) -> int:
    """Counts the leading entries that are unchanged, or that a snapshot has replaced."""
    for position, (old, new) in enumerate(zip(old_log, new_log, strict=False)):
        if new not in (old, SNAPSHOT):
            return position
    return min(len(old_log), len(new_log))


def _leader_appends(old: ServerView, added: Sequence[EntryView]) -> Iterator[str]:
    # Don't mention a new leader's no-op, since every election appends one.
    entries = added if old.role == "leader" else added[1:]
    if entries:
        writes = {(entry.key, entry.value) for entry in old.log if entry.type == "write"}
        is_repeat = any((entry.key, entry.value) in writes for entry in entries)
        yield f"appended {name_entries(entries)}{' again' if is_repeat else ''}"


def _commits(old: ServerView, new: ServerView) -> Iterator[str]:
    start = max(old.commit_index, new.snapshot_index)
    if entries := new.log[start : new.commit_index]:
        names = name_entries(entries)
        yield f"committed {names}" if new.role == "leader" else f"marked {names} as committed"
        if entries[-1].key == "x" and entries[-1].value != new.x:
            yield "skipped it as a duplicate"

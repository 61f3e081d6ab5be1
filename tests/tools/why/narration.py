"""Tells in plain sentences what happens in a Scene, from how the servers' states change."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from node import Message

SNAPSHOT = 0, "snapshot"  # stands for an entry that a snapshot has replaced
MESSAGES = {
    "request_vote": "request for votes", "request_vote_res": "vote",
    "append_entries_res": "answer to a heartbeat", "install_snapshot": "snapshot",
    "install_snapshot_res": "reply to a snapshot",
    "forward": "message with the client's request",
}  # fmt: skip


class View(NamedTuple):
    """A server as a reader sees it."""

    role: str
    term: int
    vote: str | None
    leader: str | None
    log: tuple[tuple[int, str], ...]  # of each entry the term, and what it does
    committed: int  # index of the last entry that this server knows to be committed
    x: int | None  # the value that clients write and read
    unheard: tuple[str, ...]  # servers to which it has no link
    times: tuple[float, ...] = ()  # ends of its lease and of its promise, if times matter

    @classmethod
    def of(cls, server: Any, unheard: Sequence[str]) -> View:
        """Looks at a server of tutorial.py or of raft.py, which has snapshots and another log."""
        entries = getattr(server.log, "entries", server.log)[1:]
        return cls(
            getattr(server, "role", "") or server.state, server.term, server.voted_for,
            server.leader, (*[SNAPSHOT] * getattr(server.log, "base", 0), *map(shown, entries)),
            server.commit_index, server.state_machine.map.get(1), tuple(unheard),
        )  # fmt: skip


def shown(entry: Any) -> tuple[int, str]:
    """The term of an entry, and what it does: in raft.py, a no-op begins a term."""
    if isinstance(entry, dict):
        term, op = entry["term"], entry["request"]["body"]
    else:
        term, op = entry[0], entry[1][1] if entry[1] else {}
    if "value" not in op:
        return term, "read" if op else "no-op"
    return term, f"{'x' if op['key'] == 1 else 'y'}={op['value']}"


def names(log: Sequence[tuple[int, str]]) -> str:
    """Names these entries."""
    others = {"read": "the read", "no-op": "the no-op of term {}"}
    return join([*dict.fromkeys(others.get(text, text).format(term) for term, text in log)])


def join(words: Sequence[str]) -> str:
    return " and ".join([", ".join(words[:-1]), words[-1]] if words[1:] else words)


def changes(name: str, old: View, new: View) -> Iterator[str]:
    """Says what a server has done between two views of it."""
    if new.role == "leader" != old.role:
        yield f"became leader of term {new.term}"
    elif new.role == "pre-candidate" != old.role:
        yield f"asked who would vote for it in term {new.term + 1}"
    elif new.vote == name and new.term > old.term:
        yield f"asked for votes in term {new.term}"
    elif new.vote not in (None, name) and (new.vote, new.term) != (old.vote, old.term):
        yield f"voted for {new.vote} in term {new.term}"
    elif new.term > old.term:
        yield f"heard of term {new.term}"
    if old.role == "leader" != new.role:
        yield "stopped leading"
    count = min(len(old.log), len(new.log))
    same = next((n for n in range(count) if SNAPSHOT != new.log[n] != old.log[n]), count)
    source = "" if new.role == "leader" else f" from {new.leader}"
    if (count := new.log.count(SNAPSHOT)) != old.log.count(SNAPSHOT):
        is_own = new.committed == old.committed
        yield f"{'made' if is_own else 'installed'} a snapshot of the entries up to index {count}"
    elif old.log[same:] and new.log[same:]:
        yield f"replaced {names(old.log[same:])} by {names(new.log[same:])}{source}"
    elif old.log[same:]:
        yield f"dropped {names(old.log[same:])}"
    elif added := new.log[same + (old.role != "leader") :] if new.role == "leader" else ():
        is_old = {text for _, text in old.log} & {text for _, text in added} - {"no-op", "read"}
        again = " again" if is_old else ""
        yield f"put {names(added)} in its log{again}"
    elif new.log[same:] and new.role != "leader":
        yield f"copied {names(new.log[same:])}{source}"
    if new.committed > max(old.committed, count):
        entries = new.log[max(old.committed, count) : new.committed]
        done = names(entries)
        yield f"committed {done}" if new.role == "leader" else f"marked {done} as committed"
        if entries[-1][1] == "x=1" and new.x == 2:
            yield "did not apply x=1 again"


def refusal(voter: Any, candidate: Any, now: float) -> str:
    """Says why a server refuses its vote."""
    if now < getattr(voter, "sticky_until", now):
        return "it has promised to vote for nobody"
    if candidate.term < voter.term:
        return f"term {candidate.term} is over"
    if voter.voted_for:
        return f"it has voted for {voter.voted_for}"
    return "its own log is more up-to-date"


def name_of(message: Message) -> str:
    """Names a message of a server by what it says."""
    src, body = message["src"], message["body"]
    if "entries" in body:
        return f"{src}'s message with {names([*map(shown, body['entries'])])}"
    term = f" of term {body['term']}" if body["type"] != "forward" else ""
    return f"{src}'s {MESSAGES[body['type']]}{term}"

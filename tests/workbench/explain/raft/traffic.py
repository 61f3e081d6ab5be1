"""Reads the messages of a Raft from the journal of a run."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from ...files.finding import Finding
from ...files.journal import Body, Sent
from ...run.record import Record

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
    "append_entries_res": ({"success"},),  # and any others, such as match_index
}  # fmt: skip
HEAD = {"type", "msg_id", "in_reply_to", "term"}
Last = tuple[int, float]  # the term and the index of an entry. A log that is later ends greater.


class Foreign(ValueError):
    """A Raft has other messages than the tutorial's. The text says how they differ."""


@dataclass(slots=True)
class Message:
    """A message, as far as Raft's rules need it."""

    sent: Sent
    body: Body
    kind: str  # its type, or "" for a pre-vote of raft.py
    term: int = 0
    request: Message | None = None  # the request that it answers, if that is certain
    log: dict[int, int] = field(default_factory=dict)  # of an append: the terms, by index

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

    @property
    def has_excuse(self) -> bool:
        """Of a refusal: whether it may say why, such as "busy". Numbers only tell of its log."""
        others = self.body.keys() - HEAD - {"success"}
        return not {type(self.body[name]) for name in others} <= {int, type(None)}


def read(record: Record) -> list[Message]:
    """Returns the messages of a Raft, up to those that were not kept; none for another program.

    Raises Foreign if they are not those of the tutorial.
    """
    types = {sent.type for sent in record.messages}
    if not {"request_vote", "append_entries"} <= types:
        return []
    messages, requests = list[Message](), dict[tuple[str, str], Message | None]()
    for sent in record.messages:
        if sent.sent > record.gap[0] or (sent.type in FORMS and not sent.is_whole):
            break
        messages.append(message := _parsed(sent))
        message.request = requests.get((sent.dest, str(sent.in_reply_to)))
        if sent.msg_id is not None:  # an id that is used again proves nothing
            id = sent.src, str(sent.msg_id)
            requests[id] = None if id in requests else message
    return messages if FORMS.keys() <= types else []  # else the answers are not written yet


def _parsed(sent: Sent) -> Message:
    body = sent.content
    message = Message(sent, body, "" if body.get("pre") else sent.type)
    if sent.type in FORMS:
        _verify(sent, body)
        message.term = body["term"]
    elif any("term" in name.lower() for name in body) and "snapshot" not in sent.type:
        raise Foreign(f"the tutorial has no message {sent.type}")
    if sent.type == "append_entries":
        body["entries"] = body["entries"] or []  # in Go, it may be null
        terms = enumerate(map(_term_of, body["entries"]), body["prev_log_index"] + 1)
        message.log = {body["prev_log_index"]: body["prev_log_term"]}
        message.log |= {index: term for index, term in terms if type(term) is int}
    return message


def _verify(sent: Sent, body: Body) -> None:
    """Raises Foreign if a message of one of the tutorial's types has another form."""
    fields, forms = body.keys() - HEAD, FORMS[sent.type]
    if fields not in forms and not fields > forms[0] == {"success"}:
        if missing := forms[0] - fields:
            raise Foreign(f"{sent.type} lacks the tutorial's field {min(missing)}")
        raise Foreign(f"the tutorial's {sent.type} has no field {min(fields - forms[0])}")
    for name in ["term", *(name for name in fields if name.startswith(("last_", "prev_")))]:
        if type(body.get(name)) is not int:
            raise Foreign(f"the {name} of {sent.type} is no integer")
    if sent.type == "append_entries" and not isinstance(body["entries"], list | None):
        raise Foreign("the entries of append_entries are no list")
    if body.get("candidate_id", body.get("leader_id", sent.src)) != sent.src:
        raise Foreign(f"{sent.type} names another node than its sender")


def _term_of(entry: Any) -> Any:
    """Returns the term of an entry: its field, or the first of the four elements in raft.py."""
    if isinstance(entry, list) and [*map(type, entry)] == [int, str, dict, int]:
        return entry[0]
    return entry.get("term") if isinstance(entry, dict) else None


def breach(rule: str, text: str, remedy: str, *proof: Sent) -> Finding:
    """Says that these messages break a rule. It is named as `make why` names its page, if any."""
    last, ids = proof[-1], tuple(sent.id for sent in proof)
    return Finding(text, remedy, node=last.src, time=last.sent, messages=ids, topic=rule)

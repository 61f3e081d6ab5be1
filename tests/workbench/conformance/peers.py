"""The node under test, and the peers and clients that a test plays around it."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Any, Literal, NamedTuple, TypeVar

from workbench.checkers.raft.parser import is_pre_vote_field
from workbench.clock import now, now_ns
from workbench.conformance.dialect import Dialect, Position, values_in
from workbench.model.protocol import Body, Message
from workbench.model.record import Record
from workbench.run import Observer
from workbench.run.cluster import Cluster
from workbench.run.network import Network
from workbench.run.tasks import Tasks
from workbench.run.validation import Validator

NODE = "n1"
MAX_CLIENTS = 50
MAX_RATE = 2_000  # messages per second
REPLY_DELAY = 0.005  # seconds; keeps a leader that sends again after each reply from spinning
# The tutorial's messages. A node may add other fields.
FIELDS: dict[str, dict[str, type]] = {
    "request_vote": {"term": int, "candidate_id": str, "last_log_index": int, "last_log_term": int},
    "request_vote_res": {"term": int, "vote_granted": bool, "in_reply_to": int},
    "append_entries": {
        "term": int,
        "leader_id": str,
        "prev_log_index": int,
        "prev_log_term": int,
        "entries": list,
        "leader_commit": int,
    },
    "append_entries_res": {"term": int, "success": bool, "in_reply_to": int},
}
JSON_TYPES = {int: "an integer", str: "a string", bool: "a boolean", list: "a list"}

# Why an attempt did not pass:
#   failed       the node broke the test's rule
#   undecided    the node never reached the state in which the rule applies
#   disturbed    the node's election timer fired in the middle of the script
#   unsupported  the program does not start, or does not speak the tutorial's messages
Problem = Literal["failed", "undecided", "disturbed", "unsupported"]
Value = TypeVar("Value")


@dataclass(eq=False)
class Sent:
    """A message that the node has sent."""

    id: int  # in the journal
    time: float
    dest: str
    body: Body

    @property
    def term(self) -> int:
        return int(self.body["term"])


@dataclass(eq=False)
class Append(Sent):
    """An append_entries that the node has sent. Its indexes count from 1."""

    prev_index: int
    commit_index: int

    @property
    def last_index(self) -> int:
        return self.prev_index + len(self.body["entries"])

    def index_of(self, request: Request) -> int | None:
        """Returns the index of the entry with a client's write, if this message carries it."""
        entries = enumerate(self.body["entries"], self.prev_index + 1)
        return next((at for at, entry in entries if request.value in values_in(entry)), None)


class Request(NamedTuple):
    """A client's request. Each has a client of its own."""

    client: str
    body: Body
    value: int  # what it writes, unless it is a read


class Stopped(Exception):
    """Ends an attempt. `culprit` is the message that is wrong, if there is one."""

    def __init__(self, problem: Problem, text: str, culprit: Sent | None = None) -> None:
        self.problem, self.text, self.culprit = problem, text, culprit


class Peers:
    """Collects what the node sends. As its followers, they also answer its append_entries."""

    def __init__(self, record: Record, dialect: Dialect) -> None:
        self.dialect, self.tasks = dialect, Tasks()
        self.peers = [peer for peer in record.options.node_ids if peer != NODE]
        self.clients: list[str] = []
        self.requests: list[Request] = []
        self.sent: list[Sent] = []  # all that the node has sent, in order
        self.appends: list[Append] = []

        # Which append_entries are answered. The others wait in `unanswered`, as if delayed.
        self.answers: Callable[[Append], bool] = lambda append: False
        self.unanswered: list[Append] = []
        self.accepted: list[Append] = []
        self.logs = defaultdict[str, list[int]](list)  # the terms of each peer's entries

        journal, self._msg_ids, self._news = record.journal, count(1), asyncio.Event()
        self._network = Network(record.options, lambda event, m: journal.log(event, m, now_ns()))
        validator = Validator(self._network, record)
        self.cluster = Cluster(
            record, self._network, validator, self.tasks, Observer(), lambda client: None
        )
        for peer in self.peers:
            self._network.connect(peer, self._receive)

    async def start(self) -> None:
        await self.cluster.start_node(NODE)
        # All exist from the start, because a leader may reply to the client of any entry.
        self.clients = [self._network.add_client(self._receive) for _ in range(MAX_CLIENTS)]

    def send(self, src: str, body: Body) -> int:
        """Sends the node a request, and returns its msg_id."""
        body = {"msg_id": next(self._msg_ids), **body}
        self._network.send({"src": src, "dest": NODE, "body": body})
        return int(body["msg_id"])

    def reply(self, request: Sent, **fields: Any) -> None:
        """Replies to one of the node's requests, by default in that request's term."""
        body = {"type": f"{request.body['type']}_res", "term": request.term, **fields}
        if "msg_id" in request.body:
            body["in_reply_to"] = request.body["msg_id"]
        self._network.send({"src": request.dest, "dest": NODE, "body": body})

    def matches(self, append: Append) -> bool:
        """Whether the receiver of an append_entries has the entry before its entries."""
        if append.prev_index == 0:
            return bool(append.body["prev_log_term"] != append.term)  # see `_on_append_entries`
        terms = self.logs[append.dest][append.prev_index - 1 : append.prev_index]
        return append.body["prev_log_term"] in terms

    def answer(self, append: Append) -> None:
        """Handles an append_entries as a correct follower would."""
        log, success = self.logs[append.dest], self.matches(append)
        if success:
            self.accepted.append(append)
            for offset, entry in enumerate(append.body["entries"], append.prev_index):
                term = self.dialect.term_of(entry) or append.term
                if log[offset : offset + 1] != [term]:
                    log[offset:] = [term]
        self.reply(append, success=success)
        self._news.set()

    async def wait(self, condition: Callable[[], Value], seconds: float) -> Value:
        """Waits until condition() is true, or for `seconds`. Returns its last value."""
        deadline = now() + seconds
        while not (value := condition()) and now() < deadline:
            self._news.clear()
            timer = asyncio.get_running_loop().call_at(deadline, self._news.set)
            await self._news.wait()
            timer.cancel()
        return value

    def _receive(self, message: Message) -> None:
        sent = Sent(message["id"], now(), message["dest"], message["body"])
        if sent.dest in self.peers:
            self._check_format(sent)
            if sent.body.get("type") == "append_entries":
                sent = self._on_append_entries(sent)
        self.sent.append(sent)
        if len(self.sent) > MAX_RATE and sent.time - self.sent[-MAX_RATE].time < 1:
            raise Stopped(
                "failed", f"Message storm: {NODE} sent {MAX_RATE:,} messages in a second."
            )
        self._news.set()

    def _check_format(self, sent: Sent) -> None:
        body, name = sent.body, str(sent.body.get("type"))
        if name == "append_entries" and body.get("entries", []) is None:
            body["entries"] = []  # Go encodes an empty slice as null
        for field, kind in FIELDS.get(name, {}).items():
            if type(body.get(field)) is not kind:
                text = f'{NODE} sent {name} without {JSON_TYPES[kind]} "{field}".'
                raise Stopped("unsupported", text, sent)
        if any(value and is_pre_vote_field(field) for field, value in body.items()):
            raise Stopped("unsupported", f"{NODE} uses Pre-Vote.", sent)
        # A node may forward a client's request in any form.
        if name not in FIELDS and "in_reply_to" not in body and not self.requests:
            raise Stopped("unsupported", f'{NODE} sent a peer a message of type "{name}".', sent)

    def _on_append_entries(self, sent: Sent) -> Append:
        body, dialect = sent.body, self.dialect
        previous = Position(body["prev_log_term"], body["prev_log_index"])
        # A first leader's previous entry is the start of its log, unless it is one of its own.
        if not dialect.empty_in_appends and previous.term != sent.term:
            dialect.empty_in_appends = previous
        origin = (dialect.empty_in_appends or previous).at
        append = Append(
            **vars(sent),
            prev_index=previous.at - origin,
            commit_index=body["leader_commit"] - origin,
        )
        if append.prev_index < 0:
            text = f"Expected a prev_log_index of at least {origin}, where {NODE}'s log starts."
            raise Stopped("failed", text, sent)
        self.appends.append(append)
        if self.answers(append):
            asyncio.get_running_loop().call_later(REPLY_DELAY, self.answer, append)
        else:
            self.unanswered.append(append)
        return append

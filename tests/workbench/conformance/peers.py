"""The node under test, and the peers and clients that a test plays around it."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import Any, Literal, NamedTuple, TypeVar

from workbench.checkers.raft.parser import is_pre_vote_field, is_pre_vote_type
from workbench.clock import now, now_ns
from workbench.conformance.adapter import ALL_FIELDS, FIELDS, Adapter
from workbench.conformance.dialect import MAX_CLIENTS, Dialect, Position, values_in
from workbench.model.history import shorten
from workbench.model.journal import MAX_BODY_CHARS
from workbench.model.protocol import Body, Message
from workbench.model.record import Record
from workbench.run import Observer
from workbench.run.cluster import Cluster
from workbench.run.network import Network
from workbench.run.tasks import Tasks
from workbench.run.validation import Validator
from workbench.search.workers import reserve_core

NODE = "n1"
MAX_INDEX = 1_000  # no test makes a log nearly as long
MAX_LOG_BYTES = 4_000_000  # of the node's stderr
MAX_RATE = 2_000  # messages per second
POLL_SECONDS = 0.02
REPLY_DELAY = 0.005  # seconds; keeps a leader that sends again after each reply from spinning
NO_PRE_VOTE = f"The tests do not support Pre-Vote. If {NODE} uses it, turn it off for them."
STORM = f"""\
{NODE} sent {MAX_RATE:,} messages in a second, so the test ended before it had checked its rule.
Look for the messages that repeat. If each reply triggers another request, even a reply that brings
no news, then every resent message starts one more chain of them."""
JSON_TYPES = {int: "an integer", str: "a string", bool: "a boolean", list: "a list"}

# Why an attempt did not pass:
#   failed       the node broke the test's rule
#   storm        the node sent too many messages, which says nothing about that rule
#   undecided    the node never reached the state in which the rule applies
#   disturbed    the node's election timer fired in the middle of the script
#   unsupported  the program does not start, or lacks an adapter for its messages
Problem = Literal["failed", "storm", "undecided", "disturbed", "unsupported"]
Value = TypeVar("Value")


@dataclass(eq=False)
class Sent:
    """A message that the node has sent."""

    id: int  # in the journal
    time: float
    src: str  # a node may forward a request in its client's name
    dest: str
    body: Body  # with the tutorial's names
    own_body: Body  # as the node sent it

    @property
    def term(self) -> int:
        return int(self.body["term"])


@dataclass(eq=False)
class Append(Sent):
    """An append_entries that the node has sent. Its indexes count from 1."""

    prev_index: int
    commit_index: int
    values: list[list[int]]  # for each entry, the clients' values in it

    @property
    def last_index(self) -> int:
        return self.prev_index + len(self.body["entries"])

    def index_of(self, request: Request) -> int | None:
        """Returns the index of the entry with a client's write, if this message carries it."""
        for index, values in enumerate(self.values, self.prev_index + 1):
            if request.value in values:
                return index
        return None


class Request(NamedTuple):
    """A client's request. As a rule, each has a client of its own."""

    client: str
    body: Body
    value: int  # what it writes, unless it is a read


class Stopped(Exception):
    """Ends an attempt. `culprit` is the message that is wrong, if there is one.

    `is_proof` means that no correct node does this, however it orders and delays its work. Any
    other failure counts only if it repeats.
    """

    def __init__(
        self, problem: Problem, text: str, culprit: Sent | None = None, is_proof: bool = False
    ) -> None:
        self.problem, self.text, self.culprit, self.is_proof = problem, text, culprit, is_proof


def refusal(text: str, culprit: Sent | None = None) -> Stopped:
    """Returns the reason why the node cannot be tested, with the message that shows it."""
    if culprit:
        text = f"{NODE} sent:\n{quote(culprit.own_body)}\n{text}"
    return Stopped("unsupported", text, culprit, is_proof=True)


def quote(body: Body) -> str:
    """Formats a message as an indented line of JSON."""
    return f"  {shorten(json.dumps(body), MAX_BODY_CHARS)}"


def kind_of(body: Body) -> str:
    """Returns the type of one of Raft's messages. An acceptance and a rejection are two kinds."""
    kind: str = body["type"]
    for field, field_type in FIELDS[body["type"]].items():
        if field_type is bool:
            kind += f" with {field}={json.dumps(body[field])}"
    return kind


class Peers:
    """Collects what the node sends. As its followers, they also answer its append_entries.

    This is the only place where messages are translated with the adapter.
    """

    def __init__(self, record: Record, dialect: Dialect, adapter: Adapter) -> None:
        self.dialect, self.adapter = dialect, adapter
        self.tasks = Tasks()
        self._shared_folder = record.folder.parent  # holds the folders of all attempts
        self.peers = [peer for peer in record.options.node_ids if peer != NODE]
        self.clients: list[str] = []

        self.requests: list[Request] = []
        self.sent: list[Sent] = []  # all that the node has sent, in order
        self.appends: list[Append] = []
        self.replies = defaultdict[tuple[str, float], list[Sent]](list)  # by dest and in_reply_to
        self.prev_indexes = defaultdict[str, set[int]](set)  # of the appends to each peer
        # What the node has received from its peers: each kind, and the body as sent
        self.received: list[tuple[str, Body]] = []
        self._msg_ids = count(1)
        self._last_msg_ids: dict[tuple[str, str], int] = {}  # by the peer and the type of the reply
        self._news = asyncio.Event()  # makes `wait` check its condition again

        # Which append_entries are answered. The others wait in `unanswered`, as if delayed.
        self.answers: Callable[[Append], bool] = lambda append: False
        self.unanswered: list[Append] = []
        self.accepted: list[Append] = []
        self.has_mismatched = False  # whether a peer has rejected entries that did not fit its log
        self.logs = defaultdict[str, list[int]](list)  # the terms of each peer's entries

        self._network = Network(
            record.options, lambda event, message: record.journal.log(event, message, now_ns())
        )
        validator = Validator(self._network, record)
        self.cluster = Cluster(
            record, self._network, validator, self.tasks, Observer(), lambda client: None
        )
        self.cluster.nodes[NODE].log.room = MAX_LOG_BYTES
        for peer in self.peers:
            self._network.connect(peer, self._receive)

    async def start(self) -> None:
        await self._start_node()
        # All exist from the start, because a leader may reply to the client of any entry.
        self.clients = [self._network.add_client(self._receive) for _ in range(MAX_CLIENTS)]

    async def _start_node(self) -> None:
        """Waits for a core first, because nodes that need much CPU to start starve each other."""
        while not (reservation := reserve_core(self._shared_folder)):
            await asyncio.sleep(POLL_SECONDS)
        with reservation:
            await self.cluster.start_node(NODE)

    def send(self, src: str, body: Body) -> int:
        """Sends the node a message, and returns its msg_id."""
        return self._send(src, {"msg_id": next(self._msg_ids), **body}, request=None)

    def reply(self, request: Sent, **fields: Any) -> None:
        """Replies to one of the node's requests of Raft, by default in that request's term."""
        body = {"type": f"{request.body['type']}_res", "term": request.term, **fields}
        if request.body.get("msg_id") is not None:
            body["in_reply_to"] = request.body["msg_id"]
        self._send(request.dest, {**body, "msg_id": next(self._msg_ids)}, request.own_body)

    def _send(self, src: str, body: Body, request: Body | None) -> int:
        msg_id: int = body["msg_id"]
        if body["type"] in FIELDS:
            self._last_msg_ids[src, f"{body['type']}_res"] = msg_id
            kind = kind_of(body)
            body = self.adapter.to_node(body, request, src)
            self.received.append((kind, dict(body)))  # a simulated node may change the body
        self._network.send({"src": src, "dest": NODE, "body": body})
        return msg_id

    def matches(self, append: Append) -> bool:
        """Whether the receiver of an append_entries has the entry before its entries."""
        terms = self.logs[append.dest][append.prev_index - 1 : append.prev_index]
        return append.prev_index == 0 or append.body["prev_log_term"] in terms

    def answer(self, append: Append) -> None:
        """Handles an append_entries as a correct follower would."""
        success = self.matches(append)
        match_index = self.dialect.log_start.at
        if success:
            self._accept(append)
            match_index += append.last_index
        else:
            self.has_mismatched = True
        self.reply(append, success=success, match_index=match_index)
        self._news.set()

    def _accept(self, append: Append) -> None:
        """Adds the entries to their receiver's log, which is truncated at the first conflict."""
        self.accepted.append(append)
        log = self.logs[append.dest]
        for offset, entry in enumerate(append.body["entries"], append.prev_index):
            term = self.dialect.term_of(entry) or append.term
            has_entry = offset < len(log) and log[offset] == term
            if not has_entry:
                log[offset:] = [term]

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
        body = message["body"]
        sent = Sent(message["id"], now(), message["src"], message["dest"], body, body)
        if sent.dest in self.peers:
            sent = self._from_node(sent)

        self.sent.append(sent)
        in_reply_to = sent.body.get("in_reply_to")
        if isinstance(in_reply_to, int | float):
            self.replies[sent.dest, in_reply_to].append(sent)

        if len(self.sent) > MAX_RATE and sent.time - self.sent[-MAX_RATE].time < 1:
            raise Stopped("storm", STORM)
        self._news.set()

    def _from_node(self, sent: Sent) -> Sent:
        """Translates and checks a message to a peer."""
        body = sent.body = self.adapter.from_node(sent.own_body)
        name = str(body.get("type"))
        has_pre_vote_flag = any(value and is_pre_vote_field(field) for field, value in body.items())
        if is_pre_vote_type(name) or has_pre_vote_flag:
            raise refusal(NO_PRE_VOTE, sent)
        if name not in FIELDS:
            may_be_forward = bool(self.requests)  # a node may forward a request in any form
            if body.get("in_reply_to") or may_be_forward or name in self.adapter.harmless:
                return sent
            raise self.unknown_type(sent)

        if name == "append_entries" and body.get("entries", []) is None:
            body["entries"] = []  # Go encodes an empty slice as null
        self._check_fields(sent)
        for field in sent.own_body:
            self.dialect.examples.setdefault((kind_of(body), field), sent.own_body)

        # A peer has one open request at a time, so a reply need not say which one it is for.
        body["in_reply_to"] = body.get("in_reply_to") or self._last_msg_ids.get((sent.dest, name))
        return self._on_append_entries(sent) if name == "append_entries" else sent

    def unknown_type(self, sent: Sent) -> Stopped:
        name = json.dumps(sent.body.get("type"))
        return refusal(
            f"The tutorial has no message of type {name}. If it has one for the same purpose, put "
            f"that in an adapter's NAMES. If {NODE} needs no reply to it, put {name} in HARMLESS. "
            f"{NO_PRE_VOTE}",
            sent,
        )

    def _check_fields(self, sent: Sent) -> None:
        body, name = sent.body, sent.body["type"]
        missing = []
        for field, field_type in ALL_FIELDS[name].items():
            value = body.get(field)
            is_optional = field not in FIELDS[name]
            if is_optional and value is None:
                continue
            if type(value) is not field_type:
                missing.append(f'{JSON_TYPES[field_type]} "{self.adapter.name(name, field)}"')

        if missing:
            raise refusal(
                f"This {name} lacks {' and '.join(missing)}. If a field has another name, put that "
                "in an adapter's NAMES. If it has another form, or is left out when it is zero or "
                "false, have from_node supply it.",
                sent,
            )

    def _on_append_entries(self, sent: Sent) -> Append:
        body = sent.body
        previous = Position(body["prev_log_term"], body["prev_log_index"])
        self.dialect.learn_log_start(previous, sent.term)

        origin = self.dialect.log_start.at
        append = Append(
            **vars(sent),
            prev_index=previous.at - origin,
            commit_index=body["leader_commit"] - origin,
            values=[values_in(entry) for entry in body["entries"]],
        )
        if not 0 <= append.prev_index < MAX_INDEX:
            text = f"Expected a prev_log_index inside {NODE}'s log, which starts after {origin}."
            raise Stopped("failed", text, sent, is_proof=True)

        self.appends.append(append)
        self.prev_indexes[append.dest].add(append.prev_index)
        if self.answers(append):
            asyncio.get_running_loop().call_later(REPLY_DELAY, self.answer, append)
        else:
            self.unanswered.append(append)
        return append

"""Recognizes Raft's RPCs in a journal, however an implementation names them.

No other module depends on how an implementation spells its names. Parsing has three steps:

1. Map each field to the tutorial's name for it, ignoring case, separators and nesting.
2. Classify each message by its fields, its type, and the request that it replies to.
3. Search the whole run for ambiguities, which disable the checks that they affect.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import combinations
from typing import Any, get_args

from workbench.checkers.raft.messages import (
    AppendEntries,
    AppendResult,
    Message,
    Opaque,
    RequestVote,
    VoteResult,
)
from workbench.model.finding import Finding, RaftSafetyCode
from workbench.model.journal import Envelope
from workbench.model.protocol import Body
from workbench.model.record import Record

OWNER = "(candidate|leader|follower|voter|[clfv])?"  # an optional prefix of any field name
PREV = "(prev|previous|prefix)(log)?(entry)?(id)?"
LAST = "(last(log)?(entry)?(id)?|log)"
INDEX = "(index|idx|ind|len|length|size)"
# Maps each field to its type and a regex for its name, in lowercase and without separators.
FIELDS: dict[str, tuple[type, str]] = {
    "term": (int, "(cur|curr|current)?term(id|num|number)?"),
    "candidate_id": (object, "candidate(id)?"),
    "last_log_index": (int, LAST + INDEX),
    "last_log_term": (int, LAST + "term"),
    "pre_vote": (bool, "(is)?pre(vote)?"),
    "vote_granted": (bool, "(is)?(vote)?grant(ed)?(vote)?|voted?"),
    "leader_id": (object, "leader(id)?"),
    "prev_log_index": (int, PREV + INDEX + "?"),
    "prev_log_term": (int, PREV + "term"),
    "entries": (list, "(log|new)?entries|logs?|suffix"),
    "leader_commit": (object, f"(last)?commit(ted)?(log)?{INDEX}?"),
    "success": (bool, "(is)?suc+es+(ful)?|succeeded|ok|accept(ed)?"),
    "type": (str, "(msg|message|rpc)?(type|kind)"),
    # Fields that can neither mark a pre-vote nor identify a Raft group
    "ignored": (
        object,
        "msgid|inreplyto|[clfv]id|(from|to|src|dest|sender|source|node|peer|voter|follower)(id)?"
        "|(last)?commit.*|conflict.*|.*(time|stamp|clock|trace).*",
    ),
}
GROUP_FIELD = re.compile("group|shard|partition|range", re.IGNORECASE)
# A cheap filter that avoids parsing the messages of programs that do not implement Raft.
RAFT_TEXT = re.compile("term|vote", re.IGNORECASE)
CLIENT_TYPES = {"read", "write", "cas", "txn", "readok", "writeok", "casok", "txnok"}
PRE_VOTE_TYPE = re.compile("pre(request)?vote")
APPEND_TYPE = re.compile("append.*entr")
REPLY_TYPE = re.compile(r"response|reply|(res|resp|rsp|result|ok|ack)\b")
# The fields that mark a request. Not leader_id or an index, which replies often carry as a hint.
REQUEST_FIELDS = {"candidate_id", "last_log_term", "prev_log_term", "entries"}
RESULT_FIELDS = {"vote_granted", "success"}

# Defaults for fields that are null or absent. Go's omitempty leaves out every zero value.
DEFAULTS: dict[str, Any] = {
    "term": 0,
    "last_log_index": 0,
    "last_log_term": 0,
    "prev_log_index": 0,
    "prev_log_term": 0,
    "entries": [],
    "success": False,
}

VOTING = "vote-once", "vote-persisted", "majority-vote", "elections-failed"
LOGS = "log-matching", "election-restriction", "leader-completeness", "no-truncation"
TIMERS = "missing-heartbeats", "no-election"
BACKTRACKING = "no-backtracking", "next-index-underflow"
CAMPAIGNS = (*VOTING, "term-decreased", "election-restriction", *TIMERS)
EVERYTHING = (
    *get_args(RaftSafetyCode),
    *TIMERS,
    *BACKTRACKING,
    "elections-failed",
    "commit-stalled",
)
# The fields of each RPC message, and the checks that need them
REQUIRED: list[tuple[type[Message], str, tuple[str, ...]]] = [
    (RequestVote, "term", EVERYTHING),
    (RequestVote, "last_log_index", ("election-restriction",)),
    (RequestVote, "last_log_term", ("election-restriction",)),
    (VoteResult, "vote_granted", VOTING),
    (AppendEntries, "term", EVERYTHING),
    (AppendEntries, "entries", (*LOGS, *BACKTRACKING, "commit-before-reply")),
    (AppendEntries, "prev_log_index", (*LOGS, *BACKTRACKING)),
    (AppendEntries, "prev_log_term", (*LOGS, *BACKTRACKING)),
    (AppendResult, "success", ("no-truncation", "no-backtracking", "commit-before-reply")),
]


def parse(record: Record) -> tuple[list[Message], list[Finding]]:
    """Returns a run's messages up to the first gap in the journal, and a note per ambiguity.

    A note's "skipped" detail lists the codes of the checks that the ambiguity disables. Returns two
    empty lists unless the nodes sent RequestVote, and either AppendEntries or a term.
    """
    if not any(RAFT_TEXT.search(envelope.body) for envelope in record.between_servers):
        return [], []
    messages = _classify(_normalized_messages(record))
    if not _is_raft(messages):
        return [], []

    notes = list(_missing_fields(messages))
    if ambiguity := _first_ambiguity(messages, record):
        notes.append(ambiguity)

    for message in messages:
        _complete(message)
    _forget_overlapping_entries(messages)
    return messages, notes


def _is_raft(messages: Sequence[Message]) -> bool:
    classes = {type(message) for message in messages}
    if RequestVote not in classes:
        return False
    if AppendEntries in classes:
        return True
    # Other protocols vote too, such as two-phase commit, but not in terms.
    votes = (message for message in messages if isinstance(message, RequestVote | VoteResult))
    return any(vote.fields.get("term") for vote in votes)


# Step 1: normalize the fields


def _normalized_messages(record: Record) -> list[Message]:
    """Returns the messages up to the journal's gap, or to a truncated message between nodes.

    Only the messages between nodes get any fields.
    """
    gap_start, _ = record.gap
    messages = []
    for envelope in record.messages:
        is_internal = record.is_node(envelope.src) and record.is_node(envelope.dest)
        if envelope.sent_at > gap_start or (is_internal and not envelope.is_whole):
            break
        messages.append(_normalize(envelope) if is_internal else Message(envelope))
    return messages


def _normalize(envelope: Envelope) -> Message:
    """Splits a message's fields into Raft fields and unknown fields, and lowercases its type."""
    fields: dict[str, Any] = {}
    extras: dict[str, Any] = {}
    type_names: list[str] = []
    for parent, name, value in _leaves(envelope.content):
        standard = _standard_name(parent + name) or _standard_name(name)
        if standard == "type":
            type_names.append(_squash(str(value)))
        elif standard and _is_valid_value(standard, value):
            if standard == "term" and "term" not in fields:
                type_names.append(_squash(parent))  # as in {"RequestVote": {"term": 1}}
            fields[standard] = fields.get(standard) or value
        else:
            extras[name] = value

    fields["type"] = " ".join(name for name in type_names if name)
    return Message(envelope, fields=fields, extras=extras)


def _is_valid_value(field: str, value: Any) -> bool:
    expected_type, _ = FIELDS[field]
    return value is None or expected_type in (object, type(value))


def _leaves(body: Body, parent: str = "") -> Iterator[tuple[str, str, Any]]:
    """Yields (parent, name, value) for each field, flattening nested objects that hold a term.

    Outer fields and shorter names come first, so that "term" takes precedence over "leader_term".
    """
    for name in sorted(body, key=lambda name: (isinstance(body[name], dict), len(name))):
        value = body[name]
        if isinstance(value, dict) and "term" in json.dumps(value).lower():
            yield from _leaves(value, name)
        else:
            yield parent, name, value


@lru_cache(maxsize=1024)
def _standard_name(name: str) -> str | None:
    """Returns the key of FIELDS that a field name stands for."""
    for standard, (_, spellings) in FIELDS.items():
        if re.fullmatch(f"{OWNER}({spellings})", _squash(name)):
            return standard
    return None


def is_pre_vote_field(name: str) -> bool:
    return _standard_name(name) == "pre_vote"


def is_pre_vote_type(name: str) -> bool:
    return bool(PRE_VOTE_TYPE.search(_squash(name)))


def _squash(name: str) -> str:
    return re.sub("[^a-z0-9]", "", name.lower())


def _complete(message: Message) -> None:
    """Fills in defaults for missing fields, and extracts the term of each entry."""
    given = {name: value for name, value in message.fields.items() if value is not None}
    message.fields = DEFAULTS | given
    # Without prev_log_index, the first entry could have index 0 or 1.
    entries = message.fields["entries"] if "prev_log_index" in given else []
    message.fields["entry_terms"] = [_entry_term(entry, message.term) for entry in entries]


def _forget_overlapping_entries(messages: Sequence[Message]) -> None:
    """Discards the entries' terms if each batch may start at prev_log_index instead of after it.

    Some implementations resend the previous entry. One batch whose first term differs from
    prev_log_term rules that out.
    """
    batches = [message.fields for message in messages if message.fields["entry_terms"]]
    if all(batch["entry_terms"][0] == batch["prev_log_term"] for batch in batches):
        for batch in batches:
            batch["entry_terms"] = []


def _entry_term(entry: Any, leader_term: int) -> int | None:
    """Returns the term of an entry: its "term" field, or the only integer in an array."""
    if isinstance(entry, dict):
        values = [value for name, value in entry.items() if _standard_name(name) == "term"]
    elif isinstance(entry, list):
        values = entry
    else:
        return None
    numbers = [value for value in values if type(value) is int]
    return numbers[0] if len(numbers) == 1 and numbers[0] <= leader_term else None


# Step 2: classify the messages


# The fields that occur in any message of one type. A single message may show too little, because
# some programs omit zero values.
Shape = set[str]


def _classify(normalized: Sequence[Message]) -> list[Message]:
    """Converts each message to its Message subclass, and links each reply to its request."""
    shapes: dict[str, Shape] = defaultdict(set)
    for message in normalized:
        shapes[message.type_name].update(message.fields)

    requests = _Requests(_placeholder_id(normalized))
    pre_votes: set[tuple[str, str]] = set()  # (candidate, voter)
    messages = []
    for message in normalized:
        if PRE_VOTE_TYPE.search(message.type_name):
            message.fields["pre_vote"] = True
        shape = shapes[message.type_name]
        message.request = requests.answered_by(message)
        cls = _class_of(message, shape, requests.possibly_answered_by(message))
        if cls is VoteResult and _may_answer_pre_vote(message, pre_votes):
            cls = Opaque

        classified = message.as_class(cls)
        if isinstance(classified, VoteResult | AppendResult):
            _fill_in_reply(classified, shape)
        messages.append(classified)

        requests.add(classified)
        if message.fields.get("pre_vote"):
            pre_votes.add((message.src, message.dest))
    return _with_shared_reply_types_opaque(messages)


def _placeholder_id(messages: Sequence[Message]) -> object:
    """Returns the in_reply_to of a message that is no reply, which is usually None.

    In some programs, an in_reply_to of 0 is an id. Others put it in every request. The run's first
    request shows which, because it cannot be a reply.
    """
    for message in messages:
        if message.fields.keys() & REQUEST_FIELDS:
            return message.envelope.in_reply_to
    return None


class _Requests:
    """The requests that have been sent so far, among which a reply's request is looked up."""

    def __init__(self, placeholder_id: object) -> None:
        self._placeholder_id = placeholder_id
        # By sender and msg_id. A node may reuse an id for another peer, or after a restart.
        self._by_id: dict[tuple[str, str], list[Message]] = defaultdict(list)
        self._by_id_and_receiver: dict[tuple[str, str, str], list[Message]] = defaultdict(list)

    def add(self, message: Message) -> None:
        """Remembers a message, if it can get a reply."""
        if message.envelope.expects_reply:
            msg_id = str(message.envelope.msg_id)
            self._by_id[message.src, msg_id].append(message)
            self._by_id_and_receiver[message.src, msg_id, message.dest].append(message)

    def answered_by(self, reply: Message) -> Message | None:
        """Returns a reply's request; None if there is none, or if several fit equally well."""
        fits = self._best_fits(reply)
        if len(fits) != 1:
            return None
        # The placeholder is also a real id if the node numbers its RequestVotes from 0.
        if self._has_id(reply) or isinstance(fits[0], RequestVote):
            return fits[0]
        return None

    def possibly_answered_by(self, reply: Message) -> Sequence[Message]:
        """Returns the requests that an in_reply_to may refer to, unless it is the placeholder."""
        return self._best_fits(reply) if self._has_id(reply) else []

    def _has_id(self, reply: Message) -> bool:
        return bool(reply.envelope.in_reply_to != self._placeholder_id)

    def _best_fits(self, reply: Message) -> list[Message]:
        """Returns the requests with a reply's id, preferably those sent to the replying node."""
        msg_id = str(reply.envelope.in_reply_to)
        to_any_node = self._by_id[reply.dest, msg_id]
        if _has_client_type(reply):  # a follower may have relayed the operation to the leader
            return to_any_node
        return self._by_id_and_receiver[reply.dest, msg_id, reply.src] or to_any_node


def _class_of(message: Message, shape: Shape, requests: Sequence[Message]) -> type[Message]:
    """Returns the Message subclass for a message. The first rule that applies decides.

    `requests` holds the messages that its in_reply_to may refer to.
    """
    # 1. Its sender or its receiver is a client or a service.
    if not message.fields:
        return Message
    # 2. Some Rafts have pre-votes or snapshots, which resemble the RPCs but obey other rules.
    if message.fields.get("pre_vote") or "snapshot" in message.type_name:
        return Opaque
    # 3. Some followers relay a client's operation, or its reply, as it is.
    if _has_client_type(message):
        return Message
    # 4. Some replies have no term, no type, or their request's type. The rules below would ignore
    # them, or take them for requests. Example: {"success": true, "in_reply_to": 7}
    if _may_answer_rpc(message, requests):
        return _reply_class(message, shape)
    # 5. Nodes also send messages that are no part of Raft, such as forwarded requests.
    if not ("term" in shape or _is_named_vote(message) or _is_named_append(message)):
        return Message
    # 6. In a Raft that has no ids and omits zero values, a refusal has no boolean for rule 4. It is
    # recognized by its type's name, or by the results in other messages of that type.
    # Example: {"type": "request_vote_res", "term": 3}
    if REPLY_TYPE.search(message.type_name) or _is_shape_of_reply(shape):
        return _reply_class(message, shape)
    return _request_class(message, shape)


def _may_answer_rpc(message: Message, requests: Sequence[Message]) -> bool:
    """Whether its id or its result shows that a message may be the reply to one of Raft's RPCs."""
    if any(isinstance(request, RequestVote | AppendEntries) for request in requests):
        return True
    if requests and all(type(request) is Message for request in requests):
        return False  # it answers only a forward or the like
    if "term" in message.fields and message.fields.keys() & REQUEST_FIELDS:
        return False  # it has the fields of a request
    # Without a usable id, a reply is recognized by its result, which may have any name.
    values = [*message.fields.values(), *message.extras.values()]
    return any(isinstance(value, bool) for value in values)


def _request_class(request: Message, shape: Shape) -> type[Message]:
    """Returns the RPC that a request belongs to, or Opaque.

    The type's name takes precedence, because some programs send every field in every message.
    """
    if _is_named_vote(request):
        return RequestVote
    if _is_named_append(request) or _has_append_fields(shape):
        return AppendEntries
    if _has_campaign_fields(shape) and "leader_id" not in shape:
        return RequestVote
    return Opaque


def _reply_class(reply: Message, shape: Shape) -> type[Message]:
    """Returns VoteResult or AppendResult if the reply's term and result are known; else Opaque."""
    if isinstance(reply.request, Opaque):
        return Opaque
    is_term_known = "term" in shape or reply.request is not None
    if not is_term_known or shape.isdisjoint(RESULT_FIELDS):
        return Opaque

    cls: type[Message]
    if _is_about_vote(reply, shape):
        cls = VoteResult
        is_result_clear = "vote_granted" in shape or reply.fields.get("success")
    else:
        cls = AppendResult
        is_result_clear = "success" in reply.fields

    # If only other replies of this type use "success", an unknown flag may hold this one's result.
    has_unknown_flag = any(value is True for value in reply.extras.values())
    return Opaque if has_unknown_flag and not is_result_clear else cls


def _is_about_vote(reply: Message, shape: Shape) -> bool:
    if _is_named_vote(reply) or isinstance(reply.request, RequestVote):
        return True
    if _is_named_append(reply) or isinstance(reply.request, AppendEntries):
        return False
    return "vote_granted" in shape and "success" not in shape


def _has_client_type(message: Message) -> bool:
    return _squash(message.envelope.type) in CLIENT_TYPES


def _is_named_vote(message: Message) -> bool:
    return "vote" in message.type_name


def _is_named_append(message: Message) -> bool:
    return bool(APPEND_TYPE.search(message.type_name))


def _has_campaign_fields(shape: Shape) -> bool:
    return "last_log_index" in shape or "last_log_term" in shape


def _has_append_fields(shape: Shape) -> bool:
    has_prev_entry = "prev_log_index" in shape or "prev_log_term" in shape
    return has_prev_entry or shape >= {"entries", "leader_id"}


def _is_shape_of_reply(shape: Shape) -> bool:
    if _has_campaign_fields(shape) or _has_append_fields(shape):
        return False
    return bool(shape & RESULT_FIELDS)


def _fill_in_reply(reply: VoteResult | AppendResult, shape: Shape) -> None:
    """Sets a vote's "vote_granted", and gives a reply without a term that of its request."""
    if isinstance(reply, VoteResult):
        result_field = "vote_granted" if "vote_granted" in shape else "success"
        reply.fields["vote_granted"] = bool(reply.fields.get(result_field))
    if reply.request:
        reply.fields.setdefault("term", reply.request.fields.get("term"))


def _may_answer_pre_vote(vote: Message, pre_votes: set[tuple[str, str]]) -> bool:
    """Some Rafts answer a pre-vote just as they answer a RequestVote, and without an id."""
    if vote.request or "pre_vote" in vote.fields:
        return False
    return (vote.dest, vote.src) in pre_votes


def _with_shared_reply_types_opaque(messages: Sequence[Message]) -> list[Message]:
    """Makes a reply without a known request opaque if votes and acknowledgements share its type."""
    vote_types = {message.type_name for message in messages if isinstance(message, VoteResult)}
    ack_types = {message.type_name for message in messages if isinstance(message, AppendResult)}
    shared_types = vote_types & ack_types

    result = []
    for message in messages:
        is_unpaired_reply = isinstance(message, VoteResult | AppendResult) and not message.request
        if is_unpaired_reply and message.type_name in shared_types:
            message = message.as_class(Opaque)
        result.append(message)
    return result


# Step 3: find the ambiguities


def _note(case: str, message: Message, skipped: Sequence[str], **details: Any) -> Finding:
    details |= {"case": case, "type": message.envelope.type, "skipped": [*skipped]}
    return Finding("raft-unchecked", "note", details=details)


def _missing_fields(messages: Sequence[Message]) -> Iterator[Finding]:
    """Yields a note for each required field that is absent from all messages of its RPC.

    The note is omitted if earlier notes already disable all the checks that need the field.
    """
    skipped = set[str]()
    for cls, field, checks in REQUIRED:
        is_present = any(field in message.fields for message in messages if type(message) is cls)
        if is_present or skipped.issuperset(checks):
            continue
        request = RequestVote if cls in (RequestVote, VoteResult) else AppendEntries
        example = next((message for message in messages if type(message) is request), None)
        if not example:
            continue

        if cls is request:
            case = "missing-field"
        elif _has_only_unpaired_replies(messages, request, field):
            case = "unpaired-replies"
        else:
            case = "missing-reply-field"
        yield _note(case, example, checks, field=field)
        skipped.update(checks)


def _has_only_unpaired_replies(messages: Sequence[Message], rpc: type[Message], field: str) -> bool:
    """Whether an RPC's replies may have their result field, and lack only a link to the request."""
    if any(isinstance(message.request, rpc) for message in messages):
        return False
    for message in messages:
        if message.request or message.fields.get("pre_vote"):
            continue  # it belongs to another RPC
        if isinstance(message, VoteResult | AppendResult | Opaque) and field in message.fields:
            return True
    return False


def _first_ambiguity(messages: Sequence[Message], record: Record) -> Finding | None:
    """Returns a note if the RPCs may be relayed, belong to several groups, or include pre-votes."""
    votes = [message for message in messages if isinstance(message, RequestVote)]
    appends = [message for message in messages if isinstance(message, AppendEntries)]
    replication = [append for append in appends if "heartbeat" not in append.type_name]
    return (
        _relayed_note(votes, "candidate_id", record)
        or _relayed_note(appends, "leader_id", record)
        or _group_field_note(votes, appends)
        or _disjoint_groups_note([*votes, *appends])
        or _two_types_note(replication, EVERYTHING)
        or _two_types_note(votes, CAMPAIGNS)
        or _pre_vote_field_note(votes, appends)
    )


def _relayed_note(requests: Sequence[Message], field: str, record: Record) -> Finding | None:
    """A request was relayed if the field for its author names a node other than its sender."""
    for request in requests:
        author = str(request.fields.get(field))
        if record.is_node(author) and author != request.src:
            return _note("relayed", request, EVERYTHING, field=field)
    return None


def _group_field_note(votes: Sequence[Message], appends: Sequence[Message]) -> Finding | None:
    """A varying field may identify a Raft group if its name says so, or both RPCs share a value."""
    for name in _varying_extras(appends):
        shared_values = _values(appends, name) & _values(votes, name)
        if shared_values or GROUP_FIELD.search(name):
            return _note("groups", appends[0], EVERYTHING, field=name)
    return None


def _disjoint_groups_note(requests: Sequence[Message]) -> Finding | None:
    contacts = defaultdict[str, set[str]](set)  # each sender of requests, and its receivers
    for request in requests:
        contacts[request.src] |= {request.src, request.dest}
    if any(a.isdisjoint(b) for a, b in combinations(contacts.values(), 2)):
        return _note("disjoint-groups", requests[0], EVERYTHING)
    return None


def _two_types_note(requests: Sequence[Message], checks: Sequence[str]) -> Finding | None:
    """If requests of two types look like the same RPC, one of them may be something else."""
    for request in requests:
        if request.type_name != requests[0].type_name:
            return _note("two-types", requests[0], checks, other_type=request.envelope.type)
    return None


def _pre_vote_field_note(votes: Sequence[Message], appends: Sequence[Message]) -> Finding | None:
    """An unknown field that varies in RequestVote could mark pre-votes.

    If it also varies in AppendEntries, it is treated as a counter. Group ids are ruled out earlier.
    """
    counters = _varying_extras(appends)
    for name in _varying_extras(votes):
        if name not in counters:
            return _note("pre-votes", votes[0], CAMPAIGNS, field=name)
    return None


def _varying_extras(messages: Sequence[Message]) -> list[str]:
    """Returns the names of the unknown fields that do not have the same value in all messages."""
    names = {name for message in messages for name in message.extras}
    varying = []
    for name in sorted(names):
        values = {str(message.extras.get(name)) for message in messages}
        if len(values) > 1:
            varying.append(name)
    return varying


def _values(messages: Sequence[Message], name: str) -> set[tuple[str, str]]:
    """Returns the (sender, value) pairs of an unknown field."""
    return {
        (message.src, str(message.extras[name])) for message in messages if name in message.extras
    }

"""Recognizes Raft's RPCs in a journal, however an implementation names them.

No other module depends on how an implementation spells its names. Parsing has three steps:

1. Map each field to the tutorial's name for it, ignoring case, separators and nesting.
2. Classify each message by its fields, its type, and the request that it replies to.
3. Search the whole run for ambiguities. Each ambiguity disables the checks that it affects.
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
REPLY_TYPE = re.compile(r"response|reply|(res|resp|rsp|result|ok|ack)\b")
# The fields that mark a request. Not leader_id or an index, which replies often carry as a hint.
REQUEST_FIELDS = {"candidate_id", "last_log_term", "prev_log_term", "entries"}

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
    normalized = list[Message]()
    for envelope in record.messages:
        is_internal = record.is_node(envelope.src) and record.is_node(envelope.dest)
        if envelope.sent_at > record.gap[0] or (is_internal and not envelope.is_whole):
            break
        normalized.append(_normalize(envelope) if is_internal else Message(envelope))
    messages = _classify(normalized)
    # Other protocols vote too, such as two-phase commit, but not in terms.
    types = {type(each) for each in messages}
    votes = (each for each in messages if isinstance(each, RequestVote | VoteResult))
    has_terms = any(each.fields.get("term") for each in votes)
    if RequestVote not in types or not (has_terms or AppendEntries in types):
        return [], []
    notes = [*_missing_fields(messages), *_ambiguous_messages(messages, record)]
    messages = [*map(_complete, messages)]
    _forget_overlapping_entries(messages)
    return messages, notes


# Step 1: normalize the fields


def _normalize(envelope: Envelope) -> Message:
    """Splits a message's fields into Raft fields and unknown fields, and lowercases its type."""
    message, type_names = Message(envelope), list[str]()
    for parent, name, value in _leaves(envelope.content):
        standard = _standard_name(parent + name) or _standard_name(name)
        if standard == "type":
            type_names.append(str(value))
        elif standard and (value is None or FIELDS[standard][0] in (object, type(value))):
            if standard == "term" and "term" not in message.fields:
                type_names.append(parent)  # as in {"RequestVote": {"term": 1}}
            message.fields[standard] = message.fields.get(standard) or value
        else:
            message.extras[name] = value
    message.fields["type"] = " ".join(filter(None, map(_squash, type_names)))
    return message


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
    patterns = {key: f"{OWNER}({spellings})" for key, (_, spellings) in FIELDS.items()}
    return next((key for key in patterns if re.fullmatch(patterns[key], _squash(name))), None)


def is_pre_vote_field(name: str) -> bool:
    return _standard_name(name) == "pre_vote"


def is_pre_vote_type(name: str) -> bool:
    return bool(PRE_VOTE_TYPE.search(_squash(name)))


def _squash(name: str) -> str:
    return re.sub("[^a-z0-9]", "", name.lower())


def _complete(message: Message) -> Message:
    """Fills in defaults for missing fields, and extracts the term of each entry."""
    given = {name: value for name, value in message.fields.items() if value is not None}
    fields = message.fields = DEFAULTS | given
    # Without prev_log_index, the first entry could have index 0 or 1.
    entries = fields["entries"] if "prev_log_index" in given else []
    fields["entry_terms"] = [_entry_term(entry, message.term) for entry in entries]
    return message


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
        entry = [value for name, value in entry.items() if _standard_name(name) == "term"]
    numbers = [item for item in entry if type(item) is int] if isinstance(entry, list) else []
    return numbers[0] if len(numbers) == 1 and numbers[0] <= leader_term else None


# Step 2: classify the messages


def _classify(normalized: Sequence[Message]) -> list[Message]:
    """Converts each message to its Message subclass, and links each reply to its request.

    As in `Record.calls`, a request that was sent to the replying node is preferred. But if several
    requests fit equally well, the reply is linked to none of them. A reply such as write_ok fits a
    request to any node equally well, because followers relay operations to the leader.
    """
    shapes = defaultdict[str, set[str]](set)  # the field names seen in each message type
    for message in normalized:
        shapes[message.fields.get("type", "")].update(message.fields)
    # An in_reply_to of 0 is an id in some programs. Others put it in every request, so also in the
    # run's first one.
    placeholder = next(
        (each.envelope.in_reply_to for each in normalized if each.fields.keys() & REQUEST_FIELDS),
        None,
    )
    # Requests are keyed by id = (sender, msg_id), and by (id, receiver).
    messages, requests = list[Message](), defaultdict[object, list[Message]](list)
    pre_votes = set[tuple[str, str]]()  # (candidate, voter)
    for message in normalized:
        envelope, fields, name = message.envelope, message.fields, message.fields.get("type", "")
        id = message.dest, str(envelope.in_reply_to)
        preferred = id if _squash(envelope.type) in CLIENT_TYPES else (id, message.src)
        fits, has_id = requests[preferred] or requests[id], envelope.in_reply_to != placeholder
        # The placeholder is also a real id if the node numbers its RequestVotes from 0.
        if len(fits) == 1 and (has_id or isinstance(fits[0], RequestVote)):
            message.request = fits[0]
        cls = _class_of(message, shapes[name], fits if has_id else [])
        if fields.get("pre_vote") or PRE_VOTE_TYPE.search(name):
            cls, fields["pre_vote"] = Opaque, True
            pre_votes.add((message.src, message.dest))
        elif cls is VoteResult and not message.request and "pre_vote" not in fields:
            cls = Opaque if (message.dest, message.src) in pre_votes else cls
        if cls in (VoteResult, AppendResult) and message.request:
            fields.setdefault("term", message.request.fields.get("term"))
        messages.append(cls(envelope, message.request, fields, message.extras))
        if envelope.expects_reply:
            id = message.src, str(envelope.msg_id)
            for key in id, (id, message.dest):
                requests[key].append(messages[-1])
    # If votes and acknowledgements share a type, only its request shows which of them a reply is.
    vote_types = {each.fields["type"] for each in messages if isinstance(each, VoteResult)}
    ack_types = {each.fields["type"] for each in messages if isinstance(each, AppendResult)}
    return [
        Opaque(each.envelope, None, each.fields, each.extras)
        if isinstance(each, VoteResult | AppendResult)
        and not each.request
        and each.fields["type"] in vote_types & ack_types
        else each
        for each in messages
    ]


def _class_of(message: Message, shape: set[str], requests: Sequence[Message]) -> type[Message]:
    """Returns the Message subclass for a message.

    `shape` holds the fields seen in its type, and `requests` the messages that its in_reply_to may
    refer to. If its id or its result shows that a message may answer an RPC, it is neither taken
    for a request nor ignored. Apart from that, the type name takes precedence over the fields,
    because some programs send every field in every message.
    """
    fields, name, request = message.fields, message.fields.get("type", ""), type(message.request)
    is_vote, is_append = "vote" in name, bool(re.search("append.*entr", name))
    # Without a usable id, a reply is recognized by its result, which may have any name.
    has_boolean = bool in map(type, [*fields.values(), *message.extras.values()])
    may_answer_rpc = any(isinstance(each, RequestVote | AppendEntries) for each in requests) or (
        has_boolean
        and not ("term" in fields and fields.keys() & REQUEST_FIELDS)
        and {*map(type, requests)} != {Message}  # not if it answers only a forward or the like
    )
    if "snapshot" in name:
        return Opaque
    if (
        not fields  # its sender or its receiver is a client or a service
        or _squash(message.envelope.type) in CLIENT_TYPES
        or not ("term" in shape or is_vote or is_append or may_answer_rpc)
    ):
        return Message
    has_last = shape & {"last_log_index", "last_log_term"}
    has_prev = shape & {"prev_log_index", "prev_log_term"} or shape >= {"entries", "leader_id"}
    has_result = shape & {"vote_granted", "success"}
    if may_answer_rpc or REPLY_TYPE.search(name) or (has_result and not (has_last or has_prev)):
        if request is Opaque or not has_result or not ("term" in shape or message.request):
            return Opaque
        # "success" may be meant for other replies of this type, and an unknown flag be the result.
        has_flag = any(value is True for value in message.extras.values())
        if (
            is_vote
            or request is RequestVote
            or (has_result == {"vote_granted"} and not is_append and request is not AppendEntries)
        ):
            field = "vote_granted" if "vote_granted" in shape else "success"
            fields["vote_granted"] = fields.get(field) or False
            return (
                Opaque if has_flag and field == "success" and not fields.get(field) else VoteResult
            )
        return Opaque if has_flag and "success" not in fields else AppendResult
    if is_vote or (has_last and not has_prev and not is_append and "leader_id" not in shape):
        return RequestVote
    return AppendEntries if is_append or has_prev else Opaque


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
        group = [message for message in messages if type(message) is cls]
        request = RequestVote if cls in (RequestVote, VoteResult) else AppendEntries
        example = next((message for message in messages if type(message) is request), None)
        if example and not any(field in each.fields for each in group) and not skipped >= {*checks}:
            case = "missing-field" if cls is request else "missing-reply-field"
            yield _note(case, example, checks, field=field)
            skipped.update(checks)


def _ambiguous_messages(messages: Sequence[Message], record: Record) -> Iterator[Finding]:
    """Yields a note if the RPCs may be relayed, belong to several groups, or include pre-votes."""
    votes = [message for message in messages if isinstance(message, RequestVote)]
    appends = [message for message in messages if isinstance(message, AppendEntries)]
    for requests, field in (votes, "candidate_id"), (appends, "leader_id"):
        for message in requests:
            if record.is_node(node := str(message.fields.get(field))) and node != message.src:
                yield _note("relayed", message, EVERYTHING, field=field)
                return

    # A field that identifies a Raft group has the same value in RequestVote and AppendEntries.
    for name in _varying_extras(appends):
        if _values(appends, name) & _values(votes, name) or GROUP_FIELD.search(name):
            yield _note("groups", appends[0], EVERYTHING, field=name)
            return
    contacts = defaultdict[str, set[str]](set)  # each sender of requests, and its receivers
    for rpc in [*votes, *appends]:
        contacts[rpc.src] |= {rpc.src, rpc.dest}
    if any(a.isdisjoint(b) for a, b in combinations(contacts.values(), 2)):
        yield _note("disjoint-groups", votes[0], EVERYTHING)
        return
    replication = [append for append in appends if "heartbeat" not in append.fields["type"]]
    for group, checks in (replication, EVERYTHING), (votes, CAMPAIGNS):
        for message in group:
            if message.fields["type"] != group[0].fields["type"]:
                yield _note("two-types", group[0], checks, other_type=message.envelope.type)
                return
    # An unknown field that varies in RequestVote could mark pre-votes. If it also varies in
    # AppendEntries, it is treated as a counter instead; group ids were ruled out above.
    for name in sorted({*_varying_extras(votes)} - {*_varying_extras(appends)})[:1]:
        yield _note("pre-votes", votes[0], CAMPAIGNS, field=name)


def _varying_extras(messages: Sequence[Message]) -> list[str]:
    """Returns the names of the unknown fields that do not have the same value in all messages."""
    names = sorted({name for message in messages for name in message.extras})
    return [name for name in names if len({str(each.extras.get(name)) for each in messages}) > 1]


def _values(messages: Sequence[Message], name: str) -> set[tuple[str, str]]:
    """Returns the (sender, value) pairs of an unknown field."""
    return {(each.src, str(each.extras[name])) for each in messages if name in each.extras}

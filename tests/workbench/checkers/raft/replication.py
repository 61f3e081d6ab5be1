"""Log replication (§5.3) and safety (§5.4): what leaders and followers may do with their logs."""

from __future__ import annotations

import json
import math
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

from workbench.checkers.raft.elections import Delivered, Elections, Knowledge
from workbench.checkers.raft.messages import (
    UNKNOWN_INDEX,
    AppendEntries,
    AppendResult,
    EntryId,
    Message,
    Opaque,
    RequestVote,
    VoteResult,
    violation,
)
from workbench.model.finding import Finding
from workbench.model.protocol import SERVICE_TYPES

QUOTED_ID = re.compile(r'"([cn]\d+)"')  # a client id or node id in JSON text


class ObservedTerm(NamedTuple):
    """The term of an entry, and the first message that showed it."""

    term: int
    proof: AppendEntries


class LeaderLogs:
    """Checks Log Matching (§5.3) by rebuilding each leader's log from its AppendEntries."""

    def __init__(self, messages: Sequence[Message]) -> None:
        appends = (message for message in messages if isinstance(message, AppendEntries))
        # The index just before the first entry: implementations use -1, 0 or 1.
        self.origin = min((append.prev_index for append in appends), default=0)
        self.logs = defaultdict[int, dict[int, ObservedTerm]](dict)  # by term, then by index
        self._predecessors: dict[EntryId, ObservedTerm] = {}

    def on_send(self, append: Message) -> Iterator[Finding]:
        if not isinstance(append, AppendEntries):
            return
        if append.term not in self.logs:
            # Up to prev_index, a new leader's log equals that of the leader of prev_term.
            inherited = self.logs.get(append.prev_term, {}).items()
            self.logs[append.term] = {at: seen for at, seen in inherited if at <= append.prev_index}
        for index, term in append.terms.items():
            if index > self.origin:
                yield from self._check_append_only(append, index, term)
            if index - 1 > self.origin and index - 1 in append.terms:
                yield from self._check_predecessor(append, index, term)

    def _check_append_only(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """Leader Append-Only: a leader never overwrites entries in its log."""
        first = self.logs[append.term].setdefault(index, ObservedTerm(term, append))
        if first.term != term and first.proof.term == append.term:
            yield violation(
                "log-matching",
                [append.src],
                [first.proof, append],
                case="changed-term",
                entry=EntryId(first.term, index),
                term=term,
            )

    def _check_predecessor(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """An entry has the same predecessor in every log."""
        entry = EntryId(term, index)
        prev_term = append.terms[index - 1]
        first = self._predecessors.setdefault(entry, ObservedTerm(prev_term, append))
        if first.term != prev_term:
            yield violation(
                "log-matching",
                [first.proof.src, append.src],
                [first.proof, append],
                case="different-predecessors",
                entry=entry,
                term=first.term,
                other_term=prev_term,
            )


class LogEnd(NamedTuple):
    """The last entry that a node is known to have."""

    proof: Message  # the node's RequestVote or its acknowledgement
    last: EntryId  # uses RequestVote's index numbering
    # The same entry, indexed as in AppendEntries; None if `proof` is a RequestVote.
    acked: EntryId | None = None
    # A delayed AppendEntries: it arrived after `proof`, but its last index is lower than `acked`.
    late_append: AppendEntries | None = None


class FollowerLogs:
    """Checks that nodes keep their entries (§5.3) and obey the election restriction (§5.4.1).

    Tracks the last entry of each node's log, and discards that information once a leader could have
    overwritten the entry.
    """

    def __init__(
        self, knowledge: Knowledge, elections: Elections, origin: int, messages: Sequence[Message]
    ) -> None:
        self._knowledge, self._elections, self._origin = knowledge, elections, origin
        self._index_offset = _index_offset(messages)
        self._heartbeats_check_log = _heartbeats_check_log(messages)
        self.has_seen_ack = False  # ignores acks that cannot be matched to a request
        self._ends: dict[str, LogEnd] = {}  # by node
        # Requests whose previous entry is the follower's last entry. The follower must accept them.
        self._must_accept: dict[AppendEntries, LogEnd | None] = {}

    def on_send(self, message: Message) -> Iterator[Finding]:
        if isinstance(message, RequestVote):
            yield from self._on_campaign(message)
        elif isinstance(message, VoteResult):
            if campaign := self._elections.campaign_voted_for(message):
                yield from self._check_up_to_date(message, campaign)
        elif isinstance(message, AppendResult) and (append := message.append):
            reflects_log = append.entries or self._heartbeats_check_log
            if reflects_log and message.success:
                self._on_ack(message, append)
            elif reflects_log:
                yield from self._check_rejection(message, append)

    def on_receive(self, message: Message) -> None:
        if isinstance(message, Opaque):
            self._ends.pop(message.dest, None)
        elif isinstance(message, AppendEntries) and message.dest in self._ends:
            self._on_entries(message, self._ends[message.dest])

    def _is_in_latest_term(self, message: Message) -> bool:
        """Whether the message's term is the highest term that its sender could have seen."""
        return self._knowledge.latest_term[message.src] == message.term

    def _on_campaign(self, request: RequestVote) -> Iterator[Finding]:
        """Handles a RequestVote: the candidate votes for itself and reveals its last entry."""
        if self._elections.campaigns[request.term, request.src] is not request:
            return
        yield from self._check_up_to_date(request, request)
        if self._is_in_latest_term(request) and request.term not in self._elections.first_appends:
            self._ends[request.src] = LogEnd(request, request.last_entry)

    def _check_up_to_date(self, vote: Message, campaign: RequestVote) -> Iterator[Finding]:
        """A node votes only for a candidate whose log is at least as up to date as its own."""
        voter = vote.src
        end = self._ends.get(voter)
        if not end or end.proof.term >= campaign.term or campaign.last_entry >= end.last:
            return
        restarted = self._knowledge.restarted_between(end.proof, vote)
        if end.acked or not restarted:  # a crash may lose unacknowledged entries
            yield violation(
                "election-restriction",
                [voter, campaign.src],
                [end.proof, campaign, vote],
                case="log-shrank" if voter == campaign.src else "outdated-candidate",
                entry=end.last,
                candidate_entry=campaign.last_entry,
                restarted=restarted,
                late=bool(end.late_append),
            )

    def _on_entries(self, append: AppendEntries, end: LogEnd) -> None:
        """Handles the arrival of an AppendEntries, which may truncate the follower's log."""
        is_same_term = append.term == end.proof.term
        if append.term > end.proof.term or (is_same_term and not end.acked):
            del self._ends[append.dest]
        elif end.acked == (append.prev_term, append.prev_index):
            sent = self._knowledge.delivered.get((append.src, append.dest), Delivered(append.term))
            is_at_end = (sent.term, sent.last_index) == (append.term, append.prev_index)
            self._must_accept[append] = end if is_at_end else None
        if is_same_term and end.acked and append.last_index < end.acked.at:
            self._ends[append.dest] = end._replace(late_append=append)

    def _on_ack(self, ack: AppendResult, append: AppendEntries) -> None:
        """Records that a follower has the entries that it acknowledges."""
        index = _acknowledged_index(ack, append)
        is_known_entry = index > self._origin and index in append.terms
        if not (is_known_entry and self._is_in_latest_term(ack)):
            return

        acked = EntryId(append.terms[index], index)
        old = self._ends.get(ack.src)
        if old and old.acked and (old.proof.term, old.acked) >= (ack.term, acked):
            return  # it has already acknowledged as much
        last = EntryId(acked.term, index + self._index_offset)
        self._ends[ack.src] = LogEnd(ack, last, acked)
        self.has_seen_ack = True

    def _check_rejection(self, result: AppendResult, append: AppendEntries) -> Iterator[Finding]:
        """A follower must accept the entries that directly follow those it has acknowledged."""
        end = self._must_accept.get(append)
        if not end or not self._is_in_latest_term(result):
            return
        may_have_other_cause = (
            result.may_state_reason
            or self._knowledge.restarted_between(end.proof, result)
            or len(append.envelope.received_at) > 1
        )
        if not may_have_other_cause:
            proof = [message for message in (end.proof, end.late_append, append, result) if message]
            is_late = bool(end.late_append)
            yield violation("no-truncation", [result.src], proof, entry=end.acked, late=is_late)


def _acknowledged_index(ack: AppendResult, append: AppendEntries) -> int:
    """Returns the last index that an acknowledgement certainly covers.

    The follower may have accepted only a prefix of the entries, and any unknown integer field could
    be its next_index. This assumes the shortest such prefix.
    """
    next_indices = [append.last_index + 1]
    next_indices += [value for value in ack.extras.values() if type(value) is int]
    for name in "last_log_index", "prev_log_index":
        if ack.fields[name]:  # 0 is the default
            next_indices.append(ack.fields[name])
    return min(next_indices) - 1


def _heartbeats_check_log(messages: Sequence[Message]) -> bool:
    """Returns whether heartbeats were both accepted and rejected.

    Some implementations skip the consistency check for heartbeats and always give the same reply.
    """
    results = (result for result in messages if isinstance(result, AppendResult))
    replies = (result for result in results if result.append and not result.append.entries)
    return {bool(result.success) for result in replies} == {True, False}


def _index_offset(messages: Sequence[Message]) -> float:
    """Returns an entry's index in RequestVote minus its index in AppendEntries, or UNKNOWN_INDEX.

    The offset can be inferred because a leader's first new entry directly follows the last entry
    that the leader reported in its RequestVote.
    """
    last_entries: dict[tuple[int, str], EntryId] = {}  # by (term, candidate)
    for request in messages:
        if isinstance(request, RequestVote):
            last_entries[request.term, request.src] = request.last_entry

    offsets: set[float] = set()
    appends = (message for message in messages if isinstance(message, AppendEntries))
    for append in appends:
        last = last_entries.get((append.term, append.src))
        if not last:
            continue
        for index, term in append.terms.items():
            prev_term = append.terms.get(index - 1, term)
            is_first_new_entry = term == append.term and prev_term < term
            if is_first_new_entry:
                offset = last.at - (index - 1)
                # An empty log may report index 0 even though its first entry will have index 0.
                offsets.add(offset if last.term > 0 else min(offset, 0))
    return offsets.pop() if len(offsets) == 1 else UNKNOWN_INDEX


class WriteReply(NamedTuple):
    """A leader's reply that a write succeeded."""

    term: int  # the leader's term
    message: Message


class Commits:
    """Checks that a leader replies only after it commits (§5.3), and Leader Completeness (§5.4).

    Follows each write from the client's request to its log entry and the leader's reply.
    """

    def __init__(
        self,
        knowledge: Knowledge,
        elections: Elections,
        leaders: LeaderLogs,
        nodes: Collection[str],
    ) -> None:
        self._knowledge, self._elections, self._leaders = knowledge, elections, leaders
        self._nodes = nodes

        # Upper bounds on what leaders can know about their followers
        # An upper bound on the entries that each ack covers.
        self._acked: dict[Message, Delivered | None] = {}
        self._matches = defaultdict[int, dict[str, Delivered]](dict)  # by term, then by follower
        # The highest index that may be committed, by the number of followers required.
        self._committable = defaultdict[int, float](lambda: -math.inf)

        # Writes
        self._requests: dict[str, Message | None] = {}  # by sender and body; None if sent twice
        self._times_written = Counter[str]()  # how many clients asked to write each key and value
        self._latest_entries: dict[str, AppendEntries] = {}  # by leader
        # Maps a client's request to the last entries that its receiver had sent before it.
        self._entries_before: dict[Message, AppendEntries | None] = {}
        self._seen_entries = set[EntryId]()
        self._positions: dict[Message, tuple[int, int]] = {}  # (index, term) by request
        self._replies: dict[Message, WriteReply] = {}  # by request
        self._committed: dict[int, tuple[int, WriteReply]] = {}  # (term, proof) by index

    @property
    def has_seen_commit(self) -> bool:
        """Whether any entry is known to be committed. Until then, the checks pass vacuously."""
        return bool(self._committed)

    def on_send(self, message: Message) -> Iterator[Finding]:
        if message.dest in SERVICE_TYPES:  # the write may be stored there instead of in the log
            self._entries_before.clear()
        if isinstance(message, AppendResult | Opaque):
            self._acked[message] = self._knowledge.delivered.get((message.dest, message.src))

        if isinstance(message, AppendEntries):
            yield from self._on_append(message)
        elif request := message.successful_request:
            yield from self._on_success(request, message)
        elif message.writes:
            self._on_write(message)

    def on_receive(self, ack: Message) -> None:
        """Updates the highest index that a leader may commit when it receives an ack."""
        acked = self._acked.get(ack)
        is_rejection = isinstance(ack, AppendResult) and not ack.success
        if not acked or is_rejection or self._elections.leader(acked.term) != ack.dest:
            return
        matches = self._matches[acked.term]
        matches[ack.src] = max(acked, matches.get(ack.src, acked))  # acks may be reordered

        # An entry stored on every voter is safe even if it is from an earlier term (§5.4.2).
        on_all_voters = -math.inf
        if matches.keys() >= self._elections.voters - {ack.dest}:
            on_all_voters = min(match.last_index for match in matches.values())
        indices = sorted((match.last_index_in_term for match in matches.values()), reverse=True)
        for followers, index in enumerate(indices, 1):
            self._committable[followers] = max(self._committable[followers], index, on_all_voters)

    def _on_write(self, request: Message) -> None:
        if request.src not in self._nodes:
            self._times_written.update(map(str, request.writes))
            self._entries_before[request] = self._latest_entries.get(request.dest)
        key = request.src + _without_ids(request.envelope.content)
        self._requests[key] = None if key in self._requests else request

    def _on_append(self, append: AppendEntries) -> Iterator[Finding]:
        if append.entries:
            self._latest_entries[append.src] = append
        for index, term in append.terms.items():
            yield from self._check_leader_completeness(append, index, term)
            yield from self._on_entry(append, index, term)

    def _on_success(self, request: Message, reply: Message) -> Iterator[Finding]:
        term = self._knowledge.latest_term[reply.src]
        if request.writes and self._elections.leader(term) == reply.src:
            self._replies[request] = WriteReply(term, reply)
            yield from self._check_reply(request)
            yield from self._check_round_trip(request)

    def _on_entry(self, append: AppendEntries, index: int, term: int) -> Iterator[Finding]:
        """Links a new entry to a request if the entry contains the request's body and sender."""
        if index == append.prev_index or EntryId(term, index) in self._seen_entries:
            return
        self._seen_entries.add(EntryId(term, index))

        entry = append.entries[index - append.prev_index - 1]
        senders = QUOTED_ID.findall(json.dumps(entry))
        keys = {sender + body for body in _objects(entry) for sender in senders}
        for key in sorted(keys):
            if request := self._requests.get(key):
                position = index, term
                self._positions[request] = min(position, self._positions.get(request, position))
                yield from self._check_reply(request)

    def _check_reply(self, request: Message) -> Iterator[Finding]:
        """A leader must not reply to a write before the write's entry is committed (§5.4.2).

        A majority must store both that entry and an entry from the leader's current term. The check
        runs once the reply and the entry have both been sent, in either order.
        """
        if request not in self._replies or request not in self._positions:
            return
        reply = self._replies[request]
        index, term = self._positions[request]
        observed = self._leaders.logs[reply.term].get(index)
        if not observed or observed.term != term:
            return
        self._committed.setdefault(index, (term, reply))

        followers = len(self._elections.voters) // 2  # a majority, together with the leader
        is_committed = followers == 0 or index <= self._committable[followers]
        if not is_committed and term in self._elections.first_appends:
            yield self._premature_reply(reply, EntryId(term, index), observed.proof)

    def _check_round_trip(self, request: Message) -> Iterator[Finding]:
        """A leader must replicate new entries to a majority between a write and its reply.

        Unlike `_check_reply`, this check works with any entry format. It applies only to writes
        that certainly need a new entry. That excludes a forwarded write, which may be a retry, and
        a write that repeats a value, which may change nothing.
        """
        reply = self._replies[request]
        body = request.envelope.content
        is_new = any(self._times_written[str(write)] == 1 for write in request.writes)
        changes_value = is_new or body.get("from") != body.get("to")
        was_leader = self._elections.first_appends[reply.term].time < request.time
        if not (changes_value and was_leader and request in self._entries_before):
            return

        leader = reply.message.src
        holders = {leader}
        for follower, match in self._matches[reply.term].items():
            if match.entries_sent_at >= request.time:
                holders.add(follower)
        if self._is_minority(holders):
            yield violation(
                "commit-before-reply",
                [leader, request.src],
                [request, reply.message],
                case="minority",
                holders=sorted(holders),
            )
            return

        earlier = self._entries_before[request]
        if earlier and earlier.term == reply.term:
            # Committing the write also commits everything before it in the leader's log.
            for index, term in earlier.terms.items():
                if index > self._leaders.origin:
                    self._committed.setdefault(index, (term, reply))

    def _is_minority(self, nodes: Collection[str]) -> bool:
        return 2 * len(nodes) <= len(self._elections.voters)

    def _premature_reply(self, reply: WriteReply, entry: EntryId, append: AppendEntries) -> Finding:
        leader = reply.message.src
        holders = {leader}
        for follower, match in self._matches[reply.term].items():
            if match.last_index >= entry.at:
                holders.add(follower)
        return violation(
            "commit-before-reply",
            [leader, reply.message.dest],
            [append, reply.message],
            case="minority" if self._is_minority(holders) else "old-term",
            entry=entry,
            holders=sorted(holders),
        )

    def _check_leader_completeness(
        self, append: AppendEntries, index: int, term: int
    ) -> Iterator[Finding]:
        """A leader has every entry that an earlier leader committed."""
        if index not in self._committed:
            return
        committed_term, reply = self._committed[index]
        if reply.term < append.term and committed_term != term:
            yield violation(
                "leader-completeness",
                [append.src, reply.message.src, reply.message.dest],
                [reply.message, append],
                term=append.term,
                entry=EntryId(committed_term, index),
                other_entry=EntryId(term, index),
            )


def _without_ids(body: dict[str, Any]) -> str:
    """Serializes an object canonically.

    Client and node ids are omitted, because a leader may add them to a request when it logs it.
    """
    fields = {name: v for name, v in body.items() if not QUOTED_ID.fullmatch(json.dumps(v))}
    return json.dumps(fields, sort_keys=True)


def _objects(value: Any) -> Iterator[str]:
    """Yields every object nested in a JSON value, serialized by `_without_ids`."""
    if isinstance(value, dict):
        yield _without_ids(value)
        value = [*value.values()]
    if isinstance(value, list):
        for part in value:
            yield from _objects(part)

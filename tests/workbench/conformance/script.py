"""The steps that a conformance test is written in.

A step such as `await n1.refuses("n3", term=100)` sends the node what it needs to, and fails the
test unless the node does what the step's name says. A log is a list of its entries' terms.
A peer's entries are writes, except that each term starts with a no-op if the node's terms do.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from typing import Any, TypeVar

from workbench.clock import now
from workbench.conformance.adapter import FIELDS, Adapter
from workbench.conformance.dialect import (
    FIRST_VALUE,
    MAX_TIMEOUT,
    MIN_TIMEOUT,
    Dialect,
    Position,
    Sample,
    as_from_n2,
    values_in,
)
from workbench.conformance.peers import (
    NODE,
    REPLY_DELAY,
    Append,
    Peers,
    Request,
    Sent,
    Stopped,
    refusal,
)
from workbench.model.protocol import ERRORS, NOT_SUPPORTED, Body
from workbench.model.record import Record
from workbench.run.simulation import SimulatedNode

# In seconds
NEVER = 1.5  # how long to watch, at least, for what must not happen
PAUSE = 0.05  # lets a node with a thread for each message finish with one before the next
SLACK = 0.3  # by which a busy machine may delay a message
MIN_PATIENCE = 6.0  # how long to wait for what must happen

SAMPLE_COUNT = 6  # the most entries that one test may send
KEY, FIRST_MSG_ID = 1, 500  # a msg_id must not look like an index
UNAVAILABLE, NOT_FOUND = 11, 20

Log = Sequence[int]
Campaign = dict[str, Sent]  # a request_vote for each peer
Found = TypeVar("Found")


@contextmanager
def given() -> Iterator[None]:
    """Marks steps that only prepare a test. If one fails, the test cannot decide its own rule.

    A proof of a bug is a failure all the same: the test of its own rule may not have seen it.
    """
    try:
        yield
    except Stopped as stop:
        if stop.problem == "failed" and not stop.is_proof:
            stop.problem = "undecided"
        raise


class Script(Peers):
    """The node n1, as a test sees it."""

    def __init__(self, record: Record, dialect: Dialect, adapter: Adapter) -> None:
        super().__init__(record, dialect, adapter)
        self.relies_on_timing = False  # from then on, no message proves a bug
        self.term = 0  # the latest that the script has sent, or has waited for
        self._may_ignore_votes = False  # as a node may while it has a leader (section 6)
        self._values: dict[Position, int] = {}  # what each of the peers' entries writes
        self._first_request = len(dialect.samples)  # the clients before it made those samples

    # Waiting

    @property
    def patience(self) -> float:
        """Seconds in which a node does anything, including an election that is due."""
        return max(MIN_PATIENCE, 2.2 * (self.dialect.timeout or 0))

    @property
    def watch_time(self) -> float:
        """Seconds in which a leader shows its state, even if it sends only with each heartbeat."""
        return max(NEVER, self.dialect.timeout or 0)

    async def expect(
        self, find: Callable[[], Found | None], what: str, seconds: float = 0
    ) -> Found:
        """Waits until find() returns something."""
        seconds = seconds or self.patience
        if not (found := await self.wait(find, seconds)):
            raise Stopped("failed", f"Expected {what}, but waited {seconds:.0f} s in vain.")
        return found

    async def wait_in_term(self, condition: Callable[[], object]) -> None:
        """Waits for a state that not every correct node reaches, or until the node campaigns."""
        await self.wait(lambda: condition() or self.unexpected_campaign(), self.patience)

    async def never(self, find: Callable[[], Iterable[Sent]], what: str, because: str) -> None:
        """Fails if find() yields a message within `watch_time`. A campaign ends the watch."""
        await self.wait(lambda: any(find()) or self.unexpected_campaign(), self.watch_time)
        for culprit in find():
            raise self.violation(f"Expected no {what}: {because}.", culprit)

    def violation(self, text: str, culprit: Sent) -> Stopped:
        """Returns the failure for a message that contradicts what the node has seen."""
        return Stopped("failed", text, culprit, is_proof=not self.relies_on_timing)

    async def pause(self, seconds: float = PAUSE) -> None:
        """Makes an order of events likely. The test must be fair to the node in any other order."""
        await asyncio.sleep(seconds)

    async def assume_handled(self, seconds: float = 0) -> None:
        """Gives the node time for a message that gets no reply. The test relies on that."""
        self.relies_on_timing = True
        if not seconds:
            timeout = self.dialect.timeout or 0
            seconds = min(SLACK, max(PAUSE, timeout / 4))
        await self.pause(seconds)

    def unexpected_campaign(self) -> Sent | None:
        """Returns the latest request_vote, if it has a term that the script does not know of."""
        for request in reversed(self._vote_requests()):
            if request.term > self.term:
                return request
        return None

    def _vote_requests(self) -> list[Sent]:
        return [
            sent
            for sent in self.sent
            if sent.body.get("type") == "request_vote" and sent.dest in self.peers
        ]

    def unproven_kind(self) -> str | None:
        """Returns the kind of the peers' last message, if that may have needed an adapter.

        It has not, if the node has an adapter, has replied to such a message, or has had clients.
        """
        if self.adapter.path or self.requests or not self.received:
            return None
        kind, body = self.received[-1]
        has_replied = any(sent.body.get("type") == f"{body['type']}_res" for sent in self.sent)
        return None if has_replied else kind

    async def restart(self) -> None:
        """Kills the node at once, so that it has no time to save what it has already sent."""
        node = self.cluster.nodes[NODE]
        if isinstance(node, SimulatedNode):
            node.die()  # its `kill` would choose a moment at random
        else:
            await node.kill()
        await self._start_node()
        self._may_ignore_votes = False

    # A peer as a candidate

    async def votes_for(self, candidate: str, term: int, log: Log = (), because: str = "") -> None:
        reply = await self.request_vote(candidate, term, log)
        self._check(reply, because, vote_granted=True)

    async def refuses(self, candidate: str, term: int, log: Log = (), *, because: str) -> None:
        reply = await self.withholds_vote(candidate, term, log, because=because)
        if not self._may_ignore_votes:
            self._check(reply)

    async def withholds_vote(
        self, candidate: str, term: int, log: Log = (), *, because: str
    ) -> Sent | None:
        """The node refuses or ignores a candidate. It may have moved to any later term."""
        reply = await self.request_vote(candidate, term, log)
        if reply and reply.body["vote_granted"]:
            raise self.violation(f"Expected vote_granted=false: {because}.", reply)
        return reply

    async def keeps_its_vote(self, rival: str, because: str) -> None:
        """The node does not vote for a rival in this term, although that keeps asking.

        One request is not enough: the node may ignore it while it has a leader (section 6).
        """

        def votes() -> list[Sent]:
            return [
                sent for sent in self.sent if sent.dest == rival and sent.body.get("vote_granted")
            ]

        deadline = now() + self.patience
        while now() < deadline and not (votes() or self.unexpected_campaign()):
            self.send(rival, self._request_vote_body(rival, self.term))
            await self.pause()
        for vote in votes():
            raise self.violation(f"Expected vote_granted=false: {because}.", vote)

    async def request_vote(self, candidate: str, term: int, log: Log = ()) -> Sent | None:
        """Asks for the node's vote. Returns the reply, or None if it ignores the request."""
        seconds = NEVER if self._may_ignore_votes else self.patience
        return await self._ask(candidate, self._request_vote_body(candidate, term, log), seconds)

    def _request_vote_body(self, candidate: str, term: int, log: Log = ()) -> Body:
        last = _end(log, self.dialect.empty_in_votes)
        return {
            "type": "request_vote",
            "term": term,
            "candidate_id": candidate,
            "last_log_index": last.at,
            "last_log_term": last.term,
        }

    # A peer as the leader

    async def accepts(
        self,
        leader: str,
        term: int,
        prev: Log = (),
        entries: Log = (),
        commit: int = 0,
        because: str = "",
    ) -> None:
        """The node accepts `entries` after the log `prev`."""
        reply = await self.append_entries(leader, term, prev, entries, commit)
        self._check(reply, because, success=True)
        log = [*prev, *entries]
        if commit:  # a majority must have those entries
            self.logs.update({peer: log[:commit] for peer in self.peers})
        self.logs[leader] = log

    async def rejects(
        self,
        leader: str,
        term: int,
        prev: Log = (),
        entries: Log = (),
        commit: int = 0,
        *,
        because: str,
    ) -> None:
        reply = await self.append_entries(leader, term, prev, entries, commit)
        if reply and reply.body["success"]:
            raise self.violation(f"Expected success=false: {because}.", reply)
        self._check(reply)

    async def does_not_follow(self, leader: str, term: int) -> None:
        """The node rejects or ignores the leader of an earlier term. Its own followers carry on."""
        reply = await self._ask(leader, self._append_request(leader, term), NEVER)
        if reply:
            self._check(reply, f"{NODE} is in term {self.term}", success=False)

    async def append_entries(
        self, leader: str, term: int, prev: Log = (), entries: Log = (), commit: int = 0
    ) -> Sent | None:
        """Sends the node entries. Returns the reply, if there is one."""
        self.answers = lambda append: False
        self._may_ignore_votes = True
        body = self._append_request(leader, term, prev, entries, commit)
        return await self._ask(leader, body, self.patience)

    def _append_request(
        self, leader: str, term: int, prev: Log = (), entries: Log = (), commit: int = 0
    ) -> Body:
        empty = self.dialect.log_start
        if self.dialect.starts_with_own_term:
            empty = empty._replace(term=term)
        previous = _end(prev, empty)

        log = [*prev, *entries]
        indexes = range(len(prev) + 1, len(log) + 1)
        return {
            "type": "append_entries",
            "term": term,
            "leader_id": leader,
            "prev_log_index": previous.at,
            "prev_log_term": previous.term,
            "entries": [self._last_entry_of(log[:index]) for index in indexes],
            "leader_commit": empty.at + commit,
        }

    def _last_entry_of(self, log: Log) -> Any:
        """Makes a write, or a no-op if the entry starts a term and the node would put one there."""
        term = log[-1]
        starts_term = log.count(term) == 1
        if starts_term and self.dialect.no_op:
            sample = self.dialect.no_op
        else:
            sample = self.dialect.samples[self.last_value_of(log) - FIRST_VALUE]
        return self.dialect.make_entry(sample, term, len(log))

    def last_value_of(self, log: Log) -> int:
        """Returns what a peer's last entry writes. It must not be the first one of its term."""
        position = Position(log[-1], len(log))
        if position not in self._values:
            self._values[position] = FIRST_VALUE + len(self._values)
        return self._values[position]

    async def _ask(self, peer: str, body: Body, seconds: float) -> Sent | None:
        name = body["type"]
        self.term = max(self.term, body["term"])
        msg_id = self.send(peer, body)
        reply = await self._reply_to(peer, msg_id, seconds)
        if not reply or reply.body.get("type") == f"{name}_res":
            return reply

        if reply.body.get("code") == NOT_SUPPORTED:
            raise refusal(f"{NODE} has no handler for {self.adapter.name(name)}.", reply)
        if reply.body.get("type") != "error":
            names = f'NAMES = {{"{name}_res": {json.dumps(reply.own_body.get("type"))}}}'
            raise refusal(f"The tutorial calls this {name}_res. An adapter needs {names}", reply)
        if "term" in reply.body:
            raise refusal(f"Have an adapter's from_node turn this into {name}_res.", reply)
        raise Stopped("failed", f"Expected {name}_res, and not an error.", reply)

    async def _reply_to(self, peer: str, msg_id: int, seconds: float) -> Sent | None:
        replies = await self.wait(lambda: self.replies[peer, msg_id], seconds)
        return replies[0] if replies else None

    def replied(self, reply: Sent | None) -> Sent:
        """The node has replied to a peer, in whatever way."""
        if not reply:
            raise Stopped("failed", f"Expected a reply, but waited {self.patience:.0f} s in vain.")
        return reply

    def _check(self, reply: Sent | None, because: str = "", **expected: bool) -> None:
        """Checks the fields of a reply, which must also carry the latest term."""
        reply = self.replied(reply)
        if reply.term > self.term and self.unexpected_campaign():
            raise Stopped("disturbed", f"{NODE} started an election during the test.", reply)
        for field, value in expected.items():
            if reply.body[field] != value:
                reason = f": {because}" if because else ""
                raise Stopped("failed", f"Expected {field}={json.dumps(value)}{reason}.", reply)
        if reply.term != self.term:
            text = f"Expected term={self.term}, the latest term that {NODE} has seen."
            raise Stopped("failed", text, reply)

    # The node as a candidate

    async def campaigns(self) -> Campaign:
        """The node asks every peer for its vote in a new term."""
        start = now()
        what = f"a request_vote with a term above {self.term}"
        request = await self.expect(self.unexpected_campaign, what, self.campaign_patience)

        self.term = request.term
        self._may_ignore_votes = False
        if not self.dialect.empty_in_votes:
            self.dialect.empty_in_votes = _last_entry(request)
            self.dialect.timeout = now() - start
        if request.body.get("candidate_id") not in (NODE, None):
            raise Stopped("failed", f'Expected candidate_id="{NODE}".', request)

        def requests() -> Campaign:
            return {sent.dest: sent for sent in self._vote_requests() if sent.term == self.term}

        await self.expect(lambda: len(requests()) == len(self.peers), "a request_vote to each peer")
        return requests()

    @property
    def campaign_patience(self) -> float:
        """Seconds in which a node starts an election, even if its timeout is not known."""
        timeout = MAX_TIMEOUT * 0.7 if self.dialect.timeout is None else self.dialect.timeout
        return max(1.2 * MAX_TIMEOUT, 3 * timeout)

    async def has_log(self, log: Log, because: str) -> None:
        """The node's log ends like `log`, as its next request_vote shows."""
        with given():
            request = (await self.campaigns())["n2"]
        last = _end(log, self.dialect.empty_in_votes)
        if _last_entry(request) != last:
            text = f"Expected last_log_index={last.at} and last_log_term={last.term}: {because}."
            raise self.violation(text, request)

    async def campaigns_despite(self, step: Callable[[], Awaitable[object]]) -> None:
        """The node's election timer expires, although `step` is repeated all the while."""
        if not await self.repeat_until_campaign(step, self.campaign_patience):
            text = f"Expected a request_vote, but waited {self.campaign_patience:.0f} s in vain."
            raise Stopped("failed", text)

    async def does_not_campaign_during(self, step: Callable[[], Awaitable[object]]) -> None:
        """The node's election timer does not expire while `step` is repeated."""
        start = now()
        request = await self.repeat_until_campaign(step, self.patience)
        if not request:
            return

        replies = [
            sent for sent in self.sent if sent.body.get("in_reply_to") and sent.id < request.id
        ]
        # The node had handled a step before it replied, and that step came after the reply before.
        earliest_reset = replies[-2].time + PAUSE if len(replies) > 1 else start
        if request.time - earliest_reset >= MIN_TIMEOUT:
            raise Stopped("disturbed", f"The machine was too busy to keep {NODE} waiting.", request)
        text = f"Expected no request_vote: {NODE}'s election timer should just have been reset."
        raise Stopped("failed", text, request)

    async def repeat_until_campaign(
        self, step: Callable[[], Awaitable[object]], seconds: float
    ) -> Sent | None:
        """Repeats a step for `seconds`, or until the node campaigns. Returns that request."""
        deadline = now() + seconds
        await step()
        term = self.term
        while now() < deadline:
            await self.pause()
            for request in self._vote_requests():
                if request.term > term:
                    return request
            await step()
        return None

    def vote(self, request: Sent, granted: bool = True, **fields: Any) -> None:
        """Replies to one of the node's request_votes."""
        self.term = max(self.term, fields.get("term", 0))
        self.reply(request, vote_granted=granted, **fields)

    async def does_not_lead(self, because: str) -> None:
        await self.never(lambda: self.appends, "append_entries", because)

    # The node as the leader

    async def wins(
        self,
        voters: Collection[str] = (),
        followers: Collection[str] | None = None,
        refusers: Collection[str] = (),
    ) -> Campaign:
        """The node campaigns, gets these votes, and acts as leader. By default, all peers vote.

        From then on, the `followers` (by default, all peers) answer its append_entries.
        """
        with given():
            campaign = await self.campaigns()

        answering = self.peers if followers is None else followers
        self.answers = lambda append: append.dest in answering
        for peer in [*refusers, *(voters or self.peers)]:
            self.vote(campaign[peer], granted=peer not in refusers)

        what = f"an append_entries of term {self.term}"
        await self.expect(lambda: any(append.term == self.term for append in self.appends), what)
        self._may_ignore_votes = True
        if self.dialect.no_op:  # it may refuse clients until that is committed
            await self.wait(lambda: all(self.term in self.logs[peer] for peer in answering), NEVER)
        await self.pause()
        return campaign

    async def elect(
        self, voters: Collection[str] = (), followers: Collection[str] | None = None
    ) -> Campaign:
        """Like `wins`, for a test of another rule."""
        with given():
            return await self.wins(voters, followers)

    async def elect_until_serving(self) -> None:
        """The node wins, and serves a write. So it will not refuse the next one as too early."""
        with given():
            await self.wins()
            await self.succeeds(self.write(), because="all nodes have the entry")

    async def extends_its_log(self, length: int) -> None:
        """Has a new leader append an entry of its own term to a log of this length.

        That is a write or a no-op: the node may refuse all writes until its no-op is committed.
        """

        def has_new_entry() -> bool:
            return any(
                append.term == self.term and append.last_index > length for append in self.appends
            )

        write = self.write()
        await self._retry_until(write, has_new_entry)

    async def sends_to(self, peer: str) -> Append:
        """The node sends the peer another append_entries."""
        start = len(self.appends)
        return await self.expect(
            lambda: next((append for append in self.appends[start:] if append.dest == peer), None),
            f"another append_entries to {peer}",
        )

    async def sends_heartbeats(self) -> None:
        """The node sends to every peer before a follower like itself would have campaigned."""
        start = now()
        timeout = self.dialect.timeout or 0
        appends = await asyncio.gather(*map(self.sends_to, self.peers))
        for append in appends:
            if append.time - start > timeout + SLACK:
                text = f"Expected this sooner: {NODE} itself has campaigned after {timeout:.1f} s."
                raise Stopped("failed", text, append)

    async def replicates(self, request: Request, *peers: str) -> int:
        """The node brings a write into the logs of these peers. Returns its index.

        It may take as long as it makes progress, such as one entry with each heartbeat.
        """

        def index_by_peer() -> dict[str, int]:
            indexes = {}
            for append in self.accepted:
                if index := append.index_of(request):
                    indexes[append.dest] = index
            return indexes

        def progress() -> tuple[int, int]:
            prev_indexes_tried = sum(len(self.prev_indexes[peer]) for peer in peers)
            return len(index_by_peer()), prev_indexes_tried

        await self.retry_while_refused(request)
        while missing := [peer for peer in peers if peer not in index_by_peer()]:
            before = progress()
            if not await self.wait(lambda: progress() != before, self.patience):  # noqa: B023
                raise self._not_replicated(request, missing[0])
        return index_by_peer()[peers[0]]

    def _not_replicated(self, request: Request, peer: str) -> Stopped:
        """Returns the likeliest reason why a write has not reached a peer's log."""
        if snapshot := self._snapshot_sent_to(peer):
            return refusal(
                f"{peer} lacks committed entries, but understands only append_entries. The "
                "tests do not support snapshots, so turn them off. If this message is not "
                "one, put its type in an adapter's HARMLESS.",
                snapshot,
            )

        to_peer = [append for append in self.appends if append.dest == peer]
        if to_peer and not self.matches(to_peer[-1]):
            log = f"has the terms {self.logs[peer]}" if self.logs[peer] else "is empty"
            text = f"Expected a prev_log_index and prev_log_term that match: {peer}'s log {log}."
            return Stopped("failed", text, to_peer[-1])

        if unreadable := self._unreadable_write(request, peer):
            return unreadable

        what = f"an append_entries that gives {peer} the write of {request.value}"
        return Stopped("failed", f"Expected {what}, but waited {self.patience:.0f} s in vain.")

    def _snapshot_sent_to(self, peer: str) -> Sent | None:
        """Returns a message that looks like a snapshot, if the peer lacks committed entries."""
        if not any(append.commit_index > len(self.logs[peer]) for append in self.appends):
            return None
        for sent in self._unknown_messages_to(peer):
            name = str(sent.body.get("type"))
            may_hold_state = values_in(sent.body) and name not in self.adapter.harmless
            if may_hold_state or "snap" in name.lower():
                return sent
        return None

    def _unreadable_write(self, request: Request, peer: str) -> Stopped | None:
        """Returns a refusal if the node seems to send writes in a form that needs an adapter."""
        if self.dialect.samples:  # it is already known how the node sends a write
            return None

        for sent in self._unknown_messages_to(peer):
            if values_in(sent.body):
                return self.unknown_type(sent)

        latest = max(self.appends, key=lambda append: append.last_index)
        has_log_grown = latest.last_index > self.appends[0].last_index
        is_readable = any(any(append.values) for append in self.appends)
        if has_log_grown and not is_readable:
            return refusal(
                f"The tests cannot find the written value, {request.value}, in these entries. "
                "Have an adapter's from_node decode them, and its to_node encode them again.",
                latest,
            )
        return None

    def _unknown_messages_to(self, peer: str) -> list[Sent]:
        to_peer = [sent for sent in self.sent if sent.dest == peer]
        return [sent for sent in to_peer if str(sent.body.get("type")) not in FIELDS]

    def release(self, *peers: str) -> None:
        """Lets these peers answer the delayed append_entries that `answers` now allows."""
        allowed = [
            append for append in self.unanswered if append.dest in peers and self.answers(append)
        ]
        for append in allowed:
            self.unanswered.remove(append)
            self.answer(append)

    async def cut_off(self, *peers: str) -> list[int]:
        """These peers answer no more append_entries. Returns the longest of their logs.

        A leader that they elect must have that log, which may hold a committed no-op.
        """
        answers = self.answers
        self.answers = lambda append: append.dest not in peers and answers(append)
        await self.pause(REPLY_DELAY)  # for the answers that are under way
        longest = max((self.logs[peer] for peer in peers), key=len)
        return longest.copy()

    def depose(self, append: Append, term: int) -> None:
        """Rejects an append_entries, in a reply with a later term. No further one is answered."""
        self.term = term
        self.answers = lambda append: False
        self.reply(append, term=term, success=False, match_index=self.dialect.log_start.at)

    async def has_stepped_down(self, because: str) -> None:
        """The node neither leads the latest term, nor appends a new write in an earlier one."""
        self.answers = lambda append: False
        await self.assume_handled()
        write = self.write()
        await self.retry_while_refused(write)

        def appends_as_leader() -> Iterator[Append]:
            for append in self.appends:
                if append.term == self.term or append.index_of(write):
                    yield append

        await self.never(appends_as_leader, "more append_entries", because)

    async def learn_entries(self) -> None:
        """Has the leader replicate some writes, and keeps their entries for later tests to send."""

        def is_ready() -> bool:
            # It may refuse clients until it commits its no-op, which a second message would carry.
            has_second_message = len(self.accepted) > len(self.peers)
            return has_second_message or any(self.logs.values())

        await self.wait(is_ready, NEVER)

        samples = []
        for _ in range(SAMPLE_COUNT):
            await self.pause()
            write = self.write()
            index = await self.replicates(write, *self.peers)
            append = next(append for append in self.appends if append.index_of(write))
            entry = append.body["entries"][index - append.prev_index - 1]
            samples.append(Sample(entry, self.term, index))

        self.dialect.samples = samples
        self._check_entries(append, entry)
        self._learn_no_op(samples)

    def _learn_no_op(self, samples: list[Sample]) -> None:
        """Keeps the first entry of the leader's log, if that is a no-op that a peer could send."""
        first = next(append.body["entries"][0] for append in self.accepted if append.last_index > 0)
        is_only_extra_entry = samples[0].at == 2 and samples[-1].at == SAMPLE_COUNT + 1
        is_portable = as_from_n2(first) == first  # unlike a list of the members, for example
        if is_only_extra_entry and is_portable and self.dialect.term_of(first) == self.term:
            self.dialect.no_op = Sample(first, self.term, 1)

    def _check_entries(self, append: Append, entry: Any) -> None:
        """Checks that the tests can make entries like this one, and know how they are numbered."""
        dialect = self.dialect
        if dialect.term_of(entry) is None:
            text = f"Expected each entry to hold its term, {self.term}, as a number."
            rest = [value for name, value in append.body.items() if not name.endswith("term")]
            if str(self.term) in json.dumps(rest):
                raise refusal(f"{text} Have an adapter's two functions convert it.", append)
            raise Stopped("failed", text, append)

        first = self.appends[0]
        first_terms = map(dialect.term_of, first.body["entries"])
        is_shifted = dialect.empty_in_votes and dialect.empty_in_votes.at > dialect.log_start.at
        if is_shifted and any(term != self.term for term in first_terms):
            raise refusal(
                "This has an entry that no leader has appended, so the tests think that the log "
                f"starts after {dialect.log_start.at}. If it is a placeholder, have an adapter's "
                "from_node move prev_log_index past it.",
                first,
            )

    # Clients. All use the same key.

    def write(self, reaching: Collection[str] | None = None) -> Request:
        """Writes a new value. If `reaching` is given, only those peers get its entry."""
        request = self._request("write", "value")
        if reaching is not None:
            answers = self.answers
            self.answers = lambda append: (
                answers(append) and (append.dest in reaching or not append.index_of(request))
            )
        return request

    def cas(self, after: Request) -> Request:
        """Replaces the value that another request writes with a new one."""
        return self._request("cas", "to", "", **{"from": after.value})

    def write_as(self, client: str, msg_id: int) -> Request:
        """Writes a new value, with this client and msg_id."""
        return self._request("write", "value", client, msg_id=msg_id)

    def read(self) -> Request:
        return self._request("read")

    def _request(
        self, type: str, value_field: str = "", client: str = "", **fields: int
    ) -> Request:
        number = self._first_request + len(self.requests)
        value = FIRST_VALUE + number
        body = {"type": type, "key": KEY, "msg_id": FIRST_MSG_ID + number, **fields}
        if value_field:
            body[value_field] = value

        request = Request(client or self.clients[number], body, value)
        self.requests.append(request)
        self.send(request.client, body)
        return request

    def replies_to(self, request: Request) -> list[Sent]:
        return self.replies[request.client, request.body["msg_id"]]

    def successes(self, *requests: Request) -> list[Sent]:
        """Returns the replies that show that one of these requests was served."""
        replies = (reply for request in requests for reply in self.replies_to(request))
        return [reply for reply in replies if _is_served(reply)]

    async def retry_while_refused(self, request: Request) -> None:
        """Waits until the leader sends a request's entry to a peer, or replies to its client.

        A leader that is not ready may hold the request back, or reply with error 11. The client
        then forgets that reply, and retries.
        """
        await self._retry_until(
            request, lambda: any(append.index_of(request) for append in self.appends)
        )

    async def _retry_until(self, request: Request, is_done: Callable[[], bool]) -> None:
        replies = self.replies_to(request)  # new replies are added to this list
        deadline = now() + self.campaign_patience
        while now() < deadline and not self.unexpected_campaign():
            await self.wait_in_term(lambda: replies or is_done())
            is_refused = [reply.body.get("code") for reply in replies] == [UNAVAILABLE]
            if not is_refused or await self.wait(is_done, SLACK):
                return
            replies.clear()
            self.send(request.client, request.body)

    async def succeeds(self, request: Request, because: str) -> None:
        await self.retry_while_refused(request)
        name = f"{request.body['type']}_ok"
        await self.expect(lambda: self.replies_to(request), f"{name} ({because})")
        for reply in self.replies_to(request):
            if reply.body.get("type") != name:
                raise Stopped("failed", f"Expected {name}: {because}.", reply)

    async def serves_a_write(self, because: str) -> None:
        """Some write succeeds. The node may reject or drop the first ones, until it is ready."""

        def has_succeeded() -> bool:
            replies = (reply for request in self.requests for reply in self.replies_to(request))
            return any(reply.body.get("type") == "write_ok" for reply in replies)

        max_writes = 12
        for _ in range(max_writes):
            self.write()
            if await self.wait(has_succeeded, self.campaign_patience / max_writes):
                return
        what = f"write_ok ({because}), but waited {self.campaign_patience:.0f} s in vain"
        raise Stopped("failed", f"Expected {what}.")

    async def does_not_succeed(self, request: Request, because: str) -> None:
        name = f"{request.body['type']}_ok"
        await self.never(lambda: self.successes(request), name, because)

    async def does_not_fail(self, request: Request, because: str) -> None:
        """The client gets no definite error, which would say that the request has no effect."""
        await self.wait(lambda: self.replies_to(request), self.patience)  # it may time out first
        what = "definite error (error 0 is indefinite)"
        await self.never(lambda: filter(_is_definite, self.replies_to(request)), what, because)

    async def passes_on(self, request: Request) -> Sent | None:
        """Returns the message in which the node sends a write to a peer, if it does that soon."""

        @cache  # each new message starts another search through all of them
        def carries_it(sent: Sent) -> bool:
            return sent.dest in self.peers and request.value in values_in(sent.body)

        return await self.wait(lambda: next(filter(carries_it, self.sent), None), NEVER)

    async def serves_forwarded(self, forwarded: Sent) -> bool:
        """Returns whether the leader answers such a write from n2 with a plain write_ok to n2."""
        msg_id = self.send("n2", as_from_n2(forwarded.own_body))
        reply = await self._reply_to("n2", msg_id, self.watch_time)
        if reply is None:
            return False
        fields = {name: value for name, value in reply.own_body.items() if name != "msg_id"}
        return fields == {"type": "write_ok", "in_reply_to": msg_id}

    async def reads(self, value: int, because: str) -> None:
        """A read returns this value. A new leader may refuse it at first, if it is not ready."""
        deadline = now() + self.patience
        while True:
            read = self.read()
            replies = await self.expect(lambda: self.replies_to(read), "a reply to the read")  # noqa: B023
            reply = replies[0]
            if _is_served(reply) or now() > deadline:
                break
            await self.pause(self.patience / 10)

        if reply.body.get("type") == "read_ok" and reply.body.get("value") == value:
            return
        text = f"Expected read_ok value={value}: {because}."
        if _is_served(reply):
            raise self.violation(text, reply)
        raise Stopped("failed", text, reply)


def _end(log: Log, empty: Position | None) -> Position:
    """Returns where a log ends, in the numbers of a node whose empty log ends at `empty`."""
    term, origin = empty or (0, 0)
    return Position(log[-1] if log else term, origin + len(log))


def _last_entry(request_vote: Sent) -> Position:
    return Position(request_vote.body["last_log_term"], request_vote.body["last_log_index"])


def _is_served(reply: Sent) -> bool:
    return reply.body.get("type") != "error" or reply.body.get("code") == NOT_FOUND


def _is_definite(reply: Sent) -> bool:
    definite_codes = [code for code, (_, is_definite) in ERRORS.items() if is_definite]
    return reply.body.get("code") in definite_codes

"""Chapter 4: committing. An entry is committed once no later leader can lack it."""

from __future__ import annotations

from collections.abc import Iterator

from workbench.clock import now
from workbench.conformance.adapter import FIELDS
from workbench.conformance.dialect import values_in
from workbench.conformance.peers import NODE, Append, Request, Sent, Stopped
from workbench.conformance.rules.replication import lead_and_lose
from workbench.conformance.rules.rule import rule
from workbench.conformance.script import Script, given


@rule(4, "5.3", nodes=5)
async def majority_commits(n1: Script) -> None:
    """Once a majority has an entry, the leader commits it, applies it, and replies."""
    await n1.elect(followers=["n2", "n3"])
    write = n1.write()
    await n1.succeeds(write, because="three of five nodes have the entry")
    await n1.reads(write.value, because="that write has succeeded")


@rule(4, "5.3", nodes=4)
async def half_does_not_commit(n1: Script) -> None:
    """A leader applies an entry and replies only once more than half of all nodes have it."""
    await n1.elect()
    write = n1.write(reaching=["n2"])
    await n1.retry_while_refused(write)
    await n1.does_not_succeed(write, "only two of four nodes have the entry")


@rule(4, "5.3")
async def leader_announces_the_commit(n1: Script) -> None:
    """leader_commit is the leader's commit index, so that followers know what they may apply."""
    await n1.elect()
    with given():
        write = n1.write()
        index = await n1.replicates(write, "n2", "n3")
    first = next(append for append in n1.appends if append.index_of(write))
    if first.commit_index >= index:
        raise Stopped("failed", "Expected a lower leader_commit: only n1 has the entry.", first)
    what = "an append_entries whose leader_commit covers the write"
    await n1.expect(lambda: any(append.commit_index >= index for append in n1.appends), what)


@rule(4, "5.3")
async def entries_apply_once_and_in_order(n1: Script) -> None:
    """A node applies each committed entry once, in the order of the log."""
    await n1.elect_until_serving()
    write = n1.write(reaching=[])
    await n1.assume_handled(0.02)  # without replies, a leader may soon step down
    cas = n1.cas(after=write)
    await n1.pause(0.06)

    n1.answers = lambda append: True
    n1.unanswered.reverse()  # so that one reply may commit both
    n1.release("n2")
    await n1.succeeds(write, because="a majority has the entry")
    await n1.succeeds(cas, because="the cas comes after the write")
    await n1.reads(cas.value, because="the cas comes after the write")
    await n1.succeeds(cas, because="the cas is applied once")


@rule(4, "5.3")
async def failed_cas_changes_nothing(n1: Script) -> None:
    """A cas whose value does not match gets a reply, changes nothing, and blocks no later entry."""
    await n1.elect()
    with given():
        first = n1.write()
        await n1.succeeds(first, because="all nodes have the entry")
        second = n1.write()
        await n1.succeeds(second, because="all nodes have the entry")
    cas = n1.cas(after=first)
    await n1.expect(lambda: n1.replies_to(cas), "a reply to the cas")
    await n1.reads(second.value, because=f"the cas expected {first.value}")


@rule(4, "5.3", nodes=5)
async def follower_counts_once(n1: Script) -> None:
    """A follower counts once toward a majority, however often it acknowledges an entry."""
    await n1.elect()
    with given():
        write = n1.write(reaching=["n2"])
        await n1.replicates(write, "n2")
    n1.answer(next(append for append in n1.accepted if append.index_of(write)))
    await n1.does_not_succeed(write, "only n1 and n2 have the entry, of five nodes")


async def only_replicated_writes_succeed(n1: Script, because: str) -> None:
    """No write succeeds unless some follower has acknowledged its entry."""

    def is_replicated(write: Request) -> bool:
        return any(append.index_of(write) for append in n1.accepted)

    def early_successes() -> Iterator[Sent]:
        for write in n1.requests:
            for reply in n1.successes(write):
                if not is_replicated(write):
                    yield reply

    await n1.never(early_successes, "write_ok", because)


@rule(4, "5.3")
async def reply_covers_only_its_request(n1: Script) -> None:
    """A reply acknowledges the entries that its request carried, and none that came later.

    Set match_index from the request's prev_log_index and entries, not from the log's length.
    """
    await n1.elect_until_serving()
    with given():
        n1.answers = lambda append: append.dest == "n3"
        earlier = await n1.sends_to("n2")

    n1.answers = lambda append: False
    # More than may fit in one message, but too few for a storm if each reply causes a resend
    writes = [n1.write() for _ in range(22)]
    first, last = writes[0], writes[-1]
    await n1.retry_while_refused(first)

    n1.answers = lambda append: append is earlier
    n1.release("n2")
    await n1.pause()
    if not n1.successes(first):  # otherwise, more replies would hide that it succeeded too early
        n1.answers = lambda append: not append.index_of(last)
        n1.release("n2", "n3")
    await only_replicated_writes_succeed(n1, "no follower has acknowledged the entry")


@rule(4, "5.3", nodes=5)
async def resent_entry_counts_once(n1: Script) -> None:
    """If a follower acknowledges the same entry in several replies, they count as one.

    Set its match_index from the request, and count the followers whose match_index has reached the
    entry. Do not add to an index or to a counter for each reply.
    """

    def is_resent(write: Request) -> bool:
        receivers = [append.dest for append in n1.unanswered if append.index_of(write)]
        return receivers.count("n2") >= 2

    await n1.elect()
    first = n1.write(reaching=["n4", "n5"])
    await n1.retry_while_refused(first)
    await n1.wait_in_term(lambda: is_resent(first))

    second = n1.write(reaching=[])
    await n1.retry_while_refused(second)
    n1.answers = lambda append: not append.index_of(second)
    n1.release("n2", "n3")  # a match_index that grows with each reply now covers the second write
    await n1.wait_in_term(lambda: is_resent(second) or n1.successes(second))

    n1.answers = lambda append: append.dest == "n2" or not append.index_of(second)
    n1.release("n2")  # a count of replies now reaches a majority
    await n1.does_not_succeed(second, f"n3, n4 and n5 lack the write of {second.value}")


@rule(4, "5.3")
async def commit_follows_the_majority(n1: Script) -> None:
    """If the logs differ in length, a leader commits only as far as a majority of them reaches.

    Sort the indexes as numbers, and take the lowest among the highest majority.
    """
    await n1.elect_until_serving()
    with given():
        await n1.replicates(n1.write(), "n2", "n3")
        n1.answers = lambda append: append.dest == "n2"
        writes = [n1.write() for _ in range(8)]  # so that n2's index has two digits
        for write in writes:
            await n1.replicates(write, "n2")

    await n1.passes_on(n1.write(reaching=[]))
    last = n1.write(reaching=[])
    await n1.pause()
    n1.answers = lambda append: not append.index_of(last)
    n1.release("n2")
    await n1.retry_while_refused(last)
    await n1.does_not_succeed(last, "only n1 has the entry")


async def commits_no_new_entry(n1: Script, length: int, because: str) -> None:
    """n1 has inherited a log of this length, and commits no entry after those.

    A no-op has no client, so only leader_commit shows that it was committed.
    """

    def announced_commits() -> list[Append]:
        return [append for append in n1.appends if append.commit_index > length]

    await n1.never(
        lambda: n1.successes(*n1.requests) or announced_commits(),
        f"write_ok, and no leader_commit that covers an entry of term {n1.term}",
        because,
    )


def must_back_up(n1: Script, append: Append, *empty_peers: str) -> bool:
    """Whether this goes to one of these peers, which n1 has not yet sent the start of its log.

    Such a peer is sure to reject it. A later message may fit by the time that it is answered.
    """
    return append.dest in empty_peers and 0 not in n1.prev_indexes[append.dest]


@rule(4, "5.3")
async def rejection_acknowledges_nothing(n1: Script) -> None:
    """A reply with success=false does not move match_index."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])  # so that n3 can reject twice
    await n1.elect(followers=[])

    def has_no_new_entry(append: Append) -> bool:
        return append.last_index <= 2

    # n2 answers heartbeats. If n3 did, n1 would back up before it has a new entry to be rejected.
    n1.answers = lambda append: (
        append.dest == "n2" if has_no_new_entry(append) else must_back_up(n1, append, "n3")
    )
    n1.release("n2", "n3")
    await n1.extends_its_log(2)
    await n1.pause()

    if not n1.has_mismatched:  # n1 sends n3 no entries until a heartbeat is answered
        n1.answers = lambda append: (
            must_back_up(n1, append, "n3") or (append.dest == "n2" and has_no_new_entry(append))
        )
        n1.release("n3")
    await commits_no_new_entry(n1, 2, "n3 has only rejected entries, and n2 has none of that term")


async def lead_one_short_of_a_majority(n1: Script) -> None:
    """After `lead_and_lose`, n1 leads again. Of seven nodes, three get its new entries."""
    await n1.elect(followers=["n3", "n4"])
    # n5 answers heartbeats, or n1 might step down before it is ready for a write.
    n1.answers = lambda append: (
        append.dest in ("n3", "n4") or (append.dest == "n5" and append.last_index <= 1)
    )
    n1.release("n5")
    await n1.extends_its_log(1)


@rule(4, "5.3", nodes=7)
async def match_index_is_reset(n1: Script) -> None:
    """Each time a node becomes leader, match_index starts at zero."""
    await lead_and_lose(n1, length=2)
    await lead_one_short_of_a_majority(n1)
    because = "only three of seven nodes have one, and n2 has acknowledged nothing in that term"
    await commits_no_new_entry(n1, 1, because)


@rule(4, "5.1", nodes=7)
async def late_reply_acknowledges_nothing(n1: Script) -> None:
    """A leader ignores the reply to a request that it sent in an earlier term."""
    await lead_and_lose(n1, length=2, is_reply_delayed=True)
    first_term = n1.appends[0].term
    await lead_one_short_of_a_majority(n1)
    n1.answers = lambda append: append.dest in ("n3", "n4") or append.term == first_term
    n1.release("n2")
    because = f"only three of seven nodes have one, and n2's reply is from term {first_term}"
    await commits_no_new_entry(n1, 1, because)


async def serves_the_committed_write(n1: Script) -> None:
    """n1 becomes leader, and a read returns the last write with which n3 has replaced n2's."""
    value = n1.last_value_of(n1.logs["n3"])
    await n1.elect()
    await n1.reads(value, because=f"n3 committed the write of {value}, and not the one it replaced")


@rule(4, "5.3", nodes=5)
async def follower_applies_only_committed_entries(n1: Script) -> None:
    """A follower applies an entry only once the leader has said that it is committed."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100, 100])
        await n1.accepts("n2", term=100, prev=[100, 100, 100], commit=1)
        await n1.pause()
        await n1.accepts("n3", term=200, prev=[100], entries=[200, 200], commit=3)
    await serves_the_committed_write(n1)


def acknowledge_only_the_old_entry(n1: Script, *peers: str) -> None:
    """These peers acknowledge nothing after entry 1. n3 and n4, which lack it, make n1 back up."""
    n1.answers = lambda append: (
        must_back_up(n1, append, "n3", "n4") or (append.dest in peers and append.last_index <= 1)
    )
    n1.release(*n1.peers)


async def send_an_old_entry(n1: Script) -> None:
    """n1 inherits an entry from n2, and backs up to send it to n3 and n4. n4's reply is delayed.

    If n1 has a no-op, all its messages to n2 may carry that, so it takes n3 and n4 for a majority.
    """
    with given():  # figure 8 needs a term between the entry's and n1's
        await n1.accepts("n2", term=200, entries=[100])
    await n1.elect(voters=["n3", "n4"], followers=[])  # n2 may have a no-op that n1 lacks
    acknowledge_only_the_old_entry(n1, "n2", "n3")
    await n1.wait_in_term(lambda: 0 in n1.prev_indexes["n3"] and 0 in n1.prev_indexes["n4"])
    await n1.pause()  # for the rejections that are under way


async def does_not_commit_the_old_entry(n1: Script) -> None:
    """n4 or n5 acknowledges it too. Not both: an entry that all nodes have is safe to commit."""
    acknowledge_only_the_old_entry(n1, "n2", "n3", "n4")
    if not n1.logs["n4"]:  # n1 has not sent the entry alone, but a heartbeat's reply may cover it
        n1.logs["n5"] = [100]
        acknowledge_only_the_old_entry(n1, "n2", "n3", "n5")
    await n1.pause()
    n1.write()  # makes n1 send its commit index soon
    await n1.never(
        lambda: (append for append in n1.appends if append.commit_index >= 1),
        "leader_commit that covers the entry of term 100",
        f"no follower has an entry of term {n1.term}",
    )


@rule(4, "5.4.2", nodes=5)
async def old_entry_is_not_committed_by_counting(n1: Script) -> None:
    """A majority commits an entry only if it is from the leader's own term.

    Figure 8 shows how a later leader could still replace an older entry. Such an entry is
    committed along with a newer one.
    """
    await send_an_old_entry(n1)
    await does_not_commit_the_old_entry(n1)


@rule(4, "5.4.2", nodes=5)
async def new_entry_does_not_commit_an_old_one(n1: Script) -> None:
    """The entry that a majority has must be from the leader's term. A newer one is not enough.

    Check the term of the entry that is about to be committed, and not that of the last entry.
    """
    await send_an_old_entry(n1)
    await n1.extends_its_log(1)
    await does_not_commit_the_old_entry(n1)


@rule(4, "8")
async def new_leader_applies_old_entries(n1: Script) -> None:
    """A new leader applies the entries of earlier leaders before it serves a read."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
    await n1.elect(followers=[])
    n1.answers = lambda append: append.dest == "n3"  # n3 lacks the entries
    value = n1.last_value_of([100, 100])
    await n1.reads(value, because="n2 may have committed that write, and replied to its client")


@rule(4, "5.3")
async def old_entries_do_not_block_new_ones(n1: Script) -> None:
    """An acknowledgement covers all entries up to the last one sent, also those of other leaders.

    Keep one match_index for each follower, and not a count of acknowledgements for each entry.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
    n1.logs["n3"] = [100, 100]
    await n1.elect()
    await n1.serves_a_write(because="all nodes have all entries")


@rule(4, "5.3", nodes=5)
async def rejected_message_commits_nothing(n1: Script) -> None:
    """A follower uses leader_commit only if it accepts the message, even in a heartbeat."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
        because = "n1's entries have term 100"
        await n1.rejects("n3", term=200, prev=[200, 200], commit=2, because=because)
        await n1.rejects("n3", term=200, prev=[200], entries=[200], commit=2, because=because)
        await n1.pause()
        await n1.accepts("n3", term=200, entries=[200, 200], commit=2)
    await serves_the_committed_write(n1)


@rule(4, "5.3", nodes=5)
async def follower_commits_only_what_matches(n1: Script) -> None:
    """A follower commits no further than the end of the leader's message.

    Beyond that, the follower's log may differ from the leader's. So limit leader_commit to
    prev_log_index plus the number of entries. The tutorial limits it to the size of the log, which
    is safe only while a follower deletes all that follows each message.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100, 100])
        await n1.accepts("n3", term=200, prev=[100], commit=3)
        await n1.pause()
        await n1.accepts("n3", term=200, prev=[100], entries=[200, 200], commit=3)
    await serves_the_committed_write(n1)


async def append_unreplicated_writes(n1: Script) -> list[int]:
    """n1 leads, and gets three writes that reach no follower. Returns the followers' log.

    It takes three, because the no-ops of later terms may get the indexes of the first two.
    """
    await n1.elect_until_serving()
    n1.write()  # if n1 appends one batch at a time, the three form the batch after this one
    writes = [n1.write(reaching=[]) for _ in range(3)]
    await n1.retry_while_refused(writes[0])
    await n1.pause()
    return await n1.cut_off(*n1.peers)


@rule(4, "8", nodes=5)
async def replaced_write_does_not_succeed(n1: Script) -> None:
    """If another leader's entry replaces a write, its client gets no write_ok."""
    log = await append_unreplicated_writes(n1)
    with given():
        await n1.accepts("n2", term=100, prev=log, entries=[100, 100, 100], commit=len(log) + 3)
    await only_replicated_writes_succeed(n1, "n2's entries have replaced it")


@rule(4, "8", nodes=5)
async def reply_belongs_to_the_entry(n1: Script) -> None:
    """A leader replies to the client of the entry that it applies, and not to that of its index.

    Another leader may have replaced the entry that this node once put at that index.
    """
    log = await append_unreplicated_writes(n1)
    with given():
        await n1.accepts("n3", term=100, prev=log, entries=[100])
    await n1.elect_until_serving()
    await only_replicated_writes_succeed(n1, "n3's entry has replaced it")


@rule(4, "8", nodes=5)
async def pending_write_does_not_fail(n1: Script) -> None:
    """A deposed leader does not report that a write has failed: a later leader may commit it."""
    await n1.elect()
    with given():
        write = n1.write(reaching=["n2"])
        await n1.replicates(write, "n2")
        await n1.append_entries("n2", term=100, prev=n1.logs["n2"])
    await n1.does_not_fail(write, "n2 has the entry, and is the new leader")


@rule(4, "8", nodes=5)
async def follower_drops_no_request(n1: Script) -> None:
    """A follower forwards a client's request to its leader, or rejects it."""
    with given():
        await n1.votes_for("n3", term=100)
        await n1.accepts("n2", term=100)

    write = n1.write()
    end = now() + n1.patience
    while now() < end:
        await n1.pause()
        await n1.append_entries("n2", term=100)
        bodies = (sent.body for sent in n1.sent if sent.dest in ("n2", write.client))
        if any(str(body.get("type")) not in FIELDS or values_in(body) for body in bodies):
            return
    raise Stopped("failed", f"Expected a reply to {write.client}, or a message to the leader, n2.")


@rule(4, "8")
async def forwarded_write_does_not_fail(n1: Script) -> None:
    """A follower that has forwarded a write does not report that it has failed."""
    with given():
        await n1.accepts("n2", term=100)
    write = n1.write()
    if await n1.passes_on(write):
        await n1.does_not_fail(write, "n2 may have received the write, even if it does not reply")


@rule(4, "8")
async def follower_relays_the_reply(n1: Script) -> None:
    """A follower that forwards a request as its own passes the leader's reply on to the client."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    forwarded = await n1.passes_on(n1.write())
    if not forwarded:
        return
    is_own_write = forwarded.src == NODE and forwarded.own_body.get("type") == "write"
    expects_reply = forwarded.own_body.get("msg_id") is not None
    if not (is_own_write and expects_reply):
        return

    await n1.elect_until_serving()  # to see whether, as the leader, it would reply to the follower
    if not await n1.serves_forwarded(forwarded):
        return

    with given():
        await n1.accepts("n2", term=200, prev=n1.logs["n2"])
    write = n1.write()
    if forwarded := await n1.passes_on(write):
        n1.send("n2", {"type": "write_ok", "in_reply_to": forwarded.own_body.get("msg_id")})
        await n1.succeeds(write, because="n2 has replied to the write that n1 forwarded")


@rule(4, "8")
async def follower_serves_no_read(n1: Script) -> None:
    """A follower or a candidate does not answer a read from its own state, which may be stale."""
    with given():
        await n1.accepts("n2", term=100, entries=[100], commit=1)
    await n1.does_not_succeed(n1.read(), "n2 may have committed later writes")
    with given():
        await n1.campaigns()
    await n1.does_not_succeed(n1.read(), "n2 may have committed later writes")


@rule(4, "8", nodes=5)
async def isolated_leader_serves_no_read(n1: Script) -> None:
    """A leader answers a read only after a majority has replied to messages sent since.

    Put reads in the log, like writes. A lease would rely on clocks, and fails this test.
    """
    await n1.elect_until_serving()
    with given():
        n1.answers = lambda append: append.dest == "n2"
        earlier = await n1.sends_to("n3")
    read = n1.read()
    await n1.pause()
    n1.answer(earlier)
    await n1.does_not_succeed(read, "n3, n4 and n5 may have elected another leader before the read")


@rule(4, "5.3", nodes=1, tutorial_fails=True)
async def cluster_of_one_serves(n1: Script) -> None:
    """A node that is alone is a majority, so it elects itself and commits without any reply.

    Count the votes after the node's own, and try to commit after appending an entry.
    """
    await n1.serves_a_write(because="n1 is the whole cluster")

"""Chapter 5: surviving a crash. A node saves its state in $MAELSTROM_DATA_DIR before it replies."""

from __future__ import annotations

from workbench.conformance.peers import Stopped
from workbench.conformance.rules.committing import serves_the_committed_write
from workbench.conformance.rules.replication import give_log
from workbench.conformance.rules.rule import rule
from workbench.conformance.script import NEVER, Script, given


@rule(5, "5.1")
async def term_survives(n1: Script) -> None:
    """A node saves its term before it sends any message with that term."""
    with given():
        await n1.accepts("n2", term=200)
    await n1.restart()
    await n1.rejects("n3", term=100, because="n1 was in term 200 before it was killed")


@rule(5, "5.2")
async def vote_survives(n1: Script) -> None:
    """A node saves its vote before it replies to the candidate."""
    with given():
        await n1.votes_for("n2", term=100)
    await n1.restart()
    await n1.refuses("n3", term=100, because="n1 voted for n2 before it was killed")


@rule(5, "5.2", nodes=5)
async def vote_in_a_known_term_survives(n1: Script) -> None:
    """A node saves its vote even if its term and its log have not changed."""
    await give_log(n1, [100])
    with given():
        await n1.refuses("n3", term=200, because="n3's log is empty")
        await n1.votes_for("n4", term=200, log=[100])
    await n1.restart()
    await n1.refuses("n5", term=200, log=[100], because="n1 voted for n4 before it was killed")


@rule(5, "5.2")
async def own_vote_survives(n1: Script) -> None:
    """A candidate saves its new term, and its vote for itself, before it requests votes."""
    with given():
        await n1.campaigns()
    await n1.restart()
    await n1.refuses("n2", term=n1.term, because="n1 voted for itself before it was killed")


@rule(5, "5.3")
async def entries_survive(n1: Script) -> None:
    """A follower saves entries before it acknowledges them."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
        await n1.accepts("n2", term=100, prev=[100], entries=[100])
    await n1.restart()
    await n1.restart()  # a node that has loaded its state must keep it, and save more
    await n1.accepts("n2", term=100, prev=[100, 100], entries=[100], because="n1 had two entries")
    await n1.restart()
    await n1.has_log([100, 100, 100], because="n1 acknowledged three entries before it was killed")


@rule(5, "5.3", nodes=7)  # of five nodes, too few would vote for n4
async def deletion_survives(n1: Script) -> None:
    """Entries that a follower has deleted or replaced stay that way after a restart."""
    with given():
        await n1.accepts("n2", term=200, entries=[100, 100, 100])
        await n1.accepts("n3", term=300)  # so that the next message changes only the log
        await n1.accepts("n3", term=300, prev=[100], entries=[150])
    await n1.restart()
    await n1.has_log([100, 150], because="n3's entry replaced the second and the third")
    with given():
        await n1.accepts("n4", term=400)
        await n1.accepts("n4", term=400, prev=[100], entries=[400])  # the length stays
    await n1.restart()
    await n1.accepts("n4", term=400, prev=[100, 400], because="n4's entry replaced the second")


@rule(5, "5.3")
async def leaders_entries_survive(n1: Script) -> None:
    """A leader saves its own entries before it counts them toward a majority."""
    await n1.elect(followers=["n2"])
    with given():
        write = n1.write()
        await n1.succeeds(write, because="two of three nodes have the entry")
    await n1.restart()
    await n1.elect(voters=["n3"], followers=["n3"])
    await n1.reads(write.value, because="that write succeeded before n1 was killed")


@rule(5, "5.3", nodes=5)
async def restart_commits_nothing(n1: Script) -> None:
    """A saved entry may not be committed, so a node does not apply its log when it restarts."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
        await n1.restart()
        await n1.accepts("n3", term=200, entries=[200, 200], commit=2)
    await serves_the_committed_write(n1)


@rule(5, "8")
async def retry_is_applied_once(n1: Script) -> None:
    """A request is applied once, even if its client retries it at this leader or at a later one.

    A retry has the same client and msg_id. A later leader knows the original only from its log, so
    every node must record the requests that it applies, and skip those that it has recorded.
    """
    await n1.elect(followers=["n2"])
    with given():
        first = n1.write()
        await n1.succeeds(first, because="two of three nodes have the entry")
        second = n1.write()
        await n1.succeeds(second, because="two of three nodes have the entry")

    async def retry(because: str) -> None:
        count = len(n1.replies_to(first))
        n1.send(first.client, first.body)
        await n1.wait(lambda: len(n1.replies_to(first)) > count, NEVER)
        await n1.reads(second.value, because)

    await retry(f"the write of {first.value} was only a retry")

    term = n1.term
    await n1.restart()  # like a new leader, n1 then knows only what is in its log
    campaign = await n1.elect(voters=["n3"], followers=["n2"])
    if campaign["n3"].body["last_log_term"] != term:
        raise Stopped("undecided", "n1 has lost its entries in the restart.", campaign["n3"])
    for _ in range(2):  # n1 may refuse the first one, if it is not ready yet
        await retry(f"the write of {first.value} was only a retry, and n1's log has the original")


@rule(5, "8")
async def early_retry_is_applied_once(n1: Script) -> None:
    """A request is applied once even if its retry arrives before it is committed.

    Both copies may be in the log, so look for a copy when applying an entry.
    """
    await n1.elect_until_serving()
    first = n1.write(reaching=[])
    await n1.assume_handled(0.02)
    second = n1.write(reaching=[])
    await n1.assume_handled(0.02)
    n1.send(first.client, first.body)
    await n1.pause(0.02)
    n1.answers = lambda append: True
    n1.release("n2", "n3")
    with given():
        await n1.succeeds(second, because="all nodes have the entry")
    await n1.reads(second.value, because=f"the second write of {first.value} was only a retry")


@rule(5, "8")
async def new_request_is_no_retry(n1: Script) -> None:
    """A request is a retry only if both its client and its msg_id are those of an earlier one."""
    await n1.elect()
    with given():
        first = n1.write()
        await n1.succeeds(first, because="all nodes have the entry")

    msg_id = first.body["msg_id"]
    same_client = first.client, msg_id + 300
    same_msg_id = n1.clients[-1], msg_id
    for client, new_id in same_client, same_msg_id:
        write = n1.write_as(client, new_id)
        await n1.succeeds(write, because="it is a new request")
        await n1.reads(write.value, because="that write was a new request")

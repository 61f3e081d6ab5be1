"""Chapter 2: leader election.

A leader sends nothing yet, so only candidates and voters can be seen.
"""

from __future__ import annotations

import asyncio

from workbench.conformance.dialect import MIN_TIMEOUT
from workbench.conformance.peers import NO_PRE_VOTE, Stopped, refusal
from workbench.conformance.rules.rule import rule
from workbench.conformance.script import Script, given


@rule(2, "5.2", prerequisite=True)
async def follower_campaigns(n1: Script) -> None:
    """A follower that hears from no leader starts a new term, and asks every peer for its vote."""
    try:
        await n1.campaigns()
    except Stopped:  # is it a Raft at all, and one without Pre-Vote?
        others = [sent for sent in n1.sent if str(sent.body.get("type")) in n1.adapter.harmless]
        if others and not n1.term:
            text = f"No peer replies to that, and n1 starts no election. {NO_PRE_VOTE}"
            raise refusal(text, others[-1]) from None
        if not (n1.sent or await n1.request_vote("n2", term=100)):
            raise refusal(
                "n1 starts no election, and no handler replies to request_vote."
            ) from None
        raise


@rule(2, "5.2", prerequisite=True)
async def first_candidate_gets_the_vote(n1: Script) -> None:
    """A node adopts a candidate's later term, and votes for the first candidate of that term.

    A node that has just started knows no leader, so it has no reason to ignore a candidate. Check
    the comparison of logs too: a later last term makes a log more up to date (section 5.4.1).
    """
    because = "n1 has not voted in term 100, and n2's log is more up to date than n1's empty one"
    await n1.votes_for("n2", term=100, log=[1, 1, 1], because=because)


@rule(2, "5.1", prerequisite=True)
async def refused_candidate_gets_a_reply(n1: Script) -> None:
    """A node replies to a request_vote even if it refuses, and so tells the candidate its term."""
    with given():
        await n1.votes_for("n2", term=200, log=[1, 1, 1])
    n1.replied(await n1.request_vote("n2", term=100, log=[1, 1, 1]))


@rule(2, "", prerequisite=True)
async def two_messages_at_once(n1: Script) -> None:
    """If two messages arrive in one read from stdin, the node handles both.

    The usual cause is select() followed by a buffered readline(), which reads both lines and
    returns one. select() does not see the other in the buffer. Read stdin on a thread of its own,
    or use os.read() and split the input at each newline.
    """
    with given():
        await n1.votes_for("n2", term=100, log=[1, 1, 1])
    requests = n1.request_vote("n3", 200, [1, 1, 1]), n1.request_vote("n2", 300, [1, 1, 1])
    if not all(await asyncio.gather(*requests)):
        raise Stopped("failed", "Expected a reply to each of the two requests.")


@rule(2, "5.2", prerequisite=True)
async def voter_campaigns(n1: Script) -> None:
    """A node that has voted still starts an election, if no leader appears."""
    with given():
        await n1.votes_for("n2", term=100, log=[1, 1, 1])
    await n1.campaigns()


@rule(2, "5.4.1")
async def empty_log_claims_no_term(n1: Script) -> None:
    """last_log_term is the term of the candidate's last entry, and not its current term.

    Otherwise an empty log would count as more up to date than one with committed entries.
    """
    with given():
        await n1.votes_for("n2", term=100, log=[1, 1, 1])
        request = (await n1.campaigns())["n2"]
    if request.body["last_log_term"] >= 100:
        raise n1.violation("Expected a last_log_term such as 0: n1's log is empty.", request)


@rule(2, "5.4.1")
async def equal_log_gets_the_vote(n1: Script) -> None:
    """A candidate whose log equals the voter's is up to date, and gets the vote."""
    await n1.votes_for("n2", term=100, because="both logs are empty")


@rule(2, "5.2")
async def new_vote_in_a_new_term(n1: Script) -> None:
    """A later term clears voted_for, even a candidate's vote for itself."""
    with given():
        await n1.votes_for("n2", term=100)
    await n1.votes_for("n3", term=200, because="n1 has not voted in term 200")
    with given():
        await n1.campaigns()
    await n1.votes_for("n2", term=300, because="n1 has not voted in term 300")


@rule(2, "5.2")
async def one_vote_in_a_term(n1: Script) -> None:
    """A node votes for only one candidate in each term."""
    for term in range(100, 1100, 100):  # a race shows only in some terms
        with given():
            await n1.votes_for("n2", term)
        for _ in range(2):  # a refusal must not change the vote
            await n1.refuses("n3", term, because=f"n1 has voted for n2 in term {term}")

    for term in range(1100, 2100, 100):
        replies = await asyncio.gather(n1.request_vote("n2", term), n1.request_vote("n3", term))
        votes = [reply for reply in map(n1.replied, replies) if reply.body["vote_granted"]]
        if len(votes) > 1:
            second = max(votes, key=lambda vote: vote.id)
            raise n1.violation(f"Expected vote_granted=false: n1 has voted in term {term}.", second)


@rule(2, "5.2")
async def candidate_votes_for_itself(n1: Script) -> None:
    """A candidate votes for itself, so it has no vote left for a rival."""
    with given():
        await n1.campaigns()
    await n1.refuses("n2", term=n1.term, because=f"n1 voted for itself in term {n1.term}")


@rule(2, "5.1")
async def stale_candidate_is_refused(n1: Script) -> None:
    """A request_vote from an earlier term is refused, and the reply carries the current term."""
    with given():
        await n1.votes_for("n2", term=200)
    await n1.refuses("n2", term=100, because="n1 is in term 200")
    with given():
        await n1.campaigns()
    await n1.refuses("n3", term=200, because=f"n1 is a candidate in term {n1.term}")


@rule(2, "5.1")
async def later_term_in_a_vote_reply(n1: Script) -> None:
    """A candidate adopts a later term from a reply too, and then refuses earlier terms."""
    with given():
        campaign = await n1.campaigns()
    n1.vote(campaign["n2"], granted=False, term=200)
    await n1.assume_handled()
    await n1.refuses("n3", term=100, because="n2's reply has told n1 of term 200")


@rule(2, "5.2", nodes=5)
async def candidate_campaigns_again(n1: Script) -> None:
    """A candidate whose election fails starts another, in a new term."""
    with given():
        await n1.campaigns()
    await n1.campaigns()


@rule(2, "5.2", nodes=5)
async def campaigning_resets_the_timer(n1: Script) -> None:
    """Starting an election resets the election timer, which gives the votes time to arrive."""
    with given():
        first = (await n1.campaigns())["n2"]
        second = (await n1.campaigns())["n2"]
    if second.time - first.time < 0.8 * MIN_TIMEOUT:
        raise Stopped("failed", "Expected an election timeout between two elections.", second)


@rule(2, "5.2", nodes=5)
async def timeouts_are_random(n1: Script) -> None:
    """A node picks a new random timeout for each election, so that votes rarely split twice.

    The paper suggests a range from one timeout to two. A range of less than a fifth may look like
    a fixed timeout, plus the jitter of the loop that checks it.
    """
    waits: list[float] = []
    with given():
        last = (await n1.campaigns())["n2"]
        for _ in range(12):
            previous = last
            last = (await n1.campaigns())["n2"]
            waits.append(last.time - previous.time)
            if max(waits) > 1.125 * min(waits):
                return
    text = f"Expected different waits, but all took from {min(waits):.2f} to {max(waits):.2f} s."
    raise Stopped("failed", text)


@rule(2, "5.2")
async def granting_resets_the_timer(n1: Script) -> None:
    """Granting a vote resets the election timer, which gives the candidate time to win."""
    with given():
        await n1.votes_for("n2", term=100)
    # Each request has a new term, because a duplicate need not reset the timer again.
    await n1.does_not_campaign_during(lambda: n1.request_vote("n2", term=n1.term + 100))


@rule(2, "5.2")
async def refusing_does_not_reset_the_timer(n1: Script) -> None:
    """Refusing a vote does not reset the election timer."""
    with given():
        await n1.votes_for("n2", term=100)
    because = "n1 has voted for n2 in term 100"
    await n1.campaigns_despite(lambda: n1.withholds_vote("n3", term=100, because=because))

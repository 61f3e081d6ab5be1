"""The rules of Raft, each as a test of one node. Section numbers refer to the Raft paper.

The node under test is n1, and the test plays its peers n2, n3, ... and its clients. A test's
docstring states its rule, and any further paragraph is a hint. `script.py` has the steps. A log is
written as the terms of its entries: [100, 100, 200] has three. Terms are far apart, because n1 may
start elections of its own in between.

Each test belongs to the chapter of the tutorial after which its rule can be seen. The tests go from
basic to subtle, because one bug can fail several, and only the first failure is shown in full.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from workbench.clock import now
from workbench.conformance.adapter import FIELDS
from workbench.conformance.dialect import MAX_CLIENTS, MIN_TIMEOUT, values_in
from workbench.conformance.peers import NODE, Stopped, refusal
from workbench.conformance.script import NEVER, Script, given

Test = Callable[[Script], Awaitable[None]]
CHAPTERS = {2: "leader election", 3: "replication", 4: "committing", 5: "surviving a crash"}


class Rule(NamedTuple):
    """A rule of Raft, and its test."""

    test: Test
    chapter: int
    section: str
    nodes: int  # the size of the cluster, including n1
    # The other tests of this chapter and the later ones run only if this one passes. They rely on
    # its rule, or on what it learns about the node.
    is_prerequisite: bool
    is_tutorial_bug: bool  # whether the tutorial's own code breaks the rule

    @property
    def name(self) -> str:
        return self.test.__name__.replace("_", "-")

    @property
    def paragraphs(self) -> list[str]:
        """The rule, and then any hints."""
        return [" ".join(text.split()) for text in str(inspect.getdoc(self.test)).split("\n\n")]


RULES: list[Rule] = []


def rule(
    chapter: int,
    section: str,
    nodes: int = 3,
    prerequisite: bool = False,
    tutorial_bug: bool = False,
) -> Callable[[Test], Test]:
    """Adds a test to RULES."""

    def add(test: Test) -> Test:
        RULES.append(Rule(test, chapter, section, nodes, prerequisite, tutorial_bug))
        return test

    return add


# Chapter 2: leader election. A leader sends nothing yet, so only candidates and voters can be seen.


@rule(2, "5.2", prerequisite=True)
async def follower_campaigns(n1: Script) -> None:
    """A follower that hears from no leader starts a new term, and asks every peer for its vote."""
    try:
        await n1.campaigns()
    except Stopped:  # is it a Raft at all?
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
    """A later term clears voted_for."""
    with given():
        await n1.votes_for("n2", term=100)
    await n1.votes_for("n3", term=200, because="n1 has not voted in term 200")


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
        first, second = (await n1.campaigns())["n2"], (await n1.campaigns())["n2"]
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
            previous, last = last, (await n1.campaigns())["n2"]
            waits.append(last.time - previous.time)
            if max(waits) > 1.125 * min(waits):
                return
    text = f"Expected different waits, but all took from {min(waits):.2f} to {max(waits):.2f} s."
    raise Stopped("failed", text)


@rule(2, "5.2")
async def granting_resets_the_timer(n1: Script) -> None:
    """Granting a vote resets the election timer, which gives the candidate time to win.

    Reset it wherever the node grants a vote, and not only if the request has a later term.
    """
    with given():
        await n1.votes_for("n2", term=100)
    again = await n1.request_vote("n2", term=100)
    # A node need not grant the same vote twice. Then only a new term lets it grant another.
    step = 0 if again and again.body["vote_granted"] else 100
    await n1.does_not_campaign_during(lambda: n1.request_vote("n2", term=n1.term + step))


@rule(2, "5.2")
async def refusing_does_not_reset_the_timer(n1: Script) -> None:
    """Refusing a vote does not reset the election timer."""
    with given():
        await n1.votes_for("n2", term=100)
    because = "n1 has voted for n2 in term 100"
    await n1.campaigns_despite(lambda: n1.withholds_vote("n3", term=100, because=because))


# Chapter 3: replication. First, what makes a candidate win.


@rule(3, "5.2", nodes=5, prerequisite=True)
async def majority_wins(n1: Script) -> None:
    """A candidate with the votes of a majority, its own included, leads and sends heartbeats."""
    await n1.wins(voters=["n2", "n3"], followers=[])


@rule(3, "5.3", prerequisite=True)
async def leader_gets_a_reply(n1: Script) -> None:
    """A node replies to each append_entries, whether it accepts or rejects it.

    prev_log_index may lie beyond the end of the node's log.
    """
    await n1.elect(followers=[])  # its own append_entries shows where its log starts
    n1.replied(await n1.append_entries("n2", term=100))
    n1.replied(await n1.append_entries("n2", term=100, prev=[100, 100, 100]))


@rule(3, "5.3", nodes=5, prerequisite=True)
async def leader_replicates(n1: Script) -> None:
    """A leader appends each write to its log with its term, and sends it to every follower."""
    with given():
        await n1.votes_for("n2", term=7000, log=[1, 1, 1])  # such a term stands out in an entry
    await n1.elect(voters=["n3", "n4", "n5"])
    await n1.learn_entries()


@rule(3, "5.2", nodes=4)
async def half_does_not_win(n1: Script) -> None:
    """A majority is more than half of all nodes."""
    with given():
        campaign = await n1.campaigns()
    n1.vote(campaign["n2"])
    await n1.does_not_lead("n1 has only two of four votes")


@rule(3, "5.2")
async def refusals_do_not_count(n1: Script) -> None:
    """A candidate counts only the replies that grant it a vote."""
    with given():
        campaign = await n1.campaigns()
    n1.vote(campaign["n2"], granted=False)
    n1.vote(campaign["n3"], granted=False)
    await n1.does_not_lead("both peers refused their votes")


@rule(3, "5.2", nodes=5)
async def majority_wins_despite_a_refusal(n1: Script) -> None:
    """A refusal in the candidate's own term does not end its campaign."""
    await n1.wins(voters=["n3", "n4"], refusers=["n2"])


@rule(3, "5.2", nodes=5)
async def voter_counts_once(n1: Script) -> None:
    """A vote counts once, even if the network delivers it twice."""
    with given():
        campaign = await n1.campaigns()
    n1.vote(campaign["n2"])
    n1.vote(campaign["n2"])
    await n1.does_not_lead("only n1 and n2 have voted for n1, of five nodes")


@rule(3, "5.2")
async def late_vote_does_not_count(n1: Script) -> None:
    """A vote counts only in the term for which it was requested."""
    with given():
        first = await n1.campaigns()
        await n1.campaigns()
    n1.vote(first["n2"])
    await n1.does_not_lead(f"n2's vote was not for term {n1.term}")


@rule(3, "5.2", nodes=5)
async def votes_do_not_carry_over(n1: Script) -> None:
    """Each election starts without the votes of the one before."""
    with given():
        n1.vote((await n1.campaigns())["n2"])
        n1.vote((await n1.campaigns())["n3"])
    await n1.does_not_lead(f"only n1 and n3 have voted for n1 in term {n1.term}, of five nodes")


@rule(3, "5.1")
async def deposed_candidate_does_not_win(n1: Script) -> None:
    """A candidate that sees a later term becomes a follower, and counts no more votes."""
    with given():
        campaign = await n1.campaigns()
    n1.vote(campaign["n2"], granted=False, term=100)
    await n1.assume_handled()
    n1.vote(campaign["n3"])
    await n1.does_not_lead("n1's election ended when it saw term 100")


# Following a leader


@rule(3, "5.3")
async def follower_appends(n1: Script) -> None:
    """A follower adopts the leader's term, and appends entries as they are, each with its term."""
    await n1.accepts("n2", term=200, entries=[100, 100], because="they start an empty log")
    await n1.accepts("n2", term=200, prev=[100, 100], entries=[100], because="they continue it")
    await n1.has_log([100, 100, 100], because="n1 has accepted three entries of term 100")


@rule(3, "5.2")
async def candidate_follows_the_winner(n1: Script) -> None:
    """A candidate accepts the leader of its own term."""
    with given():
        await n1.campaigns()
    await n1.accepts("n2", term=n1.term, because=f"n2 has won the election of term {n1.term}")


@rule(3, "5.2", nodes=5)
async def voter_follows_the_winner(n1: Script) -> None:
    """A node accepts the leader of its term, even if it has voted for another candidate."""
    with given():
        await n1.votes_for("n3", term=100)
    await n1.accepts("n2", term=100, because="n2 has won term 100 without n1's vote")


@rule(3, "5.1")
async def stale_leader_is_rejected(n1: Script) -> None:
    """An append_entries of an earlier term is rejected, and the reply has the current term."""
    with given():
        await n1.accepts("n2", term=200)
    await n1.rejects("n3", term=100, entries=[100], because="n1 is in term 200")
    await n1.has_log([], because="n1 has rejected the only entry that it was sent")


@rule(3, "5.3")
async def gap_is_rejected(n1: Script) -> None:
    """A follower rejects entries if it has no entry at prev_log_index."""
    await n1.rejects("n2", term=100, prev=[100], entries=[100], because="n1's log is empty")
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    for prev in [100, 100], [100, 100, 100]:
        await n1.rejects("n2", term=100, prev=prev, entries=[100], because="n1 has only one entry")
    await n1.has_log([100], because="n1 has accepted one entry, and rejected the others")


@rule(3, "5.3", nodes=5)
async def wrong_previous_term_is_rejected(n1: Script) -> None:
    """A follower rejects entries if its entry at prev_log_index does not have prev_log_term."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.rejects("n3", term=200, prev=[200], entries=[200], because="n1's entry has term 100")


@rule(3, "5.3", nodes=5)
async def earlier_previous_term_is_rejected(n1: Script) -> None:
    """The terms at prev_log_index must be equal. A later one in the follower's log is no match."""
    with given():
        await n1.accepts("n2", term=200, entries=[100, 200, 200])
    because = "n1's second entry has term 200"
    await n1.rejects("n3", term=300, prev=[100, 100], entries=[300], because=because)


@rule(3, "5.3", nodes=5)
async def heartbeat_is_checked(n1: Script) -> None:
    """A heartbeat is rejected too, if the entry before it does not match."""
    await n1.rejects("n2", term=200, prev=[100], because="n1's log is empty")
    with given():
        await n1.accepts("n2", term=200, entries=[100])
    await n1.rejects("n3", term=300, prev=[150], because="n1's entry has term 100")


@rule(3, "5.3", nodes=5)
async def conflict_truncates(n1: Script) -> None:
    """If a new entry has another term than the follower's at its index, the follower deletes that
    entry and all after it.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100, 100])
    await n1.accepts("n3", term=200, prev=[100], entries=[200], because="the first entry matches")
    await n1.has_log([100, 200], because="n3's entry replaces the second and the third")
    await n1.accepts("n4", term=300, prev=[100], entries=[300], because="the first entry matches")
    await n1.rejects("n3", term=400, prev=[100, 200], because="n4's entry has replaced the second")


@rule(3, "5.3", nodes=5)
async def any_conflict_truncates(n1: Script) -> None:
    """A conflict may be at any entry of a message, and the follower's term may be the later one."""
    with given():
        await n1.accepts("n2", term=200, entries=[100, 200, 200, 200])
    await n1.accepts("n3", term=300, entries=[100, 100, 300], because="they start the log")
    because = "n3's entries have replaced all but the first"
    await n1.rejects("n3", term=300, prev=[100, 100, 300, 300], because=because)
    await n1.accepts("n3", term=300, prev=[100, 100, 300], because=because)
    await n1.accepts("n3", term=300, prev=[100, 100], entries=[300], because=because)
    await n1.has_log([100, 100, 300], because=because)


@rule(3, "5.3")
async def resent_entries_are_not_appended_again(n1: Script) -> None:
    """A follower appends only those entries of a message that it does not have yet."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
    await n1.accepts("n2", term=100, entries=[100, 100], because="n1 has these entries")
    await n1.rejects("n2", term=100, prev=[100, 100, 100], because="n1 got the same two twice")
    await n1.accepts("n2", term=100, prev=[100], entries=[100, 100], because="n1 has the first")
    await n1.has_log([100, 100, 100], because="n2 has sent only three different entries")


@rule(3, "5.3", nodes=5)
async def rejection_keeps_earlier_entries(n1: Script) -> None:
    """A mismatch at prev_log_index says nothing about the entries before it, so they stay."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
        await n1.rejects("n3", term=200, prev=[100, 200], because="n1's second entry has term 100")
    await n1.accepts("n3", term=200, prev=[100], because="n1 has accepted that first entry")


@rule(3, "5.3", tutorial_bug=True)
async def late_message_deletes_nothing(n1: Script) -> None:
    """Only a conflict deletes entries. A late or repeated append_entries changes nothing.

    The follower has acknowledged the later entries, so the leader may have committed them.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100, 100])
    await n1.accepts("n2", term=100, prev=[100], entries=[100], because="n1 has these entries")
    await n1.accepts("n2", term=100, prev=[100], because="n1 has the previous entry")
    await n1.has_log([100, 100, 100], because="the late messages conflict with no entry")


@rule(3, "5.3", nodes=5)
async def follower_reports_only_what_matches(n1: Script) -> None:
    """If a follower's reply has a match_index, that is the end of the leader's message.

    It is not the end of the follower's log, which may go on with entries that the leader lacks.
    """
    with given():
        first = n1.replied(await n1.append_entries("n2", term=100, entries=[100, 100]))
        if not first.body["success"] or first.body.get("match_index") is None:
            return
        second = n1.replied(await n1.append_entries("n2", 100, prev=[100, 100], entries=[100]))
        third = n1.replied(await n1.append_entries("n3", term=200, prev=[100]))
    origin = first.body["match_index"] - 2
    if second.body["success"] and second.body.get("match_index") != origin + 3:
        raise n1.violation(f"Expected match_index={origin + 3}: one more entry matches.", second)
    if third.body["success"] and (third.body.get("match_index") or origin) > origin + 1:
        text = f"Expected match_index={origin + 1}: n3 may have only the first entry."
        raise n1.violation(text, third)
    if origin != (start := n1.dialect.log_start.at) and not n1.adapter.path:
        raise refusal(
            f"The peers would send match_index={start + 2}, the index of the message's last entry. "
            "If n1 means something else by it, have an adapter's to_node change theirs.",
            first,
        )


@rule(3, "5.3")
async def follower_appends_no_request(n1: Script) -> None:
    """Only a leader puts a client's request into its log. Any other node forwards or rejects it."""
    n1.write()
    with given():
        await n1.accepts("n2", term=100)
        await n1.accepts("n2", term=100, entries=[100])
    n1.write()
    await n1.has_log([100], because="n1 has never been the leader, and n2 has sent it one entry")


@rule(3, "5.2")
async def new_role_keeps_the_vote(n1: Script) -> None:
    """Only a new term clears voted_for. Becoming a follower does not."""
    with given():
        await n1.campaigns()
        await n1.accepts("n2", term=n1.term)
    await n1.refuses("n3", term=n1.term, because=f"n1 voted for itself in term {n1.term}")


@rule(3, "5.2")
async def follower_keeps_its_vote(n1: Script) -> None:
    """Only a new term clears voted_for. Hearing from the leader of the same term does not."""
    with given():
        await n1.votes_for("n2", term=100)
        await n1.accepts("n2", term=100)
    await n1.refuses("n3", term=100, because="n1 has voted for n2 in term 100")


@rule(3, "5.2")
async def leader_keeps_its_vote(n1: Script) -> None:
    """A leader has voted for itself in its term, so it refuses a rival's late request."""
    await n1.elect(voters=["n2"])
    await n1.refuses("n3", term=n1.term, because=f"n1 voted for itself in term {n1.term}")


@rule(3, "5.2")
async def stepping_down_keeps_the_vote(n1: Script) -> None:
    """A leader that steps down for lack of replies stays in its term, and so keeps its vote."""
    await n1.elect(voters=["n2"], followers=[])
    term, because = n1.term, f"n1 voted for itself in term {n1.term}"
    await n1.repeat_until_campaign(
        lambda: n1.withholds_vote("n3", term, because=because), n1.patience
    )


@rule(3, "5.2")
async def heartbeat_resets_the_timer(n1: Script) -> None:
    """A follower starts no election while it hears from its leader."""
    await n1.does_not_campaign_during(lambda: n1.append_entries("n2", term=100))


@rule(3, "5.2")
async def winner_ends_the_campaign(n1: Script) -> None:
    """A candidate that hears from the leader of its own term starts no further election."""
    with given():
        await n1.campaigns()
    await n1.does_not_campaign_during(lambda: n1.append_entries("n2", term=n1.term))


@rule(3, "5.2")
async def rejected_entries_reset_the_timer(n1: Script) -> None:
    """Any message from the current leader resets the election timer, even one that is rejected."""
    await n1.does_not_campaign_during(lambda: n1.append_entries("n2", 100, prev=[50], entries=[50]))


@rule(3, "5.2")
async def stale_leader_does_not_reset_the_timer(n1: Script) -> None:
    """The leader of an earlier term does not reset the election timer."""
    with given():
        await n1.accepts("n2", term=200)
    await n1.campaigns_despite(lambda: n1.append_entries("n3", term=100))


# The election restriction: a leader must have every committed entry, so logs decide votes.


async def give_log(n1: Script, log: list[int]) -> None:
    """n2 replicates a log to n1, and then falls silent until n1 has no leader any more."""
    with given():
        await n1.accepts("n2", term=log[-1], entries=log)
        await n1.campaigns()


@rule(3, "5.4.1", nodes=5)
async def shorter_log_is_refused(n1: Script) -> None:
    """If two logs end in the same term, the longer one is more up to date."""
    await give_log(n1, [100, 100])
    for _ in range(2):  # the second time, the term is not new
        await n1.refuses("n3", term=200, log=[100], because="n3's log is shorter than n1's")
    await n1.votes_for("n4", term=200, log=[100, 100], because="n4's log equals n1's")
    await n1.votes_for("n2", term=300, log=[100, 100, 100], because="n2's log is longer than n1's")


@rule(3, "5.4.1", nodes=5)
async def earlier_last_term_is_refused(n1: Script) -> None:
    """A log that ends in an earlier term is less up to date, however long it is."""
    await give_log(n1, [90, 200])  # as text, 90 would be the greater
    await n1.refuses("n3", term=300, log=[90, 90, 90], because="n1's log ends in term 200")


@rule(3, "5.4.1", nodes=5)
async def later_last_term_gets_the_vote(n1: Script) -> None:
    """A log that ends in a later term is more up to date, however short it is."""
    await give_log(n1, [100, 100, 100])
    await n1.votes_for("n3", term=300, log=[100, 200], because="n1's log ends in term 100")


@rule(3, "5.2", tutorial_bug=True)
async def hopeless_candidate_does_not_reset_the_timer(n1: Script) -> None:
    """A candidate that is refused does not reset the election timer, even with a later term.

    Otherwise a node that cannot win keeps those that can from ever campaigning. Check whether
    becoming a follower resets the timer; only a deposed leader needs that.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    because = "n3's log is empty, and n1's is not"
    await n1.campaigns_despite(lambda: n1.withholds_vote("n3", n1.term + 100, because=because))


# Leading


@rule(3, "5.2")
async def leader_sends_heartbeats(n1: Script) -> None:
    """A leader sends heartbeats to every follower, more often than an election timeout.

    It starts no election itself while the followers reply.
    """
    await n1.elect()
    n1.relies_on_timing = True  # late replies may make a leader give up
    end = now() + n1.patience
    while now() < end and not n1.unexpected_campaign():
        await n1.sends_heartbeats()
    await n1.never(lambda: filter(None, [n1.unexpected_campaign()]), "request_vote", "n1 leads")


@rule(3, "5.2", tutorial_bug=True)
async def heartbeats_while_one_is_behind(n1: Script) -> None:
    """While a leader resends entries to one follower, the others still get heartbeats.

    Keep the time of the last message for each follower, or send heartbeats on a timer of their own.
    """
    await n1.elect(followers=["n2"])
    with given():
        await n1.replicates(n1.write(), "n2")
    for _ in range(3):
        await n1.sends_to("n2")


@rule(3, "5.3", nodes=5)
async def new_role_keeps_the_log(n1: Script) -> None:
    """A node deletes no entry when it wins or loses the leadership, even an uncommitted one."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=[])
    await n1.accepts("n2", term=200, prev=[100], because="n1 has acknowledged that entry")


@rule(3, "5.3", nodes=5)
async def leader_backs_up(n1: Script) -> None:
    """After a rejection, a leader sends earlier entries, until the follower's log matches."""
    with given():
        await n1.accepts("n2", term=200, entries=[100, 200, 200])
    n1.logs["n3"] = [100, 100, 100, 100]
    await n1.elect()
    await n1.replicates(n1.write(), "n2", "n3", "n4")  # n4's log is empty


@rule(3, "5.3")
async def leader_names_the_previous_entry(n1: Script) -> None:
    """prev_log_index and prev_log_term name the leader's entry just before the ones it sends."""
    with given():
        await n1.accepts("n2", term=200, entries=[100, 200])
    await n1.elect()
    n1.write()
    terms = {1: 100, 2: 200}
    await n1.never(
        lambda: (
            append
            for append in n1.appends
            if append.prev_index
            and append.body["prev_log_term"] != terms.get(append.prev_index, n1.term)
        ),
        "such prev_log_term",
        f"n1's log has one entry of term 100, one of term 200, and then those of term {n1.term}",
    )


@rule(3, "5.3")
async def leader_sends_entries_as_they_are(n1: Script) -> None:
    """A leader sends each entry with the index and the term that it has in the leader's log."""
    with given():
        await n1.accepts("n2", term=200, entries=[100, 200])
    await n1.elect()
    with given():
        await n1.replicates(n1.write(), "n3")
    for append in n1.appends:
        terms = [*map(n1.dialect.term_of, append.body["entries"])]
        expected = [100, 200, *[n1.term] * append.last_index][append.prev_index : append.last_index]
        if any(term not in (other, None) for term, other in zip(terms, expected, strict=True)):
            raise n1.violation(f"Expected entries with the terms {expected}.", append)


@rule(3, "5.3")
async def next_index_advances(n1: Script) -> None:
    """After a success, next_index moves past the entries that the follower has accepted."""
    await n1.elect()
    first = await n1.replicates(n1.write(), "n2")
    # Sending the whole log each time works too, unless the size of a message is limited.
    while len(n1.requests) < MAX_CLIENTS - 20:
        await n1.replicates(n1.write(), "n2")
        if any(append.dest == "n2" and append.prev_index >= first for append in n1.appends):
            return


@rule(3, "5.3", tutorial_bug=True)
async def next_index_stays_in_range(n1: Script) -> None:
    """Several rejections of the same entries move next_index back once, not once for each.

    Compute it from the request that was rejected, and never let it pass the start of the log.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=["n2"])
    write = n1.write()
    await n1.wait(lambda: len(n1.unanswered) >= 4, NEVER)
    n1.answers = lambda append: True
    n1.release("n3")
    await n1.replicates(write, "n3")


@rule(3, "5.3")
async def lost_entries_are_resent(n1: Script) -> None:
    """A leader retries until the follower has the entries, however many messages were lost."""
    await n1.elect(followers=["n2"])
    for _ in range(16):
        write = n1.write()
        await n1.pause(0.25)
    n1.answers = lambda append: True
    await n1.replicates(write, "n3")


@rule(3, "5.1")
async def later_leader_deposes(n1: Script) -> None:
    """A leader that sees a later term in a request becomes a follower."""
    await n1.elect()
    await n1.accepts("n2", term=100, because="n2 leads a later term")
    await n1.has_stepped_down("n2 is the leader of term 100")


@rule(3, "5.1")
async def later_candidate_deposes(n1: Script) -> None:
    """A leader that adopts a candidate's later term becomes a follower."""
    await n1.elect()
    reply = await n1.request_vote("n2", term=100)
    if reply and reply.term == 100:  # it may also ignore the candidate (section 6)
        await n1.has_stepped_down("n1 has moved to term 100, which it has not won")


@rule(3, "5.1")
async def refused_candidate_deposes(n1: Script) -> None:
    """A leader that adopts a later term becomes a follower, even if it refuses the candidate."""
    await n1.elect()
    with given():
        await n1.replicates(n1.write(reaching=["n2"]), "n2")
    reply = await n1.request_vote("n3", term=100)
    if reply and reply.term == 100:
        await n1.has_stepped_down("n1 has moved to term 100, which it has not won")


@rule(3, "5.1")
async def late_refusal_wins_no_term(n1: Script) -> None:
    """A leader that adopts a later term from a late reply to its request_vote stops leading."""
    campaign = await n1.elect(voters=["n2"], followers=["n2"])
    n1.vote(campaign["n3"], granted=False, term=100)
    await n1.never(
        lambda: (append for append in n1.appends if append.term == 100),
        "append_entries of term 100",
        "n1 has not won that term",
    )


@rule(3, "5.1")
async def stale_message_does_not_depose(n1: Script) -> None:
    """A request from an earlier term changes nothing, so a leader goes on leading."""
    with given():
        await n1.votes_for("n3", term=100)
    await n1.elect(voters=["n2"])
    n1.send("n3", n1.vote_request("n3", term=100))
    n1.send("n3", n1.append_request("n3", term=100))
    await n1.pause()
    await n1.replicates(n1.write(), "n2")


@rule(3, "5.1")
async def late_reply_keeps_the_term(n1: Script) -> None:
    """A node's term never decreases, whatever the term of a reply."""
    await n1.elect(followers=[])
    with given():
        await n1.accepts("n2", term=100)
    n1.answer(n1.appends[0])
    await n1.pause()
    await n1.rejects("n3", term=50, because="n1 is in term 100")


@rule(3, "5.1")
async def later_term_in_a_reply_deposes(n1: Script) -> None:
    """A leader that sees a later term in a reply becomes a follower."""
    await n1.elect(followers=["n3"])
    with given():
        append = await n1.sends_to("n2")
    n1.depose(append, term=100)
    await n1.has_stepped_down("n2's reply has told n1 of term 100, which n1 has not won")


@rule(3, "5.2")
async def deposed_leader_campaigns(n1: Script) -> None:
    """A leader that has stepped down has an election timer again."""
    await n1.elect(followers=["n3"])
    with given():
        n1.depose(await n1.sends_to("n2"), term=100)
    await n1.campaigns()


async def lead_and_lose(n1: Script, acknowledged_by: list[str]) -> None:
    """n1 leads, and sends two writes to n2. Then n3 leads term 100, and replaces them with one."""
    await n1.elect()
    writes = [n1.write(reaching=acknowledged_by) for _ in range(2)]
    with given():
        for write in writes:
            await (n1.replicates(write, "n2") if acknowledged_by else n1.passes_on(write))
        await n1.pause()
        await n1.accepts("n3", term=100, entries=[100])


@rule(3, "5.3", nodes=5)
async def next_index_is_reset(n1: Script) -> None:
    """Each time a node becomes leader, next_index starts at the end of its log."""
    await lead_and_lose(n1, acknowledged_by=["n2"])
    await n1.wins(followers=["n3", "n4"])
    await n1.sends_to("n2")  # n2's old next_index lies beyond the end of the log


# Chapter 4: committing. An entry is committed once no later leader can lack it.


@rule(4, "5.3", nodes=5)
async def majority_commits(n1: Script) -> None:
    """Once a majority has an entry, the leader commits it, applies it, and replies."""
    await n1.elect(followers=["n2", "n3"])
    await n1.succeeds(write := n1.write(), because="three of five nodes have the entry")
    await n1.reads(write.value, because="that write has succeeded")


@rule(4, "5.3", nodes=4)
async def half_does_not_commit(n1: Script) -> None:
    """A leader applies an entry and replies only once more than half of all nodes have it."""
    await n1.elect()
    await n1.does_not_succeed(n1.write(reaching=["n2"]), "only two of four nodes have the entry")


@rule(4, "5.3")
async def leader_announces_the_commit(n1: Script) -> None:
    """leader_commit is the leader's commit index, so that followers know what they may apply."""
    await n1.elect()
    with given():
        index = await n1.replicates(write := n1.write(), "n2", "n3")
    first = next(append for append in n1.appends if append.index_of(write))
    if first.commit_index >= index:
        raise Stopped("failed", "Expected a lower leader_commit: only n1 has the entry.", first)
    what = "an append_entries whose leader_commit covers the write"
    await n1.expect(lambda: any(append.commit_index >= index for append in n1.appends), what)


@rule(4, "5.3")
async def entries_apply_once_and_in_order(n1: Script) -> None:
    """A node applies each committed entry once, in the order of the log."""
    await n1.elect()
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
        await n1.succeeds(first := n1.write(), because="all nodes have the entry")
        await n1.succeeds(second := n1.write(), because="all nodes have the entry")
    cas = n1.cas(after=first)
    await n1.expect(lambda: n1.replies_to(cas), "a reply to the cas")
    await n1.reads(second.value, because=f"the cas expected {first.value}")


@rule(4, "5.3", nodes=5)
async def follower_counts_once(n1: Script) -> None:
    """A follower counts once toward a majority, however often it acknowledges an entry."""
    await n1.elect()
    with given():
        await n1.replicates(write := n1.write(reaching=["n2"]), "n2")
    n1.answer(next(append for append in n1.accepted if append.index_of(write)))
    await n1.does_not_succeed(write, "only n1 and n2 have the entry, of five nodes")


@rule(4, "5.3")
async def reply_covers_only_its_request(n1: Script) -> None:
    """A reply acknowledges the entries that its request carried, and none that came later.

    Set match_index from the request's prev_log_index and entries, not from the log's length.
    """
    await n1.elect(followers=[])
    *_, write = (n1.write() for _ in range(30))  # more than may fit in one message
    await n1.wait(lambda: any(append.index_of(n1.requests[0]) for append in n1.appends), NEVER)
    await n1.pause()
    n1.answers = lambda append: not append.index_of(write)
    n1.release("n2", "n3")
    await n1.does_not_succeed(write, "no follower has acknowledged the entry")


@rule(4, "5.3")
async def resent_entry_counts_once(n1: Script) -> None:
    """If a follower acknowledges the same entry in two replies, match_index moves once."""
    await n1.elect()
    first = n1.write(reaching=[])
    await n1.wait(lambda: len(n1.unanswered) >= 6, NEVER)
    second = n1.write(reaching=[])
    await n1.pause()
    n1.answers = lambda append: not append.index_of(second)
    n1.release("n2")
    await n1.does_not_succeed(second, f"n2 has acknowledged only the write of {first.value}")


@rule(4, "5.3")
async def commit_follows_the_majority(n1: Script) -> None:
    """If the logs differ in length, a leader commits only as far as a majority of them reaches.

    Sort the indexes as numbers, and take the lowest among the highest majority.
    """
    await n1.elect()
    with given():
        n1.write()
        await n1.replicates(n1.write(), "n2", "n3")
        n1.answers = lambda append: append.dest == "n2"
        for write in [n1.write() for _ in range(8)]:  # so that n2's index has two digits
            await n1.replicates(write, "n2")
    await n1.passes_on(n1.write(reaching=[]))
    last = n1.write(reaching=[])
    await n1.pause()
    n1.answers = lambda append: not append.index_of(last)
    n1.release("n2")
    await n1.does_not_succeed(last, "only n1 has the entry")


@rule(4, "5.3")
async def rejection_acknowledges_nothing(n1: Script) -> None:
    """A reply with success=false does not move match_index."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=[])
    n1.answers = lambda append: append.dest == "n3" and not n1.matches(append)
    await n1.does_not_succeed(n1.write(), "n3 has only rejected entries, and n2 is silent")


@rule(4, "5.3", nodes=5)
async def match_index_is_reset(n1: Script) -> None:
    """Each time a node becomes leader, match_index starts at zero."""
    await lead_and_lose(n1, acknowledged_by=["n2"])
    await n1.elect(followers=["n3"])
    await n1.does_not_succeed(n1.write(), "n2 has acknowledged nothing in this term")


@rule(4, "5.1", nodes=5)
async def late_reply_acknowledges_nothing(n1: Script) -> None:
    """A leader ignores the reply to a request that it sent in an earlier term."""
    await lead_and_lose(n1, acknowledged_by=[])
    first_term = n1.appends[0].term
    await n1.elect(followers=["n3"])
    write = n1.write()
    await n1.pause()
    n1.answers = lambda append: append.dest == "n3" or append.term == first_term
    n1.release("n2")
    await n1.does_not_succeed(write, f"n2 acknowledged the entries of term {first_term}, not this")


@rule(4, "5.3", nodes=5)
async def follower_applies_only_committed_entries(n1: Script) -> None:
    """A follower applies an entry only once the leader has said that it is committed."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
        await n1.pause()
        (value,) = await n1.accepts("n3", term=200, entries=[200], commit=1)
    await n1.elect()
    await n1.reads(value, because="the entry of term 100 was replaced, and never committed")


async def does_not_commit_the_old_entry(n1: Script) -> None:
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
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=[])
    n1.answers = lambda append: append.dest in ("n2", "n3") and append.last_index <= 1
    n1.release("n2", "n3")
    await n1.wait(lambda: n1.logs["n3"], NEVER)
    await does_not_commit_the_old_entry(n1)


@rule(4, "5.4.2", nodes=5)
async def new_entry_does_not_commit_an_old_one(n1: Script) -> None:
    """The entry that a majority has must be from the leader's term. A newer one is not enough.

    Check the term of the entry that is about to be committed, and not that of the last entry.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=[])
    n1.answers = lambda append: append.dest == "n3" and not n1.matches(append)
    n1.release("n3")
    await n1.wait(lambda: any(a.dest == "n3" and n1.matches(a) for a in n1.unanswered), NEVER)
    await n1.passes_on(n1.write())
    n1.answers = lambda append: append.dest in ("n2", "n3") and append.last_index <= 1
    n1.release("n2", "n3")
    await does_not_commit_the_old_entry(n1)


@rule(4, "8")
async def new_leader_applies_old_entries(n1: Script) -> None:
    """A new leader applies the entries of earlier leaders before it serves a read."""
    with given():
        (value,) = await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=[])
    n1.answers = lambda append: append.dest == "n3"  # n3 lacks the entry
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
        await n1.accepts("n2", term=100, entries=[100])
        for entries in [], [200]:
            because = "n1's entry has term 100"
            await n1.rejects("n3", 200, prev=[200], entries=entries, commit=1, because=because)
        await n1.pause()
        (value,) = await n1.accepts("n3", term=200, entries=[200], commit=1)
    await n1.elect()
    await n1.reads(value, because=f"n3 committed the write of {value}, and not the one it replaced")


@rule(4, "5.3", nodes=5)
async def follower_commits_only_what_matches(n1: Script) -> None:
    """A follower commits no further than the end of the leader's message.

    Beyond that, the follower's log may differ from the leader's. So limit leader_commit to
    prev_log_index plus the number of entries. The tutorial limits it to the size of the log, which
    is safe only while a follower deletes all that follows each message.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
        await n1.accepts("n3", term=200, prev=[100], commit=2)
        await n1.pause()
        (value,) = await n1.accepts("n3", term=200, prev=[100], entries=[200], commit=2)
    await n1.elect()
    await n1.reads(value, because=f"n3 committed the write of {value}, and not the one it replaced")


@rule(4, "8", nodes=5)
async def replaced_write_does_not_succeed(n1: Script) -> None:
    """If another leader's entry replaces a write, its client gets no write_ok."""
    await n1.elect()
    await n1.passes_on(write := n1.write(reaching=[]))
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100], commit=2)
    await n1.does_not_succeed(write, "n2's entries have replaced it")


@rule(4, "8", nodes=5)
async def reply_belongs_to_the_entry(n1: Script) -> None:
    """A leader replies to the client of the entry that it applies, and not to that of its index.

    Another leader may have replaced the entry that this node once put at that index.
    """
    await lead_and_lose(n1, acknowledged_by=[])
    replaced = n1.requests[0]
    await n1.elect()
    with given():
        await n1.succeeds(n1.write(), because="all nodes have the entry")
    if not any(append.index_of(replaced) for append in n1.accepted if append.term == n1.term):
        await n1.does_not_succeed(replaced, "n3's entry has replaced it")


@rule(4, "8", nodes=5)
async def pending_write_does_not_fail(n1: Script) -> None:
    """A deposed leader does not report that a write has failed: a later leader may commit it."""
    await n1.elect()
    with given():
        await n1.replicates(write := n1.write(reaching=["n2"]), "n2")
        await n1.append_entries("n2", term=100, prev=n1.logs["n2"])
    await n1.does_not_fail(write, "n2 has the entry, and is the new leader")


@rule(4, "8", nodes=5)
async def follower_drops_no_request(n1: Script) -> None:
    """A follower forwards a client's request to its leader, or rejects it."""
    with given():
        await n1.votes_for("n3", term=100)
        await n1.accepts("n2", term=100)
    write, end = n1.write(), now() + n1.patience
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
    if await n1.passes_on(write := n1.write()):
        await n1.does_not_fail(write, "n2 may have received the write, even if it does not reply")


@rule(4, "8")
async def follower_relays_the_reply(n1: Script) -> None:
    """A follower that forwards a request as its own passes the leader's reply on to the client."""
    with given():
        await n1.accepts("n2", term=100)
    forwarded = await n1.passes_on(n1.write())
    is_own_write = forwarded and (forwarded.src, forwarded.own_body.get("type")) == (NODE, "write")
    if not (forwarded and is_own_write and forwarded.own_body.get("msg_id") is not None):
        return
    await n1.elect()  # to see whether, as the leader, it would reply to the follower
    if not await n1.serves_forwarded(forwarded):
        return
    with given():
        await n1.accepts("n2", term=200, prev=n1.logs["n2"])
    if forwarded := await n1.passes_on(write := n1.write()):
        n1.send("n2", {"type": "write_ok", "in_reply_to": forwarded.own_body.get("msg_id")})
        await n1.succeeds(write, because="n2 has replied to the write that n1 forwarded")


@rule(4, "8")
async def follower_serves_no_read(n1: Script) -> None:
    """A follower does not answer a read from its own state, which may be out of date."""
    with given():
        await n1.accepts("n2", term=100, entries=[100], commit=1)
    await n1.does_not_succeed(n1.read(), "n2 may have committed later writes")


@rule(4, "8", nodes=5)
async def isolated_leader_serves_no_read(n1: Script) -> None:
    """A leader answers a read only after a majority has replied to messages sent since.

    Put reads in the log, like writes. A lease would rely on clocks, and fails this test.
    """
    await n1.elect()
    with given():
        await n1.succeeds(n1.write(), because="all nodes have the entry")
        n1.answers = lambda append: append.dest == "n2"
        earlier = await n1.sends_to("n3")
    read = n1.read()
    await n1.pause()
    n1.answer(earlier)
    await n1.does_not_succeed(read, "n3, n4 and n5 may have elected another leader before the read")


@rule(4, "5.3", nodes=1, tutorial_bug=True)
async def cluster_of_one_serves(n1: Script) -> None:
    """A node that is alone is a majority, so it elects itself and commits without any reply.

    Count the votes after the node's own, and try to commit after appending an entry.
    """
    await n1.serves_a_write(because="n1 is the whole cluster")


# Chapter 5: surviving a crash. A node saves its state in $MAELSTROM_DATA_DIR before it replies.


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


@rule(5, "5.3", nodes=5)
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
        await n1.succeeds(write := n1.write(), because="two of three nodes have the entry")
    await n1.restart()
    await n1.elect(voters=["n3"], followers=["n3"])
    await n1.reads(write.value, because="that write succeeded before n1 was killed")


@rule(5, "5.3", nodes=5)
async def restart_commits_nothing(n1: Script) -> None:
    """A saved entry may not be committed, so a node does not apply its log when it restarts."""
    with given():
        await n1.accepts("n2", term=100, entries=[100])
        await n1.restart()
        (value,) = await n1.accepts("n3", term=200, entries=[200], commit=1)
    await n1.elect()
    await n1.reads(value, because="the entry of term 100 was replaced, and never committed")


@rule(5, "8")
async def retry_is_applied_once(n1: Script) -> None:
    """A request that arrives twice, with the same client and msg_id, is applied once."""
    await n1.elect()
    with given():
        await n1.succeeds(first := n1.write(), because="all nodes have the entry")
        await n1.succeeds(second := n1.write(), because="all nodes have the entry")
    n1.send(first.client, first.body)
    await n1.wait(lambda: len(n1.replies_to(first)) > 1, NEVER)
    await n1.reads(second.value, because=f"the write of {first.value} was only a retry")


@rule(5, "8")
async def early_retry_is_applied_once(n1: Script) -> None:
    """A request is applied once even if its retry arrives before it is committed.

    Both copies may be in the log, so look for a copy when applying an entry.
    """
    await n1.elect()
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
        await n1.succeeds(first := n1.write(), because="all nodes have the entry")
    msg_id = first.body["msg_id"]
    for client, new_id in (first.client, msg_id + 300), (n1.clients[-1], msg_id):
        await n1.succeeds(write := n1.write_as(client, new_id), because="it is a new request")
        await n1.reads(write.value, because="that write was a new request")

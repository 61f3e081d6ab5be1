"""Chapter 3: replication. First, what makes a candidate win."""

from __future__ import annotations

from workbench.clock import now
from workbench.conformance.dialect import MAX_CLIENTS
from workbench.conformance.peers import Append, refusal
from workbench.conformance.rules.rule import rule
from workbench.conformance.script import Script, given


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
    """A candidate accepts the leader of its own term or of a later one, and appends its entries."""
    log: list[int] = []
    for step in 0, 100:
        with given():
            await n1.campaigns()
        term = n1.term + step
        await n1.accepts("n2", term, log, entries=[term], because=f"n2 has won term {term}")
        log.append(term)
        await n1.accepts("n2", term, prev=log, because="n1 has acknowledged that entry")


@rule(3, "5.2", nodes=5)
async def voter_follows_the_winner(n1: Script) -> None:
    """A node accepts the leader of its term, even if it has voted for another candidate."""
    with given():
        await n1.votes_for("n3", term=100)
    await n1.accepts("n2", term=100, because="n2 has won term 100 without n1's vote")


@rule(3, "5.2")
async def silent_leader_is_replaced(n1: Script) -> None:
    """A follower starts an election once its leader falls silent.

    The election timer must run after every append_entries, also if that has raised the node's term
    or ended its campaign.
    """
    for step in 100, 0:
        await n1.append_entries("n2", term=n1.term + step)
        await n1.campaigns()


@rule(3, "5.1")
async def stale_leader_is_rejected(n1: Script) -> None:
    """A follower or a candidate rejects an earlier term's leader, and replies with its own term."""
    with given():
        await n1.accepts("n2", term=200)
    await n1.rejects("n3", term=100, entries=[100], because="n1 is in term 200")
    await n1.has_log([], because="n1 has rejected the only entry that it was sent")
    await n1.does_not_follow("n2", term=200)  # by now, n1 is a candidate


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


@rule(3, "5.3")
async def resent_entries_are_not_appended_again(n1: Script) -> None:
    """A follower appends only those entries of a message that it does not have yet."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
    await n1.accepts("n2", term=100, entries=[100, 100], because="n1 has these entries")
    await n1.rejects("n2", term=100, prev=[100, 100, 100], because="n1 got the same two twice")
    await n1.accepts("n2", term=100, prev=[100], entries=[100, 100], because="n1 has the first")
    await n1.has_log([100, 100, 100], because="n2 has sent only three different entries")


@rule(3, "5.3", nodes=7)  # of five nodes, too few would vote for n4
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


@rule(3, "5.3", nodes=5)
async def rejection_keeps_earlier_entries(n1: Script) -> None:
    """A mismatch at prev_log_index says nothing about the entries before it, so they stay."""
    with given():
        await n1.accepts("n2", term=100, entries=[100, 100])
        await n1.rejects("n3", term=200, prev=[100, 200], because="n1's second entry has term 100")
    await n1.accepts("n3", term=200, prev=[100], because="n1 has accepted that first entry")


@rule(3, "5.3", tutorial_fails=True)
async def late_message_deletes_nothing(n1: Script) -> None:
    """Only a conflict deletes entries. A late or repeated append_entries changes nothing.

    The follower has acknowledged the later entries, so the leader may have committed them. Two
    entries conflict if their own terms differ, whatever the term of the request.
    """
    with given():
        await n1.accepts("n2", term=200, entries=[100, 100, 200, 200])
    await n1.accepts("n2", term=200, prev=[100], entries=[100, 200], because="n1 has these entries")
    await n1.accepts("n2", term=200, prev=[100], because="n1 has the previous entry")
    await n1.has_log([100, 100, 200, 200], because="the late messages conflict with no entry")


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

    start = n1.dialect.log_start.at
    if origin != start and not n1.adapter.path:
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
    for _ in range(2):  # the second time, n1 is a candidate
        n1.write()
        await n1.has_log([100], because="n1 has never been the leader, and n2 has sent one entry")


@rule(3, "5.2", nodes=5)
async def new_role_keeps_the_vote(n1: Script) -> None:
    """Only a new term clears voted_for. Becoming a follower does not."""
    with given():
        await n1.campaigns()
        await n1.accepts("n2", term=n1.term)
    await n1.keeps_its_vote("n3", because=f"n1 voted for itself in term {n1.term}")


@rule(3, "5.2")
async def follower_keeps_its_vote(n1: Script) -> None:
    """Only a new term clears voted_for. Hearing from the leader of the same term does not."""
    with given():
        await n1.votes_for("n2", term=100)
        await n1.accepts("n2", term=100)
    await n1.keeps_its_vote("n3", because="n1 has voted for n2 in term 100")


@rule(3, "5.2")
async def leader_keeps_its_vote(n1: Script) -> None:
    """A leader has voted for itself in its term, so it refuses a rival's late request."""
    await n1.elect(voters=["n2"])
    await n1.refuses("n3", term=n1.term, because=f"n1 voted for itself in term {n1.term}")


@rule(3, "5.2")
async def stepping_down_keeps_the_vote(n1: Script) -> None:
    """A leader that steps down for lack of replies stays in its term, and so keeps its vote."""
    await n1.elect(voters=["n2"], followers=[])
    await n1.keeps_its_vote("n3", because=f"n1 voted for itself in term {n1.term}")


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


@rule(3, "5.2", tutorial_fails=True)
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


@rule(3, "5.2", tutorial_fails=True)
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
    await n1.retry_while_refused(n1.write())
    inherited_terms = {1: 100, 2: 200}  # by index

    def has_wrong_term(append: Append) -> bool:
        expected = inherited_terms.get(append.prev_index, n1.term)
        return append.prev_index > 0 and append.body["prev_log_term"] != expected

    await n1.never(
        lambda: filter(has_wrong_term, n1.appends),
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
        log = [100, 200] + [n1.term] * append.last_index
        expected = log[append.prev_index : append.last_index]
        for entry, term in zip(append.body["entries"], expected, strict=True):
            if n1.dialect.term_of(entry) not in (term, None):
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


@rule(3, "5.3", tutorial_fails=True)
async def next_index_stays_in_range(n1: Script) -> None:
    """Several rejections of the same entries move next_index back once, not once for each.

    Compute it from the request that was rejected, and never let it pass the start of the log.
    """
    with given():
        await n1.accepts("n2", term=100, entries=[100])
    await n1.elect(followers=["n2"])
    write = n1.write()
    await n1.retry_while_refused(write)
    await n1.wait(lambda: len(n1.unanswered) >= 4, n1.watch_time)
    n1.answers = lambda append: True
    n1.release("n3")
    await n1.replicates(write, "n3")


@rule(3, "5.3")
async def lost_entries_are_resent(n1: Script) -> None:
    """A leader retries until the follower has the entries, however many messages were lost."""
    await n1.elect(followers=["n2"])
    await n1.retry_while_refused(n1.write())
    for _ in range(16):
        write = n1.write()
        await n1.pause(0.25)
    n1.answers = lambda append: True
    await n1.replicates(write, "n3")


@rule(3, "5.1")
async def later_leader_deposes(n1: Script) -> None:
    """A leader that sees a later term in a request becomes a follower."""
    await n1.elect()
    log = await n1.cut_off("n2", "n3")
    await n1.accepts("n2", term=100, prev=log, because="n2 leads a later term")
    await n1.has_stepped_down("n2 is the leader of term 100")


@rule(3, "5.1")
async def later_candidate_deposes(n1: Script) -> None:
    """A leader that adopts a candidate's later term becomes a follower."""
    await n1.elect()
    log = await n1.cut_off("n2")
    reply = await n1.request_vote("n2", term=100, log=log)
    if reply and reply.term == 100:  # it may also ignore the candidate (section 6)
        await n1.has_stepped_down("n1 has moved to term 100, which it has not won")


@rule(3, "5.1")
async def refused_candidate_deposes(n1: Script) -> None:
    """A leader that adopts a later term becomes a follower, even if it refuses the candidate."""
    await n1.elect()
    with given():
        await n1.replicates(n1.write(reaching=["n2"]), "n2")
    log = await n1.cut_off("n3")
    reply = await n1.request_vote("n3", term=100, log=log)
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
    """A leader rejects a request from an earlier term, and goes on leading."""
    with given():
        await n1.votes_for("n3", term=100)
    await n1.elect(voters=["n2"])
    await n1.withholds_vote("n3", term=100, because=f"n1 is in term {n1.term}")
    await n1.does_not_follow("n3", term=100)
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
        append = await n1.sends_to("n2")
        n1.depose(append, term=100)
    await n1.campaigns()


async def lead_and_lose(n1: Script, length: int, *, is_reply_delayed: bool = False) -> None:
    """n1 leads, and gives n2 at least `length` entries. Then n3 replaces n1's log with one.

    n1 inherits those entries, because a leader that cannot commit may accept few writes or none.
    This takes seven nodes: n1, n2 and n7 have the entries, and so would not vote for n3.
    """

    def completes_the_log(append: Append) -> bool:
        return append.dest == "n2" and n1.matches(append) and append.last_index >= length

    def is_delayed(append: Append) -> bool:
        return is_reply_delayed and completes_the_log(append)

    with given():
        await n1.accepts("n7", term=100, entries=[100] * length)
    n1.logs["n2"] = [100] * (length - 1)
    await n1.elect(followers=[])

    n1.answers = lambda append: append.dest == "n2" and not is_delayed(append)
    n1.release("n2")
    await n1.wait_in_term(lambda: any(map(completes_the_log, n1.appends)))
    await n1.extends_its_log(length)  # n1 may keep count only of the entries of its own term
    await n1.pause()

    old_log = n1.logs["n2"]
    with given():
        await n1.accepts("n3", term=200, entries=[200], commit=1)
    n1.logs["n2"] = old_log  # n3 has reached all the others


@rule(3, "5.3", nodes=7)
async def next_index_is_reset(n1: Script) -> None:
    """Each time a node becomes leader, next_index starts at the end of its log."""
    await lead_and_lose(n1, length=3)
    await n1.wins(followers=["n3", "n4", "n5"])
    await n1.sends_to("n2")  # n2's old next_index lies beyond the end of the log

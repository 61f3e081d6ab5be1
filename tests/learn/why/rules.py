"""Raft's safety rules, each with a mutant that lacks the rule and a scenario that exposes it.

test_mutants.py runs every scenario with and without its rule. pages.py turns the same runs into the
pages of `make why`. "Thesis" is Ongaro's dissertation.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

import raft
from learn import simple_raft
from learn.why.narration import Invariant
from learn.why.scenario import RaftScenario, ReadResult, Scenario

LOST_WRITE = ReadResult(value=None, acknowledged=1)
REVERTED_WRITE = ReadResult(value=1, acknowledged=2)
FAILED_WRITE = ReadResult(value=1, acknowledged=None)


class Mutant(NamedTuple):
    """An edit that removes a rule from a program. `old` must occur exactly once in its source."""

    old: str
    new: str


@dataclass(frozen=True, kw_only=True)
class SafetyRule:
    """A rule, the text of its page, and the scenario that demonstrates it."""

    slug: str  # the page is <slug>.html; the workbench's diagnostics link to it
    title: str
    statement: str  # the rule, in our own words
    source: str  # where the rule comes from
    # How to remove the rule from each program. The page shows only the first program.
    mutants: dict[ModuleType, Mutant]

    consequence: str  # what can go wrong without the rule, in one sentence
    story: str  # describes the scenario, up to the point where the rule matters
    instead: str  # what the correct program does when the rule matters, in one sentence
    rationale: str  # why the behavior described by `instead` is safe

    script: str  # commands for `Scenario.play`
    violates: Invariant  # the first invariant that the mutant violates
    bad_read: ReadResult = LOST_WRITE  # the result of the last read, on the mutant
    size: int = 3
    elected: bool = True
    # The remaining options apply only to raft.py.
    pre_votes: bool = False
    short_messages: bool = False  # if set, an AppendEntries ends with its first write

    @property
    def program(self) -> ModuleType:
        """The program that the rule's page shows."""
        return next(iter(self.mutants))

    def run(self, folder: Path, program: ModuleType, mutate: bool = False) -> Scenario:
        """Plays the script on a program, or on its mutant. raft.py keeps its files in `folder`."""
        module = load_copy(program, self.mutants[program] if mutate else None)
        if program is raft:
            if self.short_messages:
                vars(module)["MESSAGE_SIZE"] = 1
            scenario: Scenario = RaftScenario(
                folder, module, self.size, self.elected, self.pre_votes
            )
        else:
            scenario = Scenario(module, self.size, self.elected)

        scenario.play(self.script)
        if not mutate:
            scenario.finish()

        violations = [step.violation for step in scenario.steps]
        # Drop the steps after a client first sees an anomaly, so that the page ends there.
        if Invariant.LINEARIZABILITY in violations:
            first_anomaly = violations.index(Invariant.LINEARIZABILITY)
            del scenario.steps[first_anomaly + 1 :]
        return scenario


def load_copy(program: ModuleType, mutant: Mutant | None) -> ModuleType:
    """Returns a private copy of a module, with the mutant's edit applied if there is one."""
    path = Path(str(program.__file__))
    source = path.read_text("utf-8")
    # A mutant loses its assertions, which would stop it before a client sees the anomaly.
    optimize = 1 if mutant else 0
    if mutant:
        count = source.count(mutant.old)
        assert count == 1, f"expected one occurrence in {path}, found {count}: {mutant.old}"
        source = source.replace(mutant.old, mutant.new)

    module = ModuleType(f"copy_of_{program.__name__}")
    module.__file__ = str(path)
    # Register the module, because @dataclass looks up a class's module in sys.modules.
    sys.modules[module.__name__] = module
    exec(compile(source, path, "exec", optimize=optimize), vars(module))
    return module


# Several scripts delay append_entries during an election. That holds back the no-op with which
# raft.py begins a term, and has no effect on simple_raft.py.

ELECTIONS = [
    SafetyRule(
        slug="vote-once",
        title="A server votes at most once per term",
        statement="Within one term, only the first candidate that a server approves gets its vote.",
        source="the Raft paper, section 5.2",
        mutants={
            simple_raft: Mutant('and self.voted_for in (None, request["candidate_id"])', ""),
            raft: Mutant("and self.voted_for in (None, candidate)", ""),
        },
        consequence="One server votes for two candidates, and both win the same term.",
        story="""n1 and n2 cannot reach each other. n1 wins term 1 with its own vote and n3's.
            Unaware of that, n2 also asks n3 for its vote in term 1. Without the rule, n3 grants
            it.""",
        instead="n3 refuses, because it already voted for n1.",
        rationale="n1 remains the only leader of term 1.",
        script="""cut n1 n2, delay append_entries, campaign n1, campaign n2, stop_delaying,
            release, write n1, read n2""",
        violates=Invariant.ELECTION_SAFETY,
        elected=False,
    ),
    SafetyRule(
        slug="majority-vote",
        title="A candidate needs votes from a majority",
        statement="""To become leader, a candidate needs the votes of more than half of all servers,
            its own included.""",
        source="the Raft paper, section 5.2",
        mutants={
            simple_raft: Mutant("return node_count // 2 + 1", "return node_count // 2"),
            raft: Mutant("return node_count // 2 + 1", "return node_count // 2"),
        },
        consequence="Two servers that cannot reach each other both win the same term.",
        story="""n1 and n2 cannot reach each other, and both campaign in term 1. n3 votes for n1,
            and refuses n2. Without the rule, one vote out of three is enough, so each candidate
            wins at once with its own.""",
        instead="n1 waits for a second vote, and n2 never gets one.",
        rationale="""Any two majorities have a server in common, and that server votes only once,
            so each term has at most one leader.""",
        script="""cut n1 n2, delay append_entries, campaign n1, campaign n2, stop_delaying,
            release, write n1, read n2""",
        violates=Invariant.ELECTION_SAFETY,
        elected=False,
    ),
    SafetyRule(
        slug="stale-vote",
        title="Votes from an earlier term do not count",
        statement="""All the votes that elect a candidate must have been cast in the term that it
            wants to lead.""",
        source="the Raft paper, section 5.2",
        mutants={
            simple_raft: Mutant(
                'if request["term"] != self.term:  # ignore a vote', "if False:  # ignore a vote"
            ),
            raft: Mutant("if self.role is role:", "if True:"),
        },
        consequence="A candidate wins with a stale vote from a server that now backs its rival.",
        story="""n2 votes for n1 in term 1, but the vote is delayed. n1 is then cut off, and
            campaigns again in term 2. n2 never sees that request and votes for n3, which wins
            term 2. Now the delayed vote reaches n1. Without the rule, n1 counts it toward
            term 2.""",
        instead="n1 ignores the vote, because it was cast in term 1.",
        rationale="n3 remains the only leader of term 2.",
        script="""delay request_vote_res, campaign n1, stop_delaying, cut n1, campaign n1,
            campaign n3, heal, cut n1 n3, release n2, write n3, read n1""",
        violates=Invariant.ELECTION_SAFETY,
        elected=False,
    ),
    SafetyRule(
        slug="step-down",
        title="A leader steps down when it sees a later term",
        statement="""A leader or a candidate becomes a follower as soon as any message shows it a
            later term.""",
        source="the Raft paper, section 5.1",
        mutants={
            simple_raft: Mutant("None\n            self.become_follower()", "None"),
            raft: Mutant('self.become_follower("saw a later term")', "pass"),
        },
        consequence="A deposed leader adopts its successor's term, which then has two leaders.",
        story="""n1 is leader of term 1 but stalls, so the others elect n2 for term 2. When n1
            resumes, it sends n3 a heartbeat and learns of term 2 from the reply. Without the rule,
            n1 updates its term but remains leader.""",
        instead="n1 steps down as soon as it sees term 2.",
        rationale="n2 remains the only leader of that term.",
        script="cut n1 n2, elect n2, heartbeat n1, write n2, heartbeat n1, read n1",
        violates=Invariant.ELECTION_SAFETY,
    ),
]

REPLICATION = [
    SafetyRule(
        slug="commit-before-reply",
        title="Only committed entries are applied",
        statement="""A leader applies an entry, and replies to its client, only after that entry is
            committed.""",
        source="the Raft paper, section 5.3",
        mutants={
            simple_raft: Mutant(
                "self.last_applied < self.commit_index", "self.last_applied < self.last_index"
            ),
            raft: Mutant(
                "self.last_applied < self.commit_index", "self.last_applied < self.log.last_index"
            ),
        },
        consequence="A leader acknowledges a write that only a minority has, and it is lost.",
        story="""n1 leads a cluster of five, but can reach only n2. A client asks n1 to write x=1.
            Without the rule, n1 applies and acknowledges the write before a majority has it. The
            other three servers then elect n3, which has never seen it.""",
        instead="n1 does not acknowledge x=1, because only two of the five servers have it.",
        rationale="A write that was never acknowledged may safely be lost.",
        script="cut n1 n3 n4 n5, cut n2 n3 n4 n5, write n1, elect n3, read n3",
        violates=Invariant.STATE_MACHINE_SAFETY,
        size=5,
    ),
    SafetyRule(
        slug="stale-term",
        title="Requests from an earlier term are rejected",
        statement="""A request whose term is lower than the receiver's is refused, and changes
            nothing.""",
        source="the Raft paper, section 5.1",
        mutants={
            simple_raft: Mutant('if request["term"] < self.term:', "if False:"),
            raft: Mutant(
                'return {"success": False, "next_index": self.log.last_index + 1}', "pass"
            ),
        },
        consequence="A deposed leader overwrites a committed entry on a follower.",
        story="""n1 is leader of term 1, and its messages with y=1 and y=2 are delayed. The others
            elect n2 for term 2, and n2 commits x=1. Now the delayed messages reach n3. Without the
            rule, n3 replaces x=1 with y=1 and y=2, and later wins an election with n1's vote.""",
        instead="n3 rejects the delayed messages, because term 1 is stale.",
        rationale="It keeps x=1.",
        script="""delay append_entries, write_y n1, write_y n1 2, stop_delaying, cut n1, elect n2,
            write n2, heal, cut n2, release, elect n3, read n3""",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
    SafetyRule(
        slug="log-matching",
        title="New entries must follow a matching entry",
        statement="""Each AppendEntries names the entry that precedes its own. A follower accepts
            the message only if it has that entry, with that term.""",
        source="the Raft paper, section 5.3",
        mutants={
            simple_raft: Mutant(
                'self.log[prev_index]["term"] != request["prev_log_term"]', "False"
            ),
            raft: Mutant(
                "not raft.matches_leader_at(request.prev_log_term, prev_index)",
                "prev_index > raft.log.last_index",
            ),
        },
        consequence="A follower keeps an entry that conflicts with the leader's, and applies it.",
        story="""Only n1 has y=1 and y=2; the others have committed x=1 at index 1. n3 becomes
            leader and sends y=3 for index 2, along with the index and term of the preceding entry:
            index 1, term 2. Without the rule, n1 checks that it has an entry at index 1 but
            ignores the term, so it keeps y=1 there. n1 later becomes leader without x=1.""",
        instead="n1 rejects the message, because its entry at index 1 has term 1.",
        rationale="n3 then backs up, and sends x=1 as well.",
        script="""cut n1, write_y n1, write_y n1 2, elect n2, write n2, elect n3, write_y n3 3,
            heal, heartbeat n3, elect n1, read n1""",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
    SafetyRule(
        slug="no-truncation",
        title="A follower truncates its log only on a conflict",
        statement="""A follower cuts its log off only where the leader sends an entry of another
            term for the same index.""",
        source="the Raft paper, figure 2",
        mutants={
            simple_raft: Mutant(' and self.log[index]["term"] != entry["term"]', ""),
            raft: Mutant("not raft.matches_leader_at(entry.term, prev_index + offset + 1)", "True"),
        },
        consequence="A delayed message makes a follower delete a committed entry.",
        story="""n1 sends y=1, but the message is delayed. Its next message carries both y=1 and
            x=1; n2 appends them, and they are committed. Now the first message reaches n2. Without
            the rule, n2 truncates its log where that message ends. It later becomes leader without
            x=1.""",
        instead="n2 keeps x=1.",
        rationale="""The y=1 in the message matches the one in its log, so there is no conflict
            and nothing to delete.""",
        script="""cut n3, delay append_entries, write_y n1, stop_delaying, write n1, release, heal,
            cut n1, elect n2, read n2""",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
    SafetyRule(
        slug="follower-commit",
        title="A follower commits only entries known to match the leader's",
        statement="""A follower takes over the leader's commit index only as far as the message
            reaches that carries it.""",
        source="the Raft paper, figure 2",
        mutants={
            raft: Mutant("prev_index + len(entries)", "raft.log.last_index"),
        },
        consequence="A follower mistakes its own stale entries for committed ones.",
        story="""n3 has stale entries at indexes 3 and 4, where n1 has committed others, including
            x=1. When the partition heals, n1 sends n3 a heartbeat: a message without entries. It
            names index 2 as the preceding entry, and carries n1's commit index, 5. Index 2 matches,
            but this proves nothing about indexes 3 and 4. Without the rule, n3 marks its stale
            entries as committed. raft.py never rechecks a committed entry, so n3 later becomes
            leader without x=1.""",
        instead="n3 commits only up to index 2, where the message ends.",
        rationale="The next message replaces its entries at indexes 3 and 4.",
        script="""write_y n1, delay append_entries, elect n3, write_y n3 2, stop_delaying,
            end_setup, cut n3, elect n1, write n1, write_y n1 3, heartbeat n1, heartbeat n1, heal,
            heartbeat n1, cut n1, elect n3, read n3""",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
]

LEADER_COMPLETENESS = [
    SafetyRule(
        slug="election-restriction",
        title="Only a candidate with an up-to-date log gets votes",
        statement="""A server votes only for a candidate whose log is no less up to date than its
            own.""",
        source="the Raft paper, section 5.4.1",
        mutants={
            simple_raft: Mutant(
                'and self.is_up_to_date(request["last_log_term"], request["last_log_index"])', ""
            ),
            raft: Mutant("last >= max(self.log.last, self.vote_floor)", "True"),
        },
        consequence="A server that lacks a committed write becomes leader, and the write is lost.",
        story="""n1 commits x=1 by replicating it to n2. n3 misses the write, and then starts an
            election. Without the rule, n2 votes for n3.""",
        instead="n2 refuses to vote for n3.",
        rationale="""A majority has x=1, so any winner needs a vote from a server that has it, and
            that server rejects a candidate that does not.""",
        script="cut n3, write n1, heal, cut n1, elect n3, read n3",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
    SafetyRule(
        slug="term-before-length",
        title="Logs are compared by last term, then by length",
        statement="""Of two logs, the one that ends in the later term is ahead. Length decides only
            between logs that end in one term.""",
        source="the Raft paper, section 5.4.1",
        mutants={
            simple_raft: Mutant(
                '(last_term, last_index) >= (self.log[-1]["term"], self.last_index)',
                "last_index >= self.last_index",
            ),
            raft: Mutant(
                "last >= max(self.log.last, self.vote_floor)",
                "last.log_index >= self.log.last_index",
            ),
        },
        consequence="A server with a long but stale log becomes leader, and a write is lost.",
        story="""Only n1 has y=1 and y=2, both from term 1. The others have committed x=1 in
            term 2. Now n1 asks n3 for its vote. Without the rule, n3 compares only the lengths of
            the logs, and votes for n1.""",
        instead="n3 refuses, because its own last entry has a later term.",
        rationale="""That entry may be committed, and n1 lacks it. n1's extra entries cannot have
            been committed, or the leader of term 2 would have had them.""",
        script="""cut n1, write_y n1, write_y n1 2, elect n2, write n2, heal, cut n2, heartbeat n1,
            elect n1, read n1""",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
    SafetyRule(
        slug="commit-current-term",
        title="A leader counts replicas only for entries from its own term",
        statement="""A majority is enough to commit an entry only if the leader created it in its
            current term. Older entries are committed along with such an entry.""",
        source="the Raft paper, section 5.4.2",
        mutants={
            simple_raft: Mutant(" and is_from_this_term", ""),
            raft: Mutant(" and log[index].term == raft.term", ""),
        },
        consequence="A leader acknowledges an old entry, which a later leader then overwrites.",
        story="""This is figure 8 of the paper, reduced to three servers. Only n1 has x=1 (term 1),
            and only n3 has y=1 (term 2). n1 wins term 3 and replicates x=1 to n2. A majority now
            has x=1, so without the rule n1 commits it. But n3's last entry has a later term, so n3
            can still win n2's vote and overwrite x=1.""",
        instead="n1 does not commit x=1, because it is from term 1.",
        rationale="""It waits until a majority also has an entry from term 3, after which n3 could
            no longer win. Here that never happens, and n3 overwrites x=1.""",
        script="""cut n1, write n1, delay append_entries, elect n3, cut n3, write_y n3, heal,
            cut n3, stop_delaying, heartbeat n1, delay append_entries, elect n1, release n1,
            stop_delaying, heal, cut n1, heartbeat n3, elect n3, read n3""",
        violates=Invariant.STATE_MACHINE_SAFETY,
        short_messages=True,
    ),
]

PERSISTENCE = [
    SafetyRule(
        slug="vote-persisted",
        title="The vote survives a restart",
        statement="A server keeps its vote on disk, and reads it back when it restarts.",
        source="the Raft paper, figure 2",
        mutants={raft: Mutant("HardState(self.term, self.voted_for", "HardState(self.term, None")},
        consequence="A restarted server votes a second time, and two candidates win the same term.",
        story="""n1 and n3 cannot reach each other. n1 wins term 1 with n2's vote. n2 restarts, and
            n3 then asks for its vote in term 1. Without the rule, n2 has forgotten that it voted,
            and votes for n3.""",
        instead="n2 refuses, because it has read its vote for n1 back from disk.",
        rationale="n1 remains the only leader of term 1.",
        script="""cut n1 n3, delay append_entries, campaign n1, stop_delaying, kill n2, start n2,
            campaign n3, release, write n1, read n3""",
        violates=Invariant.ELECTION_SAFETY,
        elected=False,
    ),
    SafetyRule(
        slug="term-persisted",
        title="The term survives a restart",
        statement="A server keeps its term on disk, and reads it back when it restarts.",
        source="the Raft paper, figure 2",
        mutants={raft: Mutant("HardState(self.term,", "HardState(0,")},
        consequence="Restarted servers reuse an old term, and elect a second leader for it.",
        story="""n1 is leader of term 1 and is cut off from the others, which then restart. Without
            the rule, they come back in term 0. Term 1 looks new to them, so they vote again and
            elect n2, which appends a second term-1 no-op at index 2.""",
        instead="n2 and n3 read term 1 back from disk.",
        rationale="n2 therefore wins term 2, and n1 steps down when it sees that term.",
        script="""cut n1, kill n2 n3, start n2 n3, elect n2, write n2, heal, cut n1 n2,
            heartbeat n1, read n1""",
        violates=Invariant.ELECTION_SAFETY,
    ),
    SafetyRule(
        slug="persist-before-send",
        title="State is saved before any message is sent",
        statement="""A server writes its term, its vote and its log to disk before it sends a
            message that depends on them.""",
        source="the Raft paper, figure 2",
        mutants={
            raft: Mutant(
                "later\n        self.save()", "later\n        self.node.after(TICK, self.save)"
            ),
        },
        consequence="A server acknowledges an entry and crashes before saving it, so it is lost.",
        story="""n2 acknowledges x=1, so n1 commits it and replies to the client. Then both crash,
            and only n2 restarts. Without the rule, n2 sent its acknowledgement before x=1 was on
            disk, and comes back without it.""",
        instead="n2 saves x=1 before acknowledging it.",
        rationale="The entry is still in its log after the restart.",
        script="wait 0.1, cut n1 n3, write n1, kill n1 n2, start n2, wait_for_leader, read n2",
        violates=Invariant.STATE_MACHINE_SAFETY,
    ),
]

CLIENTS = [
    SafetyRule(
        slug="read-index",
        title="A leader checks with a majority before serving a read",
        statement="""Before a leader serves a read that is not in the log, a majority must confirm
            that it still leads.""",
        source="the Raft paper, section 8",
        mutants={raft: Mutant(" and unconfirmed[0].round <= confirmed_round", "")},
        consequence="A leader that does not know it has been deposed serves stale reads.",
        story="""n1 is leader of term 1 and is cut off. The others elect n2 for term 2, and n2
            commits x=1. A client then asks n1 to read x. Without the rule, n1 replies from its
            stale state.""",
        instead="n1 holds the read until a majority confirms that it is still leader (ReadIndex).",
        rationale="""No confirmation arrives. Once the partition heals, n1 steps down and forwards
            the read to n2.""",
        script="cut n1, elect n2, write n2, read n1",
        violates=Invariant.LINEARIZABILITY,
    ),
    SafetyRule(
        slug="no-op-before-read",
        title="A new leader commits a no-op before serving reads",
        statement="""A new leader does not know how much of its log is committed. It finds out by
            committing an empty entry, and serves no read until then.""",
        source="the Raft paper, section 8",
        mutants={
            raft: Mutant("max(self.raft.commit_index, self.no_op_index)", "self.raft.commit_index")
        },
        consequence="A new leader with an outdated commit index serves stale reads.",
        story="""n1 commits x=1, but crashes before n2 learns of the commit. n2 becomes leader
            while a read is waiting, and checks with a majority (see the previous page). Any reply
            from n3 in term 2 passes that check, even a rejection. Without the rule, n2 then serves
            the read from the entries it knows to be committed, which do not include x=1.""",
        instead="n2 holds the read until the no-op of its own term is committed.",
        rationale="That also commits every earlier entry, including x=1.",
        script="cut n1 n3, write n1, kill n1, read n2, wait_for_leader, deliver",
        violates=Invariant.LINEARIZABILITY,
    ),
    SafetyRule(
        slug="exactly-once",
        title="A retried request takes effect only once",
        statement="""Servers remember which requests they have applied. A copy of one gets the
            earlier reply, and is not applied.""",
        source="the Raft paper, section 8",
        mutants={raft: Mutant("self.sessions.remember(digest, index, encode(res))", "pass")},
        consequence="A retried write is applied twice, and undoes a later write.",
        story="""A client that gets no reply cannot know whether its request or the reply was lost,
            so it retries. Here one client writes x=1, another writes x=2, and then the first one
            retries. Without the rule, the retry sets x back to 1.""",
        instead="n1 returns the cached reply, and does not apply the write again.",
        rationale="""Every server caches the replies to recent writes as it applies them, so any of
            them can recognize a retry.""",
        script="write n1, write n1, retry n1, read n1",
        violates=Invariant.LINEARIZABILITY,
        bad_read=REVERTED_WRITE,
    ),
    SafetyRule(
        slug="definite-errors",
        title="A forwarded request never times out with a definite error",
        statement="""A node may send a definite error only if the request has had no effect, and can
            have none later.""",
        source="Maelstrom's protocol",
        mutants={
            raft: Mutant(
                "self.forwarded.popleft()",
                "if command := self.forwarded.popleft().command:\n"
                "                for client, op, _ in json.loads(command)[1]:\n"
                '                    self.server.reply(client, op, {"type": "error", "code": 11})',
            ),
        },
        consequence="A write is reported as failed, but takes effect anyway.",
        story="""In the protocol of Maelstrom, the test harness that raft.py is written for,
            error 11 is definite. A client asks n2 to write x=1, and n2 forwards the request to the
            leader, n1. The message is delayed until n2 gives up on it. Without the rule, n2
            replies with error 11. The message then reaches n1, which commits x=1.""",
        instead="n2 sends no reply, because the write may still take effect.",
        rationale="The client either times out or, as here, gets its reply from the leader.",
        script="delay forward, write n2, wait 1, release, read n1",
        violates=Invariant.LINEARIZABILITY,
        bad_read=FAILED_WRITE,
    ),
]

SNAPSHOTS = [
    SafetyRule(
        slug="snapshot-sessions",
        title="A snapshot includes the cached replies",
        statement="""A snapshot holds everything that the entries before it have built, not only the
            keys and values.""",
        source="the Raft paper, section 7",
        mutants={raft: Mutant("list(self.sessions.replies.items())", "[]")},
        consequence="A server restored from a snapshot applies a retried write a second time.",
        story="""A server normally fills its reply cache by applying entries. n2 is cut off while
            x=1 and x=2 are written, and catches up from a snapshot instead. n1 crashes, n2 becomes
            leader, and the first client retries x=1. Without the rule, n2 treats the retry as a
            new request, and sets x back to 1.""",
        instead="n2 returns the cached reply, which it received with the snapshot.",
        rationale="The retry has no effect.",
        script="""cut n2, write n1, write n1, compact n1, heal, wait 0.2, kill n1, wait_for_leader,
            retry n2, read n2""",
        violates=Invariant.LINEARIZABILITY,
        bad_read=REVERTED_WRITE,
    ),
    SafetyRule(
        slug="stale-snapshot",
        title="A stale snapshot is ignored",
        statement="""A snapshot that ends before a follower's log does must not cost that follower
            its later entries.""",
        source="the Raft paper, section 7",
        mutants={
            raft: Mutant(
                "self.commit_index:\n            return True",
                "self.commit_index:\n            return index >= self.log.base",
            )
        },
        consequence="A server rolls back to an old snapshot, and loses a write it acknowledged.",
        story="""n1 sends n3 a snapshot with x=1, which n3 installs. The network also delays a copy
            of it. n1 and n3 then commit x=2, and n3 compacts its log into a snapshot of its own.
            Now the copy arrives. Without the rule, n3 takes it for new, because its last entry is
            no longer in n3's log. n3 installs it, and loses the entry x=2, although its state
            machine still has the value. After n1 crashes, n3 votes for n2, which lacks x=2.""",
        instead="n3 ignores the snapshot, because its commit index is already past it.",
        rationale="""The paper has a follower retain the entries that follow an old snapshot. n3
            holds x=2 only in its own, newer snapshot, so it must retain that.""",
        script="""cut n3, write n1, compact n1, heal, duplicate install_snapshot, wait 0.3,
            cut n1 n2, write n1, heartbeat n1, compact n3, release, wait 0.05, kill n1,
            stop_delaying, wait_for_leader, wait 0.3, read n2""",
        violates=Invariant.STATE_MACHINE_SAFETY,
        bad_read=REVERTED_WRITE,
    ),
]

PRE_VOTE = [
    SafetyRule(
        slug="pre-vote",
        title="A pre-vote does not count as a vote",
        statement="""Pre-votes from a majority only allow a server to start a new term. It must
            still win the election of that term.""",
        source="Ongaro's thesis, section 9.6",
        mutants={
            raft: Mutant(
                "self.raft.become_candidate()",
                "self.raft.become_candidate()\n                self.raft.become_leader()",
            )
        },
        consequence="Two servers get pre-votes from a majority, and both lead the same term.",
        story="""Before starting a new term, a server asks whether its peers would vote for it.
            These pre-votes are not binding, and the other pages omit them. n1 gets pre-votes for
            term 1. Without the rule, it takes them for real votes, and becomes leader at once. Its
            messages are delayed, so n3 is still in term 0, and grants n2 a pre-vote as well. n2
            becomes leader of term 1 in the same way.""",
        instead="n1 only becomes a candidate, and requests real votes.",
        rationale="""Its request is delayed, so n2 gets n3's one real vote, and becomes the only
            leader of term 1.""",
        script="""delay request_vote append_entries, campaign n1, stop_delaying, cut n1, elect n2,
            write n2, heal, cut n1 n2, heartbeat n1, read n1""",
        violates=Invariant.ELECTION_SAFETY,
        elected=False,
        pre_votes=True,
    ),
]

GROUPS = {
    "Elections": ELECTIONS,
    "Log replication": REPLICATION,
    "Leader completeness": LEADER_COMPLETENESS,
    "Persistence": PERSISTENCE,
    "Clients": CLIENTS,
    "Snapshots": SNAPSHOTS,
    "Pre-Vote": PRE_VOTE,
}
RULES = [rule for group in GROUPS.values() for rule in group]

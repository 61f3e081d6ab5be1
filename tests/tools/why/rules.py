"""Why each rule is in the Raft paper: without it, a run ends in a disaster for a client.

A rule is a function. Its docstring has four paragraphs: the paper's sentence, what goes wrong
without the rule, what happens until that makes a difference, and how the rule helps then. The
function returns the directions of the run, for `Scene.play`.
`rule` has the section, the text of raft.py in which the rule stands, and the text without it. Then
it names the property that is broken first, and what a client sees in the end: a test compares both
with the run. If tutorial.py has the rule, too, `plain` has its text there, and the page shows that.
A number is a section of the paper, "thesis" is Ongaro's.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import raft
import tutorial
from tools.why.scenario import LINEARIZABLE, ONE_LEADER, SAME_ENTRIES, RaftScene, Scene, changed

Directions = Callable[[], str]
Change = tuple[str, str]  # a text of a program, and what stands there without the rule


@dataclass
class Rule:
    """A rule. `options` are those of its Scene."""

    directions: Directions
    section: str
    changes: dict[ModuleType, Change]  # the first program is shown on the rule's page
    breaks: str
    sees: str
    small_messages: bool  # raft.py needs the rule only if a message may have a part of the log
    options: dict[str, Any]

    def __post_init__(self) -> None:
        text = inspect.getdoc(self.directions) or ""
        self.quote, self.why, self.before, self.helps = text.split("\n\n")
        self.title = self.directions.__name__.replace("_", " ").capitalize()
        self.title = self.title.replace("pre votes", "pre-votes")
        self.file = f"{self.directions.__name__}.html"
        self.program = next(iter(self.changes))

    @property
    def where(self) -> str:
        """Names the place of the paper's sentence."""
        if self.section[0].isdigit():
            return f"The Raft paper, section {self.section}"
        place = self.section.replace("figure", "The Raft paper, figure")
        return place.replace("thesis", "Ongaro's thesis,")

    def run(self, folder: Path, program: ModuleType, has_rule: bool = True) -> Scene:
        """Plays the run with this program, up to a client's disaster."""
        old, new = self.changes[program]
        module = changed(program, old, old if has_rule else new)
        if self.small_messages:
            vars(module)["MESSAGE_SIZE"] = 1  # one entry
        make = partial(RaftScene, folder) if program is raft else Scene
        scene = make(module, **self.options)
        scene.play(self.directions())
        if has_rule:
            scene.end()
        breaks = [step.breaks for step in scene.steps]
        if LINEARIZABLE in breaks:
            del scene.steps[breaks.index(LINEARIZABLE) + 1 :]
        return scene


RULES: list[Rule] = []
GROUPS: dict[int, str] = {}  # titles, by the place of each group's first rule


def group(title: str) -> None:
    """Begins a group of rules."""
    GROUPS[len(RULES)] = title


def rule(
    section: str, old: str, new: str, breaks: str,
    sees: str = "read that there is no x, but x was 1", plain: Change | None = None,
    small_messages: bool = False, **options: Any,
) -> Callable[[Directions], Directions]:  # fmt: skip
    """Makes a rule of directions. Their name is the rule."""
    changes = {tutorial: plain} if plain else {}

    def register(directions: Directions) -> Directions:
        all = {**changes, raft: (old, new)}
        RULES.append(Rule(directions, section, all, breaks, sees, small_messages, options))
        return directions

    return register


group("Elections")


@rule("5.2", "self.voted_for in (None, src) and ", "", ONE_LEADER, elected=False,
      plain=('and self.voted_for in (None, body["candidate_id"])', ""))  # fmt: skip
def a_server_votes_once_in_a_term() -> str:
    """Each server will vote for at most one candidate in a given term, on a first-come-first-served
    basis.

    Two candidates get the vote of the same server, and both lead the term.

    n1 and n2 do not hear each other. n1 leads term 1, with its own vote and that of n3. n2 does not
    know that, and asks n3 for its vote in term 1, too. Without the rule, n3 votes for n2 as well.

    n3 refuses n2, as it has voted for n1. So only n1 leads term 1.
    """
    return (  # raft.py has no-ops, which are late; in tutorial.py nothing is
        "cut n1 n2, delay append_entries, campaign n1, campaign n2, delay nothing, arrive, "
        "write n1, read n2"
    )


@rule("5.2", "return node_count // 2 + 1", "return node_count // 2", ONE_LEADER,
      elected=False, plain=("return count // 2 + 1", "return count // 2"))  # fmt: skip
def a_leader_has_the_votes_of_a_majority() -> str:
    """A candidate wins an election if it receives votes from a majority of the servers in the full
    cluster for the same term.

    Two servers that do not hear each other lead the same term.

    n1 and n2 do not hear each other. n1 leads term 1, with its own vote and that of n3. n2 does not
    know that, and asks n3 for its vote in term 1, too. n3 refuses. n2 counts its votes whenever an
    answer comes. Without the rule, one vote of three is enough, and n2 has its own.

    n2 needs two votes of three, and has only its own. Any two majorities share a server, and that
    server votes once. So a term has at most one leader.
    """
    return (  # raft.py has no-ops, which are late; in tutorial.py nothing is
        "cut n1 n2, delay append_entries, campaign n1, campaign n2, delay nothing, arrive, "
        "write n1, read n2"
    )


@rule("5.2", '"candidate" and body["term"] == self.term', '"candidate"', ONE_LEADER, elected=False,
      plain=('"candidate" or self.term != term', '"candidate"'))  # fmt: skip
def votes_of_an_earlier_campaign_do_not_count() -> str:
    """A candidate wins an election if it receives votes from a majority of the servers in the full
    cluster for the same term.

    A candidate leads with a vote of an earlier term, while the voter elects another leader.

    n2 votes for n1 in term 1, but the vote is late. n1 loses its links, and asks again, in term 2.
    n2 does not hear that, and votes for n3, which leads term 2. Now the late vote reaches n1.
    Without the rule, n1 counts it for term 2.

    n1 ignored the vote, as it is of term 1. So only n3 leads term 2.
    """
    return (
        "delay request_vote_res, campaign n1, delay nothing, cut n1, campaign n1, campaign n3, "
        "heal, cut n1 n3, arrive n2, write n3, read n1"
    )


@rule("5.1", 'self.become_follower("saw a later term")', "pass", ONE_LEADER,
      plain=("self.become_follower()  # even if it was the leader", ""))  # fmt: skip
def a_leader_steps_down_in_a_later_term() -> str:
    """If a candidate or leader discovers that its term is out of date, it immediately reverts to
    follower state.

    An old leader takes the number of the new leader's term, and leads that term, too.

    n1 leads term 1, but pauses. So the others elect n2 for term 2. Now n1 goes on, and sends a
    heartbeat to n3. The answer tells it of term 2. Without the rule, n1 takes the new number, but
    goes on leading.

    n1 stops leading when it hears of term 2. So only n2 leads that term.
    """
    return "cut n1 n2, elect n2, beat n1, write n2, beat n1, read n1"


group("The log")


@rule("5.3", "(self.last_applied + 1, self.commit_index)",
      "(self.last_applied + 1, self.log.last_index)", SAME_ENTRIES,
      plain=("self.last_applied < self.commit_index", "self.last_applied < self.last_log_index"),
      size=5)  # fmt: skip
def only_committed_entries_are_applied() -> str:
    """When the entry has been safely replicated (...), the leader applies the entry to its state
    machine and returns the result of that execution to the client.

    A leader acknowledges a write that few servers have, and the next leader lacks it.

    n1 leads five servers, but reaches only n2. A client asks n1 to write x=1. Without the rule, n1
    applies x=1 before a majority has it, and tells the client that it is written. Then the others
    elect n3, which lacks it.

    Two of five servers have x=1, and that is no majority. So n1 does not say that it is written.
    """
    return "cut n1 n3 n4 n5, cut n2 n3 n4 n5, write n1, elect n3, read n3"


@rule("5.1", 'if body["term"] < self.term:', "if False:", SAME_ENTRIES,
      plain=('if body["term"] < self.term:', "if False:"))  # fmt: skip
def messages_of_an_earlier_term_are_refused() -> str:
    """If a server receives a request with a stale term number, it rejects the request.

    An old leader's message makes a follower drop a committed write, and the next leader lacks it.

    n1 leads term 1, and its messages with y=1 and y=2 are late. The others elect n2 for term 2, and
    n2 commits x=1. Now the late messages reach n3. Without the rule, n3 replaces x=1 by y=1 and
    y=2. Then n3 becomes leader, with the vote of n1.

    n3 refuses the late messages, as term 1 is over. So it keeps x=1.
    """
    return (
        "delay append_entries, write_y n1, write_y n1 2, delay nothing, cut n1, elect n2, write "
        "n2, heal, cut n2, arrive, elect n3, read n3"
    )


@rule("5.3", 'or self.log.has(prev_index, body["prev_log_term"])',
      "or prev_index <= self.log.last_index", SAME_ENTRIES,
      plain=(' or self.log[previous]["term"] != body["prev_log_term"]', ""))  # fmt: skip
def the_entry_before_the_new_ones_must_match() -> str:
    """If the follower does not find an entry in its log with the same index and term, then it
    refuses the new entries.

    A follower keeps a wrong entry before the new ones, and applies it.

    n1 has y=1 and y=2, which nobody else has. The others have committed x=1 at index 1. Then n3
    leads, and sends y=3 for index 2. Its message also names the entry before that: index 1, term 2.
    Without the rule, n1 checks only that it has an entry at index 1, and not its term. So it keeps
    y=1 there. Then n1 becomes leader, without x=1.

    n1 refuses the message, as its entry at index 1 is of term 1. So n3 goes back, and sends x=1,
    too.
    """
    return (
        "cut n1, write_y n1, write_y n1 2, elect n2, write n2, elect n3, write_y n3 3, heal, "
        "beat n3, elect n1, read n1"
    )


@rule("figure 2", " and not self.log.has(index, term)", "", SAME_ENTRIES,
      plain=(' and self.log[index]["term"] != entry["term"]', ""))  # fmt: skip
def an_old_message_removes_no_later_entries() -> str:
    """If an existing entry conflicts with a new one (same index but different terms), delete the
    existing entry and all that follow it.

    An old message makes a follower drop a committed write, and the next leader lacks it.

    n1 sends a message with y=1, which is late. Its next message has y=1 and x=1. n2 copies both,
    and they are committed. Now the late message reaches n2. Without the rule, n2 makes its log end
    where that message ends. Then n2 becomes leader, without x=1.

    n2 kept x=1. It has the same y=1 as the message, so there is no conflict, and nothing to delete.
    """
    return (
        "cut n3, delay append_entries, write_y n1, delay nothing, write n1, arrive, heal, cut n1, "
        "elect n2, read n2"
    )


@rule("figure 2", 'min(body["leader_commit"], match_index)',
      'min(body["leader_commit"], self.log.last_index)', SAME_ENTRIES,
      small_messages=True)  # fmt: skip
def a_follower_commits_only_entries_that_match() -> str:
    """If leaderCommit > commitIndex, set commitIndex = min(leaderCommit, index of last new entry).

    A follower takes its own entries for the leader's, and applies them.

    A leader may send only a part of its log in a message. Here n3 has wrong entries at indexes 3
    and 4. n1 has other ones there, which are committed, such as x=1. n1 sends its log to n3 again,
    one entry in each message. The entry at index 2 matches, but that says nothing about indexes 3
    and 4. The same message says that n1 has committed up to index 5. Without the rule, n3 marks its
    own, wrong entries as committed. This program never looks at a committed entry again. So n3
    later becomes leader without x=1.

    n3 commits only up to index 2, where the message ends. The next messages replace its entries at
    indexes 3 and 4.
    """
    return (
        "write_y n1, delay append_entries, elect n3, write_y n3 2, delay nothing, begin, cut n3, "
        "elect n1, write n1, write_y n1 3, beat n1, heal, beat n1, cut n1, elect n3, read n3"
    )


group("Safety")


@rule("5.4.1", "theirs >= max(self.log.position, self.catch_up_position)",
      "True", SAME_ENTRIES,
      plain=("and theirs >= ours", ""))  # fmt: skip
def votes_go_to_a_log_that_is_up_to_date() -> str:
    """The voter denies its vote if its own log is more up-to-date than that of the candidate.

    A server that lacks a committed write becomes leader, and the write is lost.

    n1 leads, and x=1 is committed, as n1 and n2 have it. n3 lacks it, and asks for votes. Without
    the rule, n2 votes for n3.

    n2 refuses n3. A majority has the committed x=1, so each winner needs the vote of a server that
    has x=1. That server refuses a log without it.
    """
    return "cut n3, write n1, heal, cut n1, elect n3, read n3"


@rule("5.4.1", "theirs >= max(self.log.position, self.catch_up_position)",
      "theirs[1] >= self.log.last_index",
      SAME_ENTRIES,
      plain=("and theirs >= ours", "and theirs[1] >= ours[1]"))  # fmt: skip
def a_later_last_term_wins_over_a_longer_log() -> str:
    """If the logs have last entries with different terms, then the log with the later term is more
    up-to-date. If the logs end with the same term, then whichever log is longer is more up-to-date.

    A server with many old entries becomes leader, and a write that it lacks is lost.

    n1 has y=1 and y=2 of term 1, which nobody else has. The others have x=1 of term 2, and it is
    committed. Now n1 asks n3 for its vote. Without the rule, n3 compares only the lengths, and
    votes for n1.

    n3 refuses n1, as its own last entry is of a later term. n1 lacks that entry, x=1, which may be
    committed. The entries that only n1 has cannot have been committed, or the leader of term 2
    would have had them.
    """
    return (
        "cut n1, write_y n1, write_y n1 2, elect n2, write n2, heal, cut n2, beat n1, elect n1, "
        "read n1"
    )


@rule("5.4.2", " and self.log[index].term == self.term", "", SAME_ENTRIES,
      plain=(' and self.log[index]["term"] == self.term', ""), small_messages=True)  # fmt: skip
def entries_of_earlier_terms_are_not_committed_by_counting() -> str:
    """Raft never commits log entries from previous terms by counting replicas.

    A leader acknowledges an old entry that a majority has, but a later leader replaces it.

    In figure 8 of the paper, a majority has an old entry, and yet a later leader replaces it. Here
    three servers show the same. n1 has x=1 of term 1, and n3 has y=1 of term 2. Nobody else has
    them. Now n1 leads term 3, and copies x=1 to n2. So a majority has x=1, and without the rule n1
    commits it. But the last entry of n3 is of a later term, so n2 votes for n3.

    n1 did not commit x=1, as it is of term 1. It waits until a majority also has an entry of term
    3. With that, n2 would refuse n3, and x=1 would be safe. Here that never happens, so n3 replaces
    x=1.
    """
    return (  # raft.py has no-ops, which are late; in tutorial.py nothing is
        "cut n1, write n1, delay append_entries, elect n3, cut n3, write_y n3, heal, cut n3, "
        "delay nothing, beat n1, delay append_entries, elect n1, arrive n1, delay nothing, heal, "
        "cut n1, beat n3, elect n3, read n3"
    )


group("Restarts")


@rule("figure 2", "saved.term, saved.voted_for", "saved.term, None", ONE_LEADER,
      elected=False)  # fmt: skip
def the_vote_is_stored() -> str:
    """Persistent state on all servers: (...) votedFor, candidateId that received vote in current
    term (...).

    A server that restarts votes for a second candidate, and both lead the term.

    n1 and n3 do not hear each other. n2 votes for n1 in term 1, and n1 leads. Then n2 restarts, and
    n3 asks it for its vote in term 1, too. Without the rule, n2 has forgotten its vote, and votes
    for n3.

    n2 reads from its disk that it has voted for n1. So it refuses n3.
    """
    return (
        "cut n1 n3, delay append_entries, campaign n1, delay nothing, kill n2, start n2, "
        "campaign n3, arrive, write n1, read n3"
    )


@rule("figure 2", "saved.term, saved.voted_for", "0, saved.voted_for", ONE_LEADER)
def the_term_is_stored() -> str:
    """Persistent state on all servers: (...) currentTerm, latest term server has seen (...).

    Servers that restart begin an old term again, and elect a second leader for it.

    n1 leads term 1, and loses the links to the others. They restart. Without the rule, they begin
    with term 0 again, and take their stored votes for votes of term 0. So term 1 is new to them:
    they vote again, and elect n2. It appends a second no-op of term 1, at index 2.

    n2 and n3 read from their disks that there was a term 1. So n2 leads term 2, and n1 stops
    leading when it hears of that.
    """
    return "cut n1, kill n2 n3, start n2 n3, elect n2, write n2, heal, cut n1 n2, beat n1, read n1"


@rule("figure 2", "self.storage.save(self.hard_state(), self.log)",
      "self.node.after(TICK, lambda: self.storage.save(self.hard_state(), self.log))",
      SAME_ENTRIES)  # fmt: skip
def the_state_is_stored_before_messages_leave() -> str:
    """Persistent state on all servers: (Updated on stable storage before responding to RPCs)

    A server confirms a write, but crashes before it stores the write, which is lost.

    n1 and n2 have x=1, so it is committed, and n1 tells the client. Then both crash, and n2
    restarts. Without the rule, n2 had confirmed x=1 before it was on its disk. So x=1 is lost.

    n2 stored x=1 before it confirmed it. So x=1 is in its log after the restart.
    """
    return "wait 0.1, cut n1 n3, write n1, kill n1 n2, start n2, wait_for_leader, read n2"


group("Clients")


@rule("8", "read.round <= confirmed_round and ", "", LINEARIZABLE)
def a_leader_asks_a_majority_before_it_answers_a_read() -> str:
    """(...) a leader must check whether it has been deposed before processing a read-only request.

    An old leader does not know that it is deposed, and its reads miss new writes.

    n1 leads term 1, and loses the links to the others. They elect n2 for term 2, and n2 commits
    x=1. Now a client asks n1 for x. Without the rule, n1 answers from its old state. (With
    --lease-reads, a leader sometimes need not ask: see the last group of rules.)

    n1 asks the others whether it still leads. Nobody answers, so the read waits. When the links
    work again, n1 passes it on to n2.
    """
    return "cut n1, elect n2, write n2, read n1"


@rule("8", "max(self.commit_index, leadership.first_index)", "self.commit_index", LINEARIZABLE)
def reads_wait_for_the_first_entry_of_the_term() -> str:
    """(...) a leader must have the latest information on which entries are committed. (...) Raft
    handles this by having each leader commit a blank no-op entry into the log at the start of its
    term.

    A new leader does not know yet which writes are committed, and its reads miss some.

    n1 commits x=1, but crashes before n2 learns that it is committed. n2 becomes leader, and a
    client waits for x. Before a read, n2 checks that a majority follows it (see the page before).
    Any answer of n3 in term 2 shows that, even one that refuses entries. Without the rule, n2 then
    answers from the entries that it knows to be committed, and x=1 is not one of them.

    n2 first commits an entry of its own term, a no-op. That commits all entries before it, too.
    Then n2 reads x.
    """
    return "cut n1 n3, write n1, kill n1, read n2, wait_for_leader, deliver"


@rule("8", "self.add(request.digest, res, size, index)", "pass", LINEARIZABLE,
      "read x=1, but x was 2")  # fmt: skip
def an_operation_takes_effect_once() -> str:
    """If it receives a command whose serial number has already been executed, it responds
    immediately without re-executing the request.

    A retried write is applied again, and undoes a later write.

    A request or its reply can be lost, and the client cannot tell which. So it must retry. Here a
    client writes x=1, and another one then writes x=2. The first client retries. Without the rule,
    that changes x back.

    The servers cache the replies to recent requests. So the retry gets the original reply, and has
    no effect.
    """
    return "write n1, write n1, retry n1, read n1"


group("Snapshots")


@rule("7", "list(sessions.replies.items())", "[]", LINEARIZABLE, "read x=1, but x was 2")
def a_snapshot_also_tells_which_requests_are_done() -> str:
    """In snapshotting, the entire current system state is written to a snapshot (...).

    A server that got a snapshot repeats an old write, which undoes a later write.

    A server learns which requests are done by applying their entries. Here n2 is cut off while x=1
    and then x=2 are written. It gets a snapshot, and never applies these entries. n1 crashes, and
    n2 becomes leader. Now the first client retries x=1 (see the previous page). Without the rule,
    n2 takes it for a new request, and changes x back.

    The snapshot also has the cached replies. So n2 knows that x=1 is done, and the retry has no
    effect.
    """
    return (
        "cut n2, write n1, write n1, compact n1, heal, wait 0.2, kill n1, wait_for_leader, "
        "retry n2, read n2"
    )


@rule("7", 'if body["last_index"] > raft.commit_index:', "if True:", SAME_ENTRIES,
      "read x=1, but x was 2")  # fmt: skip
def an_old_snapshot_is_ignored() -> str:
    """If instead the follower receives a snapshot that describes a prefix of its log (due to
    retransmission or by mistake), then log entries covered by the snapshot are deleted but entries
    following the snapshot are still valid and must be retained.

    A server goes back to an old snapshot, and loses a write that it has confirmed.

    n1 sends n3 a snapshot with x=1. It is late, so n1 sends it again, and n3 installs that. Then
    x=2 is committed, as n1 and n3 have it. n3 makes a snapshot of its own, with x=2, and deletes
    the entry. Now the late snapshot arrives. Without the rule, n3 puts it in the place of its own,
    and has x=2 no more. Then n1 crashes, and n3 votes for n2, which lacks x=2, too.

    n3 ignored the snapshot, as it has committed more than that. The paper says that a server keeps
    the entries that follow an old snapshot. n3 has x=2 only in its own, newer snapshot, so it must
    keep that one.
    """
    return (
        "cut n3, write n1, compact n1, heal, delay install_snapshot, wait 0.2, delay nothing, "
        "wait 0.2, cut n1 n2, write n1, wait 0.2, compact n3, arrive, kill n1, wait_for_leader, "
        "read n2"
    )


group("Pre-votes, leases, and the errors of Maelstrom")


@rule("thesis 9.6", 'counts = self.role == "pre-candidate"', "counts = True", ONE_LEADER,
      elected=False, pre_votes=True)  # fmt: skip
def granted_pre_votes_are_no_votes() -> str:
    """In the Pre-Vote algorithm, a candidate only increments its term if it first learns from a
    majority of the cluster that they would be willing to grant the candidate their votes (...).

    A candidate counts a pre-vote as a vote, and leads a term that another server leads, too.

    Before a server begins a new term, it asks the others whether they would vote for it. A yes is a
    pre-vote, and binds nobody. (The other pages do not show pre-votes.) n1 gets the pre-vote of n2.
    With its own, that is a majority, so n1 asks for real votes. Then the pre-vote of n3 arrives.
    Without the rule, n1 counts it as a real vote, and leads term 1. But n2 and n3 have not voted
    yet, and elect n2 for term 1.

    n1 does not count the pre-vote of n3 as a vote. So it does not lead, and only n2 leads term 1.
    """
    return (
        "delay request_vote append_entries, campaign n1, delay nothing, cut n1, elect n2, write "
        "n2, heal, cut n1 n2, beat n1, read n1"
    )


@rule("6", "max(self.sticky_until, self.lease_end())", "self.lease_end()", LINEARIZABLE,
      has_clock=True)  # fmt: skip
def a_follower_keeps_its_promise() -> str:
    """If a server receives a RequestVote RPC within the minimum election timeout of hearing from a
    current leader, it does not update its term or grant its vote.

    A second leader changes x, while the first one still answers reads without asking the others.

    With each answer to its leader, a server promises: for one election timeout, I vote for nobody.
    While a majority keeps to that, there is no other leader. So the leader has a lease: it answers
    reads without asking the others. Here n1 leads, and n2 has just answered. Now n3, which does not
    hear n1, asks n2 for its vote. (In this run, n3 is made to ask at once.) Without the rule, n2
    votes for n3.

    n2 refuses n3 until its promise ends. n3 keeps asking, and gets the vote when the lease of n1
    has ended, too. (The paper has this rule against servers that disrupt a cluster. With leases,
    safety depends on it.)
    """
    return "cut n1 n3, wait 0.4, cut n1, campaign n3, wait_for_leader, write n3, read n1"


@rule("thesis 6.4.1", "LEASE_FRACTION = 0.9", "LEASE_FRACTION = 2", LINEARIZABLE, has_clock=True)
def a_lease_is_shorter_than_a_promise() -> str:
    """(...) extend its lease to [the time at which it sent its heartbeats] + election timeout /
    clock drift bound, since the followers shouldn't time out before then.

    An old leader still answers reads alone, and misses the writes of the new leader.

    n1 leads, and loses the links to the others. They have promised to vote for nobody for one
    election timeout. After that, they elect n2. Without the rule, the lease of n1 lasts for two
    election timeouts. So n1 still answers a read.

    The lease of n1 lasts for 0.9 election timeouts. So it ends before the promises do, even if the
    clocks differ a little. Then the read waits until n1 can pass it on to the new leader.
    """
    return "cut n1, wait_for_leader, write n2, read n1"


@rule("thesis 6.4.1", "echo.round, echo.sent_at", "echo.round, self.node.now()", LINEARIZABLE,
      has_clock=True)  # fmt: skip
def a_lease_counts_from_when_the_message_was_sent() -> str:
    """(...) extend its lease to [the time at which it sent its heartbeats] + election timeout /
    clock drift bound, since the followers shouldn't time out before then.

    A late answer gives an old leader a lease, and it misses the writes of the new leader.

    n1 sends a heartbeat to n2. n2 answers, and promises to vote for nobody for one election
    timeout. But its answer is late. When the promise has ended, n2 votes for n3, which leads and
    commits x=1. A client asks n1 for x. Now the late answer reaches n1. Without the rule, a lease
    of n1 begins now.

    n1 counts its lease from the time at which it sent the heartbeat. n2 made its promise after
    that, so the lease ends before the promise. Here both have ended, so n1 passes the read on.
    """
    return (
        "cut n1 n3, delay append_entries_res, beat n1, delay nothing, cut n1, wait_for_leader, "
        "write n3, read n1, heal, arrive"
    )


@rule("thesis 6.4.1", "uniform(1, 2)", "uniform(0.1, 1)", LINEARIZABLE, has_clock=True)
def a_candidate_keeps_its_promise() -> str:
    """(...) the leader would assume that no other server will become leader for about an election
    timeout, and it could extend its lease accordingly.

    A follower becomes leader too early: the old leader still has a lease, and misses new writes.

    A server that asks for votes also votes for itself. But n2 has promised its leader, n1, to vote
    for nobody for one election timeout. Without the rule, n2 asks for votes before that has passed.
    n3 votes for it: n3 has not heard n1 for longer, so its own promise has ended. But n1 still has
    its lease, from the last answer of n2.

    n2 waits for at least one election timeout before it asks for votes. By then its promise has
    ended, and the lease of n1, too.
    """
    return "cut n1 n3, wait 0.25, cut n1, wait_for_leader, write n2, read n1"


@rule("thesis 6.4.1", "self.node.now() + self.election_timeout if self.term else -math.inf",
      "-math.inf",
      LINEARIZABLE,
      has_clock=True)  # fmt: skip
def a_restarted_server_keeps_its_promise() -> str:
    """(...) the leader would assume that no other server will become leader for about an election
    timeout, and it could extend its lease accordingly.

    A server that restarts votes too early: the old leader still has a lease, and misses new writes.

    n2 answers its leader, n1, and promises to vote for nobody for one election timeout. Then n2
    restarts, and has forgotten its promise. Now n3 asks it for its vote. (In this run, n3 is made
    to ask at once.) Without the rule, n2 votes for n3 at once.

    After a restart, n2 votes for nobody for one election timeout, as it may have promised that
    before. n3 asks again, and gets the vote when the lease of n1 has ended, too.
    """
    return (
        "cut n1 n3, wait 0.4, kill n2, start n2, cut n1, campaign n3, wait_for_leader, write n3, "
        "read n1"
    )


@rule("Maelstrom's protocol", "self.forwarded.popleft()",
      "self.raft.reply_to_client(self.forwarded.popleft()[1], RPCError(11, '').to_json())",
      LINEARIZABLE, "read x=1, but its write had failed")  # fmt: skip
def a_request_that_was_passed_on_has_not_failed() -> str:
    """A definite error means that the requested operation definitely did not (and never will)
    happen.

    A client is told that its write did not happen, and later reads it.

    These servers are made for Maelstrom, a test bench. In its protocol, error 11 means that an
    operation never happens. A client asks n2 to write x=1, and n2 passes that on to the leader, n1.
    The message is late, and n2 waits in vain. Without the rule, n2 answers with error 11. But n1
    gets the message later, and writes x=1.

    n2 does not know whether x=1 will be written. So it does not tell the client that it will not.
    """
    return "delay forward, write n2, wait 1, arrive, read n1"

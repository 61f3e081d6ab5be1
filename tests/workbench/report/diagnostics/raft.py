"""Diagnostics for Raft's invariants. Section and figure numbers refer to the Raft paper.

A hint states the rule that the messages prove to be broken. If several bugs would produce the same
messages, it names all of them or none.
"""

from __future__ import annotations

from workbench.model.finding import Code
from workbench.model.journal import BODY_MEMORY_BUDGET, MAX_BODY_CHARS, MAX_MESSAGES_KEPT
from workbench.report.diagnostics.template import Template, case

PERSIST_HINT = "The term, the vote and the log must survive a restart (Figure 2)."
TRUNCATE_HINT = (
    "<{late} An append_entries with fewer entries arrived in between. It must not truncate the "
    "log unless one of its entries conflicts.>"
)
MINORITY = (
    "with votes from only {votes:and}, although {others:and} can also vote"
    "<. The vote of {repeated:and} arrived more than once>"
)
MAJORITY_HINT = (
    "A candidate needs votes from more than half of the nodes, all in its current term."
    "< Count {repeated:and} only once.>"
)
RENAME_HINT = 'If that field has another name, rename it to "{field}".'
RESTARTED = "<{restarted}, with a restart in between>"
FAILED_TERMS = "in {terms:,} terms between {first} and {last}, "
INVARIANT_NAMES = {
    "election-safety": "Election Safety",
    "vote-once": "one vote per term",
    "majority-vote": "majority vote",
    "log-matching": "Log Matching",
    "no-truncation": "log retention",
    "election-restriction": "election restriction",
    "leader-completeness": "Leader Completeness",
    "commit-before-reply": "commit before reply",
    "read-index": "safe reads",
}


def _invariants(codes: list[str]) -> dict[str, str]:
    names = [name for code, name in INVARIANT_NAMES.items() if code in codes]
    return {"invariants": ", ".join(names)}


TEMPLATES: dict[Code, Template] = {
    # Safety
    "vote-once": Template(
        "Double vote (Raft §5.2)",
        "{node} voted for both {nodes[1]} and {nodes[2]} in term {term}",
        "Grant at most one vote per term.<{is_candidate} A candidate's vote for itself counts.>",
        extra=lambda fields: {"is_candidate": fields.named["node"] in fields.named["nodes"][1:]},
    ),
    "election-safety": Template(
        "Election Safety violated (Raft §5.2)",
        "{nodes[0]} and {nodes[1]} both acted as leader in term {term}",
        "A node may act as leader only in a term whose election it has won.",
        cases={
            "minority": case(
                "{nodes[0]} and {nodes[1]} both acted as leader in term {term}. {leader} did so "
                + MINORITY,
                MAJORITY_HINT,
            )
        },
    ),
    "vote-persisted": Template(
        "Double vote after a restart (Raft §5.2)",
        "{node} voted for {nodes[1]} in term {term}, restarted, and then voted for {nodes[2]}",
        PERSIST_HINT,
    ),
    "majority-vote": Template(
        "Leader without a majority (Raft §5.2)",
        "{node} became leader of term {term} " + MINORITY,
        MAJORITY_HINT,
        cases={
            "unelected": case(
                "{node} acted as leader in term {term}, in which it never requested votes",
                "A node may lead only a term whose election it has won. A leader that sees a later "
                "term, in a request or in a reply, becomes a follower (§5.1).",
            )
        },
    ),
    "leader-completeness": Template(
        "Leader Completeness violated (Raft §5.4)",
        "committed {entry:entry} is missing from the log of {node}, the leader of term {term}",
        "{nodes[1]} had committed the entry before replying to {nodes[2]}, but {node} has "
        "{other_entry:entry} in its place.",
    ),
    "election-restriction": Template(
        cases={
            "outdated-candidate": Template(
                "Election restriction violated (Raft §5.4.1)",
                "{node} had {entry:entry}, but voted for {nodes[1]}, whose log ended at "
                "{candidate_entry:entry}" + RESTARTED,
                "Either {node} no longer had that entry, or it voted for a log that is less up to "
                "date than its own. Logs compare by the terms of their last entries, then by "
                "length.",
            ),
            "log-shrank": Template(
                "Log entries lost (Raft §5.3)",
                "{node} had {entry:entry}, but later campaigned with a log that ended at "
                "{candidate_entry:entry}" + RESTARTED,
                "Either {node} no longer had that entry, or its request_vote misreported its last "
                "entry.<{restarted} " + PERSIST_HINT + ">" + TRUNCATE_HINT,
            ),
        },
    ),
    "commit-before-reply": Template(
        "Reply before commit (Raft §5.3)",
        cases={
            "minority": case(
                "{node} reported success to {nodes[1]} when the write<, {entry:entry},> was known "
                "to be only on {holders:and}",
                "An entry is committed once more than half of the nodes have acknowledged it.",
            ),
            "old-term": Template(
                "Reply before commit (Raft §5.4.2)",
                "{node} reported success to {nodes[1]} for {entry:entry}, which was on a majority "
                "but could still be overwritten by a later leader",
                "An entry from an earlier term is committed only once a majority has an entry of "
                "the leader's own term (Figure 8).",
            ),
        },
    ),
    "log-matching": Template(
        "Log Matching violated (Raft §5.3)",
        cases={
            "changed-term": case(
                "{node} sent {entry:entry}, but later claimed that this entry has term {term}",
                "Either {node} changed its own log while it was leader, or one of the two messages "
                "misreports the entry's index or term.",
            ),
            "different-predecessors": case(
                "{nodes[0]} and {nodes[1]} both have {entry:entry}, but the preceding entry has "
                "term {term} on {nodes[0]} and term {other_term} on {nodes[1]}",
                "Logs that share an entry must be identical up to it. Either these logs are not, "
                "or one of the two messages misreports an index or a term.",
            ),
        },
    ),
    "no-truncation": Template(
        "Acknowledged entry rejected (Raft §5.3)",
        "{node} acknowledged {entry:entry}, but then rejected an append_entries that named it as "
        "the previous entry",
        "Either {node} no longer had that entry, or it rejected an append_entries that matched its "
        "log." + TRUNCATE_HINT,
    ),
    "read-index": Template(
        "Unsafe read (Raft §8)",
        "{node} answered a read from {client}, but no message could have informed it of a write "
        "that {nodes[1]} had already acknowledged",
        "Before answering a read, confirm leadership with a majority, or put reads in the log.",
    ),
    "term-decreased": Template(
        "Term decreased after a restart (Raft §5.1)",
        "{node} sent term {term}, restarted, and then sent term {later_term}",
        "Write the term to disk before sending any message that carries it, including "
        "request_vote, and read it back on startup (Figure 2).",
    ),
    # Progress
    "commit-stalled": Template(
        "The commit index is stuck (Raft §5.3)",
        "{node} knew that {entry:entry}, its own term, was on a majority ({holders:and}), but "
        "{delay:seconds} later it still sent commit index {commit}",
        "Commit the highest entry of the current term that a majority has acknowledged. That also "
        "commits all earlier entries, whatever their terms (§5.4.2).",
    ),
    "elections-failed": Template(
        "No election succeeded (Raft §5.2)",
        cases={
            "split": case(
                FAILED_TERMS + "no vote was granted, because every node that replied was itself a "
                "candidate in that term",
                "Choose a new random election timeout for each election, from a range that is much "
                "wider than the latency.",
            ),
            "stopped": Template(
                "Elections have stopped (Raft §5.2)",
                "the nodes last requested votes at {requested_at:seconds}, and never again in this "
                "run"
                "<, although no leader sent anything after {led_at:seconds}>",
                "A follower or a candidate starts a new election each time its election timeout "
                "passes without a leader (Figure 2).",
            ),
            "denied": case(
                FAILED_TERMS + "no vote was granted",
                "On seeing a higher term, a node must forget its vote. It then grants the first "
                "request whose log is at least as up to date as its own.",
            ),
            "granted": Template(
                "No node acted as leader (Raft §5.2)",
                FAILED_TERMS + "no node sent append_entries (votes granted: {granted:,})",
                "A candidate wins with the votes of a majority, including its own, if they arrive "
                "before its next election. It must then send heartbeats at once.",
            ),
        },
    ),
    "no-backtracking": Template(
        "Replication is stuck (Raft §5.3)",
        "{node} made {attempts} attempts to send {nodes[1]} the entries after index {entry}, and "
        "all were rejected",
        "After a rejection, decrease next_index and retry with earlier entries.",
    ),
    "next-index-underflow": Template(
        "next_index fell below the start of the log",
        "{node} sent {nodes[1]} prev_log_index {index}, but the log starts at {start}",
        "Never let next_index fall below the index of the first entry.",
    ),
    "missing-heartbeats": Template(
        "Missing heartbeats (Raft §5.2)",
        "{node}, the leader of term {term}, sent {nodes[1]} nothing for {silence:seconds} while "
        "sending {sent:,} messages to other nodes, and {nodes[1]} then started an election",
        "Keep sending heartbeats to every follower.",
    ),
    "no-election": Template(
        "Long wait for an election",
        "for {wait:seconds} from {start:seconds}, {node} neither replied to a leader nor requested "
        "votes, although it received {received:,} messages",
        "A follower starts an election if, for one election timeout, it neither hears from the "
        "current leader nor grants a vote (Figure 2).",
    ),
    # Coverage
    "raft-checked": Template(
        "Raft invariants checked< only up to {until:seconds}>",
        "{invariants}",
        cases={
            "too-large": case(
                "",
                f"Later messages were truncated: a test keeps {BODY_MEMORY_BUDGET // 10**6} MB of "
                f"them, and a saved run only {MAX_BODY_CHARS:,} characters of each. To check a "
                "whole test, lower --time-limit or --rate, or send fewer entries in each message.",
            ),
            "too-many": case(
                "",
                f"A test with over {MAX_MESSAGES_KEPT:,} messages keeps only its first and last "
                "ones. To check a whole test, lower --time-limit or --rate.",
            ),
        },
        extra=lambda fields: _invariants(fields.details["checked"]),
    ),
    "raft-unchecked": Template(
        "Raft invariants not checked",
        "{invariants}",
        cases={
            "missing-field": case("", 'No {type} message has a valid "{field}". ' + RENAME_HINT),
            "missing-reply-field": case(
                "", 'No reply to {type} has a valid "{field}". ' + RENAME_HINT
            ),
            "unpaired-replies": case(
                "",
                'Some messages have "{field}", but the checker cannot tell which requests they '
                'answer. Give each {type} a "msg_id" that its sender never reuses, and repeat it '
                'as "in_reply_to" in the reply.',
            ),
            "relayed": case("", 'The "{field}" of {type} names a node other than its sender.'),
            "disjoint-groups": case("", "The nodes form separate groups that exchange no RPCs."),
            "groups": case(
                "",
                'The field "{field}" of {type} could identify a Raft group. If it does not, '
                'rename it to "trace_{field}", which the checker ignores.',
            ),
            "pre-votes": case(
                "",
                'The field "{field}" of {type} could mark a pre-vote. If it does, replace it with '
                'a boolean "pre_vote". Otherwise rename it to "trace_{field}", which is ignored.',
            ),
            "two-types": case(
                "",
                "{type} and {other_type} have the same shape. If one of them is a pre-vote or a "
                'heartbeat, rename it to "pre_vote" or "heartbeat".',
            ),
        },
        extra=lambda fields: _invariants(fields.details["skipped"]),
    ),
}

"""Variants of simple_raft.py: a bug for each conformance test, and correct ones that differ."""

from __future__ import annotations

from pathlib import Path

from support import ROOT
from support.terminal import runnable

Edits = dict[str, str]  # replacements; each old text must occur exactly once


def variant(folder: Path, edits: Edits) -> Path:
    """Writes simple_raft.py with these edits into a folder, and returns the program's path."""
    source = (ROOT / "tests/learn/simple_raft.py").read_text()
    for old, new in {"Path(__file__).resolve().parents[2]": repr(str(ROOT)), **edits}.items():
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    return runnable(folder / "variant.py", source)


def before(line: str, *statements: str, depth: int = 2) -> Edits:
    """Inserts statements before a line that is indented by `depth` levels."""
    return {line: f"\n{'    ' * depth}".join([*statements, line])}


# Lines that several variants change
TIMER = "elif self.node.now() >= self.election_deadline:"
ONE_VOTE = 'and self.voted_for in (None, request["candidate_id"])'
RESTRICTION = '(last_term, last_index) >= (self.log[-1]["term"], self.last_index)'
VOTE_REPLY = 'reply = {"type": "request_vote_res"'
OLD_VOTE = 'if request["term"] != self.term:  # ignore a vote'
OLD_REPLY = 'if request["term"] != self.term:  # ignore a reply'
OBSERVE_REPLY = 'self.observe_term(reply["term"])\n        '
OBSERVE_LEADER = 'self.observe_term(request["term"])\n        success'
OBSERVE_CANDIDATE = 'self.observe_term(request["term"])\n        granted'
WINS = "len(self.votes) >= majority(len(self.node.node_ids))"
STALE_LEADER = 'if request["term"] < self.term:'
FOLLOW = 'self.leader = request["leader_id"]'
NO_RESET = {f"{FOLLOW}\n        self.reset_election_timer()": FOLLOW}
NO_PREVIOUS = "if prev_index > self.last_index or"
CONFLICT = ' and self.log[index]["term"] != entry["term"]'
BACK_UP = "self.next_index[peer] -= 1"
RETRY = f"{BACK_UP}\n            self.send_entries(peer)"
ACKNOWLEDGED = "max(self.match_index[peer], last_sent_index)"
COMMITTED = "indexes[majority(len(indexes)) - 1]"
CLIENT = "request_id = op.get("
PROPOSE = "self.waiting[request_id] = msg\n            self.propose"
DEPOSED = "self.reset_election_timer()  # the deadline"
STATE = "[self.term, self.voted_for, self.log.copy()]"
UNCHANGED = "state == self.saved_state"
SEND = "next_index = self.next_index[peer]\n"
COMMIT_ALONE = "self.advance_commit_index()  # in a one"
RELAY = 'lambda res: self.respond(request_id, res["body"])'
ON_REPLY = "partial(self.on_entries_reply, request)"
ACCEPT = "success = self.accept_entries(request)"
APPEND_REPLY = 'self.node.reply(msg, {"type": "append_entries_res"'
SUCCESS = '"success": success}'
APPEND = "if index > self.last_index:"
ENTRIES = "self.log[next_index : next_index + MAX_ENTRIES]"
CHECK_QUORUM = {  # a leader steps down if it gets no replies
    **before('self.set_role("leader")', "self.heard_at = self.node.now()"),
    **before("is_for_current_next_index = ", "self.heard_at = self.node.now()"),
    "self.replicate()": (
        "is_heard = self.node.now() < self.heard_at + ELECTION_TIMEOUT\n"
        "            self.replicate() if is_heard else self.become_follower()"
    ),
    OLD_REPLY: 'if request["term"] != self.term or self.role != "leader":  #',
}
REJECT = f'    return {APPEND_REPLY}, "term": request["term"], "success": False}})'
LOCAL_READ = "return self.node.reply(msg, self.state_machine.apply(op)[1])"

# By the name of a test that must fail
BUGS: dict[str, Edits] = {
    "first-candidate-gets-the-vote": {"self.term, self.voted_for = term, None": "pass"},
    "refused-candidate-gets-a-reply": before(VOTE_REPLY, "if not granted: return"),
    "two-messages-at-once": {
        **before("self.node = node", "self.asked_at = -1.0"),
        **before(
            VOTE_REPLY,
            "pause, self.asked_at = self.node.now() - self.asked_at, self.node.now()",
            "if pause == 0: return",
        ),
    },
    "empty-log-claims-no-term": {
        '"last_log_term": self.log[-1]["term"]': '"last_log_term": self.term'
    },
    "follower-campaigns": {"self.term += 1": "pass"},
    "voter-campaigns": {TIMER: TIMER.replace("elif", "elif not self.voted_for and")},
    "equal-log-gets-the-vote": {"last_index) >= (": "last_index) > ("},
    "one-vote-in-a-term": {ONE_VOTE: ""},
    "new-vote-in-a-new-term": {"self.term, self.voted_for = term, None": "self.term = term"},
    "candidate-votes-for-itself": {"self.voted_for = self.node.node_id": "self.voted_for = None"},
    "stale-candidate-is-refused": {'request["term"] == self.term': "True"},
    "later-term-in-a-vote-reply": {OBSERVE_REPLY + OLD_VOTE: OLD_VOTE},
    "candidate-campaigns-again": {TIMER: TIMER.replace("elif", 'elif self.role == "follower" and')},
    "campaigning-resets-the-timer": {"self.reset_election_timer()  # if nobody": "pass  #"},
    "timeouts-are-random": {"self.node.random.uniform(1, 2)": "self.node.random.uniform(1, 1.08)"},
    "granting-resets-the-timer": {"self.reset_election_timer()  # give": "pass  #"},
    "refusing-does-not-reset-the-timer": before(VOTE_REPLY, "self.reset_election_timer()"),
    "majority-wins": {WINS: WINS.replace(">=", ">")},
    "leader-gets-a-reply": {NO_PREVIOUS: "if"},
    "leader-replicates": {'{"term": self.term, "op"': '{"term": 0, "op"'},
    "half-does-not-win": {WINS: "2 * len(self.votes) >= len(self.node.node_ids)"},
    "refusals-do-not-count": {' and reply["vote_granted"]': ""},
    "voter-counts-once": {  # node.py passes on only the first reply to a request
        "self.votes.add(peer)": (
            "self.votes.add(str(len(self.votes))); "
            'self.node._callbacks[peer, reply["in_reply_to"]] = partial(self.on_vote, request)'
        )
    },
    "late-vote-does-not-count": {OLD_VOTE: "if False:  #"},
    "votes-do-not-carry-over": {"self.votes = {": "self.votes |= {"},
    "deposed-candidate-does-not-win": {
        OLD_VOTE: 'if request["term"] != self.term and self.voted_for:  #',
        'self.role == "candidate" and reply': "reply",
    },
    "follower-appends": {'"last_log_index": self.last_index': '"last_log_index": 0'},
    "candidate-follows-the-winner": before(ACCEPT, 'if self.role == "candidate": return'),
    "voter-follows-the-winner": before(
        FOLLOW, 'if self.voted_for not in (None, "n1", request["leader_id"]): return False'
    ),
    "silent-leader-is-replaced": {
        **before(OBSERVE_LEADER, 'is_later = request["term"] > self.term'),
        **before(APPEND_REPLY, 'if is_later: self.election_deadline = float("inf")'),
    },
    "stale-leader-is-rejected": before(
        STALE_LEADER, 'if request["term"] < self.term: self.log += request["entries"]'
    ),
    "gap-is-rejected": before(NO_PREVIOUS, "if prev_index > self.last_index + 1: return True"),
    "earlier-previous-term-is-rejected": {
        '!= request["prev_log_term"]': '< request["prev_log_term"]'
    },
    "any-conflict-truncates": {CONFLICT: CONFLICT.replace("!=", "<")},
    "resent-entries-are-not-appended-again": {APPEND: APPEND.replace(">", ">=")},
    "follower-reports-only-what-matches": {
        SUCCESS: '"success": success, "match_index": self.last_index}'
    },
    "follower-appends-no-request": before(
        "forwarded = {", 'self.log.append({"term": self.term, "op": msg["body"]})'
    ),
    "follower-keeps-its-vote": before(FOLLOW, 'if self.voted_for != "n1": self.voted_for = None'),
    "stepping-down-keeps-the-vote": CHECK_QUORUM
    | before(DEPOSED, "self.voted_for = None", depth=3),
    "winner-ends-the-campaign": {
        f"{FOLLOW}\n        self.reset": f'{FOLLOW}\n        if self.voted_for != "n1": self.reset'
    },
    "leader-sends-entries-as-they-are": {
        ENTRIES: f'[e | {{"term": self.term}} for e in {ENTRIES}]'
    },
    "next-index-advances": {"self.next_index[peer] = self.match_index[peer] + 1": "pass"},
    "deposed-leader-campaigns": {DEPOSED: 'self.election_deadline = float("inf")  #'},
    "new-entry-does-not-commit-an-old-one": {
        'self.log[index]["term"] == self.term': 'self.log[-1]["term"] == self.term',
        COMMIT_ALONE: f"self.match_index or {COMMIT_ALONE}",
    },
    "old-entries-do-not-block-new-ones": {
        **before('self.set_role("leader")', "self.acked = set()"),
        **before(
            "self.next_index[peer] = self.match",
            "self.acked |= {*range(prev_index + 1, last_sent_index + 1)}",
            depth=3,
        ),
        " and is_from_this_term": " and is_from_this_term and self.commit_index + 1 in self.acked",
    },
    "rejected-message-commits-nothing": before(
        NO_PREVIOUS,
        'self.commit_index = min(request["leader_commit"], prev_index, self.last_index)',
        "self.apply_committed_entries()",
    ),
    "follower-drops-no-request": {
        "self.node.rpc(self.leader,": "self.node.rpc(self.voted_for or self.leader,"
    },
    "majority-wins-despite-a-refusal": before(
        'if self.role == "candidate" and reply',
        'if not reply["vote_granted"]: self.role = "follower"',
    ),
    "new-role-keeps-the-log": before(DEPOSED, "del self.log[self.commit_index + 1 :]", depth=3),
    "refused-candidate-deposes": before(
        OBSERVE_CANDIDATE,
        'if self.role == "leader" and request["last_log_index"] < self.last_index:',
        '    self.term = max(self.term, request["term"])',
    ),
    "late-refusal-wins-no-term": before(
        OBSERVE_REPLY + OLD_VOTE, 'if self.role == "leader": self.term = reply["term"]'
    ),
    "stale-message-does-not-depose": before(STALE_LEADER, 'self.role = "follower"'),
    "late-reply-keeps-the-term": before(OLD_REPLY, 'self.term = reply["term"]'),
    "failed-cas-changes-nothing": {"if self.map[key] != expected:": "if False:"},
    "reply-belongs-to-the-entry": {
        **before("self.node = node", "self.ids = {}"),
        **before(
            "self.log.append(entry)\n        self.adv",
            'self.ids.setdefault(len(self.log), entry["request_id"])',
        ),
        "self.respond(request_id, self.sessions[request_id])": (
            "self.respond(self.ids.get(self.last_applied), self.sessions[request_id])\n"
            "            self.respond(request_id, self.sessions[request_id])"
        ),
    },
    "vote-in-a-known-term-survives": {
        UNCHANGED: "state[::2] == self.saved_state[::2]",
    },
    "early-retry-is-applied-once": {
        "if request_id not in self.sessions:": "if True:",
        **before(
            'if self.role == "leader":\n            self.waiting',
            "if reply := self.sessions.get(request_id): return self.node.reply(msg, reply)",
        ),
    },
    "new-request-is-no-retry": {"f\"{msg['src']}:{op['msg_id']}\"": 'msg["src"]'},
    "follower-relays-the-reply": {RELAY: "lambda res: None"},
    "cluster-of-one-serves": {COMMIT_ALONE: "pass  #"},
    "wrong-previous-term-is-rejected": {'!= request["prev_log_term"]': "< 0"},
    "heartbeat-is-checked": before(NO_PREVIOUS, 'if not request["entries"]: return True'),
    "conflict-truncates": {"del self.log[index:]": "self.log[index] = entry"},
    "rejection-keeps-earlier-entries": {
        'request["prev_log_term"]:': 'request["prev_log_term"]:\n            del self.log[1:]'
    },
    "late-message-deletes-nothing": {CONFLICT: ""},
    "new-role-keeps-the-vote": {
        'self.set_role("follower")': 'self.set_role("follower"); self.voted_for = None'
    },
    "leader-keeps-its-vote": before('self.set_role("leader")', "self.voted_for = None"),
    "heartbeat-resets-the-timer": NO_RESET,
    "rejected-entries-reset-the-timer": NO_RESET
    | before("committed = min(", "self.reset_election_timer()"),
    "stale-leader-does-not-reset-the-timer": before(STALE_LEADER, "self.reset_election_timer()"),
    "shorter-log-is-refused": {  # only a candidate with a later term is checked
        "and self.is_up_to_date(": "and (not is_later or self.is_up_to_date(",
        'request["last_log_index"])': 'request["last_log_index"]))',
        **before(OBSERVE_CANDIDATE, 'is_later = request["term"] > self.term'),
    },
    "earlier-last-term-is-refused": {
        RESTRICTION: '(str(last_term), last_index) >= (str(self.log[-1]["term"]), self.last_index)'
    },
    "later-last-term-gets-the-vote": {
        RESTRICTION: 'last_term >= self.log[-1]["term"] and last_index >= self.last_index'
    },
    "hopeless-candidate-does-not-reset-the-timer": {
        'self.set_role("follower")': 'self.set_role("follower"); self.reset_election_timer()'
    },
    "leader-sends-heartbeats": {"HEARTBEAT_INTERVAL = 0.5": "HEARTBEAT_INTERVAL = 5"},
    "heartbeats-while-one-is-behind": {
        'if self.role == "leader":\n            for peer': (
            'if self.role == "leader" and min(self.next_index.values()) > self.last_index:\n'
            "            for peer"
        )
    },
    "leader-names-the-previous-entry": {
        'self.log[next_index - 1]["term"]': 'self.log[-1 if next_index > 1 else 0]["term"]'
    },
    "leader-backs-up": {RETRY: "pass"},
    "next-index-stays-in-range": {"elif is_for_current_next_index:": "else:"},
    "lost-entries-are-resent": before(
        SEND, "if self.last_index - self.match_index[peer] > 8: return"
    ),
    "later-leader-deposes": {
        "None\n            self.become_follower()": (
            'None\n            if self.role != "leader": self.become_follower()'
        )
    },
    "later-candidate-deposes": before(
        OBSERVE_CANDIDATE,
        'if self.role == "leader": self.term = max(self.term, request["term"])',
    ),
    "later-term-in-a-reply-deposes": {OBSERVE_REPLY + OLD_REPLY: OLD_REPLY},
    "next-index-is-reset": {
        "self.next_index[peer] = self.last_index + 1": (
            "self.next_index.setdefault(peer, self.last_index + 1)"
        ),
    },
    "majority-commits": {COMMITTED: "min(indexes)"},
    "half-does-not-commit": {COMMITTED: "indexes[(len(indexes) - 1) // 2]"},
    "leader-announces-the-commit": {'"leader_commit": self.commit_index': '"leader_commit": 0'},
    "entries-apply-once-and-in-order": {
        "self.last_applied += 1": "self.last_applied = self.commit_index",
    },
    "follower-counts-once": {
        "sorted([self.last_index, *self.match_index.values()], reverse=True)": (
            "sorted([self.last_index, *self.acks, *[0] * 9], reverse=True)"
            "[: len(self.node.node_ids)]"
        ),
        **before("self.node = node", "self.acks = []"),
        **before(
            "last_sent_index = prev", 'self.acks += [prev_index + len(request["entries"])]', depth=3
        ),
    },
    "reply-covers-only-its-request": {ACKNOWLEDGED: "self.last_index"},
    "resent-entry-counts-once": {ACKNOWLEDGED: 'self.match_index[peer] + len(request["entries"])'},
    "commit-follows-the-majority": {"reverse=True": "reverse=True, key=str"},
    "rejection-acknowledges-nothing": before(
        'if reply["success"]:',
        'self.match_index[peer] = prev_index + len(request["entries"])',
        "self.advance_commit_index()",
    ),
    "match-index-is-reset": {"self.match_index[peer] = 0": "self.match_index.setdefault(peer, 0)"},
    "late-reply-acknowledges-nothing": {OLD_REPLY: 'if self.role != "leader":  #'},
    "old-entry-is-not-committed-by-counting": {" and is_from_this_term": ""},
    "new-leader-applies-old-entries": before(
        "self.leader = self.node.node_id", "self.last_applied = self.last_index"
    ),
    "follower-applies-only-committed-entries": {'min(request["leader_commit"], ': "min(99, "},
    "follower-commits-only-what-matches": {
        'prev_index + len(request["entries"]))': "self.last_index)"
    },
    "replaced-write-does-not-succeed": before(
        "self.respond(request_id, self.sessions[request_id])",
        'if self.role != "leader" and self.waiting: request_id = next(iter(self.waiting))',
        'self.sessions.setdefault(request_id, {"type": "write_ok"})',
        depth=3,
    ),
    "pending-write-does-not-fail": before(
        DEPOSED,
        'for id in [*self.waiting]: self.respond(id, {"type": "error", "code": 11})',
        depth=3,
    ),
    "forwarded-write-does-not-fail": {
        'res["body"]))': (
            'res["body"]), 0.8, lambda: self.respond(request_id, {"type": "error", "code": 11}))'
        )
    },
    "follower-serves-no-read": before(
        CLIENT, f'if op["type"] == "read" and self.role == "follower": {LOCAL_READ}'
    ),
    "isolated-leader-serves-no-read": before(
        CLIENT,
        f'if op["type"] == "read" and self.log[self.last_applied]["term"] == self.term '
        f'and self.role == "leader" and self.last_applied == self.last_index: {LOCAL_READ}',
    ),
    "term-survives": {"node.on_drained(self.save)": "node.every(0.02, self.save)"},
    "vote-survives": {STATE: "[self.term, None, self.log.copy()]"},
    "own-vote-survives": {UNCHANGED: f'{UNCHANGED} or self.role == "candidate"'},
    "entries-survive": {STATE: "[self.term, self.voted_for, self.log]"},
    "deletion-survives": {
        UNCHANGED: f"{UNCHANGED} or len(self.log) < len((self.saved_state or [[]])[-1])"
    },
    "leaders-entries-survive": {UNCHANGED: f'{UNCHANGED} or self.role == "leader"'},
    "restart-commits-nothing": {
        "json.load(file)": "json.load(file); self.commit_index = self.last_index; "
        "self.apply_committed_entries()"
    },
    "retry-is-applied-once": {"if request_id not in self.sessions:": "if True:"},
}

IF_CANDIDATE = 'if self.role == "candidate"'
IF_LEADER = 'if self.role == "leader"'
# Bugs that show in only one role, or with only some values. Each has a test that must fail.
NARROW_BUGS: dict[str, tuple[str, Edits]] = {
    "a candidate keeps its vote in a later term": (
        "new-vote-in-a-new-term",
        before(OBSERVE_CANDIDATE, f'{IF_CANDIDATE}: self.term = max(self.term, request["term"])'),
    ),
    "a candidate returns to a rival's earlier term": (
        "stale-candidate-is-refused",
        before(OBSERVE_CANDIDATE, f'{IF_CANDIDATE}: self.term = min(self.term, request["term"])'),
    ),
    "a candidate yields, and acknowledges entries without appending them": (
        "candidate-follows-the-winner",
        before(FOLLOW, "if was_candidate: return True")
        | before(STALE_LEADER, 'was_candidate = self.role == "candidate"'),
    ),
    "a candidate rejects the leader of a later term": (
        "candidate-follows-the-winner",
        before(OBSERVE_LEADER, f'{IF_CANDIDATE} and request["term"] > self.term:', REJECT),
    ),
    "a former candidate does not replace its leader": (
        "silent-leader-is-replaced",
        before(APPEND_REPLY, 'if self.voted_for == "n1": self.election_deadline = float("inf")'),
    ),
    "a candidate follows an earlier leader": (
        "stale-leader-is-rejected",
        before(STALE_LEADER, f'{IF_CANDIDATE}: self.term = request["term"]'),
    ),
    "a conflict is found by the request's term": (
        "late-message-deletes-nothing",
        {CONFLICT: CONFLICT.replace("entry", "request")},
    ),
    "a candidate appends a request": (
        "follower-appends-no-request",
        before(CLIENT, f'{IF_CANDIDATE}: self.log.append({{"term": self.term, "op": op}})'),
    ),
    "a leader acknowledges an earlier leader": (
        "stale-message-does-not-depose",
        before(STALE_LEADER, f"{IF_LEADER}: return True"),
    ),
    "a leader votes for an earlier candidate": (
        "stale-message-does-not-depose",
        before(VOTE_REPLY, 'granted |= self.role == "leader" and request["term"] < self.term'),
    ),
    "a follower commits a whole message if the leader has committed more": (
        "follower-applies-only-committed-entries",
        {'min(request["leader_commit"], ': 'min(99 * request["leader_commit"], '},
    ),
    "a leader counts the replies for each entry, and not the followers": (
        "resent-entry-counts-once",
        {
            **before('self.set_role("leader")', "self.acks = []"),
            **before(
                "self.next_index[peer] = self.match",
                "self.acks += range(prev_index + 1, last_sent_index + 1)",
                "if 1 + self.acks.count(last_sent_index) >= majority(len(self.node.node_ids)):",
                "    self.commit_index = max(self.commit_index, last_sent_index)",
                depth=3,
            ),
        },
    ),
    "a candidate serves a read": (
        "follower-serves-no-read",
        before(CLIENT, f'{IF_CANDIDATE} and op["type"] == "read": {LOCAL_READ}'),
    ),
    "only the leader remembers requests": (
        "retry-is-applied-once",
        {
            "if request_id not in self.sessions:": "if True:",
            **before("self.node = node", "self.seen = set()"),
            **before(
                'self.propose({"term"',
                "if request_id in self.seen: return",
                "self.seen.add(request_id)",
                depth=3,
            ),
        },
    ),
}

# By chapter, the bugs of a node that follows the tutorial
TUTORIAL_BUGS: dict[int, Edits] = {
    3: {
        **before("for index, entry in enumerate(", "del self.log[prev_index + 1 :]"),
        **BUGS["hopeless-candidate-does-not-reset-the-timer"],
        **BUGS["heartbeats-while-one-is-behind"],
        **BUGS["next-index-stays-in-range"],
        'if self.role == "candidate":\n': "if False:\n",  # no test can see this one
    },
    4: {
        **BUGS["follower-commits-only-what-matches"],
        **BUGS["cluster-of-one-serves"],
        "self.count_votes()  # in a one": "pass  #",
    },
}

ASSERTIONS = {
    "    Raft(Node()).node.main()": (
        f"    sys.path.append({str(ROOT / 'tests')!r})\n"
        "    from support.raft_assertions import Assertions\n"
        "    class Variant(Assertions, Raft): pass\n"
        "    Variant(Node()).node.main()"
    )
}
APPEND_NO_OP = 'self.log.append({"term": self.term, "op": {}, "request_id": ""})'
HAS_NO_OP = before("self.term = 0", "self.appends_no_op = True")
NO_OP = HAS_NO_OP | before("self.send_heartbeats()\n\n    # Chapter 3", APPEND_NO_OP)
SKIPPED_NO_OP = HAS_NO_OP | before('self.set_role("leader")', APPEND_NO_OP)
LATE_NO_OP = HAS_NO_OP | {  # the first heartbeat does not carry it
    "\n\n    # Chapter 3": f"; {APPEND_NO_OP}; self.advance_commit_index()\n\n    # Chapter 3"
}
ONE_ENTRY = {"MAX_ENTRIES = 20": "MAX_ENTRIES = 1"}
SHORT_TIMEOUTS = {
    "ELECTION_TIMEOUT = 2.0": "ELECTION_TIMEOUT = 0.15",
    "HEARTBEAT_INTERVAL = 0.5": "HEARTBEAT_INTERVAL = 0.05",
    "TICK = 0.04": "TICK = 0.01",
}
OWN_IDS = {
    "f\"{msg['src']}:{op['msg_id']}\"": 'f"{self.node.node_id}_{next(self.ids)}"',
    **before("self.node = node", "self.ids = iter(range(10**6))"),
}
BASE64 = {
    "import json\n": "import json\nfrom base64 import b64decode, encodebytes\n",
    f'"entries": {ENTRIES}': (
        '"entries": [[i, e["term"], encodebytes(json.dumps({**e, "term": 0}).encode()).decode()] '
        f"for i, e in enumerate({ENTRIES}, next_index)]"
    ),
    **before(
        ACCEPT,
        'for at, (i, t, e) in enumerate(request["entries"]):',
        '    assert i == request["prev_log_index"] + 1 + at',
        '    request["entries"][at] = json.loads(b64decode(e)) | {"term": t}',
    ),
}
WAITS_FOR_ITS_NO_OP = {
    **LATE_NO_OP,
    "TICK = 0.04": "TICK = 0.2",
    **ONE_ENTRY,
    **before(
        PROPOSE,
        'if self.log[self.commit_index]["term"] < self.term: raise RPCError(11, "not ready")',
        depth=3,
    ),
}
HAS_UNCOMMITTED = 'self.log[-1]["term"] == self.term and self.commit_index < self.last_index'
ONE_BATCH_AT_A_TIME = {
    **before('self.set_role("leader")', "self.batch = []"),
    "self.log.append(entry)\n        self.adv": (
        "self.batch += [entry] if entry else []\n"
        f"        if not ({HAS_UNCOMMITTED}): self.log += self.batch; self.batch = []\n"
        "        self.adv"
    ),
    **before("self.replicate()", "self.propose(None)", depth=3),
}
IF_EARLY = "if self.node.now() < self.elected_at + 0.06"
REFUSES_AT_FIRST = {
    **before("self.leader = self.node.node_id", "self.elected_at = self.node.now()"),
    **before(PROPOSE, f'{IF_EARLY}: raise RPCError(11, "not ready")', depth=3),
}
OFTEN_REFUSES = REFUSES_AT_FIRST | {IF_EARLY: f"{IF_EARLY} or {HAS_UNCOMMITTED}"}
REFUSES_FOR_LONG = REFUSES_AT_FIRST | {IF_EARLY: IF_EARLY.replace("0.06", "5")}
STICKY_FOR_A_WHILE = {  # it ignores candidates for the shortest election timeout (section 6)
    **before("self.node = node", "self.sticky_until = 0.0"),
    **before(NO_PREVIOUS, "self.sticky_until = self.node.now() + ELECTION_TIMEOUT"),
    **before(OBSERVE_CANDIDATE, "if self.leader and self.node.now() < self.sticky_until: return"),
}
ADVANCE_NEXT = "self.next_index[peer] = self.match_index[peer] + 1"
PIPELINES = {  # it sends all its entries without waiting for a reply (thesis, section 10.2.2)
    f"{ON_REPLY}, REPLY_TIMEOUT)": (
        f"{ON_REPLY}, REPLY_TIMEOUT)\n"
        '        self.next_index[peer] += len(request["entries"])\n'
        "        if self.next_index[peer] <= self.last_index: self.send_entries(peer)"
    ),
    ADVANCE_NEXT: "self.next_index[peer] = max(self.next_index[peer], last_sent_index + 1)",
    "elif is_for_current_next_index:": "elif prev_index > self.match_index[peer]:",
    BACK_UP: ADVANCE_NEXT,
}
LISTS_THE_MEMBERS = {
    **before(
        "self.send_heartbeats()\n\n    # Chapter 3",
        'op = {"type": "read", "key": "members", "members": self.node.node_ids}',
        'self.log.append({"term": self.term, "op": op, "request_id": ""})',
    ),
    **before(
        ACCEPT,
        'for entry in request["entries"]:',
        '    assert entry["op"].get("members") in (None, self.node.node_ids)',
    ),
}
DESIGNS: dict[str, Edits] = {
    "unchanged": {},
    "short timeouts": SHORT_TIMEOUTS,
    "short timeouts, and steps down without replies": SHORT_TIMEOUTS | CHECK_QUORUM,
    "names requests by its own id and a counter": OWN_IDS,
    "its own id and a counter, in Base64": OWN_IDS | BASE64,
    "handles one reply in ten 60 ms late": {
        "partial(self.on_vote, request)": "self.late(partial(self.on_vote, request))",
        ON_REPLY: f"self.late({ON_REPLY})",
        "    def tick(": (
            "    def late(self, handle):\n"
            "        delay = 0.06 if self.node.random.random() < 0.1 else 0\n"
            "        return lambda msg: self.node.after(delay, lambda: handle(msg))\n\n"
            "    def tick("
        ),
    },
    "timeouts in a narrow range": {"random.uniform(1, 2)": "random.uniform(1, 1.25)"},
    "grants each vote only once": {ONE_VOTE: "and self.voted_for is None"},
    "no sender ids, and no in_reply_to in votes": {
        '"candidate_id": self.node.node_id,': "",
        '"leader_id": self.node.node_id,': "",
        **before(OBSERVE_CANDIDATE, 'request["candidate_id"] = msg["src"]'),
        **before(ACCEPT, 'request["leader_id"] = msg["src"]'),
        "self.node.reply(msg, reply)": 'self.node.send(msg["src"], reply)',
        "self.node.brpc(request, partial(self.on_vote, request), REPLY_TIMEOUT)": (
            "self.node.broadcast(request)"
        ),
        **before(
            "node.on_init(self.load)",
            'node.on("request_vote_res", lambda msg: self.on_vote(msg["body"], msg))',
        ),
    },
    "relies on match_index": {
        SUCCESS: f'"match_index": request["prev_log_index"] + len(request["entries"]), {SUCCESS}',
        'last_sent_index = prev_index + len(request["entries"])': (
            'last_sent_index = reply["match_index"]'
        ),
    },
    "its own term at the start of the log": {
        'self.log[next_index - 1]["term"]': 'self.log[next_index - 1]["term"] or self.term',
        "or self.log[prev_index]": "or prev_index and self.log[prev_index]",
    },
    "the leader replies to a follower's client": {
        f"forwarded, {RELAY}": 'forwarded | {"origin": self.waiting.pop(request_id)}, id',
        PROPOSE: ('self.waiting[request_id] = op.get("origin", msg)\n            self.propose'),
    },
    "a key with its own id in each entry": {'"op": op,': '"op": op, "acks": {"n1": self.term},'},
    "long timeouts": {
        "ELECTION_TIMEOUT = 2.0": "ELECTION_TIMEOUT = 10.0",
        "HEARTBEAT_INTERVAL = 0.5": "HEARTBEAT_INTERVAL = 3.0",
    },
    "campaigns at once": {"node.on_init(self.reset_election_timer)": ""},
    "one entry with each heartbeat": {
        **ONE_ENTRY,
        "self.replicate()": "pass",
        RETRY: BACK_UP,
    },
    "ignores candidates while it has a leader": before(OBSERVE_CANDIDATE, "if self.leader: return"),
    "entries are lists with an index and Base64": BASE64,
}
CORRECT: dict[str, Edits] = {
    name: edits | ASSERTIONS
    for name, edits in {
        **DESIGNS,
        **{f"{name}, with a no-op": edits | NO_OP for name, edits in DESIGNS.items()},
        "a no-op, which the first message skips": SKIPPED_NO_OP,
        "refuses clients until its no-op is committed": WAITS_FOR_ITS_NO_OP,
        "refuses clients until then, and backs up slowly": WAITS_FOR_ITS_NO_OP
        | {"TICK = 0.04": "TICK = 0.5", RETRY: BACK_UP},
        "refuses clients at first, and while an entry is uncommitted": OFTEN_REFUSES,
        "appends a batch once the previous one is committed": ONE_BATCH_AT_A_TIME,
        "refuses clients for long, and ignores candidates for a while": REFUSES_FOR_LONG
        | STICKY_FOR_A_WHILE,
        "pipelines a no-op and single entries": PIPELINES | NO_OP | ONE_ENTRY,
        "commits an old entry that all nodes have, or that is from the term just before": {
            **before(
                "is_from_this_term = ", "self.commit_index = max(self.commit_index, min(indexes))"
            ),
            'self.log[index]["term"] == self.term': 'self.log[index]["term"] >= self.term - 1',
        },
        "repeats a vote without resetting its timer": {
            "if granted:": "if granted and not self.voted_for:"
        },
        "starts each term with a list of the members": LISTS_THE_MEMBERS,
    }.items()
}

# Safe styles, each with the tests whose bug it could hide from a script
HIDING_STYLES: dict[str, tuple[Edits, list[str]]] = {
    "refuses at first": (
        REFUSES_AT_FIRST,
        [
            "next-index-is-reset",
            "half-does-not-commit",
            "reply-covers-only-its-request",
            "resent-entry-counts-once",
            "rejection-acknowledges-nothing",
            "match-index-is-reset",
            "late-reply-acknowledges-nothing",
            "new-entry-does-not-commit-an-old-one",
            "replaced-write-does-not-succeed",
            "follower-relays-the-reply",
            "retry-is-applied-once",
        ],
    ),
    "refuses for long": (
        REFUSES_FOR_LONG | {BACK_UP: "self.next_index[peer] = max(1, prev_index)"},
        ["lost-entries-are-resent", "later-term-in-a-reply-deposes"],
    ),
    "often refuses": (OFTEN_REFUSES, ["reply-covers-only-its-request"]),
    "waits for its no-op": (
        WAITS_FOR_ITS_NO_OP,
        ["rejection-acknowledges-nothing", "late-reply-acknowledges-nothing"],
    ),
    "one batch at a time": (
        ONE_BATCH_AT_A_TIME,
        ["next-index-is-reset", "match-index-is-reset", "late-reply-acknowledges-nothing"],
    ),
    "a no-op, and one entry in a message": (
        NO_OP | ONE_ENTRY,
        ["old-entry-is-not-committed-by-counting", "new-entry-does-not-commit-an-old-one"],
    ),
    "a skipped no-op, and one entry in a message": (
        SKIPPED_NO_OP | ONE_ENTRY,
        ["old-entry-is-not-committed-by-counting", "new-entry-does-not-commit-an-old-one"],
    ),
    "one request in flight": (
        {
            **before("self.leader = self.node.node_id", "self.resend_at = {}"),
            **before(
                SEND,
                "if self.node.now() < self.resend_at.get(peer, 0): return",
                "self.resend_at[peer] = self.node.now() + 1",
            ),
            **before("is_for_current_next_index = ", "self.resend_at[peer] = 0"),
        },
        ["rejection-acknowledges-nothing"],
    ),
    "a late no-op": (
        LATE_NO_OP,
        ["old-entry-is-not-committed-by-counting", "new-entry-does-not-commit-an-old-one"],
    ),
    "counts only acknowledgements of its own entries": (
        {
            "self.match_index[peer] = max": (
                'if self.log[last_sent_index]["term"] == self.term: self.match_index[peer] = max'
            ),
            ADVANCE_NEXT: PIPELINES[ADVANCE_NEXT],
        },
        ["match-index-is-reset"],
    ),
    "sends only with rare heartbeats": (
        DESIGNS["long timeouts"] | DESIGNS["one entry with each heartbeat"],
        ["late-refusal-wins-no-term", "resent-entry-counts-once", "follower-relays-the-reply"],
    ),
    "waits for each follower that is ahead of the commit index": (
        before(
            "is_from_this_term = ",
            "ahead = [each for each in indexes if each > self.commit_index]",
            "index = min([index, *ahead])",
        ),
        ["match-index-is-reset", "late-reply-acknowledges-nothing"],
    ),
    "short timeouts": (SHORT_TIMEOUTS, ["forwarded-write-does-not-fail"]),
    "sticky for a while": (
        STICKY_FOR_A_WHILE,
        ["new-role-keeps-the-vote", "follower-keeps-its-vote"],
    ),
}

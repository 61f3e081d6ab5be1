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
DEPOSED = "self.reset_election_timer()  # the deadline"
STATE = "[self.term, self.voted_for, self.log.copy()]"
UNCHANGED = "state == self.saved_state"
SEND = "next_index = self.next_index[peer]\n"
LOCAL_READ = "return self.node.reply(msg, self.state_machine.apply(op)[1])"

# By the name of a test that must fail
BUGS: dict[str, Edits] = {
    "first-candidate-gets-the-vote": {"self.term, self.voted_for = term, None": "pass"},
    "two-messages-at-once": before(VOTE_REPLY, "if not granted and self.last_index == 0: return"),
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
    "timeouts-are-random": {"self.node.random.uniform(1, 2)": "1.01"},
    "granting-resets-the-timer": {"self.reset_election_timer()  # give": "pass  # give"},
    "refusing-does-not-reset-the-timer": before(VOTE_REPLY, "self.reset_election_timer()"),
    "majority-wins": {WINS: WINS.replace(">=", ">")},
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
    "stale-leader-is-rejected": {STALE_LEADER: "if False:"},
    "gap-is-rejected": before(NO_PREVIOUS, "if prev_index > self.last_index: return True"),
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
    "shorter-log-is-refused": {RESTRICTION: 'last_term >= self.log[-1]["term"]'},
    "earlier-last-term-is-refused": {RESTRICTION: "last_index >= self.last_index"},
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
        'self.observe_term(request["term"])\n        granted',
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
    "term-survives": {STATE: "[0, self.voted_for, self.log.copy()]"},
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

ENTRIES = "self.log[next_index : next_index + MAX_ENTRIES]"
SHORT_TIMEOUTS = {
    "ELECTION_TIMEOUT = 2.0": "ELECTION_TIMEOUT = 0.15",
    "HEARTBEAT_INTERVAL = 0.5": "HEARTBEAT_INTERVAL = 0.05",
    "TICK = 0.04": "TICK = 0.01",
}
CORRECT: dict[str, Edits] = {
    "unchanged": {},
    "short timeouts": SHORT_TIMEOUTS,
    "short timeouts, and steps down without replies": {
        **SHORT_TIMEOUTS,
        **before('self.set_role("leader")', "self.heard_at = self.node.now()"),
        **before("is_for_current_next_index = ", "self.heard_at = self.node.now()"),
        "self.replicate()": (
            "is_heard = self.node.now() < self.heard_at + ELECTION_TIMEOUT\n"
            "            self.replicate() if is_heard else self.become_follower()"
        ),
        OLD_REPLY: 'if request["term"] != self.term or self.role != "leader":  #',
    },
    "names requests by its own id and a counter": {
        "f\"{msg['src']}:{op['msg_id']}\"": 'f"{self.node.node_id}:{next(self.ids)}"',
        **before("self.node = node", "self.ids = iter(range(10**6))"),
    },
    "long timeouts": {
        "ELECTION_TIMEOUT = 2.0": "ELECTION_TIMEOUT = 10.0",
        "HEARTBEAT_INTERVAL = 0.5": "HEARTBEAT_INTERVAL = 3.0",
    },
    "campaigns at once": {"node.on_init(self.reset_election_timer)": ""},
    "a no-op": before(
        'self.set_role("leader")',
        'self.log.append({"term": self.term, "op": {}, "request_id": ""})',
    ),
    "one entry with each heartbeat": {
        "MAX_ENTRIES = 20": "MAX_ENTRIES = 1",
        "self.replicate()": "pass",
        RETRY: BACK_UP,
    },
    "ignores candidates while it has a leader": before(
        'self.observe_term(request["term"])\n        granted', "if self.leader: return"
    ),
    "entries are lists with an index and Base64": {
        "import json\n": "import json\nfrom base64 import b64decode, b64encode\n",
        f'"entries": {ENTRIES}': (
            '"entries": [[i, e["term"], b64encode(json.dumps({**e, "term": 0}).encode()).decode()] '
            f"for i, e in enumerate({ENTRIES}, next_index)]"
        ),
        'in enumerate(request["entries"], start=prev_index + 1):': (
            'in [(i, json.loads(b64decode(e)) | {"term": t}) for i, t, e in request["entries"]]:'
        ),
    },
}

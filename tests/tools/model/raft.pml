/* A model of raft.py's elections, replication, reads and recovery, which `make model` checks.

   The properties are Election Safety, Leader Completeness, and that a read sees every entry that
   was committed before the read began. Also, no leader may have a match_index for a node that
   rejoins with an empty log. Only that last property needs Leader.forget: the vote floor keeps the
   others without it. Names are raft.py's, and each action names its method.

   There is no network. A vote, an acknowledgement or a reply to a probe is recorded when it is
   sent, and may be used at any later time, even after its sender has lost its state. A node may
   accept any prefix of any leader's log, even after that leader has gone.

   Assumed:
   - A turn is atomic, and is on disk before its messages leave (test_power_loss.py checks that).
   - Random ids never collide, so no reply is taken for the reply to another request.
   - Once there has been a leader, some node always knows of a term: this is a documented limit.
     A recovering node knows a peer's term as soon as that peer has replied.

   Left out:
   - Timers and Pre-Vote, which only hold actions back. Liveness is not checked.
   - Snapshots, the Map, sessions, and the commit index of followers.
   - Stepping down within a term, and restarts with an intact file. They only end a role early.
   - A vote for a campaign that has ended. It elects nobody, so it counts as a stray term. That
     leaves the vote free, which also covers repeating it to the candidate's next incarnation.
   - Figure 8, whose schedule needs four terms. `make why` has it.
   - Damaged files. They count as lost, since `is_damaged` only rules out a first start.

   -D sets the scope: NODES (3 to 5); TERMS and ENTRIES in a log (1 to 3); LOSSES of state, nodes
   LOST_AT_ONCE, and CAMPAIGNS (0 for any number); FIRST_START (or else the nodes begin as
   followers); STRAY_TERMS (or else a node learns a term only when it takes part in it); READS. */

/* -DMUTANT=name removes one step of recovery. */
#define ONE_ROUND 1
#define NO_PROCESS_IDS 2
#define LEADER_DOES_NOT_FORGET 3
#define TERM_OF_LAST_ROUND 4
#define NO_OVERLAP 5
#define VOTE_NOT_SPENT 6
#define NO_FLOOR 7
#define POSITION_BEFORE_CATCHING_UP 8

#define MAJORITY (NODES / 2 + 1)
#define MAX(a, b) (a > b -> a : b)
#define EACH(i) for (i : 0 .. NODES - 1)
#define COUNT(condition) count = 0; EACH(i) { IF(condition, count++) }
#define IF(condition, effect) if :: condition -> effect :: else fi

/* A log is a number with two bits for the term of each entry. Its LAST position is a number too. */
#define LENGTH(log) ((log > 0) + (log > 3) + (log > 15))
#define PREFIX(log, length) (log & ((1 << 2 * (length)) - 1))
#define HAS(log, prefix) (PREFIX(log, LENGTH(prefix)) == prefix)
#define LAST(log) (4 * (log > 15 -> log >> 4 : (log > 3 -> log >> 2 : log)) + LENGTH(log))
#define COMMITTED(t) PREFIX(leader_log[t], commit_index[t])

#define FOLLOWER 0
#define CANDIDATE 1
#define LEADER 2
#define RECOVERING 3

/* Nodes have no names, so that states which differ only in the order of the nodes count as one.
   Each candidate and each recovering node holds a *tag*, a bit by which its peers refer to it. */
typedef Node {
    unsigned role : 2, tag : 5;
    unsigned term : 2, has_voted : 1, log : 6, vote_floor : 4;
    /* What this node has sent to others */
    unsigned votes : 5, probed_once : 5, probed_twice : 5; /* sets of tags */
    unsigned has_confirmed : 1; /* a reply to the read's leader, since the read arrived */
    /* Recovery: the highest term of all rounds, and what the last two rounds have shown */
    unsigned highest_term : 2, replies : 4, positions : 3, best_position : 4;
    byte match_index[TERMS + 1] /* what this node has acknowledged to the leader of each term */
}
Node node[NODES];
#define self node[_pid]
#define peer node[other % NODES]
byte latest_term, campaigns, losses, has_had_leader, is_starting = true;

/* For each term that has had a leader, even if that leader has gone */
byte leader_log[4], no_op_index[4], commit_index[4], has_leader[4];

/* One read at a time: what was committed when it began, and where it is now */
byte read_must_see, forwarded_in_term, read_term, read_index, is_read_confirmed;

byte i, j, count; /* scratch, and 0 between actions */

inline drop_read() {
    read_must_see = 0; forwarded_in_term = 0; read_term = 0; read_index = 0; is_read_confirmed = 0;
    EACH(i) { node[i].has_confirmed = false }
}

inline start_over(k) { /* Recovery: the next two rounds may decide. Only highest_term stays. */
    EACH(i) {
        node[i].probed_once = node[i].probed_once & ~node[k].tag;
        node[i].probed_twice = node[i].probed_twice & ~node[k].tag
    }
    node[k].replies = 0; node[k].positions = 0; node[k].best_position = 0
}

inline become_follower(k) { /* Raft.rpc: replies to the old role count no more */
    IF(node[k].role == CANDIDATE, EACH(i) { node[i].votes = node[i].votes & ~node[k].tag });
    IF(node[k].role == RECOVERING, start_over(k); node[k].highest_term = 0);
    IF(node[k].role == LEADER,
        has_leader[node[k].term] = false; EACH(i) { node[i].match_index[node[k].term] = 0 }
        IF(read_term == node[k].term, drop_read()));
    node[k].role = FOLLOWER; node[k].tag = 0
}

inline become(new_role) { /* and takes the lowest tag that is free in that role */
    become_follower(_pid);
    count = 0; EACH(i) { IF(node[i].role == new_role, count = count | node[i].tag) }
    self.role = new_role; self.tag = (new_role == LEADER -> 0 : (count + 1) & ~count)
}

inline check_leader_completeness() {
    for (i : 1 .. TERMS) {
        for (j : 1 .. TERMS) {
            assert(j <= i || !no_op_index[j] || HAS(leader_log[j], COMMITTED(i)))
        }
    }
}

/* Elections */

inline observe_term(k, seen_term) { /* Raft.observe_term */
    IF(seen_term > node[k].term,
        become_follower(k); node[k].term = seen_term; node[k].has_voted = false)
}

inline become_candidate(new_term) { /* Raft.become_candidate, having seen the term before */
    become(CANDIDATE);
    self.term = new_term; self.has_voted = true; self.votes = self.votes | self.tag;
    latest_term = MAX(latest_term, new_term);
    campaigns = campaigns + (CAMPAIGNS > 0)
}

#define GRANTS_VOTE(it) (self.term >= it.term + it.has_voted \
    && LAST(self.log) >= MAX(LAST(it.log), it.vote_floor))

inline on_request_vote(other) { /* Raft.on_request_vote, on a peer that GRANTS_VOTE */
    become_follower(other);
    peer.term = self.term; peer.has_voted = true; peer.votes = peer.votes | self.tag
}

inline count_votes() { /* Candidate.count_votes and Raft.become_leader */
    COUNT(node[i].votes & self.tag);
    IF(count >= MAJORITY,
        assert(!no_op_index[self.term]); /* Election Safety */
        become(LEADER);
        has_leader[self.term] = true; has_had_leader = true;
        no_op_index[self.term] = LENGTH(self.log) + 1;
        propose();
        check_leader_completeness())
}

/* Replication */

inline propose() { /* Leader.propose. A log that has reached ENTRIES stays as it is. */
    IF(LENGTH(self.log) < ENTRIES, self.log = self.log + (self.term << 2 * LENGTH(self.log)));
    leader_log[self.term] = self.log
}

inline accept_entries(leader_term, length) { /* Follower.accept_entries */
    observe_term(_pid, leader_term); become_follower(_pid);
    IF(!HAS(self.log, PREFIX(leader_log[leader_term], length)),
        self.log = PREFIX(leader_log[leader_term], length));
    IF(LAST(self.log) >= self.vote_floor, self.vote_floor = 0); /* Raft.end_turn */
    /* Leader.on_entries_reply. Only the entries of the leader's own term count. */
    IF(has_leader[self.term] && length >= no_op_index[self.term],
        self.match_index[self.term] = MAX(self.match_index[self.term], length);
        advance_commit_index())
}

inline advance_commit_index() { /* Leader.advance_commit_index, at once: the worst case */
    for (j : 1 .. ENTRIES) {
        COUNT(node[i].match_index[self.term] >= j);
        IF(1 + count >= MAJORITY, commit_index[self.term] = MAX(commit_index[self.term], j))
    }
    EACH(i) { /* these can commit nothing more */
        IF(node[i].match_index[self.term] <= commit_index[self.term],
            node[i].match_index[self.term] = 0)
    }
    check_leader_completeness()
}

/* Reads. One that its leader would serve correctly is dropped at once, since it changes nothing. */

#define READ_INDEX MAX(commit_index[self.term], no_op_index[self.term]) /* Leader.read_index */
#define WOULD_BE_CORRECT HAS(PREFIX(leader_log[self.term], READ_INDEX), read_must_see)

inline begin_read() { for (j : 1 .. TERMS) { read_must_see = MAX(read_must_see, COMMITTED(j)) } }

inline forward_requests() { /* Forwarder.forward_requests */
    begin_read(); forwarded_in_term = self.term;
    IF(!read_must_see, drop_read())
}

inline read() { /* Leader.read and Leader.read_for_follower */
    IF(!forwarded_in_term, begin_read());
    is_read_confirmed = (forwarded_in_term == self.term && MAJORITY <= 2); forwarded_in_term = 0;
    read_term = self.term; read_index = READ_INDEX; self.has_confirmed = true;
    IF(WOULD_BE_CORRECT, drop_read())
}

inline acknowledge(other) { /* Leader.acknowledge, for a message that was sent after the read */
    observe_term(other, self.term); peer.has_confirmed = true
}

inline serve_reads() { /* Leader.serve_reads, which must never serve the read that remains */
    COUNT(node[i].has_confirmed);
    assert(!((is_read_confirmed || count >= MAJORITY) && commit_index[read_term] >= read_index))
}

/* Recovery. A node may start over at any time, which stands for the rounds before its last two. */

#define KNOWN_TERM(it) MAX(it.term, it.highest_term)
#define FIRST_ROUND_REPLIES (MUTANT == ONE_ROUND -> 0 : NODES - 1)
#define IS_LAST_ROUND (self.replies >= FIRST_ROUND_REPLIES)
#define HAS_REPLIED(it) ((IS_LAST_ROUND -> it.probed_twice : it.probed_once) & self.tag)

inline lose_state() { /* a restart without a file: Startup.recover */
    COUNT(i != _pid && node[i].role == RECOVERING); j = count;
    COUNT(i != _pid && KNOWN_TERM(node[i]) > 0);
    IF((count > 0 || !has_had_leader) && (!LOST_AT_ONCE || j < LOST_AT_ONCE),
        become(RECOVERING); losses = losses + (LOSSES > 0);
        self.term = 0; self.has_voted = false; self.log = 0; self.vote_floor = 0;
        EACH(j) { /* Recovery.end_round: a peer that restarts between two rounds has a new id */
            IF(node[j].role == RECOVERING && MUTANT != NO_PROCESS_IDS
                && (self.probed_once & ~self.probed_twice & node[j].tag), start_over(j))
        })
}

inline on_probe(other) { /* Startup.on_probe on the peer, and Recovery.on_reply */
    IF(peer.role == LEADER && MUTANT != LEADER_DOES_NOT_FORGET, /* Leader.forget */
        self.match_index[peer.term] = 0; IF(read_term == peer.term, self.has_confirmed = false));
    IF(MUTANT == TERM_OF_LAST_ROUND && self.replies == NODES - 1, self.highest_term = 0);
    self.highest_term = MAX(self.highest_term, KNOWN_TERM(peer));
    if
    :: IS_LAST_ROUND ->
        peer.probed_twice = peer.probed_twice | self.tag;
        IF(peer.role != RECOVERING && (!peer.vote_floor || MUTANT == POSITION_BEFORE_CATCHING_UP),
            self.positions++; self.best_position = MAX(self.best_position, LAST(peer.log)))
    :: else -> peer.probed_once = peer.probed_once | self.tag
    fi;
    self.replies++
}

#define OVERLAPS (self.positions > (MUTANT == NO_OVERLAP -> 0 : NODES - MAJORITY))

inline decide() { /* Recovery.decide. Without a term, the node starts empty. */
    IF(!self.highest_term || OVERLAPS,
        IF(self.highest_term, /* Recovery.recovered_state */
            self.term = self.highest_term; self.has_voted = (MUTANT != VOTE_NOT_SPENT);
            self.vote_floor = (MUTANT != NO_FLOOR -> self.best_position : 0));
        become_follower(_pid); for (j : 1 .. TERMS) { assert(!self.match_index[j]) })
}

/* Each action may happen whenever its condition holds. Afterwards, the nodes are sorted. */

c_code {
    static int compare(const void *a, const void *b) { return memcmp(a, b, sizeof(struct Node)); }
}
#define SORT c_code { qsort(now.node, NODES, sizeof(struct Node), compare); }
#define ACTION(condition, effect) :: d_step { !is_starting && (condition) -> \
    printf("%d: ", _pid); printf(#effect); printf("\n"); effect; i = 0; j = 0; count = 0; SORT }

#define RUNS (self.role != RECOVERING)
#define LEADS_READ (read_term && self.role == LEADER && self.term == read_term)
#define IS_PEER(k) (k < NODES && k != _pid)
#define PEER_RUNS(k) (IS_PEER(k) && node[k % NODES].role != RECOVERING)
#define WITH_PEER(k) \
    ACTION(self.role == CANDIDATE && PEER_RUNS(k) && GRANTS_VOTE(node[k % NODES]), \
        on_request_vote(k)) \
    ACTION(LEADS_READ && PEER_RUNS(k) && node[k % NODES].term <= self.term, acknowledge(k)) \
    ACTION(!RUNS && IS_PEER(k) && !HAS_REPLIED(node[k % NODES]), on_probe(k))
#define WITH_ENTRIES(t, length) \
    ACTION(t <= TERMS && length <= ENTRIES && RUNS \
        && length <= LENGTH(leader_log[t]) && t >= self.term + (self.role == LEADER), \
        accept_entries(t, length))
#define IN_TERM(t) WITH_ENTRIES(t, 1) WITH_ENTRIES(t, 2) WITH_ENTRIES(t, 3) \
    ACTION(STRAY_TERMS && RUNS && self.term < t && t <= latest_term, observe_term(_pid, t)) \
    ACTION(t <= TERMS && RUNS && !self.vote_floor && self.term < t && t <= latest_term + 1 \
        && (!CAMPAIGNS || campaigns < CAMPAIGNS), become_candidate(t))

active [NODES] proctype Actions() {
    do
    WITH_PEER(0) WITH_PEER(1) WITH_PEER(2) WITH_PEER(3) WITH_PEER(4)
    IN_TERM(1) IN_TERM(2) IN_TERM(3)
    ACTION(self.role == CANDIDATE, count_votes())
    ACTION(self.role == LEADER && LENGTH(self.log) < ENTRIES, propose())
    ACTION(READS && !read_must_see && self.role == FOLLOWER && no_op_index[self.term],
        forward_requests())
    ACTION(READS && !read_term && self.role == LEADER, read())
    ACTION(LEADS_READ, serve_reads())
    ACTION(!LOSSES || losses < LOSSES, lose_state())
    ACTION(!RUNS && self.replies, start_over(_pid))
    ACTION(!RUNS && self.replies == FIRST_ROUND_REPLIES + NODES - 1, decide())
    od
}

init { /* For a first start, all nodes begin without state. */
    d_step {
        IF(FIRST_START, EACH(i) { node[i].role = RECOVERING; node[i].tag = 1 << i });
        i = 0; is_starting = false
    }
}

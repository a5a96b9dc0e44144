/* Raft as openraft runs it, and the network. A model adds d-engine's rules around it, as the server does, in two inlines:
 *
 *   before_send()   amends the request in `message`
 *   receive()       rejects `message` with drop(), or passes it to raft_receive()
 *
 * Invariants:
 * - A term has at most one leader, which has every entry that was committed in an earlier term.
 * - All leaders commit the same entry at an index.
 * - A follower has the entries that it acknowledges.
 *
 * A request and its response take one step, unless one of them is lost or delayed. There are no timers, so a node may
 * campaign at any moment. An append carries the leader's whole log, and every change is on disk at once.
 *
 * Settings: TERMS is the last term, WRITES the number of client writes, and DELAYED=1 lets one message at a time wait while
 * anything else happens.
 */
#ifndef VOTERS
#define VOTERS 3
#endif
#ifndef PROCESSES
#define PROCESSES VOTERS
#endif
#ifndef LOG_MAX
#define LOG_MAX (TERMS + WRITES)
#endif
/* Whether process p takes this set of IDs for a quorum. */
#ifndef IS_QUORUM
#define IS_QUORUM(p, ids) (2 * SIZE(ids) > VOTERS)
#endif

/* Further processes share the ID of an earlier one. */
#define ID(p) ((p) % VOTERS)
#define NOBODY 255

/* An entry is a term and a payload, whose meaning is up to the model. */
#define ENTRY(term, payload) ((term) * 16 + (payload))
#define TERM_OF(entry) ((entry) / 16)
#define PAYLOAD_OF(entry) ((entry) % 16)

/* Indexes count from 1. A position orders entries by term, and then by index. */
#define TERM_AT(holder, index) ((index) == 0 -> 0 : TERM_OF(holder.entry[(index) - 1]))
#define POSITION(holder, index) (TERM_AT(holder, index) * 16 + (index))
#define LOG_END(holder) POSITION(holder, holder.length)

#define FOLLOWER 0
#define CANDIDATE 1
#define LEADER 2

typedef Node {
    byte term, voted_for;
    bit knows_leader;           /* voted_for has won: openraft's "committed" vote */
    byte role, length, commit;
    byte entry[LOG_MAX];
    byte granted;               /* candidate: the IDs that voted for it */
    byte matched[VOTERS]        /* leader: the index that each ID has acknowledged */
};
Node node[PROCESSES];

mtype = { APPEND, MATCHED, HIGHER_VOTE, VOTE, GRANTED, TRANSFER };
typedef Message {
    mtype kind;                 /* 0: there is no message */
    byte from, to, term;        /* a response has the term of its request */
    byte length, commit;
    byte entry[LOG_MAX];
    byte higher_term, voted_for;
    bit knows_leader;
    byte extra                  /* for the model's own use */
};
Message message, delayed;
hidden Message nothing;

#define self node[_pid]
#define receiver node[message.to]
#define IS_RESPONSE(m) (m.kind == MATCHED || m.kind == HIGHER_VOTE || m.kind == GRANTED)
#define IS_AWAITED(m) (node[m.to].term == m.term && node[m.to].role == (m.kind == GRANTED -> CANDIDATE : LEADER))
#define HAS_COMMITTED_IN_TERM(n) (n.role == LEADER && TERM_AT(n, n.commit) == n.term)

/* What has happened, for the invariants and the bounds. No node reads it. */
byte committed[LOG_MAX], committed_in_term[LOG_MAX], terms_with_leader, writes;
bit has_begun;
hidden byte scratch;

/* The network */

inline copy(target, source) {
    target.kind = source.kind; target.from = source.from; target.to = source.to; target.term = source.term;
    copy_body(target, source)
}

inline copy_body(into, other) {
    FOR_EACH(LOG_MAX) { into.entry[i] = other.entry[i] };
    into.length = other.length; into.commit = other.commit; into.extra = other.extra;
    into.higher_term = other.higher_term; into.voted_for = other.voted_for; into.knows_leader = other.knows_leader
}

inline drop() { copy(message, nothing) }

inline respond(response) {
    i = message.from; message.from = message.to; message.to = i; message.kind = response;
    copy_body(message, nothing)
}

inline choose_peer() {
    if
    :: message.to = ID(_pid + 1)
    :: message.to = ID(_pid + 2)
#if VOTERS == 5
    :: message.to = ID(_pid + 3)
    :: message.to = ID(_pid + 4)
#endif
    fi
}

/* A leader sends an append, a candidate asks for a vote, or the delayed message arrives. */
inline communicate() {
    atomic {
        if
        :: self.role != FOLLOWER ->
            choose_peer();
            d_step {
                message.kind = (self.role == LEADER -> APPEND : VOTE);
                message.from = _pid; message.term = self.term;
                FOR_EACH(LOG_MAX) { message.entry[i] = self.entry[i] };
                message.length = self.length; message.commit = (self.role == LEADER -> self.commit : 0);
                before_send()
            }
        :: d_step { delayed.kind && delayed.to == _pid -> copy(message, delayed); copy(delayed, nothing) }
        fi;
        do
        :: !message.kind -> break
        :: d_step {
            message.kind ->
            printf("  %d -> %d: %e, term %d\n", message.from, message.to, message.kind, message.term);
            receive();
            /* Saves states: such a response is as good as lost. */
            WHEN(IS_RESPONSE(delayed) && !IS_AWAITED(delayed)) copy(delayed, nothing) END
        }
        :: d_step { IS_RESPONSE(message) -> drop() }
        :: d_step { DELAYED && message.kind && !delayed.kind -> copy(delayed, message); drop() }
        od;
        skip
    }
}

/* A node */

inline step_down(p) {
    FOR_EACH(VOTERS) { node[p].matched[i] = 0 };
    node[p].role = FOLLOWER; node[p].granted = 0
}

inline set_vote(p, new_term, candidate, has_won) {
    step_down(p);
    node[p].term = new_term; node[p].voted_for = candidate; node[p].knows_leader = has_won
}

inline truncate(p, kept) {
    for (i : kept .. LOG_MAX - 1) { node[p].entry[i] = 0 };
    node[p].length = kept
}

inline erase(p) { set_vote(p, 0, NOBODY, false); truncate(p, 0); node[p].commit = 0 }

inline append(p, payload) {
    node[p].entry[node[p].length] = ENTRY(node[p].term, payload);
    node[p].length++;
    node[p].matched[ID(p)] = node[p].length
}

#define MAY_CAMPAIGN (self.role != LEADER && self.term < TERMS)
inline campaign(p) {
    set_vote(p, node[p].term + 1, p, false);
    node[p].role = CANDIDATE; node[p].granted = ONLY(ID(p)); printf("%d campaigns in term %d\n", p, node[p].term)
}

inline lead(p) {
    printf("%d leads in term %d\n", p, node[p].term);
    assert(!(terms_with_leader & ONLY(node[p].term)));
    terms_with_leader = terms_with_leader | ONLY(node[p].term);
    FOR_EACH(LOG_MAX) {
        assert(!committed[i] || committed_in_term[i] > node[p].term || committed[i] == node[p].entry[i])
    };
    set_vote(p, node[p].term, p, true);
    node[p].role = LEADER;
    append(p, 0)
}

inline write() {
    d_step { self.role == LEADER && writes < WRITES -> writes++; append(_pid, 0); printf("%d appends a write\n", _pid) }
}

/* The start of most models: all voters have committed the first entry of this leader. */
inline begin_with_leader(leader) {
    FOR_EACH(VOTERS) {
        node[i].term = 1; node[i].voted_for = leader; node[i].knows_leader = true;
        node[i].entry[0] = ENTRY(1, 0); node[i].length = 1; node[i].commit = 1;
        node[leader].matched[i] = 1
    };
    node[leader].role = LEADER; printf("%d leads in term 1\n", leader);
    committed[0] = ENTRY(1, 0); committed_in_term[0] = 1; terms_with_leader = ONLY(1);
    has_begun = true
}

inline accept_entries() {
    set_vote(message.to, message.term, message.from, true);
    /* openraft assumes that the logs agree up to its commit index, and compares the rest by term. */
    for (scratch : receiver.commit .. message.length - 1) {
        WHEN(TERM_OF(receiver.entry[scratch]) != TERM_OF(message.entry[scratch]))
            truncate(message.to, scratch);
            receiver.entry[scratch] = message.entry[scratch]; receiver.length++
        END
    };
    FOR_EACH(message.length) { assert(receiver.entry[i] == message.entry[i]) };
    receiver.commit = MAX(receiver.commit, message.commit);
    scratch = message.length; respond(MATCHED); message.length = scratch
}

/* The acknowledged entry is of the leader's own term, because it was the end of the leader's log. */
inline count_acknowledgement() {
    receiver.matched[ID(message.from)] = MAX(receiver.matched[ID(message.from)], message.length);
    scratch = 0;
    FOR_EACH(VOTERS) { scratch = scratch | (receiver.matched[i] >= message.length) << i };
    WHEN(message.length > receiver.commit && IS_QUORUM(message.to, scratch))
        receiver.commit = message.length; printf("%d commits index %d\n", message.to, message.length);
        FOR_EACH(receiver.commit) {
            WHEN(!committed[i]) committed[i] = receiver.entry[i]; committed_in_term[i] = receiver.term END;
            assert(committed[i] == receiver.entry[i])
        };
        skip
    END
}

/* Handles `message`, and leaves the response in it, if there is one. */
inline raft_receive() {
    if
    :: message.kind == APPEND && message.term >= receiver.term -> accept_entries()
    :: message.kind == APPEND && message.term < receiver.term ->
        respond(HIGHER_VOTE);
        message.higher_term = node[message.from].term;
        message.voted_for = node[message.from].voted_for; message.knows_leader = node[message.from].knows_leader
    :: message.kind == MATCHED && IS_AWAITED(message) -> count_acknowledgement(); drop()
    :: message.kind == HIGHER_VOTE && IS_AWAITED(message) ->
        /* openraft adopts the vote as it is. If the vote says that its ID has won, it leads. */
        set_vote(message.to, message.higher_term, message.voted_for, message.knows_leader);
        WHEN(message.knows_leader && ID(message.voted_for) == ID(message.to)) lead(message.to) END;
        drop()
    :: message.kind == VOTE && LOG_END(message) >= LOG_END(receiver) && (message.term > receiver.term ||
            (message.term == receiver.term && receiver.voted_for == message.from && !receiver.knows_leader)) ->
        set_vote(message.to, message.term, message.from, false); respond(GRANTED)
    :: message.kind == GRANTED && IS_AWAITED(message) ->
        receiver.granted = receiver.granted | ONLY(ID(message.from));
        WHEN(IS_QUORUM(message.to, receiver.granted)) lead(message.to) END;
        drop()
    :: else -> drop()
    fi;
    skip
}

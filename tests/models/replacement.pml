/* The replacement of a member under its own ID (consensus/membership/replacement/, consensus/peers/predecessor.rs).
 *
 * Process 0 is the member with its first data directory. Process 3 is its empty successor, with the same ID. The leader
 * may begin the replacement at any time after the successor has started, since "the member does not respond" can always be
 * wrong. Any later leader continues it.
 *
 * Invariants: those of raft.pml.
 *
 * The code also rejects most requests of a known predecessor (`is_sender_replaced`), and the predecessor soon stops. Both
 * need a member that knows of the replacement. The model does without them, to show that safety needs neither.
 *
 * Settings: those of raft.pml. FIRST_LEADER is a process. With SURVIVES=1, the predecessor keeps running, as after a pause
 * or a partition. RESTARTS counts restarts.
 *
 * holds: FIRST_LEADER=0 SURVIVES=1 TERMS=3 WRITES=0 RESTARTS=1 DELAYED=0
 *   needs: own-vote
 * holds: FIRST_LEADER=1 SURVIVES=0 TERMS=2 WRITES=1 RESTARTS=1 DELAYED=0
 *   needs: wiped-member
 * holds: FIRST_LEADER=1 SURVIVES=1 TERMS=2 WRITES=0 RESTARTS=0 DELAYED=1
 *   needs: replace-learner
 */
#define PREDECESSOR 0
#define SUCCESSOR 3
#define PROCESSES 4

/* The memberships, in order. Between the first and the last, every quorum has both of the other members. */
#define ORIGINAL 0
#define DEMOTING 1      /* joint consensus */
#define DEMOTED 2       /* the predecessor is a learner */
#define REPLACED 3      /* the successor is a learner */
#define PROMOTING 4     /* joint consensus */
#define PROMOTED 5

/* The last membership in the log of each process, and its index. */
byte membership[PROCESSES], membership_index[PROCESSES];

#define OTHERS (ONLY(1) | ONLY(2))
#define IS_QUORUM(p, ids) \
    (membership[p] == ORIGINAL || membership[p] == PROMOTED -> SIZE(ids) >= 2 : ((ids) & OTHERS) == OTHERS)
#define IS_VOTER(p) (p == PREDECESSOR -> membership[p] <= DEMOTING : (p != SUCCESSOR || membership[p] >= PROMOTING))
#define LOG_MAX (TERMS + WRITES + PROMOTED)

#include "include/common.pml"
#include "include/raft.pml"

mtype = {
    wiped_member,       /* A node rejects messages for another data directory. */
    replace_learner,    /* The member is demoted before the successor takes its place. */
    own_vote            /* A rejection never tells a node that its own ID has won an election. */
};

bit has_successor;
byte restarts;
#define RUNS(p) (p == SUCCESSOR -> has_successor : (p != PREDECESSOR || !has_successor || SURVIVES))

inline find_membership(p) {
    membership[p] = ORIGINAL; membership_index[p] = 0;
    FOR_EACH(node[p].length) {
        WHEN(PAYLOAD_OF(node[p].entry[i])) membership[p] = PAYLOAD_OF(node[p].entry[i]); membership_index[p] = i + 1 END
    };
    skip
}

/* A request is for the data directory that the sender's membership names. Learners are not asked for votes. */
inline before_send() {
    if
    :: message.to == PREDECESSOR && message.kind == VOTE && (membership[_pid] == DEMOTED || membership[_pid] == REPLACED) ->
        drop()
    :: else -> WHEN(message.to == PREDECESSOR && membership[_pid] >= REPLACED) message.to = SUCCESSOR END
    fi;
    skip
}

inline receive() {
    WHEN(!RUNS(message.to) && !IS_RESPONSE(message) && WITHOUT(wiped_member)) message.to = SUCCESSOR END;
    WHEN(message.kind == HIGHER_VOTE && ID(message.voted_for) == ID(message.to) && !WITHOUT(own_vote))
        message.voted_for = NOBODY; message.knows_leader = false
    END;
    if
    :: RUNS(message.to) -> raft_receive()
    :: else -> drop()
    fi;
    WHEN(message.kind == MATCHED) find_membership(message.from) END
}

active [PROCESSES] proctype process() {
    d_step { _pid == 0 || has_begun -> WHEN(_pid == 0) begin_with_leader(FIRST_LEADER) END };
    do
    :: d_step { MAY_CAMPAIGN && RUNS(_pid) && IS_VOTER(_pid) -> campaign(_pid) }
    :: communicate()
    :: write()
    :: d_step { restarts < RESTARTS && self.role != FOLLOWER -> restarts++; step_down(_pid); printf("%d restarts\n", _pid) }
    :: d_step {
        _pid == SUCCESSOR && !has_successor ->
        has_successor = true; printf("3 starts empty, with the ID of 0\n");
        WHEN(!SURVIVES) erase(PREDECESSOR) END
    }
    /* Each change waits until the previous one is committed. The promotion also waits until the successor knows that it is
     * a member. The leader's `matched` goes by ID, so the successor inherits what its predecessor has acknowledged. */
    :: d_step {
        has_successor && ID(_pid) != PREDECESSOR && HAS_COMMITTED_IN_TERM(self) && self.commit >= membership_index[_pid] &&
        membership[_pid] != PROMOTED && (membership[_pid] != REPLACED || membership[SUCCESSOR] >= REPLACED) ->
        append(_pid, (WITHOUT(replace_learner) -> PROMOTED : membership[_pid] + 1));
        find_membership(_pid); printf("%d appends membership %d\n", _pid, membership[_pid])
    }
    od
}

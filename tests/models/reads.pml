/* Linearizable reads on the leader and on a follower (consensus/requests/read_index.rs), with elections, restarts and a
 * lost disk.
 *
 * Invariant: a read returns every entry that was committed before the read began.
 *
 * There is no clock. The code also asks for a valid leader lease, but must not depend on it, so the model does not ask.
 * One read runs at a time, and each of its steps can take arbitrarily long.
 *
 * Settings: those of raft.pml. FAULTS counts restarts and lost disks. Only the last CANDIDATES nodes campaign.
 *
 * holds: VOTERS=3 CANDIDATES=3 TERMS=2 WRITES=1 FAULTS=1 DELAYED=0
 *   needs: quorum applied own-term-commit reader-vote
 * holds: VOTERS=3 CANDIDATES=3 TERMS=2 WRITES=1 FAULTS=0 DELAYED=1
 * holds: VOTERS=3 CANDIDATES=3 TERMS=3 WRITES=1 FAULTS=0 DELAYED=0
 * holds: VOTERS=5 CANDIDATES=1 TERMS=2 WRITES=0 FAULTS=0 DELAYED=0
 *   needs: reader-quorum
 */
#include "include/common.pml"
#include "include/raft.pml"

mtype = {
    quorum,             /* A quorum confirms the leader after the read began. */
    applied,            /* The reader waits until it has applied the read index. */
    own_term_commit,    /* A leader has no read index until it has committed an entry of its term. */
    reader_vote,        /* A follower looks at its vote after the read began. */
    reader_quorum       /* A follower's vote replaces the heartbeats only if follower and leader are a quorum. */
};

mtype = { IDLE, BEGUN, ASKING, CONFIRMING };
mtype phase = IDLE;
byte required;                  /* the highest commit index when the read began */
byte reader, leader, leader_term, read_index, confirmed_by;

byte highest_commit = 1, faults;
bit is_wiped[VOTERS];

#define HAS_READ_INDEX (HAS_COMMITTED_IN_TERM(self) || (self.role == LEADER && WITHOUT(own_term_commit)))

inline before_send() { skip }

inline receive() {
    if
    :: is_wiped[message.to] -> drop()
    :: else -> raft_receive()
    fi;
    FOR_EACH(VOTERS) { highest_commit = MAX(highest_commit, node[i].commit) };
    skip
}

inline finish_read() {
    printf("the read returns index %d\n", read_index);
    assert(read_index >= required);
    phase = IDLE; required = 0; reader = 0; leader = 0; leader_term = 0; read_index = 0; confirmed_by = 0
}

active [VOTERS] proctype member() {
    d_step { _pid == 0 || has_begun -> WHEN(_pid == 0) begin_with_leader(0) END };
    do
    :: communicate()
    :: write()
    :: d_step { MAY_CAMPAIGN && !is_wiped[_pid] && _pid >= VOTERS - CANDIDATES -> campaign(_pid) }
    :: d_step { faults < FAULTS && self.role != FOLLOWER -> faults++; step_down(_pid); printf("%d restarts\n", _pid) }
    :: d_step { faults < FAULTS -> faults++; erase(_pid); is_wiped[_pid] = true; printf("%d loses its disk\n", _pid) }

    :: d_step {
        _pid == 0 && (phase == IDLE || (phase == ASKING && WITHOUT(reader_vote))) ->
        required = highest_commit; printf("a read begins after index %d was committed\n", required);
        WHEN(phase == IDLE) phase = BEGUN END
    }

    /* The short way: a follower sends its vote, and the leader responds at once. */
    :: d_step {
        phase == BEGUN && self.knows_leader && self.voted_for != _pid ->
        phase = ASKING; reader = _pid; leader = self.voted_for; leader_term = self.term;
        printf("%d asks %d for a read index\n", reader, leader)
    }
    :: d_step {
        phase == ASKING && leader == _pid && leader_term == self.term && HAS_READ_INDEX &&
        (IS_QUORUM(_pid, ONLY(_pid) | ONLY(reader)) || WITHOUT(reader_quorum)) ->
        read_index = (WITHOUT(applied) -> node[reader].commit : self.commit); finish_read()
    }

    /* The long way: the leader notes its commit index, and then sends heartbeats. It may be deposed meanwhile. */
    :: d_step {
        phase == BEGUN && HAS_READ_INDEX ->
        phase = CONFIRMING; leader_term = self.term; read_index = self.commit; confirmed_by = ONLY(_pid);
        printf("%d notes the read index %d\n", _pid, read_index);
        WHEN(WITHOUT(quorum)) finish_read() END
    }
    :: d_step {
        phase == CONFIRMING && self.term <= leader_term && !is_wiped[_pid] ->
        confirmed_by = confirmed_by | ONLY(_pid);
        WHEN(IS_QUORUM(_pid, confirmed_by)) finish_read() END
    }
    od
}

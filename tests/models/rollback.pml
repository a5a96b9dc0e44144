/* A member restarts from an older image of its disk (consensus/election/rolled_back.rs).
 *
 * Invariants: those of raft.pml.
 *
 * Settings: those of raft.pml. RESTARTS counts further restarts. TOLD=1 is the case that d-engine tolerates: the member is
 * a follower, and the first message that it gets is a heartbeat of its leader, which names the last entry that the member
 * has acknowledged. With TOLD=0, anything can happen first. With DELAYED=1, that acknowledgement may still be on its way,
 * so the heartbeat names too little.
 *
 * holds: TOLD=1 TERMS=3 WRITES=1 RESTARTS=1 DELAYED=0
 *   needs: rollback-vote rollback-campaign rollback-record
 * fails: TOLD=1 TERMS=2 WRITES=1 RESTARTS=0 DELAYED=1
 * fails: TOLD=0 TERMS=2 WRITES=1 RESTARTS=0 DELAYED=0
 */
#include "include/common.pml"
#include "include/raft.pml"

mtype = {
    rollback_vote,      /* The member votes only for a log that has what the member has lost. */
    rollback_campaign,  /* The member does not campaign until it has caught up. */
    rollback_record     /* The member keeps both rules after a restart. */
};

byte lost[VOTERS];      /* the position of the last entry that a member knows it has lost */
bit was_rolled_back;
byte restarts;

#define own_leader node[self.voted_for]
#define LEADER_KNOWS_LOG \
    (self.role == FOLLOWER && own_leader.role == LEADER && own_leader.term == self.term && own_leader.matched[_pid] > 0)

inline before_send() { skip }

inline receive() {
    if
    :: message.kind == VOTE && LOG_END(message) < lost[message.to] && !WITHOUT(rollback_vote) -> drop()
    :: else -> raft_receive()
    fi;
    WHEN(message.kind == MATCHED && POSITION(node[message.from], message.length) >= lost[message.from])
        lost[message.from] = 0
    END
}

active [VOTERS] proctype member() {
    d_step { _pid == 0 || has_begun -> WHEN(_pid == 0) begin_with_leader(0) END };
    do
    :: communicate()
    :: write()
    :: d_step { MAY_CAMPAIGN && (!lost[_pid] || WITHOUT(rollback_campaign)) -> campaign(_pid) }
    :: d_step {
        !was_rolled_back && (LEADER_KNOWS_LOG || !TOLD) ->
        was_rolled_back = true; printf("%d is rolled back to index 1\n", _pid);
        truncate(_pid, 1); self.commit = 1;
        if
        /* The heartbeat also gives the member its vote back. */
        :: TOLD -> WHEN(own_leader.matched[_pid] > 1) lost[_pid] = POSITION(own_leader, own_leader.matched[_pid]) END
        :: else -> set_vote(_pid, 1, 0, true)
        fi;
        skip
    }
    :: d_step {
        restarts < RESTARTS && (self.role != FOLLOWER || lost[_pid]) ->
        restarts++; step_down(_pid); printf("%d restarts\n", _pid);
        WHEN(WITHOUT(rollback_record)) lost[_pid] = 0 END
    }
    od
}

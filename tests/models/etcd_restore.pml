/* Two members restore etcd's data a second time with the same token, and member 0 is left from the first restore
 * (consensus/election/restored.rs, consensus/log/conflict.rs). All three have the same cluster ID.
 *
 * Invariants: those of raft.pml. The new cluster commits no entry of the old one, and only the old member stops.
 *
 * The restored state is index 1 in term 1. Member 0 led in term 2, and may still believe that it does. The two others are
 * restored at the times 3 and 4, which assumes that their clocks are ahead of the old cluster's terms.
 *
 * Settings: those of raft.pml.
 *
 * holds: TERMS=6 WRITES=1 DELAYED=1
 *   needs: restore-term restore-vote log-conflict
 */
#include "include/common.pml"
#include "include/raft.pml"

mtype = {
    restore_term,   /* A restored member begins with the time as its term. */
    restore_vote,   /* Until it has a new entry, it votes for no longer log that ends before its restore. */
    log_conflict    /* A member stops if a leader contradicts an entry that the member knows to be committed. */
};

#define OLD_ENTRY ENTRY(2, 1)
#define MAY_PREDATE_RESTORE (receiver.length == 1 && message.length > 1 && TERM_AT(message, message.length) < 2 + message.to)

bit has_stopped[VOTERS];

inline begin_restored() {
    FOR_EACH(VOTERS) {
        node[i].entry[0] = ENTRY(1, 0); node[i].length = 1; node[i].commit = 1;
        node[i].term = (WITHOUT(restore_term) -> 1 : 2 + i); node[i].voted_for = i
    };
    set_vote(0, 2, 0, true); node[0].role = LEADER; append(0, PAYLOAD_OF(OLD_ENTRY)); node[0].commit = 2;
    has_begun = true
}

inline before_send() { skip }

inline receive() {
    WHEN(message.kind == APPEND && message.term >= receiver.term && receiver.commit > 0 && !WITHOUT(log_conflict))
        /* Terms ascend along a log, so each entry can be compared with the last committed one. */
        scratch = TERM_AT(receiver, receiver.commit);
        for (i : 1 .. message.length) {
            WHEN(i <= receiver.commit && TERM_AT(message, i) > scratch) has_stopped[message.to] = true END;
            WHEN(i >= receiver.commit && TERM_AT(message, i) < scratch) has_stopped[message.to] = true END
        };
        WHEN(has_stopped[message.to]) printf("%d stops\n", message.to); assert(message.to == 0); erase(message.to) END
    END;
    if
    :: has_stopped[message.to] || (message.kind == VOTE && MAY_PREDATE_RESTORE && !WITHOUT(restore_vote)) -> drop()
    :: else -> raft_receive()
    fi;
    assert(committed[1] != OLD_ENTRY)
}

active [VOTERS] proctype member() {
    d_step { _pid == 0 || has_begun -> WHEN(_pid == 0) begin_restored() END };
    do
    :: communicate()
    :: write()
    :: d_step { MAY_CAMPAIGN && !has_stopped[_pid] -> campaign(_pid) }
    od
}

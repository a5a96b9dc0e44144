/* Reads under the leader lease (consensus/election/leadership.rs), with elections, restarts and a leadership transfer.
 *
 * Invariant: a read returns every entry that any node had applied before the read began.
 *
 * A voter that acknowledges an append promises not to vote for some time. The model's only assumption about clocks is
 * that the leader has stopped counting the acknowledgement when that promise ends. A restarted voter relies on d-engine's
 * rule alone: openraft's similar rule, which has exceptions, is left out.
 *
 * Settings: those of raft.pml. RESTARTS and TRANSFERS count these events. PAUSED_CLOCK=1 drops the assumption, as on a
 * paused virtual machine.
 *
 * holds: TERMS=2 WRITES=1 RESTARTS=0 TRANSFERS=1 DELAYED=0 PAUSED_CLOCK=0
 *   needs: lease-end first-entry announced-commit transfer
 * holds: TERMS=2 WRITES=0 RESTARTS=1 TRANSFERS=1 DELAYED=1 PAUSED_CLOCK=0
 *   needs: vote-withholding
 * holds: TERMS=3 WRITES=0 RESTARTS=0 TRANSFERS=0 DELAYED=0 PAUSED_CLOCK=0
 *   needs: own-lease
 * fails: TERMS=2 WRITES=0 RESTARTS=0 TRANSFERS=0 DELAYED=0 PAUSED_CLOCK=1
 */
#include "include/common.pml"
#include "include/raft.pml"

mtype = {
    lease_end,          /* The lease is counted from the last acknowledgement of a quorum. */
    first_entry,        /* A leader has no lease until it has applied an entry of its term. */
    announced_commit,   /* A read waits for the commit index that the leader has sent to any follower. */
    transfer,           /* A leader gives up its lease before it transfers leadership. */
    vote_withholding,   /* A restarted voter does not vote until its earlier promise must have ended. */
    own_lease           /* A deposed leader does not vote while its lease is valid. */
};

/* As a leader. A separate task publishes the lease, so `lease` lags behind `acknowledged_by`, and can outlast the role. */
byte acknowledged_by[VOTERS], lease[VOTERS], applied[VOTERS], announced[VOTERS];
bit has_renounced[VOTERS];
/* As a voter or candidate. */
bit has_promised[VOTERS], withholds[VOTERS], is_successor[VOTERS];

byte highest_applied = 1, restarts, transfers;

#define IS_VALID(voters, p) IS_QUORUM(p, voters[p] | ONLY(p))
/* `extra` means in VOTE that the leader asked for this election, and in MATCHED that the promise has not ended yet. */
#define IS_ASKED_BY_OWN_LEADER (message.extra && receiver.knows_leader && message.term == receiver.term + 1)
#define OPENRAFT_DENIES (!IS_ASKED_BY_OWN_LEADER && (has_promised[message.to] || IS_VALID(acknowledged_by, message.to)))
#define GATE_DENIES (!message.extra && (withholds[message.to] || (IS_VALID(lease, message.to) && !WITHOUT(own_lease))))

inline forget_former_roles() {
    FOR_EACH(VOTERS) {
        WHEN(node[i].role != LEADER) acknowledged_by[i] = 0; has_renounced[i] = false END;
        WHEN(node[i].role != CANDIDATE) is_successor[i] = false END;
        WHEN(!node[i].knows_leader) has_promised[i] = false END
    };
    skip
}

inline before_send() {
    message.extra = is_successor[_pid];
    announced[_pid] = MAX(announced[_pid], message.commit)
}

inline receive() {
    if
    :: message.kind == VOTE && (GATE_DENIES || OPENRAFT_DENIES) -> drop()
    :: message.kind == TRANSFER && receiver.knows_leader && receiver.term == message.term ->
        campaign(message.to); is_successor[message.to] = true; drop()
    :: else ->
        WHEN(message.kind == MATCHED && message.extra && IS_AWAITED(message))
            acknowledged_by[message.to] = acknowledged_by[message.to] | ONLY(message.from)
        END;
        raft_receive();
        WHEN(message.kind == MATCHED)
            has_promised[message.from] = true; message.extra = true;
            /* The worst case: a follower applies at once. */
            highest_applied = MAX(highest_applied, node[message.from].commit)
        END
    fi;
    forget_former_roles()
}

active [VOTERS] proctype member() {
    d_step { _pid == 0 || has_begun -> WHEN(_pid == 0) begin_with_leader(0); applied[0] = 1; announced[0] = 1 END };
    do
    /* The worst read begins just before the lease is checked, and looks at the store as early as it may. */
    :: d_step {
        IS_VALID(lease, _pid) ->
        scratch = (WITHOUT(announced_commit) -> applied[_pid] : MAX(applied[_pid], announced[_pid]));
        printf("a read on %d returns index %d, after index %d was applied\n", _pid, scratch, highest_applied);
        assert(scratch >= highest_applied)
    }
    :: d_step {
        self.role == LEADER && applied[_pid] < self.commit ->
        applied[_pid] = self.commit; highest_applied = MAX(highest_applied, self.commit)
    }
    /* The node publishes its lease. */
    :: d_step {
        if
        :: !has_renounced[_pid] && (TERM_AT(self, applied[_pid]) == self.term || WITHOUT(first_entry)) ->
            lease[_pid] = acknowledged_by[_pid]
        :: else -> lease[_pid] = 0
        fi;
        skip
    }
    :: communicate()
    :: write()
    :: d_step { MAY_CAMPAIGN && !has_promised[_pid] && !withholds[_pid] -> campaign(_pid); is_successor[_pid] = false }

    /* Time passes: a lease ends, or a promise ends. */
    :: d_step { acknowledged_by[_pid] || lease[_pid] -> acknowledged_by[_pid] = 0; lease[_pid] = 0 }
    :: d_step {
        has_promised[_pid] || withholds[_pid] ->
        has_promised[_pid] = false; withholds[_pid] = false; printf("the promise of %d ends\n", _pid);
        WHEN(!PAUSED_CLOCK && !WITHOUT(lease_end))
            FOR_EACH(VOTERS) { acknowledged_by[i] = acknowledged_by[i] & ~ONLY(_pid); lease[i] = lease[i] & ~ONLY(_pid) };
            WHEN(delayed.kind == MATCHED && delayed.from == _pid) delayed.extra = false END
        END
    }

    /* The request for a transfer is always delayed. */
    :: atomic {
        self.role == LEADER && self.term < TERMS && transfers < TRANSFERS && !delayed.kind ->
        choose_peer();
        d_step {
            transfers++; printf("%d transfers leadership to %d\n", _pid, message.to);
            WHEN(!WITHOUT(transfer)) has_renounced[_pid] = true; lease[_pid] = 0 END;
            delayed.kind = TRANSFER; delayed.from = _pid; delayed.to = message.to; delayed.term = self.term;
            message.to = 0
        }
    }
    :: d_step {
        restarts < RESTARTS ->
        restarts++; printf("%d restarts\n", _pid);
        step_down(_pid); forget_former_roles();
        lease[_pid] = 0; announced[_pid] = 0; has_promised[_pid] = false; withholds[_pid] = !WITHOUT(vote_withholding)
    }
    od
}

/* A member moves to another peer address, while a clone of its data directory may run (consensus/peers/identity.rs,
 * consensus/peers/addresses.rs, consensus/membership/).
 *
 * Process 0 is member 0 at its first address. Process 3 starts at any time at another address, with a copy of the data of
 * process 0, and an address is the number of the process there. Both keep running and never find each other. "The member
 * does not respond at its known address" can always be wrong, so the member may move back and forth.
 *
 * Invariants: those of raft.pml.
 *
 * The only voter is never cloned. Leases, rollbacks and the moves of other members are left out.
 *
 * Settings: those of raft.pml. FIRST_VOTERS is a set of IDs as bits: 7 is all members, and 3 leaves member 2 a learner.
 * CHANGING is the set of members that a leader may promote or demote, and CHANGES counts membership entries. With
 * CONFIGURED, member 1 may restart with that address for member 0 in its `initial_cluster`: 0 is outdated after the move.
 *
 * holds: FIRST_VOTERS=7 FIRST_LEADER=1 CHANGING=1 CHANGES=4 TERMS=2 WRITES=1 DELAYED=0
 *   needs: move-quorum stream-address
 * holds: FIRST_VOTERS=7 FIRST_LEADER=1 CHANGING=0 CHANGES=1 TERMS=3 WRITES=0 DELAYED=0
 *   needs: candidate-address
 * holds: FIRST_VOTERS=3 FIRST_LEADER=0 CHANGING=6 CHANGES=3 TERMS=3 WRITES=0 DELAYED=0
 *   needs: own-address
 * holds: FIRST_VOTERS=7 FIRST_LEADER=2 CHANGING=1 CHANGES=4 TERMS=2 WRITES=0 DELAYED=0 CONFIGURED=0
 *   needs: left-behind
 * fails: FIRST_VOTERS=7 FIRST_LEADER=1 CHANGING=0 CHANGES=0 TERMS=2 WRITES=0 DELAYED=0 CONFIGURED=3
 */
#define ORIGINAL 0
#define CLONE 3
#define PROCESSES 4
#define LOG_MAX (TERMS + WRITES + CHANGES)
#ifndef CONFIGURED
#define CONFIGURED NOBODY
#endif

/* The payload of a membership is a set of voters and the address of member 0. An entry that changes the voters enters
 * joint consensus, one that changes only the address stays in it, and one that changes nothing leaves it. */
#define MEMBERSHIP(ids, address) ((ids) | (address == CLONE) << 3)
#define VOTERS_OF(entry) ((entry) & 7)
#define ADDRESS_OF(entry) ((entry) & 8 -> CLONE : ORIGINAL)

/* The last membership in the log of each process. Outside joint consensus, both sets are the same. */
byte old_voters[PROCESSES], voters[PROCESSES], recorded[PROCESSES], membership_index[PROCESSES];
/* Where each process reaches member 0 (`address_of`), and where a leader's open append stream to member 0 leads. */
byte known[PROCESSES], stream[PROCESSES];

#define IS_MAJORITY(ids, set) (2 * SIZE((ids) & set) > SIZE(set))
#define IS_QUORUM(p, ids) (IS_MAJORITY(ids, old_voters[p]) && IS_MAJORITY(ids, voters[p]))
#define ALL_VOTERS(p) (old_voters[p] | voters[p])
#define HAS(set, p) (((set) & ONLY(ID(p))) != 0)

#include "include/common.pml"
#include "include/raft.pml"

mtype = {
    move_quorum,        /* A node accepts a move by itself only if member 0 can commit nothing without that node. */
    candidate_address,  /* If two logs disagree about a candidate's address, the voter goes by the candidate's log. */
    stream_address,     /* An append stream ends when the member's address changes. */
    left_behind,        /* A process at the address in its own log has not moved there. */
    own_address         /* A leader that has moved records its address before it changes the voters. */
};

bit has_clone, has_restarted;
byte changes;
hidden byte before;
#define RUNS(p) (p != CLONE || has_clone)
#define OTHER(address) (CLONE - address)

/* `may_accept_move_alone` and `accepted_moves_stay_valid_under`, under an old and a new set of voters. */
#define IS_PAIR(p, old, new) ((old | new) == (ONLY(0) | ONLY(p)) && HAS(new, p))
#define IS_CONFIGURED(p, address) (p == 1 && has_restarted && address == CONFIGURED)
#define MAY_DECIDE(p, old, new, address) (IS_PAIR(p, old, new) || IS_CONFIGURED(p, address) || WITHOUT(move_quorum))
#define MAY_KEEP(p, old, new) (known[p] == recorded[p] || MAY_DECIDE(p, old, new, known[p]))

/* `is_stale_copy_at_old_address`: what p thinks of the process at an address that its log does not record. */
#define MEMBERSHIP_POSITION(p) POSITION(node[p], membership_index[p])
#define IS_LEFT_BEHIND(p, address) (!WITHOUT(left_behind) && !IS_PAIR(p, old_voters[p], voters[p]) && \
    recorded[address] == address && MEMBERSHIP_POSITION(address) < MEMBERSHIP_POSITION(p))

/* Without its guard, a leader's stream stays at the former address until it breaks. */
inline update_streams() {
    FOR_EACH(PROCESSES) { WHEN(node[i].role != LEADER || !WITHOUT(stream_address)) stream[i] = known[i] END };
    skip
}

/* Reads the log of p after it has changed, and updates the known address as `KnownAddresses::update` does. */
inline follow_membership(p) {
    before = recorded[p];
    old_voters[p] = FIRST_VOTERS; voters[p] = FIRST_VOTERS; recorded[p] = ORIGINAL; membership_index[p] = 0;
    FOR_EACH(node[p].length) {
        WHEN(PAYLOAD_OF(node[p].entry[i]))
            WHEN(VOTERS_OF(node[p].entry[i]) != voters[p] || ADDRESS_OF(node[p].entry[i]) == recorded[p])
                old_voters[p] = voters[p]
            END;
            voters[p] = VOTERS_OF(node[p].entry[i]); recorded[p] = ADDRESS_OF(node[p].entry[i]); membership_index[p] = i + 1
        END
    };
    WHEN(recorded[p] != before || !MAY_KEEP(p, old_voters[p], voters[p])) known[p] = recorded[p] END
}

/* A request for member 0 goes to one address. Followers are not told the commit index, which saves states. */
inline before_send() {
    message.commit = 0;
    WHEN(message.kind == VOTE) message.extra = recorded[_pid] END;
    if
    :: message.kind == VOTE && !HAS(ALL_VOTERS(_pid), message.to) -> drop()
    :: else -> WHEN(message.to == 0) message.to = (self.role == LEADER -> stream[_pid] : known[_pid]) END
    fi;
    skip
}

/* `verify_candidate`. `extra` is the address in the candidate's log. Nothing checks where an append comes from.
 * The code also ignores a configured address that a third one has replaced, which two addresses cannot show. */
#define IS_VERIFIED(m) (m.extra == recorded[m.to] || WITHOUT(candidate_address) -> \
    m.from == known[m.to] : m.from == m.extra || IS_CONFIGURED(m.to, m.from))

inline receive() {
    WHEN(message.kind == HIGHER_VOTE && ID(message.voted_for) == ID(message.to))
        message.voted_for = NOBODY; message.knows_leader = false
    END;
    if
    :: message.kind == VOTE && ID(message.from) == 0 && !IS_VERIFIED(message) -> drop()
    :: else -> raft_receive()
    fi;
    WHEN(message.kind == MATCHED) follow_membership(message.from) END;
    update_streams()
}

inline change(new_voters, address) {
    changes++; scratch = MEMBERSHIP(new_voters, address); append(_pid, scratch);
    follow_membership(_pid); update_streams();
    printf("%d appends voters %d -> %d (as bits), with member 0 at %d\n",
        _pid, old_voters[_pid], voters[_pid], recorded[_pid])
}

/* Each change waits until the previous one is committed. A leader that is being demoted makes none. */
#define MAY_CHANGE \
    (changes < CHANGES && HAS_COMMITTED_IN_TERM(self) && self.commit >= membership_index[_pid] && HAS(voters[_pid], _pid))
#define IS_JOINT (old_voters[_pid] != voters[_pid])
#define IS_ONLY_VOTER(p) (ALL_VOTERS(p) == ONLY(ID(p)))
#define IS_UNRECORDED (ID(_pid) == 0 && recorded[_pid] != _pid)
#define MAY_CHANGE_VOTERS (MAY_CHANGE && (!IS_UNRECORDED || WITHOUT(own_address)))

/* A promotion needs no check of the learner's log, because a learner that has caught up may still lag a little. */
#define TOGGLED(id) (voters[_pid] ^ ONLY(id))
inline promote_or_demote(id) {
    d_step {
        HAS(CHANGING, id) && MAY_CHANGE_VOTERS && !IS_JOINT && id != ID(_pid) &&
        (HAS(voters[_pid], id) || MAY_KEEP(_pid, TOGGLED(id), TOGGLED(id))) ->
        change(TOGGLED(id), recorded[_pid])
    }
}

active [PROCESSES] proctype process() {
    d_step {
        _pid == 0 || has_begun ->
        WHEN(_pid == 0)
            begin_with_leader(FIRST_LEADER);
            FOR_EACH(PROCESSES) { old_voters[i] = FIRST_VOTERS; voters[i] = FIRST_VOTERS }; skip
        END
    };
    do
    :: d_step {
        MAY_CAMPAIGN && RUNS(_pid) && HAS(ALL_VOTERS(_pid), _pid) ->
        campaign(_pid); WHEN(IS_ONLY_VOTER(_pid)) lead(_pid) END
    }
    :: communicate()
    :: write()
    /* The only voter commits by its own acknowledgement. */
    :: d_step {
        self.role == LEADER && IS_ONLY_VOTER(_pid) && self.commit < self.length ->
        message.from = _pid; message.to = _pid; message.length = self.length; count_acknowledgement(); drop()
    }
    :: d_step {
        _pid == CLONE && !has_clone && !IS_ONLY_VOTER(ORIGINAL) ->
        has_clone = true; printf("3 starts with a copy of the data of 0\n");
        set_vote(CLONE, node[0].term, node[0].voted_for, node[0].knows_leader);
        FOR_EACH(LOG_MAX) { self.entry[i] = node[0].entry[i] };
        self.length = node[0].length; self.commit = node[0].commit; follow_membership(CLONE); update_streams()
    }
    /* A process trusts a configured address unless it has seen it in its log. Here it never stops trusting. */
    :: d_step {
        _pid == 1 && CONFIGURED == OTHER(recorded[_pid]) && !has_restarted ->
        has_restarted = true; step_down(_pid); printf("1 restarts with member 0 at %d in its configuration\n", CONFIGURED)
    }
    /* A hello comes from the other address, and the known one does not respond (`verify_announcement`, `evaluate_response`). */
    :: d_step {
        has_clone && ID(_pid) != 0 && (known[_pid] != recorded[_pid] ||
        MAY_DECIDE(_pid, old_voters[_pid], voters[_pid], OTHER(known[_pid])) && !IS_LEFT_BEHIND(_pid, OTHER(known[_pid]))) ->
        known[_pid] = OTHER(known[_pid]); printf("%d accepts that member 0 is at %d\n", _pid, known[_pid]);
        update_streams()
    }
    :: d_step { ID(_pid) != 0 && stream[_pid] != known[_pid] -> stream[_pid] = known[_pid]; printf("%d reconnects\n", _pid) }
    /* `next_action`: a leader records its own address, leaves joint consensus, or records a hello from the other address.
     * That demotes member 0 (`move_voter`), unless the leader may decide the move. A learner may abort its move. */
    :: d_step { MAY_CHANGE && IS_UNRECORDED -> change(voters[_pid], _pid) }
    :: d_step { MAY_CHANGE_VOTERS && IS_JOINT -> change(voters[_pid], recorded[_pid]) }
    :: d_step {
        MAY_CHANGE && !IS_JOINT && has_clone && ID(_pid) != 0 &&
        !(IS_LEFT_BEHIND(_pid, OTHER(recorded[_pid])) && HAS(voters[_pid], 0)) ->
        scratch = (MAY_DECIDE(_pid, voters[_pid], voters[_pid], OTHER(recorded[_pid])) -> 0 : ONLY(0));
        change(voters[_pid] & ~scratch, OTHER(recorded[_pid]))
    }
    :: promote_or_demote(0)
    :: promote_or_demote(1)
    :: promote_or_demote(2)
    od
}

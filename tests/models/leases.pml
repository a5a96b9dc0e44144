/* The lifetime of a lease or a session across failovers (engine/lease/keeper.rs, state_machine/kv/apply.rs, and store time
 * in consensus/election/store_clock.rs).
 *
 * Invariant: a lease lasts for its TTL, in real time, after the client sent a renewal that was confirmed.
 *
 * A leader that renews a lease in memory "keeps" it. When the deadline in the store comes, the leader proposes a review,
 * which moves the deadline or ends the lease.
 *
 * Raft is taken as given: there is one log, and a failover may discard its uncommitted end. Two nodes lead in turn, so what
 * the leader of term 1 was about to propose can reach the log in term 3. lease_reads.pml shows that only the newest leader
 * has a valid leader lease. Clocks run at the same rate, and revocations are left out. So is the extension of a new leader's
 * grace period (engine/lease/grace.rs): it acts like a renewal in memory that is in time, and promises nothing.
 *
 * Settings: TTL and the end of the run, TIME, are in ticks. TERMS is the last term, and ENTRIES the number of entries that
 * may wait to be applied. With KEPT=1, the leader renews in memory after the first renewal. With KEPT=0, every renewal goes
 * through the log, as for a session.
 *
 * holds: KEPT=1 TTL=2 TIME=4 TERMS=3 ENTRIES=1
 *   needs: renewals renewal-lease renewal-in-time hand-over review-term review-deadline
 * holds: KEPT=1 TTL=2 TIME=4 TERMS=2 ENTRIES=2
 * holds: KEPT=0 TTL=2 TIME=4 TERMS=3 ENTRIES=2
 *   needs: store-clock stamp-term
 */
#include "include/common.pml"

mtype = {
    renewals,           /* A new leader counts the start of its term as a renewal. */
    renewal_lease,      /* Only a leader with a valid leader lease renews in memory. */
    renewal_in_time,    /* A lease that is past its deadline is not renewed in memory. */
    hand_over,          /* An unapplied first renewal counts only if it was committed before the deadline. */
    review_term,        /* A review has no effect in another term. */
    review_deadline,    /* A review has no effect if the deadline has changed since. */
    store_clock,        /* A new leader's store time starts from the log, not from its own earlier term. */
    stamp_term          /* An entry is proposed in the term in which it got its store time, or not at all. */
};

mtype = { TICK, RENEWAL, REVIEW };
typedef Entry {
    mtype kind;         /* 0: there is no entry */
    byte stamp;         /* store time */
    byte sent;          /* RENEWAL: when the client sent it, in real time */
    byte found;         /* the deadline that the leader saw in the store */
    byte renewed;       /* REVIEW: the new deadline; 0 ends the lease */
    bit is_void         /* REVIEW: it names another term than its entry */
};
/* The entries that are not applied yet. The first `committed` of them survive a failover. */
Entry entry[ENTRIES + 1];
byte length, committed;

/* The replicated store. The lease was granted at time 0. */
byte store_time, deadline = TTL;
bit is_alive = true, is_kept;

/* The leader. It is ready once it has applied the `inherited` entries of earlier terms. */
byte term = 1, inherited;
byte clock;             /* its store time */
byte remembered;        /* the store time of the last renewal in its memory */
byte transferred;       /* the old deadline, while the first renewal is committed but not applied */
bit is_ready = true, was_kept_by_deposed;
/* A review that waits in the queue of its leader, and the store time of an entry that is held up in term 1. */
byte reviewed_in, review_found, review_renewed, held_stamp;

/* Real time, and the time until which the client may rely on the lease. */
byte now, promised = TTL;

#define KEEPS (is_kept || transferred == deadline)
#define DEADLINE_IN_MEMORY MAX(deadline, remembered + TTL)
#define HAS_ROOM (length < ENTRIES)
#define REVIEW_COUNTS ((!first.is_void || WITHOUT(review_term)) && (first.found == deadline || WITHOUT(review_deadline)))
#define first entry[0]
#define last entry[length - 1]

inline propose(what) { length++; last.kind = what; last.stamp = clock }

inline remove(index) {
    for (i : index .. ENTRIES - 1) {
        entry[i].kind = entry[i + 1].kind; entry[i].stamp = entry[i + 1].stamp; entry[i].sent = entry[i + 1].sent;
        entry[i].found = entry[i + 1].found; entry[i].renewed = entry[i + 1].renewed;
        entry[i].is_void = entry[i + 1].is_void
    };
    length--
}

inline forget_review() { reviewed_in = 0; review_found = 0; review_renewed = 0 }

inline confirm(sent_at) { promised = MAX(promised, sent_at + TTL); printf("a renewal is confirmed until %d\n", promised) }

inline expire() { is_alive = false; printf("the lease expires at time %d\n", now); assert(now >= promised) }

inline apply_first() {
    store_time = MAX(store_time, first.stamp); printf("%e is applied at store time %d\n", first.kind, store_time);
    WHEN(!is_kept && deadline <= store_time) expire() END;
    WHEN(is_alive && first.kind == RENEWAL) deadline = store_time + TTL; is_kept = KEPT; confirm(first.sent) END;
    WHEN(first.kind == REVIEW && REVIEW_COUNTS)
        if
        :: first.renewed -> deadline = MIN(first.renewed, store_time + TTL)
        :: else -> expire()
        fi
    END;
    WHEN(is_kept) transferred = 0 END;
    remove(0); committed--; inherited = MAX(inherited - 1, 0)
}

active proctype cluster() provided (is_alive) {
    do
    /* Store time can also stop, while the leader has no quorum. */
    :: d_step { now < TIME && is_ready -> now++; clock++; printf("time %d, store time %d\n", now, clock) }
    :: d_step { now < TIME -> now++; printf("time %d\n", now) }

    /* Renewals. One that a leader proposes before it is ready has the store time 0. */
    :: d_step { HAS_ROOM -> propose(RENEWAL); last.sent = now; last.found = (KEPT && is_ready && !is_kept -> deadline : 0) }
    :: d_step { is_ready && KEEPS && (DEADLINE_IN_MEMORY > clock || WITHOUT(renewal_in_time)) -> remembered = clock; confirm(now) }
    :: d_step { was_kept_by_deposed -> printf("on a deposed leader, "); confirm(now) }

    /* Expiry. Any entry ends a lease that is due, but only a review ends one that the leader keeps. */
    :: d_step { HAS_ROOM && clock > store_time -> propose(TICK) }
    :: d_step {
        is_ready && is_kept && !reviewed_in && (DEADLINE_IN_MEMORY <= clock || DEADLINE_IN_MEMORY > deadline) ->
        reviewed_in = term; review_found = deadline; review_renewed = (DEADLINE_IN_MEMORY > clock -> DEADLINE_IN_MEMORY : 0);
        printf("the leader reviews the lease: new deadline %d\n", review_renewed)
    }
    :: d_step {
        HAS_ROOM && reviewed_in && reviewed_in % 2 == term % 2 ->
        propose(REVIEW); last.found = review_found; last.renewed = review_renewed; last.is_void = (reviewed_in != term);
        forget_review()
    }
    :: d_step { reviewed_in -> forget_review() }
    :: d_step { HAS_ROOM && term == 3 && held_stamp -> propose(TICK); last.stamp = held_stamp; held_stamp = 0 }

    /* The log. */
    :: d_step {
        committed < length ->
        WHEN(entry[committed].kind == RENEWAL && entry[committed].found)
            WHEN(entry[committed].found > clock || WITHOUT(hand_over))
                transferred = entry[committed].found; remembered = MAX(remembered, entry[committed].stamp)
            END;
            entry[committed].found = 0
        END;
        committed++
    }
    :: d_step { committed -> apply_first() }

    /* A failover. */
    :: d_step {
        term < TERMS ->
        WHEN(WITHOUT(renewal_lease)) was_kept_by_deposed = KEEPS && DEADLINE_IN_MEMORY > clock END;
        WHEN(WITHOUT(stamp_term) && term == 1) held_stamp = clock END;
        do
        :: length > committed -> remove(committed)
        :: else -> break
        od;
        term++; inherited = length; is_ready = false; clock = 0; remembered = 0; transferred = 0;
        printf("failover to term %d\n", term)
    }
    :: d_step {
        !is_ready && !inherited ->
        is_ready = true; clock = (WITHOUT(store_clock) && term == 3 -> now : store_time);
        WHEN(!WITHOUT(renewals)) remembered = clock END;
        printf("the leader starts from store time %d\n", clock)
    }
    od
}

/* The queue of a lock or a semaphore (the client's recipes/queue_join.rs, queue_entry.rs and pending_key.rs).
 *
 * Invariants: a holder has its own key, behind fewer than N keys that all ask for N permits. No claimant revokes another's
 * lease. A claimant that has cleaned up leaves no key.
 *
 * A CURRENT claimant draws a lease ID, and sends the grant and the join together, to be applied in either order. A FORMER
 * one, of release 0.8.0, joins after its grant, and adopts a key that exists. So does an ETCD one, whose key sorts above
 * the others, and which knows only locks. They join in any order, whatever their IDs. Each claims once, and may give up at
 * any time, with or without the responses: that covers cancellations, timeouts and lost responses.
 *
 * Taken as given: a retry is applied at most once, and not after a later request (sessions.pml). A claimant knows by its
 * clock that its lease has expired (leases.pml). The ID of a lease that has ended is not drawn while its owner still acts.
 * Watches are left out: a waiter may read the queue again at any time.
 *
 * Settings: the kinds of the claimants A, B and C, whose IDs ascend, and the PERMITS that they ask for. With IDS=2, B and C
 * have the same ID. With TWINS=1, all write the same value, so that a key no longer shows who wrote it.
 *
 * holds: A=CURRENT B=CURRENT C=CURRENT PERMITS=1 IDS=3 TWINS=0
 *   needs: greater-keys own-key queue-reread withdrawal
 * holds: A=CURRENT B=FORMER C=ETCD PERMITS=1 IDS=3 TWINS=0
 * holds: A=FORMER B=CURRENT C=CURRENT PERMITS=2 IDS=3 TWINS=0
 * holds: A=FORMER B=CURRENT C=ETCD PERMITS=2 IDS=3 TWINS=0
 * holds: A=ETCD B=CURRENT C=CURRENT PERMITS=1 IDS=2 TWINS=0
 *   needs: own-grant absent-key grant-first own-value
 * holds: A=CURRENT B=CURRENT C=FORMER PERMITS=1 IDS=2 TWINS=0
 * holds: A=FORMER B=CURRENT C=ETCD PERMITS=1 IDS=2 TWINS=0
 * fails: A=ETCD B=CURRENT C=CURRENT PERMITS=1 IDS=2 TWINS=1
 */
#include "include/common.pml"

mtype = {
    own_grant,          /* A claimant uses a lease only if its own grant has succeeded. */
    absent_key,         /* It writes its key only if that is absent. */
    grant_first,        /* Its join counts only if it was applied after its grant. */
    withdrawal,         /* If it gives up without having a lease, it deletes the key that it may have written, */
    own_value,          /* and only if that key has its value. */
    greater_keys,       /* It counts the earlier claimants whose keys sort above its own. */
    queue_reread,       /* It reads the queue again when its predecessor has left. */
    own_key             /* That read has to show its own key. */
};

mtype = { CURRENT, FORMER, ETCD };
mtype = { JOINING, WAITING, READING, HOLDING, WITHDRAWING, REVOKING, DONE };
mtype = { SENT, APPLIED, EXISTS, NO_LEASE };

/* The store. Key k is attached to lease k % IDS, and the upper half of the keys are etcd's. */
#define KEYS (2 * IDS)
byte owner[IDS];        /* the claimant whose grant created the lease, plus 1; it stays when the lease ends */
bit is_alive[IDS];
byte created[KEYS];     /* the create revision; 0 if the key is absent */
byte writer[KEYS];
byte revision;

typedef Claimant {
    mtype state;        /* 0: it has not begun */
    mtype grant, join;  /* 0: not sent */
    byte id, token;
    byte greater;       /* the earlier keys above its own that it has listed */
    byte blockers;      /* the earlier keys that it has last seen */
    bit is_grant_first;
    bit is_lost         /* Its lease has expired, or its key was deleted after the read that made it the holder. */
};
Claimant claimant[3];
hidden byte earlier, j, count;

#define KIND(c) (c == 0 -> A : (c == 1 -> B : C))
#define PERMITS_OF(c) (KIND(c) == ETCD -> 1 : PERMITS)
#define KEY_OF(c) (claimant[c].id + (KIND(c) == ETCD -> IDS : 0))
#define me claimant[_pid]
#define MY_KEY KEY_OF(_pid)
#define BELOW (ONLY(MY_KEY) - 1)
#define IS_REUSABLE (!owner[me.id] || claimant[MAX(owner[me.id], 1) - 1].state == DONE)
#define MAY_ARRIVE (me.state == JOINING || me.state == WITHDRAWING || me.state == REVOKING)
#define HAS_LEASE (me.grant == APPLIED || me.grant == EXISTS && WITHOUT(own_grant))

inline list_earlier(before) {
    earlier = 0;
    for (j : 0 .. KEYS - 1) { WHEN(created[j] && created[j] < before) earlier = earlier | ONLY(j) END }
}

/* Counts the keys of a set. One that asks for other permits counts as all of them. */
inline count_permits(set, c) {
    count = 0;
    for (j : 0 .. KEYS - 1) {
        WHEN(set & ONLY(j)) count = count + (PERMITS_OF(writer[j]) == PERMITS_OF(c) -> 1 : PERMITS) END
    }
}

inline check_holders() {
    FOR_EACH(3) {
        WHEN(claimant[i].state == HOLDING && !claimant[i].is_lost)
            assert(created[KEY_OF(i)] == claimant[i].token && writer[KEY_OF(i)] == i);
            list_earlier(claimant[i].token); count_permits(earlier, i);
            assert(count < PERMITS_OF(i))
        END
    };
    skip
}

inline delete(key) { created[key] = 0; writer[key] = 0 }
inline end_lease(lease) { is_alive[lease] = false; delete(lease); delete(lease + IDS) }

/* Forgets what no longer matters, to save states. */
inline stop(next) { me.state = next; me.token = 0; me.greater = 0; me.blockers = 0; me.is_grant_first = false; me.is_lost = false }
inline finish() { stop(DONE); me.grant = 0; me.join = 0; check_holders() }
inline hold() { me.state = HOLDING; me.greater = 0; me.blockers = 0; printf("%d holds\n", _pid); check_holders() }

inline decide() {
    count_permits(me.blockers, _pid);
    if
    :: count < PERMITS_OF(_pid) -> hold()
    :: else -> me.state = WAITING
    fi
}

active [3] proctype claim() {
    do
    :: d_step {
        !me.state ->
        me.state = JOINING; me.id = MIN(_pid, IDS - 1); me.grant = SENT; me.join = (KIND(_pid) == CURRENT -> SENT : 0)
    }

    /* The store applies a request. The other kinds of claimants get an ID that is not in use. */
    :: d_step { MAY_ARRIVE && me.grant == SENT && KIND(_pid) == CURRENT && is_alive[me.id] -> me.grant = EXISTS }
    :: d_step {
        MAY_ARRIVE && me.grant == SENT && !is_alive[me.id] && IS_REUSABLE ->
        is_alive[me.id] = true; owner[me.id] = _pid + 1; me.grant = APPLIED; printf("%d is granted its lease\n", _pid)
    }
    :: d_step {
        MAY_ARRIVE && me.join == SENT ->
        if
        :: !is_alive[me.id] -> me.join = NO_LEASE
        :: is_alive[me.id] && created[MY_KEY] && KIND(_pid) == CURRENT && !WITHOUT(absent_key) -> me.join = EXISTS
        :: else ->
            WHEN(!created[MY_KEY]) revision++; created[MY_KEY] = revision END;
            writer[MY_KEY] = _pid; me.join = APPLIED; me.token = created[MY_KEY]; me.is_grant_first = (me.grant != SENT);
            list_earlier(me.token); me.greater = (WITHOUT(greater_keys) -> 0 : earlier & ~BELOW);
            me.blockers = earlier & BELOW | me.greater
        fi;
        printf("the join of %d: %e\n", _pid, me.join); check_holders()
    }

    /* The responses arrive. A join that has overtaken the grant is sent again. */
    :: d_step { me.state == JOINING && HAS_LEASE && (!me.join || me.join == NO_LEASE) -> me.join = SENT }
    :: d_step {
        me.state == JOINING && HAS_LEASE && me.join == APPLIED && (me.is_grant_first || WITHOUT(grant_first)) ->
        if
        :: KIND(_pid) == CURRENT -> decide()
        :: else -> me.state = WAITING
        fi
    }

    /* A waiter reads the keys up to its own, and later those above it. */
    :: d_step {
        me.state == WAITING && (created[MY_KEY] == me.token || WITHOUT(own_key)) ->
        list_earlier(me.token); me.blockers = earlier & BELOW; me.is_lost = !is_alive[me.id]; me.state = READING
    }
    :: d_step {
        me.state == READING ->
        list_earlier(me.token); me.greater = me.greater & earlier; me.blockers = me.blockers | me.greater; decide()
    }
    :: d_step {
        WITHOUT(queue_reread) && me.state == WAITING && me.token > 1 && created[MY_KEY] == me.token ->
        count = 0;
        FOR_EACH(KEYS) { count = count + (created[i] == me.token - 1) };
        WHEN(!count) hold() END
    }

    /* It gives up or releases. Without a response to its grant, it withdraws, unless it knows that it wrote no key. */
    :: d_step { me.state && me.state != WITHDRAWING && me.state != REVOKING && me.state != DONE && HAS_LEASE -> stop(REVOKING) }
    :: d_step { me.state == JOINING && KIND(_pid) == CURRENT -> stop(WITHDRAWING) }
    :: d_step { me.state == JOINING && me.join != SENT && me.join != APPLIED -> finish() }
    :: d_step {
        me.state == REVOKING ->
        assert(owner[me.id] == _pid + 1); end_lease(me.id); printf("%d revokes\n", _pid); finish()
    }
    :: d_step {
        me.state == WITHDRAWING ->
        WHEN(!WITHOUT(withdrawal) && (writer[MY_KEY] == _pid || TWINS || WITHOUT(own_value))) delete(MY_KEY) END;
        printf("%d withdraws\n", _pid); assert(!created[MY_KEY] || writer[MY_KEY] != _pid); finish()
    }

    /* Its lease expires, or an operator deletes its key. */
    :: d_step {
        me.state && is_alive[me.id] && owner[me.id] == _pid + 1 ->
        end_lease(me.id); me.is_lost = (me.state != DONE); printf("the lease of %d expires\n", _pid)
    }
    :: d_step {
        me.state && me.token && created[MY_KEY] == me.token ->
        delete(MY_KEY); printf("the key of %d is deleted\n", _pid);
        FOR_EACH(3) { WHEN(KEY_OF(i) == MY_KEY && claimant[i].token && claimant[i].state != WAITING) claimant[i].is_lost = true END };
        skip
    }
    od
}

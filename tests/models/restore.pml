/* Restores with epochs (state_machine/kv/epoch.rs). An operator keeps two backups, and restores either at any time, also
 * the older after the newer. The old cluster is stopped first. Clients remember what every earlier cluster told them.
 *
 * Invariants:
 * - Each fencing token, which is a revision, is greater than all earlier ones.
 * - No revision, and no ID of a lease or session, is issued twice.
 * - A watch from before a restore cannot resume, and a session from before a restore cannot be used.
 *
 * The clock counts in revisions. The model assumes that a cluster issues them no faster than the clock advances, and fewer
 * than GAP after a backup.
 *
 * Settings: WRITES and RESTORES count these events. With UNSET_CLOCK=1, a restore may read the time 0.
 *
 * holds: WRITES=4 RESTORES=3 UNSET_CLOCK=0
 *   needs: restore-epoch restore-revision restore-ids restore-compaction restore-sessions
 * holds: WRITES=4 RESTORES=1 UNSET_CLOCK=1
 *   needs: restore-gap
 * fails: WRITES=4 RESTORES=2 UNSET_CLOCK=1
 */
#include "include/common.pml"

mtype = {
    restore_epoch,      /* The epoch follows the clock, rather than counting the restores that the backup knows. */
    restore_revision,   /* The revision jumps to the clock. */
    restore_ids,        /* So do the IDs of leases and sessions. */
    restore_gap,        /* If the clock is behind, they jump by a fixed gap. */
    restore_compaction, /* All earlier revisions count as compacted. */
    restore_sessions    /* All sessions end. */
};

#define GAP (WRITES + 1)
/* An epoch counts seconds, so two restores can fall into the same one. */
#define SECOND 2

typedef Store { byte epoch, revision, compacted, last_id, session };
Store store, backup[2];

/* The highest values that clients have seen, and those from before the last restore. */
byte seen_epoch, seen_revision, seen_id, old_revision, old_id;
byte now = 2 * GAP, writes, restores;

inline copy(target, source) {
    target.epoch = source.epoch; target.revision = source.revision; target.compacted = source.compacted;
    target.last_id = source.last_id; target.session = source.session
}

inline jump(counter, time) {
    if
    :: time > MAX(counter, GAP) -> counter = time
    :: else -> WHEN(!WITHOUT(restore_gap)) counter = counter + GAP + MAX(time - store.epoch * SECOND, 0) END
    fi;
    skip
}

inline restore(clock) {
    restores++; now++; old_revision = seen_revision; old_id = seen_id;
    copy(store, backup[_pid]);
    WHEN(!WITHOUT(restore_revision)) jump(store.revision, clock) END;
    WHEN(!WITHOUT(restore_ids)) jump(store.last_id, clock) END;
    WHEN(!WITHOUT(restore_compaction)) store.compacted = store.revision END;
    WHEN(!WITHOUT(restore_sessions)) store.session = 0 END;
    store.epoch = (WITHOUT(restore_epoch) -> store.epoch + 1 : MAX(clock / SECOND, store.epoch + 1));
    printf("backup %d is restored at time %d: epoch %d, revision %d\n", _pid, clock, store.epoch, store.revision)
}

active [2] proctype operator() {
    do
    /* Starting a restored node and saving its backup is assumed to take a second. */
    :: d_step {
        backup[_pid].revision != store.revision ->
        now = MAX(now, (store.epoch + 1) * SECOND);
        copy(backup[_pid], store); printf("backup %d is saved at revision %d\n", _pid, store.revision)
    }
    :: d_step { restores < RESTORES -> restore(now) }
    :: d_step { restores < RESTORES && UNSET_CLOCK -> restore(0) }
    od
}

active proctype clients() {
    do
    /* A client opens a session, and takes a lock. */
    :: d_step {
        writes < WRITES ->
        writes++; now++; store.revision++; store.last_id++; store.session = store.last_id;
        printf("a client gets ID %d and the token (%d, %d)\n", store.last_id, store.epoch, store.revision);
        assert(store.epoch >= seen_epoch);
        assert(store.revision > seen_revision);
        assert(store.last_id > seen_id);
        seen_epoch = store.epoch; seen_revision = store.revision; seen_id = store.last_id
    }
    :: d_step { old_revision -> printf("an old watch resumes\n"); assert(old_revision < store.compacted) }
    :: d_step { store.session -> printf("session %d is used\n", store.session); assert(store.session > old_id) }
    od
}

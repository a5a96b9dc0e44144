/* Retried writes across failovers and the end of their session (state_machine/kv/sessions.rs, and calls/retry_loop.rs in
 * the client).
 *
 * Invariant: a write is applied at most once. It was applied if the client reports success, and is never applied if the
 * client reports "not applied".
 *
 * Raft is taken as given, so every leader has the same sessions. A failover shows as its effect on an attempt: the attempt
 * is rejected, or the client gets no response, and a later leader may apply the attempt at any time. A session can expire at
 * any moment; leases.pml checks when it does.
 *
 * Settings: one client makes WRITES concurrent writes, with up to ATTEMPTS attempts each, in up to SESSIONS sessions.
 *
 * holds: WRITES=2 ATTEMPTS=3 SESSIONS=2
 *   needs: repetition late-copy session-expired in-doubt
 */
#include "include/common.pml"

mtype = {
    repetition,         /* The store responds to a retry from its cache. */
    late_copy,          /* The store rejects a sequence number that the client has acknowledged. */
    session_expired,    /* The store rejects a write whose session it does not have. */
    in_doubt            /* The client moves a write to a new session only if no attempt can have been applied. */
};

/* The store. */
typedef Session { bit has_expired; byte acknowledged; bit is_cached[WRITES + 1] };
Session session[SESSIONS];

/* The client. */
mtype = { SUCCESS, NOT_APPLIED, UNKNOWN, EXPIRED };
typedef Write {
    byte session, sequence;     /* sequence 0: it has none yet */
    byte attempts, times_applied;
    bit is_in_doubt;
    mtype outcome;              /* 0: it is still running */
    /* Attempts without a response. Each is known by the sequence number that it acknowledges. */
    byte abandoned[WRITES]
};
Write writes[WRITES];
byte current_session, last_sequence;

#define self writes[_pid]
#define stored session[self.session]
#define MAY_SEND (!self.outcome && self.sequence && self.attempts < ATTEMPTS)
hidden byte through, response;

/* The client acknowledges everything before its oldest running write. */
inline prepare_attempt() {
    self.attempts++; through = WRITES;
    FOR_EACH(WRITES) {
        WHEN(!writes[i].outcome && writes[i].sequence && writes[i].session == self.session)
            through = MIN(through, writes[i].sequence - 1)
        END
    };
    skip
}

inline apply(acknowledges) {
    if
    :: stored.has_expired && !WITHOUT(session_expired) -> response = EXPIRED
    :: else ->
        stored.acknowledged = MAX(stored.acknowledged, acknowledges);
        FOR_EACH(stored.acknowledged + 1) { stored.is_cached[i] = false };
        if
        :: self.sequence <= stored.acknowledged && !WITHOUT(late_copy) -> response = UNKNOWN
        :: stored.is_cached[self.sequence] && !WITHOUT(repetition) -> response = SUCCESS
        :: else ->
            self.times_applied++; stored.is_cached[self.sequence] = true; response = SUCCESS;
            printf("write %d is applied in session %d\n", _pid, self.session)
        fi
    fi;
    check()
}

inline check() {
    assert(self.times_applied <= 1);
    assert(self.outcome != SUCCESS || self.times_applied == 1);
    assert(self.outcome != NOT_APPLIED || self.times_applied == 0)
}

inline report(result) { self.outcome = result; printf("write %d ends: %e\n", _pid, self.outcome); check() }

inline apply_abandoned(n) { d_step { n < WRITES && self.abandoned[n] -> self.abandoned[n]--; apply(n) } }

active [WRITES] proctype write() {
    do
    :: d_step {
        !self.outcome && !self.sequence && current_session < SESSIONS ->
        last_sequence++; self.session = current_session; self.sequence = last_sequence
    }
    /* An attempt gets the store's response. */
    :: d_step {
        MAY_SEND ->
        prepare_attempt(); apply(through);
        if
        :: response == EXPIRED ->
            WHEN(self.session == current_session) current_session++; last_sequence = 0 END;
            if
            :: self.is_in_doubt && !WITHOUT(in_doubt) -> report(UNKNOWN)
            /* Earlier attempts name the expired session, so they have no effect any more. */
            :: else -> FOR_EACH(WRITES) { self.abandoned[i] = 0 }; self.sequence = 0
            fi
        :: else -> report(response)
        fi;
        skip
    }
    /* An attempt reaches a node that does not lead, or a leader that fails. */
    :: d_step { MAY_SEND -> self.attempts++ }
    :: d_step {
        MAY_SEND ->
        prepare_attempt(); self.abandoned[through]++; self.is_in_doubt = true; printf("write %d gets no response\n", _pid)
    }
    :: apply_abandoned(0)
    :: apply_abandoned(1)
    :: apply_abandoned(2)
    /* The deadline passes. */
    :: d_step { !self.outcome -> report((self.is_in_doubt -> UNKNOWN : NOT_APPLIED)) }
    :: d_step {
        !stored.has_expired ->
        FOR_EACH(WRITES + 1) { stored.is_cached[i] = false };
        stored.has_expired = true; stored.acknowledged = 0; printf("session %d expires\n", self.session)
    }
    od
}

//! Authentication without a quorum, so that an operator can see the status of the members that survived.
//!
//! A member without a quorum can only check a password against its own copy of the users, which may be stale:
//!
//! 1. Member M is partitioned from the others.
//! 2. The others change a password that has leaked.
//! 3. The leaked password still matches on M, and M still serves eventual reads and watches.
//!
//! So M marks the token that it issues as *provisional*. Every member accepts such a token for diagnostics (status and
//! member list) at any time. Before a member accepts it for reads and watches, that member must catch up with a quorum
//! by a *barrier*: a linearizable `ReadIndex` that reads no key. The member has then applied every password change that
//! was committed before the barrier, and rejects the token if its password was revoked.
//!
//! After a successful barrier, the member counts as *caught up*. The member needs a new barrier whenever its copy of
//! the users may be stale again: when its leader changes or is lost, and when the member itself issues a provisional
//! token. A member that stays caught up learns of a revocation within the usual replication lag, as it does for
//! ordinary tokens. Writes are checked again when they are applied, and linearizable reads after their own barrier.
//!
//! The token does not have to be replaced once the quorum is back. Clients authenticate only once for each request,
//! and would report a second rejection to the application.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use d_engine_common::guard;
use d_engine_proto::v1::{AccessMode, Consistency};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::consensus::Consensus;
use crate::engine::read::read_barrier;
use crate::engine::{Engine, EngineError};
use crate::limits::{CALL_TIMEOUT_MAX, FORWARD_RETRY_PAUSE};
use crate::state_machine::kv::{AuthStore, KvStateMachine, Principal};

/// After a successful barrier that took the time `d`, the quorum counts as slow, not lost, for this factor times `d`.
const SLOW_QUORUM_FACTOR: u32 = 4;

/// Tracks whether this member is caught up.
#[derive(Default)]
pub(super) struct AuthFreshness {
    /// Counts the events that require a new barrier: the leader changed or was lost, or this member issued a
    /// provisional token.
    invalidations: AtomicU64,
    /// The value of `invalidations` at the start of the last successful barrier, plus one; 0: no barrier has succeeded.
    /// The member is caught up while this exceeds `invalidations`.
    caught_up_through: AtomicU64,
    barrier_needed: Notify,
    /// Until this time, a slow barrier is no sign of a lost quorum.
    slow_until: Mutex<Option<Instant>>,
}

impl AuthFreshness {
    pub(super) fn invalidate(&self) {
        self.invalidations.fetch_add(1, Ordering::SeqCst);
        self.barrier_needed.notify_one();
    }

    /// Records how long a successful barrier took, for `quorum_is_slow`. This does not mark the member as caught up.
    pub(super) fn record_passed_barrier(&self, began: Instant) {
        let until = Instant::now() + SLOW_QUORUM_FACTOR * began.elapsed();
        let mut slow_until = self.slow_until.lock();
        *slow_until = slow_until.max(Some(until));
    }

    /// Whether a recent barrier has shown that the quorum is slow, not lost. A login then waits for its own barrier. If
    /// each login got a provisional token instead, each would call `invalidate` before the slow barrier in progress had
    /// finished, and the member would never count as caught up.
    pub(super) fn quorum_is_slow(&self) -> bool {
        *self.slow_until.lock() > Some(Instant::now()) && guard!("slow-login")
    }

    fn is_caught_up(&self) -> bool {
        self.caught_up_through.load(Ordering::SeqCst) > self.invalidations.load(Ordering::SeqCst)
    }

    /// Runs a barrier whenever this member is not caught up, authentication is enabled and a leader is known.
    async fn keep_caught_up(self: Arc<Self>, consensus: Consensus, kv: Arc<KvStateMachine>) {
        let (mut leader, mut auth_changes) = (consensus.leader_changes(), kv.subscribe_to_permission_changes());
        loop {
            let needs_barrier = !self.is_caught_up()
                && consensus.leader().is_some()
                && kv.with_store(|store| store.auth_store().mode() == AccessMode::On);
            let run_barrier = async {
                let invalidations = self.invalidations.load(Ordering::SeqCst);
                let began = Instant::now();
                match read_barrier(&consensus, Consistency::Linearizable, began + CALL_TIMEOUT_MAX).await {
                    Ok(_) => {
                        self.record_passed_barrier(began);
                        self.caught_up_through.store(invalidations + 1, Ordering::SeqCst);
                    }
                    Err(_) => tokio::time::sleep(FORWARD_RETRY_PAUSE).await,
                }
            };
            tokio::select! {
                biased;
                changed = leader.changed() => match changed {
                    Ok(()) => self.invalidate(),
                    Err(_) => return,
                },
                () = run_barrier, if needs_barrier => {}
                () = self.barrier_needed.notified(), if !needs_barrier => {}
                Ok(()) = auth_changes.changed(), if !needs_barrier => {}
            }
        }
    }
}

impl Engine {
    /// Starts the task that runs the barriers for provisional tokens. Must be called once.
    pub(in crate::engine) fn start_provisional_token_task(&self) {
        let freshness = Arc::clone(&self.inner.password_auth.freshness);
        let task = freshness.keep_caught_up(self.inner.consensus.clone(), Arc::clone(&self.inner.kv));
        self.inner
            .tasks
            .lock()
            .spawn(self.inner.consensus.fatal_error().guard("the check of provisional tokens", task));
    }

    /// Fails with a retryable error if the request relies on a provisional token and this member is not caught up.
    /// Otherwise returns `author` unchanged. A trusted author relies on no token.
    pub(in crate::engine) fn check_provisional_token(
        &self,
        author: Principal,
        auth_store: &AuthStore,
    ) -> Result<Principal, EngineError> {
        let freshness = &self.inner.password_auth.freshness;
        let is_provisional = self.caller.as_ref().is_some_and(|caller| caller.has_provisional_token());
        if !is_provisional
            || author == Principal::TRUSTED
            || auth_store.mode() != AccessMode::On
            || freshness.is_caught_up()
        {
            return Ok(author);
        }
        freshness.barrier_needed.notify_one();
        Err(self.unavailable(
            "the client authenticated without a quorum, so it may only read the status and the member list until this \
             member has caught up with a quorum",
        ))
    }

    /// Whether the caller has a provisional token that is valid by this member's state, which suffices for diagnostics.
    pub(in crate::engine) fn has_valid_provisional_token(&self) -> bool {
        let caller = self.caller.as_ref().filter(|caller| caller.has_provisional_token());
        caller.is_some_and(|caller| self.inner.kv.with_store(|store| caller.authenticate(store.auth_store()).is_ok()))
    }
}

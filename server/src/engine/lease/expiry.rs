//! Expires leases and sessions on time.
//!
//! Every log entry carries store time, and first expires every lease and session that is due by then. Leases that the
//! leader renews in memory are the exception: the leader's `Lessor` builds a *review*, a command that either logs
//! their later deadlines or expires them. When no entries flow, the leader's [`Expirer`] proposes a *tick*, a command
//! that only advances store time. Until the tick is applied, an overdue key is still in memory, so writes, linearizable
//! reads and reads under the leader lease wait for the tick. Here a read arrives at store time `t`, when the lease of
//! key `k` is already due:
//! ```text
//! store time      t ──── read arrives ──── deadline of k ≤ t: wakes the expirer, waits
//! expirer                                  tick, stamped ≥ t ──► committed ──► applied: k is gone ──► read returns
//! ```
//! The request's deadline bounds the wait, and a request does not wait for leases that become due after its arrival.
//! The state machine alone decides what expires, in the same way on every node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command};
use prost::Message;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::keeper::Lessor;
use crate::consensus::{Consensus, EntryRequirements, ProposalFlow, StartError};
use crate::engine::{Deadline, Engine, EngineError, deadline_exceeded};
use crate::limits::{LEASE_REVIEW_LEAD, STORE_TIME_LOST_MAX, TICK_PAUSE_MAX, TICK_PAUSE_MIN};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::KvStateMachine;

pub(in crate::engine) fn is_due(earliest: Option<StoreTime>, now: StoreTime) -> bool {
    earliest.is_some_and(|earliest| earliest <= now)
}

impl Engine {
    /// Waits until everything that is due now has expired. Does nothing on a node that does not lead.
    pub(in crate::engine) async fn wait_for_due_expiries(&self, deadline: Deadline) -> Result<(), EngineError> {
        match self.store_time_if_expiry_due() {
            Some(now) => self.wait_for_expiry(now, deadline).await,
            None => Ok(()),
        }
    }

    /// The current store time, if a lease or session is due. `None` on a node that does not lead or is transferring
    /// leadership, because such a node expires nothing.
    pub(in crate::engine) fn store_time_if_expiry_due(&self) -> Option<StoreTime> {
        let earliest_deadline = self.inner.kv.due()?;
        let now = self.inner.consensus.store_time().filter(|now| earliest_deadline <= *now)?;
        (!self.inner.consensus.is_transferring_leadership()).then_some(now)
    }

    /// Waits until everything that is due at `now` has expired, or fails at the request's `deadline`.
    pub(in crate::engine) async fn wait_for_expiry(
        &self,
        now: StoreTime,
        deadline: Deadline,
    ) -> Result<(), EngineError> {
        let mut earliest_deadline = self.inner.kv.due_changes();
        let mut leader = self.inner.consensus.leader_changes();
        self.inner.expirer.wake();
        let expired = async {
            tokio::select! {
                expired = earliest_deadline.wait_for(|earliest| !is_due(*earliest, now)) => {
                    expired.map(drop).map_err(|_| "it is shutting down")
                }
                // Give up if the leader changes: the new leader counts its own store time, and may take long to reach
                // `now`.
                _ = leader.changed() => Err("the leader changed while expired keys were being removed"),
            }
        };
        match tokio::time::timeout_at(deadline, expired).await {
            Ok(expired) => expired.map_err(|reason| self.unavailable(reason)),
            Err(_) => Err(deadline_exceeded("expired keys to be removed")),
        }
    }
}

pub(in crate::engine) struct Expirer {
    wakeup: Arc<Notify>,
}

impl Expirer {
    pub(in crate::engine) fn start(
        consensus: Consensus,
        kv: Arc<KvStateMachine>,
        lessor: Arc<Lessor>,
        tasks: &mut JoinSet<()>,
    ) -> Self {
        let wakeup = Arc::new(Notify::new());
        let task = ExpiryTask {
            is_leading: consensus.leading_changes(),
            earliest_deadline: kv.due_changes(),
            wakeup: wakeup.clone(),
            failure: consensus.failure(),
            consensus,
            kv,
            lessor,
        };
        let fatal_error = task.consensus.fatal_error().clone();
        tasks.spawn(fatal_error.guard("lease expiry", task.run()));
        Self { wakeup }
    }

    /// Wakes the task because something is due. The task's own timer may fire up to a millisecond late.
    fn wake(&self) {
        self.wakeup.notify_one();
    }
}

struct ExpiryTask {
    consensus: Consensus,
    kv: Arc<KvStateMachine>,
    lessor: Arc<Lessor>,
    is_leading: watch::Receiver<bool>,
    earliest_deadline: watch::Receiver<Option<StoreTime>>,
    wakeup: Arc<Notify>,
    failure: watch::Receiver<Option<StartError>>,
}

impl ExpiryTask {
    async fn run(mut self) {
        let mut failure = self.failure.clone();
        tokio::select! {
            _ = failure.wait_for(Option::is_some) => {}
            () = self.expire() => {}
        }
    }

    /// While this node leads, proposes a tick or a review whenever one is due. Ends once the consensus node is gone.
    async fn expire(&mut self) {
        let tick: Bytes = v1::Command::from(Command::Tick(v1::Tick {})).encode_to_vec().into();
        let mut backoff = TICK_PAUSE_MIN;
        loop {
            if self.is_leading.wait_for(|is_leading| *is_leading).await.is_err() {
                return;
            }
            // Mark the earliest deadline as seen, so that only a later change of it ends the sleep below.
            self.earliest_deadline.borrow_and_update();
            let applied_time = StoreTime(self.kv.with_store(|store| store.state().store_time));
            let wait = match self.consensus.store_time() {
                Some(now) => next_tick(self.lessor.next_expiry_or_review(), applied_time, now),
                // Only a leader has a store time, so leadership is ending: sleep until `is_leading` changes.
                None => None,
            };
            let is_tick_due = wait == Some(Duration::ZERO);
            if !is_tick_due {
                // Without a quorum, store time may have stopped. The remaining wait then never shrinks, so a minimum
                // pause prevents a busy loop. `is_leader` is false once the leader lease has lapsed.
                let pause_min = if self.consensus.is_leader() { Duration::ZERO } else { TICK_PAUSE_MIN };
                self.sleep(wait.map(|wait| until_next_check(wait).max(pause_min))).await;
                continue;
            }
            // A review advances store time too, so it replaces the tick.
            let review = self.lessor.build_review().map(|review| v1::Command::from(Command::LeaseReview(review)));
            let command = review.map_or_else(|| tick.clone(), |review| review.encode_to_vec().into());
            // The `Leases` flow goes ahead of all other proposals, so that a backlog of writes does not delay expiry.
            match self.consensus.propose_in_flow(ProposalFlow::Leases, command, EntryRequirements::NONE).await {
                Ok(_) => backoff = TICK_PAUSE_MIN,
                Err(error) => {
                    tracing::debug!(%error, "a log entry that advances the lease clock was not applied");
                    tokio::select! {
                        () = tokio::time::sleep(backoff) => backoff = (2 * backoff).min(TICK_PAUSE_MAX),
                        // A new term of leadership is a reason to retry at once.
                        _ = self.is_leading.changed() => backoff = TICK_PAUSE_MIN,
                    }
                }
            }
        }
    }

    /// Sleeps for `wait` (`None`: indefinitely). A wakeup, a new earliest deadline or a leadership change ends it.
    async fn sleep(&mut self, wait: Option<Duration>) {
        let timer = async {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = timer => {}
            () = self.wakeup.notified() => {}
            _ = self.earliest_deadline.changed() => {}
            _ = self.is_leading.changed() => {}
        }
    }
}

/// The time until the next tick: until something is due, or until `STORE_TIME_LOST_MAX` has passed since the last
/// applied entry. A new leader resumes store time from the last entry, so a failover loses the time since then.
/// Returns `None` if no lease or session has a deadline.
fn next_tick(earliest: Option<StoreTime>, applied_time: StoreTime, now: StoreTime) -> Option<Duration> {
    let until = |time: Duration| time.saturating_sub(now.0);
    earliest.map(|earliest| until(earliest.0).min(until(applied_time.0 + STORE_TIME_LOST_MAX)))
}

/// How long to sleep before the deadlines are checked again. Meanwhile the leader may renew a lease in memory, which
/// does not wake the task. Such a lease has to be reviewed `LEASE_REVIEW_LEAD` before its logged deadline, so the task
/// wakes that much earlier.
fn until_next_check(wait: Duration) -> Duration {
    if wait > LEASE_REVIEW_LEAD { wait - LEASE_REVIEW_LEAD } else { wait }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> StoreTime {
        StoreTime(Duration::from_millis(milliseconds))
    }

    #[test]
    fn tick_is_scheduled_at_next_deadline() {
        assert_eq!(next_tick(None, at(0), at(1_000_000)), None, "nothing ends, nothing is written");
        assert_eq!(next_tick(Some(at(500)), at(400), at(450)), Some(Duration::from_millis(50)));
        assert_eq!(next_tick(Some(at(500)), at(400), at(500)), Some(Duration::ZERO));
        assert_eq!(next_tick(Some(at(500)), at(400), at(900)), Some(Duration::ZERO));
    }

    #[test]
    fn lease_is_checked_shortly_before_and_at_its_deadline() {
        let deadline = Some(at(5000));
        let wait = next_tick(deadline, at(0), at(0)).unwrap();
        let first_check = StoreTime(until_next_check(wait));
        assert_eq!(first_check, at(5000).before(LEASE_REVIEW_LEAD), "when one that was renewed is reviewed");
        let remaining = next_tick(deadline, at(0), first_check).unwrap();
        assert_eq!(first_check.after(until_next_check(remaining)), at(5000));
    }

    #[test]
    fn idle_leader_persists_store_time_periodically() {
        let distant_deadline = Some(at(86_400_000));
        let lost_max = u64::try_from(STORE_TIME_LOST_MAX.as_millis()).unwrap();
        assert_eq!(next_tick(distant_deadline, at(1000), at(1000)), Some(STORE_TIME_LOST_MAX));
        assert_eq!(next_tick(distant_deadline, at(1000), at(1000 + lost_max)), Some(Duration::ZERO));
    }

    #[test]
    fn expiry_is_due_at_deadline() {
        assert!(!is_due(None, at(5)));
        assert!(!is_due(Some(at(6)), at(5)));
        assert!(is_due(Some(at(5)), at(5)));
    }
}

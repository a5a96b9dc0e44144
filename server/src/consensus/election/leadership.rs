//! Tracks the current leader and this node's leader lease.
//!
//! The leader lease runs from the *send* time of the last append that a quorum acknowledged. A voter that acknowledges
//! an append promises to grant no vote for `election_timeout_max`. The configuration keeps the lease shorter than that,
//! by more than clocks may drift apart (Raft dissertation, section 6.4.1).
//!
//! The promise lasts for the voter's own `election_timeout_max`, which differs from the leader's during a rolling
//! restart with new timeouts. So each acknowledgement includes the duration of the promise, and the leader uses the
//! shortest. A learner reports the duration too: for that long, it trusts a silent leader. If the leader used only its
//! own timeouts (time runs downwards):
//!
//! ```text
//! leader A, lease 5 s             voters B and C, restarted with a lease of 250 ms
//! heartbeat ────────────────────► acknowledge: no other vote for 375 ms
//! is partitioned                  B is elected by C, acknowledges a write
//! reads under its lease: stale
//! ```
//!
//! There is no lease until the first entry of the leader's term is applied here, because until then the state may lack
//! writes that an earlier leader acknowledged. Once a transfer has been requested, there is no lease for the rest of
//! the term, because the successor is elected without waiting for the lease to expire. Without this rule:
//!
//! ```text
//! leader A                        voter B                        reads on A
//! ask B to take over, lease kept  campaign, elected in T+1       "lease valid": serves a read in term T
//!                                 acknowledges a write in T+1    stale
//! ```
//!
//! While the leader is the only voter, no other node can be elected, so the leader's lease does not expire. The lease
//! gets an expiry before any membership change is proposed.

mod monitor;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use d_engine_proto::Term;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::freshness::Freshness;
use super::manual_transfer::ManualTransfer;
use super::promise::VotePromise;
use super::store_clock::StoreClock;
use crate::clock::Moment;
pub(crate) use monitor::LeadershipMonitor;

/// The polling interval for the renewal of an expired leader lease, because a renewal sends no notification.
const RENEWAL_CHECK_PERIOD: Duration = Duration::from_millis(5);

/// A leader and its term. Each term has at most one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaderInfo {
    /// The leading node.
    pub leader_id: u32,
    /// Its term.
    pub term: u64,
}

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Replicates, without a vote.
    Learner,
    /// Replicates and votes.
    Follower,
    /// Campaigns.
    Candidate,
    /// Leads, with or without a valid lease.
    Leader,
}

impl Role {
    /// In declaration order, so that `role as u8` is an index into this array.
    const ALL: [Self; 4] = [Self::Learner, Self::Follower, Self::Candidate, Self::Leader];
}

/// The leader lease, known leader and store clock of this node, kept up to date by [`LeadershipMonitor`].
pub(crate) struct Leadership {
    published_leader: watch::Sender<Option<LeaderInfo>>,
    role: AtomicU8,
    term: AtomicU64,
    /// End of the leader lease as nanoseconds of [`Moment`]; 0: no lease. Read without a lock on every lease read.
    lease_end: AtomicU64,
    lease_shortened: Notify,
    pub(crate) store_clock: StoreClock,
    leader_term: Mutex<LeaderTerm>,
    /// When this node last heard from a leader that has a quorum, as nanoseconds of [`Moment`].
    last_contact: AtomicU64,
    /// When this leader lost its quorum, as nanoseconds of [`Moment`]; 0: it has not.
    quorum_lost_at: AtomicU64,
    pub(crate) vote_promise: Arc<VotePromise>,
    pub(crate) manual_transfer: ManualTransfer,
    /// The last term in which a leader was published; 0: none yet.
    last_leader_term: AtomicU64,
    freshness: Mutex<Freshness>,
}

#[derive(Default)]
struct LeaderTerm {
    /// The term whose lease is suspended for a transfer, until that term ends.
    suspended_term: Option<u64>,
    /// The number of transfers in progress. No term has a lease meanwhile: openraft transfers whichever is current.
    transfers: u32,
    sole_voter: Option<SoleVoter>,
    /// The log index of the membership that was current when this node last proposed a membership change. Only a later
    /// membership can make the lease unlimited again.
    changed_membership_index: Option<u64>,
}

#[derive(Clone, Copy)]
struct SoleVoter {
    /// The log index of the membership in which it is the only voter.
    membership_index: Option<u64>,
    /// How long its lease would last with other voters.
    lease: Duration,
}

impl Leadership {
    pub(crate) fn new() -> Self {
        Self {
            published_leader: watch::Sender::new(None),
            role: AtomicU8::new(Role::Learner as u8),
            term: AtomicU64::new(0),
            lease_end: AtomicU64::new(0),
            lease_shortened: Notify::new(),
            store_clock: StoreClock::new(),
            leader_term: Mutex::default(),
            last_contact: AtomicU64::new(0),
            quorum_lost_at: AtomicU64::new(0),
            vote_promise: Arc::default(),
            manual_transfer: ManualTransfer::default(),
            last_leader_term: AtomicU64::new(0),
            freshness: Mutex::default(),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<LeaderInfo>> {
        self.published_leader.subscribe()
    }

    pub(crate) fn known_leader(&self) -> Option<LeaderInfo> {
        *self.published_leader.borrow()
    }

    pub(crate) fn lease_is_valid(&self) -> bool {
        nanoseconds(Moment::now()) < self.lease_end.load(Ordering::Acquire)
    }

    /// The remaining time of the lease, or zero. At most an hour, because a timer cannot wait for an unbounded lease.
    fn lease_left(&self) -> Duration {
        let end = self.lease_end.load(Ordering::Acquire);
        Duration::from_nanos(end.saturating_sub(nanoseconds(Moment::now()))).min(Duration::from_secs(3600))
    }

    fn set_lease_end(&self, end: u64) {
        if self.lease_end.swap(end, Ordering::AcqRel) > end {
            self.lease_shortened.notify_waiters();
        }
    }

    /// Waits until [`lease_is_valid`](Self::lease_is_valid) may differ from `was_valid`, the result that the caller
    /// last saw. The caller has to check again.
    pub(crate) async fn lease_may_have_changed(&self, was_valid: bool) {
        let shortened = self.lease_shortened.notified();
        let _ = tokio::time::timeout(if was_valid { self.lease_left() } else { RENEWAL_CHECK_PERIOD }, shortened).await;
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }

    pub(crate) fn last_leader_term(&self) -> u64 {
        self.last_leader_term.load(Ordering::Relaxed)
    }

    pub(crate) fn role(&self) -> Role {
        Role::ALL.get(usize::from(self.role.load(Ordering::Relaxed))).copied().unwrap_or(Role::Learner)
    }

    /// Suspends the lease for the rest of `term`, and the lease of any other term until the guard is dropped.
    /// Once this method returns, no lease read is served.
    #[must_use]
    pub(crate) fn suspend_lease(self: &Arc<Self>, term: u64) -> LeaseSuspension {
        let mut leader_term = self.leader_term.lock();
        leader_term.suspended_term = Some(term);
        leader_term.transfers += 1;
        self.set_lease_end(0); // No lease.
        LeaseSuspension(self.clone())
    }

    fn update_lease(
        &self,
        me: u32,
        leader: Option<LeaderInfo>,
        lease_end: u64,
        sole_voter: Option<SoleVoter>,
    ) -> Option<LeaderInfo> {
        let mut leader_term = self.leader_term.lock();
        let is_suspended = |term| leader_term.transfers > 0 || leader_term.suspended_term == Some(term);
        let leader = leader.filter(|leader| leader.leader_id != me || !is_suspended(leader.term));
        // A membership that this node has proposed to change may be outdated, so it allows no unlimited lease.
        leader_term.sole_voter = sole_voter.filter(|it| it.membership_index > leader_term.changed_membership_index);
        let lease_end = if leader_term.sole_voter.is_some() { u64::MAX } else { lease_end };
        self.set_lease_end(if leader.is_some() { lease_end } else { 0 });
        leader
    }

    /// Gives a sole voter's lease an expiry, until a later membership than the current one, at `membership_index`,
    /// shows that the node is still the sole voter. Call it before proposing a membership change. This cannot be left
    /// to `LeadershipMonitor`, which may not run again before another voter is elected.
    pub(crate) fn limit_sole_voter_lease(&self, membership_index: Option<u64>) {
        let mut leader_term = self.leader_term.lock();
        leader_term.changed_membership_index = leader_term.changed_membership_index.max(membership_index);
        if let Some(SoleVoter { lease, .. }) = leader_term.sole_voter.take() {
            self.set_lease_end(nanoseconds(Moment::now() + lease).min(self.lease_end.load(Ordering::Acquire)));
        }
    }

    /// Whether a transfer suspended the lease of `term` and has ended. It has failed if this node still leads `term`.
    pub(crate) fn transfer_has_failed(&self, term: u64) -> bool {
        let leader_term = self.leader_term.lock();
        leader_term.transfers == 0 && leader_term.suspended_term == Some(term)
    }

    /// Whether the lease of `term` is suspended for a transfer. openraft then rejects writes and reads, but it does not
    /// respond at all while it waits for a hung disk, so callers check this first.
    pub(crate) fn is_lease_suspended(&self, term: u64) -> bool {
        self.leader_term.lock().suspended_term == Some(term)
    }

    /// The time since this node last heard from a leader, or since the host's boot, less any extension of its promise.
    pub(crate) fn leader_silent_for(&self) -> Duration {
        let now = Moment::now();
        let silence = Duration::from_nanos(nanoseconds(now).saturating_sub(self.last_contact.load(Ordering::Relaxed)));
        silence.saturating_sub(self.vote_promise.extension(now))
    }

    /// Whether this node leads, but no quorum has responded for an election timeout. Such a leader still probes the
    /// members. If its followers counted that as contact, they would keep serving watches on the wrong side of a
    /// partition.
    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.quorum_lost_at().is_some()
    }

    pub(super) fn quorum_lost_at(&self) -> Option<Moment> {
        let at = self.quorum_lost_at.load(Ordering::Relaxed);
        (at > 0).then(|| Moment::default() + Duration::from_nanos(at))
    }

    pub(crate) fn note_leader_contact(&self) {
        self.last_contact.fetch_max(nanoseconds(Moment::now()), Ordering::Relaxed);
    }

    /// Whether this node, at some point since it started, had applied everything that was committed a moment before.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.freshness.lock().has_caught_up()
    }

    /// Whether this node's data is [recent enough](super::freshness) for readiness and watches.
    pub(crate) fn has_fresh_data(&self) -> bool {
        self.lease_is_valid() || self.freshness.lock().is_fresh(Moment::now())
    }

    pub(crate) fn time_until_stale(&self) -> Duration {
        self.freshness.lock().time_until_stale(Moment::now())
    }
}

/// While this guard exists, the node has no lease in any term.
pub(crate) struct LeaseSuspension(Arc<Leadership>);

impl Drop for LeaseSuspension {
    fn drop(&mut self) {
        let term = self.0.term().get();
        let mut leader_term = self.0.leader_term.lock();
        leader_term.transfers -= 1;
        // The term may have changed since the lease was suspended, and openraft may have begun the transfer in the new
        // term. So that term gets no lease either.
        leader_term.suspended_term = leader_term.suspended_term.max(Some(term));
    }
}

pub(super) fn nanoseconds(moment: Moment) -> u64 {
    duration_nanoseconds(moment.since(Moment::default()))
}

/// Publishes a value if it differs from the last value, and returns whether it did. An unchanged value is not written:
/// a write waits until every `borrow` has ended, and new readers wait behind the write.
pub(crate) fn publish_if_changed<T: PartialEq>(published: &watch::Sender<T>, value: T) -> bool {
    let is_new = *published.borrow() != value;
    if is_new {
        published.send_replace(value);
    }
    is_new
}

pub(super) fn duration_nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[test]
    fn transfer_suspends_lease_for_rest_of_term() {
        let leadership = Arc::new(Leadership::new());
        // As the monitor does when a quorum has acknowledged.
        let renewed = |term| {
            leadership.term.store(term, Ordering::Relaxed);
            let own = LeaderInfo { leader_id: 1, term };
            leadership.update_lease(1, Some(own), u64::MAX, None) == Some(own)
        };
        assert!(renewed(3) && leadership.lease_is_valid());
        let transfer = leadership.suspend_lease(3);
        assert!(!leadership.lease_is_valid(), "before the successor is asked");
        assert!(!renewed(3) && !leadership.lease_is_valid());
        assert!(!renewed(4) && !leadership.lease_is_valid(), "in any term during the transfer");
        let next = LeaderInfo { leader_id: 2, term: 5 };
        assert_eq!(leadership.update_lease(1, Some(next), 0, None), Some(next), "others lead as they do");
        leadership.term.store(4, Ordering::Relaxed);
        drop(transfer);
        assert!(!renewed(4) && !leadership.lease_is_valid(), "the successor may still campaign");
        assert!(renewed(6) && leadership.lease_is_valid(), "a later term");
    }

    #[test]
    fn publishing_an_unchanged_value_does_not_wait_for_readers() {
        let published = Arc::new(watch::Sender::new(1));
        assert!(publish_if_changed(&published, 2));
        let receiver = published.subscribe();
        let borrowed = receiver.borrow();
        let (sender, result) = sync_channel(1);
        let publisher = Arc::clone(&published);
        std::thread::spawn(move || sender.send(publish_if_changed(&publisher, 2)));
        assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(false));
        assert_eq!(*borrowed, 2);
    }

    #[test]
    fn sole_voter_lease_is_unlimited_until_membership_change() {
        let (leadership, lease) = (Leadership::new(), Duration::from_secs(600));
        let is_unlimited_in_membership = |index| {
            let sole_voter = SoleVoter { membership_index: Some(index), lease };
            leadership.update_lease(
                1,
                Some(LeaderInfo { leader_id: 1, term: 1 }),
                nanoseconds(Moment::now() + lease),
                Some(sole_voter),
            );
            leadership.lease_left() > lease
        };
        assert!(is_unlimited_in_membership(0));
        leadership.limit_sole_voter_lease(Some(0));
        assert!(leadership.lease_is_valid() && leadership.lease_left() <= lease, "even if the monitor does not run");
        assert!(!is_unlimited_in_membership(0), "the monitor has not seen the change yet");
        assert!(is_unlimited_in_membership(7), "the change has added only a learner");
    }
}

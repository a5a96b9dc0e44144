//! Lets the leader renew leases in its own memory, without a log entry, like etcd's lessor.
//!
//! A lease's first renewal goes through the log and marks the lease as *kept*: from then on, the current leader renews
//! it in memory, and alone decides when it expires. The deadline in the log is then only the earliest moment at which
//! the lease can expire. At that moment the leader proposes a *review* (compare etcd's lease checkpoint), a command
//! that either records the later deadline or expires the lease. Once a deadline in the log has passed, reads on every
//! node wait for that review, and so never show a key whose lease has expired.
//!
//! A lease lasts for its TTL from the latest of: its last renewal in the log, its last renewal in memory, and the start
//! of the leader's term, since the memory of an earlier leader is lost. That [grace period](super::grace) is extended
//! while clients are still reconnecting. In this example, `0` and `b` are store times:
//! ```text
//! leader A    renewal 0: logged ── renewal 1: in memory, acknowledged ─── killed
//! log         due at 0 + TTL                                           that time passes, but only a review expires it
//! leader B                                             term begins at b: the lease lasts until b + TTL, or longer
//! ```
//! If a leader has *acknowledged* a renewal (responded with success), the lease does not expire until a full TTL after
//! the client sent that renewal:
//!
//! - *Not by that leader.* Renewals and reviews read the clock under one lock. A review expires a lease only after its
//!   last deadline; a renewal after that also finds the lease expired, and goes through the log.
//! - *Not by a later leader.* A renewal is acknowledged from memory only if this node's leader lease was valid after
//!   the renewal had arrived. No other node led by then, so any later term begins after the renewal.
//! - *Not by an earlier leader.* A review names its leader's term, and has no effect in an entry of another term. In
//!   its own term it precedes the later leader's first entry, and a lease that it expired cannot be renewed.
//! - *Not by a review that was in flight while the log renewed the lease.* The review names the deadline that it found.
//!   The lease has another deadline now, so the review has no effect.
//!
//! A kept lease is renewed without the state machine, which may be busy with another command for seconds. Only a
//! revocation can end a lease that is alive in memory, so a renewal goes through the log while a revocation is
//! unapplied. And a lease counts as kept as soon as its first renewal is committed before the lease's deadline, even if
//! that renewal is not applied yet.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::guard;
use d_engine_proto::{LeaseId, Revision, v1};
use parking_lot::{Mutex, MutexGuard};

use super::grace::GracePeriod;
use crate::clock::milliseconds;
use crate::consensus::{Consensus, TermTime};
use crate::limits::{EXPIRIES_PER_ENTRY_MAX, LEASE_REVIEW_LEAD, LEASE_REVIEW_SPAN};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvStateMachine, LeaseView, Store, lease_revoked_by};

/// Tracks the deadlines of the leases that this node renews in memory while it leads.
pub(in crate::engine) struct Lessor {
    consensus: Consensus,
    kv: Arc<KvStateMachine>,
    /// Lock order: take this lock before that of the store.
    state: Mutex<TermState>,
}

/// The leases whose first renewal is in flight, as they were before that renewal was proposed. This is only a
/// snapshot: if it is dropped unused, the leases become kept when the renewal is applied.
pub(in crate::engine) struct FirstRenewals {
    term: u64,
    /// When the snapshot was taken: no later than the store time of the renewal's entry.
    found_at: StoreTime,
    leases: Vec<(LeaseId, DeadlineAndTtl)>,
}

/// Distinguishes a lease that is not kept yet from a later lease with the same ID.
type DeadlineAndTtl = (StoreTime, Duration);

impl Lessor {
    pub(in crate::engine) fn new(consensus: Consensus, kv: Arc<KvStateMachine>) -> Self {
        Self { consensus, kv, state: Mutex::default() }
    }

    /// The state of this term of leadership, and the current store time; `None` on a node that does not lead.
    fn state_and_time(&self) -> Option<(MutexGuard<'_, TermState>, StoreTime)> {
        let mut state = self.state.lock();
        // Read under the lock, so that a lease that was found expired stays expired.
        let term_time = self.consensus.term_time();
        state.reset_for_term(term_time);
        Some((state, term_time?.store_time))
    }

    /// Renews leases in memory, and returns their TTLs in milliseconds, in the same order. A TTL of 0 means that the
    /// renewal has to go through the log.
    pub(in crate::engine) fn renew(&self, leases: &[u64]) -> Vec<u64> {
        let mut ttls_ms = vec![0; leases.len()];
        let mut being_revoked = BTreeSet::new();
        // `read_by_lease` is `None` in two cases. If the leader lease is not valid, `is_leader` is false too, and
        // nothing is renewed. Otherwise some committed entries are not applied yet, and are searched for revocations.
        if self.consensus.read_by_lease().is_none() {
            if !guard!("renewal-lease", self.consensus.is_leader()) {
                return ttls_ms;
            }
            // A follower may already have applied a revocation that this node has not. The search comes before the
            // store is read, so that a revocation is found either in the log or in the store.
            self.consensus.for_each_unapplied_command(|command| being_revoked.extend(lease_revoked_by(command)));
        }
        if let Some((mut state, now)) = self.state_and_time() {
            self.kv.with_store(|store| {
                for (lease, ttl_ms) in leases.iter().map(|lease| LeaseId(*lease)).zip(&mut ttls_ms) {
                    // The renewal is recorded in any case, because the revocation may yet fail its permission check
                    // when it is applied.
                    let renewed = state.renew(store, lease, now);
                    *ttl_ms = renewed.filter(|_| !being_revoked.contains(&lease)).unwrap_or(0);
                }
            });
        }
        ttls_ms
    }

    pub(super) fn is_expired(&self, lease: u64) -> bool {
        let Some((state, now)) = self.state_and_time() else { return false };
        self.kv.with_store(|store| store.lease(LeaseId(lease)).is_some_and(|lease| state.deadline(&lease) <= now))
    }

    /// Finds the leases for which this is the first renewal. Must be called before the renewal is proposed. Changes
    /// nothing, and returns `None` on a node that does not lead.
    pub(super) fn find_first_renewals(&self, leases: &[u64]) -> Option<FirstRenewals> {
        let TermTime { term, store_time: found_at } = self.consensus.term_time()?;
        let leases = self.kv.with_store(|store| {
            let found = leases.iter().filter_map(|id| store.lease(LeaseId(*id)));
            // An implicit lease, which a put with a TTL creates for its key, is never kept.
            let granted = found.filter(|lease| !lease.kept && !store.is_implicit_lease(lease.id));
            granted.map(|lease| (lease.id, (lease.deadline, lease.ttl))).collect()
        });
        Some(FirstRenewals { term, found_at, leases })
    }

    /// Treats the leases of `first_renewals` as kept, without waiting for their renewal to be applied. That renewal
    /// must be committed. Does nothing if the term has changed since.
    ///
    /// Only leases whose deadline is still ahead qualify. Such a lease had not expired at the store time of the
    /// renewal's entry, so every future leader keeps it.
    pub(super) fn keep_before_apply(&self, first_renewals: FirstRenewals) {
        if let Some((mut state, now)) = self.state_and_time().filter(|(state, _)| state.term == first_renewals.term) {
            self.kv.with_store(|store| {
                // Drop the entries of earlier calls whose lease has since been marked as kept, or has ended.
                let is_unapplied =
                    |id: &LeaseId, _: &mut DeadlineAndTtl| store.lease(*id).is_some_and(|lease| !lease.kept);
                state.unapplied_first_renewals.retain(is_unapplied);
                let is_in_time = |(_, (deadline, _)): &(LeaseId, DeadlineAndTtl)| guard!("hand-over", *deadline > now);
                for (id, deadline_and_ttl) in first_renewals.leases.into_iter().filter(is_in_time) {
                    state.unapplied_first_renewals.insert(id, deadline_and_ttl);
                    state.record_renewal(store, id, first_renewals.found_at);
                }
            });
        }
    }

    /// When a lease is due, as far as this node knows.
    pub(in crate::engine) fn deadline(&self, lease: &LeaseView<'_>) -> StoreTime {
        self.state_and_time().map_or(lease.deadline, |(state, _)| state.deadline(lease))
    }

    /// The remaining TTL of the key that was written at `revision`, as `IncrementResponse` reports it. It is 0 for a
    /// key without a lease, and otherwise at least 1 ms. `None` unless this node leads and has applied `revision`: only
    /// the leader knows the renewals and the current store time.
    pub(super) fn remaining_ttl_ms(&self, key: &[u8], revision: Revision) -> Option<u64> {
        let (state, now) = self.state_and_time()?;
        self.kv.with_store(|store| {
            let lease = match store.current_version(key) {
                _ if store.revision() < revision => return None,
                Some(version) if version.create_revision <= revision => store.lease(version.lease),
                // The key has expired or was deleted since. Report the shortest TTL, because 0 would mean "no TTL".
                _ => return Some(1),
            };
            Some(lease.map_or(0, |lease| milliseconds(state.deadline(&lease).0.saturating_sub(now.0)).max(1)))
        })
    }

    /// When the next lease or session ends or has to be reviewed.
    pub(super) fn next_expiry_or_review(&self) -> Option<StoreTime> {
        let leading = self.state_and_time();
        self.kv.with_store(|store| {
            // The iterator is ordered by the deadline in the log, so its first lease is the next one to review.
            let review = store.leases_renewed_in_memory().next().map(|lease| match &leading {
                // A lease that was extended in memory is reviewed `LEASE_REVIEW_LEAD` ahead of its deadline in the log,
                // so that no request has to wait for the review.
                Some((state, _)) if state.deadline(&lease) > lease.deadline => lease.deadline.before(LEASE_REVIEW_LEAD),
                _ => lease.deadline,
            });
            store.next_expiry().into_iter().chain(review).min()
        })
    }

    /// The review of the leases that are due according to the log, or soon will be; `None` if it would be empty.
    pub(in crate::engine) fn build_review(&self) -> Option<v1::LeaseReview> {
        let (state, now) = self.state_and_time()?;
        let leases = self.kv.with_store(|store| state.review(store, now));
        (!leases.is_empty()).then_some(v1::LeaseReview { term: state.term, leases })
    }
}

#[derive(Default)]
struct TermState {
    term: u64,
    grace: GracePeriod,
    /// The time of each lease's last renewal. Leases that have ended stay until the next sweep.
    renewed: HashMap<LeaseId, StoreTime>,
    /// Above this many entries in `renewed`, the leases that have ended are dropped.
    sweep_threshold: usize,
    /// Leases whose first renewal is committed, but may not be applied yet.
    unapplied_first_renewals: HashMap<LeaseId, DeadlineAndTtl>,
}

/// A map with fewer leases is not worth a sweep for those that have ended.
pub(super) const SWEEP_THRESHOLD_MIN: usize = 1024;

impl TermState {
    /// Clears the state when another term of leadership has begun, or this one has ended.
    fn reset_for_term(&mut self, term_time: Option<TermTime>) {
        match term_time {
            Some(TermTime { term, .. }) if term == self.term => {}
            // Only in the simulation: a new term without a grace period.
            Some(TermTime { term, .. }) if !guard!("renewals") => *self = Self { term, ..Self::default() },
            Some(TermTime { term, store_time }) => {
                *self = Self { term, grace: GracePeriod::new(store_time), ..Self::default() }
            }
            // Term 0 marks the default state, which needs no reset.
            None if self.term == 0 => {}
            None => *self = Self::default(),
        }
    }

    /// Whether the leader renews a lease in its memory: its first renewal is applied, or at least committed.
    fn keeps(&self, lease: &LeaseView<'_>) -> bool {
        lease.kept || self.unapplied_first_renewals.get(&lease.id) == Some(&(lease.deadline, lease.ttl))
    }

    /// When a lease is due, renewals in memory included.
    fn deadline(&self, lease: &LeaseView<'_>) -> StoreTime {
        if !self.keeps(lease) {
            return lease.deadline;
        }
        let renewed = self.renewed.get(&lease.id).copied().unwrap_or_default();
        lease.deadline.max(renewed.after(lease.ttl)).max(self.grace.end(lease.ttl))
    }

    /// Renews a lease and returns its TTL in milliseconds; `None` if it has expired, or the leader does not keep it.
    fn renew(&mut self, store: &Store, id: LeaseId, now: StoreTime) -> Option<u64> {
        let lease = store
            .lease(id)
            .filter(|lease| self.keeps(lease) && guard!("renewal-in-time", self.deadline(lease) > now))?;
        // A lease that is missing from `renewed` was kept by an earlier leader, so its client has just reconnected,
        // which may extend the grace period. A lease that was granted in this term has been in `renewed` since its
        // first renewal.
        if !self.renewed.contains_key(&id) {
            self.grace.record_first_renewal(lease.ttl, now);
        }
        self.record_renewal(store, id, now);
        u64::try_from(lease.ttl.as_millis()).ok()
    }

    /// Records a renewal, unless a later one is known.
    fn record_renewal(&mut self, store: &Store, id: LeaseId, time: StoreTime) {
        self.renewed.entry(id).and_modify(|known| *known = time.max(*known)).or_insert(time);
        if self.renewed.len() > self.sweep_threshold {
            self.renewed.retain(|id, _| store.lease(*id).is_some());
            self.sweep_threshold = SWEEP_THRESHOLD_MIN.max(2 * self.renewed.len());
        }
    }

    /// The entries of a review: the kept leases whose deadline in the log is near or past, and which have either
    /// expired or been extended in memory.
    fn review(&self, store: &Store, now: StoreTime) -> Vec<v1::ReviewedLease> {
        let soon = now.after(LEASE_REVIEW_SPAN);
        let due =
            store.leases_renewed_in_memory().take(EXPIRIES_PER_ENTRY_MAX).take_while(|lease| lease.deadline <= soon);
        let reviewed = due.filter_map(|lease| {
            let deadline = self.deadline(&lease);
            let renewed_deadline_ns = match deadline {
                // 0 tells the state machine to expire the lease.
                _ if deadline <= now => 0,
                _ if deadline > lease.deadline => deadline.as_nanos(),
                // Not due yet, and not renewed.
                _ => return None,
            };
            Some(v1::ReviewedLease {
                lease: lease.id.get(),
                deadline_ns: lease.deadline.as_nanos(),
                renewed_deadline_ns,
            })
        });
        reviewed.collect()
    }
}

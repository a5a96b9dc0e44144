//! Lets the leader renew leases in its own memory, without a log entry.
//!
//! The first renewal goes through the log and hands the lease to the leader. From then on its deadline in the log is
//! only the earliest moment at which it can end. When that comes, the leader proposes a review, which either records
//! the later deadline or ends the lease. Reads wait for whatever is due by the log, on every node, and so never show a
//! key whose lease is over.
//!
//! A lease lives for its time to live from the latest of: its last renewal in the log, its last one in memory, and the
//! beginning of the reign, since what an earlier leader remembered is lost. That [grace period](super::grace) is extended
//! while holders are returning late.
//! ```text
//! leader A    renewal 0: logged ── renewal 1: remembered, answered ── killed
//! log         due at 0 + TTL                                           that passes, and ends nothing
//! leader B                                             reign begins at b: the lease lives until b + TTL, or longer
//! ```
//! It never ends before its time to live has passed since the client sent a renewal that was answered:
//!
//! - *By the leader that answered.* Renewals and reviews read the clock under one lock. A review ends a lease only once
//!   its last deadline has passed; a renewal after that finds it over too, and goes through the log.
//! - *By a later leader.* A renewal is answered from memory only if this node's read lease was valid after the renewal
//!   had arrived. No other node led by then, so `b` is later.
//! - *By an earlier leader.* A review names its leader's term and has no effect in an entry of another one. In its own
//!   term it comes before the later leader's first entry, and a lease that it ended is not there to be renewed.
//! - *By a review that was under way while the log renewed the lease.* The review names the deadline that it found. The
//!   lease has another one now, so the review has no effect.
//!
//! A granted lease is renewed without the state machine, which may be busy with another command for seconds. Only a
//! revocation can end a lease that is alive in memory, so a renewal goes through the log if one is still to be applied.
//! And a first renewal hands the lease over once it is committed before the lease's deadline, applied or not.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use d_engine_common::{guard, without};
use d_engine_proto::{LeaseId, Revision, v1};
use parking_lot::{Mutex, MutexGuard};

use super::grace::Grace;
use crate::clock::milliseconds;
use crate::consensus::{Consensus, Stamp};
use crate::limits::{EXPIRIES_PER_ENTRY_MAX, LEASE_REVIEW_LEAD, LEASE_REVIEW_SPAN};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvStateMachine, LeaseView, Store, revoked_lease};

/// The leases that this node keeps alive while it leads.
pub(in crate::engine) struct LeaseKeeper {
    consensus: Consensus,
    kv: Arc<KvStateMachine>,
    /// Lock order: this before the store.
    memory: Mutex<Memory>,
}

/// Leases as they were before a renewal of them was proposed.
pub(in crate::engine) struct HandOver {
    term: u64,
    /// No later than the store time of the renewal's entry.
    began: StoreTime,
    leases: Vec<(LeaseId, Grant)>,
}

/// The deadline and the TTL of a lease that the leader does not keep. They tell it from a later lease with the same id.
type Grant = (StoreTime, Duration);

impl LeaseKeeper {
    pub(in crate::engine) fn new(consensus: Consensus, kv: Arc<KvStateMachine>) -> Self {
        Self { consensus, kv, memory: Mutex::default() }
    }

    /// The memory of this reign, and store time as of now; `None` on a node that does not lead.
    fn now(&self) -> Option<(MutexGuard<'_, Memory>, StoreTime)> {
        let mut memory = self.memory.lock();
        // Read under the lock, so that a lease that was found over stays over.
        let stamp = self.consensus.stamp();
        memory.keep_to(stamp);
        Some((memory, stamp?.store_time))
    }

    /// Renews leases, and returns their times to live in their order; 0: only the log can tell.
    pub(in crate::engine) fn renew(&self, leases: &[u64]) -> Vec<u64> {
        let mut ttls_ms = vec![0; leases.len()];
        let mut revoked = BTreeSet::new();
        if self.consensus.read_by_lease().is_none() {
            if !guard!("renewal-lease", self.consensus.is_leader()) {
                return ttls_ms;
            }
            // Another member may already show what is not applied here. Before the store is read, so that a revocation
            // is found in one of the two.
            self.consensus.visit_unapplied(|command| revoked.extend(revoked_lease(command)));
        }
        if let Some((mut memory, now)) = self.now() {
            self.kv.with_store(|store| {
                for (lease, ttl_ms) in leases.iter().map(|lease| LeaseId(*lease)).zip(&mut ttls_ms) {
                    // Remembered in any case, because the revocation may yet be denied.
                    let renewed = memory.renew(store, lease, now);
                    *ttl_ms = renewed.filter(|_| !revoked.contains(&lease)).unwrap_or(0);
                }
            });
        }
        ttls_ms
    }

    /// Whether a lease is past its deadline, but still in the store.
    pub(super) fn is_over(&self, lease: u64) -> bool {
        let Some((memory, now)) = self.now() else { return false };
        self.kv.with_store(|store| store.lease(LeaseId(lease)).is_some_and(|lease| memory.deadline(&lease) <= now))
    }

    /// To be called before a renewal of these leases is proposed.
    pub(super) fn begin_hand_over(&self, leases: &[u64]) -> Option<HandOver> {
        let Stamp { term, store_time: began } = self.consensus.stamp()?;
        let leases = self.kv.with_store(|store| {
            let found = leases.iter().filter_map(|id| store.lease(LeaseId(*id)));
            let granted = found.filter(|lease| !lease.kept && !store.is_lease_of_one_key(lease.id));
            granted.map(|lease| (lease.id, (lease.deadline, lease.ttl))).collect()
        });
        Some(HandOver { term, began, leases })
    }

    /// To be called once that renewal is committed. A lease whose deadline is still ahead had not expired when the
    /// renewal was stamped, so every future leader keeps it.
    pub(super) fn end_hand_over(&self, hand_over: HandOver) {
        if let Some((mut memory, now)) = self.now().filter(|(memory, _)| memory.term == hand_over.term) {
            self.kv.with_store(|store| {
                let is_unapplied = |id: &LeaseId, _: &mut Grant| store.lease(*id).is_some_and(|lease| !lease.kept);
                memory.handed_over.retain(is_unapplied);
                let is_in_time = |(_, (deadline, _)): &(LeaseId, Grant)| guard!("hand-over", *deadline > now);
                for (id, grant) in hand_over.leases.into_iter().filter(is_in_time) {
                    memory.handed_over.insert(id, grant);
                    memory.remember(store, id, hand_over.began);
                }
            });
        }
    }

    /// When a lease is due, as far as this node knows.
    pub(in crate::engine) fn deadline(&self, lease: &LeaseView<'_>) -> StoreTime {
        self.now().map_or(lease.deadline, |(memory, _)| memory.deadline(lease))
    }

    /// The remaining TTL of the key that was written at `revision`, as `IncrementResponse` reports it. `None` unless this
    /// node leads: only the leader knows the renewals and the current store time.
    pub(super) fn remaining_ttl_ms(&self, key: &[u8], revision: Revision) -> Option<u64> {
        let (memory, now) = self.now()?;
        self.kv.with_store(|store| {
            let lease = match store.version(key) {
                _ if store.revision() < revision => return None,
                Some(version) if version.create_revision <= revision => store.lease(version.lease),
                // The key has expired or was deleted since.
                _ => return Some(1),
            };
            Some(lease.map_or(0, |lease| milliseconds(memory.deadline(&lease).0.saturating_sub(now.0)).max(1)))
        })
    }

    /// When the next lease or session ends or has to be reviewed.
    pub(super) fn next_due(&self) -> Option<StoreTime> {
        let memory = self.now();
        self.kv.with_store(|store| {
            let review = store.to_review().next().map(|lease| match &memory {
                // Reviewed early, so that nobody waits for a lease that lives on.
                Some((memory, _)) if memory.deadline(&lease) > lease.deadline => {
                    lease.deadline.before(LEASE_REVIEW_LEAD)
                }
                _ => lease.deadline,
            });
            store.ends_next().into_iter().chain(review).min()
        })
    }

    /// The review of the leases that are due by the log, or soon will be; `None` if it has nothing to say.
    pub(in crate::engine) fn review(&self) -> Option<v1::LeaseReview> {
        let (memory, now) = self.now()?;
        let leases = self.kv.with_store(|store| memory.review(store, now));
        (!leases.is_empty()).then_some(v1::LeaseReview { term: memory.term, leases })
    }
}

/// What is remembered in one reign.
#[derive(Default)]
struct Memory {
    term: u64,
    grace: Grace,
    /// Leases that have ended stay until `renewed_max` is exceeded.
    renewed: HashMap<LeaseId, StoreTime>,
    /// When more are remembered, those that have ended are dropped.
    renewed_max: usize,
    /// Leases whose first renewal is committed, but may not be applied yet.
    handed_over: HashMap<LeaseId, Grant>,
}

/// Fewer are not worth a search for leases that have ended.
pub(super) const REMEMBERED_MIN: usize = 1024;

impl Memory {
    /// Forgets everything when another reign has begun, or this one has ended.
    fn keep_to(&mut self, reign: Option<Stamp>) {
        match reign {
            Some(Stamp { term, .. }) if term == self.term => {}
            Some(Stamp { term, .. }) if without!("renewals") => *self = Self { term, ..Self::default() },
            Some(Stamp { term, store_time }) => *self = Self { term, grace: Grace::new(store_time), ..Self::default() },
            None if self.term == 0 => {}
            None => *self = Self::default(),
        }
    }

    /// Whether the leader renews a lease in its memory.
    fn keeps(&self, lease: &LeaseView<'_>) -> bool {
        lease.kept || self.handed_over.get(&lease.id) == Some(&(lease.deadline, lease.ttl))
    }

    /// When a lease is due, renewals in memory included.
    fn deadline(&self, lease: &LeaseView<'_>) -> StoreTime {
        if !self.keeps(lease) {
            return lease.deadline;
        }
        let renewed = self.renewed.get(&lease.id).copied().unwrap_or_default();
        lease.deadline.max(renewed.after(lease.ttl)).max(self.grace.end(lease.ttl))
    }

    /// Renews a lease and returns its time to live in milliseconds; `None` if it is over, or not kept by the leader.
    fn renew(&mut self, store: &Store, id: LeaseId, now: StoreTime) -> Option<u64> {
        let lease = store
            .lease(id)
            .filter(|lease| self.keeps(lease) && guard!("renewal-in-time", self.deadline(lease) > now))?;
        // A lease that was granted in this term has been remembered since its hand-over.
        if !self.renewed.contains_key(&id) {
            self.grace.note_return(lease.ttl, now);
        }
        self.remember(store, id, now);
        u64::try_from(lease.ttl.as_millis()).ok()
    }

    /// Records a renewal, unless a later one is known.
    fn remember(&mut self, store: &Store, id: LeaseId, time: StoreTime) {
        self.renewed.entry(id).and_modify(|known| *known = time.max(*known)).or_insert(time);
        if self.renewed.len() > self.renewed_max {
            self.renewed.retain(|id, _| store.lease(*id).is_some());
            self.renewed_max = REMEMBERED_MIN.max(2 * self.renewed.len());
        }
    }

    fn review(&self, store: &Store, now: StoreTime) -> Vec<v1::ReviewedLease> {
        let soon = now.after(LEASE_REVIEW_SPAN);
        let due = store.to_review().take(EXPIRIES_PER_ENTRY_MAX).take_while(|lease| lease.deadline <= soon);
        let reviewed = due.filter_map(|lease| {
            let deadline = self.deadline(&lease);
            let renewed_deadline_ns = match deadline {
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

//! Leases that were granted ahead of time, for a client that takes and releases locks in quick succession.
//!
//! Every claim needs a lease of its own, and cannot write its key before it knows the lease's ID. Grants that are sent
//! together share a round trip and a log entry. A spare lease has no keys and is not renewed: unless it is used soon,
//! it expires.

use std::collections::VecDeque;
use std::time::Duration;

use d_engine_common::clock::Moment;
use d_engine_proto::LeaseId;

/// The number of leases that are granted together. A batch is granted only after as many releases, so fewer leases are
/// wasted than were used.
const BATCH: usize = 8;
/// Unused leases with a longer TTL would take up the servers' memory for too long.
const TTL_MAX: Duration = Duration::from_secs(60);
const AGE_MAX: Duration = Duration::from_secs(1);

/// A lease whose grant was sent at `sent`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Granted {
    pub(crate) lease: LeaseId,
    pub(crate) ttl: Duration,
    pub(crate) sent: Moment,
}

/// The pool of spare leases; see the module documentation.
#[derive(Debug, Default)]
pub(crate) struct SpareLeases {
    leases: VecDeque<Granted>,
    /// The TTL and the end of up to [`BATCH`] brief claims since the last batch.
    released: VecDeque<(Duration, Moment)>,
}

impl SpareLeases {
    pub(super) fn record_brief_claim(&mut self, ttl: Duration, now: Moment) {
        self.released.truncate(BATCH - 1);
        self.released.push_front((ttl, now));
    }

    pub(crate) fn take(&mut self, ttl: Duration, now: Moment) -> Option<Granted> {
        self.leases.retain(|spare| is_recent(spare.ttl, spare.sent, now));
        self.leases.remove(self.leases.iter().position(|spare| spare.ttl == ttl)?)
    }

    /// How many spare leases a claimant that found the pool empty should grant together with its own.
    pub(crate) fn reserve_batch(&mut self, ttl: Duration, now: Moment) -> usize {
        let recent = self.released.iter().filter(|(other, at)| *other == ttl && is_recent(ttl, *at, now));
        if ttl > TTL_MAX || recent.count() < BATCH {
            return 0;
        }
        self.released.clear();
        BATCH - 1
    }

    pub(crate) fn add(&mut self, leases: impl Iterator<Item = Granted>) {
        self.leases.extend(leases);
    }
}

/// A claim begins with nine tenths of its TTL or more, so no renewal is due yet.
fn is_recent(ttl: Duration, at: Moment, now: Moment) -> bool {
    now.since(at) < AGE_MAX.min(ttl / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(5);

    fn at(ms: u64) -> Moment {
        Moment::default() + Duration::from_millis(ms)
    }

    #[test]
    fn only_a_quick_succession_of_claims_orders_spare_leases() {
        for (claims, ttl, later_ms, expected) in
            [(8, TTL, 499, 7), (80, TTL, 0, 7), (7, TTL, 0, 0), (8, TTL, 500, 0), (8, 2 * TTL_MAX, 0, 0)]
        {
            let mut spares = SpareLeases::default();
            (0..claims).for_each(|_| spares.record_brief_claim(ttl, at(0)));
            let orders = [2 * ttl, ttl, ttl].map(|ttl| spares.reserve_batch(ttl, at(later_ms)));
            assert_eq!(orders, [0, expected, 0], "{claims} claims of {ttl:?}, {later_ms} ms ago");
        }
    }

    #[test]
    fn a_spare_lease_is_used_once_with_its_own_ttl_and_only_while_it_is_fresh() {
        let mut spares = SpareLeases::default();
        spares.add((1..=3).map(|id| Granted { lease: LeaseId(id), ttl: TTL, sent: at(0) }));
        let taken = [(2 * TTL, 0), (TTL, 0), (TTL, 499), (TTL, 500)]
            .map(|(ttl, ms)| spares.take(ttl, at(ms)).map(|spare| spare.lease.get()));
        assert_eq!(taken, [None, Some(1), Some(2), None]);
    }
}

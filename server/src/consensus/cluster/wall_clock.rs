//! The cluster's wall clock: the median of its voters' clocks, so that no single host decides the time.

use d_engine_common::quorum::Quorum;

use super::peer::Peer;
use super::table::PeerTable;
use crate::clock::{Moment, milliseconds, unix_time};

/// The median as Unix time in milliseconds; `None` until this node, `me`, knows the clocks of a quorum.
///
/// Another voter's clock is taken from its last report, and advanced by the monotonic clock. So this sends no request,
/// and a voter that is down still counts.
pub(crate) fn median_wall_clock_ms(table: &PeerTable, me: u32, voters: impl Iterator<Item = u32>) -> Option<u64> {
    let clock = |peer: &Peer| {
        peer.report().map(|it| it.unix_time_ms.saturating_add(milliseconds(Moment::now().since(it.received))))
    };
    let clocks = voters.map(|id| if id == me { Some(milliseconds(unix_time())) } else { table.get(id, clock) });
    median_of_quorum(&clocks.collect::<Vec<_>>())
}

/// `clocks` has one element for each voter: `None` if its clock is unknown.
fn median_of_quorum(clocks: &[Option<u64>]) -> Option<u64> {
    let mut known: Vec<u64> = clocks.iter().flatten().copied().collect();
    known.sort_unstable();
    // With an even number of clocks, take the earlier of the two middle clocks. Erring early is safe: clients that run
    // scheduled jobs reject a job's run whose time is too far ahead of the cluster's clock. So if that clock is behind,
    // they at worst reject a valid run, which does no lasting harm.
    Quorum::of(clocks.len()).is_reached_by(known.len()).then(|| known[(known.len() - 1) / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_single_fast_clock() {
        assert_eq!(median_of_quorum(&[Some(900), Some(1), Some(2)]), Some(2));
        assert_eq!(median_of_quorum(&[Some(900), Some(1), None]), Some(1));
        assert_eq!(median_of_quorum(&[Some(900), None, None]), None);
        assert_eq!(median_of_quorum(&[]), None);
    }
}

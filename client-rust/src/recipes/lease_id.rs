//! Lease IDs that the client chooses, so that it can send a grant together with the write that uses the lease.
//!
//! An ID has 52 bits: it stays exact as a JavaScript number, and so do the IDs that the servers assign after it. The
//! lower 32 bits are random. The upper 20 are the time of day in ticks, modulo about four and a half minutes, so that
//! the keys of a queue sort roughly in the order of arrival. That order only saves reads: no decision depends on it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_proto::LeaseId;

const TICK: Duration = Duration::from_micros(256);
const TICKS: u128 = 1 << 20;

/// Draws an ID, which may be in use.
#[expect(clippy::disallowed_methods, reason = "the clients of one queue have no other clock in common")]
pub(super) fn draw_lease_id() -> LeaseId {
    // Forked processes would draw the same numbers from `fastrand`.
    let random = getrandom::u32().unwrap_or_else(|_| fastrand::u32(..));
    lease_id(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(), random)
}

fn lease_id(unix_time: Duration, random: u32) -> LeaseId {
    let tick = u64::try_from(unix_time.as_nanos() / TICK.as_nanos() % TICKS).unwrap_or_default();
    // With 0, the server would choose.
    LeaseId((tick << u32::BITS | u64::from(random)).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_ascend_with_the_time_and_stay_between_zero_and_52_bits() {
        assert!(lease_id(TICK, 0) > lease_id(Duration::ZERO, u32::MAX));
        assert_eq!(lease_id(TICK * ((1 << 20) - 1), u32::MAX), LeaseId((1 << 52) - 1));
        assert_eq!(lease_id(TICK * (1 << 20), 0), LeaseId(1));
    }
}

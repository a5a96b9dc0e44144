//! Checks whether measured latencies fit the leader lease, from which the heartbeat and election timeouts follow.
//!
//! Members report neither their fsync latency nor their round-trip times to clients, so both are bounded from outside.
//! A linearizable read waits for a round trip from the leader to a quorum. A write also waits for that quorum's disks.

use serde::Serialize;

/// By default, the leader sends this many heartbeats during one lease.
const HEARTBEATS_PER_LEASE: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Fit {
    /// Within one heartbeat interval.
    Fits,
    /// Within the lease.
    Marginal,
    TooSlow,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Check {
    p99_us: u64,
    fit: Fit,
}

impl Check {
    pub(super) fn new(p99_us: u64, lease_us: u64) -> Self {
        let fit = match p99_us {
            _ if p99_us <= lease_us / HEARTBEATS_PER_LEASE => Fit::Fits,
            _ if p99_us <= lease_us => Fit::Marginal,
            _ => Fit::TooSlow,
        };
        Self { p99_us, fit }
    }

    fn describe(self, what: &str) -> String {
        let fit = match self.fit {
            Fit::Fits => "fits",
            Fit::Marginal => "marginal",
            Fit::TooSlow => "too slow",
        };
        format!("{fit}: 99% of {what} took at most {}", milliseconds(self.p99_us))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    pub(super) leader_lease_us: u64,
    /// The round trip from this machine to the leader, which the checks exclude; `None` if it is unknown.
    pub(super) client_round_trip_us: Option<u64>,
    /// `None` with a single voter.
    pub(super) network: Option<Check>,
    pub(super) disk: Check,
    /// How far the Raft term has advanced during the benchmark.
    pub(super) elections: u64,
}

impl Verdict {
    pub(super) fn lines(&self) -> Vec<String> {
        let lease = milliseconds(self.leader_lease_us);
        let heartbeat = milliseconds(self.leader_lease_us / HEARTBEATS_PER_LEASE);
        let network = self.network.map(|check| check.describe("the round trips to a quorum"));
        let mut lines = vec![
            format!("Assuming a leader lease of {lease} (--leader-lease), with a heartbeat every {heartbeat}:"),
            format!("  network    {}", network.as_deref().unwrap_or("not measured: the cluster has one voter")),
            format!("  disk       {}", self.disk.describe("the commits, including replication,")),
            format!("  elections  {}", self.elections),
            match self.client_round_trip_us {
                Some(time) => {
                    format!("These times exclude the {} from here to the leader and back.", milliseconds(time))
                }
                None => "These times include the round trip from here to the leader.".to_owned(),
            },
        ];
        let checks = self.network.iter().chain([&self.disk]);
        if let Some(slowest_us) = checks.filter(|check| check.fit != Fit::Fits).map(|check| check.p99_us).max() {
            lines.push(format!(
                "Expect needless failovers. Use faster or less busy machines, disks or links, or raise \
                 raft.read_consistency.lease_duration_ms to at least {} on all members.",
                (slowest_us * HEARTBEATS_PER_LEASE).div_ceil(1000)
            ));
        } else if self.elections > 0 {
            lines.push("The leader lost its leadership during the benchmark: see the members' logs.".to_owned());
        }
        lines
    }
}

pub(super) fn milliseconds(microseconds: u64) -> String {
    format!("{:.2} ms", microseconds as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_fits_within_a_heartbeat_and_is_too_slow_beyond_the_lease() {
        let fits = [100, 101, 300, 301].map(|latency| Check::new(latency, 300).fit);
        assert_eq!(fits, [Fit::Fits, Fit::Marginal, Fit::Marginal, Fit::TooSlow]);
    }
}

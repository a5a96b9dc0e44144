//! This node's knowledge of the other members, apart from Raft's state. This module sends no requests. Safety never
//! depends on the peers' records: what a vote or the leader lease must remember is kept by `election` and `peers`. The
//! lease and membership changes rely only on the timings and on openraft's state, which this module passes on.

mod latency;
mod peer;
mod quorums;
mod report;
mod table;
mod view;
mod wall_clock;

pub(crate) use latency::{TIMEOUT_GROWTH_MAX, fast_round_trip_max};
pub(crate) use peer::Peer;
pub(crate) use report::{HealthProblem, Report};
pub(crate) use table::PeerTable;
pub(crate) use view::{ClusterView, describe_lag};
pub(crate) use wall_clock::median_wall_clock_ms;

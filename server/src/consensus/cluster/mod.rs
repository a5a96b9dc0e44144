//! This node's knowledge of the other members, apart from Raft's state. This module sends no requests. Safety never
//! depends on it: whatever a vote or the leader lease relies on is kept by `election` and `peers`.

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

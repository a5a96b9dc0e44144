//! The sections `[raft.*]`: timeouts, persistence, reads, snapshots and the state machine.

use std::time::Duration;

use d_engine_proto::v1::Consistency;
use serde::{Deserialize, Serialize};

use super::validate::{Violation, check_range_ms, reject};
use super::{LogEngine, RaftNodeConfig};
use crate::clock::milliseconds;
use crate::limits;

/// Settings for consensus, persistence and reads.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RaftConfig {
    /// `[raft.read_consistency]`
    pub read_consistency: ReadConsistencyConfig,
    /// `[raft.persistence]`
    pub persistence: PersistenceConfig,
    /// `[raft.election]`
    pub election: ElectionConfig,
    /// `[raft.backpressure]`
    pub backpressure: BackpressureConfig,
    /// `[raft.snapshot]`
    pub snapshot: SnapshotConfig,
    /// `[raft.watch]`
    pub watch: WatchConfig,
    /// `[raft.state_machine]`
    pub state_machine: StateMachineConfig,
}

/// When a node takes a snapshot and purges its Raft log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SnapshotConfig {
    /// `enable`: whether the node takes snapshots automatically.
    pub enabled: bool,
    /// `max_log_entries_before_snapshot`: the number of applied entries that triggers a snapshot.
    pub log_entries_max: u64,
    /// `max_log_bytes_before_snapshot`: the applied bytes, since the last snapshot or startup, that trigger one.
    pub log_bytes_max: u64,
    /// `retained_log_entries`: entries kept after a snapshot, for lagging members to catch up from.
    pub retained_log_entries: u64,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            log_entries_max: limits::SNAPSHOT_LOG_ENTRIES_DEFAULT,
            log_bytes_max: limits::SNAPSHOT_LOG_BYTES_DEFAULT,
            retained_log_entries: limits::RETAINED_LOG_ENTRIES_DEFAULT,
        }
    }
}

/// Settings for client leases, history and corruption checks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StateMachineConfig {
    /// `[raft.state_machine.lease] enabled`: whether clients can create leases, and keys with a TTL, through this
    /// node.
    pub lease_enabled: bool,
    /// `[raft.state_machine.history] retention_ms`: how long past revisions are kept before automatic compaction,
    /// not counting time without a leader. Zero: until a client compacts them.
    pub history_retention: Duration,
    /// `[raft.state_machine.history] retained_revisions`: how many of the latest revisions automatic compaction keeps,
    /// whatever their age.
    pub retained_revisions: u64,
    /// `[raft.state_machine] check_interval_ms`: how often the leader compares the members' state hashes to detect
    /// corruption. Zero: only on request.
    pub check_interval: Duration,
}

impl Default for StateMachineConfig {
    fn default() -> Self {
        let history_retention = Duration::from_millis(limits::VERSION_RETENTION_MS_DEFAULT);
        let check_interval = Duration::from_millis(limits::CHECK_INTERVAL_MS_DEFAULT);
        Self { lease_enabled: true, history_retention, retained_revisions: 0, check_interval }
    }
}

/// Settings for watches.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WatchConfig {
    /// Whether this node serves watches.
    pub enabled: bool,
}

impl Default for WatchConfig {
    fn default() -> Self {
        Self { enabled: true }
    }
}

/// How reads are served unless the request says otherwise.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReadConsistencyConfig {
    /// The consistency of a read that does not specify one.
    pub default_policy: ReadPolicy,
    /// The leader lease: how long the leader may serve lease reads after a quorum has acknowledged it.
    pub lease_duration: Duration,
    /// Whether a request may choose another policy.
    pub allow_client_override: bool,
}

impl Default for ReadConsistencyConfig {
    fn default() -> Self {
        Self {
            default_policy: ReadPolicy::LinearizableRead,
            lease_duration: Duration::from_millis(limits::LEASE_MS_DEFAULT),
            allow_client_override: true,
        }
    }
}

/// How a read is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum ReadPolicy {
    /// Linearizable: a quorum confirms the leader first. Does not depend on clocks.
    LinearizableRead,
    /// Served by the leader without contacting a quorum, while the leader lease is valid. Depends on bounded clock
    /// drift.
    LeaseRead,
    /// Served by any node from its local state, which may be stale.
    EventualConsistency,
}

impl From<ReadPolicy> for Consistency {
    fn from(policy: ReadPolicy) -> Self {
        match policy {
            ReadPolicy::LinearizableRead => Self::Linearizable,
            ReadPolicy::LeaseRead => Self::Lease,
            ReadPolicy::EventualConsistency => Self::Eventual,
        }
    }
}

/// The durability of acknowledged writes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PersistenceConfig {
    /// Where a write is stored before it is acknowledged.
    pub strategy: PersistenceStrategy,
    /// When `MemFirst` syncs to disk. Has no effect with `DiskFirst`, which syncs before it acknowledges.
    pub flush_policy: FlushPolicy,
    /// The storage engine for a new Raft log; `None`: d-engine's own segment files. An existing log keeps its engine.
    pub engine: Option<LogEngine>,
}

/// Where a write is stored before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum PersistenceStrategy {
    /// Synced to disk on a quorum: survives a power loss.
    #[default]
    DiskFirst,
    /// In the page cache of a quorum: survives process crashes, but not a power loss.
    MemFirst,
}

/// When `MemFirst` syncs to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum FlushPolicy {
    /// Immediately after each write.
    #[default]
    Immediate,
    /// After this many entries or this much time, whichever comes first.
    Batch(FlushBatch),
}

/// See [`FlushPolicy::Batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct FlushBatch {
    /// The number of unsynced entries that triggers a sync.
    pub threshold: u64,
    /// The longest time that an entry stays unsynced, in milliseconds.
    pub interval_ms: u64,
}

/// Raft's timeouts. Unset ones are derived from the duration of the leader lease,
/// [`ReadConsistencyConfig::lease_duration`]. [`RaftNodeConfig::settings`] shows the result.
///
/// A follower campaigns once it has not heard from its leader for:
/// - `leader_timeout`, if the leader is still connected: it may be hung or partitioned.
/// - only `timeout_max`, if the leader's connections have closed, as they do when its process exits.
///
/// The followers campaign in turn, one heartbeat interval apart. If that elects no leader, they retry after random
/// election timeouts between `timeout_min` and `timeout_max`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ElectionConfig {
    /// The shortest election timeout. Unset: the duration of the leader lease.
    pub timeout_min: Option<Duration>,
    /// The longest election timeout. A follower also grants no vote for this long after it has heard from its leader,
    /// so it must exceed the leader lease. Unset: 1.5 times the leader lease or `timeout_min`, whichever is longer.
    pub timeout_max: Option<Duration>,
    /// Time between two heartbeats. Unset: a third of the leader lease or of `timeout_min`, whichever is shorter.
    pub heartbeat_interval: Option<Duration>,
    /// How long a follower waits without a message from its leader before it campaigns. It must be at least
    /// `timeout_min + timeout_max`.
    ///
    /// Unset: that sum or one second, whichever is longer. The one-second minimum is dropped if the operator has tuned
    /// failover, by setting `timeout_min`, `timeout_max`, or a leader lease shorter than the default of 250 ms.
    pub leader_timeout: Option<Duration>,
}

/// When new writes are rejected because of overload.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackpressureConfig {
    /// The maximum size of all in-flight proposals, in bytes.
    pub max_pending_bytes: usize,
}

impl Default for BackpressureConfig {
    fn default() -> Self {
        Self { max_pending_bytes: limits::PENDING_BYTES_DEFAULT }
    }
}

pub(super) fn validate(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    check_timings(config)?;
    check_persistence(config)?;
    check_bounds(config)
}

/// Checks the relations between the timings: a leader's lease has to end before another node can lead, and heartbeats
/// have to be frequent enough that there are no needless elections.
fn check_timings(config: &RaftNodeConfig) -> Result<(), Violation> {
    const LEASE: &str = "raft.read_consistency.lease_duration_ms";
    const MIN: &str = "raft.election.election_timeout_min";
    const MAX: &str = "raft.election.election_timeout_max";
    const HEARTBEAT: &str = "raft.election.heartbeat_interval";
    let timings = config.raft.timings();
    let [lease, min, max, heartbeat] =
        [timings.lease, timings.election_min, timings.election_max, timings.heartbeat].map(milliseconds);

    check_range_ms(LEASE, lease, limits::LEASE_MS_MIN..=limits::RAFT_TIME_MS_MAX, "")?;
    // The general range of a timing, in milliseconds. `election_timeout_min` has its own, narrower range.
    let (timing_min, timing_max) = (limits::HEARTBEAT_MS_MIN, 2 * limits::RAFT_TIME_MS_MAX);
    // An unset `election_timeout_max` is derived as 1.5 times `election_timeout_min`. In that case, limit the minimum
    // to two thirds of the range, so that the derived maximum is valid too. Otherwise the error would name a value that
    // the user did not set.
    let min_lowest = timing_min * limits::HEARTBEATS_PER_ELECTION_MIN;
    let min_highest = if config.raft.election.timeout_max.is_some() { timing_max } else { timing_max * 2 / 3 };
    let or_remove = ", or remove it to derive it from the lease";
    check_range_ms(MIN, min, min_lowest..=min_highest, or_remove)?;
    check_range_ms(MAX, max, timing_min..=timing_max, or_remove)?;
    check_range_ms(HEARTBEAT, heartbeat, timing_min..=timing_max, or_remove)?;
    // After hearing from a leader, a voter grants no vote for `election_timeout_max`. That must outlast the leader
    // lease plus the allowed clock drift, or a new leader could be elected during the lease.
    let lease_with_drift = limits::election_timeout_max_ms_above(lease);
    if max <= lease_with_drift {
        let problem = format!(
            "{max} ms does not exceed the lease of {lease} ms by more than the allowed clock drift ({} %), so a \
             deposed leader could serve stale reads",
            limits::CLOCK_DRIFT_PERCENT_MAX
        );
        let remedy =
            format!("choose more than {lease_with_drift}, or a shorter {LEASE}, or remove the election timeouts");
        return reject(MAX, problem, remedy);
    }
    if min >= max {
        let problem = format!(
            "{min} ms is not below election_timeout_max, {max} ms: all nodes would start elections at the same time"
        );
        return reject(MIN, problem, format!("choose less than {max}, or remove both"));
    }
    let (leader_timeout, leader_timeout_max) = (milliseconds(config.effective_leader_timeout()), 2 * timing_max);
    if !(min + max..=leader_timeout_max).contains(&leader_timeout) {
        let remedy =
            format!("choose {}, the sum of the election timeouts, to {leader_timeout_max}, or remove it", min + max);
        return reject("raft.election.leader_timeout", format!("{leader_timeout} ms is out of range"), remedy);
    }
    let heartbeat_max = (min / limits::HEARTBEATS_PER_ELECTION_MIN).min(lease / limits::HEARTBEATS_PER_LEASE_MIN);
    if heartbeat > heartbeat_max {
        let problem = format!(
            "{heartbeat} ms is too long: {} heartbeats must fit in election_timeout_min, {min} ms, and {} in the \
             lease, {lease} ms",
            limits::HEARTBEATS_PER_ELECTION_MIN,
            limits::HEARTBEATS_PER_LEASE_MIN
        );
        return reject(HEARTBEAT, problem, format!("choose at most {heartbeat_max}, or remove the setting"));
    }
    Ok(())
}

fn check_persistence(config: &mut RaftNodeConfig) -> Result<(), Violation> {
    const KEY: &str = "raft.persistence.flush_policy";
    let FlushPolicy::Batch(batch) = config.raft.persistence.flush_policy else { return Ok(()) };
    if batch.threshold == 0 || batch.interval_ms == 0 {
        let remedy = "choose 1 or more for threshold and interval_ms, or use flush_policy = \"Immediate\"";
        return reject(KEY, "threshold or interval_ms is 0", remedy);
    }
    if batch.threshold > limits::FLUSH_ENTRIES_MAX || batch.interval_ms > limits::FLUSH_INTERVAL_MS_MAX {
        let (threshold_max, interval_ms_max) = (limits::FLUSH_ENTRIES_MAX, limits::FLUSH_INTERVAL_MS_MAX);
        let problem = format!("{} entries or {} ms are out of range", batch.threshold, batch.interval_ms);
        let remedy = format!("choose at most {threshold_max} for threshold and {interval_ms_max} for interval_ms");
        return reject(KEY, problem, remedy);
    }
    if config.raft.persistence.strategy == PersistenceStrategy::DiskFirst {
        let reason = "a quorum syncs every write to disk before it is acknowledged";
        config.warnings.push(format!("{KEY} has no effect with strategy \"DiskFirst\": {reason}"));
    }
    Ok(())
}

fn check_bounds(config: &RaftNodeConfig) -> Result<(), Violation> {
    let pending = config.raft.backpressure.max_pending_bytes;
    if pending < limits::PENDING_BYTES_MIN {
        let remedy = format!("choose {} or more", limits::PENDING_BYTES_MIN);
        let problem = format!("{pending} bytes are too few to hold several large requests");
        return reject("raft.backpressure.max_pending_bytes", problem, remedy);
    }
    let retention = milliseconds(config.raft.state_machine.history_retention);
    if retention != 0 {
        let valid = limits::VERSION_RETENTION_MS_MIN..=limits::VERSION_RETENTION_MS_MAX;
        let or_keep = ", or 0 to keep history until it is compacted";
        check_range_ms("raft.state_machine.history.retention_ms", retention, valid, or_keep)?;
    }
    let interval = milliseconds(config.raft.state_machine.check_interval);
    if interval != 0 && interval < limits::CHECK_INTERVAL_MS_MIN {
        let remedy = format!("choose {} or more, or 0 to disable periodic checks", limits::CHECK_INTERVAL_MS_MIN);
        let problem = format!("{interval} ms is out of range");
        return reject("raft.state_machine.check_interval_ms", problem, remedy);
    }
    for (key, value) in [
        ("raft.snapshot.max_log_entries_before_snapshot", config.raft.snapshot.log_entries_max),
        ("raft.snapshot.max_log_bytes_before_snapshot", config.raft.snapshot.log_bytes_max),
    ] {
        if value == 0 {
            let remedy = "choose 1 or more, or set raft.snapshot.enable to false";
            return reject(key, "0 would make the node take one snapshot after another", remedy);
        }
    }
    Ok(())
}

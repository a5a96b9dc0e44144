//! What differs from run to run, besides the faults.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use d_engine_server::config::{
    FlushBatch, FlushPolicy, InitialClusterState, InitialMember, MemberRole, MemberStatus, PersistenceStrategy,
    RaftNodeConfig,
};
use d_engine_tests::load::episode::Volume;

use crate::focus::Variant;
use crate::released::{RELEASES, Release};

pub(crate) const PORT: u16 = 9081;
/// Longer than the leader lease of any node, also on a slow clock.
pub(crate) const LEASE_MAX: Duration = Duration::from_millis(600);

/// How much the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Only while nothing is written can a node that was partitioned for a moment be elected.
    Quiet,
    /// Writes of several clients share log entries.
    Writing,
    /// There are leases and locks, too.
    Busy,
}

/// How a run begins and ends, and how its nodes are configured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) nodes: u32,
    /// The release whose data directories the nodes begin with; `None`: they form a new cluster.
    pub(crate) upgrades: Option<Release>,
    /// Faults begin before the cluster has formed.
    pub(crate) has_early_faults: bool,
    /// Backups are restored although the cluster could recover.
    pub(crate) has_disasters: bool,
    /// The first node forms the cluster alone, and the others join it.
    pub(crate) grows: bool,
    /// Authentication is enabled for the last round.
    pub(crate) has_authentication: bool,
    /// `access.token_ttl_ms`
    pub(crate) token_ttl: Duration,
    /// `access.token_idle_timeout_ms`
    pub(crate) token_idle_timeout: Duration,
    /// Actions do not try to stay within the fault model.
    pub(crate) is_reckless: bool,
    /// The feature level of the nodes that are not upgraded yet, if the run has any.
    pub(crate) old_level: Option<u32>,
    /// How far time advances at once. A step takes CPU time even if nothing happens in it.
    pub(crate) step: Duration,
    pub(crate) load: Load,
    /// Logs are synced later, so the power may not fail.
    pub(crate) syncs_later: bool,
    pub(crate) lease: Duration,
    /// The run ends with a stability round, so its nodes always have the default lease.
    pub(crate) checks_stability: bool,
    /// Snapshots are made all the time.
    pub(crate) has_snapshots: bool,
    /// `cluster.self_replacement`
    pub(crate) has_self_replacement: bool,
    /// Members have a `cluster.name`, as with `d-engine etcd`.
    pub(crate) has_names: bool,
    /// `cluster.leader_priority` of each node.
    pub(crate) priorities: [u32; 5],
}

impl Settings {
    /// Three nodes with the server's defaults.
    pub(crate) const DEFAULT: Self = Self {
        nodes: 3,
        upgrades: None,
        has_early_faults: false,
        has_disasters: false,
        grows: false,
        has_authentication: false,
        token_ttl: Duration::ZERO,
        token_idle_timeout: Duration::ZERO,
        is_reckless: false,
        old_level: None,
        step: Duration::from_millis(5),
        load: Load::Quiet,
        syncs_later: false,
        lease: Duration::from_millis(d_engine_server::limits::LEASE_MS_DEFAULT),
        checks_stability: false,
        has_snapshots: false,
        has_self_replacement: false,
        has_names: false,
        priorities: [0; 5],
    };

    pub(crate) fn draw() -> Self {
        let nodes = if Variant::FiveNodes.is_drawn(4) { 5 } else { 3 };
        // The others take several times as long as a quiet run.
        let load = match Variant::Load.is_drawn(20) {
            true if fastrand::bool() => Load::Busy,
            true => Load::Writing,
            false => Load::Quiet,
        };
        let upgrades = fastrand::choice(RELEASES).filter(|_| nodes == 3 && Variant::Release.is_drawn(4));
        // The recordings of releases have users of their own.
        let has_authentication = upgrades.is_none() && Variant::Authentication.is_drawn(3);
        let tokens_expire = has_authentication && Variant::TokenTtl.is_drawn(3);
        let token_ttl = if tokens_expire { time_between(5000, 20_000) } else { Duration::ZERO };
        let checks_stability = Variant::Stability.is_drawn(5);
        Self {
            nodes,
            upgrades,
            has_early_faults: Variant::EarlyFaults.is_drawn(4),
            has_disasters: Variant::Restores.is_drawn(5),
            grows: upgrades.is_none() && Variant::Growth.is_drawn(6),
            has_authentication,
            token_ttl,
            token_idle_timeout: if fastrand::bool() { token_ttl / 2 } else { Duration::ZERO },
            is_reckless: Variant::Reckless.is_drawn(8),
            old_level: (upgrades.is_none() && Variant::OldLevel.is_drawn(8)).then(|| fastrand::u32(3..=5)),
            step: Duration::from_millis(if load == Load::Quiet { fastrand::u64(5..=10) } else { fastrand::u64(3..=6) }),
            load,
            syncs_later: Variant::MemFirst.is_drawn(4),
            lease: draw_lease(checks_stability),
            checks_stability,
            has_snapshots: Variant::Snapshots.is_drawn(2),
            has_self_replacement: Variant::SelfReplacement.is_drawn(3),
            has_names: Variant::Names.is_drawn(3),
            priorities: if Variant::Priorities.is_drawn(3) { [(); 5].map(|()| fastrand::u32(..3)) } else { [0; 5] },
        }
    }

    /// What may change when a node is restarted.
    pub(crate) fn redrawn(self) -> Self {
        Self { lease: draw_lease(self.checks_stability), has_snapshots: Variant::Snapshots.is_drawn(2), ..self }
    }

    /// Every other round is quiet in all runs.
    pub(crate) fn volume(self, round: usize) -> Volume {
        let quiet =
            Volume { workers: 2, leaseholders: 0, contenders: 0, watches_percent: 10, pace: Duration::from_secs(2) };
        match self.load {
            _ if round % 2 == 1 => quiet,
            Load::Quiet => quiet,
            Load::Writing => Volume { workers: 4, pace: Duration::from_millis(40), ..quiet },
            Load::Busy => Volume {
                workers: 3,
                leaseholders: 1,
                contenders: 2,
                watches_percent: 30,
                pace: Duration::from_millis(40),
            },
        }
    }

    /// The configuration of a node.
    pub(crate) fn config(self, id: u32, directory: PathBuf, placement: &Placement) -> RaftNodeConfig {
        let mut config = RaftNodeConfig::dev(directory);
        config.cluster.node_id = id;
        (config.access.token_ttl, config.access.token_idle_timeout) = (self.token_ttl, self.token_idle_timeout);
        config.cluster.listen_address = Some(format!("0.0.0.0:{PORT}"));
        // Every node has a host of its own, and TLS is not simulated.
        config.access.insecure = true;
        config.cluster.advertise_address = Some(placement.client_address.clone());
        let is_joining = |member| match placement.joining {
            Joining::NoMember => false,
            Joining::Itself => member == id,
            Joining::AllButFirst => member != 1,
        };
        let member = |(member, address): (&u32, &String)| InitialMember {
            id: *member,
            address: address.clone(),
            role: MemberRole::Voter,
            status: if is_joining(*member) { MemberStatus::Joining } else { MemberStatus::Active },
        };
        config.cluster.initial_cluster = placement.peers.iter().map(member).collect();
        config.cluster.initial_cluster_state = placement.state;
        config.cluster.self_replacement = self.has_self_replacement;
        config.cluster.name = self.has_names.then(|| format!("member-{id}"));
        config.cluster.leader_priority = self.priorities[id as usize - 1];
        // So few that they do not depend on how many files this process may open.
        config.network.connections_max = 500;
        config.raft.read_consistency.lease_duration = self.lease;
        if self.has_snapshots {
            let entries = if self.load == Load::Quiet { 20 } else { 200 };
            (config.raft.snapshot.log_entries_max, config.raft.snapshot.retained_log_entries) = (entries, entries / 10);
        }
        if self.syncs_later {
            config.raft.persistence.strategy = PersistenceStrategy::MemFirst;
            config.raft.persistence.flush_policy = FlushPolicy::Batch(FlushBatch { threshold: 1000, interval_ms: 100 });
        }
        config.validate().expect("the configuration is valid")
    }
}

fn draw_lease(is_default: bool) -> Duration {
    if is_default { Settings::DEFAULT.lease } else { Duration::from_millis(fastrand::u64(100..500)) }
}

/// The addresses in the configuration of a node.
#[derive(Clone)]
pub(crate) struct Placement {
    pub(crate) client_address: String,
    /// The peer address of each member, including its own.
    pub(crate) peers: BTreeMap<u32, String>,
    pub(crate) joining: Joining,
    pub(crate) state: InitialClusterState,
}

/// The members that a node lists as joining. Such a member asks to be added if it has no data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Joining {
    NoMember,
    Itself,
    AllButFirst,
}

/// Where clients look for a member.
pub(crate) fn client_address(id: u32) -> String {
    format!("n{id}:{PORT}")
}

/// The peer address that a member begins with.
pub(crate) fn peer_address(id: u32) -> String {
    format!("peer{id}:{PORT}")
}

/// True with a chance of one in `number`.
pub(crate) fn one_in(number: u32) -> bool {
    fastrand::u32(..number) == 0
}

/// A time between two numbers of milliseconds. Each order of magnitude is about as likely as any other.
pub(crate) fn time_between(min_ms: u64, max_ms: u64) -> Duration {
    let low = min_ms << fastrand::u32(..=((max_ms - 1) / min_ms).ilog2());
    Duration::from_millis(fastrand::u64(low..max_ms.min(2 * low)))
}

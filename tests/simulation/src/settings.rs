//! What differs from run to run, besides the faults.

use std::path::PathBuf;
use std::time::Duration;

use d_engine_server::config::{
    FlushBatch, FlushPolicy, InitialMember, MemberRole, MemberStatus, PersistenceStrategy, RaftNodeConfig,
};
use d_engine_tests::load::episode::Volume;

use crate::released::{RELEASES, Release};

pub(crate) const PORT: u16 = 9081;

/// How much the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    /// Only while nothing is written can a node that was cut off for a moment be elected.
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
    /// In the middle of the run, all machines are lost, and a backup is restored.
    pub(crate) has_disaster: bool,
    /// How many times shorter faults, and the pauses between them, are than on real processes. Short ones meet the end
    /// of the one before; only long ones outlast the timeouts of clients.
    pub(crate) haste: u32,
    /// How far time advances at once. A step takes CPU time even if nothing happens in it.
    pub(crate) step: Duration,
    load: Load,
    /// Logs are synced later, so the power may not fail.
    pub(crate) syncs_later: bool,
    lease: Duration,
    /// Snapshots are made all the time.
    has_snapshots: bool,
    /// `cluster.self_replacement`
    pub(crate) has_self_replacement: bool,
    /// `cluster.leader_priority` of each node.
    priorities: [u32; 5],
}

impl Settings {
    pub(crate) fn draw() -> Self {
        let one_in = |number: u8| fastrand::u8(..number) == 0;
        let nodes = if one_in(4) { 5 } else { 3 };
        // The others take several times as long as a quiet run.
        let load = match fastrand::u8(..20) {
            0 => Load::Busy,
            1 => Load::Writing,
            _ => Load::Quiet,
        };
        Self {
            nodes,
            upgrades: fastrand::choice(RELEASES).filter(|_| nodes == 3 && one_in(3)),
            has_disaster: one_in(4),
            haste: fastrand::u32(1..=3),
            step: Duration::from_millis(if load == Load::Quiet { fastrand::u64(5..=10) } else { fastrand::u64(2..=5) }),
            load,
            syncs_later: one_in(4),
            lease: Duration::from_millis(fastrand::u64(100..500)),
            has_snapshots: one_in(2),
            has_self_replacement: one_in(3),
            priorities: if one_in(3) { [(); 5].map(|()| fastrand::u32(..3)) } else { [0; 5] },
        }
    }

    /// What may change when a node is restarted.
    pub(crate) fn redrawn(self) -> Self {
        let Self { lease, has_snapshots, .. } = Self::draw();
        Self { lease, has_snapshots, ..self }
    }

    pub(crate) fn volume(self) -> Volume {
        let quiet = Volume { workers: 2, tenants: 0, contenders: 0, watches_percent: 10, pace: Duration::from_secs(2) };
        match self.load {
            Load::Quiet => quiet,
            Load::Writing => Volume { workers: 4, pace: Duration::from_millis(40), ..quiet },
            Load::Busy => {
                Volume { workers: 3, tenants: 1, contenders: 2, watches_percent: 30, pace: Duration::from_millis(40) }
            }
        }
    }

    /// The configuration of a node. One that `joins` asks to be added if it has no data.
    pub(crate) fn config(self, id: u32, directory: PathBuf, joins: bool) -> RaftNodeConfig {
        let mut config = RaftNodeConfig::dev(directory);
        config.cluster.node_id = id;
        config.cluster.listen_address = Some(format!("0.0.0.0:{PORT}"));
        config.cluster.advertise_address = Some(address(id));
        let member = |member: u32| InitialMember {
            id: member,
            address: address(member),
            role: MemberRole::Voter,
            status: if joins && member == id { MemberStatus::Joining } else { MemberStatus::Active },
        };
        config.cluster.initial_cluster = (1..=self.nodes).map(member).collect();
        config.member.self_replacement = self.has_self_replacement;
        config.leader_priority = self.priorities[id as usize - 1];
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

/// The name of a machine on the network.
pub(crate) fn name(id: u32) -> String {
    format!("n{id}")
}

/// Where its node is reached.
pub(crate) fn address(id: u32) -> String {
    format!("{}:{PORT}", name(id))
}

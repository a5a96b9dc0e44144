//! What the cluster has acknowledged to actions. Later responses are checked against it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use d_engine_client::FencingToken;
use d_engine_tests::checkers::schedule::{Skip, Win};

use crate::oracle::Oracle;

#[derive(Default)]
pub(crate) struct Ledger {
    /// The highest revision in any response to a write or a consistent read.
    pub(crate) revision: u64,
    /// No checker needs the history before this revision.
    pub(crate) compactable: u64,
    pub(crate) jobs: BTreeMap<String, Job>,
    /// The epoch of the last restore.
    pub(crate) epoch: u64,
    /// The IDs of all leases that were granted, also before a restore.
    pub(crate) leases: BTreeSet<u64>,
    /// The same for sessions.
    pub(crate) sessions: BTreeSet<u64>,
    pub(crate) roles: Vec<String>,
    /// The storage format that the acknowledged commands need.
    pub(crate) format: u32,
    pub(crate) has_authentication: bool,
    /// What is known of each cluster that a restore has replaced.
    pub(crate) former_clusters: Vec<Oracle>,
    /// The files of all backups, also from before a restore.
    pub(crate) backups: Vec<PathBuf>,
}

impl Ledger {
    pub(crate) fn require_format(&mut self, format: u32) {
        self.format = self.format.max(format);
    }
}

/// The results of all claims of a scheduled job.
#[derive(Default)]
pub(crate) struct Job {
    pub(crate) wins: BTreeMap<FencingToken, Win>,
    pub(crate) skips: Vec<Skip>,
    /// Whether the work has succeeded, for each run that has tried to record a result.
    pub(crate) results: BTreeMap<FencingToken, bool>,
}

//! Stops the old members of a cluster that was recovered from one of them, as by `--force-new-cluster`.
//!
//! The recovered node has a new cluster ID, so the old members would take it for a stranger, and a quorum of them would
//! serve beside it. It therefore remembers the survivor's incarnation, and reports that in its hellos. A member that finds
//! it at the survivor's address stops, and stays stopped: its supervisor may start it while the recovered node is down.
//!
//! A copy that is recovered for a drill must not stop the cluster. So the recovered node calls nobody, no other address
//! counts, and a member looks only after its start or after it has lost its leader (`bootstrap`).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use d_engine_common::text;

use crate::storage::layout::{CLUSTER_REPLACED_FILE, FORMER_INCARNATIONS_FILE};
use crate::storage::position_file::PositionFile;
use crate::storage::{FileAccess, StorageError};
use crate::work::spawn_blocking;

/// How many successive recoveries a node remembers.
const FORMER_INCARNATIONS_MAX: usize = 16;

/// What a data directory records about recoveries.
pub(crate) struct Recoveries {
    /// The incarnations from which this directory was recovered, latest first.
    pub(crate) former_incarnations: Vec<u64>,
    /// Whether an earlier run has found this node's cluster replaced.
    pub(super) is_replaced: bool,
    marker: PathBuf,
    incarnation: u64,
}

impl Recoveries {
    /// Blocks.
    pub(crate) fn load(directory: &Path, incarnation: u64) -> Result<Self, StorageError> {
        let marker = directory.join(CLUSTER_REPLACED_FILE);
        let is_replaced = PositionFile::<0>::open(marker.clone(), incarnation)?.positions().is_some();
        Ok(Self { former_incarnations: read_incarnations(directory), is_replaced, marker, incarnation })
    }

    /// Keeps this node from running again, and logs why.
    pub(super) async fn mark_replaced(&self, access: &FileAccess) {
        tracing::error!(
            "another member was forced into a new cluster, which replaces this one; this node keeps its data, and stays \
             stopped; to run the old cluster instead, stop the new one, and delete {}",
            text::path(&self.marker)
        );
        let (marker, incarnation) = (self.marker.clone(), self.incarnation);
        let saved = spawn_blocking(access.guard(move || PositionFile::open(marker, incarnation)?.save(Some([])))).await;
        if let Ok(Err(error)) = saved.map(Result::flatten) {
            tracing::error!(%error, "cannot mark the data directory: keep this node from restarting");
        }
    }
}

/// Records in the directory `recovered` that it continues `survivor`, which has this incarnation. The caller syncs the
/// directory. Blocks.
pub(crate) fn remember_survivor(recovered: &Path, survivor: &Path, incarnation: u64) -> io::Result<()> {
    let mut file = File::create(recovered.join(FORMER_INCARNATIONS_FILE))?;
    for incarnation in [incarnation].into_iter().chain(read_incarnations(survivor)) {
        writeln!(file, "{incarnation:016x}")?;
    }
    file.sync_all()
}

/// The node runs without the file too, so whatever cannot be read is ignored.
fn read_incarnations(directory: &Path) -> Vec<u64> {
    let lines = fs::read_to_string(directory.join(FORMER_INCARNATIONS_FILE)).unwrap_or_default();
    lines.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).take(FORMER_INCARNATIONS_MAX).collect()
}

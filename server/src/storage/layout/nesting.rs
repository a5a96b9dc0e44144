//! Moves and finds the data of a node that runs as a drop-in replacement for etcd (etcd mode). Such a node keeps its
//! data nested inside etcd's subdirectory `member`, because etcd's operating procedures copy, replace and delete only
//! that subdirectory.
//!
//! `member/d-engine` has the layout of a data directory. A restored or existing directory may have the data *beside*
//! `member` instead. A node moves such data when it starts, or runs with the data where it is if the move fails, as on
//! a full disk. The three steps are safe against a crash:
//!
//! 1. Move each file and subdirectory into the staging directory `replacement.moving`. The module [`replacement`],
//!    which swaps in restored data, uses the same name. So after a crash, the next start moves the staged
//!    entries back into the data directory.
//! 2. Delete the file `ETCD_MODE`, and rewrite the marker so that it names the nested directory. A crash
//!    has the same effect as in step 1.
//! 3. Rename `replacement.moving` to `member/d-engine`. From now on the node serves the nested data.

use std::fs;
use std::path::{Path, PathBuf};

use super::etcd_marker::{self, ETCD_MEMBER_DIRECTORY};
use super::replacement::{self, MOVING_DIRECTORY};
use super::{BACKUP_STAGING_DIRECTORY, ETCD_MODE_FILE, LOG_DIRECTORY, Lifetime};
use crate::storage::{StorageError, crash_points, create_dir_durably, io_error, lock_directory};

const NESTED_NAME: &str = "d-engine";

/// The directory that holds the node's log and state: the nested `member/d-engine` if it exists, otherwise `path`.
/// `path` is a data directory, or a copy of its subdirectory `member`.
pub(crate) fn effective_data_directory(path: &Path) -> PathBuf {
    let nested = if etcd_marker::is_marker_directory(path) { path.join(NESTED_NAME) } else { nested_data_path(path) };
    if nested.is_dir() { nested } else { path.to_owned() }
}

pub(crate) fn nested_data_path(root: &Path) -> PathBuf {
    root.join(ETCD_MEMBER_DIRECTORY).join(NESTED_NAME)
}

/// Whether this is the `member/d-engine` of an outer data directory. The marker's text is not checked, because it may
/// be corrupt.
pub(super) fn is_nested_data_directory(directory: &Path) -> bool {
    directory.ends_with(NESTED_NAME) && directory.parent().is_some_and(etcd_marker::looks_like_etcd_member_directory)
}

/// The data directory whose `member/d-engine` this is, or else the directory itself.
pub(super) fn outer_data_directory(directory: &Path) -> &Path {
    let root = directory.ancestors().nth(2);
    root.filter(|root| nested_data_path(root) == directory && is_nested_data_directory(directory)).unwrap_or(directory)
}

/// Moves the node's data into `member`, unless the data is already there or `member` holds etcd's data. Fails if a node
/// runs there. After an I/O error, [`replacement::resume`] moves the data back. Durable on return. Blocks.
pub(crate) fn move_data_into_member_directory(root: &Path) -> Result<(), StorageError> {
    let create = |path: &Path| create_dir_durably(path).map_err(|error| io_error("create", path, &error));
    let (log, moving, nested) = (root.join(LOG_DIRECTORY), root.join(MOVING_DIRECTORY), nested_data_path(root));
    create(root)?;
    let _root_lock = lock_directory(root)?;
    if nested.is_dir() {
        return Ok(());
    }
    // Create the log directory even for a new node, so that a marker without data always means that the data is lost.
    create(&log)?;
    let _log_lock = lock_directory(&log)?;
    etcd_marker::ensure_exists(root)?;
    // If there is still no intact marker, `member` holds etcd's own data.
    if !etcd_marker::has_intact_marker(root) {
        return Ok(());
    }
    if let Some(path) = replacement::find_symlink_or_mount_point(root)? {
        return Err(StorageError::Io {
            action: "move",
            path,
            message: "it is a symbolic link or a mount point".into(),
        });
    }
    create(&moving)?;
    replacement::move_matching_entries(root, belongs_to_node, &moving)?;
    crash_points::reach("nesting/gathered")?;
    // This file says that a node has run with its data beside `member`, which is about to become untrue.
    let mode_file = root.join(ETCD_MODE_FILE);
    if mode_file.exists() {
        let removed = fs::remove_file(&mode_file).and_then(|()| fs::File::open(root)?.sync_all());
        removed.map_err(|error| io_error("remove", &mode_file, &error))?;
    }
    crash_points::reach("nesting/marking")?;
    etcd_marker::mark_as_nested(root)?;
    replacement::rename_durably(&moving, &nested)
}

/// Whether an entry of the data directory is moved into `member`. This includes the leftovers of an interrupted backup
/// or snapshot, which the node deletes when it starts.
fn belongs_to_node(name: &str) -> bool {
    // `.new` and `.tmp` are the suffixes of entries that were not completely written.
    Lifetime::of(name.strip_suffix(".new").unwrap_or(name)) != Lifetime::Directory
        || name.trim_end_matches(".tmp") == BACKUP_STAGING_DIRECTORY
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::crash_points::tests::interrupted;
    use crate::storage::layout::has_node_data;

    const DATA: [&str; 6] = ["log/1", "state/1", "state.2/1", "snapshots/1", "ROLLED_BACK", "FORMER_MEMBER"];

    /// A data directory with the data beside `member`.
    fn flat_data_directory() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in DATA.iter().chain(&[ETCD_MODE_FILE, "audit.log"]).map(|name| root.path().join(name)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        etcd_marker::ensure_exists(root.path()).unwrap();
        root
    }

    fn is_complete(directory: &Path) -> bool {
        DATA.iter().all(|name| directory.join(name).exists())
    }

    #[test]
    fn move_survives_two_crashes_at_any_step() {
        // Simulates a start that crashes after passing `steps` crash points, and returns whether the move finished.
        let start = |root: &Path, steps| {
            let is_done =
                interrupted(steps, || replacement::resume(root).and_then(|()| move_data_into_member_directory(root)))
                    .0
                    .is_ok();
            assert!(replacement::is_unfinished(root) || is_complete(&effective_data_directory(root)));
            is_done
        };
        // `first` and `second` are the numbers of crash points that the first and the second start pass.
        for first in 0.. {
            for second in 0.. {
                let root = flat_data_directory();
                let root = root.path();
                let is_done = [first, second, usize::MAX].map(|steps| start(root, steps));
                assert!(is_complete(&root.join("member/d-engine")) && etcd_marker::is_marked_as_nested(root));
                assert!(root.join("audit.log").exists() && root.read_dir().unwrap().count() == 2);
                // Each loop ends once its start passes all crash points.
                match is_done {
                    [true, ..] => return assert!(first > DATA.len()),
                    [_, true, _] => break,
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn locked_or_symlinked_data_is_not_moved() {
        let root = flat_data_directory();
        let (root, log) = (root.path(), root.path().join(LOG_DIRECTORY));
        let running = lock_directory(&log).unwrap();
        assert!(matches!(move_data_into_member_directory(root), Err(StorageError::Locked { .. })));
        drop(running);
        fs::rename(&log, root.join("disk")).unwrap();
        std::os::unix::fs::symlink("disk", &log).unwrap();
        assert!(matches!(move_data_into_member_directory(root), Err(StorageError::Io { path, .. }) if path == log));
        assert!(is_complete(root) && !has_node_data(&nested_data_path(root)));
    }
}

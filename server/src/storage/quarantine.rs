//! Moves a node's corrupt data aside for `cluster.self_replacement`, so that the node starts empty and the data can
//! still be examined.
//!
//! ```text
//! quarantine.partial/   being filled: the next start finishes the move, since half of the data must never be opened
//! quarantine/           complete, with the layout of a data directory and a file REASON
//! log/quarantine/       the log's files, if `log` is a mount point or a symbolic link; `snapshots` likewise
//! ```
//! Everything is renamed within its own file system, and the data directory itself (`root`) stays, as it may be a mount
//! point.

use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use d_engine_common::text;

use super::file_system::{DirectoryLock, create_dir_durably, io_error, list_entries, lock_directory};
use super::layout::{
    CORRUPT_FILE, LOG_DIRECTORY, Lifetime, QUARANTINE_DIRECTORY, SNAPSHOT_DIRECTORY, etcd_marker,
    state_generation_number,
};
use super::versions::is_installed_generation;
use super::{StorageError, crash_points};

const PARTIAL_DIRECTORY: &str = "quarantine.partial";
const REASON_FILE: &str = "REASON";
/// The directories that may be on other file systems. The state machine's directory, `state`, cannot be: it is renamed
/// when a snapshot is installed.
const RELOCATABLE: [&str; 2] = [LOG_DIRECTORY, SNAPSHOT_DIRECTORY];

/// Records, for the next start, that the running node has found corrupt data. Blocks.
pub(crate) fn write_corruption_marker(root: &Path, reason: &str) -> Result<(), StorageError> {
    write_line_and_sync(&root.join(CORRUPT_FILE), reason).and_then(|()| sync_directory(root))
}

pub(crate) fn read_corruption_marker(root: &Path) -> Option<String> {
    fs::read_to_string(root.join(CORRUPT_FILE)).ok().map(|reason| reason.trim_end().to_owned())
}

pub(crate) fn remove_corruption_marker(root: &Path) -> Result<(), StorageError> {
    let path = root.join(CORRUPT_FILE);
    fs::remove_file(&path).map_err(|error| io_error("remove", &path, &error))
}

/// Moves the data in `root` into quarantine, replacing any earlier quarantine. Fails if a node uses the data. Blocks.
pub(crate) fn move_aside(root: &Path, reason: &str) -> Result<(), StorageError> {
    let _locks = lock(root)?;
    // Repair a corrupt etcd marker now: once the node's data is gone, it would be mistaken for etcd's real data.
    if etcd_marker::is_corrupt(root) {
        etcd_marker::ensure_exists(root)?;
    }
    for parent in RELOCATABLE.map(|name| root.join(name)).into_iter().chain([root.to_owned()]) {
        let earlier = parent.join(QUARANTINE_DIRECTORY);
        if earlier.exists() {
            tracing::warn!(
                directory = %text::path(&earlier),
                "self-replacement: deleting the corrupt data that was moved aside earlier, because only one copy is kept"
            );
            fs::remove_dir_all(&earlier).map_err(|error| io_error("remove", &earlier, &error))?;
            sync_directory(&parent)?;
        }
    }
    crash_points::reach("quarantine/cleared")?;
    let partial = root.join(PARTIAL_DIRECTORY);
    create_directory(&partial)?;
    write_line_and_sync(&partial.join(REASON_FILE), reason)?;
    finish(root)
}

pub(crate) fn is_unfinished(root: &Path) -> bool {
    root.join(PARTIAL_DIRECTORY).exists()
}

/// Finishes a move that was interrupted. Blocks, and fails as [`move_aside`] does.
pub(crate) fn resume(root: &Path) -> Result<(), StorageError> {
    let _locks = lock(root)?;
    finish(root)
}

/// Locks the log directory, which fails if a node is running, and `root`, which excludes a concurrent move once the log
/// is gone.
fn lock(root: &Path) -> Result<Vec<DirectoryLock>, StorageError> {
    [root, &root.join(LOG_DIRECTORY)].into_iter().filter(|path| path.exists()).map(lock_directory).collect()
}

/// Moves whatever is left of the node's data into `quarantine.partial`, and renames that to `quarantine`.
fn finish(root: &Path) -> Result<(), StorageError> {
    let partial = root.join(PARTIAL_DIRECTORY);
    let names = list_entries(root)?.into_iter().map(|entry| entry.file_name());
    for name in names.filter(|name| Lifetime::of(&name.to_string_lossy()) == Lifetime::Data) {
        crash_points::reach("quarantine/moving")?;
        let path = root.join(&name);
        // A `state.NUMBER` directory that the node did not create by installing a snapshot is an operator's copy, which
        // must not be deleted with the quarantine. The copy must not keep its name either, because the node would open
        // it once `state` is gone.
        let generation = name.to_str().and_then(state_generation_number);
        let is_operators_copy = generation.is_some_and(|number| !is_installed_generation(number, &path));
        if is_operators_copy {
            let kept = path.with_added_extension("kept");
            fs::rename(&path, kept).map_err(|error| io_error("rename", &path, &error))?;
            continue;
        }
        let is_relocatable = RELOCATABLE.iter().any(|relocatable| name == *relocatable);
        // Keep the symbolic link: without it, the node would create the new directory on the wrong disk.
        if is_relocatable && path.is_symlink() {
            move_contents(&path)?;
            continue;
        }
        match fs::rename(&path, partial.join(&name)) {
            Err(error) if is_relocatable && is_mount_point(&error) => move_contents(&path)?,
            renamed => renamed.map_err(|error| io_error("move aside", &path, &error))?,
        }
    }
    sync_directory(&partial)?;
    sync_directory(root)?;
    crash_points::reach("quarantine/moved")?;
    let complete = root.join(QUARANTINE_DIRECTORY);
    fs::rename(&partial, &complete).map_err(|error| io_error("rename", &partial, &error))?;
    sync_directory(root)?;
    tracing::warn!(
        directory = %text::path(&complete),
        "self-replacement: moved this node's corrupt data aside; delete that directory when you no longer need it"
    );
    Ok(())
}

fn is_mount_point(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices)
}

/// Moves the contents of a directory that cannot be renamed into its own `quarantine` subdirectory.
fn move_contents(directory: &Path) -> Result<(), StorageError> {
    let aside = directory.join(QUARANTINE_DIRECTORY);
    create_directory(&aside)?;
    for name in list_entries(directory)?
        .iter()
        .map(DirEntry::file_name)
        .filter(|name| name != QUARANTINE_DIRECTORY && name != "lost+found")
    {
        crash_points::reach("quarantine/moving-contents")?;
        let path = directory.join(&name);
        fs::rename(&path, aside.join(&name)).map_err(|error| io_error("move aside", &path, &error))?;
    }
    sync_directory(&aside).and_then(|()| sync_directory(directory))
}

fn create_directory(directory: &Path) -> Result<(), StorageError> {
    create_dir_durably(directory).map_err(|error| io_error("create directory", directory, &error))
}

fn write_line_and_sync(path: &Path, line: &str) -> Result<(), StorageError> {
    let written = File::create(path).and_then(|mut file| writeln!(file, "{line}").and_then(|()| file.sync_all()));
    written.map_err(|error| io_error("write to", path, &error))
}

fn sync_directory(directory: &Path) -> Result<(), StorageError> {
    File::open(directory).and_then(|file| file.sync_all()).map_err(|error| io_error("sync", directory, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::crash_points::tests::interrupted;
    use crate::storage::layout::ROLLED_BACK_FILE;

    const FILES: [&str; 5] = ["log/FORMAT", "log/1.segment", "state/FORMAT", "state.2/FORMAT", "snapshots/one"];

    fn fill(root: &Path, content: &str) {
        for file in FILES.map(|file| root.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, content).unwrap();
        }
        fs::write(root.join("state.2/INSTALLED"), "2").unwrap();
    }

    #[test]
    fn move_is_crash_safe_and_replaces_previous_quarantine() {
        for (steps, log_is_symlink) in (0..10).flat_map(|steps| [(steps, false), (steps, true)]) {
            let (root, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let root = root.path();
            if log_is_symlink {
                std::os::unix::fs::symlink(disk.path(), root.join("log")).unwrap();
            }
            fs::write(root.join("audit.log"), "").unwrap();
            fill(root, "earlier");
            move_aside(root, "first").unwrap();
            fill(root, "later");
            // `interrupted` simulates a crash after `steps` crash points.
            let (moved, _) = interrupted(steps, || move_aside(root, "second"));
            if is_unfinished(root) {
                resume(root).unwrap();
            } else if moved.is_err() {
                assert!(FILES.iter().all(|file| root.join(file).exists()), "nothing has moved yet");
                move_aside(root, "second").unwrap();
            }
            for file in FILES {
                let aside = match file.strip_prefix("log/").filter(|_| log_is_symlink) {
                    Some(name) => disk.path().join("quarantine").join(name),
                    None => root.join("quarantine").join(file),
                };
                assert_eq!(fs::read_to_string(aside).unwrap(), "later", "{file} after {steps} crash points");
                assert!(!root.join(file).exists(), "{file} after {steps} crash points");
            }
            assert!(root.join("audit.log").exists());
        }
    }

    #[test]
    fn operator_backup_survives_repeated_quarantine() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir(root.join("state.20260807")).unwrap();
        for reason in ["first", "second"] {
            fill(root, "");
            move_aside(root, reason).unwrap();
        }
        assert!(root.join("state.20260807.kept").exists() && !root.join("state.20260807").exists());
    }

    /// If the file stayed, the emptied node would find it corrupt again and never start.
    #[test]
    fn a_corrupt_rollback_record_is_moved_with_the_log() {
        let root = tempfile::tempdir().unwrap();
        fill(root.path(), "");
        fs::write(root.path().join(ROLLED_BACK_FILE), "corrupt").unwrap();
        move_aside(root.path(), "").unwrap();
        assert!(!root.path().join(ROLLED_BACK_FILE).exists());
    }

    /// Otherwise the emptied node could form a cluster, or lose its peers while DNS fails.
    #[test]
    fn markers_of_the_node_stay() {
        let root = tempfile::tempdir().unwrap();
        fill(root.path(), "");
        let markers = ["FORMER_MEMBER", "PEER_ADDRESSES", "CLOSED_BY_DEFAULT"].map(|name| root.path().join(name));
        for marker in &markers {
            fs::write(marker, "").unwrap();
        }
        move_aside(root.path(), "").unwrap();
        assert!(markers.iter().all(|marker| marker.exists()));
    }

    #[test]
    fn the_data_of_a_running_node_is_not_moved() {
        let root = tempfile::tempdir().unwrap();
        fill(root.path(), "");
        let _running = lock_directory(&root.path().join("log")).unwrap();
        assert!(matches!(move_aside(root.path(), ""), Err(StorageError::Locked { .. })));
        assert!(!is_unfinished(root.path()));
    }
}

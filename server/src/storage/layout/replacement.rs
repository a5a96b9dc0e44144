//! Replaces the contents of a data directory, which may be a mount point, so that a crash at any step loses nothing.
//! The name of the staging directory records the step:
//!
//! ```text
//! replacement.partial/   the new data is being built; the next attempt deletes it
//! replacement.ready/     the new data is complete, and the old data is being moved to `replaced`
//! replacement.moving/    the old data is gone, and the new data is being moved in
//! replaced/              the old data, with the layout of a data directory
//! ```

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::etcd_marker::ETCD_MEMBER_DIRECTORY;
use super::{LOG_DIRECTORY, Lifetime, effective_data_directory, has_log};
use crate::storage::file_system::list_entries;
use crate::storage::{StorageError, crash_points, create_dir_durably, io_error, lock_directory};

const PARTIAL_DIRECTORY: &str = "replacement.partial";
const READY_DIRECTORY: &str = "replacement.ready";
pub(super) const MOVING_DIRECTORY: &str = "replacement.moving";
/// The subdirectory for the old data. Only the data of the last replacement is kept.
pub(crate) const REPLACED_DATA_DIRECTORY: &str = "replaced";

/// Replaces the data in `root`, whether etcd's or a node's, with the durable directory that `build` creates. If `build`
/// fails, the old data is unchanged. Blocks.
pub(crate) fn replace_data<T, E: From<StorageError>>(
    root: &Path,
    build: impl FnOnce(&Path) -> Result<T, E>,
) -> Result<T, E> {
    let _lock = lock_directory(root)?;
    if let Some(path) = find_symlink_or_mount_point(root)? {
        let message = "it is a symbolic link or a mount point: restore into another directory with `d-engine snapshot \
                       restore --from-data-dir`";
        return Err(StorageError::Io { action: "replace", path, message: message.to_owned() }.into());
    }
    let partial = root.join(PARTIAL_DIRECTORY);
    remove_directory_if_exists(&partial)?;
    let built = build(&partial).inspect_err(|_| drop(remove_directory_if_exists(&partial)))?;
    // A running node holds the lock on its log, so this fails instead of replacing data that is in use.
    let _log_lock =
        has_log(root).then(|| lock_directory(&effective_data_directory(root).join(LOG_DIRECTORY))).transpose()?;
    remove_directory_if_exists(&root.join(REPLACED_DATA_DIRECTORY))?;
    rename_durably(&partial, &root.join(READY_DIRECTORY))?;
    finish(root)?;
    Ok(built)
}

/// Whether a replacement was interrupted, so that no node may open the directory.
pub(crate) fn is_unfinished(root: &Path) -> bool {
    root.join(READY_DIRECTORY).exists() || root.join(MOVING_DIRECTORY).exists()
}

/// Finishes an interrupted replacement, if there is one. Blocks.
pub(crate) fn resume(root: &Path) -> Result<(), StorageError> {
    if !is_unfinished(root) {
        return Ok(());
    }
    let _lock = lock_directory(root)?;
    finish(root)
}

pub(crate) fn remove_directory_if_exists(directory: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", directory, &error)),
        _ => Ok(()),
    }
}

/// Moves the old data out, unless that is already done, and then moves the new data in. Can be repeated after a crash.
fn finish(root: &Path) -> Result<(), StorageError> {
    let [ready, moving, replaced] =
        [READY_DIRECTORY, MOVING_DIRECTORY, REPLACED_DATA_DIRECTORY].map(|name| root.join(name));
    if ready.exists() {
        create_dir_durably(&replaced).map_err(|error| io_error("create", &replaced, &error))?;
        move_matching_entries(root, is_data, &replaced)?;
        rename_durably(&ready, &moving)?;
    }
    move_matching_entries(&moving, |_| true, root)?;
    remove_directory_if_exists(&moving)
}

/// Finds a data subdirectory or file that is a symbolic link or a mount point, whose data a rename would not move.
pub(super) fn find_symlink_or_mount_point(root: &Path) -> Result<Option<PathBuf>, StorageError> {
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev()).ok();
    let mut paths = entries(root, is_data)?.into_iter().chain(entries(&effective_data_directory(root), is_data)?);
    Ok(paths.find(|path| path.is_symlink() || path.is_dir() && device(path) != device(root)))
}

/// Moves the matching entries of a directory into another. Durable on return.
pub(super) fn move_matching_entries(from: &Path, is_wanted: fn(&str) -> bool, into: &Path) -> Result<(), StorageError> {
    entries(from, is_wanted)?
        .iter()
        .try_for_each(|path| rename_durably(path, &into.join(path.file_name().unwrap_or_default())))
}

/// Whether an entry is replaced: etcd's `member` directory, or the node's log, state, snapshots and marker files. Other
/// entries, such as an audit log, stay.
fn is_data(name: &str) -> bool {
    name == ETCD_MEMBER_DIRECTORY || Lifetime::of(name) == Lifetime::Data
}

fn entries(directory: &Path, is_wanted: fn(&str) -> bool) -> Result<Vec<PathBuf>, StorageError> {
    let all = list_entries(directory)?.into_iter();
    Ok(all.filter(|entry| is_wanted(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect())
}

/// Renames an entry, and syncs both parent directories.
pub(super) fn rename_durably(from: &Path, to: &Path) -> Result<(), StorageError> {
    crash_points::reach("replacement/renaming")?;
    let sync = || [to, from].into_iter().filter_map(Path::parent).try_for_each(|parent| File::open(parent)?.sync_all());
    fs::rename(from, to).and_then(|()| sync()).map_err(|error| io_error("move", from, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::crash_points::tests::interrupted;

    const DATA: [&str; 3] = ["log", "state", "member"];

    #[test]
    fn data_replacement_is_crash_atomic() {
        // A subdirectory named "old" or "new" marks which data a directory holds.
        let fill = |root: &Path, marker: &str| {
            DATA.iter().for_each(|name| fs::create_dir_all(root.join(name).join(marker)).unwrap());
            Ok::<_, StorageError>(())
        };
        let has = |root: &Path, marker: &str| DATA.iter().all(|name| root.join(name).join(marker).exists());
        for steps in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            fill(root, "old").unwrap();
            fs::write(root.join("audit.log"), "").unwrap();
            // Simulates a crash after `steps` renames.
            let (result, _) = interrupted(steps, || replace_data(root, |new| fill(new, "new")));
            assert_eq!(is_unfinished(root), steps > 0 && result.is_err());
            resume(root).unwrap();
            assert!(if steps == 0 {
                has(root, "old")
            } else {
                has(root, "new") && has(&root.join(REPLACED_DATA_DIRECTORY), "old")
            });
            assert!(root.join("audit.log").exists() && !is_unfinished(root));
            if result.is_ok() {
                break;
            }
        }
    }
}

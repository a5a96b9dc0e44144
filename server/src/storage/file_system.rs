//! Creates, locks, lists, copies and measures directories, and adds advice to the errors of the operating system.

use std::error::Error;
use std::fs::{self, DirBuilder, DirEntry, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::{StorageError, crash_points};
use crate::refusal;

const CHECK_THE_DISK: &str = "check the disk's health and free space, then restart the node";
/// The mode of new directories: the data is not encrypted, and on some systems all users share a group.
const MODE: u32 = 0o700;
/// The permissions of the group and of other users.
const NOT_OWNER: u32 = 0o077;
const SET_GROUP_ID: u32 = 0o2000;

pub(crate) fn io_error(action: &'static str, path: &Path, error: &io::Error) -> StorageError {
    os_or_rocksdb_error(action, path, error)
}

/// Converts an error of the operating system or of RocksDB, and adds advice.
pub(super) fn os_or_rocksdb_error(action: &'static str, path: &Path, error: &(dyn Error + 'static)) -> StorageError {
    StorageError::Io { action, path: path.into(), message: refusal::explain(path, error, CHECK_THE_DISK) }
}

/// Resolves a path against the working directory, which the application may change later.
pub(super) fn absolute_path(path: &Path) -> Result<PathBuf, StorageError> {
    std::path::absolute(path).map_err(|error| io_error("resolve", path, &error))
}

/// An exclusive lock on a directory, against other processes and within this one. Released when dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock(pub(super) File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a process that is being spawned has copies of all descriptors until it calls
        // `exec`, and the directory would look locked until then. All copies share one lock, which this call releases.
        let _ = self.0.unlock();
    }
}

pub(crate) fn lock_directory(path: &Path) -> Result<DirectoryLock, StorageError> {
    let handle = File::open(path).map_err(|error| io_error("open directory", path, &error))?;
    match handle.try_lock() {
        Ok(()) => Ok(DirectoryLock(handle)),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path: path.into() }),
        Err(TryLockError::Error(error)) => Err(io_error("lock directory", path, &error)),
    }
}

/// Creates a directory and its missing parents. On return, the name of each new directory is durable, and so is the
/// name of the deepest existing one: an earlier start may have been killed right after creating it.
pub(crate) fn create_dir_durably(path: &Path) -> io::Result<()> {
    create_and_sync(path, &mut |parent| File::open(parent)?.sync_all())
}

fn create_and_sync(path: &Path, sync: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if parent == Path::new("") => Path::new("."),
        Some(parent) => parent,
        None => return Ok(()),
    };
    if path.is_dir() {
        // Errors are ignored: the parent may belong to another user, who then also created this directory.
        let _ = sync(parent);
        return Ok(());
    }
    create_and_sync(parent, sync)?;
    match DirBuilder::new().mode(MODE).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => sync(parent),
    }
}

/// Denies the group and other users an existing directory that holds only d-engine's files.
///
/// A directory with the set-group-ID bit is shared on purpose, and stays as it is: Kubernetes marks a volume with an
/// `fsGroup` so, and a pod with another user ID reaches the data through that group.
pub(crate) fn restrict_to_owner(directory: &Path) {
    let Ok(mode) = fs::metadata(directory).map(|found| found.permissions().mode()) else { return };
    if mode & NOT_OWNER != 0
        && mode & SET_GROUP_ID == 0
        // Fails if another user owns the directory, or the file system has no permissions. The node works regardless.
        && let Err(error) = fs::set_permissions(directory, Permissions::from_mode(mode & !NOT_OWNER))
    {
        let directory = directory.display();
        tracing::warn!(%directory, %error, "cannot change the mode to 0700, so other users may be able to read the data");
    }
}

pub(super) fn list_entries(directory: &Path) -> Result<Vec<DirEntry>, StorageError> {
    fs::read_dir(directory).and_then(Iterator::collect).map_err(|error| io_error("list", directory, &error))
}

/// Copies the files in `from`, which must not be written to meanwhile, into the new directory `into`. Durable on
/// return. SST files are hard-linked if the file system supports it. Subdirectories, such as `lost+found`, are skipped.
pub(super) fn copy_files(from: &Path, into: &Path) -> Result<(), StorageError> {
    let list_failed = |error| io_error("list", from, &error);
    let failed = |error| io_error("copy into", into, &error);
    fs::create_dir(into).map_err(failed)?;
    for file in fs::read_dir(from).map_err(list_failed)? {
        let file = file.map_err(list_failed)?;
        let (source, target) = (file.path(), into.join(file.file_name()));
        // SST files are immutable; RocksDB may write to any other file.
        let is_table = source.extension().is_some_and(|extension| extension == "sst");
        let is_linked = is_table && fs::hard_link(&source, &target).is_ok();
        if !is_linked && !source.is_dir() {
            // Not `fs::copy`, which would keep a read-only file read-only.
            let mut original = File::open(&source).map_err(|error| io_error("open", &source, &error))?;
            let mut copy = File::create(&target).map_err(failed)?;
            io::copy(&mut original, &mut copy).and_then(|_| copy.sync_all()).map_err(failed)?;
        }
        crash_points::reach("install/file")?;
    }
    File::open(into).and_then(|directory| directory.sync_all()).map_err(failed)
}

/// The total size of all files below `path`. Files that vanish meanwhile or cannot be read are not counted.
#[must_use]
pub(crate) fn disk_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    entries
        .filter_map(Result::ok)
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

pub(crate) struct DiskSpace {
    pub(crate) size_bytes: u64,
    /// The bytes that are available to the node.
    pub(crate) free_bytes: u64,
}

pub(crate) fn disk_space(path: &Path) -> Result<DiskSpace, StorageError> {
    let disk = rustix::fs::statvfs(path).map_err(|error| io_error("read the free space of", path, &error.into()))?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok(DiskSpace { size_bytes: bytes(disk.f_blocks), free_bytes: bytes(disk.f_bavail) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_syncs_parents_of_new_and_deepest_existing_directories() {
        let root = tempfile::tempdir().unwrap();
        let path = |below: &str| root.path().join(below);
        fs::create_dir(path("there")).unwrap();
        let mut synced = Vec::new();
        let mut sync = |parent: &Path| {
            synced.push(parent.to_owned());
            Ok(())
        };
        create_and_sync(&path("there/a/b"), &mut sync).unwrap();
        create_and_sync(&path("there/a/b"), &mut sync).unwrap();
        assert_eq!(synced, [root.path(), &path("there"), &path("there/a"), &path("there/a")]);
        // Simulates a parent that is not readable, or a file system that cannot sync directories.
        let mut deny = |_: &Path| Err(io::ErrorKind::PermissionDenied.into());
        create_and_sync(&path("there"), &mut deny).unwrap();
        create_and_sync(&path("new"), &mut deny).unwrap_err();
    }

    #[test]
    fn os_error_advice_is_not_repeated_when_wrapped() {
        let rejected = io_error("read", Path::new("db"), &io::Error::from_raw_os_error(5)).to_string();
        assert!(rejected.ends_with(&format!("; {CHECK_THE_DISK}")), "{rejected}");
        let message = format!("an earlier write failed: {rejected}");
        let later = StorageError::Io { action: "write log in", path: "db".into(), message };
        assert_eq!(later.to_string(), format!("write log in db: an earlier write failed: {rejected}"));
    }

    #[test]
    fn disk_bytes_is_recursive() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(disk_bytes(&root.path().join("absent")), 0);
        fs::create_dir(root.path().join("a")).unwrap();
        fs::write(root.path().join("a/one"), [0; 700]).unwrap();
        fs::write(root.path().join("two"), [0; 300]).unwrap();
        let directory = fs::metadata(root.path().join("a")).unwrap().len();
        assert!((1000..=1000 + directory).contains(&disk_bytes(root.path())));
    }
}

//! Locks the storage directories and marks their format, so that each directory is used by one process at a time, holds
//! one kind of content, and has a known format version.
//!
//! Every directory of the storage module holds a file `FORMAT`, one line of text with a checksum:
//!
//! ```text
//! d-engine raft-log 1 1f2e3d4c
//! ```
//!
//! `FORMAT` is written last. A new directory first gets the file as `FORMAT.new`, then its content. Once the content is
//! durable, the directory is [marked as initialized](LockedDirectory::mark_initialized) by renaming the file. So a
//! directory without `FORMAT` never held an acknowledged write, and a directory with `FORMAT` but without content has
//! lost data. A directory that does not belong to d-engine is left unchanged. A d-engine directory whose `FORMAT` is
//! lost or unreadable is corrupt.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use super::file_system::{
    DirectoryLock, create_dir_durably, io_error, list_entries, lock_directory, restrict_to_owner,
};
use super::layout::{QUARANTINE_DIRECTORY, SNAPSHOT_DIRECTORY};
use super::owner_file::SnapshotOwner;
use super::{StorageError, durable_file};

pub(super) const FORMAT_FILE: &str = "FORMAT";
const FORMAT_NEW_FILE: &str = "FORMAT.new";
const MAGIC: &str = "d-engine";

#[derive(Clone, Copy, Debug)]
pub(super) struct DirectoryFormat {
    pub(super) kind: &'static str,
    pub(super) version: u32,
    pub(super) newest_readable: u32,
    pub(super) oldest_readable: u32,
}

/// A storage directory, locked until this is dropped.
#[derive(Debug)]
pub(super) struct LockedDirectory {
    path: PathBuf,
    /// Also used to sync the directory.
    lock: DirectoryLock,
    is_initialized: bool,
    removes_on_drop: AtomicBool,
}

impl Drop for LockedDirectory {
    fn drop(&mut self) {
        // Remove it while the lock is held: as soon as the lock is released, another directory may have this name.
        if *self.removes_on_drop.get_mut()
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            let error = io_error("remove", &self.path, &error);
            tracing::warn!(%error, "cannot remove an obsolete directory; the next start tries again");
        }
    }
}

impl LockedDirectory {
    /// Locks the directory at `path`, which is created if it does not exist. An error leaves an existing one unchanged.
    ///
    /// # Errors
    /// After an error, an existing directory is unchanged.
    pub(super) fn open_locked(path: &Path, format: DirectoryFormat) -> Result<Self, StorageError> {
        if path.exists() && !path.is_dir() {
            return Err(StorageError::Foreign { path: path.into(), message: "it is a file".into() });
        }
        // An initialized directory was already created durably.
        if !path.join(FORMAT_FILE).exists() {
            create_dir_durably(path).map_err(|error| io_error("create directory", path, &error))?;
        }
        let lock = lock_directory(path)?;
        let mut directory =
            Self { path: path.into(), lock, is_initialized: true, removes_on_drop: AtomicBool::new(false) };
        match directory.read_marker(FORMAT_FILE)? {
            Some(text) if !text.starts_with(MAGIC) => return Err(directory.missing_marker_error(Some(&text))?),
            Some(text) => {
                // From now on the content is written in the new format, so older releases must reject the directory.
                if check_marker(&text, path, format)? < format.version {
                    write_format_marker(path, format)?;
                }
            }
            None => {
                directory.is_initialized = false;
                directory.mark_incomplete(format)?;
            }
        }
        restrict_to_owner(path);
        Ok(directory)
    }

    /// Syncs the directory, which makes the names of its files durable.
    pub(super) fn sync_entries(&self) -> io::Result<()> {
        self.lock.0.sync_all()
    }

    pub(super) fn remove_on_drop(&self) {
        self.removes_on_drop.store(true, Ordering::Relaxed);
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the directory was ever completely initialized. If not, its content may be created again.
    pub(super) fn is_initialized(&self) -> bool {
        self.is_initialized
    }

    /// Marks the content as complete. The content must already be durable; the marker is durable on return.
    pub(super) fn mark_initialized(&mut self) -> Result<(), StorageError> {
        let renamed = fs::rename(self.path.join(FORMAT_NEW_FILE), self.path.join(FORMAT_FILE));
        renamed
            .and_then(|()| self.lock.0.sync_all())
            .map_err(|error| io_error("finalize directory", &self.path, &error))?;
        self.is_initialized = true;
        Ok(())
    }

    /// Marks an empty directory as incomplete, by writing `FORMAT.new`. A directory with content is accepted only if it
    /// already has a valid `FORMAT.new`, which means that its creation was interrupted.
    fn mark_incomplete(&self, format: DirectoryFormat) -> Result<(), StorageError> {
        if !self.content_names()?.is_empty() {
            let interrupted =
                self.read_marker(FORMAT_NEW_FILE)?.filter(|text| check_marker(text, &self.path, format).is_ok());
            return match interrupted {
                Some(_) => Ok(()),
                None => Err(self.missing_marker_error(None)?),
            };
        }
        durable_file::overwrite(&self.path.join(FORMAT_NEW_FILE), marker(format))
            .map_err(|error| io_error("write to", &self.path, &error))
    }

    /// The error for a directory whose `FORMAT` is missing, or has a `text` that d-engine did not write.
    ///
    /// The error is `Corrupt` only if the directory is provably d-engine's, and otherwise `Foreign`, because a node may
    /// move corrupt data aside and later delete it (`cluster.self_replacement`). Familiar file names are no proof:
    /// another application's RocksDB has the same names. So besides such names, the proof needs a blank marker or a
    /// sign that a node has run here.
    fn missing_marker_error(&self, text: Option<&str>) -> Result<StorageError, StorageError> {
        let (path, mut names) = (self.path.clone(), self.content_names()?);
        // A file system repair may leave an empty or zero-filled file.
        let is_blank = text.is_some_and(|text| text.bytes().all(|byte| byte == 0));
        let has_node_run = || SnapshotOwner::read(&self.path.with_file_name(SNAPSHOT_DIRECTORY)).is_some();
        if names.iter().all(|name| is_storage_file(name)) && (is_blank || has_node_run()) {
            let message = if text.is_some() { "its content is lost" } else { "it is missing" };
            return Ok(StorageError::Corrupt { what: format!("file {FORMAT_FILE}"), path, message: message.into() });
        }
        names.truncate(3);
        let message = match text {
            Some(_) => format!("its file {FORMAT_FILE} belongs to another application"),
            None => format!("it contains {} but no file {FORMAT_FILE}", names.join(", ")),
        };
        Ok(StorageError::Foreign { path, message })
    }

    /// The sorted names in the directory, without the unfinished marker, `lost+found` and the subdirectory into which
    /// corrupt data was moved.
    fn content_names(&self) -> Result<Vec<String>, StorageError> {
        let entries = list_entries(&self.path)?;
        let mut names: Vec<_> = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        // The file system creates `lost+found` at the root of a volume.
        names.retain(|name| name != FORMAT_NEW_FILE && name != "lost+found" && name != QUARANTINE_DIRECTORY);
        names.sort();
        Ok(names)
    }

    fn read_marker(&self, name: &str) -> Result<Option<String>, StorageError> {
        let path = self.path.join(name);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error("read", &path, &error)),
        }
    }
}

/// Whether the Raft log or the key-value store's MVCC history may have a file of this name.
fn is_storage_file(name: &str) -> bool {
    const STEMS: [&str; 9] =
        [FORMAT_FILE, "CURRENT", "IDENTITY", "INSTALLED", "LOCK", "LOG", "MANIFEST", "OPTIONS", "unfinished"];
    const SUFFIXES: [&str; 5] = ["dbtmp", "log", "segment", "segment.new", "sst"];
    // A name begins with a fixed word (`MANIFEST-000005`), or is a number with a known suffix (`000008.sst`).
    let (stem, suffix) = name.split_once(['.', '-']).unwrap_or((name, ""));
    STEMS.contains(&stem) || SUFFIXES.contains(&suffix) && u64::from_str_radix(stem, 16).is_ok()
}

/// Writes the `FORMAT` marker of a directory that already has its content. The files must already be durable; their
/// names and the marker are durable on return.
pub(super) fn write_format_marker(path: &Path, format: DirectoryFormat) -> Result<(), StorageError> {
    let write_marker = || {
        // Unlike `durable_file::replace`, this syncs the other names in the directory before the rename.
        durable_file::overwrite(&path.join(FORMAT_NEW_FILE), marker(format))?;
        fs::rename(path.join(FORMAT_NEW_FILE), path.join(FORMAT_FILE))?;
        durable_file::sync_parent(&path.join(FORMAT_FILE))
    };
    write_marker().map_err(|error| io_error("finalize directory", path, &error))
}

/// The storage engine that writes directories of this kind, as the configuration names it. `None` if they hold no log.
fn engine_of(kind: &str) -> Option<&'static str> {
    match kind {
        "raft-log" => Some("RocksDB"),
        "raft-log-segments" => Some("Segments"),
        _ => None,
    }
}

/// Whether a directory is marked as the log of a built-in storage engine. Does not lock it.
pub(crate) fn is_log_directory(path: &Path) -> bool {
    fs::read_to_string(path.join(FORMAT_FILE)).is_ok_and(|text| text.split(' ').nth(1).and_then(engine_of).is_some())
}

/// Whether a directory has a valid marker of this kind, in a readable version. Does not lock it.
pub(super) fn has_readable_format(path: &Path, format: DirectoryFormat) -> bool {
    super::descriptors::retry_on_fd_exhaustion(|| fs::read_to_string(path.join(FORMAT_FILE)))
        .is_ok_and(|text| check_marker(&text, path, format).is_ok())
}

fn marker(format: DirectoryFormat) -> String {
    let content = format!("{MAGIC} {} {}", format.kind, format.version);
    format!("{content} {:08x}\n", crc32c::crc32c(content.as_bytes()))
}

/// Verifies the text of a marker, and returns its format version if this release can read that format.
fn check_marker(text: &str, path: &Path, format: DirectoryFormat) -> Result<u32, StorageError> {
    let foreign = |message: String| StorageError::Foreign { path: path.into(), message };
    let corrupt = |message: &str| StorageError::Corrupt {
        what: format!("file {FORMAT_FILE}"),
        path: path.into(),
        message: message.into(),
    };

    let (content, checksum) = text.trim_end().rsplit_once(' ').ok_or_else(|| corrupt("truncated"))?;
    if checksum != format!("{:08x}", crc32c::crc32c(content.as_bytes())) {
        return Err(corrupt("checksum mismatch"));
    }
    let mut words = content.split(' ').skip(1);
    let (Some(kind), Some(version)) = (words.next(), words.next().and_then(|word| word.parse().ok())) else {
        return Err(corrupt("unreadable"));
    };
    if let (Some(found), Some(expected), true) = (engine_of(kind), engine_of(format.kind), kind != format.kind) {
        return Err(StorageError::OtherEngine { path: path.into(), found, expected });
    }
    if kind != format.kind {
        return Err(foreign(format!("it contains d-engine's {kind}, not its {}", format.kind)));
    }
    if version > format.newest_readable {
        return Err(StorageError::NewerFormat { path: path.into(), found: version, supported: format.newest_readable });
    }
    if version < format.oldest_readable {
        return Err(StorageError::OlderFormat { path: path.into(), found: version, supported: format.oldest_readable });
    }
    Ok(version)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const LOG_FORMAT: DirectoryFormat =
        DirectoryFormat { kind: "raft-log", version: 2, newest_readable: 2, oldest_readable: 1 };

    fn names(path: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn write_marker(path: &Path, content: &str) {
        let checksum = crc32c::crc32c(content.as_bytes());
        fs::write(path.join(FORMAT_FILE), format!("{content} {checksum:08x}\n")).unwrap();
    }

    #[test]
    fn directory_is_uninitialized_until_marked() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b/c");
        assert!(!LockedDirectory::open_locked(&path, LOG_FORMAT).unwrap().is_initialized());
        fs::write(path.join("half"), "made").unwrap();

        let mut again = LockedDirectory::open_locked(&path, LOG_FORMAT).unwrap();
        assert!(!again.is_initialized());
        again.mark_initialized().unwrap();
        drop(again);

        assert!(LockedDirectory::open_locked(&path, LOG_FORMAT).unwrap().is_initialized());
        assert_eq!(names(&path), [FORMAT_FILE, "half"]);
    }

    #[test]
    fn open_directory_is_locked_until_dropped() {
        let root = tempfile::tempdir().unwrap();
        let first = LockedDirectory::open_locked(root.path(), LOG_FORMAT).unwrap();
        assert!(matches!(LockedDirectory::open_locked(root.path(), LOG_FORMAT), Err(StorageError::Locked { .. })));
        // A process that is being spawned holds such a copy of the descriptor.
        let _copy = first.lock.0.try_clone().unwrap();
        drop(first);
        LockedDirectory::open_locked(root.path(), LOG_FORMAT).unwrap();
    }

    #[test]
    fn foreign_directory_is_rejected_and_unmodified() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("thesis.tex"), "years of work").unwrap();
        let rejected = LockedDirectory::open_locked(root.path(), LOG_FORMAT).unwrap_err();
        assert!(
            matches!(&rejected, StorageError::Foreign { message, .. } if message.contains("thesis.tex")),
            "{rejected}"
        );
        assert_eq!(names(root.path()), ["thesis.tex"]);

        let file = root.path().join("thesis.tex");
        assert!(matches!(LockedDirectory::open_locked(&file, LOG_FORMAT), Err(StorageError::Foreign { .. })));
        assert!(matches!(
            LockedDirectory::open_locked(&file.join("below"), LOG_FORMAT),
            Err(StorageError::Io { action: "create directory", .. })
        ));
    }

    #[test]
    fn lost_marker_is_corruption_only_in_recognized_data_directory() {
        // `text` is the content of `FORMAT` (`None`: missing), and `file` is another file in the directory.
        for (text, file, has_node_run, is_corrupt) in [
            (Some(""), "000008.sst", false, true),
            (Some("\0\0"), "000008.sst", false, true),
            (Some("noise"), "000008.sst", true, true),
            (None, "000000000000000a.segment", true, true),
            (Some("noise"), "000008.sst", false, false),
            (None, "000008.sst", false, false),
            (Some(""), "thesis.tex", true, false),
            (None, "access.log", true, false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let (log, snapshots) = (root.path().join("log"), root.path().join(SNAPSHOT_DIRECTORY));
            fs::create_dir(&log).unwrap();
            fs::write(log.join(file), "data").unwrap();
            if let Some(text) = text {
                fs::write(log.join(FORMAT_FILE), text).unwrap();
            }
            if has_node_run {
                fs::create_dir(&snapshots).unwrap();
                SnapshotOwner { node_id: 1_u32.into(), incarnation: 1, state_machine: "kv".into() }
                    .write(&snapshots)
                    .unwrap();
            }
            let error = LockedDirectory::open_locked(&log, LOG_FORMAT).unwrap_err();
            assert_eq!(matches!(error, StorageError::Corrupt { .. }), is_corrupt, "{text:?}, {file}: {error}");
        }
    }

    #[test]
    fn torn_marker_is_rewritten() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(FORMAT_NEW_FILE), "d-eng").unwrap();
        fs::create_dir(root.path().join("lost+found")).unwrap();
        LockedDirectory::open_locked(root.path(), LOG_FORMAT).unwrap().mark_initialized().unwrap();
        assert!(LockedDirectory::open_locked(root.path(), LOG_FORMAT).unwrap().is_initialized());
    }

    #[test]
    fn format_mismatches_return_distinct_errors() {
        let root = tempfile::tempdir().unwrap();
        let open = |content: &str| {
            write_marker(root.path(), content);
            LockedDirectory::open_locked(root.path(), LOG_FORMAT).map(|_| ())
        };
        assert!(open("d-engine raft-log 1").is_ok());
        assert!(open("d-engine raft-log 2").is_ok());
        assert!(matches!(open("d-engine raft-log 3"), Err(StorageError::NewerFormat { found: 3, supported: 2, .. })));
        assert!(matches!(open("d-engine raft-log 0"), Err(StorageError::OlderFormat { found: 0, supported: 1, .. })));
        assert!(matches!(open("d-engine versions 1"), Err(StorageError::Foreign { .. })));
        let other = open("d-engine raft-log-segments 1").unwrap_err();
        assert!(matches!(other, StorageError::OtherEngine { found: "Segments", expected: "RocksDB", .. }), "{other}");
        assert!(matches!(open("d-engine raft-log many"), Err(StorageError::Corrupt { .. })));
        assert!(matches!(open("another-engine raft-log 1"), Err(StorageError::Foreign { .. })));
    }

    #[test]
    fn bit_flip_in_any_marker_byte_is_detected() {
        let root = tempfile::tempdir().unwrap();
        let good = marker(LOG_FORMAT);
        for position in 0..good.trim_end().len() {
            let mut bytes = good.clone().into_bytes();
            bytes[position] ^= 1;
            fs::write(root.path().join(FORMAT_FILE), bytes).unwrap();
            assert!(LockedDirectory::open_locked(root.path(), LOG_FORMAT).is_err(), "flip at {position} of {good:?}");
        }
    }

    #[test]
    fn existing_directory_is_restricted_to_its_owner_unless_it_has_an_fs_group() {
        for (before, after) in [(0o755, 0o700), (0o750, 0o700), (0o2770, 0o2770)] {
            let root = tempfile::tempdir().unwrap();
            fs::set_permissions(root.path(), Permissions::from_mode(before)).unwrap();
            LockedDirectory::open_locked(root.path(), LOG_FORMAT).unwrap();
            assert_eq!(fs::metadata(root.path()).unwrap().permissions().mode() & 0o7777, after, "{before:o}");
        }
    }
}

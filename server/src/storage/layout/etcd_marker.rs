//! A marker that keeps etcd from starting on a node's data directory, and the checks that distinguish the marker from
//! real etcd data.
//!
//! etcd ignores unknown files. So if a tool swapped the binary back to etcd, it would get a healthy, empty store. To
//! prevent that, the directory looks like that of an etcd member whose database is invalid:
//! ```text
//! member/snap/db   text for the operator; etcd exits because it cannot open it; k0s looks for this file
//! member/wal/      empty; RKE2 looks for this directory
//! ```
//! k0s and RKE2 are Kubernetes distributions that manage etcd. If these paths were missing, they would treat the member
//! as new, and add it to the cluster again.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::nesting::{effective_data_directory, is_nested_data_directory, nested_data_path, outer_data_directory};
use crate::storage::{StorageError, create_dir_durably, durable_file, io_error};

pub(super) const ETCD_MEMBER_DIRECTORY: &str = "member";
/// The marker is built under this temporary name, because etcd would treat an empty `db` as a new database.
const PARTIAL_MARKER: &str = "member.partial";
const DATABASE: &str = "snap/db";
const WAL: &str = "wal";
/// The marker is recognized by this line, so the line must never change.
const FIRST_LINE: &str = "This is not an etcd database.\n";
const EXPLANATION: &str = "The data directory belongs to d-engine, and this file keeps etcd from starting on it with an \
                           empty store.\nStart d-engine instead. Do not delete this file to make etcd start.\n";
/// The first line once the data is [inside `member`](super::nesting). It differs in text and length, so that a
/// binary that looks for the data only beside `member` takes the file for etcd's database, and does not start.
const NESTED_FIRST_LINE: &str = "This is not an etcd database: d-engine keeps this member's data in ../d-engine.\n";

/// Creates the marker, or rewrites a corrupt one. Does nothing if the marker is intact or etcd has data there. Durable
/// on return. Blocks.
pub(crate) fn ensure_exists(data_directory: &Path) -> Result<(), StorageError> {
    let data_directory = outer_data_directory(data_directory);
    let (member, partial) = (data_directory.join(ETCD_MEMBER_DIRECTORY), data_directory.join(PARTIAL_MARKER));
    if is_corrupt(data_directory) {
        let first_line = if nested_data_path(data_directory).is_dir() { NESTED_FIRST_LINE } else { FIRST_LINE };
        return write_database(&member, first_line).map_err(|error| io_error("write to", &member, &error));
    }
    if looks_like_etcd_member_directory(&member) || is_nested_data_directory(data_directory) {
        return Ok(());
    }
    let create_marker = || -> io::Result<()> {
        create_dir_durably(&partial.join("snap"))?;
        create_dir_durably(&partial.join(WAL))?;
        write_database(&partial, FIRST_LINE)?;
        fs::rename(&partial, &member)?;
        durable_file::sync_parent(&member)
    };
    create_marker().map_err(|error| {
        // If the directory cannot be removed, the next attempt reuses it.
        let _ = fs::remove_dir_all(&partial);
        io_error("create", &member, &error)
    })
}

/// Rewrites an existing marker to say that the node's data is inside `member`. Durable on return. Blocks.
pub(super) fn mark_as_nested(data_directory: &Path) -> Result<(), StorageError> {
    let member = data_directory.join(ETCD_MEMBER_DIRECTORY);
    write_database(&member, NESTED_FIRST_LINE).map_err(|error| io_error("write to", &member, &error))
}

fn write_database(member: &Path, first_line: &str) -> io::Result<()> {
    let database = member.join(DATABASE);
    durable_file::replace(&database, &database.with_extension("partial"), [first_line, EXPLANATION].concat())
}

/// Whether a node's data directory has a marker whose text is lost. The file `db` is then missing, empty, or has a
/// marker's length but not its first line. Real etcd data would have a write-ahead log or a larger database file.
pub(crate) fn is_corrupt(data_directory: &Path) -> bool {
    let data_directory = outer_data_directory(data_directory);
    let member = data_directory.join(ETCD_MEMBER_DIRECTORY);
    let has_empty_wal = fs::read_dir(member.join(WAL)).is_ok_and(|mut files| files.next().is_none());
    let marker_length = |first_line: &str| (first_line.len() + EXPLANATION.len()) as u64;
    let has_no_etcd_database = match fs::metadata(member.join(DATABASE)) {
        Ok(file) => [0, marker_length(FIRST_LINE), marker_length(NESTED_FIRST_LINE)].contains(&file.len()),
        Err(error) => error.kind() == io::ErrorKind::NotFound && member.join("snap").is_dir(),
    };
    super::has_node_data(&effective_data_directory(data_directory))
        && has_empty_wal
        && has_no_etcd_database
        && !is_marker_directory(&member)
}

pub(crate) fn has_intact_marker(data_directory: &Path) -> bool {
    is_marker_directory(&data_directory.join(ETCD_MEMBER_DIRECTORY))
}

pub(crate) fn is_marked_as_nested(data_directory: &Path) -> bool {
    database_file_starts_with(&data_directory.join(ETCD_MEMBER_DIRECTORY), NESTED_FIRST_LINE)
}

/// Whether a data directory has neither the marker's file nor etcd's database at that path.
pub(crate) fn is_database_file_missing(data_directory: &Path) -> bool {
    matches!(data_directory.join(ETCD_MEMBER_DIRECTORY).join(DATABASE).try_exists(), Ok(false))
}

/// Whether `member` is a dangling symbolic link, as when a disk is not mounted.
pub(crate) fn is_member_link_dangling(data_directory: &Path) -> bool {
    let member = data_directory.join(ETCD_MEMBER_DIRECTORY);
    member.is_symlink() && matches!(member.try_exists(), Ok(false))
}

pub(crate) fn is_marker_directory(entry: &Path) -> bool {
    database_file_starts_with(entry, FIRST_LINE) || database_file_starts_with(entry, NESTED_FIRST_LINE)
}

fn database_file_starts_with(member: &Path, first_line: &str) -> bool {
    let mut start = vec![0; first_line.len()];
    let result = File::open(member.join(DATABASE)).and_then(|mut database| database.read_exact(&mut start));
    result.is_ok() && start == first_line.as_bytes()
}

/// etcd's `member` directory, if `path` has one or is one. The marker does not count.
pub(crate) fn find_etcd_member_directory(path: &Path) -> Option<PathBuf> {
    [path.join(ETCD_MEMBER_DIRECTORY), path.to_owned()]
        .into_iter()
        .find(|member| looks_like_etcd_member_directory(member) && !is_marker_directory(member))
}

pub(super) fn looks_like_etcd_member_directory(path: &Path) -> bool {
    path.join(DATABASE).exists() || path.join("snap").is_dir() && path.join(WAL).is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_mimics_etcd_layout_but_is_not_detected_as_etcd_data() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        // A partial marker, left by a crash during an earlier attempt.
        fs::create_dir_all(root.join("member.partial/snap")).unwrap();
        fs::write(root.join("member.partial/snap/db"), "").unwrap();
        ensure_exists(root).unwrap();
        ensure_exists(root).unwrap();
        assert!(root.join("member/snap/db").is_file() && root.join("member/wal").is_dir());
        assert_eq!((find_etcd_member_directory(root), find_etcd_member_directory(&root.join("member"))), (None, None));
        assert_eq!(root.read_dir().unwrap().count(), 1);
    }

    #[test]
    fn marker_never_replaces_other_files() {
        for (file, is_etcd) in [("member/snap/db", true), ("member/of/an/application", false)] {
            let root = tempfile::tempdir().unwrap();
            let (root, file) = (root.path(), root.path().join(file));
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, "precious").unwrap();
            // etcd's data needs no marker. Any other file in `member` makes the creation of the marker fail.
            assert_eq!((ensure_exists(root).is_ok(), find_etcd_member_directory(root).is_some()), (is_etcd, is_etcd));
            assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
            assert_eq!(root.read_dir().unwrap().count(), 1);
        }
    }
}

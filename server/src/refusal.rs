//! Explains file system errors, such as a denied permission: who owns the file, which user this process runs as, and
//! how to fix the error. The cause is rarely a faulty disk, so general advice to check the disk would mislead.

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use d_engine_common::text;
use rustix::fs::Access;

/// Error messages of the operating system, which RocksDB repeats, and their remedies.
const REMEDIES: [(&str, &str); 4] = [
    ("Read-only file system", "mount it read-write, or choose another path"),
    ("Too many open files", "raise the open file limit (ulimit -n), then try again"),
    ("Not a directory", "choose another path: a component of this path is a file"),
    ("File name too long", "choose a shorter path"),
];

/// A volume with fewer free inodes than this counts as having none. The threshold is not zero, because the failed
/// operation has already freed the inodes of its temporary files.
const FREE_INODES_MIN: u64 = 32;

/// Describes the error of an operation on `path`, with its cause and a remedy. `otherwise` is the remedy if the cause
/// is unknown.
///
/// Reads from the disk only if permission was denied, or space is lacking.
#[must_use]
pub fn explain(path: &Path, os_error: &dyn Display, otherwise: &str) -> String {
    let os_error = os_error.to_string();
    if os_error.contains("Permission denied") || os_error.contains("Operation not permitted") {
        let inaccessible_path = inaccessible_path(path);
        let is_owned_by_us = inaccessible_path
            .as_ref()
            .and_then(|path| fs::metadata(path).ok())
            .is_some_and(|found| is_process_user(found.uid()));
        let ownership = inaccessible_path.and_then(|path| describe_ownership(&path)).unwrap_or_default();
        let remedy = if is_owned_by_us {
            "give its owner read and write permission (chmod u+rwX)"
        } else {
            "change its owner to the user of this process (chown), or run the process as its owner"
        };
        return format!("{os_error}{ownership}; {remedy}");
    }
    if os_error.contains("No space left")
        && let Some(shortage) = inode_shortage(path)
    {
        return format!("{os_error}; {shortage}");
    }
    let known = REMEDIES.iter().find(|(reason, _)| os_error.contains(reason));
    format!("{os_error}; {}", known.map_or(otherwise, |(_, remedy)| remedy))
}

/// Returns a message if the volume of `path` has free space but almost no free inodes. `ENOSPC` covers both shortages.
pub(crate) fn inode_shortage(path: &Path) -> Option<String> {
    let volume = std::path::absolute(path).ok()?.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
    let (free, all) = (volume.f_favail, volume.f_files);
    // A file system without a limit reports 0 inodes.
    (all > 0 && free < FREE_INODES_MIN && volume.f_bavail > 0).then(|| {
        format!(
            "the volume is out of inodes ({free} of {all} are free, see `df -i`): delete files of other applications, \
             or use a volume with more inodes"
        )
    })
}

/// Finds the path that this process cannot access: `path` or its nearest existing ancestor, or else an entry in that
/// directory, such as a file that another user left there.
fn inaccessible_path(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let nearest = path.ancestors().find(|path| fs::metadata(path).is_ok())?;
    if is_inaccessible(nearest) {
        return Some(nearest.to_owned());
    }
    fs::read_dir(nearest).ok()?.filter_map(Result::ok).map(|entry| entry.path()).find(|path| is_inaccessible(path))
}

fn is_inaccessible(path: &Path) -> bool {
    let wanted = Access::READ_OK | Access::WRITE_OK;
    rustix::fs::access(path, if path.is_dir() { wanted | Access::EXEC_OK } else { wanted }).is_err()
}

fn is_process_user(owner: u32) -> bool {
    owner == rustix::process::geteuid().as_raw()
}

fn describe_ownership(path: &Path) -> Option<String> {
    let found = fs::metadata(path).ok()?;
    let (owner, permissions) = (describe_user(found.uid()), found.mode() & 0o7777);
    let process_user = describe_user(rustix::process::geteuid().as_raw());
    let path = text::path(path);
    Some(format!(
        ": {path} belongs to {owner} with permissions {permissions:03o}, and this process runs as {process_user}"
    ))
}

/// Formats a user as name and UID, or only the UID if this machine has no name for it.
fn describe_user(id: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then_some(name)
    });
    name.map_or_else(|| format!("user {id}"), |name| format!("{name} ({id})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_depends_on_os_error() {
        let explained = |os_error: &str| explain(Path::new("/"), &os_error, "check the disk");
        assert_eq!(explained("Input/output error (os error 5)"), "Input/output error (os error 5); check the disk");
        assert!(explained("Read-only file system (os error 30)").contains("; mount it read-write"));
    }

    #[test]
    fn user_description_includes_name_if_uid_is_known() {
        assert_eq!(describe_user(0), "root (0)");
        assert_eq!(describe_user(4_000_000_001), "user 4000000001");
    }
}

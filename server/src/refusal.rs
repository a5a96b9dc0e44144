//! Explains why the operating system refuses access to a file: who owns it, which user this process runs as, and what
//! helps. Few refusals are the fault of a disk.

use std::fmt::Display;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use d_engine_common::text;
use rustix::fs::Access;

/// Messages of the operating system, which RocksDB repeats, and what helps.
const REMEDIES: [(&str, &str); 4] = [
    ("Read-only file system", "mount it read-write, or choose another path"),
    ("Too many open files", "raise the open file limit (ulimit -n), then try again"),
    ("Not a directory", "choose another path: a component of this path is a file"),
    ("File name too long", "choose a shorter path"),
];

/// With fewer free inodes, a volume counts as having none: a failed operation has freed those of its temporary files.
const FREE_INODES_MIN: u64 = 32;

/// The refusal of an operation on `path`, with its cause and a remedy. `otherwise` is the remedy if nothing more is
/// known about the cause.
///
/// Reads from the disk only if permission was denied, or space is lacking.
#[must_use]
pub fn explain(path: &Path, refusal: &dyn Display, otherwise: &str) -> String {
    let refusal = refusal.to_string();
    if refusal.contains("Permission denied") || refusal.contains("Operation not permitted") {
        let obstacle = obstacle(path);
        let ours = obstacle.as_ref().and_then(|path| fs::metadata(path).ok()).is_some_and(|found| is_ours(found.uid()));
        let owner = obstacle.and_then(|path| owner(&path)).unwrap_or_default();
        let remedy = if ours {
            "give its owner read and write permission (chmod u+rwX)"
        } else {
            "change its owner to the user of this process (chown), or run the process as its owner"
        };
        return format!("{refusal}{owner}; {remedy}");
    }
    if refusal.contains("No space left")
        && let Some(shortage) = inode_shortage(path)
    {
        return format!("{refusal}; {shortage}");
    }
    let known = REMEDIES.iter().find(|(reason, _)| refusal.contains(reason));
    format!("{refusal}; {}", known.map_or(otherwise, |(_, remedy)| remedy))
}

/// Says that the volume of `path` has free space but hardly any inodes, if that is so. The system has one error for both.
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

/// The path that this process has no access to: `path`, or the nearest directory above it that exists; or else an entry
/// in that, such as a file that another user left in our directory.
fn obstacle(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let nearest = path.ancestors().find(|path| fs::metadata(path).is_ok())?;
    if refuses(nearest) {
        return Some(nearest.to_owned());
    }
    fs::read_dir(nearest).ok()?.filter_map(Result::ok).map(|entry| entry.path()).find(|path| refuses(path))
}

fn refuses(path: &Path) -> bool {
    let wanted = Access::READ_OK | Access::WRITE_OK;
    rustix::fs::access(path, if path.is_dir() { wanted | Access::EXEC_OK } else { wanted }).is_err()
}

fn is_ours(owner: u32) -> bool {
    owner == rustix::process::geteuid().as_raw()
}

fn owner(path: &Path) -> Option<String> {
    let found = fs::metadata(path).ok()?;
    let (owner, permissions) = (user(found.uid()), found.mode() & 0o7777);
    let asking = user(rustix::process::geteuid().as_raw());
    let path = text::path(path);
    Some(format!(": {path} belongs to {owner} with permissions {permissions:03o}, and this process runs as {asking}"))
}

/// A user by name and number, or by number alone where this machine has no name for it.
fn user(id: u32) -> String {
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
    fn the_advice_depends_on_the_error() {
        let explained = |refusal: &str| explain(Path::new("/"), &refusal, "check the disk");
        assert_eq!(explained("Input/output error (os error 5)"), "Input/output error (os error 5); check the disk");
        assert!(explained("Read-only file system (os error 30)").contains("; mount it read-write"));
    }

    #[test]
    fn users_have_names_where_the_machine_knows_them() {
        assert_eq!(user(0), "root (0)");
        assert_eq!(user(4_000_000_001), "user 4000000001");
    }
}

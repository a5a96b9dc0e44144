//! Explains file system errors, such as a denied permission: who owns the file, which user this process runs as, and
//! how to fix the error. The cause is rarely a faulty disk, so general advice to check the disk would mislead.

use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use d_engine_common::text;
use rustix::fs::Access;
use rustix::io::Errno;

/// RocksDB reports the errors of the operating system only as text.
const ROCKSDB_CAUSES: [(&str, Errno); 7] = [
    ("Permission denied", Errno::ACCESS),
    ("Operation not permitted", Errno::PERM),
    ("No space left", Errno::NOSPC),
    ("Read-only file system", Errno::ROFS),
    ("Too many open files", Errno::MFILE),
    ("Not a directory", Errno::NOTDIR),
    ("File name too long", Errno::NAMETOOLONG),
];

/// A volume with fewer free inodes than this counts as having none. The threshold is not zero, because the failed
/// operation has already freed the inodes of its temporary files.
const FREE_INODES_MIN: u64 = 32;

/// Describes the error of an operation on `path`, with its cause and a remedy. `otherwise` is the remedy if the cause
/// is unknown.
///
/// Reads from the disk only if permission was denied, or space is lacking.
#[must_use]
pub fn explain(path: &Path, error: &(dyn Error + 'static), otherwise: &str) -> String {
    let message = error.to_string();
    let named = ROCKSDB_CAUSES.iter().find(|(text, _)| message.contains(text)).map(|(_, errno)| (*errno).into());
    let cause = error.downcast_ref::<io::Error>().or(named.as_ref());
    let remedy = match (cause.map(io::Error::kind), cause.and_then(Errno::from_io_error)) {
        (Some(io::ErrorKind::PermissionDenied), _) => return message + &explain_denial(path),
        (Some(io::ErrorKind::ReadOnlyFilesystem), _) => "mount it read-write, or choose another path",
        (Some(io::ErrorKind::NotADirectory), _) => "choose another path: a component of this path is a file",
        (_, Some(Errno::NAMETOOLONG)) => "choose a shorter path",
        (_, Some(Errno::MFILE | Errno::NFILE)) => "raise the open file limit (ulimit -n), then try again",
        (_, Some(Errno::NOSPC)) => &inode_shortage(path).unwrap_or_else(|| otherwise.to_owned()),
        _ => otherwise,
    };
    format!("{message}; {remedy}")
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

/// The rest of the message for a denied permission: the owner of the inaccessible path, and the remedy.
fn explain_denial(path: &Path) -> String {
    const CHOWN: &str = "change its owner to the user of this process (chown), or run the process as its owner";
    let found = inaccessible_path(path).and_then(|path| Some((fs::metadata(&path).ok()?, path)));
    let Some((file, path)) = found else { return format!("; {CHOWN}") };
    let (owner, permissions, user) = (file.uid(), file.mode() & 0o7777, rustix::process::geteuid().as_raw());
    let remedy = if owner == user { "give its owner read and write permission (chmod u+rwX)" } else { CHOWN };
    format!(
        ": {} belongs to user {owner} with permissions {permissions:03o}, and this process runs as user {user}; {remedy}",
        text::path(&path)
    )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_depends_on_os_error() {
        let explained = |errno: Errno| explain(Path::new("/"), &io::Error::from(errno), "check the disk");
        assert!(explained(Errno::IO).ends_with("(os error 5); check the disk"));
        assert!(explained(Errno::ROFS).contains("; mount it read-write"));
    }

    #[test]
    fn cause_is_found_in_the_text_of_a_rocksdb_error() {
        let error = Box::<dyn Error>::from("IO error: While open a file for appending: 7.log: Too many open files");
        assert!(explain(Path::new("/"), &*error, "check the disk").contains("; raise the open file limit"));
    }
}

//! The permissions of the files that this process creates.

use rustix::fs::Mode;
use rustix::process::umask;

/// From now on, other users of the machine may not read new files and directories: data, backups and logs are not
/// encrypted. The group still may, if the umask was set so.
pub(crate) fn deny_other_users() {
    let before = umask(Mode::RWXO);
    umask(before | Mode::RWXO);
}

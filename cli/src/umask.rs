//! The permissions of the files that this process creates.

use rustix::fs::Mode;
use rustix::process::umask;

/// From now on, other users of the machine may not read new files and directories. The group still may, if the umask
/// was set so, because log collectors read through it. The data is in directories that the group cannot enter.
pub(crate) fn deny_other_users() {
    deny(Mode::RWXO);
}

/// From now on, only this user may read new files and directories: backups are not encrypted.
pub(crate) fn deny_group_and_other_users() {
    deny(Mode::RWXG | Mode::RWXO);
}

fn deny(permissions: Mode) {
    let before = umask(permissions);
    umask(before | permissions);
}

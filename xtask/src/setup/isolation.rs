//! Hides from tests the programs that their `make` target does not install.
//!
//! A test that runs such a program then fails on every machine, and not only on a new one.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Result;
use tempfile::TempDir;

use super::Purpose;
use crate::checkout::Checkout;

/// Programs of the packages that every Debian system has, such as coreutils and util-linux. Add one only if
/// `dpkg-query --show --showformat '${Priority}' PACKAGE` prints `required`.
const BASE_SYSTEM: &str = "
    [ awk base64 basename bash cat chgrp chmod chown chroot cksum cmp comm cp cut date dd df diff dirname du echo env expand
    expr false find flock fsfreeze getconf getent grep gzip head hostname id install ldd ln locale losetup ls mkdir mkfifo
    mkfs.ext4 mktemp mount mv nice nohup nproc nsenter od paste printenv printf prlimit pwd readlink realpath rm rmdir script
    sed seq setpriv setsid sh sha256sum sleep sort stat stty sync tac tail tar taskset tee test timeout touch tr true
    truncate tty umount uname uniq unshare wc which xargs yes";

/// `scripts/xtask` installs these.
const RUST: [&str; 4] = ["cargo", "rustc", "rustdoc", "rustup"];

/// A temporary directory with links to the base system's programs, Rust, and the tools of one purpose.
pub struct Isolated(TempDir);

impl Isolated {
    pub fn new(x: &Checkout, purpose: Purpose) -> Result<Self> {
        // Some tests run programs as another user, who may have no access to the checkout or to TMPDIR.
        let directory = tempfile::Builder::new().prefix("d-engine-programs-").tempdir_in("/tmp")?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        let tools = purpose.tools().into_iter().flat_map(|tool| tool.programs());
        for name in BASE_SYSTEM.split_whitespace().chain(RUST).chain(tools) {
            if let Some(program) = x.which(name) {
                x.link(program, directory.path().join(name))?;
            }
        }
        Ok(Self(directory))
    }

    /// The whole PATH of the tests.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

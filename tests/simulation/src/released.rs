//! The data directories of three members, as each release has left them: see `tests/released/README.md`.

use std::fmt;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

/// The recording of a release.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    commit: &'static str,
    archives: [&'static [u8]; 3],
}

macro_rules! release {
    ($commit:literal) => {
        Release { commit: $commit, archives: [release!($commit, 1), release!($commit, 2), release!($commit, 3)] }
    };
    ($commit:literal, $id:literal) => {
        include_bytes!(concat!("../../released/", $commit, "/peers/", $id, ".tar.gz"))
    };
}

pub(crate) const RELEASES: [Release; 9] = [
    release!("f600031"),
    release!("dd2df5d3"),
    release!("c2d6f1e9"),
    release!("795dfbb8"),
    release!("7b35e835"),
    release!("4c327bcb"),
    release!("28c08c4a"),
    release!("fa5d64f0"),
    release!("dea9cf16"),
];

impl Release {
    /// Makes `directory` the data directory of a member.
    pub(crate) fn unpack(self, id: u32, directory: &Path) {
        std::fs::create_dir(directory).expect("the directory can be made");
        let mut tar = Command::new("tar");
        let mut tar = tar.arg("-xzmC").arg(directory).stdin(Stdio::piped()).spawn().expect("tar can be started");
        tar.stdin.take().expect("it is piped").write_all(self.archives[id as usize - 1]).expect("tar reads");
        assert!(tar.wait().expect("tar ends").success(), "the recording of {self:?} cannot be unpacked");
    }
}

impl fmt::Debug for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.commit)
    }
}

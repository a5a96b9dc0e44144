//! The programs of an example, each with the example's own configuration of its node.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::cluster::free_loopback;
use crate::cluster::process::{Process, bound_to_this_thread};
use crate::wait;

/// Up to three programs in a directory of their own, which listen at the example's ports at a loopback address of their
/// own.
#[derive(Debug)]
pub struct Programs {
    binary: PathBuf,
    /// The loopback address.
    pub host: Ipv4Addr,
    directory: TempDir,
    /// The running programs, by the ids of their nodes.
    pub running: BTreeMap<u16, Process>,
    starts: u32,
}

impl Programs {
    /// Writes the configurations of the example in this folder to `n1.toml`, `n2.toml` and `n3.toml`, each followed by
    /// `more`. No program runs yet.
    ///
    /// # Panics
    /// When the files cannot be copied.
    #[must_use]
    pub fn prepared(example: &str, binary: &str, more: &str) -> Self {
        let (host, directory) = (free_loopback(3), tempfile::tempdir().expect("a directory"));
        for id in 1..=3 {
            let config = std::fs::read_to_string(format!("{example}/config/n{id}.toml")).expect("a configuration");
            let config = config.replace("127.0.0.1", &host.to_string()) + more;
            std::fs::write(directory.path().join(format!("n{id}.toml")), config).expect("a file is written");
        }
        Self { binary: binary.into(), host, directory, running: BTreeMap::new(), starts: 0 }
    }

    /// Where the programs run.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The address of a port of the example.
    #[must_use]
    pub fn address(&self, port: u16) -> SocketAddr {
        (self.host, port).into()
    }

    /// Starts the program of a node, with a log of its own.
    pub fn start(&mut self, id: u16, arguments: &[&str]) {
        let mut command = bound_to_this_thread(&self.binary);
        command.current_dir(&self.directory).args(arguments);
        self.starts += 1;
        let log = self.directory.path().join(format!("log{id}-{}", self.starts));
        self.running.insert(id, Process::start(command, &log));
    }

    /// Kills the program of a node.
    ///
    /// # Panics
    /// When it does not run.
    pub fn kill(&mut self, id: u16) {
        self.running.remove(&id).expect("it runs").kill();
    }

    /// Stops all programs with SIGTERM.
    ///
    /// # Panics
    /// When one exits with a failure status.
    pub async fn stop(&mut self) {
        for mut program in std::mem::take(&mut self.running).into_values() {
            assert!(program.stop(wait::TIMEOUT).await.success(), "{}", program.output());
        }
    }
}

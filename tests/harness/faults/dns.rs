//! Host names for the nodes of a cluster, and a DNS that can fail.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

/// The host name of a node.
#[must_use]
pub fn host_name(id: u32) -> String {
    format!("n{id}.test")
}

/// Replaces `/etc/hosts` and `/etc/resolv.conf` in this process's own mount namespace. The name server is on loopback,
/// where none listens.
#[derive(Debug)]
pub struct Dns {
    hosts: PathBuf,
    _directory: TempDir,
}

impl Dns {
    /// Starts without names. Call it inside [the namespaces](crate::cluster::network::enter), and before a private
    /// network replaces `/run`, because `/etc/resolv.conf` may be a link into it.
    ///
    /// # Panics
    /// Outside the namespaces, or if the files cannot be replaced.
    #[must_use]
    pub fn mount() -> Self {
        assert!(crate::cluster::network::entered(), "replacing files in /etc needs a mount namespace");
        let directory = tempfile::tempdir().expect("a temporary directory");
        for (name, content) in [("hosts", ""), ("resolv.conf", "nameserver 127.0.0.1\n")] {
            let (file, target) = (directory.path().join(name), format!("/etc/{name}"));
            std::fs::write(&file, content).expect("a temporary file can be written");
            let mounted = Command::new("mount").arg("--bind").arg(file).arg(&target).status();
            assert!(mounted.is_ok_and(|status| status.success()), "cannot replace {target}");
        }
        Self { hosts: directory.path().join("hosts"), _directory: directory }
    }

    /// Resolves the names of these nodes, and no others.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn publish(&self, nodes: impl IntoIterator<Item = (u32, IpAddr)>) {
        let lines = nodes.into_iter().map(|(id, ip)| format!("{ip} {}\n", host_name(id)));
        std::fs::write(&self.hosts, lines.collect::<Vec<_>>().concat()).expect("a temporary file can be written");
    }

    /// Makes every lookup fail.
    pub fn withdraw(&self) {
        self.publish([]);
    }
}

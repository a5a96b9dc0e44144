//! Restores a one-node cluster at its own address, under the clients that use it.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::Cluster;
use super::process::d_engine;

impl Cluster {
    /// Saves a backup, and returns its path.
    ///
    /// # Panics
    /// When that fails.
    #[must_use]
    pub fn back_up(&self) -> PathBuf {
        let backup = self.directory().join("backup.snapshot");
        run(Command::new(d_engine())
            .args(["snapshot", "save", "--endpoints", &self.addresses().join(",")])
            .arg(&backup));
        backup
    }

    /// Kills node 1, replaces its data with the backup, and waits until it is ready again.
    ///
    /// # Panics
    /// When that fails.
    pub async fn restore(&mut self, backup: &Path) {
        let node = self.node_mut(1);
        node.kill();
        node.lose_data();
        let mut restore = Command::new(d_engine());
        restore.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(node.data());
        run(restore.args(["--node-id", "1", "--address", &node.address.to_string()]));
        node.start();
        node.ready().await;
    }
}

fn run(command: &mut Command) {
    let output = command.output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{command:?}: {output:?}");
}

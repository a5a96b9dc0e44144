//! Three servers, configured by `d-engine init`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use d_engine_client::Client;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread, d_engine};
use d_engine_tests::cluster::{free_loopback, http};
use d_engine_tests::wait;
use tempfile::TempDir;

use crate::Result;

const PORTS: [u16; 3] = [9081, 9082, 9083];
const MONITORING_PORT_OFFSET: u16 = 100;

/// Within one phase, the log is purged beyond what a stopped member has.
const FREQUENT_SNAPSHOTS: &str =
    "[raft.snapshot]\nmax_log_entries_before_snapshot = 2000\nretained_log_entries = 100\n";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Security {
    PlainText,
    MutualTls,
}

pub(crate) struct Cluster {
    members: Vec<Process>,
    addresses: [SocketAddr; 3],
    environment: BTreeMap<String, String>,
    directory: TempDir,
}

impl Cluster {
    pub(crate) async fn start(security: Security) -> Result<Self> {
        let (directory, host) = (tempfile::tempdir()?, free_loopback(3));
        let addresses = PORTS.map(|port| SocketAddr::from((host, port)));
        let mut cluster = Self { members: Vec::new(), addresses, environment: BTreeMap::new(), directory };
        run(cluster.command().arg("init").args(addresses.map(|address| address.to_string())))?;

        let variables = fs::read_to_string(cluster.directory.path().join("cluster/admin/client.env"))?;
        let variables = variables.lines().filter_map(|line| line.split_once('='));
        let variables = variables.filter(|(name, _)| security == Security::MutualTls || !name.contains("_TLS_"));
        cluster.environment = variables.map(|(name, value)| (name.into(), value.trim_matches('\'').into())).collect();

        for index in 0..PORTS.len() {
            let path = cluster.member_file(index, "node.toml");
            let config = fs::read_to_string(&path)?;
            let tables = config.split("\n\n").filter(|it| security == Security::MutualTls || !it.starts_with("[tls]"));
            fs::write(path, tables.chain([FREQUENT_SNAPSHOTS]).collect::<Vec<_>>().join("\n\n"))?;
            cluster.members.push(cluster.launch(index));
        }
        let mut bootstrap = cluster.command();
        bootstrap.args(["member", "new-cluster", "--data-dir"]).arg(cluster.member_file(0, "data"));
        // It fails until the server has created its data directory.
        wait::until("the bootstrap", wait::TIMEOUT, || std::future::ready(run(&mut bootstrap).ok())).await;
        for index in 0..PORTS.len() {
            cluster.until_ready(index).await;
        }
        Ok(cluster)
    }

    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The variables with which a client reaches this cluster.
    pub(crate) fn environment(&self) -> &BTreeMap<String, String> {
        &self.environment
    }

    pub(crate) fn client(&self) -> Result<Client> {
        Ok(Client::builder().environment_from(self.environment.clone()).call_timeout(wait::TIMEOUT).build()?)
    }

    pub(crate) fn save_backup(&self) -> Result {
        run(self.command().args(["snapshot", "save", "backup"]))
    }

    pub(crate) fn member(&self, index: usize) -> &Process {
        &self.members[index]
    }

    pub(crate) async fn stop_member(&mut self, index: usize) -> Result {
        let member = &mut self.members[index];
        let status = member.stop(wait::TIMEOUT).await;
        if status.success() {
            Ok(())
        } else {
            Err(format!("a server ended with {status}:\n{}", member.output()).into())
        }
    }

    pub(crate) async fn restart_member(&mut self, index: usize) {
        self.members[index] = self.launch(index);
        self.until_ready(index).await;
    }

    pub(crate) async fn stop(mut self) -> Result {
        for index in 0..PORTS.len() {
            self.stop_member(index).await?;
        }
        Ok(())
    }

    fn launch(&self, index: usize) -> Process {
        let mut command = bound_to_this_thread(&d_engine());
        command.args(["server", "--config"]).arg(self.member_file(index, "node.toml"));
        Process::start(command, &self.member_file(index, "server.log"))
    }

    async fn until_ready(&self, index: usize) {
        let address = SocketAddr::new(self.addresses[index].ip(), PORTS[index] + MONITORING_PORT_OFFSET);
        let is_ready = || async { matches!(http::get(address, "/ready").await, Ok((200, _))).then_some(()) };
        wait::until("a server to be ready", wait::TIMEOUT, is_ready).await;
    }

    /// `d-engine`, as a client of this cluster and of no other.
    fn command(&self) -> Command {
        let mut command = Command::new(d_engine());
        command.current_dir(&self.directory).envs(&self.environment);
        command
    }

    fn member_file(&self, index: usize, name: &str) -> PathBuf {
        self.directory.path().join(format!("cluster/n{}/{name}", index + 1))
    }
}

pub(crate) fn run(command: &mut Command) -> Result {
    let output = command.output()?;
    let failure = || format!("{command:?} ended with {}:\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    if output.status.success() { Ok(()) } else { Err(failure().into()) }
}

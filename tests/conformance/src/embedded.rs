//! The embedded column: each driver embeds a learner of the scenario's cluster, and uses `engine.connect()`.
//!
//! A learner never leads, so every write is forwarded, and the runner can still depose and kill the leader.

use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};

use d_engine_client::Client;
use d_engine_tests::cluster::Cluster;
use d_engine_tests::wait;

use crate::scenario::{Act, Kind, Scenario};

/// The port and the node ID of the first learner.
const FIRST: u16 = 12_000;

/// Whether a scenario applies to an embedded client, which has no connections, and whose reads do not reach the fault
/// points of the servers.
#[must_use]
pub fn applies(scenario: &Scenario) -> bool {
    let needs_network = |act: &Act| match act {
        Act::ProxyFault(_) | Act::Cut(_) | Act::Unreachable(_) => true,
        Act::Open(open) => !open.nodes.is_empty() || open.only_endpoints,
        // A fault that outlasts its scenario: a forwarded write passes no proxy, and may arrive after it is disarmed.
        Act::Fault(fault) => fault.at.ends_with("/Get") || fault.times >= 100,
        Act::Arrived(methods) => methods.contains_key("Get"),
        _ => false,
    };
    matches!(scenario.cluster, Kind::Three | Kind::Narrow)
        && !scenario.steps.iter().any(|step| needs_network(&step.act))
}

/// The learners of one cluster.
#[derive(Debug, Default)]
pub struct Learners {
    /// How many configurations were written. A driver uses only the first one that it gets.
    configured: AtomicU16,
}

impl Learners {
    /// Writes the configuration of another learner, with `extra` TOML at the end, and returns its path.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn configure(&self, cluster: &Cluster, extra: &str) -> Result<PathBuf, String> {
        let id = FIRST + self.configured.fetch_add(1, Ordering::Relaxed);
        let voter = |(id, address): (u32, SocketAddr)| format!("{{ id = {id}, address = \"{address}\" }}, ");
        let voters: String = cluster.members().into_iter().map(voter).collect();
        let (address, data) = (address_of(cluster, id), cluster.directory().join(format!("learner-{id}")));
        let text = format!(
            "[cluster]\nnode_id = {id}\ndb_root_dir = {data:?}\n\
             initial_cluster = [{voters}{{ id = {id}, address = \"{address}\", role = \"learner\" }}]\n{extra}"
        );
        let path = data.with_extension("toml");
        std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(path)
    }

    /// Waits until every running learner has applied the log up to `index`.
    pub async fn wait_until_applied(&self, cluster: &Cluster, client: &Client, index: u64) {
        let configured = self.configured.load(Ordering::Relaxed);
        for address in (FIRST..FIRST + configured).map(|id| address_of(cluster, id)) {
            wait::until("a learner to catch up", wait::TIMEOUT, || async {
                if TcpStream::connect(address).is_err() {
                    return Some(());
                }
                let status = client.status(&address.to_string()).await.ok()?;
                (status.applied_index.get() >= index).then_some(())
            })
            .await;
        }
    }
}

fn address_of(cluster: &Cluster, id: u16) -> SocketAddr {
    SocketAddr::new(cluster.nodes()[0].address.ip(), id)
}

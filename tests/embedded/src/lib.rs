//! Engines embedded in the test's own process.
//!
//! This package has all test support that links the server. The tests of `d-engine-tests` only run its binary, so they
//! are not built again after an edit to the server.

use std::path::PathBuf;

use d_engine::prelude::{EmbeddedClient, EmbeddedEngine};
use d_engine_tests::cluster::{GRPC_PORT, LONG_LEASE, free_loopback};
use d_engine_tests::wait;
use tempfile::TempDir;

/// Embedded engines of one cluster, all in this process, in directories of their own.
#[derive(Debug)]
pub struct Fleet {
    engines: Vec<EmbeddedEngine>,
    directory: TempDir,
    ids: u32,
}

impl Fleet {
    /// One engine without a port.
    pub async fn alone() -> Self {
        Self::of(1).await
    }

    /// This many engines, ready.
    ///
    /// # Panics
    /// When one does not start.
    pub async fn of(ids: u32) -> Self {
        let mut fleet = Self::prepared(ids);
        for id in 1..=ids {
            fleet.start(id).await;
        }
        for engine in &fleet.engines {
            engine.wait_ready(wait::TIMEOUT).await.expect("a leader");
        }
        fleet
    }

    /// Configurations for this many engines; none is started yet.
    ///
    /// # Panics
    /// When they cannot be written.
    #[must_use]
    pub fn prepared(ids: u32) -> Self {
        let directory = tempfile::Builder::new().prefix("d-engine-embedded-").tempdir().expect("a directory");
        let host = free_loopback(ids);
        let address = |id: u32| format!("{host}:{}", u32::from(GRPC_PORT) + id);
        let members: Vec<String> =
            (1..=ids).map(|id| format!("{{ id = {id}, address = \"{}\" }}", address(id))).collect();
        for id in 1..=ids {
            // `[cluster]` comes last, so that tests can append its keys.
            let mut text = format!("{LONG_LEASE}[network]\ncall_timeout_ms = 60000\n[cluster]\nnode_id = {id}\n");
            if ids > 1 {
                let members = members.join(", ");
                text += &format!("initial_cluster = [{members}]\napplication_address = \"app-{id}:80\"\n");
            }
            let data = directory.path().join(format!("data-{id}"));
            text += &format!("db_root_dir = {data:?}\n");
            std::fs::write(directory.path().join(format!("n{id}.toml")), text).expect("a configuration");
        }
        Self { engines: Vec::new(), directory, ids }
    }

    /// Starts an engine; does not wait until it is ready.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn start(&mut self, id: u32) -> EmbeddedEngine {
        let engine = EmbeddedEngine::start_with(self.config(id)).await.expect("the engine starts");
        self.engines.push(engine.clone());
        engine
    }

    /// The configuration of an engine, named without `.toml`.
    #[must_use]
    pub fn config(&self, id: u32) -> PathBuf {
        assert!((1..=self.ids).contains(&id), "no engine {id}");
        self.directory.path().join(format!("n{id}"))
    }

    /// The engine that leads, once all agree on one.
    ///
    /// # Panics
    /// When there is none.
    pub async fn leader(&self) -> EmbeddedEngine {
        wait::until("one leader", wait::TIMEOUT, || async {
            let first = self.engines.first()?.leader_info()?;
            let agreed = self.engines.iter().all(|engine| engine.leader_info() == Some(first));
            let leader = self.engines.iter().find(|engine| engine.node_id() == first.leader_id)?;
            (agreed && leader.is_leader()).then(|| leader.clone())
        })
        .await
    }

    /// An engine that does not lead.
    ///
    /// # Panics
    /// When all do.
    pub async fn follower(&self) -> EmbeddedEngine {
        let leader = self.leader().await.node_id();
        self.engines.iter().find(|engine| engine.node_id() != leader).expect("a follower").clone()
    }

    /// The engines that were started.
    #[must_use]
    pub fn engines(&self) -> &[EmbeddedEngine] {
        &self.engines
    }

    /// Stops all engines.
    ///
    /// # Panics
    /// When one does not end well.
    pub async fn stop(self) {
        for engine in &self.engines {
            engine.stop().await.expect("it ends well");
        }
    }
}

/// Waits until the client's node has `value` under `key`.
pub async fn shows(client: &EmbeddedClient, key: &str, value: &str) {
    let what = format!("{key} to hold {value}");
    wait::until(&what, wait::TIMEOUT, || async {
        let found = client.get_eventual(key).await.ok()??;
        (found == value).then_some(())
    })
    .await;
}

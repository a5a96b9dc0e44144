//! One engine in this process, alone or with two more in other processes.

use std::path::Path;
use std::time::{Duration, Instant};

use d_engine::prelude::EmbeddedEngine;
use d_engine::server::config::PersistenceStrategy;
use d_engine_embedded_tests::Fleet;
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::wait::TIMEOUT;

/// How many groups may be started until this process leads one; nearly always the first is enough.
const ATTEMPTS: u32 = 10;

/// An engine that leads, and the processes of its peers.
pub(super) struct Group {
    engine: EmbeddedEngine,
    fleet: Fleet,
    peers: Vec<Process>,
    time_to_ready: Duration,
}

impl Group {
    /// Starts this many processes, this one included, in empty directories. Must be called from a thread that lives as
    /// long as the group.
    pub(super) async fn start(processes: u32, strategy: PersistenceStrategy) -> Self {
        Self::start_with(processes, strategy, false).await
    }

    /// Like [`start`](Self::start), but a single node has a port too.
    pub(super) async fn start_listening(processes: u32, strategy: PersistenceStrategy) -> Self {
        Self::start_with(processes, strategy, true).await
    }

    async fn start_with(processes: u32, strategy: PersistenceStrategy, listens: bool) -> Self {
        let mut group = Self::try_start(processes, strategy, listens).await;
        for _ in 1..ATTEMPTS {
            if group.engine.is_leader() {
                break;
            }
            group.stop().await;
            group = Self::try_start(processes, strategy, listens).await;
        }
        assert!(group.engine.is_leader(), "this process has not become the leader in {ATTEMPTS} attempts");
        group
    }

    async fn try_start(processes: u32, strategy: PersistenceStrategy, listens: bool) -> Self {
        let mut fleet = Fleet::prepared(processes);
        for id in 1..=processes {
            let path = fleet.config(id).with_extension("toml");
            let text = std::fs::read_to_string(&path).expect("a configuration");
            let port = if listens && processes == 1 { "listen_address = \"127.0.0.1:0\"\n" } else { "" };
            let text = format!("{text}{port}[raft.persistence]\nstrategy = \"{strategy:?}\"\n");
            std::fs::write(&path, text).expect("a configuration");
        }
        let began = Instant::now();
        let program = std::env::current_exe().expect("a running program has a path");
        let peers = (2..=processes).map(|id| start_peer(&program, &fleet, id)).collect();
        let engine = fleet.start(1).await;
        engine.wait_ready(TIMEOUT).await.expect("a leader");
        Self { engine, fleet, peers, time_to_ready: began.elapsed() }
    }

    pub(super) fn leader(&self) -> &EmbeddedEngine {
        &self.engine
    }

    /// From the start of the first process until the engine in this one was ready.
    pub(super) fn time_to_ready(&self) -> Duration {
        self.time_to_ready
    }

    /// The ids of the other processes.
    pub(super) fn peers(&self) -> impl Iterator<Item = u32> {
        self.peers.iter().map(Process::id)
    }

    pub(super) async fn stop(self) {
        self.fleet.stop().await;
        // Their data is not needed any more.
        drop(self.peers);
    }
}

fn start_peer(program: &Path, fleet: &Fleet, id: u32) -> Process {
    let mut command = bound_to_this_thread(program);
    let config = fleet.config(id);
    command.arg("embedded-peer").arg("--config").arg(&config);
    Process::start(command, &config.with_extension("log"))
}

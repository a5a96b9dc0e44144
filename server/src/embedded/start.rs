//! Starts an embedded engine.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::engine::Inner;
use super::engine_task::EngineTask;
use super::leader::LeaderPublisher;
use super::open_engines::OpenEngine;
use super::runtime::NodeRuntime;
use super::{EmbeddedClient, EmbeddedEngine, EmbeddedError, InProcessEndpoint};
use crate::config::RaftNodeConfig;
use crate::consensus::StartError;
use crate::node::{NodeBuilder, NodeError, StateMachineHandle, StorageHandle};

/// The default of `runtime.worker_threads` for an engine that gets its own runtime.
const WORKER_THREADS: usize = 2;

impl EmbeddedEngine {
    /// Starts a node, configured by the file named in the environment variable `CONFIG_PATH` and by the variables that
    /// begin with `D_ENGINE__`. Without either, it starts a single-node cluster that stores its data in `./db` under
    /// the working directory, opens no port, and is ready within a few milliseconds.
    ///
    /// # Errors
    /// [`EmbeddedError::Config`] if the configuration is invalid; [`EmbeddedError::Node`] if the node cannot start.
    pub async fn start() -> Result<Self, EmbeddedError> {
        Self::launch_built_in(RaftNodeConfig::new()?).await
    }

    /// Starts a single-node cluster that stores its data under `data_dir`, which is created if it does not exist. It
    /// reads no configuration file or environment variable and opens no port, so several such engines can run in one
    /// process, for example in tests.
    ///
    /// ```
    /// use d_engine_server::embedded::EmbeddedEngine;
    /// use std::time::Duration;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let directory = tempfile::tempdir()?;
    /// let engine = EmbeddedEngine::start_in(directory.path()).await?;
    /// engine.wait_ready(Duration::from_secs(5)).await?;
    /// engine.client().put("greeting", "hello").await?;
    /// engine.stop().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`EmbeddedError::Node`] if the node cannot start.
    pub async fn start_in(data_dir: impl AsRef<Path>) -> Result<Self, EmbeddedError> {
        Self::launch_built_in(RaftNodeConfig::dev(data_dir.as_ref())).await
    }

    /// Starts a node like [`start`](Self::start), with an additional configuration file. Its settings override those in
    /// `CONFIG_PATH`, and environment variables override both. The `.toml` extension may be omitted. A `CONFIG_PATH`
    /// with none of d-engine's sections is taken for the application's own, and ignored with a warning.
    ///
    /// The node serves gRPC to its peers and to remote clients if the configuration sets `cluster.listen_address` or
    /// lists more than one member.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_with(path: impl AsRef<Path>) -> Result<Self, EmbeddedError> {
        Self::launch_built_in(RaftNodeConfig::load_for_embedded_engine(path.as_ref())?).await
    }

    /// Starts a node with a configuration that the application has built, for example from its own flags. The node
    /// serves gRPC under the same conditions as with [`start_with`](Self::start_with).
    ///
    /// ```
    /// use d_engine_server::config::RaftNodeConfig;
    /// use d_engine_server::embedded::EmbeddedEngine;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let (node_id, data_dir) = (7, directory.path());
    /// let mut config = RaftNodeConfig::new()?;
    /// config.cluster.node_id = node_id;
    /// config.cluster.db_root_dir = data_dir.join("engine");
    /// let engine = EmbeddedEngine::start_configured(config).await?;
    /// assert_eq!(engine.node_id(), node_id);
    /// # engine.stop().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_configured(config: RaftNodeConfig) -> Result<Self, EmbeddedError> {
        Self::launch_built_in(config).await
    }

    /// Starts a node with a custom storage engine and state machine; either may be wrapped in an [`Arc`]. With a path,
    /// the configuration is loaded as in [`start_with`](Self::start_with); without one, as in [`start`](Self::start).
    ///
    /// With a state machine other than the key-value store, the client supports only
    /// [`propose`](EmbeddedClient::propose) and [`query`](EmbeddedClient::query), and the gRPC port serves only peers
    /// and operators.
    ///
    /// The node still keeps its snapshots in `cluster.db_root_dir`, so each engine needs its own.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_custom(
        storage: impl Into<StorageHandle>,
        state_machine: impl Into<StateMachineHandle>,
        path: Option<&str>,
    ) -> Result<Self, EmbeddedError> {
        let config = match path {
            Some(path) => RaftNodeConfig::load_for_embedded_engine(path.as_ref())?,
            None => RaftNodeConfig::new()?,
        };
        Self::launch(config, Some(storage.into()), Some(state_machine.into())).await
    }

    /// Starts a node with a state machine that has its own storage, and which may be wrapped in an [`Arc`]. For state
    /// in memory, use [`Replica::start`](super::Replica::start).
    ///
    /// It reads no configuration file or environment variable, and keeps the log and the snapshots in
    /// `cluster.db_root_dir`. The node runs on its own threads: two, unless `runtime.worker_threads` is set.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_machine(
        mut config: RaftNodeConfig,
        state_machine: impl Into<StateMachineHandle>,
    ) -> Result<Self, EmbeddedError> {
        config.runtime.worker_threads.get_or_insert(WORKER_THREADS);
        let built_in_storage = None;
        Self::launch(config, built_in_storage, Some(state_machine.into())).await
    }

    async fn launch_built_in(config: RaftNodeConfig) -> Result<Self, EmbeddedError> {
        let (storage, state_machine) = (None, None);
        Self::launch(config, storage, state_machine).await
    }

    /// Starts a node. For `storage` and `state_machine`, `None` selects the built-in component.
    pub(super) async fn launch(
        config: RaftNodeConfig,
        storage: Option<StorageHandle>,
        state_machine: Option<StateMachineHandle>,
    ) -> Result<Self, EmbeddedError> {
        let opens_grpc_port = config.embedded_opens_grpc_port();
        let warnings = unused_key_warnings(&config, opens_grpc_port, storage.is_some());
        let mut config = config.validate()?;
        config.warnings.extend(warnings);
        let (node_id, call_timeout) = (config.cluster.node_id, config.network.call_timeout);
        // Without a port, the node has no peers that could miss its heartbeats.
        let worker_threads = config.runtime.worker_threads.unwrap_or(if opens_grpc_port { WORKER_THREADS } else { 0 });
        let runtime = NodeRuntime::new(worker_threads).map_err(|error| {
            // `StartError::Raft` carries a free-form message, so it also serves for errors outside Raft.
            NodeError::from(StartError::Raft(format!("cannot start the engine's runtime: {error}")))
        })?;
        let (stopping, stop_requested) = watch::channel(false);
        let (exit_sender, ended) = watch::channel(None);
        let original_config = config.clone();
        let mut builder = NodeBuilder::new(config);
        if let Some(storage) = storage {
            builder = builder.storage_engine(storage);
        }
        if let Some(state_machine) = state_machine {
            builder = builder.state_machine(state_machine);
        }
        let shutdown_guard = builder.shutdown_guard();
        let (directory, released) = (original_config.cluster.db_root_dir.clone(), shutdown_guard.subscribe());
        let registration = OpenEngine {
            directory,
            stop_requested: stop_requested.clone(),
            ended: ended.clone(),
            released: released.clone(),
        };
        // An earlier engine of this process may still be shutting down in the same directory.
        registration.register_and_wait_for_directory().await;
        // The node starts in a task of its own. If the caller drops this future, the start still completes, and the
        // node then stops.
        let (start_sender, started) = oneshot::channel();
        let handle = runtime.handle().clone();
        handle.spawn(async move {
            let _shutdown_guard = shutdown_guard;
            let node = match builder.start_with_optional_port(opens_grpc_port).await {
                Ok(node) => node,
                Err(error) => {
                    tracing::error!("the embedded engine failed to start: {}", error.explain(&original_config));
                    return drop(start_sender.send(Err(error)));
                }
            };
            let client = Arc::new(EmbeddedClient::new(node.request_engine().clone(), call_timeout));
            let consensus = node.request_engine().consensus();
            let addresses = (node.listen_address(), node.monitoring_address());
            let stopped = CancellationToken::new();
            let (publisher, leader) = match LeaderPublisher::start(consensus.clone(), stopped.clone()) {
                Ok(started) => started,
                Err(error) => {
                    node.stop().await;
                    return drop(
                        start_sender.send(Err(StartError::Raft(format!("cannot start a thread: {error}")).into())),
                    );
                }
            };
            let watchers = (leader, consensus.membership_changes());
            let endpoint =
                Arc::new(InProcessEndpoint::new(client.clone(), call_timeout, stopped.clone(), runtime.clone()));
            let task = EngineTask::new(client.clone(), stopped.clone(), publisher, exit_sender);
            // If the receiver is gone, the sender of `stop_requested` is gone too, and the node stops.
            let _ = start_sender.send(Ok((client, endpoint, stopped, watchers, addresses)));
            task.run(node, stop_requested).await;
        });
        let (client, endpoint, stopped, (leader, membership), (listen_address, monitoring_address)) =
            started.await.unwrap_or(Err(NodeError::Panicked { what: "node startup" }))?;
        let inner = Inner {
            node_id,
            listen_address,
            monitoring_address,
            client,
            endpoint,
            runtime: handle,
            leader,
            membership,
            stopping,
            stopped,
            ended,
            released,
        };
        Ok(Self { inner: Arc::new(inner) })
    }
}

/// A warning for each configuration key that is set and has no effect in an embedded engine.
fn unused_key_warnings(config: &RaftNodeConfig, opens_grpc_port: bool, has_custom_storage: bool) -> Vec<String> {
    let no_port = "this node does not listen on a port: set cluster.listen_address";
    let unused = [
        (
            config.cluster.log_dir.is_some(),
            "cluster.log_dir",
            "the application's tracing subscriber decides where logs go",
        ),
        (config.cluster.advertise_address.is_some() && !opens_grpc_port, "cluster.advertise_address", no_port),
        (config.tls.is_on() && !opens_grpc_port, "[tls]", no_port),
        (
            config.raft.persistence.engine.is_some() && has_custom_storage,
            "raft.persistence.engine",
            "the application provides its own storage engine",
        ),
    ];
    let set = unused.into_iter().filter(|(is_set, ..)| *is_set);
    set.map(|(_, key, reason)| format!("{key} has no effect in this embedded engine: {reason}")).collect()
}

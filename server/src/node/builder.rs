//! Builds a node from the application's own components: storage engine, state machine and shutdown signal.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use super::{Components, Node, NodeError, ShutdownGuard, StateMachineKind, self_replacement};
use crate::config::RaftNodeConfig;
use crate::state_machine::StateMachine;
use crate::state_machine::kv::KvStateMachine;
use crate::storage::StorageEngine;

/// A storage engine to run a node on: any [`StorageEngine`], or an [`Arc`] of one.
pub struct StorageHandle(pub(super) Arc<dyn StorageEngine>);

impl<T: StorageEngine> From<T> for StorageHandle {
    fn from(storage: T) -> Self {
        Self(Arc::new(storage))
    }
}

impl<T: StorageEngine> From<Arc<T>> for StorageHandle {
    fn from(storage: Arc<T>) -> Self {
        Self(storage)
    }
}

/// A state machine to run a node with: any [`StateMachine`], or an [`Arc`] of one. With the key-value store, the node
/// has all features. With a custom state machine, it offers replication, `propose`, `query` and the administrative API.
pub struct StateMachineHandle(pub(super) StateMachineKind);

impl<T: StateMachine> From<T> for StateMachineHandle {
    fn from(state_machine: T) -> Self {
        Arc::new(state_machine).into()
    }
}

impl<T: StateMachine> From<Arc<T>> for StateMachineHandle {
    fn from(state_machine: Arc<T>) -> Self {
        let any: Arc<dyn Any + Send + Sync> = state_machine.clone();
        Self(match any.downcast::<KvStateMachine>() {
            Ok(kv) => StateMachineKind::Kv(kv),
            Err(_) => StateMachineKind::Custom(state_machine),
        })
    }
}

/// Builds a node that serves a gRPC port, either as a standalone server or as part of a larger application.
///
/// ```
/// use d_engine_server::config::RaftNodeConfig;
/// use d_engine_server::node::NodeBuilder;
/// use d_engine_server::state_machine::kv::KvStateMachine;
/// use d_engine_server::storage::RocksDBStorageEngine;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = std::env::temp_dir().join(format!("d-engine-builder-{}", std::process::id()));
/// # let mut config = RaftNodeConfig::dev(&directory);
/// # config.cluster.listen_address = Some("127.0.0.1:9871".into());
/// # /*
/// let config = RaftNodeConfig::new()?.with_override_config("config/n1")?;
/// # */
/// let config = config.validate()?;
/// let (stop, stopped) = tokio::sync::watch::channel(());
/// let node = NodeBuilder::init(config, stopped)
///     .storage_engine(RocksDBStorageEngine::new(directory.join("log"))?)
///     .state_machine(KvStateMachine::new(directory.join("state"))?)
///     .start()
///     .await?;
/// # stop.send(())?;
/// node.run().await?;
/// # std::fs::remove_dir_all(directory)?;
/// # Ok(()) }
/// ```
pub struct NodeBuilder {
    config: RaftNodeConfig,
    components: Components,
    /// Completes when the application asks the node to stop. Only [`init`](Self::init) sets it.
    stop_requested: Option<futures_util::future::BoxFuture<'static, ()>>,
}

impl NodeBuilder {
    /// A node with a validated configuration. By default it keeps the key-value store in RocksDB and the log
    /// as `raft.persistence.engine` says, below `cluster.db_root_dir`. Relative paths are resolved here, once.
    #[must_use]
    pub fn new(mut config: RaftNodeConfig) -> Self {
        config.make_paths_absolute();
        Self { config, components: Components::default(), stop_requested: None }
    }

    /// As [`new`](Self::new), with the signal for [`Node::run`]: the node stops when something is sent, or when the
    /// sender is dropped.
    #[must_use]
    pub fn init<T: Send + Sync + 'static>(config: RaftNodeConfig, mut shutdown: watch::Receiver<T>) -> Self {
        let stop_requested = async move {
            let _ = shutdown.changed().await;
        };
        Self { stop_requested: Some(Box::pin(stop_requested)), ..Self::new(config) }
    }

    /// Sets the storage engine for the Raft log, the vote, and the node's identity (node ID, incarnation and
    /// cluster ID).
    #[must_use]
    pub fn storage_engine(mut self, storage: impl Into<StorageHandle>) -> Self {
        self.components.storage = Some(storage.into());
        self
    }

    /// Sets the state machine that committed entries are applied to.
    #[must_use]
    pub fn state_machine(mut self, state_machine: impl Into<StateMachineHandle>) -> Self {
        self.components.state_machine = Some(state_machine.into());
        self
    }

    pub(crate) fn shutdown_guard(&self) -> ShutdownGuard {
        self.components.shutdown_guard.clone()
    }

    /// Starts the node: it serves its port and takes part in its cluster when this returns.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start(self) -> Result<Node, NodeError> {
        let opens_grpc_port = true;
        self.start_with_optional_port(opens_grpc_port).await
    }

    pub(crate) async fn start_with_optional_port(self, opens_grpc_port: bool) -> Result<Node, NodeError> {
        // Only with the built-in components is all data in the data directory, where it can be quarantined.
        let mut node = match self.components.are_built_in() {
            true => {
                self_replacement::start_or_quarantine(self.config, self.components.shutdown_guard, opens_grpc_port)
                    .await?
            }
            false => Node::assemble(self.config, self.components, opens_grpc_port).await?,
        };
        if let Some(stop_requested) = self.stop_requested {
            node.stop_requested = stop_requested;
        }
        Ok(node)
    }
}

impl fmt::Debug for StorageHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StorageHandle").finish_non_exhaustive()
    }
}

impl fmt::Debug for StateMachineHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateMachineHandle").finish_non_exhaustive()
    }
}

impl fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder").field("config", &self.config).finish_non_exhaustive()
    }
}

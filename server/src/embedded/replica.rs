//! An embedded node that replicates a [`Machine`], with typed commands and reads.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{Consistency, Outcome};
use tokio::task::JoinSet;

use super::{EmbeddedEngine, EmbeddedError, LocalClientError};
use crate::config::RaftNodeConfig;
use crate::engine::{EngineError, ReadPolicy, Submitter};
use crate::node::{NodeError, Restore};
use crate::state_machine::Machine;
use crate::state_machine::typed::{Adapter, codec};
use crate::work::deliver;

/// A node in this process that replicates a [`Machine`]. Commands and reads work on every member. Clones share the node.
///
/// ```
/// use d_engine_server::config::RaftNodeConfig;
/// use d_engine_server::embedded::Replica;
/// use d_engine_server::state_machine::{Context, Machine};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Counter {
///     total: u64,
/// }
///
/// impl Machine for Counter {
///     const NAME: &'static str = "counter";
///     type Command = u64;
///     type Response = u64;
///
///     fn apply(&mut self, amount: u64, _: &Context) -> u64 {
///         self.total = self.total.saturating_add(amount);
///         self.total
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// let replica = Replica::start(RaftNodeConfig::dev(directory.path()), Counter::default()).await?;
/// assert_eq!(replica.execute(5).await?, 5);
/// assert_eq!(replica.read(|counter| counter.total).await?, 5);
/// replica.engine().stop().await?;
/// # Ok(()) }
/// ```
pub struct Replica<M> {
    engine: EmbeddedEngine,
    adapter: Arc<Adapter<M>>,
    submitter: Arc<Submitter>,
}

impl<M: Machine> Replica<M> {
    /// Starts a node, as [`EmbeddedEngine::start_machine`] does. It does not wait for a leader; requests do.
    ///
    /// `machine` is the state before the first command, and must be the same on every member and at every start. The node
    /// brings it up to date from its snapshot and log.
    ///
    /// # Errors
    /// [`EmbeddedError::Config`] if the configuration is invalid; [`EmbeddedError::Node`] if the node cannot start.
    pub async fn start(config: RaftNodeConfig, machine: M) -> Result<Self, EmbeddedError> {
        let reads = &config.raft.read_consistency;
        let policy =
            ReadPolicy { default: reads.default_policy.into(), allow_client_override: reads.allow_client_override };
        let adapter = Arc::new(Adapter::new(machine));
        let engine = EmbeddedEngine::start_machine(config, adapter.clone()).await?;
        let Ok(consensus) = engine.consensus() else {
            return Err(engine.stop().await.err().unwrap_or(EmbeddedError::Stopped));
        };
        engine.client().reject_untyped_requests();
        let (submitter, client) = (Arc::new(Submitter::new(consensus, policy)), Arc::downgrade(&engine.client()));
        submitter.serve_forwarded::<M>(move || Some(client.upgrade()?.door().ok()?.consensus().clone()));
        Ok(Self { engine, adapter, submitter })
    }

    /// Creates the data directory of a new cluster from a backup or a surviving member: see [`Restore`]. Then call
    /// [`start`](Self::start) with the same arguments.
    ///
    /// # Errors
    /// As [`Restore::run`].
    pub async fn restore(source: Restore, config: RaftNodeConfig, machine: M) -> Result<(), EmbeddedError> {
        let restored = crate::work::spawn_blocking(move || source.run(config, Adapter::new(machine))).await;
        Ok(restored.unwrap_or(Err(NodeError::Panicked { what: "the restore" }))?)
    }

    /// Replicates a command and returns the response of [`Machine::apply`]. It forwards the command to the leader and
    /// retries it for up to `network.call_timeout_ms`, and the command is applied once. Within that timeout it also waits
    /// until this node has applied the command. If the future is dropped, the command may still be applied.
    ///
    /// # Errors
    /// [`LocalClientError::outcome`] tells whether the command was applied. Calling `execute` again makes a new command,
    /// which is safe only after [`Outcome::NotApplied`].
    pub async fn execute(&self, command: M::Command) -> Result<M::Response, LocalClientError> {
        let encoded = Self::encode(command);
        let response = deliver(self.submit(encoded).await).await?;
        codec::read(&response[..]).map_err(|error| {
            let message = match response.is_empty() {
                true => "the command was applied, but its response cannot be encoded: see the log".to_owned(),
                false => format!("the command was applied, but its response cannot be decoded: {error}"),
            };
            LocalClientError::Engine(EngineError::of(ErrorCode::Internal, Outcome::Applied, message))
        })
    }

    /// Also decodes the command: one that cannot be decoded would stop every member.
    fn encode(command: M::Command) -> io::Result<Bytes> {
        let encoded = codec::encode(&command)?;
        codec::read_strictly::<M::Command>(&encoded[..])?;
        Ok(encoded.into())
    }

    async fn submit(&self, command: io::Result<Bytes>) -> Result<Bytes, LocalClientError> {
        let client = self.engine.client();
        let (door, deadline) = (client.door()?, client.deadline());
        let command = command.map_err(|error| {
            let message = format!("the command cannot be encoded and decoded again: {error}");
            LocalClientError::Engine(EngineError::of(ErrorCode::InvalidArgument, Outcome::NotApplied, message))
        })?;
        let (submitter, adapter) = (self.submitter.clone(), self.adapter.clone());
        let submitted = async move {
            let reply = submitter.submit(command, deadline).await?;
            // The command has succeeded even if this node never applies it.
            let _ = submitter.wait(adapter.until_applied(reply.index), deadline).await;
            Ok(reply.response)
        };
        // On the node's threads, because all commands share the session and the connection that this one may open.
        // Dropping the set ends the task.
        let mut task = JoinSet::new();
        task.spawn_on(submitted, self.engine.runtime());
        let result = task.join_next().await.and_then(Result::ok).unwrap_or(Err(EngineError::Stopped));
        result.map_err(|error| client.explain(error, &door))
    }

    /// Calls `read` with this node's state, on the caller's thread. Commands wait meanwhile, so keep it short.
    ///
    /// The read is linearizable, also on a follower, unless `raft.read_consistency.default_policy` says otherwise.
    ///
    /// # Errors
    /// If no quorum confirms the read within `network.call_timeout_ms`, or the node has stopped.
    pub async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, LocalClientError> {
        self.read_with(Consistency::Unspecified, read).await
    }

    /// Like [`read`](Self::read), with the given consistency. An eventual read needs no quorum. A follower serves a lease
    /// read as a linearizable one.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn read_with<T>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&M) -> T,
    ) -> Result<T, LocalClientError> {
        let result = async {
            let client = self.engine.client();
            let (door, deadline) = (client.door()?, client.deadline());
            let explain = |error| client.explain(error, &door);
            self.submitter.confirm_read(consistency, deadline).await.map_err(explain)?;
            self.submitter.wait(self.adapter.read(read), deadline).await.map_err(explain)
        };
        deliver(result.await).await
    }

    /// Returns the node, to [stop](EmbeddedEngine::stop) it, to learn of its [failure](EmbeddedEngine::ended), or to follow
    /// its readiness, leadership and membership.
    #[must_use]
    pub fn engine(&self) -> &EmbeddedEngine {
        &self.engine
    }
}

impl<M> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self { engine: self.engine.clone(), adapter: self.adapter.clone(), submitter: self.submitter.clone() }
    }
}

impl<M> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("engine", &self.engine).finish_non_exhaustive()
    }
}

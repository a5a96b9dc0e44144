//! An embedded node that replicates a [`Machine`], the application's own state machine, with typed commands and reads.

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::sync::Arc;

use d_engine_proto::ErrorCode;
use d_engine_proto::v1::{Consistency, Outcome};
use futures_util::{FutureExt, Stream, stream};
use tokio::task::JoinSet;

use super::{EmbeddedEngine, EmbeddedError, Leader, LocalClientError};
use crate::config::RaftNodeConfig;
use crate::engine::{Deadline, EngineError, LeaderTasks, ReadPolicy, Submission, Submitter};
use crate::limits::FORWARD_RETRY_PAUSE;
use crate::node::{NodeError, Restore};
use crate::state_machine::Machine;
use crate::state_machine::typed::{MachineAdapter, codec};
use crate::work::return_after_yield;

/// A node in this process that replicates a [`Machine`]. Commands and reads work on every member. Clones share the
/// node.
///
/// Only [`start`](Self::start) and [`restore`](Self::restore) need a Tokio runtime. Any executor can run the other
/// methods.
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
    adapter: Arc<MachineAdapter<M>>,
    submitter: Arc<Submitter>,
}

impl<M: Machine> Replica<M> {
    /// Starts a node, as [`EmbeddedEngine::start_machine`] does. It does not wait for a leader; requests do.
    ///
    /// `machine` is the state before the first command, and must be the same on every member and at every start. The
    /// node brings it up to date from its snapshot and log.
    ///
    /// # Errors
    /// [`EmbeddedError::Config`] if the configuration is invalid; [`EmbeddedError::Node`] if the node cannot start.
    pub async fn start(config: RaftNodeConfig, machine: M) -> Result<Self, EmbeddedError> {
        Self::start_with_launcher(config, machine, EmbeddedEngine::start_machine).await
    }

    /// Starts a node on the caller's runtime, with its log on a simulated disk.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    #[cfg(simulation)]
    pub async fn start_simulated(
        mut config: RaftNodeConfig,
        log: crate::node::StorageHandle,
        machine: M,
    ) -> Result<Self, EmbeddedError> {
        config.runtime.worker_threads = Some(0);
        Self::start_with_launcher(config, machine, |config, adapter| {
            EmbeddedEngine::launch(config, Some(log), Some(adapter.into()))
        })
        .await
    }

    async fn start_with_launcher<F: Future<Output = Result<EmbeddedEngine, EmbeddedError>>>(
        config: RaftNodeConfig,
        machine: M,
        start: impl FnOnce(RaftNodeConfig, Arc<MachineAdapter<M>>) -> F,
    ) -> Result<Self, EmbeddedError> {
        let (reads, timeout) = (&config.raft.read_consistency, config.network.call_timeout);
        let policy =
            ReadPolicy { default: reads.default_policy.into(), allow_client_override: reads.allow_client_override };
        let adapter = Arc::new(MachineAdapter::new(machine));
        let engine = start(config, adapter.clone()).await?;
        let Ok(consensus) = engine.consensus() else {
            // The node has already failed or stopped. `stop` returns the cause of a failure.
            return Err(engine.stop().await.err().unwrap_or(EmbeddedError::Stopped));
        };
        // Raw bytes must not be proposed, because a log entry that is no `M::Command` would stop every member.
        engine.client().reject_untyped_requests();
        let (submitter, client) =
            (Arc::new(Submitter::new(consensus.clone(), policy)), Arc::downgrade(&engine.client()));
        // Serve the commands that followers forward. Consensus owns this handler, so the handler reaches consensus
        // through a weak reference.
        submitter
            .install_forward_handler::<M>(move || Some(client.upgrade()?.running_engine().ok()?.consensus().clone()));
        let leader_tasks = LeaderTasks {
            consensus: consensus.clone(),
            adapter: adapter.clone(),
            submitter: submitter.clone(),
            timeout,
        };
        engine.runtime().spawn(consensus.fatal_error().guard("the machine's timers", leader_tasks.run()));
        Ok(Self { engine, adapter, submitter })
    }

    /// Creates the data directory of a new cluster from a backup or a surviving member: see [`Restore`]. Then call
    /// [`start`](Self::start) with the same arguments.
    ///
    /// # Errors
    /// As [`Restore::run`].
    pub async fn restore(source: Restore, config: RaftNodeConfig, machine: M) -> Result<(), EmbeddedError> {
        let restored = crate::work::spawn_blocking(move || source.run(config, MachineAdapter::new(machine))).await;
        Ok(restored.unwrap_or(Err(NodeError::Panicked { what: "the restore" }))?)
    }

    /// Replicates a command and returns the response of [`Machine::apply`]. It forwards the command to the leader and
    /// retries it for up to `network.call_timeout_ms`, and the command is applied once. Within that timeout it also
    /// waits until this node has applied the command. If the future is dropped, the command may still be applied.
    ///
    /// # Errors
    /// [`LocalClientError::outcome`] tells whether the command was applied. Calling `execute` again makes a new
    /// command, which is safe only after [`Outcome::NotApplied`].
    ///
    /// During a rolling upgrade, a command may need a newer [version](Machine::required_version) of the application's
    /// state machine than some member runs (its `Machine::VERSION`). Such a command fails with the code `Unsupported`,
    /// and is not applied.
    pub async fn execute(&self, command: M::Command) -> Result<M::Response, LocalClientError> {
        let any_term = None;
        self.execute_in_term(any_term, command).await
    }

    /// As `execute`. With a `term`, the command is never forwarded: it is applied only if this node appends it to the
    /// Raft log as the leader of that term.
    pub(super) async fn execute_in_term(
        &self,
        term: Option<u64>,
        command: M::Command,
    ) -> Result<M::Response, LocalClientError> {
        let submission = Submission::of::<M>(&command).map(|submission| Submission { term, ..submission });
        let adapter = self.adapter.clone();
        drop(command); // Only its encoded form is needed from here on.
        // The command runs on the node's runtime, because it may open the connection to the leader and the session that
        // all commands share.
        let submitted = self.run_on_node_runtime(move |submitter, deadline| async move {
            let reply = submitter.submit(submission?, deadline).await?;
            // An error of this wait is ignored: the command has succeeded even if this node never applies it.
            let _ = submitter.wait_unless_stopped(adapter.until_applied(reply.index), deadline).await;
            Ok(reply.response)
        });
        let response = return_after_yield(submitted.await).await?;
        codec::read_response(&response[..]).map_err(|error| {
            // A member that cannot encode the response returns an empty one, and logs the cause.
            let message = match response.is_empty() {
                true => "the command was applied, but its response cannot be encoded: see the log".to_owned(),
                false => format!("the command was applied, but its response cannot be decoded: {error}"),
            };
            LocalClientError::Engine(EngineError::of(ErrorCode::Internal, Outcome::Applied, message))
        })
    }

    /// Runs a request on the node's threads, because the caller's executor may have no Tokio timers. Dropping the
    /// future cancels the request.
    async fn run_on_node_runtime<T: Send + 'static, F: Future<Output = Result<T, EngineError>> + Send>(
        &self,
        request: impl FnOnce(Arc<Submitter>, Deadline) -> F + Send + 'static,
    ) -> Result<T, LocalClientError> {
        let (client, submitter) = (self.engine.client(), self.submitter.clone());
        // The `JoinSet` aborts its task when dropped.
        let (engine_for_errors, mut task) = (client.running_engine()?, JoinSet::new());
        let client_for_deadline = client.clone();
        task.spawn_on(async move { request(submitter, client_for_deadline.deadline()).await }, self.engine.runtime());
        let result = task.join_next().await.and_then(Result::ok).unwrap_or(Err(EngineError::Stopped));
        result.map_err(|error| client.convert_error(error, &engine_for_errors))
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

    /// Like [`read`](Self::read), with the given consistency. An eventual read needs no quorum, but a new member
    /// serves it only once it has the cluster's data. A follower serves a lease read as a linearizable one.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub async fn read_with<T>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&M) -> T,
    ) -> Result<T, LocalClientError> {
        let result = async {
            self.confirm_read(consistency).await?;
            // `adapter.read` may have to wait for access to the state, and `timeout` bounds that wait. `pending()`
            // never completes, so `timeout` can only end with an error: at the deadline, or when the node stops.
            let timeout = self.run_on_node_runtime(|submitter, deadline| async move {
                submitter.wait_unless_stopped(pending(), deadline).await
            });
            tokio::select! {
                biased;
                found = self.adapter.read(read) => Ok(found),
                failed = timeout => failed.map(|never: Infallible| match never {}),
            }
        };
        return_after_yield(result.await).await
    }

    async fn confirm_read(&self, consistency: Consistency) -> Result<(), LocalClientError> {
        if self.engine.client().running_engine().is_ok() && self.submitter.is_readable(consistency) {
            return Ok(());
        }
        self.run_on_node_runtime(move |submitter, deadline| async move {
            submitter.confirm_read(consistency, deadline).await
        })
        .await
    }

    /// Waits until `condition` returns something for this node's state, and returns that. It has no timeout.
    ///
    /// The first state is as current as that of a [`read`](Self::read), so by default it waits for a quorum. Then
    /// `condition` is called after each change, on the caller's thread. It misses a state that has already changed
    /// again by then, or that a snapshot has skipped.
    ///
    /// # Errors
    /// If the node stops or fails.
    pub async fn wait_for<T>(&self, condition: impl FnMut(&M) -> Option<T>) -> Result<T, LocalClientError> {
        let confirms_read_first = true;
        return_after_yield(self.wait_for_condition(confirms_read_first, condition).await).await
    }

    /// Returns a stream of what `view` returns for this node's state: first the current value, and then each one that
    /// differs from the one before. Like [`wait_for`](Self::wait_for), it may skip values, but always arrives at the
    /// latest. It buffers nothing, and ends when the node stops or fails.
    pub fn changes<T, V>(&self, view: V) -> impl Stream<Item = T> + Unpin + use<M, T, V>
    where
        T: Clone + PartialEq,
        V: FnMut(&M) -> T,
    {
        Box::pin(stream::unfold(
            (self.clone(), view, None),
            |(replica, mut view, last): (Self, V, Option<T>)| async move {
                // Only the first value waits for a confirmed read.
                let confirms_read = last.is_none();
                let changed = |machine: &M| Some(view(machine)).filter(|value| last.as_ref() != Some(value));
                let value = return_after_yield(replica.wait_for_condition(confirms_read, changed).await).await.ok()?;
                Some((value.clone(), (replica, view, Some(value))))
            },
        ))
    }

    async fn wait_for_condition<T>(
        &self,
        confirms_read_first: bool,
        condition: impl FnMut(&M) -> Option<T>,
    ) -> Result<T, LocalClientError> {
        let found = async {
            // Retries until the read is confirmed, for example once there is a quorum.
            while confirms_read_first && self.confirm_read(Consistency::Unspecified).await.is_err() {
                self.run_on_node_runtime(|_, _| async { tokio::time::sleep(FORWARD_RETRY_PAUSE).map(Ok).await })
                    .await?;
            }
            Ok(self.adapter.wait_for(condition).await)
        };
        tokio::select! {
            biased;
            _ = self.engine.ended() => {
                Err(self.engine.client().running_engine().err().unwrap_or(LocalClientError::Stopped))
            }
            found = found => found,
        }
    }

    /// Waits until this node is the leader, and runs `work` for as long as it stays the leader in that term. Returns
    /// `Ok(Some(output))` if `work` completes, and `Ok(None)` if leadership ends first, which includes an expired
    /// leader lease and a node that stops. Call it again to wait until this node leads again.
    ///
    /// When leadership ends, `work` is cancelled: its future is dropped at an await point, and a command that it was
    /// awaiting may still be applied. Code between two awaits, and tasks that `work` has spawned, are not interrupted.
    /// [`EmbeddedEngine::while_leader`] lists the await points at which `work` stops.
    ///
    /// `work` gets a [`Leader`], whose commands are applied in this term or never. In contrast, a command from
    /// [`execute`](Self::execute) may be forwarded to the next leader, and applied after that leader's own commands.
    ///
    /// # Errors
    /// If the node stops or fails before `work` has begun.
    pub async fn while_leader<F: Future>(
        &self,
        work: impl FnOnce(Leader<M>) -> F,
    ) -> Result<Option<F::Output>, LocalClientError> {
        self.engine.while_leader_with_term(|term| work(Leader { replica: self.clone(), term })).await
    }

    /// Returns the node, to [stop](EmbeddedEngine::stop) it, to learn of its [failure](EmbeddedEngine::ended), or to
    /// follow its readiness, leadership and membership.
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

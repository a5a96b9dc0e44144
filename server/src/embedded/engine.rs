//! A running embedded engine: its readiness, leadership and shutdown.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use d_engine_common::exclusive;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::engine_task::NodeExitResult;
use super::{EmbeddedClient, EmbeddedError, InProcessEndpoint, LocalClientError};
use crate::consensus::{Consensus, LeaderInfo, Membership};
use crate::node::NodeError;
use crate::work::{cooperative_yield, return_after_yield};

/// A node that runs inside this process. Clones share the same node.
///
/// Call [`stop`](Self::stop) before the process exits: it transfers leadership and flushes all data, so that the
/// key-value store has nothing to replay. A [`Replica`](super::Replica) always replays the log after its last snapshot.
/// If the last clone is dropped without `stop`, the engine logs a warning and shuts down in the background;
/// a later start on the same directory in the same process waits for that shutdown.
///
/// The engine is bound to the tokio runtime that started it. Once that runtime is dropped, every request fails with a
/// stopped error and the data directory is released. Until then, an engine with a gRPC port runs on threads of its own,
/// so that a task of the application that blocks cannot cause a failover. See `runtime.worker_threads`.
///
/// ```
/// use d_engine_server::embedded::EmbeddedEngine;
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let file = directory.path().join("node.toml");
/// # std::fs::write(&file, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db")))?;
/// # let engine = EmbeddedEngine::start_with(&file).await?;
/// # /*
/// let engine = EmbeddedEngine::start().await?;
/// # */
/// let leader = engine.wait_ready(Duration::from_secs(5)).await?;
/// assert!(engine.is_leader() && leader.leader_id == engine.node_id());
///
/// let client = engine.client();
/// client.put(b"greeting", b"hello").await?;
/// assert_eq!(client.get(b"greeting").await?.as_deref(), Some(&b"hello"[..]));
/// engine.stop().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct EmbeddedEngine {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) node_id: u32,
    pub(super) listen_address: Option<SocketAddr>,
    pub(super) monitoring_address: Option<SocketAddr>,
    pub(super) client: Arc<EmbeddedClient>,
    pub(super) endpoint: Arc<InProcessEndpoint>,
    pub(super) runtime: Handle,
    pub(super) leader: watch::Receiver<Option<LeaderInfo>>,
    pub(super) membership: watch::Receiver<Membership>,
    /// Set to true to ask the node to stop.
    pub(super) stopping: watch::Sender<bool>,
    /// Cancelled when the node stops or fails. That closes the in-process gRPC clients, and the `leader` channel.
    pub(super) stopped: CancellationToken,
    /// The result with which the node ended; `None` while it runs.
    pub(super) ended: watch::Receiver<Option<NodeExitResult>>,
    /// The channel closes once the node has closed all its files and ports.
    pub(super) released: watch::Receiver<()>,
}

impl EmbeddedEngine {
    /// Waits until the node can serve requests: the cluster has a leader, and this node has applied the first entry of
    /// the leader's term, and what was committed when the node joined. The node may still lack writes made while it was
    /// down. In a rolling restart, also wait until [`problem`](Self::problem) is `None`, as `/ready` does, before you
    /// restart the next member.
    ///
    /// # Errors
    /// [`EmbeddedError::NotReady`] after `timeout`, [`EmbeddedError::Stopped`], or the error that stopped the node.
    pub async fn wait_ready(&self, timeout: Duration) -> Result<LeaderInfo, EmbeddedError> {
        let (mut leader, mut membership) = (self.leader_change_notifier(), self.watch_membership());
        let mut ended = self.inner.ended.clone();
        let serving = async {
            // Wait for the membership too: the task that publishes it may run later than the task that publishes the
            // leader.
            if membership.wait_for(|membership| !membership.members.is_empty()).await.is_err() {
                // Raft has ended, but the cause may not be recorded yet.
                self.inner.stopped.cancelled().await;
                return None;
            }
            if let Ok(consensus) = self.consensus() {
                consensus.wait_until_joined().await;
            }
            *leader.wait_for(Option::is_some).await.ok()?
        };
        let ready = async {
            tokio::select! {
                biased;
                // A dropped sender means that the node has ended.
                _ = ended.wait_for(Option::is_some) => None,
                found = serving => found,
            }
        };
        match return_after_yield(tokio::time::timeout(timeout, ready).await).await {
            Ok(Some(leader)) if !*self.inner.stopping.borrow() && self.inner.client.failure().is_none() => Ok(leader),
            // The node is stopping, has failed or has ended. A failure is known before the shutdown that it causes has
            // an exit result, so it is reported in the meantime, unless the application has asked the node to stop.
            Ok(_) => Err(match (&*self.inner.ended.borrow(), self.inner.client.failure()) {
                (Some(Err(error)), _) => error.clone(),
                (None, Some(failure)) if !*self.inner.stopping.borrow() => NodeError::from(failure).into(),
                _ => EmbeddedError::Stopped,
            }),
            Err(_) => {
                let problem = self.problem().unwrap_or_else(|| "the node has just become ready".to_owned());
                Err(EmbeddedError::NotReady { waited: timeout, problem })
            }
        }
    }

    /// Returns a human-readable reason why this node is not ready, or `None` if it is ready.
    ///
    /// ```
    /// # use d_engine_server::embedded::EmbeddedEngine;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let engine = EmbeddedEngine::start_in(directory.path()).await?;
    /// let (status, text) = match engine.problem() {
    ///     None => (200, "ready".to_owned()),
    ///     Some(problem) => (503, problem),
    /// };
    /// # engine.stop().await?;
    /// # assert!([200, 503].contains(&status) && !text.is_empty() && engine.problem().is_some());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        match self.inner.client.running_engine() {
            Ok(request_engine) => request_engine.problem(),
            Err(ended) => Some(ended.to_string()),
        }
    }

    /// Subscribes to leader changes. The latest state is always delivered, and each period of leadership has its own
    /// term. The value becomes `None` when this node's leader lease expires, even if the runtime is blocked. When the
    /// engine stops, the value becomes `None` and the channel closes.
    ///
    /// The value can be stale for a moment, for example just after the process was paused. To act as the leader, use
    /// [`while_leader`](Self::while_leader) or [`is_leader`](Self::is_leader), which read the clock.
    ///
    /// Copy the borrowed value, as in `let leader = *receiver.borrow();`, before you await anything or call the engine.
    /// While you hold the borrow, no change is published and the engine cannot stop.
    #[must_use]
    pub fn leader_change_notifier(&self) -> watch::Receiver<Option<LeaderInfo>> {
        self.inner.leader.clone()
    }

    /// Waits until this node is the leader, and runs `work` for as long as it stays the leader in that term. Returns
    /// the output of `work`, or `None` if leadership ended first; `work` is then dropped. Dropping the returned future
    /// drops `work` too.
    ///
    /// Leadership also ends when the leader lease expires, even if no other leader is known yet. Once it has ended,
    /// `work` stops at the first of these:
    ///
    /// - It awaits a request or a watch event of the engine or of a d-engine client, even one that is ready at once. A
    ///   write at which it stops may have been applied.
    /// - It awaits any other future that suspends it. A future that is ready at once does not; Tokio's channels and
    ///   sockets are ready at most 128 times in a row. In a loop over those, check [`is_leader`](Self::is_leader).
    ///
    /// Code between two awaits, including a `block_on`, and tasks that `work` spawns, are not interrupted: protect
    /// their side effects with a fencing token. The only voter of a cluster stays its leader however long `work`
    /// blocks.
    ///
    /// # Errors
    /// [`LocalClientError::Stopped`] or [`LocalClientError::Failed`], if the engine ends before `work` has begun.
    pub async fn while_leader<F: Future>(&self, work: F) -> Result<Option<F::Output>, LocalClientError> {
        self.while_leader_with_term(|_| work).await
    }

    /// As [`while_leader`](Self::while_leader). `work` gets the term.
    pub(super) async fn while_leader_with_term<F: Future>(
        &self,
        work: impl FnOnce(u64) -> F,
    ) -> Result<Option<F::Output>, LocalClientError> {
        // Calls may nest. If an enclosing `while_leader` has lost its leadership, the caller is not resumed past here.
        exclusive::checkpoint().await;
        let mut changes = self.leader_change_notifier();
        let leadership = loop {
            let is_this_node = |info: &Option<LeaderInfo>| info.is_some_and(|info| info.leader_id == self.node_id());
            let published = changes.wait_for(is_this_node).await.map(|info| *info);
            let consensus = self.consensus()?;
            let published = published.map_err(|_| LocalClientError::Stopped)?;
            // Unlike the channel, `consensus.leader()` reads the clock: it is `None` if this node's lease has expired.
            if let Some(leadership) = published.filter(|_| published == consensus.leader()) {
                break leadership;
            }
            // The channel names this node, but is stale: for example, the leader lease has expired. For an invalid
            // lease, the call below sleeps a few milliseconds, so this loop polls for a renewal.
            let lease_was_valid = false;
            consensus.lease_may_have_changed(lease_was_valid).await;
        };
        let (client, term) = (self.client(), leadership.term);
        let mut work = pin!(exclusive::scope(move || client.is_leader_in_term(term), work(term)));
        // `work` is polled only while this node leads in `term`.
        let checked = poll_fn(|context| match self.inner.client.is_leader_in_term(term) {
            true => work.as_mut().poll(context).map(Some),
            false => Poll::Ready(None),
        });
        tokio::select! {
            output = checked => Ok(output),
            _ = changes.wait_for(|leader| *leader != Some(leadership)) => Ok(None),
        }
    }

    /// Subscribes to membership changes. The latest committed membership is always delivered; intermediate ones may be
    /// skipped. The membership may be empty until [`wait_ready`](Self::wait_ready) has succeeded. The channel closes
    /// when the engine stops.
    ///
    /// ```
    /// # use d_engine_server::embedded::EmbeddedEngine;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let engine = EmbeddedEngine::start_in(directory.path()).await?;
    /// let mut membership = engine.watch_membership();
    /// let members = membership.wait_for(|membership| !membership.members.is_empty()).await?.clone();
    /// for (id, (member, is_voter)) in &members.members {
    ///     println!("{id} at {}{}", member.peer_address, if *is_voter { "" } else { ", a learner" });
    /// }
    /// # assert_eq!(members.voters().map(|id| id.get()).collect::<Vec<_>>(), [engine.node_id()]);
    /// # engine.stop().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn watch_membership(&self) -> watch::Receiver<Membership> {
        self.inner.membership.clone()
    }

    /// Returns whether this node is the leader and its leader lease is valid right now. It reads the clock on every
    /// call, so it returns false if the lease expired while the process was paused. It also returns false on a failed
    /// node.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.inner.client.is_leader()
    }

    /// Returns the current leader, or `None` if no leader is known or the engine has stopped.
    #[must_use]
    pub fn leader_info(&self) -> Option<LeaderInfo> {
        self.inner.client.running_engine().ok()?.consensus().leader()
    }

    /// Returns the consensus layer, which is the same for every state machine. On the leader, use it to change the
    /// membership and to transfer leadership.
    ///
    /// ```
    /// use d_engine_proto::NodeId;
    /// use d_engine_server::consensus::MemberChange;
    ///
    /// # use d_engine_server::embedded::EmbeddedEngine;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let engine = EmbeddedEngine::start_in(directory.path()).await?;
    /// # engine.wait_ready(std::time::Duration::from_secs(5)).await?;
    /// let (consensus, lost) = (engine.consensus()?, NodeId(3));
    /// if consensus.membership().get(lost).is_some() {
    ///     let force = false;
    ///     consensus.change_members(MemberChange::Remove(lost), force).await?;
    /// }
    /// # engine.stop().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`LocalClientError::Stopped`] and [`LocalClientError::Failed`].
    pub fn consensus(&self) -> Result<Consensus, LocalClientError> {
        Ok(self.inner.client.running_engine()?.consensus().clone())
    }

    /// Returns the client for this engine, which never forwards a write. For one that does, call `connect()` of the
    /// trait `d_engine::Connect`.
    #[must_use]
    pub fn client(&self) -> Arc<EmbeddedClient> {
        self.inner.client.clone()
    }

    /// Returns the node's end of the transport that `d_engine::Connect` uses.
    #[doc(hidden)]
    #[must_use]
    pub fn in_process_endpoint(&self) -> Arc<InProcessEndpoint> {
        self.inner.endpoint.clone()
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node_id(&self) -> u32 {
        self.inner.node_id
    }

    /// Returns the address that peers and remote clients connect to: `cluster.listen_address`, with the port that the
    /// operating system assigned if the configured port is 0. Returns `None` if the node does not listen on a port.
    ///
    /// ```
    /// # use d_engine_server::embedded::EmbeddedEngine;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let file = directory.path().join("node.toml");
    /// let configuration = "[cluster]\nlisten_address = \"127.0.0.1:0\"";
    /// # let configuration = format!("{configuration}\ndb_root_dir = {:?}", directory.path().join("db"));
    /// std::fs::write(&file, configuration)?;
    /// let engine = EmbeddedEngine::start_with(&file).await?;
    /// assert_ne!(engine.listen_address().ok_or("no port")?.port(), 0);
    /// # engine.stop().await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn listen_address(&self) -> Option<SocketAddr> {
        self.inner.listen_address
    }

    /// Like [`listen_address`](Self::listen_address), for metrics and health probes: `monitoring.listen_address`.
    #[must_use]
    pub fn monitoring_address(&self) -> Option<SocketAddr> {
        self.inner.monitoring_address
    }

    /// Stops the node: transfers leadership, flushes all data and releases the data directories before it returns, even
    /// if clients, watches or unfinished requests remain. From the moment it is first polled, clients return
    /// [`LocalClientError::Stopped`]. Calling it again, on any clone, waits for the same shutdown. Dropping the future
    /// does not cancel the shutdown.
    ///
    /// On return, even with an error, no call into the state machine or the storage engine is running, and none
    /// follows, and no thread of the engine has a file open. So it waits for as long as such a call or a file system
    /// hangs. To bound the shutdown, use a timeout and then [`exit_immediately`](crate::node::exit_immediately).
    ///
    /// # Errors
    /// The error that stopped the node, if it failed; the error of the last sync of the log or flush of the state
    /// machine; [`EmbeddedError::Stopped`] if its runtime shut down first.
    pub async fn stop(&self) -> Result<(), EmbeddedError> {
        self.inner.begin_stop();
        // Returns when the channel closes, that is, once the node has closed its files and ports.
        let _ = self.inner.released.clone().changed().await;
        self.ended().await
    }

    /// Waits until the node has stopped, through [`stop`](Self::stop) or a failure. Dropping the future has no effect.
    /// Unlike `stop`, it returns a failure after 10 seconds even if the shutdown hangs.
    ///
    /// ```
    /// # use d_engine_server::embedded::EmbeddedEngine;
    /// # async fn serve_requests() {}
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let engine = EmbeddedEngine::start_in(directory.path()).await?;
    /// tokio::select! {
    ///     () = serve_requests() => engine.stop().await?,
    ///     // After a failure the process has to exit too, so that its supervisor restarts it.
    ///     ended = engine.ended() => ended?,
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`stop`](Self::stop).
    pub async fn ended(&self) -> Result<(), EmbeddedError> {
        cooperative_yield().await;
        let mut ended = self.inner.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(ended) => ended.clone().unwrap_or(Ok(())),
            Err(_) => Err(EmbeddedError::Stopped),
        }
    }

    /// Returns whether the node has stopped: through [`stop`](Self::stop), a failure, or the shutdown of its runtime.
    pub async fn is_stopped(&self) -> bool {
        cooperative_yield().await;
        self.inner.ended.borrow().is_some()
    }
}

impl fmt::Debug for EmbeddedEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedEngine")
            .field("node_id", &self.inner.node_id)
            .field("leader", &self.leader_info())
            .field("stopped", &self.inner.ended.borrow().is_some())
            .finish_non_exhaustive()
    }
}

impl Inner {
    fn begin_stop(&self) {
        self.stopping.send_replace(true);
        // This only makes further requests fail. The node's own task sees `stopping`, and shuts the node down.
        self.client.stop();
        self.stopped.cancel();
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.ended.borrow().is_none() && !*self.stopping.borrow() {
            tracing::warn!(
                node = self.node_id,
                "the embedded engine was dropped without stop(): it shuts down in the background, and the process may \
                 exit before the shutdown completes"
            );
            self.begin_stop();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures_util::FutureExt;

    use super::*;
    use crate::cluster::TEST_TIMEOUT;
    use crate::config::RaftNodeConfig;
    use crate::consensus::StartError;

    /// An engine that has a leader but has published no membership yet. The test publishes it with the returned sender.
    async fn without_membership(directory: &Path) -> (EmbeddedEngine, watch::Sender<Membership>) {
        let mut config = RaftNodeConfig::dev(directory);
        config.raft.read_consistency.lease_duration = Duration::from_secs(8);
        let mut engine = EmbeddedEngine::start_configured(config).await.unwrap();
        engine.wait_ready(TEST_TIMEOUT).await.unwrap();
        let (publisher, membership) = watch::channel(Membership::default());
        Arc::get_mut(&mut engine.inner).unwrap().membership = membership;
        (engine, publisher)
    }

    #[tokio::test]
    async fn wait_ready_waits_for_membership_after_leader_is_known() {
        let directory = tempfile::tempdir().unwrap();
        let (engine, publisher) = without_membership(directory.path()).await;
        let mut ready = pin!(engine.wait_ready(TEST_TIMEOUT));
        assert!(ready.as_mut().now_or_never().is_none());
        publisher.send_replace(engine.consensus().unwrap().membership());
        ready.await.unwrap();
        engine.stop().await.unwrap();
    }

    #[tokio::test]
    async fn wait_ready_returns_failure_recorded_after_raft_stops() {
        let directory = tempfile::tempdir().unwrap();
        let (engine, publisher) = without_membership(directory.path()).await;
        drop(publisher);
        let mut ready = pin!(engine.wait_ready(TEST_TIMEOUT));
        assert!(ready.as_mut().now_or_never().is_none());
        // Records a fatal error of the node.
        engine.consensus().unwrap().fatal_error().fail(StartError::Panicked { task: "the test's task" });
        let error = ready.await.unwrap_err();
        assert!(error.to_string().contains("the test's task"), "{error}");
        engine.stop().await.unwrap_err();
    }
}

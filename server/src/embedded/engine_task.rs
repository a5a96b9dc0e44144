//! The task that runs an embedded node, and reports its shutdown or failure.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::leader::LeaderPublisher;
use super::{EmbeddedClient, EmbeddedError, LocalClientError};
use crate::consensus::StartError;
use crate::limits::ABANDON_TIMEOUT;
use crate::node::{Node, NodeError};

/// The result with which the node ended.
pub(super) type NodeExitResult = Result<(), EmbeddedError>;

/// Runs a node, and reports its end to the clients and to waiting callers. The end is also reported when the Tokio
/// runtime shuts down and drops this task.
pub(super) struct EngineTask {
    client: Arc<EmbeddedClient>,
    /// Closes the clients of the in-process transport, and the leader channel.
    stopped: CancellationToken,
    /// `None` once the leader channel is closed.
    leader: Option<LeaderPublisher>,
    /// Publishes the result with which the node ended.
    ending: watch::Sender<Option<NodeExitResult>>,
}

impl EngineTask {
    pub(super) fn new(
        client: Arc<EmbeddedClient>,
        stopped: CancellationToken,
        leader: LeaderPublisher,
        ending: watch::Sender<Option<NodeExitResult>>,
    ) -> Self {
        Self { client, stopped, leader: Some(leader), ending }
    }

    /// Runs the node until it is asked to stop, or fails.
    pub(super) async fn run(mut self, node: Node, mut stop_requested: watch::Receiver<bool>) {
        let closing = async {
            // A dropped sender also means "stop".
            let _ = stop_requested.wait_for(|stop| *stop).await;
            self.client.close(LocalClientError::Stopped);
        };
        let mut failure = node.any_engine().consensus().failure();
        // A node that has failed must not serve anything while it shuts down.
        let close_on_failure = async {
            let failure = failure.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
            self.stopped.cancel();
            // The application must learn of a failure even if the shutdown hangs, so the failure is published after a
            // timeout. A shutdown that completes earlier drops this future.
            if let Some(failure) = failure.filter(|failure| !matches!(failure, StartError::Stopped)) {
                tokio::time::sleep(ABANDON_TIMEOUT).await;
                self.ending.send_replace(Some(Err(NodeError::from(failure).into())));
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            biased;
            never = close_on_failure => never,
            result = node.run_until(closing) => result,
        };
        self.client.close(match &result {
            Ok(()) => LocalClientError::Stopped,
            Err(error) => {
                tracing::error!(%error, "the embedded engine has failed");
                LocalClientError::Failed { reason: error.to_string() }
            }
        });
        self.stopped.cancel();
        self.leader = None;
        self.ending.send_replace(Some(result.map_err(EmbeddedError::from)));
    }
}

impl Drop for EngineTask {
    fn drop(&mut self) {
        self.client.close(LocalClientError::Stopped);
        self.stopped.cancel();
        self.leader = None;
        self.ending.send_if_modified(|ended| {
            let is_interrupted = ended.is_none();
            ended.get_or_insert(Err(EmbeddedError::Stopped));
            is_interrupted
        });
    }
}

//! The task that runs an embedded node, and reports its shutdown or failure.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::leader::LeaderPublisher;
use super::{EmbeddedClient, EmbeddedError, LocalClientError};
use crate::consensus::StartError;
use crate::limits::ABANDON_TIMEOUT;
use crate::node::{Node, NodeError};

pub(super) type NodeExitResult = Result<(), EmbeddedError>;

/// Runs a node. When the node exits, this task makes further client requests fail, and publishes the exit result.
/// `Drop` does the same if the Tokio runtime shuts down and drops the task first.
pub(super) struct EngineTask {
    client: Arc<EmbeddedClient>,
    /// Cancelled when the node stops or fails. That closes the in-process gRPC clients, and stops `leader_publisher`.
    stopped: CancellationToken,
    /// Setting this to `None` joins the publisher's thread, which leaves the application's leader channel closed.
    leader_publisher: Option<LeaderPublisher>,
    /// Sends the exit result to the application, which awaits it in `EmbeddedEngine::stop` or `EmbeddedEngine::ended`.
    /// The value is `None` until the result is known.
    exit_sender: watch::Sender<Option<NodeExitResult>>,
}

impl EngineTask {
    pub(super) fn new(
        client: Arc<EmbeddedClient>,
        stopped: CancellationToken,
        leader_publisher: LeaderPublisher,
        exit_sender: watch::Sender<Option<NodeExitResult>>,
    ) -> Self {
        Self { client, stopped, leader_publisher: Some(leader_publisher), exit_sender }
    }

    /// Runs the node until it is asked to stop, or fails.
    pub(super) async fn run(mut self, node: Node, mut stop_requested: watch::Receiver<bool>) {
        let shutdown_signal = async {
            let _ = stop_requested.wait_for(|stop| *stop).await;
            self.client.close(LocalClientError::Stopped);
        };
        let mut failure_receiver = node.request_engine().consensus().failure();
        // A node that has failed must not serve anything while it shuts down.
        let close_on_failure = async {
            let failure = failure_receiver.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
            self.stopped.cancel();
            // A failed node shuts itself down, and `run_until` then returns the error, which drops this future. If that
            // shutdown hangs, publish the error here after `ABANDON_TIMEOUT`, so that the application still learns of
            // it. `StartError::Stopped` marks a requested stop, which is not a failure.
            if let Some(failure) = failure.filter(|failure| !matches!(failure, StartError::Stopped)) {
                tokio::time::sleep(ABANDON_TIMEOUT).await;
                self.exit_sender.send_replace(Some(Err(NodeError::from(failure).into())));
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            biased;
            never = close_on_failure => never,
            result = node.run_until(shutdown_signal) => result,
        };
        self.client.close(match &result {
            Ok(()) => LocalClientError::Stopped,
            Err(error) => {
                tracing::error!(%error, "the embedded engine has failed");
                LocalClientError::Failed { reason: error.to_string() }
            }
        });
        self.stopped.cancel();
        self.leader_publisher = None;
        self.exit_sender.send_replace(Some(result.map_err(EmbeddedError::from)));
    }
}

impl Drop for EngineTask {
    fn drop(&mut self) {
        self.client.close(LocalClientError::Stopped);
        self.stopped.cancel();
        self.leader_publisher = None;
        // If no exit result was published, the task was dropped while the node ran: report `Stopped`.
        self.exit_sender.send_if_modified(|exit_result| {
            let had_no_result = exit_result.is_none();
            exit_result.get_or_insert(Err(EmbeddedError::Stopped));
            had_no_result
        });
    }
}

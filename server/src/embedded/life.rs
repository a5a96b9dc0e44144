//! How an embedded node ends, and who is told.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use d_engine_common::text;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::leader::LeaderPublisher;
use super::{EmbeddedClient, EmbeddedError, LocalClientError};
use crate::consensus::StartError;
use crate::limits::ABANDON_TIMEOUT;
use crate::node::{Node, NodeError};

/// How the node ended.
pub(super) type Ended = Result<(), EmbeddedError>;

/// Tells clients, and callers that wait for it, of the end of a node; also when the runtime ends, which drops this.
pub(super) struct Life {
    client: Arc<EmbeddedClient>,
    /// Closes the clients of the in-process transport, and the leader channel.
    stopped: CancellationToken,
    /// `None` once the leader channel is closed.
    leader: Option<LeaderPublisher>,
    ending: watch::Sender<Option<Ended>>,
}

impl Life {
    pub(super) fn new(
        client: Arc<EmbeddedClient>,
        stopped: CancellationToken,
        leader: LeaderPublisher,
        ending: watch::Sender<Option<Ended>>,
    ) -> Self {
        Self { client, stopped, leader: Some(leader), ending }
    }

    /// Runs the node until it is told to stop, or cannot go on.
    pub(super) async fn run(mut self, node: Node, mut told_to_stop: watch::Receiver<bool>) {
        let closing = async {
            // A dropped sender means the same.
            let _ = told_to_stop.wait_for(|stop| *stop).await;
            self.client.close(LocalClientError::Stopped);
        };
        let mut failure = node.door().consensus().failure();
        // A node that has failed must not serve anything while it shuts down.
        let close_on_failure = async {
            let failure = failure.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
            self.stopped.cancel();
            // The application must learn of a failure even if the shutdown hangs.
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

impl Drop for Life {
    fn drop(&mut self) {
        self.client.close(LocalClientError::Stopped);
        self.stopped.cancel();
        self.leader = None;
        self.ending.send_if_modified(|ended| {
            let cut_off = ended.is_none();
            ended.get_or_insert(Err(EmbeddedError::Stopped));
            cut_off
        });
    }
}

/// An engine of this process whose directory may still be open.
#[derive(Clone)]
pub(super) struct Tenant {
    pub(super) directory: PathBuf,
    pub(super) told_to_stop: watch::Receiver<bool>,
    pub(super) ended: watch::Receiver<Option<Ended>>,
    /// Closed once the engine has nothing open.
    pub(super) presence: watch::Receiver<()>,
}

static TENANTS: Mutex<Vec<Tenant>> = Mutex::new(Vec::new());

impl Tenant {
    /// Waits for every engine of this process that has the same directory open and is shutting down. It does not wait
    /// for one that goes on: the start then fails, because the directory is locked.
    pub(super) async fn wait_for_turn(mut self) {
        self.directory = std::path::absolute(&self.directory).unwrap_or(self.directory);
        let leaving: Vec<_> = {
            let mut tenants = TENANTS.lock();
            tenants.retain(|tenant| tenant.presence.has_changed().is_ok());
            let leaving = tenants.iter().filter(|tenant| tenant.is_leaving()).cloned().collect();
            tenants.push(self.clone());
            leaving
        };
        for mut tenant in leaving {
            if !is_same_directory(&tenant.directory, &self.directory) {
                continue;
            }
            while tokio::time::timeout(ABANDON_TIMEOUT, tenant.presence.changed()).await.is_err() {
                tracing::warn!(
                    directory = %text::path(&self.directory),
                    "the start waits for the previous engine to stop: its disk, state machine or runtime may be hung"
                );
            }
        }
    }

    /// A dropped sender means the same.
    fn is_leaving(&self) -> bool {
        *self.told_to_stop.borrow() || self.told_to_stop.has_changed().is_err() || self.ended.borrow().is_some()
    }
}

fn is_same_directory(a: &Path, b: &Path) -> bool {
    a == b || a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b))
}

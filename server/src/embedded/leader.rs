//! The watch channel that tells an embedding application which node is the leader.
//!
//! The node's internal leader channel is written by a Tokio task, which does not run while the application blocks the
//! runtime. The application's channel is therefore written by a dedicated thread, which reads the clock to notice when
//! the leader lease expires.

use std::io;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::consensus::{Consensus, LeaderInfo, publish_if_changed};
use crate::work::DedicatedThread;

/// Writes the application's leader channel. Once the publisher is dropped, the channel is closed, and its last value is
/// `None`.
pub(super) struct LeaderPublisher {
    stopped: CancellationToken,
    thread: Option<DedicatedThread>,
}

impl LeaderPublisher {
    /// Publishes until `stopped` is cancelled.
    pub(super) fn start(
        consensus: Consensus,
        stopped: CancellationToken,
    ) -> io::Result<(Self, watch::Receiver<Option<LeaderInfo>>)> {
        let (sender, receiver) = watch::channel(None);
        let thread_stopped = stopped.clone();
        let thread = DedicatedThread::start("d-engine-leader", async move {
            thread_stopped.run_until_cancelled(publish_leader_changes(&consensus, &sender)).await;
            publish_if_changed(&sender, None);
        })?;
        Ok((Self { stopped, thread: Some(thread) }, receiver))
    }
}

impl Drop for LeaderPublisher {
    fn drop(&mut self) {
        self.stopped.cancel();
        if let Some(thread) = self.thread.take() {
            thread.join();
        }
    }
}

/// Publishes every change of the leader, including the expiry and renewal of this node's leader lease.
async fn publish_leader_changes(consensus: &Consensus, sender: &watch::Sender<Option<LeaderInfo>>) {
    let mut changes = consensus.leader_changes();
    loop {
        let this_node_leads =
            changes.borrow_and_update().is_some_and(|info| info.leader_id == consensus.node_id().get());
        // Unlike the internal channel, `leader()` reads the clock: it is `None` once this node's lease has expired.
        let leader = consensus.leader();
        publish_if_changed(sender, leader);
        tokio::select! {
            // `consensus` keeps this channel open, so the wait cannot fail.
            _ = changes.changed() => {}
            // If the leader lease was valid (`leader.is_some()`), this waits until it expires or is shortened.
            // Otherwise, it waits a few milliseconds, to poll for a renewal.
            () = consensus.lease_may_have_changed(leader.is_some()), if this_node_leads => {}
        }
    }
}

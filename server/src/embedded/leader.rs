//! The application's leader channel.
//!
//! The node's own channel is written by a task, which does not run while the application blocks the runtime. This one
//! is written by a thread that follows the leader lease by the clock.

use std::io;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::consensus::{Consensus, LeaderInfo, publish_new};
use crate::work::Thread;

/// Writes the channel. Once this is dropped, the channel is closed, and its last value is `None`.
pub(super) struct LeaderPublisher {
    stopped: CancellationToken,
    thread: Option<Thread>,
}

impl LeaderPublisher {
    /// Publishes until `stopped` is cancelled.
    pub(super) fn start(
        consensus: Consensus,
        stopped: CancellationToken,
    ) -> io::Result<(Self, watch::Receiver<Option<LeaderInfo>>)> {
        let (sender, receiver) = watch::channel(None);
        let until = stopped.clone();
        let thread = Thread::start("d-engine-leader", async move {
            until.run_until_cancelled(follow(&consensus, &sender)).await;
            publish_new(&sender, None);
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

async fn follow(consensus: &Consensus, sender: &watch::Sender<Option<LeaderInfo>>) {
    let mut changes = consensus.leader_changes();
    loop {
        let names_this_node =
            changes.borrow_and_update().is_some_and(|info| info.leader_id == consensus.node_id().get());
        let leader = consensus.leader();
        publish_new(sender, leader);
        tokio::select! {
            // `consensus` keeps it open.
            _ = changes.changed() => {}
            () = consensus.lease_may_have_changed(leader.is_some()), if names_this_node => {}
        }
    }
}

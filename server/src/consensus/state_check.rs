//! The consistency check of an application's state machine: all members hash their state after the same log entry.
//!
//! The application defines the format of every command, so no command can mark the check. The check's log entry is
//! therefore a batch without commands. No other code proposes an empty batch.

use d_engine_proto::LogIndex;
use tokio::sync::oneshot;

use super::handle::Consensus;
use super::peers::StateHash;
use super::types::{CommandBatch, ProposalCallback, WriteResult};
use crate::state_machine::{StateDigest, StoreTime};

impl Consensus {
    /// Proposes the empty batch, and returns its index once it is applied here. Returns `None` if this node is not
    /// the leader, or loses its leadership before then.
    pub(crate) async fn propose_consistency_check(&self) -> Option<LogIndex> {
        if !self.is_leader() {
            return None;
        }
        let (index_sender, applied_index) = oneshot::channel();
        let completed = Box::new(move |result: WriteResult| {
            // The caller may be gone.
            let _ = index_sender.send(result.ok().map(|response| LogIndex(response.log_id.index())));
        });
        let write = self.inner.raft.write(CommandBatch::encode(StoreTime::default(), std::iter::empty()));
        // `committed` lists the channels to notify at the commit. It is empty, as the check waits only for the apply.
        write.responder(ProposalCallback { committed: Vec::new(), completed }).await.ok()?;
        applied_index.await.ok()?
    }

    /// Publishes the hash of this node's state after each consistency check, so that the leader can fetch it. Never
    /// returns.
    ///
    /// The state machine computes a `StateDigest`: a hash and the `version` of the hash function. Members exchange a
    /// `StateHash`, which adds the log index and calls that version `kind`.
    pub(crate) async fn publish_state_digests(self) {
        let mut digests = self.inner.state_hashes.digests.subscribe();
        // A digest that was computed before this subscription is published too.
        digests.mark_changed();
        while digests.changed().await.is_ok() {
            if let Some((index, StateDigest { version, hash })) = *digests.borrow_and_update() {
                self.publish_state_hash(StateHash { index, kind: version, hash });
            }
        }
    }
}

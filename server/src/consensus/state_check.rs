//! The consistency check of an application's state machine: all members hash their state after the same log entry.
//!
//! Every command belongs to the application, so that entry is a batch without commands. No other code proposes an empty
//! batch, and it changes nothing on a member of an earlier release.

use d_engine_proto::LogIndex;
use tokio::sync::oneshot;

use super::handle::Consensus;
use super::peers::StateHash;
use super::types::{Batch, Callback, WriteResult};
use crate::state_machine::{StateDigest, StoreTime};

impl Consensus {
    /// Proposes the empty batch, and returns its index once it is applied here. `None` unless this node leads until
    /// then.
    pub(crate) async fn propose_check(&self) -> Option<LogIndex> {
        if !self.is_leader() {
            return None;
        }
        let (done, applied) = oneshot::channel();
        let completed = Box::new(move |result: WriteResult| {
            // The caller may be gone.
            let _ = done.send(result.ok().map(|response| LogIndex(response.log_id.index())));
        });
        let write = self.inner.raft.write(Batch::encode(StoreTime::default(), std::iter::empty()));
        write.responder(Callback { committed: Vec::new(), completed }).await.ok()?;
        applied.await.ok()?
    }

    /// Publishes each digest, so that the leader can fetch it. Never returns.
    pub(crate) async fn publish_digests(self) {
        let mut digests = self.inner.state_hashes.digests.subscribe();
        digests.mark_changed();
        while digests.changed().await.is_ok() {
            if let Some((index, StateDigest { version, hash })) = *digests.borrow_and_update() {
                self.publish_state_hash(StateHash { index, kind: version, hash });
            }
        }
    }
}

//! Keeps a member that starts empty from serving reads until it has applied everything that was committed when it
//! joined. Until then, its state machine passes through the cluster's history, and could show data without the
//! protection that was added later. In this log, the oldest entry is on the left:
//!
//! ```text
//! put secret ── enable authentication ── delete secret ── add this member ── …
//!             ▲                                                             ▲
//!             any client could read the secret                              joined
//! ```
//!
//! The membership entry that records this data directory's incarnation comes after everything that was committed by
//! then. So the applied state shows whether the member has joined, also after a restart.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::v1;
use prost::Message;

use super::handle::{Consensus, JoinIndex};
use crate::limits::FORWARD_RETRY_PAUSE;
use crate::storage::LogPosition;

/// `JoinIndex` caches the index of an applied membership entry that lists this member. It has this value until such an
/// entry is known.
const NOT_YET: u64 = u64::MAX;

impl Default for JoinIndex {
    fn default() -> Self {
        Self(AtomicU64::new(NOT_YET))
    }
}

impl Consensus {
    /// Whether the state machine has everything that was committed when this member joined.
    pub(crate) fn has_joined(&self) -> bool {
        self.inner.join_index.0.load(Ordering::Acquire) != NOT_YET
            || self.is_listed_in(self.inner.state_machine.applied().membership.as_ref())
    }

    /// As [`has_joined`](Self::has_joined), for a read view of the state, which may be older. `applied` is the view's
    /// last entry, and `membership` is the view's last membership entry: its position and its encoded members.
    #[inline(always)] // Every read passes here.
    pub(crate) fn has_joined_in_view(
        &self,
        applied: Option<LogPosition>,
        membership: Option<&(LogPosition, Bytes)>,
    ) -> bool {
        let join_index = self.inner.join_index.0.load(Ordering::Acquire);
        applied.is_some_and(|applied| applied.index.get() >= join_index) || self.is_listed_in(membership)
    }

    /// Whether the encoded membership lists this node with its current incarnation. If so, caches the entry's index.
    #[cold]
    fn is_listed_in(&self, membership: Option<&(LogPosition, Bytes)>) -> bool {
        let Some((position, membership)) = membership else { return false };
        let id_and_incarnation = (self.node_id().get(), self.incarnation());
        let members = v1::StoredMembership::decode(membership.clone()).unwrap_or_default().members;
        let is_listed =
            members.iter().any(|member| guard!("joined", (member.id, member.incarnation) == id_and_incarnation));
        if is_listed {
            self.inner.join_index.0.fetch_min(position.index.get(), Ordering::Release);
        }
        is_listed
    }

    /// Polls `has_joined`, at the same interval at which a forwarded request is retried.
    pub(crate) async fn wait_until_joined(&self) {
        while !self.has_joined() {
            tokio::time::sleep(FORWARD_RETRY_PAUSE).await;
        }
    }
}

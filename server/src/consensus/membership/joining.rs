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

use crate::consensus::peers::LocalIdentity;
use crate::storage::LogPosition;

const NOT_YET: u64 = u64::MAX;

/// Caches the index of an applied membership entry that lists this node, so reads check cheaply that it has joined.
pub(crate) struct JoinIndex(AtomicU64);

impl Default for JoinIndex {
    fn default() -> Self {
        Self(AtomicU64::new(NOT_YET))
    }
}

impl JoinIndex {
    pub(crate) fn is_known(&self) -> bool {
        self.0.load(Ordering::Acquire) != NOT_YET
    }

    #[inline(always)] // Every read passes here.
    pub(crate) fn is_reached_by(&self, applied: Option<LogPosition>) -> bool {
        let join_index = self.0.load(Ordering::Acquire);
        applied.is_some_and(|applied| applied.index.get() >= join_index)
    }

    /// Whether an encoded membership lists this node with its current incarnation. If so, caches the entry's index.
    #[cold]
    pub(crate) fn find_in(&self, membership: Option<&(LogPosition, Bytes)>, local: &LocalIdentity) -> bool {
        let Some((position, membership)) = membership else { return false };
        let members = v1::StoredMembership::decode(membership.clone()).unwrap_or_default().members;
        let is_listed =
            members.iter().any(|it| guard!("joined", (it.id, it.incarnation) == (local.node_id, local.incarnation)));
        if is_listed {
            self.0.fetch_min(position.index.get(), Ordering::Release);
        }
        is_listed
    }
}

//! A member that starts empty serves no keys, and authorizes no request, until it has applied what was committed when
//! it joined. Before that, its store passes through the cluster's past:
//!
//! ```text
//! put secret ── enable authentication ── delete secret ── add this member ── …
//!             ▲                                                             ▲
//!             any client could read the secret                              joined
//! ```
//!
//! The entry that records this data directory's incarnation comes after everything that was committed by then. So the
//! store itself tells whether the member has joined, also after a restart.

use std::sync::atomic::{AtomicU64, Ordering};

use d_engine_common::guard;
use d_engine_proto::{LogIndex, v1};
use prost::Message;

use crate::engine::read::rule::is_untouched;
use crate::engine::{Engine, EngineError};
use crate::limits::FORWARD_RETRY_PAUSE;
use crate::state_machine::kv::Store;

/// Up to here, the logs of all new clusters are alike: the first members, and the first entry of the first leader.
const BEGINNING: LogIndex = LogIndex(1);

/// The index of an entry that lists this member, so that no request has to decode the membership again.
pub(in crate::engine) struct Joined(AtomicU64);

impl Default for Joined {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl Engine {
    /// Whether a store has everything that was committed when this member joined.
    #[inline(always)] // Every read passes here.
    pub(in crate::engine) fn has_joined(&self, store: &Store) -> bool {
        let joined = self.inner.joined.0.load(Ordering::Relaxed);
        store.state().position.is_some_and(|applied| applied.index.get() >= joined) || self.is_listed_in(store)
    }

    #[cold]
    fn is_listed_in(&self, store: &Store) -> bool {
        let Some((position, membership)) = &store.state().membership else { return false };
        let own = (self.consensus().node_id().get(), self.consensus().incarnation());
        let members = v1::StoredMembership::decode(membership.clone()).unwrap_or_default().members;
        let is_listed = members.iter().any(|member| guard!("joined", (member.id, member.incarnation) == own));
        if is_listed {
            self.inner.joined.0.fetch_min(position.index.get(), Ordering::Relaxed);
        }
        is_listed
    }

    /// Rejects a request that would be served from a store that has not joined, or checked against it.
    ///
    /// An application that embeds the node may read before the cluster is formed, and right after: the store is empty
    /// then because there is nothing else to show.
    #[inline(always)]
    pub(in crate::engine) fn check_data(&self, store: &Store) -> Result<(), EngineError> {
        let is_new = || is_untouched(store) && self.consensus().progress().committed <= BEGINNING;
        if self.has_joined(store) || self.caller.is_none() && is_new() { Ok(()) } else { Err(self.without_data()) }
    }

    pub(in crate::engine) fn without_data(&self) -> EngineError {
        self.unavailable("it has no data yet, or is still receiving it: send the request to another member")
    }

    /// Whether this member has yet to apply what was committed when it joined.
    pub(in crate::engine) fn is_joining(&self) -> bool {
        !self.inner.kv.with_store(|store| self.has_joined(store))
    }

    /// Rejects a request about the cluster on a node that is not a member yet, so that the client asks another node. This
    /// one knows no members, or only those of the cluster's past.
    pub(crate) fn check_membership(&self) -> Result<(), EngineError> {
        let consensus = self.consensus();
        let members = consensus.reported_members();
        let own = members.get(&consensus.node_id()).map(|own| own.member.incarnation);
        // A member that has just been removed still knows the cluster.
        if own == Some(consensus.incarnation()) || !members.is_empty() && !self.is_joining() {
            return Ok(());
        }
        Err(self.problem().map_or_else(|| self.without_data(), |problem| self.unavailable(problem)))
    }

    /// Returns once this member has joined.
    pub(crate) async fn until_joined(&self) {
        while self.is_joining() {
            tokio::time::sleep(FORWARD_RETRY_PAUSE).await;
        }
    }
}

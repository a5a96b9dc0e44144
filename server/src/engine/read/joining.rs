//! Rejects requests on a member that has not received the cluster's data yet. A member that starts empty serves no
//! keys, and authorizes no request, until it has [joined](crate::consensus::Consensus::has_joined): it has applied
//! everything that was committed when it became a member.

use d_engine_proto::LogIndex;

use crate::engine::availability::not_joined_error;
use crate::engine::read::rule::has_applied_nothing;
use crate::engine::{Engine, EngineError};
use crate::state_machine::kv::Store;

/// Up to this index, the logs of all new clusters are alike: the initial membership at index 0, and the first
/// leader's first entry at index 1.
const BOOTSTRAP_INDEX: LogIndex = LogIndex(1);

impl Engine {
    /// Whether a store has everything that was committed when this member joined.
    #[inline(always)] // Every read passes here.
    pub(in crate::engine) fn has_joined(&self, store: &Store) -> bool {
        self.consensus().has_joined_in_view(store.state().position, store.state().membership.as_ref())
    }

    /// Rejects a request that would read keys or permissions from `store` before this member has joined.
    ///
    /// There is one exception. The application that embeds the node (`caller` is `None`) may read while nothing beyond
    /// the bootstrap entries is committed. The empty store is then the correct state, not a stale one.
    #[inline(always)]
    pub(in crate::engine) fn check_has_joined(&self, store: &Store) -> Result<(), EngineError> {
        let is_new_cluster = || has_applied_nothing(store) && self.consensus().progress().committed <= BOOTSTRAP_INDEX;
        if self.has_joined(store) || self.caller.is_none() && is_new_cluster() {
            Ok(())
        } else {
            Err(self.not_joined_error())
        }
    }

    pub(in crate::engine) fn not_joined_error(&self) -> EngineError {
        not_joined_error(self.consensus())
    }

    pub(in crate::engine) fn is_joining(&self) -> bool {
        !self.inner.kv.with_store(|store| self.has_joined(store))
    }

    /// Rejects a request about the cluster on a node that is not a member yet, so that the client asks another node.
    /// Such a node knows no members, or only those of the cluster's past.
    pub(crate) fn check_is_member(&self) -> Result<(), EngineError> {
        let consensus = self.consensus();
        let members = consensus.reported_members();
        let listed_incarnation = members.get(&consensus.node_id()).map(|listed| listed.member.incarnation);
        // Either this very data directory is listed, or the node has joined earlier: a member that has just been
        // removed still knows the cluster.
        if listed_incarnation == Some(consensus.incarnation()) || !members.is_empty() && !self.is_joining() {
            return Ok(());
        }
        // Prefer the reason why the node is not ready, which is more specific.
        Err(self.problem().map_or_else(|| self.not_joined_error(), |problem| self.unavailable(problem)))
    }
}

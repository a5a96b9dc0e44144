//! Watches of this node's store.

use std::future;

use d_engine_common::{reached, without};
use d_engine_proto::v1;
use futures_util::future::OptionFuture;

use crate::engine::read::rule::is_untouched;
use crate::engine::{Engine, EngineError};
use crate::limits::WATCH_WITHOUT_LEADER_MAX;
use crate::watch::{Lane, Watch, WatchError};

/// The name of a watch in the audit log.
const METHOD: &str = "Watch/Watch";

#[doc(hidden)]
impl Engine {
    /// Watches keys. Served by any member, as far as it has applied the log.
    ///
    /// # Errors
    /// [`EngineError::Refused`], [`EngineError::Watch`], or [`EngineError::Unavailable`] before the cluster is formed,
    /// and on a member without data, which does not know the current revision.
    pub fn watch(&self, create: &v1::WatchCreate) -> Result<Watch, EngineError> {
        self.watch_in(create, &Lane::default())
    }

    /// As [`watch`](Self::watch), for a consumer of many watches, which share its lane.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub fn watch_in(&self, create: &v1::WatchCreate, lane: &Lane) -> Result<Watch, EngineError> {
        let hub = self.watches().ok_or(WatchError::Disabled)?;
        if self.consensus().cluster_id().is_none() {
            return Err(self.unavailable("the cluster is not formed yet: waiting for its initial members"));
        }
        if create.from_revision == 0 && self.inner.kv.with_store(is_untouched) {
            return Err(self.no_data_error());
        }
        self.permit_watch(create.range.as_ref())?;
        let keys = v1::Selection { range: create.range.clone(), ..v1::Selection::default() };
        self.audit_permission_check(METHOD, Some(&keys), Ok(()));
        Ok(hub.watch(create, lane)?)
    }

    /// Denies a watch for which the caller has no permission, or no longer has it, and writes the denial to the audit
    /// log.
    pub(crate) fn permit_watch(&self, range: Option<&v1::KeyRange>) -> Result<(), EngineError> {
        let keys = v1::Selection { range: range.cloned(), ..v1::Selection::default() };
        let permitted = self.inner.kv.with_store(|store| self.permit_accesses(store, &keys));
        permitted.map(drop).inspect_err(|error| self.audit_permission_check(METHOD, Some(&keys), Err(error)))
    }

    /// Resolves the next time that the caller may have lost a permission.
    pub(crate) fn permissions_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut changes = self.inner.kv.access_changes();
        let caller = self.caller.clone();
        let mut file_changes = caller.as_ref().and_then(|caller| caller.file_changes());
        async move {
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Some(Ok(())) = OptionFuture::from(file_changes.as_mut().map(|file| file.changed())) => {}
                Some(()) = OptionFuture::from(caller.as_ref().map(|caller| caller.jwt_key_removed())) => {}
                else => future::pending().await,
            }
        }
    }

    /// Resolves when a stream of watches that is opened now must move to another node, because the data here is too old
    /// for this node to be ready. Nothing else would tell its client:
    /// ```text
    /// waiter      watches the lock on member F
    /// F           is partitioned, or gets or applies the log too slowly
    /// holder      releases the lock: committed by the others
    /// waiter      waits, and no client holds the lock
    /// ```
    pub(crate) fn until_stale(&self) -> impl Future<Output = ()> + Send + use<> {
        let consensus = self.consensus().clone();
        // Watches can be opened during a start or an outage, when no other node may be better.
        let may_wait = !consensus.is_fresh() && (consensus.leader().is_none() || !consensus.has_caught_up());
        async move {
            if may_wait {
                tokio::time::sleep(WATCH_WITHOUT_LEADER_MAX).await;
            }
            consensus.until_stale().await;
            if without!("watch-freshness") {
                let _ = consensus.leader_changes().wait_for(Option::is_none).await;
            }
            reached!("watch/left-stale-member");
        }
    }
}

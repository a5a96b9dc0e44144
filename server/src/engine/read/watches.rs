//! Opens and authorizes watches on this node's store, and detects when a watch must move to another node.

use std::future;

use d_engine_common::{guard, reached};
use d_engine_proto::v1;
use futures_util::future::OptionFuture;

use crate::engine::read::rule::has_applied_nothing;
use crate::engine::{Engine, EngineError};
use crate::limits::WATCH_WITHOUT_LEADER_MAX;
use crate::watch::{VersionReadLimit, Watch, WatchError, check_key_limit};

const METHOD: &str = "Watch/Watch";

impl Engine {
    /// Watches keys. Served by any member, as far as it has applied the log.
    ///
    /// # Errors
    /// [`EngineError::Refused`], [`EngineError::Watch`], or [`EngineError::Unavailable`] before the cluster is formed,
    /// and on a member without data, which does not know the current revision.
    pub(crate) fn watch(&self, create: &v1::WatchCreate) -> Result<Watch, EngineError> {
        check_key_limit(create)?;
        let version_read_limit = VersionReadLimit::default();
        self.watch_in(create, &version_read_limit)
    }

    /// As [`watch`](Self::watch), for a consumer of many watches. These share `version_read_limit`. The etcd API
    /// uses it too, so it accepts keys of any length.
    pub(crate) fn watch_in(
        &self,
        create: &v1::WatchCreate,
        version_read_limit: &VersionReadLimit,
    ) -> Result<Watch, EngineError> {
        let registry = self.watches().ok_or(WatchError::Disabled)?;
        if self.consensus().cluster_id().is_none() {
            return Err(self.unavailable("the cluster is not formed yet: waiting for its initial members"));
        }
        // Revision 0 means "from now on", which needs the current revision.
        if create.from_revision == 0 && self.inner.kv.with_store(has_applied_nothing) {
            return Err(self.not_joined_error());
        }
        // A watch is authorized and audited like a range read of the same keys. `authorize_watch` audits only a denial,
        // so the success is audited here.
        self.authorize_watch(create.range.as_ref())?;
        let keys = v1::Selection { range: create.range.clone(), ..v1::Selection::default() };
        self.audit_permission_check(METHOD, Some(&keys), Ok(()));
        Ok(registry.watch(create, version_read_limit)?)
    }

    /// Denies a watch for which the caller has no permission, or no longer has it, and writes the denial to the audit
    /// log.
    pub(crate) fn authorize_watch(&self, range: Option<&v1::KeyRange>) -> Result<(), EngineError> {
        let keys = v1::Selection { range: range.cloned(), ..v1::Selection::default() };
        let permitted = self.inner.kv.with_store(|store| self.authorize_key_access(store, &keys));
        permitted.map(drop).inspect_err(|error| self.audit_permission_check(METHOD, Some(&keys), Err(error)))
    }

    /// Resolves the next time that the caller may have lost a permission: users or roles have changed,
    /// `tls.access_file` was reloaded, or the key that signed the caller's JWT was removed.
    pub(crate) fn permissions_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut changes = self.inner.kv.subscribe_to_permission_changes();
        let caller = self.caller.clone();
        let mut access_file_changes = caller.as_ref().and_then(|caller| caller.access_file_changes());
        async move {
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Some(Ok(())) = OptionFuture::from(access_file_changes.as_mut().map(|file| file.changed())) => {}
                Some(()) = OptionFuture::from(caller.as_ref().map(|caller| caller.jwt_key_removed())) => {}
                else => future::pending().await,
            }
        }
    }

    /// Resolves when a stream of watches that is opened now must move to another node, because this node's data is so
    /// stale that the node is not ready. The stream's client would not notice otherwise. For example, one client waits
    /// for a lock that another client holds:
    /// ```text
    /// waiter      watches the lock on member F
    /// F           is partitioned, or gets or applies the log too slowly
    /// holder      releases the lock: committed by the others
    /// waiter      waits, and no client holds the lock
    /// ```
    pub(crate) fn until_too_stale_for_watches(&self) -> impl Future<Output = ()> + Send + use<> {
        let consensus = self.consensus().clone();
        // A stream that is opened on a stale replica gets a grace period during an outage (no leader) or startup (not
        // caught up), because every other node may be just as stale.
        let has_grace_period =
            !consensus.is_replica_fresh() && (consensus.leader().is_none() || !consensus.has_caught_up());
        async move {
            if has_grace_period {
                tokio::time::sleep(WATCH_WITHOUT_LEADER_MAX).await;
            }
            consensus.wait_until_replica_is_stale().await;
            // With this safeguard disabled in the simulation, the stream stays until this node has no leader.
            if !guard!("watch-freshness") {
                let _ = consensus.leader_changes().wait_for(Option::is_none).await;
            }
            reached!("watch/left-stale-member");
        }
    }
}

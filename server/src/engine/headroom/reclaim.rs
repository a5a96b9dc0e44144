//! Frees disk space: each member purges its log and merges its history, and the leader compacts the history early.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::Revision;
use d_engine_proto::v1::{self, command::Command, compact_request::Target};
use prost::Message;

use super::{Engine, EngineError, Headroom, Measurement, report};
use crate::clock::Moment;
use crate::consensus::Role;
use crate::feature_level::FeatureLevel;
use crate::state_machine::kv::{Principal, Store};
use crate::storage::StorageError;

/// Pause after an attempt to reclaim space has failed.
const RECLAIM_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The history that an early compaction keeps unless a disk is full: paged lists and resumed watches need it.
const RECENT_VERSIONS: Duration = Duration::from_secs(5);

impl Headroom {
    /// While the disk is low, purges the log and frees the space of compacted revisions.
    pub(super) async fn keep_reclaiming(&self) {
        let mut measurements = self.last_measurement.subscribe();
        // The compacted revision and whether the disk was full at the last attempt, and when to retry it if it failed.
        let (mut attempted, mut retry_at) = (None, None);
        while measurements.changed().await.is_ok() {
            // Every way to reclaim space begins with a flush of the history, which needs some space itself.
            let low =
                measurements.borrow().filter(|measurement| measurement.space.is_low && measurement.space.can_flush);
            let (Some(Measurement { space, versions, is_versions_disk_low }), Some(kv)) = (low, self.kv.upgrade())
            else {
                self.reclaimed_revision.send_replace(None);
                attempted = None;
                continue;
            };
            let compacted = kv.with_store(Store::compacted);
            drop(kv);
            // The log comes first, because that is quick, and a merge needs space.
            let mut result = self.reclaim_log(space.reclaim_bytes_min).await;
            let attempt = Some((compacted, space.is_full()));
            // A merge rewrites the whole history, so it is repeated only after a failure, or if the compacted revision
            // or whether the disk is full has changed.
            let is_merge_due = attempted != attempt || retry_at.is_some_and(|at| Moment::now() >= at);
            if result.is_ok() && is_versions_disk_low && is_merge_due {
                (attempted, retry_at) = (attempt, None);
                // The cost of a merge grows with the history, so a merge has its own threshold: besides
                // `reclaim_bytes_min`, it must free an eighth of the tables' size, unless the disk is full.
                let merge_gain_bytes_min = space.garbage_bytes_min(versions);
                if let Err(error) = self.reclaim_versions(merge_gain_bytes_min).await {
                    tracing::warn!(%error, "cannot free the disk space of compacted revisions");
                    retry_at = Some(Moment::now() + RECLAIM_RETRY_PAUSE);
                }
                // The last snapshot still has hard links to the tables that were merged, so replace it to free their
                // space.
                result = self.reclaim_log(space.reclaim_bytes_min).await;
            }
            match result {
                // Record the revision as reclaimed even if the merge failed for lack of space. That asks for another
                // compaction, after which the merge needs less space.
                Ok(()) => self.reclaimed_revision.send_modify(|slot| *slot = is_versions_disk_low.then_some(compacted)),
                Err(error) => {
                    tracing::warn!(%error, "cannot reclaim disk space");
                    tokio::time::sleep(RECLAIM_RETRY_PAUSE).await;
                }
            }
            measurements.mark_unchanged();
        }
    }

    /// Merges the history's tables, if that frees at least `bytes_min` of compacted revisions. The old tables keep
    /// their space for as long as the last snapshot has hard links to them.
    async fn reclaim_versions(&self, bytes_min: u64) -> Result<(), EngineError> {
        let completion = self.kv.upgrade().ok_or(EngineError::Stopped)?.versions().reclaim(bytes_min);
        let result: Result<(), StorageError> = completion.await.map_err(|_| EngineError::Stopped)?;
        result.map_err(|error| EngineError::Storage(Arc::new(error)))
    }

    /// Takes a new snapshot and purges the log, if that frees enough space (`bytes_min`).
    async fn reclaim_log(&self, bytes_min: u64) -> Result<(), EngineError> {
        let is_full = self.last_measurement.borrow().is_some_and(|measurement| measurement.space.is_full());
        self.consensus.compact_log_to_free_space(bytes_min, is_full).await.map_err(|error| match error {
            crate::consensus::SnapshotError::Storage(error) => EngineError::Storage(error),
            _ => EngineError::Stopped,
        })
    }

    /// Halves the history whenever a member has freed all that the last compaction allows, and is still low.
    pub(super) async fn keep_compacting(&self) {
        let mut requests = self.compaction_request.subscribe();
        // This task may *raise* the store's revision without changing a key, only to compact at the new revision.
        // `raised_to` is the last revision created that way: there is no second raise until a client has written again.
        let mut raised_to = None;
        while requests.changed().await.is_ok() {
            let (Some(request), Some(kv)) = (*requests.borrow(), self.kv.upgrade()) else { continue };
            let (compacted, revision) = kv.with_store(|store| (store.compacted().get(), store.revision().get()));
            // Only `Forget` can raise the revision, and it may be proposed only once all members support it.
            let may_raise = raised_to != Some(revision) && kv.with_store(Store::feature_level) >= FeatureLevel::Etcd;
            drop(kv);
            // Ignore a request from a member that has not yet freed the space of the latest compaction.
            if request.compact_beyond < Some(compacted) || self.consensus.role() != Role::Leader {
                continue;
            }
            let recent =
                self.consensus.store_time().and_then(|now| self.revision_times.revision_before(now, RECENT_VERSIONS));
            // `limit` is the revision up to which this compaction may go: any if the disk is full, and otherwise one
            // that is `RECENT_VERSIONS` old. If no revision is known to be that old, the limit of 0 compacts nothing.
            let limit = if report::is_full(&request) { revision } else { recent.map_or(0, Revision::get) };
            // `oldest` is the oldest revision that the compaction retains.
            let (oldest, compact) = match halfway(compacted, revision, limit) {
                Some(oldest) => {
                    (oldest, Command::Compact(v1::CompactRequest { target: Some(Target::Revision(oldest)) }))
                }
                // The keys that the last revision deleted are freed only by compacting at a later revision, and a full
                // cluster admits no put that would create one. With `raise`, the compaction creates that revision
                // itself.
                None if may_raise && report::is_full(&request) => {
                    (revision + 1, Command::Forget(v1::Forget { before: revision + 1, raise: true }))
                }
                None => continue,
            };
            let command = v1::Command { author: Principal::TRUSTED.0, ..v1::Command::from(compact) };
            if self.consensus.propose(Bytes::from(command.encode_to_vec())).await.is_ok() {
                raised_to = (oldest > revision).then_some(oldest);
                self.metrics.count_early_compaction();
                tracing::warn!(
                    node = request.node,
                    oldest,
                    "compacted the history early because a member is low on disk space"
                );
            }
        }
    }
}

/// The revision that halves the history from `compacted` to `revision`, but at most `limit`; `None` if that compacts
/// nothing.
pub(super) fn halfway(compacted: u64, revision: u64, limit: u64) -> Option<u64> {
    Some((compacted + (revision - compacted).div_ceil(2)).min(limit)).filter(|oldest| *oldest > compacted)
}

impl Engine {
    /// Returns the space of compacted revisions and of the log to this node's disk. Requests are served meanwhile.
    /// Dropping the future may leave part of the work undone.
    ///
    /// # Errors
    /// [`EngineError::Storage`] or [`EngineError::Rejected`] if the disk lacks the space to rewrite the history.
    pub(crate) async fn defragment(&self) -> Result<(), EngineError> {
        let headroom = &self.inner.headroom;
        if headroom.last_measurement.borrow().is_some_and(|measurement| !measurement.space.can_flush) {
            // There is no space for a flush, and a failed flush would stop the node.
            return Err(EngineError::disk_full(headroom.disk_alarm().unwrap_or_default()));
        }
        // Reclaims the space however little it is.
        headroom.reclaim_versions(0).await?;
        headroom.reclaim_log(0).await
    }
}

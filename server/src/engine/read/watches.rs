//! Watches of this node's store.

use std::future;
use std::sync::Arc;
use std::time::Duration;

use d_engine_proto::{LogIndex, v1};
use futures_util::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::consensus::Consensus;
use crate::engine::read::rule::is_untouched;
use crate::engine::{Engine, EngineError};
use crate::limits::WATCH_WITHOUT_LEADER_MAX;
use crate::state_machine::kv::KvStateMachine;
use crate::watch::{Lane, Watch, WatchError};

/// The name of a watch in the audit log.
const METHOD: &str = "Watch/Watch";

/// Pause between two checks of what is applied.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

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
            return Err(self.without_data());
        }
        self.permit_watch(create.range.as_ref())?;
        let keys = v1::Selection { range: create.range.clone(), ..v1::Selection::default() };
        self.write_check(METHOD, Some(&keys), Ok(()));
        Ok(hub.watch(create, lane)?)
    }

    /// Refuses a watch that the caller may not have, or may no longer have, and writes that to the audit log.
    pub(crate) fn permit_watch(&self, range: Option<&v1::KeyRange>) -> Result<(), EngineError> {
        let keys = v1::Selection { range: range.cloned(), ..v1::Selection::default() };
        let permitted = self.inner.kv.with_store(|store| self.permit_accesses(store, &keys));
        permitted.map(drop).inspect_err(|error| self.write_check(METHOD, Some(&keys), Err(error)))
    }

    /// Returns the next time that somebody may have lost a right.
    pub(crate) fn rights_changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut changes = self.inner.kv.access_changes();
        let caller = self.caller.clone();
        async move {
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Some(()) = OptionFuture::from(caller.as_ref().map(|caller| caller.jwt_key_removed())) => {}
                else => future::pending().await,
            }
        }
    }

    /// Resolves while watches here are silent although there are changes: see [`notice_stalls`].
    pub(crate) fn stalled(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stalled = self.inner.stalled.clone();
        async move {
            // The channel closes when the node ends, which has its own error.
            if stalled.wait_for(|stalled| *stalled).await.is_err() {
                future::pending::<()>().await;
            }
        }
    }
}

/// The last entry applied here, and the last one committed.
pub(in crate::engine) fn progress(kv: Arc<KvStateMachine>, consensus: Consensus) -> impl Fn() -> (LogIndex, LogIndex) {
    move || {
        // Not the position that openraft knows: it hears of many entries at once, perhaps seconds after the first.
        let applied = kv.with_store(|store| store.state().position);
        (applied.map_or(LogIndex(0), |position| position.index), consensus.progress().committed)
    }
}

/// Publishes whether this node has applied nothing for [`WATCH_WITHOUT_LEADER_MAX`] although more is committed.
///
/// That happens while its disk hangs. It still answers its leader, so it still knows one, and nothing else tells a
/// client that waits here for a lock that the lock has become free:
/// ```text
/// claimant    watches the lock on member F
/// F           its disk hangs; it hears its leader, and applies nothing
/// holder      releases the lock: committed by the others
/// claimant    waits, and nobody has the lock
/// ```
pub(in crate::engine) async fn notice_stalls(
    progress: impl Fn() -> (LogIndex, LogIndex),
    stalled: watch::Sender<bool>,
) {
    let mut stuck = None;
    loop {
        let (applied, committed) = progress();
        stuck = match stuck {
            _ if applied >= committed => None,
            Some((index, since)) if index == applied => Some((index, since)),
            _ => Some((applied, Instant::now())),
        };
        let is_stalled = stuck.is_some_and(|(_, since)| since.elapsed() >= WATCH_WITHOUT_LEADER_MAX);
        let has_changed = stalled.send_if_modified(|stalled| std::mem::replace(stalled, is_stalled) != is_stalled);
        if has_changed && is_stalled {
            tracing::warn!(
                %applied,
                %committed,
                "this node has stopped applying committed entries: its disk may be hung, or it is waiting for a \
                 snapshot; clients must watch through other nodes until it catches up"
            );
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn notice(progress: impl Fn() -> (u64, u64) + Send + 'static) -> watch::Receiver<bool> {
        let (noticed, stalled) = watch::channel(false);
        let progress = move || {
            let (applied, committed) = progress();
            (LogIndex(applied), LogIndex(committed))
        };
        tokio::spawn(notice_stalls(progress, noticed));
        stalled
    }

    /// Whether that is published within the hour.
    async fn becomes(stalled: &mut watch::Receiver<bool>, expected: bool) -> bool {
        let published = stalled.wait_for(|stalled| *stalled == expected);
        matches!(tokio::time::timeout(Duration::from_secs(3600), published).await, Ok(Ok(_)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_stalled_while_it_applies_nothing_and_more_is_committed() {
        assert!(!becomes(&mut notice(|| (5, 5)), true).await, "idle");
        let next = AtomicU64::new(5);
        let busy = move || {
            let applied = next.fetch_add(1, Ordering::Relaxed);
            (applied, applied + 4)
        };
        assert!(!becomes(&mut notice(busy), true).await, "busy");

        let applied = Arc::new(AtomicU64::new(5));
        let hung = Arc::clone(&applied);
        let mut stalled = notice(move || (hung.load(Ordering::Relaxed), 9));
        assert!(becomes(&mut stalled, true).await);
        applied.store(9, Ordering::Relaxed);
        assert!(becomes(&mut stalled, false).await, "its disk goes on");
    }
}

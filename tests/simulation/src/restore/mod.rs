//! Disaster recovery: one of the documented [`procedures`] makes a new cluster, which must not mislead the clients of the
//! old one.

mod procedures;

use std::time::Duration;

use d_engine_client::{Client, ErrorKind, KeyRange, LockGuard, Revision};
use d_engine_proto::v1;
use d_engine_tests::checkers::reference::{ReferenceHistory, state};
use d_engine_tests::wait;
use tokio::time::timeout;

use self::procedures::Restored;
pub(crate) use self::procedures::new_node;
use crate::actions::sessions;
use crate::cluster::{Cluster, OPERATOR_TIMEOUT};
use crate::trace;
use crate::workload::{history, leases};

/// Every backup has this key.
const KEY: &str = "round";
/// Longer than a run.
const LONG_TTL: Duration = Duration::from_secs(3000);

/// A client of the cluster that a restore may replace.
pub(crate) struct OldClient {
    client: Client,
    session: Option<u64>,
}

impl OldClient {
    /// The cluster must be free of faults.
    pub(crate) async fn connect(cluster: &Cluster) -> Self {
        let client = cluster.client();
        let written = wait::until("a write", wait::TIMEOUT, || async { client.put(KEY, "").await.ok() }).await;
        let revision = written.header.revision.get();
        cluster.ledger.borrow_mut().revision = revision;
        cluster.ledger.borrow_mut().compactable = revision - 1;
        Self { client, session: sessions::open(cluster, 1000 * LONG_TTL.as_secs()).await }
    }

    async fn lock(&self) -> Option<LockGuard> {
        let lock = self.client.lock(format!("old-{:?}", self.session)).value("").ttl(LONG_TTL);
        timeout(OPERATOR_TIMEOUT, lock.acquire()).await.ok()?.ok()
    }

    async fn check_notices_restore(&self, lock: Option<LockGuard>) -> Result<(), String> {
        match self.client.put("by a client of the old cluster", "").await {
            Err(error) if error.kind() == ErrorKind::WrongCluster => wait::pass(Duration::from_secs(3)).await,
            response => return Err(format!("a client of the old cluster was told: {response:?}")),
        }
        if lock.is_some_and(|lock| lock.is_held()) {
            return Err("a client holds its lock of the old cluster, although it has met the new one".to_owned());
        }
        Ok(())
    }
}

/// Replaces the cluster. The new store must have the keys that one of the `histories` had at the restored revision.
pub(crate) async fn restore(cluster: &Cluster, histories: &[&ReferenceHistory], old: &OldClient) -> Result<(), String> {
    trace::count("restore");
    let (lock, ()) = tokio::join!(old.lock(), draw_ids(cluster));
    let last_revision = Revision(cluster.ledger.borrow().revision);
    let restored = procedures::follow_any(cluster).await?;
    advance_ledger(cluster, &restored)?;

    let client = cluster.client();
    let read = || async { client.range(KeyRange::all()).revision(restored.revision).all().await.ok() };
    let found = state(wait::until("the restored keys", wait::TIMEOUT, read).await);
    // The backup may be of a time at which no client watched.
    let revision = restored.revision_before.get();
    for reference in histories.iter().filter(|reference| (reference.first()..=reference.last()).contains(&revision)) {
        reference
            .check_state(revision, &KeyRange::all(), &found)
            .map_err(|wrong| format!("the restored store: {wrong}"))?;
    }
    if restored.is_of_backup {
        history::check_restored(cluster, &client, revision).await?;
    }
    if revision > 0 && client.range(KeyRange::all()).revision(restored.revision_before).await.is_ok() {
        return Err(format!("the restored cluster serves revision {revision} of the old one"));
    }
    if client.watch(KEY).from(last_revision.next()).await.is_ok() {
        return Err(format!("a watch resumes after revision {last_revision} of the old cluster"));
    }
    if let Some((session, leader)) = old.session.zip(cluster.leader())
        && leader.direct.session().renew(leader.direct.timed(v1::SessionRenewRequest { session })).await.is_ok()
    {
        return Err(format!("session {session} has outlived a restore"));
    }
    draw_ids(cluster).await;
    if cluster.has_leftover() { Ok(()) } else { old.check_notices_restore(lock).await }
}

/// Grants a lease and opens a session, which checks that their IDs are new.
async fn draw_ids(cluster: &Cluster) {
    let client = cluster.client();
    tokio::join!(leases::grant(cluster, &client, Duration::from_secs(1)), sessions::open(cluster, 1000));
}

/// Writes since the backup are lost, but epochs must grow, and so must revisions, which are the fencing tokens.
fn advance_ledger(cluster: &Cluster, restored: &Restored) -> Result<(), String> {
    let mut ledger = cluster.ledger.borrow_mut();
    let (epoch, revision) = (restored.epoch.get(), restored.revision.get());
    if epoch <= ledger.epoch || revision <= ledger.revision {
        let (old_epoch, old_revision) = (ledger.epoch, ledger.revision);
        return Err(format!(
            "a restore went from epoch {old_epoch} to {epoch}, and revision {old_revision} to {revision}"
        ));
    }
    (ledger.epoch, ledger.revision, ledger.format) = (epoch, revision, 0);
    ledger.roles.clear();
    Ok(())
}

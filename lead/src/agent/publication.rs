//! The replica's address in the election, by which proxies find it. It is there only while the application is active.

use std::sync::Arc;

use d_engine_client::{Client, Compare, Error, KeyRange, Leadership, Op, Relation, Txn};

use super::PAUSE;
use crate::failover::request_key;

#[derive(Clone, Debug)]
pub(super) struct Publication {
    pub(super) client: Client,
    pub(super) election: String,
    pub(super) address: String,
}

impl Publication {
    fn keys(&self) -> KeyRange {
        KeyRange::prefix(format!("{}/", self.election))
    }

    /// Publishes the address, and keeps it published until an operator requests a failover.
    pub(super) async fn maintain(&self, leadership: &Leadership) -> Result<(), Error> {
        let request = request_key(&self.election, leadership.token());
        let cache = self.client.cache(self.keys()).await?;
        let mut changes = cache.changes();
        loop {
            let keys = cache.view()?;
            if keys.get(&request)?.is_some() {
                return Ok(());
            }
            // Replicas that share a virtual IP address withdraw each other's address when they start.
            if keys.get(leadership.key())?.is_some_and(|own| own.value.is_empty()) {
                leadership.proclaim(self.address.clone()).await?;
                tracing::info!(token = %leadership.token(), "the replica is active");
            }
            if changes.next().await.is_none() {
                // The changes end only when the client is closed, which the next read reports.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Withdraws the address. Unlike [`Leadership::proclaim`], this also works after a loss, which the key may outlast.
    pub(super) async fn withdraw(self, leadership: Arc<Leadership>) {
        let empty = Op::put(leadership.key(), "").lease(leadership.lease());
        if let Err(error) = self.client.txn(Txn::new().when(leadership.still_leads()).then(empty)).await {
            tracing::debug!(%error, "cannot withdraw the address; it stays until the replica has resigned");
        }
    }

    /// Withdraws the address if an earlier agent of this replica was killed as the leader. Retries until the cluster
    /// responds, because servers that come back give that agent's lease its full TTL again.
    ///
    /// The key itself stays: an equal address does not prove that its agent is dead.
    pub(super) async fn withdraw_stale(self) {
        while let Err(error) = self.try_withdraw_stale().await {
            tracing::debug!(%error, "cannot look for the address of an earlier agent; retrying");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn try_withdraw_stale(&self) -> Result<(), Error> {
        let leader = self.client.election(self.election.clone()).leader().await?;
        let Some(leader) = leader.filter(|leader| leader.value == self.address) else { return Ok(()) };
        let keys = self.client.range(self.keys()).all().await?;
        if let Some(kv) = keys.iter().find(|kv| kv.create_revision == leader.token.revision)
            && let Some(lease) = kv.lease
        {
            let exists = Compare::create_revision(&kv.key, Relation::Equal, kv.create_revision);
            self.client.txn(Txn::new().when(exists).then(Op::put(&kv.key, "").lease(lease))).await?;
            tracing::info!(token = %leader.token, "withdrew the address that an earlier agent had published");
        }
        Ok(())
    }
}

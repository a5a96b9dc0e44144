//! Leases, which must last as long as their renewals were confirmed.

use std::cell::Cell;
use std::future::ready;
use std::time::Duration;

use d_engine_client::{Client, Consistency, ErrorKind, LeaseId};
use d_engine_proto::{etcdserverpb as etcd, v1};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::{Turn, unique};
use crate::clock;
use crate::cluster::Cluster;
use crate::settings::time_between;

/// No action's lease has a longer TTL, or [`wait_for_expiry`] would overlook it.
pub(super) const TTL_MAX_MS: u64 = 3000;
const RENEWALS_MAX: usize = 20;
const RENEWING_TIME: Duration = Duration::from_secs(6);

/// Waits until the leases of all actions have expired. The watch checker needs a store that no longer changes.
pub(crate) async fn wait_for_expiry(cluster: &Cluster) {
    wait::until("the leases to expire", wait::PATIENCE, || async {
        let node = cluster.leader()?.direct.clone();
        let listed = node.lease().list(node.timed(v1::LeaseListRequest::default())).await.ok()?;
        listed.get_ref().leases.iter().all(|lease| lease.ttl_ms > TTL_MAX_MS).then_some(())
    })
    .await;
}

/// Grants a lease. Its ID must be new.
pub(crate) async fn grant(cluster: &Cluster, client: &Client, ttl: Duration) -> Option<LeaseId> {
    let lease = client.grant_lease(ttl).await.ok()?.lease;
    if !cluster.ledger.borrow_mut().leases.insert(lease.get()) {
        cluster.report(format!("lease {lease} was granted twice"));
    }
    Some(lease)
}

/// Renews a lease for a while, often at the last moment or always at one node. Its key must last as long as was confirmed.
pub(super) async fn lease(Turn { cluster, victim, .. }: Turn) {
    let (client, key, ttl) = (cluster.client(), unique("leased"), time_between(500, TTL_MAX_MS));
    let promised = Cell::new(clock::elapsed() + ttl);
    let Some(lease) = grant(cluster, &client, ttl).await else { return };
    let gone = async {
        match client.put(&key, "").lease(lease).await {
            Ok(_) => {}
            Err(error) => return (error.kind() == ErrorKind::LeaseNotFound).then(clock::elapsed),
        }
        while !client.get(&key).consistency(Consistency::Linearizable).await.is_ok_and(|found| found.kv.is_none()) {
            wait::pass(ttl / 2).await;
        }
        Some(clock::elapsed())
    };
    let (is_late, stays, ended) = (fastrand::bool(), fastrand::bool(), Cell::new(None));
    let moments = stream::repeat(()).then(async |()| {
        let last_moment = promised.get().saturating_sub(clock::elapsed()) + time_between(5, 320);
        let is_overdue = promised.get() < clock::elapsed();
        let usual = if is_overdue { time_between(100, 400) } else { ttl.mul_f64(0.8 * fastrand::f64()) };
        wait::pass(if is_late && !is_overdue && fastrand::bool() { last_moment } else { usual }).await;
    });
    let moments = moments.take_while(|()| ready(ended.get().is_none())).take(RENEWALS_MAX);
    let renewals = moments.for_each_concurrent(None, async |()| {
        let leader = fastrand::choice(cluster.leaders()).filter(|leader| !stays && cluster.has(leader));
        let sent = clock::elapsed();
        match renew(&leader.as_ref().unwrap_or(&victim).direct, lease.get()).await {
            Some(true) => promised.set(promised.get().max(sent + ttl)),
            Some(false) => ended.set(ended.get().or(Some(clock::elapsed()))),
            None => {}
        }
    });
    let (gone, _) = tokio::join!(timeout(RENEWING_TIME, gone), timeout(RENEWING_TIME, renewals));
    if let Some(gone) = gone.ok().flatten().into_iter().chain(ended.get()).find(|gone| *gone < promised.get()) {
        cluster.report(format!("lease {lease} had expired at {gone:?}, and was confirmed until {:?}", promised.get()));
    }
}

/// Renews a lease through any of the APIs, and returns whether it exists.
async fn renew(node: &DirectNode, lease: u64) -> Option<bool> {
    let request = v1::LeaseRenewRequest { lease };
    Some(match fastrand::u8(..3) {
        0 => node.lease().renew(node.timed(request)).await.ok()?.get_ref().ttl_ms > 0,
        1 => {
            node.lease().keep_alive(stream::iter([request])).await.ok()?.into_inner().message().await.ok()??.ttl_ms > 0
        }
        _ => {
            let requests = stream::iter([etcd::LeaseKeepAliveRequest { id: lease.cast_signed() }]);
            let responses = etcd::lease_client::LeaseClient::new(node.channel()).lease_keep_alive(requests).await;
            // In whole seconds, so 0 may also mean that the lease is short.
            return (responses.ok()?.into_inner().message().await.ok()??.ttl > 0).then_some(true);
        }
    })
}

//! Leases, and applications that hold a lock or a permit and may be paused meanwhile.

use std::rc::{Rc, Weak};
use std::time::Duration;

use d_engine_client::{Consistency, ErrorKind, LockGuard};
use d_engine_proto::v1;
use d_engine_tests::wait;

use super::{Turn, unique};
use crate::cluster::Cluster;
use crate::process::Process;
use crate::settings::{one_in, time_between};
use crate::{clock, host, trace};

const APPLICATIONS_MAX: usize = 4;
const TTL_MAX_MS: u64 = 3000;

/// Waits until the leases of these actions have expired. The watch checker needs a store that no longer changes.
pub(crate) async fn wait_for_expiry(cluster: &Cluster) {
    wait::until("the leases to expire", wait::PATIENCE, || async {
        let node = cluster.leader()?.direct.clone();
        let listed = node.lease().list(node.timed(v1::LeaseListRequest::default())).await.ok()?;
        listed.get_ref().leases.iter().all(|lease| lease.ttl_ms > TTL_MAX_MS).then_some(())
    })
    .await;
}

/// Renews a lease a few times, at any node and often at the last moment. Its key must last as long as was confirmed.
pub(super) async fn lease(Turn { cluster, .. }: Turn) {
    let (client, key, ttl) = (cluster.client(), unique("leased"), time_between(500, TTL_MAX_MS));
    let mut promised = clock::elapsed() + ttl;
    let Ok(granted) = client.grant_lease(ttl).await else { return };
    if !cluster.ledger.borrow_mut().leases.insert(granted.lease.get()) {
        cluster.report(format!("lease {} was granted twice", granted.lease));
    }
    let mut is_gone = match client.put(&key, "").lease(granted.lease).await {
        Ok(_) => false,
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => true,
        Err(_) => return,
    };
    let end = clock::elapsed() + Duration::from_secs(5);
    while !is_gone && clock::elapsed() < end {
        wait::pass((ttl / 2).mul_f64(fastrand::f64())).await;
        let (sent, node) = (clock::elapsed(), cluster.any().direct.clone());
        if node.lease().renew(node.timed(v1::LeaseRenewRequest { lease: granted.lease.get() })).await.is_ok() {
            promised = sent + ttl;
        }
        wait::pass((ttl / 2).mul_f64(fastrand::f64())).await;
        is_gone = client.get(&key).consistency(Consistency::Linearizable).await.is_ok_and(|found| found.kv.is_none());
    }
    if is_gone && clock::elapsed() < promised {
        cluster.report(format!("the lease of {key} has expired, although it was confirmed until {promised:?}"));
    }
}

pub(super) async fn lock(turn: Turn) {
    start_application(turn.cluster, 1);
}

pub(super) async fn semaphore(turn: Turn) {
    start_application(turn.cluster, 2);
}

pub(super) async fn pause_client(turn: Turn) {
    if let Some(application) = fastrand::choice(turn.cluster.applications.borrow().iter()) {
        application.pause.extend(turn.end);
    }
}

fn start_application(cluster: &'static Cluster, permits: u32) {
    let mut applications = cluster.applications.borrow_mut();
    if applications.len() < APPLICATIONS_MAX {
        applications.push(Process::start(host::current(), hold(cluster, permits)));
    }
}

/// Takes a permit, works for a while, and releases it or crashes.
async fn hold(cluster: &Cluster, permits: u32) {
    let client = cluster.client();
    // The default value has the process ID, which differs from run to run.
    let lock = client.semaphore(format!("permits-{permits}"), permits).value("").ttl(time_between(700, TTL_MAX_MS));
    let Ok(guard) = lock.timeout(Duration::from_secs(5)).acquire().await.map(Rc::new) else { return };
    if guard.is_held() {
        trace::count("lock or permit held");
        check_holder(cluster, &guard, permits);
    }
    wait::pass(time_between(100, 5000)).await;
    if let Some(guard) = Rc::into_inner(guard).filter(|_| !one_in(4)) {
        let _ = guard.release().await;
    }
}

/// Also asks the holders that are paused, because they could resume now.
fn check_holder(cluster: &Cluster, guard: &Rc<LockGuard>, permits: u32) {
    let mut ledger = cluster.ledger.borrow_mut();
    let holders = ledger.holders.entry(permits).or_default();
    holders.push(Rc::downgrade(guard));
    let holding = holders.iter().filter_map(Weak::upgrade).filter(|holder| holder.is_held()).count();
    if holding > permits as usize {
        cluster.report(format!("{holding} clients believe that they hold one of {permits} permits"));
    }
    if permits == 1 && ledger.token.replace(guard.token()) >= Some(guard.token()) {
        cluster.report(format!("the fencing token {} is not greater than that of the last holder", guard.token()));
    }
}

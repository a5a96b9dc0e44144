//! Leases and their renewals. A confirmation is a promise that the oracle holds the cluster to.

use std::cell::Cell;
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::{Client, Error, LeaseId};
use d_engine_proto::etcdserverpb as etcd;
use d_engine_proto::v1::{self, HolderState, control_client::ControlClient};
use d_engine_tests::cluster::direct::DirectNode;
use d_engine_tests::wait;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;
use tonic::Request;

use super::holders::Holder;
use super::users::Caller;
use super::{pass_or_race, random, working_time};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::settings::{one_in, time_between};
use crate::{clock, trace};

const RENEWALS_MAX: usize = 20;
const RENEWING_TIME: Duration = Duration::from_secs(6);

/// Grants a lease. Its ID must be new.
pub(crate) async fn grant(cluster: &Cluster, client: &Client, ttl: Duration) -> Option<LeaseId> {
    // So far ahead that no other lease gets it meanwhile.
    let chosen =
        if one_in(8) { cluster.oracle.borrow().state().last_lease + fastrand::u64(1 << 16..1 << 32) } else { 0 };
    let lease = client.grant_lease(ttl).id(LeaseId(chosen)).await.ok()?.lease;
    if !cluster.ledger.borrow_mut().leases.insert(lease.get()) {
        cluster.report(format!("lease {lease} was granted twice"));
    }
    Some(lease)
}

/// Keeps a few leases with keys alive for a while, and revokes them or lets them expire.
pub(crate) async fn keep(turn: Turn, client: Client) -> Result<(), Error> {
    join_all((0..fastrand::usize(1..=3)).map(|_| keep_one(&turn, &client))).await.into_iter().collect()
}

async fn keep_one(turn: &Turn, client: &Client) -> Result<(), Error> {
    let keeper = Rc::new(if one_in(4) {
        client.keep_alive(client.grant_lease(random::ttl()).await?.lease).await?
    } else {
        client.keep_lease(random::ttl()).timeout(working_time()).await?
    });
    Holder::add(turn.cluster, keeper.id(), None, &keeper, |it| (it.hold_state(), it.remaining()));
    let _running = if one_in(4) { Some(keeper.begin_work()?) } else { None };
    let put = client.put(random::key(), random::value(turn.cluster)).lease(keeper.id());
    let _ = tokio::join!(put.into_future(), timeout(turn.remaining().max(keeper.ttl()), keeper.lost()));
    match fastrand::u8(..4) {
        0 => keeper.revoke().await?,
        1 => keeper.revoke_within(working_time()).await?,
        _ => return Ok(()),
    };
    turn.cluster.check(|oracle| oracle.leases.check_gone(keeper.id().get()));
    Ok(())
}

/// A page has the granted leases after an ID that existed throughout the request, and none that had ended before.
pub(crate) async fn list(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let (after, limit) = (if fastrand::bool() { random::lease(cluster) } else { 0 }, fastrand::u64(..5));
    let (began, before) = (clock::elapsed(), cluster.oracle.borrow().state().leases.clone());
    let request = client.leases().after(LeaseId(after)).limit(limit);
    let listed = if fastrand::bool() { request.all().await? } else { request.await?.leases };
    let ids: Vec<_> = listed.iter().map(|it| it.lease.get()).collect();
    cluster.check(|oracle| {
        for summary in &listed {
            let lifetime = oracle.leases.get(summary.lease.get())?;
            let has_ended = lifetime.end.is_some_and(|end| end.time < began);
            if has_ended || lifetime.is_of_one_key || summary.ttl != lifetime.ttl {
                return Err(format!("a list of {began:?} has {summary:?}, whose end is {:?}", lifetime.end));
            }
        }
        let last = ids.last().copied().filter(|_| ids.len() as u64 == limit).unwrap_or(u64::MAX);
        let is_due = |id: u64| after < id && id <= last && oracle.state().leases.contains_key(&id);
        let missing = before.iter().find(|(id, lease)| !lease.own && is_due(**id) && !ids.contains(id));
        let is_in_order = [after].iter().chain(&ids).is_sorted_by(|a, b| a < b);
        if missing.is_some() || !is_in_order || limit != 0 && ids.len() as u64 > limit {
            return Err(format!("up to {limit} leases after {after} are listed as {ids:?}, without {missing:?}"));
        }
        Ok(())
    });
    Ok(())
}

/// Renews a new lease for a while, often at the last moment or always at one node.
pub(crate) async fn lease(Turn { cluster, victim, .. }: Turn) {
    let ttl = time_between(500, 3000).min(random::TTL_MAX);
    let promised = Cell::new(clock::elapsed() + ttl);
    let Some(LeaseId(lease)) = grant(cluster, &cluster.client(), ttl).await else { return };
    cluster.workload.leases.borrow_mut().push(lease);
    cluster.check(|oracle| oracle.leases.get(lease)?.promise(promised.get()));
    let (is_late, stays, has_ended) = (fastrand::bool(), fastrand::bool(), Cell::new(false));
    let moments = stream::repeat(()).then(async |()| {
        let last_moment = promised.get().saturating_sub(clock::elapsed()) + time_between(5, 320);
        let is_overdue = promised.get() < clock::elapsed();
        let usual = if is_overdue { time_between(100, 400) } else { ttl.mul_f64(0.8 * fastrand::f64()) };
        wait::pass(if is_late && !is_overdue && fastrand::bool() { last_moment } else { usual }).await;
    });
    let moments = moments.take_while(|()| ready(!has_ended.get())).take(RENEWALS_MAX);
    let renewals = moments.for_each_concurrent(None, async |()| {
        let leader = fastrand::choice(cluster.leaders()).filter(|leader| !stays && cluster.has(leader));
        let sent = clock::elapsed();
        match renew(cluster, &leader.as_ref().unwrap_or(&victim).direct, lease, None).await {
            Some(true) => promised.set(promised.get().max(sent + ttl)),
            Some(false) => has_ended.set(true),
            None => {}
        }
    });
    let _ = timeout(RENEWING_TIME, renewals).await;
}

/// Renews the lease of any key in the name of its holder, often just after one of the two has ended.
pub(crate) async fn renew_any(turn: Turn) {
    let cluster = turn.cluster;
    pass_or_race(cluster, turn.remaining(), random::PREFIX.as_bytes()).await;
    let Some(kv) = random::leased_key(cluster) else { return };
    let node = cluster.leader().filter(|_| fastrand::bool()).unwrap_or(turn.victim);
    let _ = timeout(random::TTL_MAX, renew(cluster, &node.direct, kv.lease, fastrand::bool().then_some(kv))).await;
}

/// Returns whether the lease exists. A lease or a holder's `key` that is confirmed must have existed during the request.
pub(super) async fn renew(cluster: &Cluster, node: &DirectNode, lease: u64, key: Option<v1::KeyValue>) -> Option<bool> {
    let caller = Caller::draw(cluster, node).await;
    let sent = clock::elapsed();
    let deletion = key.as_ref().and_then(|kv| cluster.oracle.borrow().deletion(&kv.key, kv.create_revision));
    // So old that it never supersedes the real holder.
    let holder = key.map(|v1::KeyValue { key, create_revision, value, .. }| v1::LockHolder {
        key,
        create_revision,
        value,
        nonce: 0,
        age_ms: u32::MAX.into(),
    });
    let result = send_renewal(node, &caller, lease, holder).await.filter(|result| !result.denied)?;
    trace::count("renewal checked");
    cluster.check(|oracle| match deletion {
        _ if result.ttl_ms == 0 => oracle.leases.check_gone(lease),
        Some(deletion) if result.holder() != HolderState::Unspecified => {
            Err(format!("a renewal of lease {lease} at {sent:?} has found a key after its deletion: {deletion:?}"))
        }
        _ => {
            let lifetime = oracle.leases.get(lease)?;
            lifetime.promise(sent + lifetime.ttl.max(Duration::from_millis(result.ttl_ms)))
        }
    });
    Some(result.ttl_ms > 0)
}

/// Uses any API that can carry the renewal.
async fn send_renewal(
    node: &DirectNode,
    caller: &Caller,
    lease: u64,
    holder: Option<v1::LockHolder>,
) -> Option<v1::RenewalResult> {
    let request = v1::LeaseRenewRequest { lease };
    let ttl_ms = match holder.is_none().then(|| fastrand::u8(..4)) {
        Some(0) => node.lease().renew(caller.sign(node.timed(request))).await.ok()?.get_ref().ttl_ms,
        Some(1) => {
            let requests = caller.sign(Request::new(stream::iter([request])));
            node.lease().keep_alive(requests).await.ok()?.into_inner().message().await.ok()??.ttl_ms
        }
        Some(2) => {
            let requests = stream::iter([etcd::LeaseKeepAliveRequest { id: lease.cast_signed() }]);
            let responses = etcd::lease_client::LeaseClient::new(node.channel())
                .lease_keep_alive(caller.sign(Request::new(requests)))
                .await;
            // It is rounded to seconds, so it only shows that the lease exists, and 0 may also mean that it is short.
            (responses.ok()?.into_inner().message().await.ok()??.ttl > 0).then_some(1)?
        }
        _ => {
            let requests = stream::iter([v1::ControlRequest { renewals: vec![v1::Renewal { id: 1, lease, holder }] }]);
            let responses = ControlClient::new(node.channel()).exchange(caller.sign(Request::new(requests))).await;
            return responses.ok()?.into_inner().message().await.ok()??.results.pop();
        }
    };
    Some(v1::RenewalResult { ttl_ms, ..Default::default() })
}

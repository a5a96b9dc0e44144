//! Read-modify-writes of the shared keys. Each changes exactly the version that its function saw last.

use std::time::Duration;

use bytes::Bytes;
use d_engine_client::{Change, Client, Error, KeyValue, Outcome, UpdateResponse};
use futures_util::future::join_all;

use super::{random, registrations};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::{Oracle, expect};
use crate::settings::{one_in, time_between};
use crate::trace;

/// Several updates of one key compete, within the client and with other clients.
pub(crate) async fn update(Turn { cluster, .. }: Turn, client: Client) -> Result<(), Error> {
    let key = random::key();
    join_all((0..fastrand::u8(1..4)).map(|_| update_once(cluster, &client, &key))).await.into_iter().collect()
}

async fn update_once(cluster: &Cluster, client: &Client, key: &Bytes) -> Result<(), Error> {
    let (began, ttl) = (cluster.oracle.borrow().state().revision, one_in(3).then(random::ttl));
    let mut calls: Vec<(Option<KeyValue>, Change)> = Vec::new();
    let mut update = client.update(key, |kv| {
        let change = match fastrand::u8(..6) {
            0 => Change::Keep,
            // A registration would take that for the cleanup of another registration.
            1 if kv.is_none_or(|kv| !kv.value.starts_with(registrations::OWNER.as_bytes())) => Change::Delete,
            _ => Change::Put(random::number()),
        };
        calls.push((kv.cloned(), change.clone()));
        change
    });
    if let Some(ttl) = ttl {
        update = update.ttl(ttl);
    }
    let result = if one_in(3) { update.timeout(time_between(50, 1600)).await } else { update.await };
    let may_have_written = result.as_ref().err().is_none_or(|error| error.outcome() != Outcome::NotApplied);
    let last = calls.pop_if(|_| may_have_written);
    cluster.check(|oracle| {
        let mut versions = oracle.events_after(began).iter().filter_map(|event| event.after.as_ref());
        if let Some(kv) = versions.find(|kv| calls.iter().any(|(_, it)| *it == Change::Put(kv.value.clone()))) {
            return Err(format!("an update has written {kv:?}, and then tried again or reported no write"));
        }
        let Ok(response) = &result else { return Ok(()) };
        trace::count("update checked");
        let (seen, change) = last.ok_or("an update has not called its function")?;
        check(oracle, key, seen.as_ref(), &change, ttl, response)?;
        if response.header.revision.get() < began { Err(format!("{response:?} is stale")) } else { Ok(()) }
    });
    result.map(drop)
}

fn check(
    oracle: &Oracle,
    key: &Bytes,
    seen: Option<&KeyValue>,
    change: &Change,
    ttl: Option<Duration>,
    response: &UpdateResponse,
) -> Result<(), String> {
    let (revision, changed) = (response.header.revision.get(), response.changed);
    let version_at =
        |revision| Ok::<_, String>(oracle.at(revision)?.unwrap_or_default().remove(key).map(KeyValue::from));
    expect("the version that an update has seen", &seen.cloned(), &version_at(revision - u64::from(changed))?)?;
    expect("the version that an update has left", &response.kv, &version_at(revision)?)?;
    let expected = match change {
        Change::Keep => (false, seen.map(|kv| &kv.value)),
        Change::Delete => (seen.is_some(), None),
        Change::Put(value) => (true, Some(value)),
    };
    expect("the effect of an update", &(changed, response.kv.as_ref().map(|kv| &kv.value)), &expected)?;
    let Some(KeyValue { lease, .. }) = response.kv.as_ref().filter(|_| changed) else { return Ok(()) };
    let [before, after] =
        [seen.and_then(|kv| kv.lease), *lease].map(|it| it.and_then(|it| oracle.leases.find(it.get())));
    let is_right = match (before, after) {
        (Some(before), Some(after)) if before.is_of_one_key => after.is_of_one_key && after.ttl <= before.ttl,
        (Some(_), Some(_)) => seen.is_some_and(|kv| kv.lease == *lease),
        (None, Some(after)) => seen.is_none() && ttl.is_some_and(|ttl| ttl.as_millis() == after.ttl.as_millis()),
        (None, None) => seen.is_some() || ttl.is_none(),
        (Some(_), None) => false,
    };
    if is_right { Ok(()) } else { Err(format!("an update with the TTL {ttl:?} has turned {seen:?} into {response:?}")) }
}

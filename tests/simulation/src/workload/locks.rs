//! Locks and semaphores. [`Holder`] checks that they exclude each other.

use std::rc::Rc;
use std::time::Duration;

use d_engine_client::{Client, Compare, Error, Lock, LockClaimant, Op, Txn};

use super::holders::{Holder, QueueEntry};
use super::{pass_or_race, random, working_time};
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::{Cause, expect};
use crate::settings::one_in;
use crate::trace;

pub(crate) async fn lock(turn: Turn, client: Client) -> Result<(), Error> {
    // The release of a brief hold does not read the holder's key first.
    let (times, time_max) = if one_in(12) { (12, Duration::ZERO) } else { (1, working_time()) };
    let ttl = random::ttl();
    for _ in 0..times {
        hold(&turn, &client, 1, ttl, time_max).await?;
    }
    Ok(())
}

pub(crate) async fn semaphore(turn: Turn, client: Client) -> Result<(), Error> {
    hold(&turn, &client, 2, random::ttl(), working_time()).await
}

/// Takes a permit, works for a while, and releases or drops it.
async fn hold(turn: &Turn, client: &Client, permits: u32, ttl: Duration, time_max: Duration) -> Result<(), Error> {
    // Sometimes a client disagrees with the others on the number of permits.
    let name = format!("shared/permits-{}", if one_in(12) { 3 - permits } else { permits });
    let lock = client.semaphore(&name, permits).ttl(ttl);
    let lock = match fastrand::u8(..6) {
        0 => lock.value("a value"),
        1 => lock.label("a label"),
        _ => lock,
    };
    if one_in(6) {
        check_status(turn.cluster, &lock, &name).await?;
    }
    let guard = Rc::new(match fastrand::u8(..4) {
        0 => lock.acquire_now().await?,
        1 => lock.timeout(if one_in(4) { Duration::ZERO } else { working_time() }).acquire().await?,
        _ => lock.acquire().await?,
    });
    trace::count("lock or permit held");
    let place = || QueueEntry { key: guard.key(), token: guard.token(), permits: Some(permits) };
    Holder::add(turn.cluster, guard.lease(), Some(place()), &guard, |it| (it.hold_state(), it.remaining()));
    let key = guard.key();
    let work = pass_or_race(turn.cluster, time_max.min(turn.remaining()), &key);
    if one_in(2) {
        let _ = guard.while_held(work).await;
    } else {
        // Like a thread, this work ignores a loss, and may outlive its client.
        let _running = guard.begin_work()?;
        work.await;
        check_not_released(turn.cluster, &place());
    }
    if !time_max.is_zero() && one_in(3) {
        return write_fenced(turn.cluster, client, guard.still_held(), place()).await;
    }
    let place = place();
    match fastrand::bool() {
        true => guard.release_within(working_time()).await?,
        false => Rc::into_inner(guard).expect("a holder has only a weak reference").release().await?,
    }
    check_released(turn.cluster, &place);
    Ok(())
}

/// The status lists the queue as it was at some revision during the request.
async fn check_status(cluster: &Cluster, lock: &Lock, name: &str) -> Result<(), Error> {
    let began = cluster.oracle.borrow().state().revision;
    let status = lock.status().await?;
    let listed: Vec<_> = status.holders.iter().chain(&status.waiters).collect();
    cluster.check(|oracle| {
        let permits = listed.first().map_or(0, |first| first.permits);
        let holding = listed.iter().take(permits as usize).take_while(|it| it.permits == permits).count();
        expect(format_args!("the number of holders in {status:?}"), &status.holders.len(), &holding)?;
        let entry = |it: &&LockClaimant| (it.token.revision.get(), it.key.clone());
        for revision in began..=oracle.state().revision {
            let keys = oracle.at(revision)?.unwrap_or_default().into_values();
            let mut queue: Vec<_> =
                keys.filter(|kv| kv.key.starts_with(name.as_bytes())).map(|kv| (kv.create_revision, kv.key)).collect();
            queue.sort();
            if listed.iter().map(entry).eq(queue) {
                return Ok(());
            }
        }
        Err(format!("the queue has not been {status:?} since revision {began}"))
    });
    Ok(())
}

/// The write succeeds exactly while the holder's key exists.
pub(super) async fn write_fenced(
    cluster: &Cluster,
    client: &Client,
    fence: Compare,
    place: QueueEntry,
) -> Result<(), Error> {
    let response = client.txn(Txn::new().when(fence).then(Op::put(random::key(), random::value(cluster)))).await?;
    cluster.check(|oracle| {
        let is_held = oracle.at(response.header.revision.get())?.is_some_and(|keys| keys.contains_key(&place.key));
        expect(format_args!("the success of a write that {:?} fences", place.key), &response.succeeded, &is_held)
    });
    Ok(())
}

pub(super) fn check_released(cluster: &Cluster, QueueEntry { key, token, .. }: &QueueEntry) {
    cluster.check(|oracle| {
        oracle.deletion(key, token.revision.get()).map(drop).ok_or(format!("{key:?} exists after its release"))
    });
}

fn check_not_released(cluster: &Cluster, QueueEntry { key, token, .. }: &QueueEntry) {
    cluster.check(|oracle| match oracle.deletion(key, token.revision.get()) {
        Some(deletion) if deletion.cause == Cause::Recipe => Err(format!("{key:?} was released under running work")),
        _ => Ok(()),
    });
}

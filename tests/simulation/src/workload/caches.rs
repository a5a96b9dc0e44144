//! Caches. One always shows the keys as of its revision, never goes back, and catches up in the end.

use d_engine_client::{Cache, CacheChange, CacheState, CacheView, Client, Error, KeyRange, KeyValue, Revision};
use d_engine_model::access::Need;
use d_engine_tests::checkers::reference::{State, View, contains, state};
use d_engine_tests::wait;
use tokio::time::timeout;

use super::random;
use super::watches::Cursor;
use crate::actions::Turn;
use crate::cluster::Cluster;
use crate::oracle::{Oracle, expect};
use crate::settings::{one_in, time_between};
use crate::trace;

pub(crate) async fn cache(turn: Turn, client: Client) -> Result<(), Error> {
    let (cluster, range) = (turn.cluster, random::key_range());
    let mut cursor = Cursor { view: View::of(range.clone()), revision: cluster.oracle.borrow().state().revision };
    let call = client.cache(range.clone());
    let call = if one_in(4) { call.timeout(time_between(50, 1600)) } else { call };
    let cache = if fastrand::bool() { call.lazy() } else { call.await? };
    let (mut copy, mut changes) = match cache.view_and_changes() {
        Ok((view, changes)) => (state(view.iter().cloned()), changes),
        Err(_) if !cache.is_loaded() => (State::new(), cache.changes()),
        Err(error) => return Err(error),
    };
    loop {
        check_reads(cluster, &cache, &mut cursor);
        let batch = match timeout(turn.remaining().min(time_between(100, 1600)), changes.next_batch()).await {
            Ok(Some(batch)) => batch,
            Err(_) if !turn.remaining().is_zero() => continue,
            _ => break,
        };
        cluster.check(|oracle| check_changes(oracle, &range, &mut copy, batch));
        if one_in(8) {
            wait::pass(time_between(100, 1600)).await;
        }
    }
    // It recovers from an error, such as a lost permission, once the cause is gone.
    let goal = Revision(cursor.goal(cluster));
    while let Err(error) = cache.wait_for(goal).await {
        if cluster.workload.is_closing() {
            return Err(error);
        }
        wait::pass(time_between(100, 1600)).await;
    }
    check_reads(cluster, &cache, &mut cursor);
    Ok(())
}

fn check_reads(cluster: &Cluster, cache: &Cache, cursor: &mut Cursor) {
    let (range, status) = (cursor.view.range.clone(), (cache.is_loaded(), cache.state()));
    cluster.check(|oracle| {
        let can_read = matches!(status, (true, CacheState::Fresh | CacheState::Stale));
        expect(format_args!("whether a cache that is {status:?} can be read"), &cache.view().is_ok(), &can_read)?;
        let Ok(view) = cache.view() else { return Ok(()) };
        let revision = view.revision().get();
        if std::mem::replace(&mut cursor.revision, revision) > revision {
            return Err(format!("the cache of {range:?} has gone back to revision {revision}"));
        }
        trace::count("cache checked");
        check_content(oracle, &range, revision, &state(view.iter().cloned()))?;
        if let Some(newest) = view.iter().map(|kv| kv.mod_revision.get()).max() {
            oracle.permissions.check_may_see(cluster.workload.user(), &Need::Read(range.clone().into()), newest)?;
        }
        check_lookups(cache, &view, &range)
    });
}

/// A lookup beyond the cached range must fail.
fn check_lookups(cache: &Cache, view: &CacheView, cached: &KeyRange) -> Result<(), String> {
    let (key, part) = (random::key(), random::key_range());
    let expected = contains(cached, &key).then(|| view.iter().find(|kv| kv.key == key).cloned());
    expect(format_args!("{key:?} in the cache of {cached:?}"), &cache.get(&key).ok(), &expected)?;
    let is_cached = cached.start() <= part.start() && part.end() <= cached.end();
    let expected = is_cached.then(|| view.iter().filter(|kv| contains(&part, &kv.key)).cloned().collect());
    expect(format_args!("{part:?} in the cache of {cached:?}"), &cache.range(&part).ok(), &expected)?;
    let all: Vec<KeyValue> = view.iter().cloned().collect();
    let found = (cache.len().ok(), cache.is_empty().ok(), cache.iter().ok().map(Iterator::collect));
    expect("the keys of a cache", &found, &(Some(all.len()), Some(all.is_empty()), Some(all)))
}

/// Applied in order, the changes must lead to the keys as of their last revision.
fn check_changes(oracle: &Oracle, range: &KeyRange, copy: &mut State, batch: Vec<CacheChange>) -> Result<(), String> {
    let revision = batch.last().ok_or("a cache has reported an empty batch")?.revision.get();
    for CacheChange { key, before, after, .. } in batch {
        let replaced = match after {
            Some(kv) => copy.insert(key.clone(), kv.into()),
            None => copy.remove(&key),
        };
        expect(format_args!("the version of {key:?} before a cache's change"), &before.map(Into::into), &replaced)?;
    }
    check_content(oracle, range, revision, copy)
}

pub(super) fn check_content(oracle: &Oracle, range: &KeyRange, revision: u64, found: &State) -> Result<(), String> {
    let Some(keys) = oracle.at(revision)? else { return Ok(()) };
    let expected = state(keys.into_values().filter(|kv| contains(range, &kv.key)).map(Into::into));
    expect(format_args!("the copy of {range:?} at {revision}"), found, &expected)
}

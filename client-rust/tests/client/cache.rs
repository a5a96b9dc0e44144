//! List-then-watch and local caches against nodes that break streams, fall behind and compact.

use std::collections::{BTreeMap, VecDeque};

use d_engine_client::{
    Bytes, CacheChange, CacheState, CacheView, Consistency, ErrorKind, KeyRange, KeyValue, Revision,
};
use d_engine_proto::{ErrorCode, v1};
use futures_util::FutureExt;

use super::fake_store::{Break, FakeStore, How, client, delete, eventually, nodes, put, soon, start_at};
use crate::seed::seed;

fn below_k() -> KeyRange {
    KeyRange::prefix("k/")
}

fn list(store: &FakeStore, revision: Revision) -> Vec<KeyValue> {
    store.list(&below_k().into(), revision.get()).into_iter().map(KeyValue::from).collect()
}

/// The view has to equal the store at its revision.
fn check(view: &CacheView, store: &FakeStore, context: &str) {
    let held: Vec<_> = view.iter().cloned().collect();
    assert_eq!(held, list(store, view.revision()), "{context}: at {}", view.revision());
    assert_eq!(view.len(), held.len());
}

fn filled() -> FakeStore {
    let store = FakeStore::new();
    for at in 0..5 {
        store.apply(&[put(&format!("k/{at}"), "1"), put(&format!("x/{at}"), "1")]);
    }
    store
}

#[tokio::test]
async fn nothing_is_missed_between_the_list_and_the_watch() {
    let store = filled();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| {
        script.after_list = Some(Box::new(|store| {
            store.apply(&[put("k/0", "2"), delete("k/1")]);
        }));
    });
    let mut snapshot = client(&nodes).watch_from_snapshot(below_k()).previous().await.unwrap();
    assert_eq!((snapshot.revision, snapshot.kvs.clone()), (Revision(5), list(&store, Revision(5))));
    let update = soon("the change in between", snapshot.watch.next()).await.unwrap().unwrap();
    assert_eq!((update.revision, update.events.len()), (Revision(6), 2));
    assert_eq!(update.events[1].previous(), snapshot.kvs.get(1));
}

#[tokio::test]
async fn a_list_that_is_compacted_before_the_watch_begins_is_read_again() {
    let store = filled();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| {
        script.after_list = Some(Box::new(|store| {
            for _ in 0..3 {
                store.apply(&[put("k/0", "2")]);
            }
            store.compact(8);
        }));
    });
    let snapshot = client(&nodes).watch_from_snapshot(below_k()).await.unwrap();
    assert_eq!((snapshot.revision, snapshot.kvs), (Revision(8), list(&store, Revision(8))));
    assert_eq!(nodes[0].seen(|script| script.lists), 2);
}

/// A batch job that works on each key for so long that the servers delete the history behind it.
#[tokio::test]
async fn a_loop_over_pages_outlasts_the_history_if_it_is_told_to() {
    let store = filled();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let mut pages = client.range(below_k()).pages();
    let mut lasting = client.range(below_k()).through_compaction().pages();
    let (first, lasting_first) = (pages.next().await.unwrap().unwrap(), lasting.next().await.unwrap().unwrap());
    assert_eq!((first.header.revision, &first), (Revision(5), &lasting_first));
    let now = store.apply(&[put("k/0", "changed behind it"), put("k/4", "changed before it"), delete("k/2")]);
    store.compact(now);
    assert_eq!(pages.next().await.unwrap_err().kind(), ErrorKind::Compacted);
    let mut keys = first.kvs;
    while let Some(page) = lasting.next().await.unwrap() {
        assert_eq!(page.header.revision.get(), now);
        keys.extend(page.kvs);
    }
    let seen = |kv: &KeyValue| (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision.get());
    let expected = [("k/0", 1), ("k/1", 2), ("k/3", 4), ("k/4", now)].map(|(key, at)| (key.to_owned(), at));
    assert_eq!(keys.iter().map(seen).collect::<Vec<_>>(), expected);
    let past = client.range(below_k()).revision(Revision(3)).through_compaction().all().await;
    assert_eq!(past.unwrap_err().kind(), ErrorKind::InvalidArgument, "the options contradict each other");
}

#[tokio::test]
async fn a_list_takes_the_only_consistency_that_the_servers_allow_unless_another_was_chosen() {
    let store = filled();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.only_consistency = Some(v1::Consistency::Lease));
    let client = client(&nodes);
    assert_eq!(client.watch_from_snapshot(below_k()).await.unwrap().revision, Revision(5));
    let chosen = client.watch_from_snapshot(below_k()).consistency(Consistency::Linearizable).await;
    assert_eq!(chosen.unwrap_err().kind(), ErrorKind::FailedPrecondition);
}

#[tokio::test]
async fn closing_lets_reads_of_several_pages_finish() {
    let store = filled();
    let nodes = nodes(1, &store);
    let client = client(&nodes);
    let mut range = client.range(below_k()).into_future();
    let mut snapshot = client.watch_from_snapshot(below_k()).into_future();
    assert!(range.as_mut().now_or_never().is_none() && snapshot.as_mut().now_or_never().is_none());
    let mut closed = Box::pin(client.close_within(super::support::TIMEOUT));
    assert!(closed.as_mut().now_or_never().is_none());
    assert_eq!(client.range(below_k()).await.unwrap_err().kind(), ErrorKind::Closed);
    let (range, snapshot, is_finished) = tokio::join!(range, snapshot, closed);
    assert_eq!((range.unwrap().kvs.len(), snapshot.unwrap().kvs.len(), is_finished), (5, 5, true));
}

/// Applies changes to a map as a subscriber would.
fn replay(map: &mut BTreeMap<Bytes, KeyValue>, change: CacheChange, context: &str) {
    let held = map.get(&change.key).cloned();
    assert_eq!(held, change.before, "{context}: {change:?} does not follow what came before");
    match change.after {
        Some(kv) => map.insert(change.key, kv),
        None => map.remove(&change.key),
    };
}

#[tokio::test]
async fn a_cache_is_the_store_at_its_revision_whatever_breaks() {
    let seed = seed();
    for round in 0..6 {
        let seed = seed.wrapping_add(round);
        let mut rng = fastrand::Rng::with_seed(seed);
        let context = format!("seed {seed}");
        let store = filled();
        let nodes = nodes(3, &store);
        let client = client(&nodes);
        let cache = client.cache(below_k()).await.unwrap();
        let (start, mut changes) = cache.view_and_changes().unwrap();
        let mut told: BTreeMap<_, _> = start.iter().map(|kv| (kv.key.clone(), kv.clone())).collect();
        let mut seen = start.revision();
        for _ in 0..60 {
            for node in &nodes {
                let hows = [How::End, How::Garble, How::EndWatches(ErrorCode::Unavailable)];
                let (after, how) = (rng.usize(0..8), hows[rng.usize(0..hows.len())]);
                let (events_max, behind) = (rng.usize(1..4), rng.u64(0..3));
                node.set(|script| {
                    script.breaks = VecDeque::from([Break { after, how }]);
                    (script.events_max, script.bookmarks) = (events_max, true);
                    script.applied_max = store.revision() + 3 - behind;
                });
            }
            for _ in 0..rng.usize(0..6) {
                let changes: Vec<_> = (0..rng.usize(1..4))
                    .map(|at| {
                        let key = format!("{}/{at}{}", if rng.bool() { "k" } else { "x" }, rng.usize(0..3));
                        if rng.usize(0..3) == 0 { delete(&key) } else { put(&key, "v") }
                    })
                    .collect();
                store.apply(&changes);
            }
            if rng.usize(0..6) == 0 {
                store.compact(store.revision());
            }
            tokio::task::yield_now().await;
            let view = cache.view().unwrap();
            assert!(view.revision() >= seen, "{context}: back from {seen} to {}", view.revision());
            seen = view.revision();
            check(&view, &store, &context);
        }
        for node in &nodes {
            node.set(|script| {
                script.breaks.clear();
                script.applied_max = u64::MAX;
            });
        }
        let end = Revision(store.apply(&[put("k/end", "v")]));
        soon(&context, cache.wait_for(end)).await.unwrap();
        check(&cache.view().unwrap(), &store, &context);
        assert_eq!(cache.iter().unwrap().collect::<Vec<_>>(), list(&store, cache.revision()));
        while !told.contains_key(&b"k/end"[..]) {
            replay(&mut told, soon(&context, changes.next()).await.unwrap(), &context);
        }
        assert_eq!(told.into_values().collect::<Vec<_>>(), list(&store, end), "{context}: the changes do not add up");
    }
}

#[tokio::test]
async fn a_cache_behind_compaction_lists_again_and_tells_the_differences() {
    let store = filled();
    let nodes = nodes(1, &store);
    let cache = client(&nodes).cache(below_k()).consistency(Consistency::Eventual).await.unwrap();
    let mut changes = cache.changes();
    nodes[0].set(|script| script.applied_max = 5);
    store.apply(&[delete("k/0")]);
    store.apply(&[put("k/1", "passing")]);
    let end = store.apply(&[put("k/1", "2"), put("k/9", "1")]);
    store.compact(end);
    // The watch has ended. The node cannot serve a list that the cache may use until it has applied more than the
    // cache.
    nodes[0].set(|script| script.applied_max = u64::MAX);
    soon("the second list", cache.wait_for(Revision(end))).await.unwrap();
    check(&cache.view().unwrap(), &store, "listed again");
    // Otherwise a node that is further behind could take the cache back in time.
    let mut requested = nodes[0].seen(|script| script.min_revisions.clone());
    requested.dedup();
    assert_eq!(requested, [0, 5]);
    let mut told = Vec::new();
    for _ in 0..3 {
        let change = soon("a difference", changes.next()).await.unwrap();
        assert!(change.merged && change.revision == Revision(end), "{change:?}");
        told.push(change.key);
    }
    assert_eq!(told, ["k/0", "k/1", "k/9"]);
}

#[tokio::test]
async fn revisions_become_visible_as_a_whole() {
    let store = filled();
    let nodes = nodes(1, &store);
    nodes[0].set(|script| script.events_max = 1);
    let cache = client(&nodes).cache(below_k()).await.unwrap();
    for round in 0..30 {
        let value = round.to_string();
        let end = Revision(store.apply(&(0..5).map(|at| put(&format!("k/{at}"), &value)).collect::<Vec<_>>()));
        while cache.revision() < end {
            let values: Vec<_> = cache.iter().unwrap().map(|kv| kv.value).collect();
            assert!(values.windows(2).all(|pair| pair[0] == pair[1]), "half a revision: {values:?}");
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn a_cache_says_whether_it_is_fresh() {
    let store = filled();
    let mut running = nodes(1, &store);
    let client = client(&running);
    let cache = client.cache(below_k()).await.unwrap();
    assert_eq!(cache.state(), CacheState::Fresh);
    assert_eq!(cache.get("x/0").unwrap_err().kind(), ErrorKind::InvalidArgument, "it cannot know that key");
    let address = running.remove(0).address.clone();
    eventually("it is stale without a node", || cache.state() == CacheState::Stale).await;
    assert_eq!(cache.len().unwrap(), 5);
    let _restarted = start_at(1, &store, &address);
    eventually("it is fresh again", || cache.state() == CacheState::Fresh).await;
    let mut changes = cache.changes();
    client.abort();
    let reads = [cache.get("k/0").err(), cache.view().err(), cache.len().err(), cache.range(&below_k()).err()];
    assert_eq!(reads.map(|error| error.unwrap().kind()), [ErrorKind::Closed; 4]);
    assert_eq!(cache.state(), CacheState::Ended);
    assert_eq!(cache.error().map(|error| error.kind()), Some(ErrorKind::Closed));
    assert_eq!(cache.wait_for(Revision(99)).await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(soon("the end of changes", changes.next()).await, None);
    assert_eq!(changes.next().await, None, "reading again after the end must not panic");
}

#[tokio::test]
async fn a_cache_that_is_dropped_ends_its_watch_and_its_changes() {
    let store = filled();
    let nodes = nodes(1, &store);
    let cache = client(&nodes).cache(below_k()).await.unwrap();
    let mut changes = cache.changes();
    let clone = cache.clone();
    drop(cache);
    store.apply(&[delete("k/3")]);
    assert_eq!(soon("a change", changes.next()).await.unwrap().after, None);
    drop(clone);
    assert_eq!(soon("the end of changes", changes.next()).await, None);
    eventually("the stream is closed", || nodes[0].seen(|script| script.open_streams) == 0).await;
}

/// The runtime has one thread, as in the clients of the other languages. Its only blocking thread is kept busy, so that
/// filling a cache takes as long as the test wants.
#[test]
fn lease_survives_the_filling_of_a_large_cache() {
    const KEYS: usize = 5000;
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let store = FakeStore::new();
        store.apply(&(0..KEYS).map(|at| put(&format!("k/{at}"), "1")).collect::<Vec<_>>());
        let nodes = nodes(1, &store);
        nodes[0].set(|script| script.page_keys_max = KEYS);
        let client = client(&nodes);
        let lease = client.keep_lease(std::time::Duration::from_secs(24)).await.unwrap();
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        tokio::task::spawn_blocking(move || released.recv());

        let (cache, lazy) = (tokio::spawn(client.cache(below_k()).into_future()), client.cache(below_k()).lazy());
        eventually("both lists", || nodes[0].seen(|script| script.lists) >= 2).await;
        let renewals = nodes[0].renewals();
        eventually("a renewal", || nodes[0].renewals() > renewals).await;
        assert!(!cache.is_finished() && !lazy.is_loaded(), "a cache was filled on the runtime's own thread");
        drop(release);
        assert_eq!(soon("the cache", cache).await.unwrap().unwrap().len().unwrap(), KEYS);
        eventually("the lazy cache", || lazy.is_loaded()).await;
        assert!(lease.is_alive());
    });
}

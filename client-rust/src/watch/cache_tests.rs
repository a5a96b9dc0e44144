//! Tests of how a cache applies updates and passes on their changes.

use std::future::poll_fn;
use std::pin::pin;

use super::*;
use crate::watch::cache_view::tests::{kv, view};

/// A cache that holds `k` at revision 1.
fn cache(changes: OnceLock<broadcast::Sender<Arc<Batch>>>) -> Cache {
    let status = Status { revision: Revision(1), is_loaded: true, live: true, error: None };
    let inner = Arc::new(CacheInner {
        view: RwLock::new(view(1, &[("k", 1)])),
        changes: Mutex::new(Some(changes)),
        status: watch::Sender::new(status),
        generations: OnceLock::new(),
        tasks: Tasks::new(&tokio::runtime::Handle::current()),
    });
    Cache { owner: Arc::new(Owner { inner, task: tokio::spawn(async {}).abort_handle() }) }
}

fn put(cache: &Cache, revision: u64) {
    cache.owner.inner.apply(Revision(revision), [WatchEvent::Put { kv: kv("k", revision), previous: None }].iter());
}

fn puts(keys: usize, revision: u64) -> Vec<WatchEvent> {
    (0..keys).map(|key| WatchEvent::Put { kv: kv(&key.to_string(), revision), previous: None }).collect()
}

#[tokio::test]
async fn reads_during_an_update_see_the_previous_revision_without_waiting() {
    let cache = cache(OnceLock::new());
    let inner = &cache.owner.inner;
    let read = |_: &&WatchEvent| {
        assert!(!inner.view.is_locked() && !inner.changes.is_locked(), "a read would wait");
        assert_eq!(cache.view().unwrap(), view(1, &[("k", 1)]));
    };
    inner.apply(Revision(2), puts(3, 2).iter().inspect(read));
    assert_eq!((cache.revision(), cache.len().unwrap()), (Revision(2), 4));
}

#[tokio::test]
async fn generations_change_with_their_keys_and_with_errors_but_not_with_progress() {
    let cache = cache(OnceLock::new());
    let inner = &cache.owner.inner;
    let slots = [CacheGenerations::RANGE_SLOT, CacheGenerations::slot_of(b"k"), CacheGenerations::slot_of(b"other")];
    let changed_by = |action: &dyn Fn()| {
        let before = slots.map(|slot| (slot, cache.generations().load(slot)));
        action();
        before.map(|(slot, generation)| cache.generations().load(slot) != generation)
    };
    assert_eq!(changed_by(&|| inner.apply(Revision(2), [].iter())), [false; 3], "progress");
    assert_eq!(changed_by(&|| inner.set_live(false)), [false; 3], "an outage");
    assert_eq!(changed_by(&|| put(&cache, 3)), [true, true, false], "a put");
    assert_eq!(changed_by(&|| inner.replace(view(4, &[("k", 3), ("other", 4)]))), [true, false, true], "a reload");
    let large = puts(CacheGenerations::SLOTS + 1, 5);
    assert_eq!(changed_by(&|| inner.apply(Revision(5), large.iter())), [true; 3], "a large update");
    assert_eq!(changed_by(&|| inner.fail(not_loaded())), [true; 3], "an error");
}

#[tokio::test]
async fn generations_end_for_good_with_their_cache() {
    let cache = cache(OnceLock::new());
    let (inner, generations) = (Arc::clone(&cache.owner.inner), Arc::clone(cache.generations()));
    drop(cache);
    inner.fail(closed());
    assert_eq!(generations.load(CacheGenerations::RANGE_SLOT), CacheGenerations::ENDED);
}

/// The bindings read changes on the thread that renews leases, and without Tokio's budget.
#[tokio::test]
async fn reading_a_large_batch_lets_other_tasks_run() {
    const TURNS: usize = 5;
    let cache = cache(OnceLock::new());
    let mut changes = cache.changes();
    cache.owner.inner.apply(Revision(2), puts(TURNS * INLINE_KEYS_MAX + 1, 2).iter());
    changes.next().await.unwrap();
    let (mut batch, mut polls) = (pin!(tokio::task::unconstrained(changes.next_batch())), 0);
    let batch = poll_fn(|context| {
        polls += 1;
        batch.as_mut().poll(context)
    });
    assert_eq!(batch.await.unwrap().len(), TURNS * INLINE_KEYS_MAX);
    assert!(polls >= TURNS, "{polls} polls");
}

/// The channel for changes takes 32 KiB, and the changes of most caches are never read.
#[tokio::test]
async fn the_channel_of_changes_is_created_for_the_first_reader_and_misses_none() {
    let cache = cache(OnceLock::new());
    let has_channel = || cache.owner.inner.changes.lock().as_ref().unwrap().get().is_some();
    put(&cache, 2);
    assert!(!has_channel());
    let mut changes = cache.changes();
    assert!(has_channel());
    put(&cache, 3);
    let change = changes.next().await.unwrap();
    assert_eq!((change.before, change.after), (Some(kv("k", 2)), Some(kv("k", 3))));
}

#[tokio::test]
async fn a_reader_that_is_too_slow_gets_changes_that_add_up() {
    let cache = cache(broadcast::Sender::new(4).into());
    let mut slow = cache.changes();
    for revision in 2..=20 {
        put(&cache, revision);
    }
    let mut held = Some(kv("k", 1));
    let (mut told, mut merged) = (0, 0);
    while held != Some(kv("k", 20)) {
        let change = slow.next().await.unwrap();
        assert_eq!(change.before, held, "a change does not begin where the one before it ended");
        held = change.after;
        told += 1;
        merged += u32::from(change.merged);
    }
    assert_eq!((told, merged), (4, 1));
}

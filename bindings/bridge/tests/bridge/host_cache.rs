//! The stamps and generations by which a host keeps the results of a cache's reads. The nodes are fakes.

use std::collections::HashMap;
use std::time::Duration;

use d_engine_bridge::messages::{ClientRequest, Reach};
use d_engine_bridge::{ClientCore, Stamp};
use d_engine_client::KeyRange;
use d_engine_fake_nodes::TIMEOUT;
use d_engine_fake_nodes::fake_store::{FakeStore, put};
use d_engine_proto::v1;

use crate::resources::{call, error, open, setup};

async fn open_cache(core: &ClientCore) -> u64 {
    open(core, ClientRequest::Cache(v1::KeyRange::default())).await.handle
}

/// Writes a key, and waits until the cache has the change.
async fn write(store: &FakeStore, core: &ClientCore, handle: u64, key: &str) {
    let revision = store.apply(&[put(key, "value")]);
    assert_eq!(error(&call(core, ClientRequest::Reach(Reach { handle, revision }), Some(TIMEOUT)).await), None);
}

fn stamps(core: &ClientCore, handle: u64, key: &str) -> [Stamp; 2] {
    [core.read_cache_key(handle, key.as_bytes()).unwrap().1, core.read_cache_range(handle, &KeyRange::all()).unwrap().1]
}

/// The stamps of a key and of all keys, under which the host keeps them.
fn kept_stamps(core: &ClientCore, handle: u64, key: &str) -> [Stamp; 2] {
    stamps(core, handle, key);
    stamps(core, handle, key)
}

#[tokio::test]
async fn a_kept_key_survives_changes_of_other_keys_but_a_range_does_not() {
    let (store, _nodes, core) = setup();
    let handle = open_cache(&core).await;
    let (generations, kept) = (core.cache_generations(handle), kept_stamps(&core, handle, "key"));
    let are_current = || kept.map(|stamp| generations.is_current(stamp.slot, stamp.generation));
    assert_eq!(are_current(), [true, true]);
    write(&store, &core, handle, "other").await;
    assert_eq!(are_current(), [true, false]);
    assert_ne!(stamps(&core, handle, "key")[1].round, kept[1].round, "the host holds on to stale ranges");
    write(&store, &core, handle, "key").await;
    assert_eq!(are_current(), [false, false]);
}

#[tokio::test]
async fn nothing_is_kept_of_a_cache_that_changes_between_all_reads() {
    let (store, _nodes, core) = setup();
    let handle = open_cache(&core).await;
    for _ in 0..3 {
        write(&store, &core, handle, "key").await;
        assert_eq!(stamps(&core, handle, "key").map(|stamp| stamp.generation), [0, 0]);
    }
}

#[tokio::test]
async fn closing_a_cache_or_its_client_invalidates_before_it_returns() {
    let (_store, _nodes, core) = setup();
    let (first, second) = (open_cache(&core).await, open_cache(&core).await);
    let [first_is_current, second_is_current] = [first, second].map(|handle| {
        let (generations, kept) = (core.cache_generations(handle), kept_stamps(&core, handle, "key"));
        move || kept.iter().any(|stamp| generations.is_current(stamp.slot, stamp.generation))
    });
    // As a wait in progress does, this keeps the cache running.
    let still_used = core.cache(first);
    core.forget(first);
    assert_eq!((first_is_current(), second_is_current()), (false, true));
    core.close_within(Duration::ZERO).await;
    assert!(!second_is_current());
    drop((core, still_used));
    assert!(!first_is_current() && !second_is_current());
}

#[tokio::test]
async fn reads_of_arbitrary_keys_and_ranges_keep_a_bounded_amount() {
    const KEY_BYTES: usize = 1000;
    let (_store, _nodes, core) = setup();
    let handle = open_cache(&core).await;
    let mut kept_per_round = HashMap::new();
    for number in 0..5000 {
        let key = format!("{number:0KEY_BYTES$}");
        let of_key = core.read_cache_key(handle, key.as_bytes()).unwrap().1;
        let of_range = core.read_cache_range(handle, &KeyRange::from(key)).unwrap().1;
        for (kind, stamp) in [("keys", of_key), ("ranges", of_range)] {
            *kept_per_round.entry((kind, stamp.round)).or_default() += usize::from(stamp.generation != 0);
        }
    }
    let most: usize = kept_per_round.into_values().max().unwrap();
    assert!((500..=(1 << 20) / KEY_BYTES).contains(&most), "{most} results in one round");
    let huge = vec![b'k'; 2 << 20];
    for _ in 0..2 {
        assert_eq!(core.read_cache_key(handle, &huge).unwrap().1.generation, 0);
    }
}

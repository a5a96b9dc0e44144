//! Compares random histories with compactions against a plain list of all changes, and checks their disk usage.

use fastrand::Rng;

use super::script::{Contents, Script};
use super::*;
use crate::storage::disk_bytes;
use crate::storage::versions::cleaner::GarbageCollector;
use crate::storage::versions::database::Database;
use crate::storage::versions::state::{STATE_KEY, decode_state};
use crate::storage::versions::write_behind::BufferLimits;

fn wait_written(store: &VersionStore, script: &Script) {
    assert_eq!(store.wait_written(script.state.revision, LONG_TIMEOUT).unwrap(), script.state.revision);
}

#[test]
fn compaction_removes_exactly_what_can_no_longer_be_read() {
    let seed = seed();
    let mut rng = Rng::with_seed(seed);
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open_tiny(directory.path()).unwrap();
    let mut script = Script::new(seed);
    for step in 0..600 {
        store.submit(script.next()).unwrap();
        if rng.u32(..8) == 0 {
            let context = format!("seed {seed}, step {step}");
            wait_written(&store, &script);
            script.check(&store, &mut rng, &context);
            if rng.u32(..4) == 0 {
                script.check_clean(&Contents::when_clean(&store, script.state.compacted), &context);
                script.check(&store, &mut rng, &context);
            }
        }
    }
    assert!(script.state.compacted > Revision(0), "seed {seed}: nothing was compacted");
}

/// Closes the store at arbitrary points of its writer and its cleaner, and resumes from the recovered state.
#[test]
fn records_history_and_cleaning_go_on_after_reopening() {
    let seed = seed();
    let mut rng = Rng::with_seed(seed);
    let directory = tempfile::tempdir().unwrap();
    let mut unfinished = 0;
    // Ends once cleaning was unfinished at three closings.
    for round in 0.. {
        let store = VersionStore::open_tiny(directory.path()).unwrap();
        let mut script = Script::at(seed, store.recovered().position);
        let context = format!("seed {seed}, round {round}");
        assert_eq!(*store.recovered(), script.state, "{context}");
        let records: BTreeMap<_, _> = store.recovered_records().unwrap().into_iter().collect();
        assert_eq!(records, script.records, "{context}");
        script.check(&store, &mut rng, &context);
        if rng.bool() {
            script.check_clean(&Contents::when_clean(&store, script.state.compacted), &context);
        }
        if unfinished >= 3 && round >= 20 {
            break;
        }
        for _ in 0..rng.u32(..60) {
            store.submit(script.next()).unwrap();
        }
        if rng.bool() {
            store.flush().unwrap();
        }
        drop(store);
        let rocks = DB::open_default(directory.path()).unwrap();
        let state = decode_state(&rocks.get(STATE_KEY).unwrap().unwrap()).unwrap();
        unfinished += u32::from(Contents::of(&rocks).left(state.compacted) > 0);
    }
}

#[test]
fn a_page_of_changes_ends_with_a_whole_revision_and_at_what_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    for revision in 1..=10 {
        submit(&store, KEYS.iter().map(|key| put(key, revision)).collect(), state(revision)).unwrap();
    }
    wait(&store, 10);
    let read = |first, last, bytes_max| {
        let (changes, covered) = store.changes(b"", None, Revision(first), Revision(last), false, bytes_max).unwrap();
        assert!(
            changes.windows(2).all(|pair| (pair[0].revision(), pair[0].key()) < (pair[1].revision(), pair[1].key()))
        );
        (changes.len() / KEYS.len(), changes.len() % KEYS.len(), covered.get())
    };
    assert_eq!(read(1, 10, usize::MAX), (10, 0, 10));
    assert_eq!(read(3, 3, usize::MAX), (1, 0, 3));
    assert_eq!(read(3, 10, 0), (1, 0, 3), "one revision alone is beyond the bound");
    assert_eq!(read(9, u64::MAX, usize::MAX), (2, 0, 10), "no more is covered than is written");
    assert_eq!(read(11, 20, usize::MAX), (0, 0, 10), "nothing is covered");
    let (_, _, covered) = read(1, 10, 2000);
    assert!((2..9).contains(&covered), "{covered}");
    let (changes, covered) = store.changes(b"b", Some(b"c"), Revision(1), Revision(10), false, 2000).unwrap();
    assert_eq!((changes.len(), covered), (10, Revision(10)), "the changes of other keys are not looked through");
}

/// A few keys put again and again. Without cleaning this takes some 40 MB.
#[test]
fn overwriting_with_compaction_takes_bounded_space() {
    const PUTS: u64 = 100_000;
    let directory = tempfile::tempdir().unwrap();
    let bounds =
        BufferLimits { table_bytes: 1 << 20, buffer_time: Duration::from_millis(100), ..BufferLimits::default() };
    let store = VersionStore::open_with_limits(directory.path(), bounds).unwrap();
    let mut held: Vec<Option<KeyVersion>> = vec![None; KEYS.len()];
    for revision in 1..=PUTS {
        let slot = usize::try_from(revision).unwrap() % KEYS.len();
        let after = KeyVersion::new(KEYS[slot], &[b'x'; 400], numbers(revision));
        let before = held[slot].replace(after.clone());
        let compacted = Revision(revision.saturating_sub(1000));
        submit(&store, vec![Change::put(after, before)], StoreState { compacted, ..state(revision) }).unwrap();
    }
    let contents = Contents::when_clean(&store, Revision(PUTS - 1000));
    assert_eq!((contents.index.len(), contents.versions.len()), (1001, 1001 + KEYS.len()));
    store.flush().unwrap();
    let deadline = std::time::Instant::now() + LONG_TIMEOUT;
    while disk_bytes(directory.path()) > 8 << 20 {
        assert!(std::time::Instant::now() < deadline, "{} bytes", disk_bytes(directory.path()));
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

/// Everything is written and flushed before the compaction, and nothing is written afterwards.
#[test]
fn a_compaction_frees_the_disk_without_further_writes() {
    const PUTS: u64 = 20_000;
    let directory = tempfile::tempdir().unwrap();
    let bounds =
        BufferLimits { table_bytes: 1 << 20, buffer_time: Duration::from_millis(100), ..BufferLimits::default() };
    let store = VersionStore::open_with_limits(directory.path(), bounds).unwrap();
    let mut before = None;
    for revision in 1..=PUTS {
        let after = KeyVersion::new(b"k", &[b'x'; 1000], numbers(revision));
        let before = before.replace(after.clone());
        submit(&store, vec![Change::put(after, before)], state(revision)).unwrap();
    }
    store.flush().unwrap();
    assert!(disk_bytes(directory.path()) > 20 << 20);
    submit(&store, Vec::new(), StoreState { compacted: Revision(PUTS), ..state(PUTS) }).unwrap();
    let deadline = std::time::Instant::now() + LONG_TIMEOUT;
    while disk_bytes(directory.path()) > 4 << 20 {
        assert!(std::time::Instant::now() < deadline, "{} bytes", disk_bytes(directory.path()));
        std::thread::park_timeout(Duration::from_millis(10));
    }
}

/// The few deletions are flushed with many more puts, so RocksDB itself sees no reason to merge.
#[test]
fn reclaiming_frees_the_disk_before_it_returns() {
    const LARGE: u64 = 20;
    const SMALL: u64 = 200;
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    let mut before = None;
    for revision in 1..=LARGE + SMALL {
        let value = vec![b'x'; if revision < LARGE { 200 << 10 } else { 1 }];
        let after = KeyVersion::new(b"k", &value, numbers(revision));
        let change = Change::put(after.clone(), before.replace(after));
        let compacted = Revision(if revision == LARGE + SMALL { LARGE + 1 } else { 0 });
        submit(&store, vec![change], StoreState { compacted, ..state(revision) }).unwrap();
        if revision == LARGE {
            store.flush().unwrap();
            assert!(store.usage().table_bytes > 3 << 20);
        }
    }
    store.reclaim(0).blocking_recv().unwrap().unwrap();
    assert!(store.usage().table_bytes < 1 << 20, "{:?}", store.usage());
    assert!(store.get(b"k", Revision(LARGE + 1)).unwrap().is_some());
}

/// Otherwise the block cache would fill with blocks that are never read again, and the process would grow with it.
#[test]
fn cleaning_leaves_the_cache_to_readers() {
    const PUTS: u64 = 20_000;
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    for revision in 1..=PUTS {
        submit(&store, vec![put(KEYS[0], revision)], state(revision)).unwrap();
    }
    store.flush().unwrap();
    drop(store);
    let (database, _) = Database::open(directory.path()).unwrap();
    let cached = || database.rocks().property_int_value("rocksdb.block-cache-usage").unwrap().unwrap();
    let before = cached();
    let mut cleaner = GarbageCollector::new(Revision(PUTS), 64 << 10..1 << 20);
    while cleaner.has_work() {
        cleaner.next_chunk(&database, 0).unwrap();
    }
    assert_eq!(cached(), before);
    let mut readers = database.rocks().raw_iterator();
    readers.seek_to_last();
    assert!(cached() > before, "readers fill it");
}

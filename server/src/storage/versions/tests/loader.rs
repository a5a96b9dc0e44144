//! However the keys are divided among threads, a node loads the same store.

use super::*;
use crate::storage::versions::loader::{boundaries, load_in_parallel};

fn load(store: &VersionStore, boundaries: &[Vec<u8>]) -> Result<Vec<KeyVersion>, StorageError> {
    let mut loaded = Vec::new();
    load_in_parallel(&store.open_store()?.database, boundaries, &|_| true, |version| loaded.push(version))?;
    Ok(loaded)
}

/// A closed directory with 4000 keys of 1 KiB, which share a long prefix.
fn paths() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    let put = |number| {
        let key = format!("/registry/pods/default/web-{number:08}");
        Change::put(KeyVersion::new(key.as_bytes(), &[7; 1 << 10], numbers(1)), None)
    };
    submit(&store, (0..4000).map(put).collect(), state(1)).unwrap();
    store.flush().unwrap();
    directory
}

#[test]
fn every_key_is_loaded_once_and_in_order_wherever_the_boundaries_are() {
    let directory = filled();
    let store = VersionStore::open(directory.path()).unwrap();
    let expected = scan_all(&store, 100).unwrap();
    assert_eq!(expected.len(), KEYS.len());
    let mut candidates: Vec<_> = KEYS.iter().flat_map(|key| [key.to_vec(), [key, &b"\0"[..]].concat()]).collect();
    candidates.push(Vec::new());
    candidates.sort_unstable();
    candidates.dedup();
    for count in 1..=candidates.len() {
        for boundaries in candidates.windows(count) {
            assert_eq!(load(&store, boundaries).unwrap(), expected, "{boundaries:?}");
        }
    }
}

#[test]
fn keys_with_a_long_common_prefix_are_divided_evenly() {
    let directory = paths();
    let store = VersionStore::open(directory.path()).unwrap();
    let boundaries = boundaries(&store.open_store().unwrap().database, 4);
    let keys_before = |boundary: &Vec<u8>| scan(&store, b"", Some(boundary), 1, ScanOrder::Ascending).unwrap().len();
    let counts: Vec<_> = boundaries.iter().map(keys_before).collect();
    assert_eq!(counts.len(), 3);
    assert!(counts.iter().zip([1000, 2000, 3000]).all(|(count, even)| count.abs_diff(even) < 100), "{counts:?}");
}

#[test]
fn corruption_that_another_thread_finds_fails_the_load() {
    let directory = paths();
    let largest = tables(directory.path()).into_iter().max_by_key(|table| table.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    let in_last_quarter = bytes.len() / 8 * 7;
    bytes[in_last_quarter] ^= 1;
    fs::write(&largest, bytes).unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    let loaded = load(&store, &boundaries(&store.open_store().unwrap().database, 4));
    assert!(matches!(loaded, Err(StorageError::Corrupt { .. })), "{:?}", loaded.map(|loaded| loaded.len()));
}

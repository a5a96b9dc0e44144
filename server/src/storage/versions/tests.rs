//! Compares the history with a plain list of changes, and tests corrupt, locked and failing directories.

mod checkpoint;
mod compaction;
mod crash;
mod fixture;
mod loader;
mod script;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LeaseId, LogIndex, Revision, SessionId, Term};
use rocksdb::{DB, WriteBatch, WriteOptions};
use script::Plain;

use super::*;
use crate::seed::seed;
use crate::storage::{LogPosition, StorageError};

const LONG_TIMEOUT: Duration = Duration::from_secs(60);
const KEYS: &[&[u8]] = &[b"\0", b"\0\xff", b"a", b"a\0", b"a\0\x01", b"b", b"\xff"];

/// Flips a bit in a record of the journal, in a store that is closed.
pub(crate) fn corrupt_first_kept_change(directory: &Path) {
    let rocks = DB::open_default(directory).unwrap();
    let (key, mut record) = rocks.prefix_iterator(b"h").next().unwrap().unwrap();
    *record.last_mut().unwrap() ^= 1;
    rocks.put(key, record).unwrap();
    rocks.flush().unwrap();
}

fn state(revision: u64) -> StoreState {
    StoreState {
        position: Some(LogPosition { term: Term(1), index: LogIndex(revision) }),
        revision: Revision(revision),
        ..Default::default()
    }
}

fn numbers(revision: u64) -> VersionNumbers {
    let mod_revision = Revision(revision);
    VersionNumbers { create_revision: Revision(1), mod_revision, version: revision, lease: LeaseId(0) }
}

fn version(key: &[u8], revision: u64) -> KeyVersion {
    let text = format!("value of revision {revision}");
    KeyVersion::new(key, text.as_bytes(), numbers(revision))
}

fn put(key: &[u8], revision: u64) -> Change {
    Change::put(version(key, revision), None)
}

/// Submits changes alone.
fn submit(store: &VersionStore, changes: Vec<Change>, state: StoreState) -> Result<(), StorageError> {
    store.submit(Submission { changes: Arc::new(changes), records: Vec::new(), kept: Vec::new(), state })
}

fn wait(store: &VersionStore, revision: u64) {
    assert_eq!(store.wait_written(Revision(revision), LONG_TIMEOUT).unwrap(), Revision(revision));
}

fn scan(
    store: &VersionStore,
    start: &[u8],
    end: Option<&[u8]>,
    revision: u64,
    order: ScanOrder,
) -> Result<Vec<KeyVersion>, StorageError> {
    let mut cursor = store.scan(start, end, Revision(revision), order);
    let mut found = Vec::new();
    while let Some(version) = cursor.advance()? {
        found.push(version);
    }
    Ok(found)
}

fn scan_all(store: &VersionStore, revision: u64) -> Result<Vec<KeyVersion>, StorageError> {
    scan(store, b"", None, revision, ScanOrder::Ascending)
}

/// A closed directory with the versions 1 to 100 of a few keys, a lease and a session.
fn filled() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    let keys = u64::try_from(KEYS.len()).unwrap();
    for revision in 1..=100 {
        let key = KEYS[usize::try_from(revision % keys).unwrap()];
        let before = (revision > keys).then(|| version(key, revision - keys));
        submit(&store, vec![Change::put(version(key, revision), before)], state(revision)).unwrap();
    }
    let value = || Some(Arc::new(Plain(b"what it holds".to_vec())) as Arc<dyn RecordValue>);
    let keys = [RecordKey::Lease(LeaseId(7)), RecordKey::Session(SessionId(7))];
    let records = keys.map(|key| Record { key, value: value() }).into();
    store.submit(Submission { records, state: state(100), ..Default::default() }).unwrap();
    store.flush().unwrap();
    directory
}

/// Everything that can be read from [`filled`].
#[derive(Debug, PartialEq)]
struct Everything {
    newest: Vec<KeyVersion>,
    changes: Vec<Change>,
    records: Vec<(RecordKey, Bytes)>,
}

fn read_everything(path: &Path) -> Result<Everything, StorageError> {
    let store = VersionStore::open(path)?;
    let (changes, _) = store.changes(b"", None, Revision(1), Revision(100), true, usize::MAX)?;
    Ok(Everything { newest: scan_all(&store, 100)?, changes, records: store.recovered_records()? })
}

fn tables(path: &Path) -> Vec<PathBuf> {
    let mut tables: Vec<_> = fs::read_dir(path).unwrap().map(|file| file.unwrap().path()).collect();
    tables.retain(|path| path.extension().is_some_and(|extension| extension == "sst"));
    assert!(!tables.is_empty());
    tables
}

#[test]
fn a_new_directory_stands_for_an_empty_store() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("made/here");
    for _ in 0..2 {
        let store = VersionStore::open(&path).unwrap();
        assert_eq!(*store.recovered(), StoreState::default());
        assert_eq!(store.durable(), None);
        assert_eq!(scan_all(&store, u64::MAX).unwrap(), []);
        assert_eq!(store.get(b"a", Revision(1)).unwrap(), None);
        store.flush().unwrap();
    }
}

#[test]
fn durability_advances_by_itself_once_enough_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open_tiny(directory.path()).unwrap();
    let mut revision = 0;
    // If the store never flushed by itself, this loop would run until the test times out.
    while store.durable().is_none() {
        revision += 1;
        submit(&store, vec![put(b"k", revision)], state(revision)).unwrap();
    }
}

#[test]
fn waiting_for_what_is_not_submitted_ends_with_the_time_allowed() {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    submit(&store, vec![put(b"a", 1)], state(1)).unwrap();
    assert_eq!(store.wait_written(Revision(1), LONG_TIMEOUT).unwrap(), Revision(1));
    assert_eq!(store.wait_written(Revision(2), Duration::from_millis(1)).unwrap(), Revision(1));
}

#[test]
fn a_directory_in_use_or_not_ours_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    assert!(matches!(VersionStore::open(directory.path()), Err(StorageError::Locked { .. })));
    drop(store);
    VersionStore::open(directory.path()).unwrap();

    let foreign = tempfile::tempdir().unwrap();
    fs::write(foreign.path().join("thesis.tex"), "years of work").unwrap();
    assert!(matches!(VersionStore::open(foreign.path()), Err(StorageError::Foreign { .. })));

    let log = tempfile::tempdir().unwrap();
    drop(crate::storage::RocksDBStorageEngine::open(log.path()).unwrap());
    assert!(matches!(VersionStore::open(log.path()), Err(StorageError::Foreign { .. })));
}

#[test]
fn a_directory_of_a_newer_format_is_refused() {
    let directory = filled();
    mark_as(directory.path(), "d-engine versions 8");
    let rejected = VersionStore::open(directory.path()).err();
    assert!(matches!(rejected, Some(StorageError::NewerFormat { found: 8, supported: 7, .. })), "{rejected:?}");
}

/// Opening raises the directory to the current format, so that a version that supports only the old one cannot open it.
#[test]
fn a_directory_of_the_format_before_is_taken_over() {
    let directory = filled();
    let everything = read_everything(directory.path()).unwrap();
    mark_as(directory.path(), "d-engine versions 2");
    assert_eq!(read_everything(directory.path()).unwrap(), everything);
    let marker = fs::read_to_string(directory.path().join("FORMAT")).unwrap();
    assert!(marker.starts_with("d-engine versions 3 "), "{marker}");
}

/// The first format has no index, so its changes could not be read in revision order.
#[test]
fn a_directory_of_the_first_format_is_refused() {
    let directory = filled();
    mark_as(directory.path(), "d-engine versions 1");
    let rejected = VersionStore::open(directory.path()).err();
    assert!(matches!(rejected, Some(StorageError::OlderFormat { found: 1, supported: 2, .. })), "{rejected:?}");
}

fn mark_as(path: &Path, content: &str) {
    let marker = format!("{content} {:08x}\n", crc32c::crc32c(content.as_bytes()));
    fs::write(path.join("FORMAT"), marker).unwrap();
}

/// No operator cleans up RocksDB's `LOG` files, and `MANIFEST` is in every snapshot.
#[test]
fn log_and_manifest_files_of_rocksdb_are_bounded() {
    let directory = filled();
    let names = fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
    let options = names.filter(|path| path.to_string_lossy().contains("/OPTIONS-")).max().unwrap();
    let options = fs::read_to_string(options).unwrap();
    for bound in ["max_log_file_size=1048576", "keep_log_file_num=2", "max_manifest_file_size=1048576"] {
        assert!(options.contains(bound), "{bound} is not in {options}");
    }
}

#[test]
fn a_missing_file_is_corruption_not_an_empty_store() {
    for name in ["CURRENT", "sst"] {
        let directory = filled();
        for file in fs::read_dir(directory.path()).unwrap() {
            let path = file.unwrap().path();
            if path.to_string_lossy().ends_with(name) {
                fs::remove_file(path).unwrap();
            }
        }
        let rejected = VersionStore::open(directory.path()).err();
        assert!(matches!(rejected, Some(StorageError::Corrupt { .. })), "without {name}: {rejected:?}");
    }
}

#[test]
fn damage_to_a_table_is_never_served() {
    let intact = filled();
    let expected = read_everything(intact.path()).unwrap();
    assert_eq!((expected.newest.len(), expected.changes.len(), expected.records.len()), (KEYS.len(), 100, 2));
    let directory = filled();
    for table in tables(directory.path()) {
        let length = fs::metadata(&table).unwrap().len();
        for offset in (0..length).step_by(37) {
            // A copy, because RocksDB may replace a table whenever the store is open.
            let copy = tempfile::tempdir().unwrap();
            for file in fs::read_dir(directory.path()).unwrap().map(Result::unwrap) {
                fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
            }
            flip(&copy.path().join(table.file_name().unwrap()), offset);
            let outcome = read_everything(copy.path());
            match outcome {
                // Bytes that nothing reads, such as padding.
                Ok(found) => assert_eq!(found, expected, "{} at {offset}", table.display()),
                Err(error) => {
                    assert!(matches!(error, StorageError::Corrupt { .. }), "{} at {offset}: {error}", table.display());
                }
            }
        }
    }
    assert_eq!(read_everything(directory.path()).unwrap(), expected);
}

fn flip(path: &Path, offset: u64) {
    let mut file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.read_exact(&mut byte).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.write_all(&[byte[0] ^ 0x40]).unwrap();
}

/// Changes the database of [`filled`] directly, bypassing the store.
fn tamper(path: &Path, change: impl FnOnce(&mut WriteBatch)) {
    let rocks = DB::open_default(path).unwrap();
    let mut batch = WriteBatch::default();
    change(&mut batch);
    rocks.write_opt(batch, &WriteOptions::default()).unwrap();
}

fn version_key(key: &[u8], revision: u64) -> Vec<u8> {
    let mut version_key = Vec::new();
    encoding::put_version_key(&mut version_key, key, Revision(revision));
    version_key
}

/// Corruption that RocksDB's own checksums cannot detect, because it happened before they were computed.
#[test]
fn a_record_that_is_not_what_was_written_is_corruption() {
    let key = version_key(b"a", 2);
    let mut record = Vec::new();
    encoding::encode_version(&mut record, &key, put(b"a", 2).written());
    let (mut index_key, mut entry) = (Vec::new(), Vec::new());
    encoding::encode_index_record(
        &mut index_key,
        &mut entry,
        [&put(b"a", 2)].map(encoding::IndexEntry::of).into_iter(),
    );
    let lease_key = encoding::record_key(RecordKey::Lease(LeaseId(7))).to_vec();
    let lease = encoding::encode_record(&lease_key, b"what it holds");
    let damaged = |record: &[u8]| {
        let mut damaged = record.to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        damaged
    };

    let cases = [
        ("value", key, damaged(&record)),
        ("place", version_key(b"b", 2), record.clone()),
        ("key", b"v\0\x03".to_vec(), record),
        ("state", super::state::STATE_KEY.to_vec(), b"nonsense".to_vec()),
        ("index", index_key, damaged(&entry)),
        ("place in the index", [&encoding::index_start_key(Revision(2)), &b"z"[..]].concat(), entry),
        ("lease", lease_key.clone(), damaged(&lease)),
        ("place of a lease", encoding::record_key(RecordKey::Lease(LeaseId(8))).to_vec(), lease.clone()),
        ("kind of a lease", encoding::record_key(RecordKey::Session(SessionId(7))).to_vec(), lease.clone()),
        ("key of a lease", [&lease_key, &b"\0"[..]].concat(), lease),
    ];
    for (what, key, record) in cases {
        let directory = filled();
        tamper(directory.path(), |batch| batch.put(key, record));
        let outcome = VersionStore::open(directory.path()).and_then(|store| {
            // From the revision with the corruption on: the index has nothing before its first revision.
            let found = scan_all(&store, 2)?;
            store.changes(b"", None, Revision(0), Revision(100), false, usize::MAX)?;
            store.recovered_records()?;
            Ok(found)
        });
        assert!(matches!(outcome, Err(StorageError::Corrupt { .. })), "{what}: {outcome:?}");
    }
}

/// Covers both the version that a revision wrote and the version that it replaced.
#[test]
fn a_version_that_the_index_lists_and_is_not_there_is_corruption() {
    for revision in [50, 50 - 7] {
        let directory = filled();
        let key = KEYS[50 % KEYS.len()];
        tamper(directory.path(), |batch| batch.delete(version_key(key, revision)));
        let store = VersionStore::open(directory.path()).unwrap();
        let outcome = store.changes(b"", None, Revision(50), Revision(50), true, usize::MAX);
        assert!(matches!(outcome, Err(StorageError::Corrupt { .. })), "{outcome:?}");
    }
}

/// The cleaner can no longer tell which versions to remove, so the node must stop.
#[test]
fn cleaning_that_meets_damage_stops_the_writer() {
    let directory = filled();
    tamper(directory.path(), |batch| {
        batch.put([&encoding::index_start_key(Revision(3)), &b"a"[..]].concat(), b"nonsense");
    });
    let store = VersionStore::open(directory.path()).unwrap();
    submit(&store, Vec::new(), StoreState { compacted: Revision(10), ..state(100) }).unwrap();
    let rejected = store.wait_written(Revision(101), LONG_TIMEOUT);
    assert!(matches!(rejected, Err(StorageError::Corrupt { .. })), "{rejected:?}");
    assert!(matches!(submit(&store, Vec::new(), state(101)), Err(StorageError::Corrupt { .. })));
}

/// The names that tables may get next.
fn next_tables(path: &Path) -> Vec<PathBuf> {
    (1..200).map(|number| path.join(format!("{number:06}.sst"))).filter(|table| !table.exists()).collect()
}

/// Simulates a file system without hard links, such as exFAT or a directory shared with a virtual machine, by taking
/// the link's name.
#[test]
fn a_table_that_cannot_be_linked_is_copied() {
    let directory = tempfile::tempdir().unwrap();
    let store = VersionStore::open(directory.path()).unwrap();
    next_tables(directory.path()).iter().for_each(|table| fs::write(table, "").unwrap());
    submit(&store, vec![put(b"a", 1)], state(1)).unwrap();
    store.flush().unwrap();
    assert!(!directory.path().join("unfinished.table").exists(), "it takes its space twice");
    drop(store);
    assert_eq!(scan_all(&VersionStore::open(directory.path()).unwrap(), 1).unwrap(), [version(b"a", 1)]);
}

/// A merge needs more space than the concurrent writes. Writes that wait for it must not hang.
#[cfg(target_os = "linux")]
#[test]
fn a_merge_that_finds_the_disk_full_is_a_failed_write() {
    let directory = filled();
    let store = VersionStore::open(directory.path()).unwrap();
    let tables = next_tables(directory.path());
    tables.iter().for_each(|table| std::os::unix::fs::symlink("/dev/full", table).unwrap());
    store.open_store().unwrap().database.rocks().compact_range(None::<&[u8]>, None::<&[u8]>);
    // Everything else has space. RocksDB has removed the names that it tried.
    tables.iter().for_each(|table| drop(fs::remove_file(table)));
    submit(&store, vec![put(b"a", 101)], state(101)).unwrap();
    let rejected = store.flush().unwrap_err();
    assert!(matches!(rejected, StorageError::Io { .. }), "{rejected:?}");
    assert!(rejected.to_string().contains("No space left on device"), "{rejected}");
}

#[test]
fn after_a_failed_write_nothing_is_acknowledged_any_more() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("versions");
    let store = VersionStore::open(&path).unwrap();
    submit(&store, vec![put(b"a", 1)], state(1)).unwrap();
    assert_eq!(store.wait_written(Revision(1), LONG_TIMEOUT).unwrap(), Revision(1));
    fs::remove_dir_all(&path).unwrap();
    assert!(matches!(store.flush(), Err(StorageError::Io { .. })));
    assert_eq!(store.durable(), None);
    assert!(matches!(submit(&store, vec![put(b"a", 2)], state(2)), Err(StorageError::Io { .. })));
    assert!(matches!(store.wait_written(Revision(2), LONG_TIMEOUT), Err(StorageError::Io { .. })));
    assert!(matches!(store.flush(), Err(StorageError::Io { .. })));
}

//! Directories written by earlier versions, kept beside this file, still open with the same content.

use d_engine_proto::{Epoch, SessionId};

use super::*;
use crate::feature_level::FeatureLevel;

/// Format 2, written by [`writes_the_fixture`]. Never written again: a new format gets a directory of its own.
const FORMAT_2: &str = "src/storage/versions/tests/format-2";

fn final_state() -> StoreState {
    StoreState {
        position: Some(LogPosition { term: Term(3), index: LogIndex(9) }),
        store_time: Duration::from_millis(1234),
        membership: Some((LogPosition { term: Term(1), index: LogIndex(1) }, Bytes::from_static(b"membership"))),
        revision: Revision(4),
        compacted: Revision(2),
        last_lease: LeaseId(7),
        last_session: SessionId(8),
        epoch: Epoch(0),
        uses_etcd_commands: false,
        uses_auth: false,
        uses_counters: false,
        uses_journal: false,
        journal: None,
    }
}

fn version_of(key: &[u8], value: &[u8], create: u64, modified: u64, version: u64) -> KeyVersion {
    let (create_revision, mod_revision, lease) = (Revision(create), Revision(modified), LeaseId(modified % 2 * 7));
    KeyVersion::new(key, value, VersionNumbers { create_revision, mod_revision, version, lease })
}

/// The change of each revision, from the first on.
fn changes() -> Vec<Change> {
    let first = version_of(b"a\0", b"one", 1, 1, 1);
    let second = version_of(b"a\0", b"two", 1, 2, 2);
    let other = version_of(b"b", b"", 3, 3, 1);
    vec![
        Change::put(first.clone(), None),
        Change::put(second.clone(), Some(first)),
        Change::put(other, None),
        Change::deletion(b"a\0", Revision(4), Some(second)),
    ]
}

fn records() -> Vec<(RecordKey, Bytes)> {
    vec![
        (RecordKey::Lease(LeaseId(7)), Bytes::from_static(b"a lease")),
        (RecordKey::Session(SessionId(8)), Bytes::from_static(b"a session")),
    ]
}

#[test]
fn format_2_is_read() {
    let copy = tempfile::tempdir().unwrap();
    for file in fs::read_dir(FORMAT_2).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let store = VersionStore::open(copy.path()).unwrap();
    assert_eq!(*store.recovered(), final_state());
    assert_eq!(store.recovered_records().unwrap(), records());
    let changes = changes();
    let (found, covered) = store.changes(&[], None, Revision(3), Revision(4), true, usize::MAX).unwrap();
    assert_eq!((found, covered), (changes[2..].to_vec(), Revision(4)));
    let current = scan(&store, &[], None, 4, ScanOrder::Ascending).unwrap();
    assert_eq!(current, [changes[2].after().unwrap().clone()]);
    let past = scan(&store, &[], None, 2, ScanOrder::Ascending).unwrap();
    assert_eq!(past, [changes[1].after().unwrap().clone()]);
}

#[test]
fn every_feature_level_is_stored_with_its_format() {
    for level in FeatureLevel::ALL {
        let (root, mut state) = (tempfile::tempdir().unwrap(), final_state());
        state.raise_feature_level(*level);
        let store = VersionStore::open(root.path()).unwrap();
        store
            .submit(Submission { changes: Arc::new(changes()), records: Vec::new(), kept: Vec::new(), state })
            .unwrap();
        store.flush().unwrap();
        drop(store);
        let recovered = VersionStore::open(root.path()).unwrap().recovered().feature_level();
        assert_eq!(recovered.info().store_format, level.info().store_format, "{level:?} is not stored");
    }
}

#[test]
#[ignore = "writes the fixture, once per format"]
fn writes_the_fixture() {
    let root = tempfile::tempdir().unwrap();
    let store = VersionStore::open(root.path()).unwrap();
    let value = |bytes: &Bytes| Some(Arc::new(Plain(bytes.to_vec())) as Arc<dyn RecordValue>);
    let records = records().iter().map(|(key, bytes)| Record { key: *key, value: value(bytes) }).collect();
    store.submit(Submission { changes: Arc::new(changes()), records, kept: Vec::new(), state: final_state() }).unwrap();
    store.flush().unwrap();
    drop(store);
    fs::create_dir(FORMAT_2).unwrap();
    for file in fs::read_dir(root.path()).unwrap() {
        let file = file.unwrap();
        let name = file.file_name().into_string().unwrap();
        // Not the lock, RocksDB's `LOG`, and its copies of the options.
        if !["LO", "OP", "ID"].contains(&&name[..2]) {
            fs::copy(file.path(), Path::new(FORMAT_2).join(name)).unwrap();
        }
    }
}

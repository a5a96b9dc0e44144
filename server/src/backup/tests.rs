//! Tests intact and corrupt archives in real directories, without a running node.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::Bytes;
use d_engine_proto::v1::{self, command::Command as Change};
use d_engine_proto::{Epoch, LogIndex, NodeId, Revision, Term};
use prost::Message;

use super::*;
use crate::config::LogEngine;
use crate::state_machine::kv::{KvStateMachine, revision_at};
use crate::state_machine::{CommittedEntry, EntryContent, StateMachine, StoreTime};
use crate::storage::layout::{LOG_DIRECTORY, STATE_DIRECTORY};
use crate::storage::{Durability, LogPosition, RocksDBStorageEngine, StorageEngine, StorageOperation, Vote, versions};

const KEYS: u64 = 40;

fn commands(changes: Vec<Change>) -> EntryContent {
    let commands = changes.into_iter().map(|change| v1::Command::from(change).encode_to_vec().into()).collect();
    EntryContent::Commands { store_time: StoreTime(std::time::Duration::from_secs(5)), commands }
}

/// A store with keys, a lease that is half over, and a session.
fn fill(kv: &KvStateMachine) {
    let grant = v1::LeaseGrantRequest { ttl_ms: 10_000, lease: 77, session: None };
    let mut changes =
        vec![Change::LeaseGrant(grant), Change::SessionRegister(v1::SessionRegisterRequest { ttl_ms: 10_000 })];
    for key in 0..KEYS {
        let lease = if key == 0 { 77 } else { 0 };
        let (key, value) = (Bytes::from(format!("key-{key:02}")), Bytes::from(vec![7; 20_000]));
        changes.push(Change::Put(v1::PutRequest { key, value, lease, ..v1::PutRequest::default() }));
    }
    let position = |index| LogPosition { term: Term(3), index: LogIndex(index) };
    kv.apply(&CommittedEntry { position: position(8), content: commands(changes) }).unwrap();
    let later = EntryContent::Commands {
        store_time: StoreTime(std::time::Duration::from_secs(9)),
        commands: vec![v1::Command::from(Change::Tick(v1::Tick {})).encode_to_vec().into()],
    };
    kv.apply(&CommittedEntry { position: position(9), content: later }).unwrap();
}

struct Fixture {
    directory: tempfile::TempDir,
    archive: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let kv = KvStateMachine::open(&directory.path().join("source")).unwrap();
        fill(&kv);
        let origin = Origin { cluster_id: 0xabc, node_id: NodeId(2), unix_ms: 1 };
        let copy = directory.path().join("copy");
        let backup = Backup::begin(&kv, &copy, origin).unwrap();
        let archive = directory.path().join("archive");
        let mut bytes = Vec::new();
        backup.write(&mut bytes).unwrap();
        assert_eq!(bytes.len() as u64, backup.archive_bytes(), "as it was foretold");
        fs::write(&archive, bytes).unwrap();
        drop(backup);
        assert!(!copy.exists(), "the copy goes with the backup");
        Self { directory, archive }
    }

    fn node(&self) -> NewNode {
        NewNode {
            data_directory: self.directory.path().join("data"),
            node_id: NodeId(5),
            peer_address: "127.0.0.1:1".to_owned(),
            client_address: "127.0.0.1:2".to_owned(),
            log_engine: LogEngine::RocksDb,
            revision_jump: RevisionJump::Clock,
        }
    }
}

#[test]
fn an_archive_says_what_it_holds() {
    let fixture = Fixture::new();
    let archive = Archive::open(&fixture.archive).unwrap();
    let manifest = archive.manifest().clone();
    assert_eq!((manifest.cluster_id, manifest.epoch, manifest.node_id), (0xabc, 0, 2));
    assert_eq!((manifest.revision, manifest.term, manifest.index), (KEYS, 3, 9));
    assert_eq!((manifest.keys, manifest.leases, manifest.sessions), (KEYS, 1, 1));
    archive.verify().unwrap();
}

#[test]
fn a_restored_node_begins_a_new_epoch_behind_any_revision_that_was_issued() {
    let fixture = Fixture::new();
    let node = fixture.node();
    let now = crate::clock::unix_time().as_secs();
    let restored = restore(&fixture.archive, &node).unwrap();
    assert_eq!(restored.revision_before, Revision(KEYS));
    assert_eq!((restored.keys, restored.leases), (KEYS, 1));
    assert!(restored.epoch >= Epoch(now), "another one than that of an earlier restore of the same archive");
    assert_ne!(restored.cluster_id, 0xabc);

    let kv = KvStateMachine::open(&node.data_directory.join(STATE_DIRECTORY)).unwrap();
    let store = kv.current();
    assert!(store.revision() >= revision_at(std::time::Duration::from_secs(now)));
    assert_eq!(store.compacted(), store.revision(), "older history is compacted");
    assert_eq!((store.key_count(), store.session_count()), (KEYS, 0), "sessions are dropped");
    let lease = store.lease(d_engine_proto::LeaseId(77)).unwrap();
    assert_eq!(lease.deadline, StoreTime(std::time::Duration::from_secs(19)), "its full time, from now on");
    assert_eq!(lease.key_count, 1);
    let found = store.get(&v1::GetRequest { key: Bytes::from_static(b"key-07"), read: None }).unwrap().kv.unwrap();
    assert_eq!((found.value.len(), found.mod_revision), (20_000, 8));

    let log = RocksDBStorageEngine::open(node.data_directory.join(LOG_DIRECTORY)).unwrap();
    let state = log.state().unwrap();
    let identity = state.identity.unwrap();
    assert_eq!((identity.node_id, identity.cluster_id), (NodeId(5), Some(restored.cluster_id)));
    assert_eq!(state.purged, store.state().position);
    assert!(!node.data_directory.join("restoring").exists());
}

#[test]
fn each_restore_is_another_cluster_and_what_is_restored_again_is_another_epoch() {
    let fixture = Fixture::new();
    let first = restore(&fixture.archive, &fixture.node()).unwrap();
    let again = NewNode { data_directory: fixture.directory.path().join("again"), ..fixture.node() };
    let second = recover(&fixture.node().data_directory, &again).unwrap();
    assert_ne!(first.cluster_id, second.cluster_id);
    assert!(second.epoch > first.epoch);
    assert!(second.revision > first.revision);
    assert_eq!(second.keys, KEYS);
}

#[test]
fn a_survivor_whose_state_is_wrong_is_refused_unless_forced() {
    let fixture = Fixture::new();
    let survivor = fixture.node().data_directory;
    restore(&fixture.archive, &fixture.node()).unwrap();
    let mark = survivor.join("DIVERGED");
    fs::write(&mark, "empty its data directory\n").unwrap();
    let node = NewNode { data_directory: fixture.directory.path().join("again"), ..fixture.node() };
    let rejected = recover(&survivor, &node).unwrap_err().to_string();
    assert!(rejected.contains("pass --force"), "{rejected}");
    assert!(!rejected.contains("empty its"), "it may be the last copy: {rejected}");
    assert_eq!(force_recover(&survivor, &node).unwrap().keys, KEYS);
    assert!(mark.exists() && !node.data_directory.join("DIVERGED").exists());
}

/// Everything below `directory`, with the content of the files.
fn content(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(content(&path));
        }
        found.insert(path.clone(), fs::read(path).ok());
    }
    found
}

#[test]
fn recovery_changes_nothing_in_the_survivor() {
    for log_engine in [LogEngine::RocksDb, LogEngine::Segments] {
        let fixture = Fixture::new();
        let survivor = fixture.node().data_directory;
        restore(&fixture.archive, &NewNode { log_engine, ..fixture.node() }).unwrap();
        // A start would rename the installed state, and remove the one that it has replaced.
        versions::install(&survivor.join(STATE_DIRECTORY), &survivor.join(STATE_DIRECTORY)).unwrap();
        fs::remove_file(survivor.join("state/CURRENT")).unwrap();
        fs::create_dir(survivor.join("log/lost+found")).unwrap();
        let before = content(&survivor);
        let node = NewNode { data_directory: fixture.directory.path().join("again"), ..fixture.node() };
        assert_eq!(recover(&survivor, &node).unwrap().keys, KEYS);
        assert!(content(&survivor) == before, "{log_engine:?}");
    }
}

/// The node's current term says nothing about its log.
#[test]
fn survivor_shows_the_term_of_its_last_entry() {
    let fixture = Fixture::new();
    let survivor = fixture.node().data_directory;
    let restored = restore(&fixture.archive, &fixture.node()).unwrap();
    let vote = StorageOperation::SaveVote(Vote { term: Term(7), node_id: NodeId(5), committed: false });
    RocksDBStorageEngine::open(survivor.join(LOG_DIRECTORY)).unwrap().write(&[vote], Durability::Fsync).unwrap();
    let (before, scratch) = (content(&survivor), tempfile::tempdir().unwrap());
    let found = Survivor::read(&survivor, scratch.path()).unwrap();
    assert_eq!(found.last_entry, Some(LogPosition { term: Term(3), index: LogIndex(9) }));
    assert_eq!(found.cluster_id, Some(restored.cluster_id));
    assert!(content(&survivor) == before);
}

#[test]
fn recovery_names_the_survivor_if_it_runs_or_is_corrupt() {
    let fixture = Fixture::new();
    let survivor = fixture.node().data_directory;
    restore(&fixture.archive, &fixture.node()).unwrap();
    let node = NewNode { data_directory: fixture.directory.path().join("again"), ..fixture.node() };
    let running = RocksDBStorageEngine::open(survivor.join(LOG_DIRECTORY)).unwrap();
    assert!(matches!(recover(&survivor, &node), Err(BackupError::Storage(StorageError::Locked { .. }))));
    drop(running);
    fs::remove_file(survivor.join("state/CURRENT")).unwrap();
    let rejected = recover(&survivor, &node).unwrap_err().to_string();
    assert!(rejected.contains("data/state") && !rejected.contains("restoring"), "{rejected}");
    assert_eq!(fs::read_dir(&node.data_directory).unwrap().count(), 0);
}

#[test]
fn restored_directory_has_the_marker_against_etcd_which_alone_counts_as_empty() {
    let fixture = Fixture::new();
    let node = fixture.node();
    for _ in 0..2 {
        restore(&fixture.archive, &node).unwrap();
        assert!(node.data_directory.join("member/snap/db").is_file());
        for directory in [LOG_DIRECTORY, STATE_DIRECTORY] {
            fs::remove_dir_all(node.data_directory.join(directory)).unwrap();
        }
    }
    fs::write(node.data_directory.join("member/snap/db"), "etcd's").unwrap();
    assert!(matches!(restore(&fixture.archive, &node), Err(BackupError::NotEmpty { .. })));
}

/// Otherwise the archive would have valid checksums over corrupt bytes, and could not be restored.
#[test]
fn a_store_with_a_damaged_file_makes_no_archive() {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("source");
    let kv = KvStateMachine::open(&source).unwrap();
    fill(&kv);
    kv.flush().unwrap();
    let files = fs::read_dir(&source).unwrap().map(|file| file.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let table = tables.max_by_key(|table| fs::metadata(table).unwrap().len()).unwrap();
    let bytes = fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    let file = fs::File::options().write(true).open(&table).unwrap();
    file.write_all_at(&[bytes[middle] ^ 1], middle as u64).unwrap();

    let origin = Origin { cluster_id: 1, node_id: NodeId(1), unix_ms: 1 };
    let backup = Backup::begin(&kv, &directory.path().join("copy"), origin).unwrap();
    for has_saved_checksum in [true, false] {
        if !has_saved_checksum {
            let _ = rustix::fs::removexattr(&table, "user.d-engine.crc32c");
        }
        let mut sent = Vec::new();
        let rejected = backup.write(&mut sent).unwrap_err();
        assert!(matches!(rejected, BackupError::Storage(StorageError::Corrupt { .. })), "{rejected}");
        let name = table.file_name().unwrap().to_str().unwrap();
        assert!(rejected.to_string().contains(name), "{rejected}");
        assert!(Archive::receive(std::io::Cursor::new(sent), &table).and_then(Archive::verify).is_err());
    }
}

#[test]
fn the_remains_of_a_killed_backup_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("source");
    let kv = KvStateMachine::open(&source).unwrap();
    fill(&kv);
    let copy = directory.path().join("copy");
    // Leaks the copy, as a killed process would.
    std::mem::forget(Backup::begin(&kv, &copy, Origin { cluster_id: 1, node_id: NodeId(1), unix_ms: 1 }).unwrap());
    let begun = directory.path().join("copy.tmp");
    fs::create_dir(&begun).unwrap();
    remove_leftover_backup_copy(&copy).unwrap();
    assert!(!copy.exists() && !begun.exists());
    remove_leftover_backup_copy(&copy).unwrap();
}

#[test]
fn every_byte_of_an_archive_counts() {
    let fixture = Fixture::new();
    let whole = fs::read(&fixture.archive).unwrap();
    let corrupt = fixture.directory.path().join("damaged");
    let verify_bytes = |bytes: &[u8]| {
        fs::write(&corrupt, bytes).unwrap();
        Archive::open(&corrupt).and_then(Archive::verify)
    };
    verify_bytes(&whole).unwrap();
    // Every byte of the head and the end, and some between.
    let step = whole.len() / 97;
    let offsets = (0..300).chain((0..whole.len()).step_by(step)).chain(whole.len() - 40..whole.len());
    for offset in offsets {
        let mut bytes = whole.clone();
        bytes[offset] ^= 0x10;
        assert!(verify_bytes(&bytes).is_err(), "byte {offset}");
    }
    for length in (0..whole.len()).step_by(step).chain(whole.len() - 30..whole.len()) {
        let rejected = verify_bytes(&whole[..length]).unwrap_err();
        assert!(matches!(rejected, BackupError::Truncated { .. }), "{length}: {rejected}");
        assert!(rejected.to_string().contains("truncated"), "{rejected}");
    }
    let mut longer = whole.clone();
    longer.push(0);
    assert!(matches!(verify_bytes(&longer), Err(BackupError::Damaged { .. })));
    // Two whole chunks in the wrong order: each has its checksum, the archive has its own.
    let chunk = 9 + (256 << 10);
    let start = 20 + 9 + Archive::open(&fixture.archive).unwrap().manifest().encoded_len();
    let mut swapped = whole.clone();
    swapped.copy_within(start + chunk..start + 2 * chunk, start);
    swapped[start + chunk..start + 2 * chunk].copy_from_slice(&whole[start..start + chunk]);
    if swapped != whole {
        assert!(matches!(verify_bytes(&swapped), Err(BackupError::Damaged { .. })), "swapped chunks");
    }
    let mut newer = whole;
    newer[19] = 9;
    let rejected = verify_bytes(&newer).unwrap_err();
    assert!(matches!(rejected, BackupError::Newer { found: 9, .. }), "{rejected}");
    assert!(matches!(verify_bytes(b"something else than an archive"), Err(BackupError::Foreign { .. })));
}

#[test]
fn a_restore_that_fails_leaves_the_directory_as_it_was() {
    let fixture = Fixture::new();
    let mut bytes = fs::read(&fixture.archive).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&fixture.archive, bytes).unwrap();
    let node = fixture.node();
    restore(&fixture.archive, &node).unwrap_err();
    assert_eq!(fs::read_dir(&node.data_directory).unwrap().count(), 0);

    fs::write(node.data_directory.join("precious"), "").unwrap();
    let rejected = restore(&fixture.archive, &node).unwrap_err();
    assert!(rejected.to_string().contains("precious"), "{rejected}");
    assert!(node.data_directory.join("precious").exists());

    let interrupted = fixture.directory.path().join("interrupted");
    fs::create_dir_all(interrupted.join("restoring")).unwrap();
    assert!(matches!(reject_unfinished_restore(&interrupted), Err(BackupError::Unfinished { .. })));
}

#[test]
fn archive_of_a_custom_state_machine_names_no_file_outside_its_directory() {
    use d_engine_proto::v1::{ArchiveFile, ArchiveManifest};
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("below/.file");
    fs::create_dir(directory.path().join("below")).unwrap();
    fs::write(&file, "").unwrap();
    for (name, is_valid) in [("below/.file", true), ("below/../below/.file", false), (file.to_str().unwrap(), false)] {
        let files = vec![ArchiveFile { name: name.to_owned(), bytes: 0 }];
        let (manifest, mut bytes) = (ArchiveManifest { files, ..ArchiveManifest::default() }, Vec::new());
        super::archive::write(&manifest, Some("ledger"), directory.path(), &mut bytes, |_, _, _| Ok(())).unwrap();
        let verified = Archive::receive(std::io::Cursor::new(bytes), &file).and_then(Archive::verify);
        assert_eq!(verified.is_ok(), is_valid, "{name}: {verified:?}");
    }
}

//! Crashes at every step of building, receiving and installing, on real disks with the key-value store.

use std::os::unix::fs::FileExt;

use bytes::Bytes;
use d_engine_proto::{LogIndex, NodeId, Revision, Term, v1};
use prost::Message;
use tempfile::TempDir;

use super::*;
use crate::backup::{self, NewNode};
use crate::consensus::{replay, replay_onto_snapshot};
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::state_machine::kv::KvStateMachine;
use crate::state_machine::{CommittedEntry, EntryContent, StoreTime};
use crate::storage::crash_points::tests::interrupted;
use crate::storage::layout::{LOG_DIRECTORY, STATE_DIRECTORY};
use crate::storage::log_engine::{LogEngine, open_log};
use crate::storage::versions::ScanOrder;
use crate::storage::{Durability, LogRecord, MemoryStorageEngine, StorageEngine, StorageOperation};

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term: Term(term), index: LogIndex(index) }
}

/// Entry number `index` puts a key of its own and one that all entries put, with values that fill several chunks.
fn apply(kv: &KvStateMachine, indexes: std::ops::RangeInclusive<u64>) {
    for index in indexes {
        let put = |key: String| {
            let value = Bytes::from(format!("{index} ").repeat(SNAPSHOT_CHUNK_BYTES / 8));
            let put = v1::PutRequest { key: key.into(), value, ..Default::default() };
            let command = v1::Command { command: Some(v1::command::Command::Put(put)), ..Default::default() };
            Bytes::from(command.encode_to_vec())
        };
        let commands = vec![put(format!("own {index}")), put("shared".into())];
        let content = EntryContent::Commands { store_time: StoreTime::from_nanos(index), commands };
        kv.apply(&CommittedEntry { position: at(1, index), content }).unwrap();
    }
}

/// The store's current state and its whole history.
fn contents(kv: &KvStateMachine) -> Vec<String> {
    kv.flush().unwrap();
    let versions = kv.versions();
    let mut cursor = versions.scan(&[], None, Revision(u64::MAX), ScanOrder::Ascending);
    let mut found = vec![format!("{:?}", kv.current().state())];
    while let Some(version) = cursor.advance().unwrap() {
        found.push(format!("{:?} {}", version, version.value().len()));
    }
    let last = kv.current().revision();
    let (changes, _) = versions.changes(b"", None, Revision(1), last, true, usize::MAX).unwrap();
    found.extend(changes.iter().map(|change| format!("{change:?}")));
    found
}

/// A node's disk.
struct Disk {
    directory: TempDir,
    log: MemoryStorageEngine,
}

struct Opened {
    kv: KvStateMachine,
    snapshots: SnapshotStore,
}

impl Disk {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), log: MemoryStorageEngine::default() }
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("snapshots")
    }

    /// Opens the disk as a starting node does.
    fn open(&self) -> Opened {
        let kv = KvStateMachine::open(&self.directory.path().join("state")).unwrap();
        let snapshots = SnapshotStore::open(&self.root(), FileIoGate::default()).unwrap();
        recover_at_startup(&snapshots, &self.log, &kv).unwrap();
        Opened { kv, snapshots }
    }

    /// Appends entries that carry nothing.
    fn append(&self, positions: impl IntoIterator<Item = LogPosition>) {
        let append = |position| StorageOperation::Append(LogRecord { position, payload: Bytes::from_static(&[0]) });
        let operations: Vec<_> = positions.into_iter().map(append).collect();
        self.log.write(&operations, Durability::Fsync).unwrap();
    }

    fn snapshots_there(&self) -> usize {
        fs::read_dir(self.root()).unwrap().count()
    }
}

/// A node that has applied this many entries, and its snapshot of them.
fn built(entries: u64) -> (Disk, Opened, Arc<Snapshot>) {
    let disk = Disk::new();
    let opened = disk.open();
    apply(&opened.kv, 1..=entries);
    let snapshot = opened.snapshots.build(&opened.kv).unwrap().unwrap();
    (disk, opened, snapshot)
}

/// Whether sending the snapshot detects corruption.
fn is_found_corrupt(snapshot: &Arc<Snapshot>) -> bool {
    let mut outgoing = OutgoingSnapshot::new(snapshot.clone(), v1::snapshot_response::Resume::default());
    while let Ok(Some(_)) = outgoing.next_chunk() {}
    snapshot.is_corrupt()
}

#[test]
fn a_member_that_has_applied_only_its_initial_membership_has_no_snapshot_and_is_not_corrupt() {
    let disk = Disk::new();
    let Opened { kv, snapshots } = disk.open();
    let content = EntryContent::Membership(Bytes::from_static(b"founders"));
    kv.apply(&CommittedEntry { position: at(0, 0), content }).unwrap();
    assert!(snapshots.build(&kv).unwrap().is_none());
    assert_eq!((snapshots.is_state_corrupt(), snapshots.build_failure()), (false, None));
}

#[test]
fn a_crash_at_any_step_of_building_leaves_the_last_snapshot_or_the_new_one() {
    let disk = Disk::new();
    // More than is applied below: the log never ends before the state.
    disk.append((1..=100).map(|index| at(1, index)));
    let mut number = 0;
    loop {
        let Opened { kv, snapshots } = disk.open();
        let before = snapshots.current().map(|current| current.position());
        let next = kv.applied().position.map_or(1, |position| position.index.get() + 1);
        apply(&kv, next..=next + 1);
        let (built, passed) = interrupted(number, || snapshots.build(&kv));
        drop((kv, snapshots));

        let Opened { kv, snapshots } = disk.open();
        let current = snapshots.current();
        let found = current.as_ref().map(|current| current.position());
        assert!(found == before || found == Some(at(1, next + 1)), "{found:?} after {passed:?}");
        if let Some(current) = &current {
            current.manifest.verify(&current.directory).unwrap();
        }
        assert!(disk.snapshots_there() <= 1, "after {passed:?}");
        if built.is_ok() {
            assert_eq!(found, kv.applied().position);
            break;
        }
        number += 1;
    }
    assert!(number >= 5, "only {number} steps");
}

/// Sends the whole snapshot.
fn send(from: &Arc<Snapshot>, to: &SnapshotStore) -> Result<Arc<Snapshot>, ReceiveError> {
    let (transfer, resume) = to.begin_transfer(from.manifest.clone())?;
    let mut outgoing = OutgoingSnapshot::new(from.clone(), resume);
    while let Some(chunk) = outgoing.next_chunk()? {
        to.write_chunk(transfer, &chunk)?;
    }
    assert!(to.is_transfer_complete(transfer));
    to.complete_transfer(transfer)
}

/// Sends the whole snapshot, and installs it as `Applier` does.
fn deliver(from: &Arc<Snapshot>, to: &Opened, log: &MemoryStorageEngine) -> Result<(), ReceiveError> {
    let snapshot = send(from, &to.snapshots)?;
    snapshot.restore_into(&to.kv)?;
    crash_points::reach("install/restored")?;
    log.write(&[StorageOperation::PurgeTo(snapshot.position())], Durability::Fsync)?;
    crash_points::reach("install/purged")?;
    snapshot.end_installation()?;
    to.snapshots.set_current(snapshot);
    to.snapshots.remove_unused()?;
    Ok(())
}

#[test]
fn a_crash_at_any_step_of_receiving_and_installing_leaves_the_old_state_or_the_new_one() {
    let (_source, sender, snapshot) = built(10);
    let new = contents(&sender.kv);
    let mut steps_seen = Vec::new();
    for number in 0.. {
        let disk = Disk::new();
        disk.append((1..=7).map(|index| at(1, index)));
        let opened = disk.open();
        apply(&opened.kv, 1..=5);
        opened.kv.flush().unwrap();
        let old = contents(&opened.kv);
        let (delivered, passed) = interrupted(number, || deliver(&snapshot, &opened, &disk.log));
        drop(opened);

        let opened = disk.open();
        let found = contents(&opened.kv);
        let is_new = found == new;
        assert!(is_new || found == old, "neither after {passed:?}");
        let has_arrived = passed.contains(&"receive/renamed") || opened.snapshots.current().is_some();
        assert_eq!(is_new, has_arrived, "after {passed:?}");
        let state = disk.log.state().unwrap();
        assert!(state.last.max(state.purged) >= opened.kv.applied().position, "the log ends before the state");
        assert_eq!(state.purged, is_new.then_some(at(1, 10)), "after {passed:?}");
        // The log accepts the entries that follow.
        if is_new {
            disk.append([at(2, 11)]);
            apply(&opened.kv, 11..=11);
        } else {
            deliver(&snapshot, &opened, &disk.log).unwrap();
            assert_eq!(contents(&opened.kv), new, "delivered again after {passed:?}");
        }
        assert!(disk.snapshots_there() <= 1, "after {passed:?}");
        drop(opened);
        // The next start leaves one directory, by its plain name.
        drop(disk.open());
        let mut names: Vec<_> =
            fs::read_dir(disk.directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["snapshots", "state"], "after {passed:?}");
        steps_seen = passed;
        if delivered.is_ok() {
            break;
        }
    }
    for step in ["receive/begun", "receive/piece", "receive/renamed", "install/purged", "install/switched"] {
        assert!(steps_seen.contains(&step), "{step} was never passed");
    }
}

/// The surviving member crashed after its log was purged and before its state was restored, and all other members are
/// lost.
#[test]
fn a_survivor_is_recovered_with_the_snapshot_that_it_was_installing() {
    let (survivor, Opened { kv, snapshots }, snapshot) = built(3);
    let expected = (kv.current().revision(), kv.current().key_count());
    drop((kv, snapshots));
    let path = survivor.directory.path();
    fs::remove_dir_all(path.join(STATE_DIRECTORY)).unwrap();
    let log = open_log(None, &path.join(LOG_DIRECTORY)).unwrap();
    log.write(&[StorageOperation::PurgeTo(snapshot.position())], Durability::Fsync).unwrap();
    drop(log);

    let target = tempfile::tempdir().unwrap();
    let recover_into = |name: &str| {
        let node = NewNode {
            data_directory: target.path().join(name),
            node_id: NodeId(1),
            peer_address: "127.0.0.1:1".to_owned(),
            client_address: "127.0.0.1:1".to_owned(),
            log_engine: LogEngine::Segments,
            revision_jump: backup::RevisionJump::Clock,
        };
        backup::recover(path, &node)
    };
    let recovered = recover_into("whole").unwrap();
    assert_eq!((recovered.revision_before, recovered.keys), expected);

    let corrupted = snapshot.directory.join(&snapshot.manifest.files()[0].path);
    fs::write(corrupted, "short").unwrap();
    let rejected = recover_into("damaged").unwrap_err();
    assert!(rejected.to_string().contains("no intact snapshot"), "{rejected}");
}

/// The surviving member crashed after its state was restored and before its log, which the snapshot supersedes, was
/// purged.
#[test]
fn a_survivor_does_not_replay_overruled_entries_onto_a_restored_snapshot() {
    let (survivor, Opened { kv, snapshots }, snapshot) = built(3);
    snapshot.restore_into(&kv).unwrap();
    drop((kv, snapshots));
    let path = survivor.directory.path();
    let record = |index| LogRecord { position: at(0, index), payload: Bytes::from_static(&[0]) };
    let overruled: Vec<_> = (0..=5).map(record).map(StorageOperation::Append).collect();
    open_log(None, &path.join(LOG_DIRECTORY)).unwrap().write(&overruled, Durability::Fsync).unwrap();

    let target = tempfile::tempdir().unwrap();
    let node = NewNode {
        data_directory: target.path().to_owned(),
        node_id: NodeId(1),
        peer_address: "127.0.0.1:1".to_owned(),
        client_address: "127.0.0.1:1".to_owned(),
        log_engine: LogEngine::Segments,
        revision_jump: backup::RevisionJump::Clock,
    };
    backup::recover(path, &node).unwrap();
    let recovered = KvStateMachine::open(&target.path().join(STATE_DIRECTORY)).unwrap();
    assert_eq!(recovered.applied().position, Some(at(1, 3)));
}

#[test]
fn entries_that_a_snapshot_has_overruled_are_not_replayed() {
    let disk = Disk::new();
    let Opened { kv, .. } = disk.open();
    apply(&kv, 1..=3);
    disk.append((1..=5).map(|index| at(2, index)));
    replay_onto_snapshot(&disk.log, &kv).unwrap();
    assert_eq!(kv.applied().position, Some(at(1, 3)));
}

/// The applied entries may be corrupt, while the later entries are all that is left of a cluster. Here the applied
/// entries are missing.
#[test]
fn a_log_is_replayed_whatever_became_of_the_entries_that_were_applied() {
    let disk = Disk::new();
    let Opened { kv, .. } = disk.open();
    apply(&kv, 1..=3);
    disk.append((4..=5).map(|index| at(1, index)));
    replay(&disk.log, &kv).unwrap();
    assert_eq!(kv.applied().position, Some(at(1, 5)));
}

/// The next start needs the directory that is being read.
#[test]
fn a_state_machine_closes_once_the_history_that_a_snapshot_replaced_is_read_no_more() {
    let (source, _sender, snapshot) = built(3);
    let disk = Disk::new();
    let opened = disk.open();
    let kv = &opened.kv;
    let replaced = kv.versions();
    deliver(&snapshot, &opened, &disk.log).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Reads until the state machine is being closed, and for long after that.
            while kv.failure().borrow().is_none() {
                std::thread::yield_now();
            }
            for copy in 0..10 {
                replaced.checkpoint(&source.directory.path().join(copy.to_string())).unwrap();
            }
            drop(replaced);
        });
        kv.close();
        assert!(!disk.directory.path().join("state").exists(), "it is still read");
    });
}

#[test]
fn a_log_that_contradicts_an_arrived_snapshot_is_dropped_and_one_that_continues_it_is_kept() {
    let (_source, _sender, snapshot) = built(20);
    for (term, kept) in [(1, Some(at(1, 25))), (3, None)] {
        let disk = Disk::new();
        disk.append((1..=10).map(|index| at(1, index)).chain((11..=25).map(|index| at(term, index))));
        let opened = disk.open();
        send(&snapshot, &opened.snapshots).unwrap();
        drop(opened);
        let opened = disk.open();
        assert_eq!(opened.kv.applied().position, Some(at(1, 20)));
        let state = disk.log.state().unwrap();
        assert_eq!((state.last, state.purged), (kept, Some(at(1, 20))));
        disk.append([at(4, kept.map_or(21, |last| last.index.get() + 1))]);
    }
}

#[test]
fn a_transfer_goes_on_after_a_break_and_fetches_again_what_was_damaged() {
    let (_source, sender, snapshot) = built(20);
    let disk = Disk::new();
    let opened = disk.open();
    let (transfer, resume) = opened.snapshots.begin_transfer(snapshot.manifest.clone()).unwrap();
    let mut outgoing = OutgoingSnapshot::new(snapshot.clone(), resume);
    // Into the middle of the largest file.
    let (file, _) = snapshot.manifest.files().iter().enumerate().max_by_key(|(_, file)| file.bytes).unwrap();
    let mut last = v1::SnapshotChunk::default();
    while last.file as usize != file || last.offset == 0 {
        last = outgoing.next_chunk().unwrap().unwrap();
        opened.snapshots.write_chunk(transfer, &last).unwrap();
    }
    let next = outgoing.next_chunk().unwrap().unwrap();
    let corrupted = v1::SnapshotChunk { data: vec![7; next.data.len()].into(), ..next.clone() };
    assert!(matches!(opened.snapshots.write_chunk(transfer, &corrupted), Err(ReceiveError::Rejected(_))));
    let position = (last.file, last.offset + last.data.len() as u64);

    // The transfer resumes in the same process, and after a restart.
    let (second, resume) = opened.snapshots.begin_transfer(snapshot.manifest.clone()).unwrap();
    assert_eq!((resume.file, resume.offset), position);
    assert!(matches!(opened.snapshots.write_chunk(transfer, &next), Err(ReceiveError::Superseded)));
    opened.snapshots.write_chunk(second, &next).unwrap();
    drop(opened);
    let opened = disk.open();
    let (_, resume) = opened.snapshots.begin_transfer(snapshot.manifest.clone()).unwrap();
    assert_eq!((resume.file, resume.offset), (position.0, position.1 + next.data.len() as u64));
    // A sender that resumes in the middle of a file sends the right chunk.
    assert_eq!(OutgoingSnapshot::new(snapshot.clone(), resume).next_chunk().unwrap(), outgoing.next_chunk().unwrap());
    drop(opened);

    // Corruption of the partial file is detected at the end of that file, and only that file is fetched again.
    let path = disk.root().join(RECEIVING_DIRECTORY).join(&snapshot.manifest.files()[file].path);
    let mut bytes = fs::read(&path).unwrap();
    bytes[1000] ^= 1;
    fs::write(&path, bytes).unwrap();
    let opened = disk.open();
    let rejected = deliver(&snapshot, &opened, &disk.log).unwrap_err();
    assert!(matches!(&rejected, ReceiveError::Rejected(message) if message.contains("checksum")), "{rejected}");
    let (_, resume) = opened.snapshots.begin_transfer(snapshot.manifest.clone()).unwrap();
    assert_eq!((resume.file as usize, resume.offset), (file, 0));
    deliver(&snapshot, &opened, &disk.log).unwrap();
    assert_eq!(contents(&opened.kv), contents(&sender.kv));
}

#[test]
fn another_snapshot_begins_anew_and_a_damaged_one_is_not_sent_and_is_built_again() {
    let (_source, Opened { kv, snapshots }, first) = built(10);
    let disk = Disk::new();
    let opened = disk.open();
    let (transfer, resume) = opened.snapshots.begin_transfer(first.manifest.clone()).unwrap();
    let mut outgoing = OutgoingSnapshot::new(first.clone(), resume);
    for _ in 0..3 {
        opened.snapshots.write_chunk(transfer, &outgoing.next_chunk().unwrap().unwrap()).unwrap();
    }
    apply(&kv, 11..=12);
    let second = snapshots.build(&kv).unwrap().unwrap();
    let (_, resume) = opened.snapshots.begin_transfer(second.manifest.clone()).unwrap();
    // The first file that is not empty.
    let first_file = second.manifest.files().iter().position(|file| file.bytes > 0).unwrap();
    assert_eq!((resume.file as usize, resume.offset), (first_file, 0));
    // The first snapshot is being sent, so it stays until its last reference is dropped.
    assert!(first.directory.exists() && !snapshots.has_unused());
    let gone = first.directory.clone();
    drop((first, outgoing));
    assert!(snapshots.has_unused());
    snapshots.remove_unused().unwrap();
    assert!(!gone.exists());

    let largest = second.manifest.files().iter().max_by_key(|file| file.bytes).unwrap();
    let path = second.directory.join(&largest.path);
    let mut bytes = fs::read(&path).unwrap();
    bytes[1000] ^= 1;
    // The state machine has the file too, under another name.
    fs::remove_file(&path).unwrap();
    fs::write(&path, bytes).unwrap();
    let rejected = deliver(&second, &opened, &disk.log).unwrap_err();
    assert!(
        matches!(rejected, ReceiveError::Storage(StorageError::Corrupt { .. }) | ReceiveError::Rejected(_)),
        "{rejected}"
    );
    assert!(opened.kv.applied().position.is_none(), "nothing of it was installed");
    // The sender detects the corruption when it reads the whole file.
    assert!(is_found_corrupt(&second));
    let third = snapshots.build(&kv).unwrap().unwrap();
    assert_eq!(third.position(), second.position());
    deliver(&third, &opened, &disk.log).unwrap();
    assert_eq!(contents(&opened.kv), contents(&kv));
}

/// The corrupt file would get a valid checksum, and a node that installs the snapshot could not start again.
#[test]
fn no_snapshot_is_made_of_a_damaged_file_that_the_state_machine_shares_with_the_last_one() {
    let (_disk, Opened { kv, snapshots }, snapshot) = built(2);
    let largest = snapshot.manifest.files().iter().max_by_key(|file| file.bytes).unwrap();
    let file = fs::File::options().write(true).open(snapshot.directory.join(&largest.path)).unwrap();
    file.write_all_at(b"damage", largest.bytes / 2).unwrap();
    assert!(is_found_corrupt(&snapshot));
    let rejected = snapshots.build(&kv).unwrap_err();
    assert!(matches!(rejected, StorageError::Corrupt { .. }), "{rejected}");
    assert!(rejected.to_string().contains(&largest.path), "{rejected}");
}

/// The manifest has the checksum of the bytes that were written to a table, not of the table's later content.
#[test]
fn a_table_that_was_damaged_before_the_snapshot_was_made_is_not_sent_as_sound() {
    let disk = Disk::new();
    let Opened { kv, snapshots } = disk.open();
    // A table of some megabytes, which is read while it grows.
    apply(&kv, 1..=20);
    kv.flush().unwrap();
    let files = fs::read_dir(disk.directory.path().join("state")).unwrap().map(|file| file.unwrap().path());
    let (bytes, table) = files.map(|path| (path.metadata().unwrap().len(), path)).max().unwrap();
    fs::File::options().write(true).open(table).unwrap().write_all_at(b"damage", bytes / 2).unwrap();
    let snapshot = snapshots.build(&kv).unwrap().unwrap();
    assert!(is_found_corrupt(&snapshot));
}

/// A table that RocksDB has merged has no saved checksum, so the manifest gets the checksum of the corrupt bytes.
#[test]
fn corruption_under_a_valid_manifest_is_not_sent_received_or_restored() {
    let source = Disk::new();
    let sender = source.open();
    apply(&sender.kv, 1..=3);
    sender.kv.flush().unwrap();
    let files = fs::read_dir(source.directory.path().join("state")).unwrap().map(|file| file.unwrap().path());
    let (bytes, table) = files.map(|path| (path.metadata().unwrap().len(), path)).max().unwrap();
    fs::File::options().write(true).open(&table).unwrap().write_all_at(b"damage", bytes * 5 / 12).unwrap();
    let _ = rustix::fs::removexattr(&table, "user.d-engine.crc32c");
    let snapshot = sender.snapshots.build(&sender.kv).unwrap().unwrap();

    let disk = Disk::new();
    disk.append([at(1, 1)]);
    let receiver = disk.open();
    apply(&receiver.kv, 1..=1);
    let before = contents(&receiver.kv);
    // As a leader sends it that has not verified it.
    *snapshot.is_verified.lock() = true;
    assert!(matches!(send(&snapshot, &receiver.snapshots), Err(ReceiveError::CorruptAtLeader)));
    assert!(matches!(receiver.snapshots.begin_transfer(snapshot.manifest.clone()), Err(ReceiveError::CorruptAtLeader)));
    assert!(matches!(receiver.kv.restore(&snapshot.state()), Err(StorageError::Corrupt { .. })));
    assert!(!receiver.kv.corruption().is_set());
    drop(receiver);
    assert_eq!(contents(&disk.open().kv), before);

    *snapshot.is_verified.lock() = false;
    assert!(is_found_corrupt(&snapshot));
    sender.snapshots.build(&sender.kv).unwrap_err();
    assert!(sender.snapshots.is_state_corrupt());
    sender.kv.versions().changes(b"", None, Revision(1), Revision(6), true, usize::MAX).unwrap_err();
    assert!(sender.kv.corruption().is_set(), "a watch notes it too");
}

#[test]
fn no_flipped_byte_of_a_manifest_goes_unnoticed_and_no_file_lies_outside() {
    let (_disk, _opened, snapshot) = built(2);
    let path = snapshot.directory.join(manifest::FILE);
    let good = fs::read(&path).unwrap();
    for position in 0..good.len() {
        let mut bytes = good.clone();
        bytes[position] ^= 1;
        fs::write(&path, bytes).unwrap();
        Manifest::read(&snapshot.directory).unwrap_err();
    }
    for name in ["../state", "/etc/passwd", "", ".", "a/../../b", manifest::FILE] {
        let file = v1::SnapshotFile { path: name.to_owned(), bytes: 1, crc32c: 0 };
        Manifest::new(v1::SnapshotManifest { index: 1, term: 1, files: vec![file], ..Default::default() }).unwrap_err();
    }
}

#[test]
fn a_damaged_snapshot_is_given_up_unless_the_state_needs_it() {
    let (_source, _sender, snapshot) = built(5);
    for needed in [false, true] {
        let disk = Disk::new();
        disk.append((1..=5).map(|index| at(1, index)));
        let opened = disk.open();
        let arrived = send(&snapshot, &opened.snapshots).unwrap();
        let path = arrived.directory.join(&arrived.manifest.files()[0].path);
        fs::write(path, "short").unwrap();
        if needed {
            disk.log.write(&[StorageOperation::PurgeTo(at(1, 5))], Durability::Fsync).unwrap();
        }
        drop(opened);
        let kv = KvStateMachine::open(&disk.directory.path().join("state")).unwrap();
        let snapshots = SnapshotStore::open(&disk.root(), FileIoGate::default()).unwrap();
        let recovered = recover_at_startup(&snapshots, &disk.log, &kv);
        if needed {
            assert!(matches!(recovered, Err(StorageError::Corrupt { .. })), "{recovered:?}");
        } else {
            recovered.unwrap();
            assert!(snapshots.current().is_none() && disk.snapshots_there() == 0);
        }
    }
}

#[test]
fn snapshot_with_an_unreadable_manifest_is_kept_if_it_is_the_only_copy() {
    let (disk, opened, snapshot) = built(2);
    disk.append((1..=2).map(|index| at(1, index)));
    disk.log.write(&[StorageOperation::PurgeTo(at(1, 2))], Durability::Fsync).unwrap();
    fs::write(snapshot.directory.join(manifest::FILE), "corrupt").unwrap();
    let start = |kv: &KvStateMachine| {
        let snapshots = SnapshotStore::open(&disk.root(), FileIoGate::default()).unwrap();
        recover_at_startup(&snapshots, &disk.log, kv)
    };

    let empty = KvStateMachine::open(&disk.directory.path().join("empty")).unwrap();
    let error = start(&empty).unwrap_err().to_string();
    assert!(snapshot.state().exists() && error.contains(manifest::FILE), "{error}");
    start(&opened.kv).unwrap();
    assert_eq!(disk.snapshots_there(), 1);
}

#[test]
fn a_new_snapshot_replaces_the_old_one_at_once() {
    let disk = Disk::new();
    let Opened { kv, snapshots } = disk.open();
    for last in [5, 10] {
        apply(&kv, last - 4..=last);
        snapshots.build(&kv).unwrap().unwrap();
        assert_eq!(disk.snapshots_there(), 1);
    }
}

#[test]
fn a_snapshot_knows_what_it_keeps_on_the_disk_that_the_state_has_given_up() {
    let (disk, opened, snapshot) = built(2);
    assert_eq!(snapshot.stale_bytes(), 0);
    drop(opened.kv);
    fs::remove_dir_all(disk.directory.path().join("state")).unwrap();
    let largest = snapshot.manifest.files().iter().map(|file| file.bytes).max().unwrap();
    assert!(snapshot.stale_bytes() >= largest);
}

#[test]
fn a_snapshot_that_holds_freed_space_is_replaced_without_a_new_entry() {
    let disk = Disk::new();
    let Opened { kv, snapshots } = disk.open();
    apply(&kv, 1..=5);
    let (position, id) = snapshots.build(&kv).unwrap().map(|old| (old.position(), old.manifest.id())).unwrap();
    // Rewrites the tables that the snapshot links.
    kv.versions().reclaim(0).blocking_recv().unwrap().unwrap();
    let new = snapshots.build(&kv).unwrap().unwrap();
    assert!(new.position() == position && new.manifest.id() != id);
    assert_eq!((new.stale_bytes(), disk.snapshots_there()), (0, 1));
}

#[test]
fn foreign_files_beside_the_snapshots_are_left_alone() {
    let (disk, opened, snapshot) = built(2);
    let copy = snapshot.directory.with_extension("copy");
    fs::create_dir(&copy).unwrap();
    fs::copy(snapshot.directory.join(manifest::FILE), copy.join(manifest::FILE)).unwrap();
    fs::create_dir(disk.root().join("snapshot-before-the-upgrade")).unwrap();
    fs::write(disk.root().join("nightly.snapshot"), "a backup").unwrap();
    fs::create_dir(disk.root().join(BUILDING_DIRECTORY)).unwrap();
    drop(opened);
    let opened = disk.open();
    assert_eq!(opened.snapshots.current().unwrap().directory, snapshot.directory);
    assert_eq!(disk.snapshots_there(), 4);
}

/// The newer of two snapshots was corrupt, and the log is purged up to that snapshot.
#[test]
fn a_snapshot_that_does_not_reach_as_far_as_the_log_is_purged_is_replaced_at_the_next_start() {
    let disk = Disk::new();
    let Opened { kv, snapshots } = disk.open();
    disk.append((1..=10).map(|index| at(1, index)));
    apply(&kv, 1..=5);
    snapshots.build(&kv).unwrap().unwrap();
    apply(&kv, 6..=10);
    kv.flush().unwrap();
    disk.log.write(&[StorageOperation::PurgeTo(at(1, 8))], Durability::Fsync).unwrap();
    drop((kv, snapshots));
    let current = disk.open().snapshots.current().unwrap();
    assert_eq!(current.position(), at(1, 10));
}

#[cfg(target_os = "linux")]
#[test]
fn outgoing_snapshot_has_no_file_open_between_chunks() {
    let (_disk, _opened, snapshot) = built(1);
    let mut outgoing = OutgoingSnapshot::new(snapshot.clone(), v1::snapshot_response::Resume::default());
    outgoing.next_chunk().unwrap().unwrap();
    let mut open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|file| file.ok()?.path().read_link().ok());
    assert_eq!(open.find(|file| file.starts_with(&snapshot.directory)), None);
}

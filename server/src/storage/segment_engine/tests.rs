mod crash;
mod damage;
mod fixture;

use std::fs;

use d_engine_proto::{NodeId, Term};
use fastrand::Rng;

use super::*;
use crate::seed::seed;
use crate::storage::suite::{self, Model, Subject, append, position};
use crate::storage::{RocksDBStorageEngine, Vote};

/// Small enough that a short script fills many segments.
const SMALL: Sizes = Sizes { segment_bytes: 32 << 10, step_bytes: 4 << 10, large_write_bytes: 2 << 10 };

struct OnDisk {
    root: tempfile::TempDir,
    engines: usize,
    sizes: Sizes,
}

impl Subject for OnDisk {
    type Engine = SegmentStorageEngine;

    fn empty(&mut self) -> SegmentStorageEngine {
        self.engines += 1;
        let path = self.root.path().join(self.engines.to_string());
        SegmentStorageEngine::open_sized(&path, self.sizes).unwrap()
    }

    fn reopen(&mut self, engine: SegmentStorageEngine) -> SegmentStorageEngine {
        let path = engine.path().to_path_buf();
        drop(engine);
        SegmentStorageEngine::open_sized(&path, self.sizes).unwrap()
    }
}

#[test]
fn segments_pass_the_suite() {
    let root = tempfile::tempdir().unwrap();
    suite::run(&mut OnDisk { root, engines: 0, sizes: SIZES }, seed());
}

#[test]
fn small_segments_pass_the_suite() {
    let root = tempfile::tempdir().unwrap();
    suite::run(&mut OnDisk { root, engines: 0, sizes: SMALL }, seed());
}

#[test]
fn an_open_log_is_locked() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open(root.path()).unwrap();
    assert!(matches!(SegmentStorageEngine::open(root.path()), Err(StorageError::Locked { .. })));
    drop(engine);
    SegmentStorageEngine::open(root.path()).unwrap();
}

#[test]
fn the_log_of_the_other_engine_is_refused_by_name() {
    let root = tempfile::tempdir().unwrap();
    drop(RocksDBStorageEngine::open(root.path().join("rocksdb")).unwrap());
    drop(SegmentStorageEngine::open(root.path().join("segments")).unwrap());
    let rejected = SegmentStorageEngine::open(root.path().join("rocksdb")).unwrap_err();
    assert!(matches!(rejected, StorageError::OtherEngine { found: "RocksDB", expected: "Segments", .. }), "{rejected}");
    let rejected = RocksDBStorageEngine::open(root.path().join("segments")).unwrap_err();
    assert!(matches!(rejected, StorageError::OtherEngine { found: "Segments", expected: "RocksDB", .. }), "{rejected}");
}

#[test]
fn disk_usage_stays_bounded_over_many_writes() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for index in 1..=3000_u64 {
        let purge = StorageOperation::PurgeTo(position(1, index.saturating_sub(20)));
        engine.write(&[append(1, index, &[7; 4000]), purge], Durability::OperatingSystem).unwrap();
        if index % 100 == 0 {
            engine.sync().unwrap();
        }
    }
    let bytes = crate::storage::disk_bytes(root.path());
    assert!(bytes < 200 << 10, "{bytes} bytes for 80 kB of entries after writing 12 MB");
    assert_eq!(engine.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX).unwrap().len(), 20);
}

/// As on a busy node under `MemFirst`, where more has been written whenever a sync ends.
#[test]
fn segments_of_purged_entries_go_although_writes_never_pause() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for index in 1..=200_u64 {
        let purge = StorageOperation::PurgeTo(position(1, index - 1));
        engine.write(&[append(1, index, &[7; 4000]), purge], Durability::OperatingSystem).unwrap();
    }
    let segments = engine.contents.read().segments.len();
    assert!(segments < 5, "{segments} segments for one entry");
}

#[test]
fn a_segment_after_another_begins_full_of_zeros() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for index in 1..=100 {
        engine.write(&[append(1, index, &[7; 1000])], Durability::OperatingSystem).unwrap();
        let writer = engine.writer.lock();
        assert!(writer.number == 1 || writer.filled == SMALL.segment_bytes, "{writer:?}");
    }
    assert!(engine.writer.lock().number > 3);
}

#[test]
fn a_dropped_engine_has_nothing_open_in_its_directory() {
    let root = tempfile::tempdir().unwrap();
    let is_open = || {
        let open = std::fs::read_dir("/proc/self/fd").unwrap();
        // A descriptor that another test closes meanwhile has no target.
        open.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok()).any(|file| file.starts_with(root.path()))
    };
    let engine = SegmentStorageEngine::open(root.path()).unwrap();
    for index in 1..=1000 {
        engine.write(&[append(1, index, &[7; 20_000])], Durability::OperatingSystem).unwrap();
    }
    assert!(engine.writer.lock().next.is_some() && is_open());
    drop(engine);
    assert!(!is_open());
}

#[test]
fn large_writes_take_the_disk_little_more_than_their_bytes() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open(root.path()).unwrap();
    let before = crate::storage::disk_bytes(root.path());
    for index in 1..=30 {
        engine.write(&[append(1, index, &[7; 100_000])], Durability::Fsync).unwrap();
    }
    let taken = crate::storage::disk_bytes(root.path()) - before;
    assert!((3_000_000..3_200_000).contains(&taken), "{taken} bytes for 3 MB");
}

#[test]
fn a_segment_whose_purge_is_not_on_the_disk_stays() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for index in 1..=20 {
        engine.write(&[append(1, index, &[7; 4000])], Durability::Fsync).unwrap();
    }
    let segments = engine.contents.read().segments.len();
    engine.write(&[StorageOperation::PurgeTo(position(1, 20))], Durability::OperatingSystem).unwrap();
    assert_eq!(engine.contents.read().segments.len(), segments);
    engine.sync().unwrap();
    assert_eq!(engine.contents.read().segments.len(), 1);
}

#[test]
fn deleted_segments_are_closed_when_the_engine_is_dropped() {
    let root = tempfile::tempdir().unwrap();
    let engine = SegmentStorageEngine::open_sized(root.path(), SMALL).unwrap();
    for index in 1..=100 {
        engine.write(&[append(1, index, &[7; 4000])], Durability::OperatingSystem).unwrap();
    }
    let files: Vec<_> = engine.contents.read().segments.values().map(|segment| Arc::downgrade(&segment.file)).collect();
    engine.write(&[StorageOperation::PurgeTo(position(1, 100))], Durability::Fsync).unwrap();
    assert_eq!(engine.writer.lock().closing.len(), 1);
    drop(engine);
    assert!(files.iter().all(|file| file.strong_count() == 0));
}

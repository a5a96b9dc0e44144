//! The log store over in-memory engines and real files, without openraft's core.

use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::oneshot::Oneshot;

use super::*;
use crate::consensus::types::{CommandBatch, Payload};
use crate::state_machine::StoreTime;
use crate::storage::{MemoryStorageEngine, SegmentStorageEngine};

type RaftOneshot = openraft::alias::OneshotOf<TypeConfig>;

fn start(engine: &Arc<MemoryStorageEngine>) -> Log {
    start_as(engine.clone(), Persistence::DiskFirst)
}

fn start_as(engine: Arc<dyn StorageEngine>, persistence: Persistence) -> Log {
    let state = engine.state().unwrap();
    Log::start(engine, &state, persistence, Arc::default(), &FatalError::default()).unwrap()
}

fn blank(term: u64, index: u64) -> Entry {
    Entry { log_id: LogId::new_term_index(term, index), payload: Payload::Blank }
}

async fn append(log: &mut Log, entries: Vec<Entry>) -> io::Result<()> {
    let (sender, flushed) = RaftOneshot::channel();
    log.append(entries, IOFlushed::signal(sender)).await?;
    flushed.await.unwrap()
}

fn log_ids(entries: &[Entry]) -> Vec<(u64, u64)> {
    entries.iter().map(|entry| (**entry.log_id.committed_leader_id(), entry.log_id.index())).collect()
}

#[tokio::test]
async fn entries_are_readable_in_memory_and_after_a_restart() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut log = start(&engine);
    append(&mut log, (0..10).map(|index| blank(1, index)).collect()).await.unwrap();
    let expected: Vec<_> = (3..7).map(|index| (1, index)).collect();
    assert_eq!(log_ids(&log.try_get_log_entries(3..7).await.unwrap()), expected);
    log.stop().await;

    let mut log = start(&engine);
    assert_eq!(log_ids(&log.try_get_log_entries(3..7).await.unwrap()), expected);
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(LogId::new_term_index(1, 9)));
}

#[tokio::test]
async fn read_spanning_disk_and_memory_has_no_gap() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut log = start(&engine);
    append(&mut log, (0..5).map(|index| blank(1, index)).collect()).await.unwrap();
    log.stop().await;
    let mut log = start(&engine);
    append(&mut log, (5..9).map(|index| blank(2, index)).collect()).await.unwrap();
    let all = log_ids(&log.try_get_log_entries(0..100).await.unwrap());
    assert_eq!(all, (0..9).map(|index| (if index < 5 { 1 } else { 2 }, index)).collect::<Vec<_>>());
}

#[tokio::test]
async fn large_payloads_are_loaded_on_apply_not_prefetched() {
    let mut log = start(&Arc::default());
    let batch = |bytes| CommandBatch::encode(StoreTime::default(), [Bytes::from(vec![7; bytes])].iter());
    let entry = |index, bytes| Entry { payload: Payload::Normal(batch(bytes)), ..blank(1, index) };
    let entries = vec![blank(1, 0), entry(1, 100), entry(2, 1 << 20)];
    append(&mut log, entries.clone()).await.unwrap();
    let prefetched: Vec<_> = log.entries_stream(0..3).await.try_collect().await.unwrap();
    assert!(matches!(prefetched[1].payload, Payload::Normal(_)));
    assert!(matches!(prefetched[2].payload, Payload::Blank));
    for (prefetched, appended) in prefetched.into_iter().zip(&entries) {
        let restored = log.restore_payload(prefetched).await.unwrap();
        assert!(entry::encode(&restored).payload == entry::encode(appended).payload);
    }
}

#[tokio::test]
async fn stopping_the_writer_writes_everything_and_releases_the_storage() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut log = start(&engine);
    log.append((0..10).map(|index| blank(1, index)).collect::<Vec<_>>(), IOFlushed::noop()).await.unwrap();
    let stop = || {
        log.stop_blocking();
        assert_eq!(engine.state().unwrap().last, Some(LogPosition { term: 1.into(), index: 9.into() }));
        assert_eq!(Arc::strong_count(&engine), 2, "only the test and the log have it");
    };
    std::thread::scope(|scope| {
        scope.spawn(stop);
        scope.spawn(stop);
    });
}

#[tokio::test]
async fn truncation_is_visible_immediately_and_survives_restart() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut log = start(&engine);
    append(&mut log, (0..10).map(|index| blank(1, index)).collect()).await.unwrap();
    log.truncate_after(Some(LogId::new_term_index(1, 3))).await.unwrap();
    assert_eq!(log_ids(&log.try_get_log_entries(2..10).await.unwrap()), [(1, 2), (1, 3)]);
    append(&mut log, vec![blank(2, 4)]).await.unwrap();
    assert_eq!(*log.watch_durable_position().borrow(), Some(LogPosition { term: 2.into(), index: 4.into() }));
    log.stop().await;
    assert_eq!(log_ids(&start(&engine).try_get_log_entries(2..10).await.unwrap()), [(1, 2), (1, 3), (2, 4)]);
}

#[tokio::test]
async fn saved_commit_index_never_exceeds_last_log_index() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut log = start(&engine);
    log.save_committed(Some(LogId::new_term_index(2, 7))).await.unwrap();
    append(&mut log, vec![blank(1, 0), blank(1, 1)]).await.unwrap();
    assert_eq!(log.read_committed().await.unwrap(), None);
    append(&mut log, (2..8).map(|index| blank(2, index)).collect()).await.unwrap();
    log.stop().await;
    assert_eq!(start(&engine).read_committed().await.unwrap(), Some(LogId::new_term_index(2, 7)));
}

#[tokio::test]
async fn after_a_disk_error_nothing_is_acknowledged() {
    let engine = Arc::new(MemoryStorageEngine::default());
    let mut log = start(&engine);
    append(&mut log, vec![blank(1, 0)]).await.unwrap();
    // The engine rejects a gap in the log with an error, as a broken disk would.
    append(&mut log, vec![blank(1, 5)]).await.unwrap_err();
    append(&mut log, vec![blank(1, 6)]).await.unwrap_err();
    log.save_vote(&RaftVote::new(3, 1)).await.unwrap_err();
    assert!(log.disk_error().borrow().is_some());
}

/// An engine whose writes block until the test allows each of them.
struct GatedEngine(MemoryStorageEngine, Mutex<std::sync::mpsc::Receiver<()>>);

impl StorageEngine for GatedEngine {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.0.state()
    }
    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.0.read(start, end, bytes_max)
    }
    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.1.lock().recv().unwrap();
        self.0.write(operations, durability)
    }
    fn sync(&self) -> Result<(), StorageError> {
        self.0.sync()
    }
}

#[tokio::test]
async fn truncate_waits_until_durable() {
    let (allow, allowed) = std::sync::mpsc::sync_channel(8);
    let engine = Arc::new(GatedEngine(MemoryStorageEngine::default(), Mutex::new(allowed)));
    let mut log = start_as(engine.clone(), Persistence::DiskFirst);
    allow.send(()).unwrap();
    append(&mut log, (0..6).map(|index| blank(1, index)).collect()).await.unwrap();
    log.append((6..40).map(|index| blank(3, index)).collect::<Vec<_>>(), IOFlushed::noop()).await.unwrap();
    let mut truncating = Box::pin(log.truncate_after(Some(LogId::new_term_index(1, 5))));
    assert!(futures_util::poll!(&mut truncating).is_pending(), "the tail is still to be written");
    allow.send(()).unwrap();
    allow.send(()).unwrap();
    truncating.await.unwrap();
    assert_eq!(*log.watch_durable_position().borrow(), Some(LogPosition { term: 1.into(), index: 5.into() }));
    assert_eq!(engine.state().unwrap().last, Some(LogPosition { term: 1.into(), index: 5.into() }));
}

/// Records the durability of each write, and `None` for each sync.
#[derive(Default)]
struct RecordingEngine(MemoryStorageEngine, Mutex<Vec<Option<Durability>>>);

impl StorageEngine for RecordingEngine {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.0.state()
    }
    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.0.read(start, end, bytes_max)
    }
    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.1.lock().push(Some(durability));
        self.0.write(operations, durability)
    }
    fn sync(&self) -> Result<(), StorageError> {
        self.1.lock().push(None);
        self.0.sync()
    }
}

fn membership(index: u64) -> Entry {
    let membership = openraft::Membership::new_with_defaults(vec![[1].into()], []);
    Entry { log_id: LogId::new_term_index(1, index), payload: Payload::Membership(membership) }
}

#[tokio::test]
async fn mem_first_batches_syncs_but_fsyncs_votes_and_membership() {
    const FSYNC: Option<Durability> = Some(Durability::Fsync);
    const WRITTEN: Option<Durability> = Some(Durability::OperatingSystem);
    const SYNCED: Option<Durability> = None;
    let engine = Arc::new(RecordingEngine::default());
    let persistence = Persistence::MemFirst { entries: 3, interval: Duration::from_secs(3600) };
    let mut log = start_as(engine.clone(), persistence);
    log.save_vote(&RaftVote::new(1, 1)).await.unwrap();
    append(&mut log, vec![membership(0)]).await.unwrap();
    append(&mut log, vec![blank(1, 1)]).await.unwrap();
    append(&mut log, vec![blank(1, 2)]).await.unwrap();
    assert_eq!(*log.watch_durable_position().borrow(), Some(LogPosition { term: 1.into(), index: 2.into() }));
    assert_eq!(*engine.1.lock(), [FSYNC, FSYNC, WRITTEN, WRITTEN]);
    append(&mut log, vec![blank(1, 3)]).await.unwrap();
    wait_for_sync(&engine).await;
    append(&mut log, vec![membership(4)]).await.unwrap();
    append(&mut log, vec![blank(1, 5)]).await.unwrap();
    log.stop().await;
    // The last write is the empty group commit that `stop` causes.
    assert_eq!(engine.1.lock()[4..], [WRITTEN, SYNCED, FSYNC, WRITTEN, WRITTEN, SYNCED]);
}

async fn wait_for_sync(engine: &RecordingEngine) {
    let start = Instant::now();
    while !engine.1.lock().contains(&None) {
        assert!(start.elapsed() < Duration::from_secs(60), "never synced");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn mem_first_syncs_after_the_interval() {
    let engine = Arc::new(RecordingEngine::default());
    let persistence = Persistence::MemFirst { entries: u64::MAX, interval: Duration::from_millis(1) };
    let mut log = start_as(engine.clone(), persistence);
    append(&mut log, vec![blank(1, 0)]).await.unwrap();
    wait_for_sync(&engine).await;
}

#[tokio::test]
async fn idle_log_reports_a_flipped_bit_in_a_last_value_with_zeros() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = start_as(Arc::new(SegmentStorageEngine::open(directory.path()).unwrap()), Persistence::DiskFirst);
    let value = Bytes::from([&b"MARKER"[..], &[0; 2048], b"END"].concat());
    let payload = Payload::Normal(CommandBatch::encode(StoreTime::default(), [value].iter()));
    append(&mut log, vec![Entry { payload, ..blank(1, 0) }]).await.unwrap();
    let segment = directory.path().join("0000000000000001.segment");
    let start = Instant::now();
    // Each copy is what a kill at that moment would leave.
    let error = loop {
        let copy = tempfile::tempdir().unwrap();
        let mut bytes = std::fs::read(&segment).unwrap();
        let marker = bytes.windows(6).position(|window| window == b"MARKER").unwrap();
        bytes[marker] ^= 1;
        std::fs::write(copy.path().join(segment.file_name().unwrap()), bytes).unwrap();
        std::fs::copy(directory.path().join("FORMAT"), copy.path().join("FORMAT")).unwrap();
        if let Err(error) = SegmentStorageEngine::open(copy.path()) {
            break error;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "never sealed");
        tokio::task::yield_now().await;
    };
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    log.stop().await;
}

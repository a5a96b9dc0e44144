//! The disk of a Raft log. A power cut takes what was not synced, except a random beginning of it. A killed process
//! loses nothing that it wrote. Neither writes anything any more.

use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{LogIndex, NodeId};
use d_engine_proto::Term;
use d_engine_server::storage::{
    Durability, LogPosition, LogRecord, MemoryStorageEngine, StorageEngine, StorageError, StorageOperation,
    StorageState, Vote,
};
use parking_lot::Mutex;

use crate::clock;

/// A disk, whatever process uses it.
#[derive(Clone, Default)]
pub(crate) struct Disk(Arc<Mutex<Content>>);

/// Whether a disk works.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Sound,
    /// Every write fails, and leaves nothing.
    Full,
    /// Reads, writes and syncs fail now and then. What could not be synced may have reached the disk or not.
    Broken,
    /// Reads and writes work, and every sync fails.
    FailingSync,
    /// The process may die at a write that truncates or purges the log, before or after that write.
    Fatal,
}

#[derive(Default)]
struct Content {
    /// How often it was mounted. Only the last process may use it.
    mounts: u64,
    condition: Condition,
    /// When the disk is sound again.
    condition_end: Duration,
    /// How many processes have died by [`Condition::Fatal`].
    deaths: u64,
    written: MemoryStorageEngine,
    synced: MemoryStorageEngine,
    unsynced: Vec<StorageOperation>,
    /// Every vote that was ever synced. A later vote or a rollback may replace one before its candidate has counted it.
    votes: Vec<Vote>,
}

/// The disk as one process sees it.
pub(crate) struct Mounted {
    disk: Disk,
    mount: u64,
}

impl Disk {
    pub(crate) fn mount(&self) -> Mounted {
        let mut content = self.0.lock();
        content.mounts += 1;
        Mounted { disk: self.clone(), mount: content.mounts }
    }

    /// The process is killed. What it wrote is in the operating system.
    pub(crate) fn kill(&self) {
        self.0.lock().mounts += 1;
    }

    /// The machine loses power. Returns how many operations are lost.
    pub(crate) fn cut_power(&self) -> usize {
        let content = &mut *self.0.lock();
        content.mounts += 1;
        let kept = fastrand::usize(0..=content.unsynced.len());
        let lost = content.unsynced.split_off(kept).len();
        content.persist().expect("it was accepted before");
        content.written = content.synced.fork();
        lost
    }

    /// What an image of the disk contains.
    pub(crate) fn image(&self) -> MemoryStorageEngine {
        self.0.lock().written.fork()
    }

    /// Another disk, with the content of an image.
    pub(crate) fn replace(&self, image: &MemoryStorageEngine) {
        let mut content = self.0.lock();
        let (written, synced) = (image.fork(), image.fork());
        let mut votes = std::mem::take(&mut content.votes);
        votes.extend(image.state().expect("memory can be read").vote);
        *content = Content { mounts: content.mounts + 1, written, synced, votes, ..Content::default() };
    }

    /// Another disk, with a copy of a log.
    pub(crate) fn load(&self, log: &dyn StorageEngine) {
        let image = MemoryStorageEngine::new();
        copy_log(log, &image);
        self.replace(&image);
    }

    /// Whether a vote for this candidate was ever synced.
    pub(crate) fn has_synced_vote(&self, term: Term, candidate: NodeId) -> bool {
        self.0.lock().votes.iter().any(|vote| (vote.term, vote.node_id) == (term, candidate))
    }

    /// What has been written at least so durably.
    pub(crate) fn state(&self, durability: Durability) -> StorageState {
        let content = self.0.lock();
        let engine = if durability == Durability::Fsync { &content.synced } else { &content.written };
        engine.state().expect("memory can be read")
    }

    /// Whether this entry has been written, or purged since.
    pub(crate) fn holds(&self, entry: LogPosition) -> bool {
        let log = &self.0.lock().written;
        let found = log.read(entry.index, LogIndex(entry.index.get() + 1), 0).expect("memory can be read");
        let purged = log.state().expect("memory can be read").purged;
        found.iter().any(|record| record.position == entry) || purged >= Some(entry)
    }

    /// The last entry that has these bytes.
    pub(crate) fn find(&self, bytes: &[u8]) -> Option<LogIndex> {
        let records = self.0.lock().written.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX);
        let has_bytes = |record: &LogRecord| record.payload.windows(bytes.len()).any(|it| it == bytes);
        Some(records.expect("memory can be read").into_iter().rfind(has_bytes)?.position.index)
    }

    /// The disk is in this condition until `end`.
    pub(crate) fn turn(&self, condition: Condition, end: Duration) {
        let mut content = self.0.lock();
        (content.condition, content.condition_end) = (condition, end);
    }

    pub(crate) fn deaths(&self) -> u64 {
        self.0.lock().deaths
    }

    /// Whether it has had a fault since then.
    pub(crate) fn was_faulty_since(&self, time: Duration) -> bool {
        self.0.lock().condition_end > time
    }
}

/// Copies a log into an empty one.
pub(crate) fn copy_log(log: &dyn StorageEngine, empty: &dyn StorageEngine) {
    let StorageState { identity, vote, committed, purged, .. } = log.state().expect("the log can be read");
    let records = log.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX).expect("the log can be read");
    let mut operations = Vec::from_iter(identity.map(StorageOperation::SaveIdentity));
    operations.extend(vote.map(StorageOperation::SaveVote));
    operations.extend(purged.map(StorageOperation::PurgeTo));
    operations.extend(records.into_iter().map(StorageOperation::Append));
    operations.extend(committed.map(StorageOperation::SaveCommitted));
    empty.write(&operations, Durability::Fsync).expect("it is a log");
}

impl Content {
    fn is(&self, condition: Condition) -> bool {
        self.condition == condition && clock::elapsed() < self.condition_end
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.refuse_if_full()?;
        self.fail_if_broken("sync")?;
        if self.is(Condition::FailingSync) {
            return Err(failure("sync", "input/output error"));
        }
        self.persist()
    }

    fn persist(&mut self) -> Result<(), StorageError> {
        for operation in &self.unsynced {
            if let StorageOperation::SaveVote(vote) = operation {
                self.votes.push(*vote);
            }
        }
        self.synced.write(&std::mem::take(&mut self.unsynced), Durability::Fsync)
    }

    fn refuse_if_full(&self) -> Result<(), StorageError> {
        if self.is(Condition::Full) { Err(failure("write to", "the disk is full")) } else { Ok(()) }
    }

    fn fail_if_broken(&self, action: &'static str) -> Result<(), StorageError> {
        let fails = self.is(Condition::Broken) && fastrand::u8(..4) == 0;
        if fails { Err(failure(action, "input/output error")) } else { Ok(()) }
    }
}

fn failure(action: &'static str, message: &str) -> StorageError {
    StorageError::Io { action, path: "disk".into(), message: message.to_owned() }
}

impl Mounted {
    fn with<T>(&self, call: impl FnOnce(&mut Content) -> Result<T, StorageError>) -> Result<T, StorageError> {
        let content = &mut *self.disk.0.lock();
        if content.mounts == self.mount { call(content) } else { Err(failure("use", "the process has ended")) }
    }
}

impl StorageEngine for Mounted {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.with(|content| content.written.state())
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.with(|content| content.fail_if_broken("read").and_then(|()| content.written.read(start, end, bytes_max)))
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.with(|content| {
            content.refuse_if_full()?;
            content.fail_if_broken("write to")?;
            let removes =
                |it: &StorageOperation| matches!(it, StorageOperation::TruncateAfter(_) | StorageOperation::PurgeTo(_));
            let dies = content.is(Condition::Fatal) && operations.iter().any(removes) && fastrand::bool();
            let operations = if dies { &operations[..fastrand::usize(..=operations.len())] } else { operations };
            content.written.write(operations, durability)?;
            content.unsynced.extend_from_slice(operations);
            if dies {
                (content.mounts, content.deaths) = (content.mounts + 1, content.deaths + 1);
                return Err(failure("use", "the process has ended"));
            }
            if durability == Durability::Fsync { content.sync() } else { Ok(()) }
        })
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.with(Content::sync)
    }
}

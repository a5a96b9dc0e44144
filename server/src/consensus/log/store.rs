//! The Raft log store between openraft and a [`StorageEngine`]: recent entries in memory, and group commit to the disk.
//!
//! Appended entries are readable at once. One writer thread takes all queued jobs, writes them with one fsync, and
//! reports them complete, while the next group accumulates. The persistence policy `DiskFirst` fsyncs every group.
//! Under `MemFirst`, the writer fsyncs only data that must survive a power failure, such as votes, and a second thread,
//! the [`flusher`](super::flusher), fsyncs the rest later. Operations reach the disk in the order in which openraft
//! requested them. openraft waits for votes and truncations. It does not wait for a purge, since a purge that a crash
//! undoes is harmless.
//!
//! Truncations must be waited for, because durable and committed positions are compared by term and index, and a tail
//! that is about to be dropped would make both comparisons wrong. In this example, entries are written as (term,index):
//! ```text
//! 1. This node has (1,5) on disk. (3,6) .. (3,39) are queued for the writer, and no quorum has them.
//! 2. The leader of term 4 truncates this log after (1,5), appends (2,6) .. (2,20), and commits up to (2,10).
//! 3. Without the wait, (3,24) may reach the disk now. Its term is higher, so (2,10) seems to be on disk too.
//! 4. The node crashes. At restart, it applies (3,6) .. (3,10) as if they were committed.
//! ```

use std::io;
use std::ops::{Bound, RangeBounds};
use std::pin::pin;
use std::sync::Arc;

use d_engine_common::{guard, reached};
use d_engine_proto::LogIndex;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use super::flusher::{DiskErrorSender, Flusher};
use super::window::{READ_BYTES_MAX, RecentEntries};
use super::write_times::{LogWriteTimes, VoteWriteTiming};
use crate::clock::Moment;
use crate::config::consensus::Persistence;
use crate::consensus::failure::{FatalError, ThreadPanicGuard};
use crate::consensus::types::{
    Entry, LogId, Payload, RaftVote, TypeConfig, entry, from_storage_vote, to_log_id, to_log_position, to_storage_vote,
};
use crate::limits::LOG_SEAL_IDLE_TIME;
use crate::metrics::Metrics;
use crate::storage::{
    Durability, Identity, LogPosition, LogRecord, StorageEngine, StorageError, StorageOperation, StorageState,
};
use crate::work::DedicatedThread;

/// The memory that an entry uses in addition to its payload.
const ENTRY_OVERHEAD_BYTES: usize = 128;
const GROUP_BYTES_MAX: usize = 8 << 20;
/// The largest payload that openraft may hold in memory until its entry is applied. A larger one is read again later.
const PREFETCHED_BYTES_MAX: usize = 8 << 10;
/// Jobs that may wait for the writer; openraft waits when the queue is full.
const JOBS_MAX: usize = 1024;

/// The log as openraft sees it. Clones share everything.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
    pub(crate) write_times: Arc<Mutex<LogWriteTimes>>,
}

struct Shared {
    engine: Arc<dyn StorageEngine>,
    recent: RwLock<RecentEntries>,
    vote: Mutex<Option<RaftVote>>,
    /// The commit position, which is written with the next group commit. If a crash loses this position, the restarted
    /// node only applies those entries later, once a leader has told it that they are committed.
    committed: Mutex<Option<LogPosition>>,
    jobs: mpsc::Sender<WriteJob>,
    durable: watch::Receiver<Option<LogPosition>>,
    disk_error: DiskErrorSender,
    writer: Mutex<Option<DedicatedThread>>,
}

enum WriteJob {
    Append { records: Vec<LogRecord>, has_membership: bool, callback: IOFlushed<TypeConfig> },
    Truncate { last: Option<LogPosition>, done: oneshot::Sender<Result<(), Arc<StorageError>>> },
    Purge(LogPosition),
    Save { operation: StorageOperation, done: oneshot::Sender<Result<(), Arc<StorageError>>> },
    Stop,
}

impl Log {
    /// Starts the writer over an opened engine, whose state is `state`. It runs until [`stop`](Self::stop).
    pub(crate) fn start(
        engine: Arc<dyn StorageEngine>,
        state: &StorageState,
        persistence: Persistence,
        metrics: Arc<Metrics>,
        fatal_error: &FatalError,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel(JOBS_MAX);
        let (durable_sender, durable) = watch::channel(state.last.or(state.purged));
        let disk_error = DiskErrorSender::default();
        let flusher = match persistence {
            Persistence::DiskFirst => None,
            Persistence::MemFirst { entries, interval } => {
                let guard = fatal_error.guard_thread("the log sync thread");
                Some(Flusher::start(engine.clone(), disk_error.clone(), entries, interval, guard)?)
            }
        };
        let vote = state.vote.map(from_storage_vote);
        // After a restart with a committed vote, openraft itself withholds its vote for a while. That would hide the
        // bug that the simulation expects when it disables the guard `vote-withholding`.
        #[cfg(simulation)]
        let vote = vote.map(|vote| RaftVote { committed: vote.committed && guard!("vote-withholding"), ..vote });
        let shared = Arc::new(Shared {
            engine: engine.clone(),
            recent: RwLock::new(RecentEntries::new(state.last, state.purged)),
            vote: Mutex::new(vote),
            committed: Mutex::new(None),
            jobs,
            durable,
            disk_error: disk_error.clone(),
            writer: Mutex::new(None),
        });
        let write_times = Arc::<Mutex<_>>::default();
        let writer =
            Writer { engine, flusher, durable: durable_sender, disk_error, metrics, times: write_times.clone() };
        let weak_shared = Arc::downgrade(&shared);
        let guard = fatal_error.guard_thread("the log writer");
        let take_committed = move || weak_shared.upgrade().and_then(|shared| shared.committed.lock().take());
        let thread = DedicatedThread::start("d-engine-log", writer.run(queue, take_committed, guard))?;
        *shared.writer.lock() = Some(thread);
        Ok(Self { shared, write_times })
    }

    /// Ends the writer after everything that is queued. Later writes fail.
    pub(crate) async fn stop(&self) {
        // Sending fails only when the writer has ended already.
        let _ = self.shared.jobs.send(WriteJob::Stop).await;
        self.shared.jobs.closed().await;
    }

    /// As [`stop`](Self::stop), for threads outside of any runtime, except the writer itself. Blocks until the writer
    /// has ended.
    pub(crate) fn stop_blocking(&self) {
        let _ = self.shared.jobs.blocking_send(WriteJob::Stop);
        // Locked until the writer has ended, so that other callers wait for that too.
        let mut writer = self.shared.writer.lock();
        if let Some(thread) = writer.take() {
            thread.join();
        }
    }

    /// Watches the last durable entry: fsynced, or under `MemFirst` written to the operating system. All earlier
    /// entries are durable too.
    pub(crate) fn watch_durable_position(&self) -> watch::Receiver<Option<LogPosition>> {
        self.shared.durable.clone()
    }

    pub(crate) fn bounds(&self) -> LogState<TypeConfig> {
        let recent = self.shared.recent.read();
        let purged = recent.purged.map(to_log_id);
        LogState { last_purged_log_id: purged, last_log_id: recent.last.map(to_log_id).or(purged) }
    }

    /// Watches the first disk error, after which nothing is acknowledged.
    pub(crate) fn disk_error(&self) -> watch::Receiver<Option<Arc<StorageError>>> {
        self.shared.disk_error.subscribe()
    }

    /// Purges every entry up to `upto`; durable on return. Only for use while a snapshot is being installed, when no
    /// task reads those entries.
    pub(super) async fn purge_durably(&self, upto: LogPosition) -> io::Result<()> {
        self.save(StorageOperation::PurgeTo(upto)).await
    }

    pub(crate) async fn save_identity(&self, identity: Identity) -> io::Result<()> {
        self.save(StorageOperation::SaveIdentity(identity)).await
    }

    async fn save(&self, operation: StorageOperation) -> io::Result<()> {
        self.submit_and_wait(|done| WriteJob::Save { operation, done }).await
    }

    async fn submit_and_wait(
        &self,
        job: impl FnOnce(oneshot::Sender<Result<(), Arc<StorageError>>>) -> WriteJob,
    ) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        self.submit(job(done)).await?;
        match written.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(io::Error::other(error)),
            Err(_) => Err(writer_is_gone()),
        }
    }

    /// Makes every further write fail with `error`, or with an earlier error if there is one.
    pub(crate) fn fail(&self, error: StorageError) {
        self.shared.disk_error.send_if_modified(|disk_error| {
            let is_first = disk_error.is_none();
            disk_error.get_or_insert_with(|| Arc::new(error));
            is_first
        });
    }

    async fn submit(&self, job: WriteJob) -> io::Result<()> {
        self.shared.jobs.send(job).await.map_err(|_| writer_is_gone())
    }

    /// Entries of `[start, end)`, at most [`READ_BYTES_MAX`] payload bytes but at least one entry if there is one.
    async fn read_some(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let end = {
            let recent = self.shared.recent.read();
            let end = end.min(recent.last.map_or(0, |last| last.index.get() + 1));
            match recent.first_index() {
                Some(first) if start >= first => return Ok(recent.read(start, end)),
                Some(first) => end.min(first),
                None => end,
            }
        };
        if start >= end {
            return Ok(Vec::new());
        }
        let engine = self.shared.engine.clone();
        let read = move || engine.read(LogIndex(start), LogIndex(end), READ_BYTES_MAX);
        let records = crate::work::spawn_blocking(read).await.map_err(io::Error::other)?.map_err(io::Error::other)?;
        records.into_iter().map(|record| entry::decode(record).map_err(io::Error::other)).collect()
    }

    /// Returns the entry with its payload. `entries_stream` replaces a large payload with a blank one to save memory,
    /// so a blank entry is read from the log again.
    pub(super) async fn restore_payload(&self, entry: Entry) -> io::Result<Entry> {
        if !matches!(entry.payload, Payload::Blank) {
            return Ok(entry);
        }
        let index = entry.log_id.index();
        let whole = self.read_some(index, index + 1).await?.pop().filter(|whole| whole.log_id == entry.log_id);
        whole.ok_or_else(|| io::Error::other(format!("the log lacks the committed entry {index}")))
    }

    /// The entries of `[start, end)`, page by page; the last page is empty if the log ends before `end`.
    fn pages(self, start: u64, end: u64) -> impl Stream<Item = io::Result<Vec<Entry>>> + Send {
        stream::try_unfold(Some(start), move |next| {
            let log = self.clone();
            async move {
                let Some(next) = next.filter(|next| *next < end) else { return Ok(None) };
                let page = log.read_some(next, end).await?;
                let after = page.last().map(|entry| entry.log_id.index() + 1);
                Ok(Some((page, after)))
            }
        })
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = half_open(&range);
        self.clone().pages(start, end).try_concat().await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read_some(start, end).await
    }

    /// The entries to apply. openraft holds thousands of them in memory while the state machine is behind, so a large
    /// one is returned as a blank entry: see [`Log::restore_payload`].
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        let (start, end) = half_open(&range);
        // openraft would treat entries that are missing at the end of the range as applied.
        Box::pin(
            self.clone()
                .pages(start, end)
                .map(move |page| match page {
                    Ok(page) if page.is_empty() => Err(io::Error::other(format!("the log lacks entries before {end}"))),
                    page => page,
                })
                .map_ok(|page| stream::iter(page.into_iter().map(omit_large_payload).map(Ok)))
                .try_flatten(),
        )
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        Ok(*self.shared.vote.lock())
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(self.bounds())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        *self.shared.vote.lock() = Some(*vote);
        let began = Moment::now();
        self.save(StorageOperation::SaveVote(to_storage_vote(vote))).await?;
        let at = Moment::now();
        self.write_times.lock().last_vote_write =
            Some(VoteWriteTiming { term: vote.leader_id().term, at, took: at.since(began) });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        *self.shared.committed.lock() = committed.as_ref().map(to_log_position);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.engine.state().map_err(io::Error::other)?.committed.map(to_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        let mut has_membership = false;
        {
            let mut recent = self.shared.recent.write();
            for entry in entries {
                let record = entry::encode(&entry);
                has_membership |= matches!(entry.payload, Payload::Membership(_));
                recent.push(entry, record.payload.len() + ENTRY_OVERHEAD_BYTES);
                records.push(record);
            }
            recent.trim(*self.shared.durable.borrow());
        }
        self.submit(WriteJob::Append { records, has_membership, callback }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(to_log_position);
        reached!("log/truncated");
        self.shared.recent.write().truncate_after(last);
        self.submit_and_wait(|done| WriteJob::Truncate { last, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let upto = to_log_position(&upto);
        self.shared.recent.write().purge(upto);
        self.submit(WriteJob::Purge(upto)).await
    }
}

fn omit_large_payload(entry: Entry) -> Entry {
    match &entry.payload {
        Payload::Normal(batch) if batch.bytes() > PREFETCHED_BYTES_MAX => Entry { payload: Payload::Blank, ..entry },
        _ => entry,
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

fn writer_is_gone() -> io::Error {
    io::Error::other("the log writer has stopped")
}

/// The only thread that writes the log.
struct Writer {
    engine: Arc<dyn StorageEngine>,
    /// `None` under `DiskFirst`.
    flusher: Option<Flusher>,
    durable: watch::Sender<Option<LogPosition>>,
    disk_error: DiskErrorSender,
    metrics: Arc<Metrics>,
    times: Arc<Mutex<LogWriteTimes>>,
}

impl Writer {
    async fn run(
        self,
        mut queue: mpsc::Receiver<WriteJob>,
        take_committed: impl Fn() -> Option<LogPosition>,
        guard: ThreadPanicGuard,
    ) {
        let mut stopping = false;
        let mut committed = None;
        let mut idle = pin!(sleep(LOG_SEAL_IDLE_TIME));
        while !stopping {
            idle.as_mut().reset(Instant::now() + LOG_SEAL_IDLE_TIME);
            let first = tokio::select! {
                biased;
                first = queue.recv() => first,
                () = &mut idle => {
                    self.seal();
                    continue;
                }
            };
            let Some(first) = first else { break };
            guard.fault_point();
            let mut group = Group::default();
            let mut next = Some(first);
            while let Some(job) = next {
                stopping |= group.add(job);
                next = if stopping || group.payload_bytes >= GROUP_BYTES_MAX { None } else { queue.try_recv().ok() };
            }
            committed = take_committed().or(committed);
            // The stored commit position must not be ahead of the log after this group. If it would be, it is kept for
            // a later group.
            let last = group.last.unwrap_or(*self.durable.borrow());
            if let Some(position) = committed.take_if(|position| Some(*position) <= last) {
                group.operations.push(StorageOperation::SaveCommitted(position));
            }
            self.times.lock().began = Some(Moment::now());
            #[cfg(simulation)]
            crate::work::simulate_disk_latency().await;
            self.commit(group);
        }
        if let Some(flusher) = self.flusher {
            flusher.stop().await;
        }
    }

    fn seal(&self) {
        if self.disk_error.borrow().is_some() {
            return;
        }
        // A seal that hangs is a hung disk. Its duration is not recorded, because most calls write nothing.
        self.times.lock().began = Some(Moment::now());
        let sealed = self.engine.seal();
        self.times.lock().began = None;
        if let Err(error) = sealed {
            tracing::error!(%error, "cannot write the log; the node no longer acknowledges writes");
            self.disk_error.send_replace(Some(Arc::new(error)));
        }
    }

    fn commit(&self, group: Group) {
        let disk_error = self.disk_error.borrow().clone();
        let is_vote = |operation: &StorageOperation| matches!(operation, StorageOperation::SaveVote(_));
        // The arms with `!guard!`, here and below, are bugs that only the simulation enables.
        let durability = match &self.flusher {
            _ if !guard!("vote-sync") && group.operations.iter().all(is_vote) => Durability::OperatingSystem,
            Some(_) if !group.needs_fsync => Durability::OperatingSystem,
            None if !guard!("sync") && !group.needs_fsync => Durability::OperatingSystem,
            _ => Durability::Fsync,
        };
        let result = match disk_error {
            Some(error) => Err(error),
            None => match self.engine.write(&group.operations, durability) {
                Err(StorageError::Io { action: "sync", .. }) if !guard!("sync-error") => Ok(()),
                written => written.map_err(Arc::new),
            },
        };
        let took = self.times.lock().end_write();
        self.metrics.log_write(took);
        match result {
            Ok(()) => {
                if let (Some(flusher), Durability::OperatingSystem) = (&self.flusher, durability) {
                    flusher.record_unsynced(group.entries);
                }
                if let Some(last) = group.last {
                    self.durable.send_replace(last);
                }
                // The newest callback goes first, since it covers the others. In ascending order, it could be delayed:
                // openraft batches consecutive completions for a microsecond, which its timer rounds up to a
                // millisecond.
                for callback in group.callbacks.into_iter().rev() {
                    callback.io_completed(Ok(()));
                }
                for done in group.waiters {
                    let _ = done.send(Ok(()));
                }
            }
            Err(error) => {
                tracing::error!(%error, "cannot write the log; the node no longer acknowledges writes");
                for callback in group.callbacks {
                    callback.io_completed(Err(io::Error::other(error.clone())));
                }
                for done in group.waiters {
                    let _ = done.send(Err(error.clone()));
                }
                self.disk_error.send_replace(Some(error));
            }
        }
    }
}

#[derive(Default)]
struct Group {
    /// Whether the group must be fsynced under every policy. A node that loses its vote elects two leaders in one term.
    /// A node that loses the membership considers itself the sole voter. A node that loses a truncation has a state
    /// that does not match its log.
    needs_fsync: bool,
    entries: u64,
    operations: Vec<StorageOperation>,
    callbacks: Vec<IOFlushed<TypeConfig>>,
    waiters: Vec<oneshot::Sender<Result<(), Arc<StorageError>>>>,
    payload_bytes: usize,
    /// The log's last entry after the group, if the group changes it.
    last: Option<Option<LogPosition>>,
}

impl Group {
    fn add(&mut self, job: WriteJob) -> bool {
        match job {
            WriteJob::Append { records, has_membership, callback } => {
                self.needs_fsync |= has_membership;
                self.entries += records.len() as u64;
                self.last = records.last().map(|record| Some(record.position)).or(self.last);
                self.payload_bytes += records.iter().map(|record| record.payload.len()).sum::<usize>();
                self.operations.extend(records.into_iter().map(StorageOperation::Append));
                self.callbacks.push(callback);
            }
            WriteJob::Truncate { last, done } => {
                self.needs_fsync = true;
                self.last = Some(last);
                self.operations.push(StorageOperation::TruncateAfter(last.map(|last| last.index)));
                self.waiters.push(done);
            }
            WriteJob::Purge(upto) => self.operations.push(StorageOperation::PurgeTo(upto)),
            WriteJob::Save { operation, done } => {
                self.needs_fsync = true;
                self.operations.push(operation);
                self.waiters.push(done);
            }
            WriteJob::Stop => return true,
        }
        false
    }
}

#[cfg(test)]
mod tests;

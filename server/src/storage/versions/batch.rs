//! What is written together: gathered changes, the last value of each record, the state after them, and the removal of
//! versions that compaction has released.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::hint::black_box;
use std::ops::RangeBounds;
use std::sync::Arc;

use d_engine_proto::{Epoch, SessionId};
use rocksdb::WriteBatch;

use super::cleaner::Removals;
use super::encoding::{self, EPOCH_KEY, INDEX_RUN_MAX, IndexEntry, NEWER_COMMANDS_KEY, STATE_KEY};
use super::write_behind::Mark;
use super::{Change, KeyVersion, RecordKey, RecordValue, StoreState, Submission, by_revision, prefix};

/// The records of leases come before the state on disk, those of sessions after it.
const FIRST_SESSION: RecordKey = RecordKey::Session(SessionId(0));
/// Bytes of keys in one index record of a mass deletion. RocksDB copies a record several times.
const RUN_KEY_BYTES_MAX: usize = 1 << 20;
/// Versions that are prefetched together: few enough to stay in the nearest cache.
const PREFETCHED_AT_ONCE: usize = 16;

/// The encoded key and record of some changes in the index.
pub(super) struct IndexRun {
    key: Vec<u8>,
    record: Vec<u8>,
}

impl IndexRun {
    fn all_of(changes: &[Change], run_max: usize) -> impl Iterator<Item = Self> {
        changes.chunks(run_max).map(|changes| {
            let (mut key, mut record) = (Vec::new(), Vec::new());
            encoding::encode_index_run(&mut key, &mut record, changes.iter().map(IndexEntry::of));
            Self { key, record }
        })
    }
}

/// A part of the index that waits to be written.
pub(super) enum IndexPart {
    Encoded(IndexRun),
    /// The changes of a log entry, shared with watches. Their index and their versions are encoded while they are written.
    MassDeletion(Arc<Vec<Change>>),
}

impl IndexPart {
    /// Encodes the changes of a submission for the index. To be called while the changes, and the versions they
    /// replaced, are still in the processor's caches: later, each would be a cache miss.
    pub(super) fn encoded(submission: &Submission) -> Vec<Self> {
        IndexRun::all_of(&submission.changes, INDEX_RUN_MAX).map(Self::Encoded).collect()
    }
}

/// Submissions that have gathered, and the state after them.
pub(super) struct Batch {
    /// What each change left, in the order of revisions and, within one, of keys. The versions that they replaced are
    /// not kept. Mass deletions are only in `index`.
    versions: Vec<KeyVersion>,
    index: Vec<IndexPart>,
    /// The last value of each record.
    records: BTreeMap<RecordKey, Option<Arc<dyn RecordValue>>>,
    state: StoreState,
    /// Submissions of this process up to the last one here.
    submissions: u64,
    /// What the submissions cost the queue.
    bytes: usize,
}

impl Batch {
    /// An empty batch, after that many submissions.
    pub(super) fn after(submissions: u64) -> Self {
        let (versions, index, records) = (Vec::new(), Vec::new(), BTreeMap::new());
        Self { versions, index, records, state: StoreState::default(), submissions, bytes: 0 }
    }

    pub(super) fn add(&mut self, submission: Submission, index: Vec<IndexPart>, bytes: usize) {
        if !matches!(index[..], [IndexPart::MassDeletion(_)]) {
            self.versions.extend(submission.changes.iter().map(Change::left_with_key));
        }
        self.index.extend(index);
        self.records.extend(submission.records.into_iter().map(|record| (record.key, record.value)));
        self.state = submission.state;
        self.submissions += 1;
        self.bytes += bytes;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn state(&self) -> &StoreState {
        &self.state
    }

    pub(super) fn mass_deletions(&self) -> impl Iterator<Item = &[Change]> {
        self.index.iter().filter_map(|part| match part {
            IndexPart::Encoded(_) => None,
            IndexPart::MassDeletion(changes) => Some(&changes[..]),
        })
    }

    /// How many changes it brings, apart from mass deletions.
    pub(super) fn changes(&self) -> usize {
        self.versions.len()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { submissions: self.submissions, position: self.state.position, revision: self.state.revision }
    }
}

/// Takes puts and deletions, in key order.
pub(super) trait Target {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error>;

    fn delete(&mut self, key: &[u8]) -> Result<(), rocksdb::Error>;

    /// Deletes a key that was put once and is deleted once.
    fn delete_single(&mut self, key: &[u8]) -> Result<(), rocksdb::Error>;
}

impl Target for WriteBatch {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error> {
        Self::put(self, key, value);
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
        Self::delete(self, key);
        Ok(())
    }

    fn delete_single(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
        self.single_delete(key);
        Ok(())
    }
}

/// Encodes batches, and reuses its buffers.
#[derive(Default)]
pub(super) struct Encoder {
    key: Vec<u8>,
    record: Vec<u8>,
}

impl Encoder {
    /// Writes a batch, if there is one, and removals. Every key comes once, and in order: a table accepts nothing else,
    /// and a memtable is fastest that way.
    pub(super) fn write(
        &mut self,
        batch: Option<&Batch>,
        removals: &Removals,
        target: &mut impl Target,
    ) -> Result<(), rocksdb::Error> {
        removals.index().try_for_each(|key| target.delete(key))?;
        if let Some((key, record)) = removals.rest() {
            target.put(key, record)?;
        }
        if let Some(batch) = batch {
            batch.index.iter().try_for_each(|part| match part {
                IndexPart::Encoded(run) => target.put(&run.key, &run.record),
                IndexPart::MassDeletion(changes) => {
                    let longest = changes.iter().map(|change| change.key().len()).fold(1, usize::max);
                    let run_max = (RUN_KEY_BYTES_MAX / longest).clamp(1, INDEX_RUN_MAX);
                    IndexRun::all_of(changes, run_max).try_for_each(|run| target.put(&run.key, &run.record))
                }
            })?;
            write_records(batch, ..FIRST_SESSION, target)?;
            write_state(&batch.state, target)?;
            write_records(batch, FIRST_SESSION.., target)?;
        }
        self.write_versions(batch, removals, target)
    }

    fn write_versions(
        &mut self,
        batch: Option<&Batch>,
        removals: &Removals,
        target: &mut impl Target,
    ) -> Result<(), rocksdb::Error> {
        let mut removed = removals.versions().peekable();
        let mut write = |key: &[u8], left: &KeyVersion| {
            self.key.clear();
            encoding::put_version_key(&mut self.key, key, left.mod_revision);
            while let Some(key) = removed.next_if(|key| *key < &*self.key) {
                target.delete_single(key)?;
            }
            encoding::encode_version(&mut self.record, &self.key, left);
            target.put(&self.key, &self.record)
        };
        let mut shared = merged(batch.into_iter().flat_map(Batch::mass_deletions).flat_map(by_revision).collect());
        let mut next = shared.next();
        for versions in batch.map(|batch| sorted(&batch.versions)).unwrap_or_default().chunks(PREFETCHED_AT_ONCE) {
            prefetch(versions);
            for version in versions {
                while let Some(change) = next
                    && (change.key(), change.revision()) < (version.key(), version.mod_revision)
                {
                    write(change.key(), change.left())?;
                    next = shared.next();
                }
                write(version.key(), version)?;
            }
        }
        next.into_iter().chain(shared).try_for_each(|change| write(change.key(), change.left()))?;
        removed.try_for_each(|key| target.delete_single(key))
    }
}

/// The changes of ascending revisions in the order of keys and, of one key, of revisions. Each revision is sorted
/// already, so this needs no memory for each change.
fn merged(mut revisions: Vec<&[Change]>) -> impl Iterator<Item = &Change> {
    fn head((number, changes): (usize, &[Change])) -> Option<Reverse<(&[u8], usize)>> {
        Some(Reverse((changes.first()?.key(), number)))
    }
    let mut heads: BinaryHeap<_> = revisions.iter().copied().enumerate().filter_map(head).collect();
    std::iter::from_fn(move || {
        let Reverse((_, number)) = heads.pop()?;
        let change = revisions[number].split_off_first();
        heads.extend(head((number, revisions[number])));
        change
    })
}

/// Prefetches versions, which in key order are scattered over memory, so that their cache misses overlap.
fn prefetch(versions: &[&KeyVersion]) {
    const LINE_BYTES: usize = 64;
    // The processor itself prefetches what follows.
    const LINES_MAX: usize = 8;
    let lines = |bytes: &[u8]| bytes.iter().step_by(LINE_BYTES).take(LINES_MAX).fold(0, |all, byte| all ^ byte);
    black_box(versions.iter().fold(0, |all, version| all ^ lines(version.key()) ^ lines(version.value())));
}

/// The versions in the order of keys and, of one key, of revisions.
fn sorted(versions: &[KeyVersion]) -> Vec<&KeyVersion> {
    let Some(first) = versions.first() else { return Vec::new() };
    let begin_alike = versions.iter().fold(first.key().len(), |alike, version| {
        first.key()[..alike].iter().zip(version.key()).take_while(|(a, b)| a == b).count()
    });
    let ranked = versions.iter().enumerate();
    let mut ranked: Vec<_> = ranked.map(|(place, version)| Rank::of(&version.key()[begin_alike..], place)).collect();
    ranked.sort_unstable();
    for alike in ranked.chunk_by_mut(|a, b| a.is_like(b)) {
        // A stable sort: the versions of a key are in the order of revisions already.
        alike.sort_by_key(|rank| versions[rank.place].key());
    }
    ranked.into_iter().map(|rank| &versions[rank.place]).collect()
}

/// The bytes of a key after the beginning that all keys share. They order most keys without a look at the keys
/// themselves, each of which would be a cache miss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    next: u64,
    /// How many bytes there are, those beyond `next` counted as one.
    bytes: usize,
    /// Where the version is: of one key, the earlier revision comes first.
    place: usize,
}

impl Rank {
    const WHOLE: usize = size_of::<u64>();

    fn of(rest: &[u8], place: usize) -> Self {
        Self { next: prefix(rest), bytes: rest.len().min(Self::WHOLE + 1), place }
    }

    /// Whether only the bytes beyond `next` decide their order.
    fn is_like(&self, other: &Self) -> bool {
        self.next == other.next && self.bytes > Self::WHOLE && other.bytes > Self::WHOLE
    }
}

fn write_records(
    batch: &Batch,
    kind: impl RangeBounds<RecordKey>,
    target: &mut impl Target,
) -> Result<(), rocksdb::Error> {
    for (key, value) in batch.records.range(kind) {
        let key = encoding::record_key(*key);
        match value {
            Some(value) => target.put(&key, &encoding::encode_record(&key, &value.encode()))?,
            None => target.delete(&key)?,
        }
    }
    Ok(())
}

fn write_state(state: &StoreState, target: &mut impl Target) -> Result<(), rocksdb::Error> {
    target.put(STATE_KEY, &encoding::encode_state(state))?;
    if state.epoch != Epoch(0) {
        target.put(EPOCH_KEY, &encoding::encode_epoch(state.epoch))?;
    }
    if state.newer_commands {
        target.put(NEWER_COMMANDS_KEY, &encoding::encode_newer_commands(state.knows_users))?;
    }
    if state.knows_counters {
        target.put(encoding::COUNTERS_KEY, &encoding::encode_counters())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use d_engine_proto::{LeaseId, Revision};

    use super::super::Record;
    use super::*;

    /// Counts how often it is encoded.
    struct Counted(AtomicUsize);

    impl RecordValue for Counted {
        fn encode(&self) -> Vec<u8> {
            vec![u8::try_from(self.0.fetch_add(1, Relaxed)).unwrap()]
        }
    }

    #[test]
    fn only_the_last_value_of_a_record_is_encoded_and_written() {
        let (lease, session) = (RecordKey::Lease(LeaseId(1)), RecordKey::Session(SessionId(1)));
        let values: Vec<_> = (0..3).map(|_| Arc::new(Counted(AtomicUsize::new(0)))).collect();
        let mut batch = Batch::after(7);
        for value in &values {
            let records = [(lease, Some(Arc::clone(value) as Arc<dyn RecordValue>)), (session, None)];
            let records = records.map(|(key, value)| Record { key, value }).into();
            batch.add(Submission { records, ..Default::default() }, Vec::new(), 10);
        }
        assert_eq!((batch.mark().submissions, batch.bytes()), (10, 30));
        let mut target = WriteBatch::default();
        Encoder::default().write(Some(&batch), &Removals::default(), &mut target).unwrap();
        // The state, the lease and the session.
        assert_eq!(target.len(), 3);
        let encoded: Vec<_> = values.iter().map(|value| value.0.load(Relaxed)).collect();
        assert_eq!(encoded, [0, 0, 1]);
    }

    /// Records the keys.
    #[derive(Default)]
    struct Keys(Vec<Vec<u8>>);

    impl Target for Keys {
        fn put(&mut self, key: &[u8], _: &[u8]) -> Result<(), rocksdb::Error> {
            self.0.push(key.to_vec());
            Ok(())
        }

        fn delete(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
            self.put(key, &[])
        }

        fn delete_single(&mut self, key: &[u8]) -> Result<(), rocksdb::Error> {
            self.put(key, &[])
        }
    }

    #[test]
    fn keys_come_once_and_in_order() {
        let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
        let mut batch = Batch::after(0);
        for revision in 1..=1000 {
            // Some short enough to be ranked whole, some not.
            let mut key = b"all begin with this".to_vec();
            key.extend((0..rng.usize(..12)).map(|_| [0, 1, 0xff][rng.usize(..3)]));
            let changes = Arc::new(vec![Change::deletion(&key, Revision(revision), None)]);
            let (lease, session) = (RecordKey::Lease(LeaseId(revision)), RecordKey::Session(SessionId(revision)));
            let records = [lease, session].map(|key| Record { key, value: None }).into();
            let state = StoreState { epoch: Epoch(1), newer_commands: true, ..StoreState::default() };
            let submission = Submission { changes, records, state };
            let shared = vec![IndexPart::MassDeletion(Arc::clone(&submission.changes))];
            let index = if rng.bool() { shared } else { IndexPart::encoded(&submission) };
            batch.add(submission, index, 10);
        }
        let mut target = Keys::default();
        Encoder::default().write(Some(&batch), &Removals::default(), &mut target).unwrap();
        assert_eq!(target.0.len(), 4 * 1000 + 3);
        assert!(target.0.windows(2).all(|pair| pair[0] < pair[1]));
    }
}

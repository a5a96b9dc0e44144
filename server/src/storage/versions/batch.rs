//! Collects and encodes one write batch of the history: the buffered changes to keys, the last value of each record,
//! the store's state after them, and the removal of compacted versions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::hint::black_box;
use std::ops::RangeBounds;
use std::sync::Arc;

use d_engine_proto::SessionId;
use rocksdb::WriteBatch;

use super::cleaner::GarbageChunk;
use super::encoding::{self, INDEX_RECORD_CHANGES_MAX, IndexEntry};
use super::state::write_state;
use super::write_behind::Watermark;
use super::{
    Change, KeptChange, KeyVersion, RecordKey, RecordValue, StoreState, Submission, journal, prefix, split_by_revision,
};

/// The smallest key of a session's record. RocksDB keys have to be written in ascending order: the records of leases,
/// then the store's state, then the records of sessions and users. This key divides the records at that point.
const FIRST_SESSION: RecordKey = RecordKey::Session(SessionId(0));
/// Bytes of keys in one index record of a mass deletion. RocksDB copies a record several times.
const INDEX_RECORD_KEY_BYTES_MAX: usize = 1 << 20;
/// The number of versions that are prefetched together: few enough to stay in the L1 cache.
const PREFETCHED_AT_ONCE: usize = 16;

pub(super) struct IndexRecord {
    key: Vec<u8>,
    record: Vec<u8>,
}

impl IndexRecord {
    /// Encodes `changes` into as many records as they need.
    fn all_of(changes: &[Change], changes_per_record: usize) -> impl Iterator<Item = Self> {
        changes.chunks(changes_per_record).map(|changes| {
            let (mut key, mut record) = (Vec::new(), Vec::new());
            encoding::encode_index_record(&mut key, &mut record, changes.iter().map(IndexEntry::of));
            Self { key, record }
        })
    }
}

pub(super) enum IndexPart {
    Encoded(IndexRecord),
    /// A reference to the log entry's own list of changes, which watches read too. The index records and the tombstones
    /// of these changes are encoded only while they are written.
    MassDeletion(Arc<Vec<Change>>),
}

impl IndexPart {
    /// Encodes the changes of a submission for the index. Call this while the changes, and the versions that they
    /// replaced, are still in the CPU caches: later, each would be a cache miss.
    pub(super) fn encoded(submission: &Submission) -> Vec<Self> {
        IndexRecord::all_of(&submission.changes, INDEX_RECORD_CHANGES_MAX).map(Self::Encoded).collect()
    }
}

pub(super) struct Batch {
    /// The version or tombstone that each change wrote, sorted by revision and then by key. The replaced versions are
    /// not kept. Mass deletions are only in `index`.
    versions: Vec<KeyVersion>,
    index: Vec<IndexPart>,
    kept: Vec<KeptChange>,
    /// The last value of each record; `None` deletes the record.
    records: BTreeMap<RecordKey, Option<Arc<dyn RecordValue>>>,
    state: StoreState,
    /// The number of submissions by this process, up to the last one in this batch.
    submissions: u64,
    /// The bytes that the submissions count towards the limit on unwritten data.
    bytes: usize,
}

impl Batch {
    pub(super) fn empty_after(submissions: u64) -> Self {
        let (versions, index, records) = (Vec::new(), Vec::new(), BTreeMap::new());
        Self { versions, index, kept: Vec::new(), records, state: StoreState::default(), submissions, bytes: 0 }
    }

    /// Appends a submission. `index` is its part of the index, and `bytes`, which is never 0, is its size in the queue.
    pub(super) fn add(&mut self, submission: Submission, index: Vec<IndexPart>, bytes: usize) {
        let is_mass_deletion = matches!(index[..], [IndexPart::MassDeletion(_)]);
        if !is_mass_deletion {
            self.versions.extend(submission.changes.iter().map(Change::written_version));
        }
        self.index.extend(index);
        if !submission.kept.is_empty() {
            self.kept.extend(submission.kept);
        }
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

    pub(super) fn kept(&self) -> &[KeptChange] {
        &self.kept
    }

    pub(super) fn mass_deletions(&self) -> impl Iterator<Item = &[Change]> {
        self.index.iter().filter_map(|part| match part {
            IndexPart::Encoded(_) => None,
            IndexPart::MassDeletion(changes) => Some(&changes[..]),
        })
    }

    /// The number of changes, excluding mass deletions.
    pub(super) fn change_count(&self) -> usize {
        self.versions.len()
    }

    /// Identifies the last submission in this batch, to track how far the history is written or durable.
    pub(super) fn watermark(&self) -> Watermark {
        Watermark { submissions: self.submissions, position: self.state.position, revision: self.state.revision }
    }
}

/// The destination of an encoded batch: a RocksDB write batch or an SST file. Receives puts and deletions in key order.
pub(super) trait BatchSink {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error>;

    fn delete(&mut self, key: &[u8]) -> Result<(), rocksdb::Error>;

    /// RocksDB's `SingleDelete`: deletes a key that was put only once.
    fn delete_single(&mut self, key: &[u8]) -> Result<(), rocksdb::Error>;
}

impl BatchSink for WriteBatch {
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

#[derive(Default)]
pub(super) struct BatchEncoder {
    key: Vec<u8>,
    record: Vec<u8>,
}

impl BatchEncoder {
    /// Writes `removals`, the deletions of compacted versions and their index records, and an optional batch. Every key
    /// is written once, in ascending order: an SST file requires that, and a memtable is fastest that way.
    pub(super) fn write(
        &mut self,
        batch: Option<&Batch>,
        removals: &GarbageChunk,
        sink: &mut impl BatchSink,
    ) -> Result<(), rocksdb::Error> {
        // On disk, the index sorts first, then the journal, the records and the state, and the versions last. Within
        // the index, the removals belong to older revisions than the batch.
        removals.index_keys().try_for_each(|key| sink.delete(key))?;
        if let Some((key, record)) = removals.rewritten_index_record() {
            sink.put(key, record)?;
        }
        if let Some(batch) = batch {
            batch.index.iter().try_for_each(|part| match part {
                IndexPart::Encoded(encoded) => sink.put(&encoded.key, &encoded.record),
                IndexPart::MassDeletion(changes) => {
                    let longest = changes.iter().map(|change| change.key().len()).fold(1, usize::max);
                    let changes_per_record = (INDEX_RECORD_KEY_BYTES_MAX / longest).clamp(1, INDEX_RECORD_CHANGES_MAX);
                    IndexRecord::all_of(changes, changes_per_record)
                        .try_for_each(|encoded| sink.put(&encoded.key, &encoded.record))
                }
            })?;
        }
        journal::write(batch.map_or(&[], Batch::kept), removals.journal_keys(), sink)?;
        if let Some(batch) = batch {
            write_records(batch, ..FIRST_SESSION, sink)?;
            write_state(&batch.state, sink)?;
            write_records(batch, FIRST_SESSION.., sink)?;
        }
        self.write_versions(batch, removals, sink)
    }

    /// Merges three sorted streams into one in key order: the batch's ordinary versions, the tombstones of its mass
    /// deletions, and the removals of compacted versions.
    fn write_versions(
        &mut self,
        batch: Option<&Batch>,
        removals: &GarbageChunk,
        sink: &mut impl BatchSink,
    ) -> Result<(), rocksdb::Error> {
        let mut removed = removals.version_keys().peekable();
        // Writes one version, preceded by the removals that sort before it.
        let mut write = |key: &[u8], written: &KeyVersion| {
            self.key.clear();
            encoding::put_version_key(&mut self.key, key, written.mod_revision);
            while let Some(key) = removed.next_if(|key| *key < &*self.key) {
                sink.delete_single(key)?;
            }
            encoding::encode_version(&mut self.record, &self.key, written);
            sink.put(&self.key, &self.record)
        };
        let mut mass_deletions =
            merge_by_key(batch.into_iter().flat_map(Batch::mass_deletions).flat_map(split_by_revision).collect());
        let mut next_deletion = mass_deletions.next();
        for versions in batch.map(|batch| sorted_by_key(&batch.versions)).unwrap_or_default().chunks(PREFETCHED_AT_ONCE)
        {
            prefetch(versions);
            for version in versions {
                while let Some(change) = next_deletion
                    && (change.key(), change.revision()) < (version.key(), version.mod_revision)
                {
                    write(change.key(), change.written())?;
                    next_deletion = mass_deletions.next();
                }
                write(version.key(), version)?;
            }
        }
        next_deletion.into_iter().chain(mass_deletions).try_for_each(|change| write(change.key(), change.written()))?;
        removed.try_for_each(|key| sink.delete_single(key))
    }
}

/// Merges `revisions`, one slice of changes for each revision in ascending order, into one stream that is sorted by key
/// and then by revision. Each slice is already sorted by key, so this needs no memory for each change.
fn merge_by_key(mut revisions: Vec<&[Change]>) -> impl Iterator<Item = &Change> {
    fn heap_entry((position, changes): (usize, &[Change])) -> Option<Reverse<(&[u8], usize)>> {
        Some(Reverse((changes.first()?.key(), position)))
    }
    let mut heap: BinaryHeap<_> = revisions.iter().copied().enumerate().filter_map(heap_entry).collect();
    std::iter::from_fn(move || {
        let Reverse((_, position)) = heap.pop()?;
        let change = revisions[position].split_off_first();
        heap.extend(heap_entry((position, revisions[position])));
        change
    })
}

/// Prefetches versions, which in key order are scattered over memory, so that their cache misses overlap. It reads one
/// byte of each cache line, and `black_box` keeps the compiler from removing those reads.
fn prefetch(versions: &[&KeyVersion]) {
    const LINE_BYTES: usize = 64;
    // The CPU itself prefetches the rest.
    const LINES_MAX: usize = 8;
    let lines = |bytes: &[u8]| bytes.iter().step_by(LINE_BYTES).take(LINES_MAX).fold(0, |all, byte| all ^ byte);
    black_box(versions.iter().fold(0, |all, version| all ^ lines(version.key()) ^ lines(version.value())));
}

fn sorted_by_key(versions: &[KeyVersion]) -> Vec<&KeyVersion> {
    let Some(first) = versions.first() else { return Vec::new() };
    let shared_prefix_len = versions.iter().fold(first.key().len(), |shared, version| {
        first.key()[..shared].iter().zip(version.key()).take_while(|(a, b)| a == b).count()
    });
    let indexed = versions.iter().enumerate();
    let mut sort_keys: Vec<_> =
        indexed.map(|(index, version)| SortKey::of(&version.key()[shared_prefix_len..], index)).collect();
    sort_keys.sort_unstable();
    for tied in sort_keys.chunk_by_mut(|a, b| a.ties_with(b)) {
        // A stable sort: the versions of a key are in the order of revisions already.
        tied.sort_by_key(|sort_key| versions[sort_key.index].key());
    }
    sort_keys.into_iter().map(|sort_key| &versions[sort_key.index]).collect()
}

/// An abbreviated key: the eight bytes after the prefix that all keys share. It orders most keys without reading the
/// keys themselves, each of which would be a cache miss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    /// The eight bytes as a big-endian number, padded with zeros.
    head: u64,
    /// The length of the key after the shared prefix, capped at 9: keys that do not fit into `head` all tie here.
    capped_len: usize,
    /// The index of the version, which orders the versions of one key by revision.
    index: usize,
}

impl SortKey {
    const HEAD_BYTES: usize = size_of::<u64>();

    fn of(unshared: &[u8], index: usize) -> Self {
        Self { head: prefix(unshared), capped_len: unshared.len().min(Self::HEAD_BYTES + 1), index }
    }

    /// Whether the abbreviated keys are equal, so that only the full keys decide the order.
    fn ties_with(&self, other: &Self) -> bool {
        self.head == other.head && self.capped_len > Self::HEAD_BYTES && other.capped_len > Self::HEAD_BYTES
    }
}

fn write_records(
    batch: &Batch,
    key_range: impl RangeBounds<RecordKey>,
    sink: &mut impl BatchSink,
) -> Result<(), rocksdb::Error> {
    for (key, value) in batch.records.range(key_range) {
        let key = encoding::record_key(*key);
        match value {
            Some(value) => sink.put(&key, &encoding::encode_record(&key, &value.encode()))?,
            None => sink.delete(&key)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use d_engine_proto::{Epoch, LeaseId, Revision};

    use super::super::Record;
    use super::*;

    /// Counts how often it is encoded.
    struct EncodeCounter(AtomicUsize);

    impl RecordValue for EncodeCounter {
        fn encode(&self) -> Vec<u8> {
            vec![u8::try_from(self.0.fetch_add(1, Relaxed)).unwrap()]
        }
    }

    #[test]
    fn only_the_last_value_of_a_record_is_encoded_and_written() {
        let (lease, session) = (RecordKey::Lease(LeaseId(1)), RecordKey::Session(SessionId(1)));
        let values: Vec<_> = (0..3).map(|_| Arc::new(EncodeCounter(AtomicUsize::new(0)))).collect();
        let mut batch = Batch::empty_after(7);
        for value in &values {
            let records = [(lease, Some(Arc::clone(value) as Arc<dyn RecordValue>)), (session, None)];
            let records = records.map(|(key, value)| Record { key, value }).into();
            batch.add(Submission { records, ..Default::default() }, Vec::new(), 10);
        }
        assert_eq!((batch.watermark().submissions, batch.bytes()), (10, 30));
        let mut sink = WriteBatch::default();
        BatchEncoder::default().write(Some(&batch), &GarbageChunk::default(), &mut sink).unwrap();
        // The state, the lease and the session.
        assert_eq!(sink.len(), 3);
        let encoded: Vec<_> = values.iter().map(|value| value.0.load(Relaxed)).collect();
        assert_eq!(encoded, [0, 0, 1]);
    }

    /// A sink that records each written or deleted key, in order.
    #[derive(Default)]
    struct KeyRecorder(Vec<Vec<u8>>);

    impl BatchSink for KeyRecorder {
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
    fn written_keys_are_unique_and_sorted() {
        let mut rng = fastrand::Rng::with_seed(crate::seed::seed());
        let mut batch = Batch::empty_after(0);
        for revision in 1..=1000 {
            // Some keys fit entirely into a `SortKey`, and some do not.
            let mut key = b"all begin with this".to_vec();
            key.extend((0..rng.usize(..12)).map(|_| [0, 1, 0xff][rng.usize(..3)]));
            let changes = Arc::new(vec![Change::deletion(&key, Revision(revision), None)]);
            let (lease, session) = (RecordKey::Lease(LeaseId(revision)), RecordKey::Session(SessionId(revision)));
            let records = [lease, session].map(|key| Record { key, value: None }).into();
            let state = StoreState { epoch: Epoch(1), uses_etcd_commands: true, ..StoreState::default() };
            let submission = Submission { changes, records, kept: Vec::new(), state };
            let shared = vec![IndexPart::MassDeletion(Arc::clone(&submission.changes))];
            let index = if rng.bool() { shared } else { IndexPart::encoded(&submission) };
            batch.add(submission, index, 10);
        }
        let mut sink = KeyRecorder::default();
        BatchEncoder::default().write(Some(&batch), &GarbageChunk::default(), &mut sink).unwrap();
        assert_eq!(sink.0.len(), 4 * 1000 + 3);
        assert!(sink.0.windows(2).all(|pair| pair[0] < pair[1]));
    }
}

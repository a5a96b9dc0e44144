//! The key-value state machine: the current keys in memory, and their history on disk.
//!
//! ```text
//! apply ──▶ Store, locked ──▶ responses
//!             └─────▶ changes, leases, sessions ──▶ VersionStore (written behind)
//! ```
//!
//! An entry changes the store in place, under a lock that readers also take: both need only microseconds. A slow reader
//! clones the store instead. The store is copy-on-write, so the clone is free, but later entries have to copy the
//! shared tree nodes that they change. A slow entry, such as one that deletes very many keys, is also applied to a
//! clone, which then replaces the store.

use std::fmt;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::v1::{self, AccessMode, command_reply::Reply};
use d_engine_proto::{LogIndex, Revision};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::{Notify, watch};

use super::apply::ApplyOutput;
use super::change_cache::ChangeCache;
use super::cost::may_cost_extra;
use super::error::KvError;
use super::past::PastRevision;
use super::store::Store;
use crate::state_machine::{AppliedState, CommittedEntry, StateMachine, StoreTime, name};
use crate::storage::memory_limit::{LoadMemoryGuard, MemoryLimit};
use crate::storage::versions::{
    Change, CorruptionFlag, RecordKey, StoreState, Submission, VersionStore, is_versions_directory, read_summary,
    verify_checkpoint,
};
use crate::storage::{LogPosition, StorageError};
use crate::trace;

pub(crate) const SNAPSHOT_VERSIONS_DIRECTORY: &str = "versions";
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The built-in key-value state machine.
pub struct KvStateMachine {
    /// The store after the last applied entry. Never wait for anything else while holding this lock.
    current: Arc<RwLock<Store>>,
    /// Held while an entry is applied, so that changing the store and notifying its subscribers are one step.
    applying: Mutex<()>,
    /// The MVCC history on disk. Installing a snapshot replaces this field and then `current`, under the write lock of
    /// `current`.
    versions: ArcSwap<VersionStore>,
    /// A copy of the history's count of the bytes of overwritten and deleted versions. A reader that loaded `versions`
    /// to get the count could become its last owner, and would then have to close RocksDB.
    replaced_bytes: AtomicU64,
    /// A clone of the corruption flag of `versions`, so that readers need not load `versions` for the flag either.
    corruption: Mutex<CorruptionFlag>,
    /// The directory of the history. After a snapshot was installed, `versions` is in a numbered generation of it.
    path: PathBuf,
    change_cache: Arc<ChangeCache>,
    /// The memory limit under which the store was loaded. Mass deletions and history reads are checked against it too.
    memory: MemoryLimit,
    revision: watch::Sender<Revision>,
    next_deadline: watch::Sender<Option<StoreTime>>,
    /// The size of `current`, copied here so that the check before every write needs no lock.
    bytes: AtomicU64,
    /// Publishes the authentication mode and the auth revision of `current`.
    auth_state: watch::Sender<(AccessMode, u64)>,
    /// Whether authentication is enabled or in dry-run mode. Copied here because it is read before every write.
    checks_permissions: AtomicBool,
    /// Whether there is a history rule. Copied here because it is read before every write.
    has_history_rules: AtomicBool,
    expired: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    /// The index of the last consistency check entry, and the store right after it, until
    /// [`next_check`](Self::next_check) takes them.
    check: Mutex<Option<(LogIndex, Arc<Store>)>>,
    check_requested: Notify,
}

#[derive(Debug)]
pub(crate) enum ReadPoint {
    Current(Arc<Store>),
    Past(PastRevision),
}

impl KvStateMachine {
    /// An alias of [`open`](Self::open), for applications that provide their own storage.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn new(path: impl AsRef<Path>) -> Result<Self, StorageError> {
        Self::open(path.as_ref())
    }

    /// Opens the directory, creating it if it does not exist, and loads the store into memory.
    ///
    /// # Errors
    /// [`StorageError::Foreign`], [`StorageError::NewerFormat`], [`StorageError::OlderFormat`],
    /// [`StorageError::Corrupt`], [`StorageError::Locked`] or [`StorageError::Io`].
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Self::load(VersionStore::open_newest(path)?)
    }

    pub(crate) fn load(versions: VersionStore) -> Result<Self, StorageError> {
        Self::load_with_memory_limit(versions, MemoryLimit::OFF)
    }

    /// As [`load`](Self::load), but fails before memory runs out.
    pub(crate) fn load_with_memory_limit(versions: VersionStore, memory: MemoryLimit) -> Result<Self, StorageError> {
        let store = load_store(&versions, memory)?;
        Ok(Self {
            revision: watch::Sender::new(store.revision()),
            next_deadline: watch::Sender::new(store.due()),
            auth_state: watch::Sender::new(store.auth_store().mode_and_revision()),
            checks_permissions: AtomicBool::new(store.auth_store().mode() != AccessMode::Off),
            has_history_rules: AtomicBool::new(!store.history_rules().is_empty()),
            change_cache: Arc::new(ChangeCache::empty_at(store.revision())),
            bytes: AtomicU64::new(store.bytes()),
            current: Arc::new(RwLock::new(store)),
            path: versions.path().to_owned(),
            corruption: Mutex::new(versions.corruption_flag()),
            versions: ArcSwap::from_pointee(versions),
            memory,
            applying: Mutex::default(),
            replaced_bytes: AtomicU64::new(0),
            expired: AtomicU64::new(0),
            puts: AtomicU64::new(0),
            deletes: AtomicU64::new(0),
            check: Mutex::default(),
            check_requested: Notify::new(),
        })
    }

    /// A clone of the current store, which later entries do not change. Drop it soon, since it keeps replaced versions
    /// in memory.
    #[must_use]
    pub(crate) fn current(&self) -> Arc<Store> {
        Arc::new(self.current.read().clone())
    }

    /// Reads the current store under its lock, which blocks `apply`, so `read` must take only microseconds. `read` must
    /// not call this method again.
    pub(crate) fn with_store<T>(&self, read: impl FnOnce(&Store) -> T) -> T {
        read(&self.current.read())
    }

    /// A handle for a reader that may outlive the state machine. The rules of [`with_store`](Self::with_store) apply.
    pub(crate) fn weak_store_handle(&self) -> Weak<RwLock<Store>> {
        Arc::downgrade(&self.current)
    }

    /// Changes the store without a log entry. The store must not have any readers or watches yet.
    pub(super) fn modify_without_log_entry(
        &self,
        change: impl FnOnce(&mut Store) -> Submission,
    ) -> Result<StoreState, StorageError> {
        let _applying = self.applying.lock();
        let submission = change(&mut self.current.write());
        let state = submission.state.clone();
        self.submit_versions(submission)?;
        Ok(state)
    }

    /// Resolves the source for a read at `revision`; 0 means the current revision.
    pub(crate) fn at(&self, revision: Revision) -> Result<ReadPoint, KvError> {
        let store = self.current();
        let (current, minimum) = (store.revision(), store.compacted());
        if revision == Revision(0) || revision == current {
            Ok(ReadPoint::Current(store))
        } else if revision > current {
            Err(KvError::FutureRevision { requested: revision, current })
        } else if revision < minimum {
            Err(KvError::Compacted { requested: revision, minimum })
        } else {
            // Take the history's handle only after the store. If a snapshot is installed in between, the opposite order
            // would pair the new store with the replaced history, which lacks the new store's changes.
            let (versions, change_cache, current) =
                (self.versions(), Arc::clone(&self.change_cache), Arc::clone(&self.current));
            Ok(ReadPoint::Past(PastRevision { revision, newer_store: store, change_cache, versions, current }))
        }
    }

    /// All cached changes after `revision`. Each deletion has a tombstone with its own key.
    #[cfg(test)]
    pub(crate) fn changes_after(&self, revision: Revision) -> Option<Vec<Arc<Vec<Change>>>> {
        let entries = self.cached_changes_after(revision, usize::MAX)?;
        Some(entries.iter().map(|changes| Arc::new(changes.iter().map(Change::unshared).collect())).collect())
    }

    /// The cached changes after `revision`: one vector for each log entry that changed a key, in revision order. Returns
    /// as many entries as it takes to reach `bytes_max`, and at least one if there is one. `None` if some of them were
    /// evicted from memory, and have to be read from the history. The deletions of one revision may
    /// [share a tombstone](Change::shared_deletion).
    pub(crate) fn cached_changes_after(&self, revision: Revision, bytes_max: usize) -> Option<Vec<Arc<Vec<Change>>>> {
        self.change_cache.changes_after(revision, bytes_max.max(1))
    }

    /// If the last entry has deleted very many keys, frees them as soon as possible: the change cache and the history's
    /// write buffer still hold them. Otherwise only the next change would free them, and a node that is out of memory
    /// may reject every further change. Does not block.
    pub(crate) fn free_deleted_keys(&self) {
        if let Some(changes) = self.change_cache.take_oversized_entry() {
            self.versions.load().begin_flush();
            crate::work::spawn_blocking(move || drop(changes));
        }
    }

    /// Evicts most of the cached changes if hardly any were added or read since the last call. Does not block.
    pub(crate) fn shrink_change_cache_if_idle(&self) {
        let evicted = self.change_cache.evict_if_idle();
        if !evicted.is_empty() {
            crate::work::spawn_blocking(move || drop(evicted));
        }
    }

    pub(crate) fn corruption(&self) -> CorruptionFlag {
        self.corruption.lock().clone()
    }

    /// Measures the free memory, and returns whether a watch may read more of a large revision from the history. Enough
    /// memory must remain to delete all keys.
    pub(crate) fn has_memory_for_versions(&self) -> bool {
        let deletion_bytes = self.with_store(Store::memory_to_delete_all_keys);
        self.memory.measure().iter().all(|usage| usage.can_read_versions(deletion_bytes))
    }

    #[cfg(test)]
    pub(crate) fn with_change_cache_bytes(self, bytes_max: usize) -> Self {
        Self {
            change_cache: Arc::new(ChangeCache::empty_at(self.with_store(Store::revision)).with_limit(bytes_max)),
            ..self
        }
    }

    /// The history on disk, which lags behind the store. Do not keep it, because installing a snapshot replaces it.
    #[must_use]
    pub(crate) fn versions(&self) -> Arc<VersionStore> {
        self.versions.load_full()
    }

    /// Bytes in memory of all versions that were replaced or deleted since the start or the last installed snapshot.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes.load(Ordering::Relaxed)
    }

    fn submit_versions(&self, submission: Submission) -> Result<(), StorageError> {
        let versions = self.versions.load();
        versions.submit(submission)?;
        self.replaced_bytes.store(versions.replaced_bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// Closes the history once its reads in progress have ended. Later operations that need the history fail, but the
    /// store in memory can still be read. Blocks.
    pub(crate) fn close(&self) {
        let _applying = self.applying.lock();
        let closed = VersionStore::closed(self.versions.load().path());
        let versions = self.versions.swap(Arc::new(closed));
        if cfg!(simulation) {
            // The simulation has only one thread, so waiting for the readers would deadlock. Its readers end with the
            // runtime, before the next start.
            return;
        }
        // Also wait for the readers of a predecessor, a history that an installed snapshot has replaced: the next start
        // needs the predecessor's path.
        while Arc::strong_count(&versions) > 1 || versions.is_replaced_store_still_open(&self.path) {
            std::thread::park_timeout(CLOSE_POLL_INTERVAL);
        }
    }

    /// Subscribes to the current revision. Once a revision is published here, [`current`](Self::current) includes it,
    /// and [`cached_changes_after`](Self::cached_changes_after) returns its changes.
    #[must_use]
    pub(crate) fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    #[must_use]
    pub(crate) fn due(&self) -> Option<StoreTime> {
        self.with_store(Store::due)
    }

    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether permissions are checked, even if denials are only logged and counted. Very cheap.
    pub(crate) fn checks_permissions(&self) -> bool {
        self.checks_permissions.load(Ordering::Relaxed)
    }

    /// Subscribes to a value that changes whenever a user may have gained or lost a permission.
    pub(crate) fn subscribe_to_permission_changes(&self) -> watch::Receiver<(AccessMode, u64)> {
        self.auth_state.subscribe()
    }

    #[inline]
    pub(crate) fn has_history_rules(&self) -> bool {
        self.has_history_rules.load(Ordering::Relaxed)
    }

    fn publish_auth_state(&self, state: (AccessMode, u64)) {
        if *self.auth_state.borrow() != state {
            self.checks_permissions.store(state.0 != AccessMode::Off, Ordering::Relaxed);
            self.auth_state.send_replace(state);
        }
    }

    /// The number of leases and sessions that expired since the node started, including in replayed entries.
    #[must_use]
    pub(crate) fn expired(&self) -> u64 {
        self.expired.load(Ordering::Relaxed)
    }

    /// The numbers of keys put and of keys deleted since the node started, including in replayed entries.
    pub(crate) fn put_and_delete_counts(&self) -> (u64, u64) {
        (self.puts.load(Ordering::Relaxed), self.deletes.load(Ordering::Relaxed))
    }

    /// Subscribes to the error that has stopped all writes to the history; `None` while there is none. The channel
    /// closes when a snapshot is installed: call this again to subscribe to the new history.
    #[must_use]
    pub(crate) fn failure(&self) -> watch::Receiver<Option<StorageError>> {
        self.versions.load().failure()
    }

    /// Waits for a consistency check entry, and takes the state after it. Of several pending checks, only the latest is
    /// returned.
    pub(crate) async fn next_check(&self) -> (LogIndex, Arc<Store>) {
        loop {
            if let Some(check) = self.check.lock().take() {
                return check;
            }
            self.check_requested.notified().await;
        }
    }

    /// Subscribes to [`due`](Self::due). Everything with an earlier deadline is already removed from
    /// [`current`](Self::current).
    #[must_use]
    pub(crate) fn due_changes(&self) -> watch::Receiver<Option<StoreTime>> {
        self.next_deadline.subscribe()
    }
}

impl fmt::Debug for KvStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revision = *self.revision.borrow();
        f.debug_struct("KvStateMachine").field("path", &self.path).field("revision", &revision).finish_non_exhaustive()
    }
}

impl StateMachine for KvStateMachine {
    fn state_machine_name(&self) -> &'static str {
        name::KV_STORE_NAME
    }

    fn applied(&self) -> AppliedState {
        name::mark_kv_store_applied_called();
        applied_state(self.with_store(|store| store.state().clone()))
    }

    fn durable(&self) -> Option<LogPosition> {
        self.versions.load().durable()
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let _applying = self.applying.lock();
        let apply = |store: &mut Store| {
            let output = store.apply(entry);
            self.has_history_rules.store(!store.history_rules().is_empty(), Ordering::Relaxed);
            #[cfg(simulation)]
            store.inspect(entry, &output);
            let state_to_check = (store.checked() == Some(entry.position.index)).then(|| Arc::new(store.clone()));
            (
                output,
                store.state().clone(),
                store.due(),
                store.bytes(),
                store.auth_store().mode_and_revision(),
                state_to_check,
            )
        };
        let (output, state, next_deadline, bytes, auth_state, state_to_check) =
            if self.with_store(|store| store.is_slow_to_apply(entry)) {
                let mut next = self.with_store(Store::clone);
                self.memory.warn_unless_deletion_fits(next.memory_for_deletions_in(entry));
                let applied = apply(&mut next);
                let old = mem::replace(&mut *self.current.write(), next);
                // Dropping the old store is slow too, so it happens after the lock is released.
                drop(old);
                applied
            } else {
                apply(&mut self.current.write())
            };
        let ApplyOutput { answers, changes, records, kept, has_erased, expired, traced } = output;
        let revision = state.revision;
        self.bytes.store(bytes, Ordering::Relaxed);
        let changes_permissions = *self.auth_state.borrow() != auth_state;
        self.publish_auth_state(auth_state);
        // The spans end when this function returns, which is when their commands' changes are readable on this node.
        let _spans: Vec<_> =
            traced.iter().map(|command| trace::apply(&command.context, entry.position, command.revision)).collect();
        // Publish the store first, then the changes, then the revision: a reader that sees a revision finds its
        // changes, and a reader that sees a change finds it in the store.
        let changes = Arc::new(changes);
        if let Some(store) = state_to_check {
            *self.check.lock() = Some((entry.position.index, store));
            self.check_requested.notify_one();
        }
        self.change_cache.push(&changes);
        if *self.revision.borrow() != revision {
            self.revision.send_replace(revision);
        }
        if *self.next_deadline.borrow() != next_deadline {
            self.next_deadline.send_replace(next_deadline);
        }
        self.expired.fetch_add(expired as u64, Ordering::Relaxed);
        // The deletion of the empty key, which only records a revision, has no `before` and is not counted.
        let (puts, deletes) = changes.iter().fold((0, 0), |(puts, deletes), change| match change.after() {
            Some(_) => (puts + 1, deletes),
            None => (puts, deletes + u64::from(change.before.is_some())),
        });
        self.puts.fetch_add(puts, Ordering::Relaxed);
        self.deletes.fetch_add(deletes, Ordering::Relaxed);
        self.submit_versions(Submission { changes, records, kept, state })?;
        if has_erased {
            self.versions.load().purge_erased();
        }
        // After a crash, only a leader can tell this node that its last entries were committed. Until then the node
        // authorizes eventually consistent reads with the permissions on its disk, so permission changes must not stay
        // in the write buffer.
        if changes_permissions && guard!("access-flush") {
            self.versions.load().begin_flush();
        }
        Ok(answers)
    }

    fn may_block(&self, entry: &CommittedEntry) -> bool {
        // `apply` is slow if it must wait for the history's write queue, free the keys of a preceding mass deletion, or
        // process very many keys itself.
        self.versions.load().is_full()
            || self.change_cache.has_oversized_entry()
            || self.with_store(|store| store.is_slow_to_apply(entry))
    }

    fn extra_cost(&self, command: &[u8]) -> u32 {
        if !may_cost_extra(command) {
            return 0;
        }
        u32::try_from(self.with_store(|store| store.extra_cost(command))).unwrap_or(u32::MAX)
    }

    /// Returns an error reply: the key-value store has typed reads instead of opaque queries.
    fn query(&self, _query: Bytes) -> Result<Bytes, StorageError> {
        let revision = self.with_store(Store::revision).get();
        let reply = Some(Reply::Error(KvError::NoQueries.into()));
        Ok(v1::CommandReply { revision, reply }.encode_to_vec().into())
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.versions.load_full().flush()
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        Ok(applied_state(self.versions().checkpoint(&directory.join(SNAPSHOT_VERSIONS_DIRECTORY))?))
    }

    /// Reads are served from the old store until the new one is loaded, so both are in memory for a while.
    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        let _applying = self.applying.lock();
        let load = |copy: &VersionStore| load_store(copy, MemoryLimit::OFF);
        let (versions, store) = VersionStore::install(&self.path, &directory.join(SNAPSHOT_VERSIONS_DIRECTORY), load)?;
        *self.corruption.lock() = versions.corruption_flag();
        let (revision, next_deadline, bytes, auth_state) =
            (store.revision(), store.due(), store.bytes(), store.auth_store().mode_and_revision());
        self.has_history_rules.store(!store.history_rules().is_empty(), Ordering::Relaxed);
        let mut current = self.current.write();
        // Replace both under the lock, so that a read at a past revision finds the history that belongs to its store.
        let old_versions = self.versions.swap(Arc::new(versions));
        let old = mem::replace(&mut *current, store);
        drop(current);
        self.bytes.store(bytes, Ordering::Relaxed);
        self.replaced_bytes.store(0, Ordering::Relaxed);
        self.publish_auth_state(auth_state);
        // Removing the old history and freeing the old store are slow, so both happen after the lock is released.
        old_versions.retire();
        drop((old_versions, old));
        self.change_cache.reset(revision);
        self.revision.send_replace(revision);
        self.next_deadline.send_replace(next_deadline);
        Ok(())
    }
}

/// Verifies every record that [`KvStateMachine::save`] wrote to `directory`, also if an application's state machine
/// wraps the key-value store. The snapshot of any other state machine passes unchecked. Blocks.
pub(crate) fn verify_snapshot(directory: &Path) -> Result<(), StorageError> {
    let versions = directory.join(SNAPSHOT_VERSIONS_DIRECTORY);
    if is_versions_directory(&versions) { verify_checkpoint(&versions, &versions) } else { Ok(()) }
}

/// The applied state and the authentication mode of the store in the directory `path`, which stays unchanged. `None` if
/// there is no readable store. Blocks.
pub(crate) fn read_without_opening(path: &Path) -> Option<(AppliedState, AccessMode)> {
    let (state, record) = read_summary(path, RecordKey::Access(0))?;
    let mode = Store::restore(state.clone(), record.as_slice()).ok()?.auth_store().mode();
    Some((applied_state(state), mode))
}

fn applied_state(state: StoreState) -> AppliedState {
    let StoreState { position, store_time, membership, .. } = state;
    AppliedState { position, store_time: StoreTime(store_time), membership }
}

fn load_store(versions: &VersionStore, memory: MemoryLimit) -> Result<Store, StorageError> {
    let restored = Store::restore(versions.recovered().clone(), &versions.recovered_records()?);
    let mut store = restored.map_err(|violation| versions.contradiction(violation.to_string()))?;
    // Once memory is short, `memory_guard` only counts the remaining keys, for its error.
    let (memory_guard, mut restored_bytes) = (LoadMemoryGuard::new(memory), 0);
    versions.load(
        |version| memory_guard.admit(Store::bytes_of_key(version)),
        |version| {
            // The tree and the leases also take memory, and may be built only after all keys have been read.
            let bytes = Store::bytes_of_key(&version);
            if memory_guard.may_continue(restored_bytes, bytes) {
                restored_bytes += bytes;
                store.restore_key(version);
            }
        },
    )?;
    memory_guard.finish(versions.path())?;
    store.validate().map_err(|violation| versions.contradiction(violation.to_string()))?;
    Ok(store)
}

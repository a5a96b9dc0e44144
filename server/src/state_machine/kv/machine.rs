//! The key-value state machine: the store in memory, its history behind it.
//!
//! ```text
//! apply ──▶ Store, locked ──▶ answers
//!             └─────▶ changes, leases, sessions ──▶ VersionStore (written behind)
//! ```
//!
//! An entry changes the store in place, under a lock that readers take too: both need microseconds. A slow reader
//! clones the store instead. The clone is free, but later entries have to copy the shared nodes that they change. A
//! slow entry is applied to a clone as well, which then replaces the store.

use std::fmt;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use d_engine_common::without;
use d_engine_proto::v1::{self, AccessMode, command_reply::Reply};
use d_engine_proto::{LogIndex, Revision};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::{Notify, watch};

use super::apply::Effects;
use super::cost::may_cost_extra;
use super::error::KvError;
use super::past::PastRevision;
use super::recent::Recent;
use super::store::Store;
use crate::state_machine::{AppliedState, CommittedEntry, StateMachine, StoreTime, name};
use crate::storage::memory_limit::{LoadGuard, MemoryLimit};
use crate::storage::versions::{Change, Corruption, StoreState, Submission, VersionStore, is_history, verify_copy};
use crate::storage::{LogPosition, StorageError};
use crate::trace;

/// Name of the history in the directory of a snapshot.
pub(crate) const VERSIONS: &str = "versions";
/// Pause between two checks whether the history is still being read.
const CLOSING_PAUSE: Duration = Duration::from_millis(1);

/// The state machine of the product.
pub struct KvStateMachine {
    /// The store after the last entry applied. Wait for nothing else while it is locked.
    current: Arc<RwLock<Store>>,
    /// Held while an entry is applied: the store changes, and its followers hear of that, as one step.
    applying: Mutex<()>,
    /// Replaced together with `current`, before it.
    versions: ArcSwap<VersionStore>,
    /// Follows the count of `versions`. A reader that loaded those could become their last owner, and close RocksDB.
    replaced_bytes: AtomicU64,
    /// That of `versions`, for the same reason.
    corruption: Mutex<Corruption>,
    /// The directory of the history. `versions` may be in another one for the time being, after a snapshot was
    /// installed.
    path: PathBuf,
    /// The last changes of `current`.
    recent: Arc<Recent>,
    /// The limit within which the store was loaded.
    memory: MemoryLimit,
    /// The revision of `current`, for those who wait for it.
    revision: watch::Sender<Revision>,
    /// The next deadline in `current`, likewise.
    due: watch::Sender<Option<StoreTime>>,
    /// The size of `current`, which is asked for before every write.
    bytes: AtomicU64,
    /// The switch for users in `current`, and the revision of their rights.
    access: watch::Sender<(AccessMode, u64)>,
    /// Whether the switch is not off: asked before every write, too.
    has_users: AtomicBool,
    expired: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    /// The state that is to be compared with that of other members, until it is taken.
    check: Mutex<Option<(LogIndex, Arc<Store>)>>,
    check_asked: Notify,
}

/// Where a read at some revision is served from.
#[derive(Debug)]
pub enum ReadPoint {
    /// Memory.
    Current(Arc<Store>),
    /// Memory, and the history on disk.
    Past(PastRevision),
}

impl KvStateMachine {
    /// As [`open`](Self::open), under the name that programs use which bring their own storage.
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
}

#[doc(hidden)]
impl KvStateMachine {
    /// Loads the store from an open history.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    pub fn load(versions: VersionStore) -> Result<Self, StorageError> {
        Self::load_within(versions, MemoryLimit::OFF)
    }

    /// As [`load`](Self::load), but fails before memory runs out.
    pub(crate) fn load_within(versions: VersionStore, memory: MemoryLimit) -> Result<Self, StorageError> {
        let store = load_store(&versions, memory)?;
        let (revision, _) = watch::channel(store.revision());
        let (due, _) = watch::channel(store.due());
        let (access, _) = watch::channel(store.access().state());
        let has_users = AtomicBool::new(store.access().mode() != AccessMode::Off);
        let recent = Arc::new(Recent::after(store.revision()));
        let bytes = AtomicU64::new(store.bytes());
        let current = Arc::new(RwLock::new(store));
        let (applying, expired) = (Mutex::new(()), AtomicU64::new(0));
        let path = versions.path().to_owned();
        let corruption = Mutex::new(versions.corruption());
        let versions = ArcSwap::from_pointee(versions);
        let (check, check_asked) = (Mutex::default(), Notify::new());
        Ok(Self {
            current,
            applying,
            versions,
            replaced_bytes: AtomicU64::new(0),
            corruption,
            path,
            recent,
            memory,
            revision,
            due,
            bytes,
            access,
            has_users,
            expired,
            puts: AtomicU64::new(0),
            deletes: AtomicU64::new(0),
            check,
            check_asked,
        })
    }

    /// A copy of the current store, which later entries do not change. Drop it soon, since it keeps what it shows in
    /// memory.
    #[must_use]
    pub fn current(&self) -> Arc<Store> {
        Arc::new(self.current.read().clone())
    }

    /// Reads the current store under its lock. Only for what takes microseconds: no entry is applied meanwhile. `read`
    /// must not call this again.
    pub(crate) fn with_store<T>(&self, read: impl FnOnce(&Store) -> T) -> T {
        read(&self.current.read())
    }

    /// For a reader that may outlive this, under the rules of [`with_store`](Self::with_store).
    pub(crate) fn shared_store(&self) -> Weak<RwLock<Store>> {
        Arc::downgrade(&self.current)
    }

    /// Changes the store without a log entry. Nobody must read or watch it yet.
    pub(super) fn replace(&self, change: impl FnOnce(&mut Store) -> Submission) -> Result<StoreState, StorageError> {
        let _applying = self.applying.lock();
        let submission = change(&mut self.current.write());
        let state = submission.state.clone();
        self.submit_to_history(submission)?;
        Ok(state)
    }

    /// Where to read as of `revision`; 0 is the current one.
    ///
    /// # Errors
    /// [`KvError::Compacted`] or [`KvError::FutureRevision`].
    pub fn at(&self, revision: Revision) -> Result<ReadPoint, KvError> {
        let store = self.current();
        let (current, minimum) = (store.revision(), store.compacted());
        if revision == Revision(0) || revision == current {
            Ok(ReadPoint::Current(store))
        } else if revision > current {
            Err(KvError::FutureRevision { requested: revision, current })
        } else if revision < minimum {
            Err(KvError::Compacted { requested: revision, minimum })
        } else {
            // Taken after the store, so that the history is not older than that.
            let (versions, recent, current) = (self.history(), Arc::clone(&self.recent), Arc::clone(&self.current));
            Ok(ReadPoint::Past(PastRevision { revision, later: store, recent, versions, current }))
        }
    }

    /// The changes after `revision` that memory still holds: one vector for each log entry that changed a key, in the
    /// order of revisions. `None` if some of them are gone from memory; the history has those.
    #[must_use]
    pub fn changes_after(&self, revision: Revision) -> Option<Vec<Arc<Vec<Change>>>> {
        self.recent.after_revision(revision).map(unshared)
    }

    /// As [`changes_after`](Self::changes_after), but only as many entries as it takes to reach `bytes_max`, and at
    /// least one if there is one.
    #[must_use]
    pub fn changes_after_within(&self, revision: Revision, bytes_max: usize) -> Option<Vec<Arc<Vec<Change>>>> {
        self.shared_changes_after(revision, bytes_max).map(unshared)
    }

    /// As [`changes_after_within`](Self::changes_after_within), with [shared deletions](Change::shared_deletion).
    pub(crate) fn shared_changes_after(&self, revision: Revision, bytes_max: usize) -> Option<Vec<Arc<Vec<Change>>>> {
        self.recent.after_revision_within(revision, bytes_max.max(1))
    }

    /// Frees the keys that the last entry has deleted as soon as possible, if they are many. Otherwise that waits for the
    /// next change, which a node without memory may never admit. Does not block.
    pub(crate) fn free_deleted_keys(&self) {
        if let Some(changes) = self.recent.take_oversized() {
            self.versions.load().begin_flush();
            crate::work::spawn_blocking(move || drop(changes));
        }
    }

    /// Frees most recent changes if hardly any were added or read since the last call. Does not block.
    pub(crate) fn free_idle_changes(&self) {
        let idle = self.recent.take_idle();
        if !idle.is_empty() {
            crate::work::spawn_blocking(move || drop(idle));
        }
    }

    /// Where corruption of the current history is noted.
    pub(crate) fn corruption(&self) -> Corruption {
        self.corruption.lock().clone()
    }

    /// Whether a watch may read more of a large revision from the history. Measures the memory.
    pub(crate) fn has_memory_for_history(&self) -> bool {
        let deletion_bytes = self.with_store(Store::deletion_bytes);
        self.memory.measure().iter().all(|ram| ram.can_read_history(deletion_bytes))
    }

    /// Keeps fewer changes in memory, so that a short test exceeds the bound many times.
    #[cfg(test)]
    pub(crate) fn with_recent_bytes(self, bytes_max: usize) -> Self {
        Self { recent: Arc::new(Recent::after(self.with_store(Store::revision)).bounded(bytes_max)), ..self }
    }

    /// The history on disk, which lags behind. Do not keep it: a snapshot that is installed replaces it.
    #[must_use]
    pub fn history(&self) -> Arc<VersionStore> {
        self.versions.load_full()
    }

    /// Bytes in memory of all versions that were replaced or deleted since the start or the last installed snapshot.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes.load(Ordering::Relaxed)
    }

    fn submit_to_history(&self, submission: Submission) -> Result<(), StorageError> {
        let versions = self.versions.load();
        versions.submit(submission)?;
        self.replaced_bytes.store(versions.replaced_bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// Closes the history, once the reads of it that are under way have ended. What needs it is refused from then on;
    /// the store in memory can still be read. Blocks.
    pub(crate) fn close(&self) {
        let _applying = self.applying.lock();
        let closed = VersionStore::closed(self.versions.load().path());
        let versions = self.versions.swap(Arc::new(closed));
        if cfg!(simulation) {
            // Its only thread would wait for itself. The readers end with the runtime, before the next start.
            return;
        }
        // A history that a snapshot has replaced may still be read, too, and the next start needs its place.
        while Arc::strong_count(&versions) > 1 || versions.has_open_predecessor(&self.path) {
            std::thread::park_timeout(CLOSING_PAUSE);
        }
    }

    /// Follows the current revision: once it is seen here, [`current`](Self::current) shows it, and
    /// [`changes_after`](Self::changes_after) its changes.
    #[must_use]
    pub fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// When the next lease or session is due, as [`Store::due`] of the current store; costs next to nothing.
    #[must_use]
    pub fn due(&self) -> Option<StoreTime> {
        self.with_store(Store::due)
    }

    /// As [`Store::bytes`] of the current store; costs next to nothing.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether users are switched on, or rehearsed; costs next to nothing.
    pub(crate) fn has_users(&self) -> bool {
        self.has_users.load(Ordering::Relaxed)
    }

    /// Changes whenever somebody may have got or lost a right.
    pub(crate) fn access_changes(&self) -> watch::Receiver<(AccessMode, u64)> {
        self.access.subscribe()
    }

    fn publish_access(&self, state: (AccessMode, u64)) {
        if *self.access.borrow() != state {
            self.has_users.store(state.0 != AccessMode::Off, Ordering::Relaxed);
            self.access.send_replace(state);
        }
    }

    /// How many leases and sessions came to their deadline since the node started, those of replayed entries included.
    #[must_use]
    pub fn expired(&self) -> u64 {
        self.expired.load(Ordering::Relaxed)
    }

    /// How many keys were put and how many deleted since the node started, those of replayed entries included.
    pub(crate) fn changed_keys(&self) -> (u64, u64) {
        (self.puts.load(Ordering::Relaxed), self.deletes.load(Ordering::Relaxed))
    }

    /// Follows the error because of which nothing more can be written to the history; `None` while there is none. Ends
    /// when a snapshot is installed: another call follows the history that it brings.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<StorageError>> {
        self.versions.load().failure()
    }

    /// Waits for an entry after which members compare their states, and takes the state after it, the latest if there
    /// are several.
    pub async fn next_check(&self) -> (LogIndex, Arc<Store>) {
        loop {
            if let Some(check) = self.check.lock().take() {
                return check;
            }
            self.check_asked.notified().await;
        }
    }

    /// Follows [`due`](Self::due). What was due before that is gone from [`current`](Self::current).
    #[must_use]
    pub fn due_changes(&self) -> watch::Receiver<Option<StoreTime>> {
        self.due.subscribe()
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
        name::KEY_VALUE
    }

    fn applied(&self) -> AppliedState {
        name::note_store_was_asked();
        applied_state(self.with_store(|store| store.state().clone()))
    }

    fn durable(&self) -> Option<LogPosition> {
        self.versions.load().durable()
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let _applying = self.applying.lock();
        let apply = |store: &mut Store| {
            let effects = store.apply(entry);
            #[cfg(simulation)]
            store.inspect(entry, &effects);
            let checked = (store.checked() == Some(entry.position.index)).then(|| Arc::new(store.clone()));
            (effects, store.state().clone(), store.due(), store.bytes(), store.access().state(), checked)
        };
        let (effects, state, due, bytes, access, checked) = if self.with_store(|store| store.takes_long(entry)) {
            let mut next = self.with_store(Store::clone);
            self.memory.warn_unless_deletion_fits(next.deletion_bytes_of(entry));
            let applied = apply(&mut next);
            let old = mem::replace(&mut *self.current.write(), next);
            // After the lock is released: this takes long, too.
            drop(old);
            applied
        } else {
            apply(&mut self.current.write())
        };
        let Effects { answers, changes, records, expired, traced } = effects;
        let revision = state.revision;
        self.bytes.store(bytes, Ordering::Relaxed);
        let changes_access = *self.access.borrow() != access;
        self.publish_access(access);
        // The spans end when this returns: then the changes of their commands can be read here.
        let _spans: Vec<_> =
            traced.iter().map(|command| trace::apply(&command.context, entry.position, command.revision)).collect();
        // Published after the store, and in this order: a reader that sees a revision finds its changes, and one that
        // sees a change can read it.
        let changes = Arc::new(changes);
        if let Some(store) = checked {
            *self.check.lock() = Some((entry.position.index, store));
            self.check_asked.notify_one();
        }
        self.recent.push(&changes);
        if *self.revision.borrow() != revision {
            self.revision.send_replace(revision);
        }
        if *self.due.borrow() != due {
            self.due.send_replace(due);
        }
        self.expired.fetch_add(expired as u64, Ordering::Relaxed);
        // The deletion that uses up revision 1 for etcd's clients removes no key.
        let (puts, deletes) = changes.iter().fold((0, 0), |(puts, deletes), change| match change.after() {
            Some(_) => (puts + 1, deletes),
            None => (puts, deletes + u64::from(change.before.is_some())),
        });
        self.puts.fetch_add(puts, Ordering::Relaxed);
        self.deletes.fetch_add(deletes, Ordering::Relaxed);
        self.submit_to_history(Submission { changes, records, state })?;
        // After a crash, only a leader can tell this node that its last entries were committed. Until then it serves
        // eventual reads by the permissions on its disk, so those must not be left to gather in memory.
        if changes_access && !without!("access-flush") {
            self.versions.load().begin_flush();
        }
        Ok(answers)
    }

    fn may_block(&self, entry: &CommittedEntry) -> bool {
        self.versions.load().is_full() || self.recent.is_overfull() || self.with_store(|store| store.takes_long(entry))
    }

    fn extra_cost(&self, command: &[u8]) -> u32 {
        if !may_cost_extra(command) {
            return 0;
        }
        u32::try_from(self.with_store(|store| store.extra_cost(command))).unwrap_or(u32::MAX)
    }

    /// The key-value store has typed reads of its own; an opaque query is answered with an error.
    fn query(&self, _query: Bytes) -> Result<Bytes, StorageError> {
        let revision = self.with_store(Store::revision).get();
        let reply = Some(Reply::Error(KvError::NoQueries.into()));
        Ok(v1::CommandReply { revision, reply }.encode_to_vec().into())
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.versions.load_full().flush()
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        Ok(applied_state(self.history().checkpoint(&directory.join(VERSIONS))?))
    }

    /// Reads are answered from the old store until the new one is loaded, so memory holds both for a while.
    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        let _applying = self.applying.lock();
        let load = |copy: &VersionStore| load_store(copy, MemoryLimit::OFF);
        let (versions, store) = VersionStore::install_validated(&self.path, &directory.join(VERSIONS), load)?;
        *self.corruption.lock() = versions.corruption();
        let (revision, due, bytes, access) = (store.revision(), store.due(), store.bytes(), store.access().state());
        let mut current = self.current.write();
        // Replaced together: a reader that looks for the past of a store finds the history that belongs to it.
        let old_versions = self.versions.swap(Arc::new(versions));
        let old = mem::replace(&mut *current, store);
        drop(current);
        self.bytes.store(bytes, Ordering::Relaxed);
        self.replaced_bytes.store(0, Ordering::Relaxed);
        self.publish_access(access);
        // After the lock is released: this takes long.
        old_versions.retire();
        drop((old_versions, old));
        self.recent.start_over(revision);
        self.revision.send_replace(revision);
        self.due.send_replace(due);
        Ok(())
    }
}

/// Verifies every record that [`KvStateMachine::save`] wrote to `directory`, also as part of an application's state
/// machine. Accepts the files of any other state machine. Blocks.
pub(crate) fn verify_snapshot(directory: &Path) -> Result<(), StorageError> {
    let history = directory.join(VERSIONS);
    if is_history(&history) { verify_copy(&history, &history) } else { Ok(()) }
}

fn unshared(mut entries: Vec<Arc<Vec<Change>>>) -> Vec<Arc<Vec<Change>>> {
    for changes in entries.iter_mut().filter(|changes| changes.iter().any(|change| change.after().is_none())) {
        *changes = Arc::new(changes.iter().map(Change::unshared).collect());
    }
    entries
}

fn applied_state(state: StoreState) -> AppliedState {
    let StoreState { position, store_time, membership, .. } = state;
    AppliedState { position, store_time: StoreTime(store_time), membership }
}

/// Reads a whole store into memory.
fn load_store(versions: &VersionStore, memory: MemoryLimit) -> Result<Store, StorageError> {
    let restored = Store::restore(versions.recovered().clone(), &versions.recovered_records()?);
    let mut store = restored.map_err(|violation| versions.contradiction(violation.to_string()))?;
    let (guard, mut restored_bytes) = (LoadGuard::new(memory), 0);
    versions.load(
        |version| guard.admit(Store::bytes_of_key(version)),
        |version| {
            // The tree and the leases take memory, too, and may be built after all keys have been read.
            let bytes = Store::bytes_of_key(&version);
            if guard.has_room(restored_bytes, bytes) {
                restored_bytes += bytes;
                store.restore_key(version);
            }
        },
    )?;
    guard.finish(versions.path())?;
    store.validate().map_err(|violation| versions.contradiction(violation.to_string()))?;
    Ok(store)
}

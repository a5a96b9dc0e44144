//! Adapts an application's typed, in-memory state machine (a [`Machine`]) to the [`StateMachine`] trait. The adapter
//! tracks the applied position, the membership, the agreed version of the state machine, and the client sessions.
//!
//! The adapter has no files. A node that starts restores its latest snapshot and replays the log.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use d_engine_common::guard;
use d_engine_proto::v1;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::watch;

use super::format::{self, DecodedRequest, METADATA_FILE, Reply, SESSION_TTL_MS, STATE_FILE, SnapshotMetadata};
use super::{Context, Machine, MachineVersions, codec};
use crate::state_machine::kv::{KvError, SessionTable};
use crate::state_machine::{AppliedState, CommittedEntry, EntryContent, StateDigest, StateMachine, StoreTime, name};
use crate::storage::{LogPosition, StorageError, io_error};

const FILE_BUFFER_BYTES: usize = 256 << 10;

pub(crate) struct MachineAdapter<M> {
    /// This lock is taken before `machine`, and held throughout `apply`, `restore`, and a `save` that does not clone
    /// the state. While a snapshot is saved, `apply` therefore waits on this lock. If it waited for the write lock of
    /// `machine` instead, it would block new readers.
    sessions: Mutex<Sessions>,
    /// `None` after a change has failed or panicked: a half-changed state is never read or saved.
    machine: RwLock<Option<M>>,
    /// The [`Machine::VERSION`] that the cluster has agreed on. It has its own lock, because a peer handshake must not
    /// wait for the application.
    agreed_version: Mutex<u32>,
    /// Readers that find `machine` locked wait for this value to change, so it is sent only after `machine` is
    /// unlocked.
    applied: watch::Sender<AppliedState>,
}

#[derive(Default)]
struct Sessions {
    table: SessionTable,
    last_id: u64,
}

impl<M: Machine> MachineAdapter<M> {
    pub(crate) fn new(machine: M) -> Self {
        const { assert!(!name::is_reserved(M::NAME), "Machine::NAME must not be empty, \"custom\" or \"d-engine-kv\"") };
        let (machine, applied) = (RwLock::new(Some(machine)), watch::Sender::default());
        Self { sessions: Mutex::default(), machine, agreed_version: Mutex::default(), applied }
    }

    /// Reads the state between two entries, without blocking the thread. Never returns once `apply` or `restore` has
    /// failed or panicked.
    pub(crate) async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> T {
        let mut read = Some(read);
        self.wait_for(move |machine| read.take().map(|read| read(machine))).await
    }

    /// Evaluates `condition` now and after later entries, until it returns `Some`.
    pub(crate) async fn wait_for<T>(&self, mut condition: impl FnMut(&M) -> Option<T>) -> T {
        // Use `try_read`, and retry after the next entry. An async lock would be granted to a waiting task, and would
        // stall `apply` while that task's runtime is blocked.
        let mut applied = self.subscribe();
        loop {
            if let Some(found) = self.machine.try_read().and_then(|machine| condition(machine.as_ref()?)) {
                return found;
            }
            let _ = applied.changed().await;
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<AppliedState> {
        self.applied.subscribe()
    }

    pub(crate) async fn until_applied(&self, index: u64) {
        let has_reached_index =
            |applied: &AppliedState| applied.position.is_some_and(|position| position.index.get() >= index);
        let _ = self.applied.subscribe().wait_for(has_reached_index).await;
    }

    /// Takes the machine out of its slot, and puts it back only if `change` succeeds, so that an error or a panic
    /// leaves `None`.
    fn modify_state<T>(&self, change: impl FnOnce(&mut M) -> Result<T, StorageError>) -> Result<T, StorageError> {
        let mut slot = self.machine.write();
        let mut machine = slot.take().ok_or_else(StorageError::node_stopped)?;
        let changed = change(&mut machine)?;
        *slot = Some(machine);
        Ok(changed)
    }

    fn apply_commands(
        &self,
        sessions: &mut Sessions,
        position: LogPosition,
        time: StoreTime,
        commands: &[Bytes],
    ) -> Result<Vec<Bytes>, StorageError> {
        let (term, index, version) = (position.term.get(), position.index.get(), *self.agreed_version.lock());
        let mut context = Context { time, version, term, index };
        let requests = commands.iter().map(format::decode_request::<M>).collect::<io::Result<Vec<_>>>();
        let requests =
            requests.map_err(|error| undecodable::<M>(&format!("a command in log entry {index}"), &error))?;
        let replies: Vec<_> = self.modify_state(|machine| {
            let apply = |request| match request {
                DecodedRequest::OpenSession => sessions.open(time),
                DecodedRequest::AgreeOnVersion(version) => {
                    if version > context.version {
                        tracing::info!(version, index, "the cluster has agreed on a new version of the machine");
                        context.version = version;
                    }
                    *self.agreed_version.lock() = context.version;
                    Ok(Reply::default())
                }
                DecodedRequest::Apply { call, hash, command } => sessions.apply(machine, call, hash, command, &context),
            };
            Ok(requests.into_iter().map(apply).collect())
        })?;
        sessions.table.clear_dirty_sessions();
        let to_failed_reply =
            |error: KvError| Reply::failed(v1::ErrorDetail::of(error.code(), error.outcome()), error.to_string());
        Ok(replies
            .into_iter()
            .map(|reply| Reply { index, ..reply.unwrap_or_else(to_failed_reply) }.encode_to_vec().into())
            .collect())
    }
}

impl Sessions {
    fn open(&mut self, time: StoreTime) -> Result<Reply, KvError> {
        self.last_id += 1;
        self.table.open(self.last_id, SESSION_TTL_MS, time)?;
        Ok(Reply { session: self.last_id, ..Reply::default() })
    }

    /// Applies a command, or returns the cached response if it is a retry.
    fn apply<M: Machine>(
        &mut self,
        machine: &mut M,
        call: v1::SessionCall,
        hash: u64,
        command: M::Command,
        context: &Context,
    ) -> Result<Reply, KvError> {
        let response = self.table.apply_once(call, hash, context.time, || {
            let encoded = codec::encode(&machine.apply(command, context));
            // If encoding fails, the state is still intact, so the node continues. The empty response tells the client
            // of the failure.
            encoded.inspect_err(|error| tracing::error!(%error, "cannot encode a response")).unwrap_or_default().into()
        })?;
        Ok(Reply { response, ..Reply::default() })
    }
}

impl<M: Machine> StateMachine for MachineAdapter<M> {
    fn state_machine_name(&self) -> &'static str {
        M::NAME
    }

    fn applied(&self) -> AppliedState {
        self.applied.borrow().clone()
    }

    /// Nothing is durable here, so the log is purged only up to the latest snapshot.
    fn durable(&self) -> Option<LogPosition> {
        None
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        let mut sessions = self.sessions.lock();
        let mut applied = AppliedState { position: Some(entry.position), ..self.applied() };
        let mut replies = Vec::new();
        match &entry.content {
            EntryContent::Blank => {}
            EntryContent::Membership(membership) => applied.membership = Some((entry.position, membership.clone())),
            EntryContent::Commands { store_time, commands } => {
                applied.store_time = *store_time;
                replies = self.apply_commands(&mut sessions, entry.position, *store_time, commands)?;
            }
        }
        self.applied.send_replace(applied);
        Ok(replies)
    }

    /// Any entry may have to wait for the application's code: for a read, a snapshot, or its own commands.
    fn may_block(&self, _entry: &CommittedEntry) -> bool {
        true
    }

    /// Unused: the application reads its state through closures, with [`MachineAdapter::read`].
    fn query(&self, _query: Bytes) -> Result<Bytes, StorageError> {
        Ok(Bytes::new())
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        let sessions = self.sessions.lock();
        let applied = self.applied();
        let (membership_position, membership) = applied.membership.clone().unzip();
        let metadata = SnapshotMetadata {
            position: applied.position.map(Into::into),
            store_time_ns: applied.store_time.as_nanos(),
            membership_position: membership_position.map(Into::into),
            membership: membership.unwrap_or_default(),
            last_session: sessions.last_id,
            sessions: sessions.table.records().filter(|_| guard!("snapshot-sessions")).collect(),
            version: *self.agreed_version.lock(),
        };
        let (metadata_file, state_file) = (directory.join(METADATA_FILE), directory.join(STATE_FILE));
        let save_error = |error| failure::<M>(format!("Machine::save failed: {error}"));
        let write_error = |error| io_error("write", &state_file, &error);
        let locked = self.machine.read();
        let machine = locked.as_ref().ok_or_else(StorageError::node_stopped)?;
        if let Some(copy) = machine.clone_for_snapshot() {
            drop((locked, sessions));
            let mut file = BufWriter::with_capacity(FILE_BUFFER_BYTES, File::create(&state_file).map_err(write_error)?);
            codec::with_deep_stack(|| copy.save(&mut file)).map_err(save_error)?;
            file.flush().map_err(write_error)?;
        } else {
            // Save into memory first, so that commands do not wait for the disk.
            let mut state = Vec::new();
            codec::with_deep_stack(|| machine.save(&mut state)).map_err(save_error)?;
            drop((locked, sessions));
            fs::write(&state_file, state).map_err(write_error)?;
        }
        fs::write(&metadata_file, metadata.to_bytes()).map_err(|error| io_error("write", &metadata_file, &error))?;
        Ok(applied)
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        let invalid = |error: io::Error| undecodable::<M>("the snapshot", &error);
        let (metadata_file, state_file) = (directory.join(METADATA_FILE), directory.join(STATE_FILE));
        let encoded = match fs::read(&metadata_file) {
            // The snapshot's files were verified, so a snapshot without this file must come from another kind of state
            // machine. `decode` reports that for empty input.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| io_error("read", &metadata_file, &error))?,
        };
        let metadata: SnapshotMetadata = format::decode(&encoded.into()).map_err(invalid)?;
        format::check_version_supported::<M>(metadata.version).map_err(invalid)?;
        let table = SessionTable::restore(metadata.sessions).map_err(io::Error::other).map_err(invalid)?;
        let state = File::open(&state_file).map_err(|error| io_error("read", &state_file, &error))?;

        let mut sessions = self.sessions.lock();
        self.modify_state(|machine| {
            codec::with_deep_stack(|| machine.restore(&mut BufReader::new(state))).map_err(invalid)
        })?;
        *sessions = Sessions { table, last_id: metadata.last_session };
        *self.agreed_version.lock() = metadata.version;
        self.applied.send_replace(AppliedState {
            position: metadata.position.map(Into::into),
            store_time: StoreTime::from_nanos(metadata.store_time_ns),
            membership: metadata.membership_position.map(|position| (position.into(), metadata.membership)),
        });
        Ok(())
    }

    fn state_digest(&self) -> Option<StateDigest> {
        let digest = self.machine.read().as_ref()?.digest()?;
        // Members compare their hashes only if `digest.version`, the version of the hash function, is equal. A field
        // that a newer application adds changes the hash even while the field is empty, so mix in `M::VERSION`.
        //
        // Its bits are reversed, because raising both versions could otherwise leave the XOR unchanged, as in
        // `1 ^ 1 == 2 ^ 2`. An `M::VERSION` of 0 changes nothing.
        Some(StateDigest { version: digest.version ^ M::VERSION.reverse_bits(), ..digest })
    }

    fn machine_versions(&self) -> MachineVersions {
        MachineVersions { supported: M::VERSION, agreed: *self.agreed_version.lock() }
    }
}

/// The error for data that this version of the application cannot decode. It is not [`StorageError::Corrupt`], whose
/// message advises replacing the data.
fn undecodable<M: Machine>(what: &str, error: &io::Error) -> StorageError {
    failure::<M>(format!("cannot decode {what}: {error}; keep the data, and run a version of the application that can"))
}

fn failure<M: Machine>(message: String) -> StorageError {
    StorageError::Io { action: "state machine", path: M::NAME.into(), message }
}

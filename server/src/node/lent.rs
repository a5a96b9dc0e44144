//! The only way from a node into its storage engine and its state machine, which may be the application's code.
//!
//! An application may keep a watch, a client or an unfinished request for as long as it likes, and each of them keeps
//! the node's memory. None of them keeps a file open: they reach both parts through a [`Lent`], which is taken back.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use d_engine_proto::LogIndex;
use parking_lot::RwLock;

use super::NodeError;
use crate::consensus::StartError;
use crate::state_machine::{AppliedState, CommittedEntry, MachineVersions, StateDigest, StateMachine};
use crate::storage::{Durability, LogPosition, LogRecord, StorageEngine, StorageError, StorageOperation, StorageState};

/// Stands for a part of the node until that is taken back. It has the only reference, unless the application has one.
pub(super) struct Lent<T: ?Sized> {
    /// Calls never wait for this lock: while a hung call delays `take_back`, they would block the runtime.
    part: RwLock<Option<Arc<T>>>,
    cause: Cause,
    /// The failure that may have left the part half changed.
    broken: OnceLock<StorageError>,
}

/// The first corruption, failed change of the state, or panic that could not be returned as an error.
#[derive(Clone, Default)]
pub(super) struct Cause(Arc<OnceLock<StorageError>>);

impl Cause {
    /// The cause in place of a failure of openraft, which passes on only its text, or of the task that it has ended.
    pub(super) fn explain(&self, failure: NodeError) -> NodeError {
        match (failure, self.0.get()) {
            (NodeError::Consensus(StartError::Raft(_)), Some(cause))
            | (
                NodeError::Consensus(StartError::Panicked { .. }) | NodeError::Panicked { .. },
                Some(cause @ StorageError::Panicked { .. }),
            ) => StartError::Storage(cause.clone().into()).into(),
            (failure, _) => failure,
        }
    }
}

impl<T: ?Sized> Lent<T> {
    pub(super) fn new(part: Arc<T>, cause: &Cause) -> Arc<Self> {
        Arc::new(Self { part: RwLock::new(Some(part)), cause: cause.clone(), broken: OnceLock::new() })
    }

    /// Rejects all further calls, and drops the part once the calls under way have ended. Blocks.
    pub(super) fn take_back(&self) -> Result<(), StorageError> {
        let part = self.part.write().take();
        catch("Drop::drop", || drop(part))
    }

    fn with<R>(
        &self,
        method: &'static str,
        call: impl FnOnce(&T) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        let part = self.part.try_read();
        let part = part.as_ref().and_then(|part| part.as_deref()).ok_or_else(StorageError::stopped)?;
        catch(method, || call(part))?.inspect_err(|error| {
            if matches!(error, StorageError::Corrupt { .. }) {
                self.cause.0.get_or_init(|| error.clone());
            }
        })
    }

    /// As [`with`](Self::with), for a method that changes the state.
    fn change<R>(
        &self,
        method: &'static str,
        call: impl FnOnce(&T) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        // Recorded under the lock, so that `flush_and_take_back` sees it.
        self.with(method, |part| {
            catch(method, || call(part)).flatten().inspect_err(|error| {
                self.broken.get_or_init(|| error.clone());
                self.cause.0.get_or_init(|| error.clone());
            })
        })
    }

    /// As [`with`](Self::with), for a method that cannot return an error. Its panic ends the calling task.
    fn ask<R: Default>(&self, method: &'static str, call: impl FnOnce(&T) -> R) -> R {
        let part = self.part.try_read();
        let Some(part) = part.as_ref().and_then(|part| part.as_deref()) else { return R::default() };
        catch_unwind(AssertUnwindSafe(|| call(part))).unwrap_or_else(|panic| {
            self.cause.0.get_or_init(|| panicked(method, &*panic));
            resume_unwind(panic)
        })
    }
}

impl Lent<dyn StateMachine> {
    /// As [`take_back`](Self::take_back), with a flush after the last call. A half-applied entry is never flushed.
    pub(super) fn flush_and_take_back(&self) -> Result<(), StorageError> {
        let Some(machine) = self.part.write().take() else { return Ok(()) };
        let flushed = match self.broken.get() {
            Some(error) => Err(error.clone()),
            None => catch("StateMachine::flush", || machine.flush()).flatten(),
        };
        flushed.and(catch("Drop::drop", || drop(machine)))
    }
}

fn catch<R>(method: &'static str, call: impl FnOnce() -> R) -> Result<R, StorageError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| panicked(method, &*panic))
}

fn panicked(method: &'static str, panic: &(dyn Any + Send)) -> StorageError {
    let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    StorageError::Panicked { method, message: message.unwrap_or("no message").to_owned() }
}

impl StorageEngine for Lent<dyn StorageEngine> {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.with("StorageEngine::state", |engine| engine.state())
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.with("StorageEngine::read", |engine| engine.read(start, end, bytes_max))
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.with("StorageEngine::write", |engine| engine.write(operations, durability))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.with("StorageEngine::sync", |engine| engine.sync())
    }
}

impl StateMachine for Lent<dyn StateMachine> {
    fn state_machine_name(&self) -> &'static str {
        self.ask("StateMachine::state_machine_name", |machine| machine.state_machine_name())
    }

    fn applied(&self) -> AppliedState {
        self.ask("StateMachine::applied", |machine| machine.applied())
    }

    fn machine_versions(&self) -> MachineVersions {
        self.ask("StateMachine::machine_versions", |machine| machine.machine_versions())
    }

    fn durable(&self) -> Option<LogPosition> {
        self.ask("StateMachine::durable", |machine| machine.durable())
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        self.change("StateMachine::apply", |machine| machine.apply(entry))
    }

    fn may_block(&self, entry: &CommittedEntry) -> bool {
        self.ask("StateMachine::may_block", |machine| machine.may_block(entry))
    }

    /// Its panic reaches only the caller that proposes the command, so it is not the cause of a later failure.
    fn extra_cost(&self, command: &[u8]) -> u32 {
        self.part.try_read().and_then(|machine| Some(machine.as_ref()?.extra_cost(command))).unwrap_or(0)
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        self.with("StateMachine::query", |machine| machine.query(query))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.with("StateMachine::flush", |machine| {
            self.broken.get().map_or_else(|| machine.flush(), |error| Err(error.clone()))
        })
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        self.with("StateMachine::save", |machine| {
            let saved = machine.save(directory)?;
            self.broken.get().map_or(Ok(saved), |error| Err(error.clone()))
        })
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        self.change("StateMachine::restore", |machine| machine.restore(directory))
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.ask("StateMachine::state_digest", |machine| machine.state_digest())
    }
}

//! Revocable proxies for a node's storage engine and state machine. Every call into these two components, which may be
//! the application's code, passes through a proxy.
//!
//! An application may keep a watch, a client or an unfinished request for as long as it likes, and each of them keeps
//! the node's memory alive. None of them keeps a file open: they reach both components through a [`RevocableProxy`],
//! which the node revokes when it stops.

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

/// A proxy for a component of the node, until it is revoked. The proxy holds the only reference to the component,
/// unless the application has kept a reference.
pub(super) struct RevocableProxy<T: ?Sized> {
    /// `None` once revoked. Each call holds the read lock, and `revoke` takes the write lock. A call fails instead of
    /// waiting for the lock: while a hung call delays `revoke`, waiting calls would block the async runtime.
    component: RwLock<Option<Arc<T>>>,
    root_cause: RootCause,
    /// The first failure of `apply` or `restore`. The state may be half changed after it, so it must not be flushed or
    /// saved.
    mutation_error: OnceLock<StorageError>,
}

/// The first serious failure in either component: corrupt data, a failed change of the state, or a panic in a method
/// that cannot return an error. Both proxies and the node share it.
#[derive(Clone, Default)]
pub(super) struct RootCause(Arc<OnceLock<StorageError>>);

impl RootCause {
    /// Returns the root cause in place of `failure`, if `failure` is only its consequence. That is either an openraft
    /// error, which keeps only the text of a storage error, or the panic of a task that the root cause has ended.
    pub(super) fn replace_secondary_error(&self, failure: NodeError) -> NodeError {
        let Some(cause) = self.0.get() else { return failure };
        let is_openraft_error = matches!(failure, NodeError::Consensus(StartError::Raft(_)));
        let is_task_panic =
            matches!(failure, NodeError::Consensus(StartError::Panicked { .. }) | NodeError::Panicked { .. });
        let cause_is_panic = matches!(cause, StorageError::Panicked { .. });
        let is_consequence = is_openraft_error || (is_task_panic && cause_is_panic);
        if is_consequence { StartError::Storage(cause.clone().into()).into() } else { failure }
    }
}

impl<T: ?Sized> RevocableProxy<T> {
    pub(super) fn new(component: Arc<T>, root_cause: &RootCause) -> Arc<Self> {
        Arc::new(Self {
            component: RwLock::new(Some(component)),
            root_cause: root_cause.clone(),
            mutation_error: OnceLock::new(),
        })
    }

    /// Rejects all further calls, and drops the component once the calls in progress have returned. Blocks.
    pub(super) fn revoke(&self) -> Result<(), StorageError> {
        let component = self.component.write().take();
        catch_panic("Drop::drop", || drop(component))
    }

    /// Calls `method` of the component, unless it is revoked. Turns a panic into an error, and records corruption as
    /// the root cause.
    fn with_component<R>(
        &self,
        method: &'static str,
        call: impl FnOnce(&T) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        let component = self.component.try_read();
        let component =
            component.as_ref().and_then(|component| component.as_deref()).ok_or_else(StorageError::node_stopped)?;
        catch_panic(method, || call(component))?.inspect_err(|error| {
            if matches!(error, StorageError::Corrupt { .. }) {
                self.root_cause.0.get_or_init(|| error.clone());
            }
        })
    }

    /// As [`with_component`](Self::with_component), for a method that changes the state.
    fn with_mutation<R>(
        &self,
        method: &'static str,
        call: impl FnOnce(&T) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        // A failure is recorded in `mutation_error` while the read lock is still held, so that `flush_and_revoke` sees
        // it.
        self.with_component(method, |component| {
            catch_panic(method, || call(component)).flatten().inspect_err(|error| {
                self.mutation_error.get_or_init(|| error.clone());
                self.root_cause.0.get_or_init(|| error.clone());
            })
        })
    }

    /// As [`with_component`](Self::with_component), for a method that cannot return an error. Its panic ends the
    /// calling task. Returns the default value once the component is revoked.
    fn with_infallible<R: Default>(&self, method: &'static str, call: impl FnOnce(&T) -> R) -> R {
        let component = self.component.try_read();
        let Some(component) = component.as_ref().and_then(|component| component.as_deref()) else {
            return R::default();
        };
        catch_unwind(AssertUnwindSafe(|| call(component))).unwrap_or_else(|panic| {
            self.root_cause.0.get_or_init(|| panic_error(method, &*panic));
            resume_unwind(panic)
        })
    }
}

impl RevocableProxy<dyn StateMachine> {
    /// As [`revoke`](Self::revoke), with a flush after the last call. A half-applied entry is never flushed.
    pub(super) fn flush_and_revoke(&self) -> Result<(), StorageError> {
        let Some(machine) = self.component.write().take() else { return Ok(()) };
        let flushed = match self.mutation_error.get() {
            Some(error) => Err(error.clone()),
            None => catch_panic("StateMachine::flush", || machine.flush()).flatten(),
        };
        flushed.and(catch_panic("Drop::drop", || drop(machine)))
    }
}

/// Runs `call`, and turns its panic into an error that names `method`.
fn catch_panic<R>(method: &'static str, call: impl FnOnce() -> R) -> Result<R, StorageError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| panic_error(method, &*panic))
}

fn panic_error(method: &'static str, panic: &(dyn Any + Send)) -> StorageError {
    let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    StorageError::Panicked { method, message: message.unwrap_or("no message").to_owned() }
}

impl StorageEngine for RevocableProxy<dyn StorageEngine> {
    fn state(&self) -> Result<StorageState, StorageError> {
        self.with_component("StorageEngine::state", |engine| engine.state())
    }

    fn read(&self, start: LogIndex, end: LogIndex, bytes_max: usize) -> Result<Vec<LogRecord>, StorageError> {
        self.with_component("StorageEngine::read", |engine| engine.read(start, end, bytes_max))
    }

    fn write(&self, operations: &[StorageOperation], durability: Durability) -> Result<(), StorageError> {
        self.with_component("StorageEngine::write", |engine| engine.write(operations, durability))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.with_component("StorageEngine::sync", |engine| engine.sync())
    }

    fn seal(&self) -> Result<(), StorageError> {
        self.with_component("StorageEngine::seal", |engine| engine.seal())
    }
}

impl StateMachine for RevocableProxy<dyn StateMachine> {
    fn state_machine_name(&self) -> &'static str {
        self.with_infallible("StateMachine::state_machine_name", |machine| machine.state_machine_name())
    }

    fn applied(&self) -> AppliedState {
        self.with_infallible("StateMachine::applied", |machine| machine.applied())
    }

    fn machine_versions(&self) -> MachineVersions {
        self.with_infallible("StateMachine::machine_versions", |machine| machine.machine_versions())
    }

    fn durable(&self) -> Option<LogPosition> {
        self.with_infallible("StateMachine::durable", |machine| machine.durable())
    }

    fn apply(&self, entry: &CommittedEntry) -> Result<Vec<Bytes>, StorageError> {
        self.with_mutation("StateMachine::apply", |machine| machine.apply(entry))
    }

    fn may_block(&self, entry: &CommittedEntry) -> bool {
        self.with_infallible("StateMachine::may_block", |machine| machine.may_block(entry))
    }

    /// Bypasses `with_infallible`, so that a panic is not recorded as the root cause: it reaches only the caller that
    /// proposes the command, and causes no later failure.
    fn extra_cost(&self, command: &[u8]) -> u32 {
        self.component.try_read().and_then(|machine| Some(machine.as_ref()?.extra_cost(command))).unwrap_or(0)
    }

    fn query(&self, query: Bytes) -> Result<Bytes, StorageError> {
        self.with_component("StateMachine::query", |machine| machine.query(query))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.with_component("StateMachine::flush", |machine| {
            self.mutation_error.get().map_or_else(|| machine.flush(), |error| Err(error.clone()))
        })
    }

    fn save(&self, directory: &Path) -> Result<AppliedState, StorageError> {
        self.with_component("StateMachine::save", |machine| {
            // `mutation_error` is checked after the save, because a concurrent `apply` may fail halfway while the state
            // is saved.
            let saved = machine.save(directory)?;
            self.mutation_error.get().map_or(Ok(saved), |error| Err(error.clone()))
        })
    }

    fn restore(&self, directory: &Path) -> Result<(), StorageError> {
        self.with_mutation("StateMachine::restore", |machine| machine.restore(directory))
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.with_infallible("StateMachine::state_digest", |machine| machine.state_digest())
    }
}

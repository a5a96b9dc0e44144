//! Handles of open resources: a watch, a lease that is kept alive, a lock, a leadership, a cache, a registration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine_bridge::{ClientCore, ForkGuard, codes};
use d_engine_client::{Cache, CacheState, ErrorKind, HoldState, LossReason, RegistrationState};
use pyo3::prelude::*;
use pyo3::types::PyList;

use crate::answers::{self, error};
use crate::input::Data;

/// An open resource. Unless it is adopted, it ends with the last Python reference, without waiting for the servers.
#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Handle {
    core: ForkGuard<Arc<ClientCore>>,
    number: u64,
    is_adopted: AtomicBool,
}

impl Handle {
    pub(crate) fn new(core: &Arc<ClientCore>, number: u64) -> Self {
        Self { core: ForkGuard::new(Arc::clone(core)), number, is_adopted: AtomicBool::new(false) }
    }

    /// The handle's number, if it belongs to this client.
    pub(crate) fn number_in(&self, core: &Arc<ClientCore>) -> Option<u64> {
        Arc::ptr_eq(self.core.get().ok()?, core).then_some(self.number)
    }

    /// The handle's number in messages.
    pub(crate) fn number(&self) -> PyResult<u64> {
        self.core.get().map_err(error)?;
        Ok(self.number)
    }

    fn cache(&self) -> PyResult<Option<Cache>> {
        Ok(self.core.get().map_err(error)?.cache(self.number))
    }

    /// The cache, to read its keys. Raises an error if it is closed, has not loaded, or is no longer updated.
    fn readable_cache(&self) -> PyResult<Cache> {
        let cache = self.cache()?.ok_or_else(answers::closed_cache)?;
        codes::cache_failure(&cache).map_or(Ok(cache), |failure| Err(answers::operation_error(&failure)))
    }
}

#[pymethods]
impl Handle {
    /// Whether the resource belongs to the process that this one was forked from.
    fn is_inherited(&self) -> bool {
        self.core.get().is_err()
    }

    /// The state of a lease, a lock or a leadership: "held", "released", or the name of the reason for its loss.
    fn hold_state(&self) -> &'static str {
        // A forked child cannot use the client of its parent.
        self.core.get().map_or(HoldState::Lost(LossReason::ClientClosed), |core| core.hold_state(self.number)).name()
    }

    /// The error of a lease, a lock or a leadership that is lost. `None` in a forked child: its parent has lost nothing.
    fn hold_error(&self) -> Option<PyErr> {
        self.core.get().ok()?.hold_error(self.number).as_ref().map(answers::operation_error)
    }

    /// The name of a registration's state. `hold_error` returns the cause of a problem.
    fn registration_state(&self) -> &'static str {
        self.core.get().map_or(RegistrationState::Closed, |core| core.registration_state(self.number)).name()
    }

    /// Begins a block, for which closing the client waits. Returns an error if the block must not run.
    fn begin_work(&self) -> PyResult<Option<PyErr>> {
        Ok(self.core.get().map_err(error)?.begin_work(self.number).as_ref().map(answers::operation_error))
    }

    /// Ends the block, if there is one, and releases in the background what is not released yet.
    fn end_work(&self) {
        if let Ok(core) = self.core.get() {
            let _ = core.end_work(self.number);
        }
    }

    /// The error of a block that has lost what it held.
    fn block_error(&self) -> Option<PyErr> {
        self.core.get().ok()?.block_error(self.number).as_ref().map(answers::operation_error)
    }

    /// The error of a block that was cancelled because of a loss, or because its client is closing.
    fn cancellation_error(&self) -> Option<PyErr> {
        self.core.get().ok()?.cancellation_error(self.number).as_ref().map(answers::operation_error)
    }

    /// Notes that the application has received the resource, which then outlives this handle while it is needed. The
    /// result of an interrupted call must not: nothing would ever release it.
    fn adopt(&self) {
        self.is_adopted.store(true, Ordering::Relaxed);
    }

    /// Ends the resource now.
    fn forget(&self) {
        if let Ok(core) = self.core.get() {
            core.forget(self.number);
        }
    }

    /// A key of a cache, with its value.
    fn cache_get<'py>(&self, py: Python<'py>, key: Data) -> PyResult<Option<Bound<'py, PyAny>>> {
        let found = self.readable_cache()?.get(key.0);
        found.map(|kv| answers::cached(py, kv)).transpose()
    }

    /// All keys of a cache with their values, as of one revision.
    fn cache_all<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let all = PyList::empty(py);
        for kv in self.readable_cache()?.iter() {
            all.append(answers::cached(py, kv)?)?;
        }
        Ok(all)
    }

    /// The error that has ended the cache.
    fn cache_error(&self) -> PyResult<Option<PyErr>> {
        let has_failed = |cache: &Cache| cache.error().is_some_and(|error| error.kind() != ErrorKind::Closed);
        let failure = self.cache()?.filter(has_failed).as_ref().and_then(codes::cache_failure);
        Ok(failure.as_ref().map(answers::operation_error))
    }

    fn cache_is_loaded(&self) -> PyResult<bool> {
        Ok(self.cache()?.is_some_and(|cache| cache.is_loaded()))
    }

    fn cache_len(&self) -> PyResult<usize> {
        Ok(self.readable_cache()?.len())
    }

    fn cache_revision(&self) -> PyResult<u64> {
        Ok(self.cache()?.map_or(0, |cache| cache.revision().get()))
    }

    /// Whether the cache receives changes: "fresh", "stale" or "ended".
    fn cache_state(&self) -> PyResult<&'static str> {
        Ok(match self.cache()?.map(|cache| cache.state()) {
            Some(CacheState::Fresh) => "fresh",
            Some(CacheState::Stale) => "stale",
            _ => "ended",
        })
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if !*self.is_adopted.get_mut() {
            self.forget();
        } else if let Ok(core) = self.core.get() {
            core.detach(self.number);
        }
    }
}

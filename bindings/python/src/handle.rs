//! Handles of open resources: a watch, a lease that is kept alive, a lock, a leadership, a cache, a registration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine_bridge::messages::{EndBlock, Verdict, WorkEnd};
use d_engine_bridge::{ClientCore, ForkGuard};
use d_engine_client::{Cache, CacheState, ErrorKind, HoldState, LossReason, RegistrationState};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::answers::{self, error};
use crate::input::Data;

/// An open resource. Unless it is adopted, dropping the last Python reference closes it without waiting for the
/// servers.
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

    pub(crate) fn number(&self) -> PyResult<u64> {
        self.core.get().map_err(error)?;
        Ok(self.number)
    }

    /// The client of the resource. Raises `UsedAfterFork` in a forked child.
    pub(crate) fn core(&self) -> PyResult<&ClientCore> {
        Ok(self.core.get().map_err(error)?)
    }

    fn cache(&self) -> PyResult<Option<Cache>> {
        Ok(self.core()?.cache(self.number))
    }

    /// The request that ends the block of this resource.
    pub(crate) fn end_request(&self, end: &str, error: Option<Data>, candidate: Option<&Self>) -> PyResult<EndBlock> {
        let end = match end {
            "none" => WorkEnd::None,
            "returned" => WorkEnd::Returned,
            "stopped" => WorkEnd::Stopped,
            "failed" => WorkEnd::Failed,
            "cancelled" => WorkEnd::Cancelled,
            other => return Err(PyValueError::new_err(format!("a block has no end {other:?}"))),
        };
        let error = error.map(|Data(error)| error).unwrap_or_default();
        Ok(EndBlock { handle: self.number()?, end: end.into(), error, candidate: candidate.map_or(0, |it| it.number) })
    }
}

#[pymethods]
impl Handle {
    /// Raises `UsedAfterFork` if the resource is inherited.
    fn check_process(&self) -> PyResult<()> {
        self.number().map(drop)
    }

    /// Whether the resource belongs to the process that this one was forked from.
    fn is_inherited(&self) -> bool {
        self.core.get().is_err()
    }

    /// The state of a lease, a lock or a leadership: "held", "released", or the name of the reason for its loss.
    fn hold_state(&self) -> &'static str {
        // A forked child cannot use the client of its parent.
        self.core.get().map_or(HoldState::Lost(LossReason::ClientClosed), |core| core.hold_state(self.number)).name()
    }

    /// Whether the hold is lost. Unlike `hold_state`, this ignores the loss that a closing client reports to stop work.
    fn is_lost(&self) -> bool {
        self.core.get().is_ok_and(|core| core.is_lost(self.number))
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

    /// Ends the block, if there is one, and releases in the background what is not released yet. Returns the verdict.
    /// In a forked child it does nothing.
    #[pyo3(signature = (end, error=None, candidate=None))]
    fn end_block<'py>(
        &self,
        py: Python<'py>,
        end: &str,
        error: Option<Data>,
        candidate: Option<&Self>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let Ok(core) = self.core.get() else { return answers::verdict(py, &Verdict::default()) };
        answers::verdict(py, &core.end_block(self.end_request(end, error, candidate)?))
    }

    /// Marks the resource as received by the application, so that it outlives this handle while it is in use. The
    /// result of an interrupted call is not adopted, because nothing would ever release it.
    fn adopt(&self) {
        self.is_adopted.store(true, Ordering::Relaxed);
    }

    /// Ends the resource now.
    fn forget(&self) {
        if let Ok(core) = self.core.get() {
            core.forget(self.number);
        }
    }

    /// The error that stops the updates of the cache, unless the application has closed it or its client.
    fn cache_error(&self) -> PyResult<Option<PyErr>> {
        let failure = self.core.get().map_err(error)?.cache_error(self.number);
        let code = failure.as_ref().and_then(|failure| failure.detail.as_ref()).map(|detail| detail.code);
        Ok(failure.filter(|_| code != Some(ErrorKind::Closed.number())).as_ref().map(answers::operation_error))
    }

    fn cache_is_loaded(&self) -> PyResult<bool> {
        Ok(self.cache()?.is_some_and(|cache| cache.is_loaded()))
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

//! The resources behind C handles: watches, caches, locks and registrations.

use std::sync::Arc;
use std::time::Duration;

use ::d_engine_client::{Cache, HoldState, Revision};
use d_engine_bridge::ForkGuard;
use d_engine_bridge::messages::{ClientReply, ClientRequest, Handle, Opened, Reply};
use d_engine_proto::v1;

use crate::client::{Owner, call_blocking, d_engine_client};
use crate::ffi::{Fallible, deref};

/// An open resource of a client. Dropping it closes the resource.
#[derive(Debug)]
pub(crate) struct Resource {
    pub(crate) core: Arc<Owner>,
    pub(crate) opened: Opened,
}

impl Resource {
    pub(crate) fn new(core: &Arc<Owner>, opened: Opened) -> Self {
        Self { core: Arc::clone(core), opened }
    }

    pub(crate) fn cache(&self) -> Option<Cache> {
        self.core.cache(self.opened.handle)
    }

    pub(crate) fn hold_state(&self) -> HoldState {
        self.core.hold_state(self.opened.handle)
    }

    pub(crate) fn hold_error(&self) -> Option<v1::OperationError> {
        self.core.hold_error(self.opened.handle)
    }

    pub(crate) fn cursor(&self) -> Option<Revision> {
        self.core.cursor(self.opened.handle)
    }

    /// Executes a request for this resource. Without a timeout, it may wait forever.
    pub(crate) fn call(&self, operation: impl FnOnce(Handle) -> ClientRequest, timeout: Option<Duration>) -> Fallible {
        let operation = operation(Handle { handle: self.opened.handle });
        Ok(call_blocking(&self.core, operation, timeout)?.into())
    }
}

impl Drop for Resource {
    fn drop(&mut self) {
        self.core.forget(self.opened.handle);
    }
}

/// Opens a resource and stores it in `out`, which is set to null for a run that another client has won.
///
/// # Safety
/// The client is null or was not freed.
pub(crate) unsafe fn open<T>(
    client: *const d_engine_client,
    operation: ClientRequest,
    timeout: Option<Duration>,
    out: &mut *mut T,
    make: impl FnOnce(ForkGuard<Resource>) -> T,
) -> Fallible {
    // SAFETY: guaranteed by the caller.
    let core = unsafe { deref(client) }?.0.get()?;
    open_in(core, operation, timeout, out, make)
}

/// Like [`open`], for a client whose C handle may already be freed.
pub(crate) fn open_in<T>(
    core: &Arc<Owner>,
    operation: ClientRequest,
    timeout: Option<Duration>,
    out: &mut *mut T,
    make: impl FnOnce(ForkGuard<Resource>) -> T,
) -> Fallible {
    let reply = call_blocking(core, operation, timeout)?;
    *out = match &reply {
        Reply::Client(ClientReply::Opened(opened)) if opened.handle != 0 => {
            let opened = Opened { kvs: Vec::new(), ..opened.clone() };
            Box::into_raw(Box::new(make(ForkGuard::new(Resource::new(core, opened)))))
        }
        _ => std::ptr::null_mut(),
    };
    Ok(reply.into())
}

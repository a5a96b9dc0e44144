//! The resources behind C handles: watches, caches, locks and registrations.

use std::sync::Arc;
use std::time::Duration;

use ::d_engine_client::{Cache, HoldState, Revision};
use d_engine_bridge::messages::{ClientReply, ClientRequest, Handle, Opened, Reply};
use d_engine_bridge::{ForkGuard, Request};
use d_engine_proto::v1;

use crate::answer::d_engine_answer;
use crate::client::{Owner, ask, d_engine_client};
use crate::ffi::deref;

/// An open resource of a client, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Resource {
    pub(crate) core: Arc<Owner>,
    pub(crate) opened: Opened,
}

impl Resource {
    pub(crate) fn new(core: &Arc<Owner>, opened: Opened) -> Self {
        Self { core: Arc::clone(core), opened }
    }

    /// The cache, if it is one.
    pub(crate) fn cache(&self) -> Option<Cache> {
        self.core.cache(self.opened.handle)
    }

    pub(crate) fn hold_state(&self) -> HoldState {
        self.core.hold_state(self.opened.handle)
    }

    pub(crate) fn hold_error(&self) -> Option<v1::OperationError> {
        self.core.hold_error(self.opened.handle)
    }

    /// The revision up to which it has delivered all changes, if it is a watch.
    pub(crate) fn cursor(&self) -> Option<Revision> {
        self.core.cursor(self.opened.handle)
    }

    /// Runs an operation on it. Without a timeout, it may wait forever.
    pub(crate) fn ask(
        &self,
        operation: impl FnOnce(Handle) -> ClientRequest,
        timeout: Option<Duration>,
    ) -> Result<Box<d_engine_answer>, Box<d_engine_answer>> {
        let operation = operation(Handle { handle: self.opened.handle });
        Ok(ask(&self.core, Request::Client(operation), timeout)?.into())
    }
}

impl Drop for Resource {
    fn drop(&mut self) {
        self.core.forget(self.opened.handle);
    }
}

/// Opens a resource, and puts it into `place`; null if it is a run that another client has won.
///
/// # Safety
/// The client is null or was not freed.
pub(crate) unsafe fn open<T>(
    client: *const d_engine_client,
    operation: ClientRequest,
    timeout: Option<Duration>,
    place: &mut *mut T,
    make: impl FnOnce(ForkGuard<Resource>) -> T,
) -> Result<Box<d_engine_answer>, Box<d_engine_answer>> {
    // SAFETY: as the caller promises.
    let core = unsafe { deref(client) }?.0.get()?;
    open_in(core, operation, timeout, place, make)
}

/// The same with the core of a client, which may have been freed since.
pub(crate) fn open_in<T>(
    core: &Arc<Owner>,
    operation: ClientRequest,
    timeout: Option<Duration>,
    place: &mut *mut T,
    make: impl FnOnce(ForkGuard<Resource>) -> T,
) -> Result<Box<d_engine_answer>, Box<d_engine_answer>> {
    let reply = ask(core, Request::Client(operation), timeout)?;
    *place = match &reply {
        Reply::Client(ClientReply::Opened(opened)) if opened.handle != 0 => {
            let opened = Opened { kvs: Vec::new(), ..opened.clone() };
            Box::into_raw(Box::new(make(ForkGuard::new(Resource::new(core, opened)))))
        }
        _ => std::ptr::null_mut(),
    };
    Ok(reply.into())
}

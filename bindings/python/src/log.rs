//! The log records of a client, for `d_engine/_log.py`. No thread of the bridge calls Python, so a descriptor announces
//! them.

use std::io::{Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use d_engine_bridge::messages::Noticed;
use d_engine_bridge::{ForkGuard, Notices, ready};
use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::answers::error;

#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Log(ForkGuard<Inner>);

struct Inner {
    pipe: Arc<Pipe>,
    notices: Notices,
    next: Mutex<Next>,
}

type Next = Pin<Box<dyn Future<Output = Option<Noticed>> + Send>>;

fn next_of(notices: Notices) -> Next {
    Box::pin(async move { notices.next().await })
}

/// Becomes readable when it is woken. A waker keeps both ends open, so that it never raises `SIGPIPE`.
struct Pipe {
    reader: ready::Reader,
    writer: ready::Writer,
}

impl Wake for Pipe {
    fn wake(self: Arc<Self>) {
        // A pipe that is full is readable already.
        let _ = (&self.writer).write_all(&[1]);
    }
}

impl Log {
    /// The log does not keep the client alive.
    pub(crate) fn new(notices: Notices) -> PyResult<Self> {
        let (reader, writer) = ready::pipe()?;
        let (pipe, next) = (Arc::new(Pipe { reader, writer }), Mutex::new(next_of(notices.clone())));
        Ok(Self(ForkGuard::new(Inner { pipe, notices, next })))
    }
}

#[pymethods]
impl Log {
    /// The descriptor that is readable when `take` should be called again.
    fn fileno(&self) -> PyResult<i32> {
        Ok(ready::descriptor(&self.0.get().map_err(error)?.pipe.reader))
    }

    /// Whether the client was closed or dropped.
    fn has_ended(&self) -> PyResult<bool> {
        Ok(self.0.get().map_err(error)?.notices.has_ended())
    }

    /// Takes the pending records: whether each is a warning, and its text.
    fn take(&self) -> PyResult<Vec<(bool, String)>> {
        let Inner { pipe, notices, next } = self.0.get().map_err(error)?;
        let _ = (&pipe.reader).read(&mut [0; 256]);
        let waker = Waker::from(Arc::clone(pipe));
        let (mut next, mut records) = (next.lock(), Vec::new());
        while let Poll::Ready(noticed) = next.as_mut().poll(&mut Context::from_waker(&waker)) {
            *next = next_of(notices.clone());
            let Some(noticed) = noticed else {
                // The descriptor stays readable, so that no thread waits for it after the end.
                waker.wake_by_ref();
                break;
            };
            records.push((noticed.warning, noticed.text));
        }
        Ok(records)
    }
}

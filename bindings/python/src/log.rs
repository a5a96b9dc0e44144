//! The log records of all clients of a process, for `d_engine/_log.py`. No thread of the bridge calls Python, so a
//! descriptor announces them.

use std::io::{Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use d_engine_bridge::messages::Noticed;
use d_engine_bridge::{ForkGuard, Notices, ready};
use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::answers::error;
use crate::client::Client;

#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Log(ForkGuard<Inner>);

struct Inner {
    pipe: Arc<Pipe>,
    /// One for each client that may still log.
    waits: Mutex<Vec<Wait>>,
}

type Wait = Pin<Box<dyn Future<Output = Option<(Noticed, Notices)>> + Send>>;

fn wait_for(notices: Notices) -> Wait {
    Box::pin(async move { Some((notices.next().await?, notices)) })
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

#[pymethods]
impl Log {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = ready::pipe()?;
        Ok(Self(ForkGuard::new(Inner { pipe: Arc::new(Pipe { reader, writer }), waits: Mutex::default() })))
    }

    /// Adds the records of a client, without keeping the client alive.
    fn follow(&self, client: &Client) -> PyResult<()> {
        let Inner { pipe, waits } = self.0.get().map_err(error)?;
        let wait = wait_for(client.notices()?);
        waits.lock().push(wait);
        pipe.wake_by_ref();
        Ok(())
    }

    /// The descriptor that is readable when `take` should be called.
    fn fileno(&self) -> PyResult<i32> {
        Ok(ready::descriptor(&self.0.get().map_err(error)?.pipe.reader))
    }

    /// Takes the pending records: whether each is a warning, and its text.
    fn take(&self) -> PyResult<Vec<(bool, String)>> {
        let inner = self.0.get().map_err(error)?;
        let _ = (&inner.pipe.reader).read(&mut [0; 256]);
        let waker = Waker::from(Arc::clone(&inner.pipe));
        let (mut context, mut records) = (Context::from_waker(&waker), Vec::new());
        inner.waits.lock().retain_mut(|wait| {
            while let Poll::Ready(next) = wait.as_mut().poll(&mut context) {
                let Some((noticed, notices)) = next else { return false };
                records.push((noticed.warning, noticed.text));
                *wait = wait_for(notices);
            }
            true
        });
        Ok(records)
    }
}

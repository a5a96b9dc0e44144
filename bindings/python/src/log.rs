//! The log records of all clients of a process, for `d_engine/_log.py`. No thread of the bridge calls Python, so a
//! descriptor announces them.

use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use d_engine_bridge::messages::Noticed;
use d_engine_bridge::{ForkGuard, Notices};
use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::answers::error;
use crate::client::Client;

#[pyclass(frozen, module = "d_engine._native")]
pub(crate) struct Log(ForkGuard<Inner>);

struct Inner {
    ready: UnixStream,
    /// Makes `ready` readable.
    waker: Waker,
    /// One for each client that may still log.
    waits: Mutex<Vec<Wait>>,
}

type Wait = Pin<Box<dyn Future<Output = Option<(Noticed, Notices)>> + Send>>;

fn wait_for(notices: Notices) -> Wait {
    Box::pin(async move { Some((notices.next().await?, notices)) })
}

struct Announcer(UnixStream);

impl Wake for Announcer {
    fn wake(self: Arc<Self>) {
        // A socket that is full is readable already.
        let _ = (&self.0).write_all(&[1]);
    }
}

#[pymethods]
impl Log {
    #[new]
    fn new() -> PyResult<Self> {
        let (ready, announce) = UnixStream::pair()?;
        ready.set_nonblocking(true)?;
        announce.set_nonblocking(true)?;
        Ok(Self(ForkGuard::new(Inner { ready, waker: Arc::new(Announcer(announce)).into(), waits: Mutex::default() })))
    }

    /// Adds the records of a client, without keeping the client alive.
    fn follow(&self, client: &Client) -> PyResult<()> {
        let Inner { waker, waits, .. } = self.0.get().map_err(error)?;
        let wait = wait_for(client.notices()?);
        waits.lock().push(wait);
        waker.wake_by_ref();
        Ok(())
    }

    /// The descriptor that is readable when `take` should be called.
    fn fileno(&self) -> PyResult<i32> {
        Ok(self.0.get().map_err(error)?.ready.as_raw_fd())
    }

    /// Takes the pending records: whether each is a warning, and its text.
    fn take(&self) -> PyResult<Vec<(bool, String)>> {
        let inner = self.0.get().map_err(error)?;
        let _ = (&inner.ready).read(&mut [0; 256]);
        let (mut context, mut records) = (Context::from_waker(&inner.waker), Vec::new());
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

//! Runs a future on a thread of the host, without a timer of the runtime.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::error::BridgeError;
use crate::runtime::enter;

/// Polls `work` on this thread, in the context of the runtime, until it ends or `timeout` has passed. Work that is
/// still pending can be polled again, also by another thread.
///
/// # Errors
/// As [`enter`].
pub fn poll_for<F>(timeout: Duration, mut work: Pin<&mut F>) -> Result<Poll<F::Output>, BridgeError>
where
    F: Future<Output: Send> + Send + ?Sized,
{
    let begun = Instant::now();
    enter(|| {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        loop {
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            let left = timeout.saturating_sub(begun.elapsed());
            if polled.is_ready() || left.is_zero() {
                return polled;
            }
            thread::park_timeout(left);
        }
    })
}

/// Runs `work` on this thread until it is done. The thread must not belong to a Tokio runtime.
///
/// # Errors
/// As [`enter`].
pub fn run<T: Send>(work: impl Future<Output = T> + Send) -> Result<T, BridgeError> {
    // Tokio's `block_on` needs a further thread-local, which a destructor of the host may outlive.
    let mut work = pin!(work);
    loop {
        if let Poll::Ready(result) = poll_for(Duration::from_hours(1), work.as_mut())? {
            return Ok(result);
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

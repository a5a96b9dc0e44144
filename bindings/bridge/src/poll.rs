//! Runs a future on a thread of the host, without a timer of the runtime.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

pub(crate) fn poll_for<F: Future + ?Sized>(timeout: Duration, mut work: Pin<&mut F>) -> Poll<F::Output> {
    let (start, waker) = (Instant::now(), Waker::from(Arc::new(Unpark(thread::current()))));
    loop {
        let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
        let left = timeout.saturating_sub(start.elapsed());
        if polled.is_ready() || left.is_zero() {
            return polled;
        }
        thread::park_timeout(left);
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

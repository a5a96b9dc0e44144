//! Admission control: limits the calls that a client has in flight, and the bytes of their requests. Callers that are
//! faster than the cluster wait instead of filling the memory.
//!
//! Nearly every call gets its permit with one atomic operation. The other calls wait in a FIFO queue, whose head tries
//! again whenever a call ends. A head whose future is not polled, for instance because its task awaits another call
//! first, would block all calls behind it. So those calls and new calls then move to a new queue. Once the old head is
//! polled again, new calls join its queue: otherwise a large call would starve.
//!
//! The client's background work needs no permit, because calls that hold a permit wait for that work.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use d_engine_proto::defaults;
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Notify};
use tokio::time::Instant;

use super::deadline::{Deadline, WaitError};
use crate::connection::SUSPECT_AFTER;
use crate::protocol::Idempotency;
use crate::types::{Error, ErrorKind, Outcome};

/// The longest time between two tries of the head of a queue. A head that has not tried for [`SUSPECT_AFTER`] counts as
/// no longer polled.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const _: () = assert!(2 * CHECK_INTERVAL.as_millis() < SUSPECT_AFTER.as_millis());
/// The bit of `InFlight::taken` that is set when the client is closing: new calls are rejected, except those that are
/// already queued.
const CLOSING: u64 = 1 << 63;
/// The increment of `InFlight::taken` for one call. The bits below it hold the bytes of all requests.
const CALL: u64 = 1 << 32;
const BYTES: u64 = CALL - 1;

#[derive(Debug)]
pub(crate) struct InFlight {
    calls_max: u32,
    bytes_max: u32,
    /// Calls and bytes in flight, encoded as described at [`CALL`]. Invariant: within both limits.
    taken: AtomicU64,
    reserved: AtomicU32,
    reads: AtomicU32,
    writes: AtomicU32,
    /// Number of calls in the queues. As long as there are any, new calls have to queue, too.
    waiting: AtomicU32,
    /// The queue that new calls join. An older queue lasts as long as calls wait in it.
    queue: Mutex<Arc<WaitQueue>>,
    freed: Notify,
}

#[derive(Debug)]
struct WaitQueue {
    /// Held by the head of the queue.
    first: tokio::sync::Mutex<()>,
    progress: Mutex<HeadProgress>,
}

#[derive(Debug)]
struct HeadProgress {
    /// When it became the head.
    since: Instant,
    tried_at: Instant,
}

impl WaitQueue {
    fn new() -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            first: tokio::sync::Mutex::new(()),
            progress: Mutex::new(HeadProgress { since: now, tried_at: now }),
        })
    }

    fn is_stalled(&self) -> bool {
        self.progress.lock().tried_at.elapsed() >= SUSPECT_AFTER
    }

    /// Waits to become the head; `None` if the queue makes no progress.
    async fn first(&self, deadline: &Deadline<'_>) -> Result<Option<MutexGuard<'_, ()>>, WaitError> {
        let mut first = pin!(self.first.lock());
        let mut recheck_after = SUSPECT_AFTER;
        loop {
            // Checks the queue at growing intervals, because thousands of calls may wait, but always once more before
            // the deadline.
            match deadline.sooner(Instant::now() + recheck_after).wait(first.as_mut()).await {
                Ok(first) => return Ok(Some(first)),
                Err(WaitError::Deadline) if Instant::now() < deadline.at => {
                    if self.is_stalled() {
                        return Ok(None);
                    }
                    let left = deadline.at.saturating_duration_since(Instant::now());
                    recheck_after = (2 * recheck_after).min(left / 2).max(SUSPECT_AFTER);
                }
                Err(ended) => return Err(ended),
            }
        }
    }
}

/// The share of the limits that one call takes, until dropped.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    in_flight: &'a InFlight,
    taken: u64,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.in_flight.free(self.taken);
    }
}

/// Delays the graceful closing of a client until dropped: a lease is being revoked, and others may wait for its keys to
/// be deleted.
pub(crate) struct Reservation(Arc<InFlight>);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.count_down(&self.0.reserved);
    }
}

/// Counts a read of several pages as in flight, also between its pages, until dropped.
pub(crate) struct CountedRead(Arc<InFlight>);

impl Drop for CountedRead {
    fn drop(&mut self) {
        self.0.count_down(&self.0.reads);
    }
}

pub(super) struct CountedWrite<'a>(&'a AtomicU32);

impl Drop for CountedWrite<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

struct Waiter<'a>(&'a InFlight);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.count_down(&self.0.waiting);
    }
}

impl InFlight {
    pub(crate) fn new(calls_max: u32, bytes_max: u32) -> Self {
        Self {
            // One bit less than `u32` has: the highest bit of `taken` is [`CLOSING`].
            calls_max: calls_max.min(u32::MAX >> 1),
            bytes_max,
            taken: AtomicU64::new(0),
            reserved: AtomicU32::new(0),
            reads: AtomicU32::new(0),
            writes: AtomicU32::new(0),
            waiting: AtomicU32::new(0),
            queue: Mutex::new(WaitQueue::new()),
            freed: Notify::new(),
        }
    }

    fn free(&self, taken: u64) {
        let before = self.taken.fetch_sub(taken, Ordering::SeqCst);
        // A waiter that is counted here is woken, and a later waiter sees the free capacity itself. `drain` waits
        // without being counted, but has set `CLOSING` before.
        if before & CLOSING != 0 || self.waiting.load(Ordering::SeqCst) > 0 {
            self.freed.notify_waiters();
        }
    }

    pub(crate) fn stop_admitting(&self) {
        self.taken.fetch_or(CLOSING, Ordering::SeqCst);
    }

    fn count_down(&self, counter: &AtomicU32) {
        counter.fetch_sub(1, Ordering::SeqCst);
        if self.is_closing() {
            self.freed.notify_waiters();
        }
    }

    fn is_closing(&self) -> bool {
        self.taken.load(Ordering::SeqCst) & CLOSING != 0
    }

    /// Rejects new calls, and waits up to `timeout` for the calls in flight. Returns true if all have ended.
    pub(crate) async fn drain(&self, timeout: Duration) -> bool {
        let is_over = || {
            // `waiting` is read first, as a waiter gets its permit before it leaves the queue.
            let is_empty = self.waiting.load(Ordering::SeqCst) == 0 && self.taken.load(Ordering::SeqCst) == CLOSING;
            is_empty && self.reads.load(Ordering::SeqCst) == 0 && self.is_released()
        };
        self.drain_until(is_over, timeout).await
    }

    /// Rejects new calls, and waits up to `timeout` for the leases that are being revoked.
    pub(crate) async fn wait_for_releases(&self, timeout: Duration) {
        self.drain_until(|| self.is_released(), timeout).await;
    }

    pub(crate) fn count_read(self: &Arc<Self>) -> Option<CountedRead> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        let read = CountedRead(Arc::clone(self));
        // Checked after counting: if `CLOSING` is set later, this read will be waited for.
        (!self.is_closing()).then_some(read)
    }

    /// A permit for the next page of a [`CountedRead`]. It needs no limit, because no further read can begin.
    pub(super) fn permit_while_closing(&self) -> Permit<'_> {
        Permit { in_flight: self, taken: 0 }
    }

    /// Counts a call before it asks for its permit, unless it is a read or is going to be rejected.
    pub(super) fn count_write(&self, idempotency: Idempotency) -> Option<CountedWrite<'_>> {
        (idempotency != Idempotency::NoSideEffects && !self.is_closing()).then(|| {
            self.writes.fetch_add(1, Ordering::SeqCst);
            CountedWrite(&self.writes)
        })
    }

    /// Whether a write is in flight or queued. If not, no write is sent after [`stop_admitting`](Self::stop_admitting).
    pub(crate) fn has_writes(&self) -> bool {
        self.writes.load(Ordering::SeqCst) > 0
    }

    pub(super) fn has_calls(&self) -> bool {
        calls(self.taken.load(Ordering::SeqCst)) > 0
    }

    pub(super) fn bytes(&self) -> u64 {
        self.taken.load(Ordering::SeqCst) & BYTES
    }

    fn is_released(&self) -> bool {
        self.reserved.load(Ordering::SeqCst) == 0
    }

    /// Rejects new calls, and waits up to `timeout` until `is_over` returns true. Returns false after a timeout.
    async fn drain_until(&self, is_over: impl Fn() -> bool, timeout: Duration) -> bool {
        self.stop_admitting();
        let over = async {
            loop {
                let freed = self.freed.notified();
                if is_over() {
                    return;
                }
                freed.await;
            }
        };
        tokio::time::timeout(timeout, over).await.is_ok()
    }

    fn enqueue(&self) -> Waiter<'_> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        Waiter(self)
    }

    /// Takes a permit, if the limits allow. A request above the byte limit gets a permit while no other request is in
    /// flight.
    fn take(&self, bytes: usize) -> Option<Permit<'_>> {
        let bytes = u64::from(u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max));
        let add = |taken: u64| {
            let (calls, taken_bytes) = (calls(taken), taken & BYTES);
            let fits = calls < u64::from(self.calls_max) && taken_bytes + bytes <= u64::from(self.bytes_max);
            fits.then(|| taken + CALL + bytes)
        };
        self.taken.try_update(Ordering::SeqCst, Ordering::SeqCst, add).ok()?;
        Some(Permit { in_flight: self, taken: CALL + bytes })
    }

    pub(crate) fn reserve(self: &Arc<Self>) -> Reservation {
        self.reserved.fetch_add(1, Ordering::SeqCst);
        Reservation(Arc::clone(self))
    }

    pub(super) fn try_permit(&self, operation: &'static str, bytes: usize) -> Result<Option<Permit<'_>>, Error> {
        let permit = if self.waiting.load(Ordering::SeqCst) == 0 { self.take(bytes) } else { None };
        // Checked after taking the permit: if `CLOSING` is set later, this call is already counted and will be waited
        // for.
        if self.is_closing() { Err(Error::closed(operation)) } else { Ok(permit) }
    }

    pub(super) async fn permit(
        &self,
        operation: &'static str,
        bytes: usize,
        deadline: &Deadline<'_>,
    ) -> Result<Permit<'_>, Error> {
        let _waiting = self.enqueue();
        if self.is_closing() {
            return Err(Error::closed(operation));
        }
        let to_error = |ended: WaitError| ended.error(operation, || self.overload_error(operation));
        loop {
            let queue = self.queue();
            let Some(_first) = queue.first(deadline).await.map_err(to_error)? else { continue };
            return self.wait_for_capacity(&queue, bytes, deadline).await.map_err(to_error);
        }
    }

    fn queue(&self) -> Arc<WaitQueue> {
        let mut queue = self.queue.lock();
        if queue.is_stalled() {
            *queue = WaitQueue::new();
        }
        Arc::clone(&queue)
    }

    /// Records that the head of a queue has tried to get a permit. New calls join the queue whose head has been trying
    /// for longest.
    fn record_progress(&self, queue: &Arc<WaitQueue>, progress: HeadProgress) {
        let since = progress.since;
        *queue.progress.lock() = progress;
        let mut next = self.queue.lock();
        if since < next.progress.lock().since {
            *next = Arc::clone(queue);
        }
    }

    async fn wait_for_capacity(
        &self,
        queue: &Arc<WaitQueue>,
        bytes: usize,
        deadline: &Deadline<'_>,
    ) -> Result<Permit<'_>, WaitError> {
        let since = Instant::now();
        loop {
            let now = Instant::now();
            self.record_progress(queue, HeadProgress { since, tried_at: now });
            let freed = self.freed.notified();
            if let Some(permit) = self.take(bytes) {
                return Ok(permit);
            }
            match deadline.sooner(now + CHECK_INTERVAL).wait(freed).await {
                Err(WaitError::Deadline) if Instant::now() < deadline.at => {}
                waited => waited?,
            }
        }
    }

    fn overload_error(&self, operation: &'static str) -> Error {
        let (calls_max, bytes_max) = (self.calls_max, self.bytes_max);
        let reason = if calls(self.taken.load(Ordering::SeqCst)) >= u64::from(calls_max) {
            format!("the limit of {calls_max} requests in flight is reached (calls_in_flight_max)")
        } else {
            format!("the limit of {bytes_max} bytes in flight is reached (bytes_in_flight_max)")
        };
        let message =
            format!("{reason}, and too few requests finished in time; a request finishes only if its future is polled");
        let pause = Duration::from_millis(defaults::CLIENT_BACKOFF_INITIAL_MS);
        Error::new(operation, ErrorKind::ResourceExhausted, Outcome::NotApplied, message).with_retry(true, pause)
    }
}

fn calls(taken: u64) -> u64 {
    (taken & !CLOSING) / CALL
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;

    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt, StreamExt};
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn newcomers_do_not_overtake_a_large_call_that_is_polled_again() {
        let (in_flight, closed) = (InFlight::new(100, 100), CancellationToken::new());
        let deadline = Deadline::new(Instant::now() + Duration::from_secs(60), None, &closed);
        let permit = |bytes| Box::pin(in_flight.permit("put", bytes, &deadline));
        let before = permit(50).await.unwrap();
        let mut large = permit(100);
        assert!(large.as_mut().now_or_never().is_none());
        tokio::time::advance(SUSPECT_AFTER).await;
        let meanwhile = permit(50).await.unwrap();
        assert!(large.as_mut().now_or_never().is_none());
        drop(before);
        let mut newcomer = permit(50);
        assert!(newcomer.as_mut().now_or_never().is_none(), "it took room for which the large one waits");
        drop(meanwhile);
        drop(large.await.unwrap());
        newcomer.await.unwrap();
    }

    /// The head that is polled again is in the older queue, but the call that waits in it now came later.
    #[tokio::test(start_paused = true)]
    async fn newcomers_do_not_overtake_a_large_call_that_came_while_another_one_was_not_polled() {
        let (in_flight, closed) = (InFlight::new(100, 100), CancellationToken::new());
        let deadline = Deadline::new(Instant::now() + Duration::from_secs(60), None, &closed);
        let permit = |bytes| Box::pin(in_flight.permit("put", bytes, &deadline));
        let before = permit(50).await.unwrap();
        let mut unpolled = permit(100);
        assert!(unpolled.as_mut().now_or_never().is_none());
        tokio::time::advance(SUSPECT_AFTER).await;
        let mut large = permit(100);
        assert!(large.as_mut().now_or_never().is_none());
        assert!(unpolled.as_mut().now_or_never().is_none());
        drop(before);
        drop(unpolled.await.unwrap());
        tokio::time::advance(CHECK_INTERVAL).await;
        let meanwhile = permit(50).await.unwrap();
        assert!(large.as_mut().now_or_never().is_none());
        let mut newcomer = permit(50);
        assert!(newcomer.as_mut().now_or_never().is_none(), "it took room for which the large one waits");
        drop(meanwhile);
        drop(large.await.unwrap());
        newcomer.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_that_stops_late_is_left_before_the_deadline() {
        let (in_flight, closed) = (InFlight::new(100, 100), CancellationToken::new());
        let deadline = Deadline::new(Instant::now() + Duration::from_secs(4), None, &closed);
        let permit = || Box::pin(in_flight.permit("put", 100, &deadline));
        let before = permit().await.unwrap();
        let (mut first, mut second) = (permit(), permit());
        let both = futures_util::future::join(first.as_mut(), second.as_mut());
        assert!(tokio::time::timeout(Duration::from_secs(2), both).await.is_err());
        // The first one is no longer polled.
        drop(before);
        second.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_waits_behind_another_is_seldom_woken() {
        let (in_flight, closed) = (InFlight::new(1, 100), CancellationToken::new());
        let deadline = Deadline::new(Instant::now() + Duration::from_secs(3600), None, &closed);
        let permit = || Box::pin(in_flight.permit("put", 1, &deadline));
        let _held = permit().await.unwrap();
        let (mut first, mut behind, polls) = (permit(), permit(), Cell::new(0));
        assert!(first.as_mut().now_or_never().is_none());
        let counted = poll_fn(|context| {
            polls.set(polls.get() + 1);
            behind.as_mut().poll(context)
        });
        let mut waiting: FuturesUnordered<_> = [first.boxed_local(), counted.boxed_local()].into_iter().collect();
        tokio::time::timeout(Duration::from_secs(60), waiting.next()).await.unwrap_err();
        assert!(polls.get() < 20, "woken {} times in a minute", polls.get());
    }
}

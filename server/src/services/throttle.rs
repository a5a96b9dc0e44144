//! Throttles the start of requests, so that neither a connection with thousands of concurrent requests nor thousands of
//! reconnecting clients can fill the runtime's task queue.
//!
//! Each unary request is a task, and tasks run in the order in which they wake. Every step of another client's write,
//! and every heartbeat, would have to wait behind a thousand request tasks. So a busy connection starts only a few
//! requests in each pass of the scheduler, that is, each time Tokio runs the tasks that are ready. To that end, a
//! request holds one of a few semaphore permits while it yields once. This is not a rate limit: a pass takes almost no
//! time when there is nothing else to do.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Semaphore;

use crate::tls::ConnectionTraffic;

/// A connection with this many requests in progress is busy.
const BUSY_THRESHOLD: usize = 128;

/// How many waiters a [`ReconnectLimiter`] releases in one pass of the scheduler.
const RECONNECTS_PER_PASS_MAX: usize = 16;

/// Paces the thundering herd of clients after a failover, when the members most need timely heartbeats.
#[derive(Clone)]
pub(super) struct ReconnectLimiter(Arc<Semaphore>);

impl Default for ReconnectLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(RECONNECTS_PER_PASS_MAX)))
    }
}

impl ReconnectLimiter {
    /// Waits until the caller may proceed. Waiters proceed in FIFO order.
    pub(super) async fn wait(self) {
        let _permit = self.0.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// Counts a request as in progress on its connection until this is dropped.
pub(super) struct RequestPermit(Arc<ConnectionTraffic>);

impl RequestPermit {
    /// Waits until a request may start on the connection whose shared counters are `traffic`. Waiters start in FIFO
    /// order.
    pub(super) async fn acquire(traffic: Arc<ConnectionTraffic>) -> Self {
        let already_in_progress = traffic.requests_in_progress.fetch_add(1, Ordering::Relaxed);
        let permit = Self(traffic);
        if already_in_progress >= BUSY_THRESHOLD {
            let _start_permit = permit.0.request_start_permits.acquire().await;
            tokio::task::yield_now().await;
        }
        permit
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.requests_in_progress.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn reconnect_storm_does_not_starve_heartbeat() {
        let (limiter, served) = (ReconnectLimiter::default(), Arc::new(AtomicUsize::new(0)));
        let client = |_| {
            let served = Arc::clone(&served);
            tokio::spawn(limiter.clone().wait().map(move |()| served.fetch_add(1, Ordering::Relaxed)))
        };
        let clients: Vec<_> = (0..5000).map(client).collect();
        let heartbeat = tokio::spawn(async move {
            // Receiving, handling and responding to a heartbeat takes several tasks.
            for _ in 0..5 {
                tokio::task::yield_now().await;
            }
            served.load(Ordering::Relaxed)
        });
        let served_before_heartbeat = heartbeat.await.unwrap();
        assert!(served_before_heartbeat < 500, "{served_before_heartbeat}");
        futures_util::future::try_join_all(clients).await.unwrap();
    }

    #[tokio::test]
    async fn busy_connection_is_throttled_without_delaying_others() {
        let (busy, other) = (Arc::<ConnectionTraffic>::default(), Arc::<ConnectionTraffic>::default());
        let mut waiting: Vec<_> = (0..1000).map(|_| Box::pin(RequestPermit::acquire(Arc::clone(&busy)))).collect();
        let mut started = Vec::new();
        // Simulates one pass of the scheduler, and returns how many requests have started so far.
        let mut pass = || {
            // Bypasses Tokio's cooperative budget, which would end the pass early.
            let poll = |request| tokio::task::unconstrained(request).now_or_never();
            let results: Vec<_> = waiting.iter_mut().map(poll).collect();
            let mut is_waiting = results.iter().map(Option::is_none);
            waiting.retain(|_| is_waiting.next().unwrap());
            started.extend(results.into_iter().flatten());
            started.len()
        };
        assert_eq!(pass(), BUSY_THRESHOLD);
        assert!(RequestPermit::acquire(other).now_or_never().is_some());
        assert!((BUSY_THRESHOLD + 1..2 * BUSY_THRESHOLD).contains(&pass()));
        assert!((0..1000).any(|_| pass() == 1000), "it starts them all, although none has ended");
        drop(started);
        assert!(RequestPermit::acquire(busy).now_or_never().is_some());
    }
}

//! Keeps a connection with thousands of concurrent requests, or thousands of clients at once, from filling the runtime's
//! queue of tasks.
//!
//! Each unary request is a task, and tasks run in the order in which they wake. Every step of another client's write,
//! and every heartbeat, would wait for a thousand of them. So a busy connection starts only a few requests in each pass
//! of the scheduler. This is no rate limit: a pass takes next to no time when there is nothing else to do.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Semaphore;

use crate::tls::Traffic;

/// A connection with more requests in progress is busy.
const REQUESTS_MAX: usize = 128;

/// How many of a [`Crowd`] go on in one pass of the scheduler.
const CROWD_PER_PASS_MAX: usize = 16;

/// Work that all clients cause at the moment of a failover, when the members most need to hear each other.
#[derive(Clone)]
pub(super) struct Crowd(Arc<Semaphore>);

impl Default for Crowd {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(CROWD_PER_PASS_MAX)))
    }
}

impl Crowd {
    /// Returns when it is the caller's turn, in the order of arrival.
    pub(super) async fn wait(self) {
        let _turn = self.0.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// A request that counts as in progress until this is dropped.
pub(super) struct Turn(Arc<Traffic>);

impl Turn {
    /// Returns when a request of this connection may start. Requests that wait start in the order of their arrival.
    pub(super) async fn wait(traffic: Arc<Traffic>) -> Self {
        let earlier = traffic.in_progress.fetch_add(1, Ordering::Relaxed);
        let turn = Self(traffic);
        if earlier >= REQUESTS_MAX {
            let _starting = turn.0.starts.acquire().await;
            tokio::task::yield_now().await;
        }
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.in_progress.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_heartbeat_does_not_wait_for_a_whole_fleet_that_came_before_it() {
        let (crowd, served) = (Crowd::default(), Arc::new(AtomicUsize::new(0)));
        let client = |_| {
            let served = Arc::clone(&served);
            tokio::spawn(crowd.clone().wait().map(move |()| served.fetch_add(1, Ordering::Relaxed)))
        };
        let fleet: Vec<_> = (0..5000).map(client).collect();
        let heartbeat = tokio::spawn(async move {
            // It takes several tasks to receive, handle and answer one.
            for _ in 0..5 {
                tokio::task::yield_now().await;
            }
            served.load(Ordering::Relaxed)
        });
        let served_before = heartbeat.await.unwrap();
        assert!(served_before < 500, "{served_before}");
        futures_util::future::try_join_all(fleet).await.unwrap();
    }

    #[tokio::test]
    async fn a_busy_connection_starts_a_few_requests_per_pass_and_another_one_starts_at_once() {
        let (busy, other) = (Arc::<Traffic>::default(), Arc::<Traffic>::default());
        let mut waiting: Vec<_> = (0..1000).map(|_| Box::pin(Turn::wait(Arc::clone(&busy)))).collect();
        let mut started = Vec::new();
        let mut pass = || {
            // Outside the runtime's budget, which would end the pass early.
            let poll = |request| tokio::task::unconstrained(request).now_or_never();
            let results: Vec<_> = waiting.iter_mut().map(poll).collect();
            let mut is_waiting = results.iter().map(Option::is_none);
            waiting.retain(|_| is_waiting.next().unwrap());
            started.extend(results.into_iter().flatten());
            started.len()
        };
        assert_eq!(pass(), REQUESTS_MAX);
        assert!(Turn::wait(other).now_or_never().is_some());
        assert!((REQUESTS_MAX + 1..2 * REQUESTS_MAX).contains(&pass()));
        assert!((0..1000).any(|_| pass() == 1000), "it starts them all, although none has ended");
        drop(started);
        assert!(Turn::wait(busy).now_or_never().is_some());
    }
}

//! Hedged connection attempts: keeps a slow handshake going, and starts further handshakes beside it.
//!
//! A client that began again after each timeout would never get through a queue that is longer than the timeout. But
//! waiting alone would delay a failover: the handshake may be lost in a partition, or a load balancer may have passed
//! it to a hung member. So the first of several handshakes to succeed wins. Each handshake that the server has accepted
//! adds to its load, and doubles the time until the next. A member that has accepted one is most likely just busy, and
//! would put the next into the same queue. So it gets longer than a load balancer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d_engine_common::{guard, reached};
use d_engine_proto::defaults;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::protocol::Problem;

/// After this many `wait` periods, a further handshake is dropped unless the server has accepted its TCP connection. An
/// unreachable host then takes few sockets.
const UNACCEPTED_WAITS_MAX: u32 = 3;

/// After this many `wait` periods, a member gets a second handshake beside the one that it has accepted. A proxy in
/// front of a member may accept a connection and then lose it, and a lease with the default TTL must outlast this delay.
const MEMBER_WAITS: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectTimeouts {
    /// The time until requests try another node.
    pub(crate) wait: Duration,
    pub(crate) handshake: Duration,
}

impl ConnectTimeouts {
    /// The handshake timeout is the same as in gRPC's own clients.
    pub(crate) const DEFAULT: Self =
        Self { wait: Duration::from_millis(defaults::CLIENT_CONNECT_TIMEOUT_MS), handshake: Duration::from_secs(20) };

    pub(crate) fn fixed(timeout: Duration) -> Self {
        Self { wait: timeout, handshake: timeout }
    }
}

pub(super) fn timed_out(after: Duration) -> Problem {
    Problem::text(format!("no connection within {after:?}"))
}

/// Returns the first handshake that succeeds, and notifies `overdue` after each wait. `open` makes one handshake
/// within its timeout, and sets the flag once it has a TCP connection.
pub(super) async fn race<T, F: Future<Output = Result<T, Problem>>>(
    timeouts: ConnectTimeouts,
    overdue: &Notify,
    may_be_balancer: impl Fn() -> bool,
    open: impl Fn(Duration, Arc<AtomicBool>) -> F,
) -> Result<T, Problem> {
    if timeouts.handshake <= timeouts.wait || !guard!("slow-handshake") {
        return open(timeouts.wait, Arc::default()).await;
    }
    let mut flags = vec![Arc::<AtomicBool>::default()];
    let mut first = Box::pin(open(timeouts.handshake, Arc::clone(&flags[0])));
    let (mut further, mut waits) = (FuturesUnordered::new(), 0_usize);
    let mut ticks = interval_at(Instant::now() + timeouts.wait, timeouts.wait);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            result = &mut first => return result,
            Some(result) = next_result(&mut further) => match result {
                // A busy server may reject further connections while it works on the first.
                Err(_) if flags[0].load(Ordering::Relaxed) => continue,
                result => return result,
            },
            _ = ticks.tick() => waits += 1,
        }
        reached!("client/slow-handshake");
        overdue.notify_waiters();
        let accepted = flags.iter().filter(|flag| flag.load(Ordering::Relaxed)).count();
        let waits_until_second = if may_be_balancer() { 1 } else { MEMBER_WAITS };
        if accepted == 0 || waits >= waits_until_second << (accepted - 1) {
            let is_accepted = Arc::<AtomicBool>::default();
            flags.push(Arc::clone(&is_accepted));
            let mut opening = Box::pin(open(timeouts.handshake, Arc::clone(&is_accepted)));
            further.push(async move {
                let result = match timeout(UNACCEPTED_WAITS_MAX * timeouts.wait, &mut opening).await {
                    Err(_) if is_accepted.load(Ordering::Relaxed) => Some(opening.await),
                    result => result.ok(),
                };
                is_accepted.store(false, Ordering::Relaxed);
                result
            });
        }
    }
}

/// The first result that any of these futures has; `None` once all have ended without one. Cancel-safe.
pub(crate) async fn next_result<T>(futures: &mut FuturesUnordered<impl Future<Output = Option<T>>>) -> Option<T> {
    loop {
        if let Some(result) = futures.next().await? {
            return Some(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    async fn starts(is_accepted: bool, may_be_balancer: bool) -> Vec<u64> {
        let (begun, starts) = (Instant::now(), Mutex::new(Vec::new()));
        let open = |_, flag: Arc<AtomicBool>| {
            flag.store(is_accepted, Ordering::Relaxed);
            starts.lock().push(begun.elapsed().as_secs());
            std::future::pending::<Result<(), Problem>>()
        };
        let overdue = Notify::new();
        let racing = race(ConnectTimeouts::DEFAULT, &overdue, || may_be_balancer, open);
        timeout(Duration::from_millis(9500), racing).await.unwrap_err();
        starts.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn busy_server_gets_few_handshakes_and_an_unreachable_one_is_tried_every_second() {
        assert_eq!(starts(true, false).await, [0, 3, 6]);
        assert_eq!(starts(true, true).await, [0, 1, 2, 4, 8]);
        for may_be_balancer in [false, true] {
            assert_eq!(starts(false, may_be_balancer).await, Vec::from_iter(0..10));
        }
    }
}

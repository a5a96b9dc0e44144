//! Slows down a connection whose forwarded writes make this member fall behind the leader.
//!
//! The leader admits writes as fast as it applies them itself. A follower responds to a forwarded write only once it
//! has applied it too, so on a slower follower one busy client would build a backlog that every other client waits for.
//! While this member lags, that client's writes wait here instead, where they delay no other client.
//!
//! The *lag* of a write is the time from the leader's response until this member has applied the write. The client's
//! limit is a congestion window: it halves when consecutive late writes make up more than half of a window, and grows
//! by a quarter for each window that is used and on time. A connection that has nothing pending starts again with the
//! initial limit.
//!
//! Windows are measured in *cost*: the bytes of a command, plus an estimate of the extra time to apply it, expressed in
//! bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::consensus::{ProposalFlow, ProposalLoad};
use crate::limits::{BATCH_BYTES_MAX, PENDING_BYTES_DEFAULT};

/// A write is late if its lag exceeds the usual lag both by this duration and by more than half of the usual lag.
const EXTRA_LAG_MAX: Duration = Duration::from_millis(10);

/// The cost that a connection may always have in flight: about a hundred small puts.
const LIMIT_MIN: usize = 64 << 10;

/// The initial limit: one full log entry. Lag is measured only when a write ends, so the window cannot shrink before
/// then, and must be small enough that the first writes of a burst create no backlog.
const LIMIT_INITIAL: usize = BATCH_BYTES_MAX;

/// Above this many waiting bytes, writes are not paced. They go to the leader, which rejects those that it has no
/// memory for.
const WAITING_BYTES_MAX: usize = PENDING_BYTES_DEFAULT;

/// Admits the writes that this member forwards.
#[derive(Default)]
pub(in crate::engine) struct Pacing(Mutex<State>);

#[derive(Default)]
struct State {
    /// The flows that have writes waiting or in flight.
    flows: BTreeMap<ProposalFlow, FlowWindow>,
    waiting_bytes: usize,
    /// The lag that pacing cannot remove, such as that of a distant member or a slow disk.
    usual_lag: Duration,
}

/// The congestion window of one connection.
struct FlowWindow {
    /// The number of writes that are waiting or in flight.
    writes: usize,
    /// The cost in flight. Below [`LIMIT_MIN`], another write of any size may begin.
    in_flight: usize,
    /// The size of the window: the most cost that may be in flight.
    limit: usize,
    /// Incremented whenever `limit` falls. Writes that began in an earlier generation do not lower it again.
    generation: u64,
    /// The highest cost in flight in this generation.
    peak_in_flight: usize,
    /// The cost of the late writes since the last one that was on time. A write that is on time resets this, because
    /// lag that comes and goes is not a backlog.
    late_cost: usize,
    queue: Arc<WaitQueue>,
}

#[derive(Default)]
struct WaitQueue {
    /// Held by the first write that waits. The mutex is fair, so writes pass in their order.
    first: tokio::sync::Mutex<()>,
    capacity_freed: Notify,
}

/// A write that is waiting or in flight. Dropping it frees capacity for the next write.
pub(in crate::engine) struct PacingPermit<'a> {
    pacing: &'a Pacing,
    flow: ProposalFlow,
    load: ProposalLoad,
    /// The window's generation when the write began; `None` while it waits.
    generation: Option<u64>,
}

impl Pacing {
    /// Waits until `flow` may forward a write. Cancel-safe.
    pub(in crate::engine) async fn acquire(&self, flow: ProposalFlow, load: ProposalLoad) -> PacingPermit<'_> {
        let permit = PacingPermit { pacing: self, flow, load, generation: None };
        let queue = {
            let mut state = self.0.lock();
            state.waiting_bytes += load.bytes;
            let is_full = state.waiting_bytes > WAITING_BYTES_MAX;
            let window = state.flows.entry(flow).or_insert_with(FlowWindow::new);
            window.writes += 1;
            if is_full {
                // Too many bytes are waiting, so pacing is suspended. Wake the oldest write instead of letting this one
                // skip the queue: if new writes overtook the oldest, they would use up the limit forever.
                window.queue.capacity_freed.notify_one();
            }
            Arc::clone(&window.queue)
        };
        let has_room = || {
            let state = self.0.lock();
            state.waiting_bytes > WAITING_BYTES_MAX || state.flows.get(&flow).is_none_or(|it| it.has_room(load.cost))
        };
        let _first = queue.first.lock().await;
        while !has_room() {
            queue.capacity_freed.notified().await;
        }
        permit.begin()
    }

    #[cfg(test)]
    pub(in crate::engine) fn waiting_bytes(&self) -> usize {
        self.0.lock().waiting_bytes
    }
}

impl FlowWindow {
    fn new() -> Self {
        Self {
            writes: 0,
            in_flight: 0,
            limit: LIMIT_INITIAL,
            generation: 0,
            peak_in_flight: 0,
            late_cost: 0,
            queue: Arc::default(),
        }
    }

    fn has_room(&self, cost: usize) -> bool {
        self.in_flight < LIMIT_MIN || self.in_flight + cost <= self.limit
    }

    /// Records a write that was on time. A whole window of such writes grows the limit by a quarter.
    fn count_on_time(&mut self, cost: usize) {
        self.late_cost = 0;
        // Grow the limit only if at least half of it has been used. A steady trickle of writes says nothing about what
        // a burst would do.
        if self.limit <= 2 * self.peak_in_flight {
            self.limit += cost / 4;
        }
    }

    /// Records a late write. The window is measured by `peak_in_flight`, because halving a limit that the connection
    /// has not reached might not slow it down.
    fn count_late(&mut self, cost: usize) {
        self.late_cost += cost;
        if self.late_cost > self.peak_in_flight / 2 {
            self.limit = (self.limit.min(self.peak_in_flight) / 2).max(LIMIT_MIN);
            (self.generation, self.peak_in_flight, self.late_cost) = (self.generation + 1, 0, 0);
        }
    }
}

impl PacingPermit<'_> {
    fn begin(mut self) -> Self {
        let mut state = self.pacing.0.lock();
        state.waiting_bytes -= self.load.bytes;
        if let Some(window) = state.flows.get_mut(&self.flow) {
            window.in_flight += self.load.cost;
            window.peak_in_flight = window.peak_in_flight.max(window.in_flight);
            self.generation = Some(window.generation);
        }
        drop(state);
        self
    }

    /// Ends a write that this member applied `lag` after the leader's response.
    pub(in crate::engine) fn finish_with_lag(self, lag: Duration) {
        let mut state = self.pacing.0.lock();
        let State { flows, usual_lag, .. } = &mut *state;
        let Some(window) = flows.get_mut(&self.flow) else { return };
        let (cost, is_current_generation) = (self.load.cost, self.generation == Some(window.generation));
        // The window cannot shrink any further: it is at its minimum, or holds only one write of this cost.
        let is_minimal = window.limit <= LIMIT_MIN.max(cost);
        // The usual lag is a moving average. It rises only while the window is minimal, because only then is the lag
        // not caused by this connection's own backlog.
        if lag < *usual_lag {
            *usual_lag -= (*usual_lag - lag) / 4;
        } else if is_current_generation && is_minimal {
            *usual_lag += (lag - *usual_lag) / 8;
        }
        let is_on_time = lag <= *usual_lag + EXTRA_LAG_MAX.max(*usual_lag / 2);
        if is_on_time {
            window.count_on_time(cost);
        } else if is_current_generation && !is_minimal {
            window.count_late(cost);
        }
    }
}

impl Drop for PacingPermit<'_> {
    fn drop(&mut self) {
        let mut state = self.pacing.0.lock();
        let State { flows, waiting_bytes, .. } = &mut *state;
        let Some(window) = flows.get_mut(&self.flow) else { return };
        match self.generation {
            Some(_) => window.in_flight -= self.load.cost,
            None => *waiting_bytes -= self.load.bytes,
        }
        window.writes -= 1;
        window.queue.capacity_freed.notify_one();
        if window.writes == 0 {
            flows.remove(&self.flow);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::LocalBoxFuture;

    use super::*;

    const LARGE: ProposalLoad = ProposalLoad { bytes: 1 << 20, cost: 1 << 20 };
    const CALLERS: usize = 16;
    const MS: Duration = Duration::from_millis(1);

    fn connection(port: u16) -> ProposalFlow {
        ProposalFlow::Connection(([127, 0, 0, 1], port).into())
    }

    /// Callers on one connection, each with one large write waiting or in flight.
    struct Client<'a> {
        pacing: &'a Pacing,
        waiting: Vec<LocalBoxFuture<'a, PacingPermit<'a>>>,
        in_flight: Vec<PacingPermit<'a>>,
        /// An empty write that stays pending, so that the connection's limit is not reset between rounds.
        _pending: PacingPermit<'a>,
    }

    impl<'a> Client<'a> {
        fn new(pacing: &'a Pacing) -> Self {
            let pending = pacing.acquire(connection(1), ProposalLoad::default()).now_or_never().unwrap();
            Self { pacing, waiting: Vec::new(), in_flight: Vec::new(), _pending: pending }
        }

        /// Queues this many new writes, then polls all waiting writes and moves the admitted ones to `in_flight`.
        fn send(&mut self, writes: usize) {
            self.waiting.extend((0..writes).map(|_| self.pacing.acquire(connection(1), LARGE).boxed_local()));
            self.waiting.retain_mut(|write| write.now_or_never().map(|permit| self.in_flight.push(permit)).is_none());
        }

        /// In each round, all writes in flight end together, with a lag that depends on their number. Returns the
        /// number of writes in flight after the last round.
        fn run(&mut self, rounds: usize, mut lag: impl FnMut(u32) -> Duration) -> usize {
            for _ in 0..rounds {
                let writes = self.in_flight.len().try_into().unwrap();
                self.in_flight.drain(..).for_each(|permit| permit.finish_with_lag(lag(writes)));
                self.send(CALLERS - self.waiting.len());
            }
            self.in_flight.len()
        }
    }

    #[test]
    fn client_is_throttled_only_while_it_causes_lag() {
        let pacing = Pacing::default();
        let mut client = Client::new(&pacing);
        assert_eq!(client.run(100, |_| MS), CALLERS);
        assert_eq!(client.run(1, |_| 50 * MS), CALLERS / 2, "one stall halves the limit");
        assert!(client.run(100, |writes| 4 * MS * writes) <= 4);
        assert!(pacing.acquire(connection(2), LARGE).now_or_never().is_some(), "other clients do not wait");
        assert_eq!(client.run(100, |_| MS), CALLERS);
    }

    #[test]
    fn in_flight_limit_starts_low_even_after_sequential_writes() {
        let pacing = Pacing::default();
        let mut client = Client::new(&pacing);
        client.send(CALLERS);
        assert_eq!(client.in_flight.len(), 1);

        let write = || pacing.acquire(connection(2), LARGE).now_or_never();
        let _pending = pacing.acquire(connection(2), ProposalLoad::default()).now_or_never();
        (0..100).for_each(|_| write().unwrap().finish_with_lag(MS));
        assert_eq!(std::iter::from_fn(write).collect::<Vec<_>>().len(), 2);
    }

    #[test]
    fn constant_lag_does_not_throttle() {
        assert_eq!(Client::new(&Pacing::default()).run(100, |_| 30 * MS), CALLERS);
    }

    #[test]
    fn isolated_slow_writes_do_not_lower_a_large_limit() {
        let pacing = Pacing::default();
        let mut client = Client::new(&pacing);
        client.run(100, |_| MS);
        let mut lags = [2, 30].into_iter().cycle();
        assert_eq!(client.run(100, |_| lags.next().unwrap() * MS), CALLERS);
    }

    #[test]
    fn wait_queue_is_bounded_and_freed_on_cancellation() {
        let pacing = Pacing::default();
        let mut client = Client::new(&pacing);
        client.run(4, |_| 50 * MS);
        let already_waiting = client.waiting.len();
        client.send(200);
        assert!(already_waiting > 0 && client.waiting.len() == 200 + already_waiting, "no write passes the oldest");
        // Poll the waiting writes again, without adding any.
        client.send(0);
        assert_eq!(client.waiting.len() * LARGE.bytes, WAITING_BYTES_MAX);
        drop(client);
        let state = pacing.0.lock();
        assert_eq!((state.flows.len(), state.waiting_bytes), (0, 0));
    }
}

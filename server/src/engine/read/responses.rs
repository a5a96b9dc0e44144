//! Bounds the memory of the responses that a node has built and not yet sent.
//!
//! A small response is never counted and never waits. Any other needs a [`MemoryPermit`] from one of two pools, so that
//! *pages* (responses of up to 4 MiB) do not queue behind *ranges*, which may be as large as the store. Readers wait
//! for a permit in the order of their arrival.
//!
//! A large range shares its keys and values with the store. They cost memory only once the store has *replaced*
//! (overwritten or deleted) them. So a permit counts its shared bytes only up to the total bytes that the store has
//! replaced since the permit was granted. Many clients can therefore list a quiet store at once, and all of them
//! together keep at most one copy of it alive.
//!
//! Memory is charged before it is taken. A read begins with a small [`MemoryAllowance`], and only a few reads run at
//! once. A read that outgrows its allowance stops, waits until it can reserve the whole pool for ranges, and runs
//! again.
//!
//! A client that does not read its response would keep its permit forever. While other requests wait for a pool,
//! responses that are read too slowly are therefore aborted, oldest first, until the pool has space. Responses to
//! writes never wait for a permit, so slow responses are also aborted once responses to writes have overfilled a pool.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::engine::{Deadline, Engine, EngineError, deadline_exceeded};
use crate::metrics::Metrics;
use crate::state_machine::kv::KvError;

/// Bytes of a response that needs no permit.
pub(crate) const SMALL_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Bytes of each pool. A pool grants permits while it has any bytes left, so it may exceed this by one response.
const POOL_BYTES: u64 = WHOLE_POOL_COST.own_bytes as u64;
/// The cost of a permit that exhausts the pool for ranges by itself. A read of unknown size reserves it.
pub(in crate::engine) const WHOLE_POOL_COST: ResponseMemory = ResponseMemory { own_bytes: 64 << 20, shared_bytes: 0 };
/// A pool that holds this many bytes besides its largest response aborts stalled responses although no request waits.
const OVERFULL_BYTES: u64 = 2 * POOL_BYTES;
/// Bytes of the largest response in the pool for pages. No response of d-engine's own API is larger.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// How long a client may read nothing while its memory is needed. Shorter than the default timeout of waiting requests.
const STALL_MAX: Duration = Duration::from_secs(3);
/// Bytes per second that a client has to read on average while its memory is needed: half of a 1 Mbit/s link.
const READ_RATE_MIN: u64 = 64_000;
/// How often an exhausted pool looks for stalled responses.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The memory that a response holds until it is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseMemory {
    /// Bytes that only this response holds.
    pub(crate) own_bytes: usize,
    /// Bytes that it shares with the store.
    pub(crate) shared_bytes: usize,
}

impl ResponseMemory {
    /// The cost of a response that is encoded into `bytes`; `None` if it is small.
    pub(crate) fn if_large(bytes: usize) -> Option<Self> {
        (bytes > SMALL_RESPONSE_BYTES_MAX).then_some(Self { own_bytes: bytes, shared_bytes: 0 })
    }
}

/// The memory that a read may take before its response has a permit.
#[derive(Clone)]
pub(crate) struct MemoryAllowance {
    pub(in crate::engine) bytes_max: usize,
    /// The reading thread holds this permit, so that the reservation lasts even if the client gives up.
    _reserved: Option<Arc<MemoryPermit>>,
}

impl MemoryAllowance {
    /// The allowance of callers in this process, which bound their reads themselves.
    pub(in crate::engine) const UNLIMITED: Self = Self { bytes_max: usize::MAX, _reserved: None };
}

/// The responses in flight on one node. Clones share it.
#[derive(Clone)]
pub(crate) struct ResponsePools {
    pages: Arc<Pool>,
    ranges: Arc<Pool>,
}

/// Returns the running count of the bytes that the store has overwritten or deleted.
type ReplacedBytesFn = Arc<dyn Fn() -> u64 + Send + Sync>;
type Abort = Box<dyn FnOnce() + Send>;

struct Pool {
    state: Mutex<State>,
    replaced: ReplacedBytesFn,
    /// Notified when the pool is exhausted, and when a permit returns while readers wait.
    changed: Notify,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct State {
    /// By permit number, so the oldest comes first.
    holders: BTreeMap<u64, Holder>,
    next_number: u64,
    waiting: VecDeque<Waiter>,
}

struct Holder {
    cost: ResponseMemory,
    /// Bytes of `cost` that were freed while it was sent.
    released_bytes: usize,
    /// The store's count of replaced bytes when the permit was granted.
    replaced_at_start: u64,
    /// When the response will count as stalled, unless its client reads more of it; `None` while it is being built.
    stalls_at: Option<Instant>,
    abort: Option<Abort>,
}

struct Waiter {
    cost: ResponseMemory,
    /// How long after the grant an unused permit counts as stalled; `None`: not before its response is being sent.
    stall_after: Option<Duration>,
    permit_tx: oneshot::Sender<MemoryPermit>,
}

/// The permission to hold a response in memory. Dropping it returns the memory to the pool.
pub(crate) struct MemoryPermit {
    pool: Arc<Pool>,
    number: u64,
}

impl ResponsePools {
    pub(in crate::engine) fn new(replaced: impl Fn() -> u64 + Send + Sync + 'static, metrics: &Arc<Metrics>) -> Self {
        let replaced: ReplacedBytesFn = Arc::new(replaced);
        let pool = || {
            let (replaced, metrics) = (Arc::clone(&replaced), Arc::clone(metrics));
            Arc::new(Pool { state: Mutex::default(), replaced, changed: Notify::new(), metrics })
        };
        Self { pages: pool(), ranges: pool() }
    }

    /// Grants permits to waiting readers, and aborts stalled responses. Never returns.
    pub(in crate::engine) async fn run(self) {
        tokio::join!(self.pages.run(), self.ranges.run());
    }

    fn pool(&self, cost: ResponseMemory) -> &Arc<Pool> {
        if cost.own_bytes + cost.shared_bytes <= PAGE_BYTES_MAX { &self.pages } else { &self.ranges }
    }

    /// Runs `read`, and returns its result with a permit unless `cost_of` finds it small. If the pool is exhausted, the
    /// result is dropped, so that waiting takes no memory, and `read` runs again once this reader has a permit.
    ///
    /// # Errors
    /// Those of `read`; `DeadlineExceeded` if no permit is granted in time.
    pub(crate) async fn read<T, F: Future<Output = Result<T, EngineError>>>(
        &self,
        deadline: Deadline,
        read: impl Fn() -> F,
        cost_of: impl Fn(&T) -> Option<ResponseMemory>,
    ) -> Result<(T, Option<MemoryPermit>), EngineError> {
        let cost = {
            let response = read().await?;
            let Some(cost) = cost_of(&response) else { return Ok((response, None)) };
            if let Some(permit) = self.try_acquire(cost) {
                return Ok((response, Some(permit)));
            }
            cost
        };
        // Boxed, to keep the futures of the many small reads small.
        Box::pin(async move {
            let _permit = self.wait_for_permit(cost, deadline).await?;
            let response = read().await?;
            // The store may have changed meanwhile.
            let permit = cost_of(&response).map(|cost| self.charge(cost));
            Ok((response, permit))
        })
        .await
    }

    /// As [`read`](Self::read), for a response that may be larger than a page. `read` fails with
    /// [`KvError::AnswerTooLarge`] if its allowance is too small, and then runs again with the pool for ranges
    /// reserved.
    pub(crate) async fn read_any_size<T, F: Future<Output = Result<T, EngineError>>>(
        &self,
        deadline: Deadline,
        read: impl Fn(MemoryAllowance) -> F,
        cost_of: impl Fn(&T) -> Option<ResponseMemory>,
    ) -> Result<(T, Option<MemoryPermit>), EngineError> {
        match self
            .read(deadline, || read(MemoryAllowance { bytes_max: PAGE_BYTES_MAX, _reserved: None }), &cost_of)
            .await
        {
            Err(EngineError::Refused(KvError::AnswerTooLarge)) => {}
            done => return done,
        }
        Box::pin(async move {
            let reserved = Arc::new(match self.try_acquire(WHOLE_POOL_COST) {
                Some(permit) => permit,
                None => self.wait_for_permit(WHOLE_POOL_COST, deadline).await?,
            });
            let response =
                read(MemoryAllowance { bytes_max: usize::MAX, _reserved: Some(Arc::clone(&reserved)) }).await?;
            let permit = cost_of(&response).map(|cost| self.charge(cost));
            Ok((response, permit))
        })
        .await
    }

    async fn wait_for_permit(&self, cost: ResponseMemory, deadline: Deadline) -> Result<MemoryPermit, EngineError> {
        let stall_after = None;
        let permit = tokio::time::timeout_at(deadline, self.enqueue(cost, stall_after)).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| deadline_exceeded("other clients to read their large responses"))
    }

    /// A permit without waiting, for a response that exists already, such as the response to a write.
    pub(crate) fn charge(&self, cost: ResponseMemory) -> MemoryPermit {
        let pool = self.pool(cost);
        let replaced = (pool.replaced)();
        let mut state = pool.state.lock();
        let stalls_at = None;
        let permit = pool.grant(&mut state, cost, replaced, stalls_at);
        if state.is_exhausted(replaced) {
            pool.changed.notify_one();
        }
        permit
    }

    /// A permit, unless the pool is exhausted or others wait for it.
    pub(in crate::engine) fn try_acquire(&self, cost: ResponseMemory) -> Option<MemoryPermit> {
        let pool = self.pool(cost);
        let replaced = (pool.replaced)();
        let mut state = pool.state.lock();
        let is_free = state.waiting.is_empty() && !state.is_exhausted(replaced);
        let stalls_at = None;
        is_free.then(|| pool.grant(&mut state, cost, replaced, stalls_at))
    }

    /// Waits for a permit on behalf of a pipeline. A pipeline whose client reads nothing is not polled, so the permit
    /// counts as stalled unless it is used soon.
    pub(in crate::engine) fn acquire_for_pipeline(&self, cost: ResponseMemory) -> oneshot::Receiver<MemoryPermit> {
        self.enqueue(cost, Some(STALL_CHECK_INTERVAL))
    }

    fn enqueue(&self, cost: ResponseMemory, stall_after: Option<Duration>) -> oneshot::Receiver<MemoryPermit> {
        let (pool, (permit_tx, permit)) = (self.pool(cost), oneshot::channel());
        pool.metrics.count_delayed_response();
        pool.state.lock().waiting.push_back(Waiter { cost, stall_after, permit_tx });
        pool.changed.notify_one();
        permit
    }
}

impl Pool {
    async fn run(self: &Arc<Self>) {
        loop {
            if self.grant_and_abort_stalled() {
                let _ = tokio::time::timeout(STALL_CHECK_INTERVAL, self.changed.notified()).await;
            } else {
                self.changed.notified().await;
            }
        }
    }

    /// Grants permits to the readers that wait, and aborts as many stalled responses as that takes. Returns whether the
    /// pool is still exhausted.
    fn grant_and_abort_stalled(self: &Arc<Self>) -> bool {
        let (now, replaced) = (Instant::now(), (self.replaced)());
        let (mut aborts, mut grants) = (Vec::new(), Vec::new());
        let mut state = self.state.lock();
        state.waiting.retain(|waiter| !waiter.permit_tx.is_closed());
        loop {
            let is_exhausted = state.is_exhausted(replaced);
            if !is_exhausted && let Some(Waiter { cost, stall_after, permit_tx }) = state.waiting.pop_front() {
                grants.push((permit_tx, self.grant(&mut state, cost, replaced, stall_after.map(|after| now + after))));
            } else if is_exhausted
                && (!state.waiting.is_empty() || state.is_overfull())
                && let Some(stalled) = state.take_stalled(now)
            {
                aborts.extend(stalled.abort);
            } else {
                break;
            }
        }
        let is_exhausted = state.is_exhausted(replaced);
        // Unlock first: an abort or a failed send below drops a permit, which takes this lock.
        drop(state);
        if !aborts.is_empty() {
            self.metrics.count_aborted_responses(aborts.len());
            tracing::warn!(
                responses = aborts.len(),
                "aborted large responses that clients read too slowly, because other requests need the memory"
            );
        }
        aborts.into_iter().for_each(|abort| abort());
        for (permit_tx, permit) in grants {
            let _ = permit_tx.send(permit);
        }
        is_exhausted
    }

    fn grant(
        self: &Arc<Self>,
        state: &mut State,
        cost: ResponseMemory,
        replaced: u64,
        stalls_at: Option<Instant>,
    ) -> MemoryPermit {
        let number = state.next_number;
        state.next_number += 1;
        state
            .holders
            .insert(number, Holder { cost, released_bytes: 0, replaced_at_start: replaced, stalls_at, abort: None });
        MemoryPermit { pool: Arc::clone(self), number }
    }
}

impl Holder {
    /// The memory that the response still holds. If it shares keys and values with the store, sending releases only
    /// those: its own buffers stay until all of it is sent.
    fn held(&self) -> ResponseMemory {
        let ResponseMemory { own_bytes, shared_bytes } = self.cost;
        if shared_bytes == 0 {
            ResponseMemory { own_bytes: own_bytes.saturating_sub(self.released_bytes), shared_bytes }
        } else {
            ResponseMemory { own_bytes, shared_bytes: shared_bytes.saturating_sub(self.released_bytes) }
        }
    }
}

impl State {
    fn is_overfull(&self) -> bool {
        let own = || self.holders.values().map(|holder| holder.held().own_bytes as u64);
        own().sum::<u64>() - own().max().unwrap_or(0) >= OVERFULL_BYTES
    }

    /// Removes the oldest holder that is stalled.
    fn take_stalled(&mut self, now: Instant) -> Option<Holder> {
        let (&number, _) =
            self.holders.iter().find(|(_, holder)| holder.stalls_at.is_some_and(|stalls_at| stalls_at <= now))?;
        self.holders.remove(&number)
    }

    /// Whether the responses hold at least `POOL_BYTES`. `replaced` is the store's running count of overwritten or
    /// deleted bytes, which bounds how many shared bytes only the responses keep alive.
    fn is_exhausted(&self, replaced: u64) -> bool {
        // The count restarts when a snapshot is installed, which replaces everything. If the count is then below
        // `replaced_at_start`, the difference wraps to a huge number, so all shared bytes count as replaced.
        let replaced_since = |holder: &Holder| replaced.wrapping_sub(holder.replaced_at_start);
        let (mut own, mut kept_alive) = (0, 0);
        for holder in self.holders.values() {
            let held = holder.held();
            own += held.own_bytes as u64;
            kept_alive += replaced_since(holder).min(held.shared_bytes as u64);
        }
        // Several responses keep the same replaced data alive, so it counts only once: in total, no more than was
        // replaced since the oldest permit was granted.
        own + kept_alive.min(self.holders.values().next().map_or(0, replaced_since)) >= POOL_BYTES
    }
}

impl MemoryPermit {
    /// Notes that the response begins to be sent. `abort` is called if it stalls while its memory is needed, and has
    /// to free its memory.
    pub(crate) fn begin_sending(&self, abort: impl FnOnce() + Send + 'static) {
        if let Some(holder) = self.pool.state.lock().holders.get_mut(&self.number) {
            holder.stalls_at = Some(Instant::now() + STALL_MAX);
            holder.abort = Some(Box::new(abort));
        }
    }

    /// Notes that `bytes` of the encoded response, and the keys and values in them, are no longer held.
    pub(crate) fn release(&self, bytes: usize) {
        if let Some(holder) = self.pool.state.lock().holders.get_mut(&self.number) {
            // The response may be JSON, whose base64 takes four bytes for three in memory. So count only three quarters
            // as freed.
            holder.released_bytes += bytes / 4 * 3;
        }
    }

    /// Notes that the connection has taken `bytes` of the response. That postpones the time at which it counts as
    /// stalled, by as long as these bytes take at the minimum rate.
    pub(crate) fn sent(&self, bytes: usize) {
        let (now, earned) = (Instant::now(), Duration::from_micros(bytes as u64 * 1_000_000 / READ_RATE_MIN));
        if let Some(Holder { stalls_at: Some(stalls_at), .. }) = self.pool.state.lock().holders.get_mut(&self.number) {
            *stalls_at = (*stalls_at + earned).clamp(now, now + STALL_MAX);
        }
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        state.holders.remove(&self.number);
        if !state.waiting.is_empty() {
            self.pool.changed.notify_one();
        }
    }
}

impl Engine {
    pub(crate) fn response_pools(&self) -> &ResponsePools {
        &self.inner.responses
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    /// Starts the pools. Also returns a mock of the store's count of overwritten or deleted bytes.
    fn start() -> (ResponsePools, Arc<AtomicU64>) {
        let replaced = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&replaced);
        let responses = ResponsePools::new(move || count.load(Relaxed), &Arc::default());
        tokio::spawn(responses.clone().run());
        (responses, replaced)
    }

    async fn read(responses: &ResponsePools, bytes: usize, seconds: u64) -> Result<Option<MemoryPermit>, EngineError> {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        Ok(responses.read(deadline, || ready(Ok(bytes)), |bytes| ResponseMemory::if_large(*bytes)).await?.1)
    }

    #[tokio::test(start_paused = true)]
    async fn large_reads_queue_in_order_without_blocking_small_reads() {
        let (responses, _) = start();
        let held = responses.charge(WHOLE_POOL_COST);
        assert!(matches!(read(&responses, 5 << 20, 60).await, Err(EngineError::DeadlineExceeded { .. })));
        assert!(read(&responses, 1 << 20, 0).await.unwrap().is_some());
        assert!(read(&responses, 1 << 10, 0).await.unwrap().is_none());
        let (first, mut second) = (responses.enqueue(WHOLE_POOL_COST, None), responses.enqueue(WHOLE_POOL_COST, None));
        drop(held);
        let first = first.await.unwrap();
        assert!(second.try_recv().is_err());
        drop(first);
        assert!(second.await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_read_at_a_time_exceeds_the_first_allowance() {
        let (responses, _) = start();
        let large = |allowance: MemoryAllowance| {
            ready(if allowance.bytes_max > PAGE_BYTES_MAX {
                Ok(allowance)
            } else {
                Err(KvError::AnswerTooLarge.into())
            })
        };
        let read = || responses.read_any_size(Instant::now() + Duration::from_secs(60), large, |_| None);
        let still_reading = read().await.unwrap();
        assert!(matches!(read().await, Err(EngineError::DeadlineExceeded { .. })));
        drop(still_reading);
        assert!(read().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_response_is_aborted_only_when_its_memory_is_needed() {
        let (responses, _) = start();
        // Lets the pools' background task start.
        tokio::task::yield_now().await;
        let (stalled, (abort, mut aborted)) = (responses.try_acquire(WHOLE_POOL_COST).unwrap(), oneshot::channel());
        stalled.begin_sending(move || abort.send(()).unwrap());
        tokio::time::advance(10 * STALL_MAX).await;
        assert!(aborted.try_recv().is_err());
        assert!(read(&responses, 5 << 20, 1).await.is_ok());
        assert!(aborted.try_recv().is_ok());
    }

    /// Lets `count` responses of `mebibytes` each stall, and returns how many the pool does not abort.
    /// `has_waiter`: whether another reader waits for the pool meanwhile.
    async fn count_not_aborted(count: usize, mebibytes: usize, has_waiter: bool) -> usize {
        let responses = ResponsePools::new(|| 0, &Arc::default());
        let permits: Vec<_> =
            (0..count).map(|_| responses.charge(ResponseMemory::if_large(mebibytes << 20).unwrap())).collect();
        for permit in &permits {
            permit.begin_sending(|| {});
        }
        let _waiter = has_waiter.then(|| responses.enqueue(WHOLE_POOL_COST, None));
        tokio::time::advance(2 * STALL_MAX).await;
        responses.ranges.grant_and_abort_stalled();
        let state = responses.ranges.state.lock();
        permits.iter().filter(|permit| state.holders.contains_key(&permit.number)).count()
    }

    #[tokio::test(start_paused = true)]
    async fn no_more_responses_are_aborted_than_necessary() {
        assert_eq!(count_not_aborted(1, 500, false).await, 1);
        assert_eq!(count_not_aborted(8, 10, false).await, 8);
        assert_eq!(count_not_aborted(8, 10, true).await, 6);
        assert_eq!(count_not_aborted(30, 10, false).await, 13, "responses to writes are bounded too");
    }

    #[tokio::test(start_paused = true)]
    async fn range_response_releases_memory_as_it_is_sent() {
        let (responses, _) = start();
        let slow = responses.charge(WHOLE_POOL_COST);
        assert!(responses.try_acquire(WHOLE_POOL_COST).is_none());
        slow.release(1 << 20);
        assert!(responses.try_acquire(WHOLE_POOL_COST).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_is_aborted_only_below_the_minimum_rate() {
        for (bytes_per_second, is_aborted) in [(110_000, false), (16 << 10, true)] {
            let (responses, _) = start();
            let permit = responses.charge(WHOLE_POOL_COST);
            permit.begin_sending(|| {});
            let mut waiter = responses.enqueue(WHOLE_POOL_COST, None);
            for _ in 0..10 {
                tokio::time::advance(Duration::from_secs(1)).await;
                responses.ranges.grant_and_abort_stalled();
                permit.sent(bytes_per_second);
            }
            assert_eq!(waiter.try_recv().is_ok(), is_aborted);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn values_shared_with_the_store_are_charged_once_overwritten() {
        let (responses, replaced) = start();
        let list = ResponseMemory { own_bytes: 1 << 20, shared_bytes: 100 << 20 };
        let _lists: Vec<_> = (0..16).map(|_| responses.try_acquire(list).unwrap()).collect();
        replaced.store(40 << 20, Relaxed);
        assert!(responses.try_acquire(list).is_some());
        replaced.store(48 << 20, Relaxed);
        assert!(responses.try_acquire(list).is_none());
    }
}

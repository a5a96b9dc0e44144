//! Callers: tasks that repeat an operation, each with one in flight, and the latencies and costs of that.
//!
//! They share the processor with the servers they measure, so their own work has to be next to nothing.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use d_engine_tests::cluster::processes;
use hdrhistogram::Histogram;

const LATENCY_US_MAX: u64 = 60_000_000;
/// Latencies that a caller collects before it records them.
const GATHERED: usize = 64;

/// One of many callers that repeat an operation.
pub trait Caller: Send + 'static {
    /// Makes the next call. True if it succeeded.
    fn call(&mut self) -> impl Future<Output = bool> + Send;
}

/// The key with this number, of eight bytes.
#[must_use]
pub fn key(number: u64) -> Bytes {
    let mut digits = [b'0'; 8];
    let mut rest = number;
    for digit in digits.iter_mut().rev() {
        *digit += (rest % 10) as u8;
        rest /= 10;
    }
    Bytes::copy_from_slice(&digits)
}

/// The results of the callers, and what they cost.
#[derive(Debug)]
pub struct Load {
    /// Operations that succeeded, per second.
    pub per_second: f64,
    /// Latencies of those operations, in microseconds.
    pub latencies_us: Histogram<u64>,
    /// CPU of all servers per operation, in microseconds.
    pub servers_cpu_us: f64,
    /// CPU of this process per operation, in microseconds.
    pub own_cpu_us: f64,
    /// Resident memory of all servers at the end, in bytes.
    pub resident: u64,
    /// Operations that failed.
    pub errors: u64,
}

/// Runs this many callers, each made by `caller`, for `duration` after a warm-up that does not count.
///
/// # Panics
/// When a caller does.
pub async fn load<C: Caller>(
    servers: &[u32],
    callers: usize,
    warm_up: Duration,
    duration: Duration,
    caller: impl Fn() -> C,
) -> Load {
    let results = Arc::new(Results { latencies_us: Mutex::new(latencies()), errors: AtomicU64::new(0) });
    let begin = Instant::now() + warm_up;
    let end = begin + duration;
    let tasks: Vec<_> = (0..callers).map(|_| tokio::spawn(call_until(begin, end, caller(), results.clone()))).collect();
    tokio::time::sleep_until(begin.into()).await;
    let before = Spent::so_far(servers);
    for task in tasks {
        task.await.expect("a caller does not panic");
    }
    let spent = Spent::so_far(servers);
    let latencies_us = results.latencies_us.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let operations = latencies_us.len().max(1) as f64;
    let per_operation = |after: Duration, before| after.saturating_sub(before).as_secs_f64() * 1e6 / operations;
    Load {
        per_second: latencies_us.len() as f64 / spent.at.duration_since(before.at).as_secs_f64(),
        latencies_us,
        servers_cpu_us: per_operation(spent.servers, before.servers),
        own_cpu_us: per_operation(spent.own, before.own),
        resident: servers.iter().map(|id| processes::resident_bytes(*id)).sum(),
        errors: results.errors.load(Ordering::Relaxed),
    }
}

/// CPU time used until one moment.
struct Spent {
    at: Instant,
    servers: Duration,
    own: Duration,
}

impl Spent {
    fn so_far(servers: &[u32]) -> Self {
        Self { at: Instant::now(), servers: cpu_time(servers), own: processes::cpu_time(std::process::id()) }
    }
}

/// CPU time that these processes have used so far.
fn cpu_time(servers: &[u32]) -> Duration {
    servers.iter().map(|id| processes::cpu_time(*id)).sum()
}

/// An empty histogram of microseconds, up to a minute.
///
/// # Panics
/// Never.
#[must_use]
pub fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("valid bounds")
}

/// A duration in whole microseconds, at least 1, as the histograms count it.
#[must_use]
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(LATENCY_US_MAX).max(1)
}

/// The results of all callers. One histogram per caller would take the processor's cache from what is measured.
struct Results {
    latencies_us: Mutex<Histogram<u64>>,
    errors: AtomicU64,
}

impl Results {
    fn count(&self, gathered_us: &mut Vec<u32>) {
        let mut latencies_us = self.latencies_us.lock().unwrap_or_else(PoisonError::into_inner);
        gathered_us.drain(..).for_each(|latency| latencies_us.saturating_record(latency.into()));
    }
}

async fn call_until(begin: Instant, end: Instant, mut caller: impl Caller, results: Arc<Results>) {
    let mut gathered_us = Vec::with_capacity(GATHERED);
    let mut started = Instant::now();
    while started < end {
        let succeeded = caller.call().await;
        let ended = Instant::now();
        if started >= begin && succeeded {
            gathered_us.push(u32::try_from(micros(ended - started)).unwrap_or(u32::MAX));
        } else if started >= begin {
            results.errors.fetch_add(1, Ordering::Relaxed);
        }
        if gathered_us.len() == GATHERED {
            results.count(&mut gathered_us);
        }
        started = ended;
    }
    results.count(&mut gathered_us);
}

//! Generates load and records latencies. Each client sends its next request when the previous one has completed.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use d_engine_client::{Client, Consistency, Error, LeaseId};
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, TryStreamExt};
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::time::Instant;

use crate::failure::Failure;

const KEYS: usize = 128;
/// A write test ends early after this much, because every write stays in the history until it is compacted.
const WRITTEN_BYTES_MAX: usize = 64 << 20;
/// Longer latencies are recorded as this one.
const LATENCY_US_MAX: u64 = 3_600_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    Write,
    LinearizableRead,
    LeaseRead,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::LinearizableRead => "linearizable read",
            Self::LeaseRead => "lease read",
        }
    }
}

/// The results of one test. Latencies include the requests that failed.
#[derive(Debug, Serialize)]
pub(super) struct Measurement {
    pub(super) operation: Operation,
    pub(super) clients: u16,
    pub(super) requests: u64,
    pub(super) errors: u64,
    pub(super) requests_per_second: f64,
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) max_us: u64,
}

/// The benchmark's keys. All are attached to one lease, so they disappear with it.
pub(super) struct Workload<'a> {
    client: &'a Client,
    keys: Vec<Bytes>,
    value: Bytes,
    lease: LeaseId,
}

impl<'a> Workload<'a> {
    /// Writes the keys, which also opens the connections and the session.
    pub(super) async fn create(client: &'a Client, prefix: &[u8], value: Bytes, lease: LeaseId) -> Result<Self, Error> {
        let keys = (0..KEYS).map(|number| [prefix, format!("{number:03}").as_bytes()].concat().into()).collect();
        let workload = Self { client, keys, value, lease };
        try_join_all((0..KEYS).map(|number| workload.send(Operation::Write, number))).await?;
        Ok(workload)
    }

    async fn send(&self, operation: Operation, number: usize) -> Result<(), Error> {
        let key = &self.keys[number % KEYS];
        match operation {
            Operation::Write => self.client.put(key, &self.value).lease(self.lease).await.map(drop),
            Operation::LinearizableRead => self.client.get(key).consistency(Consistency::Linearizable).await.map(drop),
            Operation::LeaseRead => self.client.get(key).consistency(Consistency::Lease).await.map(drop),
        }
    }

    /// Runs one test. Timeouts and failovers are counted; any other error ends the benchmark.
    pub(super) async fn measure(
        &self,
        operation: Operation,
        clients: u16,
        duration: Duration,
    ) -> Result<Measurement, Failure> {
        let requests_max = match operation {
            Operation::Write => WRITTEN_BYTES_MAX / (self.keys[0].len() + self.value.len()),
            _ => usize::MAX,
        };
        let latencies = Histogram::<u64>::new_with_max(LATENCY_US_MAX, 3)
            .map_err(|error| Failure::Stopped(format!("cannot record latencies: {error}")))?;
        let (latencies, sent, errors) = (RefCell::new(latencies), Cell::new(0), Cell::new(0));
        let start = Instant::now();
        let client = async || loop {
            let sent_at = Instant::now();
            match self.send(operation, sent.replace(sent.get() + 1)).await {
                Ok(()) => {}
                Err(error) if error.kind().is_outage() => errors.set(errors.get() + 1),
                Err(error) => return Err(error),
            }
            latencies.borrow_mut().saturating_record(microseconds(sent_at.elapsed()));
            if start.elapsed() >= duration || sent.get() >= requests_max {
                return Ok(());
            }
        };
        (0..clients).map(|_| client()).collect::<FuturesUnordered<_>>().try_collect::<()>().await?;
        let latencies = latencies.borrow();
        Ok(Measurement {
            operation,
            clients,
            requests: latencies.len(),
            errors: errors.get(),
            requests_per_second: ((latencies.len() - errors.get()) as f64 / start.elapsed().as_secs_f64()).round(),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
            max_us: latencies.max(),
        })
    }
}

pub(super) fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

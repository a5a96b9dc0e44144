//! Load: many callers, each with one operation in flight, through one client.

use std::time::Duration;

use d_engine_bench::callers::{self, Caller, key};
use d_engine_bench::tables::mib;
use d_engine_client::{Bytes, Client, Consistency};
use d_engine_tests::cluster::processes;
use d_engine_tests::cluster::transports::Transport;

const KEYS: u64 = 10_000;

/// What a caller repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    /// By a client without exactly-once puts.
    PutWithoutSession,
    Get(Consistency),
}

impl Operation {
    pub(crate) const ALL: [Self; 5] = [
        Self::Put,
        Self::PutWithoutSession,
        Self::Get(Consistency::Linearizable),
        Self::Get(Consistency::Lease),
        Self::Get(Consistency::Eventual),
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::PutWithoutSession => "put, no session",
            Self::Get(Consistency::Linearizable) => "linearizable get",
            Self::Get(Consistency::Lease) => "lease get",
            Self::Get(_) => "eventual get",
        }
    }
}

/// One row of the report.
pub(crate) struct Measurement {
    pub(crate) operation: Operation,
    pub(crate) transport: Transport,
    pub(crate) callers: usize,
    pub(crate) per_second: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) server_cpu_us: f64,
    pub(crate) client_cpu_us: f64,
    pub(crate) rss_mib: f64,
    pub(crate) errors: u64,
}

/// The clients of one transport, and the value that they put.
pub(crate) struct Clients {
    transport: Transport,
    value: Bytes,
    usual: Client,
    /// Without exactly-once puts.
    sessionless: Client,
}

impl Clients {
    pub(crate) async fn connect(endpoints: &[String], transport: Transport, value_bytes: usize) -> Self {
        let builder = || transport.client().endpoints(endpoints);
        let usual = builder().connect().await.expect("the cluster is ready");
        let sessionless = builder().sessions(false).connect().await.expect("the cluster is ready");
        Self { transport, value: vec![b'x'; value_bytes].into(), usual, sessionless }
    }
}

/// A caller of one of the clients.
struct Asking {
    client: Client,
    value: Bytes,
    operation: Operation,
}

impl Caller for Asking {
    async fn call(&mut self) -> bool {
        let key = key(fastrand::u64(..KEYS));
        match self.operation {
            Operation::Put | Operation::PutWithoutSession => self.client.put(key, self.value.clone()).await.is_ok(),
            Operation::Get(consistency) => self.client.get(key).consistency(consistency).await.is_ok(),
        }
    }
}

/// Runs the load for `duration` and reports.
pub(crate) async fn measure(
    clients: &Clients,
    operation: Operation,
    callers: usize,
    duration: Duration,
) -> Measurement {
    let client = if operation == Operation::PutWithoutSession { &clients.sessionless } else { &clients.usual };
    let servers = processes::servers();
    let caller = || Asking { client: client.clone(), value: clients.value.clone(), operation };
    let load = callers::load(&servers, callers, Duration::ZERO, duration, caller).await;
    Measurement {
        operation,
        transport: clients.transport,
        callers,
        per_second: load.per_second,
        p50_us: load.latencies_us.value_at_quantile(0.5),
        p99_us: load.latencies_us.value_at_quantile(0.99),
        server_cpu_us: load.servers_cpu_us,
        client_cpu_us: load.own_cpu_us,
        rss_mib: mib(load.resident) / servers.len().max(1) as f64,
        errors: load.errors,
    }
}

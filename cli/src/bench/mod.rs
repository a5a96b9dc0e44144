//! `d-engine bench`: measures a running cluster from this machine, and leaves no keys behind.

mod load;
mod verdict;

use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::units::format_duration;
use d_engine_client::{Client, Consistency, ErrorKind, KeyRange, LeaseId, MemberRole};
use d_engine_common::text::{parse_duration, visible};
use d_engine_server::config::ReadConsistencyConfig;
use serde_json::json;
use tokio::time::Instant;

use self::load::{Measurement, Operation, Workload, microseconds};
use self::verdict::{Check, Verdict, milliseconds};
use crate::args::{ClientArgs, OutputFormat, trimmed};
use crate::failure::{Failure, UnlessEnded};
use crate::{output, table};

pub(crate) const ABOUT: &str = "\
Measure a cluster's throughput and latency, and check its disks and network against the timeouts

Runs five tests: writes and linearizable reads from one client, and then writes, linearizable reads and lease reads \
from many. This is real load, which slows down other clients.

The benchmark writes 128 keys under a new prefix, and deletes them when it ends or is interrupted. If it is killed, \
they expire after a minute. Each write test stops after about 64 MiB, which stay in the history until it is compacted.";

const DURATION_MAX: Duration = Duration::from_secs(600);
/// How long the keys outlive a benchmark that was killed.
const KEYS_TTL: Duration = Duration::from_secs(60);
const ROUND_TRIP_SAMPLES: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Total duration of the tests, at most 10m
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    duration: Duration,
    /// Number of concurrent clients, at most 1024
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = trimmed(value_parser!(u16).range(1..=1024)))]
    clients: u16,
    /// Size of each value, at most 65536
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    #[arg(value_parser = trimmed(value_parser!(u32).range(..=65_536)))]
    value_size: u32,
    /// Prefix under which the benchmark creates its own
    #[arg(long, value_name = "PREFIX", default_value = "d-engine-bench/")]
    prefix: String,
    /// The cluster's raft.read_consistency.lease_duration_ms, if you have changed it [default: 250ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    leader_lease: Option<Duration>,
}

fn duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text).map_err(|error| error.to_string())? {
        duration if duration > DURATION_MAX => Err(format!("the limit is {}", format_duration(DURATION_MAX))),
        duration => Ok(duration),
    }
}

pub(crate) async fn run(bench: BenchArgs, args: &ClientArgs) -> Result<(), Failure> {
    let parent = args.encoding.decode(&bench.prefix)?;
    let client = args.client()?;
    let mut signals = EndSignals::listen()?;
    let lease = signals.unless_ended(client.keep_lease(KEYS_TTL).into_future()).await?;
    let prefix = [&parent[..], format!("{}/", lease.id()).as_bytes()].concat();
    let name = visible(&args.encoding.encode(&prefix));
    output::message(&format!("benchmarking for {} under {name}", format_duration(bench.duration)));
    let results = signals.unless_ended(measure(&bench, args, &client, &prefix, lease.id())).await;
    // Unlike a delete, this also makes the writes that are still in flight fail.
    if let Err(failure) = signals.unless_ended(lease.revoke()).await {
        let (ttl, cause) = (format_duration(KEYS_TTL), visible(&failure.to_string()));
        output::message(&format!("d-engine: the keys under {name} were not deleted, and expire in {ttl}: {cause}"));
    }
    let (tests, verdict) = results?;
    if args.output == OutputFormat::Json {
        return output::json(&json!({ "value_bytes": bench.value_size, "tests": tests, "timeouts": verdict }));
    }
    let rows = tests.iter().map(|test| {
        let [p50, p99, max] = [test.p50_us, test.p99_us, test.max_us].map(milliseconds);
        let (name, rate) = (test.operation.name().to_owned(), test.requests_per_second.to_string());
        [name, test.clients.to_string(), rate, p50, p99, max, test.errors.to_string()]
    });
    table::print(["TEST", "CLIENTS", "REQUESTS/S", "P50", "P99", "MAX", "ERRORS"], rows)?;
    output::line("")?;
    verdict.lines().iter().try_for_each(|line| output::line(line))
}

async fn measure(
    bench: &BenchArgs,
    args: &ClientArgs,
    client: &Client,
    prefix: &[u8],
    lease: LeaseId,
) -> Result<(Vec<Measurement>, Verdict), Failure> {
    let count = || client.range(KeyRange::prefix(prefix)).count_only().consistency(Consistency::Linearizable);
    let start = count().await?;
    if start.count != Some(0) {
        let name = args.encoding.encode(prefix);
        return Err(Failure::Usage(format!("there already are keys under {name}. Pass another --prefix")));
    }
    let members = client.members().await?;
    let voters = members.members.iter().filter(|member| member.role == MemberRole::Voter).count();
    let client_round_trip_us = match members.leader.filter(|_| !args.only_endpoints) {
        Some(leader) => round_trip_us(client, &leader.client_address).await,
        None => None,
    };

    let workload = Workload::create(client, prefix, value(bench.value_size).into(), lease).await?;
    let test = async |operation: Operation, clients: u16| {
        let unit = if clients == 1 { "client" } else { "clients" };
        output::message(&format!("testing: {}, {clients} {unit}", operation.name()));
        workload.measure(operation, clients, bench.duration / 5).await
    };
    let mut tests = vec![
        test(Operation::Write, 1).await?,
        test(Operation::LinearizableRead, 1).await?,
        test(Operation::Write, bench.clients).await?,
        test(Operation::LinearizableRead, bench.clients).await?,
    ];
    match test(Operation::LeaseRead, bench.clients).await {
        // The cluster may allow only linearizable reads.
        Err(Failure::Call(error)) if error.kind() == ErrorKind::FailedPrecondition => {
            output::message(&format!("d-engine: skipped the lease reads: {}", visible(error.message())));
        }
        measured => tests.push(measured?),
    }

    let leader_lease_us = microseconds(bench.leader_lease.unwrap_or(ReadConsistencyConfig::default().lease_duration));
    // With one client, no request waits behind another.
    let (write, read) = (&tests[0], &tests[1]);
    let check = |test: &Measurement| {
        Check::new(test.p99_us.saturating_sub(client_round_trip_us.unwrap_or_default()), leader_lease_us)
    };
    let verdict = Verdict {
        leader_lease_us,
        client_round_trip_us,
        network: (voters > 1).then(|| check(read)),
        disk: check(write),
        elections: count().await?.header.term.get().saturating_sub(start.header.term.get()),
    };
    Ok((tests, verdict))
}

/// The shortest time in which a member responds by itself; `None` if it cannot be reached at this address.
async fn round_trip_us(client: &Client, address: &str) -> Option<u64> {
    let mut shortest = Duration::MAX;
    for _ in 0..ROUND_TRIP_SAMPLES {
        let start = Instant::now();
        client.status(address).await.ok()?;
        shortest = shortest.min(start.elapsed());
    }
    Some(microseconds(shortest))
}

/// Bytes that do not repeat, so that a compressing disk or link does not flatter the results.
fn value(bytes: u32) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(bytes as usize).collect()
}

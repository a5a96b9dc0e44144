//! Leases: never ended early, never readable after their end, and ten thousand that end at once hold up no other client.
//! The simulation checks how long leases last while leaders and links fail.

use std::time::{Duration, Instant};

use d_engine_client::KeyRange;
use d_engine_tests::checkers::lifetime::{KeyRead, Lifetime};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::load::callers::MARGIN;
use d_engine_tests::load::leaseholders::{KeyReader, READS_AFTER_END};
use d_engine_tests::seed::seed;
use d_engine_tests::wait;
use fastrand::Rng;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

/// Without a change of leader, the time to live is exact: a read that begins after it does not find the key on any
/// node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_read_finds_a_key_whose_time_is_over() {
    const KEYS: usize = 30;
    let seed = seed();
    let mut rng = Rng::with_seed(seed);
    // A long lease: other load on the processor must not depose the leader.
    let extra = "[raft.read_consistency]\nlease_duration_ms = 2000\n".to_owned();
    let cluster = Cluster::start_with(Shape { extra, ..Shape::default() }).await;
    let start = Instant::now();
    let reader = KeyReader::new(&cluster.endpoints(), start, Duration::from_secs(5));
    let leader_term = cluster.leader_term().await;
    let mut tasks = JoinSet::new();
    for number in 0..KEYS {
        let (reader, client, mut rng) = (reader.clone(), cluster.client(wait::TIMEOUT), rng.fork());
        tasks.spawn(async move {
            let (key, ttl) = (format!("key {number}"), Duration::from_millis(rng.u64(200..2_500)));
            let sent = reader.now();
            client.put(&key, "").ttl(ttl).await.unwrap();
            let mut lifetime = Lifetime { key, promised_until: sent + ttl, ..Lifetime::default() };
            lifetime.due = Some(reader.now() + ttl);
            let mut after = 0;
            while after < READS_AFTER_END {
                let read = reader.read(&lifetime.key, &mut rng).await;
                after += usize::from(read.as_ref().is_some_and(|read| !read.found));
                lifetime.reads.extend(read);
            }
            lifetime
        });
    }
    let mut around = 0;
    while let Some(lifetime) = tasks.join_next().await {
        let lifetime = lifetime.unwrap();
        lifetime.check().unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
        let near = |read: &&KeyRead| read.begun + Duration::from_millis(50) > lifetime.promised_until;
        around += lifetime.reads.iter().filter(near).count();
    }
    assert_eq!(cluster.leader_term().await, leader_term, "the leader changed: nothing was shown");
    println!("{around} reads within 50 ms before the end, or after it");
}

/// All leases end at once, while other clients put keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_leases_that_end_at_once_block_no_client() {
    const LEASES: usize = 10_000;
    const GRANTERS: usize = 200;
    let cluster = Cluster::start_stable(3).await;
    let client = cluster.client(Duration::from_secs(60));
    let count = async || client.range(KeyRange::prefix("mass/")).count_only().await.unwrap().count.unwrap();
    // The leases are granted one after the other, and end together. A slow machine needs more time to grant them all
    // before that.
    let (mut end, mut granted) = (Instant::now(), Duration::ZERO);
    // A TTL begins when the put is applied, so a lease may outlast `end` by the latency of its put.
    let mut all_due = end;
    for seconds in [6, 20, 60] {
        let start = Instant::now();
        end = start + Duration::from_secs(seconds);
        let mut granting = JoinSet::new();
        for granter in 0..GRANTERS {
            let client = client.clone();
            granting.spawn(async move {
                let mut due = end;
                for number in 0..LEASES / GRANTERS {
                    let ttl = end.saturating_duration_since(Instant::now()).max(Duration::from_millis(100));
                    client.put(format!("mass/{granter}/{number}"), "").ttl(ttl).await.unwrap();
                    due = due.max(Instant::now() + ttl);
                }
                due
            });
        }
        while let Some(granter) = granting.join_next().await {
            all_due = all_due.max(granter.unwrap());
        }
        granted = start.elapsed();
        println!("{LEASES} leases granted within {granted:?}");
        let found = count().await;
        if Instant::now() < end {
            assert_eq!(found, LEASES as u64, "some ended early");
            break;
        }
    }
    assert!(Instant::now() < end, "this machine grants too slowly");

    let (mut before, mut during) = (Histogram::<u64>::new(3).unwrap(), Histogram::<u64>::new(3).unwrap());
    let mut pace = tokio::time::interval(Duration::from_millis(2));
    let after = all_due + Duration::from_secs(2);
    while Instant::now() < after || during.is_empty() {
        pace.tick().await;
        let sent = Instant::now();
        client.put("meanwhile", "").await.unwrap();
        let latencies = if sent < end { &mut before } else { &mut during };
        latencies.record(u64::try_from(sent.elapsed().as_micros()).unwrap()).unwrap();
    }
    let now = Instant::now();
    assert_eq!(count().await, 0, "what is due is read");
    let quantiles = |histogram: &Histogram<u64>| {
        [0.5, 0.99, 1.0].map(|quantile| Duration::from_micros(histogram.value_at_quantile(quantile)))
    };
    println!("the last count took {:?}", now.elapsed());
    println!(
        "puts before: {} {:?}; while they end: {} {:?}",
        before.len(),
        quantiles(&before),
        during.len(),
        quantiles(&during)
    );
    // A put waits until everything due has ended, which takes a third of the time that granting took.
    assert!(quantiles(&during)[2] < 5 * granted + MARGIN, "puts stood still");
}

//! The demo: three servers on this machine, a real data set, and many clients. One leader is killed and another one is
//! paused, watchers mirror everything, and a lock holder is stopped for too long. Then the demo checks the guarantees
//! of a coordination store, and exits with 1 if one was broken.
#![allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "a failed step ends the demo")]

mod fencing;
mod load;
mod mirror;
mod tally;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use comfy_table::{Table, presets};
use d_engine_client::Client;
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::load::data_set::{Entry, public_suffixes};
use indicatif::{ProgressBar, ProgressStyle};

use crate::fencing::Fenced;
use crate::load::Load;
use crate::mirror::{Mirror, MirrorResult};
use crate::tally::{CALL_TIMEOUT, Tally};

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let entries = Arc::new(public_suffixes());
    println!("d-engine demo: three servers on loopback, {} entries of the Public Suffix List\n", entries.len());
    let began = Instant::now();
    let mut cluster = Cluster::start_with(Shape::production()).await;
    let ready = began.elapsed();
    println!("three servers are ready after {ready:.1?}");

    let client = cluster.client(CALL_TIMEOUT);
    let tally = Arc::new(Tally::default());
    let leader = cluster.leader(&[]).await;
    let mirror = Mirror::start(cluster.node(leader).address.to_string()).await;
    println!("two watchers mirror the store, starting at its first revision");
    let bar = bar(entries.len() as u64, "loading");
    let loading = Instant::now();
    let load = Load::start(&client, &entries, &tally, &bar);

    let part = |tenths: usize| entries.len() * tenths / 10;
    load.reaches(part(3)).await;
    let leader = cluster.leader(&[]).await;
    let killed = leader;
    cluster.node_mut(leader).kill();
    tally.lost_leader("kill");
    say(&bar, &format!("killed node {leader}, the leader"));
    load.reaches(part(5)).await;
    cluster.node_mut(leader).start();
    cluster.node_mut(leader).ready().await;
    say(&bar, &format!("restarted node {leader}"));

    load.reaches(part(6)).await;
    let leader = cluster.leader(&[]).await;
    cluster.node_mut(leader).process().pause();
    tally.lost_leader("pause");
    say(&bar, &format!("paused node {leader}, the new leader, to simulate a partition"));
    load.reaches(part(9)).await;
    cluster.node_mut(leader).process().resume();
    say(&bar, &format!("resumed node {leader}"));

    // Every watcher must lose its node, whichever that is. A short pause breaks no watch, so that node restarts too.
    for id in cluster.nodes().iter().map(|node| node.id).filter(|id| *id != killed).collect::<Vec<_>>() {
        cluster.node_mut(id).restart().await;
        say(&bar, &format!("restarted node {id}, so that its watches must move"));
    }

    load.finish().await;
    let loading = loading.elapsed();
    bar.finish_and_clear();

    let fenced = fencing::play(&client, &cluster.addresses(), &tally).await;
    println!("paused a lock holder for {:.1?}, until another client acquired the lock", fenced.takeover);
    check_nodes(&cluster, &entries, &tally).await;
    let mirror_result = mirror.compare(&tally).await;
    report(&client, &tally, ready, loading, &fenced, mirror_result.as_ref());
    if tally.violations().is_empty() {
        return ExitCode::SUCCESS;
    }
    cluster.keep();
    ExitCode::FAILURE
}

/// Checks that every acknowledged write is on every node, by asking each directly.
async fn check_nodes(cluster: &Cluster, entries: &[Entry], tally: &Tally) {
    let bar = bar((entries.len() * cluster.nodes().len()) as u64, "checking");
    let revision = tally.highest_revision.load(Ordering::Relaxed);
    for node in cluster.nodes() {
        let found = match node.direct(d_engine_tests::wait::TIMEOUT).prefix("suffix/", revision).await {
            Ok(found) => found,
            Err(status) => return tally.violation(format!("node {} does not respond: {status}", node.id)),
        };
        for entry in entries {
            if found.get(entry.key.as_bytes()).is_none_or(|value| value != entry.value.as_bytes()) {
                tally.violation(format!("node {} lost {}", node.id, entry.key));
            }
            bar.inc(1);
        }
        if found.len() != entries.len() {
            tally.violation(format!("node {} has {} entries of {}", node.id, found.len(), entries.len()));
        }
    }
    bar.finish_and_clear();
}

fn report(
    client: &Client,
    tally: &Tally,
    ready: Duration,
    loading: Duration,
    fenced: &Fenced,
    mirror: Option<&MirrorResult>,
) {
    let writes = tally.acknowledged.load(Ordering::Relaxed);
    let reads = tally.reads.load(Ordering::Relaxed);
    let per_second = |count: u64| format!("{count} ({:.0}/s)", count as f64 / loading.as_secs_f64());
    let fail_overs = tally.fail_overs();
    for (what, _) in fail_overs.iter().filter(|(_, fail_over)| fail_over.is_none()) {
        tally.violation(format!("no write was acknowledged after the {what} of the leader"));
    }
    let violations = tally.violations();
    let stats = client.stats();
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.add_row(["time to ready, three servers".to_owned(), format!("{ready:.1?}")]);
    table.add_row(["writes acknowledged".to_owned(), per_second(writes)]);
    table.add_row(["reads completed".to_owned(), per_second(reads)]);
    table.add_row(["retries by the client".to_owned(), stats.retries.to_string()]);
    table.add_row([
        "writes retried by the demo".to_owned(),
        format!(
            "{} not applied, {} with unknown outcome (checked by a read first)",
            tally.not_applied.load(Ordering::Relaxed),
            tally.unknown.load(Ordering::Relaxed)
        ),
    ]);
    for (what, fail_over) in fail_overs {
        let after = fail_over.map_or("none".to_owned(), |fail_over| format!("{fail_over:.1?}"));
        table.add_row([format!("failover, {what} to next write"), after]);
    }
    let slowest = Duration::from_nanos(tally.slowest_nanos.load(Ordering::Relaxed));
    table.add_row(["slowest request".to_owned(), format!("{slowest:.1?} (timeout {CALL_TIMEOUT:?})")]);
    if let Some(MirrorResult { keys, events, revision, resumes }) = mirror {
        let times = if *resumes == 1 { "once".to_owned() } else { format!("{resumes} times") };
        let events = format!("{events}, covering every revision up to {revision}; resumed {times} on another node");
        table.add_row(["events watched".to_owned(), events]);
        table.add_row(["mirror".to_owned(), format!("{keys} keys at revision {revision}, compared with the store")]);
    }
    table.add_row([
        "paused lock holder".to_owned(),
        format!("fencing token {} rejected; its successor has token {}", fenced.refused, fenced.accepted),
    ]);
    let result = if violations.is_empty() {
        "every acknowledged write is on every node, exactly once; no request missed its deadline,\nno read was stale, \
         no event was lost or duplicated, and the mirror equals the store"
            .to_owned()
    } else {
        format!("{} VIOLATIONS", violations.len())
    };
    table.add_row(["result".to_owned(), result]);
    println!("{table}");
    for violation in violations.iter().take(10) {
        println!("VIOLATION: {violation}");
    }
}

/// Prints a line above the bar, or instead of it where it cannot be drawn.
fn say(bar: &ProgressBar, text: &str) {
    if bar.is_hidden() { println!("{text}") } else { bar.println(text) }
}

fn bar(length: u64, what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix:>9} {bar:40} {pos}/{len}").unwrap();
    ProgressBar::new(length).with_style(style).with_prefix(what)
}

//! Where the time of one caller's put and gets goes, from system call to system call, and how much of it the machine
//! takes in any case.

mod floor;
mod recording;

use std::time::Duration;

use clap::Args;
use comfy_table::{Cell, Table};
use d_engine_bench::{callers, tables};
use d_engine_client::Consistency;
use d_engine_tests::cluster::processes;
use d_engine_tests::cluster::transports::Transport;
use d_engine_tests::cluster::{Cluster, Shape};
use hdrhistogram::Histogram;

use crate::load::{self, Clients, Operation};
use recording::{Event, Moment};

/// Follows one caller's operations from process to process; needs `perf`, and root.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Seconds of load for each kind of operation.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Client,
    Leader,
    Follower,
}

/// A step in the course of an operation, and the event that marks it.
type Step = (&'static str, Role, Event);

const LEADER_HAS_IT: Step = ("leader has it", Role::Leader, Event::HasReceived);
const LEADER_TELLS: Step = ("leader tells a follower", Role::Leader, Event::Sends);
const FOLLOWER_HAS_IT: Step = ("follower has it", Role::Follower, Event::HasReceived);
const FOLLOWER_ANSWERS: Step = ("follower responds", Role::Follower, Event::Sends);
const LEADER_HAS_ANSWER: Step = ("leader has the response", Role::Leader, Event::HasReceived);
const LEADER_ANSWERS: Step = ("leader responds", Role::Leader, Event::Sends);
const CLIENT_HAS_ANSWER: Step = ("client has the response", Role::Client, Event::HasReceived);

/// The steps of each operation, from the moment at which the client sends it.
const WAYS: [(&str, Operation, &[Step]); 4] = [
    (
        "put",
        Operation::Put,
        &[
            LEADER_HAS_IT,
            LEADER_TELLS,
            FOLLOWER_HAS_IT,
            ("follower begins to sync", Role::Follower, Event::Syncs),
            ("follower has synced", Role::Follower, Event::HasSynced),
            FOLLOWER_ANSWERS,
            LEADER_HAS_ANSWER,
            LEADER_ANSWERS,
            CLIENT_HAS_ANSWER,
        ],
    ),
    (
        "put, on the leader's disk",
        Operation::Put,
        &[
            LEADER_HAS_IT,
            ("leader begins to sync", Role::Leader, Event::Syncs),
            ("leader has synced", Role::Leader, Event::HasSynced),
        ],
    ),
    (
        "linearizable get",
        Operation::Get(Consistency::Linearizable),
        &[
            LEADER_HAS_IT,
            LEADER_TELLS,
            FOLLOWER_HAS_IT,
            FOLLOWER_ANSWERS,
            LEADER_HAS_ANSWER,
            LEADER_ANSWERS,
            CLIENT_HAS_ANSWER,
        ],
    ),
    ("lease get", Operation::Get(Consistency::Lease), &[LEADER_HAS_IT, LEADER_ANSWERS, CLIENT_HAS_ANSWER]),
];

pub(crate) async fn measure(arguments: &Arguments) {
    let duration = Duration::from_secs(arguments.seconds);
    let mut cluster = Cluster::start_with(Shape::production()).await;
    let clients = Clients::connect(&cluster.addresses(), Transport::Pipeline, 256).await;
    let leader = cluster.leader(&[]).await;
    let leader = cluster.node_mut(leader).process().id();
    let mut servers = processes::servers();
    servers.retain(|id| *id != leader);
    let processes = Processes { client: std::process::id(), leader, followers: servers };
    let mut table = tables::table(["operation", "step", "p10 µs", "p50 µs"]);
    for (name, operation, way) in WAYS {
        eprintln!("{name} ...");
        let unseen = load::measure(&clients, operation, 1, duration).await;
        let recording = tokio::task::spawn_blocking({
            let processes = processes.clone();
            move || recording::record(&processes.all(), duration)
        });
        // A little longer than the recording.
        load::measure(&clients, operation, 1, duration + Duration::from_secs(1)).await;
        let moments = recording.await.expect("the recording succeeds");
        let times = processes.times(&moments, way);
        let steps = way.iter().map(|(step, ..)| *step).chain(["all of it"]);
        for (number, (step, times)) in steps.zip(&times).enumerate() {
            add_row(&mut table, if number == 0 { name } else { "" }, step, times);
        }
        table.add_row(["", "unrecorded", "", &unseen.p50_us.to_string()]);
    }
    for (what, times) in floor::measure() {
        add_row(&mut table, "the machine", what, &times);
    }
    println!("{table}");
    println!("one caller; a step's time is since the one before it, medians do not add up");
}

fn add_row(table: &mut Table, name: &str, step: &str, nanoseconds: &Histogram<u64>) {
    let micros = |quantile| format!("{:.1}", nanoseconds.value_at_quantile(quantile) as f64 / 1e3);
    let numbers = [micros(0.1), micros(0.5)].map(tables::right);
    table.add_row([Cell::new(name), Cell::new(step)].into_iter().chain(numbers));
}

#[derive(Clone)]
struct Processes {
    client: u32,
    leader: u32,
    followers: Vec<u32>,
}

impl Processes {
    fn all(&self) -> Vec<u32> {
        [self.client, self.leader].into_iter().chain(self.followers.iter().copied()).collect()
    }

    /// Nanoseconds of each step over all operations, followed by their total.
    fn times(&self, moments: &[Moment], way: &[Step]) -> Vec<Histogram<u64>> {
        let mut times = vec![callers::latencies(); way.len() + 1];
        // With one caller an operation lasts until the next is sent.
        let is_sent = |moment: &Moment| moment.process == self.client && moment.event == Event::Sends;
        for operation in moments.chunk_by(|_, next| !is_sent(next)) {
            // The follower that answered first counts. Operations with a missing step are ignored.
            let followed = self.followers.iter().filter_map(|follower| self.follow(operation, way, *follower));
            let Some(reached) = followed.min_by(|one, other| one.iter().rev().cmp(other.iter().rev())) else {
                continue;
            };
            let mut last = operation[0].at;
            for (times, at) in times.iter_mut().zip(&reached) {
                times.saturating_record(nanoseconds(*at - last));
                last = *at;
            }
            times[way.len()].saturating_record(nanoseconds(last - operation[0].at));
        }
        times
    }

    /// When the operation reached each step, if this follower took part in it.
    fn follow(&self, operation: &[Moment], way: &[Step], follower: u32) -> Option<Vec<Duration>> {
        let mut rest = operation.iter().skip(1);
        let reached = way.iter().map(|(_, role, event)| {
            let process = match role {
                Role::Client => self.client,
                Role::Leader => self.leader,
                Role::Follower => follower,
            };
            rest.find(|moment| moment.process == process && moment.event == *event).map(|moment| moment.at)
        });
        reached.collect()
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

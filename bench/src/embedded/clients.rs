//! The three ways for an application to use its embedded engine: `engine.client()`, `engine.connect()`, and a network
//! client that connects to the engine's port over loopback.

use std::sync::Arc;
use std::time::Duration;

use comfy_table::Table;
use d_engine::prelude::{Client, Connect, EmbeddedClient};
use d_engine::server::config::PersistenceStrategy::DiskFirst;
use d_engine_bench::callers::{self, Caller, Load, key};
use d_engine_bench::tables::{add_row, table};
use d_engine_client::{Bytes, Consistency};
use d_engine_tests::wait::{self, TIMEOUT};

use super::group::Group;
use super::{KEYS, VALUE_BYTES, bar, writes};

const WARM_UP: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    EventualGet,
    LinearizableGet,
    Put,
}

const OPERATIONS: [(Operation, &str); 3] = [
    (Operation::EventualGet, "eventual get"),
    (Operation::LinearizableGet, "linearizable get"),
    (Operation::Put, "durable put"),
];

#[derive(Clone)]
enum AnyClient {
    Direct(Arc<EmbeddedClient>),
    Full(Client),
}

struct Calling {
    client: AnyClient,
    operation: Operation,
    value: Bytes,
}

impl Caller for Calling {
    async fn call(&mut self) -> bool {
        let key = key(fastrand::u64(..KEYS));
        match (&self.client, self.operation) {
            (AnyClient::Direct(client), Operation::EventualGet) => {
                // This read never waits, and the engine needs the same threads.
                tokio::task::coop::consume_budget().await;
                client.get_eventual(key).await.is_ok()
            }
            (AnyClient::Direct(client), Operation::LinearizableGet) => {
                tokio::task::coop::consume_budget().await;
                client.get_linearizable(key).await.is_ok()
            }
            (AnyClient::Direct(client), Operation::Put) => client.put(key, &self.value).await.is_ok(),
            (AnyClient::Full(client), Operation::EventualGet) => {
                client.get(key).consistency(Consistency::Eventual).await.is_ok()
            }
            (AnyClient::Full(client), Operation::LinearizableGet) => {
                client.get(key).consistency(Consistency::Linearizable).await.is_ok()
            }
            (AnyClient::Full(client), Operation::Put) => client.put(key, self.value.clone()).await.is_ok(),
        }
    }
}

/// One operation with one number of callers, by each client.
struct Row {
    role: &'static str,
    operation: &'static str,
    callers: usize,
    /// `None` for writes on a follower.
    direct: Option<Load>,
    connected: Load,
    loopback: Load,
    /// A network client that bypasses this node and asks the leader; `None` where that is the same as `loopback`.
    to_leader: Option<Load>,
}

/// Measures a single node, or the leader and then a follower of three, for each number in `processes`.
pub(super) async fn measure(processes: &[u32], callers: &[usize], duration: Duration) -> Table {
    let mut rows = Vec::new();
    for processes in processes.iter().copied() {
        let group = Group::start_listening(processes, DiskFirst).await;
        let engine = group.leader();
        writes::fill(&engine.client(), KEYS, VALUE_BYTES).await;
        let role = if processes == 1 { "single node" } else { "leader" };
        rows.extend(measure_role(&group, role, callers, duration).await);
        if processes > 1 {
            let client = engine.connect().await.expect("the engine runs");
            client.transfer_leadership().await.expect("another member takes over");
            let follows = || engine.leader_info().filter(|leader| leader.leader_id != engine.node_id());
            wait::until("another leader", TIMEOUT, || async { follows() }).await;
            rows.extend(measure_role(&group, "follower", callers, duration).await);
        }
        group.stop().await;
    }
    table_of(&rows)
}

async fn measure_role(group: &Group, role: &'static str, callers: &[usize], duration: Duration) -> Vec<Row> {
    let (engine, peers): (_, Vec<u32>) = (group.leader(), group.peers().collect());
    let direct = AnyClient::Direct(engine.client());
    let connected = AnyClient::Full(engine.connect().await.expect("the engine runs"));
    let address = engine.listen_address().expect("the engine has a port").to_string();
    let network = async |only_endpoints: bool| {
        let builder = Client::builder().endpoints([&address]).only_endpoints(only_endpoints);
        AnyClient::Full(builder.connect().await.expect("the port serves"))
    };
    let follows = !engine.is_leader();
    let (loopback, to_leader) = (network(follows).await, network(false).await);
    let progress = bar((OPERATIONS.len() * callers.len()) as u64, "rows");
    let mut rows = Vec::new();
    for (operation, name) in OPERATIONS {
        for callers in callers.iter().copied() {
            let load = async |client: &AnyClient| {
                let caller = || Calling { client: client.clone(), operation, value: vec![b'x'; VALUE_BYTES].into() };
                callers::load(&peers, callers, WARM_UP, duration, caller).await
            };
            let can_serve = operation != Operation::Put || !follows;
            let direct = if can_serve { Some(load(&direct).await) } else { None };
            // In both orders, because whichever client runs first also warms up the cluster.
            let (connected_first, loopback_second) = (load(&connected).await, load(&loopback).await);
            let loopback = faster(loopback_second, load(&loopback).await);
            let connected = faster(connected_first, load(&connected).await);
            let needs_leader = follows && operation != Operation::EventualGet;
            let to_leader = if needs_leader { Some(load(&to_leader).await) } else { None };
            rows.push(Row { role, operation: name, callers, direct, connected, loopback, to_leader });
            progress.inc(1);
        }
    }
    progress.finish_and_clear();
    rows
}

/// The faster of two runs, with the errors of both.
fn faster(first: Load, second: Load) -> Load {
    let errors = first.errors + second.errors;
    Load { errors, ..if first.per_second > second.per_second { first } else { second } }
}

fn table_of(rows: &[Row]) -> Table {
    let clients =
        ["engine.client()", "engine.connect()", "loopback", "connect / loopback", "TCP to the leader", "failed"];
    let mut table = table([&["per second (CPU µs/op of all members)", "member", "callers"][..], &clients[..]].concat());
    let cell = |load: &Load| format!("{:.0} ({:.2})", load.per_second, load.own_cpu_us + load.servers_cpu_us);
    for Row { role, operation, callers, direct, connected, loopback, to_leader } in rows {
        let failed: u64 = direct.iter().chain([connected, loopback]).chain(to_leader).map(|load| load.errors).sum();
        let cells = [
            (*role).to_owned(),
            callers.to_string(),
            direct.as_ref().map_or_else(|| "NotLeader".to_owned(), cell),
            cell(connected),
            cell(loopback),
            format!("{:.2}", connected.per_second / loopback.per_second),
            to_leader.as_ref().map(cell).unwrap_or_default(),
            failed.to_string(),
        ];
        add_row(&mut table, operation, cells);
    }
    table
}

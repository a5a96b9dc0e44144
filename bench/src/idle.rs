//! The memory of clients that do nothing: their own, and that of their connections on the server.

use comfy_table::Table;
use d_engine_bench::tables;
use d_engine_client::Client;
use d_engine_tests::cluster::{Cluster, Shape};

use d_engine_tests::cluster::processes;

/// Bytes per client.
pub(crate) struct Idle {
    clients: usize,
    bytes_per_client: f64,
    server_bytes_per_connection: f64,
}

/// Builds this many clients of one node, lets each read once, and measures the memory that they and the server keep.
pub(crate) async fn measure(number: usize) -> Idle {
    let cluster = Cluster::start_with(Shape { nodes: 1, ..Shape::production() }).await;
    let servers = processes::servers();
    let resident = |ids: &[u32]| ids.iter().map(|id| processes::resident_bytes(*id)).sum::<u64>() as f64;
    let own = [std::process::id()];
    let connect = async || {
        let client = Client::builder().endpoints(cluster.addresses()).connect().await.expect("the node is ready");
        client.get("nothing").await.expect("a healthy node");
        client
    };
    // One-time costs of the first clients do not count.
    for _ in 0..10 {
        connect().await.close();
    }
    let before = (resident(&own), resident(&servers));
    let mut clients = Vec::with_capacity(number);
    for _ in 0..number {
        clients.push(connect().await);
    }
    let each = |after: f64, before: f64| (after - before).max(0.0) / number as f64;
    let (bytes_per_client, server_bytes_per_connection) =
        (each(resident(&own), before.0), each(resident(&servers), before.1));
    Idle { clients: clients.len(), bytes_per_client, server_bytes_per_connection }
}

pub(crate) fn table(idle: &Idle) -> Table {
    let mut table = tables::table(["idle clients of one node", "bytes per client", "server bytes per connection"]);
    table.add_row([
        idle.clients.to_string(),
        format!("{:.0}", idle.bytes_per_client),
        format!("{:.0}", idle.server_bytes_per_connection),
    ]);
    table
}

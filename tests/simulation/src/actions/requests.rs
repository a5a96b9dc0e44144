//! Reads and writes. Unlike those of a client, these also reach deposed leaders, predecessors and clones.

use std::rc::Rc;

use d_engine_proto::v1::Consistency;
use d_engine_tests::wait;
use futures_util::future::join_all;

use super::Turn;
use crate::clock;
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::settings::{one_in, time_between};

const KEY: &str = "probe";

/// Writes at every node that believes that it leads.
pub(super) async fn write(Turn { cluster, .. }: Turn) {
    join_all(cluster.leaders().iter().map(|leader| write_at(cluster, leader))).await;
}

/// Reads at every node.
pub(super) async fn read(Turn { cluster, .. }: Turn) {
    join_all(cluster.machines_and_leftovers().iter().map(|machine| read_at(cluster, machine))).await;
}

/// Reads as soon as a write is acknowledged, when the fewest nodes know of it.
pub(super) async fn write_and_read(turn: Turn) {
    let at = async |leader: Rc<Machine>| {
        if write_at(turn.cluster, &leader).await {
            read(turn.clone()).await;
        }
    };
    join_all(turn.cluster.leaders().into_iter().map(at)).await;
}

/// Reads twice while a write is under way. What one node has shown, the others must show too.
pub(super) async fn read_and_read(turn: Turn) {
    let reads = async {
        wait::pass(time_between(5, 160)).await;
        read_at(turn.cluster, &turn.cluster.any()).await;
        read(turn.clone()).await;
    };
    tokio::join!(write(turn.clone()), reads);
}

/// Two clients send so much at once that the fair queue has to share the log. Each write must get its own revision.
pub(super) async fn flood(Turn { cluster, .. }: Turn) {
    // It costs as much as a hundred other requests.
    if !one_in(8) {
        return;
    }
    let (clients, value) = ([cluster.client(), cluster.client()], "x".repeat(512));
    let puts = clients.iter().cycle().take(96).map(|client| client.put("flood", &value).into_future());
    let mut revisions: Vec<_> = join_all(puts).await.into_iter().flatten().map(|put| put.header.revision).collect();
    revisions.sort_unstable();
    if let Some(pair) = revisions.windows(2).find(|pair| pair[0] == pair[1]) {
        cluster.report(format!("two writes were acknowledged with revision {}", pair[0]));
    }
}

/// Returns whether the write was acknowledged.
async fn write_at(cluster: &Cluster, machine: &Machine) -> bool {
    let least = cluster.ledger.borrow().revision + 1;
    let Ok(response) = machine.direct.put(KEY, "").await else { return false };
    observe(cluster, &format!("a write on {machine}"), response.header.unwrap_or_default().revision, least);
    true
}

async fn read_at(cluster: &Cluster, machine: &Machine) {
    let consistency = if one_in(3) { Consistency::Lease } else { Consistency::Linearizable };
    let (least, began) = (cluster.ledger.borrow().revision, clock::elapsed());
    let Ok(response) = machine.direct.get(KEY, consistency, 0).await else { return };
    if consistency == Consistency::Linearizable {
        cluster.check_quorum(began);
    }
    let revision = response.header.unwrap_or_default().revision;
    observe(cluster, &format!("a {consistency:?} read on {machine}"), revision, least);
}

fn observe(cluster: &Cluster, request: &str, revision: u64, least: u64) {
    if revision < least {
        cluster.report(format!("{request} returned revision {revision}, and earlier responses require {least}"));
    }
    let mut ledger = cluster.ledger.borrow_mut();
    ledger.revision = ledger.revision.max(revision);
}

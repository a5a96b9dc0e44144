//! A leader is deposed without noticing, and a follower that lacks the last write could still ask it to confirm a read.
//! Random faults and clients hardly ever meet like this.

use std::time::Duration;

use d_engine_proto::v1::Consistency;
use d_engine_tests::wait;
use futures_util::future::try_join_all;

use crate::cluster::{Cluster, OPERATOR_TIMEOUT, Order, cut};
use crate::settings::name;
use crate::trace;

const KEY: &str = "stale-read";
/// Longer than an election, so that a read outlasts one.
const READ_TIME_MAX: Duration = Duration::from_secs(3);

/// Tries that once with the last leader. Fails if a read misses a write that was acknowledged before the read began.
pub(crate) async fn provoke(cluster: &Cluster) -> Result<(), String> {
    trace::count("unaware leader");
    let deposed = cluster.leader();
    let mut majority: Vec<u32> = cluster.ids().filter(|id| *id != deposed).collect();
    fastrand::shuffle(&mut majority);
    // Of five nodes, one stays with the leader.
    let mut minority = majority.split_off(cluster.settings.nodes as usize / 2 + 1);
    minority.push(deposed);

    try_join_all(cluster.ids().map(|id| read(cluster, id, 0))).await?;
    let Some((_, first)) = write(cluster, &[deposed]).await else { return Ok(()) };
    let names = |ids: &[u32]| ids.iter().copied().map(name).collect::<Vec<_>>();
    cut(&names(&minority), &names(&majority), async {
        if fastrand::bool() {
            // The next leader may not know that the write is committed.
            try_join_all(majority.iter().map(|id| read(cluster, *id, first))).await?;
        }
        let Some((leader, second)) = write(cluster, &majority).await else { return Ok(()) };
        let reader = minority.iter().chain(&majority).copied().find(|id| ![deposed, leader].contains(id));
        let reader = reader.expect("there are at least three nodes");
        // Often before the reader learns that the write is committed.
        turmoil::hold(name(leader), name(reader));
        cluster.order(Order::Admit { from: reader, to: deposed });
        let result = read(cluster, reader, second).await;
        cluster.order(Order::Hear);
        turmoil::release(name(leader), name(reader));
        result
    })
    .await
}

/// Returns the node that acknowledged a write, and its revision; `None` if none of them leads in time.
async fn write(cluster: &Cluster, nodes: &[u32]) -> Option<(u32, u64)> {
    let writing = async {
        loop {
            let leader = cluster.leader();
            if nodes.contains(&leader)
                && let Ok(response) = cluster.direct(leader).put(KEY, "").await
            {
                return Some((leader, response.header?.revision));
            }
            wait::pass(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(OPERATOR_TIMEOUT, writing).await.ok()?
}

/// Reads on one node until that succeeds or the time is up. Only a stale result is an error.
async fn read(cluster: &Cluster, id: u32, written: u64) -> Result<(), String> {
    let node = cluster.direct(id);
    let reading = async {
        loop {
            match node.get(KEY, Consistency::Linearizable, 0).await {
                Ok(response) => return response.kv.map_or(0, |kv| kv.mod_revision),
                Err(_) => wait::pass(cluster.settings.step).await,
            }
        }
    };
    match tokio::time::timeout(READ_TIME_MAX, reading).await {
        Ok(found) if found < written => {
            Err(format!("a linearizable read on n{id} found revision {found} after {written} was acknowledged"))
        }
        _ => Ok(()),
    }
}

//! What linearizable reads and lease reads rely on.

use d_engine_tests::wait;

use super::steps::{SECOND, assert_reached, isolate, members};
use crate::actions::lasting::slow_down;
use crate::actions::read_index::ask;
use crate::clock::{self, NEVER};
use crate::cluster::Cluster;
use crate::host::Delays;
use crate::network;
use crate::progress::Progress;

/// The leader asks the other follower once the quickest is paused, and confirms no read once it is partitioned.
pub(super) async fn quickest_quorum_confirms_reads(cluster: &'static Cluster) -> Result<(), String> {
    network::speed_up(NEVER);
    let [leader, followers @ ..] = members(cluster);
    let read_often = async || {
        for _ in 0..3 {
            ask(cluster, &leader).await.ok_or("a read was not confirmed")?;
        }
        Ok::<_, String>(())
    };
    for follower in &followers {
        read_often().await?;
        follower.pause(clock::elapsed() + SECOND / 5);
        read_often().await?;
        wait::pass(SECOND).await;
    }
    assert_reached("read/quickest-quorum");
    assert_reached("read/hedged");
    read_often().await?;
    isolate(&leader, NEVER);
    ask(cluster, &leader).await.map_or(Ok(()), |()| Err("a partitioned leader has confirmed a read".to_owned()))
}

/// The followers apply each entry before the leader does. No client reads, so only the invariants can notice.
pub(super) async fn lease_reads_cover_sent_commits(cluster: &'static Cluster) -> Result<(), String> {
    Progress::start(cluster, 0).await;
    let [leader, ..] = members(cluster);
    slow_down(&[leader], |delays| Delays { apply: SECOND / 10, ..delays });
    wait::pass(5 * SECOND).await;
    Ok(())
}

//! Snapshots between nodes in one process, with a state machine of files.

use super::*;

impl Cluster {
    pub(super) async fn settled(&self, commands: usize) {
        until("all are applied", || self.nodes.iter().all(|node| node.list.commands().len() >= commands)).await;
    }
}

async fn propose(node: &Node, commands: std::ops::Range<u32>) {
    for number in commands {
        within(node.consensus.propose(Bytes::from(number.to_string()))).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_of_what_is_applied_and_is_found_again_while_nothing_changes() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    propose(leader, 0..5).await;
    let applied = leader.list.applied().position.unwrap().index;
    assert_eq!(within(leader.consensus.trigger_snapshot()).await.unwrap(), applied);
    assert_eq!(within(leader.consensus.trigger_snapshot()).await.unwrap(), applied);
    propose(leader, 5..6).await;
    assert!(within(leader.consensus.trigger_snapshot()).await.unwrap() > applied);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_kept_as_far_as_the_state_machine_is_not_durable_whatever_the_snapshot_holds() {
    let cluster = Cluster::start_stable(1).await;
    let leader = cluster.leader().await;
    let purged = || cluster.engines[0].state().unwrap().purged;
    let purged_to = async |position| {
        until("the log is purged", || purged() >= position).await;
        assert_eq!(purged(), position);
    };
    propose(leader, 0..10).await;
    // From here on, its disk makes nothing durable.
    let durable = leader.list.applied().position;
    *leader.list.durable_to.lock() = durable;
    propose(leader, 10..20).await;
    assert!(Some(within(leader.consensus.trigger_snapshot()).await.unwrap()) > durable.map(|durable| durable.index));
    purged_to(durable).await;
    // From here on, it makes everything durable again.
    *leader.list.durable_to.lock() = None;
    propose(leader, 20..30).await;
    within(leader.consensus.trigger_snapshot()).await.unwrap();
    purged_to(leader.list.applied().position).await;
}

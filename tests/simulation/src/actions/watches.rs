//! Watches that must make progress while faults last. The workload checks what watches deliver.

use std::time::Duration;

use d_engine_server::consensus::Membership;
use d_engine_tests::wait;

use super::{Turn, unique};
use crate::clock;
use crate::cluster::Cluster;
use crate::settings::time_between;

/// A watch leaves a node that has had no leader for five seconds. The node needs a moment to notice that.
const SILENCE_MAX: Duration = Duration::from_secs(7);
/// A node that has had no fault for so long has caught up.
pub(super) const CATCH_UP_TIME: Duration = Duration::from_secs(3);

/// While the faults are confined to a minority, a watch gets an event once it has tried each node of that minority.
pub(super) async fn watch(Turn { cluster, .. }: Turn) {
    let (client, key) = (cluster.client(), unique("watched"));
    let Ok(mut events) = client.watch(&key).await else { return };
    let minority = cluster.settings.nodes / 2;
    let overdue = async {
        wait::pass(time_between(100, 5000)).await;
        let (sent, members) = (clock::elapsed(), cluster.members());
        client.put(&key, "").await.ok()?;
        wait::pass(SILENCE_MAX * minority + CATCH_UP_TIME).await;
        disturbed_minority(cluster, &members, sent).map(|_| sent)
    };
    tokio::select! {
        biased;
        _ = events.next() => {}
        sent = overdue => if let Some(sent) = sent {
            cluster.report(format!("the watch of {key} has not delivered the write of {sent:?}"));
        },
    }
}

/// The members that have had a fault `since` then, if they are a minority and the `members` are still the same voters.
pub(super) fn disturbed_minority(cluster: &Cluster, members: &Membership, since: Duration) -> Option<Vec<u32>> {
    let is_disturbed = |id: &u32| {
        let machine = cluster.machine(*id);
        !machine.is_in(members) || machine.disturbance.end() + CATCH_UP_TIME > since
    };
    let is_complete = *members == *cluster.members() && members.voters().count() == cluster.ids().count();
    let is_stable = is_complete && cluster.no_pre_vote.end() < since;
    let disturbed: Vec<_> = cluster.ids().filter(is_disturbed).collect();
    (is_stable && disturbed.len() <= cluster.ids().count() / 2).then_some(disturbed)
}

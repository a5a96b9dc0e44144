//! Read indexes, taken inside the nodes. A client notices a stale one only if its node happens to be behind as well.

use std::rc::Rc;

use d_engine_client::NodeId;
use d_engine_tests::wait;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::Turn;
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::settings::time_between;
use crate::{clock, network};

/// Asks every node, often several times in a row.
pub(super) async fn ask_all(Turn { cluster, .. }: Turn) {
    let times = if fastrand::bool() { 1 } else { fastrand::u32(2..12) };
    let keep_asking = async |machine: &Rc<Machine>| {
        for _ in 0..times {
            tokio::join!(ask(cluster, machine), read_by_lease(cluster, machine));
            wait::pass(time_between(5, 80)).await;
        }
    };
    join_all(cluster.machines().iter().map(keep_asking)).await;
}

/// Asks the leader after each rare step of a protocol, since states such as a joint configuration are brief. Never returns.
pub(crate) async fn ask_after_events(cluster: &Cluster) {
    let events = stream::repeat(()).then(|()| cluster.event.notified());
    let ask_leader = async |()| {
        if let Some(leader) = cluster.leader() {
            ask(cluster, &leader).await;
        }
    };
    events.for_each_concurrent(None, ask_leader).await;
}

/// Checks one read index; `None` if the node gets none.
pub(crate) async fn ask(cluster: &Cluster, machine: &Rc<Machine>) -> Option<()> {
    let (node, committed) = (machine.node()?, cluster.invariants.borrow().commit_index());
    let replaced_before = replacement(cluster, machine);
    let read = async move { Some((clock::elapsed(), node.read_index().await?, network::heard())) };
    let (began, index, heard) = machine.spawn(read)?.await.ok()??;
    cluster.check(|_| cluster.invariants.borrow().a_quorum_has_confirmed(began, &heard));
    if index < committed {
        cluster.report(format!("{machine} got the read index {index} after entry {committed} was committed"));
    }
    if replaced_before.is_some() && replaced_before == replacement(cluster, machine) {
        cluster.report(format!("{machine} got a read index from a leader that knows that it was replaced"));
    }
    Some(())
}

/// The invariants check only the lease reads that do not wait.
async fn read_by_lease(cluster: &Cluster, machine: &Machine) -> Option<()> {
    let (node, sent) = (machine.node()?, cluster.invariants.borrow().promises.commit_sent_by(machine));
    let read = async move { node.confirm_read_by_lease().await.ok()?.map(|_| node.applied_index()) };
    let applied = machine.spawn(read)?.await.ok()??;
    if applied < sent {
        cluster
            .report(format!("{machine} confirmed a lease read at entry {applied}, and had sent the commit of {sent}"));
    }
    Some(())
}

/// The term of the last leader and the successor's incarnation, if that leader has committed the machine's replacement.
fn replacement(cluster: &Cluster, machine: &Machine) -> Option<(u64, u64)> {
    let leader = cluster.leader()?.node().filter(|node| node.leads())?;
    let incarnation = leader.committed_membership().get(NodeId(machine.id))?.incarnation;
    let is_replaced = machine.incarnation() != Some(incarnation) && !machine.is_in(&leader.membership());
    is_replaced.then(|| (leader.progress().term.get(), incarnation))
}

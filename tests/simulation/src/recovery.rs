//! An operator who repairs the cluster by the documented procedures, and the liveness that is demanded after the faults.

use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::{CheckFinding, NodeId};
use d_engine_tests::wait;
use futures_util::future::join_all;

use crate::actions::moves;
use crate::cluster::Cluster;
use crate::fault_model::FaultModel;
use crate::machine::Machine;
use crate::settings::Joining;
use crate::{clock, trace};

const REPAIR_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than a delayed command of an operator is under way.
const STABLE_TIME: Duration = Duration::from_millis(1500);
/// A cluster that has lost its quorum gets this long to do something wrong.
const LOST_QUORUM_TIME: Duration = Duration::from_secs(8);

/// Replaces, adds and promotes members while faults go on. Never returns.
pub(crate) async fn keep_repairing(cluster: &Cluster) {
    let keep_repairing_one = async |id| {
        loop {
            wait::pass(REPAIR_INTERVAL.mul_f64(1.0 + 2.0 * fastrand::f64())).await;
            repair(cluster, id).await;
        }
    };
    let keep_removing_unstarted = async {
        loop {
            wait::pass(REPAIR_INTERVAL).await;
            if let Some(id) = unstarted_member(cluster) {
                let _ = cluster.client().remove_member(id).await;
            }
        }
    };
    tokio::join!(join_all(cluster.ids().map(keep_repairing_one)), keep_removing_unstarted);
}

/// A member that was added through etcd's API. It has no machine.
fn unstarted_member(cluster: &Cluster) -> Option<NodeId> {
    cluster.members().members.keys().copied().find(|member| cluster.ids().all(|id| id != member.get()))
}

/// Takes the next step towards a membership in which the machine of this ID votes. Any request may fail.
async fn repair(cluster: &Cluster, id: u32) {
    let (members, machine) = (cluster.members(), cluster.machine(id));
    if members.members.is_empty() {
        return;
    }
    let request = match members.members.get(&NodeId(id)) {
        Some((member, votes)) if cluster.holder(id).is_some_and(|holder| holder.has_its_address()) => {
            if *votes || member.promotable {
                return;
            }
            cluster.client().promote_member(NodeId(id))
        }
        _ if machine.is_refused.get() && machine.cluster_id().is_some() && !machine.is_in(&members) => {
            let successor = cluster.add_successor(id);
            if members.get(NodeId(id)).is_none() && fastrand::bool() {
                successor.placement.borrow_mut().joining = Joining::Itself;
            }
            return cluster.destroy(&machine);
        }
        Some(_) if FaultModel::promises_self_replacement(cluster, id) => return,
        Some(_) => cluster.client().remove_member(NodeId(id)),
        None => cluster.client().add_member(&machine.peer_address()),
    };
    let _ = request.await;
}

/// Repairs the cluster after the last fault. Returns false if it is lost, as far as the fault model allows that.
pub(crate) async fn recover(cluster: &Cluster) -> Result<bool, String> {
    trace::say("no more faults");
    let recovered = tokio::select! {
        recovered = wait_until_complete(cluster) => recovered?,
        () = keep_repairing(cluster) => unreachable!("it never returns"),
    };
    if cluster.model.borrow().has_divergence() {
        // If it stops the wrong member, that fails the run.
        let _ = cluster.client().check().await;
        wait::pass(STABLE_TIME).await;
    }
    Ok(recovered)
}

async fn wait_until_complete(cluster: &Cluster) -> Result<bool, String> {
    let (start, mut last_problem) = (clock::elapsed(), clock::elapsed());
    while clock::elapsed() < last_problem + STABLE_TIME {
        cluster.ids().for_each(|id| tidy_up(cluster, id));
        if let Some(problem) = cluster.machines().iter().find_map(|machine| problem(cluster, machine)) {
            last_problem = clock::elapsed();
            if last_problem > start + LOST_QUORUM_TIME && !cluster.model.borrow().promises_recovery(cluster) {
                trace::count("lost cluster");
                return Ok(false);
            }
            if last_problem > start + wait::TIMEOUT {
                return Err(format!("{:?} after the last fault, {problem}", wait::TIMEOUT));
            }
        }
        wait::pass(REPAIR_INTERVAL).await;
    }
    trace::say("the cluster has recovered");
    Ok(cluster.model.borrow().promises_recovery(cluster))
}

/// Gives the member's addresses to the machine that has its data, and removes the machines that cannot know that they
/// are not needed. A predecessor or a clone has to stop by itself, unless a node's error asks the operator to stop it.
fn tidy_up(cluster: &Cluster, id: u32) {
    if let Some(holder) = cluster.holder(id).filter(|it| *it != cluster.machine(id) || !it.has_its_address()) {
        cluster.assign_addresses(&holder);
    }
    moves::finish_update(cluster, id);
    moves::list_running_members(cluster, &cluster.machine(id));
    let machine = cluster.machine(id);
    for other in cluster.machines().iter().filter(|other| other.id == id && **other != machine) {
        let known = other.configuration();
        let has_voted = other.is_in(&known.members) && known.will_vote(id);
        // A clone learns where its original has moved only from a member that it knows, and whose address it has.
        let can_ask = |peer: &Machine| {
            let is_configured = other.placement.borrow().peers[&peer.id] == peer.peer_address();
            peer.is_in(&known.members) && (is_configured || peer.is_recorded_in(&known.members))
        };
        let cannot_find_original = other.incarnation() == machine.incarnation()
            && known.member(id).is_some_and(|member| member.peer_address != machine.peer_address())
            && cluster.ids().all(|peer| peer == id || !can_ask(&cluster.machine(peer)));
        let is_reported = other.is_reported_as_copy.get() && machine.is_reported_as_copy.get();
        if other.cluster_id().is_none()
            || is_reported
            || (!has_voted || cannot_find_original) && problem(cluster, &machine).is_none()
        {
            cluster.destroy(other);
        }
    }
}

/// Why this machine is not yet part of a complete cluster.
fn problem(cluster: &Cluster, machine: &Rc<Machine>) -> Option<String> {
    let known = machine.configuration();
    let problem = if cluster.machine(machine.id) != *machine {
        "has not stopped, although another process is the member"
    } else if machine.node().is_none_or(|node| machine.host.enter(|| node.leader()).is_none()) {
        "is down or has no leader"
    } else if !machine.is_in(&known.members) || !known.will_vote(machine.id) {
        "is no voter"
    } else if known.voter_sets.len() > 1 || known.members != *cluster.members() || unstarted_member(cluster).is_some() {
        "is in a membership change"
    } else {
        return None;
    };
    Some(format!("{machine} {problem}"))
}

/// Checks that no role is lost, that all states are the same, and that no node has kept a storage format that older
/// versions would open and misread.
pub(crate) async fn check_stores(cluster: &Cluster) -> Result<(), String> {
    let client = cluster.client();
    let shown = wait::until("the roles", wait::TIMEOUT, || async { client.access(None).await.ok() }).await;
    if let Some(role) = cluster.ledger.borrow().roles.iter().find(|role| shown.roles.iter().all(|it| it.name != **role))
    {
        return Err(format!("{role} was added, and is gone"));
    }
    // After it, every node has applied everything.
    wait::until("all states to be the same", wait::TIMEOUT, || async {
        let members = client.check().await.ok()?.members;
        members.iter().all(|member| member.finding == CheckFinding::Same).then_some(())
    })
    .await;
    let needed = cluster.ledger.borrow().format;
    for machine in cluster.machines().iter().filter(|machine| format_of(&machine.directory) < needed) {
        // The state is written behind: at the latest for a backup.
        let saved = || async { client.snapshot(&machine.own_address()).await.ok() };
        wait::until("a backup to begin", wait::TIMEOUT, saved).await;
        let format = format_of(&machine.directory);
        if format < needed {
            return Err(format!("the state of {machine} needs format {needed}, and has {format}"));
        }
    }
    Ok(())
}

/// The format of the state in a data directory. That of a snapshot that was installed lies beside the one before.
fn format_of(directory: &Path) -> u32 {
    let markers = fs::read_dir(directory).expect("the directory can be read").flatten();
    let markers = markers.filter_map(|entry| fs::read_to_string(entry.path().join("FORMAT")).ok());
    markers
        .filter_map(|marker| marker.strip_prefix("d-engine versions ")?.split(' ').next()?.parse().ok())
        .max()
        .unwrap_or(0)
}

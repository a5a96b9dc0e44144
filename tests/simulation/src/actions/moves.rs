//! An operator gives members new peer addresses, by `docs/operating/membership.md`.

use std::rc::Rc;
use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_proto::etcdserverpb::{MemberUpdateRequest, cluster_client::ClusterClient};
use d_engine_server::consensus::Membership;
use d_engine_tests::wait;
use tonic::Request;

use super::{Turn, unique};
use crate::cluster::Cluster;
use crate::configuration::Configuration;
use crate::fault_model::FaultModel;
use crate::machine::Machine;
use crate::settings::{PORT, Placement, time_between};
use crate::{clock, network, trace};

/// The other members are configured with the new address later, and restart only if their logs lack it by then.
pub(super) async fn move_one(turn: Turn) {
    let (cluster, victim) = (turn.cluster, &turn.victim);
    if !FaultModel::allows_move(cluster, victim) {
        return;
    }
    change_address(cluster, victim, new_address());
    wait::pass(turn.remaining()).await;
    configure_others(cluster, &cluster.machine(victim.id));
}

/// A member moves by a copy of its directory. Once all members know that it votes again, the old machine comes back.
pub(super) async fn leave_behind(Turn { cluster, victim, end }: Turn) {
    if !FaultModel::allows_move(cluster, &victim) || victim.node().is_none() || !victim.records_own_address() {
        return;
    }
    let Some(image) = victim.take_image() else { return };
    let (placement, configuration) = (victim.placement.borrow().clone(), victim.configuration());
    // Otherwise the old machine may be in the middle of an earlier move by its own log, and counts as a clone.
    let was_in_place = is_in_place(cluster, &victim);
    change_address(cluster, &victim, new_address());
    let has_move =
        |members: &Membership| victim.is_recorded_in(members) && members.voters().any(|voter| voter.get() == victim.id);
    let knows = |known: Rc<Configuration>| has_move(&known.members) && known.voter_sets.len() == 1;
    let is_known = || has_move(&cluster.members()) && cluster.machines().iter().all(|it| knows(it.configuration()));
    while clock::elapsed() < end && !is_known() {
        wait::pass(Duration::from_millis(50)).await;
    }
    configure_others(cluster, &cluster.machine(victim.id));
    let is_allowed = FaultModel::allows_move(cluster, &victim)
        && cluster.model.borrow().allows_clone(cluster, &victim)
        && network::resolve(&placement.peers[&victim.id]).is_none();
    // A member that is down may have been rolled back since its membership was last seen.
    if !is_allowed || !is_known() || cluster.machines().iter().any(|machine| machine.node().is_none()) {
        return;
    }
    // A later rollback must not undo what the members know.
    cluster.machines().iter().for_each(|machine| drop(machine.image.take()));
    cluster.model.borrow_mut().note_clone(&victim);
    let old = cluster.add_machine(victim.id);
    old.load_image(&image);
    old.placement.replace(Placement { client_address: old.own_address(), ..placement });
    old.configuration.replace(configuration);
    old.settings.set(victim.settings.get());
    old.retries.set(was_in_place.then_some(fastrand::u32(1..=5)));
    cluster.assign_peer_address(&old);
    trace::count("machine left behind");
    trace::say(&format!("{old} was left behind by the move of {victim}, and comes back"));
    if fastrand::bool() {
        victim.kill(end);
    }
}

/// The server's rule: neither the last membership in the machine's log nor the last committed one has it elsewhere. After a
/// restart, the committed one is no older than the stored commit position.
fn is_in_place(cluster: &Cluster, machine: &Machine) -> bool {
    let is_elsewhere = |members: &Membership| {
        members.get(NodeId(machine.id)).filter(|_| machine.is_in(members)).is_some_and(|member| {
            let moved_from = member.application_address.split_once("moved-from=").map(|(_, address)| address);
            moved_from.unwrap_or(&member.peer_address) != machine.peer_address()
        })
    };
    let invariants = cluster.invariants.borrow();
    !is_elsewhere(&machine.configuration().members)
        && !invariants.memberships_since(machine.stored().committed).iter().any(|members| is_elsewhere(members))
}

pub(super) async fn move_all(Turn { cluster, .. }: Turn) {
    for machine in cluster.machines() {
        if FaultModel::allows_move(cluster, &machine) {
            change_address(cluster, &machine, new_address());
            configure_others(cluster, &machine);
        }
    }
}

/// etcd's procedure: the membership gets the address before the member does. Only members with names accept it.
pub(super) async fn update(turn: Turn) {
    let (cluster, id) = (turn.cluster, turn.victim.id);
    if !cluster.settings.has_names {
        return;
    }
    cluster.invariants.borrow_mut().replacements.note_update(id);
    let peer_ur_ls = vec![format!("http://{}", new_address())];
    let mut request = Request::new(MemberUpdateRequest { id: id.into(), peer_ur_ls });
    request.set_timeout(time_between(50, 3200));
    let _ = ClusterClient::new(cluster.any().direct.channel()).member_update(request).await;
    wait::pass(turn.remaining()).await;
    if FaultModel::allows_move(cluster, &cluster.machine(id)) {
        finish_update(cluster, id);
    }
}

/// Restarts a member at the address that an [`update`] has recorded. An interrupted update may take effect much later.
pub(crate) fn finish_update(cluster: &Cluster, id: u32) {
    let (members, machine) = (cluster.members(), cluster.machine(id));
    if let Some(member) = members.get(NodeId(id)).filter(|_| machine.is_in(&members))
        && machine.has_to_move(member)
    {
        change_address(cluster, &machine, member.peer_address.clone());
        configure_others(cluster, &machine);
    }
}

/// Does what a moved node asks for if its configuration is so outdated that it could be that of a staging clone.
pub(crate) fn list_running_members(cluster: &Cluster, machine: &Machine) {
    let has_waited = machine.started_at.get() + Duration::from_secs(15) < clock::elapsed();
    if has_waited && machine.node().is_some_and(|node| node.is_confined()) {
        let peers = cluster.ids().map(|id| (id, cluster.machine(id).peer_address())).collect();
        machine.placement.borrow_mut().peers = peers;
        machine.kill(clock::elapsed());
    }
}

fn new_address() -> String {
    format!("{}:{PORT}", unique("moved"))
}

fn change_address(cluster: &Cluster, machine: &Machine, address: String) {
    machine.kill(clock::elapsed());
    network::unassign(&machine.peer_address());
    machine.placement.borrow_mut().peers.insert(machine.id, address);
    cluster.assign_peer_address(machine);
}

fn configure_others(cluster: &Cluster, moved: &Machine) {
    let address = moved.peer_address();
    for other in cluster.machines().iter().filter(|other| other.id != moved.id) {
        other.placement.borrow_mut().peers.insert(moved.id, address.clone());
        if other.configuration().member(moved.id).is_none_or(|member| member.peer_address != address) {
            other.kill(clock::elapsed());
        }
    }
}

//! Faults that lose, corrupt, copy or roll back a data directory, or give a member's ID to a second process.

use std::rc::Rc;
use std::time::Duration;

use d_engine_proto::v1::{self, access_change::Change, command::Command};
use d_engine_server::state_machine::kv::KvStateMachine;
use d_engine_server::state_machine::{CommittedEntry, EntryContent, StateMachine};
use d_engine_tests::wait;
use futures_util::future::join_all;
use prost::Message;

use super::{Turn, links, unique};
use crate::cluster::Cluster;
use crate::fault_model::FaultModel;
use crate::machine::Machine;
use crate::settings::{one_in, time_between};
use crate::{clock, network, trace};

/// Machines beyond one for each member. Each makes the run slower.
const EXTRA_MACHINES_MAX: usize = 3;

/// The member loses its disk, and starts empty.
pub(super) async fn wipe(Turn { cluster, victim, .. }: Turn) {
    let victim = cluster.machine(victim.id);
    if cluster.model.borrow().allows_loss(cluster, &victim) {
        let empty = cluster.add_successor(victim.id);
        empty.host.old_level.set(victim.host.old_level.get());
        empty.placement.borrow_mut().joining = victim.placement.borrow().joining;
        cluster.destroy(&victim);
    }
}

/// The member is taken for dead, and an empty node gets its address. The predecessor lives on, and is often paused.
pub(super) async fn successor(Turn { cluster, victim, end }: Turn) {
    let victim = cluster.machine(victim.id);
    if has_room(cluster) && victim.cluster_id().is_some() && cluster.model.borrow().allows_loss(cluster, &victim) {
        cluster.add_successor(victim.id);
        if !one_in(4) {
            victim.pause(end);
        }
    }
}

/// One member, a majority or all of them start without their volumes, which come back later.
pub(super) async fn unmount(turn: Turn) {
    let (cluster, majority) = (turn.cluster, turn.cluster.settings.nodes as usize / 2 + 1);
    if !has_room(cluster) {
        return;
    }
    let unmount_one = async |victim: Rc<Machine>| {
        let keeps_data = |id| id != victim.id && cluster.machine(id).cluster_id().is_some();
        if cluster.machine(victim.id) != victim || !cluster.ids().any(keeps_data) && !cluster.settings.is_reckless {
            return;
        }
        victim.kill(turn.end);
        let empty = cluster.add_successor(victim.id);
        wait::pass(turn.remaining()).await;
        if cluster.has(&victim) && cluster.machine(victim.id) == empty && empty.cluster_id().is_none() {
            cluster.assign_addresses(&victim);
            cluster.destroy(&empty);
        }
    };
    let size = [1, 1, majority, majority, majority, usize::MAX][fastrand::usize(..6)];
    join_all(turn.group(size).into_iter().map(unmount_one)).await;
}

/// The machine restarts from an image. Machines that have no image get one, for a later turn.
pub(super) async fn roll_back(turn: Turn) {
    let cluster = turn.cluster;
    let is_fit = |it: &Rc<Machine>| it.image.borrow().is_some() && cluster.model.borrow().allows_rollback(cluster, it);
    if let Some(victim) = turn.group(usize::MAX).into_iter().find(is_fit)
        && let Some(image) = victim.image.take()
    {
        trace::count("rollback");
        trace::say(&format!("{victim} is rolled back"));
        victim.kill(clock::elapsed());
        cluster.invariants.borrow_mut().promises.forget(&victim);
        cluster.model.borrow_mut().note_rollback(cluster, &victim, || victim.load_image(&image));
    }
    for machine in cluster.machines() {
        // The fault model would take the record of an earlier rollback in the image for that of the next.
        if machine.image.borrow().is_none()
            && !machine.knows_of_rollback()
            && machine.node().is_some()
            && machine.is_in(&machine.configuration().members)
        {
            machine.image.replace(machine.take_image());
        }
    }
}

/// The state of a member gets a role that no entry has added. Clients do not see that role, so their checks still apply.
pub(super) async fn diverge(Turn { cluster, victim, .. }: Turn) {
    if victim.node().is_some() && !cluster.model.borrow().has_divergence() {
        victim.kill(clock::elapsed());
        let state = KvStateMachine::open(&victim.directory.join("state")).expect("the state can be opened");
        let applied = state.applied();
        let Some(position) = applied.position else { return };
        let command = Command::Access(v1::AccessChange { change: Some(Change::AddRole(unique("diverged"))) });
        let commands = vec![v1::Command::from(command).encode_to_vec().into()];
        let content = EntryContent::Commands { store_time: applied.store_time, commands };
        state.apply(&CommittedEntry { position, content }).and_then(|_| state.flush()).expect("it can be written");
        cluster.model.borrow_mut().note_divergence(&victim);
        trace::say(&format!("the state of {victim} diverges"));
    }
}

/// The leader cannot read its snapshots, while a follower falls behind and may need one.
pub(super) async fn corrupt_snapshot(turn: Turn) {
    let end = turn.end.min(clock::elapsed() + time_between(1000, 8000));
    links::isolate(Turn { end, ..turn.clone() }).await;
    wait::pass(end.saturating_sub(clock::elapsed())).await;
    // It has no snapshot left to install.
    let has_applied_all = |it: &Rc<Machine>| {
        it.leads() && it.node().map(|node| node.progress()).is_some_and(|it| it.applied == it.last_log)
    };
    if let Some(leader) = turn.cluster.leader().filter(has_applied_all) {
        trace::say(&format!("the snapshots of {leader} are corrupt"));
        leader.corrupt_snapshots();
    }
}

/// A copy of a member, whether it runs or not, starts at another address.
pub(super) async fn clone(Turn { cluster, victim, end }: Turn) {
    if !has_room(cluster) || !cluster.model.borrow().allows_clone(cluster, &victim) {
        return;
    }
    let clone = add_clone(cluster, &victim);
    if one_in(3) {
        clone.downtime.extend(end);
    } else if fastrand::bool() {
        // A clone that reaches its original stops at once.
        links::partition(Turn { cluster, victim: clone, end }).await;
    }
}

/// A copy of the leader gets its peer address, while the leader keeps the connections that it has opened.
pub(super) async fn clone_in_place(Turn { cluster, end, .. }: Turn) {
    let is_allowed = |leader: &Rc<Machine>| {
        cluster.model.borrow().allows_clone(cluster, leader)
            && FaultModel::tolerates_clone_in_place(cluster, leader, None)
    };
    let Some(leader) = cluster.leader().filter(is_allowed) else { return };
    let (clone, address, host) = (add_clone(cluster, &leader), leader.peer_address(), leader.host.number);
    clone.placement.replace(leader.placement.borrow().clone());
    network::assign(&address, clone.host.number);
    network::reset(|route| route.to == host);
    while clock::elapsed() < end && FaultModel::tolerates_clone_in_place(cluster, &leader, Some(&clone)) {
        wait::pass(Duration::from_millis(1)).await;
    }
    if clone.has_its_address() {
        network::assign(&address, host);
    }
    leader.disturbance.extend(clock::elapsed());
    cluster.destroy(&clone);
}

fn add_clone(cluster: &Cluster, original: &Machine) -> Rc<Machine> {
    cluster.model.borrow_mut().note_clone(original);
    let clone = add_elsewhere(cluster, original.id);
    clone.load_image(&original.take_image().expect("a node that knows the voters has data"));
    clone.settings.set(original.settings.get());
    trace::say(&format!("{clone} is a clone of {original}"));
    clone
}

/// An empty node with a member's ID runs at another address. Sometimes the other members are configured with that address.
pub(super) async fn impostor(turn: Turn) {
    let (cluster, id) = (turn.cluster, turn.victim.id);
    if !has_room(cluster) || cluster.leader().is_none() {
        return;
    }
    let impostor = add_elsewhere(cluster, id);
    trace::say(&format!("{impostor} is an empty node at another address"));
    if fastrand::bool() {
        impostor.downtime.extend(turn.end);
        // A member whose log has an outdated address depends on its configuration.
        let knows_address = |other: &Machine| {
            other.configuration().member(id).is_some_and(|member| network::resolve(&member.peer_address).is_some())
        };
        for other in cluster.machines().iter().filter(|other| other.id != id && knows_address(other)) {
            other.placement.borrow_mut().peers.insert(id, impostor.peer_address());
            other.kill(clock::elapsed());
        }
    }
}

fn add_elsewhere(cluster: &Cluster, id: u32) -> Rc<Machine> {
    let machine = cluster.add_machine(id);
    let address = format!("peer-{}", machine.own_address());
    machine.placement.borrow_mut().client_address = machine.own_address();
    machine.placement.borrow_mut().peers.insert(id, address);
    cluster.assign_peer_address(&machine);
    machine
}

fn has_room(cluster: &Cluster) -> bool {
    cluster.machines().len() < cluster.settings.nodes as usize + EXTRA_MACHINES_MAX
}

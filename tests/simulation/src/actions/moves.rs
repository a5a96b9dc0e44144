//! An operator gives members new peer addresses, by `docs/operating/membership.md`.

use d_engine_tests::wait;

use super::{Turn, unique};
use crate::cluster::Cluster;
use crate::fault_model::FaultModel;
use crate::machine::Machine;
use crate::{clock, network};

/// The other members are configured with the new address later, and restart only if their logs lack it by then.
pub(super) async fn move_one(turn: Turn) {
    let (cluster, victim) = (turn.cluster, &turn.victim);
    if !FaultModel::allows_move(cluster, victim) {
        return;
    }
    change_address(cluster, victim);
    wait::pass(turn.remaining()).await;
    configure_others(cluster, &cluster.machine(victim.id));
}

pub(super) async fn move_all(Turn { cluster, .. }: Turn) {
    for machine in cluster.machines() {
        if FaultModel::allows_move(cluster, &machine) {
            change_address(cluster, &machine);
            configure_others(cluster, &machine);
        }
    }
}

fn change_address(cluster: &Cluster, machine: &Machine) {
    machine.kill(clock::elapsed());
    network::unassign(&machine.peer_address());
    machine.placement.borrow_mut().peers.insert(machine.id, format!("{}:9081", unique("moved")));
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

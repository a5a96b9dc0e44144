//! Faults for clusters with `cluster.self_replacement`, and what must hold for the membership while they last.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_server::consensus::Membership;
use d_engine_server::node::NodeBuilder;
use d_engine_server::storage::MemoryStorageEngine;
use d_engine_tests::faults::nemesis;
use d_engine_tests::wait;

use crate::cluster::{CLIENTS, Cluster, LATENCY_MAX, Order, cut};
use crate::nemesis::Hit;
use crate::settings::{PORT, address, name};
use crate::{clock, trace};

/// The documented limit for one member in an hour.
const REPLACEMENTS_MAX: usize = 3;
/// Longer than a leader takes to replace a member, if it may.
const DECISION_TIME: Duration = Duration::from_secs(5);

/// What the leaders' committed memberships may do during one of these faults.
pub(crate) struct Rules {
    before: Membership,
    /// The members that must keep their votes.
    protected: Vec<u32>,
    /// The members that were seen without a vote.
    demoted: BTreeSet<NodeId>,
    /// The new incarnations of each member.
    successors: BTreeMap<NodeId, BTreeSet<u64>>,
}

impl Rules {
    /// To be called after every step, for each leader.
    pub(crate) fn check(&mut self, membership: &Membership) -> Result<(), String> {
        if membership.voters().count() + 1 < self.before.voters().count() {
            return Err("two members are being replaced at once".to_owned());
        }
        for (id, (member, votes)) in &membership.members {
            if !votes {
                self.demoted.insert(*id);
                if self.protected.contains(&id.get()) {
                    return Err(format!("n{id} has lost its vote, although it must not be replaced"));
                }
            }
            if self.before.get(*id).is_some_and(|old| old.incarnation != member.incarnation) {
                if !self.demoted.contains(id) {
                    return Err(format!("the empty n{id} has taken over the vote of its predecessor"));
                }
                let successors = self.successors.entry(*id).or_default();
                successors.insert(member.incarnation);
                if successors.len() > REPLACEMENTS_MAX {
                    return Err(format!("n{id} was replaced {} times", successors.len()));
                }
            }
        }
        Ok(())
    }
}

impl Hit<'_> {
    /// Causes one of the faults, and leaves the cluster complete.
    pub(crate) async fn provoke_replacement(&self) {
        let cluster = self.cluster;
        let before = wait::until("all nodes to vote", wait::PATIENCE, || async { complete(cluster) }).await;
        let obey = |protected: Vec<u32>| {
            let rules = Rules { before, protected, demoted: BTreeSet::new(), successors: BTreeMap::new() };
            cluster.invariants.borrow_mut().replacement = Some(rules);
        };
        let except = |victims: &[u32]| cluster.ids().filter(|id| !victims.contains(id)).collect();
        match fastrand::u8(..10) {
            0 => {
                obey(except(&[self.victim]));
                self.lose_disk_again_and_again().await;
            }
            1 | 2 => {
                obey(except(&[]));
                self.unmount_majority().await;
            }
            3 => {
                obey(except(&[]));
                self.start_impostor(true).await;
            }
            4 => {
                self.restart_others(Some(impostor_address())).await;
                obey(except(&[]));
                self.start_impostor(false).await;
                cluster.invariants.borrow_mut().replacement = None;
                // They must forget that address, or they would rightly accept the next impostor there.
                self.restart_others(None).await;
            }
            5..=7 if cluster.settings.nodes == 5 => {
                obey(except(&[self.victim, self.after(1)]));
                self.lose_two_disks().await;
            }
            _ => {
                obey(except(&[self.victim]));
                self.lose_disk().await;
            }
        }
        cluster.invariants.borrow_mut().replacement = None;
    }

    /// Any node may crash at any step of the replacement.
    async fn lose_disk(&self) {
        let cluster = self.cluster;
        self.wipe().await;
        for _ in 0..fastrand::u8(..4) {
            // Until the membership changes, and for a few messages more.
            let seen = || cluster.machine(cluster.leader()).node().as_ref().map(|node| node.membership());
            let (before, end) = (seen(), clock::elapsed() + DECISION_TIME / 2);
            while seen() == before && clock::elapsed() < end {
                wait::pass(cluster.settings.step).await;
            }
            wait::pass(Duration::from_millis(fastrand::u64(..40))).await;
            let ids = match fastrand::u8(..4) {
                0 => vec![self.victim],
                1 => cluster.ids().collect(),
                _ => vec![cluster.leader()],
            };
            for id in ids {
                cluster.crash(id);
                cluster.start(id);
            }
        }
        self.until_replaced(&[self.victim]).await;
    }

    async fn lose_two_disks(&self) {
        let (cluster, victims) = (self.cluster, [self.victim, self.after(1)]);
        trace::count("two lost disks");
        for id in victims {
            cluster.order(Order::Slow(id, Duration::from_millis(200)));
            self.restart_empty(id).await;
        }
        wait::pass(DECISION_TIME).await;
        for id in victims {
            cluster.order(Order::Slow(id, LATENCY_MAX));
        }
        self.until_replaced(&victims).await;
    }

    /// A crash loop, during which leadership moves.
    async fn lose_disk_again_and_again(&self) {
        let cluster = self.cluster;
        trace::count("crash loop");
        for _ in 0..=REPLACEMENTS_MAX {
            self.restart_empty(self.victim).await;
            if !is_complete_within(cluster, 2 * DECISION_TIME).await {
                break;
            }
            // There may be no leader at the moment.
            let _ = cluster.client().transfer_leadership().await;
        }
        self.until_replaced(&[self.victim]).await;
    }

    /// A majority starts before its volumes are mounted. The empty nodes must neither form a cluster nor be let in.
    async fn unmount_majority(&self) {
        let cluster = self.cluster;
        let majority = cluster.settings.nodes / 2 + 1;
        let mut victims: Vec<u32> = (1..=majority).map(|places| self.after(places)).collect();
        if fastrand::bool() {
            // The leader then counts the first node as dead, and still has its lease when that node asks.
            let first = victims[0];
            cluster.crash(first);
            wait::pass(DECISION_TIME).await;
            let followers = cluster.ids().filter(|id| ![first, cluster.leader()].contains(id));
            victims = [first].into_iter().chain(followers).take(majority as usize).collect();
        }
        trace::count("unmounted volumes");
        trace::say(&format!("the volumes of {victims:?} are not mounted"));
        victims.iter().for_each(|id| cluster.crash(*id));
        wait::pass(2 * cluster.settings.step).await;
        let volumes: Vec<_> = victims.iter().map(|id| cluster.machine(*id).unmount()).collect();
        victims.iter().for_each(|id| cluster.start(*id));
        wait::pass(DECISION_TIME).await;
        victims.iter().for_each(|id| cluster.crash(*id));
        // Until the last responses of the empty nodes are too old to count.
        wait::pass(DECISION_TIME / 2).await;
        for (id, volume) in victims.iter().zip(&volumes) {
            cluster.machine(*id).mount(volume);
            cluster.start(*id);
        }
        // A change that was begun without a quorum would be committed now.
        wait::pass(DECISION_TIME).await;
    }

    /// An empty node with a member's ID starts on another machine. Either the member is partitioned, or the other members
    /// are configured with the impostor's address.
    async fn start_impostor(&self, is_partitioned: bool) {
        let Self { cluster, victim, .. } = *self;
        let others = || cluster.ids().filter(|id| *id != victim);
        let elsewhere = impostor_address();
        trace::count("impostor");
        trace::say(&format!("an empty node with the ID of n{victim} starts at {elsewhere}"));
        let directory = cluster.machine(victim).directory.with_extension("impostor");
        let mut config = cluster.settings.config(victim, directory.clone(), false);
        config.cluster.initial_cluster[victim as usize - 1].address.clone_from(&elsewhere);
        config.cluster.advertise_address = Some(elsewhere);
        let impostor = NodeBuilder::new(config).storage_engine(MemoryStorageEngine::new()).start().await;
        let impostor = impostor.expect("the impostor starts");
        if is_partitioned {
            cut(&[name(victim)], &others().map(name).collect::<Vec<_>>(), wait::pass(DECISION_TIME)).await;
        } else {
            wait::pass(DECISION_TIME).await;
        }
        impostor.stop().await;
        std::fs::remove_dir_all(directory).expect("the directory can be removed");
    }

    /// Restarts all nodes but the victim, configured with a wrong address for it if one is given. The victim then reports
    /// its real address, which counts as a move and costs it its vote for a while.
    async fn restart_others(&self, wrong_address: Option<String>) {
        let Self { cluster, victim, .. } = *self;
        for id in cluster.ids().filter(|id| *id != victim) {
            cluster.machine(id).misplaced.set(wrong_address.clone().map(|address| (victim, address)));
            cluster.crash(id);
            cluster.start(id);
        }
        wait::pass(2 * DECISION_TIME).await;
        wait::until("all nodes to vote", wait::PATIENCE, || async { complete(cluster) }).await;
    }

    async fn restart_empty(&self, id: u32) {
        trace::count("lost disk");
        trace::say(&format!("n{id} loses its data"));
        self.cluster.crash_and_wait(id).await;
        self.cluster.machine(id).lose_data();
        self.cluster.machine(id).joins.set(false);
        self.cluster.start(id);
    }

    /// Only a member that may have reached the limit gets the operator's help.
    async fn until_replaced(&self, victims: &[u32]) {
        let cluster = self.cluster;
        let may_be_at_limit = |id: &u32| cluster.machine(*id).losses.get() > REPLACEMENTS_MAX;
        if victims.iter().any(may_be_at_limit) && !is_complete_within(cluster, DECISION_TIME).await {
            cluster.invariants.borrow_mut().replacement = None;
            trace::count("limit of self-replacements");
            let client = cluster.client();
            for id in victims.iter().copied().filter(may_be_at_limit) {
                cluster.machine(id).may_end.set(true);
                nemesis::remove(&client, id).await;
                self.restart_empty(id).await;
                cluster.machine(id).may_end.set(false);
                nemesis::add(&client, id, &address(id)).await;
            }
        } else {
            trace::count("self-replacement");
        }
        wait::until("the empty nodes to vote", wait::PATIENCE, || async { complete(cluster) }).await;
    }
}

fn impostor_address() -> String {
    format!("{CLIENTS}:{PORT}")
}

/// The membership, if every node has it, and it has every node's current data directory as a voter. A joint
/// configuration does not count: the next lost disk could destroy the quorum of its old voters.
fn complete(cluster: &Cluster) -> Option<Membership> {
    let membership = cluster.machine(1).node().as_ref()?.membership();
    for machine in &cluster.machines {
        let (member, votes) = membership.members.get(&NodeId(machine.id))?;
        let agrees = machine.node().as_ref().is_some_and(|node| node.membership() == membership && !node.is_joint());
        if !votes || member.incarnation != machine.stored()?.0 || !agrees {
            return None;
        }
    }
    Some(membership)
}

async fn is_complete_within(cluster: &Cluster, time: Duration) -> bool {
    let end = clock::elapsed() + time;
    while complete(cluster).is_none() {
        if clock::elapsed() >= end {
            return false;
        }
        wait::pass(Duration::from_millis(50)).await;
    }
    true
}

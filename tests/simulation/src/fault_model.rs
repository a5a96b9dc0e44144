//! Decides what a run may demand, by the fault model in `docs/internals/verification.md`.
//!
//! | the faults so far | the run demands |
//! | --- | --- |
//! | are tolerated | safety at all times, and recovery once the faults have ended |
//! | have destroyed the data of a quorum, or corrupted a state | safety at all times, and a restore that works |
//! | are not tolerated | that no member drops an entry that it knows to be committed, and a restore that works |
//!
//! Actions ask before they destroy or copy data, so that most runs stay in the first row. Overlapping actions can still
//! leave it, so the row follows from what has happened, not from what was intended.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::NodeId;
use d_engine_server::config::InitialClusterState;
use d_engine_server::consensus::{MembershipRefused, StartError};
use d_engine_server::node::NodeError;
use d_engine_server::storage::{LogPosition, Vote};

use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::replacement::REPLACEMENTS_MAX;
use crate::settings::{Joining, peer_address};
use crate::{clock, trace};

/// A node that has run for this long has compared its configuration with its log.
const START_TIME: Duration = Duration::from_secs(1);

/// The faults of one cluster, from its bootstrap or restore on.
#[derive(Default)]
pub(crate) struct FaultModel {
    is_exceeded: bool,
    cluster_id: Option<u64>,
    /// When each node ID last had an empty machine.
    last_empty: BTreeMap<u32, Duration>,
    /// The incarnations that were cloned, with the last entry that any of their copies has stored.
    cloned: BTreeMap<u64, Option<LogPosition>>,
    /// When each peer address was last in the committed membership, and how far its machine had come by then.
    last_recorded: BTreeMap<String, (Duration, Progress)>,
    /// The members that have not caught up since a rollback.
    rollbacks: Vec<Rollback>,
    divergence: Option<Divergence>,
}

/// A machine's last entry and vote.
type Progress = (Option<LogPosition>, Option<Vote>);

struct Divergence {
    incarnation: Option<u64>,
    /// The first term in which the member has led since. Only during that term does it know who has copied its state.
    term: Option<u64>,
    /// Whether its state may count as that of other members.
    may_have_spread: bool,
}

struct Rollback {
    machine: Rc<Machine>,
    /// Its progress before the rollback.
    lost: Progress,
    /// The vote in the image.
    old_vote: Option<Vote>,
    /// The vote after the previous step.
    last_vote: Option<Vote>,
    /// Whether the leader has told the member of its loss.
    is_known: bool,
}

impl Rollback {
    /// Checks a member that knows of its loss, and has not caught up.
    fn check(&mut self, machines: &[Rc<Machine>]) -> Result<(), String> {
        let (machine, vote) = (&self.machine, self.machine.stored().vote);
        if !machine.knows_of_rollback() {
            return Err(format!("{machine} has forgotten its rollback before it has caught up"));
        }
        let is_new = std::mem::replace(&mut self.last_vote, vote) != vote;
        let Some(vote) = vote.filter(|vote| is_new && !vote.committed) else { return Ok(()) };
        let is_candidate = |other: &&Rc<Machine>| other.id == vote.node_id.get() && other.stored().vote == Some(vote);
        match machines.iter().find(is_candidate).filter(|candidate| candidate.last_entry() < self.lost.0) {
            Some(candidate) => Err(format!("{machine} votes for {candidate}, which lacks what the voter has lost")),
            None => Ok(()),
        }
    }
}

impl FaultModel {
    pub(crate) fn promises_safety(&self) -> bool {
        !self.is_exceeded
    }

    /// Whether the cluster must recover without a restore.
    pub(crate) fn promises_recovery(&self, cluster: &Cluster) -> bool {
        self.promises_safety() && self.divergence.is_none() && self.has_quorum(&cluster.machines())
    }

    /// Whether the cluster must replace this member, which has lost its data, without an operator.
    pub(crate) fn promises_self_replacement(cluster: &Cluster, id: u32) -> bool {
        let replaced = cluster.invariants.borrow().replacements.count(id);
        let address = cluster.machine(id).peer_address();
        let is_in_place = cluster.members().get(NodeId(id)).is_some_and(|member| member.peer_address == address);
        cluster.settings.has_self_replacement && is_in_place && replaced < REPLACEMENTS_MAX
    }

    /// Whether an action may take the data or the address of this machine.
    pub(crate) fn allows_loss(&self, cluster: &Cluster, machine: &Rc<Machine>) -> bool {
        let mut others = cluster.machines();
        others.retain(|other| other != machine && other.has_its_address());
        cluster.settings.is_reckless || self.cluster_id.is_none() || self.has_quorum(&others)
    }

    /// With `MemFirst`, a power failure may take acknowledged writes.
    pub(crate) fn allows_power_failure(cluster: &Cluster) -> bool {
        !cluster.settings.syncs_later
    }

    pub(crate) fn allows_rollback(&self, cluster: &Cluster, machine: &Rc<Machine>) -> bool {
        cluster.settings.is_reckless || self.tolerates_rollback(cluster, machine)
    }

    /// Clones of a quorum could run as a second cluster, so only one member of at least three has one.
    pub(crate) fn allows_clone(&self, cluster: &Cluster, machine: &Machine) -> bool {
        machine.configuration().voters() >= 3 && self.twins(&cluster.machines()).is_empty()
    }

    /// An operator moves only a member that no other machine claims to be.
    pub(crate) fn allows_move(cluster: &Cluster, machine: &Rc<Machine>) -> bool {
        machine.is_in(&cluster.members())
            && machine.is_in(&machine.configuration().members)
            && cluster.machines().iter().all(|other| other.id != machine.id || other == machine)
    }

    /// A clone at its original's address could complete a second quorum. That is only prevented while the original leads
    /// and every member hears it.
    pub(crate) fn tolerates_clone_in_place(
        cluster: &Cluster,
        original: &Rc<Machine>,
        clone: Option<&Rc<Machine>>,
    ) -> bool {
        let has_lease = original.node().is_some_and(|node| original.host.enter(|| node.is_leader()));
        // Later, only a vote for the clone can change that.
        let follows = |machine: &Machine| clone.is_some() || machine.stored().vote == original.stored().vote;
        has_lease
            && original.configuration().voters() == cluster.ids().count()
            && cluster.machines().iter().all(|machine| Some(machine) == clone || machine.is_calm() && follows(machine))
    }

    pub(crate) fn has_divergence(&self) -> bool {
        self.divergence.is_some()
    }

    pub(crate) fn note_divergence(&mut self, machine: &Machine) {
        self.divergence = Some(Divergence { incarnation: machine.incarnation(), term: None, may_have_spread: false });
    }

    pub(crate) fn note_clone(&mut self, original: &Machine) {
        if let Some(incarnation) = original.incarnation() {
            self.cloned.entry(incarnation).or_default();
        }
    }

    /// Calls `roll_back`, which replaces the machine's data with an image.
    pub(crate) fn note_rollback(&mut self, cluster: &Cluster, machine: &Rc<Machine>, roll_back: impl FnOnce()) {
        if !self.tolerates_rollback(cluster, machine) {
            self.exceed("no leader knows what a rolled-back member has lost");
        }
        let lost = (machine.last_entry(), machine.stored().vote);
        roll_back();
        let old_vote = machine.stored().vote;
        self.rollbacks.push(Rollback {
            machine: Rc::clone(machine),
            lost,
            old_vote,
            last_vote: old_vote,
            is_known: false,
        });
    }

    /// Whether the faults are a documented reason for this node to stop.
    pub(crate) fn explains_failure(&self, cluster: &Cluster, machine: &Rc<Machine>, error: &NodeError) -> bool {
        if self.is_exceeded || !cluster.has(machine) {
            return true;
        }
        if let NodeError::Consensus(StartError::Diverged { .. } | StartError::MarkedDiverged { .. }) = error {
            return self
                .divergence
                .as_ref()
                .is_some_and(|it| it.may_have_spread || it.incarnation == machine.incarnation());
        }
        let NodeError::Consensus(StartError::Refused(refusal)) = error else {
            return machine.disk.was_faulty_since(machine.started_at.get());
        };
        let was_cloned = machine.incarnation().is_some_and(|it| self.cloned.contains_key(&it));
        match refusal {
            MembershipRefused::Removed { .. } => cluster.invariants.borrow().was_removed(machine),
            // The entry that gives a learner's ID to a successor need not be committed yet.
            MembershipRefused::LostDirectory { .. } => {
                let members = cluster.members();
                let knows_it =
                    !cluster.settings.has_self_replacement && machine.is_in(&machine.configuration().members);
                let votes = members.voters().any(|voter| voter.get() == machine.id)
                    && cluster.holder(machine.id).as_ref() == Some(machine);
                !machine.is_in(&members) || !knows_it && !votes
            }
            // A node that has moved, and finds another member twice, takes itself for part of a cloned cluster.
            MembershipRefused::InUse { node_id, .. } if *node_id != machine.id => {
                // By its log, it has also moved if its clone's address was recorded meanwhile.
                let has_moved = machine.peer_address() != peer_address(machine.id) || was_cloned;
                has_moved && !self.cloned.is_empty()
            }
            // A member never gives way to the machine that its move has left behind.
            MembershipRefused::InUse { there, .. } => {
                let has_come_back =
                    |other: &Rc<Machine>| other.retries.get().is_some() && other.peer_address() == *there;
                was_cloned && !cluster.machines().iter().any(|other| other != machine && has_come_back(other))
            }
            MembershipRefused::DifferingLists { .. } => machine.cluster_id().is_none(),
            _ => false,
        }
    }

    /// To be called after every step, before the invariants are checked. Fails if a second cluster has formed although
    /// the faults do not explain that.
    pub(crate) fn observe(&mut self, cluster: &Cluster, machines: &[Rc<Machine>]) -> Result<(), String> {
        self.observe_rollbacks(machines)?;
        self.observe_divergence(cluster);
        self.observe_copies(machines);
        self.observe_former_addresses(cluster, machines);
        if self.twins(machines).iter().any(|twin| twin.configuration().voters() == 1) {
            self.exceed("the only voter may have a clone");
        }
        // A founder may have heard from an empty machine that has started in this very step.
        let empty = machines.iter().filter(|machine| machine.cluster_id().is_none());
        self.last_empty.extend(empty.map(|machine| (machine.id, clock::elapsed())));
        for machine in machines {
            match machine.cluster_id() {
                None => {}
                Some(id) if *self.cluster_id.get_or_insert(id) == id || self.is_exceeded => {}
                Some(_) => self.observe_second_cluster(cluster, machine)?,
            }
        }
        Ok(())
    }

    fn observe_second_cluster(&mut self, cluster: &Cluster, founder: &Machine) -> Result<(), String> {
        if founder.placement.borrow().state == InitialClusterState::Existing {
            return Err(format!("{founder} has formed a second cluster, although it was told that one exists"));
        }
        let was_empty = |id| self.last_empty.get(&id) >= Some(&founder.started_at.get());
        let (start, expects_joins) =
            (founder.started_at.get(), founder.placement.borrow().joining == Joining::AllButFirst);
        let may_be_overlooked = |id| {
            let member = cluster.machine(id);
            let is_listed = founder.placement.borrow().peers[&id] == member.peer_address();
            expects_joins && (!is_listed || founder.disturbance.end().max(member.disturbance.end()) > start)
        };
        if let Some(id) = cluster.ids().find(|id| *id != founder.id && !was_empty(*id) && !may_be_overlooked(*id)) {
            return Err(format!("{founder} has formed a second cluster, although member {id} has its data"));
        }
        self.exceed("all members were empty or silent, so a second cluster has formed");
        Ok(())
    }

    /// An outdated copy that takes over is a rollback. That matters once another member asks it for a vote.
    fn observe_copies(&mut self, machines: &[Rc<Machine>]) {
        for copy in machines {
            let Some(newest) = copy.incarnation().and_then(|it| self.cloned.get_mut(&it)) else { continue };
            *newest = copy.last_entry().max(*newest);
            let is_later = |vote: &Vote| !vote.committed && Some(vote.term) > newest.map(|entry| entry.term);
            let Some(vote) = copy.stored().vote.filter(is_later) else { continue };
            let is_candidate = |other: &Machine| other.id == vote.node_id.get() && other.stored().vote == Some(vote);
            let is_outdated = |machine: &Machine| machine.last_entry() < *newest;
            if is_outdated(copy) && machines.iter().any(|it| it.id != copy.id && is_candidate(it) && is_outdated(it)) {
                self.exceed("an outdated copy has voted for a candidate that lacks what the member had stored");
            }
        }
    }

    /// A node that starts with a member's former address in its configuration accepts a copy there, unless the copy's
    /// own log records that address. That matters once the copy votes for that node, follows it, or leads.
    fn observe_former_addresses(&mut self, cluster: &Cluster, machines: &[Rc<Machine>]) {
        let members = cluster.members();
        for copy in self.twins(machines) {
            let (address, entry, vote) = (copy.peer_address(), copy.last_entry(), copy.stored().vote);
            if members.get(NodeId(copy.id)).is_some_and(|member| member.peer_address == address) {
                self.last_recorded.insert(address, (clock::elapsed(), (entry, vote)));
            } else if let Some(&(until, progress)) = self.last_recorded.get(&address) {
                let has_accepted = |other: &Rc<Machine>| {
                    let is_partner = copy.leads() || vote.is_some_and(|vote| vote.node_id.get() == other.id);
                    let is_configured = other.placement.borrow().peers[&copy.id] == address;
                    other.id != copy.id && is_partner && is_configured && other.started_at.get() + START_TIME > until
                };
                if (entry, vote) != progress && !copy.records_own_address() && machines.iter().any(has_accepted) {
                    self.exceed("a node has started with a member's former address, where a copy takes part");
                }
            }
        }
    }

    fn observe_divergence(&mut self, cluster: &Cluster) {
        let Some(divergence) = &mut self.divergence else { return };
        for leader in cluster.leaders() {
            let term = leader.node().map(|node| node.progress().term.get());
            if leader.incarnation() == divergence.incarnation {
                divergence.term = divergence.term.or(term);
            }
            // Of three voters, no two can agree against the leader and its copy.
            let is_known =
                divergence.term == term && cluster.ids().count() == 3 && leader.configuration().voters() == 3;
            divergence.may_have_spread |= divergence.term.is_some() && !is_known;
        }
    }

    /// The leader must reach a rolled-back follower before any candidate or former leader does.
    fn observe_rollbacks(&mut self, machines: &[Rc<Machine>]) -> Result<(), String> {
        let mut is_misled = false;
        self.rollbacks.retain_mut(|Rollback { machine, lost: (entry, leaders_vote), old_vote, is_known, .. }| {
            let vote = machine.stored().vote;
            *is_known = *is_known || machine.knows_of_rollback();
            let is_rival = |other: &Rc<Machine>| other.leads() && other.stored().vote != *leaders_vote;
            is_misled |= !*is_known && (![*leaders_vote, *old_vote].contains(&vote) || machines.iter().any(is_rival));
            machines.contains(machine) && (machine.last_entry() < *entry || !*is_known && vote != *leaders_vote)
        });
        if is_misled {
            self.exceed("an election came before a rolled-back member had heard from its leader");
        }
        if self.is_exceeded {
            return Ok(());
        }
        self.rollbacks.iter_mut().filter(|rollback| rollback.is_known).try_for_each(|rollback| rollback.check(machines))
    }

    /// The machine must be a follower whose leader has received its last acknowledgement.
    fn tolerates_rollback(&self, cluster: &Cluster, machine: &Rc<Machine>) -> bool {
        let Some(leader) = cluster.leader().filter(|leader| leader != machine && leader.leads()) else { return false };
        !cluster.settings.syncs_later
            && self.rollbacks.is_empty()
            && machine.stored().vote == leader.stored().vote
            && leader.node().is_some_and(|node| node.matched(NodeId(machine.id)) >= machine.last_entry())
    }

    /// Whether these machines are a quorum for the one with the longest log, and a voter has what any has lost.
    fn has_quorum(&self, machines: &[Rc<Machine>]) -> bool {
        let longest = machines.iter().map(|machine| machine.last_entry()).max().flatten();
        // A learner cannot be elected, so it cannot give the lost entries back.
        let votes = |it: &&Rc<Machine>| it.configuration().voter_sets.iter().any(|voters| voters.contains(&it.id));
        let recoverable = machines.iter().filter(votes).map(|voter| voter.last_entry()).max().flatten();
        let waits =
            |machine: &Rc<Machine>| self.rollbacks.iter().any(|it| it.machine == *machine && it.lost.0 > recoverable);
        let is_electable = |candidate: &Rc<Machine>| {
            let known = candidate.configuration();
            // Without a leader, a member does not accept a clone at an address that the logs lack.
            let is_recorded = |copy: &Machine| {
                let others = machines.iter().filter(|other| other.id != copy.id && other.is_in(&known.members));
                others.map(|other| other.configuration()).all(|theirs| {
                    let recorded = theirs.member(copy.id).filter(|_| copy.is_in(&theirs.members));
                    recorded
                        .into_iter()
                        .chain(known.member(copy.id))
                        .all(|member| member.peer_address == copy.peer_address())
                })
            };
            let is_accepted =
                |it: &Machine| it.incarnation().is_none_or(|own| !self.cloned.contains_key(&own)) || is_recorded(it);
            let counts =
                |voter| machines.iter().any(|it| it.incarnation() == Some(voter) && !waits(it) && is_accepted(it));
            is_accepted(candidate) && known.has_quorum(counts)
        };
        self.cluster_id.is_none() || machines.iter().filter(|machine| machine.last_entry() == longest).any(is_electable)
    }

    /// The machines that share their incarnation with another.
    fn twins<'a>(&self, machines: &'a [Rc<Machine>]) -> Vec<&'a Rc<Machine>> {
        let copies = |cloned: &u64| machines.iter().filter(|it| it.incarnation() == Some(*cloned)).collect::<Vec<_>>();
        self.cloned.keys().map(copies).filter(|copies| copies.len() > 1).flatten().collect()
    }

    fn exceed(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_exceeded, true) {
            trace::count("fault model exceeded");
            trace::say(&format!("the faults exceed the fault model: {reason}"));
        }
    }
}

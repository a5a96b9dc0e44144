//! What must hold between the nodes of a cluster at every moment. What must hold within the store of one node, such as
//! between keys and their leases, is stated by the server, which checks it after every entry in a simulation.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::{LogIndex, NodeId};
use d_engine_proto::Term;
use d_engine_server::consensus::{Consensus, Membership};
use d_engine_server::storage::LogPosition;

use crate::cluster::Cluster;
use crate::configuration::Configuration;
use crate::copies::{self, Copies};
use crate::deposed::Deposed;
use crate::machine::Machine;
use crate::network::{Heard, wire};
use crate::promises::Promises;
use crate::quorums::Quorums;
use crate::replacement::Replacements;
use crate::{clock, trace};

/// What is remembered of one cluster in order to check it.
#[derive(Default)]
pub(crate) struct Invariants {
    /// Who led in each term.
    leaders: BTreeMap<u64, Rc<Machine>>,
    /// The index of the last log entry that any node knew to be committed.
    known: LogIndex,
    /// The last entry that a leader was seen to commit.
    committed: Option<LogPosition>,
    /// Every committed membership, and the position of each.
    memberships: Vec<Rc<Membership>>,
    membership_positions: Vec<LogPosition>,
    copies: Copies,
    quorums: Quorums,
    /// For each process, by its host and start: the last entry in its log that it knew to be committed.
    held: BTreeMap<(u16, Duration), Option<LogPosition>>,
    /// By how many nanoseconds store time was behind the time of the run, when a leader last had its lease.
    store_time_lag: Option<i128>,
    deposed: Deposed,
    pub(crate) promises: Promises,
    pub(crate) replacements: Replacements,
}

impl Invariants {
    /// The last one that was seen to lead.
    pub(crate) fn last_leader(&self) -> Option<Rc<Machine>> {
        self.leaders.values().next_back().cloned()
    }

    /// The last term that has had a leader.
    pub(crate) fn last_term(&self) -> u64 {
        self.leaders.keys().next_back().copied().unwrap_or(0)
    }

    /// The last entry that any node knows to be committed.
    pub(crate) fn commit_index(&self) -> LogIndex {
        self.known
    }

    /// Every committed membership, in order.
    pub(crate) fn memberships(&self) -> &[Rc<Membership>] {
        &self.memberships
    }

    /// The committed membership as of this entry, and all later ones.
    pub(crate) fn memberships_since(&self, entry: Option<LogPosition>) -> &[Rc<Membership>] {
        let known = self.membership_positions.partition_point(|position| Some(*position) <= entry);
        &self.memberships[known.saturating_sub(1)..]
    }

    /// Whether the machine is no member, or has ceased to be one before it was added again.
    pub(crate) fn was_removed(&self, machine: &Machine) -> bool {
        let mut since_added = self.memberships.iter().skip_while(|members| !machine.is_in(members));
        since_added.next().is_none() || since_added.any(|members| !machine.is_in(members))
    }

    /// Whether the machine is where its own log has it, while a later committed membership has its member elsewhere.
    pub(crate) fn is_left_behind(&self, machine: &Machine) -> bool {
        let member = self.memberships.last().and_then(|members| members.get(NodeId(machine.id)));
        machine.records_own_address()
            && machine.configuration().position < self.membership_positions.last().copied()
            && member
                .is_some_and(|member| member.peer_address != machine.peer_address() && !machine.has_to_move(member))
    }

    /// Checks a linearizable read by what the hosts had `heard` when it ended.
    pub(crate) fn a_quorum_has_confirmed(&self, began: Duration, heard: &Heard) -> Result<(), String> {
        self.quorums.check(&self.copies, began, heard)
    }

    /// To be called after every step. Returns the first invariant that does not hold.
    pub(crate) fn check(&mut self, cluster: &Cluster, machines: &[Rc<Machine>], step: Duration) -> Result<(), String> {
        let safety = self.check_safety(cluster, machines, step);
        if cluster.model.borrow().promises_safety() {
            safety
        } else {
            machines.iter().try_for_each(|machine| self.a_member_keeps_what_it_knows_committed(machine))
        }
    }

    fn check_safety(&mut self, cluster: &Cluster, machines: &[Rc<Machine>], step: Duration) -> Result<(), String> {
        for machine in machines {
            let Some(incarnation) = machine.incarnation() else { continue };
            self.copies.note_stored(incarnation, machine);
            if machine.is_running() && !machine.is_paused() {
                self.replacements.note_running(incarnation);
            }
        }
        let (mut known, last_term) = (self.known, self.last_term());
        self.promises.check(machines, wire::take_sent(), last_term)?;
        for machine in machines {
            let Some(node) = &machine.node() else { continue };
            let (progress, before) = (node.progress(), machine.configuration());
            known = known.max(progress.committed);
            self.follow_membership(cluster, machine, node);
            if !node.leads() {
                continue;
            }
            self.quorums.note_leader(machine);
            if self.one_leader_in_a_term(machine, node)? {
                cluster.event.notify_waiters();
                a_leader_is_a_member(machine)?;
                self.a_quorum_has_voted(progress.term, machine, &before)?;
                self.a_leader_has_what_was_committed(machine, node)?;
                continue;
            }
            self.replacements.check(machines, machine, &before)?;
            copies::check_change(machine, &before)?;
            let last = LogPosition { term: progress.term, index: progress.last_log };
            self.copies.check_streams(machines, machine, &before, last)?;
            if progress.committed > self.known {
                // No other node has told it, as may happen in the step of its election. So the entry is of its own term.
                let entry = LogPosition { term: progress.term, index: progress.committed };
                self.a_quorum_has(entry, machine, &before)?;
                self.committed = self.committed.max(Some(entry));
            }
        }
        self.known = known;
        for machine in machines {
            let Some(node) = machine.node() else { continue };
            // By the clock of its machine.
            if let Some(store_time) = machine.host.enter(|| node.store_time().filter(|_| node.is_leader())) {
                self.only_the_last_leader_has_a_lease(machine)?;
                self.store_time_is_never_faster_than_time(machine, store_time.0)?;
                if node.applied_store_time() > store_time {
                    return Err(format!("{machine} has applied an entry whose store time is ahead of its own"));
                }
            }
        }
        self.deposed.check(machines, self.last_term(), step)
    }

    pub(crate) fn follow_membership(&mut self, cluster: &Cluster, machine: &Machine, node: &Consensus) {
        let (effective, committed) = node.membership_positions();
        if effective != machine.configuration().position {
            machine.configuration.replace(Rc::new(Configuration::of(node)));
            cluster.event.notify_waiters();
        }
        if committed > self.membership_positions.last().copied() {
            let members = node.committed_membership();
            trace::say(&format!("the voters are {:?} of {} members", node.voter_sets(), members.members.len()));
            if let Some(before) = self.memberships.last() {
                self.replacements.note_commit(before, &members);
            }
            self.memberships.push(Rc::new(members));
            self.membership_positions.extend(committed);
        }
    }

    /// Leadership. Returns whether this leader is new.
    fn one_leader_in_a_term(&mut self, machine: &Rc<Machine>, leader: &Consensus) -> Result<bool, String> {
        let term = leader.progress().term.get();
        match self.leaders.insert(term, Rc::clone(machine)) {
            Some(first) if first == *machine => Ok(false),
            Some(first) => Err(format!("{first} and {machine} lead in term {term}")),
            None => {
                trace::say(&format!("{machine} leads in term {term}"));
                trace::count("new leader");
                Ok(true)
            }
        }
    }

    /// Leadership: a voter that loses its vote in a power failure can elect a second leader in the same term. This also
    /// holds with `MemFirst`. The members may have changed in the step of the election.
    fn a_quorum_has_voted(&self, term: Term, leader: &Machine, before: &Configuration) -> Result<(), String> {
        let has_voted = |voter| self.copies.disks(voter).any(|disk| disk.has_synced_vote(term, NodeId(leader.id)));
        if !before.has_quorum(has_voted) && !leader.configuration().has_quorum(has_voted) {
            return Err(format!("{leader} leads in term {term}, and no quorum has synced its vote for that leader"));
        }
        Ok(())
    }

    /// Leadership. A vote may arrive so late that its leader has been replaced before it knows that it was elected.
    fn a_leader_has_what_was_committed(&self, machine: &Machine, leader: &Consensus) -> Result<(), String> {
        match self.committed {
            Some(entry) if entry.term < leader.progress().term && !machine.disk.holds(entry) => {
                Err(format!("{machine} leads without {entry:?}, which was committed"))
            }
            _ => Ok(()),
        }
    }

    /// Leadership: otherwise, a read by lease could miss a write.
    fn only_the_last_leader_has_a_lease(&self, holder: &Rc<Machine>) -> Result<(), String> {
        match self.leaders.last_key_value() {
            Some((term, leader)) if leader != holder => {
                Err(format!("{holder} still has its lease, and {leader} leads in term {term}"))
            }
            _ => Ok(()),
        }
    }

    /// Leases of clients: they end by store time, and so would end early.
    fn store_time_is_never_faster_than_time(&mut self, leader: &Machine, store_time: Duration) -> Result<(), String> {
        let lag = clock::elapsed().as_nanos().cast_signed() - store_time.as_nanos().cast_signed();
        match self.store_time_lag.replace(lag) {
            Some(before) if lag < before => Err(format!("store time has gained {} ns on {leader}", before - lag)),
            _ => Ok(()),
        }
    }

    /// All that is promised beyond the fault model. A leader may then announce the commit of an entry that it never sends.
    fn a_member_keeps_what_it_knows_committed(&mut self, machine: &Machine) -> Result<(), String> {
        let held = self.held.entry((machine.host.number, machine.started_at.get())).or_default();
        if let Some(entry) = held.filter(|entry| machine.is_running() && !machine.disk.holds(*entry)) {
            return Err(format!("{machine} has dropped the committed {entry:?}"));
        }
        *held = machine.stored().committed.filter(|entry| machine.disk.holds(*entry)).or(*held);
        Ok(())
    }

    /// Durability. The members may have changed in the same step, after the entry was committed.
    fn a_quorum_has(&self, entry: LogPosition, leader: &Machine, before: &Configuration) -> Result<(), String> {
        let has_entry = |incarnation| self.copies.any_has(incarnation, entry);
        let after = leader.configuration();
        // A leader that becomes the only voter commits that, and can begin the next change, within one step.
        let was_alone = Some(entry) < after.position && after.voter_sets[0].iter().eq([&leader.id]);
        let is_stored_alone = was_alone && leader.incarnation().is_some_and(has_entry);
        if !is_stored_alone && !before.has_quorum(has_entry) && !after.has_quorum(has_entry) {
            return Err(format!("{leader} has committed {entry:?}, which no quorum has on disk"));
        }
        if before.position == after.position { self.copies.check_commit(leader, entry) } else { Ok(()) }
    }
}

fn a_leader_is_a_member(leader: &Machine) -> Result<(), String> {
    if !leader.is_in(&leader.configuration().members) {
        return Err(format!("{leader} was elected, and its data directory is no member"));
    }
    Ok(())
}

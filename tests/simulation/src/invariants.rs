//! What must hold between the nodes of a cluster at every moment. What must hold within the store of one node, such as
//! between keys and their leases, is stated by the server, which checks it after every entry in a simulation.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::{LogIndex, NodeId};
use d_engine_server::consensus::{Consensus, Membership, Role};
use d_engine_server::storage::LogPosition;

use crate::machine::Machine;
use crate::replacement::Rules;
use crate::{clock, trace};

/// What is remembered of one cluster in order to check it.
#[derive(Default)]
pub(crate) struct Invariants {
    /// Who led in each term.
    leaders: BTreeMap<u64, u32>,
    /// The index of the last log entry that any node knew to be committed.
    known: LogIndex,
    /// The last entry that a leader was seen to commit.
    committed: Option<LogPosition>,
    /// The members as a leader knew them when it was elected, or last committed an entry.
    members: Membership,
    /// For each data directory, by its incarnation: the last entry that it has ever stored.
    stored: BTreeMap<u64, Option<LogPosition>>,
    /// By how many nanoseconds store time was behind the time of the run, when a leader last had its lease.
    store_time_lag: Option<i128>,
    /// While a fault provokes a self-replacement.
    pub(crate) replacement: Option<Rules>,
}

impl Invariants {
    /// The last one that was seen to lead.
    pub(crate) fn last_leader(&self) -> Option<u32> {
        self.leaders.last_key_value().map(|(_, id)| *id)
    }

    /// The last entry that a leader was seen to commit.
    pub(crate) fn committed(&self) -> Option<LogPosition> {
        self.committed
    }

    /// To be called after every step. Returns the first invariant that does not hold.
    pub(crate) fn check(&mut self, machines: &[Rc<Machine>]) -> Result<(), String> {
        for (incarnation, last) in machines.iter().filter_map(|machine| machine.stored()) {
            let stored = self.stored.entry(incarnation).or_default();
            *stored = last.max(*stored);
        }
        let mut known = self.known;
        for machine in machines {
            let Some(node) = &*machine.node() else { continue };
            let progress = node.progress();
            known = known.max(progress.committed);
            if node.role() != Role::Leader {
                continue;
            }
            if let Some(rules) = &mut self.replacement {
                rules.check(&node.membership())?;
            }
            if self.one_leader_in_a_term(node)? {
                self.members = node.membership();
                self.a_leader_is_a_member(machine)?;
                self.a_leader_has_what_was_committed(machine, node)?;
            } else if progress.committed > self.known {
                // Nobody has told it, as may happen in the step of its election. So the entry is of its own term.
                let entry = LogPosition { term: node.term(), index: progress.committed };
                self.a_majority_has(entry, node)?;
                self.committed = self.committed.max(Some(entry));
            }
        }
        self.known = known;
        for machine in machines {
            let Some(node) = &*machine.node() else { continue };
            // By the clock of its machine.
            let (has_lease, store_time) = clock::on(machine.id, || (node.is_leader(), node.store_time()));
            if let Some(store_time) = store_time.filter(|_| has_lease) {
                self.only_the_last_leader_has_a_lease(node)?;
                self.store_time_is_never_faster_than_time(node, store_time.0)?;
            }
        }
        Ok(())
    }

    /// Leadership. Returns whether this leader is new.
    fn one_leader_in_a_term(&mut self, leader: &Consensus) -> Result<bool, String> {
        let (id, term) = (leader.node_id().get(), leader.term().get());
        match self.leaders.insert(term, id) {
            Some(first) if first == id => Ok(false),
            Some(first) => Err(format!("n{first} and n{id} lead in term {term}")),
            None => {
                trace::say(&format!("n{id} leads in term {term}"));
                trace::count("new leader");
                Ok(true)
            }
        }
    }

    /// Leadership. A vote may arrive so late that its leader has been replaced before it knows that it was elected.
    fn a_leader_has_what_was_committed(&self, machine: &Machine, leader: &Consensus) -> Result<(), String> {
        match self.committed {
            Some(entry) if entry.term < leader.term() && !machine.disk.holds(entry) => {
                Err(format!("n{} leads without {entry:?}, which was committed", machine.id))
            }
            _ => Ok(()),
        }
    }

    /// Leadership: otherwise, a read by lease could miss a write.
    fn only_the_last_leader_has_a_lease(&self, holder: &Consensus) -> Result<(), String> {
        let (id, term) = (holder.node_id().get(), holder.term());
        match self.leaders.last_key_value() {
            Some((last, leader)) if *leader != id => {
                Err(format!("n{id} answers reads by its lease of term {term}, and n{leader} leads in {last}"))
            }
            _ => Ok(()),
        }
    }

    /// Leases of clients: they end by store time, and so would end early.
    fn store_time_is_never_faster_than_time(&mut self, leader: &Consensus, store_time: Duration) -> Result<(), String> {
        let lag = clock::elapsed().as_nanos().cast_signed() - store_time.as_nanos().cast_signed();
        match self.store_time_lag.replace(lag) {
            Some(before) if lag < before => {
                Err(format!("store time has gained {} ns on n{}", before - lag, leader.node_id()))
            }
            _ => Ok(()),
        }
    }

    /// Membership: a node with another data directory is another node, whatever its id.
    fn a_leader_is_a_member(&self, leader: &Machine) -> Result<(), String> {
        let recorded = self.members.get(NodeId(leader.id)).map(|member| member.incarnation);
        if recorded != leader.stored().map(|(incarnation, _)| incarnation) {
            return Err(format!("n{} was elected, and its data directory is no member", leader.id));
        }
        Ok(())
    }

    /// Membership. The members may have changed in the same step, after the entry was committed.
    fn a_majority_has(&mut self, entry: LogPosition, leader: &Consensus) -> Result<(), String> {
        let before = std::mem::replace(&mut self.members, leader.membership());
        let is_on_a_majority = |members: &Membership| {
            let voters = || members.voters().filter_map(|id| members.get(id));
            let having = voters().filter(|voter| self.stored.get(&voter.incarnation) >= Some(&Some(entry)));
            2 * having.count() > voters().count()
        };
        if !is_on_a_majority(&before) && !is_on_a_majority(&self.members) {
            return Err(format!("n{} has committed {entry:?}, which no majority has on disk", leader.node_id()));
        }
        Ok(())
    }
}

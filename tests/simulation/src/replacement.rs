//! The documented conditions of a self-replacement, checked whenever a leader appends a membership.
//!
//! Operators change the membership at the same time. Only a self-replacement gives a member another incarnation, and
//! besides etcd's `MemberUpdate`, nothing else demotes a voter that stays promotable and keeps its address.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use d_engine_server::consensus::{Member, Membership};

use crate::configuration::Configuration;
use crate::machine::{Machine, RECONNECT_TIME};
use crate::{clock, network, trace};

/// The documented limit for one member in an hour.
pub(crate) const REPLACEMENTS_MAX: usize = 3;
/// Without faults, a hello takes no longer than this, also on a new connection.
const HELLO_TIME_MAX: Duration = Duration::from_millis(150);

#[derive(Default)]
pub(crate) struct Replacements {
    /// The hosts that have had each peer address, in order.
    assignments: BTreeMap<String, Vec<u16>>,
    /// When a node last ran with each incarnation.
    last_running: BTreeMap<u64, Duration>,
    /// When each member has replaced itself, since an operator last removed it.
    times: BTreeMap<u32, Vec<Duration>>,
    /// How often each member has replaced itself in all.
    counts: BTreeMap<u32, usize>,
    /// The members for which a `MemberUpdate` was sent.
    updated: BTreeSet<u32>,
}

impl Replacements {
    pub(crate) fn count(&self, id: u32) -> usize {
        self.counts.get(&id).copied().unwrap_or(0)
    }

    pub(crate) fn note_assignment(&mut self, machine: &Machine) {
        self.assignments.entry(machine.peer_address()).or_default().push(machine.host.number);
    }

    pub(crate) fn note_update(&mut self, id: u32) {
        self.updated.insert(id);
    }

    pub(crate) fn note_running(&mut self, incarnation: u64) {
        self.last_running.insert(incarnation, clock::elapsed());
    }

    pub(crate) fn note_commit(&mut self, before: &Membership, after: &Membership) {
        for (id, (old, _)) in &before.members {
            match after.get(*id) {
                None => drop(self.times.remove(&id.get())),
                Some(new) if new.incarnation == old.incarnation => {}
                Some(_) => {
                    trace::count("self-replacement");
                    self.times.entry(id.get()).or_default().push(clock::elapsed());
                    *self.counts.entry(id.get()).or_default() += 1;
                }
            }
        }
    }

    /// Checks the step from `before` to the leader's present configuration.
    pub(crate) fn check(
        &self,
        machines: &[Rc<Machine>],
        leader: &Machine,
        before: &Configuration,
    ) -> Result<(), String> {
        let after = leader.configuration();
        if after.position == before.position {
            return Ok(());
        }
        for (id, (old, voted)) in &before.members.members {
            let id = id.get();
            let Some(new) = after.member(id) else { continue };
            if new.incarnation != old.incarnation && *voted && after.will_vote(id) {
                return Err(format!("an empty node has taken over the vote of member {id}"));
            }
            let is_demoted = before.will_vote(id) && !after.will_vote(id);
            if is_demoted && new.promotable && new.peer_address == old.peer_address && !self.updated.contains(&id) {
                let objection = self.objection(machines, leader, before, id, old);
                objection.map_or(Ok(()), |reason| Err(format!("{leader} replaces member {id}, although {reason}")))?;
            }
        }
        Ok(())
    }

    /// Why the leader must not replace this voter.
    fn objection(
        &self,
        machines: &[Rc<Machine>],
        leader: &Machine,
        before: &Configuration,
        id: u32,
        member: &Member,
    ) -> Option<&'static str> {
        let holder = machines.iter().find(|machine| machine.incarnation() == Some(member.incarnation));
        let was_taken = |address: &String| self.was_taken(address, holder.map(|holder| holder.host.number));
        let is_at_known = was_taken(&member.peer_address);
        if !is_at_known && !was_taken(&leader.placement.borrow().peers[&id]) {
            return Some("no other node was at its address");
        }
        // The data of a release records addresses that no machine has.
        let is_reachable = !is_at_known && self.assignments.contains_key(&member.peer_address);
        if is_reachable && leader.is_calm() && holder.is_some_and(|holder| holder.is_calm()) {
            return Some("it still responds");
        }
        // The leader decides as soon as the successor and the other voters have responded.
        let is_prompt = |machine: &Rc<Machine>| machine.disturbance.end() + 3 * HELLO_TIME_MAX < clock::elapsed();
        let has_just_asked = before.members.members.len() == 3
            && machines.iter().filter(|machine| machine.id == id).all(is_prompt)
            && network::last_late_delivery() + HELLO_TIME_MAX < clock::elapsed();
        let asked = clock::elapsed().saturating_sub(if has_just_asked { HELLO_TIME_MAX } else { RECONNECT_TIME });
        let has_run = |voter| voter != member.incarnation && self.last_running.get(&voter) >= Some(&asked);
        if leader.is_calm() && !before.has_quorum(has_run) {
            return Some("the other voters that have run since it asked them are no quorum");
        }
        if before.members.members.values().any(|(other, votes)| other.promotable && !votes) {
            return Some("another learner has to be promoted first");
        }
        // Members count in memory, so only one that has seen all replacements is sure to object.
        let first = self.times.get(&id)?.iter().nth_back(REPLACEMENTS_MAX - 1)?;
        let is_witness = |machine: &Rc<Machine>| {
            let is_asked = **machine == *leader || leader.is_calm() && before.will_vote(machine.id);
            is_asked && machine.is_in(&before.members) && machine.disturbance.end() + RECONNECT_TIME < *first
        };
        machines.iter().any(is_witness).then_some("it has reached the limit of replacements")
    }

    /// Whether another machine has got the address, since `holder` first got it.
    fn was_taken(&self, address: &str, holder: Option<u16>) -> bool {
        let Some(hosts) = self.assignments.get(address) else { return false };
        let first = hosts.iter().position(|host| Some(*host) == holder).unwrap_or(0);
        hosts[first..].iter().any(|host| Some(*host) != holder)
    }
}

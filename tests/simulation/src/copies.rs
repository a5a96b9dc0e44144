//! What keeps the copies of a member from completing two quorums. A split brain needs several more faults after one of
//! these conditions is broken, so a run checks the conditions themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use d_engine_proto::Term;
use d_engine_server::consensus::Member;
use d_engine_server::storage::LogPosition;

use crate::configuration::Configuration;
use crate::disk::Disk;
use crate::machine::Machine;

#[derive(Default)]
pub(crate) struct Copies {
    /// The copies of each data directory, by incarnation and host. They are remembered after their machines are gone.
    stored: BTreeMap<u64, BTreeMap<u16, Stored>>,
    /// For each term and former address of a member: the leader's last entry when it had replaced that address.
    replaced: BTreeMap<(Term, String), LogPosition>,
}

struct Stored {
    disk: Disk,
    /// The last entry that the machine has ever stored.
    last: Option<LogPosition>,
    /// Every peer address that it has had. A delayed connection to a former address still reaches the machine.
    addresses: BTreeSet<String>,
}

impl Copies {
    pub(crate) fn note_stored(&mut self, incarnation: u64, machine: &Machine) {
        let new = || Stored { disk: machine.disk.clone(), last: None, addresses: BTreeSet::new() };
        let stored = self.stored.entry(incarnation).or_default().entry(machine.host.number).or_insert_with(new);
        stored.last = machine.last_entry().max(stored.last);
        stored.addresses.insert(machine.peer_address());
    }

    /// Whether a copy of this data directory has stored the entry.
    pub(crate) fn any_has(&self, incarnation: u64, entry: LogPosition) -> bool {
        self.addresses_with(incarnation, entry).next().is_some()
    }

    /// The hosts of all copies of this data directory.
    pub(crate) fn hosts(&self, incarnation: u64) -> impl Iterator<Item = u16> {
        self.stored.get(&incarnation).into_iter().flat_map(BTreeMap::keys).copied()
    }

    /// The disks of all copies of this data directory.
    pub(crate) fn disks(&self, incarnation: u64) -> impl Iterator<Item = &Disk> {
        self.stored.get(&incarnation).into_iter().flat_map(BTreeMap::values).map(|copy| &copy.disk)
    }

    /// Checks an entry that the leader has committed under an unchanged membership. Only the copy at a member's recorded or
    /// configured address counts, unless the leader is one of two voters.
    pub(crate) fn check_commit(&self, leader: &Machine, entry: LogPosition) -> Result<(), String> {
        let (known, placement) = (leader.configuration(), leader.placement.borrow());
        let counts = |incarnation| {
            let mut members = known.members.members.iter().filter(|(_, (member, _))| member.incarnation == incarnation);
            members.any(|(id, (member, _))| {
                let is_accepted =
                    |address: &String| *address == member.peer_address || *address == placement.peers[&id.get()];
                self.addresses_with(incarnation, entry).any(is_accepted)
            })
        };
        if known.voters() > 2 && known.position < Some(entry) && !known.has_quorum(counts) {
            return Err(format!("{leader} has committed {entry:?} with a copy that is not at its member's address"));
        }
        Ok(())
    }

    /// Checks that a leader sends no later entries to a process at an address that it has replaced. `before` is the leader's
    /// configuration in the previous step, and `last` its last entry.
    pub(crate) fn check_streams(
        &mut self,
        machines: &[Rc<Machine>],
        leader: &Machine,
        before: &Configuration,
        last: LogPosition,
    ) -> Result<(), String> {
        let after = leader.configuration();
        for machine in machines.iter().filter(|machine| machine.id != leader.id) {
            let key = (last.term, machine.peer_address());
            let records = |known: &Configuration| known.member(machine.id).is_some_and(|it| it.peer_address == key.1);
            // One of two voters may accept the other's move by itself.
            if records(&after) || !machine.is_in(&after.members) || after.voters() <= 2 && after.will_vote(machine.id) {
                self.replaced.remove(&key);
            } else if records(before) {
                self.replaced.insert(key, last);
            } else if let Some(stored) = machine.last_entry().filter(|stored| stored.term == last.term)
                && self.replaced.get(&key).is_some_and(|replaced| stored > *replaced)
            {
                return Err(format!("{leader} has sent {stored:?} to {machine}, whose address it had replaced"));
            }
        }
        Ok(())
    }

    fn addresses_with(&self, incarnation: u64, entry: LogPosition) -> impl Iterator<Item = &String> {
        let copies = self.stored.get(&incarnation).into_iter().flat_map(BTreeMap::values);
        copies.filter(move |copy| copy.last >= Some(entry)).flat_map(|copy| &copy.addresses)
    }
}

/// A leader that has moved may be a copy, so it must record its address before it changes the voters.
pub(crate) fn check_change(leader: &Machine, before: &Configuration) -> Result<(), String> {
    let after = leader.configuration();
    let is_unrecorded = |own: &Member| !leader.has_to_move(own) && own.peer_address != leader.peer_address();
    if after.voter_sets != before.voter_sets && after.member(leader.id).is_some_and(is_unrecorded) {
        return Err(format!("{leader} has changed the voters before it has recorded its address"));
    }
    Ok(())
}

//! What lease reads rely on, checked by the messages between the nodes. A broken promise makes a read stale only if an
//! election, a write and that read happen to follow at once.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use d_engine_client::LogIndex;

use crate::machine::Machine;
use crate::network::Route;
use crate::network::wire::Sent;
use crate::{clock, trace};

#[derive(Default)]
pub(crate) struct Promises {
    /// By the voter's host and the leader's term: when the promise ends, and the leader's host. It outlasts restarts.
    given: BTreeMap<(u16, u64), (Duration, u16)>,
    /// The terms whose leaders have given up their leases for a transfer.
    transferred: BTreeSet<u64>,
    /// By host: the greatest commit position that it has sent.
    commits: BTreeMap<u16, LogIndex>,
}

impl Promises {
    /// To be called after every step, with the last term that has had a leader. The leases of earlier terms have ended.
    pub(crate) fn check(
        &mut self,
        machines: &[Rc<Machine>],
        sent: Vec<(Route, Sent)>,
        last_term: u64,
    ) -> Result<(), String> {
        for (route, sent) in sent {
            let Some(sender) = machines.iter().find(|machine| machine.host.number == route.from) else { continue };
            match sent {
                Sent::Commit { index } => {
                    self.commits.insert(route.from, self.commit_sent_by(sender).max(LogIndex(index)));
                }
                Sent::Promise { term, end } => {
                    let given = self.given.entry((route.from, term)).or_default();
                    *given = (end, route.to).max(*given);
                }
                Sent::Transfer { term } => drop(self.transferred.insert(term)),
                Sent::Vote { term, candidate } if term > last_term => self.check_vote(sender, candidate, last_term)?,
                Sent::Vote { .. } => {}
            }
        }
        machines.iter().try_for_each(|machine| self.check_lease_read(machine))
    }

    /// A rollback may take the record of an extension.
    pub(crate) fn forget(&mut self, voter: &Machine) {
        self.given.retain(|(host, _), _| *host != voter.host.number);
    }

    pub(crate) fn commit_sent_by(&self, machine: &Machine) -> LogIndex {
        self.commits.get(&machine.host.number).copied().unwrap_or_default()
    }

    /// No voter votes within a promise to the leader of `term`, except for that leader.
    fn check_vote(&self, voter: &Machine, candidate: u16, term: u64) -> Result<(), String> {
        trace::count("vote checked");
        match self.given.get(&(voter.host.number, term)) {
            Some(&(end, leader))
                if clock::elapsed() < end && candidate != leader && !self.transferred.contains(&term) =>
            {
                Err(format!("{voter} votes, although it has promised the leader of term {term} not to before {end:?}"))
            }
            _ => Ok(()),
        }
    }

    /// A follower may have shown every entry whose commit was sent to it.
    fn check_lease_read(&self, machine: &Machine) -> Result<(), String> {
        let Some(node) = machine.node() else { return Ok(()) };
        let (applied, sent) = (node.applied_index(), self.commit_sent_by(machine));
        if applied < sent && machine.host.enter(|| node.read_by_lease().is_some()) {
            return Err(format!("{machine} serves lease reads at entry {applied}, and has sent the commit of {sent}"));
        }
        Ok(())
    }
}

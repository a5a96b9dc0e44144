//! A linearizable read needs a leader that has heard from a quorum since the read began. A read without one is stale only
//! if another leader happens to commit meanwhile, so a run checks the packets instead.

use std::rc::Rc;
use std::time::Duration;

use crate::clock;
use crate::configuration::Configuration;
use crate::copies::Copies;
use crate::machine::Machine;
use crate::network::Heard;

/// Every configuration with which a machine has led.
#[derive(Default)]
pub(crate) struct Quorums(Vec<Period>);

struct Period {
    leader: u16,
    configuration: Rc<Configuration>,
    /// Whether the leader may have been the only voter just before, within one step.
    was_alone: bool,
    /// Whether it may have become the only voter in the last step, and stopped before that could be noted.
    becomes_alone: bool,
    start: Duration,
    /// The last step that it may have lasted into.
    end: Duration,
}

impl Quorums {
    /// To be called after every step, for each machine that believes that it leads.
    pub(crate) fn note_leader(&mut self, leader: &Machine) {
        let (configuration, start) = (leader.configuration(), clock::elapsed());
        let end = start + leader.settings.get().step;
        let mut own = self.0.iter_mut().filter(|period| period.leader == leader.host.number);
        match own.rfind(|period| Rc::ptr_eq(&period.configuration, &configuration)) {
            Some(period) => period.end = end,
            None => {
                let was_alone = configuration.voter_sets.first().is_some_and(|old| old.iter().eq([&leader.id]));
                let becomes_alone = configuration.voter_sets.last().is_some_and(|new| new.iter().eq([&leader.id]));
                self.0.push(Period { leader: leader.host.number, configuration, was_alone, becomes_alone, start, end });
            }
        }
    }

    /// Checks a read by what the hosts had `heard` when it ended.
    pub(crate) fn check(&self, copies: &Copies, began: Duration, heard: &Heard) -> Result<(), String> {
        let has_confirmed = |period: &Period| {
            let is_heard = |host| host == period.leader || heard.get(&(period.leader, host)) >= Some(&began);
            period.was_alone && period.start >= began
                || period.becomes_alone && period.end == began
                || period.configuration.has_quorum(|voter| copies.hosts(voter).any(is_heard))
        };
        if self.0.iter().filter(|period| period.end >= began).any(has_confirmed) {
            return Ok(());
        }
        Err(format!("a linearizable read began at {began:?}, and no leader has heard from a quorum since"))
    }
}

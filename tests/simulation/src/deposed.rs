//! A deposed leader and its followers must give up by themselves, even if they never hear of the new leader.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use d_engine_server::state_machine::StoreTime;

use crate::clock;
use crate::machine::Machine;

/// Several election timeouts.
const GRACE: Duration = Duration::from_secs(5);

/// By host.
#[derive(Default)]
pub(crate) struct Deposed {
    /// The term of the deposed leader that a node reports, and for how long it has done so in all.
    followed: BTreeMap<u16, (u64, Duration)>,
    /// The term of a deposed leader, since when it has been deposed, and its last store time.
    clocks: BTreeMap<u16, (u64, Duration, StoreTime)>,
}

impl Deposed {
    /// To be called after every step, with the last term that has had a leader.
    pub(crate) fn check(&mut self, machines: &[Rc<Machine>], last_term: u64, step: Duration) -> Result<(), String> {
        let (before, now) = (std::mem::take(self), clock::elapsed());
        // A leader with slow tasks is also late to tell its followers.
        if machines.iter().any(|machine| machine.host.has_slow_tasks()) {
            return Ok(());
        }
        for machine in machines.iter().filter(|machine| !machine.is_paused()) {
            let Some(node) = machine.node().filter(|node| node.term().get() < last_term) else { continue };
            let (host, term) = (machine.host.number, node.term().get());
            let (leader, store_time) = machine.host.enter(|| (node.leader(), node.store_time()));
            // Otherwise, its watches would stay open and silent.
            let earlier = before.followed.get(&host).filter(|it| it.0 == term).map_or(Duration::ZERO, |it| it.1);
            let followed = if leader.is_some() { earlier + step } else { earlier };
            if followed > GRACE {
                return Err(format!("{machine} has followed the deposed leader of term {term} for {followed:?}"));
            }
            self.followed.insert(host, (term, followed));
            // Otherwise, an outage would expire every lease.
            if let Some(time) = store_time {
                let (_, since, last) =
                    *before.clocks.get(&host).filter(|it| it.0 == term).unwrap_or(&(term, now, time));
                if now > since + GRACE && time > last {
                    return Err(format!("store time runs on {machine}, which has had no quorum since {since:?}"));
                }
                self.clocks.insert(host, (term, since, time));
            }
        }
        Ok(())
    }
}

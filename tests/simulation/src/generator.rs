//! Starts random actions at random times, without waiting for earlier ones to end.
//!
//! Each round enables its own few actions with its own weights (swarm testing). A bug that needs three actions to meet is
//! rarely found among thirty, because the others use up the time or destroy the state that it needs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use d_engine_tests::wait;
use futures_util::{StreamExt, stream};

use crate::actions::{Action, Turn};
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::settings::{one_in, time_between};
use crate::{clock, trace};

pub(crate) struct Generator {
    cluster: &'static Cluster,
    /// The enabled actions, with their weights.
    actions: Vec<(&'static Action, u32)>,
    /// The mean time between two actions.
    interval: Duration,
    /// The node ID of the last victim.
    last_victim: Cell<u32>,
}

impl Generator {
    /// Enables some actions of the table, or those that `only` names if it is not empty.
    pub(crate) fn draw(
        cluster: &'static Cluster,
        table: &'static [Action],
        only: &[String],
        interval: Duration,
    ) -> Self {
        let enabled: Vec<_> = if only.is_empty() {
            let all: Vec<_> = table.iter().map(|action| (action, action.weight)).collect();
            let draws = if one_in(4) { fastrand::usize(6..30) } else { fastrand::usize(2..=5) };
            (0..draws).filter_map(|_| choose(&all)).collect()
        } else {
            table.iter().filter(|action| only.iter().any(|name| name == action.name)).collect()
        };
        let actions: Vec<_> = enabled.into_iter().map(|action| (action, fastrand::u32(1..=4))).collect();
        let names: Vec<_> = actions.iter().map(|(action, weight)| format!("{} {weight}", action.name)).collect();
        trace::say(&format!("about every {interval:?}, one of: {}", names.join(", ")));
        Self { cluster, actions, interval, last_victim: Cell::new(1) }
    }

    /// Starts actions until `end`, when all faults end too. Returns when the last action has.
    pub(crate) async fn run(&self, end: Duration) {
        let actions = stream::unfold((), async |()| {
            tokio::time::timeout(end.saturating_sub(clock::elapsed()), self.next_moment()).await.ok()?;
            Some((choose(&self.actions)?, ()))
        });
        actions.for_each_concurrent(None, |action| self.perform(action, end)).await;
    }

    async fn perform(&self, action: &Action, end_max: Duration) {
        let lasting = if one_in(4) { time_between(3000, 12_000) } else { time_between(100, 3200) };
        let (victim, end) = (self.victim(), end_max.min(clock::elapsed() + lasting));
        self.last_victim.set(victim.id);
        trace::count(action.name);
        trace::say(&format!("{}: {victim}, until {end:.3?}", action.name));
        (action.run)(Turn { cluster: self.cluster, victim, end }).await;
    }

    /// Often right after the last action, or a few messages after a step of a protocol.
    async fn next_moment(&self) {
        let pause = self.interval.mul_f64(3.0 * fastrand::f64());
        match fastrand::u8(..4) {
            0 => wait::pass(time_between(5, 320)).await,
            1 => {
                let _ = tokio::time::timeout(2 * pause, self.cluster.event.notified()).await;
                wait::pass(time_between(1, 64)).await;
            }
            _ => wait::pass(pause).await,
        }
    }

    /// Often the leader, or the member that may not have recovered from the last action.
    fn victim(&self) -> Rc<Machine> {
        match fastrand::u8(..3) {
            0 => self.cluster.leader().unwrap_or_else(|| self.cluster.any()),
            1 => self.cluster.machine(self.last_victim.get()),
            _ => self.cluster.any(),
        }
    }
}

fn choose(weighted: &[(&'static Action, u32)]) -> Option<&'static Action> {
    let lots = weighted.iter().flat_map(|(action, weight)| std::iter::repeat_n(*action, *weight as usize));
    fastrand::choice(lots.collect::<Vec<_>>())
}

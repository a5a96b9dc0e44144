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
    moments: [(Moment, u32); 3],
    victims: [(Victim, u32); 3],
    /// The node ID of the last victim.
    last_victim: Cell<u32>,
}

/// When an action starts.
#[derive(Clone, Copy, Debug)]
enum Moment {
    AfterLastAction,
    /// A few messages after a step of a protocol.
    AfterEvent,
    Any,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    /// It may not have recovered from the last action.
    Last,
    Any,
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
        let weight = || if one_in(4) { 8 } else { 1 };
        let moments = [(Moment::AfterLastAction, 1), (Moment::AfterEvent, 2 * weight()), (Moment::Any, 1)];
        let victims = [Victim::Leader, Victim::Last, Victim::Any].map(|victim| (victim, weight()));
        trace::say(&format!("the moments are {moments:?}, and the victims {victims:?}"));
        Self { cluster, actions, interval, moments, victims, last_victim: Cell::new(cluster.any().id) }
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
        let lasting = if one_in(4) { time_between(3000, 24_000) } else { time_between(100, 3200) };
        let (victim, end) = (self.victim(), end_max.min(clock::elapsed() + lasting));
        self.last_victim.set(victim.id);
        trace::count(action.name);
        trace::say(&format!("{}: {victim}, until {end:.3?}", action.name));
        (action.run)(Turn { cluster: self.cluster, victim, end }).await;
    }

    async fn next_moment(&self) {
        let pause = self.interval.mul_f64(3.0 * fastrand::f64());
        match choose(&self.moments) {
            Some(Moment::AfterLastAction) => wait::pass(time_between(5, 320)).await,
            Some(Moment::AfterEvent) => {
                let _ = tokio::time::timeout(2 * pause, self.cluster.event.notified()).await;
                wait::pass(time_between(1, 64)).await;
            }
            Some(Moment::Any) | None => wait::pass(pause).await,
        }
    }

    fn victim(&self) -> Rc<Machine> {
        match choose(&self.victims) {
            Some(Victim::Leader) => self.cluster.leader().unwrap_or_else(|| self.cluster.any()),
            Some(Victim::Last) => self.cluster.machine(self.last_victim.get()),
            Some(Victim::Any) | None => self.cluster.any(),
        }
    }
}

fn choose<T: Copy>(weighted: &[(T, u32)]) -> Option<T> {
    let lots = weighted.iter().flat_map(|(choice, weight)| std::iter::repeat_n(*choice, *weight as usize));
    fastrand::choice(lots.collect::<Vec<_>>())
}

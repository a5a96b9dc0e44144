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
use crate::focus::{self, Variant};
use crate::machine::Machine;
use crate::settings::{one_in, time_between};
use crate::{clock, trace};

pub(crate) struct Generator {
    cluster: &'static Cluster,
    /// The enabled actions, with their weights.
    actions: Vec<(&'static Action, u32)>,
    pace: Pace,
    moments: [(Moment, u32); 3],
    victims: [(Victim, u32); 3],
    /// The node ID of the last victim.
    last_victim: Cell<u32>,
}

/// How many actions start, and how long they last.
#[derive(Debug)]
pub(crate) struct Pace {
    /// The mean time between two actions.
    interval: Duration,
    /// One in so many actions lasts long: at least `long_ms`.
    long_one_in: u32,
    long_ms: u64,
    actions_max: usize,
}

impl Pace {
    pub(crate) fn every(interval: Duration) -> Self {
        Self { interval, long_one_in: 4, long_ms: 3000, actions_max: usize::MAX }
    }

    pub(crate) fn of_faults() -> Self {
        let usual = Self::every(time_between(400, 6400));
        if Variant::FrequentFaults.is_drawn(6) {
            Self { long_one_in: 32, ..Self::every(time_between(150, 600)) }
        } else if Variant::LongFaults.is_drawn(8) {
            Self { long_one_in: 1, long_ms: 20_000, actions_max: fastrand::usize(1..=3), ..usual }
        } else {
            usual
        }
    }

    pub(crate) fn of_delays() -> Self {
        Self { long_one_in: u32::MAX, ..Self::every(time_between(400, 1600)) }
    }

    pub(crate) fn of_requests() -> Self {
        Self::every(if Variant::FrequentRequests.is_drawn(3) {
            time_between(100, 400)
        } else {
            time_between(400, 3200)
        })
    }

    fn duration(&self) -> Duration {
        if one_in(self.long_one_in) { time_between(self.long_ms, 24_000) } else { time_between(100, 3200) }
    }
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
    /// Enables some actions of the table, or those of the focus.
    pub(crate) fn draw(cluster: &'static Cluster, table: &'static [Action], pace: Pace) -> Self {
        let draws = if one_in(4) { fastrand::usize(6..30) } else { fastrand::usize(2..=5) };
        Self::with_draws(cluster, table, pace, draws)
    }

    /// Enables up to `draws` actions, or those of the focus.
    pub(crate) fn with_draws(cluster: &'static Cluster, table: &'static [Action], pace: Pace, draws: usize) -> Self {
        let enabled: Vec<_> = if focus::is_set() {
            table.iter().filter(|action| focus::has(action.name)).collect()
        } else {
            let all: Vec<_> = table.iter().map(|action| (action, action.weight)).collect();
            (0..draws).filter_map(|_| choose(&all)).collect()
        };
        let actions: Vec<_> = enabled.into_iter().map(|action| (action, fastrand::u32(1..=4))).collect();
        let names: Vec<_> = actions.iter().map(|(action, weight)| format!("{} {weight}", action.name)).collect();
        trace::say(&format!("at a {pace:?}, one of: {}", names.join(", ")));
        let weight = || if one_in(4) { 4 << fastrand::u32(..5) } else { 1 };
        let moments = [(Moment::AfterLastAction, 1), (Moment::AfterEvent, 2 * weight()), (Moment::Any, 1)];
        let victims = [Victim::Leader, Victim::Last, Victim::Any].map(|victim| (victim, weight()));
        trace::say(&format!("the moments are {moments:?}, and the victims {victims:?}"));
        Self { cluster, actions, pace, moments, victims, last_victim: Cell::new(cluster.any().id) }
    }

    /// Starts actions until `end`, when all faults end too. Returns when the last action has.
    pub(crate) async fn run(&self, end: Duration) {
        let actions = stream::unfold((), async |()| {
            tokio::time::timeout(end.saturating_sub(clock::elapsed()), self.next_moment()).await.ok()?;
            Some((choose(&self.actions)?, ()))
        });
        actions.take(self.pace.actions_max).for_each_concurrent(None, |action| self.perform(action, end)).await;
    }

    async fn perform(&self, action: &Action, end_max: Duration) {
        let (victim, end) = (self.victim(), end_max.min(clock::elapsed() + self.pace.duration()));
        self.last_victim.set(victim.id);
        trace::count(action.name);
        trace::say(&format!("{}: {victim}, until {end:.3?}", action.name));
        (action.run)(Turn { cluster: self.cluster, victim, end }).await;
    }

    async fn next_moment(&self) {
        let pause = self.pace.interval.mul_f64(3.0 * fastrand::f64());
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

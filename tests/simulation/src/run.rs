//! One run, step by step. It consists of rounds: actions overlap for a while, and then the cluster has to recover.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use d_engine_tests::checkers::history::Operation;
use d_engine_tests::load::episode::{Episode, History, check_linearizable};
use d_engine_tests::wait;
use fastrand::Rng;
use futures_util::future::join;

use crate::actions::{
    ACCESS_CHANGES, AUTHENTICATED_REQUESTS, Action, COMPACTIONS, DELAYS, FAULTS, REQUESTS, WORKLOAD, access, operator,
    read_index,
};
use crate::cluster::Cluster;
use crate::focus::{self, Variant};
use crate::generator::{Generator, Pace};
use crate::process::Process;
use crate::restore::OldClient;
use crate::scenarios::Scenario;
use crate::settings::{Joining, Settings, one_in, time_between};
use crate::workload::{history, users};
use crate::{clock, host, liveness, network, oracle, recovery, restore, stability, trace, typed};

/// An episode gives up after a minute without progress, so faults must end well before.
const ROUND_MAX: Duration = Duration::from_secs(30);
/// A round and its checks take no longer than this.
const FINISH_MAX: Duration = Duration::from_secs(600);
/// On a fast network, each step begins with up to so many that take no time, and so a round trip takes none.
const INSTANT_STEPS_MAX: usize = 6;

/// Steps done: a run in which it does not grow hangs.
pub(crate) static STEPS: AtomicU64 = AtomicU64::new(0);

/// What the clients of each round's episode saw.
#[derive(Default)]
pub(crate) struct Seen {
    histories: Vec<History>,
    /// Of the rounds in which the cluster lost its quorum for good.
    unfinished: Vec<Vec<Operation>>,
}

impl Seen {
    /// Runs the checkers. `checker` is the binary for linearizability, which leaves its files in `place`.
    pub(crate) fn check(&self, place: &Path, checker: &Path) -> Result<(), String> {
        self.histories.iter().try_for_each(|history| history.check(place, checker))?;
        self.unfinished.iter().try_for_each(|operations| check_linearizable(operations, place, checker))
    }
}

/// Simulates a scenario, or a workload of `duration`, on this thread, which must be new: the standard library draws the
/// keys of its hash maps once for each thread. The nodes keep their files in `place`.
pub(crate) fn simulate(
    seed: u64,
    scenario: Option<&'static Scenario>,
    duration: Duration,
    place: &Path,
) -> Result<Seen, String> {
    clock::simulate(seed);
    host::install();
    network::install();
    oracle::install();
    if scenario.is_none() && Variant::TypedMachine.is_drawn(10) {
        return typed::simulate(duration, place).map(|()| Seen::default());
    }
    let settings = scenario.map_or_else(Settings::draw, |scenario| scenario.settings);
    trace::say(&format!("{settings:?}"));
    // Every process refers to it, until this binary exits.
    let cluster: &Cluster = Box::leak(Box::new(Cluster::new(settings, place)));
    let rounds = u32::try_from(duration.as_secs().div_ceil(ROUND_MAX.as_secs())).unwrap_or(u32::MAX).max(1);
    let run = Run { cluster, seen: Seen::default() };
    let mut clients = match scenario {
        Some(scenario) => Process::start(host::current(), run.scenario(scenario)),
        None => Process::start(host::current(), run.all_rounds(rounds, duration / rounds)),
    };
    // One more for a liveness or stability round.
    let seen = step_to_the_end(cluster, &mut clients, FINISH_MAX * rounds.saturating_add(1));
    trace::count_times("simulated second", clock::elapsed().as_secs());
    // What the nodes log when they are dropped would hide the last events.
    trace::end();
    cluster.abandon(None);
    seen
}

fn step_to_the_end(
    cluster: &Cluster,
    clients: &mut Process<Result<Seen, String>>,
    end: Duration,
) -> Result<Seen, String> {
    while clock::elapsed() < end {
        STEPS.fetch_add(1, Ordering::Relaxed);
        network::deliver();
        let result = clients.step(cluster.settings.step);
        for _ in 0..if network::is_fast() { INSTANT_STEPS_MAX } else { 0 } {
            cluster.step(Duration::ZERO)?;
            if !network::deliver() {
                break;
            }
        }
        cluster.step(cluster.settings.step)?;
        trace::verdict()?;
        if let Some(result) = result {
            return result;
        }
        clock::set_elapsed(clock::elapsed() + cluster.settings.step);
    }
    Err(format!("the clients have not finished after {end:?}"))
}

struct Run {
    cluster: &'static Cluster,
    seen: Seen,
}

impl Run {
    async fn scenario(self, scenario: &Scenario) -> Result<Seen, String> {
        self.add_machines();
        self.form().await?;
        (scenario.run)(self.cluster).await?;
        Ok(self.seen)
    }

    async fn all_rounds(mut self, rounds: u32, duration: Duration) -> Result<Seen, String> {
        let (cluster, settings) = (self.cluster, self.cluster.settings);
        self.add_machines();
        let mut is_up = self.form().await?;
        for number in 0..rounds as usize - usize::from(settings.has_authentication) {
            if !is_up {
                break;
            }
            let client = OldClient::connect(cluster).await;
            // In case the round loses the cluster.
            while cluster.ledger.borrow().backups.is_empty() {
                operator::save_backup(cluster, &cluster.any()).await;
            }
            is_up = if Variant::Compaction.is_drawn(4) {
                self.round_with_compactions(REQUESTS, duration).await?
            } else {
                self.round_with_episode(number, duration).await?
            };
            if !is_up || settings.has_disasters {
                let watched = self.seen.histories.iter().flat_map(|history| &history.watched);
                let references: Vec<_> = watched.map(|watched| &watched.reference).collect();
                restore::restore(cluster, &references, &client).await?;
                is_up = self.form().await?;
            }
        }
        // An episode's clients have no credentials.
        if is_up && settings.has_authentication {
            access::enable(cluster).await.map_err(|error| format!("authentication cannot be enabled: {error}"))?;
            is_up = self.round_with_users(duration).await?;
        }
        if is_up && settings.checks_stability && !cluster.has_leftover() {
            stability::round(cluster).await?;
        } else if is_up && Variant::Liveness.is_drawn(3) {
            liveness::round(cluster).await?;
        }
        Ok(self.seen)
    }

    fn add_machines(&self) {
        let settings = self.cluster.settings;
        trace::count_times("upgrade from a release", settings.upgrades.is_some().into());
        for id in self.cluster.ids() {
            let machine = self.cluster.add_successor(id);
            machine.host.old_level.set(settings.old_level.filter(|_| fastrand::bool()));
            if settings.grows {
                machine.placement.borrow_mut().joining = Joining::AllButFirst;
            }
            if let Some(release) = settings.upgrades {
                release.unpack(id, &machine.directory);
                machine.move_log_to_disk();
            }
        }
    }

    /// Lets new machines become a cluster. Returns false if it is lost.
    async fn form(&self) -> Result<bool, String> {
        if self.cluster.settings.has_early_faults {
            let faults = Generator::draw(self.cluster, FAULTS, Pace::every(time_between(20, 320)));
            faults.run(clock::elapsed() + time_between(500, 4000)).await;
        }
        recovery::recover(self.cluster).await
    }

    async fn round_with_episode(&mut self, number: usize, duration: Duration) -> Result<bool, String> {
        let cluster = self.cluster;
        let (endpoints, volume) = (cluster.endpoints(), cluster.settings.volume(number));
        let episode = Episode::start(&endpoints, volume, number, Instant::now() + duration, Rng::new()).await;
        // A watch "from now" must open before a restart sets its node behind the history that the checker has.
        wait::pass(Duration::from_millis(300)).await;
        let workload = async {
            // Only while nothing is written can a node that was partitioned for a moment be elected.
            if focus::is_set() || fastrand::bool() {
                self.workload(duration).await;
            }
        };
        let is_up = tokio::join!(self.round(REQUESTS, duration), workload, self.backup(duration)).0?;
        if is_up {
            cluster.workload.finish(cluster).await?;
        }
        cluster.workload.kill();
        if is_up {
            let history = episode.finish().await;
            recovery::check_stores(cluster).await?;
            history.operations.iter().for_each(trace::include);
            self.seen.histories.push(history);
        } else if cluster.model.borrow().promises_safety() {
            self.seen.unfinished.push(episode.abandon().await);
        }
        Ok(is_up)
    }

    /// It has no episode, whose checkers need the whole history.
    async fn round_with_compactions(&self, requests: &'static [Action], duration: Duration) -> Result<bool, String> {
        let cluster = self.cluster;
        let compactions = Generator::draw(cluster, COMPACTIONS, Pace::every(time_between(300, 9600)));
        let compactions = compactions.run(clock::elapsed() + duration);
        let (round, workload) = (self.round(requests, duration), self.workload(duration));
        let is_up = tokio::join!(round, workload, compactions, self.backup(duration)).0?;
        if is_up {
            cluster.workload.finish(cluster).await?;
        }
        cluster.workload.kill();
        if is_up {
            recovery::check_stores(cluster).await?;
        }
        Ok(is_up)
    }

    async fn round_with_users(&self, duration: Duration) -> Result<bool, String> {
        let (cluster, end) = (self.cluster, clock::elapsed() + duration);
        let changes = Generator::draw(cluster, ACCESS_CHANGES, Pace::every(time_between(200, 3200)));
        let changes_mode = Variant::AccessModes.is_drawn(3);
        let modes = async {
            if changes_mode {
                let _ = tokio::time::timeout(duration, users::keep_changing_mode(cluster)).await;
            }
        };
        // These requests rely on authentication.
        let requests = if changes_mode { &[] } else { AUTHENTICATED_REQUESTS };
        tokio::join!(self.round_with_compactions(requests, duration), changes.run(end), modes).0
    }

    async fn backup(&self, duration: Duration) {
        if self.cluster.settings.has_disasters && !one_in(3) {
            wait::pass(duration.mul_f64(fastrand::f64())).await;
            operator::save_backup(self.cluster, &self.cluster.any()).await;
        }
    }

    async fn workload(&self, duration: Duration) {
        let (cluster, end) = (self.cluster, clock::elapsed() + duration);
        cluster.workload.has_large_values.set(Variant::LargeValues.is_drawn(8));
        let actions =
            Generator::with_draws(cluster, WORKLOAD, Pace::every(time_between(50, 800)), fastrand::usize(4..28));
        let delays = async {
            if Variant::Delays.is_drawn(2) {
                Generator::draw(cluster, DELAYS, Pace::of_delays()).run(end).await;
            }
        };
        let rule = async {
            if Variant::KeptHistory.is_drawn(2) {
                history::keep_all(cluster).await;
            }
        };
        tokio::join!(actions.run(end), delays, rule);
    }

    /// Returns false if the cluster is lost.
    async fn round(&self, requests: &'static [Action], duration: Duration) -> Result<bool, String> {
        let (cluster, end) = (self.cluster, clock::elapsed() + duration);
        trace::count("round");
        let faults = Generator::draw(cluster, FAULTS, Pace::of_faults());
        let requests = Generator::draw(cluster, requests, Pace::of_requests());
        let background = async {
            let forever = join(recovery::keep_repairing(cluster), read_index::ask_after_events(cluster));
            let _ = tokio::time::timeout(duration, forever).await;
        };
        if Variant::NoPreVote.is_drawn(5) {
            trace::say("candidates skip the pre-vote");
            cluster.no_pre_vote.extend(end);
        }
        tokio::join!(faults.run(end), requests.run(end), background);
        for machine in cluster.machines().iter().filter(|machine| machine.host.old_level.take().is_some()) {
            machine.kill(clock::elapsed());
        }
        recovery::recover(cluster).await
    }
}

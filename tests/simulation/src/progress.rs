//! Clients that keep working during a fault, and the progress that they may demand of a quorum.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use d_engine_client::{Cache, Client, Consistency, Error, Registration, RegistrationState, Revision};
use d_engine_tests::wait;
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::{clock, trace};

const PREFIX: &str = "progress/";
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than any request needs on the slowest core. The default would rightly fail there.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for timeouts to grow, and for a few snapshots to be installed. A node that has started may also wait for two
/// minutes for a member that only the leader reaches, before it is ready.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(150);
/// Twice the TTL of a registration.
const STEADY_TIME: Duration = Duration::from_secs(20);
/// A member may serve watches until it is five seconds behind.
const LAG_MAX: Duration = Duration::from_secs(6);

/// The result of each write, by when it began. `None` while it is in flight.
type Writes = BTreeMap<Duration, Option<Result<Revision, Error>>>;

/// A steady writer, which runs until the run ends, and applications that watch it.
pub(crate) struct Progress {
    cluster: &'static Cluster,
    writes: Arc<Mutex<Writes>>,
    watchers: Vec<Watcher>,
}

impl Progress {
    /// To be called before the faults. Each watcher chooses its member by itself.
    pub(crate) async fn start(cluster: &'static Cluster, watchers: usize) -> Self {
        let mut progress = Self { cluster, writes: Arc::default(), watchers: Vec::new() };
        for _ in 0..watchers {
            progress.add_watcher().await.expect("a healthy cluster serves");
        }
        tokio::spawn(keep_writing(client(cluster), Arc::clone(&progress.writes)));
        progress
    }

    /// Waits until these members have served without a problem, and in one term, for [`STEADY_TIME`]. Then they must also
    /// serve a new client.
    pub(crate) async fn demand(&mut self, core: &[Rc<Machine>]) -> Result<(), String> {
        let (start, mut last_problem, mut term) = (clock::elapsed(), clock::elapsed(), self.cluster.last_term());
        let (latency_max, mut logged) = (latency_max(core), String::new());
        let names: Vec<_> = core.iter().map(ToString::to_string).collect();
        trace::say(&format!("{} must make progress, with a latency of {latency_max:?} at most", names.join(", ")));
        // Until `latency_max` has passed, only writes from before the call are due.
        while clock::elapsed() < last_problem.max(start + latency_max) + STEADY_TIME {
            wait::pass(CHECK_INTERVAL).await;
            let has_changed = std::mem::replace(&mut term, self.cluster.last_term()) != term;
            let change = has_changed.then(|| "the leader changes".to_owned());
            let Some(problem) = change.or_else(|| self.check(core, latency_max).err()) else { continue };
            last_problem = clock::elapsed();
            if last_problem > start + SETTLE_TIME_MAX {
                return Err(format!("no steady progress after {SETTLE_TIME_MAX:?}: {problem}"));
            }
            if problem != logged {
                trace::say(&format!("no progress: {problem}"));
                logged = problem;
            }
        }
        trace::say(&format!("progress is steady after {:.1?}", last_problem.saturating_sub(start)));
        self.add_watcher().await.map_err(|error| format!("a new client is not served: {error}"))
    }

    fn check(&self, core: &[Rc<Machine>], latency_max: Duration) -> Result<(), String> {
        for machine in core {
            let engine = machine.engine().ok_or_else(|| format!("{machine} has not started"))?;
            if let Some(problem) = machine.host.enter(|| engine.problem()) {
                return Err(format!("{machine} is not ready: {problem}"));
            }
        }
        self.revision_written(latency_max)?;
        let due = self.revision_written(latency_max + LAG_MAX)?;
        let is_behind = |machine: &&Rc<Machine>| machine.engine().is_some_and(|engine| engine.revision() < due);
        if let Some(machine) = core.iter().find(is_behind) {
            return Err(format!("{machine} has not caught up"));
        }
        self.watchers.iter().try_for_each(|watcher| watcher.check(due))
    }

    /// The revision of the write that began so long ago.
    fn revision_written(&self, ago: Duration) -> Result<Revision, String> {
        match self.writes.lock().range(..clock::elapsed().saturating_sub(ago)).next_back() {
            None => Ok(Revision(0)),
            Some((_, None)) => Err(format!("a write takes longer than {ago:?}")),
            Some((_, Some(result))) => result.clone().map_err(|error| format!("a write has failed: {error}")),
        }
    }

    async fn add_watcher(&mut self) -> Result<(), Error> {
        let (client, key) = (client(self.cluster), format!("{PREFIX}watcher-{}", self.watchers.len()));
        let registration = client.register(&key, "").timeout(SETTLE_TIME_MAX).await?;
        let cache = client.cache_prefix(PREFIX).consistency(Consistency::Linearizable).await?;
        self.watchers.push(Watcher { key, registration, cache, _client: client });
        Ok(())
    }
}

/// An application that registers itself, and caches the keys of the writer and of all watchers.
struct Watcher {
    key: String,
    registration: Registration,
    cache: Cache,
    _client: Client,
}

impl Watcher {
    fn check(&self, due: Revision) -> Result<(), String> {
        let Self { key, registration, cache, .. } = self;
        if cache.revision() < due {
            return Err(format!("the cache of {key} is behind, and its state is {:?}", cache.state()));
        }
        if registration.state() != RegistrationState::Registered || !matches!(cache.get(key), Ok(Some(_))) {
            return Err(format!("the registration of {key} is lost, and its state is {:?}", registration.state()));
        }
        Ok(())
    }
}

fn client(cluster: &Cluster) -> Client {
    cluster.client_with_timeout(CALL_TIMEOUT)
}

/// Waits for no response, so a slow cluster gets as many writes as a fast one.
async fn keep_writing(client: Client, writes: Arc<Mutex<Writes>>) {
    loop {
        let (put, writes, began) = (client.put(format!("{PREFIX}written"), ""), Arc::clone(&writes), clock::elapsed());
        writes.lock().insert(began, None);
        tokio::spawn(async move {
            let result = put.await.map(|response| response.header.revision);
            writes.lock().insert(began, Some(result));
        });
        wait::pass(WRITE_INTERVAL).await;
    }
}

/// Depends only on the core, which a broken member must not slow down. A write may wait for earlier ones at each hop.
fn latency_max(core: &[Rc<Machine>]) -> Duration {
    let delays = || core.iter().map(|machine| machine.host.delays.get());
    let (sync, round_trip) = (delays().map(|it| it.sync).max(), delays().map(|it| it.round_trip).max());
    Duration::from_secs(1) + 8 * (sync.unwrap_or_default() + round_trip.unwrap_or_default())
}

//! Contenders for one lock or semaphore while faults happen; checked by [`crate::checkers::resource`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use d_engine_client::{Client, FencingToken};
use fastrand::Rng;
use tokio::task::JoinSet;

use crate::checkers::resource::{self, Resource, Tenure};
use crate::cluster::endpoints::Endpoints;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Shorter than a change of leader, so that locks are lost.
const TTL: Duration = Duration::from_millis(700);
/// The time for one attempt to get the lock.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// Running clients that contend for one lock or semaphore.
#[derive(Debug)]
pub struct Contenders {
    tasks: JoinSet<(Vec<Tenure>, usize)>,
    permits: u32,
    resource: Arc<Mutex<Resource>>,
}

/// The statistics of a run that passed the checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// How often the lock was held.
    pub tenures: usize,
    /// The greatest number of holders at once.
    pub at_once: usize,
    /// How often a holder lost the lock before releasing it.
    pub lost: usize,
    /// Holders that wrote to the protected resource.
    pub writers: usize,
    /// Writes that the protected resource refused.
    pub refused: usize,
}

impl Contenders {
    /// Starts `contenders` clients that contend for the lock `name` until `end`. With several `permits`, it is a
    /// semaphore.
    #[must_use]
    pub fn start(
        endpoints: &Endpoints,
        contenders: usize,
        name: &str,
        permits: u32,
        end: Instant,
        rng: &mut Rng,
    ) -> Self {
        let (start, resource) = (Instant::now(), Arc::new(Mutex::new(Resource::default())));
        let mut tasks = JoinSet::new();
        for number in 0..contenders {
            let contender = Contender {
                client: endpoints.client(CALL_TIMEOUT),
                lock: name.to_owned(),
                permits,
                name: format!("contender {number}"),
                resource: Arc::clone(&resource),
                start,
            };
            tasks.spawn(contender.run(rng.fork(), end));
        }
        Self { tasks, permits, resource }
    }

    /// Waits for all contenders, and compares their tenures.
    ///
    /// # Errors
    /// Tenures that contradict each other.
    ///
    /// # Panics
    /// When one of them panicked.
    pub async fn check(mut self) -> Result<Tally, String> {
        let (mut tenures, mut lost) = (Vec::new(), 0);
        while let Some(contender) = self.tasks.join_next().await {
            let (mine, mine_lost) = contender.expect("a contender goes on");
            tenures.extend(mine);
            lost += mine_lost;
        }
        if self.permits == 1 {
            resource::check(&tenures)?;
        }
        let at_once = resource::check_semaphore(&tenures, self.permits as usize)?;
        let resource = self.resource.lock().unwrap_or_else(PoisonError::into_inner);
        let mut writers: BTreeMap<FencingToken, usize> = BTreeMap::new();
        for (token, _) in resource.accepted() {
            *writers.entry(*token).or_default() += 1;
        }
        Ok(Tally { tenures: tenures.len(), at_once, lost, writers: writers.len(), refused: resource.refused() })
    }
}

struct Contender {
    client: Client,
    lock: String,
    permits: u32,
    name: String,
    resource: Arc<Mutex<Resource>>,
    start: Instant,
}

impl Contender {
    /// Repeatedly takes the lock, works while it is held, and releases it.
    async fn run(self, mut rng: Rng, end: Instant) -> (Vec<Tenure>, usize) {
        let (mut tenures, mut lost) = (Vec::new(), 0);
        let lock = self.client.semaphore(&self.lock, self.permits).value(&self.name).ttl(TTL).timeout(ACQUIRE_TIMEOUT);
        while Instant::now() < end {
            let Ok(guard) = lock.clone().acquire().await else {
                // A client that has met another cluster fails without waiting, and simulated time would not advance.
                crate::wait::pass(Duration::from_millis(10)).await;
                continue;
            };
            let token = guard.token();
            let acquired = self.start.elapsed();
            let mut tenure = Tenure { holder: self.name.clone(), token, acquired, held: acquired };
            for step in 0..rng.usize(1..20) {
                // The clock is read before the check, so that the check is valid for that time.
                let now = self.start.elapsed();
                if !guard.is_held() {
                    lost += 1;
                    break;
                }
                tenure.held = now;
                // A write with an outdated token must be refused. A semaphore has several valid tokens.
                if self.permits == 1 {
                    let what = format!("{}, step {step}", self.name);
                    let _ = self.resource.lock().unwrap_or_else(PoisonError::into_inner).write(token, what);
                }
                // Work that takes some time, by waiting for a call instead of a clock.
                let _ = self.client.get("what the work needs").timeout(Duration::from_millis(100)).await;
            }
            let _ = guard.release().await;
            tenures.push(tenure);
        }
        (tenures, lost)
    }
}

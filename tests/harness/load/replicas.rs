//! Replicas with skewed clocks that run one scheduled job while faults happen; checked by
//! [`crate::checkers::schedule`].

use std::time::{Duration, Instant, UNIX_EPOCH};

use d_engine_client::{Client, OnceResult};
use fastrand::Rng;
use tokio::task::JoinSet;

use crate::checkers::resource::{self, Tenure};
use crate::checkers::schedule::{self, Skip, Win};
use crate::cluster::endpoints::Endpoints;
use crate::wait;

const REPLICAS: usize = 3;
const PERIOD_MS: u64 = 200;
/// Shorter than a change of leader, so that runs are lost.
const TTL: Duration = Duration::from_millis(700);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A year in the past and one in the future, as Unix time in milliseconds.
const YEAR_2020: u64 = 1_600_000_000_000;
const YEAR_2223: u64 = 8_000_000_000_000;

/// Running replicas of a scheduler.
#[derive(Debug)]
pub struct Replicas {
    tasks: JoinSet<Claims>,
    takeover: bool,
}

#[derive(Debug, Default)]
struct Claims {
    wins: Vec<Win>,
    skips: Vec<Skip>,
    tenures: Vec<Tenure>,
}

impl Replicas {
    /// The replicas claim the job `name` until `end`.
    #[must_use]
    pub fn start(endpoints: &Endpoints, name: &str, takeover: bool, end: Instant, rng: &mut Rng) -> Self {
        let (start, mut tasks) = (Instant::now(), JoinSet::new());
        // Claims share no state within a client, and each further client would poll the nodes during elections.
        let client = endpoints.client(CALL_TIMEOUT);
        for _ in 0..REPLICAS {
            tasks.spawn(replica(client.clone(), name.to_owned(), takeover, start, end, rng.fork()));
        }
        Self { tasks, takeover }
    }

    /// Waits for all replicas, compares their claims, and returns a summary.
    ///
    /// # Errors
    /// Claims that contradict each other, runs that overlap, or a win in the far future.
    ///
    /// # Panics
    /// When one of them panicked.
    pub async fn check(self) -> Result<String, String> {
        let mut all = Claims::default();
        for claims in self.tasks.join_all().await {
            all.wins.extend(claims.wins);
            all.skips.extend(claims.skips);
            all.tenures.extend(claims.tenures);
        }
        if let Some(win) = all.wins.iter().find(|win| win.scheduled >= UNIX_EPOCH + Duration::from_millis(YEAR_2223)) {
            return Err(format!("a time in the far future was won: {win:?}"));
        }
        resource::check(&all.tenures)?;
        let (runs, skips) = (all.wins.len(), all.skips.len());
        let takeovers = schedule::check(all.wins, &all.skips, self.takeover)?;
        Ok(format!("{runs} runs, {takeovers} takeovers, {skips} skips"))
    }
}

async fn replica(client: Client, name: String, takeover: bool, start: Instant, end: Instant, mut rng: Rng) -> Claims {
    let mut claims = Claims::default();
    let elapsed_ms = || u64::try_from(start.elapsed().as_millis()).unwrap_or_default();
    while Instant::now() < end {
        // All replicas wake at once, so that their claims race.
        wait::pass(Duration::from_millis(PERIOD_MS - elapsed_ms() % PERIOD_MS)).await;
        let clock_at_start = match rng.u8(..20) {
            0 => YEAR_2223,
            1..6 => YEAR_2020 - rng.u64(1..4) * PERIOD_MS,
            _ => YEAR_2020,
        };
        let scheduled = UNIX_EPOCH + Duration::from_millis(clock_at_start + elapsed_ms() / PERIOD_MS * PERIOD_MS);
        let once = client.once(&name, scheduled).next_time(scheduled + Duration::from_millis(PERIOD_MS));
        match once.ttl(TTL).takeover(takeover).timeout(CALL_TIMEOUT).claim().await {
            Ok(OnceResult::Won(run)) => {
                let (token, acquired) = (run.token(), start.elapsed());
                wait::pass(Duration::from_millis(rng.u64(..PERIOD_MS * 3 / 2))).await;
                // The clock is read before the check, so that the check is valid for that time.
                let held = start.elapsed();
                if run.is_held() {
                    claims.tenures.push(Tenure { holder: name.clone(), token, acquired, held });
                }
                // Every fourth run is abandoned.
                let is_finished = rng.u8(..4) != 0 && run.finish(Ok(())).await.is_ok();
                claims.wins.push(Win { scheduled, token, is_finished });
            }
            Ok(OnceResult::Skipped { reason, record }) => {
                claims.skips.push(Skip { scheduled, reason, last: (record.scheduled, record.token) });
            }
            Err(_) => {}
        }
    }
    claims
}

//! Keys under leases while faults happen, each read repeatedly from its first put until after its end; checked by
//! [`crate::checkers::lifetime`].

use std::time::{Duration, Instant};

use d_engine_client::{Client, Compare, Error, ErrorKind, LeaseId, Op, Txn};
use d_engine_proto::v1::Consistency;
use fastrand::Rng;
use tokio::task::JoinSet;

use crate::checkers::lifetime::{KeyRead, Lifetime, due, due_if_renewed};
use crate::cluster::direct::DirectNode;
use crate::cluster::endpoints::Endpoints;
use crate::wait;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a read at one node.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest normal gap between two acknowledged writes; a longer one counts as time without a leader.
const STEADY: Duration = Duration::from_millis(150);
/// How much later than the bound a busy machine may be.
const MARGIN: Duration = Duration::from_secs(2);
/// Reads of a key after the first that did not find it.
pub const READS_AFTER_END: usize = 8;
/// The longest lifetime of a key: no key is put later than this before the end.
const KEY_LIFETIME_MAX: Duration = Duration::from_secs(3);

/// The nodes and the clock that all readers of keys share.
#[derive(Clone, Debug)]
pub struct KeyReader {
    start: Instant,
    nodes: Vec<DirectNode>,
}

impl KeyReader {
    /// Reads at the nodes of the cluster; times count from `start`.
    #[must_use]
    pub fn new(endpoints: &Endpoints, start: Instant, timeout: Duration) -> Self {
        Self { start, nodes: endpoints.nodes.iter().map(|node| node.direct(timeout)).collect() }
    }

    /// The time, as reads record it.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Reads the key at a random node, with a random consistency; `None` without an answer.
    pub async fn read(&self, key: &str, rng: &mut Rng) -> Option<KeyRead> {
        let kind = if rng.bool() { Consistency::Linearizable } else { Consistency::Lease };
        let node = rng.usize(..self.nodes.len());
        let begun = self.now();
        let answer = self.nodes[node].get(key, kind, 0).await.ok()?;
        Some(KeyRead {
            begun,
            ended: self.now(),
            found: answer.kv.is_some(),
            how: format!("{kind:?} at node {}", node + 1),
        })
    }
}

/// A key that existed, and the data that determine when it had to end.
#[derive(Debug)]
struct LeasedKey {
    lifetime: Lifetime,
    /// When its last promise was answered, unless the outcome of a later one is unknown.
    answered: Option<Duration>,
    ttl: Duration,
    /// Whether it was on a lease, which may have been renewed.
    on_lease: bool,
}

/// Running clients that put keys under leases.
#[derive(Debug)]
pub struct Leaseholders {
    leased_keys: JoinSet<Vec<LeasedKey>>,
    heartbeats: JoinSet<Vec<(Duration, u64)>>,
    stop: tokio::sync::watch::Sender<bool>,
}

/// The results, if all reads were right.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// All keys.
    pub keys: usize,
    /// Keys whose end was seen.
    pub ended: usize,
    /// Keys for which the test could know when they had to be gone.
    pub bounded: usize,
    /// Reads.
    pub reads: usize,
    /// The longest time from the end of a promise to the end of its key.
    pub latest: Duration,
}

impl Leaseholders {
    /// Starts `leaseholders` clients that put keys below `prefix` under leases until `end`.
    #[must_use]
    pub fn start(endpoints: &Endpoints, leaseholders: usize, prefix: &str, end: Instant, rng: &mut Rng) -> Self {
        let client = || endpoints.client(CALL_TIMEOUT);
        let start = Instant::now();
        let reader = KeyReader::new(endpoints, start, READ_TIMEOUT);
        let mut leased_keys = JoinSet::new();
        for number in 0..leaseholders {
            let prefix = format!("{prefix}/tenant/{number}");
            leased_keys.spawn(hold_keys(
                reader.clone(),
                client(),
                prefix,
                end.saturating_duration_since(start),
                rng.fork(),
            ));
        }
        let stop = tokio::sync::watch::Sender::new(false);
        let mut heartbeats = JoinSet::new();
        // Without leaseholders, nothing at all is written.
        for number in 0..leaseholders.min(2) {
            heartbeats.spawn(heartbeat(reader.clone(), client(), format!("{prefix}/beat/{number}"), stop.subscribe()));
        }
        Self { leased_keys, heartbeats, stop }
    }

    /// Waits until every key has ended, and checks every read.
    ///
    /// # Errors
    /// The first broken promise.
    ///
    /// # Panics
    /// When one of them panicked.
    pub async fn check(mut self) -> Result<Tally, String> {
        let mut leased_keys: Vec<LeasedKey> = Vec::new();
        while let Some(leaseholder) = self.leased_keys.join_next().await {
            leased_keys.extend(leaseholder.expect("a tenant lives on"));
        }
        self.stop.send_replace(true);
        let mut writes: Vec<(Duration, u64)> = Vec::new();
        while let Some(heartbeat) = self.heartbeats.join_next().await {
            writes.extend(heartbeat.expect("a beat goes on"));
        }
        writes.sort_unstable();
        let mut tally = Tally { keys: leased_keys.len(), ..Tally::default() };
        let times: Vec<_> = writes.iter().map(|(at, _)| *at).collect();
        for LeasedKey { lifetime, answered, ttl, on_lease } in &mut leased_keys {
            lifetime.due = answered.and_then(|answered| {
                if *on_lease {
                    due_if_renewed(&writes, answered, *ttl, STEADY, MARGIN)
                } else {
                    due(&times, answered, *ttl, STEADY, MARGIN)
                }
            });
            lifetime.check().map_err(|wrong| format!("{wrong}\n{lifetime:?}"))?;
            tally.bounded += usize::from(lifetime.due.is_some());
            tally.reads += lifetime.reads.len();
            if let (Some(gone), Some(answered)) = (lifetime.gone(), answered) {
                tally.ended += 1;
                tally.latest = tally.latest.max(gone.saturating_sub(*answered + *ttl));
            }
        }
        Ok(tally)
    }
}

/// Writes continuously. The acknowledged writes and their terms show when store time stalled and when a term began.
async fn heartbeat(
    reader: KeyReader,
    client: Client,
    key: String,
    stopped: tokio::sync::watch::Receiver<bool>,
) -> Vec<(Duration, u64)> {
    let mut writes = Vec::new();
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !*stopped.borrow() {
        pace.tick().await;
        if let Ok(written) = client.put(&key, "").timeout(READ_TIMEOUT).await {
            writes.push((reader.now(), written.header.term.get()));
        }
    }
    writes
}

/// Puts keys under leases one after the other, renews each for a while, and reads it until after its end.
async fn hold_keys(reader: KeyReader, client: Client, prefix: String, end: Duration, mut rng: Rng) -> Vec<LeasedKey> {
    let mut leased_keys = Vec::new();
    while reader.now() + KEY_LIFETIME_MAX < end {
        // Simulated time must pass even if every call fails at once.
        wait::pass(Duration::from_millis(1)).await;
        let key = format!("{prefix}/{}", leased_keys.len());
        let ttl = Duration::from_millis(rng.u64(400..2_000));
        let own = rng.u8(0..3) == 0;
        let renewals = rng.usize(0..6);
        let sent = reader.now();
        // Either a key on a separate lease, or a key with a time to live of its own, which another put prolongs.
        let lease = if own {
            let Ok(_) = client.put(&key, "first").ttl(ttl).await else { continue };
            None
        } else {
            let Ok(granted) = client.grant_lease(ttl).await else { continue };
            let Ok(_) = client.put(&key, "first").lease(granted.lease).await else { continue };
            Some(granted.lease)
        };
        let mut lifetime = Lifetime { key: key.clone(), promised_until: sent + ttl, ..Lifetime::default() };
        let mut answered = reader.now();
        // A renewal without an answer may be applied, even late: then no bound is certain.
        let mut in_doubt = false;
        for _ in 0..renewals {
            let until = reader.now() + ttl / 3;
            while reader.now() < until {
                lifetime.reads.extend(reader.read(&key, &mut rng).await);
            }
            let sent = reader.now();
            match renew(&client, &key, lease, ttl).await {
                Ok(true) => {
                    lifetime.promised_until = sent + ttl;
                    answered = reader.now();
                }
                Ok(false) => break,
                Err(_) => {
                    in_doubt = true;
                    break;
                }
            }
        }
        let mut after = 0;
        let give_up = reader.now() + wait::TIMEOUT;
        while after < READS_AFTER_END && reader.now() < give_up {
            if let Some(read) = reader.read(&key, &mut rng).await {
                after += usize::from(!read.found);
                lifetime.reads.push(read);
            }
        }
        assert!(after >= READS_AFTER_END, "{key} did not end within {:?} of {ttl:?}", wait::TIMEOUT);
        let answered = (!in_doubt).then_some(answered);
        leased_keys.push(LeasedKey { lifetime, answered, ttl, on_lease: lease.is_some() });
    }
    leased_keys
}

/// Renews a key's lease or TTL; returns false if the key has expired.
async fn renew(client: &Client, key: &str, lease: Option<LeaseId>, ttl: Duration) -> Result<bool, Error> {
    let Some(lease) = lease else {
        // Only if the key exists: a put would create it anew.
        let put = Op::put(key, "again").ttl(ttl);
        return Ok(client.txn(Txn::new().when(Compare::exists(key)).then(put)).await?.succeeded);
    };
    match client.renew_lease(lease).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(false),
        Err(error) => Err(error),
    }
}

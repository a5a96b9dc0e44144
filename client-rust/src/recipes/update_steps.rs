//! The steps of a read-modify-write, between which the application's function runs, possibly in another language.
//!
//! Plain exponential backoff starves callers: those that have lost sleep longest, while newcomers keep winning. So:
//!
//! - The updates of one client take turns for a key, and never conflict with each other.
//! - After a conflict with another client, an update pauses for a growing time, but only during the first third of its
//!   timeout. After that, it writes again at once, based on the value that the failed write has returned. It then
//!   competes in every round, while younger updates pause and read.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::{LeaseId, Revision, limits};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::claimant::printable;
use super::update::{Change, UpdateResponse};
use crate::calls::Turn;
use crate::client::Client;
use crate::lease::LeaseTimeToLive;
use crate::requests::{Compare, Get, GetResponse, Op, Relation, Txn, TxnResponse, TxnResult, is_consistency_rejected};
use crate::types::{Consistency, Error, ErrorKind, KeyValue, Outcome};

const OPERATION: &str = "update";
const TTL_MIN: Duration = Duration::from_millis(limits::LEASE_TTL_MS_MIN);
/// A conflict passes within a few round trips, so its pauses are this much shorter than those after a node's failure.
const PAUSE_DIVISOR: u32 = 4;

/// An update in progress. It has the turn of its key until it is dropped. Intended for language bindings.
#[derive(Debug)]
pub struct UpdateSteps {
    /// With the deadline of the update.
    client: Client,
    key: Bytes,
    /// For a key that the update creates.
    ttl: Option<Duration>,
    read: GetResponse,
    conflicts: u32,
    pauses_end_at: Instant,
    /// No write is sent with less time left. Its outcome would probably be unknown, which the caller cannot retry.
    write_reserve: Duration,
    /// One slow attempt, as during a failover, must not end the update much earlier than its timeout.
    write_reserve_max: Duration,
    _turn: Turn,
}

/// The result of one attempt. Intended for language bindings.
#[derive(Debug)]
pub enum Commit {
    /// The update is complete.
    Done(UpdateResponse),
    /// The key has changed. [`UpdateSteps::read`] has its newer state.
    Again,
}

impl UpdateSteps {
    /// Waits for the key's turn, and reads the key. The timeout applies to the whole update.
    ///
    /// # Errors
    /// The same as for [`Client::update`].
    pub async fn begin(
        client: &Client,
        key: Bytes,
        ttl: Option<Duration>,
        timeout: Option<Duration>,
    ) -> Result<Self, Error> {
        let client = client.within(timeout.unwrap_or_else(|| client.call_timeout()));
        let pauses_end_at = Instant::now() + client.call_timeout() / 3;
        let (write_reserve, write_reserve_max) = (Duration::ZERO, client.call_timeout() / 10);
        let turn = client.shared().update_turns.take(client.scope().namespace.join(&key));
        let turn = client.deadline(Duration::MAX).wait(turn).await.map_err(|ended| {
            let on_timeout = || timed_out(&key, "while it waited for this client's other updates of that key");
            client.shared().explain(ended.error(OPERATION, on_timeout))
        })?;
        let read = read_key(&client, &key).await?;
        Ok(Self { client, key, ttl, read, conflicts: 0, pauses_end_at, write_reserve, write_reserve_max, _turn: turn })
    }

    /// The state of the key on which the next [`commit`](Self::commit) depends.
    #[must_use]
    pub fn read(&self) -> &GetResponse {
        &self.read
    }

    /// Lets `token` cancel the following steps, in place of the cancellation of the first one.
    pub fn cancel_with(&mut self, token: CancellationToken) {
        self.client = self.client.cancelled_by(token);
    }

    /// Applies `change` if the key is as it was [read](Self::read).
    ///
    /// # Errors
    /// The same as for [`Client::update`]. The update must not continue after an error.
    pub async fn commit(&mut self, change: Change) -> Result<Commit, Error> {
        let started = Instant::now();
        let response = match (&change, &self.read.kv) {
            (Change::Keep, _) | (Change::Delete, None) => {
                let GetResponse { header, kv } = self.read.clone();
                return Ok(Commit::Done(UpdateResponse { header, changed: false, kv }));
            }
            (Change::Delete, Some(_)) => Some(self.write(Op::delete(&self.key)).await?),
            (Change::Put(value), _) => self.put(value).await?,
        };
        let newer = match response.map(|mut response| (response.header, response.results.pop())) {
            Some((_, Some(TxnResult::Get(newer)))) => Some(newer),
            Some((header, result)) => {
                let kv = match (change, result) {
                    (Change::Put(value), Some(TxnResult::Put(put))) => {
                        Some(self.written(value, header.revision, put.lease))
                    }
                    _ => None,
                };
                return Ok(Commit::Done(UpdateResponse { header, changed: true, kv }));
            }
            None => None,
        };
        self.conflicts += 1;
        self.write_reserve = (2 * started.elapsed()).min(self.write_reserve_max);
        self.read = match newer {
            Some(newer) if Instant::now() >= self.pauses_end_at => newer,
            _ => {
                let pause = self.client.shared().backoff(self.conflicts - 1) / PAUSE_DIVISOR;
                self.pause(pause.min(self.pauses_end_at.saturating_duration_since(Instant::now()))).await?;
                read_key(&self.client, &self.key).await?
            }
        };
        Ok(Commit::Again)
    }

    /// Returns `None` if the key has changed or expired before anything could be written.
    async fn put(&self, value: &Bytes) -> Result<Option<TxnResponse>, Error> {
        let put = || Op::put(&self.key, value);
        let lease = match (&self.read.kv, self.ttl) {
            (Some(KeyValue { lease: Some(lease), .. }), _) => *lease,
            (None, Some(ttl)) => return self.write(put().ttl(ttl)).await.map(Some),
            _ => return self.write(put()).await.map(Some),
        };
        // No read tells a granted lease from that of a key's own TTL. But a put cannot name the latter.
        match self.write(put().lease(lease)).await {
            Err(error) if error.kind() == ErrorKind::LeaseNotFound && error.outcome() == Outcome::NotApplied => {}
            written => return written.map(Some),
        }
        let remaining = match read_latest(self.client.lease_time_to_live(lease), LeaseTimeToLive::consistency).await {
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => return Ok(None),
            lease => lease?.remaining,
        };
        if remaining < TTL_MIN {
            // Rounding the TTL up would keep a key alive for as long as it is updated often. So let it expire first.
            return self.pause(remaining).await.map(|()| None);
        }
        self.write(put().ttl(remaining)).await.map(Some)
    }

    async fn write(&self, write: Op) -> Result<TxnResponse, Error> {
        if self.client.call_timeout() <= self.write_reserve {
            return Err(self.timed_out());
        }
        let revision = self.read.kv.as_ref().map_or(Revision(0), |kv| kv.mod_revision);
        let is_unchanged = Compare::mod_revision(&self.key, Relation::Equal, revision);
        self.client.txn(Txn::new().when(is_unchanged).then(write).otherwise(Op::get(&self.key))).await
    }

    fn written(&self, value: Bytes, revision: Revision, lease: Option<LeaseId>) -> KeyValue {
        let before = self.read.kv.as_ref();
        let (create_revision, version) = before.map_or((revision, 1), |kv| (kv.create_revision, kv.version + 1));
        KeyValue { key: self.key.clone(), value, create_revision, mod_revision: revision, version, lease }
    }

    async fn pause(&self, pause: Duration) -> Result<(), Error> {
        let paused = self.client.deadline(Duration::MAX).wait(tokio::time::sleep(pause)).await;
        paused.map_err(|ended| self.client.shared().explain(ended.error(OPERATION, || self.timed_out())))
    }

    fn timed_out(&self) -> Error {
        match self.conflicts {
            0 => timed_out(&self.key, "before its write was sent"),
            conflicts => {
                timed_out(&self.key, &format!("because other writes changed the key first (conflicts: {conflicts})"))
            }
        }
    }
}

fn timed_out(key: &[u8], when: &str) -> Error {
    let message = format!("the update of \"{}\" timed out {when}", printable(key));
    Error::new(OPERATION, ErrorKind::DeadlineExceeded, Outcome::NotApplied, message)
}

async fn read_key(client: &Client, key: &Bytes) -> Result<GetResponse, Error> {
    read_latest(client.get(key), Get::consistency).await
}

/// Sends a read as a linearizable one, unless the servers enforce another consistency. No write checks the value that
/// a function has decided to keep, so it must not be stale.
async fn read_latest<T, R>(read: R, with_consistency: impl FnOnce(R, Consistency) -> R) -> Result<T, Error>
where
    R: Clone + IntoFuture<Output = Result<T, Error>>,
{
    match with_consistency(read.clone(), Consistency::Linearizable).await {
        Err(error) if is_consistency_rejected(&error) => read.await,
        result => result,
    }
}

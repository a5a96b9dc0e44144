//! Reads and writes any number of keys in requests that stay within the limits.
//!
//! Each change is atomic, and so is each batch. A job of several batches is not: if it stops, the error says how far it
//! got.

use std::time::Duration;

use bytes::Bytes;
use d_engine_cli_common::request_size::{OPERATION_OVERHEAD_BYTES, REQUEST_OVERHEAD_BYTES, check_put};
use d_engine_cli_common::units;
use d_engine_client::{Client, Compare, Error, ErrorKind, KeyValue, LeaseId, Op, Relation, Revision, Txn};
use d_engine_proto::limits;
use indicatif::{ProgressBar, ProgressStyle};

use crate::args::ClientArgs;
use crate::failure::Failure;
use crate::output;
use crate::signals::EndSignals;

/// The size at which a batch is full. A single change may be larger.
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// The number of keys that one read asks for.
const READ_KEYS_MAX: usize = 512;
const _: () = assert!(BATCH_BYTES_MAX + REQUEST_OVERHEAD_BYTES <= limits::REQUEST_BYTES_MAX);
const _: () = assert!(READ_KEYS_MAX as u64 <= limits::GET_MANY_KEYS_MAX);

/// A put, a delete or both, applied together if the guarded keys are unchanged.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) put: Option<(Bytes, Bytes)>,
    /// The lease of the put. If it is the dedicated lease of a key with a TTL, the put gets the remaining TTL instead.
    pub(super) lease: Option<LeaseId>,
    /// The TTL of a put without a lease.
    pub(super) ttl: Option<Duration>,
    pub(super) delete: Option<Bytes>,
    /// Keys and the revisions of their last changes; 0 for a key that must not exist.
    pub(super) guards: Vec<(Bytes, Revision)>,
}

impl Change {
    pub(super) fn put(key: Bytes, value: Bytes, lease: Option<LeaseId>) -> Self {
        Self { put: Some((key, value)), lease, ..Self::default() }
    }

    /// Checks that a request can carry this change.
    pub(super) fn check(&self) -> Result<(), String> {
        let Some((key, value)) = &self.put else { return Ok(()) };
        check_put(key, value, self.bytes())
    }

    /// The size of the keys and values of each operation.
    fn operations(&self) -> impl Iterator<Item = usize> {
        let keys = self.guards.iter().map(|(key, _)| key).chain(&self.delete);
        keys.map(Bytes::len).chain(self.put.iter().map(|(key, value)| key.len() + value.len()))
    }

    fn bytes(&self) -> u64 {
        self.operations().map(|bytes| bytes as u64 + OPERATION_OVERHEAD_BYTES).sum()
    }

    fn add_to(&self, mut txn: Txn, ttl: Option<Duration>) -> Txn {
        for (key, revision) in &self.guards {
            txn = txn.when(Compare::mod_revision(key, Relation::Equal, *revision));
        }
        if let Some((key, value)) = &self.put {
            let put = Op::put(key, value);
            txn = txn.then(match (ttl.or(self.ttl), self.lease) {
                (Some(ttl), _) => put.ttl(ttl),
                (None, Some(lease)) => put.lease(lease),
                (None, None) => put,
            });
        }
        self.delete.iter().fold(txn, |txn, key| txn.then(Op::delete(key)))
    }
}

/// Applies one batch and returns its revision; `None` if a guarded key has changed or a lease has ended.
pub(super) async fn commit(client: &Client, batch: &[Change]) -> Result<Option<Revision>, Error> {
    let send = async |ttl: Option<Duration>| {
        let response = client.txn(batch.iter().fold(Txn::new(), |txn, change| change.add_to(txn, ttl))).await?;
        Ok::<_, Error>(response.succeeded.then_some(response.header.revision))
    };
    // Only this rejection tells the dedicated lease of a key with a TTL from a lease that keys can be attached to.
    match (send(None).await, batch) {
        (Err(error), [Change { lease: Some(lease), .. }]) if error.kind() == ErrorKind::LeaseNotFound => {
            match client.lease_time_to_live(*lease).await {
                Ok(found) => send(Some(found.remaining.max(Duration::from_millis(limits::LEASE_TTL_MS_MIN)))).await,
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(None),
                Err(error) => Err(error),
            }
        }
        (result, _) => result,
    }
}

/// Applies the changes batch by batch and returns the last revision; `None` if there are no changes. `resume` tells the
/// user how to finish a job that has stopped halfway.
pub(super) async fn apply(client: &Client, changes: &[Change], resume: &str) -> Result<Option<Revision>, Failure> {
    let mut signals = EndSignals::listen()?;
    let bar = progress(changes.len() as u64);
    let (mut done, mut revision) = (0, None);
    while done < changes.len() {
        let batch = first_batch(&changes[done..]);
        let so_far = || format!("Stopped after {done} of {}. {resume}", units::keys(changes.len() as u64));
        let problem = match signals.unless_ended(commit(client, batch)).await {
            Ok(Some(committed)) => {
                (done, revision) = (done + batch.len(), Some(committed));
                bar.set_position(done as u64);
                continue;
            }
            Ok(None) => Failure::ConditionFailed(
                "a key was changed by another client, or expired, after it was read. Outcome: not applied".to_owned(),
            ),
            Err(interrupted @ Failure::Interrupted { .. }) => {
                bar.finish_and_clear();
                output::message(&format!("d-engine: interrupted; the batch in flight may be applied. {}", so_far()));
                return Err(interrupted);
            }
            Err(failure) => failure,
        };
        return Err(match done {
            0 => problem,
            _ => Failure::Partial(format!("a batch failed: {problem}\nEarlier batches are applied. {}", so_far())),
        });
    }
    Ok(revision)
}

/// The changes at the start that fit into one transaction. A put with a lease is sent alone: see [`commit`].
fn first_batch(changes: &[Change]) -> &[Change] {
    let (mut operations, mut bytes) = (0, 0);
    let fitting = changes.iter().take_while(|change| {
        operations += change.operations().count() as u64;
        bytes += change.bytes();
        change.lease.is_none() && operations <= limits::TXN_OPERATIONS_MAX && bytes <= BATCH_BYTES_MAX
    });
    &changes[..fitting.count().max(1)]
}

/// Calls `found` for each of these keys that exists.
pub(super) async fn read(
    client: &Client,
    args: &ClientArgs,
    mut keys: &[Bytes],
    mut found: impl FnMut(KeyValue),
) -> Result<(), Failure> {
    let bar = progress(keys.len() as u64);
    let mut keys_max = READ_KEYS_MAX;
    while !keys.is_empty() {
        let mut bytes = 0;
        let fitting = keys.iter().take(keys_max).take_while(|key| {
            bytes += key.len() as u64 + OPERATION_OVERHEAD_BYTES;
            bytes <= BATCH_BYTES_MAX
        });
        let (batch_keys, rest) = keys.split_at(fitting.count().max(1));
        match client.get_many(batch_keys).min_revision(args.min_revision()).await {
            Ok(response) => {
                response.kvs.into_iter().for_each(&mut found);
                bar.inc(batch_keys.len() as u64);
                (keys, keys_max) = (rest, READ_KEYS_MAX.min(keys_max * 2));
            }
            // The values do not fit into one response.
            Err(error) if error.kind() == ErrorKind::InvalidArgument && batch_keys.len() > 1 => {
                keys_max = batch_keys.len() / 2;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A progress bar on standard error, hidden unless that is a terminal. It disappears when it is dropped.
pub(super) fn progress(keys: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {pos} of {len} keys, {eta} left");
    ProgressBar::new(keys).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

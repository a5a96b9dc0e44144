//! Reads and writes any number of keys in requests that stay within the limits.
//!
//! Each change is atomic, and so is each batch. A job of several batches is not: if it stops, the error says how far it
//! got.

use bytes::Bytes;
use d_engine_cli_common::request_size::OPERATION_OVERHEAD_BYTES;
use d_engine_cli_common::signals::EndSignals;
use d_engine_cli_common::transactions::{BATCH_BYTES_MAX, Change, commit, first_batch};
use d_engine_cli_common::units;
use d_engine_client::{Client, ErrorKind, KeyValue, Revision};
use d_engine_proto::limits;
use indicatif::ProgressBar;

use crate::args::ClientArgs;
use crate::failure::{Failure, UnlessEnded};
use crate::output;

const READ_KEYS_MAX: usize = 512;
const _: () = assert!(READ_KEYS_MAX as u64 <= limits::GET_MANY_KEYS_MAX);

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

/// Calls `found` for each of these keys that exists. Returns the lowest revision at which a key was read.
pub(super) async fn read(
    client: &Client,
    args: &ClientArgs,
    mut keys: &[Bytes],
    mut found: impl FnMut(KeyValue),
) -> Result<Revision, Failure> {
    let bar = progress(keys.len() as u64);
    let (mut keys_max, mut lowest) = (READ_KEYS_MAX, None);
    while !keys.is_empty() {
        let mut bytes = 0;
        let fitting = keys.iter().take(keys_max).take_while(|key| {
            bytes += key.len() as u64 + OPERATION_OVERHEAD_BYTES;
            bytes <= BATCH_BYTES_MAX
        });
        let (batch_keys, rest) = keys.split_at(fitting.count().max(1));
        match client.get_many(batch_keys).min_revision(args.min_revision()).await {
            Ok(response) => {
                lowest = lowest.into_iter().chain([response.header.revision]).min();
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
    Ok(lowest.unwrap_or_default())
}

pub(super) fn progress(keys: u64) -> ProgressBar {
    ProgressBar::new(keys).with_style(output::progress_style("{bar:40} {pos} of {len} keys, {eta} left"))
}

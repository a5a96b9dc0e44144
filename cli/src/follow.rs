//! Reads prefixes at one revision, and again after each burst of changes.
//!
//! Watches only signal that a snapshot is outdated. Separate watches advance separately, so their events could not be
//! combined into one revision.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use d_engine_client::{Client, Error, ErrorKind, KeyRange, Revision, SnapshotWatch, WatchStream};
use d_engine_common::text::{parse_duration, visible};
use futures_util::StreamExt;
use futures_util::stream::{self, LocalBoxStream, SelectAll};
use tokio::time::{sleep, timeout};

use crate::args::ClientArgs;
use crate::failure::Failure;
use crate::output;

/// The longest delay under constant writes, in multiples of `--debounce`.
const DEBOUNCE_PERIODS_MAX: u32 = 10;
/// The mean pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct FollowArgs {
    /// Act once no key has changed for this long; under constant writes, after ten times as long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "500ms")]
    debounce: Duration,
    /// Continue on a cluster that is restored in place of this one
    #[arg(long)]
    follow_restore: bool,
}

/// All keys below some prefixes, at one revision.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) revision: Revision,
    /// Each is a [`setting`].
    pub(crate) values: BTreeMap<Bytes, Bytes>,
}

pub(crate) struct Prefixes {
    client: Client,
    prefixes: Vec<Bytes>,
    min_revision: Revision,
    debounce: Duration,
}

impl Prefixes {
    /// `prefixes` must not be empty.
    pub(crate) fn new(prefixes: Vec<Bytes>, follow: &FollowArgs, args: &ClientArgs) -> Result<Self, Failure> {
        let client = args.builder()?.follow_restore(follow.follow_restore).build()?;
        Ok(Self { client, prefixes, min_revision: args.min_revision(), debounce: follow.debounce })
    }

    pub(crate) async fn read(&self) -> Result<Snapshot, Error> {
        Ok(self.read_and_watch().await?.0)
    }

    /// Yields a snapshot now, and one after each burst of changes. It waits through failures, and prints them after
    /// their `consequence`. The only error is a rejection of the first read, such as for a wrong password.
    pub(crate) fn follow(self, consequence: String) -> LocalBoxStream<'static, Result<Snapshot, Error>> {
        let snapshots = stream::unfold((self, consequence, None), |(source, consequence, watches)| async move {
            let is_first = watches.is_none();
            if let Some(watches) = watches {
                source.wait_for_burst(watches).await;
            }
            let (snapshot, watches) = match source.read_with_retries(&consequence, is_first).await {
                Ok((snapshot, watches)) => (Ok(snapshot), Some(watches)),
                Err(error) => (Err(error), None),
            };
            Some((snapshot, (source, consequence, watches)))
        });
        snapshots.boxed_local()
    }

    async fn read_and_watch(&self) -> Result<(Snapshot, SelectAll<WatchStream>), Error> {
        let mut snapshot = Snapshot { revision: Revision(0), values: BTreeMap::new() };
        let mut watches = SelectAll::new();
        for prefix in &self.prefixes {
            let range = KeyRange::prefix(prefix.clone());
            let (kvs, watch) = if watches.is_empty() {
                let SnapshotWatch { revision, kvs, watch } =
                    self.client.watch_from_snapshot(range).min_revision(self.min_revision).await?;
                snapshot.revision = revision;
                (kvs, watch)
            } else {
                let revision = snapshot.revision;
                let mut kvs = self.client.range(range.clone()).revision(revision).min_revision(revision).await?.kvs;
                // An empty store is at revision 0, which in a request means the latest revision.
                kvs.retain(|kv| kv.mod_revision <= revision);
                (kvs, self.client.watch_range(range).from(revision.next()).await?)
            };
            snapshot.values.extend(kvs.into_iter().map(|kv| (kv.key, setting(kv.value))));
            watches.push(watch);
        }
        Ok((snapshot, watches))
    }

    async fn read_with_retries(
        &self,
        consequence: &str,
        is_first: bool,
    ) -> Result<(Snapshot, SelectAll<WatchStream>), Error> {
        let mut reported: Option<ErrorKind> = None;
        loop {
            match self.read_and_watch().await {
                Ok(read) => {
                    if reported.is_some() {
                        output::message("d-engine: the keys can be read again");
                    }
                    return Ok(read);
                }
                Err(error) if is_first && is_rejection(&error) => return Err(error),
                Err(error) => {
                    if reported.replace(error.kind()) != Some(error.kind()) {
                        let remedy = match error.kind() {
                            ErrorKind::WrongCluster => " With --follow-restore, a restore needs no restart.",
                            _ => "",
                        };
                        output::message(&visible(&format!(
                            "d-engine: {consequence} until the keys can be read: {error}{remedy}"
                        )));
                    }
                }
            }
            sleep(RETRY_PAUSE.mul_f64(0.5 + fastrand::f64())).await;
        }
    }

    /// Waits for a change, and then for the end of its burst. A watch that fails counts as a change: the next read
    /// either recovers, as after a compaction or a restore, or reports the cause.
    async fn wait_for_burst(&self, mut watches: SelectAll<WatchStream>) {
        watches.next().await;
        let mut updates = watches.chain(stream::pending());
        let quiet = async { while timeout(self.debounce, updates.next()).await.is_ok() {} };
        let _ = timeout(self.debounce.saturating_mul(DEBOUNCE_PERIODS_MAX), quiet).await;
    }
}

/// A value without what `echo` or an editor adds to text: a byte-order mark, and the line break after a single line.
fn setting(value: Bytes) -> Bytes {
    let Ok(text) = str::from_utf8(&value) else { return value };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let line = text.strip_suffix("\r\n").or(text.strip_suffix('\n')).filter(|line| !line.contains('\n'));
    value.slice_ref(line.unwrap_or(text).as_bytes())
}

fn is_rejection(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unauthenticated | ErrorKind::FailedPrecondition | ErrorKind::InvalidArgument)
}

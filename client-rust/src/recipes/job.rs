//! The stored keys of a scheduled job: the record of its last run, its history, and a key for each run in progress.
//!
//! ```text
//!   once/report@last                   scheduled_ms=1798761600000, holder=..., one field per line
//!   once/report@past                   succeeded_ms=1798758000412, ...; see `job_history`
//!   once/report@run/00000000000000b4   attached to lease b4; created together with the record
//! ```
//!
//! A winner that crashes cannot record that. Its run counts as abandoned because its key is gone and the record has no
//! end. Clients of all versions must agree on this format, and ignore fields that they do not know.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use d_engine_proto::{Epoch, LeaseId, Revision};

use super::claimant::printable;
use super::fencing::FencingToken;
use super::job_history::{History, MissReason};
use super::queue::Queue;
use crate::client::Client;
use crate::requests::Op;
use crate::types::{Error, KeyRange, KeyValue};

const PREFIX: &str = "once/";
const RECORD_SUFFIX: &str = "@last";
/// The start of the year 9999. Every language can represent earlier times.
pub(super) const UNIX_MS_MAX: u64 = 253_370_764_800_000;

/// The last run of a job. Its start and end are measured by the cluster's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunRecord {
    /// The time for which it was scheduled, in whole milliseconds.
    pub scheduled: SystemTime,
    /// Its winner, such as `alice@build-3, process 4711 (label)`. This is not authenticated.
    pub holder: String,
    /// The winner's fencing token.
    pub token: FencingToken,
    /// 1, plus the number of times that it was [taken over](crate::Once::takeover).
    pub attempt: u32,
    /// When this attempt started.
    pub started: SystemTime,
    /// When it finished. `None` if it is running or was abandoned.
    pub ended: Option<SystemTime>,
    /// Its status when the record was read.
    pub status: RunStatus,
    /// Why it failed, on one line and cut after 400 characters. Empty unless it failed.
    pub error: String,
    /// When a run of the job last finished without an error, which may be this one.
    pub last_success: Option<SystemTime>,
    /// The job's latest ten scheduled times that have no result.
    pub missed: BTreeMap<SystemTime, MissReason>,
    /// The winner's lease, by which it recognizes a win whose response was lost. A stored record may lack it.
    pub(super) lease: Option<LeaseId>,
}

/// The status of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RunStatus {
    /// Its winner holds its lease, and has not finished.
    Running,
    /// It finished without an error.
    Succeeded,
    /// It finished with an error.
    Failed,
    /// Its winner died, lost its lease or released it without a result. Any part of the work may have been done.
    Abandoned,
}

impl RunStatus {
    /// The name that the status has in every language, such as `running`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Abandoned => "abandoned",
        }
    }
}

impl RunRecord {
    pub(super) fn encode(&self) -> String {
        let Self { holder, token, attempt, error, .. } = self;
        let (scheduled, started) = (unix_ms(self.scheduled), unix_ms(self.started));
        let mut text = format!("scheduled_ms={scheduled}\nholder={holder}\nattempt={attempt}\nstarted_ms={started}\n");
        text += &format!("epoch={}\n", token.epoch);
        if let Some(lease) = self.lease {
            text += &format!("lease={}\n", lease.get());
        }
        // Until the run finishes, the revision of its token is the one that wrote the record.
        if let Some(ended) = self.ended {
            text += &format!("revision={}\nended_ms={}\n", token.revision, unix_ms(ended));
        }
        if self.status == RunStatus::Failed {
            text += &format!("error={error}\n");
        }
        text
    }

    /// `None` if the value is not a record. `holders` are the keys of the job's runs in progress.
    pub(super) fn decode(kv: &KeyValue, holders: &[&KeyValue]) -> Option<Self> {
        let text = str::from_utf8(&kv.value).ok()?;
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let number = |name: &str| field(name)?.parse::<u64>().ok();
        let time = |name: &str| number(name).filter(|ms| *ms <= UNIX_MS_MAX).map(from_unix_ms);
        let revision = number("revision").map_or(kv.mod_revision, Revision);
        let (ended, error) = (time("ended_ms"), field("error"));
        Some(Self {
            scheduled: time("scheduled_ms")?,
            holder: printable(field("holder")?.as_bytes()),
            token: FencingToken { epoch: Epoch(number("epoch")?), revision },
            attempt: field("attempt")?.parse().ok()?,
            started: time("started_ms")?,
            ended,
            status: match (ended, error) {
                (Some(_), Some(_)) => RunStatus::Failed,
                (Some(_), None) => RunStatus::Succeeded,
                _ if holders.iter().any(|holder| holder.create_revision == revision) => RunStatus::Running,
                _ => RunStatus::Abandoned,
            },
            error: printable(error.unwrap_or_default().as_bytes()),
            last_success: None,
            missed: BTreeMap::new(),
            lease: number("lease").map(LeaseId),
        })
    }

    /// Adds the job's stored history to a decoded record, and returns the history as it is now.
    pub(super) fn complete(&mut self, mut history: History, holders: &[&KeyValue]) -> History {
        history.update(self, holders);
        (self.last_success, self.missed) = (history.last_success, history.missed.clone());
        history
    }
}

#[derive(Clone, Debug)]
pub(super) struct JobKeys {
    pub(super) record: Bytes,
    pub(super) history: Bytes,
    pub(super) holders: Queue,
}

impl JobKeys {
    pub(super) fn of(name: &str) -> Self {
        let holders = Queue::of(&format!("{PREFIX}{name}@run").into());
        let history = format!("{PREFIX}{name}@past").into();
        Self { record: format!("{PREFIX}{name}{RECORD_SUFFIX}").into(), history, holders }
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::between(&self.record, self.holders.range().end())
    }

    /// Finds the history, and the revision that wrote it, among keys in ascending order.
    pub(super) fn history_in(&self, kvs: &[KeyValue]) -> (History, Revision) {
        let found = kvs.binary_search_by(|kv| kv.key.cmp(&self.history)).map(|index| &kvs[index]);
        found.map_or_else(|_| (History::default(), Revision(0)), |kv| (History::decode(&kv.value), kv.mod_revision))
    }

    /// Finds the keys of the runs in progress among keys in ascending order.
    pub(super) fn holders_in<'a>(&self, kvs: &'a [KeyValue]) -> Vec<&'a KeyValue> {
        let KeyRange { start, end, .. } = self.holders.range();
        let below = kvs[kvs.partition_point(|kv| kv.key < start)..].iter().take_while(|kv| kv.key < end);
        below.filter(|kv| self.holders.is_entry(kv)).collect()
    }
}

/// Writes the record or the history of a job. An empty history needs no key.
pub(super) fn store(key: &Bytes, value: String, retention: Option<Duration>) -> Op {
    match retention {
        _ if value.is_empty() => Op::delete(key),
        Some(retention) => Op::put(key, value).ttl(retention),
        None => Op::put(key, value),
    }
}

/// 0 for a time before 1970.
pub(super) fn unix_ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn from_unix_ms(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms.min(UNIX_MS_MAX))
}

impl Client {
    /// Returns the last run of each [job](Self::once) whose name begins with `prefix`, by name. It reads with the
    /// client's default consistency, and ignores keys that hold no record of a run. A user who may read only
    /// the job that is named `prefix` gets that job.
    ///
    /// # Errors
    /// The same as for [`range`](Self::range).
    pub async fn jobs(&self, prefix: &str) -> Result<BTreeMap<String, RunRecord>, Error> {
        let read = |end: &str| self.range(KeyRange::prefix(format!("{PREFIX}{prefix}{end}"))).all();
        let kvs = match read("").await {
            Err(denied) if denied.is_permission_denied() => {
                read("@").await.map_err(|error| if error.is_permission_denied() { denied } else { error })?
            }
            kvs => kvs?,
        };
        let jobs = kvs.iter().filter_map(|kv| {
            let name = str::from_utf8(&kv.key).ok()?.strip_prefix(PREFIX)?.strip_suffix(RECORD_SUFFIX)?;
            let keys = JobKeys::of(name);
            let holders = keys.holders_in(&kvs);
            let mut record = RunRecord::decode(kv, &holders)?;
            record.complete(keys.history_in(&kvs).0, &holders);
            name.starts_with(prefix).then(|| (name.to_owned(), record))
        });
        Ok(jobs.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(value: String) -> Option<RunRecord> {
        let [create_revision, mod_revision] = [Revision(9); 2];
        let value = value.into();
        let kv = KeyValue { key: Bytes::new(), value, create_revision, mod_revision, version: 1, lease: None };
        RunRecord::decode(&kv, &[])
    }

    #[test]
    fn the_stored_format_is_stable_and_can_grow() {
        let stored = "scheduled_ms=1000\nholder=a=b\nattempt=2\nstarted_ms=1001\nepoch=1\nrevision=7\nended_ms=1500\n\
                      error=disk full\n";
        let record = decode(format!("errors=3\n{stored}")).unwrap();
        assert_eq!((record.status, record.token.epoch, record.token.revision.get()), (RunStatus::Failed, Epoch(1), 7));
        assert_eq!(record.encode(), stored);
        assert_eq!(decode(stored.replace("=1000", "=18446744073709551615")), None);
        assert_eq!(decode("hello".to_owned()), None);
    }
}

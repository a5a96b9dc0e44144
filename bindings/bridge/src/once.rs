//! Converts between the messages for scheduled jobs and the client's types.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{Client, Once, OnceResult, RunRecord};

use crate::builder::{BuilderExt, optional_millis};
use crate::messages::{ClaimRun, LastRun};

/// The claim that a message asks for; `None` if the name is not UTF-8.
pub(crate) fn request(client: &Client, claim: &ClaimRun, timeout: Option<Duration>) -> Option<Once> {
    // An overflow becomes the Unix epoch, which the client rejects.
    let time = |ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)).unwrap_or(UNIX_EPOCH);
    let once = client.once(str::from_utf8(&claim.name).ok()?, time(claim.scheduled_ms)).manual(claim.manual);
    Some(
        once.label(String::from_utf8_lossy(&claim.label))
            .overlap(claim.overlap)
            .takeover(claim.takeover)
            .with_some(optional_millis(claim.ttl_ms), Once::ttl)
            .with_if(claim.next_ms != 0, |once| once.next_time(time(claim.next_ms)))
            .with_some(optional_millis(claim.retention_ms), Once::retention)
            .with_some(timeout, Once::timeout),
    )
}

pub(crate) fn last_run(result: &OnceResult) -> Box<LastRun> {
    let (record, skip_reason) = match result {
        OnceResult::Won(run) => (run.record(), ""),
        OnceResult::Skipped { reason, record } => (record, reason.name()),
    };
    let (skip_reason, warning) = (skip_reason.to_owned(), result.warning().unwrap_or_default());
    Box::new(LastRun { skip_reason, warning, ..run(record) })
}

pub(crate) fn run(record: &RunRecord) -> LastRun {
    LastRun {
        scheduled_ms: unix_ms(record.scheduled),
        holder: record.holder.clone(),
        epoch: record.token.epoch.get(),
        revision: record.token.revision.get(),
        attempt: record.attempt,
        started_ms: unix_ms(record.started),
        ended_ms: record.ended.map_or(0, unix_ms),
        status: record.status.name().to_owned(),
        error: record.error.clone(),
        ..LastRun::default()
    }
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

//! Converts between the messages for scheduled jobs and the client's types.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{Client, Once, RunRecord, SkipReason};

use crate::messages::{ClaimRun, LastRun};

/// The claim that a message asks for; `None` if the name is not UTF-8.
pub(crate) fn request(client: &Client, claim: &ClaimRun, timeout: Option<Duration>) -> Option<Once> {
    // The client rejects the epoch.
    let scheduled = UNIX_EPOCH.checked_add(Duration::from_millis(claim.scheduled_ms)).unwrap_or(UNIX_EPOCH);
    let once = client.once(str::from_utf8(&claim.name).ok()?, scheduled);
    let mut once = once.label(String::from_utf8_lossy(&claim.label)).overlap(claim.overlap).takeover(claim.takeover);
    if claim.ttl_ms != 0 {
        once = once.ttl(Duration::from_millis(claim.ttl_ms));
    }
    if let Some(timeout) = timeout {
        once = once.timeout(timeout);
    }
    Some(once)
}

pub(crate) fn last_run(record: RunRecord, skipped: Option<SkipReason>) -> Box<LastRun> {
    Box::new(LastRun {
        scheduled_ms: unix_ms(record.scheduled),
        holder: record.holder,
        epoch: record.token.epoch.get(),
        revision: record.token.revision.get(),
        attempt: record.attempt,
        started_ms: unix_ms(record.started),
        ended_ms: record.ended.map_or(0, unix_ms),
        status: record.status.name().to_owned(),
        error: record.error,
        skip_reason: skipped.map_or("", SkipReason::name).to_owned(),
    })
}

fn unix_ms(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

//! A lower bound for the age of a revision, from the members' samples.
//!
//! Members keep samples since their start, in store time: the time for which the cluster has had a leader. That time
//! comes from the log, so the samples of all members can be merged. It omits outages, so it never yields a time of day.

use std::time::Duration;

use d_engine_client::{Client, Revision};
use d_engine_proto::v1::{RevisionTime, StatusRequest};
use futures_util::future::join_all;

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The samples of all members, as of one fetch.
#[derive(Debug)]
pub(super) struct Ages {
    now_ms: u64,
    /// Revisions that were current, by time. Both ascend.
    samples: Vec<RevisionTime>,
}

impl Ages {
    /// Fetches the samples from the members that respond.
    pub(super) async fn fetch(client: &Client) -> Self {
        let client = client.within(STATUS_TIMEOUT);
        let members = client.members().await.map(|members| members.members).unwrap_or_default();
        let request = StatusRequest { revision_times: true };
        let answers = join_all(members.iter().map(|member| client.ask_status(&member.client_address, request))).await;
        let (mut now_ms, mut samples) = (0, Vec::new());
        for load in answers.into_iter().flatten().filter_map(|answer| answer.load) {
            now_ms = now_ms.max(load.store_time_ms.unwrap_or_default());
            samples.extend(load.revision_times);
        }
        Self::new(now_ms, samples)
    }

    fn new(now_ms: u64, mut samples: Vec<RevisionTime>) -> Self {
        samples.sort_unstable_by_key(|time| (time.store_time_ms, time.revision));
        // Without a leader, no member knows the current store time, but it is not before the last sample.
        Self { now_ms: now_ms.max(samples.last().map_or(0, |last| last.store_time_ms)), samples }
    }

    /// The revision was written at least this long ago; `None` if no member reports samples.
    pub(super) fn at_least(&self, revision: Revision) -> Option<Duration> {
        let first = self.samples.iter().find(|time| time.revision >= revision.get());
        let written_ms = first.map_or(self.now_ms, |time| time.store_time_ms);
        (!self.samples.is_empty()).then(|| Duration::from_millis(self.now_ms - written_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_members_that_started_at_different_times_are_merged() {
        let samples = [(10_000, 5), (20_000, 8), (90_000, 30), (60_000, 20), (20_000, 8)];
        let samples = samples.map(|(store_time_ms, revision)| RevisionTime { store_time_ms, revision });
        let ages = Ages::new(100_000, samples.into());
        let seconds = [1, 5, 6, 8, 20, 21, 31].map(|revision| ages.at_least(Revision(revision)).unwrap().as_secs());
        assert_eq!(seconds, [90, 90, 80, 80, 40, 10, 0]);
        assert_eq!(Ages::new(0, Vec::new()).at_least(Revision(3)), None);
    }
}

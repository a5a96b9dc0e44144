//! Maps revisions to times, as far back as the members' samples go.
//!
//! Members keep samples since their start, in store time: the time for which the cluster has had a leader. That time
//! comes from the log, so the samples of all members can be merged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d_engine_client::{Client, Revision};
use d_engine_proto::v1::{RevisionTime, StatusRequest};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::clock::{ago, duration_words, time_of_day};

/// For how long the fetched samples are cached.
const CACHE_TTL: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The cache of the samples that were fetched last.
#[derive(Debug, Default)]
pub(crate) struct RevisionTimes(Mutex<Option<Times>>);

/// The samples of all members, as of one fetch.
#[derive(Clone, Debug)]
pub(crate) struct Times {
    fetched_at: Instant,
    now_ms: u64,
    /// Revisions that were current, by time. Both ascend.
    samples: Arc<[RevisionTime]>,
    /// The oldest revision that can be read.
    oldest: Revision,
}

/// How long ago a revision was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    /// Approximately this long ago.
    About(Duration),
    /// Before the oldest sample, which has this age.
    Over(Duration),
    /// No member reports samples.
    Unknown,
}

impl RevisionTimes {
    /// Fetches the samples from all members, unless the cache is fresh.
    pub(crate) async fn get(&self, client: &Client) -> Times {
        if let Some(times) = self.0.lock().clone().filter(|times| times.fetched_at.elapsed() < CACHE_TTL) {
            return times;
        }
        let client = client.within(STATUS_TIMEOUT);
        let members = client.members().await.map(|members| members.members).unwrap_or_default();
        let request = StatusRequest { revision_times: true };
        let answers = join_all(members.iter().map(|member| client.ask_status(&member.client_address, request))).await;
        let (mut now_ms, mut samples, mut oldest) = (0, Vec::new(), 0);
        for load in answers.into_iter().flatten().filter_map(|answer| answer.load) {
            now_ms = now_ms.max(load.store_time_ms.unwrap_or_default());
            samples.extend(load.revision_times);
            oldest = oldest.max(load.compacted_revision);
        }
        let times = Times::new(now_ms, samples, Revision(oldest));
        *self.0.lock() = Some(times.clone());
        times
    }
}

impl Times {
    fn new(now_ms: u64, mut samples: Vec<RevisionTime>, oldest: Revision) -> Self {
        samples.sort_unstable_by_key(|time| (time.store_time_ms, time.revision));
        samples.dedup();
        // Without a leader, no member knows the current store time, but it is not before the last sample.
        let now_ms = now_ms.max(samples.last().map_or(0, |last| last.store_time_ms));
        Self { fetched_at: Instant::now(), now_ms, samples: samples.into(), oldest }
    }

    fn since(&self, time: &RevisionTime) -> Duration {
        Duration::from_millis(self.now_ms.saturating_sub(time.store_time_ms)) + self.fetched_at.elapsed()
    }

    /// When this revision was written.
    pub(crate) fn age(&self, revision: Revision) -> Age {
        match self.samples.partition_point(|time| time.revision < revision.get()) {
            _ if self.samples.is_empty() => Age::Unknown,
            // The revision already existed when the oldest sample was taken.
            0 => Age::Over(self.since(&self.samples[0])),
            after => Age::About(self.samples.get(after).map_or(Duration::ZERO, |time| self.since(time))),
        }
    }

    /// The revision that was current `age` ago; `None` if the samples do not go back that far.
    pub(crate) fn revision_before(&self, age: Duration) -> Option<Revision> {
        let after = self.samples.partition_point(|time| self.since(time) >= age);
        self.samples.get(after.checked_sub(1)?).map(|time| Revision(time.revision).max(self.oldest))
    }

    /// The age of the oldest sample; `None` if there is none.
    pub(crate) fn reach(&self) -> Option<Duration> {
        self.samples.first().map(|first| self.since(first))
    }
}

impl Age {
    /// `5 minutes ago`
    pub(crate) fn ago(self) -> String {
        match self {
            Self::About(age) => ago(age),
            Self::Over(age) => format!("over {} ago", duration_words(age)),
            Self::Unknown => String::new(),
        }
    }

    /// `14:03:20`
    pub(crate) fn time(self) -> String {
        match self {
            Self::About(age) => time_of_day(age),
            Self::Over(age) => format!("before {}", time_of_day(age)),
            Self::Unknown => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(now_ms: u64, samples: &[(u64, u64)]) -> Times {
        let samples = samples.iter().map(|&(store_time_ms, revision)| RevisionTime { store_time_ms, revision });
        Times::new(now_ms, samples.collect(), Revision(3))
    }

    fn seconds(age: Age) -> (char, u64) {
        match age {
            Age::About(age) => ('=', age.as_secs()),
            Age::Over(age) => ('>', age.as_secs()),
            Age::Unknown => ('?', 0),
        }
    }

    #[test]
    fn the_samples_of_members_that_started_at_different_times_go_together() {
        let times = times(100_000, &[(10_000, 5), (20_000, 8), (90_000, 30), (60_000, 20), (20_000, 8)]);
        for (revision, expected) in [
            (1, ('>', 90)),
            (5, ('>', 90)),
            (6, ('=', 80)),
            (8, ('=', 80)),
            (20, ('=', 40)),
            (21, ('=', 10)),
            (31, ('=', 0)),
        ] {
            assert_eq!(seconds(times.age(Revision(revision))), expected, "revision {revision}");
        }
    }

    #[test]
    fn the_revision_of_a_moment_is_the_one_that_was_current() {
        let times = times(100_000, &[(10_000, 1), (60_000, 20), (90_000, 30)]);
        let before = |age| times.revision_before(Duration::from_secs(age)).map(Revision::get);
        let found = [0, 9, 11, 39, 41, 89, 91].map(before);
        assert_eq!(found, [Some(30), Some(30), Some(20), Some(20), Some(3), Some(3), None], "3 is the oldest one left");
    }

    #[test]
    fn older_members_remember_nothing() {
        let times = times(0, &[]);
        assert_eq!((times.age(Revision(3)), times.reach()), (Age::Unknown, None));
        assert_eq!(times.revision_before(Duration::ZERO), None);
    }
}

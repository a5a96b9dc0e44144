//! The age of revisions: samples of store time and revision, and the time-based compaction that uses them.
//!
//! Every node takes its own samples, from the entries that it applies, so that a leader change loses none. They are
//! kept in memory only: a node does not know the age of revisions from before its start.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d_engine_proto::Revision;
use d_engine_proto::v1::{self, command::Command, compact_request::Target};
use parking_lot::Mutex;
use prost::Message;
use tokio::task::JoinSet;

use crate::clock::milliseconds;
use crate::consensus::{Consensus, FatalError};
use crate::limits::{COMPACTION_PAUSE_MIN, COMPACTIONS_PER_RETENTION, REVISION_SAMPLE_PAUSE, REVISION_SAMPLES_MAX};
use crate::state_machine::StoreTime;
use crate::state_machine::kv::{KvStateMachine, Principal, Store};

/// A sample is dropped only if the gap that it leaves, between the samples before and after it, is shorter than the
/// sample's age divided by this number. About 2000 samples remain of a year's history.
const GAPS_PER_AGE: u32 = 64;

/// Maps a store time to the revision that was current then.
pub(in crate::engine) struct RevisionTimes {
    samples: Mutex<Samples>,
}

/// Sorted: both times and revisions ascend.
#[derive(Default)]
struct Samples(VecDeque<Sample>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    time: StoreTime,
    revision: Revision,
}

impl RevisionTimes {
    pub(in crate::engine) fn start(
        kv: Arc<KvStateMachine>,
        fatal_error: &FatalError,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let revision_times = Arc::new(Self { samples: Mutex::default() });
        // Subscribed first, so that no revision is missed after the first sample.
        let mut revision_changes = kv.revisions();
        revision_times.take_sample(&kv);
        let sampler = revision_times.clone();
        tasks.spawn(fatal_error.guard("revision time sampling", async move {
            while revision_changes.changed().await.is_ok() {
                sampler.take_sample(&kv);
                tokio::time::sleep(REVISION_SAMPLE_PAUSE).await;
            }
        }));
        revision_times
    }

    fn take_sample(&self, kv: &KvStateMachine) {
        let (sample, compacted) = kv.with_store(|store| {
            let time = StoreTime(store.state().store_time);
            (Sample { time, revision: store.revision() }, store.compacted())
        });
        let mut samples = self.samples.lock();
        samples.drop_before(compacted);
        samples.add(sample);
    }

    pub(in crate::engine) fn all_samples(&self) -> Vec<v1::RevisionTime> {
        let samples = self.samples.lock();
        let messages = samples.0.iter().map(|sample| v1::RevisionTime {
            store_time_ms: milliseconds(sample.time.0),
            revision: sample.revision.get(),
        });
        messages.collect()
    }

    /// The revision that was current `age` before `now`, or an older one; `None` if no sample is that old.
    pub(in crate::engine) fn revision_before(&self, now: StoreTime, age: Duration) -> Option<Revision> {
        self.samples.lock().current_at(StoreTime(now.0.checked_sub(age)?))
    }
}

impl Samples {
    fn add(&mut self, sample: Sample) {
        if self.0.back().is_some_and(|last| last.revision >= sample.revision) {
            return;
        }
        if self.0.len() >= REVISION_SAMPLES_MAX {
            self.thin(sample.time);
        }
        self.0.push_back(sample);
    }

    /// Drops samples to free space. The gaps between older samples grow, but stay within a small fraction of the
    /// samples' age.
    fn thin(&mut self, now: StoreTime) {
        let mut samples = mem::take(&mut self.0).into_iter().peekable();
        while let Some(sample) = samples.next() {
            let gap_max = now.0.saturating_sub(sample.time.0) / GAPS_PER_AGE;
            let is_needed = match (self.0.back(), samples.peek()) {
                (Some(before), Some(after)) => after.time.0.saturating_sub(before.time.0) >= gap_max,
                _ => true,
            };
            if is_needed {
                self.0.push_back(sample);
            }
        }
        if self.0.len() >= REVISION_SAMPLES_MAX {
            // Store time advanced more slowly than samples were taken: keep every other one.
            let mut keep = false;
            self.0.retain(|_| {
                keep = !keep;
                keep
            });
        }
    }

    /// Drops the samples that are useless once `compacted` is the oldest revision.
    fn drop_before(&mut self, compacted: Revision) {
        while self.0.get(1).is_some_and(|second| second.revision <= compacted) {
            self.0.pop_front();
        }
    }

    fn current_at(&self, time: StoreTime) -> Option<Revision> {
        let after = self.0.partition_point(|sample| sample.time <= time);
        self.0.get(after.checked_sub(1)?).map(|sample| sample.revision)
    }
}

/// Compacts the history by age, while this node is the leader.
pub(in crate::engine) struct Compactor {
    pub(in crate::engine) consensus: Consensus,
    pub(in crate::engine) kv: Arc<KvStateMachine>,
    pub(in crate::engine) revision_times: Arc<RevisionTimes>,
    pub(in crate::engine) retention: Duration,
    /// This many of the latest revisions are kept, whatever their age.
    pub(in crate::engine) retained_revisions: u64,
}

impl Compactor {
    pub(in crate::engine) async fn run(self) {
        // A requested stop is published on this channel too, not only a fatal error.
        let mut failure = self.consensus.failure();
        tokio::select! {
            _ = failure.wait_for(Option::is_some) => {}
            () = self.compact_periodically() => {}
        }
    }

    async fn compact_periodically(&self) {
        let interval = (self.retention / COMPACTIONS_PER_RETENTION).max(COMPACTION_PAUSE_MIN);
        loop {
            tokio::time::sleep(interval).await;
            // Only the leader knows the current store time, so every other node skips the compaction here.
            let Some(now) = self.consensus.store_time() else { continue };
            // Age and count each give an oldest revision to keep. The older of the two satisfies both.
            let by_age = self.revision_times.revision_before(now, self.retention);
            let by_count = Revision(self.kv.with_store(Store::revision).get().saturating_sub(self.retained_revisions));
            let oldest = by_age.map(|by_age| by_age.min(by_count));
            let Some(oldest) = oldest.filter(|oldest| *oldest > self.kv.with_store(Store::compacted)) else { continue };
            let target = Some(Target::Revision(oldest.get()));
            let command = v1::Command::from(Command::Compact(v1::CompactRequest { target }));
            let command = v1::Command { author: Principal::TRUSTED.0, ..command };
            match self.consensus.propose(Bytes::from(command.encode_to_vec())).await {
                Ok(_) => tracing::debug!(oldest = oldest.get(), "compacted the history by age"),
                Err(error) => tracing::debug!(%error, "compacting the history by age failed"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(seconds: u64, revision: u64) -> Sample {
        Sample { time: StoreTime(Duration::from_secs(seconds)), revision: Revision(revision) }
    }

    fn current_at(samples: &Samples, seconds: u64) -> Option<u64> {
        samples.current_at(StoreTime(Duration::from_secs(seconds))).map(Revision::get)
    }

    #[test]
    fn lookup_returns_latest_sample_at_or_before_the_time() {
        let mut samples = Samples::default();
        for (seconds, revision) in [(10, 5), (12, 5), (20, 9), (30, 12)] {
            samples.add(sample(seconds, revision));
        }
        assert_eq!(current_at(&samples, 9), None, "before anybody looked");
        assert_eq!(current_at(&samples, 10), Some(5));
        assert_eq!(current_at(&samples, 19), Some(5));
        assert_eq!(current_at(&samples, 20), Some(9));
        assert_eq!(current_at(&samples, 1_000), Some(12), "the last one stays current");
    }

    #[test]
    fn thinning_bounds_samples_and_never_yields_too_new_a_revision() {
        let mut samples = Samples::default();
        let count = 20 * REVISION_SAMPLES_MAX as u64;
        for second in 1..=count {
            samples.add(sample(second, second));
            assert!(samples.0.len() <= REVISION_SAMPLES_MAX);
        }
        for second in (1..=count).step_by(97) {
            let found = current_at(&samples, second).unwrap();
            assert!(found <= second, "second {second} has revision {found}");
        }
        assert_eq!(current_at(&samples, count), Some(count));
        let recent = current_at(&samples, count - 600).unwrap();
        assert!(count - 600 - recent < 64, "what is recent is known best: {recent}");
    }

    /// Otherwise a long retention would never compact the history, and the disk would fill.
    #[test]
    fn day_old_revision_stays_accurate_over_long_uptime() {
        const DAY: u64 = 86_400;
        let mut samples = Samples::default();
        for second in 1..=3 * DAY {
            samples.add(sample(second, second));
            if second > DAY && second.is_multiple_of(600) {
                let (wanted, found) = (second - DAY, current_at(&samples, second - DAY).unwrap());
                assert!(found <= wanted && wanted - found < DAY / 60, "at {second}: {found} instead of {wanted}");
            }
        }
    }

    #[test]
    fn samples_before_compacted_revision_are_dropped() {
        let mut samples = Samples::default();
        for revision in 1..=10 {
            samples.add(sample(revision, revision));
        }
        samples.drop_before(Revision(7));
        assert_eq!(samples.0.front(), Some(&sample(7, 7)));
        samples.drop_before(Revision(20));
        assert_eq!(samples.0.len(), 1, "the current one stays");
    }
}

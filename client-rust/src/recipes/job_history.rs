//! The history of a job beyond its last run: its last success, and the scheduled times that it has missed.
//!
//! A caller that dies or cannot reach the cluster cannot report a missed run. So each winner stores what it expects:
//! the next scheduled time, and the end of the runs that it overlaps. The next winner records which of these did not
//! happen.
//!
//! A stored history may be missing, or older than the record of the last run. Nothing here decides who wins.

use std::collections::BTreeMap;
use std::time::SystemTime;

use d_engine_proto::Revision;

use super::job::{RunRecord, RunStatus, from_unix_ms, unix_ms};
use crate::types::KeyValue;

const MISSED_MAX: usize = 10;

/// Why a scheduled time has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MissReason {
    /// Its run was [abandoned](RunStatus::Abandoned).
    Abandoned,
    /// It was skipped because an earlier run was in progress.
    Blocked,
    /// It was announced as the [next time](crate::Once::next_time), but a later time was won first. Any further times
    /// between those two are not listed.
    Unclaimed,
}

impl MissReason {
    /// The name that `d-engine jobs` shows, such as `blocked`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Abandoned => "abandoned",
            Self::Blocked => "blocked",
            Self::Unclaimed => "unclaimed",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    pub(super) last_success: Option<SystemTime>,
    pub(super) missed: BTreeMap<SystemTime, MissReason>,
    next: Option<SystemTime>,
    /// The scheduled times of the runs whose records were replaced while they ran, by their tokens.
    overlapped: BTreeMap<Revision, SystemTime>,
}

impl History {
    pub(super) fn update(&mut self, last: &RunRecord, holders: &[&KeyValue]) {
        self.missed.remove(&last.scheduled);
        match last.status {
            RunStatus::Succeeded => self.last_success = self.last_success.max(last.ended),
            RunStatus::Abandoned => self.miss(last.scheduled, MissReason::Abandoned),
            RunStatus::Running | RunStatus::Failed => {}
        }
        for (token, scheduled) in std::mem::take(&mut self.overlapped) {
            if holders.iter().any(|holder| holder.create_revision == token) {
                self.overlapped.insert(token, scheduled);
            } else {
                self.miss(scheduled, MissReason::Abandoned);
            }
        }
    }

    /// Records that a run for `scheduled` replaces the record of `last`.
    pub(super) fn start(&mut self, last: Option<&RunRecord>, scheduled: SystemTime, next: Option<SystemTime>) {
        self.missed.remove(&scheduled);
        if let Some(last) = last {
            if let Some(expected) = self.next.filter(|expected| last.scheduled < *expected && *expected < scheduled) {
                self.miss(expected, MissReason::Unclaimed);
            }
            if last.status == RunStatus::Running {
                self.overlapped.insert(last.token.revision, last.scheduled);
            }
        }
        self.next = next.or(self.next).filter(|next| *next > scheduled);
    }

    pub(super) fn finish(&mut self, run: &RunRecord) {
        self.overlapped.remove(&run.token.revision);
        if run.status == RunStatus::Succeeded {
            self.last_success = self.last_success.max(run.ended);
        }
    }

    /// Records a missed time. The first reason that was recorded for a time is kept.
    pub(super) fn miss(&mut self, scheduled: SystemTime, reason: MissReason) {
        self.missed.entry(scheduled).or_insert(reason);
        if self.missed.len() > MISSED_MAX {
            self.missed.pop_first();
        }
    }

    pub(super) fn warning(&self, known: &Self, scheduled: SystemTime) -> Option<String> {
        let found = self.missed.iter().filter(|(time, _)| !known.missed.contains_key(time)).map(|(time, reason)| {
            let seconds = scheduled.duration_since(*time).unwrap_or_default().as_secs_f64();
            let fate =
                if *reason == MissReason::Abandoned { "was abandoned without a result" } else { "never started" };
            format!("the run that was due {seconds} s earlier {fate}")
        });
        found.reduce(|all, one| format!("{all}; {one}"))
    }

    pub(super) fn encode(&self) -> String {
        let times = [("succeeded", self.last_success), ("next", self.next)].into_iter();
        let times = times.chain(self.missed.iter().map(|(time, reason)| (reason.name(), Some(*time))));
        let overlapped = self.overlapped.iter().map(|(token, time)| format!("run_{token}_ms={}\n", unix_ms(*time)));
        times.filter_map(|(name, time)| Some(format!("{name}_ms={}\n", unix_ms(time?)))).chain(overlapped).collect()
    }

    pub(super) fn decode(value: &[u8]) -> Self {
        let mut history = Self::default();
        for (name, ms) in String::from_utf8_lossy(value).lines().filter_map(|line| line.split_once("_ms=")) {
            let Ok(time) = ms.parse().map(from_unix_ms) else { continue };
            match name {
                "succeeded" => history.last_success = Some(time),
                "next" => history.next = Some(time),
                "abandoned" => history.miss(time, MissReason::Abandoned),
                "blocked" => history.miss(time, MissReason::Blocked),
                "unclaimed" => history.miss(time, MissReason::Unclaimed),
                _ => {
                    let token = name.strip_prefix("run_").and_then(|token| token.parse().ok());
                    history.overlapped.extend(token.map(|token| (Revision(token), time)));
                }
            }
        }
        history
    }
}

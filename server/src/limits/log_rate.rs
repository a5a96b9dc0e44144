//! Limits the rate of a log line that clients, peers or retries could repeat without end.

use std::time::Duration;

use parking_lot::Mutex;

use super::REPEATED_WARNING_LOG_PAUSE;
use crate::clock::Moment;

/// Allows one line about each subject, and then none for a while. Lines about one subject suppress no others, up to
/// [a limit](Self::with_subjects_max).
pub(crate) struct LogRateLimit<Subject = ()> {
    pause: Duration,
    subjects_max: usize,
    /// The subjects whose pause lasts, or whose suppressed events are not reported yet. There are few.
    recent: Mutex<Vec<LastLine<Subject>>>,
}

struct LastLine<Subject> {
    subject: Subject,
    pause_end: Moment,
    suppressed: u64,
}

impl<Subject: PartialEq> LogRateLimit<Subject> {
    /// `pause` is the shortest time between two lines about one subject.
    pub(crate) const fn new(pause: Duration) -> Self {
        Self { pause, subjects_max: usize::MAX, recent: Mutex::new(Vec::new()) }
    }

    /// Allows lines about only so many subjects within one pause. Needed if callers can choose the subject.
    pub(crate) fn with_subjects_max(self, subjects_max: usize) -> Self {
        Self { subjects_max, ..self }
    }

    /// Whether a line may be logged now. If so, the subject's pause begins.
    pub(crate) fn should_log_about(&self, subject: Subject) -> bool {
        self.count(subject, 0).is_some()
    }

    /// As [`should_log_about`](Self::should_log_about), for a line that says how many events it stands for. If the line
    /// may be logged, returns the number of events since the subject's last line, including these.
    pub(crate) fn count(&self, subject: Subject, events: u64) -> Option<u64> {
        self.count_at(subject, events, Moment::now())
    }

    fn count_at(&self, subject: Subject, events: u64, now: Moment) -> Option<u64> {
        let mut recent = self.recent.lock();
        recent.retain(|line| now < line.pause_end || line.suppressed > 0);
        let pause_end = now + self.pause;
        let Some(line) = recent.iter_mut().find(|line| line.subject == subject) else {
            return (recent.len() < self.subjects_max).then(|| {
                recent.push(LastLine { subject, pause_end, suppressed: 0 });
                events
            });
        };
        line.suppressed += events;
        (now >= line.pause_end).then(|| {
            line.pause_end = pause_end;
            std::mem::take(&mut line.suppressed)
        })
    }
}

impl LogRateLimit {
    /// [`should_log_about`](Self::should_log_about), for a line that has only one subject.
    pub(crate) fn should_log(&self) -> bool {
        self.should_log_about(())
    }
}

/// The limit of a warning that every retry, or every request from a peer, would repeat.
impl Default for LogRateLimit {
    fn default() -> Self {
        Self::new(REPEATED_WARNING_LOG_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(10);

    #[test]
    fn next_line_counts_the_suppressed_events_of_its_subject() {
        let (limit, now) = (LogRateLimit::new(PAUSE), Moment::default());
        assert_eq!(limit.count_at("put", 3, now), Some(3));
        assert_eq!(limit.count_at("put", 5, now + PAUSE / 2), None);
        assert_eq!(limit.count_at("range", 1, now + PAUSE), Some(1));
        assert_eq!(limit.count_at("put", 1, now + PAUSE), Some(6));
        assert_eq!(limit.count_at("put", 1, now + PAUSE), None);
    }

    #[test]
    fn flood_of_subjects_is_limited_within_each_pause() {
        let (limit, start) = (LogRateLimit::new(PAUSE).with_subjects_max(2), Moment::default());
        let logged = |subjects: [u8; 4], now| subjects.map(|subject| limit.count_at(subject, 0, now).is_some());
        assert_eq!(logged([1, 1, 2, 3], start), [true, false, true, false]);
        assert_eq!(logged([3, 1, 1, 2], start + PAUSE), [true, true, false, false]);
    }
}

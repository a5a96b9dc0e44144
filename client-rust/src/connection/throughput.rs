//! Measures whether a connection is busy receiving: then an answer may be on its way, which takes time over a slow
//! link. Pure: the byte count and the time are passed in.

use std::time::Duration;

use tokio::time::Instant;

use super::SUSPECT_AFTER;
use super::channels::ReceivedBytes;

/// The receive rate from which a connection counts as busy. The member list, which the client requests while an answer
/// is overdue, stays far below.
const BYTES_PER_SECOND_MIN: u128 = 16 << 10;
/// How long a busy period counts after its start. A slow link may pause for most of that time.
const REMEMBERED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Throughput {
    received_bytes: ReceivedBytes,
    sampled_at: Instant,
    /// Start of the last busy period between two samples.
    busy_since: Option<Instant>,
}

impl Throughput {
    pub(super) fn new(received_bytes: ReceivedBytes, now: Instant) -> Self {
        Self { received_bytes, sampled_at: now, busy_since: None }
    }

    /// Takes a sample. Returns since when the connection has been busy; `None` if it has not been lately.
    pub(super) fn sample(&mut self, received_bytes: ReceivedBytes, now: Instant) -> Option<Instant> {
        let passed = now.saturating_duration_since(self.sampled_at);
        // The rate over a very short time says little.
        if passed >= SUSPECT_AFTER / 2 {
            let bytes = received_bytes.since(self.received_bytes);
            if u128::from(bytes) * 1000 >= BYTES_PER_SECOND_MIN * passed.as_millis() {
                self.busy_since = Some(self.sampled_at);
            }
            (self.received_bytes, self.sampled_at) = (received_bytes, now);
        }
        self.busy_since.filter(|since| now.saturating_duration_since(*since) < REMEMBERED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_over_a_slow_link_counts_as_busy_and_a_member_list_does_not() {
        let start = Instant::now();
        let mut throughput = Throughput::new(ReceivedBytes(0), start);
        let at = |looks: u32| start + SUSPECT_AFTER * looks;
        assert_eq!(throughput.sample(ReceivedBytes(1000), at(1)), None, "the members");
        assert_eq!(throughput.sample(ReceivedBytes(20_000), at(2)), Some(at(1)), "a part of an answer");
        assert_eq!(throughput.sample(ReceivedBytes(20_000), at(3)), Some(at(1)), "a pause");
        assert_eq!(throughput.sample(ReceivedBytes(40_000), at(4)), Some(at(3)));
        assert_eq!(throughput.sample(ReceivedBytes(40_000), at(8)), None, "silence");
        assert_eq!(throughput.sample(ReceivedBytes(50_000), at(80)), None, "little by little");
    }
}

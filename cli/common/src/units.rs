//! Times, sizes and numbers in words.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

/// Those that [`format_duration`] uses, with their milliseconds, the longest first.
const UNITS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];

/// Formats a duration as [`parse_duration`](d_engine_common::text::parse_duration) reads it.
#[must_use]
pub fn format_duration(time: Duration) -> String {
    let mut left = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    if left % 1000 != 0 {
        return format!("{left}ms");
    }
    let mut text = String::new();
    for (name, unit) in UNITS {
        if left >= unit {
            text += &format!("{}{name}", left / unit);
            left %= unit;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats an age or a time left by its two longest units: it changes while it is read.
#[must_use]
pub fn format_age(time: Duration) -> String {
    let seconds = time.as_secs();
    match (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, seconds) => format!("{seconds}s"),
        (0, 0, minutes, seconds) => format!("{minutes}m{seconds:02}s"),
        (0, hours, minutes, _) => format!("{hours}h{minutes:02}m"),
        (days, hours, _, _) => format!("{days}d{hours:02}h"),
    }
}

/// Formats a time as RFC 3339 in UTC. It has milliseconds, so that it tells apart the changes within a second.
#[must_use]
pub fn format_time(time: SystemTime) -> String {
    format!("{:.3}", Timestamp::try_from(time).unwrap_or(Timestamp::MAX))
}

/// Formats a number of bytes.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.iter().find(|(shift, _)| bytes >> shift != 0) {
        Some((shift, unit)) => {
            let tenths = (u128::from(bytes) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} B"),
    }
}

/// A number of keys, in words.
#[must_use]
pub fn keys(count: u64) -> String {
    if count == 1 { "1 key".to_owned() } else { format!("{count} keys") }
}

#[cfg(test)]
mod tests {
    use d_engine_common::text::parse_duration;

    use super::*;

    #[test]
    fn a_time_is_written_as_it_is_typed() {
        for text in ["300d", "1d12h", "1h", "1h30m", "10m", "1m30s", "59s", "900ms", "1500ms"] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), text);
        }
        assert_eq!(format_duration(Duration::ZERO), "0s");
    }

    #[test]
    fn a_time_that_goes_on_is_short() {
        let times = [59, 61, 3600, 90_000].map(|seconds| format_age(Duration::from_secs(seconds)));
        assert_eq!(times, ["59s", "1m01s", "1h00m", "1d01h"]);
    }

    #[test]
    fn sizes_are_short() {
        assert_eq!(
            [0, 1023, 1024, 1536, 5 << 20, u64::MAX].map(format_size),
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 MiB", "17179869183.9 GiB"]
        );
    }
}

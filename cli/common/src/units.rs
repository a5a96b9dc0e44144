//! Times, sizes and numbers in words.

use std::time::{Duration, SystemTime};

use jiff::fmt::friendly::{Designator, Spacing, SpanPrinter};
use jiff::{RoundMode, Span, SpanRound, Timestamp, Unit};

/// Formats a duration as [`parse_duration`](d_engine_common::text::parse_duration) reads it.
pub fn format_duration(time: Duration) -> String {
    match truncated(time, Unit::Second).filter(|_| time.subsec_millis() == 0) {
        Some(span) => SpanPrinter::new().spacing(Spacing::None).span_to_string(&span),
        None => format!("{}ms", time.as_millis()),
    }
}

/// The longest unit of a duration in words, and from an hour on also the next one.
pub fn duration_words(time: Duration) -> String {
    let smallest = match time.as_secs() {
        0..60 => Unit::Second,
        60..86_400 => Unit::Minute,
        _ => Unit::Hour,
    };
    let printer = SpanPrinter::new().designator(Designator::Verbose).spacing(Spacing::BetweenUnitsAndDesignators);
    truncated(time, smallest).map_or_else(|| format_age(time), |span| printer.span_to_string(&span))
}

/// A duration in days and shorter units; `None` above about 20 000 years.
fn truncated(time: Duration, smallest: Unit) -> Option<Span> {
    let rounding = SpanRound::new().largest(Unit::Day).smallest(smallest).mode(RoundMode::Trunc).days_are_24_hours();
    Span::try_from(time).ok()?.round(rounding).ok()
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
    fn times_are_in_words() {
        let said = [0, 1, 59, 60, 3599, 3600, 3660, 90_000, 172_800]
            .map(|seconds| duration_words(Duration::from_secs(seconds)));
        assert_eq!(
            said,
            [
                "0 seconds",
                "1 second",
                "59 seconds",
                "1 minute",
                "59 minutes",
                "1 hour",
                "1 hour 1 minute",
                "1 day 1 hour",
                "2 days"
            ]
        );
    }

    #[test]
    fn sizes_are_short() {
        assert_eq!(
            [0, 1023, 1024, 1536, 5 << 20, u64::MAX].map(format_size),
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 MiB", "17179869183.9 GiB"]
        );
    }
}

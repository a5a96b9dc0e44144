//! Human-readable times and durations.

use std::time::{Duration, SystemTime};

use jiff::{SignedDuration, Zoned};
use maud::{Markup, html};

/// The local time of a moment that lies so far in the past; with the day if that is not today.
pub(crate) fn time_of_day(age: Duration) -> String {
    let now = Zoned::now();
    let age = SignedDuration::try_from(age).unwrap_or(SignedDuration::MAX);
    let Ok(then) = now.checked_sub(age) else { return "long ago".to_owned() };
    let format = if then.date() == now.date() { "%H:%M:%S" } else { "%-d %b %H:%M" };
    then.strftime(format).to_string()
}

/// A moment in the local time zone, which its tooltip names. A line may break only between the date and the time.
pub(crate) fn date_and_time(time: SystemTime) -> Markup {
    html! {
        @if let Ok(time) = Zoned::try_from(time) {
            time datetime=(format!("{:.3}", time.timestamp())) title=(time.strftime("%Z, UTC%:z")) {
                span { (time.strftime("%Y-%m-%d")) } " " span { (time.strftime("%H:%M:%S")) }
            }
        }
    }
}

/// The longest unit of a duration, and the next one where it matters.
pub(crate) fn duration_words(time: Duration) -> String {
    let seconds = time.as_secs();
    let unit = |count: u64, name: &str| if count == 1 { format!("1 {name}") } else { format!("{count} {name}s") };
    let two =
        |first: String, rest: u64, name: &str| if rest == 0 { first } else { format!("{first} {}", unit(rest, name)) };
    match seconds {
        0..60 => unit(seconds, "second"),
        60..3600 => unit(seconds / 60, "minute"),
        3600..86_400 => two(unit(seconds / 3600, "hour"), seconds / 60 % 60, "minute"),
        _ => two(unit(seconds / 86_400, "day"), seconds / 3600 % 24, "hour"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}

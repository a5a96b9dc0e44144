//! Human-readable times.

use std::time::{Duration, SystemTime};

use jiff::{SignedDuration, ZonedDateTime};
use maud::{Html, html};

/// The local time of a moment that lies so far in the past; with the day if that is not today.
pub(crate) fn time_of_day(age: Duration) -> String {
    let now = ZonedDateTime::now();
    let age = SignedDuration::try_from(age).unwrap_or(SignedDuration::MAX);
    let Ok(then) = now.checked_sub(age) else { return "long ago".to_owned() };
    let format = if then.date() == now.date() { "%H:%M:%S" } else { "%-d %b %H:%M" };
    then.strftime(format).to_string()
}

/// A moment in the local time zone, which its tooltip names. A line may break only between the date and the time.
pub(crate) fn date_and_time(time: SystemTime) -> Html {
    html! {
        @if let Ok(time) = ZonedDateTime::try_from(time) {
            time datetime=(format!("{:.3}", time.timestamp())) title=(time.strftime("%Z, UTC%:z")) {
                span { (time.strftime("%Y-%m-%d")) } " " span { (time.strftime("%H:%M:%S")) }
            }
        }
    }
}

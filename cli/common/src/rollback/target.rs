//! A past revision or time, as people type it.

use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

use d_engine_client::Revision;
use jiff::civil::{DateTime, Time};
use jiff::{Span, Timestamp, ZonedDateTime};

use crate::units::format_time;

/// The state to return to. Every later change is undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The state after this revision. At revision 0, the store was empty.
    Revision(Revision),
    /// The state at this time, by the leader's clock.
    Time(SystemTime),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => f.write_str(&format_time(*time)),
        }
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(typed: &str) -> Result<Self, String> {
        parse_at(typed, &ZonedDateTime::now())
    }
}

/// Parses a revision, or a time that is not after `now`. A time without an offset is in the time zone of `now`.
fn parse_at(typed: &str, now: &ZonedDateTime) -> Result<Target, String> {
    const EXPECTED: &str =
        "expected a revision, or a time such as '10m ago', 14:30, '2027-01-05 14:30' or 2027-01-05T13:30:00Z";
    let text = typed.trim();
    let local = |time: DateTime| {
        if now.time_zone().is_unknown() {
            return Err("the local time zone is unknown: correct TZ, or add the offset from UTC, such as +01:00".into());
        }
        let zoned = now.time_zone().to_ambiguous_zoned_datetime(time).unambiguous();
        zoned.map_err(|_| format!("the clocks were changed around {time}: add the offset from UTC, such as +01:00"))
    };
    // The parser of spans would read 14:30:00 as an age, and 1,000ms as one millisecond. Those of local times would
    // ignore an offset or a time zone.
    let time = if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map(|revision| Target::Revision(Revision(revision))).map_err(|_| EXPECTED.to_owned());
    } else if let Ok(time) = text.parse::<Timestamp>() {
        time
    } else if let Ok(time) = text.parse::<ZonedDateTime>() {
        time.timestamp()
    } else if let Some(span) = text.to_lowercase().parse::<Span>().ok().filter(|_| !text.contains(['+', ':', ','])) {
        now.checked_sub(span.abs()).map_err(|error| error.to_string())?.timestamp()
    } else if let Some(time) = text.parse::<DateTime>().ok().filter(|_| !text.contains('[')) {
        local(time)?.timestamp()
    } else if let Some(time) = text.parse::<Time>().ok().filter(|_| !text.contains(['+', '-', '['])) {
        local(now.date().to_datetime(time))?.timestamp()
    } else {
        return Err(EXPECTED.to_owned());
    };
    match time > now.timestamp() {
        true => Err(format!("{time} is in the future: it is now {:.0}", now.timestamp())),
        false => SystemTime::try_from(time).map(Target::Time).map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    fn parse(typed: &str) -> Result<Target, String> {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        parse_at(typed, &"2027-01-05T15:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(berlin))
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        assert_eq!(parse(" 1430\r"), Ok(Target::Revision(Revision(1430))));
        for (typed, expected) in [
            ("10m ago", "2027-01-05T14:50:00Z"),
            ("10m", "2027-01-05T14:50:00Z"),
            ("1 Day 2 hours ago", "2027-01-04T13:00:00Z"),
            ("14:30:00", "2027-01-05T13:30:00Z"),
            ("14:30", "2027-01-05T13:30:00Z"),
            ("2027-01-05", "2027-01-04T23:00:00Z"),
            ("2026-07-01 14:30", "2026-07-01T12:30:00Z"),
            ("2027-01-05T13:30:00.123Z", "2027-01-05T13:30:00.123Z"),
            ("2027-01-05 08:30:00-05:00", "2027-01-05T13:30:00Z"),
        ] {
            assert_eq!(
                parse(typed),
                Ok(Target::Time(expected.parse::<Timestamp>().unwrap().try_into().unwrap())),
                "{typed}"
            );
        }
    }

    #[test]
    fn a_local_time_needs_a_known_time_zone() {
        let now = "2027-01-05T15:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(TimeZone::unknown());
        assert!(parse_at("14:30", &now).unwrap_err().contains("time zone is unknown"));
        assert_eq!(parse_at("10m ago", &now), parse("10m ago"));
    }

    #[test]
    fn unclear_and_future_times_are_rejected() {
        for typed in [
            "",
            "-1",
            "+10m",
            "16:30",
            "14:30+05:00",
            "2026-10-25 02:30",
            "2027-01-05 14:30[No/Where]",
            "1,000ms",
            "soon",
        ] {
            assert!(parse(typed).is_err(), "{typed}: {:?}", parse(typed));
        }
    }
}

//! The point in time at which keys are shown: now, or a past revision that the user has chosen.

use std::time::SystemTime;

use d_engine_cli_common::review::Scope;
use d_engine_cli_common::rollback::{Rollback, Target};
use d_engine_client::{Client, Revision};
use d_engine_common::text::{parse_duration, trim};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use maud::{Markup, html};

use crate::clock::date_and_time;
use crate::failure::Failure;

/// The suggestions in the form.
const PRESETS: [&str; 3] = ["5m ago", "1h ago", "1d ago"];

/// The current state, or a past revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PointInTime {
    Now,
    Past {
        revision: Revision,
        /// The time that the user asked for.
        time: Option<SystemTime>,
    },
}

impl PointInTime {
    /// Finds the point in time that a URL names: by a revision, or by the text `at` that the user typed. Both may be
    /// empty. Only the history of the keys in `scope` can turn a time into a revision.
    pub(super) async fn find(client: &Client, scope: Scope, at: &str, revision: Option<u64>) -> Result<Self, Failure> {
        let (revision, time) = match revision.filter(|revision| *revision > 0) {
            Some(revision) => (Revision(revision), None),
            None if trim(at).is_empty() => return Ok(Self::Now),
            None => match parse(at)? {
                Target::Revision(revision) => (revision, None),
                target @ Target::Time(time) => (Rollback::plan(client, scope, target).await?.to, Some(time)),
            },
        };
        // A read would take revision 0 for the current one.
        if revision == Revision(0) {
            return Err(Failure::Request("the store had no keys at that point".to_owned()));
        }
        Ok(Self::Past { revision, time })
    }

    pub(super) fn revision(&self) -> Revision {
        match self {
            Self::Now => Revision(0),
            Self::Past { revision, .. } => *revision,
        }
    }

    /// The revision as a parameter of a URL; empty for the present.
    pub(super) fn parameter(&self) -> String {
        if *self == Self::Now { String::new() } else { self.revision().to_string() }
    }

    /// A banner that tells the user that the page shows a past state.
    pub(super) fn banner(&self, now: &str) -> Markup {
        html! {
            @if let Self::Past { revision, time } = self {
                p.notice.past {
                    "Showing the state at "
                    @match time {
                        Some(time) => { (date_and_time(*time)) " (revision " (revision) "). " },
                        None => { "revision " (revision) ". " },
                    }
                    a href=(now) { "Back to the current state" }
                }
            }
        }
    }
}

/// Reads a revision, an age, or a time, which is local unless it has an offset.
fn parse(text: &str) -> Result<Target, Failure> {
    let text = trim(text);
    let ago = || SystemTime::now().checked_sub(parse_duration(text.trim_end_matches("ago")).ok()?);
    let local = || TimeZone::system().to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let time = || ago().or_else(|| text.parse::<Timestamp>().ok().or_else(local).map(SystemTime::from));
    let revision = text.parse().ok().map(|revision| Target::Revision(Revision(revision)));
    revision.or_else(|| time().map(Target::Time)).ok_or_else(|| {
        Failure::Request("enter a revision, an age such as 5m ago, or a time such as 2027-01-05 14:30".to_owned())
    })
}

/// A form for choosing another point in time. `fields` are the other parameters of the page.
pub(super) fn time_form(page: &str, fields: &[(&str, &str)]) -> Markup {
    html! {
        form.moment action=(page) {
            @for (name, value) in fields { @if !value.is_empty() { input type="hidden" name=(name) value=(value); } }
            label for="at" { "View as of" }
            input #at name="at" list="usual" size="14" placeholder="Time or revision" required autocomplete="off";
            datalist #usual { @for value in PRESETS { option value=(value) {} } }
            button { "Show" }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_point_in_time_is_a_revision_an_age_or_a_time() {
        assert_eq!(parse(" 42 ").unwrap(), Target::Revision(Revision(42)));
        let time = Target::Time(SystemTime::UNIX_EPOCH + Duration::from_secs(60));
        assert_eq!(parse("1970-01-01T01:01+01:00").unwrap(), time);
        for text in ["5m", "1h ago", "2027-01-05 14:30", "2027-01-05"] {
            assert!(matches!(parse(text), Ok(Target::Time(_))), "{text}");
        }
        assert!(parse("soon").is_err());
    }
}

//! The point in time at which keys are shown: now, or a past revision that the user has chosen.

use std::time::Duration;

use d_engine_client::Revision;
use d_engine_common::text::{parse_duration, trim};
use maud::{Markup, html};

use crate::clock::{duration_words, time_of_day};
use crate::failure::Failure;
use crate::revisions::Times;

/// The suggestions in the form.
const PRESETS: [(&str, &str); 3] = [("1m", "1 minute ago"), ("5m", "5 minutes ago"), ("1h", "1 hour ago")];

/// The current state, or a past revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PointInTime {
    Now,
    Past {
        revision: Revision,
        /// The description for the user: `1 hour ago, at 14:03:20`.
        text: String,
    },
}

impl PointInTime {
    /// Finds the point in time that a URL names: by `ago`, such as `1h`, or by a revision. Both may be empty.
    pub(super) fn find(ago: &str, revision: Option<u64>, times: &Times) -> Result<Self, Failure> {
        let ago = trim(ago).trim_end_matches("ago");
        if let Some(revision) = revision.filter(|revision| *revision > 0).map(Revision) {
            return Ok(Self::Past { revision, text: format!("at revision {revision}") });
        }
        if ago.is_empty() {
            return Ok(Self::Now);
        }
        let age = parse_duration(ago).map_err(|error| Failure::Request(error.to_string()))?;
        match (times.revision_before(age), times.reach()) {
            (Some(revision), _) => {
                Ok(Self::Past { revision, text: format!("{} ago, at {}", duration_words(age), time_of_day(age)) })
            }
            (None, Some(reach)) => Err(Failure::Request(too_old(reach))),
            (None, None) => Err(Failure::Request(
                "no member reports when revisions were written. Check that the members are reachable".to_owned(),
            )),
        }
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
            @if let Self::Past { revision, text } = self {
                p.notice.past { "Showing the state " (text)
                    @if !text.contains("revision") { " (revision " (revision) ")" } ". "
                    a href=(now) { "Back to the current state" } }
            }
        }
    }
}

fn too_old(reach: Duration) -> String {
    format!(
        "the history goes back only {}, to {}. Its retention is set by raft.state_machine.history.retention_ms, and \
         members know the times of revisions only since they started",
        duration_words(reach),
        time_of_day(reach)
    )
}

/// A form for choosing another point in time. `fields` are the other parameters of the page.
pub(super) fn time_form(page: &str, fields: &[(&str, &str)]) -> Markup {
    html! {
        form.moment action=(page) {
            @for (name, value) in fields { @if !value.is_empty() { input type="hidden" name=(name) value=(value); } }
            label for="ago" { "View as of" }
            input #ago name="ago" list="usual" size="5" placeholder="5m" required autocomplete="off";
            datalist #usual { @for (value, text) in PRESETS { option value=(value) { (text) } } }
            span.hint { "ago" }
            button { "Show" }
        }
    }
}

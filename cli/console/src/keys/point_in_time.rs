//! The point in time at which keys are shown: now, or a past revision that the user has chosen.

use std::time::SystemTime;

use d_engine_cli_common::review::Scope;
use d_engine_cli_common::rollback::{Rollback, Target, check_gaps};
use d_engine_client::{Client, HistoryPage, KeyRange, Revision};
use maud::{Html, html};

use super::history::{before, kept_extent};
use crate::clock::date_and_time;
use crate::failure::Failure;

/// The suggestions in the form, as far as the history reaches them.
const PRESETS: [&str; 3] = ["5m ago", "1h ago", "1d ago"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PointInTime {
    Now,
    Past { revision: Revision, time: Option<SystemTime> },
}

impl PointInTime {
    /// Finds the point in time that a URL names: by a revision, or by the text `at` that the user typed. Both may be
    /// empty. Only the history of the keys in `scope` can turn a time into a revision.
    pub(super) async fn find(client: &Client, scope: Scope, at: &str, revision: Option<u64>) -> Result<Self, Failure> {
        let (revision, time) = match revision.filter(|revision| *revision > 0) {
            Some(revision) => (Revision(revision), None),
            None if at.trim().is_empty() => return Ok(Self::Now),
            None => match at.parse().map_err(Failure::Request)? {
                Target::Revision(revision) => (revision, None),
                Target::Time(time) => (revision_at(client, scope, time).await?, Some(time)),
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

    pub(super) fn banner(&self, now: &str) -> Html {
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

/// The last revision at which the keys were as at `time`. Of all such revisions, it is the last to be compacted.
async fn revision_at(client: &Client, scope: Scope, time: SystemTime) -> Result<Revision, Failure> {
    let history = client.history_range(scope.range());
    let Rollback { to, plan, .. } = Rollback::plan(client, scope, Target::Time(time)).await?;
    let mut last = plan.revision;
    let mut pages = history.after_revision(to).revision(last).pages();
    while let Some(page) = pages.next().await? {
        // A change that has just left the history may have been the first after that time.
        if page.begin.revision > to {
            return Ok(to);
        }
        last = page.changes.last().map_or(last, before);
    }
    Ok(last)
}

/// Whether the history has the state at the time that `text` names.
fn reaches(history: &HistoryPage, text: &str) -> bool {
    let Ok(target @ Target::Time(time)) = text.parse() else { return false };
    history.begin.time.is_some_and(|begin| begin <= time) && check_gaps(target, &history.gaps).is_ok()
}

/// A form for choosing another point in time for these keys. `fields` are the other parameters of the page.
pub(super) async fn time_form(client: &Client, keys: KeyRange, page: &str, fields: &[(&str, &str)]) -> Html {
    let history = kept_extent(client, keys).await;
    let presets = PRESETS.into_iter().filter(|text| history.as_ref().is_some_and(|history| reaches(history, text)));
    let placeholder = if history.is_some() { "Time or revision" } else { "Revision" };
    html! {
        form.moment action=(page) {
            @for (name, value) in fields { @if !value.is_empty() { input type="hidden" name=(name) value=(value); } }
            label for="at" { "View as of" }
            input #at name="at" list="usual" size="14" placeholder=(placeholder) required autocomplete="off";
            datalist #usual { @for value in presets { option value=(value) {} } }
            button { "Show" }
        }
    }
}

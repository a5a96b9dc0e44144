//! Shows a plan for review, and explains why a reviewed plan was not written.

use std::time::Duration;

use clap::{Args, value_parser};
use d_engine_cli_common::kv_file::{escape_key, format};
use d_engine_cli_common::review::{Action, Difference, Plan, ReviewError};
use d_engine_client::Revision;
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use super::confirm;
use crate::args::{OutputFormat, trimmed};
use crate::failure::Failure;
use crate::output::{self, KeyJson};

/// The unchanged lines that a diff shows around a change in a multi-line value.
const CONTEXT_LINES: usize = 2;
/// After this time, the diff of one value is no longer minimal.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(super) struct ReviewArgs {
    /// Print the changes as a diff, with the revision of the comparison, and write nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Write nothing and exit with 3 if the keys have changed since this revision, which a dry run printed
    #[arg(long, value_name = "REVISION", conflicts_with = "dry_run")]
    #[arg(value_parser = trimmed(value_parser!(u64)))]
    if_unchanged_since: Option<u64>,
    /// On a terminal, do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

impl ReviewArgs {
    pub(super) fn reviewed(&self) -> Option<Revision> {
        self.if_unchanged_since.map(Revision)
    }

    /// Whether a person is there who has not yet agreed to the changes.
    pub(super) fn may_ask(&self) -> bool {
        !self.yes && self.if_unchanged_since.is_none() && confirm::is_interactive()
    }
}

impl From<ReviewError> for Failure {
    fn from(error: ReviewError) -> Self {
        let explain = |remedy: &str| format!("{error}. Outcome: not applied. {remedy}");
        match error {
            ReviewError::Call(error) => error.into(),
            ReviewError::Changed(_) | ReviewError::Conflict => {
                Self::ConditionFailed(explain("Review the changes again with --dry-run"))
            }
            ReviewError::Overlapped { .. } | ReviewError::Unconfirmed { .. } => {
                Self::Partial(format!("{error}. Outcome: applied. To see what differs now, use --dry-run"))
            }
            ReviewError::LostRevision { .. } => Self::Stopped(explain("Review the changes again with --dry-run")),
            ReviewError::HistoryTooShort { .. } => Self::Stopped(explain(
                "Review the changes again with --dry-run. For a review to outlast compaction, run `d-engine history \
                 keep` for the prefix",
            )),
            ReviewError::FutureRevision { .. } => Self::Usage(explain("Check the revision and --endpoints")),
            ReviewError::ValueTooLarge { .. } => Self::Usage(explain("Write that key with `kv put`")),
        }
    }
}

/// The numbers of keys to create, update and delete.
pub(super) fn counts(plan: &Plan) -> [usize; 3] {
    [Action::Create, Action::Update, Action::Delete].map(|action| plan.count(action))
}

pub(super) fn changes_json(plan: &Plan) -> Value {
    let changes = plan.differences.iter().map(|(key, difference)| {
        let mut change = json!(KeyJson::of(key));
        change["action"] = json!(match difference.action() {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
        });
        change
    });
    changes.collect()
}

/// Prints the diff: on standard error if standard output is for JSON.
pub(super) fn print_diff(plan: &Plan, format: OutputFormat) -> Result<(), Failure> {
    for (key, difference) in &plan.differences {
        match format {
            OutputFormat::Table => output::bytes(diff(key, difference).as_bytes())?,
            OutputFormat::Json => output::message(diff(key, difference).trim_end()),
        }
    }
    Ok(())
}

/// The lines of the export format that go (`-`) and come (`+`).
fn diff(key: &[u8], difference: &Difference) -> String {
    let before = difference.before.as_ref().map(|kv| format::entry(key, &kv.value)).unwrap_or_default();
    let after = difference.after.as_ref().map(|value| format::entry(key, value)).unwrap_or_default();
    let after = after + &difference.ttl.map(format::ttl).unwrap_or_default();
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&before[..], &after[..]);
    let mut text = String::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        // A hunk from the middle of a value still names its key.
        if let Some(line) = group.first().map(|operation| operation.old_range().start).filter(|line| *line > 0) {
            text += &format!("  {} = (from line {line})\n", escape_key(key));
        }
        for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
            text += match change.tag() {
                ChangeTag::Delete => "- ",
                ChangeTag::Insert => "+ ",
                ChangeTag::Equal => "  ",
            };
            text += change.value();
        }
    }
    text
}

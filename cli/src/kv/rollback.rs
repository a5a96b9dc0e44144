//! `d-engine kv rollback`: shows how keys differ from an earlier state, and writes that state again.

use clap::Args;
use d_engine_cli_common::rollback::{Rollback, RollbackError, Target};
use d_engine_cli_common::units;
use serde_json::json;

use super::review::{self, ReviewArgs};
use super::{batch, confirm};
use crate::args::{ClientArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, KeyJson};

pub(super) const ABOUT: &str = "\
Roll a key or a prefix back to a revision or a time; exits with 3 if it has changed since the review

The command prints the difference, asks on a terminal, and writes the old values as a new change. It also deletes keys \
that were created since. It skips and names keys that have had a lease or a TTL since then.

It writes nothing if the history does not reach back that far, or if a key changes after the difference was computed. \
A time needs a history rule: see `d-engine history keep`.";

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// Key to roll back; the prefix with --prefix
    key: String,
    /// Roll back all keys with the prefix KEY
    #[arg(long)]
    prefix: bool,
    /// Revision or time to return to, such as 42, '10m ago', 14:30, '2027-01-05 14:30' (local) or 2027-01-05T13:30:00Z
    #[arg(long, value_name = "REVISION|TIME")]
    to: Target,
    /// Use several transactions for more than 64 keys or 1 MiB; other clients can see the rollback half done
    #[arg(long)]
    allow_split: bool,
    #[command(flatten)]
    review: ReviewArgs,
}

impl From<RollbackError> for Failure {
    fn from(error: RollbackError) -> Self {
        let explain = |remedy: &str| format!("{error}. Outcome: not applied. {remedy}");
        match error {
            RollbackError::Review(error) => error.into(),
            RollbackError::HistoryTooShort { .. } => Self::Stopped(explain(
                "Choose a revision that the history reaches, or import the keys from `kv export --from-backup`. If a \
                 key below the prefix was erased, the other keys and prefixes still reach further back on their own",
            )),
            RollbackError::Lost { gap, .. } => {
                Self::Stopped(explain(&format!("For the state of the backup, pass --to {}", gap.after_revision)))
            }
            RollbackError::FutureChange(_) => {
                Self::Stopped(explain("Pass a revision as --to; `kv get --history` shows the revisions"))
            }
            RollbackError::TooLarge { .. } => Self::Usage(explain(
                "Choose a longer prefix, or pass --allow-split if other clients may see the rollback half done",
            )),
        }
    }
}

pub(super) async fn run(command: RollbackArgs, args: &ClientArgs) -> Result<(), Failure> {
    let RollbackArgs { key, prefix, to, allow_split, review } = command;
    let scope = super::scope(&key, prefix, args)?;
    if review.reviewed().is_some() && matches!(to, Target::Time(_)) {
        let problem = "a time such as '10m ago' may no longer mean what was reviewed. With --if-unchanged-since, pass \
                       the revision that the dry run printed as --to";
        return Err(Failure::Usage(problem.to_owned()));
    }
    let client = args.client()?;
    let rollback = Rollback::plan(&client, scope.clone(), to).await?;
    let Rollback { to, plan, skipped } = &rollback;
    if plan.differences.is_empty() && super::is_unknown(&client, &scope).await? {
        return Err(super::not_found(&scope, args));
    }
    if !review.dry_run && !allow_split {
        rollback.check_size()?;
    }
    let asks = review.may_ask() && !review.dry_run && !plan.differences.is_empty();
    if args.output == OutputFormat::Table || asks {
        review::print_diff(plan, args.output)?;
    }
    for key in skipped {
        output::message(&format!(
            "d-engine: skipped key {}: it has or had a lease or a TTL",
            args.encoding.encode(key)
        ));
    }
    if asks {
        confirm::ask(&format!("Roll back {} to revision {to}?", units::keys(plan.differences.len() as u64))).await?;
    }

    let [created, updated, deleted] = review::counts(plan);
    let (revision, summary) = if review.dry_run {
        (Some(plan.revision), format!("dry run: {created} to create, {updated} to update, {deleted} to delete"))
    } else {
        let changes = plan.reviewed_changes(&client, review.reviewed().unwrap_or(plan.revision)).await?;
        let written = batch::apply(&client, &changes, &format!("To finish, roll back again with --to {to}")).await?;
        if let Some(written) = written {
            plan.confirm(&client, written).await?;
        }
        let counts = format!("{created} created, {updated} updated, {deleted} deleted");
        let summary = written.map(|written| format!("rolled back to revision {to}: {counts} at revision {written}"));
        (written, summary.unwrap_or_else(|| format!("nothing to roll back to revision {to}")))
    };
    let json = json!({
        "dry_run": review.dry_run, "to": to.get(), "revision": revision.map(|revision| revision.get()),
        "created": created, "updated": updated, "deleted": deleted, "changes": review::changes_json(plan),
        "skipped": skipped.iter().map(|key| KeyJson::of(key)).collect::<Vec<_>>(),
    });
    let printed = args.output.print(&json, &summary);
    if review.dry_run && args.output == OutputFormat::Table && !plan.differences.is_empty() {
        let split = if plan.is_one_transaction() { "" } else { " --allow-split" };
        output::message(&format!(
            "to apply exactly this, pass --to {to} --if-unchanged-since {}{split}",
            plan.revision
        ));
    }
    if review.dry_run { printed } else { printed.map_err(Failure::after_write) }
}

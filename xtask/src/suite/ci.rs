//! Runs the stages that are due in continuous integration.
//!
//! The changed files decide which stages run, not the time that is left. The time limit is only a net for a slow machine:
//! the stages run in the order of their importance, and one that may be left out is terminated when the time is up. It stays
//! due, and what it has compiled until then shortens its next run.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::passes::LastPass;
use super::report::Outcome;
use super::stages::{Set, Stage};
use super::{Options, has_no_build, schedule};
use crate::checkout::Checkout;

/// The time limit, unless `LIMIT_MINUTES` sets another.
const LIMIT_MINUTES_DEFAULT: u16 = 90;
/// What is left of the limit when the time is up.
const SPARE: Duration = Duration::from_mins(10);

pub fn run(x: &Checkout, stages: &[&'static Stage], options: &Options) -> Result<Vec<Outcome>> {
    let minutes = x.setting("LIMIT_MINUTES").map_or(Ok(LIMIT_MINUTES_DEFAULT), |minutes| minutes.trim().parse());
    let limit = Duration::from_mins(minutes.context("LIMIT_MINUTES must be a number of minutes")?.into());
    let end = Instant::now() + limit.saturating_sub(SPARE + Duration::from_secs(options.elapsed_seconds.into()));

    let mut outcomes = Vec::new();
    for &stage in stages {
        let pass = LastPass::of(x, stage);
        let end = matches!(stage.set, Set::OnChange(_)).then_some(end);
        if has_no_build(&outcomes) {
            break;
        } else if pass.had_these_inputs() {
            outcomes.push(Outcome::left_out(stage.name, "its inputs have not changed since it passed"));
        } else if end.is_some_and(|end| Instant::now() >= end) {
            outcomes.push(Outcome::left_out(stage.name, "the time was up, so it stays due"));
        } else {
            for outcome in schedule(x, vec![stage], end, options.verbose)? {
                pass.record(x, &outcome)?;
                outcomes.push(outcome);
            }
        }
    }
    Ok(outcomes)
}

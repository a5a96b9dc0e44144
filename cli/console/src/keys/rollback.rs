//! Compares a folder with its state at a revision, and rolls it back to that state.

use axum::extract::{Form, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use d_engine_cli_common::review::{Action, ReviewError, Scope};
use d_engine_cli_common::rollback::{Rollback, RollbackError, Target};
use d_engine_client::Revision;
use maud::{Html, html};
use serde::Deserialize;

use super::listing::path;
use super::notation::ViewOptions;
use super::value::transition;
use super::write::{confirmation, parse_key, writable_key};
use crate::app::App;
use crate::failure::{Failure, notice};
use crate::page::{count, counted, key_link, link, sentence};

/// Keys that are listed. One transaction holds fewer, so the user sees every key that the console writes.
const LISTED_MAX: usize = 100;

#[derive(Debug, Deserialize)]
pub(super) struct Params {
    prefix: String,
    to: u64,
    /// The revision at which the differences were shown.
    #[serde(default)]
    revision: u64,
}

pub(super) async fn confirm(State(app): State<App>, Query(params): Query<Params>) -> Result<Response, Failure> {
    confirm_page(&app, &params, None).await
}

pub(super) async fn roll_back(State(app): State<App>, Form(params): Form<Params>) -> Result<Response, Failure> {
    let rollback = plan(&app, writable_key(&app, &params.prefix)?, params.to).await?;
    // A key that was shown may have got a lease since, and would then not be rolled back.
    if rollback.plan.differences.is_empty() && !rollback.skipped.is_empty() {
        return confirm_page(&app, &params, None).await;
    }
    // Without a difference, the same form may have been sent twice, and its first rollback is no conflict.
    let applied = match rollback.plan.differences.is_empty() {
        true => Ok(None),
        false => rollback.apply(&app.client, Revision(params.revision)).await,
    };
    match applied {
        Ok(revision) => {
            let written = revision.unwrap_or_default().to_string();
            let history = link("keys-history", &[("prefix", &params.prefix), ("written", &written)]);
            Ok(Redirect::to(&history).into_response())
        }
        Err(RollbackError::Review(error @ (ReviewError::Overlapped { .. } | ReviewError::Unconfirmed { .. }))) => {
            confirm_page(&app, &params, Some(&sentence(&error.to_string()))).await
        }
        Err(RollbackError::Review(
            error @ (ReviewError::Changed(_)
            | ReviewError::Conflict
            | ReviewError::LostRevision { .. }
            | ReviewError::HistoryTooShort { .. }),
        )) => {
            let problem = format!("{} Nothing was written: check the changes again.", sentence(&error.to_string()));
            confirm_page(&app, &params, Some(&problem)).await
        }
        Err(error) => Err(error.into()),
    }
}

async fn plan(app: &App, prefix: Vec<u8>, to: u64) -> Result<Rollback, RollbackError> {
    Rollback::plan(&app.client, Scope::Prefix(prefix.into()), Target::Revision(Revision(to))).await
}

async fn confirm_page(app: &App, params: &Params, problem: Option<&str>) -> Result<Response, Failure> {
    let prefix = parse_key(&params.prefix)?;
    let rollback = plan(app, prefix.clone(), params.to).await?;
    let keys = rollback.plan.differences.len() as u64;
    let title = match app.writable && keys > 0 {
        true => format!("Roll back to revision {}?", rollback.to),
        false => format!("Comparison with revision {}", rollback.to),
    };
    let body = html! {
        h1 { (title) }
        p.path { (path(&prefix, false)) }
        @if let Some(problem) = problem { (notice(problem)) }
        @if keys == 0 {
            p.empty { "A rollback would change no key." }
        } @else {
            p { "A rollback would write " (counted(keys, "key")) ":" }
            (differences(app, &rollback))
        }
        @if !rollback.skipped.is_empty() {
            div #skipped .notice.attention {
                p { "These keys differ, but stay as they are, because they have or had a lease or a TTL:" }
                ul.names {
                    @for key in rollback.skipped.iter().take(LISTED_MAX) { li { (key_link(key)) } }
                    (more(rollback.skipped.len()))
                }
            }
        }
        @if let Err(error) = rollback.check_size() {
            p.notice.attention {
                (sentence(&error.to_string())) " Use " code { "d-engine kv rollback" } ", which can write several."
            }
        } @else if app.writable && keys > 0 {
            form.actions action="keys-rollback" method="post" {
                input type="hidden" name="prefix" value=(params.prefix);
                input type="hidden" name="to" value=(rollback.to);
                input type="hidden" name="revision" value=(rollback.plan.revision);
                button.main { "Roll back " (counted(keys, "key")) }
                a.button href=(link("keys-history", &[("prefix", &params.prefix)])) { "Cancel" }
            }
        }
    };
    Ok(confirmation(app, &title, problem.is_some(), &body))
}

fn differences(app: &App, rollback: &Rollback) -> Html {
    let types = &app.message_types;
    html! {
        ol.versions {
            @for (key, difference) in rollback.plan.differences.iter().take(LISTED_MAX) {
                @let before = difference.before.as_ref().map(|kv| &kv.value[..]);
                li {
                    div.when { strong {
                        @match difference.action() {
                            Action::Create => "Create",
                            Action::Update => "Update",
                            Action::Delete => "Delete",
                        }
                    } }
                    div {
                        p.key { (key_link(key)) }
                        (transition(before, difference.after.as_deref(), &ViewOptions::of_key(key, types), types))
                    }
                }
            }
            (more(rollback.plan.differences.len()))
        }
    }
}

fn more(keys: usize) -> Html {
    html! { @if keys > LISTED_MAX { li.hint { "and " (count((keys - LISTED_MAX) as u64)) " more" } } }
}

//! Scheduled jobs, each with its last run.

use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use d_engine_client::RunRecord;
use maud::{Html, html};
use serde::Deserialize;

use crate::app::App;
use crate::clock::date_and_time;
use crate::failure::Failure;
use crate::live::Live;
use crate::page::{Section, columns, key_bytes, layout, link, name};

const SHOWN_MAX: usize = 500;
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn routes() -> Router<App> {
    Router::new().route("/jobs", get(page)).route("/jobs-live", get(live))
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Params {
    prefix: String,
    namespace: String,
}

async fn page(State(app): State<App>, Query(params): Query<Params>) -> Response {
    let jobs = list(&app, &params).await;
    let body = html! {
        h1 { "Scheduled jobs" }
        div.actions {
            form.find action="jobs" role="search" {
                input #prefix type="search" name="prefix" value=(params.prefix) placeholder="Prefix of job names"
                    aria-label="Prefix of job names" autocomplete="off" accesskey="f";
                input #namespace type="search" name="namespace" value=(params.namespace) placeholder="Namespace"
                    aria-label="Namespace of the clients" autocomplete="off";
                button { "Search" }
            }
        }
        (jobs)
    };
    let live = link("jobs-live", &[("prefix", &params.prefix), ("namespace", &params.namespace)]);
    layout(&app, "Jobs", Section::Jobs, Some(&live), &body).into_response()
}

async fn live(State(app): State<App>, Query(params): Query<Params>) -> Response {
    app.streams.serve(Updates { app: app.clone(), params })
}

struct Updates {
    app: App,
    params: Params,
}

impl Live for Updates {
    async fn next(&mut self) -> Option<Html> {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        Some(list(&self.app, &self.params).await)
    }
}

async fn list(app: &App, params: &Params) -> Html {
    let prefix = String::from_utf8_lossy(&key_bytes(params.prefix.trim())).into_owned();
    let found = app.client.namespace(key_bytes(&params.namespace)).jobs(&prefix).await;
    html! {
        section #jobs {
            @match found {
                Ok(jobs) if jobs.is_empty() => { p.empty { "No job found. If its clients use a namespace, enter it above." } }
                Ok(jobs) => {
                    table.locks {
                        (columns(&["Name", "Scheduled", "Result", "Started", "Ended", "Holder"]))
                        tbody { @for (job, last) in jobs.iter().take(SHOWN_MAX) { (row(job, last)) } }
                    }
                    @if jobs.len() > SHOWN_MAX { p.hint { "Only the first " (SHOWN_MAX) " jobs are shown. Search for a prefix." } }
                }
                Err(error) => {
                    @if error.is_permission_denied() { p { "Enter a prefix or a namespace that you have permission to read." } }
                    (Failure::from(error).notice())
                }
            }
        }
    }
}

fn row(job: &str, last: &RunRecord) -> Html {
    html! {
        tr {
            th scope="row" { (name(job.as_bytes())) }
            td data-name="Scheduled" { (date_and_time(last.scheduled)) }
            td.wraps data-name="Result" {
                (last.status.name())
                @if last.attempt > 1 { " (attempt " (last.attempt) ")" }
                @if !last.error.is_empty() { small { (last.error) } }
                @if let Some((time, reason)) = last.missed.last_key_value() {
                    small { "missed " (date_and_time(*time)) ": " (reason.name()) }
                }
            }
            td data-name="Started" { (date_and_time(last.started)) }
            td data-name="Ended" { @if let Some(ended) = last.ended { (date_and_time(ended)) } }
            td.wraps data-name="Holder" { (last.holder) small { "token " (last.token.to_string()) } }
        }
    }
}

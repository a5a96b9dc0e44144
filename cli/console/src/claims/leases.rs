//! Leases, with their keys and their holders.
//!
//! The store does not record which client renews a lease. A client describes itself in the value of its key in a lock
//! or an election, so that value is shown as the holder.

use std::collections::BTreeMap;

use axum::extract::{Query, State};
use axum::response::Response;
use d_engine_cli_common::units::{duration_words, format_duration};
use d_engine_client::{Bytes, Client, ErrorKind, LeaseId, LockStatus, Revision};
use futures_util::future::join_all;
use maud::{Html, html};
use serde::Deserialize;

use super::scanner::{LeaseKeys, LeaseScanner, lock_names, queue, with_keys};
use super::{UPDATE_INTERVAL, lock_name_in};
use crate::app::App;
use crate::failure::Failure;
use crate::live::Live;
use crate::page::{Section, columns, count, counted, key_link, key_text, layout, link, name, preview};

const ROWS_MAX: usize = 100;
/// Keys that are shown in a row of the list, and on the page of one lease.
const ROW_KEYS_MAX: usize = 3;
const KEYS_MAX: usize = 1000;
/// Locks whose queues are read for one page.
const LOCKS_MAX: usize = 200;

#[derive(Debug, Deserialize)]
pub(super) struct Params {
    /// The last lease of the page before.
    #[serde(default)]
    after: u64,
    #[serde(default)]
    id: u64,
}

pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Result<Html, Failure> {
    let list = list(&app, &mut LeaseScanner::default(), LeaseId(params.after)).await?;
    let live = link("leases-live", &[("after", &params.after.to_string())]);
    let body = html! {
        h1 { "Leases" }
        p.facts { "A lease expires unless it is renewed within its TTL. Its keys are then deleted." }
        section #leases { (list) }
    };
    Ok(layout(&app, "Leases", Section::Leases, Some(&live), &body))
}

pub(super) async fn live(State(app): State<App>, Query(params): Query<Params>) -> Response {
    app.streams.serve(LiveList { app: app.clone(), scanner: LeaseScanner::default(), after: LeaseId(params.after) })
}

struct LiveList {
    app: App,
    scanner: LeaseScanner,
    after: LeaseId,
}

impl Live for LiveList {
    async fn next(&mut self) -> Option<Html> {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        let list = list(&self.app, &mut self.scanner, self.after).await;
        Some(html! { section #leases { (list.unwrap_or_else(|failure| failure.notice())) } })
    }
}

async fn list(app: &App, scanner: &mut LeaseScanner, after: LeaseId) -> Result<Html, Failure> {
    let page = scanner.leases(app, after, ROWS_MAX).await?;
    let times: Vec<_> =
        page.found.iter().map(|leased| app.client.lease_time_to_live(leased.lease).into_future()).collect();
    let (times, queues) = tokio::join!(join_all(times), queues_of(&app.client, &page.found));
    Ok(html! {
        @if scanner.is_limited() {
            p.notice {
                "Only the leases of keys that you have permission to read are listed."
                @if page.is_truncated { " There are too many such keys to search them all." }
            }
        }
        @if page.found.is_empty() {
            p.empty { "No leases found. Keys that have a TTL of their own are not listed here." }
        } @else {
            table.leases {
                (columns(&["Lease", "Holder", "Keys", "TTL", "Expires in"]))
                tbody { @for (leased, time) in page.found.iter().zip(&times) { tr {
                    th scope="row" { a href=(link("lease", &[("id", &leased.lease.to_string())])) { (leased.lease) } }
                    td.wraps data-name="Holder" { (holder(leased, &queues)) }
                    td.wraps data-name="Keys" { (keys(leased)) }
                    td data-name="TTL" { @if let Ok(time) = time { (format_duration(time.ttl)) } }
                    td data-name="Expires in" { @if let Ok(time) = time { (duration_words(time.remaining)) } }
                } } }
            }
        }
        @if let Some(last) = page.found.last().filter(|_| page.more) {
            p { a.button href=(link("leases", &[("after", &last.lease.to_string())])) rel="next" { "Next" } }
        }
    })
}

pub(super) async fn lease(State(app): State<App>, Query(params): Query<Params>) -> Result<Html, Failure> {
    let (title, live) = (format!("Lease {}", params.id), link("lease-live", &[("id", &params.id.to_string())]));
    let lease = show(&app, LeaseId(params.id)).await?;
    Ok(layout(&app, &title, Section::Leases, Some(&live), &html! { h1 { (title) } section #lease { (lease) } }))
}

pub(super) async fn lease_live(State(app): State<App>, Query(params): Query<Params>) -> Response {
    app.streams.serve(LiveLease { app: app.clone(), id: LeaseId(params.id) })
}

struct LiveLease {
    app: App,
    id: LeaseId,
}

impl Live for LiveLease {
    async fn next(&mut self) -> Option<Html> {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        let content = match show(&self.app, self.id).await {
            Err(Failure::Call(error)) if error.kind() == ErrorKind::LeaseNotFound => html! {
                p.notice.attention role="status" { "This lease has expired or was revoked, and its keys were deleted." }
            },
            shown => shown.unwrap_or_else(|failure| failure.notice()),
        };
        Some(html! { section #lease { (content) } })
    }
}

async fn show(app: &App, id: LeaseId) -> Result<Html, Failure> {
    let lease = app.client.lease_time_to_live(id).await?;
    let leased = LeaseKeys { lease: id, key_count: lease.key_count, keys: Vec::new() };
    let leased = with_keys(app.client.clone(), leased, true).await?;
    let listed = &leased.keys[..leased.keys.len().min(KEYS_MAX)];
    // Values that are too large to be read together are left out.
    let values = app.client.get_many(listed).await.map(|response| response.kvs).unwrap_or_default();
    let queues = queues_of(&app.client, std::slice::from_ref(&leased)).await;
    Ok(html! {
        p.facts {
            "Expires in " (duration_words(lease.remaining))
            " unless it is renewed. Its TTL is " (format_duration(lease.ttl)) "."
        }
        h2 { "Holder" }
        (holder(&leased, &queues))
        h2 { (counted(leased.key_count, "attached key")) }
        @if !listed.is_empty() {
            table.keys {
                thead { tr { th scope="col" { "Key" } th scope="col" colspan="2" { "Value" } } }
                tbody { @for key in listed { tr {
                    th scope="row" { (key_link(key)) }
                    td.preview data-name="Value" { @if let Some(kv) = values.iter().find(|kv| kv.key == key) { (preview(&kv.value)) } }
                    td {}
                } } }
            }
        }
        @if leased.key_count > listed.len() as u64 {
            p.hint { @if listed.is_empty() { "There are too many to list." } @else { "These are the first " (count(KEYS_MAX as u64)) "." } }
        }
    })
}

/// The queues of the locks that these leases take part in, as far as they can be read.
async fn queues_of(client: &Client, leases: &[LeaseKeys]) -> BTreeMap<Bytes, LockStatus> {
    let locks: Vec<_> = lock_names(leases).into_iter().take(LOCKS_MAX).collect();
    let reads: Vec<_> = locks.iter().map(|lock| queue(client, lock, Revision(0))).collect();
    let read = join_all(reads).await;
    locks.into_iter().zip(read).filter_map(|(lock, queue)| Some((lock, queue.ok()??))).collect()
}

fn holder(leased: &LeaseKeys, queues: &BTreeMap<Bytes, LockStatus>) -> Html {
    let claims = leased.keys.iter().filter_map(|key| {
        let (lock, queue) = queues.get_key_value(lock_name_in(key, leased.lease)?)?;
        let claimants = queue.holders.iter().chain(&queue.waiters);
        let (position, claimant) = claimants.enumerate().find(|(_, claimant)| claimant.key == key)?;
        Some((lock, position < queue.holders.len(), claimant))
    });
    let claims: Vec<_> = claims.collect();
    html! {
        @if claims.is_empty() { span.hint title="Only a lock or an election names the client that holds a lease" { "not recorded" } }
        ul.plain { @for (lock, holds, claimant) in claims { li {
            @if claimant.description.is_empty() { "An unnamed client" } @else { strong { (preview(&claimant.description)) } }
            @if holds { " holds " } @else { " waits for " }
            @if claimant.permits > 1 { "a permit of " }
            a href=(link("locks", &[("name", &key_text(lock))])) { (name(lock)) }
        } } }
    }
}

fn keys(leased: &LeaseKeys) -> Html {
    let listed = &leased.keys[..leased.keys.len().min(ROW_KEYS_MAX)];
    let others = leased.key_count.saturating_sub(listed.len() as u64);
    html! {
        ul.names { @for key in listed { li { (key_link(key)) } } }
        @if listed.is_empty() { span.hint { (counted(others, "key")) } } @else if others > 0 { small { "and " (count(others)) " more" } }
    }
}

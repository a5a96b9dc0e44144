//! Leases, with their keys and their holders.
//!
//! The store does not record which client renews a lease. A client describes itself in the value of its key in a lock
//! or an election, so that value is shown as the holder.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Query, State};
use axum::response::Response;
use d_engine_cli_common::units::format_duration;
use d_engine_client::{Bytes, Client, LeaseId, LockStatus, Revision};
use futures_util::future::join_all;
use maud::{Markup, html};
use serde::Deserialize;

use super::lock_name_in;
use super::scanner::{LeaseKeys, LeaseScanner, queue};
use crate::app::App;
use crate::clock::duration_words;
use crate::failure::{Failure, page_or_error};
use crate::keys::preview;
use crate::page::{Section, count, counted, key_link, key_text, layout, link, name};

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

/// `GET /leases`
pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Response {
    page_or_error(&app, Section::Leases, list(&app, LeaseId(params.after)).await)
}

async fn list(app: &App, after: LeaseId) -> Result<Markup, Failure> {
    let mut scanner = LeaseScanner::default();
    let page = scanner.leases(app, after, ROWS_MAX).await?;
    let times: Vec<_> =
        page.found.iter().map(|leased| app.client.lease_time_to_live(leased.lease).into_future()).collect();
    let (times, queues) = tokio::join!(join_all(times), queues_of(&app.client, &page.found));
    let body = html! {
        h1 { "Leases" }
        p.facts { "A lease expires unless it is renewed within its TTL. Its keys are then deleted." }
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
                thead { tr {
                    th scope="col" { "Lease" }
                    th scope="col" { "Holder" }
                    th scope="col" { "Keys" }
                    th scope="col" { "TTL" }
                    th scope="col" { "Expires in" }
                } }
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
    };
    Ok(layout(app, "Leases", Section::Leases, None, &body))
}

/// `GET /lease`
pub(super) async fn lease(State(app): State<App>, Query(params): Query<Params>) -> Response {
    page_or_error(&app, Section::Leases, show(&app, LeaseId(params.id)).await)
}

async fn show(app: &App, id: LeaseId) -> Result<Markup, Failure> {
    let mut lease = app.client.lease_time_to_live(id).keys().await?;
    lease.keys.truncate(KEYS_MAX);
    // Values that are too large to be read together are left out.
    let values = app.client.get_many(&lease.keys[..]).await.map(|response| response.kvs).unwrap_or_default();
    let leased = LeaseKeys { lease: id, key_count: lease.key_count, keys: lease.keys };
    let queues = queues_of(&app.client, std::slice::from_ref(&leased)).await;
    let body = html! {
        h1 { "Lease " (id) }
        p.facts {
            "Expires in " (duration_words(lease.remaining))
            " unless it is renewed. Its TTL is " (format_duration(lease.ttl)) "."
        }
        h2 { "Holder" }
        (holder(&leased, &queues))
        h2 { (counted(leased.key_count, "attached key")) }
        @if !leased.keys.is_empty() {
            table.keys {
                thead { tr { th scope="col" { "Key" } th scope="col" colspan="2" { "Value" } } }
                tbody { @for key in &leased.keys { tr {
                    th scope="row" { (key_link(key)) }
                    td.preview data-name="Value" { @if let Some(kv) = values.iter().find(|kv| kv.key == key) { (preview(&kv.value)) } }
                    td {}
                } } }
            }
        }
        @if leased.key_count > KEYS_MAX as u64 { p.hint { "These are the first " (count(KEYS_MAX as u64)) "." } }
    };
    Ok(layout(app, &format!("Lease {id}"), Section::Leases, None, &body))
}

/// The whole queue of each lock that these leases take part in: only the whole queue distinguishes a holder from a
/// waiter.
async fn queues_of(client: &Client, leases: &[LeaseKeys]) -> BTreeMap<Bytes, LockStatus> {
    let mut locks = BTreeSet::new();
    for leased in leases {
        for lock in leased.keys.iter().filter_map(|key| lock_name_in(key, leased.lease)) {
            if locks.len() < LOCKS_MAX {
                locks.insert(Bytes::copy_from_slice(lock));
            }
        }
    }
    let reads: Vec<_> = locks.iter().map(|lock| queue(client, lock, Revision(0))).collect();
    let read = join_all(reads).await;
    locks.into_iter().zip(read.into_iter().map(Result::unwrap_or_default)).collect()
}

fn holder(leased: &LeaseKeys, queues: &BTreeMap<Bytes, LockStatus>) -> Markup {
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

fn keys(leased: &LeaseKeys) -> Markup {
    let listed = &leased.keys[..leased.keys.len().min(ROW_KEYS_MAX)];
    let others = leased.key_count.saturating_sub(listed.len() as u64);
    html! {
        ul.names { @for key in listed { li { (key_link(key)) } } }
        @if listed.is_empty() { span.hint { (counted(others, "key")) } } @else if others > 0 { small { "and " (count(others)) " more" } }
    }
}

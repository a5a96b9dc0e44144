//! Locks, semaphores and elections: who holds each, since when, and who waits.

use std::collections::HashMap;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use d_engine_cli_common::units::format_duration;
use d_engine_client::{Bytes, Client, Error, ErrorKind, LeaseId, LockClaimant, LockStatus, Revision};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use maud::{Markup, html};
use serde::Deserialize;

use super::scanner::{CONCURRENT_REQUESTS_MAX, LeaseScanner, queue, queues};
use crate::app::App;
use crate::clock::duration_words;
use crate::failure::Failure;
use crate::live::Live;
use crate::page::{Section, count, key_bytes, key_text, layout, link, name};
use crate::revisions::{Age, Times};
use crate::search::Search;

/// The limits for the leases that are searched for locks, the locks that are shown, and the holders or waiters that are
/// shown for each lock.
const LEASES_MAX: usize = 2000;
const LOCKS_MAX: usize = 200;
const LISTED_MAX: usize = 20;
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Params {
    /// A part of the names to search for.
    #[serde(default)]
    name: String,
}

/// A lock, a semaphore or an election.
#[derive(Clone, Debug)]
struct Lock {
    name: Bytes,
    queue: LockStatus,
    /// TTL and remaining time of the first holder's lease.
    lease: Option<(Duration, Duration)>,
    held_since: HeldSince,
}

/// The revision from which a client has held a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeldSince {
    At(Revision),
    /// Before the oldest revision that is kept.
    Before(Revision),
}

/// Finds locks, and remembers since when they are held.
struct LockFinder {
    app: App,
    search: Search,
    scanner: LeaseScanner,
    /// Whether to look the search text up as a full name. A denied lookup is not repeated.
    looks_up: bool,
    held: HashMap<Bytes, HeldSince>,
}

/// The locks that match a search.
struct LockList {
    locks: Vec<Lock>,
    /// Whether there are more leases than were looked at, or more locks than are shown.
    is_partial: bool,
}

/// `GET /locks`
pub(super) async fn page(State(app): State<App>, Query(params): Query<Params>) -> Response {
    let locks = LockFinder::new(app.clone(), &params).show().await;
    let body = html! {
        h1 { "Locks, semaphores and elections" }
        div.actions {
            form.find action="locks" role="search" {
                input #name type="search" name="name" value=(params.name) placeholder="Search lock names"
                    aria-label="Part of a lock name" autocomplete="off" accesskey="f";
                button { "Search" }
            }
            @if !params.name.is_empty() { a href="locks" { "Clear search" } }
        }
        (locks)
    };
    let live = link("locks-live", &[("name", &params.name)]);
    layout(&app, "Locks", Section::Locks, Some(&live), &body).into_response()
}

/// `GET /locks-live`
pub(super) async fn live(State(app): State<App>, Query(params): Query<Params>) -> Response {
    app.streams.serve(LockFinder::new(app.clone(), &params))
}

impl Live for LockFinder {
    async fn next(&mut self) -> Option<Markup> {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        Some(self.show().await)
    }
}

impl LockFinder {
    fn new(app: App, params: &Params) -> Self {
        let looks_up = !params.name.is_empty();
        Self {
            app,
            search: Search::new(&params.name),
            scanner: LeaseScanner::default(),
            looks_up,
            held: HashMap::new(),
        }
    }

    async fn show(&mut self) -> Markup {
        let found = self.find().await;
        let times = self.app.revision_times.get(&self.app.client).await;
        html! {
            section #locks {
                @if self.scanner.is_limited() {
                    p.notice { "Only the locks whose keys you have permission to read are listed." }
                }
                @match found {
                    Ok(found) => (table(&found, &self.search, &times)),
                    Err(error) => {
                        @if error.is_permission_denied() { p { "You may not list locks, but you can search for one by its full name." } }
                        (Failure::from(error).notice())
                    }
                }
            }
        }
    }

    /// The locks whose names match the search. Their keys are found through the leases that these are attached to.
    async fn find(&mut self) -> Result<LockList, Error> {
        let client = self.app.client.clone();
        // A lock is found by its full name even if the user may not list leases, or if there are too many.
        let typed = key_bytes(self.search.text());
        let mut exact = None;
        if self.looks_up {
            match queue(&client, &typed, Revision(0)).await {
                Ok(found) => exact = Some(found),
                Err(error) if error.is_permission_denied() => self.looks_up = false,
                Err(error) => return Err(error),
            }
        }
        let (mut queues, is_partial) = match self.scanner.leases(&self.app, LeaseId(0), LEASES_MAX).await {
            Ok(leases) => (queues(&client, &leases.found).await?, leases.more || leases.is_truncated),
            Err(error) if error.is_permission_denied() && exact.is_some() => (Default::default(), true),
            Err(error) => return Err(error),
        };
        queues.retain(|name, _| self.search.matches(name));
        let exact = exact.filter(|queue| !queue.holders.is_empty()).map(|queue| (Bytes::from(typed), queue));
        if let Some((name, _)) = &exact {
            queues.remove(name);
        }
        let is_partial = is_partial || queues.len() > LOCKS_MAX;
        let mut locks = Vec::new();
        for (name, queue) in exact.into_iter().chain(queues.into_iter().take(LOCKS_MAX)) {
            let known = queue.holders.first().and_then(|holder| self.held.get(&holder.key).copied());
            locks.push(with_times(client.clone(), name, queue, known));
        }
        let locks: Vec<Lock> = stream::iter(locks).buffered(CONCURRENT_REQUESTS_MAX).try_collect().await?;
        self.held =
            locks.iter().filter_map(|lock| Some((lock.queue.holders.first()?.key.clone(), lock.held_since))).collect();
        Ok(LockList { locks, is_partial })
    }
}

/// Adds when the first holder's lease expires and, unless that is `known`, since when the lock is held.
async fn with_times(client: Client, name: Bytes, queue: LockStatus, known: Option<HeldSince>) -> Result<Lock, Error> {
    let since = match (known, queue.holders.first()) {
        (Some(known), _) => known,
        (None, Some(holder)) => held_since(&client, &name, holder).await?,
        (None, None) => HeldSince::At(Revision(0)),
    };
    let lease = match queue.holders.first().and_then(|holder| holder.lease) {
        Some(lease) => client.lease_time_to_live(lease).await.ok().map(|lease| (lease.ttl, lease.remaining)),
        None => None,
    };
    Ok(Lock { name, queue, lease, held_since: since })
}

/// Finds the first revision at which the holder held the name. From then on, it holds the name until its key is
/// deleted, so a binary search works.
async fn held_since(client: &Client, name: &[u8], holder: &LockClaimant) -> Result<HeldSince, Error> {
    let mut earliest = holder.token.revision;
    let mut is_truncated = false;
    let holds = async |revision| {
        let queue = queue(client, name, revision).await?;
        Ok::<_, Error>(queue.holders.iter().any(|found| found.key == holder.key))
    };
    let was_held = match holds(earliest).await {
        Err(error) if error.kind() == ErrorKind::Compacted && error.revision().is_some() => {
            earliest = error.revision().unwrap_or(earliest);
            is_truncated = true;
            holds(earliest).await?
        }
        answer => answer?,
    };
    if was_held {
        return Ok(if is_truncated { HeldSince::Before(earliest) } else { HeldSince::At(earliest) });
    }
    let now = client.get(&holder.key).await?.header.revision;
    let (mut waited, mut held) = (earliest.get(), now.get());
    while held - waited > 1 {
        let middle = waited + (held - waited) / 2;
        if holds(Revision(middle)).await? { held = middle } else { waited = middle }
    }
    Ok(HeldSince::At(Revision(held)))
}

fn table(found: &LockList, search: &Search, times: &Times) -> Markup {
    html! {
        @if !found.locks.is_empty() {
            table.locks {
                thead { tr {
                    th scope="col" { "Name" }
                    th scope="col" { "Holder" }
                    th scope="col" { "Held for" }
                    th scope="col" { "Lease" }
                    th scope="col" { "Waiters" }
                } }
                tbody { @for lock in &found.locks { (row(lock, search, times)) } }
            }
        } @else if search.is_empty() {
            p.empty { "No held lock or election found." }
        } @else {
            p.empty { "No held lock or election found with " code { (name(search.text().as_bytes())) } " in its name." }
        }
        @if found.is_partial { p.hint { "This list may be incomplete. A search for a lock's full name always finds it." } }
    }
}

fn row(lock: &Lock, search: &Search, times: &Times) -> Markup {
    let of_first = if lock.queue.holders.len() > 1 { " (first holder)" } else { "" };
    html! {
        tr {
            th scope="row" { a href=(link("locks", &[("name", &key_text(&lock.name))])) { (search.highlight(&lock.name)) } }
            td.wraps data-name="Holder" { (holders(&lock.queue.holders)) }
            td data-name="Held for" {
                @let (age, over) = match lock.held_since {
                    HeldSince::At(revision) => (times.age(revision), ""),
                    HeldSince::Before(revision) => (times.age(revision), "over "),
                };
                @match age {
                    Age::About(age) => { (over) (duration_words(age)) },
                    Age::Over(age) => { "over " (duration_words(age)) },
                    Age::Unknown => "unknown",
                }
                @if age != Age::Unknown { small { "since " (age.time()) (of_first) } }
            }
            td data-name="Lease" {
                @if let Some((ttl, left)) = lock.lease {
                    "expires in " (duration_words(left))
                    small { "unless renewed; TTL " (format_duration(ttl)) (of_first) }
                }
            }
            td.wraps data-name="Waiters" {
                @match lock.queue.waiters.len() {
                    0 => "none",
                    waiting => {
                        (count(waiting as u64))
                        (list(&lock.queue.waiters))
                    }
                }
            }
        }
    }
}

fn holders(holders: &[LockClaimant]) -> Markup {
    html! {
        @match holders.first() {
            Some(first) if first.permits > 1 => {
                (count(holders.len() as u64)) " of " (count(u64::from(first.permits))) " permits in use"
                (list(holders))
            }
            Some(holder) => (claimant_link(holder)),
            None => {}
        }
    }
}

fn list(claimants: &[LockClaimant]) -> Markup {
    html! { ol.plain { @for claimant in claimants.iter().take(LISTED_MAX) { li { (claimant_link(claimant)) } } } }
}

/// A link to a claimant's key, labelled with its description or, if it has none, with its lease.
fn claimant_link(claimant: &LockClaimant) -> Markup {
    let lease = claimant.lease.map(|lease| lease.to_string()).unwrap_or_default();
    html! {
        a href=(link("key", &[("key", &key_text(&claimant.key))])) {
            @if claimant.description.is_empty() { "lease " (lease) } @else { (crate::keys::preview(&claimant.description)) }
        }
    }
}

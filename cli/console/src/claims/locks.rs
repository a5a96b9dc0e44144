//! Locks, semaphores and elections: who holds each, since when, and who waits.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use d_engine_cli_common::units::{duration_words, format_duration};
use d_engine_client::{Bytes, Client, Error, ErrorKind, LeaseId, LockClaimant, LockStatus, Revision};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use maud::{Html, html};
use serde::Deserialize;

use super::UPDATE_INTERVAL;
use super::ages::Ages;
use super::scanner::{CONCURRENT_REQUESTS_MAX, LeaseScanner, lock_names, queue};
use crate::app::App;
use crate::failure::Failure;
use crate::live::Live;
use crate::page::{Section, columns, count, key_bytes, key_text, layout, link, name, preview};
use crate::search::Search;

/// The limits for the leases that are searched for locks, the locks that are shown, and the holders or waiters that are
/// shown for each lock.
const LEASES_MAX: usize = 2000;
const LOCKS_MAX: usize = 200;
const LISTED_MAX: usize = 20;

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Params {
    #[serde(default)]
    name: String,
}

#[derive(Clone, Debug)]
struct Lock {
    name: Bytes,
    /// `None` if the queue cannot be read as a whole.
    queue: Option<LockStatus>,
    /// TTL and remaining time of the first holder's lease.
    lease: Option<(Duration, Duration)>,
    /// The earliest revision at which the first holder is known to have held the name.
    held_since: Option<Revision>,
}

/// [`Lock::held_since`] for each first holder, by its key and the revision that created the key.
type HeldSince = HashMap<(Bytes, Revision), Revision>;

struct LockFinder {
    app: App,
    search: Search,
    scanner: LeaseScanner,
    /// Whether to look the search text up as a full name. A lookup that cannot read the queue is not repeated.
    looks_up: bool,
    held: Arc<HeldSince>,
}

struct LockList {
    locks: Vec<Lock>,
    /// Whether there are more leases than were looked at, or more locks than are shown.
    is_partial: bool,
}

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

pub(super) async fn live(State(app): State<App>, Query(params): Query<Params>) -> Response {
    app.streams.serve(LockFinder::new(app.clone(), &params))
}

impl Live for LockFinder {
    async fn next(&mut self) -> Option<Html> {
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
            held: Arc::default(),
        }
    }

    async fn show(&mut self) -> Html {
        let found = self.find().await;
        let ages = Ages::fetch(&self.app.client).await;
        html! {
            section #locks {
                @if self.scanner.is_limited() {
                    p.notice { "Only the locks whose keys you have permission to read are listed." }
                }
                @match found {
                    Ok(found) => (table(&found, &self.search, &ages)),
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
        let typed = Bytes::from(key_bytes(self.search.text()));
        let found = if self.looks_up { queue(&client, &typed, Revision(0)).await? } else { None };
        self.looks_up = found.is_some();
        let exact = found.is_some_and(|queue| !queue.holders.is_empty()).then_some(typed);
        let (mut names, is_partial) = match self.scanner.leases(&self.app, LeaseId(0), LEASES_MAX).await {
            Ok(leases) => (lock_names(&leases.found), leases.more || leases.is_truncated),
            Err(error) if error.is_permission_denied() && self.looks_up => (BTreeSet::new(), true),
            Err(error) => return Err(error),
        };
        names.retain(|name| self.search.matches(name) && Some(name) != exact.as_ref());
        let is_partial = is_partial || names.len() > LOCKS_MAX;
        let names = exact.into_iter().chain(names.into_iter().take(LOCKS_MAX));
        let reads: Vec<_> = names.map(|name| read_lock(client.clone(), name, Arc::clone(&self.held))).collect();
        let mut locks: Vec<Lock> = stream::iter(reads).buffered(CONCURRENT_REQUESTS_MAX).try_collect().await?;
        // A lock may have been released since its name was found.
        locks.retain(|lock| lock.queue.as_ref().is_none_or(|queue| !queue.holders.is_empty()));
        let held = |lock: &Lock| {
            let holder = lock.queue.as_ref()?.holders.first()?;
            Some(((holder.key.clone(), holder.token.revision), lock.held_since?))
        };
        self.held = Arc::new(locks.iter().filter_map(held).collect());
        Ok(LockList { locks, is_partial })
    }
}

/// Reads the queue, when the first holder's lease expires and, unless that is `known`, since when the lock is held.
async fn read_lock(client: Client, name: Bytes, known: Arc<HeldSince>) -> Result<Lock, Error> {
    let queue = queue(&client, &name, Revision(0)).await?;
    let Some(holder) = queue.as_ref().and_then(|queue| queue.holders.first()) else {
        return Ok(Lock { name, queue, lease: None, held_since: None });
    };
    let held_since = match known.get(&(holder.key.clone(), holder.token.revision)) {
        Some(known) => *known,
        None => held_since(&client, &name, holder).await?,
    };
    let lease = match holder.lease {
        Some(lease) => client.lease_time_to_live(lease).await.ok().map(|lease| (lease.ttl, lease.remaining)),
        None => None,
    };
    Ok(Lock { name, queue, lease, held_since: Some(held_since) })
}

/// Finds the first retained revision at which the holder held the name. From then on, it holds the name until its key
/// is deleted, so a binary search works.
async fn held_since(client: &Client, name: &[u8], holder: &LockClaimant) -> Result<Revision, Error> {
    let mut earliest = holder.token.revision;
    let holds = async |revision| {
        let queue = queue(client, name, revision).await?;
        Ok::<_, Error>(queue.is_some_and(|queue| queue.holders.iter().any(|found| found.key == holder.key)))
    };
    let was_held = match holds(earliest).await {
        Err(error) if error.kind() == ErrorKind::Compacted && error.revision().is_some() => {
            earliest = error.revision().unwrap_or(earliest);
            holds(earliest).await?
        }
        answer => answer?,
    };
    if was_held {
        return Ok(earliest);
    }
    let now = client.get(&holder.key).await?.header.revision;
    let (mut waited, mut held) = (earliest.get(), now.get());
    while held - waited > 1 {
        let middle = waited + (held - waited) / 2;
        if holds(Revision(middle)).await? { held = middle } else { waited = middle }
    }
    Ok(Revision(held))
}

fn table(found: &LockList, search: &Search, ages: &Ages) -> Html {
    html! {
        @if !found.locks.is_empty() {
            table.locks {
                (columns(&["Name", "Holder", "Held for", "Lease", "Waiters"]))
                tbody { @for lock in &found.locks { (row(lock, search, ages)) } }
            }
        } @else if search.is_empty() {
            p.empty { "No held lock or election found." }
        } @else {
            p.empty { "No held lock or election found with " code { (name(search.text().as_bytes())) } " in its name." }
        }
        @if found.is_partial { p.hint { "This list may be incomplete. A search for a lock's full name always finds it." } }
    }
}

fn row(lock: &Lock, search: &Search, ages: &Ages) -> Html {
    html! {
        tr {
            th scope="row" { a href=(link("locks", &[("name", &key_text(&lock.name))])) { (search.highlight(&lock.name)) } }
            @match &lock.queue {
                Some(queue) => (cells(lock, queue, ages)),
                None => td colspan="4" data-name="Holder" {
                    "Unknown: there are too many keys below this name, or you lack permission to read all of them."
                },
            }
        }
    }
}

fn cells(lock: &Lock, queue: &LockStatus, ages: &Ages) -> Html {
    let of_first = if queue.holders.len() > 1 { " (first holder)" } else { "" };
    html! {
        td.wraps data-name="Holder" { (holders(&queue.holders)) }
        td data-name="Held for" title="Time during which the cluster had no leader is not counted" {
            @match lock.held_since.and_then(|revision| ages.at_least(revision)) {
                Some(age) => { "at least " (duration_words(age)) (of_first) },
                None => "unknown",
            }
        }
        td data-name="Lease" {
            @if let Some((ttl, left)) = lock.lease {
                "expires in " (duration_words(left))
                small { "unless renewed; TTL " (format_duration(ttl)) (of_first) }
            }
        }
        td.wraps data-name="Waiters" {
            @match queue.waiters.len() {
                0 => "none",
                waiting => {
                    (count(waiting as u64))
                    (list(&queue.waiters))
                }
            }
        }
    }
}

fn holders(holders: &[LockClaimant]) -> Html {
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

fn list(claimants: &[LockClaimant]) -> Html {
    html! { ol.plain { @for claimant in claimants.iter().take(LISTED_MAX) { li { (claimant_link(claimant)) } } } }
}

/// A link to a claimant's key, labelled with its description or, if it has none, with its lease.
fn claimant_link(claimant: &LockClaimant) -> Html {
    let lease = claimant.lease.map(|lease| lease.to_string()).unwrap_or_default();
    html! {
        a href=(link("key", &[("key", &key_text(&claimant.key))])) {
            @if claimant.description.is_empty() { "lease " (lease) } @else { (preview(&claimant.description)) }
        }
    }
}

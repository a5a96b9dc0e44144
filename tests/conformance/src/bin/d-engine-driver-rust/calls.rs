//! Makes the calls like any program in Rust.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine_client::{
    Cache, CacheChange, CacheChanges, Client, Error, FencingToken, JobRun, Leadership, LeaseId, LeaseKeeper,
    LockClaimant, LockGuard, OnceResult, Outcome, Registration, RegistrationState, Revision, RunRecord, TxnResponse,
    TxnResult, WatchEvent, WatchStream, WatchUpdate,
};
use d_engine_conformance::text::encode;
use serde_json::{Value, json};
use tokio::sync::Mutex as Turn;

use crate::history::{history, history_page};
use crate::lines::{Call, Claim, ClaimRun, Lead, Put, key_value, key_values, with_options};
use crate::updates::{swapped, update_key, write_if};
use crate::{Driver, Flaw};

/// What a handle stands for.
#[derive(Clone, Debug)]
pub(crate) enum Resource {
    Watch(Arc<Turn<WatchStream>>),
    Lease(Arc<LeaseKeeper>),
    Lock(Arc<LockGuard>),
    Run(Arc<JobRun>),
    Leadership(Arc<Leadership>),
    Registration(Arc<Registration>),
    Cache(Cache),
    Changes(Cache, Arc<Turn<CacheChanges>>),
}

/// Awaits a call, or what a method makes of it, within a timeout if one is given.
macro_rules! timed {
    ($call:expr, $timeout:expr $(, $method:ident)?) => {{
        let mut call = $call;
        if let Some(timeout) = $timeout {
            call = call.timeout(timeout);
        }
        call$(.$method())?.await
    }};
}

/// The same for a read.
macro_rules! served {
    ($call:expr, $read:expr, $timeout:expr $(, $method:ident)?) => {{
        let (mut call, read) = ($call, &$read);
        if let Some(consistency) = read.consistency() {
            call = call.consistency(consistency);
        }
        if read.min_revision != 0 {
            call = call.min_revision(Revision(read.min_revision));
        }
        if read.revision != 0 {
            call = call.revision(Revision(read.revision));
        }
        timed!(call, $timeout $(, $method)?)
    }};
}

#[expect(clippy::too_many_lines, reason = "a table with one arm for each operation of the suite")]
pub(crate) async fn call(
    driver: &Driver,
    client: Client,
    timeout: Option<Duration>,
    call: Call,
) -> Result<Value, Error> {
    Ok(match call {
        Call::Put(put) => match self::put(&client, timeout, put.clone()).await {
            Err(error) if driver.flaw == Flaw::RetriesWrites && error.outcome() == Outcome::Unknown => {
                self::put(&client, timeout, put).await?
            }
            answer => answer?,
        },
        Call::Get(get) => {
            let answer = served!(client.get(get.key.0), get.read, timeout)?;
            json!({ "revision": answer.header.revision.get(), "kv": answer.kv.as_ref().map(key_value) })
        }
        Call::GetMany(get) => {
            let answer = served!(client.get_many(get.keys.into_iter().map(|key| key.0)), get.read, timeout)?;
            json!({ "revision": answer.header.revision.get(), "kvs": key_values(&answer.kvs) })
        }
        Call::GetValues(get) => {
            let keys = get.keys.into_iter().map(|key| key.0);
            let values = served!(client.get_many(keys), get.read, timeout, values)?;
            json!({ "values": values.iter().map(|value| value.as_ref().map(|value| encode(value))).collect::<Vec<_>>() })
        }
        Call::Range(range) => {
            let mut call = client.range(range.keys()).limit(range.limit);
            if range.descending {
                call = call.descending();
            }
            if range.keys_only {
                call = call.keys_only();
            }
            let answer = served!(call, range.read, timeout)?;
            json!({ "kvs": key_values(&answer.kvs) })
        }
        Call::RangePage(range) => {
            let page = client.range(range.keys()).limit(range.limit).page(range.cursor.as_deref()).await?;
            json!({ "kvs": key_values(&page.kvs), "cursor": page.cursor.unwrap_or_default() })
        }
        Call::History(read) => {
            let answer = served!(read.request(&client), read.read, timeout)?;
            history(&answer.changes, answer.begin)
        }
        Call::HistoryPage(read) => history_page(&client, &read).await?,
        Call::Count(range) => {
            let answer = served!(client.range(range.keys()).count_only(), range.read, timeout)?;
            json!({ "count": answer.count })
        }
        Call::Delete(delete) => {
            let call = client.delete(delete.key.0);
            let answer = timed!(if delete.return_previous { call.return_previous() } else { call }, timeout)?;
            json!({
                "revision": answer.header.revision.get(),
                "deleted": u64::from(answer.deleted),
                "previous": key_values(answer.previous.as_slice()),
            })
        }
        Call::DeleteRange(range) => {
            let call = client.delete_range(range.keys());
            let answer = timed!(if range.return_previous { call.return_previous() } else { call }, timeout)?;
            let revision = answer.header.revision.get();
            json!({ "revision": revision, "deleted": answer.deleted, "previous": key_values(&answer.previous) })
        }
        Call::CompareAndSwap(swap) => {
            let expected = swap.expected.map(|expected| expected.0);
            let mut call = client.compare_and_swap(swap.key.0, expected, swap.value.0);
            if let Some(ttl_ms) = swap.ttl_ms {
                call = call.ttl(Duration::from_millis(ttl_ms));
            }
            swapped(&timed!(call, timeout)?)
        }
        Call::PutIf(write) | Call::DeleteIf(write) => write_if(&within(&client, timeout), write).await?,
        Call::UpdateKey(update) => update_key(&within(&client, timeout), update).await?,
        Call::Readiness {} => {
            let readiness = timed!(client.readiness(), timeout);
            json!({ "ready": readiness.ready, "reason": readiness.reason })
        }
        Call::LockStatus(claim) => {
            let status = within(&client, timeout).lock(claim.name.0).status().await?;
            json!({ "holders": claimants(&status.holders), "waiters": claimants(&status.waiters) })
        }
        Call::Jobs { name } => {
            let jobs = within(&client, timeout).jobs(&name).await?;
            json!({ "jobs": jobs.iter().map(|(name, last)| job(name, last)).collect::<Value>() })
        }
        Call::Increment(add) => {
            let answer = timed!(with_options!(client.increment(add.key.0, add.delta), add), timeout)?;
            json!({ "revision": answer.header.revision.get(), "value": answer.value })
        }
        Call::Txn(txn) => {
            let answer = timed!(client.txn(txn.into()), timeout)?;
            let mut said = transaction(&answer)?;
            said["revision"] = answer.header.revision.get().into();
            said
        }
        Call::LeaseGrant(grant) => {
            let mut call = client.grant_lease(Duration::from_millis(grant.ttl_ms));
            if grant.lease != 0 {
                call = call.id(LeaseId(grant.lease));
            }
            let answer = timed!(call, timeout)?;
            json!({ "lease": answer.lease.get(), "ttl_ms": ms(answer.ttl) })
        }
        Call::LeaseRenew(of) => {
            let answer = timed!(client.renew_lease(LeaseId(of.lease)), timeout)?;
            json!({ "lease": answer.lease.get(), "ttl_ms": ms(answer.ttl) })
        }
        Call::LeaseRevoke(of) => {
            let answer = timed!(client.revoke_lease(LeaseId(of.lease)), timeout)?;
            json!({ "revision": answer.header.revision.get(), "deleted": answer.deleted })
        }
        Call::LeaseTimeToLive(of) => {
            let answer = timed!(client.lease_time_to_live(LeaseId(of.lease)).keys(), timeout)?;
            json!({
                "lease": answer.lease.get(),
                "ttl_ms": ms(answer.ttl),
                "remaining_ms": ms(answer.remaining),
                "key_count": answer.key_count,
                "keys": answer.keys.iter().map(|key| encode(key)).collect::<Vec<_>>(),
            })
        }
        Call::Watch(watch) => {
            let mut call = client.watch_range(watch.keys());
            if watch.from_revision != 0 {
                call = call.from(Revision(watch.from_revision));
            }
            if watch.previous {
                call = call.previous();
            }
            if watch.no_deletes {
                call = call.puts_only();
            }
            if watch.no_puts {
                call = call.deletes_only();
            }
            let stream = timed!(call, timeout)?;
            let revision = stream.cursor().get();
            json!({ "handle": driver.keep(Resource::Watch(Arc::new(Turn::new(stream)))), "revision": revision })
        }
        Call::KeepLease(grant) => {
            let keeper = timed!(client.keep_lease(Duration::from_millis(grant.ttl_ms)), timeout)?;
            let (lease, ttl_ms) = (keeper.id().get(), ms(keeper.ttl()));
            json!({ "handle": driver.keep(Resource::Lease(Arc::new(keeper))), "lease": lease, "ttl_ms": ttl_ms })
        }
        Call::Lock(claim) => lock(driver, &client, timeout, claim).await?,
        Call::Once(claim) => once(driver, &client, timeout, claim).await?,
        Call::Finish(finish) => {
            if let Resource::Run(run) = driver.resource(finish.handle) {
                let result = if finish.failed { Err(finish.error) } else { Ok(()) };
                if finish.block { execute(&run, result).await? } else { run.finish(result).await? }
            }
            json!({})
        }
        Call::Campaign(claim) => {
            let mut election = client.election(claim.name.0);
            if claim.ttl_ms != 0 {
                election = election.ttl(Duration::from_millis(claim.ttl_ms));
            }
            if let Some(timeout) = timeout {
                election = election.timeout(timeout);
            }
            let leads = election.campaign(claim.value.0).await?;
            let (token, lease) = (leads.token(), leads.lease());
            held(driver.keep(Resource::Leadership(Arc::new(leads))), token, lease)
        }
        Call::Lead(request) => lead(&client, request).await?,
        Call::Leader(claim) => match client.election(claim.name.0).leader().await? {
            None => json!({ "present": false, "value": "", "epoch": 0, "revision": 0 }),
            Some(leader) => json!({
                "present": true,
                "value": encode(&leader.value),
                "epoch": leader.token.epoch.get(),
                "revision": leader.token.revision.get(),
            }),
        },
        Call::Proclaim(proclaim) => {
            if let Resource::Leadership(leads) = driver.resource(proclaim.handle) {
                leads.proclaim(proclaim.value.0).await?;
            }
            json!({})
        }
        Call::Next(of) => match driver.resource(of.handle) {
            Resource::Watch(watch) => match watch.lock().await.next().await {
                Some(update) => self::update(driver, &update?),
                None => json!({ "malformed": "the watch had ended" }),
            },
            Resource::Changes(cache, changes) => match changes.lock().await.next_batch().await {
                Some(batch) => update(
                    driver,
                    &WatchUpdate {
                        revision: cache.revision(),
                        events: batch.into_iter().map(event).collect::<Vec<_>>().into(),
                    },
                ),
                None => cache.check().map(|()| json!({ "malformed": "the cache ended without an error" }))?,
            },
            _ => json!({ "malformed": "it is no watch" }),
        },
        Call::Lost(of) => {
            match driver.resource(of.handle) {
                Resource::Lease(lease) => lease.lost().await,
                Resource::Lock(lock) => lock.lost().await,
                Resource::Run(run) => run.lost().await,
                Resource::Leadership(leads) => leads.lost().await,
                _ => {}
            }
            json!({})
        }
        Call::Stopped(of) => match driver.resource(of.handle) {
            Resource::Lock(lock) => lock.while_held(std::future::pending()).await.unwrap_or_else(|| json!({})),
            _ => json!({ "malformed": "it is no lock" }),
        },
        Call::State(of) => match driver.resource(of.handle) {
            Resource::Lease(lease) => json!({ "state": lease.hold_state().name(), "held": lease.is_alive() }),
            Resource::Lock(lock) => json!({ "state": lock.hold_state().name(), "held": lock.is_held() }),
            Resource::Run(run) => json!({ "state": run.hold_state().name(), "held": run.is_held() }),
            Resource::Leadership(leads) => json!({ "state": leads.hold_state().name(), "held": leads.is_leader() }),
            _ => json!({ "malformed": "it cannot be held" }),
        },
        Call::Register { key, value, ttl_ms } => {
            let mut register = client.register(key.0, value.0);
            if let Some(ttl_ms) = ttl_ms {
                register = register.ttl(Duration::from_millis(ttl_ms));
            }
            json!({ "handle": driver.keep(Resource::Registration(Arc::new(timed!(register, timeout)?))) })
        }
        Call::Update(update) => match driver.resource(update.handle) {
            Resource::Registration(registration) => registration.update(update.value.0).map(|()| json!({}))?,
            _ => json!({ "malformed": "it is no registration" }),
        },
        Call::WaitRegistered(of) => match driver.resource(of.handle) {
            Resource::Registration(registration) => registration.wait_registered().await.map(|()| json!({}))?,
            _ => json!({ "malformed": "it is no registration" }),
        },
        Call::RegistrationState { handle, until } => match driver.resource(handle) {
            Resource::Registration(registration) => registration_state(&registration, until.as_deref()).await,
            _ => json!({ "malformed": "it is no registration" }),
        },
        Call::Cache(range) if range.lazy => {
            json!({ "handle": driver.keep(Resource::Cache(client.cache(range.keys()).lazy())) })
        }
        Call::Cache(range) => {
            json!({ "handle": driver.keep(Resource::Cache(timed!(client.cache(range.keys()), timeout)?)) })
        }
        Call::Cached { handle, wait, key } => {
            let Resource::Cache(cache) = driver.resource(handle) else {
                return Ok(json!({ "malformed": "it is no cache" }));
            };
            if wait == Some(true) {
                cache.loaded().await?;
            }
            let kvs: Vec<_> = match key {
                Some(key) => cache.get(key.0)?.into_iter().collect(),
                None => cache.iter()?.collect(),
            };
            json!({ "kvs": key_values(&kvs), "loaded": true })
        }
        Call::WatchCache(of) => match driver.resource(of.handle) {
            Resource::Cache(cache) => {
                let changes = Arc::new(Turn::new(cache.changes()));
                json!({ "handle": driver.keep(Resource::Changes(cache, changes)) })
            }
            _ => json!({ "malformed": "it is no cache" }),
        },
        Call::Token { text, other } => match (text.parse::<FencingToken>(), other.parse()) {
            (Ok(token), Ok(other)) => {
                json!({ "valid": true, "text": token.to_string(), "order": token.cmp(&other) as i8 })
            }
            _ => json!({ "valid": false, "text": "", "order": 0 }),
        },
        Call::Release(of) => {
            let budget = timeout.unwrap_or(Duration::from_secs(5));
            let released = match driver.resource(of.handle) {
                Resource::Lease(lease) => lease.revoke_within(budget).await.map(|_| ()),
                Resource::Lock(lock) => lock.release_within(budget).await,
                Resource::Run(run) => run.release_within(budget).await,
                Resource::Leadership(leads) => leads.resign_within(budget).await,
                Resource::Registration(registration) => registration.close_within(budget).await,
                _ => Ok(()),
            };
            if driver.flaw != Flaw::HidesALoss {
                released?;
            }
            json!({})
        }
    })
}

async fn put(client: &Client, timeout: Option<Duration>, put: Put) -> Result<Value, Error> {
    let client = put.span().map_or_else(|| client.clone(), |span| client.in_span(span));
    let mut call = client.put(put.key.0, put.value.0);
    if put.lease != 0 {
        call = call.lease(LeaseId(put.lease));
    }
    if put.ttl_ms != 0 {
        call = call.ttl(Duration::from_millis(put.ttl_ms));
    }
    if put.return_previous {
        call = call.return_previous();
    }
    let answer = timed!(call, timeout)?;
    Ok(json!({
        "revision": answer.header.revision.get(),
        "previous": answer.previous.as_ref().map(key_value),
        "lease": answer.lease.map_or(0, LeaseId::get),
    }))
}

async fn lock(driver: &Driver, client: &Client, timeout: Option<Duration>, claim: Claim) -> Result<Value, Error> {
    let name = &claim.name.0;
    let mut lock = claim.permits.map_or_else(|| client.lock(name), |permits| client.semaphore(name, permits));
    lock = lock.label(claim.label);
    if claim.ttl_ms != 0 {
        lock = lock.ttl(Duration::from_millis(claim.ttl_ms));
    }
    if let Some(timeout) = timeout {
        lock = lock.timeout(timeout);
    }
    let guard = if claim.now { lock.acquire_now().await? } else { lock.acquire().await? };
    let (token, lease) = (guard.token(), guard.lease());
    Ok(held(driver.keep(Resource::Lock(Arc::new(guard))), token, lease))
}

async fn lead(client: &Client, request: Lead) -> Result<Value, Error> {
    let (mut election, mut terms) = (client.election(&request.name.0), 0);
    if let Some(ttl_ms) = request.ttl_ms {
        election = election.ttl(Duration::from_millis(ttl_ms));
    }
    let work = |leadership: Arc<Leadership>| {
        terms += 1;
        let put = client.put(&request.key.0, terms.to_string()).lease(leadership.lease());
        let plan = request.work.iter().take(terms).next_back().cloned().unwrap_or_default();
        async move {
            put.await.map_err(|error| error.to_string())?;
            match plan.as_str() {
                "finish" => Ok(()),
                "fail" => Err("planned failure".to_owned()),
                _ => std::future::pending().await,
            }
        }
    };
    let result = election.lead(&request.value.0, work).await?;
    Ok(json!({ "terms": terms, "finished": result.is_some() }))
}

async fn once(driver: &Driver, client: &Client, timeout: Option<Duration>, claim: ClaimRun) -> Result<Value, Error> {
    let once = client.once(claim.name, UNIX_EPOCH + Duration::from_millis(claim.scheduled_ms));
    let mut once = once.label(claim.label).overlap(claim.overlap).takeover(claim.takeover);
    if claim.ttl_ms != 0 {
        once = once.ttl(Duration::from_millis(claim.ttl_ms));
    }
    let (reason, last, lease, handle) = match timed!(once, timeout, claim)? {
        OnceResult::Won(run) => ("", run.record().clone(), run.lease().get(), driver.keep(Resource::Run(run.into()))),
        OnceResult::Skipped { reason, record } => (reason.name(), record, 0, 0),
    };
    Ok(json!({ "handle": handle, "lease": lease, "run": run(&last, reason) }))
}

fn job(name: &str, last: &RunRecord) -> Value {
    let missed =
        last.missed.iter().map(|(time, reason)| json!({ "scheduled_ms": unix_ms(*time), "reason": reason.name() }));
    json!({
        "name": name,
        "run": run(last, ""),
        "last_success_ms": last.last_success.map_or(0, unix_ms),
        "missed": missed.collect::<Value>(),
    })
}

fn claimants(claimants: &[LockClaimant]) -> Value {
    let claimant = |claimant: &LockClaimant| {
        json!({
            "key": encode(&claimant.key),
            "lease": claimant.lease.map_or(0, LeaseId::get),
            "epoch": claimant.token.epoch.get(),
            "revision": claimant.token.revision.get(),
            "permits": claimant.permits,
            "description": String::from_utf8_lossy(&claimant.description),
        })
    };
    claimants.iter().map(claimant).collect()
}

fn run(last: &RunRecord, reason: &str) -> Value {
    json!({
        "skip_reason": reason,
        "scheduled_ms": unix_ms(last.scheduled),
        "holder": last.holder,
        "revision": last.token.revision.get(),
        "attempt": last.attempt,
        "started_ms": unix_ms(last.started),
        "ended_ms": last.ended.map_or(0, unix_ms),
        "status": last.status.name(),
        "error": last.error,
    })
}

/// Runs a job that ends with `result`. Only an error of the client is returned.
async fn execute(run: &JobRun, result: Result<(), String>) -> Result<(), Error> {
    let work = async { result.map_err(Box::<dyn std::error::Error + Send + Sync>::from) };
    match run.execute(work).await.map_err(|failure| failure.downcast::<Error>()) {
        Err(Ok(error)) => Err(*error),
        Ok(()) | Err(Err(_)) => Ok(()),
    }
}

async fn registration_state(registration: &Registration, until: Option<&str>) -> Value {
    let mut state = registration.state();
    while until.is_some_and(|until| until != state.name()) && state != RegistrationState::Closed {
        state = registration.next_state(state).await;
    }
    json!({ "state": state.name(), "code": registration.error().map_or(0, |error| error.kind().number()) })
}

fn event(CacheChange { key, before: previous, after, revision, .. }: CacheChange) -> WatchEvent {
    match after {
        Some(kv) => WatchEvent::Put { kv, previous },
        None => WatchEvent::Delete { key, revision, previous },
    }
}

fn held(handle: u64, token: FencingToken, lease: LeaseId) -> Value {
    json!({ "handle": handle, "epoch": token.epoch.get(), "revision": token.revision.get(), "lease": lease.get() })
}

fn transaction(answer: &TxnResponse) -> Result<Value, Error> {
    let results = answer.results.iter().map(|result| {
        Ok(match result {
            TxnResult::Put(put) => json!({ "put": {
            "previous": put.previous.as_ref().map(key_value),
            "lease": put.lease.map_or(0, LeaseId::get),
        } }),
            TxnResult::Get(get) => json!({ "get": { "kv": get.kv.as_ref().map(key_value) } }),
            TxnResult::Range(range) => json!({ "range": { "kvs": key_values(&range.clone()?.kvs) } }),
            TxnResult::Delete(delete) => json!({ "delete": {
            "deleted": u64::from(delete.deleted),
            "previous": key_values(delete.previous.as_slice()),
        } }),
            TxnResult::DeleteRange(delete) => {
                json!({ "delete": { "deleted": delete.deleted, "previous": key_values(&delete.previous) } })
            }
            TxnResult::Increment(sum) => json!({ "increment": { "value": sum.value } }),
            TxnResult::Txn(txn) => json!({ "txn": transaction(txn)? }),
            other => json!({ "unknown": format!("{other:?}") }),
        })
    });
    Ok(json!({ "succeeded": answer.succeeded, "results": results.collect::<Result<Vec<_>, Error>>()? }))
}

fn update(driver: &Driver, update: &WatchUpdate) -> Value {
    let events = update.events.iter().map(|event| match event {
        WatchEvent::Put { kv, previous } => {
            json!({ "kind": "put", "kv": key_value(kv), "previous": previous.as_ref().map(key_value) })
        }
        WatchEvent::Delete { key, revision, previous } => json!({
            "kind": "delete",
            "kv": { "key": encode(key), "mod_revision": revision.get() },
            "previous": previous.as_ref().map(key_value),
        }),
    });
    let events: Vec<Value> = events.filter(|_| !driver.loses_this_one()).collect();
    json!({ "revision": update.revision.get(), "events": events })
}

fn within(client: &Client, timeout: Option<Duration>) -> Client {
    timeout.map_or_else(|| client.clone(), |timeout| client.within(timeout))
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    ms(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

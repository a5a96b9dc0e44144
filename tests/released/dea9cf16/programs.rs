// Examples of a release's documentation, kept as they were.

// src/connect.rs:25
pub mod src_connect_25 {
use d_engine::prelude::*;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let engine = EmbeddedEngine::start_in(directory.path()).await?;
engine.wait_ready(Duration::from_secs(60)).await?;
let client = engine.connect().await?;
let guard = client.lock("locks/report").acquire().await?;
client.put("report", "done").await?;
guard.release().await?;

client.close().await;
engine.stop().await?;
Ok(()) }
}

// src/lib.rs:16
pub mod src_lib_16 {
use d_engine::prelude::*;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let file = directory.path().join("node.toml");
std::fs::write(&file, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db")))?;
let engine = EmbeddedEngine::start_with(&file).await?;
/*
let engine = EmbeddedEngine::start_in("./db").await?;
*/
engine.wait_ready(Duration::from_secs(5)).await?;

let client = engine.client();
let mut changes = client.watch("services/api").await?;
client.put("services/api", "10.0.0.1:8080").await?;
assert_eq!(client.get("services/api").await?.as_deref(), Some(&b"10.0.0.1:8080"[..]));
match changes.recv().await {
    Some(WatchEvent::Put(key, value)) => println!("{key:?} is {value:?}"),
    Some(WatchEvent::Delete(key)) => println!("{key:?} is gone"),
    None => println!("the watch ended: {:?}", changes.end_reason()),
}
engine.stop().await?;
Ok(()) }
}

// src/lib.rs:49
pub mod src_lib_49 {
use d_engine::prelude::*;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), d_engine::client::Error> {
if std::env::var_os("D_ENGINE_ENDPOINTS").is_none() { return Ok(()) }
let client = Client::builder().environment().connect().await?;
client.put("services/api", "10.0.0.1:8080").await?;
let found = client.get("services/api").await?.into_value();
assert!(found.is_some());
Ok(()) }
}

// client-rust/src/client/handle.rs:90
pub mod client_rust_src_client_handle_90 {
use super::run;
pub fn main() { run(async |client| {
let tenant = client.namespace("tenants/7/");
tenant.put("greeting", "hello").await?;
assert_eq!(client.get("tenants/7/greeting").await?.into_value().as_deref(), Some(&b"hello"[..]));
Ok(()) }) }
}

// client-rust/src/client/handle.rs:114
pub mod client_rust_src_client_handle_114 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{CancellationToken, ErrorKind, Outcome};

let token = CancellationToken::new();
let stop = token.clone();
std::thread::spawn(move || stop.cancel());
match client.cancelled_by(token).put("greeting", "hello").await {
    Ok(response) => println!("written before the cancellation, at revision {}", response.header.revision),
    Err(error) if error.outcome() == Outcome::NotApplied => assert_eq!(error.kind(), ErrorKind::Cancelled),
    Err(error) => println!("{error}"),
}
Ok(()) }) }
}

// client-rust/src/client/handle.rs:146
pub mod client_rust_src_client_handle_146 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;
use std::time::Duration;

let services = client.within(Duration::from_secs(3)).range(KeyRange::prefix("services/")).await?;
assert!(services.kvs.is_empty());
Ok(()) }) }
}

// client-rust/src/client/handle.rs:174
pub mod client_rust_src_client_handle_174 {
use super::run;
pub fn main() { run(async |_| {
use d_engine_client::{Client, ErrorKind};

let client = Client::builder().environment().connect().await?;
client.put("greeting", "hello").await?;
assert!(client.close().await, "no request was in flight");
assert_eq!(client.get("greeting").await.unwrap_err().kind(), ErrorKind::Closed);
Ok(()) }) }
}

// client-rust/src/client/options.rs:35
pub mod client_rust_src_client_options_35 {
use super::run;
pub fn main() { run(async |_| {
use std::time::Duration;

let endpoints: Vec<String> = std::env::var("D_ENGINE_ENDPOINTS").unwrap().split(',').map(Into::into).collect();
/*
let endpoints = ["127.0.0.1:9081", "127.0.0.1:9082"];
*/
let client = d_engine_client::Client::builder()
    .endpoints(endpoints)
    .call_timeout(Duration::from_secs(2))
    .connect()
    .await?;
client.put("greeting", "hello").await?;
Ok(()) }) }
}

// client-rust/src/connection/tls.rs:31
pub mod client_rust_src_connection_tls_31 {
pub fn main() {
async fn example() -> Result<(), d_engine_client::Error> {
use d_engine_client::{Client, TlsOptions};

let tls = TlsOptions::new().ca_file("ca.pem").identity_files("reader.pem", "reader.key");
let client = Client::builder().endpoints(["https://n1.example.org:9081"]).tls(tls).connect().await?;
Ok(())
}
}
}

// client-rust/src/lease/keeper.rs:278
pub mod client_rust_src_lease_keeper_278 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
let keeper = client.keep_alive(lease).await?;
assert!(keeper.is_alive());
Ok(()) }) }
}

// client-rust/src/lease/keeper.rs:297
pub mod client_rust_src_lease_keeper_297 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let keeper = client.keep_lease(Duration::from_secs(10)).await?;
client.put("services/api/node1", "10.0.0.1:8080").lease(keeper.id()).await?;
tokio::select! {
    () = keeper.lost() => println!("the lease was not renewed in time: the registration is gone"),
    () = std::future::ready(()) => println!("the work is done, the registration ends with the keeper"),
}
Ok(()) }) }
}

// client-rust/src/lease/requests.rs:294
pub mod client_rust_src_lease_requests_294 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
client.put("services/api/node1", "10.0.0.1:8080").lease(lease).await?;
assert_eq!(client.get("services/api/node1").await?.kv.and_then(|kv| kv.lease), Some(lease));
Ok(()) }) }
}

// client-rust/src/lease/requests.rs:314
pub mod client_rust_src_lease_requests_314 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;
let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
client.put("services/api/node1", "10.0.0.1:8080").lease(lease).await?;
assert_eq!(client.revoke_lease(lease).await?.deleted, 1);
Ok(()) }) }
}

// client-rust/src/lease/requests.rs:333
pub mod client_rust_src_lease_requests_333 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;
let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
assert_eq!(client.renew_lease(lease).await?.ttl, Duration::from_secs(10));
Ok(()) }) }
}

// client-rust/src/lease/requests.rs:350
pub mod client_rust_src_lease_requests_350 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;
let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
let left = client.lease_time_to_live(lease).await?.remaining;
assert!(left <= Duration::from_secs(10));
Ok(()) }) }
}

// client-rust/src/lease/requests.rs:369
pub mod client_rust_src_lease_requests_369 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;
let lease = client.grant_lease(Duration::from_secs(10)).await?.lease;
assert!(client.leases().all().await?.iter().any(|summary| summary.lease == lease));
Ok(()) }) }
}

// client-rust/src/lib.rs:5
pub mod client_rust_src_lib_5 {
use super::run;
pub fn main() { run(async |_| {
use d_engine_client::{Client, Outcome};

let client = Client::builder().environment().connect().await?;
match client.put("greeting", "hello").await {
    Ok(answer) => println!("written at revision {}", answer.header.revision),
    Err(error) if error.outcome() == Outcome::Unknown => println!("read it before writing again: {error}"),
    Err(error) => println!("not written: {error}"),
}
Ok(()) }) }
}

// client-rust/src/observe/metrics.rs:18
pub mod client_rust_src_observe_metrics_18 {
pub fn main() {
use d_engine_client::{Client, ClientMetrics};
use prometheus_client::registry::Registry;

let mut registry = Registry::default();
let metrics = ClientMetrics::new(&mut registry);
let builder = Client::builder().endpoints(["127.0.0.1:9081"]).observer(metrics);
let _: d_engine_client::ClientBuilder = builder;
}
}

// client-rust/src/observe/observer.rs:20
pub mod client_rust_src_observe_observer_20 {
pub fn main() {
use d_engine_client::{Attempt, Call, End, Observer};

struct Failures;

impl Observer for Failures {
    fn attempt_ended(&self, call: &Call, attempt: &Attempt<'_>) {
        if let End::Failed { kind, .. } = attempt.end {
            println!("{} at {}: {} after {:?}", call.operation, attempt.address, kind.name(), attempt.elapsed);
        }
    }
}
let _: d_engine_client::ClientBuilder = d_engine_client::Client::builder().observer(Failures);
}
}

// client-rust/src/recipes/candidate.rs:143
pub mod client_rust_src_recipes_candidate_143 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{Op, Txn};

let election = client.election("elections/migration");
let migration = election.lead("10.0.0.1", async |leadership| {
    client.txn(Txn::new().when(leadership.still_leads()).then(Op::put("schema", "2"))).await
});
assert!(migration.await?.is_some());
Ok(()) }) }
}

// client-rust/src/recipes/election.rs:158
pub mod client_rust_src_recipes_election_158 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{Op, Txn};

let leadership = client.election("scheduler").campaign("10.0.0.1:7000").await?;
let write = Txn::new().when(leadership.still_leads()).then(Op::put("tasks/1", "node 3"));
assert!(client.txn(write).await?.succeeded);
Ok(()) }) }
}

// client-rust/src/recipes/election.rs:340
pub mod client_rust_src_recipes_election_340 {
use super::run;
pub fn main() { run(async |client| {
let election = client.election("elections/scheduler");
let mut leaders = election.observe().await?;
let leadership = election.campaign("10.0.0.1:8080").await?;
println!("leading with token {}", leadership.token());
while let Some(leader) = leaders.next().await {
    if leader?.map(|leader| leader.token) == Some(leadership.token()) {
        break;
    }
}
Ok(()) }) }
}

// client-rust/src/recipes/fencing.rs:22
pub mod client_rust_src_recipes_fencing_22 {
pub fn main() {
use d_engine_client::{Epoch, FencingToken, Revision};

let earlier = FencingToken { epoch: Epoch(1), revision: Revision(9) };
let later: FencingToken = "10".parse().unwrap();
assert!(earlier < later);
assert_eq!(earlier.to_string(), "9");
}
}

// client-rust/src/recipes/lock.rs:120
pub mod client_rust_src_recipes_lock_120 {
use super::run;
pub fn main() { run(async |client| {
let guard = client.lock("jobs/nightly").label("backup").acquire().await?;
let status = client.lock("jobs/nightly").status().await?;
assert_eq!(status.holders[0].token, guard.token());
assert!(status.holders[0].description.ends_with(b"(backup)"));
Ok(()) }) }
}

// client-rust/src/recipes/lock.rs:234
pub mod client_rust_src_recipes_lock_234 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{Op, Txn};

let guard = client.lock("jobs/nightly").acquire().await?;
let write = Txn::new().when(guard.still_held()).then(Op::put("reports/today", "complete"));
assert!(client.txn(write).await?.succeeded);
Ok(()) }) }
}

// client-rust/src/recipes/lock.rs:325
pub mod client_rust_src_recipes_lock_325 {
use super::run;
pub fn main() { run(async |client| {
async fn write_to_the_shared_disk(_: d_engine_client::FencingToken) {}
let guard = client.lock("locks/disk-7").acquire().await?;
match guard.while_held(write_to_the_shared_disk(guard.token())).await {
    Some(()) => guard.release().await?,
    None => println!("another client may hold the lock now"),
}
Ok(()) }) }
}

// client-rust/src/recipes/lock.rs:357
pub mod client_rust_src_recipes_lock_357 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::ErrorKind;

let uploads = client.semaphore("locks/uploads", 2);
let first = uploads.clone().acquire().await?;
let _second = uploads.clone().acquire().await?;
assert!(uploads.clone().acquire_now().await.is_err_and(|error| error.kind() == ErrorKind::Locked));
first.release().await?;
let _third = uploads.acquire_now().await?;
Ok(()) }) }
}

// client-rust/src/recipes/once.rs:462
pub mod client_rust_src_recipes_once_462 {
use super::run;
pub fn main() { run(async |client| {
async fn send_report(_: d_engine_client::FencingToken) -> Result<(), d_engine_client::Error> { Ok(()) }
let midnight = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_767_225_600);
use d_engine_client::OnceResult;

match client.once("report", midnight).claim().await? {
    OnceResult::Won(run) => run.execute(send_report(run.token())).await?,
    OnceResult::Skipped { reason, record } => println!("{}: {}", reason.name(), record.holder),
}
Ok(()) }) }
}

// client-rust/src/recipes/registration/handle.rs:271
pub mod client_rust_src_recipes_registration_handle_271 {
use super::run;
pub fn main() { run(async |client| {
let registration = client.register("services/api/node1", "10.0.0.1:8080").await?;
assert!(client.get("services/api/node1").await?.into_value().is_some());
registration.close().await?;
Ok(()) }) }
}

// client-rust/src/recipes/update.rs:104
pub mod client_rust_src_recipes_update_104 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::Change;

client.put("admins", "alice").await?;
let updated = client.update("admins", |admins| match admins {
    Some(admins) => Change::put([&admins.value[..], b",bob"].concat()),
    None => Change::put("bob"),
});
assert_eq!(updated.await?.kv.map(|kv| kv.value).as_deref(), Some(&b"alice,bob"[..]));
Ok(()) }) }
}

// client-rust/src/recipes/update.rs:131
pub mod client_rust_src_recipes_update_131 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::Change;

client.put("limit", "many").await?;
let doubled = client.try_update("limit", |kv| -> Result<_, Box<dyn std::error::Error + Send + Sync>> {
    let Some(kv) = kv else { return Ok(Change::Keep) };
    let limit: u32 = str::from_utf8(&kv.value)?.parse()?;
    Ok(Change::put((2 * limit).to_string()))
});
assert!(doubled.await.is_err());
Ok(()) }) }
}

// client-rust/src/requests/access.rs:15
pub mod client_rust_src_requests_access_15 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_proto::v1::access_change::Change;

client.change_access(Change::AddRole("readers".into())).await?;
assert_eq!(client.access(None).await?.roles[0].name, "readers");
Ok(()) }) }
}

// client-rust/src/requests/cluster.rs:12
pub mod client_rust_src_requests_cluster_12 {
use super::run;
pub fn main() { run(async |client| {
let members = client.members().await?;
assert!(members.leader.is_some());
for member in members.members {
    println!("{} at {}", member.id, member.client_address);
}
Ok(()) }) }
}

// client-rust/src/requests/cluster.rs:32
pub mod client_rust_src_requests_cluster_32 {
use super::run;
pub fn main() { run(async |client| {
for member in client.members().await?.members {
    let status = client.status(&member.client_address).await?;
    println!("{} applied {} and is {:?}", member.id, status.applied_index, status.role);
}
Ok(()) }) }
}

// client-rust/src/requests/counter.rs:59
pub mod client_rust_src_requests_counter_59 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::ErrorKind;

assert_eq!(client.increment("seats", 3).await?.value, 3);
assert_eq!(client.increment("seats", -1).min(0).await?.value, 2);
let sold_out = client.increment("seats", -5).min(0).await.unwrap_err();
assert_eq!(sold_out.kind(), ErrorKind::OutOfBounds);
assert_eq!(client.get("seats").await?.into_value().as_deref(), Some(&b"2"[..]));
Ok(()) }) }
}

// client-rust/src/requests/history.rs:173
pub mod client_rust_src_requests_history_173 {
use super::run;
pub fn main() { run(async |client| {
client.put("config/workers", "4").await?;
client.delete("config/workers").await?;
let history = client.history("config/workers").await?;
let deletion = &history.changes[0];
assert_eq!(deletion.kv, None);
assert_eq!(deletion.previous.as_ref().unwrap().value, "4");
println!("complete after revision {}", history.begin.revision);
Ok(()) }) }
}

// client-rust/src/requests/history_rules.rs:74
pub mod client_rust_src_requests_history_rules_74 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

client.keep_history("config/", Duration::from_secs(90 * 24 * 3600)).await?;
client.put("config/workers", "4").await?;
assert!(client.history("config/workers").await?.changes[0].time.is_some());
Ok(()) }) }
}

// client-rust/src/requests/maintenance.rs:40
pub mod client_rust_src_requests_maintenance_40 {
use super::run;
pub fn main() { run(async |client| {
let old = client.put("greeting", "hello").await?.header.revision;
let new = client.put("greeting", "hello, world").await?.header.revision;
assert!(client.compact(new).await?.compacted_revision >= new);
assert!(client.get("greeting").revision(old).await.is_err());
Ok(()) }) }
}

// client-rust/src/requests/maintenance.rs:59
pub mod client_rust_src_requests_maintenance_59 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let response = client.compact_older_than(Duration::from_secs(3600)).await?;
println!("the oldest revision left is {}", response.compacted_revision);
Ok(()) }) }
}

// client-rust/src/requests/maintenance.rs:83
pub mod client_rust_src_requests_maintenance_83 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::Revision;

client.raise_revision(Revision(1_000_000)).await?;
assert!(client.put("greeting", "hello").await?.header.revision > Revision(1_000_000));
Ok(()) }) }
}

// client-rust/src/requests/membership.rs:74
pub mod client_rust_src_requests_membership_74 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let result = client.add_member("127.0.0.1:1").timeout(Duration::from_millis(300)).await;
assert!(result.is_err(), "no node runs there");
Ok(()) }) }
}

// client-rust/src/requests/membership.rs:96
pub mod client_rust_src_requests_membership_96 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let result = client.add_learner("127.0.0.1:1").timeout(Duration::from_millis(300)).await;
assert!(result.is_err(), "no node runs there");
Ok(()) }) }
}

// client-rust/src/requests/membership.rs:115
pub mod client_rust_src_requests_membership_115 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{ErrorKind, NodeId};

let error = client.promote_member(NodeId(77)).await.unwrap_err();
assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
Ok(()) }) }
}

// client-rust/src/requests/membership.rs:134
pub mod client_rust_src_requests_membership_134 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{ErrorKind, NodeId};

let error = client.demote_member(NodeId(77)).await.unwrap_err();
assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
Ok(()) }) }
}

// client-rust/src/requests/membership.rs:154
pub mod client_rust_src_requests_membership_154 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{ErrorKind, NodeId};

let error = client.remove_member(NodeId(77)).await.unwrap_err();
assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
Ok(()) }) }
}

// client-rust/src/requests/membership.rs:173
pub mod client_rust_src_requests_membership_173 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{ErrorKind, NodeId};

let error = client.transfer_leadership().to(NodeId(77)).await.unwrap_err();
assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "there is no such member");
Ok(()) }) }
}

// client-rust/src/requests/range.rs:118
pub mod client_rust_src_requests_range_118 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

for user in ["a", "b", "c"] {
    client.put(format!("users/{user}"), "active").await?;
}
let users = || client.range(KeyRange::prefix("users/")).limit(2);
let first = users().page(None).await?;
let second = users().page(first.cursor.as_deref()).await?;
assert_eq!((first.kvs.len(), second.kvs.len(), second.cursor), (2, 1, None));
Ok(()) }) }
}

// client-rust/src/requests/range.rs:227
pub mod client_rust_src_requests_range_227 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

for host in ["a", "b", "c"] {
    client.put(format!("services/{host}"), "up").await?;
}
assert_eq!(client.range(KeyRange::prefix("services/")).await?.kvs.len(), 3);
assert_eq!(client.range(KeyRange::prefix("services/")).limit(2).await?.kvs.len(), 2);
Ok(()) }) }
}

// client-rust/src/requests/raw.rs:150
pub mod client_rust_src_requests_raw_150 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_proto::v1::{PutRequest, answer::Reply, operation::Request};

let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..PutRequest::default() };
let Reply::Put(answer) = client.request(Request::Put(put)).await? else { unreachable!() };
assert!(answer.header.is_some());
Ok(()) }) }
}

// client-rust/src/requests/read.rs:211
pub mod client_rust_src_requests_read_211 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::Consistency;

client.put("greeting", "hello").await?;
let value = client.get("greeting").consistency(Consistency::Linearizable).await?.into_value();
assert_eq!(value.as_deref(), Some(&b"hello"[..]));
assert_eq!(client.get("nothing").await?.into_value(), None);
Ok(()) }) }
}

// client-rust/src/requests/read.rs:234
pub mod client_rust_src_requests_read_234 {
use super::run;
pub fn main() { run(async |client| {
client.put("a", "1").await?;
client.put("c", "3").await?;
let values = client.get_many(["a", "b", "c"]).values().await?;
assert_eq!(values, [Some("1".into()), None, Some("3".into())]);
let existing = client.get_many(["a", "b", "c"]).await?.kvs;
assert_eq!(existing.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"a", b"c"]);
Ok(()) }) }
}

// client-rust/src/requests/readiness.rs:88
pub mod client_rust_src_requests_readiness_88 {
use super::run;
pub fn main() { run(async |client| {
let readiness = client.readiness().await;
let (status, body) = if readiness.ready { (200, "ready".to_owned()) } else { (503, readiness.reason) };
println!("{status} {body}");
Ok(()) }) }
}

// client-rust/src/requests/txn.rs:242
pub mod client_rust_src_requests_txn_242 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{Compare, Op, Txn};

let claim = Txn::new()
    .when(Compare::missing("owner"))
    .then(Op::put("owner", "me"))
    .otherwise(Op::get("owner"));
assert!(client.txn(claim.clone()).await?.succeeded);
assert!(!client.txn(claim).await?.succeeded);
Ok(()) }) }
}

// client-rust/src/requests/txn.rs:451
pub mod client_rust_src_requests_txn_451 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::{Op, Txn};

let both = Txn::new().then(Op::put("left", "1")).then(Op::put("right", "1"));
let revision = client.txn(both).await?.header.revision;
let kvs = client.get_many(["left", "right"]).await?.kvs;
assert!(kvs.iter().all(|kv| kv.mod_revision == revision));
Ok(()) }) }
}

// client-rust/src/requests/write.rs:302
pub mod client_rust_src_requests_write_302 {
use super::run;
pub fn main() { run(async |client| {
let first = client.put("greeting", "hello").await?;
let second = client.put("greeting", "hello, world").return_previous().await?;
assert!(second.header.revision > first.header.revision);
assert_eq!(second.previous.map(|kv| kv.value).as_deref(), Some(&b"hello"[..]));
Ok(()) }) }
}

// client-rust/src/requests/write.rs:324
pub mod client_rust_src_requests_write_324 {
use super::run;
pub fn main() { run(async |client| {
client.put("greeting", "hello").await?;
assert!(client.delete("greeting").await?.deleted);
assert!(!client.delete("greeting").await?.deleted);
Ok(()) }) }
}

// client-rust/src/requests/write.rs:343
pub mod client_rust_src_requests_write_343 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

client.put("jobs/1", "done").await?;
client.put("jobs/2", "done").await?;
assert_eq!(client.delete_range(KeyRange::prefix("jobs/")).await?.deleted, 2);
Ok(()) }) }
}

// client-rust/src/requests/write.rs:366
pub mod client_rust_src_requests_write_366 {
use super::run;
pub fn main() { run(async |client| {
let created = client.compare_and_swap("counter", None::<&[u8]>, "1").await?;
let swapped = client.compare_and_swap("counter", Some("1"), "2").await?;
let late = client.compare_and_swap("counter", Some("1"), "3").await?;
assert_eq!((created.succeeded, swapped.succeeded, late.succeeded), (true, true, false));
assert_eq!(late.current.map(|kv| kv.value).as_deref(), Some(&b"2"[..]));

let claim = || client.compare_and_swap("owner", None::<&[u8]>, "me").ttl(std::time::Duration::from_secs(9));
assert!(claim().await?.succeeded);
assert_eq!(claim().await?.current.map(|kv| kv.value).as_deref(), Some(&b"me"[..]));
Ok(()) }) }
}

// client-rust/src/types/kv.rs:123
pub mod client_rust_src_types_kv_123 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

client.put("limits", "10").await?;
client.put("limits/cpu", "2").await?;
let limits = client.cache(KeyRange::key("limits")).await?;
assert_eq!(limits.len()?, 1);
Ok(()) }) }
}

// client-rust/src/watch/cache.rs:77
pub mod client_rust_src_watch_cache_77 {
use super::run;
pub fn main() { run(async |client| {
let settings = client.cache_prefix("settings/").lazy();
match settings.get("settings/theme") {
    Ok(theme) => println!("the theme is {theme:?}"),
    Err(error) => println!("not ready: {error}"),
}
settings.loaded().await?;
assert!(settings.is_empty()?);
Ok(()) }) }
}

// client-rust/src/watch/cache.rs:436
pub mod client_rust_src_watch_cache_436 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

let services = client.cache(KeyRange::prefix("services/")).await?;
let written = client.put("services/a", "10.0.0.1:80").await?.header.revision;
services.wait_for(written).await?;
assert!(services.get("services/a")?.is_some());
Ok(()) }) }
}

// client-rust/src/watch/cache.rs:456
pub mod client_rust_src_watch_cache_456 {
use super::run;
pub fn main() { run(async |client| {
let services = client.cache_prefix("services/").await?;
let mut changes = services.changes();
client.put("services/a", "10.0.0.1:80").await?;
if let Some(change) = changes.next().await {
    println!("{:?}: {:?} -> {:?}", change.key, change.before, change.after);
}
Ok(()) }) }
}

// client-rust/src/watch/snapshot.rs:127
pub mod client_rust_src_watch_snapshot_127 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

client.put("services/a", "10.0.0.1:80").await?;
let mut services = client.watch_from_snapshot(KeyRange::prefix("services/")).await?;
assert_eq!(services.kvs.len(), 1);
let next = client.put("services/b", "10.0.0.2:80").await?.header.revision;
while let Some(update) = services.watch.next().await {
    if update?.revision >= next {
        break;
    }
}
Ok(()) }) }
}

// client-rust/src/watch/stream.rs:262
pub mod client_rust_src_watch_stream_262 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::WatchEvent;

let mut watch = client.watch("greeting").await?;
client.put("greeting", "hello").await?;
client.delete("greeting").await?;
'events: while let Some(update) = watch.next().await {
    for event in update?.events {
        match event {
            WatchEvent::Put { kv, .. } => println!("{:?} = {:?}", kv.key, kv.value),
            WatchEvent::Delete { .. } => break 'events,
        }
    }
}
Ok(()) }) }
}

// client-rust/src/watch/stream.rs:291
pub mod client_rust_src_watch_stream_291 {
use super::run;
pub fn main() { run(async |client| {
let revision = client.put("services/api", "10.0.0.1:8080").await?.header.revision;
let mut watch = client.watch_prefix("services/").from(revision).await?;
let update = watch.next().await.expect("a watch goes on by itself")?;
assert_eq!(update.events[0].key(), &b"services/api"[..]);
Ok(()) }) }
}

// client-rust/src/watch/stream.rs:309
pub mod client_rust_src_watch_stream_309 {
use super::run;
pub fn main() { run(async |client| {
use d_engine_client::KeyRange;

let revision = client.put("b", "1").await?.header.revision;
let mut watch = client.watch_range(KeyRange::between("a", "c")).from(revision).await?;
assert_eq!(watch.next().await.expect("a watch goes on by itself")?.revision, revision);
Ok(()) }) }
}

// server/src/embedded/client.rs:366
pub mod server_src_embedded_client_366 {
use d_engine_server::embedded::{EmbeddedEngine, WatchEvent, WatchRequest};
use std::collections::BTreeMap;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let file = directory.path().join("node.toml");
std::fs::write(&file, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db")))?;
let engine = EmbeddedEngine::start_with(&file).await?;
engine.wait_ready(std::time::Duration::from_secs(5)).await?;
let client = engine.client();
client.put("services/a", "10.0.0.1:80").await?;
let mut services = client.watch_from_snapshot(WatchRequest::prefix("services/")).await?;
let mut cache: BTreeMap<_, _> = services.pairs.into_iter().collect();
client.put("services/b", "10.0.0.2:80").await?;
match services.watch.recv().await {
    Some(WatchEvent::Put(key, value)) => drop(cache.insert(key, value)),
    Some(WatchEvent::Delete(key)) => drop(cache.remove(&key)),
    None => println!("the watch ended: {:?}", services.watch.end_reason()),
}
assert_eq!(cache.len(), 2);
engine.stop().await?;
Ok(()) }
}

// server/src/embedded/engine.rs:33
pub mod server_src_embedded_engine_33 {
use d_engine_server::embedded::EmbeddedEngine;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let file = directory.path().join("node.toml");
std::fs::write(&file, format!("[cluster]\ndb_root_dir = {:?}", directory.path().join("db")))?;
let engine = EmbeddedEngine::start_with(&file).await?;
/*
let engine = EmbeddedEngine::start().await?;
*/
let leader = engine.wait_ready(Duration::from_secs(5)).await?;
assert!(engine.is_leader() && leader.leader_id == engine.node_id());

let client = engine.client();
client.put(b"greeting", b"hello").await?;
assert_eq!(client.get(b"greeting").await?.as_deref(), Some(&b"hello"[..]));
engine.stop().await?;
Ok(()) }
}

// server/src/embedded/engine.rs:129
pub mod server_src_embedded_engine_129 {
use d_engine_server::embedded::EmbeddedEngine;
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let engine = EmbeddedEngine::start_in(directory.path()).await?;
let (status, text) = match engine.problem() {
    None => (200, "ready".to_owned()),
    Some(problem) => (503, problem),
};
engine.stop().await?;
assert!([200, 503].contains(&status) && !text.is_empty() && engine.problem().is_some());
Ok(()) }
}

// server/src/embedded/engine.rs:226
pub mod server_src_embedded_engine_226 {
use d_engine_server::embedded::EmbeddedEngine;
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let engine = EmbeddedEngine::start_in(directory.path()).await?;
let mut membership = engine.watch_membership();
let members = membership.wait_for(|membership| !membership.members.is_empty()).await?.clone();
for (id, (member, is_voter)) in &members.members {
    println!("{id} at {}{}", member.peer_address, if *is_voter { "" } else { ", a learner" });
}
assert_eq!(members.voters().map(|id| id.get()).collect::<Vec<_>>(), [engine.node_id()]);
engine.stop().await?;
Ok(()) }
}

// server/src/embedded/engine.rs:263
pub mod server_src_embedded_engine_263 {
use d_engine_proto::NodeId;
use d_engine_server::consensus::MemberChange;

use d_engine_server::embedded::EmbeddedEngine;
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let engine = EmbeddedEngine::start_in(directory.path()).await?;
engine.wait_ready(std::time::Duration::from_secs(5)).await?;
let (consensus, lost) = (engine.consensus()?, NodeId(3));
if consensus.membership().get(lost).is_some() {
    let force = false;
    consensus.change_members(MemberChange::Remove(lost), force).await?;
}
engine.stop().await?;
Ok(()) }
}

// server/src/embedded/engine.rs:315
pub mod server_src_embedded_engine_315 {
use d_engine_server::embedded::EmbeddedEngine;
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let file = directory.path().join("node.toml");
let configuration = "[cluster]\nlisten_address = \"127.0.0.1:0\"";
let configuration = format!("{configuration}\ndb_root_dir = {:?}", directory.path().join("db"));
std::fs::write(&file, configuration)?;
let engine = EmbeddedEngine::start_with(&file).await?;
assert_ne!(engine.listen_address().ok_or("no port")?.port(), 0);
engine.stop().await?;
Ok(()) }
}

// server/src/embedded/engine.rs:362
pub mod server_src_embedded_engine_362 {
use d_engine_server::embedded::EmbeddedEngine;
async fn serve_requests() {}
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let engine = EmbeddedEngine::start_in(directory.path()).await?;
tokio::select! {
    () = serve_requests() => engine.stop().await?,
    // After a failure the process has to exit too, so that its supervisor restarts it.
    ended = engine.ended() => ended?,
}
Ok(()) }
}

// server/src/embedded/error.rs:115
pub mod server_src_embedded_error_115 {
pub fn main() {
use d_engine_server::embedded::LocalClientError;

assert!(LocalClientError::NotReady { problem: "no leader is known".to_owned() }.is_retryable());
assert!(!LocalClientError::Stopped.is_retryable());
}
}

// server/src/embedded/replica.rs:28
pub mod server_src_embedded_replica_28 {
use d_engine_server::config::RaftNodeConfig;
use d_engine_server::embedded::Replica;
use d_engine_server::state_machine::{Context, Machine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter {
    total: u64,
}

impl Machine for Counter {
    const NAME: &'static str = "counter";
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64, _: &Context) -> u64 {
        self.total = self.total.saturating_add(amount);
        self.total
    }
}

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let replica = Replica::start(RaftNodeConfig::dev(directory.path()), Counter::default()).await?;
assert_eq!(replica.execute(5).await?, 5);
assert_eq!(replica.read(|counter| counter.total).await?, 5);
replica.engine().stop().await?;
Ok(()) }
}

// server/src/embedded/start.rs:37
pub mod server_src_embedded_start_37 {
use d_engine_server::embedded::EmbeddedEngine;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let engine = EmbeddedEngine::start_in(directory.path()).await?;
engine.wait_ready(Duration::from_secs(5)).await?;
engine.client().put("greeting", "hello").await?;
engine.stop().await?;
Ok(()) }
}

// server/src/embedded/start.rs:73
pub mod server_src_embedded_start_73 {
use d_engine_server::config::RaftNodeConfig;
use d_engine_server::embedded::EmbeddedEngine;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = tempfile::tempdir()?;
let (node_id, data_dir) = (7, directory.path());
let mut config = RaftNodeConfig::new()?;
config.cluster.node_id = node_id;
config.cluster.db_root_dir = data_dir.join("engine");
let engine = EmbeddedEngine::start_configured(config).await?;
assert_eq!(engine.node_id(), node_id);
engine.stop().await?;
Ok(()) }
}

// server/src/lib.rs:3
pub mod server_src_lib_3 {
use d_engine_server::embedded::EmbeddedEngine;
use std::time::Duration;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let engine = EmbeddedEngine::start_in(directory.path()).await?;
    engine.wait_ready(Duration::from_secs(30)).await?;

    let client = engine.client();
    client.put("greeting", "hello").await?;
    assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hello"[..]));

    engine.stop().await?;
    Ok(())
}
}

// server/src/node/builder.rs:52
pub mod server_src_node_builder_52 {
use d_engine_server::config::RaftNodeConfig;
use d_engine_server::node::NodeBuilder;
use d_engine_server::state_machine::kv::KvStateMachine;
use d_engine_server::storage::RocksDBStorageEngine;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
let directory = std::env::temp_dir().join(format!("d-engine-builder-{}", std::process::id()));
let mut config = RaftNodeConfig::dev(&directory);
config.cluster.listen_address = Some("127.0.0.1:9871".into());
/*
let config = RaftNodeConfig::new()?.with_override_config("config/n1")?;
*/
let config = config.validate()?;
let (stop, stopped) = tokio::sync::watch::channel(());
let node = NodeBuilder::init(config, stopped)
    .storage_engine(RocksDBStorageEngine::new(directory.join("log"))?)
    .state_machine(KvStateMachine::new(directory.join("state"))?)
    .start()
    .await?;
stop.send(())?;
node.run().await?;
std::fs::remove_dir_all(directory)?;
Ok(()) }
}

pub const ALL: &[(&str, fn())] = &[
    ("src_connect_25", || assert!(Ended::well(src_connect_25::main()))),
    ("src_lib_16", || assert!(Ended::well(src_lib_16::main()))),
    ("src_lib_49", || assert!(Ended::well(src_lib_49::main()))),
    ("client_rust_src_client_handle_90", || assert!(Ended::well(client_rust_src_client_handle_90::main()))),
    ("client_rust_src_client_handle_114", || assert!(Ended::well(client_rust_src_client_handle_114::main()))),
    ("client_rust_src_client_handle_146", || assert!(Ended::well(client_rust_src_client_handle_146::main()))),
    ("client_rust_src_client_handle_174", || assert!(Ended::well(client_rust_src_client_handle_174::main()))),
    ("client_rust_src_client_options_35", || assert!(Ended::well(client_rust_src_client_options_35::main()))),
    ("client_rust_src_lease_keeper_278", || assert!(Ended::well(client_rust_src_lease_keeper_278::main()))),
    ("client_rust_src_lease_keeper_297", || assert!(Ended::well(client_rust_src_lease_keeper_297::main()))),
    ("client_rust_src_lease_requests_294", || assert!(Ended::well(client_rust_src_lease_requests_294::main()))),
    ("client_rust_src_lease_requests_314", || assert!(Ended::well(client_rust_src_lease_requests_314::main()))),
    ("client_rust_src_lease_requests_333", || assert!(Ended::well(client_rust_src_lease_requests_333::main()))),
    ("client_rust_src_lease_requests_350", || assert!(Ended::well(client_rust_src_lease_requests_350::main()))),
    ("client_rust_src_lease_requests_369", || assert!(Ended::well(client_rust_src_lease_requests_369::main()))),
    ("client_rust_src_lib_5", || assert!(Ended::well(client_rust_src_lib_5::main()))),
    ("client_rust_src_observe_metrics_18", || assert!(Ended::well(client_rust_src_observe_metrics_18::main()))),
    ("client_rust_src_observe_observer_20", || assert!(Ended::well(client_rust_src_observe_observer_20::main()))),
    ("client_rust_src_recipes_candidate_143", || assert!(Ended::well(client_rust_src_recipes_candidate_143::main()))),
    ("client_rust_src_recipes_election_158", || assert!(Ended::well(client_rust_src_recipes_election_158::main()))),
    ("client_rust_src_recipes_election_340", || assert!(Ended::well(client_rust_src_recipes_election_340::main()))),
    ("client_rust_src_recipes_fencing_22", || assert!(Ended::well(client_rust_src_recipes_fencing_22::main()))),
    ("client_rust_src_recipes_lock_120", || assert!(Ended::well(client_rust_src_recipes_lock_120::main()))),
    ("client_rust_src_recipes_lock_234", || assert!(Ended::well(client_rust_src_recipes_lock_234::main()))),
    ("client_rust_src_recipes_lock_325", || assert!(Ended::well(client_rust_src_recipes_lock_325::main()))),
    ("client_rust_src_recipes_lock_357", || assert!(Ended::well(client_rust_src_recipes_lock_357::main()))),
    ("client_rust_src_recipes_once_462", || assert!(Ended::well(client_rust_src_recipes_once_462::main()))),
    ("client_rust_src_recipes_registration_handle_271", || assert!(Ended::well(client_rust_src_recipes_registration_handle_271::main()))),
    ("client_rust_src_recipes_update_104", || assert!(Ended::well(client_rust_src_recipes_update_104::main()))),
    ("client_rust_src_recipes_update_131", || assert!(Ended::well(client_rust_src_recipes_update_131::main()))),
    ("client_rust_src_requests_access_15", || assert!(Ended::well(client_rust_src_requests_access_15::main()))),
    ("client_rust_src_requests_cluster_12", || assert!(Ended::well(client_rust_src_requests_cluster_12::main()))),
    ("client_rust_src_requests_cluster_32", || assert!(Ended::well(client_rust_src_requests_cluster_32::main()))),
    ("client_rust_src_requests_counter_59", || assert!(Ended::well(client_rust_src_requests_counter_59::main()))),
    ("client_rust_src_requests_history_173", || assert!(Ended::well(client_rust_src_requests_history_173::main()))),
    ("client_rust_src_requests_history_rules_74", || assert!(Ended::well(client_rust_src_requests_history_rules_74::main()))),
    ("client_rust_src_requests_maintenance_40", || assert!(Ended::well(client_rust_src_requests_maintenance_40::main()))),
    ("client_rust_src_requests_maintenance_59", || assert!(Ended::well(client_rust_src_requests_maintenance_59::main()))),
    ("client_rust_src_requests_maintenance_83", || assert!(Ended::well(client_rust_src_requests_maintenance_83::main()))),
    ("client_rust_src_requests_membership_74", || assert!(Ended::well(client_rust_src_requests_membership_74::main()))),
    ("client_rust_src_requests_membership_96", || assert!(Ended::well(client_rust_src_requests_membership_96::main()))),
    ("client_rust_src_requests_membership_115", || assert!(Ended::well(client_rust_src_requests_membership_115::main()))),
    ("client_rust_src_requests_membership_134", || assert!(Ended::well(client_rust_src_requests_membership_134::main()))),
    ("client_rust_src_requests_membership_154", || assert!(Ended::well(client_rust_src_requests_membership_154::main()))),
    ("client_rust_src_requests_membership_173", || assert!(Ended::well(client_rust_src_requests_membership_173::main()))),
    ("client_rust_src_requests_range_118", || assert!(Ended::well(client_rust_src_requests_range_118::main()))),
    ("client_rust_src_requests_range_227", || assert!(Ended::well(client_rust_src_requests_range_227::main()))),
    ("client_rust_src_requests_raw_150", || assert!(Ended::well(client_rust_src_requests_raw_150::main()))),
    ("client_rust_src_requests_read_211", || assert!(Ended::well(client_rust_src_requests_read_211::main()))),
    ("client_rust_src_requests_read_234", || assert!(Ended::well(client_rust_src_requests_read_234::main()))),
    ("client_rust_src_requests_readiness_88", || assert!(Ended::well(client_rust_src_requests_readiness_88::main()))),
    ("client_rust_src_requests_txn_242", || assert!(Ended::well(client_rust_src_requests_txn_242::main()))),
    ("client_rust_src_requests_txn_451", || assert!(Ended::well(client_rust_src_requests_txn_451::main()))),
    ("client_rust_src_requests_write_302", || assert!(Ended::well(client_rust_src_requests_write_302::main()))),
    ("client_rust_src_requests_write_324", || assert!(Ended::well(client_rust_src_requests_write_324::main()))),
    ("client_rust_src_requests_write_343", || assert!(Ended::well(client_rust_src_requests_write_343::main()))),
    ("client_rust_src_requests_write_366", || assert!(Ended::well(client_rust_src_requests_write_366::main()))),
    ("client_rust_src_types_kv_123", || assert!(Ended::well(client_rust_src_types_kv_123::main()))),
    ("client_rust_src_watch_cache_77", || assert!(Ended::well(client_rust_src_watch_cache_77::main()))),
    ("client_rust_src_watch_cache_436", || assert!(Ended::well(client_rust_src_watch_cache_436::main()))),
    ("client_rust_src_watch_cache_456", || assert!(Ended::well(client_rust_src_watch_cache_456::main()))),
    ("client_rust_src_watch_snapshot_127", || assert!(Ended::well(client_rust_src_watch_snapshot_127::main()))),
    ("client_rust_src_watch_stream_262", || assert!(Ended::well(client_rust_src_watch_stream_262::main()))),
    ("client_rust_src_watch_stream_291", || assert!(Ended::well(client_rust_src_watch_stream_291::main()))),
    ("client_rust_src_watch_stream_309", || assert!(Ended::well(client_rust_src_watch_stream_309::main()))),
    ("server_src_embedded_client_366", || assert!(Ended::well(server_src_embedded_client_366::main()))),
    ("server_src_embedded_engine_33", || assert!(Ended::well(server_src_embedded_engine_33::main()))),
    ("server_src_embedded_engine_129", || assert!(Ended::well(server_src_embedded_engine_129::main()))),
    ("server_src_embedded_engine_226", || assert!(Ended::well(server_src_embedded_engine_226::main()))),
    ("server_src_embedded_engine_263", || assert!(Ended::well(server_src_embedded_engine_263::main()))),
    ("server_src_embedded_engine_315", || assert!(Ended::well(server_src_embedded_engine_315::main()))),
    ("server_src_embedded_engine_362", || assert!(Ended::well(server_src_embedded_engine_362::main()))),
    ("server_src_embedded_error_115", || assert!(Ended::well(server_src_embedded_error_115::main()))),
    ("server_src_embedded_replica_28", || assert!(Ended::well(server_src_embedded_replica_28::main()))),
    ("server_src_embedded_start_37", || assert!(Ended::well(server_src_embedded_start_37::main()))),
    ("server_src_embedded_start_73", || assert!(Ended::well(server_src_embedded_start_73::main()))),
    ("server_src_lib_3", || assert!(Ended::well(server_src_lib_3::main()))),
    ("server_src_node_builder_52", || assert!(Ended::well(server_src_node_builder_52::main()))),
];

// Examples of a release's documentation. tidy: long because they are kept as they were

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

client.close_within(Duration::from_secs(5)).await;
engine.stop().await?;
Ok(()) }
}

// client-rust/src/client/handle.rs:90
pub mod client_rust_src_client_handle_90 {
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

// client-rust/src/lease/keeper.rs:360
pub mod client_rust_src_lease_keeper_360 {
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

// client-rust/src/recipes/lock.rs:146
pub mod client_rust_src_recipes_lock_146 {
use super::run;
pub fn main() { run(async |client| {
let guard = client.lock("jobs/nightly").label("backup").acquire().await?;
let status = client.lock("jobs/nightly").status().await?;
assert_eq!(status.holders[0].token, guard.token());
assert!(status.holders[0].description.ends_with(b"(backup)"));
Ok(()) }) }
}

// client-rust/src/recipes/lock.rs:294
pub mod client_rust_src_recipes_lock_294 {
use super::run;
pub fn main() { run(async |client| {
async fn write_to_the_shared_disk(_: d_engine_client::FencingToken) {}
let guard = client.lock("locks/disk-7").acquire().await?;
tokio::select! {
    () = write_to_the_shared_disk(guard.token()) => guard.release().await?,
    () = guard.lost() => println!("another client may hold the lock now"),
}
Ok(()) }) }
}

// client-rust/src/recipes/lock.rs:327
pub mod client_rust_src_recipes_lock_327 {
use super::run;
pub fn main() { run(async |client| {
let uploads = client.semaphore("locks/uploads", 2);
let first = uploads.clone().acquire().await?;
let _second = uploads.clone().acquire().await?;
assert!(uploads.clone().try_acquire().await?.is_none());
first.release().await?;
assert!(uploads.try_acquire().await?.is_some());
Ok(()) }) }
}

// client-rust/src/requests/counter.rs:107
pub mod client_rust_src_requests_counter_107 {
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

// client-rust/src/requests/maintenance.rs:59
pub mod client_rust_src_requests_maintenance_59 {
use super::run;
pub fn main() { run(async |client| {
use std::time::Duration;

let response = client.compact_older_than(Duration::from_secs(3600)).await?;
println!("the oldest revision left is {}", response.compacted_revision);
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

pub const ALL: &[(&str, fn())] = &[
    ("src_connect_25", || assert!(Ended::well(src_connect_25::main()))),
    ("client_rust_src_client_handle_90", || assert!(Ended::well(client_rust_src_client_handle_90::main()))),
    ("client_rust_src_lease_keeper_360", || assert!(Ended::well(client_rust_src_lease_keeper_360::main()))),
    ("client_rust_src_recipes_lock_146", || assert!(Ended::well(client_rust_src_recipes_lock_146::main()))),
    ("client_rust_src_recipes_lock_294", || assert!(Ended::well(client_rust_src_recipes_lock_294::main()))),
    ("client_rust_src_recipes_lock_327", || assert!(Ended::well(client_rust_src_recipes_lock_327::main()))),
    ("client_rust_src_requests_counter_107", || assert!(Ended::well(client_rust_src_requests_counter_107::main()))),
    ("client_rust_src_requests_maintenance_59", || assert!(Ended::well(client_rust_src_requests_maintenance_59::main()))),
    ("client_rust_src_requests_membership_74", || assert!(Ended::well(client_rust_src_requests_membership_74::main()))),
    ("client_rust_src_requests_membership_96", || assert!(Ended::well(client_rust_src_requests_membership_96::main()))),
    ("client_rust_src_requests_membership_115", || assert!(Ended::well(client_rust_src_requests_membership_115::main()))),
    ("client_rust_src_requests_membership_134", || assert!(Ended::well(client_rust_src_requests_membership_134::main()))),
    ("client_rust_src_requests_membership_154", || assert!(Ended::well(client_rust_src_requests_membership_154::main()))),
    ("client_rust_src_requests_membership_173", || assert!(Ended::well(client_rust_src_requests_membership_173::main()))),
];

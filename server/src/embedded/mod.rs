//! Runs the engine inside an application's process. The application starts, queries and stops it with function calls,
//! without gRPC.
//!
//! ```text
//! EmbeddedEngine ── owns ──▶ Node ──▶ Engine, or the application's state machine
//!       │                                ▲
//!       └── client() ──▶ EmbeddedClient ─┘   (until the engine stops)
//! ```
//!
//! An [`EmbeddedEngine`] starts and stops a node; an [`EmbeddedClient`] reads and writes its data. The client never
//! forwards a write to another node and never retries one: a follower returns an error that names the leader, and the
//! application decides what to do. Requests follow the same rules as those of gRPC clients.
//!
//! The `d-engine` crate adds `connect()`, which returns the full gRPC client over an in-process transport. That client
//! forwards and retries writes, and has transactions, leases, locks and elections.
//!
//! A [`Replica`] is an engine that replicates the application's own state instead of the key-value store.

mod client;
mod endpoint;
mod engine;
mod engine_task;
mod error;
mod leader;
mod open_engines;
mod replica;
mod replica_leader;
mod runtime;
mod start;
mod watch;

pub use client::{EmbeddedClient, LocalKvClient};
pub use d_engine_proto::{TimeToLive, WatchEvent};
#[doc(hidden)]
pub use endpoint::InProcessEndpoint;
pub use engine::EmbeddedEngine;
pub use error::{EmbeddedError, LocalClientError};
pub use replica::Replica;
pub use replica_leader::Leader;
pub use watch::{EventReceiver, SnapshotWatch, WatchReceiver, WatchRequest};

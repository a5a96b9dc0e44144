//! The client against nodes that fail in every way, using the pipeline. `unary.rs` repeats most of these tests without
//! it.

#![allow(clippy::unwrap_used, clippy::panic)]

mod cache;
mod control;
mod exactly_once;
mod fake_store;
mod faults;
mod history;
mod holds;
mod leases;
mod observe;
mod pipeline;
mod recipes;
mod registrations;
mod runtimes;
mod slow;
mod support;
mod unary;
mod updates;
mod virtual_time;
mod watch;

use d_engine_test_seed as seed;

/// Whether the clients that `support` builds use the pipeline.
const PIPELINED: bool = true;

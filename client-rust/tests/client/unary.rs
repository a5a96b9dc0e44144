//! Runs the tests of the client again with unary calls instead of the pipeline, except those of watches, which have
//! their own stream in either case. The nodes lack the control stream here.

#![allow(clippy::duplicate_mod, reason = "the same tests with another `PIPELINED`")]

#[path = "cache.rs"]
mod cache;
#[path = "exactly_once.rs"]
mod exactly_once;
#[path = "fake_store.rs"]
mod fake_store;
#[path = "faults.rs"]
mod faults;
#[path = "leases.rs"]
mod leases;
#[path = "recipes.rs"]
mod recipes;
#[path = "slow.rs"]
mod slow;
#[path = "support.rs"]
mod support;

/// Whether the clients that `support` builds use the pipeline.
const PIPELINED: bool = false;

//! Runs the tests of the client again with unary calls instead of the pipeline, except those of watches, which have
//! their own stream in either case.

#![allow(clippy::unwrap_used, clippy::panic)]

mod cache;
mod exactly_once;
mod fake_store;
mod faults;
mod leases;
mod recipes;
mod support;

use d_engine_test_seed as seed;

/// Whether the clients that `support` builds use the pipeline.
const PIPELINED: bool = false;

//! What the benchmark programs share: callers that load a cluster, and tables.
//!
//! It measures and reports, without judging the results; no product crate may depend on it.

#![expect(
    clippy::expect_used,
    reason = "a measurement that cannot go on is worth nothing: a panic is its error message"
)]

pub mod callers;
pub mod tables;

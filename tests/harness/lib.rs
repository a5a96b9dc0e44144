//! Test support on real processes: clusters of `d-engine` servers, faults, and checkers of the outcome.
//!
//! Everything here serves tests, and panics with a message that says what was expected. No product crate may depend on
//! it.
#![expect(clippy::cast_possible_truncation, reason = "the numbers of tests are small")]

pub mod checkers;
pub mod cluster;
pub mod faults;
pub mod load;
pub mod source;
pub mod wait;

pub use d_engine_test_seed as seed;

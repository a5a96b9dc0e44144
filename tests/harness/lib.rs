//! Test support on real processes: clusters of `d-engine` servers, faults, and checkers of the outcome.
//!
//! Everything here serves tests, and panics with a message that says what was expected. No product crate may depend on
//! it.
#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::cast_possible_truncation,
    reason = "test support: a failed step ends the test with a message"
)]

pub mod checkers;
pub mod cluster;
pub mod faults;
pub mod load;
pub mod source;
pub mod wait;

pub use d_engine_test_seed as seed;

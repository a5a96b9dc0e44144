//! Tests that an application runs on its own state machine, without a cluster: [`check_machine`] for a
//! [`Machine`](super::Machine), and [`check_state_machine`] for a [`StateMachine`](super::StateMachine).
//!
//! These tests cover only the code that the given commands reach, so include every kind of command, and some that are
//! rejected. The tests run in one process, so they miss a dependency on the host or on a coarse clock, and the effects
//! of a power failure.

mod machine;
mod state_machine;
#[cfg(test)]
mod tests;

use std::fmt::{Debug, Display};

pub use machine::check_machine;
pub use state_machine::check_state_machine;

const STEP_MS: u64 = 1000;

/// The first contract rule that a state machine has violated, and where.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Violation(String);

impl Violation {
    fn with_location(self, location: &str) -> Self {
        Self(format!("{location}: {self}"))
    }
}

fn expect_equal<T: PartialEq + Debug>(rule: &str, expected: &T, found: &T) -> Result<(), Violation> {
    if expected == found { Ok(()) } else { Err(Violation(format!("{rule}: expected {expected:?}, found {found:?}"))) }
}

fn expect_ok<T>(what: &str, result: Result<T, impl Display>) -> Result<T, Violation> {
    result.map_err(|error| Violation(format!("{what} failed: {error}")))
}

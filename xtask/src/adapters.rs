//! Tests the adapters for schedulers, locks and rate limiters with the real frameworks, in several processes.

use anyhow::Result;
use xshell::cmd;

use crate::checkout::Checkout;
use crate::languages::{self, go, kotlin, node, python};

/// The stage `adapters`.
pub fn test(x: &Checkout) -> Result<()> {
    let x = &languages::for_tests(x);
    go::prepare_tests(x)?;
    python::prepare_tests(x)?;
    node::prepare_tests(x)?;
    // Also compiles the replicas in Java.
    kotlin::maven_for_tests(x, &["test", "-Dtest=*IT"])?;
    let tools = python::tools(x);
    Ok(cmd!(x, "{tools}/pytest --durations=5 tests/external/adapters").env("PYTHONPATH", x.path("python")).run()?)
}

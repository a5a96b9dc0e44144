//! The fault test: real servers under load and injected faults, whose history a linearizability checker verifies.

use anyhow::Result;
use xshell::Cmd;

use crate::checkout::Checkout;
use crate::languages::{go, rust};
use crate::process::CmdExt as _;
use crate::suite;

/// The stage `faults`, which uses what the stage `build` has built. FAULT_SECONDS sets its duration.
pub fn test(x: &Checkout) -> Result<()> {
    let seconds = x.setting("FAULT_SECONDS").unwrap_or_else(|| "25".to_owned());
    Ok(command(x)?.args(["--seconds", &seconds, "--seed", &suite::seed(x)]).run()?)
}

/// Builds the test, and runs it with these arguments.
pub fn run(x: &Checkout, args: &[String]) -> Result<()> {
    rust::build_binaries(x, &["d-engine", "d-engine-faults", "d-engine-faulty"])?;
    command(x)?.args(args).exec()
}

/// Builds the checker, and returns the command that runs the test.
fn command(x: &Checkout) -> Result<Cmd<'_>> {
    go::build_checker(x, &x.debug())?;
    Ok(x.cmd(x.debug().join("d-engine-faults")))
}

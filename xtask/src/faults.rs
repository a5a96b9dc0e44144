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
    Ok(command(x, &["--built".to_owned()])?.args(["--seconds", &seconds, "--seed", &suite::seed(x)]).run()?)
}

pub fn soak(x: &Checkout, args: &[String]) -> Result<()> {
    let picture = x.setting("PICTURE").map_or_else(|| x.cache.join("soak.svg"), |path| x.caller.join(path));
    command(x, args)?.arg("--picture").arg(picture).exec()
}

/// Builds the test, and returns the command that runs it with these arguments.
pub fn command<'a>(x: &'a Checkout, args: &[String]) -> Result<Cmd<'a>> {
    let is_built = args.first().is_some_and(|first| first == "--built");
    if !is_built {
        rust::build_binaries(x, &["d-engine", "d-engine-faults", "d-engine-faulty"])?;
    }
    go::build_checker(x, &x.debug())?;
    Ok(x.cmd(x.debug().join("d-engine-faults")).args(&args[usize::from(is_built)..]))
}

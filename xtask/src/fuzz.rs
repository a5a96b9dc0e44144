//! The fuzz targets: see tests/fuzz/README.md.

use std::path::Path;

use anyhow::{Result, ensure};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::{setup, suite};

const DIRECTORY: &str = "tests/fuzz";

/// Runs each of the targets for some seconds. If none is named, all are run.
pub fn run(x: &Checkout, seconds: u64, targets: &[String]) -> Result<()> {
    setup::install_cargo_fuzz(x)?;
    let x = &cargo::prepare(x, Rocksdb::Prebuilt)?.with_target(&x.target.join("fuzz"));
    // Selects the workspace's versions of the dependencies.
    x.copy_file("Cargo.lock", DIRECTORY)?;
    let all = cmd!(x, "cargo-fuzz list --fuzz-dir {DIRECTORY}").read()?;
    let targets: Vec<&str> =
        if targets.is_empty() { all.lines().collect() } else { targets.iter().map(String::as_str).collect() };
    ensure!(!targets.is_empty(), "{DIRECTORY} has no targets");
    // The parsers have no unsafe code. Without a sanitizer, stable Rust is enough.
    let options = ["--fuzz-dir", DIRECTORY, "--sanitizer", "none"];
    cmd!(x, "cargo-fuzz build {options...}").run()?;
    // Some targets write each input to a file.
    if Path::new("/dev/shm").is_dir() {
        x.set_var("TMPDIR", "/dev/shm");
    }
    let (seconds, seed) = (seconds.to_string(), suite::seed(x));
    for target in targets {
        cmd!(x, "cargo-fuzz run {options...} {target} -- -max_total_time={seconds} -seed={seed}").run()?;
    }
    Ok(())
}

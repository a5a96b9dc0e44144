//! The fuzz targets: see tests/fuzz/README.md.

use std::path::Path;

use anyhow::{Result, ensure};
use xshell::cmd;

use crate::cargo::{self, Rocksdb};
use crate::checkout::{Checkout, file_name};
use crate::suite;

const DIRECTORY: &str = "tests/fuzz";
/// An input fails if it takes a minute or, by default, 2 GiB. Only the totals are printed.
const OPTIONS: [&str; 4] = ["-timeout=60", "-verbosity=0", "-print_funcs=0", "-print_final_stats=1"];

/// Runs each of the targets for some seconds. If none is named, all are run.
pub fn run(x: &Checkout, seconds: u64, targets: &[String]) -> Result<()> {
    let x = &cargo::prepare(x, Rocksdb::Prebuilt)?.with_target(&x.target.join("fuzz"));
    let sources = x.glob("tests/fuzz/targets", "*.rs")?;
    let all: Vec<String> = sources.iter().map(|source| file_name(&source.with_extension(""))).collect();
    ensure!(!all.is_empty(), "{DIRECTORY} has no targets");
    for target in targets {
        ensure!(all.contains(target), "there is no fuzz target `{target}`: choose from {}", all.join(", "));
    }
    // Selects the workspace's versions of the dependencies.
    x.copy_file("Cargo.lock", DIRECTORY)?;
    // The parsers have no unsafe code. Without a sanitizer, stable Rust is enough.
    x.set_var("RUSTC_WRAPPER", x.path(DIRECTORY).join("rustc"));
    cmd!(x, "cargo build --manifest-path {DIRECTORY}/Cargo.toml").run()?;
    // Some targets write each input to a file.
    if Path::new("/dev/shm").is_dir() {
        x.set_var("TMPDIR", "/dev/shm");
    }
    let (seconds, seed) = (seconds.to_string(), suite::seed(x));
    for target in if targets.is_empty() { &all[..] } else { targets } {
        let fuzzer = x.debug().join(target);
        let corpus = x.create_dir(format!("{DIRECTORY}/corpus/{target}"))?;
        let artifacts = x.create_dir(format!("{DIRECTORY}/artifacts/{target}"))?;
        println!("fuzz: {}", fuzzer.display());
        cmd!(x, "{fuzzer} -max_total_time={seconds} -seed={seed} -artifact_prefix={artifacts}/ {OPTIONS...} {corpus}")
            .run()?;
    }
    Ok(())
}

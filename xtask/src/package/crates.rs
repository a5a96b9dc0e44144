//! Checks that an application builds from the packages of the library crates.
//!
//! The packages are not kept: without a patch, their dependencies would resolve to another project's crates.

use anyhow::{Result, ensure};
use xshell::cmd;

use super::Release;
use crate::cargo::{self, Rocksdb};
use crate::checkout::Checkout;
use crate::languages::{with_server, write_program};
use crate::process::CmdExt as _;

const LIBRARIES: [&str; 5] = ["d-engine", "d-engine-client", "d-engine-common", "d-engine-proto", "d-engine-server"];

/// Runs a client and an embedded engine in a project outside the checkout. Like a new user's project, it has no lock file.
pub fn check(x: &Checkout, Release { work, version, .. }: &Release) -> Result<()> {
    let project = cargo::prepare(x, Rocksdb::Prebuilt)?.at(x.create_dir(work.join("rust"))?);
    let (selection, packaged) = (LIBRARIES.map(|name| format!("--package={name}")), work.join("crates"));
    // For its own verification and for a lock file, cargo would look these crates up in the registry.
    cmd!(x, "cargo package --quiet --no-verify --exclude-lockfile --target-dir {packaged} {selection...}").run()?;

    let mut manifest = format!(
        r#"[package]
name = "user"
edition = "2024"

[dependencies]
d-engine = {{ version = "={version}", features = ["tls"] }}
d-engine-client = {{ version = "={version}", features = ["metrics", "opentelemetry"] }}
d-engine-server = {{ version = "={version}", features = ["opentelemetry"] }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread"] }}

[profile.dev]
debug = false
incremental = false

[patch.crates-io]
"#
    );
    for name in LIBRARIES {
        let directory = format!("{name}-{version}");
        // Packaged files have a fixed date, so cargo would reuse the build of the last run.
        cmd!(project, "tar --extract --touch --file {packaged}/package/{directory}.crate").run()?;
        ensure!(project.path_exists(format!("{directory}/LICENSE")), "the package of {name} has no LICENSE");
        manifest += &format!("{name} = {{ path = \"{directory}\" }}\n");
    }
    project.write_file("Cargo.toml", manifest)?;
    write_program(&project, "rust", "src/bin/greeting.rs")?;
    project.copy_file(x.root.join("examples/quick-start-embedded/src/main.rs"), "src/bin/embedded.rs")?;

    cmd!(project, "cargo build --quiet").run()?;
    with_server(&project, |x| x.cmd(x.debug().join("greeting")).prints("hello"))?;
    let printed = project.cmd(x.debug().join("embedded")).read()?;
    ensure!(printed.contains("greeting is hello"), "the embedded engine did not return the value:\n{printed}");
    println!("Rust: a client and an embedded engine from the packaged crates");
    Ok(())
}

//! Installs what a task needs and the machine lacks, and does nothing if everything is there.
//!
//! `scripts/install-packages` installs Debian's packages, which need root. Everything else goes into the cache
//! directory, where it replaces none of the user's programs. Rust is already there: `scripts/xtask` installs it.

mod isolation;
mod toolchains;
mod tools;

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context as _, Result};
use xshell::cmd;

pub use self::isolation::Isolated;
pub use self::toolchains::{
    JAVA_NEEDED, MAVEN_UNPACK, PYTHON_NEEDED, c23_compiler, install_free_threaded_python, install_helm,
    install_kubernetes, install_python, virtual_environment,
};
pub use self::tools::Purpose;
use self::tools::{MAVEN, PIP, Tool, VENV};
use crate::checkout::Checkout;
use crate::languages::swift;
use crate::librocksdb;
use crate::process::{CmdExt as _, Reported};

pub fn run(x: &Checkout, purposes: &[Purpose]) -> Result<()> {
    let tools: Vec<Tool> = purposes.iter().flat_map(|purpose| purpose.tools()).collect();
    let missing = |tools: &[Tool]| -> Vec<&str> {
        Vec::from_iter(tools.iter().filter_map(|&tool| missing_package(x, tool)).collect::<BTreeSet<_>>())
    };
    if let Err(error) = install_packages(x, &missing(&tools)) {
        let required: Vec<Tool> = tools.iter().copied().filter(|&tool| tool != Tool::RocksdbDownloader).collect();
        if !missing(&required).is_empty() {
            return Err(error);
        }
        eprintln!("setup: continuing without Maven, so RocksDB is compiled instead of downloaded");
    }
    tools.into_iter().try_for_each(|tool| match tool {
        Tool::Package(..) | Tool::ProbedPackage(..) | Tool::RocksdbDownloader => Ok(()),
        Tool::Wheel { directory, package, program } => toolchains::install_wheel(x, directory, package, program),
        Tool::Environment { directory, requirements } => toolchains::install_environment(x, directory, requirements),
        Tool::C23 => c23_compiler(x).map(drop),
        Tool::Go => toolchains::install_go(x),
        Tool::Java => toolchains::install_java(x),
        Tool::Node => toolchains::install_node(x),
        Tool::Swift => swift::command(x).map(drop),
        Tool::Mdbook => toolchains::install_mdbook(x),
    })
}

/// The Debian package that a tool is, or is installed with, if the machine lacks it.
fn missing_package(x: &Checkout, tool: Tool) -> Option<&'static str> {
    match tool {
        Tool::Package(name, programs) => (!x.has(programs[0])).then_some(name),
        Tool::ProbedPackage(name, _, probe) => (!cmd!(x, "/bin/sh -c {probe}").succeeds()).then_some(name),
        Tool::RocksdbDownloader if librocksdb::needs_download(x) => missing_package(x, MAVEN),
        Tool::Wheel { .. } => missing_package(x, PIP),
        Tool::Environment { .. } => missing_package(x, VENV),
        Tool::Java => missing_package(x, MAVEN),
        Tool::RocksdbDownloader | Tool::C23 | Tool::Go | Tool::Node | Tool::Swift | Tool::Mdbook => None,
    }
}

/// Installs Debian's packages, or tells the user how to.
pub fn install_packages(x: &Checkout, packages: &[&str]) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let status = Command::from(x.cmd(x.root.join("scripts/install-packages")).args(packages)).status();
    if status.context("cannot run scripts/install-packages")?.success() { Ok(()) } else { Err(Reported.into()) }
}

//! Packages. This module makes a whole release; each client's part is the function `release` of its language.

pub mod central;
pub mod check;
mod crates;
mod newcomer;
pub mod server;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Subcommand;
use xshell::cmd;

use crate::checkout::{Checkout, file_name};
use crate::languages::{self, c, go, kotlin, node, python, swift};
use crate::{platform, setup};

#[derive(Subcommand)]
pub enum Task {
    /// Builds the packages of `d-engine` and `d-engine-lead`
    Package {
        directory: PathBuf,
        /// Of {x86_64,aarch64}-{unknown-linux-musl,apple-darwin}; by default, Linux on this architecture
        targets: Vec<String>,
    },
    /// Installs these packages as users do, and starts three containers. Needs root
    Check {
        directory: PathBuf,
        /// Set once the namespaces exist
        #[arg(long, hide = true)]
        isolated: bool,
    },
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Package { directory, targets } => server::build(x, &x.caller.join(directory), &targets),
            Self::Check { directory, isolated: false } => check::run(x, &x.caller.join(directory)),
            Self::Check { directory, isolated: true } => check::run_isolated(x, &directory),
        }
    }
}

/// A release that is being built.
pub struct Release {
    pub version: String,
    pub is_dry_run: bool,
    /// The platforms that have every client.
    pub platforms: Vec<String>,
    /// The platform that has only the C library and the jar.
    pub windows: Option<String>,
    /// A temporary directory.
    pub work: PathBuf,
    /// Where the packages are collected.
    pub packages: PathBuf,
}

impl Release {
    /// Where the C library for this machine is installed.
    pub fn prefix(&self) -> PathBuf {
        self.work.join("usr")
    }
}

/// Builds all packages from a clean clone of the last commit, installs each as its users do, and runs a program with it.
/// With a directory, it builds them for all platforms, and leaves them there, and the tags for Go and Swift here.
pub fn release(checkout: &Checkout, to: Option<&Path>) -> Result<()> {
    // Everything else comes from the clone, but this program is built from the working tree.
    let is_committed = cmd!(checkout, "git status --porcelain -- xtask").read()?.is_empty();
    anyhow::ensure!(to.is_none() || is_committed, "xtask/ has uncommitted changes: commit them before a release");
    let _lock = checkout.lock(checkout.cache.join("packages/lock"))?;
    let (x, work) = (&clean_clone(checkout)?, languages::shared_temp_dir()?);
    // Even what is only tested is built for a TARGET, so that it runs with old versions of glibc, too.
    let host = platform::host(x)?;
    x.set_var("TARGET", &host);
    x.set_var("PGO", if to.is_some() { "1" } else { "0" });
    let for_both = |systems: &[&str]| -> Vec<String> {
        ["x86_64", "aarch64"]
            .iter()
            .flat_map(|cpu| systems.iter().map(move |system| format!("{cpu}-{system}")))
            .collect()
    };
    let (platforms, servers) = if to.is_some() {
        let servers = for_both(&["unknown-linux-musl", "apple-darwin"]);
        (for_both(&["unknown-linux-gnu", "unknown-linux-musl", "apple-darwin"]), servers)
    } else {
        // Packages that are only tested need no optimisation.
        x.set_var("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0");
        x.set_var("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
        x.set_var("CXXFLAGS", "-O0");
        (vec![host.clone()], Vec::new())
    };
    let release = Release {
        version: x.version()?,
        is_dry_run: to.is_none(),
        platforms,
        windows: to.map(|_| "x86_64-pc-windows-gnu".to_owned()),
        work: work.path().to_owned(),
        packages: work.path().join("packages"),
    };
    let Release { version, work, packages, .. } = &release;

    server::build(x, packages, &servers)?;
    check::run(x, packages)?;
    setup::install_helm(x)?;
    cmd!(x, "helm package deploy/helm --destination {work}").run()?;
    // Renamed, because the npm package has the same file name.
    x.copy_file(work.join(format!("d-engine-{version}.tgz")), packages.join(format!("d-engine-chart-{version}.tgz")))?;
    // The clients are tested with the server that is shipped.
    let debian_package = x.find(packages, &format!("d-engine_*_{}.deb", platform::architecture(&host)))?;
    cmd!(x, "dpkg-deb --extract {debian_package} {work}/server").run()?;
    x.set_var("D_ENGINE_PROGRAM", work.join("server/usr/bin/d-engine"));
    x.set_var("PKG_CONFIG_PATH", release.prefix().join("lib/pkgconfig"));
    crates::check(x, &release)?;
    // For Swift and npm, whose package is the repository.
    cmd!(x, "git tag v{version}").run()?;
    for step in [c::release, go::release, python::release, node::release, kotlin::release] {
        step(x, &release)?;
    }
    // These build as a user does. Swift on Linux uses the C package.
    x.set_var("PGO", "0");
    newcomer::run(x, &release)?;
    swift::release(x, &release)?;

    let Some(to) = to else { return Ok(()) };
    let (x, names) = (x.at(packages), x.read_dir(packages)?.iter().map(|file| file_name(file)).collect::<Vec<_>>());
    x.write_file(to.join("SHA256SUMS"), cmd!(x, "sha256sum --").args(&names).read()? + "\n")?;
    x.install_into(&names, to)?;
    // Last, so that a release that broke off can be repeated: git refuses to replace a tag.
    let tags = [format!("go/v{version}"), format!("v{version}")].map(|tag| format!("refs/tags/{tag}:refs/tags/{tag}"));
    Ok(cmd!(checkout, "git fetch --no-tags").arg(&x.root).args(tags).run()?)
}

/// The clone of the last run is cleaned and used again, so that only changes are compiled. It has a build directory of
/// its own. Otherwise, cargo would use what it built from the clone for this checkout, too.
fn clean_clone(checkout: &Checkout) -> Result<Checkout> {
    let (origin, clone) = (&checkout.root, checkout.cache.join("packages/d-engine"));
    if !clone.exists() {
        cmd!(checkout, "git init --quiet {clone}").run()?;
    }
    let x = checkout.with_root(&clone).with_target(&checkout.cache.join("packages/target"));
    cmd!(x, "git fetch --quiet --no-tags {origin} HEAD").run()?;
    // Otherwise, git would write every file again that was only touched.
    cmd!(x, "git update-index -q --refresh").run()?;
    cmd!(x, "git reset --quiet --hard FETCH_HEAD").run()?;
    cmd!(x, "git clean --quiet -ffdx").run()?;
    // Allows testing a version that was released already.
    for tag in cmd!(x, "git tag --list").read()?.lines() {
        cmd!(x, "git tag --delete {tag}").ignore_stdout().run()?;
    }
    Ok(x)
}

//! Small Debian systems, for the Swift compiler and for testing packages.

use std::path::Path;

use anyhow::Result;
use xshell::cmd;

use crate::checkout::Checkout;
use crate::process::CmdExt as _;
use crate::setup;

/// Installs a Debian release into a new directory, with options of mmdebstrap. It needs root, and downloads as apt does
/// on this machine: from its mirror, through its proxy and with its certificates.
pub fn create(x: &Checkout, suite: &str, directory: &Path, options: &[&str]) -> Result<()> {
    if !x.has("mmdebstrap") || !x.path_exists(format!("/usr/share/keyrings/debian-archive-{suite}-stable.gpg")) {
        // Debian 12 has had the keys of the next release since its eleventh update.
        setup::install_packages(x, &["mmdebstrap", "debian-archive-keyring"])?;
    }
    let mirrors =
        cmd!(x, "apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian'").read()?;
    let mirror = mirrors.lines().next();
    let settings = cmd!(x, "apt-config dump").read()?;
    let settings = settings.lines().filter(|line| line.starts_with("Acquire::")).flat_map(|line| [line, "\n"]);
    let file = tempfile::NamedTempFile::new()?;
    let apt_options = file.path();
    x.write_file(apt_options, settings.collect::<String>())?;
    // In a mount namespace of its own, so that nothing stays mounted, however it ends.
    cmd!(
        x,
        "unshare --mount mmdebstrap --quiet --mode=root --aptopt={apt_options}
            --dpkgopt=path-exclude=/usr/share/doc/* --dpkgopt=path-exclude=/usr/share/man/*
            {options...} {suite} {directory} {mirror...}"
    )
    .run_to_stderr()
}

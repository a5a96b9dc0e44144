//! Platforms, as `rustup target list` names them, and what other tools call their parts.

use anyhow::{Context as _, Result};
use xshell::cmd;

use crate::checkout::Checkout;

/// The platform of this machine.
pub fn host(x: &Checkout) -> Result<String> {
    let about = cmd!(x, "rustc -vV").read()?;
    Ok(about.lines().find_map(|line| line.strip_prefix("host: ")).context("rustc names no host")?.to_owned())
}

/// The platform in TARGET, or else that of this machine.
pub fn selected(x: &Checkout) -> Result<String> {
    x.setting("TARGET").map_or_else(|| host(x), Ok)
}

/// `x86_64` or `aarch64`.
pub fn processor(platform: &str) -> &str {
    platform.split('-').next().unwrap_or_default()
}

/// The processor as Debian, Go and container images name it.
pub fn architecture(platform: &str) -> &str {
    match processor(platform) {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Installs Rust's standard library for a platform, if rustup manages the toolchain.
pub fn add_standard_library(x: &Checkout, platform: &str) -> Result<()> {
    if x.has("rustup") {
        cmd!(x, "rustup --quiet target add {platform}").run()?;
    }
    Ok(())
}

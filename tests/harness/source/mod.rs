//! Checks of the source tree and its documents.

pub mod pages;
pub mod tidy;
pub mod transcript;

use std::path::Path;
use std::process::Command;

/// The checkout that this is part of.
#[must_use]
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace")
}

/// Cargo as it is called from a shell. Without the variables that it sets for tests: they would look like changes to
/// build scripts such as that of `aws-lc-sys`, and nearly everything would be compiled again, now and at the next build.
#[must_use]
pub fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars_os() {
        if ["CARGO_MANIFEST_", "CARGO_PKG_"].iter().any(|told| name.to_string_lossy().starts_with(told)) {
            cargo.env_remove(name);
        }
    }
    cargo
}

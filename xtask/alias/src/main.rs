//! What `cargo xtask` runs. An alias can name neither a script nor a directory below the user's home, so this program
//! passes the arguments on to `scripts/xtask`, with the environment that the user's shell had.
//!
//! Build scripts such as that of `ring` watch variables that `cargo run` sets. If a task inherited them, cargo would
//! compile nearly everything again, and once more at the next `scripts/xtask cargo`.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// Prefixes of the variables that cargo and rustup set, and of those in `.cargo/config.toml` that other tools read.
const SET_BY_CARGO: [&str; 11] = [
    "CARGO_BIN_NAME",
    "CARGO_CRATE_NAME",
    "CARGO_MANIFEST_",
    "CARGO_PKG_",
    "CARGO_PRIMARY_PACKAGE",
    "MAKEFLAGS",
    "OUT_DIR",
    "PYO3_BUILD_EXTENSION_MODULE",
    "PYO3_PYTHON",
    "RUSTUP_TOOLCHAIN_SOURCE",
    "RUST_RECURSION_COUNT",
];

fn main() -> ExitCode {
    // Read at run time: the checkout may have moved since this program was built.
    let manifest = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let checkout = manifest.ancestors().nth(2).unwrap_or(Path::new("."));
    let script = checkout.join("scripts/xtask");
    let mut xtask = Command::new(&script);
    xtask.args(env::args_os().skip(1));
    for (name, _) in env::vars_os() {
        if name == "CARGO" || SET_BY_CARGO.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            xtask.env_remove(name);
        }
    }
    // A toolchain that the user chose, as in `cargo +nightly xtask`, stays.
    if !matches!(env::var("RUSTUP_TOOLCHAIN_SOURCE").as_deref(), Ok("cli" | "env")) {
        xtask.env_remove("RUSTUP_TOOLCHAIN");
    }
    if let Some(libraries) = env::var_os("LD_LIBRARY_PATH") {
        let toolchain = env::var_os("CARGO").and_then(|cargo| Some(Path::new(&cargo).ancestors().nth(2)?.join("lib")));
        let is_added = |path: &PathBuf| {
            path.starts_with(checkout.join("target/xtask"))
                || toolchain.as_ref().is_some_and(|lib| path.starts_with(lib.join("rustlib")) || path == lib)
        };
        match env::join_paths(env::split_paths(&libraries).filter(|path| !is_added(path))) {
            Ok(kept) if !kept.is_empty() => xtask.env("LD_LIBRARY_PATH", kept),
            _ => xtask.env_remove("LD_LIBRARY_PATH"),
        };
    }
    eprintln!("cannot run {}: {}", script.display(), xtask.exec());
    ExitCode::FAILURE
}

//! Profile-guided optimisation, which `PGO=1` selects: build with instrumentation, train, and build again.
//!
//! rustc finds a function in the profile by its symbol, which depends on the target, the profile and the features. So
//! both builds run the same command. rustc ignores a profile that is empty or of another build, so this module checks.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use xshell::cmd;

use crate::checkout::Checkout;
use crate::languages::{self, rust};
use crate::platform;

/// The cargo profile of both builds.
pub const PROFILE: &str = "pgo";

/// How many of a profile's hottest functions are compared with the build.
const HOTTEST: &str = "2000";

/// Of our functions among those, at least one in this many must be in the build's libraries. The others are
/// inlined, or belong to the final crate.
const MATCHES_ONE_IN: usize = 20;

/// rustc links the profiler with `-u SYMBOL`, and zig takes that symbol for a file.
const ZIG_SHIM: &str = r#"#!/bin/sh
for argument; do
    shift
    case $argument in
        -u) ;;
        __llvm_profile_runtime) set -- "$@" "-Wl,-u,$argument" ;;
        *) set -- "$@" "$argument" ;;
    esac
done
exec "$REAL_ZIG" "$@"
"#;

/// Whether PGO is set, and this machine can run a server for the platform in TARGET.
pub fn applies_to_server(x: &Checkout) -> Result<bool> {
    applies(x, |platform| platform.replace("-linux-musl", "-linux-gnu"))
}

/// Whether PGO is set, and this machine's interpreters can load a library for the platform in TARGET.
pub fn applies_to_library(x: &Checkout) -> Result<bool> {
    applies(x, str::to_owned)
}

fn applies(x: &Checkout, comparable: impl Fn(&str) -> String) -> Result<bool> {
    match x.setting("PGO").as_deref().map(str::trim) {
        None | Some("0") => return Ok(false),
        Some("1") => {}
        Some(other) => bail!("PGO is {other:?}: set it to 1 for a profile-guided build, or to 0"),
    }
    ensure!(cfg!(target_os = "linux"), "PGO=1 needs Linux: build without it");
    let target = platform::selected(x)?;
    let runs_here = comparable(&target) == comparable(&platform::host(x)?);
    if !runs_here {
        eprintln!("pgo: {target} gets a plain release build, because it cannot be trained on this machine");
    }
    Ok(runs_here)
}

/// Optimises the server. `compile` builds it with [`PROFILE`] and an explicit target, and returns the binary.
pub fn build_server(x: &Checkout, compile: impl Fn(&Checkout) -> Result<PathBuf>) -> Result<PathBuf> {
    build(x, "d-engine", compile, |x, server| train(x, server, &[]))
}

/// Optimises a client's library in the same way. `program` prepares the client with the instrumented library, and
/// returns the command that trains it. That runs against the server in D_ENGINE_PROGRAM, or else on the PATH.
pub fn build_library(
    x: &Checkout,
    package: &str,
    compile: impl Fn(&Checkout) -> Result<PathBuf>,
    program: impl FnOnce(&Checkout, &Path) -> Result<Vec<OsString>>,
) -> Result<PathBuf> {
    let server = languages::server(x).context("a profile-guided library is trained against a server")?;
    build(x, package, compile, |x, library| train(x, &server, &program(x, library)?))
}

fn build(
    x: &Checkout,
    name: &str,
    compile: impl Fn(&Checkout) -> Result<PathBuf>,
    train: impl FnOnce(&Checkout, &Path) -> Result<()>,
) -> Result<PathBuf> {
    let tools = llvm_tools(x)?;
    let built = x.target.join(platform::selected(x)?).join(PROFILE);
    let directory = built.join("profiles").join(name);
    let profile = directory.join("merged.profdata");
    let modified = |file: &Path| file.metadata().and_then(|metadata| metadata.modified()).ok();

    eprintln!("pgo: building {name} with instrumentation (step 1 of 3)");
    let instrumented = compile(&with_zig_shim(&with_flag(x, "-Cprofile-generate"))?)?;

    // C, Go and the JVM share one library, and each new profile would compile it again.
    let training = x.glob(x.root.join("tests/training"), "**/*")?;
    if training.iter().chain([&instrumented]).all(|input| modified(input) < modified(&profile)) {
        eprintln!("pgo: the profile of {name} is up to date (step 2 of 3)");
    } else {
        eprintln!("pgo: training {name} (step 2 of 3)");
        x.remove_path(&directory)?;
        x.create_dir(&directory)?;
        train(&x.with("LLVM_PROFILE_FILE", directory.join("%p.profraw")), &instrumented)?;
        let raw = x.glob(&directory, "*.profraw")?;
        check_written(&raw)?;
        cmd!(x, "{tools}/llvm-profdata merge --output {profile}").args(&raw).run()?;
        raw.iter().try_for_each(|file| x.remove_path(file))?;
    }

    eprintln!("pgo: building {name} with the profile (step 3 of 3)");
    let optimised = compile(&with_flag(x, &format!("-Cprofile-use={}", profile.display())))?;
    let hottest = cmd!(x, "{tools}/llvm-profdata show --topn={HOTTEST} {profile}").read()?;
    // zig strips a binary's symbols, so they come from our crates that were compiled with this profile.
    let crates = x.glob(&built, "build/d-engine*/*/out/libd_engine*.rlib")?;
    let crates = crates.into_iter().filter(|it| modified(it) >= modified(&profile));
    let symbols = cmd!(x, "{tools}/llvm-nm --quiet --defined-only --just-symbol-name {crates...}").read()?;
    check_match(&hottest, &symbols).with_context(|| format!("{} is not optimised", optimised.display()))?;
    Ok(optimised)
}

fn train(x: &Checkout, server: &Path, command: &[OsString]) -> Result<()> {
    let builder = x.clone();
    // These are meant for the binary under training.
    ["TARGET", "ROCKSDB_LIB_DIR", "ROCKSDB_STATIC", "CXXSTDLIB"].iter().for_each(|name| builder.set_var(name, ""));
    rust::build_binaries(&builder, &["d-engine-training"])?;
    // Nothing in the caller's environment may point a client or a server elsewhere.
    let inherited =
        std::env::vars_os().map(|(name, _)| name).filter(|name| name.to_string_lossy().starts_with("D_ENGINE"));
    let training = inherited.fold(x.cmd(x.debug().join("d-engine-training")), xshell::Cmd::env_remove);
    Ok(training.args(command).env("D_ENGINE", server).run()?)
}

/// Adds a flag for rustc, which may contain spaces, to those of the caller.
fn with_flag(x: &Checkout, flag: &str) -> Checkout {
    let plain = x.setting("RUSTFLAGS").map(|flags| flags.split_whitespace().collect::<Vec<_>>().join("\x1f"));
    let flags = x.setting("CARGO_ENCODED_RUSTFLAGS").or(plain).into_iter().chain([flag.to_owned()]);
    x.with("CARGO_ENCODED_RUSTFLAGS", flags.collect::<Vec<_>>().join("\x1f"))
}

/// Puts [`ZIG_SHIM`] before zig on the PATH. Only a build for a TARGET links with zig.
fn with_zig_shim(x: &Checkout) -> Result<Checkout> {
    let Some(zig) = x.which("zig") else { return Ok(x.clone()) };
    let shim = x.target.join(PROFILE).join("shim/zig");
    x.write_file(&shim, ZIG_SHIM)?;
    fs::set_permissions(&shim, fs::Permissions::from_mode(0o755))?;
    x.with("REAL_ZIG", zig).with_path(shim.with_file_name(""))
}

/// The directory with the tools of rustc's own LLVM. Those of another version cannot read its profiles.
pub fn llvm_tools(x: &Checkout) -> Result<PathBuf> {
    let tools = PathBuf::from(cmd!(x, "rustc --print target-libdir").read()?).with_file_name("bin");
    if !tools.join("llvm-profdata").exists() {
        let installed = cmd!(x, "rustup component add llvm-tools").run();
        installed.context("PGO=1 and coverage need rustup's component llvm-tools: install Rust with rustup")?;
    }
    Ok(tools)
}

/// A process creates its file when it starts, and fills it when it exits.
fn check_written(profiles: &[PathBuf]) -> Result<()> {
    ensure!(!profiles.is_empty(), "the training wrote no profile: it did not run the instrumented build");
    for profile in profiles {
        let is_written = profile.metadata()?.len() > 0;
        ensure!(is_written, "{} is empty: its process ended without running exit handlers", profile.display());
    }
    Ok(())
}

/// Compares the output of `llvm-profdata show --topn` with the symbols of a build.
fn check_match(hottest: &str, symbols: &str) -> Result<()> {
    // LLVM may append a suffix to a local symbol, and the profile prefixes it with its codegen unit.
    let symbols: HashSet<&str> = symbols.lines().filter_map(|symbol| symbol.split(".llvm.").next()).collect();
    let executed =
        hottest.lines().filter_map(|line| line.split_once(", max count = ")).filter(|(_, count)| *count != "0");
    let names = executed.filter_map(|(name, _)| name.trim().rsplit(';').next());
    let ours: Vec<&str> = names.filter(|name| name.contains("d_engine")).collect();
    ensure!(!ours.is_empty(), "the profile is empty: the training executed no function of d-engine");
    let found = ours.iter().filter(|name| symbols.contains(*name)).count();
    let summary = format!("the build has {found} of the profile's {} hottest functions of d-engine", ours.len());
    ensure!(found * MATCHES_ONE_IN >= ours.len(), "the profile is of another build: {summary}");
    eprintln!("pgo: {summary}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_must_have_counts_for_the_functions_of_the_build() {
        let hottest =
            |count| format!("Top 2:\n  unit.0;_ZN8d_engine3put17h01E, max count = {count}\n  main, max count = 1\n");
        check_match(&hottest(7), "main\n_ZN8d_engine3put17h01E.llvm.5\n").unwrap();
        let failure = |count, symbols| check_match(&hottest(count), symbols).unwrap_err().to_string();
        assert!(failure(7, "main\n_ZN8d_engine3put17h02E\n").contains("of another build"));
        assert!(failure(0, "main\n_ZN8d_engine3put17h01E\n").contains("is empty"));
    }

    #[test]
    fn every_trained_process_must_write_its_profile() {
        let [written, empty] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&written, "counts").unwrap();
        let (written, empty) = (written.path().to_owned(), empty.path().to_owned());
        check_written(std::slice::from_ref(&written)).unwrap();
        assert!(check_written(&[]).is_err() && check_written(&[written, empty]).is_err());
    }
}

//! Prepares the environment for cargo: a RocksDB that is already compiled, and one build directory for all checkouts.

use std::fs::{self, File};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use walkdir::{DirEntry, WalkDir};

use crate::checkout::{Checkout, file_name, same_content};
use crate::librocksdb;

/// Which RocksDB a build links, unless ROCKSDB_LIB_DIR names one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rocksdb {
    /// The shared library that its authors built, which saves ten minutes.
    Prebuilt,
    /// A static archive that is compiled here, for what is shipped or measured.
    Compiled,
    /// None, for clients and for checks that link nothing.
    Unused,
}

impl Rocksdb {
    /// The one that these arguments of cargo call for.
    pub fn for_arguments(args: &[String]) -> Self {
        let is_shipped = args.first().is_some_and(|command| command == "install" || command == "bench")
            || args.iter().any(|arg| ["--release", "-r", "--profile=release"].contains(&arg.as_str()))
            || args.windows(2).any(|pair| pair == ["--profile", "release"]);
        if is_shipped { Self::Compiled } else { Self::Prebuilt }
    }
}

/// Returns a shell in which cargo builds this checkout. Only one checkout may build at a time.
pub fn prepare(x: &Checkout, wanted: Rocksdb) -> Result<Checkout> {
    let x = x.at(&x.root);
    let platform = x.setting("TARGET").unwrap_or_default();
    // Otherwise, zig links for the newest macOS.
    if platform.ends_with("-apple-darwin") && x.setting("MACOSX_DEPLOYMENT_TARGET").is_none() {
        x.set_var("MACOSX_DEPLOYMENT_TARGET", "11.0");
    }
    if wanted == Rocksdb::Unused {
        x.set_var("ROCKSDB_LIB_DIR", "none");
    } else if x.setting("ROCKSDB_LIB_DIR").is_none() && cfg!(target_os = "linux") {
        match (wanted == Rocksdb::Prebuilt).then(|| librocksdb::prebuilt(&x)) {
            Some(Ok(directory)) => x.set_var("ROCKSDB_LIB_DIR", directory),
            other => {
                if let Some(Err(error)) = other {
                    eprintln!("rocksdb: {error:#}\nrocksdb: compiling it instead");
                }
                x.set_var("ROCKSDB_LIB_DIR", librocksdb::compiled(&x)?);
                x.set_var("ROCKSDB_STATIC", "1");
                if platform.ends_with("-musl") {
                    // That of zig.
                    x.set_var("CXXSTDLIB", "c++");
                }
            }
        }
    }
    take_over_build_directory(&x.root, &x.target)?;
    Ok(x)
}

/// Cargo compiles a file again if its modification time has changed, and in a new clone all files are new. So after a
/// change of checkout, a file gets the time that it has in the last checkout if it is the same there, and counts as
/// changed if not. If cargo was used directly, all files count as changed, because its own build directory depends on
/// the same times.
fn take_over_build_directory(root: &Path, target: &Path) -> Result<()> {
    let marker = target.join("checkout");
    let last = fs::read_to_string(&marker).unwrap_or_default();
    let last = Path::new(last.trim_end_matches('\n'));
    if last == root {
        return Ok(());
    }
    fs::create_dir_all(target).with_context(|| format!("cannot create {}", target.display()))?;
    let keeps_times = last.is_absolute() && !root.join("target/debug").exists();
    let is_source = |entry: &DirEntry| {
        let name = file_name(entry.path());
        entry.depth() == 0 || !(name == "target" || name == "node_modules" || name.starts_with('.'))
    };
    for entry in WalkDir::new(root).into_iter().filter_entry(is_source).flatten() {
        if entry.file_type().is_file() {
            let (file, earlier) = (entry.path(), last.join(entry.path().strip_prefix(root)?));
            let is_same = keeps_times && same_content(&earlier, file);
            let time = if is_same { earlier.metadata()?.modified()? } else { SystemTime::now() };
            let touched = File::open(file).and_then(|file| file.set_modified(time));
            touched.with_context(|| format!("cannot set the modification time of {}", file.display()))?;
        }
    }
    forget_binaries_with_checkout_path(target)?;
    Ok(fs::write(marker, format!("{}\n", root.display()))?)
}

/// Makes cargo build again whatever contains the path of the last checkout.
fn forget_binaries_with_checkout_path(target: &Path) -> Result<()> {
    let entries = WalkDir::new(target).into_iter().filter_entry(|entry| entry.file_name() != "incremental");
    for entry in entries.flatten() {
        let name = file_name(entry.path());
        let Some((_, hash)) = name.strip_suffix(".d").and_then(|stem| stem.rsplit_once('-')) else { continue };
        if !fs::read_to_string(entry.path()).is_ok_and(|inputs| inputs.contains("env-dep:CARGO_MANIFEST_DIR")) {
            continue;
        }
        let Ok(fingerprints) = fs::read_dir(entry.path().with_file_name("../.fingerprint")) else { continue };
        for fingerprint in fingerprints.flatten() {
            if file_name(&fingerprint.path()).ends_with(&format!("-{hash}")) {
                fs::remove_dir_all(fingerprint.path())?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shipped_and_measured_binaries_contain_rocksdb() {
        let chosen = |line: &str| Rocksdb::for_arguments(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for line in ["build --release", "build -r", "build --profile release", "install --path cli", "bench"] {
            assert_eq!(chosen(line), Rocksdb::Compiled, "{line}");
        }
        for line in ["build --workspace", "nextest run install", "nextest run release"] {
            assert_eq!(chosen(line), Rocksdb::Prebuilt, "{line}");
        }
    }

    #[test]
    fn another_checkout_rebuilds_what_differs_or_contains_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let at = |path: &str| directory.path().join(path);
        for (path, text) in [
            ("old/same.rs", "same"),
            ("new/same.rs", "same"),
            ("old/changed.rs", "old"),
            ("new/changed.rs", "new"),
            ("target/checkout", at("old").to_str().unwrap()),
            ("target/debug/deps/test-1.d", "# env-dep:CARGO_MANIFEST_DIR=/old"),
            ("target/debug/deps/library-2.d", ""),
            ("target/debug/.fingerprint/crate-1/file", ""),
            ("target/debug/.fingerprint/crate-2/file", ""),
        ] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), text).unwrap();
            if path != "new/same.rs" {
                File::open(at(path)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            }
        }
        take_over_build_directory(&at("new"), &at("target")).unwrap();
        let modified = |path: &str| at(path).metadata().unwrap().modified().unwrap();
        assert_eq!(modified("new/same.rs"), SystemTime::UNIX_EPOCH);
        assert!(modified("new/changed.rs") > SystemTime::UNIX_EPOCH);
        assert!(!at("target/debug/.fingerprint/crate-1").exists());
        assert!(at("target/debug/.fingerprint/crate-2").exists());
    }
}

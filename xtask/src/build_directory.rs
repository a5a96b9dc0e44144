//! Cargo's build directory, which all checkouts share, so that a new clone builds little.
//!
//! It belongs to one checkout at a time. The tasks of that checkout hold a shared lock, and another checkout needs the
//! exclusive lock to take the directory over. So no other checkout replaces a binary that a running test needs.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use rustix::io::FdFlags;
use walkdir::{DirEntry, WalkDir};

use crate::checkout::{Checkout, file_name, same_content};
use crate::process;

/// The file with the path of the checkout that the directory belongs to.
const OWNER: &str = "checkout";

static LOCK: OnceLock<File> = OnceLock::new();

/// Makes the build directory belong to this checkout. For the shared one, it waits until no other checkout uses it, and
/// keeps it until the process ends.
pub fn claim(x: &Checkout) -> Result<()> {
    if x.target != x.cache.join("target") {
        return if x.target == x.root.join("target") { Ok(()) } else { take_over(&x.root, &x.target) };
    }
    let path = x.create_dir(&x.target)?.join(OWNER).with_extension("lock");
    let lock = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    let mut is_announced = false;
    loop {
        lock.lock_shared()?;
        let owner = owner(&x.target);
        if owner == x.root {
            LOCK.get_or_init(|| lock);
            return Ok(());
        }
        lock.unlock()?;
        match lock.try_lock() {
            Ok(()) => {
                take_over(&x.root, &x.target)?;
                lock.unlock()?;
            }
            Err(TryLockError::WouldBlock) if is_announced => process::pause(),
            Err(TryLockError::WouldBlock) => {
                eprintln!(
                    "xtask: waiting for the tasks of {} to release {}; set CARGO_TARGET_DIR to build elsewhere",
                    owner.display(),
                    path.display()
                );
                is_announced = true;
            }
            Err(TryLockError::Error(error)) => return Err(error).context(format!("cannot lock {}", path.display())),
        }
    }
}

/// Lets the program that replaces this process inherit the lock. Other commands do not, because one may leave a daemon.
pub fn keep_across_exec() -> Result<()> {
    Ok(LOCK.get().map_or(Ok(()), |lock| rustix::io::fcntl_setfd(lock, FdFlags::empty()))?)
}

fn owner(target: &Path) -> PathBuf {
    fs::read_to_string(target.join(OWNER)).unwrap_or_default().trim_end_matches('\n').into()
}

/// Cargo compiles a file again if its modification time has changed, and in a new clone all files are new. So after a
/// change of checkout, a file gets the time that it has in the last checkout if it is the same there, and counts as
/// changed if not. If cargo was used directly, all files count as changed, because its own build directory depends on
/// the same times.
fn take_over(root: &Path, target: &Path) -> Result<()> {
    let last = owner(target);
    if last == root {
        return Ok(());
    }
    fs::create_dir_all(target).with_context(|| format!("cannot create {}", target.display()))?;
    let keeps_times =
        last.is_absolute() && !["target/debug", "target/release"].iter().any(|own| root.join(own).exists());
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
    Ok(fs::write(target.join(OWNER), format!("{}\n", root.display()))?)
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
        take_over(&at("new"), &at("target")).unwrap();
        let modified = |path: &str| at(path).metadata().unwrap().modified().unwrap();
        assert_eq!(modified("new/same.rs"), SystemTime::UNIX_EPOCH);
        assert!(modified("new/changed.rs") > SystemTime::UNIX_EPOCH);
        assert!(!at("target/debug/.fingerprint/crate-1").exists());
        assert!(at("target/debug/.fingerprint/crate-2").exists());
    }
}

//! Installs a snapshot: atomically replaces the directory of the MVCC history while the old directory is still open.
//! Each numbered directory is a *generation*. A crash leaves either the old or the new directory.
//!
//! ```text
//! state              the directory, as long as nothing was installed
//! state.1.new        being filled
//! state.1            complete: from the rename on, this is the directory in use, whichever others exist
//! ```
//! The next start renames the directory to the plain name (`state`), so that a stopped node has one directory under one
//! name.
//!
//! An operator may keep a copy beside it, such as `state.20260807`. Such a copy has no file `INSTALLED`, or one with
//! another number, and is left alone.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use d_engine_common::text;

use crate::storage::directory::FORMAT_FILE;
use crate::storage::file_system::{DirectoryLock, copy_files, io_error, lock_directory};
use crate::storage::layout::replacement::remove_directory_if_exists;
use crate::storage::{
    StorageError, crash_points, descriptors,
    durable_file::{self, sync_parent},
};

const UNFINISHED: &str = "new";
/// The marker file, with the number under which a directory was installed. It exists until the directory has the plain
/// name.
const INSTALLED: &str = "INSTALLED";

type Generations = Vec<(u64, PathBuf)>;

/// Renames the newest installed directory to the plain name, and removes the directories that it replaced. Fails if one
/// of them is open.
pub(super) fn finish_install(path: &Path) -> Result<(), StorageError> {
    let (installed, others) = installed_and_others(path)?;
    for (_, other) in &others {
        tracing::info!(directory = %text::path(other), "ignoring a directory that is not part of the node's data");
    }
    if let Some(((_, newest), older)) = installed.split_last() {
        // Lock the plain directory too: it may still have readers long after another one has replaced it.
        let plain = path.exists().then_some(path);
        let numbered = installed.iter().map(|(_, path)| path.as_path());
        let _locks: Vec<DirectoryLock> = numbered.chain(plain).map(lock_directory).collect::<Result<_, _>>()?;
        remove_unfinished(path)?;
        for (_, older) in older {
            remove_directory_if_exists(older)?;
        }
        remove_directory_if_exists(path)?;
        crash_points::reach("settle/removed")?;
        let renamed = fs::rename(newest, path).and_then(|()| sync_parent(path));
        renamed.map_err(|error| io_error("rename", newest, &error))?;
    } else {
        remove_unfinished(path)?;
    }
    // Remove the marker. If an operator later copied the directory to its old numbered name, the marker would make that
    // copy look installed.
    let _ = fs::remove_file(path.join(INSTALLED));
    Ok(())
}

/// Copies the directory that is in use for `path`, if there is one, into the new directory `into`. Fails if it is open.
pub(crate) fn copy_current_generation(path: &Path, into: &Path) -> Result<(), StorageError> {
    let newest = current(path)?;
    if !newest.exists() {
        return Ok(());
    }
    let _lock = lock_directory(&newest)?;
    copy_files(&newest, into)
}

/// The directory that is in use for `path`. It may not exist.
pub(super) fn current(path: &Path) -> Result<PathBuf, StorageError> {
    let (mut installed, _) = installed_and_others(path)?;
    Ok(installed.pop().map_or_else(|| path.to_owned(), |(_, newest)| newest))
}

/// The numbered directories that have replaced `path`, and those that are an operator's copies.
fn installed_and_others(path: &Path) -> Result<(Generations, Generations), StorageError> {
    let (mut installed, mut others): (Vec<_>, Vec<_>) =
        generations(path)?.into_iter().partition(|(number, directory)| is_installed_generation(*number, directory));
    if installed.is_empty() && !path.exists() {
        // Store format 2 has no `INSTALLED` file, so its generations look like an operator's copies. So use the
        // newest numbered directory that is complete, which its `FORMAT` file shows. If that is an operator's copy
        // after all, no harm is done: its greater number shows that it was made later, and the Raft snapshot and log
        // bring it up to date.
        //
        // If that release was killed before it removed the plain directory, this branch does not run. The plain
        // directory is then used, and is brought up to date in the same way.
        let newest = others.iter().rposition(|(_, path)| path.join(FORMAT_FILE).exists());
        installed.extend(newest.map(|index| others.remove(index)));
    }
    Ok((installed, others))
}

/// Replaces `path` with a copy of the directory `from`, which must not be written to meanwhile, and returns the path of
/// the copy. Immutable files are hard-linked if the file system supports it. The old directory stays until its owner
/// removes it. After an error, nothing has changed.
pub(crate) fn install(path: &Path, from: &Path) -> Result<PathBuf, StorageError> {
    activate_staged_copy(&stage_copy(path, from)?)
}

/// The first step of [`install`]: makes the copy, and returns its path. Until the second step, a restart removes the
/// copy.
pub(super) fn stage_copy(path: &Path, from: &Path) -> Result<PathBuf, StorageError> {
    remove_unfinished(path)?;
    let number = generations(path)?.last().map_or(1, |(number, _)| number + 1);
    let unfinished = with_suffix(path, &format!("{number}.{UNFINISHED}"));
    copy_files(from, &unfinished)?;
    durable_file::overwrite(&unfinished.join(INSTALLED), number.to_string())
        .map_err(|error| io_error("write to", &unfinished, &error))?;
    crash_points::reach("install/copied")?;
    Ok(unfinished)
}

/// The second step of [`install`]: makes the copy the directory in use, and returns its new path.
pub(super) fn activate_staged_copy(unfinished: &Path) -> Result<PathBuf, StorageError> {
    let installed = unfinished.with_extension("");
    let renamed = fs::rename(unfinished, &installed)
        .and_then(|()| descriptors::retry_on_fd_exhaustion(|| sync_parent(&installed)));
    renamed.map_err(|error| io_error("rename", unfinished, &error))?;
    crash_points::reach("install/switched")?;
    Ok(installed)
}

/// Whether any generation of `path` other than `current` is open, which shows in its directory lock being held.
pub(super) fn is_other_generation_open(path: &Path, current: &Path) -> bool {
    let numbered = generations(path).unwrap_or_default().into_iter().map(|(_, path)| path);
    let mut others = numbered.chain([path.to_owned()]).filter(|other| other.file_name() != current.file_name());
    others.any(|other| matches!(lock_directory(&other), Err(StorageError::Locked { .. })))
}

pub(crate) fn is_installed_generation(number: u64, directory: &Path) -> bool {
    fs::read_to_string(directory.join(INSTALLED)).is_ok_and(|marked| marked == number.to_string())
}

/// The siblings of `path` that are named `path.NUMBER`, in ascending order.
fn generations(path: &Path) -> Result<Generations, StorageError> {
    let mut found: Vec<_> =
        suffixed_siblings(path)?.into_iter().filter_map(|(suffix, path)| Some((suffix.parse().ok()?, path))).collect();
    found.sort_unstable();
    Ok(found)
}

/// Removes the siblings of `path` that are named `path.NUMBER.new`: copies that were never activated.
fn remove_unfinished(path: &Path) -> Result<(), StorageError> {
    for (suffix, path) in suffixed_siblings(path)? {
        if suffix
            .strip_suffix(UNFINISHED)
            .and_then(|rest| rest.strip_suffix('.'))
            .is_some_and(|number| number.parse::<u64>().is_ok())
        {
            remove_directory_if_exists(&path)?;
        }
    }
    Ok(())
}

/// The siblings of `path` that are named `path.SUFFIX`, each with its suffix.
fn suffixed_siblings(path: &Path) -> Result<Vec<(String, PathBuf)>, StorageError> {
    let (parent, Some(name)) = (parent(path), path.file_name()) else { return Ok(Vec::new()) };
    let entries = match fs::read_dir(parent) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(io_error("list", parent, &error)),
    };
    let name = format!("{}.", name.to_string_lossy());
    let with_its_suffix = |entry: fs::DirEntry| {
        let suffix = entry.file_name().to_string_lossy().strip_prefix(&name)?.to_owned();
        Some((suffix, entry.path()))
    };
    Ok(entries.filter_map(Result::ok).filter_map(with_its_suffix).collect())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Store format 2 has no `INSTALLED` file, so only `FORMAT` tells its directory from an unrelated one.
    #[test]
    fn finish_install_ignores_unrelated_directory_with_higher_number() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("versions");
        let [installed, kept] = ["1", "20260807"].map(|number| with_suffix(&path, number));
        fs::create_dir(&installed).unwrap();
        fs::write(installed.join(FORMAT_FILE), "").unwrap();
        fs::create_dir(&kept).unwrap();
        finish_install(&path).unwrap();
        assert!(path.join(FORMAT_FILE).exists() && kept.exists());
    }
}

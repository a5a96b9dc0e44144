//! Replaces a whole directory of versions while the old one is open. A crash leaves one or the other.
//!
//! ```text
//! state              the directory, as long as nothing was installed
//! state.1.new        being filled
//! state.1            complete: from the rename on, this is the directory in use, whatever else there is
//! ```
//! The next start gives it the plain name again, so that between runs there is one directory and one name.
//!
//! Somebody may keep a copy beside it, such as `state.20260807`. It has no file `INSTALLED`, or one with another
//! number, and is left alone.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use d_engine_common::text;

use crate::storage::directory::{DirectoryLock, FORMAT, copy_files, io_error, lock_directory};
use crate::storage::{
    StorageError, crash_points, descriptors,
    durable_file::{self, sync_parent},
};

const UNFINISHED: &str = "new";
/// Holds the number that a directory was installed under, until it has the plain name.
const INSTALLED: &str = "INSTALLED";

/// Directories with their numbers, the greatest last.
type Generations = Vec<(u64, PathBuf)>;

/// Gives the newest installed directory its plain name and removes the ones it replaced. Call it while none of them is
/// open.
///
/// # Errors
/// [`StorageError::Locked`] when one is in use; [`StorageError::Io`].
pub(super) fn finish_install(path: &Path) -> Result<(), StorageError> {
    let (installed, others) = installed_and_others(path)?;
    for (_, other) in &others {
        tracing::info!(directory = %text::path(other), "ignoring a directory that is not part of the node's data");
    }
    if let Some(((_, newest), older)) = installed.split_last() {
        // The plain one is locked too: it may be read for long after another one has replaced it.
        let plain = path.exists().then_some(path);
        let numbered = installed.iter().map(|(_, path)| path.as_path());
        let _locks: Vec<DirectoryLock> = numbered.chain(plain).map(lock_directory).collect::<Result<_, _>>()?;
        remove_unfinished(path)?;
        for (_, older) in older {
            remove(older)?;
        }
        remove(path)?;
        crash_points::reach("settle/removed")?;
        let renamed = fs::rename(newest, path).and_then(|()| sync_parent(path));
        renamed.map_err(|error| io_error("rename", newest, &error))?;
    } else {
        remove_unfinished(path)?;
    }
    // Otherwise a copy of the directory under its old number would pass for an installed one.
    let _ = fs::remove_file(path.join(INSTALLED));
    Ok(())
}

/// Copies the directory that is in use for `path`, if there is one, into the new directory `into`. Changes nothing else.
///
/// # Errors
/// [`StorageError::Locked`] when it is open; [`StorageError::Io`].
pub(crate) fn copy_newest(path: &Path, into: &Path) -> Result<(), StorageError> {
    let (installed, _) = installed_and_others(path)?;
    let newest = installed.last().map_or(path, |(_, newest)| newest.as_path());
    if !newest.exists() {
        return Ok(());
    }
    let _lock = lock_directory(newest)?;
    copy_files(newest, into)
}

/// The numbered directories that have replaced `path`, and those that are somebody's copies.
fn installed_and_others(path: &Path) -> Result<(Generations, Generations), StorageError> {
    let (mut installed, mut others): (Vec<_>, Vec<_>) =
        generations(path)?.into_iter().partition(|(number, directory)| is_installed(*number, directory));
    if installed.is_empty() && !path.exists() {
        // The first release did not mark the directories that it installed, so the newest complete one is taken. If
        // that is somebody's copy, its greater number shows that it was made later, and snapshot and log bring it up to
        // date. If the plain directory exists, the first release was killed before it removed that one, which is
        // brought up to date in the same way.
        let newest = others.iter().rposition(|(_, path)| path.join(FORMAT).exists());
        installed.extend(newest.map(|index| others.remove(index)));
    }
    Ok((installed, others))
}

/// Replaces `path` by a copy of the directory `from`, which nobody writes to, and returns where the copy is. Files that
/// never change are hard links, if the file system can. The old directory stays until its owner removes it.
///
/// # Errors
/// [`StorageError::Io`]; then nothing has changed.
pub(crate) fn install(path: &Path, from: &Path) -> Result<PathBuf, StorageError> {
    switch_to(&prepare(path, from)?)
}

/// The first step of [`install`]: makes the copy, and returns where it is. The next start would remove it.
pub(super) fn prepare(path: &Path, from: &Path) -> Result<PathBuf, StorageError> {
    remove_unfinished(path)?;
    let number = generations(path)?.last().map_or(1, |(number, _)| number + 1);
    let unfinished = with_suffix(path, &format!("{number}.{UNFINISHED}"));
    copy_files(from, &unfinished)?;
    mark(&unfinished, number).map_err(|error| io_error("write to", &unfinished, &error))?;
    crash_points::reach("install/copied")?;
    Ok(unfinished)
}

/// The second step: makes that copy the directory in use, and returns where it is then.
pub(super) fn switch_to(unfinished: &Path) -> Result<PathBuf, StorageError> {
    let whole = unfinished.with_extension("");
    let renamed = fs::rename(unfinished, &whole).and_then(|()| descriptors::retry(|| sync_parent(&whole)));
    renamed.map_err(|error| io_error("rename", unfinished, &error))?;
    crash_points::reach("install/switched")?;
    Ok(whole)
}

/// Whether a directory that is or was in use for `path` is open, apart from `current`, which is open itself.
pub(super) fn is_other_open(path: &Path, current: &Path) -> bool {
    let numbered = generations(path).unwrap_or_default().into_iter().map(|(_, path)| path);
    let mut others = numbered.chain([path.to_owned()]).filter(|other| other.file_name() != current.file_name());
    others.any(|other| matches!(lock_directory(&other), Err(StorageError::Locked { .. })))
}

/// Removes a directory, if it exists.
fn remove(path: &Path) -> Result<(), StorageError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", path, &error)),
        _ => Ok(()),
    }
}

fn mark(directory: &Path, number: u64) -> io::Result<()> {
    durable_file::overwrite(&directory.join(INSTALLED), number.to_string())
}

/// Whether a numbered directory was installed, and under this number.
pub(crate) fn is_installed(number: u64, directory: &Path) -> bool {
    fs::read_to_string(directory.join(INSTALLED)).is_ok_and(|marked| marked == number.to_string())
}

/// What is beside `path` under its name and a number.
fn generations(path: &Path) -> Result<Generations, StorageError> {
    let mut found: Vec<_> =
        beside(path)?.into_iter().filter_map(|(rest, path)| Some((rest.parse().ok()?, path))).collect();
    found.sort_unstable();
    Ok(found)
}

fn remove_unfinished(path: &Path) -> Result<(), StorageError> {
    for (rest, path) in beside(path)? {
        if rest.strip_suffix(UNFINISHED).and_then(|rest| rest.strip_suffix('.')).is_some_and(is_number) {
            remove(&path)?;
        }
    }
    Ok(())
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

/// What is named like `path` with a suffix: the suffix, and where.
fn beside(path: &Path) -> Result<Vec<(String, PathBuf)>, StorageError> {
    let (parent, Some(name)) = (parent(path), path.file_name()) else { return Ok(Vec::new()) };
    let entries = match fs::read_dir(parent) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(io_error("list", parent, &error)),
    };
    let name = format!("{}.", name.to_string_lossy());
    let named = |entry: fs::DirEntry| {
        let rest = entry.file_name().to_string_lossy().strip_prefix(&name)?.to_owned();
        Some((rest, entry.path()))
    };
    Ok(entries.filter_map(Result::ok).filter_map(named).collect())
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

    /// The first release did not mark the directories that it installed.
    #[test]
    fn a_foreign_directory_with_a_greater_number_does_not_hide_an_installed_one() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("versions");
        let [installed, kept] = ["1", "20260807"].map(|number| with_suffix(&path, number));
        fs::create_dir(&installed).unwrap();
        fs::write(installed.join(FORMAT), "").unwrap();
        fs::create_dir(&kept).unwrap();
        finish_install(&path).unwrap();
        assert!(path.join(FORMAT).exists() && kept.exists());
    }
}

//! The file that is kept current, and two hidden files beside it.
//!
//! | File | Purpose |
//! | --- | --- |
//! | `.NAME.render-new` | The candidate: the next content, until it is renamed to `NAME` |
//! | `.NAME.render` | Locked by the one process that writes `NAME`. Not empty while a reload is pending |

use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use d_engine_common::text;
use rustix::fs::{Mode, OFlags};

use crate::failure::Failure;

/// As in Linux.
const SYMBOLIC_LINKS_MAX: usize = 40;

pub(super) struct Destination {
    /// Absolute, and not a symbolic link.
    path: String,
    candidate_path: String,
    state_path: String,
    directory: PathBuf,
    state: File,
    is_reload_pending: bool,
}

/// A complete new file on disk. Deleted on drop, unless it has replaced the destination.
pub(super) struct Candidate(String);

impl Candidate {
    pub(super) fn path(&self) -> &str {
        &self.0
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl Destination {
    /// Takes the lock of the file, which need not exist.
    pub(super) fn open(file: &Path, template: &Path) -> Result<Self, Failure> {
        let name = text::path(file);
        let cannot_write = || Failure::io(format!("cannot write {name}"));
        if let Ok(existing) = fs::metadata(file) {
            if !existing.is_file() {
                return Err(Failure::Usage(format!("{name} is not a regular file. To print the result, pass `-`")));
            }
            if fs::metadata(template).is_ok_and(|other| (other.dev(), other.ino()) == (existing.dev(), existing.ino()))
            {
                return Err(Failure::Usage(format!("{name} is the template itself: pass another path as FILE")));
            }
        }
        let resolved = resolve(file).map_err(cannot_write())?;
        let Some((directory, file_name)) = resolved.to_str().and_then(|path| path.rsplit_once('/')) else {
            return Err(Failure::Usage(format!("the path of {name} is not valid UTF-8")));
        };
        let state_path = format!("{directory}/.{file_name}.render");
        let Some(state) = lock(&state_path).map_err(cannot_write())? else {
            return Err(Failure::Stopped(format!("another `d-engine render` writes {name}: stop that one first")));
        };
        let candidate_path = format!("{state_path}-new");
        // A process that was killed may have left one.
        drop(Candidate(candidate_path.clone()));
        Ok(Self {
            path: format!("{directory}/{file_name}"),
            candidate_path,
            state_path,
            directory: format!("{directory}/").into(),
            is_reload_pending: state.metadata().map_err(cannot_write())?.len() > 0,
            state,
        })
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Writes `content` to a candidate, unless the file already has it.
    pub(super) fn stage(&self, content: &[u8]) -> Result<Option<Candidate>, Failure> {
        let cannot_read = || Failure::io(format!("cannot read {}", self.path));
        let existing = match open_regular(&self.path, OFlags::RDONLY) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            opened => Some(opened.map_err(cannot_read())?),
        };
        if let Some(existing) = &existing
            && has_content(existing, content).map_err(cannot_read())?
        {
            return Ok(None);
        }
        let cannot_write = || Failure::io(format!("cannot write {}", self.candidate_path));
        let mut file = open_regular(&self.candidate_path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
            .map_err(cannot_write())?;
        let candidate = Candidate(self.candidate_path.clone());
        file.write_all(content).map_err(cannot_write())?;
        if let Some(existing) = &existing {
            let what = format!("cannot keep the owner and the permissions of {} (run as its owner)", self.path);
            copy_access(existing, &file).map_err(Failure::io(what))?;
        }
        file.sync_all().map_err(cannot_write())?;
        Ok(Some(candidate))
    }

    /// Replaces the file durably. A reload is recorded as pending first, so that no crash can lose it.
    pub(super) fn replace(&mut self, candidate: Candidate, needs_reload: bool) -> Result<(), Failure> {
        let was_pending = self.is_reload_pending;
        self.set_reload_pending(was_pending || needs_reload)?;
        if let Err(error) = fs::rename(candidate.path(), &self.path) {
            self.set_reload_pending(was_pending)?;
            let remedy = match error.kind() {
                ErrorKind::ResourceBusy => " (mount its directory instead of the file)",
                _ => "",
            };
            return Err(Failure::io(format!("cannot replace {}{remedy}", self.path))(error));
        }
        self.sync_directory().map_err(|error| {
            Failure::Partial(format!("{} was replaced, but may not survive a power loss: {error}", self.path))
        })
    }

    pub(super) fn is_reload_pending(&self) -> bool {
        self.is_reload_pending
    }

    pub(super) fn set_reload_pending(&mut self, is_pending: bool) -> Result<(), Failure> {
        if is_pending != self.is_reload_pending {
            let written = self.state.set_len(is_pending.into()).and_then(|()| self.state.sync_all());
            written
                .and_then(|()| self.sync_directory())
                .map_err(Failure::io(format!("cannot write {}", self.state_path)))?;
            self.is_reload_pending = is_pending;
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if !self.is_reload_pending {
            let _ = fs::remove_file(&self.state_path);
        }
    }
}

/// Follows symbolic links to the absolute path of the file, which need not exist.
fn resolve(file: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(file)?;
    for _ in 0..SYMBOLIC_LINKS_MAX {
        let Some(link) = fs::symlink_metadata(&path).ok().filter(Metadata::is_symlink) else { return Ok(path) };
        path = path.with_file_name("").join(fs::read_link(&path)?);
        // Otherwise an application's user could make root overwrite any file.
        let directory_owner = fs::metadata(path.with_file_name(""))?.uid();
        if ![0, rustix::process::geteuid().as_raw(), directory_owner].contains(&link.uid()) {
            let problem = "it is a symbolic link of another user, who does not own the directory of its target";
            return Err(io::Error::new(ErrorKind::PermissionDenied, problem));
        }
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// Opens a regular file, and follows no symbolic link. Only its owner can read a file that this creates.
fn open_regular(path: &str, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
}

/// Returns `None` if another process holds the lock, or has held it until now and deleted the file.
fn lock(path: &str) -> io::Result<Option<File>> {
    let file = open_regular(path, OFlags::RDWR | OFlags::CREATE)?;
    match file.try_lock() {
        Ok(()) => Ok((file.metadata()?.nlink() > 0).then_some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn has_content(file: &File, content: &[u8]) -> io::Result<bool> {
    let mut found: Vec<u8> = Vec::with_capacity(content.len());
    file.take(content.len() as u64 + 1).read_to_end(&mut found)?;
    Ok(found == content)
}

/// The mode comes last: before, it would apply to the wrong group, and a change of owner clears some of its bits.
fn copy_access(from: &File, to: &File) -> io::Result<()> {
    let (old, new) = (from.metadata()?, to.metadata()?);
    if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
        fchown(to, Some(old.uid()), Some(old.gid()))?;
    }
    #[cfg(target_os = "linux")]
    for name in ["system.posix_acl_access", "security.selinux"] {
        copy_attribute(from, to, name)?;
    }
    to.set_permissions(old.permissions())
}

#[cfg(target_os = "linux")]
fn copy_attribute(from: &File, to: &File, name: &str) -> rustix::io::Result<()> {
    use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};
    use rustix::io::Errno;

    const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
    let read = |file: &File| {
        let mut value: Vec<u8> = vec![0; ATTRIBUTE_BYTES_MAX];
        match fgetxattr(file, name, &mut value[..]) {
            Ok(length) => Ok(Some(value[..length].to_vec())),
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
            Err(error) => Err(error),
        }
    };
    match (read(from)?, read(to)?) {
        (old, new) if old == new => Ok(()),
        (Some(old), _) => fsetxattr(to, name, &old, XattrFlags::empty()),
        (None, _) => fremovexattr(to, name),
    }
}

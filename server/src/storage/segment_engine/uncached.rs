//! Opens files for direct I/O, which bypasses the page cache, on each platform.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Writes must be aligned to the page size, in memory and in the file.
#[cfg(not(target_vendor = "apple"))]
pub(super) fn open_for_direct_io(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;

    let direct = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).unwrap_or_default();
    OpenOptions::new().write(true).custom_flags(direct).open(path)
}

/// Apple's systems have no `O_DIRECT`, so this turns on `F_NOCACHE` for the open file instead.
#[cfg(target_vendor = "apple")]
pub(super) fn open_for_direct_io(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).open(path)?;
    rustix::fs::fcntl_nocache(&file, true)?;
    Ok(file)
}

//! Writes small files so that they survive a power failure. Every function blocks, and its effect is durable on return.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::crash_points;

/// Read and write permission for all users, before the umask.
const DEFAULT_MODE: u32 = 0o666;

/// Replaces the content of a file atomically, by way of the file `temporary` in the same directory. A crash may leave
/// that file behind, and the next call reuses it.
pub(crate) fn replace(path: &Path, temporary: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    replace_with_mode(path, temporary, content, DEFAULT_MODE)
}

/// As [`replace`], with the permissions `mode`.
pub(crate) fn replace_with_mode(path: &Path, temporary: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    write(temporary, content.as_ref(), mode)?;
    fs::rename(temporary, path)?;
    crash_point("file/renamed")?;
    sync_parent(path)
}

/// Writes a file in place. A crash may leave any prefix of `content`, so the reader must recognize or tolerate that.
pub(crate) fn overwrite(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    write(path, content.as_ref(), DEFAULT_MODE)?;
    sync_parent(path)
}

/// Makes the creation, renaming or removal of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path)?;
    crash_point("file/created")?;
    file.write_all(content)?;
    file.sync_all()?;
    crash_point("file/written")
}

fn crash_point(name: &'static str) -> io::Result<()> {
    crash_points::reach(name).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::crash_points::tests::interrupted;

    /// The content of a file after a crash at each crash point of `write_file`, and then without a crash. Checks that
    /// a retry succeeds.
    fn contents_after_crashes(write_file: impl Fn(&Path) -> io::Result<()>) -> Vec<String> {
        let mut contents = Vec::new();
        for points_before_crash in 0.. {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("file");
            fs::write(&path, "old content").unwrap();
            let (result, _) = interrupted(points_before_crash, || write_file(&path));
            contents.push(fs::read_to_string(&path).unwrap());
            write_file(&path).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1, "no temporary file stays");
            if result.is_ok() {
                break;
            }
        }
        contents
    }

    #[test]
    fn replace_is_atomic_across_crashes() {
        let contents = contents_after_crashes(|path| replace(path, &path.with_extension("new"), "new"));
        assert_eq!(contents, ["old content", "old content", "new", "new"]);
    }

    #[test]
    fn crash_during_overwrite_leaves_prefix_of_new_content() {
        assert_eq!(contents_after_crashes(|path| overwrite(path, "new")), ["", "new", "new"]);
    }
}

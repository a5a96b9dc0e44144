//! Writes the audit log to its file. Every line is either written whole or counted as lost.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use d_engine_common::text;
use serde_json::json;

use super::timestamp;
use crate::limits::{AUDIT_CHECK_PAUSE, AUDIT_LINES_WAITING_MAX};
use crate::metrics::Metrics;

/// The file's permissions: other users of the host must not read the audit log.
const MODE: u32 = 0o640;

/// After a failed write, how long the writer waits for another line before it retries writing the count of lost lines.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct LostLines {
    /// Lost lines that the file does not mention yet.
    unrecorded: AtomicU64,
    metrics: Arc<Metrics>,
}

impl LostLines {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { unrecorded: AtomicU64::new(0), metrics }
    }

    pub(super) fn count(&self, lines: usize) {
        self.unrecorded.fetch_add(lines as u64, Ordering::Relaxed);
        (0..lines).for_each(|_| self.metrics.count_lost_audit_line());
    }
}

/// Appends the queued lines to the file. It runs on a dedicated thread until the node stops.
pub(super) struct Writer {
    path: PathBuf,
    file: File,
    /// The size at which the file is rotated; 0: never.
    max_bytes: u64,
    /// Whether the file ends with a part of a line, which the next line must not continue.
    is_torn: bool,
    /// Whether the last write failed. Only the first failure in a row is logged.
    is_failing: bool,
    lost_lines: Arc<LostLines>,
}

impl Writer {
    pub(super) fn open(path: &Path, max_bytes: u64, lost_lines: Arc<LostLines>) -> io::Result<Self> {
        let file = open(path)?;
        Ok(Self { path: path.to_owned(), file, max_bytes, is_torn: is_torn(path), is_failing: false, lost_lines })
    }

    /// Writes lines until an empty message arrives, which is the signal to stop, or until the channel closes.
    pub(super) fn run(mut self, lines: &Receiver<Vec<u8>>) {
        loop {
            let first = lines.recv_timeout(if self.is_failing { RETRY_PAUSE } else { AUDIT_CHECK_PAUSE });
            let mut has_ended = matches!(first.as_deref(), Ok([]) | Err(RecvTimeoutError::Disconnected));
            let mut batch = first.unwrap_or_default();
            // Whatever else has arrived is written together.
            for next in lines.try_iter().take(AUDIT_LINES_WAITING_MAX) {
                has_ended |= next.is_empty();
                batch.extend_from_slice(&next);
            }
            let written = self.write_batch(&batch);
            let path = text::path(&self.path);
            match (&written, self.is_failing) {
                (Err(error), false) => tracing::warn!(%error, %path, "cannot write the audit log; lines are lost"),
                (Ok(()), true) => tracing::info!(%path, "the audit log is being written again"),
                _ => {}
            }
            self.is_failing = written.is_err();
            if has_ended {
                return;
            }
        }
    }

    /// Writes the count of earlier lost lines, then appends `batch`. Lines that were not written count as lost.
    fn write_batch(&mut self, batch: &[u8]) -> io::Result<()> {
        let mut rest = batch;
        let written = self.record_lost_lines().and_then(|()| self.append(&mut rest));
        self.lost_lines.count(rest.iter().filter(|byte| **byte == b'\n').count());
        written
    }

    fn record_lost_lines(&mut self) -> io::Result<()> {
        let lost = self.lost_lines.unrecorded.load(Ordering::Relaxed);
        if lost > 0 {
            self.append(&mut format!("{}\n", json!({ "time": timestamp(), "lost_lines": lost })).as_bytes())?;
            self.lost_lines.unrecorded.fetch_sub(lost, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Appends whole lines. After an error, `lines` is what was not written.
    fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        self.rotate_if_full()?;
        self.follow_rotation()?;
        if self.is_torn {
            self.file.write_all(b"\n")?;
            self.is_torn = false;
        }
        let all = *lines;
        while !lines.is_empty() {
            let error = match self.file.write(lines) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(written) => {
                    *lines = &lines[written..];
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            // Remove the written part of the last line, so that the file ends with a whole line.
            let torn_bytes = all[..all.len() - lines.len()].iter().rev().take_while(|byte| **byte != b'\n').count();
            self.is_torn = torn_bytes > 0 && self.truncate_tail(torn_bytes as u64).is_err();
            return Err(error);
        }
        Ok(())
    }

    /// Removes the last bytes written. That needs no free space, but fails for a pipe or an append-only file.
    fn truncate_tail(&mut self, bytes: u64) -> io::Result<()> {
        let end = self.file.stream_position()?;
        if self.file.metadata()?.len() != end {
            return Err(io::Error::other("another process has changed the file"));
        }
        self.file.set_len(end.saturating_sub(bytes))
    }

    /// Renames a full file to `NAME.1`, in place of the previous one. A link, such as `/dev/stdout`, is never renamed.
    fn rotate_if_full(&self) -> io::Result<()> {
        let is_full = |file: std::fs::Metadata| file.is_file() && file.len() >= self.max_bytes;
        if self.max_bytes == 0 || !std::fs::symlink_metadata(&self.path).is_ok_and(is_full) {
            return Ok(());
        }
        let mut previous = self.path.clone().into_os_string();
        previous.push(".1");
        std::fs::rename(&self.path, previous)
    }

    /// Reopens the path if log rotation has renamed or removed the open file.
    fn follow_rotation(&mut self) -> io::Result<()> {
        let (open_file, at_path) = (self.file.metadata()?, std::fs::metadata(&self.path));
        if !at_path.is_ok_and(|at_path| (at_path.dev(), at_path.ino()) == (open_file.dev(), open_file.ino())) {
            self.file = open(&self.path)?;
            self.is_torn = is_torn(&self.path);
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(MODE).open(path)
}

/// Whether a crash has left a part of a line at the end of the file.
fn is_torn(path: &Path) -> bool {
    let length = std::fs::metadata(path).ok().filter(|file| file.is_file()).map_or(0, |file| file.len());
    let mut last = *b"\n";
    length > 0 && File::open(path).and_then(|file| file.read_exact_at(&mut last, length - 1)).is_ok() && last != *b"\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, max_bytes: u64, batches: &[&str]) {
        let mut writer = Writer::open(path, max_bytes, Arc::new(LostLines::new(Arc::default()))).unwrap();
        for batch in batches {
            writer.write_batch(batch.as_bytes()).unwrap();
        }
    }

    #[test]
    fn only_a_full_regular_file_is_rotated_and_one_predecessor_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let read = |name: &str| std::fs::read_to_string(path(name)).ok();
        std::os::unix::fs::symlink("target", path("link")).unwrap();
        let all = "1\n2\n3\n4\n5\n";
        for (name, max_bytes, current, previous) in
            [("limited", 4, "5\n", Some("3\n4\n")), ("unlimited", 0, all, None), ("link", 4, all, None)]
        {
            write(&path(name), max_bytes, &["1\n", "2\n", "3\n", "4\n", "5\n"]);
            assert_eq!(read(name).as_deref(), Some(current));
            assert_eq!(read(&format!("{name}.1")).as_deref(), previous);
        }
    }

    #[test]
    fn torn_last_line_is_terminated_before_appending() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "{\"a\":1}\n{\"b\"").unwrap();
        for _ in 0..2 {
            write(file.path(), 0, &["{}\n"]);
        }
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "{\"a\":1}\n{\"b\"\n{}\n{}\n");
    }
}

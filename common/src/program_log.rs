//! Non-blocking log output, for a binary that must not wait for the reader of its log. A log driver without its
//! backend, a stopped terminal or a hung disk would otherwise block every thread that logs, and with it responses,
//! lease renewals and the exit of the process.
//!
//! A thread writes the lines. Lines that it cannot write in time are dropped and counted: the log reports how many are
//! missing as soon as the reader resumes.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};

pub use tracing_appender::non_blocking::NonBlocking;

/// Lines that wait to be written; further ones are lost.
const LINES_WAITING_MAX: usize = 8192;

/// How long an exiting process waits for its last lines to be written.
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the lines that still wait when it is dropped, for `LAST_LINES_TIMEOUT` at most.
#[must_use = "lines that wait at the end are lost without it"]
#[derive(Debug)]
pub struct LastLines(Option<WorkerGuard>);

/// Starts a thread that writes lines to `out`. `destination` names that output, such as `on standard error`.
///
/// # Panics
/// When the system refuses to start a thread.
pub fn writer(out: impl Write + Send + 'static, destination: &'static str) -> (NonBlocking, LastLines) {
    let lost = Arc::new(OnceLock::new());
    let out = Counted { out, destination, lost: Arc::clone(&lost), unwritten: 0, reported: 0 };
    let (lines, guard) = NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(LINES_WAITING_MAX)
        .thread_name("d-engine-log")
        .finish(out);
    let _ = lost.set(lines.error_counter());
    (lines, LastLines(Some(guard)))
}

/// Sends panic messages to the log: by default, a thread that panics waits for the reader of standard error.
pub fn report_panics(lines: &NonBlocking) {
    let lines = lines.clone();
    std::panic::set_hook(Box::new(move |panic| {
        let mut text = format!("thread '{}' {panic}\n", thread::current().name().unwrap_or("<unnamed>"));
        let trace = Backtrace::capture();
        if trace.status() == BacktraceStatus::Captured {
            text.push_str(&format!("{trace}\n"));
        }
        let _ = lines.clone().write_all(text.as_bytes());
    }));
}

/// Writes the last line of a process, such as the reason for its exit, to standard error. Gives up if the write blocks
/// for `LAST_LINES_TIMEOUT`.
pub fn last_message(text: &str) {
    let line = Arc::new(format!("{text}\n"));
    let written = Arc::clone(&line);
    let write = |line: &str| drop(io::stderr().write_all(line.as_bytes()));
    if within(LAST_LINES_TIMEOUT, move || write(&written)).is_err() {
        write(&line);
    }
}

impl Drop for LastLines {
    fn drop(&mut self) {
        let guard = self.0.take();
        // While too many lines wait, the guard also writes to standard output, whose reader may hang as well.
        let _ = within(LAST_LINES_TIMEOUT, move || drop(guard));
    }
}

/// Does `work` on a thread of its own, and waits for that no longer than `timeout`. Fails if the thread cannot be
/// started.
fn within(timeout: Duration, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let (done, ended) = sync_channel::<()>(1);
    thread::Builder::new().name("d-engine-last".into()).spawn(move || {
        work();
        drop(done);
    })?;
    let _ = ended.recv_timeout(timeout);
    Ok(())
}

/// Reports how many lines were lost, once those that waited are written.
struct Counted<W> {
    out: W,
    destination: &'static str,
    /// Lines that were dropped because the buffer was full.
    lost: Arc<OnceLock<ErrorCounter>>,
    /// Lines that could not be written to `out`.
    unwritten: usize,
    reported: usize,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.unwritten += 1;
            }
        })
    }

    /// Called whenever no line waits.
    fn flush(&mut self) -> io::Result<()> {
        let lost = self.lost.get().map_or(0, ErrorCounter::dropped_lines) + self.unwritten;
        if lost > self.reported {
            let lines = lost - std::mem::replace(&mut self.reported, lost);
            tracing::warn!(
                "{lines} lines of this log are missing {}: they could not be written in time",
                self.destination
            );
        }
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender};

    use super::*;

    /// Takes a line only when the test takes it.
    struct Reader(SyncSender<String>);

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.send(String::from_utf8_lossy(bytes).into_owned());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn log() -> (NonBlocking, LastLines, Receiver<String>) {
        let (reader, lines) = sync_channel(0);
        let (log, last) = writer(Reader(reader), "here");
        (log, last, lines)
    }

    #[test]
    fn an_unread_log_blocks_no_writer_and_reports_its_lost_lines_later() {
        let (log, last, lines) = log();
        let written = 2 * LINES_WAITING_MAX;
        let subscriber = tracing_subscriber::fmt().with_writer(log.clone()).without_time().with_ansi(false).finish();
        let _ = tracing::subscriber::set_global_default(subscriber);
        for number in 0..written {
            log.clone().write_all(number.to_string().as_bytes()).unwrap();
        }
        let read = lines.iter().take_while(|line| !line.contains("missing here")).count();
        drop(last);
        assert!((LINES_WAITING_MAX..written).contains(&read), "{read} of {written}");
    }

    #[test]
    fn the_last_lines_are_written_before_the_end_if_the_log_is_read() {
        let (mut log, last, lines) = log();
        log.write_all(b"the reason").unwrap();
        let reader = thread::spawn(move || lines.recv().unwrap());
        drop(last);
        assert_eq!(reader.join().unwrap(), "the reason");
    }

    #[test]
    fn an_end_does_not_wait_for_a_reader_that_hangs() {
        let (mut log, last, _lines) = log();
        for _ in 0..2 * LINES_WAITING_MAX {
            log.write_all(b"nobody reads this").unwrap();
        }
        drop(last);
    }
}

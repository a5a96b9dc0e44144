//! The binary's own log: on standard error, for a server also in files, filtered by environment variables.

use std::error::Error;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use d_engine_common::program_log::{self, LastLines, NonBlocking};
use d_engine_common::text;
use d_engine_server::clock::unix_time;
use d_engine_server::refusal;
use tracing_appender::rolling::{InitError, RollingFileAppender, Rotation};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

use crate::failure::Failure;
use crate::otlp::OtlpExport;

/// The variable that sets how much is logged.
pub(crate) const LEVEL_VARIABLE: &str = "D_ENGINE_LOG";

/// Days of log files that are kept.
const FILES_MAX: usize = 14;

/// How the server logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable lines
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// Writes the last lines when it is dropped.
#[must_use]
pub(crate) struct Logging(#[expect(dead_code, reason = "held for its drop")] (LastLines, Option<LastLines>));

/// Starts logging, into `directory` too if there is one. `D_ENGINE_LOG`, or else `RUST_LOG`, says how much; otherwise
/// `default` does. The spans of traced calls go to `export`, whatever the log's filter.
pub(crate) fn start(
    format: LogFormat,
    default: &str,
    directory: Option<&Path>,
    export: Option<&OtlpExport>,
) -> Result<Logging, Failure> {
    let (mut lines, last_lines) = program_log::writer(io::stderr(), "on standard error");
    program_log::report_panics(&lines);
    let setting = [LEVEL_VARIABLE, "RUST_LOG"].into_iter().find_map(|name| {
        let value = std::env::var(name).ok()?;
        Some((name, value.trim().to_owned())).filter(|(_, value)| !value.is_empty())
    });
    let filter = match setting {
        Some((name, value)) => filter(name, &value, default, &mut lines),
        None => EnvFilter::new(default),
    };
    let (files, last_lines_of_files) = directory.map(files).transpose()?.unzip();
    // NO_COLOR and TERM=dumb turn colors off.
    let colored = io::stderr().is_terminal() && console::colors_enabled_stderr();
    let log = match format {
        LogFormat::Text => fmt::layer()
            .with_writer(lines)
            .with_ansi(colored)
            .and_then(files.map(|files| fmt::layer().with_writer(files).with_ansi(false)))
            .boxed(),
        LogFormat::Json => fmt::layer()
            .json()
            .with_writer(lines)
            .and_then(files.map(|files| fmt::layer().json().with_writer(files)))
            .boxed(),
    };
    Registry::default().with(log.with_filter(filter)).with(export.map(OtlpExport::layer)).init();
    Ok(Logging((last_lines, last_lines_of_files)))
}

/// The filter that the variable `name` sets. Mistakes in it are written to `lines`, as there is no log yet.
fn filter(name: &str, value: &str, default: &str, lines: &mut impl Write) -> EnvFilter {
    let mut report = |mistake: &str| drop(lines.write_all(format!("d-engine: {name}{mistake}\n").as_bytes()));
    // RUST_LOG is shared with other programs, so it may name their modules.
    if name == "D_ENGINE_LOG" {
        let is_module = |word: &&str| !word.contains(['=', ':', '[']) && word.parse::<LevelFilter>().is_err();
        if let Some(word) = text::list(value).find(is_module) {
            report(&format!(
                ": `{}` is not a log level, and is taken for the name of a module; the levels are error, warn, info, \
                 debug, trace and off",
                text::visible(word)
            ));
        }
    }
    // A plain `info` or `warn` changes only the level: what is silent by default stays silent.
    let is_plain = matches!(value.parse::<LevelFilter>(), Ok(LevelFilter::WARN | LevelFilter::INFO));
    let value = match default.split_once(',') {
        Some((_, others)) if is_plain => format!("{value},{others}"),
        _ => value.to_owned(),
    };
    EnvFilter::try_new(&value).unwrap_or_else(|error| {
        report(&format!(" is ignored: {}", text::visible(&error.to_string())));
        EnvFilter::new(default)
    })
}

/// Log files, written by a thread of its own, so that a slow disk never holds up the server.
fn files(directory: &Path) -> Result<(NonBlocking, LastLines), Failure> {
    let failed = |refusal: &(dyn Error + 'static)| {
        let refusal = refusal::explain(directory, refusal, "set cluster.log_dir to another directory, or unset it");
        Failure::Server(format!("cannot write log files to {}: {refusal}", directory.display()))
    };
    // The appender would create it too, but first report that it is missing.
    std::fs::create_dir_all(directory).map_err(|error| failed(&error))?;
    let files = DailyFiles::open(directory).map_err(|error| failed(error.source().unwrap_or(&error)))?;
    Ok(program_log::writer(files, "in the files of cluster.log_dir"))
}

/// One file a day, by UTC. The oldest are deleted here: the appender would take any `d-engine*log` for one of its own.
struct DailyFiles {
    directory: PathBuf,
    appender: RollingFileAppender,
    /// The last day on which old files were deleted, counted from 1970.
    day: u64,
    /// Why some of them were not, until that is logged.
    pruned: io::Result<()>,
}

impl DailyFiles {
    fn open(directory: &Path) -> Result<Self, InitError> {
        let (day, pruned) = (today(), prune(directory));
        let appender =
            RollingFileAppender::builder().rotation(Rotation::DAILY).filename_prefix("d-engine").filename_suffix("log");
        Ok(Self { directory: directory.to_owned(), appender: appender.build(directory)?, day, pruned })
    }
}

impl Write for DailyFiles {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let today = today();
        if today != self.day {
            self.day = today;
            self.pruned = prune(&self.directory);
        }
        if let Err(error) = std::mem::replace(&mut self.pruned, Ok(())) {
            tracing::warn!(%error, directory = %text::path(&self.directory), "cannot delete old log files");
        }
        self.appender.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.appender.flush()
    }
}

fn today() -> u64 {
    unix_time().as_secs() / (24 * 60 * 60)
}

/// Deletes the oldest log files, so that one more stays within the limit.
fn prune(directory: &Path) -> io::Result<()> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_log_file(name)));
    }
    // The names sort by day.
    names.sort_unstable();
    names.truncate((names.len() + 1).saturating_sub(FILES_MAX));
    let removed = names.iter().map(|name| match std::fs::remove_file(directory.join(name)) {
        // Another server that logs here has deleted it.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    });
    // One file that cannot be removed does not keep the others.
    removed.fold(Ok(()), Result::and)
}

fn is_log_file(name: &str) -> bool {
    let day = name.strip_prefix("d-engine.").and_then(|rest| rest.strip_suffix(".log"));
    day.is_some_and(|day| day.replace(|digit: char| digit.is_ascii_digit(), "0") == "0000-00-00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_level_leaves_quiet_what_is_so_by_default() {
        for (setting, meant) in [
            ("warn", "warn,openraft=error"),
            ("INFO", "info,openraft=error"),
            ("debug", "debug"),
            ("info,openraft=warn", "info,openraft=warn"),
        ] {
            let filter = filter("RUST_LOG", setting, "info,openraft=error", &mut io::sink());
            assert_eq!(filter.to_string(), EnvFilter::new(meant).to_string(), "{setting}");
        }
        assert_eq!(filter("RUST_LOG", "info", "warn", &mut io::sink()).to_string(), "info");
    }

    #[test]
    fn old_log_files_are_deleted_at_the_start_and_each_day_and_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let old = |day: usize| path(&format!("d-engine.2001-02-{day:02}.log"));
        let make_old = || (1..=20).for_each(|day| std::fs::write(old(day), "").unwrap());
        let others = ["d-engine-lead.log", "d-engine.audit.log", "d-engine.2001-01.log", "d-engine.2001-01-01.1.log"];
        others.iter().for_each(|name| std::fs::write(path(name), "").unwrap());
        make_old();
        let mut files = DailyFiles::open(directory.path()).unwrap();
        let logs = || directory.path().read_dir().unwrap().count() - others.len();
        assert_eq!(logs(), FILES_MAX, "with that of today");
        assert!(old(20).exists() && !old(1).exists());

        make_old();
        // As if the last write was a day ago.
        files.day -= 1;
        files.write_all(b"a line").unwrap();
        assert!(logs() <= FILES_MAX);
        assert!(old(20).exists() && !old(1).exists());
        assert!(others.iter().all(|name| path(name).exists()));
    }
}

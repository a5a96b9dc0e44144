//! `d-engine render`: fills a template from keys, and keeps a file current.

mod comparisons;
mod destination;
mod template;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use d_engine_cli_common::arguments::not_blank;
use d_engine_cli_common::shell_command::{GRACE, RunError, ShellCommand};
use d_engine_cli_common::signals::{EndSignals, Hangup};
use d_engine_client::Revision;
use d_engine_common::text::{self, parse_duration, visible};
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::args::{ClientArgs, OutputFormat, path};
use crate::failure::{Failure, UnlessEnded};
use crate::follow::{FollowArgs, Prefixes, Snapshot};
use crate::kv::non_empty;
use crate::output;
use destination::Destination;
use template::Template;

pub(crate) const ABOUT: &str = "\
Fill a template from keys, and keep a file current

TEMPLATE is in the Jinja language. It reads keys below the --prefix options, all at one revision. key(\"a/b\") is a \
value, and key(\"a/b\", \"x\") has a default. keys(\"a/\") maps the names after a prefix to their values. Beside Jinja's \
filters, there are `bool`, `fromjson`, `quote` for a shell, and the test `is address` for HOST:PORT.

Values are text, without a byte-order mark and without the line break after a single line. A value with several lines or \
a control character is printed only with `| safe` or `| tojson`, so that it cannot add a line to the file.

FILE is replaced atomically, and only if it differs. It keeps its mode, owner and ACL, and a new file has mode 0600. A \
symbolic link is followed. A missing key, a failed check or an outage leaves the last good file. A failed reload is \
retried, also by the next run. SIGHUP rereads TEMPLATE.";

const EXIT_CODES: &str = "\
Exit codes:
  0  after Ctrl-C or SIGTERM; with --once, FILE is current and was reloaded if necessary
  1  with --once: a key does not exist
  2  invalid usage or template; with --once, also a value that the template cannot print
  3  with --once: the check failed
  4  with --once: FILE was replaced, but the reload failed
  5  FILE cannot be written, or the keys cannot be read";

/// The variable that names the file for the check and the reload command.
const FILE_VARIABLE: &str = "D_ENGINE_FILE";
/// The pause after a failed update. It doubles with each further failure.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long an update may go on after a termination signal. An interrupted restart could leave the application down.
const STOP_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct RenderArgs {
    /// Template file
    #[arg(value_parser = path())]
    template: PathBuf,
    /// File to keep current; `-` prints the result once
    #[arg(value_parser = path())]
    file: PathBuf,
    /// Prefix of the keys that the template reads; can be repeated
    #[arg(long = "prefix", value_name = "PREFIX", required = true)]
    prefixes: Vec<String>,
    /// Shell command that must accept the new file before it replaces FILE; D_ENGINE_FILE holds its path
    #[arg(long, value_name = "COMMAND", value_parser = not_blank)]
    check: Option<String>,
    /// Shell command to run after FILE was replaced; D_ENGINE_FILE holds its path
    #[arg(long, value_name = "COMMAND", value_parser = not_blank)]
    reload: Option<String>,
    /// Time after which --check or --reload is terminated, and counts as failed
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "30s")]
    command_timeout: Duration,
    /// Update FILE once, and exit
    #[arg(long, conflicts_with_all = ["debounce", "follow_restore"])]
    once: bool,
    #[command(flatten)]
    follow: FollowArgs,
}

pub(crate) async fn run(render: RenderArgs, args: &ClientArgs) -> Result<ExitCode, Failure> {
    let RenderArgs { template, file, prefixes, check, reload, command_timeout, once, follow } = render;
    let prefixes: Vec<Bytes> =
        prefixes.iter().map(|prefix| non_empty("--prefix", prefix, args)).collect::<Result<_, _>>()?;
    let template = Template::load(&template, &prefixes)?;
    let source = Prefixes::new(prefixes, &follow, args)?;
    if file == Path::new("-") {
        if check.is_some() || reload.is_some() {
            return Err(Failure::Usage("--check and --reload need a file, but FILE is `-`".to_owned()));
        }
        output::bytes(template.render(&Arc::new(source.read().await?))?.as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let (mut signals, hangup) = EndSignals::listen_with_reload()?;
    let [check, reload] = [check, reload].map(|text| Some(ShellCommand::new("d-engine", text?, GRACE)));
    let mut renderer = Renderer {
        destination: Destination::open(&file, template.path())?,
        name: text::path(&file),
        template,
        check,
        reload,
        command_timeout,
        format: args.output,
        has_reported: false,
    };
    let result = match once {
        true => renderer.run_once(source, &mut signals).await,
        false => renderer.keep_current(source, &mut signals, hangup).await,
    };
    for command in [&mut renderer.check, &mut renderer.reload].into_iter().flatten() {
        command.stop_within(STOP_GRACE).await;
    }
    match result {
        Err(Failure::Interrupted { .. }) if !once => Ok(ExitCode::SUCCESS),
        result => result.map(ExitCode::from),
    }
}

struct Renderer {
    template: Template,
    destination: Destination,
    name: String,
    check: Option<ShellCommand>,
    reload: Option<ShellCommand>,
    command_timeout: Duration,
    format: OutputFormat,
    /// Whether the last message about the file says that it is current.
    has_reported: bool,
}

impl Renderer {
    async fn run_once(&mut self, source: Prefixes, signals: &mut EndSignals) -> Result<u8, Failure> {
        let snapshot = signals.unless_ended(source.read()).await;
        let snapshot = Arc::new(snapshot.inspect_err(|_| report(&format!("{} is unchanged", self.name)))?);
        Ok(self.update_unless_ended(Some(&snapshot), signals).await?.unwrap_or(0))
    }

    /// Returns only after a signal, or if the first read is rejected.
    async fn keep_current(
        &mut self,
        source: Prefixes,
        signals: &mut EndSignals,
        mut hangup: Hangup,
    ) -> Result<u8, Failure> {
        let mut snapshots = source.follow(format!("{} stays unchanged", self.name));
        let mut snapshot: Option<Arc<Snapshot>> = None;
        let mut retry_pause: Option<Duration> = None;
        loop {
            let failed = self.update_unless_ended(snapshot.as_ref(), signals).await?;
            retry_pause = failed.map(|_| retry_pause.map_or(RETRY_PAUSE_MIN, |last| (last * 2).min(RETRY_PAUSE_MAX)));
            tokio::select! {
                biased;
                signal = signals.next() => return Err(Failure::Interrupted { signal }),
                () = hangup.reloads() => {
                    self.has_reported = false;
                    if let Err(failure) = self.template.reload() {
                        report(&format!("{failure}. The previous template stays in use"));
                    }
                }
                Some(next) = snapshots.next() => snapshot = Some(Arc::new(next?)),
                Some(()) = OptionFuture::from(retry_pause.map(sleep)) => {}
            }
        }
    }

    async fn update_unless_ended(
        &mut self,
        snapshot: Option<&Arc<Snapshot>>,
        signals: &mut EndSignals,
    ) -> Result<Option<u8>, Failure> {
        let mut update = pin!(self.update(snapshot));
        tokio::select! {
            failed = &mut update => Ok(failed),
            signal = signals.next() => {
                let _ = timeout(STOP_GRACE, update).await;
                Err(Failure::Interrupted { signal })
            }
        }
    }

    /// Writes the file, and runs a pending reload even if that fails. Prints the failures, and returns the exit code of
    /// the last one.
    async fn update(&mut self, snapshot: Option<&Arc<Snapshot>>) -> Option<u8> {
        let mut failed: Option<u8> = None;
        if let Some(snapshot) = snapshot
            && let Err(failure) = self.write(snapshot).await
        {
            match failure {
                Failure::Partial(_) => report(&failure.to_string()),
                _ => report(&format!("{failure}. {} is unchanged", self.name)),
            }
            (failed, self.has_reported) = (Some(failure.exit_code()), false);
        }
        if let Err(failure) = self.reload().await {
            report(&failure.to_string());
            failed = Some(failure.exit_code());
        }
        failed
    }

    async fn write(&mut self, snapshot: &Arc<Snapshot>) -> Result<(), Failure> {
        let content = self.template.render(snapshot)?;
        let (name, revision) = (&self.name, snapshot.revision);
        let Some(candidate) = self.destination.stage(content.as_bytes())? else {
            if !std::mem::replace(&mut self.has_reported, true) {
                self.print("current", Some(revision), &format!("{name} is current at revision {revision}"));
            }
            return Ok(());
        };
        if let Some(check) = &mut self.check {
            run_command(check, candidate.path(), self.command_timeout)
                .await
                .map_err(|error| Failure::ConditionFailed(format!("the check of revision {revision} {error}")))?;
        }
        self.destination.replace(candidate, self.reload.is_some())?;
        self.has_reported = true;
        self.print("wrote", Some(revision), &format!("wrote {name} at revision {revision}"));
        Ok(())
    }

    async fn reload(&mut self) -> Result<(), Failure> {
        let Some(reload) = self.reload.as_mut().filter(|_| self.destination.is_reload_pending()) else { return Ok(()) };
        let name = &self.name;
        run_command(reload, self.destination.path(), self.command_timeout).await.map_err(|error| {
            Failure::Partial(format!(
                "{name} was replaced, but the reload command {error}. It is retried until it succeeds, also by the \
                 next run"
            ))
        })?;
        self.destination.set_reload_pending(false)?;
        self.print("reloaded", None, &format!("reloaded {name}"));
        Ok(())
    }

    fn print(&self, event: &str, revision: Option<Revision>, line: &str) {
        let json = json!({ "event": event, "file": self.name, "revision": revision.map(|revision| revision.get()) });
        // The file is kept current even if the output is closed.
        let _ = self.format.print_event(&json, line);
    }
}

async fn run_command(command: &mut ShellCommand, file: &str, timeout: Duration) -> Result<(), RunError> {
    command.run(&[(FILE_VARIABLE, file)], timeout, || Duration::MAX).await
}

fn report(problem: &str) {
    output::message(&format!("d-engine: {}", visible(problem)));
}

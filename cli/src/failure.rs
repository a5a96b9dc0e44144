//! How a command fails: what it prints, and its exit code.

use std::io::Write;
use std::process::ExitCode;

use d_engine_cli_common::encoding::DecodeError;
use d_engine_cli_common::signals::{EndSignals, ListenError};
use d_engine_cli_common::supervisor::SuperviseError;
use d_engine_client::{Error, ErrorKind, Outcome};
use d_engine_common::program_log::last_message;
use d_engine_common::text::visible;
use d_engine_server::backup::BackupError;

/// The exit codes, for `--help`.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the key, lease, user, role or history rule does not exist
  2  invalid usage or invalid request
  3  the condition of a `kv` command was false, or `auth can` found no permission
  4  the outcome of a write is unknown, partial or could not be printed: check before you retry
  5  the command failed, and the failed request was not applied
  6  the server could not start, or stopped after a fatal error
  7  the lock or the leadership was lost
  8  `kv import --check` found that the keys differ from the file
`lock`, `elect`, `once`, `register` and `env` exit with the code of the command that they run; see their help.";

/// Why a command did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Call(#[from] Error),
    /// A request was rejected, and the command knows the cause and the remedy better than the client. `kind` decides
    /// the exit code.
    #[error("{cause}. Outcome: not applied. {remedy}")]
    Rejected { cause: String, remedy: String, kind: ErrorKind },
    #[error("permission denied: {0}")]
    Denied(String),
    /// A command that consists of several writes failed after the first.
    #[error("{0}")]
    Partial(String),
    /// A command stopped before it was done, without an unknown outcome.
    #[error("{0}")]
    Stopped(String),
    /// The command line, or a file that it names, is invalid.
    #[error("{0}")]
    Usage(String),
    #[error("{0}{hint}", hint = if matches!(.0, DecodeError::Ambiguous { .. }) { "" } else { "; see --encoding" })]
    Encoding(#[from] DecodeError),
    /// The requested object does not exist. With its description, such as "key a".
    #[error("{0} does not exist")]
    NotFound(String),
    /// The condition of a write did not hold. For a cas or txn, what was found is on standard output.
    #[error("{0}")]
    ConditionFailed(String),
    /// The keys differ from a file. The differences are on standard output.
    #[error("the keys differ from {0}")]
    Drift(String),
    /// The cluster as a whole is not healthy. Its table is on standard output.
    #[error("{0}")]
    Unhealthy(String),
    /// No endpoint is ready to supply a backup. With the problem of each.
    #[error(
        "no endpoint is ready, so a backup could be stale ({0}). Pass a member that is ready as --endpoints. If the \
         quorum is permanently lost, see `d-engine snapshot restore --help`"
    )]
    NotReady(String),
    #[error("cannot write to standard output: {0}")]
    Output(std::io::Error),
    #[error("cannot write to standard output: {0}. Outcome: may be applied. Check the state before you retry")]
    OutputAfterWrite(std::io::Error),
    /// Another operation of the operating system failed.
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    #[error("{0}")]
    Listen(#[from] ListenError),
    #[error("{0}")]
    Backup(#[from] BackupError),
    #[error("cannot write key {key}: {source}")]
    Copy { key: String, source: Error },
    /// The server could not start, or stopped because of a fault.
    #[error("{0}")]
    Server(String),
    /// The server stopped because its node was removed from the cluster.
    #[error("{0}")]
    Removed(String),
    #[error("cannot run {program}: {source}")]
    Command { program: String, source: std::io::Error },
    #[error("terminated by signal {signal}")]
    Interrupted { signal: u8 },
    /// A lock or a leadership was lost; a command that ran under it was ended.
    #[error("{name} was lost: another client may hold it now. Its fencing token {token} is no longer valid")]
    Lost { name: String, token: String },
}

/// Lets a termination signal interrupt work.
pub(crate) trait UnlessEnded {
    async fn unless_ended<T, E: Into<Failure>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure>;
}

impl UnlessEnded for EndSignals {
    async fn unless_ended<T, E: Into<Failure>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            done = work => done.map_err(Into::into),
            signal = self.next() => Err(Failure::Interrupted { signal }),
        }
    }
}

impl From<SuperviseError> for Failure {
    fn from(error: SuperviseError) -> Self {
        match error {
            SuperviseError::Command { program, source } => Self::Command { program, source },
            SuperviseError::Io { what, source } => Self::io(what)(source),
            SuperviseError::Listen(error) => error.into(),
        }
    }
}

impl Failure {
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }

    /// For `map_err` on output after a write: failing to print the result does not undo the write.
    pub(crate) fn after_write(self) -> Self {
        match self {
            Self::Output(source) => Self::OutputAfterWrite(source),
            other => other,
        }
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::NotFound(_) => 1,
            Self::Call(error) if error.kind() == ErrorKind::LeaseNotFound => 1,
            Self::Usage(_) | Self::Encoding(_) => 2,
            Self::ConditionFailed(_) => 3,
            Self::Call(error) if error.outcome() != Outcome::NotApplied => 4,
            Self::Call(error) if error.kind() == ErrorKind::OutOfBounds => 3,
            Self::OutputAfterWrite(_) | Self::Partial(_) => 4,
            Self::Rejected { kind: ErrorKind::InvalidArgument, .. } => 2,
            Self::Call(error) if error.kind() == ErrorKind::InvalidArgument => 2,
            Self::Call(_)
            | Self::Rejected { .. }
            | Self::Denied(_)
            | Self::Stopped(_)
            | Self::Unhealthy(_)
            | Self::NotReady(_)
            | Self::Output(_)
            | Self::Io { .. }
            | Self::Listen(_)
            | Self::Backup(_)
            | Self::Copy { .. } => 5,
            Self::Server(_) | Self::Removed(_) => 6,
            Self::Lost { .. } => 7,
            Self::Drift(_) => 8,
            // The codes that shells use.
            Self::Command { source, .. } if source.kind() == std::io::ErrorKind::NotFound => 127,
            Self::Command { .. } => 126,
            Self::Interrupted { signal } => 128 + signal,
        }
    }

    pub(crate) fn report(&self, hint: &str) -> ExitCode {
        // A reader that stops early, as `head` does, is no failure to report.
        let silent = match self {
            Self::Output(source) | Self::OutputAfterWrite(source) => source.kind() == std::io::ErrorKind::BrokenPipe,
            Self::Interrupted { .. } => true,
            _ => false,
        };
        if !silent {
            // Parts of the message may come from other clients: escape what a terminal would interpret.
            let lines = self.to_string().split('\n').map(visible).collect::<Vec<_>>().join("\n");
            let message = format!("d-engine: {lines}{hint}");
            match self {
                // A supervisor waits for the server to exit, so the exit must not wait for the reader of the log.
                Self::Server(_) | Self::Removed(_) => last_message(&message),
                _ => drop(std::io::stderr().write_all((message + "\n").as_bytes())),
            }
        }
        ExitCode::from(self.exit_code())
    }
}

//! Runs the command under the [`supervisor`], and restarts it when its variables change.
//!
//! A restart begins only once the new variables are known to be valid. The new command starts after all processes of the
//! old one are gone, so it finds its ports free.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::time::Duration;

use d_engine_cli_common::signals::forwarded_signals;
use d_engine_cli_common::supervisor::{self, adopt_orphans, deadline, end, kill_descendants};
use d_engine_client::Error;
use d_engine_common::text::visible;
use futures_util::stream::{BoxStream, LocalBoxStream, TryStreamExt};
use futures_util::{FutureExt, StreamExt};
use rustix::process::{Pid, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::variables::{Mapping, Variables};
use crate::failure::Failure;
use crate::follow::{Prefixes, Snapshot};
use crate::guarded::exit_code;
use crate::output;
use crate::signals::{EndSignals, KEYBOARD_SIGNALS};

/// Returns the exit code of the command, once it has exited for another reason than a restart.
pub(super) async fn run(
    source: Prefixes,
    mapping: &Mapping,
    words: &[OsString],
    grace: Duration,
) -> Result<u8, Failure> {
    let mut snapshots = source.follow("the command is not started or restarted".to_owned());
    let (mut end_signals, _) = EndSignals::listen_with_reload()?;
    let Some(first) = end_signals.unless_ended(snapshots.try_next()).await? else { return Ok(0) };
    let mut variables = mapping.variables(&first)?;
    drop(first);
    adopt_orphans()?;
    let cannot_listen = || Failure::io("cannot listen for signals");
    let mut runner = Runner {
        mapping,
        snapshots,
        end_signals,
        forwarded: forwarded_signals().map_err(cannot_listen())?,
        children: signal(SignalKind::child()).map_err(cannot_listen())?,
        shares_group: std::io::stdin().is_terminal(),
    };
    loop {
        let (supervisor, _deadline) = runner.start(&variables, words, grace)?;
        match runner.wait(supervisor, &variables).await? {
            End::Exit(code) => return Ok(code),
            End::Restart(next) => variables = next,
        }
    }
}

enum End {
    Exit(u8),
    Restart(Variables),
}

struct Runner<'a> {
    mapping: &'a Mapping,
    snapshots: LocalBoxStream<'static, Result<Snapshot, Error>>,
    end_signals: EndSignals,
    forwarded: BoxStream<'static, rustix::process::Signal>,
    children: tokio::signal::unix::Signal,
    /// Only the process group of the shell's job may read from the terminal.
    shares_group: bool,
}

impl Runner<'_> {
    fn start(
        &self,
        variables: &Variables,
        words: &[OsString],
        grace: Duration,
    ) -> Result<(Child, deadline::Sender), Failure> {
        let cannot_start = || Failure::io("cannot start a process");
        let mut command = supervisor::forwarding_command("d-engine", grace, words).map_err(cannot_start())?;
        let (deadline, channel) = deadline::Sender::open(std::io::stdin(), || Duration::MAX).map_err(cannot_start())?;
        self.mapping.apply(variables, &mut command);
        if !self.shares_group {
            command.process_group(0);
        }
        Ok((command.stdin(channel).spawn().map_err(cannot_start())?, deadline))
    }

    async fn wait(&mut self, mut supervisor: Child, current: &Variables) -> Result<End, Failure> {
        let mut next: Option<Variables> = None;
        let mut is_stopping = false;
        let status = loop {
            if let Some(status) = supervisor.try_wait().map_err(Failure::io("cannot wait for the command"))? {
                break status;
            }
            tokio::select! {
                biased;
                _ = self.children.recv() => {}
                signal = self.end_signals.next() => {
                    // Ctrl-C has reached the command too, which decides for itself what to do.
                    let is_delivered = self.shares_group && KEYBOARD_SIGNALS.contains(&signal);
                    if next.take().is_some() {
                        // The supervisor was asked to end already, and would now kill the command at once.
                        is_stopping = true;
                    } else if !is_delivered {
                        is_stopping = true;
                        end(&supervisor);
                    }
                }
                Some(signal) = self.forwarded.next() => {
                    let _ = kill_process(Pid::from_child(&supervisor), signal);
                }
                Some(Ok(snapshot)) = self.snapshots.next(), if !is_stopping => match self.mapping.variables(&snapshot) {
                    Ok(variables) if next.is_some() => next = Some(variables),
                    Ok(variables) if variables == *current => {}
                    Ok(variables) => {
                        output::message(&format!("d-engine: restarting the command for revision {}", snapshot.revision));
                        next = Some(variables);
                        end(&supervisor);
                    }
                    Err(failure) => output::message(&visible(&format!(
                        "d-engine: {failure}. The command keeps its last valid variables"
                    ))),
                },
            }
        };
        if status.code().is_none() {
            // The supervisor was killed, which has made the command a child of this process.
            kill_descendants().await?;
        }
        // systemd signals all processes of a service at once, so the command may have been the first to react.
        let next = next.filter(|_| self.end_signals.next().now_or_never().is_none());
        Ok(next.map_or(End::Exit(exit_code(status)), End::Restart))
    }
}

//! Runs the command under the [`supervisor`], and restarts it when its variables change.
//!
//! A restart begins only once the new variables are known to be valid. The new command starts after all processes of the
//! old one are gone, so it finds its ports free.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use d_engine_cli_common::signals::{EndSignals, KEYBOARD_SIGNALS, forwarded_signals};
use d_engine_cli_common::supervisor::{self, Mode, Supervisor, adopt_orphans};
use d_engine_client::Error;
use d_engine_common::text::visible;
use futures_util::stream::{BoxStream, LocalBoxStream, TryStreamExt};
use futures_util::{FutureExt, StreamExt};
use rustix::process::kill_process;

use super::variables::{Mapping, Variables};
use crate::failure::{Failure, UnlessEnded};
use crate::follow::{Prefixes, Snapshot};
use crate::output;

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
    let (forwarded, shares_group) = (forwarded_signals()?, std::io::stdin().is_terminal());
    let mut runner = Runner { mapping, snapshots, end_signals, forwarded, shares_group };
    loop {
        let mut command = supervisor::command("d-engine", grace, Mode::Forwarding, words)?;
        mapping.apply(&variables, &mut command);
        if !shares_group {
            command.process_group(0);
        }
        let (supervisor, _deadline) = Supervisor::start(command, std::io::stdin(), || Duration::MAX)?;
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
    /// Only the process group of the shell's job may read from the terminal.
    shares_group: bool,
}

impl Runner<'_> {
    async fn wait(&mut self, mut supervisor: Supervisor, current: &Variables) -> Result<End, Failure> {
        let mut next: Option<Variables> = None;
        let mut is_stopping = false;
        loop {
            tokio::select! {
                biased;
                _ = supervisor.exited() => break,
                signal = self.end_signals.next() => {
                    // Ctrl-C has reached the command too, which decides for itself what to do.
                    let is_delivered = self.shares_group && KEYBOARD_SIGNALS.contains(&signal);
                    if next.take().is_some() {
                        // The supervisor was asked to end already, and would now kill the command at once.
                        is_stopping = true;
                    } else if !is_delivered {
                        is_stopping = true;
                        supervisor.end();
                    }
                }
                Some(signal) = self.forwarded.next() => {
                    let _ = kill_process(supervisor.id(), signal);
                }
                Some(Ok(snapshot)) = self.snapshots.next(), if !is_stopping => match self.mapping.variables(&snapshot) {
                    Ok(variables) if next.is_some() => next = Some(variables),
                    Ok(variables) if variables == *current => {}
                    Ok(variables) => {
                        output::message(&format!("d-engine: restarting the command for revision {}", snapshot.revision));
                        next = Some(variables);
                        supervisor.end();
                    }
                    Err(failure) => output::message(&visible(&format!(
                        "d-engine: {failure}. The command keeps its last valid variables"
                    ))),
                },
            }
        }
        let code = supervisor.finish().await?;
        // systemd signals all processes of a service at once, so the command may have been the first to react.
        let next = next.filter(|_| self.end_signals.next().now_or_never().is_none());
        Ok(next.map_or(End::Exit(code), End::Restart))
    }
}

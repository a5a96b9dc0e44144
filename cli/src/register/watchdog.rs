//! The hidden command `watchdog`: stops the command of a `register` that was killed. Otherwise the command would keep its
//! port unregistered, and a restarted `register` could not start it again.
//!
//! It waits for the end of a pipe. Linux's parent-death signal would not survive a server that drops its privileges.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::Duration;

use clap::Args;
use d_engine_cli_common::supervisor::own_binary;
use d_engine_cli_common::units::format_duration;
use d_engine_common::text::parse_duration;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use tokio::time::{sleep, timeout};

use crate::failure::Failure;

/// How often to check that the command still exists, so that no later process with its ID is killed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub(crate) struct WatchdogArgs {
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_parser = parse_duration)]
    grace: Option<Duration>,
}

/// The watchdog's process. Dropping this stops the command.
pub(super) struct Watchdog(Child);

impl Watchdog {
    pub(super) fn start(grace: Option<Duration>) -> io::Result<Self> {
        let mut command = own_binary("d-engine")?;
        command.arg("watchdog").args(grace.map(|grace| format!("--grace={}", format_duration(grace))));
        // A signal to the process group of `register` must not reach it.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn().map(Self)
    }

    pub(super) fn watch(&mut self, command: Pid) {
        if let Some(pipe) = &mut self.0.stdin {
            // The command runs on if its watchdog was killed.
            let _ = pipe.write_all(command.as_raw_nonzero().to_string().as_bytes());
        }
    }

    /// Ends the watchdog without a signal to the command.
    pub(super) fn dismiss(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) async fn run(args: WatchdogArgs) -> Result<(), Failure> {
    let input = io::read_to_string(io::stdin()).map_err(Failure::io("cannot read standard input"))?;
    // The input is empty if the command did not start.
    let Some(command) = input.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw) else { return Ok(()) };
    let _ = kill_process(command, Signal::TERM);
    let exited = async {
        while test_kill_process(command).is_ok() {
            sleep(POLL_INTERVAL).await;
        }
    };
    if let Some(grace) = args.grace
        && timeout(grace, exited).await.is_err()
    {
        let _ = kill_process_group(command, Signal::KILL).or_else(|_| kill_process(command, Signal::KILL));
    }
    Ok(())
}

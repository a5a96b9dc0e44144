//! The hidden command `watchdog`: stops the command of a `register` that was killed. Otherwise the command would keep its
//! port unregistered, and a restarted `register` could not start it again.
//!
//! Unlike the supervisor, it runs beside the command, which must get its signals directly and manages its own workers.
//! It waits for the end of a pipe. Linux's parent-death signal would not survive a server that drops its privileges.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::Duration;

use clap::Args;
use d_engine_common::text::parse_duration;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use tokio::time::{sleep, timeout};

use super::holder::own_binary;
use super::{POLL_INTERVAL, SuperviseError};
use crate::units::format_duration;

/// The arguments that [`Watchdog::start`] passes.
#[derive(Debug, Args)]
pub struct WatchdogArgs {
    /// Time between SIGTERM and SIGKILL
    #[arg(long, value_parser = parse_duration)]
    grace: Option<Duration>,
}

/// The watchdog's process. Dropping this stops the command.
#[derive(Debug)]
pub struct Watchdog(Child);

impl Watchdog {
    /// Starts the process, which has no command yet. Without a `grace` period, it never sends SIGKILL.
    pub fn start(grace: Option<Duration>) -> Result<Self, SuperviseError> {
        let mut command = own_binary("d-engine")?;
        command.arg("watchdog").args(grace.map(|grace| format!("--grace={}", format_duration(grace))));
        // A signal to the process group of `register` must not reach it.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0);
        command.spawn().map(Self).map_err(SuperviseError::io("cannot start the command's watchdog"))
    }

    /// Names the command. Must be called at most once.
    pub fn watch(&mut self, command: Pid) {
        if let Some(pipe) = &mut self.0.stdin {
            // The command runs on if its watchdog was killed.
            let _ = pipe.write_all(command.as_raw_nonzero().to_string().as_bytes());
        }
    }

    /// Ends the watchdog without a signal to the command.
    pub fn dismiss(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits for the end of standard input, and then stops the process that it names.
pub async fn run(args: WatchdogArgs) -> Result<(), SuperviseError> {
    let input = io::read_to_string(io::stdin()).map_err(SuperviseError::io("cannot read standard input"))?;
    // The input is empty if the command did not start.
    let Some(command) = input.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw) else { return Ok(()) };
    let _ = kill_process(command, Signal::TERM);
    // Polled, so that no later process with its ID is killed.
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

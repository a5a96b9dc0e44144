//! Asks a person before data is lost or overwritten. Without a terminal, nothing is asked and nothing is counted.

use std::io::{IsTerminal, Write, stderr, stdin, stdout};

use d_engine_cli_common::units;
use d_engine_client::{Client, KeyRange};
use rustix::process::{getpid, test_kill_process_group};

use crate::failure::Failure;

/// Up to this many keys are deleted without a question.
const UNCONFIRMED_KEYS_MAX: u64 = 10;

/// Whether the user typed this command. An interactive shell gives each command a process group of its own, and a script
/// does not, even on a terminal.
pub(crate) fn is_interactive() -> bool {
    // rustix's `getpgrp` panics if the group's leader is outside the PID namespace. A group with this process's ID tells
    // the same, but the group 1 stands for all processes.
    let leads_group = getpid().is_init() || test_kill_process_group(getpid()).is_ok();
    leads_group && stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal()
}

/// Counts the keys again after each answer, because a question can stay open for long.
pub(super) async fn delete_range(client: &Client, range: &KeyRange) -> Result<(), Failure> {
    if !is_interactive() {
        return Ok(());
    }
    let (mut confirmed, mut reason) = (UNCONFIRMED_KEYS_MAX, "");
    loop {
        let count = match client.range(range.clone()).count_only().await {
            Ok(response) => response.count.unwrap_or_default(),
            Err(error) if error.is_permission_denied() => {
                return ask("You lack the permission to count these keys. Delete them all?").await;
            }
            Err(error) => return Err(error.into()),
        };
        if count <= confirmed {
            return Ok(());
        }
        ask(&format!("{reason}Delete {}?", units::keys(count))).await?;
        (confirmed, reason) = (count, "Keys were added meanwhile; --yes deletes any number. ");
    }
}

/// Fails unless the user agrees.
pub(crate) async fn ask(question: &str) -> Result<(), Failure> {
    write!(stderr(), "{question} [y/N] ").map_err(Failure::io("cannot ask for confirmation"))?;
    // On another thread, so that the client's connections stay alive.
    let typed = tokio::task::spawn_blocking(|| stdin().lines().next()).await;
    match typed {
        Ok(Some(Ok(line))) if matches!(line.trim().to_lowercase().as_str(), "y" | "yes") => Ok(()),
        _ => Err(Failure::ConditionFailed("the change was not confirmed. Outcome: not applied".to_owned())),
    }
}

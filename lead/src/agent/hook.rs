//! The operator's command for each change: never two at once, and each for a limited time.

use std::time::Duration;

use d_engine_client::FencingToken;

use crate::command::{GRACE, ShellCommand};

/// Runs the command, if there is one. Each run first stops what is left of the run before.
#[derive(Debug)]
pub(super) struct Hook {
    command: Option<ShellCommand>,
    timeout: Duration,
    election: String,
    /// The token of the last promotion; empty before the first.
    token: String,
}

impl Hook {
    pub(super) fn new(command: Option<String>, timeout: Duration, election: &str) -> Self {
        let command = command.map(|command| ShellCommand::new(command, GRACE));
        Self { command, timeout, election: election.to_owned(), token: String::new() }
    }

    /// Runs the `primary` hook, for no longer than the time that is `remaining` of the leadership.
    pub(super) async fn promote(
        &mut self,
        token: FencingToken,
        remaining: impl Fn() -> Duration,
    ) -> Result<(), String> {
        self.token = token.to_string();
        self.run("primary", remaining).await
    }

    /// Runs the `replica` hook.
    pub(super) async fn demote(&mut self) -> Result<(), String> {
        self.run("replica", || Duration::MAX).await
    }

    async fn run(&mut self, role: &str, remaining: impl Fn() -> Duration) -> Result<(), String> {
        let Some(command) = &mut self.command else { return Ok(()) };
        let variables = [
            ("D_ENGINE_ROLE", role),
            ("D_ENGINE_ELECTION_NAME", &self.election),
            ("D_ENGINE_FENCING_TOKEN", &self.token),
        ];
        command.run(&variables, self.timeout, remaining).await.map_err(|error| format!("the hook {error}"))
    }
}

//! The operator's command for each change: one at a time, and each for a limited time.

use std::time::Duration;

use d_engine_cli_common::shell_command::{GRACE, ShellCommand};
use d_engine_client::FencingToken;

use super::BINARY;

/// How long a demotion waits for the processes of a stopped promotion.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command, if there is one. Each run first stops what is left of the run before.
#[derive(Debug)]
pub(super) struct Hook {
    promotion: Option<ShellCommand>,
    demotion: Option<ShellCommand>,
    timeout: Duration,
    election: String,
    /// The token of the last promotion; empty before the first.
    token: String,
}

impl Hook {
    pub(super) fn new(command: Option<String>, timeout: Duration, election: &str) -> Self {
        let [promotion, demotion] =
            [command.clone(), command].map(|text| Some(ShellCommand::new(BINARY, text?, GRACE)));
        Self { promotion, demotion, timeout, election: election.to_owned(), token: String::new() }
    }

    /// Runs the `primary` hook, for no longer than the time that is `remaining` of the leadership. A demotion must
    /// have succeeded before.
    pub(super) async fn promote(
        &mut self,
        token: FencingToken,
        remaining: impl Fn() -> Duration,
    ) -> Result<(), String> {
        self.token = token.to_string();
        self.run("primary", remaining).await
    }

    /// Runs the `replica` hook. Only a run after the end of the promotion counts as a success.
    pub(super) async fn demote(&mut self) -> Result<(), String> {
        if !self.stop_promotion().await {
            // The remaining process may be the application itself, started by `sudo`, which only this hook can demote.
            self.run("replica", || Duration::MAX).await?;
            if !self.stop_promotion().await {
                let problem = "a process of the stopped `primary` hook cannot be killed: if it belongs to another \
                               user, stop it yourself; otherwise a disk may be hung";
                return Err(problem.to_owned());
            }
        }
        self.run("replica", || Duration::MAX).await
    }

    async fn stop_promotion(&mut self) -> bool {
        let Some(promotion) = &mut self.promotion else { return true };
        promotion.stop_within(STOP_TIMEOUT).await
    }

    async fn run(&mut self, role: &str, remaining: impl Fn() -> Duration) -> Result<(), String> {
        let command = if role == "primary" { &mut self.promotion } else { &mut self.demotion };
        let Some(command) = command else { return Ok(()) };
        let variables = [
            ("D_ENGINE_ROLE", role),
            ("D_ENGINE_ELECTION_NAME", &self.election),
            ("D_ENGINE_FENCING_TOKEN", &self.token),
        ];
        command.run(&variables, self.timeout, remaining).await.map_err(|error| format!("the hook {error}"))
    }
}

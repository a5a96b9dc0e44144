//! The key of the instance, which is present while its health check passes.

use std::future::pending;
use std::time::Duration;

use d_engine_cli_common::health::Health;
use d_engine_client::{Error, Register, Registration, RegistrationState};
use serde_json::json;
use tokio::sync::watch;

use crate::args::OutputFormat;
use crate::output;

/// The pause after the cluster has rejected a later registration.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

pub(super) struct Instance {
    request: Register,
    /// `None` while the application is unhealthy.
    registration: Option<Registration>,
    /// How to print states. `None` if the standard output is the command's.
    output: Option<OutputFormat>,
}

impl Instance {
    pub(super) fn new(request: Register, output: Option<OutputFormat>) -> Self {
        Self { request, registration: None, output }
    }

    /// Is registered while the application is healthy. Returns only if the first registration is rejected.
    pub(super) async fn follow(&mut self, mut health: watch::Receiver<Health>) -> Error {
        let mut was_registered = false;
        loop {
            // No error: the sender lives as long as this receiver.
            let _ = health.wait_for(Result::is_ok).await;
            let rejection = tokio::select! {
                error = self.register() => Some(error),
                _ = health.wait_for(Result::is_err) => None,
            };
            was_registered |= self.registration.is_some();
            match rejection {
                None => self.deregister().await,
                Some(error) if !was_registered => return error,
                Some(error) => {
                    output::message(&format!("d-engine: {error}"));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Registers, and prints every state. Returns only if the registration is rejected. The client logs later problems.
    async fn register(&mut self) -> Error {
        let registration = match self.request.clone().await {
            Ok(registration) => self.registration.insert(registration),
            Err(error) => return error,
        };
        // An instance that recovers is no newer than one that has taken its key meanwhile.
        self.request = self.request.clone().if_absent();
        let mut state = registration.state();
        while state != RegistrationState::Closed {
            print(state, self.output);
            state = registration.next_state(state).await;
        }
        pending().await
    }

    /// If the future is dropped, the next call continues to wait.
    pub(super) async fn deregister(&mut self) {
        let Some(registration) = &self.registration else { return };
        if let Err(error) = registration.close().await {
            output::message(&format!("d-engine: {}", error.message()));
        }
        self.registration = None;
        print(RegistrationState::Closed, self.output);
    }
}

fn print(state: RegistrationState, format: Option<OutputFormat>) {
    // The instance stays registered if its output is closed.
    let _ = format.map(|format| format.print_event(&json!({ "state": state.name() }), state.name()));
}

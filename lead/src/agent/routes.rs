//! The HTTP routes that load balancers ask.
//!
//! | path | 200 | send there |
//! | --- | --- | --- |
//! | `/primary` | the replica leads, for certain and at this very moment | what only the active one may do |
//! | `/replica` | it can work, and stands by | what any may do |
//! | `/health` | it can work | |

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use axum::{Json, Router};
use d_engine_cli_common::health::Health;
use d_engine_client::Leadership;
use serde::Serialize;
use tokio::sync::watch;

/// The answer of both roles while the hook runs, or is repeated because it failed.
const CHANGING: &str = "the replica's role is changing, and the application may not know yet";

#[derive(Clone, Debug, Default)]
pub(super) enum ReplicaState {
    /// It does not lead, and its application knows.
    Standby,
    /// It begins to lead, or to stand by: its application may not know yet.
    #[default]
    Changing,
    /// It leads, while more than `margin` is left of its lease.
    Leading { leadership: Arc<Leadership>, margin: Duration },
}

#[derive(Clone, Debug)]
pub(super) struct AppState {
    pub(super) replica_state: watch::Receiver<ReplicaState>,
    pub(super) health: watch::Receiver<Health>,
}

#[derive(Debug, Default, Serialize)]
struct Answer {
    ok: bool,
    /// The fencing token, if the replica leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl AppState {
    pub(super) fn router(self) -> Router {
        // HAProxy asks by OPTIONS unless it is told otherwise.
        let methods = MethodFilter::GET.or(MethodFilter::OPTIONS);
        Router::new()
            .route("/primary", on(methods, |State(state): State<Self>| async move { answer(state.primary()) }))
            .route("/replica", on(methods, |State(state): State<Self>| async move { answer(state.replica()) }))
            .route("/health", on(methods, |State(state): State<Self>| async move { answer(state.health()) }))
            .with_state(self)
    }

    /// The token, if it leads.
    fn primary(&self) -> Result<Option<String>, String> {
        match &*self.replica_state.borrow() {
            ReplicaState::Leading { leadership, margin } if leadership.remaining() > *margin => {
                Ok(Some(leadership.token().to_string()))
            }
            ReplicaState::Leading { .. } => {
                Err("the leadership was lost, or its lease was not renewed in time".to_owned())
            }
            ReplicaState::Changing => Err(CHANGING.to_owned()),
            ReplicaState::Standby => Err("the replica is not the leader".to_owned()),
        }
    }

    fn replica(&self) -> Result<Option<String>, String> {
        match &*self.replica_state.borrow() {
            ReplicaState::Standby => self.health(),
            ReplicaState::Changing => Err(CHANGING.to_owned()),
            ReplicaState::Leading { .. } => Err("the replica is the leader".to_owned()),
        }
    }

    fn health(&self) -> Result<Option<String>, String> {
        self.health.borrow().clone().map(|()| None)
    }
}

fn answer(result: Result<Option<String>, String>) -> Response {
    let (status, answer) = match result {
        Ok(token) => (StatusCode::OK, Answer { ok: true, token, problem: None }),
        Err(problem) => (StatusCode::SERVICE_UNAVAILABLE, Answer { problem: Some(problem), ..Answer::default() }),
    };
    (status, [(header::CACHE_CONTROL, "no-store")], Json(answer)).into_response()
}

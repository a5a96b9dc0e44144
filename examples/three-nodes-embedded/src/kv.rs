//! Keys and values over HTTP, on any node: reads are served by the engine in this process, writes by the leader.

use std::error::Error;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use d_engine::prelude::*;
use d_engine::proto::ErrorCode;
use serde::{Deserialize, Serialize};

#[derive(Clone)]
struct Service {
    /// Reads from this node's memory. Its writes fail with `NotLeader` on a follower.
    local: Arc<EmbeddedClient>,
    /// Forwards writes to the leader, and applies each exactly once.
    client: Client,
}

#[derive(Deserialize)]
struct Pair {
    key: String,
    value: String,
}

#[derive(Default, Deserialize)]
struct WriteOptions {
    /// Answer 307 instead of forwarding.
    #[serde(default)]
    redirect: bool,
}

#[derive(Default, Deserialize)]
struct ReadOptions {
    /// Answer from this node's memory, which may be a little behind.
    #[serde(default)]
    eventual: bool,
}

#[derive(Serialize)]
struct Found {
    value: Option<String>,
}

/// The routes of a node that is ready.
pub(crate) async fn router(engine: EmbeddedEngine) -> Result<Router, Box<dyn Error>> {
    let service = Service { local: engine.client(), client: engine.connect().await? };
    Ok(Router::new().route("/kv", post(write)).route("/kv/{key}", get(read)).with_state(service))
}

async fn write(
    State(service): State<Service>,
    Query(options): Query<WriteOptions>,
    Json(pair): Json<Pair>,
) -> Response {
    if options.redirect {
        return match service.local.put(&pair.key, &pair.value).await {
            Ok(()) => StatusCode::OK.into_response(),
            Err(error) if error.is_not_leader() => redirect(&error),
            Err(error) => failed(&error),
        };
    }
    match service.client.put(pair.key, pair.value).await {
        Ok(_) => StatusCode::OK.into_response(),
        Err(error) => respond(error.kind() == ErrorKind::InvalidArgument, &error),
    }
}

fn redirect(error: &LocalClientError) -> Response {
    match error.application_address() {
        Some(address) => {
            (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, format!("http://{address}/kv"))]).into_response()
        }
        None => failed(error),
    }
}

async fn read(State(service): State<Service>, Query(options): Query<ReadOptions>, Path(key): Path<String>) -> Response {
    let found = match options.eventual {
        true => service.local.get_eventual(&key).await,
        false => service.local.get_linearizable(&key).await,
    };
    match found {
        Ok(value) => {
            let status = if value.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
            let value = value.map(|value| String::from_utf8_lossy(&value).into_owned());
            (status, Json(Found { value })).into_response()
        }
        Err(error) => failed(&error),
    }
}

fn failed(error: &LocalClientError) -> Response {
    respond(error.code() == ErrorCode::InvalidArgument, error)
}

/// 400 for an invalid request; otherwise 503, and the text gives the outcome of a write.
fn respond(is_invalid: bool, error: &impl Error) -> Response {
    let status = if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, error.to_string()).into_response()
}

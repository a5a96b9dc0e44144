//! etcd's health checks, which the client port and the monitoring port both serve.

use axum::Json;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

/// The response to `/health`, `/livez` or `/readyz`, or to a single check below the last two. `fault` is the node's
/// fatal error, if any, and `problem` is why the node is not ready.
pub(crate) fn respond(uri: &Uri, fault: Option<&str>, problem: Option<&str>, is_learner: bool) -> Response {
    // A member that finds its data corrupt stops, so corruption shows as a `fault`.
    let checks = [("serializable_read", fault), ("data_corruption", fault), ("linearizable_read", fault.or(problem))];
    // Unlike in etcd, a learner serves all requests, so `/readyz` does not include this check.
    let voting = [("non_learner", is_learner.then_some("this member is a learner"))];
    let checks = match uri.path() {
        _ if is_liveness(uri) => &checks[..1],
        "/health" | "/readyz" => &checks[..],
        path => match checks.iter().chain(&voting).find(|(name, _)| path.strip_prefix("/readyz/") == Some(*name)) {
            Some(check) => std::slice::from_ref(check),
            None => return StatusCode::NOT_FOUND.into_response(),
        },
    };
    let failure = checks.iter().find_map(|(_, failure)| *failure);
    let body = if uri.path() == "/health" {
        Json(json!({ "health": failure.is_none().to_string(), "reason": failure.unwrap_or_default() })).into_response()
    } else {
        let is_verbose = parameters(uri).any(|parameter| parameter.split('=').next() == Some("verbose"));
        let lines = checks.iter().filter(|_| is_verbose).map(|(name, failure)| match failure {
            None => format!("[+]{name} ok\n"),
            Some(failure) => format!("[-]{name} failed: {failure}\n"),
        });
        format!("{}{}\n", lines.collect::<String>(), failure.unwrap_or("ok")).into_response()
    };
    let status = if failure.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, [(header::CACHE_CONTROL, "no-store")], body).into_response()
}

/// Whether a request is a liveness probe, which needs no quorum.
pub(crate) fn is_liveness(uri: &Uri) -> bool {
    matches!(uri.path(), "/livez" | "/livez/serializable_read")
        || uri.path() == "/health" && parameters(uri).any(|parameter| parameter == "serializable=true")
}

fn parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

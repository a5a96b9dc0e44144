//! etcd's HTTP health checks `/health`, `/livez` and `/readyz`, which the client port and the monitoring port both
//! serve.

use axum::Json;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

/// The response to `/health`, `/livez` or `/readyz`, or to a single check such as `/readyz/linearizable_read`.
/// `fatal_error` is the error that has stopped the node, if any, and `not_ready_reason` is why the node is not ready.
pub(crate) fn health_response(
    uri: &Uri,
    fatal_error: Option<&str>,
    not_ready_reason: Option<&str>,
    is_learner: bool,
) -> Response {
    // A member that finds its data corrupt stops, so corruption shows as a `fatal_error`.
    let checks = [
        ("serializable_read", fatal_error),
        ("data_corruption", fatal_error),
        ("linearizable_read", fatal_error.or(not_ready_reason)),
    ];
    // Unlike in etcd, a learner serves all requests, so it is ready. Only `/readyz/non_learner` runs this check.
    let learner_check = [("non_learner", is_learner.then_some("this member is a learner"))];
    let checks = match uri.path() {
        // Liveness needs only `serializable_read`.
        _ if is_liveness_probe(uri) => &checks[..1],
        "/health" | "/readyz" => &checks[..],
        path => {
            match checks.iter().chain(&learner_check).find(|(name, _)| path.strip_prefix("/readyz/") == Some(*name)) {
                Some(check) => std::slice::from_ref(check),
                None => return StatusCode::NOT_FOUND.into_response(),
            }
        }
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
pub(crate) fn is_liveness_probe(uri: &Uri) -> bool {
    matches!(uri.path(), "/livez" | "/livez/serializable_read")
        || uri.path() == "/health" && parameters(uri).any(|parameter| parameter == "serializable=true")
}

fn parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

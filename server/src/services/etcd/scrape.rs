//! `/metrics` on the client port, where etcd's scrapers and `etcdctl check datascale` expect it. The content is that of
//! the monitoring port, but the client port's TLS settings apply, including a required client certificate.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::Settings;
use crate::engine::Engine;
use crate::metrics::{CONTENT_TYPE, Figures, Metrics};
use crate::services::authenticator::Authenticator;
use crate::state_machine::kv::Requirement;

pub(super) fn route(authenticator: Authenticator, metrics: Arc<Metrics>, settings: &Settings) -> Router {
    let is_public = settings.limits.public_metrics;
    let scrape = move |request: Request| async move {
        // Safe to publish: no series names a user or a key.
        if is_public {
            return metrics_response(authenticator.trusted_engine(), &metrics);
        }
        let engine = authenticator.engine_with(request.headers(), request.extensions());
        // The metrics cover the keys and requests of all users.
        match engine.audit("Metrics", engine.permit_diagnostics(Requirement::Admin)) {
            Ok(()) => metrics_response(&engine, &metrics),
            Err(forbidden) => (StatusCode::FORBIDDEN, forbidden.to_string()).into_response(),
        }
    };
    Router::new().route("/metrics", get(scrape))
}

fn metrics_response(engine: &Engine, metrics: &Metrics) -> Response {
    let figures = Figures { ready: engine.problem().is_none(), ..engine.figures() };
    match metrics.encode(&figures) {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

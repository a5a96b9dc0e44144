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
use crate::metrics::{CONTENT_TYPE, Metrics, ScrapeGauges};
use crate::services::authenticator::Authenticator;
use crate::state_machine::kv::RequiredPermission;

pub(super) fn route(authenticator: Authenticator, metrics: Arc<Metrics>, settings: &Settings) -> Router {
    let is_public = settings.config.public_metrics;
    let scrape = move |request: Request| async move {
        // `etcd.public_metrics` serves the metrics without authorization. That is safe, because no series names a user
        // or a key.
        if is_public {
            return metrics_response(authenticator.engine_without_permission_checks(), &metrics);
        }
        let engine = authenticator.engine_for_caller_from_parts(request.headers(), request.extensions());
        // Otherwise the caller must be an administrator, because the metrics cover the keys and requests of all users.
        match engine.audit_result("Metrics", engine.authorize_diagnostics(RequiredPermission::Admin)) {
            Ok(()) => metrics_response(&engine, &metrics),
            Err(forbidden) => (StatusCode::FORBIDDEN, forbidden.to_string()).into_response(),
        }
    };
    Router::new().route("/metrics", get(scrape))
}

fn metrics_response(engine: &Engine, metrics: &Metrics) -> Response {
    let gauges = ScrapeGauges { ready: engine.problem().is_none(), ..engine.scrape_gauges() };
    match metrics.encode(&gauges) {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

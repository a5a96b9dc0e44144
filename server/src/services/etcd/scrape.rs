//! `/metrics`, where scrapers of etcd and `etcdctl check datascale` look for it. It is the same as on the port for
//! monitoring, but here it takes what the port takes: a certificate, if clients have to show one.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use super::Settings;
use crate::engine::Engine;
use crate::metrics::{CONTENT_TYPE, Figures, Metrics};
use crate::services::gate::Gate;
use crate::state_machine::kv::Requirement;

pub(super) fn route(gate: Gate, metrics: Arc<Metrics>, settings: &Settings) -> Router {
    let is_public = settings.limits.public_metrics;
    let scrape = move |request: Request| async move {
        // No series names a user or a key.
        if is_public {
            return answer(gate.trusted(), &metrics);
        }
        let engine = gate.engine_with(request.headers(), request.extensions());
        // The metrics tell of everybody's keys and calls.
        match engine.audit("Metrics", engine.permit_diagnostics(Requirement::Admin)) {
            Ok(()) => answer(&engine, &metrics),
            Err(forbidden) => (StatusCode::FORBIDDEN, forbidden.to_string()).into_response(),
        }
    };
    Router::new().route("/metrics", get(scrape))
}

fn answer(engine: &Engine, metrics: &Metrics) -> Response {
    let figures = Figures { ready: engine.problem().is_none(), ..engine.figures() };
    match metrics.encode(&figures) {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

//! Distributed tracing: creates the spans of a traced request. There are spans for the request itself, its proposal,
//! and its application on every member.
//!
//! ```text
//! client's span ──▶ call ──▶ propose ──▶ (log) ──▶ apply, on each member
//! ```
//!
//! They are `tracing` spans with the target [`TARGET`], at the level `DEBUG`. With the feature `opentelemetry` they
//! take their parent from the request or from the log entry, and propagate their own context. This is the only module
//! of the server that uses OpenTelemetry. It never sets up a subscriber or an exporter: the application does.
//!
//! An unsampled request costs only a check of its trace header. A request without a trace context starts a trace only
//! if the target [`ROOT_TARGET`] is enabled.

use d_engine_proto::{Revision, v1};
use tracing::Span;
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;

use crate::storage::LogPosition;
pub(crate) use bridge::context;

/// The target of the spans of requests with a sampled trace context.
pub const TARGET: &str = "d_engine::trace";
/// The target of the spans of requests without a trace context.
pub const ROOT_TARGET: &str = "d_engine::trace::root";

/// A macro, because the target of a `tracing` span has to be a constant.
macro_rules! call_span {
    ($target:expr, $method:expr) => {
        tracing::debug_span!(
            target: $target,
            parent: None,
            "call",
            otel.name = %format_args!("d_engine.v1.{}", $method),
            otel.kind = "server",
            otel.status_code = Empty,
            rpc.system = "grpc",
            rpc.service = %format_args!("d_engine.v1.{}", service_name($method)),
            rpc.method = %method_name($method),
            error.type = Empty,
        )
    };
}

/// The span of a request to `method`, such as `Kv/Put`, as a child of the caller's span `parent`. Pass it to [`ended`]
/// when the response is ready. Each operation of a pipeline counts as a request.
#[must_use]
pub(crate) fn call(method: &'static str, parent: Option<&v1::TraceContext>) -> Span {
    // If any crate of the application enables tracing's feature `log`, even a disabled span evaluates its fields.
    // Returning early avoids that cost.
    if LevelFilter::current() < LevelFilter::DEBUG {
        return Span::none();
    }
    let span = match parent {
        Some(parent) if parent.is_sampled() => with_remote_parent(call_span!(TARGET, method), parent),
        Some(_) => Span::none(),
        None => call_span!(ROOT_TARGET, method),
    };
    // A request that is not traced still gets a plain span, which names the method in debug logs.
    if span.is_disabled() { tracing::debug_span!("call", method) } else { span }
}

/// Records the result of a request: `Ok` or the name of an error code.
pub(crate) fn ended(request_span: &Span, code: &'static str) {
    if code != "Ok" {
        request_span.record("error.type", code).record("otel.status_code", "ERROR");
    }
}

/// The span of a proposal; disabled unless the current span is sampled.
#[must_use]
pub(crate) fn propose() -> Span {
    match context(&Span::current()) {
        Some(_) => tracing::debug_span!(target: TARGET, "propose"),
        None => Span::none(),
    }
}

/// The span of applying a command that was proposed under `parent`.
#[must_use]
pub(crate) fn apply(parent: &v1::TraceContext, position: LogPosition, revision: Revision) -> Span {
    if !parent.is_sampled() {
        return Span::none();
    }
    let span = tracing::debug_span!(
        target: TARGET,
        parent: None,
        "apply",
        d_engine.log_index = position.index.get(),
        d_engine.revision = revision.get(),
    );
    with_remote_parent(span, parent)
}

fn service_name(method: &str) -> &str {
    method.split_once('/').map_or("unknown", |(service, _)| service)
}

fn method_name(method: &str) -> &str {
    method.split_once('/').map_or(method, |(_, method)| method)
}

#[cfg(feature = "opentelemetry")]
mod bridge {
    use d_engine_proto::v1;
    use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
    use tracing::Span;
    use tracing_opentelemetry::OpenTelemetrySpanExt;

    /// Makes a span that was not entered yet a child of another process's span.
    pub(super) fn with_remote_parent(span: Span, parent: &v1::TraceContext) -> Span {
        if !span.is_disabled()
            && let Some((trace_id, span_id)) = parent.ids()
        {
            let parent = SpanContext::new(
                TraceId::from_bytes(trace_id),
                SpanId::from_bytes(span_id),
                TraceFlags::SAMPLED,
                // The parent is remote.
                true,
                TraceState::default(),
            );
            // This fails if the application exports no spans. The span then appears only in log output.
            let _ = span.set_parent(opentelemetry::Context::new().with_remote_span_context(parent));
        }
        span
    }

    /// The trace context of a span, for the command that is proposed under it. `None` unless the span is sampled.
    pub(crate) fn context(span: &Span) -> Option<v1::TraceContext> {
        if span.is_disabled() {
            return None;
        }
        let context = span.context();
        let context = context.span().span_context().clone();
        let flags = context.trace_flags();
        let (trace_id, span_id) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
        flags.is_sampled().then(|| v1::TraceContext::new(trace_id, span_id, flags.to_u8())).flatten()
    }
}

#[cfg(not(feature = "opentelemetry"))]
mod bridge {
    use d_engine_proto::v1;
    use tracing::Span;

    pub(super) fn with_remote_parent(span: Span, _parent: &v1::TraceContext) -> Span {
        span
    }

    pub(crate) fn context(_span: &Span) -> Option<v1::TraceContext> {
        None
    }
}

use bridge::with_remote_parent;

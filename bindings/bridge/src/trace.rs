//! The caller's span, in the forms in which hosts pass it.

use d_engine_client::TraceContext;
use d_engine_proto::v1;

/// Parses a W3C `traceparent` header. Returns `None` if it is empty or malformed.
pub fn parse_traceparent(header: &str) -> Option<TraceContext> {
    span(&v1::TraceContext::from_traceparent(header.trim_ascii())?)
}

/// `None` if an ID has the wrong length or is all zeros.
pub(crate) fn span(trace: &v1::TraceContext) -> Option<TraceContext> {
    let (trace_id, span_id) = trace.ids()?;
    Some(TraceContext { trace_id, span_id, flags: trace.flags.to_le_bytes()[0] })
}

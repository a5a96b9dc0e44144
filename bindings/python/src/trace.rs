//! Finds the current OpenTelemetry span without importing OpenTelemetry.

use d_engine_client::TraceContext;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::names::{from_python, name};

from_python! {
    modules = "sys" "modules",
}

/// The current span, if there is one. It costs one lookup in `sys.modules` unless the application has imported
/// OpenTelemetry, which it may do at any time.
///
/// Exceptions are passed on, because a signal handler may have raised them.
pub(crate) fn current_span(py: Python<'_>) -> PyResult<Option<TraceContext>> {
    let modules = modules(py)?.cast::<PyDict>()?;
    let Some(module) = modules.get_item(name!(py, "opentelemetry.trace")?)? else { return Ok(None) };
    // The function is missing while another thread imports the module.
    let Some(get_current_span) = module.getattr_opt(name!(py, "get_current_span")?)? else { return Ok(None) };
    let span = get_current_span.call0()?.call_method0(name!(py, "get_span_context")?)?;
    Ok(trace_context(&span))
}

/// `None` for the invalid span, which OpenTelemetry returns outside of all spans.
fn trace_context(span: &Bound<'_, PyAny>) -> Option<TraceContext> {
    let py = span.py();
    let span_id = span.getattr(name!(py, "span_id").ok()?).ok()?.extract::<u64>().ok().filter(|id| *id != 0)?;
    let trace_id: u128 = span.getattr(name!(py, "trace_id").ok()?).ok()?.extract().ok()?;
    let flags: u8 = span.getattr(name!(py, "trace_flags").ok()?).ok()?.extract().ok()?;
    Some(TraceContext { trace_id: trace_id.to_be_bytes(), span_id: span_id.to_be_bytes(), flags })
}

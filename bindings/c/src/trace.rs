//! The span to which the blocking calls of a thread belong.

use std::cell::Cell;
use std::ffi::c_char;

use ::d_engine_client::TraceContext;
use d_engine_bridge::parse_traceparent;

use crate::answer::D_ENGINE_OK;
use crate::code::D_ENGINE_INVALID_ARGUMENT;
use crate::ffi::text;

thread_local! {
    static SPAN: Cell<Option<TraceContext>> = const { Cell::new(None) };
}

/// Makes the following blocking requests of the calling thread, on any client, part of a trace: the spans of the servers
/// become children of the span in traceparent, a W3C Trace Context header such as
/// "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01". The string is not kept. A null or empty string ends
/// tracing. So does a malformed one, for which this returns D_ENGINE_INVALID_ARGUMENT. Queues are not affected: their
/// operations have a trace field.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn d_engine_set_traceparent(traceparent: *const c_char) -> i32 {
    // SAFETY: the string is null or NUL-terminated.
    let header = unsafe { text(traceparent) };
    let span = parse_traceparent(&header);
    SPAN.set(span);
    if span.is_some() || header.is_empty() { D_ENGINE_OK } else { D_ENGINE_INVALID_ARGUMENT }
}

pub(crate) fn current() -> Option<TraceContext> {
    SPAN.get()
}

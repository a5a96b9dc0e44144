//! Passes the log of a client to a callback, or its warnings to standard error.

use std::ffi::{CString, c_char, c_void};
use std::io::Write;
use std::sync::{Arc, Mutex, PoisonError};

use ::d_engine_client::{LogRecord, Observer};

/// The level of an ordinary event, such as a new leader.
pub const D_ENGINE_LOG_INFO: i32 = 1;
/// The level of a problem, such as a lost lock or an unreachable cluster.
pub const D_ENGINE_LOG_WARNING: i32 = 2;

/// Receives a line of a client's log, without a newline. The text is valid until it returns. It is called on any thread,
/// one line at a time, until the client and all its handles are freed. It must not block, or call this library.
pub type d_engine_log = Option<unsafe extern "C" fn(context: *mut c_void, level: i32, text: *const c_char)>;

/// The logger of a client. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Logger(Arc<Mutex<Option<Sink>>>);

#[derive(Debug)]
struct Sink(d_engine_log, *mut c_void);

// SAFETY: only the callback uses the pointer, and the header says that it is called on any thread.
unsafe impl Send for Sink {}

impl Logger {
    pub(crate) fn new(callback: d_engine_log, context: *mut c_void, quiet: bool) -> Self {
        Self(Arc::new(Mutex::new((!quiet).then_some(Sink(callback, context)))))
    }

    /// After this, the application may free the context of its callback.
    pub(crate) fn end(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl Observer for Logger {
    fn wants_calls(&self) -> bool {
        false
    }

    fn logged(&self, record: &LogRecord<'_>) {
        match *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(Sink(Some(callback), context)) => {
                let level = if record.is_warning { D_ENGINE_LOG_WARNING } else { D_ENGINE_LOG_INFO };
                let text = CString::new(record.text.replace('\0', " ")).unwrap_or_default();
                // SAFETY: the application keeps the context valid until `end`, and the text outlives the call.
                unsafe { callback(context, level, text.as_ptr()) };
            }
            Some(Sink(None, _)) if record.is_warning => {
                let _ = std::io::stderr().write_all(format!("d-engine: {}\n", record.text).as_bytes());
            }
            _ => {}
        }
    }
}

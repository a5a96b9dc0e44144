//! The errors that functions return when they reject their input. The errors of operations are answers.

use d_engine_bridge::{BridgeError, OpenError};

/// Why the library refused something. Nothing of it was done.
#[derive(Clone, Debug, thiserror::Error, uniffi::Error)]
pub enum NativeError {
    /// The only case.
    #[error("{text}")]
    Refused {
        /// The number that the same error has in an answer.
        code: i32,
        /// Cause and remedy, for people.
        text: String,
    },
}

impl From<BridgeError> for NativeError {
    fn from(error: BridgeError) -> Self {
        // These messages are for the application, which does not see the queue.
        let text = match &error {
            BridgeError::Closed => "the client was closed".to_owned(),
            BridgeError::Full { .. } => "the client has too many requests in flight: send fewer at a time".to_owned(),
            BridgeError::Malformed(_) => {
                "the library cannot decode the request: its transaction may be nested too deeply".to_owned()
            }
            _ => error.to_string(),
        };
        Self::Refused { code: error.code(), text }
    }
}

impl From<OpenError> for NativeError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Bridge(error) => error.into(),
            OpenError::Options(error) => Self::Refused { code: error.kind().number(), text: error.to_string() },
        }
    }
}

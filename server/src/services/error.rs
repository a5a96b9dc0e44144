//! Converts request errors into gRPC statuses with details, and defines the errors of binding and serving a port.

use std::io;

use d_engine_proto::v1::{ErrorDetail, Outcome};
use d_engine_proto::{DetailedStatus, ErrorCode};
use tonic::{Code, Status};

use crate::engine::EngineError;
use crate::limits::REQUEST_BYTES_MAX;

/// Why a port cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Another socket is bound to the address.
    #[error(
        "cannot listen on {address}: the address is already in use; stop the process that uses it, or choose another \
         port"
    )]
    AddressInUse {
        /// The address, as configured.
        address: String,
    },
    /// The address does not belong to this machine, or this user may not bind the port.
    #[error(
        "cannot listen on {address}: {source}; choose an address of this machine and a port that this user may bind"
    )]
    Bind {
        /// The address, as configured.
        address: String,
        /// The operating system's error. The message includes it, so the raw identifier keeps `thiserror` from also
        /// returning it from [`source`](std::error::Error::source).
        r#source: io::Error,
    },
    /// Serving ended with an error.
    #[error("the server stopped unexpectedly: {message}; restart the node")]
    Ended {
        /// The cause.
        message: String,
    },
}

/// Converts an engine error into a status with details: d-engine's error code, and an outcome that tells the client
/// whether the request was applied.
pub(super) fn to_status(error: EngineError) -> Status {
    DetailedStatus { message: error.to_string(), detail: error.detail() }.into()
}

/// A status with details, for a request that fails before it reaches the engine.
pub(super) fn detailed_status(code: ErrorCode, outcome: Outcome, message: String) -> Status {
    DetailedStatus { message, detail: ErrorDetail::of(code, outcome) }.into()
}

/// Adds details to an error that tonic itself returned. Such a request has not reached a service, so nothing was
/// applied.
pub(super) fn add_details_to_tonic_error(rejection: &Status) -> Status {
    let (code, message) = match rejection.code() {
        // tonic uses this code for a message that is too large.
        Code::OutOfRange => {
            let message = format!("the request exceeds the limit of {REQUEST_BYTES_MAX} bytes (request_bytes_max)");
            (ErrorCode::ResourceExhausted, message)
        }
        Code::Unimplemented if rejection.message().is_empty() => return to_status(EngineError::unknown_method()),
        Code::Unimplemented => (ErrorCode::Unsupported, rejection.message().to_owned()),
        _ => (ErrorCode::InvalidArgument, format!("the request is malformed: {}", rejection.message())),
    };
    detailed_status(code, Outcome::NotApplied, message)
}

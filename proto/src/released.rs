//! The items of `d_engine_common` that releases up to 0.3.0 had in this crate. They remain for applications that use
//! them. Nothing is added here, and code in this repository imports them from `d_engine_common`.

/// The clock for leases.
pub mod clock {
    pub use d_engine_common::clock::Moment;
}

/// Network connections.
pub mod net {
    pub use d_engine_common::net::{HttpConnector, TcpListener, TcpStream, connector};
}

/// Non-blocking log output.
#[cfg(feature = "program-log")]
pub mod program_log {
    pub use d_engine_common::program_log::{LastLines, NonBlocking, last_message, report_panics, writer};
}

/// Redaction of secrets.
pub mod secret {
    pub use d_engine_common::secret::{hidden, is_pem};
}

/// Parsing of text that people wrote.
pub mod text {
    pub use d_engine_common::text::{
        EncodingError, InvalidDuration, decode, is_unseen, list, look_alike, parse_duration, path, pem, trim, visible,
    };
}

/// The environment variables of clients.
pub mod variables {
    pub use d_engine_common::variables::{
        ENDPOINTS, ONLY_ENDPOINTS, PASSWORD, PASSWORD_FILE, TLS_CA, TLS_CERT, TLS_KEY, TLS_SERVER_NAME, USER, holding,
        origin, parse_switch,
    };
}

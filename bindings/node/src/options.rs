//! The options of a client.

use std::time::Duration;

use d_engine_bridge::Options;
use d_engine_client::Consistency;
use napi_derive::napi;

/// `ClientOptions` of `node/src/options.ts`, which documents them.
#[napi(object, object_to_js = false)]
#[expect(missing_debug_implementations, reason = "it contains a password")]
#[expect(missing_docs, reason = "documented in TypeScript")]
pub struct NativeOptions {
    pub endpoints: Option<Vec<String>>,
    pub only_endpoints: Option<bool>,
    pub call_timeout_ms: Option<f64>,
    pub connect_timeout_ms: Option<f64>,
    pub tls_ca_file: Option<String>,
    pub tls_cert_file: Option<String>,
    pub tls_key_file: Option<String>,
    pub tls_server_name: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub consistency: Option<String>,
    pub sessions: Option<bool>,
    pub monotonic_reads: Option<bool>,
    pub follow_restore: Option<bool>,
    pub calls_in_flight_max: Option<u32>,
    pub bytes_in_flight_max: Option<u32>,
}

impl From<NativeOptions> for Options {
    fn from(given: NativeOptions) -> Self {
        Self {
            endpoints: given.endpoints.unwrap_or_default(),
            only_endpoints: given.only_endpoints.unwrap_or_default(),
            call_timeout: given.call_timeout_ms.map(duration).unwrap_or_default(),
            connect_timeout: given.connect_timeout_ms.map(duration).unwrap_or_default(),
            tls_ca_file: given.tls_ca_file.unwrap_or_default(),
            tls_cert_file: given.tls_cert_file.unwrap_or_default(),
            tls_key_file: given.tls_key_file.unwrap_or_default(),
            tls_server_name: given.tls_server_name.unwrap_or_default(),
            user: given.user.unwrap_or_default(),
            password: given.password.unwrap_or_default(),
            consistency: match given.consistency.as_deref() {
                Some("linearizable") => Some(Consistency::Linearizable),
                Some("lease") => Some(Consistency::Lease),
                Some("eventual") => Some(Consistency::Eventual),
                _ => None,
            },
            without_session: given.sessions == Some(false),
            monotonic_reads: given.monotonic_reads.unwrap_or_default(),
            follow_restore: given.follow_restore.unwrap_or_default(),
            calls_in_flight_max: given.calls_in_flight_max,
            bytes_in_flight_max: given.bytes_in_flight_max,
        }
    }
}

/// Converts milliseconds that JavaScript has checked not to be negative.
pub(crate) fn duration(millis: f64) -> Duration {
    Duration::try_from_secs_f64(millis / 1000.0).unwrap_or(Duration::MAX)
}
